// SPDX-License-Identifier: Apache-2.0
//! A minimal in-memory model of the kernel, for testing the head without a WAL or storage. Queues are maps and replies
//! are immediate. Only the router is the real one.

use bytes::Bytes;
use kernel::api::command::{DeclareTopic, LocateBy, TopicSettings};
use kernel::api::queue::{
    Atomic, AttributeValue, Bind, BindTo, Consume, Credit, DeadLetterRoute, Death, Deaths, DeclareExchange,
    DeclareQueue, Declared, Delivery, Exchange, Lease, Lifetime, Notice, Queue, QueueError, Route, Routed, Settle,
    SettleAction, TakenRecord,
};
use kernel::api::reply::{self as command_reply, Located, Published, ReadReply};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::ledger::queue::{ConsumerId, Handle, Overflow, SettleReason};
use kernel::routing::{BindError, Binding, Destination, Message, Router, Value};
use kernel::{Catalog, Command, Ctx, Reply};
use model::batch::{self, Header, NewRecord, Numbering, Record, Records};
use model::{ConnectionId, LeaderEpoch, NamespaceId, Now, Offset, PartitionId, RequestId, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

#[derive(Clone, Debug)]
struct StoredMessage {
    record: Bytes,
    timestamp_ms: i64,
    origin: kernel::api::command::Origin,
    redelivered: bool,
    failures: u32,
    deaths: Option<Arc<Deaths>>,
    sent: DeadLetterRoute,
    dies_ms: Option<u64>,
}

#[derive(Debug)]
struct Consumer {
    connection: ConnectionId,
    consume: Consume,
    /// Byte credit. The last delivery may overdraw it.
    capacity: i64,
}

#[derive(Debug)]
struct QueueState {
    queue: Arc<Queue>,
    ready: BTreeMap<(u8, u64), StoredMessage>,
    leased: BTreeMap<(u8, u64), (ConnectionId, Option<ConsumerId>, StoredMessage)>,
    consumers: VecDeque<Consumer>,
    was_consumed: bool,
}

/// A message for a connection.
#[derive(Debug)]
pub enum Out {
    Reply(RequestId, Reply),
    Wake(u64),
    Deliver(Vec<Delivery>),
    Notice(Notice),
}

/// The model kernel.
#[derive(Default)]
pub struct PlainKernel {
    pub out: VecDeque<(ConnectionId, Out)>,
    pub route_count: usize,
    pub catalog: Catalog,
    /// Each partition's batches, with offsets assigned.
    logs: BTreeMap<PartitionId, Vec<Bytes>>,
    watches: BTreeSet<(PartitionId, ConnectionId)>,
    now_ms: u64,
    router: Router,
    exchanges: BTreeMap<Arc<str>, Arc<Exchange>>,
    lines: BTreeMap<Arc<str>, QueueState>,
    pools: BTreeMap<(ConnectionId, u64), u32>,
    last: u64,
}

impl PlainKernel {
    pub fn handle(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        self.now_ms = now.wall_ms;
        let me = ctx.connection;
        let reply = match command {
            Command::DeclareExchange(declare) => Reply::Exchange(self.declare_exchange(ctx, declare)),
            Command::DeleteExchange { name, if_unused } => Reply::Done(self.delete_exchange(&name, if_unused)),
            Command::DeclareQueue(declare) => Reply::Queue(self.declare_queue(me, declare)),
            Command::DeleteQueue { name, if_unused, if_empty } => {
                Reply::Done(self.delete_queue(me, &name, if_unused, if_empty))
            }
            Command::Purge { queue } => Reply::Done(self.line(me, &queue).map(|line| {
                let count = line.ready.len() as u64;
                line.ready.clear();
                count
            })),
            Command::Bind(bind) => Reply::Done(self.bind(ctx, &bind, true)),
            Command::Unbind(bind) => Reply::Done(self.bind(ctx, &bind, false)),
            Command::Route(route) => Reply::Routed(self.check(&route).map(|()| self.route(&route))),
            Command::Atomic(atomic) => Reply::Committed(self.atomic(me, *atomic)),
            Command::Consume(consume) => Reply::Done(self.consume(me, consume)),
            Command::Cancel { consumer, .. } => {
                self.remove_consumers(|known| known.connection == me && known.consume.consumer == consumer);
                Reply::Done(Ok(0))
            }
            Command::Take { queue, no_ack } => Reply::Taken(self.take(me, &queue, no_ack)),
            Command::Settle(settle) => {
                self.settle(me, &settle);
                return self.deliver();
            }
            Command::Credit(credit) => {
                self.credit(me, credit);
                return self.deliver();
            }
            Command::Gone => {
                self.gone(me);
                return self.deliver();
            }
            Command::DeclareTopic(declare) => Reply::Declared(Ok(self.declare_topic(ctx, declare))),
            Command::DeleteTopic { topic } => {
                let left: Vec<Arc<Topic>> =
                    self.catalog.topics(ctx).filter(|known| known.id != topic).cloned().collect();
                self.catalog = left.into_iter().fold(Catalog::default(), Catalog::with);
                Reply::Deleted(Ok(()))
            }
            Command::Publish(publish) => {
                let base_offset = self.append_to_log(publish.partition, &publish.batch);
                Reply::Published(Ok(Published { base_offset, start: Offset(0), duplicate: false }))
            }
            Command::Locate(locate) => {
                let end = self.end_of(locate.partition);
                let offset = match locate.by {
                    LocateBy::Start => Some(Offset(0)),
                    LocateBy::End => Some(end),
                    // All records of a test share one timestamp.
                    LocateBy::Timestamp(ms) => (ms <= self.now_ms as i64).then_some(Offset(0)),
                    other => panic!("{other:?}"),
                };
                Reply::Located(Ok(Located { offset, timestamp_ms: None, leader_epoch: LeaderEpoch(0) }))
            }
            Command::Read(read) => {
                let high = self.end_of(read.partition);
                let batches = self.logs.get(&read.partition).into_iter().flatten();
                let next = |batch: &&Bytes| Header::read(batch).expect("a header").next_offset() > read.from;
                let chunks: Vec<Bytes> = batches.filter(next).cloned().collect();
                if chunks.is_empty() {
                    self.watches.insert((read.partition, me));
                }
                let bytes = chunks.iter().map(Bytes::len).sum();
                let start = Offset(0);
                Reply::Read(Ok(ReadReply {
                    chunks,
                    bytes,
                    next: high.max(read.from),
                    start,
                    stable: high,
                    high,
                    aborted: Vec::new(),
                }))
            }
            other => panic!("{other:?}"),
        };
        self.out.push_back((me, Out::Reply(request_id, reply)));
        self.deliver();
    }

    /// Advances the clock.
    pub fn pass(&mut self, now: Now) {
        self.now_ms = now.wall_ms;
        self.deliver();
    }

    fn declare_topic(&mut self, ctx: &Ctx, declare: DeclareTopic) -> command_reply::Declared {
        let placements = (0..declare.partition_count).map(|_| {
            self.last += 1;
            Placement { partition: PartitionId(self.last), shard: ShardId::META, epoch_base: 0 }
        });
        let partitions: Arc<[Placement]> = placements.collect();
        let DeclareTopic { topic: id, name, partition_count, settings, .. } = declare;
        let topic = Topic { id, namespace: ctx.namespace, name, partitions, settings, owner: None };
        self.catalog = std::mem::take(&mut self.catalog).with(Arc::new(topic));
        command_reply::Declared { topic: id, partition_count }
    }

    fn end_of(&self, partition: PartitionId) -> Offset {
        let last = self.logs.get(&partition).and_then(|batches| batches.last());
        last.map_or(Offset(0), |batch| Header::read(batch).expect("a header").next_offset())
    }

    fn append_to_log(&mut self, partition: PartitionId, batch: &batch::Batch) -> Offset {
        let base_offset = self.end_of(partition);
        let mut bytes = batch.bytes().to_vec();
        batch::patch(&mut bytes, base_offset, LeaderEpoch(0));
        self.logs.entry(partition).or_default().push(bytes.into());
        let (woken, others) = std::mem::take(&mut self.watches).into_iter().partition(|(of, _)| *of == partition);
        self.watches = others;
        let woken: BTreeSet<(PartitionId, ConnectionId)> = woken;
        self.out.extend(woken.into_iter().map(|(partition, connection)| (connection, Out::Wake(partition.0))));
        base_offset
    }

    /// Lists a topic or queue as a Kafka client sees it, one line per record.
    pub fn read(&self, name: &str) -> Vec<String> {
        if let Some(name) = name.strip_prefix("t:") {
            let topic = self.catalog.by_name(&self.ctx(), name).expect("a topic");
            let batches = topic.partitions.iter().enumerate().flat_map(|(index, placement)| {
                self.logs.get(&placement.partition).into_iter().flatten().map(move |batch| (index, batch))
            });
            return batches
                .flat_map(|(index, batch)| {
                    let header = Header::read(batch).expect("a header");
                    let records = batch::inflate(batch, &header).expect("a batch");
                    let records: Vec<String> = Records::of(&records, &header)
                        .map(|record| {
                            let record = record.expect("a record");
                            let offset = header.base_offset.0 + record.offset_delta as u64;
                            let text = |bytes: Option<&[u8]>| bytes.map_or("none".into(), crate::wire::sample::quote);
                            format!("{index}/{offset} {} {}", text(record.key), text(record.value))
                        })
                        .collect();
                    records
                })
                .collect();
        }
        let text = |bytes: &[u8]| crate::wire::sample::quote(bytes);
        let show = |kept: &StoredMessage| {
            let record = Record::of(&kept.record, kept.timestamp_ms).expect("a record");
            let key = record.key.map_or("none".to_string(), text);
            let value = record.value.map_or("none".to_string(), text);
            let headers = record
                .headers()
                .map(|(name, value)| format!(" {}={}", text(name), value.map_or("none".to_string(), text)));
            format!("{} {key} {value}{}", record.timestamp_ms, headers.collect::<String>())
        };
        self.lines[name].ready.values().map(show).collect()
    }

    /// Writes a record to a topic or queue as a Kafka client would.
    pub fn produce(&mut self, line: &str) {
        let mut words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let mut next = || words.next().filter(|word| &word[..] != b"none");
        let name = next().expect("a queue");
        let key = next();
        let value = next();
        let headers = words.map(|word| {
            let at = word.iter().position(|byte| *byte == b'=').expect("a value");
            (word.slice(..at), Some(word.slice(at + 1..)).filter(|value| &value[..] != b"none"))
        });
        let timestamp_ms = self.now_ms as i64;
        let batch =
            batch::build(&[NewRecord { timestamp_ms, key, value, headers: headers.collect() }], Numbering::NONE);
        if let Some(topic) = name.strip_prefix(b"t:") {
            let ctx = self.ctx();
            let name: Arc<str> = String::from_utf8_lossy(topic).into();
            if self.catalog.by_name(&ctx, &name).is_none() {
                let topic = TopicId([7; 16]);
                let settings = TopicSettings::default();
                let partition_count = 2;
                let declare =
                    DeclareTopic { topic, name: name.clone(), partition_count, settings, validate_only: false };
                self.declare_topic(&ctx, declare);
            }
            let topic = self.catalog.by_name(&ctx, &name).expect("a topic").clone();
            // Round-robin.
            let shortest = topic.partitions.iter().min_by_key(|placement| self.end_of(placement.partition));
            self.append_to_log(shortest.expect("a partition").partition, &batch);
            return;
        }
        let origin = kernel::api::command::Origin::VERBATIM;
        let keys = vec![name];
        let topic = Arc::from("");
        self.route(&Route::plain(topic, keys, batch, origin));
        self.deliver();
    }

    /// The context of the Kafka client.
    fn ctx(&self) -> Ctx {
        Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(0) }
    }

    fn declare_exchange(&mut self, ctx: &Ctx, declare: DeclareExchange) -> Result<Declared<Exchange>, QueueError> {
        let existed = self.exchanges.contains_key(&declare.name);
        if !existed {
            let settings = declare.settings.ok_or(QueueError::NoTopic)?;
            assert_detached(&settings.stored);
            let name = declare.name.clone();
            let kind = settings.kind.clone();
            self.router.put_topic(declare.id, ctx.namespace, &name, kind, settings.alternate.clone());
            self.exchanges.insert(name.clone(), Arc::new(Exchange { id: declare.id, name, settings, owner: None }));
        }
        let object = self.exchanges[&declare.name].clone();
        Ok(Declared { object, existed, ready: 0, consumers: 0 })
    }

    fn delete_exchange(&mut self, name: &Arc<str>, if_unused: bool) -> Result<u64, QueueError> {
        let exchange = self.exchanges.get(name).ok_or(QueueError::NoTopic)?;
        if if_unused && self.router.bindings_from(exchange.id) > 0 {
            return Err(QueueError::InUse);
        }
        self.router.remove_topic(exchange.id);
        self.exchanges.remove(name);
        Ok(0)
    }

    /// A queue that this connection may use.
    fn line(&mut self, me: ConnectionId, name: &str) -> Result<&mut QueueState, QueueError> {
        let line = self.lines.get_mut(name).ok_or(QueueError::NoQueue)?;
        match line.queue.settings.life {
            Lifetime::Connection(owner) if owner != me => Err(QueueError::Locked),
            _ => Ok(line),
        }
    }

    fn declare_queue(&mut self, me: ConnectionId, declare: DeclareQueue) -> Result<Declared<Queue>, QueueError> {
        let existed = self.lines.contains_key(&declare.name);
        if !existed {
            let settings = declare.settings.ok_or(QueueError::NoQueue)?;
            assert_detached(&settings.stored);
            self.last += 1;
            let queue =
                Arc::new(Queue { id: PartitionId(self.last), name: declare.name.clone(), settings, owner: None });
            let ready = BTreeMap::new();
            let leased = BTreeMap::new();
            let consumers = VecDeque::new();
            let line = QueueState { queue, ready, leased, consumers, was_consumed: false };
            self.lines.insert(declare.name.clone(), line);
        }
        let line = self.line(me, &declare.name)?;
        let ready = line.ready.len() as u64;
        let consumers = line.consumers.len() as u64;
        Ok(Declared { object: line.queue.clone(), existed, ready, consumers })
    }

    fn delete_queue(
        &mut self,
        me: ConnectionId,
        name: &Arc<str>,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, QueueError> {
        let line = self.line(me, name)?;
        if if_unused && !line.consumers.is_empty() {
            return Err(QueueError::InUse);
        }
        if if_empty && !line.ready.is_empty() {
            return Err(QueueError::NotEmpty);
        }
        Ok(self.drop_queue(name))
    }

    fn drop_queue(&mut self, name: &Arc<str>) -> u64 {
        let Some(line) = self.lines.remove(name) else { return 0 };
        self.router.remove_destination(Destination::Queue(line.queue.id));
        for consumer in &line.consumers {
            let notice = Notice::ConsumerGone(consumer.consume.consumer);
            self.out.push_back((consumer.connection, Out::Notice(notice)));
        }
        line.ready.len() as u64
    }

    fn bind(&mut self, ctx: &Ctx, bind: &Bind, is_bind: bool) -> Result<u64, QueueError> {
        let source = self.exchanges.get(&bind.source).ok_or(QueueError::NoTopic)?.id;
        let destination = match &bind.destination {
            BindTo::Queue(name) => Destination::Queue(match self.catalog.by_name(ctx, name) {
                Some(topic) if !self.lines.contains_key(name) => topic.partitions[0].partition,
                _ => self.line(ctx.connection, name)?.queue.id,
            }),
            BindTo::Topic(name) => {
                let exchange = self.exchanges.get(name).ok_or(QueueError::Bind(BindError::NoDestination))?;
                Destination::Topic(exchange.id)
            }
        };
        if is_bind {
            assert_detached(&bind.arguments.stored);
            self.router.check(source, destination, &bind.key, &bind.arguments).map_err(QueueError::Bind)?;
            let Bind { key, arguments, .. } = bind.clone();
            let number = self.router.number_next();
            self.router.bind(Arc::new(Binding { source, destination, key, arguments, user: None, number }));
        } else {
            self.router.unbind(source, destination, &bind.key, &bind.arguments);
        }
        Ok(0)
    }

    fn check(&self, route: &Route) -> Result<(), QueueError> {
        match self.exchanges.get(&route.topic) {
            _ if route.topic.is_empty() => Ok(()),
            None => Err(QueueError::NoTopic),
            Some(exchange) if exchange.settings.internal => Err(QueueError::Unsupported),
            Some(_) => Ok(()),
        }
    }

    fn route(&mut self, route: &Route) -> Routed {
        self.route_count += 1;
        let header = *route.batch.header();
        let records = batch::inflate(route.batch.bytes(), &header).expect("a batch");
        let mut routed = Routed { queues: 0, refused: 0 };
        for record in Records::of(&records, &header) {
            let record = record.expect("a record");
            let kept = StoredMessage {
                record: records.slice_ref(record.fields),
                timestamp_ms: record.timestamp_ms,
                origin: route.origin,
                redelivered: false,
                failures: 0,
                deaths: None,
                sent: DeadLetterRoute { topic: route.topic.clone(), keys: route.keys.clone() },
                dies_ms: route.ttl_ms.map(|ttl_ms| self.now_ms + ttl_ms),
            };
            let Routed { queues, refused } = self.put(&kept, route);
            routed = Routed { queues, refused: routed.refused + refused };
        }
        routed
    }

    /// The queues for a message: by name on the default exchange, otherwise from the router.
    fn destinations(&self, topic: &str, keys: &[Bytes], route: Option<&Route>) -> Vec<Arc<str>> {
        if topic.is_empty() {
            let named = keys.iter().filter_map(|key| std::str::from_utf8(key).ok());
            let known = named.filter_map(|name| self.lines.get(name)).map(|line| line.queue.name.clone());
            let known: std::collections::BTreeSet<Arc<str>> = known.collect();
            return known.into_iter().collect();
        }
        let Some(exchange) = self.exchanges.get(topic) else { return Vec::new() };
        let attributes = route.and_then(|route| route.attributes.as_deref()).cloned().unwrap_or_default();
        let headers: Vec<(&[u8], Value<'_>)> =
            attributes.headers.iter().map(|(name, value)| (&name[..], routing_value(value))).collect();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let message = Message {
            keys: &keys,
            headers: &headers,
            message_id: attributes.message_id.as_deref(),
            correlation_id: attributes.correlation_id.as_deref(),
            timestamp: attributes.timestamp.as_deref(),
        };
        let queues = self.router.route(exchange.id, &message).map(|routed| routed.queues).unwrap_or_default();
        let name = |id: &PartitionId| {
            self.lines.values().find(|line| line.queue.id == *id).map(|line| line.queue.name.clone())
        };
        queues.iter().filter_map(name).collect()
    }

    fn put(&mut self, kept: &StoredMessage, route: &Route) -> Routed {
        let mut routed = Routed { queues: 0, refused: 0 };
        for name in self.destinations(&route.topic, &route.keys, Some(route)) {
            match self.append(&name, kept.clone(), route.priority) {
                true => routed.queues += 1,
                false => routed.refused = 1,
            }
        }
        routed
    }

    /// Returns false if the queue is full and rejects publishes.
    fn append(&mut self, name: &Arc<str>, mut kept: StoredMessage, priority: u8) -> bool {
        self.last += 1;
        let key = self.last;
        let Some(line) = self.lines.get_mut(name) else { return true };
        let settings = line.queue.settings.clone();
        let records_max = settings.ledger.records_max.unwrap_or(u64::MAX);
        let overflow = settings.ledger.overflow;
        if overflow != Overflow::DropHead && line.ready.len() as u64 >= records_max {
            if overflow == Overflow::RejectToDeadLetters {
                self.dead_letter(name, kept, SettleReason::Dropped);
            }
            return false;
        }
        let own_ms = settings.ledger.ttl_ms.map(|ttl_ms| self.now_ms + ttl_ms);
        kept.dies_ms = kept.dies_ms.into_iter().chain(own_ms).min();
        let lane = settings.priority_max - priority.min(settings.priority_max);
        line.ready.insert((lane, key), kept);
        let dropped = if line.ready.len() as u64 > records_max { line.ready.pop_first() } else { None };
        if let Some((_, dropped)) = dropped {
            self.dead_letter(name, dropped, SettleReason::Dropped);
        }
        true
    }

    /// Dead-letters a message if the queue has a dead-letter exchange.
    fn dead_letter(&mut self, name: &Arc<str>, mut kept: StoredMessage, why: SettleReason) {
        let Some(to) = self.lines.get(name).and_then(|line| line.queue.settings.dead_letter.clone()) else { return };
        let mut rows = kept.deaths.as_ref().map_or(Vec::new(), |deaths| deaths.rows.clone());
        let known = rows.iter().position(|row| row.queue == *name && row.why == why);
        let mut row = match known {
            Some(at) => rows.remove(at),
            None => {
                let sent = kept.deaths.as_ref().map(|deaths| deaths.sent.clone());
                Death { queue: name.clone(), why, count: 0, first_ms: self.now_ms, sent }
            }
        };
        row.count += 1;
        rows.insert(0, row);
        let keys = to.key.map_or_else(|| kept.sent.keys.clone(), |key| vec![Bytes::copy_from_slice(&key)]);
        kept.sent = DeadLetterRoute { topic: to.topic, keys };
        kept.deaths = Some(Arc::new(Deaths { sent: kept.sent.clone(), rows, redrives: 0 }));
        (kept.dies_ms, kept.failures, kept.redelivered) = (None, 0, false);
        let DeadLetterRoute { topic, keys } = kept.sent.clone();
        for name in self.destinations(&topic, &keys, None) {
            self.append(&name, kept.clone(), 0);
        }
    }

    fn atomic(&mut self, me: ConnectionId, atomic: Atomic) -> Result<Vec<Routed>, QueueError> {
        atomic.routes.iter().try_for_each(|route| self.check(route))?;
        let routed = atomic.routes.iter().map(|route| self.route(route)).collect();
        atomic.settles.iter().for_each(|settle| self.settle(me, settle));
        Ok(routed)
    }

    fn consume(&mut self, me: ConnectionId, consume: Consume) -> Result<u64, QueueError> {
        if let Some(pool) = consume.pool {
            self.pools.insert((me, pool.id), pool.records_max);
        }
        let line = self.line(me, &consume.queue)?;
        let is_taken = line.consumers.iter().any(|known| known.consume.exclusive);
        if is_taken || (consume.exclusive && !line.consumers.is_empty()) {
            return Err(QueueError::ConsumerExclusive);
        }
        let at = line.consumers.iter().position(|known| known.consume.priority < consume.priority);
        let capacity = consume.available_bytes as i64;
        line.consumers.insert(at.unwrap_or(line.consumers.len()), Consumer { connection: me, consume, capacity });
        line.was_consumed = true;
        Ok(0)
    }

    fn remove_consumers(&mut self, is_one: impl Fn(&Consumer) -> bool) {
        let mut unused = Vec::new();
        for line in self.lines.values_mut() {
            line.consumers.retain(|consumer| !is_one(consumer));
            if line.queue.settings.auto_delete && line.was_consumed && line.consumers.is_empty() {
                unused.push(line.queue.name.clone());
            }
        }
        for name in &unused {
            self.drop_queue(name);
        }
    }

    fn take(&mut self, me: ConnectionId, name: &str, no_ack: bool) -> Result<Option<Box<TakenRecord>>, QueueError> {
        let line = self.line(me, name)?;
        if line.queue.settings.consumers_only {
            return Err(QueueError::Unsupported);
        }
        let Some((key, kept)) = line.ready.pop_first() else { return Ok(None) };
        let delivery = delivery(line.queue.id, None, key, &kept);
        if !no_ack {
            line.leased.insert(key, (me, None, kept));
        }
        Ok(Some(Box::new(TakenRecord { delivery, ready: line.ready.len() as u64 })))
    }

    fn settle(&mut self, me: ConnectionId, settle: &Settle) {
        for lease in &settle.leases {
            let Lease { queue, handle: Handle { lane, key, .. } } = *lease;
            let Some(line) = self.lines.values_mut().find(|line| line.queue.id == queue) else { continue };
            let Some((connection, _, mut kept)) = line.leased.remove(&(lane, key)) else { continue };
            assert_eq!(connection, me, "somebody else's");
            let name = line.queue.name.clone();
            match settle.how {
                SettleAction::Ack | SettleAction::Drop(_) => {}
                SettleAction::Reject => self.dead_letter(&name, kept, SettleReason::Rejected),
                SettleAction::Release => {
                    let ledger = &line.queue.settings.ledger;
                    kept.failures += u32::from(ledger.counts_failures);
                    kept.redelivered = true;
                    if ledger.failures_max.is_some_and(|max| kept.failures > max) {
                        self.dead_letter(&name, kept, SettleReason::Failed);
                    } else {
                        line.ready.insert((lane, key), kept);
                    }
                }
            }
        }
    }

    fn credit(&mut self, me: ConnectionId, credit: Credit) {
        let find =
            |lines: &mut BTreeMap<Arc<str>, QueueState>, id: ConsumerId, perform: &mut dyn FnMut(&mut Consumer)| {
                let all = lines.values_mut().flat_map(|line| &mut line.consumers);
                all.filter(|known| known.connection == me && known.consume.consumer == id).for_each(perform);
            };
        match credit {
            Credit::Capacity { consumer, bytes } => {
                find(&mut self.lines, consumer, &mut |known| known.capacity += bytes as i64);
            }
            Credit::Records { consumer, records_max } => {
                find(&mut self.lines, consumer, &mut |known| known.consume.records_max = records_max);
            }
            Credit::Batches { .. } => unreachable!("the real kernel's tests cover batches"),
            Credit::Pool(pool) => drop(self.pools.insert((me, pool.id), pool.records_max)),
            Credit::Join { consumer, pool } => {
                find(&mut self.lines, consumer, &mut |known| known.consume.pool = Some(pool));
            }
        }
    }

    fn gone(&mut self, me: ConnectionId) {
        let leases = self.lines.values().flat_map(|line| {
            let own = line.leased.iter().filter(|(_, (connection, ..))| *connection == me);
            own.map(|((lane, key), _)| lease(line.queue.id, *lane, *key))
        });
        let leases = leases.collect();
        self.remove_consumers(|known| known.connection == me);
        self.settle(me, &Settle { leases, how: SettleAction::Release });
        let own = self.lines.values().filter(|line| line.queue.settings.life == Lifetime::Connection(me));
        let own: Vec<Arc<str>> = own.map(|line| line.queue.name.clone()).collect();
        for name in &own {
            self.drop_queue(name);
        }
    }

    /// Delivers ready messages and dead-letters expired ones.
    fn deliver(&mut self) {
        let names: Vec<Arc<str>> = self.lines.keys().cloned().collect();
        for name in names {
            while let Some(line) = self.lines.get_mut(&name) {
                let Some((key, head)) = line.ready.first_key_value() else { break };
                let key = *key;
                let is_old = head.dies_ms.is_some_and(|dies_ms| dies_ms <= self.now_ms);
                let leased = |connection: ConnectionId, is_its: &dyn Fn(ConsumerId) -> bool| {
                    let all =
                        line.leased.values().filter(|(known, id, _)| *known == connection && id.is_some_and(is_its));
                    all.count() as u32
                };
                let is_single = line.queue.settings.ledger.single_active;
                let can_take = |consumer: &Consumer| {
                    let Consumer { connection, consume, capacity } = consumer;
                    let has_pool = consume
                        .pool
                        .is_none_or(|pool| leased(*connection, &|_| true) < self.pools[&(*connection, pool.id)]);
                    let has_own =
                        consume.records_max.is_none_or(|max| leased(*connection, &|id| id == consume.consumer) < max);
                    *capacity > 0 && has_pool && has_own
                };
                let in_turn = if is_single { 1 } else { usize::MAX };
                let Some(at) = line.consumers.iter().take(in_turn).position(can_take) else {
                    if !is_old {
                        break;
                    }
                    let kept = line.ready.remove(&key).expect("the head");
                    self.dead_letter(&name, kept, SettleReason::Expired);
                    continue;
                };
                let kept = line.ready.remove(&key).expect("the head");
                let consumer = &mut line.consumers[at];
                let connection = consumer.connection;
                let id = consumer.consume.consumer;
                let delivery = delivery(line.queue.id, Some(id), key, &kept);
                consumer.capacity -= i64::from(delivery.available_bytes);
                if !consumer.consume.no_ack {
                    line.leased.insert(key, (connection, Some(id), kept));
                }
                // Consumers of equal priority take turns.
                let same = line
                    .consumers
                    .iter()
                    .rposition(|known| known.consume.priority == line.consumers[at].consume.priority);
                if !is_single && let Some(consumer) = line.consumers.remove(at) {
                    line.consumers.insert(same.unwrap_or(at), consumer);
                }
                self.out.push_back((connection, Out::Deliver(vec![delivery])));
            }
        }
    }
}

/// Asserts that long-lived bytes do not pin the input buffer.
fn assert_detached(stored: &Bytes) {
    assert!(stored.is_empty() || stored.is_unique());
}

fn lease(queue: PartitionId, lane: u8, key: u64) -> Lease {
    Lease { queue, handle: Handle { lane, key, number: 0 } }
}

fn delivery(
    queue: PartitionId,
    consumer: Option<ConsumerId>,
    (lane, key): (u8, u64),
    kept: &StoredMessage,
) -> Delivery {
    Delivery {
        consumer,
        lease: lease(queue, lane, key),
        redelivered: kept.redelivered,
        failures: kept.failures,
        timestamp_ms: kept.timestamp_ms,
        record: kept.record.clone(),
        available_bytes: kept.record.len() as u32,
        origin: kept.origin,
        topic: None,
        deaths: kept.deaths.clone(),
        remaining: None,
    }
}

fn routing_value(value: &AttributeValue) -> Value<'_> {
    match value {
        AttributeValue::Void => Value::Void,
        AttributeValue::Bool(value) => Value::Bool(*value),
        AttributeValue::Int(value) => Value::Int(*value),
        AttributeValue::Float(value) => Value::Float(*value),
        AttributeValue::Bytes(value) => Value::Bytes(value),
        AttributeValue::Other(value) => Value::Other(value),
    }
}
