// SPDX-License-Identifier: Apache-2.0
//! Keeps one thread for each link whose home shard this node serves, and repeats the link's attempts.
//!
//! Must not know: what an attempt does.
//! A link may still run for a moment on the home shard's former owner.
//! The kernel's terms and offsets make that harmless.

use super::runner::{Runner, ask};
use super::{Import, site, verifier};
use crate::net::accept::Shared;
use crate::net::dial::ReconnectDelay;
use crate::node::Node;
use contract::Close;
use model::format::Format;
use model::{NamespaceId, ShardId};
use service_links::report::{Counts, Report};
use service_links::requests::{self, Answer, Change, Refusal, Request};
use service_links::verification::{Update, Verification};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A change through another node reaches the supervisor within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After an attempt of this length, the waits begin again at the shortest wait.
const STEADY_TIME: Duration = Duration::from_secs(10);
/// A planned restart moves shards away and back, and each move can end a connection. The number of reconnects thus
/// grows with the number of shards, and is no sign of a fault. The log warns after this time without a steady attempt.
const ROUTINE_RECONNECT_TIME: Duration = Duration::from_secs(60);
/// A stopped link between sites has this long to tell the other site why it ends.
const GOODBYE_TIME: Duration = Duration::from_secs(1);
/// A stopped link of queues has this long to settle its messages in flight, which would otherwise arrive twice.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Using or dropping a sender stops its link.
type Threads = BTreeMap<requests::Runner, watch::Sender<()>>;

/// One revision of one link, or one verification, on its own thread.
struct LinkRunner {
    shared: Arc<Shared>,
    wanted: requests::Runner,
    import: Import,
    stop: watch::Receiver<()>,
}

/// The end of one attempt.
struct Ended {
    outcome: Close,
    /// The counts that no report has carried.
    counts: Counts,
}

/// Runs this node's links until the node stops.
pub fn start(shared: &Arc<Shared>, import: Import) {
    let mut stop = shared.stop.subscribe();
    let shared = shared.clone();
    shared.node.runtime.clone().spawn(async move {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = supervise(&shared, import) => {}
        }
    });
}

async fn supervise(shared: &Arc<Shared>, import: Import) {
    let node = &shared.node;
    let mut by_home_shard = BTreeMap::<ShardId, Threads>::new();
    loop {
        let home_shards = served_home_shards(node);
        by_home_shard.retain(|home_shard, _| home_shards.contains_key(home_shard));
        for (home_shard, namespace) in home_shards {
            // A home shard that does not answer keeps its links.
            let Ok(Answer::Runners(mut wanted)) = ask(node, namespace, &Request::Runners).await else { continue };
            wanted.sort();
            let threads = by_home_shard.entry(home_shard).or_default();
            for (_, stop) in threads.iter().filter(|(running, _)| wanted.binary_search(running).is_err()) {
                stop.send_replace(());
            }
            threads.retain(|_, stop| !stop.is_closed());
            // A new revision waits for the end of the old one, whose messages in flight it would overtake.
            let role = |runner: &requests::Runner| (runner.namespace, runner.id, runner.verification);
            let taken = BTreeSet::from_iter(threads.keys().map(role));
            wanted.retain(|wanted| !taken.contains(&role(wanted)));
            for wanted in wanted {
                let (sender, stop) = watch::channel(());
                let runner = LinkRunner { shared: shared.clone(), wanted: wanted.clone(), import, stop };
                let node = node.clone();
                let run = move || {
                    runner.supervise();
                    node.links_are_due.notify_one();
                };
                match std::thread::Builder::new().name("polylog-link".to_owned()).spawn(run) {
                    Ok(_) => drop(threads.insert(wanted, sender)),
                    Err(error) => tracing::warn!(link = wanted.name, %error, "cannot start a link's thread"),
                }
            }
        }
        // Both ends of the wait lead to the next look.
        _ = tokio::time::timeout(POLL_INTERVAL, node.links_are_due.notified()).await;
    }
}

/// Each home shard that this node serves, with one of the home shard's namespaces.
fn served_home_shards(node: &Node) -> BTreeMap<ShardId, NamespaceId> {
    let catalog = node.catalog.load();
    let is_served = |home_shard: ShardId| node.shard(home_shard).is_some_and(|shard| *shard.is_served.borrow());
    let home_shards =
        catalog.access.namespaces().map(|(_, namespace)| (catalog.home_shard(namespace.id), namespace.id));
    home_shards.filter(|(home_shard, _)| node.format.get() >= Format::V4 && is_served(*home_shard)).collect()
}

/// The short attempts since a link's start or its last steady attempt.
struct Retries {
    since: Instant,
    backoff: ReconnectDelay,
    last_error: Option<String>,
}

impl Retries {
    fn since(since: Instant) -> Retries {
        Retries { since, backoff: ReconnectDelay::default(), last_error: None }
    }

    /// Returns whether a planned close of this attempt is still routine.
    fn end_attempt(&mut self, began: Instant, now: Instant) -> bool {
        if now - began > STEADY_TIME {
            *self = Retries::since(now);
        }
        now - self.since <= ROUTINE_RECONNECT_TIME
    }
}

impl LinkRunner {
    fn supervise(self) {
        let mut retries = Retries::since(Instant::now());
        for number in 0.. {
            let began = Instant::now();
            let Some(Ended { outcome, counts }) = self.attempt(number) else { return };
            let is_routine = retries.end_attempt(began, Instant::now());
            let outcome = match outcome {
                Close::Done => Ok(()),
                Close::Reconnect(why) if is_routine => {
                    tracing::info!(link = self.wanted.name, why, "a link connects again");
                    Ok(())
                }
                Close::Reconnect(why) | Close::Fault(why) => Err(why),
            };
            if let Some(id) = self.wanted.verification {
                return self.end_verification(id, outcome);
            }
            let rest = async {
                if let Err(why) = outcome {
                    if retries.last_error.replace(why.clone()).as_ref() != Some(&why) {
                        tracing::warn!(link = self.wanted.name, why, "a link does not work, and tries again");
                    }
                    self.tell(Change::Report(Box::new(Report { counts, ..Report::broken(why) }))).await;
                }
                tokio::time::sleep(retries.backoff.next_wait()).await;
            };
            if self.shared.node.runtime.block_on(self.unless_stopped(rest)).is_none() {
                return;
            }
        }
    }

    /// A new runtime for each attempt ends every task that a library has left behind. `None`: the link must stop.
    fn attempt(&self, number: usize) -> Option<Ended> {
        let failed = |why: String| Ended { outcome: Close::Fault(why), counts: Counts::default() };
        let node = &self.shared.node;
        let (runner, verification) = match node.runtime.block_on(self.unless_stopped(self.prepare(number)))? {
            Ok(prepared) => prepared,
            Err(why) => return Some(failed(why)),
        };
        let kind = &runner.definition().kind;
        let import = (self.import)(kind);
        if import.is_none() && !kind.joins_sites() {
            return Some(failed(format!("this program has no link of the kind {}", kind.name())));
        }
        let start = async |runner: Runner| {
            let running = match (import, &verification) {
                (None, _) => return site::dial(runner).await,
                (Some((start, _)), None) => start(runner),
                (Some((_, verify)), Some(verification)) => verifier::run(runner, verification, verify),
            };
            running.await.map(|()| Close::Done)
        };
        let runtime =
            match tokio::runtime::Builder::new_current_thread().thread_name("polylog-link").enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return Some(failed(format!("cannot start the link's runtime: {error}"))),
            };
        // An end of a link between sites reports by itself.
        let reports = !kind.joins_sites() && verification.is_none();
        let reporter = reports.then(|| node.runtime.spawn(runner.clone().keep_reporting()));
        let run = || {
            runtime.block_on(async {
                let mut running = Box::pin(start(runner.clone()));
                let outcome = self.unless_stopped(&mut running).await;
                if outcome.is_none() && kind.joins_sites() {
                    runner.stop();
                    // The other site learns of the end from the closed socket at the latest.
                    _ = tokio::time::timeout(GOODBYE_TIME, running).await;
                } else if outcome.is_none() && reports && kind.moves_queues() {
                    runner.stop();
                    // The source delivers again whatever stays unsettled.
                    _ = tokio::time::timeout(SETTLE_TIME, running).await;
                }
                outcome
            })
        };
        let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
            node.metrics.connection_panics.add(1);
            Some(Err("the link has met a bug; the node's log has the details".to_owned()))
        });
        runner.stop();
        reporter.inspect(tokio::task::JoinHandle::abort);
        runtime.shutdown_background();
        Some(Ended { outcome: outcome?.unwrap_or_else(Close::Fault), counts: runner.take_counts() })
    }

    async fn prepare(&self, number: usize) -> Result<(Runner, Option<Verification>), String> {
        let namespace = NamespaceId(self.wanted.namespace);
        let name = self.wanted.name.clone();
        let answer = ask(&self.shared.node, namespace, &Request::Get { name }).await;
        let Answer::Link(shown) = answer.map_err(|why| why.to_string())? else {
            return Err(Refusal::Unavailable.to_string());
        };
        let wanted = &self.wanted;
        let verification = shown.status.verification.filter(|it| it.is_running() && Some(it.id) == wanted.verification);
        let found = (shown.link.id, shown.link.revision, verification.as_ref().map(|it| it.id));
        if found != (wanted.id, wanted.revision, wanted.verification) {
            // The supervisor ends this thread at its next look.
            return std::future::pending().await;
        }
        Ok((Runner::new(self.shared.clone(), namespace, shown.link, number)?, verification))
    }

    /// A verification has one attempt, so the thread stays until the supervisor ends it.
    fn end_verification(&self, id: u64, outcome: Result<(), String>) {
        self.shared.node.runtime.block_on(self.unless_stopped(async {
            if outcome.is_err() {
                self.tell(Change::Verified(Box::new(Update { id, end: Some(outcome), ..Update::default() }))).await;
            }
            std::future::pending::<()>().await;
        }));
    }

    async fn tell(&self, change: Change) {
        let request = Request::Run { name: self.wanted.name.clone(), id: self.wanted.id, change };
        // The next attempt reports again, and the coordinator notices a silent verifier by itself.
        _ = ask(&self.shared.node, NamespaceId(self.wanted.namespace), &request).await;
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stop = self.stop.clone();
        tokio::select! {
            biased;
            _ = stop.changed() => None,
            outcome = work => Some(outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_planned_closes_is_routine_until_a_minute_has_had_no_steady_attempt() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut retries = Retries::since(start);
        for steady_end_s in [100, 200] {
            assert!(retries.end_attempt(at(steady_end_s - 11), at(steady_end_s)));
            for second in steady_end_s..steady_end_s + 60 {
                assert!(retries.end_attempt(at(second), at(second + 1)));
            }
            assert!(!retries.end_attempt(at(steady_end_s + 60), at(steady_end_s + 61)));
        }
    }
}
