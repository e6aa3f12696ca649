// SPDX-License-Identifier: Apache-2.0
//! Values as JSON, for the broker's socket and for nested columns of PostgreSQL's protocol.
//!
//! Owns: the values that JSON has no exact form for. Must not know: protocols.
//! Invariant: no value loses a digit or turns into null. Decimals, bytes, NaN and infinities become texts.

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float32Type, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use std::io::Write;
use std::sync::{Arc, LazyLock};

static OPTIONS: LazyLock<EncoderOptions> =
    LazyLock::new(|| EncoderOptions::default().with_explicit_nulls(true).with_encoder_factory(Arc::new(Exact)));

/// An encoder wants a field, and ignores its content.
static FIELD: LazyLock<FieldRef> = LazyLock::new(|| Arc::new(Field::new("", DataType::Null, true)));

pub struct Column<'a>(NullableEncoder<'a>);

impl<'a> Column<'a> {
    pub fn new(array: &'a dyn Array) -> Result<Column<'a>, ArrowError> {
        make_encoder(&FIELD, array, &OPTIONS).map(Column)
    }

    pub fn is_null(&self, row: usize) -> bool {
        self.0.is_null(row)
    }

    pub fn put(&mut self, row: usize, out: &mut Vec<u8>) {
        if self.is_null(row) { out.extend(b"null") } else { self.0.encode(row, out) }
    }
}

#[derive(Debug)]
struct Exact;

/// Writes Arrow's own text of a value.
struct Formatted<'a> {
    array: &'a dyn Array,
    formatter: ArrayFormatter<'a>,
}

impl EncoderFactory for Exact {
    fn make_default_encoder<'a>(
        &self,
        _: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        use super::types::{Scalar, Type};
        let Type { scalar, is_array } = Type::of(array.data_type());
        if is_array
            || !matches!(scalar, Scalar::Real | Scalar::Double | Scalar::Numeric | Scalar::Bytes | Scalar::Interval)
        {
            return Ok(None);
        }
        let formatter = ArrayFormatter::try_new(array, &FormatOptions::new())?;
        Ok(Some(NullableEncoder::new(Box::new(Formatted { array, formatter }), array.logical_nulls())))
    }
}

impl Encoder for Formatted<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let value = self.formatter.value(row);
        let written = match self.array.data_type() {
            DataType::Float32 if self.array.as_primitive::<Float32Type>().value(row).is_finite() => {
                write!(out, "{value}")
            }
            DataType::Float64 if self.array.as_primitive::<Float64Type>().value(row).is_finite() => {
                write!(out, "{value}")
            }
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => {
                write!(out, "\"\\\\x{value}\"")
            }
            _ => write!(out, "\"{value}\""),
        };
        written.expect("the formatter writes its errors as text");
    }
}
