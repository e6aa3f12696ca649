// SPDX-License-Identifier: Apache-2.0
//! Pattern routing: finds the patterns that match a key without testing each pattern.
//!
//! Owns: the trie, and splitting patterns and keys into words.
//! Must not know: what the destinations are.
//!
//! Dots separate words. A word may be empty, and the empty key has no words. `*` matches one word, and `#` matches zero
//! or more words at any position. Consecutive wildcards are normalized first (`#.*.#` becomes `*.#`), so no `#` follows
//! another.
//!
//! ```text
//! a.#.b   a.*    root -a-> . -#-> . -b-> (a.#.b)
//!                           \-*-> (a.*)
//! ```
//! Matching advances a set of active nodes word by word. A `#` node is entered once and stays active to the end. Any
//! other node has one parent, so each word reaches it at most once. The cost is therefore at most nodes times words for
//! any patterns: the longest `#.a.#.a...` has 129 nodes. Ten thousand variants of that pattern are still too expensive,
//! so `shapes.rs` bounds the variants, and matching a long key stops at the caller's step budget.
//!
//! A pattern without wildcards needs no nodes, which saves 290 bytes for each device with a topic of its own.

use crate::routing::Destination;
use crate::routing::members::{ByKey, Members};
use foldhash::fast::FixedState;
use hashbrown::HashSet;
use rpds::HashTrieMapSync;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Up to this many active `#` nodes are deduplicated by linear search.
const SCANNED_MAX: usize = 16;

/// The index of a topic's pattern bindings.
#[derive(Clone, Debug, Default)]
pub(super) struct Trie {
    root: Node,
    literals: ByKey,
}

#[derive(Clone, Debug, Default)]
struct Node {
    words: Words,
    star: Option<Arc<Node>>,
    hash: Option<Arc<Node>>,
    members: Members,
}

/// Children by word. Most nodes have one.
#[derive(Clone, Debug, Default)]
enum Words {
    #[default]
    None,
    One(Arc<[u8]>, Arc<Node>),
    Many(HashTrieMapSync<Arc<[u8]>, Arc<Node>, FixedState>),
}

impl Words {
    fn get(&self, word: &[u8]) -> Option<&Arc<Node>> {
        match self {
            Words::None => None,
            Words::One(known, node) => (**known == *word).then_some(node),
            Words::Many(many) => many.get(word),
        }
    }

    /// Removes and returns the child, or an empty node if there is none.
    fn take(&mut self, word: &[u8]) -> Arc<Node> {
        match self {
            Words::One(known, _) if **known == *word => match std::mem::take(self) {
                Words::One(_, node) => node,
                _ => Arc::default(),
            },
            Words::None | Words::One(..) => Arc::default(),
            Words::Many(many) => {
                let node = many.get(word).cloned().unwrap_or_default();
                many.remove_mut(word);
                node
            }
        }
    }

    fn put(&mut self, word: &[u8], node: Arc<Node>) {
        *self = match std::mem::take(self) {
            Words::None => Words::One(word.into(), node),
            Words::One(known, other) => {
                let mut many = HashTrieMapSync::new_with_hasher_and_ptr_kind(FixedState::with_seed(0));
                many.insert_mut(known, other);
                many.insert_mut(word.into(), node);
                Words::Many(many)
            }
            Words::Many(mut many) => {
                many.insert_mut(word.into(), node);
                Words::Many(many)
            }
        };
        self.shrink();
    }

    fn shrink(&mut self) {
        if let Words::Many(many) = self
            && many.size() <= 1
        {
            let only = many.iter().next().map(|(word, node)| (word.clone(), node.clone()));
            *self = only.map_or(Words::None, |(word, node)| Words::One(word, node));
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Words::None)
    }
}

impl Node {
    fn is_empty(&self) -> bool {
        self.members.is_empty() && self.words.is_empty() && self.star.is_none() && self.hash.is_none()
    }

    fn change(&mut self, pattern: &[&[u8]], change: &mut impl FnMut(&mut Members)) {
        let Some((word, rest)) = pattern.split_first() else { return change(&mut self.members) };
        let slot = match *word {
            b"*" => Some(&mut self.star),
            b"#" => Some(&mut self.hash),
            _ => None,
        };
        match slot {
            Some(slot) => {
                let node = slot.get_or_insert_default();
                Arc::make_mut(node).change(rest, change);
                if node.is_empty() {
                    *slot = None;
                }
            }
            None => {
                // Remove the child first, so that it is copied only if a snapshot shares it.
                let mut node = self.words.take(word);
                Arc::make_mut(&mut node).change(rest, change);
                if node.is_empty() {
                    self.words.shrink();
                } else {
                    self.words.put(word, node);
                }
            }
        }
    }
}

/// The words of a key or a pattern.
pub(super) fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let count = if key.is_empty() { 0 } else { usize::MAX };
    key.split(|byte| *byte == b'.').take(count)
}

/// A pattern's words, with consecutive wildcards normalized.
pub(super) fn ordered(pattern: &[u8]) -> Vec<&[u8]> {
    let mut out: Vec<&[u8]> = Vec::new();
    let mut hash = false;
    for word in words(pattern) {
        match word {
            b"#" => hash = true,
            b"*" => out.push(word),
            _ => {
                if std::mem::take(&mut hash) {
                    out.push(b"#");
                }
                out.push(word);
            }
        }
    }
    if hash {
        out.push(b"#");
    }
    out
}

/// The active nodes at one position in the key.
struct Reached<'a> {
    nodes: Vec<&'a Node>,
    /// `#` nodes, which stay active to the end of the key.
    staying: Vec<&'a Node>,
    entered: HashSet<*const Node, FixedState>,
}

impl<'a> Reached<'a> {
    fn enter(&mut self, node: &'a Node) {
        let Some(hash) = &node.hash else { return };
        let place = Arc::as_ptr(hash);
        let is_new = if self.staying.len() < SCANNED_MAX {
            !self.staying.iter().any(|known| std::ptr::eq(*known, place))
        } else {
            if self.entered.is_empty() {
                self.entered.extend(self.staying.iter().map(|node| std::ptr::from_ref(*node)));
            }
            self.entered.insert(place)
        };
        if is_new {
            self.staying.push(hash);
        }
    }
}

impl Trie {
    pub(super) fn add(&mut self, pattern: &Arc<[u8]>, destination: Destination) {
        self.change(pattern, |members| members.add(destination));
    }

    pub(super) fn remove(&mut self, pattern: &Arc<[u8]>, destination: Destination) {
        self.change(pattern, |members| members.remove(destination));
    }

    fn change(&mut self, pattern: &Arc<[u8]>, mut change: impl FnMut(&mut Members)) {
        if words(pattern).any(|word| matches!(word, b"*" | b"#")) {
            self.root.change(&ordered(pattern), &mut change);
        } else {
            self.literals.change(pattern, change);
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.root.is_empty() && self.literals.is_empty()
    }

    /// Visits the destination of each matching pattern, possibly more than once. Visits no pattern with wildcards if
    /// `steps_left` reaches zero.
    pub(super) fn each(&self, key: &[u8], steps_left: &mut usize, take: &mut impl FnMut(Destination)) {
        if !self.literals.is_empty() {
            self.literals.each(key, take);
        }
        if self.root.is_empty() {
            return;
        }
        let mut reached = Reached {
            nodes: vec![&self.root],
            staying: Vec::new(),
            entered: HashSet::with_hasher(FixedState::with_seed(0)),
        };
        reached.enter(&self.root);
        let mut next = Vec::new();
        let walked = words(key).try_for_each(|word| {
            *steps_left = steps_left.saturating_sub(reached.nodes.len() + reached.staying.len());
            if *steps_left == 0 {
                return ControlFlow::Break(());
            }
            for node in reached.nodes.iter().chain(&reached.staying) {
                next.extend(node.words.get(word).map(|node| &**node));
                next.extend(node.star.as_deref());
            }
            std::mem::swap(&mut reached.nodes, &mut next);
            next.clear();
            for at in 0..reached.nodes.len() {
                reached.enter(reached.nodes[at]);
            }
            match reached.nodes.is_empty() && reached.staying.is_empty() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        if walked.is_continue() {
            reached.nodes.iter().chain(&reached.staying).for_each(|node| node.members.each(take));
        }
    }
}

/// The naive matcher for tests. Exponential in the number of `#` wildcards.
#[cfg(test)]
pub(super) fn matches_plainly(pattern: &[u8], key: &[u8]) -> bool {
    fn rest(pattern: &[&[u8]], key: &[&[u8]]) -> bool {
        match pattern.split_first() {
            None => key.is_empty(),
            Some((&b"#", after)) => (0..=key.len()).any(|taken| rest(after, &key[taken..])),
            Some((word, after)) => {
                key.split_first().is_some_and(|(first, others)| (*word == b"*" || word == first) && rest(after, others))
            }
        }
    }
    rest(&words(pattern).collect::<Vec<_>>(), &words(key).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::PartitionId;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = String> {
        prop::collection::vec(prop_oneof![Just("a"), Just("b"), Just("")], 0..7).prop_map(|words| words.join("."))
    }

    fn pattern() -> impl Strategy<Value = String> {
        let word = prop_oneof![3 => Just("a"), 2 => Just("b"), 1 => Just(""), 3 => Just("*"), 3 => Just("#")];
        prop::collection::vec(word, 0..7).prop_map(|words| words.join("."))
    }

    fn found(trie: &Trie, key: &str) -> Vec<Destination> {
        let mut found = Vec::new();
        let mut steps_left = usize::MAX;
        trie.each(key.as_bytes(), &mut steps_left, &mut |destination| found.push(destination));
        found.sort();
        found.dedup();
        found
    }

    proptest! {
        #[test]
        fn finds_what_each_pattern_alone_would_match(
            patterns in prop::collection::vec((pattern(), any::<bool>()), 1..40),
            keys in prop::collection::vec(key(), 1..20),
        ) {
            let queue = |number: usize| Destination::Queue(PartitionId(number as u64));
            let mut trie = Trie::default();
            for (number, (pattern, _)) in patterns.iter().enumerate() {
                trie.add(&pattern.as_bytes().into(), queue(number));
            }
            let all = trie.clone();
            for (number, (pattern, stays)) in patterns.iter().enumerate() {
                if !stays {
                    trie.remove(&pattern.as_bytes().into(), queue(number));
                }
            }
            for key in &keys {
                let expected = |counts: &dyn Fn(bool) -> bool| -> Vec<Destination> {
                    let numbered = patterns.iter().enumerate();
                    let matching = numbered.filter(|(_, (pattern, stays))| {
                        counts(*stays) && matches_plainly(pattern.as_bytes(), key.as_bytes())
                    });
                    matching.map(|(number, _)| queue(number)).collect()
                };
                prop_assert_eq!(found(&trie, key), expected(&|stays| stays), "{}", key);
                // Later changes do not affect a snapshot.
                prop_assert_eq!(found(&all, key), expected(&|_| true), "{}", key);
            }
            for (number, (pattern, stays)) in patterns.iter().enumerate() {
                if *stays {
                    trie.remove(&pattern.as_bytes().into(), queue(number));
                }
            }
            prop_assert!(trie.is_empty());
        }
    }

    #[test]
    fn a_bomb_costs_nodes_times_words() {
        let bomb = ["#.a"; 64].join(".");
        let mut trie = Trie::default();
        trie.add(&bomb.as_bytes().into(), Destination::Queue(PartitionId(1)));
        let key = ["a"; 128].join(".");
        let mut found = 0;
        let mut steps_left = 129 * 129;
        trie.each(key.as_bytes(), &mut steps_left, &mut |_| found += 1);
        // 129 nodes and 128 words. Backtracking would take about 10^37 steps.
        assert_eq!(found, 1);
        trie.each(format!("{key}.b").as_bytes(), &mut (129 * 129), &mut |_| found += 1);
        assert_eq!(found, 1);
        let mut too_few = 129 * 129 - steps_left;
        trie.each(key.as_bytes(), &mut too_few, &mut |_| found += 1);
        assert_eq!((found, too_few), (1, 0));
    }

    #[test]
    fn consecutive_wildcards_are_normalized() {
        let text = |pattern: &str| {
            ordered(pattern.as_bytes()).iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(".")
        };
        assert_eq!(text("#.#.#"), "#");
        assert_eq!(text("#.*.#.*.a.#"), "*.*.#.a.#");
        assert_eq!(text("a..#"), "a..#");
        assert_eq!(text(""), "");
    }
}
