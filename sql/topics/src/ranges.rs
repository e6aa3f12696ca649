// SPDX-License-Identifier: Apache-2.0
//! Derives from a query's filters the offsets and times that can match in one partition.
//!
//! Invariant: the result covers every matching record. DataFusion applies the filters again, so more is harmless.

use crate::columns::SystemColumn;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

/// Deeper conditions restrict nothing.
const DEPTH_MAX: usize = 64;

/// The first and the last value that can match.
type Span = (i64, i64);
const ANY: Span = (i64::MIN, i64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub offsets: Span,
    pub times_ms: Span,
}

const EVERYTHING: Option<Window> = Some(Window { offsets: ANY, times_ms: ANY });

/// `None` if no record of the partition can pass all filters.
pub(crate) fn window(filters: &[Expr], partition: i32) -> Option<Window> {
    filters.iter().map(|filter| of(filter, partition, 0)).fold(EVERYTHING, both)
}

fn of(filter: &Expr, partition: i32, depth: usize) -> Option<Window> {
    let inner = |filter| of(filter, partition, depth + 1);
    match filter {
        _ if depth > DEPTH_MAX => EVERYTHING,
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => both(inner(left), inner(right)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => either(inner(left), inner(right)),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let swapped = op.swap().map_or(EVERYTHING, |op| compared(right, op, left, partition));
            both(compared(left, *op, right, partition), swapped)
        }
        Expr::Between(between) if !between.negated => both(
            compared(&between.expr, Operator::GtEq, &between.low, partition),
            compared(&between.expr, Operator::LtEq, &between.high, partition),
        ),
        Expr::InList(list) if !list.negated => {
            list.list.iter().map(|value| compared(&list.expr, Operator::Eq, value, partition)).fold(None, either)
        }
        _ => EVERYTHING,
    }
}

fn compared(column: &Expr, operator: Operator, value: &Expr, partition: i32) -> Option<Window> {
    let (Some(column), Some((floor, ceiling))) = (system_column(column), literal(value)) else { return EVERYTHING };
    let span = match operator {
        Operator::Eq => (ceiling, floor),
        Operator::GtEq => (ceiling, i64::MAX),
        Operator::Gt => (floor.saturating_add(1), i64::MAX),
        Operator::LtEq => (i64::MIN, floor),
        Operator::Lt => (i64::MIN, ceiling.saturating_sub(1)),
        _ => return EVERYTHING,
    };
    match column {
        SystemColumn::Partition if !(span.0..=span.1).contains(&partition.into()) => None,
        SystemColumn::Offset => Some(Window { offsets: span, times_ms: ANY }),
        SystemColumn::Timestamp => Some(Window { offsets: ANY, times_ms: span }),
        _ => EVERYTHING,
    }
}

/// Looks through the casts that keep a value exact.
fn system_column(expr: &Expr) -> Option<SystemColumn> {
    match expr {
        Expr::Column(column) => SystemColumn::named(&column.name),
        Expr::Cast(cast) => match (cast.field.data_type(), system_column(&cast.expr)?) {
            (DataType::Int64, SystemColumn::Partition) => Some(SystemColumn::Partition),
            // A cast to a time without a zone could be followed by a cast that reads that time in another zone.
            (DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, _), SystemColumn::Timestamp)
                if matches!(*cast.expr, Expr::Column(_)) =>
            {
                Some(SystemColumn::Timestamp)
            }
            _ => None,
        },
        _ => None,
    }
}

/// An integer, or a time in milliseconds, rounded down and up.
fn literal(expr: &Expr) -> Option<(i64, i64)> {
    let Expr::Literal(value, _) = expr else { return None };
    let (value, divisor) = match value {
        ScalarValue::Int32(value) => (i64::from((*value)?), 1),
        ScalarValue::Int64(value) => ((*value)?, 1),
        ScalarValue::TimestampMicrosecond(value, _) => ((*value)?, 1000),
        ScalarValue::TimestampNanosecond(value, _) => ((*value)?, 1_000_000),
        _ => return None,
    };
    let floor = value.div_euclid(divisor);
    Some((floor, floor + i64::from(value.rem_euclid(divisor) > 0)))
}

fn both(a: Option<Window>, b: Option<Window>) -> Option<Window> {
    let a = a?;
    let b = b?;
    let common = |a: Span, b: Span| Some((a.0.max(b.0), a.1.min(b.1))).filter(|(first, last)| first <= last);
    Some(Window { offsets: common(a.offsets, b.offsets)?, times_ms: common(a.times_ms, b.times_ms)? })
}

fn either(a: Option<Window>, b: Option<Window>) -> Option<Window> {
    let (Some(a), Some(b)) = (a, b) else { return a.or(b) };
    let hull = |a: Span, b: Span| (a.0.min(b.0), a.1.max(b.1));
    Some(Window { offsets: hull(a.offsets, b.offsets), times_ms: hull(a.times_ms, b.times_ms) })
}
