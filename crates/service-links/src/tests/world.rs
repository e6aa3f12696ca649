// SPDX-License-Identifier: Apache-2.0
//! Two sites with logs in memory, and one link that the first site dials.
//!
//! Owns: time, durability, crashes and the line between the ends. Must not know: what is being tested.

use crate::definitions::{Definition, Kind, Remote};
use crate::report::Report;
use crate::requests::{Answer, Request, Shown, Verb};
use crate::{End, Site};
use bytes::{Bytes, BytesMut};
use contract::{Event, Peer, Session, Stream, Submission, login};
use kernel::api::command::{DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use kernel::auth::{Access, Principal};
use kernel::mirror::SiteId;
use kernel::shard::{Loaded, ShardConfig, ShardMessage};
use kernel::{Catalog, Command, Ctx, Effect, Reply, Shard};
use model::batch::{self, HEADER_BYTES, NewRecord, Numbering, Records};
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs, WalDone, WalOp, WalOpened};
use model::{ConnectionId, Lsn, NamespaceId, Now, Offset, RequestId, ShardEpoch, ShardId, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;

/// The site that dials, with two shards, and the site that accepts, with three.
pub const A: usize = 0;
pub const B: usize = 1;
const CLIENT: ConnectionId = ConnectionId(1);
const LATENCY_US: u64 = 40_000;
const REDIAL_US: u64 = 1_000_000;

pub struct World {
    pub now: Now,
    pub sites: [TestSite; 2],
    /// True keeps the sites apart.
    pub is_cut: bool,
    /// The bytes that have crossed in both directions.
    pub crossed_bytes: usize,
    dial_us: u64,
    number: u64,
}

pub struct TestSite {
    pub id: SiteId,
    pub catalog: Catalog,
    members: Vec<Member>,
    end: Option<End>,
    /// The bytes on their way to this site, each with its time of arrival. `None` closes the connection.
    arriving: VecDeque<(u64, Option<Bytes>)>,
    input: BytesMut,
    mail: VecDeque<(ConnectionId, Event)>,
    messages: VecDeque<(ShardId, ShardId, ShardMessage)>,
}

struct Member {
    shard: Shard,
    frames: Vec<(Lsn, Bytes)>,
    durable_count: usize,
}

/// The tests stay far below a spill, so the storage has no blob.
#[derive(Default)]
struct NoBlobs(VecDeque<BlobTag>);

impl Blobs for NoBlobs {
    fn submit(&mut self, tag: BlobTag, _: BlobOp) {
        self.0.push_back(tag);
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        Some((self.0.pop_front()?, BlobDone::Listed(Ok(Vec::new()))))
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.poll_done().unwrap()
    }
}

pub fn client() -> Ctx {
    Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: CLIENT }
}

impl TestSite {
    fn open(id: SiteId, epoch: u32, logs: Vec<Vec<(Lsn, Bytes)>>, now: Now) -> TestSite {
        let shard_count = logs.len() as u32;
        let epoch = ShardEpoch(epoch);
        let member = |(index, frames): (u32, Vec<(Lsn, Bytes)>)| {
            let shard = ShardId(index);
            let producer_prefix = id.0[0].into();
            let config = ShardConfig { shard, shard_count, producer_prefix, ..ShardConfig::default() };
            let loaded = Loaded::load(&config, &mut NoBlobs::default()).unwrap();
            let next = Lsn(frames.len() as u64 + 1);
            let wal = WalOpened { epoch, frames: frames.clone(), next, copied_forward: 0, torn_at: None };
            let shard = Shard::open(config, loaded, wal, vec![crate::coordinator()], now).unwrap();
            Member { shard, durable_count: frames.len(), frames }
        };
        let (catalog, end, arriving, input, mail, messages) = Default::default();
        let members = (0..).zip(logs).map(member).collect();
        let mut place = TestSite { id, catalog, members, end, arriving, input, mail, messages };
        for index in 0..place.members.len() {
            place.members[index].shard.hello(now, vec![epoch; shard_count as usize].into());
            place.members[index].shard.set_access(Arc::new(Access::default()));
            place.drain(now, index);
        }
        place
    }

    pub fn frame_count(&self) -> usize {
        self.members.iter().map(|member| member.frames.len()).sum()
    }

    fn drain(&mut self, now: Now, index: usize) {
        let member = &mut self.members[index];
        member.shard.finish(now);
        while let Some(effect) = member.shard.poll_effect() {
            match effect {
                Effect::Reply { connection, request_id, reply } => {
                    self.mail.push_back((connection, Event::Reply(request_id, reply)))
                }
                Effect::Wake { connection, watch } => self.mail.push_back((connection, Event::Wake(watch))),
                Effect::Catalog(catalog) => self.catalog = self.catalog.merged(&catalog),
                Effect::Wal(WalOp::Append { lsn, body }) => member.frames.push((lsn, body)),
                Effect::Send { shard, message } => self.messages.push_back((ShardId(index as u32), shard, message)),
                Effect::Work(work) => member.shard.handle_work(now, work.run()),
                Effect::Wal(_) | Effect::Blob(_, BlobOp::Reserve { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn submit(&mut self, now: Now, Submission { shard, ctx, request_id, command }: Submission) {
        self.members[shard.0 as usize].shard.submit(now, &ctx, request_id, command);
        self.drain(now, shard.0 as usize);
    }

    fn drop_end(&mut self, now: Now) {
        let Some(mut end) = self.end.take() else { return };
        end.handle_end().into_iter().for_each(|submission| self.submit(now, submission));
        for shard in (0..self.members.len() as u32).map(ShardId) {
            self.submit(
                now,
                Submission { shard, ctx: end.ctx().clone(), request_id: RequestId(0), command: Command::Gone },
            );
        }
    }

    fn step_shards(&mut self, now: Now) -> bool {
        let mut has_moved = false;
        for index in 0..self.members.len() {
            let member = &mut self.members[index];
            if member.durable_count < member.frames.len() {
                member.durable_count += 1;
                member.shard.handle_wal(now, WalDone::Durable { through: Lsn(member.durable_count as u64) });
            } else if member.shard.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
                member.shard.handle_timeout(now);
            } else {
                continue;
            }
            has_moved = true;
            self.drain(now, index);
        }
        let Some((from, to, message)) = self.messages.pop_front() else { return has_moved };
        self.members[to.0 as usize].shard.handle_message(now, from, message);
        self.drain(now, to.0 as usize);
        true
    }

    /// Gives the end one event, and adds its output to `leaving`.
    fn step_end(&mut self, now: Now, leaving: &mut Vec<Option<Bytes>>) -> bool {
        let Some(end) = &mut self.end else { return false };
        let connection = end.ctx().connection;
        self.mail.retain(|(other, _)| [connection, CLIENT].contains(other));
        if let Some(at) = self.mail.iter().position(|(other, _)| *other == connection) {
            end.handle_event(now, &self.catalog, self.mail.remove(at).unwrap().1);
        } else if end.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            end.handle_timeout(now, &self.catalog);
        } else if let Some((_, bytes)) = self.arriving.pop_front_if(|(at_us, _)| *at_us <= now.mono_us) {
            let Some(bytes) = bytes else {
                self.drop_end(now);
                return true;
            };
            self.input.extend_from_slice(&bytes);
            // One read brings several frames, before any shard has answered.
            let is_due = |(at_us, bytes): &mut (u64, Option<Bytes>)| *at_us <= now.mono_us && bytes.is_some();
            while let Some((_, Some(more))) = self.arriving.pop_front_if(is_due) {
                self.input.extend_from_slice(&more);
            }
            end.handle_input(now, &self.catalog, &mut self.input);
        } else {
            return false;
        }
        while let Some(request) = end.poll_driver_request() {
            end.handle_event(now, &self.catalog, Event::DriverReply(login::trust(&request, end.ctx(), &self.catalog)));
        }
        leaving.extend(std::iter::from_fn(|| end.poll_output(now)).map(Some));
        let commands: Vec<_> = std::iter::from_fn(|| end.poll_command()).collect();
        let is_closed = end.poll_close().is_some();
        commands.into_iter().for_each(|submission| self.submit(now, submission));
        if is_closed {
            leaving.push(None);
            self.drop_end(now);
        }
        true
    }

    fn due_us(&self) -> Option<u64> {
        let of_end =
            self.end.iter().flat_map(|end| end.poll_timeout().into_iter().chain(self.arriving.front().map(|it| it.0)));
        self.members.iter().filter_map(|member| member.shard.poll_timeout()).chain(of_end).min()
    }
}

impl World {
    pub fn new() -> World {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let sites = [1, 2].map(|id| TestSite::open(SiteId([id; 16]), 1, vec![Vec::new(); usize::from(id) + 1], now));
        let mut world = World { now, sites, is_cut: false, crossed_bytes: 0, dial_us: u64::MAX, number: 100 };
        world.pass(10);
        world
    }

    pub fn link(&mut self, kind: Kind) {
        let remote = Some(Remote { addresses: vec!["there:1".into()], ..Remote::default() });
        let definition = Box::new(Definition { name: "dr".into(), kind, remote, local_user: None });
        Answer::link(self.ask(A, ShardId::META, Request::Create { id: 7, definition, is_paused: false }.command()))
            .unwrap();
        self.dial_us = self.now.mono_us;
    }

    pub fn shown(&mut self, site: usize) -> Shown {
        Answer::link(self.ask(site, ShardId::META, Request::Get { name: "dr".into() }.command())).unwrap()
    }

    pub fn report(&mut self, site: usize) -> Report {
        self.shown(site).status.report
    }

    pub fn control(&mut self, site: usize, verb: Verb) {
        Answer::of(self.ask(site, ShardId::META, Request::Control { name: "dr".into(), verb }.command())).unwrap();
    }

    /// Loses the site's end, and every frame that is not durable.
    pub fn crash(&mut self, site: usize) {
        let TestSite { id, members, .. } = &self.sites[site];
        let logs = members.iter().map(|member| member.frames[..member.durable_count].to_vec()).collect();
        self.sites[site] = TestSite::open(*id, members[0].shard.epoch().0 + 1, logs, self.now);
        self.sites[1 - site].arriving.push_back((self.now.mono_us + LATENCY_US, None));
    }

    fn dial(&mut self) {
        self.dial_us = self.now.mono_us + REDIAL_US;
        if self.is_cut || self.sites.iter().any(|place| place.end.is_some()) {
            return;
        }
        let link = self.shown(A).link;
        for (site, place) in self.sites.iter_mut().enumerate().filter(|_| link.needs_runner()) {
            self.number += 1;
            let peer = Peer::local(ConnectionId(self.number), self.number, self.now);
            let own = Site { id: place.id, ..Site::default() };
            let ctx = Ctx { connection: peer.connection, ..client() };
            (place.arriving, place.input) = Default::default();
            place.end = Some(match site {
                A => End::dial(&peer, own, Arc::new(ctx), link.clone(), None),
                _ => End::accept(&peer, own),
            });
        }
    }

    /// Lets every party make one move, or else lets time pass up to `end_us`.
    pub fn step(&mut self, end_us: u64) {
        let now = self.now;
        let mut has_moved = false;
        for site in [A, B] {
            let mut leaving = Vec::new();
            has_moved |= self.sites[site].step_shards(now) | self.sites[site].step_end(now, &mut leaving);
            for bytes in leaving.into_iter().filter(|_| !self.is_cut) {
                self.crossed_bytes += bytes.as_ref().map_or(0, Bytes::len);
                self.sites[1 - site].arriving.push_back((now.mono_us + LATENCY_US, bytes));
            }
        }
        if has_moved {
            return;
        }
        if self.dial_us <= now.mono_us {
            return self.dial();
        }
        let mono_us = self.sites.iter().filter_map(TestSite::due_us).fold(end_us.min(self.dial_us), u64::min);
        self.now = Now { mono_us, wall_ms: 1_700_000_000_000 + mono_us / 1_000 };
    }

    pub fn pass(&mut self, ms: u64) {
        let end_us = self.now.mono_us_after_ms(ms);
        let has_ended = (0..1_000_000).any(|_| {
            self.step(end_us);
            self.now.mono_us >= end_us
        });
        assert!(has_ended, "somebody spins");
    }

    /// Returns with the reply, whatever else is under way.
    pub fn ask(&mut self, site: usize, shard: ShardId, command: Command) -> Reply {
        self.number += 1;
        let request_id = RequestId(self.number);
        self.sites[site].submit(self.now, Submission { shard, ctx: Arc::new(client()), request_id, command });
        for _ in 0..100_000 {
            let mail = &mut self.sites[site].mail;
            let at = mail.iter().position(|it| matches!(it, (CLIENT, Event::Reply(other, _)) if *other == request_id));
            if let Some((_, Event::Reply(_, reply))) = at.and_then(|at| mail.remove(at)) {
                return reply;
            }
            self.step(self.now.mono_us_after_ms(100));
        }
        panic!("no reply");
    }

    pub fn declare(&mut self, site: usize, name: &str, partition_count: u32, settings: TopicSettings) {
        let topic = TopicId::from_random(model::random::Random::new(self.number).bytes());
        let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
        let reply = self.ask(site, ShardId::META, Command::DeclareTopic(declare));
        assert!(matches!(reply, Reply::Declared(Ok(_))), "{reply:?}");
    }

    pub fn placement(&self, site: usize, topic: &str, index: usize) -> Option<kernel::catalog::Placement> {
        self.sites[site].catalog.by_name(&client(), topic)?.partitions.get(index).copied()
    }

    /// Returns the record's offset. `None` if the site refuses.
    pub fn publish(&mut self, site: usize, topic: &str, index: usize, body: &str) -> Option<u64> {
        self.publish_batch(site, topic, index, &[body])
    }

    pub fn publish_batch(&mut self, site: usize, topic: &str, index: usize, bodies: &[&str]) -> Option<u64> {
        let at = self.placement(site, topic, index)?;
        let timestamp_ms = self.now.wall_ms as i64;
        let record =
            |body: &str| NewRecord { value: Some(body.to_owned().into()), timestamp_ms, ..NewRecord::default() };
        let batch = batch::build(&Vec::from_iter(bodies.iter().copied().map(record)), Numbering::NONE);
        let partition = at.partition;
        let origin = Origin(0);
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        match self.ask(site, at.shard, Command::Publish(publish)) {
            Reply::Published(published) => published.ok().map(|published| published.base_offset.0),
            other => panic!("{other:?}"),
        }
    }

    /// The offset and the body of each record from `from` on.
    pub fn records(&mut self, site: usize, topic: &str, index: usize, from: u64) -> Vec<(u64, String)> {
        let Some(at) = self.placement(site, topic, index) else { return Vec::new() };
        let partition = at.partition;
        let from = Offset(from);
        let isolation = Isolation::Committed;
        let read = Read { partition, from, bytes_max: 64 << 20, isolation, leader_epoch: None, watch: None };
        let Reply::Read(read) = self.ask(site, at.shard, Command::Read(read)) else { panic!("no read") };
        let mut found = Vec::new();
        for (header, bytes) in crate::end::bundle::batches(&read.unwrap().chunks).flatten() {
            for record in Records::of(&bytes[HEADER_BYTES..], &header).flatten() {
                let body = String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned();
                found.push((header.base_offset.0 + record.offset_delta as u64, body));
            }
        }
        found
    }

    pub fn bodies(&mut self, site: usize, topic: &str, index: usize) -> Vec<String> {
        self.records(site, topic, index, 0).into_iter().map(|(_, body)| body).collect()
    }

    pub fn trim(&mut self, site: usize, topic: &str, before: u64) {
        let at = self.placement(site, topic, 0).unwrap();
        let trim = kernel::api::command::Trim { partition: at.partition, before: Some(Offset(before)) };
        assert!(matches!(self.ask(site, at.shard, Command::Trim(trim)), Reply::Trimmed(Ok(_))));
    }
}
