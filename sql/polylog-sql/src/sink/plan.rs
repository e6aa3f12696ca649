// SPDX-License-Identifier: Apache-2.0
//! The stored plan of a sink or view, and its compilation.
//!
//! Invariant: `CREATE` and every start of the job compile the same text against the same columns.

use continuous::{Input, Job, Options, Refusal};
use datafusion::sql::sqlparser::ast::Statement;
use serde::{Deserialize, Serialize};
use spill::Budget;
use sql_api::query::Failure;
use std::collections::BTreeMap;
use topics::{Declared, Envelope, arrow_type, sql_type};

/// The second line of `Definition::plan`, after the output's columns. A new field needs a default for old plans.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recipe {
    pub query: String,
    pub inputs: Vec<PlannedInput>,
    /// The plain views that the query reads, by their names in the query, as they were at `CREATE`.
    #[serde(default)]
    pub plain_views: BTreeMap<String, Declared>,
    pub is_view: bool,
    /// The output columns that the option `key` has named.
    pub key: Vec<usize>,
    pub encoding: Encoding,
    pub state_ttl_ms: Option<u64>,
    pub fails_on_error: bool,
    pub epoch_ms: u64,
    /// A result that changes keeps to the output's first partitions. A key that moved would leave its old row behind.
    pub partition_count: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PlannedInput {
    /// The name in the query.
    pub name: String,
    pub topic: String,
    pub declared: Declared,
    /// Only version 0.2.0 reads this flag. It is set for every table, so that such a worker refuses the job.
    pub is_view: bool,
    /// Only version 0.2.0 sets this flag, where it allowed lookups.
    pub is_compacted: bool,
    /// Partitions that are missing here start at their first record.
    pub start_offsets: BTreeMap<i32, i64>,
    /// The topic to which `start_offsets` belong.
    pub topic_id: [u8; 16],
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    Json,
    Avro { schema_id: u32 },
}

fn failure_of(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::Syntax(_) => "42601",
        Refusal::Invalid(_) => "42000",
        Refusal::Unsupported { .. } => "0A000",
    };
    Failure::new(code, refusal.to_string())
}

/// The fields from which another job has made the keys of its output.
fn unique_columns(Declared { columns, key_columns, .. }: &Declared) -> Option<Vec<usize>> {
    let position = |name: &String| columns.fields.iter().position(|field| field.name == *name);
    key_columns.iter().map(position).collect::<Option<Vec<_>>>().filter(|positions| !positions.is_empty())
}

/// Readers and the registered schema rely on the stored columns, but a newer dialect may give a query other types.
pub fn check_columns(plan: &str, job: &Job) -> Result<(), Failure> {
    let stored: Declared = serde_json::from_str(plan.lines().next().unwrap_or_default())
        .map_err(|why| Failure::new("XX001", format!("This worker cannot read the job's columns: {why}")))?;
    let compiled = super::output_columns(&job.output_schema())?;
    let shown = |field: &schemas::Field| format!("{:?} {}", field.name, sql_type(&arrow_type(&field.kind)));
    let mut pairs = stored.columns.fields.iter().map(shown).zip(compiled.fields.iter().map(shown));
    let Some((old, new)) = pairs.find(|(old, new)| old != new) else { return Ok(()) };
    let advice = "Create the job again; a cast and AS keep the old column.";
    Err(Failure::new(
        "42804",
        format!("The job wrote the column {old}, which this version computes as {new}. {advice}"),
    ))
}

impl Recipe {
    pub fn parse(query: &str) -> Result<Statement, Failure> {
        match <[Statement; 1]>::try_from(continuous::parse(query).map_err(failure_of)?) {
            Ok([statement @ Statement::Query(_)]) => Ok(statement),
            _ => Err(Failure::new("42601", "this statement needs exactly one SELECT")),
        }
    }

    /// A plan of version 0.2.0 has no envelopes. Its lookups read tables, and all its other inputs stay events.
    pub fn upgraded(mut self) -> Result<Recipe, Failure> {
        let mut statement = Recipe::parse(&self.query)?;
        topics::respell(&mut statement, Vec::new());
        let lookups = continuous::lookup_tables(&statement);
        for input in self.inputs.iter_mut().filter(|input| input.is_compacted && lookups.contains(&input.name)) {
            input.declared.columns.envelope = Envelope::Upsert;
        }
        Ok(self)
    }

    /// Whether `job`, which is this plan, reads a table other than by lookups.
    pub fn follows_tables(&self, job: &Job) -> bool {
        job.reads().iter().any(|read| !read.is_lookup && self.inputs[read.input].declared.columns.key().is_some())
    }

    pub async fn compile(&self, budget: &Budget) -> Result<Job, Failure> {
        self.compile_query(Recipe::parse(&self.query)?, budget).await
    }

    /// Compiles `statement` in place of the stored text. A subscription has only a syntax tree, with its parameters.
    pub async fn compile_query(&self, mut statement: Statement, budget: &Budget) -> Result<Job, Failure> {
        let tables = self.inputs.iter().map(|input| (&input.name, &input.declared)).chain(&self.plain_views);
        crate::views::expand(&mut statement, &tables.collect())?;
        let input = |PlannedInput { name, declared, .. }: &PlannedInput| Input {
            name: name.clone(),
            schema: declared.columns.schema(),
            time_column: declared.event_time.column.clone(),
            delay_ms: declared.event_time.delay_ms,
            time_fields: declared.event_time.fields.clone(),
            key: declared.columns.key(),
            unique_columns: unique_columns(declared),
        };
        let inputs: Vec<Input> = self.inputs.iter().map(input).collect();
        let options = Options { is_view: self.is_view, state_ttl_ms: self.state_ttl_ms, budget: budget.clone() };
        continuous::compile(statement, &inputs, &options).await.map_err(failure_of)
    }
}
