// SPDX-License-Identifier: Apache-2.0
//! The functions that lowered windows call. Lengths are literals in microseconds.
//!
//! Owns: the arithmetic of windows, which are half-open and aligned to 1970. Must not know: watermarks.
//!
//! `date_bin` and intervals would do the same, but they convert every value to a calendar date or to nanoseconds.

use crate::zones::{self, ZonedWindows};
use datafusion::arrow::array::{ArrayRef, AsArray, ListArray, TimestampMicrosecondArray};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::compute::try_binary;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, TimeUnit, TimestampMicrosecondType};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::prelude::SessionContext;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// `window_time` and the event time of a window's result lie this long before the window's end, as in Flink.
pub(crate) const LAST_MILLISECOND_US: i64 = 1000;

/// Adds the functions that [`crate::lower`] needs, and PostgreSQL's dialect.
pub fn register(context: &SessionContext) {
    for function in TimeFunction::ALL {
        let signature = Signature::user_defined(Volatility::Immutable);
        context.register_udf(ScalarUDF::new_from_impl(Registered { function, signature }));
    }
    dialect::register(context);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TimeFunction {
    /// `(time, size)`: the start of the window.
    Tumble,
    /// `(time, slide, size)`: the list of the starts of all windows, earliest first.
    Hop,
    /// `(time, slide, size)`: the start of the last window. In a job's `GROUP BY`, the call stands for all windows.
    Slice,
    /// `(time, slide, size, zone)`: like `Hop`, by the clock of a time zone.
    ZonedStarts,
    /// `(start, slide, size, zone)`: the end of such a window.
    ZonedEnd,
    /// `(time, gap)`: the time itself. In a job's `GROUP BY`, the call asks for sessions.
    Session,
    /// `(time, length)`: the sum. The length may be a column.
    Shift,
}

impl TimeFunction {
    const ALL: [TimeFunction; 7] =
        [Self::Tumble, Self::Hop, Self::Slice, Self::ZonedStarts, Self::ZonedEnd, Self::Session, Self::Shift];

    fn name(self) -> &'static str {
        match self {
            TimeFunction::Tumble => "tumble_window_start",
            TimeFunction::Hop => "hop_window_starts",
            TimeFunction::Slice => "hop_window_slice",
            TimeFunction::ZonedStarts => "zoned_window_starts",
            TimeFunction::ZonedEnd => "zoned_window_end",
            TimeFunction::Session => "session_window",
            TimeFunction::Shift => "add_microseconds",
        }
    }

    /// The function, the time and the lengths, if `expr` is such a call.
    pub fn called_by(expr: &Expr) -> Option<(TimeFunction, &Expr, Vec<i64>)> {
        let Expr::ScalarFunction(call) = expr else { return None };
        let function = Self::ALL.into_iter().find(|function| function.name() == call.name())?;
        let (time, lengths) = call.args.split_first()?;
        let length = |length: &Expr| match length {
            Expr::Literal(ScalarValue::Int64(length), _) => *length,
            _ => None,
        };
        Some((function, time, lengths.iter().take(2).map(length).collect::<Option<_>>()?))
    }

    /// The windows that a call of `ZonedStarts` or `ZonedEnd` names.
    pub fn zoned_windows(expr: &Expr) -> Option<ZonedWindows> {
        let Expr::ScalarFunction(call) = expr else { return None };
        let &[slide, size] = TimeFunction::called_by(expr)?.2.as_slice() else { return None };
        ZonedWindows::new(call.args.get(3)?.as_literal()?.try_as_str()??, slide, size)
    }
}

impl fmt::Display for TimeFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Registered {
    function: TimeFunction,
    signature: Signature,
}

impl ScalarUDFImpl for Registered {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let mut coerced = vec![DataType::Int64; types.len()];
        coerced.iter_mut().skip(3).for_each(|zone| *zone = DataType::Utf8);
        match types.first() {
            Some(DataType::Timestamp(_, zone)) => coerced[0] = DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
            _ => return plan_err!("The time of a window must be a TIMESTAMP column"),
        }
        Ok(coerced)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let time = self.coerce_types(types)?.swap_remove(0);
        let is_list = matches!(self.function, TimeFunction::Hop | TimeFunction::ZonedStarts);
        Ok(if is_list { DataType::new_list(time, true) } else { time })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let length = |argument: &ColumnarValue| match argument {
            ColumnarValue::Scalar(ScalarValue::Int64(length)) => *length,
            _ => None,
        };
        let lengths: Vec<i64> = call.args[1..].iter().take(2).map(length).collect::<Option<_>>().unwrap_or_default();
        let column = call.args[0].to_array(call.number_rows)?;
        let times = column.as_primitive::<TimestampMicrosecondType>();
        let mapped = |result: Result<TimestampMicrosecondArray, ArrowError>| -> Result<ArrayRef> {
            Ok(Arc::new(result?.with_data_type(column.data_type().clone())))
        };
        let listed = |(starts, offsets): (Vec<i64>, OffsetBuffer<i32>)| -> Result<ArrayRef> {
            let field = Arc::new(Field::new_list_field(column.data_type().clone(), true));
            Ok(Arc::new(ListArray::try_new(field, offsets, mapped(Ok(starts.into()))?, None)?))
        };
        let zoned = |slide, size| match call.args.get(3) {
            Some(ColumnarValue::Scalar(ScalarValue::Utf8(Some(zone)))) => ZonedWindows::new(zone, slide, size),
            _ => None,
        };
        Ok(ColumnarValue::Array(match (self.function, lengths.as_slice()) {
            (TimeFunction::Tumble, &[size]) | (TimeFunction::Slice, &[size, _]) if size > 0 => {
                mapped(times.try_unary(|time| time.checked_sub(time.rem_euclid(size)).ok_or_else(out_of_range)))?
            }
            (TimeFunction::Shift, &[length]) => {
                mapped(times.try_unary(|time| time.checked_add(length).ok_or_else(out_of_range)))?
            }
            (TimeFunction::Hop, &[slide, size]) if slide > 0 && (1..=100).contains(&(size / slide)) => {
                listed(hop_starts(times, slide, size)?)?
            }
            (TimeFunction::Shift, []) if call.args.len() == 2 => {
                let lengths = call.args[1].to_array(call.number_rows)?;
                let sum = |time: i64, length| time.checked_add(length).ok_or_else(out_of_range);
                mapped(try_binary(times, lengths.as_primitive::<Int64Type>(), sum))?
            }
            (TimeFunction::ZonedStarts, &[slide, size]) if let Some(windows) = zoned(slide, size) => {
                listed(zoned_starts(times, windows)?)?
            }
            (TimeFunction::ZonedEnd, &[slide, size]) if let Some(windows) = zoned(slide, size) => {
                let mut ends = BTreeMap::new();
                let mut end = |start| *ends.entry(start).or_insert_with(|| windows.end(start));
                mapped(Ok(times.iter().map(|start| start.map(&mut end)).collect()))?
            }
            (TimeFunction::Session, &[gap]) if gap > 0 => column.clone(),
            _ => return exec_err!("{} needs constant lengths in microseconds", self.function),
        }))
    }
}

fn out_of_range() -> ArrowError {
    ArrowError::ComputeError("The window of a time lies outside the range of timestamps".to_owned())
}

fn hop_starts(times: &TimestampMicrosecondArray, slide: i64, size: i64) -> Result<(Vec<i64>, OffsetBuffer<i32>)> {
    let mut starts = Vec::with_capacity(times.len() * (size / slide) as usize);
    let mut counts = Vec::with_capacity(times.len());
    for time in times {
        let before = starts.len();
        if let Some(time) = time {
            let ended = time.checked_sub(size).ok_or_else(out_of_range)?;
            let first = ended + (slide - ended.rem_euclid(slide));
            starts.extend((first..=time).step_by(slide as usize));
        }
        counts.push(starts.len() - before);
    }
    Ok((starts, OffsetBuffer::from_lengths(counts)))
}

fn zoned_starts(times: &TimestampMicrosecondArray, windows: ZonedWindows) -> Result<(Vec<i64>, OffsetBuffer<i32>)> {
    let mut starts = Vec::new();
    let mut counts = Vec::with_capacity(times.len());
    // Neighbouring rows mostly have the same windows.
    let (mut known_starts, mut known_times) = windows.starts(0);
    for time in times {
        let Some(time) = time else {
            counts.push(0);
            continue;
        };
        if !zones::TIMES_US.contains(&time) {
            return Err(out_of_range().into());
        }
        if !known_times.contains(&time) {
            (known_starts, known_times) = windows.starts(time);
        }
        starts.extend(&known_starts);
        counts.push(known_starts.len());
    }
    Ok((starts, OffsetBuffer::from_lengths(counts)))
}
