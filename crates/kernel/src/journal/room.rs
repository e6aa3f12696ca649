// SPDX-License-Identifier: Apache-2.0
//! Decides whether the node has memory for another declared object or for more state of a coordinator.
//!
//! Owns: the division of the budget, and the quotas on objects. Must not know: the prices (`footprint.rs`).
//!
//! Invariants:
//! - Only growth is refused. Recovery, deletion and the use of existing objects work at any level of the budget.
//! - Objects leave an eighth of the budget to coordinators, so consumers can still store their positions.
//! - One coordinator takes at most half of the budget.

use crate::auth::Access;
use crate::auth::quotas::{Measure, Party};
use crate::error::Full;
use crate::footprint::{Footprint, Tally};
use crate::journal::Journal;
use model::NamespaceId;
use std::sync::Arc;

impl Journal {
    /// The memory of this shard's objects, coordinators and group ledgers.
    pub(crate) fn declared_bytes(&self) -> u64 {
        let coordinators = self.state.coordinators.values().map(|hosted| hosted.machine.held_bytes());
        self.tallies().into_iter().map(Tally::bytes).chain(coordinators).sum::<u64>() + self.state.ledgers.bytes
    }

    /// Shows this shard's usage to the other shards.
    pub(crate) fn report_declared_bytes(&self) {
        if self.config.shard_count > 1 {
            self.config.declared.report(self.config.shard, self.declared_bytes());
        }
    }

    /// Checks that the objects of a namespace and an owner may grow by `more`.
    pub(crate) fn check_room(
        &self,
        namespace: NamespaceId,
        owner: Option<&Arc<str>>,
        more: Footprint,
    ) -> Result<(), Full> {
        self.check_quotas(namespace, owner, more)?;
        let room_bytes = self.free_bytes().saturating_sub(self.config.declared.bytes_max / 8);
        if more.bytes > room_bytes { Err(Full::Memory) } else { Ok(()) }
    }

    /// The number of bytes by which a coordinator may grow.
    pub(crate) fn coordinator_room_bytes(&self, which: u8) -> u64 {
        let held_bytes = self.state.coordinators.get(&which).map_or(0, |hosted| hosted.machine.held_bytes());
        self.room_bytes(held_bytes)
    }

    /// The number of bytes by which a coordinator or the group ledgers may grow from `held_bytes`.
    pub(crate) fn room_bytes(&self, held_bytes: u64) -> u64 {
        self.free_bytes().min((self.config.declared.bytes_max / 2).saturating_sub(held_bytes))
    }

    /// Volatile queues have no record, so their owner keeps their part of the tally.
    pub(crate) fn queue_tally(&mut self) -> &mut Tally {
        &mut self.state.queue_tally
    }

    /// Returns the previous tables.
    pub(crate) fn replace_access(&mut self, access: Arc<Access>) -> Arc<Access> {
        std::mem::replace(&mut self.state.published_access, access)
    }

    fn check_quotas(&self, namespace: NamespaceId, owner: Option<&Arc<str>>, more: Footprint) -> Result<(), Full> {
        let access = &self.state.published_access;
        if access.quotas.is_empty() {
            return Ok(());
        }
        let payers = [(Party::Namespace, access.namespace_name(namespace), None), (Party::User, owner, owner)];
        for (party, name, owner) in payers {
            let Some(name) = name else { continue };
            let after = self.tallies().into_iter().map(|tally| tally.of(namespace, owner)).fold(more, Footprint::plus);
            let exceeded = |measure, part: fn(Footprint) -> u64| {
                access.quotas.limit(party, name, measure).filter(|max| part(more) > 0 && part(after) > *max)
            };
            if let Some(max) = exceeded(Measure::Queues, |footprint| footprint.queue_count) {
                return Err(Full::Queues { party, max });
            }
            if let Some(max) = exceeded(Measure::DeclaredBytes, |footprint| footprint.bytes) {
                return Err(Full::Bytes { party, max });
            }
        }
        Ok(())
    }

    fn free_bytes(&self) -> u64 {
        let budget = &self.config.declared;
        budget.bytes_max.saturating_sub(budget.bytes_beside(self.config.shard) + self.declared_bytes())
    }

    fn tallies(&self) -> [&Tally; 3] {
        [&self.state.topics.tally, &self.state.queue_tally, &self.state.routes.tally]
    }
}
