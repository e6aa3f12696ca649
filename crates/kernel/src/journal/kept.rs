// SPDX-License-Identifier: Apache-2.0
//! Writes the tables that make a deletion recoverable (`tables/kept.rs`).
//!
//! Owns: the entries. Must not know: when kept data ends (`shard/placements/recoverable.rs`).

use crate::api::account::Account;
use crate::api::coordinator::{DECISION_BYTES_MAX, KvPair, plain_pair_bytes};
use crate::catalog::Topic;
use crate::format::v1::entry::Entry;
use crate::format::v1::fields::Fields;
use crate::format::v1::routes::{put_binding, read_binding};
use crate::journal::Journal;
use crate::routing::{Binding, Destination};
use crate::tables::kept::{KEPT_OFFSETS, KEPT_TRIMS, KeptOffset, KeptOffsets, KeptTrim, KeptTrims, TRIMS_MAX};
use crate::telemetry::refusal::Requester;
use bytes::Bytes;
use model::format::Format;
use model::{Lsn, NamespaceId, Offset, PartitionId, TopicId};

impl Journal {
    /// True if a deletion in this namespace would now be recoverable.
    pub(crate) fn keeps_deleted(&self, namespace: NamespaceId) -> bool {
        self.config.recoverable_ms > 0 && self.config.format.allows(Format::V5) && !self.is_space_short(namespace)
    }

    /// The partitions with recoverable trims, by id. A row outlives its partition until the next sweep.
    pub(crate) fn kept_trims(&self) -> impl Iterator<Item = (&PartitionId, &Vec<KeptTrim>)> {
        self.state.machine::<KeptTrims>(KEPT_TRIMS).into_iter().flat_map(KeptTrims::rows)
    }

    /// Changes the recoverable trims of a partition. Returns the frame, if anything has changed.
    pub(crate) fn change_trims(&mut self, id: PartitionId, change: impl FnOnce(&mut Vec<KeptTrim>)) -> Option<Lsn> {
        let before = self.state.machine::<KeptTrims>(KEPT_TRIMS)?.rows().get(&id);
        let mut trims = before.cloned().unwrap_or_default();
        change(&mut trims);
        let after = Some(&trims).filter(|trims| !trims.is_empty());
        (after != before).then(|| self.log(Entry::KvPair { which: KEPT_TRIMS, pair: KeptTrims::pair(&id, after) }))
    }

    pub(super) fn keep_trim(&mut self, id: PartitionId, trim: KeptTrim) -> Option<Lsn> {
        self.change_trims(id, |trims| {
            trims.push(trim);
            trims.drain(..trims.len().saturating_sub(TRIMS_MAX));
        })
    }

    /// A final trim also erases the records that an earlier, recoverable trim has kept.
    pub(super) fn erase_trimmed(&mut self, id: PartitionId, before: Offset) -> Option<Lsn> {
        self.change_trims(id, |trims| {
            trims.retain(|trim| trim.to > before);
            trims.iter_mut().for_each(|trim| trim.from = trim.from.max(before));
        })
    }

    /// The entries that keep the groups' offsets in a topic. Call before the topic's `TopicDelete`, which makes the
    /// coordinators forget the offsets, and log the entries after it.
    pub(crate) fn offset_entries(&self, topic: &Topic) -> Vec<Entry> {
        if !self.config.format.allows(Format::V5) {
            return Vec::new();
        }
        let mut offsets = Vec::new();
        for (which, hosted) in &self.state.stores {
            let store = hosted.store();
            for (keys, needs_name) in [(store.offset_keys(topic.id), false), (store.definition_keys(topic.id), true)] {
                for key in keys {
                    let Some(value) = store.get(&key) else { continue };
                    let user = self.state.account_usage().and_then(|usage| usage.account(*which, &key)?.user.clone());
                    offsets.push(KeptOffset { which: *which, key, value, user, needs_name });
                }
            }
        }
        let log = topic.partitions.first().map(|first| Destination::Queue(first.partition));
        for binding in log.into_iter().flat_map(|log| self.state.routes.router().leading_to(log)) {
            let mut encoded = Vec::new();
            put_binding(&mut encoded, &binding);
            let value = encoded.into();
            offsets.push(KeptOffset { which: KEPT_OFFSETS, key: Bytes::new(), value, user: None, needs_name: true });
        }
        let bytes: u64 = offsets.iter().map(|offset| plain_pair_bytes(&offset.key, &offset.value)).sum();
        if bytes > 0 && (bytes > DECISION_BYTES_MAX as u64 || !self.has_capacity_for_pairs()) {
            let outcome = "the groups' offsets do not fit into the log, so a restore will not bring them back";
            Requester::default().refused(format_args!("topic {}", topic.name), "kept offsets", outcome);
            return Vec::new();
        }
        let pairs = (0..).zip(&offsets).map(|(number, offset)| KeptOffsets::pair(&(topic.id, number), Some(offset)));
        pairs.map(|pair| Entry::KvPair { which: KEPT_OFFSETS, pair }).collect()
    }

    pub(crate) fn kept_offsets(&self, topic: TopicId) -> Vec<KeptOffset> {
        let table = self.state.machine::<KeptOffsets>(KEPT_OFFSETS).into_iter();
        let rows = table.flat_map(|table| table.rows().range((topic, 0)..=(topic, u32::MAX)));
        rows.map(|(_, offset)| offset.clone()).collect()
    }

    /// Gives the coordinators their pairs back, and charges the same users as before. Returns the kept bindings.
    pub(crate) fn restore_offsets(&mut self, namespace: NamespaceId, offsets: Vec<KeptOffset>) -> Vec<Binding> {
        let mut bindings = Vec::new();
        for KeptOffset { which, key, value, user, .. } in offsets {
            if which == KEPT_OFFSETS {
                bindings.push(read_binding(&mut Fields::of(&value)));
            } else {
                self.log(Entry::KvPair { which, pair: KvPair { key: key.clone(), value: Some(value) } });
                self.charge_pair(which, &key, &Account { namespace, user });
            }
        }
        bindings
    }
}
