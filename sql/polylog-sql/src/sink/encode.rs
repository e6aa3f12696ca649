// SPDX-License-Identifier: Apache-2.0
//! Turns the rows of a job into records: a JSON or Avro body, a key, a time and headers.
//!
//! A column with a system column's name is no field of the body. `_key`, `_timestamp`, `_subject` and `_headers` set
//! those parts of the record, and `_value` is the body of a row without fields. The other system columns are dropped.
//! Invariant: `topics` decodes every body to the row that it came from.

use super::plan::Encoding;
use base64::Engine;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::*;
use datafusion::common::ScalarValue;
use model::batch::write_header;
use model::{fanout, varint};
use schemas::Type;
use serde_json::{Value, json};
use sql_api::query::Failure;
use std::io::Write;
use topics::{Columns, Origin, SystemColumn, arrow_type, sql_type};

const DAY_MICROS: i64 = 86_400_000_000;

/// The columns of a topic that holds rows of this schema.
///
/// # Errors
/// Two columns have one name, or a column has a type that no body can hold.
pub fn output_columns(schema: &Schema) -> Result<Columns, Failure> {
    let mut fields: Vec<schemas::Field> = Vec::new();
    for (at, field) in schema.fields().iter().enumerate() {
        let name = field.name();
        if schema.fields()[..at].iter().any(|earlier| earlier.name() == name) && SystemColumn::named(name).is_none() {
            return Err(Failure::new("42701", format!("two columns have the name {name:?}; rename one with AS")));
        }
        let kind = kind_of(field.data_type()).ok_or_else(|| {
            let kind = sql_type(field.data_type());
            Failure::new("0A000", format!("a record cannot hold the column {name:?} of type {kind}; cast that column"))
        })?;
        match SystemColumn::named(name) {
            None => fields.push(Columns::field(name, kind)),
            Some(SystemColumn::Timestamp) if kind != Type::Timestamp => {
                return Err(Failure::new(
                    "42804",
                    "the column _timestamp sets the record's time, and must be a TIMESTAMP",
                ));
            }
            Some(SystemColumn::Headers) if kind != Type::Map(Box::new(Type::Text)) => {
                return Err(Failure::new(
                    "42804",
                    "the column _headers sets the record's headers, and must map texts to texts",
                ));
            }
            Some(_) => {}
        }
    }
    // A `*` brings all three. A query that names one of them wants that column in the body.
    let dropped = [SystemColumn::Partition, SystemColumn::Offset, SystemColumn::Error].map(SystemColumn::name);
    let selected: Vec<_> = dropped.into_iter().filter(|name| schema.column_with_name(name).is_some()).collect();
    if let [name] | [name, _] = selected[..] {
        return Err(Failure::new("42701", format!("the output has a column {name} of its own; rename yours with AS")));
    }
    if fields.is_empty() && schema.column_with_name(SystemColumn::Value.name()).is_none() {
        let message = "the query has no column for the body; select _value, or rename a system column with AS";
        return Err(Failure::new("42P10", message));
    }
    Ok(Columns::of(Origin::Declared, Type::Struct(fields)))
}

/// Casts a column to its type of [`arrow_type`].
pub fn plain(column: &ArrayRef) -> Result<ArrayRef, Failure> {
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let kind = kind_of(column.data_type()).map_or(DataType::Utf8, |kind| arrow_type(&kind));
    cast_with_options(column, &kind, &strict).map_err(|why| Failure::new("22000", format!("a result: {why}")))
}

/// The key of the record whose key columns have these values.
pub fn encode_key(values: &[ScalarValue]) -> Option<Vec<u8>> {
    let key = values.iter().map(|value| plain(&value.to_array().ok()?).ok()).collect::<Option<_>>()?;
    let encoder = Encoder { encoding: Encoding::Json, fields: Vec::new(), key: Some(key), system: Default::default() };
    let mut parts = Parts::default();
    encoder.write_key(0, &mut parts);
    Some(parts.key)
}

pub fn kind_of(kind: &DataType) -> Option<Type> {
    use DataType::*;
    Some(match kind {
        Boolean => Type::Boolean,
        Int8 | Int16 | Int32 | UInt8 | UInt16 => Type::Int,
        Int64 | UInt32 => Type::Long,
        UInt64 => Type::Decimal { precision: 20, scale: 0 },
        Float16 | Float32 => Type::Float,
        Float64 => Type::Double,
        Decimal32(precision, scale @ 0..) | Decimal64(precision, scale @ 0..) | Decimal128(precision, scale @ 0..) => {
            Type::Decimal { precision: *precision, scale: *scale }
        }
        Null | Utf8 | LargeUtf8 | Utf8View | Duration(_) | Interval(_) => Type::Text,
        Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => Type::Bytes,
        Date32 | Date64 => Type::Date,
        Time32(_) | Time64(_) => Type::Time,
        Timestamp(..) => Type::Timestamp,
        List(item) | LargeList(item) | FixedSizeList(item, _) => Type::List(Box::new(kind_of(item.data_type())?)),
        Struct(fields) if !fields.is_empty() => {
            let field = |field: &FieldRef| Some(Columns::field(field.name(), kind_of(field.data_type())?));
            Type::Struct(fields.iter().map(field).collect::<Option<_>>()?)
        }
        Map(entries, _) => match kind_of(entries.data_type())? {
            Type::Struct(pair) if pair.len() == 2 && pair[0].kind == Type::Text => {
                Type::Map(Box::new(pair[1].kind.clone()))
            }
            _ => return None,
        },
        Dictionary(_, value) => kind_of(value)?,
        _ => return None,
    })
}

/// The Avro schema of bodies with these columns. Every value may be null.
pub fn avro_schema(columns: &Columns) -> Value {
    avro_type(&Type::Struct(columns.fields.clone()), &mut 0)
}

fn avro_type(kind: &Type, records: &mut u32) -> Value {
    let logical = |plain: &str, logical: &str| json!({ "type": plain, "logicalType": logical });
    match kind {
        Type::Boolean => json!("boolean"),
        Type::Int => json!("int"),
        Type::Long => json!("long"),
        Type::Float => json!("float"),
        Type::Double => json!("double"),
        Type::Decimal { precision, scale } => {
            json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale })
        }
        Type::Text | Type::Json => json!("string"),
        Type::Bytes => json!("bytes"),
        Type::Date => logical("int", "date"),
        Type::Time => logical("long", "time-micros"),
        Type::Timestamp => logical("long", "timestamp-micros"),
        Type::List(item) => json!({ "type": "array", "items": ["null", avro_type(item, records)] }),
        Type::Map(value) => json!({ "type": "map", "values": ["null", avro_type(value, records)] }),
        Type::Struct(fields) => {
            let name = if *records == 0 { "Row".to_owned() } else { format!("Row{records}") };
            *records += 1;
            let field = |it: &schemas::Field| {
                let kind = avro_type(&it.kind, records);
                json!({ "name": it.name, "type": ["null", kind], "default": null })
            };
            json!({ "type": "record", "name": name, "fields": fields.iter().map(field).collect::<Vec<_>>() })
        }
    }
}

/// One batch, ready to give its rows as records.
pub struct Encoder {
    encoding: Encoding,
    /// Each field with the JSON that precedes its value.
    fields: Vec<(Vec<u8>, ArrayRef)>,
    key: Option<Vec<ArrayRef>>,
    system: [Option<ArrayRef>; SystemColumn::ALL.len()],
}

/// The parts of one record. The buffers serve row after row.
#[derive(Default)]
pub struct Parts {
    pub key: Vec<u8>,
    pub has_key: bool,
    pub value: Vec<u8>,
    pub has_value: bool,
    pub headers: Vec<u8>,
    pub header_count: i32,
    pub timestamp_ms: Option<i64>,
}

impl Encoder {
    /// `key` names the columns of the key. The batch's schema has passed [`output_columns`].
    pub fn new(batch: &RecordBatch, key: Option<&[usize]>, encoding: Encoding) -> Result<Encoder, Failure> {
        let columns = batch.columns().iter().map(plain).collect::<Result<Vec<_>, _>>()?;
        let key = key.map(|key| key.iter().map(|at| columns[*at].clone()).collect());
        let mut encoder = Encoder { encoding, fields: Vec::new(), key, system: Default::default() };
        for (field, column) in batch.schema_ref().fields().iter().zip(columns) {
            match SystemColumn::named(field.name()) {
                Some(system) => _ = encoder.system[system as usize].get_or_insert(column),
                None => {
                    let opening = if encoder.fields.is_empty() { '{' } else { ',' };
                    encoder.fields.push((format!("{opening}{}:", json!(field.name())).into_bytes(), column));
                }
            }
        }
        Ok(encoder)
    }

    fn system(&self, column: SystemColumn, row: usize) -> Option<&ArrayRef> {
        self.system[column as usize].as_ref().filter(|column| column.is_valid(row))
    }

    pub fn encode(&self, row: usize, parts: &mut Parts) {
        self.write_key(row, parts);
        self.write_value(row, parts);
        self.write_headers(row, parts);
        let time = self.system(SystemColumn::Timestamp, row).map(|it| it.as_primitive::<TimestampMicrosecondType>());
        parts.timestamp_ms = time.map(|time| time.value(row).div_euclid(1000));
    }

    /// One column gives its plain text, so that a lookup can compare it with `_key`. Several give a JSON array.
    fn write_key(&self, row: usize, Parts { key, has_key, .. }: &mut Parts) {
        key.clear();
        *has_key = true;
        match self.key.as_deref() {
            None => match self.system(SystemColumn::Key, row) {
                Some(column) => write_raw(key, column, row),
                None => *has_key = false,
            },
            // A compacted topic needs a key even for NULL, and no text may share that key.
            Some([column]) if column.is_null(row) => key.extend_from_slice(br"\N"),
            Some([column]) => {
                write_plain(key, column, row);
                if key.strip_suffix(b"N").is_some_and(|rest| !rest.is_empty() && rest.iter().all(|byte| *byte == b'\\'))
                {
                    key.insert(0, b'\\');
                }
            }
            Some(columns) => write_list(key, *b"[]", 0..columns.len(), |key, at| write_json(key, &columns[at], row)),
        }
    }

    fn write_value(&self, row: usize, Parts { value, has_value, .. }: &mut Parts) {
        value.clear();
        *has_value = true;
        match self.encoding {
            _ if self.fields.is_empty() => match self.system(SystemColumn::Value, row) {
                Some(column) => write_raw(value, column, row),
                None => *has_value = false,
            },
            Encoding::Json => {
                for (label, column) in &self.fields {
                    value.extend_from_slice(label);
                    write_json(value, column, row);
                }
                value.push(b'}');
            }
            Encoding::Avro { schema_id } => {
                value.push(0);
                value.extend_from_slice(&schema_id.to_be_bytes());
                self.fields.iter().for_each(|(_, column)| write_avro(value, column, row));
            }
        }
    }

    fn write_headers(&self, row: usize, parts: &mut Parts) {
        parts.headers.clear();
        parts.header_count = 0;
        let subject = self.system(SystemColumn::Subject, row).map(|column| {
            let mut subject = Vec::new();
            write_raw(&mut subject, column, row);
            subject
        });
        // Without the header, the key is the subject.
        if let Some(subject) = subject.as_ref().filter(|subject| !parts.has_key || **subject != parts.key) {
            write_header(&mut parts.headers, b"subject", Some(subject));
            parts.header_count += 1;
        }
        let Some(map) = self.system(SystemColumn::Headers, row).map(|column| column.as_map()) else { return };
        for at in span(map.value_offsets(), row) {
            let name = map.keys().as_string::<i32>().value(at);
            let is_stale = name == schemas::VALUE_HEADER && !self.fields.is_empty()
                || [fanout::HOPS_HEADER, fanout::HEADER].contains(&name.as_bytes());
            if !(is_stale || name == "subject" && self.system[SystemColumn::Subject as usize].is_some()) {
                let value =
                    map.values().is_valid(at).then(|| topics::bytes_of(map.values().as_string::<i32>().value(at)));
                write_header(&mut parts.headers, name.as_bytes(), value.as_deref());
                parts.header_count += 1;
            }
        }
    }
}

fn span(offsets: &[i32], row: usize) -> std::ops::Range<usize> {
    offsets[row] as usize..offsets[row + 1] as usize
}

/// Writes the bytes that a system column's text stands for.
fn write_raw(out: &mut Vec<u8>, column: &ArrayRef, row: usize) {
    match column.data_type() {
        DataType::Utf8 => out.extend_from_slice(&topics::bytes_of(column.as_string::<i32>().value(row))),
        _ => write_plain(out, column, row),
    }
}

/// Writes a value without JSON's quotes.
fn write_plain(out: &mut Vec<u8>, column: &ArrayRef, row: usize) {
    match column.data_type() {
        DataType::Utf8 => out.extend_from_slice(column.as_string::<i32>().value(row).as_bytes()),
        DataType::Binary => out.extend_from_slice(column.as_binary::<i32>().value(row)),
        _ => {
            write_json(out, column, row);
            if out.pop_if(|last| *last == b'"').is_some() {
                out.remove(0);
            }
        }
    }
}

fn write_list(out: &mut Vec<u8>, brackets: [u8; 2], items: std::ops::Range<usize>, item: impl Fn(&mut Vec<u8>, usize)) {
    out.push(brackets[0]);
    for at in items.clone() {
        if at > items.start {
            out.push(b',');
        }
        item(out, at);
    }
    out.push(brackets[1]);
}

fn write_serde(out: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("a vector takes every number and text");
}

/// JSON has no word for NaN and the infinities, so they become texts.
fn write_float(out: &mut Vec<u8>, value: impl serde::Serialize + Into<f64> + Copy) {
    if value.into().is_finite() { write_serde(out, &value) } else { write_serde(out, &value.into().to_string()) }
}

/// `column` has one of the types of [`arrow_type`].
pub fn write_json(out: &mut Vec<u8>, column: &ArrayRef, row: usize) {
    match column.data_type() {
        _ if column.is_null(row) => out.extend_from_slice(b"null"),
        DataType::Boolean => write_serde(out, &column.as_boolean().value(row)),
        DataType::Int32 => write_serde(out, &column.as_primitive::<Int32Type>().value(row)),
        DataType::Int64 => write_serde(out, &column.as_primitive::<Int64Type>().value(row)),
        DataType::Float32 => write_float(out, column.as_primitive::<Float32Type>().value(row)),
        DataType::Float64 => write_float(out, column.as_primitive::<Float64Type>().value(row)),
        DataType::Decimal128(_, scale) => {
            write_decimal(out, column.as_primitive::<Decimal128Type>().value(row), *scale)
        }
        DataType::Binary => {
            write_serde(out, &base64::engine::general_purpose::STANDARD.encode(column.as_binary::<i32>().value(row)));
        }
        DataType::Date32 => quoted(out, |out| write_date(out, column.as_primitive::<Date32Type>().value(row))),
        DataType::Time64(_) => {
            quoted(out, |out| write_time(out, column.as_primitive::<Time64MicrosecondType>().value(row)))
        }
        DataType::Timestamp(..) => quoted(out, |out| {
            let micros = column.as_primitive::<TimestampMicrosecondType>().value(row);
            write_date(out, micros.div_euclid(DAY_MICROS) as i32);
            out.push(b'T');
            write_time(out, micros.rem_euclid(DAY_MICROS));
            out.push(b'Z');
        }),
        DataType::List(_) => {
            let list = column.as_list::<i32>();
            write_list(out, *b"[]", span(list.value_offsets(), row), |out, at| write_json(out, list.values(), at));
        }
        DataType::Map(..) => write_list(out, *b"{}", span(column.as_map().value_offsets(), row), |out, at| {
            write_json(out, column.as_map().keys(), at);
            out.push(b':');
            write_json(out, column.as_map().values(), at);
        }),
        DataType::Struct(fields) => write_list(out, *b"{}", 0..fields.len(), |out, at| {
            write_serde(out, fields[at].name());
            out.push(b':');
            write_json(out, column.as_struct().column(at), row);
        }),
        _ => write_serde(out, column.as_string::<i32>().value(row)),
    }
}

fn quoted(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(b'"');
    write(out);
    out.push(b'"');
}

fn write_decimal(out: &mut Vec<u8>, unscaled: i128, scale: i8) {
    if unscaled < 0 {
        out.push(b'-');
    }
    let start = out.len();
    let scale = scale as usize;
    write_serde(out, &unscaled.unsigned_abs());
    while out.len() - start <= scale {
        out.insert(start, b'0');
    }
    if scale > 0 {
        out.insert(out.len() - scale, b'.');
    }
}

/// Formatting through `chrono` would take longer than the rest of a record.
fn write_digits(out: &mut Vec<u8>, value: u32, digits: u32) {
    out.extend((0..digits).rev().map(|place| b'0' + (value / 10u32.pow(place) % 10) as u8));
}

fn write_date(out: &mut Vec<u8>, days: i32) {
    use chrono::Datelike;
    match chrono::NaiveDate::from_epoch_days(days) {
        Some(date) if (0..=9999).contains(&date.year()) => {
            write_digits(out, date.year() as u32, 4);
            for part in [date.month(), date.day()] {
                out.push(b'-');
                write_digits(out, part, 2);
            }
        }
        Some(date) => _ = write!(out, "{date}"),
        None => _ = write!(out, "day {days}"),
    }
}

fn write_time(out: &mut Vec<u8>, micros: i64) {
    let seconds = (micros / 1_000_000) as u32;
    let fraction = (micros % 1_000_000) as u32;
    write_digits(out, seconds / 3600, 2);
    for part in [seconds / 60 % 60, seconds % 60] {
        out.push(b':');
        write_digits(out, part, 2);
    }
    if fraction > 0 {
        out.push(b'.');
        if fraction.is_multiple_of(1000) {
            write_digits(out, fraction / 1000, 3)
        } else {
            write_digits(out, fraction, 6)
        }
    }
}

/// Writes the union of null and the column's type. Source: Avro 1.12, "Binary Encoding".
fn write_avro(out: &mut Vec<u8>, column: &ArrayRef, row: usize) {
    fn sized(out: &mut Vec<u8>, bytes: &[u8]) {
        varint::write_i64(out, bytes.len() as i64);
        out.extend_from_slice(bytes);
    }
    fn block(out: &mut Vec<u8>, items: std::ops::Range<usize>, item: impl Fn(&mut Vec<u8>, usize)) {
        if !items.is_empty() {
            varint::write_i64(out, items.len() as i64);
            items.for_each(|at| item(out, at));
        }
        out.push(0);
    }
    varint::write_i64(out, column.is_valid(row).into());
    match column.data_type() {
        _ if column.is_null(row) => {}
        DataType::Boolean => out.push(column.as_boolean().value(row).into()),
        DataType::Int32 => varint::write_i64(out, column.as_primitive::<Int32Type>().value(row).into()),
        DataType::Date32 => varint::write_i64(out, column.as_primitive::<Date32Type>().value(row).into()),
        DataType::Int64 => varint::write_i64(out, column.as_primitive::<Int64Type>().value(row)),
        DataType::Time64(_) => varint::write_i64(out, column.as_primitive::<Time64MicrosecondType>().value(row)),
        DataType::Timestamp(..) => varint::write_i64(out, column.as_primitive::<TimestampMicrosecondType>().value(row)),
        DataType::Float32 => out.extend(column.as_primitive::<Float32Type>().value(row).to_le_bytes()),
        DataType::Float64 => out.extend(column.as_primitive::<Float64Type>().value(row).to_le_bytes()),
        DataType::Decimal128(..) => {
            let unscaled = column.as_primitive::<Decimal128Type>().value(row);
            let sign_bits = if unscaled < 0 { unscaled.leading_ones() } else { unscaled.leading_zeros() };
            sized(out, &unscaled.to_be_bytes()[(sign_bits as usize - 1) / 8..]);
        }
        DataType::Binary => sized(out, column.as_binary::<i32>().value(row)),
        DataType::List(_) => {
            let list = column.as_list::<i32>();
            block(out, span(list.value_offsets(), row), |out, at| write_avro(out, list.values(), at));
        }
        DataType::Map(..) => block(out, span(column.as_map().value_offsets(), row), |out, at| {
            sized(out, column.as_map().keys().as_string::<i32>().value(at).as_bytes());
            write_avro(out, column.as_map().values(), at);
        }),
        DataType::Struct(_) => column.as_struct().columns().iter().for_each(|inner| write_avro(out, inner, row)),
        _ => sized(out, column.as_string::<i32>().value(row).as_bytes()),
    }
}
