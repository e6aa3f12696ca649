// SPDX-License-Identifier: Apache-2.0
//! The file that tells whether a master key belongs to a data directory.
//!
//! Without this check, a damaged key or another node's key would pass, and every access key would seem to be wrong.
//! ```text
//! CRC-32C of the rest, in hex | space | base64 of the fingerprint | space | the key's path, from the directory
//! ```
//! A missing or damaged file proves nothing, and the next start writes it again.

use crate::private_file;
use model::{base64, crc::crc32c};
use std::path::{Path, PathBuf};

const FILE: &str = "master.fingerprint";

#[derive(PartialEq, Eq)]
pub(crate) struct StoredFingerprint {
    pub hash: [u8; 16],
    pub key_file: PathBuf,
}

impl StoredFingerprint {
    pub(crate) fn read(dir: &Path) -> Option<StoredFingerprint> {
        let text = std::fs::read_to_string(dir.join(FILE)).ok()?;
        let is_sound = |(crc, rest): &(&str, &str)| u32::from_str_radix(crc, 16) == Ok(crc32c(rest.as_bytes()));
        let (_, rest) = text.trim_end().split_once(' ').filter(is_sound)?;
        let (hash, key_file) = rest.split_once(' ')?;
        Some(StoredFingerprint { hash: base64::read(hash)?.try_into().ok()?, key_file: dir.join(key_file) })
    }

    /// Fails if the directory's data belongs to another key. The new key that replaces a missing file is another key.
    pub(crate) fn check(&self, dir: &Path) -> Result<(), String> {
        if StoredFingerprint::read(dir).is_none_or(|stored| stored.hash == self.hash) {
            return Ok(());
        }
        let fault = if self.key_file.exists() { "does not fit the data" } else { "is missing" };
        Err(format!(
            "the master key in {} {fault}. Restore the right key, or delete {} and lose all access \
             keys, tokens, and the secrets of webhooks and links",
            self.key_file.display(),
            dir.join(FILE).display()
        ))
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<(), String> {
        if StoredFingerprint::read(dir).as_ref() == Some(self) {
            return Ok(());
        }
        let path = dir.join(FILE);
        let failed = |error| format!("cannot write {}: {error}", path.display());
        let absolute = std::path::absolute(&self.key_file).map_err(failed)?;
        // The fingerprint makes every later start demand this file, which may be on another volume.
        storage::disk::real::sync_ancestors(&absolute)
            .map_err(|error| format!("cannot sync {}: {error}", absolute.display()))?;
        let key_file = self.key_file.strip_prefix(dir).unwrap_or(&absolute);
        let rest = format!("{} {}", base64::write(&self.hash), key_file.display());
        private_file::write(&path, format!("{:08x} {rest}", crc32c(rest.as_bytes())), true).map_err(failed)
    }
}
