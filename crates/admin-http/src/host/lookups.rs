// SPDX-License-Identifier: Apache-2.0
//! The lookups of SQL queries, while they wait for a worker's poll and then for its answer.
//!
//! Owns: both waits. Must not know: views, rights.
//! Bounds: each waiting lookup holds a turn of this node or of another node, and waits at most [`WAIT_MS`].

use model::shares::{SharedLimit, Usage};
use ops::admin::host::{Lookups, Pending};
use ops::admin::{AdminError, Result};
use parking_lot::Mutex;
use sql_api::lookup::{Answer, Locations, Request, WAIT_MS};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// The poll of a further worker is refused.
const WORKERS_MAX: SharedLimit = SharedLimit::new(1024);
const POLL_WAIT: Duration = Duration::from_secs(1);
/// The node forgets a worker this long after the start of its last poll.
const SILENCE_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct WaitingLookups(Mutex<HashMap<String, Poller>>);

struct Poller {
    user: Arc<str>,
    polled_at: Instant,
    arrived: Arc<Notify>,
    /// By request id.
    waiting: HashMap<u64, Waiting>,
}

struct Waiting {
    /// `None` once a poll has taken the request.
    request: Option<Request>,
    answer: oneshot::Sender<Locations>,
}

impl WaitingLookups {
    /// Notes a poll, and passes its answers on.
    fn enter(&self, worker: &str, user: &Arc<str>, answers: Vec<Answer>) -> Result<Arc<Notify>> {
        let mut pollers = self.0.lock();
        pollers.retain(|_, poller| poller.polled_at.elapsed() < SILENCE_MAX);
        if !pollers.contains_key(worker) {
            let usage = Usage::count(pollers.values().map(|poller| &poller.user), user);
            WORKERS_MAX.check(usage, "SQL workers that poll a node").map_err(AdminError::unavailable)?;
        }
        let polled_at = Instant::now();
        let new = || Poller { user: user.clone(), polled_at, arrived: Arc::default(), waiting: HashMap::new() };
        let poller = pollers.entry(worker.to_owned()).or_insert_with(new);
        poller.polled_at = polled_at;
        for Answer { request_id, found } in answers {
            if let Some(waiting) = poller.waiting.remove(&request_id) {
                // The query may have given up, and then scans.
                let _ = waiting.answer.send(found);
            }
        }
        Ok(poller.arrived.clone())
    }

    fn take_requests(&self, worker: &str) -> Vec<Request> {
        let mut pollers = self.0.lock();
        let waiting = pollers.get_mut(worker).into_iter().flat_map(|poller| poller.waiting.values_mut());
        waiting.filter_map(|waiting| waiting.request.take()).collect()
    }
}

impl Lookups for WaitingLookups {
    fn ask<'a>(&'a self, worker: &'a str, request: Request) -> Pending<'a, Option<Locations>> {
        Box::pin(async move {
            let (answer, answered) = oneshot::channel();
            {
                let mut pollers = self.0.lock();
                let poller = pollers.get_mut(worker).filter(|poller| poller.polled_at.elapsed() < SILENCE_MAX)?;
                poller.waiting.retain(|_, waiting| !waiting.answer.is_closed());
                poller.waiting.insert(request.request_id, Waiting { request: Some(request), answer });
                poller.arrived.notify_one();
            }
            Some(match timeout(Duration::from_millis(WAIT_MS), answered).await {
                Ok(Ok(found)) => found,
                _ => Locations::unknown("the view's job did not answer in time"),
            })
        })
    }

    fn poll<'a>(
        &'a self,
        worker: &'a str,
        user: &'a Arc<str>,
        answers: Vec<Answer>,
    ) -> Pending<'a, Result<Vec<Request>>> {
        Box::pin(async move {
            let arrived = self.enter(worker, user, answers)?;
            let deadline = Instant::now() + POLL_WAIT;
            loop {
                let requests = self.take_requests(worker);
                if !requests.is_empty() || timeout_at(deadline, arrived.notified()).await.is_err() {
                    return Ok(requests);
                }
            }
        })
    }
}
