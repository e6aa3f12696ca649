// SPDX-License-Identifier: Apache-2.0
//! Queues and their clients on a faulty disk.
//!
//! Owns: running a plan (`plan.rs`) of producers, consumers and faults directly against the shards. `judge.rs` checks
//! the results.
//! Must not know: wire protocols.
//!
//! A run declares queues and executes its operations, with random crashes. It then heals the disk, disconnects all
//! clients, may crash once more, and drains and checks every queue.

mod home_shards;
mod judge;
mod plan;

use super::drive::{Checked, Drive, SETTLE_US_MAX, play};
use super::fault_steps::Fault;
use super::run::{Outcome, Setup};
use crate::history::History;
use crate::process::Output;
use crate::value;
use crate::world::{Death, World};
use bytes::Bytes;
use judge::{ClientId, Judge, ObservedDelivery};
use kernel::Ctx;
use kernel::api::command::{Command, DeclareTopic, Origin, Publish, TopicSettings};
use kernel::api::error::PublishError;
use kernel::api::queue::{
    Atomic, Bind, BindTo, Consume, Credit, DeclareExchange, DeclareQueue, Delivery, ExchangeSettings, Lease, Lifetime,
    Notice, Pool, QueueError, QueueSettings, Route, Settle, SettleAction,
};
use kernel::api::reply::Reply;
use kernel::auth::Principal;
use kernel::ledger::queue::{ConsumerId, Settings};
use kernel::routing::{Arguments, Kind};
use model::batch::{Batch, NewRecord, Numbering, Record, build};
use model::{ConnectionId, NamespaceId, RequestId, ShardId, TopicId};
use plan::{Options, PlannedLifetime, Step};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let (options, plan) = plan::draw(setup.seed, setup.shard_count);
    play(setup, &options, plan, Run::new(setup, &options), |run, plan| {
        run.start()?;
        if run.options.in_second_home_shard {
            run.enter_second_home_shard()?;
        }
        run.carry_out(plan)?;
        run.finish()
    })
}

/// A request in flight, with its sender and time.
#[derive(Clone, Debug)]
struct Pending {
    what: RequestKind,
    who: ClientId,
    at_us: u64,
    turn: u64,
}

#[derive(Clone, Debug)]
enum RequestKind {
    Declare {
        queue: u32,
    },
    Delete {
        queue: u32,
    },
    Purge,
    /// The records in `acked` are acknowledged atomically with the send.
    Send {
        queues: Vec<u32>,
        first: u64,
        count: u32,
        acked: Vec<LeasedRecord>,
    },
    /// An append to the topic's log.
    Write {
        queue: u32,
        first: u64,
        count: u32,
    },
    /// A topic declaration, which may race with others.
    Topic,
    Bind {
        queue: u32,
    },
    Consume {
        queue: u32,
        number: u64,
    },
    Cancel {
        number: u64,
    },
    Get {
        queue: u32,
        no_ack: bool,
    },
    /// A synchronous request of the final phase.
    Direct,
}

/// A queue client.
#[derive(Default)]
struct User {
    lives: u64,
    consumers: Vec<u64>,
    next_number: u64,
    /// Leased records, in delivery order.
    held: Vec<LeasedRecord>,
}

#[derive(Clone, Copy, Debug)]
struct LeasedRecord {
    lease: Lease,
    queue: u32,
    number: u64,
    consumer: Option<u64>,
}

struct Run<'a> {
    world: World,
    options: &'a Options,
    /// The namespace in which the plan runs, and that namespace's shard.
    namespace: NamespaceId,
    home_shard: ShardId,
    /// The home shard has served the namespace in this life of the process.
    is_home_shard_ready: bool,
    judge: Judge,
    users: Vec<User>,
    /// The next number of each producer's records.
    producers: Vec<u64>,
    asked: BTreeMap<RequestId, Pending>,
    answer: Option<Reply>,
    next_request_id: u64,
    /// Credit to return to consumers.
    capacity: Vec<(ClientId, Credit)>,
    /// The queue and no-ack flag of every consumer so far.
    consumers: BTreeMap<(ClientId, u64), (u32, bool)>,
    /// The request id that bound each queue to the topic. `None` if the binding is uncertain.
    bound: Vec<Option<u64>>,
}

/// Records appended to this topic go to the queue that their key names.
const TOPIC: &str = "written";

/// Stride between the connection ids of one client's connections.
const USERS_MAX: u64 = 100;
/// The connection for sends and for the final phase.
const ADMIN: ClientId = 1_000_000;

fn name(queue: u32) -> Arc<str> {
    format!("queue-{queue}").into()
}

impl<'a> Run<'a> {
    fn new(setup: &Setup, options: &'a Options) -> Run<'a> {
        let around = &options.around;
        let mut world = World::new(setup.seed, around.settings.clone(), around.knobs.clone());
        world.storm_one_in = around.storm_one_in;
        world.rival_at_death = around.odds.swarm.has(Fault::Rival);
        Run {
            world,
            options,
            namespace: NamespaceId::DEFAULT,
            home_shard: ShardId::META,
            is_home_shard_ready: false,
            judge: Judge::new(&options.queues),
            users: (0..options.connections).map(|_| User::default()).collect(),
            producers: (0..around.producers).map(value::first_of_client).collect(),
            asked: BTreeMap::new(),
            answer: None,
            next_request_id: 1,
            capacity: Vec::new(),
            consumers: BTreeMap::new(),
            bound: vec![None; options.queues.len()],
        }
    }

    fn is_logged(&self, queue: u32) -> bool {
        self.options.queues[queue as usize].life == PlannedLifetime::Durable
    }

    fn who(&self, user: u32) -> ClientId {
        let user = u64::from(user) % u64::from(self.options.connections);
        USERS_MAX * (self.users[user as usize].lives + 1) + user
    }

    /// Returns the client if `who` is its current connection.
    fn user(&mut self, who: ClientId) -> Option<&mut User> {
        let user = self.users.get_mut((who % USERS_MAX) as usize).filter(|_| who < ADMIN)?;
        (who / USERS_MAX == user.lives + 1).then_some(user)
    }

    fn ctx(&self, who: ClientId) -> Ctx {
        Ctx { principal: Principal::Anonymous, namespace: self.namespace, connection: ConnectionId(who) }
    }

    fn ask(&mut self, who: ClientId, what: RequestKind, command: Command) {
        self.ask_shard(self.home_shard, &self.ctx(who), what, command);
    }

    fn ask_shard(&mut self, shard: ShardId, ctx: &Ctx, what: RequestKind, command: Command) -> RequestId {
        let request_id = RequestId(self.next_request_id);
        self.next_request_id += 1;
        let at_us = self.world.clock.us();
        let turn = self.judge.turn;
        self.asked.insert(request_id, Pending { what, who: ctx.connection.0, at_us, turn });
        self.world.process().submit(shard, ctx, request_id, command);
        request_id
    }

    /// Sends a command that has no reply.
    fn tell(&mut self, who: ClientId, command: Command) {
        let ctx = self.ctx(who);
        self.world.process().submit(self.home_shard, &ctx, RequestId(0), command);
    }

    // Operations.

    fn carry(&mut self, step: Step) -> Checked {
        match step {
            Step::Declare { connection, queue } => {
                let who = self.who(connection);
                let declare =
                    DeclareQueue { name: name(queue), settings: Some(self.settings(queue, who)), by_policy: false };
                self.ask(who, RequestKind::Declare { queue }, Command::DeclareQueue(declare));
                self.bind(who, queue);
            }
            Step::Delete { queue } => {
                // Only the owner may delete an exclusive queue.
                if self.options.queues[queue as usize].life == PlannedLifetime::Owned {
                    return Ok(());
                }
                self.judge.removed(queue, self.next_request_id);
                self.bound[queue as usize] = None;
                let command = Command::DeleteQueue { name: name(queue), if_unused: false, if_empty: false };
                self.ask(ADMIN, RequestKind::Delete { queue }, command);
            }
            Step::Purge { queue } => {
                self.judge.purged(queue);
                self.ask(ADMIN, RequestKind::Purge, Command::Purge { queue: name(queue) });
            }
            Step::Send { producer, queue, also, records, bytes } => {
                let mut queues = vec![queue];
                queues.extend(also.filter(|also| *also != queue));
                let (route, first) = self.route(producer, &queues, records, bytes);
                let what = RequestKind::Send { queues, first, count: records, acked: Vec::new() };
                self.ask(ADMIN, what, Command::Route(Box::new(route)));
            }
            Step::Write { producer, queue, records, bytes } => {
                let admin = self.ctx(ADMIN);
                let catalog = self.world.process().catalog();
                let topic = catalog.by_name(&admin, TOPIC).and_then(|topic| topic.partitions.first());
                let Some(partition) = topic.map(|placement| placement.partition) else { return Ok(()) };
                let (batch, first) = self.batch(producer, &[queue], records, bytes);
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
                self.ask(ADMIN, RequestKind::Write { queue, first, count: records }, Command::Publish(publish));
            }
            Step::Consume { connection, queue, no_ack, records_max, available_bytes, pool } => {
                let who = self.who(connection);
                let Some(user) = self.user(who) else { return Ok(()) };
                user.next_number += 1;
                let number = user.next_number;
                user.consumers.push(number);
                self.consumers.insert((who, number), (queue, no_ack));
                self.judge.consumes(queue, who, number, no_ack, records_max);
                let consume = Consume {
                    queue: name(queue),
                    consumer: ConsumerId(number),
                    priority: 0,
                    no_ack,
                    exclusive: false,
                    records_max,
                    pool: pool.map(|records_max| Pool { id: 7, records_max }),
                    available_bytes,
                };
                self.ask(who, RequestKind::Consume { queue, number }, Command::Consume(consume));
            }
            Step::Cancel { connection, number } => {
                let who = self.who(connection);
                let Some(user) = self.user(who) else { return Ok(()) };
                let at = number as usize % user.consumers.len().max(1);
                let Some(number) = user.consumers.get(at).copied() else { return Ok(()) };
                self.judge.cancels(who, number);
                let cancel = Command::Cancel { consumer: ConsumerId(number), is_listening: number % 2 == 0 };
                self.ask(who, RequestKind::Cancel { number }, cancel);
            }
            Step::Get { connection, queue, no_ack } => {
                let who = self.who(connection);
                self.ask(who, RequestKind::Get { queue, no_ack }, Command::Take { queue: name(queue), no_ack });
            }
            Step::Settle { connection, percent, newest, how } => {
                let who = self.who(connection);
                let settle = self.settle_part(who, percent, newest, how);
                self.tell(who, Command::Settle(settle));
            }
            Step::Commit { connection, queue, bytes } => {
                let who = self.who(connection);
                let (route, first) = self.route(0, &[queue], 1, bytes);
                // The records stay leased until the reply confirms the settlement.
                let acked = self.user(who).map(|user| std::mem::take(&mut user.held)).unwrap_or_default();
                let settle = Settle { leases: acked.iter().map(|held| held.lease).collect(), how: SettleAction::Ack };
                let what = RequestKind::Send { queues: vec![queue], first, count: 1, acked };
                let atomic = Atomic { routes: vec![route], settles: vec![settle] };
                self.ask(who, what, Command::Atomic(Box::new(atomic)));
            }
            Step::Leave { connection } => {
                let who = self.who(connection);
                self.leave(who);
            }
            Step::Checkpoint => self.world.process().request_checkpoint(),
            Step::Fault(fault) => self.inject(fault)?,
        }
        Ok(())
    }

    /// Binds a queue to the topic. A missing topic is first declared as an exchange, which places its log on the
    /// queues' shard.
    fn bind(&mut self, who: ClientId, queue: u32) {
        let admin = self.ctx(ADMIN);
        if self.world.process().catalog().by_name(&admin, TOPIC).is_none() {
            let id = TopicId([7; 16]);
            let name = Arc::<str>::from(TOPIC);
            let settings = Some(Arc::new(ExchangeSettings::plain(Kind::Direct)));
            let exchange = DeclareExchange { id, name: name.clone(), settings, by_policy: false, is_given: false };
            self.ask(ADMIN, RequestKind::Topic, Command::DeclareExchange(exchange));
            let settings = TopicSettings::default();
            let topic = DeclareTopic { topic: id, name, partition_count: 1, settings, validate_only: false };
            self.ask(ADMIN, RequestKind::Topic, Command::DeclareTopic(topic));
        }
        let key = name(queue);
        let bind = Bind {
            source: TOPIC.into(),
            destination: BindTo::Queue(key.clone()),
            key: Arc::from(key.as_bytes()),
            arguments: Arguments::default(),
        };
        self.ask(who, RequestKind::Bind { queue }, Command::Bind(bind));
    }

    fn leave(&mut self, who: ClientId) {
        let at_us = self.world.clock.us();
        self.judge.gone(who, self.next_request_id - 1, at_us);
        self.tell(who, Command::Gone);
        if let Some(user) = self.user(who) {
            *user = User { lives: user.lives + 1, ..User::default() };
        }
    }

    fn settings(&self, queue: u32, who: ClientId) -> Arc<QueueSettings> {
        let kind = self.options.queues[queue as usize];
        let ledger = Settings {
            single_active: kind.single_active,
            counts_failures: kind.counts_failures,
            gone_counts: kind.counts_failures,
            ..Settings::default()
        };
        Arc::new(QueueSettings {
            life: match kind.life {
                PlannedLifetime::Durable => Lifetime::Durable,
                PlannedLifetime::Volatile => Lifetime::Volatile,
                PlannedLifetime::Owned => Lifetime::Connection(ConnectionId(who)),
            },
            unused_ms_max: kind.unused_ms_max,
            ledger: Arc::new(ledger),
            ..QueueSettings::default()
        })
    }

    /// Builds a producer's next batch and returns it with the first record's number.
    fn batch(&mut self, producer: u32, queues: &[u32], count: u32, bytes: u32) -> (Batch, u64) {
        let next = &mut self.producers[producer as usize];
        let first = *next;
        *next += u64::from(count);
        queues.iter().for_each(|queue| self.judge.sends(*queue, first, count));
        let timestamp_ms = self.world.clock.now().wall_ms as i64;
        let key = Bytes::copy_from_slice(name(queues[0]).as_bytes());
        let record = |number| NewRecord {
            timestamp_ms,
            key: Some(key.clone()),
            value: Some(value::payload(number, bytes as usize).into()),
            ..NewRecord::default()
        };
        let records: Vec<NewRecord> = (first..first + u64::from(count)).map(record).collect();
        (build(&records, Numbering::NONE), first)
    }

    fn route(&mut self, producer: u32, queues: &[u32], count: u32, bytes: u32) -> (Route, u64) {
        let (batch, first) = self.batch(producer, queues, count, bytes);
        let keys = queues.iter().map(|queue| Bytes::copy_from_slice(name(*queue).as_bytes())).collect();
        (Route::plain(Arc::from(""), keys, batch, Origin::of_head(2)), first)
    }

    fn settle_part(&mut self, who: ClientId, percent: u32, newest: bool, how: SettleAction) -> Settle {
        let Some(user) = self.user(who) else { return Settle { leases: Vec::new(), how } };
        let count = (user.held.len() * percent as usize).div_ceil(100);
        let kept = user.held.len() - count;
        let settled: Vec<LeasedRecord> =
            if newest { user.held.split_off(kept) } else { user.held.drain(..count).collect() };
        for held in &settled {
            self.judge.settled(held.queue, held.number, held.lease, how);
        }
        Settle { leases: settled.iter().map(|held| held.lease).collect(), how }
    }

    // Replies.

    fn answered(&mut self, request_id: RequestId, reply: Reply) -> Checked {
        let Some(asked) = self.asked.remove(&request_id) else {
            return Err(format!("a reply without a request: {reply:?}"));
        };
        let Pending { what, who, at_us, turn } = asked;
        let now_us = self.world.clock.us();
        match (what, reply) {
            (RequestKind::Direct, reply) => self.answer = Some(reply),
            (RequestKind::Declare { queue }, Reply::Queue(outcome)) => match outcome {
                Ok(declared) => {
                    // The owner may have disconnected meanwhile, which deletes the queue.
                    let is_owned = self.options.queues[queue as usize].life == PlannedLifetime::Owned;
                    // Another connection's earlier deletion may still wait, and then removes this queue.
                    let mut earlier = self.asked.range(..request_id).map(|(_, pending)| &pending.what);
                    let is_doomed =
                        earlier.any(|what| matches!(what, RequestKind::Delete { queue: it } if *it == queue));
                    if !is_doomed && (!is_owned || self.user(who).is_some()) {
                        let request_ids = (request_id.0, self.next_request_id - 1);
                        self.judge.declared(queue, who, declared.existed, request_ids, (at_us, now_us))?;
                    }
                    if !declared.existed {
                        self.judge.created(queue, now_us);
                        self.bound[queue as usize] = None;
                    }
                }
                Err(error) if is_busy(&error) || error == QueueError::Locked => {}
                Err(error) => return Err(format!("queue {queue} cannot be declared: {error:?}")),
            },
            (RequestKind::Delete { .. } | RequestKind::Purge, Reply::Done(_))
            | (RequestKind::Topic, Reply::Exchange(_) | Reply::Declared(_)) => {}
            (RequestKind::Bind { queue }, Reply::Done(outcome)) => {
                if outcome.is_ok() {
                    self.bound[queue as usize] = Some(request_id.0);
                }
            }
            (RequestKind::Write { queue, first, count }, Reply::Published(outcome)) => match outcome {
                Ok(_) => {
                    let is_bound = self.bound[queue as usize].is_some_and(|bound| bound < request_id.0);
                    // A volatile queue may drop the record silently.
                    if is_bound && self.is_logged(queue) && self.judge.takes(queue, request_id.0) {
                        self.judge.confirmed(queue, first, count);
                        self.world.sightings.saw("record from a log in a queue");
                    }
                    self.judge.durable(turn);
                }
                Err(PublishError::LogFailed) => {}
                Err(PublishError::Overloaded { .. } | PublishError::StorageFull) => {
                    self.judge.refused(queue, first, count)?;
                }
                Err(error) => return Err(format!("record {first} was not written: {error:?}")),
            },
            (RequestKind::Send { queues, first, count, acked }, reply) => {
                let outcome = match reply {
                    Reply::Routed(outcome) => outcome,
                    Reply::Committed(Ok(routed)) => Ok(routed[0]),
                    Reply::Committed(Err(error)) => Err(error),
                    other => return Err(format!("records were answered with {other:?}")),
                };
                match outcome {
                    Ok(routed) => {
                        acked.iter().for_each(|held| self.judge.committed(held.queue, held.number));
                        if routed.queues as usize == queues.len() {
                            queues.iter().for_each(|queue| self.judge.confirmed(*queue, first, count));
                        } else if routed.refused > 0 && queues.iter().any(|queue| !self.is_logged(*queue)) {
                            // A volatile queue ran out of memory before it could spill. The reply does not say which
                            // queue.
                        } else if queues.iter().all(|queue| self.judge.takes(*queue, request_id.0)) {
                            return Err(format!("{queues:?} are there, and {} took record {first}", routed.queues));
                        }
                        if routed.queues as usize == queues.len() && queues.iter().any(|queue| self.is_logged(*queue)) {
                            self.judge.durable(turn);
                        }
                    }
                    // The process is about to exit, so the outcome is unknown.
                    Err(QueueError::LogFailed) => self.is_unknown(&acked),
                    // The client may have disconnected while waiting for space, which voids its leases.
                    Err(error) if is_busy(&error) || (error == QueueError::LeaseEnded && !acked.is_empty()) => {
                        for queue in queues {
                            self.judge.refused(queue, first, count)?;
                        }
                        if let Some(user) = self.user(who) {
                            user.held.extend(acked);
                        }
                    }
                    Err(error) => return Err(format!("record {first} was refused: {error:?}")),
                }
            }
            (RequestKind::Consume { queue, number }, Reply::Done(outcome)) => {
                if outcome.is_ok() {
                    self.judge.consuming(who, number);
                }
                if let Err(error) = outcome {
                    self.judge.cancelled(who, number, request_id.0, at_us);
                    if let Some(user) = self.user(who) {
                        user.consumers.retain(|known| *known != number);
                    }
                    match error {
                        QueueError::NoQueue => self.judge.must_not_be_missing(queue, request_id.0, now_us)?,
                        QueueError::Locked | QueueError::LogFailed => {}
                        // The request waited behind a change, and its connection disconnected.
                        error if is_busy(&error) && self.user(who).is_none() => {}
                        error => return Err(format!("cannot consume from queue {queue}: {error:?}")),
                    }
                }
            }
            (RequestKind::Cancel { number }, Reply::Done(_)) => {
                self.judge.cancelled(who, number, request_id.0, at_us);
                if let Some(user) = self.user(who) {
                    user.consumers.retain(|known| *known != number);
                }
            }
            (RequestKind::Get { queue, no_ack }, Reply::Taken(outcome)) => match outcome {
                Ok(taken) => {
                    self.judge.used(queue, request_id.0, at_us);
                    if let Some(taken) = taken {
                        self.given(who, queue, no_ack, &taken.delivery)?;
                    }
                }
                Err(QueueError::NoQueue) => self.judge.must_not_be_missing(queue, request_id.0, now_us)?,
                // The record may or may not have been removed.
                Err(QueueError::LogFailed) if no_ack => self.judge.may_have_lost_one(queue),
                Err(QueueError::Locked | QueueError::LogFailed | QueueError::Unreadable) => {}
                Err(error) if is_busy(&error) && self.user(who).is_none() => {}
                Err(error) => return Err(format!("cannot get from queue {queue}: {error:?}")),
            },
            (what, reply) => return Err(format!("{what:?} was answered with {reply:?}")),
        }
        Ok(())
    }

    fn given(&mut self, who: ClientId, queue: u32, no_ack: bool, delivery: &Delivery) -> Checked {
        let record = Record::of(&delivery.record, delivery.timestamp_ms);
        let Some(number) = record.and_then(|record| record.value).and_then(value::number_of) else {
            return Err(format!("queue {queue} delivered a record that was never sent: {delivery:?}"));
        };
        let consumer = delivery.consumer.map(|consumer| consumer.0);
        let lease = delivery.lease;
        let redelivered = delivery.redelivered;
        let is_late = self.user(who).is_none();
        self.judge.given(queue, ObservedDelivery { who, consumer, lease, number, redelivered, no_ack, is_late })?;
        let records_max = consumer.and_then(|consumer| self.judge.records_max(queue, who, consumer));
        let Some(user) = self.user(who).filter(|_| !no_ack) else { return Ok(()) };
        user.held.push(LeasedRecord { lease, queue, number, consumer });
        let held = user.held.iter().filter(|held| held.consumer == consumer).count();
        match records_max {
            Some(max) if held > max as usize => {
                Err(format!("consumer {consumer:?} of {who} holds {held} records, above its limit of {max}"))
            }
            _ => Ok(()),
        }
    }

    fn is_unknown(&mut self, acked: &[LeasedRecord]) {
        acked.iter().for_each(|held| self.judge.may_be_settled(held.queue, held.number));
    }

    fn delivered(&mut self, who: ClientId, deliveries: &[Delivery]) -> Checked {
        for delivery in deliveries {
            let Some(consumer) = delivery.consumer else { return Err("a take was answered as a delivery".into()) };
            self.capacity.push((who, Credit::Capacity { consumer, bytes: u64::from(delivery.available_bytes) }));
            let Some((queue, no_ack)) = self.consumers.get(&(who, consumer.0)).copied() else {
                return Err(format!("{who} got a delivery for the unknown consumer {consumer:?}"));
            };
            self.given(who, queue, no_ack, delivery)?;
        }
        Ok(())
    }

    // The final phase.

    fn finish(&mut self) -> Checked {
        self.world.heal();
        self.settle()?;
        for user in 0..self.options.connections {
            let who = self.who(user);
            self.leave(who);
        }
        if let Some(death) = self.options.around.last_death {
            self.die(death)?;
        }
        self.settle()?;
        for queue in 0..self.options.queues.len() as u32 {
            self.drain(queue)?;
        }
        if self.options.in_second_home_shard {
            self.check_witness()?;
        }
        self.world.track_stats();
        Ok(())
    }

    /// Waits until all requests are answered and the process is idle.
    fn settle(&mut self) -> Checked {
        self.wait(1_000, SETTLE_US_MAX, |run| {
            let open = run.asked.len();
            let idle = run.world.idle();
            (open > 0 || !idle)
                .then(|| format!("{open} requests are open, idle: {idle}: {:?}", run.asked.values().next()))
        })
    }

    fn direct(&mut self, command: Command) -> Result<Reply, String> {
        self.await_home_shard()?;
        self.answer = None;
        let what = format!("{command:?}");
        self.ask(ADMIN, RequestKind::Direct, command);
        self.await_answer(&what, |run| run.answer.take())
    }

    /// Consumes a whole queue.
    fn drain(&mut self, queue: u32) -> Checked {
        let found =
            self.direct(Command::DeclareQueue(DeclareQueue { name: name(queue), settings: None, by_policy: false }))?;
        let now_us = self.world.clock.us();
        let ready = match found {
            Reply::Queue(Ok(declared)) => declared.ready,
            Reply::Queue(Err(QueueError::NoQueue)) => return self.judge.must_not_be_missing(queue, u64::MAX, now_us),
            other => return Err(format!("queue {queue} cannot be found: {other:?}")),
        };
        let mut last = None;
        for count in 0.. {
            let reply = self.direct(Command::Take { queue: name(queue), no_ack: true })?;
            let taken = match reply {
                Reply::Taken(Ok(Some(taken))) => taken,
                Reply::Taken(Ok(None)) if count == ready => break,
                Reply::Taken(Ok(None)) => {
                    return Err(format!("queue {queue} said it had {ready} records, and has {count}"));
                }
                other => return Err(format!("queue {queue} cannot be emptied: {other:?}")),
            };
            self.given(ADMIN, queue, true, &taken.delivery)?;
            let key = taken.delivery.lease.handle.key;
            if last.is_some_and(|last| last >= key) {
                return Err(format!("queue {queue} gives key {key} after {last:?}"));
            }
            last = Some(key);
        }
        self.judge.finish(queue)
    }
}

/// Whether an error is transient or precedes a process exit.
fn is_busy(error: &QueueError) -> bool {
    matches!(error, QueueError::Overloaded { .. } | QueueError::StorageFull | QueueError::LogFailed)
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
        self.await_home_shard()?;
        self.carry(step)
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        self.judge.turn += 1;
        for output in outputs {
            match output {
                Output::Reply { request_id, reply, .. } => self.answered(request_id, reply)?,
                Output::Deliver { connection, deliveries } => self.delivered(connection.0, &deliveries)?,
                Output::Notice { notice: Notice::ConsumerGone(_), .. } => {}
                Output::Lost { shard, .. } => return Err(format!("the only process has lost shard {shard}")),
                other => return Err(format!("unexpected {other:?}")),
            }
        }
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        let capacity = std::mem::take(&mut self.capacity);
        let any = !capacity.is_empty();
        for (who, credit) in capacity {
            if self.user(who).is_some() {
                self.tell(who, Command::Credit(credit));
            }
        }
        Ok(any)
    }

    fn due_after(&self, _now_us: u64) -> Option<u64> {
        None
    }

    fn died(&mut self, _: Death) {
        (self.is_home_shard_ready, self.answer) = (false, None);
        self.capacity.clear();
        for asked in std::mem::take(&mut self.asked).into_values() {
            match asked.what {
                RequestKind::Get { queue, no_ack: true } => self.judge.may_have_lost_one(queue),
                RequestKind::Send { acked, .. } => self.is_unknown(&acked),
                _ => {}
            }
        }
        for user in &mut self.users {
            *user = User { lives: user.lives + 1, ..User::default() };
        }
    }

    fn restarted(&mut self) {
        let at_us = self.world.clock.us();
        self.judge.restarted(self.next_request_id - 1, at_us);
    }
}
