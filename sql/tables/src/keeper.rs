// SPDX-License-Identifier: Apache-2.0
//! The steps of a table's job: read records, commit them, and maintain the table.
//!
//! Invariant: a keeper reads from the offsets of the version that it holds, and commits only on top of that version.
//! After any error, drop the keeper and open another.
//! Must not know: when a step is due.

use crate::draft::{Change, Draft, TOTAL_BYTES, TOTAL_RECORDS};
use crate::error::{Result, TableError};
use crate::folder::Folder;
use crate::layout::{self, Layout};
use crate::maintenance::{self, Reach};
use crate::parts;
use crate::records::Records;
use crate::table::{HINT, Position, Table};
use iceberg::spec::Operation;
use kafka_client::fetcher::{Fetcher, OffsetReset, Visit};
use kafka_client::groups::Committer;
use kafka_client::topics::{LATEST, Topic};
use kafka_client::{Client, ClientError};
use sql_api::job::Status;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use topics::{Broker, Columns, Origin, Sample};

/// Each day in a commit costs a file and about 5 KB of memory. At this number the keeper commits.
const DAYS_MAX: usize = 4096;
/// A field that none of so many records of a commit has gets no column yet.
const SAMPLE_RECORDS: u64 = 10_000;

/// One writer of one table.
pub struct Keeper {
    broker: Broker,
    client: Client,
    topic: Topic,
    table: Table,
    position: Position,
    fetcher: Fetcher,
    records: Records,
    buffer_bytes_max: u64,
    /// Each partition's last stable offset at the last look.
    ends: BTreeMap<i32, i64>,
    may_tell_group: bool,
}

impl Keeper {
    /// Opens or creates the table of `topic` at `location`. The keeper holds `buffer_bytes_max` of records at most.
    ///
    /// # Errors
    /// `Lasting` if the location belongs to another topic of this name.
    pub fn open(broker: &Broker, topic: &str, location: &str, buffer_bytes_max: u64) -> Result<Keeper> {
        let mut client = broker.kafka()?;
        let topic = find(&mut client, topic, location)?;
        let folder = Folder::open(location)?;
        let mut table = match Table::by_listing(&folder)? {
            Some(table) => table,
            None => create(folder)?,
        };
        table.mend_hint()?;
        if table.folder.create(HINT, table.version.to_string().into())? {
            let why =
                "the store of tables.url breaks conditional puts, so a table could lose records. Use another store";
            return Err(TableError::Lasting(why.to_owned()));
        }
        if table.metadata.location() != location {
            table = maintenance::relocate(&table)?;
        }
        let position = table.position()?;
        let mut keeper = Keeper {
            broker: broker.clone(),
            client,
            fetcher: Fetcher::new(topic.clone(), position.next_offsets.clone()),
            topic,
            table,
            position,
            records: Records::default(),
            buffer_bytes_max,
            ends: BTreeMap::new(),
            may_tell_group: true,
        };
        keeper.look()?;
        Ok(keeper)
    }

    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Learns the topic's new partitions, and the ends of all partitions.
    pub fn look(&mut self) -> Result<()> {
        self.topic = find(&mut self.client, &self.topic.name, self.table.folder.url())?;
        let mut positions = self.fetcher.positions();
        let indexes = self.topic.indexes();
        if indexes.len() > positions.len() {
            for index in &indexes {
                positions.entry(*index).or_insert(0);
            }
            self.fetcher = Fetcher::new(self.topic.clone(), positions);
        }
        let asked: Vec<_> = indexes.into_iter().map(|index| (index, LATEST)).collect();
        self.ends = self.client.offsets(&self.topic, &asked)?;
        Ok(())
    }

    /// Fetches once, and waits up to `wait` for records.
    ///
    /// # Errors
    /// `Lasting` if records are gone. The table then holds the offsets behind the gap, so the next keeper continues.
    pub fn read(&mut self, wait: Duration) -> Result<()> {
        let mut resets = Vec::new();
        let fetched = match self.fetcher.poll(&mut self.client, wait, &mut |reset| resets.push(reset)) {
            Ok(fetched) => fetched,
            // The look tells a deleted topic from other errors.
            Err(error) => return self.look().and(Err(error.into())),
        };
        if !resets.is_empty() {
            self.check_resets(&resets)?;
        }
        for chunk in &fetched {
            let records = &mut self.records;
            let bytes_max = self.buffer_bytes_max;
            self.fetcher.walk::<TableError>(chunk, |offset, record| {
                if is_full(records, bytes_max) {
                    return Ok(Visit::NotTaken);
                }
                records.push(chunk.partition, offset, record);
                Ok(Visit::Taken)
            })?;
        }
        Ok(())
    }

    /// True if the keeper has passed offsets that the table lacks.
    pub fn has_news(&self) -> bool {
        let committed = |partition| self.position.next_offsets.get(partition).copied().unwrap_or(0);
        self.fetcher.positions().iter().any(|(partition, offset)| *offset > committed(partition))
    }

    pub fn is_full(&self) -> bool {
        is_full(&self.records, self.buffer_bytes_max)
    }

    pub fn buffered_bytes(&self) -> u64 {
        self.records.bytes()
    }

    /// True if the keeper has read all that existed at the last look.
    pub fn is_caught_up(&self) -> bool {
        self.behind(&self.fetcher.positions()) == 0
    }

    /// Adds the buffered records to the table, with the topic's newest columns.
    pub fn commit(&mut self) -> Result<()> {
        // A fetch by name may have read a recreated topic.
        self.look()?;
        let (layout, needs_rewrite) = Layout::of(&self.table)?.following(&self.table, &self.newest_columns()?)?;
        let mut draft = Draft::new(&self.table, &layout)?;
        // The buffer empties first, which makes room for a rewrite.
        let added = parts::write(&self.broker, &self.table.folder, &layout, std::mem::take(&mut self.records))?;
        if needs_rewrite {
            maintenance::rewrite(&self.broker, &mut draft)?;
        }
        draft.write_manifest(Change { added, ..Change::default() })?;
        draft.position.next_offsets = self.fetcher.positions();
        draft.position.missed_offsets = self.position.missed_offsets;
        let table = draft.commit(if needs_rewrite { Operation::Overwrite } else { Operation::Append })?;
        self.position = table.position()?;
        self.table = table;
        self.tell_group();
        Ok(())
    }

    /// Merges small files and manifests. Returns whether the table changed. Needs the memory of an empty buffer.
    pub fn merge(&mut self, reach: Reach) -> Result<bool> {
        let Some(table) = maintenance::merge(&self.table, reach, self.buffer_bytes_max)? else {
            return Ok(false);
        };
        self.position = table.position()?;
        self.table = table;
        Ok(true)
    }

    /// Deletes the files that no version of the day before `now` needs.
    pub fn sweep(&self, now: SystemTime) -> Result<()> {
        self.table.mend_hint()?;
        maintenance::sweep(&self.table, now)
    }

    /// Notices the commits of another writer, and mends a hint that such a writer has set back.
    pub fn check(&self) -> Result<()> {
        self.table.mend_hint()
    }

    pub fn status(&self) -> Status {
        let rows = self.table.total(TOTAL_RECORDS);
        let missed = self.position.missed_offsets;
        let note = (missed > 0).then(|| format!("the table lacks {missed} offsets, which the topic no longer had"));
        Status {
            lag: self.behind(&self.position.next_offsets),
            state_bytes: self.table.total(TOTAL_BYTES),
            records_in: rows + self.records.count(),
            records_out: rows,
            bad_records: self.position.bad_records,
            committed_at_ms: Some(self.table.metadata.last_updated_ms()),
            note: note.or_else(|| layout::note(&self.table)),
            location: Some(self.table.folder.url().to_owned()),
            ..Status::default()
        }
    }

    /// The columns that SQL sees. Without a schema, the fields of the buffered records count too.
    fn newest_columns(&self) -> Result<Vec<Columns>> {
        let described = topics::describe(&self.broker, &self.topic.name)?;
        if described.origin != Origin::Sample || described.envelope == topics::Envelope::Debezium {
            return Ok(vec![described]);
        }
        let mut sample = Sample::default();
        self.records.some_bodies(SAMPLE_RECORDS).for_each(|body| sample.add(body));
        let sampled = Columns::of(Origin::Sample, sample.into_type());
        let sampled = Columns { fields: sampled.fields, is_scalar: sampled.is_scalar, ..described.clone() };
        Ok(vec![described, sampled])
    }

    fn behind(&self, offsets: &BTreeMap<i32, i64>) -> u64 {
        self.ends.iter().map(|(partition, end)| (end - offsets.get(partition).unwrap_or(&0)).max(0) as u64).sum()
    }

    fn check_resets(&mut self, resets: &[OffsetReset]) -> Result<()> {
        self.look()?;
        if let Some(OffsetReset { topic, partition, from_offset, to_offset }) =
            resets.iter().find(|reset| reset.to_offset < reset.from_offset)
        {
            return Err(TableError::Lasting(format!(
                "{topic}-{partition} ends at offset {to_offset}, but the table holds records up to {from_offset}. The \
                 broker has lost records or runs on a backup. Move the table's folder away, and resume for a new table"
            )));
        }
        // A new table begins wherever the topic begins, and compaction removes only superseded records.
        let is_new = self.position.next_offsets.is_empty() && resets.iter().all(|reset| reset.from_offset == 0);
        let is_compacted =
            |configs: BTreeMap<String, String>| configs.get("cleanup.policy").is_some_and(|it| it == "compact");
        if is_new || self.client.topic_configs(&self.topic.name).is_ok_and(is_compacted) {
            return Ok(());
        }
        let missed: i64 = resets.iter().map(|reset| reset.to_offset - reset.from_offset).sum();
        self.position.missed_offsets += missed as u64;
        self.commit()?;
        let OffsetReset { topic, partition, from_offset, .. } = &resets[0];
        Err(TableError::Lasting(format!(
            "the topic has dropped {missed} offsets before the table held them, from offset {from_offset} of \
             {topic}-{partition}. Raise the topic's retention. Resume to continue behind the gap"
        )))
    }

    /// Lets tools for consumer groups show the lag. The table's own offsets alone decide where a keeper resumes.
    fn tell_group(&mut self) {
        if !self.may_tell_group {
            return;
        }
        let name = &self.topic.name;
        let offsets = &self.position.next_offsets;
        let offsets = offsets.iter().map(|(partition, offset)| ((name.clone(), *partition), *offset)).collect();
        let outcome = self.client.commit(&format!("{name}.table"), &Committer::default(), &offsets);
        if outcome != Ok(0) {
            // Each further refusal would add a line to the broker's log.
            self.may_tell_group = outcome.as_ref().is_err_and(ClientError::is_lost_connection);
            tracing::debug!(topic = name, ?outcome, "the table's offsets reach no consumer group");
        }
    }
}

fn is_full(records: &Records, bytes_max: u64) -> bool {
    records.bytes() >= bytes_max || records.days.len() >= DAYS_MAX
}

/// The broker ends a table's location with the id of the topic.
fn find(client: &mut Client, name: &str, location: &str) -> Result<Topic> {
    match client.topic(name) {
        Ok(topic) if location.ends_with(&model::TopicId(topic.id).to_string()) => Ok(topic),
        Ok(_) | Err(ClientError::NoTopic { .. }) => Err(TableError::Lasting(format!(
            "the topic {name:?} was deleted, or the job's owner may no longer see the topic. The files remain in \
             {location}"
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Commits an empty snapshot, so that readers find the table before its first record.
fn create(folder: Folder) -> Result<Table> {
    let (table, layout) = Layout::begin(folder)?;
    Draft::new(&table, &layout)?.commit(Operation::Append)
}
