// SPDX-License-Identifier: Apache-2.0
//! Filters, projections and `UNNEST`.
//!
//! Owns: operators that keep nothing. Must not know: where their rows come from.

use crate::Stop;
use crate::flow::{Flow, bytes_of, rows_at_once, take};
use crate::graph::{Next, Operator};
use crate::internals::Expression;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use datafusion::arrow::compute::{self, cast, is_null, nullif};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use std::collections::BTreeMap;

/// Passes on the rows of all sides: the entry of an input, or `UNION ALL`.
pub(crate) struct Pass;

impl Operator for Pass {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        next.emit(flow)
    }
}

pub(crate) struct Filter(pub Expression);

impl Operator for Filter {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let verdicts = next.context.test(&self.0, &flow)?;
        next.emit(flow.filter(&verdicts.is_true)?)
    }
}

pub(crate) struct Project {
    pub expressions: Vec<Expression>,
    pub schema: SchemaRef,
}

impl Operator for Project {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let (flow, columns) = next.context.evaluate(&self.expressions, flow)?;
        next.emit(Flow::new(&self.schema, columns, flow.tags)?)
    }
}

/// Gives a row for each element of the longest list, and a column for each field of a struct.
pub(crate) struct Unnest {
    pub lists: Vec<usize>,
    pub structs: Vec<usize>,

    pub schema: SchemaRef,
}

impl Operator for Unnest {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let mut lists = BTreeMap::new();
        for &at in &self.lists {
            let column = flow.batch.column(at);
            let list = match column.data_type() {
                DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                    cast(column, &DataType::List(item.clone()))?
                }
                _ => column.clone(),
            };
            let list = list.as_list_opt::<i32>().ok_or_else(|| Stop::Failed("UNNEST needs a list.".to_owned()))?;
            lists.insert(at, list.clone());
        }
        let repeated: Vec<usize> = (0..flow.batch.num_columns()).filter(|at| !lists.contains_key(at)).collect();
        let rows_max = rows_at_once(bytes_of(&flow.batch.project(&repeated)?) / flow.tags.len());
        let mut rows = Vec::new();
        let mut positions = Vec::new();
        for row in 0..flow.tags.len() {
            for position in 0..lists.values().map(|list| length(list, row)).max().unwrap_or(1) {
                rows.push(row as u32);
                positions.push(position);
                if rows.len() == rows_max {
                    next.emit(self.expand(&flow, &lists, &rows, &positions)?)?;
                    rows.clear();
                    positions.clear();
                }
            }
        }
        next.emit(self.expand(&flow, &lists, &rows, &positions)?)
    }
}

impl Unnest {
    fn expand(
        &self,
        flow: &Flow,
        lists: &BTreeMap<usize, ListArray>,
        rows: &[u32],
        positions: &[u32],
    ) -> Result<Flow, Stop> {
        let places = || rows.iter().map(|row| *row as usize).zip(positions.iter().copied());
        let mut columns: Vec<ArrayRef> = Vec::new();
        for (at, column) in flow.batch.columns().iter().enumerate() {
            if let Some(list) = lists.get(&at) {
                let element =
                    |(row, position)| (position < length(list, row)).then(|| list.offsets()[row] as u32 + position);
                columns.push(compute::take(list.values(), &places().map(element).collect::<UInt32Array>(), None)?);
            } else if self.structs.contains(&at) {
                let is_absent = is_null(column)?;
                let fields = column.as_struct().columns().iter().map(|field| nullif(field, &is_absent));
                columns.extend(take(&fields.collect::<Result<Vec<_>, _>>()?, rows)?);
            } else {
                columns.extend(take(std::slice::from_ref(column), rows)?);
            }
        }

        Ok(Flow::new(&self.schema, columns, places().map(|(row, _)| flow.tags[row]).collect())?)
    }
}

fn length(list: &ListArray, row: usize) -> u32 {
    if list.is_valid(row) { list.value_length(row) as u32 } else { 0 }
}
