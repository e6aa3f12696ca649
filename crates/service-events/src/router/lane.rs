// SPDX-License-Identifier: Apache-2.0
//! A lane: one trigger's progress in one partition, like a consumer's committed offset and its position.
//!
//! ```text
//! ---- durable ----|---- matched; the copies are pending ----|---- unread ---->
//!                stored                                   scanned
//! ```
//! A position is an offset and the index of a target, because the copies of one large event may need several rounds.
//!
//! Owns: both positions. Must not know: the other lanes, or how records are read.
//! Invariant: the pending copies are exactly the trigger's copies between the two positions.

use super::copies::{EventCopy, Failure, Original, Rule, Source};
use super::packing::RoundContext;
use super::pending::Pending;
use crate::requests::Position;
use crate::round::{Advance, Outcome, Step};
use model::Now;
use std::sync::Arc;

/// After this many retries, or about two seconds, a lane drops its copies and later reads their events again.
/// Otherwise a blocked trigger would keep the memory that its owner's other triggers need.
const BUSY_COUNT_MAX: u32 = 10;
/// The back-off of a lane whose owner has no memory for even one further copy.
const MEMORY_WAIT_US: u64 = 50_000;

pub(super) struct TriggerLane {
    pub pending: Pending,
    /// The cursor that the coordinator has committed.
    stored: Position,
    /// The position of the next copy to make.
    pub scanned: Position,
    /// The last round has not committed all copies. The lane takes no further event until they are committed, so its
    /// memory cannot grow while it retries.
    pub is_held: bool,
    /// The lane takes part in the slice of records that is being matched (`scan.rs`).
    pub is_scanning: bool,
    /// The records that the lane has had to skip since its last commit, for the trigger's stats.
    lost_count: u64,
}

impl TriggerLane {
    pub fn new(rule: Arc<Rule>, cursor: Position) -> TriggerLane {
        let pending = Pending::new(rule);
        TriggerLane { pending, stored: cursor, scanned: cursor, is_held: false, is_scanning: false, lost_count: 0 }
    }

    /// False while the lane backs off or is throttled.
    pub fn is_due(&self, now: Now) -> bool {
        self.pending.due_us <= now.mono_us
    }

    pub fn can_scan(&self, now: Now) -> bool {
        self.is_due(now) && !self.is_held
    }

    /// True if the lane has copies to store, or a loss or an error to report.
    pub fn has_news(&self) -> bool {
        !self.pending.copies.is_empty() || self.lost_count > 0 || self.pending.error.is_some()
    }

    /// True if the lane has matched records beyond its committed cursor.
    pub fn trails(&self) -> bool {
        self.stored != self.scanned
    }

    /// Makes one copy of a matching event for each target. Returns false if the round is full before the last target.
    /// The caller then commits, and offers the same event again.
    pub fn take_event(
        &mut self,
        now: Now,
        offset: u64,
        original: &Original<'_>,
        failure: Option<&Failure>,
        available_bytes: &mut usize,
    ) -> bool {
        if !self.is_scanning || self.scanned.offset > offset {
            return true;
        }
        self.scanned = self.scanned.max(Position::at(offset));
        while usize::from(self.scanned.target) < self.pending.rule.target_count {
            if *available_bytes == 0 {
                return false;
            }
            let source = Source::Log(self.scanned);
            let target = Some(self.scanned.target);
            let copy = original.copy(&self.pending.rule, source, target, failure.cloned());
            *available_bytes = available_bytes.saturating_sub(copy.cost_bytes());
            if self.pending.push(copy).is_err() {
                // The owner is out of memory, which must not delay other owners' triggers. This lane leaves the scan,
                // and gets the remaining events from a later read.
                self.is_scanning = false;
                if self.pending.copies.is_empty() {
                    self.pending.due_us = now.mono_us + MEMORY_WAIT_US;
                }
                return true;
            }
            self.scanned.target += 1;
        }
        self.scanned = Position::at(offset + 1);
        true
    }

    /// Skips the records from `first` up to `end`, which are deleted or malformed, and counts them as lost.
    pub fn lose(&mut self, first: u64, end: u64, cause: &str) {
        let count = end.saturating_sub(self.scanned.offset.max(first));
        if count > 0 {
            (self.lost_count, self.scanned) = (self.lost_count + count, Position::at(end));
            self.pending.error = Some(format!("{count} records before offset {end} were lost to {cause}"));
        }
    }

    /// The lane's part of a round: its next copies as batches, and the move of the cursor past those copies.
    pub fn step(&mut self, place: RoundContext<'_>) -> Step {
        let (batches, error) = self.pending.pack(place);
        let is_first = |copy: &&EventCopy| matches!(copy.source, Source::Log(Position { target: 0, .. }));
        Step {
            revision: self.pending.rule.revision,
            advance: Advance::Cursor { from: self.stored, to: self.step_end() },
            batches,
            matched_count: self.pending.next().iter().filter(is_first).count() as u64,
            lost_count: self.lost_count,
            error,
        }
    }

    /// Applies the coordinator's answer to [`TriggerLane::step`]. The lane must not have changed since that call.
    pub fn take(&mut self, now: Now, outcome: &Outcome) {
        match outcome {
            Outcome::Done => (self.stored, self.lost_count) = (self.step_end(), 0),
            Outcome::Moved(cursor) => self.restart(*cursor),
            // The trigger has changed. The lane stays idle until the update arrives that replaces or removes it.
            Outcome::Outdated => {
                self.restart(self.stored);
                self.pending.due_us = u64::MAX;
            }
            // The step only moved the cursor. A later round will do that, so the lane reads on without a back-off.
            Outcome::Busy if !self.has_news() => return,
            Outcome::Busy | Outcome::Refused(_) | Outcome::TooLarge => {}
        }
        self.pending.take(now, outcome);
        if self.pending.busy_count >= BUSY_COUNT_MAX {
            self.restart(self.stored);
        }
        self.is_held = !self.pending.copies.is_empty();
    }

    /// The cursor after the next step: the first copy that the step leaves out, or else the end of the matched records.
    fn step_end(&self) -> Position {
        match self.pending.copies.get(self.pending.next().len()).map(|copy| copy.source) {
            Some(Source::Log(position)) => position,
            Some(Source::Letter(_)) | None => self.scanned,
        }
    }

    fn restart(&mut self, cursor: Position) {
        self.pending.clear();
        (self.stored, self.scanned, self.lost_count) = (cursor, cursor, 0);
    }
}
