// SPDX-License-Identifier: Apache-2.0
//! Makes this disk hold exactly the chunks that the state names: deletes garbage, fetches missing and damaged chunks,
//! and scrubs the others.

use super::{ErrorLog, Member};
use crate::client::Client;
use crate::disk::Directory;
use crate::disk::chunks::{self, Extent};
use crate::net::message::RepairProgress;
use crate::raft::Membership;
use crate::state::Files;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause between two passes, and the time that a chunk gets to arrive from its writer.
const INTERVAL: Duration = Duration::from_millis(500);
/// A writer waits only for a majority, so the last member often fetches a chunk. Within this time, it stays in sync.
const GRACE: Duration = Duration::from_secs(2);
/// A pass over one TiB takes a day and a half.
const SCRUB_BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// A small chunk costs the disk about as much as a read of this size.
const SEEK_BYTES: u32 = 128 << 10;

pub async fn run(member: Arc<Member>, client: Arc<Client>) {
    let mut errors = ErrorLog::new("cannot fetch the files that this member lacks");
    let mut has_failed = false;
    loop {
        sleep(INTERVAL).await;
        // An outdated state names files that the other members have deleted long ago. Its garbage is still
        // garbage, though, and writers keep sending chunks.
        if !client.status().members.iter().any(|it| it.is_local && it.has_recent_entries()) {
            errors.check(member.on_disk(sweep).await);
            continue;
        }
        let changed_at = member.directory.machine.state().files_changed_at;
        let is_complete =
            member.repair.lock().is_some_and(|last| last.through >= changed_at && last.missing_bytes == 0);
        if member.directory.chunks.has_changed.swap(false, Relaxed) || !is_complete {
            let result = pass(&member, &client).await;
            // One pass can fail just because it asks a member that stops at that moment. Only the second one warns.
            let had_failed = std::mem::replace(&mut has_failed, result.is_err());
            if had_failed || result.is_ok() {
                errors.check(result);
            }
        }
    }
}

async fn pass(member: &Member, client: &Client) -> io::Result<()> {
    let (through, mut missing) = member.on_disk(sweep).await?;
    if !missing.is_empty() {
        sleep(INTERVAL).await;
        missing.retain(|whole| !member.directory.chunks.has(whole.chunk));
    }
    let remaining_bytes = AtomicU64::new(size(&missing));
    let report = || member.repair.lock().get_or_insert_default().missing_bytes = remaining_bytes.load(Relaxed);
    let reporting = async {
        sleep(GRACE).await;
        loop {
            report();
            sleep(INTERVAL).await;
        }
    };
    let mut unavailable = tokio::select! {
        fetched = fetch(member, client, missing, &remaining_bytes) => fetched.inspect_err(|_| report())?,
        never = reporting => never,
    };
    if !unavailable.is_empty() {
        // The other members may have applied a deletion a little earlier.
        sleep(INTERVAL).await;
        let needed: BTreeSet<_> = member.on_disk(sweep).await?.1.iter().map(|whole| whole.chunk).collect();
        unavailable.retain(|whole| needed.contains(&whole.chunk));
    }
    let bytes = size(&unavailable);
    *member.repair.lock() = Some(RepairProgress { through, missing_bytes: bytes, unavailable_bytes: bytes });
    match unavailable.first() {
        Some(first) => Err(io::Error::other(format!("no reachable member has an intact copy of {}", first.chunk))),
        None => Ok(()),
    }
}

/// Returns the chunks that no reachable member has.
async fn fetch(
    member: &Member,
    client: &Client,
    missing: Vec<Extent>,
    remaining_bytes: &AtomicU64,
) -> io::Result<Vec<Extent>> {
    let mut unavailable = Vec::new();
    let mut swept_at = Instant::now();
    for whole in missing {
        // A new disk copies for hours, and retention must go on meanwhile.
        if swept_at.elapsed() > 20 * INTERVAL {
            member.on_disk(sweep).await?;
            swept_at = Instant::now();
        }
        if member.is_disk_full() {
            return Err(io::Error::other("the disk is full"));
        }
        let began = Instant::now();
        match client.read_from_members(&reachable(client), whole).await.map_err(io::Error::other)? {
            Some(stored) => {
                member.write_chunk(whole, stored).await?;
                remaining_bytes.fetch_sub(whole.len.into(), Relaxed);
            }
            None => unavailable.push(whole),
        }
        // The pause leaves at least a third of the disks' and the network's time to clients, on any hardware.
        sleep(began.elapsed() / 2).await;
    }
    Ok(unavailable)
}

/// Deletes the chunks that this disk no longer needs. Returns the applied index, and the chunks that the disk lacks.
fn sweep(directory: &Directory) -> io::Result<(u64, Vec<Extent>)> {
    let files = directory.machine.state().files();
    for chunk in directory.chunks.list() {
        let is_offloaded = files.named.get(&chunk.upload).is_some_and(|file| file.offloaded_by.is_some());
        if is_offloaded || files.is_garbage(chunk.upload) {
            directory.chunks.remove(chunk)?;
        }
    }
    Ok((files.applied, on_disks(&files).filter(|whole| !directory.chunks.has(whole.chunk)).collect()))
}

fn on_disks(files: &Files) -> impl Iterator<Item = Extent> {
    files.named.values().filter(|file| file.offloaded_by.is_none()).flat_map(chunks::of_file)
}

fn reachable(client: &Client) -> Membership {
    let answering = client.reports().into_iter().filter_map(|(address, report)| Some((report.ok()?, address)));
    let sources = answering.filter(|(report, _)| !report.is_empty).map(|(report, address)| (report.id, address));
    sources.collect::<BTreeMap<_, _>>().into()
}

fn size(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.len)).sum()
}

/// Reads every chunk slowly, so that damage is mended while the other copies are intact.
pub async fn scrub(member: Arc<Member>, pause: Duration) {
    let mut errors = ErrorLog::new("cannot scrub a file");
    loop {
        sleep(pause).await;
        let files = member.directory.machine.state().files();
        let mut all: Vec<_> = on_disks(&files).collect();
        // A node that restarts more often than a pass takes must still reach every chunk.
        let first = secrets::random::seed() as usize % all.len().max(1);
        all.rotate_left(first);
        for whole in all {
            errors.check(member.on_disk(move |directory| directory.chunks.scrub(whole)).await);
            sleep(Duration::from_secs_f64(f64::from(whole.len.max(SEEK_BYTES)) / SCRUB_BYTES_PER_SECOND)).await;
        }
    }
}
