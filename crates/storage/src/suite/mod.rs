// SPDX-License-Identifier: Apache-2.0
//! The suite that checks every MUST in `model::storage` against each back end.
//!
//! Owns: the test cases for `Wal` and `Blobs`, and the fault-injecting test disk (`disk.rs`).
//!
//! A new back end implements [`WalBackEnd`] or passes a closure to [`blobs_suite`], and may skip no case. The suite
//! runs from tests and panics on a violation.

pub mod blobs;
pub mod disk;
pub mod wal;

use crate::encrypted::{Cipher, KeyRing, OuterKey};
pub use blobs::blobs_suite;
use model::random::Random;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
pub use wal::{WalBackEnd, wal_suite};

/// A cipher whose keys and nonces follow from `seed`, so that a test repeats.
pub fn seeded_cipher(seed: u64) -> Cipher {
    let mut random = Random::new(seed);
    let ring = KeyRing::first(&OuterKey([1; 32]), 0, || {
        [random.bytes(), random.bytes()].as_flattened().try_into().expect("32 bytes")
    });
    let random = Mutex::new(random);
    Cipher::new(ring, move || *random.lock().expect("no draw panics").bytes().first_chunk().expect("16 bytes"))
}

/// A unique temporary directory path. The directory does not exist yet and is removed on drop.
pub struct TempDir(PathBuf);

impl TempDir {
    /// Chooses an unused path.
    pub fn new() -> TempDir {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("polylog-storage-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        TempDir(std::env::temp_dir().join(name))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Default for TempDir {
    fn default() -> TempDir {
        TempDir::new()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::disk::TestDisk;
    use super::*;
    use crate::disk::Disk;
    use crate::disk::real::RealDisk;
    use crate::local::blobs::LocalBlobs;
    use crate::local::wal::{LocalWal, WalOptions};
    use crate::memory::{MemoryBlobs, MemoryStorage, MemoryWal};
    use model::storage::WalOpened;
    use model::{Lsn, ShardEpoch, ShardId};
    use std::collections::BTreeSet;

    struct Memory(MemoryStorage);

    impl WalBackEnd for Memory {
        type Wal = MemoryWal;
        type Blobs = MemoryBlobs;
        fn open_lent(&mut self, from: Lsn, lent: &BTreeSet<u32>) -> (MemoryWal, WalOpened) {
            assert!(lent.is_empty());
            MemoryWal::open(&self.0, ShardId(0), from, ShardEpoch(0)).unwrap()
        }
        fn blobs(&mut self) -> MemoryBlobs {
            self.0.blobs()
        }
    }

    /// A local WAL that gets a fresh disk handle at every open.
    struct Local<D> {
        disk: Box<dyn FnMut() -> D>,
        capacity: Option<TestDisk>,
    }

    impl<D: Disk> WalBackEnd for Local<D> {
        type Wal = LocalWal<D>;
        type Blobs = LocalBlobs<D>;
        fn open_lent(&mut self, from: Lsn, lent: &BTreeSet<u32>) -> (LocalWal<D>, WalOpened) {
            let mut options = WalOptions::new(ShardId(0), [5; 16], 0);
            options.slot_bytes = 64 * 1024;
            options.slot_count = 3;
            options.slot_count_max = 40;
            options.lent = lent.clone();
            LocalWal::open((self.disk)(), options, from).unwrap()
        }
        fn blobs(&mut self) -> LocalBlobs<D> {
            LocalBlobs::new((self.disk)())
        }
        fn space(&mut self, wal: &mut LocalWal<D>, is_there: bool) -> bool {
            let Some(disk) = &self.capacity else { return false };
            disk.set_capacity((!is_there).then_some(0));
            wal.prepare_step();
            true
        }
    }

    #[test]
    fn the_log_in_memory_keeps_the_contract() {
        wal_suite(|| Memory(MemoryStorage::new()));
    }

    #[test]
    fn the_log_on_the_test_disk_keeps_the_contract() {
        wal_suite(|| {
            let disk = TestDisk::new();
            Local { capacity: Some(disk.clone()), disk: Box::new(move || disk.clone().late(3)) }
        });
    }

    #[test]
    fn the_log_on_the_real_disk_keeps_the_contract() {
        wal_suite(|| {
            let dir = TempDir::new();
            Local { capacity: None, disk: Box::new(move || RealDisk::open(dir.path()).unwrap()) }
        });
    }

    #[test]
    fn blobs_in_memory_keep_the_contract() {
        blobs_suite(|| MemoryStorage::new().blobs());
    }

    #[test]
    fn blobs_on_the_test_disk_keep_the_contract() {
        blobs_suite(|| LocalBlobs::new(TestDisk::new().late(3)));
    }

    #[test]
    fn blobs_on_the_real_disk_keep_the_contract() {
        let dirs = std::cell::RefCell::new(Vec::new());
        blobs_suite(|| {
            let dir = TempDir::new();
            let blobs = LocalBlobs::new(RealDisk::open(dir.path()).unwrap().paced());
            dirs.borrow_mut().push(dir);
            blobs
        });
    }
}
