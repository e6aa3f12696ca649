// SPDX-License-Identifier: Apache-2.0
//! Gives `ops::alerts` its clock, the node's own facts, the master key and the way out.
//!
//! Owns: the schedules and time limits, and the choice of the node that watches the cluster.
//! Must not know: rules, or the formats of channels.

use crate::about;
use crate::pages::Pages;
use contract::service::{ANSWER_BYTES_MAX, HttpRequest};
use kernel::auth::registry::Change;
use model::ShardId;
use node::Node;
use node::access::changes;
use node::egress;
use node::net::listener::local_address;
use node::net::tls::Offer;
use node::net::views;
use node::settings::StorageMode;
use node::shards::client::NoReply;
use ops::admin::Result;
use ops::admin::cluster::ShardWord;
use ops::admin::host::{Host, Pending};
use ops::alerts::{Assignment, Board, NodeDetails, Outlet, Post, Watch};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::task::block_in_place;
use tokio::time::{Interval, MissedTickBehavior, timeout};

/// A silent receiver and a stalled write together last one round of the default length.
const POST_TIMEOUT_MS: u64 = 8_000;
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// Every node looks this often whether shard 0 has come to the node.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// After a look at all connections, the next look waits this many times as long, and at most a minute.
const VIEWS_PAUSE_FACTOR: u32 = 50;
const VIEWS_PAUSE_MAX: Duration = Duration::from_secs(60);

pub struct NodeOutlet {
    node: Arc<Node>,
    pages: Weak<Pages>,
    board: Mutex<Board>,
    cluster_id: String,
    origin: String,
}

/// The users that the latest look at the connections found throttled.
struct Throttled {
    users: Vec<Arc<str>>,
    throttle_count: u64,
    next_look: Instant,
}

impl NodeOutlet {
    pub fn new(node: &Arc<Node>, pages: &Arc<Pages>) -> NodeOutlet {
        let announced =
            super::nodes::describe(node).nodes.into_iter().find(|node| node.is_local).and_then(|it| it.http);
        let local = || pages.plain_http.lock().first().map(|bound| local_address(*bound).to_string());
        let origin = match pages.about.public_url.trim_end_matches('/') {
            "" => format!("http://{}", announced.or_else(local).unwrap_or_default()),
            public => public.to_owned(),
        };
        let cluster_id = pages.about.cluster_id.clone();
        NodeOutlet { node: node.clone(), pages: Arc::downgrade(pages), board: Mutex::default(), cluster_id, origin }
    }
}

impl Outlet for NodeOutlet {
    fn board(&self) -> &Mutex<Board> {
        &self.board
    }

    fn identity(&self) -> (&str, &str) {
        (&self.cluster_id, &self.origin)
    }

    fn cluster_name(&self) -> String {
        about::given_name(&self.node).unwrap_or_else(|| self.cluster_id.clone())
    }

    fn details(&self) -> Pending<'_, Result<NodeDetails>> {
        Box::pin(async {
            let pages = self.pages.upgrade().ok_or(NoReply::Stopping)?;
            Ok(details(&pages, &self.node).await)
        })
    }

    fn seal(&self, purpose: &str, text: &str) -> Result<String> {
        block_in_place(|| self.node.logins.keyring.seal(purpose, text))
    }

    fn open(&self, purpose: &str, sealed: &str) -> Option<String> {
        self.node.logins.keyring.unseal(purpose, sealed)
    }

    fn host_of(&self, url: &str) -> std::result::Result<String, String> {
        egress::host_of(url).map_err(|error| error.to_string())
    }

    fn judge<'a>(&'a self, url: &'a str) -> Pending<'a, std::result::Result<(), String>> {
        Box::pin(async move { self.node.egress.judge(url).await.map_err(|error| error.to_string()) })
    }

    fn post(&self, post: Post) -> Pending<'static, std::result::Result<(u16, Vec<u8>), String>> {
        let headers = post.headers.into_iter().chain([("content-type", "application/json".to_owned())]);
        let request = HttpRequest {
            url: post.url.into(),
            headers: headers.map(|(name, value)| (name.to_owned(), value)).collect(),
            body: post.body.into(),
            timeout_ms: POST_TIMEOUT_MS,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let sending = self.node.runtime.spawn(self.node.egress.clone().post(request));
        Box::pin(async {
            let answer = sending.await.map_err(|_| "the node is stopping".to_owned())?;
            answer.map(|answer| (answer.status, answer.body.into())).map_err(|error| error.to_string())
        })
    }

    fn store(&self, changes: Vec<Change>) -> Pending<'_, ()> {
        Box::pin(async move {
            let stored = timeout(STORE_TIMEOUT, changes::change_access(&self.node, &[], &changes)).await;
            if !matches!(stored, Ok(Ok(_))) {
                let outcome = "not stored yet: a restart may repeat a notification";
                kernel::telemetry::refusal::Requester::default().refused("the state of alerts", "storage", outcome);
            }
        })
    }
}

/// Starts the watches, which end with the runtime. `offers` are the certificates of all listeners.
pub fn start(pages: Arc<Pages>, offers: Vec<Offer>) {
    let (Some(node), Some(host), Some(id)) = (pages.node.get(), pages.host.get(), pages.node_id.get()) else { return };
    let watch = |assignment| Watch::new(host.clone(), assignment);
    node.runtime.spawn(watch_cluster(watch(Assignment::Cluster), host.clone(), node.clone()));
    node.runtime.spawn(watch_node(watch(Assignment::Node(id.unsigned_abs())), pages.clone(), node.clone(), offers));
    node.runtime.spawn(super::clusters::watch(host.clone(), node.clone(), ticks(interval(node))));
}

fn samples_max(node: &Node) -> usize {
    node.settings.current().loaded.settings.metrics_group_lag_series_max as usize
}

fn interval(node: &Node) -> Duration {
    Duration::from_millis(node.settings.current().loaded.settings.alerts_interval_ms)
}

/// Waits for the next tick. A new `alerts.interval_ms` acts without waiting for the end of the old interval.
pub(super) async fn next_round(rounds: &mut Interval, node: &Node) {
    let mut changes = node.settings.changes();
    loop {
        if rounds.period() != interval(node) {
            *rounds = ticks(interval(node));
        }
        tokio::select! {
            _ = rounds.tick() => return,
            Ok(()) = changes.changed() => {}
        }
    }
}

fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period.min(LOOK_INTERVAL), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

async fn watch_cluster(mut watch: Watch, host: Arc<dyn Host>, node: Arc<Node>) {
    let mut looks = ticks(LOOK_INTERVAL);
    let mut rounds = ticks(interval(&node));
    let mut ownership = None;
    loop {
        let is_round = tokio::select! {
            () = next_round(&mut rounds, &node) => true,
            _ = looks.tick() => false,
        };
        watch.look();
        let cluster = host.cluster();
        let local = cluster.nodes.iter().find(|node| node.is_local).map(|node| node.id);
        let meta = cluster.shards.get(ShardId::META.0 as usize);
        let epoch = meta.filter(|it| it.node == local && it.state == ShardWord::Serving).map(|shard| shard.epoch);
        if std::mem::replace(&mut ownership, epoch) != epoch {
            // The first round waits a moment, so that the catalog has the last documents of the previous owner.
            watch.rest();
            rounds = ticks(interval(&node));
        } else if is_round && epoch.is_some() {
            crate::turns::aside(watch.round(&NodeDetails::default(), samples_max(&node))).await;
        }
    }
}

async fn watch_node(mut watch: Watch, pages: Arc<Pages>, node: Arc<Node>, offers: Vec<Offer>) {
    let mut rounds = ticks(interval(&node));
    let mut throttled = Throttled { users: Vec::new(), throttle_count: 0, next_look: Instant::now() };
    loop {
        next_round(&mut rounds, &node).await;
        throttled.look(&node).await;
        let details = NodeDetails {
            certificate_expiry_ms: offers.iter().filter_map(Offer::expiry_ms).min(),
            throttled_users: throttled.users.clone(),
            ..details(&pages, &node).await
        };
        watch.round(&details, samples_max(&node)).await;
    }
}

async fn details(pages: &Pages, node: &Arc<Node>) -> NodeDetails {
    // A hung file system must not stop the other alerts.
    let disk_bytes = timeout(STORE_TIMEOUT, pages.disk.space()).await.ok().flatten();
    let stats = about::stats(node);
    let log_stores = node.metrics.log_stores.seen.lock().clone();
    let bucket_problem = node.metrics.bucket.get().and_then(|bucket| bucket.problem(Instant::now()));
    NodeDetails {
        drops: stats.values().map(|stats| stats.drops).collect(),
        is_expiry_held: stats.values().any(|stats| stats.expiry_held),
        disk_bytes,
        is_disk_full: stats.values().any(|stats| stats.storage_full),
        log_stores,
        bucket_problem: bucket_problem.or_else(|| about::peers(node).bucket_problem),
        login_problem: node.logins.problem(),
        shard_problem: node.problem().or_else(|| node.peers.get()?.problem()),
        backup_age_s: (pages.about.storage == StorageMode::Tiered).then(|| node.metrics.tier.backup_age_s.get()),
        instant_age_s: about::instant_age_s(node),
        is_unfit: node.unfitness().is_some(),
        ..NodeDetails::default()
    }
}

impl Throttled {
    /// Asks the connections only while the node throttles somebody.
    async fn look(&mut self, node: &Arc<Node>) {
        let began = Instant::now();
        let count = node.metrics.throttles.get();
        if began < self.next_look || (count == self.throttle_count && self.users.is_empty()) {
            return;
        }
        let connections = views::labels(node).iter().map(|label| label.connection).collect();
        let views = views::collect(node, connections, STORE_TIMEOUT).await;
        let users = views.into_iter().filter(|view| view.throttled_by.is_some()).filter_map(|view| view.user);
        self.users = users.collect::<BTreeSet<_>>().into_iter().collect();
        self.throttle_count = count;
        self.next_look = began + VIEWS_PAUSE_MAX.min(began.elapsed() * VIEWS_PAUSE_FACTOR);
    }
}
