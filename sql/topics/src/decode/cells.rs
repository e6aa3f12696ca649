// SPDX-License-Identifier: Apache-2.0
//! The values of one column without nesting, and the conversions that a value may undergo to enter that column.
//!
//! Invariant: no conversion changes a value's meaning. `2.0` and `"2"` fit an integer, and `2.7` does not.
//! A conversion that guesses a unit or loses digits leaves a remark.

use super::remarks::{Remark, Remarks};
use crate::columns::{arrow_type, text_of};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use datafusion::arrow::array::{ArrayRef, BinaryArray, BooleanArray, PrimitiveArray, StringArray};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::compute::kernels::cast_utils::{self, Parser};
use datafusion::arrow::datatypes::*;
use schemas::{Scalar, Type};
use std::io::Write;
use std::mem::take;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) const DAY_MICROS: i64 = 86_400_000_000;
/// The years 1 to 9999, which every client can show.
pub(super) const TIMES_MICROS: RangeInclusive<i64> = -62_135_596_800_000_000..=253_402_300_799_999_999;

pub(super) enum Cells {
    Booleans(Vec<bool>),
    Ints(Vec<i32>),
    Longs(Vec<i64>),
    Floats(Vec<f32>),
    Doubles(Vec<f64>),
    Decimals(Vec<i128>),
    /// The start of each value and the end of the last, and all bytes.
    Bytes(Vec<i32>, Vec<u8>),
}

impl Cells {
    /// Nested types become JSON.
    pub fn new(kind: &Type) -> Cells {
        match kind {
            Type::Boolean => Cells::Booleans(Vec::new()),
            Type::Int | Type::Date => Cells::Ints(Vec::new()),
            Type::Long | Type::Time | Type::Timestamp => Cells::Longs(Vec::new()),
            Type::Float => Cells::Floats(Vec::new()),
            Type::Double => Cells::Doubles(Vec::new()),
            Type::Decimal { .. } => Cells::Decimals(Vec::new()),
            Type::Text | Type::Bytes | Type::Json | Type::List(_) | Type::Map(_) | Type::Struct(_) => {
                Cells::Bytes(vec![0], Vec::new())
            }
        }
    }

    /// Appends a value, or nothing if the value does not fit.
    #[inline]
    pub fn push(&mut self, kind: &Type, value: Scalar<'_>, remarks: &mut Remarks) -> Option<()> {
        match (self, kind) {
            (Cells::Booleans(cells), _) => cells.push(boolean(value)?),
            (Cells::Ints(cells), Type::Date) => cells.push(date(value, remarks)?),
            (Cells::Ints(cells), _) => cells.push(integer(value)?.try_into().ok()?),
            (Cells::Longs(cells), Type::Timestamp) => cells.push(timestamp(value, remarks)?),
            (Cells::Longs(cells), Type::Time) => cells.push(time(value, remarks)?),
            (Cells::Longs(cells), _) => cells.push(integer(value)?),
            (Cells::Floats(cells), _) => {
                let wide = rounded_float(value, f32::MANTISSA_DIGITS, remarks)?;
                cells.push(Some(wide as f32).filter(|narrow| narrow.is_finite() == wide.is_finite())?);
            }
            (Cells::Doubles(cells), _) => cells.push(rounded_float(value, f64::MANTISSA_DIGITS, remarks)?),
            (Cells::Decimals(cells), Type::Decimal { precision, scale }) => {
                cells.push(decimal(value, *precision, *scale, remarks)?)
            }
            (Cells::Decimals(_), _) => return None,
            (Cells::Bytes(ends, bytes), _) => {
                match (kind, value) {
                    (Type::Text, Scalar::Text(text)) => bytes.extend_from_slice(text.as_bytes()),
                    (Type::Text, Scalar::Bytes(value)) => bytes.extend_from_slice(text_of(value).as_bytes()),
                    (Type::Text, value) => write_plain(bytes, value),
                    (Type::Bytes, Scalar::Bytes(value)) => bytes.extend_from_slice(value),
                    (Type::Bytes, Scalar::Text(text)) => bytes.extend(STANDARD.decode(text).ok()?),
                    (Type::Bytes, _) => return None,
                    (_, value) => write_json(bytes, value),
                }
                ends.push(bytes.len() as i32);
            }
        }
        Some(())
    }

    /// Appends the stand-in for a NULL.
    pub fn push_blank(&mut self) {
        match self {
            Cells::Booleans(cells) => cells.push(false),
            Cells::Ints(cells) => cells.push(0),
            Cells::Longs(cells) => cells.push(0),
            Cells::Floats(cells) => cells.push(0.0),
            Cells::Doubles(cells) => cells.push(0.0),
            Cells::Decimals(cells) => cells.push(0),
            Cells::Bytes(ends, bytes) => ends.push(bytes.len() as i32),
        }
    }

    pub fn last_two_differ(&self) -> bool {
        fn differ<T: PartialEq>(cells: &[T]) -> bool {
            matches!(cells, [.., first, second] if first != second)
        }
        match self {
            Cells::Booleans(cells) => differ(cells),
            Cells::Ints(cells) => differ(cells),
            Cells::Longs(cells) => differ(cells),
            Cells::Floats(cells) => differ(cells),
            Cells::Doubles(cells) => differ(cells),
            Cells::Decimals(cells) => differ(cells),
            Cells::Bytes(ends, bytes) => ends
                .last_chunk()
                .is_some_and(|&[first, second, _]| bytes[first as usize..second as usize] != bytes[second as usize..]),
        }
    }

    /// True if the values from `start` on are integers that equal these bytes.
    pub fn spells(&self, start: usize, text: &str) -> bool {
        match self {
            Cells::Ints(cells) => cells[start..].iter().copied().eq(text.bytes().map(i32::from)),
            Cells::Longs(cells) => cells[start..].iter().copied().eq(text.bytes().map(i64::from)),
            _ => false,
        }
    }

    pub fn truncate(&mut self, count: usize) {
        match self {
            Cells::Booleans(cells) => cells.truncate(count),
            Cells::Ints(cells) => cells.truncate(count),
            Cells::Longs(cells) => cells.truncate(count),
            Cells::Floats(cells) => cells.truncate(count),
            Cells::Doubles(cells) => cells.truncate(count),
            Cells::Decimals(cells) => cells.truncate(count),
            Cells::Bytes(ends, bytes) => {
                ends.truncate(count + 1);
                bytes.truncate(ends[count] as usize);
            }
        }
    }

    pub fn finish(&mut self, kind: &Type, nulls: Option<NullBuffer>) -> ArrayRef {
        fn array<T: ArrowPrimitiveType>(
            cells: &mut Vec<T::Native>,
            kind: &Type,
            nulls: Option<NullBuffer>,
        ) -> ArrayRef {
            let cells = std::mem::replace(cells, Vec::with_capacity(cells.len()));
            Arc::new(PrimitiveArray::<T>::new(cells.into(), nulls).with_data_type(arrow_type(kind)))
        }
        match (self, kind) {
            (Cells::Booleans(cells), _) => Arc::new(BooleanArray::new(take(cells).into(), nulls)),
            (Cells::Ints(cells), Type::Date) => array::<Date32Type>(cells, kind, nulls),
            (Cells::Ints(cells), _) => array::<Int32Type>(cells, kind, nulls),
            (Cells::Longs(cells), Type::Timestamp) => array::<TimestampMicrosecondType>(cells, kind, nulls),
            (Cells::Longs(cells), Type::Time) => array::<Time64MicrosecondType>(cells, kind, nulls),
            (Cells::Longs(cells), _) => array::<Int64Type>(cells, kind, nulls),
            (Cells::Floats(cells), _) => array::<Float32Type>(cells, kind, nulls),
            (Cells::Doubles(cells), _) => array::<Float64Type>(cells, kind, nulls),
            (Cells::Decimals(cells), _) => array::<Decimal128Type>(cells, kind, nulls),
            (Cells::Bytes(ends, bytes), _) => {
                let ends = OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
                let bytes = take(bytes).into();
                match kind {
                    Type::Bytes => Arc::new(BinaryArray::new(ends, bytes, nulls)),
                    _ => Arc::new(StringArray::new(ends, bytes, nulls)),
                }
            }
        }
    }
}

fn boolean(value: Scalar<'_>) -> Option<bool> {
    match value {
        Scalar::Boolean(value) => Some(value),
        Scalar::Text(text) => text.parse().ok(),
        _ => None,
    }
}

#[inline]
fn integer(value: Scalar<'_>) -> Option<i64> {
    match value {
        Scalar::Long(value) => Some(value),
        Scalar::Unsigned(value) => value.try_into().ok(),
        Scalar::Text(text) => text.parse().ok(),
        Scalar::Decimal { unscaled, scale: scale @ 0.. } => {
            let one = 10i128.checked_pow(scale as u32)?;
            (unscaled / one).try_into().ok().filter(|_| unscaled % one == 0)
        }
        // Beyond 2^53, a float no longer names one integer.
        _ => float(value).filter(|value| value.fract() == 0.0 && value.abs() <= 9.007e15).map(|value| value as i64),
    }
}

fn float(value: Scalar<'_>) -> Option<f64> {
    match value {
        Scalar::Double(value) => Some(value),
        Scalar::Float(value) => Some(value.into()),
        Scalar::Long(value) => Some(value as f64),
        Scalar::Unsigned(value) => Some(value as f64),
        Scalar::Decimal { unscaled, scale } => Some(unscaled as f64 / 10f64.powi(scale.into())),
        Scalar::Text(text) => text.parse().ok(),
        _ => None,
    }
}

/// A fraction is approximate in any float, but an integer, which may be an id, should stay exact.
#[inline]
fn rounded_float(value: Scalar<'_>, mantissa_bits: u32, remarks: &mut Remarks) -> Option<f64> {
    let whole = match value {
        Scalar::Long(value) => value.unsigned_abs(),
        Scalar::Unsigned(value) => value,
        _ => 0,
    };
    if whole.leading_zeros() + whole.trailing_zeros() + mantissa_bits < u64::BITS {
        remarks.add(Remark::Rounded);
    }
    float(value)
}

/// Rounds to the column's scale, as a cast does.
fn decimal(value: Scalar<'_>, precision: u8, scale: i8, remarks: &mut Remarks) -> Option<i128> {
    if let Scalar::Decimal { unscaled, scale: own } = value
        && own == scale
    {
        return Decimal128Type::is_valid_decimal_precision(unscaled, precision).then_some(unscaled);
    }
    let mut text = Vec::new();
    write_plain(&mut text, value);
    let mut text = String::from_utf8(text).ok()?;
    if text.contains(['e', 'E']) {
        text = text.parse::<f64>().ok()?.to_string();
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let scale = usize::try_from(scale).ok()?;
    if !fraction.bytes().all(|digit| digit.is_ascii_digit()) || !text.bytes().any(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let cut: i128 = format!("{whole}{:0<scale$}", &fraction[..scale.min(fraction.len())]).parse().ok()?;
    if fraction.bytes().skip(scale).any(|digit| digit != b'0') {
        remarks.add(Remark::Rounded);
    }
    let rounds_away = fraction.as_bytes().get(scale).is_some_and(|digit| *digit >= b'5');
    let unscaled = cut.checked_add(i128::from(rounds_away) * if whole.starts_with('-') { -1 } else { 1 })?;
    Decimal128Type::is_valid_decimal_precision(unscaled, precision).then_some(unscaled)
}

fn date(value: Scalar<'_>, remarks: &mut Remarks) -> Option<i32> {
    let micros = match value {
        Scalar::Date(days) => i64::from(days).checked_mul(DAY_MICROS)?,
        Scalar::Text(text) if text.len() > "2026-01-15".len() => timestamp_of(text)?,
        Scalar::Text(text) => i64::from(Date32Type::parse(text)?).checked_mul(DAY_MICROS)?,
        Scalar::TimestampMicros(micros) => micros,
        _ => integer(value)?.checked_mul(DAY_MICROS)?,
    };
    if micros % DAY_MICROS != 0 {
        remarks.add(Remark::Rounded);
    }
    TIMES_MICROS.contains(&micros).then_some(micros.div_euclid(DAY_MICROS) as i32)
}

fn time(value: Scalar<'_>, remarks: &mut Remarks) -> Option<i64> {
    let micros = match value {
        Scalar::TimeMicros(micros) => micros,
        Scalar::Text(text) => match cast_utils::string_to_time_nanoseconds(text) {
            Ok(nanos) => whole_micros(nanos, remarks),
            Err(_) => text.parse().ok()?,
        },
        _ => return None,
    };
    (0..DAY_MICROS).contains(&micros).then_some(micros)
}

fn timestamp(value: Scalar<'_>, remarks: &mut Remarks) -> Option<i64> {
    let micros = match value {
        Scalar::TimestampMicros(micros) => micros,
        Scalar::Date(days) => i64::from(days).checked_mul(DAY_MICROS)?,
        Scalar::Text(text) => match cast_utils::string_to_datetime(&chrono::Utc, text) {
            Ok(time) => time.timestamp() * 1_000_000 + whole_micros(time.timestamp_subsec_nanos().into(), remarks),
            Err(_) => micros_of_number(value, remarks)?,
        },
        _ => micros_of_number(value, remarks)?,
    };
    TIMES_MICROS.contains(&micros).then_some(micros)
}

/// A number counts seconds, milliseconds, microseconds or nanoseconds: the first unit that gives a year before 5138.
#[inline]
fn micros_of_number(value: Scalar<'_>, remarks: &mut Remarks) -> Option<i64> {
    let micros = match value {
        Scalar::Double(seconds) if seconds.abs() < 1e11 => (seconds * 1e6).round() as i64,
        Scalar::Double(millis) if millis.abs() < 1e14 => (millis * 1e3).round() as i64,
        _ => match integer(value)? {
            seconds if seconds.unsigned_abs() < 10u64.pow(11) => seconds * 1_000_000,
            millis if millis.unsigned_abs() < 10u64.pow(14) => millis * 1000,
            micros if micros.unsigned_abs() < 10u64.pow(17) => micros,
            nanos => whole_micros(nanos, remarks),
        },
    };
    remarks.add(Remark::GuessedUnit);
    Some(micros)
}

pub(super) fn whole_micros(nanos: i64, remarks: &mut Remarks) -> i64 {
    if nanos % 1000 != 0 {
        remarks.add(Remark::Rounded);
    }
    nanos.div_euclid(1000)
}

/// Reads RFC 3339 as microseconds, also with a space for the `T`. A time without a zone is UTC.
pub fn timestamp_of(text: &str) -> Option<i64> {
    cast_utils::string_to_datetime(&chrono::Utc, text).ok().map(|time| time.timestamp_micros())
}

/// Kafka's -1 means that a record has no time.
pub fn micros_of_millis(millis: i64) -> Option<i64> {
    millis.checked_mul(1000).filter(|micros| millis != -1 && TIMES_MICROS.contains(micros))
}

/// Writes a value as people read it, without quotes.
fn write_plain(out: &mut Vec<u8>, value: Scalar<'_>) {
    let time = |micros| chrono::DateTime::from_timestamp_micros(micros).unwrap_or_default();
    let _infallible = match value {
        Scalar::Null => write!(out, "null"),
        Scalar::Boolean(value) => write!(out, "{value}"),
        Scalar::Long(value) => write!(out, "{value}"),
        Scalar::Unsigned(value) => write!(out, "{value}"),
        Scalar::Float(value) => write!(out, "{value:?}"),
        Scalar::Double(value) => write!(out, "{value:?}"),
        Scalar::Decimal { unscaled, scale } => write!(out, "{}", Decimal128Type::format_decimal(unscaled, 39, scale)),
        Scalar::Text(text) => write!(out, "{text}"),
        Scalar::Bytes(bytes) => write!(out, "{}", STANDARD.encode(bytes)),
        Scalar::Date(days) => write!(out, "{}", time(i64::from(days).saturating_mul(DAY_MICROS)).date_naive()),
        Scalar::TimeMicros(micros) => write!(out, "{}", time(micros).time()),
        Scalar::TimestampMicros(micros) => write!(out, "{:?}", time(micros)),
    };
}

pub(super) fn write_json(out: &mut Vec<u8>, value: Scalar<'_>) {
    let is_quoted = match value {
        Scalar::Text(text) => return serde_json::to_writer(out, text).unwrap_or_default(),
        Scalar::Float(_) | Scalar::Double(_) => !float(value).is_some_and(f64::is_finite),
        Scalar::Bytes(_) | Scalar::Date(_) | Scalar::TimeMicros(_) | Scalar::TimestampMicros(_) => true,
        Scalar::Null | Scalar::Boolean(_) | Scalar::Long(_) | Scalar::Unsigned(_) | Scalar::Decimal { .. } => false,
    };
    let quote: &[u8] = if is_quoted { b"\"" } else { b"" };
    out.extend_from_slice(quote);
    write_plain(out, value);
    out.extend_from_slice(quote);
}
