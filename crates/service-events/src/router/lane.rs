// SPDX-License-Identifier: Apache-2.0
//! One trigger's progress in one partition.
//!
//! ```text
//! ---- durable ----|---- matched; the copies are pending ----|---- unread ---->
//!                stored                                   scanned
//! ```
//! Owns: both positions. Must not know: the other lanes, or how records are read.
//! Invariant: the pending copies are exactly the trigger's copies between the two positions.

use super::copies::{EventCopy, Failure, Original, Rule, Source};
use super::packing::RoundContext;
use super::pending::Pending;
use crate::requests::Position;
use crate::round::{Advance, Outcome, Step};
use model::Now;
use std::sync::Arc;

/// A lane that has waited for about two seconds frees its copies, and reads its events again.
const BUSY_COUNT_MAX: u32 = 10;
const MEMORY_WAIT_US: u64 = 50_000;

pub(super) struct TriggerLane {
    pub pending: Pending,
    stored: Position,
    pub scanned: Position,
    /// A round has left copies behind. The lane takes no further event until those copies are stored.
    pub is_held: bool,
    /// The lane takes the events of the present slice.
    pub is_scanning: bool,
    lost_count: u64,
}

impl TriggerLane {
    pub fn new(rule: Arc<Rule>, cursor: Position) -> TriggerLane {
        let pending = Pending::new(rule);
        TriggerLane { pending, stored: cursor, scanned: cursor, is_held: false, is_scanning: false, lost_count: 0 }
    }

    pub fn is_due(&self, now: Now) -> bool {
        self.pending.due_us <= now.mono_us
    }

    pub fn can_scan(&self, now: Now) -> bool {
        self.is_due(now) && !self.is_held
    }

    /// True if the lane is a reason for a round.
    pub fn has_news(&self) -> bool {
        !self.pending.copies.is_empty() || self.lost_count > 0 || self.pending.error.is_some()
    }

    /// True if the stored cursor is behind.
    pub fn trails(&self) -> bool {
        self.stored != self.scanned
    }

    /// Makes the copies of a matching event, as long as `available_bytes` lasts.
    /// Returns false if copies are left to make.
    pub fn take_event(
        &mut self,
        now: Now,
        (offset, original): (u64, &Original<'_>),
        failure: Option<&Failure>,
        available_bytes: &mut usize,
    ) -> bool {
        if !self.is_scanning || self.scanned.offset > offset {
            return true;
        }
        self.scanned = self.scanned.max(Position::at(offset));
        while usize::from(self.scanned.target) < self.pending.rule.targets.len() {
            if *available_bytes == 0 {
                return false;
            }
            let source = Source::Log(self.scanned);
            let target = Some(self.scanned.target);
            let copy = original.copy(&self.pending.rule, source, target, failure.cloned());
            *available_bytes = available_bytes.saturating_sub(copy.cost_bytes());
            if self.pending.push(copy).is_err() {
                // The other lanes go on, and this lane catches up by itself.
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

    /// Passes over the records from `first` up to `end`, which nobody can read any longer.
    pub fn lose(&mut self, first: u64, end: u64, cause: &str) {
        let count = end.saturating_sub(self.scanned.offset.max(first));
        if count > 0 {
            (self.lost_count, self.scanned) = (self.lost_count + count, Position::at(end));
            self.pending.error = Some(format!("{count} records before offset {end} were lost to {cause}"));
        }
    }

    pub fn step(&mut self, place: RoundContext<'_>) -> Step {
        let (parcels, error) = self.pending.pack(place);
        let is_first = |copy: &&EventCopy| matches!(copy.source, Source::Log(Position { target: 0, .. }));
        Step {
            revision: self.pending.rule.revision,
            advance: Advance::Cursor { from: self.stored, to: self.step_end() },
            parcels,
            matched_count: self.pending.next().iter().filter(is_first).count() as u64,
            lost_count: self.lost_count,
            error,
        }
    }

    /// Takes the outcome of [`TriggerLane::step`]. The lane has not changed in between.
    pub fn take(&mut self, now: Now, outcome: &Outcome) {
        match outcome {
            Outcome::Done => (self.stored, self.lost_count) = (self.step_end(), 0),
            Outcome::Moved(cursor) => self.restart(*cursor),
            Outcome::Outdated => {
                self.restart(self.stored);
                self.pending.due_us = u64::MAX;
            }
            // A cursor without copies can wait for the next round.
            Outcome::Busy if !self.has_news() => return,
            Outcome::Busy | Outcome::Refused(_) | Outcome::TooLarge => {}
        }
        self.pending.take(now, outcome);
        if self.pending.busy_count >= BUSY_COUNT_MAX {
            self.restart(self.stored);
        }
        self.is_held = !self.pending.copies.is_empty();
    }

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
