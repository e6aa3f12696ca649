// SPDX-License-Identifier: Apache-2.0
//! Checks that storage still holds the blobs of the running shards, and collects the damage that the shards know.
//!
//! Owns: the listing of the data directory, and the schedules. Must not know: what a shard does about a missing blob.
//! `bucket/inventory.rs` lists a shard in a bucket.

use super::damage;
use super::mailbox::Mail;
use crate::node::Node;
use kernel::Shard;
use model::ShardId;
use model::storage::{BlobKind, BlobName};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::disk::real::RealDisk;
use storage::disk::{DirName, DiskError, FileName, list};

const COLLECT_PAUSE: Duration = Duration::from_millis(500);

/// Starts to report the damage that the shards find. The task ends with the runtime.
pub fn watch_shards(node: &Arc<Node>) {
    let collect_all = |node: &Arc<Node>| (0..node.shards.len() as u32).for_each(|shard| collect(node, ShardId(shard)));
    collect_all(node);
    let node = node.clone();
    node.runtime.clone().spawn(async move {
        loop {
            tokio::time::sleep(COLLECT_PAUSE).await;
            collect_all(&node);
        }
    });
}

/// Reports the damage that a shard knows. A shard that has left this node has none.
pub fn collect(node: &Arc<Node>, shard: ShardId) {
    let inspect = |open: &Shard| (open.damage().cloned().collect(), open.spill_error().cloned());
    let (found, spill_error) = node.shards[shard.0 as usize].with(node, inspect).unwrap_or_default();
    node.damage.update(shard, found);
    node.damage.set_spill_error(shard, spill_error);
}

/// Starts the checks of the data directory, which end with the runtime.
pub fn watch_directory(node: &Arc<Node>, mut disk: RealDisk, pause: Duration) {
    let node = node.clone();
    node.runtime.clone().spawn(async move {
        loop {
            tokio::time::sleep(pause).await;
            // One call for all shards. On a busy machine, each of many quick calls would start a thread.
            tokio::task::block_in_place(|| check_directory(&node, &mut disk));
        }
    });
}

fn check_directory(node: &Arc<Node>, disk: &mut RealDisk) {
    // A failed node must leave its directory alone.
    if !node.failure.happened()
        && let Err(error) = node.encryption.keep(&node.metrics)
    {
        tracing::error!(error, "cannot put back the key ring, without which no data can be read");
    }
    for shard in (0..node.shards.len() as u32).map(ShardId) {
        let needed = node.shards[shard.0 as usize].with(node, Shard::inventory).unwrap_or_default();
        match find_missing(disk, shard, needed) {
            Ok(missing) => report(node, shard, missing),
            Err(error) => tracing::warn!(%shard, %error, "cannot list the segments and checkpoints"),
        }
    }
}

/// Passes the blobs that a listing lacks to their shard, which may have deleted some of them meanwhile.
pub fn report(node: &Arc<Node>, shard: ShardId, missing: BTreeSet<BlobName>) {
    let mailbox = &node.shards[shard.0 as usize];
    let needed = mailbox.with(node, Shard::inventory).unwrap_or_default();
    let checkpoints = needed.iter().filter(|name| name.kind == BlobKind::Checkpoint && missing.contains(name));
    checkpoints.for_each(|name| damage::mended(&node.metrics, name));
    mailbox.send(node, Mail::Missing(missing));
}

fn find_missing(disk: &mut RealDisk, shard: ShardId, needed: Vec<BlobName>) -> Result<BTreeSet<BlobName>, DiskError> {
    let mut missing: BTreeSet<BlobName> = needed.into_iter().collect();
    // One listing can miss both the file and the stub of a segment during its eviction.
    for kind in [BlobKind::Checkpoint, BlobKind::Segment, BlobKind::Segment] {
        if missing.is_empty() {
            break;
        }
        for (file, _) in list(disk, DirName::Blobs(shard, kind))? {
            if let FileName::Blob(name) | FileName::Stub(name) = file {
                missing.remove(&name);
            }
        }
    }
    Ok(missing)
}
