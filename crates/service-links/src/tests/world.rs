// SPDX-License-Identifier: Apache-2.0
//! Two sites with logs in memory, and one link that the first site dials.
//!
//! Owns: time, crashes and the line between the ends. Must not know: what is being tested.

use crate::caught_up::caught_up;
use crate::definitions::{Definition, Kind, Remote};
use crate::incidents::IncidentKind;
use crate::report::Report;
use crate::requests::{Answer, Request, Shown, Verb};
use crate::{End, Site};
use bytes::{Bytes, BytesMut};
use contract::{Close, Event, Peer, Session, Stream, Submission, login};
use kernel::api::command::{DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use kernel::mirror::SiteId;
use kernel::mirror::ancestry::HistoryId;
use kernel::shard::ShardConfig;
use kernel::{Command, Ctx, Reply};
use model::batch::{self, HEADER_BYTES, NewRecord, Numbering, Records};
use model::format::{Format, FormatGate};
use model::{ConnectionId, Now, Offset, RequestId, ShardId, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;
use testkit::Shards;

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
    /// The travel time of the bytes that leave from now on.
    pub latency_us: u64,
    /// The bytes that have crossed in both directions.
    pub crossed_bytes: usize,
    dial_us: u64,
    number: u64,
}

pub struct TestSite {
    pub id: SiteId,
    pub shards: Shards,
    /// Changes each command of the site's end, to plant a fault that the link does not notice.
    pub tamper: fn(&mut Command),
    /// After this many further requests of the site's end, one gets `NotOwner`, as from a shard that has just moved.
    pub not_owner_after: Option<usize>,
    /// The reasons of the closes that the site would log as warnings.
    pub faults: Vec<String>,
    end: Option<End>,
    /// The bytes on their way to this site, each with its time of arrival. `None` closes the connection.
    arriving: VecDeque<(u64, Option<Bytes>)>,
    input: BytesMut,
}

pub fn client() -> Ctx {
    testkit::anonymous(CLIENT)
}

impl TestSite {
    fn new(id: SiteId, shard_count: u32, now: Now) -> TestSite {
        let history = HistoryId(u64::from(id.0[0]) << 32);
        let config = ShardConfig { shard_count, history, producer_prefix: id.0[0].into(), ..ShardConfig::default() };
        let shards = Shards::new(now, config, || vec![crate::coordinator(), Box::<super::values::Values>::default()]);
        let mut site = TestSite {
            id,
            shards,
            tamper: |_| {},
            not_owner_after: None,
            faults: Vec::new(),
            end: None,
            arriving: VecDeque::new(),
            input: BytesMut::new(),
        };
        site.start(now);
        site
    }

    fn start(&mut self, now: Now) {
        self.shards.set_access(&Arc::default());
        self.shards.drain_all(now);
    }

    fn crash(&mut self, now: Now) {
        (self.end, self.arriving, self.input) = Default::default();
        self.shards.restart(now);
        self.start(now);
    }

    pub fn frame_count(&self) -> usize {
        self.shards.ids().map(|shard| self.shards.frames(shard).len()).sum()
    }

    fn submit(&mut self, now: Now, submission: Submission) {
        let shard = submission.shard;
        self.shards.submit(now, submission);
        self.shards.drain(now, shard);
    }

    fn submit_or_refuse(&mut self, now: Now, submission: Submission) {
        if let Some((count, refusal)) = self.not_owner_after.zip(Reply::not_owner(&submission.command)) {
            self.not_owner_after = count.checked_sub(1);
            if count == 0 {
                let event = Event::Reply(submission.request_id, refusal);
                return self.shards.events.push_back((submission.ctx.connection, event));
            }
        }
        self.submit(now, submission);
    }

    fn drop_end(&mut self, now: Now) {
        let Some(mut end) = self.end.take() else { return };
        end.handle_end().into_iter().for_each(|submission| self.submit(now, submission));
        self.shards.disconnect(now, end.ctx());
        self.shards.drain_all(now);
    }

    /// Gives the end one event, and adds its output to `leaving`.
    fn step_end(&mut self, now: Now, leaving: &mut Vec<Option<Bytes>>) -> bool {
        let Some(end) = &mut self.end else { return false };
        let connection = end.ctx().connection;
        self.shards.events.retain(|(other, _)| [connection, CLIENT].contains(other));
        if let Some(event) = self.shards.take_event(connection) {
            end.handle_event(now, &self.shards.catalog, event);
        } else if end.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            end.handle_timeout(now, &self.shards.catalog);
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
            end.handle_input(now, &self.shards.catalog, &mut self.input);
        } else {
            return false;
        }
        while let Some(request) = end.poll_driver_request() {
            end.handle_event(
                now,
                &self.shards.catalog,
                Event::DriverReply(login::trust(&request, end.ctx(), &self.shards.catalog)),
            );
        }
        leaving.extend(std::iter::from_fn(|| end.poll_output(now)).map(Some));
        let mut commands: Vec<_> = std::iter::from_fn(|| end.poll_command()).collect();
        commands.iter_mut().for_each(|submission| (self.tamper)(&mut submission.command));
        let close = end.poll_close();
        commands.into_iter().for_each(|submission| self.submit_or_refuse(now, submission));
        if let Some(close) = close {
            if let Close::Fault(why) = close {
                self.faults.push(why);
            }
            leaving.push(None);
            self.drop_end(now);
        }
        true
    }

    fn due_us(&self) -> Option<u64> {
        let of_end =
            self.end.iter().flat_map(|end| end.poll_timeout().into_iter().chain(self.arriving.front().map(|it| it.0)));
        self.shards.poll_timeout().into_iter().chain(of_end).min()
    }
}

impl World {
    pub fn new() -> World {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let sites = [1, 2].map(|id| TestSite::new(SiteId([id; 16]), u32::from(id) + 1, now));
        let mut world = World {
            now,
            sites,
            is_cut: false,
            latency_us: LATENCY_US,
            crossed_bytes: 0,
            dial_us: u64::MAX,
            number: 100,
        };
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

    pub fn lost_count(&mut self, site: usize) -> u64 {
        self.shown(site).link.incidents.record_count(IncidentKind::Lost)
    }

    /// The age of the evidence, or the reason for waiting.
    pub fn caught_up(&mut self, site: usize) -> Result<u64, String> {
        let Shown { link, status, .. } = self.shown(site);
        caught_up(&link, &status.report).map_err(|waiting| waiting.to_string())
    }

    /// Makes the site speak version 1 of the wire, as before `upgrade finalize`. Lasts until the site crashes.
    pub fn keep_format_4(&mut self, site: usize) {
        let catalog = &mut self.sites[site].shards.catalog;
        *catalog = catalog.clone().with_format(FormatGate::new(Format::V4));
    }

    pub fn control(&mut self, site: usize, verb: Verb) {
        Answer::of(self.ask(site, ShardId::META, Request::Control { name: "dr".into(), verb }.command())).unwrap();
    }

    /// Loses the site's end, and every frame that is not durable.
    pub fn crash(&mut self, site: usize) {
        self.sites[site].crash(self.now);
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
            has_moved |= self.sites[site].shards.step(now) | self.sites[site].step_end(now, &mut leaving);
            for bytes in leaving.into_iter().filter(|_| !self.is_cut) {
                self.crossed_bytes += bytes.as_ref().map_or(0, Bytes::len);
                self.sites[1 - site].arriving.push_back((now.mono_us + self.latency_us, bytes));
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
            let mail = &mut self.sites[site].shards.events;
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
        self.sites[site].shards.catalog.by_name(&client(), topic)?.partitions.get(index).copied()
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
        let publish = Publish { has_keys: true, origin: Origin(0), ..testkit::publish(at.partition, batch) };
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
