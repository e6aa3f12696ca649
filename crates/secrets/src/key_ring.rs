// SPDX-License-Identifier: Apache-2.0
//! The key ring of an encrypted data directory, in the files `encryption.keys` and `encryption.copy`.
//!
//! The loss of the ring is the loss of all data, so the directory keeps the ring twice. The newer intact file counts.
//!
//! Must not know: the layout of a ring, or when a ring changes.
//! Invariant: a ring is durable before the identity names the ring, and before its newest key seals anything.

use crate::outer_keys::OuterKeys;
use crate::private_file;
use bytes::Bytes;
use std::io::ErrorKind;
use std::path::Path;
use storage::disk::real::RealDisk;
use storage::encrypted::{Cipher, RingError, RingHead};
use storage::identity::{self, IdentityError};

pub const FILES: [&str; 2] = ["encryption.keys", "encryption.copy"];

/// Returns the cipher of a directory, or `None` if neither an identity nor a ring decides. Writes nothing.
///
/// # Errors
/// As for [`OuterKeys::unlock`].
pub fn unlock(dir: &Path, keys: &OuterKeys) -> Result<Option<Cipher>, String> {
    // The caller reports a directory or an identity that is unusable for other reasons.
    let Ok(mut disk) = RealDisk::open_read_only(dir) else { return Ok(None) };
    let place = format!("the data directory {}", dir.display());
    match (identity::read(&mut disk), read(dir)?) {
        (Ok(Some(identity)), stored) => keys.unlock(&place, identity.key_ring, stored).map(Some),
        (Ok(None) | Err(IdentityError::Corrupt(_)), Some(stored)) => {
            let id = keys.open(&place, &stored)?.head.id;
            keys.unlock(&place, Some(id), Some(stored)).map(Some)
        }
        _ => Ok(None),
    }
}

/// Makes both files hold `wrapped`, durably. Returns the names of the files that differed.
///
/// # Errors
/// A file cannot be written.
pub fn keep(dir: &Path, wrapped: &[u8]) -> Result<Vec<&'static str>, String> {
    let stale = differing(dir, wrapped);
    for path in stale.iter().map(|name| dir.join(name)) {
        private_file::write(&path, wrapped, true).map_err(|why| format!("cannot write {}: {why}", path.display()))?;
    }
    Ok(stale)
}

/// The names of the files that are missing, or do not hold `wrapped`.
pub fn differing(dir: &Path, wrapped: &[u8]) -> Vec<&'static str> {
    FILES.into_iter().filter(|name| !std::fs::read(dir.join(name)).is_ok_and(|found| found == wrapped)).collect()
}

/// Returns a damaged ring only if no file is intact.
fn read(dir: &Path) -> Result<Option<Bytes>, String> {
    let mut found = Vec::new();
    let mut failure = None;
    for path in FILES.map(|name| dir.join(name)) {
        match std::fs::read(&path) {
            Ok(bytes) => found.push(Bytes::from(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => failure = Some(format!("cannot read {}: {error}", path.display())),
        }
    }
    let rank = |stored: &Bytes| match RingHead::read(stored) {
        Ok(head) => u32::from(head.version),
        Err(RingError::Newer) => u32::MAX,
        Err(RingError::Damaged | RingError::NeedsKey(_)) => 0,
    };
    match (found.into_iter().max_by_key(rank), failure) {
        (None, Some(failure)) => Err(failure),
        (best, _) => Ok(best),
    }
}
