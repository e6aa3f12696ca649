// SPDX-License-Identifier: Apache-2.0
//! Real shards on a log in memory, with routers, under the test's control.
//!
//! Owns: time, the routers, the validator and lost answers. Must not know: what is being tested.

use crate::definitions::{Destination, EVENTS, Target, Trigger};
use crate::requests::{DescribeTrigger, EventsError, Offsets, PutTrigger, Request, Saved, TriggerStatus};
use contract::memory::Budget;
use contract::service::{Opening, Service};
use contract::{Event, Submission};
use kernel::api::check::{ValidationRequest, ValidationResult, ValidationResults, Validator, Violation};
use kernel::api::command::{DeclareTopic, Isolation, LocateBy, Read, TopicSettings};
use kernel::api::queue::{DeclareQueue, Delivery, QueueSettings};
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, KeyGrant, NameGrant, UserDefinition};
use kernel::auth::quotas::{Amount, Measure, Party, Subject};
use kernel::auth::{Access, Principal};
use kernel::catalog::Topic;
use kernel::format::v1::entry::{Entries, Entry};
use kernel::shard::ShardConfig;
use kernel::{Command, Ctx, Reply};
use model::batch::{self, Batch, HEADER_BYTES, Header, NewRecord, Numbering, Record, Records};
use model::{ConnectionId, NamespaceId, Now, Offset, RequestId, ShardId, TopicId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use testkit::Shards;

const CLIENT: ConnectionId = ConnectionId(1);

pub struct World {
    shards: Shards,
    pub now: Now,
    access: Access,
    pub routers: Vec<Box<dyn Service>>,
    pub memory: Budget,
    /// The identity of the test's commands.
    pub ctx: Ctx,
    /// The routers' commands so far.
    pub read_count: usize,
    pub round_count: usize,
    /// The fates of the next rounds.
    pub faults: VecDeque<Fault>,
    number: u64,
}

#[derive(Clone, Copy)]
pub enum Fault {
    Overloaded,
    /// The round takes effect, and the router hears that its outcome is unknown.
    AnswerLost,
}

/// A record as a test sees it.
#[derive(Clone, Debug)]
pub struct Message {
    pub key: String,
    pub body: String,
    pub headers: BTreeMap<String, String>,
}

/// Defers every question, and refuses each value that holds `bad`.
#[derive(Debug)]
struct Slow;

impl Validator for Slow {
    fn passes_at_once(&self, _: Now, _: &ValidationRequest, _: &mut u64) -> bool {
        false
    }

    fn fingerprint(&self, request: &ValidationRequest) -> u64 {
        model::partitioner::stable_hash(request.batch.bytes())
    }

    fn coordinator(&self) -> u8 {
        0
    }

    fn forget(&self, _: Option<NamespaceId>) {}
}

fn verdict(request: &ValidationRequest) -> ValidationResult {
    let bad = (0..).zip(messages_of(request.batch.bytes())).filter(|(_, message)| message.body.contains("bad"));
    let violations: Arc<[Violation]> =
        bad.map(|(index, _)| Violation { index, reason: "the value is bad".into() }).collect();
    if violations.is_empty() { ValidationResult::Valid } else { ValidationResult::Invalid(violations) }
}

fn messages_of(mut batches: &[u8]) -> Vec<Message> {
    let mut messages = Vec::new();
    while let Some(header) = Header::read(batches) {
        let records = Records::of(&batches[HEADER_BYTES..header.bytes], &header);
        messages.extend(records.map(|record| Message::of(&record.unwrap())));
        batches = &batches[header.bytes..];
    }
    messages
}

impl Message {
    fn of(record: &Record<'_>) -> Message {
        let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
        let headers = record.headers().map(|(name, value)| (text(Some(name)), text(value))).collect();
        Message { key: text(record.key), body: text(record.value), headers }
    }
}

pub fn bodies(messages: &[Message]) -> Vec<&str> {
    messages.iter().map(|message| &*message.body).collect()
}

pub fn record(body: &str) -> NewRecord {
    NewRecord { value: Some(body.to_owned().into()), ..NewRecord::default() }
}

pub fn to_queue(name: &str) -> Target {
    Target { to: Destination::Queue(name.to_owned()), transform: None }
}

pub fn to_topic(name: &str) -> Target {
    Target { to: Destination::Topic(name.to_owned()), transform: None }
}

pub fn trigger(name: &str, topic: &str, pattern: &str, targets: impl Into<Vec<Target>>) -> Trigger {
    Trigger { name: name.to_owned(), topic: topic.to_owned(), pattern: pattern.to_owned(), targets: targets.into() }
}

impl World {
    pub fn new(shard_count: usize) -> World {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let shard_count = shard_count as u32;
        let config = ShardConfig { shard_count, validator: Some(Arc::new(Slow)), ..ShardConfig::default() };
        let mut world = World {
            shards: Shards::new(now, config, || vec![crate::coordinator()]),
            now,
            access: Access::default(),
            routers: Vec::new(),
            memory: Budget::new("", usize::MAX),
            ctx: testkit::anonymous(CLIENT),
            read_count: 0,
            round_count: 0,
            faults: VecDeque::new(),
            number: 100,
        };
        world.start();
        world.settle();
        world
    }

    fn start(&mut self) {
        self.shards.set_access(&Arc::new(self.access.clone()));
        self.shards.drain_all(self.now);
        self.add_router();
    }

    pub fn add_router(&mut self) {
        self.number += 1;
        let opening = Opening::plain(ShardId::META, ConnectionId(self.number), 1, self.now);
        let mut router = crate::router::open(&Opening { memory: self.memory.clone(), ..opening });
        router.handle_timeout(self.now, &self.shards.catalog);
        self.routers.push(router);
    }

    /// Loses the routers, and every frame that is not durable.
    pub fn crash(&mut self) {
        self.routers.clear();
        self.shards.restart(self.now);
        self.start();
    }

    /// The frames of the namespace's home shard.
    pub fn frame_count(&self) -> usize {
        self.shards.frames(ShardId::META).len()
    }

    /// The coordinator's key-value pairs that a replay of the home shard's log leaves.
    pub fn pair_count(&self) -> usize {
        let mut pairs = BTreeMap::new();
        for entry in self.shards.frames(ShardId::META).iter().flat_map(Entries::of) {
            match entry.unwrap() {
                Entry::KvPair { which: EVENTS, pair } => pairs.extend([(pair.key, pair.value)]),
                Entry::TopicDelete(topic) => pairs.retain(|key, _| !key[1..].starts_with(&topic.0)),
                _ => {}
            }
        }
        pairs.values().flatten().count()
    }

    fn submit(&mut self, Submission { shard, ctx, mut request_id, command }: Submission) {
        self.read_count += usize::from(matches!(command, Command::Read(_)) && ctx.connection != CLIENT);
        if matches!(command, Command::PublishVia { .. }) {
            self.round_count += 1;
            if let Some(fault) = self.faults.pop_front() {
                let busy = kernel::api::error::CoordinatorError::Overloaded { retry_after_ms: 1 };
                let reply = match fault {
                    Fault::Overloaded => Reply::Coordinated(Err(busy)),
                    Fault::AnswerLost => Reply::in_doubt(&command).unwrap(),
                };
                self.shards.events.push_back((ctx.connection, Event::Reply(request_id, reply)));
                let Fault::AnswerLost = fault else { return };
                request_id = RequestId(u64::MAX);
            }
        }
        self.shards[shard].submit(self.now, &ctx, request_id, command);
        self.shards.drain(self.now, shard);
    }

    /// Lets every party make one move. Returns false if no party had one.
    pub fn step(&mut self) -> bool {
        let now = self.now;
        let mut has_moved = self.shards.step(now);
        if let Some((shard, deferral)) = self.shards.validations.pop_front() {
            let verdicts = deferral.requests.iter().map(|(print, request)| (*print, verdict(request))).collect();
            self.shards[shard].handle_validation(now, ValidationResults { connection: deferral.connection, verdicts });
            self.shards.drain(now, shard);
            has_moved = true;
        }
        for index in 0..self.routers.len() {
            let router = &mut self.routers[index];
            if let Some(event) = self.shards.take_event(router.ctx().connection) {
                router.handle_event(now, &self.shards.catalog, event);
                has_moved = true;
            } else if router.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
                router.handle_timeout(now, &self.shards.catalog);
                has_moved = true;
            }
            while let Some(submission) = self.routers[index].poll_command() {
                self.submit(submission);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Runs until nothing happens without time.
    pub fn settle(&mut self) {
        assert!((0..1_000_000).any(|_| !self.step()), "somebody spins");
    }

    pub fn pass(&mut self, ms: u64) {
        let end_us = self.now.mono_us + ms * 1_000;
        while self.now.mono_us < end_us {
            self.settle();
            let shards = self.shards.poll_timeout().into_iter();
            let mono_us = shards.chain(self.routers.iter().filter_map(|it| it.poll_timeout())).fold(end_us, u64::min);
            self.now = Now { mono_us, wall_ms: self.now.wall_ms + (mono_us - self.now.mono_us) / 1_000 };
        }
        self.settle();
    }

    /// Returns with the reply, whatever else is under way.
    pub fn ask(&mut self, shard: ShardId, command: Command) -> Reply {
        self.submit(Submission { shard, ctx: Arc::new(self.ctx.clone()), request_id: RequestId(1), command });
        loop {
            if let Some(Event::Reply(_, reply)) = self.shards.take_event(CLIENT) {
                return reply;
            }
            assert!(self.step(), "no reply comes");
        }
    }

    pub fn request<R: Request>(&mut self, request: &R) -> Result<R::Answer, EventsError> {
        R::answer(self.ask(ShardId::META, request.command()))
    }

    /// Creates or changes a user, with expressions for configuring, writing and reading. `None` deletes the user.
    pub fn set_user(&mut self, name: &str, rights: Option<[&str; 3]>) {
        let grant = rights.map(|rights| {
            let [change, write, read] = rights.map(Arc::from);
            let names = NameGrant { change, write, read, nameless_topic: "amq.default".into() };
            AuthEntry::Grant(Grant { names: Some(names), ..Grant::default() })
        });
        self.access.apply(AuthEntryKey::User("root".into()), Some(AuthEntry::User(UserDefinition::default())));
        self.access.apply(AuthEntryKey::User(name.into()), rights.map(|_| AuthEntry::User(UserDefinition::default())));
        self.access.apply(AuthEntryKey::Grant(NamespaceId::DEFAULT, name.into()), grant);
        self.shards[ShardId::META].set_access(Arc::new(self.access.clone()));
    }

    /// Limits the keys with which a user writes one topic.
    pub fn limit_keys(&mut self, user: &str, topic: &str, keys: &str) {
        let key = AuthEntryKey::Grant(NamespaceId::DEFAULT, user.into());
        let Some(AuthEntry::Grant(mut grant)) = self.access.entry(&key) else { panic!("{user} has no grant") };
        grant.keys.push(KeyGrant { topic: topic.into(), write: keys.into(), read: ".*".into() });
        self.access.apply(key, Some(AuthEntry::Grant(grant)));
        self.shards[ShardId::META].set_access(Arc::new(self.access.clone()));
    }

    pub fn limit_rate(&mut self, user: &str, bytes_per_s: f64) {
        let key = AuthEntryKey::Quota(Subject::named(Party::User, user), Measure::BytesIn);
        self.access.apply(key, Some(AuthEntry::Quota(Amount::of(bytes_per_s))));
        self.shards.catalog.access = Arc::new(self.access.clone());
    }

    pub fn as_user<T>(&mut self, name: &str, work: impl FnOnce(&mut World) -> T) -> T {
        self.ctx.principal = self.access.principal(NamespaceId::DEFAULT, name).unwrap();
        let outcome = work(self);
        self.ctx.principal = Principal::Anonymous;
        outcome
    }

    pub fn add_topic(&mut self, name: &str, partition_count: u32, settings: TopicSettings) {
        self.number += 1;
        let topic = TopicId(u128::from(self.number).to_be_bytes());
        let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
        assert!(matches!(self.ask(ShardId::META, Command::DeclareTopic(declare)), Reply::Declared(Ok(_))));
    }

    pub fn add_queue(&mut self, name: &str, settings: QueueSettings) {
        let declare = DeclareQueue { name: name.into(), settings: Some(settings.into()), by_policy: false };
        assert!(matches!(self.ask(ShardId::META, Command::DeclareQueue(declare)), Reply::Queue(Ok(_))));
    }

    pub fn has_queue(&mut self, name: &str) -> bool {
        let lookup = DeclareQueue { name: name.into(), settings: None, by_policy: false };
        matches!(self.ask(ShardId::META, Command::DeclareQueue(lookup)), Reply::Queue(Ok(_)))
    }

    /// Carries out a command that answers with `Done`.
    pub fn change(&mut self, command: Command) {
        let reply = self.ask(ShardId::META, command);
        assert!(matches!(reply, Reply::Done(Ok(_))), "{reply:?}");
    }

    pub fn topic(&self, name: &str) -> Arc<Topic> {
        self.shards.catalog.by_name(&self.ctx.as_system(), name).unwrap().clone()
    }

    pub fn offsets(&mut self, topic: &str, by: LocateBy) -> Offsets {
        let topic = self.topic(topic);
        let replies = Vec::from_iter(Offsets::requests(&topic, by).map(|(shard, command)| self.ask(shard, command)));
        Offsets::of(&topic, replies).unwrap_or_default()
    }

    pub fn try_put(&mut self, trigger: Trigger) -> Result<Saved, EventsError> {
        let ends = self.offsets(&trigger.topic, LocateBy::End);
        self.request(&PutTrigger { trigger, ends, may_change: true })
    }

    pub fn put(&mut self, trigger: Trigger) {
        self.try_put(trigger).unwrap();
    }

    pub fn status(&mut self, name: &str) -> TriggerStatus {
        self.request(&DescribeTrigger(name.to_owned())).unwrap()
    }

    pub fn append(&mut self, topic: &str, index: usize, batch: Batch) {
        let placement = self.topic(topic).partitions[index];
        let publish = testkit::publish(placement.partition, batch);
        let reply = self.ask(placement.shard, Command::Publish(publish));
        assert!(matches!(reply, Reply::Published(Ok(_))), "{reply:?}");
    }

    pub fn publish(&mut self, topic: &str, index: usize, bodies: impl IntoIterator<Item = impl AsRef<str>>) {
        let timestamp_ms = self.now.wall_ms as i64;
        let records = Vec::from_iter(bodies.into_iter().map(|it| NewRecord { timestamp_ms, ..record(it.as_ref()) }));
        self.append(topic, index, batch::build(&records, Numbering::NONE));
    }

    pub fn read(&mut self, topic: &str, index: usize) -> Vec<Message> {
        self.settle();
        let placement = self.topic(topic).partitions[index];
        let partition = placement.partition;
        let isolation = Isolation::Committed;
        let read = Read { partition, from: Offset(0), bytes_max: u32::MAX, isolation, leader_epoch: None, watch: None };
        let Reply::Read(Ok(read)) = self.ask(placement.shard, Command::Read(read)) else { panic!("no records") };
        read.chunks.iter().flat_map(|chunk| messages_of(chunk)).collect()
    }

    pub fn take_one(&mut self, queue: &str) -> Option<Delivery> {
        let reply = self.ask(ShardId::META, Command::Take { queue: queue.into(), no_ack: true });
        let Reply::Taken(Ok(taken)) = reply else { panic!("{reply:?}") };
        taken.map(|taken| taken.delivery)
    }

    /// Empties a queue.
    pub fn take(&mut self, queue: &str) -> Vec<Message> {
        self.settle();
        let deliveries = std::iter::from_fn(|| self.take_one(queue));
        deliveries.map(|delivery| Message::of(&Record::of(&delivery.record, 0).unwrap())).collect()
    }
}
