// SPDX-License-Identifier: Apache-2.0
//! The memory for requests and responses, shared by all connections (`memory.request_bytes_max`).
//!
//! Owns: the decision how much a connection may read, and the waiters.
//! Must not know: the content of the bytes.
//!
//! The bytes count against the connection's owner, as in [`contract::memory`]. At its owner's bound a connection stops
//! reading; nothing is rejected. Three rules keep requests moving:
//! - A connection that holds little may read a little, so large requests cannot starve small requests.
//! - One connection at a time is *privileged*, and finishes its request outside the budget. Half-read requests
//!   therefore cannot deadlock, and a request may exceed the budget. The owner who holds least goes first.
//! - Unauthenticated clients, who have not logged in, have a small budget and a privilege of their own.
//!
//! Responses and inflated bodies can overdraw the budget. The rules for reading then also apply to parsing.
//! `connection.rs` closes a slow client whose memory [others want](Share::is_wanted).
//!
//! Invariant: while a connection waits, another connection is privileged. Every wait therefore ends.

use contract::memory::{Budget, Charge, ClientMemory, Exhausted, Owner, Size};
use model::limits::PAGE_BYTES;
use ops::Metrics;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

pub const SETTING: &str = "memory.request_bytes_max";
/// A connection below this size holds little.
pub const STEP_BYTES: usize = 32 * 1024;
/// The size of a read near the bound, which limits the bytes that arrive behind the end of a request.
const SMALL_READ_BYTES: usize = 16 * 1024;
/// An unauthenticated client pays for this much from the memory for sessions, and never waits for it.
/// Every ordinary login fits.
const LOGIN_BYTES: usize = 16 * 1024;

/// The shared budget.
#[derive(Debug)]
pub struct RequestMemory {
    users: Pool,
    unauthenticated_clients: Pool,
    metrics: Arc<Metrics>,
}

/// One connection's part of the budget.
#[derive(Debug)]
pub struct Share {
    memory: Arc<RequestMemory>,
    /// Pays for [`LOGIN_BYTES`]. The owner of this charge is the owner of the share.
    login: Charge,
    live_bytes: usize,
    /// `None` until the connection holds a page or meets a bound, which most devices never do.
    member: Option<Box<Member>>,
}

/// The bytes that one connection holds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Held {
    pub input_bytes: usize,
    /// The memory that the input keeps allocated beyond its own size.
    pub spare_bytes: usize,
    pub output_bytes: usize,
}

#[derive(Debug)]
struct Pool {
    budget: Budget,
    has_waiters: AtomicBool,
    /// Memory that could not wait has filled the room that the shares keep free for modest owners.
    has_overdraft: AtomicBool,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    last_request_id: u64,
    /// The request id of the connection that has the privilege, or that is being woken to take the privilege.
    privileged: Option<u64>,
    /// No queue is empty.
    queues: BTreeMap<(Owner, Size), Queue>,
}

#[derive(Debug)]
struct Queue {
    /// Any client of the queue's owner.
    memory: ClientMemory,
    wakers: BTreeMap<u64, Waker>,
}

#[derive(Debug)]
struct Member {
    charge: Charge,
    /// Input and output bytes last reported to the metrics.
    told: (u64, u64),
    /// Orders the waiters. The connection keeps its request id until the connection may read.
    request_id: Option<u64>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    Waiting(Size),
    /// The connection held `from_bytes` when the connection got the privilege.
    Privileged {
        from_bytes: usize,
    },
}

impl RequestMemory {
    /// Creates a budget of `bytes_max` for users, and an eighth more for unauthenticated clients.
    pub fn new(bytes_max: u64, metrics: Arc<Metrics>) -> Arc<RequestMemory> {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let pool = |bytes_max| Pool {
            budget: Budget::new(SETTING, bytes_max),
            has_waiters: AtomicBool::new(false),
            has_overdraft: AtomicBool::new(false),
            waiting: Mutex::default(),
        };
        Arc::new(RequestMemory { users: pool(bytes_max), unauthenticated_clients: pool(bytes_max / 8), metrics })
    }

    /// Creates an empty share, which follows the owner of the connection's memory for sessions.
    pub fn share(self: &Arc<RequestMemory>, client: &ClientMemory) -> Share {
        Share { memory: self.clone(), login: client.charge(), live_bytes: 0, member: None }
    }

    fn pool(&self, client: &ClientMemory) -> &Pool {
        if client.is_unauthenticated() { &self.unauthenticated_clients } else { &self.users }
    }
}

impl Share {
    /// Sets the connection's usage, and takes the connection out of the waiters until its next [`Share::may_read`].
    ///
    /// # Errors
    /// The connection is an unauthenticated client's, and the memory for sessions has no room for its first bytes.
    /// Or its login adds a large request to an owner who has overdrawn the budget too far.
    pub fn set(&mut self, held: Held) -> Result<(), Exhausted> {
        let is_unauthenticated = self.login.memory().is_unauthenticated();
        let has_logged_in = self
            .member
            .as_ref()
            .is_some_and(|member| member.charge.memory().is_unauthenticated() != is_unauthenticated);
        if has_logged_in {
            self.leave();
        }
        let live_bytes = held.input_bytes + held.output_bytes;
        let has_grown = live_bytes > std::mem::replace(&mut self.live_bytes, live_bytes);
        let bytes = (live_bytes + held.spare_bytes) / PAGE_BYTES * PAGE_BYTES;
        let login_bytes = if is_unauthenticated { bytes.min(LOGIN_BYTES) } else { 0 };
        if bytes > login_bytes || self.member.is_some() {
            let (memory, member) = self.member();
            let pool = memory.pool(member.charge.memory());
            member.tell(&memory.metrics, held);
            let keeps_privilege = matches!(member.state, State::Privileged { from_bytes }
                if (has_grown || live_bytes > from_bytes.max(SMALL_READ_BYTES))
                    && !member.charge.memory().has_capacity(Size::Large, bytes + SMALL_READ_BYTES));
            if !keeps_privilege {
                pool.settle(member, bytes - login_bytes);
            }
        }
        // A signed request is read before its user is known, so no share has limited what the login brings along.
        if has_logged_in && bytes >= STEP_BYTES && self.is_excessive() {
            let outcome = "closed: the user's running requests exceed its share of the memory";
            self.login.memory().refused("its connection", SETTING, outcome);
            return Err(Exhausted);
        }
        self.login.try_resize(login_bytes)
    }

    /// Returns how many bytes the connection may read. After 0, the task is woken when the connection may try again.
    pub fn may_read(&mut self, context: &Context<'_>) -> usize {
        let client = self.login.memory();
        let live_bytes = self.live_bytes;
        let budget = &self.memory.pool(client).budget;
        if self.member.as_ref().is_none_or(|member| member.state == State::Reading) {
            if budget.used_bytes() < budget.bytes_max() / 2 {
                return usize::MAX;
            } else if client.is_unauthenticated() && live_bytes < LOGIN_BYTES {
                return LOGIN_BYTES - live_bytes;
            }
        }
        let (memory, member) = self.member();
        memory.pool(member.charge.memory()).admit(member, live_bytes, context.waker(), &memory.metrics)
    }

    /// True if users together hold more than the budget. Reading alone never causes that state.
    #[inline]
    pub fn is_overdrawn(&self) -> bool {
        let budget = &self.memory.users.budget;
        budget.used_bytes() > budget.bytes_max()
    }

    /// Whether the connection may work on requests that it has read, although the budget is overdrawn.
    /// After `false`, wait for [`Share::may_read`]. An unauthenticated client's requests do not expand.
    pub fn may_expand(&mut self) -> bool {
        if self.is_privileged() || self.login.memory().is_unauthenticated() {
            return true;
        }
        let (memory, member) = self.member();
        memory.users.available_bytes(&member.charge) > 0
    }

    /// True if the connection must give up its responses, because its owner has overdrawn the budget too far.
    ///
    /// Requests that wait for a shard become responses whatever the budget says, so waiting alone is no bound.
    pub fn is_excessive(&self) -> bool {
        let Some(member) = self.member.as_ref().filter(|_| self.is_overdrawn()) else { return false };
        let budget = &self.memory.users.budget;
        let own_bytes = member.charge.bytes();
        budget.used_bytes().saturating_sub(own_bytes) / 2 > budget.bytes_max()
            && member.charge.memory().owner_bytes() - own_bytes > budget.bytes_max() / 2
    }

    /// The size of the connection's requests and responses.
    pub fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    pub fn is_privileged(&self) -> bool {
        self.member.as_ref().is_some_and(|member| matches!(member.state, State::Privileged { .. }))
    }

    /// Whether the connection holds enough to deserve an eviction.
    pub fn holds(&self) -> bool {
        self.live_bytes >= STEP_BYTES || self.is_privileged()
    }

    /// Whether a connection waits that has a claim on this memory. An owner has no claim on an owner who holds less.
    pub fn is_wanted(&self) -> bool {
        let Some(member) = self.member.as_ref().filter(|_| self.holds()) else { return false };
        let own = member.charge.memory();
        let own_bytes = if self.is_privileged() { usize::MAX } else { own.owner_bytes() };
        self.memory.pool(own).waiting.lock().queues.values().any(|queue| queue.memory.owner_bytes() <= own_bytes)
    }

    fn member(&mut self) -> (&RequestMemory, &mut Member) {
        let member = self.member.get_or_insert_with(|| {
            let client = self.login.memory();
            let charge = self.memory.pool(client).budget.open_like(client).charge();
            Box::new(Member { charge, told: (0, 0), request_id: None, state: State::Reading })
        });
        (&self.memory, member)
    }

    fn leave(&mut self) {
        if let Some(mut member) = self.member.take() {
            member.tell(&self.memory.metrics, Held::default());
            self.memory.pool(member.charge.memory()).settle(&mut member, 0);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Member {
    /// Updates the gauges, in steps of `STEP_BYTES`.
    fn tell(&mut self, metrics: &Metrics, held: Held) {
        let step = |bytes: usize| (bytes / STEP_BYTES * STEP_BYTES) as u64;
        let now = (step(held.input_bytes), step(held.output_bytes));
        if self.told != now {
            metrics.input.change(self.told.0, now.0);
            metrics.output.change(self.told.1, now.1);
            self.told = now;
        }
    }
}

impl Pool {
    /// The bytes that a connection may read without the privilege.
    fn available_bytes(&self, charge: &Charge) -> usize {
        let memory = charge.memory();
        let bytes_max = self.budget.bytes_max();
        // Responses cannot wait, so the budget can be overdrawn. Then only the owners who hold much must stop.
        let used_bytes = self.budget.used_bytes();
        let holds_little = || memory.owner_bytes() < bytes_max / 64;
        let is_blameless = || used_bytes <= bytes_max / 2 * 3 || holds_little();
        // One user's overdraft ends at twice the budget ([`Share::is_excessive`]). Without this room, every other
        // user's request above a page would wait for the privilege, and so for the eviction of its holder.
        let is_beside_overdraft =
            || self.has_overdraft.load(Ordering::Relaxed) && used_bytes / 5 * 2 < bytes_max && holds_little();
        if memory.has_capacity(Size::Large, SMALL_READ_BYTES) {
            usize::MAX
        } else if (charge.bytes() < STEP_BYTES && memory.has_capacity(Size::Small, SMALL_READ_BYTES))
            || (!memory.is_unauthenticated() && is_beside_overdraft())
        {
            SMALL_READ_BYTES
        } else if charge.bytes() == 0 && !memory.is_unauthenticated() && is_blameless() {
            PAGE_BYTES
        } else {
            0
        }
    }

    /// Returns the bytes that the connection may read, and makes the connection wait after 0.
    fn admit(&self, member: &mut Member, live_bytes: usize, waker: &Waker, metrics: &Metrics) -> usize {
        if let State::Privileged { .. } = member.state {
            return SMALL_READ_BYTES;
        }
        let available_bytes = self.available_bytes(&member.charge);
        if available_bytes > 0 {
            self.settle(member, member.charge.bytes());
            member.request_id = None;
            return available_bytes;
        }
        let mut waiting = self.waiting.lock();
        let is_new = member.request_id.is_none();
        waiting.last_request_id += 1;
        let request_id = *member.request_id.get_or_insert(waiting.last_request_id);
        if *waiting.privileged.get_or_insert(request_id) == request_id {
            drop(waiting);
            member.state = State::Privileged { from_bytes: live_bytes };
            member.charge.resize(0);
            self.wake(self.waiting.lock());
            return SMALL_READ_BYTES;
        }
        let memory = member.charge.memory();
        let size = if member.charge.bytes() < STEP_BYTES { Size::Small } else { Size::Large };
        let open = || Queue { memory: memory.clone(), wakers: BTreeMap::new() };
        waiting.queues.entry((memory.owner(), size)).or_insert_with(open).wakers.insert(request_id, waker.clone());
        self.has_waiters.store(true, Ordering::Relaxed);
        drop(waiting);
        member.state = State::Waiting(size);
        if is_new {
            metrics.request_memory_waits.add(1);
            memory.refused("its next request", SETTING, "delayed: the client's share of the memory is full");
        }
        0
    }

    /// Ends the connection's wait or privilege, and charges `bytes`.
    fn settle(&self, member: &mut Member, bytes: usize) {
        let has_shrunk = bytes < member.charge.bytes();
        member.charge.resize(bytes);
        self.track_overdraft(member.charge.memory());
        let state = std::mem::replace(&mut member.state, State::Reading);
        // A waiter that this check misses still gets its turn through the privilege.
        if state == State::Reading && !(has_shrunk && self.has_waiters.load(Ordering::Relaxed)) {
            return;
        }
        let mut waiting = self.waiting.lock();
        let had_privilege = waiting.privileged.take_if(|request_id| Some(*request_id) == member.request_id).is_some();
        match (state, member.request_id) {
            (State::Waiting(size), Some(request_id)) => {
                let key = (member.charge.memory().owner(), size);
                if let Some(queue) = waiting.queues.get_mut(&key) {
                    queue.wakers.remove(&request_id);
                    if queue.wakers.is_empty() {
                        waiting.queues.remove(&key);
                    }
                }
            }
            (State::Privileged { .. }, _) => member.request_id = None,
            _ => {}
        }
        if has_shrunk || had_privilege {
            self.wake(waiting);
        }
    }

    /// Reading gives one owner at most seven eighths of the budget, and all owners at most the budget.
    #[inline]
    fn track_overdraft(&self, client: &ClientMemory) {
        let used_bytes = self.budget.used_bytes();
        let share_bytes = self.budget.bytes_max() / 8 * 7;
        let had_overdraft = self.has_overdraft.load(Ordering::Relaxed);
        let has_overdraft = used_bytes > share_bytes
            && (had_overdraft || used_bytes > self.budget.bytes_max() || client.owner_bytes() > share_bytes);
        if has_overdraft != had_overdraft {
            self.has_overdraft.store(has_overdraft, Ordering::Relaxed);
        }
    }

    /// Wakes the waiters whose owner has room, and hands a free privilege on.
    fn wake(&self, mut waiting: parking_lot::MutexGuard<'_, Waiting>) {
        let Waiting { privileged, queues, .. } = &mut *waiting;
        let mut wakers = Vec::new();
        for ((_, size), queue) in queues.iter_mut() {
            if queue.memory.has_capacity(*size, SMALL_READ_BYTES) {
                wakers.extend(std::mem::take(&mut queue.wakers).into_values());
            }
        }
        if privileged.is_none() {
            let oldest = |queue: &Queue| queue.wakers.keys().next().copied();
            let candidates = queues.values_mut().filter(|queue| !queue.wakers.is_empty());
            // A flood of unauthenticated clients fills the front of the queue, so the newest unauthenticated client is
            // the most likely client.
            let next = candidates.min_by_key(|queue| match queue.memory.is_unauthenticated() {
                true => (queue.memory.owner_bytes(), queue.wakers.keys().next_back().map(|request_id| !request_id)),
                false => (queue.memory.owner_bytes(), oldest(queue)),
            });
            let pop = |queue: &mut Queue| match queue.memory.is_unauthenticated() {
                true => queue.wakers.pop_last(),
                false => queue.wakers.pop_first(),
            };
            if let Some((request_id, waker)) = next.and_then(pop) {
                *privileged = Some(request_id);
                wakers.push(waker);
            }
        }
        queues.retain(|_, queue| !queue.wakers.is_empty());
        self.has_waiters.store(!queues.is_empty(), Ordering::Relaxed);
        drop(waiting);
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::random::Random;
    use std::net::IpAddr;
    use std::task::Wake;

    const MIB: usize = 1024 * 1024;

    #[derive(Default)]
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// A connection whose client sends as fast as the share allows.
    struct Sender {
        client: ClientMemory,
        share: Share,
        is_woken: Arc<Flag>,
    }

    impl Sender {
        fn unauthenticated(memory: &Arc<RequestMemory>, host: u8) -> Sender {
            let client = Budget::new("test", usize::MAX).open(IpAddr::from([192, 0, 2, host]), "test");
            Sender { share: memory.share(&client), client, is_woken: Arc::default() }
        }

        fn user(memory: &Arc<RequestMemory>, name: &str) -> Sender {
            let sender = Sender::unauthenticated(memory, 1);
            sender.client.try_assign(Owner::User { name: name.into(), vhost: name.into() }).unwrap();
            sender
        }

        fn hold(&mut self, input_bytes: usize) {
            self.share.set(Held { input_bytes, ..Held::default() }).unwrap();
        }

        /// Reads once, up to a request of `bytes`. False means that the connection waits.
        fn read(&mut self, bytes: usize) -> bool {
            self.is_woken.0.store(false, Ordering::Relaxed);
            let most = self.share.may_read(&Context::from_waker(&self.is_woken.clone().into()));
            if most > 0 {
                self.hold(bytes.min(self.share.live_bytes() + most.min(64 * 1024)));
            }
            most > 0
        }

        fn read_all(&mut self, bytes: usize) -> bool {
            while self.share.live_bytes() < bytes && self.read(bytes) {}
            self.share.live_bytes() == bytes
        }

        fn is_woken(&self) -> bool {
            self.is_woken.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn a_greedy_user_leaves_capacity_for_other_users_and_for_its_own_small_requests() {
        let memory = RequestMemory::new(16 * MIB as u64, Arc::default());
        let [mut huge, mut large, mut small] = ["eve"; 3].map(|name| Sender::user(&memory, name));
        assert!(huge.read_all(100 * MIB) && huge.share.is_privileged(), "a request may exceed the budget");
        assert!(!huge.share.is_wanted() && !large.read_all(100 * MIB) && huge.share.is_wanted());
        assert!(large.share.live_bytes().abs_diff(12 * MIB) < MIB / 4);
        assert!(small.read_all(STEP_BYTES) && !small.read_all(MIB));
        let [mut ann, mut second] = ["ann"; 2].map(|name| Sender::user(&memory, name));
        assert!(ann.read_all(2 * MIB));
        assert!(!ann.share.is_wanted(), "the waiters of a greedy user evict no modest user");
        assert!(!second.read_all(2 * MIB));
        drop(huge);
        assert!(second.is_woken() && !large.is_woken(), "the owner who holds least goes first");
        assert!(second.read_all(2 * MIB));
    }

    #[test]
    fn an_owner_whose_requests_have_expanded_goes_on_with_one_connection() {
        let memory = RequestMemory::new(16 * MIB as u64, Arc::default());
        let [mut inflated, mut first, mut second] = ["eve"; 3].map(|name| Sender::user(&memory, name));
        assert!(first.read_all(STEP_BYTES) && second.read_all(STEP_BYTES) && !first.share.is_overdrawn());
        inflated.hold(20 * MIB);
        assert!(first.share.is_overdrawn() && !first.share.may_expand());
        assert!(Sender::user(&memory, "ann").share.may_expand());
        assert!(first.read(MIB) && first.share.may_expand());
        assert!(!second.read(MIB) && !second.share.may_expand());
        inflated.hold(40 * MIB);
        assert!(second.share.is_excessive() && !inflated.share.is_excessive());
        drop(inflated);
        assert!(second.is_woken() && !second.share.is_overdrawn());
    }

    #[test]
    fn one_users_overdraft_makes_no_modest_user_wait_for_the_privilege() {
        let memory = RequestMemory::new(64 * MIB as u64, Arc::default());
        let [mut unread, mut privileged] = ["eve"; 2].map(|name| Sender::user(&memory, name));
        for mib in [63, 129] {
            unread.hold(mib * MIB);
            assert!(privileged.read_all(MIB) && privileged.share.is_privileged());
            let mut ann = Sender::user(&memory, "ann");
            assert!(ann.read_all(MIB - 1) && !ann.read_all(2 * MIB));
        }
        let is_admitted = ["eve", "ann"].map(|name| {
            let mut signed = Sender::unauthenticated(&memory, 1);
            signed.hold(MIB);
            signed.client.try_assign(Owner::User { name: name.into(), vhost: name.into() }).unwrap();
            signed.share.set(Held { input_bytes: MIB, ..Held::default() }).is_ok()
        });
        assert_eq!(is_admitted, [false, true]);
    }

    #[test]
    fn strangers_hold_a_small_part_and_block_neither_users_nor_logins() {
        let memory = RequestMemory::new(64 * MIB as u64, Arc::default());
        let mut flood: Vec<Sender> = (0..100).map(|_| Sender::unauthenticated(&memory, 1)).collect();
        assert_eq!(flood.iter_mut().map(|one| usize::from(one.read_all(13 * MIB))).sum::<usize>(), 1);
        assert!(memory.unauthenticated_clients.budget.used_bytes() <= 8 * MIB);
        assert!(flood[99].share.live_bytes() <= LOGIN_BYTES);
        assert!(Sender::user(&memory, "ann").read_all(40 * MIB));
        assert!(Sender::unauthenticated(&memory, 1).read_all(LOGIN_BYTES));
        assert!(Sender::unauthenticated(&memory, 2).read_all(MIB / 2));

        let mut first_send = Sender::unauthenticated(&memory, 1);
        assert!(!first_send.read_all(4 * MIB));
        flood.remove(0);
        assert!(first_send.is_woken() && first_send.read_all(4 * MIB));
        first_send.client.try_assign(Owner::User { name: "ann".into(), vhost: "/".into() }).unwrap();
        first_send.hold(4 * MIB);
        assert_eq!(memory.users.budget.used_bytes(), 4 * MIB, "the login moves the bytes to the user");
    }

    /// The model is the plain sum of the senders' bytes. A sender runs only while it may read or has been woken.
    #[test]
    fn every_request_arrives_within_the_bound_and_nothing_stays_behind() {
        const REQUEST_BYTES_MAX: usize = 3 * MIB;
        for seed in 0..20 {
            let memory = RequestMemory::new(MIB as u64, Arc::default());
            let mut random = Random::new(seed);
            let mut below = |bound: usize| (random.u64() % bound as u64) as usize;
            let mut senders = Vec::new();
            for _ in 0..12 {
                let sender = match below(5) {
                    host @ 0..2 => Sender::unauthenticated(&memory, host as u8),
                    user => Sender::user(&memory, &user.to_string()),
                };
                senders.push((sender, 1 + (below(REQUEST_BYTES_MAX) >> below(8)), false));
            }
            while !senders.is_empty() {
                let can_run = |at: &usize| !senders[*at].2 || senders[*at].0.is_woken();
                assert!((0..senders.len()).any(|at| can_run(&at)), "seed {seed}: all connections wait");
                let at = below(senders.len());
                let is_runnable = can_run(&at);
                let (sender, bytes, waits) = &mut senders[at];
                if below(10) == 0 {
                    // Mail makes the connection run a step.
                    sender.hold(sender.share.live_bytes());
                } else if !is_runnable {
                    continue;
                }
                *waits = !sender.read(*bytes);
                if sender.share.live_bytes() == *bytes || below(500) == 0 {
                    senders.swap_remove(at);
                }
                let (outside, inside): (Vec<_>, Vec<_>) =
                    senders.iter().map(|(sender, ..)| &sender.share).partition(|share| share.is_privileged());
                assert!(outside.len() <= 2, "seed {seed}");
                assert!(inside.iter().map(|share| share.live_bytes()).sum::<usize>() <= 3 * MIB / 2, "seed {seed}");
            }
            for pool in [&memory.users, &memory.unauthenticated_clients] {
                let waiting = pool.waiting.lock();
                assert_eq!((pool.budget.used_bytes(), waiting.privileged, waiting.queues.len()), (0, None, 0));
            }
            assert_eq!(memory.metrics.input.get(), 0);
        }
    }
}
