// SPDX-License-Identifier: Apache-2.0
//! Rows as bytes, in Arrow's row format.
//!
//! Owns: the cases that this format lacks: no columns, and maps. Must not know: what the rows mean.
//!
//! Invariant: equal rows have equal bytes, bytes sort like rows, and no row's bytes start with those of another.

use crate::Refusal;
use crate::flow::assemble;
use datafusion::arrow::array::{ArrayRef, make_array};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::row::{RowConverter, Rows, SortField};

pub(crate) struct Codec {
    converter: RowConverter,
    pub schema: SchemaRef,
}

pub(crate) struct Encoded {
    /// `None` without columns.
    rows: Option<Rows>,
    count: usize,
}

impl Encoded {
    pub fn get(&self, row: usize) -> &[u8] {
        self.rows.as_ref().map_or(&[], |rows| rows.row(row).data())
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count).map(|row| self.get(row))
    }
}

impl Codec {
    pub fn new(schema: SchemaRef) -> Result<Codec, Refusal> {
        let fields = schema.fields().iter().map(|field| SortField::new(stored_type(field.data_type())));
        let converter = RowConverter::new(fields.collect()).map_err(|_| {
            Refusal::unsupported(
                "A job cannot keep a map inside a list or a struct here",
                "Select the values that you need",
            )
        })?;
        Ok(Codec { converter, schema })
    }

    pub fn encode(&self, columns: &[ArrayRef], count: usize) -> Result<Encoded, ArrowError> {
        if columns.is_empty() {
            return Ok(Encoded { rows: None, count });
        }
        let batch = assemble(&self.schema, columns.to_vec(), count)?;
        let stored = batch.columns().iter().map(|column| retyped(column, stored_type(column.data_type())));
        Ok(Encoded { rows: Some(self.converter.convert_columns(&stored.collect::<Result<Vec<_>, _>>()?)?), count })
    }

    pub fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>, ArrowError> {
        let parser = self.converter.parser();
        let columns = self.converter.convert_rows(rows.map(|row| parser.parse(row)))?;
        let original = |(column, field): (ArrayRef, &datafusion::arrow::datatypes::FieldRef)| match field.data_type() {
            map @ DataType::Map(..) => retyped(&column, map.clone()),
            kind => datafusion::arrow::compute::cast(&column, kind),
        };
        columns.into_iter().zip(self.schema.fields()).map(original).collect()
    }
}

/// A map has the layout of a list of its entries.
fn stored_type(kind: &DataType) -> DataType {
    match kind {
        DataType::Map(entries, _) => DataType::List(entries.clone()),
        other => other.clone(),
    }
}

fn retyped(column: &ArrayRef, kind: DataType) -> Result<ArrayRef, ArrowError> {
    if *column.data_type() == kind {
        return Ok(column.clone());
    }
    Ok(make_array(column.to_data().into_builder().data_type(kind).build()?))
}
