// SPDX-License-Identifier: Apache-2.0
//! Orders the password checks that wait for a thread, or for a request to the HTTP back end.
//!
//! ```text
//! one of each user and password -> CONCURRENT_CHECKS_MAX of each address -> CONCURRENT_CHECKS_MAX of the node
//! ```
//! Each stage is first in, first out, so addresses take turns. Equal logins count as one: a fleet that reconnects with
//! one password meets no limit. Dropping a future removes its check from every stage.
//!
//! Must not know: users, or how a check works.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Concurrent password checks. Each uses 19 MiB.
const CONCURRENT_CHECKS_MAX: usize = 2;
/// Different logins that may wait for each concurrent check, from one address and in total. A longer queue would
/// outlast the clients' timeouts.
const PER_ADDRESS_MAX: usize = 64;
const WAITING_MAX: usize = 512;

/// Too many password checks are waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overloaded;

pub struct LoginQueue {
    by_login: Lanes<[u8; 32]>,
    by_address: Lanes<IpAddr>,
    waiting: Semaphore,
    threads: Arc<Semaphore>,
}

impl Default for LoginQueue {
    fn default() -> LoginQueue {
        LoginQueue::new(CONCURRENT_CHECKS_MAX)
    }
}

impl LoginQueue {
    /// Lets `width` checks run at once.
    pub fn new(width: usize) -> LoginQueue {
        LoginQueue {
            // The connection limits bound the equal logins.
            by_login: Lanes { width: 1, length_max: usize::MAX, lanes: Mutex::default() },
            by_address: Lanes { width, length_max: width * PER_ADDRESS_MAX, lanes: Mutex::default() },
            // No shares: a login has no user yet. `by_address` keeps one address from taking these permits.
            waiting: Semaphore::new(width * WAITING_MAX),
            threads: Arc::new(Semaphore::new(width)),
        }
    }

    /// Waits for all earlier logins with the same digest of user and password.
    pub async fn behind_equals(&self, digest: [u8; 32]) -> Result<Member<'_, [u8; 32]>, Overloaded> {
        self.by_login.enter(digest).await
    }

    /// Waits for the permit to run one check.
    pub async fn turn(&self, address: IpAddr) -> Result<OwnedSemaphorePermit, Overloaded> {
        let _waiting = self.waiting.try_acquire().map_err(|_| Overloaded)?;
        let _member = self.by_address.enter(address).await?;
        self.threads.clone().acquire_owned().await.map_err(|_| Overloaded)
    }
}

/// One queue for each key. The first `width` members of a queue may proceed.
struct Lanes<K> {
    width: usize,
    length_max: usize,
    /// The number of members and the permits of each queue that has members.
    lanes: Mutex<HashMap<K, (usize, Arc<Semaphore>)>>,
}

/// Leaves its queue on drop.
pub struct Member<'a, K: Copy + Eq + Hash> {
    owner: &'a Lanes<K>,
    key: K,
    _permit: Option<OwnedSemaphorePermit>,
}

impl<K: Copy + Eq + Hash> Lanes<K> {
    async fn enter(&self, key: K) -> Result<Member<'_, K>, Overloaded> {
        let permits = self.join(key)?;
        let mut member = Member { owner: self, key, _permit: None };
        member._permit = permits.acquire_owned().await.ok();
        Ok(member)
    }

    fn join(&self, key: K) -> Result<Arc<Semaphore>, Overloaded> {
        let mut lanes = self.lanes.lock();
        // No shares: the queue belongs to one address or to one login.
        let (length, permits) = lanes.entry(key).or_insert_with(|| (0, Arc::new(Semaphore::new(self.width))));
        if *length >= self.length_max {
            return Err(Overloaded);
        }
        *length += 1;
        Ok(permits.clone())
    }
}

impl<K: Copy + Eq + Hash> Drop for Member<'_, K> {
    fn drop(&mut self) {
        let mut lanes = self.owner.lanes.lock();
        let Some((length, _)) = lanes.get_mut(&self.key) else { return };
        *length -= 1;
        if *length == 0 {
            lanes.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_flood_is_bounded_lets_another_address_pass_and_leaves_nothing_behind() {
        let queue = LoginQueue::default();
        let from = |last: u8| Box::pin(queue.turn(IpAddr::from([192, 0, 2, last])));
        let running: Vec<_> = (0..CONCURRENT_CHECKS_MAX).map(|_| poll(&mut from(1))).collect();
        let mut flood: Vec<_> = (0..CONCURRENT_CHECKS_MAX * PER_ADDRESS_MAX).map(|_| from(1)).collect();
        assert!(flood.iter_mut().all(|check| poll(check).is_pending()));
        assert!(matches!(poll(&mut from(1)), Poll::Ready(Err(Overloaded))));
        let mut other = from(2);
        assert!(poll(&mut other).is_pending());
        drop(running);
        assert!(flood[..CONCURRENT_CHECKS_MAX].iter_mut().all(|check| poll(check).is_ready()));
        assert!(matches!(poll(&mut other), Poll::Ready(Ok(_))));
        drop(flood);
        assert!(queue.by_address.lanes.lock().is_empty());
        assert_eq!(queue.waiting.available_permits(), CONCURRENT_CHECKS_MAX * WAITING_MAX);
    }

    #[test]
    fn only_equal_logins_wait_for_each_other() {
        let queue = LoginQueue::default();
        let login = |byte: u8| Box::pin(queue.behind_equals([byte; 32]));
        let first = poll(&mut login(1));
        let mut second = login(1);
        assert!(poll(&mut second).is_pending() && poll(&mut login(2)).is_ready());
        drop(first);
        assert!(poll(&mut second).is_ready());
    }
}
