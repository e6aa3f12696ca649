// SPDX-License-Identifier: Apache-2.0
//! Corrects DataFusion's aggregates: `sum` wraps around, `min` and `max` mishandle NaN and outlive the last value of a
//! frame, `avg` cuts a decimal, and `percentile_cont` interpolates with six digits.
//!
//! Invariant: a corrected function has the name, the types and the state of the original, as checkpoints require.

use crate::casts::NUMERIC_SCALE;
use crate::intervals;
use crate::kernel::{Operand, out_of_range};
use crate::moments::SlidingMoments;
use datafusion::arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, BooleanArray, PrimitiveArray,
};
use datafusion::arrow::compute::{filter, is_not_null, sum_checked};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, FieldRef, Float64Type, Int64Type};
use datafusion::common::{Result, ScalarValue, internal_err, not_impl_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature};
use datafusion::physical_expr::NullState;
use datafusion::physical_expr::expressions::Literal;
use std::sync::Arc;

/// Replaces `function` if necessary, and returns its operands.
pub(crate) fn resolve(function: &mut Arc<AggregateUDF>, operands: &[Operand]) -> Result<Vec<Operand>> {
    let name = function.name().to_owned();
    let is_exact =
        |operand: &Operand| operand.kind.is_signed_integer() || matches!(operand.kind, DataType::Decimal128(..));
    let orders_floats =
        matches!(name.as_str(), "min" | "max") && operands.iter().all(|each| each.kind == DataType::Float64);
    if orders_floats || name == "percentile_cont" || (name == "sum" && operands.iter().all(is_exact)) {
        correct(function);
    }
    let convert = |operand: &Operand| match name.as_str() {
        "min" | "max" if operand.is_interval() => intervals::duration(operand),
        // DataFusion adds four digits.
        "avg" if operand.kind.is_decimal() => operand.to(&DataType::Decimal128(38, NUMERIC_SCALE - 4)),
        "percentile_cont" => operand.to(&DataType::Float64),
        _ if name.starts_with("approx_percentile") && operand.kind.is_decimal() => operand.to(&DataType::Float64),
        _ => Ok(operand.clone()),
    };
    operands.iter().map(convert).collect()
}

pub(crate) fn resolve_window(function: &mut Arc<AggregateUDF>, operands: &[Operand]) -> Result<Vec<Operand>> {
    if matches!(function.name(), "min" | "max") || SlidingMoments::for_function(function.name()).is_some() {
        correct(function);
    }
    resolve(function, operands)
}

pub(crate) fn correct(function: &mut Arc<AggregateUDF>) {
    if !function.inner().is::<Corrected>() {
        *function = Arc::new(AggregateUDF::new_from_impl(Corrected(function.clone())));
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Corrected(Arc<AggregateUDF>);

impl AggregateUDFImpl for Corrected {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn state_fields(&self, call: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(call)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.0.order_sensitivity()
    }

    /// The accumulator sorts for itself, whatever the order of its input.
    fn with_beneficial_ordering(self: Arc<Self>, _is_ordered: bool) -> Result<Option<Arc<dyn AggregateUDFImpl>>> {
        Ok(Some(self))
    }

    fn supports_within_group_clause(&self) -> bool {
        self.0.supports_within_group_clause()
    }

    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let constant = call.exprs.last().and_then(|last| last.downcast_ref::<Literal>()).map(Literal::value);
        let fraction = match (self.name(), constant) {
            ("sum", _) if !can_wrap(call.return_type()) => return self.0.accumulator(call),
            ("sum", _) if !call.is_distinct => return Ok(Box::new(Sum(ScalarValue::try_from(call.return_type())?))),
            ("sum", _) => None,
            ("percentile_cont", Some(ScalarValue::Float64(Some(fraction)))) => {
                Some(if call.order_bys.iter().any(|key| key.options.descending) { 1.0 - fraction } else { *fraction })
            }
            _ => return self.0.accumulator(call),
        };
        Ok(Box::new(FromValues { inner: self.0.accumulator(call)?, fraction }))
    }

    fn create_sliding_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if let Some(moments) = SlidingMoments::for_function(self.name())
            && call.expr_fields.iter().all(|field| *field.data_type() == DataType::Float64)
            && !call.is_distinct
        {
            return Ok(Box::new(moments));
        }
        let null = ScalarValue::try_from(call.return_type())?;
        let inner = match self.name() {
            "sum" if call.is_distinct => return not_impl_err!("sum(DISTINCT …) cannot have a frame that loses rows."),
            "sum" if can_wrap(call.return_type()) => self.accumulator(call)?,
            "min" | "max" => self.0.create_sliding_accumulator(call)?,
            _ => return self.0.create_sliding_accumulator(call),
        };
        Ok(Box::new(Sliding { inner, null, value_count: 0 }))
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs) -> bool {
        self.name() != "percentile_cont" && self.0.groups_accumulator_supported(call)
    }

    fn create_groups_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let kind = call.return_type().clone();
        Ok(match (self.name(), &kind) {
            ("sum", DataType::Int64) => folds::<Int64Type>(kind, 0, i64::overflowing_add),
            ("sum", DataType::Decimal128(..)) => folds::<Decimal128Type>(kind, 0, i128::overflowing_add),
            // NaN is the largest value.
            ("min", DataType::Float64) => {
                folds::<Float64Type>(kind, f64::NAN, |least, value| (least.min(value), false))
            }
            ("max", DataType::Float64) => folds::<Float64Type>(kind, f64::NEG_INFINITY, |most, value| {
                (if value > most || value.is_nan() { value } else { most }, false)
            }),
            _ => self.0.create_groups_accumulator(call)?,
        })
    }
}

fn can_wrap(sum: &DataType) -> bool {
    matches!(sum, DataType::Int64 | DataType::Decimal128(..))
}

fn total(values: &ArrayRef) -> Result<ScalarValue> {
    match values.data_type() {
        DataType::Int64 => Ok(ScalarValue::Int64(sum_checked(values.as_primitive::<Int64Type>())?)),
        kind => {
            ScalarValue::new_primitive::<Decimal128Type>(sum_checked(values.as_primitive::<Decimal128Type>())?, kind)
        }
    }
}

#[derive(Debug)]
struct Sum(ScalarValue);

impl Sum {
    fn add(&mut self, value: ScalarValue) -> Result<()> {
        match (&mut self.0, value) {
            (ScalarValue::Int64(sum), ScalarValue::Int64(Some(value))) => {
                *sum = Some(sum.unwrap_or(0).add_checked(value)?);
            }
            (ScalarValue::Decimal128(sum, ..), ScalarValue::Decimal128(Some(value), ..)) => {
                *sum = Some(sum.unwrap_or(0).add_checked(value)?);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Accumulator for Sum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(total(&values[0])?)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(total(&values[0])?.arithmetic_negate()?)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.0.clone()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.0.clone())
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

/// `step` takes a group's result and a value. It gives the next result, and whether that result has overflowed.
fn folds<T: ArrowPrimitiveType + Send>(
    kind: DataType,
    start: T::Native,
    step: impl Fn(T::Native, T::Native) -> (T::Native, bool) + Send + Sync + 'static,
) -> Box<dyn GroupsAccumulator> {
    Box::new(Folds::<T, _> { results: Vec::new(), seen: NullState::new(), kind, start, step })
}

struct Folds<T: ArrowPrimitiveType, Step> {
    results: Vec<T::Native>,
    seen: NullState,
    kind: DataType,
    start: T::Native,
    step: Step,
}

impl<T, Step> GroupsAccumulator for Folds<T, Step>
where
    T: ArrowPrimitiveType + Send,
    Step: Fn(T::Native, T::Native) -> (T::Native, bool) + Send + Sync + 'static,
{
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        mask: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.results.resize(count, self.start);
        let mut has_wrapped = false;
        self.seen.accumulate(groups, values[0].as_primitive::<T>(), mask, count, |group, value| {
            let (next, wraps) = (self.step)(self.results[group], value);
            self.results[group] = next;
            has_wrapped |= wraps;
        });
        if has_wrapped {
            Err(out_of_range("of the sum; cast its argument to DECIMAL(38, 0) or DOUBLE"))
        } else {
            Ok(())
        }
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        mask: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.update_batch(states, groups, mask, count)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let results = PrimitiveArray::<T>::try_new(emit.take_needed(&mut self.results).into(), self.seen.build(emit))?;
        Ok(Arc::new(results.with_data_type(self.kind.clone())))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit)?])
    }

    fn size(&self) -> usize {
        self.results.capacity() * size_of::<T::Native>() + self.seen.size()
    }
}

macro_rules! state_of_inner {
    () => {
        fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
            // DataFusion's `percentile_cont` merges only the first row of a batch.
            let row_of = |row| states.iter().map(|column| column.slice(row, 1)).collect::<Vec<_>>();
            (0..states[0].len()).try_for_each(|row| self.inner.merge_batch(&row_of(row)))
        }

        fn state(&mut self) -> Result<Vec<ScalarValue>> {
            self.inner.state()
        }

        fn size(&self) -> usize {
            size_of_val(self) + self.inner.size()
        }
    };
}

/// Hides nulls from `inner`, and gives null for a frame without a value.
#[derive(Debug)]
struct Sliding {
    inner: Box<dyn Accumulator>,
    null: ScalarValue,
    value_count: usize,
}

fn present(values: &ArrayRef) -> Result<ArrayRef> {
    Ok(if values.logical_null_count() == 0 { values.clone() } else { filter(values, &is_not_null(values)?)? })
}

impl Accumulator for Sliding {
    state_of_inner!();

    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = present(&values[0])?;
        self.value_count += values.len();
        self.inner.update_batch(&[values])
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = present(&values[0])?;
        self.value_count -= values.len();
        self.inner.retract_batch(&[values])
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if self.value_count == 0 { Ok(self.null.clone()) } else { self.inner.evaluate() }
    }
}

/// Computes a percentile, or without `fraction` the sum, from the list of values that is the state of `inner`.
#[derive(Debug)]
struct FromValues {
    inner: Box<dyn Accumulator>,
    fraction: Option<f64>,
}

impl Accumulator for FromValues {
    state_of_inner!();

    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let Some(ScalarValue::List(list)) = self.inner.state()?.pop() else {
            return internal_err!("a state is no list");
        };
        let Some(fraction) = self.fraction else { return total(list.values()) };
        let mut values: Vec<f64> = list.values().as_primitive::<Float64Type>().iter().flatten().collect();
        // Reading the state has emptied it.
        self.inner.merge_batch(&[list])?;
        values.sort_unstable_by(f64::total_cmp);
        let position = fraction * values.len().saturating_sub(1) as f64;
        let neighbours = values.get(position as usize).zip(values.get(position.ceil() as usize));
        let between =
            |(low, high): (&f64, &f64)| if low == high { *low } else { low + (high - low) * position.fract() };
        Ok(ScalarValue::Float64(neighbours.map(between)))
    }
}
