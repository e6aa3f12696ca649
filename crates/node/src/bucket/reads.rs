// SPDX-License-Identifier: Apache-2.0
//! Shares one [`ReadCache`] between all shards of a node.
//!
//! Owns: the task that drives the cache. Must not know: who reads.
//! No thread waits for the bucket. The shards bound their reads, and thereby the task's queue.

use crate::process::machine;
use crate::settings::Settings;
use contract::settings::{GIB, MIB};
use kernel::log::read::{BlockRead, VerifiedBlocks};
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, StorageError};
use ops::Metrics;
use s3::{Driver, Store};
use secrets::random;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use storage::bucket::cache::{CacheStats, ReadCache};
use storage::encrypted::Cipher;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

#[derive(Clone)]
pub struct BucketReads {
    orders: mpsc::UnboundedSender<Order>,
}

enum Order {
    Get(Get),
    GetUncached(Get),
    Forget(BlobName, Range<u64>),
}

struct Get {
    name: BlobName,
    at: u64,
    len: u32,
    answer: oneshot::Sender<BlobDone>,
}

pub fn cache_bytes_max(settings: &Settings) -> u64 {
    let memory_bytes = settings.memory_bytes_max.unwrap_or_else(machine::memory_limit_bytes);
    settings.tier_cache_bytes_max.unwrap_or((memory_bytes / 16).clamp(4 * MIB, GIB))
}

impl BucketReads {
    pub fn start(
        runtime: &Handle,
        store: &Store,
        bytes_max: u64,
        cipher: &Cipher,
        metrics: Arc<Metrics>,
    ) -> BucketReads {
        let (orders, inbox) = mpsc::unbounded_channel();
        let cache = ReadCache::new(random::seed(), bytes_max).with_cipher(cipher);
        runtime.spawn(serve(cache, Driver::new(store), inbox, metrics));
        BucketReads { orders }
    }

    /// Reads unverified bytes past the cache, so that a second read can mend the damage of a download.
    pub async fn get_uncached(&self, name: BlobName, at: u64, len: u32) -> BlobDone {
        self.get(Order::GetUncached, name, at, len).await
    }

    /// Reads and verifies the remaining blocks. Damaged chunks leave the cache, and are downloaded again.
    pub async fn blocks(&self, mut read: BlockRead) -> VerifiedBlocks {
        loop {
            while let Some(BlobOp::Get { name, at, len }) = read.next_op() {
                read.take(self.get(Order::Get, name, at, len).await);
            }
            let Some((name, range)) = read.retry_damaged() else { return read.finish() };
            self.order(Order::Forget(name, range));
        }
    }

    async fn get(&self, order: fn(Get) -> Order, name: BlobName, at: u64, len: u32) -> BlobDone {
        let (answer, done) = oneshot::channel();
        self.order(order(Get { name, at, len, answer }));
        done.await.unwrap_or(BlobDone::Got(Err(StorageError::Closed)))
    }

    fn order(&self, order: Order) {
        // The task ends only with the process.
        let _ = self.orders.send(order);
    }
}

async fn serve(
    mut cache: ReadCache,
    mut driver: Driver,
    mut inbox: mpsc::UnboundedReceiver<Order>,
    metrics: Arc<Metrics>,
) {
    let mut readers = HashMap::new();
    for tag in (0..).map(BlobTag) {
        let before = cache.stats();
        tokio::select! {
            () = driver.turn(&mut cache) => {}
            order = inbox.recv() => match order {
                Some(Order::Get(Get { name, at, len, answer })) => {
                    readers.insert(tag, answer);
                    cache.get(tag, name, at, len);
                }
                Some(Order::GetUncached(Get { name, at, len, answer })) => {
                    readers.insert(tag, answer);
                    cache.get_uncached(tag, name, at, len);
                }
                Some(Order::Forget(name, range)) => cache.forget(name, range),
                None => return,
            },
        }
        while let Some((tag, done)) = cache.poll_done() {
            count_read(&metrics, &done);
            if let Some(reader) = readers.remove(&tag) {
                // A reader is gone if its shard has left the node.
                let _ = reader.send(done);
            }
        }
        count_cache(&metrics, before, cache.stats());
    }
}

fn count_read(metrics: &Metrics, done: &BlobDone) {
    match done {
        BlobDone::Got(Ok(bytes)) => metrics.blob_read_bytes.add(bytes.len() as u64),
        BlobDone::Got(Err(error)) => {
            metrics.blob_read_failures.add(1);
            // Clients retry at once, so the log thins out.
            if metrics.blob_read_failures.get().is_power_of_two() {
                tracing::warn!(%error, "cannot read stored records");
            }
        }
        _ => {}
    }
}

fn count_cache(metrics: &Metrics, before: CacheStats, now: CacheStats) {
    metrics.tier.cache_bytes.set(now.held_bytes);
    metrics.tier.cache_hits.add(now.hits - before.hits);
    metrics.tier.cache_misses.add(now.misses - before.misses);
}
