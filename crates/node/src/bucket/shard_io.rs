// SPDX-License-Identifier: Apache-2.0
//! Runs the storage operations and computations of a shard whose log is in a bucket.
//!
//! ```text
//! frames, segments, checkpoints -> the shard's owner machine, which guards the deletes
//! block reads                   -> the node's read cache
//! scratch files, computations   -> the node's worker threads
//! ```
//! Owns: the operations in flight, and their metrics. Dropping the value drops their completions.
//! Must not know: leases, or the stages of an epoch.
//! Invariant: no thread waits for the store, so a stalled shard delays no other shard.

use super::host::Host;
use crate::shards::jobs::{self, BlobTimer, Job, Jobs};
use crate::shards::mailbox::Mail;
use cluster::backup::{Restraint, Withheld};
use kernel::Effect;
use kernel::api::live_state::is_local_scratch;
use kernel::segments::Work;
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs, WalDone, WalOp};
use model::{Lsn, ShardId};
use std::collections::{BTreeMap, VecDeque};
use storage::bucket::owner::Owner;
use storage::local::blobs::LocalBlobs;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

pub(super) struct ShardIo<'a> {
    host: &'a Host,
    shard: ShardId,
    /// A job yields `None` if its worker thread has stopped.
    jobs: JoinSet<Option<Mail>>,
    blobs: BTreeMap<BlobTag, BlobTimer>,
    /// Submission times of the frames that are not durable yet.
    appended: VecDeque<(Lsn, u64)>,
    restraint: watch::Receiver<Restraint>,
    withheld: Withheld,
    /// The results of withheld deletes.
    answered: VecDeque<Mail>,
}

#[allow(clippy::large_enum_variant, reason = "the value only passes through")]
pub(super) enum Done {
    Mail(Mail),
    Restraint,
}

impl ShardIo<'_> {
    pub fn new(host: &Host, shard: ShardId) -> ShardIo<'_> {
        let jobs = JoinSet::new();
        let restraint = host.restraint.subscribe();
        ShardIo {
            host,
            shard,
            jobs,
            blobs: Default::default(),
            appended: Default::default(),
            restraint,
            withheld: Default::default(),
            answered: Default::default(),
        }
    }

    pub fn start(&mut self, owner: &mut Owner, effect: Effect) {
        let node = &self.host.node;
        match effect {
            Effect::Wal(op) => {
                if let WalOp::Append { lsn, body } = &op {
                    node.metrics.wal_frames.add(1);
                    node.metrics.wal_written.add(body.len() as u64);
                    self.appended.push_back((*lsn, node.clock.mono_us()));
                }
                owner.submit_wal(op);
            }
            Effect::Blob(tag, op) if is_local_scratch(&op) => self.start_scratch(tag, op),
            Effect::Blob(tag, op) if self.withheld.takes(&self.restraint.borrow(), &op) => {
                self.answered.push_back(Mail::Blob(tag, BlobDone::Deleted(Ok(()))));
            }
            Effect::Blob(tag, op) => {
                self.blobs.insert(tag, BlobTimer::start(node, &op));
                owner.submit_blob(tag, op);
            }
            Effect::Blocks(tag, read) => {
                let reads = self.host.resources.reads.clone();
                self.jobs.spawn(async move { Some(Mail::Blocks(tag, reads.blocks(read).await)) });
            }
            Effect::Work(work) => {
                let queue = if matches!(work, Work::Scan(_)) { &node.scans } else { &node.background };
                let node = node.clone();
                self.call(queue, move |_| Mail::Work(jobs::compute(&node, work)));
            }
            _ => unreachable!("the mailbox routes all other effects"),
        }
    }

    /// Waits for a block read, a scratch file or a computation, or for a change of a backup's restraint. Cancel-safe.
    pub async fn next_done(&mut self) -> Done {
        if let Some(mail) = self.answered.pop_front() {
            return Done::Mail(mail);
        }
        loop {
            tokio::select! {
                Some(outcome) = self.jobs.join_next() => match outcome {
                    Ok(Some(mail)) => return Done::Mail(mail),
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Ok(None) | Err(_) => {}
                },
                _ = self.restraint.changed() => return Done::Restraint,
            }
        }
    }

    /// Starts the deletes that a backup no longer keeps back, and returns the news of durable frames after a hold.
    pub fn follow_restraint(&mut self, owner: &mut Owner) -> Option<Mail> {
        let restraint = self.restraint.borrow();
        self.withheld.free_deletes(&restraint).into_iter().for_each(|(tag, op)| owner.submit_blob(tag, op));
        self.withheld.free_wal(&restraint).map(Mail::Wal)
    }

    pub fn finish_blob(&mut self, tag: BlobTag, done: BlobDone) -> Mail {
        if let Some(timer) = self.blobs.remove(&tag) {
            timer.finish(&self.host.node, self.shard, &done);
        }
        Mail::Blob(tag, done)
    }

    pub fn finish_wal(&mut self, done: WalDone) -> Option<Mail> {
        if let WalDone::Durable { through } = done {
            self.host.track_durable(self.shard, through);
            let node = &self.host.node;
            let count = self.appended.partition_point(|(lsn, _)| *lsn <= through);
            for (_, submitted_us) in self.appended.drain(..count) {
                node.metrics.wal_append.add_us(node.clock.mono_us() - submitted_us);
            }
        }
        self.withheld.pass_wal(&self.restraint.borrow(), done).map(Mail::Wal)
    }

    /// One thread writes all scratch files, so the removal runs after all earlier puts and before all later puts.
    pub fn remove_scratch(&self) {
        let shard = self.shard;
        let disk = self.host.resources.disk.another();
        self.host.node.background.put(Job::Call(Box::new(move |_| {
            if let Err(error) = LocalBlobs::new(disk).clean_tmp(shard) {
                tracing::warn!(%shard, %error, "cannot remove the scratch files");
            }
        })));
    }

    fn start_scratch(&mut self, tag: BlobTag, op: BlobOp) {
        let node = &self.host.node;
        let queue = if matches!(op, BlobOp::Get { .. }) { &node.cold_reads } else { &node.background };
        let node = node.clone();
        let shard = self.shard;
        self.call(queue, move |blobs| Mail::Blob(tag, jobs::perform(&node, blobs, shard, tag, op)));
    }

    fn call(&mut self, queue: &Jobs, job: impl FnOnce(&mut dyn Blobs) -> Mail + Send + 'static) {
        let (sender, receiver) = oneshot::channel();
        queue.put(Job::Call(Box::new(move |blobs| {
            // The receiver ends with the epoch.
            if !sender.is_closed() {
                let _ = sender.send(job(blobs));
            }
        })));
        self.jobs.spawn(async move { receiver.await.ok() });
    }
}

impl Drop for ShardIo<'_> {
    fn drop(&mut self) {
        self.blobs.values().for_each(|timer| timer.cancel(&self.host.node));
    }
}
