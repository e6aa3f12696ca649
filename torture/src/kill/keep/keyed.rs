// SPDX-License-Identifier: Apache-2.0
//! Keeper of a compacted partition: it repeatedly writes values and tombstones for a few keys.
//!
//! Checked across every fault:
//! - Each offset holds the record that was written there.
//! - The last value of each key survives.
//! - Once a key's final tombstone is gone, no older value of that key remains.
//!
//! Removed records are counted, because the checks prove nothing unless compaction ran.
//!
//! A read that takes longer than `delete.retention.ms` may see an old value and miss its tombstone, as Kafka documents.
//! Only in that case does the keeper read again. Nothing is written during verification, so the old value is gone by
//! then.

use super::super::shared::Shared;
use super::writer::{CODECS, Writer};
use super::{Keeper, Read, read};
use bytes::Bytes;
use checker::rng::Rng;
use checker::value;
use model::batch::NewRecord;
use rig::kafka::{Connection, LATEST, Produced, WireError};
use rig::now_ms;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const KEYS: u64 = 60;
const RECORD_BYTES: std::ops::Range<u64> = 100..2_000;
/// Maximum reads per verification. Two compactions after the last write, nothing is left to remove.
const READS_MAX: u32 = 4;
/// `delete.retention.ms` of [`SETTINGS`].
const TOMBSTONES_STAY: Duration = Duration::from_millis(100);

/// Settings for eager compaction, early spills and short-lived tombstones.
const SETTINGS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment.ms", "500"),
    ("delete.retention.ms", "100"),
];

/// One record: its key, and whether it has a value.
type Sent = (u64, bool);

/// The keeper of a compacted partition.
pub struct Keyed {
    topic: String,
    writer: Writer,
    /// Indexed by offset.
    sent: Vec<Sent>,
    in_doubt: Vec<Sent>,
    /// Number of records that had been removed at the last verification.
    gone: u64,
}

impl Keyed {
    pub fn new(named: u32) -> Keyed {
        let topic = format!("keyed-{named}");
        let writer = Writer::new(&topic, SETTINGS);
        Keyed { topic, writer, sent: Vec::new(), in_doubt: Vec::new(), gone: 0 }
    }

    /// The offset of the last surviving record of each key. `None` if a record is at the wrong offset.
    fn seen(&self, records: &[Read], shared: &Shared) -> Option<BTreeMap<u64, usize>> {
        let mut seen = BTreeMap::new();
        let mut before = -1;
        for record in records {
            let offset = record.offset;
            let right = usize::try_from(offset).ok().and_then(|offset| self.sent.get(offset)).is_some_and(|sent| {
                let (key, has_value) = *sent;
                let value = record.value.as_deref().map(value::number_of);
                record.key.as_deref() == Some(&key.to_be_bytes()[..])
                    && value == has_value.then_some(Some(offset as u64))
            });
            if !right || offset <= before {
                shared.broken(format!("{} has an unexpected record at {offset}, after {before}", self.topic));
                return None;
            }
            before = offset;
            seen.insert(self.sent[offset as usize].0, offset as usize);
        }
        Some(seen)
    }

    /// Keys whose last record is wrongly missing, each with the expected offset and the last offset found.
    fn misses(&self, seen: &BTreeMap<u64, usize>) -> Vec<(u64, usize, Option<usize>)> {
        let last: BTreeMap<u64, usize> =
            self.sent.iter().enumerate().map(|(offset, (key, _))| (*key, offset)).collect();
        let with_found = last.into_iter().map(|(key, offset)| (key, offset, seen.get(&key).copied()));
        let may_be_gone = |offset: usize, found: Option<usize>| !self.sent[offset].1 && found.is_none();
        with_found.filter(|(_, offset, found)| *found != Some(*offset) && !may_be_gone(*offset, *found)).collect()
    }

    fn written(&mut self, told: Produced, shared: &Shared) {
        shared.changed();
        if told.base_offset != self.sent.len() as i64 {
            let end = self.sent.len();
            shared.broken(format!("a batch for {} belongs at {end} but got offset {}", self.topic, told.base_offset));
        }
        self.sent.append(&mut self.in_doubt);
    }
}

impl Keeper for Keyed {
    type Link = Connection;

    fn verify(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        self.writer.ready(connection, shared)?;
        if let Some(told) = self.writer.settle(connection)? {
            self.written(told, shared);
        }
        let (end, _) = connection.list_offset(&self.topic, 0, LATEST)?;
        if end != self.sent.len() as i64 {
            shared.broken(format!("{} ends at {end}, not {}", self.topic, self.sent.len()));
            return Ok(());
        }
        let mut reads = 0;
        let records = loop {
            reads += 1;
            let begin = Instant::now();
            let records = read(connection, &self.topic, 0, 0, end)?;
            let was_slow = begin.elapsed() >= TOMBSTONES_STAY;
            let Some(seen) = self.seen(&records, shared) else { return Ok(()) };
            let misses = self.misses(&seen);
            let are_tombstones = !misses.is_empty() && misses.iter().all(|(_, offset, _)| !self.sent[*offset].1);
            if was_slow && are_tombstones && reads < READS_MAX {
                continue;
            }
            for (key, offset, found) in misses {
                shared.broken(format!(
                    "{}: the last record of key {key}, at {offset}, is missing; the last one found is at {found:?}",
                    self.topic
                ));
            }
            break records;
        };
        let gone = (self.sent.len() - records.len()) as u64;
        shared.compacted(gone.saturating_sub(self.gone));
        self.gone = self.gone.max(gone);
        Ok(())
    }

    fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        let first = self.sent.len() as u64;
        self.in_doubt = (0..rng.within(1..8)).map(|_| (rng.below(KEYS), !rng.once_in(6))).collect();
        let records: Vec<NewRecord> = (first..)
            .zip(&self.in_doubt)
            .map(|(offset, (key, has_value))| {
                let bytes = rng.within(RECORD_BYTES) as usize;
                let key = Some(Bytes::copy_from_slice(&key.to_be_bytes()));
                let value = has_value.then(|| Bytes::from(value::payload(offset, bytes)));
                NewRecord { key, value, timestamp_ms: now_ms(), ..NewRecord::default() }
            })
            .collect();
        let told = self.writer.write(connection, shared, &records, rng.pick(&CODECS))?;
        self.written(told, shared);
        Ok(())
    }
}
