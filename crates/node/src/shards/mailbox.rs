// SPDX-License-Identifier: Apache-2.0
//! Shares a shard between threads through a mailbox and a token.
//!
//! Owns: the mailbox, the token, the routing of effects.
//! Must not know: the meaning of commands.
//!
//! A sender adds mail and tries to take the token. On success the sender drains the mailbox on its own thread, so an
//! uncontended message needs no thread switch. On failure the sender returns immediately, because the token holder
//! checks the mailbox again after unlocking. The connections of one event loop send together (`net/round.rs`).
//!
//! ```text
//! push mail -> try_lock(token)
//!           -> { take up to MAIL_MAX -> handle each -> finish -> route effects } until empty or DRAIN_US_MAX
//!           -> unlock -> wake connections and WAL thread -> more mail? repeat (as a task if over time)
//! ```
//!
//! After a slow command, that user's other commands go to the back of the mailbox, so users take turns.
//! Effects are routed under the token, which preserves their order. Wakeups follow after the unlock.
//!
//! With `storage = "bucket"`, shards come and go. A vacant mailbox drops its mail, because the router answers every
//! open command. A mailbox without a valid lease stands still: the mail waits, and no effect leaves the shard.
//!
//! Bound: the mailbox holds each connection's in-flight commands plus one completion per operation. Connections stop
//! reading while the mailbox exceeds `MAILBOX_BYTES_MAX` or `STILL_MAIL_MAX`.

use crate::net::fanout::Repeats;
use crate::net::loops::Sleeper;
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use crate::net::round::Shards;
use crate::node::Node;
use crate::shards::jobs::Job;
use kernel::api::check::ValidationResults;
use kernel::auth::Access;
use kernel::log::read::VerifiedBlocks;
use kernel::segments::{Work, WorkDone};
use kernel::shard::ShardMessage;
use kernel::{Command, Ctx, Effect, Shard};
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, ShardImage, WalDone};
use model::{ConnectionId, RequestId, ShardId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use storage::tiered::Tier;
use tokio::sync::mpsc::UnboundedSender;

/// Time budget of one drain. A task takes over the remaining mail.
const DRAIN_US_MAX: u64 = 200;
/// Most mail handled between two clock checks, and in one call of `finish`.
const MAIL_MAX: usize = 256;
/// The timer waits this long for the token, to run a slice on its own thread. Afterwards any thread runs the slice.
const SLICE_WAIT: Duration = Duration::from_millis(10);
/// A command that ends this long after the command before is slow.
const SLOW_US: u64 = 2_000;
/// Creating, changing or removing this many partitions costs about one publish. A request for 100 topics of 100
/// partitions thus splits into turns of about a millisecond.
const PARTITIONS_PER_MAIL: usize = 8;
/// Connections stop reading while one mailbox holds more batch bytes than this.
const MAILBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The same for the items of a shard that stands still, where the commands of closed connections pile up.
const STILL_MAIL_MAX: usize = 65_536;
/// No shard gives a demand this number. A shard ends a reservation for an unknown demand, and resumes no work.
const NO_DEMAND: u64 = u64::MAX;

/// An input for a shard.
#[derive(Debug)]
pub enum Mail {
    Command {
        ctx: Arc<Ctx>,
        request_id: RequestId,
        command: Command,
    },
    Message {
        from: ShardId,
        message: ShardMessage,
    },
    /// The meta shard has published new access tables.
    Access(Arc<Access>),
    Layout(Arc<model::layout::Layout>),
    /// The node has gained or lost shards.
    Budgets(kernel::shard::Budgets),
    /// The node is short of memory, or no longer is.
    MemoryPressure(bool),
    Wal(WalDone),
    Blob(BlobTag, BlobDone),
    Blocks(BlobTag, VerifiedBlocks),
    Work(WorkDone),
    Verdicts(ValidationResults),
    /// The shard's timer fired.
    Timeout,
    /// Spill and checkpoint now.
    Checkpoint,
    /// The same with a base, so that the next start or owner needs no older checkpoint, intact or not.
    Base,
    /// The blobs of the shard's inventory that storage lacks.
    Missing(BTreeSet<BlobName>),
    /// Only the bucket holds this segment from now on.
    Evicted(u64),
    /// Finish the commands that have started, for a hand-over.
    Quiesce,
    PrepareMove,
    QuiesceForMove(kernel::api::live_state::ConnectionNodes),
}

impl Mail {
    fn bytes(&self) -> usize {
        match self {
            Mail::Command { command: Command::Publish(publish), .. } => publish.batch.bytes().len(),
            Mail::Command { command: Command::PublishIf { publish, .. }, .. } => publish.batch.bytes().len(),
            Mail::Command { command: Command::Route(route), .. } => route.batch.bytes().len(),
            Mail::Command { command: Command::Atomic(atomic), .. } => atomic.batch_bytes(),
            Mail::Command { command: Command::Mirror(request), .. } => request.batch_bytes().unwrap_or(0),
            Mail::Command { command: Command::Coordinator { input, .. }, .. } => input.len(),
            _ => 0,
        }
    }

    /// The sender of a command whose work follows the size of the shard's state. Only the clock can weigh that work.
    fn unweighed_sender(&self) -> Option<Arc<Ctx>> {
        match self {
            Mail::Command {
                ctx,
                command: Command::Coordinator { .. } | Command::Ledgers(_) | Command::DescribeQueues(_),
                ..
            } => Some(ctx.clone()),
            _ => None,
        }
    }

    fn sender(&self) -> Option<&Ctx> {
        if let Mail::Command { ctx, .. } = self { Some(ctx) } else { None }
    }

    /// The mail's cost against `MAIL_MAX`.
    fn weight(&self) -> usize {
        let partitions = match self {
            Mail::Command { command: Command::DeclareTopic(declare), .. } => declare.partition_count as usize,
            Mail::Command { command: Command::AlterTopic(alter), .. } => alter.partition_count as usize,
            Mail::Message { message: ShardMessage::Place { topic, .. }, .. } => topic.partitions.len(),
            Mail::Message { message: ShardMessage::Unplace { partitions }, .. } => partitions.len(),
            _ => 0,
        };
        1 + partitions / PARTITIONS_PER_MAIL
    }
}

/// Takes mail up to a total weight of `MAIL_MAX`, but always at least one item.
fn take_turn(mailbox: &mut VecDeque<Mail>, mails: &mut Vec<Mail>) {
    let mut left = MAIL_MAX;
    while let Some(mail) = mailbox.front() {
        let weight = mail.weight();
        if weight > left && !mails.is_empty() {
            break;
        }
        left = left.saturating_sub(weight);
        mails.extend(mailbox.pop_front());
        if left == 0 {
            break;
        }
    }
}

/// Keeps a shard from building answers for the connections that end within this turn.
///
/// A connection that ends frees its fetch memory at once, while its `Command::Reserved` may still wait in the mailbox.
/// The next connection in line then reserves the same bytes. When a crowd disconnects, one turn can thus hold a hundred
/// reservations of the same memory, and all their answers would exist together until the turn ends. The reservations
/// that remain were all valid at one instant, so they fit the budget.
fn void_reservations_of_ended_connections(mails: &mut [Mail]) {
    let mut ended = BTreeSet::new();
    for mail in mails.iter_mut().rev() {
        match mail {
            Mail::Command { ctx, command: Command::Gone, .. } => _ = ended.insert(ctx.connection),
            // The command stays, because a peer that has forwarded it waits for the reply.
            Mail::Command { ctx, command: Command::Reserved { demand, .. }, .. } if ended.contains(&ctx.connection) => {
                *demand = NO_DEMAND;
            }
            _ => {}
        }
    }
}

/// Moves the commands of `slow`'s user behind all other mail. The commands of each connection keep their order.
fn send_to_back(mailbox: &mut VecDeque<Mail>, slow: &Ctx) {
    let of_user =
        mailbox.iter().filter_map(Mail::sender).filter(|ctx| ctx.user().is_some() && ctx.user() == slow.user());
    let connections: BTreeSet<ConnectionId> = of_user.map(|ctx| ctx.connection).chain([slow.connection]).collect();
    mailbox
        .make_contiguous()
        .sort_by_cached_key(|mail| mail.sender().is_some_and(|ctx| connections.contains(&ctx.connection)));
}

/// The contents of a mailbox that has its shard.
struct Occupant {
    shard: Shard,
    /// `None` for a shard that never leaves this node.
    ownership: Option<OwnedEpoch>,
    /// The mail of the current turn. Between drains, the buffer is empty and keeps room for `MAIL_MAX` items at most.
    mails: Vec<Mail>,
    /// The edition of the settings that the shard's coordinators have.
    settings_edition: u64,
}

/// One epoch of a shard whose log is in a bucket.
struct OwnedEpoch {
    /// The shard stands still from this reading of [`s3::now_us`] on.
    lease_end_us: u64,
    /// Takes the shard's storage operations and computations.
    io: UnboundedSender<Effect>,
}

/// A shard with its mailbox and token.
pub struct ShardMailbox {
    id: ShardId,
    mailbox: Mutex<VecDeque<Mail>>,
    mailbox_bytes: AtomicUsize,
    /// All mailboxes of a node count here how many of their bounds they exceed.
    excess_count: Arc<AtomicIsize>,
    /// Bytes of records in both directions, and commands, since `take_traffic`. Only a cluster counts.
    traffic: [AtomicU64; 2],
    /// The shard stands still with more than `STILL_MAIL_MAX` items.
    is_crowded: AtomicBool,
    token: Mutex<Option<Occupant>>,
    /// The reason why this node cannot serve a shard that the node should serve.
    pub problem: Mutex<Option<String>>,
    /// True while the node owns the shard and is not releasing it. The services of the shard run meanwhile.
    pub is_served: tokio::sync::watch::Sender<bool>,
    /// A panic left the shard inconsistent, so it handles no more mail.
    broken: AtomicBool,
    /// A drain task is already scheduled.
    handed_over: AtomicBool,
    /// The shard's next deadline in monotonic microseconds, or `u64::MAX` for none.
    timeout_us: AtomicU64,
    /// The value of [`Shard::has_slices`] after the last drain.
    has_slices: AtomicBool,
    /// Notified when `timeout_us` moves earlier.
    pub timeout_earlier: tokio::sync::Notify,
}

/// Wakeups deferred until the token is released.
#[derive(Default)]
struct DeferredWakeups {
    sleepers: Vec<Sleeper>,
    /// The receiver of the last reply. The replies to pipelined requests follow each other.
    replied: Option<(ConnectionId, Option<Arc<ConnectionMailbox>>)>,
    wal: bool,
    /// Other shards that received mail and need a drain.
    peers: Vec<ShardId>,
    timeout_earlier: bool,
    /// The namespaces whose home has left this site.
    left: Vec<model::NamespaceId>,
    repeats: Repeats,
}

/// Why a drain stopped.
#[derive(PartialEq, Eq)]
enum Stopped {
    Empty,
    OverTime,
    NoLease,
}

impl ShardMailbox {
    /// Wraps an opened shard after `hello`, or makes a vacant mailbox.
    pub fn new(id: ShardId, shard: Option<Shard>, excess_count: Arc<AtomicIsize>) -> ShardMailbox {
        ShardMailbox {
            id,
            excess_count,
            mailbox: Mutex::default(),
            mailbox_bytes: AtomicUsize::new(0),
            traffic: Default::default(),
            is_crowded: AtomicBool::new(false),
            is_served: tokio::sync::watch::Sender::new(shard.is_some()),
            token: Mutex::new(shard.map(|shard| Occupant {
                shard,
                ownership: None,
                mails: Vec::new(),
                settings_edition: 0,
            })),
            problem: Mutex::default(),
            broken: AtomicBool::new(false),
            handed_over: AtomicBool::new(false),
            timeout_us: AtomicU64::new(u64::MAX),
            has_slices: AtomicBool::new(false),
            timeout_earlier: tokio::sync::Notify::new(),
        }
    }

    /// Puts a shard into the vacant mailbox, and drops older mail. The shard stands still until `set_lease`.
    pub fn occupy(&self, shard: Shard, io: UnboundedSender<Effect>) {
        let mut token = self.token.lock();
        assert!(token.is_none(), "shard {} is open twice", self.id);
        self.drop_mail();
        *token = Some(Occupant {
            shard,
            ownership: Some(OwnedEpoch { lease_end_us: 0, io }),
            mails: Vec::new(),
            settings_edition: 0,
        });
    }

    /// Lets the shard run until [`s3::now_us`] reaches `end_us`. Call `drain` afterwards.
    pub fn set_lease(&self, end_us: u64) {
        if let Some(Occupant { ownership: Some(ownership), .. }) = &mut *self.token.lock() {
            ownership.lease_end_us = end_us;
            self.set_crowded(false);
            // `with` drains only for mail, and a shard that stood still has effects to route and a timer to set.
            self.put(Mail::Timeout);
        }
    }

    /// Refuses the waiting publishes that fail fast, while the shard has been without a lease for `stalled_ms`.
    pub fn refuse_stalled(&self, node: &Arc<Node>, stalled_ms: u64) {
        let mut token = self.token.lock();
        let Some(Occupant { shard, .. }) = &mut *token else { return };
        let now = node.clock.now();
        // Senders hold the router's lock, so they must not wait for this walk.
        let mut mails = std::mem::take(&mut *self.mailbox.lock());
        let mut replies = Vec::new();
        mails.retain(|mail| {
            let Mail::Command { ctx, request_id, command } = mail else { return true };
            let Some(reply) = shard.refuse_stalled(now, ctx, command, stalled_ms) else { return true };
            self.take_bytes(mail.bytes());
            replies.push(Effect::Reply { connection: ctx.connection, request_id: *request_id, reply });
            false
        });
        let mut mailbox = self.mailbox.lock();
        mails.append(&mut mailbox);
        self.set_crowded(mails.len() > STILL_MAIL_MAX);
        *mailbox = mails;
        drop(mailbox);
        if !replies.is_empty() {
            node.router().effects(node, self.id, replies);
        }
    }

    /// Vacates the mailbox. On return, no thread routes an effect of the shard any more. Call `drain` afterwards.
    pub fn vacate(&self) -> Option<Shard> {
        self.token.lock().take().map(|occupant| occupant.shard)
    }

    fn take_bytes(&self, bytes: usize) {
        let before = self.mailbox_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.count_excess(before > MAILBOX_BYTES_MAX, before - bytes > MAILBOX_BYTES_MAX);
    }

    fn set_crowded(&self, is_crowded: bool) {
        self.count_excess(self.is_crowded.swap(is_crowded, Ordering::Relaxed), is_crowded);
    }

    fn count_excess(&self, was_above: bool, is_above: bool) {
        if was_above != is_above {
            self.excess_count.fetch_add(if is_above { 1 } else { -1 }, Ordering::Relaxed);
        }
    }

    fn drop_mail(&self) {
        self.set_crowded(false);
        let mails = std::mem::take(&mut *self.mailbox.lock());
        self.take_bytes(mails.iter().map(Mail::bytes).sum());
    }

    /// Adds mail and drains, unless another thread holds the token.
    pub fn send(&self, node: &Arc<Node>, mail: Mail) {
        self.put(mail);
        self.drain(node);
    }

    /// Adds mail without draining. Call `drain` after the last item.
    pub fn put(&self, mail: Mail) {
        let bytes = mail.bytes();
        let before = self.mailbox_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.count_excess(before > MAILBOX_BYTES_MAX, before + bytes > MAILBOX_BYTES_MAX);
        self.mailbox.lock().push_back(mail);
    }

    /// True while connections and peers should send no further commands.
    pub fn is_full(&self) -> bool {
        self.mailbox_bytes() > MAILBOX_BYTES_MAX || self.is_crowded.load(Ordering::Relaxed)
    }

    /// Returns the bytes of records and the number of commands since the last call.
    pub fn take_traffic(&self) -> (u64, u64) {
        (self.traffic[0].swap(0, Ordering::Relaxed), self.traffic[1].swap(0, Ordering::Relaxed))
    }

    pub fn has_mail(&self) -> bool {
        !self.mailbox.lock().is_empty()
    }

    /// Bytes of batches in the mailbox.
    pub fn mailbox_bytes(&self) -> usize {
        self.mailbox_bytes.load(Ordering::Relaxed)
    }

    /// The time at which the shard needs `Mail::Timeout`.
    pub fn timeout_us(&self) -> Option<u64> {
        Some(self.timeout_us.load(Ordering::Acquire)).filter(|at| *at != u64::MAX)
    }

    /// Clears the deadline and sends `Mail::Timeout`.
    pub fn send_timeout(&self, node: &Arc<Node>) {
        // An event loop that found a slice in the mailbox would run that slice, and read no socket meanwhile.
        let token = if self.has_slices() { self.token.try_lock_for(SLICE_WAIT) } else { None };
        self.timeout_us.store(u64::MAX, Ordering::Release);
        self.put(Mail::Timeout);
        self.drain_with(node, token);
    }

    /// See [`Shard::has_slices`].
    pub fn has_slices(&self) -> bool {
        self.has_slices.load(Ordering::Relaxed)
    }

    /// Handles the mail, unless another thread holds the token.
    pub fn drain(&self, node: &Arc<Node>) {
        self.drain_with(node, None);
    }

    #[inline]
    fn drain_with(&self, node: &Arc<Node>, mut held: Option<MutexGuard<'_, Option<Occupant>>>) {
        loop {
            if self.broken.load(Ordering::Acquire) {
                return;
            }
            let Some(token) = held.take().or_else(|| self.token.try_lock()) else { return };
            let mut after = DeferredWakeups::default();
            let stopped = self.drain_held(node, token, &mut after);
            self.finish_after(node, after);
            match stopped {
                Stopped::OverTime => return self.hand_over(node),
                // A drain follows the next `set_lease`.
                Stopped::NoLease => return,
                // Senders that found the token taken rely on this check.
                Stopped::Empty if self.mailbox.lock().is_empty() => return,
                Stopped::Empty => {}
            }
        }
    }

    /// Runs a read-only closure on the shard between two drains. Returns `None` for a vacant mailbox.
    pub fn with<R>(&self, node: &Arc<Node>, read: impl FnOnce(&Shard) -> R) -> Option<R> {
        let result = self.token.lock().as_ref().map(|occupant| read(&occupant.shard));
        // Senders that found the token taken rely on this check.
        if !self.mailbox.lock().is_empty() {
            self.drain(node);
        }
        result
    }

    /// Takes the shard's spans for the trace. Returns `None` for a vacant mailbox.
    pub fn harvest_trace(&self, node: &Arc<Node>) -> Option<kernel::telemetry::trace::Harvest> {
        let harvest = self.token.lock().as_mut().map(|occupant| occupant.shard.harvest_trace(node.clock.now()));
        // Senders that found the token taken rely on this check.
        if self.has_mail() {
            self.drain(node);
        }
        harvest
    }

    /// Takes the images of all shards at one instant. No other code waits for a token while it holds a token.
    pub fn images(node: &Arc<Node>) -> Vec<ShardImage> {
        let tokens: Vec<_> = node.shards.iter().map(|mailbox| mailbox.token.lock()).collect();
        assert!(
            node.shards.iter().all(|mailbox| !mailbox.broken.load(Ordering::Acquire)),
            "a broken shard has no image"
        );
        let images = tokens.into_iter().filter_map(|token| Some(token.as_ref()?.shard.image())).collect();
        // Senders that found a token taken rely on these drains.
        node.shards.iter().for_each(|mailbox| mailbox.drain(node));
        images
    }

    /// Completes the shard's first drain. On return, the catalog holds the shard's recovered topics.
    pub fn start(&self, node: &Arc<Node>) {
        self.drain(node);
        // `drain` returns at once while another thread drains, so wait for that thread.
        drop(self.token.lock());
        // Senders that found the token taken rely on this drain.
        self.drain(node);
    }

    fn drain_held(
        &self,
        node: &Arc<Node>,
        mut token: MutexGuard<'_, Option<Occupant>>,
        after: &mut DeferredWakeups,
    ) -> Stopped {
        let Some(Occupant { shard, ownership, mails, settings_edition }) = &mut *token else {
            self.drop_mail();
            return Stopped::Empty;
        };
        let panic_is_fatal = PanicIsFatal { node, mailbox: self };
        let mut started_us = None;
        let mut spent_us = 0;
        let stopped = loop {
            let mut mailbox = self.mailbox.lock();
            // The lock keeps new mail out, so the lease held after each command of this turn had arrived.
            if ownership.as_ref().is_some_and(|ownership| ownership.lease_end_us <= s3::now_us()) {
                self.set_crowded(mailbox.len() > STILL_MAIL_MAX);
                break Stopped::NoLease;
            }
            take_turn(&mut mailbox, mails);
            drop(mailbox);
            void_reservations_of_ended_connections(mails);
            // A time from before a command's arrival would end that command's delay or lease early.
            let now = node.clock.now();
            shard.set_spare_bytes(node.spare_bytes());
            shard.set_tracing(node.own_records.is_tracing());
            if let Some(values) = node.settings.newer_than(settings_edition) {
                shard.set_settings(&*values);
            }
            if ownership.is_some() {
                let commands = mails.iter().filter_map(Mail::sender).count();
                self.traffic[0].fetch_add(mails.iter().map(Mail::bytes).sum::<usize>() as u64, Ordering::Relaxed);
                self.traffic[1].fetch_add(commands as u64, Ordering::Relaxed);
            }
            let mut bytes = 0;
            let mut checked_us = now.mono_us;
            let mut turn = mails.drain(..);
            while let Some(mail) = turn.next() {
                bytes += mail.bytes();
                let unweighed = mail.unweighed_sender();
                match mail {
                    Mail::Command { ctx, request_id, command } => shard.submit(now, &ctx, request_id, command),
                    Mail::Message { from, message } => shard.handle_message(now, from, message),
                    Mail::Access(access) => shard.set_access(access),
                    Mail::Layout(layout) => shard.set_layout(now, layout),
                    Mail::Budgets(budgets) => shard.set_budgets(budgets),
                    Mail::MemoryPressure(is_pressed) => shard.set_memory_pressure(is_pressed),
                    Mail::Wal(done) => shard.handle_wal(now, done),
                    Mail::Blob(tag, done) => shard.handle_blob(now, tag, done),
                    Mail::Blocks(tag, got) => shard.handle_blocks(now, tag, got),
                    Mail::Work(done) => shard.handle_work(now, done),
                    Mail::Verdicts(verdicts) => shard.handle_validation(now, verdicts),
                    Mail::Timeout => shard.handle_timeout(now),
                    Mail::Checkpoint => shard.request_checkpoint(now),
                    Mail::Base => shard.request_base(),
                    Mail::Missing(blobs) => shard.handle_missing(&blobs),
                    Mail::Evicted(segment) => shard.mark_evicted(segment),
                    Mail::Quiesce => shard.quiesce(),
                    Mail::PrepareMove => shard.prepare_move(),
                    Mail::QuiesceForMove(connections) => shard.quiesce_for_move(now, connections),
                }
                if let Some(sender) = unweighed {
                    let before_us = std::mem::replace(&mut checked_us, node.clock.mono_us());
                    if checked_us - before_us >= SLOW_US {
                        let mut mailbox = self.mailbox.lock();
                        turn.by_ref().rev().for_each(|mail| mailbox.push_front(mail));
                        send_to_back(&mut mailbox, &sender);
                    }
                }
            }
            drop(turn);
            self.take_bytes(bytes);
            if crate::process::logging::audit::WAITING.has_entries() && self.id == ShardId::META && ownership.is_none()
            {
                node.append_audit_entries(shard, now);
            }
            shard.finish(now);
            let effects = std::iter::from_fn(|| shard.poll_effect());
            match ownership {
                None => effects.for_each(|effect| self.route(node, effect, after)),
                Some(ownership) => self.route_in_cluster(node, ownership, effects, after),
            }
            spent_us = node.clock.mono_us() - *started_us.get_or_insert(now.mono_us);
            if !self.has_mail() {
                break Stopped::Empty;
            }
            if spent_us > DRAIN_US_MAX {
                break Stopped::OverTime;
            }
        };
        let timeout_us = shard.poll_timeout().filter(|_| stopped != Stopped::NoLease).unwrap_or(u64::MAX);
        after.timeout_earlier = timeout_us < self.timeout_us.swap(timeout_us, Ordering::AcqRel);
        self.has_slices.store(shard.has_slices(), Ordering::Relaxed);
        // A thread may wait for the token, for example to read the metrics. A plain unlock would let the next drain
        // take the token first, so that thread could wait for as long as the shard stays busy.
        MutexGuard::unlock_fair(token);
        node.metrics.shard_drain.add_us(spent_us);
        std::mem::forget(panic_is_fatal);
        stopped
    }

    fn route_in_cluster(
        &self,
        node: &Arc<Node>,
        ownership: &OwnedEpoch,
        effects: impl Iterator<Item = Effect>,
        after: &mut DeferredWakeups,
    ) {
        let mut for_router = Vec::new();
        for effect in effects {
            match effect {
                Effect::Wal(_) | Effect::Blob(..) | Effect::Blocks(..) | Effect::Work(_) => {
                    // The receiving task outlives the occupant, unless the process is exiting.
                    let _ = ownership.io.send(effect);
                }
                Effect::Fatal(_) | Effect::Validate(_) => self.route(node, effect, after),
                _ => for_router.push(effect),
            }
        }
        if !for_router.is_empty() {
            let served = for_router.iter().map(|effect| match effect {
                Effect::Reply { reply, .. } => reply.memory_bytes(),
                Effect::Deliver { deliveries, .. } => kernel::api::demand::deliveries_memory_bytes(deliveries),
                _ => 0,
            });
            self.traffic[0].fetch_add(served.sum(), Ordering::Relaxed);
            node.router().effects(node, self.id, for_router);
        }
    }

    fn route(&self, node: &Arc<Node>, effect: Effect, after: &mut DeferredWakeups) {
        match effect {
            Effect::Reply { connection, request_id, reply } => {
                after.replied.take_if(|(last, _)| *last != connection);
                if let (_, Some(mailbox)) =
                    after.replied.get_or_insert_with(|| (connection, node.mailboxes.mailbox(connection)))
                {
                    after.sleepers.extend(mailbox.push(ConnectionMail::Reply(request_id, reply)));
                }
            }
            Effect::Wake { connection, watch } => {
                if let Some(mailbox) = node.mailboxes.mailbox(connection) {
                    after.sleepers.extend(mailbox.push(ConnectionMail::Wake(watch)));
                }
            }
            Effect::Deliver { connection, deliveries } => {
                if let Some(mailbox) = node.mailboxes.mailbox(connection) {
                    after.repeats.deliver(&node.loops, mailbox, deliveries, &mut after.sleepers);
                }
            }
            Effect::Notice { connection, notice } => {
                if let Some(mailbox) = node.mailboxes.mailbox(connection) {
                    after.sleepers.extend(mailbox.push(ConnectionMail::Notice(notice)));
                }
            }
            // Home shards publish from different threads; `rcu` repeats a merge that lost the race.
            Effect::Catalog(part) => {
                let before = node.merge_catalog(&part);
                after.left.extend(before.namespaces_left_in(&part));
                if self.id == ShardId::META && !Arc::ptr_eq(&before.access, &node.catalog.load().access) {
                    // A shard needs the tables only for its next command, and that command drains the mailbox.
                    node.shards.iter().for_each(|mailbox| mailbox.put(Mail::Access(part.access.clone())));
                }
            }
            Effect::Wal(op) => {
                node.wal.put(self.id, op, node.clock.mono_us());
                after.wal = true;
            }
            Effect::Blob(tag, op @ BlobOp::Get { .. }) => node.cold_reads.put(Job::Blob { shard: self.id, tag, op }),
            Effect::Blob(tag, op) => match node.tiering.get().filter(|_| Tier::handles(&op)) {
                Some(tiering) => tiering.submit(self.id, tag, op),
                None => node.background.put(Job::Blob { shard: self.id, tag, op }),
            },
            Effect::Blocks(tag, read) => node.cold_reads.put(Job::Blocks { shard: self.id, tag, read }),
            Effect::Work(work @ Work::Scan(_)) => node.scans.put(Job::Work { shard: self.id, work }),
            Effect::Work(work) => node.background.put(Job::Work { shard: self.id, work }),
            Effect::Send { shard, message } => {
                if let Some(peer) = node.shard(shard) {
                    peer.put(Mail::Message { from: self.id, message });
                    if !after.peers.contains(&shard) {
                        after.peers.push(shard);
                    }
                }
            }
            Effect::Validate(deferral) => node.deferral_turns.put(self.id, deferral),
            Effect::Fatal(error) => node.failure.report(format!("the WAL of shard {} failed: {error}", self.id)),
        }
    }

    fn finish_after(&self, node: &Arc<Node>, after: DeferredWakeups) {
        if after.wal {
            node.wal.wake();
        }
        node.loops.wake(after.sleepers);
        if !after.left.is_empty() {
            node.mailboxes.close_clients(&node.catalog.load(), &after.left);
        }
        if after.timeout_earlier {
            self.timeout_earlier.notify_one();
        }
        for peer in after.peers {
            // Use a task, so two shards that message each other cannot recurse.
            if let Some(mailbox) = node.shard(peer) {
                mailbox.drain_soon(node);
            }
        }
    }

    /// Schedules a drain task.
    pub fn drain_soon(&self, node: &Arc<Node>) {
        self.start_task(node);
    }

    fn hand_over(&self, node: &Arc<Node>) {
        node.metrics.shard_handovers.add(1);
        self.start_task(node);
    }

    fn start_task(&self, node: &Arc<Node>) {
        if self.handed_over.swap(true, Ordering::AcqRel) {
            return;
        }
        let id = self.id;
        let for_task = node.clone();
        node.runtime.spawn(async move {
            if let Some(mailbox) = for_task.shard(id) {
                mailbox.handed_over.store(false, Ordering::Release);
                mailbox.drain(&for_task);
            }
        });
    }
}

impl Shards for Arc<Node> {
    fn drain(&self, shard: ShardId) {
        if let Some(mailbox) = self.shard(shard) {
            mailbox.drain(self);
        }
    }

    fn mono_us(&self) -> u64 {
        self.clock.mono_us()
    }
}

/// Makes a panic inside a shard fatal, because the state may be inconsistent. Recovery then restores the durable state.
struct PanicIsFatal<'a> {
    node: &'a Arc<Node>,
    mailbox: &'a ShardMailbox,
}

impl Drop for PanicIsFatal<'_> {
    fn drop(&mut self) {
        self.mailbox.broken.store(true, Ordering::Release);
        self.node.failure.report(format!("a bug in shard {}: see the panic above", self.mailbox.id));
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::heads::Heads;
    use crate::net::loops::Loops;
    use crate::node::Parts;
    use crate::process::clock::Clock;
    use crate::process::failure::Failure;
    use kernel::Reply;
    use kernel::api::command::{DeclareTopic, Origin, TopicSettings};
    use kernel::api::error::DeclareError;
    use kernel::api::queue::{Atomic, Route};
    use kernel::auth::Principal;
    use kernel::shard::{Loaded, ShardConfig};
    use model::batch::{NewRecord, Numbering, build};
    use model::storage::StorageError;
    use model::{ConnectionId, Lsn, NamespaceId, ShardEpoch, TopicId};
    use ops::health::Phase;
    use ops::{Health, Metrics};
    use storage::memory::{MemoryStorage, MemoryWal};

    #[test]
    fn records_on_their_way_to_queues_are_counted_as_others_are() {
        let record = NewRecord { value: Some(vec![7; 1000].into()), ..NewRecord::default() };
        let route = Route::plain("".into(), vec!["q".into()], build(&[record], Numbering::NONE), Origin::of_head(2));
        let bytes = |command| {
            let ctx =
                Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };
            Mail::Command { ctx: Arc::new(ctx), request_id: RequestId(1), command }.bytes()
        };
        let atomic = Atomic { routes: vec![route.clone(), route.clone()], settles: Vec::new() };
        let one = bytes(Command::Route(Box::new(route)));
        assert!(one > 1000);
        assert_eq!(bytes(Command::Atomic(Box::new(atomic))), 2 * one);
    }

    pub struct Rig {
        pub runtime: tokio::runtime::Runtime,
        pub node: Arc<Node>,
    }

    /// A node without dedicated threads. The test plays the WAL.
    pub fn rig() -> Rig {
        rig_with(Loops::default())
    }

    /// Like `rig`, with socket threads.
    pub fn rig_with(loops: Loops) -> Rig {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let storage = MemoryStorage::new();
        let config = ShardConfig::default();
        let loaded = Loaded::load(&config, &mut storage.blobs()).unwrap();
        let (_wal, opened) = MemoryWal::open(&storage, ShardId::META, Lsn(1), ShardEpoch(0)).unwrap();
        let clock = Clock::start();
        let mut shard = Shard::open(config, loaded, opened, Vec::new(), clock.now()).unwrap();
        let epochs: Arc<[ShardEpoch]> = Arc::from([shard.epoch()]);
        shard.hello(clock.now(), epochs);
        let health = Arc::new(Health::default());
        let parts = Parts {
            loaded: crate::settings::load(Heads(&[], &[]), &Default::default()).unwrap(),
            clock,
            metrics: Arc::new(Metrics::default()),
            failure: Failure::new(health.clone()),
            health,
            runtime: runtime.handle().clone(),
            loops,
            fetch_bytes_max: 1 << 20,
            schemas: crate::validation::SchemaCache::new(1 << 20),
            encryption: Arc::default(),
        };
        let mut settings = crate::settings::Settings::from_values(&crate::settings::defaults(Heads(&[], &[])));
        settings.storage = crate::settings::StorageMode::Memory;
        let node = Node::new(
            parts,
            crate::upgrade::Upgrade::new(Default::default(), cluster::Versions::CURRENT, None, None),
            crate::access::logins::Logins::open(&settings).unwrap(),
            vec![Some(shard)],
        );
        node.health.ready();
        Rig { runtime, node }
    }

    fn declare(node: &Arc<Node>, name: &str) -> (Arc<ConnectionMailbox>, Mail) {
        let (connection, mailbox) = node.mailboxes.join();
        let ctx = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection };
        let command = Command::DeclareTopic(DeclareTopic {
            topic: TopicId::from_random(secrets::random::bytes()),
            name: Arc::from(name),
            partition_count: 1,
            settings: TopicSettings::default(),
            validate_only: false,
        });
        (mailbox, Mail::Command { ctx: Arc::new(ctx), request_id: RequestId(1), command })
    }

    fn replies(mailbox: &ConnectionMailbox) -> Vec<ConnectionMail> {
        let mut deliveries = Vec::new();
        mailbox.take(&mut deliveries);
        deliveries
    }

    #[test]
    fn a_slow_users_commands_go_to_the_back_in_their_order() {
        let ctx = |user: Option<&str>, connection| {
            let principal = user.map_or(Principal::System, |name| Principal::with_rules(name, []));
            Ctx { principal, namespace: NamespaceId::DEFAULT, connection: ConnectionId(connection) }
        };
        let senders = [(None, 1), (Some("eve"), 2), (Some("ann"), 3), (None, 2), (None, 4), (Some("eve"), 5)];
        let mail = |(at, (user, connection))| Mail::Command {
            ctx: Arc::new(ctx(user, connection)),
            request_id: RequestId(at),
            command: Command::Gone,
        };
        let mut mailbox: VecDeque<Mail> = (0..).zip(senders).map(mail).chain([Mail::Timeout]).collect();
        send_to_back(&mut mailbox, &ctx(Some("eve"), 1));
        let request_id = |mail: &Mail| if let Mail::Command { request_id, .. } = mail { request_id.0 } else { 6 };
        assert_eq!(mailbox.iter().map(request_id).collect::<Vec<_>>(), [2, 4, 6, 0, 1, 3, 5]);
    }

    #[test]
    fn a_reservation_resumes_no_work_if_its_connection_ends_in_the_same_turn() {
        let mail = |(connection, command)| {
            let connection = ConnectionId(connection);
            let ctx = Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection };
            Mail::Command { ctx: Arc::new(ctx), request_id: RequestId(1), command }
        };
        let reserved = |demand| Command::Reserved { demand, bytes: 4_000_000 };
        let commands = [(1, reserved(1)), (2, reserved(2)), (1, reserved(3)), (1, Command::Gone), (3, reserved(4))];
        let mut mails = commands.map(mail);
        void_reservations_of_ended_connections(&mut mails);
        let demand = |mail: &Mail| match mail {
            Mail::Command { command: Command::Reserved { demand, .. }, .. } => Some(*demand),
            _ => None,
        };
        assert_eq!(mails.iter().filter_map(demand).collect::<Vec<_>>(), [NO_DEMAND, 2, NO_DEMAND, 4]);
    }

    #[test]
    fn a_start_waits_for_a_busy_shard_to_publish_its_catalog() {
        let Rig { node, runtime: _runtime } = rig();
        let (sender, started) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let token = node.shards[0].token.lock();
            scope.spawn(|| {
                node.shards[0].start(&node);
                sender.send(node.catalog.load().shard_count()).unwrap();
            });
            assert!(started.recv_timeout(Duration::from_millis(50)).is_err(), "the start did not wait");
            drop(token);
        });
        assert_eq!(started.recv(), Ok(1));
    }

    #[test]
    fn a_waiting_reader_gets_the_token_before_the_next_drain() {
        let Rig { node, runtime: _runtime } = rig();
        let mailbox = &node.shards[0];
        let (sender, thread_ids) = std::sync::mpsc::channel();
        for _ in 0..20 {
            let has_read = AtomicBool::new(false);
            std::thread::scope(|scope| {
                let token = mailbox.token.lock();
                scope.spawn(|| {
                    sender.send(rustix::thread::gettid()).unwrap();
                    mailbox.with(&node, |_| has_read.store(true, Ordering::Relaxed));
                });
                let status = format!("/proc/self/task/{}/status", thread_ids.recv().unwrap().as_raw_pid());
                while !std::fs::read_to_string(&status).unwrap().contains("S (sleeping)") {
                    std::thread::yield_now();
                }
                mailbox.drain_held(&node, token, &mut DeferredWakeups::default());
                let next_drain = mailbox.token.try_lock();
                assert!(next_drain.is_none() || has_read.load(Ordering::Relaxed));
            });
        }
    }

    #[test]
    fn a_shard_without_a_lease_handles_no_mail_until_the_renewal() {
        let Rig { node, runtime: _runtime } = rig();
        let mailbox = &node.shards[0];
        let (io, mut effects) = tokio::sync::mpsc::unbounded_channel();
        mailbox.start(&node);
        mailbox.occupy(mailbox.vacate().unwrap(), io);
        mailbox.set_lease(s3::now_us());
        mailbox.send(&node, declare(&node, "t").1);
        assert_eq!((mailbox.has_mail(), mailbox.timeout_us(), effects.len()), (true, None, 0));
        mailbox.set_lease(u64::MAX);
        mailbox.drain(&node);
        assert!(matches!(effects.try_recv(), Ok(Effect::Wal(_))));
    }

    #[test]
    fn small_mail_fills_the_mailbox_of_a_shard_that_stands_still() {
        let Rig { node, runtime: _runtime } = rig();
        let mailbox = &node.shards[0];
        let (io, _effects) = tokio::sync::mpsc::unbounded_channel();
        mailbox.occupy(mailbox.vacate().unwrap(), io);
        (0..STILL_MAIL_MAX).for_each(|_| mailbox.send(&node, Mail::Timeout));
        assert!(!mailbox.is_full());
        mailbox.send(&node, Mail::Timeout);
        assert!(mailbox.is_full());
        mailbox.vacate();
        mailbox.drain(&node);
        assert!(!mailbox.is_full() && !mailbox.has_mail());
    }

    #[test]
    fn the_mail_of_an_earlier_epoch_never_reaches_the_next_occupant() {
        let Rig { node, runtime: _runtime } = rig();
        let mailbox = &node.shards[0];
        let (io, _effects) = tokio::sync::mpsc::unbounded_channel();
        mailbox.start(&node);
        let shard = mailbox.vacate().unwrap();
        assert_eq!(mailbox.with(&node, Shard::epoch), None);
        mailbox.put(Mail::Wal(WalDone::Failed(StorageError::Closed)));
        mailbox.occupy(shard, io);
        mailbox.set_lease(u64::MAX);
        mailbox.drain(&node);
        assert!(!node.failure.happened());
    }

    #[test]
    fn a_failed_log_fails_what_is_in_flight_and_the_node() {
        let Rig { node, .. } = rig();
        let (mailbox, mail) = declare(&node, "t");
        node.shards[0].send(&node, mail);
        assert!(replies(&mailbox).is_empty(), "nothing is answered before it is durable");
        let error = StorageError::Io { name: "wal/00/0000".to_owned(), why: "sync failed".to_owned() };
        node.shards[0].send(&node, Mail::Wal(WalDone::Failed(error)));
        assert!(node.failure.happened());
        assert!(matches!(node.health.phase(), Phase::Failed { why } if why.contains("wal/00/0000: sync failed")));
        let replies = replies(&mailbox);
        assert!(
            matches!(
                replies.as_slice(),
                [ConnectionMail::Reply(RequestId(1), Reply::Declared(Err(DeclareError::LogFailed)))]
            ),
            "{replies:?}"
        );
    }

    #[test]
    fn topics_of_many_partitions_are_made_in_turns_of_few() {
        let Rig { node, .. } = rig();
        let of = |partition_count: u32, count: usize| {
            let mail = |_| match declare(&node, "t").1 {
                Mail::Command { ctx, request_id, command: Command::DeclareTopic(declare) } => {
                    let command = Command::DeclareTopic(DeclareTopic { partition_count, ..declare });
                    Mail::Command { ctx, request_id, command }
                }
                other => other,
            };
            (0..count).map(mail).collect::<VecDeque<Mail>>()
        };
        let turns = |mut mailbox: VecDeque<Mail>| {
            let mut turns = Vec::new();
            while !mailbox.is_empty() {
                let mut mails = Vec::new();
                take_turn(&mut mailbox, &mut mails);
                turns.push(mails.len());
            }
            turns
        };
        assert_eq!(turns(of(1, 300)), [256, 44], "small items fill a whole turn");
        assert_eq!(turns(of(100, 40)), [19, 19, 2]);
        assert_eq!(turns(of(100_000, 2)), [1, 1], "a turn takes at least one item");
    }

    #[test]
    fn mail_sent_while_another_thread_holds_the_token_is_not_left_lying() {
        const THREADS: usize = 4;
        const EACH: usize = 500;
        let Rig { node, runtime } = rig();
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let node = &node;
                scope.spawn(move || {
                    for number in 0..EACH {
                        // An invalid name is rejected immediately, without the WAL.
                        let (mailbox, mail) = declare(node, &format!("invalid\n{thread} {number}"));
                        node.shards[0].send(node, mail);
                        let sent = std::time::Instant::now();
                        while replies(&mailbox).is_empty() {
                            assert!(sent.elapsed().as_secs() < 30, "the mail got no reply");
                            std::thread::yield_now();
                        }
                    }
                });
            }
        });
        assert_eq!(node.shards[0].mailbox_bytes(), 0);
        drop(runtime);
    }
}
