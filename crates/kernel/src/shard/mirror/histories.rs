// SPDX-License-Identifier: Apache-2.0
//! Stores the history of this opening, and tells which histories have written a partition (`mirror/ancestry.rs`).
//!
//! A partition already lists its leader epochs, and a leader epoch belongs to one opening. Appends therefore do nothing
//! for histories, and a partition without a link stores nothing. An ancestry is stored once it leaves the shard,
//! because a trim forgets leader epochs, and at a change of the role, because a mirror holds another site's epochs.
//! From then on, a trim forgets only the leader epochs that the stored ancestry covers.

use super::{MirrorOps, check_log_capacity};
use crate::api::command::Ctx;
use crate::auth::Action;
use crate::format::v1::entry::Entry;
use crate::log::append::allowed;
use crate::log::lineage;
use crate::log::partition::Partition;
use crate::mirror::ancestry::{Ancestry, HISTORIES_MAX, HistoryId, Position};
use crate::mirror::table::Scope;
use crate::mirror::{MirrorError, SiteRole};
use crate::tables::histories::{ANCESTRIES, Ancestries, OPENINGS, Openings};
use model::format::Format;
use model::{LeaderEpoch, Offset, PartitionId, ShardEpoch};
use std::collections::BTreeMap;

/// An ancestry keeps this many histories without retained records, so that a link can count what it has missed.
const TRIMMED_MAX: usize = 16;

impl MirrorOps<'_> {
    fn openings(&self) -> &BTreeMap<ShardEpoch, Position> {
        self.journal.state().machine::<Openings>(OPENINGS).expect("every shard has the kernel's tables").rows()
    }

    fn stored_ancestry(&self, id: PartitionId) -> Option<&Ancestry> {
        self.journal.state().machine::<Ancestries>(ANCESTRIES)?.rows().get(&id)
    }

    /// Stores this opening, unless the format or a full log prevents that for now.
    #[cold]
    pub(in crate::shard) fn store_opening(&mut self) {
        let may_store = self.journal.config().format.allows(Format::V5) && self.journal.has_capacity_for_consumers();
        let Some(start) = self.mirrors.unstored_opening.take_if(|_| may_store) else { return };
        self.journal.log(Entry::KvPair { which: OPENINGS, pair: Openings::pair(&self.journal.epoch(), Some(&start)) });
        if let Some(oldest) = self.openings().keys().nth_back(HISTORIES_MAX).copied() {
            self.journal.log(Entry::KvPair { which: OPENINGS, pair: Openings::pair(&oldest, None) });
        }
    }

    /// No link may learn of a history that this shard would forget in a crash.
    pub(super) fn require_opening(&mut self) -> Result<(), MirrorError> {
        self.store_opening();
        check_log_capacity(self.journal, self.mirrors.unstored_opening.is_none())
    }

    pub(super) fn position(&self) -> Position {
        Position { history: self.journal.config().history, offset: Offset(self.journal.durable_lsn().0) }
    }

    /// A partition remembers its last change only within one opening.
    pub(super) fn may_have_changed_since(&self, partition: &Partition, position: Position) -> bool {
        position.history != self.journal.config().history || partition.last_lsn.0 > position.offset.0
    }

    pub(super) fn has_reached(&self, position: Position) -> bool {
        let mut end = self.position().offset;
        for start in self.openings().values().rev() {
            if start.history == position.history {
                return position.offset <= end;
            }
            end = start.offset;
        }
        let is_forgotten = self.openings().len() == HISTORIES_MAX && position.offset <= end;
        is_forgotten || position.history == HistoryId::UNKNOWN
    }

    pub(super) fn ancestry(&self, partition: &Partition) -> Ancestry {
        let mut ancestry = self.stored_ancestry(partition.id).cloned().unwrap_or_default();
        let begun_count = ancestry.starts.partition_point(|start| start.offset <= partition.start);
        ancestry.starts.drain(..begun_count.saturating_sub(TRIMMED_MAX + 1));
        let order = self.journal.state().sites().order(Scope::of(partition.hosted.namespace));
        // While a role changes, the newest records are still those of the former role.
        let is_writer = order.is_none_or(|order| {
            if order.is_settled { order.site_status.role != SiteRole::Mirror } else { order.promotion.is_none() }
        });
        let current = is_writer.then(|| (partition.leader_epoch(self.journal.epoch()), partition.next));
        for (epoch, offset) in partition.epochs.iter().copied().chain(current) {
            if epoch > ancestry.epoch {
                let history = if is_writer { self.history_of_epoch(partition, epoch) } else { HistoryId::UNKNOWN };
                ancestry.push(epoch, Position { history, offset });
            }
        }
        ancestry
    }

    /// One opening can lead in several terms, with another site's records in between. Each term gets its own name.
    fn history_of_epoch(&self, partition: &Partition, epoch: LeaderEpoch) -> HistoryId {
        let opening = self.openings().get(&lineage::shard_epoch(epoch, partition.epoch_base));
        opening.map_or(HistoryId::UNKNOWN, |start| HistoryId(start.history.0.wrapping_add_signed(epoch.0.into())))
    }

    pub(super) fn store_ancestry(&mut self, id: PartitionId, ancestry: &Ancestry) {
        let ancestry = Some(ancestry).filter(|ancestry| **ancestry != Ancestry::default());
        if self.journal.config().format.allows(Format::V5) && self.stored_ancestry(id) != ancestry {
            self.journal.log(Entry::KvPair { which: ANCESTRIES, pair: Ancestries::pair(&id, ancestry) });
        }
    }

    /// A partition's ancestry and end for a link. A full disk must not keep a link from carrying records away.
    pub(super) fn export_ancestry(&mut self, ctx: &Ctx, id: PartitionId) -> Option<(Ancestry, Offset)> {
        let partition =
            self.journal.state().partitions.served(id).filter(|it| allowed(ctx, &it.hosted, Action::Read))?;
        let end = partition.next;
        let ancestry = self.ancestry(partition);
        if self.journal.has_capacity_for_consumers() {
            self.store_ancestry(id, &ancestry);
        }
        Some((ancestry, end))
    }

    /// Stores the ancestry at the end of a role, or before a move.
    /// A promoted mirror forgets the histories that it has not reached.
    pub(in crate::shard) fn close_ancestry(&mut self, id: PartitionId, is_promotion: bool) {
        self.store_opening();
        let Some(partition) = self.journal.state().partitions.get(id) else { return };
        let mut ancestry = self.ancestry(partition);
        if is_promotion {
            ancestry.truncate(partition.next);
        }
        self.store_ancestry(id, &ancestry);
    }
}
