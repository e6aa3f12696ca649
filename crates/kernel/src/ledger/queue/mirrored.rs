// SPDX-License-Identifier: Apache-2.0
//! A ledger as mirrors need it: the primary lists the unsettled keys, and the mirror takes the primary's durable state.

use crate::ledger::queue::lane::PriorityLane;
use crate::ledger::queue::ledger::Ledger;
use crate::ledger::queue::outcome::{Outcome, SettleReason};
use std::ops::Range;

impl PriorityLane {
    /// The maximal ranges of unsettled keys from `from` on.
    fn unsettled_ranges(&self, from: u64) -> impl Iterator<Item = Range<u64>> {
        let settled = self.busy.as_ref().map(|busy| &busy.settled);
        let mut from = from.max(self.floor);
        std::iter::from_fn(move || {
            let first = Some(settled.map_or(from, |settled| settled.next_out(from))).filter(|key| *key < self.end)?;
            from = settled.and_then(|settled| settled.next_in(first)).map_or(self.end, |key| key.min(self.end));
            Some(first..from)
        })
    }
}

impl Ledger {
    /// The first `count_max` ranges of unsettled keys from `from` on, with their lanes. Also returns the first key of
    /// the next range, if there is one.
    pub(crate) fn unsettled_ranges(&self, from: u64, count_max: usize) -> (Vec<(Range<u64>, u8)>, Option<u64>) {
        let mut lanes: Vec<_> =
            self.lanes.iter().map(|(priority, lane)| (lane.unsettled_ranges(from).peekable(), *priority)).collect();
        let mut ranges = Vec::new();
        loop {
            let heads = lanes.iter_mut().enumerate().filter_map(|(at, (ranges, _))| Some((ranges.peek()?.start, at)));
            match heads.min() {
                Some((_, at)) if ranges.len() < count_max => {
                    let (lane, priority) = &mut lanes[at];
                    ranges.extend(lane.next().map(|range| (range, *priority)));
                }
                next => return (ranges, next.map(|(first, _)| first)),
            }
        }
    }

    pub(crate) fn unsettled_count(&self) -> u64 {
        self.lanes.iter().map(|(_, lane)| lane.unsettled()).sum()
    }

    /// The outcomes that settle every key below `before`. They leave the byte counts too high.
    pub(crate) fn settling_below(&self, before: u64) -> Vec<Outcome> {
        let lanes = self.lanes.iter().filter(|(_, lane)| lane.floor < before.min(lane.end));
        let settled = lanes.map(|(priority, lane)| {
            let ranges = vec![(lane.floor, before.min(lane.end))];
            let bytes = if before < lane.end { 0 } else { lane.bytes };
            Outcome::Settled { lane: *priority, why: SettleReason::Trimmed, ranges, bytes }
        });
        settled.collect()
    }

    /// The outcomes after which every unsettled record counts as possibly delivered.
    pub(crate) fn granting_all(&self) -> Vec<Outcome> {
        let lanes = self.lanes.iter().filter(|(_, lane)| lane.floor.max(lane.granted) < lane.end);
        lanes.map(|(priority, lane)| Outcome::Granted { lane: *priority, below: lane.end }).collect()
    }
}
