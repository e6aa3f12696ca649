// SPDX-License-Identifier: Apache-2.0
//! Decides when to write a snapshot, and how much of the Raft log to purge behind it.
//!
//! A purge must copy the small objects that are still alive in the purged entries. Shards delete their log objects
//! soon, so waiting makes a purge cheap. The log waits until the copy is a small part of the gain, or until its bound.

use super::{ErrorLog, Member};
use crate::state::{Object, State};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub const INTERVAL: Duration = Duration::from_millis(100);
/// Below its bound, a purge frees at least this many bytes for each byte of the snapshot.
const GAIN_MIN: u64 = 16;
/// The size of an object in a snapshot, without its contents.
const OBJECT_BYTES: u64 = 64;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn run(member: Arc<Member>) {
    let log = &member.directory.log;
    let mut errors = ErrorLog::new("cannot compact the Raft log");
    let mut trimmed = None;
    let mut planned_at_bytes = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let purged = log.purged();
        if purged != trimmed && errors.check(log.trim().await).is_some() {
            trimmed = purged;
        }
        // On a full disk, the log must get by with the files that it has.
        let bytes_max = member.log_bytes_max / if member.is_disk_full() { 4 } else { 1 };
        let is_purging = *member.purge_through.borrow() > purged.map(|log_id| log_id.index);
        // A plan visits every entry and object, so the next plan waits until the log has grown.
        if is_purging || (log.bytes() < bytes_max && log.bytes().abs_diff(planned_at_bytes) < bytes_max / 16) {
            continue;
        }
        planned_at_bytes = log.bytes();
        errors.check(compact(&member, bytes_max).await);
    }
}

async fn compact(member: &Member, bytes_max: u64) -> io::Result<()> {
    let planning = member.on_disk(move |directory| {
        let state = directory.machine.state().clone();
        Ok(plan(&state, &directory.log.sizes(), bytes_max).map(|through| (state, through)))
    });
    let Some((state, through)) = planning.await? else { return Ok(()) };
    member.directory.machine.save(state, through).await?;
    member.raft.trigger().snapshot().await.map_err(io::Error::other)?;
    let wait = member.raft.wait(Some(SNAPSHOT_TIMEOUT));
    let built = wait.metrics(|metrics| metrics.snapshot.is_some_and(|last| last.index >= through), "a snapshot");
    built.await.map_err(io::Error::other)?;
    member.raft.trigger().purge_log(through).await.map_err(io::Error::other)?;
    member.purge_through.send_replace(Some(through));
    Ok(())
}

/// Returns the last index to purge. `entries` holds the index and the size of each entry.
///
/// An eighth of the bound always stays, so that a follower that lags a little needs no snapshot.
fn plan(state: &State, entries: &[(u64, u64)], bytes_max: u64) -> Option<u64> {
    let alive = state.objects.values().filter_map(|object| match object {
        Object::Inline { index, bytes } => Some((*index, bytes.len() as u64)),
        Object::File(_) => None,
    });
    let alive: BTreeMap<u64, u64> = alive.collect();
    let total_bytes: u64 = entries.iter().map(|(_, bytes)| bytes).sum();
    let older_bytes: u64 = alive.range(..entries.first()?.0).map(|(_, bytes)| bytes).sum();
    let mut snapshot_bytes = state.objects.len() as u64 * OBJECT_BYTES + older_bytes;
    let mut freed_bytes = 0;
    let mut chosen = None;
    for (index, bytes) in entries.iter().take_while(|(index, _)| *index <= state.applied_index()) {
        let is_forced = total_bytes >= bytes_max && total_bytes - freed_bytes > bytes_max / 2;
        freed_bytes += bytes;
        snapshot_bytes += alive.get(index).unwrap_or(&0);
        let is_cheap = freed_bytes >= (GAIN_MIN * snapshot_bytes).max(bytes_max / 16);
        if is_forced || (is_cheap && total_bytes - freed_bytes >= bytes_max / 8) {
            chosen = Some(*index);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Coded, LogId, Vote};

    /// Plans for `count` entries of 1,000 bytes and a bound of 160 such entries.
    fn plan_for(count: u64, applied: u64, alive: std::ops::RangeInclusive<u64>) -> Option<u64> {
        let object = |index: u64| (index.to_string(), Object::Inline { index, bytes: vec![0; 1_000].into() });
        let applied = Coded(Some(LogId::new(Vote::new(1, 1).leader_id, applied)));
        let state = State { applied, objects: alive.map(object).collect(), ..State::default() };
        plan(&state, &(1..=count).map(|index| (index, 1_000)).collect::<Vec<_>>(), 160_000)
    }

    #[test]
    fn the_log_waits_for_its_objects_to_die_but_not_beyond_its_bound() {
        assert_eq!(plan_for(100, 100, 100..=100), Some(80), "an eighth stays");
        assert_eq!(plan_for(100, 50, 50..=50), Some(50), "only applied entries go");
        assert_eq!(plan_for(100, 100, 61..=100), Some(61), "few living objects are copied");
        assert_eq!(plan_for(159, 159, 1..=159), None);
        assert_eq!(plan_for(160, 160, 1..=160), Some(80));
    }
}
