// SPDX-License-Identifier: Apache-2.0
//! Appends records with very many destinations in slices, one slice per timer tick, so that other clients hardly wait.
//!
//! Owns: the unfinished fan-outs, and which connections wait for them. Must not know: the commands that wait.
//!
//! A *publish* gets its reply after the last slice. A crash in between leaves an unconfirmed publish in some queues.
//! A publish that also reaches a log therefore counts as a copy.
//!
//! A *copy* must share the frame of its cause: an inline command, a transaction, a feed, a due record or a dead letter.
//! That frame stores the copy with its queues (`tables/fanouts.rs`), and a start resumes the slices. Logs and queues
//! that may refuse records get the copy in that frame, because the cause needs their answer.
//!
//! Invariant: no record overtakes a copy, and no command on a queue misses a copy. Before either could happen, the
//! queue gets its pending copies ahead of their slices. That is impossible inside an atomic group, which has reserved
//! no frame bytes for them. The group's record then waits as a *follower* until the end of the drain.
//!
//! Bound: an eighth of the tail limit. Connections pause, and dead letters wait.
//! At the bound, the shard stops yielding.

use super::admission::WhenFull;
use super::copies::ChosenPartition;
use super::intake::{OUTCOME_BYTES, Plan, QUEUED_BYTES_MAX, QueueBatch};
use super::shedding::Intake;
use crate::api::command::Ctx;
use crate::api::config::ShardConfig;
use crate::api::queue::{QueueError, Route, Routed, VOLATILE_FROM};
use crate::api::reply::Reply;
use crate::format::v1::entry::{Entry, entry_bytes, put_bytes};
use crate::shard::queues::QueueOps;
use crate::tables::fanouts::{FANOUTS, FanoutRecords, FanoutTable, Slices, records_entry, slice_entry};
use model::format::Format;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::{ConnectionId, Lsn, NamespaceId, Now, PartitionId, RequestId};
use std::collections::{BTreeMap, VecDeque};

/// A slice has this fraction of [`ShardConfig::whole_queues_max`]. Appending to 128 queues and delivering from them
/// holds the shard for about a millisecond.
const SLICE_DIVISOR: usize = 16;
/// Each slice logs the batch again, so larger batches get larger slices: another 128 queues for each 8 KiB. That keeps
/// the cost at 64 bytes of log per queue.
const SLICE_BATCH_BYTES: usize = 8 * 1024;
/// The memory of a fan-out beside its batch and its queues.
const FANOUT_BYTES: usize = 256;
/// The longest varint.
const STORED_QUEUE_BYTES: usize = 10;

/// A client's publish that waits for its reply.
#[derive(Debug)]
struct Publisher {
    namespace: NamespaceId,
    request_id: RequestId,
    route: Route,
    chosen: Option<ChosenPartition>,
    when_full: WhenFull,
    routed: Routed,
    lsn: Lsn,
}

#[derive(Debug)]
enum Kind {
    Publish(Box<Publisher>),
    /// A copy for volatile queues alone is not stored, and neither is a best-effort copy. Its consumers get it before
    /// their slice's frame is durable, so a start that resumed the slice would deliver it a second time.
    Copy {
        is_stored: bool,
    },
}

#[derive(Debug)]
struct Fanout {
    number: u64,
    kind: Kind,
    /// The connection whose commands wait for the last slice.
    connection: Option<ConnectionId>,
    records: FanoutRecords,
    /// The destinations that lack the records.
    slices: Slices,
}

/// Destinations that have left their slice, and must get the records now.
struct Part {
    queues: Vec<PartitionId>,
    records: FanoutRecords,
    /// The new key-value pair of the slice.
    entry: Option<Entry>,
}

impl FanoutRecords {
    fn of(incoming: QueueBatch<'_>) -> FanoutRecords {
        let QueueBatch { batch, origin, priority, is_best_effort, .. } = incoming;
        FanoutRecords { batch: batch.clone(), origin, priority, is_best_effort }
    }

    fn incoming(&self, chosen: Option<ChosenPartition>) -> QueueBatch<'_> {
        let FanoutRecords { origin, priority, is_best_effort, .. } = *self;
        QueueBatch { batch: &self.batch, origin, priority, chosen, is_best_effort }
    }
}

impl Fanout {
    fn bytes(&self) -> usize {
        let queue_bytes: usize = self.slices.values().map(|slice| size_of_val(&slice[..])).sum();
        FANOUT_BYTES + self.records.batch.bytes().len() + queue_bytes
    }

    fn is_copy(&self) -> bool {
        matches!(self.kind, Kind::Copy { .. })
    }

    fn first_slice(&self) -> Option<PartitionId> {
        self.slices.keys().next().copied()
    }

    /// The key in `slices` of the slice that contains this queue.
    fn slice_of(&self, id: PartitionId) -> Option<PartitionId> {
        let (name, slice) = self.slices.range(..=id).next_back()?;
        slice.binary_search(&id).is_ok().then_some(*name)
    }

    fn take(&mut self, name: PartitionId, is_wanted: impl Fn(&PartitionId) -> bool) -> Part {
        let mut rest = self.slices.remove(&name).unwrap_or_default();
        let queues: Vec<_> = rest.extract_if(.., |id| is_wanted(id)).collect();
        let is_stored = matches!(self.kind, Kind::Copy { is_stored: true });
        let entry = (is_stored && has_durable(&queues)).then(|| slice_entry(self.number, name, &rest));
        if !rest.is_empty() {
            self.slices.insert(name, rest);
        }
        Part { queues, records: self.records.clone(), entry }
    }
}

/// `queues` must be sorted.
fn has_durable(queues: &[PartitionId]) -> bool {
    queues.first().is_some_and(|id| id.0 < VOLATILE_FROM)
}

/// The unfinished fan-outs of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Fanouts {
    /// Oldest first. Only [`QueueOps::continue_fanout`] removes an element, so all other code may keep a position.
    running: VecDeque<Fanout>,
    /// Copies to a few queues that must not overtake a fan-out in `running`, which has yet to reach those queues.
    followers: Vec<Fanout>,
    /// An append to more queues than this must go through [`QueueOps::append_in_order`]. It is 0 while a copy is
    /// unfinished, so that no append can overtake the copy.
    pub(super) direct_queues_max: usize,
    copy_count: usize,
    number_next: u64,
    /// The number of fan-outs for which each connection waits.
    connections: BTreeMap<ConnectionId, usize>,
    blocked_bytes: u64,
    bytes: usize,
}

impl Fanouts {
    pub(in crate::shard::queues) fn new(config: &ShardConfig) -> Fanouts {
        Fanouts { direct_queues_max: config.whole_queues_max, ..Fanouts::default() }
    }

    #[inline]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.running.len()
    }

    #[inline]
    pub(in crate::shard::queues) fn has_copies(&self) -> bool {
        debug_assert!(
            self.copy_count == 0 || self.direct_queues_max == 0,
            "while a copy runs, every append must check that it does not overtake the copy"
        );
        self.copy_count > 0
    }

    pub(in crate::shard) fn is_over_bound(&self, tail_bytes_max: u64) -> bool {
        !self.is_empty() && self.bytes as u64 + self.blocked_bytes > tail_bytes_max / 8
    }

    /// True if parked commands must stay parked. Either an unfinished publish, which was admitted before them, still
    /// needs log capacity for its slices, or the fan-outs exceed their memory bound.
    #[inline]
    pub(in crate::shard) fn keeps_capacity(&self, tail_bytes_max: u64) -> bool {
        !self.is_empty() && (self.running.len() > self.copy_count || self.is_over_bound(tail_bytes_max))
    }

    /// True if this connection's commands must wait behind a fan-out.
    pub(in crate::shard) fn blocks(&self, connection: ConnectionId) -> bool {
        self.connections.contains_key(&connection)
    }

    /// Lets a connection wait for the copies that its command has caused: those from this position on.
    pub(in crate::shard) fn claim(&mut self, from: usize, connection: ConnectionId) {
        for fanout in self.running.iter_mut().skip(from).filter(|fanout| fanout.connection.is_none()) {
            fanout.connection = Some(connection);
            *self.connections.entry(connection).or_default() += 1;
        }
    }

    /// Sets the size of the commands that wait behind fan-outs. These bytes count against the bound of the fan-outs.
    pub(in crate::shard) fn set_blocked_bytes(&mut self, bytes: u64) {
        self.blocked_bytes = bytes;
    }

    fn owes(&self, id: PartitionId) -> bool {
        self.running.iter().any(|fanout| fanout.is_copy() && fanout.slice_of(id).is_some())
    }

    fn take(&mut self, at: usize, name: PartitionId, is_wanted: impl Fn(&PartitionId) -> bool) -> Part {
        let part = self.running[at].take(name, is_wanted);
        self.bytes -= size_of_val(&part.queues[..]);
        part
    }

    fn push(&mut self, fanout: Fanout) {
        self.bytes += fanout.bytes();
        if fanout.is_copy() {
            (self.copy_count, self.direct_queues_max) = (self.copy_count + 1, 0);
        }
        self.running.push_back(fanout);
    }

    fn pop(&mut self, config: &ShardConfig) -> Option<Fanout> {
        let fanout = self.running.pop_front()?;
        self.bytes -= fanout.bytes();
        self.copy_count -= usize::from(fanout.is_copy());
        if !self.has_copies() {
            self.direct_queues_max = config.whole_queues_max;
        }
        if let Some(connection) = fanout.connection
            && let Some(count @ 2..) = self.connections.remove(&connection)
        {
            self.connections.insert(connection, count - 1);
        }
        debug_assert!(
            !self.is_empty() || self.connections.is_empty(),
            "no connection stays blocked after the last fan-out"
        );
        debug_assert!(!self.is_empty() || self.bytes == 0, "only running fan-outs count against the bound");
        Some(fanout)
    }
}

impl QueueOps<'_> {
    /// Resumes the copies that were unfinished when the shard last stopped or moved.
    pub(in crate::shard::queues) fn load_fanouts(&mut self) {
        let Some(pairs) = self.journal.state().machine::<FanoutTable>(FANOUTS) else { return };
        self.queues.fanouts.number_next = pairs.number_next();
        for (number, records, slices) in pairs.unfinished() {
            let kind = Kind::Copy { is_stored: true };
            self.queues.fanouts.push(Fanout { number, kind, connection: None, records, slices });
        }
    }

    fn slice_queues(&self, incoming: QueueBatch<'_>) -> usize {
        let parts = incoming.batch.bytes().len().div_ceil(SLICE_BATCH_BYTES);
        (self.journal.config().whole_queues_max / SLICE_DIVISOR * parts).max(1)
    }

    fn new_fanout(&mut self, kind: Kind, queues: &[PartitionId], incoming: QueueBatch<'_>) -> Fanout {
        let slices = queues.chunks(self.slice_queues(incoming)).map(|slice| (slice[0], slice.to_vec())).collect();
        let number = self.queues.fanouts.number_next;
        self.queues.fanouts.number_next += 1;
        Fanout { number, kind, connection: None, records: FanoutRecords::of(incoming), slices }
    }

    #[cold]
    pub(super) fn begin_fanout(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, route: &Route, plan: &Plan<'_>) {
        let (routed, lsn) = match &plan.conversions {
            Some(conversions) => self.log_conversions(now, conversions),
            None => (Routed { queues: 0, refused: 0 }, Lsn(0)),
        };
        let namespace = ctx.namespace;
        let chosen = plan.batch().chosen;
        let when_full = plan.when_full(WhenFull::DispatchFirst);
        let publisher = Publisher { namespace, request_id, route: route.clone(), chosen, when_full, routed, lsn };
        let fanout = self.new_fanout(Kind::Publish(Box::new(publisher)), &plan.queues, plan.batch());
        let fanouts = &mut self.queues.fanouts;
        fanouts.push(fanout);
        fanouts.claim(fanouts.len() - 1, ctx.connection);
    }

    /// True if this copy is worth slices, and the format and the disk allow its key-value pairs.
    pub(in crate::shard::queues) fn is_wide_copy(&self, queues: &[PartitionId], incoming: QueueBatch<'_>) -> bool {
        let config = self.journal.config();
        queues.len() > config.whole_queues_max
            && queues.len() > self.slice_queues(incoming)
            && config.format.allows(Format::V4)
            && self.storing(incoming) == Intake::Append
    }

    /// True if a wide publish also reaches a log. A crash must not leave the records in that log without the queues.
    /// That also holds where a copy gets no slices, such as under format 3.
    #[cold]
    pub(super) fn goes_as_copy(&self, plan: &Plan<'_>) -> bool {
        let is_log = |id: &PartitionId| self.journal.state().topics.of_log(*id).is_some();
        let is_stored = self.storing(plan.batch()) == Intake::Append;
        is_stored && (plan.conversions.is_some() || plan.queues.iter().any(is_log))
    }

    /// True if the unfinished fan-outs use more than half of their memory bound. Wide dead letters then wait.
    pub(in crate::shard::queues) fn has_crowded_fanouts(&self) -> bool {
        self.queues.fanouts.is_over_bound(self.journal.config().tail_bytes_max / 2)
    }

    /// Splits destinations into the queues that get the records later, and the rest.
    fn split(&self, queues: &[PartitionId], is_wide: bool) -> (Vec<PartitionId>, Vec<PartitionId>) {
        // Use the sets of refusing queues instead of each queue's settings. Looking up 100,000 queues would miss the
        // processor's cache, and block the shard for 15 ms.
        let state = self.journal.state();
        let may_refuse = |id| {
            let refusing = if id < PartitionId(VOLATILE_FROM) { &state.refusing } else { &self.queues.refusing };
            refusing.contains(id) || state.topics.of_log(id).is_some()
        };
        queues.iter().partition(|id| (is_wide && !may_refuse(**id)) || self.queues.fanouts.owes(**id))
    }

    /// An upper bound on the frame bytes of `append_in_order`.
    #[cold]
    pub(super) fn frame_bytes_in_order(&self, queues: &[PartitionId], incoming: QueueBatch<'_>) -> usize {
        let (later, rest) = self.split(queues, self.is_wide_copy(queues, incoming));
        let recorded_count = later.partition_point(|id| id.0 < VOLATILE_FROM);
        let records_bytes =
            if recorded_count > 0 { entry_bytes(incoming.batch.bytes().len()) + OUTCOME_BYTES } else { 0 };
        let slices_bytes = recorded_count.div_ceil(self.slice_queues(incoming)) * OUTCOME_BYTES;
        records_bytes + slices_bytes + recorded_count * STORED_QUEUE_BYTES + self.frame_bytes_at_once(&rest, incoming)
    }

    /// Appends records that are wide, or that might overtake a copy. A queue that gets them later counts as reached.
    #[cold]
    pub(super) fn append_in_order(
        &mut self,
        now: Now,
        queues: &[PartitionId],
        incoming: QueueBatch<'_>,
        when_full: WhenFull,
    ) -> (Routed, Lsn) {
        let is_wide = self.is_wide_copy(queues, incoming);
        if incoming.batch.bytes().len() > QUEUED_BYTES_MAX || !(is_wide || self.journal.is_in_group()) {
            self.catch_up_with_copies(now, queues);
            return self.append_at_once(now, queues, incoming, when_full);
        }
        let (later, rest) = self.split(queues, is_wide);
        let (mut routed, mut lsn) = self.append_at_once(now, &rest, incoming, when_full);
        if later.is_empty() {
            return (routed, lsn);
        }
        routed.queues += later.len() as u32;
        let is_stored = has_durable(&later) && !incoming.is_best_effort;
        let fanout = self.new_fanout(Kind::Copy { is_stored }, &later, incoming);
        if is_stored {
            let stored = fanout.slices.iter().filter(|(_, slice)| has_durable(slice));
            let mut entries = vec![records_entry(fanout.number, Some(&fanout.records))];
            entries.extend(stored.map(|(name, slice)| slice_entry(fanout.number, *name, slice)));
            lsn = self.journal.log_group(entries);
        }
        if is_wide {
            self.queues.fanouts.push(fanout);
        } else {
            self.queues.fanouts.followers.push(fanout);
        }
        (routed, lsn)
    }

    /// Gives these sorted queues all their pending copies now, ahead of their slices. Does nothing inside a frame's
    /// group.
    #[cold]
    pub(in crate::shard::queues) fn catch_up_with_copies(&mut self, now: Now, queues: &[PartitionId]) {
        if !self.journal.is_in_group() && !self.journal.has_failed() {
            self.append_followers(now);
            self.append_copies_before(now, u64::MAX, queues);
        }
    }

    /// Gives these sorted queues the wide copies below this number.
    fn append_copies_before(&mut self, now: Now, number: u64, queues: &[PartitionId]) {
        for at in 0..self.queues.fanouts.len() {
            let fanout = &self.queues.fanouts.running[at];
            if !fanout.is_copy() || fanout.number >= number {
                continue;
            }
            let mut names: Vec<_> = queues.iter().filter_map(|id| fanout.slice_of(*id)).collect();
            names.dedup();
            for name in names {
                let part = self.queues.fanouts.take(at, name, |id| queues.binary_search(id).is_ok());
                self.append_copied_part(now, part);
            }
        }
    }

    fn append_followers(&mut self, now: Now) {
        for mut follower in std::mem::take(&mut self.queues.fanouts.followers) {
            while let Some(name) = follower.first_slice() {
                let part = follower.take(name, |_| true);
                self.append_copies_before(now, follower.number, &part.queues);
                self.append_copied_part(now, part);
            }
            self.forget_records(&follower);
        }
    }

    fn append_copied_part(&mut self, now: Now, Part { mut queues, records, entry }: Part) {
        queues.retain(|id| self.queue(*id).is_some());
        let incoming = records.incoming(None);
        let bytes = self.frame_bytes_at_once(&queues, incoming) + entry.as_ref().map_or(0, put_bytes);
        self.in_one_frame(bytes.min(FRAME_BODY_BYTES_MAX), |ops| {
            ops.append_at_once(now, &queues, incoming, WhenFull::Exceed);
            if let Some(entry) = entry {
                ops.journal.log(entry);
            }
        });
    }

    fn forget_records(&mut self, fanout: &Fanout) {
        if let Kind::Copy { is_stored: true } = fanout.kind {
            self.journal.log(records_entry(fanout.number, None));
        }
    }

    /// Appends all followers, and then the oldest copies for as long as the fan-outs exceed their bound.
    #[cold]
    pub(in crate::shard) fn shorten_copies(&mut self, now: Now, tail_bytes_max: u64) {
        if self.journal.is_in_group() || self.journal.has_failed() {
            return;
        }
        let now = self.queues.clock.at(now);
        self.append_followers(now);
        for at in 0..self.queues.fanouts.len() {
            while self.queues.fanouts.is_over_bound(tail_bytes_max)
                && self.queues.fanouts.running[at].is_copy()
                && let Some(name) = self.queues.fanouts.running[at].first_slice()
            {
                let part = self.queues.fanouts.take(at, name, |_| true);
                self.append_copied_part(now, part);
            }
        }
    }

    /// Appends one slice of the oldest fan-out. Returns the connection that has waited, if that slice was the last.
    pub(in crate::shard) fn continue_fanout(&mut self, now: Now) -> Option<ConnectionId> {
        let has_failed = self.journal.has_failed();
        if has_failed {
            self.queues.fanouts.followers.clear();
        } else if !self.append_slice(self.queues.clock.at(now)) {
            return None;
        }
        let fanout = self.queues.fanouts.pop(self.journal.config())?;
        debug_assert!(has_failed || fanout.slices.is_empty(), "a fan-out ends only once it has reached every queue");
        debug_assert!(fanout.is_copy() || fanout.connection.is_some(), "a publish has a connection for its reply");
        match (&fanout.kind, fanout.connection) {
            (Kind::Publish(publisher), Some(connection)) => self.confirm(connection, publisher),
            _ if has_failed => {}
            _ => self.forget_records(&fanout),
        }
        fanout.connection
    }

    /// Returns true after the last slice.
    fn append_slice(&mut self, now: Now) -> bool {
        self.append_followers(now);
        let Some(name) = self.queues.fanouts.running.front().and_then(Fanout::first_slice) else { return true };
        let mut part = self.queues.fanouts.take(0, name, |_| true);
        if let Kind::Publish(publisher) = &self.queues.fanouts.running[0].kind {
            let incoming = part.records.incoming(publisher.chosen);
            part.queues.retain(|id| self.queue(*id).is_some() || self.journal.state().topics.of_log(*id).is_some());
            let (routed, lsn) = self.append_at_once(now, &part.queues, incoming, publisher.when_full);
            if let Kind::Publish(publisher) = &mut self.queues.fanouts.running[0].kind {
                publisher.routed.queues += routed.queues;
                publisher.routed.refused = publisher.routed.refused.max(routed.refused);
                publisher.lsn = publisher.lsn.max(lsn);
            }
        } else {
            self.append_copied_part(now, part);
        }
        self.queues.fanouts.running[0].slices.is_empty()
    }

    fn confirm(&mut self, connection: ConnectionId, publisher: &Publisher) {
        let Publisher { namespace, request_id, ref route, routed, lsn, .. } = *publisher;
        if self.journal.has_failed() {
            return self.journal.reply_now(connection, request_id, Reply::Routed(Err(QueueError::LogFailed)));
        }
        self.received(&route.batch, routed);
        self.count_publish(namespace, route, routed);
        // The reply also waits for the deletion of any destination that a slice skipped.
        let after = lsn.max(self.journal.state().placement_lsn).max(self.journal.state().topics.last_lsn);
        self.journal.routed_after(after, connection, request_id, routed);
    }
}
