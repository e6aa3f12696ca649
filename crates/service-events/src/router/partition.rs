// SPDX-License-Identifier: Apache-2.0
//! Drives the lanes of all triggers through one partition.
//!
//! ```text
//! read -> match a slice -> ... -> round -> ... -> read, with a watch -> wait
//! ```
//! Owns: the order of these moves, and the offset of the next read. Must not know: request ids or other partitions.
//!
//! One read serves every lane that stands within the read. Lanes at other offsets take turns, so a replay holds no
//! other trigger back, and a lane that catches up falls into step again.
//!
//! Bound: one command is under way at a time.

use super::copies::{EventCopy, Rule};
use super::lane::TriggerLane;
use super::packing::RoundContext;
use super::scan::{Scan, ScanMemory, Slice, Sliced};
use crate::debts::Debts;
use crate::pattern::Index;
use crate::requests::{Position, Request};
use crate::round::{Outcome, Step, TriggerRound};
use kernel::Reply;
use kernel::api::error::ReadError;
use model::Now;
use std::sync::Arc;

/// A scan stops for a round once its copies take this much memory. That size keeps a shard's turn short.
pub(super) const ROUND_BYTES: usize = 2 * 1024 * 1024;
/// Events that match nothing move the stored cursors after this time, in one key-value pair.
const TRAIL_US: u64 = 1_000_000;
const READ_RETRY_US: u64 = 200_000;
const DAMAGE_RETRY_US: u64 = 5_000_000;
const MEMORY_WAIT_US: u64 = 5_000;

#[derive(Default)]
pub(super) struct Partition {
    /// By the triggers' names.
    pub lanes: Vec<TriggerLane>,
    flight: Option<Flight>,
    scan: Option<Scan>,
    /// The memory of the copies that no round has seen yet.
    fresh_bytes: usize,
    /// The end of the readable records, while a watch waits for more.
    end: Option<u64>,
    /// The offset behind the latest read.
    read_end: u64,
    /// The monotonic time at which trailing cursors need a round.
    trail_due_us: Option<u64>,
}

enum Flight {
    /// `is_woken`: the watch has fired before the reply arrived.
    Read {
        from: u64,
        is_woken: bool,
    },
    Round(Vec<Written>),
}

/// The trigger of one step, and the size of the step's copies.
type Written = (Arc<Rule>, usize);

/// The partition's next need.
pub(super) enum Next {
    /// Another call of [`Partition::advance`].
    Turn,
    Round(Vec<Step>),
    /// A call of [`Partition::begin_read`].
    Read,
    /// A reply, a wake, or this monotonic time.
    Wait(Option<u64>),
}

impl Partition {
    pub fn is_busy(&self) -> bool {
        self.flight.is_some() || self.scan.is_some()
    }

    /// Does at most one slice of work.
    pub fn advance(
        &mut self,
        now: Now,
        (topic, index): (&str, &Index),
        place: RoundContext<'_>,
        debts: &mut Debts,
    ) -> Next {
        if self.flight.is_some() {
            return Next::Wait(None);
        }
        // Refused copies go again first, which keeps their lane in step.
        let has_leftovers = self.lanes.iter().any(|lane| lane.is_held && lane.is_due(now));
        let mut sliced = None;
        if let Some(scan) = self.scan.as_mut().filter(|_| !has_leftovers) {
            let lanes = &mut self.lanes[..];
            let available_bytes = &mut ROUND_BYTES.saturating_sub(self.fresh_bytes);
            sliced =
                Some(scan.advance(Slice { now, topic, partition: place.partition, index, lanes, available_bytes }));
            self.fresh_bytes = ROUND_BYTES - *available_bytes;
        }
        if let Some(spent) = self.scan.take_if(|scan| scan.is_spent()) {
            self.read_end = spent.front;
        }
        match sliced {
            Some(Sliced::WorkSpent) => return Next::Turn,
            Some(Sliced::Finished) => self.scan = None,
            Some(Sliced::RoundFull | Sliced::NoMemory) | None => {}
        }
        for lane in self.lanes.iter_mut().filter(|lane| lane.is_due(now) && !lane.pending.copies.is_empty()) {
            let rule = &lane.pending.rule;
            if let Some(due_us) = debts.wait_us(now, &place.catalog.access, (rule.namespace, &rule.owner)) {
                (lane.is_held, lane.pending.due_us) = (true, due_us);
            }
        }
        if let Some(steps) = self.begin_round(now, place) {
            return Next::Round(steps);
        }
        match sliced {
            Some(Sliced::NoMemory) => Next::Wait(Some(now.mono_us + MEMORY_WAIT_US)),
            _ if self.scan.is_some() => Next::Turn,
            _ if self.read_start(now).is_some() => Next::Read,
            _ => {
                let delays = self.lanes.iter().map(|lane| lane.pending.due_us);
                let delays = delays.filter(|due_us| (now.mono_us + 1..u64::MAX).contains(due_us));
                Next::Wait(delays.chain(self.trail_due_us).min())
            }
        }
    }

    fn begin_round(&mut self, now: Now, place: RoundContext<'_>) -> Option<Vec<Step>> {
        self.fresh_bytes = 0;
        let due = || self.lanes.iter().filter(|lane| lane.is_due(now));
        if !due().any(TriggerLane::has_news) {
            let due_us = self.trail_due_us.unwrap_or(now.mono_us + TRAIL_US);
            self.trail_due_us = due().any(TriggerLane::trails).then_some(due_us);
            self.trail_due_us.filter(|due_us| *due_us <= now.mono_us)?;
        }
        let mut steps = Vec::new();
        let mut rules = Vec::new();
        let mut round_bytes = 0;
        for lane in self.lanes.iter_mut().filter(|lane| lane.is_due(now) && (lane.has_news() || lane.trails())) {
            let bytes: usize = lane.pending.next().iter().map(EventCopy::record_bytes).sum();
            lane.is_held = bytes > 0;
            // A large event gets a frame to itself.
            if bytes > 0 && round_bytes > 0 && round_bytes + bytes > 2 * ROUND_BYTES {
                continue;
            }
            round_bytes += bytes;
            let step = lane.step(place);
            rules.push((lane.pending.rule.clone(), step.parcels.iter().map(|parcel| parcel.batch.bytes().len()).sum()));
            steps.push(step);
        }
        (self.flight, self.trail_due_us) = (Some(Flight::Round(rules)), None);
        Some(steps)
    }

    /// The lowest open offset behind the latest read, or else the lowest of all.
    fn read_start(&self, now: Now) -> Option<u64> {
        let offsets = self.lanes.iter().filter(|lane| lane.can_scan(now)).map(|lane| lane.scanned.offset);
        let open = offsets.filter(|offset| self.end.is_none_or(|end| *offset < end));
        open.min_by_key(|offset| (*offset <= self.read_end, *offset))
    }

    /// Returns the offset to read from, if a read is still needed.
    pub fn begin_read(&mut self, now: Now) -> Option<u64> {
        let from = self.read_start(now).filter(|_| !self.is_busy())?;
        self.flight = Some(Flight::Read { from, is_woken: false });
        Some(from)
    }

    /// The watch has fired, or its shard has forgotten the watch.
    pub fn wake(&mut self) {
        self.end = None;
        if let Some(Flight::Read { is_woken, .. }) = &mut self.flight {
            *is_woken = true;
        }
    }

    /// Returns the steps that a round has stored.
    pub fn handle_reply(&mut self, now: Now, reply: Reply, memory: &ScanMemory) -> Vec<Written> {
        match (self.flight.take(), reply) {
            (Some(Flight::Round(rules)), reply) => return self.end_round(now, rules, reply),
            (Some(Flight::Read { from, is_woken }), Reply::Read(Ok(read))) => {
                self.read_end = read.next.0.max(from);
                if read.next.0 > from {
                    self.scan = Some(Scan::new(from, read, memory));
                } else if from < read.stable.0 {
                    self.delay_at(from, now.mono_us + READ_RETRY_US, None);
                } else if !is_woken {
                    self.end = Some(read.stable.0);
                }
            }
            (Some(Flight::Read { .. }), Reply::Read(Err(ReadError::OutOfRange { start, high }))) => {
                for lane in self.lanes.iter_mut().filter(|lane| lane.can_scan(now)) {
                    lane.lose(0, start.0, "the topic's retention");
                    // Only a salvage makes a partition shorter.
                    if lane.scanned.offset > high.0 {
                        lane.scanned = Position::at(high.0);
                    }
                }
            }
            (Some(Flight::Read { from, .. }), Reply::Read(Err(ReadError::Corrupt(_)))) => {
                let error = format!("the trigger waits: the records at offset {from} are damaged");
                self.delay_at(from, now.mono_us + DAMAGE_RETRY_US, Some(&error));
            }
            (Some(Flight::Read { from, .. }), _) => self.delay_at(from, now.mono_us + READ_RETRY_US, None),
            (None, _) => {}
        }
        Vec::new()
    }

    fn delay_at(&mut self, offset: u64, due_us: u64, error: Option<&str>) {
        for lane in self.lanes.iter_mut().filter(|lane| !lane.is_held && lane.scanned.offset == offset) {
            lane.pending.due_us = lane.pending.due_us.max(due_us);
            lane.pending.error = error.map(str::to_owned).or(lane.pending.error.take());
        }
    }

    /// A round with an unknown outcome counts as refused: its repetition finds the cursors moved.
    fn end_round(&mut self, now: Now, rules: Vec<Written>, reply: Reply) -> Vec<Written> {
        let outcomes = TriggerRound::answer(reply).unwrap_or_default();
        for (index, (rule, _)) in rules.iter().enumerate() {
            let found = self.lanes.binary_search_by(|lane| lane.pending.rule.name.cmp(&rule.name));
            // An update may have replaced the lane.
            if let Some(at) = found.ok().filter(|at| Arc::ptr_eq(&self.lanes[*at].pending.rule, rule)) {
                self.lanes[at].take(now, outcomes.get(index).unwrap_or(&Outcome::Busy));
            }
        }
        let done = rules.into_iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Done);
        done.map(|(written, _)| written).collect()
    }
}
