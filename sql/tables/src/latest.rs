// SPDX-License-Identifier: Apache-2.0
//! Finds the rows of a keyed table that readers must not see: superseded rows, deletions, and records without a key.
//!
//! Invariant: the index follows from the data files alone, so each process builds its own and stores nothing.
//! Must not know: manifests, or the format of a delete file.

use crate::error::{Result, check_memory};
use crate::folder::Folder;
use crate::parts::{self, Part};
use crate::records::{self, RAW_COLUMNS};
use bytes::{Buf, BufMut};
use continuous::Version;
use datafusion::arrow::datatypes::Schema;
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::arrow::util::bit_iterator::BitIndexIterator;
use datafusion::arrow::util::bit_util::set_bit;
use spill::{Budget, SpillMap};
use std::collections::{BTreeMap, HashSet};
use topics::{Broker, Columns, Decoder, Envelope};

/// The rows of one bitmap.
const BLOCK_ROWS: u32 = 1024;
const ENTRY_BYTES: usize = 29;

pub struct KeyIndex {
    envelope: Envelope,
    key: Schema,
    budget: Budget,
    /// For each key, its last [`Entry`] in each partition. The latest entry comes first.
    entries: SpillMap,
    /// Bitmaps of the rows that no delete file hides yet, by file and block.
    hidden: SpillMap,
    files: BTreeMap<u32, Part>,
    next_file: u32,
}

/// One record, and its place in the table.
#[derive(Clone, Copy)]
struct Entry {
    version: Version,
    offset: i64,
    file: u32,
    row: u32,
}

impl KeyIndex {
    pub fn new(columns: &Columns, budget: &Budget) -> Result<KeyIndex> {
        Ok(KeyIndex {
            envelope: columns.envelope,
            key: key_of(columns)?,
            budget: budget.clone(),
            entries: SpillMap::new(budget),
            hidden: SpillMap::new(budget),
            files: BTreeMap::new(),
            next_file: 0,
        })
    }

    /// False if the keys now have other bytes, as after the promotion of a key's type.
    pub fn fits(&self, columns: &Columns) -> bool {
        self.envelope == columns.envelope && key_of(columns).is_ok_and(|key| key == self.key)
    }

    /// Takes files in any order. A record that the index knows has moved there in a merge.
    pub fn add(&mut self, broker: &Broker, folder: &Folder, columns: &Columns, parts: &[Part]) -> Result<()> {
        let mut decoder = Decoder::new(broker, columns, &columns.key().unwrap_or_default());
        let converter =
            RowConverter::new(self.key.fields().iter().map(|it| SortField::new(it.data_type().clone())).collect())?;
        for part in parts {
            let file = self.next_file;
            self.next_file += 1;
            self.files.insert(file, part.clone());
            let mut row = 0;
            for batch in parts::batches(folder, &part.name, &RAW_COLUMNS)? {
                let mut changes = Vec::new();
                records::restore(&batch?, &mut |partition, offset, record| {
                    decoder.push(partition, offset, record)?;
                    changes.push((decoder.last_change().version(partition, record), offset));
                    Ok(())
                })?;
                let keys = converter.convert_columns(decoder.finish().columns())?;
                for (key, (version, offset)) in keys.iter().zip(changes) {
                    match version {
                        Some(version) => self.insert(key.data(), Entry { version, offset, file, row })?,
                        None => self.hide(file, row)?,
                    }
                    row += 1;
                }
                check_memory(&self.budget, self.entries.bytes() + self.hidden.bytes())?;
            }
        }
        Ok(())
    }

    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.files.values()
    }

    /// Forgets files whose records have all moved. The names are those of [`Part::id`].
    pub fn forget(&mut self, ids: &HashSet<String>) {
        self.files.retain(|_, part| !ids.contains(part.id()));
    }

    /// Passes each file with its rows that were hidden since the last call.
    pub fn take_hidden(&mut self, mut visit: impl FnMut(&Part, Vec<i64>) -> Result<()>) -> Result<()> {
        for (file, part) in &self.files {
            let mut rows = Vec::new();
            let prefix = file.to_be_bytes();
            self.hidden.scan(&prefix, |key, bits| {
                let Some(&[a, b, c, d]) = key.strip_prefix(&prefix) else { return false };
                let first = i64::from(u32::from_be_bytes([a, b, c, d]) * BLOCK_ROWS);
                rows.extend(BitIndexIterator::new(bits, 0, BLOCK_ROWS as usize).map(|bit| first + bit as i64));
                true
            })?;
            if !rows.is_empty() {
                visit(part, rows)?;
            }
        }
        self.hidden.clear();
        Ok(())
    }

    fn insert(&mut self, key: &[u8], new: Entry) -> Result<()> {
        let stored = self.entries.get(key)?.unwrap_or_default();
        let mut entries: Vec<Entry> = stored.as_chunks().0.iter().map(Entry::parse).collect();
        let latest = entries.first().copied();
        let own = entries.iter().position(|entry| entry.version.partition == new.version.partition);
        let is_latest = match own.map(|at| entries.remove(at).offset) {
            // Files divide the records by day, so a partition's records can come out of order.
            Some(known) if known > new.offset => return self.hide(new.file, new.row),
            Some(known) if known == new.offset => own == Some(0),
            _ => latest.is_none_or(|latest| new.version.supersedes(latest.version)),
        };
        if let Some(replaced) = latest.filter(|latest| is_latest && !latest.version.is_deletion) {
            self.hide(replaced.file, replaced.row)?;
        }
        if !is_latest || new.version.is_deletion {
            self.hide(new.file, new.row)?;
        }
        entries.insert(if is_latest { 0 } else { entries.len() }, new);
        self.entries.insert(key, entries.iter().flat_map(Entry::bytes).collect())?;
        Ok(())
    }

    fn hide(&mut self, file: u32, row: u32) -> Result<()> {
        let key = [file, row / BLOCK_ROWS].map(u32::to_be_bytes).concat();
        let mut bits = self.hidden.get(&key)?.map_or_else(|| vec![0; BLOCK_ROWS as usize / 8], |bits| bits.to_vec());
        set_bit(&mut bits, (row % BLOCK_ROWS) as usize);
        self.hidden.insert(&key, bits.into())?;
        Ok(())
    }
}

fn key_of(columns: &Columns) -> Result<Schema> {
    Ok(columns.schema().project(&columns.key().unwrap_or_default())?)
}

impl Entry {
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES);
        bytes.put_i32(self.version.partition);
        bytes.put_i64(self.version.timestamp_ms);
        bytes.put_u8(self.version.is_deletion.into());
        bytes.put_i64(self.offset);
        bytes.put_u32(self.file);
        bytes.put_u32(self.row);
        bytes
    }

    fn parse(bytes: &[u8; ENTRY_BYTES]) -> Entry {
        let mut bytes = &bytes[..];
        let version =
            Version { partition: bytes.get_i32(), timestamp_ms: bytes.get_i64(), is_deletion: bytes.get_u8() == 1 };
        Entry { version, offset: bytes.get_i64(), file: bytes.get_u32(), row: bytes.get_u32() }
    }
}
