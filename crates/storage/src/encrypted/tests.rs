// SPDX-License-Identifier: Apache-2.0
//! The contract of the back ends under encryption, and attacks on the stored bytes.

use super::*;
use crate::disk::{DirName, FileName, list, read_all};
use crate::local::blobs::LocalBlobs;
use crate::local::wal::{LocalWal, WalOptions};
use crate::memory::{MemoryBlobs, MemoryStorage};
use crate::suite::blobs::{run, segment};
use crate::suite::disk::TestDisk;
use crate::suite::{WalBackEnd, blobs_suite, seeded_cipher, wal_suite};
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, Wal, WalDone, WalOp, WalOpened};
use model::{Lsn, ShardId};
use proptest::prelude::*;
use std::collections::BTreeSet;

const SHARD: ShardId = ShardId(0);
const STRIDE: usize = CHUNK_BYTES as usize + 2 + SEAL_BYTES;

struct Directory(TestDisk, Cipher);

/// Prepares slots between polls, as a driver does.
struct Driven(EncryptedWal<LocalWal<TestDisk>>);

impl Wal for Driven {
    fn submit(&mut self, op: WalOp) {
        self.0.submit(op);
    }

    fn poll_done(&mut self) -> Option<WalDone> {
        self.0.poll_done().or_else(|| {
            self.0.inner.prepare_step();
            self.0.poll_done()
        })
    }
}

impl WalBackEnd for Directory {
    type Wal = Driven;
    type Blobs = EncryptedBlobs<LocalBlobs<TestDisk>>;

    fn open_lent(&mut self, from: Lsn, lent: &BTreeSet<u32>) -> (Driven, WalOpened) {
        assert!(lent.is_empty(), "an encrypted WAL lends nothing");
        let options = WalOptions::new(SHARD, [7; 16], 1 << 20).with_slot_bytes(1 << 20, 256 << 10);
        let (wal, opened) = LocalWal::open(self.0.clone(), options, from).unwrap();
        let frames = self.1.open_frames(SHARD, opened.frames).unwrap();
        (Driven(EncryptedWal::new(wal, &self.1, SHARD)), WalOpened { frames, ..opened })
    }

    fn blobs(&mut self) -> Self::Blobs {
        EncryptedBlobs::new(LocalBlobs::new(self.0.clone()), &self.1)
    }
}

fn text(bytes: usize) -> Bytes {
    (0..bytes).map(|at| (at % 251) as u8).collect()
}

fn stored(cipher: &Cipher, name: BlobName, plain: &Bytes) -> Vec<u8> {
    cipher.seal_parts(FileName::Blob(name), vec![plain.clone()]).concat()
}

fn read(cipher: &Cipher, name: BlobName, stored: &[u8], at: u64, len: u32) -> Result<Bytes, StorageError> {
    let mut blobs: MemoryBlobs = MemoryStorage::new().blobs();
    run(&mut blobs, BlobOp::Put { name, parts: vec![Bytes::copy_from_slice(stored)] });
    let BlobDone::Got(got) = run(&mut EncryptedBlobs::new(blobs, cipher), BlobOp::Get { name, at, len }) else {
        panic!("a read yields bytes")
    };
    got
}

fn damage<T: std::fmt::Debug>(outcome: Result<T, StorageError>) -> String {
    let Err(StorageError::Corrupt(corrupt)) = outcome else { panic!("no damage: {outcome:?}") };
    corrupt.why
}

#[test]
fn encrypted_back_ends_keep_the_contract() {
    wal_suite(|| Directory(TestDisk::new(), seeded_cipher(1)));
    blobs_suite(|| Directory(TestDisk::new(), seeded_cipher(2)).blobs());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn any_steps_give_back_any_range(
        steps in proptest::collection::vec(prop_oneof![0..40usize, Just(4096), 4000..9000usize], 1..6),
        (from, to) in any::<(prop::sample::Index, prop::sample::Index)>(),
    ) {
        let disk = TestDisk::new();
        let cipher = seeded_cipher(3);
        let name = segment(1);
        let mut blobs = EncryptedBlobs::new(LocalBlobs::new(disk.clone()), &cipher);
        let plain = text(steps.iter().sum());
        let mut at = 0;
        for (index, bytes) in steps.iter().enumerate() {
            let parts = vec![plain.slice(at..at + bytes)];
            let is_last = index + 1 == steps.len();
            let done = run(&mut blobs, BlobOp::PutChunk { name, at: at as u64, parts, is_last });
            prop_assert_eq!(done, BlobDone::PutChunk(Ok(())));
            at += bytes;
        }
        let from = from.index(at + 1);
        let to = to.index(at + 1);
        let (from, to) = if from <= to { (from, to) } else { (to, from) };
        let got = run(&mut blobs, BlobOp::Get { name, at: from as u64, len: (to - from) as u32 });
        prop_assert_eq!(got, BlobDone::Got(Ok(plain.slice(from..to))));
        let file = FileName::Blob(name);
        let dir = DirName::Blobs(SHARD, BlobKind::Segment);
        prop_assert_eq!(list(&mut disk.clone(), dir).unwrap(), [(file, cipher.stored_bytes(at as u64))]);
        let mut view = Decrypted::new(disk, &cipher);
        prop_assert_eq!(list(&mut view, dir).unwrap(), [(file, at as u64)]);
        prop_assert_eq!(read_all(&mut view, file, from as u64, 100_000).unwrap(), &plain[from..]);
    }
}

#[test]
fn a_changed_moved_or_truncated_chunk_is_named_and_spares_the_other_chunks() {
    let cipher = seeded_cipher(4);
    let name = segment(1);
    let plain = text(3 * 4096 + 10);
    let good = stored(&cipher, name, &plain);
    let second = |stored: &[u8]| read(&cipher, name, stored, 4096, 4096);
    assert_eq!(second(&good).unwrap(), plain[4096..8192]);
    for at in (0..20).chain([2000, STRIDE - 1]) {
        let mut bad = good.clone();
        bad[STRIDE + at] ^= 1;
        assert!(damage(second(&bad)).contains("piece 1, at byte 4130 of the file, fails authentication"), "byte {at}");
        assert_eq!(read(&cipher, name, &bad, 8192, 4106).unwrap(), plain[8192..]);
    }
    let swapped = [&good[STRIDE..2 * STRIDE], &good[..STRIDE], &good[2 * STRIDE..]].concat();
    let others = [segment(2), BlobName { shard: ShardId(1), ..name }, BlobName { kind: BlobKind::Checkpoint, ..name }];
    let foreign = others.map(|other| stored(&cipher, other, &plain));
    for bad in foreign.into_iter().chain([swapped, stored(&seeded_cipher(5), name, &plain)]) {
        assert!(damage(second(&bad)).contains("fails authentication"));
    }
    assert!(damage(second(&good[..STRIDE + 100])).contains("truncated"));
    assert!(damage(read(&cipher, name, &good, 3 * 4096, 11)).contains("truncated"));
    assert!(cipher.failure_count() > 0);
}

#[test]
fn a_frame_opens_only_at_its_own_place_and_no_nonce_repeats() {
    let cipher = seeded_cipher(6);
    let body = text(100);
    let sealed = cipher.seal_frame(SHARD, Lsn(5), body.clone());
    assert_ne!(sealed, cipher.seal_frame(SHARD, Lsn(5), body.clone()));
    assert_eq!(cipher.open_frame(SHARD, Lsn(5), sealed.clone()), Ok(body));
    for (shard, lsn, bytes) in [(0, 6, 132), (1, 5, 132), (0, 5, 131), (0, 5, 3)] {
        assert!(damage(cipher.open_frame(ShardId(shard), Lsn(lsn), sealed.slice(..bytes))).contains("encrypted frame"));
    }
    let row = stored(&cipher, segment(1), &text(4 * 4096));
    assert_eq!(row.as_chunks::<STRIDE>().0.iter().map(|chunk| &chunk[6..18]).collect::<BTreeSet<_>>().len(), 4);
}

#[test]
fn a_rotation_keeps_old_data_readable_and_shuts_the_old_keys_out() {
    let old_key = OuterKey([1; 32]);
    let new_key = OuterKey([2; 32]);
    let name = segment(1);
    let first = KeyRing::first(&old_key, 10, || [3; 32]);
    let stale = Cipher::new(KeyRing::open(&first.wrapped, std::slice::from_ref(&old_key)).unwrap(), || [0; 12]);
    let second = first.rotated(&new_key, 20, || [4; 32]);
    let rival = first.rotated(&new_key, 20, || [5; 32]);
    let cipher = Cipher::new(first, || [0; 12]);
    let second = second.unwrap();
    let before = stored(&cipher, name, &text(9));
    let needed = KeyRing::open(&second.wrapped, std::slice::from_ref(&old_key)).err();
    assert_eq!(needed, Some(RingError::NeedsKey(new_key.fingerprint())));
    assert!(cipher.follow(KeyRing::open(&second.wrapped, &[old_key, new_key]).unwrap()));
    assert!(!cipher.follow(rival.unwrap()), "the rival lacks a key that is in use");
    assert_eq!(read(&cipher, name, &before, 0, 9), Ok(text(9)));
    let after = read(&stale, name, &stored(&cipher, name, &text(9)), 0, 9);
    assert!(matches!(after, Err(StorageError::Io { why, .. }) if why.contains("needs data key 2")));
}

#[test]
fn damage_to_a_ring_never_passes_for_a_wrong_key() {
    let key = [OuterKey([1; 32])];
    let good = KeyRing::first(&key[0], 10, || [3; 32]).wrapped;
    for at in 0..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 1;
        assert_eq!(KeyRing::open(&bad.into(), &key).err(), Some(RingError::Damaged), "byte {at}");
        assert_eq!(KeyRing::open(&good.slice(..at), &key).err(), Some(RingError::Damaged), "{at} bytes");
    }
}

/// Another library computed these values from the layouts in the heads of the files.
#[test]
fn bytes_of_the_first_format_stay_readable() {
    let cipher = Cipher::new(KeyRing::first(&OuterKey([1; 32]), 10, || [3; 32]), || [9; 12]);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(
        hex(&cipher.seal_frame(ShardId(2), Lsn(5 << 20 | 1), "frame".into())),
        "0100feff090909090909090909090909720dc6763c033eb1043da008307366c03929e0e2be"
    );
    let blob = stored(&cipher, segment(7), &"piece".into());
    assert_eq!(hex(&blob[..39]), "05000100feff090909090909090909090909a1618dd1c9adb2cf611e55e7e227c3ca32e3ccbe57");
    assert_eq!(cipher.ring().unwrap().head.fingerprint.to_string(), "ebf157a30242f841");
    assert_eq!(model::crc::crc32c(&cipher.ring().unwrap().wrapped[..132]), 0x1225_1645);
}
