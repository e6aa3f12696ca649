// SPDX-License-Identifier: Apache-2.0
//! The arguments of a window, checked.
//!
//! Owns: the bounds on a window's size. Must not know: the SQL that a window becomes.

use super::{arguments_of, column_of};
use crate::Refusal;
use crate::zones::ZonedWindows;
use datafusion::arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use datafusion::arrow::datatypes::IntervalMonthDayNano;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Value};

pub(super) const KINDS: [&str; 3] = ["TUMBLE", "HOP", "SESSION"];

/// Up to here, a record is copied for each of its windows. Beyond, a job aggregates slices of one slide.
const COPIES_MAX: i64 = 100;
/// A query whose records would join more windows is refused. A week has 10,080 minutes.
pub(crate) const WINDOWS_PER_RECORD_MAX: i64 = 20_000;

/// A longer interval is refused, so sums of event times and intervals stay far from the ends of `i64`.
const DURATION_US_MAX: i64 = 100 * 366 * DAY_US;
const DAY_US: i64 = 86_400_000_000;

pub(super) struct Window {
    /// A column or a field inside one, without the name of the table.
    pub time: Expr,
    pub shape: Shape,
}

pub(super) enum Shape {
    Tumble {
        size_us: i64,
    },
    Hop {
        slide_us: i64,
        size_us: i64,
    },
    /// A `HOP` with many windows for each record, whose size is a multiple of its slide.
    LongHop {
        slide_us: i64,
        size_us: i64,
    },
    /// `TUMBLE` or `HOP` in the time zone with this name.
    Zoned {
        slide_us: i64,
        size_us: i64,
        zone: String,
    },
    /// `keys` holds Flink's `PARTITION BY`.
    Session {
        gap_us: i64,
        keys: Option<Vec<Expr>>,
    },
}

impl Window {
    /// The window among the hints of the table that the query calls `table`.
    pub fn of(hints: &[Expr], table: &Ident) -> Result<Option<Window>, Refusal> {
        let call = |hint| KINDS.iter().find_map(|kind| Some((*kind, arguments_of(hint, kind)?)));
        let Some((kind, arguments)) = hints.iter().find_map(call) else { return Ok(None) };
        let usage = || {
            let forms = "TUMBLE(table, time, size [, zone]), HOP(table, time, slide, size [, zone]) \
                         or SESSION(table, time, gap)";
            Refusal::Invalid(format!("{kind} has the wrong arguments. Write {forms}."))
        };
        let (time, lengths) = arguments.split_first().ok_or_else(usage)?;
        let shape = match (kind, lengths) {
            ("TUMBLE", [size]) => Shape::Tumble { size_us: length_us(size)? },
            ("HOP", [slide, size]) => hop(length_us(slide)?, length_us(size)?)?,
            ("TUMBLE", [size, Expr::Value(zone)]) => zoned(length_us(size)?, length_us(size)?, &zone.value)?,
            ("HOP", [slide, size, Expr::Value(zone)]) => zoned(length_us(slide)?, length_us(size)?, &zone.value)?,
            ("SESSION", [gap]) => Shape::Session { gap_us: length_us(gap)?, keys: None },
            ("SESSION", [gap, keys]) => {
                let keys = arguments_of(keys, "PARTITION_BY").ok_or_else(usage)?;
                Shape::Session { gap_us: length_us(gap)?, keys: Some(keys) }
            }
            _ => return Err(usage()),
        };
        let time = match time {
            Expr::CompoundIdentifier(parts) if parts[0].value.eq_ignore_ascii_case(&table.value) => {
                Expr::CompoundIdentifier(parts[1..].to_vec())
            }
            _ => column_of(time).map(|_| time.clone()).ok_or_else(usage)?,
        };
        Ok(Some(Window { time, shape }))
    }
}

fn hop(slide_us: i64, size_us: i64) -> Result<Shape, Refusal> {
    if slide_us > size_us {
        let reason = "The slide of HOP is longer than its size, so some records would belong to no window";
        return Err(Refusal::unsupported(reason, "Write the slide first: HOP(table, time, slide, size)"));
    }
    if size_us / slide_us > WINDOWS_PER_RECORD_MAX {
        let reason = format!("HOP would put a record into more than {WINDOWS_PER_RECORD_MAX} windows");
        return Err(Refusal::unsupported(reason, "Use a longer slide, or OVER with a time frame"));
    }
    if size_us <= slide_us * COPIES_MAX {
        return Ok(Shape::Hop { slide_us, size_us });
    }
    if size_us % slide_us != 0 {
        let reason = format!("HOP with more than {COPIES_MAX} windows for a record needs a size of whole slides");
        return Err(Refusal::unsupported(reason, "Choose a slide that divides the size"));
    }
    Ok(Shape::LongHop { slide_us, size_us })
}

fn zoned(slide_us: i64, size_us: i64, zone: &Value) -> Result<Shape, Refusal> {
    let name = zone.clone().into_string().unwrap_or_default();
    let Some(known) = chrono_tz::TZ_VARIANTS.iter().find(|known| known.name().eq_ignore_ascii_case(&name)) else {
        return Err(Refusal::Invalid(format!("{zone} is no time zone. Write a name such as 'Europe/Berlin'.")));
    };
    if ZonedWindows::new(known.name(), slide_us, size_us).is_none() {
        let reason = "Windows in a time zone start at whole hours, and last 1 to 100 whole slides";
        return Err(Refusal::unsupported(reason, "Change the lengths, or leave the zone out"));
    }
    Ok(Shape::Zoned { slide_us, size_us, zone: known.name().to_owned() })
}

fn length_us(expr: &Expr) -> Result<i64, Refusal> {
    match duration_us(expr)? {
        0 => Err(Refusal::Invalid(format!("A window cannot have the length {expr}."))),
        length_us => Ok(length_us),
    }
}

/// The length of a literal such as `INTERVAL '5' SECOND` or `INTERVAL '1 hour 30 minutes'`, in microseconds.
///
/// Refuses other expressions, months and years, and lengths below zero or over 100 years.
pub fn duration_us(expr: &Expr) -> Result<i64, Refusal> {
    let length_us = || {
        let Expr::Interval(interval) = expr else { return None };
        let Expr::Value(value) = interval.value.as_ref() else { return None };
        let (Value::SingleQuotedString(amount) | Value::Number(amount, _)) = &value.value else { return None };
        let unit = interval.leading_field.as_ref().map(ToString::to_string).unwrap_or_default();
        let parsed = parse_interval_month_day_nano(format!("{amount} {unit}").trim()).ok()?;
        fixed_length_us(parsed).filter(|length_us| *length_us >= 0 && interval.last_field.is_none())
    };
    length_us().ok_or_else(|| {
        let reason = format!("{expr} is no fixed length of time from 0 to 100 years");
        Refusal::unsupported(reason, "Write days or smaller units, such as INTERVAL '5' SECOND")
    })
}

/// `None` for months, for parts of a microsecond, and for over 100 years in either direction.
pub(crate) fn fixed_length_us(interval: IntervalMonthDayNano) -> Option<i64> {
    let length_us = i64::from(interval.days).checked_mul(DAY_US)?.checked_add(interval.nanoseconds / 1000)?;
    let is_fixed = interval.months == 0 && interval.nanoseconds % 1000 == 0;
    (is_fixed && (-DURATION_US_MAX..=DURATION_US_MAX).contains(&length_us)).then_some(length_us)
}
