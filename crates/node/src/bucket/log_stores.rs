// SPDX-License-Identifier: Apache-2.0
//! Checks the node's log stores once a second, and lets an empty store join under a new id.
//!
//! Owns: the schedule of the checks, and each store's state. Must not know: how a shard writes to the stores.
//! Invariants:
//! - Each store has its own thread, so a silent store delays no check of another store.
//! - Nothing is written anywhere until the cluster's format allows log stores.
//! - Two entries that lead to one store count as one store.

use crate::node::Node;
use model::base64;
use model::format::Format;
use ops::log_stores::{LogStoreWord, NodeLogStore, NodeLogStores};
use ops::metrics::bucket::RequestKind;
use parking_lot::Mutex;
use s3::{LogAddress, LogStoreError, Store};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// A check repeats a failed request for this long.
const PATIENCE_US: u64 = 500_000;
/// A store that leaves the read of its id unanswered for this long is unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const REPORT_PAUSE: Duration = Duration::from_millis(250);
/// A start waits this long for enough stores, as it does for the main bucket.
const START_WAIT_MAX: Duration = Duration::from_secs(15);
const SLOW_PUT_US: u64 = 100_000;
/// The mean time of puts covers at most this long.
const PUT_WINDOW: Duration = Duration::from_secs(5);

/// No shard's owner takes log stores, so a failing store must neither stop a start nor move a shard.
const UNUSED: &str = "this version only checks the stores of bucket.log_url: the shards keep their log in bucket.url";

/// The stores of this node's `bucket.log_url`.
pub struct LogStores {
    node: Arc<Node>,
    main: Store,
    cluster_id: [u8; 16],
    watched: Vec<Watched>,
}

struct Watched {
    store: Store,
    seen: Mutex<Seen>,
}

#[derive(Clone)]
struct Seen {
    /// The id that the store had when it last passed a check.
    id: Option<[u8; 16]>,
    verdict: Result<(), LogStoreError>,
    /// The start of the unanswered read of the id.
    asked: Option<Instant>,
    put_us: Option<u64>,
}

impl LogStores {
    /// Starts the checks, and waits until enough stores answer for an acknowledgement. One of three may be away.
    ///
    /// # Errors
    /// Too few stores are usable. The text names a store and the remedy.
    pub async fn start(
        node: &Arc<Node>,
        main: &Store,
        cluster_id: [u8; 16],
        addresses: &[LogAddress],
    ) -> Result<Arc<LogStores>, String> {
        let unknown = Err(LogStoreError::Away("no answer yet. Check the store, its endpoint and the network".into()));
        let unseen = Seen { id: None, verdict: unknown, asked: None, put_us: None };
        let open = |address| Ok(Watched { store: main.open_log(address)?, seen: Mutex::new(unseen.clone()) });
        let watched = addresses.iter().map(open).collect::<Result<Vec<_>, String>>()?;
        let stores = Arc::new(LogStores { node: node.clone(), main: main.clone(), cluster_id, watched });
        if stores.watched.is_empty() {
            return Ok(stores);
        }
        node.metrics
            .log_stores
            .requests
            .get_or_init(|| stores.watched.iter().map(|it| it.store.metrics().clone()).collect());
        for at in 0..stores.watched.len() {
            let (stores, thread) =
                (Arc::downgrade(&stores), std::thread::Builder::new().name("log-store-check".into()));
            thread.spawn(move || watch(&stores, at)).map_err(|error| format!("cannot start a thread: {error}"))?;
        }
        stores.wait_for_enough().await?;
        let reported = Arc::downgrade(&stores);
        node.runtime.spawn(async move {
            while reported.upgrade().map(|stores| stores.report()).is_some() {
                tokio::time::sleep(REPORT_PAUSE).await;
            }
        });
        Ok(stores)
    }

    /// Each store with its id, in the order of the setting. A store that has never answered has no id.
    pub fn current(&self) -> Vec<(Option<[u8; 16]>, Store)> {
        self.watched.iter().map(|it| (it.seen.lock().id, it.store.clone())).collect()
    }

    async fn wait_for_enough(&self) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let seen = self.report();
            let Some(trouble) = seen.trouble().filter(|_| seen.is_failing()) else { return Ok(()) };
            let refusing = seen.stores.iter().filter(|store| store.state > LogStoreWord::Unreachable).count();
            if 2 * refusing > seen.stores.len() || began.elapsed() > START_WAIT_MAX {
                return Err(trouble);
            }
            self.node.health.starting("waiting for the log stores");
            tokio::time::sleep(REPORT_PAUSE / 10).await;
        }
    }

    fn report(&self) -> NodeLogStores {
        let obstacle = self.node.format.require(Format::V4, "bucket.log_url").err().or(Some(UNUSED.to_owned()));
        let stores = self.watched.iter().map(Watched::describe).collect();
        let seen = NodeLogStores { stores, waiting_shards: Vec::new(), obstacle };
        *self.node.metrics.log_stores.seen.lock() = seen.clone();
        seen
    }

    /// Returns the store's id, or `None` for an empty store that the format keeps empty.
    fn check(&self, at: usize) -> Result<Option<[u8; 16]>, LogStoreError> {
        let Watched { store, seen } = &self.watched[at];
        seen.lock().asked = Some(Instant::now());
        let found = store.log_id(self.cluster_id, PATIENCE_US)?;
        seen.lock().asked = None;
        let known = seen.lock().id;
        // An idle log never shows that puts work again, but the probe does.
        let do_puts_fail = store.metrics().of(RequestKind::Put).trouble(Instant::now()).is_some();
        if !self.node.format.allows(Format::V4) || (found.is_some() && found == known && !do_puts_fail) {
            return Ok(found);
        }
        let id = store.adopt_log(&self.main, self.cluster_id, PATIENCE_US)?;
        if known.is_some_and(|known| known != id) {
            tracing::warn!(%store, "the log store has lost its objects, and joins again under a new id");
        }
        Ok(Some(id))
    }

    fn note(&self, at: usize, outcome: Result<Option<[u8; 16]>, LogStoreError>) {
        // With all locks held, two entries never take one id at once.
        let mut all: Vec<_> = self.watched.iter().map(|it| it.seen.lock()).collect();
        let is_twin = |id| all.iter().enumerate().any(|(other, seen)| other != at && seen.id == Some(id));
        let twin = || LogStoreError::Unusable("another entry of bucket.log_url leads to the same store".to_owned());
        let outcome = outcome.and_then(|id| if id.is_some_and(is_twin) { Err(twin()) } else { Ok(id) });
        let (store, seen) = (&self.watched[at].store, &mut all[at]);
        // The client has logged its failed requests.
        if let Err(error @ (LogStoreError::Unusable(why) | LogStoreError::Foreign(why))) = &outcome
            && seen.verdict.as_ref().err() != Some(error)
        {
            tracing::warn!(%store, why, "cannot use the log store");
        }
        seen.id = outcome.as_ref().map_or(seen.id, |id| *id);
        (seen.verdict, seen.asked) = (outcome.map(drop), None);
    }
}

/// Ends with the last handle of the stores.
fn watch(stores: &Weak<LogStores>, at: usize) {
    let (mut window_began, mut before) = (Instant::now(), (0, 0));
    while let Some(stores) = stores.upgrade() {
        stores.note(at, stores.check(at));
        let Watched { store, seen } = &stores.watched[at];
        if window_began.elapsed() >= PUT_WINDOW {
            let (count, sum_us) = store.metrics().of(RequestKind::Put).duration.total_us();
            seen.lock().put_us = (sum_us - before.1).checked_div(count - before.0);
            (window_began, before) = (Instant::now(), (count, sum_us));
        }
        drop(stores);
        std::thread::sleep(CHECK_PAUSE);
    }
}

impl Watched {
    fn describe(&self) -> NodeLogStore {
        let (Seen { id, verdict, asked, put_us }, metrics) = (self.seen.lock().clone(), self.store.metrics());
        let (state, trouble) = match verdict {
            Err(LogStoreError::Foreign(why)) => (LogStoreWord::Foreign, Some(why)),
            Err(LogStoreError::Unusable(why)) => (LogStoreWord::Unusable, Some(why)),
            Err(LogStoreError::Away(why)) => (LogStoreWord::Unreachable, Some(why)),
            Ok(()) if asked.is_some_and(|asked| asked.elapsed() > SILENCE_MAX) => {
                (LogStoreWord::Unreachable, Some("no answer. Check the store and the network".to_owned()))
            }
            Ok(()) if put_us.is_some_and(|us| us > SLOW_PUT_US) => (LogStoreWord::Slow, None),
            Ok(()) => (LogStoreWord::Well, None),
        };
        NodeLogStore {
            url: self.store.to_string(),
            id: id.map(|id| base64::write_id(&id)),
            state,
            trouble,
            shard_count: 0,
            put_us,
            failures: metrics.failure_count(),
            monthly_request_cents: metrics.monthly_request_cents(Instant::now()),
        }
    }
}
