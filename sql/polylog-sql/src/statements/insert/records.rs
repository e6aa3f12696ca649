// SPDX-License-Identifier: Apache-2.0
//! Turns the rows of an `INSERT` into records.
//!
//! The decoder of queries converts the given values to the types of their columns. So `INSERT` refuses every row for
//! which a query would show `_error`. A field that the statement does not name stays out of the body.

use crate::session::errors::failure_of_arrow;
use crate::sink::{Encoder, Encoding, Parts, now_ms, output_columns, plain, write_json};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use kafka_client::transactions::Outgoing;
use model::batch::Record;
use schemas::{Field, Schema, Type};
use serde::de::IgnoredAny;
use sql_api::query::Failure;
use topics::{Broker, Columns, Decoder, Envelope, Origin, Relation, SystemColumn, Writer, arrow_type};

pub struct Records<'a> {
    columns: &'a Columns,
    targets: Vec<Field>,
    /// The positions in `targets` of the body's fields, each with the field's name in the body as JSON.
    body: Vec<(usize, String)>,
    decoder: Decoder,
    schema: Option<(u32, Schema)>,
}

/// The columns without which a record would name no row of a table.
pub fn required<'a>(columns: &'a Columns, targets: &[Field]) -> Vec<&'a str> {
    let is_raw = targets.iter().any(|field| field.name == SystemColumn::Value.name());
    match columns.envelope {
        Envelope::Append => Vec::new(),
        _ if is_raw || columns.primary_key.is_empty() => vec![SystemColumn::Key.name()],
        _ => columns.primary_key.iter().map(String::as_str).collect(),
    }
}

pub fn missing_key(name: &str) -> Failure {
    Failure::new("23502", format!("each row needs a value for {name}, which is a part of the table's key"))
}

impl<'a> Records<'a> {
    pub fn new(broker: &Broker, relation: &'a Relation, targets: Vec<Field>) -> Result<Records<'a>, Failure> {
        let columns = &relation.declared.columns;
        let fields = targets.iter().enumerate().filter(|(_, field)| SystemColumn::named(&field.name).is_none());
        let mut given = Columns::of(Origin::Declared, Type::Struct(fields.clone().map(|(_, it)| it.clone()).collect()));
        given.is_scalar = columns.is_scalar;
        let decoder = Decoder::new(broker, &given, &Vec::from_iter(0..given.fields.len()));
        let schema = if given.fields.is_empty() { None } else { topics::writer_schema(broker, relation)? };
        // The column `value_key` shows the body's field `_key`.
        let label = |field: &Field| {
            let hidden = field.aliases.iter().find(|alias| SystemColumn::named(alias).is_some());
            serde_json::json!(hidden.unwrap_or(&field.name)).to_string()
        };
        let body = fields.map(|(at, field)| (at, label(field))).collect();
        Ok(Records { columns, targets, body, decoder, schema })
    }

    pub fn write(&mut self, given: &RecordBatch, writer: &mut Writer) -> Result<(), Failure> {
        let batch = self.converted(given)?;
        output_columns(batch.schema_ref())?;
        let position = |name: &str| self.targets.iter().position(|field| field.name == name);
        let required: Vec<usize> = required(self.columns, &self.targets).into_iter().filter_map(position).collect();
        if let Some(at) = required.iter().find(|at| batch.column(**at).null_count() > 0) {
            return Err(missing_key(&self.targets[*at].name));
        }
        let key = Some(&required[..]).filter(|key| !key.is_empty() && position(SystemColumn::Key.name()).is_none());
        let encoder = Encoder::new(&batch, key, Encoding::Json)?;
        let mut parts = Parts::default();
        let now_ms = now_ms();
        for row in 0..batch.num_rows() {
            encoder.encode(row, &mut parts);
            if !self.body.is_empty() {
                self.write_body(batch.columns(), row, &mut parts.value)?;
            }
            if let Some((id, schema)) = &self.schema {
                let encoded = schema.encode_json(&String::from_utf8_lossy(&parts.value));
                let unfit = |why| Failure::new("22000", format!("INSERT cannot use the topic's schema {id}: {why}"));
                parts.value = [&[0][..], &id.to_be_bytes(), &encoded.map_err(unfit)?].concat();
            }
            if parts.timestamp_ms.is_some_and(i64::is_negative) {
                return Err(Failure::new("22008", "a record's _timestamp cannot lie before 1970"));
            }
            writer.add(Outgoing {
                timestamp_ms: parts.timestamp_ms.unwrap_or(now_ms),
                key: parts.has_key.then_some(&parts.key),
                value: parts.has_value.then_some(&parts.value),
                headers: (parts.header_count, &parts.headers),
                lane: 0,
            })?;
        }
        Ok(())
    }

    /// The rows with the names and the types of their targets. A nested value is only checked, because the decoder
    /// would drop its further fields.
    fn converted(&mut self, given: &RecordBatch) -> Result<RecordBatch, Failure> {
        let mut arrays = Vec::new();
        for (array, field) in given.columns().iter().zip(&self.targets) {
            if let Some(name) = unknown_field(array.data_type(), &field.kind) {
                let advice = "write named_struct('name', value), or JSON as a text";
                return Err(Failure::new(
                    "42703",
                    format!("the column {} has no field {name:?}; {advice}", field.name),
                ));
            }
            let is_untyped = array.data_type().is_null();
            let array = if is_untyped { array.clone() } else { plain(array)? };
            // The decoder would take a text for base64.
            let needs_cast = is_untyped || (field.kind == Type::Bytes && *array.data_type() == DataType::Utf8);
            let array = if needs_cast { cast(&array, &arrow_type(&field.kind)) } else { Ok(array) };
            arrays.push(array.map_err(|why| failure_of_arrow(&why))?);
        }
        let mut body = Vec::new();
        for row in 0..given.num_rows() {
            self.write_body(&arrays, row, &mut body)?;
            let value = Some(&body[..]);
            let record = Record {
                offset_delta: 0,
                timestamp_ms: 0,
                key: None,
                value,
                headers: &[],
                header_count: 0,
                fields: &[],
            };
            self.decoder.push(0, 0, &record)?;
            if let Some(why) = self.decoder.last_error() {
                return Err(Failure::new("22P02", format!("a value does not fit its column: {why}")));
            }
        }
        for ((at, _), typed) in self.body.iter().zip(self.decoder.finish().columns()) {
            if !takes_json(&self.targets[*at].kind) {
                arrays[*at] = typed.clone();
            }
        }
        let names = self.targets.iter().map(|field| &field.name);
        RecordBatch::try_from_iter(names.zip(arrays)).map_err(|why| failure_of_arrow(&why))
    }

    fn write_body(&self, arrays: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
        out.clear();
        for (at, label) in &self.body {
            let Field { name, kind, .. } = &self.targets[*at];
            if !self.columns.is_scalar {
                out.push(if out.is_empty() { b'{' } else { b',' });
                out.extend(label.bytes().chain(*b":"));
            }
            match arrays[*at].as_string_opt::<i32>().filter(|texts| takes_json(kind) && texts.is_valid(row)) {
                Some(texts) => {
                    let unfit =
                        |why| Failure::new("22P02", format!("a text for the column {name} must be JSON: {why}"));
                    serde_json::from_str::<IgnoredAny>(texts.value(row)).map_err(unfit)?;
                    out.extend(texts.value(row).trim().as_bytes());
                }
                None => write_json(out, &arrays[*at], row),
            }
        }
        if !self.columns.is_scalar {
            out.push(b'}');
        }
        Ok(())
    }
}

/// A field of a given struct that no query of the column would show. `ROW(…)` calls its fields `c0`, `c1` and so on.
fn unknown_field<'a>(given: &'a DataType, kind: &Type) -> Option<&'a str> {
    match (given, kind) {
        (DataType::List(item), Type::List(kind)) => unknown_field(item.data_type(), kind),
        (DataType::Struct(given), Type::Struct(known)) => given.iter().find_map(|given| {
            match known.iter().find(|field| field.name.eq_ignore_ascii_case(given.name())) {
                Some(field) => unknown_field(given.data_type(), &field.kind),
                None => Some(given.name().as_str()),
            }
        }),
        _ => None,
    }
}

/// True if a text stands for the JSON that it holds.
fn takes_json(kind: &Type) -> bool {
    matches!(kind, Type::Json | Type::List(_) | Type::Map(_) | Type::Struct(_))
}
