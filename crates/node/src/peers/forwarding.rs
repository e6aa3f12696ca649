// SPDX-License-Identifier: Apache-2.0
//! Drives the node's [`Router`] from sessions, shards, links and a timer.
//!
//! Owns: the router's lock. Must not know: where a command goes, or what happens when an owner is lost.
//!
//! Outputs enter mailboxes and send queues under the lock, which keeps their order. Encoding, decoding,
//! wakeups and drains happen outside the lock. A shard calls in under its token, so no token is taken under the lock.

use super::link::{Link, LinkHandler};
use crate::budget;
use crate::net::fanout::Repeats;
use crate::net::loops::Sleeper;
use crate::net::mailbox::ConnectionMail;
use crate::net::round;
use crate::node::Node;
use crate::settings::Loaded;
use crate::shards::mailbox::Mail;
use bytes::Bytes;
use cluster::forward::{self, Config, Event, ForwardStats, Input, Message, Output, Router};
use contract::Submission;
use kernel::api::live_state::ConnectionNodes;
use kernel::{Effect, Reply};
use model::format::Format;
use model::nodes::NodeTable;
use model::{ConnectionId, NodeId, Now, RequestId, ShardEpoch, ShardId};
use ops::metrics::ForwardLevels;
use parking_lot::Mutex;
use secrets::random;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// A peer's commands wait while the link to that peer has more unsent bytes than this.
const LINK_BYTES_MAX: usize = 8 << 20;
/// A full link, and the memory for a peer's window, are checked again after this time.
const FULL_LINK_MS: u64 = 2;
/// A starting node waits this long for the other home shards' catalogs.
/// One damaged shard must not keep every node down.
const CATALOGS_WAIT: Duration = Duration::from_secs(5);

/// The reason for the log, for `/readyz` and for clients.
pub const BLIND: &str = "this node cannot reach the owner of shard 0, which holds the users, and so admits no logins";

pub struct Forwarding {
    node: Weak<Node>,
    state: Mutex<State>,
    zone_cache_bytes_max: u64,
    is_congested: AtomicBool,
    has_backlog: AtomicBool,
    window_bytes: AtomicU64,
    is_blind: AtomicBool,
    timeout_earlier: Notify,
    catalog_changed: Notify,
}

struct State {
    router: Router,
    wires: BTreeMap<NodeId, Arc<Wire>>,
    /// The time at which the timer task runs next.
    armed_us: Option<u64>,
}

/// A link with the messages that are not encoded yet.
struct Wire {
    link: Link,
    unsent: Mutex<Vec<Message>>,
    /// The connection of this lock moves messages to the link, which keeps their order.
    encoder: Mutex<()>,
    is_full: AtomicBool,
}

/// The thread on which the shards read their new mail.
#[derive(Clone, Copy)]
enum Drain {
    Here,
    /// For a caller that may hold a token or be unwinding.
    InTask,
    /// For a caller that goes on to [`round::flush`].
    InRound,
}

/// The work that waits for the end of the lock.
#[derive(Default)]
struct Deferred {
    sleepers: Vec<Sleeper>,
    repeats: Repeats,
    shards: Vec<ShardId>,
    wires: Vec<Arc<Wire>>,
    has_new_access: bool,
    /// The namespaces whose home has left this site.
    left: Vec<model::NamespaceId>,
}

impl Forwarding {
    /// Sends all further commands of the node through a router.
    ///
    /// # Panics
    /// If the node has a router already.
    pub fn start(node: &Arc<Node>, id: NodeId, loaded: &Loaded) -> Arc<Forwarding> {
        let mut config = Config::new(id, node.shards.len() as u32);
        let limits = budget::divide(&loaded.settings).limits;
        config.bytes_max = config.bytes_max.min(limits.request_bytes_max as usize);
        let router = Router::new(config, &loaded.heads.coordinators(&loaded.values));
        let forwarding = Arc::new(Forwarding {
            node: Arc::downgrade(node),
            state: Mutex::new(State { router, wires: BTreeMap::new(), armed_us: None }),
            zone_cache_bytes_max: budget::zone_cache_bytes_max(&limits),
            is_congested: AtomicBool::new(false),
            has_backlog: AtomicBool::new(false),
            window_bytes: AtomicU64::new(u64::MAX),
            is_blind: AtomicBool::new(false),
            timeout_earlier: Notify::new(),
            catalog_changed: Notify::new(),
        });
        node.mailboxes.count_from(forward::first_connection(id, random::seed()));
        assert!(node.forwarding.set(forwarding.clone()).is_ok(), "a node joins its cluster once");
        node.runtime.spawn(forwarding.clone().keep_time(node.clone()));
        forwarding
    }

    /// Waits until sessions can log in and resolve names.
    pub async fn ready(&self) {
        self.until(Router::has_access).await;
        if tokio::time::timeout(CATALOGS_WAIT, self.until(Router::is_ready)).await.is_err() {
            tracing::warn!("a shard has no reachable owner, so the topics of its vhosts are unknown for now");
        }
    }

    /// Routes commands, and runs the commands for local shards.
    pub fn submit(&self, node: &Arc<Node>, submissions: impl IntoIterator<Item = Submission>) {
        self.run(node, Drain::Here, |state, now| state.submit(node, now, submissions));
    }

    /// Like [`Forwarding::submit`], but the caller's [`round::flush`] runs the commands for local shards.
    pub fn post(&self, node: &Arc<Node>, submissions: Vec<Submission>) {
        self.run(node, Drain::InRound, |state, now| state.submit(node, now, submissions));
    }

    /// Routes a session's last commands, and ends its connection on every shard.
    pub fn leave(&self, node: &Arc<Node>, connection: ConnectionId, last: Vec<Submission>) {
        self.run(node, Drain::InTask, |state, now| {
            state.submit(node, now, last);
            state.router.leave(now, connection);
        });
    }

    /// Returns the error replies that belong to a [`ConnectionMail::Lost`]. See [`Router::take_loss`].
    pub fn take_loss(&self, node: &Node, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)> {
        self.state.lock().router.take_loss(node.clock.now(), connection, shard)
    }

    /// True while connections should read no further requests.
    pub fn is_congested(&self) -> bool {
        self.is_congested.load(Ordering::Relaxed)
    }

    /// True while the node cannot learn of changed rights. See [`forward::BLIND_AFTER_MS`].
    pub fn is_blind(&self) -> bool {
        self.is_blind.load(Ordering::Relaxed)
    }

    /// See [`Router::set_stranded`].
    pub fn set_stranded(&self, node: &Arc<Node>, is_stranded: bool) {
        self.run(node, Drain::InTask, |state, now| state.router.set_stranded(now, is_stranded));
    }

    /// See [`Router::keep_distant_reads`]. Call this regularly, because the format gate opens without an event.
    pub fn follow_zones(&self, node: &Arc<Node>, table: &NodeTable) {
        if node.catalog.load().format().allows(Format::V4) {
            self.run(node, Drain::InTask, |state, _| state.router.keep_distant_reads(table, self.zone_cache_bytes_max));
        }
    }

    /// See [`Router::grow`].
    pub fn grow(&self, shard_count: u32) {
        self.state.lock().router.grow(shard_count);
    }

    /// True while some senders must pause.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Relaxed)
    }

    /// See [`Router::must_pause`].
    pub fn must_pause(&self, connection: ConnectionId) -> bool {
        self.has_backlog.load(Ordering::Relaxed) && self.state.lock().router.must_pause(connection)
    }

    /// See [`Router::window_bytes`].
    pub fn window_bytes(&self) -> u64 {
        self.window_bytes.load(Ordering::Relaxed)
    }

    pub fn levels(&self) -> ForwardLevels {
        let stats = self.state.lock().router.stats();
        let ForwardStats { sent, served, returned, in_doubt, refused, unconfirmed, crossed_bytes, saved_bytes, .. } =
            stats;
        ForwardLevels {
            sent,
            served,
            returned,
            in_doubt,
            refused,
            unconfirmed,
            crossed_bytes,
            saved_bytes,
            waiting_bytes: stats.waiting_bytes as u64,
            in_flight_bytes: stats.in_flight_bytes as u64,
            kept_bytes: stats.kept_bytes as u64,
        }
    }

    /// The shard's mailbox takes mail from now on. Call this before the shard's first effect.
    pub fn opened(&self, node: &Arc<Node>, shard: ShardId, epoch: ShardEpoch, inherited: ConnectionNodes) {
        self.run(node, Drain::InTask, |state, now| {
            state.router.shard_opened(now, shard, epoch);
            state.router.shard_inherited(shard, inherited);
        });
    }

    /// See [`Router::shard_moving`].
    pub fn moving(&self, node: &Arc<Node>, shard: ShardId) -> bool {
        let mut has_begun = false;
        self.run(node, Drain::InTask, |state, now| has_begun = state.router.shard_moving(now, shard));
        has_begun
    }

    /// See [`Router::is_paused`].
    pub fn is_paused(&self, shard: ShardId) -> bool {
        self.state.lock().router.is_paused(shard)
    }

    /// See [`Router::shard_moved`].
    pub fn moved(&self, node: &Arc<Node>, shard: ShardId) {
        self.run(node, Drain::InTask, |state, now| state.router.shard_moved(now, shard));
    }

    /// On return, the shard's mailbox has got its last command. Returns the connections that the shard knows.
    pub fn releasing(&self, node: &Arc<Node>, shard: ShardId) -> ConnectionNodes {
        let mut connections = ConnectionNodes::new();
        self.run(node, Drain::InTask, |state, now| {
            connections = state.router.connections(shard);
            state.router.shard_releasing(now, shard);
        });
        connections
    }

    /// Answers the shard's open commands, and tells the shard's sessions of the loss.
    pub fn closed(&self, node: &Arc<Node>, shard: ShardId) {
        self.run(node, Drain::InTask, |state, now| state.router.shard_closed(now, shard));
    }

    /// Routes one turn's effects for connections, peer shards and the catalog.
    pub fn effects(&self, node: &Arc<Node>, shard: ShardId, effects: Vec<Effect>) {
        self.run(node, Drain::InTask, |state, now| {
            for effect in effects {
                let returned = state.router.handle_effect(now, shard, effect);
                assert!(returned.is_none(), "a mailbox carries out the effects on its storage by itself");
            }
        });
    }

    fn run(&self, node: &Arc<Node>, drain: Drain, input: impl FnOnce(&mut State, Now)) {
        let mut deferred = Deferred::default();
        let mut state = self.state.lock();
        let now = node.clock.now();
        input(&mut state, now);
        if node.fetch_memory.spare_bytes() > 0 {
            state.router.return_capacity();
        }
        while let Some(output) = state.router.poll_output() {
            if let Output::Catalog(_) = output {
                self.catalog_changed.notify_waiters();
            }
            state.carry_out(node, output, &mut deferred);
        }
        self.has_backlog.store(state.router.has_backlog(), Ordering::Relaxed);
        self.window_bytes.store(state.router.window_bytes(node.fetch_memory.bytes_max() / 4), Ordering::Relaxed);
        self.is_congested.store(state.router.is_congested(), Ordering::Relaxed);
        let blind_from_us = self.follow_blindness(&state.router, now);
        let due_us = state.due_us(now).into_iter().chain(blind_from_us).min();
        if let Some(due_us) = due_us.filter(|due_us| *due_us < state.armed_us.unwrap_or(u64::MAX)) {
            state.armed_us = Some(due_us);
            self.timeout_earlier.notify_one();
        }
        drop(state);
        deferred.finish(node, drain);
    }

    /// Publishes and logs a change of [`Forwarding::is_blind`]. Returns the time of the next change, if one is ahead.
    fn follow_blindness(&self, router: &Router, now: Now) -> Option<u64> {
        let from_us = router.blind_from_us().filter(|_| router.has_access());
        let is_blind = from_us.is_some_and(|from_us| from_us <= now.mono_us);
        if is_blind != self.is_blind() {
            self.is_blind.store(is_blind, Ordering::Relaxed);
            match is_blind {
                true => tracing::warn!("{BLIND}"),
                false => tracing::info!("this node reaches the owner of shard 0 again, and admits logins"),
            }
        }
        from_us.filter(|_| !is_blind)
    }

    async fn until(&self, holds: fn(&Router) -> bool) {
        loop {
            let changed = self.catalog_changed.notified();
            if holds(&self.state.lock().router) {
                return;
            }
            changed.await;
        }
    }

    async fn keep_time(self: Arc<Self>, node: Arc<Node>) {
        loop {
            let armed_us = self.state.lock().armed_us;
            let timer = tokio::time::sleep_until(node.clock.instant(armed_us.unwrap_or(0)).into());
            tokio::select! {
                () = self.timeout_earlier.notified() => {}
                () = timer, if armed_us.is_some() => self.run(&node, Drain::Here, |state, now| {
                    state.armed_us = None;
                    state.check_links(&node, now);
                    state.router.handle_timeout(now);
                }),
            }
        }
    }
}

impl LinkHandler for Forwarding {
    fn up(&self, link: Link) {
        let Some(node) = self.node.upgrade() else { return };
        self.run(&node, Drain::Here, |state, now| {
            state.router.link_up(now, link.peer());
            state.wires.insert(
                link.peer(),
                Arc::new(Wire {
                    link,
                    unsent: Default::default(),
                    encoder: Default::default(),
                    is_full: Default::default(),
                }),
            );
        });
    }

    fn frames(&self, peer: NodeId, frames: Vec<Bytes>) {
        let Some(node) = self.node.upgrade() else { return };
        let messages: Result<Vec<Message>, _> = frames.into_iter().map(|frame| Message::decode(&frame)).collect();
        self.run(&node, Drain::Here, |state, now| match messages {
            Ok(messages) => {
                state.check_links(&node, now);
                messages.into_iter().for_each(|message| state.router.handle_message(now, peer, message));
            }
            Err(error) => {
                state.disconnect(peer, &format!("the peer sent a malformed message: {error}"));
                state.router.link_down(now, peer);
            }
        });
    }

    fn down(&self, peer: NodeId) {
        let Some(node) = self.node.upgrade() else { return };
        self.run(&node, Drain::Here, |state, now| {
            state.wires.remove(&peer);
            state.router.link_down(now, peer);
        });
    }
}

impl State {
    fn submit(&mut self, node: &Node, now: Now, submissions: impl IntoIterator<Item = Submission>) {
        let has_older_peers = !node.format.allows(Format::V5);
        for Submission { shard, ctx, request_id, mut command } in submissions {
            if has_older_peers {
                kernel::limits::overload::downgrade(&mut command, &node.format);
            }
            self.router.submit(now, shard, ctx, request_id, command);
        }
    }

    /// A full mailbox holds the peers back as it holds back the node's own connections.
    fn check_links(&mut self, node: &Node, now: Now) {
        let is_mailbox_full = node.shards.has_full_mailbox();
        for (peer, wire) in &self.wires {
            let is_full = is_mailbox_full || wire.link.queued_bytes() > LINK_BYTES_MAX;
            if wire.is_full.swap(is_full, Ordering::Relaxed) != is_full {
                self.router.set_link_full(now, *peer, is_full);
            }
        }
    }

    fn due_us(&self, now: Now) -> Option<u64> {
        let has_full_link = self.wires.values().any(|wire| wire.is_full.load(Ordering::Relaxed));
        (has_full_link || self.router.owes_capacity())
            .then(|| now.mono_us_after_ms(FULL_LINK_MS))
            .or_else(|| self.router.poll_timeout())
    }

    fn disconnect(&mut self, peer: NodeId, why: &str) {
        if let Some(wire) = self.wires.remove(&peer) {
            tracing::warn!(%peer, why, "closing the link to a node");
            wire.link.close();
        }
    }

    fn carry_out(&mut self, node: &Node, output: Output, deferred: &mut Deferred) {
        match output {
            Output::Shard(shard, input) => {
                node.shards[shard.0 as usize].put(mail(input));
                if deferred.shards.last() != Some(&shard) {
                    deferred.shards.push(shard);
                }
            }
            Output::Session(connection, Event::Records(records)) => {
                if let Some(mailbox) = node.mailboxes.mailbox(connection) {
                    deferred.repeats.deliver(&node.loops, mailbox, records, &mut deferred.sleepers);
                }
            }
            Output::Session(connection, event) => {
                deferred
                    .sleepers
                    .extend(node.mailboxes.mailbox(connection).and_then(|mailbox| mailbox.push(mail_of(event))));
            }
            Output::Send(peer, message) => {
                let Some(wire) = self.wires.get(&peer) else { return };
                let mut unsent = wire.unsent.lock();
                // The thread that adds the first message flushes the later messages too.
                deferred.wires.extend(unsent.is_empty().then(|| wire.clone()));
                unsent.push(message);
            }
            Output::Disconnect(peer, why) => self.disconnect(peer, why),
            Output::Catalog(part) => {
                let before = node.merge_catalog(&part);
                deferred.left.extend(before.namespaces_left_in(&part));
                deferred.has_new_access |= !Arc::ptr_eq(&before.access, &node.catalog.load().access);
            }
        }
    }
}

impl Deferred {
    fn finish(mut self, node: &Arc<Node>, drain: Drain) {
        self.shards.sort_unstable();
        self.shards.dedup();
        node.loops.wake(self.sleepers);
        for wire in self.wires {
            let _encoder = wire.encoder.lock();
            let messages = std::mem::take(&mut *wire.unsent.lock());
            messages.into_iter().for_each(|message| wire.link.send(message.encode()));
        }
        if !self.left.is_empty() {
            node.mailboxes.close_clients(&node.catalog.load(), &self.left);
        }
        if self.has_new_access {
            node.mailboxes.each(|mailbox| mailbox.tell(ConnectionMail::Access));
        }
        for shard in self.shards {
            let Some(mailbox) = node.shard(shard) else { continue };
            match drain {
                Drain::Here => mailbox.drain(node),
                Drain::InTask => mailbox.drain_soon(node),
                Drain::InRound => round::track_mail(shard),
            }
        }
    }
}

fn mail(input: Input) -> Mail {
    match input {
        Input::Command { ctx, request_id, command } => Mail::Command { ctx, request_id, command },
        Input::Message { from, message } => Mail::Message { from, message },
        Input::Access(access) => Mail::Access(access),
    }
}

fn mail_of(event: Event) -> ConnectionMail {
    match event {
        Event::Reply(request_id, reply) => ConnectionMail::Reply(request_id, reply),
        Event::Wake(watch) => ConnectionMail::Wake(watch),
        Event::Records(records) => ConnectionMail::Records(records),
        Event::Notice(notice) => ConnectionMail::Notice(notice),
        Event::Lost(shard) => ConnectionMail::Lost(shard),
    }
}
