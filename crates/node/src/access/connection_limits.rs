// SPDX-License-Identifier: Apache-2.0
//! Counts connections by vhost and by user, to enforce the limits that operators set on both.
//!
//! Owns: the counts.
//! Must not know: sockets, protocols.
//!
//! Limits apply when a client connects, so lowering a limit closes no connection.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LimitKey {
    Vhost(Arc<str>),
    User(Arc<str>),
}

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    Vhost { limit: u64 },
    User { limit: u64 },
}

/// Open connections by vhost and by user.
#[derive(Debug, Default)]
pub struct ConnectionLimits(Mutex<HashMap<LimitKey, u64>>);

/// Counts one connection against its vhost and its user until dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    connection_limits: Arc<ConnectionLimits>,
    of: [LimitKey; 2],
}

impl ConnectionLimits {
    /// Admits a connection. `vhost` and `user` each give a name and its limit.
    ///
    /// # Errors
    /// The vhost or the user is at its limit.
    pub fn enter(
        self: &Arc<ConnectionLimits>,
        vhost: (&str, Option<u64>),
        user: (&str, Option<u64>),
    ) -> Result<ConnectionPermit, LimitReached> {
        let of = [LimitKey::Vhost(vhost.0.into()), LimitKey::User(user.0.into())];
        let mut counts = self.0.lock();
        let is_full = |of: &LimitKey, limit: u64| counts.get(of).copied().unwrap_or(0) >= limit;
        if let Some(limit) = vhost.1.filter(|limit| is_full(&of[0], *limit)) {
            return Err(LimitReached::Vhost { limit });
        }
        if let Some(limit) = user.1.filter(|limit| is_full(&of[1], *limit)) {
            return Err(LimitReached::User { limit });
        }
        of.iter().for_each(|of| *counts.entry(of.clone()).or_default() += 1);
        Ok(ConnectionPermit { connection_limits: self.clone(), of })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.connection_limits.0.lock();
        for of in &self.of {
            if let Some(count) = counts.get_mut(of) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(of);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_limit_refuses_connections_until_one_closes() {
        let connection_limits = Arc::new(ConnectionLimits::default());
        let enter = |vhost, user| connection_limits.enter(("/", vhost), ("ann", user));
        let first = enter(Some(2), Some(1)).unwrap();
        assert_eq!(enter(Some(2), Some(1)).unwrap_err(), LimitReached::User { limit: 1 });
        let second = enter(Some(2), None).unwrap();
        assert_eq!(enter(Some(2), None).unwrap_err(), LimitReached::Vhost { limit: 2 });
        assert_eq!(enter(Some(0), None).unwrap_err(), LimitReached::Vhost { limit: 0 });
        drop(first);
        drop(enter(Some(2), None).unwrap());
        drop(second);
        assert!(connection_limits.0.lock().is_empty());
    }
}
