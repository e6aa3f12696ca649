// SPDX-License-Identifier: Apache-2.0
//! Checks the values that all nodes of a bucket share, and knows how to go on without a lost value.
//!
//! Must not know: the layout of a value, or the shards' data.

use super::objects::{self, Stored, overwrite};
use super::{CannotRun, Finding};
use cluster::layout;
use model::ShardId;
use model::layout::Layout;
use s3::{Purpose, Store};
use secrets::outer_keys::OuterKeys;
use secrets::{keys, random};
use storage::bucket::identity::{ClusterName, KeyPrint, Shared, is_intact};
use storage::bucket::names;
use storage::bucket::store::Request;
use storage::encrypted::{Cipher, RingHead};
use storage::identity::Identity;

/// The most shards of a cluster.
const SHARDS_MAX: u32 = layout::SHARDS_MAX;
const KEYS_LOST: &str = "no access key or token can be verified without the original key";

/// The place of the master key, as the settings say.
#[derive(Clone, Copy)]
pub enum KeyPlace {
    Bucket,
    /// `auth.key_file`, with its key if the file exists on this machine.
    File(Option<[u8; 32]>),
}

pub struct SharedValues {
    /// Has the newest layout's number of shards.
    pub identity: Identity,
    pub cipher: Cipher,
    /// The bucket's master key, or the new key that replaces a lost one.
    pub master_key: Option<[u8; 32]>,
    pub findings: Vec<Finding>,
    /// The requests that accept these findings.
    pub mends: Vec<Request>,
}

impl SharedValues {
    /// Reads all values, and writes nothing.
    ///
    /// # Errors
    /// The store fails, a newer version wrote the identity,
    /// the prefix holds no data, or `keys` do not suit the data.
    pub fn read(store: &Store, place: KeyPlace, keys: &OuterKeys) -> Result<SharedValues, CannotRun> {
        let stored = objects::fetch(store, names::IDENTITY, |bytes| is_intact(&bytes).then_some(()))?;
        let identity = match stored {
            Stored::Intact(()) => store.connect(Purpose::Read).map_err(|error| CannotRun(error.to_string()))?,
            Stored::Missing | Stored::Damaged => infer_identity(store)?,
        };
        let cipher = store.unlock(&identity, keys).map_err(CannotRun)?;
        let place = match (place, cipher.ring()) {
            (KeyPlace::Bucket, Some(ring)) => KeyPlace::File(Some(ring.master_key)),
            _ => place,
        };
        let mut values = SharedValues { identity, cipher, master_key: None, findings: Vec::new(), mends: Vec::new() };
        if !matches!(stored, Stored::Intact(())) {
            let consequence = "no node will start; the claims still tell the cluster's id and its shards";
            values.add(names::IDENTITY, stored.fault(), consequence, overwrite(names::IDENTITY, identity.encode()));
        }
        if let stored @ Stored::Damaged = read::<ClusterName>(store)? {
            values.add_optional(names::CLUSTER_NAME, stored.fault());
        }
        values.check_layout(store)?;
        values.check_key(store, place)?;
        Ok(values)
    }

    /// Raises the number of shards to that of the newest layout, which a heartbeat may know better than the listing.
    fn check_layout(&mut self, store: &Store) -> Result<(), CannotRun> {
        let number_of = |key: &String| u64::from_str_radix(key.strip_prefix(layout::PREFIX)?, 16).ok();
        let listed: Vec<u64> = objects::list(store, layout::PREFIX)?.iter().filter_map(number_of).collect();
        let newest = objects::announced_layout(store)?.max(listed.last().copied().unwrap_or(0));
        let mut intact = Layout::first(self.identity.shard_count);
        for number in listed.into_iter().rev() {
            let stored = objects::fetch(store, &layout::key(number), |bytes| layout::decode(&bytes, number))?;
            if let Some((found, _)) = stored.intact() {
                intact = found;
                break;
            }
        }
        if intact.number < newest {
            let count = intact.shard_count().max(infer_identity(store)?.shard_count);
            intact.shards.resize(count as usize, Default::default());
            intact.number = newest;
            let key = layout::key(newest);
            let consequence =
                "no node will take a shard; the claims still tell the shards, but not their pools and pins";
            let mend = Request::Overwrite { key: key.clone(), parts: layout::encode(&intact, 0) };
            self.add(&key, "the object is missing or damaged", consequence, mend);
        }
        self.identity.shard_count = self.identity.shard_count.max(intact.shard_count());
        Ok(())
    }

    fn check_key(&mut self, store: &Store, place: KeyPlace) -> Result<(), CannotRun> {
        let print = read::<KeyPrint>(store)?;
        let stored = read::<[u8; 32]>(store)?;
        if let Stored::Damaged = print {
            self.add_optional(names::KEY_PRINT, print.fault());
        }
        let print = print.intact();
        let fault = stored.fault();
        let is_damaged = matches!(stored, Stored::Damaged);
        self.master_key = stored.intact();
        let is_key_in_bucket = matches!(place, KeyPlace::Bucket);
        let reprint =
            |key| overwrite(names::KEY_PRINT, KeyPrint { hash: keys::fingerprint(&key), is_key_in_bucket }.encode());
        let (source, key) = match place {
            KeyPlace::Bucket => (names::MASTER_KEY, self.master_key),
            KeyPlace::File(key) => ("auth.key_file", key),
        };
        if let Some(key) = key {
            if print.is_some_and(|print| print.hash != keys::fingerprint(&key)) {
                self.add(
                    source,
                    "the key differs from the key that `master.fingerprint` records",
                    KEYS_LOST,
                    reprint(key),
                );
            }
        } else if is_key_in_bucket && (is_damaged || is_key_expected(store, print)?) {
            let key = *self.master_key.insert(random::bytes());
            self.add(source, fault, KEYS_LOST, overwrite(names::MASTER_KEY, key.encode()));
            self.mends.retain(|mend| mend.key() != names::KEY_PRINT);
            self.mends.push(reprint(key));
        }
        Ok(())
    }

    fn add(&mut self, key: &str, what: &str, consequence: &str, mend: Request) {
        self.findings.push(Finding::damage(key, None, what, consequence));
        self.mends.push(mend);
    }

    /// A value that the next start of a node stores again.
    fn add_optional(&mut self, key: &str, what: &str) {
        let consequence = "no node of a cluster will start until the object is deleted";
        self.add(key, what, consequence, Request::Delete { keys: vec![key.to_owned()] });
    }
}

/// Without a fingerprint, a tiered node may keep its key in a file, but a cluster without that setting cannot start.
fn is_key_expected(store: &Store, print: Option<KeyPrint>) -> Result<bool, CannotRun> {
    match print {
        Some(print) => Ok(print.is_key_in_bucket),
        None => Ok(objects::newest_claim(store, ShardId::META)?.is_some_and(|claim| !claim.is_tiered())),
    }
}

fn read<T: Shared>(store: &Store) -> Result<Stored<T>, CannotRun> {
    objects::fetch(store, T::KEY, |bytes| T::decode(&bytes).ok())
}

/// Every shard has claims, and every claim names the cluster.
fn infer_identity(store: &Store) -> Result<Identity, CannotRun> {
    let stored = store.newest_key_ring().map_err(CannotRun)?;
    let head = stored.map(|stored| RingHead::read(&stored)).transpose();
    let unreadable = |_| CannotRun(format!("{store} has no intact identity and no readable key ring. Restore both"));
    let mut identity = None;
    let key_ring = head.map_err(unreadable)?.map(|head| head.id);
    for shard in 0..SHARDS_MAX {
        let Some(claim) = objects::newest_claim(store, ShardId(shard))? else { continue };
        // Nothing tells the allowed format any more, and the newest format keeps older versions out.
        let format = model::format::Format::NEWEST;
        identity =
            Some(Identity { cluster_id: claim.cluster_id, shard_count: shard + 1, made: true, format, key_ring });
    }
    identity.ok_or_else(|| CannotRun(format!("cannot use {store}: the prefix holds no Polylog data. Check the prefix")))
}
