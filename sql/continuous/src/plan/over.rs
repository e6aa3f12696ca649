// SPDX-License-Identifier: Apache-2.0
//! Compiles `OVER`, and `ORDER BY` with `LIMIT`.
//!
//! Owns: the frames and rankings that a job runs. Must not know: joins.
//!
//! | The function follows | Operator | The result |
//! |---|---|---|
//! | any order, and ranks within a window | [`Top`] | only grows |
//! | the event time | [`Over`] | only grows |
//! | any order, and ranks up to a limit | [`Top`] | changes |

use super::time::{Time, time_column};
use super::{Compiler, KeyPart, Stream, plain_schema, unaliased};
use crate::Refusal;
use crate::flow::{fields_of, schema_of};
use crate::internals::{Aggregate, Expression};
use crate::operators::over::{Call, Frame, Over, Start};
use crate::operators::top::{Mode, Ranking, Top, TopQuery};
use crate::syntax::fixed_length_us;
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    self as logical, BinaryExpr, Expr, ExprSchemable, FetchType, LogicalPlan, Operator, SkipType, SortExpr,
    WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition, lit,
};

/// A job keeps the first rows of a partition as one value, and writes that value whenever it changes.
const RANK_MAX: u64 = 10_000;

/// The highest rank that `filter` keeps, if its input ends in a window function.
pub(super) fn rank_limit(filter: &logical::Filter) -> Option<u64> {
    let limit_of = |condition: &Expr| {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = unaliased(condition) else { return None };
        let (rank, op, bound) =
            if right.as_literal().is_some() { (left, *op, right) } else { (right, op.swap()?, left) };
        let bound = whole_number(bound).filter(|_| is_last_function(rank, &filter.input) == Some(true))?;
        match op {
            Operator::Eq | Operator::LtEq => Some(bound),
            Operator::Lt => Some(bound.saturating_sub(1)),
            _ => None,
        }
    };
    split_conjunction(&filter.predicate).into_iter().filter_map(limit_of).min()
}

fn whole_number(expr: &Expr) -> Option<u64> {
    let value =
        expr.as_literal().filter(|it| it.data_type().is_integer() || matches!(it, ScalarValue::Decimal128(_, _, 0)))?;
    value.cast_to(&DataType::UInt64).ok()?.try_into().ok()
}

/// Whether `expr` reads the result of the last function of a window step, through nothing but projections.
fn is_last_function<'a>(mut expr: &'a Expr, mut plan: &'a LogicalPlan) -> Option<bool> {
    loop {
        while let Expr::Cast(cast) = unaliased(expr) {
            expr = &cast.expr;
        }
        let index = plan.schema().maybe_index_of_column(unaliased(expr).try_as_col()?)?;
        while let LogicalPlan::SubqueryAlias(alias) = plan {
            plan = &alias.input;
        }
        let LogicalPlan::Projection(projection) = plan else {
            return Some(matches!(plan, LogicalPlan::Window(_)) && index + 1 == plan.schema().fields().len());
        };
        expr = &projection.expr[index];
        plan = &projection.input;
    }
}

fn unsorted() -> Refusal {
    let reason =
        "A stream has no end, so a job runs ORDER BY only with LIMIT, and LIMIT only with ORDER BY and without OFFSET";
    Refusal::unsupported(reason, "Sort and limit when you query the job's result")
}

fn sort_keys(order: &[SortExpr], schema: &DFSchema) -> Result<Vec<(Expression, SortOptions)>, Refusal> {
    order
        .iter()
        .map(|key| Ok((Expression::new(&key.expr, schema)?, SortOptions::new(!key.asc, key.nulls_first))))
        .collect()
}

/// The event time with which `order` begins.
fn leading_time(order: &[SortExpr], schema: &DFSchema, times: &[Option<Time>]) -> Option<(usize, Time)> {
    time_column(unaliased(&order.first().filter(|first| first.asc)?.expr), schema, times)
}

/// A partition and a row number identify a row. With a limit of 1, the partition alone does.
fn numbered_key(partition: &[Expr], schema: &DFSchema, times: &[Option<Time>], limit: Option<u64>) -> Vec<KeyPart> {
    let part = |key: &Expr| {
        let column = key.try_as_col().and_then(|column| schema.maybe_index_of_column(column));
        KeyPart { name: key.qualified_name().1, columns: column.into_iter().collect() }
    };
    let mut key: Vec<KeyPart> = partition.iter().map(part).collect();
    for part in &mut key {
        if let Some(window) = part.columns.first().and_then(|at| times[*at]) {
            part.columns =
                (0..times.len()).filter(|at| times[*at].is_some_and(|own| own.is_same_window(window))).collect();
        }
    }
    if limit != Some(1) {
        key.push(KeyPart { name: "the row number".to_owned(), columns: vec![times.len() - 1] });
    }
    key
}

impl<'a> Compiler<'a> {
    pub(super) fn limit(&mut self, plan: &'a logical::Limit) -> Result<Stream, Refusal> {
        let mut sorted = plan.input.as_ref();
        while let LogicalPlan::Projection(projection) = sorted {
            sorted = &projection.input;
        }
        let (LogicalPlan::Sort(_), SkipType::Literal(0), FetchType::Literal(Some(count))) =
            (sorted, plan.get_skip_type()?, plan.get_fetch_type()?)
        else {
            return Err(unsorted());
        };
        self.rank_limit = Some(count as u64);
        self.stream(&plan.input)
    }

    pub(super) fn sort(&mut self, plan: &'a logical::Sort) -> Result<Stream, Refusal> {
        let limit = self.rank_limit.take().ok_or_else(unsorted)?;
        let mut stream = self.rows(&plan.input, "ORDER BY")?;
        let input = plain_schema(plan.input.schema());
        let order = sort_keys(&plan.expr, plan.input.schema())?;
        let mode = self.changing_mode(&stream, limit)?;
        let query = TopQuery {
            mode,
            ranking: Ranking::RowNumber,
            limit,
            keys: Vec::new(),
            order,
            output: input.clone(),
            input,
        };
        self.add_top(query, &mut stream)?;
        Ok(stream)
    }

    pub(super) fn over(&mut self, plan: &'a logical::Window) -> Result<Stream, Refusal> {
        let last_limit = self.rank_limit.take();
        let mut stream = self.rows(&plan.input, "OVER")?;
        let schema = plan.input.schema();
        for (at, expr) in plan.window_expr.iter().enumerate() {
            let Expr::WindowFunction(function) = unaliased(expr) else {
                return Err(Refusal::Invalid(format!("{expr} is no window function.")));
            };
            let WindowFunctionParams { partition_by, order_by, .. } = &function.params;
            let columns = |count: usize| -> SchemaRef { schema_of(fields_of(plan.schema.as_arrow()).take(count)) };
            let input = columns(stream.times.len());
            stream.times.push(None);
            let output = columns(stream.times.len());
            let limit = last_limit.filter(|_| at + 1 == plan.window_expr.len());
            let mut windows = partition_by.iter().filter_map(|key| time_column(key, schema, &stream.times));
            let window = windows.find(|(_, time)| time.to_end().is_some());
            let follows_time = window.is_none() && leading_time(order_by, schema, &stream.times).is_some();
            let ranking = match function.fun.name() {
                "row_number" if !follows_time => Some(Ranking::RowNumber),
                "rank" => Some(Ranking::Rank),
                "dense_rank" => Some(Ranking::DenseRank),
                _ => None,
            };
            let waits_for = if let Some(ranking) = ranking {
                let limit = limit.unwrap_or(u64::MAX);
                let mode = match window {
                    Some((index, time)) => Mode::Windowed(time.at(index)),
                    None => self.changing_mode(&stream, limit)?,
                };
                let keys = partition_by.iter().map(|key| Expression::new(key, schema)).collect::<Result<_, _>>()?;
                let order = sort_keys(order_by, schema)?;
                self.add_top(TopQuery { mode, ranking, limit, keys, order, input, output }, &mut stream)?;
                window.map(|(_, time)| time)
            } else {
                let (frame, call, time) = ordered_call(function, schema, &stream)?;
                stream.node = self.add(Over::new(frame, call, self.ttl, output, &self.budget)?, &[stream.node]);
                Some(time)
            };
            if let Some(time) = waits_for {
                // Rows wait for this time alone, so the watermark no longer bounds the others.
                stream.times.iter_mut().for_each(|own| *own = own.filter(|own| own.is_same_window(time)));
                self.timed.extend(&stream.inputs);
            }
            // The key of the input stays if the result only grows, because a view need not select the row number then.
            if function.fun.name() == "row_number" && (stream.is_updating || stream.key.is_none() || limit == Some(1)) {
                stream.key = Some(numbered_key(partition_by, schema, &stream.times, limit));
            }
        }
        Ok(stream)
    }

    fn changing_mode(&self, input: &Stream, limit: u64) -> Result<Mode, Refusal> {
        if limit > RANK_MAX {
            let reason = format!("One row could change all ranks, so a job keeps at most the first {RANK_MAX} rows");
            return Err(Refusal::unsupported(reason, "Filter the rank as in WHERE n <= 10, or partition by a window"));
        }
        if input.is_updating {
            self.refuse_ttl().map(|()| Mode::Retracting)
        } else {
            Ok(Mode::Appending { ttl: self.ttl })
        }
    }

    fn add_top(&mut self, query: TopQuery, stream: &mut Stream) -> Result<(), Refusal> {
        stream.is_updating = !matches!(query.mode, Mode::Windowed(_));
        stream.node = self.add(Top::new(query, &self.budget)?, &[stream.node]);
        if stream.is_updating {
            stream.times.fill(None);
            stream.snapshot = Some(stream.node);
        }
        Ok(())
    }
}

/// A function that follows the event time.
fn ordered_call(function: &WindowFunction, schema: &DFSchema, input: &Stream) -> Result<(Frame, Call, Time), Refusal> {
    let name = function.fun.name();
    let over = &function.params;
    if input.is_updating {
        let reason = format!("The input of {name}() OVER keeps changing, and a job can only rank such rows");
        return Err(Refusal::unsupported(
            reason,
            "Join with a GROUP BY, or apply the function when you query the result",
        ));
    }
    let Some((index, time)) = leading_time(&over.order_by, schema, &input.times) else {
        let reason = "OVER in a job must follow the event time, because a stream has no end to sort from";
        return Err(Refusal::unsupported(reason, "Begin its ORDER BY with the column of the WATERMARK, ascending"));
    };
    let mut holds_peers = false;
    let (call, start) = match (&function.fun, name, over.args.as_slice()) {
        (WindowFunctionDefinition::AggregateUDF(aggregate), ..) => {
            let WindowFunctionParams { args, distinct, filter, null_treatment, .. } = over.clone();
            let call =
                AggregateFunction::new_udf(aggregate.clone(), args, distinct, filter, Vec::new(), null_treatment);
            let call = Aggregate::new(&Expr::AggregateFunction(call), schema)?;
            let start = start_of(&over.window_frame)?;
            if !matches!(start, Start::Unbounded) && !call.can_slide() {
                let reason = format!("{name}() cannot forget the rows that leave its frame");
                return Err(Refusal::unsupported(reason, "Group by HOP, or start the frame at UNBOUNDED PRECEDING"));
            }
            holds_peers = over.window_frame.units == WindowFrameUnits::Range;
            (Call::Aggregate(call), start)
        }
        (_, "row_number", _) => (Call::Aggregate(Aggregate::new(&count(lit(1i64)), schema)?), Start::Unbounded),
        (_, "lag", [value, rest @ ..])
            if over.null_treatment != Some(NullTreatment::IgnoreNulls)
                && let Some(distance @ 0..=RANK_MAX) = rest.first().map_or(Some(1), whole_number) =>
        {
            let default =
                rest.get(1).cloned().unwrap_or(lit(ScalarValue::Null)).cast_to(&value.get_type(schema)?, schema)?;
            (
                Call::Lag([Expression::new(value, schema)?, Expression::new(&default, schema)?]),
                Start::Rows(distance as usize),
            )
        }
        _ => {
            let alternative = "Use an aggregate, row_number, rank, dense_rank, or lag with a constant distance";
            return Err(Refusal::unsupported(format!("A job cannot run this call of {name}()"), alternative));
        }
    };
    let keys = over.partition_by.iter().map(|key| Expression::new(key, schema)).collect::<Result<_, _>>()?;
    let order = sort_keys(&over.order_by[1..], schema)?;
    Ok((Frame { start, holds_peers, time: time.at(index), keys, order }, call, time))
}

fn start_of(frame: &logical::WindowFrame) -> Result<Start, Refusal> {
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
    Ok(start)
}
