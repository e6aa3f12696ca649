// SPDX-License-Identifier: Apache-2.0
//! Encrypts and authenticates one run of bytes with AES-256-GCM.
//!
//! ```text
//! 0 version of the data key u16 | 2 the complement of the version u16 | 4 nonce 12 B | 16 ciphertext | tag 16 B
//! ```
//! HKDF-SHA256 derives a key for each subject, and the tag covers a number within the subject. Bytes from any other
//! place therefore fail. The complement tells a damaged version from the version of a newer ring.
//!
//! Must not know: how a blob is cut into chunks. Source: NIST SP 800-38D, and RFC 5869.

use super::{KeyRing, Keys};
use bytes::{BufMut, Bytes};
use model::storage::{BlobKind, BlobName, StorageError};
use model::{Corrupt, Lsn, ShardId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const HEAD_BYTES: usize = 4 + NONCE_LEN;
/// Encryption adds this many bytes to a frame.
pub const SEAL_BYTES: usize = HEAD_BYTES + 16;
/// A key seals 2^20 frames. Random nonces are safe for 2^32.
const FRAMES_A_KEY_BITS: u32 = 20;

/// The owner of a derived key. No subject names the cluster's id, because a restore changes that id.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Frame(ShardId, Lsn),
    Blob(BlobName),
    Stub(BlobName),
    Named(&'a str),
}

/// Why sealed bytes do not open.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Forged,
    Truncated,
    UnknownKey { version: u16, newest: u16 },
}

/// Seals runs of one subject. The runs take consecutive nonces from a random start.
pub(super) struct Sealer {
    key: LessSafeKey,
    version: u16,
    nonce: u128,
}

/// Opens runs of one subject.
pub(super) struct Opener<'a> {
    keys: &'a Keys,
    ring: Arc<KeyRing>,
    subject: Subject<'a>,
    /// The key of the last run, with its version.
    last: Option<(u16, LessSafeKey)>,
}

impl Subject<'_> {
    fn key(self, ring: &KeyRing, version: u16) -> Option<LessSafeKey> {
        let (purpose, shard, number) = match self {
            Subject::Frame(shard, lsn) => ("frames", shard, lsn.0 >> FRAMES_A_KEY_BITS),
            Subject::Stub(name) => ("stub", name.shard, name.number),
            Subject::Blob(BlobName { shard, kind, number }) => match kind {
                BlobKind::Segment => ("segment", shard, number),
                BlobKind::Checkpoint => ("checkpoint", shard, number),
                BlobKind::Scratch => ("scratch", shard, number),
                BlobKind::Slot => ("slot", shard, number),
            },
            // No shard has this number, so no name can meet another subject.
            Subject::Named(name) => (name, ShardId(u32::MAX), 0),
        };
        let shard = shard.0.to_le_bytes();
        let number = number.to_le_bytes();
        let info = [&shard[..], &number[..], purpose.as_bytes()];
        // A data key is uniformly random, so HKDF needs no extraction.
        let data_key = Prk::new_less_safe(HKDF_SHA256, ring.data_key(version)?);
        let derived = data_key.expand(&info, &AES_256_GCM).expect("HKDF yields up to 8,160 bytes");
        Some(LessSafeKey::new(UnboundKey::from(derived)))
    }
}

impl Sealer {
    pub fn new(keys: &Keys, subject: Subject<'_>) -> Sealer {
        let ring = keys.ring();
        let mut start = [0; 16];
        start[..NONCE_LEN].copy_from_slice(&(keys.nonces)());
        let version = ring.head.version;
        let key = subject.key(&ring, version).expect("a ring has its newest key");
        Sealer { key, version, nonce: u128::from_le_bytes(start) }
    }

    /// Appends the sealed form of the bytes that `fill` appends.
    pub fn seal(&mut self, number: u64, out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
        let nonce: [u8; NONCE_LEN] = *self.nonce.to_le_bytes().first_chunk().expect("a nonce has 96 bits");
        self.nonce += 1;
        out.put_u16_le(self.version);
        out.put_u16_le(!self.version);
        out.extend_from_slice(&nonce);
        let from = out.len();
        fill(out);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let covered = Aad::from(number.to_le_bytes());
        let tag = self.key.seal_in_place_separate_tag(nonce, covered, &mut out[from..]);
        out.extend_from_slice(tag.expect("AES-GCM takes up to 64 GiB").as_ref());
    }

    pub fn seal_whole(mut self, number: u64, plain: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(plain.len() + SEAL_BYTES);
        self.seal(number, &mut out, |out| out.extend_from_slice(plain));
        out.into()
    }
}

impl<'a> Opener<'a> {
    pub fn new(keys: &'a Keys, subject: Subject<'a>) -> Opener<'a> {
        Opener { keys, ring: keys.ring(), subject, last: None }
    }

    /// Appends the clear text. After an error, `out` holds unverified bytes.
    pub fn open(&mut self, number: u64, sealed: &[u8], out: &mut Vec<u8>) -> Result<(), Fault> {
        let opened = self.try_open(number, sealed, out);
        if opened.is_err() {
            self.keys.failure_count.fetch_add(1, Relaxed);
        }
        opened
    }

    pub fn open_whole(mut self, number: u64, sealed: &[u8]) -> Result<Bytes, Fault> {
        let mut out = Vec::with_capacity(sealed.len());
        self.open(number, sealed, &mut out).map(|()| out.into())
    }

    fn try_open(&mut self, number: u64, sealed: &[u8], out: &mut Vec<u8>) -> Result<(), Fault> {
        let (head, rest) = sealed.split_first_chunk::<HEAD_BYTES>().ok_or(Fault::Truncated)?;
        let [low, high, low_complement, high_complement, nonce @ ..] = *head;
        let version = u16::from_le_bytes([low, high]);
        if version == 0 || [low_complement, high_complement] != [!low, !high] {
            return Err(Fault::Forged);
        }
        let key = match &mut self.last {
            Some((last, key)) if *last == version => key,
            last => {
                let unknown = Fault::UnknownKey { version, newest: self.ring.head.version };
                &mut last.insert((version, self.subject.key(&self.ring, version).ok_or(unknown)?)).1
            }
        };
        let from = out.len();
        out.extend_from_slice(rest);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let covered = Aad::from(number.to_le_bytes());
        let plain_bytes = key.open_in_place(nonce, covered, &mut out[from..]).map_err(|_| Fault::Forged)?.len();
        out.truncate(from + plain_bytes);
        Ok(())
    }
}

impl Fault {
    /// `what` names the sealed bytes within the file `name`. A missing key is no damage, so no record closes for it.
    pub fn on(self, name: impl Display, at: u64, what: impl Display) -> StorageError {
        let name = name.to_string();
        let why = match self {
            Fault::Forged => format!("{what} fails authentication: its bytes are damaged, or belong to another place"),
            Fault::Truncated => format!("{what} is truncated"),
            Fault::UnknownKey { version, newest } => {
                let why = format!(
                    "{what} needs data key {version}, and this key ring ends at key {newest}. The data is not damaged: \
                     try again after the rotation, or bring back the newer key ring"
                );
                return StorageError::Io { name, why };
            }
        };
        StorageError::Corrupt(Corrupt { name, at, why })
    }
}
