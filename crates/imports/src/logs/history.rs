// SPDX-License-Identifier: Apache-2.0
//! Notices a source that has gone back in time, and has given imported offsets to other records.
//!
//! Another broker draws no number for its history, so a digest of a lane's last imported record names that history.
//! After each start and each error, the import reads that record again before it goes on.

use super::source::{Page, shrunk};
use bytes::Bytes;
use model::batch::{self, Header, Records};
use model::partitioner::stable_hash;
use serde::{Deserialize, Serialize};

pub const PREFIX: &str = "last/";
/// The progress stores the last records of this many lanes, in about a quarter of its capacity. Further lanes keep
/// theirs in memory, so a restart of this broker skips their check.
pub const SAVED_MAX: usize = 10_000;
/// One request stores this many entries.
pub const REQUEST_ENTRIES_MAX: usize = 1_000;

/// A lane's key in the link's progress, after [`PREFIX`].
pub fn key(topic: &str, index: usize) -> String {
    format!("{topic}/{index}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRecord {
    pub offset: u64,
    history: u64,
}

impl LastRecord {
    pub fn of(page: &Page) -> Option<LastRecord> {
        LastRecord::up_to(page.batches.last()?, u64::MAX)
    }

    /// Checks a page that was read from this record's offset on. The import has reached the offset `next`.
    ///
    /// A record that the source's retention or compaction has removed proves nothing, and passes.
    pub fn verify(self, page: &Page, next: u64) -> Result<(), String> {
        if page.end < next {
            return Err(shrunk(next, page.end));
        }
        match page.batches.first().and_then(|batch| LastRecord::up_to(batch, self.offset)) {
            Some(found) if found.offset == self.offset && found != self => Err(format!(
                "the source has another record at offset {} than the import has read: the source has gone back in \
                 time; run `polylog link promote --force` to keep the local topic, or delete it to import it again",
                self.offset
            )),
            _ => Ok(()),
        }
    }

    fn up_to(batch: &Bytes, offset_max: u64) -> Option<LastRecord> {
        let header = Header::read(batch)?;
        let inflated = batch::inflate(batch, &header).ok()?;
        let records = Records::of(&inflated, &header).map_while(Result::ok);
        let placed =
            records.map(|record| (header.base_offset.0.saturating_add_signed(record.offset_delta.into()), record));
        let (offset, record) = placed.take_while(|(offset, _)| *offset <= offset_max).last()?;
        let [key, value] = [record.key, record.value].map(|bytes| bytes.map_or(0, stable_hash));
        let history = stable_hash([record.timestamp_ms as u64, key, value].map(u64::to_le_bytes).as_flattened());
        Some(LastRecord { offset, history })
    }
}
