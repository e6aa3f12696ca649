// SPDX-License-Identifier: Apache-2.0
//! A missing or damaged segment makes its own records unreadable (*closed*), while all other records stay available.
//!
//! Owns: which offsets are closed, and the list of damage that the driver reports.
//! Must not know: how the driver finds a missing blob, or how an operator accepts a loss.
//!
//! Only a segment's index says which records the segment holds. Without that index, every gap between a partition's
//! runs may hide records. A start therefore covers each gap with a run of a stand-in index, whose reads fail. Readers,
//! queues and leases then treat closed records like a damaged block, and never like absent records.
//!
//! Invariant: checkpoints list every closed segment until no closed record is left. A segment that returns therefore
//! serves again after the next start.

use crate::format::v1::segment::SegmentIndex;
use crate::journal::Journal;
use crate::log::partition::{Partition, RunRef};
use crate::log::read::{BlockRange, VerifiedBlocks};
use crate::log::trim::max_timestamp_ms;
use model::storage::{BlobKind, BlobName, StorageError};
use model::{Corrupt, Now, Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

impl Journal {
    /// Closes the offsets that the segments in `closed` may hold. Call after the replay.
    pub(in crate::journal) fn close_records(&mut self, now: Now, closed: BTreeMap<u64, Corrupt>) {
        let Some(&carrier) = closed.keys().next() else { return };
        let mut stand_in = SegmentIndex { number: carrier, ..SegmentIndex::default() };
        let compacted: BTreeMap<_, _> = self.compaction.rows().map(|(id, row)| (id, row.replaced)).collect();
        for partition in self.state.partitions.ids_from(PartitionId(0)).filter_map(|id| self.state.partitions.get(id)) {
            let replaced = compacted.get(&partition.id).copied().unwrap_or(Offset(0));
            for (offsets, timestamp_ms) in self.gaps(partition, replaced) {
                // The timestamps of closed records are unknown. Use that of the following records, so that retention
                // removes both together.
                stand_in.push_unreadable(partition.id, offsets, timestamp_ms.unwrap_or(now.wall_ms as i64));
            }
        }
        let runs =
            stand_in.runs.iter().enumerate().map(|(number, run)| (run.partition, RunRef::of(carrier, number, run)));
        let runs: Vec<_> = runs.collect();
        for (number, corrupt) in closed {
            self.segments.insert_closed(SegmentIndex { number, ..std::mem::take(&mut stand_in) }, corrupt);
            self.merge.exclude(number);
        }
        for (id, run) in runs {
            let Some(partition) = self.state.partitions.get_mut(id) else { continue };
            partition.runs.insert(partition.run_index(run.first), run);
            partition.run_bytes += self.segments.retain(&run);
            // Do not compact this partition. The output would lack the closed records but replace their segment, so
            // they would stay lost even if that segment came back.
            self.compaction.exclude(id);
        }
    }

    /// The offsets that no run holds, each with the time of the next records. Compaction has emptied the offsets before
    /// a run that starts below `replaced`.
    fn gaps(&self, partition: &Partition, replaced: Offset) -> Vec<((Offset, Offset), Option<i64>)> {
        let mut gaps = Vec::new();
        let mut covered = partition.needed_from();
        for run_ref in &partition.runs {
            if covered < run_ref.first && replaced <= run_ref.first {
                let block = self.segments.run(run_ref).and_then(|(index, run)| index.blocks_of(run).first().copied());
                let timestamp_ms = block.map(|block| block.max_timestamp_ms).filter(|ms| *ms >= 0);
                gaps.push(((covered, run_ref.first), timestamp_ms));
            }
            covered = covered.max(run_ref.end);
        }
        if covered < partition.tail_start() {
            let timestamp_ms = partition.tail.front().map(|entry| max_timestamp_ms(&self.tail, entry));
            gaps.push(((covered, partition.tail_start()), timestamp_ms));
        }
        gaps
    }

    /// Records the damage that a read has met, or that a read has found repaired.
    pub(super) fn track_read(&mut self, range: &BlockRange, checked: &VerifiedBlocks) {
        match &checked.stopped {
            Some(StorageError::Corrupt(corrupt)) => self.segments.track_damage(range.segment, corrupt.clone()),
            Some(_) => {}
            // Every block came from the cache, so this read does not show that the stored segment is repaired.
            None if checked.fresh.is_empty() => {}
            None => self.segments.clear_damage(range.segment, |corrupt| {
                let is_read = |at| range.blocks.iter().any(|block| (block.pos()..block.end()).contains(&at));
                corrupt.is_missing() || is_read(corrupt.at)
            }),
        }
    }

    /// The segments and checkpoints that the next start needs. Closed segments are known to be unusable already.
    pub(crate) fn inventory(&self) -> Vec<BlobName> {
        let name = |kind, number| BlobName { shard: self.config.shard, kind, number };
        let segments = self.segments.referred().into_iter().filter(|number| !self.segments.is_closed(*number));
        let checkpoints = self.spill.chain().iter().map(|number| name(BlobKind::Checkpoint, *number));
        segments.map(|number| name(BlobKind::Segment, number)).chain(checkpoints).collect()
    }

    /// Takes the blobs of an earlier [`Journal::inventory`] that storage lacks. Blobs deleted since do not count.
    pub(crate) fn handle_missing(&mut self, missing: &BTreeSet<BlobName>) {
        for name in self.inventory() {
            match (name.kind, missing.contains(&name)) {
                (BlobKind::Segment, true) => self.segments.track_damage(name.number, Corrupt::missing(name)),
                // An evicted segment has only a stub on the disk. Finding the stub does not show that the bucket has
                // the segment, so any known damage stays.
                (BlobKind::Segment, false) if self.segments.is_evicted(name.number) => {}
                (BlobKind::Segment, false) => self.segments.clear_damage(name.number, Corrupt::is_missing),
                (_, true) => self.spill.request_base(),
                (_, false) => {}
            }
        }
    }

    pub(crate) fn request_base(&mut self) {
        self.spill.request_base();
    }
}
