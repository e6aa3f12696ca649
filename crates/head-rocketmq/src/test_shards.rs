// SPDX-License-Identifier: Apache-2.0
//! Four real shards for the head's tests, on a virtual clock and on storage that is durable at once.

use crate::Declared;
use crate::coordinator::Registry;
use bytes::Bytes;
use contract::{Event, Submission};
use kernel::api::error::CoordinatorError;
use kernel::api::lease::LeaseError;
use kernel::shard::{Loaded, ShardConfig};
use kernel::telemetry::drops::DropReason;
use kernel::{Catalog, Command, Effect, Reply, Shard};
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, Blobs, WalDone, WalOp, WalOpened};
use model::{ConnectionId, Lsn, Now, RequestId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, VecDeque};

const SHARD_COUNT: usize = 4;

#[derive(Default)]
pub struct Shards {
    pub now: Now,
    pub catalog: Catalog,
    shards: Vec<Shard>,
    /// The reply that each unanswered long poll gets if its shard is lost.
    in_doubt: BTreeMap<(ConnectionId, RequestId), Reply>,
    epoch: u32,
    logs: [Vec<(Lsn, Bytes)>; SHARD_COUNT],
    files: Files,
}

#[derive(Default)]
struct Files {
    by_name: BTreeMap<BlobName, Vec<u8>>,
    done: VecDeque<(BlobTag, BlobDone)>,
}

impl Shards {
    pub fn start() -> Shards {
        let mut shards = Shards { now: Now { mono_us: 0, wall_ms: 1_800_000_000_000 }, ..Shards::default() };
        shards.restart();
        shards
    }

    pub fn restart(&mut self) {
        self.epoch += 1;
        self.shards = (0..SHARD_COUNT).map(|index| self.open(index)).collect();
        for shard in &mut self.shards {
            shard.hello(self.now, [ShardEpoch(self.epoch); SHARD_COUNT].into());
        }
        assert!(self.run().is_empty());
    }

    /// Returns the events of a session that has outlived a restart, as sessions on other nodes do.
    pub fn losses(&mut self, connection: ConnectionId) -> Vec<Event> {
        let replies = self.in_doubt.extract_if(.., |key, _| key.0 == connection);
        let lost = (0..SHARD_COUNT as u32).map(|shard| Event::ShardLost(ShardId(shard)));
        replies.map(|((_, request_id), reply)| Event::Reply(request_id, reply)).chain(lost).collect()
    }

    pub fn submit(&mut self, Submission { shard, ctx, request_id, command }: Submission) {
        let in_doubt = match command {
            Command::Acquire(_) => Some(Reply::Acquired(Err(LeaseError::LogFailed))),
            Command::Coordinator { .. } => Some(Reply::Coordinated(Err(CoordinatorError::LogFailed))),
            _ => None,
        };
        self.in_doubt.extend(in_doubt.map(|reply| ((ctx.connection, request_id), reply)));
        self.shards[shard.0 as usize].submit(self.now, &ctx, request_id, command);
    }

    /// Tells every shard that its WAL is in the last slot that the disk has room for.
    pub fn fill_disk(&mut self) {
        for shard in &mut self.shards {
            shard.handle_wal(self.now, WalDone::Capacity { is_there: false, left_bytes: 1 << 20 });
        }
    }

    /// The drops of all shards, by reason.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        self.shards.iter().flat_map(|shard| shard.stats().drops.iter().collect::<Vec<_>>()).collect()
    }

    /// Moves the clock to the next timer of a shard, but not beyond `until_us`.
    pub fn advance(&mut self, until_us: u64) {
        let next_us = self.shards.iter().filter_map(Shard::poll_timeout).fold(until_us, u64::min);
        let ms = next_us.saturating_sub(self.now.mono_us).div_ceil(1000);
        self.now = Now { mono_us: self.now.mono_us_after_ms(ms), wall_ms: self.now.wall_ms + ms };
    }

    /// Runs until every shard is idle, and returns the events for sessions.
    pub fn run(&mut self) -> Vec<(ConnectionId, Event)> {
        let mut events = Vec::new();
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for index in 0..SHARD_COUNT {
                self.shards[index].finish(self.now);
                while let Some(effect) = self.shards[index].poll_effect() {
                    events.extend(self.carry_out(index, effect));
                    has_moved = true;
                }
                if self.shards[index].poll_timeout().is_some_and(|due_us| due_us <= self.now.mono_us) {
                    self.shards[index].handle_timeout(self.now);
                    has_moved = true;
                }
            }
        }
        events
    }

    fn open(&mut self, index: usize) -> Shard {
        let config =
            ShardConfig { shard: ShardId(index as u32), shard_count: SHARD_COUNT as u32, ..Default::default() };
        let loaded = Loaded::load(&config, &mut self.files).unwrap();
        let log = &self.logs[index];
        let frames = log.iter().filter(|(lsn, _)| *lsn >= loaded.wal_from()).cloned().collect();
        let next = log.last().map_or(Lsn(1), |(lsn, _)| lsn.next());
        let opened = WalOpened { epoch: ShardEpoch(self.epoch), frames, next, copied_forward: 0, torn_at: None };
        Shard::open(config, loaded, opened, vec![Box::new(Registry::new(Declared::default()))], self.now).unwrap()
    }

    fn carry_out(&mut self, index: usize, effect: Effect) -> Option<(ConnectionId, Event)> {
        let shard = &mut self.shards[index];
        let now = self.now;
        match effect {
            Effect::Reply { connection, request_id, reply } => {
                self.in_doubt.remove(&(connection, request_id));
                return Some((connection, Event::Reply(request_id, reply)));
            }
            Effect::Wake { connection, watch } => return Some((connection, Event::Wake(watch))),
            Effect::Catalog(catalog) => self.catalog = self.catalog.merged(&catalog),
            Effect::Wal(WalOp::Append { lsn, body }) => {
                self.logs[index].push((lsn, body));
                shard.handle_wal(now, WalDone::Durable { through: lsn });
            }
            Effect::Wal(WalOp::Lend { .. }) => shard.handle_wal(now, WalDone::Lent { slots: Vec::new() }),
            Effect::Wal(_) => {}
            Effect::Blob(tag, op) => shard.handle_blob(now, tag, self.files.run(op)),
            Effect::Blocks(tag, read) => shard.handle_blocks(now, tag, read.run(|op| self.files.run(op))),
            Effect::Work(work) => shard.handle_work(now, work.run()),
            Effect::Send { shard, message } => {
                self.shards[shard.0 as usize].handle_message(now, ShardId(index as u32), message)
            }
            Effect::Deliver { .. } | Effect::Notice { .. } => panic!("the head consumes from no queue"),
            Effect::Validate(_) => unreachable!("the shards have no validator"),
            Effect::Fatal(error) => panic!("{error}"),
        }
        None
    }
}

impl Files {
    fn run(&mut self, op: BlobOp) -> BlobDone {
        match op {
            BlobOp::Put { name, parts } => {
                self.by_name.insert(name, parts.concat());
                BlobDone::Put(Ok(()))
            }
            BlobOp::PutChunk { name, at, parts, .. } => {
                self.by_name.entry(name).or_default().splice(at as usize.., parts.concat());
                BlobDone::PutChunk(Ok(()))
            }
            BlobOp::Get { name, at, len } => {
                BlobDone::Got(Ok(self.by_name[&name][at as usize..][..len as usize].to_vec().into()))
            }
            BlobOp::List { shard, kind } => {
                let listed = self.by_name.iter().filter(|(name, _)| (name.shard, name.kind) == (shard, kind));
                BlobDone::Listed(Ok(listed.map(|(name, file)| (*name, file.len() as u64)).collect()))
            }
            BlobOp::Delete { name } => {
                self.by_name.remove(&name);
                BlobDone::Deleted(Ok(()))
            }
            BlobOp::Reserve { .. } | BlobOp::UseReserve { .. } => BlobDone::Reserved(Ok(())),
        }
    }
}

impl Blobs for Files {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        let done = self.run(op);
        self.done.push_back((tag, done));
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.done.pop_front()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        self.poll_done().unwrap()
    }
}
