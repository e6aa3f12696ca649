// SPDX-License-Identifier: Apache-2.0
//! Several nodes on one simulated bucket. Each node runs the production machines for ownership, membership and
//! forwarding.
//!
//! Owns: the starts and ends of processes, and the test for a cluster at rest.
//! Must not know: clients or scenarios.

mod audit;
mod backups;
mod balance;
mod growth;
mod hosted_shard;
mod jobs;
mod links;
mod log_stores;
mod mishap;
mod node;
mod options;
mod role;
mod upgrade;

pub use balance::SHARD_COUNT as BALANCE_SHARD_COUNT;
pub use hosted_shard::QUIESCE_US_MAX;
pub use mishap::Kind as Mishap;
pub use options::{Layout, Options};

use crate::broker::{Broker, Seat};
use crate::bucket::SimBucket;
use crate::clock::Clock;
use crate::process::{Output, Settings};
use crate::rng::Rng;
use crate::sometimes::Sightings;
use crate::world::Violation;
use audit::Audit;
use kernel::shard::Shard;
use links::{Links, Listener};
use model::{NodeId, ShardEpoch, ShardId};
use node::Node;
use role::Exit;

pub struct Fleet {
    seed: u64,
    around: Surroundings,
    slots: Vec<Slot>,
    backups: Option<backups::Backups>,
    /// Node 0 hosts clients that cannot reconnect, so no mishap ends its process.
    pub spares_first_node: bool,
    /// A mishap other than a planned hand-over has struck.
    pub has_suffered: bool,
    /// The end of the last outage in which some node could not reach the bucket.
    pub store_away_until_us: u64,
    has_grown: bool,
    troubled_until_us: u64,
}

/// One machine.
#[derive(Default)]
struct Slot {
    node: Option<Node>,
    life: u64,
    /// The supervisor starts the next process at this time.
    boot_at_us: u64,
}

/// Everything outside the processes.
struct Surroundings {
    clock: Clock,
    rng: Rng,
    settings: Settings,
    options: Options,
    bucket: SimBucket,
    log_stores: Vec<SimBucket>,
    links: Links,
    backups: backups::Records,
    audits: Vec<Audit>,
    /// The numbers that additions of shards have reported as their own.
    added_layouts: std::collections::BTreeSet<u64>,
    /// The time at which an operator has allowed the newest format.
    upgraded_us: Option<u64>,
    /// Skip the checks of internal state.
    clients_alone: bool,
    outputs: Vec<Output>,
    sightings: Sightings,
    violation: Option<Violation>,
}

const NEVER: u64 = u64::MAX;
/// A start may meet all faults of the store.
const START_US_MAX: u64 = 600_000_000;
/// A cluster must come to rest within this time after the last fault.
const REST_US_MAX: u64 = 60_000_000;
const REBOOT_US: u64 = 200_000;

impl Fleet {
    /// An empty bucket and no process.
    pub fn new(seed: u64, options: Options, clock: Clock, settings: Settings, clients_alone: bool) -> Fleet {
        let slots: Vec<Slot> = options.clock_percents.iter().map(|_| Slot::default()).collect();
        let around = Surroundings {
            bucket: SimBucket::new(clock.clone(), Rng::of(seed, 111), options.store.clone()),
            log_stores: log_stores::create(seed, &clock, &options),
            links: Links::new(clock.clone(), Rng::of(seed, 112), slots.len(), options.link_bits),
            audits: (0..settings.shard_count).map(ShardId).map(Audit::new).collect(),
            added_layouts: Default::default(),
            upgraded_us: options.upgrades_after.is_none().then_some(0),
            backups: Default::default(),
            outputs: Vec::new(),
            sightings: Sightings::default(),
            violation: None,
            clock,
            rng: Rng::of(seed, 110),
            settings,
            options,
            clients_alone,
        };
        let backups = backups::Backups::draw(seed, around.options.layout);
        Fleet {
            seed,
            around,
            slots,
            backups,
            spares_first_node: false,
            has_suffered: false,
            store_away_until_us: 0,
            has_grown: false,
            troubled_until_us: 0,
        }
    }

    pub fn options(&self) -> &Options {
        &self.around.options
    }

    /// The bucket and the log stores.
    pub fn stores(&self) -> impl Iterator<Item = &SimBucket> {
        [&self.around.bucket].into_iter().chain(&self.around.log_stores)
    }

    pub fn bucket(&self) -> &SimBucket {
        &self.around.bucket
    }

    /// Starts all processes, and runs until every shard serves or until every process has refused the store.
    pub fn start(&mut self) -> Result<(), Violation> {
        self.run_alone(START_US_MAX, |fleet| {
            if fleet.slots.iter().all(|slot| slot.boot_at_us == NEVER) {
                return None;
            }
            let is_ready = |node: &Node| node.is_ready() && (node.seat.node == 0 || !fleet.spares_first_node);
            fleet.find_outage().or((!fleet.nodes().any(is_ready)).then_some("no node accepts clients"))
        })
    }

    /// Kills all processes.
    pub fn kill_all(&mut self) {
        (0..self.slots.len()).for_each(|node| self.end(node, Listener::Refusing, 0));
        self.around.outputs.clear();
    }

    /// Runs without clients until the cluster is at rest.
    pub fn come_to_rest(&mut self) -> Result<(), Violation> {
        self.run_alone(REST_US_MAX, Fleet::find_unrest)
    }

    /// Runs the work that is due, and returns the outputs for clients.
    pub fn pump(&mut self) -> Vec<Output> {
        let now_us = self.around.clock.us();
        while self.next_due_us() <= now_us && self.around.violation.is_none() {
            self.around.links.connect();
            (0..self.slots.len()).for_each(|node| self.pump_slot(node, now_us));
            self.pump_backups();
            self.adopt_orphans();
        }
        std::mem::take(&mut self.around.outputs)
    }

    /// Fails after the first violation.
    pub fn check(&self) -> Result<(), Violation> {
        self.around.violation.clone().map_or(Ok(()), Err)
    }

    pub fn next_due_us(&self) -> u64 {
        let due_us = |slot: &Slot| slot.node.as_ref().map_or(slot.boot_at_us, |node| node.next_due_us(&self.around));
        let backup_us = self.backups.as_ref().map(|backups| backups.next_due_us(&self.slots));
        self.slots
            .iter()
            .map(due_us)
            .chain(backup_us)
            .fold(self.around.links.next_connect().map_or(NEVER, |(at_us, _)| at_us), u64::min)
    }

    /// The processes that accept clients.
    pub fn seats(&self) -> Vec<Seat> {
        self.nodes().filter(|node| node.is_ready()).map(|node| node.seat).collect()
    }

    /// The processes that report themselves as ready.
    pub fn ready_seats(&self) -> Vec<Seat> {
        self.nodes().filter(|node| node.can_serve()).map(|node| node.seat).collect()
    }

    /// The processes that believe that they own the shard.
    pub fn owners(&self, shard: ShardId) -> Vec<Seat> {
        let holds = |node: &&Node| node.hosted_shards.get(&shard).is_some_and(|hosted| hosted.shard().is_some());
        self.nodes().filter(holds).map(|node| node.seat).collect()
    }

    pub fn first_seat(&self) -> Seat {
        Seat { node: 0, life: self.slots[0].life }
    }

    /// The process, unless the process has ended.
    pub fn broker(&mut self, seat: Seat) -> Option<&mut dyn Broker> {
        Some(self.slots[seat.node].node.as_mut().filter(|node| node.seat == seat)?)
    }

    pub fn is_running(&self, seat: Seat) -> bool {
        self.slots[seat.node].node.as_ref().is_some_and(|node| node.seat == seat)
    }

    pub fn is_paused(&self, seat: Seat) -> bool {
        self.slots[seat.node].node.as_ref().is_some_and(|node| self.around.clock.us() < node.paused_until_us)
    }

    /// The shard in its latest epoch, while a process has the shard open.
    pub fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.owner(shard)?.hosted_shards[&shard].shard()
    }

    /// Whether every shard has an owner with nothing but timers ahead.
    pub fn idle(&self) -> bool {
        let has_mail =
            self.nodes().flat_map(|node| node.hosted_shards.values()).any(|hosted| !hosted.mailbox.is_empty());
        !has_mail
            && self.find_unrest().is_none()
            && self.around.shards().all(|id| self.shard(id).is_some_and(Shard::idle))
    }

    /// Starts at 1, and grows with every change of an owner.
    pub fn lives(&self) -> u64 {
        1 + self.around.audits.iter().map(|audit| audit.ownership_count().saturating_sub(1)).sum::<u64>()
    }

    /// Ends the run, and returns the counts of its rare paths.
    pub fn into_sightings(mut self) -> Sightings {
        self.kill_all();
        self.around.sightings.add(&self.around.bucket.take_sightings());
        self.around.sightings
    }

    /// Whether some node has yet to notice the loss of a link.
    pub fn has_half_open_link(&self) -> bool {
        self.nodes().any(|node| node.has_half_open_link(&self.around))
    }

    /// Names a reason why a shard may still move, or why a command may still fail.
    pub fn find_unrest(&self) -> Option<&'static str> {
        if self.find_outage().is_some() || self.around.options.layout != Layout::Cluster {
            return self.find_outage();
        }
        let is_whole = |node: &&Node| node.is_ready() && !node.is_stopping && node.has_links_to_all(&self.around);
        let counts = || self.nodes().map(|node| node.hosted_shards.len());
        if self.around.clock.us() < self.troubled_until_us || self.nodes().filter(is_whole).count() < self.slots.len() {
            Some("a node is missing, or lacks a link")
        } else if self.is_growing() {
            Some("shards are being added")
        } else if counts().sum::<usize>() > self.around.audits.len() {
            Some("two nodes hold one shard")
        } else if counts().max() > counts().min().map(|least| least + 1) {
            Some("the shards are out of balance")
        } else {
            (!self.nodes().all(|node| self.is_informed(node))).then_some("a node's table of nodes and owners is wrong")
        }
    }

    fn is_informed(&self, node: &Node) -> bool {
        let table = node.catalog().nodes();
        let owners = self.around.shards().map(|shard| self.owner(shard).map(|owner| NodeId(owner.seat.node as u32)));
        table.nodes.iter().filter(|entry| !entry.is_leaving).count() == self.slots.len()
            && table.shards.iter().map(|entry| entry.owner).eq(owners)
    }

    fn find_outage(&self) -> Option<&'static str> {
        let serves =
            |id| self.owner(id).is_some_and(|owner| owner.hosted_shards[&id].is_serving(owner.time.now().mono_us));
        (!self.around.shards().all(serves)).then_some("a shard has no owner that answers")
    }

    /// End of the current or last pause of any living node.
    pub fn paused_until_us(&self) -> u64 {
        self.nodes().map(|node| node.paused_until_us).max().unwrap_or(0)
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.slots.iter().filter_map(|slot| slot.node.as_ref())
    }

    fn owner(&self, shard: ShardId) -> Option<&Node> {
        let epoch = self.around.epoch(shard);
        self.nodes().find(|node| {
            node.hosted_shards.get(&shard).is_some_and(|hosted| hosted.epoch() == epoch && hosted.shard().is_some())
        })
    }

    fn run_alone(&mut self, within_us: u64, missing: impl Fn(&Fleet) -> Option<&'static str>) -> Result<(), Violation> {
        let end_us = self.around.clock.us() + within_us;
        loop {
            self.pump();
            self.check()?;
            let Some(missing) = missing(self) else { return Ok(()) };
            if self.next_due_us() > end_us {
                return Err(format!("stuck: {missing}"));
            }
            self.around.clock.advance_to(self.next_due_us());
        }
    }

    fn pump_slot(&mut self, index: usize, now_us: u64) {
        let slot = &mut self.slots[index];
        let around = &mut self.around;
        if slot.node.is_none() && slot.boot_at_us <= now_us {
            slot.life += 1;
            around.clock.record(76, [index as u64, slot.life, 0], format_args!("node {index} starts"));
            slot.node = Some(Node::boot(around, Seat { node: index, life: slot.life }));
        }
        let Some(node) = slot.node.as_mut().filter(|node| node.next_due_us(around) <= now_us) else { return };
        let Err(exit) = node.pump(around) else { return };
        around.clock.record(77, [index as u64, exit as u64, 0], format_args!("node {index} exits: {exit:?}"));
        around.sightings.saw_if(exit == Exit::StoreRefused, "store refused by the probe");
        around.sightings.saw_if(exit == Exit::Stopped, "node stopped in order");
        self.end(index, Listener::Refusing, if exit == Exit::StoreRefused { NEVER } else { now_us + REBOOT_US });
    }

    fn end(&mut self, index: usize, listener: Listener, boot_at_us: u64) {
        if let Some(node) = self.slots[index].node.take() {
            node.track_stats(&mut self.around);
        }
        self.slots[index].boot_at_us = boot_at_us;
        self.around.links.set_listener(index, listener);
        self.adopt_orphans();
    }

    /// Outside a cluster, a random process claims each shard that nobody wants.
    fn adopt_orphans(&mut self) {
        if self.around.options.layout == Layout::Cluster {
            return;
        }
        for shard in self.around.shards() {
            let epoch = self.around.epoch(shard);
            if !self.nodes().any(|node| node.wants(shard, epoch)) {
                let mut nodes: Vec<&mut Node> = self.slots.iter_mut().filter_map(|slot| slot.node.as_mut()).collect();
                self.around.rng.shuffle(&mut nodes);
                while nodes.pop().is_some_and(|node| !node.seize(shard, epoch, 0)) {}
            }
        }
    }
}

impl Surroundings {
    fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.audits.len() as u32).map(ShardId)
    }

    fn epoch(&self, shard: ShardId) -> ShardEpoch {
        self.audits[shard.0 as usize].epoch()
    }

    fn fail(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Runs a check of internal state.
    fn audit(&mut self, shard: ShardId, check: impl FnOnce(&mut Audit) -> Result<(), Violation>) {
        if let (Err(violation), false) = (check(&mut self.audits[shard.0 as usize]), self.clients_alone) {
            self.fail(violation);
        }
    }

    /// Checks a shard after each turn.
    fn inspect(&mut self, id: ShardId, shard: &Shard) {
        if self.options.layout == Layout::Cluster {
            self.backups.shown(id, shard.stats().durable);
        }
        if self.clients_alone {
            return;
        }
        let has_leases = self.options.has_leases;
        self.audit(id, |audit| {
            kernel::invariants::shard(shard).map_err(|why| format!("shard {id}: {why}"))?;
            // An open frame can still change.
            if !shard.has_open_frame() {
                audit.applied(shard.epoch(), shard.stats().applied, || shard.state_hash());
            }
            if has_leases { audit.ran(shard.epoch()) } else { Ok(()) }
        });
    }
}

#[cfg(test)]
mod tests;
