// SPDX-License-Identifier: Apache-2.0
//! Requests from one node to other nodes, and their answers.
//!
//! Owns: the matching of answers to requests, the time limit, and the bounds on both sides.
//! Must not know: the contents of a request. `ops::admin::peer_requests` and `quotas` give the bytes their meaning.
//! Invariants:
//! - Asking takes at most [`TIME_MAX`]. A node that has missed that limit gets little patience until it speaks again.
//! - No node repeats a request, so a request may change something.
//!
//! ```text
//! frame   kind u8 | number of the request u64, big-endian | body
//! ```

use super::link::{Link, LinkHandler};
use bytes::{Buf, Bytes};
use model::NodeId;
use ops::Metrics;
use ops::admin::host::Pending;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

pub const TIME_MAX: Duration = Duration::from_secs(2);
/// One page of the console asks many requests, so a frozen node must not cost two seconds for each.
const SILENT_TIME_MAX: Duration = Duration::from_millis(100);
/// A larger answer stays unsent, and so does every frame while the link holds this many unsent bytes.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
const HEAD_BYTES: usize = 9;
/// A node works on this many answers at once. Further requests wait.
const ANSWERING_MAX: usize = 4;
/// A node refuses further requests. With requests of at most `REQUEST_BYTES_MAX`, the line holds at most 16 MiB.
const WAITING_MAX: usize = 64;
const REQUEST_BYTES_MAX: usize = 256 << 10;

const REQUEST: u8 = 0;
const ANSWER: u8 = 1;
const REFUSAL: u8 = 2;
/// A message without an answer.
const REPORT: u8 = 3;

pub type Answerer = Box<dyn Fn(Bytes) -> Pending<'static, Vec<u8>> + Send + Sync>;
pub type ReportReader = Box<dyn Fn(NodeId, &[u8]) + Send + Sync>;

/// One node's end of all requests. A node without a cluster has no links here.
pub struct PeerRequests {
    /// Set once administration is open. Until then, the node refuses every request.
    pub answerer: OnceLock<Answerer>,
    /// Takes the requests of `cluster::backup`, for which the shards of all nodes may be waiting.
    pub backup_answerer: OnceLock<Answerer>,
    /// Runs on the link's task, and must not wait.
    pub report_reader: OnceLock<ReportReader>,
    wires: Mutex<Wires>,
    waiting: Arc<Semaphore>,
    answering: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct Wires {
    by_node: BTreeMap<NodeId, Wire>,
    last_number: u64,
}

struct Wire {
    link: Link,
    /// The requests without an answer. Each new request removes those whose askers have left.
    open: HashMap<u64, oneshot::Sender<Bytes>>,
    is_silent: bool,
}

impl PeerRequests {
    pub fn new(metrics: Arc<Metrics>) -> PeerRequests {
        // No shares: the operations that ask other nodes hold a turn, and turns have shares.
        let [waiting, answering] = [WAITING_MAX, ANSWERING_MAX].map(|count| Arc::new(Semaphore::new(count)));
        PeerRequests {
            answerer: Default::default(),
            backup_answerer: Default::default(),
            report_reader: Default::default(),
            wires: Default::default(),
            waiting,
            answering,
            metrics,
        }
    }

    /// Sends a request at once. The future yields each node with its answer, or with `None` for a missing answer.
    pub fn ask(&self, nodes: Vec<NodeId>, request: &[u8]) -> Pending<'_, Vec<(NodeId, Option<Bytes>)>> {
        let began = Instant::now();
        let wires = &mut *self.wires.lock();
        wires.last_number += 1;
        let mut asked = Vec::new();
        for node in nodes {
            let (sender, receiver) = oneshot::channel();
            let mut deadline = began + TIME_MAX;
            if let Some(wire) = wires.by_node.get_mut(&node)
                && send(&wire.link, REQUEST, wires.last_number, request)
            {
                wire.open.retain(|_, requester| !requester.is_closed());
                wire.open.insert(wires.last_number, sender);
                if wire.is_silent {
                    deadline = began + SILENT_TIME_MAX;
                }
            }
            asked.push((node, deadline, receiver));
        }
        Box::pin(async move {
            let mut answers = Vec::new();
            for (node, deadline, receiver) in asked {
                let waited = timeout_at(deadline, receiver).await;
                if waited.is_err() {
                    self.wires.lock().by_node.entry(node).and_modify(|wire| wire.is_silent = true);
                }
                let answer = waited.ok().and_then(Result::ok);
                self.metrics.cluster.missing_answers.add(u64::from(answer.is_none()));
                answers.push((node, answer));
            }
            answers
        })
    }

    /// Sends a report to every linked node. A full link drops the report.
    pub fn report(&self, report: &[u8]) {
        for wire in self.wires.lock().by_node.values() {
            send(&wire.link, REPORT, 0, report);
        }
    }

    fn answer(&self, link: Link, number: u64, request: Bytes) {
        let place = self.waiting.clone().try_acquire_owned().ok().filter(|_| request.len() <= REQUEST_BYTES_MAX);
        let is_for_backup = cluster::backup::is_request(&request);
        let answerer = if is_for_backup { &self.backup_answerer } else { &self.answerer };
        let Some((answerer, place)) = answerer.get().zip(place) else {
            send(&link, REFUSAL, number, &[]);
            return;
        };
        let answering = self.answering.clone();
        let work = answerer(request);
        tokio::spawn(async move {
            let turn = async {
                let _turn = if is_for_backup { None } else { Some(answering.acquire().await) };
                work.await
            };
            // After the time limit, nobody waits for the answer.
            let answer = timeout(TIME_MAX, turn).await;
            if !answer.is_ok_and(|answer| send(&link, ANSWER, number, &answer)) {
                tracing::warn!("asker" = link.peer().0, "an answer for another node is too late or too large");
                send(&link, REFUSAL, number, &[]);
            }
            drop(place);
        });
    }
}

/// Returns false if the frame exceeds a bound.
fn send(link: &Link, kind: u8, number: u64, body: &[u8]) -> bool {
    let fits = HEAD_BYTES + body.len() <= FRAME_BYTES_MAX && link.queued_bytes() < FRAME_BYTES_MAX;
    if fits {
        link.send([&[kind][..], &number.to_be_bytes(), body].concat().into());
    }
    fits
}

impl LinkHandler for PeerRequests {
    fn up(&self, link: Link) {
        self.wires.lock().by_node.insert(link.peer(), Wire { link, open: HashMap::new(), is_silent: false });
    }

    fn frames(&self, peer: NodeId, frames: Vec<Bytes>) {
        for mut frame in frames.into_iter().filter(|frame| frame.len() >= HEAD_BYTES) {
            let kind = frame.get_u8();
            let number = frame.get_u64();
            let mut wires = self.wires.lock();
            let Some(wire) = wires.by_node.get_mut(&peer) else { return };
            wire.is_silent = false;
            let link = wire.link.clone();
            let requester = if matches!(kind, ANSWER | REFUSAL) { wire.open.remove(&number) } else { None };
            drop(wires);
            match (kind, requester, self.report_reader.get()) {
                (REQUEST, ..) => self.answer(link, number, frame),
                // The requester may have left.
                (ANSWER, Some(requester), _) => drop(requester.send(frame)),
                (REPORT, _, Some(read)) => read(peer, &frame),
                // Dropping the requester's channel reports a refusal.
                _ => {}
            }
        }
    }

    fn down(&self, peer: NodeId) {
        self.wires.lock().by_node.remove(&peer);
    }
}
