// SPDX-License-Identifier: Apache-2.0
//! The state of a job as keys and values for a compacted topic.
//!
//! Owns: the format. Must not know: what a chunk means.
//!
//! | Key | Value |
//! |---|---|
//! | `state/head/PART` | JSON: the format's number, each operator's layout, and the watermarks |
//! | `state/OPERATOR.GROUP.SEQUENCE/PART` | a chunk: one batch as an Arrow IPC stream |
//!
//! A value that is too large continues in the next part, so even a single large row fits.

use crate::Stop;
use crate::watermark::Saved;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use serde::{Deserialize, Serialize};
use spill::{Budget, Key, SpillMap, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Every key of [`crate::Epoch::state`] starts with these bytes. The driver may keep other keys in the same topic.
pub const STATE_KEY_PREFIX: &str = "state/";

/// No value of [`crate::Epoch::state`] is longer, so each fits a record of 1 MB.
pub const STATE_VALUE_BYTES_MAX: usize = 900_000;

/// Raise this number when a chunk changes its meaning, or when Arrow changes its row format.
/// In format 2, the chunks of a map need not begin at sequence 0. Format 1 is a special case of that.
const FORMAT: u64 = 2;

const HEAD: &str = "head";

#[derive(Serialize, Deserialize)]
struct Head {
    format: u64,
    /// The number of chunks, which shows a lost chunk. Format 1 lacks this number.
    chunk_count: Option<usize>,
    layouts: Vec<String>,
    watermarks: Saved,
}

/// The group and the sequence of each chunk of one operator. The operator gives both numbers their meaning.
pub(crate) type Places = BTreeSet<(i64, u64)>;

/// The stored chunks of one operator. Together they can exceed memory, so the operator takes them one by one.
pub(crate) struct Chunks<'a> {
    pub entries: &'a mut SpillMap,
    pub operator: usize,
    pub places: Places,
}

impl Chunks<'_> {
    pub fn first_group(&self) -> Option<i64> {
        self.places.first().map(|(group, _)| *group)
    }

    /// Takes the chunk of `group` that has the lowest sequence.
    pub fn pop(&mut self, group: i64) -> Result<Option<(u64, RecordBatch)>, Stop> {
        let Some(&(_, sequence)) = self.places.range((group, 0)..=(group, u64::MAX)).next() else { return Ok(None) };
        self.places.remove(&(group, sequence));
        let name = format!("{}.{group}.{sequence}", self.operator);
        let batch = from_ipc(&take_parts(self.entries, &name)?).map_err(|_| damaged(&name))?;
        Ok(Some((sequence, batch)))
    }
}

fn take_parts(entries: &mut SpillMap, name: &str) -> Result<Vec<u8>, Stop> {
    let mut parts = Vec::new();
    while let Some(part) = entries.remove(&key(name, parts.len()))? {
        parts.push(part);
    }
    Ok(parts.concat())
}

pub(crate) fn to_ipc(batch: &RecordBatch) -> Result<Vec<u8>, Stop> {
    let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
    writer.write(batch)?;
    Ok(writer.into_inner()?)
}

pub(crate) fn from_ipc(bytes: &[u8]) -> Result<RecordBatch, Stop> {
    Ok(StreamReader::try_new(bytes, None)?.next().ok_or_else(|| damaged("of a batch"))??)
}

/// A key of the checkpoint, with its value or a tombstone.
pub type StateChange = (Vec<u8>, Option<Vec<u8>>);

pub(crate) struct Checkpoint {
    /// The loaded checkpoint has chunks from version 0.2.0.
    pub has_first_format_state: bool,
    /// The number of parts of each stored value, which tells the tombstones to write.
    parts: BTreeMap<String, usize>,
    /// An empty value is a tombstone.
    changes: SpillMap,
}

impl Checkpoint {
    pub fn new(budget: &Budget) -> Checkpoint {
        Checkpoint { has_first_format_state: false, parts: BTreeMap::new(), changes: SpillMap::new(budget) }
    }

    /// `operator` counts only the operators that have state.
    pub fn store(&mut self, operator: usize) -> Store<'_> {
        Store { checkpoint: self, operator }
    }

    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes some megabytes of the changes.
    pub fn take_changes(&mut self) -> Result<Vec<StateChange>, Stop> {
        let mut changes = Vec::new();
        for (key, value) in self.changes.page(&mut Key::new(), |_| true)? {
            self.changes.remove(&key)?;
            changes.push((key.to_vec(), (!value.is_empty()).then(|| value.to_vec())));
        }
        Ok(changes)
    }

    fn chunk_count(&self) -> usize {
        self.parts.len() - usize::from(self.parts.contains_key(HEAD))
    }

    pub fn put_head(&mut self, layouts: &[String], watermarks: Saved) -> Result<(), Stop> {
        let head =
            Head { format: FORMAT, chunk_count: Some(self.chunk_count()), layouts: layouts.to_vec(), watermarks };
        self.put(HEAD.to_owned(), &serde_json::to_vec(&head).map_err(|error| Stop::Failed(error.to_string()))?)
    }

    fn put(&mut self, name: String, value: &[u8]) -> Result<(), Stop> {
        self.delete(&name)?;
        for (part, bytes) in value.chunks(STATE_VALUE_BYTES_MAX).enumerate() {
            self.changes.insert(&key(&name, part), bytes.into())?;
        }
        self.parts.insert(name, value.len().div_ceil(STATE_VALUE_BYTES_MAX));
        Ok(())
    }

    fn delete(&mut self, name: &str) -> Result<(), Stop> {
        for part in 0..self.parts.remove(name).unwrap_or(0) {
            self.changes.insert(&key(name, part), Value::default())?;
        }
        Ok(())
    }

    /// Returns the watermarks and each operator's chunks, or `None` if the job has never written a checkpoint.
    pub fn load(&mut self, entries: &mut SpillMap, layouts: &[String]) -> Result<Option<(Saved, Vec<Places>)>, Stop> {
        entries.scan(STATE_KEY_PREFIX.as_bytes(), |key, _| {
            let Some(key) = key.strip_prefix(STATE_KEY_PREFIX.as_bytes()) else { return false };
            let name = key.split(|byte| *byte == b'/').next().unwrap_or_default();
            *self.parts.entry(String::from_utf8_lossy(name).into_owned()).or_default() += 1;
            true
        })?;
        if self.parts.is_empty() {
            return Ok(None);
        }
        let head = read_head(&take_parts(entries, HEAD)?)?;
        if head.layouts != layouts {
            let stored = head.layouts.join("; ");
            let needed = layouts.join("; ");
            return Err(Stop::Mismatch(format!("the checkpoint holds [{stored}], but the query needs [{needed}]")));
        }
        self.has_first_format_state = head.format == 1 && self.chunk_count() > 0;
        if head.chunk_count.is_some_and(|count| count != self.chunk_count()) {
            return Err(damaged("of a chunk"));
        }
        let mut operators = vec![Places::new(); layouts.len()];
        for name in self.parts.keys().filter(|name| *name != HEAD) {
            let mut read = || {
                let mut numbers = name.split('.');
                let places = operators.get_mut(numbers.next()?.parse::<usize>().ok()?)?;
                Some(places.insert((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?)))
            };
            read().ok_or_else(|| damaged(name))?;
        }
        Ok(Some((head.watermarks, operators)))
    }
}

fn read_head(bytes: &[u8]) -> Result<Head, Stop> {
    let head: serde_json::Value = serde_json::from_slice(bytes).map_err(|_| damaged(HEAD))?;
    if !head["format"].as_u64().is_some_and(|format| (1..=FORMAT).contains(&format)) {
        let stored = &head["format"];
        return Err(Stop::Mismatch(format!(
            "the checkpoint has format {stored}, but this version reads format {FORMAT}"
        )));
    }
    serde_json::from_value(head).map_err(|_| damaged(HEAD))
}

pub(crate) fn damaged(name: &str) -> Stop {
    Stop::Mismatch(format!("the entry {name} is missing or damaged"))
}

fn key(name: &str, part: usize) -> Vec<u8> {
    format!("{STATE_KEY_PREFIX}{name}/{part}").into_bytes()
}

/// The part of the checkpoint that belongs to one operator.
pub(crate) struct Store<'a> {
    checkpoint: &'a mut Checkpoint,
    operator: usize,
}

impl Store<'_> {
    /// `chunk` comes from [`to_ipc`].
    pub fn put(&mut self, group: i64, sequence: u64, chunk: &[u8]) -> Result<(), Stop> {
        self.checkpoint.put(format!("{}.{group}.{sequence}", self.operator), chunk)
    }

    /// Writes nothing if the chunk was never stored.
    pub fn delete(&mut self, group: i64, sequence: u64) -> Result<(), Stop> {
        self.checkpoint.delete(&format!("{}.{group}.{sequence}", self.operator))
    }

    pub fn delete_group(&mut self, group: i64) -> Result<(), Stop> {
        let prefix = format!("{}.{group}.", self.operator);
        let names = self.checkpoint.parts.range(prefix.clone()..).map(|(name, _)| name);
        for name in names.take_while(|name| name.starts_with(&prefix)).cloned().collect::<Vec<_>>() {
            self.checkpoint.delete(&name)?;
        }
        Ok(())
    }
}
