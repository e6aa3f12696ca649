// SPDX-License-Identifier: Apache-2.0
//! Checks that the bucket still holds every object that the next owner of a shard needs.
//!
//! Owns: the listing and its schedule. Must not know: what the objects hold.
//!
//! A running owner has everything but the segments' records in its memory, and so can replace any other object.
//! Invariant: an object counts as missing only if the shard needed the object before and after the listing.

use model::ShardId;
use model::storage::BlobName;
use s3::{Store, now_us};
use std::collections::BTreeSet;
use std::time::Duration;
use storage::bucket::names;
use storage::bucket::owner::Owner;
use storage::bucket::store::{Answer, Request};
use tokio::task::JoinSet;

const TIMEOUT_US: u64 = 10_000_000;
/// One request lists this many keys. The pause grows with the requests, so all shards cost the same.
const PAGE_KEYS: usize = 1_000;

/// The needed objects that a listing lacked.
pub(super) struct Listing {
    pub blobs: BTreeSet<BlobName>,
    /// The keys of the claim and of log objects.
    pub log: BTreeSet<String>,
    page_count: u64,
}

pub(super) struct Inventory {
    shard: ShardId,
    pause_us: u64,
    due_us: u64,
    /// At most one listing. `None` means that the store failed, which the lease reports.
    running: JoinSet<Option<Listing>>,
}

impl Inventory {
    pub fn new(shard: ShardId, pause: Duration) -> Inventory {
        let pause_us = pause.as_micros() as u64;
        Inventory { shard, pause_us, due_us: now_us() + pause_us, running: JoinSet::new() }
    }

    /// The owner's looks wake the shard's task every second, so the checks need no timer.
    pub fn is_due(&self) -> bool {
        !self.is_running() && self.due_us <= now_us()
    }

    pub fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Starts a check of the shard's `blobs` and the owner's objects, in place of any running check.
    pub fn begin(&mut self, store: &Store, blobs: Vec<BlobName>, owner: &Owner) {
        let log = owner.inventory();
        let store = store.clone();
        let list = Request::List { prefix: names::shard(self.shard), after: None };
        (self.running, self.due_us) = (JoinSet::new(), now_us() + self.pause_us);
        self.running.spawn(async move {
            let Ok(Answer::Listed(listed)) = store.ask(list, TIMEOUT_US).await else { return None };
            let keys: BTreeSet<String> = listed.into_iter().map(|(key, _)| key).collect();
            Some(Listing {
                blobs: blobs.into_iter().filter(|name| !keys.contains(&names::blob(*name))).collect(),
                log: log.into_iter().filter(|key| !keys.contains(key)).collect(),
                page_count: keys.len().div_ceil(PAGE_KEYS).max(1) as u64,
            })
        });
    }

    /// Waits for the running listing. Returns `None` if none is running, or if the listing failed. Cancel-safe.
    pub async fn next_listing(&mut self) -> Option<Listing> {
        self.running.join_next().await?.ok()?
    }

    /// Returns the listing without the log objects that were trimmed meanwhile, unless the listing proves nothing.
    pub fn finish(&mut self, owner: &Owner, listing: Listing) -> Option<Listing> {
        self.due_us = now_us() + self.pause_us * listing.page_count;
        let log = owner.inventory().into_iter().filter(|key| listing.log.contains(key)).collect();
        // A successor's deletes look like damage, and the lease ends before a successor deletes anything.
        (now_us() < owner.answer_window().end).then_some(Listing { log, ..listing })
    }
}
