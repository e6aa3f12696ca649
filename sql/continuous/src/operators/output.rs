// SPDX-License-Identifier: Apache-2.0
//! The last operators: rows become the epoch's output.
//!
//! Owns: the upserts and deletions that new rows and retractions amount to. Must not know: how the driver encodes rows.

use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Origin, Sign, Tag, assemble, bytes_of, fields_of, schema_of};
use crate::graph::{Durable, Next, Operator};
use crate::internals::layout_of;
use crate::job::Rows;
use crate::state::{Codec, Keyed};
use crate::{Refusal, Stop};
use datafusion::arrow::array::{BooleanArray, StringArray};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::HashMap;
use ring::digest::{SHA256, digest};
use spill::Budget;
use std::sync::Arc;

/// Beyond this size, the changes are written before the epoch's end. A key can then appear twice in one epoch.
const CHANGES_BYTES_MAX: usize = 32 << 20;

fn rows_of(schema: &SchemaRef, flow: &Flow) -> Result<Rows, Stop> {
    let origin = |tag: &Tag| match tag.origin {
        Origin::Record { input, partition, offset } => Some((usize::from(input), partition, offset)),
        Origin::Derived | Origin::Retraction => None,
    };
    Ok(Rows {
        batch: assemble(schema, flow.batch.columns().to_vec(), flow.tags.len())?,
        is_deletion: flow.sign() == Sign::Retract,
        origins: flow.tags.iter().map(origin).collect(),
    })
}

/// The output of a result that only grows.
pub(crate) struct Appends(pub SchemaRef);

impl Operator for Appends {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        next.context.output(rows_of(&self.0, &flow)?)
    }
}

/// The output of a result that changes: one upsert or deletion for each key whose row differs from the last epoch.
pub(crate) struct Upserts {
    key_columns: Vec<usize>,
    keys: Codec,
    rows: Codec,
    changes: Vec<Flow>,
    bytes: usize,
}

impl Upserts {
    pub fn new(schema: SchemaRef, key_columns: Vec<usize>) -> Result<Upserts, Refusal> {
        let keys = Codec::new(schema_of(key_columns.iter().filter_map(|at| fields_of(&schema).nth(*at))))?;
        Ok(Upserts { key_columns, keys, rows: Codec::new(schema)?, changes: Vec::new(), bytes: 0 })
    }
}

impl Operator for Upserts {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        self.bytes += bytes_of(&flow.batch) + size_of_val(&flow.tags[..]);
        // A retraction waits longer, so that its new row can follow and the key is not deleted in between.
        let bytes_max = if flow.sign() == Sign::Insert { CHANGES_BYTES_MAX } else { 2 * CHANGES_BYTES_MAX };
        self.changes.push(flow);
        if self.bytes > bytes_max { self.flush(next) } else { Ok(()) }
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        let changes = std::mem::take(&mut self.changes);
        self.bytes = 0;
        let keys = changes.iter().map(|flow| self.keys.encode_batch(&flow.batch.project(&self.key_columns)?));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let rows = changes.iter().map(|flow| self.rows.encode_batch(&flow.batch)).collect::<Result<Vec<_>, _>>()?;
        // The flow and the row of each key's first change, and of its last.
        let mut spans: HashMap<&[u8], [(usize, usize); 2]> = HashMap::new();
        for (flow, keys) in keys.iter().enumerate() {
            for (row, key) in keys.iter().enumerate() {
                spans.entry(key).or_insert([(flow, row); 2])[1] = (flow, row);
            }
        }
        let mut is_written: Vec<Vec<bool>> = changes.iter().map(|flow| vec![false; flow.tags.len()]).collect();
        for [first, last] in spans.into_values() {
            let (flow, row) = match (changes[first.0].sign(), changes[last.0].sign()) {
                (Sign::Insert, Sign::Retract) => continue,
                (Sign::Retract, Sign::Insert) if rows[first.0].get(first.1) == rows[last.0].get(last.1) => continue,
                (Sign::Retract, Sign::Retract) => first,
                (_, Sign::Insert) => last,
            };
            is_written[flow][row] = true;
        }
        for (flow, mask) in changes.into_iter().zip(is_written).filter(|(_, mask)| mask.contains(&true)) {
            next.context.output(rows_of(&self.rows.schema, &flow.filter(&BooleanArray::from(mask))?)?)?;
        }
        Ok(())
    }
}

/// Gives a key to the rows of a changing result that has none: the column `_key`, with a hash of the row and a number
/// that tells equal rows apart.
pub(crate) struct SurrogateKeys {
    pub schema: SchemaRef,
    rows: Codec,
    counts: Keyed,
}

impl SurrogateKeys {
    pub fn new(columns: SchemaRef, budget: &Budget) -> Result<SurrogateKeys, Refusal> {
        let schema = schema_of(fields_of(&columns).chain([("_key", &DataType::Utf8)]));
        Ok(SurrogateKeys { schema, rows: Codec::new(columns)?, counts: Keyed::new(budget) })
    }
}

impl Operator for SurrogateKeys {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let change = flow.sign().change();
        let mut keys = Vec::with_capacity(flow.tags.len());
        for row in self.rows.encode_batch(&flow.batch)?.iter() {
            let hash: [u8; 16] = *digest(&SHA256, row).as_ref().first_chunk().expect("a digest has 32 bytes");
            let count = self.counts.add(&hash, change)?;
            keys.push(format!("{:032x}-{}", u128::from_be_bytes(hash), count.max(count + change)));
        }
        let columns = [flow.batch.columns(), &[Arc::new(StringArray::from(keys))]].concat();
        next.emit(Flow::new(&self.schema, columns, flow.tags)?)
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.counts.bytes()
    }
}

impl Durable for SurrogateKeys {
    fn layout(&self) -> String {
        format!("surrogate keys of {}", layout_of(&self.rows.schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.counts.checkpoint(store, 0)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.counts.restore(chunks, 0)
    }
}
