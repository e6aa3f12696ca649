// SPDX-License-Identifier: Apache-2.0
//! Subscriptions by regular expression.
//!
//! Owns: which topics a pattern stands for. Must not know: members, assignments.
//!
//! A pattern matches whole names, and only topics that its user may describe. Each heartbeat of a member with the
//! pattern matches one slice of names. After the first scan, only the catalog's changes are matched.

use crate::coordinator::topics::Topics;
use crate::map;
use kernel::auth::{Pattern, PatternError};
use kernel::{Catalog, Ctx};
use model::{Now, TopicId};
use std::collections::BTreeSet;

/// The bytes of names in one slice. A match costs up to the product of these bytes and the compiled size, and a large
/// pattern has up to 16 times the size of a small pattern.
const SMALL_SLICE_BYTES: usize = 32 * 1024;
const LARGE_SLICE_BYTES: usize = SMALL_SLICE_BYTES / 16;
/// A change of the user's rights reaches the group within this time.
const RIGHTS_MS: u64 = 5_000;
/// The memory of one matched topic in both sets.
const MATCH_BYTES: usize = 48;

/// A compiled pattern. No group keeps one: its caches would take megabytes.
pub struct TopicPattern {
    whole: Pattern,
    slice_bytes: usize,
}

impl TopicPattern {
    /// # Errors
    /// The expression is malformed, longer than 4 KiB, or compiles to more than 256 KiB.
    pub fn compile(text: &str) -> Result<TopicPattern, PatternError> {
        let text = crate::re2::translate(text);
        // An expression such as `a)|(b` is valid only inside the brackets below.
        Pattern::expression(&text)?;
        let whole = format!("^(?:{text})$");
        match Pattern::filter(&whole) {
            Ok(whole) => Ok(TopicPattern { whole, slice_bytes: SMALL_SLICE_BYTES }),
            Err(_) => Ok(TopicPattern { whole: Pattern::expression(&whole)?, slice_bytes: LARGE_SLICE_BYTES }),
        }
    }
}

/// The topics that still await a match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Scan {
    #[default]
    Done,
    /// All topics with a later name.
    After(String),
    These(Vec<TopicId>),
}

/// The topics of one pattern and one user.
#[derive(Debug, Default)]
pub struct Matches {
    pub member_count: usize,
    /// The topics that the members subscribe to.
    pub visible: BTreeSet<TopicId>,
    /// Also the topics that the user may not describe.
    matched: BTreeSet<TopicId>,
    /// The catalog of the latest scan.
    scanned: Option<Catalog>,
    scan: Scan,
    rights_due_us: u64,
}

impl Matches {
    pub fn bytes(&self) -> usize {
        self.matched.len().max(self.visible.len()) * MATCH_BYTES
    }

    pub fn is_scanning(&self) -> bool {
        self.scanned.is_none() || self.scan != Scan::Done
    }

    pub fn may_include(&self, topic: TopicId) -> bool {
        self.is_scanning() || self.visible.contains(&topic)
    }

    /// Matches the next slice, and returns true if `visible` has changed. A slice is repeated until `has_capacity`
    /// grants the bytes of its matches.
    pub fn advance(
        &mut self,
        now: Now,
        who: &Ctx,
        pattern: &str,
        topics: &Topics,
        has_capacity: impl FnOnce(usize) -> bool,
    ) -> bool {
        let catalog = &topics.catalog;
        if self.scan == Scan::Done && self.scanned.as_ref().is_none_or(|old| old.edition() != catalog.edition()) {
            self.scan = match self.scanned.replace(catalog.clone()).and_then(|old| catalog.changed_since(&old)) {
                Some(mut ids) => {
                    ids.retain(|id| topics.with_id(who.namespace, *id).is_some() && !self.matched.contains(id));
                    if ids.is_empty() { Scan::Done } else { Scan::These(ids) }
                }
                None => Scan::After(String::new()),
            };
        }
        if let Some((found, rest)) = self.match_slice(who, pattern) {
            let growth_count = (self.matched.len() + found.len()).saturating_sub(self.bytes() / MATCH_BYTES);
            if has_capacity(growth_count * MATCH_BYTES) {
                self.matched.extend(found);
                (self.scan, self.rights_due_us) = (rest, 0);
            }
        }
        if self.scan != Scan::Done || now.mono_us < self.rights_due_us {
            return false;
        }
        self.rights_due_us = now.mono_us_after_ms(RIGHTS_MS);
        self.matched.retain(|id| topics.with_id(who.namespace, *id).is_some());
        let visible: BTreeSet<_> =
            self.matched.iter().copied().filter(|id| catalog.by_id(who, *id).is_some()).collect();
        std::mem::replace(&mut self.visible, visible) != self.visible
    }

    /// Returns the new matches of the next slice, and the remaining scan. `None` if no scan runs.
    fn match_slice(&self, who: &Ctx, pattern: &str) -> Option<(Vec<TopicId>, Scan)> {
        let catalog = self.scanned.as_ref().filter(|_| self.scan != Scan::Done)?;
        // The verb has compiled the same text. A stored pattern that another version rejects matches nothing.
        let Ok(pattern) = TopicPattern::compile(pattern) else { return Some((Vec::new(), Scan::Done)) };
        // Unchecked: `advance` keeps only the matches that the user may describe.
        let broker = who.as_system();
        let mut found = Vec::new();
        let mut left_bytes = pattern.slice_bytes;
        let mut is_last = |id: TopicId, name: &str| {
            if map::is_topic_name(name) && !self.matched.contains(&id) && pattern.whole.matches(name.as_bytes()) {
                found.push(id);
            }
            left_bytes = left_bytes.saturating_sub(name.len());
            left_bytes == 0
        };
        let rest = match &self.scan {
            Scan::Done => None,
            Scan::After(name) => {
                let last = catalog.topics_after(&broker, name).find(|topic| is_last(topic.id, &topic.name));
                last.map(|topic| Scan::After(topic.name.to_string()))
            }
            Scan::These(ids) => {
                let last =
                    ids.iter().position(|id| catalog.by_id(&broker, *id).is_some_and(|of| is_last(*id, &of.name)));
                last.map(|at| Scan::These(ids[at + 1..].to_vec()))
            }
        };
        Some((found, rest.unwrap_or_default()))
    }
}
