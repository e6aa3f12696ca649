// SPDX-License-Identifier: Apache-2.0
//! Executes queue commands in the namespace's home shard.
//!
//! Owns: queue lookup, creation and deletion, and all state of volatile queues.
//! Must not know: any protocol, or how a ledger decides.
//!
//! ```text
//! publish, settle, consume -> the ledger decides, and the queue is scheduled       `intake`, `consume`
//! end of the drain         -> each scheduled queue dispatches and logs outcomes    `dispatch`
//! the frame is durable     -> replies and deliveries leave                         `journal/write/deliveries.rs`
//! ```
//! A durable queue is a partition (`state/queues.rs`). A volatile queue exists only here: its records are in memory,
//! and neither they nor its id are logged.
//!
//! Bounds: `QUEUES_MAX` queues. Volatile records overflow to disk (`scratch`) from half of
//! `ShardConfig::volatile_bytes_max`, and are rejected at that limit or at their owner's share (`volatile_capacity`).

mod clock;
mod deliver;
mod denials;
mod feed;
mod inspect;
mod mirrored;
mod moving;
mod publish;
mod rights;
mod routes;
mod store;

pub(super) use deliver::consume::Taker;
pub(super) use deliver::dead_letters::{GivenUp, Handover};
pub(super) use deliver::leased::LeaseChanges;
pub(super) use moving::MovedQueues;
pub(super) use publish::copies::Validation;

use crate::api::command::{Command, Ctx, Origin};
use crate::api::config::{ShardConfig, UsagePart};
use crate::api::effect::Effect;
use crate::api::queue::{
    Alter, DeclareQueue, Declared, Denied, Lifetime, Notice, Queue, QueueError, QueueSettings, VOLATILE_FROM,
};
use crate::api::reply::Reply;
use crate::auth::{Action, Resource};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::ledger::live_queue::{Counted, LiveQueue, RefusingQueues};
use crate::ledger::queue::{ConsumerId, Grant};
use crate::limits::backpressure::DELAY_MS_MAX;
use crate::limits::footprint::Footprint;
use crate::routing::{BindError, Destinations};
use crate::state::State;
use crate::tables::delay_counts::DelayCount;
use crate::telemetry::drops::DropReason;
use crate::telemetry::refusal::{CREATED, Requester};
use clock::Clock;
use deliver::budget::Reservations;
use deliver::consumer_table::ConsumerTable;
use deliver::dead_letters::DeadLetterBacklog;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::batch::Batch;
use model::planted::{Bug, planted};
use model::{ConnectionId, Lsn, NamespaceId, Now, PartitionId, RequestId};
use publish::delays::{Intervals, ShortDelays};
use publish::fanout::Fanouts;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use store::payloads::Payloads;
use store::records::{ColdRecordCache, FoundRecord, QueueRecords, VolatileRecords};
use store::scratch::Scratch;
use store::volatile_capacity::OwnerBytes;

/// Maximum queues in a home shard. At the limit, declares fail until queues are deleted.
const QUEUES_MAX: usize = 4_000_000;
/// Maximum name length.
const NAME_BYTES_MAX: usize = 255;

/// A queue that is never logged.
#[derive(Debug)]
struct VolatileQueue {
    live: LiveQueue,
    held: VolatileRecords,
}

/// The volatile state of a shard's queues.
#[derive(Debug, Default)]
pub(super) struct Queues {
    volatile: HashMap<PartitionId, Box<VolatileQueue>, FixedState>,
    volatile_names: HashMap<NamespaceId, HashMap<Arc<str>, PartitionId, FixedState>, FixedState>,
    volatile_next: u64,
    /// The volatile queues that reject publishes when full. `State::refusing` lists the durable ones.
    refusing: RefusingQueues,
    /// The memory of volatile queues beside `payloads`: their rows, and scratch files that are being written.
    volatile_bytes: u64,
    volatile_part: UsagePart,
    owner_bytes: OwnerBytes,
    payloads: Payloads,
    pub(super) fanouts: Fanouts,
    scratch: Scratch,
    pending_feed: feed::pending::PendingFeeds,
    consumer_table: ConsumerTable,
    /// Queues scheduled for a dispatch turn.
    turns: VecDeque<PartitionId>,
    /// Queues that get their turn in a later drain. Their outcomes are logged.
    postponed: VecDeque<PartitionId>,
    totals: inspect::stats::Totals,
    /// The existing delay interval queues (`publish/delays.rs`).
    intervals: Intervals,
    short_delays: ShortDelays,
    /// Cached records for queues whose next records are on disk.
    chunks: ColdRecordCache,
    /// Queues with a disk read in flight.
    reading: BTreeSet<PartitionId>,
    /// Queues whose cached records belong to a move, each until a monotonic time (`deliver/moves.rs`).
    moving: BTreeMap<PartitionId, u64>,
    /// Queues whose disk read failed and must be retried.
    unread: Vec<PartitionId>,
    /// Takes and peeks that wait for a disk read.
    takers: VecDeque<Taker>,
    reservations: Reservations,
    /// Reusable buffer for the grants of one turn.
    granted: Vec<(Grant, FoundRecord)>,
    full: publish::admission::FullQueues,
    /// Records that wait to be dead-lettered.
    leaving: DeadLetterBacklog,
    /// Publishes that full queues rejected and that must be dead-lettered.
    refused: VecDeque<(PartitionId, Batch, Origin)>,
    /// Such publishes that wait for a validation result.
    unvalidated: VecDeque<(PartitionId, Batch, Origin)>,
    /// The queues whose next dead letter, and the partitions whose pending feeds, wait for a validation result.
    awaiting_validation: BTreeSet<PartitionId>,
    clock: Clock,
    /// The monotonic time of the shard's first drain on this node.
    ///
    /// No earlier time counts towards a queue's expiry. The driver opens a shard, and then recovers other shards or
    /// waits for a lease. No client can use the queue meanwhile, so a slow start would delete it with its records.
    serving_since_us: Option<u64>,
    /// The extension that the ledgers have, or 0.
    ttl_extension_ms: u64,
    /// The route cache.
    destinations: Destinations,
}

/// The queues with a borrowed journal. Every operation on queues is a method of this pair.
pub(super) struct QueueOps<'a> {
    queues: &'a mut Queues,
    journal: &'a mut Journal,
}

impl Queues {
    pub(super) fn new(config: &ShardConfig) -> Queues {
        Queues { volatile_part: config.volatile_used.part(), fanouts: Fanouts::new(config), ..Queues::default() }
    }

    pub(super) fn with<'a>(&'a mut self, journal: &'a mut Journal) -> QueueOps<'a> {
        QueueOps { queues: self, journal }
    }

    /// The queue of this name, volatile or durable.
    pub(super) fn id_of(&self, state: &State, namespace: NamespaceId, name: &str) -> Option<PartitionId> {
        let volatile = self.volatile_names.get(&namespace).and_then(|names| names.get(name)).copied();
        volatile.or_else(|| state.queue_named(namespace, name))
    }

    pub(super) fn has_consumer(&self, connection: ConnectionId, consumer: ConsumerId) -> bool {
        self.consumer_table.of(connection, consumer).is_some()
    }

    /// A queue has a turn that it can take now, a fan-out has another slice, or a pending feed is ready.
    pub(super) fn wants_turns(&self, journal: &Journal) -> bool {
        let has_volatile = || self.turns.iter().any(|id| id.0 >= VOLATILE_FROM);
        (self.turns.len() + self.postponed.len() > 0 && (can_deliver(journal) || has_volatile()))
            || !self.fanouts.is_empty()
            || Queues::has_pending_feeds(journal)
    }

    /// The memory that counts against `ShardConfig::volatile_bytes_max`, on all shards of the node.
    fn volatile_memory_bytes(&self) -> u64 {
        self.volatile_bytes + self.payloads.bytes() + self.volatile_part.bytes_beside()
    }

    /// Whether the volatile queue `id` may take `need_bytes` of a memory of `bytes_max`.
    #[inline]
    fn has_volatile_capacity(&mut self, now: Now, id: PartitionId, need_bytes: u64, bytes_max: u64) -> bool {
        let Some(free_bytes) = bytes_max.checked_sub(self.volatile_memory_bytes() + need_bytes) else { return false };
        free_bytes >= bytes_max / 8
            || self.volatile.get(&id).is_some_and(|queue| {
                let all = self.volatile.values().map(|queue| (&queue.live, queue.held.bytes));
                self.owner_bytes.try_take(now, &queue.live, need_bytes, free_bytes, all)
            })
    }

    /// Publishes the memory use of this shard's volatile queues, because all shards of the node share one limit.
    pub(super) fn report_volatile_bytes(&mut self) {
        self.volatile_part.report(self.volatile_bytes + self.payloads.bytes());
    }

    fn count(&self, state: &State) -> usize {
        self.volatile.len() + state.queue_names.len()
    }
}

/// A queue borrowed together with the records and consumers that its ledger needs.
struct QueueWithRecords<'a> {
    live: &'a mut LiveQueue,
    queue_records: QueueRecords<'a>,
    consumer_table: &'a mut ConsumerTable,
}

/// A command's result, and the frame that must be durable before the reply leaves.
type Outcome<T> = Result<(T, Lsn), QueueError>;

impl Queues {
    /// Replaces the wall-clock part of `now` with the queues' time (`clock.rs`).
    pub(super) fn time_at(&self, now: Now) -> Now {
        self.clock.at(now)
    }
}

impl QueueOps<'_> {
    /// Carries out a command that has passed admission.
    pub(super) fn handle(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, command: Command) {
        let now = self.queues.clock.at(now);
        self.catch_up_for(now, ctx, &command);
        match command {
            Command::Route(route) => self.route(now, ctx, request_id, &route),
            Command::Atomic(atomic) => self.commit(now, ctx, request_id, &atomic),
            Command::Move(request) => {
                let moved = self.move_records(now, ctx, &request);
                self.answer(ctx, request_id, moved, Reply::Moved);
            }
            Command::Consume(consume) => {
                let attached = self.consume(now, ctx, &consume);
                self.answer(ctx, request_id, attached, Reply::Done);
            }
            Command::Cancel { consumer, .. } => {
                let cancelled = self.cancel(now, ctx, consumer);
                self.answer(ctx, request_id, cancelled, Reply::Done);
            }
            Command::Credit(credit) => self.credit(ctx, credit),
            Command::Take { queue, no_ack } => self.take(now, ctx, request_id, &queue, no_ack),
            Command::Browse(browse) => self.browse(now, ctx, request_id, &browse),
            Command::Peek(peek) => self.peek(now, ctx, request_id, &peek),
            Command::Settle(settle) => self.settle_leases(now, ctx, &settle),
            Command::DescribeQueues(query) => self.describe_queues(now, ctx, request_id, &query),
            Command::Handshake(handshake) => {
                let received = self.handshake(ctx, &handshake);
                self.answer(ctx, request_id, received, Reply::Received);
            }
            command => {
                let owners = self.spread_source(ctx, &command).map(|topic| self.journal.subscribers(&topic));
                let (reply, after) = self.change_and_subscribe(now, ctx, command);
                match owners {
                    Some(owners) => {
                        self.journal.reply_when_subscribed(after, owners, (ctx.connection, request_id, reply))
                    }
                    None => self.journal.reply_after(after, ctx.connection, request_id, reply),
                }
            }
        }
    }

    /// Changes a queue, a topic or a binding. Returns the reply and the frame that the reply waits for.
    fn change(&mut self, now: Now, ctx: &Ctx, command: Command) -> (Reply, Lsn) {
        let done = match command {
            Command::DeclareQueue(declare) => {
                let declared = self.declare_queue(now, ctx, declare);
                return self.reply_to(declared, Reply::Queue);
            }
            Command::DeclareExchange(declare) => {
                let declared = self.declare_exchange(ctx, declare);
                return self.reply_to(declared, Reply::Exchange);
            }
            Command::AlterQueue(alter) => self.alter_queue(ctx, alter),
            Command::DeleteQueue { name, if_unused, if_empty } => {
                self.delete_queue(now, ctx, &name, if_unused, if_empty)
            }
            Command::Purge { queue } => self.purge(now, ctx, &queue),
            Command::Recall(recall) => self.recall(now, ctx, &recall),
            Command::AlterExchange(alter) => self.alter_exchange(ctx, alter),
            Command::DeleteExchange { name, if_unused } => self.delete_exchange(ctx, &name, if_unused),
            Command::Bind(bind) => self.bind(ctx, bind),
            Command::Unbind(unbind) => self.unbind(ctx, &unbind),
            _ => Err(QueueError::Unsupported),
        };
        self.reply_to(done, Reply::Done)
    }

    fn answer<T>(
        &mut self,
        ctx: &Ctx,
        request_id: RequestId,
        outcome: Outcome<T>,
        reply: fn(Result<T, QueueError>) -> Reply,
    ) {
        let (reply, after) = self.reply_to(outcome, reply);
        self.journal.reply_after(after, ctx.connection, request_id, reply);
    }

    fn reply_to<T>(&self, outcome: Outcome<T>, reply: fn(Result<T, QueueError>) -> Reply) -> (Reply, Lsn) {
        let (outcome, after) = match outcome {
            Ok((value, after)) => (Ok(value), after),
            // The object may be missing because of a deletion that is not durable yet. Hold the error until it is, or a
            // crash could bring back an object that the client was told is gone.
            Err(QueueError::NoQueue) => (Err(QueueError::NoQueue), self.journal.state().queue_names.last_lsn),
            Err(error @ (QueueError::NoTopic | QueueError::Bind(BindError::NoDestination))) => {
                (Err(error), self.journal.state().routes.last_lsn)
            }
            Err(error) => (Err(error), Lsn(0)),
        };
        (reply(outcome), after)
    }

    /// Keeps every record that `decide` logs, at most `bytes` together, in one frame.
    fn in_one_frame<R>(&mut self, bytes: usize, decide: impl FnOnce(&mut Self) -> R) -> R {
        self.journal.begin_group(bytes);
        let result = decide(self);
        self.journal.end_group();
        result
    }

    // Finding queues.

    fn queue_id(&self, namespace: NamespaceId, name: &str) -> Option<PartitionId> {
        self.queues.id_of(self.journal.state(), namespace, name)
    }

    fn queue(&self, id: PartitionId) -> Option<&LiveQueue> {
        if id.0 >= VOLATILE_FROM {
            self.queues.volatile.get(&id).map(|queue| &queue.live)
        } else {
            self.journal.state().partitions.get(id)?.queue.as_deref()
        }
    }

    /// The last frame that changed the queue.
    fn queue_lsn(&self, id: PartitionId) -> Lsn {
        self.journal.state().partitions.get(id).map_or(Lsn(0), |partition| partition.last_lsn)
    }

    /// Borrows a queue for a change, after a running checkpoint has captured it.
    fn queue_for_change(&mut self, id: PartitionId) -> Option<&mut LiveQueue> {
        if id.0 >= VOLATILE_FROM {
            self.queues.volatile.get_mut(&id).map(|queue| &mut queue.live)
        } else {
            self.journal.queue_for_change(id)
        }
    }

    /// A queue, for changes that no checkpoint holds: timers, turns, counters.
    fn queue_uncaptured(&mut self, id: PartitionId) -> Option<&mut LiveQueue> {
        if id.0 >= VOLATILE_FROM {
            self.queues.volatile.get_mut(&id).map(|queue| &mut queue.live)
        } else {
            self.journal.queue_uncaptured(id)
        }
    }

    /// Like `queue_for_change`, and gives the queue a turn at the end of the drain.
    fn queue_with_turn(&mut self, id: PartitionId) -> Option<&mut LiveQueue> {
        let live = if id.0 >= VOLATILE_FROM {
            &mut self.queues.volatile.get_mut(&id)?.live
        } else {
            self.journal.queue_for_change(id)?
        };
        if !std::mem::replace(&mut live.has_turn, true) {
            self.queues.turns.push_back(id);
        }
        Some(live)
    }

    /// Like `queue_for_change`, with the queue's records and consumers.
    fn queue_with_records(&mut self, id: PartitionId) -> Option<QueueWithRecords<'_>> {
        let Queues { volatile, consumer_table, chunks, .. } = &mut *self.queues;
        if id.0 >= VOLATILE_FROM {
            let VolatileQueue { live, held } = &mut **volatile.get_mut(&id)?;
            return Some(QueueWithRecords {
                live,
                queue_records: QueueRecords::volatile(held, chunks.get(id)),
                consumer_table,
            });
        }
        let (live, records) = self.journal.queue_with_records(id)?;
        let queue_records = QueueRecords::logged(records, chunks.get(id));
        Some(QueueWithRecords { live, queue_records, consumer_table })
    }

    /// Looks up a queue, checking permission and exclusivity.
    fn find_queue(&self, ctx: &Ctx, name: &Arc<str>, action: Action) -> Result<PartitionId, QueueError> {
        if self.journal.has_failed() {
            return Err(QueueError::LogFailed);
        }
        may_use_queue(ctx, name, action)?;
        self.unlocked_queue(ctx, name)
    }

    /// Like `find_queue`, for a passive declare: the caller needs no grant, but a deny rule still applies.
    fn look_up_queue(&self, ctx: &Ctx, name: &Arc<str>) -> Result<PartitionId, QueueError> {
        self.decides()?;
        let action = Action::Describe;
        if !ctx.may_unless_denied(Resource::Queue { namespace: ctx.namespace, name }, action) {
            return Err(QueueError::Denied { what: Denied::Queue { name: name.clone(), action } });
        }
        self.unlocked_queue(ctx, name)
    }

    fn unlocked_queue(&self, ctx: &Ctx, name: &str) -> Result<PartitionId, QueueError> {
        let id = self.queue_id(ctx.namespace, name).ok_or(QueueError::NoQueue)?;
        match self.queue(id).map(|live| live.queue.settings.life) {
            Some(Lifetime::Connection(connection)) if connection != ctx.connection => Err(QueueError::Locked),
            Some(Lifetime::Volatile)
                if name.starts_with(crate::api::browse::TAP_PREFIX) && ctx.principal.is_client() =>
            {
                Err(QueueError::Locked)
            }
            _ => Ok(id),
        }
    }

    /// Checks that there is space for a small metadata record.
    fn has_capacity_for_queues(&self) -> Result<(), QueueError> {
        // An inline command runs inside an open frame and cannot wait for a spill. It may therefore use the extra log
        // capacity that is reserved for coordinators' key-value pairs.
        match self.journal.has_capacity() || (self.journal.is_in_group() && self.journal.has_capacity_for_pairs()) {
            true => Ok(()),
            false if self.journal.track_no_capacity() => Err(QueueError::StorageFull),
            false => Err(QueueError::Overloaded { retry_after_ms: Some(DELAY_MS_MAX as u32) }),
        }
    }

    fn has_memory_for(&self, ctx: &Ctx, object: impl Display, more: Footprint) -> Result<(), QueueError> {
        self.journal.check_capacity(ctx, object, ctx.user(), more).map_err(QueueError::Full)
    }

    // Creating and deleting queues.

    fn declare_queue(&mut self, now: Now, ctx: &Ctx, declare: DeclareQueue) -> Outcome<Declared<Queue>> {
        let found = match declare.settings {
            Some(_) => self.find_queue(ctx, &declare.name, Action::Create),
            None => self.look_up_queue(ctx, &declare.name),
        };
        self.queues.totals.churn.declared += 1;
        match (found, declare.settings) {
            (Ok(id), _) => {
                let live = self.queue_for_change(id).ok_or(QueueError::NoQueue)?;
                live.used_us = now.mono_us;
                let consumers = live.ledger.consumer_count() as u64;
                let ready = live.ledger.depth().ready;
                let declared = Declared { object: live.queue.clone(), existed: true, ready, consumers };
                Ok((declared, self.queue_lsn(id)))
            }
            (Err(QueueError::NoQueue), Some(settings)) => {
                let is_forged_tap =
                    declare.name.starts_with(crate::api::browse::TAP_PREFIX) && ctx.principal.is_client();
                if is_forged_tap || !ctx.principal.may_omit_sources(&self.journal.state().originals, &declare.name) {
                    let what = Denied::Queue { name: declare.name, action: Action::Create };
                    return Err(QueueError::Denied { what });
                }
                if let Some(target) = settings.dead_letter.as_ref().filter(|_| !declare.by_policy) {
                    // Dead-lettering reads the queue and writes the topic on behalf of the declaring user.
                    may_use_queue(ctx, &declare.name, Action::Read)?;
                    self.may_dead_letter(ctx, target)?;
                }
                self.check_settings(&settings)?;
                self.has_memory_for(
                    ctx,
                    format_args!("queue {}", declare.name),
                    Footprint::of_queue(&declare.name, &settings),
                )?;
                let (object, lsn) = self.make_queue(now, ctx.namespace, declare.name, settings, ctx.user().cloned())?;
                if object.settings.life == Lifetime::Durable {
                    ctx.audit_public(format_args!("queue {}", object.name), CREATED);
                }
                let lsn = if planted(Bug::DeclaredBeforeDurable) { Lsn(0) } else { lsn };
                Ok((Declared { object, existed: false, ready: 0, consumers: 0 }, lsn))
            }
            (Err(error), _) => Err(error),
        }
    }

    fn check_settings(&self, settings: &QueueSettings) -> Result<(), QueueError> {
        if settings.ledger.order_by_key && settings.priority_max > 0 {
            return Err(QueueError::Ordered);
        }
        // Never store a setting that the configured storage format lacks. The command's sender checks this first and
        // gives its client a helpful error, so a plain `Unsupported` is enough here.
        let is_too_new =
            settings.ledger.newer_feature().is_some_and(|(format, _)| !self.journal.config().format.allows(format));
        if is_too_new { Err(QueueError::Unsupported) } else { Ok(()) }
    }

    fn make_queue(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        name: Arc<str>,
        settings: Arc<QueueSettings>,
        owner: Option<Arc<str>>,
    ) -> Outcome<Arc<Queue>> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(QueueError::TooLarge { bytes_max: NAME_BYTES_MAX as u32 });
        }
        if self.queues.count(self.journal.state()) >= QUEUES_MAX {
            let requester = Requester { user: owner.as_deref(), ..Requester::default() };
            requester.refused(format_args!("queue {name}"), "queues of a shard", "refused: too many queues");
            return Err(QueueError::Overloaded { retry_after_ms: None });
        }
        let settings = self.journal.intern_settings(settings);
        let (queue, lsn) = if settings.life == Lifetime::Durable {
            self.has_capacity_for_queues()?;
            let queue = Arc::new(Queue { id: PartitionId(self.journal.state().partition_next), name, settings, owner });
            let lsn = self.journal.log(Entry::QueuePut { namespace, queue: queue.clone() });
            (queue, lsn)
        } else {
            self.journal.queue_tally().add(namespace, owner.as_ref(), Footprint::of_queue(&name, &settings));
            let queues = &mut *self.queues;
            let id = PartitionId(VOLATILE_FROM + queues.volatile_next);
            queues.volatile_next += 1;
            if let Lifetime::Connection(connection) = settings.life {
                queues.consumer_table.connection(connection).owned.insert(id, ());
            }
            queues.volatile_names.entry(namespace).or_default().insert(name.clone(), id);
            let queue = Arc::new(Queue { id, name, settings, owner });
            queues.refusing.put(&queue);
            let live = LiveQueue::new(namespace, queue.clone());
            queues.volatile.insert(id, Box::new(VolatileQueue { live, held: VolatileRecords::default() }));
            (queue, Lsn(0))
        };
        self.queues.totals.churn.created += 1;
        let expires = queue.settings.unused_ms_max.is_some();
        if let Some(live) = self.queue_for_change(queue.id) {
            live.used_us = now.mono_us;
        }
        if expires {
            self.queue_with_turn(queue.id);
        }
        Ok((queue, lsn))
    }

    fn alter_queue(&mut self, ctx: &Ctx, alter: Alter<QueueSettings>) -> Outcome<u64> {
        self.decides()?;
        let Alter { name, seen, settings } = alter;
        may_use_queue(ctx, &name, Action::AlterSettings)?;
        if settings.life != seen.life {
            return Err(QueueError::Unsupported);
        }
        self.check_settings(&settings)?;
        let id = self.queue_id(ctx.namespace, &name);
        let Some((id, live)) = id.and_then(|id| Some((id, self.queue(id)?))) else {
            return Ok((0, self.journal.state().queue_names.last_lsn));
        };
        if live.queue.settings != seen {
            return Ok((0, self.queue_lsn(id)));
        }
        let namespace = live.namespace;
        let name = live.queue.name.clone();
        let owner = live.queue.owner.clone();
        let before = Footprint::of_queue(&name, &seen);
        let after = Footprint::of_queue(&name, &settings);
        self.journal
            .check_capacity(ctx, format_args!("queue {name}"), owner.as_ref(), after.beyond(before))
            .map_err(QueueError::Full)?;
        let queue =
            Arc::new(Queue { id, name, settings: self.journal.intern_settings(settings), owner: owner.clone() });
        let lsn = if id.0 < VOLATILE_FROM {
            self.has_capacity_for_queues()?;
            self.journal.log(Entry::QueuePut { namespace, queue })
        } else {
            self.queues.refusing.put(&queue);
            if let Some(live) = self.queue_for_change(id) {
                live.set_queue(queue);
            }
            self.journal.queue_tally().remove(namespace, owner.as_ref(), before);
            self.journal.queue_tally().add(namespace, owner.as_ref(), after);
            Lsn(0)
        };
        // Existing records may now exceed a limit or TTL.
        self.queue_with_turn(id);
        Ok((1, lsn))
    }

    fn delete_queue(&mut self, now: Now, ctx: &Ctx, name: &Arc<str>, if_unused: bool, if_empty: bool) -> Outcome<u64> {
        let id = self.find_queue(ctx, name, Action::Delete)?;
        let is_leased = self.without_leases(now, id).is_err();
        let live = self.queue(id).ok_or(QueueError::NoQueue)?;
        if if_unused && (is_leased || live.ledger.consumer_count() > 0) {
            return Err(QueueError::InUse);
        }
        let depth = live.ledger.depth();
        let waiting = self.group_ledger(id).map_or(0, |_| depth.held) + self.delay_count(id).waiting;
        if if_empty && depth.ready + waiting > 0 {
            return Err(QueueError::NotEmpty);
        }
        // Do not audit the deletion of an exclusive queue. It is private to its connection, and some clients create one
        // for each call, which would flood the audit log.
        let is_private = matches!(live.queue.settings.life, Lifetime::Connection(_));
        let (ready, lsn) = self.remove_queue(id);
        if !is_private {
            ctx.audit(format_args!("queue {name}"), format_args!("deleted with {ready} ready messages"));
        }
        Ok((ready, lsn))
    }

    /// Deletes a queue and notifies its consumers. Returns the number of ready records and the frame of the deletion.
    fn remove_queue(&mut self, id: PartitionId) -> (u64, Lsn) {
        self.unregister_interval(id);
        let depth = self.queue(id).map(|live| live.ledger.depth()).unwrap_or_default();
        let delayed = self.delay_count(id);
        if let unsettled @ 1.. = depth.ready + depth.leased + depth.held + delayed.waiting {
            self.count_drop(id, DropReason::Deleted, unsettled);
            if let Some(row) = self.traffic_of(id) {
                row.backlog = 0;
            }
        }
        self.journal.forget_drops(id);
        let Some(live) = self.queue(id) else { return (0, Lsn(0)) };
        let ready = live.ledger.depth().ready;
        let consumer_ids: Vec<_> = live.ledger.consumers().map(|(consumer_id, _)| consumer_id).collect();
        let namespace = live.namespace;
        let queue = live.queue.clone();
        let counted = live.counted;
        self.count_change(counted, Counted::default());
        let lsn = if id.0 >= VOLATILE_FROM {
            self.journal.queue_tally().remove(
                namespace,
                queue.owner.as_ref(),
                Footprint::of_queue(&queue.name, &queue.settings),
            );
            self.queues.refusing.remove(id);
            if let Some(queue) = self.queues.volatile.remove(&id) {
                self.queues.volatile_bytes -= queue.held.row_bytes();
                queue.held.in_memory().for_each(|batch| self.queues.payloads.release(batch));
                self.queues.scratch.is_large(id, false);
                self.delete_scratch(queue.held.scratch_files());
            }
            if let Some(names) = self.queues.volatile_names.get_mut(&namespace) {
                names.remove(&queue.name);
                if names.is_empty() {
                    self.queues.volatile_names.remove(&namespace);
                }
            }
            if let Lifetime::Connection(connection) = queue.settings.life {
                self.queues.consumer_table.disown(connection, id);
            }
            self.journal.unbind_queue(id, Vec::new())
        } else {
            let mut entries = vec![Entry::QueueDelete(id)];
            entries.extend(self.lineage_removal(id));
            if delayed != DelayCount::default() {
                entries.push(DelayCount::default().entry(id));
            }
            self.journal.unbind_queue(id, entries)
        };
        self.queues.totals.churn.deleted += 1;
        self.queues.chunks.remove(id);
        self.queues.leaving.remove(id);
        self.queues.full.forget(id);
        for consumer_id in consumer_ids {
            if let Some(consumer_entry) = self.queues.consumer_table.leave(consumer_id) {
                let notice = Notice::ConsumerGone(consumer_entry.consumer);
                self.journal.emit_after(lsn, Effect::Notice { connection: consumer_entry.connection, notice });
            }
        }
        (ready, lsn)
    }

    fn purge(&mut self, now: Now, ctx: &Ctx, name: &Arc<str>) -> Outcome<u64> {
        let id = self.find_queue(ctx, name, Action::Read)?;
        let live = self.queue_with_turn(id).ok_or(QueueError::NoQueue)?;
        // A purge also removes the records that timed leases and their delays hold back, so make them ready first.
        // Nothing else holds records back in a client's queue.
        live.ledger.come_due(u64::MAX);
        let stored = live.ledger.purge(now, &mut live.decided);
        self.log_decided(id);
        self.forget_purged_leases(id);
        let (delayed, delayed_lsn) = self.purge_delayed(id);
        let purged = stored + delayed;
        ctx.audit(format_args!("queue {name}"), format_args!("purged {purged} messages"));
        Ok((purged, self.queue_lsn(id).max(delayed_lsn)))
    }
}

fn may_use_queue(ctx: &Ctx, name: &Arc<str>, action: Action) -> Result<(), QueueError> {
    let resource = Resource::Queue { namespace: ctx.namespace, name };
    match ctx.may(resource, action) {
        true => Ok(()),
        false => Err(QueueError::Denied { what: Denied::Queue { name: name.clone(), action } }),
    }
}

/// The deliveries of durable queues are logged, so their consumers get records only while the log has capacity.
fn can_deliver(journal: &Journal) -> bool {
    !journal.has_failed() && journal.has_capacity_for_consumers()
}
