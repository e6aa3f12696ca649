// SPDX-License-Identifier: Apache-2.0
//! Whole rows that wait for a time, in the batches in which they arrived.
//!
//! Owns: the numbers of rows, and the chunks. Must not know: how an operator finds a row's number.
//!
//! Rows never change. A chunk is stored under the number of its first row, and leaves when its latest row has expired.

use super::chunks_of;
use crate::Stop;
use crate::checkpoint::{Chunks, Store, damaged};
use crate::flow::{assemble, bytes_of, compact, fields_of, schema_of};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use datafusion::arrow::compute::{concat_batches, interleave_record_batch};
use datafusion::arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Smaller neighbours of like size merge. A slow stream then leaves few chunks, and rewrites a row about ten times.
const MERGED_BYTES_MAX: usize = 64 << 10;

struct Chunk {
    batch: RecordBatch,
    bytes: usize,
    latest: i64,
}

pub(crate) struct RowLog {
    /// The operator's columns, then each row's time.
    pub schema: SchemaRef,
    chunks: BTreeMap<u64, Chunk>,
    by_latest: BTreeSet<(i64, u64)>,
    /// The chunks that came or left in this epoch.
    changed: BTreeSet<u64>,
    next_number: u64,
    bytes: usize,
    count: usize,
}

impl RowLog {
    pub fn new(columns: &Schema) -> RowLog {
        RowLog {
            schema: schema_of(fields_of(columns).chain([("time", &DataType::Int64)])),
            chunks: BTreeMap::new(),
            by_latest: BTreeSet::new(),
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
        columns.push(Arc::new(Int64Array::from(times.to_vec())));
        let mut batch = assemble(&self.schema, columns, times.len())?;
        let number = self.next_number;
        let mut first = number;
        while let Some((&before, last)) = self.chunks.last_key_value()
            && before + last.batch.num_rows() as u64 == first
            && last.batch.num_rows() < 2 * batch.num_rows()
            && last.bytes + bytes_of(&batch) <= MERGED_BYTES_MAX
        {
            batch = concat_batches(&self.schema, [&last.batch, &batch])?;
            self.remove(before);
            first = before;
        }
        self.insert(first, compact(&batch)?);
        Ok(number)
    }

    fn insert(&mut self, first: u64, batch: RecordBatch) {
        let latest = Self::times(&batch).iter().copied().max().unwrap_or(i64::MIN);
        let chunk = Chunk { bytes: bytes_of(&batch), latest, batch };
        self.next_number = first + chunk.batch.num_rows() as u64;
        self.bytes += chunk.bytes;
        self.count += chunk.batch.num_rows();
        self.by_latest.insert((latest, first));
        self.changed.insert(first);
        self.chunks.insert(first, chunk);
    }

    fn remove(&mut self, first: u64) -> Option<RecordBatch> {
        let chunk = self.chunks.remove(&first)?;
        self.bytes -= chunk.bytes;
        self.count -= chunk.batch.num_rows();
        self.by_latest.remove(&(chunk.latest, first));
        self.changed.insert(first);
        Some(chunk.batch)
    }

    /// Removes one chunk whose times are all below `bound`, and returns it with the number of its first row.
    pub fn pop_expired(&mut self, bound: i64) -> Option<(u64, RecordBatch)> {
        let &(_, first) = self.by_latest.first().filter(|(latest, _)| *latest < bound)?;
        Some((first, self.remove(first)?))
    }

    /// Copies at least one row.
    pub fn gather(&self, numbers: &[u64]) -> Result<RecordBatch, Stop> {
        let mut batches = Vec::new();
        let mut positions = BTreeMap::new();
        let mut places = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let chunk = self.chunks.range(..=number).next_back();
            let chunk = chunk.filter(|(first, chunk)| number - **first < chunk.batch.num_rows() as u64);
            let (first, chunk) = chunk.ok_or_else(|| damaged(&format!("with row {number}")))?;
            let position = *positions.entry(first).or_insert_with(|| {
                batches.push(&chunk.batch);
                batches.len() - 1
            });
            places.push((position, (number - first) as usize));
        }
        Ok(interleave_record_batch(&batches, &places)?)
    }

    /// Each chunk with the number of its first row.
    pub fn batches(&self) -> impl Iterator<Item = (u64, &RecordBatch)> {
        self.chunks.iter().map(|(first, chunk)| (*first, &chunk.batch))
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_per_row(&self) -> usize {
        self.bytes / self.count.max(1)
    }

    pub fn checkpoint(&mut self, store: &mut Store, group: i64) -> Result<(), Stop> {
        for first in std::mem::take(&mut self.changed) {
            match self.chunks.get(&first) {
                Some(chunk) => store.put(group, first, &chunk.batch)?,
                None => store.delete(group, first),
            }
        }
        Ok(())
    }

    pub fn restore(&mut self, chunks: &Chunks, group: i64) -> Result<(), Stop> {
        for (first, batch) in chunks_of(chunks, group) {
            let batch = assemble(&self.schema, batch.columns().to_vec(), batch.num_rows());
            self.insert(first, batch.map_err(|_| damaged(&format!("{group}.{first}")))?);
        }
        self.changed.clear();
        Ok(())
    }
}
