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
use std::collections::BTreeMap;

/// Every key of [`crate::Epoch::state`] starts with these bytes. The driver may keep other keys in the same topic.
pub const STATE_KEY_PREFIX: &str = "state/";

/// No value of [`crate::Epoch::state`] is longer, so each fits a record of 1 MB.
pub const STATE_VALUE_BYTES_MAX: usize = 900_000;

/// Raise this number when a chunk changes its meaning, or when Arrow changes its row format.
const FORMAT: u32 = 1;

const HEAD: &str = "head";

#[derive(Serialize, Deserialize)]
struct Head {
    format: u32,
    layouts: Vec<String>,
    watermarks: Saved,
}

/// The chunks of one operator by group and sequence. The operator gives both numbers their meaning.
pub(crate) type Chunks = BTreeMap<(i64, u64), RecordBatch>;

#[derive(Default)]
pub(crate) struct Checkpoint {
    /// The number of parts of each stored value, which tells the tombstones to write.
    parts: BTreeMap<String, usize>,
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Checkpoint {
    /// `operator` counts only the operators that have state.
    pub fn store(&mut self, operator: usize) -> Store<'_> {
        Store { checkpoint: self, operator }
    }

    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        std::mem::take(&mut self.changes).into_iter().collect()
    }

    pub fn put_head(&mut self, layouts: &[String], watermarks: Saved) -> Result<(), Stop> {
        let head = serde_json::to_vec(&Head { format: FORMAT, layouts: layouts.to_vec(), watermarks });
        self.put(HEAD.to_owned(), &head.map_err(|error| Stop::Failed(error.to_string()))?);
        Ok(())
    }

    fn put(&mut self, name: String, value: &[u8]) {
        self.delete(&name);
        for (part, bytes) in value.chunks(STATE_VALUE_BYTES_MAX).enumerate() {
            self.changes.insert(key(&name, part), Some(bytes.to_vec()));
        }
        self.parts.insert(name, value.len().div_ceil(STATE_VALUE_BYTES_MAX));
    }

    fn delete(&mut self, name: &str) {
        for part in 0..self.parts.remove(name).unwrap_or(0) {
            self.changes.insert(key(name, part), None);
        }
    }

    /// Returns the watermarks and each operator's chunks, or `None` if the job has never written a checkpoint.
    pub fn load(
        &mut self,
        entries: BTreeMap<Vec<u8>, Vec<u8>>,
        layouts: &[String],
    ) -> Result<Option<(Saved, Vec<Chunks>)>, Stop> {
        let mut values: BTreeMap<String, BTreeMap<usize, Vec<u8>>> = BTreeMap::new();
        for (key, value) in entries {
            let Some(key) = key.strip_prefix(STATE_KEY_PREFIX.as_bytes()) else { continue };
            let key = String::from_utf8_lossy(key);
            let parsed = key.split_once('/').and_then(|(name, part)| Some((name, part.parse().ok()?)));
            let (name, part) = parsed.ok_or_else(|| damaged(&key))?;
            values.entry(name.to_owned()).or_default().insert(part, value);
        }
        if values.is_empty() {
            return Ok(None);
        }
        self.parts = values.iter().map(|(name, parts)| (name.clone(), parts.len())).collect();
        let joined = |parts: BTreeMap<usize, Vec<u8>>| parts.into_values().collect::<Vec<_>>().concat();
        let head = read_head(&joined(values.remove(HEAD).unwrap_or_default()))?;
        if head.layouts != layouts {
            let stored = head.layouts.join("; ");
            let needed = layouts.join("; ");
            return Err(Stop::Mismatch(format!("the checkpoint holds [{stored}], but the query needs [{needed}]")));
        }
        let mut operators = vec![Chunks::new(); layouts.len()];
        for (name, parts) in values {
            let read = || {
                let mut numbers = name.split('.');
                let chunks = operators.get_mut(numbers.next()?.parse::<usize>().ok()?)?;
                let place = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
                let batch = StreamReader::try_new(joined(parts).as_slice(), None).ok()?.next()?.ok()?;
                Some(chunks.insert(place, batch))
            };
            read().ok_or_else(|| damaged(&name))?;
        }
        Ok(Some((head.watermarks, operators)))
    }
}

fn read_head(bytes: &[u8]) -> Result<Head, Stop> {
    let head: serde_json::Value = serde_json::from_slice(bytes).map_err(|_| damaged(HEAD))?;
    if head["format"] != FORMAT {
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
    pub fn put(&mut self, group: i64, sequence: u64, batch: &RecordBatch) -> Result<(), Stop> {
        let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
        writer.write(batch)?;
        self.checkpoint.put(format!("{}.{group}.{sequence}", self.operator), &writer.into_inner()?);
        Ok(())
    }

    /// Writes nothing if the chunk was never stored.
    pub fn delete(&mut self, group: i64, sequence: u64) {
        self.checkpoint.delete(&format!("{}.{group}.{sequence}", self.operator));
    }

    pub fn delete_group(&mut self, group: i64) {
        let prefix = format!("{}.{group}.", self.operator);
        let names = self.checkpoint.parts.range(prefix.clone()..).map(|(name, _)| name);
        for name in names.take_while(|name| name.starts_with(&prefix)).cloned().collect::<Vec<_>>() {
            self.checkpoint.delete(&name);
        }
    }
}
