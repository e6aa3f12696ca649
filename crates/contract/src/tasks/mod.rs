// SPDX-License-Identifier: Apache-2.0
//! Runs the multi-step requests of a session or a service, each written as one `async fn`.
//!
//! Owns: the request ids, timers, watches and working sets of tasks. Must not know: what a task does, or any protocol.
//!
//! No runtime is involved. The compiler turns each function into a state machine, and the owner's events drive those
//! machines. Tasks run in the order of their ids, so the same events always yield the same commands. A task may await
//! only the futures of its own [`Task`], because the runner has no waker.
//!
//! Invariant: a task runs only inside [`Tasks::poll_done`]. An owner that stops calling builds no further answers.
//! Bound: the owner limits [`Tasks::count`] and [`Tasks::held_bytes`], and stops reading requests at its limits.

mod follower;
mod in_flight;
mod leases;
mod poll;
mod working_set;

pub use follower::{Fetched, PartitionFollower};
pub use in_flight::InFlight;
pub use leases::Unsent;
pub use working_set::{TopicView, WorkingScope, WorkingSet};

use crate::login::{self, DriverReply, DriverRequest};
use crate::memory::Charge;
use crate::{Limits, Submission};
use kernel::{Catalog, Command, Ctx, Reply};
use leases::Leases;
use model::random::Random;
use model::{Now, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// Tasks use the request ids from this number on.
/// The owner must keep the request ids of its own commands below this number.
pub const REQUEST_ID_MIN: u64 = 1 << 62;
/// Shards fire the watches below this number, such as partition ids. Only the owner and its tasks fire the others.
pub const OWN_WATCH_MIN: u64 = 1 << 63;
/// Reads leave in waves of this size, and a wave waits until tasks have taken the last wave's records.
const WAVE_READS_MAX: usize = 16;
/// A task that waits with records has them in up to two forms, such as a message and the batch of its retry.
const WORKING_COPIES: usize = 2;

/// A runner never uses an id twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(pub u64);

/// The running tasks of one session or service. Each task ends with a `T`.
pub struct Tasks<T> {
    state: Shared<State>,
    running: BTreeMap<TaskId, Running<T>>,
    /// The sum over `running`.
    taken_bytes: usize,
    leases: Leases,
    /// The task that ended last.
    ended: Option<TaskId>,
}

struct Running<T> {
    future: Pin<Box<dyn Future<Output = T> + Send>>,
    /// The records that the task works with: its last read or poll, or all its searches since then.
    taken_bytes: usize,
}

/// A task's access to the kernel, the time and the driver. Clones belong to the same task.
#[derive(Clone)]
pub struct Task {
    /// The identity of the request.
    pub ctx: Arc<Ctx>,
    id: TaskId,
    state: Shared<State>,
}

/// The reply to a command that is on its way. Dropping this future discards the reply.
pub struct Asked {
    request_id: RequestId,
    state: Shared<State>,
}

/// Ready once a wake with the watch's number has arrived.
pub struct Watch {
    key: (u64, TaskId),
    state: Shared<State>,
}

/// Ready at a monotonic instant.
pub struct Sleep {
    key: (u64, u64),
    state: Shared<State>,
}

/// State with several holders. Between a session and its tasks the lock is never contended, and only provides `Send`.
#[derive(Debug, Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

/// Everything that the runner shares with its tasks.
struct State {
    now: Now,
    catalog: Arc<Catalog>,
    random: Random,
    limits: Limits,
    /// Numbers tasks, request ids and timers.
    last_number: u64,
    ready: BTreeSet<TaskId>,
    commands: VecDeque<Submission>,
    reads_in_waves: bool,
    waiting_reads: VecDeque<Submission>,
    wave: BTreeSet<RequestId>,
    asks: BTreeMap<RequestId, (TaskId, Option<Reply>)>,
    /// The unanswered commands of every [`InFlight`].
    in_flight: BTreeMap<RequestId, TaskId>,
    /// The replies that an [`InFlight`] has not taken yet, oldest first.
    arrived: VecDeque<(RequestId, Reply)>,
    /// Record bytes in the replies of `asks`.
    held_bytes: usize,
    /// [`Running::taken_bytes`] of the task that runs.
    taken_bytes: usize,
    watches: BTreeSet<(u64, TaskId)>,
    timers: BTreeMap<(u64, u64), TaskId>,
    driver_requests: VecDeque<(TaskId, DriverRequest)>,
    verdicts: BTreeMap<TaskId, DriverReply>,
    working_sets: BTreeMap<TaskId, Charge>,
}

impl<T> Tasks<T> {
    /// `seed` starts the generator behind [`Task::random`].
    pub fn new(seed: u64, now: Now) -> Tasks<T> {
        Tasks::with_catalog(seed, now, Arc::default())
    }

    /// Like [`Tasks::new`], but saves the allocations of an empty catalog. Suits a runner that serves one request.
    pub fn with_catalog(seed: u64, now: Now, catalog: Arc<Catalog>) -> Tasks<T> {
        let state = State {
            now,
            catalog,
            random: Random::new(seed),
            limits: Limits::default(),
            last_number: 0,
            ready: BTreeSet::new(),
            commands: VecDeque::new(),
            reads_in_waves: true,
            waiting_reads: VecDeque::new(),
            wave: BTreeSet::new(),
            asks: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            arrived: VecDeque::new(),
            held_bytes: 0,
            taken_bytes: 0,
            watches: BTreeSet::new(),
            timers: BTreeMap::new(),
            driver_requests: VecDeque::new(),
            verdicts: BTreeMap::new(),
            working_sets: BTreeMap::new(),
        };
        Tasks {
            state: Shared::new(state),
            running: Default::default(),
            taken_bytes: 0,
            leases: Default::default(),
            ended: None,
        }
    }

    /// A runner whose reads and polls leave at once, and not in waves. A service works for many users, and in a wave
    /// one user's slow read or long poll would delay all others. The service bounds its reads and returns its leases.
    pub fn for_service(seed: u64, now: Now) -> Tasks<T> {
        let tasks = Tasks::new(seed, now);
        tasks.state.lock().reads_in_waves = false;
        tasks
    }

    /// Adds a task that acts as `ctx`. The future first runs in the next [`Tasks::poll_done`].
    pub fn spawn<F>(&mut self, ctx: Arc<Ctx>, start: impl FnOnce(Task) -> F) -> TaskId
    where
        F: Future<Output = T> + Send + 'static,
    {
        // The compiler copies this function for each verb of each head, so the work is in two shared functions.
        let task = self.new_task(ctx);
        self.schedule(task.id, Box::pin(start(task)))
    }

    fn new_task(&self, ctx: Arc<Ctx>) -> Task {
        Task { ctx, id: TaskId(self.state.lock().next_number()), state: self.state.clone() }
    }

    fn schedule(&mut self, id: TaskId, future: Pin<Box<dyn Future<Output = T> + Send>>) -> TaskId {
        self.running.insert(id, Running { future, taken_bytes: 0 });
        self.state.lock().ready.insert(id);
        id
    }

    /// Submits a command outside any task, behind the commands of tasks. The runner discards the reply.
    pub fn tell(&mut self, shard: ShardId, ctx: Arc<Ctx>, command: Command) {
        let mut state = self.state.lock();
        let request_id = state.next_request_id();
        state.commands.push_back(Submission { shard, ctx, request_id, command });
    }

    /// Drops a task where the task waits. The task's commands still take effect, but its leases return.
    pub fn cancel(&mut self, task: TaskId) {
        self.taken_bytes -= self.running.remove(&task).map_or(0, |running| running.taken_bytes);
        self.state.lock().verdicts.remove(&task);
        self.state.lock().working_sets.remove(&task);
        let unsent = self.leases.take(task);
        self.give_back(unsent);
    }

    /// Takes the leases of the task that [`Tasks::poll_done`] has just returned. Keep them until the answer has left.
    pub fn take_unsent(&mut self) -> Unsent {
        self.ended.take().map(|task| self.leases.take(task)).unwrap_or_default()
    }

    /// Releases the leases of an answer that will never reach its client. The deliveries do not count.
    pub fn give_back(&mut self, unsent: Unsent) {
        self.leases.give_back(unsent);
    }

    /// The client is gone. Returns the commands that release every lease which the client has not got.
    pub fn handle_end(&mut self) -> Vec<Submission> {
        self.take_unsent();
        self.leases.give_all_back();
        std::mem::take(&mut self.leases.releases).into()
    }

    /// Shows tasks the time and the catalog, and fires due timers. Call this in every `handle_*` of the owner.
    pub fn observe(&mut self, now: Now, catalog: &Catalog) {
        let state = &mut *self.state.lock();
        state.now = now;
        if state.catalog.edition() != catalog.edition() || !Arc::ptr_eq(&state.catalog.access, &catalog.access) {
            state.catalog = Arc::new(catalog.clone());
        }
        while let Some(due) = state.timers.first_entry().filter(|timer| timer.key().0 <= now.mono_us) {
            state.ready.insert(due.remove());
        }
    }

    /// Passes a reply to its task. Ignores a request id that no task waits for.
    pub fn handle_reply(&mut self, request_id: RequestId, reply: Reply) {
        let state = &mut *self.state.lock();
        let ask = state.asks.get_mut(&request_id);
        self.leases.track_reply(request_id, ask.as_ref().map(|(task, _)| *task), &reply);
        if let Some((task, place)) = ask {
            state.held_bytes += record_bytes(&reply);
            *place = Some(reply);
            state.ready.insert(*task);
        } else if let Some(task) = state.in_flight.remove(&request_id) {
            state.arrived.push_back((request_id, reply));
            state.ready.insert(task);
        }
    }

    pub fn handle_limits(&mut self, limits: Limits) {
        self.state.lock().limits = limits;
    }

    /// Fires every watch on `number`.
    pub fn handle_wake(&mut self, number: u64) {
        self.state.lock().wake(number);
    }

    /// Fires the watch that one task has on `number`, if the task has that watch.
    pub fn wake_task(&mut self, task: TaskId, number: u64) {
        self.state.lock().wake_task(task, number);
    }

    /// Fires every watch below [`OWN_WATCH_MIN`]. A lost shard has forgotten its watches, so tasks must read again.
    pub fn wake_readers(&mut self) {
        let state = &mut *self.state.lock();
        let fired = state.watches.extract_if(..(OWN_WATCH_MIN, TaskId(0)), |_| true);
        state.ready.extend(fired.map(|(_, task)| task));
    }

    /// The time of the last [`Tasks::observe`].
    pub fn now(&self) -> Now {
        self.state.lock().now
    }

    /// The catalog of the last [`Tasks::observe`].
    pub fn catalog(&self) -> Arc<Catalog> {
        self.state.lock().catalog.clone()
    }

    pub fn is_in_cluster(&self) -> bool {
        self.state.lock().catalog.nodes().is_cluster()
    }

    /// Answers a request from [`Tasks::poll_driver_request`].
    pub fn handle_driver_reply(&mut self, task: TaskId, verdict: DriverReply) {
        if self.running.contains_key(&task) {
            let mut state = self.state.lock();
            state.verdicts.insert(task, verdict);
            state.ready.insert(task);
        }
    }

    /// Runs ready tasks until one task ends. `None` means that every task waits.
    pub fn poll_done(&mut self) -> Option<(TaskId, T)> {
        loop {
            let mut state = self.state.lock();
            let task = state.ready.pop_first()?;
            let Some(running) = self.running.get_mut(&task) else { continue };
            state.taken_bytes = running.taken_bytes;
            self.taken_bytes -= running.taken_bytes;
            drop(state);
            if let Poll::Ready(outcome) = running.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                self.running.remove(&task);
                self.state.lock().working_sets.remove(&task);
                // An owner that does not ask for the leases has taken over their care.
                self.take_unsent();
                self.ended = Some(task);
                return Some((task, outcome));
            }
            running.taken_bytes = self.state.lock().taken_bytes;
            self.taken_bytes += running.taken_bytes;
        }
    }

    /// Returns the next command. Commands leave in the order of their submission, but reads wait for their wave.
    pub fn poll_command(&mut self) -> Option<Submission> {
        if let Some(release) = self.leases.releases.pop_front() {
            return Some(release);
        }
        let state = &mut *self.state.lock();
        if state.wave.is_empty() {
            while state.wave.len() < WAVE_READS_MAX
                && let Some(read) = state.waiting_reads.pop_front()
            {
                if state.asks.contains_key(&read.request_id) {
                    if let Command::Acquire(acquire) = &read.command {
                        self.leases.track_poll(read.request_id, read.shard, &read.ctx, acquire);
                    }
                    state.wave.insert(read.request_id);
                    state.commands.push_back(read);
                }
            }
        }
        state.commands.pop_front()
    }

    /// Returns the next request for the driver, and the task that waits for the verdict.
    pub fn poll_driver_request(&mut self) -> Option<(TaskId, DriverRequest)> {
        self.state.lock().driver_requests.pop_front()
    }

    /// The monotonic instant of the earliest timer, in microseconds.
    pub fn poll_timeout(&self) -> Option<u64> {
        self.state.lock().timers.first_key_value().map(|((due_us, _), _)| *due_us)
    }

    /// Bytes of records that wait for their task, or that a waiting task works with.
    pub fn held_bytes(&self) -> usize {
        self.state.lock().held_bytes + WORKING_COPIES * self.taken_bytes
    }

    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// Frees about 3 KB of empty queues before a long wait. The next commands allocate them again.
    pub fn shrink(&mut self) {
        let state = &mut *self.state.lock();
        state.commands.shrink_to_fit();
        state.waiting_reads.shrink_to_fit();
        state.driver_requests.shrink_to_fit();
        if state.verdicts.is_empty() {
            state.verdicts = BTreeMap::new();
        }
    }
}

impl Task {
    pub fn id(&self) -> TaskId {
        self.id
    }

    pub fn now(&self) -> Now {
        self.state.lock().now
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.state.lock().catalog.clone()
    }

    pub fn random(&self) -> [u8; 16] {
        self.state.lock().random.bytes()
    }

    /// The shard with the namespace's topic names and coordinators.
    pub fn home_shard(&self) -> ShardId {
        self.state.lock().catalog.home_shard(self.ctx.namespace)
    }

    /// The same task under another identity.
    pub fn acting_as(&self, ctx: Arc<Ctx>) -> Task {
        Task { ctx, ..self.clone() }
    }

    /// The same task without permission checks, for objects that the head keeps on a client's behalf.
    pub fn as_system(&self) -> Task {
        // Unchecked: each caller gives its own reason.
        self.acting_as(Arc::new(self.ctx.as_system()))
    }

    /// The same task with the user's present rights, for use after a long wait. `None` if the user lost all access.
    pub fn renewed(&self) -> Option<Task> {
        login::renew(&self.ctx, &self.catalog().access).ok().map(|ctx| self.acting_as(ctx))
    }

    /// Submits a command at once, so a task can have several commands in flight.
    pub fn ask(&self, shard: ShardId, command: Command) -> Asked {
        let mut state = self.state.lock();
        let request_id = state.next_request_id();
        state.asks.insert(request_id, (self.id, None));
        let waits = is_read(&command) && state.reads_in_waves;
        let queue = if waits { &mut state.waiting_reads } else { &mut state.commands };
        queue.push_back(Submission { shard, ctx: self.ctx.clone(), request_id, command });
        Asked { request_id, state: self.state.clone() }
    }

    /// Submits a command and discards any reply.
    pub fn tell(&self, shard: ShardId, command: Command) {
        drop(self.ask(shard, command));
    }

    /// Starts to listen for a wake. Call this before the read that sets the watch, or the wake may pass unseen.
    pub fn watch(&self, number: u64) -> Watch {
        self.state.lock().watches.insert((number, self.id));
        Watch { key: (number, self.id), state: self.state.clone() }
    }

    /// Fires the watches that this runner's tasks have on `number`.
    pub fn wake(&self, number: u64) {
        self.state.lock().wake(number);
    }

    /// Like [`Tasks::wake_task`], for another task of this runner.
    pub fn wake_task(&self, task: TaskId, number: u64) {
        self.state.lock().wake_task(task, number);
    }

    /// Waits for a wake on `number`, but at most until the monotonic instant `due_us`. `None` sets no timer.
    pub async fn wait_for_wake(&self, number: u64, due_us: Option<u64>) {
        match due_us {
            Some(due_us) => _ = self.until(due_us, self.watch(number)).await,
            None => self.watch(number).await,
        }
    }

    /// Lowers the size of an answer to the client's quota, so that the next poll's delay stays short.
    pub fn answer_bytes_max(&self, usual_bytes: u32) -> u32 {
        self.state.lock().limits.answer_bytes_max.map_or(usual_bytes, |bytes| bytes.min(usual_bytes))
    }

    /// A number that this runner has not used before.
    pub fn unique_number(&self) -> u64 {
        self.state.lock().next_number()
    }

    /// Starts a timer. `due_us` is a monotonic instant in microseconds.
    pub fn sleep_until(&self, due_us: u64) -> Sleep {
        let mut state = self.state.lock();
        let key = (due_us, state.next_number());
        state.timers.insert(key, self.id);
        Sleep { key, state: self.state.clone() }
    }

    /// Waits for `future`. `None` means that the deadline came first.
    pub async fn until<F: Future>(&self, due_us: u64, future: F) -> Option<F::Output> {
        unless(self.sleep_until(due_us), pin!(future)).await
    }

    /// Asks the driver. A task has at most one request open.
    pub async fn ask_driver(&self, driver_request: DriverRequest) -> DriverReply {
        self.state.lock().driver_requests.push_back((self.id, driver_request));
        poll_fn(|_| self.state.lock().verdicts.remove(&self.id).map_or(Poll::Pending, Poll::Ready)).await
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
    pub fn new(value: T) -> Shared<T> {
        Shared(Arc::new(Mutex::new(value)))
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

impl State {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn next_request_id(&mut self) -> RequestId {
        RequestId(REQUEST_ID_MIN + self.next_number())
    }

    fn wake(&mut self, number: u64) {
        let fired = self.watches.extract_if((number, TaskId(0))..=(number, TaskId(u64::MAX)), |_| true);
        self.ready.extend(fired.map(|(_, task)| task));
    }

    fn wake_task(&mut self, task: TaskId, number: u64) {
        if self.watches.remove(&(number, task)) {
            self.ready.insert(task);
        }
    }

    fn end_ask(&mut self, request_id: RequestId) -> Option<Reply> {
        self.wave.remove(&request_id);
        self.asks.remove(&request_id)?.1.inspect(|reply| self.held_bytes -= record_bytes(reply))
    }
}

fn is_read(command: &Command) -> bool {
    command.fetch_bytes_max().is_some() || matches!(command, Command::Find(_))
}

fn record_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Read(Ok(read)) => read.bytes,
        Reply::Found(Ok(found)) => found.records.iter().map(|stored| stored.record.len()).sum(),
        Reply::Acquired(Ok(acquired)) => acquired.sizes().sum(),
        _ => 0,
    }
}

impl Future for Asked {
    type Output = Reply;

    fn poll(self: Pin<&mut Asked>, _: &mut Context<'_>) -> Poll<Reply> {
        let mut state = self.state.lock();
        let has_arrived = matches!(state.asks.get(&self.request_id), Some((_, Some(_))));
        let Some(reply) = has_arrived.then(|| state.end_ask(self.request_id)).flatten() else { return Poll::Pending };
        match reply {
            Reply::Found(_) => state.taken_bytes += record_bytes(&reply),
            Reply::Read(_) | Reply::Acquired(_) => state.taken_bytes = record_bytes(&reply),
            _ => {}
        }
        Poll::Ready(reply)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.state.lock().end_ask(self.request_id);
    }
}

impl Watch {
    fn has_fired(&self) -> bool {
        !self.state.lock().watches.contains(&self.key)
    }
}

impl Future for Watch {
    type Output = ();

    fn poll(self: Pin<&mut Watch>, _: &mut Context<'_>) -> Poll<()> {
        if self.has_fired() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.state.lock().watches.remove(&self.key);
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Sleep>, _: &mut Context<'_>) -> Poll<()> {
        if self.state.lock().now.mono_us < self.key.0 { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.state.lock().timers.remove(&self.key);
    }
}

#[cfg(test)]
mod tests;
