// SPDX-License-Identifier: Apache-2.0
//! An ordered map of bytes, in which each entry falls due at a time.
//!
//! Owns: the map's chunks. Must not know: the meaning of keys and values, or which clock makes an entry due.
//!
//! A chunk has the columns key, value and due time; a null value deletes its key. Each epoch appends its changes. When
//! the chunks reach twice the size of the map, a compaction appends every entry once more, and then deletes the older
//! chunks. The compaction proceeds at the pace of the changes, so no single epoch has to write a large map.

use crate::checkpoint::{Chunks, STATE_VALUE_BYTES_MAX, Store, damaged, to_ipc};
use crate::errors::Stop;
use datafusion::arrow::array::{ArrayBuilder, ArrayRef, AsArray, BinaryBuilder, Int64Builder, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::common::HashMap;
use spill::{Budget, Key, SpillMap, SpillQueue, Value};
use std::collections::VecDeque;
use std::sync::Arc;

/// The due time of an entry that stays.
pub(crate) const NEVER: i64 = i64::MAX;
/// An entry's size in a chunk beside its bytes: two offsets and the due time.
const ENTRY_STORED_BYTES: usize = 16;
/// About the size of an IPC stream without rows.
const CHUNK_HEAD_BYTES: usize = 1000;
/// The margin lets most chunks fit one value.
const CHUNK_BYTES: usize = STATE_VALUE_BYTES_MAX * 9 / 10;
/// Memory holds the name of each chunk. So a compaction also begins at this many chunks beyond those that it writes.
const SMALL_CHUNKS_MAX: usize = 20_000;
/// A compaction writes at least this much in each epoch that has a change.
const COMPACTION_BYTES_MIN: usize = 128 << 10;
/// Beyond this size, the changes of an epoch become chunks before the epoch ends.
const CHANGED_BYTES_MAX: usize = 8 << 20;

/// A value, which is stored with its due time at the end.
#[derive(Clone)]
pub(crate) struct Entry(Value);

impl std::ops::Deref for Entry {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        split_number(&self.0).0
    }
}

struct Changed {
    value: Option<Value>,
    /// An earlier chunk holds the key, so a removal needs a row.
    is_stored: bool,
}

struct Compaction {
    /// The first key that has not been written again.
    cursor: Key,
    /// The chunks before this one go at the end.
    first_sequence: u64,
}

pub(crate) struct Keyed {
    entries: SpillMap,
    /// The due time and the key of each entry that falls due.
    due: SpillMap,
    /// `None` if no checkpoint holds the map.
    changed: Option<HashMap<Key, Changed>>,
    changed_bytes: usize,
    /// The finished chunks of this epoch.
    unsaved: SpillQueue,
    /// The sequence and the size of each chunk in the checkpoint.
    stored: VecDeque<(u64, usize)>,
    stored_bytes: usize,
    compaction: Option<Compaction>,
    buffer: Vec<u8>,
}

impl Keyed {
    pub fn new(budget: &Budget) -> Keyed {
        Keyed { changed: Some(HashMap::new()), ..Keyed::transient(budget) }
    }

    /// A map that is built anew at each start, and so notes no changes.
    pub fn transient(budget: &Budget) -> Keyed {
        Keyed {
            entries: SpillMap::new(budget),
            due: SpillMap::new(budget),
            changed: None,
            changed_bytes: 0,
            unsaved: SpillQueue::new(budget),
            stored: VecDeque::new(),
            stored_bytes: 0,
            compaction: None,
            buffer: Vec::new(),
        }
    }

    pub fn is_transient(&self) -> bool {
        self.changed.is_none()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Entry>, Stop> {
        Ok(self.entries.get(key)?.map(Entry))
    }

    /// Visits the keys that start with `prefix` and their values, in order, while `visit` returns true.
    pub fn scan(&self, prefix: &[u8], visit: impl FnMut(&[u8], &[u8]) -> bool) -> Result<(), Stop> {
        self.scan_from(prefix, prefix, visit)
    }

    /// Like [`Keyed::scan`], from the key `from` on.
    pub fn scan_from(
        &self,
        prefix: &[u8],
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Stop> {
        Ok(self.entries.scan(from, |key, value| key.starts_with(prefix) && visit(key, split_number(value).0))?)
    }

    /// The next entries whose keys start with `prefix`, or `None` after the last. The cursor starts as the prefix.
    pub fn page(&self, prefix: &[u8], cursor: &mut Key) -> Result<Option<Vec<(Key, Entry)>>, Stop> {
        let page = self.entries.page(cursor, |key| key.starts_with(prefix))?;
        Ok((!page.is_empty()).then(|| page.into_iter().map(|(key, value)| (key, Entry(value))).collect()))
    }

    /// Returns the previous value.
    pub fn put(&mut self, key: &[u8], value: &[u8], due: i64) -> Result<Option<Entry>, Stop> {
        self.buffer.clear();
        self.buffer.extend_from_slice(value);
        self.buffer.extend_from_slice(&sortable(due));
        let value = Value::from(self.buffer.as_slice());
        let previous = self.entries.insert(key, value.clone())?;
        self.note_change(key, previous, Some(value))
    }

    pub fn remove(&mut self, key: &[u8]) -> Result<Option<Entry>, Stop> {
        let Some(previous) = self.entries.remove(key)? else { return Ok(None) };
        self.note_change(key, Some(previous), None)
    }

    /// Treats the map as a multiset: adds `change` to the count under `key`, and returns the previous count.
    pub fn add(&mut self, key: &[u8], change: i64) -> Result<i64, Stop> {
        self.add_with(key, change, &[])
    }

    /// Like [`Keyed::add`], for a value that has `note` before its count.
    pub fn add_with(&mut self, key: &[u8], change: i64, note: &[u8]) -> Result<i64, Stop> {
        // Most rows occur once, and then one search of the tree is enough.
        let previous = if change > 0 { self.put(key, &with_number(note, change), NEVER)? } else { self.remove(key)? };
        let count = previous.map_or(0, |value| split_number(&value).1);
        if count + change < 0 {
            return Err(unknown_row());
        }
        if count > 0 && count + change > 0 {
            self.put(key, &with_number(note, count + change), NEVER)?;
        }
        Ok(count)
    }

    /// Removes and returns the earliest entries whose due time is below `bound`, or `None` if there are none.
    pub fn take_due(&mut self, bound: i64) -> Result<Option<Vec<(Key, Entry)>>, Stop> {
        let bound = sortable(bound);
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (due_key, _) in self.due.page(&mut Key::new(), |key| key < &bound[..])? {
            let key = &due_key[bound.len()..];
            let value = self.remove(key)?.expect("every due time belongs to an entry");
            bytes += value.len();
            entries.push((Key::from(key), value));
            if bytes > CHANGED_BYTES_MAX {
                break;
            }
        }
        Ok((!entries.is_empty()).then_some(entries))
    }

    /// Removes all entries whose due time is below `bound`.
    pub fn expire(&mut self, bound: i64) -> Result<(), Stop> {
        while self.take_due(bound)?.is_some() {}
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        self.entries.bytes() + self.due.bytes()
    }

    pub fn checkpoint(&mut self, store: &mut Store, group: i64) -> Result<(), Stop> {
        self.finish_chunks()?;
        if self.unsaved.is_empty() {
            return Ok(());
        }
        if self.entries.is_empty() {
            self.unsaved.clear();
            return self.delete_chunks_before(u64::MAX, store, group);
        }
        let base_bytes = self.entries.payload_bytes() + self.entries.len() * ENTRY_STORED_BYTES + CHUNK_HEAD_BYTES;
        let has_many_chunks = self.stored.len() > SMALL_CHUNKS_MAX + 2 * base_bytes / COMPACTION_BYTES_MIN;
        if self.compaction.is_none() && (self.stored_bytes > 2 * base_bytes || has_many_chunks) {
            self.compaction = Some(Compaction { cursor: Key::new(), first_sequence: self.next_sequence() });
        }
        let changed_bytes = self.save_chunks(store, group)?;
        let Some(Compaction { mut cursor, first_sequence }) = self.compaction.take() else { return Ok(()) };
        let mut bytes_left = COMPACTION_BYTES_MIN.max(2 * changed_bytes);
        while bytes_left > 0 {
            let mut chunk = ChunkBuilder::default();
            let mut next_key = None;
            self.entries.scan(&cursor, |key, value| {
                if chunk.bytes >= bytes_left.min(CHUNK_BYTES) {
                    next_key = Some(Key::from(key));
                } else {
                    chunk.push(key, Some(value));
                }
                next_key.is_none()
            })?;
            chunk.finish(&mut self.unsaved)?;
            bytes_left = bytes_left.saturating_sub(self.save_chunks(store, group)?);
            let Some(next_key) = next_key else { return self.delete_chunks_before(first_sequence, store, group) };
            cursor = next_key;
        }
        self.compaction = Some(Compaction { cursor, first_sequence });
        Ok(())
    }

    pub fn restore(&mut self, chunks: &mut Chunks, group: i64) -> Result<(), Stop> {
        let changed = self.changed.take();
        while let Some((sequence, chunk)) = chunks.pop(group)? {
            let columns = || match chunk.columns() {
                [keys, values, due] if self.stored.is_empty() || sequence == self.next_sequence() => Some((
                    keys.as_binary_opt::<i32>()?,
                    values.as_binary_opt::<i32>()?,
                    due.as_primitive_opt::<Int64Type>()?,
                )),
                _ => None,
            };
            let (keys, values, due) = columns().ok_or_else(|| damaged(&format!("{group}.{}", self.next_sequence())))?;
            for (row, value) in values.iter().enumerate() {
                match value {
                    Some(value) => self.put(keys.value(row), value, due.value(row))?,
                    None => self.remove(keys.value(row))?,
                };
            }
            let bytes =
                CHUNK_HEAD_BYTES + keys.values().len() + values.values().len() + chunk.num_rows() * ENTRY_STORED_BYTES;
            self.stored.push_back((sequence, bytes));
            self.stored_bytes += bytes;
        }
        self.changed = changed;
        Ok(())
    }

    /// Returns `previous`.
    fn note_change(
        &mut self,
        key: &[u8],
        previous: Option<Value>,
        value: Option<Value>,
    ) -> Result<Option<Entry>, Stop> {
        let due_of = |value: &Option<Value>| value.as_ref().map_or(NEVER, |value| split_number(value).1);
        let old_due = due_of(&previous);
        let new_due = due_of(&value);
        if old_due != new_due && old_due != NEVER {
            self.due.remove(&[&sortable(old_due), key].concat())?;
        }
        if old_due != new_due && new_due != NEVER {
            self.due.insert(&[&sortable(new_due), key].concat(), Value::default())?;
        }
        if let Some(changed) = &mut self.changed {
            let bytes_of = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.len());
            let change = changed.entry(Key::from(key)).or_insert_with(|| {
                self.changed_bytes += size_of::<(Key, Changed)>() + key.len();
                Changed { value: None, is_stored: previous.is_some() }
            });
            self.changed_bytes = self.changed_bytes + bytes_of(&value) - bytes_of(&change.value);
            change.value = value;
            if self.changed_bytes > CHANGED_BYTES_MAX {
                self.finish_chunks()?;
            }
        }
        Ok(previous.map(Entry))
    }

    fn finish_chunks(&mut self) -> Result<(), Stop> {
        let Some(changed) = self.changed.as_mut().filter(|changed| !changed.is_empty()) else { return Ok(()) };
        let mut chunk = ChunkBuilder::default();
        for (key, change) in changed.drain().filter(|(_, change)| change.is_stored || change.value.is_some()) {
            chunk.push(&key, change.value.as_deref());
            if chunk.bytes > CHUNK_BYTES {
                std::mem::take(&mut chunk).finish(&mut self.unsaved)?;
            }
        }
        self.changed_bytes = 0;
        chunk.finish(&mut self.unsaved)
    }

    fn next_sequence(&self) -> u64 {
        self.stored.back().map_or(0, |(sequence, _)| sequence + 1)
    }

    /// Returns the size of the chunks.
    fn save_chunks(&mut self, store: &mut Store, group: i64) -> Result<usize, Stop> {
        let before = self.stored_bytes;
        while let Some(chunk) = self.unsaved.pop()? {
            store.put(group, self.next_sequence(), &chunk)?;
            self.stored.push_back((self.next_sequence(), chunk.len()));
            self.stored_bytes += chunk.len();
        }
        Ok(self.stored_bytes - before)
    }

    fn delete_chunks_before(&mut self, end: u64, store: &mut Store, group: i64) -> Result<(), Stop> {
        self.compaction = None;
        while let Some((sequence, bytes)) = self.stored.pop_front_if(|(sequence, _)| *sequence < end) {
            store.delete(group, sequence)?;
            self.stored_bytes -= bytes;
        }
        Ok(())
    }
}

#[derive(Default)]
struct ChunkBuilder {
    keys: BinaryBuilder,
    values: BinaryBuilder,
    due: Int64Builder,
    bytes: usize,
}

impl ChunkBuilder {
    /// `stored` ends with the due time.
    fn push(&mut self, key: &[u8], stored: Option<&[u8]>) {
        let (value, due) = stored.map(split_number).unzip();
        self.keys.append_value(key);
        self.values.append_option(value);
        self.due.append_value(due.unwrap_or(NEVER));
        self.bytes += key.len() + value.map_or(0, <[u8]>::len) + ENTRY_STORED_BYTES;
    }

    fn finish(mut self, chunks: &mut SpillQueue) -> Result<(), Stop> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let columns: [(&str, ArrayRef); 3] = [
            ("key", Arc::new(self.keys.finish())),
            ("value", Arc::new(self.values.finish())),
            ("due", Arc::new(self.due.finish())),
        ];
        Ok(chunks.push(&to_ipc(&RecordBatch::try_from_iter(columns)?)?)?)
    }
}

/// A retraction has no row to take back. An upgrade can cause that, if it changes the result of a function.
pub(crate) fn unknown_row() -> Stop {
    Stop::Mismatch("the state lacks a row that the job must take back".to_owned())
}

fn sortable(number: i64) -> [u8; 8] {
    (number ^ i64::MIN).to_be_bytes()
}

/// Appends a time or a count, so that the results for equal `bytes` sort by that number.
pub(crate) fn with_number(bytes: &[u8], number: i64) -> Key {
    let mut joined = Key::with_capacity(bytes.len() + size_of::<i64>());
    joined.extend(bytes);
    joined.extend(&sortable(number));
    joined
}

/// Undoes [`with_number`].
pub(crate) fn split_number(bytes: &[u8]) -> (&[u8], i64) {
    bytes.split_last_chunk().map_or((bytes, 0), |(rest, number)| (rest, i64::from_be_bytes(*number) ^ i64::MIN))
}
