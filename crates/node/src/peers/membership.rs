// SPDX-License-Identifier: Apache-2.0
//! The task that drives the membership machine, and the node's handle on that task.
//!
//! Owns: only the wiring between the machine, the store, the mesh and the shards' host.
//! Must not know: the rules of membership and placement, which are in `cluster::members`.

use super::forwarding::Forwarding;
use super::handshake::Credentials;
use super::link::{Bounds, FRAME_BYTES_MAX};
use super::mesh::{ClusterPort, Mesh, Observation, Wiring};
use super::profile;
use crate::bucket::host::{Claimant, Host, ShardEvent};
use crate::net::listener::listen;
use crate::node::Node;
use crate::process::machine;
use crate::settings::{Loaded, Settings, StorageMode};
use crate::upgrade;
use cluster::layout::{ChangeError, Edit};
use cluster::members::{Action, Closed, Config, Incarnation, Joining, Members, Move, NodeState, Profile, View};
use model::format::Format;
use model::layout::Layout;
use model::nodes::{Advertised, NodeTable};
use model::{NodeId, ShardId};
use parking_lot::Mutex;
use s3::{Driver, Store, now_us};
use secrets::random;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// The mesh drops further observations.
const OBSERVATIONS_MAX: usize = 1024;
/// Further callers wait.
const CALLS_MAX: usize = 16;
/// The history drops the oldest move.
const MOVES_MAX: usize = 200;
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);
const CHANGE_TIMEOUT_US: u64 = 5_000_000;
/// A stopping node waits this long for its successors.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);
/// Without a goodbye, the peers apply the death rules.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(2);
/// A data link outlasts the verdict on a silent peer by this time, because a broken link closes client connections.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// In a replicated cluster, a client whose command is lost in a cut link must be served elsewhere within 5 s.
const REPLICATED_LINK_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for the log and for `/readyz`.
pub const STRANDED: &str = "this node has lost the store or the other nodes, and sends its clients elsewhere";

type Call = Box<dyn FnOnce(&mut Members, u64) + Send>;
/// Past moves with their wall-clock times in milliseconds, the newest last.
type Moves = Arc<Mutex<VecDeque<(u64, Move)>>>;
type ShardEvents = mpsc::UnboundedReceiver<(ShardId, ShardEvent)>;

/// This node's membership in its cluster.
pub struct Peers {
    id: NodeId,
    calls: mpsc::Sender<Call>,
    store: Store,
    published: watch::Receiver<Published>,
    moves: Moves,
}

#[derive(Default, PartialEq)]
struct Published {
    view: View,
    is_drained: bool,
    has_left: bool,
    unread_layout: Option<u64>,
}

struct Task {
    node: Arc<Node>,
    host: Arc<Host>,
    mesh: Arc<Mesh>,
    members: Members,
    driver: Driver,
    published: watch::Sender<Published>,
    moves: Moves,
}

impl Peers {
    /// Opens the cluster port, joins the cluster, and starts to take shards. Sets `node.peers`.
    ///
    /// # Errors
    /// The port cannot be bound, the store does not answer, or a running process has the configured id.
    #[expect(clippy::too_many_arguments, reason = "this function connects the parts of a cluster member")]
    pub async fn start(
        node: &Arc<Node>,
        host: Arc<Host>,
        events: ShardEvents,
        store: &Store,
        loaded: &Loaded,
        cluster_id: &str,
        listeners: Vec<Advertised>,
        http: SocketAddr,
    ) -> Result<Arc<Peers>, String> {
        let mut settings = loaded.settings.clone();
        if settings.cluster_advertise.is_empty() {
            // The default route may lead into another network than that of the peers.
            settings.cluster_advertise = node.replica.get().and_then(|it| it.store.own_address()).unwrap_or_default();
        }
        let settings = &settings;
        let unbound = |error| format!("cannot listen on {} for other nodes: {error}", settings.cluster_bind);
        let listener = match node.replica.get() {
            Some(replica) => ClusterPort::Shared(replica.clone()),
            None => ClusterPort::Own(listen(settings.cluster_bind).map_err(unbound)?),
        };
        let credentials = Credentials::generate(cluster_id, node.upgrade.own, node.format.clone())
            .map_err(|why| format!("cannot make a key: {why}"))?;
        let profile = Profile {
            incarnation: Incarnation { started_ms: node.clock.now().wall_ms, nonce: random::seed() },
            fingerprint: credentials.fingerprint.clone(),
            ..profile::describe(settings, listener.local_addr().map_err(unbound)?, http, &listeners)
        };
        upgrade::check_announcements(store, node.upgrade.own).await?;
        let time_max = JOIN_TIME_MAX + Duration::from_millis(settings.cluster_dead_after_ms);
        let joining = timeout(time_max, join(store, settings, profile, node.shards.len() as u32));
        let members = joining.await.map_err(|_| format!("cannot join the cluster: {store} does not answer"))??;

        // An operator may have begun to allow a newer format, and read the nodes, before this node had an object.
        upgrade::check_announcements(store, node.upgrade.own).await?;
        let members = members.with_format(node.format.clone());
        let moves = Moves::default();
        let id = members.id();
        let (observed, observations) = mpsc::channel(OBSERVATIONS_MAX);
        let handler = Forwarding::start(node, id, loaded);
        let metrics = node.metrics.clone();
        let requests = node.peer_requests.clone();
        let wiring = Wiring { local: id, credentials, bounds: bounds(settings), metrics, handler, requests, observed };
        let mesh = Mesh::start(wiring, listener);
        let published = watch::Sender::default();
        let task = Task { node: node.clone(), host, mesh, members, driver: Driver::new(store), published, moves };
        task.publish();

        let (calls, received) = mpsc::channel(CALLS_MAX);
        let peers = Arc::new(Peers {
            id,
            calls,
            store: store.clone(),
            published: task.published.subscribe(),
            moves: task.moves.clone(),
        });
        let running = tokio::spawn(task.run(observations, events, received));
        let failure = node.failure.clone();
        tokio::spawn(async move {
            if running.await.is_err_and(|error| error.is_panic()) {
                failure.report("a bug ended the membership task".to_owned());
            }
        });
        Ok(node.peers.get_or_init(|| peers).clone())
    }

    pub fn node_id(&self) -> NodeId {
        self.id
    }

    pub fn view(&self) -> View {
        self.published.borrow().view.clone()
    }

    /// The latest moves of all shards, each with its wall-clock time in milliseconds, the newest last.
    pub fn moves(&self) -> Vec<(u64, Move)> {
        self.moves.lock().iter().copied().collect()
    }

    /// Names a node that holds shards but exchanges no beats with this node.
    pub fn problem(&self) -> Option<String> {
        let Published { view, unread_layout, .. } = &*self.published.borrow();
        if let Some(key) = unread_layout.map(cluster::layout::key) {
            return Some(format!("takes no shard until it has read `{key}`; if this lasts, run `polylog fsck`"));
        }
        let holds_shards = |id: NodeId| view.shards.iter().any(|shard| shard.node == Some(id));
        let (id, _) = view.nodes.iter().find(|(id, node)| !node.is_reachable && holds_shards(**id))?;
        Some(format!("cannot reach node {id}, which holds shards"))
    }

    /// Runs `call` with the machine and the time. Returns `None` if the task has ended.
    pub async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Members, u64) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.calls.send(Box::new(|members, now_us| drop(reply.send(call(members, now_us))))).await.ok()?;
        answer.await.ok()
    }

    /// Stores the edited layout under the next number, and makes this node follow that layout.
    ///
    /// # Errors
    /// The format gate or the edit refuses, or the store fails.
    pub async fn change_layout(&self, node: &Node, edit: Edit) -> Result<Arc<Layout>, ChangeError> {
        node.format.require(Format::V4, "changing the layout of shards").map_err(ChangeError::Refused)?;
        let change = self.ask(|members, _| members.change_layout(random::seed(), CHANGE_TIMEOUT_US, edit)).await;
        let mut change = change.ok_or_else(|| ChangeError::Refused("the node is stopping".to_owned()))?;
        let mut driver = Driver::new(&self.store);
        let layout = loop {
            driver.turn(&mut change).await;
            if let Some(outcome) = change.poll_done() {
                break outcome?;
            }
        };
        let stored = layout.clone();
        self.ask(|members, _| members.handle_layout(stored)).await;
        // The task publishes the layout before it takes the next call.
        self.ask(|_, _| ()).await;
        Ok(layout)
    }

    /// Returns false if the view does not meet the condition in time.
    pub async fn sees(&self, time_max: Duration, condition: impl Fn(&View) -> bool) -> bool {
        self.wait(time_max, |published| condition(&published.view)).await
    }

    /// Hands over all shards for a stop. Returns when other nodes serve the shards, or when no node can take them.
    pub async fn drain(&self) {
        self.ask(Members::stop).await;
        if !self.wait(DRAIN_TIME_MAX, |published| published.is_drained).await {
            tracing::warn!("stopping before other nodes serve all shards of this node");
        }
    }

    /// Says goodbye, after which the peers close their links to this node.
    pub async fn leave(&self) {
        self.ask(Members::leave).await;
        if !self.wait(LEAVE_TIME_MAX, |published| published.has_left).await {
            tracing::warn!("the store did not take this node's goodbye, so other nodes may list this node as dead");
        }
    }

    async fn wait(&self, time_max: Duration, condition: impl Fn(&Published) -> bool) -> bool {
        let mut published = self.published.clone();
        matches!(timeout(time_max, published.wait_for(condition)).await, Ok(Ok(_)))
    }
}

async fn join(store: &Store, settings: &Settings, profile: Profile, shard_count: u32) -> Result<Members, String> {
    let config = Config {
        is_replicated: settings.storage == StorageMode::Replicated,
        dead_after_us: settings.cluster_dead_after_ms * 1000,
        balance_delay_us: settings.cluster_balance_delay_ms * 1000,
        balance_window_us: settings.cluster_balance_window_ms * 1000,
        balances_traffic: settings.cluster_balance_traffic,
        ..Config::new(shard_count)
    };
    let mut joining = Joining::new(profile, settings.node_id.map(|id| NodeId(id as u32)), config);
    let mut driver = Driver::new(store);
    loop {
        driver.turn(&mut joining).await;
        if let Some(outcome) = joining.poll_joined(now_us()) {
            return outcome.map_err(|why| format!("{why}: stop that process, or change or omit --node-id"));
        }
    }
}

fn bounds(settings: &Settings) -> Bounds {
    let timeout = if settings.storage == StorageMode::Replicated { REPLICATED_LINK_TIMEOUT } else { LINK_TIMEOUT };
    Bounds {
        frame_bytes_max: FRAME_BYTES_MAX,
        queued_bytes_max: settings.memory_bytes_max.unwrap_or_else(machine::memory_limit_bytes) / 4,
        silence_max: Duration::from_millis(settings.cluster_dead_after_ms) + timeout,
    }
}

impl Task {
    async fn run(
        mut self,
        mut observed: mpsc::Receiver<Observation>,
        mut events: ShardEvents,
        mut calls: mpsc::Receiver<Call>,
    ) {
        loop {
            self.host.log_ends().for_each(|(shard, through)| self.members.handle_durable(shard, through));
            self.pass_traffic();
            self.driver.pump(&mut self.members);
            self.record_moves();
            // Clients must see a shard's new state before the shard refuses their commands.
            self.publish();
            while let Some(action) = self.members.poll_action() {
                self.perform(action);
            }
            self.host.divide_budgets();
            tokio::select! {
                () = self.driver.turn(&mut self.members) => {}
                Some(observed) = observed.recv() => self.handle_observation(observed),
                Some((shard, event)) = events.recv() => self.handle_event(shard, event),
                Some(call) = calls.recv() => call(&mut self.members, now_us()),
            }
            // A step visits every shard, so one step serves all inputs that have arrived.
            for _ in 0..observed.len() {
                observed.try_recv().into_iter().for_each(|observed| self.handle_observation(observed));
            }
            while let Ok((shard, event)) = events.try_recv() {
                self.handle_event(shard, event);
            }
        }
    }

    fn pass_traffic(&mut self) {
        for shard in self.host.shards() {
            if let Some((bytes, commands)) = self.node.shard(shard).map(|mailbox| mailbox.take_traffic()) {
                self.members.handle_traffic(shard, bytes, commands);
            }
        }
    }

    fn record_moves(&mut self) {
        while let Some(moved) = self.members.poll_move() {
            let mut moves = self.moves.lock();
            if moves.len() == MOVES_MAX {
                moves.pop_front();
            }
            moves.push_back((self.node.clock.now().wall_ms, moved));
        }
    }

    fn handle_observation(&mut self, observed: Observation) {
        match observed {
            Observation::Message(from, message) => self.members.handle_message(now_us(), from, message),
            Observation::Refused(peer) => self.members.handle_refused(now_us(), peer),
            Observation::Unauthenticated(node) => self.members.handle_unauthenticated(now_us(), node),
        }
    }

    fn handle_event(&mut self, shard: ShardId, event: ShardEvent) {
        let metrics = &self.node.metrics.cluster;
        match event {
            ShardEvent::Serving { epoch } => {
                metrics.opened.add(1);
                self.members.handle_serving(now_us(), shard, epoch);
            }
            ShardEvent::Closed(closed) => {
                match closed {
                    Closed::Released => metrics.released.add(1),
                    Closed::Lost => metrics.lost.add(1),
                    Closed::Failed => metrics.failed.add(1),
                    Closed::Overtaken { .. } => {}
                }
                self.members.handle_closed(now_us(), shard, closed);
            }
        }
    }

    fn perform(&self, action: Action) {
        let node_id = self.members.id();
        match action {
            Action::Send { to, message } => self.mesh.send(to, &message),
            Action::Take { shard, after } => {
                self.host.take(shard, Claimant { node_id, after, log_end: self.members.log_end(shard) });
            }
            Action::Release(shard) => self.host.hand_over(shard),
            Action::Abandon(shard) => self.host.abandon(shard),
            Action::Superseded => self.node.failure.report(format!(
                "a newer process runs as node {node_id}: give each process its own node.id and its own data_dir"
            )),
        }
    }

    fn publish(&self) {
        let members = &self.members;
        let voters = self.node.replica.get().map(|replica| replica.voters()).unwrap_or_default();
        let table = Arc::new(NodeTable { voters, ..self.members.table() });
        if let Some(forwarding) = self.node.forwarding.get() {
            forwarding.follow_zones(&self.node, &table);
        }
        if self.node.shards.len() < table.shards.len() {
            self.node.router().grow(table.shards.len() as u32);
        }
        if self.node.shards.follow(members.layout(), table.shards.len()) {
            self.host.spread_layout();
        }
        if *self.node.catalog.load().nodes() != table {
            let before = self.node.catalog.rcu(|catalog| catalog.with_nodes(table.clone()));
            if before.nodes().is_stranded() != table.is_stranded() {
                self.node.router().set_stranded(&self.node, table.is_stranded());
                match table.is_stranded() {
                    true => tracing::warn!("{STRANDED}"),
                    false => tracing::info!("this node takes clients again"),
                }
            }
        }
        let new = Published {
            view: members.view(),
            is_drained: members.is_drained(),
            has_left: members.has_left(),
            unread_layout: members.unread_layout(),
        };
        if *self.published.borrow() != new {
            log_changes(&self.published.borrow().view, &new.view);
            self.mesh.follow(&new.view);
            let own = new.view.shards.iter().filter(|shard| shard.node == Some(members.id()));
            let load = own.map(|shard| u64::from(shard.traffic.load()) * 1024).sum();
            self.node.metrics.cluster.load.store(load, Ordering::Relaxed);
            self.published.send_replace(new);
        }
    }
}

fn log_changes(old: &View, new: &View) {
    for (id, node) in &new.nodes {
        if old.nodes.get(id).is_some_and(|old| (old.state, &old.profile) == (node.state, &node.profile)) {
            continue;
        }
        let address = &node.profile.address;
        match node.state {
            NodeState::Active => tracing::info!(%address, "node {id} is a member"),
            NodeState::Draining => tracing::info!(%address, "node {id} is handing over its shards"),
            NodeState::Drained => tracing::info!(%address, "node {id} is drained"),
            NodeState::Left => tracing::info!(%address, "node {id} has left"),
            NodeState::CutOff => tracing::warn!(%address, "node {id} cannot write to the store"),
            NodeState::Isolated => {
                tracing::warn!(%address, "node {id} lacks links to other nodes, and gives up its shards")
            }
            NodeState::Dead => tracing::warn!(%address, "node {id} is dead: it sends no heartbeat and writes nothing"),
        }
    }
}
