// SPDX-License-Identifier: Apache-2.0
//! An ordered map of bytes whose entries lie in memory or on disk.
//!
//! Owns: which entries go to disk. Must not know: the format of the file.
//! Invariant: an entry in memory hides the entry on disk that has the same key.

use crate::budget::{Budget, Reservation, SpillError};
use crate::file::{SpillFile, failed};
use redb::ReadableTable;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A short key lies inside the tree's node, so a search follows no pointer for it.
pub type Key = SmallVec<u8, 32>;
pub type Value = Arc<[u8]>;

/// A page ends at this many entries, or after the entry that passes [`PAGE_BYTES`].
pub const PAGE_ENTRIES_MAX: usize = 8192;
/// One spill writes this much, which takes some ten milliseconds.
const PAGE_BYTES: usize = 4 << 20;
/// An entry's memory beside its bytes: 64 bytes in a node that is about 60 % full, and the head of an allocation.
const ENTRY_MEMORY_BYTES: usize = 128;
/// Every scan must step over the tombstones in memory, so this many are applied to the file at once.
const TOMBSTONES_MAX: usize = 4096;

pub struct SpillMap {
    /// `None` is a tombstone for an entry on disk.
    memory: BTreeMap<Key, Option<Value>>,
    reservation: Reservation,
    file: Option<SpillFile>,
    /// The keys that have got a tombstone since tombstones were last applied.
    removed: Vec<Key>,
    /// Spills take turns through the keys, so each writes neighbouring pages. Rising keys thus spill oldest first.
    next_spill: Key,
    count: usize,
    payload_bytes: usize,
}

fn memory_bytes(key: &[u8], value: Option<&Value>) -> usize {
    ENTRY_MEMORY_BYTES + key.len() + value.map_or(0, |value| value.len())
}

impl SpillMap {
    pub fn new(budget: &Budget) -> SpillMap {
        SpillMap {
            memory: BTreeMap::new(),
            reservation: budget.reservation(),
            file: None,
            removed: Vec::new(),
            next_spill: Key::new(),
            count: 0,
            payload_bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The size of all keys and values.
    pub fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// The memory that the map would take if nothing had spilled.
    pub fn bytes(&self) -> usize {
        self.payload_bytes + self.count * ENTRY_MEMORY_BYTES
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Value>, SpillError> {
        self.memory.get(key).map_or_else(|| self.read(key), |value| Ok(value.clone()))
    }

    /// Returns the previous value.
    pub fn insert(&mut self, key: &[u8], value: Value) -> Result<Option<Value>, SpillError> {
        self.count += 1;
        self.payload_bytes += key.len() + value.len();
        self.replace(key, Some(value))
    }

    pub fn remove(&mut self, key: &[u8]) -> Result<Option<Value>, SpillError> {
        self.replace(key, None)
    }

    /// Visits the entries from the key `from` on, in order, while `visit` returns true.
    pub fn scan(&self, from: &[u8], mut visit: impl FnMut(&[u8], &[u8]) -> bool) -> Result<(), SpillError> {
        let mut in_memory = self.memory.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).peekable();
        if let Some(entries) = self.file.as_ref().and_then(|file| file.entries.as_ref()) {
            for entry in entries.range(from..).map_err(failed)? {
                let (key, value) = entry.map_err(failed)?;
                let mut is_hidden = false;
                while let Some((own_key, own_value)) = in_memory.next_if(|(own, _)| own.as_slice() <= key.value()) {
                    is_hidden = own_key.as_slice() == key.value();
                    if own_value.as_ref().is_some_and(|value| !visit(own_key, value)) {
                        return Ok(());
                    }
                }
                if !is_hidden && !visit(key.value(), value.value()) {
                    return Ok(());
                }
            }
        }
        in_memory.all(|(key, value)| value.as_ref().is_none_or(|value| visit(key, value)));
        Ok(())
    }

    /// Copies the entries from `cursor` on while `is_wanted` accepts their keys, up to a page, and moves the cursor
    /// past them. Only an empty page tells the end.
    pub fn page(&self, cursor: &mut Key, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<(Key, Value)>, SpillError> {
        let mut page = Vec::new();
        let mut bytes = 0;
        self.scan(cursor, |key, value| {
            if !is_wanted(key) {
                return false;
            }
            page.push((Key::from(key), Value::from(value)));
            bytes += key.len() + value.len();
            page.len() < PAGE_ENTRIES_MAX && bytes < PAGE_BYTES
        })?;
        if let Some((last, _)) = page.last() {
            cursor.clone_from(last);
            cursor.push(0);
        }
        Ok(page)
    }

    pub fn clear(&mut self) {
        *self = SpillMap::new(&self.reservation.budget);
    }

    fn read(&self, key: &[u8]) -> Result<Option<Value>, SpillError> {
        let Some(entries) = self.file.as_ref().and_then(|file| file.entries.as_ref()) else { return Ok(None) };
        Ok(entries.get(key).map_err(failed)?.map(|value| Value::from(value.value())))
    }

    fn replace(&mut self, key: &[u8], value: Option<Value>) -> Result<Option<Value>, SpillError> {
        let in_memory = if value.is_none() && self.file.is_none() {
            self.memory.remove(key)
        } else {
            if value.is_none() {
                self.removed.push(Key::from(key));
            }
            self.reservation.grow(memory_bytes(key, value.as_ref()));
            self.memory.insert(Key::from(key), value)
        };
        let previous = match in_memory {
            Some(previous) => {
                self.reservation.shrink(memory_bytes(key, previous.as_ref()));
                previous
            }
            None => self.read(key)?,
        };
        if let Some(previous) = &previous {
            self.count -= 1;
            self.payload_bytes -= key.len() + previous.len();
        }
        if self.count == 0 && self.file.is_some() {
            self.clear();
        } else if self.removed.len() >= TOMBSTONES_MAX {
            self.apply_tombstones()?;
        } else if self.reservation.must_spill() {
            self.spill()?;
        }
        Ok(previous)
    }

    fn apply_tombstones(&mut self) -> Result<(), SpillError> {
        let mut keys = std::mem::take(&mut self.removed);
        keys.retain(|key| self.memory.get(key).is_some_and(Option::is_none));
        keys.sort_unstable();
        let tombstones: Vec<_> = keys.iter().filter_map(|key| self.memory.remove_entry(key)).collect();
        self.write(&tombstones)
    }

    fn spill(&mut self) -> Result<(), SpillError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        'page: for from in [std::mem::take(&mut self.next_spill), Key::new()] {
            for (key, value) in self.memory.extract_if(from.., |_, _| true) {
                bytes += memory_bytes(&key, value.as_ref());
                entries.push((key, value));
                if bytes >= PAGE_BYTES {
                    break 'page;
                }
            }
        }
        self.next_spill = entries.last().map(|(key, _)| key.clone()).unwrap_or_default();
        self.write(&entries)
    }

    /// Takes entries that have left `memory`.
    fn write(&mut self, entries: &[(Key, Option<Value>)]) -> Result<(), SpillError> {
        self.reservation.shrink(entries.iter().map(|(key, value)| memory_bytes(key, value.as_ref())).sum());
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(SpillFile::create(&self.reservation.budget)?),
        };
        file.write(entries.iter().map(|(key, value)| (key.as_slice(), value.as_deref())))
    }
}

/// Values that leave in the order in which they came.
pub struct SpillQueue {
    values: SpillMap,
    first: usize,
}

impl SpillQueue {
    pub fn new(budget: &Budget) -> SpillQueue {
        SpillQueue { values: SpillMap::new(budget), first: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub fn push(&mut self, value: &[u8]) -> Result<(), SpillError> {
        self.values.insert(&(self.first + self.values.len()).to_be_bytes(), value.into()).map(drop)
    }

    pub fn pop(&mut self) -> Result<Option<Value>, SpillError> {
        let value = self.values.remove(&self.first.to_be_bytes())?;
        self.first += 1;
        Ok(value)
    }

    pub fn clear(&mut self) {
        self.values.clear();
    }
}
