// SPDX-License-Identifier: Apache-2.0
//! The path of a command through a shard, from [`Shard::submit`] to the part that executes the command.
//!
//! Owns: the stages, when a command waits at a stage, and how the command continues.
//! Must not know: how a part executes a command.
//!
//! ```text
//! order -> admit -> validate -> execute -+-----------------------> the part -> reply, or wait at Reserve
//!                                        +-> join_transaction ---> the part
//!                                        +-> await_sync ---------> the part
//!                                        +-> check_batch --------> starts again, as a plain publish
//! ```
//! Each function passes the command on, refuses it, or stores it in `pending.rs`. A command that never waits is thus a
//! chain of direct calls, and the pipeline allocates nothing for it. When a wait ends, the stage's `wake_` function
//! takes the commands in the order that this stage promises, and hands each to [`Shard::resume`].

use super::admission::{self, AdmitDecision};
use super::batch_checks::BatchCheck;
use super::mirror::gate::is_turned_away;
use super::queues::{Taker, Validation};
use super::transactions::Joins;
use super::wait_queues::WAIT_QUEUE_BYTES_MAX;
use super::{Shard, mirror, producers};
use crate::api::account::Account;
use crate::api::check::{Rejection, VALIDATION};
use crate::api::command::{Command, Condition, Ctx, DeclareTopic, Publish};
use crate::api::effect::{Effect, ShardMessage};
use crate::api::error::{CoordinatorError, PublishError};
use crate::api::lease::Source;
use crate::api::pending::Pending;
use crate::api::queue::{DeclareExchange, QueueError};
use crate::api::reply::Reply;
use crate::api::transaction::{ProducerIdAndEpoch, TransactionError};
use crate::journal::{Journal, Reservation, Starved};
use crate::limits::backpressure::{Refusal, Stream, batch_bytes};
use crate::limits::overload;
use crate::log::scan::Scan;
use crate::segments::Work;
use crate::tables::transactions::TRANSACTIONS;
use crate::telemetry::drops::DropReason;
use crate::telemetry::trace;
use model::batch::{self, BatchError, Rules};
use model::format::Format;
use model::limits::INFLATED_BYTES_MAX;
use model::{Lsn, Now, PartitionId, RequestId};

/// The retry delay for a publish that is refused because too many batches wait for their scan.
const BATCH_CHECK_RETRY_MS: u32 = 100;

/// The stages at which a command can wait. Every command passes the first three; the next four concern only some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandStage {
    /// An earlier command of the same connection is still being appended to thousands of queues, slice by slice.
    Order,
    /// Backpressure: the memory tail is full or nearly full, and a spill must free capacity.
    Admit,
    /// The records are being validated off the shard's thread. The connection's later commands wait behind them.
    Validate,
    /// The batch is being decompressed and checked, and perhaps compressed anew, off the shard's thread.
    CheckBatch,
    /// The transaction's home shard must first add the partition to the transaction (Kafka's `AddPartitionsToTxn`).
    JoinTransaction,
    /// The command must see records that were acknowledged before their sync, and are not visible yet.
    AwaitSync,
    /// The reply needs fetch memory, which the connection's driver must reserve.
    Reserve,
    /// A part has the command. If the reply takes time, as for a long poll, the part keeps the request itself.
    /// This variant stays the last, because it gives [`CommandStage::ALL`] its length.
    Execute,
}

impl CommandStage {
    pub(super) const ALL: [CommandStage; CommandStage::Execute as usize + 1] = {
        use CommandStage::{Admit, AwaitSync, CheckBatch, Execute, JoinTransaction, Order, Reserve, Validate};
        [Order, Admit, Validate, CheckBatch, JoinTransaction, AwaitSync, Reserve, Execute]
    };

    /// Every stage: `first` in the given order, and then the rest.
    pub(super) fn all_starting_with(first: &[CommandStage]) -> impl Iterator<Item = CommandStage> {
        first.iter().copied().chain(CommandStage::ALL.into_iter().filter(|stage| !first.contains(stage)))
    }
}

impl Shard {
    /// Continues a command whose wait at `stage` is over.
    fn resume(&mut self, now: Now, stage: CommandStage, pending: Pending) {
        if matches!(stage, CommandStage::JoinTransaction | CommandStage::AwaitSync | CommandStage::Reserve)
            && let Some(partition) = self.journal.partition_elsewhere(&pending.command)
        {
            return self.redirect(partition, pending);
        }
        let Pending { ctx, request_id, command } = pending;
        match stage {
            CommandStage::Order => self.admit_and_claim(now, &ctx, request_id, command),
            CommandStage::Admit => self.validate(now, &ctx, request_id, command),
            // Since the admission, the disk may have filled up, or an earlier record may have been refused.
            CommandStage::Validate => match self.pending.admit.late_refusal(&self.journal, &ctx, &command) {
                Some(refusal) if !self.is_exempt(&ctx, &command, refusal) => {
                    self.journal.forget_validation(ctx.connection);
                    self.refuse(&ctx, request_id, &command, refusal);
                }
                _ => {
                    if let Some(command) = self.try_validate(now, &ctx, request_id, command) {
                        self.pending.validate.put_back(Pending { ctx, request_id, command });
                    }
                }
            },
            // A conditional publish passes the first stages as a command without records, so the batch starts again.
            CommandStage::CheckBatch => self.submit(now, &ctx, request_id, command),
            // A second admission would put the batch behind its producer's later batches, so it cannot wait again.
            CommandStage::JoinTransaction => {
                if self.journal.has_capacity_for_pairs() && !self.journal.takes_no_publishes() {
                    self.call_part(now, &ctx, request_id, command);
                } else {
                    let refusal = if self.journal.is_storage_full() { Refusal::StorageFull } else { Refusal::BUSY };
                    self.refuse(&ctx, request_id, &command, refusal);
                }
            }
            // Like `execute`, but without a second wait: a steady producer could otherwise delay a read forever.
            CommandStage::AwaitSync => {
                if is_turned_away(self.journal.state(), &ctx, &command) {
                    return self.turn_away(&ctx, request_id, &command);
                }
                if self.journal.tracer.is_on {
                    self.trace_sender(&ctx, &command);
                }
                self.call_part_synced(now, &ctx, request_id, command);
                self.journal.tracer.actor = trace::BROKER;
                self.fence_after_refusal(&ctx, None, None);
            }
            // This runs inside the execution of a `Reserved`, which never waits here itself, so the recursion ends.
            CommandStage::Reserve => self.call_part(now, &ctx, request_id, command),
            CommandStage::Execute => self.execute(now, &ctx, request_id, command),
        }
    }
}

// Order.
impl Shard {
    /// Keeps a command behind the unfinished fan-outs of its connection (`queues/publish/fanout.rs`).
    #[inline]
    pub(super) fn order(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if !self.queues.fanouts.is_empty() {
            return self.order_behind_fanouts(now, ctx, request_id, command);
        }
        self.admit(now, ctx, request_id, command, None);
        if !self.queues.fanouts.is_empty() {
            self.queues.fanouts.claim(0, ctx.connection);
        }
    }

    #[cold]
    fn order_behind_fanouts(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if self.queues.fanouts.blocks(ctx.connection) {
            let has_records = batch_bytes(&command).is_some();
            let wait_queue_bytes = self.pending.order.push(Pending::new(ctx, request_id, command));
            self.queues.fanouts.set_blocked_bytes(self.pending.order.bytes());
            if has_records && wait_queue_bytes > WAIT_QUEUE_BYTES_MAX {
                self.pending.admit.pause(&mut self.journal, ctx.connection, wait_queue_bytes);
            }
        } else {
            self.admit_and_claim(now, ctx, request_id, command);
        }
        self.bound_fanouts(now);
    }

    /// Admits a command, and makes the connection's later commands wait for the fan-outs that the command begins.
    fn admit_and_claim(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        let count = self.queues.fanouts.len();
        self.admit(now, ctx, request_id, command, None);
        self.queues.fanouts.claim(count, ctx.connection);
    }

    /// Appends one slice of the oldest fan-out. After its last slice, resumes the commands that waited behind it,
    /// until one of them begins another fan-out.
    pub(super) fn wake_order(&mut self, now: Now) {
        let Some(connection) = self.queues().continue_fanout(now) else { return };
        while !self.queues.fanouts.blocks(connection)
            && let Some(pending) = self.pending.order.pop_of(connection)
        {
            self.queues.fanouts.set_blocked_bytes(self.pending.order.bytes());
            self.resume(now, CommandStage::Order, pending);
        }
    }

    /// Appends slices without yielding, until the fan-outs and the commands behind them fit their memory bound again.
    #[cold]
    pub(super) fn bound_fanouts(&mut self, now: Now) {
        let tail_bytes_max = self.journal.config().tail_bytes_max;
        while self.queues.fanouts.is_over_bound(tail_bytes_max) {
            self.wake_order(now);
        }
        self.queues().shorten_copies(now, tail_bytes_max);
    }

    /// Completes all fan-outs without yielding, and so resumes all commands behind them.
    pub(super) fn end_fanouts(&mut self, now: Now) {
        while !self.queues.fanouts.is_empty() {
            self.wake_order(now);
        }
    }
}

// Admit.
impl Shard {
    /// Checks that this shard owns the command's target, and applies backpressure (`admission.rs`).
    ///
    /// `wait_ms` limits the wait of a [`Command::Publish`]. Without it, the settings of the destinations decide.
    fn admit(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, mut command: Command, wait_ms: Option<u32>) {
        if let Some(partition) = self.partition_to_follow(ctx.connection, &command) {
            return self.redirect(partition, Pending::new(ctx, request_id, command));
        }
        if let Command::PublishIf { condition: Condition::Within { wait_ms }, publish } = command {
            return self.admit(now, ctx, request_id, Command::Publish(*publish), Some(wait_ms));
        }
        if let Command::Publish(publish) = &mut command {
            crate::api::provenance::clear_forged(&mut publish.batch);
        }
        if !self.placements().owns(ctx, &command)
            && let Some(reply) = Reply::not_owner(&command)
        {
            self.record_sequence_gap(&command);
            return self.journal.reply_now(ctx.connection, request_id, reply);
        }
        match self.pending.admit.judge(now, &self.journal, &self.queues, ctx, &command) {
            AdmitDecision::Pass => self.validate(now, ctx, request_id, command),
            AdmitDecision::Park { .. } if self.skips_wait_queue(ctx, &command) => {
                self.validate(now, ctx, request_id, command);
            }
            AdmitDecision::Park { due_us } => {
                let wait_ms = wait_ms.or_else(|| self.queues().wait_of(now, ctx, &command));
                let deadline_us = wait_ms.map(|wait_ms| now.mono_us_after_ms(wait_ms.into()));
                self.pending.admit.park(&mut self.journal, Pending::new(ctx, request_id, command), due_us, deadline_us);
                self.pending.admit.set_alarm(now, &mut self.journal);
            }
            AdmitDecision::Refuse(refusal) if self.is_exempt(ctx, &command, refusal) => {
                self.validate(now, ctx, request_id, command);
            }
            AdmitDecision::Refuse(refusal) => self.refuse(ctx, request_id, &command, refusal),
        }
    }

    /// True if a publish need not wait for a spill: it reaches only volatile queues, and overtakes nothing.
    fn skips_wait_queue(&mut self, ctx: &Ctx, command: &Command) -> bool {
        let Command::Route(route) = command else { return false };
        !self.pending.admit.has_parked(ctx.connection) && self.queues().is_volatile(ctx, route)
    }

    /// True if a command goes on in spite of a refusal. Only a full disk has such exemptions: commands that store none
    /// of their records, and commands of consumers, which must be able to drain the backlog that fills the disk.
    fn is_exempt(&mut self, ctx: &Ctx, command: &Command, refusal: Refusal) -> bool {
        if refusal != Refusal::StorageFull {
            return false;
        }
        match command {
            Command::Route(route) => {
                let is_fenced = !route.is_best_effort() && self.pending.admit.is_fenced(ctx.connection, command);
                !is_fenced && self.queues().stores_nothing(ctx, route)
            }
            Command::Atomic(atomic) => self.queues().commit_passes_full_disk(ctx, atomic),
            Command::PublishVia { which, input } => self.coordinators().passes_full_disk(*which, input),
            _ => false,
        }
    }

    /// Resumes or refuses the parked commands whose wait is over, oldest first.
    pub(super) fn wake_admit(&mut self, now: Now) {
        while !self.queues.fanouts.keeps_capacity(self.journal.config().tail_bytes_max)
            && let Some((pending, refusal)) = self.pending.admit.unpark(now, &mut self.journal)
        {
            match refusal {
                Some(refusal) if !self.is_exempt(&pending.ctx, &pending.command, refusal) => {
                    self.refuse(&pending.ctx, pending.request_id, &pending.command, refusal);
                }
                _ => self.resume(now, CommandStage::Admit, pending),
            }
        }
    }

    /// Refuses the parked publishes that have reached their deadlines.
    pub(super) fn expire_admit(&mut self, now: Now) {
        while let Some((overdue, barrier)) = self.pending.admit.take_overdue(now) {
            self.refuse(&overdue.ctx, overdue.request_id, &overdue.command, Refusal::TIMED_OUT);
            if let Some(barrier) = barrier {
                self.resume(now, CommandStage::Admit, barrier);
            }
        }
    }
}

// Validate.
impl Shard {
    /// Validates the command's records, if a topic of its namespace may demand that.
    #[inline]
    fn validate(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match self.pending.validate.is_empty() && !self.journal.state().may_check(ctx.namespace) {
            true => self.execute(now, ctx, request_id, command),
            false => self.validate_in_order(now, ctx, request_id, command),
        }
    }

    #[inline(never)]
    fn validate_in_order(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        // A disconnect normally waits behind its connection's records. But a closed connection cannot be paused, so
        // clients that publish and reconnect could fill the memory. Beyond this bound, their records are refused.
        if matches!(command, Command::Gone) && self.pending.validate.bytes() > self.journal.config().tail_bytes_max / 2
        {
            while let Some(pending) = self.pending.validate.pop_of(ctx.connection) {
                match batch_bytes(&pending.command) {
                    Some(_) => self.refuse(&pending.ctx, pending.request_id, &pending.command, Refusal::BUSY),
                    None => self.resume(now, CommandStage::Execute, pending),
                }
            }
            self.journal.forget_validation(ctx.connection);
        }
        let waiting = match self.pending.validate.has(ctx.connection) {
            true => Some(command),
            false => self.try_validate(now, ctx, request_id, command),
        };
        let Some(command) = waiting else { return };
        let has_records = batch_bytes(&command).is_some();
        let wait_queue_bytes = self.pending.validate.push(Pending::new(ctx, request_id, command));
        if has_records && wait_queue_bytes > WAIT_QUEUE_BYTES_MAX {
            self.pending.admit.pause(&mut self.journal, ctx.connection, wait_queue_bytes);
        }
    }

    /// Executes or refuses a command whose validation results are known. Returns a command that must wait for them.
    fn try_validate(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) -> Option<Command> {
        if batch_bytes(&command).is_none() || is_turned_away(self.journal.state(), ctx, &command) {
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
                self.refuse_invalid(now, ctx, request_id, command, &topic, Rejection::new(violations))
            }
        }
        self.journal.ask_for(None);
        self.journal.forget_validation(ctx.connection);
        None
    }

    /// Refuses records that `topic` does not accept. The valid records of a routed publish are still stored.
    fn refuse_invalid(
        &mut self,
        now: Now,
        ctx: &Ctx,
        request_id: RequestId,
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
                self.queues().route_rest(now, ctx, request_id, *route, why);
                return self.fence_after_refusal(ctx, Some(Stream::Routed), None);
            }
            Command::Atomic(_) => Reply::Committed(Err(QueueError::Invalid(why))),
            Command::PublishVia { .. } => Reply::Coordinated(Err(CoordinatorError::Invalid(why))),
            Command::Mirror(_) => mirror::copies::rejected(why),
            _ => Reply::Published(Err(PublishError::Invalid(why))),
        };
        self.journal.reply_now(ctx.connection, request_id, reply);
    }

    /// Resumes the connections whose validation results have arrived, as far as the tail has capacity. On a full disk
    /// or a failed WAL, no spill will free capacity, so the commands resume in order to be refused.
    #[inline(never)]
    pub(super) fn wake_validate(&mut self, now: Now) {
        while (self.journal.has_capacity() || self.journal.is_storage_full() || self.journal.has_failed())
            && let Some(pending) = self.pending.validate.pop_unless(|connection| self.queues.fanouts.blocks(connection))
        {
            self.resume(now, CommandStage::Validate, pending);
        }
    }
}

// Execute.
impl Shard {
    /// Lets a part execute the command, unless the namespace's role forbids that, as on a mirror.
    ///
    /// The part can still refuse the records, for example because another shard has stalled. The connection's later
    /// records must then not overtake them, just as after a refusal by admission.
    fn execute(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        if is_turned_away(self.journal.state(), ctx, &command) {
            return self.turn_away(ctx, request_id, &command);
        }
        let stream = Stream::of(&command);
        let coordinator = if let Command::PublishVia { which, .. } = command { Some(which) } else { None };
        // Discard a refusal that a coordinator's timer has left behind, or it would fence this connection.
        self.journal.take_refusal();
        if self.journal.tracer.is_on {
            self.trace_sender(ctx, &command);
        }
        self.call_part(now, ctx, request_id, command);
        self.journal.tracer.actor = trace::BROKER;
        self.fence_after_refusal(ctx, stream, coordinator);
    }

    /// Hands a command to the part that owns its subject, or to the one further stage that the command needs.
    fn call_part(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match command {
            Command::Publish(publish) if publish.transaction.is_none() => {
                self.producers().publish(now, ctx, request_id, &publish)
            }
            Command::Publish(publish) => self.join_transaction(now, ctx, request_id, publish),
            Command::Transaction(request) => self.transactions(now).handle(ctx, request_id, request),
            Command::StageInTransaction { transaction, producer, which, input } => {
                self.transactions(now).stage(ctx, request_id, &transaction, producer, which, &input);
            }
            Command::PublishIf { condition: Condition::Stored, publish } => {
                self.producers().publish_stored(now, ctx, request_id, &publish, PublishError::NotStored);
            }
            Command::PublishIf { condition: Condition::Keyed, publish } => {
                let rules = Rules::NONE;
                self.check_batch(
                    now,
                    BatchCheck { ctx: ctx.clone(), request_id, publish: *publish, rules, wait_ms: None },
                );
            }
            Command::PublishIf { condition: Condition::Valid { rules, wait_ms }, publish } => {
                self.check_batch(now, BatchCheck { ctx: ctx.clone(), request_id, publish: *publish, rules, wait_ms });
            }
            Command::PublishIf { condition: Condition::Within { wait_ms }, publish } => {
                self.admit(now, ctx, request_id, Command::Publish(*publish), Some(wait_ms));
            }
            Command::InitProducer => self.producers().init_producer(ctx, request_id),
            Command::Read(_)
            | Command::Locate(_)
            | Command::Find(_)
            | Command::Acquire(_)
            | Command::Ledgers(_)
            | Command::Trim(_)
            | Command::TrimRecoverably { .. } => match self.journal.has_unsynced_acks() {
                false => self.call_part_synced(now, ctx, request_id, command),
                true => self.await_sync(now, ctx, request_id, command),
            },
            Command::CancelPoll { poll } => self.leases(now).cancel(ctx.connection, Some(poll)),
            Command::Resolve(resolve) => self.leases(now).resolve(ctx, request_id, resolve),
            Command::Describe(describe) => self.journal.describe(ctx, request_id, describe),
            Command::DeclareTopic(declare) => self.declare_topic(now, ctx, request_id, &declare),
            Command::DeclareExchange(declare) => self.declare_exchange(now, ctx, request_id, declare),
            Command::AlterTopic(alter) => self.placements().alter_topic(now, ctx, request_id, &alter),
            Command::DeleteTopic { topic } => self.placements().delete_topic(now, ctx, request_id, topic),
            Command::Coordinator { which, input } | Command::PublishVia { which, input } => {
                self.coordinators().coordinate(now, ctx, request_id, which, &input, None)
            }
            Command::Mirror(request) => self.handle_mirror(now, ctx, request_id, *request),
            Command::MovePartition(request) => self.partition_moves(now).handle(ctx, request_id, request),
            Command::Pipeline => self.pending.admit.pace(ctx.connection),
            Command::Barrier => self.pending.admit.resume(&mut self.journal, ctx.connection),
            Command::Follow(follow) => self.follow(now, ctx, request_id, follow),
            Command::Gone => self.gone(now, ctx.connection),
            Command::Reserved { demand, bytes } => {
                self.wake_reserve(now, demand, Reservation { connection: ctx.connection, request_id, bytes });
            }
            command => self.queues().handle(now, ctx, request_id, command),
        }
    }

    /// The rest of `call_part`, for the commands that have passed [`CommandStage::AwaitSync`].
    #[inline]
    fn call_part_synced(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        match command {
            Command::Read(read) => self.journal.read(now, ctx, request_id, read),
            Command::Locate(locate) => self.journal.locate(ctx, request_id, &locate),
            Command::Find(find) => self.journal.find(ctx, request_id, *find),
            Command::Acquire(acquire) => self.leases(now).acquire(ctx, request_id, acquire),
            Command::Ledgers(manage) => self.leases(now).manage(ctx, request_id, &manage),
            Command::Trim(trim) => self.journal.trim(now, ctx, request_id, &trim, None),
            Command::TrimRecoverably { trim, id } => self.journal.trim(now, ctx, request_id, &trim, Some(id)),
            _ => unreachable!("`call_part` passes only these commands"),
        }
    }

    /// Tells the tracer who sends the command.
    #[inline]
    fn trace_sender(&mut self, ctx: &Ctx, command: &Command) {
        let tracer = &mut self.journal.tracer;
        tracer.actor = ctx.connection;
        match command {
            Command::Consume(_) | Command::Acquire(_) => tracer.keep(ctx.connection, &ctx.principal),
            Command::Gone => tracer.forget(ctx.connection),
            _ => tracer.meet(ctx.connection, &ctx.principal),
        }
    }

    fn declare_topic(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, declare: &DeclareTopic) {
        let exists = |shard: &Shard| shard.catalog().named(ctx.namespace, &declare.name).is_some();
        let existed = exists(self);
        self.placements().declare_topic(now, ctx, request_id, declare);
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
}

// CheckBatch.
impl Shard {
    /// Queues the batch for its scan. The batch is never appended without that scan, whatever its sequence number
    /// suggests now: the producer's earlier batches may still be waiting for their admission.
    fn check_batch(&mut self, now: Now, mut check: BatchCheck) {
        let BatchCheck { ctx, request_id, publish, .. } = &check;
        let Some(partition) = self.journal.state().partitions.served(publish.partition) else {
            return self.producers().publish_stored(now, ctx, *request_id, publish, PublishError::NotFound);
        };
        let needs_keys = partition.hosted.compaction.is_some();
        if !self.pending.check_batch.has_capacity_for(ctx, publish) {
            self.producers.record_sequence_gap(self.journal.state(), publish);
            let shard = self.journal.config().shard;
            ctx.refused(format_args!("shard {shard}"), "batch checks", "the batch is refused: too many batches wait");
            let error = PublishError::Overloaded { retry_after_ms: BATCH_CHECK_RETRY_MS };
            return self.journal.reply_now(ctx.connection, *request_id, Reply::Published(Err(error)));
        }
        // The head's catalog may be older than the topic.
        check.rules.needs_keys = needs_keys;
        let scan = self.pending.check_batch.push(check);
        self.start_scan(scan);
    }

    fn start_scan(&mut self, scan: Option<Scan>) {
        if let Some(scan) = scan {
            self.journal.emit_after(Lsn(0), Effect::Work(Work::Scan(scan)));
        }
    }

    /// Resumes or refuses the publish whose scan has ended.
    pub(super) fn wake_check_batch(&mut self, now: Now, scan: u64, result: Result<batch::Validation, BatchError>) {
        let Some((check, next_scan)) = self.pending.check_batch.finish(scan) else { return };
        self.start_scan(next_scan);
        let BatchCheck { ctx, request_id, publish, rules, wait_ms } = check;
        let partition = publish.partition;
        if self.journal.is_elsewhere(partition) {
            let command =
                Command::PublishIf { condition: Condition::Valid { rules, wait_ms }, publish: Box::new(publish) };
            return self.redirect(partition, Pending { ctx, request_id, command });
        }
        let error = match result {
            Ok(batch::Validation::Valid(batch)) => {
                let command =
                    overload::publish_within(Publish { batch, has_keys: rules.needs_keys, ..publish }, wait_ms);
                return self.resume(now, CommandStage::CheckBatch, Pending { ctx, request_id, command });
            }
            Ok(batch::Validation::Refused(_, error)) => error.into(),
            Ok(batch::Validation::Deferred(_)) => unreachable!("a scan has no budget"),
            Err(BatchError::TooLarge { bytes_max, .. }) => PublishError::TooLarge { bytes_max: bytes_max as u32 },
            Err(BatchError::InflatedTooLarge) => PublishError::TooLarge { bytes_max: INFLATED_BYTES_MAX as u32 },
            Err(_) => PublishError::Malformed,
        };
        // The rules may have been others when the batch was stored, and its retry must still succeed.
        self.producers().publish_stored(now, &ctx, request_id, &publish, error);
    }
}

// JoinTransaction.
impl Shard {
    /// Appends a transactional batch, once its partition belongs to the transaction.
    ///
    /// The home shard coordinates the transaction. If that is this shard, the partition joins at once. Otherwise the
    /// first batch asks the home shard and waits, and the producer's later batches for the partition wait behind it.
    fn join_transaction(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, publish: Publish) {
        if let Some(partition) = producers::partition_in_conflict(&self.journal, ctx, &publish) {
            let home = partition.hosted.home(partition.id);
            let producer = ProducerIdAndEpoch::of(publish.batch.header());
            if home == self.journal.config().shard {
                self.transactions(now).abort_ambiguous(producer);
            } else if self.journal.config().format.allows(Format::V5) {
                let message = ShardMessage::AbortTransaction { producer };
                self.journal.emit_after(Lsn(0), Effect::Send { shard: home, message });
            }
            return self.refuse_join(ctx, request_id, &Command::Publish(publish), PublishError::ProducerFenced);
        }
        let mut join = None;
        if !self.pending.join_transaction.has_wait_queue_for(&publish) {
            let partition = producers::partition_to_join(&self.journal, ctx, &publish);
            let Some((partition, transaction)) = partition.zip(publish.transaction.as_ref()) else {
                return self.producers().publish(now, ctx, request_id, &publish);
            };
            let place = (partition.hosted.topic, partition.index);
            let account = Account::of(ctx);
            let home = partition.hosted.home(partition.id);
            let name = transaction.name.clone();
            let producer = ProducerIdAndEpoch::of(publish.batch.header());
            if self.journal.state().topics.get(place.0).is_some() {
                return match self.transactions(now).join_for_batch(&name, producer, place, &account) {
                    Ok(()) => self.producers().publish(now, ctx, request_id, &publish),
                    Err(error) => self.refuse_join(ctx, request_id, &Command::Publish(publish), Joins::refusal(error)),
                };
            }
            let message = ShardMessage::Join { name, producer, partition: publish.partition, place, account };
            join = Some((home, message.clone()));
            self.journal.emit_after(Lsn(0), Effect::Send { shard: home, message });
        }
        if self.pending.join_transaction.has_capacity_for(&publish, self.journal.config().tail_bytes_max) {
            return self.pending.join_transaction.push(now, ctx, request_id, publish, join);
        }
        self.journal.track_refusal(Refusal::BUSY);
        self.refuse_join(ctx, request_id, &Command::Publish(publish), Joins::refusal(TransactionError::Overloaded));
    }

    /// Resumes a producer's batches for a partition on which its transaction has just opened.
    pub(super) fn wake_join_transaction(&mut self, now: Now, partition: PartitionId, producer: ProducerIdAndEpoch) {
        for pending in self.pending.join_transaction.take(partition, producer) {
            self.resume(now, CommandStage::JoinTransaction, pending);
        }
    }

    /// Refuses the batches whose home shard has not answered in time.
    pub(super) fn expire_join_transaction(&mut self, now: Now) {
        for Pending { ctx, request_id, command } in self.pending.join_transaction.take_overdue(now.mono_us) {
            self.refuse(&ctx, request_id, &command, Refusal::Stalled);
        }
    }

    /// Refuses a batch whose partition could not join. The error may reveal the state of a transaction, such as a
    /// newer producer epoch, so the reply waits until this shard's table of transactions is durable.
    pub(super) fn refuse_join(&mut self, ctx: &Ctx, request_id: RequestId, command: &Command, error: PublishError) {
        self.record_sequence_gap(command);
        let after = self.journal.coordinator_depends_on(TRANSACTIONS, Lsn(0));
        self.journal.reply_after(after, ctx.connection, request_id, Reply::Published(Err(error)));
    }
}

// AwaitSync.
impl Shard {
    /// Holds a command that depends on a partition's end, until the records acknowledged so far are durable.
    ///
    /// A topic with [`crate::api::command::Ack::Written`] acknowledges a record before the sync, but readers see only
    /// durable records. Without this wait, a client could miss a record for which it already has the acknowledgement.
    #[inline(never)]
    fn await_sync(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        let Some(frame) = awaited_frame(&self.journal, &command) else {
            return self.call_part_synced(now, ctx, request_id, command);
        };
        let pending = Pending::new(ctx, request_id, command);
        if self.journal.has_failed() {
            self.answer_all([pending], Reply::in_doubt);
        } else {
            debug_assert!(frame > self.journal.durable_lsn(), "a command waits only for a sync that is still to come");
            self.pending.await_sync.push(frame, pending);
        }
    }

    /// Resumes the commands whose frames have become durable.
    #[inline(never)]
    pub(super) fn wake_await_sync(&mut self, now: Now) {
        debug_assert!(!self.journal.has_failed(), "a failed WAL refuses the commands that wait for a sync");
        for pending in self.pending.await_sync.take_through(self.journal.durable_lsn()) {
            self.resume(now, CommandStage::AwaitSync, pending);
        }
    }
}

/// The last frame with acknowledged records that the command must see, if that frame is not durable yet.
fn awaited_frame(journal: &Journal, command: &Command) -> Option<Lsn> {
    let frame_of = |id: &PartitionId| journal.frame_of_unsynced_acks(*id);
    match command {
        Command::Read(read) => frame_of(&read.partition),
        Command::Locate(locate) => frame_of(&locate.partition),
        Command::Find(find) => frame_of(&find.partition),
        Command::Trim(trim) | Command::TrimRecoverably { trim, .. } => frame_of(&trim.partition),
        Command::Ledgers(manage) => manage.partitions.iter().filter_map(frame_of).max(),
        // A long poll need not wait here, because the sync wakes it like any new record.
        Command::Acquire(acquire) if acquire.wait_ms == 0 => {
            let frame_of_source = |source: &Source| match source {
                Source::Partition(id) => frame_of(id),
                Source::Queue(_) => None,
            };
            acquire.sources.iter().filter_map(frame_of_source).max()
        }
        _ => None,
    }
}

// Reserve. Only a part knows the size of its reply, so the parts begin this wait, with `Journal::demand`.
impl Shard {
    /// Resumes the work for which the connection's driver has reserved fetch memory.
    #[cold]
    fn wake_reserve(&mut self, now: Now, demand: u64, reservation: Reservation) {
        let connection = reservation.connection;
        match self.journal.supply(demand, reservation) {
            None => {}
            Some(Starved::Command(pending)) => self.resume(now, CommandStage::Reserve, *pending),
            Some(Starved::Find(request_id, find)) => self.journal.enqueue_find(connection, request_id, *find),
            Some(Starved::Poll(request_id, number)) => self.leases(now).feed(connection, request_id, number),
            Some(Starved::Take { request_id, queue, how }) => {
                self.queues().take_again(now, Taker { queue, connection, request_id, how });
            }
            Some(Starved::Consumer { queue, consumer }) => self.queues().feed(queue, consumer, reservation),
        }
    }
}

// Refusals.
impl Shard {
    /// Returns the refusal of a publish that fails fast, if the driver has held back all commands for at least that
    /// publish's wait. The driver then sends the reply in place of submitting the command.
    ///
    /// The call needs no lease, because a refusal is true whatever a successor has done.
    pub fn refuse_stalled(&mut self, now: Now, ctx: &Ctx, command: &Command, stalled_ms: u64) -> Option<Reply> {
        let wait_ms = overload::stated_wait_ms(command).or_else(|| self.queues().wait_of(now, ctx, command))?;
        if stalled_ms < u64::from(wait_ms) {
            return None;
        }
        if let Command::PublishIf { publish, .. } = command {
            self.producers.record_sequence_gap(self.journal.state(), publish);
        }
        Some(overload::refusal(command))
    }

    /// Refuses a command for lack of capacity, and keeps the sender's later records from overtaking the refused ones.
    fn refuse(&mut self, ctx: &Ctx, request_id: RequestId, command: &Command, refusal: Refusal) {
        self.record_sequence_gap(command);
        if let Refusal::Full(full) = refusal {
            admission::report_stored(&self.journal, ctx, command, full);
        }
        self.journal.reply_now(ctx.connection, request_id, refusal.reply(command));
        refusal.report(ctx, self.journal.config().shard);
        // Two refusals raise no fence. `BUSY` hits a sender that cannot pause, and a fence would also refuse its
        // earlier records, which are still parked. `TIMED_OUT` concerns one publish, and a fence would also refuse the
        // sender's records for other destinations.
        if let Some(stream) = Stream::of(command).filter(|_| ![Refusal::BUSY, Refusal::TIMED_OUT].contains(&refusal)) {
            self.pending.admit.fence(&mut self.journal, ctx.connection, stream, refusal, Lsn(0));
        }
    }

    /// Refuses a command because its namespace is not the primary (`mirror/gate.rs`). The reply waits until the role is
    /// durable, so it follows the replies to all records that the shard accepted before the role changed.
    #[cold]
    pub(super) fn turn_away(&mut self, ctx: &Ctx, request_id: RequestId, command: &Command) {
        let Some(reply) = Reply::not_owner(command) else { return };
        self.record_sequence_gap(command);
        let state = self.journal.state();
        let why = state.site_role(ctx.namespace).refusal().unwrap_or_default();
        ctx.refused("the vhost", "site role", format_args!("refused: {why}"));
        self.journal.reply_after(state.topics.last_lsn, ctx.connection, request_id, reply);
    }

    /// Logs the refusal that a part has met while it executed a command, if any, and fences the command's `stream`.
    ///
    /// The journal records that refusal, because it can arise many calls deep, even in a coordinator's inline command.
    #[inline]
    fn fence_after_refusal(&mut self, ctx: &Ctx, stream: Option<Stream>, coordinator: Option<u8>) {
        let Some(refusal) = self.journal.take_refusal() else { return };
        refusal.report(ctx, self.journal.config().shard);
        if let Some(stream) = stream {
            let after = coordinator.map_or(Lsn(0), |which| self.journal.coordinator_depends_on(which, Lsn(0)));
            self.pending.admit.fence(&mut self.journal, ctx.connection, stream, refusal, after);
        }
    }

    /// If the refused command is a publish, makes sure that its retry is appended before the producer's later batches.
    pub(super) fn record_sequence_gap(&mut self, command: &Command) {
        if let Command::Publish(publish) = command {
            self.producers.record_sequence_gap(self.journal.state(), publish);
        }
    }

    /// Answers commands that will never run. `reply_to` returns `None` for a command that has no reply.
    pub(super) fn answer_all(
        &mut self,
        commands: impl IntoIterator<Item = Pending>,
        reply_to: fn(&Command) -> Option<Reply>,
    ) {
        for Pending { ctx, request_id, command } in commands {
            if let Some(reply) = reply_to(&command) {
                self.journal.reply_now(ctx.connection, request_id, reply);
            }
        }
    }
}
