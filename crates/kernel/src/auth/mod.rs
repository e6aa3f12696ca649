// SPDX-License-Identifier: Apache-2.0
//! Authorization: one decision function, called on every path that touches data or names.
//!
//! Owns: principals and the decision.
//! Must not know: how a principal authenticated, which is the job of the head and the node.
//!
//! An anonymous client may do anything in its connection's namespace. The listener decides whether anonymous clients
//! may connect. A user's rights (`rights.rs`) travel with each command, so a decision needs no lookup.

pub mod access;
pub mod cells;
pub mod facts;
mod pattern;
pub mod registry;
mod rights;

pub use access::Access;
pub use pattern::{Pattern, PatternError};
pub use rights::{Actions, KeyRule, Kinds, Rights, Rule};

use model::NamespaceId;
use std::sync::Arc;

/// The coordinator number of the access registry, as stored on media. Heads use lower numbers.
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

/// A user and its rights in the namespace of its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: Arc<str>,
    pub rights: Arc<Rights>,
}

/// The object of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic {
        namespace: NamespaceId,
        /// Empty for the default topic.
        name: &'a str,
    },
    Queue {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// A routing key within a topic, checked in addition to the topic itself.
    Key {
        namespace: NamespaceId,
        topic: &'a str,
        key: &'a [u8],
    },
    /// Producer ids, coordinators, the node itself.
    Node,
}

/// An operation that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Describe,
    /// Includes consuming from the resource and using it as a binding's source.
    Read,
    /// Includes using the resource as a binding's destination.
    Write,
    Create,
    Delete,
    Alter,
}

/// The result of an authorization check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    Deny,
}

/// Decides whether `principal`, connected to `namespace`, may perform `action` on `resource`.
pub fn decide(principal: &Principal, namespace: NamespaceId, resource: Resource<'_>, action: Action) -> Verdict {
    let same_namespace = match resource {
        Resource::Topic { namespace: there, .. }
        | Resource::Queue { namespace: there, .. }
        | Resource::Key { namespace: there, .. } => there == namespace,
        Resource::Node => true,
    };
    match principal {
        Principal::System => Verdict::Allow,
        Principal::Anonymous if same_namespace => Verdict::Allow,
        Principal::User(user) if same_namespace => user.rights.decide(resource, action),
        Principal::Anonymous | Principal::User(_) => Verdict::Deny,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_reaches_into_another_namespace() {
        let there = Resource::Topic { namespace: NamespaceId(1), name: "t" };
        let user = Principal::User(Arc::new(User { name: "u".into(), rights: Arc::new(Rights::all()) }));
        for principal in [Principal::Anonymous, user] {
            assert_eq!(decide(&principal, NamespaceId(1), there, Action::Read), Verdict::Allow);
            assert_eq!(decide(&principal, NamespaceId::DEFAULT, there, Action::Read), Verdict::Deny);
        }
    }
}
