// SPDX-License-Identifier: Apache-2.0
//! Rows that name only their interesting columns, as batches of a wide system table.
//!
//! Owns: the value of every other column. Must not know: any particular table.

use datafusion::arrow::array::{RecordBatch, new_empty_array};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{Result, ScalarValue};
use std::sync::Arc;

pub type Row = Vec<(&'static str, ScalarValue)>;

pub fn text(value: &str) -> ScalarValue {
    value.into()
}

pub fn number(value: i32) -> ScalarValue {
    value.into()
}

/// Each argument holds names between spaces.
pub fn schema(texts: &str, numbers: &str) -> SchemaRef {
    let texts = texts.split_whitespace().map(|name| Field::new(name, DataType::Utf8, true));
    let numbers = numbers.split_whitespace().map(|name| Field::new(name, DataType::Int32, true));
    Arc::new(Schema::new(texts.chain(numbers).collect::<Vec<_>>()))
}

/// A column that a row leaves out is null if the column allows null, and otherwise zero, false or empty.
pub fn batch(schema: &SchemaRef, rows: &[Row]) -> Result<RecordBatch> {
    let columns = schema.fields().iter().map(|field| {
        let kind = field.data_type();
        if rows.is_empty() {
            return Ok(new_empty_array(kind));
        }
        let absent =
            if field.is_nullable() { ScalarValue::try_new_null(kind) } else { ScalarValue::new_default(kind) }?;
        let values = rows.iter().map(|row| match row.iter().find(|(name, _)| name == field.name()) {
            Some((_, value)) if value.data_type() == *kind => Ok(value.clone()),
            Some((_, value)) => value.cast_to(kind),
            None => Ok(absent.clone()),
        });
        ScalarValue::iter_to_array(values.collect::<Result<Vec<_>>>()?)
    });
    Ok(RecordBatch::try_new(schema.clone(), columns.collect::<Result<_>>()?)?)
}
