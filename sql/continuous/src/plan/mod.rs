// SPDX-License-Identifier: Apache-2.0
//! Compiles a query to a graph of operators, or refuses it with the reason and an alternative.
//!
//! Owns: which plans a job can run. Must not know: how an operator works.

mod aggregate;
mod join;
mod over;
mod slices;
mod time;

use crate::Refusal;
use crate::flow::{FieldPath, fields_of, schema_of};
use crate::functions::TimeFunction;
use crate::graph::{Node, Operator};
use crate::internals::{Expression, Planner};
use crate::job::{Description, Entry, Job, Parts, Read};
use crate::operators::output::{Appends, SurrogateKeys, Upserts};
use crate::operators::stateless::{Filter, Pass, Project, Unnest};
use crate::operators::table::Table;
use crate::state::Keyed;
use crate::syntax::{LOOKUP_SUFFIX, lower_for_job};
use crate::watermark::Watermarks;
use datafusion::arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{self as logical, Expr, LogicalPlan, TableScan, Volatility};
use datafusion::sql::sqlparser::ast::Statement;
use spill::Budget;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use time::{Kind, Time, family, time_of, united};

/// 9,000 years.
const FOREVER_US: i64 = 1 << 58;

/// A table that a query may read.
#[derive(Clone, Debug)]
pub struct Input {
    /// The name in the query, after the resolving of names. An unquoted name in the query counts as lower case.
    pub name: String,
    /// All columns.
    pub schema: SchemaRef,
    /// The column with the event time: a timestamp in microseconds.
    pub time_column: String,
    /// The way to the event time inside that column, if the column is a struct.
    pub time_fields: Vec<String>,
    /// The distance of a partition's watermark from its highest event time.
    pub delay_ms: u64,
    /// The columns that identify a row, if the topic is a table. `None` if each record is one more row.
    pub key: Option<Vec<usize>>,
    /// Further columns that identify a row, and that the only column of `key` is made of.
    pub unique_columns: Option<Vec<usize>>,
}

/// The settings of a job.
#[derive(Clone, Debug)]
pub struct Options {
    /// The job is a materialized view, so its result must have a key. A sink may have an updating result too.
    pub is_view: bool,
    /// State that no watermark frees expires this long after its last change, by the clock of [`Job::set_time`].
    pub state_ttl_ms: Option<u64>,
    /// State beyond the budget's memory spills. If the budget has no disk, the job stops there.
    pub budget: Budget,
}

/// Compiles one query from [`crate::parse`], with its names resolved and not lowered. The future never waits.
///
/// `inputs` may hold tables that the query does not use. The same query, inputs and options give the same job, which
/// reads the same checkpoints.
pub async fn compile(mut query: Statement, inputs: &[Input], options: &Options) -> Result<Job, Refusal> {
    if !matches!(query, Statement::Query(_)) {
        return Err(Refusal::unsupported("A job runs only a query", "Write SELECT after AS"));
    }
    lower_for_job(&mut query)?;
    let names = |input: &Input| [input.name.clone(), format!("{}{LOOKUP_SUFFIX}", input.name)];
    let planner = Planner::new(inputs.iter().flat_map(|input| names(input).map(|name| (name, input.schema.clone()))))?;
    let plan = planner.plan(query).await?;
    build(&planner, plan, inputs, options)
}

fn build(planner: &Planner, plan: LogicalPlan, inputs: &[Input], options: &Options) -> Result<Job, Refusal> {
    // The optimizer would replace `now()` by a constant.
    check_expressions(&plan)?;
    let long_hop_count = slices::count(&plan)?;
    let plan = planner.optimize(plan)?;
    if slices::count(&plan)? != long_hop_count {
        return Err(slices::misplaced());
    }
    let mut compiler = Compiler {
        inputs,
        ttl: options.state_ttl_ms.map(|ttl_ms| microseconds(ttl_ms).min(FOREVER_US)),
        nodes: Vec::new(),
        reads: Vec::new(),
        entries: BTreeMap::new(),
        timed: BTreeSet::new(),
        compiled: Vec::new(),
        entry_columns: BTreeMap::new(),
        rank_limit: None,
        budget: options.budget.clone(),
        description: Description { plan: fingerprint(&plan)?, ..Description::default() },
    };
    compiler.add_entries(&plan)?;
    let mut stream = compiler.rows(&plan, "the output")?;
    let mut output_schema = plain_schema(plan.schema());
    let key_columns = match key_columns(&stream) {
        _ if !stream.is_updating && !options.is_view => None,
        Ok(columns) => Some(columns),
        Err(refusal) if !stream.is_updating || compiler.ttl.is_some() => return Err(refusal),
        Err(_) => {
            let keys = SurrogateKeys::new(output_schema, &compiler.budget)?;
            output_schema = keys.schema.clone();
            stream = Stream { node: compiler.add(keys, &[stream.node]), snapshot: None, ..stream };
            compiler.description.notices.insert(
                "The query selects no key, so each row gets a hash as its key, and a change deletes one row and writes \
                 another. Select the columns of GROUP BY, or the key of each table, to get upserts by those.",
            );
            Some(vec![output_schema.fields().len() - 1])
        }
    };
    match key_columns.clone().filter(|_| stream.is_updating) {
        Some(columns) => compiler.add(Upserts::new(output_schema.clone(), columns)?, &[stream.node]),
        None => compiler.add(Appends(output_schema.clone()), &[stream.node]),
    };
    let Compiler { nodes, reads, entries, timed, budget, ttl, mut description, .. } = compiler;
    description.snapshot = stream.snapshot.filter(|_| options.is_view && ttl.is_none());
    if !description.stateful_plans.is_empty() {
        let settings = reads.iter().filter(|read| !read.is_lookup).map(|read| &inputs[read.input]).map(|input| {
            let key = Vec::from_iter(input.key.iter().flatten().map(|at| input.schema.field(*at).name()));
            format!("{:?}", (ttl, key, &input.time_column, &input.time_fields))
        });
        description.stateful_plans.extend(settings);
    }
    let watermarks = Watermarks::new(timed.into_iter().map(|input| (input, inputs[input].name.clone())));
    Ok(Job::new(Parts { nodes, reads, entries, watermarks, output_schema, key_columns, description }, budget))
}

fn each_expression(plan: &LogicalPlan, visit: &mut dyn FnMut(&Expr)) -> Result<(), Refusal> {
    let mut step = |expr: &Expr| {
        visit(expr);
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply(|node| node.apply_expressions(|expr| expr.apply(&mut step)))?;
    Ok(())
}

/// The printed plan leaves out parentheses, so `a - (b - c)` would pass for `a - b - c`. The parts tell them apart.
fn fingerprint(plan: &LogicalPlan) -> Result<String, Refusal> {
    let mut hasher = DefaultHasher::new();
    each_expression(plan, &mut |expr| match expr {
        Expr::Literal(value, _) => value.hash(&mut hasher),
        other => other.to_string().hash(&mut hasher),
    })?;
    Ok(format!("{} {}", plan.display_indent_schema(), hasher.finish()))
}

fn no_event_time() -> Refusal {
    let reason = "A window needs an event time, which the watermark follows, and this column is none";
    let alternative =
        "Use the column of the source's WATERMARK, or _timestamp without one, or window_time of a window's result";
    Refusal::unsupported(reason, alternative)
}

fn unaliased(mut expr: &Expr) -> &Expr {
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

fn microseconds(milliseconds: u64) -> i64 {
    i64::try_from(milliseconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}

fn plain_schema(schema: &DFSchema) -> SchemaRef {
    schema_of(fields_of(schema.as_arrow()))
}

fn key_columns(stream: &Stream) -> Result<Vec<usize>, Refusal> {
    let Some(key) = &stream.key else {
        let reason = "A materialized view holds the latest row of each key, and the rows of this query have none";
        return Err(Refusal::unsupported(reason, "Use CREATE SINK"));
    };
    let mut columns = Vec::new();
    for part in key {
        let reason = || format!("The result's key needs {}, which the query does not select", part.name);
        let refusal = || Refusal::unsupported(reason(), "Select every expression of GROUP BY unchanged");
        columns.push(*part.columns.first().ok_or_else(refusal)?);
    }
    columns.dedup();
    Ok(columns)
}

fn check_expressions(plan: &LogicalPlan) -> Result<(), Refusal> {
    let refusal_of = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable => {
            Some(Refusal::unsupported(
                format!("{}() would give another result when the job repeats its work", call.name()),
                "Use a column of the record, such as _timestamp or _offset",
            ))
        }
        Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_) | Expr::SetComparison(_) => {
            Some(Refusal::unsupported("A job cannot run a subquery inside an expression", "Write a join"))
        }
        _ => None,
    };
    let mut refusal = None;
    let mut check = |expr: &Expr| {
        refusal = refusal_of(expr);
        Ok(if refusal.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    plan.apply(|node| node.apply_expressions(|expr| expr.apply(&mut check)))?;
    refusal.map_or(Ok(()), Err)
}

/// The output of a node, as far as the compiler knows it.
#[derive(Clone, Default)]
struct Stream {
    node: usize,
    /// One for each column.
    times: Vec<Option<Time>>,
    /// The inputs whose records reach the node, without lookup tables.
    inputs: BTreeSet<usize>,
    /// No two rows agree in all these parts.
    key: Option<Vec<KeyPart>>,
    /// Rows can be taken back. Such rows have no event time.
    is_updating: bool,
    /// The rows are those of a table with `FOR SYSTEM_TIME`.
    is_lookup: bool,
    /// The node whose state holds all rows, if only stateless operators have followed it.
    snapshot: Option<usize>,
    /// Each row stands for all windows of a long `HOP`.
    slices: Option<slices::Slices>,
}

#[derive(Clone)]
struct KeyPart {
    name: String,
    /// The columns that each tell this part: copies, or the bounds of one window.
    columns: Vec<usize>,
}

struct Compiler<'a> {
    inputs: &'a [Input],
    /// `state_ttl` in microseconds.
    ttl: Option<i64>,
    nodes: Vec<Node>,
    reads: Vec<Read>,
    entries: BTreeMap<usize, Entry>,
    /// The inputs whose event time some operator uses.
    timed: BTreeSet<usize>,
    /// Equal parts of a plan share their operators, so a `WITH` that is used twice runs once.
    compiled: Vec<(&'a LogicalPlan, Stream)>,
    /// The columns of [`Input::schema`] that each entry passes on.
    entry_columns: BTreeMap<usize, Vec<usize>>,
    /// The highest rank that a filter or a `LIMIT` keeps, while the compiler descends to the step that ranks.
    rank_limit: Option<u64>,
    budget: Budget,
    description: Description,
}

impl<'a> Compiler<'a> {
    /// Adds an operator whose sides are the nodes `sources`, and returns its position.
    fn add(&mut self, operator: impl Operator + 'static, sources: &[usize]) -> usize {
        let at = self.nodes.len();
        for (side, source) in sources.iter().enumerate() {
            self.nodes[*source].targets.push((at, side));
        }
        self.nodes.push(Node { operator: Box::new(operator), targets: Vec::new() });
        at
    }

    fn add_projection(&mut self, expressions: Vec<Expression>, source: usize) -> usize {
        let schema = Expression::schema_of(&expressions);
        self.add(Project { expressions, schema }, &[source])
    }

    /// The input that `scan` reads, whether as a lookup table, and the columns.
    fn read_of(&self, scan: &TableScan) -> Result<Read, Refusal> {
        let table = scan.table_name.table();
        let name = table.strip_suffix(LOOKUP_SUFFIX).unwrap_or(table);
        let input = self.inputs.iter().position(|input| input.name == name).ok_or_else(|| {
            Refusal::unsupported(format!("A job reads only topics, and {name} is none"), "Write its rows to a topic")
        })?;
        let all = || (0..self.inputs[input].schema.fields().len()).collect();
        Ok(Read { input, projection: scan.projection.clone().unwrap_or_else(all), is_lookup: name != table })
    }

    /// Adds one node for each input, with the columns of all its scans.
    fn add_entries(&mut self, plan: &LogicalPlan) -> Result<(), Refusal> {
        let mut reads: BTreeMap<usize, Read> = BTreeMap::new();
        let mut plans = vec![plan];
        while let Some(plan) = plans.pop() {
            plans.extend(plan.inputs());
            let LogicalPlan::TableScan(scan) = plan else { continue };
            let read = self.read_of(scan)?;
            let known = reads.entry(read.input).or_insert_with(|| read.clone());
            if known.is_lookup != read.is_lookup {
                let reason =
                    format!("The query reads {} both as a stream and as a lookup table", self.inputs[read.input].name);
                return Err(Refusal::unsupported(
                    reason,
                    "Copy the topic with a sink, and read the copy as the stream",
                ));
            }
            known.projection.extend(read.projection);
        }
        reads.into_values().try_for_each(|read| self.add_entry(read))
    }

    fn add_entry(&mut self, mut read: Read) -> Result<(), Refusal> {
        let input = &self.inputs[read.input];
        let selected = BTreeSet::from_iter(read.projection);
        let delay_us = microseconds(input.delay_ms);
        let Some(key) = &input.key else {
            if read.is_lookup {
                return Err(not_a_table(&input.name));
            }
            let (time, path) = event_time(input)?;
            read.projection = Vec::from_iter(&selected | &BTreeSet::from([time]));
            let time = Some((read.projection.partition_point(|at| *at < time), path));
            let node = self.add(Pass, &[]);
            self.entries.insert(read.input, Entry { node, time, delay_us });
            self.entry_columns.insert(read.input, read.projection.clone());
            self.reads.push(read);
            return Ok(());
        };
        read.projection = Vec::from_iter(&selected | &key.iter().copied().collect());
        let selected = Vec::from_iter(selected);
        let state = if read.is_lookup {
            Keyed::transient(&self.budget)
        } else {
            self.refuse_ttl()?;
            let names = Vec::from_iter(selected.iter().map(|at| input.schema.field(*at).name()));
            self.description.stateful_plans.push(format!("{} {names:?}", input.name));
            Keyed::new(&self.budget)
        };
        let positions =
            |columns: &[usize]| columns.iter().map(|own| read.projection.partition_point(|at| at < own)).collect();
        let table =
            Table::with_state(&projected(input, &read.projection), positions(key), positions(&selected), state)?;
        let node = self.add(table, &[]);
        self.entries.insert(read.input, Entry { node, time: None, delay_us });
        self.entry_columns.insert(read.input, selected);
        self.reads.push(read);
        Ok(())
    }

    /// An operator that takes rows back must know every row that it has seen.
    fn refuse_ttl(&self) -> Result<(), Refusal> {
        let reason = "With state_ttl, the job would forget rows that it must take back when its input changes";
        self.ttl.map_or(Ok(()), |_| {
            Err(Refusal::unsupported(reason, "Leave state_ttl out, or look tables up with FOR SYSTEM_TIME"))
        })
    }

    /// Recurses into the inputs of `plan`, as the planner has done before.
    fn stream(&mut self, plan: &'a LogicalPlan) -> Result<Stream, Refusal> {
        // Two filters can take different numbers of rows from equal rankings.
        let is_shared = self.rank_limit.is_none();
        if let Some((_, stream)) = self.compiled.iter().find(|(known, _)| is_shared && *known == plan) {
            return Ok(stream.clone());
        }
        let stream = match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan)?,
            LogicalPlan::SubqueryAlias(alias) => self.stream(&alias.input)?,
            LogicalPlan::Filter(filter) => {
                self.rank_limit = over::rank_limit(filter);
                let input = self.stream(&filter.input)?;
                slices::check_unused(&filter.predicate, filter.input.schema(), &input)?;
                let predicate = Expression::new(&filter.predicate, filter.input.schema())?;
                Stream { node: self.add(Filter(predicate), &[input.node]), ..input }
            }
            LogicalPlan::Projection(projection) => self.projection(projection)?,
            LogicalPlan::Unnest(unnest) => self.unnest(unnest)?,
            LogicalPlan::Union(union) => self.union(union)?,
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate)?,
            LogicalPlan::Window(window) => self.over(window)?,
            LogicalPlan::Join(join) => self.join(join)?,
            LogicalPlan::Limit(limit) => self.limit(limit)?,
            LogicalPlan::Sort(sort) => self.sort(sort)?,
            LogicalPlan::EmptyRelation(_) | LogicalPlan::Values(_) => {
                let reason = "Every part of a job's query must read a topic";
                return Err(Refusal::unsupported(
                    reason,
                    "Write constants with CASE, or look them up in a compacted topic",
                ));
            }
            _ => {
                let reason = format!("A job cannot run this step: {}", plan.display());
                return Err(Refusal::unsupported(reason, "Run the statement as a query"));
            }
        };
        let is_renaming = matches!(plan, LogicalPlan::SubqueryAlias(_));
        if !is_renaming && self.nodes[stream.node].operator.durable().is_some() {
            self.description.stateful_plans.push(fingerprint(plan)?);
            each_expression(plan, &mut |expr| {
                self.description.changed_functions.extend(dialect::changed_function(expr))
            })?;
        }
        if is_shared {
            self.compiled.push((plan, stream.clone()));
        }
        Ok(stream)
    }

    /// The rows of `plan`, for a `consumer` that knows neither lookups nor slices.
    fn rows(&mut self, plan: &'a LogicalPlan, consumer: &str) -> Result<Stream, Refusal> {
        let stream = self.stream(plan)?;
        if stream.is_lookup {
            let reason = format!("A table with FOR SYSTEM_TIME cannot feed {consumer}");
            return Err(Refusal::unsupported(reason, "Put that table on the right side of a join with a stream"));
        }
        if stream.slices.is_some() {
            return Err(slices::misplaced());
        }
        Ok(stream)
    }

    fn scan(&mut self, scan: &TableScan) -> Result<Stream, Refusal> {
        let Read { input, is_lookup, .. } = self.read_of(scan)?;
        let source = &self.inputs[input];
        let schema = DFSchema::try_from(projected(source, &self.entry_columns[&input]))?;
        let names: Vec<&String> = scan.projected_schema.fields().iter().map(|field| field.name()).collect();
        let column = |name: &&String| Expression::new(&Expr::Column(Column::new_unqualified(*name)), &schema);
        let node = self.add_projection(names.iter().map(column).collect::<Result<_, _>>()?, self.entries[&input].node);
        if let Some(key) = &source.key {
            let name = |at: &usize| source.schema.field(*at).name();
            let position = |at: &usize| names.iter().position(|own| *own == name(at));
            let whole_key = key.first().filter(|_| source.unique_columns.is_some());
            let part = |at| KeyPart {
                name: name(at).clone(),
                columns: [at].into_iter().chain(whole_key).filter_map(position).collect(),
            };
            return Ok(Stream {
                node,
                times: vec![None; names.len()],
                key: Some(source.unique_columns.as_ref().unwrap_or(key).iter().map(part).collect()),
                is_updating: true,
                is_lookup,
                snapshot: Some(self.entries[&input].node),
                ..Stream::default()
            });
        }
        let time = Time { family: family(input), shift: 0, kind: Kind::Event, path: event_time(source)?.1 };
        let times = names.iter().map(|name| (**name == self.inputs[input].time_column).then_some(time)).collect();
        Ok(Stream { node, times, inputs: BTreeSet::from([input]), ..Stream::default() })
    }

    fn projection(&mut self, projection: &'a logical::Projection) -> Result<Stream, Refusal> {
        let mut stream = self.stream(&projection.input)?;
        let schema = projection.input.schema();
        let is_stray_window = |expr: &Expr| {
            // Over rows that change, a window is an ordinary group that never closes.
            let needs_time = match TimeFunction::called_by(expr) {
                Some((TimeFunction::Tumble | TimeFunction::Hop | TimeFunction::ZonedStarts, ..)) => !stream.is_updating,
                Some((TimeFunction::Slice, ..)) => true,
                _ => false,
            };
            Ok(needs_time && time_of(expr, schema, &stream.times).is_none())
        };
        for expr in &projection.expr {
            if expr.exists(is_stray_window)? {
                return Err(no_event_time());
            }
        }
        stream.slices = slices::after(projection, &stream)?;
        let expressions = projection.expr.iter().map(|expr| Expression::new(expr, schema));
        stream.node = self.add_projection(expressions.collect::<Result<_, _>>()?, stream.node);
        stream.times = projection.expr.iter().map(|expr| time_of(expr, schema, &stream.times)).collect();
        let source_of = |expr: &Expr| match (expr.clone().unalias_nested().data, time::without_constants(expr).0) {
            (Expr::Column(column), _) => schema.maybe_index_of_column(&column),
            // A time plus a constant tells as much as the time.
            (Expr::ScalarFunction(_), Expr::Column(column)) => schema.maybe_index_of_column(column),
            _ => None,
        };
        let sources: Vec<Option<usize>> = projection.expr.iter().map(source_of).collect();
        for part in stream.key.iter_mut().flatten() {
            let is_copy = |at: &usize| sources[*at].is_some_and(|source| part.columns.contains(&source));
            part.columns = (0..sources.len()).filter(is_copy).collect();
        }
        Ok(stream)
    }

    fn unnest(&mut self, unnest: &'a logical::Unnest) -> Result<Stream, Refusal> {
        let input = self.rows(&unnest.input, "UNNEST")?;
        let lists: Vec<usize> = unnest.list_type_columns.iter().map(|(at, _)| *at).collect();
        if unnest.list_type_columns.iter().any(|(_, list)| list.depth != 1) {
            return Err(Refusal::unsupported(
                "A job unnests one level at a time",
                "Put the inner UNNEST into a subquery",
            ));
        }
        let time_of = |source: &usize| {
            let time = input.times[*source].filter(|_| !unnest.struct_type_columns.contains(source))?;
            match time.kind {
                _ if !lists.contains(source) => Some(time),
                Kind::Starts { size } if lists.len() == 1 => Some(Time { kind: Kind::Window { to_end: size }, ..time }),
                Kind::Zoned(_) if lists.len() == 1 => Some(time),
                _ => None,
            }
        };
        let times = unnest.dependency_indices.iter().map(time_of).collect();
        let structs = unnest.struct_type_columns.clone();
        let schema = plain_schema(&unnest.schema);
        let node = self.add(Unnest { lists, structs, schema }, &[input.node]);
        Ok(Stream { node, times, key: None, ..input })
    }

    fn union(&mut self, union: &'a logical::Union) -> Result<Stream, Refusal> {
        let branches = union.inputs.iter().map(|input| self.rows(input, "UNION ALL"));
        let branches = branches.collect::<Result<Vec<_>, _>>()?;
        let time = |at: usize| united(&branches.iter().map(|branch| branch.times[at]).collect::<Option<Vec<_>>>()?);
        Ok(Stream {
            node: self.add(Pass, &branches.iter().map(|branch| branch.node).collect::<Vec<_>>()),
            times: (0..union.schema.fields().len()).map(time).collect(),
            is_updating: branches.iter().any(|branch| branch.is_updating),
            inputs: branches.iter().flat_map(|branch| branch.inputs.iter().copied()).collect(),
            ..Stream::default()
        })
    }
}

/// The refusal of `FOR SYSTEM_TIME` on a topic of events.
pub fn not_a_table(name: &str) -> Refusal {
    let reason = format!("A lookup needs a table, and {name} is not compacted or is declared as a source of events");
    Refusal::unsupported(reason, "Set cleanup.policy=compact, or declare the source with envelope = 'upsert'")
}

fn projected(input: &Input, columns: &[usize]) -> SchemaRef {
    schema_of(columns.iter().map(|at| input.schema.field(*at)).map(|field| (field.name().as_str(), field.data_type())))
}

fn event_time(input: &Input) -> Result<(usize, FieldPath), Refusal> {
    if let Some((index, column)) = input.schema.column_with_name(&input.time_column)
        && let Some((path, DataType::Timestamp(TimeUnit::Microsecond, _))) =
            FieldPath::find(column.data_type(), &input.time_fields)
    {
        return Ok((index, path));
    }
    let Input { name, time_column, .. } = input;
    let depth = FieldPath::DEPTH_MAX;
    Err(Refusal::Invalid(format!("The event time {time_column} of {name} is no TIMESTAMP within {depth} levels.")))
}
