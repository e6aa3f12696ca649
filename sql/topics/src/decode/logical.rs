// SPDX-License-Identifier: Apache-2.0
//! The logical types of Kafka Connect and Debezium, which carry times and decimals as integers and bytes.
//!
//! Source: Debezium's manual, "Data type mappings" of the connector for PostgreSQL.

use super::cells::{DAY_MICROS, TIMES_MICROS, whole_micros};
use super::remarks::{Remark, Remarks};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use schemas::{Scalar, Type};
use serde::Deserialize;
use serde_json::Value;

/// Debezium's infinite timestamps are at least this far from 1970, in any unit.
const INFINITY: u64 = 9_223_372_036_825_200_000;
/// Debezium's infinite dates lie beyond this day, which is after PostgreSQL's last date.
const INFINITY_DAYS: u64 = 2_146_000_000;
/// The starts of infinite times as text. The years are those of `time.precision.mode=isostring`.
const INFINITY_TEXTS: [&str; 6] = ["infinity", "-infinity", "+5877611-", "-5877611-", "+292278994-", "-292275055-"];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Logical {
    None,
    /// The change event has no schema, so the column's type decides.
    Unknown,
    Date,
    Time(Unit),
    Timestamp(Unit),
    Decimal {
        scale: i8,
    },
    VariableScaleDecimal,
    /// A text that holds JSON.
    Json,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Logical {
    /// The logical type with this name, and the type of its column.
    pub fn named(name: &Value, parameters: &Value) -> Option<(Type, Logical)> {
        let packages = ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."];
        let parameter = |name: &str| parameters[name].as_str()?.parse::<i8>().ok();
        Some(match packages.into_iter().find_map(|package| name.as_str()?.strip_prefix(package))? {
            "Date" | "IsoDate" => (Type::Date, Logical::Date),
            "Time" => (Type::Time, Logical::Time(Unit::Millis)),
            "MicroTime" | "IsoTime" => (Type::Time, Logical::Time(Unit::Micros)),
            "NanoTime" => (Type::Time, Logical::Time(Unit::Nanos)),
            "Timestamp" => (Type::Timestamp, Logical::Timestamp(Unit::Millis)),
            "MicroTimestamp" | "ZonedTimestamp" | "IsoTimestamp" => (Type::Timestamp, Logical::Timestamp(Unit::Micros)),
            "NanoTimestamp" => (Type::Timestamp, Logical::Timestamp(Unit::Nanos)),
            "Decimal" => {
                let scale = parameter("scale")?;
                let precision = parameter("connect.decimal.precision").filter(|_| scale >= 0).unwrap_or(38);
                let precision = precision.max(scale).clamp(1, 38) as u8;
                (Type::Decimal { precision, scale: scale.clamp(0, 38) }, Logical::Decimal { scale })
            }
            "VariableScaleDecimal" => (Type::Decimal { precision: 38, scale: 10 }, Logical::VariableScaleDecimal),
            "Json" => (Type::Json, Logical::Json),
            _ => return None,
        })
    }

    /// The meaning of a value for a column of type `kind`. `None` if the value has no meaning, or two.
    pub(super) fn convert<'a>(self, value: Scalar<'a>, kind: &Type, remarks: &mut Remarks) -> Option<Scalar<'a>> {
        let value = match value {
            Scalar::Unsigned(number) => number.try_into().map_or(value, Scalar::Long),
            _ => value,
        };
        let logical = if self == Logical::Unknown { guess(value, kind, remarks)? } else { self };
        if let Some(is_positive) = logical.infinity(value) {
            remarks.add(Remark::Infinity);
            let micros = if is_positive { *TIMES_MICROS.end() } else { *TIMES_MICROS.start() };
            let date = Scalar::Date(micros.div_euclid(DAY_MICROS) as i32);
            return Some(if logical == Logical::Date { date } else { Scalar::TimestampMicros(micros) });
        }
        let decimal = |bytes: &[u8], scale| Some(Scalar::Decimal { unscaled: schemas::unscaled(bytes)?, scale });
        Some(match (logical, value) {
            (Logical::Date, Scalar::Long(days)) => Scalar::Date(days.try_into().ok()?),
            (Logical::Date | Logical::Time(_), Scalar::Text(text)) => Scalar::Text(text.trim_end_matches('Z')),
            (Logical::Time(unit), Scalar::Long(count)) => Scalar::TimeMicros(unit.micros(count, remarks)?),
            (Logical::Timestamp(unit), Scalar::Long(count)) => Scalar::TimestampMicros(unit.micros(count, remarks)?),
            (Logical::Decimal { scale }, Scalar::Bytes(bytes)) => decimal(bytes, scale)?,
            (Logical::Decimal { scale }, Scalar::Text(text)) => decimal(&STANDARD.decode(text).ok()?, scale)?,
            _ => value,
        })
    }

    /// The number in the JSON of a `VariableScaleDecimal`, if that is what a column of type `kind` has met.
    pub(super) fn convert_object(self, json: &[u8], kind: &Type) -> Option<Scalar<'static>> {
        #[derive(Deserialize)]
        struct Parts {
            scale: i8,
            value: String,
        }
        let is_number = matches!(kind, Type::Decimal { .. } | Type::Double | Type::Float | Type::Long | Type::Int);
        if self != Logical::VariableScaleDecimal && !(self == Logical::Unknown && is_number) || !json.starts_with(b"{")
        {
            return None;
        }
        let Parts { scale, value } = serde_json::from_slice(json).ok()?;
        Some(Scalar::Decimal { unscaled: schemas::unscaled(&STANDARD.decode(value).ok()?)?, scale })
    }

    /// True if a JSON column takes this text as its JSON, and not as a JSON string.
    pub(super) fn holds_json(self, text: &str) -> bool {
        self == Logical::Json || self == Logical::Unknown && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    }

    /// True for `infinity`, and false for `-infinity`.
    fn infinity(self, value: Scalar<'_>) -> Option<bool> {
        match (self, value) {
            (Logical::Date | Logical::Timestamp(_), Scalar::Text(text)) => {
                INFINITY_TEXTS.iter().any(|start| text.starts_with(start)).then(|| !text.starts_with('-'))
            }
            (Logical::Date, Scalar::Long(days)) => (days.unsigned_abs() > INFINITY_DAYS).then_some(days > 0),
            (Logical::Date, Scalar::Date(days)) => self.infinity(Scalar::Long(days.into())),
            (Logical::Timestamp(_), Scalar::Long(count) | Scalar::TimestampMicros(count)) => {
                (count.unsigned_abs() >= INFINITY).then_some(count > 0)
            }
            _ => None,
        }
    }
}

impl Unit {
    /// The coarsest unit in which `count` stays below a limit.
    fn below(count: i64, limit_ms: u64, remarks: &mut Remarks) -> Unit {
        remarks.add(Remark::GuessedUnit);
        match count.unsigned_abs() / limit_ms {
            0 => Unit::Millis,
            1..1000 => Unit::Micros,
            _ => Unit::Nanos,
        }
    }

    fn micros(self, count: i64, remarks: &mut Remarks) -> Option<i64> {
        match self {
            Unit::Millis => count.checked_mul(1000),
            Unit::Micros => Some(count),
            Unit::Nanos => Some(whole_micros(count, remarks)),
        }
    }
}

fn guess(value: Scalar<'_>, kind: &Type, remarks: &mut Remarks) -> Option<Logical> {
    Some(match (kind, value) {
        (Type::Date, _) => Logical::Date,
        // The end of a day is a time in PostgreSQL, and must not pass for 86.4 seconds in the next unit.
        (Type::Time, Scalar::Long(count)) => Logical::Time(Unit::below(count, 86_400_001, remarks)),
        (Type::Time, _) => Logical::Time(Unit::Micros),
        (Type::Timestamp, Scalar::Long(count)) => {
            Logical::Timestamp(Unit::below(count, *TIMES_MICROS.end() as u64 / 1000 + 1, remarks))
        }
        (Type::Timestamp, _) => Logical::Timestamp(Unit::Micros),
        (Type::Decimal { scale, .. }, Scalar::Text(text)) if STANDARD.decode(text).is_ok() => {
            // "1234" is a number under `decimal.handling.mode=string`, and another number in base64.
            if text.bytes().all(|byte| byte.is_ascii_digit()) || text == "Infinity" {
                return None;
            }
            remarks.add(Remark::GuessedScale);
            Logical::Decimal { scale: *scale }
        }
        _ => Logical::None,
    })
}
