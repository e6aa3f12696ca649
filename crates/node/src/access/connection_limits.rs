// SPDX-License-Identifier: Apache-2.0
//! Counts the connections that have logged in, and enforces the limits of the node, an address, a vhost and a user.
//!
//! Owns: the counts.
//! Must not know: sockets, or any particular protocol.
//!
//! No protocol and no user gets all connections of the node: each may hold a multiple of the connections that remain
//! free. Limits apply when a client connects, so lowering a limit closes no connection.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

pub const CONNECTIONS_SETTING: &str = "connections.max";
pub const PER_ADDRESS_SETTING: &str = "connections.per_address_max";

/// One user in one protocol gets 31/32 of the node's connections. The user, and the protocol, each get 63/64.
const PAIR_FACTOR: usize = 31;
const SINGLE_FACTOR: usize = 63;

/// The connections of the node and of one address, or their limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub total: usize,
    pub of_address: usize,
}

/// The parties that one connection counts against.
#[derive(Clone, Debug)]
pub struct Parties {
    pub vhost: Arc<str>,
    pub user: Arc<str>,
    /// The result of [`contract::memory::network`].
    pub network: IpAddr,
    pub protocol: &'static str,
}

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    Vhost { limit: u64 },
    User { limit: u64 },
    Address,
    Node,
}

#[derive(Debug, Default)]
pub struct ConnectionLimits {
    /// Set before the listeners open.
    pub of_node: Mutex<Option<Counts>>,
    counts: Mutex<HashMap<LimitKey, usize>>,
}

/// Counts one connection against its parties until dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    connection_limits: Arc<ConnectionLimits>,
    parties: Parties,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LimitKey {
    Node,
    Address(IpAddr),
    Vhost(Arc<str>),
    User(Arc<str>),
    Protocol(&'static str),
    Pair(Arc<str>, &'static str),
}

impl Parties {
    fn keys(&self) -> [LimitKey; 6] {
        [
            LimitKey::Node,
            LimitKey::Address(self.network),
            LimitKey::Vhost(self.vhost.clone()),
            LimitKey::User(self.user.clone()),
            LimitKey::Protocol(self.protocol),
            LimitKey::Pair(self.user.clone(), self.protocol),
        ]
    }
}

impl ConnectionLimits {
    /// Admits a connection within the limits of the node, and within the quotas of its vhost and its user.
    ///
    /// # Errors
    /// A party is at its limit.
    pub fn enter(
        self: &Arc<ConnectionLimits>,
        parties: Parties,
        vhost_limit: Option<u64>,
        user_limit: Option<u64>,
    ) -> Result<ConnectionPermit, LimitReached> {
        let keys = parties.keys();
        let mut counts = self.counts.lock();
        let [total, address, vhost, user, protocol, pair] =
            keys.each_ref().map(|key| counts.get(key).copied().unwrap_or(0));
        if let Some(limit) = vhost_limit.filter(|limit| vhost as u64 >= *limit) {
            return Err(LimitReached::Vhost { limit });
        }
        if let Some(limit) = user_limit.filter(|limit| user as u64 >= *limit) {
            return Err(LimitReached::User { limit });
        }
        if let Some(limits) = *self.of_node.lock() {
            let free = limits.total.saturating_sub(total);
            // The last free connection goes only to a user who has none in that protocol.
            if free == 0 || pair > PAIR_FACTOR * (free - 1) || user.max(protocol) >= SINGLE_FACTOR * free {
                return Err(LimitReached::Node);
            }
            if address >= limits.of_address {
                return Err(LimitReached::Address);
            }
        }
        keys.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
        Ok(ConnectionPermit { connection_limits: self.clone(), parties })
    }

    pub fn logged_in(&self, network: IpAddr) -> Counts {
        let counts = self.counts.lock();
        let count = |key| counts.get(&key).copied().unwrap_or(0);
        Counts { total: count(LimitKey::Node), of_address: count(LimitKey::Address(network)) }
    }
}

impl ConnectionPermit {
    pub fn is_for(&self, user: &str, vhost: &str) -> bool {
        *self.parties.user == *user && *self.parties.vhost == *vhost
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.connection_limits.counts.lock();
        for key in self.parties.keys() {
            if let Some(count) = counts.get_mut(&key) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(&key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parties(user: &str, protocol: &'static str) -> Parties {
        Parties { vhost: "/".into(), user: user.into(), network: IpAddr::from([127, 0, 0, 1]), protocol }
    }

    #[test]
    fn a_full_limit_refuses_connections_until_one_closes() {
        let connection_limits = Arc::new(ConnectionLimits::default());
        let enter = |vhost, user| connection_limits.enter(parties("ann", "amqp"), vhost, user);
        let first = enter(Some(2), Some(1)).unwrap();
        assert_eq!(enter(Some(2), Some(1)).unwrap_err(), LimitReached::User { limit: 1 });
        let second = enter(Some(2), None).unwrap();
        assert_eq!(enter(Some(2), None).unwrap_err(), LimitReached::Vhost { limit: 2 });
        assert_eq!(enter(Some(0), None).unwrap_err(), LimitReached::Vhost { limit: 0 });
        drop(first);
        drop(enter(Some(2), None).unwrap());
        drop(second);
        assert!(connection_limits.counts.lock().is_empty());
    }

    #[test]
    fn no_protocol_and_no_user_takes_all_connections() {
        let connection_limits = Arc::new(ConnectionLimits::default());
        *connection_limits.of_node.lock() = Some(Counts { total: 6_400, of_address: 6_400 });
        let fill = |user, protocol| -> Vec<_> {
            std::iter::from_fn(|| connection_limits.enter(parties(user, protocol), None, None).ok()).collect()
        };
        let held = [fill("ann", "mqtt"), fill("bob", "mqtt"), fill("ann", "kafka"), fill("eve", "amqp")];
        let counts = held.each_ref().map(Vec::len);
        assert_eq!(counts[..2], [6_200, 100]);
        assert!(counts.iter().all(|count| *count > 0) && counts.iter().sum::<usize>() <= 6_400, "{counts:?}");
    }
}
