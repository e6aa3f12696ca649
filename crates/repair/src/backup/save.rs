// SPDX-License-Identifier: Apache-2.0
//! `polylog backup URL --to TARGET` adds one instant to a target.
//!
//! ```text
//! list the target -> cut and copy -> create the next manifest -> delete dead objects and old instants
//! ```
//! Invariant: the listing precedes the cut. A listed blob that the cut omits is therefore dead for ever.
//! Exit codes: 0 saved, 1 saved with the source's damage, 2 could not run.

use super::place::BackupStore;
use super::source::{self, Common};
use super::target::{self, Manifest, Target};
use super::time_text;
use super::transfer::{Progress, Sink, Source, transfer};
use crate::{CannotRun, Finding, count};
use cluster::backup::objects::{Finished, encode_image};
use model::storage::{BlobName, Blobs, ShardImage};
use model::{ShardEpoch, ShardId, base64};
use ops::text::bytes;
use s3::Store;
use secrets::outer_keys::OuterKeys;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use storage::bucket::names::{self, Name};

#[derive(Debug)]
pub struct Saved {
    pub(super) finished: Finished,
    shard_count: usize,
    pub(super) copied_bytes: u64,
    pruned_count: usize,
    pub(super) findings: Vec<Finding>,
}

/// Copies one instant of a cluster, or a tiered node's newest backup. With `keep`, removes the older instants after.
///
/// # Errors
/// The target is foreign or full, a store fails, or the cluster gives no cut. The earlier instants stay whole.
pub fn save(
    store: &Store,
    keys: &OuterKeys,
    to: &BackupStore,
    keep: Option<NonZeroUsize>,
    progress: &Progress,
) -> Result<Saved, CannotRun> {
    let cipher = source::unlock(store, keys)?;
    let target = Target::claim(to, base64::write_id(&source::identity(store)?.cluster_id))?;
    let work = |from: &dyn Source| add_instant(from, &|| source::common(store), &target, keep, progress);
    source::with_source(store, &cipher, progress, to.to_string(), work, |saved| Some(saved.finished.clone()))
}

pub(super) fn add_instant(
    source: &dyn Source,
    read_common: &dyn Fn() -> Result<Common, CannotRun>,
    target: &Target,
    keep: Option<NonZeroUsize>,
    progress: &Progress,
) -> Result<Saved, CannotRun> {
    let place = &target.place;
    let newest = target.numbers()?.pop().unwrap_or(0);
    let before = target.manifest(newest)?.intact();
    let listed = place.list("")?;
    let writer = Writer { place, nonce: AtomicU64::new(0), images: Mutex::default() };
    let moved = transfer(source, &writer, blobs_among(&listed), progress)?;
    let ends: Vec<(u32, u64)> = moved.ends.iter().map(|(epoch, next)| (epoch.0, next.0)).collect();
    let is_ahead = |earlier: &[(u32, u64)]| earlier.len() > ends.len() || earlier.iter().zip(&ends).any(|(a, b)| b < a);
    if before.is_some_and(|before| is_ahead(&before.ends)) {
        let from = source.place();
        return Err(CannotRun(format!("{from} is older than instant {newest} in {place}. Choose a new target")));
    }
    let nonce = writer.nonce.load(Relaxed);
    let images = writer.images.lock().unwrap_or_else(PoisonError::into_inner);
    let own_images = (0..ends.len() as u32).map(|shard| target::image_key(nonce, ShardId(shard)));
    let mut objects: BTreeMap<String, u64> = own_images.map(|key| (key.clone(), images[&key])).collect();
    let copied_bytes = progress.bytes().0 + objects.values().sum::<u64>();
    objects.extend(moved.blobs.iter().map(|(name, length)| (names::blob(*name), *length)));
    let manifest = Manifest { taken_ms: moved.taken_ms, common: read_common()?, ends, nonce, objects };
    let instant = newest + 1;
    if !target.commit(instant, &manifest).map_err(|why| writer.cannot_write(&why))? {
        return Err(CannotRun(format!("another backup to {place} has finished meanwhile. Run one backup at a time")));
    }
    let unneeded = moved.unneeded.into_iter().map(names::blob);
    let dead: BTreeSet<String> = listed.into_keys().chain(images.keys().cloned()).chain(unneeded).collect();
    let pruned_count = target
        .collect(keep, dead)
        .map_err(|why| CannotRun(format!("instant {instant} is saved, but old objects remain: {why}")))?;
    let taken_ms = manifest.taken_ms;
    let bytes = manifest.objects.values().sum();
    let finished = Finished { target: place.to_string(), instant, taken_ms, bytes };
    Ok(Saved { finished, shard_count: manifest.ends.len(), copied_bytes, pruned_count, findings: moved.findings })
}

pub(super) fn blobs_among(listed: &BTreeMap<String, u64>) -> BTreeMap<BlobName, u64> {
    let blob = |(key, length): (&String, &u64)| match names::parse(key)? {
        Name::Blob(name) => Some((name, *length)),
        _ => None,
    };
    listed.iter().filter_map(blob).collect()
}

struct Writer<'a> {
    place: &'a BackupStore,
    /// Each round has its own keys, so no late put can change a later round's image.
    nonce: AtomicU64,
    /// The images of all rounds, with their lengths.
    images: Mutex<BTreeMap<String, u64>>,
}

impl Sink for Writer<'_> {
    fn blobs(&self) -> Result<Box<dyn Blobs>, CannotRun> {
        Ok(Box::new(self.place.blobs()))
    }

    fn begin_round(&self) -> Result<(), CannotRun> {
        self.nonce.store(secrets::random::seed(), Relaxed);
        Ok(())
    }

    fn keep_image(&self, shard: ShardId, _: ShardEpoch, image: ShardImage) -> Result<(), CannotRun> {
        let key = target::image_key(self.nonce.load(Relaxed), shard);
        let parts = encode_image(&image);
        let length = parts.iter().map(|part| part.len() as u64).sum();
        self.images.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone(), length);
        self.place.put(key, parts).map_err(|why| self.cannot_write(&why))
    }

    fn cannot_write(&self, why: &dyn Display) -> CannotRun {
        CannotRun(format!(
            "cannot write to {}: {why}. The earlier instants are whole. If the target is full, add space or run \
             `polylog backup prune`. The next backup keeps what this one has copied",
            self.place
        ))
    }
}

impl Saved {
    pub fn exit_code(&self) -> u8 {
        u8::from(!self.findings.is_empty())
    }

    pub fn to_text(&self) -> String {
        let Finished { target, instant, taken_ms, bytes: all_bytes } = &self.finished;
        let damage: String = self.findings.iter().map(|finding| format!("{finding}\n")).collect();
        let pruned = match self.pruned_count {
            0 => String::new(),
            removed => format!("Removed {}.\n", count(removed as u64, "older instant")),
        };
        format!(
            "{damage}Saved instant {instant} to {target}: {}, {}, of which {} are new.\n\
             The instant has everything that was acknowledged before {}.\n{pruned}",
            count(self.shard_count as u64, "shard"),
            bytes(*all_bytes),
            bytes(self.copied_bytes),
            time_text(*taken_ms),
        )
    }

    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "target": self.finished.target,
            "instant": self.finished.instant,
            "complete_until_ms": self.finished.taken_ms,
            "shards": self.shard_count,
            "bytes": self.finished.bytes,
            "copied_bytes": self.copied_bytes,
            "pruned": self.pruned_count,
            "findings": self.findings.iter().map(Finding::to_json).collect::<Vec<_>>(),
        })
    }
}
