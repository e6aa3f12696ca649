// SPDX-License-Identifier: Apache-2.0
//! Measures the volume under the data directory every ten seconds, so that heads can report its size without blocking.

use contract::Volume;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

const INTERVAL: Duration = Duration::from_secs(10);
/// The disk is short with less than a tenth free, unless this much is free: one interval of writes at 400 MiB/s.
const AMPLE_BYTES: i64 = 4 << 30;

/// Measures now, then periodically until the runtime ends.
pub fn start(runtime: &Runtime, dir: PathBuf, volume: Arc<Volume>, is_short: Arc<AtomicBool>) {
    tell(&dir, &volume, &is_short);
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let dir = dir.clone();
            let volume = volume.clone();
            let is_short = is_short.clone();
            // A hung file system blocks only this task.
            if tokio::task::spawn_blocking(move || tell(&dir, &volume, &is_short)).await.is_err() {
                return;
            }
        }
    });
}

/// The size of the file system that holds `dir`.
pub(super) fn size_bytes(dir: &Path) -> Option<u64> {
    rustix::fs::statvfs(dir).ok().map(|system| system.f_blocks.saturating_mul(system.f_frsize))
}

/// Updates the sizes. Keeps the old values if `statvfs` fails.
fn tell(dir: &Path, volume: &Volume, is_short: &AtomicBool) {
    let Ok(system) = rustix::fs::statvfs(dir) else { return };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(system.f_frsize)).unwrap_or(i64::MAX);
    is_short.store(bytes(system.f_bavail) < (bytes(system.f_blocks) / 10).min(AMPLE_BYTES), Ordering::Relaxed);
    volume.total_bytes.store(bytes(system.f_blocks), Ordering::Relaxed);
    volume.usable_bytes.store(bytes(system.f_bavail), Ordering::Relaxed);
    volume.used_bytes.store(bytes(system.f_blocks.saturating_sub(system.f_bfree)), Ordering::Relaxed);
}
