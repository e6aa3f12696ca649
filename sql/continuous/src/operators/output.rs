// SPDX-License-Identifier: Apache-2.0
//! The last operator: rows become the epoch's output.
//!
//! Owns: the decision that a key has left an updating result. Must not know: how the driver encodes rows.

use crate::Stop;
use crate::flow::{Flow, Origin, Tag, assemble};
use crate::graph::{Next, Operator};
use crate::job::Rows;
use crate::state::Codec;
use datafusion::arrow::array::BooleanArray;
use datafusion::arrow::datatypes::SchemaRef;
use std::collections::BTreeSet;

pub(crate) struct Output {
    schema: SchemaRef,
    /// The key of an updating result.
    key: Option<(Vec<usize>, Codec)>,
    /// The rows of an updating result in this epoch, new and replaced.
    changes: Vec<Flow>,
}

impl Output {
    pub fn new(schema: SchemaRef, key: Option<(Vec<usize>, Codec)>) -> Output {
        Output { schema, key, changes: Vec::new() }
    }

    fn rows(&self, flow: &Flow) -> Result<Rows, Stop> {
        let origin = |tag: &Tag| match tag.origin {
            Origin::Record { input, partition, offset } => Some((usize::from(input), partition, offset)),
            Origin::Derived | Origin::Replaced => None,
        };
        Ok(Rows {
            batch: assemble(&self.schema, flow.batch.columns().to_vec(), flow.tags.len())?,
            is_deletion: is_replaced(flow),
            origins: flow.tags.iter().map(origin).collect(),
        })
    }
}

/// A flow holds only new rows or only replaced ones.
fn is_replaced(flow: &Flow) -> bool {
    flow.tags[0].origin == Origin::Replaced
}

impl Operator for Output {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        if self.key.is_some() {
            self.changes.push(flow);
            return Ok(());
        }
        next.context.output(self.rows(&flow)?)
    }

    /// A replaced row passed the filters when it was new. If its successor did not, the key needs a tombstone.
    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        let Some((columns, codec)) = &self.key else { return Ok(()) };
        let keys_of = |flow: &Flow| codec.encode(flow.batch.project(columns)?.columns(), flow.tags.len());
        let (replaced, new): (Vec<Flow>, Vec<Flow>) = self.changes.drain(..).partition(is_replaced);
        let new_keys = new.iter().map(keys_of).collect::<Result<Vec<_>, _>>()?;
        let present: BTreeSet<&[u8]> = new_keys.iter().flat_map(|keys| keys.iter()).collect();
        for flow in replaced {
            let is_gone: Vec<bool> = keys_of(&flow)?.iter().map(|key| !present.contains(key)).collect();
            if is_gone.contains(&true) {
                next.context.output(self.rows(&flow.filter(&BooleanArray::from(is_gone))?)?)?;
            }
        }
        new.iter().try_for_each(|flow| next.context.output(self.rows(flow)?))
    }
}
