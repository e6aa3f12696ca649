// SPDX-License-Identifier: Apache-2.0
//! Carries commands to the owner of their shard, answers back to their session, and catalogs to every node.
//!
//! Owns: which part handles an input, and the messages between shards.
//! Must not know: how links are made, or who should own a shard. Routers announce their shards to each other.
//!
//! ```text
//! session -> gateway -> Request -> link -> hosting -> shard
//! session <- gateway <- Answer  <- link <- hosting <- shard -> replicas -> Catalog -> every link
//! ```
//! A local shard is served the same way, through a link that is a queue inside the router.
//!
//! The driver keeps three rules:
//! 1. A link delivers its messages in order until the link breaks. No message moves from one link to the next link.
//! 2. Outputs are carried out in order.
//! 3. Connection ids are unique in the cluster: see [`first_connection`].
//!
//! Source: `docs/internals/forwarding.md`.

mod gateway;
mod hosting;
mod message;
mod replicas;
mod shared_reads;
#[cfg(test)]
mod tests;
mod windows;

pub use message::{Event, Message, Ownership, Request, VERSION, Version};

use gateway::Gateway;
use hosting::{Hosting, Phase};
use kernel::api::coordinator::Coordinator;
use kernel::api::live_state::ConnectionNodes;
use kernel::auth::Access;
use kernel::shard::ShardMessage;
use kernel::{Catalog, Command, Ctx, Effect, Reply};
use model::nodes::NodeTable;
use model::{ConnectionId, NodeId, Now, RequestId, ShardEpoch, ShardId};
use replicas::Replicas;
use shared_reads::SharedReads;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use windows::Windows;

/// A node without the meta shard's owner for this long is *blind*: its users and grants may be stale. The time covers
/// a take-over, and the hand-over of an isolated owner.
pub const BLIND_AFTER_MS: u64 = 20_000;
/// Replaces [`Config::wait_ms_max`] on a stranded node, whose clients should try another node.
const STRANDED_WAIT_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct Config {
    pub node: NodeId,
    pub shard_count: u32,
    /// Bounds the unanswered records at other nodes, where sessions pause. Separately bounds the commands that wait for
    /// an owner, where commands are refused.
    pub bytes_max: usize,
    /// A command waits this long for an owner, and is then refused.
    pub wait_ms_max: u64,
    /// A reply waits this long until every peer has applied the catalog that the reply reports, and then leaves.
    pub confirm_ms_max: u64,
}

impl Config {
    /// The wait covers two take-overs of five seconds.
    pub fn new(node: NodeId, shard_count: u32) -> Config {
        Config { node, shard_count, bytes_max: 64 << 20, wait_ms_max: 10_000, confirm_ms_max: 3_000 }
    }
}

/// An action for the driver.
#[derive(Debug)]
pub enum Output {
    /// Mail for a shard of this node.
    Shard(ShardId, Input),
    /// An event for a session of this node.
    Session(ConnectionId, Event),
    Send(NodeId, Message),
    /// Closes the link to a peer for this reason. The router already counts the link as down.
    Disconnect(NodeId, &'static str),
    /// A home shard's part of the sessions' catalog, for [`Catalog::merged`].
    Catalog(Catalog),
}

/// The arguments of `Shard::submit`, `Shard::handle_message` or `Shard::set_access`.
#[derive(Debug)]
pub enum Input {
    Command { ctx: Arc<Ctx>, request_id: RequestId, command: Command },
    Message { from: ShardId, message: ShardMessage },
    Access(Arc<Access>),
}

/// Counts since the start, and current levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardStats {
    /// Sent to another node.
    pub sent: u64,
    /// Started for another node.
    pub served: u64,
    /// Taken back from an owner that never carried them out.
    pub returned: u64,
    /// Answered as in doubt, because the owner or its link was lost.
    pub in_doubt: u64,
    /// Refused without any effect.
    pub refused: u64,
    /// Answered before every peer had applied the new catalog.
    pub unconfirmed: u64,
    /// Memory of the commands that wait for an owner.
    pub waiting_bytes: usize,
    /// Unanswered records at other nodes.
    pub in_flight_bytes: usize,
    /// Records that reads have fetched from other zones.
    pub crossed_bytes: u64,
    /// Records that reads would have fetched from other zones, but found among the kept batches.
    pub saved_bytes: u64,
    /// The present size of the kept batches.
    pub kept_bytes: usize,
}

/// Returns the id from which a process counts its connections.
///
/// The node's id separates live nodes, and 40 random bits separate the lives of one node. Ids stay below 2^53, so JSON
/// readers keep them exact.
pub fn first_connection(node: NodeId, random: u64) -> ConnectionId {
    ConnectionId((u64::from(node.0 % 4096) << 41) + (random >> 24) + 1)
}

/// True if [`first_connection`] starts the node's connections in the range of `connection`.
pub fn may_hold(node: NodeId, connection: ConnectionId) -> bool {
    first_connection(node, 0).0 >> 41 == connection.0 >> 41
}

/// Returns the epochs for `Shard::hello`. The router reports the other shards' epochs once those shards are reachable.
pub fn first_epochs(shard_count: u32, shard: ShardId, epoch: ShardEpoch) -> Arc<[ShardEpoch]> {
    (0..shard_count).map(|number| if number == shard.0 { epoch } else { ShardEpoch(0) }).collect()
}

/// One node's end of all forwarding.
pub struct Router {
    port: Port,
    gateway: Gateway,
    hosting: Hosting,
    replicas: Replicas,
    /// Each local home with the shards that have been sent its `Reconcile`, and cannot have missed a `Place` since.
    reconciled: BTreeSet<(ShardId, ShardId)>,
}

/// The state that all parts borrow.
struct Port {
    config: Config,
    /// The nodes whose link is up.
    peers: BTreeSet<NodeId>,
    /// The version of the meta catalog that last changed this node's access tables.
    access_version: Version,
    outputs: VecDeque<Output>,
    /// The link from this node to itself, which is empty between calls.
    looped: VecDeque<Message>,
    windows: Windows,
    shared_reads: SharedReads,
    stats: ForwardStats,
}

impl Port {
    fn send(&mut self, to: NodeId, message: Message) {
        if to == self.config.node {
            self.looped.push_back(message);
        } else {
            let message = self.shared_reads.shorten(to, message);
            self.windows.track_sent(to, &message);
            self.outputs.push_back(Output::Send(to, message));
        }
    }

    /// Sends a message to this node and to every peer.
    fn announce(&mut self, message_for: impl Fn(NodeId) -> Message) {
        self.looped.push_back(message_for(self.config.node));
        self.outputs.extend(self.peers.iter().map(|peer| Output::Send(*peer, message_for(*peer))));
    }

    fn offer_to_keep(&mut self, peer: NodeId) {
        self.outputs.extend(self.shared_reads.offer(peer).map(|message| Output::Send(peer, message)));
    }

    fn mail(&mut self, shard: ShardId, input: Input) {
        self.outputs.push_back(Output::Shard(shard, input));
    }
}

// The side of the sessions.
impl Router {
    /// The coordinators tell how to rebuild the heads' filters and rights, and which requests fence. The router never
    /// runs a coordinator.
    pub fn new(config: Config, coordinators: &[Box<dyn Coordinator>]) -> Router {
        let originals = coordinators.iter().filter_map(|coordinator| coordinator.properties().original_of).collect();
        let filters = coordinators.iter().filter_map(|coordinator| coordinator.properties().filter_of).collect();
        let fences = coordinators
            .iter()
            .filter_map(|coordinator| Some((coordinator.which(), coordinator.properties().fences?)))
            .collect();
        Router {
            port: Port {
                config,
                peers: BTreeSet::new(),
                access_version: Version::default(),
                outputs: VecDeque::new(),
                looped: VecDeque::new(),
                windows: Windows::default(),
                shared_reads: SharedReads::default(),
                stats: ForwardStats::default(),
            },
            gateway: Gateway::new(config.shard_count, fences),
            hosting: Hosting::new(filters),
            replicas: Replicas::new(config.shard_count, originals),
            reconciled: BTreeSet::new(),
        }
    }

    /// Adds routes for new shards. A smaller count changes nothing.
    pub fn grow(&mut self, shard_count: u32) {
        let shard_count = shard_count.min(crate::layout::SHARDS_MAX);
        self.gateway.grow(shard_count);
        self.replicas.grow(shard_count);
    }

    /// Takes a command for any shard. The reply arrives once: as an [`Event::Reply`], or from [`Router::take_loss`].
    pub fn submit(&mut self, now: Now, shard: ShardId, ctx: Arc<Ctx>, request_id: RequestId, command: Command) {
        self.gateway.submit(now, &mut self.port, shard, ctx, request_id, command);
        self.settle(now);
    }

    /// A session has ended. Each shard that the session used gets `Command::Gone`, after the session's other commands.
    /// A command that waits for an owner is dropped if it would fence the session's successor.
    pub fn leave(&mut self, now: Now, connection: ConnectionId) {
        self.gateway.leave(now, &mut self.port, connection);
        self.settle(now);
    }

    /// Returns the error replies that belong to an [`Event::Lost`], and lets the session use the shard again.
    ///
    /// The driver first submits the commands that the session has ready. Those commands must fail too, or they would
    /// overtake the failed commands.
    pub fn take_loss(&mut self, _now: Now, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)> {
        self.gateway.take_loss(connection, shard)
    }

    /// True if the session is part of a backlog, and should read nothing before its next reply.
    pub fn must_pause(&self, connection: ConnectionId) -> bool {
        self.gateway.must_pause(&self.port, connection)
    }

    /// False if no session must pause, so that a driver need not ask for each session.
    pub fn has_backlog(&self) -> bool {
        self.gateway.has_backlog(&self.port)
    }

    /// True while all sessions should read no further requests.
    pub fn is_congested(&self) -> bool {
        self.gateway.is_congested(&self.port)
    }

    /// True once the node knows users and namespaces.
    pub fn has_access(&self) -> bool {
        self.replicas.version(ShardId::META) > Version::default()
    }

    /// True once the node has the catalog of every home shard.
    pub fn is_ready(&self) -> bool {
        self.replicas.is_complete()
    }

    /// The time from which the node is blind, unless the meta shard's owner becomes reachable before.
    pub fn blind_from_us(&self) -> Option<u64> {
        self.gateway.ownerless_since_us(ShardId::META).map(|since_us| since_us + BLIND_AFTER_MS * 1000)
    }

    /// Takes [`model::nodes::NodeTable::is_stranded`], which shortens every wait for an owner.
    pub fn set_stranded(&mut self, now: Now, is_stranded: bool) {
        let cut_ms = if is_stranded { self.port.config.wait_ms_max.saturating_sub(STRANDED_WAIT_MS) } else { 0 };
        self.gateway.wait_cut_us = cut_ms * 1000;
        self.gateway.handle_timeout(now, &mut self.port);
    }

    pub fn stats(&self) -> ForwardStats {
        self.port.stats
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.port.outputs.pop_front()
    }

    /// The next deadline for [`Router::handle_timeout`], in monotonic microseconds.
    pub fn poll_timeout(&self) -> Option<u64> {
        self.gateway.poll_timeout().into_iter().chain(self.hosting.poll_timeout()).min()
    }

    pub fn handle_timeout(&mut self, now: Now) {
        self.gateway.handle_timeout(now, &mut self.port);
        self.hosting.release_held(now, &mut self.port);
        while let Some(node) = self.hosting.unattached_node(now) {
            match self.port.peers.contains(&node) {
                true => self.disconnect(now, node, "the peer did not attach its sessions after a shard's move"),
                false => self.hosting.link_down(&mut self.port, node),
            }
        }
        while let Some(peer) = self.hosting.overdue_peer(now) {
            self.disconnect(now, peer, "the peer's commands waited too long for room or for newer access tables");
        }
        self.settle(now);
    }
}

// The side of the local shards.
impl Router {
    /// A shard has opened here. The shard gets commands once its catalog and the access tables are known.
    pub fn shard_opened(&mut self, now: Now, shard: ShardId, epoch: ShardEpoch) {
        self.shard_closed(now, shard);
        self.hosting.open(Ownership { shard, epoch });
    }

    /// Takes the connections that a shard has inherited. Call this right after [`Router::shard_opened`].
    pub fn shard_inherited(&mut self, shard: ShardId, connections: ConnectionNodes) {
        self.hosting.inherit(shard, connections);
    }

    /// Asks all nodes to keep their further commands. Returns false if the shard does not serve, or has no peer.
    pub fn shard_moving(&mut self, now: Now, shard: ShardId) -> bool {
        let has_begun = self.hosting.begin_move(&mut self.port, shard);
        self.settle(now);
        has_begun
    }

    /// True once the shard has got the last command of every node, after [`Router::shard_moving`].
    pub fn is_paused(&self, shard: ShardId) -> bool {
        self.hosting.is_paused(shard)
    }

    /// The connections that have had no `Gone`. Ask together with [`Router::shard_releasing`].
    pub fn connections(&self, shard: ShardId) -> ConnectionNodes {
        self.hosting.connections(shard)
    }

    /// Like [`Router::shard_closed`], for a shard that has left its live state. The sessions stay attached.
    pub fn shard_moved(&mut self, now: Now, shard: ShardId) {
        self.hosting.close(&mut self.port, shard, true);
        self.settle(now);
    }

    /// A hand-over begins. The shard gets no further command, but must still run the commands that it has got.
    pub fn shard_releasing(&mut self, now: Now, shard: ShardId) {
        self.hosting.seal(&mut self.port, shard);
        self.settle(now);
    }

    /// A shard was released or lost. The router answers the shard's open commands and ignores its further effects.
    pub fn shard_closed(&mut self, now: Now, shard: ShardId) {
        self.hosting.close(&mut self.port, shard, false);
        self.settle(now);
    }

    /// Routes an effect for a connection, a peer shard or the catalog. Returns every other effect to the driver.
    pub fn handle_effect(&mut self, now: Now, shard: ShardId, effect: Effect) -> Option<Effect> {
        match effect {
            Effect::Reply { connection, request_id, reply } => {
                self.answer(now, shard, connection, Event::Reply(request_id, reply))
            }
            Effect::Wake { connection, watch } => self.answer(now, shard, connection, Event::Wake(watch)),
            Effect::Deliver { connection, deliveries } => {
                self.answer(now, shard, connection, Event::Records(deliveries))
            }
            Effect::Notice { connection, notice } => self.answer(now, shard, connection, Event::Notice(notice)),
            Effect::Catalog(part) => self.publish(now, shard, part),
            Effect::Send { shard: to, message } => self.send_to_shard(shard, to, message),
            Effect::Fatal(_) => {
                self.shard_closed(now, shard);
                return Some(effect);
            }
            Effect::Wal(_) | Effect::Blob(..) | Effect::Blocks(..) | Effect::Work(_) | Effect::Validate(_) => {
                return Some(effect);
            }
        }
        self.settle(now);
        None
    }

    fn answer(&mut self, now: Now, shard: ShardId, connection: ConnectionId, event: Event) {
        self.hosting.answer(now, &mut self.port, shard, self.replicas.version(shard), connection, event);
    }

    fn publish(&mut self, now: Now, shard: ShardId, part: Catalog) {
        let Some((ownership, _)) = self.hosting.get(shard) else { return };
        let access_version = self.port.access_version;
        self.replicas.publish(&mut self.port, ownership, part);
        self.catalog_changed(now, access_version);
    }

    /// Passes new access tables on, and starts the shards and commands that waited for a catalog.
    fn catalog_changed(&mut self, now: Now, access_version_before: Version) {
        if !self.has_access() {
            return;
        }
        for (ownership, phase) in self.hosting.all() {
            match phase {
                Phase::Opening if self.replicas.version(ownership.shard).epoch == ownership.epoch => {
                    self.mail_access(ownership.shard);
                    self.hosting.serve(now, &mut self.port, ownership.shard);
                    self.gateway.reachable().into_iter().for_each(|peer| self.resync(ownership.shard, peer));
                }
                Phase::Serving if self.port.access_version != access_version_before => {
                    self.mail_access(ownership.shard)
                }
                Phase::Opening | Phase::Serving | Phase::Sealed => {}
            }
        }
        self.hosting.start_waiting(&mut self.port, &self.replicas);
    }

    fn mail_access(&mut self, shard: ShardId) {
        let access = self.replicas.access();
        let epoch = self.replicas.version(ShardId::META).epoch;
        if shard != ShardId::META {
            let message = ShardMessage::HomeShards { epoch, home_shards: access.home_shards().clone() };
            self.port.mail(shard, Input::Message { from: ShardId::META, message });
        }
        self.port.mail(shard, Input::Access(access.clone()));
    }

    /// Makes a local shard repeat everything that a peer shard may have missed.
    fn resync(&mut self, shard: ShardId, peer: Ownership) {
        if shard == peer.shard {
            return;
        }
        self.reconciled.remove(&(shard, peer.shard));
        self.port.mail(shard, Input::Message { from: peer.shard, message: ShardMessage::Resync { epoch: peer.epoch } });
    }

    /// Drops a message for an unreachable shard, because a resync follows once that shard is reachable.
    fn send_to_shard(&mut self, from: ShardId, to: ShardId, message: ShardMessage) {
        let Some((from, Phase::Serving | Phase::Sealed)) = self.hosting.get(from) else { return };
        let Some((node, to)) = self.gateway.owner(to) else { return };
        match message {
            // The receiving router derives both from its own tables.
            ShardMessage::HomeShards { .. } | ShardMessage::Epoch { .. } => return,
            // After a `Place`, the receiver takes each missing partition with a lower id for deleted.
            ShardMessage::Place { .. } if !self.reconciled.contains(&(from.shard, to.shard)) => return,
            ShardMessage::Reconcile { .. } => drop(self.reconciled.insert((from.shard, to.shard))),
            _ => {}
        }
        self.port.send(node, Message::Shard { from, to, message });
    }
}

// The side of the links.
impl Router {
    /// A new link replaces any earlier link to the peer.
    pub fn link_up(&mut self, now: Now, peer: NodeId) {
        self.link_down(now, peer);
        self.port.peers.insert(peer);
        self.port.offer_to_keep(peer);
        for (ownership, _) in self.hosting.all() {
            self.replicas.send_snapshot(&mut self.port, peer, ownership);
            if let Some(greeting) = self.hosting.greeting(ownership.shard, peer) {
                self.port.send(peer, greeting);
            }
        }
    }

    pub fn link_down(&mut self, now: Now, peer: NodeId) {
        if self.port.peers.remove(&peer) {
            self.port.windows.link_down(peer);
            self.port.shared_reads.link_down(peer, &mut self.port.stats);
            self.gateway.link_down(now, &mut self.port, peer);
            self.hosting.link_down(&mut self.port, peer);
            self.hosting.release_held(now, &mut self.port);
            self.settle(now);
        }
    }

    /// While a link is full, the peer's commands wait. Reads and credit then add nothing to the link's backlog.
    pub fn set_link_full(&mut self, now: Now, peer: NodeId, is_full: bool) {
        if self.port.peers.contains(&peer) {
            self.hosting.pause(peer, is_full);
            self.hosting.start_waiting(&mut self.port, &self.replicas);
            self.settle(now);
        }
    }

    pub fn handle_message(&mut self, now: Now, peer: NodeId, message: Message) {
        if self.port.peers.contains(&peer) {
            self.port.windows.track_received(peer, &message);
            match self.port.shared_reads.restore(peer, message, &mut self.port.stats) {
                Ok(message) => self.dispatch(now, peer, message),
                Err(_) => self.disconnect(now, peer, "the peer named a batch that this node does not keep"),
            }
            self.settle(now);
        }
    }

    /// Keeps up to `bytes_max` of the batches that sessions read from other zones, so that each batch crosses once.
    ///
    /// The driver passes 0 until the format gate allows format 4.
    pub fn keep_distant_reads(&mut self, table: &NodeTable, bytes_max: u64) {
        if self.port.shared_reads.divide(table, bytes_max) {
            self.port.peers.clone().into_iter().for_each(|peer| self.port.offer_to_keep(peer));
        }
    }

    /// The bytes of answers that the local shards may still send to any peer, if all peers share `bytes_max`.
    pub fn window_bytes(&self, bytes_max: u64) -> u64 {
        let each_bytes = bytes_max.checked_div(self.port.peers.len() as u64).unwrap_or(u64::MAX);
        each_bytes.saturating_sub(self.port.windows.fullest_bytes())
    }

    /// True if a peer waits for [`Router::return_capacity`].
    pub fn owes_capacity(&self) -> bool {
        self.port.windows.owes_capacity()
    }

    /// Opens the peers' windows again. The driver calls this while the node has spare fetch memory.
    pub fn return_capacity(&mut self) {
        let Port { outputs, windows, .. } = &mut self.port;
        outputs.extend(windows.take_pending().map(|(peer, message)| Output::Send(peer, message)));
    }

    fn disconnect(&mut self, now: Now, peer: NodeId, why: &'static str) {
        self.port.outputs.push_back(Output::Disconnect(peer, why));
        self.link_down(now, peer);
    }

    /// Handles the messages that this node has sent to itself.
    fn settle(&mut self, now: Now) {
        while let Some(message) = self.port.looped.pop_front() {
            self.dispatch(now, self.port.config.node, message);
        }
    }

    fn dispatch(&mut self, now: Now, node: NodeId, message: Message) {
        // A peer may open a new shard before this node has read the layout, and announces the shard only once.
        if let Message::Serving(Ownership { shard, .. }) | Message::Catalog { shard, .. } = &message {
            self.grow(shard.0.saturating_add(1));
        }
        let port = &mut self.port;
        match message {
            Message::Serving(ownership) => {
                if self.gateway.serving(now, port, node, ownership) {
                    self.resync_all(ownership);
                }
            }
            Message::Resumed(ownership) => {
                if self.gateway.resumed(now, port, node, ownership) {
                    self.resync_all(ownership);
                }
            }
            Message::Moving(ownership) => self.gateway.pause(now, port, node, ownership),
            Message::Paused(ownership) => self.hosting.paused(node, ownership),
            Message::Moved(ownership) => self.gateway.moved(now, port, ownership),
            Message::Attach { ownership, connections } => self.hosting.attach(port, node, ownership, &connections),
            Message::Sealed { ownership, started } => self.gateway.sealed(now, port, ownership, started),
            Message::Closed(ownership) => self.gateway.closed(now, port, ownership),
            Message::Request(request) => {
                if self.hosting.request(now, port, &self.replicas, node, request).is_err() {
                    self.disconnect(now, node, "too many commands of peers wait on this node");
                }
            }
            Message::Answer { ownership, connection, event } => self.gateway.answer(port, ownership, connection, event),
            Message::Shard { from, to, message } => self.receive_for_shard(node, from, to, message),
            Message::Catalog { shard, version, update } => {
                let access_version = port.access_version;
                self.replicas.receive(port, shard, version, &update);
                self.catalog_changed(now, access_version);
                self.port.send(node, Message::Applied { shard, version });
            }
            Message::Applied { shard, version } => {
                self.hosting.applied(node, shard, version);
                self.hosting.release_held(now, port);
            }
            // `handle_message` has told the windows and the shared reads.
            Message::Capacity { .. } | Message::Keeping { .. } | Message::SharedRead(_) => {}
        }
    }

    fn resync_all(&mut self, ownership: Ownership) {
        let serving = self.hosting.all().into_iter().filter(|(_, phase)| *phase == Phase::Serving);
        serving.for_each(|(local, _)| self.resync(local.shard, ownership));
    }

    fn receive_for_shard(&mut self, node: NodeId, from: Ownership, to: Ownership, message: ShardMessage) {
        let is_wanted = match self.hosting.get(to.shard).filter(|(ownership, _)| *ownership == to) {
            Some((_, Phase::Serving)) => true,
            // A releasing shard takes no new work, but an open command may wait for this confirmation.
            Some((_, Phase::Sealed)) => matches!(message, ShardMessage::Placed { .. } | ShardMessage::Confirm { .. }),
            Some((_, Phase::Opening)) | None => false,
        };
        if is_wanted && self.gateway.owner(from.shard) == Some((node, from)) {
            self.port.mail(to.shard, Input::Message { from: from.shard, message });
        }
    }
}
