// SPDX-License-Identifier: Apache-2.0
//! The stored plan of a sink or view, and its compilation.
//!
//! Invariant: `CREATE` and every start of the job compile the same text against the same columns.

use continuous::{Input, Job, Options, Refusal};
use datafusion::sql::sqlparser::ast::Statement;
use serde::{Deserialize, Serialize};
use sql_api::query::Failure;
use std::collections::BTreeMap;
use topics::{Declared, arrow_type, sql_type};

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
    pub is_view: bool,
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

    pub async fn compile(&self, state_bytes_max: u64) -> Result<Job, Failure> {
        self.compile_query(Recipe::parse(&self.query)?, state_bytes_max).await
    }

    /// Compiles `statement` in place of the stored text. A subscription has only a syntax tree, with its parameters.
    pub async fn compile_query(&self, mut statement: Statement, state_bytes_max: u64) -> Result<Job, Failure> {
        let tables = self.inputs.iter().map(|input| (&input.name, &input.declared)).chain(&self.plain_views);
        crate::views::expand(&mut statement, &tables.collect())?;
        let input = |PlannedInput { name, declared, is_view, is_compacted, .. }: &PlannedInput| Input {
            name: name.clone(),
            schema: declared.columns.schema(),
            time_column: declared.event_time.column.clone(),
            delay_ms: declared.event_time.delay_ms,
            is_compacted: *is_compacted,
            is_updating: *is_view,
        };
        let inputs: Vec<Input> = self.inputs.iter().map(input).collect();
        let options = Options { is_view: self.is_view, state_ttl_ms: self.state_ttl_ms, state_bytes_max };
        continuous::compile(statement, &inputs, &options).await.map_err(failure_of)
    }
}
