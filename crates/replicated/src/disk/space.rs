// SPDX-License-Identifier: Apache-2.0
//! Keeps room on a full disk for votes, deletions and the checkpoints that deletions need.
//!
//! ```text
//! free space, in reserves:  0 ----- 1/16 --------- 1/2 ----------- 1 ----------------------------- 2.5 ----
//!                           the log | and snapshots | and chunks | full below here, until back here |
//! ```
//! A file holds the reserve, so the room exists even if another program fills the disk to its last byte.

use crate::status::DiskSpace;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::path::Path;
use std::{fs, io};

/// The log and the reserve each take at most this fraction of a small disk.
const DISK_FRACTION: u64 = 8;

/// The size of the reserve, which is also the bound of the log on this disk.
pub fn reserve_bytes(directory: &Path, log_bytes_max: u64) -> io::Result<u64> {
    Ok(log_bytes_max.min(measure(directory)?.total_bytes / DISK_FRACTION))
}

/// Measures the disk, and frees or restores the reserve. The disk counts as full while it lacks its reserve. Blocks.
pub fn maintain(directory: &Path, reserve_bytes: u64) -> io::Result<DiskSpace> {
    let path = directory.join("reserve");
    let free_bytes = measure(directory)?.free_bytes;
    let held_bytes = if path.try_exists()? { Some(fs::metadata(&path)?.len()) } else { None };
    let is_full = free_bytes < if held_bytes.is_some() { reserve_bytes } else { reserve_bytes / 2 * 5 };
    if is_full && held_bytes.is_some() {
        fs::remove_file(&path)?;
    } else if !is_full && held_bytes != Some(reserve_bytes) {
        let file = fs::File::create(&path)?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, reserve_bytes) {
            // Such a file system keeps only the room that the thresholds leave.
            Err(Errno::OPNOTSUPP) => file.set_len(reserve_bytes)?,
            allocated => allocated?,
        }
    }
    Ok(DiskSpace { is_full, ..measure(directory)? })
}

/// Refuses a chunk that would take the room of the log or of a snapshot. Blocks.
pub fn admit_chunk(directory: &Path, reserve_bytes: u64, bytes: u64) -> io::Result<()> {
    admit(directory, reserve_bytes / 2, bytes)
}

/// A snapshot must fit after chunks have filled the disk, because it tells a lagging member of the deletions. Blocks.
pub fn admit_snapshot(directory: &Path, reserve_bytes: u64, bytes: u64) -> io::Result<()> {
    admit(directory, reserve_bytes / 16, bytes)
}

fn admit(directory: &Path, kept_bytes: u64, bytes: u64) -> io::Result<()> {
    if measure(directory)?.free_bytes < bytes.saturating_add(kept_bytes) {
        return Err(io::Error::other("the disk is full"));
    }
    Ok(())
}

fn measure(directory: &Path) -> io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(directory)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok(DiskSpace { free_bytes: bytes(stats.f_bavail), total_bytes: bytes(stats.f_blocks), is_full: false })
}
