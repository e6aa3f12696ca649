// SPDX-License-Identifier: Apache-2.0
//! The session that runs the triggers of one shard's namespaces. See `docs/internals/events.md`.
//!
//! A trigger works like a Kafka application that consumes, transforms and produces exactly once:
//!
//! 1. One task for each partition reads committed records, for all triggers of the topic together (`partition.rs`).
//! 2. The task matches each record against the triggers' patterns (`scan.rs`).
//! 3. A match yields one output record, a *copy*, for each target of the trigger (`copies.rs`). The copies wait in the
//!    trigger's *lane*, which is the state of one trigger in one partition (`lane.rs`).
//! 4. The task packs the copies into batches (`packing.rs`), and sends the coordinator a commit request, a *round*.
//!    A round has one *step* for each trigger: its batches, and its old and new committed offset, the *cursor*.
//! 5. If the old cursor is still the stored one, the coordinator writes the batches and the new cursor atomically, in
//!    one frame of the WAL (`coordinator/rounds.rs`). That compare-and-set takes the place of Kafka's transaction.
//! 6. The task retries a step that has failed. A copy that its target refuses goes to the trigger's dead-letter queue
//!    (`pending.rs`). One more task for each trigger delivers the dead letters that a user sends back (`redrive.rs`).
//!
//! The router itself stores nothing. After a crash, a new router starts at the committed cursors. A retry, or a zombie
//! router on the shard's former node, fails the comparison of step 5, and writes no duplicate.
//!
//! This file owns the start and the end of the tasks, and passes the session's events to them.
//! Bound: one call of the driver matches for about two milliseconds (`scheduler.rs`). While further work waits, the
//! session's timeout is due, so the driver calls again.

mod bus;
mod copies;
mod lane;
mod packing;
mod partition;
pub(crate) mod pending;
mod redrive;
mod scan;
mod scheduler;

use crate::definitions::{Kind, Owner};
use crate::requests::{Active, ActiveTrigger, Update};
use crate::watch::{self, system_ctx};
use bus::Bus;
use contract::memory::{self, Budget, ClientMemory};
use contract::service::{Opening, Service};
use contract::tasks::{Shared, TaskId, Tasks};
use contract::{Close, Event, Served, Session, Submission};
use copies::Rule;
use core::net::Ipv4Addr;
use kernel::api::queue::{Delivery, Notice};
use kernel::ledger::queue::ConsumerId;
use kernel::{Catalog, Ctx};
use model::{NamespaceId, Now, TopicId};
use partition::{Partition, Resources};
use redrive::{Inbox, Redrive};
use scan::ScanMemory;
use scheduler::{GRANTED, NEW_WORK, Scheduler};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

struct Router {
    ctx: Arc<Ctx>,
    tasks: Tasks<()>,
    resources: Arc<Resources>,
    updates: Shared<Vec<Update>>,
    /// The topic and the redrive task of each active trigger, by namespace and name.
    triggers: BTreeMap<(NamespaceId, String), (TopicId, TaskId)>,
    buses: BTreeMap<TopicId, Shared<Bus>>,
    /// The inbox of each redrive task. The task's id is also the id of its consumer.
    redrives: BTreeMap<TaskId, Shared<Inbox>>,
    budget: Budget,
    /// The memory account that all triggers of one user share, by namespace and user.
    owners: BTreeMap<(NamespaceId, Option<String>), Weak<ClientMemory>>,
}

/// Opens the router of one shard.
pub fn open(opening: &Opening) -> Box<dyn Service> {
    let ctx = system_ctx(NamespaceId::DEFAULT, opening.connection);
    let updates = Shared::default();
    let mut tasks = Tasks::for_service(opening.seed, opening.now);
    tasks.spawn(ctx.clone(), |task| watch::follow_definitions(task, opening.shard, Kind::Trigger, updates.clone()));
    Box::new(Router {
        ctx,
        tasks,
        resources: Arc::new(Resources {
            shard: opening.shard,
            scheduler: Scheduler::default(),
            scan_memory: ScanMemory::default(),
            debts: Shared::default(),
            decode: opening.decode.clone(),
        }),
        updates,
        triggers: BTreeMap::new(),
        buses: BTreeMap::new(),
        redrives: BTreeMap::new(),
        budget: opening.memory.clone(),
        owners: BTreeMap::new(),
    })
}

impl Router {
    /// Lets the tasks take their replies and timers, and then grants one turn and all free read permits.
    fn work(&mut self, now: Now, catalog: &Catalog) {
        watch::observe(&mut self.tasks, now, catalog);
        self.run_tasks();
        let updates = std::mem::take(&mut *self.updates.lock());
        if !updates.is_empty() {
            self.take_updates(catalog, updates);
            self.run_tasks();
        }
        if let Some(task) = self.resources.scheduler.grant_turn() {
            self.tasks.wake_task(task, GRANTED);
            self.run_tasks();
        }
        while let Some(task) = self.resources.scheduler.grant_read_permit() {
            self.tasks.wake_task(task, GRANTED);
            self.run_tasks();
        }
    }

    fn run_tasks(&mut self) {
        while let Some((ended, ())) = self.tasks.poll_done() {
            self.redrives.remove(&ended);
        }
    }

    /// Any change of a trigger stops its old definition. The new definition starts, unless it is paused or deleted.
    fn take_updates(&mut self, catalog: &Catalog, updates: Vec<Update>) {
        let mut topics = BTreeSet::new();
        for Update { namespace, name, active } in updates {
            topics.extend(self.stop_trigger(namespace, &name));
            if let Some(Active::Trigger(active)) = active {
                topics.insert(active.topic);
                self.start_trigger(catalog, namespace, &active);
            }
        }
        self.owners.retain(|_, memory| memory.strong_count() > 0);
        self.buses.retain(|_, bus| !bus.lock().is_empty());
        for bus in topics.iter().filter_map(|topic| self.buses.get(topic)) {
            let mut bus = bus.lock();
            bus.version += 1;
            bus.index = None;
            bus.partitions.values().for_each(|task| self.tasks.wake_task(*task, NEW_WORK));
        }
    }

    /// Returns the trigger's topic, if the trigger was active.
    fn stop_trigger(&mut self, namespace: NamespaceId, name: &str) -> Option<TopicId> {
        let (topic, redrive) = self.triggers.remove(&(namespace, name.to_owned()))?;
        self.buses.get(&topic)?.lock().rules.remove(name);
        self.wake_redrive(redrive)?.lock().is_stopped = true;
        Some(topic)
    }

    fn start_trigger(&mut self, catalog: &Catalog, namespace: NamespaceId, active: &ActiveTrigger) {
        let memory = self.memory_of(catalog, namespace, &active.owner);
        let Some(rule) = Rule::compile(namespace, active, memory).map(Arc::new) else { return };
        let ctx = system_ctx(namespace, self.ctx.connection);
        let topic = active.topic;
        let shared_bus = self.buses.entry(topic).or_default();
        let mut bus = shared_bus.lock();
        bus.topic.clone_from(&active.trigger.topic);
        bus.rules.insert(rule.name.clone(), rule.clone());
        for index in 0..active.cursors.len() as u32 {
            let run = |task| Partition::new(task, self.resources.clone(), shared_bus.clone(), topic, index).run();
            bus.partitions.entry(index).or_insert_with(|| self.tasks.spawn(ctx.clone(), run));
        }
        let inbox = Shared::new(Inbox::new(&rule));
        let run = |task| Redrive::new(task, self.resources.clone(), inbox.clone(), topic, rule).run();
        let redrive = self.tasks.spawn(ctx, run);
        self.redrives.insert(redrive, inbox);
        self.triggers.insert((namespace, active.trigger.name.clone()), (topic, redrive));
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

    /// Wakes a redrive task, and returns its inbox for the caller to fill. `None` if the task has ended.
    fn wake_redrive(&mut self, task: TaskId) -> Option<&Shared<Inbox>> {
        self.tasks.wake_task(task, NEW_WORK);
        self.redrives.get(&task)
    }

    fn take_delivery(&mut self, delivery: Delivery) {
        match delivery.consumer.and_then(|ConsumerId(id)| self.wake_redrive(TaskId(id))) {
            Some(inbox) => inbox.lock().take_delivery(delivery),
            // The record was already on its way when its consumer was cancelled.
            None => self.tasks.tell(self.resources.shard, self.ctx.clone(), redrive::release(vec![delivery.lease])),
        }
    }
}

impl Session for Router {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match event {
            Event::Reply(request_id, reply) => self.tasks.handle_reply(request_id, reply),
            Event::Wake(partition) => self.tasks.handle_wake(partition),
            Event::ShardLost(_) => self.tasks.wake_readers(),
            Event::Records(deliveries) => deliveries.into_iter().for_each(|delivery| self.take_delivery(delivery)),
            Event::Notice(Notice::ConsumerGone(ConsumerId(id))) => {
                if let Some(inbox) = self.wake_redrive(TaskId(id)) {
                    inbox.lock().detach(now);
                }
            }
            _ => {}
        }
        self.work(now, catalog);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.work(now, catalog);
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.tasks.poll_command()
    }

    fn poll_served(&mut self) -> Option<Served> {
        None
    }

    fn poll_timeout(&self) -> Option<u64> {
        if self.resources.scheduler.is_turn_wanted() { Some(0) } else { self.tasks.poll_timeout() }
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
        self.resources.scan_memory.read.bytes() + self.resources.scan_memory.inflated.bytes()
    }
}

impl Service for Router {}
