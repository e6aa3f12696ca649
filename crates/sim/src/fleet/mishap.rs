// SPDX-License-Identifier: Apache-2.0
//! The faults and operator's orders that strike nodes.
//!
//! Owns: each seed's selection of mishaps, and their victims. Most mishaps aim at the current owner of a shard.
//! Must not know: the workload.

use super::Fleet;
use super::links::Listener;
use super::options::Layout;
use crate::rng::Rng;
use cluster::members::Members;
use model::{NodeId, ShardId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kill,
    /// The machine goes silent, so no peer gets a refusal.
    PowerOff,
    Pause,
    CutFromStore,
    /// No node reaches the store.
    StoreAway,
    CutFromPeer,
    CutFromAllPeers,
    BrokenLink,
    StalledLink,
    HandOver,
    /// The process hands over its shards, exits and starts again.
    Restart,
    LogStoreAway,
    LogStoreWiped,
    /// The process dies, one log store is wiped, and a second log store is away for a while.
    KillAndWipe,
    /// Up to three rivals claim a shard at nearly the same time.
    Seizure,
}

/// The first numbers of the random generators that belong to single operations.
const GAPS: u64 = 100_000;
const STRIKES: u64 = 200_000;

impl Kind {
    /// Draws a few kinds, because one kind can mask the bug that another kind exposes.
    pub fn swarm(rng: &mut Rng, layout: Layout) -> Vec<Kind> {
        use Kind::*;
        let kinds: &[Kind] = match layout {
            Layout::Succession => return Vec::new(),
            Layout::Rivals => {
                &[Kill, Pause, Pause, CutFromStore, CutFromAllPeers, HandOver, HandOver, Seizure, Seizure]
            }
            Layout::Cluster => &[
                Kill,
                PowerOff,
                Pause,
                CutFromStore,
                StoreAway,
                CutFromPeer,
                CutFromAllPeers,
                BrokenLink,
                StalledLink,
                HandOver,
                HandOver,
                Restart,
            ],
        };
        (0..rng.within(1..5)).map(|_| rng.pick(kinds)).collect()
    }
}

impl Fleet {
    /// The time that passes after an operation of the plan, so that the plan keeps pace with the store.
    pub fn gap_after(&self, operation: usize) -> u64 {
        let mut rng = Rng::of(self.seed, GAPS + operation as u64);
        let now_us = self.around.clock.us();
        let round_trip_us = 3 * self.around.options.store.latency_us;
        // About ten operations then span a take-over.
        let outage_gap_us = self.around.options.tuning.successor_wait_us / 2 + 8 * round_trip_us;
        match rng.below(10) {
            0..3 => 0,
            3..6 if now_us < self.troubled_until_us || self.find_outage().is_some() => rng.below(outage_gap_us),
            _ => rng.below(2 * round_trip_us),
        }
    }

    /// Lets a mishap follow some operations. Dropping an operation from the plan also drops its mishap.
    pub fn strike_after(&mut self, operation: usize) {
        self.upgrade_after(operation);
        self.grow_after(operation);
        let options = &self.around.options;
        let rng = &mut Rng::of(self.seed, STRIKES + operation as u64);
        if options.mishaps.is_empty() || !rng.percent(options.mishap_percent) {
            return;
        }
        let kind = rng.pick(&options.mishaps);
        let is_rivalry = options.layout == Layout::Rivals;
        let count = self.slots.len() as u64;
        let shard = ShardId(rng.below(self.around.audits.len() as u64) as u32);
        let anyone = rng.below(count) as usize;
        let is_aimed = rng.percent(75);
        let victim = self.owner(shard).filter(|_| is_aimed).map_or(anyone, |owner| owner.seat.node);
        let peer = (victim + rng.within(1..count) as usize) % count as usize;
        let us = rng.pick(&[30_000, 500_000, 2_500_000, 4_000_000]) * rng.within(100..200) / 100;
        let text = format_args!("{kind:?} strikes node {victim} for {us} us, with peer {peer} and shard {shard}");
        self.around.clock.record(75, [kind as u64, victim as u64, us], text);
        self.strike(kind, (victim, peer), shard, us);
        if is_rivalry && !matches!(kind, Kind::Kill | Kind::HandOver) {
            self.send_rivals(rng, shard);
        }
        self.has_suffered |= kind != Kind::HandOver;
    }

    /// Makes planned moves the only mishap, and a frequent one.
    pub fn only_hand_over(&mut self) {
        self.upgrade_at_once();
        (self.around.options.mishaps, self.around.options.mishap_percent) = (vec![Kind::HandOver], 10);
    }

    /// Moves a shard from its owner to the next node.
    pub fn hand_over(&mut self, shard: ShardId) {
        if let Some(owner) = self.owner(shard).map(|owner| owner.seat.node) {
            self.strike(Kind::HandOver, (owner, (owner + 1) % self.slots.len()), shard, 0);
        }
    }

    /// Lets one mishap strike a node for `us`. A mishap between two nodes also hits the next node.
    pub fn afflict(&mut self, kind: Kind, victim: usize, us: u64) {
        self.strike(kind, (victim, (victim + 1) % self.slots.len()), ShardId::META, us);
        self.has_suffered = true;
    }

    fn strike(&mut self, kind: Kind, (victim, peer): (usize, usize), shard: ShardId, us: u64) {
        let around = &mut self.around;
        let nodes = 0..self.slots.len();
        let until_us = around.clock.us() + us;
        if !matches!(kind, Kind::HandOver | Kind::BrokenLink | Kind::Seizure | Kind::Restart)
            && around.options.has_leases
        {
            self.troubled_until_us = self.troubled_until_us.max(until_us);
        }
        let Some(node) = &mut self.slots[victim].node else { return };
        match kind {
            Kind::Kill | Kind::PowerOff | Kind::Restart | Kind::KillAndWipe
                if victim == 0 && self.spares_first_node => {}
            Kind::Kill => self.end(victim, Listener::Refusing, until_us),
            Kind::PowerOff => self.end(victim, Listener::Silent, until_us),
            Kind::Pause => node.paused_until_us = until_us,
            Kind::CutFromStore => {
                around.bucket.cut_until(victim, until_us);
                self.store_away_until_us = self.store_away_until_us.max(until_us);
            }
            Kind::StoreAway => {
                nodes.for_each(|node| around.bucket.cut_until(node, until_us));
                self.store_away_until_us = self.store_away_until_us.max(until_us);
            }
            Kind::CutFromPeer => around.links.cut_until(victim, peer, until_us),
            Kind::CutFromAllPeers => {
                nodes.filter(|peer| *peer != victim).for_each(|peer| around.links.cut_until(victim, peer, until_us));
            }
            Kind::BrokenLink => around.links.sever(victim, peer, false),
            Kind::StalledLink => around.links.stall(victim, peer, us),
            Kind::HandOver if around.options.layout == Layout::Rivals => node.release(shard),
            Kind::HandOver => {
                let answer = node.tell(|members, now_us| members.move_shard(now_us, shard, NodeId(peer as u32)));
                around.sightings.saw_if(answer == Some(Ok(())), "shard moved by an operator");
            }
            Kind::Restart => node.is_stopping = node.tell(Members::stop).is_some(),
            Kind::LogStoreAway => around.cut_log_store(peer, until_us),
            Kind::LogStoreWiped => around.wipe_log_store(),
            Kind::KillAndWipe => {
                around.wipe_log_store();
                around.cut_log_store(1, until_us + us);
                self.end(victim, Listener::Refusing, until_us);
            }
            Kind::Seizure => {}
        }
    }

    /// The claims lie a few round trips apart, so each rival meets another step of an earlier rival's take-over.
    fn send_rivals(&mut self, rng: &mut Rng, shard: ShardId) {
        let after = self.around.epoch(shard);
        let spread_us = 20 * self.around.options.store.latency_us;
        let mut left = rng.within(1..4);
        for node in self.slots.iter_mut().filter_map(|slot| slot.node.as_mut()) {
            left -= u64::from(left > 0 && node.seize(shard, after, rng.below(spread_us)));
        }
    }
}
