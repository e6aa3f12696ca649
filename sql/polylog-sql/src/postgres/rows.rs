// SPDX-License-Identifier: Apache-2.0
//! Arrow's values as PostgreSQL's rows, in text and in binary.
//!
//! Owns: the bytes of each type. Must not know: the order of messages.
//! Invariant: a value that does not fit its announced type fails the query, and never turns into null.

use super::copy::CopyOut;
use super::numeric;
use super::portal::{Output, client_gone};
use crate::link::size;
use crate::session::errors::failure_of_arrow;
use crate::session::json;
use crate::session::types::{Scalar, Type};
use crate::wire::{Fields, ROW_BYTES_MAX, put_message, put_text, violation};
use bytes::BufMut;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type, IntervalMonthDayNanoType,
    IntervalUnit, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use dialect::time_text;
use sql_api::query::Failure;
use std::sync::Arc;

pub const DAY_MICROS: i64 = 86_400_000_000;

/// PostgreSQL counts from the year 2000, and Arrow from 1970.
pub const EPOCH_DAYS: i64 = 10_957;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    Binary,
}

pub struct Column {
    pub name: String,
    kind: Type,
    format: Format,
}

impl Format {
    pub fn read(fields: &mut Fields) -> Result<Format, Failure> {
        match fields.u16()? {
            0 => Ok(Format::Text),
            1 => Ok(Format::Binary),
            other => Err(violation(format!("There is no format {other}."))),
        }
    }

    /// A client names no format, one for all values, or one for each value.
    pub fn of(formats: &[Format], position: usize) -> Result<Format, Failure> {
        match formats {
            [] => Ok(Format::Text),
            [only] => Ok(*only),
            _ => formats.get(position).copied().ok_or_else(|| violation("The message names too few formats.")),
        }
    }
}

pub fn with_formats(columns: Vec<(String, Type)>, formats: &[Format]) -> Result<Vec<Column>, Failure> {
    if columns.len() > i16::MAX as usize {
        return Err(Failure::new("54011", format!("A result has at most {} columns.", i16::MAX)));
    }
    let columns = columns.into_iter().enumerate();
    columns.map(|(position, (name, kind))| Ok(Column { name, kind, format: Format::of(formats, position)? })).collect()
}

/// Writes `RowDescription`, or `NoData` for a statement without rows.
pub fn put_description(out: &mut Vec<u8>, columns: Option<&[Column]>) {
    let Some(columns) = columns else { return put_message(out, b'n', |_| {}) };
    put_message(out, b'T', |body| {
        body.put_u16(columns.len() as u16);
        for column in columns {
            put_text(body, &column.name);
            // The column belongs to no table.
            body.put_bytes(0, 6);
            body.put_u32(column.kind.oid());
            body.put_i16(column.kind.size_bytes());
            body.put_i32(-1);
            body.put_u16(u16::from(column.format == Format::Binary));
        }
    });
}

pub fn send(
    batch: &RecordBatch,
    columns: &[Column],
    copy: &mut Option<CopyOut>,
    output: &mut Output,
) -> Result<(), Failure> {
    let prepare = |(array, column): (&ArrayRef, &Column)| {
        let array = normalize(array, column.kind).map_err(|error| failure_of_arrow(&error))?;
        // After the cast, only a date can lack a text.
        if column.format == Format::Text { dialect::to_texts(&array).map_err(|_| out_of_range()) } else { Ok(array) }
    };
    let arrays: Vec<ArrayRef> = batch.columns().iter().zip(columns).map(prepare).collect::<Result<_, _>>()?;
    for row in 0..batch.num_rows() {
        let start = output.bytes.len();
        let mut outcome = Ok(());
        put_message(&mut output.bytes, b'D', |body| {
            body.put_u16(columns.len() as u16);
            outcome = arrays.iter().zip(columns).try_for_each(|(array, column)| {
                put_field(body, array, row, column.kind, column.format)?;
                if body.len() - start > ROW_BYTES_MAX {
                    return Err(Failure::new("54000", format!("A row is larger than {}.", size(ROW_BYTES_MAX as u64))));
                }
                Ok(())
            });
        });
        outcome.inspect_err(|_| output.bytes.truncate(start))?;
        if let Some(copy) = copy {
            copy.convert_row(&mut output.bytes, start)?;
        }
        output.flush_if_full().map_err(client_gone)?;
    }
    Ok(())
}

/// Such as `2026-01-31 12:00:00.25`.
pub fn timestamp_text(micros: i64) -> Result<String, Failure> {
    Ok(format!("{} {}", date_text(micros.div_euclid(DAY_MICROS))?, time_text(micros.rem_euclid(DAY_MICROS) as u64)))
}

pub fn date_text(days: i64) -> Result<String, Failure> {
    dialect::date_text(days).map_err(|_| out_of_range())
}

pub fn out_of_range() -> Failure {
    Failure::new("22008", "A date or time is out of range.")
}

/// Casts to the one Arrow type from which this file writes `kind`.
fn normalize(array: &ArrayRef, kind: Type) -> Result<ArrayRef, ArrowError> {
    let scalar = match kind.scalar {
        Scalar::Numeric if array.data_type().is_decimal() => return Ok(dialect::to_texts(array)?),
        Scalar::Interval if !kind.is_array => return Ok(dialect::to_intervals(array)?),
        Scalar::Boolean => DataType::Boolean,
        Scalar::SmallInt => DataType::Int16,
        Scalar::Integer => DataType::Int32,
        Scalar::BigInt => DataType::Int64,
        Scalar::Real => DataType::Float32,
        Scalar::Double => DataType::Float64,
        Scalar::Numeric | Scalar::Text => DataType::Utf8,
        Scalar::Bytes => DataType::Binary,
        Scalar::Date => DataType::Date32,
        Scalar::Time => DataType::Time64(TimeUnit::Microsecond),
        Scalar::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        Scalar::TimestampTz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        Scalar::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
        Scalar::Json => {
            let mut column = json::Column::new(array.as_ref())?;
            let texts = (0..array.len()).map(|row| {
                let mut text = Vec::new();
                column.put(row, &mut text);
                (!column.is_null(row)).then(|| String::from_utf8_lossy(&text).into_owned())
            });
            return Ok(Arc::new(texts.collect::<StringArray>()));
        }
    };
    let target = if kind.is_array { DataType::new_list(scalar, true) } else { scalar };
    cast_with_options(array, &target, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Writes a length and a value.
fn put_field(out: &mut Vec<u8>, array: &ArrayRef, row: usize, kind: Type, format: Format) -> Result<(), Failure> {
    let start = out.len();
    out.put_i32(-1);
    if array.is_null(row) {
        return Ok(());
    }
    match (kind.is_array, format) {
        (_, Format::Text) => out.put_slice(array.as_string::<i32>().value(row).as_bytes()),
        (false, Format::Binary) => put_as_binary(out, array, row, kind.scalar)?,
        (true, Format::Binary) => put_binary_array(out, &array.as_list::<i32>().value(row), kind.scalar)?,
    }
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

pub fn hex(bytes: &[u8]) -> impl Iterator<Item = u8> {
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]).map(|half| b"0123456789abcdef"[usize::from(half)])
}

fn put_as_binary(out: &mut Vec<u8>, array: &ArrayRef, row: usize, scalar: Scalar) -> Result<(), Failure> {
    match scalar {
        Scalar::Boolean => out.put_u8(array.as_boolean().value(row).into()),
        Scalar::SmallInt => out.put_i16(array.as_primitive::<Int16Type>().value(row)),
        Scalar::Integer => out.put_i32(array.as_primitive::<Int32Type>().value(row)),
        Scalar::BigInt => out.put_i64(array.as_primitive::<Int64Type>().value(row)),
        Scalar::Real => out.put_f32(array.as_primitive::<Float32Type>().value(row)),
        Scalar::Double => out.put_f64(array.as_primitive::<Float64Type>().value(row)),
        Scalar::Numeric => numeric::put(out, array.as_string::<i32>().value(row)),
        Scalar::Text | Scalar::Json => out.put_slice(array.as_string::<i32>().value(row).as_bytes()),
        Scalar::Bytes => out.put_slice(array.as_binary::<i32>().value(row)),
        Scalar::Date => {
            let days = array.as_primitive::<Date32Type>().value(row);
            out.put_i32(days.checked_sub(EPOCH_DAYS as i32).ok_or_else(out_of_range)?);
        }
        Scalar::Time => out.put_i64(array.as_primitive::<Time64MicrosecondType>().value(row)),
        Scalar::Timestamp | Scalar::TimestampTz => {
            let micros = array.as_primitive::<TimestampMicrosecondType>().value(row);
            out.put_i64(micros.checked_sub(EPOCH_DAYS * DAY_MICROS).ok_or_else(out_of_range)?);
        }
        Scalar::Interval => {
            let interval = array.as_primitive::<IntervalMonthDayNanoType>().value(row);
            out.put_i64(interval.nanoseconds / 1000);
            out.put_i32(interval.days);
            out.put_i32(interval.months);
        }
    }
    Ok(())
}

fn put_binary_array(out: &mut Vec<u8>, items: &ArrayRef, scalar: Scalar) -> Result<(), Failure> {
    let dimensions = u32::from(!items.is_empty());
    out.put_u32(dimensions);
    out.put_u32(u32::from(items.null_count() > 0));
    out.put_u32(scalar.entry().oid);
    if dimensions > 0 {
        out.put_u32(items.len() as u32);
        // The first index.
        out.put_u32(1);
    }
    (0..items.len()).try_for_each(|item| put_field(out, items, item, Type { scalar, is_array: false }, Format::Binary))
}
