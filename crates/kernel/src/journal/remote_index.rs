// SPDX-License-Identifier: Apache-2.0
//! The stored records of a partition that moves: the source describes them, and the owner indexes and trims them.
//!
//! Owns: the pages of a remote index, and the runs that they give to a partition.
//! Must not know: the steps of a move (`shard/partition_moves/`), or how remote records are fetched (`read/remote.rs`).
//!
//! ```text
//! the owner's runs    [ remote: shard 2 ][ own ][ own ][ remote: shard 0 ][ own ] tail
//! ```
//! Invariants:
//! 1. One remote run covers all consecutive offsets of one former shard. A compaction replaces whole runs, so it never
//!    replaces a part of a run that a former shard stores.
//! 2. A remote run hides each own run that it overlaps. Such a run is from the partition's earlier stay in this shard,
//!    and another shard has compacted its records since.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use model::limits::BLOCK_BYTES;
use model::{Offset, PartitionId, ShardId};

use super::Journal;
use super::spill::run_refs;
use crate::format::v1::entry::Entry;
use crate::format::v1::object::encode_state;
use crate::format::v1::partition_move::{IndexBlock, IndexPage, MoveStep};
use crate::format::v1::segment::SegmentIndex;
use crate::log::hosted::{Hosted, HostedRow};
use crate::log::partition::{Partition, RunRef};
use crate::log::read::COLD_READ_BYTES_MAX;
use crate::log::trim::max_timestamp_ms;
use crate::state::partition_moves::former_topic;
use crate::tables::outbox::{Link, Stage, Transfer};
use crate::tables::partition_moves::{Ownership, RemoteIndex};

/// One page describes this many stored blocks and batches: about a millisecond of work, and at most 320 KiB.
const CHUNKS_A_PAGE: usize = 16_384;
/// Retention removes whole blocks, so a block grows beyond a segment's block only with records of about the same time.
const BLOCK_MS_MAX: u64 = 60_000;

impl Journal {
    /// Describes a partition's next records from `from` on. `None` at the end of the closed frames.
    pub(crate) fn index_page(&self, id: PartitionId, from: Offset) -> Option<IndexPage> {
        let partition = self.state.partitions.get(id)?;
        let from = from.max(partition.needed_from());
        let own = self.config.shard;
        let runs = partition.runs[partition.run_index(from)..].iter();
        let stored = runs.filter_map(|run_ref| Some((run_ref, self.segments.run(run_ref)?))).flat_map(
            |(run_ref, (index, run))| {
                let shard = self.segments.remote_shard(run_ref.segment, run_ref.first).unwrap_or(own);
                let blocks = index.blocks_from(run, from);
                (0..blocks.len()).map(move |at| {
                    let end = blocks.get(at + 1).map_or(run_ref.end, |next| next.first_offset);
                    (shard, end, blocks[at].bytes, blocks[at].max_timestamp_ms)
                })
            },
        );
        let entries = partition.tail.range(partition.tail_index(from)..);
        let closed = entries.take_while(|entry| self.tail.lsn(entry) < self.tail.next());
        let recent = closed.map(|entry| (own, entry.end(), entry.bytes, max_timestamp_ms(&self.tail, entry)));
        let mut chunks = stored.chain(recent).take(CHUNKS_A_PAGE).peekable();

        let mut page = IndexPage { shard: chunks.peek()?.0, blocks: Vec::new(), end: from };
        let mut begun_ms = 0;
        for (_, end, bytes, max_timestamp_ms) in chunks.take_while(|(shard, ..)| *shard == page.shard) {
            let is_near = max_timestamp_ms.abs_diff(begun_ms) <= BLOCK_MS_MAX;
            let bytes_max = if is_near { COLD_READ_BYTES_MAX as u32 } else { BLOCK_BYTES as u32 };
            if let Some(last) = page.blocks.last_mut().filter(|last| last.bytes + bytes <= bytes_max) {
                last.bytes += bytes;
                last.max_timestamp_ms = last.max_timestamp_ms.max(max_timestamp_ms);
            } else {
                page.blocks.push(IndexBlock { first: page.end, bytes, max_timestamp_ms });
                begun_ms = max_timestamp_ms;
            }
            page.end = end;
        }
        Some(page)
    }

    /// Reduces a partition that has been handed over to the records that this shard stores.
    pub(crate) fn leave_partition(&mut self, id: PartitionId, number: u64, to: ShardId) {
        self.trim_former_shards_of(id);
        self.delete_pages(id, Offset(u64::MAX));
        self.stored.recount(id, None, &self.segments);
        self.release.forget_watermarks(id);
        let Some(partition) = self.state.partitions.get_mut(id) else { return };
        // The closed frames will still acknowledge their appends, but no longer fire a watch. A head that has a watch
        // answers fetches from memory, and would report a high watermark below those acknowledged records.
        if let Some(watches) = partition.watches.take() {
            self.watches.fire(id, *watches);
        }
        let row = HostedRow { partition: id, index: partition.index, epoch_base: partition.epoch_base };
        let mut former = Partition::new(former_topic(), row);
        // The hidden runs (invariant 2) lie below the first remote run, and the next start must not find them again.
        let leading = partition.runs.iter().take_while(|run| self.segments.is_remote(run.segment)).last();
        former.start = partition.needed_from().max(leading.map_or(Offset(0), |run| run.end));
        former.next = partition.next;
        partition.visible_start = partition.visible_start.min(former.start);
        let remote: Vec<RunRef> = partition.runs.extract_if(.., |run| self.segments.is_remote(run.segment)).collect();
        partition.run_bytes -= remote.iter().map(|run| self.segments.release(run)).sum::<u64>();
        let topic = partition.hosted.name.clone();
        let remote = remote.iter().map(|run| run.first..run.end).collect();
        self.log_row::<Ownership>(id, Some(&Ownership::Former { number, to, topic, remote }));
        self.log(Entry::PartitionState { partition: id, state: encode_state(&former).into() });
        self.log(Entry::PartitionPut { hosted: former.hosted, rows: vec![row] });
    }

    /// True if a partition could enter this shard now. Remote runs cannot follow batches in the tail, so the records
    /// of an earlier stay must first be in segments. Requests that spill.
    pub(crate) fn prepare_for_partition(&mut self, id: PartitionId) -> bool {
        let is_ready = self.state.partitions.get(id).is_none_or(|former| self.spill.has_stored(former.last_lsn));
        if !is_ready && !self.spill.is_under_way() {
            self.spill.request();
        }
        is_ready
    }

    /// Makes this shard the owner of a partition, whose pages are stored already. `log_pairs` adds its table rows.
    pub(crate) fn enter_partition(
        &mut self,
        number: u64,
        hosted: Arc<Hosted>,
        row: HostedRow,
        state: Bytes,
        log_pairs: impl FnOnce(&mut Journal),
    ) {
        let id = row.partition;
        let segment = self.spill.take_segment_number();
        self.log(Entry::PartitionPut { hosted, rows: vec![row] });
        self.log(Entry::PartitionState { partition: id, state });
        self.log_row::<Ownership>(id, Some(&Ownership::Current { number, segment, trimmed: Offset(0) }));
        log_pairs(self);
        // The state is durable in the source's outbox, and readers have seen it there. No watermark may fall for them.
        self.release.forget_watermarks(id);
        let Some(partition) = self.state.partitions.get_mut(id) else { return };
        (partition.visible_start, partition.high) = (partition.start, partition.next);
        partition.stored_start = partition.needed_from();
        self.state.transactions.recovered(partition);
        self.state.spread_bytes -= partition.release(|run| self.segments.release(run));
        self.cold.cache.forget(id, Offset(0)..Offset(u64::MAX));
        self.attach_remote_index(id);
    }

    /// Gives all partitions their remote runs. Call after the replay.
    pub(super) fn attach_remote_indexes(&mut self) {
        self.partitions_with_pages().into_iter().for_each(|id| self.attach_remote_index(id));
    }

    fn partitions_with_pages(&self) -> BTreeSet<PartitionId> {
        self.state.rows::<RemoteIndex>().keys().map(|(id, _)| *id).collect()
    }

    fn attach_remote_index(&mut self, id: PartitionId) {
        let Some(&Ownership::Current { segment, .. }) = self.state.rows::<Ownership>().get(&id) else { return };
        let Some(start) = self.state.remote_start(id, self.compaction.row(id)) else { return };
        let pages: Vec<&IndexPage> = self.state.remote_pages(id).filter(|page| page.end > start).collect();
        let mut index = SegmentIndex { number: segment, ..SegmentIndex::default() };
        let mut shards = Vec::new();
        for run in pages.chunk_by(|page, next| next.continues(page)) {
            index.push_unstored(id, run.iter().flat_map(|page| &page.blocks).copied(), run[run.len() - 1].end);
            shards.push(run[0].shard);
        }
        let runs = run_refs(&index);
        let Some(partition) = self.state.partitions.get_mut(id).filter(|_| !runs.is_empty()) else { return };
        self.segments.insert_remote(index, shards);
        for (_, run) in runs {
            partition.run_bytes += self.segments.retain(&run);
            let overlapped = partition.run_index(run.first)..partition.runs.partition_point(|own| own.first < run.end);
            for hidden in partition.runs.splice(overlapped, [run]) {
                partition.run_bytes -= self.segments.release(&hidden);
            }
        }
    }

    /// Passes trims and compactions on to the former shards, after each pass of retention. A full disk needs that too.
    pub(super) fn trim_former_shards(&mut self) {
        for id in self.partitions_with_pages() {
            if self.has_capacity_for_consumers()
                && !self.is_compacting(id)
                && self.state.remote_pages(id).all(|page| self.can_tell(page.shard))
            {
                self.trim_former_shards_of(id);
            }
        }
    }

    fn can_tell(&self, sibling: ShardId) -> bool {
        self.has_outbox_capacity(Link { sibling, stage: Stage::Move })
    }

    fn trim_former_shards_of(&mut self, id: PartitionId) {
        let Some(&Ownership::Current { number, segment, trimmed }) = self.state.rows::<Ownership>().get(&id) else {
            return;
        };
        let Some(before) = self.state.remote_start(id, self.compaction.row(id)).filter(|before| *before > trimmed)
        else {
            return;
        };
        let reached = self.state.remote_pages(id).take_while(|page| page.first() < before);
        for shard in reached.map(|page| page.shard).collect::<BTreeSet<_>>() {
            self.send_transfer(shard, &Transfer::Move { partition: id, number, step: MoveStep::Trim { before } });
        }
        self.delete_pages(id, before);
        self.log_row::<Ownership>(id, Some(&Ownership::Current { number, segment, trimmed: before }));
    }

    /// Deletes the pages that end at or below this offset.
    pub(crate) fn delete_pages(&mut self, id: PartitionId, before: Offset) {
        let pages = self.state.remote_pages(id).take_while(|page| page.end <= before);
        for first in pages.map(IndexPage::first).collect::<Vec<_>>() {
            self.log_row::<RemoteIndex>((id, first), None);
        }
    }
}
