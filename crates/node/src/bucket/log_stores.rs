// SPDX-License-Identifier: Apache-2.0
//! Checks the node's log stores once a second, and lets an empty store join under a new id.
//!
//! Owns: the schedule of the checks, and each store's state. Must not know: how a shard writes to the stores.
//! Invariants:
//! - Each store has its own thread, so a silent store delays no check of another store.
//! - Nothing is written anywhere until the cluster's format allows log stores.
//! - Two entries that lead to one store count as one store.

use model::ShardId;
use model::format::Format;
use model::format::FormatGate;
use ops::log_stores::{LogStoreWord, NodeLogStore, NodeLogStores};
use ops::metrics::bucket::RequestKind;
use ops::{Health, Metrics};
use parking_lot::Mutex;
use s3::{LogStoreError, Store};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use storage::bucket::log_store::StoreId;
use storage::bucket::owner::LogStoreHealth;

const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// A check repeats a failed request for this long.
const TIMEOUT_US: u64 = 500_000;
/// A store that leaves the read of its id unanswered for this long is unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const REPORT_PAUSE: Duration = Duration::from_millis(250);
/// A start waits this long for enough stores, as it does for the main bucket.
const START_WAIT_MAX: Duration = Duration::from_secs(15);
const SLOW_PUT_US: u64 = 100_000;
/// The mean time of puts covers at most this long.
const PUT_WINDOW: Duration = Duration::from_secs(5);

/// The stores of this node's `bucket.log_url`.
pub struct LogStores {
    format: FormatGate,
    health: Arc<Health>,
    metrics: Arc<Metrics>,
    /// For each open shard, whether the shard writes to each store.
    uses: Mutex<BTreeMap<ShardId, Vec<bool>>>,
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
    id: Option<StoreId>,
    verdict: Result<(), LogStoreError>,
    /// The start of the unanswered read of the id.
    asked: Option<Instant>,
    put_us: Option<u64>,
    /// The start of the next mean, with the number and the total time of all earlier puts.
    window: (Instant, (u64, u64)),
}

impl LogStores {
    /// Starts the checks, and waits until enough stores answer for an acknowledgement. One of three may be away.
    ///
    /// # Errors
    /// Most stores refuse the node, or are foreign. The text names a store and the remedy.
    pub async fn start(
        format: FormatGate,
        health: Arc<Health>,
        metrics: Arc<Metrics>,
        main: &Store,
        cluster_id: [u8; 16],
    ) -> Result<Arc<LogStores>, String> {
        let unknown = Err(LogStoreError::Away("no answer yet. Check the store, its endpoint and the network".into()));
        let unseen = Seen { id: None, verdict: unknown, asked: None, put_us: None, window: (Instant::now(), (0, 0)) };
        let watch_one = |store: &Store| Watched { store: store.clone(), seen: Mutex::new(unseen.clone()) };
        let watched = main.logs().iter().map(watch_one).collect();
        let stores = Arc::new(LogStores { format, health, metrics, uses: Mutex::default(), cluster_id, watched });
        if stores.watched.is_empty() {
            return Ok(stores);
        }
        stores
            .metrics
            .log_stores
            .requests
            .get_or_init(|| stores.watched.iter().map(|it| it.store.metrics().clone()).collect());
        for at in 0..stores.watched.len() {
            let stores = Arc::downgrade(&stores);
            let thread = std::thread::Builder::new().name("log-store-check".into());
            thread.spawn(move || watch(&stores, at)).map_err(|error| format!("cannot start a thread: {error}"))?;
        }
        stores.wait_for_enough().await?;
        let reported = Arc::downgrade(&stores);
        tokio::spawn(async move {
            while reported.upgrade().map(|stores| stores.report()).is_some() {
                tokio::time::sleep(REPORT_PAUSE).await;
            }
        });
        Ok(stores)
    }

    /// Takes an owner's view of the stores. An empty view ends the shard's reports.
    pub fn track_shard(&self, shard: ShardId, health: &[LogStoreHealth]) {
        match health {
            [] => self.uses.lock().remove(&shard),
            _ => self.uses.lock().insert(shard, health.iter().map(|store| store.is_in_use).collect()),
        };
    }

    async fn wait_for_enough(&self) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let seen = self.report();
            let Some(problem) = seen.problem().filter(|_| seen.is_failing()) else { return Ok(()) };
            let refusing = seen.stores.iter().filter(|store| store.state > LogStoreWord::Unreachable).count();
            if 2 * refusing > seen.stores.len() {
                return Err(problem);
            }
            if began.elapsed() > START_WAIT_MAX {
                tracing::warn!(
                    "trouble" = problem,
                    "starting without the log stores: the bucket takes the log meanwhile"
                );
                return Ok(());
            }
            self.health.starting("waiting for the log stores");
            tokio::time::sleep(REPORT_PAUSE / 10).await;
        }
    }

    fn report(&self) -> NodeLogStores {
        let obstacle = self.format.require(Format::V4, "bucket.log_url").err();
        let uses = self.uses.lock().clone();
        let count = |at: usize| uses.values().filter(|used| used[at]).count() as u32;
        let stores = self.watched.iter().enumerate().map(|(at, it)| it.describe(count(at))).collect();
        let waiting_shards = uses.iter().filter(|(_, used)| used.contains(&false)).map(|(shard, _)| shard.0).collect();
        let seen = NodeLogStores { stores, waiting_shards, obstacle };
        *self.metrics.log_stores.seen.lock() = seen.clone();
        seen
    }

    /// Returns the store's id, or `None` for an empty store that the format keeps empty.
    fn check(&self, at: usize) -> Result<Option<StoreId>, LogStoreError> {
        let Watched { store, seen } = &self.watched[at];
        seen.lock().asked = Some(Instant::now());
        let found = store.log_id(self.cluster_id, TIMEOUT_US)?;
        seen.lock().asked = None;
        let known = seen.lock().id;
        // An idle log never shows that puts work again, but the probe does.
        let do_puts_fail = store.metrics().of(RequestKind::Put).problem(Instant::now()).is_some();
        if !self.format.allows(Format::V4) || (found.is_some() && found == known && !do_puts_fail) {
            return Ok(found);
        }
        let id = store.adopt_log(self.cluster_id, TIMEOUT_US);
        // The probe's puts wait for each other, and say nothing about the store's speed.
        self.watched[at].end_window();
        seen.lock().put_us = None;
        let id = id?;
        if known.is_some_and(|known| known != id) {
            tracing::warn!(%store, "the log store has lost its objects, and joins again under a new id");
        }
        Ok(Some(id))
    }

    fn track(&self, at: usize, outcome: Result<Option<StoreId>, LogStoreError>) {
        // With all locks held, two entries never take one id at once.
        let mut all: Vec<_> = self.watched.iter().map(|it| it.seen.lock()).collect();
        let is_twin = |id| all.iter().enumerate().any(|(other, seen)| other != at && seen.id == Some(id));
        let twin = || LogStoreError::Unusable("another entry of bucket.log_url leads to the same store".to_owned());
        let outcome = outcome.and_then(|id| if id.is_some_and(is_twin) { Err(twin()) } else { Ok(id) });
        let store = &self.watched[at].store;
        let seen = &mut all[at];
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
    while let Some(stores) = stores.upgrade() {
        stores.track(at, stores.check(at));
        let (began, _) = stores.watched[at].seen.lock().window;
        if began.elapsed() >= PUT_WINDOW {
            stores.watched[at].end_window();
        }
        drop(stores);
        std::thread::sleep(CHECK_PAUSE);
    }
}

impl Watched {
    fn end_window(&self) {
        let totals = self.store.metrics().of(RequestKind::Put).duration.total_us();
        let mut seen = self.seen.lock();
        let (_, (count, sum_us)) = std::mem::replace(&mut seen.window, (Instant::now(), totals));
        seen.put_us = (totals.1 - sum_us).checked_div(totals.0 - count);
    }

    fn describe(&self, shard_count: u32) -> NodeLogStore {
        let Seen { id, verdict, asked, put_us, .. } = self.seen.lock().clone();
        let metrics = self.store.metrics();
        let (state, problem) = match verdict {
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
            id: id.map(|id| id.to_string()),
            state,
            problem,
            shard_count,
            put_us: put_us.filter(|_| state.is_usable()),
            failures: metrics.failure_count(),
            monthly_request_cents: metrics.monthly_request_cents(Instant::now()),
        }
    }
}
