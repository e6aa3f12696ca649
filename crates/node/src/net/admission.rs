// SPDX-License-Identifier: Apache-2.0
//! Limits the number of connections, in total and per address.
//!
//! Owns: the counts, and the decision at a limit.
//! Must not know: sockets.
//!
//! At a limit, the oldest *silent* (not yet established) connection is evicted. The new connection is refused only
//! if no such connection exists. Silent connections therefore cannot lock out real clients.

use crate::net::mailbox::ConnectionMailbox;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

/// The outcome for a new connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Admitted,
    /// Admitted by evicting a silent connection.
    AdmittedByEviction,
    Refused,
}

/// Connection counts and eviction candidates.
#[derive(Debug)]
pub struct Admission {
    connections_max: usize,
    per_address_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    count: usize,
    silent: SilentConnections,
    by_address: HashMap<IpAddr, AddressState>,
}

#[derive(Debug, Default)]
struct AddressState {
    count: usize,
    silent: SilentConnections,
}

/// Connections that were not established at the last sweep, oldest first.
#[derive(Debug, Default)]
struct SilentConnections {
    queue: VecDeque<(IpAddr, Arc<ConnectionMailbox>)>,
    /// Queue length that triggers the next sweep. Doubling keeps the amortized cost per connection constant.
    look_at: usize,
}

impl SilentConnections {
    fn push(&mut self, address: IpAddr, mailbox: &Arc<ConnectionMailbox>) {
        self.queue.push_back((address, mailbox.clone()));
        if self.queue.len() > self.look_at {
            self.queue.retain(|(_, mailbox)| !mailbox.is_established() && !mailbox.is_released());
            self.look_at = 2 * self.queue.len() + 64;
        }
    }

    fn pop(&mut self) -> Option<(IpAddr, Arc<ConnectionMailbox>)> {
        while let Some((address, mailbox)) = self.queue.pop_front() {
            if !mailbox.is_established() && mailbox.release() {
                return Some((address, mailbox));
            }
        }
        None
    }
}

impl Inner {
    fn forget(&mut self, address: IpAddr) {
        self.count -= 1;
        if let Some(of_address) = self.by_address.get_mut(&address) {
            of_address.count -= 1;
            if of_address.count == 0 {
                self.by_address.remove(&address);
            }
        }
    }
}

impl Admission {
    /// Sets the total and per-address limits.
    pub fn new(connections_max: usize, per_address_max: usize) -> Admission {
        Admission { connections_max, per_address_max, inner: Mutex::default() }
    }

    /// Admits or refuses a connection. Call `leave` once for each admitted connection.
    pub fn enter(&self, address: IpAddr, mailbox: &Arc<ConnectionMailbox>) -> Verdict {
        let mut evicted = Vec::new();
        let verdict = {
            let mut inner = self.inner.lock();
            let of_address = inner.by_address.entry(address).or_default();
            let mut refused = false;
            if of_address.count >= self.per_address_max {
                evicted.extend(of_address.silent.pop());
                refused = evicted.is_empty();
            } else if inner.count >= self.connections_max {
                evicted.extend(inner.silent.pop());
                refused = evicted.is_empty();
            }
            for (address, _) in &evicted {
                inner.forget(*address);
            }
            if refused {
                if inner.by_address.get(&address).is_some_and(|of_address| of_address.count == 0) {
                    inner.by_address.remove(&address);
                }
                Verdict::Refused
            } else {
                inner.count += 1;
                inner.silent.push(address, mailbox);
                let of_address = inner.by_address.entry(address).or_default();
                of_address.count += 1;
                of_address.silent.push(address, mailbox);
                if evicted.is_empty() { Verdict::Admitted } else { Verdict::AdmittedByEviction }
            }
        };
        evicted.iter().for_each(|(_, mailbox)| mailbox.ask_close());
        verdict
    }

    /// Frees a file descriptor and memory by evicting the oldest silent connection. Returns false if none exists.
    pub fn make_room(&self) -> bool {
        let evicted = {
            let mut inner = self.inner.lock();
            let evicted = inner.silent.pop();
            if let Some((address, _)) = &evicted {
                inner.forget(*address);
            }
            evicted
        };
        evicted.inspect(|(_, mailbox)| mailbox.ask_close()).is_some()
    }

    /// Records the end of an admitted connection.
    pub fn leave(&self, address: IpAddr, mailbox: &ConnectionMailbox) {
        let mut inner = self.inner.lock();
        if mailbox.release() {
            inner.forget(address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, last])
    }

    fn enter(admission: &Admission, last: u8) -> (Verdict, Arc<ConnectionMailbox>) {
        let mailbox = Arc::new(ConnectionMailbox::default());
        (admission.enter(address(last), &mailbox), mailbox)
    }

    #[test]
    fn silent_connections_make_room_and_talking_ones_do_not() {
        let admission = Admission::new(3, 100);
        let (_, first) = enter(&admission, 1);
        let (_, second) = enter(&admission, 1);
        let (_, third) = enter(&admission, 2);
        first.set_established();
        let (verdict, fourth) = enter(&admission, 3);
        assert_eq!(verdict, Verdict::AdmittedByEviction);
        assert!(
            second.is_released() && !first.is_released() && !third.is_released(),
            "the oldest silent connection is evicted"
        );
        third.set_established();
        fourth.set_established();
        assert_eq!(enter(&admission, 4).0, Verdict::Refused);
        admission.leave(address(1), &second);
        assert_eq!(enter(&admission, 4).0, Verdict::Refused, "an evicted connection is not subtracted twice");
        admission.leave(address(1), &first);
        assert_eq!(enter(&admission, 4).0, Verdict::Admitted);
    }

    #[test]
    fn one_address_cannot_take_everything() {
        let admission = Admission::new(100, 2);
        let (_, first) = enter(&admission, 1);
        let (_, second) = enter(&admission, 1);
        let (_, other) = enter(&admission, 2);
        first.set_established();
        second.set_established();
        assert_eq!(enter(&admission, 1).0, Verdict::Refused);
        assert_eq!(enter(&admission, 2).0, Verdict::Admitted);
        assert!(!other.is_released());
    }

    #[test]
    fn admission_state_stays_bounded() {
        let admission = Admission::new(10, 10);
        for _ in 0..10_000 {
            let (verdict, mailbox) = enter(&admission, 1);
            assert_eq!(verdict, Verdict::Admitted);
            admission.leave(address(1), &mailbox);
        }
        let inner = admission.inner.lock();
        assert_eq!(inner.count, 0);
        assert!(inner.silent.queue.len() <= 65 && inner.by_address.is_empty());
    }
}
