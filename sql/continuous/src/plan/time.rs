// SPDX-License-Identifier: Apache-2.0
//! Follows event times through a plan, to learn which columns the watermark bounds, and at what distance.
//!
//! Owns: that knowledge. Must not know: operators.

use crate::flow::FieldPath;
use crate::functions::TimeFunction;
use crate::graph::TimeColumn;
use crate::syntax::fixed_length_us;
use crate::zones::ZonedWindows;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator};
use std::hash::{DefaultHasher, Hash, Hasher};

/// A column whose values are never null, and never below the watermark plus `shift` unless the row is late.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) struct Time {
    /// In each row, the columns of one family differ exactly as their shifts do: `window_start` and `window_end`.
    pub family: u64,
    pub shift: i64,
    pub kind: Kind,
    /// The field that holds the time, if the column is a struct.
    pub path: FieldPath,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) enum Kind {
    Event,
    /// A bound of a window, whose end lies `to_end` after the value.
    Window {
        to_end: i64,
    },
    /// The list of a record's hopping windows, before `UNNEST`.
    Starts {
        size: i64,
    },
    /// The start of a window in a time zone, or a list of those. Such a window has no fixed length, so `shift` bounds
    /// the window's end.
    Zoned(ZonedWindows),
}

pub(super) fn family(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

impl Time {
    pub fn at(self, index: usize) -> TimeColumn {
        TimeColumn { index, path: self.path, shift: self.shift, zoned: self.zoned() }
    }

    pub fn zoned(self) -> Option<ZonedWindows> {
        if let Kind::Zoned(windows) = self.kind { Some(windows) } else { None }
    }

    /// The usual distance to the end of the window, if this time is a bound of one.
    pub fn to_end(self) -> Option<i64> {
        match self.kind {
            Kind::Window { to_end } => Some(to_end),
            Kind::Zoned(windows) => Some(windows.size()),
            Kind::Event | Kind::Starts { .. } => None,
        }
    }

    /// Whether each of the two times tells the other. The start and the end of a zoned window have two families.
    pub fn is_same_window(self, other: Time) -> bool {
        let end_family = |time: Time| if time.zoned().is_some() { family(time.family) } else { time.family };
        end_family(self) == end_family(other)
    }

    /// The same values, arriving `length` later.
    pub fn delayed(self, length: i64) -> Option<Time> {
        Some(Time { kind: self.kind, ..self.plus(-length)? })
    }

    pub fn plus(self, length: i64) -> Option<Time> {
        let kind = match self.kind {
            Kind::Window { to_end } => Kind::Window { to_end: to_end.checked_sub(length)? },
            Kind::Zoned(_) if length != 0 => return None,
            other => other,
        };
        // 2^58 µs are 9,000 years. The bound keeps all later sums of shifts and times inside `i64`.
        let shift = self.shift.checked_add(length).filter(|shift| shift.unsigned_abs() < 1 << 58)?;
        Some(Time { shift, kind, ..self })
    }
}

/// The time that `expr` computes from the columns of `schema`, whose times are `times`.
pub(super) fn time_of(expr: &Expr, schema: &DFSchema, times: &[Option<Time>]) -> Option<Time> {
    let (base, length) = without_constants(expr);
    let time = match (base, TimeFunction::called_by(base)) {
        (_, None) => {
            let (index, path) = field_of(base, schema)?;
            Time { path: times[index]?.path.after(path)?, ..times[index]? }
        }
        (_, Some((TimeFunction::ZonedStarts, time, _))) => {
            let time = time_of(time, schema, times).filter(|time| time.zoned().is_none())?;
            let windows = TimeFunction::zoned_windows(base)?;
            Time { family: family((time, windows)), kind: Kind::Zoned(windows), ..time }
        }
        (_, Some((TimeFunction::ZonedEnd, start, _))) => {
            let kind = Kind::Zoned(TimeFunction::zoned_windows(base)?);
            let start = time_of(start, schema, times).filter(|start| start.kind == kind)?;
            Time { family: family(start.family), shift: start.shift + 1, kind: Kind::Window { to_end: 0 }, ..start }
        }
        (_, Some((function, time, lengths))) => {
            let time = time_of(time, schema, times)?;
            let (size, kind) = match (function, lengths.as_slice()) {
                (TimeFunction::Tumble, &[size]) | (TimeFunction::Slice, &[_, size]) => {
                    (size, Kind::Window { to_end: size })
                }
                (TimeFunction::Hop, &[_, size]) => (size, Kind::Starts { size }),
                _ => return None,
            };
            // A window is open while its end is above the watermark.
            Time { family: family((time, lengths)), kind, ..time.plus(1i64.checked_sub(size)?)? }
        }
    };
    let is_exact = matches!(
        expr.get_type(schema),
        Ok(DataType::Timestamp(TimeUnit::Microsecond, _) | DataType::List(_) | DataType::Struct(_))
    );
    time.plus(length).filter(|_| is_exact)
}

/// The column that `expr` is or reaches into, and the field inside that column.
pub(super) fn field_of(mut expr: &Expr, schema: &DFSchema) -> Option<(usize, FieldPath)> {
    let mut names = Vec::new();
    while let Expr::ScalarFunction(call) = expr
        && call.name() == "get_field"
    {
        let (inner, own) = call.args.split_first()?;
        names.splice(..0, own.iter().map(|name| name.as_literal()?.try_as_str()?).collect::<Option<Vec<_>>>()?);
        expr = inner;
    }
    let index = schema.maybe_index_of_column(expr.try_as_col()?)?;
    Some((index, FieldPath::find(schema.field(index).data_type(), &names)?.0))
}

/// The column and its time, if `expr` reads that time unchanged.
pub(super) fn time_column(expr: &Expr, schema: &DFSchema, times: &[Option<Time>]) -> Option<(usize, Time)> {
    let (index, path) = field_of(expr, schema)?;
    Some((index, times[index].filter(|time| time.path == path)?))
}

/// Splits `expr` into a time and the constant length that `expr` adds to it.
pub(super) fn without_constants(mut expr: &Expr) -> (&Expr, i64) {
    let length_of = |expr: &Expr| match expr {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) => fixed_length_us(*interval),
        _ => None,
    };
    // A cast to another zone would move a time that has none.
    let keeps_value = |kind: &DataType| match kind {
        DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, zone) => {
            matches!(zone.as_deref(), None | Some("UTC" | "+00:00"))
        }
        _ => false,
    };
    let mut sum = 0i64;
    loop {
        let step = match expr {
            Expr::Alias(alias) => Some((alias.expr.as_ref(), 0)),
            Expr::Cast(cast) if keeps_value(cast.field.data_type()) => Some((cast.expr.as_ref(), 0)),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus, right }) => length_of(right)
                .map(|length| (left.as_ref(), length))
                .or(length_of(left).map(|length| (right.as_ref(), length))),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
                length_of(right).map(|length| (left.as_ref(), -length))
            }
            _ => match TimeFunction::called_by(expr) {
                Some((TimeFunction::Shift, time, lengths)) => lengths.first().map(|length| (time, *length)),
                _ => None,
            },
        };
        let Some((inner, length)) = step else { return (expr, sum) };
        (expr, sum) = (inner, sum.saturating_add(length));
    }
}

/// The times of one column of `UNION ALL`, from the times of that column in each branch.
pub(super) fn united(branches: &[Time]) -> Option<Time> {
    let first = branches.first()?;
    if branches.iter().any(|time| time.path != first.path || time.zoned() != first.zoned()) {
        return None;
    }
    let shift = branches.iter().map(|time| time.shift).min()?;
    let parts: Vec<(u64, i64)> = branches.iter().map(|time| (time.family, time.shift - shift)).collect();
    let kind = if branches.iter().all(|time| time.kind == first.kind) { first.kind } else { Kind::Event };
    Some(Time { family: family(parts), shift, kind, ..*first })
}
