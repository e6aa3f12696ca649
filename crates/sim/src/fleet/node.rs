// SPDX-License-Identifier: Apache-2.0
//! One process on the bucket: the wiring between its role, its router, its hosted shards and its links.
//!
//! Must not know: clients, or the schedule of faults.

use super::Surroundings;
use super::hosted_shard::{HostedShard, Mail};
use super::links::{Listener, Packet};
use super::role::{Exit, Role};
use crate::broker::{Broker, Seat};
use crate::bucket::Port;
use crate::clock::Clock;
use crate::process::{Output, TURNS_MAX};
use cluster::forward::{self, Config, Event, Message, Router};
use cluster::members::{Action, Closed, Members};
use kernel::{Catalog, Command, Ctx, Reply};
use model::format::{Format, FormatGate};
use model::{ConnectionId, NodeId, Now, RequestId, ShardEpoch, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::bucket::names;
use storage::bucket::owner::End;

pub struct Node {
    pub seat: Seat,
    pub time: Timepiece,
    pub hosted_shards: BTreeMap<ShardId, HostedShard>,
    pub paused_until_us: u64,
    /// The process exits once its shards are gone.
    pub is_stopping: bool,
    pub addition: Option<super::growth::Addition>,
    pub layout: Arc<model::layout::Layout>,
    pub format: FormatGate,
    /// A process goes on accepting clients while the catalog of a new shard is missing.
    was_ready: bool,
    role: Role,
    port: Port,
    router: Router,
    catalog: Catalog,
    /// The number of the link that this process has to each peer.
    links: BTreeMap<usize, u64>,
    /// The true time of the next work, apart from arrivals on links.
    due_us: u64,
}

/// A node's monotonic clock, with its own origin and speed. The clock runs on during a pause.
pub struct Timepiece {
    clock: Clock,
    origin_us: u64,
    percent: u64,
}

impl Timepiece {
    pub fn now(&self) -> Now {
        Now { mono_us: self.origin_us + self.clock.us() * self.percent / 100, ..self.clock.now() }
    }

    /// Converts the earliest of the node's timers to true time.
    pub fn earliest(&self, timers: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
        let due_us = timers.into_iter().flatten().min()?;
        Some(due_us.saturating_sub(self.origin_us).saturating_mul(100).div_ceil(self.percent))
    }
}

impl Node {
    /// Only a node's first process probes the store, which saves time.
    pub fn boot(around: &mut Surroundings, seat: Seat) -> Node {
        let shard_count = around.settings.shard_count;
        let percent = around.options.clock_percents[seat.node];
        let format = FormatGate::new(around.stored_format());
        let mut node = Node {
            seat,
            time: Timepiece { clock: around.clock.clone(), origin_us: around.rng.magnitude(32), percent },
            hosted_shards: BTreeMap::new(),
            paused_until_us: 0,
            is_stopping: false,
            addition: None,
            layout: Arc::new(model::layout::Layout::first(shard_count)),
            was_ready: false,
            role: Role::probing(around),
            port: around.bucket.port(seat.node),
            router: Router::new(
                Config::new(NodeId(seat.node as u32), shard_count),
                &around.settings.all_coordinators(),
            ),
            catalog: Catalog::new((0..shard_count).map(|_| ShardEpoch(0)).collect()).with_format(format.clone()),
            format,
            links: BTreeMap::new(),
            due_us: 0,
        };
        if seat.life > 1 {
            let role = Role::after_probe(around, seat.node);
            node.assume(around, role);
        }
        node
    }

    /// Makes the process look for work at once.
    pub fn wake(&mut self) {
        self.due_us = 0;
    }

    /// The size of the cluster, as far as the process knows.
    pub fn shard_count(&self) -> u32 {
        self.catalog.nodes().shards.len() as u32
    }

    /// Whether the process accepts clients.
    pub fn is_ready(&self) -> bool {
        self.was_ready || self.router.is_ready()
    }

    /// Whether a load balancer would send clients to the process.
    pub fn can_serve(&self) -> bool {
        let is_blind = self.router.blind_from_us().is_some_and(|from_us| from_us <= self.time.now().mono_us);
        self.is_ready() && !is_blind && !self.catalog.nodes().is_stranded()
    }

    pub fn has_links_to_all(&self, around: &Surroundings) -> bool {
        let current = self.links.iter().filter(|(peer, link)| around.links.is_current(self.seat.node, **peer, **link));
        current.count() + 1 == around.options.clock_percents.len()
    }

    /// Whether this node still believes in a link that has broken.
    pub fn has_half_open_link(&self, around: &Surroundings) -> bool {
        self.links.iter().any(|(peer, link)| !around.links.is_current(self.seat.node, *peer, *link))
    }

    /// Gives an input to the membership machine, if the process is a member.
    pub fn tell<T>(&mut self, input: impl FnOnce(&mut Members, u64) -> T) -> Option<T> {
        let Role::Member(members) = &mut self.role else { return None };
        self.due_us = 0;
        Some(input(members, self.time.now().mono_us))
    }

    /// Makes a rival claim a shard that the rival does not hold. Returns whether a claim is planned.
    pub fn seize(&mut self, shard: ShardId, after: ShardEpoch, delay_us: u64) -> bool {
        let (Role::Rival(claims), false) = (&mut self.role, self.hosted_shards.contains_key(&shard)) else {
            return false;
        };
        claims.insert(shard, (self.time.now().mono_us + delay_us, after));
        self.due_us = 0;
        true
    }

    /// Whether the process holds or seeks the shard in `epoch` or later.
    pub fn wants(&self, shard: ShardId, epoch: ShardEpoch) -> bool {
        self.hosted_shards.get(&shard).is_some_and(|hosted| hosted.epoch() >= epoch)
            || matches!(&self.role, Role::Rival(claims) if claims.contains_key(&shard))
    }

    pub fn release(&mut self, shard: ShardId) {
        if let Some(hosted) = self.hosted_shards.get_mut(&shard) {
            hosted.release(self.time.now(), &mut self.router);
            self.due_us = 0;
        }
    }

    pub fn next_due_us(&self, around: &Surroundings) -> u64 {
        around.links.next_arrival_us(self.seat.node).unwrap_or(u64::MAX).min(self.due_us).max(self.paused_until_us)
    }

    /// Runs all work that is due.
    pub fn pump(&mut self, around: &mut Surroundings) -> Result<(), Exit> {
        let now = self.time.now();
        self.was_ready = self.is_ready();
        self.follow_format(around);
        self.pump_addition(now, around);
        self.route(around);
        while let Some((peer, packet)) = around.links.arrived(self.seat.node) {
            self.receive(now, around, peer, packet);
            self.route(around);
        }
        for turn in 0.. {
            assert!(turn < TURNS_MAX, "livelock: a node keeps working at one instant");
            if self.router.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
                self.router.handle_timeout(now);
            }
            if !(self.pump_role(now, around)? | self.pump_hosted_shards(now, around)) {
                break;
            }
        }
        if let Some(table) = self.tell(|members, _| members.table()).filter(|table| *table != **self.catalog.nodes()) {
            self.router.set_stranded(now, table.is_stranded());
            self.route(around);
            self.catalog = self.catalog.with_nodes(Arc::new(table));
        }
        if self.format.allows(Format::V4) && around.options.zone_cache_bytes > 0 {
            self.router.keep_distant_reads(self.catalog.nodes(), around.options.zone_cache_bytes);
            self.route(around);
        }
        let own = [self.time.earliest([self.role.poll_timeout(), self.router.poll_timeout()]), self.port.next_due_us()];
        let hosted_shards = self.hosted_shards.values().map(|hosted| hosted.next_due_us(&self.time));
        let addition = self.addition.as_ref().and_then(|addition| addition.next_due_us(self));
        self.due_us = hosted_shards.chain([addition]).chain(own).flatten().min().unwrap_or(u64::MAX);
        assert!(self.due_us > around.clock.us(), "livelock: a machine asks for a timeout in the past");
        Ok(())
    }

    fn assume(&mut self, around: &mut Surroundings, role: Role) {
        // Rivals for a single shard need no links, and links would only warn a deposed owner.
        if matches!((&role, around.settings.shard_count), (Role::Member(_), _) | (Role::Rival(_), 2..)) {
            around.links.set_listener(self.seat.node, Listener::Open);
        }
        let role = match role {
            Role::Member(members) => Role::Member(Box::new(members.with_format(self.format.clone()))),
            other => other,
        };
        (self.role, self.port) = (role, around.bucket.port(self.seat.node));
    }

    fn receive(&mut self, now: Now, around: &mut Surroundings, peer: usize, packet: Packet) {
        let node = self.seat.node;
        let id = NodeId(peer as u32);
        match packet {
            Packet::Up(link) => {
                around.clock.record(72, [node as u64, link, 0], format_args!("node {node} has a link to node {peer}"));
                self.links.insert(peer, link);
                self.router.link_up(now, id);
            }
            Packet::Down => {
                around.clock.record(73, [node as u64, 0, 0], format_args!("node {node} loses its link to node {peer}"));
                self.links.remove(&peer);
                self.router.link_down(now, id);
            }
            Packet::Frame(frame) => match Message::decode(&frame) {
                Ok(message) => self.router.handle_message(now, id, message),
                Err(error) => around.fail(format!("a peer's message does not decode: {error}")),
            },
            Packet::Full(is_full) => self.router.set_link_full(now, id, is_full),
            Packet::Beat(beat) => drop(self.tell(|members, now_us| members.handle_message(now_us, id, beat))),
            Packet::Refused => drop(self.tell(|members, now_us| members.handle_refused(now_us, id))),
        }
    }

    fn pump_role(&mut self, now: Now, around: &mut Surroundings) -> Result<bool, Exit> {
        if let Some(machine) = self.role.machine() {
            self.port.pump(now.mono_us, machine);
        }
        let mut busy = self.follow_layout(around) | self.continue_stop();
        while let Some(action) = self.role.poll_action(now.mono_us) {
            busy |= !matches!(action, Action::Send { .. });
            match action {
                Action::Send { to, message } => around.links.send_beat(self.seat.node, to.0 as usize, message),
                Action::Take { shard, after } => {
                    let mut hosted = HostedShard::claim(around, self.seat.node, shard, after);
                    hosted.config.format = self.format.clone();
                    let earlier = self.hosted_shards.insert(shard, hosted);
                    if let Some(hosted) = self.hosted_shards.get_mut(&shard).filter(|_| self.layout.number > 0) {
                        hosted.config.shard_count = self.layout.shard_count();
                        hosted.mailbox.push_back(Mail::Layout(self.layout.clone()));
                    }
                    assert!(earlier.is_none(), "a node takes a shard that the node holds");
                }
                Action::Release(shard) => {
                    if let Some(hosted) = self.hosted_shards.get_mut(&shard) {
                        hosted.hand_over(now, &mut self.router);
                    }
                }
                Action::Abandon(shard) => self.close(now, around, shard, End::Lost),
                Action::Superseded => return Err(Exit::IdInUse),
            }
        }
        if let Some(next) = self.role.poll_next(now.mono_us, around, self.seat.node) {
            self.assume(around, next?);
            busy = true;
        }
        Ok(busy)
    }

    /// Returns whether the membership machine has read a newer layout.
    fn follow_layout(&mut self, around: &mut Surroundings) -> bool {
        let Role::Member(members) = &self.role else { return false };
        if members.layout().number <= self.layout.number {
            return false;
        }
        self.layout = members.layout().clone();
        around.grow(self.layout.shard_count());
        self.router.grow(self.layout.shard_count());
        self.hosted_shards.values_mut().for_each(|hosted| hosted.mailbox.push_back(Mail::Layout(self.layout.clone())));
        true
    }

    /// A drained process releases the shards that no peer could take, and then says goodbye.
    fn continue_stop(&mut self) -> bool {
        if !self.is_stopping || self.tell(|members, _| members.is_drained()) != Some(true) {
            return false;
        }
        self.hosted_shards.values_mut().for_each(|hosted| hosted.release(self.time.now(), &mut self.router));
        self.is_stopping = !self.hosted_shards.is_empty();
        self.hosted_shards.is_empty() && self.tell(Members::leave).is_some()
    }

    fn pump_hosted_shards(&mut self, now: Now, around: &mut Surroundings) -> bool {
        let mut busy = self.route(around);
        for shard in around.shards() {
            let Some(hosted) = self.hosted_shards.get_mut(&shard) else { continue };
            let outcome = hosted.pump(now, around, &mut self.router);
            let epoch = hosted.epoch();
            if std::mem::take(&mut hosted.has_opened) {
                self.tell(|members, now_us| members.handle_serving(now_us, shard, epoch));
            }
            busy |= outcome != Ok(false);
            if let Err(end) = outcome {
                self.close(now, around, shard, end);
            }
            busy |= self.route(around);
        }
        busy
    }

    fn close(&mut self, now: Now, around: &mut Surroundings, shard: ShardId, end: End) {
        let Some(hosted) = self.hosted_shards.remove(&shard) else { return };
        let node = self.seat.node;
        let epoch = hosted.epoch();
        let text = format_args!("node {node} ends epoch {epoch} of shard {shard}: {end:?}");
        around.clock.record(74, [shard.0.into(), epoch.0.into(), 0], text);
        if end == End::Lost && around.bucket.list(&names::claim(shard, ShardEpoch(epoch.0 + 1))).is_empty() {
            around
                .audit(shard, |_| Err(format!("shard {shard}: epoch {epoch} gave up although no later claim exists")));
        }
        let (closed, sighting) = match end {
            End::Released => (Closed::Released, "shard released"),
            End::Lost if hosted.shard().is_some() => (Closed::Lost, "living owner deposed"),
            End::Lost => (Closed::Lost, "claimant deposed"),
            End::Lapsed => (Closed::Lost, "lease lapsed"),
            End::Overtaken { epoch, node } => (Closed::Overtaken { epoch, node: NodeId(node) }, "claim came too late"),
            End::Damaged(why) | End::Refused(why) => {
                return around.fail(format!("an undamaged shard does not open: {why}"));
            }
        };
        around.sightings.saw(sighting);
        self.router.shard_closed(now, shard);
        self.role.handle_closed(now.mono_us, shard, closed);
    }

    /// Carries out the router's outputs. Returns whether a shard got mail.
    fn route(&mut self, around: &mut Surroundings) -> bool {
        let node = self.seat.node;
        let mut has_mail = false;
        while let Some(output) = self.router.poll_output() {
            match output {
                forward::Output::Shard(shard, input) => {
                    if let Some(hosted) = self.hosted_shards.get_mut(&shard) {
                        hosted.mailbox.push_back(Mail::Routed(input));
                        has_mail = true;
                    }
                }
                forward::Output::Session(connection, event) => around.outputs.push(addressed(connection, event)),
                forward::Output::Catalog(part) => self.catalog = self.catalog.merged(&part),
                forward::Output::Send(peer, _) | forward::Output::Disconnect(peer, _)
                    if !self.reaches(around, peer) => {}
                forward::Output::Send(peer, message) => {
                    around.check_version(&message);
                    around.links.send_frame(node, peer.0 as usize, message.encode())
                }
                forward::Output::Disconnect(peer, _) => around.links.sever(node, peer.0 as usize, false),
            }
        }
        has_mail
    }

    fn reaches(&self, around: &Surroundings, peer: NodeId) -> bool {
        let peer = peer.0 as usize;
        self.links.get(&peer).is_some_and(|link| around.links.is_current(self.seat.node, peer, *link))
    }

    /// Counts the rare paths that only the router's statistics reveal.
    pub fn track_stats(&self, around: &mut Surroundings) {
        let stats = self.router.stats();
        around.sightings.saw_if(stats.sent > 0, "command forwarded");
        around.sightings.saw_if(stats.returned > 0, "command passed to the next owner");
        around.sightings.saw_if(stats.in_doubt > 0, "command in doubt");
        around.sightings.saw_if(stats.saved_bytes > 0, "batch kept for a zone");
    }
}

impl Broker for Node {
    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn submit(&mut self, shard: ShardId, ctx: &Ctx, request_id: RequestId, command: Command) {
        self.router.submit(self.time.now(), shard, Arc::new(ctx.clone()), request_id, command);
        self.due_us = 0;
    }

    fn leave(&mut self, ctx: &Ctx) {
        self.router.leave(self.time.now(), ctx.connection);
        self.due_us = 0;
    }

    fn take_loss(&mut self, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)> {
        self.router.take_loss(self.time.now(), connection, shard)
    }

    fn request_checkpoint(&mut self) {
        self.hosted_shards.values_mut().for_each(|hosted| hosted.mailbox.push_back(Mail::Checkpoint));
        self.due_us = 0;
    }
}

fn addressed(connection: ConnectionId, event: Event) -> Output {
    match event {
        Event::Reply(request_id, reply) => Output::Reply { connection, request_id, reply },
        Event::Wake(watch) => Output::Wake { connection, watch },
        Event::Records(deliveries) => Output::Deliver { connection, deliveries },
        Event::Notice(notice) => Output::Notice { connection, notice },
        Event::Lost(shard) => Output::Lost { connection, shard },
    }
}
