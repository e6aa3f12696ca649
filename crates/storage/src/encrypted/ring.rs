// SPDX-License-Identifier: Apache-2.0
//! The key ring: all data keys and the master key, wrapped by the operator's outer key.
//!
//! ```text
//!  0 magic "PLKR" | 4 format u16 | 6 version u16 | 8 id 16 B | 24 fingerprint of the outer key 8 B
//! 32 time of the rotation, wall clock ms u64 | 40 nonce 12 B
//! 52 AES-256-GCM(master key 32 B, `version` data keys of 32 B) | tag 16 B | crc32c u32 of all earlier bytes
//! ```
//! The tag also covers bytes 0 to 40. The checksum tells damage from a wrong key.
//!
//! Must not know: where a ring is stored.
//! Invariant: a rotation only appends a key, so the newest ring opens everything that its cluster ever wrote.

use crate::tiered::formats::{seal, unseal};
use bytes::{Buf, BufMut, Bytes};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use std::fmt;

const MAGIC: &[u8; 4] = b"PLKR";
const FORMAT: u16 = 1;
const HEAD_BYTES: usize = 40;

type Key = [u8; 32];

/// Stays the same through rotations and restores.
pub type RingId = [u8; 16];

/// A key that the operator keeps outside the data.
#[derive(Clone)]
pub struct OuterKey(pub Key);

/// Names an outer key, and reveals nothing about the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 8]);

/// The part of a ring that needs no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingHead {
    pub id: RingId,
    /// The number of data keys. The last key seals new data.
    pub version: u16,
    /// Names the outer key that opens this ring.
    pub fingerprint: Fingerprint,
    /// The wall-clock time at which the last key was made.
    pub made_ms: u64,
}

/// An unwrapped ring.
pub struct KeyRing {
    pub head: RingHead,
    /// Protects access keys and tokens, in place of the file `master.key`.
    pub master_key: Key,
    /// The stored form.
    pub wrapped: Bytes,
    data_keys: Vec<Key>,
}

/// Why a ring does not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingError {
    Damaged,
    /// A newer version wrote the ring.
    Newer,
    /// The ring is intact, and needs this outer key.
    NeedsKey(Fingerprint),
}

impl OuterKey {
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(*self.derive(b"polylog fingerprint").as_ref().first_chunk().expect("SHA-256 yields 32 bytes"))
    }

    fn wrapper(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, self.derive(b"polylog key ring").as_ref());
        LessSafeKey::new(key.expect("SHA-256 yields 32 bytes"))
    }

    fn derive(&self, purpose: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose)
    }
}

impl RingHead {
    /// Verifies the checksum of a stored ring, and reads its head.
    pub fn read(wrapped: &Bytes) -> Result<RingHead, RingError> {
        let mut fields = unseal(wrapped.clone(), MAGIC).ok_or(RingError::Damaged)?;
        if fields.try_get_u16_le().is_ok_and(|format| format > FORMAT) {
            return Err(RingError::Newer);
        }
        let mut read = || {
            Some(RingHead {
                version: fields.try_get_u16_le().ok()?,
                id: fields.try_get_u128().ok()?.to_be_bytes(),
                fingerprint: Fingerprint(fields.try_get_u64().ok()?.to_be_bytes()),
                made_ms: fields.try_get_u64_le().ok()?,
            })
        };
        read().ok_or(RingError::Damaged)
    }
}

impl KeyRing {
    /// Makes the ring of a new directory or cluster. `random` must return fresh secret bytes.
    pub fn first(outer: &OuterKey, now_ms: u64, mut random: impl FnMut() -> Key) -> KeyRing {
        let id = *random().first_chunk().expect("a key is longer than an id");
        let head = RingHead { id, version: 1, fingerprint: outer.fingerprint(), made_ms: now_ms };
        KeyRing::wrap(head, random(), vec![random()], outer, random())
    }

    /// Adds a data key, and wraps all keys by `outer`. Returns `None` once the ring has 65,535 keys, which are 2 MiB.
    pub fn rotated(&self, outer: &OuterKey, now_ms: u64, mut random: impl FnMut() -> Key) -> Option<KeyRing> {
        let version = self.head.version.checked_add(1)?;
        let head = RingHead { id: self.head.id, version, fingerprint: outer.fingerprint(), made_ms: now_ms };
        let data_keys = self.data_keys.iter().copied().chain([random()]).collect();
        Some(KeyRing::wrap(head, self.master_key, data_keys, outer, random()))
    }

    /// Opens a stored ring with the one of `offered` that has wrapped the ring.
    pub fn open(wrapped: &Bytes, offered: &[OuterKey]) -> Result<KeyRing, RingError> {
        let head = RingHead::read(wrapped)?;
        let outer = offered.iter().find(|key| key.fingerprint() == head.fingerprint);
        let outer = outer.ok_or(RingError::NeedsKey(head.fingerprint))?;
        let mut rest = wrapped.get(HEAD_BYTES..wrapped.len() - 4).ok_or(RingError::Damaged)?.to_vec();
        let (nonce, sealed) = rest.split_first_chunk_mut::<NONCE_LEN>().ok_or(RingError::Damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let covered = Aad::from(&wrapped[..HEAD_BYTES]);
        let plain = outer.wrapper().open_in_place(nonce, covered, sealed).map_err(|_| RingError::Damaged)?;
        match plain.as_chunks::<32>() {
            ([master_key, data_keys @ ..], []) if head.version > 0 && data_keys.len() == usize::from(head.version) => {
                Ok(KeyRing { head, master_key: *master_key, wrapped: wrapped.clone(), data_keys: data_keys.to_vec() })
            }
            _ => Err(RingError::Damaged),
        }
    }

    pub(super) fn data_key(&self, version: u16) -> Option<&Key> {
        self.data_keys.get(usize::from(version).checked_sub(1)?)
    }

    pub(super) fn extends(&self, earlier: &KeyRing) -> bool {
        self.head.id == earlier.head.id && self.data_keys.starts_with(&earlier.data_keys)
    }

    fn wrap(head: RingHead, master_key: Key, data_keys: Vec<Key>, outer: &OuterKey, random: Key) -> KeyRing {
        let mut out = MAGIC.to_vec();
        out.put_u16_le(FORMAT);
        out.put_u16_le(head.version);
        out.put_slice(&head.id);
        out.put_slice(&head.fingerprint.0);
        out.put_u64_le(head.made_ms);
        let nonce: [u8; NONCE_LEN] = *random.first_chunk().expect("a key is longer than a nonce");
        let mut keys = [&master_key[..], data_keys.as_flattened()].concat();
        let sealed =
            outer.wrapper().seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(&out), &mut keys);
        sealed.expect("AES-GCM takes up to 64 GiB");
        let wrapped = seal(vec![[&out[..], &nonce[..], &keys[..]].concat().into()]).concat().into();
        KeyRing { head, master_key, wrapped, data_keys }
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}
