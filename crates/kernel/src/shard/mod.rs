// SPDX-License-Identifier: Apache-2.0
//! A shard: the kernel's state machine. Commands and completions go in, effects come out.
//!
//! Owns: which part handles an input, and the order of the parts at the end of a drain. The shard decides nothing
//! itself.
//! Must not know: any protocol, clock, file or thread.
//!
//! ```text
//! submit -> owner? -> admission -> checks -> dispatch -> producers | queues | leases | placements
//!                                                        | coordinators | transactions
//!        -> journal: log, reply after the frame
//! finish -> transfers, parked commands, deliveries, catalog -> journal: close the frame, spill
//! handle_wal(Durable) -> journal: watermarks move, watches fire, replies leave
//! ```
//! Each part keeps its fields private and borrows the journal for one call. No part sees the `Shard`.
//!
//! Invariant: after the log has failed, nothing is decided any more. `journal/mod.rs` has the other invariants.

mod admission;
mod coordinators;
mod inbox;
mod leases;
mod mirror;
mod moving;
mod observers;
mod placements;
mod producers;
mod queues;
mod transactions;
mod wait_queues;

pub use crate::api::config::{
    BUCKET_BYTES, Budgets, DeclaredBudget, MERGED_BYTES_MAX, QUEUE_CACHE_BYTES_MAX, SHARED_BYTES_MIN, ShardConfig,
    SharedUsage, WHOLE_QUEUES_MAX,
};
pub use crate::api::effect::ShardMessage;
pub use crate::api::error::OpenError;
pub use crate::api::stats::{Churn, ShardStats, TransactionStats};
pub use crate::journal::{Loaded, Loader, check_known};

use crate::api::account::Account;
use crate::api::check::{Rejection, VALIDATION, ValidationResults};
use crate::api::command::{Command, Condition, Ctx, DeclareTopic, Publish};
use crate::api::coordinator::{Coordinator, LogCapacity, ShardChange};
use crate::api::effect::Effect;
use crate::api::error::{CoordinatorError, PublishError};
use crate::api::queue::{DeclareExchange, QueueError};
use crate::api::reply::Reply;
use crate::api::transaction::{Identity, TransactionError};
use crate::auth::Access;
use crate::catalog::Catalog;
use crate::journal::{self, Alarm, Journal, Reservation, Starved};
use crate::limits::backpressure::{Parked, Refusal, Stream, batch_bytes};
use crate::log::read::VerifiedBlocks;
use crate::log::scan::{Findings, Scanned};
use crate::segments::WorkDone;
use crate::tables::outbox::{Link, Stage};
use crate::telemetry::drops::DropReason;
use crate::telemetry::trace::{self, Harvest};
use admission::{AdmitDecision, Gate};
use coordinators::CoordinatorOps;
use inbox::Inbox;
use leases::{LeaseOps, Leases};
use mirror::objects::{Replication, ReplicationOps};
use model::layout::Layout;
use model::planted::{Bug, planted};
use model::storage::{BlobDone, BlobName, BlobTag, ShardImage, WalDone, WalOpened};
use model::{ConnectionId, Corrupt, Lsn, NamespaceId, Now, RequestId, ShardEpoch, ShardId};
use moving::Moving;
use observers::Observers;
use placements::{PlacementOps, Placements};
use producers::{ProducerOps, Producers};
use queues::{QueueOps, Queues, Taker, Validation};
use std::collections::BTreeSet;
use std::sync::Arc;
use transactions::{Joins, TransactionOps, Transactions};
use wait_queues::{WAIT_QUEUE_BYTES_MAX, WaitQueues};

/// One write-ahead log with its partitions, queues and coordinators. One thread drives a shard at a time.
pub struct Shard {
    journal: Journal,
    gate: Gate,
    wait_queues: WaitQueues,
    observers: Observers,
    producers: Producers,
    queues: Queues,
    leases: Leases,
    placements: Placements,
    replication: Replication,
    inbox: Inbox,
    transactions: Transactions,
    joins: Joins,
    mirrors: mirror::Mirrors,
    /// A hand-over has begun, so the shard starts no work of its own.
    is_quiescing: bool,
    moving: Moving,
    /// The room in the log, as the coordinators know it.
    log_capacity: LogCapacity,
}

impl Shard {
    /// The last step of recovery: replays the WAL over the loaded checkpoint, restoring the state at the last durable
    /// frame.
    pub fn open(
        config: ShardConfig,
        mut loaded: Loaded,
        wal: WalOpened,
        coordinators: Vec<Box<dyn Coordinator>>,
        now: Now,
    ) -> Result<Shard, OpenError> {
        let inheritance = std::mem::take(&mut loaded.inheritance);
        let journal = journal::open(config, loaded, wal, coordinators, now)?;
        let mut shard = Shard {
            gate: Gate::new(journal.config().tail_bytes_max),
            wait_queues: WaitQueues::default(),
            observers: Observers::default(),
            producers: Producers::new(),
            queues: Queues::new(journal.config()),
            leases: Leases::new(journal.config().lease_bytes_max as usize),
            placements: Placements::new(journal.config().shard_count),
            replication: Replication::default(),
            inbox: Inbox::default(),
            transactions: Transactions::new(&journal, now),
            joins: Joins::default(),
            mirrors: mirror::Mirrors::new(&journal),
            is_quiescing: false,
            moving: Moving::default(),
            log_capacity: LogCapacity::Ample,
            journal,
        };
        shard.queues().start_queues(now);
        shard.repeat_rests(now);
        shard.inherit(now, inheritance);
        Ok(shard)
    }

    /// Emits the first catalog and the startup messages to other shards. Call once, after `open`.
    ///
    /// An unknown epoch is 0. The driver then reports the sibling later, with [`ShardMessage::Resync`].
    pub fn hello(&mut self, _now: Now, shard_epochs: Arc<[ShardEpoch]>) {
        self.placements().greet(&shard_epochs);
        self.journal.maintain_reserve();
    }

    /// Takes the cluster's shards and their pools. Call before the first command, and again at each change.
    ///
    /// The shard ignores an older layout. Without a call, the layout has [`ShardConfig::shard_count`] shards and no
    /// pool. An added shard gets partitions and home shards once its epoch is known. The meta shard publishes the new
    /// count for [`Catalog::shard_count`].
    pub fn set_layout(&mut self, _now: Now, layout: Arc<Layout>) {
        self.placements().set_layout(layout);
    }

    /// Takes quotas and denials from the newest access tables that the meta shard has published.
    pub fn set_access(&mut self, access: Arc<Access>) {
        let before = self.journal.replace_access(access);
        self.queues.with(&mut self.journal).unbind_denied(&before);
        // The cleanup reads no clock.
        self.replication(Now::default()).forget_deleted(&before);
        self.resume_inherited();
    }

    /// Takes a new part of the node's budgets. Above a smaller part, the shard spills, evicts or refuses.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        self.journal.set_budgets(budgets);
        self.gate.set_tail_bytes_max(budgets.tail_bytes_max);
        self.leases.set_bytes_max(budgets.lease_bytes_max as usize);
    }

    /// Tells whether the node is short of memory. The shard then keeps only a part of its cached blocks.
    pub fn set_memory_pressure(&mut self, is_pressed: bool) {
        self.journal.set_memory_pressure(is_pressed);
    }

    /// Tells how much fetch memory the shard may use without a reservation until the next call (`api/demand.rs`).
    ///
    /// A driver with a memory budget calls this before each drain, and must answer every [`crate::api::queue::Demand`].
    pub fn set_spare_bytes(&mut self, bytes: u64) {
        self.journal.set_spare_bytes(bytes);
    }

    /// Switches the key-value pairs of `inspect/trace.rs` on or off.
    /// A driver that switches them on must harvest them every second.
    pub fn set_tracing(&mut self, is_on: bool) {
        self.journal.tracer.is_on = is_on;
    }

    /// Takes the trace's key-value pairs since the last call.
    pub fn harvest_trace(&mut self, now: Now) -> Harvest {
        let is_under_pressure = !self.gate.is_empty() || self.journal.is_storage_full();
        Harvest { is_under_pressure, ..self.journal.tracer.harvest(now) }
    }

    /// The shard's epoch, which grows with every start.
    pub fn epoch(&self) -> ShardEpoch {
        self.journal.epoch()
    }

    /// Accepts a command. The reply arrives as an effect, now or later, unless the command has no reply or the WAL
    /// fails.
    pub fn submit(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        self.journal.traffic.set_time(now);
        self.journal.tracer.set_time(now);
        if !self.queues.fanouts.is_empty() {
            return self.submit_beside_fanouts(now, ctx, request_id, command);
        }
        self.admit(now, ctx, request_id, command);
        if !self.queues.fanouts.is_empty() {
            self.queues.fanouts.claim(0, ctx.connection);
        }
    }

    #[cold]
    fn submit_beside_fanouts(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if self.queues.fanouts.blocks(ctx.connection) {
            let has_records = batch_bytes(&command).is_some();
            let wait_queue_bytes = self.queues.fanouts.defer(ctx, request_id, command);
            if has_records && wait_queue_bytes > WAIT_QUEUE_BYTES_MAX {
                self.gate.pause(&mut self.journal, ctx.connection, wait_queue_bytes);
            }
        } else {
            self.admit_and_claim(now, ctx, request_id, command);
        }
        self.bound_fanouts(now);
    }

    /// Admits a command. The connection's later commands wait for the fan-outs that the command begins.
    fn admit_and_claim(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        let count = self.queues.fanouts.len();
        self.admit(now, ctx, request_id, command);
        self.queues.fanouts.claim(count, ctx.connection);
    }

    /// Appends the followers, and as many slices as the bound demands.
    #[cold]
    fn bound_fanouts(&mut self, now: Now) {
        let tail_bytes_max = self.journal.config().tail_bytes_max;
        while self.queues.fanouts.is_over_bound(tail_bytes_max) {
            self.continue_fanout(now);
        }
        self.queues().shorten_copies(now, tail_bytes_max);
    }

    /// Appends one slice of a fan-out. After the last slice, admits the commands that waited behind the fan-out.
    fn continue_fanout(&mut self, now: Now) {
        let Some(connection) = self.queues().continue_fanout(now) else { return };
        while let Some((ctx, request_id, command)) = self.queues.fanouts.resume(connection) {
            self.admit_and_claim(now, &ctx, request_id, command);
        }
    }

    fn end_fanouts(&mut self, now: Now) {
        while !self.queues.fanouts.is_empty() {
            self.continue_fanout(now);
        }
    }

    fn admit(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        self.admit_within(now, ctx, request_id, command, None);
    }

    /// `wait_ms` limits the wait of a [`Command::Publish`] for room.
    fn admit_within(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, mut command: Command, wait_ms: Option<u32>) {
        if let Command::PublishIf { condition: Condition::Within { wait_ms }, publish } = command {
            return self.admit_within(now, ctx, request_id, Command::Publish(*publish), Some(wait_ms));
        }
        if let Command::Publish(publish) = &mut command {
            crate::api::provenance::clear_forged(&mut publish.batch);
        }
        if !self.placements().owns(ctx, &command)
            && let Some(reply) = Reply::not_owner(&command)
        {
            if let Command::Publish(publish) = &command {
                self.producers.track_refusal(self.journal.state(), publish);
            }
            return self.journal.reply_now(ctx.connection, request_id, reply);
        }
        match self.gate.judge(now, &self.journal, &self.queues, ctx, &command) {
            AdmitDecision::Pass => self.carry_out(now, ctx, request_id, command),
            AdmitDecision::Park { .. } if self.skips_wait_queue(ctx, &command) => {
                self.carry_out(now, ctx, request_id, command)
            }
            AdmitDecision::Park { due_us } => {
                let wait_ms = wait_ms.or_else(|| self.queues().wait_of(now, ctx, &command));
                let deadline_us = wait_ms.map(|wait_ms| now.mono_us_after_ms(wait_ms.into()));
                self.gate.park(&mut self.journal, ctx, request_id, command, due_us, deadline_us);
                self.gate.set_alarm(now, &mut self.journal);
            }
            AdmitDecision::Refuse(Refusal::StorageFull) if self.passes_full_disk(ctx, &command) => {
                self.carry_out(now, ctx, request_id, command);
            }
            AdmitDecision::Refuse(refusal) => self.refuse(ctx, request_id, &command, refusal),
        }
    }

    /// Dispatches an admitted command once its records have passed their checks.
    #[inline]
    fn carry_out(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match self.wait_queues.is_empty() && !self.journal.state().may_check(ctx.namespace) {
            true => self.execute(now, ctx, request_id, command),
            false => self.check_or_wait(now, ctx, request_id, command),
        }
    }

    #[inline(never)]
    fn check_or_wait(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        // Nobody pays for the wait queue of a departed connection.
        if matches!(command, Command::Gone) && self.wait_queues.bytes() > self.journal.config().tail_bytes_max / 2 {
            while let Some((ctx, request_id, command)) = self.wait_queues.pop_of(ctx.connection) {
                match batch_bytes(&command) {
                    Some(_) => self.refuse(&ctx, request_id, &command, Refusal::BUSY),
                    None => self.execute(now, &ctx, request_id, command),
                }
            }
            self.journal.forget_validation(ctx.connection);
        }
        let has_wait_queue = self.wait_queues.has(ctx.connection);
        let Some(command) = (if has_wait_queue { Some(command) } else { self.check(now, ctx, request_id, command) })
        else {
            return;
        };
        let has_records = batch_bytes(&command).is_some();
        let wait_queue_bytes = self.wait_queues.push((ctx.clone(), request_id, command));
        if has_records && wait_queue_bytes > WAIT_QUEUE_BYTES_MAX {
            self.gate.pause(&mut self.journal, ctx.connection, wait_queue_bytes);
        }
    }

    /// Carries out or refuses a command by its validation results. Returns a command that must wait for them.
    fn check(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) -> Option<Command> {
        if batch_bytes(&command).is_none() || self.is_turned_away(ctx, &command) {
            self.execute(now, ctx, request_id, command);
            return None;
        }
        self.journal.ask_for(Some(ctx));
        let copied = mirror::copies::to_validate(&self.journal, &command);
        match self.queues().validate(now, ctx, copied.as_ref().unwrap_or(&command)) {
            Validation::Waits => {
                self.journal.ask_for(None);
                return Some(command);
            }
            Validation::Passes => self.execute(now, ctx, request_id, command),
            Validation::Unavailable => self.refuse(ctx, request_id, &command, Refusal::Stalled),
            Validation::Invalid(topic, violations) => {
                self.reject(now, (ctx, request_id), command, &topic, Rejection::new(violations))
            }
        }
        self.journal.ask_for(None);
        self.journal.forget_validation(ctx.connection);
        None
    }

    fn reject(
        &mut self,
        now: Now,
        (ctx, request_id): (&Ctx, RequestId),
        command: Command,
        topic: &str,
        why: Box<Rejection>,
    ) {
        ctx.refused(format_args!("topic {topic}"), VALIDATION, format_args!("refused: {why}"));
        // Some publishers of routes get no answer, so the refusal also counts as a drop.
        if matches!(command, Command::Route(_) | Command::PublishVia { .. }) {
            self.journal.count_topic_drop(ctx.namespace, topic, DropReason::Invalid, why.violations.len() as u64);
        }
        let reply = match command {
            Command::Route(route) => {
                self.journal.take_refusal();
                self.queues().route_rest(now, (ctx, request_id), *route, why);
                return self.fence_after_refusal(ctx, Some(Stream::Routed), None);
            }
            Command::Atomic(_) => Reply::Committed(Err(QueueError::Invalid(why))),
            Command::PublishVia { .. } => Reply::Coordinated(Err(CoordinatorError::Invalid(why))),
            Command::Mirror(_) => mirror::copies::rejected(why),
            _ => Reply::Published(Err(PublishError::Invalid(why))),
        };
        self.journal.reply_now(ctx.connection, request_id, reply);
    }

    /// Continues the wait queues whose validation results have arrived, as far as the tail has room.
    #[inline(never)]
    fn call_waiting(&mut self, now: Now) {
        while (self.journal.has_capacity() || self.journal.is_storage_full() || self.journal.has_failed())
            && let Some((ctx, request_id, command)) =
                self.wait_queues.pop_unless(|connection| self.queues.fanouts.blocks(connection))
        {
            match self.gate.late_refusal(&self.journal, &ctx, &command) {
                Some(refusal) if refusal != Refusal::StorageFull || !self.passes_full_disk(&ctx, &command) => {
                    self.journal.forget_validation(ctx.connection);
                    self.refuse(&ctx, request_id, &command, refusal);
                }
                _ => {
                    if let Some(command) = self.check(now, &ctx, request_id, command) {
                        self.wait_queues.put_back((ctx, request_id, command));
                    }
                }
            }
        }
    }

    /// Handles the answer to an [`Effect::Validate`].
    pub fn handle_validation(&mut self, now: Now, results: ValidationResults) {
        match results.connection {
            Some(connection) => self.wait_queues.wake(connection),
            None => {
                self.queues().wake_validated();
                self.leases.wake_validated();
                self.inbox.wake_validated();
            }
        }
        self.journal.take_validation(now, results);
    }

    /// Dispatches a checked command. A part can still refuse records, which later records must not overtake.
    fn execute(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if self.is_turned_away(ctx, &command) {
            return self.turn_away(ctx, request_id, &command);
        }
        let stream = Stream::of(&command);
        let coordinator = if let Command::PublishVia { which, .. } = command { Some(which) } else { None };
        // A coordinator's timer may have met a refusal, which concerns no client.
        self.journal.take_refusal();
        if self.journal.tracer.is_on {
            self.introduce(ctx, &command);
        }
        self.dispatch(now, ctx, request_id, command);
        self.journal.tracer.actor = trace::BROKER;
        self.fence_after_refusal(ctx, stream, coordinator);
    }

    #[inline]
    fn fence_after_refusal(&mut self, ctx: &Ctx, stream: Option<Stream>, coordinator: Option<u8>) {
        let Some(refusal) = self.journal.take_refusal() else { return };
        refusal.report(ctx, self.journal.config().shard);
        if let Some(stream) = stream {
            let after = coordinator.map_or(Lsn(0), |which| self.journal.coordinator_depends_on(which, Lsn(0)));
            self.gate.fence(&mut self.journal, ctx.connection, stream, refusal, after);
        }
    }

    /// Tells the tracer who sends the command.
    #[inline]
    fn introduce(&mut self, ctx: &Ctx, command: &Command) {
        let tracer = &mut self.journal.tracer;
        tracer.actor = ctx.connection;
        match command {
            Command::Consume(_) | Command::Acquire(_) => tracer.keep(ctx.connection, &ctx.principal),
            Command::Gone => tracer.forget(ctx.connection),
            _ => tracer.meet(ctx.connection, &ctx.principal),
        }
    }

    /// True if a publish need not wait for a spill: it reaches only volatile queues, and overtakes nothing.
    fn skips_wait_queue(&mut self, ctx: &Ctx, command: &Command) -> bool {
        let Command::Route(route) = command else { return false };
        !self.gate.has_parked(ctx.connection) && self.queues().is_volatile(ctx, route)
    }

    /// True if a command with records stores none of them, or belongs to a consumer.
    fn passes_full_disk(&mut self, ctx: &Ctx, command: &Command) -> bool {
        match command {
            Command::Route(route) if !route.is_best_effort() && self.gate.is_fenced(ctx.connection, command) => false,
            Command::Route(route) => self.queues().stores_nothing(ctx, route),
            Command::Atomic(atomic) => self.queues().commit_passes_full_disk(ctx, atomic),
            Command::PublishVia { which, input } => self.coordinators().passes_full_disk(*which, input),
            _ => false,
        }
    }

    /// Hands an admitted command to the part that carries it out.
    fn dispatch(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match command {
            Command::Publish(publish) if publish.transaction.is_none() => {
                self.producers().publish(now, ctx, request_id, &publish)
            }
            Command::Publish(publish) => self.publish_in_transaction(now, ctx, request_id, publish),
            Command::Transaction(request) => self.transactions(now).handle(ctx, request_id, request),
            Command::CoordinatorIn { transaction, producer, which, input } => {
                self.transactions(now).stage((ctx, request_id), (&transaction, producer), which, &input);
            }
            Command::PublishIf { condition: Condition::Stored, publish } => {
                self.producers().publish_stored(now, ctx, request_id, &publish);
            }
            Command::PublishIf { condition: Condition::Keyed, publish } => {
                if let Some(publish) = self.producers().check_keys(ctx, request_id, *publish) {
                    self.admit(now, ctx, request_id, Command::Publish(publish));
                }
            }
            Command::PublishIf { condition: Condition::Within { wait_ms }, publish } => {
                self.admit_within(now, ctx, request_id, Command::Publish(*publish), Some(wait_ms));
            }
            Command::InitProducer => self.producers().init_producer(ctx, request_id),
            Command::Read(_)
            | Command::Locate(_)
            | Command::Find(_)
            | Command::Acquire(_)
            | Command::Ledgers(_)
            | Command::Trim(_) => match self.journal.has_unsynced_acks() {
                false => self.observe(now, ctx, request_id, command),
                true => self.observe_after_sync(now, ctx, request_id, command),
            },
            Command::CancelPoll { poll } => self.leases(now).cancel(ctx.connection, Some(poll)),
            Command::Resolve(resolve) => self.leases(now).resolve(ctx, request_id, resolve),
            Command::Describe(describe) => self.journal.describe(ctx, request_id, describe),
            Command::DeclareTopic(declare) => self.declare_topic(now, ctx, request_id, &declare),
            Command::DeclareExchange(declare) => self.declare_exchange(now, ctx, request_id, declare),
            Command::AlterTopic(alter) => self.placements().alter_topic(ctx, request_id, &alter),
            Command::DeleteTopic { topic } => self.placements().delete_topic(ctx, request_id, topic),
            Command::Coordinator { which, input } | Command::PublishVia { which, input } => {
                self.coordinators().coordinate(now, (ctx, request_id), which, &input, None)
            }
            Command::Mirror(request) => self.handle_mirror(now, ctx, request_id, *request),
            Command::Pipeline => self.gate.pace(ctx.connection),
            Command::Barrier => self.gate.resume(&mut self.journal, ctx.connection),
            Command::Gone => self.gone(now, ctx.connection),
            Command::Reserved { demand, bytes } => {
                self.resume(now, demand, Reservation { connection: ctx.connection, request_id, bytes });
            }
            command => self.queues().handle(now, ctx, request_id, command),
        }
    }

    /// Dispatches a command whose outcome depends on a partition's visible end.
    #[inline]
    fn observe(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match command {
            Command::Read(read) => self.journal.read(now, ctx, request_id, read),
            Command::Locate(locate) => self.journal.locate(ctx, request_id, &locate),
            Command::Find(find) => self.journal.find(ctx, request_id, *find),
            Command::Acquire(acquire) => self.leases(now).acquire(ctx, request_id, acquire),
            Command::Ledgers(manage) => self.leases(now).manage(ctx, request_id, &manage),
            Command::Trim(trim) => self.journal.trim(ctx, request_id, &trim),
            _ => unreachable!("`dispatch` passes only these commands"),
        }
    }

    #[inline(never)]
    fn observe_after_sync(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if let Some(command) = self.observers.hold(&mut self.journal, ctx, request_id, command) {
            self.observe(now, ctx, request_id, command);
        }
    }

    /// Dispatches the commands that have waited for a sync. The namespace's role may have changed meanwhile.
    #[inline(never)]
    fn resume_observers(&mut self, now: Now) {
        for (ctx, request_id, command) in self.observers.take_due(&mut self.journal) {
            if self.is_turned_away(&ctx, &command) {
                self.turn_away(&ctx, request_id, &command);
                continue;
            }
            if self.journal.tracer.is_on {
                self.introduce(&ctx, &command);
            }
            self.observe(now, &ctx, request_id, command);
            self.journal.tracer.actor = trace::BROKER;
            self.fence_after_refusal(&ctx, None, None);
        }
    }

    /// Appends a transactional batch, once the home shard has joined the partition to the batch's transaction.
    fn publish_in_transaction(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, publish: Publish) {
        if !self.joins.has_wait_queue_for(&publish) {
            let partition = producers::partition_to_join(&self.journal, ctx, &publish);
            let Some((partition, transaction)) = partition.zip(publish.transaction.as_ref()) else {
                return self.producers().publish(now, ctx, request_id, &publish);
            };
            let place = (partition.hosted.topic, partition.index);
            let account = Account::of(ctx);
            let home = partition.hosted.home(partition.id);
            let name = transaction.name.clone();
            let producer = Identity::of(publish.batch.header());
            if self.journal.state().topics.get(place.0).is_some() {
                return match self.transactions(now).join_for_batch(&name, producer, place, &account) {
                    Ok(()) => self.producers().publish(now, ctx, request_id, &publish),
                    Err(error) => self.refuse_batch(ctx, request_id, &publish, Joins::refusal(error)),
                };
            }
            let message = ShardMessage::Join { name, producer, partition: publish.partition, place, account };
            self.journal.emit_after(Lsn(0), Effect::Send { shard: home, message });
        }
        if self.joins.has_capacity_for(&publish, self.journal.config().tail_bytes_max) {
            return self.joins.push(now, ctx, request_id, publish);
        }
        self.journal.track_refusal(Refusal::BUSY);
        self.refuse_batch(ctx, request_id, &publish, Joins::refusal(TransactionError::Overloaded));
    }

    /// Refuses a batch that could not join. The reply follows the home shard's state, if this shard is the home shard.
    fn refuse_batch(&mut self, ctx: &Ctx, request_id: RequestId, publish: &Publish, error: PublishError) {
        self.producers.track_refusal(self.journal.state(), publish);
        let after = self.journal.coordinator_depends_on(crate::tables::transactions::TRANSACTIONS, Lsn(0));
        self.journal.reply_after(after, ctx.connection, request_id, Reply::Published(Err(error)));
    }

    /// Takes the transfers of other shards, and appends the batches that have waited for a transaction to open.
    fn take_transfers(&mut self, now: Now) {
        for (partition, producer) in self.inbox.take(now, &mut self.journal, &mut self.queues, &self.placements) {
            for waiting in self.joins.take(partition, producer) {
                let ctx = waiting.ctx;
                let request_id = waiting.request_id;
                let publish = waiting.publish;
                // A second admission would put the batch behind its producer's later batches.
                if self.journal.has_capacity_for_pairs() && !self.journal.takes_no_publishes() {
                    self.publish_in_transaction(now, &ctx, request_id, publish);
                } else {
                    let refusal = if self.journal.is_storage_full() { Refusal::StorageFull } else { Refusal::BUSY };
                    self.refuse(&ctx, request_id, &Command::Publish(publish), refusal);
                }
            }
        }
    }

    /// Answers the batches and the requests that wait for another shard's part in a transaction, without an effect.
    fn turn_transactions_away(&mut self, now: Now, errors: (PublishError, TransactionError)) {
        for waiting in self.joins.take_overdue(u64::MAX) {
            self.refuse_batch(&waiting.ctx, waiting.request_id, &waiting.publish, errors.0.clone());
        }
        self.transactions(now).release_held(Some(errors.1));
    }

    fn declare_topic(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, declare: &DeclareTopic) {
        let exists = |shard: &Shard| shard.catalog().named(ctx.namespace, &declare.name).is_some();
        let existed = exists(self);
        self.placements().declare_topic(ctx, request_id, declare);
        if !existed && exists(self) {
            self.coordinators().handle_new_topic(now, ctx.namespace, &declare.name);
        }
    }

    fn declare_exchange(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, declare: DeclareExchange) {
        let name = declare.name.clone();
        let exists = |shard: &Shard| shard.journal.state().routes.named(ctx.namespace, &name).is_some();
        let existed = exists(self);
        self.queues().handle(now, ctx, request_id, Command::DeclareExchange(declare));
        if !existed && exists(self) {
            self.coordinators().handle_new_topic(now, ctx.namespace, &name);
        }
    }

    /// Resumes the work that has waited for this reservation.
    #[cold]
    fn resume(&mut self, now: Now, demand: u64, reservation: Reservation) {
        let connection = reservation.connection;
        match self.journal.supply(demand, reservation) {
            None => {}
            // A starved command is never a `Reserved`, so this recursion ends after one step.
            Some(Starved::Command(request_id, asked)) => self.dispatch(now, &asked.0, request_id, asked.1),
            Some(Starved::Find(request_id, find)) => self.journal.enqueue_find(connection, request_id, *find),
            Some(Starved::Poll(request_id, number)) => self.leases(now).feed(connection, request_id, number),
            Some(Starved::Take { request_id, queue, how }) => {
                self.queues().take_again(now, Taker { queue, connection, request_id, how });
            }
            Some(Starved::Consumer { queue, consumer }) => self.queues().feed(queue, consumer, reservation),
        }
    }

    fn refuse(&mut self, ctx: &Ctx, request_id: RequestId, command: &Command, refusal: Refusal) {
        if let Command::Publish(publish) = command {
            self.producers.track_refusal(self.journal.state(), publish);
        }
        if let Refusal::Full(full) = refusal {
            admission::report_stored(&self.journal, ctx, command, full);
        }
        self.journal.reply_now(ctx.connection, request_id, refusal.reply(command));
        refusal.report(ctx, self.journal.config().shard);
        // Only a sender that cannot pause meets a full wait queue, and its earlier records keep their place there.
        // A deadline concerns one publish, and must not refuse the sender's records for other destinations.
        if let Some(stream) = Stream::of(command).filter(|_| ![Refusal::BUSY, Refusal::TIMED_OUT].contains(&refusal)) {
            self.gate.fence(&mut self.journal, ctx.connection, stream, refusal, Lsn(0));
        }
    }

    /// Dispatches or refuses the parked commands whose wait is over.
    fn unpark(&mut self, now: Now) {
        while !self.queues.fanouts.keeps_capacity(self.journal.config().tail_bytes_max)
            && let Some((Parked { ctx, request_id, command, .. }, refusal)) = self.gate.unpark(now, &mut self.journal)
        {
            match refusal {
                None => self.carry_out(now, &ctx, request_id, command),
                Some(Refusal::StorageFull) if self.passes_full_disk(&ctx, &command) => {
                    self.carry_out(now, &ctx, request_id, command);
                }
                Some(refusal) => self.refuse(&ctx, request_id, &command, refusal),
            }
        }
    }

    /// Refuses the publishes that have reached their deadlines.
    fn refuse_overdue(&mut self, now: Now) {
        while let Some((overdue, barrier)) = self.gate.take_overdue(now) {
            self.refuse(&overdue.ctx, overdue.request_id, &overdue.command, Refusal::TIMED_OUT);
            if let Some(Parked { ctx, request_id, command, .. }) = barrier {
                self.carry_out(now, &ctx, request_id, command);
            }
        }
    }

    fn gone(&mut self, now: Now, connection: ConnectionId) {
        self.observers.connection_gone(&mut self.journal, connection);
        self.journal.unwatch(connection);
        self.journal.forget_demands(connection);
        self.leases(now).connection_gone(connection);
        self.gate.connection_gone(&mut self.journal, connection);
        self.replication(now).connection_gone(connection);
        self.queues().leave_queues(now, connection);
        self.coordinators().connection_gone(now, connection);
    }

    /// Handles a message from a sibling.
    pub fn handle_message(&mut self, now: Now, from: ShardId, message: ShardMessage) {
        let link = |stage| Link { sibling: from, stage };
        match &message {
            // A refused publish leaves a gap even for a partition that was never placed here.
            ShardMessage::Unplace { partitions } => self.producers.forget_partitions(partitions),
            ShardMessage::Transfer { stage, previous, number, bytes } => {
                return self.inbox.arrive(&mut self.journal, link(*stage), (*previous, *number), bytes);
            }
            ShardMessage::Confirm { stage, number } => {
                self.transactions.has_confirmation |= *stage == Stage::Transaction;
                if *stage == Stage::Subscribe {
                    self.placements.track_subscribed(from);
                }
                return self.journal.transfers_confirmed(link(*stage), *number);
            }
            ShardMessage::Join { name, producer, partition, place, account } => {
                let joined = match self.is_quiescing {
                    true => Err(TransactionError::NotOwner),
                    false => self.transactions(now).join_for_batch(name, *producer, *place, account),
                };
                let Err(error) = joined else { return };
                let message = ShardMessage::JoinRefused { producer: *producer, partition: *partition, error };
                let after = self.journal.coordinator_depends_on(crate::tables::transactions::TRANSACTIONS, Lsn(0));
                return self.journal.emit_after(after, Effect::Send { shard: from, message });
            }
            ShardMessage::JoinRefused { producer, partition, error } => {
                for waiting in self.joins.take(*partition, *producer) {
                    self.refuse_batch(&waiting.ctx, waiting.request_id, &waiting.publish, Joins::refusal(*error));
                }
                return;
            }
            ShardMessage::Obey { epoch, scope, order, request } => {
                return self.handle_order(now, (*scope, *order), request.map(|number| (*epoch, number)));
            }
            ShardMessage::Obeyed { scope, asked, histories } => {
                return self.handle_obeyed(from, (*scope, *asked), histories);
            }
            ShardMessage::Stored { sums } => return self.journal.track_stored_elsewhere(from, sums),
            ShardMessage::Declared { sums } => return self.journal.track_declared_elsewhere(from, sums),
            _ => {}
        }
        self.placements().message(from, message);
    }

    /// Handles a WAL completion.
    ///
    /// After `Failed`, each command that waits for the log gets the error for an unknown outcome.
    pub fn handle_wal(&mut self, now: Now, done: WalDone) {
        self.journal.handle_wal(done);
        if !self.observers.is_empty() {
            self.resume_observers(now);
        }
        if self.journal.has_failed() {
            self.end_fanouts(now);
            self.wait_queues.wake_all();
            self.call_waiting(now);
            self.unpark(now);
            self.abandon_role_changes();
            self.placements().fail_pending();
            self.replication(now).turn_away();
            self.leases(now).serve();
            self.journal.release_held();
            self.turn_transactions_away(now, (PublishError::LogFailed, TransactionError::LogFailed));
        }
    }

    /// Handles a blob completion.
    pub fn handle_blob(&mut self, now: Now, tag: BlobTag, done: BlobDone) {
        if let Some(io) = self.journal.blob_done(now, tag, done) {
            self.handle_queue_io(now, io);
        }
    }

    /// Handles a finished block read.
    pub fn handle_blocks(&mut self, now: Now, tag: BlobTag, got: VerifiedBlocks) {
        if let Some(io) = self.journal.blocks_done(now, tag, got) {
            self.handle_queue_io(now, io);
        }
    }

    /// Completes the block reads that the cache has served.
    #[inline(never)]
    fn handle_hits(&mut self, now: Now) {
        for (tag, got) in self.journal.take_hits() {
            self.handle_blocks(now, tag, got);
        }
    }

    /// Handles a finished background computation.
    pub fn handle_work(&mut self, now: Now, done: WorkDone) {
        let WorkDone::Scanned(Scanned { number, findings }) = done else { return self.journal.work_done(done) };
        match findings {
            Findings::Time { time, found, malformed } => self.journal.time_scanned(number, time, found, malformed),
            Findings::Term(search) => self.journal.continue_find(number, search),
            Findings::Keys(keys) => {
                if let Some((ctx, request_id, publish)) = self.producers().keys_scanned(number, keys) {
                    self.submit(now, &ctx, request_id, Command::Publish(publish));
                }
            }
        }
    }

    /// Handles the deadline from `poll_timeout`.
    pub fn handle_timeout(&mut self, now: Now) {
        self.journal.tracer.set_time(now);
        if self.journal.has_failed() || self.is_quiescing || self.moving.is_arriving() {
            return;
        }
        for alarm in self.journal.expire(now) {
            match alarm {
                Alarm::Admission => {
                    self.gate.alarm_fired();
                    self.unpark(now);
                }
                Alarm::Queue(id) => self.queues().queue_due(now, id),
            }
        }
        // A slice in every drain would make each connection of an event loop run one, while the loop reads no socket.
        if !self.queues.fanouts.is_empty() {
            self.continue_fanout(now);
        }
        self.refuse_overdue(now);
        self.coordinators().handle_timeout(now);
        self.transactions(now).handle_timeout();
        if !self.journal.state().sites().has_no_orders() {
            self.sweep_mirrors(now);
        }
        for waiting in self.joins.take_overdue(now.mono_us) {
            self.refuse(&waiting.ctx, waiting.request_id, &Command::Publish(waiting.publish), Refusal::Stalled);
        }
    }

    /// Ends a drain. The driver calls this after each series of the calls above, before it takes effects.
    ///
    /// The decisions since the last call form one frame, or several beyond the size target. An idle WAL gets the frame
    /// immediately; otherwise the frame keeps collecting until the WAL is idle.
    pub fn finish(&mut self, now: Now) {
        self.journal.tracer.set_time(now);
        if self.journal.has_hits() {
            self.handle_hits(now);
        }
        if self.moving.is_under_way() && self.finish_moving(now) {
            return;
        }
        if self.is_quiescing {
            return self.wind_down(now);
        }
        if !self.journal.has_failed() {
            // The spill goes first, because it makes the room that parked commands wait for.
            self.journal.spill_step();
            self.journal.tend_outbox(now);
            if self.transactions.has_held_replies() {
                self.transactions(now).release_held(None);
            }
            self.take_transfers(now);
            if !self.queues.fanouts.is_empty() {
                self.bound_fanouts(now);
            }
            if !self.wait_queues.is_empty() {
                self.call_waiting(now);
            }
            if !planted(Bug::ParkedForgotten) {
                self.unpark(now);
            }
            self.journal.forget_surplus();
            self.queues().feed_pending(now);
            if !self.mirrors.roles.is_idle() {
                self.tend_roles(now);
            }
            self.leases(now).serve();
            self.queues().dispatch(now);
        }
        let log_capacity = self.journal.log_capacity();
        if std::mem::replace(&mut self.log_capacity, log_capacity) != log_capacity {
            self.journal.notify_coordinators(ShardChange::LogCapacity(log_capacity));
        }
        self.placements().publish_catalog();
        if self.replication.is_in_use() {
            // A mirror must not get the cause of a copy without the copy.
            self.queues().shorten_copies(now, 0);
            self.replication(now).serve();
        }
        self.journal.report_declared_bytes();
        self.queues.report_volatile_bytes();
        self.journal.finish(now, self.gate.wants_capacity(&self.journal));
        self.producers.forget_partitions(&self.journal.take_dropped());
    }

    /// Ends a drain during a hand-over: completes the commands that have begun, and sends the others back.
    fn wind_down(&mut self, now: Now) {
        self.end_fanouts(now);
        self.abandon_role_changes();
        self.turn_transactions_away(now, (PublishError::NotOwner, TransactionError::Unconfirmed));
        self.wait_queues.wake_all();
        while let Some((ctx, request_id, command)) = self.wait_queues.pop() {
            if let Some(reply) = Reply::not_owner(&command) {
                self.journal.reply_now(ctx.connection, request_id, reply);
            }
        }
        self.gate.turn_away(&mut self.journal);
        self.replication(now).turn_away();
        self.journal.turn_demands_away();
        if !self.journal.has_failed() {
            self.queues().dispatch(now);
            // A dead letter may have begun a fan-out, and no timeout follows.
            self.end_fanouts(now);
        }
        self.placements().publish_catalog();
        self.journal.close_frame();
    }

    /// Begins a hand-over: timers stop, no spill starts, and parked commands get `NotOwner`.
    ///
    /// The driver submits no further commands, and passes completions until [`Shard::is_quiet`].
    pub fn quiesce(&mut self) {
        self.is_quiescing = true;
    }

    /// True if every decision is durable, or if the WAL has failed. Unlike `idle`, this waits for no spill or sibling.
    pub fn is_quiet(&self) -> bool {
        if let Some(has_left) = self.moving.has_left() {
            return has_left;
        }
        self.journal.has_failed()
            || (self.is_decided() && (self.journal.is_flushed() || planted(Bug::ReleasedWithPutsUnderWay)))
    }

    /// The next effect.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.journal.poll_effect()
    }

    /// The next deadline for `handle_timeout`, in monotonic microseconds.
    pub fn poll_timeout(&self) -> Option<u64> {
        if self.journal.has_hits() {
            return Some(0);
        }
        if self.journal.has_failed() || self.is_quiescing || self.moving.is_arriving() {
            return self.moving.poll_timeout();
        }
        let coordinators = self.journal.state().coordinators().filter_map(Coordinator::poll_timeout);
        let has_work = self.queues.wants_turns(&self.journal) || self.inbox.is_ready(&self.journal, &self.placements);
        let turns = has_work.then_some(0);
        coordinators
            .chain(self.journal.outbox().poll_timeout())
            .chain(self.journal.poll_timeout())
            .chain(turns)
            .chain(self.gate.poll_timeout())
            .chain(self.transactions.poll_timeout(&self.journal))
            .chain(self.joins.poll_timeout())
            .chain(self.mirrors.poll_timeout(&self.journal))
            .chain(self.leases.poll_timeout(&self.journal))
            .min()
    }

    /// True while each timeout appends a slice of a wide fan-out, and no parked command waits for the last slice.
    /// A slice takes about a millisecond, and the driver may rest between slices.
    pub fn has_slices(&self) -> bool {
        !self.queues.fanouts.is_empty() && self.gate.is_empty()
    }

    /// Requests an immediate spill and checkpoint, for a clean shutdown. `idle()` reports completion.
    pub fn request_checkpoint(&mut self, _now: Now) {
        self.journal.request_checkpoint();
    }

    /// Like [`Shard::request_checkpoint`], but the new checkpoint depends on no stored checkpoint.
    pub fn request_base(&mut self) {
        self.journal.request_base();
    }

    /// The segments and checkpoints that the next start needs.
    pub fn inventory(&self) -> Vec<BlobName> {
        self.journal.inventory()
    }

    /// Takes the blobs of an earlier [`Shard::inventory`] that storage lacks. A missing segment counts as damage, and
    /// a new base replaces a missing checkpoint.
    pub fn handle_missing(&mut self, missing: &BTreeSet<BlobName>) {
        self.journal.handle_missing(missing);
    }

    /// The first damage in each segment that still holds records.
    pub fn damage(&self) -> impl Iterator<Item = &Corrupt> {
        self.journal.segments().damage()
    }

    /// True if all frames are durable and no spill or reply is pending, or if the WAL has failed.
    pub fn idle(&self) -> bool {
        self.journal.has_failed() || (self.journal.is_idle() && self.is_decided() && self.placements.is_idle())
    }

    /// True if no command waits for room, for a scan or a validation result, or for another shard's
    /// part in a transaction.
    fn is_decided(&self) -> bool {
        self.gate.is_empty()
            && self.wait_queues.is_empty()
            && self.queues.fanouts.is_empty()
            && self.producers.is_idle()
            && self.joins.is_empty()
            && !self.transactions.has_held_replies()
    }

    /// Describes the durable state for a backup. Images of all shards at one instant fit together, as after a crash.
    pub fn image(&self) -> ShardImage {
        self.journal.image()
    }

    /// Notes that only a bucket holds this segment. Its reads then use their own lane, and merges avoid the segment.
    pub fn mark_evicted(&mut self, segment: u64) {
        self.journal.mark_evicted(segment);
    }

    /// The catalog as decided, durable or not. For tests and offline tools.
    pub fn catalog(&self) -> &Catalog {
        &self.journal.state().topics.catalog
    }

    pub fn stats(&self) -> ShardStats {
        let mut stats = self.journal.stats();
        stats.parked_publishes = self.gate.parked_count();
        stats.paused_senders = self.gate.pause_count();
        stats.duplicate_publishes = self.producers.duplicate_count();
        stats.transactions = self.transactions.stats(&self.journal);
        stats.malformed_batches += self.inbox.malformed_count;
        self.queues.report(self.journal.state(), &mut stats);
        stats
    }

    /// The bytes that this shard stores for each namespace with a quota of stored bytes.
    pub fn stored_bytes(&self) -> Vec<(NamespaceId, u64)> {
        self.journal.stored_here()
    }

    /// True if the open frame holds decisions, so that the state is ahead of the WAL.
    pub fn has_open_frame(&self) -> bool {
        !self.journal.open_frame().is_empty()
    }

    #[cfg(test)]
    pub(crate) fn gaps(&self) -> &crate::log::producers::Gaps {
        self.producers.gaps()
    }

    /// Hashes all durable state at the last applied frame. Once that frame is closed, a replay up to it gives the same
    /// hash.
    pub fn state_hash(&self) -> u64 {
        self.journal.state().hash()
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    #[cfg(test)]
    pub(crate) fn journal_mut(&mut self) -> &mut Journal {
        &mut self.journal
    }

    fn producers(&mut self) -> ProducerOps<'_> {
        self.producers.with(&mut self.journal, &mut self.queues)
    }

    fn queues(&mut self) -> QueueOps<'_> {
        self.queues.with(&mut self.journal)
    }

    fn leases(&mut self, now: Now) -> LeaseOps<'_> {
        self.leases.with(now, &mut self.journal, &mut self.queues)
    }

    fn replication(&mut self, now: Now) -> ReplicationOps<'_> {
        let Shard { replication, journal, placements, queues, .. } = self;
        ReplicationOps { now, replication, journal, placements, queues }
    }

    fn placements(&mut self) -> PlacementOps<'_> {
        self.placements.with(&mut self.journal)
    }

    fn transactions(&mut self, now: Now) -> TransactionOps<'_> {
        let Shard { journal, placements, queues, transactions, producers, .. } = self;
        TransactionOps { now, transactions, producers, coordinators: CoordinatorOps { journal, placements, queues } }
    }

    fn coordinators(&mut self) -> CoordinatorOps<'_> {
        CoordinatorOps { journal: &mut self.journal, placements: &mut self.placements, queues: &mut self.queues }
    }
}
