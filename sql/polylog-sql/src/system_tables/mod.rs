// SPDX-License-Identifier: Apache-2.0
//! `pg_catalog` and `information_schema`, through which tools find topics and columns.
//!
//! Owns: the tables that describe the namespace. `datafusion-pg-catalog` supplies the fixed tables, such as `pg_type`.
//! Must not know: protocols.
//! Invariant: the broker lists the topics with the user's token, so these tables name no foreign topic.
//! A list of tables samples no topic, and a list of columns samples only the topics that its filters leave.

mod columns;
mod rewrite;
mod rows;

pub use rewrite::{are_read_by, rewrite};

use async_trait::async_trait;
use columns::ColumnsTable;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{MemTable, SchemaProvider, TableProvider};
use datafusion::common::{DataFusionError, Result, ScalarValue, internal_datafusion_err};
use datafusion::prelude::SessionContext;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use rows::{Row, number, text};
use sql_api::worker::Grant;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use topics::Catalog;

/// PostgreSQL's own numbers, to which the fixed tables refer.
const SCHEMAS: [(&str, i32); 3] = [("pg_catalog", 11), ("public", PUBLIC_OID), ("information_schema", 13_000)];
const PUBLIC_OID: i32 = 2200;
const OWNER_OID: i32 = 10;
const DEFAULT_TABLESPACE_OID: i32 = 1663;
const FIRST_TOPIC_OID: i32 = 16_384;
const UTF8_ENCODING: i32 = 6;

/// The namespace as one user sees it.
struct Namespace {
    name: String,
    user: String,
    catalog: Arc<Catalog>,
    /// A topic keeps its number for the session, because tools ask for the number first and for the columns next.
    oids: Mutex<HashMap<String, i32>>,
}

#[derive(Debug)]
struct PgCatalog {
    namespace: Arc<Namespace>,
    fixed: Arc<dyn SchemaProvider>,
}

#[derive(Debug)]
struct InformationSchema(Arc<Namespace>);

type Table = Option<Arc<dyn TableProvider>>;

/// Registers the three schemas, and PostgreSQL's functions about them.
pub fn register(context: &SessionContext, grant: &Grant, catalog: Arc<Catalog>) -> Result<()> {
    datafusion_pg_catalog::setup_pg_catalog(context, &grant.namespace, EmptyContextProvider).map_err(|error| *error)?;
    let missing = || internal_datafusion_err!("the context lacks its own catalog");
    let database = context.catalog(&grant.namespace).ok_or_else(missing)?;
    let fixed = database.schema("pg_catalog").ok_or_else(missing)?;
    database.register_schema("public", catalog.clone())?;
    let name = grant.namespace.clone();
    let user = grant.user.clone();
    let namespace = Arc::new(Namespace { name, user, catalog, oids: Mutex::default() });
    database.register_schema("pg_catalog", Arc::new(PgCatalog { namespace: namespace.clone(), fixed }))?;
    database.register_schema("information_schema", Arc::new(InformationSchema(namespace)))?;
    Ok(())
}

impl Namespace {
    /// The name and the number of each topic.
    async fn topics(&self) -> Result<Vec<(String, i32)>> {
        let names =
            self.catalog.ask(Catalog::names).await.map_err(|failure| DataFusionError::External(failure.into()))?;
        let mut oids = self.oids.lock().expect("no holder panics");
        let numbered = names.into_keys().map(|name| {
            let next = FIRST_TOPIC_OID + oids.len() as i32;
            let oid = *oids.entry(name.clone()).or_insert(next);
            (name, oid)
        });
        Ok(numbered.collect())
    }

    async fn for_each_topic(&self, row: &(dyn Fn(&str, i32) -> Row + Sync)) -> Result<Vec<Row>> {
        Ok(self.topics().await?.iter().map(|(name, oid)| row(name, *oid)).collect())
    }
}

impl std::fmt::Debug for Namespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl PgCatalog {
    async fn find(&self, name: &str) -> Result<Table> {
        let Some(fixed) = self.fixed.table(name).await? else { return Ok(None) };
        let namespace = &self.namespace;
        let yes = ScalarValue::from(true);
        let rows = match name {
            "pg_attribute" => {
                let mut fields = fixed.schema().fields().to_vec();
                fields.push(Arc::new(Field::new(columns::TABLE_NAME, DataType::Utf8, false)));
                let namespace = namespace.clone();
                let schema = Arc::new(Schema::new(fields));
                return Ok(Some(Arc::new(ColumnsTable { namespace, schema })));
            }
            "pg_class" => {
                let row = |topic: &str, oid| {
                    let mut row = vec![("oid", number(oid)), ("relname", text(topic)), ("relkind", text("r"))];
                    row.extend([("relnamespace", number(PUBLIC_OID)), ("relowner", number(OWNER_OID))]);
                    row.extend([("relpersistence", text("p")), ("relreplident", text("d")), ("reloftype", number(0))]);
                    row.extend([("relispopulated", yes.clone()), ("reltuples", number(-1))]);
                    row
                };
                let rows = namespace.for_each_topic(&row).await?;
                let mut fields = fixed.schema().fields().to_vec();
                fields.push(Arc::new(Field::new("reloptions", DataType::Utf8, true)));
                return table(Arc::new(Schema::new(fields)), &rows);
            }
            "pg_tables" => {
                let schema = ("schemaname", text("public"));
                let owner = ("tableowner", text(&namespace.user));
                namespace
                    .for_each_topic(&|topic, _| vec![schema.clone(), ("tablename", text(topic)), owner.clone()])
                    .await?
            }
            "pg_namespace" => {
                let row =
                    |(name, oid)| vec![("oid", number(oid)), ("nspname", text(name)), ("nspowner", number(OWNER_OID))];
                SCHEMAS.map(row).into()
            }
            "pg_database" => {
                let mut row = vec![("oid", number(1)), ("datname", text(&namespace.name)), ("datallowconn", yes)];
                row.push(("dattablespace", number(DEFAULT_TABLESPACE_OID)));
                row.extend([("datdba", number(OWNER_OID)), ("encoding", number(UTF8_ENCODING))]);
                row.extend([("datcollate", text("C")), ("datctype", text("C")), ("datconnlimit", number(-1))]);
                vec![row]
            }
            "pg_roles" => {
                let name = ("rolname", text(&namespace.user));
                vec![vec![("oid", number(OWNER_OID)), name, ("rolcanlogin", yes), ("rolconnlimit", number(-1))]]
            }
            empty if rewrite::EMPTY_TABLES.contains(&empty) => Vec::new(),
            _ => return Ok(Some(fixed)),
        };
        table(fixed.schema(), &rows)
    }
}

impl InformationSchema {
    async fn find(&self, name: &str) -> Result<Table> {
        let namespace = &self.0;
        let database = text(&self.0.name);
        match name {
            "schemata" => {
                let row = |(name, _)| {
                    let owner = ("schema_owner", text(&namespace.user));
                    vec![("catalog_name", database.clone()), ("schema_name", text(name)), owner]
                };
                table(rows::schema("catalog_name schema_name schema_owner", ""), &SCHEMAS.map(row))
            }
            "tables" => {
                let row = |topic: &str, _| {
                    let mut row = vec![("table_catalog", database.clone()), ("table_schema", text("public"))];
                    row.extend([("table_name", text(topic)), ("table_type", text("BASE TABLE"))]);
                    row
                };
                let schema = rows::schema("table_catalog table_schema table_name table_type", "");
                table(schema, &namespace.for_each_topic(&row).await?)
            }
            "columns" => {
                let schema = rows::schema(
                    "table_catalog table_schema table_name column_name column_default is_nullable data_type udt_name",
                    "ordinal_position character_maximum_length numeric_precision numeric_scale datetime_precision",
                );
                Ok(Some(Arc::new(ColumnsTable { namespace: namespace.clone(), schema })))
            }
            "views" => table(rows::schema("table_catalog table_schema table_name view_definition", ""), &[]),
            _ => Ok(None),
        }
    }
}

fn table(schema: SchemaRef, rows: &[Row]) -> Result<Table> {
    let batch = rows::batch(&schema, rows)?;
    Ok(Some(Arc::new(MemTable::try_new(schema, vec![vec![batch]])?)))
}

#[async_trait]
impl SchemaProvider for PgCatalog {
    fn table_names(&self) -> Vec<String> {
        self.fixed.table_names()
    }

    async fn table(&self, name: &str) -> Result<Table> {
        self.find(&name.to_ascii_lowercase()).await
    }

    fn table_exist(&self, name: &str) -> bool {
        self.fixed.table_exist(name)
    }
}

#[async_trait]
impl SchemaProvider for InformationSchema {
    fn table_names(&self) -> Vec<String> {
        ["columns", "schemata", "tables", "views"].map(str::to_owned).into()
    }

    async fn table(&self, name: &str) -> Result<Table> {
        self.find(name).await
    }

    fn table_exist(&self, name: &str) -> bool {
        self.table_names().iter().any(|known| known == name)
    }
}
