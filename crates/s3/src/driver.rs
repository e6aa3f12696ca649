// SPDX-License-Identifier: Apache-2.0
//! Connects any [`StoreClient`] to the store and to the clock, from a task or from a blocking thread.
//!
//! Invariants:
//! - A request leaves after the time that its machine was told, so a lease never starts late.
//! - Each request gets exactly one outcome while its driver lives.
//!
//! The blocking functions panic inside a task, like every blocking call of tokio.

use crate::handle::Store;
use crate::lanes::RequestLane;
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs};
use ops::Metrics;
use rustix::time::{ClockId, clock_gettime};
use secrets::random;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use storage::bucket::blobs::BucketBlobs;
use storage::bucket::retry::Calls;
use storage::bucket::store::{Answer, Outcome, Request, StoreClient, StoreError, StoreRequestId};
use tokio::task::{Id, JoinError, JoinSet};

/// The time of all bucket machines. Unlike `Instant`, this clock goes on while the computer is suspended.
pub fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}

/// The running requests of one machine. A drop cancels the requests, which may still take effect.
pub struct Driver {
    store: Store,
    running: JoinSet<Outcome>,
    ids: HashMap<Id, StoreRequestId>,
    /// Gets the duration of each successful put of a log object.
    log_metrics: Option<Arc<Metrics>>,
}

impl Driver {
    pub fn new(store: &Store) -> Driver {
        Driver { store: store.clone(), running: JoinSet::new(), ids: HashMap::new(), log_metrics: None }
    }

    /// A driver that counts each stored log object as one flush of the WAL.
    pub fn for_log(store: &Store, metrics: Arc<Metrics>) -> Driver {
        Driver { log_metrics: Some(metrics), ..Driver::new(store) }
    }

    /// Hands over the outcomes that have arrived, and sends the requests that are due. Never waits.
    ///
    /// Returns whether the machine took an outcome, sent a request or reached its timeout.
    pub fn pump(&mut self, machine: &mut impl StoreClient) -> bool {
        let mut has_moved = false;
        while let Some(ended) = self.running.try_join_next_with_id() {
            self.hand_over(machine, ended);
            has_moved = true;
        }
        let now_us = now_us();
        has_moved |= machine.poll_timeout().is_some_and(|due_us| due_us <= now_us);
        while let Some((id, request)) = machine.poll_request(now_us) {
            let lane = RequestLane::of(&request);
            let store = machine.log_store_of(id).map_or(&self.store, |index| &self.store.logs()[index]);
            let task = self.running.spawn_on(self.execute(store, lane, request), store.threads(lane));
            self.ids.insert(task.id(), id);
            has_moved = true;
        }
        has_moved
    }

    /// Returns after the machine has moved, so the caller can look for results. Cancelling a turn loses nothing.
    pub async fn turn(&mut self, machine: &mut impl StoreClient) {
        tokio::task::coop::consume_budget().await;
        if self.pump(machine) {
            return;
        }
        let wait = machine.poll_timeout().map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us())));
        tokio::select! {
            Some(ended) = self.running.join_next_with_id() => self.hand_over(machine, ended),
            () = tokio::time::sleep(wait.unwrap_or(Duration::MAX)) => {}
        }
        self.pump(machine);
    }

    fn execute(&self, store: &Store, lane: RequestLane, request: Request) -> impl Future<Output = Outcome> + use<> {
        let store = store.clone();
        let started_us = now_us();
        let metrics = self.log_metrics.clone().filter(|_| lane == RequestLane::Log);
        async move {
            let outcome = store.execute(lane, request).await;
            if let (Some(metrics), Ok(Answer::Done)) = (metrics, &outcome) {
                metrics.wal_flush.add_us(now_us() - started_us);
            }
            outcome
        }
    }

    fn turn_blocking(&mut self, machine: &mut impl StoreClient) {
        self.store.threads(RequestLane::Control).clone().block_on(self.turn(machine));
    }

    /// Blocks until `result` yields.
    fn run<M: StoreClient, T>(&mut self, machine: &mut M, mut result: impl FnMut(&mut M) -> Option<T>) -> T {
        self.pump(machine);
        loop {
            if let Some(result) = result(machine) {
                return result;
            }
            self.turn_blocking(machine);
        }
    }

    fn hand_over(&mut self, machine: &mut impl StoreClient, ended: Result<(Id, Outcome), JoinError>) {
        // A panic in the S3 client leaves the request in doubt, like a broken connection.
        let (task, outcome) =
            ended.unwrap_or_else(|error| (error.id(), Err(StoreError::Unavailable(error.to_string()))));
        let id = self.ids.remove(&task).expect("pump records every task");
        machine.handle_outcome(now_us(), id, outcome);
    }
}

impl Store {
    /// Drives the machine until `result` yields. Blocks.
    pub fn run<M: StoreClient, T>(&self, machine: &mut M, result: impl FnMut(&mut M) -> Option<T>) -> T {
        Driver::new(self).run(machine, result)
    }

    /// Sends one request until the store gives a definite answer, for at most `timeout_us`.
    pub async fn ask(&self, request: Request, timeout_us: u64) -> Outcome {
        let mut calls = Calls::new(random::seed(), timeout_us, vec![request]);
        let mut driver = Driver::new(self);
        loop {
            driver.turn(&mut calls).await;
            if let Some(outcome) = calls.poll_done() {
                return outcome.map(|mut answers| answers.remove(0));
            }
        }
    }

    /// Like [`Store::ask`] for many requests at once, whose answers keep their order. Blocks.
    pub fn ask_all(&self, requests: Vec<Request>, timeout_us: u64) -> Result<Vec<Answer>, StoreError> {
        self.run(&mut Calls::new(random::seed(), timeout_us, requests), Calls::poll_done)
    }

    /// The bucket's blobs for a blocking thread. `timeout_us` limits the retries of each request.
    pub fn blobs(&self, timeout_us: u64) -> StoreBlobs {
        StoreBlobs { machine: BucketBlobs::new(random::seed(), timeout_us), driver: Driver::new(self) }
    }
}

/// Runs many operations at once. Retries advance only inside a call.
pub struct StoreBlobs {
    machine: BucketBlobs,
    driver: Driver,
}

impl Blobs for StoreBlobs {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        self.machine.submit(tag, op);
        self.driver.pump(&mut self.machine);
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.driver.pump(&mut self.machine);
        self.machine.poll_done()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.driver.run(&mut self.machine, |machine| {
            assert!(!machine.is_idle(), "wait_done was called with nothing submitted");
            machine.poll_done()
        })
    }
}
