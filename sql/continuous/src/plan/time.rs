// SPDX-License-Identifier: Apache-2.0
//! Follows event times through a plan, to learn which columns the watermark bounds, and at what distance.
//!
//! Owns: that knowledge. Must not know: operators.

use crate::functions::TimeFunction;
use crate::graph::TimeColumn;
use crate::syntax::fixed_length_us;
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
        slide: i64,
        size: i64,
    },
}

pub(super) fn family(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

impl Time {
    pub fn at(self, index: usize) -> TimeColumn {
        TimeColumn { index, shift: self.shift }
    }

    /// The same values, arriving `length` later.
    pub fn delayed(self, length: i64) -> Option<Time> {
        Some(Time { kind: self.kind, ..self.plus(-length)? })
    }

    pub fn plus(self, length: i64) -> Option<Time> {
        let kind = match self.kind {
            Kind::Window { to_end } => Kind::Window { to_end: to_end.checked_sub(length)? },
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
        (Expr::Column(column), _) => times[schema.maybe_index_of_column(column)?]?,
        (_, Some((function, time, lengths))) => {
            let time = time_of(time, schema, times)?;
            let (size, kind) = match (function, lengths.as_slice()) {
                (TimeFunction::Tumble, &[size]) => (size, Kind::Window { to_end: size }),
                (TimeFunction::Hop, &[slide, size]) => (size, Kind::Starts { slide, size }),
                _ => return None,
            };
            // A window is open while its end is above the watermark.
            Time { family: family((time, lengths)), kind, ..time.plus(1i64.checked_sub(size)?)? }
        }
        _ => return None,
    };
    let is_exact =
        matches!(expr.get_type(schema), Ok(DataType::Timestamp(TimeUnit::Microsecond, _) | DataType::List(_)));
    time.plus(length).filter(|_| is_exact)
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
    let shift = branches.iter().map(|time| time.shift).min()?;
    let parts: Vec<(u64, i64)> = branches.iter().map(|time| (time.family, time.shift - shift)).collect();
    let kind = if branches.iter().all(|time| time.kind == first.kind) { first.kind } else { Kind::Event };
    Some(Time { family: family(parts), shift, kind })
}
