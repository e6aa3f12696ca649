// SPDX-License-Identifier: Apache-2.0
//! Failing fast: a topic or a queue limits how long a publish waits under overload.
//!
//! Owns: the setting, the commands that may be refused, and the refusal. Must not know: where a publish waits.
//!
//! A publish has a limit only if its publisher would learn of a refusal, and if every destination has a wait. The
//! longest wait counts. A head puts a topic's wait into the command, and marks a route with [`Promise::Answer`].
//! The home shard then finds the route's destinations.
//!
//! Invariant: a refused publish is never stored. Source: `docs/user/overload.md`.

pub use crate::api::query::Probe;
pub use crate::limits::backpressure::{RETRY_MS, WAIT};

use crate::api::command::{ACK_SETTING, Ack, Command, Condition, Publish, TopicSettings};
use crate::api::deduplication;
use crate::api::error::{CoordinatorError, PublishError};
use crate::api::queue::{Alter, Credit, DeclareExchange, DeclareQueue, Promise, QueueError, Route};
use crate::api::reply::Reply;
use crate::limits::backpressure::Refusal;
use crate::routing::{HashOf, Kind};
use model::batch::{self, NewRecord};
use model::format::{Format, FormatGate};
use std::sync::Arc;

/// The answer to a [`Probe`] whose publish waits without a limit.
pub const FOREVER: u64 = u64::MAX;

/// Reads [`WAIT`] from [`TopicSettings::stored`].
#[inline]
pub fn wait_ms(stored: &[(Arc<str>, Arc<str>)]) -> Option<u32> {
    stored.iter().find(|(name, _)| **name == *WAIT)?.1.trim().parse().ok()
}

/// The command for a publisher that learns of a refusal.
#[inline]
pub fn publish(publish: Publish, topic: &TopicSettings) -> Command {
    publish_within(publish, wait_ms(&topic.stored))
}

/// Like [`publish`], with the result of [`wait_ms`].
#[inline]
pub fn publish_within(publish: Publish, wait_ms: Option<u32>) -> Command {
    match wait_ms {
        None => Command::Publish(publish),
        Some(wait_ms) => Command::PublishIf { condition: Condition::Within { wait_ms }, publish: Box::new(publish) },
    }
}

/// The wait that [`publish_within`] has put into a command.
pub fn stated_wait_ms(command: &Command) -> Option<u32> {
    if let Command::PublishIf { condition: Condition::Within { wait_ms }, .. } = command {
        Some(*wait_ms)
    } else {
        None
    }
}

/// The reply to a publish that has waited too long.
pub fn refusal(command: &Command) -> Reply {
    Refusal::TIMED_OUT.reply(command)
}

/// True for the result of [`refusal`].
#[inline]
pub fn is_refusal(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Published(Err(PublishError::Overloaded { retry_after_ms: RETRY_MS }))
            | Reply::Routed(Err(QueueError::Overloaded { retry_after_ms: Some(RETRY_MS) }))
            | Reply::Committed(Err(QueueError::Overloaded { retry_after_ms: Some(RETRY_MS) }))
            | Reply::Coordinated(Err(CoordinatorError::Overloaded { retry_after_ms: RETRY_MS }))
    )
}

impl Probe {
    /// True if only the home shard knows the command's wait.
    pub fn is_needed(command: &Command) -> bool {
        matches!(command, Command::PublishVia { .. }) || are_answered(routes_of(command))
    }

    /// The probe for a command that [needs one](Probe::is_needed).
    pub fn of(command: &Command) -> Probe {
        if let Command::PublishVia { which, input } = command {
            return Probe::Via { which: *which, input: input.clone() };
        }
        let bare = |route: &Route| Route {
            batch: batch::build(&[NewRecord::default()], route.origin.numbering()),
            may_be_retry: false,
            ..route.clone()
        };
        Probe::Routes(routes_of(command).iter().map(bare).collect())
    }
}

pub(crate) fn routes_of(command: &Command) -> &[Route] {
    match command {
        Command::Route(route) => std::slice::from_ref(&**route),
        Command::Atomic(atomic) => &atomic.routes,
        _ => &[],
    }
}

pub(crate) fn are_answered(routes: &[Route]) -> bool {
    !routes.is_empty() && routes.iter().all(|route| route.promise == Promise::Answer)
}

/// Makes a command readable for a node of an older format. Before format 5 no destination deduplicates, and before
/// format 4 none has a wait.
pub fn downgrade(command: &mut Command, gate: &FormatGate) {
    let routes = match command {
        Command::Route(route) => std::slice::from_mut(&mut **route),
        Command::Atomic(atomic) => &mut atomic.routes[..],
        _ => return,
    };
    for route in routes.iter_mut().filter(|_| !gate.allows(Format::V5)) {
        route.may_be_retry = false;
        if route.promise == Promise::Answer && !gate.allows(Format::V4) {
            route.promise = Promise::Storage;
        }
    }
}

/// Names the setting among [`TopicSettings::stored`] that needs the newest format, unless format 3 has all settings.
pub fn newer_setting(stored: &[(Arc<str>, Arc<str>)]) -> Option<(Format, &'static str)> {
    if deduplication::window_ms(stored).is_some() {
        Some((Format::V5, deduplication::WINDOW))
    } else if Ack::of(stored) == Ack::Written {
        Some((Format::V4, ACK_SETTING))
    } else {
        wait_ms(stored).map(|_| (Format::V4, WAIT))
    }
}

/// Names a feature of a newer format that a command asks for, such as a wait or order by key, and that format.
///
/// The sender must refuse such a command before that format, because an older node cannot decode the command.
pub fn newer_feature(command: &Command) -> Option<(Format, &'static str)> {
    match command {
        Command::DeclareQueue(DeclareQueue { settings: Some(settings), .. })
        | Command::AlterQueue(Alter { settings, .. }) => settings.ledger.newer_feature(),
        Command::DeclareTopic(declare) => newer_setting(&declare.settings.stored),
        Command::AlterTopic(alter) => newer_setting(&alter.settings.stored),
        Command::Credit(Credit::Batches { .. }) => Some((Format::V4, "delivery in batches")),
        Command::DeclareExchange(DeclareExchange { settings: Some(settings), .. }) => {
            (settings.kind == Kind::Hash(HashOf::UnweightedKey)).then_some((Format::V5, "hashing without weights"))
        }
        _ => None,
    }
}
