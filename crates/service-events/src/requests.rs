// SPDX-License-Identifier: Apache-2.0
//! The requests to the coordinator, each with the type of its answer.
//!
//! Owns: their encoding, which is a number and then borsh. Requests and answers cross links, and are never stored.
//! Must not know: the state. Every request concerns the namespace of its command, and goes to that
//! namespace's home shard.
//!
//! ```text
//! let reply = ask(catalog.home shard(namespace), DescribeTrigger(name).command());
//! let status: Result<TriggerStatus, EventsError> = DescribeTrigger::answer(reply);
//! ```
//! Rights follow the queues `KIND.NAME` and `KIND.NAME.dead`. A change needs the right to configure both queues.
//! The owner, and every reader of one of these queues, may see a definition.

use crate::definitions::{Cause, EVENTS, Kind, Owner, Pause, Sealed, Secrets, Trigger, Webhook};
use crate::inbound::{InboundWebhook, SignatureError};
use crate::schedule::{Progress, Schedule};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::command::{Isolation, Locate, LocateBy};
use kernel::api::error::{CoordinatorError, Full};
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::{NamespaceId, ShardId, TopicId};
use std::fmt;

/// Requests from this number on wait for their answer, or change volatile state.
pub(crate) const FIRST_VOLATILE: u8 = 32;
/// Requests from this number on may write to the log.
pub(crate) const FIRST_CHANGE: u8 = 64;
/// The coordinator keeps this many of a webhook's attempts.
pub const ATTEMPTS_MAX: usize = 100;
/// The coordinator cuts a reason, an error or an event's id at this length.
pub const WORDS_BYTES_MAX: usize = 256;

pub trait Request: BorshSerialize + BorshDeserialize {
    const NUMBER: u8;
    type Answer: BorshSerialize + BorshDeserialize;

    fn input(&self) -> bytes::Bytes {
        let mut input = vec![Self::NUMBER];
        self.serialize(&mut input).expect("a vector takes all bytes");
        input.into()
    }

    fn command(&self) -> Command {
        Command::Coordinator { which: EVENTS, input: self.input() }
    }

    /// Reads the reply to [`Request::command`].
    ///
    /// # Errors
    /// The refusal of the coordinator or of its shard.
    fn answer(reply: Reply) -> Result<Self::Answer, EventsError> {
        let Reply::Coordinated(answer) = reply else { return Err(EventsError::Malformed) };
        borsh::from_slice(&answer.map_err(EventsError::Shard)?).unwrap_or(Err(EventsError::Malformed))
    }
}

macro_rules! requests {
    ($($number:literal: $request:ty => $answer:ty,)*) => {
        $(impl Request for $request {
            const NUMBER: u8 = $number;
            type Answer = $answer;
        })*
    };
}

// The router's rounds have the number 96 (`round.rs`).
requests! {
    0: ListTriggers => Page<TriggerStatus>,
    1: DescribeTrigger => TriggerStatus,
    2: ListWebhooks => Page<WebhookStatus>,
    3: DescribeWebhook => WebhookStatus,
    4: ListSchedules => Page<ScheduleStatus>,
    5: DescribeSchedule => ScheduleStatus,
    6: ListInbound => Page<InboundStatus>,
    7: DescribeInbound => InboundStatus,
    8: FindInbound => FoundInbound,
    32: Follow => Vec<Update>,
    33: Report => (),
    34: CountInbound => (),
    64: PutTrigger => Saved,
    65: PutWebhook => Saved,
    66: Delete => (),
    67: SetPause => (),
    68: Resume => (),
    69: Replay => (),
    70: Rotate => (),
    71: Purge => (),
    72: SetOwner => Owner,
    73: PutSchedule => Saved,
    74: PutInbound => Saved,
}

/// A refused request has changed nothing. Each text is a sentence without its full stop.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum EventsError {
    /// The text names the missing right.
    Denied(String),
    /// The trigger or the webhook does not exist.
    NotFound(String),
    /// The definition is malformed, names a missing topic or target, forms a circle, or exceeds a bound.
    Invalid(String),
    /// The name is taken, or the topic was replaced after the caller had read its offsets.
    Conflict(String),
    /// A quota or the node's memory has no room.
    Full(Full),
    /// The shard has not passed the request on, or has refused the decision. The outcome of `LogFailed` is unknown.
    Shard(CoordinatorError),
    /// The bytes are no request or no answer of this version.
    Malformed,
}

/// One offset for each partition of a topic. The partitions may lie on any shard, so the caller asks for the offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Offsets {
    pub topic: TopicId,
    pub offsets: Vec<u64>,
}

/// Creates or changes a trigger. The caller becomes the owner. A change keeps the topic, the cursors and any pause.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct PutTrigger {
    pub trigger: Trigger,
    /// The topic's ends, at which a new trigger starts. A partition without an offset is read from its start.
    pub ends: Offsets,
    /// False refuses an existing name.
    pub may_change: bool,
}

/// Creates or changes a webhook. The caller becomes the owner, and has judged the URL.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct PutWebhook {
    pub webhook: Webhook,
    /// A change ignores this secret, unless `replaces_secret` is set.
    pub secret: Sealed,
    pub replaces_secret: bool,
    /// `None` keeps the headers. Only the owner may keep them for another URL.
    pub headers: Option<Vec<(String, Sealed)>>,
    /// False refuses an existing name.
    pub may_change: bool,
}

/// Creates or changes a schedule. Another expression or time zone starts now. Needs format 5.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct PutSchedule {
    pub schedule: Schedule,
    /// False refuses an existing name.
    pub may_change: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Saved {
    pub is_created: bool,
}

/// Deletes a definition with both its queues and their records.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Delete(pub Kind, pub String);

/// Pauses a definition until [`Resume`]. Only the broker's own sessions may give another cause than [`Cause::User`].
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct SetPause {
    pub kind: Kind,
    pub name: String,
    pub pause: Pause,
    /// The request does nothing unless the definition still has this revision.
    pub revision: Option<u64>,
}

/// Ends a pause. Fails while the owner is deleted or lacks a right.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Resume(pub Kind, pub String);

/// The only request that changes an owner. The answer is the former owner. Needs format 5.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct SetOwner {
    pub kind: Kind,
    pub name: String,
    /// `None` stands for the caller. Only an administrator names another user.
    pub user: Option<String>,
}

/// Moves a trigger's cursors back. The trigger then sends the events from there on again, in order.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Replay {
    pub name: String,
    /// A cursor never moves forward, so `u64::MAX` leaves a partition alone.
    pub from: Offsets,
}

/// Gives a webhook a new secret. The old secret signs too, for `overlap_ms`.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Rotate {
    pub name: String,
    pub secret: Sealed,
    pub overlap_ms: u64,
}

/// Deletes all definitions of the namespace. Needs an administrator.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Purge;

/// Lists the triggers that the caller may see, by name.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct ListTriggers {
    /// The last name of the previous page.
    pub after: Option<String>,
}

/// Lists the webhooks that the caller may see, by name. Each row has only the latest attempt.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct ListWebhooks {
    /// The last name of the previous page.
    pub after: Option<String>,
}

/// About a mebibyte of rows.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Page<T> {
    pub rows: Vec<T>,
    pub has_more: bool,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct DescribeTrigger(pub String);

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct DescribeWebhook(pub String);

/// Lists the schedules that the caller may see, after this name. Needs format 5.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ListSchedules(pub Option<String>);

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct DescribeSchedule(pub String);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ScheduleStatus {
    pub schedule: Schedule,
    pub status: DefinitionStatus,
    /// The argument of [`Schedule::times`].
    pub start_ms: u64,
    pub progress: Progress,
    /// The reason why a due firing is not published yet.
    pub delay: Option<String>,
}

/// Creates or changes an inbound webhook. Needs format 5, like all requests about that kind.
///
/// A new secret is a change like any other, which only the owner and administrators may make: whoever knows the secret
/// publishes with the owner's rights.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct PutInbound {
    pub webhook: InboundWebhook,
    /// `None` keeps the secrets. The caller has checked the form.
    pub secret: Option<Sealed>,
    /// The replaced secret passes too for this long.
    pub overlap_ms: u64,
    /// False refuses an existing name.
    pub may_change: bool,
}

/// Lists the inbound webhooks that the caller may see, after this name.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ListInbound(pub Option<String>);

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct DescribeInbound(pub String);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct InboundStatus {
    pub webhook: InboundWebhook,
    pub status: DefinitionStatus,
    /// The wall-clock time until which the previous secret passes too.
    pub previous_secret_until_ms: Option<u64>,
    pub stats: InboundStats,
}

/// Counts since the shard opened. The times are wall-clock times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct InboundStats {
    pub verified: u64,
    pub verified_ms: Option<u64>,
    pub refused: u64,
    pub last_refusal: Option<(u64, SignatureError)>,
}

/// Gets all that the check of a signature needs. Only for the broker itself.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct FindInbound(pub String);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FoundInbound {
    pub webhook: InboundWebhook,
    /// The secrets that pass now.
    pub secrets: Vec<Sealed>,
    /// `None` while the webhook is paused or stopped.
    pub owner: Option<Owner>,
}

/// Counts the check of one signature. Only for the broker itself.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct CountInbound(pub String, pub Result<(), SignatureError>);

/// The facts that all kinds of definitions share.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DefinitionStatus {
    pub owner: Owner,
    pub pause: Option<Pause>,
    /// Grows with every change, also across a deletion.
    pub revision: u64,
    /// Wall-clock times.
    pub created_ms: u64,
    pub changed_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TriggerStatus {
    pub trigger: Trigger,
    pub status: DefinitionStatus,
    /// The first open offset of each partition. A cursor follows events that match nothing within a second.
    pub cursors: Offsets,
    /// The records that the latest replay has still to pass.
    pub replay_count: u64,
    pub stats: TriggerStats,
}

/// Counts since the shard opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TriggerStats {
    /// Events that have matched the pattern.
    pub matched: u64,
    /// Copies that a target has taken.
    pub delivered: u64,
    /// Copies that have become dead letters.
    pub dead: u64,
    /// Records that retention or damage removed before the trigger had read them.
    pub lost: u64,
    /// The wall-clock time of the latest such loss.
    pub lost_ms: Option<u64>,
    /// The wall-clock time of the latest match.
    pub matched_ms: Option<u64>,
    /// The wall-clock time and the reason of the latest dead letter, loss or delay.
    pub last_error: Option<(u64, String)>,
}

/// The backlog and the dead letters are the depths of the webhook's queues.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WebhookStatus {
    pub webhook: Webhook,
    pub status: DefinitionStatus,
    pub header_names: Vec<String>,
    /// The wall-clock time until which the previous secret signs too.
    pub previous_secret_until_ms: Option<u64>,
    /// Counts since the shard opened.
    pub counts: WebhookCounts,
    /// The failures since the last success.
    pub failure_streak: u32,
    /// The latest attempt comes first.
    pub attempts: Vec<Attempt>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WebhookCounts {
    /// Requests that got 2xx.
    pub delivered: u64,
    /// All other requests.
    pub failed: u64,
    /// Records that the sender has made dead letters.
    pub dead: u64,
    /// Events that have reached the reply topic.
    pub replies: u64,
    /// The duration of all requests together.
    pub took_us: u64,
}

/// One request to an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Attempt {
    /// The wall-clock time of the request's start.
    pub at_ms: u64,
    /// The header `webhook-id`.
    pub id: String,
    /// The start of the event's attribute `id`.
    pub event_id: String,
    /// 1 for a record's first attempt.
    pub number: u32,
    /// `None` without an answer.
    pub status: Option<u16>,
    pub error: Option<String>,
    pub took_us: u64,
    pub outcome: AttemptOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum AttemptOutcome {
    Delivered,
    Retried,
    Dead,
    Paused,
}

/// The sender's news about webhooks of one namespace. Only for the broker's own sessions.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Report(pub Vec<WebhookReport>);

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WebhookReport {
    pub name: String,
    /// The growth since the last report.
    pub counts: WebhookCounts,
    pub failure_streak: u32,
    /// The oldest attempt comes first.
    pub attempts: Vec<Attempt>,
}

/// Waits for changed definitions in all namespaces of the shard. Only for the broker's own sessions (`watch.rs`).
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Follow {
    pub kind: Kind,
    /// Every definition counts as changed.
    pub is_first: bool,
}

/// The present state of one changed definition.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Update {
    pub namespace: NamespaceId,
    pub name: String,
    /// `None` if the definition is deleted or paused.
    pub active: Option<Active>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Active {
    Trigger(ActiveTrigger),
    Webhook(ActiveWebhook),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ActiveTrigger {
    pub trigger: Trigger,
    pub owner: Owner,
    pub revision: u64,
    pub topic: TopicId,
    pub cursors: Vec<Position>,
}

/// A webhook whose owner had all rights of [`Webhook::missing_right`]. The loss of a right causes the next update.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ActiveWebhook {
    pub webhook: Webhook,
    pub secrets: Secrets,
    pub owner: Owner,
    pub revision: u64,
}

/// A trigger's next copy in one partition. The copies of one event may take several frames.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Position {
    pub offset: u64,
    /// The index of the first target that lacks the event at `offset`.
    pub target: u8,
}

impl Offsets {
    /// One command for each partition. `by` is [`LocateBy::End`] for [`PutTrigger`], and a time for [`Replay`].
    pub fn requests(topic: &Topic, by: LocateBy) -> impl Iterator<Item = (ShardId, Command)> + use<'_> {
        topic.partitions.iter().map(move |placement| {
            let locate = Locate { partition: placement.partition, by, isolation: Isolation::High, leader_epoch: None };
            (placement.shard, Command::Locate(locate))
        })
    }

    /// Joins the replies to [`Offsets::requests`], in their order. `None` if a partition has refused.
    pub fn of(topic: &Topic, replies: impl IntoIterator<Item = Reply>) -> Option<Offsets> {
        let offset = |reply| match reply {
            Reply::Located(Ok(located)) => Some(located.offset.map_or(u64::MAX, |offset| offset.0)),
            _ => None,
        };
        Some(Offsets { topic: topic.id, offsets: replies.into_iter().map(offset).collect::<Option<_>>()? })
    }

    /// The number of offsets between these cursors and the topic's `ends`.
    pub fn backlog(&self, ends: &Offsets) -> u64 {
        let cursors = self.offsets.iter().chain(std::iter::repeat(&0));
        ends.offsets.iter().zip(cursors).map(|(end, cursor)| end.saturating_sub(*cursor)).sum()
    }
}

impl SetPause {
    /// A pause that a user asks for.
    pub fn by_user(kind: Kind, name: &str, reason: &str) -> SetPause {
        let pause = Pause { cause: Cause::User, reason: reason.to_owned() };
        SetPause { kind, name: name.to_owned(), pause, revision: None }
    }
}

impl Position {
    /// The first copy of the event at `offset`.
    pub fn at(offset: u64) -> Position {
        Position { offset, target: 0 }
    }
}

impl fmt::Display for EventsError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(text) | Self::NotFound(text) | Self::Invalid(text) | Self::Conflict(text) => {
                out.write_str(text)
            }
            Self::Full(full) | Self::Shard(CoordinatorError::Full(full)) => write!(out, "{full}"),
            Self::Shard(CoordinatorError::StorageFull) => out.write_str("the disk is full"),
            Self::Shard(CoordinatorError::Overloaded { .. }) => out.write_str("the shard is overloaded"),
            Self::Shard(error) => write!(out, "the shard is not available at the moment ({error:?})"),
            Self::Malformed => out.write_str("the shard's node runs another version"),
        }
    }
}
