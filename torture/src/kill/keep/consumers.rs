// SPDX-License-Identifier: Apache-2.0
//! The members of a group of KIP-848, which join, reconcile and leave. The keeper of groups drives them.
//!
//! Checked across every fault:
//! - No partition has two owners.
//! - A member is never fenced, and keeps its epoch until it leaves or its session expires.

use super::super::shared::{Shared, TOPIC};
use checker::rng::Rng;
use rig::kafka::consumers::Consumer;
use rig::kafka::{Code, Connection, WireError};
use std::time::{Duration, Instant};

/// The broker's default.
const SESSION: Duration = Duration::from_secs(45);
const LEAVE_ONE_IN: u64 = 8;

pub struct Consumers {
    /// Each member, with the start of its last answered heartbeat.
    members: Vec<(Consumer, Instant)>,
}

impl Consumers {
    pub fn new(named: u32) -> Consumers {
        let member = |id| (Consumer::new(&format!("consumers-{named}"), id, TOPIC), Instant::now());
        Consumers { members: ["a", "b", "c"].map(member).into() }
    }

    /// The members whose sessions cannot have expired.
    fn certain(&self) -> impl Iterator<Item = &Consumer> {
        let members = self.members.iter().filter(|(member, contact)| member.epoch > 0 && contact.elapsed() < SESSION);
        members.map(|(member, _)| member)
    }

    pub fn verify(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        let Some(first) = self.certain().next() else { return Ok(()) };
        let described = connection.describe_consumers(&first.group)?;
        for member in self.certain() {
            if !described.iter().any(|(id, epoch)| *id == member.member_id && *epoch >= member.epoch) {
                shared.broken(format!("{member:?} is not among the members {described:?}"));
            }
        }
        Ok(())
    }

    pub fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        let at = rng.below(self.members.len() as u64) as usize;
        let (member, contact) = &mut self.members[at];
        let begin = Instant::now();
        let result = match member.epoch > 0 && rng.once_in(LEAVE_ONE_IN) {
            true => connection.consumer_leave(member),
            false => connection.consumer_heartbeat(member).map(drop),
        };
        match result {
            Ok(()) => *contact = begin,
            Err(WireError::Refused { code: Code::UNKNOWN_MEMBER_ID, .. }) if contact.elapsed() >= SESSION => {
                member.reset()
            }
            Err(error) => return Err(error),
        }
        let mut owned: Vec<i32> = self.certain().flat_map(Consumer::partitions).collect();
        owned.sort_unstable();
        if owned.windows(2).any(|pair| pair[0] == pair[1]) {
            shared.broken(format!("a partition has two owners: {:?}", self.members));
        }
        Ok(())
    }
}
