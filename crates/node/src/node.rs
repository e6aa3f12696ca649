// SPDX-License-Identifier: Apache-2.0
//! What the threads of a running node share.
//!
//! Owns: nothing but the wiring: who is reached where. `docs/internals/threads.md` draws it.

use crate::access::connection_limits::ConnectionLimits;
use crate::access::logins::Logins;
use crate::net::holders::Holders;
use crate::net::loops::Loops;
use crate::process::clock::Clock;
use crate::process::failure::Failure;
use crate::shards::jobs::Jobs;
use crate::shards::shard_cell::ShardCell;
use crate::shards::wal_thread::WalQueue;
use arc_swap::ArcSwap;
use kernel::{Catalog, Shard};
use model::ShardId;
use ops::{Health, Metrics};
use std::sync::Arc;

/// See the module.
pub struct Node {
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    pub failure: Failure,
    pub holders: Holders,
    /// What heads resolve names against: the home shard's, as last published.
    pub catalog: ArcSwap<Catalog>,
    pub shards: Vec<ShardCell>,
    pub wal: WalQueue,
    /// Writes and deletes of blobs, computations, preparation of log slots: one thread.
    pub background: Jobs,
    /// Reads of blobs: a small pool.
    pub cold_reads: Jobs,
    /// Looks into batches: one thread, so that bombs among them hold up each other and nobody else.
    pub looks: Jobs,
    /// For everything but connections.
    pub runtime: tokio::runtime::Handle,
    pub loops: Loops,
    pub logins: Logins,
    pub connection_limits: Arc<ConnectionLimits>,
}

/// The parts that are made before the node is.
pub struct Parts {
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    pub failure: Failure,
    pub runtime: tokio::runtime::Handle,
    pub loops: Loops,
}

impl Node {
    /// Puts opened shards behind their tokens.
    pub fn new(parts: Parts, shards: Vec<Shard>) -> Arc<Node> {
        Arc::new(Node {
            clock: parts.clock,
            metrics: parts.metrics,
            health: parts.health,
            failure: parts.failure,
            holders: Holders::default(),
            catalog: ArcSwap::from_pointee(Catalog::default()),
            shards: shards.into_iter().enumerate().map(|(n, shard)| ShardCell::new(ShardId(n as u32), shard)).collect(),
            wal: WalQueue::default(),
            background: Jobs::default(),
            cold_reads: Jobs::default(),
            looks: Jobs::default(),
            runtime: parts.runtime,
            loops: parts.loops,
            logins: Logins::default(),
            connection_limits: Arc::default(),
        })
    }

    /// The cell of a shard, if there is one of that number.
    pub fn shard(&self, shard: ShardId) -> Option<&ShardCell> {
        self.shards.get(shard.0 as usize)
    }
}
