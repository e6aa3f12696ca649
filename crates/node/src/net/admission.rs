// SPDX-License-Identifier: Apache-2.0
//! Limits the number of sockets, in total and per address, and evicts connections without a login.
//!
//! Owns: the counts, and the choice of the connection to evict.
//! Must not know: sockets.
//!
//! At a limit, a *silent* connection, which has no login, is evicted. Unauthenticated clients therefore cannot lock out
//! real clients. The oldest goes first; an address that holds much evicts its own connections.
//!
//! The same limits refuse a client at its login (`access/connection_limits.rs`), where its protocol can say why.
//! `SPARE_COUNT` sockets beyond the logged-in connections keep that answer possible on a full node.

use crate::access::connection_limits::{CONNECTIONS_SETTING, Counts, PER_ADDRESS_SETTING};
use crate::net::mailbox::ConnectionMailbox;
use contract::memory::ClientMemory;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Weak};

pub const SPARE_COUNT: usize = 16;

/// The outcome for a new connection.
#[derive(Debug, PartialEq, Eq)]
pub enum AcceptDecision {
    Admitted,
    /// Admitted by evicting a silent connection.
    AdmittedByEviction,
    Refused,
}

/// A connection, as admission control knows it.
#[derive(Clone, Debug)]
pub struct Entrant {
    /// The result of [`contract::memory::network`].
    pub network: IpAddr,
    pub mailbox: Arc<ConnectionMailbox>,
    pub memory: ClientMemory,
}

/// Connection counts and eviction candidates.
#[derive(Debug)]
pub struct Admission {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    limits: Counts,
    count: usize,
    silent: SilentConnections,
    by_address: HashMap<IpAddr, AddressState>,
}

#[derive(Debug, Default)]
struct AddressState {
    count: usize,
    silent: SilentConnections,
}

/// Connections that had no login at the last sweep, oldest first.
#[derive(Debug, Default)]
struct SilentConnections {
    queue: VecDeque<Candidate>,
    /// Queue length that triggers the next sweep. Doubling keeps the amortized cost per connection constant.
    look_at: usize,
}

/// An entry outlasts its connection, and must not keep the mailbox alive: unread mail holds fetch memory.
#[derive(Debug)]
struct Candidate {
    network: IpAddr,
    mailbox: Weak<ConnectionMailbox>,
    memory: ClientMemory,
}

impl Candidate {
    /// `None` after the connection's login or end.
    fn if_silent(&self) -> Option<Entrant> {
        let mailbox = self.memory.is_unauthenticated().then(|| self.mailbox.upgrade())??;
        Some(Entrant { network: self.network, mailbox, memory: self.memory.clone() })
    }
}

impl Entrant {
    fn evict(&self, setting: &'static str) {
        self.memory.refused("a connection without a login", setting, "evicted: other clients need the room");
        self.mailbox.ask_close();
    }
}

impl SilentConnections {
    fn push(&mut self, entrant: &Entrant) {
        let mailbox = Arc::downgrade(&entrant.mailbox);
        let memory = entrant.memory.clone();
        self.queue.push_back(Candidate { network: entrant.network, mailbox, memory });
        if self.queue.len() > self.look_at {
            self.queue.retain(|one| one.if_silent().is_some_and(|entrant| !entrant.mailbox.is_released()));
            self.look_at = 2 * self.queue.len() + 64;
        }
    }

    fn pop(&mut self) -> Option<Entrant> {
        std::iter::from_fn(|| self.queue.pop_front())
            .filter_map(|one| one.if_silent())
            .find(|entrant| entrant.mailbox.release())
    }
}

impl Inner {
    /// Removes the oldest silent connection of `network`, or of the node.
    fn pop(&mut self, network: Option<IpAddr>) -> Option<Entrant> {
        let evicted = match network {
            Some(network) => self.by_address.get_mut(&network)?.silent.pop(),
            None => self.silent.pop(),
        };
        evicted.inspect(|evicted| self.forget(evicted.network))
    }

    fn pop_preferring(&mut self, network: Option<IpAddr>) -> Option<Entrant> {
        self.pop(network).or_else(|| self.pop(None))
    }

    fn forget(&mut self, network: IpAddr) {
        self.count -= 1;
        if let Some(of_address) = self.by_address.get_mut(&network) {
            of_address.count -= 1;
            if of_address.count == 0 {
                self.by_address.remove(&network);
            }
        }
    }
}

impl Admission {
    /// Sets the total and per-address limits.
    pub fn new(limits: Counts) -> Admission {
        Admission { inner: Mutex::new(Inner { limits, ..Inner::default() }) }
    }

    /// Changes the limits for the connections to come.
    pub fn set_limits(&self, limits: Counts) {
        self.inner.lock().limits = limits;
    }

    /// Admits or refuses a connection. Call `leave` once for each admitted connection.
    ///
    /// `logged_in` counts the connections that have a login. `blamed` is an address that evicts its own connections.
    pub fn enter(&self, entrant: &Entrant, logged_in: Counts, blamed: Option<IpAddr>) -> AcceptDecision {
        let mut inner = self.inner.lock();
        let address_count = inner.by_address.get(&entrant.network).map_or(0, |of_address| of_address.count);
        let at_limit = if address_count >= inner.limits.of_address.max(logged_in.of_address + SPARE_COUNT) {
            Some((PER_ADDRESS_SETTING, inner.pop(Some(entrant.network))))
        } else if inner.count >= inner.limits.total.max(logged_in.total + SPARE_COUNT) {
            Some((CONNECTIONS_SETTING, inner.pop_preferring(blamed)))
        } else {
            None
        };
        if !matches!(at_limit, Some((_, None))) {
            inner.count += 1;
            inner.silent.push(entrant);
            let of_address = inner.by_address.entry(entrant.network).or_default();
            of_address.count += 1;
            of_address.silent.push(entrant);
        }
        drop(inner);
        match at_limit {
            None => AcceptDecision::Admitted,
            Some((setting, Some(evicted))) => {
                evicted.evict(setting);
                AcceptDecision::AdmittedByEviction
            }
            Some((setting, None)) => {
                entrant.memory.refused("a connection", setting, "refused: the limit of connections is reached");
                AcceptDecision::Refused
            }
        }
    }

    /// Evicts one silent connection, if possible from `blamed`. Returns the memory that the connection will free.
    pub fn free_capacity(&self, blamed: Option<IpAddr>, setting: &'static str) -> Option<usize> {
        let evicted = self.inner.lock().pop_preferring(blamed)?;
        let bytes = evicted.memory.bytes();
        evicted.evict(setting);
        Some(bytes)
    }

    /// Records the end of an admitted connection.
    pub fn leave(&self, entrant: &Entrant) {
        let mut inner = self.inner.lock();
        if entrant.mailbox.release() {
            inner.forget(entrant.network);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use contract::memory::Owner;

    fn entrant(last: u8) -> Entrant {
        let mailbox = Arc::<ConnectionMailbox>::default();
        // This clone stands for the connection's task.
        std::mem::forget(mailbox.clone());
        Entrant { network: IpAddr::from([127, 0, 0, last]), mailbox, memory: ClientMemory::default() }
    }

    fn enter(admission: &Admission, last: u8) -> (AcceptDecision, Entrant) {
        let entrant = entrant(last);
        (admission.enter(&entrant, Counts::default(), None), entrant)
    }

    fn log_in(entrant: &Entrant) {
        entrant.memory.try_assign(Owner::User { name: "ann".into(), vhost: "/".into() }).unwrap();
    }

    fn fill(admission: &Admission, last: u8, count: usize) -> Vec<Entrant> {
        (0..count).map(|_| enter(admission, last).1).inspect(log_in).collect()
    }

    #[test]
    fn silent_connections_make_capacity_and_talking_ones_do_not() {
        let admission = Admission::new(Counts { total: 20, of_address: 100 });
        let talking = fill(&admission, 1, 18);
        let (_, second) = enter(&admission, 1);
        let (_, third) = enter(&admission, 2);
        let (verdict, fourth) = enter(&admission, 3);
        assert_eq!(verdict, AcceptDecision::AdmittedByEviction);
        let released = [&talking[0], &second, &third].map(|one| one.mailbox.is_released());
        assert_eq!(released, [false, true, false], "the oldest silent connection is evicted");
        log_in(&third);
        log_in(&fourth);
        assert_eq!(enter(&admission, 4).0, AcceptDecision::Refused);
        admission.leave(&second);
        assert_eq!(enter(&admission, 4).0, AcceptDecision::Refused, "an evicted connection is not subtracted twice");
        admission.leave(&talking[0]);
        assert_eq!(enter(&admission, 4).0, AcceptDecision::Admitted);
    }

    #[test]
    fn an_ended_connection_leaves_no_mailbox_behind() {
        let admission = Admission::new(Counts { total: 20, of_address: 20 });
        let ended = Entrant { mailbox: Arc::default(), ..entrant(1) };
        admission.enter(&ended, Counts::default(), None);
        admission.leave(&ended);
        assert_eq!(Arc::strong_count(&ended.mailbox), 1);
    }

    #[test]
    fn one_address_cannot_take_everything() {
        let admission = Admission::new(Counts { total: 100, of_address: 20 });
        let (_, other) = enter(&admission, 2);
        fill(&admission, 1, 20);
        assert_eq!(enter(&admission, 1).0, AcceptDecision::Refused);
        assert_eq!(enter(&admission, 2).0, AcceptDecision::Admitted);
        assert!(!other.mailbox.is_released());
    }

    #[test]
    fn a_flooding_address_evicts_its_own_connections() {
        let admission = Admission::new(Counts { total: 20, of_address: 20 });
        let (_, oldest) = enter(&admission, 2);
        for flooder in (0..100).map(|_| entrant(1)) {
            assert_ne!(admission.enter(&flooder, Counts::default(), Some(flooder.network)), AcceptDecision::Refused);
        }
        assert!(!oldest.mailbox.is_released());
    }

    #[test]
    fn a_full_node_admits_a_few_sockets_so_that_their_clients_hear_the_refusal() {
        let full = Counts { total: 20, of_address: 20 };
        let admission = Admission::new(full);
        fill(&admission, 1, 20);
        assert!((0..SPARE_COUNT).all(|_| admission.enter(&entrant(1), full, None) == AcceptDecision::Admitted));
        assert_eq!(admission.enter(&entrant(1), full, None), AcceptDecision::AdmittedByEviction);
    }

    #[test]
    fn admission_state_stays_bounded() {
        let admission = Admission::new(Counts { total: 10, of_address: 10 });
        for _ in 0..10_000 {
            let (verdict, entrant) = enter(&admission, 1);
            assert_eq!(verdict, AcceptDecision::Admitted);
            admission.leave(&entrant);
        }
        let inner = admission.inner.lock();
        assert_eq!(inner.count, 0);
        assert!(inner.silent.queue.len() <= 65 && inner.by_address.is_empty());
    }
}
