// SPDX-License-Identifier: Apache-2.0
//! The newest known catalog of every home shard. The meta shard's catalog includes the access tables.
//!
//! Owns: the versions, and the choice between a snapshot and a difference. Must not know: the contents of a catalog.
//!
//! Invariants:
//! 1. A home shard's version never falls, so a replaced owner changes nothing.
//! 2. For each ownership, a link carries one snapshot and then every difference.

use super::{Message, Output, Ownership, Port, Version};
use kernel::Catalog;
use kernel::auth::{Access, OriginalOf};
use kernel::catalog::update::Update;
use model::{NodeId, ShardId};
use std::sync::Arc;

pub(super) struct Replicas {
    /// One part for each shard, by number.
    parts: Vec<Part>,
    /// All parts as one catalog, whose access tables also know the sources of every home shard's copies.
    merged: Catalog,
    originals: Arc<[OriginalOf]>,
}

struct Part {
    version: Version,
    catalog: Catalog,
}

impl Replicas {
    pub(super) fn new(shard_count: u32, originals: Arc<[OriginalOf]>) -> Replicas {
        let mut replicas = Replicas { parts: Vec::new(), merged: Catalog::default(), originals };
        replicas.grow(shard_count);
        replicas
    }

    pub(super) fn grow(&mut self, shard_count: u32) {
        for shard in (self.parts.len() as u32..shard_count).map(ShardId) {
            let catalog = Catalog::replica(shard, self.originals.clone());
            self.parts.push(Part { version: Version::default(), catalog });
        }
    }

    pub(super) fn version(&self, shard: ShardId) -> Version {
        self.parts.get(shard.0 as usize).map(|part| part.version).unwrap_or_default()
    }

    pub(super) fn access(&self) -> &Arc<Access> {
        &self.merged.access
    }

    pub(super) fn is_complete(&self) -> bool {
        self.parts.iter().all(|part| part.version > Version::default())
    }

    /// Takes the catalog of a local shard, and sends the change to every peer.
    pub(super) fn publish(&mut self, port: &mut Port, Ownership { shard, epoch }: Ownership, catalog: Catalog) {
        let Some(part) = self.parts.get_mut(shard.0 as usize).filter(|part| part.version.epoch <= epoch) else {
            return;
        };
        let number = if part.version.epoch == epoch { part.version.number + 1 } else { 1 };
        let version = Version { epoch, number };
        if !port.peers.is_empty() {
            let update = Arc::new(if number == 1 { catalog.snapshot() } else { catalog.update_since(&part.catalog) });
            let message = Message::Catalog { shard, version, update };
            port.outputs.extend(port.peers.iter().map(|peer| Output::Send(*peer, message.clone())));
        }
        self.merged = self.merged.merged(&catalog);
        part.replace(port, shard, Part { version, catalog });
    }

    /// Sends a new peer the catalog of a local shard, if the shard has published one.
    pub(super) fn send_snapshot(&self, port: &mut Port, peer: NodeId, Ownership { shard, epoch }: Ownership) {
        if let Some(part) = self.parts.get(shard.0 as usize).filter(|part| part.version.epoch == epoch) {
            let update = Arc::new(part.catalog.snapshot());
            port.send(peer, Message::Catalog { shard, version: part.version, update });
        }
    }

    pub(super) fn receive(&mut self, port: &mut Port, shard: ShardId, version: Version, update: &Update) {
        let Some(part) = self.parts.get_mut(shard.0 as usize).filter(|part| part.version < version) else { return };
        let is_next = version.epoch == part.version.epoch && version.number - 1 == part.version.number;
        if update.is_snapshot || is_next {
            let mut catalog = part.catalog.clone();
            catalog.apply(update);
            self.merged = self.merged.merged(&catalog);
            part.replace(port, shard, Part { version, catalog });
        }
    }
}

impl Part {
    fn replace(&mut self, port: &mut Port, shard: ShardId, newer: Part) {
        if shard == ShardId::META && !Arc::ptr_eq(&self.catalog.access, &newer.catalog.access) {
            port.access_version = newer.version;
        }
        port.outputs.push_back(Output::Catalog(newer.catalog.clone()));
        *self = newer;
    }
}
