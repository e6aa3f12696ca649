// SPDX-License-Identifier: Apache-2.0
//! Compacted and ordinary topics on a faulty disk.
//!
//! Owns: running a plan (`plan.rs`) of producers, readers, setting changes and faults directly against the shards.
//! `judge.rs` checks the results.
//! Must not know: wire protocols, how or when compaction runs.
//!
//! A run creates topics and executes its operations, with random crashes. It then heals the disk, retries open
//! requests, may force full compaction, and crashes once more. After the compaction deadline, it reads and checks
//! everything.

mod batches;
mod judge;
mod plan;

use super::drive::{Checked, Drive, SETTLE_US_MAX, play};
use super::fault_steps::Fault;
use super::run::{Outcome, Setup};
use crate::actors::outbox::{Outbox, PendingBatch};
use crate::history::{History, Op};
use crate::process::Output;
use crate::rng::scatter;
use crate::value;
use crate::world::{Death, World};
use batches::{Content, ReadBatch};
use judge::{Judge, Pending as PendingRead};
use kernel::Ctx;
use kernel::api::command::{
    AlterTopic, Command, Compaction, DeclareTopic, Isolation, Locate, LocateBy, Origin, Publish, Read, TopicSettings,
    Trim,
};
use kernel::api::error::{AlterError, DeclareError, PublishError, ReadError, TrimError};
use kernel::api::reply::{Published, ReadReply, Reply};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use model::batch::{Numbering, sequence_plus};
use model::compression::Compression;
use model::{ConnectionId, NamespaceId, Offset, PartitionId, ProducerEpoch, ProducerId, RequestId, ShardId, TopicId};
use plan::{CleanupPolicy, Options, Step};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let (options, plan) = plan::draw(setup.seed, setup.shard_count);
    play(setup, &options, plan, Run::new(setup, &options), |run, plan| {
        run.start()?;
        run.carry_out(plan)?;
        run.finish()
    })
}

#[derive(Clone, Debug)]
enum Pending {
    Publish { producer: usize, partition: PartitionId, op: Op },
    Repeat { op: Op, base: u64 },
    InitProducer { producer: usize },
    Read(PendingRead),
    Trim { asked: PendingRead },
    Declare { id: TopicId },
    Alter,
    Direct,
}

#[derive(Default)]
struct Producer {
    numbered: bool,
    identity: Option<(ProducerId, ProducerEpoch)>,
    asking: bool,
    next_number: u64,
    boxes: BTreeMap<PartitionId, Outbox>,
}

struct KnownTopic {
    id: TopicId,
    acked: bool,
    /// All cleanup settings that may have applied, in order.
    keeps: Vec<CleanupPolicy>,
    partitions: Vec<Placement>,
}

struct Run<'a> {
    world: World,
    options: &'a Options,
    judge: Judge,
    producers: Vec<Producer>,
    /// Indexed by the topic's number in the plan.
    topics: BTreeMap<u32, KnownTopic>,
    partitions: BTreeMap<PartitionId, (Placement, u32)>,
    asked: BTreeMap<RequestId, Pending>,
    answer: Option<Reply>,
    next_request_id: u64,
    next_op: Op,
    /// The last reported start and high watermark, for choosing read offsets.
    seen: BTreeMap<PartitionId, (u64, u64)>,
}

/// Time allowed for due compactions to finish, one partition after another, on a healed disk.
const SLACK_MS: u64 = 20_000;
/// The final settings, which make every record eligible for compaction.
const FULL_COMPACTION: Compaction =
    Compaction { lag_ms_min: 0, lag_ms_max: 100, tail_ms_max: 100, tombstone_ms: 100, dirty_permille_min: 500 };

impl<'a> Run<'a> {
    fn new(setup: &Setup, options: &'a Options) -> Run<'a> {
        let around = &options.around;
        let mut world = World::new(setup.seed, around.settings.clone(), around.knobs.clone());
        world.storm_one_in = around.storm_one_in;
        world.rival_at_death = around.odds.swarm.has(Fault::Rival);
        let producers = (0..around.producers)
            .map(|index| Producer {
                numbered: scatter(setup.seed ^ u64::from(index) << 32) % 100 < around.numbered_percent,
                next_number: value::first_of_client(index),
                ..Producer::default()
            })
            .collect();
        Run {
            world,
            options,
            judge: Judge::default(),
            producers,
            topics: BTreeMap::new(),
            partitions: BTreeMap::new(),
            asked: BTreeMap::new(),
            answer: None,
            next_request_id: 1,
            next_op: 1,
            seen: BTreeMap::new(),
        }
    }

    fn send_all(&mut self) -> bool {
        let now_us = self.world.clock.us();
        let mut any = false;
        for producer in 0..self.producers.len() {
            let partitions: Vec<PartitionId> = self.producers[producer].boxes.keys().copied().collect();
            for partition in partitions {
                while let Some(pending_batch) = self.producers[producer]
                    .boxes
                    .get_mut(&partition)
                    .and_then(|outbox| outbox.next_batch(now_us))
                    .cloned()
                {
                    let asked = Pending::Publish { producer, partition, op: pending_batch.op };
                    self.submit_batch(producer, partition, &pending_batch, asked);
                    any = true;
                }
            }
        }
        any
    }

    fn submit_batch(&mut self, producer: usize, partition: PartitionId, pending_batch: &PendingBatch, asked: Pending) {
        let Some((placement, _)) = self.partitions.get(&partition).copied() else { return };
        let batch = pending_batch.batch.clone();
        // Claim keys even for keyless records. Such records can predate compaction, which must remove them.
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin: Origin::VERBATIM,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        self.ask(ConnectionId(10 + producer as u64), placement.shard, asked, Command::Publish(publish));
    }

    fn ask(&mut self, connection: ConnectionId, shard: ShardId, asked: Pending, command: Command) {
        let request_id = RequestId(self.next_request_id);
        self.next_request_id += 1;
        self.asked.insert(request_id, asked);
        self.world.submit(shard, &ctx(connection), request_id, command);
    }

    // Operations.

    fn carry(&mut self, step: Step) -> Checked {
        match step {
            Step::Declare { topic, partitions, id, keeps } => self.declare(topic, partitions, id, keeps),
            Step::Alter { topic, keeps } => {
                self.alter(topic, keeps);
            }
            Step::Publish { producer, topic, partition, records, bytes, salt, compression, bare } => {
                let compression = Compression::from_number(compression).unwrap_or(Compression::None);
                self.publish(producer as usize, topic, partition, (records, bytes, salt), compression, bare)?;
            }
            Step::Repeat { producer, topic, partition } => {
                let Some(placement) = self.place(topic, partition) else { return Ok(()) };
                let outbox = self.producers[producer as usize].boxes.get(&placement.partition);
                let Some(pending_batch) = outbox.and_then(Outbox::repeatable).cloned() else { return Ok(()) };
                let Some(base) = pending_batch.base else { return Ok(()) };
                let asked = Pending::Repeat { op: pending_batch.op, base };
                self.submit_batch(producer as usize, placement.partition, &pending_batch, asked);
            }
            Step::Read { topic, partition, percent, bytes_max } => {
                let Some(placement) = self.place(topic, partition) else { return Ok(()) };
                let from = self.between(placement.partition, percent);
                let asked = self.judge.asks(placement.partition, from);
                self.ask(ADMIN, placement.shard, Pending::Read(asked), read(placement.partition, from, bytes_max));
            }
            Step::Trim { topic, partition, percent } => {
                let Some(placement) = self.place(topic, partition) else { return Ok(()) };
                let before = self.between(placement.partition, percent);
                let asked = self.judge.asks(placement.partition, before);
                self.judge.trims(placement.partition, before);
                let trim = Trim { partition: placement.partition, before: Some(Offset(before)) };
                self.ask(ADMIN, placement.shard, Pending::Trim { asked }, Command::Trim(trim));
            }
            Step::Checkpoint => self.world.process().request_checkpoint(),
            Step::Fault(fault) => self.inject(fault)?,
        }
        Ok(())
    }

    fn declare(&mut self, topic: u32, partition_count: u32, id: u64, keeps: CleanupPolicy) {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&id.to_be_bytes());
        bytes[8..].copy_from_slice(&scatter(id).to_be_bytes());
        let id = TopicId::from_random(bytes);
        let known = KnownTopic { id, acked: false, keeps: vec![keeps], partitions: Vec::new() };
        self.topics.insert(topic, known);
        let name: Arc<str> = format!("topic-{topic}").into();
        let settings = settings(keeps);
        let declare = DeclareTopic { topic: id, name, partition_count, settings, validate_only: false };
        self.ask(ADMIN, ShardId::META, Pending::Declare { id }, Command::DeclareTopic(declare));
    }

    /// Returns whether the request was sent.
    fn alter(&mut self, topic: u32, keeps: CleanupPolicy) -> bool {
        let Some(seen) = self.learn(topic) else { return false };
        for placement in seen.partitions.iter() {
            self.judge.keeps(placement.partition, &keeps);
        }
        if let Some(known) = self.topics.get_mut(&topic) {
            known.keeps.push(keeps);
        }
        let partition_count = seen.partitions.len() as u32;
        let alter = AlterTopic {
            topic: seen.id,
            seen: seen.settings.clone(),
            seen_partition_count: partition_count,
            settings: settings(keeps),
            partition_count,
            validate_only: false,
        };
        self.ask(ADMIN, ShardId::META, Pending::Alter, Command::AlterTopic(alter));
        true
    }

    /// Looks up a topic in the catalog and records its partitions.
    fn learn(&mut self, topic: u32) -> Option<Topic> {
        let id = self.topics.get(&topic)?.id;
        let shown = self.world.process().catalog().by_id(&ctx(ADMIN), id)?.clone();
        let known = self.topics.get_mut(&topic)?;
        if known.partitions.is_empty() {
            known.partitions = shown.partitions.to_vec();
            for placement in shown.partitions.iter() {
                self.partitions.insert(placement.partition, (*placement, topic));
                for keeps in &known.keeps {
                    self.judge.keeps(placement.partition, keeps);
                }
            }
        }
        Some(Topic::clone(&shown))
    }

    fn place(&mut self, topic: u32, partition: u32) -> Option<Placement> {
        self.learn(topic)?;
        let partitions = &self.topics.get(&topic)?.partitions;
        partitions.get(partition as usize % partitions.len().max(1)).copied()
    }

    fn between(&self, partition: PartitionId, percent: u32) -> u64 {
        let (start, high) = self.seen.get(&partition).copied().unwrap_or((0, 0));
        start + high.saturating_sub(start) * u64::from(percent) / 100
    }

    fn publish(
        &mut self,
        producer: usize,
        topic: u32,
        partition: u32,
        (records, bytes, salt): (u32, u32, u64),
        compression: Compression,
        bare: Option<u32>,
    ) -> Checked {
        let Some(Placement { partition, .. }) = self.place(topic, partition) else { return Ok(()) };
        let now = self.world.clock.now();
        if self.producers[producer].numbered && self.producers[producer].identity.is_none() {
            if !std::mem::replace(&mut self.producers[producer].asking, true) {
                let asked = Pending::InitProducer { producer };
                self.ask(ConnectionId(10 + producer as u64), ShardId::META, asked, Command::InitProducer);
            }
            return Ok(());
        }
        let op = self.next_op;
        self.next_op += 1;
        let state = &mut self.producers[producer];
        let first = state.next_number;
        state.next_number += u64::from(records);
        let outbox = state.boxes.entry(partition).or_default();
        outbox.numbered = state.numbered;
        let numbering = match state.identity {
            Some((producer_id, producer_epoch)) if state.numbered => {
                Numbering { producer_id, producer_epoch, base_sequence: outbox.next_sequence }
            }
            _ => Numbering::NONE,
        };
        outbox.next_sequence = sequence_plus(outbox.next_sequence, records as i32);
        let timestamp_ms = now.wall_ms as i64 - (scatter(first) % 30) as i64;
        let contents: Vec<Content> = (0..records)
            .map(|index| {
                let chance = scatter(salt.wrapping_add(u64::from(index)));
                let key = (bare != Some(index)).then_some(chance % self.options.keys);
                let tombstone = (chance >> 32) % 100 < self.options.tombstone_percent;
                Content {
                    number: first + u64::from(index),
                    key,
                    value_bytes: (!tombstone || key.is_none()).then_some(bytes),
                    timestamp_ms: timestamp_ms + i64::from(index % 3),
                }
            })
            .collect();
        let batch = batches::build(&contents, numbering, compression).map_err(|error| error.to_string())?;
        let compression = batch.header().compression().unwrap_or(Compression::None);
        self.world.sightings.saw_if(compression != Compression::None, "compressed batch");
        self.judge.sends(partition, &contents, numbering, compression, now.wall_ms);
        outbox.push(PendingBatch { op, first, count: records, batch, tries: 0, in_flight: false, base: None });
        Ok(())
    }

    // Replies.

    fn answered(&mut self, request_id: RequestId, reply: Reply) -> Checked {
        let Some(asked) = self.asked.remove(&request_id) else {
            return Err(format!("a reply without a request: {reply:?}"));
        };
        match (asked, reply) {
            (Pending::Direct, reply) => {
                self.answer = Some(reply);
                Ok(())
            }
            (Pending::Publish { producer, partition, op }, Reply::Published(outcome)) => {
                self.published(producer, partition, op, outcome)
            }
            (Pending::Repeat { op, base }, Reply::Published(outcome)) => match outcome {
                Ok(Published { base_offset, duplicate: true, .. }) if base_offset.0 == base => {
                    self.world.sightings.saw("dedupe hit");
                    Ok(())
                }
                Err(PublishError::LogFailed | PublishError::Overloaded { .. } | PublishError::StorageFull) => Ok(()),
                other => Err(format!("the retry of send {op}, stored at {base}, returned {other:?}")),
            },
            (Pending::InitProducer { producer }, Reply::Producer(outcome)) => {
                self.producers[producer].asking = false;
                if let Ok(ready) = outcome {
                    self.producers[producer].identity = Some((ready.id, ready.epoch));
                }
                Ok(())
            }
            (Pending::Read(asked), Reply::Read(outcome)) => match outcome {
                Ok(read) => self.was_read(&asked, &read).map(|_| ()),
                Err(ReadError::OutOfRange { start, high }) => {
                    self.track_marks(&asked, start.0, high.0)?;
                    if (start.0..=high.0).contains(&asked.from) {
                        return Err(format!("{asked:?} was reported outside the range {start}..={high}"));
                    }
                    Ok(())
                }
                Err(ReadError::Storage) => Ok(()),
                Err(ReadError::NotOwner) if self.world.may_have_failed_arrival() => Ok(()),
                Err(ReadError::NotFound) if self.not_made(asked.partition) => Ok(()),
                Err(error) => Err(format!("{asked:?} was refused: {error:?}")),
            },
            (Pending::Trim { asked }, Reply::Trimmed(outcome)) => match outcome {
                Ok(trimmed) if trimmed.start.0 >= asked.from => {
                    self.world.sightings.saw("trim");
                    let seen = self.seen.entry(asked.partition).or_default();
                    seen.0 = seen.0.max(trimmed.start.0);
                    seen.1 = seen.1.max(trimmed.start.0);
                    Ok(())
                }
                Err(TrimError::LogFailed) => Ok(()),
                Err(TrimError::NotOwner) if self.world.may_have_failed_arrival() => Ok(()),
                Err(TrimError::NotFound) if self.not_made(asked.partition) => Ok(()),
                other => Err(format!("the trim of {asked:?} was answered {other:?}")),
            },
            (Pending::Declare { id }, Reply::Declared(outcome)) => match outcome {
                Ok(_) => {
                    self.topics.values_mut().filter(|known| known.id == id).for_each(|known| known.acked = true);
                    Ok(())
                }
                Err(DeclareError::Overloaded { .. } | DeclareError::StorageFull | DeclareError::LogFailed) => Ok(()),
                Err(error) => Err(format!("cannot create a topic: {error:?}")),
            },
            (Pending::Alter, Reply::Altered(outcome)) => match outcome {
                Ok(_) => {
                    self.world.sightings.saw("topic altered");
                    Ok(())
                }
                Err(AlterError::Changed | AlterError::Overloaded { .. }) => Ok(()),
                Err(AlterError::StorageFull | AlterError::LogFailed) => Ok(()),
                Err(error) => Err(format!("a topic cannot be altered: {error:?}")),
            },
            (asked, reply) => Err(format!("{asked:?} was answered with {reply:?}")),
        }
    }

    /// Whether the creation of the partition's topic was never acknowledged.
    fn not_made(&self, partition: PartitionId) -> bool {
        let topic = self.partitions.get(&partition).and_then(|(_, topic)| self.topics.get(topic));
        topic.is_none_or(|topic| !topic.acked)
    }

    fn published(
        &mut self,
        producer: usize,
        partition: PartitionId,
        op: Op,
        outcome: Result<Published, PublishError>,
    ) -> Checked {
        let now_us = self.world.clock.us();
        let not_made = self.not_made(partition);
        let Some(outbox) = self.producers[producer].boxes.get_mut(&partition) else { return Ok(()) };
        let Some(pending_batch) = outbox.pending_batch(op).cloned() else {
            return Err(format!("send {op} was answered twice: {outcome:?}"));
        };
        let front = outbox.is_front(op);
        let numbered = outbox.numbered;
        match outcome {
            Ok(published) => {
                if published.duplicate && pending_batch.tries == 1 {
                    return Err(format!("the first attempt of send {op} was reported as a duplicate: {published:?}"));
                }
                self.world.sightings.saw_if(published.duplicate, "dedupe hit");
                let base = published.base_offset.0;
                outbox.acked(op, base);
                let seen = self.seen.entry(partition).or_default();
                seen.1 = seen.1.max(base + u64::from(pending_batch.count));
                return self.judge.acked(partition, pending_batch.first, pending_batch.count, base);
            }
            Err(PublishError::LogFailed) => return Ok(()),
            Err(PublishError::Overloaded { retry_after_ms }) if numbered => {
                outbox.again(op, now_us + u64::from(retry_after_ms.max(1)) * 1000);
                return Ok(());
            }
            Err(PublishError::StorageFull) if numbered => {
                outbox.again(op, now_us + 20_000);
                return Ok(());
            }
            Err(PublishError::OutOfSequence { .. }) if numbered && !front => {
                outbox.again(op, now_us);
                return Ok(());
            }
            Err(PublishError::NotFound) if not_made && numbered => {
                outbox.again(op, now_us + 1_000);
                return Ok(());
            }
            Err(PublishError::NotFound) if not_made => {}
            Err(PublishError::Overloaded { .. } | PublishError::StorageFull) => {}
            Err(error) => return Err(format!("send {op} (try {}) was refused: {error:?}", pending_batch.tries)),
        }
        outbox.remove(op);
        self.judge.refused(pending_batch.first, pending_batch.count)
    }

    fn track_marks(&mut self, asked: &PendingRead, start: u64, high: u64) -> Checked {
        let seen = self.seen.entry(asked.partition).or_default();
        *seen = (seen.0.max(start), seen.1.max(high));
        self.judge.marks(asked, start, high)
    }

    fn was_read(&mut self, asked: &PendingRead, read: &ReadReply) -> Result<(u64, Vec<(u64, u64)>), String> {
        self.track_marks(asked, read.start.0, read.high.0)?;
        let mut got: Vec<ReadBatch> = Vec::new();
        for chunk in &read.chunks {
            got.extend(batches::walk(chunk, |number| self.judge.content(number))?);
        }
        let wall_ms = self.world.clock.now().wall_ms;
        let next = self.judge.read(asked, &got, read.start.0, read.high.0, wall_ms)?;
        let records = got.iter().flat_map(|got| got.records.iter().copied());
        Ok((next, records.filter(|(offset, _)| *offset >= asked.from).collect()))
    }

    // The final phase.

    fn finish(&mut self) -> Checked {
        self.world.heal();
        self.settle()?;
        let topics: Vec<u32> = self.topics.keys().copied().collect();
        if self.options.full_compaction {
            for topic in &topics {
                if self.learn(*topic).is_some_and(|topic| topic.settings.compaction.is_some()) {
                    self.alter(
                        *topic,
                        CleanupPolicy { compaction: Some(FULL_COMPACTION), retention_ms: None, retention_bytes: None },
                    );
                }
            }
            self.settle()?;
        }
        if let Some(death) = self.options.around.last_death {
            self.die(death)?;
            self.settle()?;
        }
        let mut all: Vec<Placement> = Vec::new();
        let mut wait_ms = 0;
        for topic in topics {
            let Some(shown) = self.learn(topic) else { continue };
            let compaction = shown.settings.compaction.filter(is_bounded);
            if let Some(Compaction { lag_ms_min, lag_ms_max, tail_ms_max, tombstone_ms, .. }) = compaction {
                // Allow twice the tombstone retention, which starts only after the first compaction.
                let lag_ms = if lag_ms_max == i64::MAX as u64 { 0 } else { lag_ms_max };
                wait_ms = wait_ms.max(lag_ms_min + lag_ms + tail_ms_max + 2 * tombstone_ms + SLACK_MS);
            }
            all.extend(shown.partitions.iter().copied());
        }
        self.run_for(wait_ms * 1000)?;
        self.settle()?;
        for placement in all {
            self.drain(placement)?;
        }
        self.judge.finish()?;
        self.world.track_stats();
        Ok(())
    }

    /// Waits until all requests are answered and the process is idle.
    fn settle(&mut self) -> Checked {
        self.wait(1_000, SETTLE_US_MAX, |run| {
            let sent = run.producers.iter().all(|producer| producer.boxes.values().all(Outbox::is_empty));
            let open = run.asked.len();
            let idle = run.world.idle();
            (!sent || open > 0 || !idle).then(|| format!("{open} requests are open, all sent: {sent}, idle: {idle}"))
        })
    }

    /// Sends a command and waits for its reply.
    fn direct(&mut self, placement: Placement, command: Command) -> Result<Reply, String> {
        self.answer = None;
        let what = format!("{command:?}");
        self.ask(ADMIN, placement.shard, Pending::Direct, command);
        self.await_answer(&what, |run| run.answer.take())
    }

    /// Reads a whole partition, unless the partition was never made.
    fn read_whole(&mut self, placement: Placement) -> Result<Option<Whole>, String> {
        let partition = placement.partition;
        let mut from = self.seen.get(&partition).map_or(0, |seen| seen.0);
        let mut found = Vec::new();
        loop {
            let asked = self.judge.asks(partition, from);
            match self.direct(placement, read(partition, from, 50_000))? {
                Reply::Read(Ok(read)) => {
                    let (next, records) = self.was_read(&asked, &read)?;
                    found.extend(records);
                    if next >= read.high.0 {
                        return Ok(Some(Whole { start: read.start.0, high: read.high.0, found }));
                    }
                    from = next;
                }
                Reply::Read(Err(ReadError::OutOfRange { start, .. })) if start.0 > from => {
                    found.clear();
                    from = start.0;
                }
                Reply::Read(Err(ReadError::NotFound)) if self.not_made(partition) => return Ok(None),
                other => return Err(format!("partition {partition} cannot be read from {from}: {other:?}")),
            }
        }
    }

    /// Reads a whole partition and checks timestamp lookups.
    fn drain(&mut self, placement: Placement) -> Checked {
        let partition = placement.partition;
        let Some(Whole { start, high, mut found }) = self.read_whole(placement)? else { return Ok(()) };
        let Some((_, topic)) = self.partitions.get(&partition).copied() else { return Ok(()) };
        let Some(shown) = self.learn(topic) else { return Ok(()) };
        if shown.settings.compaction.as_ref().is_some_and(is_bounded) {
            if let Some(left_over) = self.judge.left_over(partition, &found) {
                return Err(format!("{left_over} ({start}..{high}, {:?})", shown.settings.compaction));
            }
            self.world.sightings.saw_if(found.len() > 1, "each key found once");
        }
        let expires = shown.settings.retention_ms.is_some() || shown.settings.retention_bytes.is_some();
        if expires {
            return Ok(());
        }
        while let Err(why) = self.check_times(placement, &found) {
            // A compaction may have removed the expected record since the read. Only a partition that has lost a record
            // gets another attempt, so the loop ends.
            match self.read_whole(placement)? {
                Some(again) if again.found.len() < found.len() => found = again.found,
                _ => return Err(why),
            }
        }
        Ok(())
    }

    fn check_times(&mut self, placement: Placement, found: &[(u64, u64)]) -> Checked {
        let time_of = |number: &u64| self.judge.content(*number).map_or(0, |content| content.timestamp_ms);
        let times: Vec<(u64, i64)> = found.iter().map(|(offset, number)| (*offset, time_of(number))).collect();
        let Some(latest) = times.iter().map(|(_, time)| *time).max() else { return Ok(()) };
        let partition = placement.partition;
        let probe = times[scatter(partition.0) as usize % times.len()].1;
        for (by, expected) in [
            (LocateBy::Timestamp(probe), times.iter().find(|(_, time)| *time >= probe)),
            (LocateBy::Timestamp(latest + 1), None),
            (LocateBy::MaxTimestamp, times.iter().find(|(_, time)| *time == latest)),
        ] {
            let locate = Locate { partition, by, isolation: Isolation::High, leader_epoch: None };
            match self.direct(placement, Command::Locate(locate))? {
                Reply::Located(Ok(located))
                    if located.offset.map(|offset| offset.0) == expected.map(|(offset, _)| *offset)
                        && (expected.is_none() || located.timestamp_ms == expected.map(|(_, time)| *time)) => {}
                other => {
                    return Err(format!("{by:?} in partition {partition} gives {other:?}, it should be {expected:?}"));
                }
            }
        }
        Ok(())
    }
}

/// A partition's bounds, and the offset and the number of each record.
struct Whole {
    start: u64,
    high: u64,
    found: Vec<(u64, u64)>,
}

impl Drive for Run<'_> {
    type Step = Step;
    const REMOTE_CLIENTS: bool = false;

    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    /// Returns an empty history, because the judge keeps its own state.
    fn take_history(&mut self) -> History {
        for what in self.judge.take_sightings() {
            self.world.sightings.saw(what);
        }
        History::default()
    }

    fn step(&mut self, step: Step) -> Checked {
        self.carry(step)
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        for output in outputs {
            if let Output::Reply { request_id, reply, .. } = output {
                self.answered(request_id, reply)?;
            }
        }
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        Ok(self.send_all())
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        let boxes = self.producers.iter().flat_map(|producer| producer.boxes.values().filter_map(Outbox::due_us));
        boxes.filter(|due| *due > now_us).min()
    }

    fn died(&mut self, _: Death) {
        self.asked.clear();
        for producer in &mut self.producers {
            producer.asking = false;
            for outbox in producer.boxes.values_mut() {
                // The outcome of a plain producer's in-flight batches stays unknown.
                outbox.disconnected();
            }
        }
    }
}

/// Whether the settings guarantee eventual compaction, however low the dirty ratio is.
fn is_bounded(compaction: &Compaction) -> bool {
    compaction.lag_ms_max < i64::MAX as u64 || compaction.dirty_permille_min == 0
}

fn settings(keeps: CleanupPolicy) -> TopicSettings {
    let CleanupPolicy { compaction, retention_ms, retention_bytes } = keeps;
    TopicSettings { compaction, retention_ms, retention_bytes, ..TopicSettings::default() }
}

fn read(partition: PartitionId, from: u64, bytes_max: u32) -> Command {
    let isolation = Isolation::High;
    Command::Read(Read { partition, from: Offset(from), bytes_max, isolation, leader_epoch: None, watch: None })
}

const ADMIN: ConnectionId = ConnectionId(1);

fn ctx(connection: ConnectionId) -> Ctx {
    Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection }
}
