// SPDX-License-Identifier: Apache-2.0
//! Clients create topics, publish and read through ever-changing nodes, and seek out deposed owners.
//!
//! Owns: the clients, which send kernel commands to a node's router.
//! Must not know: the mishaps (`fleet/mishap.rs`).
//!
//! Every command must get a reply unless its node dies. At the end, new processes read all records from the bucket.

use super::drive::{self, Checked, Drive, Planned, judge};
use super::kernel::plan::draw_options;
use super::run::{Outcome, Setup};
use crate::actors::outbox::{Outbox, PendingBatch};
use crate::broker::Seat;
use crate::fleet::{Layout, QUIESCE_US_MAX};
use crate::history::{Event, History, Op, Producer as Sender};
use crate::process::Output;
use crate::rng::Rng;
use crate::world::{Death, World};
use crate::{records, value};
use kernel::api::command::{DeclareTopic, Isolation, Publish, Read, TopicSettings};
use kernel::api::error::{DeclareError, PublishError, ReadError};
use kernel::api::origin::Origin;
use kernel::api::reply::{Published, ReadReply};
use kernel::auth::Principal;
use kernel::catalog::Placement;
use kernel::{Command, Ctx, Reply};
use model::batch::{Batch, Numbering};
use model::{ConnectionId, NamespaceId, Offset, RequestId, ShardId, TopicId};
use std::collections::BTreeMap;

const SETTLE_US_MAX: u64 = 120_000_000;
const RETRY_US: u64 = 200_000;
const READER: u32 = 0;
/// A clock may run 5 % fast.
const HAND_OVER_US_MIN: u64 = QUIESCE_US_MAX * 9 / 10;

/// `pick` chooses the partition, and wraps around.
#[derive(Clone, Copy, Debug)]
enum Step {
    Declare,
    /// Sends one record to every process that holds the shard, without a retry.
    Send {
        pick: usize,
        bytes: usize,
    },
    /// Hands one record to the partition's idempotent producer.
    Produce {
        pick: usize,
        bytes: usize,
    },
    Read {
        pick: usize,
        back: u64,
    },
}

/// The purpose of an open command. `at` is the index of a partition.
#[derive(Clone, Copy, Debug)]
enum Errand {
    Enrol,
    Declare { topic: u8 },
    Send { op: Op, sent_us: u64 },
    Produce { at: usize, op: Op },
    Read { at: usize, op: Op, from: u64 },
}

struct Partition {
    placement: Placement,
    outbox: Outbox,
    /// The idempotent producer's session.
    session: Option<ConnectionId>,
    /// The end of the last read, and the high watermark in its reply.
    read_to: u64,
    high: u64,
}

struct Run {
    world: World,
    rng: Rng,
    history: History,
    shard_count: u32,
    /// The process of each session, by connection.
    sessions: Vec<Seat>,
    open: BTreeMap<RequestId, (ConnectionId, Errand)>,
    request_id: u64,
    /// The errands for the meta shard that await their next attempt.
    chores: Vec<(u64, Errand)>,
    topic_count: u8,
    numbering: Option<Numbering>,
    partitions: Vec<Partition>,
}

/// Runs a seed. The setup must name a layout.
pub fn run(setup: &Setup) -> Outcome {
    let (mut options, _) = draw_options(setup.seed, setup.shard_count);
    options.settings.retention_check_ms = 5_000;
    let mut rng = Rng::of(setup.seed, 13);
    let declare_percent = if setup.layout == Some(Layout::Cluster) { 8 } else { 1 };
    let plan = (0..150).map(|_| {
        let pick = rng.below(1000) as usize;
        let bytes = rng.magnitude(10) as usize;
        let step = match rng.below(100) {
            _ if rng.percent(declare_percent) => Step::Declare,
            0..45 => Step::Send { pick, bytes },
            45..70 => Step::Produce { pick, bytes },
            _ => Step::Read { pick, back: rng.magnitude(4) },
        };
        Planned { gap_us: 0, step }
    });
    let run = Run {
        world: World::new(setup.seed, options.settings.clone(), options.knobs),
        rng: Rng::of(setup.seed, 14),
        history: History::default(),
        shard_count: setup.shard_count,
        sessions: Vec::new(),
        open: BTreeMap::new(),
        request_id: 0,
        chores: vec![(0, Errand::Enrol)],
        topic_count: 0,
        numbering: None,
        partitions: Vec::new(),
    };
    drive::play(setup, &options.settings, plan.collect(), run, Run::play)
}

fn ctx(connection: ConnectionId) -> Ctx {
    Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection }
}

// Commands.
impl Run {
    fn play(&mut self, plan: &[(usize, Planned<Step>)]) -> Checked {
        self.start()?;
        if self.world.fleet().options().store.ignores_conditions {
            return Ok(());
        }
        self.step(Step::Declare)?;
        self.settle()?;
        self.carry_out(plan)?;
        self.world.heal();
        self.settle()?;
        self.wait(RETRY_US, SETTLE_US_MAX, |run| run.world.fleet().find_unrest().map(Into::into))?;
        self.die(Death::Kill)?;
        self.drain()?;
        judge(&self.history, self.has_leases(), &mut self.world.sightings)
    }

    fn has_leases(&self) -> bool {
        self.world.fleet().options().has_leases
    }

    fn record(&mut self, event: Event) {
        self.history.push(self.world.clock.us(), event);
    }

    fn settle(&mut self) -> Checked {
        self.wait(RETRY_US, SETTLE_US_MAX, |run| {
            let mut errands =
                run.open.values().map(|(_, errand)| errand).chain(run.chores.iter().map(|(_, errand)| errand));
            let has_backlog = run.partitions.iter().any(|partition| !partition.outbox.is_empty());
            let backlog = has_backlog.then(|| "a producer has unacknowledged records".into());
            errands.next().map(|errand| format!("{errand:?} is open")).or(backlog)
        })
    }

    fn drain(&mut self) -> Checked {
        self.record(Event::Drain);
        self.partitions.iter_mut().for_each(|partition| (partition.read_to, partition.high) = (0, u64::MAX));
        self.wait(RETRY_US / 4, SETTLE_US_MAX, |run| {
            let is_behind = |at: &usize| run.partitions[*at].read_to < run.partitions[*at].high;
            let behind: Vec<usize> = (0..run.partitions.len()).filter(is_behind).collect();
            if run.open.is_empty() {
                behind.iter().for_each(|at| run.read(*at, 0));
            }
            (!behind.is_empty()).then(|| "a partition cannot be read to its end".into())
        })
    }

    /// Rivals get commands only for their own shards. A cluster gets most commands at a random node.
    fn seats_for(&mut self, shard: ShardId) -> Vec<Seat> {
        let fleet = self.world.fleet();
        let is_direct = fleet.options().layout == Layout::Rivals || self.rng.percent(30);
        let mut seats = if is_direct { fleet.owners(shard) } else { fleet.seats() };
        self.rng.shuffle(&mut seats);
        seats.truncate(if is_direct { usize::MAX } else { 1 });
        seats
    }

    fn connect(&mut self, seat: Seat) -> ConnectionId {
        self.sessions.push(seat);
        ConnectionId(self.sessions.len() as u64)
    }

    fn seat_of(&self, connection: ConnectionId) -> Seat {
        self.sessions[connection.0 as usize - 1]
    }

    fn submit(&mut self, connection: ConnectionId, shard: ShardId, errand: Errand, command: Command) {
        self.request_id += 1;
        self.open.insert(RequestId(self.request_id), (connection, errand));
        if let Some(broker) = self.world.broker(self.seat_of(connection)) {
            broker.submit(shard, &ctx(connection), RequestId(self.request_id), command);
        }
    }

    fn publish(&mut self, connection: ConnectionId, at: usize, errand: Errand, batch: Batch) {
        let Placement { partition, shard, .. } = self.partitions[at].placement;
        let origin = Origin::VERBATIM;
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: false,
            origin,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        self.submit(connection, shard, errand, Command::Publish(publish));
    }

    /// A send without a number may land at any later time, so each such send counts as a client of its own.
    fn invoke_send(&mut self, at: usize, bytes: usize, numbering: Option<Numbering>) -> PendingBatch {
        let op = self.history.next_op();
        let partition = self.partitions[at].placement.partition.0;
        let client = if numbering.is_some() { 0 } else { op as u32 };
        let first = value::first_of_client(client) + op;
        let producer = numbering.map(|own| Sender {
            id: own.producer_id.0,
            epoch: own.producer_epoch.0,
            sequence: own.base_sequence,
        });
        self.record(Event::Send { op, client, partition, first, count: 1, producer });
        let wall_ms = self.world.clock.now().wall_ms as i64;
        let batch = records::batch(first, 1, bytes, wall_ms, 0, numbering.unwrap_or(Numbering::NONE));
        PendingBatch { op, first, count: 1, batch, tries: 0, in_flight: false, base: None }
    }

    fn read(&mut self, at: usize, back: u64) {
        let Partition { placement: Placement { partition, shard, .. }, read_to, .. } = self.partitions[at];
        let from = Offset(read_to.saturating_sub(back));
        let isolation = Isolation::High;
        for seat in self.seats_for(shard) {
            let op = self.history.next_op();
            let connection = self.connect(seat);
            self.record(Event::Read { op, client: READER, partition: partition.0, from: from.0 });
            let read = Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
            self.submit(connection, shard, Errand::Read { at, op, from: from.0 }, Command::Read(read));
        }
    }

    fn do_chore(&mut self, errand: Errand) {
        let Some(seat) = self.seats_for(ShardId::META).pop() else { return self.retry(errand) };
        let command = match errand {
            Errand::Declare { topic } => Command::DeclareTopic(DeclareTopic {
                topic: TopicId([topic; 16]),
                name: format!("topic-{topic}").into(),
                partition_count: self.shard_count,
                settings: TopicSettings { retention_ms: None, ..TopicSettings::default() },
                validate_only: false,
            }),
            _ => Command::InitProducer,
        };
        let connection = self.connect(seat);
        self.submit(connection, ShardId::META, errand, command);
    }

    fn produce(&mut self, at: usize) {
        while let Some(PendingBatch { op, batch, .. }) =
            self.partitions[at].outbox.next_batch(self.world.clock.us()).cloned()
        {
            let Partition { placement, session, .. } = self.partitions[at];
            let session = session.or_else(|| self.seats_for(placement.shard).pop().map(|seat| self.connect(seat)));
            self.partitions[at].session = session;
            match session {
                Some(connection) => self.publish(connection, at, Errand::Produce { at, op }, batch),
                None => self.retry(Errand::Produce { at, op }),
            }
        }
    }

    /// Handles an errand whose outcome is unknown. The history counts an operation without an outcome as unknown.
    fn retry(&mut self, errand: Errand) {
        let due_us = self.world.clock.us() + RETRY_US;
        match errand {
            Errand::Enrol | Errand::Declare { .. } => self.chores.push((due_us, errand)),
            Errand::Produce { at, op } => {
                self.partitions[at].outbox.again(op, due_us);
                self.partitions[at].session = None;
            }
            Errand::Send { .. } | Errand::Read { .. } => {}
        }
    }
}

// Replies.
impl Run {
    fn answered(&mut self, request_id: RequestId, reply: Reply) -> Checked {
        let (connection, errand) =
            self.open.remove(&request_id).ok_or_else(|| format!("a second reply came: {reply:?}"))?;
        match (errand, reply) {
            (Errand::Enrol, Reply::Producer(Ok(ready))) => {
                self.numbering =
                    Some(Numbering { producer_id: ready.id, producer_epoch: ready.epoch, base_sequence: 0 });
            }
            (Errand::Declare { topic }, Reply::Declared(Ok(_) | Err(DeclareError::Exists))) => {
                self.declared(connection, topic)?
            }
            (_, Reply::Producer(_) | Reply::Declared(_)) => self.retry(errand),
            (_, Reply::Published(Err(PublishError::NotFound)) | Reply::Read(Err(ReadError::NotFound)))
                if self.has_leases() =>
            {
                return Err(format!("a partition of a confirmed topic is missing: {errand:?}"));
            }
            (Errand::Send { op, sent_us }, Reply::Published(outcome)) => self.sent(op, sent_us, outcome)?,
            (Errand::Produce { at, op }, Reply::Published(Ok(Published { base_offset, duplicate, .. }))) => {
                self.world.sightings.saw_if(duplicate, "dedupe hit at another owner");
                self.partitions[at].outbox.acked(op, base_offset.0);
                self.record(Event::SendOk { op, offset: base_offset.0 });
            }
            (Errand::Produce { .. }, Reply::Published(Err(_))) => self.retry(errand),
            (Errand::Read { at, op, from }, Reply::Read(outcome)) => self.was_read(at, op, from, outcome),
            (_, reply) => return Err(format!("{errand:?} was answered with {reply:?}")),
        }
        Ok(())
    }

    fn declared(&mut self, connection: ConnectionId, topic: u8) -> Checked {
        let Some(broker) = self.world.broker(self.seat_of(connection)) else { return Ok(()) };
        let found = broker.catalog().by_id(&ctx(connection), TopicId([topic; 16]));
        for placement in found.ok_or("a node confirms a topic that its catalog lacks")?.partitions.iter().copied() {
            let mut outbox = Outbox::default();
            outbox.numbered = true;
            self.partitions.push(Partition { placement, outbox, session: None, read_to: 0, high: 0 });
        }
        Ok(())
    }

    fn sent(&mut self, op: Op, sent_us: u64, outcome: Result<Published, PublishError>) -> Checked {
        // Apart from a mishap, only an expired lease, a link or the deadline of a hand-over can cause doubt.
        let is_undisturbed = !self.world.fleet().has_suffered && !self.has_leases() && self.shard_count == 1;
        match outcome {
            Ok(published) => self.record(Event::SendOk { op, offset: published.base_offset.0 }),
            Err(PublishError::LogFailed) if is_undisturbed && self.world.clock.us() < sent_us + HAND_OVER_US_MIN => {
                return Err(format!("a send is in doubt although its owner met no fault and no rival: op {op}"));
            }
            Err(PublishError::LogFailed) => self.record(Event::SendInfo { op }),
            Err(_) => self.record(Event::SendFail { op }),
        }
        Ok(())
    }

    fn was_read(&mut self, at: usize, op: Op, from: u64, outcome: Result<ReadReply, ReadError>) {
        let has_leases = self.has_leases();
        let mark = |offset: Offset| has_leases.then_some(offset.0);
        let event = match outcome {
            Ok(read) => {
                let read_to = records::track_saw(&mut self.history, self.world.clock.us(), op, from, &read.chunks);
                (self.partitions[at].read_to, self.partitions[at].high) = (read_to, read.high.0);
                Event::ReadOk { op, start: mark(read.start), high: mark(read.high) }
            }
            Err(ReadError::OutOfRange { start, high }) => {
                Event::ReadOutOfRange { op, start: mark(start), high: mark(high) }
            }
            // Without a lease, a deposed owner misses the segments that its successor has merged.
            Err(ReadError::Corrupt(_)) if has_leases => Event::ReadCorrupt { op },
            Err(_) => Event::ReadFail { op },
        };
        self.record(event);
    }
}

impl Drive for Run {
    type Step = Step;
    const REMOTE_CLIENTS: bool = true;

    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn take_history(&mut self) -> History {
        std::mem::take(&mut self.history)
    }

    fn step(&mut self, step: Step) -> Checked {
        let now_us = self.world.clock.us();
        let count = self.partitions.len();
        match step {
            Step::Declare => {
                self.topic_count += 1;
                self.chores.push((now_us, Errand::Declare { topic: self.topic_count }));
            }
            Step::Send { pick, bytes } => {
                for seat in self.seats_for(self.partitions[pick % count].placement.shard) {
                    let connection = self.connect(seat);
                    let send = self.invoke_send(pick % count, bytes, None);
                    self.publish(connection, pick % count, Errand::Send { op: send.op, sent_us: now_us }, send.batch);
                }
            }
            Step::Produce { pick, bytes } => {
                let base_sequence = self.partitions[pick % count].outbox.next_sequence;
                let numbering = self.numbering.map(|numbering| Numbering { base_sequence, ..numbering });
                let send = self.invoke_send(pick % count, bytes, numbering);
                let outbox = &mut self.partitions[pick % count].outbox;
                outbox.next_sequence += 1;
                outbox.push(send);
            }
            Step::Read { pick, back } => self.read(pick % count, back),
        }
        Ok(())
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        for output in outputs {
            match output {
                Output::Reply { request_id, reply, .. } => self.answered(request_id, reply)?,
                Output::Lost { connection, shard } => {
                    let replies =
                        self.world.broker(self.seat_of(connection)).map(|broker| broker.take_loss(connection, shard));
                    replies
                        .into_iter()
                        .flatten()
                        .try_for_each(|(request_id, reply)| self.answered(request_id, reply))?;
                }
                other => return Err(format!("no client asked for {other:?}")),
            }
        }
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        let now_us = self.world.clock.us();
        let request_id_before = self.request_id;
        let is_orphan = |_: &RequestId, (connection, _): &mut (ConnectionId, Errand)| {
            self.world.broker(self.sessions[connection.0 as usize - 1]).is_none()
        };
        for (_, (_, errand)) in self.open.extract_if(.., is_orphan).collect::<Vec<_>>() {
            self.retry(errand);
        }
        while let Some(due) = self.chores.iter().position(|(due_us, _)| *due_us <= now_us) {
            let (_, errand) = self.chores.remove(due);
            self.do_chore(errand);
        }
        (0..self.partitions.len()).for_each(|at| self.produce(at));
        Ok(self.request_id > request_id_before)
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        let producers = self.partitions.iter().filter_map(|partition| partition.outbox.due_us());
        self.chores.iter().map(|(due_us, _)| *due_us).chain(producers).filter(|due_us| *due_us > now_us).min()
    }

    fn died(&mut self, _death: Death) {}
}
