// SPDX-License-Identifier: Apache-2.0
//! The scan of a system table.
//!
//! Owns: the choice of the topics to describe, since a description may sample a thousand records.
//! Must not know: any particular table.

use super::definitions::{Column, Definition};
use super::rows::{self, Contents, Row};
use super::snapshot::{Relation, Snapshot};
use super::{SystemTables, builtins};
use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, new_empty_array};
use datafusion::arrow::compute::{cast, concat_batches};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue, internal_err};
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType, lit};
use datafusion::physical_plan::ExecutionPlan;
use futures::FutureExt;
use std::sync::Arc;

/// A filter on these columns needs no description of a topic.
const IDENTITY_COLUMNS: [&str; 4] = ["attrelid", "table_catalog", "table_schema", "table_name"];

/// Rows take far more memory than arrays, so they become a batch at this count.
const PENDING_ROWS_MAX: usize = 1024;

#[derive(Debug)]
pub struct SystemTable {
    pub definition: &'static Definition,
    pub tables: Arc<SystemTables>,
    pub snapshot: Arc<Snapshot>,
}

pub fn matches(state: &dyn Session, rows: &RecordBatch, filter: Expr) -> Result<BooleanArray> {
    let filter = state.create_physical_expr(unnormalize_col(filter), &DFSchema::try_from(rows.schema())?)?;
    Ok(filter.evaluate(rows)?.into_array(rows.num_rows())?.as_boolean().clone())
}

impl SystemTable {
    async fn read(&self, state: &dyn Session, columns: &[&Column], filters: &[Expr]) -> Result<RecordBatch> {
        let rows = match rows::contents(self.definition) {
            Contents::Empty => Vec::new(),
            Contents::Namespace(rows) => rows(&self.snapshot),
            Contents::Relations(kinds, rows) => {
                self.relations(kinds).flat_map(|each| rows(&self.snapshot, each)).collect()
            }
            Contents::Columns(kinds) => return self.describe(self.choose(state, kinds, filters)?, columns).await,
            Contents::Builtin => {
                let rows = self.tables.builtins.rows(state, self.definition.name).await?;
                return assemble(columns, rows.num_rows(), |column| builtins::values(&rows, column));
            }
        };
        batch(columns, &rows)
    }

    fn relations(&self, kinds: &'static str) -> impl Iterator<Item = &Relation> {
        self.snapshot.relations.values().filter(move |relation| kinds.contains(relation.relkind()))
    }

    fn choose(&self, state: &dyn Session, kinds: &'static str, filters: &[Expr]) -> Result<Vec<&Relation>> {
        let columns =
            Vec::from_iter(self.definition.columns.iter().filter(|column| IDENTITY_COLUMNS.contains(&column.name)));
        let rows: Vec<Row> = self.relations(kinds).map(|relation| rows::identity(&self.snapshot, relation)).collect();
        let chosen =
            matches(state, &batch(&columns, &rows)?, conjunction(filters.iter().cloned()).unwrap_or(lit(true)))?;
        Ok(self
            .relations(kinds)
            .zip(&chosen)
            .filter_map(|(relation, is_chosen)| is_chosen?.then_some(relation))
            .collect())
    }

    async fn describe(&self, relations: Vec<&Relation>, columns: &[&Column]) -> Result<RecordBatch> {
        let mut batches = Vec::new();
        let mut rows = Vec::new();
        for relation in relations {
            let schema = match self.tables.catalog.relation(&relation.name).await {
                Ok(Some(found)) => found.declared.schema(),
                // The topic has just gone, or the user may describe the topic but not read it.
                Ok(None) => continue,
                Err(failure) if failure.code.starts_with("42") => continue,
                Err(failure) => return Err(DataFusionError::External(failure.into())),
            };
            for (field, position) in schema.fields().iter().zip(1..) {
                rows.push([rows::identity(&self.snapshot, relation), rows::column(relation, field, position)].concat());
            }
            if rows.len() >= PENDING_ROWS_MAX {
                batches.push(batch(columns, &std::mem::take(&mut rows))?);
            }
        }
        batches.push(batch(columns, &rows)?);
        Ok(concat_batches(&batches[0].schema(), &batches)?)
    }
}

/// A column that a row leaves out is null. A required column or a flag is zero, empty or false instead.
fn batch(columns: &[&Column], rows: &[Row]) -> Result<RecordBatch> {
    assemble(columns, rows.len(), |column| {
        let kind = column.data_type();
        if rows.is_empty() {
            return Ok(new_empty_array(&kind));
        }
        let has_default = column.is_required || kind == DataType::Boolean;
        let absent = if has_default { ScalarValue::new_default(&kind) } else { ScalarValue::try_new_null(&kind) }?;
        let values = rows.iter().map(|row| match row.iter().find(|(names, _)| names.contains(&column.name)) {
            Some((_, value)) if value.data_type() == kind => Ok(value.clone()),
            Some((_, value)) => value.cast_to(&kind),
            None => Ok(absent.clone()),
        });
        ScalarValue::iter_to_array(values.collect::<Result<Vec<_>>>()?)
    })
}

fn assemble(
    columns: &[&Column],
    row_count: usize,
    values: impl Fn(&Column) -> Result<ArrayRef>,
) -> Result<RecordBatch> {
    let mut fields = Vec::new();
    let mut arrays = Vec::new();
    for column in columns {
        let array = values(column)?;
        if let Some(possible) = column.possible_values()
            && !cast(&array, &DataType::Utf8)?.as_string::<i32>().iter().flatten().all(|text| possible.contains(&text))
        {
            return internal_err!("{} has a value that its definition rules out", column.name);
        }
        fields.push(Field::new(column.name, column.data_type(), true));
        arrays.push(array);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(row_count));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)?)
}

#[async_trait]
impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        self.definition.arrow_schema()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = filters.iter().map(|filter| {
            if filter.column_refs().iter().all(|column| IDENTITY_COLUMNS.contains(&column.name())) {
                TableProviderFilterPushDown::Inexact
            } else {
                TableProviderFilterPushDown::Unsupported
            }
        });
        Ok(support.collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let all = &self.definition.columns;
        let columns: Vec<&Column> = match projection {
            Some(positions) => positions.iter().map(|at| &all[*at]).collect(),
            None => all.iter().collect(),
        };
        let rows = self.read(state, &columns, filters).boxed().await?;
        let schema = rows.schema();
        Ok(MemorySourceConfig::try_new_exec(&[vec![rows]], schema, None)?)
    }
}
