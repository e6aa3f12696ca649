// SPDX-License-Identifier: Apache-2.0
//! Joins each row of a stream with the current value of one key of a compacted topic.
//!
//! Owns: the table, which no checkpoint holds. Must not know: when the driver has loaded the table.
//!
//! Each batch of the table arrives twice: first what passes the query's filters and projections, then all records. A
//! record that did not pass deletes its key, so an older value cannot match in its place.

use super::join::Pairing;
use crate::flow::{Flow, Origin, schema_of};
use crate::graph::{Next, Operator};
use crate::internals::Expression;
use crate::state::Codec;
use crate::{Refusal, Stop};
use datafusion::arrow::array::UInt32Array;
use datafusion::arrow::compute::take_arrays;
use datafusion::arrow::datatypes::SchemaRef;
use std::collections::BTreeMap;

const STREAM: usize = 0;
const TABLE_ROWS: usize = 1;

/// An entry's memory beside its bytes: two allocations, and its share of the tree.
const ENTRY_BYTES: usize = 80;

/// Many rows can find the same large value, so a batch joins in parts that find about this many bytes.
const FOUND_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Lookup {
    pairing: Pairing,
    stream_key: Expression,
    /// The key and the `_value` of a record of the table.
    record: [Expression; 2],
    keys: Codec,
    values: Codec,
    /// The rows of the current batch of the table.
    passed: BTreeMap<Origin, Box<[u8]>>,
    table: BTreeMap<Box<[u8]>, Box<[u8]>>,
    bytes: usize,
}

impl Lookup {
    /// The sides are the stream, the table's rows with the columns `right`, and the table's records.
    pub fn new(
        pairing: Pairing,
        stream_key: Expression,
        record: [Expression; 2],
        right: SchemaRef,
    ) -> Result<Lookup, Refusal> {
        let keys = Codec::new(schema_of([("key", &stream_key.kind)]))?;
        let values = Codec::new(right)?;
        Ok(Lookup {
            pairing,
            stream_key,
            record,
            keys,
            values,
            passed: BTreeMap::new(),
            table: BTreeMap::new(),
            bytes: 0,
        })
    }

    fn apply_records(&mut self, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let (flow, columns) = next.context.evaluate(&self.record, flow)?;
        let keys = self.keys.encode(&columns[..1], flow.tags.len())?;
        let mut passed = std::mem::take(&mut self.passed);
        for (row, (key, tag)) in keys.iter().zip(&flow.tags).enumerate() {
            if let Some(old) = self.table.remove(key) {
                self.bytes -= key.len() + old.len() + ENTRY_BYTES;
            }
            if let Some(value) = passed.remove(&tag.origin).filter(|_| columns[1].is_valid(row)) {
                self.bytes += key.len() + value.len() + ENTRY_BYTES;
                self.table.insert(key.into(), value);
            }
        }
        Ok(())
    }

    /// Emits the rows of `flow` in their order. `found` holds each row's value.
    fn join(&self, flow: &Flow, found: &[Option<&[u8]>], next: &mut Next) -> Result<(), Stop> {
        let hits: Vec<u32> = (0..found.len() as u32).filter(|row| found[*row as usize].is_some()).collect();
        let values = self.values.decode(found.iter().flatten().copied())?;
        let left = flow.take(&hits)?;
        let pairs = Flow::new(&self.pairing.schema, [left.batch.columns(), &values].concat(), left.tags)?;
        let verdicts = next.context.test(&self.pairing.condition, &pairs)?;
        if !self.pairing.is_left {
            return next.emit(pairs.filter(&verdicts.is_true)?);
        }
        let mut partners: Vec<Option<u32>> = vec![None; found.len()];
        crate::flow::true_rows(&verdicts.is_true).for_each(|pair| partners[hits[pair] as usize] = Some(pair as u32));
        let mut is_kept = vec![true; found.len()];
        verdicts.failed.iter().for_each(|pair| is_kept[hits[*pair] as usize] = false);
        let right = take_arrays(&values, &UInt32Array::from(partners), None)?;
        let joined = Flow::new(&self.pairing.schema, [flow.batch.columns(), &right].concat(), flow.tags.clone())?;
        next.emit(joined.filter(&is_kept.into())?)
    }
}

impl Operator for Lookup {
    fn push(&mut self, side: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        if side == TABLE_ROWS {
            let values = self.values.encode(flow.batch.columns(), flow.tags.len())?;
            self.passed.extend(flow.tags.iter().zip(values.iter()).map(|(tag, value)| (tag.origin, value.into())));
            return Ok(());
        }
        if side != STREAM {
            return self.apply_records(flow, next);
        }
        let (flow, key) = next.context.evaluate(std::slice::from_ref(&self.stream_key), flow)?;
        let keys = self.keys.encode(&key, flow.tags.len())?;
        let mut found = Vec::new();
        let mut bytes = 0;
        for (row, key) in keys.iter().enumerate() {
            let value = self.table.get(key).map(AsRef::as_ref);
            bytes += value.map_or(0, <[u8]>::len);
            found.push(value);
            if bytes > FOUND_BYTES_MAX || row + 1 == flow.tags.len() {
                let start = row + 1 - found.len();
                let part = Flow { batch: flow.batch.slice(start, found.len()), tags: flow.tags[start..=row].to_vec() };
                self.join(&part, &found, next)?;
                (found, bytes) = (Vec::new(), 0);
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.bytes
    }
}
