// SPDX-License-Identifier: Apache-2.0
//! An operator's placement constraints for one shard: its pin and its pool. The layout stores both.
//!
//! Owns: the shapes, the rights and the refusals. Must not know: how the nodes obey a layout.

use super::cluster::{ClusterShard, NodeWord};
use super::{Admin, AdminError, Result, Right};
use model::NodeId;
use model::format::Format;
use model::layout::ShardRow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Puts a shard into a pool of nodes.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardPool {
    /// The value of `node.pool` on the pool's nodes; null for the default pool.
    pub pool: Option<String>,
}

impl Admin {
    /// Keeps the shard on its present node, whenever that node is active.
    pub async fn pin_shard(&self, id: &str) -> Result<()> {
        let shard = self.shard_to_change(id)?;
        let node = shard.node.ok_or_else(|| AdminError::unavailable(format!("no node serves shard {id} right now")))?;
        self.store_pin(shard.id, Some(node)).await?;
        self.trusted("").requester().changed(format_args!("shard {id}"), format_args!("pinned to node {node}"));
        Ok(())
    }

    /// Lets the balancer move the shard again.
    pub async fn unpin_shard(&self, id: &str) -> Result<()> {
        self.store_pin(self.shard_to_change(id)?.id, None).await?;
        self.trusted("").requester().changed(format_args!("shard {id}"), "unpinned");
        Ok(())
    }

    /// Ends the shard's pin. The shard moves with all its topics and namespaces, after the answer.
    pub async fn set_shard_pool(&self, id: &str, change: &ShardPool) -> Result<()> {
        let shard = self.shard_to_change(id)?;
        let pool = change.pool.as_deref().filter(|pool| !pool.is_empty());
        if let Some(name) = pool {
            if shard.id == 0 {
                return Err(AdminError::conflict("shard 0 holds the users and the default vhost, and has no pool"));
            }
            let nodes = self.host.cluster().nodes;
            if !nodes.iter().any(|node| node.state == NodeWord::Active && node.pool.as_deref() == pool) {
                let text = format!("the pool {name:?} has no active node; first start a node with that node.pool");
                return Err(AdminError::conflict(text));
            }
        }
        let stored: Option<Arc<str>> = pool.map(Arc::from);
        self.edit_row(shard.id, move |row| *row = ShardRow { pool: stored.clone(), pin: None }).await?;
        let pool = pool.unwrap_or_default();
        self.trusted("").requester().changed(format_args!("shard {id}"), format_args!("put into pool {pool:?}"));
        Ok(())
    }

    pub(super) async fn store_pin(&self, shard: u32, node: Option<u32>) -> Result<()> {
        self.edit_row(shard, move |row| row.pin = node.map(NodeId)).await
    }

    fn shard_to_change(&self, id: &str) -> Result<ClusterShard> {
        self.require(Right::Operate)?;
        self.require_format(Format::V4, "a shard's pin or pool")?;
        let mut shards = self.host.cluster().shards.into_iter();
        shards.find(|shard| id.parse() == Ok(shard.id)).ok_or_else(|| AdminError::not_found("shard", id))
    }

    async fn edit_row(&self, shard: u32, edit: impl Fn(&mut ShardRow) + Send + Sync + 'static) -> Result<()> {
        // A single node keeps all its shards anyway, so scripts need no special case.
        if !self.host.catalog().nodes().is_cluster() {
            return Ok(());
        }
        let change = self.host.change_layout(Box::new(move |layout| {
            let mut next = layout.clone();
            edit(next.shards.get_mut(shard as usize).ok_or_else(|| format!("there is no shard {shard}"))?);
            Ok(next)
        }));
        change.await.map(drop)
    }
}
