// SPDX-License-Identifier: Apache-2.0
//! The task that delivers the events of one partition for all triggers of its topic. Start at [`Partition::run`].
//!
//! A *lane* is one trigger's progress in this partition (`lane.rs`). A *round* is one commit request (`round.rs`).
//!
//! Owns: the order of reading, matching and committing, and the offset of the next read.
//!
//! Each trigger has its own offset, as a consumer group has, but one read serves every trigger whose offset lies within
//! that read. Triggers at distant offsets get their reads in rotation. A trigger that replays old events therefore
//! blocks no other trigger, and shares their reads again once it has caught up.
//!
//! Invariant: the task has one command in flight at a time, so each target gets the partition's events in order.

use super::bus::Bus;
use super::copies::{EventCopy, Rule};
use super::lane::TriggerLane;
use super::packing::RoundContext;
use super::scan::{Scan, ScanMemory, Slice, Sliced};
use super::scheduler::{NEW_WORK, Scheduler};
use crate::debts::Debts;
use crate::pattern::Index;
use crate::requests::Position;
use crate::round::{Outcome, TriggerRound};
use contract::service::DecodeValue;
use contract::tasks::{Fetched, PartitionFollower, Shared, Task, unless};
use kernel::api::error::ReadError;
use model::{Now, Offset, ShardId, TopicId};
use std::pin::pin;
use std::sync::Arc;

/// Matching stops for a commit once the new copies take this much memory. A larger round would occupy the shard for
/// too long, and delay its other clients.
pub(super) const ROUND_BYTES: usize = 2 * 1024 * 1024;
const READ_BYTES_MAX: u32 = 1024 * 1024;
/// Events that match nothing only move cursors. That commit waits this long, so that many such events cost one write.
const TRAIL_US: u64 = 1_000_000;
const READ_RETRY_US: u64 = 200_000;
const DAMAGE_RETRY_US: u64 = 5_000_000;
/// The wait for other partitions to free their decompressed batches, or for a schema.
pub(super) const SCAN_WAIT_US: u64 = 5_000;

/// Everything that the tasks of one router share.
pub(super) struct Resources {
    /// The shard of the coordinator, which commits the rounds.
    pub shard: ShardId,
    pub scheduler: Scheduler,
    pub scan_memory: ScanMemory,
    pub debts: Shared<Debts>,
    pub decode: DecodeValue,
}

pub(super) struct Partition {
    task: Task,
    router: Arc<Resources>,
    topic: TopicId,
    index: u32,
    bus: Shared<Bus>,
    /// One lane for each trigger that the bus had in `bus_version`.
    lanes: Vec<TriggerLane>,
    bus_version: u64,
    follower: PartitionFollower,
    /// The bytes of further copies that fit into the next round.
    capacity_bytes: usize,
    /// The offset at which the latest read ended.
    read_end: u64,
    /// The monotonic time at which the cursors are committed even without a copy.
    trail_due_us: Option<u64>,
}

/// One step of the round in flight.
struct SentStep {
    lane_index: usize,
    batch_bytes: usize,
}

impl Partition {
    pub fn new(task: Task, router: Arc<Resources>, bus: Shared<Bus>, topic: TopicId, index: u32) -> Partition {
        Partition {
            task,
            router,
            topic,
            index,
            bus,
            lanes: Vec::new(),
            bus_version: 0,
            follower: PartitionFollower::default(),
            capacity_bytes: ROUND_BYTES,
            read_end: 0,
            trail_due_us: None,
        }
    }

    /// Reads, matches and commits, until the topic has no active trigger left.
    pub async fn run(mut self) {
        self.next_turn().await;
        while !self.lanes.is_empty() {
            let scan = if self.read_start().is_some() {
                self.router.scheduler.acquire_read_permit(&self.task).await;
                self.read().await
            } else {
                self.wait_for_work().await;
                None
            };
            self.next_turn().await;
            if let Some(scan) = scan {
                self.match_records(scan).await;
            }
            while self.commit_round().await {
                self.next_turn().await;
            }
            // The permit covers the rounds after a read too, and so bounds the new copies on their way to the shard.
            self.router.scheduler.release_read_permit(&self.task);
        }
        self.bus.lock().partitions.remove(&self.index);
    }

    /// Lets the other tasks work, and then applies the changes of the topic's triggers. A changed trigger drops its
    /// uncommitted copies, and starts again at its committed cursor. Lanes never come or go at any other point.
    async fn next_turn(&mut self) {
        self.router.scheduler.turn(&self.task).await;
        let bus = self.bus.lock();
        if self.bus_version == bus.version {
            return;
        }
        self.bus_version = bus.version;
        let is_for = |lane: &TriggerLane, rule: &Arc<Rule>| Arc::ptr_eq(&lane.pending.rule, rule);
        self.lanes.retain(|lane| bus.rules.get(&lane.pending.rule.name).is_some_and(|rule| is_for(lane, rule)));
        for (at, rule) in bus.rules.values().enumerate() {
            if !self.lanes.get(at).is_some_and(|lane| is_for(lane, rule)) {
                // A partition that is newer than the trigger has no cursor, and is read from its start.
                let cursor = rule.start_cursors.get(self.index as usize).copied().unwrap_or_default();
                self.lanes.insert(at, TriggerLane::new(rule.clone(), cursor));
            }
        }
    }

    /// Waits for new records, a changed trigger, the end of a back-off, or the time to commit the cursors.
    async fn wait_for_work(&mut self) {
        let future_us = self.task.now().mono_us + 1..u64::MAX;
        let retries_us = self.lanes.iter().map(|lane| lane.pending.due_us).filter(|due_us| future_us.contains(due_us));
        let due_us = retries_us.chain(self.trail_due_us).min();
        unless(pin!(self.task.wait_for_wake(NEW_WORK, due_us)), pin!(self.follower.changed())).await;
    }

    /// The offset of the next read. `None` if every lane has caught up or must wait.
    ///
    /// The reads sweep upwards through the lanes' offsets, and then return to the lowest. If the lowest offset always
    /// went first, a long replay would starve the triggers at the partition's end.
    fn read_start(&self) -> Option<u64> {
        let now = self.task.now();
        let offsets = self.lanes.iter().filter(|lane| lane.can_scan(now)).map(|lane| lane.scanned.offset);
        let unread = offsets.filter(|offset| !self.follower.is_caught_up(Offset(*offset)));
        unread.min_by_key(|offset| (*offset <= self.read_end, *offset))
    }

    /// Reads once. `None` if the read has brought nothing to match.
    async fn read(&mut self) -> Option<Scan> {
        let from = self.read_start()?;
        let placement = self
            .task
            .catalog()
            .by_id(&self.task.ctx, self.topic)
            .and_then(|topic| topic.partitions.get(self.index as usize))
            .copied();
        let fetched = match placement {
            Some(placement) => self.follower.read(&self.task, placement, Offset(from), READ_BYTES_MAX).await,
            // This node's catalog lags behind the coordinator, or the topic is deleted and its triggers will stop.
            None => Ok(Fetched::Retry),
        };
        let now = self.task.now();
        let reading = self.lanes.iter_mut().filter(|lane| lane.can_scan(now));
        match fetched {
            Ok(Fetched::Records(read)) => {
                self.read_end = read.next.0;
                return Some(Scan::new(from, read, &self.router.scan_memory));
            }
            Ok(Fetched::CaughtUp) => self.read_end = from,
            Ok(Fetched::Trimmed { start }) => reading.for_each(|lane| lane.lose(0, start.0, "the topic's retention")),
            Ok(Fetched::Truncated { end }) => {
                for lane in reading.filter(|lane| lane.scanned.offset > end.0) {
                    lane.scanned = Position::at(end.0);
                }
            }
            Err(ReadError::Corrupt(_)) => {
                let error = format!("the trigger waits: the records at offset {from} are damaged");
                self.delay_at(from, now.mono_us + DAMAGE_RETRY_US, Some(&error));
            }
            Ok(Fetched::Retry) | Err(_) => self.delay_at(from, now.mono_us + READ_RETRY_US, None),
        }
        None
    }

    /// After a failed read, only the lanes at that offset back off. Other offsets may still be readable.
    fn delay_at(&mut self, offset: u64, due_us: u64, error: Option<&str>) {
        for lane in self.lanes.iter_mut().filter(|lane| !lane.is_held && lane.scanned.offset == offset) {
            lane.pending.due_us = lane.pending.due_us.max(due_us);
            lane.pending.error = error.map(str::to_owned).or(lane.pending.error.take());
        }
    }

    /// Matches the records of a read, one slice in each turn, and commits whenever the copies fill a round.
    async fn match_records(&mut self, mut scan: Scan) {
        loop {
            // A lane with copies left over from the last round takes no new events. Commit those copies first, or the
            // lane would miss the next slice, and need a read of its own.
            let now = self.task.now();
            let has_leftovers = self.lanes.iter().any(|lane| lane.is_held && lane.is_due(now));
            let sliced = if has_leftovers { Sliced::RoundFull } else { self.match_slice(now, &mut scan) };
            if scan.is_spent() {
                self.read_end = scan.front;
                return;
            }
            match sliced {
                Sliced::Finished => return,
                Sliced::WorkSpent => {}
                Sliced::RoundFull => _ = self.commit_round().await,
                Sliced::NoMemory | Sliced::NoSchema => {
                    if !self.commit_round().await {
                        self.task.sleep_until(now.mono_us + SCAN_WAIT_US).await;
                    }
                }
            }
            self.next_turn().await;
        }
    }

    fn match_slice(&mut self, now: Now, scan: &mut Scan) -> Sliced {
        let Bus { topic, rules, index, .. } = &mut *self.bus.lock();
        scan.advance(Slice {
            now,
            topic,
            partition: self.index,
            index: index.get_or_insert_with(|| Index::new(rules.values().map(|rule| rule.pattern.clone()))),
            lanes: &mut self.lanes,
            decode: &|record| (self.router.decode)(self.task.ctx.namespace, record),
            available_bytes: &mut self.capacity_bytes,
        })
    }

    /// Sends the lanes' copies and cursors to the coordinator, and applies its answer. False if nothing was due.
    async fn commit_round(&mut self) -> bool {
        self.capacity_bytes = ROUND_BYTES;
        let now = self.task.now();
        self.throttle(now);
        if !self.is_round_due(now) {
            return false;
        }
        let (round, sent) = self.build_round(now);
        let outcomes = round.commit(&self.task, self.router.shard).await;
        let now = self.task.now();
        for (step, outcome) in sent.into_iter().zip(outcomes) {
            let lane = &mut self.lanes[step.lane_index];
            lane.take(now, &outcome);
            if outcome == Outcome::Done {
                let Rule { namespace, owner, .. } = &*lane.pending.rule;
                self.router.debts.lock().add(now, &self.task.catalog().access, (*namespace, owner), step.batch_bytes);
            }
        }
        true
    }

    /// Copies count against the produce quota of the trigger's owner. Delays the lanes whose owners exceed that quota.
    fn throttle(&mut self, now: Now) {
        for lane in self.lanes.iter_mut().filter(|lane| lane.is_due(now) && !lane.pending.copies.is_empty()) {
            let Rule { namespace, owner, .. } = &*lane.pending.rule;
            if let Some(due_us) =
                self.router.debts.lock().wait_us(now, &self.task.catalog().access, (*namespace, owner))
            {
                lane.is_held = true;
                lane.pending.due_us = due_us;
            }
        }
    }

    /// Copies, losses and errors are due at once. A cursor that has merely moved starts the timer of [`TRAIL_US`].
    fn is_round_due(&mut self, now: Now) -> bool {
        let due = || self.lanes.iter().filter(|lane| lane.is_due(now));
        if due().any(TriggerLane::has_news) {
            return true;
        }
        let due_us = self.trail_due_us.unwrap_or(now.mono_us + TRAIL_US);
        self.trail_due_us = due().any(TriggerLane::trails).then_some(due_us);
        self.trail_due_us.is_some() && due_us <= now.mono_us
    }

    fn build_round(&mut self, now: Now) -> (TriggerRound, Vec<SentStep>) {
        self.trail_due_us = None;
        let place = RoundContext { catalog: &self.task.catalog(), ctx: &self.task.ctx, partition: self.index };
        let mut steps = Vec::new();
        let mut sent = Vec::new();
        let mut round_bytes = 0;
        let lanes = self.lanes.iter_mut().enumerate();
        for (lane_index, lane) in lanes.filter(|(_, lane)| lane.is_due(now) && (lane.has_news() || lane.trails())) {
            let bytes: usize = lane.pending.next().iter().map(EventCopy::record_bytes).sum();
            lane.is_held = bytes > 0;
            // A round must fit into one frame of the WAL. A large event therefore waits for a round of its own.
            if bytes > 0 && round_bytes > 0 && round_bytes + bytes > 2 * ROUND_BYTES {
                continue;
            }
            round_bytes += bytes;
            let step = lane.step(place);
            let batch_bytes = step.batches.iter().map(|routed| routed.batch.bytes().len()).sum();
            sent.push(SentStep { lane_index, batch_bytes });
            steps.push(step);
        }
        (TriggerRound { topic: self.topic, partition: self.index, steps }, sent)
    }
}
