// SPDX-License-Identifier: Apache-2.0
//! Keeps `storage = "bucket"` and tiered storage from using one bucket at the same time.
//!
//! Each tiered process claims its epoch of every shard, as an owner in a cluster does. A cluster refuses to follow such
//! a claim until a clean stop has released the epoch. A cluster's claim ends tiered storage for good.
//! Must not know: the rest of the cluster's protocol.

use super::io::{Fetched, Io};
use super::{Refusal, Shared};
use crate::bucket::names::{self, Name};
use crate::bucket::objects::{Claim, Head, Kind};
use model::{Lsn, ShardEpoch, ShardId};

/// Returns a shard's highest claimed epoch, or 0, unless a cluster made that claim.
pub(super) async fn tiered_epoch(io: &Io, shard: ShardId) -> Result<ShardEpoch, Refusal> {
    let listed = io.list(&names::claims(shard)).await;
    match listed.iter().rev().find_map(|(key, _)| names::parse(key)) {
        Some(Name::Claim { epoch, .. }) => check_tiered(io, names::claim(shard, epoch)).await.map(|()| epoch),
        _ => Ok(ShardEpoch(0)),
    }
}

async fn check_tiered(io: &Io, key: String) -> Result<(), Refusal> {
    match io.fetch(&key, |bytes| Claim::decode(&bytes)).await {
        Fetched::Found(claim) if claim.tiered_epoch == claim.epoch => Ok(()),
        Fetched::Found(_) => Err(Refusal::Clustered),
        Fetched::Missing | Fetched::Damaged => Err(Refusal::Damaged(key)),
    }
}

impl Shared {
    /// Claims the shard's epoch, and also the epochs of all starts without the bucket, because claims have no gaps.
    pub(super) async fn claim_shard(&self, shard: ShardId) -> Result<(), Refusal> {
        let (claimed, own) = (tiered_epoch(&self.io, shard).await?, self.config.epochs[shard.0 as usize]);
        for epoch in (claimed.0 + 1..=own.0).map(ShardEpoch) {
            let (cluster_id, key) = (self.config.cluster_id, names::claim(shard, epoch));
            let claim = Claim { cluster_id, shard, epoch, node: 0, nonce: 0, tiered_epoch: epoch };
            if !self.io.create(&key, claim.encode()).await {
                check_tiered(&self.io, key).await?;
            }
        }
        Ok(())
    }

    /// Declares that the bucket's newest checkpoint holds every frame before `next`, and that no further frame counts.
    pub(super) async fn release_shard(&self, shard: ShardId, next: Lsn) {
        let epoch = self.config.epochs[shard.0 as usize];
        let release = Head::marker(Kind::Release, self.config.cluster_id, shard, epoch, 1, next);
        self.io.create(&names::wal(shard, epoch, 1), release.encode()).await;
    }
}
