// SPDX-License-Identifier: Apache-2.0
//! Reduces the records of a topic to the latest row of each key. Queries, jobs and lookups all read a table this way.
//!
//! Owns: the rows, and the changes that a batch of records makes. Must not know: envelopes, or how a record names its key.
//!
//! ```text
//! value: row | partition i32 | is deletion u8 | timestamp i64
//! ```
//! A deletion stays as an entry for a while. Another partition can still bring an older record of the same key.

use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Sign, Version, fields_of, schema_of};
use crate::graph::{Durable, Next, Operator};
use crate::internals::layout_of;
use crate::state::{Codec, Entry, Keyed, NEVER};
use crate::{Refusal, Stop};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::HashMap;
use spill::{Budget, Key};

/// A job forgets a deletion when it has reached the ends of its tables this long after reading that deletion.
const DELETION_KEPT_US: i64 = 60_000_000;
const VERSION_BYTES: usize = 13;

/// The latest row of each key.
pub struct Table {
    key_columns: Vec<usize>,
    row_columns: Vec<usize>,
    keys: Codec,
    rows: Codec,
    latest: Keyed,
}

/// The net effect of one batch.
#[derive(Default)]
struct Changes {
    retracted: Vec<Entry>,
    /// Positions in the batch.
    inserted: Vec<u32>,
}

fn version_of(value: &[u8]) -> Option<Version> {
    let [a, b, c, d, is_deletion, timestamp @ ..] = *value.last_chunk::<VERSION_BYTES>()?;
    Some(Version {
        partition: i32::from_be_bytes([a, b, c, d]),
        timestamp_ms: i64::from_be_bytes(timestamp),
        is_deletion: is_deletion == 1,
    })
}

/// `None` for a deletion.
fn row_of(value: &[u8]) -> Option<&[u8]> {
    version_of(value).filter(|version| !version.is_deletion).map(|_| &value[..value.len() - VERSION_BYTES])
}

impl Table {
    /// A table for one query. Batches have the columns `schema`, of which the table keeps `row_columns`.
    pub fn new(
        schema: &Schema,
        key_columns: Vec<usize>,
        row_columns: Vec<usize>,
        budget: &Budget,
    ) -> Result<Table, Refusal> {
        Table::with_state(schema, key_columns, row_columns, Keyed::transient(budget))
    }

    pub(crate) fn with_state(
        schema: &Schema,
        key_columns: Vec<usize>,
        row_columns: Vec<usize>,
        latest: Keyed,
    ) -> Result<Table, Refusal> {
        let codec =
            |columns: &[usize]| Codec::new(schema_of(columns.iter().filter_map(|at| fields_of(schema).nth(*at))));
        Ok(Table { keys: codec(&key_columns)?, rows: codec(&row_columns)?, key_columns, row_columns, latest })
    }

    /// Takes records, each with its version. The records of one partition must come in their order.
    pub fn insert(&mut self, batch: &RecordBatch, versions: &[Version]) -> Result<(), Stop> {
        self.apply(batch, versions, NEVER).map(drop)
    }

    /// The next rows in the order of their keys, or `None` after the last. The cursor starts empty.
    pub fn page(&self, cursor: &mut Key) -> Result<Option<RecordBatch>, Stop> {
        let Some(entries) = self.latest.page(&[], cursor)? else { return Ok(None) };
        Ok(Some(self.flow(entries.iter().map(|(_, value)| value), Sign::Insert)?.batch))
    }

    /// The size of the rows, in memory or spilled.
    pub fn bytes(&self) -> usize {
        self.latest.bytes()
    }

    fn flow<'a>(&self, entries: impl Iterator<Item = &'a Entry>, sign: Sign) -> Result<Flow, Stop> {
        let rows: Vec<&[u8]> = entries.filter_map(|value| row_of(value)).collect();
        Ok(self.rows.decode_flow(rows.into_iter(), sign)?)
    }

    fn apply(&mut self, batch: &RecordBatch, versions: &[Version], deletion_due: i64) -> Result<Changes, Stop> {
        let keys = self.keys.encode_batch(&batch.project(&self.key_columns)?)?;
        let rows = self.rows.encode_batch(&batch.project(&self.row_columns)?)?;
        let mut last_records: HashMap<&[u8], usize> = HashMap::with_capacity(versions.len());
        for (at, key) in keys.iter().enumerate() {
            let last = last_records.entry(key).or_insert(at);
            if versions[at].supersedes(versions[*last]) {
                *last = at;
            }
        }
        let mut last_records: Vec<usize> = last_records.into_values().collect();
        last_records.sort_unstable();
        let due = |version: Version| if version.is_deletion { deletion_due } else { NEVER };
        let mut changes = Changes::default();
        let mut value = Vec::new();
        for at in last_records {
            let version = versions[at];
            let row = (!version.is_deletion).then(|| rows.get(at));
            value.clear();
            value.extend_from_slice(row.unwrap_or_default());
            value.extend_from_slice(&version.partition.to_be_bytes());
            value.push(version.is_deletion.into());
            value.extend_from_slice(&version.timestamp_ms.to_be_bytes());
            let previous = self.latest.put(keys.get(at), &value, due(version))?;
            if let Some(previous) = &previous
                && let Some(newer) = version_of(previous).filter(|earlier| !version.supersedes(*earlier))
            {
                self.latest.put(keys.get(at), previous, due(newer))?;
            } else if previous.as_deref().and_then(row_of) != row {
                changes.retracted.extend(previous);
                if row.is_some() {
                    changes.inserted.push(at as u32);
                }
            }
        }
        Ok(changes)
    }
}

impl Operator for Table {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let changes = self.apply(&flow.batch, &next.context.versions, next.context.now + DELETION_KEPT_US)?;
        next.emit(self.flow(changes.retracted.iter(), Sign::Retract)?)?;
        next.emit(Flow { batch: flow.batch.project(&self.row_columns)?, tags: flow.tags }.take(&changes.inserted)?)
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        self.latest.expire(next.context.caught_up_at)
    }

    fn emit_all(&mut self, next: &mut Next) -> Result<(), Stop> {
        let mut cursor = Key::new();
        while let Some(batch) = self.page(&mut cursor)? {
            next.emit(Flow { tags: Sign::Insert.tags(batch.num_rows()), batch })?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        if self.latest.is_transient() { None } else { Some(self) }
    }

    fn state_bytes(&self) -> usize {
        self.bytes()
    }
}

impl Durable for Table {
    fn layout(&self) -> String {
        format!("table by {} of {}", layout_of(&self.keys.schema), layout_of(&self.rows.schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.latest.checkpoint(store, 0)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.latest.restore(chunks, 0)
    }
}
