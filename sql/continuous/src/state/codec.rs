// SPDX-License-Identifier: Apache-2.0
//! Rows as bytes, in Arrow's row format.
//!
//! Owns: the cases that this format lacks: no columns, and maps. Must not know: what the rows mean.
//!
//! Invariant: equal rows have equal bytes, bytes sort like rows, and no row's bytes start with those of another.

use crate::Refusal;
use crate::flow::{Flow, Sign, assemble};
use crate::internals::Expression;
use datafusion::arrow::array::{ArrayRef, RecordBatch, make_array};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::row::{RowConverter, Rows, SortField};
use std::sync::Arc;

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
        Codec::sorting(schema, std::iter::repeat(SortOptions::default()))
    }

    /// For the results of `expressions`.
    pub fn of<'a>(expressions: impl IntoIterator<Item = &'a Expression>) -> Result<Codec, Refusal> {
        Codec::new(Expression::schema_of(expressions))
    }

    /// The bytes sort as `orders` says for each column.
    pub fn sorting(schema: SchemaRef, orders: impl IntoIterator<Item = SortOptions>) -> Result<Codec, Refusal> {
        let fields = schema.fields().iter().zip(orders);
        let fields = fields.map(|(field, order)| SortField::new_with_options(stored_type(field.data_type()), order));
        let converter = RowConverter::new(fields.collect()).map_err(|error| {
            Refusal::unsupported(format!("The state cannot hold these columns: {error}"), "Select other values")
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

    pub fn encode_batch(&self, batch: &RecordBatch) -> Result<Encoded, ArrowError> {
        self.encode(batch.columns(), batch.num_rows())
    }

    pub fn decode_flow<'a>(
        &self,
        rows: impl ExactSizeIterator<Item = &'a [u8]>,
        sign: Sign,
    ) -> Result<Flow, ArrowError> {
        let tags = sign.tags(rows.len());
        Flow::new(&self.schema, self.decode(rows)?, tags)
    }

    pub fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>, ArrowError> {
        let parser = self.converter.parser();
        let columns = self.converter.convert_rows(rows.map(|row| parser.parse(row)))?;
        let original = |(column, field): (ArrayRef, &FieldRef)| match field.data_type() {
            kind if stored_type(kind) != *kind => retyped(&column, kind.clone()),
            kind => datafusion::arrow::compute::cast(&column, kind),
        };
        columns.into_iter().zip(self.schema.fields()).map(original).collect()
    }
}

/// A map has the layout of a list of its entries.
fn stored_type(kind: &DataType) -> DataType {
    let stored = |field: &FieldRef| Arc::new(field.as_ref().clone().with_data_type(stored_type(field.data_type())));
    match kind {
        DataType::Map(item, _) | DataType::List(item) => DataType::List(stored(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(stored).collect()),
        other => other.clone(),
    }
}

fn retyped(column: &ArrayRef, kind: DataType) -> Result<ArrayRef, ArrowError> {
    if *column.data_type() == kind {
        return Ok(column.clone());
    }
    let fields: &[FieldRef] = match &kind {
        DataType::Map(item, _) | DataType::List(item) => std::slice::from_ref(item),
        DataType::Struct(fields) => fields,
        _ => &[],
    };
    let data = column.to_data();
    let mut children = Vec::new();
    for (child, field) in data.child_data().iter().zip(fields) {
        children.push(retyped(&make_array(child.clone()), field.data_type().clone())?.to_data());
    }
    Ok(make_array(data.into_builder().data_type(kind).child_data(children).build()?))
}
