// SPDX-License-Identifier: Apache-2.0
//! `pg_attribute` and `information_schema.columns`.
//!
//! Owns: the choice of the topics to describe, since a description may sample a thousand records.
//! Must not know: the other system tables.

use super::Namespace;
use super::rows::{self, Row, number, text};
use crate::session::errors::failure_of;
use crate::session::types::Type;
use async_trait::async_trait;
use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::catalog::{SchemaProvider, Session, TableProvider};
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// An extra column, through which a filter on `pg_class.relname` reaches the scan of `pg_attribute`.
pub const TABLE_NAME: &str = "attrelname";

/// The columns that need no description of the topic.
const TOPIC_COLUMNS: [&str; 5] = ["attrelid", TABLE_NAME, "table_catalog", "table_schema", "table_name"];

#[derive(Debug)]
pub struct ColumnsTable {
    pub namespace: Arc<Namespace>,
    pub schema: SchemaRef,
}

impl ColumnsTable {
    /// The values of both tables. Each table takes the columns that its schema names.
    fn topic_row(&self, topic: &str, oid: i32) -> Row {
        let values = [number(oid), text(topic), text(&self.namespace.name), text("public"), text(topic)];
        TOPIC_COLUMNS.into_iter().zip(values).collect()
    }

    /// Tells for each topic whether the filters leave the topic.
    fn choose(&self, state: &dyn Session, topics: &[(String, i32)], filters: &[Expr]) -> Result<Vec<bool>> {
        let Some(filter) = conjunction(filters.iter().cloned()) else { return Ok(vec![true; topics.len()]) };
        let rows: Vec<Row> = topics.iter().map(|(topic, oid)| self.topic_row(topic, *oid)).collect();
        let filter = datafusion::logical_expr::expr_rewriter::unnormalize_col(filter);
        let filter = state.create_physical_expr(filter, &DFSchema::try_from(self.schema.clone())?)?;
        let chosen = filter.evaluate(&rows::batch(&self.schema, &rows)?)?.into_array(rows.len())?;
        Ok((0..rows.len()).map(|row| chosen.is_valid(row) && chosen.as_boolean().value(row)).collect())
    }

    fn plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<Vec<usize>>,
        filters: &'a [Expr],
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        let plan = async move {
            let topics = self.namespace.topics().await?;
            let mut rows = Vec::new();
            let chosen = self.choose(state, &topics, filters)?;
            for ((topic, oid), is_chosen) in topics.iter().zip(chosen) {
                if !is_chosen {
                    continue;
                }
                let schema = match self.namespace.catalog.table(topic).await {
                    Ok(Some(table)) => table.schema(),
                    // The topic has just gone, or the user may describe the topic but not read it.
                    Ok(None) => continue,
                    Err(error) if failure_of(&error, &Default::default()).code.starts_with("42") => continue,
                    Err(error) => return Err(error),
                };
                for (field, position) in schema.fields().iter().zip(1..) {
                    rows.push([self.topic_row(topic, *oid), column_row(field, position)].concat());
                }
            }
            let batches = [vec![rows::batch(&self.schema, &rows)?]];
            Ok(MemorySourceConfig::try_new_exec(&batches, self.schema.clone(), projection)? as Arc<dyn ExecutionPlan>)
        };
        plan.boxed()
    }
}

fn column_row(field: &Field, position: i32) -> Row {
    let kind = Type::of(field.data_type());
    let entry = kind.scalar.entry();
    let mut row = vec![
        ("attname", text(field.name())),
        ("attnum", number(position)),
        ("atttypid", number(kind.oid() as i32)),
        ("attlen", number(kind.size_bytes().into())),
        ("attnotnull", (!field.is_nullable()).into()),
        ("attstorage", text("p")),
        ("attstattarget", number(-1)),
        ("column_name", text(field.name())),
        ("ordinal_position", number(position)),
        ("is_nullable", text(if field.is_nullable() { "YES" } else { "NO" })),
        ("data_type", text(if kind.is_array { "ARRAY" } else { entry.name })),
        ("udt_name", text(&format!("{}{}", if kind.is_array { "_" } else { "" }, entry.short_name))),
    ];
    if let DataType::Decimal128(precision, scale @ 0..) = *field.data_type() {
        let precision = i32::from(precision);
        let scale = i32::from(scale);
        row.extend([("numeric_precision", number(precision)), ("numeric_scale", number(scale))]);
        // PostgreSQL packs both numbers, and adds the size of a length field.
        row.push(("atttypmod", number((precision << 16) + scale + 4)));
    } else {
        row.push(("atttypmod", number(-1)));
    }
    row
}

#[async_trait]
impl TableProvider for ColumnsTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = filters.iter().map(|filter| {
            if filter.column_refs().iter().all(|column| TOPIC_COLUMNS.contains(&column.name())) {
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
        self.plan(state, projection.cloned(), filters).await
    }
}
