// SPDX-License-Identifier: Apache-2.0
//! The table that maps each namespace to its home shard:
//! the shard that holds the namespace's queues, routes and topic names.
//!
//! Owns: the lookup. Must not know: how a row is chosen or stored (`registry.rs`, `entries.rs`).
//!
//! Invariants:
//!   1. A row never changes, and a namespace id is never reused. A stale table therefore never names a wrong shard.
//!   2. The default namespace lives on the meta shard, with or without a row.

use borsh::{BorshDeserialize, BorshSerialize};
use model::{NamespaceId, ShardId};
use rpds::RedBlackTreeMapSync;
use std::io;

/// A persistent map from namespace to shard. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HomeShards(RedBlackTreeMapSync<NamespaceId, ShardId>);

impl HomeShards {
    /// Returns the namespace's home shard, or `None` if the namespace does not exist.
    pub fn get(&self, namespace: NamespaceId) -> Option<ShardId> {
        match namespace {
            NamespaceId::DEFAULT | crate::api::system::NAMESPACE => Some(ShardId::META),
            _ => self.0.get(&namespace).copied(),
        }
    }

    /// Tells in constant time whether one table is an unchanged clone of the other.
    pub(crate) fn is_clone_of(&self, other: &HomeShards) -> bool {
        self.0.ptr_eq(&other.0)
    }

    pub(crate) fn insert(&mut self, namespace: NamespaceId, shard: ShardId) {
        if self.get(namespace) != Some(shard) {
            self.0.insert_mut(namespace, shard);
        }
    }

    pub(crate) fn remove(&mut self, namespace: NamespaceId) {
        self.0.remove_mut(&namespace);
    }
}

impl BorshSerialize for HomeShards {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.0.iter().collect::<Vec<_>>().serialize(writer)
    }
}

impl BorshDeserialize for HomeShards {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<HomeShards> {
        Ok(HomeShards(Vec::<(NamespaceId, ShardId)>::deserialize_reader(reader)?.into_iter().collect()))
    }
}
