// SPDX-License-Identifier: Apache-2.0
//! Types and casts. Arrow's casts cut where PostgreSQL's round, and read and write other texts.

use crate::kernel::{Operand, by_column, by_row, invalid, out_of_range};
use crate::numbers::{self, Rounding};
use crate::{arrays, intervals, json, operators, output, times};
use DataType::*;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, IntervalUnit, TimeUnit};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::cast;
use datafusion::logical_expr::planner::TypePlanner;
use datafusion::sql::sqlparser::ast::{self, CharacterLength, ExactNumberInfo, TimezoneInfo};
use datafusion_pg_catalog::pg_catalog::oid_type_planner::PgOidTypePlanner;
use std::sync::Arc;

/// A column has one scale, so a quotient and a `numeric` without a declared scale get this one. 18 whole digits remain.
pub(crate) const NUMERIC_SCALE: i8 = 20;
pub(crate) const NUMERIC: DataType = Decimal128(38, NUMERIC_SCALE);
pub(crate) const TIMESTAMP: DataType = Timestamp(TimeUnit::Microsecond, None);
pub(crate) const TIME: DataType = Time64(TimeUnit::Microsecond);
pub(crate) const INTERVAL: DataType = Interval(IntervalUnit::MonthDayNano);

/// The key of a field's metadata that takes `json`, `jsonb` or a length from the planner to [`explicit`].
const TEXT_TYPE: &str = "text_type";

pub(crate) fn timestamptz() -> DataType {
    Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

pub(crate) fn text_list() -> DataType {
    DataType::new_list(Utf8, true)
}

#[derive(Debug)]
pub(crate) struct Types;

impl TypePlanner for Types {
    fn plan_type_field(&self, written: &ast::DataType) -> Result<Option<FieldRef>> {
        use ast::DataType as Sql;
        let field = |kind| Field::new("", kind, true);
        let text = |kind: &str| field(Utf8).with_metadata([(TEXT_TYPE.to_owned(), kind.to_owned())].into());
        Ok(Some(Arc::new(match written {
            Sql::Numeric(ExactNumberInfo::None) | Sql::Decimal(ExactNumberInfo::None) => field(NUMERIC),
            Sql::Float(ExactNumberInfo::None | ExactNumberInfo::Precision(25..)) => field(Float64),
            Sql::Timestamp(None, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => field(timestamptz()),
            Sql::Timestamp(None, _) => field(TIMESTAMP),
            Sql::JSON => text("json"),
            Sql::JSONB => text("jsonb"),
            Sql::Char(None) | Sql::Character(None) => text("1"),
            Sql::Char(size) | Sql::Character(size) | Sql::Varchar(size) | Sql::CharacterVarying(size) => match size {
                Some(CharacterLength::IntegerLength { length, .. }) => text(&length.to_string()),
                _ => field(Utf8),
            },
            _ => return PgOidTypePlanner.plan_type_field(written),
        })))
    }
}

pub(crate) fn explicit(value: &Operand, target: &Field) -> Result<Operand> {
    let kind = target.data_type();
    match target.metadata().get(TEXT_TYPE).map(String::as_str) {
        Some("json") => json::checked(value),
        Some("jsonb") => json::jsonb(value),
        Some(length) => {
            let operands = [value.to(&Utf8)?, Operand::constant(length.parse().unwrap_or(i64::MAX))];
            crate::kernel::builtin(&datafusion::functions::unicode::left(), &operands)
        }
        None if *kind == NUMERIC => value.to_decimal(),
        // The cast stays, since it makes a `numeric` sum an integer, and a quoted literal a text.
        None if *kind == value.kind => Ok(Operand::new(cast(value.expr.clone(), kind.clone()), kind.clone())),
        None => value.to(kind),
    }
}

/// Gives values one type, in the cases where DataFusion would choose another type than PostgreSQL.
pub(crate) fn unify(operands: &[Operand]) -> Result<Vec<Operand>> {
    let typed = || operands.iter().filter(|each| each.quoted().is_none() && each.kind != Null).map(|each| &each.kind);
    let Some(first) = typed().next() else { return Ok(operands.to_vec()) };
    let is_uniform = typed().all(|kind| kind == first);
    let common = if is_uniform && (first.is_temporal() || matches!(first, Boolean | List(_))) {
        first.clone()
    } else if typed().all(DataType::is_numeric) && typed().any(DataType::is_floating) {
        if typed().any(|kind| *kind == Float64) { Float64 } else { Float32 }
    } else if typed().all(|kind| matches!(kind, Interval(_) | Duration(_))) {
        INTERVAL
    } else if typed().all(|kind| matches!(kind, Timestamp(..) | Date32)) {
        let zone = typed().find_map(|kind| if let Timestamp(_, zone) = kind { zone.clone() } else { None });
        Timestamp(TimeUnit::Microsecond, zone)
    } else if typed().any(DataType::is_decimal) {
        let exact = |each: &Operand| if each.quoted().is_some() { each.to_decimal() } else { Ok(each.clone()) };
        return operands.iter().map(exact).collect();
    } else {
        return Ok(operands.to_vec());
    };
    operands.iter().map(|operand| operand.to(&common)).collect()
}

impl Operand {
    /// Casts as PostgreSQL does.
    pub fn to(&self, target: &DataType) -> Result<Operand> {
        let converted = match (&self.kind, target) {
            (source, _) if source == target || *source == Null => self.clone(),
            _ if self.is_text() => self.arrow_cast(&Utf8).parsed(target)?.unwrap_or_else(|| self.clone()),
            (source, Utf8 | LargeUtf8 | Utf8View) if !source.is_integer() && *source != Boolean => self.output(),
            (Float32 | Float64 | Decimal128(..), _) if target.is_integer() => self.rounded()?,
            (Decimal128(..), Float32 | Float64) => numbers::decimal_to_float(self),
            (Float32 | Float64, Decimal128(precision, scale)) => numbers::float_to_decimal(self, *precision, *scale),
            (Float64, Float32) => by_row("real", [self.clone()], Float64, |row| match row.float(0) {
                wide if wide.is_finite() && (wide as f32).is_infinite() => Err(out_of_range("real")),
                wide => Ok(Some(wide)),
            }),
            (Timestamp(..), Timestamp(unit @ (TimeUnit::Second | TimeUnit::Millisecond), _)) => {
                let step_us: i64 = if *unit == TimeUnit::Second { 1_000_000 } else { 1000 };
                by_row("round_time", [self.to_time()?, Operand::constant(step_us)], TIMESTAMP, |row| {
                    let later_us = row.time_us(0).saturating_add(row.integer(1) / 2);
                    Ok(Some(later_us.saturating_sub(later_us.rem_euclid(row.integer(1)))))
                })
            }
            (Duration(_), Interval(_)) => by_column("interval", self, INTERVAL, intervals::to_intervals),
            (List(_), List(item)) => arrays::map_items(self, "cast_items", |each| each.to(item.data_type()))?,
            (source, _) if source.is_temporal() && target.is_numeric() => {
                return plan_err!("A time cannot be cast to a number. Write extract(epoch FROM time).");
            }
            (source, _) if source.is_numeric() && target.is_temporal() => {
                return plan_err!("A number cannot be cast to a time. Write to_timestamp(n), or n * INTERVAL '1 day'.");
            }
            _ => self.clone(),
        };
        Ok(converted.arrow_cast(target))
    }

    /// Casts to `numeric`, with the value's own scale if that scale is known.
    pub fn to_decimal(&self) -> Result<Operand> {
        match self.quoted().filter(|text| !text.contains(['e', 'E'])) {
            Some(text) => {
                let scale = text.trim().split_once('.').map_or(0, |(_, fraction)| fraction.len());
                self.to(&Decimal128(38, scale.min(37) as i8))
            }
            None if matches!(self.kind, Decimal128(..)) => Ok(self.clone()),
            None if self.kind.is_integer() => self.to(&Decimal128(20, 0)),
            None => self.to(&NUMERIC),
        }
    }

    /// Casts to a timestamp in microseconds. Only a timestamp without a zone stays without one.
    pub fn to_time(&self) -> Result<Operand> {
        match &self.kind {
            Timestamp(_, zone) => self.to(&Timestamp(TimeUnit::Microsecond, zone.clone())),
            _ => self.to(&timestamptz()),
        }
    }

    /// The text that a client would get. Unlike a cast, this writes a boolean as one letter.
    pub fn output(&self) -> Operand {
        if self.is_text() || self.kind == Null {
            return self.arrow_cast(&Utf8);
        }
        by_column("text", self, Utf8, output::to_texts)
    }

    /// A half goes to the even neighbour in a float, and away from zero in a `numeric`.
    pub fn rounded(&self) -> Result<Operand> {
        let floats = |name, round: fn(f64) -> f64| {
            by_column(name, self, self.kind.clone(), move |column| operators::map_floats(column, round))
        };
        match self.kind {
            Decimal128(..) => numbers::rounded(self, 0, Rounding::Nearest),
            Float32 | Float64 if self.is_numeric => Ok(floats("round", f64::round)),
            Float32 | Float64 => Ok(floats("round_even", f64::round_ties_even)),
            _ => Ok(self.clone()),
        }
    }

    /// Reads a text, or gives `None` if Arrow reads it as PostgreSQL does.
    fn parsed(self, target: &DataType) -> Result<Option<Operand>> {
        Ok(Some(match target {
            Int16 | Int32 | Int64 => by_row("bigint", [self], Int64, |row| {
                row.text(0).trim_ascii().parse::<i64>().map(Some).map_err(|_| invalid(row.text(0), "integer"))
            }),
            Float32 | Float64 => {
                let read = |text: &str| match text.trim_ascii().parse::<f64>() {
                    Ok(value) if value.is_finite() || !text.contains(char::is_numeric) => Ok(Some(value)),
                    _ => Err(invalid(text, "double precision")),
                };
                by_row("float8", [self], Float64, move |row| read(row.text(0))).to(target)?
            }
            &Decimal128(precision, scale) => by_row("numeric", [self], target.clone(), move |row| {
                numbers::parse_decimal(row.text(0), precision, scale).map(Some)
            }),
            Timestamp(_, Some(_)) => {
                by_row("timestamptz", [self], timestamptz(), |row| times::parse_instant(row.text(0)).map(Some))
                    .to(target)?
            }
            Timestamp(_, None) | Date32 => {
                by_row("timestamp", [self], TIMESTAMP, |row| Ok(Some(times::parse(row.text(0))?.0))).to(target)?
            }
            Interval(_) => by_row("interval", [self], INTERVAL, |row| intervals::parse(row.text(0)).map(Some)),
            Duration(_) => intervals::duration(&self)?,
            Binary => by_row("bytea", [self], Binary, |row| parse_bytes(row.text(0)).map(Some)),
            List(_) => by_row("array", [self], text_list(), |row| arrays::parse(row.text(0)).map(Some)).to(target)?,
            _ => return Ok(None),
        }))
    }
}

fn parse_bytes(text: &str) -> Result<Vec<u8>> {
    let bytes = match text.strip_prefix("\\x") {
        Some(hex) => (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect(),
        None => (!text.contains('\\')).then(|| text.into()),
    };
    bytes.ok_or_else(|| invalid(text, "bytea, in which a backslash can only start \\x and hexadecimal digits"))
}
