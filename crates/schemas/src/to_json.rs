// SPDX-License-Identifier: Apache-2.0
//! Builds a JSON value for people from a payload's events.
//!
//! Owns: the spelling of times, decimals and bytes, and the bound on the result.
//! Must not know: any format.

use crate::errors::Invalid;
use crate::events::{Scalar, Visitor};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use chrono::{DateTime, NaiveTime, SecondsFormat};
use serde_json::{Map, Value};

/// One byte of a payload can stand for a long name or symbol, so the payload's size is no bound.
const MEMORY_BYTES_MAX: usize = 16 << 20;
const VALUE_BYTES: usize = 64;
/// The first node of a B-tree.
const OBJECT_BYTES: usize = 640;

#[derive(Default)]
pub(crate) struct Builder {
    /// The open lists and objects, each with the name of its current field.
    open: Vec<(Value, String)>,
    result: Value,
    memory_bytes: usize,
}

impl Builder {
    pub(crate) fn finish(self) -> Result<Value, Invalid> {
        if self.memory_bytes > MEMORY_BYTES_MAX {
            return Err(Invalid::new("the value is too large to show as JSON"));
        }
        Ok(self.result)
    }

    fn has_capacity(&mut self, bytes: usize) -> bool {
        self.memory_bytes = self.memory_bytes.saturating_add(bytes);
        self.memory_bytes <= MEMORY_BYTES_MAX
    }

    fn add(&mut self, value: Value) {
        match self.open.last_mut() {
            Some((Value::Array(items), _)) => items.push(value),
            Some((Value::Object(fields), name)) => drop(fields.insert(std::mem::take(name), value)),
            _ => self.result = value,
        }
    }

    fn begin(&mut self, empty: Value, bytes: usize) {
        if self.has_capacity(bytes) {
            self.open.push((empty, String::new()));
        }
    }

    fn end(&mut self) {
        if let Some((value, _)) = self.open.pop() {
            self.add(value);
        }
    }
}

impl Visitor for Builder {
    fn scalar(&mut self, value: Scalar) {
        let text_bytes = match value {
            Scalar::Text(text) => text.len(),
            Scalar::Bytes(bytes) => bytes.len() / 3 * 4,
            _ => 0,
        };
        if self.has_capacity(VALUE_BYTES + text_bytes) {
            self.add(value.to_json());
        }
    }

    fn begin_list(&mut self) {
        self.begin(Value::Array(Vec::new()), 2 * VALUE_BYTES);
    }

    fn end_list(&mut self) {
        self.end();
    }

    fn begin_object(&mut self) {
        self.begin(Value::Object(Map::new()), OBJECT_BYTES);
    }

    fn end_object(&mut self) {
        self.end();
    }

    fn field(&mut self, name: &str, _: Option<u32>) -> bool {
        let has_capacity = self.has_capacity(VALUE_BYTES + name.len());
        if has_capacity && let Some((_, current)) = self.open.last_mut() {
            name.clone_into(current);
        }
        has_capacity
    }
}

impl Scalar<'_> {
    /// The value as `Schema::to_json` spells it. A time outside the calendar stays a number.
    pub fn to_json(self) -> Value {
        let text_or = |text: Option<String>, number: i64| text.map_or(number.into(), Value::String);
        match self {
            Scalar::Null => Value::Null,
            Scalar::Boolean(value) => value.into(),
            Scalar::Long(value) => value.into(),
            Scalar::Unsigned(value) => value.into(),
            // The shortest text of the float keeps 0.1 from becoming 0.10000000149.
            Scalar::Float(value) => float(value.to_string().parse().unwrap_or(value.into())),
            Scalar::Double(value) => float(value),
            Scalar::Decimal { unscaled, scale } => decimal(unscaled, scale).into(),
            Scalar::Text(text) => text.into(),
            Scalar::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
            Scalar::Date(days) => {
                let midnight = DateTime::from_timestamp(i64::from(days) * 86_400, 0);
                text_or(midnight.map(|time| time.date_naive().to_string()), days.into())
            }
            Scalar::TimeMicros(micros) => text_or(time_of_day(micros).map(|time| time.to_string()), micros),
            Scalar::TimestampMicros(micros) => {
                let time = DateTime::from_timestamp_micros(micros);
                text_or(time.map(|time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true)), micros)
            }
        }
    }
}

fn time_of_day(micros: i64) -> Option<NaiveTime> {
    let seconds = u32::try_from(micros / 1_000_000).ok()?;
    let micros = u32::try_from(micros % 1_000_000).ok()?;
    NaiveTime::from_num_seconds_from_midnight_opt(seconds, micros * 1000)
}

/// JSON has no number for infinity and NaN.
fn float(value: f64) -> Value {
    if value.is_finite() { value.into() } else { value.to_string().replace("inf", "Infinity").into() }
}

fn decimal(unscaled: i128, scale: i8) -> String {
    let places = usize::from(scale.unsigned_abs());
    if scale <= 0 {
        return format!("{unscaled}{}", "0".repeat(if unscaled == 0 { 0 } else { places }));
    }
    let digits = format!("{:0>width$}", unscaled.unsigned_abs(), width = places + 1);
    let (whole, fraction) = digits.split_at(digits.len() - places);
    format!("{}{whole}.{fraction}", if unscaled < 0 { "-" } else { "" })
}
