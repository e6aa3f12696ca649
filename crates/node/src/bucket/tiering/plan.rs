// SPDX-License-Identifier: Apache-2.0
//! Turns the settings into the configuration of the tiering machine.
//!
//! Owns: the division of `tier.local_bytes_max`. Must not know: how the machine runs.

use super::Completion;
use crate::bucket::reads;
use crate::process::machine;
use crate::settings::Settings;
use crate::shards::storage::Storage;
use contract::settings::MIB;
use kernel::segments::segment_index;
use model::ShardId;
use ops::text::bytes;
use s3::Store;
use secrets::{keys, random};
use std::path::Path;
use storage::bucket::identity::KeyPrint;
use storage::disk::real::RealDisk;
use storage::identity::Identity;
use storage::tiered::{self, TierConfig};

const PART_BYTES: u64 = 8 * MIB;

/// Everything that tiering needs, except the epochs.
pub struct Plan {
    pub(super) store: Store,
    pub(super) disk: RealDisk,
    pub(super) identity: Identity,
    /// The directory has never used a bucket.
    pub(super) is_new: bool,
    pub(super) completion: Completion,
    pub(super) cache_bytes_max: u64,
    pub(super) config: TierConfig,
}

impl Plan {
    /// Returns `None` for other storage. Call before the logins open, because a backup needs the master key saved.
    ///
    /// # Errors
    /// A setting is wrong, or the directory is unusable.
    pub fn of(settings: &Settings, storage: &Storage) -> Result<Option<Plan>, String> {
        let Some((identity, mut disk)) = storage.tiered() else { return Ok(None) };
        let cache_bytes_max = reads::cache_bytes_max(settings);
        let spare_bytes = storage.shard_tail_bytes_max() / 16;
        let is_new = !tiered::is_tiered(&mut disk).map_err(|error| error.to_string())?;
        let store = Store::open(&settings.store_options())?;
        // The key ring of an encrypted directory holds the master key.
        let owns_key = settings.auth_key_file.is_empty() && !storage.encryption.cipher.is_on();
        let master_key = owns_key.then(|| keep_master_key(&settings.data_dir, &store, is_new)).transpose()?;
        let config = TierConfig {
            cluster_id: identity.cluster_id,
            format: storage.format.clone(),
            epochs: Vec::new(),
            local_bytes_max: blob_bytes_max(settings, storage, identity, spare_bytes)?,
            copy_age_us_max: settings.tier_copy_age_ms_max * 1_000,
            part_bytes: PART_BYTES,
            // Copies and read-backs together take at most as much memory as the cache, but at least two parts.
            transfers_max: (cache_bytes_max / PART_BYTES / 2).clamp(1, 6) as usize,
            spare_bytes,
            master_key,
            key_print: master_key.map(|key| KeyPrint { hash: keys::fingerprint(&key), is_key_in_bucket: true }),
            lock: machine::lock_name(&settings.data_dir).unwrap_or_default(),
            takes_over: settings.tier_take_over,
            takes_back: settings.tier_take_back,
            find_index: segment_index::start_of_index,
            cipher: storage.encryption.cipher.clone(),
            seed: random::seed(),
        };
        let completion = Completion::of(&settings.data_dir);
        Ok(Some(Plan { store, disk, identity, is_new, completion, cache_bytes_max, config }))
    }
}

/// Returns the directory's master key. A directory that has lost its key gets the bucket's copy, if there is one.
fn keep_master_key(dir: &Path, store: &Store, is_new: bool) -> Result<[u8; 32], String> {
    let path = dir.join(keys::MASTER_KEY_FILE);
    let mut proposal = random::bytes();
    if !is_new && !path.exists() {
        match store.find_master_key().map_err(|error| format!("{} is missing, and {error}", path.display()))? {
            Some(copy) => proposal = copy,
            None => tracing::error!("no copy of master.key is left, so older access keys and tokens no longer work"),
        }
    }
    keys::keep_master_key(dir, proposal)
}

/// The budget that remains beside the largest possible WALs, the disk reserves and the spare file.
fn blob_bytes_max(settings: &Settings, storage: &Storage, identity: Identity, spare_bytes: u64) -> Result<u64, String> {
    let total_bytes = match settings.tier_local_bytes_max {
        Some(total_bytes) => total_bytes,
        None => rustix::fs::statvfs(&settings.data_dir)
            .map(|volume| volume.f_blocks * volume.f_frsize / 5 * 4)
            .map_err(|error| format!("cannot measure the volume: {error}. Set tier.local_bytes_max"))?,
    };
    let shard_count = u64::from(identity.shard_count);
    let wal = storage.wal_options(ShardId::META, &identity);
    let tail_bytes = shard_count * storage.shard_tail_bytes_max();
    let fixed_bytes = shard_count * wal.slot_bytes * u64::from(wal.slot_count_max) + tail_bytes / 2 * 3 + spare_bytes;
    // One spill must fit while the previous spill is being copied.
    let needed_bytes = fixed_bytes + 2 * tail_bytes;
    if total_bytes < needed_bytes {
        let total = bytes(total_bytes);
        let needed = bytes(needed_bytes);
        return Err(format!(
            "tier.local_bytes_max is {total}, but the write-ahead log and two spills need {needed}. Raise the setting, \
             or lower memory.tail_bytes_max"
        ));
    }
    Ok(total_bytes - fixed_bytes)
}
