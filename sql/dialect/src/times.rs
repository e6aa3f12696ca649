// SPDX-License-Identifier: Apache-2.0
//! Reads times, takes them apart, and moves them between zones. The session's zone is always UTC.

use crate::casts::{INTERVAL, TIME, TIMESTAMP, timestamptz};
use crate::intervals::length_us;
use crate::kernel::{Compiled, Operand, builtin, by_row, invalid, out_of_range};
use crate::operators::plain;
use DataType::{Date32, Decimal128, Float64, Int32, Int64, Time32, Time64, Timestamp, Utf8};
use chrono::{DateTime, Datelike, NaiveDateTime, Offset, TimeZone, Timelike};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::compute::kernels::cast_utils::Parser;
use datafusion::arrow::datatypes::{DataType, Date32Type, IntervalMonthDayNano, TimeUnit};
use datafusion::common::{Result, exec_datafusion_err, exec_err, plan_err};
use datafusion::functions::datetime;
use datafusion::logical_expr::Operator;

pub(crate) const DECLARED: &str =
    "date date_part date_trunc extract hour make_time make_timestamp series_argument timezone";

pub(crate) const DAY_US: i64 = 86_400_000_000;
const MINUTE_US: i64 = 60_000_000;

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    Ok(Some(match (name, operands) {
        ("date", [value]) => value.to(&Date32)?,
        ("hour", [time]) => extract("hour", time)?.to(&Int64)?,
        ("extract" | "date_part", [field, value]) => {
            // The planner sees no more of a parameter than its type.
            let Some(field) = unit(field) else { return Ok(None) };
            let part = extract(&field, value)?;
            if name == "date_part" && part.kind.is_decimal() { part.to(&Float64)? } else { part }
        }
        ("date_trunc", [field, time]) if !time.is_interval() && !matches!(time.kind, Time32(_) | Time64(_)) => {
            truncated(field, time)?
        }
        ("date_trunc", [field, time, zone]) => {
            at_zone(zone, &truncated(field, &at_zone(zone, &time.to(&timestamptz())?)?)?)?
        }
        ("timezone", [zone, time]) => at_zone(zone, time)?,
        ("to_timestamp", [seconds]) if seconds.kind.is_numeric() => {
            by_row(name, [seconds.to(&Float64)?], timestamptz(), |row| match row.float(0) {
                seconds if seconds.abs() < 8e12 => {
                    Ok(Some(seconds as i64 * 1_000_000 + (seconds.fract() * 1e6).round_ties_even() as i64))
                }
                _ => Err(out_of_range("timestamp")),
            })
        }
        ("make_time", [hour, minute, second]) => make_time(hour, minute, second)?,
        ("make_timestamp", [_, _, _, hour, minute, second]) => {
            let date = builtin(&datetime::make_date(), &operands[..3])?;
            plain(&date, Operator::Plus, &make_time(hour, minute, second)?)?.to(&TIMESTAMP)?
        }
        // DataFusion's `generate_series` takes only nanoseconds.
        ("series_argument", [value]) => match &value.kind {
            Timestamp(_, zone) => value.arrow_cast(&Timestamp(TimeUnit::Nanosecond, zone.clone())),
            Date32 => value.arrow_cast(&Timestamp(TimeUnit::Nanosecond, Some("UTC".into()))),
            _ if value.quoted().is_some() => value.to(&INTERVAL)?,
            _ => value.clone(),
        },
        _ => return Ok(None),
    }))
}

pub(crate) fn civil(time_us: i64) -> Result<NaiveDateTime> {
    let time = DateTime::from_timestamp_micros(time_us).map(|time| time.naive_utc());
    time.filter(|time| time.year() >= 1).ok_or_else(|| exec_datafusion_err!("A date or time is out of range."))
}

/// The time as it is written, and its zone unless that zone is UTC.
pub(crate) fn parse(text: &str) -> Result<(i64, Option<Tz>)> {
    let text = text.trim_ascii();
    let read = || {
        let (date, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, ""));
        let days = if date == "epoch" { 0 } else { Date32Type::parse(date)? };
        let rest = rest.trim_ascii_start();
        let (clock, zone) = rest.split_at(rest.find(|each| !matches!(each, '0'..=':' | '.')).unwrap_or(rest.len()));
        let clock_us = if clock.is_empty() { 0 } else { parse_clock(clock).filter(|clock_us| *clock_us <= DAY_US)? };
        let zone = match zone.trim_ascii() {
            "" | "Z" | "z" => None,
            name => Some(zone_named(name).ok()?),
        };
        Some((i64::from(days).checked_mul(DAY_US)?.checked_add(clock_us)?, zone))
    };
    read().ok_or_else(|| invalid(text, "date or time, such as '2026-01-31 08:00:00'"))
}

pub(crate) fn parse_instant(text: &str) -> Result<i64> {
    let (local_us, zone) = parse(text)?;
    zone.map_or(Ok(local_us), |zone| from_local(&zone, local_us))
}

/// The microseconds of `hours:minutes` or `hours:minutes:seconds`.
pub(crate) fn parse_clock(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, ':');
    clock_us(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next().unwrap_or("0").parse().ok()?)
}

fn clock_us(hours: i64, minutes: i64, seconds: f64) -> Option<i64> {
    let is_valid = (0..1 << 30).contains(&hours) && (0..60).contains(&minutes) && (0.0..=60.0).contains(&seconds);
    is_valid.then(|| (hours * 60 + minutes) * MINUTE_US + (seconds * 1e6).round_ties_even() as i64)
}

fn make_time(hour: &Operand, minute: &Operand, second: &Operand) -> Result<Operand> {
    Ok(by_row("make_time", [hour.to(&Int64)?, minute.to(&Int64)?, second.to(&Float64)?], TIME, |row| {
        let time_us = clock_us(row.integer(0), row.integer(1), row.float(2)).filter(|time_us| *time_us < DAY_US);
        time_us.map(Some).ok_or_else(|| out_of_range("time"))
    }))
}

/// PostgreSQL takes an abbreviation for a fixed offset, even where a zone with summer time has the same name.
fn zone_named(name: &str) -> Result<Tz> {
    let name = match name.to_ascii_uppercase().as_str() {
        "UTC" | "GMT" | "WET" => "+00",
        "CET" | "MET" => "+01",
        "EET" => "+02",
        _ => name,
    };
    name.parse().or_else(|_| exec_err!("A time zone is unknown. Write a name such as 'Europe/Berlin'."))
}

fn offset_us(offset: &impl Offset) -> i64 {
    i64::from(offset.fix().local_minus_utc()) * 1_000_000
}

/// A time that occurs twice is the later one. A time that the clocks skip has the offset from before the change.
fn from_local(zone: &Tz, local_us: i64) -> Result<i64> {
    let offset = match zone.offset_from_local_datetime(&civil(local_us)?).latest() {
        Some(offset) => offset,
        None => zone.offset_from_utc_datetime(&civil(local_us - DAY_US)?),
    };
    Ok(local_us - offset_us(&offset))
}

fn at_zone(zone: &Operand, time: &Operand) -> Result<Operand> {
    let time = time.to_time()?;
    let is_local = time.kind == TIMESTAMP;
    let mut compiled = Compiled::NONE;
    Ok(by_row("timezone", [zone.to(&Utf8)?, time], if is_local { timestamptz() } else { TIMESTAMP }, move |row| {
        // Here an offset counts westwards, as in POSIX.
        let zone = compiled.get(row.text(0), |name| match name.split_at_checked(1) {
            Some(("+", offset)) => zone_named(&format!("-{offset}")),
            Some(("-", offset)) => zone_named(&format!("+{offset}")),
            _ => zone_named(name),
        })?;
        let time_us = row.time_us(1);
        if is_local {
            return from_local(zone, time_us).map(Some);
        }
        Ok(Some(time_us + offset_us(&zone.offset_from_utc_datetime(&civil(time_us)?))))
    }))
}

/// The name of a field in lower case and in the singular, if the name is a constant.
fn unit(field: &Operand) -> Option<String> {
    let value = field.expr.as_literal().cloned().or_else(|| field.evaluate().ok())?;
    let name = value.try_as_str()??.to_lowercase();
    Some(
        match name.as_str() {
            "ms" | "msec" => "millisecond",
            "us" | "usec" => "microsecond",
            "s" | "sec" => "second",
            "m" | "min" => "minute",
            "h" | "hr" => "hour",
            "d" => "day",
            "mon" => "month",
            "y" | "yr" => "year",
            other => other.trim_end_matches('s'),
        }
        .to_owned(),
    )
}

fn truncated(field: &Operand, time: &Operand) -> Result<Operand> {
    builtin(&datetime::date_trunc(), &[unit(field).map_or_else(|| field.clone(), Operand::constant), time.to_time()?])
}

fn extract(field: &str, value: &Operand) -> Result<Operand> {
    let kind = match field {
        "epoch" | "second" => Decimal128(24, 6),
        "millisecond" => Decimal128(24, 3),
        _ => Int32,
    };
    let name = Operand::constant(field);
    if !value.is_interval() && !matches!(value.kind, Time32(_) | Time64(_)) {
        let operands = [name, value.to_time()?];
        if kind == Int32 {
            let Some(part) = time_field(field) else { return plan_err!("A time has no field {field}.") };
            return Ok(by_row("extract", operands, kind, move |row| Ok(Some(part(&civil(row.time_us(1))?) as i32))));
        }
        let is_epoch = field == "epoch";
        return Ok(by_row("extract", operands, kind, move |row| {
            Ok(Some(i128::from(if is_epoch { row.time_us(1) } else { row.time_us(1).rem_euclid(MINUTE_US) })))
        }));
    }
    let Some(part) = interval_field(field) else { return plan_err!("An interval has no field {field}.") };
    let since_midnight =
        || value.arrow_cast(&TIME).arrow_cast(&Int64).arrow_cast(&DataType::Duration(TimeUnit::Microsecond));
    let operands = [name, if value.is_interval() { value.clone() } else { since_midnight() }.to(&INTERVAL)?];
    if kind == Int32 {
        return Ok(by_row("extract", operands, kind, move |row| Ok(Some(part(row.interval(1)) as i32))));
    }
    Ok(by_row("extract", operands, kind, move |row| Ok(Some(part(row.interval(1))))))
}

pub(crate) type TimeField = fn(&NaiveDateTime) -> u32;

pub(crate) fn time_field(field: &str) -> Option<TimeField> {
    Some(match field {
        "millennium" => |time| (time.year() as u32).div_ceil(1000),
        "century" => |time| (time.year() as u32).div_ceil(100),
        "decade" => |time| time.year() as u32 / 10,
        "year" => |time| time.year() as u32,
        "isoyear" => |time| time.iso_week().year() as u32,
        "quarter" => |time| time.month().div_ceil(3),
        "month" => |time| time.month(),
        "week" => |time| time.iso_week().week(),
        "day" => |time| time.day(),
        "doy" => |time| time.ordinal(),
        "dow" => |time| time.weekday().num_days_from_sunday(),
        "isodow" => |time| time.weekday().number_from_monday(),
        "hour" => |time| time.hour(),
        "minute" => |time| time.minute(),
        "microsecond" => |time| time.second() * 1_000_000 + time.nanosecond() / 1000,
        _ => return None,
    })
}

fn interval_field(field: &str) -> Option<fn(IntervalMonthDayNano) -> i128> {
    Some(match field {
        "year" => |interval| (interval.months / 12).into(),
        "month" => |interval| (interval.months % 12).into(),
        "day" => |interval| interval.days.into(),
        "hour" => |interval| (interval.nanoseconds / 1000 / MINUTE_US / 60).into(),
        "minute" => |interval| (interval.nanoseconds / 1000 / MINUTE_US % 60).into(),
        "second" | "millisecond" | "microsecond" => |interval| (interval.nanoseconds / 1000 % MINUTE_US).into(),
        // A year has 365.25 days, which is 21/4 more than its twelve months.
        "epoch" => |interval| length_us(interval) + i128::from(interval.months / 12) * i128::from(DAY_US * 21 / 4),
        _ => return None,
    })
}
