// SPDX-License-Identifier: Apache-2.0
//! The memory and the disk space that the maps of one job or query share.
//!
//! Owns: the decision to spill. Must not know: which entries go to disk.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The place for spill files.
#[derive(Clone, Debug)]
pub struct Disk {
    /// Exists, and belongs to this process alone.
    pub folder: PathBuf,
    /// A write beyond this size of all files fails with [`SpillError::Full`].
    pub bytes_max: u64,
}

/// After either error, the map has lost entries and must be dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpillError {
    Full { bytes_max: u64 },
    Io(String),
}

/// Clones share one budget.
#[derive(Clone, Debug)]
pub struct Budget(pub(crate) Arc<Usage>);

#[derive(Debug, Default)]
pub(crate) struct Usage {
    memory_bytes_max: usize,
    memory_bytes: AtomicUsize,
    reservation_count: AtomicUsize,
    pub disk: Option<Disk>,
    pub disk_bytes: AtomicU64,
}

/// One container's part of the budget's memory.
pub struct Reservation {
    pub(crate) budget: Budget,
    bytes: usize,
}

impl Budget {
    /// Without a disk nothing spills, and the caller must stop when its containers outgrow `memory_bytes_max`.
    pub fn new(memory_bytes_max: u64, disk: Option<Disk>) -> Budget {
        let memory_bytes_max = usize::try_from(memory_bytes_max).unwrap_or(usize::MAX);
        Budget(Arc::new(Usage { memory_bytes_max, disk, ..Usage::default() }))
    }

    pub fn memory_bytes_max(&self) -> usize {
        self.0.memory_bytes_max
    }

    pub fn has_disk(&self) -> bool {
        self.0.disk.is_some()
    }

    /// The size of all spill files.
    pub fn disk_bytes(&self) -> u64 {
        self.0.disk_bytes.load(Relaxed)
    }

    pub fn reservation(&self) -> Reservation {
        self.0.reservation_count.fetch_add(1, Relaxed);
        Reservation { budget: self.clone(), bytes: 0 }
    }
}

impl Reservation {
    #[inline]
    pub fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.budget.0.memory_bytes.fetch_add(bytes, Relaxed);
    }

    #[inline]
    pub fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.0.memory_bytes.fetch_sub(bytes, Relaxed);
    }

    /// A container spills only its own entries, and only while it grows. Each container may keep a small share, or an
    /// idle neighbour that holds the whole budget would make it write entry by entry. All shares add a quarter at most.
    #[inline]
    pub fn must_spill(&self) -> bool {
        let usage = &self.budget.0;
        usage.memory_bytes.load(Relaxed) > usage.memory_bytes_max
            && usage.disk.is_some()
            && self.bytes > usage.memory_bytes_max / 4 / usage.reservation_count.load(Relaxed)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.bytes);
        self.budget.0.reservation_count.fetch_sub(1, Relaxed);
    }
}

impl fmt::Display for SpillError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SpillError::Full { bytes_max } => {
                write!(f, "The spill files are over their limit of {bytes_max} bytes. Raise sql.spill_bytes_max.")
            }
            SpillError::Io(cause) => write!(f, "A spill file failed: {cause}"),
        }
    }
}

impl std::error::Error for SpillError {}
