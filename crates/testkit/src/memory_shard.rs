// SPDX-License-Identifier: Apache-2.0
//! One shard with its WAL and its blobs.
//!
//! Blob operations and background work complete at once. A frame takes three steps, so that a test can crash between
//! any two: the shard appends the frame, [`MemoryShard::sync`] makes it durable, and [`MemoryShard::complete_wal`]
//! tells the shard.

use bytes::Bytes;
use kernel::api::coordinator::Coordinator;
use kernel::shard::{Loaded, ShardConfig};
use kernel::{Effect, Shard};
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs, Wal, WalOp};
use model::{Lsn, Now, ShardEpoch};
use std::collections::VecDeque;
use storage::memory::{MemoryBlobs, MemoryStorage, MemoryWal};

/// An open shard. Dropping it is a crash: the storage keeps the synced frames and the finished blobs.
pub struct MemoryShard {
    pub shard: Shard,
    wal: MemoryWal,
    blobs: MemoryBlobs,
    pub(crate) unsynced: VecDeque<(Lsn, Bytes)>,
}

impl MemoryShard {
    /// Recovers the shard from `storage` in its next epoch, the first being 1. The caller calls [`Shard::hello`].
    ///
    /// Panics if the recovery fails.
    pub fn open(
        now: Now,
        storage: &MemoryStorage,
        config: ShardConfig,
        coordinators: Vec<Box<dyn Coordinator>>,
    ) -> MemoryShard {
        let mut blobs = storage.blobs();
        let loaded = Loaded::load(&config, &mut blobs).expect("the checkpoint loads");
        let (wal, opened) =
            MemoryWal::open(storage, config.shard, loaded.wal_from(), ShardEpoch(0)).expect("the WAL opens");
        let shard = Shard::open(config, loaded, opened, coordinators, now).expect("the WAL replays");
        MemoryShard { shard, wal, blobs, unsynced: VecDeque::new() }
    }

    /// Carries out an effect that asks for storage or for background work. Panics on any other effect.
    pub fn carry_out(&mut self, now: Now, effect: Effect) {
        match effect {
            Effect::Wal(WalOp::Append { lsn, body }) => self.unsynced.push_back((lsn, body)),
            Effect::Wal(op) => self.wal.submit(op),
            Effect::Blob(tag, op) => {
                let done = self.run_blob_op(tag, op);
                self.shard.handle_blob(now, tag, done);
            }
            Effect::Blocks(tag, read) => {
                let blocks = read.run(|op| self.run_blob_op(tag, op));
                self.shard.handle_blocks(now, tag, blocks);
            }
            Effect::Work(work) => self.shard.handle_work(now, work.run()),
            other => panic!("nobody handles {other:?}"),
        }
    }

    /// Makes the oldest unsynced frames durable, at most `frames_max` of them. The shard does not know yet.
    pub fn sync(&mut self, frames_max: usize) {
        let count = frames_max.min(self.unsynced.len());
        for (lsn, body) in self.unsynced.drain(..count) {
            self.wal.submit(WalOp::Append { lsn, body });
        }
    }

    /// Passes the WAL's completions to the shard. Returns false if there were none.
    pub fn complete_wal(&mut self, now: Now) -> bool {
        let mut has_completed = false;
        while let Some(done) = self.wal.poll_done() {
            self.shard.handle_wal(now, done);
            has_completed = true;
        }
        has_completed
    }

    fn run_blob_op(&mut self, tag: BlobTag, op: BlobOp) -> BlobDone {
        self.blobs.submit(tag, op);
        self.blobs.wait_done().1
    }
}
