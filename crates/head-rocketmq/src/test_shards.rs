// SPDX-License-Identifier: Apache-2.0
//! Four real shards for the head's tests, on a virtual clock and on storage that is durable at once.

use crate::Declared;
use crate::coordinator::Registry;
use contract::{Event, Submission};
use kernel::api::error::CoordinatorError;
use kernel::api::lease::LeaseError;
use kernel::shard::ShardConfig;
use kernel::telemetry::drops::DropReason;
use kernel::{Command, Reply};
use model::{ConnectionId, Now, RequestId};
use std::collections::BTreeMap;

const SHARD_COUNT: u32 = 4;

pub struct Shards {
    pub now: Now,
    pub kernel: testkit::Shards,
    /// The reply that each unanswered long poll gets if its shard is lost.
    in_doubt: BTreeMap<(ConnectionId, RequestId), Reply>,
}

impl Shards {
    pub fn start() -> Shards {
        let now = Now { mono_us: 0, wall_ms: 1_800_000_000_000 };
        let config = ShardConfig { shard_count: SHARD_COUNT, ..ShardConfig::default() };
        let kernel = testkit::Shards::new(now, config, || vec![Box::new(Registry::new(Declared::default()))]);
        let mut shards = Shards { now, kernel, in_doubt: BTreeMap::new() };
        assert!(shards.run().is_empty());
        shards
    }

    pub fn restart(&mut self) {
        self.kernel.restart(self.now);
        assert!(self.run().is_empty());
    }

    /// Returns the events of a session that has outlived a restart, as sessions on other nodes do.
    pub fn losses(&mut self, connection: ConnectionId) -> Vec<Event> {
        let replies = self.in_doubt.extract_if(.., |key, _| key.0 == connection);
        let lost = self.kernel.ids().map(Event::ShardLost);
        replies.map(|((_, request_id), reply)| Event::Reply(request_id, reply)).chain(lost).collect()
    }

    pub fn submit(&mut self, Submission { shard, ctx, request_id, command }: Submission) {
        let in_doubt = match command {
            Command::Acquire(_) => Some(Reply::Acquired(Err(LeaseError::LogFailed))),
            Command::Coordinator { .. } => Some(Reply::Coordinated(Err(CoordinatorError::LogFailed))),
            _ => None,
        };
        self.in_doubt.extend(in_doubt.map(|reply| ((ctx.connection, request_id), reply)));
        self.kernel[shard].submit(self.now, &ctx, request_id, command);
    }

    /// Tells every shard that its WAL is in the last slot that the disk has room for.
    pub fn fill_disk(&mut self) {
        self.kernel.set_disk_full(self.now, Some(1 << 20));
    }

    /// The drops of all shards, by reason.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        self.kernel.stats().flat_map(|stats| stats.drops.iter().collect::<Vec<_>>()).collect()
    }

    /// Moves the clock to the next timer of a shard, but not beyond `until_us`.
    pub fn advance(&mut self, until_us: u64) {
        let next_us = self.kernel.poll_timeout().map_or(until_us, |due_us| due_us.min(until_us));
        let ms = next_us.saturating_sub(self.now.mono_us).div_ceil(1000);
        self.now = Now { mono_us: self.now.mono_us_after_ms(ms), wall_ms: self.now.wall_ms + ms };
    }

    /// Runs until every shard is idle, and returns the events for sessions.
    pub fn run(&mut self) -> Vec<(ConnectionId, Event)> {
        self.kernel.run(self.now);
        for (connection, event) in &self.kernel.events {
            assert!(!matches!(event, Event::Records(_) | Event::Notice(_)), "the head consumes from no queue");
            if let Event::Reply(request_id, _) = event {
                self.in_doubt.remove(&(*connection, *request_id));
            }
        }
        self.kernel.events.drain(..).collect()
    }
}
