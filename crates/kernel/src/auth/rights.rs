// SPDX-License-Identifier: Apache-2.0
//! A user's rights in one namespace.
//!
//! Owns: rules and their precedence.
//! Must not know: who the user is, or where the rules come from.
//!
//! A rule allows or denies actions on objects with a matching kind and name. As in Kafka ACLs, deny overrides allow,
//! and the default is deny. RabbitMQ's three permission patterns become three allow rules. Any allowed action on an
//! object implies `Describe`.
//!
//! Key rules only restrict, like RabbitMQ's topic permissions. A topic without a key rule permits every key.

use super::{Action, Pattern, Resource, Verdict};
use std::sync::Arc;

/// A set of actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Actions(u8);

impl Actions {
    pub const ALL: Actions = Actions(u8::MAX);

    pub const fn of(actions: &[Action]) -> Actions {
        let (mut set, mut at) = (0, 0);
        while at < actions.len() {
            set |= 1 << actions[at] as u8;
            at += 1;
        }
        Actions(set)
    }

    pub fn has(self, action: Action) -> bool {
        self.0 & (1 << action as u8) != 0
    }
}

/// Kinds of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinds {
    Topics,
    Queues,
    TopicsAndQueues,
    Node,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub kinds: Kinds,
    pub which: Pattern,
    pub actions: Actions,
    pub verdict: Verdict,
}

impl Rule {
    /// True if the rule applies to this resource and action.
    fn applies_to(&self, resource: Resource<'_>, action: Action) -> bool {
        let name = match (self.kinds, resource) {
            (Kinds::Topics | Kinds::TopicsAndQueues, Resource::Topic { name, .. })
            | (Kinds::Queues | Kinds::TopicsAndQueues, Resource::Queue { name, .. }) => name,
            (Kinds::Node, Resource::Node) => "",
            _ => return false,
        };
        // Allowing an action implies `Describe`, but denying an action does not deny `Describe`.
        let may_look = action == Action::Describe && self.verdict == Verdict::Allow;
        (may_look || self.actions.has(action)) && self.which.matches(name.as_bytes())
    }
}

/// The routing keys that a user may write and read in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRule {
    pub topic: Arc<str>,
    pub write: Pattern,
    pub read: Pattern,
}

/// All rules of one user in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub rules: Vec<Rule>,
    pub keys: Vec<KeyRule>,
    /// The name under which the rules match the default (unnamed) topic.
    pub nameless_topic: Arc<str>,
}

impl Rights {
    /// Rights that allow everything.
    pub fn all() -> Rights {
        let rule = |kinds| Rule { kinds, which: Pattern::Any, actions: Actions::ALL, verdict: Verdict::Allow };
        Rights { rules: vec![rule(Kinds::TopicsAndQueues), rule(Kinds::Node)], ..Rights::default() }
    }

    /// The caller has already checked the namespace.
    pub(super) fn decide(&self, resource: Resource<'_>, action: Action) -> Verdict {
        if let Resource::Key { topic, key, .. } = resource {
            return self.decide_key(topic, key, action);
        }
        let resource = match resource {
            Resource::Topic { namespace, name: "" } => Resource::Topic { namespace, name: &self.nameless_topic },
            named => named,
        };
        let mut verdict = Verdict::Deny;
        for rule in self.rules.iter().filter(|rule| rule.applies_to(resource, action)) {
            verdict = rule.verdict;
            if verdict == Verdict::Deny {
                break;
            }
        }
        verdict
    }

    fn decide_key(&self, topic: &str, key: &[u8], action: Action) -> Verdict {
        let denies = |rule: &KeyRule| {
            let pattern = if action == Action::Write { &rule.write } else { &rule.read };
            *rule.topic == *topic && !pattern.matches(key)
        };
        if self.keys.iter().any(denies) { Verdict::Deny } else { Verdict::Allow }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::NamespaceId;

    const HERE: NamespaceId = NamespaceId::DEFAULT;

    fn allow(which: &str, actions: &[Action]) -> Rule {
        Rule {
            kinds: Kinds::TopicsAndQueues,
            which: Pattern::expression(which).unwrap(),
            actions: Actions::of(actions),
            verdict: Verdict::Allow,
        }
    }

    fn may(rights: &Rights, resource: Resource<'_>, action: Action) -> bool {
        rights.decide(resource, action) == Verdict::Allow
    }

    #[test]
    fn the_default_is_deny_and_deny_overrides_allow() {
        let queue = |name| Resource::Queue { namespace: HERE, name };
        let mut rights = Rights { rules: vec![allow("^mail", &[Action::Read, Action::Write])], ..Rights::default() };
        assert!(may(&rights, queue("mail.in"), Action::Read));
        assert!(may(&rights, queue("mail.in"), Action::Describe), "read implies describe");
        assert!(!may(&rights, queue("mail.in"), Action::Delete));
        assert!(!may(&rights, queue("other"), Action::Read) && !may(&rights, queue("other"), Action::Describe));
        assert!(!may(&rights, Resource::Node, Action::Write));
        let deny =
            Rule { which: Pattern::Name("mail.in".into()), verdict: Verdict::Deny, ..allow("", &[Action::Write]) };
        rights.rules.insert(0, deny);
        assert!(!may(&rights, queue("mail.in"), Action::Write) && may(&rights, queue("mail.in"), Action::Read));
        assert!(may(&rights, queue("mail.out"), Action::Write));
    }

    #[test]
    fn patterns_match_the_default_topic_by_an_alias() {
        let nameless = Resource::Topic { namespace: HERE, name: "" };
        let rights = |which| Rights {
            rules: vec![allow(which, &[Action::Write])],
            nameless_topic: "the.default".into(),
            ..Rights::default()
        };
        assert!(may(&rights("^the\\.default$"), nameless, Action::Write));
        assert!(!may(&rights("^(mail)?$"), nameless, Action::Write));
    }

    #[test]
    fn keys_are_allowed_unless_their_topic_has_a_rule() {
        let key = |topic, key: &'static str| Resource::Key { namespace: HERE, topic, key: key.as_bytes() };
        let rule =
            KeyRule { topic: "events".into(), write: Pattern::expression("^my\\.").unwrap(), read: Pattern::Any };
        let rights = Rights { keys: vec![rule], ..Rights::default() };
        assert!(may(&rights, key("events", "my.a"), Action::Write) && !may(&rights, key("events", "a"), Action::Write));
        assert!(may(&rights, key("events", "a"), Action::Read) && may(&rights, key("others", "a"), Action::Write));
    }
}
