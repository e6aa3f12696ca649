// SPDX-License-Identifier: Apache-2.0
//! The session's side of forwarding: sends commands to the owner, and decides their outcome when the owner is lost.
//!
//! Owns: the route to each shard, and every command until its reply. Must not know: how an owner starts a command.
//!
//! Invariants, for one connection and one shard:
//! 1. Commands start in the order of their submission, and a command with an effect starts at most once.
//! 2. Once a command is refused or in doubt, no later command starts until the session has taken the error replies.
//! 3. The gateway answers `NotOwner` only to a command that has had no effect and never will.

mod moving;

use super::message::held_bytes;
use super::{Event, Message, Output, Ownership, Port, Request};
use kernel::api::coordinator::Fences;
use kernel::api::transaction;
use kernel::auth::{Caller, Principal};
use kernel::limits::backpressure::batch_bytes;
use kernel::limits::overload;
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, NodeId, Now, RequestId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) struct Gateway {
    /// One lane for each shard, by number.
    lanes: Vec<ShardLane>,
    /// Every wait for an owner ends this much before its deadline.
    pub(super) wait_cut_us: u64,
    /// Recognizes the requests that fence, by the number of their coordinator.
    fences: BTreeMap<u8, Fences>,
}

/// The traffic from this node to one shard.
#[derive(Default)]
struct ShardLane {
    shard: ShardId,
    /// The highest epoch that an owner has announced.
    epoch: ShardEpoch,
    /// The owner in that epoch, while the owner is reachable.
    owner: Option<NodeId>,
    /// The time at which the last reachable owner was lost.
    lost_us: u64,
    /// The owner still answers, but starts no further request.
    is_sealed: bool,
    /// The owner has asked for a pause before a planned move.
    is_paused: bool,
    /// The streams outlast their owner until this time, for an owner with the live state.
    kept_until_us: Option<u64>,
    /// The next owner, whose announcement has overtaken the last answers of this owner.
    heir: Option<moving::Heir>,
    /// The requests up to this number went to earlier owners.
    number_before: u64,
    number_last: u64,
    /// Unanswered records at an owner on another node.
    in_flight_bytes: usize,
    streams: BTreeMap<ConnectionId, Stream>,
    /// The end of the wait of each stream with waiting commands.
    deadlines: BTreeSet<(u64, ConnectionId)>,
    /// The error replies that sessions have not taken yet. Further commands of these connections fail too.
    failed: BTreeMap<ConnectionId, Vec<(RequestId, Reply)>>,
}

/// The commands of one connection for one shard.
#[derive(Default)]
struct Stream {
    /// The unanswered requests, by ascending number.
    sent: VecDeque<(u64, Submitted)>,
    waiting: VecDeque<Submitted>,
    until_us: Option<u64>,
    /// The time that a read has waited for owners, since an owner last sent this connection an event.
    waited_us: u64,
    /// The number of the first request, if the owner may know the connection.
    first_number: Option<u64>,
    /// The number of the last request that has no reply, unless that request is known to have started.
    unanswered_number: Option<u64>,
    /// The owner gave up a command during its hand-over.
    has_gap: bool,
}

struct Submitted {
    ctx: Arc<Ctx>,
    request_id: RequestId,
    command: Command,
    /// The session has ended.
    is_last: bool,
}

impl Gateway {
    pub(super) fn new(shard_count: u32, fences: BTreeMap<u8, Fences>) -> Gateway {
        let lanes =
            (0..shard_count).map(|number| ShardLane { shard: ShardId(number), ..ShardLane::default() }).collect();
        Gateway { lanes, wait_cut_us: 0, fences }
    }

    pub(super) fn grow(&mut self, shard_count: u32) {
        let added = self.lanes.len() as u32..shard_count;
        self.lanes.extend(added.map(|number| ShardLane { shard: ShardId(number), ..ShardLane::default() }));
    }

    /// `None` while the shard has a reachable owner, and 0 before its first owner.
    pub(super) fn ownerless_since_us(&self, shard: ShardId) -> Option<u64> {
        self.lanes.get(shard.0 as usize).filter(|lane| lane.owner.is_none()).map(|lane| lane.lost_us)
    }

    pub(super) fn owner(&self, shard: ShardId) -> Option<(NodeId, Ownership)> {
        let lane = self.lanes.get(shard.0 as usize)?;
        lane.latest_owner()
    }

    pub(super) fn reachable(&self) -> Vec<Ownership> {
        self.lanes.iter().filter_map(ShardLane::latest_owner).map(|(_, ownership)| ownership).collect()
    }

    pub(super) fn is_congested(&self, port: &Port) -> bool {
        self.has_peer_above(port, peer_bytes_max(port)) || self.is_move_crowded(port)
    }

    pub(super) fn has_backlog(&self, port: &Port) -> bool {
        self.has_peer_above(port, peer_bytes_max(port) / 2)
    }

    fn has_peer_above(&self, port: &Port, bytes: usize) -> bool {
        port.stats.in_flight_bytes > bytes && port.peers.iter().any(|peer| self.bytes_at(*peer) > bytes)
    }

    /// The senders of a backlog pause at half of the peer's share, which leaves room for the other sessions.
    pub(super) fn must_pause(&self, port: &Port, connection: ConnectionId) -> bool {
        let bytes_max = peer_bytes_max(port);
        let has_records = |lane: &ShardLane| lane.has_records_in_flight(port, connection);
        port.peers.iter().any(|peer| self.bytes_at(*peer) > bytes_max / 2 && self.lanes_to(*peer).any(has_records))
    }

    fn lanes_to(&self, peer: NodeId) -> impl Iterator<Item = &ShardLane> {
        self.lanes.iter().filter(move |lane| lane.owner == Some(peer))
    }

    fn bytes_at(&self, peer: NodeId) -> usize {
        self.lanes_to(peer).map(|lane| lane.in_flight_bytes).sum()
    }

    pub(super) fn submit(
        &mut self,
        now: Now,
        port: &mut Port,
        shard: ShardId,
        ctx: Arc<Ctx>,
        request_id: RequestId,
        command: Command,
    ) {
        if let Some(lane) = self.lanes.get_mut(shard.0 as usize) {
            lane.submit(now, port, Submitted { ctx, request_id, command, is_last: false });
        } else if let Some(reply) = Reply::not_owner(&command) {
            port.outputs.push_back(Output::Session(ctx.connection, Event::Reply(request_id, reply)));
        }
    }

    pub(super) fn leave(&mut self, now: Now, port: &mut Port, connection: ConnectionId) {
        for lane in &mut self.lanes {
            lane.failed.remove(&connection);
            if let Some(stream) = lane.streams.get_mut(&connection) {
                // The client may connect to another node before this node reaches an owner. A late request that fences
                // would then evict the client's new session, which is fatal for a static member or a transaction.
                stream.waiting.retain(|next| {
                    let is_dropped = is_fencing(&self.fences, &next.command);
                    port.stats.waiting_bytes -= if is_dropped { held_bytes(&next.command) } else { 0 };
                    port.stats.refused += u64::from(is_dropped);
                    !is_dropped
                });
                // The owner passes `Gone` on with the context of the connection's last command.
                // Unchecked: `Gone` needs no right.
                let ctx = Arc::new(Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection });
                lane.submit(
                    now,
                    port,
                    Submitted { ctx, request_id: RequestId(0), command: Command::Gone, is_last: true },
                );
            }
        }
    }

    pub(super) fn take_loss(&mut self, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)> {
        self.lanes.get_mut(shard.0 as usize).and_then(|lane| lane.failed.remove(&connection)).unwrap_or_default()
    }

    /// Routes a shard's commands to `node`. Returns false for an owner that has been replaced.
    pub(super) fn serving(&mut self, now: Now, port: &mut Port, node: NodeId, ownership: Ownership) -> bool {
        let lane = self.lanes.get_mut(ownership.shard.0 as usize);
        let Some(lane) = lane.filter(|lane| lane.latest_epoch() <= ownership.epoch) else { return false };
        lane.lose_owner(now, port);
        lane.begin(now, port, node, ownership);
        true
    }

    pub(super) fn sealed(&mut self, now: Now, port: &mut Port, ownership: Ownership, started: u64) {
        let Some(lane) = self.lane_for_news(now, port, ownership) else { return };
        lane.is_sealed = true;
        let started = started.max(lane.number_before);
        for connection in lane.connections() {
            lane.take_back(now, port, connection, |number, _| number > started);
        }
        for stream in lane.streams.values_mut() {
            stream.first_number.take_if(|number| *number > started);
            stream.unanswered_number.take_if(|number| *number <= started);
        }
    }

    pub(super) fn closed(&mut self, now: Now, port: &mut Port, ownership: Ownership) {
        if let Some(lane) = self.lane_for_news(now, port, ownership) {
            lane.give_up(now, port);
        }
    }

    pub(super) fn link_down(&mut self, now: Now, port: &mut Port, peer: NodeId) {
        self.lanes.iter_mut().for_each(|lane| lane.link_down(now, port, peer));
    }

    pub(super) fn answer(&mut self, port: &mut Port, ownership: Ownership, connection: ConnectionId, event: Event) {
        let event = self.lane_of(ownership).and_then(|lane| lane.accept(port, connection, event));
        port.outputs.extend(event.map(|event| Output::Session(connection, event)));
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let deadlines = self.lanes.iter().filter_map(|lane| lane.deadlines.first());
        let waits = deadlines.map(|(until_us, _)| until_us.saturating_sub(self.wait_cut_us));
        waits.chain(self.lanes.iter().filter_map(|lane| lane.move_deadline_us(self.wait_cut_us))).min()
    }

    pub(super) fn handle_timeout(&mut self, now: Now, port: &mut Port) {
        let due_us = now.mono_us + self.wait_cut_us;
        for lane in &mut self.lanes {
            if lane.move_deadline_us(self.wait_cut_us).is_some_and(|until_us| until_us <= now.mono_us) {
                lane.give_up(now, port);
            }
            while let Some(&(_, connection)) = lane.deadlines.first().filter(|(until_us, _)| *until_us <= due_us) {
                lane.fail(port, connection);
            }
        }
    }

    /// The lane that leads to this ownership. Messages from any other ownership are stale.
    fn lane_of(&mut self, ownership: Ownership) -> Option<&mut ShardLane> {
        self.lanes
            .get_mut(ownership.shard.0 as usize)
            .filter(|lane| lane.owner.is_some() && lane.epoch == ownership.epoch)
    }
}

impl ShardLane {
    fn ownership(&self) -> Ownership {
        Ownership { shard: self.shard, epoch: self.epoch }
    }

    fn connections(&self) -> Vec<ConnectionId> {
        self.streams.keys().copied().collect()
    }

    fn submit(&mut self, now: Now, port: &mut Port, submitted: Submitted) {
        let connection = submitted.ctx.connection;
        if let Some(replies) = self.failed.get_mut(&connection) {
            port.stats.refused += 1;
            return replies.extend(submitted.answered(Reply::not_owner));
        }
        if let Some(owner) = self.owner.filter(|_| !self.is_sealed && !self.is_paused) {
            return self.send(port, owner, submitted);
        }
        // A stalled store leaves its shards without owners in the end, and a publish that fails fast must still do so.
        // A planned move is over in a moment, and fails no request.
        let is_orphaned = self.owner.is_none() && self.kept_until_us.is_none();
        let wait_ms = overload::stated_wait_ms(&submitted.command).filter(|_| is_orphaned);
        let is_overdue = wait_ms.is_some_and(|ms| now.mono_us >= self.lost_us + u64::from(ms) * 1000);
        port.stats.waiting_bytes += held_bytes(&submitted.command);
        self.waiting_line(now, port, connection).push_back(submitted);
        if is_overdue || port.stats.waiting_bytes > port.config.bytes_max {
            self.fail(port, connection);
        }
    }

    /// Returns the connection's waiting commands. The oldest command sets the deadline for all.
    fn waiting_line(&mut self, now: Now, port: &Port, connection: ConnectionId) -> &mut VecDeque<Submitted> {
        let stream = self.streams.entry(connection).or_default();
        let until_us = *stream.until_us.get_or_insert(now.mono_us_after_ms(port.config.wait_ms_max));
        self.deadlines.insert((until_us, connection));
        &mut stream.waiting
    }

    fn send(&mut self, port: &mut Port, owner: NodeId, submitted: Submitted) {
        self.number_last += 1;
        let number = self.number_last;
        let ctx = &submitted.ctx;
        let is_local = owner == port.config.node;
        let request = Request {
            ownership: self.ownership(),
            number,
            connection: ctx.connection,
            namespace: ctx.namespace,
            caller: Caller::of(&ctx.principal),
            access: port.access_version,
            command: submitted.command.clone(),
            is_last: submitted.is_last,
            local_ctx: is_local.then(|| ctx.clone()),
        };
        port.send(owner, Message::Request(request));
        port.stats.sent += u64::from(!is_local);
        let bytes = self.flight_bytes(port, &submitted.command);
        self.in_flight_bytes += bytes;
        port.stats.in_flight_bytes += bytes;
        let stream = self.streams.entry(ctx.connection).or_default();
        stream.first_number.get_or_insert(number);
        match &submitted.command {
            _ if submitted.is_last => drop(self.remove(port, ctx.connection)),
            command if command.is_answered() => stream.sent.push_back((number, submitted)),
            _ => stream.unanswered_number = Some(number),
        }
    }

    /// Only records count. A poll may stay open for minutes, and must not keep the node's sessions from reading.
    fn flight_bytes(&self, port: &Port, command: &Command) -> usize {
        match command {
            _ if self.owner == Some(port.config.node) => 0,
            Command::PublishIf { publish, .. } => publish.batch.bytes().len(),
            _ => batch_bytes(command).unwrap_or(0),
        }
    }

    fn has_records_in_flight(&self, port: &Port, connection: ConnectionId) -> bool {
        let mut sent = self.streams.get(&connection).into_iter().flat_map(|stream| &stream.sent);
        sent.any(|(_, submitted)| self.flight_bytes(port, &submitted.command) > 0)
    }

    fn end_flight(&mut self, port: &mut Port, command: &Command) {
        let bytes = self.flight_bytes(port, command);
        self.in_flight_bytes -= bytes;
        port.stats.in_flight_bytes -= bytes;
    }

    /// Gives a reply the session's own request id. Returns `None` for an event that the session no longer expects.
    fn accept(&mut self, port: &mut Port, connection: ConnectionId, event: Event) -> Option<Event> {
        let stream = self.streams.get_mut(&connection)?;
        stream.waited_us = 0;
        let Event::Reply(RequestId(number), reply) = event else { return Some(event) };
        let at = stream.sent.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let (_, Submitted { request_id, command, .. }) = stream.sent.remove(at)?;
        if stream.sent.is_empty() {
            // Most connections are idle most of the time.
            stream.sent.shrink_to(1);
        }
        if self.is_sealed {
            let failures = [Reply::not_owner(&command), Reply::in_doubt(&command)];
            stream.has_gap |= failures.iter().flatten().any(|failure| *failure == reply);
        }
        self.end_flight(port, &command);
        Some(Event::Reply(request_id, reply))
    }

    /// Makes the connection's newest requests wait again, as long as `has_no_effect` accepts their number and command.
    fn take_back(
        &mut self,
        now: Now,
        port: &mut Port,
        connection: ConnectionId,
        has_no_effect: impl Fn(u64, &Command) -> bool,
    ) {
        while let Some(stream) = self.streams.get_mut(&connection)
            && let Some((_, submitted)) =
                stream.sent.pop_back_if(|(number, sent)| has_no_effect(*number, &sent.command))
        {
            self.end_flight(port, &submitted.command);
            port.stats.returned += 1;
            port.stats.waiting_bytes += held_bytes(&submitted.command);
            self.waiting_line(now, port, connection).push_front(submitted);
        }
    }

    /// Moves the connection's deadline forward by the time that it has waited for earlier owners.
    ///
    /// An unanswered read waits again whenever its owner is lost. With a whole new wait each time, the read would never
    /// be answered while the shard keeps losing owners.
    fn deduct_earlier_waits(&mut self, connection: ConnectionId) {
        if let Some(Stream { until_us: Some(until_us), waited_us, .. }) = self.streams.get_mut(&connection) {
            self.deadlines.remove(&(*until_us, connection));
            *until_us = until_us.saturating_sub(std::mem::take(waited_us));
            self.deadlines.insert((*until_us, connection));
        }
    }

    fn lose_owner(&mut self, now: Now, port: &mut Port) {
        for connection in self.connections() {
            self.take_back(now, port, connection, |_, command| only_reads(command));
            self.deduct_earlier_waits(connection);
            let Some(stream) = self.streams.get_mut(&connection).filter(|stream| stream.can_go_on()) else {
                self.fail(port, connection);
                continue;
            };
            if stream.first_number.take().is_some() {
                port.outputs.push_back(Output::Session(connection, Event::Lost(self.shard)));
            }
            if stream.waiting.is_empty() {
                self.streams.remove(&connection);
            }
        }
        (self.owner, self.is_sealed, self.lost_us) = (None, false, now.mono_us);
        (self.is_paused, self.kept_until_us, self.heir) = (false, None, None);
    }

    /// Fails all open commands of a connection.
    fn fail(&mut self, port: &mut Port, connection: ConnectionId) {
        let Stream { sent, waiting, .. } = self.remove(port, connection);
        port.stats.in_doubt += sent.len() as u64;
        port.stats.refused += waiting.len() as u64;
        if waiting.back().is_some_and(|last| last.is_last) {
            return;
        }
        let in_doubt = sent.iter().filter_map(|(_, submitted)| submitted.answered(Reply::in_doubt));
        let refused = waiting.iter().filter_map(|submitted| submitted.answered(Reply::not_owner));
        self.failed.insert(connection, in_doubt.chain(refused).collect());
        port.outputs.push_back(Output::Session(connection, Event::Lost(self.shard)));
    }

    /// Takes a connection's stream out of the lane and out of the bounds.
    fn remove(&mut self, port: &mut Port, connection: ConnectionId) -> Stream {
        let stream = self.streams.remove(&connection).unwrap_or_default();
        stream.sent.iter().for_each(|(_, submitted)| self.end_flight(port, &submitted.command));
        port.stats.waiting_bytes -= stream.waiting.iter().map(|next| held_bytes(&next.command)).sum::<usize>();
        if let Some(until_us) = stream.until_us {
            self.deadlines.remove(&(until_us, connection));
        }
        stream
    }
}

impl Stream {
    /// True if the next owner may get the waiting commands.
    fn can_go_on(&self) -> bool {
        let is_unbroken = self.sent.is_empty() && self.unanswered_number.is_none() && !self.has_gap;
        let needs_old_owner = |next: &Submitted| self.first_number.is_some() && !stands_alone(&next.command);
        is_unbroken && !self.waiting.iter().any(needs_old_owner)
    }
}

impl Submitted {
    fn answered(&self, reply_to: fn(&Command) -> Option<Reply>) -> Option<(RequestId, Reply)> {
        Some((self.request_id, reply_to(&self.command)?))
    }
}

/// Each peer gets an equal share of the bound. The bound therefore also holds for all that one owner receives.
fn peer_bytes_max(port: &Port) -> usize {
    port.config.bytes_max / port.peers.len().max(1)
}

/// True for a command that takes a name from its present holder.
fn is_fencing(fences: &BTreeMap<u8, Fences>, command: &Command) -> bool {
    match command {
        Command::Coordinator { which, input } => fences.get(which).is_some_and(|fences| fences(input)),
        Command::Transaction(request) => matches!(**request, transaction::Request::InitProducer { .. }),
        _ => false,
    }
}

fn only_reads(command: &Command) -> bool {
    use Command::{Describe, DescribeQueues, Find, Follow, Locate, Read};
    matches!(command, Read(_) | Locate(_) | Describe(_) | Find(_) | DescribeQueues(_) | Follow(_))
}

/// False for a command that may refer to consumers, deliveries or volatile queues, which end with their owner.
fn stands_alone(command: &Command) -> bool {
    use Command::{Atomic, Cancel, Consume, Credit, Handshake, PublishVia, Route, Settle, Take};
    !matches!(
        command,
        Route(_)
            | PublishVia { .. }
            | Atomic(_)
            | Consume(_)
            | Cancel { .. }
            | Credit(_)
            | Take { .. }
            | Settle(_)
            | Handshake(_)
    )
}
