// SPDX-License-Identifier: Apache-2.0
//! Finds the table of a topic for a query, and lists the table's files.
//!
//! Invariants:
//! - A query never loses old records unseen. Without the files, a query runs only if the log has every record.
//! - A query reads the files only if the broker lets its user fetch from the topic.
//!
//! Must not know: how a file is scanned.

use crate::draft::now_ms;
use crate::error::Result;
use crate::folder::Folder;
use crate::layout::{Layout, PARTITION};
use crate::parts::Part;
use crate::scan::{Archived, Listed};
use crate::table::Table;
use async_trait::async_trait;
use datafusion::common::DataFusionError;
use iceberg::spec::{Datum, ManifestEntry, PrimitiveLiteral};
use kafka_client::fetcher::Fetcher;
use kafka_client::topics::LATEST;
use kafka_client::{Client, ClientError};
use sql_api::job::Object;
use sql_api::query::Failure;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use topics::{Archive, Broker, Columns, History};

/// A session remembers the manifests of so many tables. Then the session forgets them all.
const TABLES_MAX: usize = 8;
/// A job without stats may have written no file for this long.
const START_MS_MAX: i64 = 60_000;

/// The tables that one user may read, for [`topics::Catalog`].
#[derive(Clone)]
pub struct Archives {
    broker: Broker,
    client: Arc<Mutex<Option<Client>>>,
    /// By location.
    known: Arc<Mutex<HashMap<String, Known>>>,
}

struct Known {
    folder: Folder,
    /// A manifest never changes.
    manifests: HashMap<String, Vec<Arc<Listed>>>,
}

impl Archives {
    pub fn new(broker: Broker) -> Archives {
        Archives { broker, client: Arc::default(), known: Arc::default() }
    }

    fn find(&self, topic: &str, columns: Columns) -> std::result::Result<Option<Archive>, Failure> {
        let Some(job) = self.broker.find::<Object>(&format!("/v1/topics/{}/table", topics::escape(topic)))? else {
            return Ok(None);
        };
        // The broker forgets the stats of a job at a restart.
        let is_new = job.status.map_or(now_ms() - job.created_at_ms < START_MS_MAX, |status| status.records_out == 0);
        let why = match self.open(topic, &job.definition.plan, columns) {
            Ok(Some(archive)) => {
                return self.with_client(|client| check_reading(client, topic)).map(|()| Some(archive));
            }
            Ok(None) if is_new => return Ok(None),
            Ok(None) => "this worker finds no table there".to_owned(),
            Err(error) => error.to_string(),
        };
        let bounds = self.with_client(|client| client.topic(topic).and_then(|topic| client.bounds(&topic)))?;
        if bounds.values().all(|(start, _)| *start == 0) {
            tracing::warn!(topic, location = job.definition.plan, "reading the log in place of the table: {why}");
            return Ok(None);
        }
        let location = job.definition.plan;
        Err(Failure::new("58030", format!("the older records of {topic:?} are only in {location}, and {why}")))
    }

    fn with_client<T>(
        &self,
        call: impl FnOnce(&mut Client) -> std::result::Result<T, ClientError>,
    ) -> std::result::Result<T, Failure> {
        let mut kept = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        let mut client = kept.take().map_or_else(|| self.broker.kafka(), Ok)?;
        let answer = call(&mut client).map_err(topics::failure_of)?;
        *kept = Some(client);
        Ok(answer)
    }

    fn open(&self, topic: &str, location: &str, columns: Columns) -> Result<Option<Archive>> {
        let lock = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = lock().remove(location);
        let Known { folder, mut manifests } = match kept {
            Some(known) => known,
            None => Known { folder: Folder::open(location)?, manifests: HashMap::new() },
        };
        let Some(table) = Table::by_hint(&folder)? else { return Ok(None) };
        let mut current = HashMap::new();
        for manifest in table.manifests()? {
            let files = match manifests.remove(&manifest.manifest_path) {
                Some(files) => files,
                None => table.entries(&manifest)?.iter().map(|entry| listed(&table, entry)).collect::<Result<_>>()?,
            };
            current.insert(manifest.manifest_path, files);
        }
        let mut files: Vec<_> = current.values().flatten().cloned().collect();
        files.sort_by_key(|file| (file.part.day, file.bounds[1]));
        let mut layouts = BTreeMap::new();
        for file in &files {
            if let Entry::Vacant(free) = layouts.entry(file.part.layout) {
                free.insert(Layout::numbered(&table, file.part.layout)?.columns);
            }
        }
        let broker = self.broker.clone();
        let store = folder.store()?;
        let id = table.metadata.uuid();
        let archived =
            Archived { topic: topic.to_owned(), broker, store, id, schema: columns.schema(), columns, layouts, files };
        let mut known = lock();
        if known.len() >= TABLES_MAX {
            known.clear();
        }
        known.insert(location.to_owned(), Known { folder, manifests: current });
        Ok(Some(Archive { table: Arc::new(archived), next_offsets: table.position()?.next_offsets }))
    }
}

#[async_trait]
impl History for Archives {
    async fn of(&self, topic: &str, columns: &Columns) -> datafusion::common::Result<Option<Archive>> {
        let archives = self.clone();
        let topic = topic.to_owned();
        let columns = columns.clone();
        let found = tokio::task::spawn_blocking(move || archives.find(&topic, columns)).await;
        let found = found.map_err(|why| DataFusionError::External(Box::new(why)))?;
        found.map_err(|failure| DataFusionError::External(Box::new(failure)))
    }

    /// The scan reports a table that cannot be read.
    fn columns(&self, topic: &str) -> Option<Columns> {
        let job = self.broker.find::<Object>(&format!("/v1/topics/{}/table", topics::escape(topic))).ok()??;
        self.with_client(|client| check_reading(client, topic)).ok()?;
        let table = Table::by_hint(&Folder::open(&job.definition.plan).ok()?).ok()??;
        Some(Layout::of(&table).ok()?.columns)
    }
}

/// The files ask for no permission, and an owner or administrator sees a job without the right to read its topic.
fn check_reading(client: &mut Client, topic: &str) -> std::result::Result<(), ClientError> {
    let topic = client.topic(topic)?;
    let end = client.offsets(&topic, &[(0, LATEST)])?;
    Fetcher::new(topic, end).poll(client, Duration::ZERO, &mut |_| {}).map(drop)
}

fn listed(table: &Table, entry: &ManifestEntry) -> Result<Arc<Listed>> {
    let file = &entry.data_file;
    let number = |bound: &Datum| match bound.literal() {
        PrimitiveLiteral::Int(number) => Some(i64::from(*number)),
        PrimitiveLiteral::Long(number) => Some(*number),
        _ => None,
    };
    let bounds = [PARTITION, "_offset", "_timestamp"].map(|name| {
        let id = table.metadata.current_schema().field_id_by_name(name)?;
        number(file.lower_bounds().get(&id)?).zip(number(file.upper_bounds().get(&id)?))
    });
    Ok(Arc::new(Listed { part: Part::of(file)?, bytes: file.file_size_in_bytes(), bounds }))
}
