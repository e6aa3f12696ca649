// SPDX-License-Identifier: Apache-2.0
//! The place that keeps the instants of one cluster.
//!
//! ```text
//! polylog-backup            the id of the cluster
//! instant/<number>          a manifest: the time, and the keys and lengths of all objects of the instant
//! image/<nonce>-<shard>     the frames after a shard's checkpoint, and the names of its blobs
//! <shard>/seg, <shard>/ckpt the blobs, which the instants share
//! ```
//! Invariants:
//! - A manifest is written last, with put-if-absent, and deleted first. A crash therefore leaves only unnamed objects.
//! - The newest instant stays. A dead blob never lives again, so no running backup can name an object that goes.

use super::place::BackupStore;
use super::source::Common;
use super::time_text;
use super::transfer::{Cut, Source};
use crate::CannotRun;
use crate::objects::Stored;
use bytes::Bytes;
use cluster::backup::objects::{decode, decode_image, encode};
use model::storage::ShardImage;
use model::{ShardEpoch, ShardId};
use secrets::outer_keys::OuterKeys;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use storage::encrypted::{Cipher, RingHead};

const MARKER: &str = "polylog-backup";
pub(super) const INSTANTS: &str = "instant/";
pub(super) const IMAGES: &str = "image/";
/// The version of this layout.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Marker {
    version: u32,
    cluster_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub taken_ms: u64,
    pub common: Common,
    /// Each shard's epoch and next frame.
    pub ends: Vec<(u32, u64)>,
    /// Names the images.
    pub nonce: u64,
    pub objects: BTreeMap<String, u64>,
}

/// One kept instant. A damaged manifest has only its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listed {
    pub instant: u64,
    pub taken: Option<String>,
    pub shards: Option<usize>,
    /// Includes the objects that the instant shares with other instants.
    pub bytes: Option<u64>,
}

pub struct Target {
    pub(super) place: BackupStore,
    pub(super) cluster_id: String,
}

/// A kept instant, as a source.
pub(super) struct Kept<'a> {
    pub target: &'a Target,
    pub number: u64,
    pub manifest: Manifest,
    pub cipher: Cipher,
}

pub(super) fn image_key(nonce: u64, shard: ShardId) -> String {
    format!("{IMAGES}{nonce:016x}-{:04x}", shard.0)
}

fn instant_key(number: u64) -> String {
    format!("{INSTANTS}{number:010}")
}

impl Target {
    /// Returns `None` for a place without backups. Writes nothing.
    pub fn find(place: &BackupStore) -> Result<Option<Target>, CannotRun> {
        match place.fetch(MARKER, |bytes| decode(&bytes))? {
            Stored::Intact(Marker { version: VERSION, cluster_id }) => {
                Ok(Some(Target { place: place.clone(), cluster_id }))
            }
            Stored::Intact(_) => {
                Err(CannotRun(format!("a newer version wrote the backups in {place}: upgrade Polylog")))
            }
            Stored::Damaged => Err(CannotRun(format!("{place}: `{MARKER}` is damaged. Restore the object"))),
            Stored::Missing => Ok(None),
        }
    }

    /// Like [`Target::find`], but a place without backups is an error.
    pub fn open(place: &BackupStore) -> Result<Target, CannotRun> {
        Target::find(place)?.ok_or_else(|| CannotRun(format!("{place} holds no backup. Check the name")))
    }

    /// Takes an empty place for the cluster, or goes on in the cluster's own place.
    pub(super) fn claim(place: &BackupStore, cluster_id: String) -> Result<Target, CannotRun> {
        if Target::find(place)?.is_none() {
            let is_foreign = |key: &&String| *key != MARKER && !key.starts_with(super::folder::PARTIAL);
            if let Some(key) = place.list("")?.keys().find(is_foreign) {
                return Err(CannotRun(format!(
                    "{place} holds other data, such as {key:?}. Choose an empty folder or an unused prefix"
                )));
            }
            place.create(MARKER, encode(&Marker { version: VERSION, cluster_id: cluster_id.clone() }))?;
        }
        let target = Target::open(place)?;
        if target.cluster_id != cluster_id {
            return Err(CannotRun(format!(
                "{place} holds the backups of the cluster {}, and this is the cluster {cluster_id}. Give each cluster, \
                 also a restored one, a target of its own",
                target.cluster_id
            )));
        }
        Ok(target)
    }

    /// The oldest instant comes first.
    pub fn list(&self) -> Result<Vec<Listed>, CannotRun> {
        let row = |instant| {
            let manifest = self.manifest(instant)?.intact();
            let manifest = manifest.as_ref();
            let taken = manifest.map(|it| time_text(it.taken_ms));
            let shards = manifest.map(|it| it.ends.len());
            Ok(Listed { instant, taken, shards, bytes: manifest.map(|it| it.objects.values().sum()) })
        };
        self.numbers()?.into_iter().map(row).collect()
    }

    /// Removes all but the newest `keep` instants, and returns their number.
    pub fn prune(&self, keep: NonZeroUsize) -> Result<usize, CannotRun> {
        self.collect(Some(keep), BTreeSet::new())
    }

    /// Like [`Target::prune`]. Also deletes the `dead` objects that no kept instant names.
    pub(super) fn collect(&self, keep: Option<NonZeroUsize>, mut dead: BTreeSet<String>) -> Result<usize, CannotRun> {
        let numbers = self.numbers()?;
        let (old, kept) = numbers.split_at(keep.map_or(0, |keep| numbers.len().saturating_sub(keep.get())));
        for number in old {
            dead.extend(self.manifest(*number)?.intact().into_iter().flat_map(|manifest| manifest.objects.into_keys()));
        }
        for number in kept.iter().rev() {
            match self.manifest(*number)? {
                Stored::Intact(manifest) => dead.retain(|key| !manifest.objects.contains_key(key)),
                // Nobody knows which objects the instant needs, or whether an older instant is the last intact one.
                Stored::Damaged => return Ok(0),
                Stored::Missing => {}
            }
        }
        self.place.delete(old.iter().copied().map(instant_key))?;
        // A manifest is data, and must name no path outside the target.
        self.place.delete(dead.into_iter().filter(|key| is_own(key)))?;
        Ok(old.len())
    }

    pub(super) fn numbers(&self) -> Result<Vec<u64>, CannotRun> {
        Ok(self.place.list(INSTANTS)?.keys().filter_map(|key| key.strip_prefix(INSTANTS)?.parse().ok()).collect())
    }

    pub(super) fn manifest(&self, number: u64) -> Result<Stored<Manifest>, CannotRun> {
        self.place.fetch(&instant_key(number), |bytes| decode(&bytes))
    }

    /// Returns false if another backup has finished since `number` was free. That backup may have deleted objects.
    pub(super) fn commit(&self, number: u64, manifest: &Manifest) -> Result<bool, CannotRun> {
        if !self.place.create(&instant_key(number), encode(manifest))? {
            return Ok(false);
        }
        // Later backups may have used the number, and pruned that instant again.
        let is_newest = self.numbers()?.last() == Some(&number);
        if !is_newest {
            self.place.delete([instant_key(number)])?;
        }
        Ok(is_newest)
    }

    /// The instant with this number, or else the newest instant.
    pub(super) fn instant(&self, number: Option<u64>, keys: &OuterKeys) -> Result<Kept<'_>, CannotRun> {
        let place = &self.place;
        let number = number.or(self.numbers()?.pop());
        let number = number.ok_or_else(|| CannotRun(format!("no backup to {place} has finished yet")))?;
        let stored = self.manifest(number)?;
        let why = format!("{place}: instant {number}: {}. Choose from `polylog backup list`", stored.fault());
        let mut manifest = stored.intact().ok_or(CannotRun(why))?;
        if manifest.common.format > model::format::Format::NEWEST.0 {
            return Err(CannotRun(format!("a newer version wrote instant {number} in {place}: upgrade Polylog")));
        }
        let cipher = self.unlock(number, &manifest, keys)?;
        manifest.common.key_ring = cipher.ring().map(|ring| ring.wrapped.to_vec());
        Ok(Kept { target: self, number, manifest, cipher })
    }

    /// Tries the instant's own ring, and then the newest instant's ring, which has all earlier data keys too.
    fn unlock(&self, number: u64, manifest: &Manifest, keys: &OuterKeys) -> Result<Cipher, CannotRun> {
        let place = format!("instant {number} in {}", self.place);
        let ring_of = |manifest: &Manifest| manifest.common.key_ring.clone().map(Bytes::from);
        let head = ring_of(manifest).map(|own| RingHead::read(&own)).transpose();
        let id =
            head.map_err(|_| CannotRun(format!("a newer version wrote {place}: upgrade Polylog")))?.map(|it| it.id);
        let refusal = match keys.unlock(&place, id, ring_of(manifest)) {
            Ok(cipher) => return Ok(cipher),
            Err(refusal) => refusal,
        };
        let newest = self.manifest(self.numbers()?.pop().unwrap_or(number))?.intact();
        keys.unlock(&place, id, newest.as_ref().and_then(ring_of)).map_err(|_| CannotRun(refusal))
    }
}

/// Whether a backup has written the object, and may delete the object.
pub(super) fn is_own(key: &str) -> bool {
    let name = key.strip_prefix(IMAGES).or(key.strip_prefix(super::folder::PARTIAL));
    name.is_some_and(|name| name.bytes().all(|letter| letter.is_ascii_hexdigit() || letter == b'-'))
        || matches!(storage::bucket::names::parse(key), Some(storage::bucket::names::Name::Blob(_)))
}

impl Kept<'_> {
    pub fn image(&self, shard: ShardId) -> Result<Stored<ShardImage>, CannotRun> {
        self.target.place.fetch(&image_key(self.manifest.nonce, shard), |bytes| decode_image(shard, bytes))
    }
}

impl Source for Kept<'_> {
    fn place(&self) -> &BackupStore {
        &self.target.place
    }

    fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn cut(&self) -> Result<Cut<'_>, CannotRun> {
        let images = move |shard: ShardId| {
            let stored = self.image(shard)?;
            let key = image_key(self.manifest.nonce, shard);
            let why = format!("{}: {key}: {}. Choose another instant", self.target.place, stored.fault());
            stored.intact().ok_or(CannotRun(why)).map(Some)
        };
        let epochs = self.manifest.ends.iter().map(|(epoch, _)| ShardEpoch(*epoch)).collect();
        Ok(Cut { taken_ms: self.manifest.taken_ms, epochs, images: Box::new(images) })
    }
}
