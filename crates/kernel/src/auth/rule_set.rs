// SPDX-License-Identifier: Apache-2.0
//! The rules of one user, or of everyone, in one namespace.
//!
//! Owns: the index that finds the rules for a name. Must not know: how rules combine (`rights.rs`).
//!
//! A lookup costs one hash for the name and one for each distinct prefix length, however many rules exist. The first
//! lookup builds the index, so loading a set rule by rule does not take quadratic time.

use super::rule::{AuthDecision, Kind, Names, Rule};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use rpds::RedBlackTreeSetSync;
use std::sync::{Arc, OnceLock};

type ByName = HashMap<Arc<str>, Vec<Arc<Rule>>, FixedState>;
/// Orders the rules that cover one name: first a denial, then the narrowest rule, then a denial by default.
pub(super) type Strength = (u16, AuthDecision);
/// A rule allows exactly this name, and no rule denies the name.
pub(super) const ALLOWED_BY_NAME: Strength = (u16::MAX - 1, AuthDecision::Allow);

#[derive(Debug, Default)]
pub(super) struct RuleSet {
    rules: RedBlackTreeSetSync<Arc<Rule>>,
    /// One index for each [`Kind`], up to the last kind in use.
    indexes: OnceLock<Box<[Index]>>,
}

#[derive(Debug, Default)]
struct Index {
    any: Vec<Arc<Rule>>,
    literals: ByName,
    prefixes: ByName,
    prefix_lengths: Vec<usize>,
    /// Key rules by topic.
    keys: ByName,
    has_denial: bool,
}

impl RuleSet {
    pub fn with(&self, rule: Arc<Rule>) -> RuleSet {
        RuleSet { rules: self.rules.insert(rule), indexes: OnceLock::new() }
    }

    pub fn without(&self, rule: &Rule) -> RuleSet {
        RuleSet { rules: self.rules.remove(rule), indexes: OnceLock::new() }
    }

    pub fn contains(&self, rule: &Rule) -> bool {
        self.rules.contains(rule)
    }

    pub fn count(&self) -> usize {
        self.rules.size()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.rules.iter()
    }

    /// Returns the strongest of the rules that cover `name` and pass `applies`.
    pub fn strongest(&self, kind: Kind, name: &str, applies: impl Fn(&Rule) -> bool) -> Option<Strength> {
        let index = self.index(kind)?;
        let winner =
            |rules: &Vec<Arc<Rule>>| rules.iter().filter(|rule| applies(rule)).map(|rule| strength(rule)).max();
        let mut verdict = winner(&index.any).max(index.literals.get(name).and_then(winner));
        for prefix in index.prefix_lengths.iter().filter_map(|length| name.get(..*length)) {
            verdict = verdict.max(index.prefixes.get(prefix).and_then(winner));
        }
        verdict
    }

    /// Returns the rules for single keys of a topic.
    pub fn key_rules(&self, topic: &str) -> &[Arc<Rule>] {
        self.index(Kind::Topic).and_then(|index| index.keys.get(topic)).map_or(&[], Vec::as_slice)
    }

    /// True if a rule denies a topic or some of its keys. A denial by default does not count.
    pub fn denies_some_topic(&self) -> bool {
        self.index(Kind::Topic).is_some_and(|index| index.has_denial)
    }

    fn index(&self, kind: Kind) -> Option<&Index> {
        self.indexes.get_or_init(|| self.build_indexes()).get(kind as usize)
    }

    fn build_indexes(&self) -> Box<[Index]> {
        let count = self.iter().map(|rule| rule.kind as usize + 1).max().unwrap_or(0);
        let mut indexes: Box<[Index]> = (0..count).map(|_| Index::default()).collect();
        for rule in self.iter() {
            let index = &mut indexes[rule.kind as usize];
            index.has_denial |= rule.verdict == AuthDecision::Deny;
            let rules = match &rule.names {
                Names::Any => &mut index.any,
                Names::Literal(name) => index.literals.entry(name.clone()).or_default(),
                Names::Keys { topic, .. } => index.keys.entry(topic.clone()).or_default(),
                Names::Prefix(prefix) => {
                    if !index.prefix_lengths.contains(&prefix.len()) {
                        index.prefix_lengths.push(prefix.len());
                    }
                    index.prefixes.entry(prefix.clone()).or_default()
                }
            };
            rules.push(rule.clone());
        }
        indexes
    }
}

fn strength(rule: &Rule) -> Strength {
    let rank = match (&rule.names, rule.verdict) {
        (_, AuthDecision::Deny) => u16::MAX,
        (Names::Literal(_) | Names::Keys { .. }, _) => ALLOWED_BY_NAME.0,
        // `Rule::check` bounds a prefix to 1,024 bytes.
        (Names::Prefix(prefix), _) => prefix.len() as u16,
        (Names::Any, _) => 0,
    };
    (rank, rule.verdict)
}

impl PartialEq for RuleSet {
    fn eq(&self, other: &RuleSet) -> bool {
        self.rules == other.rules
    }
}

impl Eq for RuleSet {}
