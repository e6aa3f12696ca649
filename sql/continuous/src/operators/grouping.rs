// SPDX-License-Identifier: Apache-2.0
//! The description of a `GROUP BY` that its operators share.
//!
//! Owns: the order of columns. Must not know: when a group ends.
//!
//! A projection before the operator computes its input: the time if there is a window, the keys, and the inputs of the
//! aggregates. The output has the groups in the query's order, and then the results.

use crate::Stop;
use crate::flow::{Flow, Tag, fields_of, schema_of};
use crate::internals::{Aggregates, Groups, layout_of};
use datafusion::arrow::array::{ArrayRef, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::SchemaRef;
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(crate) enum Group {
    /// The key column at this position.
    Key(usize),
    /// The window's time plus this length. Such a column is in no hash table.
    Time(i64),
}

#[derive(Clone)]
pub(crate) struct Grouping {
    pub groups: Vec<Group>,
    pub keys: SchemaRef,
    pub aggregates: Arc<Aggregates>,
    pub schema: SchemaRef,
}

impl Grouping {
    pub fn layout(&self) -> String {
        format!("by {} of {}", layout_of(&self.keys), self.aggregates.layout())
    }

    /// The keys, then the states.
    pub fn partial_schema(&self) -> SchemaRef {
        schema_of(fields_of(&self.keys).chain(fields_of(&self.aggregates.state)))
    }

    pub fn get_or_start<'a>(&self, groups: &'a mut Option<Groups>) -> Result<&'a mut Groups, Stop> {
        Ok(match groups {
            Some(groups) => groups,
            none => none.insert(Groups::new(&self.keys, &self.aggregates)?),
        })
    }

    /// Builds result rows. `time` is the time of their window, if they have one.
    pub fn results(&self, keys: &[ArrayRef], time: i64, results: Vec<ArrayRef>, tags: Vec<Tag>) -> Result<Flow, Stop> {
        let column = |(group, field): (&Group, &datafusion::arrow::datatypes::FieldRef)| -> ArrayRef {
            match *group {
                Group::Key(at) => keys[at].clone(),
                Group::Time(length) => {
                    let times = TimestampMicrosecondArray::from_value(time + length, tags.len());
                    Arc::new(times.with_data_type(field.data_type().clone()))
                }
            }
        };
        let columns = self.groups.iter().zip(self.schema.fields()).map(column).chain(results).collect();
        Ok(Flow::new(&self.schema, columns, tags)?)
    }
}
