// SPDX-License-Identifier: Apache-2.0
//! Encryption at rest, between the kernel and every back end.
//!
//! ```text
//! kernel <-> wal.rs, blobs.rs <-> local, tiered or bucket        starts and offline tools <-> disk.rs <-> files
//!                 '-> pieces.rs -> seal.rs -> ring.rs <- the operator's key
//! ```
//! Owns: the [`Cipher`], which all parts of a process share. Source: `docs/internals/encryption.md`.
//! Must not know: the contents of frames and blobs, or where the operator keeps the key.
//! Invariants:
//! - The default cipher changes nothing and copies nothing, so no caller needs a branch.
//! - A data key seals only after the ring with that key is durable.

mod blobs;
mod chunks;
mod disk;
mod ring;
mod seal;
#[cfg(test)]
mod tests;
mod wal;

pub use blobs::{BlobSealer, EncryptedBlobs, Next};
pub use chunks::CHUNK_BYTES;
pub use disk::Decrypted;
pub use ring::{Fingerprint, KeyRing, OuterKey, RingError, RingHead, RingId};
pub use seal::SEAL_BYTES;
pub use wal::EncryptedWal;

use bytes::Bytes;
use model::storage::StorageError;
use seal::{Opener, Sealer, Subject};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};

/// Encrypts with the newest data key, and decrypts with any data key. All clones follow a rotation together.
#[derive(Clone, Default)]
pub struct Cipher(Option<Arc<Keys>>);

struct Keys {
    ring: RwLock<Arc<KeyRing>>,
    nonces: Box<dyn Fn() -> [u8; 12] + Send + Sync>,
    failure_count: AtomicU64,
}

impl Cipher {
    /// `nonces` must return fresh random bytes. A counter would repeat in a copied directory.
    pub fn new(ring: KeyRing, nonces: impl Fn() -> [u8; 12] + Send + Sync + 'static) -> Cipher {
        let ring = RwLock::new(Arc::new(ring));
        let nonces = Box::new(nonces);
        Cipher(Some(Arc::new(Keys { ring, nonces, failure_count: AtomicU64::new(0) })))
    }

    /// False for the default cipher, which stores clear text.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    pub fn ring(&self) -> Option<Arc<KeyRing>> {
        self.0.as_deref().map(Keys::ring)
    }

    /// The value of [`crate::identity::Identity::key_ring`].
    pub fn ring_id(&self) -> Option<RingId> {
        self.ring().map(|ring| ring.head.id)
    }

    /// The number of the data key for new writes, from 1. Without encryption, 0.
    pub fn version(&self) -> u16 {
        self.ring().map_or(0, |ring| ring.head.version)
    }

    /// Switches to a durable ring. Returns false, and changes nothing, unless `next` has all present keys.
    #[must_use]
    pub fn follow(&self, next: KeyRing) -> bool {
        let Some(keys) = &self.0 else { return false };
        let mut ring = keys.ring.write().unwrap_or_else(PoisonError::into_inner);
        let is_successor = next.extends(&ring);
        if is_successor {
            *ring = Arc::new(next);
        }
        is_successor
    }

    /// The number of reads so far that did not pass authentication, including repeated reads.
    pub fn failure_count(&self) -> u64 {
        self.0.as_ref().map_or(0, |keys| keys.failure_count.load(Relaxed))
    }

    /// Encrypts a small file that is written and read whole. The result opens only under the same `name`.
    pub fn seal_file(&self, name: &str, plain: Bytes) -> Bytes {
        let Some(keys) = &self.0 else { return plain };
        Sealer::new(keys, Subject::Named(name)).seal_whole(0, &plain)
    }

    /// # Errors
    /// `Corrupt` for damaged or foreign bytes. `Io` for a data key that the ring lacks.
    pub fn open_file(&self, name: &str, sealed: Bytes) -> Result<Bytes, StorageError> {
        let Some(keys) = &self.0 else { return Ok(sealed) };
        let opened = Opener::new(keys, Subject::Named(name)).open_whole(0, &sealed);
        opened.map_err(|fault| fault.on(name, 0, "the encrypted file"))
    }
}

impl Keys {
    fn ring(&self) -> Arc<KeyRing> {
        // The only writer replaces one pointer, so a panic leaves no partial value.
        self.ring.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cipher(version {})", self.version())
    }
}
