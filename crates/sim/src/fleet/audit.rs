// SPDX-License-Identifier: Apache-2.0
//! Compares the owners of each shard with each other.
//!
//! Must not know: nodes or clients.
//! Invariants:
//! - Every later owner recovers each frame that an owner reports durable, even if that report comes last.
//! - The state that an owner recovers at a frame equals the state of the frame's writer.
//! - No owner runs its shard after a later owner has run the shard.

use crate::world::Violation;
use model::{Lsn, ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// The owners of one shard.
pub struct Audit {
    shard: ShardId,
    ownerships: BTreeMap<ShardEpoch, OwnedEpoch>,
    /// The latest epoch that has run the shard.
    running: ShardEpoch,
}

struct OwnedEpoch {
    recovered: Lsn,
    durable: Lsn,
    hashes: BTreeMap<Lsn, u64>,
}

impl Audit {
    pub fn new(shard: ShardId) -> Audit {
        Audit { shard, ownerships: BTreeMap::new(), running: ShardEpoch(0) }
    }

    /// The latest epoch that has opened the shard.
    pub fn epoch(&self) -> ShardEpoch {
        self.ownerships.keys().next_back().copied().unwrap_or_default()
    }

    pub fn ownership_count(&self) -> u64 {
        self.ownerships.len() as u64
    }

    pub fn opened(&mut self, epoch: ShardEpoch, recovered: Lsn, hash: u64) -> Result<(), Violation> {
        let shard = self.shard;
        if self
            .ownerships
            .insert(epoch, OwnedEpoch { recovered, durable: recovered, hashes: BTreeMap::new() })
            .is_some()
        {
            return Err(format!("shard {shard}: two owners have opened epoch {epoch}"));
        }
        self.check_inheritance()?;
        let writer = self
            .ownerships
            .range(..epoch)
            .map(|(_, ownership)| ownership)
            .rfind(|ownership| ownership.recovered < recovered);
        if writer.and_then(|writer| writer.hashes.get(&recovered)).is_some_and(|live| *live != hash) {
            return Err(format!(
                "shard {shard}: epoch {epoch} replayed frame {recovered} to another state than its writer"
            ));
        }
        Ok(())
    }

    pub fn durable(&mut self, epoch: ShardEpoch, through: Lsn) -> Result<(), Violation> {
        self.ownership(epoch).durable = through;
        self.check_inheritance()
    }

    /// Records the state at a closed frame. `hash` runs once for each frame.
    pub fn applied(&mut self, epoch: ShardEpoch, lsn: Lsn, hash: impl FnOnce() -> u64) {
        self.ownership(epoch).hashes.entry(lsn).or_insert_with(hash);
    }

    /// The state that an owner had at one of its own frames.
    pub fn hash_at(&self, epoch: ShardEpoch, lsn: Lsn) -> Option<u64> {
        self.ownerships.get(&epoch)?.hashes.get(&lsn).copied()
    }

    pub fn ran(&mut self, epoch: ShardEpoch) -> Result<(), Violation> {
        if epoch < self.running {
            return Err(format!("shard {}: epoch {epoch} still answers after epoch {}", self.shard, self.running));
        }
        self.running = epoch;
        Ok(())
    }

    fn ownership(&mut self, epoch: ShardEpoch) -> &mut OwnedEpoch {
        self.ownerships.get_mut(&epoch).expect("the epoch has opened")
    }

    fn check_inheritance(&self) -> Result<(), Violation> {
        let mut pairs = self.ownerships.iter().zip(self.ownerships.iter().skip(1));
        match pairs.find(|((_, earlier), (_, later))| later.recovered < earlier.durable) {
            Some(((earlier, OwnedEpoch { durable, .. }), (later, OwnedEpoch { recovered, .. }))) => Err(format!(
                "shard {}: epoch {earlier} reported frame {durable} durable; epoch {later} recovered only {recovered}",
                self.shard
            )),
            None => Ok(()),
        }
    }
}
