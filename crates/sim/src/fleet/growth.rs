// SPDX-License-Identifier: Apache-2.0
//! Operators who add shards, two at once, while the other mishaps go on.
//!
//! Must not know: how a node opens a new shard. Invariant: no two additions report the same layout as their own.

use super::audit::Audit;
use super::node::Node;
use super::options::Layout;
use super::{Fleet, Surroundings};
use crate::bucket::Port;
use crate::rng::Rng;
use cluster::layout::{self, Change};
use model::format::Format;
use model::layout::Layout as Shards;
use model::{Now, ShardId};
use storage::bucket::retry::FOREVER;
use storage::bucket::store::StoreClient;

/// The first number of the random generators for additions.
const GROWTHS: u64 = 900_000;

/// One node's running addition.
pub struct Addition {
    change: Change,
    port: Port,
}

impl Fleet {
    /// In one of four runs, lets two nodes each add a shard after one early operation.
    pub(super) fn grow_after(&mut self, operation: usize) {
        let mut rng = Rng::of(self.seed, GROWTHS);
        let is_due = rng.once_in(4) && rng.below(30) == operation as u64;
        if !is_due || self.around.options.layout != Layout::Cluster || self.around.options.mishaps.is_empty() {
            return;
        }
        let nodes = self.slots.iter_mut().rev().filter_map(|slot| slot.node.as_mut());
        for node in nodes.filter(|node| node.format.allows(Format::V4)).take(2) {
            let add = |layout: &Shards| {
                let mut grown = layout.clone();
                grown.shards.push(Default::default());
                Ok(grown)
            };
            let change = node.tell(|members, _| members.change_layout(rng.bits(), FOREVER, Box::new(add)));
            node.addition = change.map(|change| Addition { change, port: self.around.bucket.port(node.seat.node) });
        }
        (self.has_suffered, self.has_grown) = (true, true);
    }

    /// True while an addition runs, or while a node has not read the bucket's newest layout.
    pub(super) fn is_growing(&self) -> bool {
        let newest = || self.around.bucket.list(layout::PREFIX).len() as u64;
        self.has_grown && self.nodes().any(|node| node.addition.is_some() || node.layout.number < newest())
    }
}

impl Addition {
    pub fn next_due_us(&self, node: &Node) -> Option<u64> {
        node.time.earliest([self.change.poll_timeout()]).into_iter().chain(self.port.next_due_us()).min()
    }
}

impl Node {
    pub(super) fn pump_addition(&mut self, now: Now, around: &mut Surroundings) {
        let Some(Addition { change, port }) = &mut self.addition else { return };
        port.pump(now.mono_us, change);
        let Some(outcome) = change.poll_done() else { return };
        self.addition = None;
        // The store may damage several reads in a row, which ends an addition.
        let Ok(layout) = outcome else { return };
        if !around.added_layouts.insert(layout.number) {
            around.fail(format!("two additions both report layout {} as their own", layout.number));
        }
        self.tell(|members, _| members.handle_layout(layout));
    }
}

impl Surroundings {
    pub(super) fn grow(&mut self, shard_count: u32) {
        self.audits.extend((self.audits.len() as u32..shard_count).map(ShardId).map(Audit::new));
    }
}
