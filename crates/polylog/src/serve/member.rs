// SPDX-License-Identifier: Apache-2.0
//! The steps that a cluster adds to a node's start and stop.
//!
//! ```text
//! start: listeners bound -> join -> catalogs arrive -> first users exist -> listeners accept
//! stop:  hand shards over -> connections finish -> release the remaining shards -> leave
//! ```
//! Must not know: how nodes find each other, or which node gets a shard.

use super::listeners::Listening;
use super::stop::until;
use cluster::members::Members;
use node::Node;
use node::access::first_users;
use node::bucket::constants::Constants;
use node::bucket::host::{Host, Resources};
use node::bucket::log_stores::LogStores;
use node::bucket::reads::{self, BucketReads};
use node::peers::Peers;
use node::settings::{Loaded, Settings};
use node::shards::storage::Storage;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A starting node updates its status, or retries the first users, at this interval.
const START_POLL: Duration = Duration::from_millis(200);
/// A stopping node waits this long for its releases. Without a release, the next owner waits for the lease to end.
const RELEASE_MAX: Duration = Duration::from_secs(5);
/// A stopping node spends at most this long on its last check of the shared values.
const MEND_MAX: Duration = Duration::from_secs(2);

/// A node's membership. Dropping the value blocks until the node has released its shards and left the cluster.
pub struct Member {
    node: Arc<Node>,
    host: Arc<Host>,
    constants: Arc<Constants>,
    pub peers: Arc<Peers>,
}

impl Member {
    /// Announces the node, which may receive shards from now on. Returns `None` unless the log is in a bucket.
    ///
    /// # Errors
    /// The cluster port or the node id is in use.
    pub async fn join(
        node: &Arc<Node>,
        storage: &Storage,
        constants: Option<Constants>,
        loaded: &Loaded,
        protocols: &[Listening],
        http: SocketAddr,
    ) -> Result<Option<Member>, String> {
        let Some(((store, cluster_id, disk), constants)) = storage.bucket().zip(constants) else { return Ok(None) };
        let constants = Arc::new(constants);
        node.runtime.spawn(constants.clone().keep(node.clone()));
        node.health.starting("joining the cluster");
        if let Some(bucket) = node.replica.get().map_or(Some(store), |replica| replica.bucket.as_ref()) {
            bucket.report_to(&node.metrics);
        }
        let resources = Resources {
            store: store.clone(),
            log_stores: LogStores::start(
                node.format.clone(),
                node.health.clone(),
                node.metrics.clone(),
                store,
                cluster_id,
            )
            .await?,
            reads: BucketReads::start(
                &node.runtime,
                store,
                reads::cache_bytes_max(&loaded.settings),
                &node.encryption.cipher,
                node.metrics.clone(),
            ),
            disk: disk.another(),
            cluster_id,
            budgets: storage.budgets(),
            configs: storage.shard_configs(),
            values: loaded.values.clone(),
            log_age: Duration::from_millis(loaded.settings.bucket_log_age_max_ms),
            inventory_pause: Duration::from_millis(loaded.settings.inventory_check_ms),
        };
        let endpoints = protocols.iter().flat_map(|listening| &listening.endpoints);
        let listeners = endpoints.map(|endpoint| endpoint.announcement()).collect();
        let (host, events) = Host::new(node.clone(), resources);
        let peers =
            Peers::start(node, host.clone(), events, store, loaded, &storage.cluster_id, listeners, http).await?;
        if let Some(replica) = node.replica.get() {
            replica.store.set_node_id(peers.node_id().0);
            node.runtime.spawn(host.clone().watch_replica(replica.clone(), storage.is_disk_short()));
        }
        node.runtime.spawn(node::bucket::backup::run(host.clone()));
        Ok(Some(Member { node: node.clone(), host, constants, peers }))
    }

    /// Waits until the node knows the topics and the users, whichever nodes own the shards.
    ///
    /// # Errors
    /// The bucket is new, and the settings give only half of the first administrator.
    pub async fn catch_up(&self, settings: &Settings) -> Result<(), String> {
        let node = &self.node;
        let mut catalogs = std::pin::pin!(node.router().ready());
        while timeout(START_POLL, &mut catalogs).await.is_err() {
            node.health.starting(node.problem().unwrap_or_else(|| "waiting for the owners of the shards".to_owned()));
        }
        // The creation is conditional, so only one of several new nodes succeeds. The others wait for the result.
        loop {
            first_users::create(node, settings).await?;
            if !first_users::are_missing(node) {
                return Ok(());
            }
            sleep(START_POLL).await;
        }
    }

    async fn leave(&self) {
        // A start that was cut short has not told the membership to stop taking shards.
        self.peers.ask(Members::stop).await;
        let is_released = || {
            let shards = self.host.shards();
            shards.iter().for_each(|shard| self.host.release(*shard));
            shards.is_empty()
        };
        if !until(Instant::now() + RELEASE_MAX, is_released).await {
            tracing::warn!("stopped before all shards were released: their next owners wait for the leases to end");
        }
        // This node may be the last one that knows the shared values.
        tokio::join!(self.peers.leave(), async { _ = timeout(MEND_MAX, self.constants.mend(&self.node)).await });
    }
}

/// Runs a step of the stop that writes. The last nodes of a replicated cluster have no majority, and skip the step.
pub async fn while_store_answers(node: &Node, step: impl Future<Output = ()>) {
    let outage = async {
        while node.replica.get().is_none_or(|replica| !replica.store.status().lacks_majority()) {
            sleep(START_POLL).await;
        }
    };
    tokio::select! {
        () = step => {}
        () = outage => {}
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // After a fatal error, a quick exit lets the other nodes take over soonest.
        if !self.node.failure.happened() {
            self.node.runtime.block_on(while_store_answers(&self.node, self.leave()));
            if let Some(replica) = self.node.replica.get() {
                replica.store.stop();
            }
        }
    }
}
