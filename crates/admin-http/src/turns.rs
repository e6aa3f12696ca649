// SPDX-License-Identifier: Apache-2.0
//! Shares the operations that run at once among their owners, for all HTTP listeners together.
//!
//! An owner gets a turn within its share of the pool ([`model::shares`]), and waiting owners take turns in a circle.
//! A user with many slow requests thus delays only itself. The operator and the node's SQL worker each have pools of
//! their own, so no number of users can keep them out.
//!
//! Bound: each request holds a connection, which `admission.rs` can evict while the request waits here.
//! Must not know: the operations.

use crate::admission::Owner;
use model::shares::{SharedLimit, Usage};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

const WAIT_MAX: Duration = Duration::from_secs(5);
/// An operation that never waits returns to its task after this time, so that a timeout or an eviction can end it.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// The lower bound of [`threads_max`]. It is an owner's share of a pool of four, where nobody then waits for a thread.
const THREADS_MIN: usize = 3;

/// Operations of different pools never wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pool {
    Administration,
    /// Clients without a tag use the schema registry.
    Registry,
    /// Searches and tails, which walk through records.
    Scans,
    /// Operations that mostly wait, for a SQL worker or for a password check.
    Waits,
    Metrics,
    /// Anybody may read the files below `/docs`.
    Documents,
}

#[derive(Default)]
pub struct Turns(Mutex<BTreeMap<QueueKey, Queue>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    pool: Pool,
    reserved_for: Option<Owner>,
}

#[derive(Default)]
struct Queue {
    running: Vec<Arc<Request>>,
    waiting: Vec<Arc<Request>>,
}

struct Request {
    owner: Owner,
    granted: Notify,
    /// All requests of one owner in one queue share these [`threads_max`] permits.
    threads: Arc<Semaphore>,
}

/// The right to run one operation. Dropping the value passes the turn on.
pub struct OperationPermit<'a> {
    turns: &'a Turns,
    key: QueueKey,
    request: Arc<Request>,
}

impl OperationPermit<'_> {
    /// Runs an operation, which holds one of its owner's threads while it computes, and none while it waits.
    pub async fn run<T>(self, operation: impl Future<Output = T>) -> T {
        let threads = &self.request.threads;
        let mut operation = pin!(aside(operation));
        let mut thread = pin!(threads.acquire());
        poll_fn(|context| {
            let _thread = ready!(thread.as_mut().poll(context));
            thread.set(threads.acquire());
            operation.as_mut().poll(context)
        })
        .await
    }
}

/// The threads on which one owner's operations of one pool may compute at once.
///
/// The system divides the processors evenly among threads. An owner has dozens of turns in [`Pool::Waits`], and even
/// those operations compute, for example to render a page. With a thread for each of them, the runtime's workers would
/// get too little time to accept connections and to serve other owners.
fn threads_max() -> usize {
    Handle::current().metrics().num_workers().max(THREADS_MIN)
}

/// Runs an operation. Another thread takes over the runtime's other tasks while the operation computes, so a slow
/// operation delays no health check and no new connection.
///
/// Each call of `block_in_place` wakes a thread of tokio's blocking pool, or starts one if none is idle. A woken thread
/// is not idle again until it has had a processor, so on a busy machine a quick series of calls starts a thread for
/// each. An operation yields after every command to a shard. All steps that can follow each other at once therefore
/// share one call, and a wake-up that is meant for another future of the same task causes none.
pub async fn aside<T>(operation: impl Future<Output = T>) -> T {
    let mut operation = pin!(operation);
    let wakeup = Arc::new(Wakeup { is_due: AtomicBool::new(true), task: Mutex::new(Waker::noop().clone()) });
    let waker = Waker::from(wakeup.clone());
    poll_fn(|context| {
        wakeup.task.lock().clone_from(context.waker());
        if !wakeup.take() {
            return Poll::Pending;
        }
        tokio::task::block_in_place(|| {
            let began = Instant::now();
            loop {
                let step = operation.as_mut().poll(&mut Context::from_waker(&waker));
                if step.is_ready() || began.elapsed() >= TIME_SLICE || !wakeup.take() {
                    return step;
                }
            }
        })
    })
    .await
}

/// The waker of an operation in [`aside`]. It notes that the operation can go on, and wakes the operation's task.
struct Wakeup {
    is_due: AtomicBool,
    task: Mutex<Waker>,
}

impl Wakeup {
    fn take(&self) -> bool {
        self.is_due.swap(false, Ordering::SeqCst)
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Wakeup>) {
        self.is_due.store(true, Ordering::SeqCst);
        let task = self.task.lock().clone();
        task.wake();
    }
}

impl Pool {
    fn limit(self) -> SharedLimit {
        SharedLimit::new(match self {
            Pool::Administration | Pool::Registry => 4,
            Pool::Scans | Pool::Documents => 2,
            Pool::Waits => 64,
            Pool::Metrics => 8,
        })
    }
}

impl Turns {
    /// Waits for a turn. Returns `None` after `WAIT_MAX`.
    pub async fn take(&self, pool: Pool, owner: Owner) -> Option<OperationPermit<'_>> {
        let reserved_for = matches!(owner, Owner::Operator | Owner::Worker).then(|| owner.clone());
        let key = QueueKey { pool, reserved_for };
        let request = self.change(&key, |queue| queue.add(owner));
        // The permit exists from here on, so a request that gives up leaves the queue.
        let permit = OperationPermit { turns: self, key, request: request.clone() };
        tokio::time::timeout(WAIT_MAX, request.granted.notified()).await.ok().map(|()| permit)
    }

    /// Changes a queue, and grants the turns that are possible afterwards.
    fn change<T>(&self, key: &QueueKey, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queues = self.0.lock();
        let queue = queues.entry(key.clone()).or_default();
        let outcome = change(queue);
        while let Some(at) = queue.waiting.iter().position(|next| key.pool.limit().admits(queue.usage(&next.owner))) {
            let next = queue.waiting.remove(at);
            // The owner's other requests go behind those of all other owners.
            queue.waiting.sort_by_key(|other| other.owner == next.owner);
            next.granted.notify_one();
            queue.running.push(next);
        }
        outcome
    }
}

impl Queue {
    fn add(&mut self, owner: Owner) -> Arc<Request> {
        let sibling = self.running.iter().chain(&self.waiting).find(|other| other.owner == owner);
        // No shares: the permits belong to one owner.
        let threads = sibling.map_or_else(|| Arc::new(Semaphore::new(threads_max())), |it| it.threads.clone());
        let request = Arc::new(Request { owner, granted: Notify::new(), threads });
        self.waiting.push(request.clone());
        request
    }

    fn usage(&self, owner: &Owner) -> Usage {
        Usage::count(self.running.iter().map(|request| &request.owner), owner)
    }
}

impl Drop for OperationPermit<'_> {
    fn drop(&mut self) {
        self.turns.change(&self.key, |queue| {
            queue.running.retain(|other| !Arc::ptr_eq(other, &self.request));
            queue.waiting.retain(|other| !Arc::ptr_eq(other, &self.request));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::yield_now;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn steps_that_follow_each_other_at_once_share_one_blocking_call() {
        let task = tokio::spawn(async {
            let mut operation = pin!(aside(async {
                for _ in 0..1000 {
                    yield_now().await;
                }
            }));
            let began = Instant::now();
            let mut polls = 0;
            poll_fn(|context| {
                polls += 1;
                operation.as_mut().poll(context)
            })
            .await;
            assert!(TIME_SLICE * (polls - 1) <= began.elapsed(), "{polls} calls in {:?}", began.elapsed());
        });
        task.await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_its_own_wakeup_continues_an_operation() {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let mut steps = 0;
        let mut operation = Box::pin(aside(poll_fn(|context| {
            steps += 1;
            pin!(&mut receiver).poll(context)
        })));
        let context = &mut Context::from_waker(Waker::noop());
        assert!((0..3).all(|_| operation.as_mut().poll(context).is_pending()));
        // The wake-up must reach the task that polled last.
        let sending = async {
            yield_now().await;
            tokio::spawn(async { sender.send(7) });
        };
        // `timeout` would poll the operation once more at its end, and so hide a lost wake-up.
        tokio::select! {
            biased;
            () = tokio::time::sleep(WAIT_MAX) => panic!("the wake-up was lost"),
            received = async { tokio::join!(operation, sending).0 } => assert_eq!(received, Ok(7)),
        }
        assert_eq!(steps, 2);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_timeout_ends_an_operation_that_never_waits() {
        let endless = aside(async {
            let began = Instant::now();
            while began.elapsed() < WAIT_MAX {
                yield_now().await;
            }
        });
        assert!(tokio::spawn(tokio::time::timeout(TIME_SLICE * 3, endless)).await.unwrap().is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn an_operation_that_computes_leaves_the_runtime_to_other_tasks() {
        let operation = tokio::spawn(async {
            let turns = Turns::default();
            let (sender, receiver) = std::sync::mpsc::channel();
            let turn = turns.take(Pool::Administration, Owner::Operator).await.unwrap();
            tokio::spawn(async move { sender.send(()) });
            turn.run(async move { receiver.recv_timeout(WAIT_MAX) }).await
        });
        assert_eq!(operation.await.unwrap(), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn an_owner_computes_on_few_threads_and_holds_none_while_it_waits() {
        let turns = Turns::default();
        let turn = async |name: &str| turns.take(Pool::Waits, Owner::User(name.into())).await.unwrap();
        let context = &mut Context::from_waker(Waker::noop());
        let mut waiting = Vec::new();
        for _ in 0..THREADS_MIN {
            let mut operation = Box::pin(turn("eve").await.run(std::future::pending::<()>()));
            assert!(operation.as_mut().poll(context).is_pending());
            waiting.push(operation);
        }
        let began = std::sync::mpsc::channel();
        let end = Mutex::new(());
        let mut computing = Vec::new();
        for _ in 0..THREADS_MIN {
            computing.push(turn("eve").await.run(async {
                began.0.send(()).unwrap();
                drop(end.lock());
            }));
        }
        let mut further = pin!(turn("eve").await.run(async {}));
        let other = pin!(turn("ann").await.run(async {}));
        std::thread::scope(|scope| {
            let _until_end = end.lock();
            for operation in computing {
                scope.spawn(|| pin!(operation).poll(&mut Context::from_waker(Waker::noop())));
                began.1.recv_timeout(WAIT_MAX).unwrap();
            }
            assert!(further.as_mut().poll(context).is_pending());
            assert!(other.poll(context).is_ready());
        });
        further.await;
    }

    #[tokio::test]
    async fn a_greedy_user_delays_only_itself_and_no_users_delay_the_operator() {
        let turns = Turns::default();
        let take = |name: &str| Box::pin(turns.take(Pool::Administration, Owner::User(name.into())));
        let context = &mut Context::from_waker(Waker::noop());
        let mut requests: Vec<_> = ["eve"; 20].into_iter().chain(["ann", "bob"]).map(take).collect();
        let mut polled: Vec<_> = requests.iter_mut().map(|request| request.as_mut().poll(context)).collect();
        let running = (0..polled.len()).filter(|at| polled[*at].is_ready());
        assert_eq!(Vec::from_iter(running), [0, 1, 2, 20]);
        assert!(turns.take(Pool::Administration, Owner::Operator).await.is_some());
        drop(polled.remove(0));
        assert!(matches!(requests[21].as_mut().poll(context), Poll::Ready(Some(_))));
    }
}
