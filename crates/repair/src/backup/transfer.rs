// SPDX-License-Identifier: Apache-2.0
//! Brings one instant from a source to a sink, in rounds.
//!
//! A round takes a cut, and copies the blobs that the sink lacks. A blob that has vanished means another round, which
//! copies only the difference. A blob that two cuts in a row name in vain is lost, because no live blob is deleted.
//! Must not know: what makes a cut, or how a sink commits.

use super::copy::{self, Copied, CopyError};
use super::place::BackupStore;
use crate::{CannotRun, Finding};
use model::storage::{BlobKind, BlobName, Blobs, ShardImage};
use model::{Lsn, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use storage::bucket::names;
use storage::encrypted::Cipher;

const ROUNDS_MAX: u32 = 8;
/// Each thread holds an image, a checkpoint, or two chunks of a segment.
const THREADS_MAX: usize = 8;

/// The state of a running transfer, for another thread to show.
#[derive(Debug, Default)]
pub struct Progress {
    copied_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl Progress {
    /// The copied bytes, and the bytes to copy. Both are 0 before the first cut.
    pub fn bytes(&self) -> (u64, u64) {
        let total_bytes = self.total_bytes.load(Relaxed);
        (self.copied_bytes.load(Relaxed).min(total_bytes), total_bytes)
    }
}

pub(super) trait Source {
    /// Holds the blobs.
    fn place(&self) -> &BackupStore;
    /// Checks the blobs. Encrypted blobs and frames travel as they are stored.
    fn cipher(&self) -> &Cipher;
    fn cut(&self) -> Result<Cut<'_>, CannotRun>;
}

/// Yields a shard's image, or `None` if the image has become unavailable.
pub(super) type Images<'a> = Box<dyn Fn(ShardId) -> Result<Option<ShardImage>, CannotRun> + Sync + 'a>;

pub(super) struct Cut<'a> {
    pub taken_ms: u64,
    /// For each shard. No blob and no frame has a higher epoch.
    pub epochs: Vec<ShardEpoch>,
    pub images: Images<'a>,
}

pub(super) trait Sink: Sync {
    fn blobs(&self) -> Result<Box<dyn Blobs>, CannotRun>;
    /// Forgets the images of the last round.
    fn begin_round(&self) -> Result<(), CannotRun>;
    fn keep_image(&self, shard: ShardId, epoch: ShardEpoch, image: ShardImage) -> Result<(), CannotRun>;
    /// Words a failed write, with advice.
    fn cannot_write(&self, why: &dyn std::fmt::Display) -> CannotRun;
}

pub(super) struct Transferred {
    pub taken_ms: u64,
    /// Each shard's epoch and next frame.
    pub ends: Vec<(ShardEpoch, Lsn)>,
    /// The blobs of the instant that the sink has, with their lengths.
    pub blobs: BTreeMap<BlobName, u64>,
    /// The other blobs of the sink.
    pub unneeded: Vec<BlobName>,
    /// The damage of the source.
    pub findings: Vec<Finding>,
}

/// `stored` has the blobs that the sink holds already.
pub(super) fn transfer(
    source: &dyn Source,
    sink: &dyn Sink,
    mut stored: BTreeMap<BlobName, u64>,
    progress: &Progress,
) -> Result<Transferred, CannotRun> {
    let from = source.place();
    let mut absent_before = BTreeSet::new();
    let mut damaged = BTreeSet::new();
    let cipher = source.cipher();
    for _ in 0..ROUNDS_MAX {
        sink.begin_round()?;
        let cut = source.cut()?;
        let Some(shards) = keep_images(from, &cut, sink)? else { continue };
        let named: BTreeMap<BlobName, Option<u64>> = shards.iter().flat_map(|(_, blobs)| blobs).copied().collect();
        let wanted = plan(from, &named, &stored)?;
        let copied_bytes = progress.copied_bytes.load(Relaxed);
        progress.total_bytes.store(copied_bytes + wanted.iter().map(|(_, length)| length).sum::<u64>(), Relaxed);
        let outcomes = in_parallel(&wanted, |blob| {
            let pair_bytes = |bytes: u64| _ = progress.copied_bytes.fetch_add(bytes, Relaxed);
            copy::copy(&mut from.blobs(), &mut *sink.blobs()?, *blob, cipher, &pair_bytes).map_err(
                |error| match error {
                    CopyError::Read(error) => CannotRun(format!("cannot read from {from}: {error}")),
                    CopyError::Write(error) => sink.cannot_write(&error),
                },
            )
        })?;
        for ((name, length), outcome) in wanted.into_iter().zip(outcomes) {
            if outcome == Copied::Damaged {
                damaged.insert(name);
            }
            if outcome != Copied::Unavailable {
                stored.insert(name, length);
            }
        }
        let absent: BTreeSet<BlobName> = named.keys().filter(|name| !stored.contains_key(name)).copied().collect();
        if !absent.is_subset(&absent_before) {
            absent_before = absent;
            continue;
        }
        damaged.retain(|name| named.contains_key(name));
        let findings = findings(from, &absent, &damaged)?;
        let (blobs, unneeded): (BTreeMap<_, _>, BTreeMap<_, _>) =
            stored.into_iter().partition(|(name, _)| named.contains_key(name));
        let ends = cut.epochs.iter().zip(&shards).map(|(epoch, (next, _))| (*epoch, *next)).collect();
        let unneeded = unneeded.into_keys().collect();
        return Ok(Transferred { taken_ms: cut.taken_ms, ends, blobs, unneeded, findings });
    }
    Err(CannotRun(format!(
        "{from} changed during each of {ROUNDS_MAX} rounds. Wait until no shard moves, and run the command again"
    )))
}

/// A shard's next frame, and its blobs, each with its length if the source has the blob.
type Needs = (Lsn, Vec<(BlobName, Option<u64>)>);

fn keep_images(from: &BackupStore, cut: &Cut, sink: &dyn Sink) -> Result<Option<Vec<Needs>>, CannotRun> {
    let shards: Vec<_> = (0..).map(ShardId).zip(&cut.epochs).collect();
    let is_spoiled = AtomicBool::new(false);
    let needs = in_parallel(&shards, |&(shard, epoch)| {
        let image = if is_spoiled.load(Relaxed) { None } else { (cut.images)(shard)? };
        let Some(image) = image else {
            is_spoiled.store(true, Relaxed);
            return Ok(None);
        };
        let mut listed = from.list(&names::blobs(shard, BlobKind::Checkpoint))?;
        listed.extend(from.list(&names::blobs(shard, BlobKind::Segment))?);
        let blobs = image.blobs.iter().map(|name| (*name, listed.get(&names::blob(*name)).copied())).collect();
        let next = Lsn(image.from.0 + image.frames.len() as u64);
        sink.keep_image(shard, *epoch, image)?;
        Ok(Some((next, blobs)))
    })?;
    Ok(needs.into_iter().collect())
}

/// The blobs to copy. Checkpoints come first, because a new owner deletes them soonest.
fn plan(
    from: &BackupStore,
    named: &BTreeMap<BlobName, Option<u64>>,
    stored: &BTreeMap<BlobName, u64>,
) -> Result<Vec<(BlobName, u64)>, CannotRun> {
    let mut wanted = Vec::new();
    for (name, length) in named.iter().filter_map(|(name, length)| Some((*name, (*length)?))) {
        match stored.get(&name) {
            None => wanted.push((name, length)),
            Some(have) if *have == length => {}
            Some(have) => {
                return Err(CannotRun(format!(
                    "{} has {length} bytes in {from}, and its earlier copy has {have}. Delete a damaged copy, or else \
                     choose a new target",
                    names::blob(name)
                )));
            }
        }
    }
    wanted.sort_by_key(|(name, _)| name.kind != BlobKind::Checkpoint);
    Ok(wanted)
}

fn findings(
    from: &BackupStore,
    lost: &BTreeSet<BlobName>,
    damaged: &BTreeSet<BlobName>,
) -> Result<Vec<Finding>, CannotRun> {
    if let Some(name) = lost.iter().find(|name| name.kind == BlobKind::Checkpoint) {
        return Err(CannotRun(format!(
            "the checkpoint {} in {from} is missing or damaged. In a cluster, move shard {}, which writes a new \
             checkpoint. In a backup, choose another instant",
            names::blob(*name),
            name.shard
        )));
    }
    let finding = |name: &BlobName, what| Finding::damage(names::blob(*name), None, what, "the copy has the same gap");
    let lost = lost.iter().map(|name| finding(name, format!("{from} lacks the segment")));
    Ok(lost.chain(damaged.iter().map(|name| finding(name, format!("the segment is damaged in {from}")))).collect())
}

/// The results keep the order of the items. After an error, no further item starts.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, CannotRun> + Sync,
) -> Result<Vec<R>, CannotRun> {
    let next = AtomicUsize::new(0);
    let serve = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Relaxed);
            let Some(item) = items.get(index) else { return results };
            results.push((index, work(item).inspect_err(|_| next.store(items.len(), Relaxed))));
        }
    };
    let results: BTreeMap<_, _> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS_MAX.min(items.len())).map(|_| scope.spawn(serve)).collect();
        threads.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    results.into_values().collect()
}
