// SPDX-License-Identifier: Apache-2.0
//! Three routers with real shards. The test decides when a link carries a message and when a shard reads its mail.

use crate::forward::{Config, Event, Input, Message, Output, Router, first_epochs};
use bytes::Bytes;
use kernel::api::command::{DeclareTopic, Isolation, Read, TopicSettings};
use kernel::auth::Principal;
use kernel::catalog::Placement;
use kernel::shard::ShardConfig;
use kernel::{Catalog, Command, Ctx, Reply};
use model::batch::{Batch, HEADER_BYTES, Header, NewRecord, Numbering, Records, build};
use model::{ConnectionId, NamespaceId, NodeId, Now, Offset, RequestId, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use storage::memory::MemoryStorage;
use testkit::MemoryShard;

pub const NODES: usize = 3;
pub const SHARDS: usize = 2;
pub const BYTES_MAX: usize = 64 * 1024;

#[derive(Default)]
pub struct Rig {
    pub now: Now,
    pub routers: Vec<Router>,
    pub catalogs: [Catalog; NODES],
    /// The frames under way, by sender and receiver.
    pub links: BTreeMap<(usize, usize), VecDeque<Bytes>>,
    /// `run` leaves these directions alone.
    pub slow: BTreeSet<(usize, usize)>,
    hosted_shards: [Option<HostedShard>; SHARDS],
    storage: MemoryStorage,
    events: BTreeMap<ConnectionId, Vec<Event>>,
    connection_last: u64,
}

struct HostedShard {
    node: usize,
    memory: MemoryShard,
    mailbox: Vec<Input>,
}

pub struct Client {
    pub node: usize,
    pub ctx: Arc<Ctx>,
}

impl Rig {
    /// Node 0 owns shard 0, node 1 owns shard 1, and node 2 owns nothing.
    pub fn new() -> Rig {
        let config = |node| Config { bytes_max: BYTES_MAX, ..Config::new(NodeId(node as u32), SHARDS as u32) };
        let mut rig =
            Rig { routers: (0..NODES).map(|node| Router::new(config(node), &[])).collect(), ..Rig::default() };
        rig.heal();
        rig
    }

    /// Makes the missing links, opens the closed shards, and runs.
    pub fn heal(&mut self) {
        self.slow.clear();
        [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| self.connect(one, other));
        (0..SHARDS).for_each(|shard| self.open(shard, shard));
        self.run();
    }

    /// Calls a router and carries out its outputs.
    pub fn at<R>(&mut self, node: usize, call: impl FnOnce(&mut Router, Now) -> R) -> R {
        let result = call(&mut self.routers[node], self.now);
        while let Some(output) = self.routers[node].poll_output() {
            match output {
                Output::Shard(shard, input) => {
                    let hosted = self.hosted_shards[shard.0 as usize].as_mut().filter(|hosted| hosted.node == node);
                    hosted.expect("only an open shard gets mail").mailbox.push(input);
                }
                Output::Session(connection, event) => self.events.entry(connection).or_default().push(event),
                Output::Send(to, message) => {
                    self.links.entry((node, to.0 as usize)).and_modify(|link| link.push_back(message.encode()));
                }
                Output::Disconnect(peer, _) => self.cut(node, peer.0 as usize),
                Output::Catalog(part) => self.catalogs[node] = self.catalogs[node].merged(&part),
            }
        }
        result
    }

    pub fn connect(&mut self, one: usize, other: usize) {
        for (node, peer) in [(one, other), (other, one)] {
            if node != peer && !self.links.contains_key(&(node, peer)) {
                self.links.insert((node, peer), VecDeque::new());
                self.at(node, |router, now| router.link_up(now, NodeId(peer as u32)));
            }
        }
    }

    pub fn cut(&mut self, one: usize, other: usize) {
        for (node, peer) in [(one, other), (other, one)] {
            self.links.remove(&(node, peer));
            self.at(node, |router, now| router.link_down(now, NodeId(peer as u32)));
        }
    }

    /// Delivers one frame. Returns false if none is under way.
    pub fn carry(&mut self, from: usize, to: usize) -> bool {
        let Some(frame) = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) else { return false };
        self.at(to, |router, now| router.handle_message(now, NodeId(from as u32), Message::decode(&frame).unwrap()));
        true
    }

    /// Opens a shard, unless the shard is open.
    pub fn open(&mut self, number: usize, node: usize) {
        if self.hosted_shards[number].is_some() {
            return;
        }
        let id = ShardId(number as u32);
        let config = ShardConfig { shard: id, shard_count: SHARDS as u32, ..ShardConfig::default() };
        let mut memory = MemoryShard::open(self.now, &self.storage, config, Vec::new());
        let epoch = memory.shard.epoch();
        memory.shard.hello(self.now, first_epochs(SHARDS as u32, id, epoch));
        self.hosted_shards[number] = Some(HostedShard { node, memory, mailbox: Vec::new() });
        self.at(node, |router, now| router.shard_opened(now, id, epoch));
    }

    pub fn seal(&mut self, shard: usize) {
        if let Some(node) = self.hosted_shards[shard].as_ref().map(|hosted| hosted.node) {
            self.at(node, |router, now| router.shard_releasing(now, ShardId(shard as u32)));
        }
    }

    /// Drops a shard with its mail.
    pub fn close(&mut self, shard: usize) {
        if let Some(hosted) = self.hosted_shards[shard].take() {
            self.at(hosted.node, |router, now| router.shard_closed(now, ShardId(shard as u32)));
        }
    }

    pub fn release(&mut self, shard: usize) {
        self.seal(shard);
        while self.turn(shard) {}
        self.close(shard);
    }

    /// Runs one drain, whose frame becomes durable in the next drain. Returns false if the shard had no effect.
    pub fn turn(&mut self, number: usize) -> bool {
        let (now, Some(HostedShard { node, memory, mailbox })) = (self.now, &mut self.hosted_shards[number]) else {
            return false;
        };
        memory.complete_wal(now);
        let shard = &mut memory.shard;
        for input in mailbox.drain(..) {
            match input {
                Input::Command { ctx, request_id, command } => shard.submit(now, &ctx, request_id, command),
                Input::Message { from, message } => shard.handle_message(now, from, message),
                Input::Access(access) => shard.set_access(access),
            }
        }
        shard.finish(now);
        let node = *node;
        let mut has_effects = false;
        while let Some(effect) = memory.shard.poll_effect() {
            has_effects = true;
            if let Some(effect) = self.routers[node].handle_effect(now, ShardId(number as u32), effect) {
                memory.carry_out(now, effect);
            }
        }
        memory.sync(usize::MAX);
        self.at(node, |_, _| has_effects)
    }

    /// Runs until nothing moves.
    pub fn run(&mut self) {
        let links: Vec<_> = self.links.keys().copied().filter(|link| !self.slow.contains(link)).collect();
        while links.iter().any(|(from, to)| self.carry(*from, *to)) || (0..SHARDS).any(|shard| self.turn(shard)) {}
    }

    pub fn pass_ms(&mut self, ms: u64) {
        self.now.mono_us += ms * 1000;
        for node in 0..NODES {
            if self.routers[node].poll_timeout().is_some_and(|due_us| due_us <= self.now.mono_us) {
                self.at(node, Router::handle_timeout);
            }
        }
    }

    pub fn client(&mut self, node: usize) -> Client {
        self.client_as(node, Principal::System, NamespaceId::DEFAULT)
    }

    pub fn client_as(&mut self, node: usize, principal: Principal, namespace: NamespaceId) -> Client {
        self.connection_last += 1;
        Client { node, ctx: Arc::new(Ctx { principal, namespace, connection: ConnectionId(self.connection_last) }) }
    }

    pub fn submit(&mut self, client: &Client, request_id: u64, (shard, command): (ShardId, Command)) {
        self.at(client.node, |router, now| {
            router.submit(now, shard, client.ctx.clone(), RequestId(request_id), command)
        });
    }

    /// Takes a client's events as a driver does: the error replies of a loss come before the loss.
    pub fn events(&mut self, client: &Client) -> Vec<Event> {
        let connection = client.ctx.connection;
        let mut events = Vec::new();
        for event in self.events.remove(&connection).unwrap_or_default() {
            if let Event::Lost(shard) = event {
                let replies = self.at(client.node, |router, now| router.take_loss(now, connection, shard));
                events.extend(replies.into_iter().map(|(request_id, reply)| Event::Reply(request_id, reply)));
            }
            events.push(event);
        }
        events
    }

    pub fn ask(&mut self, client: &Client, command: (ShardId, Command)) -> Reply {
        self.submit(client, 0, command);
        self.run();
        match &self.events(client)[..] {
            [Event::Reply(RequestId(0), reply)] => reply.clone(),
            other => panic!("expected one reply: {other:?}"),
        }
    }

    /// Creates topic 0, and returns its partition on each shard.
    pub fn topic(&mut self) -> [Placement; SHARDS] {
        let client = self.client(2);
        self.ask(&client, declare(0));
        let mut partitions = self.catalogs[2].by_name(&client.ctx, "0").unwrap().partitions.to_vec();
        partitions.sort_by_key(|at| at.shard);
        partitions.try_into().unwrap()
    }

    /// The numbers that `publish` has stored in a partition, once nothing moves.
    pub fn stored(&mut self, at: Placement) -> Vec<u64> {
        self.run();
        let client = self.client(2);
        let Reply::Read(read) = self.ask(&client, read(at)) else { panic!("a read gets its own kind of reply") };
        let bytes = read.unwrap().chunks.concat();
        let mut numbers = Vec::new();
        let mut rest = &bytes[..];
        while let Some(header) = Header::read(rest) {
            let records = Records::of(&rest[HEADER_BYTES..header.bytes], &header).map(Result::unwrap);
            numbers.extend(records.map(|record| u64::from_le_bytes(record.value.unwrap().try_into().unwrap())));
            rest = &rest[header.bytes..];
        }
        numbers
    }
}

pub fn declare(number: u8) -> (ShardId, Command) {
    let declare = DeclareTopic {
        topic: TopicId::from_random([number; 16]),
        name: number.to_string().into(),
        partition_count: SHARDS as u32,
        settings: TopicSettings::default(),
        validate_only: false,
    };
    (ShardId::META, Command::DeclareTopic(declare))
}

pub fn batch(number: u64) -> Batch {
    build(&[NewRecord { value: Some(number.to_le_bytes().to_vec().into()), ..NewRecord::default() }], Numbering::NONE)
}

pub fn publish(at: Placement, number: u64) -> (ShardId, Command) {
    (at.shard, Command::Publish(testkit::publish(at.partition, batch(number))))
}

pub fn read(at: Placement) -> (ShardId, Command) {
    let partition = at.partition;
    let from = Offset(0);
    let isolation = Isolation::High;
    (at.shard, Command::Read(Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None }))
}
