// SPDX-License-Identifier: Apache-2.0
//! The rights that a login brings along: from a provider's token, from the HTTP back end, or from a certificate.
//!
//! Owns: the names of external users, and the text of entitlements. Must not know: tokens, HTTP, or the time.
//!
//! Entitlements belong to the connection, because two tokens of one user may have different scopes. An object acts
//! for its owner without a connection, and gets the entitlements of all the owner's leases. The node stores a lease
//! for a login, and removes the lease when the login expires.
//!
//! ```text
//! tag:NAME                                one of RabbitMQ's tags
//! role:viewer   role:developer@VHOST      `roles.rs`
//! configure|write|read:VHOST/NAME[/KEY]   RabbitMQ's scopes, in which `*` stands for any text
//! allow|deny-write|read:VHOST/TOPIC/KEYS  a rule on the keys of one topic
//! only-own-rules:write|read               no stored rule allows this action on a topic
//! default-topic:NAME                      the name under which scopes match the default topic
//! alias:NAME                              the rules for this name apply too
//! ```
//! Spaces separate entitlements, and each part is percent-encoded.
//! Source: RabbitMQ, "OAuth 2.0 Authentication Backend".

use super::roles::RoleBinding;
use super::rule::{Action, AuthDecision, EVERYONE, Kind, Names, Rule};
use borsh::{BorshDeserialize, BorshSerialize};
use percent_encoding::percent_decode_str;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names of the identity provider's users begin with this prefix. No local secret logs such a name in.
pub const OIDC_PREFIX: &str = "oidc:";
/// The same for the users of the HTTP back end.
pub const BACKEND_PREFIX: &str = "http:";
/// The kind of the documents that hold an external user's leases, one on each line: `EXPIRY ENTITLEMENTS`.
pub const LEASES: &str = "entitlement_leases";
/// `superuser` is missing, because no provider may lift the broker's denials.
const TAGS: [&str; 5] = ["management", "policymaker", "monitoring", "administrator", "impersonator"];

/// A set of entitlements as text, which is also their form between nodes and in a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Entitlements(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entitlement {
    Tag(&'static str),
    Role(RoleBinding),
    /// The three texts are patterns.
    Scope {
        permission: Permission,
        namespace: String,
        name: String,
        key: String,
    },
    Rule {
        namespace: String,
        rule: Rule,
    },
    OnlyOwnRules(Action),
    DefaultTopic(String),
    Alias(String),
}

/// One of the three parts of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Configure,
    Write,
    Read,
}

/// True for the name of a user whom the identity provider or the HTTP back end vouches for.
pub fn is_external(name: &str) -> bool {
    name.starts_with(OIDC_PREFIX) || name.starts_with(BACKEND_PREFIX)
}

/// The value of `{username}`.
///
/// A device of the HTTP back end keeps its login name, because the node asks that back end only about names without a
/// local user. A provider's user keeps the prefix, and so never reaches the topics of a local namesake.
pub fn username(name: &str) -> &str {
    name.strip_prefix(BACKEND_PREFIX).unwrap_or(name)
}

impl Permission {
    #[inline]
    pub(super) fn covers(self, action: Action) -> bool {
        match action {
            Action::Describe => true,
            Action::Read | Action::Browse => self == Permission::Read,
            Action::Write => self == Permission::Write,
            Action::Create | Action::Delete | Action::Alter | Action::DescribeSettings | Action::AlterSettings => {
                self == Permission::Configure
            }
            Action::Replicate | Action::InitProducer => false,
        }
    }
}

impl Entitlement {
    /// Returns `None` for any other word.
    pub fn parse(word: &str) -> Option<Entitlement> {
        let (kind, value) = word.split_once(':').filter(|_| !word.contains(char::is_whitespace))?;
        let decoded = |part: &str| percent_decode_str(part).decode_utf8().ok().map(String::from);
        let parts = || {
            let mut parts = value.splitn(3, '/');
            Some([decoded(parts.next()?)?, decoded(parts.next()?)?, decoded(parts.next().unwrap_or("*"))?])
        };
        let scope = |permission| {
            // An encoded star means a literal star. After decoding, it would match every name.
            let [namespace, name, key] = parts().filter(|_| !value.contains("%2A") && !value.contains("%2a"))?;
            Some(Entitlement::Scope { permission, namespace, name, key })
        };
        let rule = |verdict, action| {
            let [namespace, topic, filter] = parts()?;
            let names = Names::Keys { topic: topic.into(), filter: filter.into() };
            let rule = Rule { verdict, ..Rule::allow(EVERYONE, action, Kind::Topic, names) };
            rule.check().ok().map(|()| Entitlement::Rule { namespace, rule })
        };
        match kind {
            "tag" => TAGS.into_iter().find(|tag| *tag == value).map(Entitlement::Tag),
            "role" => decoded(value)?.parse().ok().map(Entitlement::Role),
            "configure" => scope(Permission::Configure),
            "write" => scope(Permission::Write),
            "read" => scope(Permission::Read),
            "allow-write" => rule(AuthDecision::Allow, Action::Write),
            "allow-read" => rule(AuthDecision::Allow, Action::Read),
            "deny-write" => rule(AuthDecision::Deny, Action::Write),
            "deny-read" => rule(AuthDecision::Deny, Action::Read),
            "only-own-rules" if value == "write" => Some(Entitlement::OnlyOwnRules(Action::Write)),
            "only-own-rules" if value == "read" => Some(Entitlement::OnlyOwnRules(Action::Read)),
            "default-topic" => decoded(value).map(Entitlement::DefaultTopic),
            "alias" => decoded(value).map(Entitlement::Alias),
            _ => None,
        }
    }

    /// True for the words that a provider or a back end may spell out. An alias would borrow a local user's rules.
    pub fn is_grantable(word: &str) -> bool {
        matches!(Entitlement::parse(word), Some(Entitlement::Tag(_) | Entitlement::Role(_) | Entitlement::Scope { .. }))
    }
}

impl Entitlements {
    /// Sorts the words, so that equal sets have equal texts. A word that is no entitlement gives no right.
    pub fn of<'a>(words: impl IntoIterator<Item = &'a str>) -> Entitlements {
        let words = BTreeSet::from_iter(words.into_iter().filter(|word| !word.is_empty()));
        Entitlements(Vec::from_iter(words).join(" ").into())
    }

    /// Reverses [`Entitlements::as_str`].
    pub fn read(text: &str) -> Entitlements {
        Entitlements(text.into())
    }

    /// The entitlements of all leases in a document of the kind [`LEASES`].
    pub(super) fn of_leases(document: &str) -> Entitlements {
        Entitlements::of(document.lines().flat_map(|line| line.split(' ').skip(1)))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.0.split_whitespace()
    }

    pub fn iter(&self) -> impl Iterator<Item = Entitlement> {
        self.words().filter_map(Entitlement::parse)
    }
}
