// SPDX-License-Identifier: Apache-2.0
//! Tells the operator about damaged storage: once in the log, and in `/readyz` for as long as the damage lasts.
//!
//! Owns: the words of those reports. Must not know: how damage is found or repaired.

use model::storage::StorageError;
use model::{Corrupt, ShardId};
use ops::Metrics;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// The damage that this node has reported and that still exists.
#[derive(Default)]
pub struct Damage {
    /// The names of the damaged segments, with their shards.
    segments: Mutex<BTreeSet<(ShardId, String)>>,
    spill_errors: Mutex<BTreeMap<ShardId, StorageError>>,
}

impl Damage {
    /// Takes all damage in a shard's segments. Logs the new damage, and forgets the damage that has ended.
    pub fn update(&self, shard: ShardId, found: Vec<Corrupt>) {
        let mut known = self.segments.lock();
        let before: BTreeSet<_> = known.extract_if(.., |(of, _)| *of == shard).collect();
        for Corrupt { name, why, .. } in found {
            let entry = (shard, name);
            if !before.contains(&entry) {
                let advice = "restore the segment, or accept the loss with `polylog salvage`";
                tracing::error!(%shard, object = entry.1, why, advice, "a segment is damaged, and closes its records");
            }
            known.insert(entry);
        }
    }

    /// Takes a shard's [`kernel::Shard::spill_error`]. The code that has made the write logs the error.
    pub fn set_spill_error(&self, shard: ShardId, error: Option<StorageError>) {
        match error {
            Some(error) => self.spill_errors.lock().insert(shard, error),
            None => self.spill_errors.lock().remove(&shard),
        };
    }

    /// One line for `/readyz`, if a shard's spills fail. The shards share their storage, so the first stands for all.
    pub fn describe_spill_error(&self) -> Option<String> {
        self.spill_errors.lock().first_key_value().map(|(shard, error)| {
            format!("shard {shard} cannot write a segment or checkpoint, so its publishers will have to wait: {error}")
        })
    }

    /// One line for `/readyz`, if records cannot be read.
    pub fn describe(&self, metrics: &Metrics) -> Option<String> {
        let segments = self.segments.lock();
        match (segments.first(), metrics.tier.lost_segments.get()) {
            (Some((_, first)), _) => Some(format!("{} damaged segment(s), such as {first}", segments.len())),
            (None, 0) => None,
            (None, lost_count) => Some(format!("the bucket has lost {lost_count} evicted segment(s)")),
        }
    }
}

/// Reports an object that the node replaces from its memory or its disk, so that nothing is lost.
pub fn mended(metrics: &Metrics, object: impl Display) {
    metrics.mended_objects.add(1);
    tracing::warn!(%object, "an object is missing or damaged, and the node replaces it. Remove any lifecycle rule");
}
