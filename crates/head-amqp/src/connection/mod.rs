// SPDX-License-Identifier: Apache-2.0
//! The state machine of one client connection: bytes, replies, deliveries and notices in; bytes and commands out.
//!
//! Owns: the translation of each [`Session`] request into kernel commands and of each reply into a session call;
//! consumers and their byte credit (`connection/consumers.rs`).
//! Must not know: sockets, clocks, threads, frames, users.
//!
//! ```text
//! bytes -> Session -> Request -> verbs/, map.rs -> Command
//!                  -> a request for the driver (login, vhost)
//! Reply, Delivery, Notice -> Connection -> Session -> bytes
//! ```
//! Commands go to the vhost's home shard in the client's order. Commands for partitioned topics (`connection/logs.rs`)
//! go to the partitions' shards.

mod consumers;
mod driver;
mod failover;
mod logs;
mod trace;

use crate::Settings;
use crate::errors::{ErrorContext, Refusal, of_kernel, of_publish};
use crate::map;
use crate::map::policy::Policies;
use crate::map::record::Writer;
use crate::map::typed::Typed;
use crate::session::confirms::Outcome;
use crate::session::login::Credentials;
use crate::session::{ChannelKey, Content, Delivery, Publish, PublishRequestId, Request, Session};
use crate::stored_policies::PolicyCache;
use crate::verbs::basic_consume::{self, Limits};
use crate::verbs::{self, Cx, Finished, Names, Running, Started};
use crate::wire::methods::{
    BasicConsume, BasicConsumeOk, BasicGet, BasicPublish, BasicRecoverOk, TxCommit, TxCommitOk,
};
use crate::wire::{Method, MethodId, ShortString};
use bytes::BytesMut;
use consumers::Consumers;
use contract::login::{DriverRequest, Proof};
use contract::memory::ClientMemory;
use contract::{Activity, RequestIds, Served};
use driver::NACKED;
use failover::{Failover, LOST_LEASE};
use kernel::api::check::{Check, Rejection};
use kernel::api::command::{self};
use kernel::api::deduplication;
use kernel::api::error::PublishError;
use kernel::api::queue::{self, Atomic, Credit, Lease, Promise, QueueError, Route, Routed, Settle, SettleAction};
use kernel::catalog::Topic;
use kernel::ledger::queue::ConsumerId;
use kernel::telemetry::drops::DropReason;
use kernel::{Catalog, Command, Ctx, Reply, limits::overload};
use logs::Logs;
use model::batch::Batch;
use model::format::{Format, FormatGate};
use model::random::Random;
use model::{ConnectionId, Now, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;

/// The longest wait of a `close-ok` for the home shard, whose disk may stall.
const RELEASE_TIMEOUT_MS: u64 = 5_000;

/// The channel or connection that a client has asked to close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseTarget {
    Channel(ChannelKey),
    Connection,
}

/// The context of a command in flight, needed to handle its reply.
#[derive(Debug)]
enum PendingReply {
    /// The reply is ignored.
    Nothing,
    /// A command of the head itself, which the home shard must answer if the connection is to stay open.
    Probe,
    Method {
        channel: ChannelKey,
        method: MethodId,
        is_nowait: bool,
        running: Box<dyn Running>,
    },
    Consume {
        channel: ChannelKey,
        consumer: ConsumerId,
        number: u64,
        method: Box<BasicConsume>,
        prefetch: Option<NonZeroU16>,
    },
    /// A running consumer starts again at the next owner of the home shard.
    Resume(ConsumerId),
    Cancel(ConsumerId),
    /// The home shard has released the consumers and deliveries of a closing channel.
    ChannelReleased {
        channel: ChannelKey,
        /// The connection's `settle_count` at the time of the request. `None` in the second and last round.
        settle_count: Option<u64>,
    },
    /// The home shard has released all resources of this closing connection.
    ConnectionReleased,
    /// A trace message of this many bytes.
    Trace(usize),
    Publish {
        request_id: PublishRequestId,
        exchange: Arc<str>,
        /// The message to trace, or to return if a `mandatory` publish is unroutable.
        returned: Option<Box<(BasicPublish, Content)>>,
        /// The topic that gets the batch if no queue takes it.
        log: Option<Box<(Arc<Topic>, Batch)>>,
    },
    /// A publish to a partition of the named topic.
    Log(PublishRequestId, Arc<str>),
    /// The lookup of a stream consumer's start offset in one partition.
    Located {
        consumer: ConsumerId,
        at: usize,
        from: logs::StartPosition,
    },
    Read {
        consumer: ConsumerId,
        at: usize,
    },
    Commit {
        channel: ChannelKey,
        publishes: Vec<(BasicPublish, Content)>,
        /// The deliveries to requeue if the commit fails. The channel no longer tracks them.
        leases: Vec<Lease>,
    },
}

impl PendingReply {
    fn is_publish(&self) -> bool {
        matches!(self, PendingReply::Publish { .. } | PendingReply::Log(..))
    }
}

/// A command that awaits its reply.
#[derive(Debug)]
struct InFlight {
    asked: PendingReply,
    /// The arrival time of the command's method.
    began_us: u64,
    /// Set if the next owner of the shard may get the command again.
    copy: Option<Box<(ShardId, Command)>>,
    is_retry: bool,
}

/// One AMQP client: its protocol session, its consumers and its commands in flight.
#[derive(Debug)]
pub struct Connection {
    session: Session,
    ctx: Arc<Ctx>,
    /// True once the client has opened its vhost.
    has_entered: bool,
    home_shard: ShardId,
    random: Random,
    /// Known once the client has opened its vhost.
    format: Option<FormatGate>,
    policies: Arc<Policies>,
    policy_cache: Arc<PolicyCache>,
    names: BTreeMap<ChannelKey, Names>,
    consumers: Consumers,
    logs: Logs,
    failover: Failover,
    asked: RequestIds<InFlight>,
    /// The arrival time of the method that is being handled.
    began_us: u64,
    served: VecDeque<Served>,
    activity: Activity,
    /// The answers to `basic.get`.
    poll_count: u64,
    /// The open channels that have published.
    publishers: BTreeSet<ChannelKey>,
    tracer: trace::Tracer,
    writer: Writer,
    /// The publishes that `transaction` has batched so far.
    open: Option<PublishRequestId>,
    /// The topic whose name equals the routing key of the open batch.
    open_topic: Option<Arc<Topic>>,
    /// Publishes in flight. Closing waits for them, because a busy shard may refuse the records of a
    /// departed connection.
    open_publishes: usize,
    is_leaving: bool,
    /// When each waiting `close-ok` leaves even without the home shard's reply, earliest first. There is at most one
    /// for each channel, and one for the connection.
    release_deadlines_us: VecDeque<(u64, CloseTarget)>,
    /// The `Settle` commands sent so far. They have no reply.
    settle_count: u64,
    /// Scratch buffer for the properties of deliveries.
    properties: BytesMut,
    driver_requests: VecDeque<DriverRequest>,
    commands: VecDeque<(ShardId, RequestId, Command)>,
}

impl Connection {
    /// `seed` determines all generated names and ids, so the driver controls randomness.
    pub fn new(
        settings: Arc<Settings>,
        connection: ConnectionId,
        memory: &ClientMemory,
        seed: u64,
        now: Now,
    ) -> Connection {
        let mut random = Random::new(seed);
        Connection {
            consumers: Consumers::new(settings.output_bytes_max as u64),
            tracer: trace::Tracer::new(&settings),
            policy_cache: settings.policy_cache.clone(),
            session: Session::new(settings, memory, random.u64(), now),
            ctx: Arc::new(contract::login::nobody(connection)),
            has_entered: false,
            home_shard: ShardId::META,
            random,
            format: None,
            policies: Arc::default(),
            names: BTreeMap::new(),
            asked: RequestIds::default(),
            began_us: now.mono_us,
            served: VecDeque::new(),
            activity: Activity::default(),
            poll_count: 0,
            publishers: BTreeSet::new(),
            writer: Writer::default(),
            open: None,
            open_topic: None,
            open_publishes: 0,
            is_leaving: false,
            release_deadlines_us: VecDeque::new(),
            settle_count: 0,
            logs: Logs::default(),
            failover: Failover::default(),
            properties: BytesMut::new(),
            driver_requests: VecDeque::new(),
            commands: VecDeque::new(),
        }
    }

    /// Raises or clears a resource alarm. The alarm pauses reading from a publisher and notifies it, if supported.
    pub fn handle_blocked(&mut self, now: Now, reason: Option<&str>) {
        self.session.handle_blocked(now, reason);
        self.serve(now, None);
    }

    // Requests from the session.

    /// Handles all queued session requests. Returns whether there were any.
    fn serve(&mut self, now: Now, catalog: Option<&Catalog>) -> bool {
        self.began_us = now.mono_us;
        let mut is_any = false;
        while let Some(request) = self.session.poll_request() {
            is_any = true;
            self.request(now, catalog, request);
        }
        self.send_publishes();
        is_any
    }

    fn request(&mut self, now: Now, catalog: Option<&Catalog>, request: Request) {
        match request {
            Request::Login(Credentials { user, password }) => {
                let proof = password
                    .map_or(Proof::Absent, |password| Proof::Password { user: user.to_string().into(), password });
                self.driver_requests.push_back(DriverRequest::Login(proof));
            }
            Request::Open { virtual_host } => {
                self.driver_requests
                    .push_back(DriverRequest::Enter { namespace: Some(virtual_host.to_string().into()) });
            }
            Request::Method { channel, method } => self.start(now, channel, method),
            Request::Consume { channel, consumer, method, prefetch, shared } => {
                let limits = Limits {
                    prefetch,
                    shared: shared.map(|shared| (channel.life, shared)),
                    available_bytes: self.consumers.available_bytes(),
                };
                self.consume(now, channel, consumer, method, &limits);
            }
            Request::Cancel { channel, consumer } => match self.consumers.find(channel, consumer) {
                Some(id) if self.forget_log(id) => {
                    self.consumers.remove(id);
                    self.session.handle_cancelled(now, channel, consumer);
                }
                Some(id) => {
                    self.consumers.begin_cancel(id);
                    self.ask(Command::Cancel { consumer: id, is_listening: true }, PendingReply::Cancel(id));
                }
                // Deleting the queue has already removed the consumer.
                None => self.session.handle_cancelled(now, channel, consumer),
            },
            Request::Share { channel, shared, joining } => {
                let pool = basic_consume::pool(channel.life, shared);
                self.tell(Command::Credit(Credit::Pool(pool)));
                let replies = self.names.get(&channel).and_then(|names| Some(names.reply_to.as_ref()?.1));
                for consumer in joining.into_iter().filter(|consumer| Some(*consumer) != replies) {
                    if let Some(consumer) = self.consumers.find(channel, consumer) {
                        self.tell(Command::Credit(Credit::Join { consumer, pool }));
                    }
                }
            }
            Request::Publish(publish) => self.publish(now, catalog, *publish),
            Request::Settle { settlement, leases } => self.settle(leases, self.how(settlement)),
            Request::Recover { channel, leases } => {
                self.settle(leases, self.how(crate::session::Settlement::Requeue));
                self.session.handle_answer(now, channel, &BasicRecoverOk {}.into());
            }
            Request::Commit { channel, publishes, settled } => self.commit(now, channel, publishes, settled),
            Request::ChannelGone { channel, leases } => {
                // The other channels of a closing connection must not get the messages that this channel requeues.
                let gone = match self.session.is_releasing() {
                    true => self.consumers.remove_everyone(),
                    false => self.consumers.remove_all(channel),
                };
                let had_consumers = !gone.is_empty();
                for consumer in gone {
                    if !self.forget_log(consumer) {
                        self.ask(Command::Cancel { consumer, is_listening: false }, PendingReply::Nothing);
                    }
                }
                self.settle(leases, SettleAction::Release);
                if let Some((queue, _)) = self.names.remove(&channel).and_then(|names| names.reply_to) {
                    self.delete_reply_queue(&queue);
                }
                self.publishers.remove(&channel);
                // The broker's own close does not wait, because a crossing close of the client would hide its error.
                if (had_consumers || self.settle_count > 0) && self.session.owes_channel_close_ok(channel) {
                    let settle_count = Some(self.settle_count);
                    self.set_release_deadline(now, CloseTarget::Channel(channel));
                    self.await_release(PendingReply::ChannelReleased { channel, settle_count });
                } else {
                    self.session.handle_channel_released(channel);
                }
            }
            Request::ConnectionGone => {
                self.is_leaving = true;
                self.leave(now);
            }
        }
    }

    /// Releases the connection's resources once its publishes have completed.
    fn leave(&mut self, now: Now) {
        self.send_publishes();
        if self.is_leaving && self.open_publishes == 0 {
            self.is_leaving = false;
            self.tell(Command::Gone);
            // The broker's own close does not wait, because its cause may be that the home shard does not answer.
            if self.session.owes_close_ok() {
                self.set_release_deadline(now, CloseTarget::Connection);
                self.await_release(PendingReply::ConnectionReleased);
            } else {
                self.session.handle_released(now);
            }
        }
    }

    fn set_release_deadline(&mut self, now: Now, target: CloseTarget) {
        self.release_deadlines_us.push_back((now.mono_us_after_ms(RELEASE_TIMEOUT_MS), target));
    }

    /// Confirms the client's close. A reply that arrives after the timeout has confirmed it does nothing.
    fn finish_release(&mut self, now: Now, target: CloseTarget) {
        let Some(index) = self.release_deadlines_us.iter().position(|(_, waiting)| *waiting == target) else { return };
        self.release_deadlines_us.remove(index);
        match target {
            CloseTarget::Channel(channel) => self.session.handle_channel_released(channel),
            CloseTarget::Connection => self.session.handle_released(now),
        }
    }

    /// Gets a reply once the home shard has executed the commands that release resources, which have no reply.
    ///
    /// Sending those commands is not enough. The client's next request may use another connection, and overtake them in
    /// the shard's mailbox or through another node. It would find an exclusive queue locked, or a message still leased.
    /// Cancelling a consumer that never existed changes nothing, needs no permission, and keeps the connection's order.
    fn await_release(&mut self, asked: PendingReply) {
        self.ask(Command::Cancel { consumer: consumers::UNUSED_ID, is_listening: false }, asked);
    }

    /// Sends a command that expects a reply.
    fn ask(&mut self, command: Command, asked: PendingReply) {
        self.ask_of(self.home_shard, command, asked);
    }

    fn ask_of(&mut self, shard: ShardId, command: Command, asked: PendingReply) {
        self.send_publishes();
        self.open_publishes += usize::from(asked.is_publish());
        let copy = self.failover.copy_for_retry(shard, &command);
        let request_id = self.asked.put(InFlight { asked, began_us: self.began_us, copy, is_retry: false });
        self.commands.push_back((shard, request_id, command));
    }

    /// Sends a command that has no reply.
    fn tell(&mut self, command: Command) {
        self.send_publishes();
        self.commands.push_back((self.home_shard, RequestIds::<PendingReply>::NONE, command));
    }

    fn cx<'a>(
        session: &'a Session,
        ctx: &'a Ctx,
        policies: &'a Policies,
        random: &'a mut Random,
        catalog: Option<&'a Catalog>,
    ) -> Cx<'a> {
        Cx { who: ctx, vhost: session.virtual_host(), user: session.user(), policies, random, catalog }
    }

    fn start(&mut self, now: Now, channel: ChannelKey, method: Method) {
        let id = method.id();
        let is_nowait = verbs::is_nowait(&method);
        let mut cx = Connection::cx(&self.session, &self.ctx, &self.policies, &mut self.random, None);
        match verbs::start(&mut cx, self.names.entry(channel).or_default(), method) {
            Ok(Started::Asked(command, running)) => self.ask_for_method(now, command, channel, id, is_nowait, running),
            Ok(Started::Answered(answer)) => self.say(now, channel, id, is_nowait, &answer),
            Err(refusal) => self.refuse(now, channel, id, refusal),
        }
    }

    fn ask_for_method(
        &mut self,
        now: Now,
        command: Command,
        channel: ChannelKey,
        method: MethodId,
        is_nowait: bool,
        running: Box<dyn Running>,
    ) {
        match self.check_format(overload::newer_feature(&command)) {
            Ok(()) => self.ask(command, PendingReply::Method { channel, method, is_nowait, running }),
            Err(refusal) => self.refuse(now, channel, method, refusal),
        }
    }

    fn typed(&self) -> Typed {
        self.format.as_ref().map_or(Typed::Binary, Typed::of)
    }

    /// An older node cannot decode a return, and treats every requeue alike.
    fn how(&self, settlement: crate::session::Settlement) -> SettleAction {
        match map::how(settlement) {
            SettleAction::Return if self.format.as_ref().is_some_and(|gate| !gate.allows(Format::V5)) => {
                SettleAction::Release
            }
            how => how,
        }
    }

    /// Refuses a feature of a newer format while an older node may own the vhost.
    fn check_format(&self, feature: Option<(Format, &str)>) -> Result<(), Refusal> {
        let Some(((format, feature), gate)) = feature.zip(self.format.as_ref()) else { return Ok(()) };
        gate.require(format, feature).map_err(|reason| Refusal::Format { reason })
    }

    fn say(&mut self, now: Now, channel: ChannelKey, method: MethodId, is_nowait: bool, answer: &Method) {
        self.count(now, method, 1, 0);
        match is_nowait {
            true => self.session.handle_done(channel),
            false => self.session.handle_answer(now, channel, answer),
        }
    }

    fn consume(&mut self, now: Now, channel: ChannelKey, number: u64, mut method: BasicConsume, limits: &Limits) {
        let consumer = self.consumers.add(channel, number, limits.available_bytes);
        let names = self.names.entry(channel).or_default();
        let mut cx = Connection::cx(&self.session, &self.ctx, &self.policies, &mut self.random, None);
        let started = basic_consume::start(&mut cx, names, (consumer, number), &mut method, limits);
        let batching = basic_consume::batching(&method.arguments).ok().flatten();
        let feature = batching.map(|_| (Format::V4, "delivery in batches"));
        match started.and_then(|started| self.check_format(feature).map(|()| started)) {
            Ok((declare, consume)) => {
                if let Some(declare) = declare {
                    self.ask(declare, PendingReply::Nothing);
                }
                self.consumers.subscribe(&method.queue, consume.clone(), batching);
                let method = Box::new(method);
                let prefetch = limits.prefetch;
                let asked = PendingReply::Consume { channel, consumer, number, method, prefetch };
                self.ask(Command::Consume(consume), asked);
            }
            Err(refusal) => {
                self.consumers.remove(consumer);
                self.refuse(now, channel, BasicConsume::ID, refusal);
            }
        }
    }

    /// Cancels a consumer whose queue no longer exists.
    fn consumer_gone(&mut self, consumer: ConsumerId) {
        // The reply to the client's own cancel still needs the consumer, to send cancel-ok.
        if !self.consumers.is_cancelling(consumer)
            && let Some((channel, number)) = self.consumers.remove(consumer)
        {
            self.forget_reply_to(channel, number);
            self.session.handle_consumer_cancelled(channel, number);
        }
    }

    fn forget_reply_to(&mut self, channel: ChannelKey, consumer: u64) {
        let Some(names) = self.names.get_mut(&channel) else { return };
        if let Some((queue, _)) = names.reply_to.take_if(|(_, own)| *own == consumer) {
            self.delete_reply_queue(&queue);
        }
    }

    fn delete_reply_queue(&mut self, queue: &ShortString) {
        if let Ok(name) = map::name(queue) {
            self.ask(Command::DeleteQueue { name, if_unused: false, if_empty: false }, PendingReply::Nothing);
        }
    }

    /// Adds a publish to the open batch if both have the same route; otherwise starts a new batch.
    fn publish(&mut self, now: Now, catalog: Option<&Catalog>, publish: Publish) {
        let request_id = publish.request_id;
        // A mandatory or traced publish gets its own batch, so the reply identifies the message.
        let is_alone = publish.method.mandatory || self.tracer.is_on;
        self.activity.count_body(publish.content.body.len());
        self.activity.confirms_requested += u64::from(request_id.confirm.is_some());
        let goes_along = self.open.as_mut().is_some_and(|open| !is_alone && open.channel == request_id.channel);
        if !goes_along {
            self.send_publishes();
        }
        if let Err(refusal) = self.write(now, &publish) {
            return self.refuse_publish(now, request_id, refusal);
        }
        match &mut self.open {
            Some(open) => open.join(request_id),
            None => {
                self.open = Some(request_id);
                self.publishers.insert(request_id.channel);
                // Most AMQP deployments have no topics, and one lookup per batch is cheap.
                let catalog = catalog.filter(|catalog| publish.method.exchange.is_empty() && catalog.topic_count() > 0);
                self.open_topic = catalog
                    .and_then(|catalog| catalog.by_name(&self.ctx, publish.method.routing_key.as_str()?).cloned());
                // An append stores a batch whole or not at all, so an invalid message would take its neighbours along.
                let is_checked = |topic: &Arc<Topic>| {
                    topic.partitions.len() > 1 && Check::of_topic(&topic.name, &topic.settings.stored).is_some()
                };
                if !is_alone && self.open_topic.as_ref().is_some_and(is_checked) {
                    return self.send_route(None);
                }
            }
        }
        if is_alone {
            self.send_route(Some(Box::new((publish.method, publish.content))));
        }
    }

    /// Writes a publish into the open route, or into a new one.
    fn write(&mut self, now: Now, publish: &Publish) -> Result<(), Refusal> {
        let reply_to = match &publish.properties.reply_to {
            Some(reply_to) if *reply_to == map::queue::REPLY_TO => {
                let names = self.names.get(&publish.request_id.channel);
                let own = names.and_then(|names| names.reply_to.as_ref()).ok_or(Refusal::NoReplyConsumer)?;
                Some(own.0.clone())
            }
            _ => None,
        };
        self.writer.typed = self.typed();
        if !self.writer.put(now, publish, reply_to.as_ref())? {
            self.send_publishes();
            self.writer.put(now, publish, reply_to.as_ref())?;
        }
        Ok(())
    }

    /// Flushes the open batch. Every other command calls this first, to preserve order.
    fn send_publishes(&mut self) {
        if self.open.is_some() {
            self.send_route(None);
        }
    }

    fn send_route(&mut self, returned: Option<Box<(BasicPublish, Content)>>) {
        let (Some(request_id), Some(mut route)) = (self.open.take(), self.writer.finish()) else { return };
        if request_id.confirm.is_some() {
            route.promise = Promise::Answer;
        }
        route.may_be_retry = true;
        let log = self.open_topic.take().map(|topic| Box::new((topic, route.batch.clone())));
        let asked = PendingReply::Publish { request_id, exchange: route.topic.clone(), returned, log };
        self.ask(Command::Route(Box::new(route)), asked);
    }

    /// Publishes to a topic because no queue has the name. A connection always uses the same partition.
    fn publish_to_log(&mut self, now: Now, request_id: PublishRequestId, topic: &Topic, batch: Batch) {
        let at = self.ctx.connection.0 as usize % topic.partitions.len().max(1);
        let Some(placement) = topic.partitions.get(at) else {
            return self.published(now, request_id, Outcome::Accepted);
        };
        // The plain publish below refuses a batch that is too large.
        let fits = batch.bytes().len() <= topic.settings.batch_bytes_max as usize;
        if fits && deduplication::window_ms(&topic.settings.stored).is_some() {
            // A retry comes over another connection, and so chooses another partition. The home shard knows all ids.
            let plain = Route::plain("".into(), vec![topic.name.to_string().into()], batch, crate::ORIGIN);
            let promise = if request_id.confirm.is_some() { Promise::Answer } else { Promise::Storage };
            let route = Route { partition: Some(at as u32), promise, may_be_retry: true, ..plain };
            let asked = PendingReply::Publish { request_id, exchange: "".into(), returned: None, log: None };
            return self.ask(Command::Route(Box::new(route)), asked);
        }
        // Every record has a key: the topic's name or the `x-key` header.
        let partition = placement.partition;
        let has_keys = true;
        let origin = crate::ORIGIN;
        let publish = command::Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys,
            origin,
            feeds_queues: false,
            needs_sync: false,
            transaction: None,
        };
        let wait_ms = request_id.confirm.and_then(|_| overload::wait_ms(&topic.settings.stored));
        let command = overload::publish_within(publish, wait_ms);
        self.ask_of(placement.shard, command, PendingReply::Log(request_id, topic.name.clone()));
    }

    fn published(&mut self, now: Now, request_id: PublishRequestId, outcome: Outcome) {
        self.count(now, BasicPublish::ID, request_id.count, if outcome == Outcome::Accepted { 0 } else { NACKED });
        if outcome == Outcome::Accepted && request_id.confirm.is_some() {
            self.activity.confirmed += u64::from(request_id.count);
        }
        self.session.handle_published(now, request_id, outcome);
    }

    fn refuse_publish(&mut self, now: Now, request_id: PublishRequestId, refusal: Refusal) {
        self.refuse(now, request_id.channel, BasicPublish::ID, refusal);
        self.session.handle_published(now, request_id, Outcome::Rejected);
    }

    fn settle(&mut self, mut leases: Vec<Lease>, how: SettleAction) {
        self.take_back(&mut leases);
        leases.retain(|lease| *lease != LOST_LEASE);
        if !leases.is_empty() {
            self.settle_count += 1;
            self.tell(Command::Settle(Settle { leases, how }));
        }
    }

    fn commit(
        &mut self,
        now: Now,
        channel: ChannelKey,
        publishes: Vec<Publish>,
        settled: Vec<crate::session::transaction::Settled>,
    ) {
        self.send_publishes();
        let mut settles = Vec::with_capacity(settled.len());
        for settled in settled {
            let mut leases = settled.deliveries.into_iter().map(|(_, lease)| lease).collect();
            self.take_back(&mut leases);
            settles.push(Settle { leases, how: self.how(settled.settlement) });
        }
        let leases: Vec<Lease> = settles.iter().flat_map(|settle| settle.leases.iter().copied()).collect();
        if leases.contains(&LOST_LEASE) {
            return self.fail_commit(
                now,
                channel,
                leases,
                Refusal::Forced { reason: failover::TRANSACTION.to_owned() },
            );
        }
        let mut routes = Vec::with_capacity(publishes.len());
        for publish in &publishes {
            if let Err(refusal) = self.write(now, publish) {
                return self.fail_commit(now, channel, leases, refusal);
            }
            routes.extend(self.writer.finish().map(|route| Route { may_be_retry: true, ..route }));
        }
        let atomic = Atomic { routes, settles };
        let publishes = publishes.into_iter().map(|publish| (publish.method, publish.content)).collect();
        self.ask(Command::Atomic(Box::new(atomic)), PendingReply::Commit { channel, publishes, leases });
    }

    fn fail_commit(&mut self, now: Now, channel: ChannelKey, leases: Vec<Lease>, refusal: Refusal) {
        self.refuse(now, channel, TxCommit::ID, refusal);
        self.settle(leases, SettleAction::Release);
    }

    // Replies from the kernel.

    fn answer(&mut self, now: Now, catalog: &Catalog, asked: PendingReply, reply: Reply) {
        match asked {
            PendingReply::Nothing => {}
            PendingReply::Probe => self.probed(),
            PendingReply::Resume(consumer) => self.resumed(now, consumer, &reply),
            PendingReply::Trace(bytes) => self.tracer.bytes -= bytes,
            PendingReply::Method { channel, method, is_nowait, running } => {
                let mut cx = Connection::cx(&self.session, &self.ctx, &self.policies, &mut self.random, Some(catalog));
                match running.finish(&mut cx, reply) {
                    Ok(Finished::Answer(answer)) => self.say(now, channel, method, is_nowait, &answer),
                    Ok(Finished::Got(queue, taken)) => self.got(now, channel, &queue, taken),
                    Ok(Finished::Asked(command, running)) => {
                        self.ask_for_method(now, command, channel, method, is_nowait, running);
                    }
                    Err(refusal) => self.refuse(now, channel, method, refusal),
                }
            }
            PendingReply::Consume { channel, consumer, number, method, prefetch } => {
                let about = ErrorContext { queue: method.queue.clone(), ..self.about() };
                let log = method.queue.as_str().and_then(|name| catalog.by_name(&self.ctx, name));
                let batching = basic_consume::batching(&method.arguments).ok().flatten();
                let consumed = match (reply, log) {
                    (Reply::Done(Ok(_)), _) => {
                        self.attached(consumer);
                        let answer = BasicConsumeOk { consumer_tag: method.consumer_tag };
                        self.say(now, channel, BasicConsume::ID, method.nowait, &answer.into());
                        Ok(())
                    }
                    (Reply::Done(Err(QueueError::NoQueue)), Some(_)) if batching.is_some() => {
                        Err(basic_consume::batches_of_stream(&about))
                    }
                    (Reply::Done(Err(QueueError::NoQueue)), Some(topic)) => {
                        self.read_log(now, topic, consumer, (channel, number), method, prefetch)
                    }
                    (Reply::Done(Err(error)), _) => Err(of_kernel(error, &about)),
                    _ => Err(verbs::UNEXPECTED_REPLY),
                };
                if let Err(refusal) = consumed {
                    self.consumers.remove(consumer);
                    self.refuse(now, channel, BasicConsume::ID, refusal);
                }
            }
            PendingReply::Cancel(id) => {
                if let Some((channel, consumer)) = self.consumers.remove(id) {
                    self.forget_reply_to(channel, consumer);
                    self.session.handle_cancelled(now, channel, consumer);
                }
            }
            // Deliveries that were in flight arrive before the first reply, and their requeue needs a second round.
            PendingReply::ChannelReleased { channel, settle_count: Some(count) } if count != self.settle_count => {
                self.await_release(PendingReply::ChannelReleased { channel, settle_count: None });
            }
            PendingReply::ChannelReleased { channel, .. } => self.finish_release(now, CloseTarget::Channel(channel)),
            PendingReply::ConnectionReleased => self.finish_release(now, CloseTarget::Connection),
            PendingReply::Located { consumer, at, from } => self.located(now, consumer, at, from, reply),
            PendingReply::Read { consumer, at } => self.was_read(now, consumer, at, reply),
            PendingReply::Log(request_id, topic) => match reply {
                // A topic deleted in the meantime drops the message, as a deleted queue does.
                Reply::Published(Ok(_) | Err(PublishError::NotFound)) => {
                    self.published(now, request_id, Outcome::Accepted);
                }
                Reply::Published(Err(error)) => match of_publish(error, topic) {
                    Some(error) => self.publish_failed(now, request_id, "", error),
                    None => self.refuse_publish(
                        now,
                        request_id,
                        Refusal::Internal { what: "the topic refused the message" },
                    ),
                },
                _ => self.refuse_publish(now, request_id, verbs::UNEXPECTED_REPLY),
            },
            PendingReply::Publish { request_id, exchange, returned, log } => match reply {
                Reply::Routed(Ok(Routed { queues: 0, refused: 0 })) if log.is_some() => {
                    if let Some(log) = log {
                        self.publish_to_log(now, request_id, &log.0, log.1);
                    }
                }
                Reply::Routed(Ok(routed)) => {
                    let is_mandatory = returned.as_ref().is_some_and(|publish| publish.0.mandatory);
                    if routed.queues == 0 && routed.refused == 0 && !is_mandatory {
                        self.activity.dropped += u64::from(request_id.count);
                    }
                    self.trace_or_return(now, request_id.channel, routed, returned.as_deref());
                    let (taken, refused) = request_id.part(request_id.count.saturating_sub(routed.refused));
                    self.published(now, taken, Outcome::Accepted);
                    if refused.count > 0 {
                        self.published(now, refused, Outcome::Rejected);
                    }
                }
                Reply::Routed(Err(QueueError::Invalid(rejection))) if request_id.confirm.is_some() => {
                    self.confirm_each(now, request_id, &rejection);
                }
                Reply::Routed(Err(error)) => self.publish_failed(now, request_id, &exchange, error),
                _ => self.refuse_publish(now, request_id, verbs::UNEXPECTED_REPLY),
            },
            PendingReply::Commit { channel, publishes, leases } => match reply {
                Reply::Committed(Ok(routed)) => {
                    let is_partial = routed.iter().any(|routed| routed.refused > 0);
                    for (publish, routed) in publishes.iter().zip(routed) {
                        self.trace_or_return(now, channel, routed, Some(publish));
                    }
                    if is_partial {
                        // The kernel has settled the leases, so no delivery is requeued.
                        return self.refuse(now, channel, TxCommit::ID, Refusal::PartialCommit);
                    }
                    self.say(now, channel, TxCommit::ID, false, &TxCommitOk {}.into());
                }
                Reply::Committed(Err(error)) => {
                    // The error does not identify the publish, but most transactions use one exchange. The default
                    // exchange always exists, so skip it.
                    let named = publishes.iter().map(|(publish, _)| &publish.exchange).find(|name| !name.is_empty());
                    let exchange = named.cloned().unwrap_or_default();
                    let refusal = of_kernel(error, &ErrorContext { exchange, ..self.about() });
                    self.fail_commit(now, channel, leases, refusal);
                }
                _ => self.fail_commit(now, channel, leases, verbs::UNEXPECTED_REPLY),
            },
        }
    }

    fn about(&self) -> ErrorContext {
        ErrorContext {
            vhost: self.session.virtual_host().clone(),
            user: self.session.user().clone(),
            ..ErrorContext::default()
        }
    }

    fn trace_or_return(
        &mut self,
        now: Now,
        channel: ChannelKey,
        routed: Routed,
        publish: Option<&(BasicPublish, Content)>,
    ) {
        let Some((method, content)) = publish else { return };
        self.trace_publish(now, channel, method, content);
        if method.mandatory && routed.queues == 0 && routed.refused == 0 {
            self.activity.returned += 1;
            self.session.handle_returned(channel, method, content);
        }
    }

    /// Nacks the invalid messages of a batch, and the last messages that a full queue has refused.
    fn confirm_each(&mut self, now: Now, mut request_id: PublishRequestId, rejection: &Rejection) {
        let mut taken_left =
            request_id.count.saturating_sub(rejection.violations.len() as u32 + rejection.rest_refused);
        for index in 0..request_id.count {
            let is_taken = taken_left > 0 && rejection.reason_of(index).is_none();
            taken_left -= u32::from(is_taken);
            let (one, rest) = request_id.part(1);
            self.published(now, one, if is_taken { Outcome::Accepted } else { Outcome::Rejected });
            request_id = rest;
        }
    }

    /// Nacks a transient failure or an invalid message in confirm mode. Any other failure closes the channel or
    /// connection, so no loss is silent.
    fn publish_failed(&mut self, now: Now, request_id: PublishRequestId, exchange: &str, error: QueueError) {
        let may_pass = matches!(error, QueueError::Overloaded { .. } | QueueError::StorageFull | QueueError::Full(_));
        if (may_pass || matches!(error, QueueError::Invalid(_))) && request_id.confirm.is_some() {
            return self.published(now, request_id, Outcome::Rejected);
        }
        let refusal = of_kernel(error, &ErrorContext { exchange: exchange.into(), ..self.about() });
        self.refuse_publish(now, request_id, refusal);
    }

    fn got(&mut self, now: Now, channel: ChannelKey, queue: &ShortString, taken: Option<Box<queue::TakenRecord>>) {
        self.poll_count += 1;
        let Some(taken) = taken else {
            self.count(now, BasicGet::ID, 1, 0);
            self.activity.empty_polls += 1;
            return self.session.handle_got(now, channel, None);
        };
        let lease = taken.delivery.lease;
        let Some(delivery) = self.message(&taken.delivery) else {
            self.settle(vec![lease], SettleAction::Drop(DropReason::Unreadable));
            let refusal = Refusal::Internal { what: "a record cannot be read" };
            return self.refuse(now, channel, BasicGet::ID, refusal);
        };
        if !self.session.is_waiting(channel) {
            // The channel closed in the meantime.
            return self.settle(vec![lease], SettleAction::Release);
        }
        self.count(now, BasicGet::ID, 1, 0);
        self.trace_delivery(now, channel, queue, &delivery);
        let left = u32::try_from(taken.ready).unwrap_or(u32::MAX);
        self.session.handle_got(now, channel, Some((delivery, left)));
    }

    /// Sends a record to its consumer. Returns the lease to release if the consumer is gone.
    fn deliver(&mut self, now: Now, delivery: queue::Delivery) -> Option<Lease> {
        let lease = delivery.lease;
        let to =
            delivery.consumer.and_then(|consumer| self.consumers.take_capacity(consumer, delivery.available_bytes));
        let Some((channel, consumer)) = to else { return Some(lease) };
        let Some(message) = self.message(&delivery) else {
            self.settle(vec![lease], SettleAction::Drop(DropReason::Unreadable));
            return None;
        };
        if self.tracer.is_on
            && let Some(queue) = delivery.consumer.and_then(|id| self.consumers.queue(id))
        {
            self.trace_delivery(now, channel, &queue, &message);
        }
        (!self.session.handle_delivery(channel, consumer, message)).then_some(lease)
    }

    fn message(&mut self, delivery: &queue::Delivery) -> Option<Delivery> {
        let message = map::record::message(delivery, &mut self.properties)?;
        let lease = delivery.lease;
        let redelivered = delivery.redelivered;
        let map::record::Message { exchange, routing_key, content } = message;
        Some(Delivery { lease, redelivered, exchange, routing_key, content })
    }

    /// Returns byte credit to the kernel as output drains.
    fn return_credit(&mut self) {
        self.pump_streams();
        let Connection { consumers, session, commands, home_shard, .. } = self;
        consumers.give_back(
            |channel| session.has_capacity(channel),
            |consumer, bytes| {
                let credit = Command::Credit(Credit::Capacity { consumer, bytes });
                commands.push_back((*home_shard, RequestIds::<PendingReply>::NONE, credit));
            },
        );
    }
}
