// SPDX-License-Identifier: Apache-2.0
//! The watermarks of the partitions, and the one watermark of the job.
//!
//! Owns: how records and idleness move them. Must not know: windows, or when a partition counts as idle.
//!
//! Invariants: no watermark moves back. Without idleness, the job's watermark is at most that of any partition, so
//! only the partition's own records decide whether a record is late.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The watermark before the first record.
pub(crate) const NONE: i64 = i64::MIN;

#[derive(Clone, Copy)]
pub(crate) struct Partition {
    pub watermark: i64,
    pub is_idle: bool,
}

impl Default for Partition {
    fn default() -> Partition {
        Partition { watermark: NONE, is_idle: false }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Saved {
    job: i64,
    /// Each input's name, and the watermark of each of its partitions that has one.
    inputs: BTreeMap<String, BTreeMap<i32, i64>>,
}

pub(crate) struct Watermarks {
    job: i64,
    /// The name and the partitions of each input whose event time some operator uses.
    inputs: BTreeMap<usize, (String, BTreeMap<i32, Partition>)>,
}

impl Watermarks {
    pub fn new(inputs: impl Iterator<Item = (usize, String)>) -> Watermarks {
        Watermarks { job: NONE, inputs: inputs.map(|(input, name)| (input, (name, BTreeMap::new()))).collect() }
    }

    /// `None` if no operator uses the input's event time.
    pub fn partition_mut(&mut self, input: usize, partition: i32) -> Option<&mut Partition> {
        Some(self.inputs.get_mut(&input)?.1.entry(partition).or_default())
    }

    pub fn has_input(&self, input: usize) -> bool {
        self.inputs.contains_key(&input)
    }

    pub fn of_partition(&self, input: usize, partition: i32) -> i64 {
        self.inputs.get(&input).and_then(|(_, partitions)| partitions.get(&partition)).map_or(NONE, |own| own.watermark)
    }

    pub fn advance_idle(&mut self, input: usize, by: i64) {
        let partitions = self.inputs.get_mut(&input).into_iter().flat_map(|(_, partitions)| partitions.values_mut());
        for partition in partitions.filter(|partition| partition.is_idle && partition.watermark != NONE) {
            partition.watermark = partition.watermark.saturating_add(by);
        }
    }

    /// Moves the job's watermark to the lowest of the active partitions, and returns it.
    pub fn update(&mut self) -> i64 {
        if self.inputs.values().all(|(_, partitions)| !partitions.is_empty()) {
            let all = || self.inputs.values().flat_map(|(_, partitions)| partitions.values());
            let active = all().filter(|partition| !partition.is_idle).map(|partition| partition.watermark).min();
            // With the highest of all, the result is the same in whichever order the partitions became idle.
            let reached = active.or_else(|| all().map(|partition| partition.watermark).max());
            self.job = self.job.max(reached.unwrap_or(NONE));
        }
        self.job
    }

    pub fn save(&self) -> Saved {
        let known = |partitions: &BTreeMap<i32, Partition>| {
            let watermarks = partitions.iter().map(|(number, partition)| (*number, partition.watermark));
            watermarks.filter(|(_, watermark)| *watermark != NONE).collect()
        };
        let inputs = self.inputs.values().map(|(name, partitions)| (name.clone(), known(partitions))).collect();
        Saved { job: self.job, inputs }
    }

    /// Returns the job's watermark.
    pub fn restore(&mut self, saved: &Saved) -> i64 {
        for (name, partitions) in self.inputs.values_mut() {
            for (number, watermark) in saved.inputs.get(name).into_iter().flatten() {
                partitions.entry(*number).or_default().watermark = *watermark;
            }
        }
        self.job = saved.job;
        self.job
    }
}
