// SPDX-License-Identifier: Apache-2.0
//! Keeps `storage = "bucket"` and tiered storage from using one bucket at the same time.
//!
//! Each tiered process claims its epoch of every shard, as an owner in a cluster does. A cluster refuses to follow such
//! a claim until a clean stop has released the epoch. A cluster's claim ends tiered storage for good.
//! Must not know: the rest of the cluster's protocol.

use super::io::{Fetched, Io};
use super::{Event, Refusal, Shared};
use crate::bucket::names::{self, Name};
use crate::bucket::objects::{Claim, Head, Kind};
use crate::bucket::store::Request;
use bytes::Bytes;
use model::{Lsn, ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// Returns a shard's claimed epochs, unless a cluster made the highest claim.
pub(super) async fn tiered_epochs(io: &Io, shard: ShardId) -> Result<BTreeSet<ShardEpoch>, Refusal> {
    let mut epochs = BTreeSet::new();
    for (key, _) in io.list(&names::claims(shard)).await {
        if let Some(Name::Claim { epoch, .. }) = names::parse(&key) {
            epochs.insert(epoch);
        }
    }
    if let Some(highest) = epochs.last() {
        check_tiered(io, names::claim(shard, *highest)).await?;
    }
    Ok(epochs)
}

async fn check_tiered(io: &Io, key: String) -> Result<(), Refusal> {
    match io.fetch(&key, |bytes| Claim::decode(&bytes)).await {
        Fetched::Found(claim) if claim.is_tiered() => Ok(()),
        Fetched::Found(_) => Err(Refusal::Clustered),
        Fetched::Missing | Fetched::Damaged => Err(Refusal::Damaged(key)),
    }
}

impl Shared {
    /// Claims the shard's epoch, and fills the gaps that a lifecycle rule or a start without the bucket has left.
    pub(super) async fn claim_shard(&self, shard: ShardId) -> Result<(), Refusal> {
        let claimed = tiered_epochs(&self.io, shard).await?;
        let own = self.config.epochs[shard.0 as usize];
        for epoch in (1..=own.0).map(ShardEpoch).filter(|epoch| !claimed.contains(epoch)) {
            let key = names::claim(shard, epoch);
            if !self.io.create(&key, self.shard_claim(shard, epoch)).await {
                check_tiered(&self.io, key).await?;
            }
        }
        Ok(())
    }

    /// Puts back the claim that this process has made, if that claim is missing or damaged.
    pub(super) async fn mend_shard_claim(&self, shard: ShardId) {
        let epoch = self.config.epochs[shard.0 as usize];
        let key = names::claim(shard, epoch);
        if !matches!(self.io.fetch(&key, |bytes| Claim::decode(&bytes)).await, Fetched::Found(_)) {
            self.io.store(Request::Overwrite { key: key.clone(), parts: vec![self.shard_claim(shard, epoch)] }).await;
            self.emit(Event::Mended(key));
        }
    }

    fn shard_claim(&self, shard: ShardId, epoch: ShardEpoch) -> Bytes {
        Claim { cluster_id: self.config.cluster_id, shard, epoch, node: 0, nonce: 0, tiered_epoch: epoch }.encode()
    }

    /// Declares that the bucket's newest checkpoint holds every frame before `next`, and that no further frame counts.
    pub(super) async fn release_shard(&self, shard: ShardId, next: Lsn) {
        let epoch = self.config.epochs[shard.0 as usize];
        let release = Head::marker(Kind::Release, self.config.cluster_id, shard, epoch, 1, next);
        self.io.create(&names::wal(shard, epoch, 1), release.encode()).await;
    }
}
