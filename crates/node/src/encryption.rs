// SPDX-License-Identifier: Apache-2.0
//! The keys of a running node: the first ring, rotations, and the care for the stored ring.
//!
//! | storage | the ring that counts | a rotation |
//! |---|---|---|
//! | local, tiered | the data directory's | writes both files; tiering copies the ring with its next backup |
//! | bucket | the bucket's highest version | proposes the next version; the other nodes read that version |
//!
//! Owns: those steps, which all block. Must not know: who may rotate, or how the other nodes hear of a rotation.
//! Invariant: the cipher follows only a ring that is durable. Source: `docs/internals/encryption.md`.

use crate::settings::Settings;
use crate::shards::damage;
use bytes::Bytes;
use model::format::{Format, FormatGate};
use ops::Metrics;
use parking_lot::Mutex;
use s3::Store;
use secrets::outer_keys::{KeySource, OuterKeys};
use secrets::{key_ring, random};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};
use storage::bucket::names;
use storage::encrypted::{Cipher, KeyRing, RingError, RingHead};

/// A reading of the keys answers the requests of one rotation for this long.
const READING_LIFE: Duration = Duration::from_secs(30);

/// The default stores clear text.
#[derive(Default)]
pub struct Encryption {
    pub cipher: Cipher,
    source: KeySource,
    home: Home,
    /// The last reading of the source, with its time unless the start made that reading.
    offered: Mutex<(OuterKeys, Option<Instant>)>,
    /// Orders the readings of the source and the changes of the ring.
    turn: Mutex<()>,
}

/// The place of the ring.
#[derive(Default)]
pub(crate) enum Home {
    #[default]
    Nowhere,
    Directory(PathBuf),
    Bucket(Store),
}

impl Settings {
    /// # Errors
    /// Both sources are set.
    pub fn key_source(&self) -> Result<KeySource, String> {
        match (self.encryption_key_file.as_str(), self.encryption_key_command.as_str()) {
            ("", "") => Ok(KeySource::Unset),
            (path, "") => Ok(KeySource::File(path.into())),
            ("", line) => Ok(KeySource::Command(line.to_owned())),
            _ => Err("set only one of encryption.key_file and encryption.key_command".to_owned()),
        }
    }

    /// Whether no file may hold a client's names or bytes in clear text.
    pub fn wants_encryption(&self) -> bool {
        !self.encryption_key_file.is_empty() || !self.encryption_key_command.is_empty()
    }

    /// Refuses a key that a thief of the data directory would get too.
    ///
    /// # Errors
    /// The text for the operator.
    pub fn check_key_places(&self) -> Result<(), String> {
        let files = [("encryption.key_file", &self.encryption_key_file), ("auth.key_file", &self.auth_key_file)];
        for (name, file) in files.into_iter().filter(|(_, file)| self.wants_encryption() && !file.is_empty()) {
            if self.storage.uses_directory() && resolved(Path::new(file)).starts_with(resolved(&self.data_dir)) {
                return Err(format!(
                    "{name} lies inside the data directory, so a thief of the data would get the key too. Move {file} \
                     to another volume"
                ));
            }
        }
        Ok(())
    }
}

/// Makes the ring of new data, or returns `None` without keys.
pub(crate) fn first_ring(keys: &OuterKeys, format: Format) -> Result<Option<KeyRing>, String> {
    let Some(outer) = keys.first() else { return Ok(None) };
    FormatGate::new(format).require(Format::V4, "encryption")?;
    Ok(Some(KeyRing::first(outer, wall_ms(), random::bytes)))
}

impl Encryption {
    pub(crate) fn new(cipher: Cipher, source: KeySource, keys: OuterKeys, home: Home) -> Encryption {
        if let Some(RingHead { version, fingerprint, .. }) = cipher.ring().map(|ring| ring.head) {
            tracing::info!(key_version = version, %fingerprint, "the stored data is encrypted");
        }
        Encryption { cipher, source, home, offered: Mutex::new((keys, None)), turn: Mutex::default() }
    }

    /// The master key that the ring holds.
    pub fn master_key(&self) -> Option<[u8; 32]> {
        self.cipher.ring().map(|ring| ring.master_key)
    }

    /// The fingerprints of the last reading of the source.
    pub fn offered(&self) -> Vec<String> {
        self.offered.lock().0.fingerprints()
    }

    /// Reads the source again and returns its fingerprints, unless a fresh reading has the `wanted` fingerprint.
    ///
    /// # Errors
    /// The source fails.
    pub fn reread(&self, wanted: Option<&str>) -> Result<Vec<String>, String> {
        let _turn = self.turn.lock();
        let is_fresh = self.offered.lock().1.is_some_and(|at| at.elapsed() < READING_LIFE);
        let known = self.offered();
        if is_fresh && known.iter().any(|known| Some(known.as_str()) == wanted) {
            return Ok(known);
        }
        self.read_source().map(|keys| keys.fingerprints())
    }

    /// Starts a new data key, and wraps the ring by the first key of the last reading, which has this `fingerprint`.
    ///
    /// # Errors
    /// The ring cannot be stored, or another rotation came first. All data stays readable.
    pub fn rotate(&self, fingerprint: &str, metrics: &Metrics) -> Result<(), String> {
        let _turn = self.turn.lock();
        self.keep_in_turn(metrics)?;
        let keys = self.offered.lock().0.clone();
        let outer = keys.first().filter(|outer| outer.fingerprint().to_string() == fingerprint);
        let (ring, outer) = self.cipher.ring().zip(outer).ok_or("the keys have changed meanwhile")?;
        let next = ring.rotated(outer, wall_ms(), random::bytes).ok_or("the key ring is full")?;
        let head = next.head;
        let wrapped = next.wrapped.clone();
        match &self.home {
            Home::Nowhere => return Err("this node stores nothing".to_owned()),
            Home::Directory(dir) => key_ring::keep(dir, &wrapped).and_then(|_| self.follow(next))?,
            Home::Bucket(store) => store.propose_key_ring(&next).and_then(|()| self.keep_in_turn(metrics))?,
        }
        if self.cipher.ring().is_none_or(|ring| ring.wrapped != wrapped) {
            return Err(format!("another rotation has made key {} first", head.version));
        }
        Ok(())
    }

    /// Follows another node's rotation, and puts back a ring that is missing or damaged.
    ///
    /// # Errors
    /// The disk or the store fails, or this node lacks the outer key of the newer ring.
    pub fn keep(&self, metrics: &Metrics) -> Result<(), String> {
        let _turn = self.turn.lock();
        self.keep_in_turn(metrics)
    }

    fn keep_in_turn(&self, metrics: &Metrics) -> Result<(), String> {
        let Some(own) = self.cipher.ring() else { return Ok(()) };
        match &self.home {
            Home::Nowhere => {}
            Home::Directory(dir) => {
                key_ring::keep(dir, &own.wrapped)?.into_iter().for_each(|file| damage::mended(metrics, file));
            }
            Home::Bucket(store) => self.keep_in_bucket(store, &own, metrics)?,
        }
        Ok(())
    }

    fn keep_in_bucket(&self, store: &Store, own: &KeyRing, metrics: &Metrics) -> Result<(), String> {
        let (versions, stored) = store.key_rings()?;
        match stored.as_ref().map(|stored| (stored, RingHead::read(stored))) {
            Some((stored, _)) if *stored == own.wrapped => {}
            Some((stored, Ok(head))) if head.version >= own.head.version => self.follow(self.open(store, stored)?)?,
            Some((stored, Err(RingError::Newer))) => self.follow(self.open(store, stored)?)?,
            // Only a node that has read the higher version can put that version back.
            _ if versions.last().is_some_and(|newest| *newest > own.head.version) => {
                return Err(format!("the newest key ring in {store} is damaged"));
            }
            _ => {
                store.mend_key_ring(own)?;
                damage::mended(metrics, names::key_ring(own.head.version));
            }
        }
        store.delete_key_rings(versions.into_iter().filter(|version| *version < self.cipher.version()))
    }

    fn open(&self, store: &Store, stored: &Bytes) -> Result<KeyRing, String> {
        let known = self.offered.lock().0.open(store, stored);
        known.or_else(|_| self.read_source()?.open(store, stored))
    }

    fn follow(&self, next: KeyRing) -> Result<(), String> {
        let RingHead { version, fingerprint, .. } = next.head;
        if !self.cipher.follow(next) {
            return Err(format!("the stored key ring {version} lacks keys that are in use. Delete that object"));
        }
        tracing::info!(key_version = version, %fingerprint, "new data gets a new key");
        Ok(())
    }

    fn read_source(&self) -> Result<OuterKeys, String> {
        let keys = self.source.read()?;
        *self.offered.lock() = (keys.clone(), Some(Instant::now()));
        Ok(keys)
    }
}

fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |now| now.as_millis() as u64)
}

/// The absolute path without symbolic links, as far as the path exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}
