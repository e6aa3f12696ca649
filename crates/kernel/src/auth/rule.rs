// SPDX-License-Identifier: Apache-2.0
//! A rule allows or denies one action on some names to one user, or to everyone.
//!
//! Owns: the parts of a rule, their validation and their layout. Must not know: how rules combine (`rights.rs`).
//!
//! A rule is the whole key of its entry, so requests add and remove rules without reading other rules. Layout:
//! ```text
//! user text | kind u8 | names | action u8 (255: all) | verdict u8 | source text (empty: anywhere)
//! names: 0 any, 1 and a literal text, 2 and a prefix text, or 3 and the texts of a topic and a key filter
//! ```

use super::key_filter;
use super::network::Network;
use crate::format::v1::fields::{Fields, put_text};
use borsh::{BorshDeserialize, BorshSerialize};
use core::net::IpAddr;
use std::sync::Arc;

/// The `user` of a rule that applies to all users. No user has this name.
pub const EVERYONE: &str = "";

/// A rule with a longer user, name or filter is refused.
const TEXT_BYTES_MAX: usize = 1024;
const ALL_ACTIONS: u8 = u8::MAX;

/// An operation that needs permission. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
pub enum Action {
    Describe = 0,
    /// Includes consuming, joining a group, and using the resource as a binding's source.
    Read = 1,
    /// Includes using the resource as a binding's destination.
    Write = 2,
    Create = 3,
    Delete = 4,
    /// Adds partitions to a topic, or changes the rules of a namespace.
    Alter = 5,
    DescribeSettings = 6,
    AlterSettings = 7,
    /// Sends the requests of a replica. Applies to a namespace.
    Replicate = 8,
    /// Obtains a producer id. Applies to a namespace.
    InitProducer = 9,
    /// Looks at messages and changes nothing: no lease, no acknowledgement and no committed offset. A rule on `Read`
    /// covers this action too. Needs format 5.
    Browse = 10,
}

impl Action {
    pub const ALL: [Action; 11] = [
        Action::Describe,
        Action::Read,
        Action::Write,
        Action::Create,
        Action::Delete,
        Action::Alter,
        Action::DescribeSettings,
        Action::AlterSettings,
        Action::Replicate,
        Action::InitProducer,
        Action::Browse,
    ];

    /// True if the action reveals records.
    #[inline]
    pub(crate) fn reads(self) -> bool {
        matches!(self, Action::Read | Action::Browse)
    }

    /// True if allowing this action also allows `other`. Source: Kafka's `AclOperation`.
    fn implies(self, other: Action) -> bool {
        match self {
            Action::Read | Action::Browse | Action::Write | Action::Delete | Action::Alter => other == Action::Describe,
            Action::AlterSettings => other == Action::DescribeSettings,
            _ => false,
        }
    }
}

/// The result of an authorization check, or the effect of a rule. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuthDecision {
    Allow = 0,
    Deny = 1,
    /// A denial that yields to a rule which allows a narrower name. Only rules have this verdict, never a check.
    DenyByDefault = 2,
}

impl AuthDecision {
    pub const ALL: [AuthDecision; 3] = [AuthDecision::Allow, AuthDecision::Deny, AuthDecision::DenyByDefault];
}

/// The kind of object that a rule names. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Topics, routes and queues. Objects of one name share their records, so they share their rules too.
    Topic = 0,
    Group = 1,
    /// Transactional producers, by their id.
    Transaction = 2,
    /// The namespace itself, which only [`Names::Any`] names.
    Namespace = 3,
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Topic, Kind::Group, Kind::Transaction, Kind::Namespace];
}

/// The objects that a rule covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Names {
    Any,
    Literal(Arc<str>),
    Prefix(Arc<str>),
    /// The routing keys of one topic that match a filter, such as `devices.{client_id}.*.#`.
    Keys {
        topic: Arc<str>,
        filter: Arc<str>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// A user, who need not exist yet, or [`EVERYONE`].
    pub user: Arc<str>,
    pub kind: Kind,
    pub names: Names,
    /// `None` stands for all actions.
    pub action: Option<Action>,
    pub verdict: AuthDecision,
    /// The client addresses to which the rule applies. `None` stands for all addresses.
    pub source: Option<Network>,
}

impl Rule {
    /// Creates a rule that allows one action from any address.
    pub fn allow(user: &str, action: Action, kind: Kind, names: Names) -> Rule {
        Rule { user: user.into(), kind, names, action: Some(action), verdict: AuthDecision::Allow, source: None }
    }

    /// Checks that the registry would accept the rule.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub fn check(&self) -> Result<(), String> {
        if *self.user != *EVERYONE {
            check_text("user", &self.user)?;
        }
        match (&self.names, self.kind, self.action) {
            (_, kind, Some(Action::Browse)) if kind != Kind::Topic || self.verdict != AuthDecision::Allow => {
                Err("browse can only be allowed, on topics and queues. To hide messages, deny read".to_owned())
            }
            (Names::Any, ..) => Ok(()),
            (_, Kind::Namespace, _) => Err("a rule for the namespace takes no name".to_owned()),
            (Names::Literal(_) | Names::Keys { .. }, ..) if self.verdict == AuthDecision::DenyByDefault => {
                Err("a denial by default covers a prefix or all names".to_owned())
            }
            (Names::Literal(name) | Names::Prefix(name), ..) => check_text("name", name),
            (Names::Keys { filter, .. }, ..) if !key_filter::is_valid(filter) => {
                Err("# must be the last word of a key filter".to_owned())
            }
            (
                Names::Keys { topic, filter },
                Kind::Topic,
                None | Some(Action::Read | Action::Browse | Action::Write),
            ) => check_text("name", topic).and_then(|()| check_text("key filter", filter)),
            (Names::Keys { .. }, ..) => Err("a key filter applies only to reading and writing a topic".to_owned()),
        }
    }

    /// True if the rule speaks about `action` by a client at `address`. An unknown address counts against the client.
    pub(super) fn applies(&self, action: Action, address: Option<IpAddr>) -> bool {
        let allows = self.verdict == AuthDecision::Allow;
        self.action.is_none_or(|own| {
            own == action || (own == Action::Read && action.reads()) || (allows && own.implies(action))
        }) && self.source.as_ref().is_none_or(|source| address.map_or(!allows, |address| source.contains(address)))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_text(out, &self.user);
        let (tag, texts) = match &self.names {
            Names::Any => (0, [None, None]),
            Names::Literal(name) => (1, [Some(name), None]),
            Names::Prefix(prefix) => (2, [Some(prefix), None]),
            Names::Keys { topic, filter } => (3, [Some(topic), Some(filter)]),
        };
        out.extend([self.kind as u8, tag]);
        texts.into_iter().flatten().for_each(|text| put_text(out, text));
        out.extend([self.action.map_or(ALL_ACTIONS, |action| action as u8), self.verdict as u8]);
        put_text(out, self.source.as_ref().map_or("", Network::as_str));
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Option<Rule> {
        let user = fields.text();
        let kind = *Kind::ALL.get(usize::from(fields.u8()))?;
        let names = match fields.u8() {
            0 => Names::Any,
            1 => Names::Literal(fields.text()),
            2 => Names::Prefix(fields.text()),
            3 => Names::Keys { topic: fields.text(), filter: fields.text() },
            _ => return None,
        };
        let action = match fields.u8() {
            ALL_ACTIONS => None,
            number => Some(*Action::ALL.get(usize::from(number))?),
        };
        let verdict = *AuthDecision::ALL.get(usize::from(fields.u8()))?;
        let source = match &*fields.text() {
            "" => None,
            text => Some(text.parse().ok()?),
        };
        Some(Rule { user, kind, names, action, verdict, source })
    }
}

fn check_text(part: &str, text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX {
        return Err(format!("the {part} must have 1 to {TEXT_BYTES_MAX} bytes"));
    }
    match text.contains(char::is_control) {
        true => Err(format!("the {part} contains a control character")),
        false => Ok(()),
    }
}
