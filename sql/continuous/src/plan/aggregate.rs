// SPDX-License-Identifier: Apache-2.0
//! Compiles `GROUP BY` and `OVER`.
//!
//! Owns: the choice between windows, sessions and upserts, and the frames that a job runs. Must not know: joins.

use super::time::{Kind, Time, family, time_of};
use super::{Compiler, KeyPart, Stream, no_event_time, plain_schema};
use crate::Refusal;
use crate::flow::{fields_of, schema_of};
use crate::functions::TimeFunction;
use crate::internals::{Aggregate, Aggregates, Expression};
use crate::operators::grouping::{Group, Grouping};
use crate::operators::over::{Frame, Over, Start};
use crate::operators::sessions::Sessions;
use crate::operators::updating::Updating;
use crate::operators::windows::Windows;
use crate::syntax::fixed_length_us;
use datafusion::arrow::compute::SortOptions;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunctionParams};
use datafusion::logical_expr::{self as logical, Expr, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition};
use std::sync::Arc;

/// The group that ends the groups of a `GROUP BY`.
enum Ending<'a> {
    Window { expr: &'a Expr, time: Time, to_end: i64 },
    Session { expr: &'a Expr, time: Time, gap: i64 },
    Never,
}

fn unaliased(mut expr: &Expr) -> &Expr {
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

fn session_call(group: &Expr) -> Option<(&Expr, i64)> {
    match TimeFunction::called_by(unaliased(group))? {
        (TimeFunction::Session, time, lengths) => {
            Some((time, *lengths.first().filter(|gap| (1..1 << 56).contains(*gap))?))
        }
        _ => None,
    }
}

fn ending<'a>(groups: &'a [Expr], schema: &DFSchema, times: &[Option<Time>]) -> Result<Ending<'a>, Refusal> {
    if let Some((expr, gap)) = groups.iter().find_map(session_call) {
        return Ok(Ending::Session { expr, time: time_of(expr, schema, times).ok_or_else(no_event_time)?, gap });
    }
    let window = |expr| match time_of(expr, schema, times)? {
        time @ Time { kind: Kind::Window { to_end }, .. } => Some(Ending::Window { expr, time, to_end }),
        _ => None,
    };
    Ok(groups.iter().find_map(window).unwrap_or(Ending::Never))
}

/// Whether `call` is `name(time)` and nothing more.
fn is_bound(call: &Expr, name: &str, time: &Expr) -> bool {
    let Expr::AggregateFunction(AggregateFunction { func, params }) = unaliased(call) else { return false };
    func.name() == name && params.filter.is_none() && params.args.as_slice() == std::slice::from_ref(time)
}

impl<'a> Compiler<'a> {
    pub(super) fn aggregate(&mut self, plan: &'a logical::Aggregate) -> Result<Stream, Refusal> {
        if plan.group_expr.iter().any(|group| matches!(unaliased(group), Expr::GroupingSet(_))) {
            let reason = "A job cannot run GROUPING SETS, ROLLUP or CUBE";
            return Err(Refusal::unsupported(reason, "Create one job for each grouping"));
        }
        let input = self.appending(&plan.input, "an aggregate")?;
        let schema = plan.input.schema();
        let ending = ending(&plan.group_expr, schema, &input.times)?;
        let mut times = vec![None; plan.schema.fields().len()];
        let mut keys = Vec::new();
        let mut groups = Vec::new();
        let mut key_parts = Vec::new();
        let mut window = KeyPart { name: "window_start or window_end".to_owned(), columns: Vec::new() };
        for (at, group) in plan.group_expr.iter().enumerate() {
            groups.push(match (&ending, time_of(group, schema, &input.times)) {
                (Ending::Window { time, .. }, Some(own)) if own.family == time.family => {
                    times[at] = Some(own);
                    window.columns.push(at);
                    Group::Time(own.shift - time.shift)
                }
                (Ending::Session { .. }, _) if session_call(group).is_some() => Group::Time(0),
                _ => {
                    keys.push(Expression::new(group, schema)?);
                    key_parts.push(KeyPart { name: group.qualified_name().1, columns: vec![at] });
                    Group::Key(keys.len() - 1)
                }
            });
        }
        let calls = plan.aggr_expr.iter().map(|call| Aggregate::new(call, schema)).collect::<Result<_, _>>()?;
        let grouping = Grouping {
            groups,
            keys: schema_of(keys.iter().map(|key| (key.name.as_str(), &key.kind))),
            aggregates: Arc::new(Aggregates::new(calls)),
            schema: plain_schema(&plan.schema),
        };
        let mut prepared: Vec<Expression> = keys.iter().chain(grouping.aggregates.inputs()).cloned().collect();
        if let Ending::Window { expr, .. } | Ending::Session { expr, .. } = ending {
            prepared.insert(0, Expression::new(expr, schema)?);
            self.timed.extend(&input.inputs);
        }
        let source = [self.add_projection(prepared, input.node)];
        let node = match ending {
            Ending::Window { time, to_end, .. } => self.add(Windows::new(grouping, time.at(0), to_end), &source),
            Ending::Session { expr, time, gap } => {
                for (call, at) in plan.aggr_expr.iter().zip(plan.group_expr.len()..) {
                    if is_bound(call, "max", expr) {
                        let kind = Kind::Window { to_end: gap };
                        times[at] = Some(Time { family: family((time, gap)), shift: time.shift - gap, kind });
                    }
                    if is_bound(call, "min", expr) || is_bound(call, "max", expr) {
                        window.columns.push(at);
                    }
                }
                self.add(Sessions::new(grouping, time.at(0), gap)?, &source)
            }
            Ending::Never => self.add(Updating::new(grouping, self.ttl)?, &source),
        };
        let is_updating = matches!(ending, Ending::Never);
        if !is_updating {
            key_parts.insert(0, window);
        }
        Ok(Stream { node, times, inputs: input.inputs, key: Some(key_parts), is_updating, table: None })
    }

    pub(super) fn over(&mut self, plan: &'a logical::Window) -> Result<Stream, Refusal> {
        let mut stream = self.appending(&plan.input, "OVER")?;
        let schema = plan.input.schema();
        for expr in &plan.window_expr {
            let Expr::WindowFunction(function) = unaliased(expr) else {
                return Err(Refusal::Invalid(format!("{expr} is no window function.")));
            };
            let WindowFunctionDefinition::AggregateUDF(aggregate) = &function.fun else {
                let reason =
                    format!("A job runs only aggregates with OVER, so no top-N and no {}()", function.fun.name());
                return Err(Refusal::unsupported(
                    reason,
                    "Join with the max() of a window, or rank when you query the result",
                ));
            };
            let WindowFunctionParams { args, distinct, filter, null_treatment, .. } = function.params.clone();
            let call =
                AggregateFunction::new_udf(aggregate.clone(), args, distinct, filter, Vec::new(), null_treatment);
            let call = Aggregate::new(&Expr::AggregateFunction(call), schema)?;
            let (frame, time) = frame_of(&function.params, schema, &stream.times)?;
            if !matches!(frame.start, Start::Unbounded) && !call.can_slide() {
                let reason = format!("{}() cannot forget the rows that leave its frame", aggregate.name());
                return Err(Refusal::unsupported(reason, "Group by HOP, or start the frame at UNBOUNDED PRECEDING"));
            }
            // Rows wait for this time alone, so the watermark no longer bounds the others.
            stream.times.iter_mut().for_each(|own| *own = own.filter(|own| own.family == time.family));
            stream.times.push(None);
            let output = schema_of(fields_of(plan.schema.as_arrow()).take(stream.times.len()));
            stream.node = self.add(Over::new(frame, call, self.ttl, output)?, &[stream.node]);
        }
        self.timed.extend(&stream.inputs);
        Ok(stream)
    }
}

fn frame_of(over: &WindowFunctionParams, schema: &DFSchema, times: &[Option<Time>]) -> Result<(Frame, Time), Refusal> {
    let first = over.order_by.first().filter(|first| first.asc).and_then(|first| unaliased(&first.expr).try_as_col());
    let index = first.and_then(|column| schema.maybe_index_of_column(column));
    let Some((index, time)) = index.and_then(|index| Some((index, times[index]?))) else {
        let reason = "OVER in a job must follow the event time, because a stream has no end to sort from";
        return Err(Refusal::unsupported(reason, "Begin its ORDER BY with the column of the WATERMARK, ascending"));
    };
    let frame = &over.window_frame;
    let start = match (frame.units, &frame.start_bound) {
        (WindowFrameUnits::Groups, _) => None,
        (_, bound @ WindowFrameBound::Preceding(_)) if bound.is_unbounded() => Some(Start::Unbounded),
        (WindowFrameUnits::Rows, WindowFrameBound::CurrentRow) => Some(Start::Rows(0)),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(ScalarValue::UInt64(Some(count)))) => {
            u32::try_from(*count).ok().map(|count| Start::Rows(count as usize))
        }
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(ScalarValue::IntervalMonthDayNano(Some(length)))) => {
            fixed_length_us(*length).filter(|length| *length >= 0).map(Start::Time)
        }
        _ => None,
    };
    let Some(start) = start.filter(|_| frame.end_bound == WindowFrameBound::CurrentRow) else {
        let reason =
            "A job's frame starts a number of rows or a fixed time before the current row, and ends at that row";
        let alternative = "Write ROWS BETWEEN 9 PRECEDING AND CURRENT ROW, or RANGE with an INTERVAL of days or less";
        return Err(Refusal::unsupported(reason, alternative));
    };
    let mut order = Vec::new();
    for key in &over.order_by[1..] {
        order.push((Expression::new(&key.expr, schema)?, SortOptions::new(!key.asc, key.nulls_first)));
    }
    let keys = over.partition_by.iter().map(|key| Expression::new(key, schema)).collect::<Result<_, _>>()?;
    let holds_peers = frame.units == WindowFrameUnits::Range;
    Ok((Frame { start, holds_peers, time: time.at(index), keys, order }, time))
}
