// SPDX-License-Identifier: Apache-2.0
//! Reads a table's records as the log had them: each partition in the order of its offsets.
//!
//! A file mixes partitions, and the files of several days interleave. So the records pass through a map by partition
//! and offset. At first that map holds only a placeholder for each file's first record of each partition.
//! Bounds: a file is loaded only when no wanted partition can go on without one, and the map spills to disk.
//! Must not know: Iceberg's metadata, or a body's format.

use crate::error::{Result, TableError, check_memory};
use crate::folder::Folder;
use crate::parts;
use crate::records::{self, RAW_COLUMNS};
use crate::scan::Listed;
use bytes::Buf;
use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use model::batch::Record;
use spill::{Budget, SpillMap, Value};
use sql_api::query::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// One read gives about so much of each partition, and of all partitions.
const PAGE_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 16 << 20;

pub struct Replay {
    /// For each partition, the offset from which the table and the log together have every record.
    pub complete_from: BTreeMap<i32, i64>,
    /// Records are missing between others, and not only before the table's first record.
    pub has_gaps: bool,
    unread: BTreeMap<i32, Range<i64>>,
    folder: Folder,
    /// In the order of their times.
    files: Vec<Arc<Listed>>,
    /// A placeholder is a position in `files`, and shorter than every packed record.
    sorted: SpillMap,
    budget: Budget,
}

/// The next records of one partition.
pub struct Page {
    pub partition: i32,
    records: Vec<(i64, Value)>,
}

impl Page {
    /// Each record with its offset.
    pub fn records(&self) -> impl Iterator<Item = (i64, Record<'_>)> {
        self.records.iter().map(|(offset, bytes)| (*offset, records::unpack(bytes)))
    }
}

impl Replay {
    pub(crate) fn open(
        folder: Folder,
        mut files: Vec<Arc<Listed>>,
        unread: BTreeMap<i32, Range<i64>>,
        budget: &Budget,
    ) -> Result<Replay> {
        let is_wanted = |(min, max)| unread.values().any(|range| range.start <= max && min < range.end);
        files.retain(|file| file.bounds[1].is_none_or(is_wanted));
        files.sort_by_key(|file| file.bounds[2]);
        let mut sorted = SpillMap::new(budget);
        for (number, file) in files.iter().enumerate() {
            for (partition, offset) in first_offsets(&folder, file, |at, offset, _| has(&unread, at, offset))? {
                sorted.insert(&key(partition, offset), number.to_be_bytes().into())?;
            }
        }
        let budget = budget.clone();
        Ok(Replay { complete_from: BTreeMap::new(), has_gaps: false, unread, folder, files, sorted, budget })
    }

    /// The offsets that are left, for each unfinished partition. The log continues at each end.
    pub fn unread(&self) -> &BTreeMap<i32, Range<i64>> {
        &self.unread
    }

    /// Gives records of partitions that are not paused, or else loads one file for the next call.
    pub fn read(&mut self, paused: &BTreeSet<i32>) -> std::result::Result<Vec<Page>, Failure> {
        self.read_pages(paused).map_err(|error| {
            // The sweep may have deleted a merged file during a long replay. A job's next start lists the files again.
            let code = if matches!(error, TableError::Passing(_)) { topics::LOST } else { "58030" };
            Failure::new(code, format!("the older records in {} cannot be read: {error}", self.folder.url()))
        })
    }

    fn read_pages(&mut self, paused: &BTreeSet<i32>) -> Result<Vec<Page>> {
        let bytes_max = PAGE_BYTES.min(READ_BYTES / self.unread.len().max(1));
        let mut pages = Vec::new();
        let mut needed_files = BTreeSet::new();
        for (&partition, range) in self.unread.iter_mut().filter(|(partition, _)| !paused.contains(partition)) {
            let mut records = Vec::new();
            let mut bytes = 0;
            let from = key(partition, std::mem::replace(&mut range.start, range.end));
            self.sorted.scan(&from, |mut place, value| {
                if place.get_i32() != partition {
                    return false;
                }
                let offset = place.get_i64();
                let placeholder = value.try_into().ok().map(usize::from_be_bytes);
                if placeholder.is_some() || bytes >= bytes_max {
                    needed_files.extend(placeholder);
                    range.start = offset;
                    return false;
                }
                bytes += value.len();
                records.push((offset, Value::from(value)));
                true
            })?;
            for (offset, _) in &records {
                self.sorted.remove(&key(partition, *offset))?;
            }
            if !records.is_empty() {
                pages.push(Page { partition, records });
            }
        }
        self.unread.retain(|_, range| !range.is_empty());
        if let Some(number) = needed_files.first().filter(|_| pages.is_empty()) {
            self.load(*number)?;
        }
        Ok(pages)
    }

    /// The file's records replace its placeholders.
    fn load(&mut self, number: usize) -> Result<()> {
        for batch in parts::batches(&self.folder, &self.files[number].part.name, &RAW_COLUMNS)? {
            records::restore(&batch?, &mut |partition, offset, record| {
                if has(&self.unread, partition, offset) {
                    self.sorted.insert(&key(partition, offset), records::pack(record).into())?;
                }
                Ok(())
            })?;
            check_memory(&self.budget, self.sorted.bytes())?;
        }
        Ok(())
    }
}

/// Each partition's least offset among the rows whose partition, offset and time in microseconds `is_wanted` accepts.
pub fn first_offsets(
    folder: &Folder,
    file: &Listed,
    is_wanted: impl Fn(i32, i64, Option<i64>) -> bool,
) -> Result<BTreeMap<i32, i64>> {
    let mut firsts = BTreeMap::new();
    for batch in parts::batches(folder, &file.part.name, &RAW_COLUMNS[..3])? {
        let batch = batch?;
        let [partitions, offsets, times] = batch.columns() else { return Err(records::damaged()) };
        let partitions = partitions.as_primitive_opt::<Int32Type>().ok_or_else(records::damaged)?;
        let offsets = offsets.as_primitive_opt::<Int64Type>().ok_or_else(records::damaged)?;
        let times = times.as_primitive_opt::<TimestampMicrosecondType>().ok_or_else(records::damaged)?;
        for ((&partition, &offset), time) in partitions.values().iter().zip(offsets.values()).zip(times) {
            if is_wanted(partition, offset, time) {
                let first = firsts.entry(partition).or_insert(offset);
                *first = offset.min(*first);
            }
        }
    }
    Ok(firsts)
}

fn has(ranges: &BTreeMap<i32, Range<i64>>, partition: i32, offset: i64) -> bool {
    ranges.get(&partition).is_some_and(|range| range.contains(&offset))
}

fn key(partition: i32, offset: i64) -> spill::Key {
    partition.to_be_bytes().into_iter().chain(offset.to_be_bytes()).collect()
}
