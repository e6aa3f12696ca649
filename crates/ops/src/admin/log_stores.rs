// SPDX-License-Identifier: Apache-2.0
//! The log stores of the cluster.
//!
//! Owns: the right to see the stores. Must not know: how a node checks a store.

use super::cluster::ClusterStats;
use super::{Admin, Result};
use crate::log_stores::LogStores;

impl Admin {
    /// Asks every node about its log stores, and answers after at most two seconds.
    pub async fn log_stores(&self) -> Result<LogStores> {
        Ok(self.cluster_stats().await?.log_stores())
    }
}

impl ClusterStats {
    pub fn log_stores(&self) -> LogStores {
        let nodes: Vec<_> = self.nodes.iter().map(|node| (node.node_id as u32, &node.storage.log_stores)).collect();
        LogStores::join(&nodes, self.missing_nodes.clone())
    }
}
