// SPDX-License-Identifier: Apache-2.0
//! Intervals. The difference of two times stays Arrow's `Duration`, which DataFusion can sort and add up.

use crate::casts::INTERVAL;
use crate::kernel::{Operand, by_row, invalid, out_of_range};
use crate::times::{DAY_US, civil, parse_clock};
use chrono::Datelike;
use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::cast_utils::{
    IntervalParseConfig, IntervalUnit, parse_interval_month_day_nano_config,
};
use datafusion::arrow::datatypes::{
    DataType, DurationMicrosecondType, IntervalMonthDayNano, IntervalMonthDayNanoType, TimeUnit,
};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::Operator;
use std::sync::Arc;

pub(crate) const DECLARED: &str = "age";

const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let ("age", [end, start]) = (name, operands) else { return Ok(None) };
    let times = [end.to_time()?, start.to_time()?];
    Ok(Some(by_row(name, times, INTERVAL, |row| age(row.time_us(0), row.time_us(1)).map(Some))))
}

/// Casts to months, days and nanoseconds. The difference of two times counts whole days, and then the rest.
pub fn to_intervals(column: &ArrayRef) -> Result<ArrayRef> {
    if !matches!(column.data_type(), DataType::Duration(_)) {
        return Ok(cast(column, &INTERVAL)?);
    }
    let split = |length_us| IntervalMonthDayNano::new(0, (length_us / DAY_US) as i32, length_us % DAY_US * 1000);
    let lengths = cast(column, &DURATION)?;
    Ok(Arc::new(lengths.as_primitive::<DurationMicrosecondType>().unary::<_, IntervalMonthDayNanoType>(split)))
}

/// A month counts as 30 days.
pub(crate) fn length_us(interval: IntervalMonthDayNano) -> i128 {
    let days = i128::from(interval.months) * 30 + i128::from(interval.days);
    days * i128::from(DAY_US) + i128::from(interval.nanoseconds / 1000)
}

pub(crate) fn length(value: &Operand) -> Result<Operand> {
    let kind = DataType::Decimal128(38, 0);
    Ok(by_row("interval_length", [value.to(&INTERVAL)?], kind, |row| Ok(Some(length_us(row.interval(0))))))
}

pub(crate) fn duration(value: &Operand) -> Result<Operand> {
    if matches!(value.kind, DataType::Duration(_)) {
        return Ok(value.clone());
    }
    Ok(by_row("duration", [value.to(&INTERVAL)?], DURATION, |row| match row.interval(0) {
        fixed if fixed.months == 0 => i64::try_from(length_us(fixed)).map(Some).map_err(|_| out_of_range("interval")),
        _ => exec_err!("An interval with months has no fixed length. Use extract(epoch FROM interval)."),
    }))
}

/// The fraction of a month becomes days, and the fraction of a day becomes time.
pub(crate) fn scaled(interval: &Operand, operator: Operator, factor: &Operand) -> Result<Operand> {
    let divides = operator == Operator::Divide;
    let operands = [interval.to(&INTERVAL)?, factor.to(&DataType::Float64)?];
    Ok(by_row(if divides { "interval_div" } else { "interval_mul" }, operands, INTERVAL, move |row| {
        let factor = row.float(1);
        if divides && factor == 0.0 {
            return Err(ArrowError::DivideByZero.into());
        }
        let scale = |count: f64| if divides { count / factor } else { count * factor };
        let months = scale(row.interval(0).months.into());
        let days = scale(row.interval(0).days.into());
        let extra_days = (months.fract() * 30e6).round() / 1e6;
        let extra_us = ((days.fract() + extra_days.fract()) * DAY_US as f64).round();
        let days = days.trunc() + extra_days.trunc() + (extra_us / DAY_US as f64).trunc();
        let time_us = (scale((row.interval(0).nanoseconds / 1000) as f64) + extra_us % DAY_US as f64).round_ties_even();
        if months.abs() < 2e9 && days.abs() < 2e9 && time_us.abs() < 9e15 {
            return Ok(Some(IntervalMonthDayNano::new(months as i32, days as i32, time_us as i64 * 1000)));
        }
        Err(out_of_range("interval"))
    }))
}

/// Arrow reads the counts with their units, but neither `01:30` nor `ago`.
pub(crate) fn parse(text: &str) -> Result<IntervalMonthDayNano> {
    let read = || {
        let text = text.replace("- ", "-");
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let mut interval = IntervalMonthDayNano::ZERO;
        let word_count = words.len();
        // Arrow would cut the fraction of a year to whole months, and PostgreSQL rounds.
        if let [years, "year" | "years", ..] = words[..] {
            interval.months =
                (years.parse::<f64>().ok().filter(|years| years.abs() < 1e8)? * 12.0).round_ties_even() as i32;
            words.drain(..2);
        }
        let is_past = words.pop_if(|word| word.eq_ignore_ascii_case("ago")).is_some();
        let clock = words.pop_if(|word| word.contains(':'));
        if word_count == 0 || !words.is_empty() {
            let unit = if clock.is_some() { IntervalUnit::Day } else { IntervalUnit::Second };
            let counts = parse_interval_month_day_nano_config(&words.join(" "), IntervalParseConfig::new(unit));
            interval = interval.checked_add(counts.ok()?)?;
        }
        if let Some(clock) = clock {
            let factor = if clock.starts_with('-') { -1000 } else { 1000 };
            let nanoseconds = parse_clock(clock.trim_start_matches(['+', '-']))?.checked_mul(factor)?;
            interval.nanoseconds = interval.nanoseconds.checked_add(nanoseconds)?;
        }
        if is_past { interval.checked_neg() } else { Some(interval) }
    };
    read().ok_or_else(|| invalid(text, "interval, such as '1 day 2 hours'"))
}

fn age(end_us: i64, start_us: i64) -> Result<IntervalMonthDayNano> {
    if end_us < start_us {
        return Ok(age(start_us, end_us)?.wrapping_neg());
    }
    let end = civil(end_us)?;
    let start = civil(start_us)?;
    let time_us = end_us.rem_euclid(DAY_US) - start_us.rem_euclid(DAY_US);
    let mut days = end.day() as i32 - start.day() as i32 - i32::from(time_us < 0);
    let mut months = (end.year() - start.year()) * 12 + end.month() as i32 - start.month() as i32;
    if days < 0 {
        days += i32::from(start.num_days_in_month());
        months -= 1;
    }
    Ok(IntervalMonthDayNano::new(months, days, time_us.rem_euclid(DAY_US) * 1000))
}
