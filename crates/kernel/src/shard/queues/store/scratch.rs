// SPDX-License-Identifier: Apache-2.0
//! Overflows volatile queues to scratch files, which are never synced and do not survive a restart.
//!
//! Owns: which records overflow and when, and the writes in flight.
//! Must not know: how a queue's records are looked up (`records.rs`), or when they are needed.
//!
//! ```text
//! memory is half full  -> the newest records of the largest queue -> a file
//! a ledger reaches them -> the file is read like a segment -> all its records are settled -> the file is deleted
//! ```
//! A queue's oldest records stay in memory, because they are delivered next. Records that are being written are served
//! from the write buffer.
//!
//! Before a planned move, the files are *exported*: each file gets a copy in the bucket, and new files go there too.
//! The next owner reads and deletes those copies in the bucket.
//!
//! Bounds: `PUTS_MAX` writes in flight and `ShardConfig::scratch_bytes_max` in total. At these limits, or if writes
//! fail, memory fills up and publishes are rejected.

use super::records::ColdRecords;
use crate::api::live_state::{Fallback, is_local_number};
use crate::journal::{QueueRead, ScratchFile};
use crate::log::read::Walk;
use crate::shard::queues::QueueOps;
use bytes::Bytes;
use model::batch::{CRC_START, Header};
use model::storage::{StorageError, blob_number};
use model::{Now, PartitionId, crc};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Target file size, capped at a sixteenth of the memory budget.
const FILE_BYTES: u64 = 1024 * 1024;
const PUTS_MAX: usize = 4;
/// Retry delay after a failed write.
const AGAIN_MS: u64 = 1_000;
/// Retry delay when no queue had enough records to evict.
const LOOK_AGAIN_MS: u64 = 10;

/// The scratch files of a shard.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct Scratch {
    number_next: u64,
    /// Unfinished writes by file number.
    going: BTreeMap<u64, PendingWrite>,
    /// Total size of the written files.
    bytes: u64,
    /// Queues large enough to evict from.
    large: BTreeSet<PartitionId>,
    again_us: u64,
    /// The local files that the export has not read yet.
    unexported: VecDeque<ScratchFile>,
    /// The numbers of the files that the export is reading.
    exporting: BTreeSet<u64>,
    has_unreadable_file: bool,
}

#[derive(Debug)]
struct PendingWrite {
    away: ScratchFile,
    bytes: Bytes,
    /// The write is in flight.
    is_asked: bool,
    /// A ledger waits for these records.
    is_wanted: bool,
    /// All records were settled during the write.
    is_settled: bool,
}

impl Scratch {
    pub(in crate::shard::queues) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds or removes a queue as an eviction candidate.
    pub(in crate::shard::queues) fn is_large(&mut self, queue: PartitionId, is_large: bool) {
        if is_large {
            self.large.insert(queue);
        } else {
            self.large.remove(&queue);
        }
    }
}

impl QueueOps<'_> {
    fn file_bytes(&self) -> u64 {
        FILE_BYTES.min(self.journal.config().volatile_bytes_max / 16)
    }

    /// Called after a volatile queue grew by `more_bytes` to `held_bytes`. Above half of the memory budget, evicts the
    /// largest queue's newest records.
    pub(in crate::shard::queues) fn evict_to_scratch(
        &mut self,
        now: Now,
        queue: PartitionId,
        held_bytes: u64,
        more_bytes: u64,
    ) {
        if self.journal.config().scratch_bytes_max == 0 {
            return;
        }
        let file_bytes = self.file_bytes();
        let large_bytes = 2 * file_bytes;
        if held_bytes >= large_bytes && held_bytes - more_bytes < large_bytes {
            self.queues.scratch.is_large(queue, true);
        }
        let half_bytes = self.journal.config().volatile_bytes_max / 2;
        if self.queues.volatile_memory_bytes() <= half_bytes || now.mono_us < self.queues.scratch.again_us {
            return;
        }
        // Retry failed writes.
        let going = &self.queues.scratch.going;
        let again: Vec<u64> = going.iter().filter(|(_, going)| !going.is_asked).map(|(number, _)| *number).collect();
        again.into_iter().for_each(|number| self.write_scratch(number));
        let Scratch { going, bytes, .. } = &self.queues.scratch;
        let going_bytes: u64 = going.values().map(|going| u64::from(going.away.bytes)).sum();
        let has_capacity = bytes + going_bytes + file_bytes <= self.journal.config().scratch_bytes_max;
        if self.queues.volatile_memory_bytes() - going_bytes <= half_bytes || !has_capacity || going.len() >= PUTS_MAX {
            return;
        }
        let held_bytes = |id: &PartitionId| self.queues.volatile.get(id).map_or(0, |queue| queue.held.bytes);
        let mut large: Vec<(u64, PartitionId)> =
            self.queues.scratch.large.iter().map(|id| (held_bytes(id), *id)).collect();
        large.sort_unstable();
        for (held_bytes, id) in large.into_iter().rev() {
            if held_bytes < large_bytes {
                self.queues.scratch.is_large(id, false);
                continue;
            }
            let number = self.queues.scratch.number_next;
            let Some(queue) = self.queues.volatile.get_mut(&id) else { continue };
            let before = queue.held.row_bytes();
            let Some((away, bytes)) = queue.held.evict_newest(id, number, file_bytes, &mut self.queues.payloads) else {
                continue;
            };
            // The records count as memory until the write completes.
            self.queues.volatile_bytes -= before - queue.held.row_bytes();
            self.queues.volatile_bytes += u64::from(away.bytes);
            let scratch = &mut self.queues.scratch;
            scratch.number_next += 1;
            let going = PendingWrite { away, bytes, is_asked: false, is_wanted: false, is_settled: false };
            scratch.going.insert(number, going);
            return self.write_scratch(number);
        }
        // No queue has enough records after its last scratch file.
        self.queues.scratch.again_us = now.mono_us_after_ms(LOOK_AGAIN_MS);
    }

    fn write_scratch(&mut self, number: u64) {
        if let Some(going) = self.queues.scratch.going.get_mut(&number)
            && !std::mem::replace(&mut going.is_asked, true)
        {
            self.journal.put_scratch(number, going.bytes.clone());
        }
    }

    /// Handles the completion or failure of a scratch write.
    pub(in crate::shard::queues) fn scratch_written(&mut self, now: Now, number: u64, is_out: bool) {
        let scratch = &mut self.queues.scratch;
        let Some(going) = scratch.going.get_mut(&number) else { return };
        going.is_asked = false;
        let away = going.away;
        let chunk = std::mem::take(&mut going.is_wanted)
            .then(|| ColdRecords::new(away.from, Some(away.end), going.bytes.clone()));
        let is_settled = going.is_settled;
        if is_out || is_settled {
            scratch.going.remove(&number);
            self.queues.volatile_bytes -= u64::from(away.bytes);
        }
        if is_out {
            self.queues.scratch.bytes += u64::from(away.bytes);
        } else {
            self.queues.scratch.again_us = now.mono_us_after_ms(AGAIN_MS);
        }
        if is_out && is_settled {
            self.delete_scratch(vec![away]);
        }
        // Wake a waiting ledger even if all the records are settled by now.
        if let Some(chunk) = chunk {
            self.resume_with_records(now, away.queue, chunk);
        }
    }

    /// Starts reading the scratch file that holds `key`.
    pub(in crate::shard::queues) fn read_scratch(&mut self, id: PartitionId, key: u64) -> QueueRead {
        let Some(away) = self.queues.volatile.get(&id).and_then(|queue| queue.held.away(key)) else {
            return QueueRead::NothingStored;
        };
        match self.queues.scratch.going.get_mut(&away.number) {
            Some(going) => {
                going.is_wanted = true;
                self.write_scratch(away.number);
            }
            None => self.journal.get_scratch(away),
        }
        QueueRead::Started
    }

    /// Handles a finished scratch read. Batches with a wrong checksum are never served.
    pub(in crate::shard::queues) fn scratch_read(
        &mut self,
        now: Now,
        away: &ScratchFile,
        got: Result<Bytes, StorageError>,
    ) {
        let is_whole = |bytes: &Bytes, at: usize, header: Header| {
            header.crc == crc::crc32c(&bytes[at + CRC_START..at + header.bytes])
        };
        let is_good =
            |bytes: &Bytes| Walk::of(bytes).all(|batch| batch.is_ok_and(|(at, header)| is_whole(bytes, at, header)));
        match got.ok().filter(is_good) {
            // The export and a ledger may both be reading this file. The reads return the same bytes, so the export
            // takes whichever finishes first, and the ledger gets the other.
            bytes if self.queues.scratch.exporting.remove(&away.number) => self.export(away, bytes),
            Some(bytes) => {
                self.resume_with_records(now, away.queue, ColdRecords::new(away.from, Some(away.end), bytes))
            }
            None => self.handle_failed_read(away.queue, None),
        }
    }

    /// Deletes scratch files whose records are settled or whose queue is gone.
    pub(in crate::shard::queues) fn delete_scratch(&mut self, settled: Vec<ScratchFile>) {
        for ScratchFile { number, bytes, .. } in settled {
            match self.queues.scratch.going.get_mut(&number) {
                Some(going) if going.is_asked => going.is_settled = true,
                Some(_) => {
                    self.queues.scratch.going.remove(&number);
                    self.queues.volatile_bytes -= u64::from(bytes);
                }
                None => {
                    self.queues.scratch.bytes -= u64::from(bytes);
                    self.journal.delete_scratch(number);
                }
            }
        }
    }
}

// The export.
impl QueueOps<'_> {
    pub(in crate::shard) fn begin_export(&mut self) {
        let files = self.queues.volatile.values().flat_map(|queue| queue.held.scratch_files());
        let mut files: Vec<ScratchFile> = files.filter(|file| is_local_number(file.number)).collect();
        files.sort_by_key(|file| file.number);
        self.queues.scratch.unexported = files.into();
        // Start at 1: blob 0 of an epoch is reserved for the shard's live state (`Journal::live_state_number`).
        self.queues.scratch.number_next = blob_number(self.journal.epoch(), 1);
    }

    /// Starts the next reads. Returns true once the bucket holds every file.
    pub(in crate::shard) fn continue_export(&mut self) -> Result<bool, Fallback> {
        while let Scratch { going, unexported, exporting, .. } = &mut self.queues.scratch
            && going.len() + exporting.len() < PUTS_MAX
            && let Some(file) = unexported.pop_front_if(|file| !going.contains_key(&file.number))
        {
            if self.is_in_use(&file) {
                self.queues.scratch.exporting.insert(file.number);
                self.journal.get_scratch(file);
            }
        }
        let Scratch { going, unexported, exporting, has_unreadable_file, .. } = &self.queues.scratch;
        if *has_unreadable_file || going.values().any(|write| !write.is_asked) {
            return Err(Fallback::Overflow);
        }
        Ok(going.is_empty() && unexported.is_empty() && exporting.is_empty())
    }

    /// Counts the files of a queue that a planned move has brought.
    pub(in crate::shard::queues) fn count_scratch(&mut self, id: PartitionId, files: &[ScratchFile], held_bytes: u64) {
        self.queues.scratch.bytes += files.iter().map(|file| u64::from(file.bytes)).sum::<u64>();
        self.queues.scratch.is_large(id, held_bytes >= 2 * self.file_bytes());
    }

    fn is_in_use(&self, file: &ScratchFile) -> bool {
        let found = self.queues.volatile.get(&file.queue).and_then(|queue| queue.held.away(file.from));
        found.is_some_and(|found| found.number == file.number)
    }

    /// Writes a file's copy. The local file stays for any running read, and ends with the epoch.
    fn export(&mut self, file: &ScratchFile, bytes: Option<Bytes>) {
        if !self.is_in_use(file) {
            return;
        }
        let scratch = &mut self.queues.scratch;
        let queue = self.queues.volatile.get_mut(&file.queue);
        let Some((bytes, queue)) = bytes.zip(queue) else {
            scratch.has_unreadable_file = true;
            return;
        };
        let away = ScratchFile { number: scratch.number_next, ..*file };
        queue.held.replace_file(away);
        scratch.number_next += 1;
        scratch.bytes -= u64::from(file.bytes);
        self.queues.volatile_bytes += u64::from(file.bytes);
        let write = PendingWrite { away, bytes, is_asked: false, is_wanted: false, is_settled: false };
        scratch.going.insert(away.number, write);
        self.write_scratch(away.number);
    }
}
