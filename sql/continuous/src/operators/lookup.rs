// SPDX-License-Identifier: Apache-2.0
//! Joins each row of a stream with the rows that a table has at that moment.
//!
//! Owns: the table's rows by the keys of the join, which no checkpoint holds. Must not know: when the driver has loaded
//! the table.

use super::pairing::{Candidate, Cursor, LEFT, Pairing, RIGHT, RowIndex};
use crate::flow::{Flow, true_rows};
use crate::graph::{Next, Operator};
use crate::state::Keyed;
use crate::{Refusal, Stop};
use datafusion::arrow::array::UInt32Array;
use datafusion::arrow::compute::take_arrays;
use spill::Budget;

pub(crate) struct Lookup {
    pairing: Pairing,
    table: RowIndex,
}

impl Lookup {
    pub fn new(pairing: Pairing, budget: &Budget) -> Result<Lookup, Refusal> {
        Ok(Lookup { table: RowIndex::new(&pairing.columns[RIGHT], Keyed::transient(budget))?, pairing })
    }
}

impl Operator for Lookup {
    fn push(&mut self, side: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let (flow, keys) = self.pairing.keys_of(side, flow, next.context)?;
        if side == RIGHT {
            return self.table.apply(&flow, &keys, None);
        }
        let mut needs_nulls = vec![self.pairing.is_preserved[LEFT]; flow.tags.len()];
        let mut cursor = Cursor::default();
        while cursor.row < flow.tags.len() {
            let first_row = cursor.row;
            let candidates = self.table.candidates(&flow, &keys, &mut cursor)?;
            let found = self.table.codec.decode(candidates.iter().map(Candidate::stored_row))?;
            let left = flow.take(&candidates.iter().map(|it| it.row).collect::<Vec<_>>())?;
            let pairs = self.pairing.pairs(LEFT, left.batch.columns(), &found, left.tags)?;
            let verdicts = next.context.test(&self.pairing.condition, &pairs)?;
            // A record whose condition has failed is in the errors topic.
            for at in true_rows(&verdicts.is_true).chain(verdicts.failed) {
                needs_nulls[candidates[at].row as usize] = false;
            }
            // Each result is a row of the stream and a candidate. The results keep the order of the stream.
            let matches = true_rows(&verdicts.is_true).map(|at| (candidates[at].row, Some(at as u32)));
            let unmatched = (first_row..cursor.row).filter(|row| needs_nulls[*row]).map(|row| (row as u32, None));
            let mut results: Vec<(u32, Option<u32>)> = matches.chain(unmatched).collect();
            results.sort();
            let (rows, partners): (Vec<u32>, Vec<Option<u32>>) = results.into_iter().unzip();
            let left = flow.take(&rows)?;
            let right = take_arrays(&found, &partners.iter().collect::<UInt32Array>(), None)?;
            let counts = partners.iter().map(|partner| partner.map_or(1, |at| candidates[at as usize].count));
            next.emit_copies(&self.pairing.pairs(LEFT, left.batch.columns(), &right, left.tags)?, counts.enumerate())?;
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.table.entries.bytes()
    }
}
