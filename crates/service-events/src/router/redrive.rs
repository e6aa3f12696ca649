// SPDX-License-Identifier: Apache-2.0
//! The task that delivers a trigger's dead letters again, after a user has sent them back: a redrive.
//!
//! ```text
//! trigger.NAME.dead -- a redrive job --> trigger.NAME -- this consumer --> one frame { the copy, the settlement }
//! ```
//! Owns: the consumer of one trigger's queue, and its leases. Must not know: who moved the letters there.
//!
//! A dead letter goes to the one target that had failed, through that target's current transform, and another failure
//! makes a new dead letter. A letter whose match was undecided must first pass the current pattern.
//!
//! A queue has no cursor, so the round that stores the copy acknowledges the letter instead. Both share one frame of
//! the WAL, and a crash neither loses nor repeats the letter.

use super::copies::{EventCopy, Failure, Original, Rule, Source};
use super::packing::RoundContext;
use super::partition::{ROUND_BYTES, Resources, SCAN_WAIT_US};
use super::pending::Pending;
use super::scheduler::NEW_WORK;
use crate::definitions::Kind;
use crate::event::{self, Event};
use crate::round::{Advance, Outcome, Step, TriggerRound};
use contract::memory::Charge;
use contract::tasks::{Shared, Task};
use kernel::api::queue::{Consume, Credit, Delivery, Lease, Settle, SettleAction};
use kernel::ledger::queue::ConsumerId;
use kernel::{Command, Reply};
use model::batch::Record;
use model::{Now, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;

const PREFETCH_COUNT: u32 = 256;
const PREFETCH_BYTES: u64 = 256 * 1024;
/// A user may delete the trigger's queue. The next dead letter declares the queue again, so the consumer keeps trying.
const ATTACH_RETRY_US: u64 = 5_000_000;

pub(super) struct Redrive {
    task: Task,
    router: Arc<Resources>,
    inbox: Shared<Inbox>,
    topic: TopicId,
    consumer: ConsumerId,
    pending: Pending,
    /// The prefetch bytes of the letters in `pending`. The queue gets this credit back after their commit.
    used_bytes: u64,
}

/// The session's events for one redrive task.
pub(super) struct Inbox {
    arrived: VecDeque<Delivery>,
    /// The memory of `arrived`. The prefetch limit bounds that memory, so no delivery needs to be refused.
    charge: Charge,
    /// The monotonic time of the next `Consume`. `None` while the consumer is attached.
    attach_due_us: Option<u64>,
    /// The trigger was changed, paused or deleted.
    pub is_stopped: bool,
}

pub(super) fn release(leases: Vec<Lease>) -> Command {
    Command::Settle(Settle { leases, how: SettleAction::Release })
}

fn leases_of(copies: &[EventCopy]) -> impl Iterator<Item = Lease> {
    copies.iter().filter_map(|copy| match copy.source {
        Source::Letter(lease) => Some(lease),
        Source::Log(_) => None,
    })
}

impl Inbox {
    pub fn new(rule: &Rule) -> Inbox {
        Inbox { arrived: VecDeque::new(), charge: rule.memory.charge(), attach_due_us: Some(0), is_stopped: false }
    }

    pub fn take_delivery(&mut self, delivery: Delivery) {
        self.charge.resize(self.charge.bytes() + delivery.record.len());
        self.arrived.push_back(delivery);
    }

    /// The queue was deleted, or has refused the consumer.
    pub fn detach(&mut self, now: Now) {
        self.attach_due_us = Some(now.mono_us + ATTACH_RETRY_US);
    }
}

impl Redrive {
    pub fn new(task: Task, router: Arc<Resources>, inbox: Shared<Inbox>, topic: TopicId, rule: Arc<Rule>) -> Redrive {
        let consumer = ConsumerId(task.id().0);
        Redrive { task, router, inbox, topic, consumer, pending: Pending::new(rule), used_bytes: 0 }
    }

    /// Consumes the trigger's queue until the trigger stops.
    pub async fn run(mut self) {
        loop {
            self.router.scheduler.turn(&self.task).await;
            if self.inbox.lock().is_stopped {
                break;
            }
            let now = self.task.now();
            if self.pending.copies.is_empty() {
                self.make_copies(now);
            }
            // Only a missing schema keeps the first letter from becoming a copy.
            let awaits_schema = self.pending.copies.is_empty() && !self.inbox.lock().arrived.is_empty();
            let schema_us = awaits_schema.then_some(now.mono_us + SCAN_WAIT_US);
            let attach_us = self.inbox.lock().attach_due_us;
            let commit_us = Some(self.pending.due_us).filter(|us| *us < u64::MAX && !self.pending.copies.is_empty());
            let is_due = |due_us| due_us <= now.mono_us;
            if attach_us.is_some_and(is_due) {
                self.attach().await;
            } else if commit_us.is_some_and(is_due) {
                self.commit_round().await;
            } else {
                self.task.wait_for_wake(NEW_WORK, attach_us.into_iter().chain(commit_us).chain(schema_us).min()).await;
            }
        }
        // No round is in flight here. A letter that was requeued during its round could reach its target twice.
        let inbox = self.inbox.lock();
        let leases = leases_of(&self.pending.copies).chain(inbox.arrived.iter().map(|delivery| delivery.lease));
        self.task.tell(self.router.shard, Command::Cancel { consumer: self.consumer, is_listening: false });
        self.task.tell(self.router.shard, release(leases.collect()));
    }

    async fn attach(&self) {
        self.inbox.lock().attach_due_us = None;
        let consume = Command::Consume(Consume {
            queue: Kind::Trigger.queue(&self.pending.rule.name).into(),
            consumer: self.consumer,
            priority: 0,
            no_ack: false,
            exclusive: false,
            records_max: Some(PREFETCH_COUNT),
            pool: None,
            available_bytes: PREFETCH_BYTES,
        });
        if !matches!(self.task.ask(self.router.shard, consume).await, Reply::Done(Ok(_))) {
            self.inbox.lock().detach(self.task.now());
        }
    }

    /// No cursor protects this round against a retry after an unknown outcome. None is needed: an outcome is unknown
    /// only if the shard was lost, and that loss ends the session with its leases.
    async fn commit_round(&mut self) {
        let advance = Advance::Letters(leases_of(self.pending.next()).collect());
        let (batches, error) =
            self.pending.pack(RoundContext { catalog: &self.task.catalog(), ctx: &self.task.ctx, partition: 0 });
        let revision = self.pending.rule.revision;
        let step = Step { revision, advance, batches, matched_count: 0, lost_count: 0, error };
        let round = TriggerRound { topic: self.topic, partition: 0, steps: vec![step] };
        match &round.commit(&self.task, self.router.shard).await[0] {
            // The trigger has changed, and the update that stops this task is on its way.
            Outcome::Outdated => self.pending.due_us = u64::MAX,
            outcome => self.pending.take(self.task.now(), outcome),
        }
        if self.pending.copies.is_empty() {
            let bytes = std::mem::take(&mut self.used_bytes);
            self.task.tell(self.router.shard, Command::Credit(Credit::Capacity { consumer: self.consumer, bytes }));
        }
    }

    /// Turns arrived letters into the copies of one round.
    fn make_copies(&mut self, now: Now) {
        let inbox = &mut *self.inbox.lock();
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(delivery) = inbox.arrived.front()
            && let Some(copy) = self.copy_of(now, delivery)
        {
            bytes += copy.cost_bytes();
            // The letters may use up the owner's memory, and only a copy frees a letter. So the first copy must pass.
            if self.pending.copies.is_empty() {
                self.pending.force(copy);
            } else if self.pending.push(copy).is_err() {
                return;
            }
            inbox.charge.shrink(delivery.record.len());
            self.used_bytes += u64::from(delivery.available_bytes);
            inbox.arrived.pop_front();
        }
    }

    /// `None` while the letter's schema has not arrived.
    fn copy_of(&self, now: Now, delivery: &Delivery) -> Option<EventCopy> {
        let rule = &self.pending.rule;
        let timestamp_ms = delivery.timestamp_ms;
        let nothing = &[][..];
        let empty = Record {
            offset_delta: 0,
            timestamp_ms,
            key: None,
            value: None,
            headers: nothing,
            header_count: 0,
            fields: nothing,
        };
        let record = Record::of(&delivery.record, timestamp_ms).unwrap_or(empty);
        let topic = &Kind::Trigger.queue(&rule.name);
        let offset = delivery.lease.handle.key;
        let decode = |record: &Record<'_>| (self.router.decode)(rule.namespace, record);
        let event =
            Event::read(&record, event::Position { topic, partition: 0, offset, timestamp_ms }).with_schemas(&decode);
        let target = rule.target_of(&record, delivery.origin);
        let failure = match target {
            Some(_) => rule.mismatch_of(&record, &event),
            None => Some(Failure::rejected("the message names no target of the trigger")),
        };
        let original = Original::new(event, record, delivery.origin, now.wall_ms).redriven();
        let copy = original.copy(rule, Source::Letter(delivery.lease), target, failure);
        (!original.event.awaits_schema()).then_some(copy)
    }
}
