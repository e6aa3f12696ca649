// SPDX-License-Identifier: Apache-2.0
//! Plays an operator who restores backups and starts old copies of the data directory, at any moment of a run.
//!
//! Each trial gets a snapshot of the bucket, a new disk and its own clock, so no trial disturbs the run.
//! Must not know: the workload.
//!
//! Invariants:
//! - A restore succeeds, and gives every shard the state that was durable at the printed time.
//! - A copy of the directory that gets the bucket has every evicted segment, and lacks no object.
//! - After the faults end, the disk returns to its budget, and a clean stop completes the bucket.

use super::Tiering;
use crate::bucket::SimBucket;
use crate::clock::Clock;
use crate::disk::{Knobs, SimDisk};
use crate::process::{Process, Settings};
use crate::rng::Rng;
use crate::world::{Violation, World};
use kernel::segments::segment_index;
use model::storage::{BlobKind, BlobName};
use model::{Lsn, ShardEpoch, ShardId};
use std::collections::BTreeMap;
use storage::bucket::names;
use storage::bucket::store::StoreClient;
use storage::disk::{DiskOp, FileName, run};
use storage::tiered::restore::{Restore, RestoreError, RestoreOptions};
use storage::tiered::stub::WithStubs;
use storage::tiered::{Event, Tier};

/// The deadline for each step after the last fault.
const TIMEOUT_US: u64 = 300_000_000;
const OUTAGE_US_MAX: u64 = 4_000_000;

type Files = BTreeMap<FileName, Vec<u8>>;

pub struct Audit {
    pub tiering: Tiering,
    seed: u64,
    /// An earlier state of the data directory.
    copy: Option<Files>,
}

impl Audit {
    pub fn new(seed: u64, clock: Clock) -> Audit {
        Audit { tiering: Tiering::new(seed, clock), seed, copy: None }
    }
}

/// May start an outage or a trial after an operation of the plan. Returns the pause before the next operation.
pub fn after_step(world: &mut World, index: usize) -> Result<u64, Violation> {
    let Some(audit) = &mut world.audit else { return Ok(0) };
    let tiering = audit.tiering.clone();
    let mut rng = Rng::of(audit.seed ^ (index as u64) << 40, 122);
    if rng.once_in(tiering.options.outage_one_in) {
        tiering.bucket.cut_until(0, world.clock.us() + rng.below(OUTAGE_US_MAX));
    }
    if rng.once_in(25)
        && let Some(copy) = audit.copy.replace(world.disk.image())
    {
        try_copy(world, &tiering, &copy)?;
    }
    if rng.once_in(25) {
        try_restore(world, &tiering, rng.percent(50))?;
    }
    Ok(rng.below(tiering.options.gap_us_max))
}

/// Stops the node cleanly, after the workload's own checks.
pub fn finish(world: &mut World) -> Result<(), Violation> {
    let Some(audit) = &mut world.audit else { return Ok(()) };
    audit.tiering.options.local_lives = 0;
    let tiering = audit.tiering.clone();
    world.heal();
    world.track_stats();
    world.start().map_err(|refused| format!("{refused:?}"))?;
    wait(world, "the disk stays above its budget", |world| {
        let images = world.local().images();
        let is_live =
            |name: &BlobName| name.kind == BlobKind::Segment && images[name.shard.0 as usize].blobs.contains(name);
        let whole =
            world.disk.list().into_iter().filter(|(file, _)| matches!(file, FileName::Blob(name) if is_live(name)));
        whole.map(|(_, bytes)| bytes as u64).sum::<u64>() <= tiering.options.local_bytes_max
    })?;
    let before = world.local().durable();
    world.local().finish_tiering();
    wait(world, "a clean stop does not complete the bucket", |_| tiering.seen.borrow().is_finished)?;
    let restored = try_restore(world, &tiering, true)?;
    if restored.is_none_or(|restored| restored.iter().zip(&before).any(|(restored, before)| restored < before)) {
        return Err("the backup of a clean stop lacks durable frames".into());
    }
    world.sightings.add(&tiering.seen.borrow().sightings);
    Ok(())
}

fn wait(world: &mut World, failure: &str, is_done: impl Fn(&mut World) -> bool) -> Result<(), Violation> {
    let end_us = world.clock.us() + TIMEOUT_US;
    while world.pump().is_some() && world.clock.us() < end_us {
        if is_done(world) {
            return Ok(());
        }
        world.clock.advance_to(world.next_due_us().unwrap_or(end_us));
    }
    Err(format!("stuck: {failure}"))
}

/// Returns each shard's last restored frame, or `None` before the first backup.
fn try_restore(world: &mut World, tiering: &Tiering, is_detached: bool) -> Result<Option<Vec<Lsn>>, Violation> {
    let clock = Clock::default();
    let bucket = tiering.bucket.snapshot();
    let disk = SimDisk::new(clock.clone(), Rng::new(0), Knobs::calm());
    let cipher = world.settings().cipher.clone();
    let options = RestoreOptions { is_detached, find_index: segment_index::start_of_index, cipher, seed: 0 };
    let mut restore = Restore::new(Box::new(WithStubs::new(disk.handle())), options);
    serve(&bucket, &mut restore);
    let restored = match restore.poll_done().ok_or("a restore is stuck")? {
        Ok(restored) => restored,
        Err(RestoreError::NoBackup) => return Ok(None),
        Err(error) => return Err(format!("a restore fails: {error}")),
    };
    disk.cut_power();
    let settings =
        Settings { tiering: (!is_detached).then(|| Tiering { bucket, ..tiering.clone() }), ..world.settings().clone() };
    let started = Process::start(&settings, &disk, &clock, Rng::new(0));
    let (_, found) = started.map_err(|error| format!("a restored directory does not start: {error:?}"))?;
    if found.iter().any(|found| found.has_damage) {
        return Err("a restored directory closes records".into());
    }
    world.sightings.saw_if(restored.segment_count > 0, "backup restored");
    let frames: Vec<Lsn> = found.iter().map(|found| found.recovered).collect();
    if !restored.complete_ms.is_some_and(|ms| tiering.seen.borrow().backups.contains(&(ms, frames.clone()))) {
        return Err(format!("the restored frames {frames:?} are not the durable frames of the printed time"));
    }
    for (shard, found) in (0..).map(ShardId).zip(&found) {
        if world.live_hash(shard, found.recovered).is_some_and(|live| live != found.state_hash) {
            return Err(format!("shard {shard}: the restored state was never live at frame {}", found.recovered));
        }
    }
    Ok(Some(frames))
}

fn try_copy(world: &mut World, tiering: &Tiering, copy: &Files) -> Result<(), Violation> {
    let mut disk = WithStubs::new(SimDisk::new(Clock::default(), Rng::new(0), Knobs::calm()).handle());
    // Only this file decides whether a directory gets the bucket.
    if let Some((&file, claim)) = copy.get_key_value(&FileName::Tier) {
        for op in [DiskOp::Create { file }, DiskOp::WriteAt { file, at: 0, parts: vec![claim.clone().into()] }] {
            run(&mut disk, op).expect("a calm disk has no faults");
        }
    }
    // Restarts let a copy reach any epoch, so the epoch must not be the reason for a refusal.
    let epochs = world.local().epochs().map(|epoch| ShardEpoch(epoch.0 + 1)).collect();
    let mut tier = Tier::open(Box::new(disk), tiering.options.config(epochs, 0)).map_err(|error| error.to_string())?;
    serve(&tiering.bucket.snapshot(), &mut tier);
    if matches!(tier.poll_event(), Some(Event::Refused(_))) {
        world.sightings.saw("old copy of the directory refused");
        return Ok(());
    }
    world.sightings.saw("fresh copy of the directory accepted");
    let has = |file| copy.contains_key(&file);
    for file in world.disk.list().into_iter().map(|(file, _)| file).chain(copy.keys().copied()) {
        if let FileName::Stub(name) = file
            && !has(FileName::Blob(name))
            && (!has(file) || tiering.bucket.list(&names::blob(name)).is_empty())
        {
            return Err(format!("a copy of the directory gets the bucket, and the records of {name} are lost"));
        }
    }
    Ok(())
}

/// Answers a machine from a snapshot, which has no latency.
fn serve(snapshot: &SimBucket, machine: &mut impl StoreClient) {
    let mut port = snapshot.port(0);
    while port.pump(0, machine) {}
}
