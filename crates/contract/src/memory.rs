// SPDX-License-Identifier: Apache-2.0
//! Charges the memory that a client makes the node hold to that client's owner.
//!
//! ```text
//! Budget (the node) -> Owner (an address, or a user in a vhost) -> ClientMemory (a connection) -> Charge (a holder)
//! ```
//! A head gets only the [`ClientMemory`] in [`crate::Peer::memory`], whose owner the driver assigns. The session grows
//! a [`Charge`] before it allocates, and answers a refusal with its protocol's resource error. The refusal reports
//! itself to the log.
//!
//! An owner may hold a multiple of the memory that remains free, by the rule of [`model::shares`].
//!
//! Must not know: the content of the memory, or the other parts of the node's budget.
//! Invariants:
//! - The usage of the budget, and of each owner, equals the sum of their live charges.
//! - Clients without a login never cause a user's refusal.
//!   The driver evicts them ([`Budget::unauthenticated_excess_bytes`]).

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use kernel::telemetry::refusal::Requester;
use model::shares::{Share, SharedLimit, Usage};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A charge up to this size is [`Size::Small`]. An ordinary connection stays below this size.
pub const SMALL_BYTES_MAX: usize = 64 * 1024;
/// The work of parsing and answering one small request, in the bytes of [`ClientMemory::spend`].
pub const REQUEST_WORK_BYTES: usize = 256;
/// All users of a vhost together hold at most this multiple of the free memory, which is 15/16 of the budget.
const GROUP_SHARE: Share = Share(15);

/// The party that answers for a client's memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// An unauthenticated client: a client without a login. The address comes from [`network`].
    Address(IpAddr),
    User {
        name: Arc<str>,
        vhost: Arc<str>,
    },
    /// A user's administrative requests, which must pass while the same user's applications are at their bound.
    Administrator(Arc<str>),
}

/// Large holders stop earlier than small holders, so a few greedy clients cannot lock out their owner's other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Size {
    /// The owner may hold seven times the free memory, which is 7/8 of the budget.
    Small = 7,
    /// The owner may hold three times the free memory, which is 3/4 of the budget.
    Large = 3,
}

/// A number of bytes that many clients share. Clones share the same bytes.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Pool>);

/// One client's access to a [`Budget`]. Clones belong to the same client. The default has no limits.
#[derive(Clone, Debug)]
pub struct ClientMemory(Arc<Client>);

/// One holder's part of a [`ClientMemory`], two words in size. Dropping the charge returns its bytes.
#[derive(Debug, Default)]
pub struct Charge {
    memory: ClientMemory,
    bytes: usize,
}

/// The owner has reached its share of the budget. The refused charge keeps its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

#[derive(Debug)]
struct Pool {
    setting: &'static str,
    bytes_max: usize,
    used_bytes: AtomicUsize,
    unauthenticated_bytes: Arc<AtomicUsize>,
    refusal_count: AtomicU64,
    /// The number of clients and the bytes of each party that has clients. Only a change of owner takes the lock.
    parties: Mutex<BTreeMap<Party, (usize, Arc<AtomicUsize>)>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Party {
    Address(IpAddr),
    UnauthenticatedClients,
    User(Arc<str>),
    Vhost(Arc<str>),
    Administrator(Arc<str>),
    Administrators,
    /// The operator's token has the empty name and a group of its own, so users cannot fill its group's share.
    Operator,
}

#[derive(Debug)]
struct Client {
    budget: Budget,
    address: IpAddr,
    protocol: &'static str,
    is_unauthenticated: AtomicBool,
    /// The work that the client may still cause in its turn. Only the client's own task touches this number.
    work_left_bytes: AtomicIsize,
    holding: Mutex<Holding>,
}

#[derive(Debug)]
struct Holding {
    owner: Owner,
    bytes: usize,
    /// The bytes of the owner, and of the owner's group.
    totals: [Arc<AtomicUsize>; 2],
}

/// The part of an address that names one party: an IPv4 address, or the /64 of IPv6, which a single host may own.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

impl Owner {
    pub fn is_unauthenticated(&self) -> bool {
        matches!(self, Owner::Address(_))
    }

    fn parties(&self) -> [Party; 2] {
        match self {
            Owner::Address(address) => [Party::Address(*address), Party::UnauthenticatedClients],
            Owner::User { name, vhost } => [Party::User(name.clone()), Party::Vhost(vhost.clone())],
            Owner::Administrator(name) if name.is_empty() => [Party::Administrator(name.clone()), Party::Operator],
            Owner::Administrator(name) => [Party::Administrator(name.clone()), Party::Administrators],
        }
    }
}

impl Size {
    pub fn of(bytes: usize) -> Size {
        if bytes <= SMALL_BYTES_MAX { Size::Small } else { Size::Large }
    }
}

impl Budget {
    /// The log names `setting` for each refusal.
    pub fn new(setting: &'static str, bytes_max: usize) -> Budget {
        let unauthenticated_bytes = Arc::<AtomicUsize>::default();
        // The budget counts as a client of this party, which therefore never leaves the map.
        let parties = Mutex::new(BTreeMap::from([(Party::UnauthenticatedClients, (1, unauthenticated_bytes.clone()))]));
        Budget(Arc::new(Pool {
            setting,
            bytes_max,
            used_bytes: Default::default(),
            unauthenticated_bytes,
            refusal_count: Default::default(),
            parties,
        }))
    }

    /// Admits a client, whose address is its first owner.
    pub fn open(&self, address: IpAddr, protocol: &'static str) -> ClientMemory {
        self.open_for(Owner::Address(network(address)), address, protocol)
    }

    /// Admits a client whose owner is known.
    pub fn open_for(&self, owner: Owner, address: IpAddr, protocol: &'static str) -> ClientMemory {
        ClientMemory(Arc::new(Client {
            budget: self.clone(),
            address,
            protocol,
            is_unauthenticated: AtomicBool::new(owner.is_unauthenticated()),
            work_left_bytes: AtomicIsize::new(isize::MAX),
            holding: Mutex::new(self.0.join(owner)),
        }))
    }

    /// Admits the client of another budget, with its present owner.
    pub fn open_like(&self, other: &ClientMemory) -> ClientMemory {
        self.open_for(other.owner(), other.0.address, other.0.protocol)
    }

    pub fn setting(&self) -> &'static str {
        self.0.setting
    }

    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    pub fn unauthenticated_bytes(&self) -> usize {
        self.0.unauthenticated_bytes.load(Relaxed)
    }

    /// The bytes that the driver must free by evictions.
    /// Unauthenticated clients may keep half of the memory that users leave free.
    pub fn unauthenticated_excess_bytes(&self) -> usize {
        let unauthenticated_bytes = self.unauthenticated_bytes();
        let user_bytes = self.used_bytes().saturating_sub(unauthenticated_bytes);
        unauthenticated_bytes.saturating_sub(self.0.bytes_max.saturating_sub(user_bytes) / 2)
    }

    /// The number of times that the budget has answered [`Exhausted`].
    pub fn refusal_count(&self) -> u64 {
        self.0.refusal_count.load(Relaxed)
    }
}

impl Default for ClientMemory {
    fn default() -> ClientMemory {
        Budget::new("", usize::MAX).open(Ipv4Addr::LOCALHOST.into(), "")
    }
}

impl ClientMemory {
    /// Opens a charge of zero bytes.
    pub fn charge(&self) -> Charge {
        Charge { memory: self.clone(), bytes: 0 }
    }

    /// Opens a charge of `bytes`.
    ///
    /// # Errors
    /// The owner has no room.
    pub fn try_charge(&self, bytes: usize) -> Result<Charge, Exhausted> {
        let mut charge = self.charge();
        charge.try_grow(bytes).map(|()| charge)
    }

    pub fn owner(&self) -> Owner {
        lock(&self.0.holding).owner.clone()
    }

    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// True until the login. Cheaper than [`ClientMemory::owner`].
    pub fn is_unauthenticated(&self) -> bool {
        self.0.is_unauthenticated.load(Relaxed)
    }

    /// The sum of this client's charges.
    pub fn bytes(&self) -> usize {
        lock(&self.0.holding).bytes
    }

    /// The sum of the charges of all clients with the same address or user.
    pub fn owner_bytes(&self) -> usize {
        lock(&self.0.holding).totals[0].load(Relaxed)
    }

    /// Whether a holder of this `size` may take `bytes` more. For callers that wait instead of refusing.
    pub fn has_capacity(&self, size: Size, bytes: usize) -> bool {
        self.0.budget.0.fits(&lock(&self.0.holding), size, bytes)
    }

    /// Moves the client with all its charges to `owner`. Only a driver calls this method, after a login.
    ///
    /// # Errors
    /// `owner` has no room for the client, which keeps its former owner.
    pub fn try_assign(&self, owner: Owner) -> Result<(), Exhausted> {
        let pool = &self.0.budget.0;
        let mut next = pool.join(owner);
        let mut holding = lock(&self.0.holding);
        let bytes = holding.bytes;
        pool.set(&mut holding, 0);
        let fits = pool.fits(&next, Size::Small, bytes);
        if fits {
            self.0.is_unauthenticated.store(next.owner.is_unauthenticated(), Relaxed);
            std::mem::swap(&mut *holding, &mut next);
        }
        pool.set(&mut holding, bytes);
        drop(holding);
        pool.leave(&next.owner);
        if fits { Ok(()) } else { Err(self.refuse(&next.owner, "a connection")) }
    }

    /// Reports that a limit refused, delayed or evicted this client: see [`Requester::refused`].
    pub fn refused(&self, object: impl core::fmt::Display, setting: &'static str, outcome: impl core::fmt::Display) {
        self.requester(&self.owner()).refused(object, setting, outcome);
    }

    /// See [`Requester::asked_to_reconnect`].
    pub fn asked_to_reconnect(&self, reason: &str) {
        self.requester(&self.owner()).asked_to_reconnect(reason);
    }

    /// Counts work that the size of the input does not reveal, such as an inflated body or an expanded alias.
    #[inline]
    pub fn spend(&self, work_bytes: usize) {
        self.set_work_left(self.work_left_bytes().saturating_sub_unsigned(work_bytes));
    }

    /// True if the client's turn is over. The session leaves the rest of its input, and the driver offers it again.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.work_left_bytes() <= 0
    }

    /// Negative after a request that was larger than the rest of the turn.
    #[inline]
    pub fn work_left_bytes(&self) -> isize {
        self.0.work_left_bytes.load(Relaxed)
    }

    /// Starts a turn. Only a driver calls this method; without the call, a turn never ends.
    #[inline]
    pub fn set_work_left(&self, work_bytes: isize) {
        self.0.work_left_bytes.store(work_bytes, Relaxed);
    }

    fn requester<'a>(&self, owner: &'a Owner) -> Requester<'a> {
        let (user, vhost) = match owner {
            Owner::Address(_) => (None, None),
            Owner::User { name, vhost } => (Some(&**name), Some(&**vhost)),
            Owner::Administrator(name) => (Some(&**name), None),
        };
        Requester { user, vhost, address: Some(self.0.address), protocol: Some(self.0.protocol) }
    }

    #[cold]
    fn refuse(&self, owner: &Owner, object: impl core::fmt::Display) -> Exhausted {
        let pool = &self.0.budget.0;
        pool.refusal_count.fetch_add(1, Relaxed);
        self.requester(owner).refused(object, pool.setting, "refused: the client's share of the memory is full");
        Exhausted
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn memory(&self) -> &ClientMemory {
        &self.memory
    }

    /// Adds `bytes` to the charge.
    ///
    /// # Errors
    /// The owner has no room.
    pub fn try_grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.try_resize(self.bytes.saturating_add(bytes))
    }

    /// Returns up to `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        self.resize(self.bytes.saturating_sub(bytes));
    }

    /// Sets the size of the charge. Shrinking always succeeds, and an unchanged size touches no shared state.
    ///
    /// Threads that grow charges at the same moment may each pass the bound by one growth.
    ///
    /// # Errors
    /// The owner has no room.
    #[inline]
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes > self.bytes && !self.memory.has_capacity(Size::of(bytes), bytes - self.bytes) {
            return Err(self.memory.refuse(&self.memory.owner(), format_args!("{bytes} bytes of memory")));
        }
        self.resize(bytes);
        Ok(())
    }

    /// Sets the size even beyond the budget, for memory that exists already and that the holder cannot refuse.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.change(bytes);
        }
    }

    fn change(&mut self, bytes: usize) {
        let mut holding = lock(&self.memory.0.holding);
        let client_bytes = holding.bytes - self.bytes + bytes;
        self.memory.0.budget.0.set(&mut holding, client_bytes);
        self.bytes = bytes;
    }
}

impl Pool {
    fn join(&self, owner: Owner) -> Holding {
        let mut parties = lock(&self.parties);
        let totals = owner.parties().map(|party| {
            let (client_count, bytes) = parties.entry(party).or_default();
            *client_count += 1;
            bytes.clone()
        });
        Holding { owner, bytes: 0, totals }
    }

    fn leave(&self, owner: &Owner) {
        let mut parties = lock(&self.parties);
        for party in owner.parties() {
            match parties.get_mut(&party) {
                Some((1, _)) | None => drop(parties.remove(&party)),
                Some((client_count, _)) => *client_count -= 1,
            }
        }
    }

    fn set(&self, holding: &mut Holding, bytes: usize) {
        // Addition wraps, so the same operation also subtracts.
        let change = bytes.wrapping_sub(std::mem::replace(&mut holding.bytes, bytes));
        for total in [&self.used_bytes, &*holding.totals[0], &*holding.totals[1]] {
            total.fetch_add(change, Relaxed);
        }
    }

    fn fits(&self, holding: &Holding, size: Size, bytes: usize) -> bool {
        let evictable_bytes =
            if holding.owner.is_unauthenticated() { 0 } else { self.unauthenticated_bytes.load(Relaxed) };
        let used_bytes = self.used_bytes.load(Relaxed).saturating_sub(evictable_bytes);
        let is_within = |own_bytes: &AtomicUsize, share| {
            let usage = Usage { total: used_bytes as u64, own: own_bytes.load(Relaxed) as u64 };
            SharedLimit::new(self.bytes_max as u64).fits(share, usage, bytes as u64)
        };
        is_within(&holding.totals[0], Share(size as u64)) && is_within(&holding.totals[1], GROUP_SHARE)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.budget.0.leave(&lock(&self.holding).owner);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// No code panics under these locks, and a connection that panics elsewhere must still return its memory.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::random::Random;

    const MIB: usize = 1024 * 1024;

    fn user(name: &str, vhost: &str) -> Owner {
        Owner::User { name: name.into(), vhost: vhost.into() }
    }

    fn client(budget: &Budget, owner: Owner) -> ClientMemory {
        budget.open_for(owner, Ipv4Addr::LOCALHOST.into(), "test")
    }

    /// Takes all that the client can get in charges of `bytes`.
    fn fill(client: &ClientMemory, bytes: usize) -> Vec<Charge> {
        std::iter::from_fn(|| client.try_charge(bytes).ok()).collect()
    }

    #[test]
    fn a_lone_owner_gets_most_of_the_budget_and_every_further_owner_finds_capacity() {
        let budget = Budget::new("test", 64 * MIB);
        let [ann, bob, eve] = [user("ann", "a"), user("bob", "a"), user("eve", "b")].map(|one| client(&budget, one));
        let _large = fill(&ann, MIB);
        assert_eq!(ann.bytes(), 48 * MIB);
        let _small = fill(&ann, SMALL_BYTES_MAX);
        assert_eq!(ann.bytes(), 56 * MIB);
        assert!(client(&budget, user("ann", "b")).try_charge(1).is_err(), "a user has one share in all vhosts");
        let _of_the_same_vhost = fill(&bob, MIB);
        let _of_another_vhost = fill(&eve, MIB);
        assert_eq!((bob.bytes(), eve.bytes()), (4 * MIB, 3 * MIB));
        assert!(client(&budget, Owner::Administrator("ann".into())).try_charge(MIB / 2).is_ok());
        assert!(eve.try_charge(usize::MAX).is_err());
    }

    #[test]
    fn strangers_never_refuse_a_user_and_become_due_for_eviction() {
        let budget = Budget::new("test", 64 * MIB);
        let unauthenticated = budget.open("192.0.2.1".parse().unwrap(), "test");
        let _held = fill(&unauthenticated, MIB);
        assert_eq!(budget.unauthenticated_excess_bytes(), 16 * MIB);
        let ann = client(&budget, user("ann", "/"));
        let _wanted = fill(&ann, MIB);
        assert_eq!((ann.bytes(), budget.unauthenticated_excess_bytes()), (48 * MIB, 40 * MIB));
    }

    #[test]
    fn a_prefix_of_ipv6_is_one_owner_and_a_mapped_address_is_ipv4() {
        let of = |text: &str| network(text.parse().unwrap()).to_string();
        let addresses = ["2001:db8:0:1:2:3:4:5", "2001:db8:0:2::5", "::ffff:192.0.2.1", "192.0.2.2"];
        assert_eq!(addresses.map(of), ["2001:db8:0:1::", "2001:db8:0:2::", "192.0.2.1", "192.0.2.2"]);
    }

    #[test]
    fn an_overdrawn_budget_refuses_growth_and_allows_shrinking() {
        let budget = Budget::new("test", 100);
        let mut charge = client(&budget, user("ann", "/")).charge();
        charge.resize(300);
        assert_eq!((charge.try_grow(1), charge.try_resize(200)), (Err(Exhausted), Ok(())));
        charge.shrink(500);
        assert_eq!((budget.used_bytes(), budget.refusal_count()), (0, 1));
    }

    /// The model is the list of charges, and computes every total anew.
    #[test]
    fn every_verdict_and_total_agrees_with_a_plain_model() {
        let address = |last| Owner::Address(IpAddr::from([192, 0, 2, last]));
        let owners = [address(1), address(2), user("a", "x"), user("b", "x"), user("c", "y")];
        let allows = |model: &[(Owner, usize)], owner: &Owner, size: Size| {
            let sum = |counts: &dyn Fn(&Owner) -> bool| -> usize {
                model.iter().filter(|(other, _)| counts(other)).map(|(_, bytes)| bytes).sum()
            };
            let free_bytes =
                MIB.saturating_sub(sum(&|other| owner.is_unauthenticated() || !other.is_unauthenticated()));
            sum(&|other| other == owner) <= size as usize * free_bytes
                && sum(&|other| other.parties()[1] == owner.parties()[1]) <= 15 * free_bytes
        };
        let budget = Budget::new("test", MIB);
        let mut random = Random::new(1);
        let mut below = |bound: usize| (random.u64() % bound as u64) as usize;
        let mut model = vec![(address(1), 0); 24];
        let mut charges: Vec<Charge> = model.iter().map(|_| client(&budget, address(1)).charge()).collect();
        for _ in 0..5_000 {
            let at = below(model.len());
            let mut next = model.clone();
            let (outcome, is_allowed) = if below(4) == 0 {
                next[at].0 = owners[below(owners.len())].clone();
                (charges[at].memory().try_assign(next[at].0.clone()), allows(&next, &next[at].0, Size::Small))
            } else {
                next[at].1 = below(3 * SMALL_BYTES_MAX);
                let is_allowed = next[at].1 <= model[at].1 || allows(&next, &next[at].0, Size::of(next[at].1));
                (charges[at].try_resize(next[at].1), is_allowed)
            };
            assert_eq!(outcome.is_ok(), is_allowed, "{next:?}");
            if is_allowed {
                model = next;
            }
            assert_eq!(budget.used_bytes(), model.iter().map(|(_, bytes)| bytes).sum::<usize>());
        }
        assert!(budget.refusal_count() > 100);
        drop(charges);
        assert_eq!((budget.used_bytes(), lock(&budget.0.parties).len()), (0, 1));
    }
}
