// SPDX-License-Identifier: Apache-2.0
//! The entries of one map on disk, in a B-tree of `redb`.
//!
//! Owns: the file and its size. Must not know: which entries memory holds.
//!
//! Each map has a file of its own. In a shared file, the snapshot of an idle map would keep all freed pages in use.

use crate::budget::{Budget, SpillError};
use redb::{BackendError, Database, ReadOnlyTable, ReadableDatabase, TableDefinition};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

type Bytes = &'static [u8];

const ENTRIES: TableDefinition<Bytes, Bytes> = TableDefinition::new("entries");
/// Holds the upper levels of the tree. The kernel's page cache holds the rest, outside the memory limit of the process.
const CACHE_BYTES_MAX: usize = 8 << 20;

pub(crate) struct SpillFile {
    /// The entries after the last write.
    pub entries: Option<ReadOnlyTable<Bytes, Bytes>>,
    database: Database,
    budget: Budget,
}

pub(crate) fn failed(error: impl std::error::Error) -> SpillError {
    SpillError::Io(error.to_string())
}

impl SpillFile {
    pub fn create(budget: &Budget) -> Result<SpillFile, SpillError> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let disk = budget.0.disk.as_ref().ok_or(SpillError::Full { bytes_max: 0 })?;
        let path = disk.folder.join(format!("state-{}", NEXT_NUMBER.fetch_add(1, Relaxed)));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path).map_err(failed)?;
        let backend = Unsynced { file, path, used_bytes: AtomicU64::new(0), budget: budget.clone() };
        let cache_bytes = CACHE_BYTES_MAX.min(budget.memory_bytes_max() / 32);
        let database = Database::builder().set_cache_size(cache_bytes).create_with_backend(backend).map_err(failed)?;
        Ok(SpillFile { entries: None, database, budget: budget.clone() })
    }

    /// A change without a value removes its key.
    pub fn write<'a>(&mut self, changes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Result<(), SpillError> {
        self.entries = None;
        let transaction = self.database.begin_write().map_err(failed)?;
        let mut table = transaction.open_table(ENTRIES).map_err(failed)?;
        for (key, value) in changes {
            match value {
                Some(value) => table.insert(key, value).map_err(failed)?,
                None => table.remove(key).map_err(failed)?,
            };
        }
        drop(table);
        transaction.commit().map_err(failed)?;
        self.entries = Some(self.database.begin_read().map_err(failed)?.open_table(ENTRIES).map_err(failed)?);
        match &self.budget.0.disk {
            Some(disk) if self.budget.disk_bytes() > disk.bytes_max => {
                Err(SpillError::Full { bytes_max: disk.bytes_max })
            }
            _ => Ok(()),
        }
    }
}

/// A file that never syncs, so that a spill does not delay the broker's own syncs on the same disk.
#[derive(Debug)]
struct Unsynced {
    file: File,
    path: PathBuf,
    /// The end of the furthest write. `redb` doubles the file's length ahead of its use, and that part takes no space.
    used_bytes: AtomicU64,
    budget: Budget,
}

impl redb::StorageBackend for Unsynced {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_exact_at(out, offset)?)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let freed_bytes = self.used_bytes.fetch_min(bytes, Relaxed).saturating_sub(bytes);
        self.budget.0.disk_bytes.fetch_sub(freed_bytes, Relaxed);
        Ok(self.file.set_len(bytes)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let end = offset + data.len() as u64;
        self.budget.0.disk_bytes.fetch_add(end.saturating_sub(self.used_bytes.fetch_max(end, Relaxed)), Relaxed);
        Ok(self.file.write_all_at(data, offset)?)
    }
}

impl Drop for Unsynced {
    fn drop(&mut self) {
        self.budget.0.disk_bytes.fetch_sub(*self.used_bytes.get_mut(), Relaxed);
        // A file that stays goes with its folder, when the process has ended.
        let _ = std::fs::remove_file(&self.path);
    }
}
