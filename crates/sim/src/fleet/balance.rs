// SPDX-License-Identifier: Apache-2.0
//! Plays the operator and the traffic for a fleet without clients, and judges where the shards go.
//!
//! Owns: the made-up traffic, the pins and the pool. Must not know: how the members decide.

use super::mishap::Kind;
use super::node::Node;
use super::role::{POOL, POOL_NODE, WINDOW_US};
use super::{Fleet, Options};
use crate::bucket::Knobs;
use crate::rng::Rng;
use crate::world::Violation;
use model::layout::Layout;
use model::{NodeId, ShardId};
use std::sync::Arc;

pub const SHARD_COUNT: u32 = 7;
const TICK_US: u64 = 50_000;
/// Covers a take-over, a probation and a whole plan.
const CALM_US: u64 = 15_000_000;

/// Each shard's KiB a second.
type Rates = [u64; SHARD_COUNT as usize];

impl Options {
    /// Four nodes on a sound store, because a stalled store would rightly move shards during the calm phases.
    pub fn for_balance(rng: &mut Rng) -> Options {
        Options {
            clock_percents: (0..=POOL_NODE).map(|_| rng.pick(&[95, 100, 105])).collect(),
            store: Knobs { latency_us: rng.pick(&[400, 2_000]), ..Knobs::default() },
            log_store_count: 0,
            link_bits: rng.pick(&[8, 13]),
            tests_balance: true,
            zone_cache_bytes: 0,
            upgrades_after: None,
            ..Options::draw(rng, super::Layout::Cluster)
        }
    }
}

impl Fleet {
    pub fn judge_balance(&mut self, rng: &mut Rng) -> Result<(), Violation> {
        self.start()?;
        let mut layout = Layout { number: 1, ..Layout::first(SHARD_COUNT) };
        layout.shards[SHARD_COUNT as usize - 1].pool = Some(POOL.into());
        // No balancer would put the two heaviest shards together.
        (layout.shards[0].pin, layout.shards[1].pin) = (Some(NodeId(0)), Some(NodeId(0)));
        let steady: Rates = std::array::from_fn(|shard| rng.within(9_000..11_000) / (shard as u64 + 1));
        self.afflict(Kind::Kill, POOL_NODE, 5_000_000);
        for _ in 0..5 {
            let kind = rng.pick(&[Kind::Kill, Kind::PowerOff, Kind::Restart, Kind::CutFromPeer, Kind::BrokenLink]);
            self.afflict(kind, rng.below(POOL_NODE as u64) as usize, rng.within(30_000..4_000_000));
            self.carry(&layout, &steady, rng.below(3_000_000))?;
        }
        self.carry(&layout, &steady, 2 * CALM_US)?;
        self.check_constraints(&layout)?;

        (layout.number, layout.shards[1].pin) = (2, Some(NodeId(1)));
        self.check_weight_travels(&layout, &steady, ShardId(1))?;

        // Four busy shards on three nodes: each placement is bad in two of the four phases.
        (layout.number, layout.shards[0].pin, layout.shards[1].pin) = (3, None, None);
        let mut lives = 0;
        for cycle in 0..5 {
            if cycle == 3 {
                lives = self.lives();
            }
            for quiet in 0..4 {
                let rates: Rates = std::array::from_fn(|shard| if shard < 4 && shard != quiet { 9_000 } else { 0 });
                self.carry(&layout, &rates, 5 * WINDOW_US / 2)?;
            }
        }
        if self.lives() != lives {
            return Err(format!("oscillating traffic still moves shards: {} moves", self.lives() - lives));
        }
        self.check_constraints(&layout)
    }

    fn check_constraints(&self, layout: &Layout) -> Result<(), Violation> {
        for (shard, row) in self.around.shards().zip(&layout.shards) {
            let node = self.owner(shard).ok_or(format!("stuck: shard {shard} has no owner"))?.seat.node;
            if row.pin.is_some_and(|pin| pin.0 as usize != node) {
                return Err(format!("a pinned shard rests on another node: shard {shard} on node {node}"));
            }
            if row.pool.is_some() != (node == POOL_NODE) {
                return Err(format!("a shard rests outside its pool: shard {shard} on node {node}"));
            }
        }
        Ok(())
    }

    /// Waits until the shard is at its pin, and then asks the new owner for the shard's weight.
    fn check_weight_travels(&mut self, layout: &Layout, rates: &Rates, shard: ShardId) -> Result<(), Violation> {
        let at = shard.0 as usize;
        let end_us = self.around.clock.us() + CALM_US;
        let node = layout.shards[at].pin.expect("the shard has a pin").0 as usize;
        while self.owner(shard).is_none_or(|owner| owner.seat.node != node) {
            if self.around.clock.us() > end_us {
                return Err(format!("stuck: shard {shard} does not follow its pin"));
            }
            self.carry(layout, rates, TICK_US)?;
        }
        self.carry(layout, rates, 3 * TICK_US)?;
        let ask = |node: &mut Node| node.tell(|members, _| members.view().shards[at].traffic.kib_per_s);
        match self.slots[node].node.as_mut().and_then(ask).map_or(0, u64::from) {
            seen if seen * 2 >= rates[at] => Ok(()),
            seen => Err(format!("a moved shard has lost its weight: {seen} of {} KiB/s", rates[at])),
        }
    }

    /// Runs for `us` under this traffic. Only the meter of a shard's owner counts.
    fn carry(&mut self, layout: &Layout, rates: &Rates, us: u64) -> Result<(), Violation> {
        let layout = Arc::new(layout.clone());
        for _ in 0..us.div_ceil(TICK_US) {
            for node in self.slots.iter_mut().filter_map(|slot| slot.node.as_mut()) {
                node.tell(|members, _| {
                    members.handle_layout(layout.clone());
                    for (shard, rate) in (0..).map(ShardId).zip(rates) {
                        members.handle_traffic(shard, rate * 1024 * TICK_US / 1_000_000, 0);
                    }
                });
            }
            let end_us = self.around.clock.us() + TICK_US;
            while self.around.clock.us() < end_us {
                self.pump();
                self.check()?;
                self.around.clock.advance_to(self.next_due_us().min(end_us));
            }
        }
        Ok(())
    }
}
