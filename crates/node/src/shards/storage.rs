// SPDX-License-Identifier: Apache-2.0
//! Opens the storage and recovers its shards.
//!
//! Owns: the choice of the back end, the directory's lock and identity, the order of recovery.
//! Must not know: sockets, threads.
//!
//! ```text
//! key -> lock -> identity (created if missing) -> for each shard: read the checkpoint, and the WAL from there
//!     -> for each shard: open the WAL, replay -> mark the identity as complete -> hello to every shard
//! ```
//! Invariant: a start reads all shards before its first write, so the refusal of a newer format changes nothing.
//! In a bucket, a start recovers nothing: each shard opens later, on the node that claims the shard.

use super::{budgets, volume};
use crate::bucket::affiliation;
use crate::bucket::tiering::Completion;
use crate::encryption::{self, Encryption, Home};
use crate::heads::Heads;
use crate::process::clock::Clock;
use crate::settings::StorageMode;
use crate::shards::read_pool::ReadPool;
use bytes::Bytes;
use contract::settings::Values;
use kernel::Shard;
use kernel::mirror::ancestry::HistoryId;
use kernel::shard::{
    BUCKET_BYTES, Budgets, DeclaredBudget, Loaded, MERGED_BYTES_MAX, OpenError, SHARED_BYTES_MIN, ShardConfig,
    check_known,
};
use model::base64;
use model::format::{Format, FormatGate};
use model::limits::BLOCK_BYTES;
use model::storage::{BlobKind, Blobs, StorageError, Wal, WalDone, WalOp, WalOpened};
use model::{Lsn, ShardEpoch, ShardId};
use ops::Health;
use s3::{Purpose, Store};
use secrets::outer_keys::{KeySource, OuterKeys};
use secrets::{key_ring, random};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use storage::disk::deferred::DeferredDisk;
use storage::disk::real::{DirLock, RealDisk};
use storage::disk::{DirName, list};
use storage::encrypted::{Cipher, Decrypted, EncryptedBlobs, EncryptedWal, RingId};
use storage::identity::{self, Identity};
use storage::local::blobs::LocalBlobs;
use storage::local::wal::scan::WalScan;
use storage::local::wal::{LocalWal, SlotPreparation, WalOptions};
use storage::memory::{MemoryStorage, MemoryWal};
use storage::tiered::{self, stub::WithStubs};

/// The default ignores the CPU count. Topics feed bound queues only within a shard, and a server must behave like a
/// laptop.
const SHARDS_DEFAULT: u32 = 1;
/// Enough shards for up to four nodes. Each busy shard costs puts, so the default is no higher.
const BUCKET_SHARDS_DEFAULT: u32 = 4;
/// Disk space for volatile records that overflow memory. Durable data shares the same disk.
const SCRATCH_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// The settings that storage and recovery need.
#[derive(Clone, Debug)]
pub struct StorageSettings {
    pub mode: StorageMode,
    pub data_dir: PathBuf,
    pub key_source: KeySource,
    /// The requested count. A directory with fewer shards grows.
    pub shards: Option<u32>,
    /// The memory limit suffices for this many shards.
    pub shards_max: u32,
    /// Total for all shards.
    pub tail_bytes_max: u64,
    /// Total for all shards.
    pub block_cache_bytes_max: u64,
    pub fetch_bytes_max: u64,
    pub declared_bytes_max: u64,
    pub volatile_bytes_max: u64,
    pub lease_bytes_max: u64,
    pub slot_bytes: Option<u64>,
    pub retention_check_ms: u64,
    pub recoverable_ms: u64,
    pub trusts_clock_at_start: bool,
    /// See [`ShardConfig::is_disk_short`].
    pub is_disk_short: Arc<AtomicBool>,
    pub producer_expiry_ms: u64,
    pub transactional_id_expiry_ms: u64,
    /// Total for all shards.
    pub producers_max: u32,
    pub validator: Arc<dyn kernel::api::check::Validator>,
    pub heads: Heads,
    pub versions: cluster::Versions,
    /// Configures the heads' coordinators.
    pub values: Values,
}

enum BackEnd {
    /// All other disk handles derive from `disk` and share its open files.
    Local {
        identity: Identity,
        disk: RealDisk,
        _lock: DirLock,
    },
    Memory(MemoryStorage),
    /// `disk` holds only scratch files.
    Bucket {
        cluster_id: [u8; 16],
        store: Store,
        disk: RealDisk,
        _lock: DirLock,
    },
}

/// An opened back end.
pub struct Storage {
    /// 22 characters.
    pub cluster_id: String,
    pub format: FormatGate,
    pub encryption: Arc<Encryption>,
    settings: StorageSettings,
    shard_count: u32,
    back_end: BackEnd,
}

/// A shard's WAL on any back end.
pub enum AnyWal {
    Local(Box<EncryptedWal<LocalWal<DeferredDisk<RealDisk>>>>),
    Memory(MemoryWal),
}

impl AnyWal {
    /// Stages an operation.
    pub fn submit(&mut self, op: WalOp) {
        match self {
            AnyWal::Local(wal) => wal.submit(op),
            AnyWal::Memory(wal) => wal.submit(op),
        }
    }

    /// Queues the next disk operations, and returns the next completion.
    pub fn poll_done(&mut self) -> Option<WalDone> {
        match self {
            AnyWal::Local(wal) => wal.poll_done(),
            AnyWal::Memory(wal) => wal.poll_done(),
        }
    }

    /// The queue of the WAL's disk operations, or `None` for in-memory storage.
    pub fn disk(&mut self) -> Option<&mut DeferredDisk<RealDisk>> {
        match self {
            AnyWal::Local(wal) => Some(wal.inner.disk()),
            AnyWal::Memory(_) => None,
        }
    }

    /// Takes a slot for another thread to zero-fill.
    pub fn take_preparation(&mut self) -> Option<SlotPreparation> {
        match self {
            AnyWal::Local(wal) => wal.inner.take_preparation(),
            AnyWal::Memory(_) => None,
        }
    }

    /// Reports that the slot cannot be filled at the moment.
    pub fn preparation_fails(&mut self, error: StorageError) {
        if let AnyWal::Local(wal) = self {
            wal.inner.preparation_fails(error);
        }
    }

    /// Hands back a filled slot.
    pub fn give_preparation(&mut self, preparation: SlotPreparation) {
        if let AnyWal::Local(wal) = self {
            wal.inner.give_preparation(preparation);
        }
    }
}

/// A shard as a start has read it, before any write.
struct ReadShard {
    config: ShardConfig,
    loaded: Loaded,
    /// `None` for in-memory storage.
    log: Option<(WalOptions, WalScan)>,
    checkpoint_us: u64,
    log_us: u64,
}

/// The recovered shards and their WALs.
pub struct Recovered {
    /// `None` for a shard in a bucket.
    pub shards: Vec<Option<Shard>>,
    pub wals: Vec<AnyWal>,
}

impl Storage {
    /// Locks the directory and reads or creates its identity.
    ///
    /// # Errors
    /// The directory is unusable. The message is meant for the operator.
    pub fn open(settings: &StorageSettings) -> Result<Storage, String> {
        if let Some(wanted) = settings.shards.filter(|wanted| *wanted > settings.shards_max) {
            let most = settings.shards_max;
            return Err(format!("this node has memory for {most} shards, not {wanted}. Raise memory.bytes_max"));
        }
        let keys = settings.key_source.read()?;
        if settings.mode == StorageMode::Memory {
            return Ok(Storage {
                cluster_id: base64::write_id(&random::bytes::<16>()),
                format: FormatGate::default(),
                encryption: Arc::default(),
                settings: settings.clone(),
                shard_count: settings.shards.unwrap_or(SHARDS_DEFAULT),
                back_end: BackEnd::Memory(MemoryStorage::new()),
            });
        }
        // The lock would create a file, and a refused key must change nothing.
        key_ring::unlock(&settings.data_dir, &keys)?;
        let dir = settings.data_dir.display();
        let lock = DirLock::take(&settings.data_dir).map_err(|error| error.to_string())?;
        let mut disk = RealDisk::open(&settings.data_dir).map_err(|error| error.to_string())?;
        check_mode(settings, &mut disk).map_err(|why| format!("data directory {dir}: {why}"))?;
        let shards_wanted = settings.shards.unwrap_or(SHARDS_DEFAULT);
        let cipher = unlock_or_found(settings, &keys)?;
        let mut identity = identity::open_with_ring(&mut disk, random::bytes(), shards_wanted, cipher.ring_id())
            .map_err(|error| format!("data directory {dir}: {error}"))?;
        if !identity.made {
            identity.format = identity.format.min(settings.versions.format);
        }
        settings.versions.admit_format(identity.format).map_err(|why| format!("data directory {dir}: {why}"))?;
        let shard_count = grown_count(settings, &identity).map_err(|why| format!("data directory {dir}: {why}"))?;
        let home = Home::Directory(settings.data_dir.clone());
        Ok(Storage {
            cluster_id: base64::write_id(&identity.cluster_id),
            format: FormatGate::new(identity.format),
            encryption: Arc::new(Encryption::new(cipher, settings.key_source.clone(), keys, home)),
            settings: settings.clone(),
            shard_count,
            back_end: BackEnd::Local { identity, disk, _lock: lock },
        })
    }

    /// Locks the directory, probes the store, and reads or creates the bucket's identity.
    ///
    /// # Errors
    /// The directory or the bucket is unusable. The message is meant for the operator.
    pub fn open_bucket(settings: &StorageSettings, store: Store) -> Result<Storage, String> {
        let keys = settings.key_source.read()?;
        // The lock and the probe write, and a refused key must change nothing.
        let found = store.find_identity().map_err(|error| error.to_string())?;
        found.map(|identity| store.unlock(&identity, &keys)).transpose()?;
        let dir = settings.data_dir.display();
        let lock = DirLock::take(&settings.data_dir).map_err(|error| error.to_string())?;
        let mut disk = RealDisk::open(&settings.data_dir).map_err(|error| error.to_string())?;
        if let Some(own) = identity::read(&mut disk).map_err(|error| format!("data directory {dir}: {error}"))? {
            check_copied(settings, &own, &store)?;
        }
        affiliation::check(&settings.data_dir, &store)?;
        let shard_count = settings.shards.unwrap_or(BUCKET_SHARDS_DEFAULT);
        let key_ring = if found.is_none() { found_ring(settings, &store, &keys)? } else { None };
        let purpose = Purpose::Bucket { shard_count, format: settings.versions.format, key_ring };
        let identity = store.connect(purpose).map_err(|error| error.to_string())?;
        settings.versions.admit_format(identity.format).map_err(|why| format!("cannot use {store}: {why}"))?;
        if settings.shards.is_some_and(|wanted| wanted != identity.shard_count) {
            tracing::info!("the setting `shards` counts only for a new cluster; `polylog shard add` adds shards");
        }
        let cipher = store.unlock(&identity, &keys)?;
        let home = Home::Bucket(store.clone());
        affiliation::remember(&settings.data_dir, &identity.cluster_id)?;
        Ok(Storage {
            cluster_id: base64::write_id(&identity.cluster_id),
            format: FormatGate::new(identity.format),
            encryption: Arc::new(Encryption::new(cipher, settings.key_source.clone(), keys, home)),
            settings: settings.clone(),
            shard_count: identity.shard_count,
            back_end: BackEnd::Bucket { cluster_id: identity.cluster_id, store, disk, _lock: lock },
        })
    }

    /// The store, the cluster id and the scratch disk, if the log is in a bucket.
    pub fn bucket(&self) -> Option<(&Store, [u8; 16], &RealDisk)> {
        let BackEnd::Bucket { store, cluster_id, disk, .. } = &self.back_end else { return None };
        Some((store, *cluster_id, disk))
    }

    /// The store and the bucket's identity, if the log is in a bucket.
    pub fn cluster(&self) -> Option<(&Store, Identity)> {
        let (store, cluster_id, _) = self.bucket()?;
        let format = self.format.get();
        let key_ring = self.encryption.cipher.ring_id();
        Some((store, Identity { cluster_id, shard_count: self.shard_count, made: true, format, key_ring }))
    }

    /// The directory's identity and a disk handle, if segments move to a bucket.
    pub fn tiered(&self) -> Option<(Identity, RealDisk)> {
        let BackEnd::Local { identity, disk, .. } = &self.back_end else { return None };
        (self.mode() == StorageMode::Tiered)
            .then(|| (Identity { shard_count: self.shard_count, ..*identity }, disk.another()))
    }

    pub fn has_local_log(&self) -> bool {
        matches!(self.back_end, BackEnd::Local { .. })
    }

    /// The value of the `storage` setting.
    pub fn mode(&self) -> StorageMode {
        self.settings.mode
    }

    /// Recovers every shard, then gives each shard the epochs of all shards.
    ///
    /// # Errors
    /// Data is damaged or missing. The message gives the location.
    pub fn recover(&mut self, health: &Health, clock: Clock) -> Result<Recovered, String> {
        if self.bucket().is_some() {
            return Ok(Recovered { shards: (0..self.shard_count).map(|_| None).collect(), wals: Vec::new() });
        }
        let mut shards = Vec::new();
        let mut wals = Vec::new();
        let all = self.shard_configs().into_iter().map(|config| self.read_shard(config, health, clock));
        for read in all.collect::<Result<Vec<_>, _>>()? {
            let (opened, wal) = self.recover_shard(read, health, clock)?;
            shards.push(opened);
            wals.push(wal);
        }
        if let BackEnd::Local { identity, disk, .. } = &mut self.back_end {
            // New shards count only once their logs exist, so a crash before this write leaves the earlier count.
            let grown = Identity { shard_count: self.shard_count, ..*identity };
            *identity = identity::finish(disk, grown).map_err(|error| error.to_string())?;
        }
        let epochs: Arc<[ShardEpoch]> = shards.iter().map(Shard::epoch).collect();
        for shard in &mut shards {
            shard.hello(clock.now(), epochs.clone());
        }
        Ok(Recovered { shards: shards.into_iter().map(Some).collect(), wals })
    }

    /// The budgets that the node's shards divide.
    pub fn budgets(&self) -> Budgets {
        Budgets {
            tail_bytes_max: self.settings.tail_bytes_max,
            block_cache_bytes_max: self.settings.block_cache_bytes_max,
            queue_cache_bytes_max: self.settings.fetch_bytes_max / 2,
            lease_bytes_max: self.settings.lease_bytes_max,
            scratch_bytes_max: if self.disk().is_some() { SCRATCH_BYTES_MAX } else { 0 },
            producers_max: self.settings.producers_max,
        }
    }

    /// The flag that tells all shards of a nearly full disk.
    pub fn is_disk_short(&self) -> Arc<AtomicBool> {
        self.settings.is_disk_short.clone()
    }

    /// Each shard's settings, with its part of the budgets on a node that holds all shards.
    pub fn shard_configs(&self) -> Vec<ShardConfig> {
        let count_max = if self.bucket().is_some() { cluster::layout::SHARDS_MAX } else { self.shard_count };
        let declared = DeclaredBudget::new(self.settings.declared_bytes_max, count_max);
        let is_tiered = self.tiered().is_some();
        let storage_bytes = match &self.back_end {
            BackEnd::Local { .. } if !is_tiered => volume::size_bytes(&self.settings.data_dir).unwrap_or(0),
            BackEnd::Memory(_) => 0,
            BackEnd::Local { .. } | BackEnd::Bucket { .. } => BUCKET_BYTES,
        };
        let volatile_used = kernel::shard::SharedUsage::default();
        let part = budgets::part(self.budgets(), self.shard_count);
        let config = |shard| ShardConfig {
            shard,
            storage_bytes,
            declared: declared.clone(),
            shard_count: self.shard_count,
            format: self.format.clone(),
            is_in_bucket: self.bucket().is_some(),
            tail_bytes_max: part.tail_bytes_max,
            block_cache_bytes_max: part.block_cache_bytes_max,
            queue_cache_bytes_max: part.queue_cache_bytes_max,
            scratch_bytes_max: part.scratch_bytes_max,
            retention_check_ms: self.settings.retention_check_ms,
            recoverable_ms: self.settings.recoverable_ms,
            is_disk_short: self.is_disk_short(),
            stores_time: true,
            trusts_clock_at_start: self.settings.trusts_clock_at_start,
            producer_expiry_ms: self.settings.producer_expiry_ms,
            transactional_id_expiry_ms: self.settings.transactional_id_expiry_ms,
            // The cluster's id is random. Versions without transactions issued ids under the prefix 0.
            producer_prefix: (model::crc::crc32c(self.cluster_id.as_bytes()) as u16).max(1),
            // Each opening draws its own.
            history: HistoryId::UNKNOWN,
            producers_max: part.producers_max,
            lent_batch_bytes_min: BLOCK_BYTES as u64,
            shared_bytes_min: SHARED_BYTES_MIN,
            whole_queues_max: kernel::shard::WHOLE_QUEUES_MAX,
            is_tiered,
            // A merged segment must fit into the disk budget beside its sources.
            merged_bytes_max: if is_tiered { 4 * self.shard_tail_bytes_max() } else { MERGED_BYTES_MAX },
            lease_bytes_max: part.lease_bytes_max,
            volatile_bytes_max: self.settings.volatile_bytes_max,
            volatile_used: volatile_used.clone(),
            validator: Some(self.settings.validator.clone()),
        };
        (0..self.shard_count).map(ShardId).map(config).collect()
    }

    fn read_shard(&self, config: ShardConfig, health: &Health, clock: Clock) -> Result<ReadShard, String> {
        let shard = config.shard;
        let failed = |error: OpenError| format!("cannot open shard {shard}: {}", OpenErrorText(&error));
        let started_us = clock.mono_us();
        health.starting(format!("shard {shard}: reading its checkpoint"));
        let loaded = Loaded::load(&config, &mut ReadPool::new(|| self.blobs_for_loading())).map_err(failed)?;
        let loaded_us = clock.mono_us();
        health.starting(format!("shard {shard}: reading its log"));
        let mut log = None;
        if let BackEnd::Local { identity, disk, .. } = &self.back_end {
            let mut options = WalOptions {
                epoch_min: loaded.epoch(),
                lent: loaded.lent_slots(),
                nonce: random::seed(),
                may_create: !identity.made || shard.0 >= identity.shard_count,
                ..self.wal_options(shard, identity)
            };
            let found = LocalWal::read(&mut disk.another(), &options, loaded.wal_from())
                .map_err(|error| wal_failure(shard, &loaded, &error))?;
            // A closed segment may return or be salvaged, so its unknown slots must not be reused.
            options.lent.extend(loaded.closed_epoch().into_iter().flat_map(|epoch| found.may_be_lent(epoch)));
            let frames = self.open_frames(shard, found.frames.iter().map(|frame| (frame.lsn, frame.body.clone())))?;
            let frames = frames.iter().map(|(lsn, body)| (*lsn, body));
            let machines = self.settings.heads.coordinators(&self.settings.values);
            check_known(shard, loaded.checkpoints(), frames, &machines).map_err(failed)?;
            log = Some((options, found));
        }
        Ok(ReadShard {
            config,
            loaded,
            log,
            checkpoint_us: loaded_us - started_us,
            log_us: clock.mono_us() - loaded_us,
        })
    }

    fn recover_shard(&self, read: ReadShard, health: &Health, clock: Clock) -> Result<(Shard, AnyWal), String> {
        let ReadShard { config, loaded, log, checkpoint_us, log_us } = read;
        let shard = config.shard;
        let failed = |error: &dyn std::fmt::Display| format!("cannot open shard {shard}: {error}");
        let started_us = clock.mono_us();
        if let BackEnd::Local { disk, .. } = &self.back_end {
            let removed = LocalBlobs::new(disk.another()).clean_tmp(shard).map_err(|error| failed(&error))?;
            if removed > 0 {
                tracing::info!(%shard, removed, "removed incomplete files from the previous run");
            }
        }
        let (wal, opened) = self.open_wal(shard, &loaded, log)?;
        if let Some((file, at)) = &opened.torn_at {
            tracing::info!(%shard, file, at, "discarded a torn write at the end of the WAL; no synced data \
                was lost");
        }
        health.starting(format!("shard {shard}: replaying {} frames", opened.frames.len()));
        let read_us = clock.mono_us();
        let frames = opened.frames.len();
        let log_bytes = opened.frames.iter().map(|(_, body)| body.len()).sum::<usize>();
        let objects = loaded.objects();
        let segments = loaded.segments();
        let runs = loaded.runs();
        let machines = self.settings.heads.coordinators(&self.settings.values);
        let config = ShardConfig { history: HistoryId(random::seed()), ..config };
        let opened_shard = Shard::open(config, loaded, opened, machines, clock.now())
            .map_err(|error| failed(&OpenErrorText(&error)))?;
        // These stats determine the startup time. docs/internals/recovery.md has the formula.
        tracing::info!(
            %shard,
            epoch = opened_shard.epoch().0,
            objects,
            segments,
            runs,
            frames,
            log_bytes,
            checkpoint_ms = checkpoint_us / 1000,
            log_ms = (log_us + read_us - started_us) / 1000,
            fold_ms = (clock.mono_us() - read_us) / 1000,
            "shard recovered"
        );
        Ok((opened_shard, wal))
    }

    fn open_wal(
        &self,
        shard: ShardId,
        loaded: &Loaded,
        log: Option<(WalOptions, WalScan)>,
    ) -> Result<(AnyWal, WalOpened), String> {
        let from = loaded.wal_from();
        match (&self.back_end, log) {
            (BackEnd::Memory(storage), _) => MemoryWal::open(storage, shard, from, loaded.epoch())
                .map(|(wal, opened)| (AnyWal::Memory(wal), opened))
                .map_err(|error| wal_failure(shard, loaded, &error)),
            (BackEnd::Local { disk, .. }, Some((options, found))) => {
                let resumed = LocalWal::resume(DeferredDisk::new(disk.another()), options, from, found);
                let (wal, opened) = resumed.map_err(|error| wal_failure(shard, loaded, &error))?;
                let wal = Box::new(EncryptedWal::new(wal, &self.encryption.cipher, shard));
                Ok((AnyWal::Local(wal), WalOpened { frames: self.open_frames(shard, opened.frames)?, ..opened }))
            }
            _ => unreachable!("a local log has been read, and a shard's own task opens a log in a bucket"),
        }
    }

    fn open_frames(
        &self,
        shard: ShardId,
        sealed: impl IntoIterator<Item = (Lsn, Bytes)>,
    ) -> Result<Vec<(Lsn, Bytes)>, String> {
        self.encryption.cipher.open_frames(shard, sealed).map_err(|error| {
            let error = match error {
                StorageError::Corrupt(corrupt) => OpenError::Corrupt(corrupt),
                error => OpenError::Storage(error),
            };
            format!("cannot open the WAL of shard {shard}: {}", OpenErrorText(&error))
        })
    }

    /// The sizes of a shard's local WAL.
    pub fn wal_options(&self, shard: ShardId, identity: &Identity) -> WalOptions {
        let options = WalOptions::new(shard, identity.cluster_id, self.shard_tail_bytes_max());
        match self.settings.slot_bytes {
            Some(slot_bytes) => options.with_slot_bytes(self.shard_tail_bytes_max(), slot_bytes),
            None => options,
        }
    }

    /// Number of shards.
    pub fn shard_count(&self) -> u32 {
        self.shard_count
    }

    /// Memory tail limit of one shard.
    pub fn shard_tail_bytes_max(&self) -> u64 {
        budgets::part(self.budgets(), self.shard_count).tail_bytes_max
    }

    fn blobs_for_loading(&self) -> Box<dyn Blobs + Send> {
        match self.tiered() {
            Some((_, disk)) => Box::new(LocalBlobs::new(WithStubs::new(Decrypted::new(disk, &self.encryption.cipher)))),
            None => self.blobs_for_reading(),
        }
    }

    /// A blob handle for a reader thread.
    pub fn blobs_for_reading(&self) -> Box<dyn Blobs + Send> {
        match &self.back_end {
            BackEnd::Memory(storage) => Box::new(storage.blobs()),
            BackEnd::Local { disk, .. } | BackEnd::Bucket { disk, .. } => {
                Box::new(EncryptedBlobs::new(LocalBlobs::new(disk.another()), &self.encryption.cipher))
            }
        }
    }

    /// A blob handle for the writer thread. Its writes are paced, so WAL syncs do not queue behind them.
    pub fn blobs_for_writing(&self) -> Box<dyn Blobs + Send> {
        match &self.back_end {
            BackEnd::Memory(storage) => Box::new(storage.blobs()),
            BackEnd::Local { disk, .. } | BackEnd::Bucket { disk, .. } => {
                Box::new(EncryptedBlobs::new(LocalBlobs::new(disk.another().paced()), &self.encryption.cipher))
            }
        }
    }

    /// A disk handle for writing or filling WAL slots, or `None` for in-memory storage.
    pub fn disk(&self) -> Option<RealDisk> {
        match &self.back_end {
            BackEnd::Memory(_) => None,
            BackEnd::Local { disk, .. } | BackEnd::Bucket { disk, .. } => Some(disk.another()),
        }
    }
}

/// Returns the cipher of the locked directory. A new directory gets its ring, and a damaged file of a ring is replaced.
fn unlock_or_found(settings: &StorageSettings, keys: &OuterKeys) -> Result<Cipher, String> {
    let cipher = match key_ring::unlock(&settings.data_dir, keys)? {
        Some(cipher) => cipher,
        None => encryption::first_ring(keys, settings.versions.format)?
            .map_or_else(Cipher::default, |ring| Cipher::new(ring, random::bytes)),
    };
    if let Some(ring) = cipher.ring()
        && let [file] = key_ring::keep(&settings.data_dir, &ring.wrapped)?[..]
    {
        tracing::warn!(file, "one file of the key ring was missing, damaged or older, and is replaced");
    }
    Ok(cipher)
}

/// Stores the ring of a new cluster, and returns the id of the ring that counts. Several founders may race.
fn found_ring(settings: &StorageSettings, store: &Store, keys: &OuterKeys) -> Result<Option<RingId>, String> {
    let Some(proposal) = encryption::first_ring(keys, settings.versions.format)? else { return Ok(None) };
    store.propose_key_ring(&proposal)?;
    let stored = store.newest_key_ring()?.ok_or_else(|| format!("{store} has lost the new key ring"))?;
    Ok(Some(keys.open(store, &stored)?.head.id))
}

/// Names a damaged newest checkpoint too, because that damage makes a start ask for frames that the WAL has trimmed.
fn wal_failure(shard: ShardId, loaded: &Loaded, error: &dyn std::fmt::Display) -> String {
    let failure = format!("cannot open the WAL of shard {shard}: {error}");
    match loaded.passed_over() {
        Some(corrupt) => format!(
            "{failure}. The newest checkpoint is damaged ({corrupt}), and the WAL does not reach back to the previous \
             checkpoint"
        ),
        None => failure,
    }
}

/// Refuses data without its identity, a tiered directory without its bucket, and an unfinished restore.
fn check_mode(settings: &StorageSettings, disk: &mut RealDisk) -> Result<(), String> {
    // The identity comes first, because a newer version may have changed the other files.
    let identity = identity::read(disk).map_err(|error| error.to_string())?;
    if !tiered::is_tiered(disk).map_err(|error| error.to_string())? {
        // A new identity would make the WAL look foreign, even to a salvage.
        for dir in [DirName::Wal(ShardId::META), DirName::Blobs(ShardId::META, BlobKind::Checkpoint)] {
            if identity.is_none() && !list(disk, dir).map_err(|error| error.on(dir).to_string())?.is_empty() {
                return Err("the file `identity` is missing. Restore the file, or run `polylog salvage`".into());
            }
        }
        Ok(())
    } else if identity.is_none() {
        Err("the file `identity` is missing. After an interrupted restore, restore again into an empty directory"
            .into())
    } else if settings.mode != StorageMode::Tiered {
        Err("old records may be only in a bucket. Start with storage = \"tiered\", or make a local directory with \
             `polylog restore --detach`"
            .into())
    } else {
        Ok(())
    }
}

/// Returns the directory's number of shards after this start. The number never falls.
fn grown_count(settings: &StorageSettings, identity: &Identity) -> Result<u32, String> {
    let found = identity.shard_count;
    let wanted = settings.shards.unwrap_or(identity.shard_count);
    if wanted > found {
        FormatGate::new(identity.format).require(Format::V4, "adding shards")?;
        tracing::info!("the data directory grows from {found} to {wanted} shards");
    } else if wanted < found {
        tracing::warn!("the data directory keeps its {found} shards, although the setting `shards` is {wanted}");
    }
    Ok(wanted.max(found))
}

/// Refuses a directory with data that never reached the bucket. The operator would otherwise find an empty broker.
fn check_copied(settings: &StorageSettings, own: &Identity, store: &Store) -> Result<(), String> {
    let finding = match store.find_identity().map_err(|error| error.to_string())? {
        Some(found) if found.cluster_id != own.cluster_id => format!("{store} belongs to another cluster"),
        Some(_) if Completion::of(&settings.data_dir).is_recorded() => return Ok(()),
        Some(_) => "the last run did not complete the bucket".to_owned(),
        None => format!("{store} holds no Polylog data"),
    };
    Err(format!(
        "data directory {} holds data that is not in the bucket ({finding}). To move the data, run once with storage = \
         \"tiered\" and stop cleanly. To leave the data behind, choose an empty data_dir",
        settings.data_dir.display()
    ))
}

/// Formats an open error for the operator.
pub struct OpenErrorText<'a>(pub &'a OpenError);

impl std::fmt::Display for OpenErrorText<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            OpenError::Corrupt(corrupt) => {
                write!(
                    f,
                    "{corrupt}. Run `polylog fsck` to list the damage, and `polylog salvage` to copy the intact data"
                )
            }
            OpenError::Newer { name, feature } => {
                write!(f, "{name} was written by a newer version: this version does not support {feature}")
            }
            OpenError::Storage(error) => error.fmt(f),
        }
    }
}
