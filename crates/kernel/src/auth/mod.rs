// SPDX-License-Identifier: Apache-2.0
//! Authorization: one decision function, called on every path that touches data or names.
//!
//! Owns: principals, resources and the decision.
//! Must not know: how a principal authenticated, which is the job of the head and the node.
//!
//! An anonymous client may do anything in its connection's namespace. The listener decides whether anonymous clients
//! may connect. A user's rights (`rights.rs`) travel with each command, so a decision needs no lookup.

pub mod access;
mod audit;
mod caller;
pub mod documents;
pub mod entitlements;
pub mod entries;
pub mod home_shards;
mod key_filter;
mod look_around;
pub mod mirrored;
mod network;
mod pattern;
pub mod quotas;
pub mod registry;
mod rights;
pub mod roles;
mod rule;
mod rule_set;
mod sender;
mod sources;
pub mod views;

pub use access::{Access, Admission};
pub use audit::KeyWords;
pub use caller::Caller;
pub use entitlements::Entitlements;
pub use key_filter::key_matches;
pub use network::Network;
pub use pattern::{Pattern, PatternError};
pub use rights::{Original, OriginalOf, Resource, User};
pub use rule::{Action, AuthDecision, EVERYONE, Kind, Names, Rule};
pub use sender::Sender;
pub(crate) use sources::Sources;
pub use sources::{CopyOf, NoSources};

use crate::api::system;
use crate::telemetry::refusal::Requester;
use core::fmt::Display;
use core::net::IpAddr;
use model::NamespaceId;
use std::sync::Arc;

/// The coordinator number of the access registry, as stored. Heads use lower numbers.
pub const ACCESS: u8 = 128;

/// The identity behind a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// An unauthenticated client.
    Anonymous,
    /// The broker itself, for example retention or recovery.
    System,
    /// An authenticated user.
    User(Arc<User>),
}

impl Principal {
    /// Creates a user who has exactly these rules.
    pub fn with_rules(name: &str, rules: impl IntoIterator<Item = Rule>) -> Principal {
        let own = rules.into_iter().fold(rule_set::RuleSet::default(), |set, rule| set.with(Arc::new(rule)));
        Principal::User(Arc::new(User { name: name.into(), rules: vec![Arc::new(own)], ..User::default() }))
    }

    /// Creates a user who passes every check, for a caller who was checked elsewhere. Audit lines show `name`.
    pub fn trusted(name: &str) -> Principal {
        // Unchecked: each caller gives its own reason.
        Principal::User(Arc::new(User { name: name.into(), ..User::default() }))
            .unchecked()
            .declaring(NoSources::Trusted)
    }

    /// The broker as the writer of its own topics (`api/system.rs`).
    pub fn writer() -> Principal {
        Principal::trusted(system::NAME).with_labels(system::WRITER_PROTOCOL, "").owning_nothing()
    }

    fn is_writer(&self) -> bool {
        self.requester().protocol == Some(system::WRITER_PROTOCOL)
    }

    /// Keeps the name for the log, but the principal's objects have no owner, like the objects of the broker itself.
    #[must_use]
    pub fn owning_nothing(self) -> Principal {
        self.edited(|user| user.client.owns_nothing = true)
    }

    /// The user whose quotas count the principal's objects.
    pub fn owner(&self) -> Option<&Arc<str>> {
        match self {
            Principal::User(user) if !user.client.owns_nothing => Some(&user.name),
            _ => None,
        }
    }

    /// True if a head acts by itself for a client, such as to declare the queue of a session.
    pub(crate) fn is_housekeeping(&self) -> bool {
        matches!(self, Principal::User(user) if user.is_unchecked && !user.client.owns_nothing)
    }

    /// The id that [`Principal::with_client_id`] has added.
    pub fn client_id(&self) -> Option<&str> {
        let Principal::User(user) = self else { return None };
        user.client.id.as_deref()
    }

    /// The rights that the client's login has brought along.
    pub fn entitlements(&self) -> Option<&Entitlements> {
        let Principal::User(user) = self else { return None };
        user.client.entitlements.as_ref()
    }

    /// Replaces the entitlements after a renewed login. They count from the next [`Access::renewed`].
    #[must_use]
    pub fn with_entitlements(self, entitlements: Option<Entitlements>) -> Principal {
        self.edited(|user| user.client.entitlements = entitlements)
    }

    /// The user's strongest role in its namespace.
    pub fn role(&self) -> Option<roles::Role> {
        let Principal::User(user) = self else { return None };
        user.expressions.role
    }

    /// True if the action is allowed on every name of the kind. Otherwise a list may hide objects from the principal.
    pub fn may_use_all(&self, kind: Kind, action: Action) -> bool {
        let Principal::User(user) = self else { return true };
        user.may_use_all(kind, action)
    }

    /// Adds the client's address. Without an address, a rule with a source always denies and never allows.
    #[must_use]
    pub fn with_address(self, address: IpAddr) -> Principal {
        self.edited(|user| user.client.address = Some(address.to_canonical()))
    }

    /// Adds the names of the client's protocol and vhost, which only log lines show. An empty vhost is left out.
    #[must_use]
    pub fn with_labels(self, protocol: &'static str, vhost: &str) -> Principal {
        self.edited(|user| user.client.labels = Some((protocol.into(), vhost.into())))
    }

    /// The client as the log names it.
    pub fn requester(&self) -> Requester<'_> {
        let Principal::User(user) = self else { return Requester::default() };
        let (protocol, vhost) = user.client.labels.as_ref().map(|(protocol, vhost)| (&**protocol, &**vhost)).unzip();
        let vhost = vhost.filter(|vhost| !vhost.is_empty());
        Requester { user: Some(&user.name), vhost, address: user.client.address, protocol }
    }

    /// The line tells a developer which right an application lacks, and whether a rule denies that right.
    #[cold]
    pub(crate) fn report_denial(&self, resource: Resource<'_>, action: Action, object: &dyn Display) {
        let (setting, cause) = match self.is_denied_by_rule(resource, action) {
            true => ("rule", "a rule denies"),
            false => ("permission", "the user lacks"),
        };
        // A fetch needs only `Browse`, but the consumer behind the fetch is in need of `Read`.
        let action = if action == Action::Browse { Action::Read } else { action };
        self.requester().refused(object, setting, format_args!("access denied: {cause} the right {action:?}"));
    }

    pub(crate) fn is_denied_by_rule(&self, resource: Resource<'_>, action: Action) -> bool {
        matches!(self, Principal::User(user) if user.is_denied_by_rule(resource, action))
    }

    /// False if no denial and no key expression concerns the principal, so that every [`Resource::Alias`] is allowed.
    #[inline]
    pub(crate) fn has_limits(&self) -> bool {
        matches!(self, Principal::User(user) if user.has_limits())
    }

    /// True if a limit on another name closes this topic or queue, which holds copies of that name's records.
    pub fn is_closed_copy(&self, name: &str, action: Action) -> bool {
        matches!(self, Principal::User(user) if user.is_closed_copy(name, action))
    }

    /// Adds the value of `{client_id}` in key filters.
    #[must_use]
    pub fn with_client_id(self, id: &str) -> Principal {
        self.edited(|user| user.client.id = Some(id.into()))
    }

    /// Lifts all checks but keeps the name. A head's private binding then counts against its own user's limits.
    ///
    /// Only [`Resource::Alias`] is still checked, because no head can know which aliases a record will have.
    #[must_use]
    pub fn unchecked(self) -> Principal {
        self.edited(|user| user.is_unchecked = true)
    }

    /// Lets an unchecked user create topics and queues that have neither stored sources nor a reserved name.
    #[must_use]
    pub fn declaring(self, reason: NoSources) -> Principal {
        self.edited(|user| user.no_sources = Some(reason))
    }

    /// Asks about a new topic or queue without stored sources. Code that lifts a user's rights to create an object
    /// usually fills it with copies, and without sources a user who is denied the originals could read those copies.
    pub(crate) fn may_omit_sources(&self, originals: &[OriginalOf], name: &str) -> bool {
        let needs_sources = matches!(self, Principal::User(user) if user.is_unchecked && user.no_sources.is_none());
        if !needs_sources || originals.iter().any(|original_of| original_of(name).is_some()) {
            return true;
        }
        self.requester().refused(name, "permission", "refused: a declaration with lifted rights names no sources");
        false
    }

    /// True if the principal may configure, write and read everything in its namespace, as a mirror's link must.
    pub fn has_every_right(&self) -> bool {
        match self {
            Principal::Anonymous | Principal::System => true,
            Principal::User(user) => user.has_every_right(),
        }
    }

    /// False if the broker acts by itself, or a head acts on a client's behalf.
    pub fn is_client(&self) -> bool {
        match self {
            Principal::Anonymous => true,
            Principal::System => false,
            Principal::User(user) => !user.is_unchecked,
        }
    }

    fn edited(mut self, edit: impl FnOnce(&mut User)) -> Principal {
        if let Principal::User(user) = &mut self {
            edit(Arc::make_mut(user));
        }
        self
    }
}

/// Decides whether `principal`, connected to `namespace`, may perform `action` on `resource`.
pub fn decide(principal: &Principal, namespace: NamespaceId, resource: Resource<'_>, action: Action) -> AuthDecision {
    let there = resource.namespace().unwrap_or(namespace);
    let is_here = there == namespace;
    let is_allowed = match principal {
        _ if there == system::NAMESPACE && resource.touches_own_topic(action) => principal.is_writer(),
        Principal::System => true,
        Principal::Anonymous => is_here,
        Principal::User(user) => is_here && user.may(resource, action),
    };
    if is_allowed { AuthDecision::Allow } else { AuthDecision::Deny }
}

#[cfg(test)]
mod tests;
