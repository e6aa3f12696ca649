// SPDX-License-Identifier: Apache-2.0
//! Compiles a query to a graph of operators, or refuses it with the reason and an alternative.
//!
//! Owns: which plans a job can run. Must not know: how an operator works.

mod aggregate;
mod join;
mod time;

use crate::Refusal;
use crate::flow::{fields_of, schema_of};
use crate::functions::TimeFunction;
use crate::graph::{Node, Operator};
use crate::internals::{Expression, Planner};
use crate::job::{Entry, Job, Parts, Read};
use crate::operators::output::Output;
use crate::operators::stateless::{Filter, Pass, Project, Unnest};
use crate::state::Codec;
use crate::syntax::{LOOKUP_SUFFIX, lower_for_job};
use crate::watermark::Watermarks;
use datafusion::arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{self as logical, Expr, LogicalPlan, TableScan, Volatility};
use datafusion::sql::sqlparser::ast::Statement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use time::{Kind, Time, family, time_of, united};

/// A table that a query may read.
#[derive(Clone, Debug)]
pub struct Input {
    /// The name in the query, after the resolving of names. An unquoted name in the query counts as lower case.
    pub name: String,
    /// All columns. A lookup needs `_key` and `_value` among them.
    pub schema: SchemaRef,
    /// The column with the event time: a timestamp in microseconds.
    pub time_column: String,
    /// The distance of a partition's watermark from its highest event time.
    pub delay_ms: u64,
    /// The topic is compacted, so it may serve lookups by `_key`.
    pub is_compacted: bool,
    /// The topic holds upserts and tombstones, as that of a view does. It serves only lookups.
    pub is_updating: bool,
}

/// The settings of a job.
#[derive(Clone, Debug)]
pub struct Options {
    /// The job is a materialized view, so its result must have a key. A sink may have an updating result too.
    pub is_view: bool,
    /// State that no watermark frees expires this long after its last change, by the clock of [`Job::set_time`].
    pub state_ttl_ms: Option<u64>,
    /// The job stops when [`Job::state_bytes`] passes this size. A checkpoint briefly needs up to twice as much again.
    pub state_bytes_max: u64,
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
    let plan = planner.optimize(plan)?;
    let mut compiler = Compiler {
        inputs,
        ttl: options.state_ttl_ms.map(|ttl_ms| microseconds(ttl_ms).min(1 << 58)),
        nodes: Vec::new(),
        reads: Vec::new(),
        entries: BTreeMap::new(),
        timed: BTreeSet::new(),
        compiled: Vec::new(),
    };
    compiler.add_entries(&plan)?;
    let stream = compiler.stream(&plan)?;
    if stream.table.is_some() {
        return Err(stray_table("the output"));
    }
    let output_schema = plain_schema(plan.schema());
    let key_columns = key_columns(&stream, options)?;
    let key = match &key_columns {
        Some(columns) if stream.is_updating => {
            let schema = output_schema.project(columns).map_err(|error| Refusal::Invalid(error.to_string()))?;
            Some((columns.clone(), Codec::new(Arc::new(schema))?))
        }
        _ => None,
    };
    compiler.add(Output::new(output_schema.clone(), key), &[stream.node]);
    let Compiler { nodes, reads, entries, timed, .. } = compiler;
    let watermarks = Watermarks::new(timed.into_iter().map(|input| (input, inputs[input].name.clone())));
    Ok(Job::new(Parts { nodes, reads, entries, watermarks, output_schema, key_columns }, options.state_bytes_max))
}

fn no_event_time() -> Refusal {
    let reason = "A window needs an event time, which the watermark follows, and this column is none";
    let alternative =
        "Use the column of the source's WATERMARK, or _timestamp without one, or window_time of a window's result";
    Refusal::unsupported(reason, alternative)
}

fn stray_table(consumer: &str) -> Refusal {
    let reason = format!("A table with FOR SYSTEM_TIME cannot feed {consumer}");
    Refusal::unsupported(reason, "Put that table on the right side of a join with a stream")
}

fn microseconds(milliseconds: u64) -> i64 {
    i64::try_from(milliseconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}

fn plain_schema(schema: &DFSchema) -> SchemaRef {
    schema_of(fields_of(schema.as_arrow()))
}

fn key_columns(stream: &Stream, options: &Options) -> Result<Option<Vec<usize>>, Refusal> {
    if !stream.is_updating && !options.is_view {
        return Ok(None);
    }
    let Some(key) = &stream.key else {
        let reason =
            "A materialized view holds the latest row of each group, and this query does not end in a GROUP BY";
        return Err(Refusal::unsupported(reason, "Use CREATE SINK"));
    };
    let mut columns = Vec::new();
    for part in key {
        let reason = || format!("The result's key needs {}, which the query does not select", part.name);
        let refusal = || Refusal::unsupported(reason(), "Select every expression of GROUP BY unchanged");
        columns.push(*part.columns.first().ok_or_else(refusal)?);
    }
    Ok(Some(columns))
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
    /// The groups of the last aggregate, while each still has at most one row. For a lookup table: `_key`.
    key: Option<Vec<KeyPart>>,
    /// A later row replaces the row with the same key.
    is_updating: bool,
    /// The input, if the rows are those of a lookup table.
    table: Option<usize>,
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
        let schema = schema_of(expressions.iter().map(|expression| (expression.name.as_str(), &expression.kind)));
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
        for mut read in reads.into_values() {
            let input = &self.inputs[read.input];
            let required = required_columns(input, &read)?;
            read.projection.extend(&required);
            read.projection.sort_unstable();
            read.projection.dedup();
            let time = read.projection.binary_search(&required[0]).ok().filter(|_| !read.is_lookup);
            let entry = Entry { node: self.add(Pass, &[]), time, delay_us: microseconds(input.delay_ms) };
            self.entries.insert(read.input, entry);
            self.reads.push(read);
        }
        Ok(())
    }

    /// The columns of the batches that the driver pushes for `input`.
    fn entry_schema(&self, input: usize) -> Result<DFSchema, Refusal> {
        let columns = self.reads.iter().filter(|read| read.input == input).flat_map(|read| &read.projection);
        let fields = columns.map(|at| self.inputs[input].schema.field(*at));
        Ok(DFSchema::try_from(schema_of(fields.map(|field| (field.name().as_str(), field.data_type()))))?)
    }

    /// Recurses into the inputs of `plan`, as the planner has done before.
    fn stream(&mut self, plan: &'a LogicalPlan) -> Result<Stream, Refusal> {
        if let Some((_, stream)) = self.compiled.iter().find(|(known, _)| *known == plan) {
            return Ok(stream.clone());
        }
        let stream = match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan)?,
            LogicalPlan::SubqueryAlias(alias) => self.stream(&alias.input)?,
            LogicalPlan::Filter(filter) => {
                let input = self.stream(&filter.input)?;
                let predicate = Expression::new(&filter.predicate, filter.input.schema())?;
                Stream { node: self.add(Filter(predicate), &[input.node]), ..input }
            }
            LogicalPlan::Projection(projection) => self.projection(projection)?,
            LogicalPlan::Unnest(unnest) => self.unnest(unnest)?,
            LogicalPlan::Union(union) => self.union(union)?,
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate)?,
            LogicalPlan::Window(window) => self.over(window)?,
            LogicalPlan::Join(join) => self.join(join)?,
            LogicalPlan::Sort(_) | LogicalPlan::Limit(_) => {
                let reason = "A stream has no end, so a job cannot run ORDER BY or LIMIT";
                return Err(Refusal::unsupported(reason, "Sort and limit when you query the job's result"));
            }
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
        self.compiled.push((plan, stream.clone()));
        Ok(stream)
    }

    /// The rows of `plan`, which `consumer` needs to be final.
    fn appending(&mut self, plan: &'a LogicalPlan, consumer: &str) -> Result<Stream, Refusal> {
        let stream = self.stream(plan)?;
        if stream.table.is_some() {
            return Err(stray_table(consumer));
        }
        if stream.is_updating {
            let reason =
                format!("The result of a GROUP BY without a window keeps changing, so it cannot feed {consumer}");
            let alternative =
                "Group by a window, or create a materialized view and query it or look it up with FOR SYSTEM_TIME";
            return Err(Refusal::unsupported(reason, alternative));
        }
        Ok(stream)
    }

    fn scan(&mut self, scan: &TableScan) -> Result<Stream, Refusal> {
        let Read { input, is_lookup, .. } = self.read_of(scan)?;
        let schema = self.entry_schema(input)?;
        let names: Vec<&String> = scan.projected_schema.fields().iter().map(|field| field.name()).collect();
        let column = |name: &&String| Expression::new(&Expr::Column(Column::new_unqualified(*name)), &schema);
        let node = self.add_projection(names.iter().map(column).collect::<Result<_, _>>()?, self.entries[&input].node);
        if is_lookup {
            let columns = names.iter().position(|name| *name == "_key").into_iter().collect();
            let key = Some(vec![KeyPart { name: "_key".to_owned(), columns }]);
            return Ok(Stream { node, times: vec![None; names.len()], key, table: Some(input), ..Stream::default() });
        }
        let time = Time { family: family(input), shift: 0, kind: Kind::Event };
        let times = names.iter().map(|name| (**name == self.inputs[input].time_column).then_some(time)).collect();
        Ok(Stream { node, times, inputs: BTreeSet::from([input]), ..Stream::default() })
    }

    fn projection(&mut self, projection: &'a logical::Projection) -> Result<Stream, Refusal> {
        let mut stream = self.stream(&projection.input)?;
        let schema = projection.input.schema();
        let is_stray_window = |expr: &Expr| {
            let is_window =
                matches!(TimeFunction::called_by(expr), Some((TimeFunction::Tumble | TimeFunction::Hop, ..)));
            Ok(is_window && time_of(expr, schema, &stream.times).is_none())
        };
        for expr in &projection.expr {
            if expr.exists(is_stray_window)? {
                return Err(no_event_time());
            }
        }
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
        let input = self.appending(&unnest.input, "UNNEST")?;
        let lists: Vec<usize> = unnest.list_type_columns.iter().map(|(at, _)| *at).collect();
        if unnest.list_type_columns.iter().any(|(_, list)| list.depth != 1) {
            return Err(Refusal::unsupported(
                "A job unnests one level at a time",
                "Put the inner UNNEST into a subquery",
            ));
        }
        let hop = match lists.as_slice() {
            &[at] => input.times[at].and_then(|time| match time.kind {
                Kind::Starts { slide, size } => Some((slide, Time { kind: Kind::Window { to_end: size }, ..time })),
                _ => None,
            }),
            _ => None,
        };
        // After HOP, the watermark of a row fits only the row's window.
        let time_of = |source: &usize| match hop {
            Some((_, start)) => lists.contains(source).then_some(start),
            None => input.times[*source].filter(|_| !lists.contains(source)),
        };
        let times = unnest.dependency_indices.iter().map(time_of).collect();
        let structs = unnest.struct_type_columns.clone();
        let schema = plain_schema(&unnest.schema);
        let node = self.add(Unnest { lists, structs, slide: hop.map_or(0, |(slide, _)| slide), schema }, &[input.node]);
        Ok(Stream { node, times, inputs: input.inputs, ..Stream::default() })
    }

    fn union(&mut self, union: &'a logical::Union) -> Result<Stream, Refusal> {
        let branches = union.inputs.iter().map(|input| self.appending(input, "UNION ALL"));
        let branches = branches.collect::<Result<Vec<_>, _>>()?;
        let time = |at: usize| united(&branches.iter().map(|branch| branch.times[at]).collect::<Option<Vec<_>>>()?);
        Ok(Stream {
            node: self.add(Pass, &branches.iter().map(|branch| branch.node).collect::<Vec<_>>()),
            times: (0..union.schema.fields().len()).map(time).collect(),
            inputs: branches.iter().flat_map(|branch| branch.inputs.iter().copied()).collect(),
            ..Stream::default()
        })
    }
}

/// The columns that a job reads whatever the query selects: the event time, or `_key` and `_value` of a lookup table.
fn required_columns(input: &Input, read: &Read) -> Result<Vec<usize>, Refusal> {
    let name = &input.name;
    let index_of = |column: &str| {
        input.schema.index_of(column).map_err(|_| Refusal::Invalid(format!("{name} has no column {column}.")))
    };
    if read.is_lookup {
        if !input.is_compacted {
            let reason = format!("A lookup needs a compacted topic, and {name} is not compacted");
            return Err(Refusal::unsupported(reason, "Set cleanup.policy=compact, or look up a materialized view"));
        }
        return Ok(vec![index_of("_key")?, index_of("_value")?]);
    }
    if input.is_updating {
        let reason = format!("The rows of {name} keep changing, so a job cannot read {name} as a stream");
        return Err(Refusal::unsupported(
            reason,
            "Look it up with FOR SYSTEM_TIME AS OF PROCTIME(), or read its source",
        ));
    }
    let time = index_of(&input.time_column)?;
    if !matches!(input.schema.field(time).data_type(), DataType::Timestamp(TimeUnit::Microsecond, _)) {
        return Err(Refusal::Invalid(format!("The event time {} of {name} is no TIMESTAMP.", input.time_column)));
    }
    Ok(vec![time])
}
