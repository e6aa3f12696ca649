// SPDX-License-Identifier: Apache-2.0
//! One decision function, called on every path that touches data or names.
//!
//! Owns: principals and the decision. Must not know: how a principal proved itself (that is the head's and the node's).
//! Nobody who is anonymous may do everything in the namespace of the connection: whether such a client may connect at all is the listener's
//! rule. A user may do what its rights say (`rights.rs`), and they travel with each command, so that a decision needs no table.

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

/// Who acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// Nobody proved to be anybody.
    Anonymous,
    /// The system itself: retention, recovery.
    System,
    /// A proven identity.
    User(Arc<User>),
}

/// A user, and what it may do in the namespace that it is connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: Arc<str>,
    pub rights: Arc<Rights>,
}

/// What is acted upon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic {
        namespace: NamespaceId,
        /// Empty: the topic without a name.
        name: &'a str,
    },
    Queue {
        namespace: NamespaceId,
        name: &'a str,
    },
    /// Records of a key in a topic, besides the topic itself.
    Key {
        namespace: NamespaceId,
        topic: &'a str,
        key: &'a [u8],
    },
    /// Producer ids, coordinators, the node itself.
    Node,
}

/// What is done to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Describe,
    /// Also: to bind from it, or to take from it.
    Read,
    /// Also: to bind to it.
    Write,
    Create,
    Delete,
    Alter,
}

/// The outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    Deny,
}

/// May `principal`, connected to `namespace`, do this?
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
