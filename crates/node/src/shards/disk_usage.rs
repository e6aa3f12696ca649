// SPDX-License-Identifier: Apache-2.0
//! Measures the size of the data directory and the free space of its file system.
//!
//! Owns: the directory walk and its cached result. One caller at a time refreshes the result after `CACHE_AGE_MAX`.
//! Must not know: file contents.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Lifetime of a cached result.
const CACHE_AGE_MAX: Duration = Duration::from_secs(10);
/// Directory levels below the data directory: the deepest folder is `replica/raft/wal/00`.
const DEPTH_MAX: usize = 5;
/// The unit of `st_blocks`, regardless of the file system's block size.
const BLOCK_BYTES: u64 = 512;

/// Disk usage in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Space allocated to the directory's files, excluding holes.
    pub used_bytes: u64,
    pub disk_bytes: u64,
    /// Space available to this process.
    pub disk_free_bytes: u64,
}

/// The cached usage of one directory.
pub struct DiskUsage {
    /// `None` for in-memory storage.
    dir: Option<PathBuf>,
    last: Mutex<Option<(Instant, Option<Usage>)>>,
    measuring: Arc<Mutex<()>>,
}

impl DiskUsage {
    pub fn new(dir: Option<PathBuf>) -> DiskUsage {
        DiskUsage { dir, last: Mutex::default(), measuring: Arc::default() }
    }

    /// Returns the free bytes and the size of the file system, without a walk over the files.
    ///
    /// A call that is given up keeps the lock until the system answers, so a hung disk holds only one thread.
    pub async fn space(&self) -> Option<(u64, u64)> {
        let dir = self.dir.clone()?;
        let turn = self.measuring.clone().lock_owned().await;
        let measure = move || {
            let _turn = turn;
            rustix::fs::statvfs(&dir).ok()
        };
        let system = tokio::task::spawn_blocking(measure).await.ok()??;
        Some((system.f_bavail.saturating_mul(system.f_frsize), usable_bytes(&system)))
    }

    /// Returns the usage, at most `CACHE_AGE_MAX` old. Returns `None` without a directory or if `statvfs` fails.
    pub async fn current(&self) -> Option<Usage> {
        let dir = self.dir.clone()?;
        let mut last = self.last.lock().await;
        if let Some((at, usage)) = *last
            && at.elapsed() < CACHE_AGE_MAX
        {
            return usage;
        }
        let usage = tokio::task::spawn_blocking(move || measure(&dir)).await.ok().flatten();
        *last = Some((Instant::now(), usage));
        usage
    }
}

/// The size without the free blocks that only root may take, from which `df` also derives its percentage. With those
/// blocks, an empty file system with a large reserve would seem nearly full.
fn usable_bytes(system: &rustix::fs::StatVfs) -> u64 {
    system.f_blocks.saturating_sub(system.f_bfree.saturating_sub(system.f_bavail)).saturating_mul(system.f_frsize)
}

fn measure(dir: &Path) -> Option<Usage> {
    let system = rustix::fs::statvfs(dir).ok()?;
    Some(Usage {
        used_bytes: taken_bytes(dir, DEPTH_MAX),
        disk_bytes: usable_bytes(&system),
        disk_free_bytes: system.f_bavail.saturating_mul(system.f_frsize),
    })
}

/// Sums allocated bytes and skips files deleted during the walk.
fn taken_bytes(dir: &Path, depth: usize) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += metadata.blocks() * BLOCK_BYTES;
        if metadata.is_dir() && depth > 1 {
            bytes += taken_bytes(&entry.path(), depth - 1);
        }
    }
    bytes
}
