// SPDX-License-Identifier: Apache-2.0
//! Values as PostgreSQL's texts, for clients and for casts.

use crate::casts::{NUMERIC, TIME};
use crate::intervals::to_intervals;
use crate::times::{DAY_US, civil};
use chrono::Datelike;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Float32Type, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use datafusion::common::Result;
use std::fmt::{Display, LowerExp};
use std::sync::Arc;

/// Returns a column of `Utf8`.
pub fn to_texts(column: &ArrayRef) -> Result<ArrayRef> {
    use DataType::*;
    let cast = |kind| cast_with_options(column, &kind, &CastOptions { safe: false, ..CastOptions::default() });
    match column.data_type() {
        Boolean => each(column.as_boolean(), |value| Ok(if value { "t" } else { "f" })),
        Float32 => each(column.as_primitive::<Float32Type>(), |value| Ok(float_text(value, 1e6))),
        Float64 => each(column.as_primitive::<Float64Type>(), |value| Ok(float_text(value, 1e15))),
        // Nobody has asked for this scale.
        kind if *kind == NUMERIC => each(cast(Utf8)?.as_string::<i32>(), |text| Ok(without_zeros(text))),
        Date32 => each(column.as_primitive::<Date32Type>(), |days| date_text(days.into())),
        Time32(_) | Time64(_) => {
            each(cast(TIME)?.as_primitive::<Time64MicrosecondType>(), |time_us| Ok(time_text(time_us.unsigned_abs())))
        }
        Timestamp(_, zone) => {
            let offset = if zone.is_some() { "+00" } else { "" };
            let times = cast(Timestamp(TimeUnit::Microsecond, zone.clone()))?;
            each(times.as_primitive::<TimestampMicrosecondType>(), |time_us| {
                let date = date_text(time_us.div_euclid(DAY_US))?;
                Ok(format!("{date} {}{offset}", time_text(time_us.rem_euclid(DAY_US) as u64)))
            })
        }
        Interval(_) | Duration(_) => {
            each(to_intervals(column)?.as_primitive::<IntervalMonthDayNanoType>(), |value| Ok(interval_text(value)))
        }
        Binary | LargeBinary | BinaryView => each(cast(Binary)?.as_binary::<i32>(), |bytes| {
            let halves = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
            Ok("\\x".chars().chain(halves.filter_map(|half| char::from_digit(half.into(), 16))).collect::<String>())
        }),
        List(_) => each(column.as_list::<i32>().iter(), |items| array_text(&items)),
        _ => Ok(cast(Utf8)?),
    }
}

/// `days` count from 1970.
pub fn date_text(days: i64) -> Result<String> {
    let date = civil(days.saturating_mul(DAY_US))?;
    Ok(format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day()))
}

pub fn time_text(time_us: u64) -> String {
    let seconds = time_us / 1_000_000;
    let fraction = format!(".{:06}", time_us % 1_000_000);
    format!("{:02}:{:02}:{:02}{}", seconds / 3600, seconds / 60 % 60, seconds % 60, without_zeros(&fraction))
}

fn without_zeros(fraction: &str) -> &str {
    fraction.trim_end_matches('0').trim_end_matches('.')
}

fn each<V, T: AsRef<str>>(
    values: impl IntoIterator<Item = Option<V>>,
    text: impl Fn(V) -> Result<T>,
) -> Result<ArrayRef> {
    Ok(Arc::new(values.into_iter().map(|value| value.map(&text).transpose()).collect::<Result<StringArray>>()?))
}

/// The shortest text that reads back as the same number.
fn float_text(value: impl Display + LowerExp + Copy + Into<f64>, plain_max: f64) -> String {
    let size = value.into().abs();
    if size == 0.0 || (1e-4..plain_max).contains(&size) {
        return value.to_string();
    }
    let text = format!("{value:e}");
    match text.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) => format!("{digits}e{exponent:+03}"),
        None => text.replace("inf", "Infinity"),
    }
}

/// Such as `1 year 2 mons -3 days +04:05:06`.
fn interval_text(interval: IntervalMonthDayNano) -> String {
    let mut parts = Vec::new();
    let mut plus = "";
    for (count, unit) in [(interval.months / 12, "year"), (interval.months % 12, "mon"), (interval.days, "day")] {
        if count != 0 {
            let sign = if count < 0 { "" } else { plus };
            parts.push(format!("{sign}{count} {unit}{}", if count == 1 { "" } else { "s" }));
            plus = if count < 0 { "+" } else { "" };
        }
    }
    let time_us = interval.nanoseconds / 1000;
    if time_us != 0 || parts.is_empty() {
        parts.push(format!("{}{}", if time_us < 0 { "-" } else { plus }, time_text(time_us.unsigned_abs())));
    }
    parts.join(" ")
}

fn array_text(items: &ArrayRef) -> Result<String> {
    let is_special = |letter: char| "{},\"\\".contains(letter) || letter <= ' ';
    let item = |text: Option<&str>| match text {
        None => "NULL".to_owned(),
        Some(text) if matches!(items.data_type(), DataType::List(_)) => text.to_owned(),
        Some(text) if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special) => {
            format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
        }
        Some(text) => text.to_owned(),
    };
    Ok(format!("{{{}}}", to_texts(items)?.as_string::<i32>().iter().map(item).collect::<Vec<_>>().join(",")))
}
