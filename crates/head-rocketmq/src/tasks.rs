// SPDX-License-Identifier: Apache-2.0
//! Runs a session's multi-step requests, each written as one `async fn`.
//!
//! Owns: tickets, timers and watches of tasks. Must not know: what a task does, or either protocol.
//!
//! No runtime is involved. The compiler turns each function into a state machine, and the session's events drive those
//! machines. Tasks run in the order of their ids, so the same events always yield the same commands.
//!
//! Invariant: a task runs only inside [`Tasks::poll_done`]. A session that stops calling builds no further answers.

use crate::coordinator::NUMBER;
use crate::registrations::Registrations;
use crate::resends::Resends;
use crate::settings::Settings;
use contract::login::{self, Question, Verdict};
use contract::{Limits, Submission};
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use model::{Now, ShardId, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// Tasks use the tickets from this number on. A session may use lower tickets for commands of its own.
pub const TICKET_MIN: u64 = 1 << 62;
/// Pulls watch partitions by their ids, which stay below this number. Only the session fires the other watches.
pub const OWN_WATCH_MIN: u64 = 1 << 63;
/// Reads leave in waves of this size, and a wave waits until tasks have taken the last wave's records.
const WAVE_READS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(u64);

/// The running tasks of one session. Each task ends with a `T`.
pub struct Tasks<T> {
    settings: Arc<Settings>,
    exchange: Shared<Exchange>,
    registrations: Shared<Registrations>,
    pub(crate) resends: Resends,
    running: BTreeMap<TaskId, Pin<Box<dyn Future<Output = T> + Send>>>,
}

/// A task's access to the kernel. The other modules of the core add their operations as methods.
#[derive(Clone)]
pub struct Broker {
    /// The identity of the request.
    pub ctx: Arc<Ctx>,
    pub settings: Arc<Settings>,
    pub(crate) registrations: Shared<Registrations>,
    task: TaskId,
    exchange: Shared<Exchange>,
}

/// The reply to a command that is on its way. Dropping this future discards the reply.
pub struct Asked {
    ticket: Ticket,
    exchange: Shared<Exchange>,
}

/// Ready once a wake with the watch's number has arrived.
pub struct Watch {
    key: (u64, TaskId),
    exchange: Shared<Exchange>,
}

/// Ready at a monotonic instant.
pub struct Sleep {
    key: (u64, u64),
    exchange: Shared<Exchange>,
}

/// State with several owners. Between a session and its tasks the lock is never contended, and only provides `Send`.
#[derive(Debug, Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

struct Exchange {
    now: Now,
    catalog: Arc<Catalog>,
    random: Random,
    limits: Limits,
    /// Numbers tasks, tickets and timers.
    last_number: u64,
    ready: BTreeSet<TaskId>,
    commands: VecDeque<Submission>,
    waiting_reads: VecDeque<Submission>,
    wave: BTreeSet<Ticket>,
    asks: BTreeMap<Ticket, (TaskId, Option<Reply>)>,
    /// Record bytes in the replies of `asks`.
    held_bytes: usize,
    watches: BTreeSet<(u64, TaskId)>,
    timers: BTreeMap<(u64, u64), TaskId>,
    questions: VecDeque<(TaskId, Question)>,
    verdicts: BTreeMap<TaskId, Verdict>,
}

impl<T> Tasks<T> {
    pub fn new(settings: Arc<Settings>, seed: u64, now: Now) -> Tasks<T> {
        let exchange = Exchange {
            now,
            catalog: Arc::default(),
            random: Random::new(seed),
            limits: Limits::default(),
            last_number: 0,
            ready: BTreeSet::new(),
            commands: VecDeque::new(),
            waiting_reads: VecDeque::new(),
            wave: BTreeSet::new(),
            asks: BTreeMap::new(),
            held_bytes: 0,
            watches: BTreeSet::new(),
            timers: BTreeMap::new(),
            questions: VecDeque::new(),
            verdicts: BTreeMap::new(),
        };
        Tasks {
            settings,
            exchange: Shared::new(exchange),
            registrations: Shared::default(),
            resends: Resends::default(),
            running: BTreeMap::new(),
        }
    }

    pub fn spawn<F>(&mut self, ctx: Arc<Ctx>, start: impl FnOnce(Broker) -> F) -> TaskId
    where
        F: Future<Output = T> + Send + 'static,
    {
        let task = TaskId(self.exchange.lock().next_number());
        let (settings, registrations) = (self.settings.clone(), self.registrations.clone());
        let broker = Broker { ctx, settings, registrations, task, exchange: self.exchange.clone() };
        self.running.insert(task, Box::pin(start(broker)));
        self.exchange.lock().ready.insert(task);
        task
    }

    /// Drops a task where the task waits. The task's commands still take effect.
    pub fn cancel(&mut self, task: TaskId) {
        self.running.remove(&task);
    }

    /// Shows tasks the time and the catalog, and fires due timers. Call this in every `handle_*` of the session.
    pub fn observe(&mut self, now: Now, catalog: &Catalog) {
        let exchange = &mut *self.exchange.lock();
        exchange.now = now;
        if exchange.catalog.edition() != catalog.edition() || !Arc::ptr_eq(&exchange.catalog.access, &catalog.access) {
            exchange.catalog = Arc::new(catalog.clone());
        }
        while let Some(due) = exchange.timers.first_entry().filter(|timer| timer.key().0 <= now.mono_us) {
            exchange.ready.insert(due.remove());
        }
    }

    pub fn handle_reply(&mut self, ticket: Ticket, reply: Reply) {
        let exchange = &mut *self.exchange.lock();
        if let Some((task, place)) = exchange.asks.get_mut(&ticket) {
            exchange.held_bytes += record_bytes(&reply);
            *place = Some(reply);
            exchange.ready.insert(*task);
        }
    }

    pub fn handle_limits(&mut self, limits: Limits) {
        self.exchange.lock().limits = limits;
    }

    pub fn handle_wake(&mut self, number: u64) {
        self.exchange.lock().wake(number);
    }

    /// Makes all waiting pulls read again, and repeats the registrations in `shard` for its next owner.
    ///
    /// Returns the identity of a registered client, under which the session must listen for pushes again.
    pub fn handle_shard_lost(&mut self, shard: ShardId) -> Option<Arc<Ctx>> {
        let exchange = &mut *self.exchange.lock();
        let fired = exchange.watches.extract_if(..(OWN_WATCH_MIN, TaskId(0)), |_| true);
        exchange.ready.extend(fired.map(|(_, task)| task));
        let mut listener = None;
        for (ctx, verb) in self.registrations.lock().repetitions(exchange.now) {
            if exchange.catalog.cell(ctx.namespace) == shard
                && let Ok(ctx) = login::renew(ctx, &exchange.catalog.access)
            {
                // No task takes the reply. After a failure, the client's next heartbeat or lock request helps.
                let ticket = Ticket(TICKET_MIN + exchange.next_number());
                let command = Command::Coordinator { which: NUMBER, input: verb.encode(&[]) };
                exchange.commands.push_back(Submission { shard, ctx: ctx.clone(), ticket, command });
                listener = Some(ctx);
            }
        }
        listener
    }

    pub fn is_in_cluster(&self) -> bool {
        self.exchange.lock().catalog.nodes().is_cluster()
    }

    /// Answers a question from [`Tasks::poll_question`].
    pub fn handle_verdict(&mut self, task: TaskId, verdict: Verdict) {
        if self.running.contains_key(&task) {
            let mut exchange = self.exchange.lock();
            exchange.verdicts.insert(task, verdict);
            exchange.ready.insert(task);
        }
    }

    /// Runs ready tasks until one task ends. `None` means that every task waits.
    pub fn poll_done(&mut self) -> Option<(TaskId, T)> {
        loop {
            let task = self.exchange.lock().ready.pop_first()?;
            let Some(future) = self.running.get_mut(&task) else { continue };
            if let Poll::Ready(outcome) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                self.running.remove(&task);
                return Some((task, outcome));
            }
        }
    }

    /// Returns a task's command, a resend, or else one of the session's `own` commands.
    pub fn poll_command(&mut self, own: impl FnOnce() -> Option<Submission>) -> Option<Submission> {
        let exchange = &mut *self.exchange.lock();
        if exchange.wave.is_empty() {
            while exchange.wave.len() < WAVE_READS_MAX
                && let Some(read) = exchange.waiting_reads.pop_front()
            {
                if exchange.asks.contains_key(&read.ticket) {
                    exchange.wave.insert(read.ticket);
                    exchange.commands.push_back(read);
                }
            }
        }
        if exchange.commands.is_empty()
            && let Some(resend) = self.resends.poll_command()
        {
            return Some(resend);
        }
        let submission = exchange.commands.pop_front().or_else(own)?;
        if exchange.catalog.nodes().is_cluster() {
            self.resends.submitted(exchange.now, &submission);
        }
        Some(submission)
    }

    pub fn poll_question(&mut self) -> Option<(TaskId, Question)> {
        self.exchange.lock().questions.pop_front()
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.exchange.lock().timers.first_key_value().map(|((due_us, _), _)| *due_us)
    }

    /// Bytes of records that have arrived and that no task has taken yet.
    pub fn held_bytes(&self) -> usize {
        self.exchange.lock().held_bytes
    }

    pub fn count(&self) -> usize {
        self.running.len()
    }
}

impl Broker {
    pub fn now(&self) -> Now {
        self.exchange.lock().now
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.exchange.lock().catalog.clone()
    }

    pub fn random(&self) -> [u8; 16] {
        self.exchange.lock().random.bytes()
    }

    /// The shard with the namespace's topic names and coordinators.
    pub fn cell(&self) -> ShardId {
        self.exchange.lock().catalog.cell(self.ctx.namespace)
    }

    /// The same task under another identity.
    pub fn acting_as(&self, ctx: Arc<Ctx>) -> Broker {
        Broker { ctx, ..self.clone() }
    }

    /// The same task without permission checks, for objects that the head keeps on a client's behalf.
    pub fn as_system(&self) -> Broker {
        self.acting_as(Arc::new(self.ctx.as_system()))
    }

    /// The same task with the user's present rights, for use after a long wait. `None` if the user lost all access.
    pub fn renewed(&self) -> Option<Broker> {
        login::renew(&self.ctx, &self.catalog().access).ok().map(|ctx| self.acting_as(ctx))
    }

    /// Submits a command at once, so a task can have several commands in flight.
    pub fn ask(&self, shard: ShardId, command: Command) -> Asked {
        let mut exchange = self.exchange.lock();
        let ticket = Ticket(TICKET_MIN + exchange.next_number());
        exchange.asks.insert(ticket, (self.task, None));
        let is_read = command.fetch_bytes_max().is_some() || matches!(command, Command::Find(_));
        let line = if is_read { &mut exchange.waiting_reads } else { &mut exchange.commands };
        line.push_back(Submission { shard, ctx: self.ctx.clone(), ticket, command });
        Asked { ticket, exchange: self.exchange.clone() }
    }

    /// Submits a command and discards any reply.
    pub fn tell(&self, shard: ShardId, command: Command) {
        drop(self.ask(shard, command));
    }

    /// Starts to listen for a wake. Call this before the read that sets the watch, or the wake may pass unseen.
    pub fn watch(&self, number: u64) -> Watch {
        self.exchange.lock().watches.insert((number, self.task));
        Watch { key: (number, self.task), exchange: self.exchange.clone() }
    }

    /// Fires the watches that this session's tasks have on `number`.
    pub fn wake(&self, number: u64) {
        self.exchange.lock().wake(number);
    }

    /// Lowers the size of an answer to the client's quota, so that the next poll's delay stays short.
    pub fn answer_bytes_max(&self, usual_bytes: u32) -> u32 {
        self.exchange.lock().limits.answer_bytes_max.map_or(usual_bytes, |bytes| bytes.min(usual_bytes))
    }

    /// A number that this session has not used before.
    pub fn unique_number(&self) -> u64 {
        self.exchange.lock().next_number()
    }

    pub fn sleep_until(&self, due_us: u64) -> Sleep {
        let mut exchange = self.exchange.lock();
        let key = (due_us, exchange.next_number());
        exchange.timers.insert(key, self.task);
        Sleep { key, exchange: self.exchange.clone() }
    }

    /// Waits for `future`. `None` means that the deadline came first.
    pub async fn until<F: Future>(&self, due_us: u64, future: F) -> Option<F::Output> {
        unless(self.sleep_until(due_us), pin!(future)).await
    }

    /// Asks the session's driver.
    pub async fn question(&self, question: Question) -> Verdict {
        self.exchange.lock().questions.push_back((self.task, question));
        poll_fn(|_| self.exchange.lock().verdicts.remove(&self.task).map_or(Poll::Pending, Poll::Ready)).await
    }
}

/// Waits for `future`. `None` means that `interruption` came first.
pub async fn unless<F: Future>(mut interruption: impl Future + Unpin, mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending => Pin::new(&mut interruption).poll(context).map(|_| None),
    })
    .await
}

impl<T> Shared<T> {
    pub fn new(state: T) -> Shared<T> {
        Shared(Arc::new(Mutex::new(state)))
    }

    /// After a panic only destructors take the lock, so poisoning is ignored.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(self.0.clone())
    }
}

impl Exchange {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn wake(&mut self, number: u64) {
        let fired = self.watches.extract_if((number, TaskId(0))..=(number, TaskId(u64::MAX)), |_| true);
        self.ready.extend(fired.map(|(_, task)| task));
    }

    fn end_ask(&mut self, ticket: Ticket) -> Option<Reply> {
        self.wave.remove(&ticket);
        self.asks.remove(&ticket)?.1.inspect(|reply| self.held_bytes -= record_bytes(reply))
    }
}

fn record_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Read(Ok(read)) => read.bytes,
        Reply::Found(Ok(found)) => found.records.iter().map(|stored| stored.record.len()).sum(),
        Reply::Acquired(Ok(acquired)) => acquired.records.iter().map(|leased| leased.record.len()).sum(),
        _ => 0,
    }
}

impl Future for Asked {
    type Output = Reply;

    fn poll(self: Pin<&mut Asked>, _: &mut Context<'_>) -> Poll<Reply> {
        let mut exchange = self.exchange.lock();
        let has_arrived = matches!(exchange.asks.get(&self.ticket), Some((_, Some(_))));
        has_arrived.then(|| exchange.end_ask(self.ticket)).flatten().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.exchange.lock().end_ask(self.ticket);
    }
}

impl Future for Watch {
    type Output = ();

    fn poll(self: Pin<&mut Watch>, _: &mut Context<'_>) -> Poll<()> {
        if self.exchange.lock().watches.contains(&self.key) { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.exchange.lock().watches.remove(&self.key);
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Sleep>, _: &mut Context<'_>) -> Poll<()> {
        if self.exchange.lock().now.mono_us < self.key.0 { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.exchange.lock().timers.remove(&self.key);
    }
}
