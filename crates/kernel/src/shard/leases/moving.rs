// SPDX-License-Identifier: Apache-2.0
//! The timed leases' part of a shard's live state. The log holds the leases themselves.
//!
//! Owns: the waiting commands across a planned move. Must not know: how the state travels.

use super::lease_holders::LeaseHolders;
use super::reader::Stall;
use super::waiting::{Job, Task, Wait};
use super::{LeaseOps, Leases};
use crate::api::lease::LeaseError;
use crate::api::live_state::Arrival;
use borsh::{BorshDeserialize, BorshSerialize};

#[derive(BorshSerialize, BorshDeserialize)]
pub(in crate::shard) struct MovedLeases {
    jobs: Vec<Job>,
    lease_holders: LeaseHolders,
}

impl Leases {
    pub(in crate::shard) fn hand_over(&self) -> MovedLeases {
        let Leases { waiting, lease_holders, cache: _ } = self;
        MovedLeases { jobs: waiting.jobs().cloned().collect(), lease_holders: lease_holders.clone() }
    }
}

impl LeaseOps<'_> {
    /// Takes over the waiting commands of the shard's previous owner. The reason for each wait does not move with them,
    /// so each command runs again and finds out what it must wait for here.
    pub(in crate::shard) fn take_over(&mut self, arrival: Arrival, MovedLeases { jobs, lease_holders }: MovedLeases) {
        self.leases.lease_holders = lease_holders;
        for mut job in jobs {
            job.until_us = arrival.mono_us(job.until_us);
            if self.compile_filter(&mut job.task) {
                let number = self.leases.waiting.next_number();
                self.leases.waiting.park(number, job, Wait::Stalled(Stall::Yield));
            } else {
                self.give_up(job, Some(LeaseError::Invalid));
            }
        }
    }

    /// Returns false if no head can compile the poll's filter.
    fn compile_filter(&self, task: &mut Task) -> bool {
        let Task::Acquire(acquire, _) = task else { return true };
        let stores = self.journal.state().stores.values();
        acquire.compile_filter(stores.filter_map(|hosted| hosted.properties.filter_of))
    }
}
