// SPDX-License-Identifier: Apache-2.0
//! What a user may do in one namespace.
//!
//! Owns: rules and how they are weighed. Must not know: who the user is, where its rules come from.
//!
//! A rule allows or denies some actions on the objects of some kinds whose names match. One that denies weighs more than all that allow, and what no rule
//! speaks of is denied: as Kafka's access control lists have it. RabbitMQ's three patterns are three rules that allow. Whoever may do something to an object may
//! look at it.
//!
//! Keys are apart, as RabbitMQ's topic permissions are: they take something away. A topic whose keys no rule speaks of is open in all of them.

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
    /// Does it say something about this?
    fn speaks_of(&self, resource: Resource<'_>, action: Action) -> bool {
        let name = match (self.kinds, resource) {
            (Kinds::Topics | Kinds::TopicsAndQueues, Resource::Topic { name, .. })
            | (Kinds::Queues | Kinds::TopicsAndQueues, Resource::Queue { name, .. }) => name,
            (Kinds::Node, Resource::Node) => "",
            _ => return false,
        };
        // Who is denied something may still look.
        let may_look = action == Action::Describe && self.verdict == Verdict::Allow;
        (may_look || self.actions.has(action)) && self.which.matches(name.as_bytes())
    }
}

/// Which keys of a topic may be written to and read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRule {
    pub topic: Arc<str>,
    pub write: Pattern,
    pub read: Pattern,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub rules: Vec<Rule>,
    pub keys: Vec<KeyRule>,
    /// The rules match the topic without a name as if the topic had this name.
    pub nameless_topic: Arc<str>,
}

impl Rights {
    /// Everything is allowed.
    pub fn all() -> Rights {
        let rule = |kinds| Rule { kinds, which: Pattern::Any, actions: Actions::ALL, verdict: Verdict::Allow };
        Rights { rules: vec![rule(Kinds::TopicsAndQueues), rule(Kinds::Node)], ..Rights::default() }
    }

    /// The namespace has been looked at already.
    pub(super) fn decide(&self, resource: Resource<'_>, action: Action) -> Verdict {
        if let Resource::Key { topic, key, .. } = resource {
            return self.decide_key(topic, key, action);
        }
        let resource = match resource {
            Resource::Topic { namespace, name: "" } => Resource::Topic { namespace, name: &self.nameless_topic },
            named => named,
        };
        let mut verdict = Verdict::Deny;
        for rule in self.rules.iter().filter(|rule| rule.speaks_of(resource, action)) {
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
    fn what_no_rule_allows_is_denied_and_one_that_denies_weighs_more() {
        let queue = |name| Resource::Queue { namespace: HERE, name };
        let mut rights = Rights { rules: vec![allow("^mail", &[Action::Read, Action::Write])], ..Rights::default() };
        assert!(may(&rights, queue("mail.in"), Action::Read));
        assert!(may(&rights, queue("mail.in"), Action::Describe), "who may read may look");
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
    fn the_topic_without_a_name_has_one_for_patterns() {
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
    fn keys_are_open_until_a_rule_speaks_of_their_topic() {
        let key = |topic, key: &'static str| Resource::Key { namespace: HERE, topic, key: key.as_bytes() };
        let rule =
            KeyRule { topic: "events".into(), write: Pattern::expression("^my\\.").unwrap(), read: Pattern::Any };
        let rights = Rights { keys: vec![rule], ..Rights::default() };
        assert!(may(&rights, key("events", "my.a"), Action::Write) && !may(&rights, key("events", "a"), Action::Write));
        assert!(may(&rights, key("events", "a"), Action::Read) && may(&rights, key("others", "a"), Action::Write));
    }
}
