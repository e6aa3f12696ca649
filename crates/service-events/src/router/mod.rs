// SPDX-License-Identifier: Apache-2.0
//! The session that runs the triggers of one shard's namespaces. See `docs/internals/events.md`.
//!
//! | file | owns |
//! |---|---|
//! | `bus.rs`, `partition.rs`, `lane.rs` | a topic's triggers, their reads and rounds, and one trigger's positions |
//! | `scan.rs` | the matching of a read |
//! | `copies.rs`, `packing.rs`, `pending.rs` | the records for a target, their batches, and their retries |
//! | `redrive.rs` | the dead letters that return |
//! | `agenda.rs` | turns and timers |
//!
//! This file owns the session's commands and events. Must not know: how the coordinator stores a round.
//!
//! The router keeps nothing that must last. Only the coordinator's comparison of cursors makes a copy happen once.
//! Bound: one call does one turn, which matches at most one slice. The driver calls again through the timeout.

mod agenda;
mod bus;
mod copies;
mod lane;
mod packing;
mod partition;
mod pending;
mod redrive;
mod scan;

use crate::debts::Debts;
use crate::definitions::{Kind, Owner};
use crate::requests::{Active, ActiveTrigger, Request, Update};
use crate::round::TriggerRound;
use crate::watch::{Watch, system_ctx};
use agenda::{Agenda, UniqueQueue};
use bus::Bus;
use contract::memory::{self, Budget, ClientMemory};
use contract::service::{Opening, Service};
use contract::{Close, Event, RequestIds, Served, Session, Submission};
use copies::Rule;
use core::net::Ipv4Addr;
use kernel::api::command::{Isolation, Read};
use kernel::api::error::ReadError;
use kernel::api::queue::{Delivery, Notice};
use kernel::ledger::queue::ConsumerId;
use kernel::{Catalog, Command, Ctx, Reply};
use model::{NamespaceId, Now, Offset, RequestId, ShardId, TopicId};
use packing::RoundContext;
use partition::{Next, Partition};
use redrive::Redrive;
use scan::ScanMemory;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Weak};

const READ_BYTES_MAX: u32 = 1024 * 1024;
/// At most this many partitions hold a read, or the round that follows. Further partitions wait in line.
const READERS_MAX: usize = 32;
/// One namespace's costly triggers leave the other reads to other namespaces.
const NAMESPACE_READERS_MAX: usize = READERS_MAX * 3 / 4;

/// A topic's id, and the index of a partition.
type PartitionKey = (TopicId, u32);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Partition(PartitionKey),
    Redrive(ConsumerId),
}

struct Router {
    ctx: Arc<Ctx>,
    shard: ShardId,
    watch: Watch,
    /// The topic and the consumer of each working trigger.
    triggers: BTreeMap<(NamespaceId, String), (TopicId, ConsumerId)>,
    buses: BTreeMap<TopicId, Bus>,
    redrives: BTreeMap<ConsumerId, (Arc<Ctx>, Redrive)>,
    /// The redrives of earlier definitions, which end with the answer to their round.
    retired: BTreeSet<ConsumerId>,
    consumer_count: u64,
    agenda: Agenda<Job>,
    readers: BTreeMap<PartitionKey, NamespaceId>,
    waiting_readers: BTreeMap<NamespaceId, UniqueQueue<PartitionKey>>,
    /// The namespace that has started the latest read.
    last_reading: NamespaceId,
    /// By the watch's number, which is the partition's id.
    watches: BTreeMap<u64, (ShardId, PartitionKey)>,
    request_ids: RequestIds<Job>,
    commands: VecDeque<Submission>,
    budget: Budget,
    owners: BTreeMap<(NamespaceId, Option<String>), Weak<ClientMemory>>,
    scan_memory: ScanMemory,
    debts: Debts,
}

/// Opens the router of one shard.
pub fn open(opening: &Opening) -> Box<dyn Service> {
    Box::new(Router {
        ctx: system_ctx(NamespaceId::DEFAULT, opening.connection),
        shard: opening.shard,
        watch: Watch::new(Kind::Trigger, opening.shard, opening.connection),
        triggers: BTreeMap::new(),
        buses: BTreeMap::new(),
        redrives: BTreeMap::new(),
        retired: BTreeSet::new(),
        consumer_count: 0,
        agenda: Agenda::new(),
        readers: BTreeMap::new(),
        waiting_readers: BTreeMap::new(),
        last_reading: NamespaceId::DEFAULT,
        watches: BTreeMap::new(),
        request_ids: RequestIds::default(),
        commands: VecDeque::new(),
        budget: opening.memory.clone(),
        owners: BTreeMap::new(),
        scan_memory: ScanMemory::default(),
        debts: Debts::default(),
    })
}

impl Router {
    fn take_updates(&mut self, catalog: &Catalog, updates: Vec<Update>) {
        let mut topics = BTreeSet::new();
        for Update { namespace, name, active } in updates {
            topics.extend(self.stop_trigger((namespace, name)));
            if let Some(Active::Trigger(active)) = active {
                topics.insert(active.topic);
                self.start_trigger(catalog, namespace, &active);
            }
        }
        self.owners.retain(|_, memory| memory.strong_count() > 0);
        for topic in topics {
            let count = self.buses.get(&topic).map_or(0, |bus| bus.partitions.len() as u32);
            (0..count).for_each(|index| self.agenda.wake(Job::Partition((topic, index))));
        }
    }

    /// Returns the trigger's topic.
    fn stop_trigger(&mut self, key: (NamespaceId, String)) -> Option<TopicId> {
        let (topic, consumer) = self.triggers.remove(&key)?;
        self.buses.get_mut(&topic)?.remove(&key.1);
        self.retired.insert(consumer);
        self.agenda.wake(Job::Redrive(consumer));
        Some(topic)
    }

    fn start_trigger(&mut self, catalog: &Catalog, namespace: NamespaceId, active: &ActiveTrigger) {
        let memory = self.memory_of(catalog, namespace, &active.owner);
        let Some(rule) = Rule::compile(namespace, active, memory) else { return };
        let rule = Arc::new(rule);
        let ctx = system_ctx(namespace, self.ctx.connection);
        let bus = self.buses.entry(active.topic).or_insert_with(|| Bus::new(ctx.clone(), active.trigger.topic.clone()));
        bus.insert(&rule, &active.cursors);
        self.consumer_count += 1;
        let consumer = ConsumerId(self.consumer_count);
        self.triggers.insert((namespace, rule.name.clone()), (active.topic, consumer));
        self.redrives.insert(consumer, (ctx, Redrive::new(rule, active.topic, consumer)));
        self.agenda.wake(Job::Redrive(consumer));
    }

    fn memory_of(&mut self, catalog: &Catalog, namespace: NamespaceId, owner: &Owner) -> Arc<ClientMemory> {
        let known = self.owners.entry((namespace, owner.user.clone())).or_default();
        known.upgrade().unwrap_or_else(|| {
            let name = owner.user.as_deref().unwrap_or_default().into();
            let vhost = catalog.access.namespace_name(namespace).cloned().unwrap_or_default();
            let address = owner.address.unwrap_or(Ipv4Addr::LOCALHOST.into());
            let memory = Arc::new(self.budget.open_for(memory::Owner::User { name, vhost }, address, "events"));
            *known = Arc::downgrade(&memory);
            memory
        })
    }

    fn partition(&mut self, (topic, index): PartitionKey) -> Option<&mut Partition> {
        self.buses.get_mut(&topic)?.partitions.get_mut(index as usize)
    }

    fn submit(&mut self, shard: ShardId, ctx: Arc<Ctx>, job: Option<Job>, command: Command) {
        let request_id =
            job.filter(|_| command.is_answered()).map_or(RequestIds::<Job>::NONE, |job| self.request_ids.put(job));
        self.commands.push_back(Submission { shard, ctx, request_id, command });
    }

    fn take_reply(&mut self, now: Now, catalog: &Catalog, request_id: RequestId, reply: Reply) {
        let Some(job) = self.request_ids.take(request_id) else { return };
        match job {
            Job::Partition((topic, index)) => {
                let partition = self.buses.get_mut(&topic).and_then(|bus| bus.partitions.get_mut(index as usize));
                if let Some(partition) = partition {
                    for (rule, bytes) in partition.handle_reply(now, reply, &self.scan_memory) {
                        self.debts.add(now, &catalog.access, (rule.namespace, &rule.owner), bytes);
                    }
                }
            }
            Job::Redrive(consumer) => {
                if let Some((_, redrive)) = self.redrives.get_mut(&consumer) {
                    redrive.handle_reply(now, reply);
                }
            }
        }
        self.agenda.wake(job);
    }

    fn take_delivery(&mut self, delivery: Delivery) {
        match delivery.consumer.and_then(|consumer| Some((consumer, self.redrives.get_mut(&consumer)?))) {
            Some((consumer, (_, redrive))) => {
                redrive.take_delivery(delivery);
                self.agenda.wake(Job::Redrive(consumer));
            }
            None => self.submit(self.shard, self.ctx.clone(), None, redrive::release(vec![delivery.lease])),
        }
    }

    fn wake_partition(&mut self, key: PartitionKey) {
        if let Some(partition) = self.partition(key) {
            partition.wake();
            self.agenda.wake(Job::Partition(key));
        }
    }

    /// Gives one job its turn, and starts the reads that have room.
    fn work(&mut self, now: Now, catalog: &Catalog) {
        self.watch.observe(now, catalog);
        match self.agenda.pop(now.mono_us) {
            Some(Job::Partition(key)) => self.advance_partition(now, catalog, key),
            Some(Job::Redrive(consumer)) => self.advance_redrive(now, catalog, consumer),
            None => {}
        }
        while self.readers.len() < READERS_MAX
            && let Some(key) = self.next_reader()
        {
            self.read(now, catalog, key);
        }
    }

    /// The namespaces take turns.
    fn next_reader(&mut self) -> Option<PartitionKey> {
        let later = self.waiting_readers.range((Bound::Excluded(self.last_reading), Bound::Unbounded));
        let mut waiting =
            later.chain(self.waiting_readers.range(..=self.last_reading)).map(|(namespace, _)| *namespace);
        let held_count = |namespace: &NamespaceId| self.readers.values().filter(|other| *other == namespace).count();
        self.last_reading = waiting.find(|namespace| held_count(namespace) < NAMESPACE_READERS_MAX)?;
        let line = self.waiting_readers.get_mut(&self.last_reading)?;
        let key = line.pop();
        if line.is_empty() {
            self.waiting_readers.remove(&self.last_reading);
        }
        key
    }

    fn advance_partition(&mut self, now: Now, catalog: &Catalog, key: PartitionKey) {
        let job = Job::Partition(key);
        let (topic, partition) = key;
        let Some(bus) = self.buses.get_mut(&topic) else { return };
        let ctx = bus.ctx.clone();
        let next = bus.advance(now, catalog, partition, &mut self.debts);
        if !bus.partitions.get(partition as usize).is_some_and(Partition::is_busy) {
            self.readers.remove(&key);
            // A bus outlasts its commands, so that no reply reaches a later bus of the same topic.
            if bus.is_empty() && !bus.partitions.iter().any(Partition::is_busy) {
                self.buses.remove(&topic);
                self.readers.retain(|(other, _), _| *other != topic);
                self.watches.retain(|_, (_, (other, _))| *other != topic);
            }
        }
        match next {
            Some(Next::Turn) => self.agenda.wake(job),
            Some(Next::Round(steps)) => {
                self.submit(self.shard, ctx, Some(job), TriggerRound { topic, partition, steps }.command());
            }
            Some(Next::Read) => self.waiting_readers.entry(ctx.namespace).or_insert_with(UniqueQueue::new).push(key),
            Some(Next::Wait(Some(due_us))) => self.agenda.sleep(job, due_us),
            Some(Next::Wait(None)) | None => {}
        }
    }

    fn read(&mut self, now: Now, catalog: &Catalog, key: PartitionKey) {
        let job = Job::Partition(key);
        let (topic, index) = key;
        let Some(bus) = self.buses.get_mut(&topic) else { return };
        let Some(partition) = bus.partitions.get_mut(index as usize) else { return };
        let Some(from) = partition.begin_read(now) else { return self.agenda.wake(job) };
        let placement = catalog.by_id(&bus.ctx, topic).and_then(|topic| topic.partitions.get(index as usize));
        let Some(placement) = placement else {
            // The node's catalog is behind the coordinator, or the topic is gone and an update follows.
            partition.handle_reply(now, Reply::Read(Err(ReadError::NotFound)), &self.scan_memory);
            return self.agenda.wake(job);
        };
        let partition = placement.partition;
        let ctx = bus.ctx.clone();
        let from = Offset(from);
        let isolation = Isolation::Committed;
        let watch = Some(partition.0);
        self.readers.insert(key, ctx.namespace);
        self.watches.insert(partition.0, (placement.shard, key));
        let read = Read { partition, from, bytes_max: READ_BYTES_MAX, isolation, leader_epoch: None, watch };
        self.submit(placement.shard, ctx, Some(job), Command::Read(read));
    }

    fn advance_redrive(&mut self, now: Now, catalog: &Catalog, consumer: ConsumerId) {
        let Some((ctx, redrive)) = self.redrives.get_mut(&consumer) else { return };
        let job = Job::Redrive(consumer);
        let ctx = ctx.clone();
        if self.retired.contains(&consumer) {
            if !redrive.is_busy() {
                self.retired.remove(&consumer);
                let commands = self.redrives.remove(&consumer).into_iter().flat_map(|(_, redrive)| redrive.end());
                commands.for_each(|command| self.submit(self.shard, ctx.clone(), None, command));
            }
        } else if let Some(command) = redrive.advance(now, RoundContext { catalog, ctx: &ctx, partition: 0 }) {
            self.submit(self.shard, ctx, Some(job), command);
            self.agenda.wake(job);
        } else if let Some(due_us) = redrive.due_us() {
            self.agenda.sleep(job, due_us);
        }
    }
}

impl Session for Router {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match event {
            Event::Reply(Watch::REQUEST_ID, reply) => {
                let updates = self.watch.handle_reply(now, catalog, reply);
                self.take_updates(catalog, updates);
            }
            Event::Reply(request_id, reply) => self.take_reply(now, catalog, request_id, reply),
            Event::Wake(number) => {
                if let Some((_, key)) = self.watches.get(&number) {
                    self.wake_partition(*key);
                }
            }
            Event::Records(deliveries) => deliveries.into_iter().for_each(|delivery| self.take_delivery(delivery)),
            Event::Notice(Notice::ConsumerGone(consumer)) => {
                if let Some((_, redrive)) = self.redrives.get_mut(&consumer) {
                    redrive.detach(now);
                    self.agenda.wake(Job::Redrive(consumer));
                }
            }
            Event::ShardLost(lost) => {
                let forgotten = self.watches.values().filter(|(shard, _)| *shard == lost).map(|(_, key)| *key);
                Vec::from_iter(forgotten).into_iter().for_each(|key| self.wake_partition(key));
            }
            _ => {}
        }
        self.work(now, catalog);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.work(now, catalog);
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.watch.poll_command().or_else(|| self.commands.pop_front())
    }

    fn poll_served(&mut self) -> Option<Served> {
        None
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.agenda.poll_timeout().into_iter().chain(self.watch.poll_timeout()).min()
    }

    fn poll_close(&self) -> Option<Close> {
        None
    }

    fn wants_input(&self) -> bool {
        false
    }

    fn is_established(&self) -> bool {
        true
    }

    fn held_bytes(&self) -> usize {
        self.scan_memory.read.bytes() + self.scan_memory.inflated.bytes()
    }
}

impl Service for Router {}
