// SPDX-License-Identifier: Apache-2.0
//! A linearizability checker. It searches for an order of each partition's operations that respects real time and
//! matches a sequential log.
//!
//! Owns: the search (Wing and Gong, with Lowe's cache of visited states) and its bounds.
//! Must not know: the rule-based checker. Rules are cheaper and give better messages, but this search also finds
//! unanticipated anomalies.
//!
//! A state is three numbers: start offset, length and a prefix hash of the records. Different orders that produce the
//! same log therefore share one state.
//!
//! An operation without an outcome may take effect later or never. A restart ends that window for abandoned operations.
//! An observed record fixes the position of its send, which keeps the search narrow.
//!
//! The search skips histories with damage, and partitions with retention, a deletion or an unanswered trim of
//! everything. It does not model compaction.

use crate::history::{Event, History, Op};
use crate::rng::scatter;
use std::collections::{BTreeMap, BTreeSet};

/// The result of the search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Linear {
    /// Partitions for which an order was found.
    pub found: u64,
    /// Undecided partitions, which exceeded [`OPERATIONS_MAX`] or [`STEPS_MAX`].
    pub given_up: u64,
    /// Describes the first partition that is not linearizable.
    pub wrong: Option<String>,
}

/// Partitions with more operations are skipped.
pub const OPERATIONS_MAX: usize = 4_000;
/// Most search steps per partition, including backtracked steps.
pub const STEPS_MAX: u64 = 50_000;

/// Searches the history of every partition.
pub fn check(history: &History) -> Linear {
    let mut linear = Linear::default();
    for (partition, operations) in operations(&crate::unsynced::without_lost_acks(history)) {
        if operations.len() > OPERATIONS_MAX {
            linear.given_up += 1;
            continue;
        }
        match Search::new(&operations).run() {
            Ok(true) => linear.found += 1,
            Ok(false) => linear.given_up += 1,
            Err(op) => {
                let what = operations.iter().find(|operation| operation.op == op).map(|operation| &operation.what);
                let wrong = format!("partition {partition} is not linearizable at op {op}: {what:?}");
                linear.wrong.get_or_insert(wrong);
            }
        }
    }
    linear
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum OperationKind {
    Append {
        first: u64,
        count: u32,
        /// The acknowledged or observed base offset.
        at: Option<u64>,
    },
    Read {
        /// Offset, first value, count.
        seen: Vec<(u64, u64, u32)>,
        start: Option<u64>,
        high: Option<u64>,
    },
    Trim {
        /// `None` trims the records visible when the broker decided. More may be visible when the trim takes effect.
        before: Option<u64>,
        /// The start offset that the trim returned.
        start: Option<u64>,
    },
}

#[derive(Clone, Debug)]
struct Operation {
    op: Op,
    /// Position in the history. `ended` is `None` if the outcome is unknown.
    began: usize,
    ended: Option<usize>,
    /// An operation without an outcome takes effect before this position or never.
    last: usize,
    what: OperationKind,
}

/// Groups operations by partition, sorted by start. Omits the skipped partitions.
fn operations(history: &History) -> BTreeMap<u64, Vec<Operation>> {
    let mut open: BTreeMap<Op, (u64, Operation)> = BTreeMap::new();
    let mut done: Vec<(u64, Operation)> = Vec::new();
    let mut left_out: BTreeSet<u64> = BTreeSet::new();
    let mut given_up: Vec<Op> = Vec::new();
    let mut places: BTreeMap<u64, u64> = BTreeMap::new();
    for (now, entry) in history.entries().iter().enumerate() {
        let read = || OperationKind::Read { seen: Vec::new(), start: None, high: None };
        let mut begin = |op, partition, what| {
            open.insert(op, (partition, Operation { op, began: now, ended: None, last: usize::MAX, what }));
        };
        match entry.event {
            Event::Send { op, partition, first, count, .. } => {
                begin(op, partition, OperationKind::Append { first, count, at: None })
            }
            Event::Read { op, partition, .. } | Event::Look { op, partition, .. } => begin(op, partition, read()),
            Event::Trim { op, partition, before } => begin(op, partition, OperationKind::Trim { before, start: None }),
            Event::SendOk { op, offset } => {
                end(&mut open, &mut done, op, now, |what| {
                    if let OperationKind::Append { at, .. } = what {
                        *at = Some(offset);
                    }
                });
            }
            Event::Saw { op, offset, first, count } => {
                if let Some((_, Operation { what: OperationKind::Read { seen, .. }, .. })) = open.get_mut(&op) {
                    seen.push((offset, first, count));
                }
                for step in 0..u64::from(count) {
                    places.entry(first.saturating_add(step)).or_insert(offset + step);
                }
            }
            Event::ReadOk { op, start, high }
            | Event::ReadOutOfRange { op, start, high }
            | Event::LookOk { op, start, high } => {
                end(&mut open, &mut done, op, now, |what| {
                    if let OperationKind::Read { start: first, high: last, .. } = what {
                        (*first, *last) = (start, high);
                    }
                });
            }
            Event::TrimOk { op, start } => {
                end(&mut open, &mut done, op, now, |what| {
                    if let OperationKind::Trim { start: first, .. } = what {
                        *first = Some(start);
                    }
                });
            }
            // A rejected operation must have no effect. Any effect then has no explanation.
            Event::SendFail { op } | Event::ReadFail { op } | Event::LookFail { op } | Event::TrimFail { op } => {
                open.remove(&op);
            }
            Event::SendInfo { op } => given_up.push(op),
            // Abandoned sends cannot take effect after a restart.
            Event::Restart { .. } => {
                for op in given_up.drain(..) {
                    if let Some((_, operation)) = open.get_mut(&op) {
                        operation.last = now;
                    }
                }
            }
            Event::Expires { partition } | Event::Drop { partition, .. } => {
                left_out.insert(partition);
            }
            Event::Damage => return BTreeMap::new(),
            _ => {}
        }
    }
    for (partition, operation) in open.values() {
        if matches!(operation.what, OperationKind::Trim { before: None, .. }) {
            left_out.insert(*partition);
        }
    }
    // Unfinished writes may have taken effect. Unfinished reads are irrelevant.
    done.extend(open.into_values().filter(|(_, operation)| !matches!(operation.what, OperationKind::Read { .. })));
    let mut by_partition: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for (partition, mut operation) in done {
        if left_out.contains(&partition) {
            continue;
        }
        if let OperationKind::Append { first, at, .. } = &mut operation.what {
            *at = at.or_else(|| places.get(first).copied());
        }
        by_partition.entry(partition).or_default().push(operation);
    }
    for operations in by_partition.values_mut() {
        operations.sort_by_key(|operation| operation.began);
    }
    by_partition
}

fn end(
    open: &mut BTreeMap<Op, (u64, Operation)>,
    done: &mut Vec<(u64, Operation)>,
    op: Op,
    now: usize,
    told: impl FnOnce(&mut OperationKind),
) {
    if let Some((partition, mut operation)) = open.remove(&op) {
        operation.ended = Some(now);
        told(&mut operation.what);
        done.push((partition, operation));
    }
}

/// Reverts one operation during backtracking.
enum Undo {
    Nothing,
    Shorten(u32),
    Start(u64),
}

struct Search<'a> {
    operations: &'a [Operation],
    taken: Vec<bool>,
    /// All operations before this index are linearized.
    first_open: usize,
    /// Number of completed operations not yet linearized.
    left: usize,
    taken_hash: u64,
    /// The latest start among the linearized operations.
    latest_began: usize,
    /// The model log: each record's value and prefix hash.
    records: Vec<(u64, u64)>,
    start: u64,
    met: BTreeSet<(u64, u64)>,
    steps: u64,
}

/// One level of the search: the chosen operation, its undo, and the untried alternatives.
struct Level {
    taken: usize,
    undo: Undo,
    latest_began: usize,
    others: Vec<usize>,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation]) -> Search<'a> {
        Search {
            operations,
            taken: vec![false; operations.len()],
            first_open: 0,
            left: operations.iter().filter(|operation| operation.ended.is_some()).count(),
            taken_hash: 0,
            latest_began: 0,
            records: Vec::new(),
            start: 0,
            met: BTreeSet::new(),
            steps: 0,
        }
    }

    /// Returns `true` if an order exists, or `false` if the search ran out of steps.
    ///
    /// # Errors
    /// No order exists. The error is the operation that blocked the deepest attempt.
    fn run(mut self) -> Result<bool, Op> {
        let mut levels: Vec<Level> = Vec::new();
        let mut candidates = self.candidates();
        let mut fewest_left = usize::MAX;
        let mut stuck_at = self.first_to_end();
        while self.left > 0 {
            if self.left < fewest_left {
                (fewest_left, stuck_at) = (self.left, self.first_to_end());
            }
            let Some(next) = candidates.pop() else {
                let Some(Level { taken, undo, latest_began, others }) = levels.pop() else {
                    return Err(stuck_at.map_or(0, |at| self.operations[at].op));
                };
                self.take_back(taken, undo);
                self.latest_began = latest_began;
                candidates = others;
                continue;
            };
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Ok(false);
            }
            let Some(undo) = self.take(next) else { continue };
            let records_hash = self.records.last().map_or(0, |(_, hash)| *hash);
            let state = scatter(records_hash ^ scatter(self.records.len() as u64 ^ self.start.rotate_left(32)));
            if !self.met.insert((self.taken_hash, state)) {
                self.take_back(next, undo);
                continue;
            }
            levels.push(Level {
                taken: next,
                undo,
                latest_began: self.latest_began,
                others: std::mem::take(&mut candidates),
            });
            self.latest_began = self.latest_began.max(self.operations[next].began);
            candidates = self.candidates();
        }
        Ok(true)
    }

    /// The remaining operation that ended first.
    fn first_to_end(&self) -> Option<usize> {
        let open = (self.first_open..self.operations.len()).filter(|at| !self.taken[*at]);
        open.filter(|at| self.operations[*at].ended.is_some()).min_by_key(|at| self.operations[*at].ended)
    }

    /// The operations that may come next, because they began before any remaining operation ended. The caller pops
    /// completed operations first (earliest end first), then observed sends, then the rest.
    fn candidates(&self) -> Vec<usize> {
        let mut end = usize::MAX;
        let mut candidates = Vec::new();
        for at in self.first_open..self.operations.len() {
            let operation = &self.operations[at];
            if operation.began > end {
                break;
            }
            if !self.taken[at] {
                end = end.min(operation.ended.unwrap_or(usize::MAX));
                candidates.push(at);
            }
        }
        let next = self.records.len() as u64;
        candidates.retain(|at| {
            let operation = &self.operations[*at];
            operation.began < end && operation.last > self.latest_began && self.may_fit(*at, next)
        });
        let rank = |at: &usize| match &self.operations[*at] {
            Operation { ended: Some(ended), .. } => *ended,
            Operation { what: OperationKind::Append { at: Some(_), .. }, .. } => usize::MAX - 1,
            _ => usize::MAX,
        };
        candidates.sort_by_key(|at| std::cmp::Reverse(rank(at)));
        candidates
    }

    /// A cheap filter. `true` does not guarantee that the operation fits.
    fn may_fit(&self, at: usize, next: u64) -> bool {
        match &self.operations[at].what {
            OperationKind::Append { at, .. } => at.is_none_or(|at| at == next),
            OperationKind::Read { high, .. } => high.is_none_or(|high| high == next),
            OperationKind::Trim { .. } => true,
        }
    }

    /// Applies an operation to the model. Returns `None` if the model contradicts the observed result.
    fn take(&mut self, at: usize) -> Option<Undo> {
        let next = self.records.len() as u64;
        let undo = match &self.operations[at].what {
            OperationKind::Append { at: place, .. } if place.is_some_and(|place| place != next) => return None,
            OperationKind::Append { first, count, .. } => {
                for step in 0..u64::from(*count) {
                    let before = self.records.last().map_or(0, |(_, hash)| *hash);
                    let value = first.saturating_add(step);
                    self.records.push((value, scatter(before ^ scatter(value))));
                }
                Undo::Shorten(*count)
            }
            OperationKind::Read { seen, start, high } => {
                let told = start.is_none_or(|start| start == self.start) && high.is_none_or(|high| high == next);
                let stand = |(offset, first, count): &(u64, u64, u32)| {
                    let from = *offset as usize;
                    let count = *count as usize;
                    let stood = self.records.get(from..from.saturating_add(count));
                    stood.is_some_and(|stood| stood.iter().zip(*first..).all(|((value, _), seen)| *value == seen))
                };
                if !told || !seen.iter().all(stand) {
                    return None;
                }
                Undo::Nothing
            }
            OperationKind::Trim { before, start } => {
                // Partitions with a trim of unknown extent were skipped earlier.
                let before = before.or(*start).unwrap_or(next);
                let moved = self.start.max(before);
                if before > next || start.is_some_and(|start| start != moved) {
                    return None;
                }
                Undo::Start(std::mem::replace(&mut self.start, moved))
            }
        };
        self.mark(at, true);
        Some(undo)
    }

    fn take_back(&mut self, at: usize, undo: Undo) {
        match undo {
            Undo::Nothing => {}
            Undo::Shorten(count) => self.records.truncate(self.records.len() - count as usize),
            Undo::Start(start) => self.start = start,
        }
        self.mark(at, false);
    }

    fn mark(&mut self, at: usize, taken: bool) {
        self.taken[at] = taken;
        self.taken_hash ^= scatter(at as u64 + 1);
        if self.operations[at].ended.is_some() {
            self.left = if taken { self.left - 1 } else { self.left + 1 };
        }
        if taken {
            while self.taken.get(self.first_open) == Some(&true) {
                self.first_open += 1;
            }
        } else {
            self.first_open = self.first_open.min(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(text: &str) -> Linear {
        check(&History::parse(&format!("polylog-history 1\n{text}")).expect("a history"))
    }

    #[track_caller]
    fn explained(text: &str) {
        let linear = search(text);
        assert_eq!((linear.found, linear.wrong), (1, None));
    }

    #[track_caller]
    fn not_explained(text: &str) {
        let linear = search(text);
        assert!(linear.wrong.is_some(), "{linear:?}");
    }

    const SENT: &str = "1 invoke send 1 client=0 partition=7 values=10+2\n2 ok send 1 offset=0\n";

    #[test]
    fn a_sequential_history_is_linearizable() {
        explained(&format!(
            "{SENT}3 invoke read 2 client=9 partition=7 from=0\n4 saw 2 offset=0 values=10+2\n5 ok read 2 start=0 \
             high=2\n"
        ));
    }

    #[test]
    fn a_read_that_began_before_a_send_ended_may_or_may_not_see_it() {
        for seen in ["4 saw 2 offset=0 values=10+2\n5 ok read 2 start=0 high=2\n", "5 ok read 2 start=0 high=0\n"] {
            explained(&format!(
                "1 invoke send 1 client=0 partition=7 values=10+2\n2 invoke read 2 client=9 partition=7 from=0\n\
                 3 ok send 1 offset=0\n{seen}"
            ));
        }
    }

    #[test]
    fn a_read_that_began_after_a_send_ended_must_see_it() {
        not_explained(&format!("{SENT}3 invoke read 2 client=9 partition=7 from=0\n4 ok read 2 start=0 high=0\n"));
    }

    #[test]
    fn an_observed_record_stays_visible_without_an_ack() {
        let begun = "1 invoke send 1 client=0 partition=7 values=10+1\n2 info send 1\n\
                     3 invoke read 2 client=9 partition=7 from=0\n4 saw 2 offset=0 values=10+1\n5 ok read 2 start=0 \
                     high=1\n\
                     6 invoke read 3 client=8 partition=7 from=0\n";
        explained(&format!("{begun}7 saw 3 offset=0 values=10+1\n8 ok read 3 start=0 high=1\n"));
        not_explained(&format!("{begun}8 ok read 3 start=0 high=0\n"));
    }

    #[test]
    fn a_send_without_an_outcome_happens_late_or_never() {
        let begun = "1 invoke send 1 client=0 partition=7 values=10+1\n2 info send 1\n\
                     3 invoke send 2 client=1 partition=7 values=20+1\n4 ok send 2 offset=0\n\
                     5 invoke read 3 client=9 partition=7 from=0\n6 saw 3 offset=0 values=20+1\n";
        explained(&format!("{begun}8 ok read 3 start=0 high=1\n"));
        explained(&format!("{begun}7 saw 3 offset=1 values=10+1\n8 ok read 3 start=0 high=2\n"));
        not_explained(&format!(
            "{begun}8 ok read 3 start=0 high=2\n9 invoke look 4 client=9 partition=7\n10 ok look 4 high=1\n"
        ));
    }

    #[test]
    fn an_abandoned_send_has_no_effect_after_a_restart() {
        let begun = "1 invoke send 1 client=0 partition=7 values=10+1\n2 info send 1\n3 restart kill\n\
                     4 invoke look 2 client=9 partition=7\n5 ok look 2 high=";
        explained(&format!("{begun}1\n"));
        not_explained(&format!("{begun}0\n6 invoke look 3 client=9 partition=7\n7 ok look 3 high=1\n"));
    }

    #[test]
    fn records_in_another_order_than_an_earlier_read_saw_fit_nowhere() {
        not_explained(
            "1 invoke send 1 client=0 partition=7 values=10+1\n2 invoke send 2 client=1 partition=7 values=20+1\n\
             3 ok send 1 offset=0\n4 ok send 2 offset=1\n5 invoke read 3 client=9 partition=7 from=0\n\
             6 saw 3 offset=0 values=20+1\n7 saw 3 offset=1 values=10+1\n8 ok read 3 start=0 high=2\n",
        );
    }

    #[test]
    fn a_refused_send_that_shows_fits_nowhere() {
        not_explained(
            "1 invoke send 1 client=0 partition=7 values=10+1\n2 fail send 1\n3 invoke read 2 client=9 partition=7 \
             from=0\n\
             4 saw 2 offset=0 values=10+1\n5 ok read 2 start=0 high=1\n",
        );
    }

    #[test]
    fn a_trim_moves_the_start_between_its_invoke_and_its_end_and_for_good() {
        let trimmed = format!("{SENT}3 invoke trim 2 partition=7 before=1\n4 ok trim 2 start=1\n");
        explained(&format!("{trimmed}5 invoke look 3 client=9 partition=7\n6 ok look 3 start=1 high=2\n"));
        not_explained(&format!("{trimmed}5 invoke look 3 client=9 partition=7\n6 ok look 3 start=0 high=2\n"));
    }

    #[test]
    fn everything_is_trimmed_up_to_what_was_visible_when_that_was_decided() {
        let text = format!(
            "{SENT}3 invoke send 2 client=0 partition=7 values=20+1\n4 invoke trim 3 partition=7\n5 ok send 2 \
             offset=2\n\
             6 invoke look 4 client=9 partition=7\n7 ok look 4 start=0 high=3\n8 ok trim 3 start=2\n"
        );
        explained(&text);
        not_explained(&text.replace("trim 3 start=2", "trim 3 start=4"));
    }

    #[test]
    fn the_search_is_bounded_with_many_unknown_outcomes() {
        let mut text = String::new();
        for op in 0..40 {
            text +=
                &format!("1 invoke send {op} client=0 partition=7 values={}+1\n2 info send {op}\n", 1000 * (op + 1));
        }
        text += "3 invoke look 90 client=9 partition=7\n4 ok look 90 start=0 high=41\n";
        let linear = search(&text);
        assert_eq!((linear.found, linear.given_up), (0, 1), "{linear:?}");
    }
}
