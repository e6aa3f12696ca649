// SPDX-License-Identifier: Apache-2.0
//! Lets only one copy of a data directory use the bucket.
//!
//! ```text
//! write claim n+1 to the file `tier` -> put-if-absent tier/claim/<n+1> -> list: no higher claim exists
//! ```
//! A directory may continue the row of claims only from the claim in its own file. Once one copy of a directory has
//! added a claim, every other copy is outdated for ever. The file comes first, so no crash outdates the owner.
//!
//! Invariant: a new claim precedes every step that an older copy of the directory could not survive. Those steps are
//! the deletion of an object, and the eviction of a segment that the copy lacks. No clock takes part.
//! Must not know: the contents of backups.

use super::formats::{self, BackupRef, Claim};
use super::io::Fetched;
use super::{Event, Refusal, Shared, handover};
use crate::bucket::identity::{is_intact, raise_request};
use crate::bucket::names::{self, Name};
use crate::disk::FileName;
use crate::identity::{self, Identity};
use bytes::Bytes;
use model::planted::{Bug, planted};

const DISK_RETRY_US: u64 = 2_000_000;

impl Shared {
    /// Checks that the bucket belongs to this directory, and completes the previous process's last claim.
    pub(super) async fn resume_claims(&self) -> Result<(), Refusal> {
        let has_identity = self.check_identity().await?;
        if !self.config.takes_over {
            self.await_silence().await?;
        }
        let newest = formats::newest_claim(&self.io.list(formats::PREFIX).await);
        match self.continue_claims(has_identity, newest).await {
            Err(Refusal::Outdated | Refusal::OtherBucket | Refusal::Damaged(_)) if self.config.takes_back => {
                self.take_back(newest).await
            }
            outcome => outcome,
        }
    }

    /// Deletes everything that another directory may have written under this directory's names, and goes on after the
    /// claim `newest`. The deletes come first, so that a crash leaves the directory outdated.
    async fn take_back(&self, newest: u64) -> Result<(), Refusal> {
        for shard in self.config.shards() {
            handover::tiered_epochs(&self.io, shard).await?;
        }
        for (shard, own) in self.config.shards().zip(&self.config.epochs) {
            let is_suspect = |key: &String| match names::parse(key) {
                Some(Name::Blob(name)) => !self.inventory().evicted.contains_key(&name),
                Some(Name::Claim { epoch, .. } | Name::Wal { epoch, .. }) => epoch >= *own,
                Some(Name::Node(_)) | None => false,
            };
            let listed = self.io.list(&names::shard(shard)).await;
            self.delete_objects(listed.into_iter().map(|(key, _)| key).filter(is_suspect).collect()).await;
        }
        self.io.create(names::IDENTITY, self.identity()).await;
        let number = self.state().claim.as_ref().map_or(newest, |own| own.number.max(newest));
        let cluster_id = self.config.cluster_id;
        let epochs = self.config.epochs.clone();
        self.state().claim = Some(Claim { cluster_id, number, nonce: 0, backup: None, epochs });
        self.warn("took the bucket back, and deleted the data of any other directory there".to_owned());
        Ok(())
    }

    async fn continue_claims(&self, has_identity: bool, newest: u64) -> Result<(), Refusal> {
        if planted(Bug::EpochOfCloneAccepted)
            && let Fetched::Found(claim) = self.io.fetch(&formats::claim_key(newest), Claim::decode).await
            && self.state().claim.as_ref().is_none_or(|own| own.number <= newest)
        {
            self.state().claim = Some(claim);
        }
        let own = self.state().claim.clone();
        let number = own.as_ref().map_or(0, |own| own.number);
        if newest > number {
            return Err(Refusal::Outdated);
        }
        if newest + 1 < number {
            return Err(Refusal::OtherBucket);
        }
        if !has_identity && !self.io.create(names::IDENTITY, self.identity()).await {
            self.check_identity().await?;
        }
        match own {
            Some(own) => self.put_claim(&own).await,
            None => Ok(()),
        }
    }

    pub(super) fn identity(&self) -> Bytes {
        let cluster_id = self.config.cluster_id;
        let shard_count = self.config.epochs.len() as u32;
        let format = self.config.format.get();
        let key_ring = self.config.cipher.ring_id();
        identity::encode(Identity { cluster_id, shard_count, made: true, format, key_ring })
    }

    /// Returns whether the bucket has an identity yet.
    async fn check_identity(&self) -> Result<bool, Refusal> {
        match self.io.fetch(names::IDENTITY, |bytes| identity::decode(&bytes).ok()).await {
            Fetched::Found(found) if found.cluster_id == self.config.cluster_id => {
                // The directory may have got a newer format while its storage was local.
                if found.format < self.config.format.get() {
                    self.io.store(raise_request(found, self.config.format.get())).await;
                }
                Ok(true)
            }
            Fetched::Found(_) => Err(Refusal::OtherCluster),
            Fetched::Missing => Ok(false),
            Fetched::Damaged => {
                // The claims can vouch for a directory, but nothing can for a newer version's identity.
                let stored = self.io.fetch(names::IDENTITY, |bytes| is_intact(&bytes).then_some(())).await;
                let may_mend = self.state().claim.is_some() && !matches!(stored, Fetched::Found(()));
                if may_mend { Ok(false) } else { Err(Refusal::Damaged(names::IDENTITY.to_owned())) }
            }
        }
    }

    /// Makes sure that the newest claim is younger than a blob.
    pub(super) async fn cover_by_claim(&self, arrival: u64) {
        let is_covered = || self.state().claimed_arrivals >= arrival;
        self.io.until(|| is_covered() || !self.state().is_claiming).await;
        if !is_covered() {
            self.renew_claim(None).await;
        }
    }

    /// Adds a claim that names `backup`, or else the previous backup. Returns the keys that the claim supersedes.
    /// Never returns if another directory has taken the bucket.
    pub(super) async fn renew_claim(&self, backup: Option<BackupRef>) -> Vec<String> {
        self.io.until(|| !self.state().is_claiming).await;
        self.state().is_claiming = true;
        let previous = self.state().claim.clone();
        let arrivals = self.inventory().arrival_count;
        let claim = Claim {
            cluster_id: self.config.cluster_id,
            number: previous.as_ref().map_or(1, |previous| previous.number + 1),
            nonce: self.io.random(),
            backup: backup.or(previous.and_then(|previous| previous.backup)),
            epochs: self.config.epochs.clone(),
        };
        self.write_claim(&claim).await;
        if let Err(refusal) = self.put_claim(&claim).await {
            self.give_up(refusal).await;
        }
        // The put alone proves nothing, because a successor deletes old claims.
        let listed = self.io.list(formats::PREFIX).await;
        if formats::newest_claim(&listed) > claim.number {
            self.give_up(Refusal::Outdated).await;
        }
        let superseded = listed.into_iter().map(|(key, _)| key).filter(|key| claim.supersedes(key)).collect();
        let state = &mut *self.state();
        (state.claim, state.claimed_arrivals, state.is_claiming) = (Some(claim), arrivals, false);
        superseded
    }

    async fn write_claim(&self, claim: &Claim) {
        while let Err(error) = self.write_on_full_disk(FileName::TierTmp, FileName::Tier, vec![claim.encode()]).await {
            self.warn(format!("backups and evictions wait for the disk: {error}"));
            self.state().cannot_claim = true;
            self.io.sleep(DISK_RETRY_US).await;
        }
        self.state().cannot_claim = false;
    }

    async fn put_claim(&self, claim: &Claim) -> Result<(), Refusal> {
        let key = formats::claim_key(claim.number);
        if self.io.create(&key, claim.encode()).await {
            return Ok(());
        }
        match self.io.fetch(&key, Claim::decode).await {
            Fetched::Found(found) if found == *claim => Ok(()),
            Fetched::Found(_) | Fetched::Missing => Err(Refusal::Outdated),
            Fetched::Damaged => Err(Refusal::Damaged(key)),
        }
    }

    /// Starts no further work on the bucket, and never returns.
    pub(super) async fn give_up(&self, refusal: Refusal) {
        self.state().owns_bucket = false;
        self.state().cannot_claim = true;
        self.emit(Event::Refused(refusal));
        self.io.until(|| false).await;
    }
}
