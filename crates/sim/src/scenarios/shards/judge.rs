// SPDX-License-Identifier: Apache-2.0
//! Compares the records that clients sent with the records that clients find at the end of a run.

use crate::scenarios::drive::Checked;
use std::collections::{BTreeMap, BTreeSet};

/// The way of a record through the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// Appended to a partition of the source topic, whose bindings lead to a queue and to the sink topic.
    Append {
        index: usize,
    },
    Route,
    Delay,
    DeadLetter,
    Act,
}

#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub path: Path,
    /// Both bindings were confirmed before the record was sent.
    pub was_bound: bool,
    /// `None` if the outcome is unknown.
    pub is_accepted: Option<bool>,
}

/// The record ids in each place, in stored order.
#[derive(Debug)]
pub struct Found {
    pub source: Vec<Vec<u64>>,
    pub sink: Vec<Vec<u64>>,
    pub queue: Vec<u64>,
    pub recorded: Vec<u64>,
}

pub fn judge(sent: &BTreeMap<u64, Sent>, found: &Found) -> Checked {
    let source = once_each("source", &found.source.concat())?;
    let sink = once_each("sink", &found.sink.concat())?;
    let queue = once_each("queue", &found.queue)?;
    for (id, record) in sent {
        let is_append = matches!(record.path, Path::Append { .. });
        let is_stored = if is_append { source.contains(id) } else { sink.contains(id) };
        if record.is_accepted.is_some_and(|is_accepted| is_accepted != is_stored) {
            return Err(format!("record {id} is lost, or is stored despite its refusal: {record:?}"));
        }
        if record.path == Path::Act && found.recorded.contains(id) != is_stored {
            return Err(format!("record {id} and its coordinator's note disagree"));
        }
        for has_copy in [queue.contains(id), sink.contains(id)].into_iter().filter(|_| is_append) {
            if has_copy && !is_stored {
                return Err(format!("record {id} passed a binding but is not in its log"));
            }
            if is_stored && record.was_bound && !has_copy {
                return Err(format!("record {id} is in its log but missed a binding"));
            }
        }
    }
    for partition in &found.source {
        for copies in found.sink.iter().chain([&found.queue]) {
            if !copies.iter().filter_map(|id| partition.iter().position(|stored| stored == id)).is_sorted() {
                return Err(format!("a binding reordered the partition {partition:?}: {copies:?}"));
            }
        }
    }
    Ok(())
}

fn once_each(place: &str, ids: &[u64]) -> Result<BTreeSet<u64>, String> {
    let mut seen = BTreeSet::new();
    match ids.iter().find(|id| !seen.insert(**id)) {
        Some(id) => Err(format!("record {id} is twice in the {place}")),
        None => Ok(seen),
    }
}
