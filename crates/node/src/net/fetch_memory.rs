// SPDX-License-Identifier: Apache-2.0
//! The node's budget for records and large replies on their way to clients (`memory.fetch_bytes_max`).
//!
//! Owns: the bytes of the node, of each vhost and of each user, and the wait queue of connections that
//! wait for a reservation.
//! Must not know: the content of the bytes, or how a connection gets rid of them.
//!
//! Shards use the first half of the budget without asking (`kernel::api::demand`). Beyond that half each answer needs a
//! reservation, up to these eighths of the budget:
//!
//! | reservation | one user | one vhost | the node |
//! |---|---|---|---|
//! | large | 5 | 6 | 7 |
//! | small | 6 | 7 | 8 |
//!
//! Vhosts take turns, the users of a vhost take turns, and a user's connections wait in the order of their arrival.
//! One connection at a time is *privileged*, and stands outside the budget until its bytes are gone or fit. An answer
//! of any size therefore gets out, and connections of half an answer cannot deadlock.
//!
//! An answer without a reservation can *overdraw* its user's ceiling. The overdraft delays only that user.
//!
//! Bound: the budget, as much again in overdrafts, and the answers of one connection.
//! Source: `docs/internals/fetch-memory.md`.

use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use contract::memory::Owner;
use ops::Metrics;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

/// The setting that the log lines name.
pub const SETTING: &str = "memory.fetch_bytes_max";
/// Small reservations have their own wait queue, so a backlog of large messages delays no ordinary message.
const SMALL_BYTES_MAX: u64 = contract::memory::SMALL_BYTES_MAX as u64;

/// The shared budget.
#[derive(Debug)]
pub struct FetchMemory {
    bytes_max: u64,
    node: Arc<FetchAccount>,
    /// The sum of all connections' overdrafts.
    overdraft_bytes: AtomicU64,
    accounts: Mutex<Accounts>,
    wait_queues: Mutex<WaitQueues>,
    /// The length of all wait queues, readable without the lock.
    waiting_count: AtomicUsize,
    metrics: Arc<Metrics>,
}

/// The bytes of a user, of a vhost or of the node.
#[derive(Debug)]
struct FetchAccount {
    parent: Option<Arc<FetchAccount>>,
    /// The ceiling for large reservations, in eighths of the budget.
    eighths: u64,
    used_bytes: AtomicU64,
    /// A connection waits because this account is at its ceiling.
    is_short: AtomicBool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Name {
    /// Owners outside all vhosts, such as administrators, count as one more vhost.
    Vhost(Option<Arc<str>>),
    User(Owner),
}

/// The accounts that have connections.
#[derive(Debug, Default)]
struct Accounts {
    by_name: HashMap<Name, Weak<FetchAccount>>,
    /// The number of entries after the last sweep.
    live_count: usize,
}

#[derive(Debug, Default)]
struct WaitQueues {
    /// The wait queue for large reservations, and the wait queue for small reservations.
    by_size: [Turns<Turns<VecDeque<Waiter>>>; 2],
    is_privilege_taken: bool,
    short: Vec<Arc<FetchAccount>>,
}

/// The waiters of several accounts, which take turns.
#[derive(Debug, Default)]
struct Turns<T> {
    order: VecDeque<AccountId>,
    by_account: HashMap<AccountId, T>,
}

/// An account's address. Each waiter keeps its accounts alive.
type AccountId = usize;

#[derive(Debug)]
struct Waiter {
    mailbox: Weak<ConnectionMailbox>,
    user: Arc<FetchAccount>,
    bytes: u64,
}

/// One connection's bytes in the budget. Dropping the hold frees the bytes.
#[derive(Debug)]
pub struct Hold {
    memory: Arc<FetchMemory>,
    user: Arc<FetchAccount>,
    bytes: u64,
    /// The part of `bytes` that came without a reservation and beyond the user's ceiling.
    overdraft_bytes: u64,
    is_privileged: bool,
}

impl FetchMemory {
    /// Creates a budget of `bytes_max`.
    pub fn new(bytes_max: u64, metrics: Arc<Metrics>) -> Arc<FetchMemory> {
        let node = FetchAccount::new(None);
        Arc::new(FetchMemory {
            bytes_max,
            node,
            overdraft_bytes: Default::default(),
            accounts: Default::default(),
            wait_queues: Default::default(),
            waiting_count: Default::default(),
            metrics,
        })
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// The bytes that the shards together may send without a reservation.
    pub fn spare_bytes(&self) -> u64 {
        (self.bytes_max / 2).saturating_sub(self.node.used_bytes.load(Relaxed))
    }

    /// Counts answers that have left a shard, and that their connection has not seen yet.
    pub(super) fn add_unseen(&self, bytes: u64) {
        self.node.used_bytes.fetch_add(bytes, SeqCst);
    }

    pub(super) fn remove_unseen(self: &Arc<Self>, bytes: u64) {
        self.node.used_bytes.fetch_sub(bytes, SeqCst);
        self.serve_if_awaited();
    }

    /// Opens an empty hold for a client.
    pub fn hold(self: &Arc<Self>, owner: Owner) -> Hold {
        let vhost = if let Owner::User { vhost, .. } = &owner { Some(vhost.clone()) } else { None };
        let mut accounts = self.accounts.lock();
        let vhost = accounts.open(Name::Vhost(vhost), &self.node);
        let user = accounts.open(Name::User(owner), &vhost);
        Hold { memory: self.clone(), user, bytes: 0, overdraft_bytes: 0, is_privileged: false }
    }

    // A releaser lowers the bytes, then looks for waiters. A waiter is counted, then looks at the bytes. `SeqCst`
    // guarantees that at least one side sees the other.
    fn serve_if_awaited(self: &Arc<Self>) {
        if self.waiting_count.load(SeqCst) > 0 {
            self.serve(|_| {});
        }
    }

    /// Changes the wait queues, and then mails a hold to each waiter whose turn has come. Returns those waiters.
    fn serve(self: &Arc<Self>, change: impl FnOnce(&mut WaitQueues)) -> Vec<Weak<ConnectionMailbox>> {
        let mut guard = self.wait_queues.lock();
        let wait_queues = &mut *guard;
        change(wait_queues);
        let mut served = Vec::new();
        loop {
            wait_queues.short.drain(..).for_each(|account| account.is_short.store(false, Relaxed));
            let short = &mut wait_queues.short;
            let fitting =
                wait_queues.by_size.iter_mut().rev().find_map(|wait_queue| self.pop_fitting(wait_queue, short));
            let is_privileged = fitting.is_none() && !wait_queues.is_privilege_taken;
            let mut first = || {
                wait_queues.by_size.iter_mut().find_map(|wait_queue| pop_waiter(wait_queue, |_| WaiterDecision::Take))
            };
            let Some(Waiter { mailbox, user, bytes }) = (if is_privileged { first() } else { fitting }) else { break };
            self.waiting_count.fetch_sub(1, SeqCst);
            if mailbox.strong_count() > 0 {
                wait_queues.is_privilege_taken |= is_privileged;
                let mut hold = Hold { memory: self.clone(), user, bytes: 0, overdraft_bytes: 0, is_privileged };
                hold.count(bytes);
                served.push((mailbox, hold));
            }
        }
        wait_queues.short.iter().for_each(|account| account.is_short.store(true, Relaxed));
        drop(guard);
        // A hold whose connection has just left is dropped here, which serves the wait queues again.
        let tell = |(mailbox, hold): (Weak<ConnectionMailbox>, Hold)| {
            if let Some(mailbox) = mailbox.upgrade() {
                mailbox.tell(ConnectionMail::Reserved(hold));
            }
            mailbox
        };
        served.into_iter().map(tell).collect()
    }

    fn fits(&self, account: &FetchAccount, bytes: u64) -> bool {
        let eighths = account.eighths + u64::from(bytes <= SMALL_BYTES_MAX);
        account.used_bytes.load(SeqCst) + bytes <= self.bytes_max / 8 * eighths
    }

    /// Takes the next waiter that fits or has left. Adds the accounts that hold waiters back to `short`.
    fn pop_fitting(
        &self,
        wait_queue: &mut Turns<Turns<VecDeque<Waiter>>>,
        short: &mut Vec<Arc<FetchAccount>>,
    ) -> Option<Waiter> {
        pop_waiter(wait_queue, |waiter| {
            let full =
                chain(&waiter.user).zip([WaiterDecision::NextUser, WaiterDecision::NextVhost, WaiterDecision::Nobody]);
            let mut full =
                full.filter(|(account, _)| waiter.mailbox.strong_count() > 0 && !self.fits(account, waiter.bytes));
            let Some((account, turn)) = full.next() else { return WaiterDecision::Take };
            short.push(account.clone());
            turn
        })
    }
}

/// The verdict on the first waiter of a user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaiterDecision {
    Take,
    NextUser,
    NextVhost,
    Nobody,
}

/// Takes the first waiter that `judge` accepts. That waiter's user and vhost go to the back.
fn pop_waiter(
    wait_queue: &mut Turns<Turns<VecDeque<Waiter>>>,
    mut judge: impl FnMut(&Waiter) -> WaiterDecision,
) -> Option<Waiter> {
    for vhost_at in 0..wait_queue.order.len() {
        let users = wait_queue.at(vhost_at);
        for user_at in 0..users.order.len() {
            match judge(users.at(user_at).front()?) {
                WaiterDecision::Take => {
                    let waiter = users.at(user_at).pop_front();
                    users.end_turn(user_at, VecDeque::is_empty);
                    wait_queue.end_turn(vhost_at, |users| users.order.is_empty());
                    return waiter;
                }
                WaiterDecision::NextUser => {}
                WaiterDecision::NextVhost => break,
                WaiterDecision::Nobody => return None,
            }
        }
    }
    None
}

impl<T: Default> Turns<T> {
    fn of(&mut self, account: &Arc<FetchAccount>) -> &mut T {
        let id = Arc::as_ptr(account).addr();
        self.by_account.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            T::default()
        })
    }

    fn at(&mut self, at: usize) -> &mut T {
        self.by_account.get_mut(&self.order[at]).expect("each account in the order has waiters")
    }

    fn end_turn(&mut self, at: usize, is_empty: impl FnOnce(&T) -> bool) {
        let is_done = is_empty(self.at(at));
        let id = self.order[at];
        self.order.remove(at);
        if is_done { drop(self.by_account.remove(&id)) } else { self.order.push_back(id) }
    }
}

impl FetchAccount {
    fn new(parent: Option<&Arc<FetchAccount>>) -> Arc<FetchAccount> {
        let eighths = parent.map_or(7, |parent| parent.eighths - 1);
        let used_bytes = 0.into();
        let is_short = false.into();
        Arc::new(FetchAccount { parent: parent.cloned(), eighths, used_bytes, is_short })
    }
}

/// The accounts of a user, of the user's vhost, and of the node.
fn chain(user: &Arc<FetchAccount>) -> impl Iterator<Item = &Arc<FetchAccount>> {
    std::iter::successors(Some(user), |account| account.parent.as_ref())
}

impl Accounts {
    fn open(&mut self, name: Name, parent: &Arc<FetchAccount>) -> Arc<FetchAccount> {
        if let Some(account) = self.by_name.get(&name).and_then(Weak::upgrade) {
            return account;
        }
        if self.by_name.len() > 2 * self.live_count {
            self.by_name.retain(|_, account| account.strong_count() > 0);
            self.live_count = self.by_name.len();
        }
        let account = FetchAccount::new(Some(parent));
        self.by_name.insert(name, Arc::downgrade(&account));
        account
    }
}

impl Hold {
    pub fn is_privileged(&self) -> bool {
        self.is_privileged
    }

    /// True if a connection waits for the memory or the privilege that this hold occupies.
    pub fn is_wanted(&self) -> bool {
        self.bytes > 0
            && self.memory.waiting_count.load(Relaxed) > 0
            && (self.is_privileged || chain(&self.user).any(|account| account.is_short.load(Relaxed)))
    }

    /// Joins the wait queue for `bytes` more, which arrive as [`ConnectionMail::Reserved`].
    /// Returns true if they must wait.
    pub fn ask(&self, bytes: u64, mailbox: &Arc<ConnectionMailbox>) -> bool {
        let Hold { memory, user, .. } = self;
        let served = memory.serve(|wait_queues| {
            memory.waiting_count.fetch_add(1, SeqCst);
            let vhost = user.parent.as_ref().expect("a user's account has a vhost");
            let waiter = Waiter { mailbox: Arc::downgrade(mailbox), user: user.clone(), bytes };
            wait_queues.by_size[usize::from(bytes <= SMALL_BYTES_MAX)].of(vhost).of(user).push_back(waiter);
        });
        let waits = !served.iter().any(|served| served.as_ptr() == Arc::as_ptr(mailbox));
        memory.metrics.fetch_memory_waits.add(waits.into());
        waits
    }

    /// Takes over the bytes and the privilege of a hold that [`Hold::ask`] has asked for.
    pub fn absorb(&mut self, mut reserved: Hold) {
        let bytes = self.bytes + reserved.bytes;
        if reserved.is_privileged {
            reserved.count(0);
            self.count(0);
            (self.is_privileged, reserved.is_privileged) = (true, false);
        }
        self.count(bytes);
        reserved.count(0);
        self.memory.serve_if_awaited();
    }

    pub fn overdraft_bytes(&self) -> u64 {
        self.overdraft_bytes
    }

    /// True if the connection must end, because the overdrafts of other connections leave no room
    /// for its own overdraft.
    pub fn is_excessive(&self) -> bool {
        self.overdraft_bytes > 0
            && self.memory.overdraft_bytes.load(Relaxed) - self.overdraft_bytes > self.memory.bytes_max
    }

    /// Sets the size, even beyond the budget: the connection has these bytes already. At 0 the privilege ends.
    pub fn set(&mut self, bytes: u64) {
        let before = self.bytes;
        let overdraft_bytes = match bytes.checked_sub(before) {
            Some(more_bytes @ 1..) if !self.is_privileged => {
                let ceiling_bytes = self.memory.bytes_max / 8 * self.user.eighths;
                let available_bytes = ceiling_bytes.saturating_sub(self.user.used_bytes.load(Relaxed));
                self.overdraft_bytes + more_bytes.saturating_sub(available_bytes)
            }
            _ => self.overdraft_bytes.saturating_sub(before.saturating_sub(bytes)),
        };
        self.count_with(bytes, overdraft_bytes);
        if bytes == 0 && std::mem::take(&mut self.is_privileged) {
            self.memory.serve(|wait_queues| wait_queues.is_privilege_taken = false);
        } else if bytes < before {
            self.memory.serve_if_awaited();
        }
    }

    /// Gives the privilege up if the bytes fit the budget by now.
    pub fn return_to_budget(&mut self) {
        let bytes = self.bytes;
        if self.is_privileged && chain(&self.user).all(|account| self.memory.fits(account, bytes)) {
            self.count(0);
            self.is_privileged = false;
            self.count(bytes);
            self.memory.serve(|wait_queues| wait_queues.is_privilege_taken = false);
        }
    }

    fn count(&mut self, bytes: u64) {
        self.count_with(bytes, self.overdraft_bytes.min(bytes));
    }

    fn count_with(&mut self, bytes: u64, overdraft_bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.memory.metrics.fetch_memory.change(before, bytes);
        if bytes != before && !self.is_privileged {
            // Addition wraps, so the same operation also subtracts.
            let change = bytes.wrapping_sub(before);
            let overdrawn = overdraft_bytes.wrapping_sub(std::mem::replace(&mut self.overdraft_bytes, overdraft_bytes));
            self.user.used_bytes.fetch_add(change, SeqCst);
            for account in chain(&self.user).skip(1) {
                account.used_bytes.fetch_add(change.wrapping_sub(overdrawn), SeqCst);
            }
            if overdrawn != 0 {
                self.memory.overdraft_bytes.fetch_add(overdrawn, Relaxed);
            }
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EIGHTH: u64 = 2 * SMALL_BYTES_MAX;

    struct Reserver {
        hold: Hold,
        mailbox: Arc<ConnectionMailbox>,
    }

    fn connection(memory: &Arc<FetchMemory>, vhost: u32, user: &str, held_bytes: u64) -> Reserver {
        let mut hold = memory.hold(Owner::User { name: user.into(), vhost: vhost.to_string().into() });
        hold.count(held_bytes);
        Reserver { hold, mailbox: Arc::default() }
    }

    impl Reserver {
        fn asking(self, bytes: u64) -> Reserver {
            self.hold.ask(bytes, &self.mailbox);
            self
        }

        fn is_served(&mut self) -> bool {
            let mut mail = Vec::new();
            self.mailbox.take(&mut mail);
            let Some(ConnectionMail::Reserved(reserved)) = mail.pop() else { return false };
            self.hold.absorb(reserved);
            true
        }
    }

    /// A budget of eight eighths whose privilege is taken.
    fn budget() -> (Arc<FetchMemory>, Reserver) {
        let memory = FetchMemory::new(8 * EIGHTH, Arc::default());
        let mut privileged = connection(&memory, 9, "large", 0).asking(100 * EIGHTH);
        assert!(privileged.is_served() && privileged.hold.is_privileged());
        (memory, privileged)
    }

    #[test]
    fn no_user_and_no_vhost_takes_the_whole_budget() {
        let (memory, _privileged) = budget();
        let mut connections = Vec::new();
        for (vhost, user, bytes, count) in [
            (0, "greedy", EIGHTH, 5),
            (0, "neighbour", EIGHTH, 1),
            (1, "stranger", EIGHTH, 1),
            (0, "greedy", SMALL_BYTES_MAX, 2),
            (1, "stranger", SMALL_BYTES_MAX, 0),
        ] {
            let mut asking: Vec<_> = (0..9).map(|_| connection(&memory, vhost, user, 0).asking(bytes)).collect();
            assert_eq!(asking.iter_mut().map(|one| usize::from(one.is_served())).sum::<usize>(), count, "{user}");
            connections.push(asking);
        }
        drop((connections, _privileged));
        assert_eq!((memory.spare_bytes(), memory.metrics.fetch_memory.get()), (4 * EIGHTH, 0));
        assert_eq!(memory.waiting_count.load(Relaxed), 0);
    }

    #[test]
    fn vhosts_and_users_take_turns_however_many_connections_they_have() {
        let (memory, _privileged) = budget();
        let mut full = connection(&memory, 8, "full", 7 * EIGHTH);
        let owners = [(0, "a"), (0, "a"), (0, "a"), (0, "b"), (1, "c")];
        let mut waiting = owners.map(|(vhost, user)| connection(&memory, vhost, user, 0).asking(EIGHTH));
        let order = [6, 5, 4, 3, 2].map(|eighths| {
            full.hold.set(eighths * EIGHTH);
            waiting.iter_mut().position(Reserver::is_served)
        });
        assert_eq!(order, [0, 4, 3, 1, 2].map(Some));
    }

    #[test]
    fn a_user_at_its_ceiling_wants_only_its_own_memory() {
        let (memory, privileged) = budget();
        let own = connection(&memory, 0, "a", 5 * EIGHTH);
        let other = connection(&memory, 0, "b", 1);
        assert!(!own.hold.is_wanted() && !privileged.hold.is_wanted());
        let _waiting = connection(&memory, 0, "a", 0).asking(EIGHTH);
        assert!(own.hold.is_wanted() && privileged.hold.is_wanted() && !other.hold.is_wanted());
    }

    #[test]
    fn an_overdraft_delays_only_its_user_and_has_a_bound() {
        let (memory, _privileged) = budget();
        let mut unread: Vec<Reserver> = (0..16).map(|_| connection(&memory, 0, "eve", 0)).collect();
        let overdraw = |one: &mut Reserver| {
            one.hold.set(EIGHTH);
            one.hold.is_excessive()
        };
        assert_eq!(unread.iter_mut().position(overdraw), Some(14));
        assert!(connection(&memory, 0, "ann", 0).asking(EIGHTH).is_served());
        let mut own = connection(&memory, 0, "eve", 0).asking(1);
        assert!(!own.is_served() && unread[0].hold.is_wanted());
        drop(unread);
        assert!(own.is_served());
        drop(own);
        assert_eq!((memory.spare_bytes(), memory.overdraft_bytes.load(Relaxed)), (4 * EIGHTH, 0));
    }

    #[test]
    fn the_privilege_passes_over_connections_that_have_left() {
        let (memory, privileged) = budget();
        let [gone, mut next, mut last] = [(); 3].map(|()| connection(&memory, 0, "a", 0).asking(100 * EIGHTH));
        drop((gone, privileged));
        assert!(next.is_served() && !last.is_served());
        assert_eq!(memory.spare_bytes(), 4 * EIGHTH, "a privileged holder takes nothing from the others");
        next.hold.set(0);
        assert!(last.is_served() && last.hold.is_privileged() && !next.hold.is_privileged());
    }
}
