// SPDX-License-Identifier: Apache-2.0
//! `pg_catalog` and `information_schema`, through which tools find topics and columns.
//!
//! Owns: the two schemas, and the snapshot of the current statement. Must not know: protocols, any single client.
//! Invariant: the broker lists the topics with the user's token, so these tables name no foreign topic.
//! A list of tables samples no topic, and a list of columns samples only the topics that its filters leave.

mod builtins;
mod definitions;
mod functions;
mod prune;
mod rewrite;
mod rows;
mod snapshot;
mod syntax;
mod table;

pub use rewrite::are_read_by;

use crate::session::settings::Settings;
use async_trait::async_trait;
use builtins::Builtins;
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::{DataFusionError, Result, internal_datafusion_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::Statement;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use definitions::{DEFINITIONS, Definition};
use snapshot::Snapshot;
use std::sync::{Arc, Mutex, MutexGuard};
use table::SystemTable;
use topics::Catalog;

#[derive(Debug)]
pub struct SystemTables {
    database: String,
    catalog: Arc<Catalog>,
    builtins: Builtins,
    snapshot: Mutex<Arc<Snapshot>>,
}

#[derive(Debug)]
struct SystemSchema {
    name: &'static str,
    tables: Arc<SystemTables>,
}

impl SystemTables {
    /// Registers the three schemas of a database.
    pub fn register(context: &SessionContext, name: &str, catalog: Arc<Catalog>) -> Result<Arc<SystemTables>> {
        datafusion_pg_catalog::setup_pg_catalog(context, name, EmptyContextProvider).map_err(|error| *error)?;
        let missing = || internal_datafusion_err!("the context lacks its own catalog");
        let database = context.catalog(name).ok_or_else(missing)?;
        let builtins = Builtins::new(database.schema("pg_catalog").ok_or_else(missing)?);
        database.register_schema("public", catalog.clone())?;
        let tables =
            Arc::new(SystemTables { database: name.to_owned(), catalog, builtins, snapshot: Mutex::default() });
        for name in ["pg_catalog", "information_schema"] {
            database.register_schema(name, Arc::new(SystemSchema { name, tables: tables.clone() }))?;
        }
        Ok(tables)
    }

    /// Rewrites a statement that uses the catalog, and takes its snapshot. Leaves any other statement alone.
    pub async fn prepare(
        &self,
        statement: &mut Statement,
        settings: &Settings,
        state: &mut SessionState,
    ) -> Result<()> {
        if !rewrite::rewrite(statement, state) {
            return Ok(());
        }
        let earlier = self.snapshot().clone();
        let listed = self.catalog.ask(move |broker, client| snapshot::list(broker, client, &earlier)).await;
        let snapshot = Arc::new(Snapshot {
            database: self.database.clone(),
            user: settings.user.clone(),
            settings: settings.all().map(|(name, value)| (name, value.to_owned())).collect(),
            relations: listed.map_err(|failure| DataFusionError::External(failure.into()))?,
        });
        *self.snapshot() = snapshot.clone();
        state.register_udf(Arc::new(functions::lookup(snapshot, self.builtins.names(state).await?)))?;
        Ok(())
    }

    fn snapshot(&self) -> MutexGuard<'_, Arc<Snapshot>> {
        self.snapshot.lock().expect("no holder panics")
    }
}

#[async_trait]
impl SchemaProvider for SystemSchema {
    fn table_names(&self) -> Vec<String> {
        DEFINITIONS.iter().filter(|table| table.schema == self.name).map(|table| table.name.to_owned()).collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let Some(definition) = Definition::find(self.name, name) else { return Ok(None) };
        let snapshot = self.tables.snapshot().clone();
        Ok(Some(Arc::new(SystemTable { definition, tables: self.tables.clone(), snapshot })))
    }

    fn table_exist(&self, name: &str) -> bool {
        Definition::find(self.name, name).is_some()
    }
}
