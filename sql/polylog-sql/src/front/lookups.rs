// SPDX-License-Identifier: Apache-2.0
//! Fetches the lookups of keys from the broker, and takes each to the process of its materialized view.
//!
//! One long poll serves all views of this worker, and runs only while the worker has a view.
//! Must not know: the index. A lookup that gets no answer makes its query scan.

use super::Worker;
use sql_api::job::HEARTBEAT_MS;
use sql_api::lookup::{Answer, Locations, Poll, Polled, Request, WAIT_MS};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// A lookup, and the way back for its answer.
pub type Asked = (Request, oneshot::Sender<Locations>);

/// The running views, by namespace and id.
pub type Views = BTreeMap<(String, u64), mpsc::Sender<Asked>>;

pub async fn poll(worker: Arc<Worker>, mut views: watch::Receiver<Views>) {
    let mut answers = Vec::new();
    let mut has_warned = false;
    while views.wait_for(|views| !views.is_empty()).await.is_ok() {
        let poll = Poll { worker: worker.launch.name.clone(), answers: std::mem::take(&mut answers) };
        let broker = worker.broker.clone();
        match tokio::task::spawn_blocking(move || broker.send("POST", "/v1/sql/lookups/poll", &poll)).await {
            Ok(Ok(Polled { requests })) => {
                has_warned = false;
                answers = futures::future::join_all(requests.into_iter().map(|request| ask(&views, request))).await;
            }
            Ok(Err(refusal)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("the worker gets no lookups, so queries for one key scan: {refusal}");
                }
                tokio::time::sleep(Duration::from_millis(HEARTBEAT_MS)).await;
            }
            // The runtime shuts down.
            Err(_) => return,
        }
    }
}

async fn ask(views: &watch::Receiver<Views>, request: Request) -> Answer {
    let request_id = request.request_id;
    let view = views.borrow().get(&(request.namespace.clone(), request.job_id)).cloned();
    let found = async {
        let (answer, answered) = oneshot::channel();
        view?.send((request, answer)).await.ok()?;
        answered.await.ok()
    };
    // A stalled job must leave time for the other answers of this poll.
    let found = tokio::time::timeout(Duration::from_millis(WAIT_MS / 2), found).await.ok().flatten();
    Answer { request_id, found: found.unwrap_or_else(|| Locations::unknown("the view's job is starting or busy")) }
}
