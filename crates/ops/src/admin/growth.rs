// SPDX-License-Identifier: Apache-2.0
//! Adds shards to a running cluster.
//!
//! Owns: the shapes and the rules of the request. Must not know: how the layout is stored, or who opens a new shard.

use super::{Admin, AdminError, Result, Right};
use model::layout::{Layout, ShardRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bounds the request before any row is made. The layout refuses a total above the same number.
const COUNT_MAX: u32 = 1024;
const POOL_BYTES_MAX: usize = 64;

/// Adds shards to a cluster.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardAddition {
    /// The number of new shards.
    pub count: u32,
    /// The pool of the new shards. Without a pool, they take any new partition or vhost.
    pub pool: Option<String>,
    /// Add only if the cluster has this many shards, which makes a repetition safe.
    pub from: Option<u32>,
}

/// The cluster after an addition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardsAdded {
    /// The number of the first new shard.
    pub first: u32,
    /// The number of all shards.
    pub shard_count: u32,
}

impl Admin {
    /// Returns once the bucket holds the new count. The nodes then open the new shards.
    ///
    /// No shard can be removed, so an addition that another addition overtakes is refused.
    pub async fn add_shards(&self, addition: &ShardAddition) -> Result<ShardsAdded> {
        self.require(Right::Operate)?;
        let count = addition.count;
        if !(1..COUNT_MAX).contains(&count) {
            return Err(AdminError::invalid(format!("add at least 1 shard; a cluster has at most {COUNT_MAX}")));
        }
        let pool = addition.pool.as_deref().filter(|pool| !pool.is_empty());
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if pool.is_some_and(|pool| pool.len() > POOL_BYTES_MAX || !pool.bytes().all(is_plain)) {
            return Err(AdminError::invalid(format!("a pool's name has up to {POOL_BYTES_MAX} of A-Z a-z 0-9 - _ .")));
        }
        let first = addition.from.unwrap_or_else(|| self.host.layout().shard_count());
        let row = ShardRow { pool: pool.map(Into::into), pin: None };
        let edit = move |layout: &Layout| {
            let found = layout.shard_count();
            if found != first {
                return Err(format!(
                    "the cluster has {found} shards by now, not {first}, so this command added none. Repeat the \
                     command if you need still more shards"
                ));
            }
            let mut grown = layout.clone();
            grown.shards.resize((first + count) as usize, row.clone());
            Ok(grown)
        };
        let shard_count = self.host.change_layout(Box::new(edit)).await?.shard_count();
        self.trusted("").requester().changed(format_args!("shards"), format_args!("raised to {shard_count}"));
        Ok(ShardsAdded { first, shard_count })
    }
}
