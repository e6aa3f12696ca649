// SPDX-License-Identifier: Apache-2.0
//! `polylog restore BUCKET --data-dir DIR` makes a data directory from the backup of tiered storage.
//!
//! Owns: the checks before and after `storage::tiered::restore`, and the report.
//! Must not know: the objects in the bucket.
//!
//! Exit codes: 0 restored, 1 restored with damage, 2 could not run.

use super::fsck::{self, FsckReport};
use super::{CannotRun, Coordinators, count};
use kernel::segments::segment_index;
use ops::text::bytes;
use ops::text::moment::write_rfc3339;
use s3::Store;
use secrets::{keys, random};
use std::fmt::Display;
use std::path::Path;
use storage::disk::real::{DirLock, RealDisk};
use storage::tiered::restore::{Restore, RestoreOptions, Restored};

pub struct RestoreReport {
    bucket: String,
    is_detached: bool,
    restored: Restored,
    check: FsckReport,
}

/// Restores into an empty directory, and checks the result as `fsck` does. Writes nothing to the bucket.
pub fn run(
    store: &Store,
    target: &Path,
    is_detached: bool,
    coordinators: Coordinators,
) -> Result<RestoreReport, CannotRun> {
    let cannot = |why: &dyn Display| CannotRun(format!("cannot restore into {}: {why}", target.display()));
    // The new directory gets this version's identity, which must not cover a newer version's data.
    store.find_identity().map_err(|error| cannot(&error))?;
    let lock = DirLock::take(target).map_err(|error| cannot(&error))?;
    let mut entries = std::fs::read_dir(target).map_err(|error| cannot(&error))?;
    // A new volume has `lost+found`.
    if !entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lock" || entry.file_name() == "lost+found")) {
        return Err(cannot(&"the directory is not empty. Name a new directory, or move this one away"));
    }
    // The key precedes the identity, which marks the directory as finished.
    if let Some(key) = store.master_key(None).map_err(|error| cannot(&error))? {
        keys::keep_master_key(target, key).map_err(CannotRun)?;
    }
    let disk = RealDisk::open(target).map_err(|error| cannot(&error))?;
    let options = RestoreOptions { is_detached, find_index: segment_index::start_of_index, seed: random::seed() };
    let restored = store.run(&mut Restore::new(Box::new(disk), options), Restore::poll_done);
    let restored = restored.map_err(|error| cannot(&format!("{store}: {error}")))?;
    drop(lock);
    Ok(RestoreReport { bucket: store.to_string(), is_detached, restored, check: fsck::run(target, coordinators)? })
}

impl RestoreReport {
    pub fn exit_code(&self) -> u8 {
        self.check.exit_code()
    }

    pub fn to_text(&self) -> String {
        let Restored { complete_ms, shard_count, segment_count, segment_bytes } = self.restored;
        let (bucket, directory) = (&self.bucket, &self.check.directory);
        let (shards, segments) = (count(shard_count.into(), "shard"), count(segment_count, "segment"));
        let time = write_rfc3339(complete_ms as i64).unwrap_or_else(|| format!("Unix time {complete_ms} ms"));
        let next = match (self.exit_code(), self.is_detached) {
            (0, true) => format!("Start: polylog --data-dir {directory}\n"),
            (0, false) => format!(
                "The segments stay in the bucket. The first start takes the bucket from any other node.\n\
                 Start: polylog --storage tiered --bucket {bucket} --data-dir {directory}\n"
            ),
            _ => format!("{}Restore again, or run `polylog salvage` if the damage repeats.\n", self.check.to_text()),
        };
        format!(
            "Restored {shards} and {segments} ({}) from {bucket}.\n\
             The backup has everything that was acknowledged before {time}.\n{next}",
            bytes(segment_bytes)
        )
    }

    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "bucket": self.bucket,
            "detached": self.is_detached,
            "complete_until_ms": self.restored.complete_ms,
            "shards": self.restored.shard_count,
            "segments": self.restored.segment_count,
            "segment_bytes": self.restored.segment_bytes,
            "check": self.check.to_json(),
        })
    }
}
