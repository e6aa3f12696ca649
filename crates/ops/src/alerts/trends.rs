// SPDX-License-Identifier: Apache-2.0
//! The series that need a memory of their own: the pace at which a disk fills, the take-overs of shards, and drops.
//!
//! Must not know: rules. These memories end with the process.

use super::machine::{Object, Value};
use crate::admin::cluster::{Cluster, NodeWord, ShardWord};
use std::collections::{BTreeMap, VecDeque};

const MINUTE_MS: u64 = 60_000;
const DISK_MINUTES_MAX: usize = 60;
/// A shorter past tells nothing about the next hours.
const DISK_MINUTES_MIN: usize = 10;
/// A disk that does not fill has this much time left.
const HOURS_MAX: f64 = 10_000.0;
const TAKE_OVER_MS: u64 = 10 * MINUTE_MS;
/// A loss is news for this long.
pub(super) const LOSS_MS: u64 = 60 * MINUTE_MS;
/// The drops of further objects count from their shard's start, so their alerts do not end by themselves.
const DROPPING_MAX: usize = 10_000;

/// The free bytes at the start of each recent minute.
#[derive(Default)]
pub(super) struct DiskTrend(VecDeque<(u64, u64)>);

#[derive(Default)]
pub(super) struct TakeOvers(BTreeMap<u32, Ownership>);

struct Ownership {
    epoch: u32,
    node: u32,
    /// The owner has announced that the shard goes.
    is_leaving: bool,
    /// At most one entry for each look.
    times_ms: VecDeque<u64>,
}

/// Turns the counters of dropped messages into the drops since the last quiet hour.
#[derive(Default)]
pub(super) struct RecentDrops(BTreeMap<Object, DropCount>);

#[derive(Default)]
struct DropCount {
    total: u64,
    recent: u64,
    rose_ms: u64,
    seen_ms: u64,
}

impl RecentDrops {
    /// `total` counts from the start of the object's shard, so a restart or a move lowers that number.
    pub fn count(&mut self, now_ms: u64, object: &Object, total: u64) -> u64 {
        if !self.0.contains_key(object) && (total == 0 || self.0.len() >= DROPPING_MAX) {
            return total;
        }
        let known = self.0.entry(object.clone()).or_default();
        if total > known.total {
            known.recent += total - known.total;
            known.rose_ms = now_ms;
        } else if now_ms >= known.rose_ms + LOSS_MS {
            known.recent = 0;
        }
        known.total = total;
        known.seen_ms = now_ms;
        known.recent
    }

    pub fn forget_deleted(&mut self, now_ms: u64) {
        self.0.retain(|_, known| now_ms < known.seen_ms + LOSS_MS);
    }
}

impl DiskTrend {
    /// Compares the means of the older and the newer half, so that the saw of spills and retention cancels out.
    pub fn hours_left(&mut self, now_ms: u64, free_bytes: u64) -> Value {
        if self.0.back().is_none_or(|(at_ms, _)| now_ms >= at_ms + MINUTE_MS) {
            self.0.push_back((now_ms, free_bytes));
        }
        if self.0.len() > DISK_MINUTES_MAX {
            self.0.pop_front();
        }
        if self.0.len() < DISK_MINUTES_MIN {
            return Value::Unknown;
        }
        let samples = self.0.make_contiguous();
        let mean = |half: &[(u64, u64)]| {
            let count = half.len() as f64;
            half.iter().fold((0.0, 0.0), |sum, one| (sum.0 + one.0 as f64 / count, sum.1 + one.1 as f64 / count))
        };
        let (older, newer) = samples.split_at(samples.len() / 2);
        let (older_ms, older_bytes) = mean(older);
        let (newer_ms, newer_bytes) = mean(newer);
        let bytes_per_hour = (older_bytes - newer_bytes) / (newer_ms - older_ms) * 3_600_000.0;
        Value::Exactly(if bytes_per_hour > 0.0 { HOURS_MAX.min(free_bytes as f64 / bytes_per_hour) } else { HOURS_MAX })
    }
}

impl TakeOvers {
    pub fn look(&mut self, now_ms: u64, cluster: &Cluster) {
        let is_leaving = |id: u32| {
            let state = cluster.nodes.iter().find(|node| node.id == id).map(|node| node.state);
            matches!(state, Some(NodeWord::Draining | NodeWord::Drained | NodeWord::Left))
        };
        for shard in &cluster.shards {
            if let Some(known) = self.0.get_mut(&shard.id) {
                known.is_leaving |= is_leaving(known.node) || shard.state == ShardWord::Releasing;
                known.times_ms.retain(|at_ms| at_ms + TAKE_OVER_MS > now_ms);
            }
            let (Some(node), Some(epoch), ShardWord::Serving) = (shard.node, shard.epoch, shard.state) else {
                continue;
            };
            let first = Ownership { epoch, node, is_leaving: false, times_ms: VecDeque::new() };
            let known = self.0.entry(shard.id).or_insert(first);
            if epoch > known.epoch && !known.is_leaving {
                known.times_ms.push_back(now_ms);
            }
            (known.epoch, known.node, known.is_leaving) = (epoch, node, is_leaving(node));
        }
    }

    pub fn count(&self, shard: u32) -> usize {
        self.0.get(&shard).map_or(0, |known| known.times_ms.len())
    }
}
