// SPDX-License-Identifier: Apache-2.0
//! Keeper of one transactional id, whose transactions join one partition and stage one group's offset.
//!
//! Checked across every fault:
//! - The group has the offset of the last commit. An aborted or unfinished transaction leaves the offset alone.
//! - An open transaction is described and listed as open.

use super::super::shared::Shared;
use checker::rng::Rng;
use rig::kafka::{Code, Connection, WireError};

const TIMEOUT_MS: i32 = 600_000;
const ABORT_ONE_IN: u64 = 3;

pub struct Transactions {
    /// The name of the transactional id, of the topic and of the group.
    name: String,
    last_offset: i64,
    /// The committed offset, and the offset of a commit without an answer.
    committed: (i64, Option<i64>),
}

impl Transactions {
    pub fn new(named: u32) -> Transactions {
        Transactions { name: format!("transactions-{named}"), last_offset: 0, committed: (-1, None) }
    }

    pub fn verify(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        match connection.create_topic(&self.name, 1, &[]) {
            Ok(()) | Err(WireError::Refused { code: Code::TOPIC_ALREADY_EXISTS, .. }) => {}
            Err(error) => return Err(error),
        }
        // A new epoch aborts the transaction that a fault has left open.
        connection.init_writer(&self.name, TIMEOUT_MS)?;
        let offset = connection.committed_offsets(&self.name, &self.name, &[0])?.first().map_or(-1, |one| one.offset);
        if offset != self.committed.0 && Some(offset) != self.committed.1 {
            shared.broken(format!("group {} has the offset {offset}, not {:?}", self.name, self.committed));
        }
        self.committed = (offset, None);
        Ok(())
    }

    pub fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        let mut writer = connection.init_writer(&self.name, TIMEOUT_MS)?;
        self.last_offset += 1;
        connection.stage_offset(&writer, &self.name, &self.name, self.last_offset)?;
        let (described, listed) = connection.writer_states(&self.name)?;
        if described != "Ongoing" || listed.as_ref() != Some(&described) {
            shared.broken(format!("the open transaction {} is {described}, and listed as {listed:?}", self.name));
        }
        if rng.once_in(ABORT_ONE_IN) {
            connection.abort_transaction(&writer, &self.name)?;
        } else {
            self.committed.1 = Some(self.last_offset);
            connection.commit_transaction(&mut writer)?;
            self.committed = (self.last_offset, None);
        }
        shared.changed();
        Ok(())
    }
}
