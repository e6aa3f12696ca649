// SPDX-License-Identifier: Apache-2.0
//! Reads the chosen topics of a copy, and sends their committed records.
//!
//! Owns: the choice of topics, each partition's turn, and the retries of a refused partition.
//! Must not know: how the target stores a position.
//!
//! A caught-up partition has a watch, and costs no read. A partition that the target refuses stalls alone: it asks for
//! its position again later, and tries one batch. Bound: one lane for each partition of the chosen topics.
//!
//! A silent watch proves nothing: its shard may be frozen, or an open transaction may hide newer records. The lag
//! therefore rests on polls, which ask the shards for the end of every partition.

use super::CARRIED_SETTINGS;
use crate::definitions::Copying;
use crate::end::bundle::{self, Bundle, READS_MAX};
use crate::end::link_task::{Backlog, Halt, LinkTask, Sites};
use crate::incidents::{Incident, IncidentKind, partition_name};
use crate::mirror::{ancestries, extents};
use crate::report::harmless;
use crate::wire::{Address, BatchRange, Call, Offer, Prepared, Response, SourceLog, Stall};
use bytes::Bytes;
use kernel::api::command::{Isolation, Locate, LocateBy, Read};
use kernel::api::error::ReadError;
use kernel::api::provenance::{self, SiteTag};
use kernel::api::reply::ReadReply;
use kernel::catalog::{Edition, Topic};
use kernel::mirror::ancestry::ANCESTRIES_MAX;
use kernel::mirror::copies::Resumed;
use kernel::{Command, Ctx, Reply};
use model::batch::Header;
use model::format::Format;
use model::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

/// The time between two looks at the catalog, at the stalled partitions and at the lag.
const MAINTENANCE_MS: u64 = 250;
/// The pause of a partition whose cause needs an operator.
const RETRY_MS: u64 = 3_000;
/// A lane in its map, with its turn.
const LANE_BYTES: usize = 256;
/// One `Prepare` ends with the topic that takes it beyond this many partitions.
const OFFERED_MAX: usize = 4096;
/// The pause between two polls for each lane, so that a copy of 10,000 partitions polls twice a second.
const POLL_US_PER_LANE: u64 = 50;
/// A transaction that holds records back for this long becomes a blocker.
const TRANSACTION_US_MAX: u64 = 5_000_000;
pub(crate) const MISSING_TOPIC: &str = "the source has no such topic, or hides it from the link's user; create it, \
    grant the right to read, or change the link";

struct Sender {
    link: LinkTask,
    copying: Copying,
    receiver: SiteTag,
    /// The catalog and the rights under which the topics were chosen.
    chosen_under: Option<(Edition, Arc<Ctx>)>,
    topics: BTreeMap<TopicId, (Arc<Topic>, Arc<str>)>,
    lanes: BTreeMap<PartitionId, CopiedPartition>,
    /// The lanes in the state `Due`. An entry whose lane has another state is skipped.
    turns: VecDeque<PartitionId>,
    /// A lane has reached the end of a history, and should not wait for the next maintenance.
    has_ended_history: bool,
    /// The monotonic time at which the latest poll began.
    polled_us: Option<u64>,
}

/// One source partition.
struct CopiedPartition {
    address: Address,
    shard: ShardId,
    /// The target's position once every call has arrived.
    next: Offset,
    /// The position holds for the records before this offset, and up to this leader epoch. Later records belong to
    /// another history, for which the lane asks again.
    until: Offset,
    epoch: LeaderEpoch,
    /// The source's first offset, once a read has failed below it.
    start: Offset,
    /// The end of the committed records at the last read.
    end: Offset,
    /// The offsets below this one are counted as missed, or were gone before the link began.
    missed_to: Option<Offset>,
    state: LaneState,
    /// The end of all records at the last poll.
    high: Offset,
    /// The end and the monotonic time of the oldest poll whose records have not all left.
    goal: Option<(Offset, u64)>,
    /// The monotonic time of the latest poll whose records have all left.
    level_us: Option<u64>,
    /// The reason for a stall, with the target's position once known. The reason ends when the position moves.
    problem: Option<(String, Option<Offset>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LaneState {
    Due,
    /// The lane has sent everything, and has a watch.
    Level,
    /// The lane must ask for its position, from this monotonic time on.
    Stalled(u64),
}

/// Sends for as long as the connection lasts.
pub(crate) async fn send(link: LinkTask, sites: Sites, copying: Copying) -> Result<Infallible, Halt> {
    link.until_open().await;
    let receiver = SiteTag::of(&sites.other.id.0);
    let mut sender = Sender {
        link: link.clone(),
        copying,
        receiver,
        chosen_under: None,
        topics: Default::default(),
        lanes: Default::default(),
        turns: Default::default(),
        has_ended_history: false,
        polled_us: None,
    };
    let mut bundle = Bundle::new(Call::Copy);
    let mut maintenance_us = 0;
    let mut charge = link.memory.charge();
    loop {
        sender.track_events();
        if link.now().mono_us >= maintenance_us
            || (sender.turns.is_empty() && std::mem::take(&mut sender.has_ended_history))
        {
            bundle.flush(&link).await?;
            let chosen_us = link.now().mono_us;
            sender.choose_topics();
            charge.try_resize(sender.lanes.len() * LANE_BYTES).map_err(|_| Halt::no_memory())?;
            sender.prepare().await?;
            sender.poll_ends(chosen_us).await;
            sender.track_events();
            sender.measure();
            maintenance_us = link.now().mono_us_after_ms(MAINTENANCE_MS);
        }
        if sender.turns.is_empty() {
            bundle.flush(&link).await?;
            link.until_or(maintenance_us, |common| !common.woken.is_empty()).await;
        } else {
            sender.send_wave(&mut bundle).await?;
        }
    }
}

impl Sender {
    /// Takes the wakes of this site's shards, and the refusals of the other site.
    fn track_events(&mut self) {
        let now = self.link.now();
        let mut common = self.link.common.lock();
        let woken = std::mem::take(&mut common.woken);
        let stalls = std::mem::take(&mut common.exchange.stalls);
        drop(common);
        for id in woken.into_iter().map(PartitionId) {
            if let Some(lane) = self.lanes.get_mut(&id).filter(|lane| lane.state == LaneState::Level) {
                lane.state = LaneState::Due;
                self.turns.push_back(id);
            }
        }
        let confirmed_us = self.link.common.lock().exchange.level_us;
        for (Address { topic, index }, why) in stalls {
            let id = self.topics.get(&topic).and_then(|(topic, _)| topic.partitions.get(index as usize));
            if let Some(lane) = id.and_then(|placement| self.lanes.get_mut(&placement.partition)) {
                // The lane has only seemed level: its records have not arrived.
                lane.level_us = lane.level_us.min(confirmed_us);
                lane.stall(now.mono_us, why);
            }
        }
    }

    fn choose_topics(&mut self) {
        let catalog = self.link.catalog();
        let ctx = self.link.ctx();
        let is_same =
            |(edition, before): &(Edition, Arc<Ctx>)| edition == catalog.edition() && Arc::ptr_eq(before, &ctx);
        if self.chosen_under.as_ref().is_some_and(is_same) {
            return;
        }
        self.chosen_under = Some((catalog.edition().clone(), ctx.clone()));
        let chosen =
            |topic: &Arc<Topic>| Some((topic.id, (topic.clone(), self.copying.remote_name(&topic.name)?.into())));
        self.topics = catalog.topics(&ctx).filter_map(chosen).collect();
        let mut before = std::mem::take(&mut self.lanes);
        for (topic, _) in self.topics.values() {
            for (index, placement) in (0..).zip(topic.partitions.iter()) {
                let lane = before.remove(&placement.partition).unwrap_or(CopiedPartition {
                    address: Address { topic: topic.id, index },
                    shard: placement.shard,
                    next: Offset(0),
                    until: Offset(u64::MAX),
                    epoch: LeaderEpoch(i32::MAX),
                    start: Offset(0),
                    end: Offset(0),
                    missed_to: None,
                    state: LaneState::Stalled(0),
                    high: Offset(0),
                    goal: None,
                    level_us: self.polled_us,
                    problem: None,
                });
                self.lanes.insert(placement.partition, CopiedPartition { shard: placement.shard, ..lane });
            }
        }
        // Refusals may still arrive for the lanes that have just gone.
        let mut common = self.link.common.lock();
        common.lane_count_max = common.lane_count_max.max(self.lanes.len() + before.len());
        drop(common);
        let advice = "no topic here matches the link; check its patterns, and its user's right to read";
        let mut names = self.copying.topics.iter().map(|pair| &pair.local);
        let missing = names.find(|name| !name.contains('*') && catalog.by_name(&ctx, name).is_none());
        let blocker = missing.map(|name| format!("topic {name}: {MISSING_TOPIC}"));
        self.link.block("no topic", blocker.or_else(|| self.topics.is_empty().then(|| advice.to_owned())));
    }

    /// Learns the end of each partition, if that is due. A lane without an answer keeps its old evidence.
    async fn poll_ends(&mut self, began_us: u64) {
        if self.polled_us.is_some_and(|last_us| began_us < last_us + self.lanes.len() as u64 * POLL_US_PER_LANE) {
            return;
        }
        self.polled_us = Some(began_us);
        let mut partitions = Vec::from_iter(self.lanes.iter().map(|(id, lane)| (lane.shard, *id)));
        partitions.sort_unstable();
        for partitions in partitions.chunk_by(|one, next| one.0 == next.0) {
            let highs = high_offsets(&self.link, partitions).await;
            for (_, id) in partitions {
                let Some(lane) = self.lanes.get_mut(id) else { continue };
                match highs.get(id) {
                    Some(high) => lane.track_poll(*high, began_us),
                    // The next read finds the reason, and reports it.
                    None if lane.state == LaneState::Level => lane.stall(began_us, None),
                    None => {}
                }
            }
        }
    }

    /// Asks for the positions of the stalled lanes whose time has come.
    async fn prepare(&mut self) -> Result<(), Halt> {
        let now_us = self.link.now().mono_us;
        let mut due: Vec<TopicId> =
            self.lanes.values().filter(|lane| lane.may_retry(now_us)).map(|lane| lane.address.topic).collect();
        due.sort_unstable();
        due.dedup();
        while !due.is_empty() {
            let mut offers = Vec::new();
            let mut partition_count = 0;
            while let Some((topic, target)) =
                due.pop_if(|_| partition_count < OFFERED_MAX).and_then(|id| self.topics.get(&id))
            {
                partition_count += topic.partitions.len();
                offers.push(offer(topic, target));
            }
            let ids: Vec<TopicId> = offers.iter().map(|offer| offer.source).collect();
            let rows = match self.link.call(Call::Prepare(offers)).await? {
                Response::Prepared(rows) if rows.len() == ids.len() => rows,
                _ => return Err(Halt::unfitting()),
            };
            // Every earlier call has its answer now, so no refusal of the old positions can follow.
            self.track_events();
            let mut unplaced = Vec::new();
            for (id, row) in ids.into_iter().zip(rows) {
                unplaced.extend(self.place(id, row, now_us)?);
            }
            unplaced.sort_unstable();
            let by_shard = unplaced.chunk_by(|one, next| one.0 == next.0);
            for partitions in by_shard.flat_map(|all| all.chunks(ANCESTRIES_MAX)) {
                self.resume(partitions).await?;
            }
        }
        Ok(())
    }

    /// Returns the partitions whose positions depend on their histories.
    fn place(&mut self, id: TopicId, row: Prepared, asked_us: u64) -> Result<Vec<(ShardId, PartitionId)>, Halt> {
        let mut unplaced = Vec::new();
        let Some((topic, _)) = self.topics.get(&id) else { return Ok(unplaced) };
        for (index, placement) in topic.partitions.iter().enumerate() {
            let Some(lane) = self.lanes.get_mut(&placement.partition).filter(|lane| lane.may_retry(asked_us)) else {
                continue;
            };
            match &row {
                Prepared::Refused(why) => lane.stall(self.link.now().mono_us, Some(harmless(why.clone()))),
                Prepared::Positions(_) if self.link.has_histories() => unplaced.push((lane.shard, placement.partition)),
                Prepared::Positions(positions) => {
                    (lane.next, lane.state) = (*positions.get(index).ok_or_else(Halt::unfitting)?, LaneState::Due);
                    lane.track_position();
                    self.turns.push_back(placement.partition);
                }
            }
        }
        Ok(unplaced)
    }

    /// Finds the positions of one shard's partitions. A shard that does not answer stalls only those.
    async fn resume(&mut self, partitions: &[(ShardId, PartitionId)]) -> Result<(), Halt> {
        let (mut found, why) = match ancestries(&self.link, partitions.to_vec()).await {
            Err(Halt::Reconnect(why) | Halt::Fault(why)) => (BTreeMap::new(), why),
            found => (found?, "the partition is gone, or the link's user may not read the topic".to_owned()),
        };
        let mut ids = BTreeMap::new();
        let mut logs = Vec::new();
        let mut legacy_ends = BTreeMap::new();
        for (_, id) in partitions {
            let Some(lane) = self.lanes.get_mut(id) else { continue };
            let Some((ancestry, end)) = found.remove(id) else {
                lane.stall(self.link.now().mono_us, Some(why.clone()));
                continue;
            };
            lane.epoch = ancestry.epoch;
            ids.insert(lane.address, *id);
            legacy_ends.insert(lane.address, ancestry.starts.first().map_or(end, |first| first.offset));
            logs.push(SourceLog { address: lane.address, ancestry: ancestry.encode(), end });
        }
        // The target forgets a divergence when it moves to the new history. For an empty source it changes nothing,
        // so this first call finds the divergences while a crash would still repeat them.
        let dry_run = logs.iter().map(|log| SourceLog { end: Offset(0), ..log.clone() }).collect();
        let previews = self.call_resume(dry_run, &ids).await?;
        for (address, preview) in previews.iter().filter(|(_, preview)| preview.has_diverged) {
            let (topic, _) = self.topics.get(&address.topic).ok_or_else(Halt::unfitting)?;
            let offset = preview.position.offset;
            let is_in_legacy_prefix = offset > Offset(0) && legacy_ends.get(address).is_some_and(|end| offset <= *end);
            let detail = if is_in_legacy_prefix {
                format!(
                    "the source was restored, cloned or promoted; the target keeps the records that this source lacks, \
                     and gets those from offset {offset} on. Format 4 has written the earlier ones, so only their \
                     offsets were compared: the target lacks any that the source has written since its restore. To \
                     get those, copy into another topic"
                )
            } else {
                format!(
                    "the source was restored, cloned or promoted at offset {offset}; the target keeps the records \
                     that this source lacks, and gets the new ones too"
                )
            };
            self.link.common.lock().unrecorded.push(divergence(&topic.name, address.index, offset, detail));
        }
        self.link.record_incidents().await?;
        logs.retain(|log| previews.contains_key(&log.address));
        for (address, resumed) in self.call_resume(logs, &ids).await? {
            let id = ids.remove(&address).ok_or_else(Halt::unfitting)?;
            let lane = self.lanes.get_mut(&id).ok_or_else(Halt::unfitting)?;
            (lane.next, lane.until, lane.state) = (resumed.position.offset, resumed.until, LaneState::Due);
            lane.track_position();
            self.turns.push_back(id);
        }
        Ok(())
    }

    /// Stalls the lanes that the target refuses, and returns the positions of the others.
    async fn call_resume(
        &mut self,
        logs: Vec<SourceLog>,
        ids: &BTreeMap<Address, PartitionId>,
    ) -> Result<BTreeMap<Address, Resumed>, Halt> {
        let (resumed, stalls) = match self.link.call(Call::Resume(logs)).await? {
            Response::Resumed { resumed, stalls } if resumed.len() <= ids.len() => (resumed, stalls),
            _ => return Err(Halt::unfitting()),
        };
        for Stall { address, why } in stalls {
            let lane = ids.get(&address).and_then(|id| self.lanes.get_mut(id)).ok_or_else(Halt::unfitting)?;
            lane.stall(self.link.now().mono_us, why.map(harmless));
        }
        Ok(resumed.into_iter().collect())
    }

    /// Reads the next partitions in turn, each once.
    async fn send_wave(&mut self, bundle: &mut Bundle) -> Result<(), Halt> {
        let mut wave: Vec<PartitionId> = self.turns.drain(..READS_MAX.min(self.turns.len())).collect();
        wave.sort_unstable();
        wave.dedup();
        let mut reads = Vec::new();
        for &partition in &wave {
            if let Some(lane) = self.lanes.get(&partition).filter(|lane| lane.state == LaneState::Due) {
                let bytes_max = if lane.problem.is_some() { 1 } else { bundle::read_bytes_max(wave.len()) };
                let from = lane.next.max(lane.start);
                let isolation = Isolation::Committed;
                let watch = Some(partition.0);
                let read = Read { partition, from, bytes_max, isolation, leader_epoch: None, watch };
                reads.push((partition, self.link.ask(lane.shard, Command::Read(read))));
            }
        }
        for (id, read) in reads {
            let Reply::Read(read) = read.await else { return Err(Halt::unfitting()) };
            if let Some(range) = self.take_read(id, read) {
                bundle.add(&self.link, range).await?;
            }
        }
        self.link.record_incidents().await
    }

    fn take_read(&mut self, id: PartitionId, read: Result<ReadReply, ReadError>) -> Option<BatchRange> {
        let lane = self.lanes.get_mut(&id)?;
        let now_us = self.link.now().mono_us;
        let name = &self.topics.get(&lane.address.topic)?.0.name;
        let ReadReply { mut chunks, mut next, start, stable, .. } = match read {
            Ok(read) => read,
            Err(ReadError::OutOfRange { start, .. }) if start > lane.next.max(lane.start) => {
                lane.start = start;
                self.turns.push_back(id);
                return None;
            }
            Err(error) => {
                let why = bundle::unreadable(name, lane.address, &error);
                if let ReadError::OutOfRange { .. } = error {
                    self.link.common.lock().unrecorded.push(divergence(
                        name,
                        lane.address.index,
                        lane.next,
                        why.clone(),
                    ));
                }
                lane.stall(now_us, Some(why));
                return None;
            }
        };
        if bundle::has_later_epoch(&chunks, lane.epoch) {
            lane.until = lane.next;
        }
        // No batch spans two histories, because each has its own leader epoch.
        let has_ended_history = next > lane.until;
        if has_ended_history {
            next = lane.until.max(lane.next);
            let within = bundle::batches(&chunks).flatten().filter(|(header, _)| header.base_offset < next);
            chunks = within.map(|(_, batch)| batch).collect();
        }
        let from = std::mem::replace(&mut lane.next, next);
        // The records that a new source has lost before its first read were never the link's to carry.
        let counted_to = lane.missed_to.unwrap_or(if from == Offset(0) { lane.start } else { from }).max(from);
        if counted_to < lane.start {
            self.link.miss(name, lane.address.index, id, counted_to..lane.start);
        }
        lane.missed_to = Some(lane.start);
        lane.end = stable;
        if lane.problem.is_some() && next > from {
            // The next position tells whether the target has taken this one batch. Until then the batch counts as lag.
            (lane.state, lane.next) = (LaneState::Stalled(0), from);
        } else if has_ended_history {
            lane.state = LaneState::Stalled(0);
            self.has_ended_history = true;
        } else if next >= stable {
            (lane.state, lane.problem) = (LaneState::Level, None);
        } else {
            self.turns.push_back(id);
        }
        let chunks = forwarded(chunks, self.receiver, self.copying.hops_max);
        (next > from).then_some(BatchRange { address: lane.address, from, next, start, chunks })
    }

    /// Publishes the backlog and the troubles, and notes the time for which everything has left.
    fn measure(&self) {
        let catalog = self.link.catalog();
        let namespace = self.link.ctx().namespace;
        let now_us = self.link.now().mono_us;
        let name = |lane: &CopiedPartition| self.topics.get(&lane.address.topic).map_or("", |(topic, _)| &*topic.name);
        let behind = || self.lanes.iter().filter(|(_, lane)| lane.state != LaneState::Level || lane.goal.is_some());
        let lags = behind().map(|(id, lane)| {
            (name(lane), catalog.offsets_between(namespace, *id, lane.next.max(lane.start), lane.end.max(lane.high)))
        });
        let backlog = Backlog { part_count: self.topics.len() as u64, ..Backlog::of(lags) };
        let level_us = self.lanes.values().map(|lane| lane.level_us).fold(self.polled_us, Option::min);
        let mut troubled = behind().filter_map(|(_, lane)| Some((lane, &lane.problem.as_ref()?.0)));
        let blocker = troubled.next().map(|(lane, why)| match troubled.count() {
            0 => format!("the copy of {}/{} waits: {why}", name(lane), lane.address.index),
            more => {
                format!("the copies of {}/{} and {more} more partitions wait: {why}", name(lane), lane.address.index)
            }
        });
        self.link.block("stalled partitions", blocker);
        let held = self.lanes.values().find(|lane| lane.is_held(now_us)).map(|lane| {
            let partition = partition_name(name(lane), lane.address.index);
            format!("an open transaction holds {partition} at offset {}; commit or abort it", lane.next)
        });
        self.link.block("an open transaction", held);
        let mut common = self.link.common.lock();
        common.backlog = Some(backlog);
        common.exchange.end_round(level_us);
    }
}

impl CopiedPartition {
    fn track_poll(&mut self, high: Offset, began_us: u64) {
        // The target may have refused the records before a stalled lane's `next`.
        let is_placed = !matches!(self.state, LaneState::Stalled(_));
        self.high = high;
        for (end, at_us) in self.goal.take().into_iter().chain([(high, began_us)]) {
            if is_placed && self.next >= end {
                self.level_us = Some(at_us);
            } else {
                self.goal.get_or_insert((end, at_us));
            }
        }
    }

    /// True if the lane has sent every committed record, and older records than a usual transaction's still wait.
    fn is_held(&self, now_us: u64) -> bool {
        let is_overdue = |(end, at_us): (Offset, u64)| self.next < end && at_us + TRANSACTION_US_MAX < now_us;
        self.state == LaneState::Level && self.goal.is_some_and(is_overdue)
    }

    fn may_retry(&self, now_us: u64) -> bool {
        matches!(self.state, LaneState::Stalled(due_us) if due_us <= now_us)
    }

    /// A refusal without a reason never shortens the pause of a refusal with one.
    fn stall(&mut self, now_us: u64, why: Option<String>) {
        match why {
            Some(why) => {
                self.state = LaneState::Stalled(now_us + RETRY_MS * 1000);
                self.problem = Some((why, None));
            }
            None if matches!(self.state, LaneState::Stalled(_)) => {}
            None => self.state = LaneState::Stalled(0),
        }
    }

    /// Ends the trouble if the position has moved since the stall.
    fn track_position(&mut self) {
        self.problem = self.problem.take().and_then(|(why, stuck_at)| {
            stuck_at.is_none_or(|stuck_at| stuck_at == self.next).then_some((why, Some(self.next)))
        });
    }
}

/// The ends of one shard's partitions, without those about which the shard does not answer.
async fn high_offsets(link: &LinkTask, partitions: &[(ShardId, PartitionId)]) -> BTreeMap<PartitionId, Offset> {
    if link.catalog().format().allows(Format::V5) {
        let found = extents(link, partitions.to_vec()).await.unwrap_or_default();
        return found.into_iter().map(|(id, extent)| (id, extent.high)).collect();
    }
    let locate = |&(shard, partition): &(ShardId, PartitionId)| {
        let locate = Locate { partition, by: LocateBy::End, isolation: Isolation::High, leader_epoch: None };
        (partition, link.ask(shard, Command::Locate(locate)))
    };
    let mut highs = BTreeMap::new();
    for partitions in partitions.chunks(ANCESTRIES_MAX) {
        for (id, asked) in Vec::from_iter(partitions.iter().map(locate)) {
            if let Reply::Located(Ok(located)) = asked.await {
                highs.extend(located.offset.map(|high| (id, high)));
            }
        }
    }
    highs
}

/// Each connection finds the divergence again until the source grows. The offset makes those repeats one incident.
fn divergence(topic: &str, index: u32, Offset(offset): Offset, detail: String) -> Incident {
    Incident {
        offsets: Some(offset..offset),
        ..Incident::new(IncidentKind::Diverged, partition_name(topic, index), detail)
    }
}

fn offer(topic: &Topic, target: &Arc<str>) -> Offer {
    let settings = &topic.settings;
    // The target's broker has other defaults, so an inherited value becomes the target's own.
    let carried = settings.in_force().filter(|(name, _)| CARRIED_SETTINGS.contains(name));
    Offer {
        source: topic.id,
        target: target.clone(),
        partition_count: topic.partitions.len() as u32,
        retention_ms: settings.retention_ms,
        retention_bytes: settings.retention_bytes,
        batch_bytes_max: settings.batch_bytes_max,
        compaction: settings.compaction,
        is_queue: settings.is_queue,
        stored: carried.map(|(name, value)| (name.into(), value.into())).collect(),
    }
}

/// Leaves out the batches that began at the receiver, or that have crossed enough links.
fn forwarded(chunks: Vec<Bytes>, receiver: SiteTag, hops_max: u8) -> Vec<Bytes> {
    let crosses = |header: &Header| provenance::may_forward(header, receiver, hops_max);
    if bundle::batches(&chunks).flatten().all(|(header, _)| crosses(&header)) {
        return chunks;
    }
    bundle::batches(&chunks).flatten().filter(|(header, _)| crosses(header)).map(|(_, batch)| batch).collect()
}
