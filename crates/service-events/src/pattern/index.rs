// SPDX-License-Identifier: Apache-2.0
//! Finds the patterns that match an event, without trying those that demand another `type` or `source`.
//!
//! Invariant: the result equals that of [`Pattern::matches`] on every pattern.

use super::comparison::Comparison;
use super::{Pattern, Scope, Steps, Undecided};
use crate::event::Event;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The attributes by which patterns are filed, the more selective first.
const ATTRIBUTES: [&str; 2] = ["type", "source"];

/// A list of patterns.
#[derive(Clone, Debug, Default)]
pub struct Index {
    patterns: Vec<Arc<Pattern>>,
    /// The positions of the patterns that demand a value, for each of [`ATTRIBUTES`].
    by_value: [BTreeMap<String, Vec<usize>>; 2],
    others: Vec<usize>,
}

/// The rest of the result of [`Index::matching`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "an undecided event must not vanish"]
pub struct Matching {
    /// The positions of the patterns without a verdict, ascending.
    pub undecided: Vec<(usize, Undecided)>,
    /// The work of all matches. A step takes some nanoseconds.
    pub steps: u64,
}

impl Index {
    pub fn new(patterns: impl Iterator<Item = Arc<Pattern>>) -> Index {
        let mut index = Index { patterns: patterns.collect(), ..Index::default() };
        for (position, pattern) in index.patterns.iter().enumerate() {
            let mut filings = ATTRIBUTES.iter().zip(&mut index.by_value);
            match filings.find_map(|(attribute, map)| Some((exact_values(pattern, attribute)?, map))) {
                Some((values, map)) => {
                    values.into_iter().for_each(|value| map.entry(value.to_owned()).or_default().push(position));
                }
                None => index.others.push(position),
            }
        }
        index
    }

    /// Replaces the contents of `matched` with the positions of the matching patterns, ascending.
    pub fn matching(&self, event: &Event<'_>, matched: &mut Vec<usize>) -> Matching {
        matched.clone_from(&self.others);
        for (attribute, map) in ATTRIBUTES.iter().zip(&self.by_value) {
            matched.extend(event.attribute(attribute).and_then(|value| map.get(value)).into_iter().flatten());
        }
        matched.sort_unstable();
        matched.dedup();
        let mut matching = Matching::default();
        matched.retain(|&position| {
            let mut steps = Steps::default();
            let verdict = self.patterns[position].0.matches_members(Scope::Event(event), &mut steps);
            matching.steps += steps.0;
            verdict.unwrap_or_else(|why| {
                matching.undecided.push((position, why));
                false
            })
        });
        matching
    }
}

/// The only values of an attribute with which a pattern can match.
fn exact_values<'p>(pattern: &'p Pattern, attribute: &str) -> Option<Vec<&'p str>> {
    let text = |comparison: &'p Comparison| match comparison {
        Comparison::Text(text) => Some(text.as_str()),
        _ => None,
    };
    pattern.0.members.get(attribute)?.comparisons.first()?.iter().map(text).collect()
}
