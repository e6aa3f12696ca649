// SPDX-License-Identifier: Apache-2.0
//! Finds the rows of a keyed table that readers must not see: superseded rows, deletions, and records without a key.
//!
//! Invariant: the index follows from the data files alone, so each process builds its own and stores nothing.
//! Must not know: manifests, or the format of a delete file.

use crate::error::{Result, TableError, check_memory};
use crate::folder::Folder;
use crate::parts::{self, Part};
use crate::records::{self, RAW_COLUMNS};
use bytes::{Buf, BufMut};
use continuous::Version;
use datafusion::arrow::datatypes::Schema;
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::arrow::util::bit_iterator::BitIndexIterator;
use datafusion::arrow::util::bit_util::set_bit;
use spill::{Budget, Key, SpillMap};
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
    /// The rows that no delete file hides yet.
    hidden: RowSet,
    /// The rows whose key has a later record in the same partition, and which no reader of the latest rows needs.
    superseded: RowSet,
    /// Each file with its number of rows.
    files: BTreeMap<u32, (Part, u32)>,
    next_file: u32,
}

struct RowSet {
    /// By file and block.
    bitmaps: SpillMap,
    /// By file.
    counts: BTreeMap<u32, u32>,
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
            hidden: RowSet::new(budget),
            superseded: RowSet::new(budget),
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
                        None => self.hidden.insert(file, row)?,
                    }
                    row += 1;
                }
                check_memory(
                    &self.budget,
                    self.entries.bytes() + self.hidden.bitmaps.bytes() + self.superseded.bitmaps.bytes(),
                )?;
            }
            self.files.insert(file, (part.clone(), row));
        }
        Ok(())
    }

    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.files.values().map(|(part, _)| part)
    }

    /// Forgets files whose needed records have moved. The names are those of [`Part::id`].
    pub fn forget(&mut self, ids: &HashSet<String>) -> Result<()> {
        for (file, _) in self.files.extract_if(.., |_, (part, _)| ids.contains(part.id())) {
            self.hidden.take(file)?;
            self.superseded.take(file)?;
        }
        Ok(())
    }

    /// Passes each file with its rows that were hidden since the last call.
    pub fn take_hidden(&mut self, mut visit: impl FnMut(&Part, Vec<i64>) -> Result<()>) -> Result<()> {
        while let Some(&file) = self.hidden.counts.keys().next() {
            visit(&self.file(file)?.0.clone(), self.hidden.take(file)?)?;
        }
        Ok(())
    }

    /// A file of which over half and at least `rows_min` rows are superseded, with those rows. The caller removes it.
    pub fn take_superseded(&mut self, rows_min: u32) -> Result<Option<(Part, Vec<i64>)>> {
        for (&file, &count) in &self.superseded.counts {
            let (part, row_count) = self.file(file)?;
            if count >= rows_min && count > row_count / 2 {
                return Ok(Some((part.clone(), self.superseded.take(file)?)));
            }
        }
        Ok(None)
    }

    /// An entry stays behind in a merged file if newer columns give its record another key. A restart mends that.
    fn file(&self, file: u32) -> Result<&(Part, u32)> {
        self.files.get(&file).ok_or_else(|| TableError::Passing("the table's keys must be read again".to_owned()))
    }

    fn insert(&mut self, key: &[u8], new: Entry) -> Result<()> {
        let stored = self.entries.get(key)?.unwrap_or_default();
        let mut entries: Vec<Entry> = stored.as_chunks().0.iter().map(Entry::parse).collect();
        let latest = entries.first().copied();
        let own = entries.iter().position(|entry| entry.version.partition == new.version.partition);
        let known = own.map(|at| entries.remove(at));
        // Files divide the records by day, so a partition's records can come out of order.
        if let Some(earlier) = known.map(|known| if known.offset > new.offset { new } else { known }) {
            self.superseded.insert(earlier.file, earlier.row)?;
        }
        let is_latest = match known {
            Some(known) if known.offset > new.offset => return self.hidden.insert(new.file, new.row),
            Some(known) if known.offset == new.offset => own == Some(0),
            _ => latest.is_none_or(|latest| new.version.supersedes(latest.version)),
        };
        if let Some(replaced) = latest.filter(|latest| is_latest && !latest.version.is_deletion) {
            self.hidden.insert(replaced.file, replaced.row)?;
        }
        if !is_latest || new.version.is_deletion {
            self.hidden.insert(new.file, new.row)?;
        }
        entries.insert(if is_latest { 0 } else { entries.len() }, new);
        self.entries.insert(key, entries.iter().flat_map(Entry::bytes).collect())?;
        Ok(())
    }
}

impl RowSet {
    fn new(budget: &Budget) -> RowSet {
        RowSet { bitmaps: SpillMap::new(budget), counts: BTreeMap::new() }
    }

    fn insert(&mut self, file: u32, row: u32) -> Result<()> {
        let key = [file, row / BLOCK_ROWS].map(u32::to_be_bytes).concat();
        let mut bits = self.bitmaps.get(&key)?.map_or_else(|| vec![0; BLOCK_ROWS as usize / 8], |bits| bits.to_vec());
        set_bit(&mut bits, (row % BLOCK_ROWS) as usize);
        self.bitmaps.insert(&key, bits.into())?;
        *self.counts.entry(file).or_default() += 1;
        Ok(())
    }

    /// Removes the rows of one file, and returns them in ascending order.
    fn take(&mut self, file: u32) -> Result<Vec<i64>> {
        self.counts.remove(&file);
        let prefix = file.to_be_bytes();
        let mut cursor = Key::from(&prefix[..]);
        let mut rows = Vec::new();
        loop {
            let page = self.bitmaps.page(&mut cursor, |key| key.starts_with(&prefix))?;
            if page.is_empty() {
                return Ok(rows);
            }
            for (key, bits) in page {
                let first = i64::from((&key[prefix.len()..]).get_u32() * BLOCK_ROWS);
                rows.extend(BitIndexIterator::new(&bits, 0, BLOCK_ROWS as usize).map(|bit| first + bit as i64));
                self.bitmaps.remove(&key)?;
            }
        }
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
