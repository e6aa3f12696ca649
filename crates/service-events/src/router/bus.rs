// SPDX-License-Identifier: Apache-2.0
//! The working triggers of one topic.
//!
//! Owns: the one order that the rules, the index and the lanes of every partition share.
//! Must not know: what a partition does.

use super::copies::Rule;
use super::lane::TriggerLane;
use super::packing::RoundContext;
use super::partition::{Next, Partition};
use crate::debts::Debts;
use crate::pattern::Index;
use crate::requests::Position;
use kernel::{Catalog, Ctx};
use model::Now;
use std::sync::Arc;

pub(super) struct Bus {
    pub ctx: Arc<Ctx>,
    topic: String,
    /// By name.
    rules: Vec<Arc<Rule>>,
    /// `None` after a change of the rules.
    index: Option<Index>,
    pub partitions: Vec<Partition>,
}

impl Bus {
    pub fn new(ctx: Arc<Ctx>, topic: String) -> Bus {
        Bus { ctx, topic, rules: Vec::new(), index: None, partitions: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Adds a trigger that the bus lacks. The other triggers read a new partition from its start.
    pub fn insert(&mut self, rule: &Arc<Rule>, cursors: &[Position]) {
        while self.partitions.len() < cursors.len() {
            let mut partition = Partition::default();
            partition.lanes.extend(self.rules.iter().map(|rule| TriggerLane::new(rule.clone(), Position::default())));
            self.partitions.push(partition);
        }
        let at = self.rules.partition_point(|other| other.name < rule.name);
        for (index, partition) in self.partitions.iter_mut().enumerate() {
            partition.lanes.insert(at, TriggerLane::new(rule.clone(), cursors.get(index).copied().unwrap_or_default()));
        }
        self.rules.insert(at, rule.clone());
        self.index = None;
    }

    pub fn remove(&mut self, name: &str) {
        let Ok(at) = self.rules.binary_search_by(|rule| rule.name.as_str().cmp(name)) else { return };
        self.partitions.iter_mut().for_each(|partition| drop(partition.lanes.remove(at)));
        self.rules.remove(at);
        self.index = None;
    }

    pub fn advance(&mut self, now: Now, catalog: &Catalog, partition: u32, debts: &mut Debts) -> Option<Next> {
        let index = self.index.get_or_insert_with(|| Index::new(self.rules.iter().map(|rule| rule.pattern.clone())));
        let place = RoundContext { catalog, ctx: &self.ctx, partition };
        Some(self.partitions.get_mut(partition as usize)?.advance(now, (&self.topic, index), place, debts))
    }
}
