// SPDX-License-Identifier: Apache-2.0
//! Tiered storage in a simulated process.
//!
//! Owns: the same routing as the node, between shards, local blobs, the tiering machine and the read cache.
//! Must not know: clients, or the crash schedule. `audit.rs` checks the bucket.

pub mod audit;

use crate::bucket::{self, Port, SimBucket};
use crate::clock::Clock;
use crate::rng::Rng;
use crate::sometimes::Sightings;
use kernel::log::read::BlockRead;
use kernel::segments::segment_index;
use model::storage::{BlobDone, BlobOp, BlobTag, ShardImage};
use model::{Lsn, ShardEpoch, ShardId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use storage::bucket::cache::ReadCache;
use storage::bucket::store::StoreClient;
use storage::encrypted::Cipher;
use storage::tiered::{self, Event, Tier, TierConfig};

/// The bucket and the tier's settings, which all processes of a run share.
#[derive(Clone)]
pub struct Tiering {
    pub options: Options,
    pub bucket: SimBucket,
    pub seen: Rc<RefCell<Seen>>,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// This many processes use local storage before the switch.
    pub local_lives: u64,
    pub local_bytes_max: u64,
    pub cache_bytes_max: u64,
    pub part_bytes: u64,
    pub copy_age_us_max: u64,
    /// The longest extra pause after an operation of the plan. Without pauses, a run would end before the first claim.
    pub gap_us_max: u64,
    pub outage_one_in: u64,
    pub knobs: bucket::Knobs,
}

/// The processes' reports to the audit.
#[derive(Default)]
pub struct Seen {
    /// The time of each backup, with every shard's durable frame at that time.
    pub backups: Vec<(u64, Vec<Lsn>)>,
    pub is_finished: bool,
    pub sightings: Sightings,
}

/// The machines of one process.
pub struct DrivenTier {
    pub tier: Tier,
    cache: ReadCache,
    tier_port: Port,
    cache_port: Port,
    /// The operations on the local blobs whose results may not go straight to their shards.
    local_ops: BTreeMap<(ShardId, BlobTag), BlobOp>,
    seen: Rc<RefCell<Seen>>,
}

/// The cache's tags carry the shard in their upper half.
const SHARD_SHIFT: u32 = 32;

impl Options {
    pub fn draw(seed: u64) -> Options {
        let mut rng = Rng::of(seed, 120);
        let knobs = bucket::Knobs::draw(&mut rng);
        Options {
            local_lives: rng.pick(&[0, 0, 0, 1, 2]),
            local_bytes_max: rng.pick(&[0, 20 << 10, 200 << 10, 1 << 20]),
            cache_bytes_max: rng.pick(&[2 << 20, 64 << 20]),
            part_bytes: rng.pick(&[8 << 10, 1 << 20]),
            copy_age_us_max: knobs.latency_us * rng.pick(&[100, 1_000]),
            gap_us_max: knobs.latency_us * rng.pick(&[4, 20]),
            outage_one_in: rng.pick(&[0, 60]),
            knobs,
        }
    }

    pub fn config(&self, epochs: Vec<ShardEpoch>, seed: u64) -> TierConfig {
        TierConfig {
            format: Default::default(),
            cluster_id: crate::process::CLUSTER_ID,
            epochs,
            local_bytes_max: self.local_bytes_max,
            copy_age_us_max: self.copy_age_us_max,
            part_bytes: self.part_bytes,
            transfers_max: 2,
            spare_bytes: 16 << 10,
            master_key: None,
            key_print: None,
            // The audit's copies stand for directories whose original has stopped.
            lock: "simulated".to_owned(),
            takes_over: false,
            takes_back: false,
            find_index: segment_index::start_of_index,
            cipher: Cipher::default(),
            seed,
        }
    }
}

impl Tiering {
    pub fn new(seed: u64, clock: Clock) -> Tiering {
        let options = Options::draw(seed);
        Tiering {
            bucket: SimBucket::new(clock, Rng::of(seed, 121), options.knobs.clone()),
            options,
            seen: Rc::default(),
        }
    }

    pub fn drive(&self, tier: Tier, seed: u64, cipher: &Cipher) -> DrivenTier {
        DrivenTier {
            tier,
            cache: ReadCache::new(seed, self.options.cache_bytes_max).with_cipher(cipher),
            tier_port: self.bucket.port(0),
            cache_port: self.bucket.port(0),
            local_ops: BTreeMap::new(),
            seen: self.seen.clone(),
        }
    }
}

impl DrivenTier {
    /// Takes a shard's operation, or returns the operation for the local blobs.
    pub fn submit(&mut self, shard: ShardId, tag: BlobTag, op: BlobOp) -> Option<BlobOp> {
        self.local_ops.insert((shard, tag), op.clone());
        if !Tier::handles(&op) {
            return Some(op);
        }
        self.tier.submit(shard, tag, op);
        None
    }

    /// Takes a result of the local blobs, or returns the result for the shard.
    /// As in the node, only the operations of a [`BlockRead`] use the cache.
    pub fn handle_local(
        &mut self,
        shard: ShardId,
        tag: BlobTag,
        done: BlobDone,
        is_block_read: bool,
    ) -> Option<BlobDone> {
        match self.local_ops.remove(&(shard, tag)) {
            Some(op) if Tier::handles(&op) => self.tier.handle_local(shard, tag, done),
            Some(BlobOp::Get { name, at, len }) if tiered::is_evicted(name, &done) => {
                self.saw("evicted segment read");
                let get = if is_block_read { ReadCache::get } else { ReadCache::get_uncached };
                get(&mut self.cache, BlobTag(u64::from(shard.0) << SHARD_SHIFT | tag.0), name, at, len);
            }
            _ => return Some(done),
        }
        None
    }

    /// Restarts a read that has met damage.
    pub fn retry_damaged(&mut self, read: &mut BlockRead) {
        if let Some((name, range)) = read.retry_damaged() {
            self.saw("damaged piece left the cache");
            self.cache.forget(name, range);
        }
    }

    pub fn handle_images(&mut self, wall_ms: u64, images: Vec<ShardImage>, durable: Vec<Lsn>) {
        let seen = &mut *self.seen.borrow_mut();
        seen.sightings.saw_if(images.iter().any(|image| !image.borrowers.is_empty()), "backup waited for lent slots");
        seen.sightings.saw_if(self.tier.stats().waited_us > 0, "spill waited for an eviction");
        seen.backups.push((wall_ms, durable));
        self.tier.handle_images(wall_ms, images);
    }

    /// Runs both machines, and returns their next event. An answer of the cache appears as `Event::Done`.
    pub fn poll_event(&mut self, now_us: u64) -> Option<Event> {
        self.tier_port.pump(now_us, &mut self.tier);
        self.cache_port.pump(now_us, &mut self.cache);
        let event = self.tier.poll_event().or_else(|| {
            let (BlobTag(tag), done) = self.cache.poll_done()?;
            let shard = ShardId((tag >> SHARD_SHIFT) as u32);
            let tag = BlobTag(tag % (1 << SHARD_SHIFT));
            Some(Event::Done { shard, tag, done })
        });
        self.seen.borrow_mut().is_finished |= event == Some(Event::Finished);
        event
    }

    pub fn next_due_us(&self) -> Option<u64> {
        let ports = [self.tier_port.next_due_us(), self.cache_port.next_due_us()];
        ports.into_iter().chain([self.tier.poll_timeout(), self.cache.poll_timeout()]).flatten().min()
    }

    fn saw(&self, what: &'static str) {
        self.seen.borrow_mut().sightings.saw(what);
    }
}

impl fmt::Debug for Tiering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}
