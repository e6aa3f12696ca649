// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's built-in types, functions and operators, as `datafusion-pg-catalog` has exported them.
//!
//! Owns: the differences between that export and our definitions. Must not know: topics.

use super::definitions::Column;
use super::table::matches;
use datafusion::arrow::array::{ArrayRef, AsArray, ListBuilder, RecordBatch, StringBuilder, new_null_array};
use datafusion::arrow::compute::{cast, concat_batches, filter_record_batch};
use datafusion::arrow::datatypes::{DataType, Int32Type};
use datafusion::catalog::{SchemaProvider, Session};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::{col, lit};
use datafusion::physical_plan::collect;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Types, functions and collations from here on belong to the exported server, not to PostgreSQL itself.
const FIRST_LOCAL_OID: i32 = 10_000;

/// The row types of the four oldest system tables. Their arrays have low numbers too.
const ROW_TYPE_OIDS: [i32; 4] = [71, 75, 81, 83];

#[derive(Debug)]
pub struct Builtins {
    exported: Arc<dyn SchemaProvider>,
    names: OnceCell<Arc<Names>>,
}

#[derive(Debug)]
pub struct Names {
    pub types: BTreeMap<i32, String>,
    pub functions: BTreeMap<i32, String>,
}

impl Builtins {
    pub fn new(exported: Arc<dyn SchemaProvider>) -> Builtins {
        Builtins { exported, names: OnceCell::new() }
    }

    pub async fn rows(&self, state: &dyn Session, name: &str) -> Result<RecordBatch> {
        let table = self.exported.table(name).await?.ok_or_else(|| internal_datafusion_err!("{name} is missing"))?;
        let batches = collect(table.scan(state, None, &[], None).await?, state.task_ctx()).await?;
        let all = concat_batches(&table.schema(), &batches)?;
        let is_builtin = col("oid").lt(lit(FIRST_LOCAL_OID));
        let filter = match name {
            "pg_collation" | "pg_proc" => is_builtin,
            "pg_type" => is_builtin
                .and(col("typrelid").eq(lit(0)))
                .and(col("typelem").in_list(ROW_TYPE_OIDS.map(lit).into(), true)),
            _ => return Ok(all),
        };
        Ok(filter_record_batch(&all, &matches(state, &all, filter)?)?)
    }

    pub async fn names(&self, state: &dyn Session) -> Result<Arc<Names>> {
        let load = || async {
            let types = names_by_oid(&self.rows(state, "pg_type").await?)?;
            Ok(Arc::new(Names { types, functions: names_by_oid(&self.rows(state, "pg_proc").await?)? }))
        };
        self.names.get_or_try_init(load).await.cloned()
    }
}

/// The export comes from a later PostgreSQL, which has renamed some columns. It writes an array as `['a', 'b']`.
pub fn values(rows: &RecordBatch, column: &Column) -> Result<ArrayRef> {
    let kind = column.data_type();
    let Some(values) = rows.column_by_name(column.name) else { return Ok(new_null_array(&kind, rows.num_rows())) };
    let Some(texts) = values.as_string_opt::<i32>().filter(|_| kind.is_nested()) else {
        return Ok(cast(values, &kind)?);
    };
    let mut lists = ListBuilder::new(StringBuilder::new());
    for text in texts {
        lists.append_option(text.map(|text| text.split(", ").map(|item| Some(item.trim_matches(['[', ']', '\''])))));
    }
    Ok(cast(&lists.finish(), &kind)?)
}

/// A table of objects starts with their number and their name.
fn names_by_oid(rows: &RecordBatch) -> Result<BTreeMap<i32, String>> {
    let oids = cast(rows.column(0), &DataType::Int32)?;
    let pairs = oids.as_primitive::<Int32Type>().iter().zip(rows.column(1).as_string::<i32>());
    Ok(pairs.filter_map(|(oid, name)| Some((oid?, name?.to_owned()))).collect())
}
