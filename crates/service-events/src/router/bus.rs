// SPDX-License-Identifier: Apache-2.0
//! The active triggers of one topic. A topic with triggers is called an event bus.
//!
//! Owns: the triggers and the index of their patterns, which the tasks of all the topic's partitions share.
//! Invariant: the index and each partition's lanes list the triggers in the order of their names. The index reports a
//! match as a position in that list, so a partition with outdated lanes would give the event to the wrong trigger.

use super::copies::Rule;
use crate::pattern::Index;
use contract::tasks::TaskId;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Bus {
    pub topic: String,
    /// By name.
    pub rules: BTreeMap<String, Arc<Rule>>,
    /// Grows with each change of `rules`.
    pub version: u64,
    /// `None` after a change of `rules`, until the next match builds the index again.
    pub index: Option<Index>,
    /// The task of each partition, by index. A task removes itself when it ends. A new trigger takes over the tasks
    /// that have not ended yet, so no partition has two tasks, however fast a user pauses and resumes a trigger.
    pub partitions: BTreeMap<u32, TaskId>,
}

impl Bus {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.partitions.is_empty()
    }
}
