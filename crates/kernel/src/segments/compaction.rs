// SPDX-License-Identifier: Apache-2.0
//! The computation of a compaction: note the last offset of each key, then drop the records that are superseded.
//!
//! Owns: which records stay. Must not know: when a compaction runs (`journal/spill/compaction.rs`).

use crate::log::read::{self, BlockRange};
use crate::log::transactions::Transactions;
use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::batch::{self, Header, Records, Thinned};
use model::planted::{Bug, planted};
use model::storage::BlobName;
use model::{Corrupt, Offset, ProducerId};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};

/// Approximate key limit of one compaction, at 32 bytes per key. A partition with more keys takes several compactions.
const KEYS_MAX: usize = 1 << 20;

/// The last offset of each key.
#[derive(Debug, Default)]
pub struct Keys {
    last: HashMap<u128, u64, FixedState>,
    /// The offset at which the index became full.
    pub(crate) full_at: Option<Offset>,
    /// The partition's aborted transactions at the start of the compaction.
    transactions: Transactions,
    /// The producers that have kept a transactional batch since their last marker.
    kept_producers: BTreeSet<ProducerId>,
}

/// Decides which records a compaction keeps.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// Batches from this offset on are kept unchanged.
    pub(crate) until: Offset,
    /// The last record before this offset is always kept.
    pub(crate) replaced: Offset,
    pub(crate) wall_ms: u64,
    /// How long a tombstone or a useless marker stays.
    pub(crate) tombstone_ms: u64,
}

/// Identifies a key by 128 bits of SipHash with a fixed seed. Accidental collisions are negligible.
fn hash(key: &[u8]) -> u128 {
    let half = |which: u8| {
        let mut hasher = DefaultHasher::new();
        hasher.write_u8(which);
        hasher.write(key);
        hasher.finish()
    };
    u128::from(half(0)) << 64 | u128::from(half(1))
}

impl Keys {
    /// An empty index for a compaction that ends at `until`.
    pub(crate) fn new(of_partition: Option<&Transactions>, until: Offset) -> Keys {
        let mut keys = Keys::default();
        keys.transactions
            .extend_aborted(of_partition.into_iter().flat_map(|all| all.aborted_within(Offset(0)..until)).copied());
        keys
    }

    /// Indexes the keys in these blocks, up to offset `until`.
    ///
    /// # Errors
    /// A block is damaged or its records are malformed.
    pub(crate) fn index_keys(
        &mut self,
        name: BlobName,
        range: &BlockRange,
        bytes: &Bytes,
        until: Offset,
    ) -> Result<(), Corrupt> {
        for Stored { pos, bytes: batch, header, .. } in whole_batches(name, range, bytes)? {
            if header.base_offset >= until || self.full_at.is_some() {
                return Ok(());
            }
            if header.control() || (self.transactions.is_aborted(&header) && !planted(Bug::AbortedSupersedes)) {
                continue;
            }
            let inner = batch::inflate(&batch, &header).map_err(|_| unreadable(name, pos))?;
            for record in Records::of(&inner, &header) {
                let record = record.map_err(|_| unreadable(name, pos))?;
                let offset = header.base_offset.plus(record.offset_delta.max(0) as u64);
                if let Some(key) = record.key {
                    self.last.insert(hash(key), offset.0);
                }
            }
            if self.last.len() >= KEYS_MAX {
                self.full_at = Some(header.next_offset());
            }
        }
        Ok(())
    }

    /// Filters a batch. Also returns the time at which its first tombstone may be removed.
    ///
    /// # Errors
    /// The records are malformed.
    fn thin(&mut self, rule: &Rule, batch: &Bytes, header: &Header) -> Result<(Thinned, Option<u64>), ()> {
        if header.base_offset >= rule.until || (planted(Bug::TransactionsNeverCompacted) && header.transactional()) {
            return Ok((Thinned::Whole, None));
        }
        let is_last_batch = header.next_offset() >= rule.replaced;
        if header.control() {
            return Ok((if is_last_batch { Thinned::Whole } else { self.thin_marker(rule, header) }, None));
        }
        if header.record_count == 0 || self.transactions.is_aborted(header) {
            return Ok((if is_last_batch { Thinned::Whole } else { Thinned::Gone }, None));
        }
        let horizon_ms = rule.wall_ms.saturating_add(rule.tombstone_ms);
        let stamped_ms = header.delete_horizon_ms().map(|ms| u64::try_from(ms).unwrap_or(0));
        let is_over = stamped_ms.is_some_and(|ms| ms <= rule.wall_ms);
        let mut left = header.record_count;
        let mut tombstones_due_ms = None;
        let stays = |record: &batch::Record<'_>| {
            left -= 1;
            let is_last = is_last_batch && left == 0;
            let offset = header.base_offset.plus(record.offset_delta.max(0) as u64);
            let Some(key) = record.key else { return is_last };
            let last = self.last.get(&hash(key));
            if last.is_some_and(|last| *last > offset.0) {
                return planted(Bug::SupersededKept) && offset.0.is_multiple_of(3);
            }
            if planted(Bug::CompactionLosesLast) && last.is_some() && offset.0 % 7 == 3 && !is_last {
                return false;
            }
            if record.value.is_some() {
                return true;
            }
            let goes = (is_over || planted(Bug::TombstoneDroppedEarly)) && !is_last;
            if !goes && !is_last {
                tombstones_due_ms = Some(stamped_ms.unwrap_or(horizon_ms));
            }
            !goes
        };
        let horizon_ms = i64::try_from(horizon_ms).unwrap_or(i64::MAX);
        let thinned = batch::thinned(batch, header, horizon_ms, stays).map_err(|_| ())?;
        if header.transactional() && thinned != Thinned::Gone {
            self.kept_producers.insert(header.producer_id);
        }
        Ok((thinned, tombstones_due_ms))
    }

    /// A reader that learns of an aborted transaction skips the producer's batches until the marker, so that marker
    /// must outlast its entry.
    fn thin_marker(&mut self, rule: &Rule, header: &Header) -> Thinned {
        let aborted = self.transactions.aborted().get(self.transactions.aborted_index(header.base_offset));
        let has_entry = aborted.is_some_and(|aborted| aborted.marker == header.base_offset);
        let due_ms = u64::try_from(header.max_timestamp_ms).unwrap_or(0).saturating_add(rule.tombstone_ms);
        if self.kept_producers.remove(&header.producer_id) || has_entry || due_ms > rule.wall_ms {
            return Thinned::Whole;
        }
        Thinned::Gone
    }

    /// Passes each surviving batch and its index timestamp to `keep`. Returns the earliest tombstone horizon.
    ///
    /// # Errors
    /// A block is damaged or its records are malformed.
    pub(crate) fn thin_blocks(
        &mut self,
        rule: &Rule,
        name: BlobName,
        range: &BlockRange,
        bytes: &Bytes,
        mut keep: impl FnMut(&Bytes, &Header, i64),
    ) -> Result<Option<u64>, Corrupt> {
        let mut tombstones_due_ms: Option<u64> = None;
        for stored in whole_batches(name, range, bytes)? {
            let Stored { pos, bytes: batch, header, block_timestamp_ms } = stored;
            let (thinned, due_ms) = self.thin(rule, &batch, &header).map_err(|()| unreadable(name, pos))?;
            tombstones_due_ms = tombstones_due_ms.into_iter().chain(due_ms).min();
            match thinned {
                Thinned::Gone => {}
                Thinned::Whole => keep(&batch, &header, block_timestamp_ms),
                Thinned::Thinner(bytes) => {
                    let header = Header::read(&bytes).ok_or_else(|| unreadable(name, pos))?;
                    keep(&bytes, &header, block_timestamp_ms);
                }
            }
        }
        Ok(tombstones_due_ms)
    }
}

/// A batch read from a segment.
pub(crate) struct Stored {
    /// Its position in the file.
    pub pos: u64,
    pub bytes: Bytes,
    pub header: Header,
    /// The maximum timestamp of the batch's block.
    pub block_timestamp_ms: i64,
}

/// Verifies fetched blocks and splits them into batches.
pub(crate) fn whole_batches(name: BlobName, range: &BlockRange, bytes: &Bytes) -> Result<Vec<Stored>, Corrupt> {
    let mut batches = Vec::new();
    let mut at = 0;
    for block in &range.blocks {
        let end = at + block.bytes as usize;
        let block_bytes = bytes.slice(at..end);
        block.check(name, &block_bytes)?;
        let block_bytes = range.shift.map_or_else(|| block_bytes.clone(), |shift| shift.apply(&block_bytes));
        for batch in read::batches(block.pos(), name, &block_bytes) {
            let (pos, header) = batch?;
            batches.push(Stored {
                pos: block.pos() + pos as u64,
                bytes: block_bytes.slice(pos..pos + header.bytes),
                header,
                block_timestamp_ms: block.max_timestamp_ms,
            });
        }
        at = end;
    }
    Ok(batches)
}

/// The error for a batch with malformed records.
pub(crate) fn unreadable(name: BlobName, at: u64) -> Corrupt {
    Corrupt { name: name.to_string(), at, why: "the batch has malformed records".to_owned() }
}
