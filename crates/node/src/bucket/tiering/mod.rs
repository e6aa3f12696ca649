// SPDX-License-Identifier: Apache-2.0
//! Connects `storage::tiered` to a running node.
//!
//! ```text
//! writes, deletes:  shard -> tiering thread -> background thread -> tiering thread -> shard
//! reads:            shard -> reader thread -> the file is missing -> a task on the read cache -> shard
//! ```
//! Owns: how long a start and a stop wait for the bucket. Must not know: any decision of tiering.
//! The shards bound their operations, and thereby the thread's queue.

mod completion;
mod plan;
mod thread;

pub use completion::Completion;
pub use plan::Plan;

use super::reads::BucketReads;
use crate::node::Node;
use crate::shards::jobs::answer;
use crate::shards::mailbox::Mail;
use kernel::Shard;
use kernel::log::read::BlockRead;
use model::ShardId;
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag};
use s3::{self, Purpose};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use storage::bucket::store::StoreError;
use storage::tiered::WATCH_US;
use thread::{Input, Status};
use tokio::sync::{mpsc, watch};

/// A start waits this long for a silent bucket. An outdated directory usually stops before it serves a client.
const START_WAIT: Duration = Duration::from_secs(5);
/// A stop waits this long for the last backup.
const STOP_WAIT: Duration = Duration::from_secs(45);
/// Both waits end early once requests have failed for this long.
const START_OUTAGE_US: u64 = 500_000;
const STOP_OUTAGE_US: u64 = 3_000_000;

/// The node's handle on its tiering.
pub struct Tiering {
    inputs: mpsc::UnboundedSender<Input>,
    status: watch::Receiver<Status>,
    reads: BucketReads,
    completion: Completion,
    is_finishing: AtomicBool,
}

impl Tiering {
    /// Starts the thread, and waits for the claim unless the bucket is away. Call before any shard runs.
    ///
    /// # Errors
    /// The directory must not use the bucket, or the store refuses the directory's very first request.
    pub async fn start(node: &Arc<Node>, mut plan: Plan) -> Result<(), String> {
        node.health.starting("claiming the bucket");
        let store = plan.store.clone();
        let identity = plan.identity;
        let is_new = plan.is_new;
        let completion = plan.completion.clone();
        completion.revoke()?;
        store.report_to(&node.metrics);
        plan.config.epochs = node.shards.iter().filter_map(|mailbox| mailbox.with(node, Shard::epoch)).collect();
        let (inputs, inbox) = mpsc::unbounded_channel();
        let (reporter, status) = watch::channel(Status::default());
        let reads = BucketReads::start(
            &node.runtime,
            &store,
            plan.cache_bytes_max,
            &node.encryption.cipher,
            node.metrics.clone(),
        );
        let tiering = node.tiering.get_or_init(|| Tiering {
            inputs,
            status,
            reads,
            completion,
            is_finishing: AtomicBool::new(false),
        });
        thread::spawn(node, plan, inbox, reporter)?;
        let mut claimed = tiering.wait(START_WAIT, START_OUTAGE_US, |status| status.is_claimed).await;
        if claimed.is_err() && tiering.status.borrow().has_watched {
            // A copy of a running node's directory must not serve clients before its refusal.
            node.health.starting("watching the bucket for another node");
            let timeout = Duration::from_micros(WATCH_US) + START_WAIT;
            claimed = tiering.wait(timeout, START_OUTAGE_US, |status| status.is_claimed).await;
        }
        match claimed {
            _ if node.failure.happened() => return Err(node.failure.wait().await),
            Ok(()) => {
                // The probe and the lifecycle rules lead only to warnings, so the start does not wait for them.
                let check = move || store.connect(Purpose::Tiered(identity)).inspect_err(|why| tracing::warn!("{why}"));
                tokio::task::spawn_blocking(check);
            }
            Err(StoreError::Refused(why)) if is_new => return Err(format!("cannot use {store}: {why}")),
            Err(why) => tracing::warn!(bucket = %store, %why, "serving from the disk until the bucket answers"),
        }
        Ok(())
    }

    /// Completes the bucket, and returns false if the bucket still lacks data. Call after the last connection's end.
    pub async fn finish(&self) -> bool {
        self.is_finishing.store(true, Ordering::SeqCst);
        self.send(Input::Finish);
        if let Err(why) = self.wait(STOP_WAIT, STOP_OUTAGE_US, |status| status.is_finished).await {
            tracing::warn!(%why, "stopped before the bucket had everything: keep the data directory");
            return false;
        }
        self.completion.record();
        tracing::info!("the bucket is complete");
        true
    }

    /// True once the node must acknowledge nothing more.
    pub fn is_finishing(&self) -> bool {
        self.is_finishing.load(Ordering::SeqCst)
    }

    async fn wait(&self, timeout: Duration, outage_us: u64, is_done: fn(&Status) -> bool) -> Result<(), StoreError> {
        let is_hopeless = |(since_us, error): &(u64, StoreError)| {
            matches!(error, StoreError::Refused(_)) || since_us + outage_us <= s3::now_us()
        };
        let mut watched = self.status.clone();
        let ends = watched.wait_for(|status| is_done(status) || status.outage.as_ref().is_some_and(is_hopeless));
        // The status below tells a success from a timeout or from the end of the thread.
        drop(tokio::time::timeout(timeout, ends).await);
        match &*self.status.borrow() {
            status if is_done(status) => Ok(()),
            Status { outage: Some((_, error)), .. } => Err(error.clone()),
            _ => Err(StoreError::Unavailable("the requests take too long".to_owned())),
        }
    }

    /// Takes an operation that `Tier::handles`.
    pub fn submit(&self, shard: ShardId, tag: BlobTag, op: BlobOp) {
        self.send(Input::Op(shard, tag, op));
    }

    /// Takes the background thread's result of such an operation.
    pub fn handle_local(&self, shard: ShardId, tag: BlobTag, done: BlobDone) {
        self.send(Input::Local(shard, tag, done));
    }

    /// Reads from an evicted segment for a merge, and answers the shard.
    pub fn get(&self, node: &Arc<Node>, tag: BlobTag, name: BlobName, at: u64, len: u32) {
        let reads = self.reads.clone();
        let own = node.clone();
        node.runtime
            .spawn(async move { answer(&own, name.shard, Mail::Blob(tag, reads.get_uncached(name, at, len).await)) });
    }

    /// Continues a read whose segment was evicted, and answers the shard.
    pub fn read_blocks(&self, node: &Arc<Node>, shard: ShardId, tag: BlobTag, read: BlockRead) {
        let reads = self.reads.clone();
        let own = node.clone();
        node.runtime.spawn(async move { answer(&own, shard, Mail::Blocks(tag, reads.blocks(read).await)) });
    }

    fn send(&self, input: Input) {
        // The thread ends only after a fatal error.
        let _ = self.inputs.send(input);
    }
}
