// SPDX-License-Identifier: Apache-2.0
//! Prepares WAL slots for use, and shrinks surplus slots.
//!
//! Owns: the steps, and recovery from a failed step.
//! Must not know: which slot is needed, or when (`writer.rs`).
//!
//! Preparing a slot makes its name durable, zero-fills and syncs it, and then writes and syncs an epoch-0 header. A
//! file with written blocks sustains about twice as many fsyncs per second as a growing file. A slot that replaces a
//! lent slot is only allocated, because zero-filling would cost the writes that lending saves.
//!
//! Allocated slots are created in groups, because a growing stream needs hundreds per second:
//! ```text
//! create 40..47 | sync the directory | allocate 40..47 | sync 40..47 | write headers of epoch 0
//! ```
//! This takes one fsync per slot and two journal commits per group. These rules make it safe:
//! - *One directory sync.* A power loss may keep slot 43 but lose slot 42. No file gets a byte before all names are
//!   durable, so a gap followed only by empty files marks an interrupted preparation. The WAL ends at that gap
//!   (`scan.rs`); any other gap is a missing file.
//! - *Length before header.* Recovery rejects a file that is shorter than its header states. The header is therefore
//!   written only once the length is durable. Otherwise a failed sync and a restart could rely on a length that exists
//!   only in memory.
//! - *No header sync.* The first use of the slot overwrites and syncs the header. If a power loss takes the header
//!   earlier, the slot is blank and is prepared again.
//!
//! Shrinking frees a surplus slot's space but keeps its number: a one-page file is prepared and renamed over the slot.

use super::frame::{Life, PAGE};
use super::slot::{SlotHeader, SlotPage, decode};
use crate::disk::{Disk, DiskDone, DiskError, DiskOp, FileName, run};
use bytes::Bytes;
use model::Lsn;
use model::storage::StorageError;

/// Bytes zero-filled and synced per step, so that dirty pages never pile up.
const STEP_BYTES: u64 = 1024 * 1024;
/// The size of a shrunk slot: only its header page.
pub(super) const CUT_BYTES: u64 = PAGE;
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
/// Maximum slots per group. The first slot is not ready until the whole group is synced.
pub(super) const TOGETHER_MAX: u32 = 8;

/// The preparation of one slot or a group of new slots. It runs step by step, in the WAL's thread or on another disk
/// handle.
#[derive(Debug)]
pub struct SlotPreparation {
    /// The header of the first slot.
    header: SlotHeader,
    /// Number of consecutive slots. An error at a later slot leaves it and the rest to the next preparation.
    count: u32,
    /// Number of files with durable names; those beyond `count` stay blank. They are never removed, so slot numbers
    /// have no gaps.
    named: u32,
    /// The current stage's position within the group.
    at: u32,
    how: PrepareMode,
    filled: u64,
    /// The file already existed. A failed sync may have left its length non-durable, which only rewriting can fix.
    is_old: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrepareMode {
    Fill,
    /// Falls back to `Fill` if the disk cannot allocate.
    Allocate,
    /// Replaces the slot with a file of [`CUT_BYTES`].
    CutDown,
}

impl PrepareMode {
    /// The first stage once the file exists.
    fn first(self) -> Stage {
        if self == PrepareMode::Allocate { Stage::Allocate } else { Stage::Fill }
    }
}

/// The existing state of a slot to prepare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExistingFile {
    Nothing,
    /// A file of this size with a missing or unread header, such as a slot lent before the restart. A valid header
    /// makes preparation unnecessary.
    Blank(u64),
    /// A slot of this size, which is too small.
    Small(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Look,
    /// After a failed directory sync the name is in doubt, and a second sync proves nothing. Recreating the name makes
    /// the next sync cover it.
    Remove,
    Create,
    SyncName,
    Allocate,
    /// Rewrites an existing file's last page, so that the next sync covers its length.
    LastPage,
    Fill,
    SyncFill,
    Header,
    SyncHeader,
    Rename,
    SyncRename,
    Ready,
}

impl SlotPreparation {
    /// Prepares `header.slot` up to `header.slot_bytes`.
    pub(super) fn new(header: SlotHeader, there: ExistingFile, how: PrepareMode) -> SlotPreparation {
        let header = SlotHeader { life: Life::NONE, base: Lsn(0), copies_through: Lsn(0), previous_crc: 0, ..header };
        let (stage, filled) = match there {
            ExistingFile::Nothing => (Stage::Create, 0),
            ExistingFile::Blank(bytes) => (Stage::Look, bytes),
            ExistingFile::Small(bytes) => (how.first(), bytes),
        };
        let is_old = there != ExistingFile::Nothing;
        SlotPreparation { header, count: 1, named: u32::from(is_old), at: 0, how, filled, is_old, stage }
    }

    /// Shrinks a slot to one page.
    pub(super) fn cut_down(header: SlotHeader) -> SlotPreparation {
        SlotPreparation::new(
            SlotHeader { slot_bytes: CUT_BYTES, ..header },
            ExistingFile::Nothing,
            PrepareMode::CutDown,
        )
    }

    /// Extends the preparation to `count` slots, if they are new and only allocated.
    pub(super) fn together(mut self, count: u32) -> SlotPreparation {
        if self.how == PrepareMode::Allocate && !self.is_old {
            self.count = count.clamp(1, TOGETHER_MAX);
        }
        self
    }

    /// The first slot being prepared.
    pub fn slot(&self) -> u32 {
        self.header.slot
    }

    /// The final size of each slot.
    pub fn slot_bytes(&self) -> u64 {
        self.header.slot_bytes
    }

    /// True when the slot can be used.
    pub fn ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// After completion: each created slot, and whether it is usable or still blank.
    pub(super) fn slots(&self) -> impl Iterator<Item = (u32, bool)> {
        (0..self.count.max(self.named)).map(|at| (self.header.slot + at, at < self.count))
    }

    /// The file being written. A shrunk slot is built under a temporary name.
    fn file(&self) -> FileName {
        let shard = self.header.shard;
        let slot = self.header.slot + self.at;
        match self.how {
            PrepareMode::CutDown => FileName::WalSlotNew { shard, slot },
            PrepareMode::Fill | PrepareMode::Allocate => FileName::WalSlot { shard, slot },
        }
    }

    /// The next disk operation, or `None` when ready.
    pub(super) fn next_op(&self) -> Option<DiskOp> {
        let file = self.file();
        Some(match self.stage {
            Stage::Look => DiskOp::ReadAt { file, at: 0, len: PAGE as u32 },
            Stage::Remove => DiskOp::Remove { file },
            Stage::Create => DiskOp::Create { file },
            Stage::Allocate => DiskOp::Allocate { file, bytes: self.header.slot_bytes },
            Stage::LastPage => {
                let page = Bytes::from_static(&ZEROS[..PAGE as usize]);
                DiskOp::WriteAt { file, at: self.header.slot_bytes - PAGE, parts: vec![page] }
            }
            Stage::Fill => {
                let mut left = self.header.slot_bytes.saturating_sub(self.filled).min(STEP_BYTES) as usize;
                let mut parts = Vec::new();
                while left > 0 {
                    let part = left.min(ZEROS.len());
                    parts.push(Bytes::from_static(&ZEROS[..part]));
                    left -= part;
                }
                DiskOp::WriteAt { file, at: self.filled, parts }
            }
            Stage::SyncFill | Stage::SyncHeader => DiskOp::Sync { file },
            Stage::Header => {
                let header = SlotHeader { slot: self.header.slot + self.at, ..self.header };
                DiskOp::WriteAt { file, at: 0, parts: vec![header.encode().0] }
            }
            Stage::Rename => {
                let to = FileName::WalSlot { shard: self.header.shard, slot: self.header.slot };
                DiskOp::Rename { from: file, to }
            }
            Stage::SyncName | Stage::SyncRename => DiskOp::SyncDir { dir: file.dir() },
            Stage::Ready => return None,
        })
    }

    /// Handles the result of `next_op`. The preparation can be resumed after an error.
    pub(super) fn handle_done(&mut self, outcome: Result<DiskDone, DiskError>) -> Result<(), StorageError> {
        match (self.stage, outcome) {
            (Stage::Look, outcome) => self.check_header(outcome),
            (_, Ok(_)) | (Stage::Remove, Err(DiskError::Missing)) => self.advance(),
            (_, Err(error)) => return self.handle_error(error),
        }
        Ok(())
    }

    /// Accepts a valid header, which proves that the file's length is durable. Otherwise prepares the whole slot.
    fn check_header(&mut self, page: Result<DiskDone, DiskError>) {
        let SlotHeader { cluster_id, shard, slot, .. } = self.header;
        if let Ok(DiskDone::Read(page)) = page
            && let SlotPage::Header(header, _) = decode(&page)
            && (header.cluster_id, header.shard, header.slot) == (cluster_id, shard, slot)
            && header.slot_bytes <= self.filled
        {
            self.header.slot_bytes = header.slot_bytes;
            self.stage = Stage::Ready;
            return;
        }
        (self.filled, self.stage) = (0, self.how.first());
    }

    /// Advances to the next slot of the group, or to the next stage.
    fn advance(&mut self) {
        let is_each = !matches!(self.stage, Stage::SyncName | Stage::SyncRename);
        if is_each && self.at + 1 < self.count {
            self.at += 1;
            return;
        }
        self.at = 0;
        self.stage = match (self.stage, self.how) {
            (Stage::Remove, _) => Stage::Create,
            (Stage::Create, PrepareMode::CutDown) => Stage::Fill,
            (Stage::Create, _) => Stage::SyncName,
            (Stage::SyncName, how) => {
                self.named = self.count;
                how.first()
            }
            (Stage::Allocate, _) if self.is_old => Stage::LastPage,
            (Stage::Allocate | Stage::LastPage, _) => {
                self.filled = self.header.slot_bytes;
                Stage::SyncFill
            }
            (Stage::Fill, _) => {
                self.filled = (self.filled + STEP_BYTES).min(self.header.slot_bytes);
                Stage::SyncFill
            }
            (Stage::SyncFill, _) if self.filled < self.header.slot_bytes => Stage::Fill,
            (Stage::SyncFill, _) => Stage::Header,
            (Stage::Header, PrepareMode::Allocate) => Stage::Ready,
            (Stage::Header, _) => Stage::SyncHeader,
            (Stage::SyncHeader, PrepareMode::CutDown) => Stage::Rename,
            (Stage::Rename, _) => Stage::SyncRename,
            (Stage::Look | Stage::SyncHeader | Stage::SyncRename | Stage::Ready, _) => Stage::Ready,
        };
    }

    fn handle_error(&mut self, error: DiskError) -> Result<(), StorageError> {
        let file = self.file();
        if self.at > 0 && self.stage != Stage::Remove {
            // Continue with the earlier slots. The next preparation will hit this slot's error again, except for a
            // failed sync, which must be reported now.
            self.count = self.at;
            self.at -= 1;
            let is_told = self.stage != Stage::SyncFill;
            self.advance();
            return if is_told { Ok(()) } else { Err(error.on(file)) };
        }
        match (self.stage, error) {
            // An interrupted run left the file behind.
            (Stage::Create, DiskError::Exists) => {
                (self.count, self.is_old) = (1, true);
                self.advance();
                Ok(())
            }
            (Stage::Allocate, error) if error != DiskError::NoSpace => {
                (self.how, self.stage, self.count) = (PrepareMode::Fill, Stage::Fill, 1);
                Ok(())
            }
            // After a failed sync, a second sync proves nothing, so rewrite everything.
            (Stage::SyncFill | Stage::SyncHeader, error) => {
                (self.filled, self.stage, self.count) = (0, Stage::Fill, 1);
                if self.how == PrepareMode::Allocate {
                    self.how = PrepareMode::Fill;
                }
                Err(error.on(file))
            }
            (Stage::SyncName, error) => {
                self.stage = Stage::Remove;
                Err(error.on(file))
            }
            (Stage::SyncRename, error) => {
                (self.filled, self.stage) = (0, Stage::Create);
                Err(error.on(file))
            }
            (_, error) => Err(error.on(file)),
        }
    }

    /// Runs one blocking step, which writes and syncs at most 1 MiB. Returns true once the slot is ready.
    pub fn step(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        loop {
            let Some(op) = self.next_op() else { return Ok(true) };
            let synced = matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. });
            let outcome = run(disk, op);
            self.handle_done(outcome)?;
            if synced {
                return Ok(self.ready());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::disk::TestDisk;
    use model::{ShardEpoch, ShardId};

    fn header() -> SlotHeader {
        SlotHeader {
            cluster_id: [9; 16],
            shard: ShardId(1),
            slot: 6,
            life: Life { epoch: ShardEpoch(4), turn: 3, nonce: u64::MAX - 1 },
            base: Lsn(1000),
            copies_through: Lsn(1003),
            previous_crc: 0x1234_5678,
            slot_bytes: 1 << 20,
        }
    }

    #[test]
    fn after_a_failed_sync_a_slot_is_written_anew() {
        for failing in [2, 4, 6] {
            let disk = TestDisk::new();
            let header = SlotHeader { slot_bytes: 2 * STEP_BYTES, ..header() };
            let mut preparation = SlotPreparation::new(header, ExistingFile::Nothing, PrepareMode::Fill);
            let mut syncs = 0;
            disk.fail(move |op| {
                syncs += u32::from(matches!(op, DiskOp::Sync { .. }));
                (matches!(op, DiskOp::Sync { .. }) && syncs * 2 == failing).then(|| {
                    // The covered data is lost, although the next sync will succeed.
                    DiskError::Io("input/output error".into())
                })
            });
            while preparation.step(&mut disk.clone()) != Ok(true) {}
            let writes = disk.bytes(preparation.file()).unwrap();
            assert_eq!(writes.len() as u64, 2 * STEP_BYTES);
            disk.cut_power(|_| 0);
            let bytes = disk.bytes(preparation.file()).unwrap();
            assert_eq!(bytes.len() as u64, 2 * STEP_BYTES);
            assert!(matches!(decode(&bytes), SlotPage::Header(header, _) if header.life == Life::NONE));
        }
    }

    #[test]
    fn a_length_that_a_failed_sync_has_left_behind_is_not_relied_on() {
        for made_as in [PrepareMode::Allocate, PrepareMode::CutDown] {
            let disk = TestDisk::new();
            let header = SlotHeader { slot_bytes: 2 * STEP_BYTES, ..header() };
            let mut earlier = match made_as {
                PrepareMode::CutDown => SlotPreparation::cut_down(header),
                _ => SlotPreparation::new(header, ExistingFile::Nothing, made_as),
            };
            disk.fail(|op| matches!(op, DiskOp::Sync { .. }).then(|| DiskError::Io("input/output error".into())));
            while earlier.step(&mut disk.clone()).is_ok() {}
            disk.heal();
            disk.kill();
            let there = (made_as == PrepareMode::CutDown).then(|| {
                while earlier.step(&mut disk.clone()) != Ok(true) {}
                // Another run grows the slot and dies after its sync fails.
                disk.fail(|op| matches!(op, DiskOp::Sync { .. }).then(|| DiskError::Io("input/output error".into())));
                let small = ExistingFile::Small(CUT_BYTES);
                SlotPreparation::new(header, small, PrepareMode::Allocate).step(&mut disk.clone()).unwrap_err();
                disk.heal();
                disk.kill();
                small
            });
            for there in [there.unwrap_or(ExistingFile::Nothing), ExistingFile::Blank(0)] {
                let mut preparation = SlotPreparation::new(header, there, PrepareMode::Allocate);
                let disk = disk.clone();
                while preparation.step(&mut disk.clone()) != Ok(true) {}
                disk.cut_power(|_| 0);
                assert_eq!(disk.bytes(preparation.file()).unwrap().len() as u64, 2 * STEP_BYTES);
            }
        }
    }

    #[test]
    fn after_a_failed_sync_of_its_directory_a_slot_is_made_anew() {
        let disk = TestDisk::new();
        let mut preparation = SlotPreparation::new(
            SlotHeader { slot_bytes: STEP_BYTES, ..header() },
            ExistingFile::Nothing,
            PrepareMode::Fill,
        );
        let mut failed = false;
        let mut made_anew = false;
        let again = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let told = again.clone();
        disk.fail(move |op| {
            made_anew |= failed && matches!(op, DiskOp::Remove { .. });
            told.store(made_anew, std::sync::atomic::Ordering::Relaxed);
            let fails = matches!(op, DiskOp::SyncDir { .. }) && !failed;
            failed |= fails;
            fails.then(|| DiskError::Io("input/output error".into()))
        });
        while preparation.step(&mut disk.clone()) != Ok(true) {}
        assert!(again.load(std::sync::atomic::Ordering::Relaxed));
        disk.cut_power(|_| 0);
        let bytes = disk.bytes(preparation.file()).unwrap();
        assert!(matches!(decode(&bytes), SlotPage::Header(header, _) if header.life == Life::NONE));
    }

    #[test]
    fn a_slot_that_grows_keeps_its_name_whatever_fails() {
        let disk = TestDisk::new();
        let header = SlotHeader { slot_bytes: STEP_BYTES, ..header() };
        let mut made = SlotPreparation::new(header, ExistingFile::Nothing, PrepareMode::Fill);
        while made.step(&mut disk.clone()) != Ok(true) {}
        let header = SlotHeader { slot_bytes: 2 * STEP_BYTES, ..header };
        let mut grown = SlotPreparation::new(header, ExistingFile::Small(STEP_BYTES), PrepareMode::Fill);
        let mut syncs = 0;
        disk.fail(move |op| {
            assert!(!matches!(op, DiskOp::Remove { .. }), "later slots stand behind this one");
            syncs += u32::from(matches!(op, DiskOp::Sync { .. }));
            let fails = matches!(op, DiskOp::SyncDir { .. }) || matches!(op, DiskOp::Sync { .. }) && syncs < 3;
            fails.then(|| DiskError::Io("input/output error".into()))
        });
        for _ in 0..20 {
            if grown.step(&mut disk.clone()) == Ok(true) {
                break;
            }
        }
        assert!(grown.ready());
        disk.heal();
        disk.cut_power(|_| 0);
        assert_eq!(disk.bytes(grown.file()).unwrap().len() as u64, 2 * STEP_BYTES);
    }

    /// Prepares a group from slot 6 on. Returns each resulting slot and whether it is usable.
    fn together(disk: &TestDisk) -> Vec<(u32, bool)> {
        let header = SlotHeader { slot_bytes: 2 * STEP_BYTES, ..header() };
        let mut preparation = SlotPreparation::new(header, ExistingFile::Nothing, PrepareMode::Allocate).together(5);
        while preparation.step(&mut disk.clone()) != Ok(true) {}
        preparation.slots().collect()
    }

    #[test]
    fn slots_made_together_take_a_sync_each_and_one_of_their_directory() {
        let disk = TestDisk::new();
        let told = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
        let syncs = told.clone();
        disk.fail(move |op| {
            if matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. }) {
                syncs.lock().unwrap().push(matches!(op, DiskOp::SyncDir { .. }));
            }
            None
        });
        assert_eq!(together(&disk), (6..11).map(|slot| (slot, true)).collect::<Vec<_>>());
        assert_eq!(*told.lock().unwrap(), [true, false, false, false, false, false], "the directory first");
        for slot in 6..11 {
            let page = disk.bytes(FileName::WalSlot { shard: ShardId(1), slot }).unwrap();
            assert!(matches!(decode(&page), SlotPage::Header(header, _) if header.slot == slot));
        }
    }

    #[test]
    fn names_then_lengths_become_durable_despite_any_failure() {
        for failing in 0..24 {
            for error in [DiskError::NoSpace, DiskError::Io("input/output error".into())] {
                let disk = TestDisk::new();
                let mut count = 0;
                let looked_at = disk.clone();
                let mut are_named = false;
                disk.fail(move |op| {
                    are_named |= matches!(op, DiskOp::Allocate { .. } | DiskOp::WriteAt { .. });
                    assert!(!(are_named && matches!(op, DiskOp::Create { .. } | DiskOp::Remove { .. })), "{op:?}");
                    count += 1;
                    (count == failing + 1).then(|| error.clone())
                });
                let slots = together(&disk);
                assert!(slots[0] == (6, true) && slots.len() <= 5, "{slots:?}");
                looked_at.heal();
                looked_at.cut_power(|_| 0);
                for (slot, is_ready) in slots {
                    let bytes = looked_at.bytes(FileName::WalSlot { shard: ShardId(1), slot });
                    let bytes = bytes.expect("its name is durable").len() as u64;
                    assert!(!is_ready || bytes == 2 * STEP_BYTES, "slot {slot} of {bytes} bytes, operation {failing}");
                }
            }
        }
    }
}
