// SPDX-License-Identifier: Apache-2.0
//! An ordered map of bytes, in which each entry falls due at a time.
//!
//! Owns: the map's chunks. Must not know: the meaning of keys and values, or which clock makes an entry due.
//!
//! A chunk has the columns key, value and due time; a null value deletes its key. Each epoch appends its changes. When
//! the chunks reach three times the size of the map, a base replaces them.

use super::chunks_of;
use crate::Stop;
use crate::checkpoint::{Chunks, STATE_VALUE_BYTES_MAX, Store, damaged};
use datafusion::arrow::array::{ArrayRef, AsArray, BinaryArray, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The due time of an entry that stays.
pub(crate) const NEVER: i64 = i64::MAX;

/// An entry's memory beside its bytes: two allocations, and its share of two trees.
const ENTRY_MEMORY_BYTES: usize = 160;
/// An entry's size in a chunk beside its bytes: two offsets and the due time.
const ENTRY_STORED_BYTES: usize = 16;
/// About the size of an IPC stream without rows.
const CHUNK_HEAD_BYTES: usize = 1000;

type Key = Arc<[u8]>;

struct Entry {
    value: Box<[u8]>,
    due: i64,
}

#[derive(Default)]
pub(crate) struct Keyed {
    entries: BTreeMap<Key, Entry>,
    due: BTreeSet<(i64, Key)>,
    /// The keys that changed in this epoch, and whether the checkpoint holds each.
    changed: BTreeMap<Key, bool>,
    /// The size of all keys and values.
    payload_bytes: usize,
    stored_bytes: usize,
    next_sequence: u64,
}

impl Keyed {
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.entries.get(key).map(|entry| entry.value.as_ref())
    }

    /// The keys and values whose keys start with `prefix`, in order.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a Key, &'a [u8])> {
        let entries = self.entries.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        entries.take_while(move |(key, _)| key.starts_with(prefix)).map(|(key, entry)| (key, entry.value.as_ref()))
    }

    pub fn put(&mut self, key: &[u8], value: &[u8], due: i64) {
        self.remove(key);
        let key = Key::from(key);
        self.changed.entry(key.clone()).or_insert(false);
        if due != NEVER {
            self.due.insert((due, key.clone()));
        }
        self.payload_bytes += key.len() + value.len();
        self.entries.insert(key, Entry { value: value.into(), due });
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Box<[u8]>> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.payload_bytes -= key.len() + entry.value.len();
        self.due.remove(&(entry.due, key.clone()));
        if !*self.changed.entry(key.clone()).or_insert(true) {
            self.changed.remove(&key);
        }
        Some(entry.value)
    }

    /// Removes and returns the entries whose due time is below `bound`, earliest first.
    pub fn take_due(&mut self, bound: i64) -> Vec<(Key, Box<[u8]>)> {
        let due: Vec<Key> = self.due.iter().take_while(|(due, _)| *due < bound).map(|(_, key)| key.clone()).collect();
        due.into_iter().filter_map(|key| self.remove(&key).map(|value| (key, value))).collect()
    }

    pub fn bytes(&self) -> usize {
        self.payload_bytes + self.entries.len() * ENTRY_MEMORY_BYTES
    }

    pub fn checkpoint(&mut self, store: &mut Store, group: i64) -> Result<(), Stop> {
        if self.changed.is_empty() {
            return Ok(());
        }
        let mut keys: Vec<Key> = std::mem::take(&mut self.changed).into_keys().collect();
        let base_bytes = self.payload_bytes + self.entries.len() * ENTRY_STORED_BYTES + CHUNK_HEAD_BYTES;
        if self.entries.is_empty() || self.stored_bytes > 3 * base_bytes {
            store.delete_group(group);
            (self.stored_bytes, self.next_sequence) = (0, 0);
            keys = self.entries.keys().cloned().collect();
        }
        let mut rows = Vec::new();
        let mut bytes = CHUNK_HEAD_BYTES;
        for (at, key) in keys.iter().enumerate() {
            let entry = self.entries.get(key);
            bytes += key.len() + entry.map_or(0, |entry| entry.value.len()) + ENTRY_STORED_BYTES;
            rows.push((key, entry));
            // The margin lets most chunks fit one value.
            if bytes > STATE_VALUE_BYTES_MAX * 9 / 10 || at + 1 == keys.len() {
                store.put(group, self.next_sequence, &chunk_of(&rows)?)?;
                self.next_sequence += 1;
                self.stored_bytes += std::mem::replace(&mut bytes, CHUNK_HEAD_BYTES);
                rows.clear();
            }
        }
        Ok(())
    }

    pub fn restore(&mut self, chunks: &Chunks, group: i64) -> Result<(), Stop> {
        for (sequence, chunk) in chunks_of(chunks, group) {
            let columns = || match chunk.columns() {
                [keys, values, due] if sequence == self.next_sequence => Some((
                    keys.as_binary_opt::<i32>()?,
                    values.as_binary_opt::<i32>()?,
                    due.as_primitive_opt::<Int64Type>()?,
                )),
                _ => None,
            };
            let (keys, values, due) = columns().ok_or_else(|| damaged(&format!("{group}.{}", self.next_sequence)))?;
            for (row, value) in values.iter().enumerate() {
                match value {
                    Some(value) => self.put(keys.value(row), value, due.value(row)),
                    None => drop(self.remove(keys.value(row))),
                }
            }
            let row_bytes = keys.values().len() + values.values().len() + chunk.num_rows() * ENTRY_STORED_BYTES;
            self.stored_bytes += CHUNK_HEAD_BYTES + row_bytes;
            self.next_sequence += 1;
            self.changed.clear();
        }
        Ok(())
    }
}

fn chunk_of(rows: &[(&Key, Option<&Entry>)]) -> Result<RecordBatch, Stop> {
    let keys = BinaryArray::from_iter_values(rows.iter().map(|(key, _)| key.as_ref()));
    let values: BinaryArray = rows.iter().map(|(_, entry)| entry.map(|entry| &entry.value)).collect();
    let due = Int64Array::from_iter_values(rows.iter().map(|(_, entry)| entry.map_or(NEVER, |entry| entry.due)));
    let columns: [(&str, ArrayRef); 3] = [("key", Arc::new(keys)), ("value", Arc::new(values)), ("due", Arc::new(due))];
    Ok(RecordBatch::try_from_iter(columns)?)
}

/// Appends a time or a counter, so that the results for equal `bytes` sort by that number.
pub(crate) fn with_time(bytes: &[u8], time: i64) -> Vec<u8> {
    [bytes, &(time ^ i64::MIN).to_be_bytes()].concat()
}

/// Undoes [`with_time`].
pub(crate) fn split_time(bytes: &[u8]) -> (&[u8], i64) {
    bytes.split_last_chunk().map_or((bytes, 0), |(rest, time)| (rest, i64::from_be_bytes(*time) ^ i64::MIN))
}
