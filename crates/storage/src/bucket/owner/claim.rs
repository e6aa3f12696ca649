// SPDX-License-Identifier: Apache-2.0
//! Claims the epoch after the epoch that the claimant believes current (R1).
//!
//! Owns: the checks before the claim. Must not know: why the shard is wanted.
//!
//! ```text
//! list the later claims, read the first and the current claim -> after a tiered epoch: read its release
//! -> put the claim
//! ```
//! Invariant: a claimant with a stale belief writes nothing, so two rivals never depose each other in turn.

use super::requests::{FIRST_EPOCH, Found, Job, Reply, Requests, deleted};
use super::terms::{End, OwnerConfig};
use crate::bucket::names::{self, Name};
use crate::bucket::objects::{Claim, Kind};
use crate::bucket::store::Request;
use model::ShardEpoch;
use std::collections::BTreeSet;

pub(super) struct Claiming {
    after: ShardEpoch,
    mine: Claim,
    /// The claim is sent when this many more checks have passed.
    checks_left: usize,
    /// A failed check of an earlier claim. The failure counts only if no later claim exists.
    objection: Option<End>,
}

impl Claiming {
    pub fn begin(config: &OwnerConfig, requests: &mut Requests) -> Claiming {
        let OwnerConfig { shard, cluster_id, node, nonce, after, .. } = *config;
        let list = Request::List { prefix: names::claims(shard), after: Some(names::claim(shard, after)) };
        requests.send(Job::ListClaims, list);
        // The first claim expires first, so its absence reveals a log that has expired without a trace.
        let mut earlier = BTreeSet::from([FIRST_EPOCH.min(after), after]);
        earlier.remove(&ShardEpoch(0));
        earlier.iter().for_each(|epoch| requests.get_claim(Job::ReadClaim(*epoch), *epoch));
        let mine = Claim { cluster_id, shard, epoch: config.epoch(), node, nonce, tiered_epoch: ShardEpoch(0) };
        Claiming { after, mine, checks_left: 1 + earlier.len(), objection: None }
    }

    /// Returns the claim once the claim has landed.
    pub fn handle(&mut self, reply: Reply, requests: &mut Requests) -> Result<Option<Claim>, End> {
        match (reply.job, reply.found) {
            (_, Found::Unknown(_)) => {}
            (_, Found::Listed(keys)) => match keys.iter().rev().find_map(|(key, _)| names::parse(key)) {
                Some(Name::Claim { epoch, .. }) => requests.get_claim(Job::ReadClaim(epoch), epoch),
                _ => self.checked(None, requests)?,
            },
            (Job::ReadClaim(epoch), found) if epoch <= self.after => self.check_earlier(epoch, found, requests)?,
            (Job::Read(_), found) => self.checked(self.objection_to_tiered(found), requests)?,
            (_, Found::Done) => return Ok(Some(self.mine)),
            (_, Found::Taken) => requests.get_claim(Job::ReadClaim(self.mine.epoch), self.mine.epoch),
            (_, Found::Claim(claim)) if claim == self.mine => return Ok(Some(claim)),
            (_, Found::Claim(Claim { epoch, node, .. })) => return Err(End::Overtaken { epoch, node }),
            (_, Found::Damaged(why)) => return Err(End::Damaged(why)),
            (Job::ReadClaim(epoch), _) if self.checks_left > 0 => return Err(self.missing(epoch)),
            // Some stores answer a race with "taken" although neither put has landed.
            (_, Found::Missing | Found::Object(..) | Found::Label(_)) => self.put(requests),
        }
        Ok(None)
    }

    fn check_earlier(&mut self, epoch: ShardEpoch, found: Found, requests: &mut Requests) -> Result<(), End> {
        match found {
            Found::Claim(_) if epoch < self.after => self.checked(None, requests),
            Found::Claim(current) => {
                self.mine.tiered_epoch = current.tiered_epoch;
                if current.tiered_epoch != current.epoch {
                    return self.checked(None, requests);
                }
                requests.read((current.epoch, 1));
                Ok(())
            }
            Found::Damaged(why) => self.checked(Some(End::Damaged(why)), requests),
            _ => self.checked(Some(self.missing(epoch)), requests),
        }
    }

    fn objection_to_tiered(&self, release: Found) -> Option<End> {
        match release {
            Found::Object(head, _) if head.kind == Kind::Release => None,
            Found::Damaged(why) => Some(End::Damaged(why)),
            _ => Some(End::Refused(format!(
                "shard {} belongs to a node with storage = \"tiered\" that runs or did not stop cleanly; \
                 stop that node cleanly, or first rebuild that node with `polylog restore`",
                self.mine.shard
            ))),
        }
    }

    fn checked(&mut self, objection: Option<End>, requests: &mut Requests) -> Result<(), End> {
        self.objection = self.objection.take().or(objection);
        self.checks_left -= 1;
        if self.checks_left == 0 {
            self.objection.take().map_or(Ok(()), Err)?;
            self.put(requests);
        }
        Ok(())
    }

    fn put(&self, requests: &mut Requests) {
        let key = names::claim(self.mine.shard, self.mine.epoch);
        requests.send(Job::PutClaim, Request::Create { key, parts: vec![self.mine.encode()] });
    }

    fn missing(&self, epoch: ShardEpoch) -> End {
        End::Damaged(deleted(&names::claim(self.mine.shard, epoch)))
    }
}
