// SPDX-License-Identifier: Apache-2.0
//! The tables of one session: every source, sink, view and topic that its user may describe.
//!
//! Owns: the state of the current query, and the relations that the session has looked up.
//! Invariant: a statement's own relations are looked up afresh. Only lists of tables see older columns.

use crate::broker::{Broker, failure_of};
use crate::columns::{Envelope, Origin};
use crate::keys::EncodeKey;
use crate::names;
use crate::notices::Notices;
use crate::relation::{Relation, relation};
use crate::table::{History, Query, Shared, TopicTable, external, lock};
use async_trait::async_trait;
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::Result;
use datafusion::logical_expr::TableType;
use datafusion::sql::sqlparser::ast::Statement;
use kafka_client::Client;
use serde::Deserialize;
use spill::Budget;
use sql_api::job::{Kind, Object};
use sql_api::query::{Failure, Progress};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Lists of tables reuse a relation for this long. Then the session forgets that relation.
const KEPT: Duration = Duration::from_secs(30);

pub struct Catalog {
    shared: Arc<Shared>,
    known: Mutex<HashMap<String, LookedUp>>,
}

/// The time of a lookup, and its result.
type LookedUp = (Instant, Option<Arc<Relation>>);

impl Catalog {
    /// `budget` bounds the latest rows of the tables that a statement reads.
    pub fn new(broker: Broker, history: Arc<dyn History>, encode_key: EncodeKey, budget: Budget) -> Catalog {
        let shared = Shared { broker, history, encode_key, budget, query: Mutex::default(), client: Mutex::default() };
        Catalog { shared: Arc::new(shared), known: Mutex::default() }
    }

    pub fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    pub fn broker(&self) -> &Broker {
        &self.shared.broker
    }

    /// Resets the progress, and lets the next scans fix the topics' ends anew. Call this before each execution.
    pub fn begin_query(&self) {
        *lock(&self.shared.query) = Query::default();
        lock(&self.known).retain(|_, (since, _)| since.elapsed() < KEPT);
    }

    pub fn progress(&self) -> Progress {
        lock(&self.shared.query).meter.update(|progress| *progress)
    }

    /// Tells the client of the current statement about something that was guessed, skipped or cut.
    pub fn notice(&self, text: String) {
        self.notices().add(text);
    }

    /// The notices of the current statement. Its scans keep adding to them after the next statement has begun.
    pub fn notices(&self) -> Notices {
        lock(&self.shared.query).meter.notices.clone()
    }

    /// Looks up a statement's relations, and gives its unquoted names the case of their columns.
    /// Returns the relations under the names that the planner will ask for. Unknown names are left to the planner.
    pub async fn resolve(&self, statement: &mut Statement) -> Result<BTreeMap<String, Arc<Relation>>, Failure> {
        let mut relations = BTreeMap::new();
        let tables = names::tables(statement);
        for name in &tables.read {
            relations.extend(self.look_up(name).await?.map(|relation| (name.clone(), relation)));
        }
        let is_events = |name: &String| {
            relations
                .get(name)
                .is_some_and(|it| it.declared.columns.key().is_none() && it.declared.plain_view.is_none())
        };
        if let Some(name) = continuous::lookup_tables(statement).into_iter().find(is_events) {
            return Err(Failure::new("0A000", continuous::not_a_table(&name).to_string()));
        }
        names::match_case(statement, &tables, relations.values().map(|relation| &relation.declared.columns));
        Ok(relations)
    }

    /// Like [`Catalog::relation`], with the newest columns. The statement gets the relation's notices.
    pub async fn look_up(&self, name: &str) -> Result<Option<Arc<Relation>>, Failure> {
        lock(&self.known).remove(name);
        let Some(found) = self.relation(name).await? else { return Ok(None) };
        if found.is_partly_sampled {
            self.notice(format!("the columns of {name:?} come from a sample; CREATE SOURCE declares them"));
        }
        found.notices.iter().for_each(|text| self.notice(text.clone()));
        Ok(Some(found))
    }

    /// Finds a relation by its exact name, or else by the only name that differs in case alone.
    pub async fn relation(&self, name: &str) -> Result<Option<Arc<Relation>>, Failure> {
        if let Some((_, known)) = lock(&self.known).get(name) {
            return Ok(known.clone());
        }
        let wanted = name.to_owned();
        let found =
            self.shared.ask(move |shared, client| find_with_history(shared, client, &wanted)).await?.map(Arc::new);
        lock(&self.known).insert(name.to_owned(), (Instant::now(), found.clone()));
        Ok(found)
    }

    /// Runs blocking calls on the session's own connection, without blocking the caller's thread.
    pub async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Broker, &mut Client) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        self.shared.ask(|shared, client| call(&shared.broker, client)).await
    }

    /// The sources, sinks, views and Iceberg tables that the user may see, without their plans. Blocks.
    pub fn objects(broker: &Broker) -> Result<Vec<Object>, Failure> {
        #[derive(Deserialize)]
        struct Page {
            objects: Vec<Object>,
            next_after: Option<String>,
        }
        let mut objects = Vec::new();
        let mut after = String::new();
        loop {
            let Some(page) = broker.find::<Page>(&format!("/v1/sql/objects?limit=500{after}"))? else {
                return Ok(objects);
            };
            objects.extend(page.objects);
            let Some(next) = page.next_after else { return Ok(objects) };
            after = format!("&after={}", crate::escape(&next));
        }
    }

    /// Every table's name, with the kind of its declaration. The state topics of jobs stay out. Blocks.
    pub fn names(broker: &Broker, client: &mut Client) -> Result<BTreeMap<String, Option<Kind>>, Failure> {
        Catalog::names_with(client, &Catalog::objects(broker)?)
    }

    /// Like [`Catalog::names`], for a caller that has the objects already.
    pub fn names_with(client: &mut Client, objects: &[Object]) -> Result<BTreeMap<String, Option<Kind>>, Failure> {
        let topics = client.topics().map_err(failure_of)?;
        let mut names: BTreeMap<_, _> = topics.into_iter().map(|topic| (topic.name, None)).collect();
        for Object { name, definition, .. } in objects {
            if matches!(definition.kind, Kind::Sink | Kind::View) {
                names.remove(&format!("{name}.state"));
            }
            if definition.kind != Kind::Table {
                names.insert(name.clone(), Some(definition.kind));
            }
        }
        Ok(names)
    }
}

/// A log that retention has emptied gives no sample, but the archive still knows the fields.
fn find_with_history(shared: &Shared, client: &mut Client, name: &str) -> Result<Option<Relation>, Failure> {
    let Some(mut found) = find(&shared.broker, client, name)? else { return Ok(None) };
    if found.declared.columns.origin == Origin::Sample
        && found.declared.columns.fields.is_empty()
        && let Some(mut columns) = shared.history.columns(&found.topic.name)
    {
        if columns.envelope == Envelope::Append {
            columns.envelope = found.declared.columns.envelope;
        }
        found.declared.columns = columns;
    }
    Ok(Some(found))
}

fn find(broker: &Broker, client: &mut Client, name: &str) -> Result<Option<Relation>, Failure> {
    // A user's rule may cover `Orders` and not `orders`, so a refusal is no final answer either.
    let exact = relation(broker, client, name);
    if matches!(&exact, Ok(Some(_))) || exact.as_ref().is_err_and(|failure| failure.code != "42501") {
        return exact;
    }
    let alike: BTreeSet<String> =
        Catalog::names(broker, client)?.into_keys().filter(|other| other.eq_ignore_ascii_case(name)).collect();
    match alike.first() {
        Some(only) if alike.len() == 1 && only != name => relation(broker, client, only),
        _ => exact,
    }
}

impl std::fmt::Debug for Catalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("topics")
    }
}

#[async_trait]
impl SchemaProvider for Catalog {
    /// Blocks. The trait allows no error, so a broker that does not answer gives an empty list and a log line.
    fn table_names(&self) -> Vec<String> {
        let names = self.shared.with_client(|client| Catalog::names(&self.shared.broker, client));
        names
            .inspect_err(|why| tracing::warn!("cannot list the tables: {why}"))
            .unwrap_or_default()
            .into_keys()
            .collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let found = match self.relation(name).await {
            // The planner also asks for the name of a table function. `resolve` has reported the denial of a table.
            Err(failure) if failure.code == "42501" => None,
            found => found.map_err(external)?,
        };
        let Some(relation) = found else { return Ok(None) };
        let schema = relation.declared.schema();
        Ok(Some(Arc::new(TopicTable { shared: self.shared.clone(), relation, schema })))
    }

    async fn table_type(&self, _: &str) -> Result<Option<TableType>> {
        Ok(Some(TableType::Base))
    }

    fn table_exist(&self, name: &str) -> bool {
        self.table_names().iter().any(|known| known == name)
    }
}
