// SPDX-License-Identifier: Apache-2.0
//! Whole rows that wait for a time, in the batches in which they arrived, with an index by hash and time.
//!
//! Owns: the numbers of rows, and the chunks. Must not know: what the hash is taken of.
//!
//! Rows never change. A chunk is stored under the number of its first row, and leaves when its latest row has expired.
//! The oldest chunks spill first. They spill row by row, because a join reads single rows from many chunks.

use super::codec::Codec;
use super::keyed::{split_number, with_number};
use crate::checkpoint::{Chunks, Store, damaged, to_ipc};
use crate::errors::Stop;
use crate::flow::{assemble, bytes_of, compact, fields_of, schema_of};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use datafusion::arrow::compute::{concat_batches, interleave_record_batch};
use datafusion::arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef, UInt64Type};
use spill::{Budget, Key, Reservation, SpillMap, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Smaller neighbours of like size merge. A slow stream then leaves few chunks, and rewrites a row about ten times.
const MERGED_BYTES_MAX: usize = 64 << 10;
/// 24 bytes in a tree whose nodes are two thirds full.
const INDEX_ENTRY_BYTES: usize = 40;

/// The hash, the time and the number of a row.
type IndexEntry = (u64, i64, u64);

struct Chunk {
    /// `None` after the chunk has spilled.
    batch: Option<RecordBatch>,
    count: usize,
    /// With the entries of the index.
    bytes: usize,
    latest: i64,
}

pub(crate) struct RowLog {
    /// The operator's columns, then each row's time.
    pub schema: SchemaRef,
    /// A row whose hash is null is not in the index. Without this column, every hash is 0.
    hash_column: Option<usize>,
    chunks: BTreeMap<u64, Chunk>,
    by_latest: BTreeSet<(i64, u64)>,
    index: BTreeSet<IndexEntry>,
    reservation: Reservation,
    /// The rows with lower numbers have spilled.
    first_resident: u64,
    spilled_rows: SpillMap,
    spilled_index: SpillMap,
    /// The chunks that came or left in this epoch.
    changed: BTreeSet<u64>,
    next_number: u64,
    bytes: usize,
    count: usize,
}

fn index_key((hash, time, number): IndexEntry) -> Key {
    with_number(&with_number(&hash.to_be_bytes(), time), number as i64)
}

fn index_entries(batch: &RecordBatch, hash_column: Option<usize>, first: u64) -> impl Iterator<Item = IndexEntry> {
    let hashes = hash_column.map(|at| batch.column(at).as_primitive::<UInt64Type>());
    let rows = RowLog::times(batch).iter().enumerate();
    rows.filter(move |(row, _)| hashes.is_none_or(|hashes| hashes.is_valid(*row)))
        .map(move |(row, time)| (hashes.map_or(0, |hashes| hashes.value(row)), *time, first + row as u64))
}

impl RowLog {
    pub fn new(columns: &Schema, hash_column: Option<usize>, budget: &Budget) -> RowLog {
        RowLog {
            schema: schema_of(fields_of(columns).chain([("time", &DataType::Int64)])),
            hash_column,
            chunks: BTreeMap::new(),
            by_latest: BTreeSet::new(),
            index: BTreeSet::new(),
            reservation: budget.reservation(),
            first_resident: 0,
            spilled_rows: SpillMap::new(budget),
            spilled_index: SpillMap::new(budget),
            changed: BTreeSet::new(),
            next_number: 0,
            bytes: 0,
            count: 0,
        }
    }

    /// The times of a batch of this log.
    pub fn times(batch: &RecordBatch) -> &[i64] {
        batch.column(batch.num_columns() - 1).as_primitive::<Int64Type>().values()
    }

    /// Appends at least one row, and returns the number of the first.
    pub fn append(&mut self, mut columns: Vec<ArrayRef>, times: &[i64]) -> Result<u64, Stop> {
        columns.push(std::sync::Arc::new(Int64Array::from(times.to_vec())));
        let mut batch = assemble(&self.schema, columns, times.len())?;
        let number = self.next_number;
        self.index.extend(index_entries(&batch, self.hash_column, number));
        let mut first = number;
        while let Some((&before, Chunk { batch: Some(last), count, .. })) = self.chunks.last_key_value()
            && before + *count as u64 == first
            && *count < 2 * batch.num_rows()
            && bytes_of(last) + bytes_of(&batch) <= MERGED_BYTES_MAX
        {
            batch = concat_batches(&self.schema, [last, &batch])?;
            self.remove(before);
            first = before;
        }
        self.insert(first, compact(&batch)?)?;
        Ok(number)
    }

    /// Appends the time and the number of the first `count_max` rows that have `hash`, lie at or after `from` in that
    /// order, and have a time of at most `latest`.
    pub fn find(
        &self,
        hash: u64,
        from: (i64, u64),
        latest: i64,
        count_max: usize,
        found: &mut Vec<(i64, u64)>,
    ) -> Result<(), Stop> {
        let start = found.len();
        let first = (hash, from.0, from.1);
        let resident = self.index.range(first..).take_while(|entry| (entry.0, entry.1) <= (hash, latest));
        found.extend(resident.take(count_max).map(|entry| (entry.1, entry.2)));
        if self.spilled_index.is_empty() {
            return Ok(());
        }
        let resident_end = found.len();
        self.spilled_index.scan(&index_key(first), |key, _| {
            let (rest, number) = split_number(key);
            let (own_hash, time) = split_number(rest);
            let is_wanted = own_hash == hash.to_be_bytes() && time <= latest && found.len() - resident_end < count_max;
            if is_wanted {
                found.push((time, number as u64));
            }
            is_wanted
        })?;
        found[start..].sort_unstable();
        found.truncate(start.saturating_add(count_max));
        Ok(())
    }

    /// Removes the chunks whose times are all below `bound`.
    pub fn expire(&mut self, bound: i64) -> Result<(), Stop> {
        while let Some(&(_, first)) = self.by_latest.first().filter(|(latest, _)| *latest < bound) {
            let batch = self.batch_of(first)?;
            self.remove(first);
            if first >= self.first_resident {
                index_entries(&batch, self.hash_column, first).for_each(|entry| _ = self.index.remove(&entry));
                continue;
            }
            for entry in index_entries(&batch, self.hash_column, first) {
                self.spilled_index.remove(&index_key(entry))?;
            }
            for number in (first..).take(batch.num_rows()) {
                self.spilled_rows.remove(&number.to_be_bytes())?;
            }
        }
        Ok(())
    }

    /// Copies at least one row.
    pub fn gather(&self, numbers: &[u64]) -> Result<RecordBatch, Stop> {
        let spilled = self.read_spilled(numbers.iter().copied().filter(|number| *number < self.first_resident))?;
        let mut batches = Vec::from_iter(&spilled);
        let mut spilled_count = 0;
        let mut positions = BTreeMap::new();
        let mut places = Vec::with_capacity(numbers.len());
        for &number in numbers {
            if number < self.first_resident {
                places.push((0, spilled_count));
                spilled_count += 1;
                continue;
            }
            let chunk = self.chunks.range(..=number).next_back();
            let Some((first, Chunk { batch: Some(batch), .. })) =
                chunk.filter(|(first, it)| number - **first < it.count as u64)
            else {
                return Err(missing(number));
            };
            let position = *positions.entry(first).or_insert_with(|| {
                batches.push(batch);
                batches.len() - 1
            });
            places.push((position, (number - first) as usize));
        }
        Ok(interleave_record_batch(&batches, &places)?)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_per_row(&self) -> usize {
        self.bytes / self.count.max(1)
    }

    pub fn checkpoint(&mut self, store: &mut Store, group: i64) -> Result<(), Stop> {
        for first in std::mem::take(&mut self.changed) {
            if self.chunks.contains_key(&first) {
                store.put(group, first, &to_ipc(&self.batch_of(first)?)?)?;
            } else {
                store.delete(group, first)?;
            }
        }
        Ok(())
    }

    pub fn restore(&mut self, chunks: &mut Chunks, group: i64) -> Result<(), Stop> {
        while let Some((first, batch)) = chunks.pop(group)? {
            let batch =
                assemble(&self.schema, batch.columns().to_vec(), batch.num_rows()).map_err(|_| missing(first))?;
            self.index.extend(index_entries(&batch, self.hash_column, first));
            self.insert(first, batch)?;
        }
        self.changed.clear();
        Ok(())
    }

    /// The index already has the rows.
    fn insert(&mut self, first: u64, batch: RecordBatch) -> Result<(), Stop> {
        let latest = Self::times(&batch).iter().copied().max().unwrap_or(i64::MIN);
        let count = batch.num_rows();
        let bytes = bytes_of(&batch) + count * INDEX_ENTRY_BYTES;
        self.next_number = first + count as u64;
        self.bytes += bytes;
        self.count += count;
        self.reservation.grow(bytes);
        self.by_latest.insert((latest, first));
        self.changed.insert(first);
        self.chunks.insert(first, Chunk { batch: Some(batch), count, bytes, latest });
        // A spilled row first goes to the memory of its map, where it takes more room. Without this bound, the log would
        // spill all its rows before the budget sees any relief.
        let mut freed_bytes = 0;
        while freed_bytes < 2 * bytes && self.reservation.must_spill() {
            freed_bytes += self.spill_oldest()?;
        }
        Ok(())
    }

    /// Leaves the index as it is.
    fn remove(&mut self, first: u64) {
        let Some(chunk) = self.chunks.remove(&first) else { return };
        self.bytes -= chunk.bytes;
        self.count -= chunk.count;
        if chunk.batch.is_some() {
            self.reservation.shrink(chunk.bytes);
        }
        self.by_latest.remove(&(chunk.latest, first));
        self.changed.insert(first);
    }

    /// Returns the freed bytes.
    fn spill_oldest(&mut self) -> Result<usize, Stop> {
        let codec = self.codec()?;
        let oldest = self.chunks.range_mut(self.first_resident..).next();
        let oldest = oldest.and_then(|(first, chunk)| Some((*first, chunk.batch.take()?, chunk.bytes)));
        let (first, batch, bytes) = oldest.expect("only chunks in memory count towards the reservation");
        self.first_resident = first + batch.num_rows() as u64;
        for (row, number) in codec.encode_batch(&batch)?.iter().zip(first..) {
            self.spilled_rows.insert(&number.to_be_bytes(), row.into())?;
        }
        for entry in index_entries(&batch, self.hash_column, first) {
            self.index.remove(&entry);
            self.spilled_index.insert(&index_key(entry), Value::default())?;
        }
        self.reservation.shrink(bytes);
        Ok(bytes)
    }

    /// Rows in memory may have types that the row format lacks, so only a spill asks for the codec.
    fn codec(&self) -> Result<Codec, Stop> {
        Codec::new(self.schema.clone()).map_err(|refusal| Stop::Failed(refusal.to_string()))
    }

    fn read_spilled(&self, numbers: impl Iterator<Item = u64>) -> Result<Option<RecordBatch>, Stop> {
        let row = |number: u64| self.spilled_rows.get(&number.to_be_bytes())?.ok_or_else(|| missing(number));
        let rows = numbers.map(row).collect::<Result<Vec<Value>, Stop>>()?;
        if rows.is_empty() {
            return Ok(None);
        }
        Ok(Some(assemble(&self.schema, self.codec()?.decode(rows.iter().map(AsRef::as_ref))?, rows.len())?))
    }

    fn batch_of(&self, first: u64) -> Result<RecordBatch, Stop> {
        match &self.chunks[&first] {
            Chunk { batch: Some(batch), .. } => Ok(batch.clone()),
            Chunk { count, .. } => self.read_spilled((first..).take(*count))?.ok_or_else(|| missing(first)),
        }
    }
}

fn missing(number: u64) -> Stop {
    damaged(&format!("with row {number}"))
}
