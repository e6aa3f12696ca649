// SPDX-License-Identifier: Apache-2.0
//! Bounds the administrative operations that run at once, and keeps one turn free from any single user.
//!
//! A request waits first in its user's line, and then in the node's line. The node's line thus holds only a few
//! requests of each user, and a user with many slow requests delays only itself.
//! Searches and tails wait in a second set of lines, so they never take a turn of administration.
//! Must not know: the operations.

use crate::listener::CONNECTIONS_MAX;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const TURNS_MAX: usize = 4;
const USER_TURNS_MAX: usize = TURNS_MAX - 1;
/// A user's further request is refused at once, because a waiting request keeps its connection from eviction.
const USER_REQUESTS_MAX: usize = CONNECTIONS_MAX / 2;
const SCAN_TURNS_MAX: usize = 2;
const USER_SCAN_REQUESTS_MAX: usize = 16;
const WAITING_TURNS_MAX: usize = 64;
const USER_WAITING_TURNS_MAX: usize = 16;
const WAIT_MAX: Duration = Duration::from_secs(5);

pub struct Turns {
    node: Semaphore,
    user_turns_max: usize,
    user_requests_max: usize,
    /// The lines of the users that have requests. Each request holds its user's line.
    users: Mutex<HashMap<Arc<str>, Weak<Semaphore>>>,
}

/// The right to run one operation. Dropping the value passes the turn on.
pub struct OperationPermit<'a> {
    _user: OwnedSemaphorePermit,
    _node: SemaphorePermit<'a>,
}

impl OperationPermit<'_> {
    pub async fn run<T>(self, operation: impl Future<Output = T>) -> T {
        aside(operation).await
    }
}

/// Runs an operation. Another thread takes over the runtime's other tasks during each of the operation's steps, so a
/// slow operation delays no health check and no new connection.
pub async fn aside<T>(operation: impl Future<Output = T>) -> T {
    let mut operation = pin!(operation);
    poll_fn(|context| tokio::task::block_in_place(|| operation.as_mut().poll(context))).await
}

impl Turns {
    pub fn new() -> Turns {
        let user_turns_max = USER_TURNS_MAX;
        let user_requests_max = USER_REQUESTS_MAX;
        Turns { node: Semaphore::new(TURNS_MAX), user_turns_max, user_requests_max, users: Mutex::default() }
    }

    pub fn for_scans() -> Turns {
        let user_turns_max = SCAN_TURNS_MAX - 1;
        let user_requests_max = USER_SCAN_REQUESTS_MAX;
        Turns { node: Semaphore::new(SCAN_TURNS_MAX), user_turns_max, user_requests_max, users: Mutex::default() }
    }

    pub fn for_waits() -> Turns {
        let user_turns_max = USER_WAITING_TURNS_MAX;
        let user_requests_max = 4 * USER_WAITING_TURNS_MAX;
        Turns { node: Semaphore::new(WAITING_TURNS_MAX), user_turns_max, user_requests_max, users: Mutex::default() }
    }

    /// Waits for a turn. Returns `None` after `WAIT_MAX`, or if the user's line is full.
    pub async fn take(&self, user: &Arc<str>) -> Option<OperationPermit<'_>> {
        let line = self.line_of(user);
        if Arc::strong_count(&line) > self.user_requests_max {
            return None;
        }
        let turn = async {
            Some(OperationPermit { _user: line.acquire_owned().await.ok()?, _node: self.node.acquire().await.ok()? })
        };
        tokio::time::timeout(WAIT_MAX, turn).await.ok()?
    }

    fn line_of(&self, user: &Arc<str>) -> Arc<Semaphore> {
        let mut users = self.users.lock();
        users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let line = Arc::new(Semaphore::new(self.user_turns_max));
            users.retain(|_, line| line.strong_count() > 0);
            users.insert(user.clone(), Arc::downgrade(&line));
            line
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn an_operation_that_computes_leaves_the_runtime_to_other_tasks() {
        let operation = tokio::spawn(async {
            let turns = Turns::new();
            let (sender, receiver) = std::sync::mpsc::channel();
            let turn = turns.take(&Arc::from("eve")).await.unwrap();
            tokio::spawn(async move { sender.send(()) });
            turn.run(async move { receiver.recv_timeout(WAIT_MAX) }).await
        });
        assert_eq!(operation.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_user_with_a_full_line_delays_no_other_user() {
        let turns = Turns::new();
        let eve = Arc::from("eve");
        let ann = Arc::from("ann");
        let mut requests: Vec<_> = (0..USER_REQUESTS_MAX).map(|_| Box::pin(turns.take(&eve))).collect();
        let mut running = Vec::new();
        for request in &mut requests {
            // Unconstrained, because Tokio's budget for one poll would make the later requests wait.
            let request = pin!(tokio::task::unconstrained(request));
            if let Poll::Ready(turn) = request.poll(&mut Context::from_waker(Waker::noop())) {
                running.push(turn.expect("the line has room"));
            }
        }
        assert_eq!(running.len(), USER_TURNS_MAX);
        assert!(turns.take(&eve).await.is_none());
        assert!(turns.take(&ann).await.is_some());
    }
}
