// SPDX-License-Identifier: Apache-2.0
//! Finds the table of a topic for a query or a job, and lists the table's files.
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
use crate::replay::{Replay, first_offsets};
use crate::scan::{Archived, Listed};
use crate::table::{Position, Table};
use async_trait::async_trait;
use datafusion::common::DataFusionError;
use iceberg::spec::{Datum, ManifestEntry, PrimitiveLiteral};
use kafka_client::fetcher::Fetcher;
use kafka_client::topics::LATEST;
use kafka_client::{Client, ClientError};
use spill::Budget;
use sql_api::job::Object;
use sql_api::query::Failure;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use topics::{Archive, Bounds, Broker, Columns, Envelope, History, Replayed, VisitRecord};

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

/// The newest version of a table.
struct Listing {
    table: Table,
    position: Position,
    files: Vec<Arc<Listed>>,
}

impl Archives {
    pub fn new(broker: Broker) -> Archives {
        Archives { broker, client: Arc::default(), known: Arc::default() }
    }

    /// Reads each partition whose log begins after its offset in `starts`, which is 0 by default. `None` if there is no
    /// such partition, or no table that extends the log.
    ///
    /// # Errors
    /// The user may not read the topic, or this worker cannot read the table.
    pub fn replay(
        &self,
        topic: &str,
        envelope: Envelope,
        starts: &BTreeMap<i32, i64>,
        bounds: &Bounds,
        budget: &Budget,
    ) -> std::result::Result<Option<Replay>, Failure> {
        let of = |offsets: &BTreeMap<i32, i64>, partition: i32| offsets.get(&partition).copied().unwrap_or(0);
        let behind = Vec::from_iter(bounds.iter().filter(|(partition, (first, _))| of(starts, **partition) < *first));
        if behind.is_empty() || !self.extends_log(topic, envelope)? {
            return Ok(None);
        }
        self.find(topic, |Listing { table, position, files }| {
            let mut unread = BTreeMap::new();
            let mut complete_from = BTreeMap::new();
            let mut has_gaps = position.missed_offsets > 0;
            for (&partition, &(first, end)) in behind {
                let next = of(&position.next_offsets, partition);
                // The table gives all that it has, because the log may have lost tombstones to compaction.
                unread.insert(partition, of(starts, partition)..next.min(end).max(first));
                complete_from
                    .insert(partition, if next < first { first } else { of(&position.complete_from, partition) });
                has_gaps |= (1..first).contains(&next);
            }
            let mut replay = Replay::open(table.folder, files, unread, budget)?;
            replay.complete_from = complete_from;
            replay.has_gaps = has_gaps;
            Ok(replay)
        })
    }

    /// Lowers each partition's offset to that of the table's first event at or after a time.
    pub fn rewind(
        &self,
        topic: &str,
        time_ms: i64,
        offsets: &mut BTreeMap<i32, i64>,
    ) -> std::result::Result<(), Failure> {
        if self.has_whole_log(topic)? || !self.extends_log(topic, Envelope::Append)? {
            return Ok(());
        }
        let micros = time_ms.saturating_mul(1000);
        let search = |Listing { table, files, .. }| {
            for file in files.iter().filter(|file| file.bounds[2].is_some_and(|(_, max)| max >= micros)) {
                if file.bounds[1].is_none_or(|(min, _)| offsets.values().any(|offset| min < *offset)) {
                    for (partition, first) in first_offsets(&table.folder, file, |_, _, time| time >= Some(micros))? {
                        offsets.entry(partition).and_modify(|offset| *offset = first.min(*offset));
                    }
                }
            }
            Ok(())
        };
        self.find(topic, search).map(drop)
    }

    /// A compacted log lacks nothing that a reader wants, unless retention also removes the rows of a table.
    fn extends_log(&self, topic: &str, envelope: Envelope) -> std::result::Result<bool, Failure> {
        let configs = self.with_client(|client| Ok(topics::configs(client, topic)))??;
        let policy = configs.get("cleanup.policy");
        Ok(policy.is_none_or(|it| !it.contains("compact") || it.contains("delete") && envelope != Envelope::Append))
    }

    fn has_whole_log(&self, topic: &str) -> std::result::Result<bool, Failure> {
        let bounds = self.with_client(|client| client.topic(topic).and_then(|topic| client.bounds(&topic)))?;
        Ok(bounds.values().all(|(start, _)| *start == 0))
    }

    fn find<T>(&self, topic: &str, read: impl FnOnce(Listing) -> Result<T>) -> std::result::Result<Option<T>, Failure> {
        let Some(job) = self.broker.find::<Object>(&format!("/v1/topics/{}/table", topics::escape(topic)))? else {
            return Ok(None);
        };
        // The broker forgets the stats of a job at a restart.
        let is_new = job.status.map_or(now_ms() - job.created_at_ms < START_MS_MAX, |status| status.records_out == 0);
        let listing = self.list(&job.definition.plan);
        if matches!(listing, Ok(Some(_))) {
            self.with_client(|client| check_reading(client, topic))?;
        }
        let why = match listing.and_then(|listing| listing.map(read).transpose()) {
            Ok(Some(found)) => return Ok(Some(found)),
            Ok(None) if is_new => return Ok(None),
            Ok(None) => "this worker finds no table there".to_owned(),
            Err(error) => error.to_string(),
        };
        if self.has_whole_log(topic)? {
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

    fn list(&self, location: &str) -> Result<Option<Listing>> {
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
        let mut known = lock();
        if known.len() >= TABLES_MAX {
            known.clear();
        }
        known.insert(location.to_owned(), Known { folder, manifests: current });
        Ok(Some(Listing { position: table.position()?, table, files }))
    }

    fn archive(&self, topic: &str, columns: Columns, Listing { table, position, files }: Listing) -> Result<Archive> {
        let mut layouts = BTreeMap::new();
        for file in &files {
            if let Entry::Vacant(free) = layouts.entry(file.part.layout) {
                free.insert(Layout::numbered(&table, file.part.layout)?.columns);
            }
        }
        let broker = self.broker.clone();
        let store = table.folder.store()?;
        let id = table.metadata.uuid();
        let archived =
            Archived { topic: topic.to_owned(), broker, store, id, schema: columns.schema(), columns, layouts, files };
        Ok(Archive { table: Arc::new(archived), next_offsets: position.next_offsets })
    }
}

#[async_trait]
impl History for Archives {
    async fn of(&self, topic: &str, columns: &Columns) -> datafusion::common::Result<Option<Archive>> {
        let archives = self.clone();
        let topic = topic.to_owned();
        let columns = columns.clone();
        let find = move || archives.find(&topic, |listing| archives.archive(&topic, columns, listing));
        let found = tokio::task::spawn_blocking(find).await;
        let found = found.map_err(|why| DataFusionError::External(Box::new(why)))?;
        found.map_err(|failure| DataFusionError::External(Box::new(failure)))
    }

    fn visit(
        &self,
        topic: &str,
        envelope: Envelope,
        bounds: &Bounds,
        budget: &Budget,
        visit: &mut VisitRecord<'_>,
    ) -> std::result::Result<Replayed, Failure> {
        let Some(mut replay) = self.replay(topic, envelope, &BTreeMap::new(), bounds, budget)? else {
            return Ok(Replayed::default());
        };
        let next_offsets = replay.unread().iter().map(|(partition, range)| (*partition, range.end)).collect();
        'replay: while !replay.unread().is_empty() {
            for page in replay.read(&BTreeSet::new())? {
                for (offset, record) in page.records() {
                    if visit(page.partition, offset, &record)?.is_break() {
                        break 'replay;
                    }
                }
            }
        }
        Ok(Replayed { next_offsets, is_complete: replay.complete_from.values().all(|offset| *offset == 0) })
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
