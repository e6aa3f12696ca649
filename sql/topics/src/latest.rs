// SPDX-License-Identifier: Apache-2.0
//! Gives a query the rows of a table, through the same [`Table`] that jobs and lookups use.
//!
//! Owns: the columns that must be decoded for that. Must not know: where the records come from.

use crate::columns::Columns;
use continuous::{Table, Version};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::filter_record_batch;
use spill::{Budget, Key};
use sql_api::query::Failure;

pub(crate) struct LatestRows {
    /// The query's columns, then the rest of the key.
    pub decoded: Vec<usize>,
    /// One for each row of the next batch. `None` leaves the row out.
    pub versions: Vec<Option<Version>>,
    table: Table,
    budget: Budget,
    cursor: Key,
}

fn failed(why: impl ToString) -> Failure {
    Failure::new("53000", why.to_string())
}

impl LatestRows {
    /// `None` if the topic holds events.
    pub fn of(columns: &Columns, projection: &[usize], budget: &Budget) -> Result<Option<LatestRows>, Failure> {
        let Some(key) = columns.key() else { return Ok(None) };
        let decoded =
            Vec::from_iter(projection.iter().chain(key.iter().filter(|at| !projection.contains(at))).copied());
        let schema = columns.schema().project(&decoded).map_err(failed)?;
        let key = key.iter().filter_map(|own| decoded.iter().position(|at| at == own)).collect();
        let table = Table::new(&schema, key, (0..projection.len()).collect(), budget).map_err(failed)?;
        Ok(Some(LatestRows { decoded, versions: Vec::new(), table, budget: budget.clone(), cursor: Key::new() }))
    }

    pub fn insert(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        let is_usable = self.versions.iter().map(|version| Some(version.is_some())).collect();
        let batch = filter_record_batch(batch, &is_usable).map_err(failed)?;
        self.table.insert(&batch, &Vec::from_iter(self.versions.drain(..).flatten())).map_err(failed)?;
        let bytes_max = self.budget.memory_bytes_max();
        if !self.budget.has_disk() && self.table.bytes() > bytes_max {
            return Err(failed(format!(
                "The rows of a table need over {bytes_max} bytes, and spilling is off. Select fewer columns."
            )));
        }
        Ok(())
    }

    pub fn next_page(&mut self) -> Result<Option<RecordBatch>, Failure> {
        self.table.page(&mut self.cursor).map_err(failed)
    }
}
