// SPDX-License-Identifier: Apache-2.0
//! `polylog salvage s3://NAME/PREFIX` lists the losses of a cluster. With `--accept-loss`, the command repairs the
//! damaged shards in place, while the nodes serve the other shards.
//!
//! Owns: which shards are repaired, and the take-over of those shards. Source: `docs/internals/bucket.md`.
//!
//! ```text
//! check all shards -> for each damaged shard: claim -> seal -> fence -> read -> put new segments
//!                                             -> prove -> put the open object -> put the base checkpoint
//! ```
//! Invariant: no node opens a sealed shard without the new checkpoint, because every older checkpoint leads a take-over
//! to the seal. The checkpoint is therefore the commit, and an interrupted repair can run again.

use super::{LogStart, Output, SalvageReport, Saved, ShardSalvage, Source, bucket_log, mend, prove, put};
use crate::bucket_disk::BucketDisk;
use crate::fsck_bucket::{changed, rehearse, restate_for_bucket};
use crate::objects::{self, TIMEOUT_US, overwrite};
use crate::shared_values::{KeyPlace, SharedValues};
use crate::{CannotRun, Coordinators, Finding};
use model::storage::BlobKind;
use model::{Lsn, ShardEpoch, ShardId};
use ops::text::moment::write_rfc3339;
use s3::Store;
use secrets::outer_keys::OuterKeys;
use secrets::random;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::bucket::names;
use storage::bucket::objects::{Claim, Head, Kind};
use storage::bucket::owner::Tuning;
use storage::disk::Disk;
use storage::encrypted::{Cipher, EncryptedBlobs};
use storage::identity::Identity;
use storage::local::blobs::LocalBlobs;
use storage::local::wal::offline::Salvaged;

/// A step that a running node can disturb is tried this often.
const ATTEMPTS_MAX: usize = 8;
/// No node has this id, so no node waits for this claimant.
const NO_NODE: u32 = u32::MAX;

/// Reads every object. Writes nothing unless `accepts_loss`.
///
/// # Errors
/// The store fails, a tiered node holds the log, a newer version wrote an object, or the nodes disturb the work.
pub fn run(
    store: &Store,
    key: KeyPlace,
    keys: &OuterKeys,
    accepts_loss: bool,
    coordinators: Coordinators,
) -> Result<SalvageReport, CannotRun> {
    let values = SharedValues::read(store, key, keys)?;
    if objects::newest_claim(store, ShardId::META)?.is_some_and(|claim| claim.is_tiered()) {
        return Err(CannotRun(format!(
            "{store} holds the backup of a tiered node: run `polylog restore --accept-loss`"
        )));
    }
    let identity = values.identity;
    let cipher = values.cipher;
    let disk = BucketDisk::new(store.blobs(TIMEOUT_US), &cipher);
    let mut cluster =
        Cluster { store, identity, cipher, disk, coordinators, verdicts: BTreeMap::new(), sealed: BTreeMap::new() };
    let (mut report, damaged) = cluster.check()?;
    if accepts_loss {
        if !damaged.is_empty() {
            report = cluster.repair(&damaged)?;
        }
        objects::ask_all(store, values.mends)?;
        report.target = store.to_string();
    }
    report.source = store.to_string();
    report.findings.splice(..0, values.findings);
    report.findings.extend(cluster.verdicts.into_values());
    report.findings.iter_mut().for_each(restate_for_bucket);
    Ok(report)
}

struct Cluster<'a> {
    store: &'a Store,
    identity: Identity,
    cipher: Cipher,
    disk: BucketDisk,
    coordinators: Coordinators,
    /// The reason why a take-over fails, for each shard that no node can open.
    verdicts: BTreeMap<ShardId, Finding>,
    /// The shards that this process has sealed, each with its epoch.
    sealed: BTreeMap<ShardId, ShardEpoch>,
}

/// The state of all shards, and the shards whose stored state is damaged or has been mended.
struct Reading {
    shards: Vec<ShardSalvage>,
    damaged: Vec<ShardId>,
}

impl Cluster<'_> {
    /// Salvages without a write. Returns the report, and the shards that need a repair.
    fn check(&mut self) -> Result<(SalvageReport, Vec<ShardId>), CannotRun> {
        let mut report = SalvageReport::default();
        let Reading { shards, mut damaged } = self.read(&mut report)?;
        for mut one in shards {
            let finding_count = report.findings.len();
            let lost_count = report.lost.len();
            let unused = ShardEpoch(one.epoch.0 + 1);
            one.write(&mut self.disk, Output::Beside(unused), &mut |_, _| Ok(()), &mut report)?;
            self.check_disk(one.shard)?;
            if report.findings.len() > finding_count && !damaged.contains(&one.shard) {
                damaged.push(one.shard);
            }
            // The gaps of an undamaged shard come from an earlier salvage.
            if !damaged.contains(&one.shard) {
                report.lost.truncate(lost_count);
            }
        }
        Ok((report, damaged))
    }

    fn repair(&mut self, damaged: &[ShardId]) -> Result<SalvageReport, CannotRun> {
        for shard in damaged {
            let epoch = self.seal(*shard)?;
            self.sealed.insert(*shard, epoch);
        }
        // A fence in the place of a lost object would not stop an owner that is past that place. The lease does.
        std::thread::sleep(Duration::from_micros(Tuning::default().successor_wait_us));
        let mut report = SalvageReport::default();
        let Reading { shards, damaged: now_damaged } = self.read(&mut report)?;
        if let Some(shard) = now_damaged.into_iter().find(|shard| !damaged.contains(shard)) {
            return Err(changed(shard));
        }
        let mut blobs = EncryptedBlobs::new(self.store.blobs(TIMEOUT_US), &self.cipher);
        let mut all_saved = Vec::new();
        for mut one in shards.into_iter().filter(|one| damaged.contains(&one.shard)) {
            let output = Output::Beside(self.sealed[&one.shard]);
            let saved =
                one.write(&mut self.disk, output, &mut |name, parts| put(&mut blobs, name, parts), &mut report)?;
            self.check_disk(one.shard)?;
            self.disk.preview(saved.checkpoint, saved.parts.concat().into())?;
            prove(&mut LocalBlobs::new(&mut self.disk), &one).or_else(|error| self.disk.check().and(Err(error)))?;
            all_saved.push(saved);
        }
        for Saved { checkpoint, parts, next, .. } in all_saved {
            let shard = checkpoint.shard;
            let cluster_id = self.identity.cluster_id;
            // Unlike a release, an open object makes the next owner wait for every older lease.
            let open = Head::marker(Kind::Open, cluster_id, shard, self.sealed[&shard], 2, next);
            if !self.put_marker(open)? {
                return Err(CannotRun(format!("another salvage has taken shard {shard}")));
            }
            objects::ask(self.store, overwrite(&names::mark(shard), open.encode()))?;
            put(&mut blobs, checkpoint, parts)?;
        }
        Ok(report)
    }

    fn read(&mut self, report: &mut SalvageReport) -> Result<Reading, CannotRun> {
        let mut shards = Vec::new();
        let mut damaged = Vec::new();
        for shard in (0..self.identity.shard_count).map(ShardId) {
            let (one, findings) = self.read_shard(shard)?;
            if !findings.is_empty() || self.verdicts.contains_key(&shard) {
                damaged.push(shard);
            }
            report.findings.extend(findings);
            shards.push(one);
        }
        let before: Vec<_> = shards.iter().map(|one| one.state.objects()).collect();
        mend(&mut shards, self, report)?;
        for (one, before) in shards.iter().zip(before) {
            if one.state.objects() != before && !damaged.contains(&one.shard) {
                damaged.push(one.shard);
            }
        }
        Ok(Reading { shards, damaged })
    }

    /// An owner deletes a needed object only after a new checkpoint, so a shard is read again after such a checkpoint.
    fn read_shard(&mut self, shard: ShardId) -> Result<(ShardSalvage, Vec<Finding>), CannotRun> {
        for _ in 0..ATTEMPTS_MAX {
            self.disk.pin(shard, |_| true)?;
            let mut report = SalvageReport::default();
            let coordinators = self.coordinators;
            let one = ShardSalvage::read(self, shard, coordinators, &mut report)?;
            if self.disk.is_current(shard)? {
                return Ok((one, report.findings));
            }
        }
        Err(changed(shard))
    }

    fn check_disk(&self, shard: ShardId) -> Result<(), CannotRun> {
        self.disk.check()?;
        if self.disk.has_vanished(shard) { Err(changed(shard)) } else { Ok(()) }
    }

    /// Claims the next epoch, and stops every take-over there. Also replaces a lost first claim.
    fn seal(&self, shard: ShardId) -> Result<ShardEpoch, CannotRun> {
        let store = self.store;
        let cluster_id = self.identity.cluster_id;
        let tiered_epoch = objects::newest_claim(store, shard)?.map_or(ShardEpoch(0), |claim| claim.tiered_epoch);
        let claim = |epoch| Claim { cluster_id, shard, epoch, node: NO_NODE, nonce: random::seed(), tiered_epoch };
        for _ in 0..ATTEMPTS_MAX {
            let first = ShardEpoch(1);
            let epoch = ShardEpoch(objects::highest_epoch(store, shard)?.0 + 1);
            if objects::create(store, &names::claim(shard, epoch), claim(epoch).encode())?
                && self.put_marker(Head::marker(Kind::Open, cluster_id, shard, epoch, 1, Lsn(0)))?
            {
                let key = names::claim(shard, first);
                if objects::fetch(store, &key, |bytes| Claim::decode(&bytes))?.intact().is_none() {
                    objects::ask(store, overwrite(&key, claim(first).encode()))?;
                }
                return Ok(epoch);
            }
        }
        Err(changed(shard))
    }

    /// The time in which only log stores held the shard's log: from its last checkpoint to the last heartbeat.
    fn endangered(&self, shard: ShardId) -> Result<String, CannotRun> {
        if self.store.logs().is_empty() {
            return Ok(String::new());
        }
        let newest = |prefix: &str| -> Result<Option<String>, CannotRun> {
            let times = objects::list(self.store, prefix)?.into_iter().filter_map(|key| self.store.modified_ms(&key));
            Ok(times.max().and_then(write_rfc3339))
        };
        let from = newest(&names::blobs(shard, BlobKind::Checkpoint))?.unwrap_or_else(|| "its first frame".to_owned());
        let to = newest(names::NODES)?.unwrap_or_else(|| "now".to_owned());
        Ok(format!(". A lost log store takes the shard's changes from shortly before {from} until about {to}"))
    }

    fn put_marker(&self, head: Head) -> Result<bool, CannotRun> {
        objects::create(self.store, &names::wal(head.shard, head.epoch, head.seq), head.encode())
    }

    /// Reads the log of a sealed shard, and ends every earlier epoch.
    fn fenced_log(&self, start: LogStart<'_>, own: ShardEpoch) -> Result<Salvaged, CannotRun> {
        'attempts: for _ in 0..ATTEMPTS_MAX {
            let log = bucket_log::read(self.store, self.identity, start, own)?;
            for fence in log.fences {
                if !self.put_marker(fence)? {
                    continue 'attempts;
                }
            }
            return Ok(log.found);
        }
        Err(changed(start.shard))
    }
}

impl Source for Cluster<'_> {
    fn shard_count(&self) -> u32 {
        self.identity.shard_count
    }

    fn disk(&mut self) -> &mut dyn Disk {
        &mut self.disk
    }

    fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn log(&mut self, start: LogStart<'_>) -> Result<(Salvaged, ShardEpoch), CannotRun> {
        let shard = start.shard;
        if let Some(own) = self.sealed.get(&shard) {
            return Ok((self.fenced_log(start, *own)?, *own));
        }
        let highest = objects::highest_epoch(self.store, shard)?;
        self.verdicts.remove(&shard);
        let found = match rehearse(self.store, self.identity, shard, (start.epoch, start.from))? {
            Ok(log) => Salvaged { frames: log.frames, ..Salvaged::default() },
            Err(why) if why.contains("was written by a newer version") => return Err(CannotRun(why)),
            Err(why) => {
                let consequence = format!("no node can open the shard without a repair{}", self.endangered(shard)?);
                self.verdicts.insert(shard, Finding::damage(names::shard(shard), None, why, consequence));
                bucket_log::read(self.store, self.identity, start, ShardEpoch(highest.0 + 1))?.found
            }
        };
        Ok((found, highest))
    }
}
