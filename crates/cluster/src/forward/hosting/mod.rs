// SPDX-License-Identifier: Apache-2.0
//! The owner's side of forwarding: starts requests on local shards, and returns answers to the connection's node.
//!
//! Owns: the phase of each local shard, the node of each connection, and the replies that wait for the peers' catalogs.
//! Must not know: whether a command is repeated elsewhere.
//!
//! Invariants:
//! 1. One node's requests start in order, so one number tells that node which requests have started.
//! 2. A request runs under access tables that are at least as recent as the sender's tables.
//! 3. A shard gets `Gone` for every connection of a broken link, before any request of the next link.

mod moving;

use super::message::held_bytes;
use super::replicas::Replicas;
use super::{Event, Input, Message, Ownership, Port, Request, Version};
use kernel::api::lease::{FilterOf, LeaseError};
use kernel::auth::{ACCESS, Access, Caller};
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NodeId, Now, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

pub(super) struct Hosting {
    shards: BTreeMap<ShardId, Hosted>,
    inboxes: BTreeMap<NodeId, Inbox>,
    filters: Vec<FilterOf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The shard's first catalog or the access tables are missing.
    Opening,
    Serving,
    /// The shard finishes its commands before a hand-over.
    Sealed,
}

/// The waiting requests have reached their bound.
pub(super) struct Overflow;

struct Hosted {
    ownership: Ownership,
    phase: Phase,
    guests: BTreeMap<ConnectionId, Guest>,
    /// The number of the last request that started for each node.
    started: BTreeMap<NodeId, u64>,
    /// The version of this shard's catalog that each peer has applied.
    applied: BTreeMap<NodeId, Version>,
    /// The open commands that may change the catalog.
    changing: BTreeSet<(ConnectionId, RequestId)>,
    /// The replies to such commands, and the later events of the same connections.
    held: BTreeMap<ConnectionId, VecDeque<Held>>,
    /// The nodes that have not attached their inherited connections yet.
    awaited: BTreeMap<NodeId, moving::Awaited>,
    /// The nodes that may still send requests before a planned move.
    unpaused: BTreeSet<NodeId>,
}

/// A connection that has used the shard.
struct Guest {
    node: NodeId,
    /// The context of the last request, which is valid for the same caller under the same access tables.
    ctx: Arc<Ctx>,
    caller: Caller,
    access: Weak<Access>,
}

struct Held {
    needs: Version,
    until_us: u64,
    event: Event,
}

/// The requests of one peer that cannot start yet, with their deadlines.
#[derive(Default)]
struct Inbox {
    is_paused: bool,
    requests: VecDeque<(u64, Request)>,
    bytes: usize,
}

impl Hosting {
    pub(super) fn new(filters: Vec<FilterOf>) -> Hosting {
        Hosting { shards: BTreeMap::new(), inboxes: BTreeMap::new(), filters }
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<(Ownership, Phase)> {
        self.shards.get(&shard).map(|hosted| (hosted.ownership, hosted.phase))
    }

    pub(super) fn all(&self) -> Vec<(Ownership, Phase)> {
        self.shards.values().map(|hosted| (hosted.ownership, hosted.phase)).collect()
    }

    pub(super) fn open(&mut self, ownership: Ownership) {
        let hosted = Hosted {
            ownership,
            phase: Phase::Opening,
            guests: Default::default(),
            started: Default::default(),
            applied: Default::default(),
            changing: Default::default(),
            held: Default::default(),
            awaited: Default::default(),
            unpaused: Default::default(),
        };
        self.shards.insert(ownership.shard, hosted);
    }

    pub(super) fn serve(&mut self, now: Now, port: &mut Port, shard: ShardId) {
        let Some(hosted) = self.shards.get_mut(&shard) else { return };
        hosted.phase = Phase::Serving;
        hosted.begin_awaiting(now);
        port.announce(|node| hosted.greeting(node));
    }

    pub(super) fn seal(&mut self, port: &mut Port, shard: ShardId) {
        let Some(hosted) = self.shards.get_mut(&shard) else { return };
        if std::mem::replace(&mut hosted.phase, Phase::Sealed) == Phase::Serving {
            let started = |node| hosted.started.get(&node).copied().unwrap_or(0);
            port.announce(|node| Message::Sealed { ownership: hosted.ownership, started: started(node) });
        }
    }

    pub(super) fn close(&mut self, port: &mut Port, shard: ShardId, has_left_state: bool) {
        let Some(mut hosted) = self.shards.remove(&shard) else { return };
        hosted.release_held(u64::MAX, port);
        // An awaited node has missed its events.
        port.announce(|node| match has_left_state && !hosted.awaited.contains_key(&node) {
            true => Message::Moved(hosted.ownership),
            false => Message::Closed(hosted.ownership),
        });
    }

    /// Starts a request, or lines the request up behind the peer's waiting requests.
    pub(super) fn request(
        &mut self,
        now: Now,
        port: &mut Port,
        replicas: &Replicas,
        node: NodeId,
        request: Request,
    ) -> Result<(), Overflow> {
        let inbox = self.inboxes.entry(node).or_default();
        if !inbox.is_paused && inbox.requests.is_empty() && request.access <= replicas.version(ShardId::META) {
            self.start(port, replicas, node, request);
            return Ok(());
        }
        inbox.bytes += held_bytes(&request.command);
        inbox.requests.push_back((now.mono_us_after_ms(port.config.wait_ms_max), request));
        // The peers together pause at `bytes_max`, but their sessions still submit the requests that they have read.
        let bytes: usize = self.inboxes.values().map(|inbox| inbox.bytes).sum();
        if bytes > 2 * port.config.bytes_max { Err(Overflow) } else { Ok(()) }
    }

    pub(super) fn pause(&mut self, peer: NodeId, is_paused: bool) {
        self.inboxes.entry(peer).or_default().is_paused = is_paused;
    }

    /// Starts the requests whose wait is over.
    pub(super) fn start_waiting(&mut self, port: &mut Port, replicas: &Replicas) {
        let version = replicas.version(ShardId::META);
        let mut inboxes = std::mem::take(&mut self.inboxes);
        for (node, inbox) in inboxes.iter_mut().filter(|(_, inbox)| !inbox.is_paused) {
            while let Some((_, request)) = inbox.requests.pop_front_if(|(_, request)| request.access <= version) {
                inbox.bytes -= held_bytes(&request.command);
                self.start(port, replicas, *node, request);
            }
        }
        self.inboxes = inboxes;
    }

    /// A request for an ended ownership is dropped. The sender learns of the end from `Sealed` or `Closed`.
    fn start(&mut self, port: &mut Port, replicas: &Replicas, node: NodeId, mut request: Request) {
        let ownership = request.ownership;
        let connection = request.connection;
        let request_id = RequestId(request.number);
        let is_serving = |hosted: &&mut Hosted| (hosted.ownership, hosted.phase) == (ownership, Phase::Serving);
        let Some(hosted) = self.shards.get_mut(&ownership.shard).filter(is_serving) else { return };
        hosted.started.insert(node, request.number);
        port.stats.served += u64::from(node != port.config.node);
        if !compile_filter(&self.filters, &mut request.command) {
            let event = Event::Reply(request_id, Reply::Acquired(Err(LeaseError::Invalid)));
            return port.send(node, Message::Answer { ownership, connection, event });
        }
        match request.command {
            _ if request.is_last => return hosted.dismiss(port, connection),
            Command::DeclareTopic(_)
            | Command::AlterTopic(_)
            | Command::DeleteTopic { .. }
            | Command::Coordinator { which: ACCESS, .. } => drop(hosted.changing.insert((connection, request_id))),
            _ => {}
        }
        let ctx = hosted.admit(replicas, node, &request);
        port.mail(ownership.shard, Input::Command { ctx, request_id, command: request.command });
    }

    /// Sends a shard's event to the connection's node. `catalog` is the version that the shard published last.
    pub(super) fn answer(
        &mut self,
        now: Now,
        port: &mut Port,
        shard: ShardId,
        catalog: Version,
        connection: ConnectionId,
        event: Event,
    ) {
        let Some(hosted) = self.shards.get_mut(&shard) else { return };
        let is_change =
            matches!(event, Event::Reply(request_id, _) if hosted.changing.remove(&(connection, request_id)));
        let Some(guest) = hosted.guests.get(&connection) else { return };
        if let Some(awaited) = hosted.awaited.get_mut(&guest.node) {
            return awaited.events.push((connection, event));
        }
        let must_wait = is_change && !hosted.is_applied(port, catalog);
        if must_wait || hosted.held.contains_key(&connection) {
            let needs = if must_wait { catalog } else { Version::default() };
            let until_us = now.mono_us_after_ms(port.config.confirm_ms_max);
            hosted.held.entry(connection).or_default().push_back(Held { needs, until_us, event });
        } else {
            port.send(guest.node, Message::Answer { ownership: hosted.ownership, connection, event });
        }
    }

    pub(super) fn applied(&mut self, peer: NodeId, shard: ShardId, version: Version) {
        if let Some(hosted) = self.shards.get_mut(&shard) {
            hosted.applied.insert(peer, version);
        }
    }

    pub(super) fn release_held(&mut self, now: Now, port: &mut Port) {
        self.shards.values_mut().for_each(|hosted| hosted.release_held(now.mono_us, port));
    }

    pub(super) fn link_down(&mut self, port: &mut Port, peer: NodeId) {
        self.inboxes.remove(&peer);
        for hosted in self.shards.values_mut() {
            hosted.started.remove(&peer);
            hosted.applied.remove(&peer);
            // An opening shard takes no `Gone` yet, so its inherited connections stay awaited.
            if hosted.phase == Phase::Opening {
                continue;
            }
            hosted.awaited.remove(&peer);
            hosted.unpaused.remove(&peer);
            let guests = hosted.guests.iter().filter(|(_, guest)| guest.node == peer);
            let connections: Vec<ConnectionId> = guests.map(|(connection, _)| *connection).collect();
            connections.into_iter().for_each(|connection| hosted.dismiss(port, connection));
        }
    }

    /// A peer whose oldest request has waited beyond its deadline.
    pub(super) fn overdue_peer(&self, now: Now) -> Option<NodeId> {
        self.deadlines().find(|(_, until_us)| *until_us <= now.mono_us).map(|(peer, _)| peer)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let held = self.shards.values().flat_map(|hosted| hosted.held.values()).filter_map(VecDeque::front);
        held.map(|held| held.until_us)
            .chain(self.deadlines().chain(self.attach_deadlines()).map(|(_, until_us)| until_us))
            .min()
    }

    fn deadlines(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.inboxes.iter().filter_map(|(peer, inbox)| Some((*peer, inbox.requests.front()?.0)))
    }
}

impl Hosted {
    /// Registers the request's connection, and returns the context under which the command runs.
    fn admit(&mut self, replicas: &Replicas, node: NodeId, request: &Request) -> Arc<Ctx> {
        let Request { connection, namespace, ref caller, ref local_ctx, .. } = *request;
        let access = replicas.access();
        if let Some(guest) = self.guests.get(&connection)
            && guest.access.as_ptr() == Arc::as_ptr(access)
            && (guest.ctx.namespace, &guest.caller) == (namespace, caller)
        {
            return local_ctx.as_ref().unwrap_or(&guest.ctx).clone();
        }
        let look_up = || Arc::new(Ctx { principal: caller.principal(access, namespace), namespace, connection });
        let ctx = local_ctx.clone().unwrap_or_else(look_up);
        self.guests.insert(
            connection,
            Guest { node, ctx: ctx.clone(), caller: caller.clone(), access: Arc::downgrade(access) },
        );
        ctx
    }

    fn dismiss(&mut self, port: &mut Port, connection: ConnectionId) {
        self.held.remove(&connection);
        if let Some(Guest { ctx, .. }) = self.guests.remove(&connection)
            && self.phase == Phase::Serving
        {
            port.mail(self.ownership.shard, Input::Command { ctx, request_id: RequestId(0), command: Command::Gone });
        }
    }

    fn is_applied(&self, port: &Port, version: Version) -> bool {
        port.peers.iter().all(|peer| self.applied.get(peer).copied().unwrap_or_default() >= version)
    }

    fn release_held(&mut self, now_us: u64, port: &mut Port) {
        for (connection, mut line) in std::mem::take(&mut self.held) {
            let Some(guest) = self.guests.get(&connection) else { continue };
            while let Some(Held { needs, event, .. }) =
                line.pop_front_if(|held| held.until_us <= now_us || self.is_applied(port, held.needs))
            {
                port.stats.unconfirmed += u64::from(!self.is_applied(port, needs));
                port.send(guest.node, Message::Answer { ownership: self.ownership, connection, event });
            }
            if !line.is_empty() {
                self.held.insert(connection, line);
            }
        }
    }
}

/// Returns false if the command has a filter that no head can compile.
fn compile_filter(filters: &[FilterOf], command: &mut Command) -> bool {
    let Command::Acquire(acquire) = command else { return true };
    acquire.compile_filter(filters.iter().copied())
}
