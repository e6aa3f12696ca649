// SPDX-License-Identifier: Apache-2.0
//! Every call into DataFusion's optimizer and physical layer, which change with each release.
//!
//! Owns: planning, compiled expressions and accumulators. Must not know: windows, watermarks or checkpoints.

use crate::Refusal;
use crate::flow::{assemble, schema_of};
use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, new_empty_array};
use datafusion::arrow::compute::{cast, filter};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DFSchema, Result, ScalarValue, TableReference, exec_err};
use datafusion::datasource::empty::EmptyTable;
use datafusion::execution::SessionState;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::{Accumulator, EmitTo, Expr, ExprSchemable, GroupsAccumulator, LogicalPlan};
use datafusion::optimizer::{self, Optimizer};
use datafusion::physical_expr::aggregate::{AggregateFunctionExpr, LoweredAggregateBuilder};
use datafusion::physical_expr::{GroupsAccumulatorAdapter, PhysicalExpr, create_physical_expr};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

pub(crate) struct Planner(SessionState);

impl Planner {
    pub fn new(tables: impl Iterator<Item = (String, SchemaRef)>) -> Result<Planner> {
        // A view of a string keeps its whole batch in memory.
        let config = SessionConfig::new().set_bool("datafusion.sql_parser.map_string_types_to_utf8view", false);
        let context = SessionContext::new_with_config(config);
        crate::register(&context);
        for (name, schema) in tables {
            context.register_table(TableReference::bare(name), Arc::new(EmptyTable::new(schema)))?;
        }
        Ok(Planner(context.state()))
    }

    pub async fn plan(&self, query: ast::Statement) -> Result<LogicalPlan> {
        self.0.statement_to_plan(Statement::Statement(Box::new(query))).await
    }

    /// Applies only rules that keep the query's operators, so the state's layout follows from the text.
    pub fn optimize(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let plan = self.0.analyzer().execute_and_check(plan, self.0.config_options(), |_, _| {})?;
        let rules = Optimizer::with_rules(vec![
            Arc::new(optimizer::simplify_expressions::SimplifyExpressions::new()),
            Arc::new(optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate::new()),
            Arc::new(optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate::new()),
            Arc::new(optimizer::eliminate_cross_join::EliminateCrossJoin::new()),
            Arc::new(optimizer::push_down_filter::PushDownFilter::new()),
            Arc::new(optimizer::optimize_projections::OptimizeProjections::new()),
        ]);
        rules.optimize(plan, &self.0, |_, _| {})
    }
}

/// A scalar expression that is ready to run.
#[derive(Clone)]
pub(crate) struct Expression {
    physical: Arc<dyn PhysicalExpr>,
    pub name: String,
    pub kind: DataType,
}

impl Expression {
    pub fn new(expr: &Expr, schema: &DFSchema) -> Result<Expression> {
        let physical = create_physical_expr(expr, schema, &ExecutionProps::new())?;
        Ok(Expression { physical, name: expr.qualified_name().1, kind: expr.get_type(schema)? })
    }

    pub fn schema_of<'a>(expressions: impl IntoIterator<Item = &'a Expression>) -> SchemaRef {
        schema_of(expressions.into_iter().map(|expression| (expression.name.as_str(), &expression.kind)))
    }

    /// A function that panics on a value fails like one that returns an error, so one record cannot stop a job forever.
    pub fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        if batch.num_rows() == 0 {
            return Ok(new_empty_array(&self.kind));
        }
        let result = catch_unwind(AssertUnwindSafe(|| self.physical.evaluate(batch)));
        let value = result.unwrap_or_else(|_| exec_err!("{} cannot handle a value of the row", self.name))?;
        let column = value.into_array(batch.num_rows())?;
        Ok(if *column.data_type() == self.kind { column } else { cast(&column, &self.kind)? })
    }
}

/// One call of an aggregate function. The caller evaluates its inputs, so a bad row fails before it reaches any state.
#[derive(Clone)]
pub(crate) struct Aggregate {
    function: Arc<AggregateFunctionExpr>,
    /// The arguments, then the keys of `ORDER BY`, then the condition of `FILTER`.
    pub inputs: Vec<Expression>,
    pub has_filter: bool,
    pub state: SchemaRef,
}

impl Aggregate {
    pub fn new(expr: &Expr, schema: &DFSchema) -> Result<Aggregate, Refusal> {
        let lowered = LoweredAggregateBuilder::new(expr, schema, schema.as_arrow(), &ExecutionProps::new()).build()?;
        let function = lowered.aggregate;
        let name = function.fun().name();
        if !function.order_bys().is_empty() && function.order_sensitivity().hard_requires() {
            let reason = format!("A job cannot sort the input of {name}()");
            return Err(Refusal::unsupported(reason, "Apply a function of arrays to array_agg(… ORDER BY …)"));
        }
        let has_filter = lowered.filter.is_some();
        let order = function.order_bys().iter().map(|key| key.expr.clone());
        let input = |physical: Arc<dyn PhysicalExpr>| {
            Ok(Expression { kind: physical.data_type(schema.as_arrow())?, name: name.to_owned(), physical })
        };
        let inputs = function.expressions().into_iter().chain(order).chain(lowered.filter).map(input);
        let inputs = inputs.collect::<Result<_>>()?;
        let state = schema_of(function.state_fields()?.iter().map(|field| (name, field.data_type())));
        // Some functions refuse a type only here.
        function.create_accumulator()?;
        Ok(Aggregate { function, inputs, has_filter, state })
    }

    pub fn layout(&self) -> String {
        let distinct = if self.function.is_distinct() { " distinct" } else { "" };
        format!("{}{distinct}{}", self.function.fun().name(), layout_of(&self.state))
    }

    pub fn name(&self) -> &str {
        self.function.fun().name()
    }

    pub fn is_distinct(&self) -> bool {
        self.function.is_distinct()
    }

    /// The inputs without the condition of `FILTER`.
    pub fn values(&self) -> &[Expression] {
        &self.inputs[..self.inputs.len() - usize::from(self.has_filter)]
    }

    /// The state of one group, which takes the columns of [`Aggregate::values`].
    pub fn accumulator(&self) -> Result<Box<dyn Accumulator>> {
        self.function.create_accumulator()
    }

    /// Whether the function can take a row back, which a frame that loses rows needs.
    pub fn can_slide(&self) -> bool {
        // DataFusion's sliding `sum(DISTINCT …)` adds whatever bytes lie under a null.
        let is_distinct_sum = self.function.is_distinct() && self.function.fun().name() == "sum";
        !is_distinct_sum && self.function.create_sliding_accumulator().is_ok()
    }

    fn for_groups(&self) -> Result<Box<dyn GroupsAccumulator>> {
        if self.function.groups_accumulator_supported() {
            return self.function.create_groups_accumulator();
        }
        let function = self.function.clone();
        Ok(Box::new(GroupsAccumulatorAdapter::new(move || function.create_accumulator())))
    }

    /// The values of `inputs` in `rows` that pass the filter.
    fn arguments(&self, inputs: &[ArrayRef], rows: Range<usize>) -> Result<Vec<ArrayRef>> {
        let mut columns: Vec<ArrayRef> = inputs.iter().map(|column| column.slice(rows.start, rows.len())).collect();
        if let Some(mask) = columns.pop_if(|_| self.has_filter) {
            columns = columns.iter().map(|column| filter(column, mask.as_boolean())).collect::<Result<_, _>>()?;
        }
        Ok(columns)
    }
}

/// The types of a schema's columns as a text.
pub(crate) fn layout_of(schema: &SchemaRef) -> String {
    let types: Vec<String> = schema.fields().iter().map(|field| field.data_type().to_string()).collect();
    format!("({})", types.join(", "))
}

/// The aggregates of one `GROUP BY`. Their inputs and their states each lie side by side in one list of columns.
pub(crate) struct Aggregates {
    pub calls: Vec<Aggregate>,
    pub state: SchemaRef,
}

impl Aggregates {
    pub fn new(calls: Vec<Aggregate>) -> Aggregates {
        let state = schema_of(calls.iter().flat_map(|call| crate::flow::fields_of(&call.state)));
        Aggregates { calls, state }
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Expression> {
        self.calls.iter().flat_map(|call| &call.inputs)
    }

    /// One row with the results for no rows.
    pub fn empty_results(&self) -> Result<Vec<ArrayRef>> {
        self.calls.iter().map(|call| call.accumulator()?.evaluate()?.to_array()).collect()
    }

    pub fn layout(&self) -> String {
        self.calls.iter().map(Aggregate::layout).collect::<Vec<_>>().join(", ")
    }
}

/// The running values of [`Aggregates`] for groups with the numbers `0..count`.
///
/// Invariant: a call that raises `count` has a row for each new group. DataFusion takes such groups for not null.
pub(crate) struct Accumulators {
    aggregates: Arc<Aggregates>,
    each: Vec<Box<dyn GroupsAccumulator>>,
    count: usize,
}

impl Accumulators {
    pub fn new(aggregates: &Arc<Aggregates>) -> Result<Accumulators> {
        let each = aggregates.calls.iter().map(Aggregate::for_groups).collect::<Result<_>>()?;
        Ok(Accumulators { aggregates: aggregates.clone(), each, count: 0 })
    }

    /// Starts `count` groups, some of which continue from `states`. The next call must have a row for each other group.
    ///
    /// Returns each group's number in these accumulators, where the continued groups come first.
    pub fn resume(
        aggregates: &Arc<Aggregates>,
        states: &[ArrayRef],
        groups: &[usize],
        count: usize,
    ) -> Result<(Accumulators, Vec<usize>)> {
        let mut is_new = vec![true; count];
        groups.iter().for_each(|group| is_new[*group] = false);
        let continued_count = is_new.iter().filter(|is_new| !**is_new).count();
        let mut next = [0, continued_count];
        let number = |is_new: bool| {
            next[usize::from(is_new)] += 1;
            next[usize::from(is_new)] - 1
        };
        let numbers: Vec<usize> = is_new.into_iter().map(number).collect();
        let mut accumulators = Accumulators::new(aggregates)?;
        if continued_count > 0 {
            let groups: Vec<usize> = groups.iter().map(|group| numbers[*group]).collect();
            accumulators.merge(states, &groups, continued_count)?;
        }
        Ok((accumulators, numbers))
    }

    /// Adds each row of `inputs` to its group in `groups`.
    pub fn update(&mut self, mut inputs: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.count = count;
        for (call, accumulator) in self.aggregates.calls.iter().zip(&mut self.each) {
            let (own, rest) = inputs.split_at(call.inputs.len());
            let (arguments, mask) = own.split_at(own.len() - usize::from(call.has_filter));
            accumulator.update_batch(arguments, groups, mask.first().map(|mask| mask.as_boolean()), count)?;
            inputs = rest;
        }
        Ok(())
    }

    /// Adds each row of `states` to its group in `groups`.
    pub fn merge(&mut self, mut states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.count = count;
        for (call, accumulator) in self.aggregates.calls.iter().zip(&mut self.each) {
            let (own, rest) = states.split_at(call.state.fields().len());
            accumulator.merge_batch(own, groups, None, count)?;
            states = rest;
        }
        Ok(())
    }

    pub fn into_states(mut self) -> Result<Vec<ArrayRef>> {
        let states = self.each.iter_mut().map(|accumulator| accumulator.state(EmitTo::All));
        let columns = states.collect::<Result<Vec<_>>>()?.concat();
        Ok(assemble(&self.aggregates.state, columns, self.count)?.columns().to_vec())
    }

    pub fn into_results(mut self) -> Result<Vec<ArrayRef>> {
        self.each.iter_mut().map(|accumulator| accumulator.evaluate(EmitTo::All)).collect()
    }

    /// The result of each of `count` rows of states.
    pub fn results_of(aggregates: &Arc<Aggregates>, states: &[ArrayRef], count: usize) -> Result<Vec<ArrayRef>> {
        let mut accumulators = Accumulators::new(aggregates)?;
        accumulators.merge(states, &(0..count).collect::<Vec<_>>(), count)?;
        accumulators.into_results()
    }

    pub fn bytes(&self) -> usize {
        self.each.iter().map(|accumulator| accumulator.size()).sum()
    }
}

/// A hash table from keys to [`Accumulators`]. Without key columns, all rows form one group.
pub(crate) struct Groups {
    keys: Option<Box<dyn GroupValues>>,
    key_count: usize,
    accumulators: Accumulators,
}

impl Groups {
    pub fn new(keys: &SchemaRef, aggregates: &Arc<Aggregates>) -> Result<Groups> {
        let key_count = keys.fields().len();
        let keys = if key_count == 0 { None } else { Some(new_group_values(keys.clone(), &GroupOrdering::None)?) };
        Ok(Groups { keys, key_count, accumulators: Accumulators::new(aggregates)? })
    }

    pub fn count(&self) -> usize {
        self.accumulators.count
    }

    fn intern(&mut self, columns: &[ArrayRef], row_count: usize) -> Result<(Vec<usize>, usize)> {
        let Some(keys) = &mut self.keys else { return Ok((vec![0; row_count], 1)) };
        let mut groups = Vec::with_capacity(row_count);
        keys.intern(&columns[..self.key_count], &mut groups)?;
        Ok((groups, keys.len()))
    }

    /// Takes at least one row of keys, then inputs.
    pub fn update(&mut self, columns: &[ArrayRef], row_count: usize) -> Result<()> {
        let (groups, count) = self.intern(columns, row_count)?;
        self.accumulators.update(&columns[self.key_count..], &groups, count)
    }

    /// Takes at least one row of keys, then states.
    pub fn merge(&mut self, batch: &RecordBatch) -> Result<()> {
        let (groups, count) = self.intern(batch.columns(), batch.num_rows())?;
        self.accumulators.merge(&batch.columns()[self.key_count..], &groups, count)
    }

    /// Returns the keys, and the accumulators in the same order.
    pub fn finish(self) -> Result<(Vec<ArrayRef>, Accumulators)> {
        let keys = self.keys.map(|mut keys| keys.emit(EmitTo::All)).transpose()?;
        Ok((keys.unwrap_or_default(), self.accumulators))
    }

    pub fn bytes(&self) -> usize {
        self.keys.as_ref().map_or(0, |keys| keys.size()) + self.accumulators.bytes()
    }
}

/// One aggregate over a frame that moves forward through the rows of one key.
pub(crate) struct Rolling<'a> {
    call: &'a Aggregate,
    inputs: &'a [ArrayRef],
    accumulator: Box<dyn Accumulator>,
    frame: Range<usize>,
}

impl<'a> Rolling<'a> {
    /// For a frame that loses rows.
    pub fn sliding(call: &'a Aggregate, inputs: &'a [ArrayRef]) -> Result<Rolling<'a>> {
        let accumulator = call.function.create_sliding_accumulator()?;
        Ok(Rolling { call, inputs, accumulator, frame: 0..0 })
    }

    /// For a frame that only grows. `state` holds the rows before `inputs`.
    pub fn growing(call: &'a Aggregate, inputs: &'a [ArrayRef], state: Option<&[ArrayRef]>) -> Result<Rolling<'a>> {
        let mut accumulator = call.function.create_accumulator()?;
        if let Some(state) = state {
            accumulator.merge_batch(state)?;
        }
        Ok(Rolling { call, inputs, accumulator, frame: 0..0 })
    }

    /// Moves to `frame`, and returns the result.
    pub fn value(&mut self, frame: Range<usize>) -> Result<ScalarValue> {
        if self.frame.is_empty() {
            self.frame = frame.start..frame.start;
        }
        self.enter(self.frame.end..frame.end)?;
        let leaving = self.call.arguments(self.inputs, self.frame.start..frame.start)?;
        if leaving.first().is_some_and(|first| !first.is_empty()) {
            self.accumulator.retract_batch(&leaving)?;
        }
        self.frame = frame;
        self.accumulator.evaluate()
    }

    fn enter(&mut self, rows: Range<usize>) -> Result<()> {
        let entering = self.call.arguments(self.inputs, rows)?;
        if entering.first().is_none_or(|first| first.is_empty()) {
            return Ok(());
        }
        self.accumulator.update_batch(&entering)
    }

    /// One row.
    pub fn into_state(mut self) -> Result<Vec<ArrayRef>> {
        self.accumulator.state()?.iter().map(ScalarValue::to_array).collect()
    }
}
