// SPDX-License-Identifier: Apache-2.0
//! Resolves arithmetic, comparisons and `||`. DataFusion's integers wrap, and its floats divide by zero.

use crate::casts::{INTERVAL, NUMERIC, NUMERIC_SCALE, TIME, TIMESTAMP, unify};
use crate::kernel::{Operand, by_batch, by_column, by_row, out_of_range};
use crate::times::DAY_US;
use crate::{functions, intervals, json, numbers, patterns};
use DataType::{Boolean, Date32, Float32, Float64, Int64, Time32, Time64, Timestamp, UInt64, Utf8};
use Operator::{Divide, Minus, Multiply, Plus};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Datum};
use datafusion::arrow::compute::{cast, kernels::numeric};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, Result, ScalarValue, not_impl_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::type_coercion::binary::BinaryTypeCoercer;
use datafusion::logical_expr::{ExprSchemable, Operator, binary_expr};
use datafusion::physical_expr_common::datum::apply;

const SYMBOLS: [(&str, Operator); 10] = [
    ("+", Plus),
    ("-", Minus),
    ("*", Multiply),
    ("/", Divide),
    ("=", Operator::Eq),
    ("<>", Operator::NotEq),
    ("<", Operator::Lt),
    ("<=", Operator::LtEq),
    (">", Operator::Gt),
    (">=", Operator::GtEq),
];

/// Turns an operator into a call if the planner would refuse its types before the analyzer sees them.
#[derive(Debug)]
pub(crate) struct MissingOperators;

impl ExprPlanner for MissingOperators {
    fn plan_binary_op(&self, raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let written = raw.op.to_string();
        // The planner itself reports an unknown column, and types that fit no operator here either.
        if let Some((symbol, operator)) = SYMBOLS.into_iter().find(|(symbol, _)| *symbol == written)
            && let (Ok(left), Ok(right)) = (raw.left.get_type(schema), raw.right.get_type(schema))
            && BinaryTypeCoercer::new(&left, &operator, &right).get_result_type().is_err()
        {
            let call = functions::deferred(symbol, None).call(vec![raw.left.clone(), raw.right.clone()]);
            if call.get_type(schema).is_ok() {
                return Ok(PlannerResult::Planned(call));
            }
        }
        Ok(PlannerResult::Original(raw))
    }
}

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    match (SYMBOLS.into_iter().find(|(symbol, _)| *symbol == name), operands) {
        (Some((_, operator)), [left, right]) => binary(left, operator, right),
        _ => Ok(None),
    }
}

pub(crate) fn binary(left: &Operand, operator: Operator, right: &Operand) -> Result<Option<Operand>> {
    use Operator::*;
    Ok(Some(match operator {
        Plus | Minus | Multiply | Divide | Modulo => return arithmetic(left, operator, right).map(Some),
        Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom => {
            let sides = comparable(&[left.clone(), right.clone()])?;
            plain(&sides[0], operator, &sides[1])?
        }
        StringConcat if json::is_jsonb(left) || json::is_jsonb(right) => {
            return not_impl_err!("|| cannot merge JSON. Cast both sides to TEXT to join their texts.");
        }
        StringConcat if left.is_text() != right.is_text() => plain(&left.to(&Utf8)?, operator, &right.to(&Utf8)?)?,
        BitwiseShiftLeft if left.kind == DataType::Int32 => plain(left, operator, &right.to(&left.kind)?)?,
        RegexMatch => patterns::matches(left, right, "")?,
        RegexIMatch => patterns::matches(left, right, "i")?,
        RegexNotMatch => Operand::new(!patterns::matches(left, right, "")?.expr, Boolean),
        RegexNotIMatch => Operand::new(!patterns::matches(left, right, "i")?.expr, Boolean),
        _ => return Ok(None),
    }))
}

pub(crate) fn negative(value: &Operand) -> Option<Operand> {
    let checked = || by_column("subtract", value, value.kind.clone(), |column| Ok(numeric::neg(column)?));
    value.kind.is_signed_integer().then(checked)
}

/// Converts values so that Arrow compares them with each other as PostgreSQL would.
pub(crate) fn comparable(operands: &[Operand]) -> Result<Vec<Operand>> {
    if operands.iter().any(json::is_jsonb) {
        return operands.iter().map(json::jsonb).collect();
    }
    let are_numbers = operands.iter().all(|operand| operand.kind.is_numeric());
    let has = |kind| are_numbers && operands.iter().any(|operand| operand.kind == kind);
    let all_as = |kind| operands.iter().map(|operand| operand.to(&kind)).collect::<Result<Vec<_>>>();
    let unified = if has(Float32) || has(Float64) {
        all_as(Float64)?
    } else if has(NUMERIC) && has(Int64) {
        all_as(DataType::Decimal256(76, NUMERIC_SCALE))?
    } else {
        unify(operands)?
    };
    // A comparison with any other constant does not depend on the sign of a zero, and stays fit to skip files.
    let is_not_zero = |operand: &&Operand| match operand.expr.as_literal() {
        Some(ScalarValue::Int64(value)) => *value != Some(0),
        Some(ScalarValue::Decimal128(value, ..)) => *value != Some(0),
        _ => false,
    };
    // DataFusion can run a correlated subquery only if that subquery compares plain columns.
    let is_correlated = operands.iter().any(|operand| operand.kind.is_floating() && operand.expr.contains_outer());
    if is_correlated || operands.iter().filter(is_not_zero).count() + 1 >= operands.len() {
        return Ok(unified);
    }
    unified.iter().map(sort_key).collect()
}

/// Arrow orders intervals field by field, so that a day exceeds 25 hours.
pub(crate) fn sort_key(value: &Operand) -> Result<Operand> {
    if matches!(value.kind, DataType::Interval(_)) { intervals::length(value) } else { Ok(group_key(value)) }
}

/// Arrow tells -0 from 0, and adding 0 turns the one into the other.
pub(crate) fn group_key(value: &Operand) -> Operand {
    if !value.kind.is_floating() {
        return value.clone();
    }
    by_column("unsigned_zero", value, value.kind.clone(), |column| map_floats(column, |value| value + 0.0))
}

pub(crate) fn map_floats(column: &ArrayRef, change: impl Fn(f64) -> f64) -> Result<ArrayRef> {
    let changed = cast(column, &Float64)?.as_primitive::<Float64Type>().unary::<_, Float64Type>(change);
    Ok(cast(&changed, column.data_type())?)
}

pub(crate) fn plain(left: &Operand, operator: Operator, right: &Operand) -> Result<Operand> {
    let kind = BinaryTypeCoercer::new(&left.kind, &operator, &right.kind).get_result_type()?;
    Ok(Operand::new(binary_expr(left.expr.clone(), operator, right.expr.clone()), kind))
}

pub(crate) fn arithmetic(left: &Operand, operator: Operator, right: &Operand) -> Result<Operand> {
    if left.kind.is_temporal() || right.kind.is_temporal() {
        return temporal(left, operator, right);
    }
    let number = |own: &Operand, other: &Operand| match own.kind {
        _ if own.quoted().is_some() && other.kind.is_decimal() => own.to_decimal(),
        _ if own.quoted().is_some() => own.to(&other.kind),
        _ if own.is_numeric && own.kind.is_integer() => own.to_decimal(),
        // Ranks and lengths are unsigned, and DataFusion would mix them with other integers as decimals.
        UInt64 => own.to(&Int64),
        _ => Ok(own.clone()),
    };
    let sides = [number(left, right)?, number(right, left)?];
    let [left, right] = &sides;
    let (name, kernel): (_, fn(&dyn Datum, &dyn Datum) -> _) = match operator {
        Plus => ("add", numeric::add),
        Minus => ("subtract", numeric::sub),
        Multiply => ("multiply", numeric::mul),
        Divide => ("divide", numeric::div),
        _ => ("remainder", numeric::rem),
    };
    if !left.kind.is_numeric() || !right.kind.is_numeric() {
        plain(left, operator, right)
    } else if left.kind.is_floating() || right.kind.is_floating() {
        let kind = if left.kind == Float32 && right.kind == Float32 { Float32 } else { Float64 };
        Ok(by_batch(name, [left.to(&kind)?, right.to(&kind)?], kind, move |sides| {
            apply(&sides[0], &sides[1], |left, right| checked_floats(kernel(left, right)?, left, right))
        }))
    } else if left.kind.is_integer() && right.kind.is_integer() {
        // The kernel's signature makes DataFusion widen the narrower side.
        let kind = plain(left, operator, right)?.kind;
        let sides = sides.map(|side| Operand::new(side.expr, kind.clone()));
        Ok(by_batch(name, sides, kind, move |sides| apply(&sides[0], &sides[1], kernel)))
    } else {
        numbers::decimal_arithmetic(left, operator, right)
    }
}

/// Finite operands must give a finite result.
fn checked_floats(result: ArrayRef, left: &dyn Datum, right: &dyn Datum) -> Result<ArrayRef, ArrowError> {
    let floats = |column: &dyn Array| cast(column, &Float64).map(|wide| wide.as_primitive::<Float64Type>().clone());
    let results = floats(&result)?;
    if results.values().iter().fold(true, |all, value| all & value.is_finite()) {
        return Ok(result);
    }
    let sides = [floats(left.get().0)?, floats(right.get().0)?];
    for row in (0..results.len()).filter(|row| results.is_valid(*row) && !results.value(*row).is_finite()) {
        let [left, right] = sides.each_ref().map(|side| side.value(row.min(side.len() - 1)));
        if left.is_finite() && right.is_finite() {
            return Err(if right == 0.0 { ArrowError::DivideByZero } else { out_of_range("double precision").into() });
        }
    }
    // The processor may set the sign of a NaN, which Arrow then sorts below every number.
    Ok(map_floats(&result, |value| if value.is_nan() { f64::NAN } else { value })?)
}

fn temporal(left: &Operand, operator: Operator, right: &Operand) -> Result<Operand> {
    let is_commuted = match operator {
        Multiply => right.is_interval(),
        Plus => left.is_interval() && matches!(right.kind, Date32 | Time32(_) | Time64(_)),
        _ => false,
    };
    let [left, right] = if is_commuted { [right, left] } else { [left, right] };
    match (&left.kind, operator) {
        (_, Multiply | Divide) if left.is_interval() => intervals::scaled(left, operator, right),
        (Timestamp(..), Plus) if right.quoted().is_some() => plain(left, operator, &right.to(&INTERVAL)?),
        (_, Plus | Minus) if right.quoted().is_some() => plain(left, operator, &right.to(&left.kind)?),
        (Date32, Plus | Minus) if right.is_interval() => plain(&left.to(&TIMESTAMP)?, operator, right),
        (Time32(_) | Time64(_), Plus | Minus) if right.is_interval() => {
            let sign: i64 = if operator == Plus { 1 } else { -1 };
            let operands = [left.to(&TIME)?.arrow_cast(&Int64), right.to(&INTERVAL)?, Operand::constant(sign)];
            Ok(by_row("shift_time", operands, TIME, |row| {
                Ok(Some((row.integer(0) + row.interval(1).nanoseconds / 1000 * row.integer(2)).rem_euclid(DAY_US)))
            }))
        }
        _ => {
            let sides = unify(&[left.clone(), right.clone()])?;
            plain(&sides[0], operator, &sides[1])
        }
    }
}
