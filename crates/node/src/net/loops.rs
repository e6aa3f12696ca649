// SPDX-License-Identifier: Apache-2.0
//! The socket threads. Each thread runs its own event loop over the connections assigned to it.
//!
//! Owns: the assignment of connections to loops, migration, cross-thread wakeups.
//! Must not know: the work of a connection.
//!
//! A work-stealing pool wakes a second thread for most messages and runs each recipient immediately, so a hundred
//! messages need a hundred writes. Here one thread runs all ready tasks in turn, so messages from several producers
//! reach a consumer in one write.
//!
//! - Connections share one loop while its thread keeps up, so their traffic needs no cross-thread wakeup. An overloaded
//!   loop migrates some connections to the idlest loop. Lightly loaded loops merge again (`plan`).
//! - Wakeups from other threads are batched, because one WAL fsync can complete two hundred requests. A loop is
//!   signalled at most once, and only while parked.

use crate::net::busy_poll::BusyPoll;
use crate::net::long_steps::LongSteps;
use crate::net::round;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;

/// Interval between rebalancing rounds.
const REBALANCE_INTERVAL: Duration = Duration::from_millis(100);
/// A loop sheds connections if its utilization exceeds this value and its mean time between parks exceeds
/// `ROUND_US_MAX`.
const BUSY_PERMILLE_MAX: u64 = 800;
/// Eight request-reply clients saturate a loop with rounds of 0.1 ms, yet run slower on two loops.
const ROUND_US_MAX: u64 = 500;
/// Two loops merge if their combined utilization is below this value.
const CALM_PERMILLE_MAX: u64 = 400;
/// A smaller difference between two loops is noise: a client or the WAL thread has had one loop's processor.
const DIFFERENCE_PERMILLE_MIN: usize = 250;
/// Connections move between two working loops only after this many plans in a row have asked for a move.
const PLANS_MIN: u32 = 5;

thread_local! {
    static HERE: Cell<LoopId> = const { Cell::new(LoopId::NONE) };
}

/// Identifies an event loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoopId(usize);

impl LoopId {
    /// Marks a thread that runs no event loop.
    pub const NONE: LoopId = LoopId(usize::MAX);

    /// The calling thread's loop.
    pub fn here() -> LoopId {
        HERE.get()
    }
}

/// A waiting task and its loop.
#[derive(Debug)]
pub struct Sleeper {
    pub place: LoopId,
    pub waker: Waker,
}

/// Wakeups that other threads have queued for one loop.
#[derive(Debug, Default)]
struct RemoteWakeups {
    /// At most one entry per connection, because `mailbox.rs` hands out each waker once.
    waiting: Mutex<VecDeque<Waker>>,
    /// The loop is parked or about to park; only then is a signal worth a system call. A running loop checks the queue
    /// before each connection and before parking.
    is_asleep: AtomicBool,
    is_called: AtomicBool,
    bell: Notify,
    busy_poll: BusyPoll,
}

impl RemoteWakeups {
    fn call(&self, wakers: impl Iterator<Item = Waker>) {
        self.waiting.lock().extend(wakers);
        self.is_called.store(true, Ordering::Release);
        if self.is_asleep.swap(false, Ordering::AcqRel) {
            self.bell.notify_one();
        }
    }

    fn answer(&self) {
        if self.is_called.load(Ordering::Acquire) && self.is_called.swap(false, Ordering::AcqRel) {
            loop {
                // Release the lock before waking.
                let next = self.waiting.lock().pop_front();
                let Some(waker) = next else { return };
                waker.wake();
            }
        }
    }

    /// Makes later callers signal the loop. Wakes tasks that are already queued, which cancels the park.
    fn fall_asleep(&self) {
        round::pause();
        if self.busy_poll.goes_on(|| (Instant::now(), Handle::current().metrics().worker_total_busy_duration(0))) {
            // The bell cancels the park, so the runtime only looks at its sockets. Callers need no signal meanwhile.
            return self.bell.notify_one();
        }
        // Callers also swap this flag, so at least one side sees the other.
        self.is_asleep.swap(true, Ordering::AcqRel);
        self.answer();
    }

    fn wake_up(&self) {
        self.is_asleep.store(false, Ordering::Release);
    }

    async fn attend(&self) {
        loop {
            self.bell.notified().await;
            self.answer();
        }
    }
}

#[derive(Debug)]
struct Loop {
    handle: Handle,
    calls: Arc<RemoteWakeups>,
    /// Connections that ran since the last rebalancing round.
    active_count: AtomicUsize,
    /// Connections that still have to migrate.
    leaving_count: AtomicUsize,
    long_steps: LongSteps,
    receivers: super::fanout::Receivers,
}

impl Loop {
    fn busy_time(&self) -> Duration {
        let polled = self.calls.busy_poll.rests().time;
        self.handle.metrics().worker_total_busy_duration(0).saturating_sub(polled)
    }

    /// Measures the load since `before` (total busy time and park count), and updates `before`.
    fn load(&self, before: &mut (Duration, u64), passed_us: u64) -> Load {
        let now = (self.busy_time(), self.handle.metrics().worker_park_count(0) + self.calls.busy_poll.rests().count);
        let (busy, rests) = std::mem::replace(before, now);
        let busy_us = now.0.saturating_sub(busy).as_micros() as u64;
        Load {
            busy_permille: busy_us * 1_000 / passed_us,
            round_us: busy_us / (now.1 - rests).max(1),
            active_count: self.active_count.swap(0, Ordering::Relaxed),
        }
    }
}

/// All event loops and their rebalancing state.
#[derive(Debug, Default)]
pub struct Loops {
    all: Vec<Arc<Loop>>,
    /// Number of the current rebalancing round. A connection counts once per round.
    rebalancing: AtomicUsize,
    /// The loop that receives new and migrating connections.
    open: AtomicUsize,
}

/// A loop's load since the last rebalancing round.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    busy_permille: u64,
    /// Mean busy time between parks. A message waits half of this time on average.
    round_us: u64,
    active_count: usize,
}

/// A planned migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Move {
    from: usize,
    to: usize,
    count: usize,
}

/// Decides whether to split or merge loops.
fn plan(loads: &[Load]) -> Option<Move> {
    let active = || loads.iter().enumerate().filter(|(_, load)| load.active_count > 0);
    let is_slow = |load: &Load| load.busy_permille > BUSY_PERMILLE_MAX && load.round_us > ROUND_US_MAX;
    let slow = active().filter(|(_, load)| load.active_count > 1 && is_slow(load));
    if let Some((from, most)) = slow.max_by_key(|(_, load)| load.busy_permille) {
        let (to, least) = loads.iter().enumerate().min_by_key(|(_, load)| load.busy_permille)?;
        // Move half of the difference, assuming that all connections cost the same.
        let differ_permille = (most.busy_permille - least.busy_permille) as usize;
        let count = most.active_count * differ_permille / (2 * most.busy_permille as usize);
        return (count > 0 && differ_permille >= DIFFERENCE_PERMILLE_MIN).then_some(Move { from, to, count });
    }
    let (from, least) = active().min_by_key(|(_, load)| load.busy_permille)?;
    let (to, next) = active().filter(|(number, _)| *number != from).min_by_key(|(_, load)| load.busy_permille)?;
    let is_calm = least.busy_permille + next.busy_permille < CALM_PERMILLE_MAX;
    is_calm.then_some(Move { from, to, count: usize::MAX })
}

/// Holds a move back until its cause has lasted. An idle loop takes connections at once.
fn damp(loads: &[Load], plan_count: &mut u32) -> Option<Move> {
    let planned = plan(loads);
    *plan_count = if planned.is_some() { *plan_count + 1 } else { 0 };
    planned.filter(|it| *plan_count >= PLANS_MIN || loads[it.to].active_count == 0).inspect(|_| *plan_count = 0)
}

impl Loops {
    /// Starts the threads, which run until the process exits.
    ///
    /// # Errors
    /// A thread or runtime cannot be created.
    pub fn start(count: usize) -> io::Result<Loops> {
        let mut loops = Loops::default();
        for number in 0..count {
            let calls = Arc::new(RemoteWakeups::default());
            let before = calls.clone();
            let after = calls.clone();
            let mut builder = Builder::new_current_thread();
            builder.on_thread_park(move || before.fall_asleep()).on_thread_unpark(move || after.wake_up());
            let runtime = builder.enable_all().build()?;
            let own = Arc::new(Loop {
                handle: runtime.handle().clone(),
                calls: calls.clone(),
                active_count: AtomicUsize::new(0),
                leaving_count: AtomicUsize::new(0),
                long_steps: LongSteps::default(),
                receivers: Default::default(),
            });
            let served = own.clone();
            runtime.spawn(async move { served.receivers.serve().await });
            loops.all.push(own.clone());
            std::thread::Builder::new().name("polylog-socket".to_owned()).spawn(move || {
                HERE.set(LoopId(number));
                round::pause();
                runtime.block_on(own.calls.attend());
            })?;
        }
        Ok(loops)
    }

    /// Pins each loop to a processor, and lets the loop poll for `time` before each sleep. Zero changes nothing.
    #[must_use]
    pub fn with_busy_poll(self, time: Duration) -> Loops {
        for (number, own) in self.all.iter().enumerate().filter(|_| !time.is_zero()) {
            let calls = own.calls.clone();
            own.handle.spawn(async move { calls.busy_poll.start(number, time) });
        }
        self
    }

    /// Spawns a connection on the loop that currently receives connections.
    pub fn carry(&self, connection: impl Future<Output = ()> + Send + 'static) {
        if let Some(own) = self.all.get(self.open.load(Ordering::Relaxed)) {
            own.handle.spawn(connection);
        }
    }

    /// Runs the wakeups queued for this loop. Every running connection calls this method, because a busy loop never
    /// parks.
    pub fn run_remote_wakeups(&self) {
        if let Some(own) = self.all.get(LoopId::here().0) {
            own.calls.busy_poll.track_work();
            own.calls.answer();
        }
    }

    /// The receivers of a fan-out that wait on this loop.
    pub fn receivers(&self, place: LoopId) -> Option<&super::fanout::Receivers> {
        self.all.get(place.0).map(|own| &own.receivers)
    }

    /// True if receivers of a fan-out wait on any loop.
    pub fn has_waiting_receivers(&self) -> bool {
        self.all.iter().any(|own| !own.receivers.is_empty())
    }

    /// The long steps of the calling thread's loop.
    pub fn long_steps(&self) -> Option<&LongSteps> {
        self.all.get(LoopId::here().0).map(|own| &own.long_steps)
    }

    /// Counts a running connection as active and returns whether it must migrate. `seen` stores the connection's last
    /// round, initially 0.
    pub fn should_migrate(&self, seen: &mut usize) -> bool {
        let now = self.rebalancing.load(Ordering::Relaxed);
        if std::mem::replace(seen, now) == now {
            return false;
        }
        let Some(own) = self.all.get(LoopId::here().0) else { return false };
        own.active_count.fetch_add(1, Ordering::Relaxed);
        let less = |count: usize| count.checked_sub(1);
        own.leaving_count.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// The mean time that a loop has worked since the start.
    pub fn busy_time(&self) -> Duration {
        let sum: Duration = self.all.iter().map(|own| own.busy_time()).sum();
        sum / self.all.len().max(1) as u32
    }

    /// Rebalances the loops periodically. Never returns.
    pub async fn balance(&self) {
        let mut before = vec![(Duration::ZERO, 0); self.all.len()];
        let mut since = Instant::now();
        let mut plan_count = 0;
        loop {
            tokio::time::sleep(REBALANCE_INTERVAL).await;
            let passed_us = std::mem::replace(&mut since, Instant::now()).elapsed().as_micros().max(1) as u64;
            let loads: Vec<Load> =
                self.all.iter().zip(&mut before).map(|(own, before)| own.load(before, passed_us)).collect();
            self.ask(damp(&loads, &mut plan_count));
        }
    }

    /// Publishes a plan and cancels pending migrations. Connections see the plan when they next run.
    fn ask(&self, planned: Option<Move>) {
        self.all.iter().for_each(|own| own.leaving_count.store(0, Ordering::Relaxed));
        if let Some(Move { from, to, count }) = planned {
            self.open.store(to, Ordering::Relaxed);
            self.all[from].leaving_count.store(count, Ordering::Relaxed);
        }
        self.rebalancing.fetch_add(1, Ordering::Relaxed);
    }

    /// Wakes tasks on any loop. Each loop gets all its tasks at once, with at most one signal.
    pub fn wake(&self, mut sleepers: Vec<Sleeper>) {
        sleepers.sort_by_key(|sleeper| sleeper.place.0);
        let mut sleepers = sleepers.into_iter().peekable();
        while let Some(place) = sleepers.peek().map(|sleeper| sleeper.place) {
            let wakers = std::iter::from_fn(|| sleepers.next_if(|it| it.place == place)).map(|it| it.waker);
            match self.all.get(place.0) {
                Some(own) if place != LoopId::here() => own.calls.call(wakers),
                _ => wakers.for_each(Waker::wake),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::connection_limits::Counts;
    use crate::net::accept::{self, Shared};
    use crate::net::admission::Admission;
    use crate::net::listener::Bound;
    use crate::net::request_memory::RequestMemory;
    use crate::settings::Listener;
    use crate::shards::mailbox::tests::{Rig, rig_with};
    use contract::memory::Budget;
    use contract::{Head, NodeInfo};
    use head_kafka::Kafka;
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use tokio::sync::{Semaphore, watch};

    #[test]
    fn a_migrated_connection_keeps_responding() {
        let Rig { runtime, node } = rig_with(Loops::start(2).unwrap());
        let _entered = runtime.enter();
        let bind = "127.0.0.1:0".parse().unwrap();
        let listener = Listener {
            protocol: "kafka",
            name: String::new(),
            bind,
            advertise: None,
            named_port: None,
            is_wanted: true,
            tls: None,
            login: Default::default(),
            proxies: Default::default(),
        };
        let listener = Bound::bind(Kafka::PROTOCOL, &listener).unwrap();
        let mut client = TcpStream::connect(listener.endpoint.address).unwrap();
        let shared = Shared {
            node: node.clone(),
            admission: Admission::new(Counts { total: 9, of_address: 9 }),
            sessions: Budget::new("test", usize::MAX),
            memory: RequestMemory::new(1 << 20, node.metrics.clone()),
            info: NodeInfo::default(),
            lingering: Semaphore::new(1),
            stop: watch::Sender::new(false),
        };
        accept::spawn(&Kafka(Arc::default()), vec![listener], &Arc::new(shared));
        let mut ask = |correlation: u8| {
            // ApiVersions v0 with a null client id.
            client.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, correlation, 0xff, 0xff]).unwrap();
            let mut length = [0; 4];
            client.read_exact(&mut length).unwrap();
            let mut answer = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut answer).unwrap();
            assert_eq!(answer[..4], [0, 0, 0, correlation]);
        };
        let active = |place: usize| node.loops.all[place].active_count.load(Ordering::Relaxed);
        ask(1);
        for (from, to) in [(0, 1), (1, 0)] {
            let before = active(to);
            node.loops.ask(Some(Move { from, to, count: 1 }));
            ask(2);
            node.loops.ask(None);
            ask(3);
            assert_eq!(active(to), before + 1, "the connection has migrated");
        }
    }

    #[test]
    fn a_polling_loop_hears_other_threads_without_a_signal() {
        let loops = Arc::new(Loops::start(1).unwrap().with_busy_poll(Duration::from_millis(100)));
        let own = loops.clone();
        let (sender, wakers) = std::sync::mpsc::channel();
        loops.carry(std::future::poll_fn(move |context| {
            own.run_remote_wakeups();
            sender.send(context.waker().clone()).map_or(std::task::Poll::Ready(()), |()| std::task::Poll::Pending)
        }));
        let next = || wakers.recv_timeout(Duration::from_secs(30)).unwrap();
        (0..20).for_each(|_| loops.wake(vec![Sleeper { place: LoopId(0), waker: next() }]));
        next();
        assert!(loops.all[0].calls.busy_poll.rests().count > 0);
    }

    fn load(busy_permille: u64, round_us: u64, active_count: usize) -> Load {
        Load { busy_permille, round_us, active_count }
    }

    #[test]
    fn an_overloaded_loop_sheds_connections() {
        let idle = Load::default();
        assert_eq!(plan(&[load(950, 90, 8), idle]), None, "the loop is busy, but its rounds are short");
        assert_eq!(plan(&[load(950, 2_000, 1), idle]), None, "a single connection cannot be split");
        assert_eq!(plan(&[load(500, 2_000, 100), idle]), None, "the loop is cooling down");
        assert_eq!(plan(&[load(1_000, 2_000, 100), idle]), Some(Move { from: 0, to: 1, count: 50 }));
        assert_eq!(plan(&[load(600, 100, 9), load(1_000, 900, 100)]), Some(Move { from: 1, to: 0, count: 20 }));
        assert_eq!(plan(&[load(1_000, 900, 50), load(1_000, 900, 50)]), None, "the loads are equal");
    }

    #[test]
    fn connections_stay_through_noise_and_short_lulls() {
        assert_eq!(plan(&[load(990, 900, 100), load(800, 900, 100)]), None);
        let uneven = [load(990, 900, 100), load(500, 900, 100)];
        let even = [load(900, 900, 100); 2];
        let calm = [load(90, 10, 100); 2];
        let mut plan_count = 0;
        let mut moves = |loads: &[Load], count| (0..count).filter_map(|_| damp(loads, &mut plan_count)).count();
        assert_eq!([moves(&uneven, 4), moves(&even, 1), moves(&calm, 4), moves(&even, 1)], [0; 4]);
        assert_eq!([moves(&uneven, 10), moves(&calm, 5)], [2, 1]);
        assert_eq!(moves(&[load(990, 900, 100), Load::default()], 1), 1, "an idle loop helps at once");
    }

    #[test]
    fn lightly_loaded_loops_merge() {
        let all = usize::MAX;
        assert_eq!(plan(&[load(90, 10, 5), load(300, 10, 5)]), Some(Move { from: 0, to: 1, count: all }));
        assert_eq!(
            plan(&[load(90, 10, 5), Load::default(), load(70, 9, 1)]),
            Some(Move { from: 2, to: 0, count: all })
        );
        assert_eq!(plan(&[load(200, 10, 5), load(250, 10, 5)]), None, "the combined load is too high");
        assert_eq!(plan(&[load(90, 10, 5), Load::default()]), None);
        assert_eq!(plan(&[]), None);
    }
}
