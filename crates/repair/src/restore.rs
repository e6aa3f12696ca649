// SPDX-License-Identifier: Apache-2.0
//! `polylog restore BUCKET --data-dir DIR` makes a data directory from the backup of tiered storage.
//!
//! Owns: the checks before and after `storage::tiered::restore`, and the report.
//! Must not know: the objects in the bucket.
//!
//! Exit codes: 0 restored, 1 restored with damage or a loss, 2 could not run.

use super::fsck::{self, FsckReport};
use super::salvage::{self, SalvageReport};
use super::shared_values::{KeyPlace, SharedValues};
use super::{CannotRun, Coordinators, count};
use kernel::segments::segment_index;
use ops::text::bytes;
use ops::text::moment::write_rfc3339;
use s3::Store;
use secrets::outer_keys::OuterKeys;
use secrets::{key_ring, keys, random};
use std::fmt::Display;
use std::path::Path;
use storage::disk::real::{DirLock, RealDisk};
use storage::tiered::Refusal;
use storage::tiered::restore::{Restore, RestoreError, RestoreOptions, Restored};

const ADVICE: &str = "To restore the rest and list the losses, repeat with --accept-loss into an empty directory";

#[derive(Clone, Copy)]
pub struct RestorePlan {
    /// Downloads all segments, and makes a directory that never uses the bucket.
    pub is_detached: bool,
    /// Reads every object, and goes on without the missing or damaged ones.
    pub accepts_loss: bool,
    pub key: KeyPlace,
}

pub struct RestoreReport {
    bucket: String,
    is_detached: bool,
    restored: Restored,
    check: FsckReport,
    /// Set if a loss was acceptable.
    salvaged: Option<SalvageReport>,
}

/// Restores into an empty directory, and checks the result as `fsck` does. Writes nothing to the bucket.
pub fn run(
    store: &Store,
    target: &Path,
    RestorePlan { is_detached, accepts_loss, key }: RestorePlan,
    outer_keys: &OuterKeys,
    coordinators: Coordinators,
) -> Result<RestoreReport, CannotRun> {
    let cannot = |why: &dyn Display| CannotRun(format!("cannot restore into {}: {why}", target.display()));
    // The new directory gets this version's identity, which must not cover a newer version's data.
    if store.find_identity() == Ok(None) {
        return Err(cannot(&format!("{store}: {}", RestoreError::NoBackup)));
    }
    let values = SharedValues::read(store, key, outer_keys).map_err(|error| cannot(&error))?;
    if let Some(finding) = values.findings.first().filter(|_| !accepts_loss) {
        return Err(cannot(&format!("{store}: {}: {}. {ADVICE}", finding.file, finding.what)));
    }
    let lock = lock_empty(target).map_err(|why| cannot(&why))?;
    // The key precedes the identity, which marks the directory as finished.
    if let Some(key) = values.master_key {
        keys::keep_master_key(target, key).map_err(CannotRun)?;
    }
    if let Some(ring) = values.cipher.ring() {
        key_ring::keep(target, &ring.wrapped).map_err(CannotRun)?;
    }
    let mut salvaged = None;
    let mut backup = None;
    if accepts_loss {
        let source = store.to_string();
        let findings = values.findings;
        let report = SalvageReport { source, target: target.display().to_string(), findings, ..Default::default() };
        let rest = salvage::backup::run(
            store,
            (values.identity, &values.cipher),
            target,
            coordinators,
            salvaged.insert(report),
        );
        backup = Some(rest.map_err(|error| cannot(&error))?);
    }
    let disk = RealDisk::open(target).map_err(|error| cannot(&error))?;
    let options = RestoreOptions {
        is_detached,
        find_index: segment_index::start_of_index,
        cipher: values.cipher,
        seed: random::seed(),
    };
    let restored = store.run(&mut Restore::of(Box::new(disk), options, backup), Restore::poll_done);
    let restored = restored.map_err(|error| match error {
        RestoreError::Store(_) => cannot(&format!("{store}: {error}")),
        RestoreError::Refused(Refusal::Clustered) => {
            cannot(&format!("{store}: {error}. To copy the cluster into a local directory, add --detach"))
        }
        _ if accepts_loss => cannot(&format!("{store}: {error}")),
        _ => cannot(&format!("{store}: {error}. {ADVICE}")),
    })?;
    drop(lock);
    let check = fsck::run(target, outer_keys, coordinators)?;
    Ok(RestoreReport { bucket: store.to_string(), is_detached, restored, check, salvaged })
}

pub(crate) fn lock_empty(target: &Path) -> Result<DirLock, String> {
    let lock = DirLock::take(target).map_err(|error| error.to_string())?;
    let mut entries = std::fs::read_dir(target).map_err(|error| error.to_string())?;
    // A new volume has `lost+found`.
    if !entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lock" || entry.file_name() == "lost+found")) {
        return Err("the directory is not empty. Name a new directory, or move this one away".to_owned());
    }
    Ok(lock)
}

impl RestoreReport {
    pub fn exit_code(&self) -> u8 {
        self.check.exit_code().max(self.salvaged.as_ref().map_or(0, SalvageReport::exit_code))
    }

    pub fn to_text(&self) -> String {
        let Restored { complete_ms, shard_count, segment_count, segment_bytes } = self.restored;
        let bucket = &self.bucket;
        let directory = &self.check.directory;
        let shards = count(shard_count.into(), "shard");
        let segments = count(segment_count, "segment");
        let losses = self.salvaged.as_ref().map(SalvageReport::to_text).unwrap_or_default();
        let contents = match complete_ms {
            Some(ms) => {
                let time = write_rfc3339(ms as i64).unwrap_or_else(|| format!("Unix time {ms} ms"));
                let except = if self.exit_code() == 0 { "" } else { ", except for the damage" };
                format!("The backup has everything that was acknowledged before {time}{except}.")
            }
            None => "The time of the backup is unknown.".to_owned(),
        };
        let next = match (self.check.exit_code(), self.is_detached) {
            (0, true) => format!("Start: polylog --data-dir {directory}\n"),
            (0, false) => format!(
                "The segments stay in the bucket. The first start takes the bucket, unless another node runs there.\n\
                 Start: polylog --storage tiered --bucket {bucket} --data-dir {directory}\n"
            ),
            _ => format!("{}{ADVICE}.\n", self.check.to_text()),
        };
        format!(
            "{losses}Restored {shards} and {segments} ({}) from {bucket}.\n{contents}\n{next}",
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
            "salvage": self.salvaged.as_ref().map(SalvageReport::to_json),
            "check": self.check.to_json(),
        })
    }
}
