// SPDX-License-Identifier: Apache-2.0
//! The first contact with a bucket: the probe, the identity, the master key and the lifecycle rules.
//!
//! Owns: the order of those steps, and the messages that tell an operator what to do.
//! Invariant: a tiered node writes nothing under another cluster's prefix, and no cluster starts in a broken store.

use crate::handle::Store;
use model::format::Format;
use model::{ShardId, base64};
use secrets::{keys, random};
use std::fmt;
use storage::bucket::identity::{Agreement, ClusterName, KeyPrint, SetupError, Shared};
use storage::bucket::names;
use storage::bucket::probe::{Probe, ProbeError};
use storage::bucket::store::{Answer, Request, StoreError};
use storage::encrypted::RingId;
use storage::identity::Identity;

/// Covers a store that starts together with the node, and one retry after a timeout.
const TIMEOUT_US: u64 = 15_000_000;

/// The use that a process makes of its bucket.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// Joins the bucket's cluster, or founds a cluster of `shard_count` shards in `format`, with a stored ring.
    Bucket { shard_count: u32, format: Format, key_ring: Option<RingId> },
    /// Copies the data directory that has this identity.
    Tiered(Identity),
    /// Writes nothing.
    Read,
}

/// Why the bucket cannot be used. Each text names the bucket and says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The store gave no answer. A later attempt may succeed.
    Away(String),
    /// An operator must act.
    Refused(String),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ConnectError::Away(why) | ConnectError::Refused(why)) = self;
        f.write_str(why)
    }
}

impl std::error::Error for ConnectError {}

impl Store {
    /// Checks that the bucket suits the purpose, and returns the bucket's identity. Blocks.
    pub fn connect(&self, purpose: Purpose) -> Result<Identity, ConnectError> {
        let identity = match purpose {
            Purpose::Bucket { shard_count, format, key_ring } => self.join(shard_count, format, key_ring)?,
            Purpose::Tiered(own) => self.attach(own)?,
            Purpose::Read => self.identity(None)?,
        };
        for rule in self.harmful_rules() {
            tracing::warn!(
                bucket = %self,
                rule,
                "a lifecycle rule deletes or archives objects under this prefix, which destroys records. Remove the \
                 rule, and set the retention of topics instead"
            );
        }
        Ok(identity)
    }

    /// Returns `None` for an unused prefix. Blocks, and writes nothing.
    pub fn find_identity(&self) -> Result<Option<Identity>, ConnectError> {
        self.agree(None)
    }

    /// Returns `None` if the bucket has no master key. Blocks, and writes nothing.
    pub fn find_master_key(&self) -> Result<Option<[u8; 32]>, ConnectError> {
        self.agree(None)
    }

    /// Returns the bucket's master key. `own` is this node's earlier key. Only an unused prefix gets a new key.
    pub fn master_key(&self, own: Option<[u8; 32]>) -> Result<[u8; 32], ConnectError> {
        // A founder stores the key before these two, so they must be read before the key.
        let print = self.agree::<KeyPrint>(None)?;
        let claims = Request::List { prefix: names::claims(ShardId::META), after: None };
        let claims = self.ask_all(vec![claims], TIMEOUT_US).map_err(|error| self.failed(&error))?;
        let is_unused = print.is_none() && claims == [Answer::Listed(Vec::new())];
        let own = own.filter(|key| print.is_none_or(|print| print.hash == keys::fingerprint(key)));
        self.agree(own.or(is_unused.then(random::bytes)))?.ok_or_else(|| {
            self.refused(if print.is_some_and(|print| !print.is_key_in_bucket) {
                "the bucket has no `master.key`, because the cluster keeps its key in a file. Set auth.key_file"
            } else {
                "the object `master.key` was deleted. Start again when a running node has put the key back, or restore \
                 the object. `polylog salvage` can give up all access keys and tokens instead"
            })
        })
    }

    /// Refuses a key that differs from the key of the other nodes. `source` names the key's place. Blocks.
    pub fn check_key(&self, print: KeyPrint, source: &str) -> Result<KeyPrint, ConnectError> {
        self.agree(Some(print))?.filter(|found| found.hash == print.hash).ok_or_else(|| {
            self.refused(&format!(
                "{source} holds another key than the cluster uses, as the object `{}` shows. Copy the key of a \
                 running node",
                names::KEY_PRINT
            ))
        })
    }

    fn join(&self, shard_count: u32, format: Format, key_ring: Option<RingId>) -> Result<Identity, ConnectError> {
        // The probe writes objects, and a newer version's bucket must stay untouched.
        self.find_identity()?;
        if self.is_s3()
            && let Some(finding) = self.probe()?
        {
            return Err(self.refused(&format!(
                "the store breaks conditional puts: {finding}. Two nodes could own one shard and lose records. Use \
                 another store, or storage = \"tiered\""
            )));
        }
        let proposal = Identity { cluster_id: random::bytes(), shard_count, made: true, format, key_ring };
        let identity = self.identity(Some(proposal))?;
        let own = self.cluster_name();
        match self.agree(Some(ClusterName(own.to_owned())))? {
            Some(ClusterName(found)) if found != own => Err(self.refused(&format!(
                "the prefix belongs to the cluster {found:?}, and this node has cluster.name = {own:?}. Choose an \
                 unused prefix, or set that name to join the cluster"
            ))),
            _ => Ok(identity),
        }
    }

    fn attach(&self, own: Identity) -> Result<Identity, ConnectError> {
        let found = self.identity(Some(own))?;
        if found.cluster_id != own.cluster_id {
            let [found, own] = [found, own].map(|identity| base64::write_id(&identity.cluster_id));
            return Err(self.refused(&format!(
                "the prefix belongs to another cluster, {found}, and this data directory belongs to {own}. Choose an \
                 unused prefix, or fetch that cluster's data with `polylog restore`"
            )));
        }
        if let Some(finding) = self.probe()? {
            tracing::warn!(
                store = self.server(),
                finding,
                "the store breaks conditional puts. Tiering works, but never start a copy of this data directory"
            );
        }
        Ok(found)
    }

    /// Returns the finding against a broken store.
    fn probe(&self) -> Result<Option<String>, ConnectError> {
        match self.run(&mut Probe::new(random::seed(), TIMEOUT_US), Probe::poll_done) {
            Ok(()) => Ok(None),
            Err(ProbeError::Broken(finding)) => Ok(Some(finding)),
            Err(ProbeError::Store(error)) => Err(self.failed(&error)),
        }
    }

    fn identity(&self, proposal: Option<Identity>) -> Result<Identity, ConnectError> {
        self.agree(proposal)?.ok_or_else(|| self.refused("the prefix holds no Polylog data. Check the prefix"))
    }

    fn agree<T: Shared>(&self, proposal: Option<T>) -> Result<Option<T>, ConnectError> {
        let key = T::KEY;
        match self.run(&mut Agreement::new(random::seed(), TIMEOUT_US, proposal), Agreement::poll_done) {
            Ok(value) => Ok(Some(value)),
            Err(SetupError::Absent) => Ok(None),
            Err(SetupError::Deleted) => Err(self.refused(&format!(
                "the prefix holds data, but the object `{key}` was deleted. Remove any lifecycle rule and restore the \
                 deleted objects, run `polylog salvage`, or choose an unused prefix"
            ))),
            Err(SetupError::Invalid(why)) => Err(self.refused(&format!(
                "the object `{key}` is damaged, or from another program or version ({why}). Restore the object, \
                 run `polylog salvage`, or choose an unused prefix"
            ))),
            Err(SetupError::Store(error)) => Err(self.failed(&error)),
        }
    }

    fn failed(&self, error: &StoreError) -> ConnectError {
        match error {
            StoreError::Refused(why) => self.refused(why),
            _ if !self.is_s3() => ConnectError::Away(format!("cannot reach {self}: {error}")),
            StoreError::Conflict | StoreError::Unavailable(_) => ConnectError::Away(format!(
                "cannot reach {self} at {}: {error}. Check bucket.endpoint, the network and the store",
                self.server()
            )),
        }
    }

    fn refused(&self, why: &str) -> ConnectError {
        ConnectError::Refused(format!("cannot use {self} at {}: {why}", self.server()))
    }
}
