// SPDX-License-Identifier: Apache-2.0
//! Tiered storage: the local disk acknowledges, and a bucket holds old segments and a backup.
//!
//! Owns: the interface to the driver, and the state that the procedures share.
//! Must not know: threads, clocks, HTTP, or the contents of frames and blobs.
//! Source: `docs/internals/tiering.md`.
//!
//! ```text
//! kernel -> gate.rs -> disk -> copier.rs -> bucket -> eviction.rs -> stub.rs
//! images -> backup.rs -> pulse.rs, claims.rs, handover.rs    bucket -> restore.rs -> a new directory
//! ```
//! Reads bypass this machine. A reader tries the disk, and turns to `bucket::cache` after [`is_evicted`].

mod backup;
mod budget;
mod claims;
mod copier;
mod eviction;
pub mod formats;
mod gate;
mod handover;
mod inventory;
mod io;
mod pulse;
pub mod restore;
pub mod stub;
#[cfg(test)]
mod tests;

pub use pulse::WATCH_US;

use crate::bucket::identity::KeyPrint;
use crate::bucket::store::{Outcome, Request, StoreClient, StoreError, StoreRequestId};
use crate::disk::{DirName, Disk, DiskError, DiskOp, FileName, read_all, run};
use crate::encrypted::Cipher;
use budget::Budget;
use formats::Claim;
use inventory::Inventory;
use io::{Io, Tasks};
use model::format::FormatGate;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, ShardImage, StorageError};
use model::{Corrupt, ShardEpoch, ShardId};
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

/// Settings that are fixed for one process.
#[derive(Clone)]
pub struct TierConfig {
    pub cluster_id: [u8; 16],
    pub format: FormatGate,
    /// The epoch of each shard.
    pub epochs: Vec<ShardEpoch>,
    /// The disk budget for segments, stubs and checkpoints.
    pub local_bytes_max: u64,
    pub copy_age_us_max: u64,
    /// The size of one upload request. S3 needs at least 5 MiB.
    pub part_bytes: u64,
    /// This many copies and this many evictions run at once. Each holds `part_bytes` of memory.
    pub transfers_max: usize,
    /// The size of the file `tier.spare`, which should exceed a stub.
    pub spare_bytes: u64,
    /// The key that a restored node needs, unless the operator keeps the key elsewhere.
    pub master_key: Option<[u8; 32]>,
    /// The fingerprint of that key, by which a restore notices the loss of the key.
    pub key_print: Option<KeyPrint>,
    /// Names the lock on the directory within one boot of one machine. Empty if unknown.
    pub lock: String,
    /// Take the bucket although another node runs there.
    pub takes_over: bool,
    /// Take the bucket although another directory has used it since, and delete the data of that directory.
    pub takes_back: bool,
    pub find_index: stub::FindIndex,
    /// Encrypts stubs and backups. The driver encrypts the operations of [`Event::Run`].
    pub cipher: Cipher,
    /// Fresh random bits for each process, which tell copies of a directory apart.
    pub seed: u64,
}

/// An order or a report for the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// Run the operation on the local blobs, and pass its result to [`Tier::handle_local`].
    Run { shard: ShardId, tag: BlobTag, op: BlobOp },
    /// Answer the shard's operation.
    Done { shard: ShardId, tag: BlobTag, done: BlobDone },
    /// Tell the shard that only the bucket holds this segment.
    Evicted(BlobName),
    /// Call [`Tier::handle_images`].
    ImagesWanted,
    /// Ask every shard for a checkpoint.
    CheckpointWanted,
    /// The directory owns the bucket.
    Claimed,
    /// Stop the process, because the directory must not use the bucket.
    Refused(Refusal),
    /// The bucket is complete after [`Tier::finish`], so a cluster can continue there.
    Finished,
    /// The object with this key was missing or damaged, and the disk supplies a new copy.
    Mended(String),
    /// A message for the operator.
    Warning(String),
}

/// The reason why a directory must not use a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another node's pulse has changed within this time.
    InUse {
        age_s: u64,
    },
    Outdated,
    OtherBucket,
    OtherCluster,
    Clustered,
    /// The object with this key is unreadable.
    Damaged(String),
}

/// Statistics for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierStats {
    pub local_bytes: u64,
    pub evicted_bytes: u64,
    /// Blobs that wait for their copy.
    pub backlog_bytes: u64,
    /// Evicted segments that the last listing did not find.
    pub lost_count: u64,
    /// The total time that spills have waited for room.
    pub waited_us: u64,
    /// The wall-clock time of the newest backup.
    pub backup_ms: Option<u64>,
    /// The version of the key ring that this process has seen in the bucket, or 0.
    pub key_version: u16,
}

/// The tiering of all shards of a directory.
///
/// After any input or disk completion, the driver drains [`StoreClient::poll_request`] and then [`Tier::poll_event`].
pub struct Tier {
    tasks: Tasks,
    shared: Rc<Shared>,
}

/// No procedure holds a borrow across an `await`.
struct Shared {
    io: Rc<Io>,
    config: TierConfig,
    inventory: RefCell<Inventory>,
    budget: RefCell<Budget>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    events: VecDeque<Event>,
    /// Answers of the driver that no procedure has taken yet.
    finished: BTreeMap<(ShardId, BlobTag), BlobDone>,
    images: Option<(u64, Vec<ShardImage>)>,
    /// The bytes so far of each blob that is written in chunks.
    unfinished: BTreeMap<BlobName, u64>,
    /// The blobs of the running backup. Their deletes wait for their copies.
    pinned: BTreeSet<BlobName>,
    /// The send time of the unanswered probe.
    probed_us: Option<u64>,
    claim: Option<Claim>,
    /// The number of blobs that had arrived before the newest claim.
    claimed_arrivals: u64,
    is_claiming: bool,
    cannot_claim: bool,
    owns_bucket: bool,
    /// An eviction has failed since the last backup.
    has_setback: bool,
    is_finishing: bool,
    has_watched: bool,
    lost_count: u64,
    waited_us: u64,
    key_version: u16,
}

/// True if the directory has ever claimed a bucket.
pub fn is_tiered(disk: &mut dyn Disk) -> Result<bool, StorageError> {
    read_claim(disk).map(|claim| claim.is_some())
}

/// True if the result of a local read of `name` means that the reader must turn to the bucket.
pub fn is_evicted(name: BlobName, done: &BlobDone) -> bool {
    name.kind == BlobKind::Segment && matches!(done, BlobDone::Got(Err(StorageError::Missing { .. })))
}

fn read_claim(disk: &mut dyn Disk) -> Result<Option<Claim>, StorageError> {
    const CLAIM_BYTES_MAX: u64 = 4096;
    let why = "the checksum is wrong. Replace the file with the bucket's last object under tier/claim/".to_owned();
    let damage = StorageError::Corrupt(Corrupt { name: FileName::Tier.to_string(), at: 0, why });
    match read_all(disk, FileName::Tier, 0, CLAIM_BYTES_MAX) {
        Ok(bytes) => Claim::decode(bytes.into()).map(Some).ok_or(damage),
        Err(DiskError::Missing) => Ok(None),
        Err(error) => Err(error.on(FileName::Tier)),
    }
}

impl Tier {
    /// Reads the directory, but not the bucket. Call after the shards' recovery and before their first operation.
    pub fn open(mut disk: Box<dyn Disk>, config: TierConfig) -> Result<Tier, StorageError> {
        // The claim must be durable before this process puts the claim into the bucket.
        run(&mut *disk, DiskOp::SyncDir { dir: DirName::Root }).map_err(|error| error.on(FileName::Tier))?;
        let claim = read_claim(&mut *disk)?;
        let inventory = Inventory::read(&mut *disk, config.shards(), &config.cipher)?;
        let events = inventory.evicted.keys().copied().map(Event::Evicted).collect();
        let tasks = Tasks::new(disk, config.seed);
        let shared = Rc::new(Shared {
            io: tasks.io.clone(),
            budget: RefCell::new(Budget::new(config.local_bytes_max, inventory.disk_bytes())),
            inventory: RefCell::new(inventory),
            state: RefCell::new(State { events, claim, ..State::default() }),
            config,
        });
        let mut tier = Tier { tasks, shared };
        tier.spawn(Shared::keep_backups);
        tier.spawn(Shared::watch_bucket);
        tier.spawn(Shared::keep_pulse);
        for _ in 0..tier.shared.config.transfers_max {
            tier.spawn(Shared::copy_blobs);
            tier.spawn(Shared::evict_segments);
        }
        Ok(tier)
    }

    fn spawn(&mut self, procedure: impl AsyncFnOnce(&Shared) + 'static) {
        let shared = self.shared.clone();
        self.tasks.spawn(async move { procedure(&shared).await });
    }

    /// True if the driver must pass this operation of a shard to [`Tier::submit`].
    pub fn handles(op: &BlobOp) -> bool {
        match op {
            BlobOp::Put { name, .. } | BlobOp::PutChunk { name, .. } | BlobOp::Delete { name } => {
                matches!(name.kind, BlobKind::Segment | BlobKind::Checkpoint)
            }
            BlobOp::Reserve { .. } | BlobOp::UseReserve { .. } => true,
            BlobOp::Get { .. } | BlobOp::List { .. } => false,
        }
    }

    /// Takes a shard's operation. [`Event::Run`] and [`Event::Done`] follow.
    pub fn submit(&mut self, shard: ShardId, tag: BlobTag, op: BlobOp) {
        self.spawn(async move |shared: &Shared| shared.pass(shard, tag, op).await);
    }

    pub fn handle_local(&mut self, shard: ShardId, tag: BlobTag, done: BlobDone) {
        self.shared.state().finished.insert((shard, tag), done);
    }

    /// Takes the images of all shards, in order. The images must show one instant, at or after `wall_ms`.
    pub fn handle_images(&mut self, wall_ms: u64, images: Vec<ShardImage>) {
        self.shared.state().images = Some((wall_ms, images));
    }

    /// Starts the last backup. The node must acknowledge nothing from now on.
    pub fn finish(&mut self) {
        self.shared.state().is_finishing = true;
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.shared.state().events.pop_front()
    }

    /// True if the start has met another directory's pulse, which delays the claim by up to [`WATCH_US`].
    pub fn has_watched(&self) -> bool {
        self.shared.state().has_watched
    }

    /// The start and the last error of the longest current series of failed requests.
    pub fn outage(&self) -> Option<(u64, StoreError)> {
        self.shared.io.outage()
    }

    /// Takes time in proportion to the number of blobs.
    pub fn stats(&self) -> TierStats {
        let inventory = self.shared.inventory();
        let state = self.shared.state();
        let backlog = inventory.local.iter().filter(|(name, _)| inventory.awaits_copy(**name));
        TierStats {
            local_bytes: self.shared.budget().used_bytes(),
            evicted_bytes: inventory.evicted.values().map(|evicted| evicted.bytes).sum(),
            backlog_bytes: backlog.map(|(_, local)| local.bytes).sum(),
            lost_count: state.lost_count,
            waited_us: state.waited_us,
            key_version: state.key_version,
            backup_ms: state.claim.as_ref().and_then(|claim| claim.backup).map(|backup| backup.taken_ms),
        }
    }
}

impl StoreClient for Tier {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.tasks.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        self.tasks.handle_outcome(now_us, id, outcome);
    }

    fn poll_timeout(&self) -> Option<u64> {
        // A driver that has just polled for requests must not sleep on new events.
        if self.shared.state().events.is_empty() { self.tasks.poll_timeout() } else { Some(0) }
    }
}

impl TierConfig {
    fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.epochs.len() as u32).map(ShardId)
    }
}

impl Shared {
    fn inventory(&self) -> RefMut<'_, Inventory> {
        self.inventory.borrow_mut()
    }

    fn budget(&self) -> RefMut<'_, Budget> {
        self.budget.borrow_mut()
    }

    fn state(&self) -> RefMut<'_, State> {
        self.state.borrow_mut()
    }

    fn owns_bucket(&self) -> bool {
        self.state().owns_bucket
    }

    fn emit(&self, event: Event) {
        self.state().events.push_back(event);
    }

    fn warn(&self, text: String) {
        self.emit(Event::Warning(text));
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::InUse { age_s } => {
                return write!(f, "a node wrote to this bucket {age_s} s ago; stop it, or pass `--take-over`");
            }
            Refusal::Outdated => {
                "another copy of this data directory has used the bucket, so this copy is outdated. To give up this \
                 copy's records, use the other copy or `polylog restore`. To give up the other copy's records, pass \
                 `--take-back`"
            }
            Refusal::OtherBucket => {
                "the bucket lacks this data directory's claims. Set bucket.url to the bucket and prefix that the \
                 directory used before, and remove any lifecycle rule that deletes objects. If the claims are gone for \
                 good, pass `--take-back`"
            }
            Refusal::OtherCluster => {
                "the bucket belongs to another cluster. Choose another prefix, or recover that cluster with \
                 `polylog restore`"
            }
            Refusal::Clustered => {
                "nodes with storage = \"bucket\" own the bucket. Start with storage = \"bucket\" and an empty data \
                 directory"
            }
            Refusal::Damaged(key) => {
                let advice = if key.contains("claim/") { ". If the version is right, delete that claim" } else { "" };
                return write!(f, "the object {key} is damaged, or a newer version wrote it{advice}");
            }
        })
    }
}
