// SPDX-License-Identifier: Apache-2.0
//! The steps that `storage = "bucket"` adds to a node's start and stop.
//!
//! ```text
//! start: listeners bound -> join -> catalogs arrive -> first users exist -> listeners accept
//! stop:  hand shards over -> connections finish -> release the remaining shards -> leave
//! ```
//! Must not know: how nodes find each other, or which node gets a shard.

use super::listeners::Listening;
use super::stop::until;
use crate::access::first_users;
use crate::bucket::host::{Host, Resources};
use crate::node::Node;
use crate::peers::Peers;
use crate::settings::Settings;
use model::ids::base64_url;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A starting node updates its status, or retries the first users, at this interval.
const START_POLL: Duration = Duration::from_millis(200);
/// A stopping node waits this long for other nodes to serve its shards.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// A stopping node waits this long for its releases. Without a release, the next owner waits for the lease to end.
const RELEASE_MAX: Duration = Duration::from_secs(5);
/// A stopping node waits this long to record its departure in the bucket.
const LEAVE_MAX: Duration = Duration::from_secs(2);

/// A node's membership. Dropping the value blocks until the node has released its shards and left the cluster.
pub struct Member {
    node: Arc<Node>,
    host: Arc<Host>,
    pub peers: Arc<Peers>,
}

impl Member {
    /// Announces the node, which may receive shards from now on.
    ///
    /// # Errors
    /// The cluster port or the node id is in use.
    pub async fn join(
        node: &Arc<Node>,
        resources: Resources,
        settings: &Settings,
        protocols: &[Listening],
        http: SocketAddr,
    ) -> Result<Member, String> {
        node.health.starting("joining the cluster");
        let (store, cluster_id) = (resources.store.clone(), base64_url(&resources.cluster_id));
        let endpoints = protocols.iter().flat_map(|listening| &listening.endpoints);
        let listeners = endpoints.map(|endpoint| endpoint.announcement()).collect();
        let (host, events) = Host::new(node.clone(), resources);
        let peers = Peers::start(node, host.clone(), events, &store, settings, &cluster_id, listeners, http).await?;
        Ok(Member { node: node.clone(), host, peers })
    }

    /// Waits until the node knows the topics and the users, whichever nodes own the shards.
    ///
    /// # Errors
    /// The bucket is new, and the settings give only half of the first administrator.
    pub async fn catch_up(&self, settings: &Settings) -> Result<(), String> {
        let node = &self.node;
        let mut catalogs = std::pin::pin!(node.router().ready());
        while timeout(START_POLL, &mut catalogs).await.is_err() {
            node.health.starting(node.trouble().unwrap_or_else(|| "waiting for the owners of the shards".to_owned()));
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

    /// Gives the shards to other nodes, if any node can take them. Clients stay connected meanwhile.
    pub async fn hand_over(&self) {
        if timeout(HAND_OVER_MAX, self.peers.drain()).await.is_err() {
            tracing::warn!("stopping before other nodes serve all shards of this node");
        }
    }

    async fn leave(&self) {
        let is_released = || {
            let shards = self.host.shards();
            shards.iter().for_each(|shard| self.host.release(*shard));
            shards.is_empty()
        };
        if !until(Instant::now() + RELEASE_MAX, is_released).await {
            tracing::warn!("stopped before all shards were released: their next owners wait for the leases to end");
        }
        if timeout(LEAVE_MAX, self.peers.leave()).await.is_err() {
            tracing::warn!("cannot record the departure in the bucket: other nodes will count this node as dead");
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // After a fatal error, a quick exit lets the other nodes take over soonest.
        if !self.node.failure.happened() {
            self.node.runtime.block_on(self.leave());
        }
    }
}
