// SPDX-License-Identifier: Apache-2.0
//! A shard: the kernel's state machine. Commands and completions go in, effects come out.
//!
//! Owns: which part handles an input, and the order of the parts at the end of a drain. A *drain* is one series of
//! calls by the driver, ended by [`Shard::finish`]. A *frame* is one atomic write to the WAL.
//! Must not know: any protocol, clock, file or thread.
//!
//! ```text
//! submit -> the stages of pipeline.rs -> producers | queues | leases | placements | coordinators | transactions
//!        -> journal: log an entry, and hold the reply until the entry's frame is durable
//! finish -> transfers, parked commands, deliveries, catalog -> journal: close the frame, spill
//! handle_wal(Durable) -> journal: watermarks move, watches fire, replies leave
//! ```
//! A *part* owns one subject, such as the queues. For one call, its `Ops` type borrows the journal and the other parts
//! that it needs, so the fields of that type list all that the part can touch.
//!
//! Only work that spans all parts is written as methods of `Shard`:
//! - `pipeline.rs` takes a command to its part, and `mirror/mod.rs` does so for the requests of mirrors.
//! - `pending.rs` ends the waits of commands.
//! - `redirects.rs` returns the commands for a moved partition.
//! - `moving.rs` captures and restores every part in a planned move.
//! - `mirror/roles.rs` changes a namespace's role. It first completes the fan-outs, which may resume any command.
//!
//! Invariant: after the log has failed, nothing is decided any more. `journal/mod.rs` has the other invariants.

mod admission;
mod batch_checks;
mod coordinators;
mod inbox;
mod leases;
mod mirror;
mod moving;
mod partition_moves;
mod pending;
mod pipeline;
mod placements;
mod producers;
mod queues;
mod redirects;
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

use crate::api::check::ValidationResults;
use crate::api::command::{Command, Ctx};
use crate::api::coordinator::{Coordinator, LogCapacity, ShardChange};
use crate::api::effect::Effect;
use crate::api::transaction::TransactionError;
use crate::auth::Access;
use crate::catalog::Catalog;
use crate::journal::{self, Alarm, Journal};
use crate::log::read::VerifiedBlocks;
use crate::log::scan::{Findings, Scanned};
use crate::segments::WorkDone;
use crate::tables::outbox::{Link, Stage};
use crate::telemetry::trace::Harvest;
use coordinators::CoordinatorOps;
use inbox::Inbox;
use leases::{LeaseOps, Leases};
use mirror::objects::{Replication, ReplicationOps};
use mirror::{MirrorOps, Mirrors};
use model::layout::Layout;
use model::planted::{Bug, planted};
use model::storage::{BlobDone, BlobName, BlobTag, ShardImage, StorageError, WalDone, WalOpened};
use model::{ConnectionId, Corrupt, Lsn, NamespaceId, Now, RequestId, ShardEpoch, ShardId};
use moving::Moving;
use partition_moves::{MoveEvent, MoveOps, PartitionMoves};
use pending::PendingCommands;
use placements::{PlacementOps, Placements};
use producers::{ProducerOps, Producers};
use queues::{QueueOps, Queues};
use std::collections::BTreeSet;
use std::sync::Arc;
use transactions::{Joins, TransactionOps, Transactions};

/// One write-ahead log with its partitions, queues and coordinators. One thread drives a shard at a time.
pub struct Shard {
    journal: Journal,
    pending: PendingCommands,
    producers: Producers,
    queues: Queues,
    leases: Leases,
    placements: Placements,
    replication: Replication,
    inbox: Inbox,
    transactions: Transactions,
    mirrors: Mirrors,
    partition_moves: PartitionMoves,
    /// A hand-over has begun, so the shard starts no work of its own.
    is_quiescing: bool,
    moving: Moving,
    /// The capacity of the log as last reported to the coordinators, which are told only of changes.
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
            pending: PendingCommands::new(journal.config().tail_bytes_max),
            producers: Producers::default(),
            queues: Queues::new(journal.config()),
            leases: Leases::new(journal.config().lease_bytes_max as usize),
            placements: Placements::new(journal.config().shard_count, journal.state().topics.catalog.sources.clone()),
            replication: Replication::default(),
            inbox: Inbox::default(),
            transactions: Transactions::new(&journal, now),
            mirrors: Mirrors::new(&journal),
            partition_moves: PartitionMoves::new(),
            is_quiescing: false,
            moving: Moving::default(),
            log_capacity: LogCapacity::Ample,
            journal,
        };
        // The first catalog leaves at the end of the first drain. The commands that have waited for this opening come
        // before that, and a coordinator must not take their topics for deleted.
        let catalog = shard.journal.state().topics.catalog.clone();
        shard.journal.show_catalog(&catalog, Lsn(0));
        shard.queues().start_queues(now);
        shard.repeat_suspensions(now);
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
        let before = self.journal.replace_access(self.with_own_sources(&access));
        self.queues.with(&mut self.journal).unbind_denied(&before);
        // The cleanup reads no clock.
        self.replication(Now::default()).forget_deleted(&before);
        if !self.is_quiescing && !self.moving.is_under_way() {
            self.queues().delete_delays_of_deleted_namespaces();
        }
        self.resume_inherited();
    }

    fn with_own_sources(&self, access: &Arc<Access>) -> Arc<Access> {
        let state = self.journal.state();
        access.with_sources([(self.journal.config().shard, &state.topics.catalog.sources)], &state.published_access)
    }

    /// A new source acts like a new denial on the bindings and definitions that read its copy already.
    fn follow_sources(&mut self) {
        if !self.placements().follow_sources() {
            return;
        }
        let access = self.with_own_sources(&self.journal.state().published_access);
        if !Arc::ptr_eq(&access, &self.journal.state().published_access) {
            let before = self.journal.replace_access(access);
            self.queues().unbind_denied(&before);
        }
    }

    /// Sets this shard's share of the node's memory. A shard that uses more than its new share spills, evicts or
    /// refuses until it fits.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        self.journal.set_budgets(budgets);
        self.pending.admit.set_tail_bytes_max(budgets.tail_bytes_max);
        self.leases.set_bytes_max(budgets.lease_bytes_max as usize);
    }

    /// Tells whether the node is short of memory. The shard then keeps only a part of its cached blocks.
    pub fn set_memory_pressure(&mut self, is_pressed: bool) {
        self.journal.set_memory_pressure(is_pressed);
    }

    /// Passes the node's settings to the coordinators: see [`ShardChange::Settings`].
    pub fn set_settings(&mut self, settings: &dyn core::any::Any) {
        self.journal.notify_coordinators(ShardChange::Settings(settings));
    }

    /// Tells how much fetch memory the shard may use without a reservation until the next call (`api/demand.rs`).
    ///
    /// A driver with a memory budget calls this before each drain, and must answer every [`crate::api::queue::Demand`].
    pub fn set_spare_bytes(&mut self, bytes: u64) {
        self.journal.set_spare_bytes(bytes);
    }

    /// Switches message tracing (`inspect/trace.rs`) on or off. While tracing is on, the driver must call
    /// [`Shard::harvest_trace`] every second.
    pub fn set_tracing(&mut self, is_on: bool) {
        self.journal.tracer.is_on = is_on;
    }

    /// Takes all that the tracer has recorded since the last call.
    pub fn harvest_trace(&mut self, now: Now) -> Harvest {
        let is_under_pressure = !self.pending.admit.is_empty() || self.journal.is_storage_full();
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
        if !ctx.connection.is_internal() {
            self.journal.traffic.load.total += crate::telemetry::load::COMMAND_BYTES;
        }
        self.journal.tracer.set_time(now);
        self.order(now, ctx, request_id, command);
    }

    /// Handles the answer to an [`Effect::Validate`].
    pub fn handle_validation(&mut self, now: Now, results: ValidationResults) {
        match results.connection {
            Some(connection) => self.pending.validate.wake(connection),
            None => {
                self.queues().wake_validated();
                self.leases.wake_validated();
                self.inbox.wake_validated();
            }
        }
        self.journal.take_validation(now, results);
    }

    /// Handles [`Command::Gone`]: releases all that a closed connection holds on this shard.
    fn gone(&mut self, now: Now, connection: ConnectionId) {
        self.journal.unwatch(connection);
        self.cancel_pending(now, connection);
        self.replication(now).connection_gone(connection);
        self.queues().leave_queues(now, connection);
        self.coordinators().connection_gone(now, connection);
    }

    /// Handles a message from a sibling, which is any other shard of the cluster.
    pub fn handle_message(&mut self, now: Now, from: ShardId, message: ShardMessage) {
        let link = |stage| Link { sibling: from, stage };
        match &message {
            // A refused publish leaves a gap even for a partition that was never placed here.
            ShardMessage::Unplace { partitions } => self.producers.forget_partitions(partitions),
            ShardMessage::Transfer { stage, previous, number, bytes } => {
                return self.inbox.arrive(&mut self.journal, link(*stage), *previous, *number, bytes);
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
                for pending in self.pending.join_transaction.take(*partition, *producer) {
                    self.refuse_join(&pending.ctx, pending.request_id, &pending.command, Joins::refusal(*error));
                }
                return;
            }
            // A lost join would hold its batches until their deadline. A second copy is like a producer's retry.
            ShardMessage::Resync { .. } => {
                for message in self.pending.join_transaction.unanswered_by(from) {
                    self.journal.emit_after(Lsn(0), Effect::Send { shard: from, message });
                }
            }
            ShardMessage::QueueFull { topic, is_full } => return self.queues.handle_queue_full(now, *topic, *is_full),
            ShardMessage::AbortTransaction { producer } if !self.is_quiescing => {
                return self.transactions(now).abort_ambiguous(*producer);
            }
            ShardMessage::Obey { epoch, scope, order, request } => {
                return self.handle_order(now, *scope, *order, request.map(|number| (*epoch, number)));
            }
            ShardMessage::Obeyed { scope, asked, histories } => {
                return self.handle_obeyed(from, *scope, *asked, histories);
            }
            ShardMessage::RemoteRead(read) => return self.journal.handle_remote_read(from, *read),
            ShardMessage::RemoteRecords(read, records) => {
                return self.journal.handle_remote_records(now, *read, (**records).clone());
            }
            ShardMessage::Expired(expired) => return self.journal.handle_expired(from, expired.clone()),
            ShardMessage::Unread(unread) => return self.journal.count_unread_by_groups(unread),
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
        if self.journal.has_failed() {
            self.fail_pending(now);
        } else if !self.pending.await_sync.is_empty() {
            self.wake_await_sync(now);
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
            Findings::Validation(result) => self.wake_check_batch(now, number, result),
        }
    }

    /// Handles the deadline from `poll_timeout`.
    pub fn handle_timeout(&mut self, now: Now) {
        self.journal.tracer.set_time(now);
        if self.journal.has_failed() || self.is_quiescing || self.moving.is_arriving() {
            return;
        }
        self.journal.read_clock(now);
        self.queues().follow_clock(now);
        for alarm in self.journal.expire(now) {
            match alarm {
                Alarm::Admission => {
                    self.pending.admit.alarm_fired();
                    self.wake_admit(now);
                }
                Alarm::Queue(id) => self.queues().queue_due(now, id),
            }
        }
        // A fan-out advances on timeouts, and not in `finish`. An event loop drains the shard once for each of its
        // connections, so it would append that many slices before it reads a socket again.
        if !self.queues.fanouts.is_empty() {
            self.wake_order(now);
        }
        self.expire_admit(now);
        self.coordinators().handle_timeout(now);
        self.transactions(now).handle_timeout();
        self.placements().handle_timeout(now);
        if !self.journal.state().sites().has_no_orders() {
            self.mirrors().sweep(now);
        }
        self.expire_join_transaction(now);
        self.expire_followers(now.mono_us);
    }

    /// Ends a drain. The driver calls this after each series of the calls above, before it takes effects.
    ///
    /// The decisions since the last call form one frame, or several beyond the size target. An idle WAL gets the frame
    /// immediately; otherwise the frame keeps collecting until the WAL is idle.
    pub fn finish(&mut self, now: Now) {
        debug_assert!(!self.journal.is_in_group(), "an atomic group of entries ends within the call that began it");
        debug_assert!(
            self.pending.order.is_empty() || !self.queues.fanouts.is_empty(),
            "a command waits at `Order` only while a fan-out runs, whose end resumes the command"
        );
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
            // The spill goes first, because it frees the capacity that parked commands wait for.
            self.journal.spill_step();
            self.journal.tend_outbox(now);
            if self.transactions.has_held_replies() {
                self.transactions(now).release_held(None);
            }
            let Shard { inbox, partition_moves: moves, journal, placements, queues, producers, mirrors, .. } = self;
            for (partition, producer) in
                inbox.take(&mut MoveOps { now, moves, journal, placements, queues, producers, mirrors })
            {
                self.wake_join_transaction(now, partition, producer);
            }
            if self.placements.take_moves_due() || !self.partition_moves.is_idle() {
                self.advance_partition_moves(now);
            }
            if !self.queues.fanouts.is_empty() {
                self.bound_fanouts(now);
            }
            if !self.pending.validate.is_empty() {
                self.wake_validate(now);
            }
            if !planted(Bug::ParkedForgotten) {
                self.wake_admit(now);
            }
            self.journal.forget_surplus();
            self.placements().sweep_if_due(now);
            self.queues().feed_pending(now);
            if !self.mirrors.roles.is_idle() {
                self.tend_roles(now);
            }
            self.leases(now).serve();
            self.queues().dispatch(now);
            self.journal.store_time(now);
            if self.mirrors.must_store_opening(&self.journal) {
                self.mirrors().store_opening();
            }
        }
        let log_capacity = self.journal.log_capacity();
        if std::mem::replace(&mut self.log_capacity, log_capacity) != log_capacity {
            self.journal.notify_coordinators(ShardChange::LogCapacity(log_capacity));
        }
        self.follow_sources();
        self.placements().publish_catalog();
        if self.replication.is_in_use() {
            // Complete the fan-outs of copies first. A mirror could otherwise learn that a dead letter has left its
            // queue, and not yet that the letter has reached its destinations.
            self.queues().shorten_copies(now, 0);
            self.replication(now).serve();
        }
        self.journal.report_declared_bytes();
        self.queues.report_volatile_bytes();
        self.journal.finish(now, self.pending.admit.wants_capacity(&self.journal));
        self.producers.forget_partitions(&self.journal.take_dropped());
    }

    /// The waiting commands of a frozen partition leave before its state does.
    #[cold]
    fn advance_partition_moves(&mut self, now: Now) {
        // A move changes its topic, and a catalog waits for the sync of such a change. The first catalog after a start
        // must not wait, or the heads would meanwhile know no topic.
        self.placements().publish_catalog();
        self.follow_partition_moves(now);
        self.partition_moves(now).advance();
        self.follow_partition_moves(now);
    }

    fn follow_partition_moves(&mut self, now: Now) {
        for event in self.partition_moves.take_events() {
            match event {
                MoveEvent::Left(id) => self.partition_left(now, id),
                MoveEvent::Arrived(id) => self.partition_arrived(now, id),
            }
        }
    }

    /// Ends a drain during a hand-over: completes the commands that have begun, and sends the others back.
    fn wind_down(&mut self, now: Now) {
        self.hand_over_pending(now);
        if !self.journal.has_failed() {
            self.queues().dispatch(now);
            // A dead letter may have begun a fan-out, and no timeout follows.
            self.end_fanouts(now);
        }
        self.follow_sources();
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
            .chain(self.pending.poll_timeout())
            .chain(self.transactions.poll_timeout(&self.journal))
            .chain(self.placements.poll_timeout())
            .chain(self.mirrors.poll_timeout(&self.journal))
            .chain(self.partition_moves.poll_timeout(&self.journal))
            .chain(self.leases.poll_timeout(&self.journal))
            .min()
    }

    /// True while each timeout appends a slice of a wide fan-out, and no parked command waits for the last slice.
    /// A slice takes about a millisecond, and the driver may rest between slices.
    pub fn has_slices(&self) -> bool {
        !self.queues.fanouts.is_empty() && self.pending.admit.is_empty()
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

    /// Why the shard cannot write its segment or checkpoint, until a retry succeeds. A lack of space is left out,
    /// because [`ShardStats::storage_full`] reports it.
    pub fn spill_error(&self) -> Option<&StorageError> {
        self.journal.spill_error()
    }

    /// True if all frames are durable and no spill or reply is pending, or if the WAL has failed.
    pub fn idle(&self) -> bool {
        self.journal.has_failed() || (self.journal.is_idle() && self.is_decided() && self.placements.is_idle())
    }

    /// Describes the durable state for a backup. Images of all shards at one instant fit together, as after a crash.
    pub fn image(&self) -> ShardImage {
        self.journal.image()
    }

    /// Records that only a bucket holds this segment. Its reads then use their own lane, and merges avoid the segment.
    pub fn mark_evicted(&mut self, segment: u64) {
        self.journal.mark_evicted(segment);
    }

    /// The catalog as decided, durable or not. For tests and offline tools.
    pub fn catalog(&self) -> &Catalog {
        &self.journal.state().topics.catalog
    }

    pub fn stats(&self) -> ShardStats {
        let mut stats = self.journal.stats();
        stats.parked_publishes = self.pending.admit.parked_count();
        stats.paused_senders = self.pending.admit.pause_count();
        stats.duplicate_publishes = self.producers.duplicate_count();
        stats.transactions = self.transactions.stats(&self.journal);
        stats.malformed_batches += self.inbox.malformed_count;
        self.queues.report(self.journal.state(), &mut stats);
        self.partition_moves.report(&self.journal, &mut stats);
        stats
    }

    /// The bytes that this shard stores for each namespace with a quota of stored bytes.
    pub fn stored_bytes(&self) -> Vec<(NamespaceId, u64)> {
        self.journal.stored_here()
    }

    /// The traffic of a topic's partitions on this shard, since the shard has opened.
    pub fn topic_totals(&self, topic: model::TopicId) -> crate::telemetry::traffic::Row {
        self.journal.traffic.totals(topic)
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

    fn mirrors(&mut self) -> MirrorOps<'_> {
        let Shard { mirrors, journal, placements, queues, .. } = self;
        MirrorOps { mirrors, journal, placements, queues }
    }

    fn partition_moves(&mut self, now: Now) -> MoveOps<'_> {
        let Shard { partition_moves: moves, journal, placements, queues, producers, mirrors, .. } = self;
        MoveOps { now, moves, journal, placements, queues, producers, mirrors }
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
