// SPDX-License-Identifier: Apache-2.0
//! The journal's part of a planned move: the coordinators' states, and the blob with the whole live state.
//!
//! Owns: the reads of that blob at a start, and the deletion of scratch blobs that nobody needs.
//! Must not know: the other parts of the state.

use crate::api::live_state::{self, Arrival, BYTES_MAX, Fallback, HandoverState};
use crate::api::reply::Reply;
use crate::journal::Journal;
use crate::tables::account_usage::Charge;
use crate::tables::outbox::OUTBOX;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::ShardId;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, blob_number};
use std::collections::{BTreeMap, BTreeSet};

/// The live state is read up to this many times if it fails verification, because the network may corrupt a read.
const READS_MAX: u32 = 4;

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct MovedJournal {
    coordinators: Vec<(u8, Vec<u8>, Vec<Charge>)>,
    /// The new owner continues this numbering. A driver may still answer a demand of the former owner, and that answer
    /// must not match a new demand.
    demand_number_last: u64,
}

impl Journal {
    /// Returns the journal's part of the live state. Every decision must be durable.
    ///
    /// Reads and reservations are not part of the state, because a router repeats both at the next owner.
    pub(crate) fn capture(&mut self) -> MovedJournal {
        self.close_watches();
        let mut handovers = BTreeMap::from([(OUTBOX, self.outbox().hand_over())]);
        handovers.extend(self.state.coordinators().map(|coordinator| (coordinator.which(), coordinator.hand_over())));
        let mut coordinators = Vec::new();
        for (which, HandoverState { state, replies }) in handovers {
            for (connection, request_id, reply) in replies {
                self.reply_now(connection, request_id, Reply::Coordinated(Ok(reply)));
            }
            if !state.is_empty() {
                let charges = self.state.account_usage().map(|account_usage| account_usage.volatile_charges(which));
                coordinators.push((which, state, charges.unwrap_or_default()));
            }
        }
        MovedJournal { coordinators, demand_number_last: self.demands.number_last }
    }

    /// Restores the state from the previous owner. Not atomic: after an error, some coordinators may be restored.
    pub(crate) fn take_over(&mut self, arrival: Arrival, moved: MovedJournal) -> Result<(), Fallback> {
        self.demands.number_last = moved.demand_number_last;
        for (which, state, charges) in moved.coordinators {
            let restored = match which {
                OUTBOX => self.outbox_mut().take_over(&state),
                _ => self.coordinator(which).ok_or(Fallback::Version)?.take_over(arrival, &state),
            };
            restored.map_err(|_| Fallback::Version)?;
            charges.into_iter().for_each(|(key, bytes, account)| self.charge_volatile(which, &key, bytes, account));
        }
        Ok(())
    }

    /// The number of the scratch blob that takes this epoch's live state.
    pub(crate) fn live_state_number(&self) -> u64 {
        blob_number(self.epoch, 0)
    }

    /// Deletes the scratch blobs of earlier epochs, except for `kept`.
    pub(crate) fn delete_inherited(&mut self, listed: &[u64], kept: &BTreeSet<u64>) {
        let own_from = self.live_state_number();
        for number in listed.iter().filter(|number| **number < own_from && !kept.contains(number)) {
            self.delete_scratch(*number);
        }
    }
}

/// Finds the newest live state in a bucket, beside the reads of the checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Inheritance {
    /// The numbers of all scratch blobs.
    pub listed: Vec<u64>,
    /// The verified blob. `None` if no owner has left a state.
    pub state: Option<Result<Bytes, Fallback>>,
    /// The operation that is due or in flight.
    op: Option<BlobOp>,
    is_submitted: bool,
    read_count: u32,
}

impl Inheritance {
    pub(super) const TAG: BlobTag = BlobTag(u64::MAX - 1);

    pub(in crate::journal) fn of(shard: ShardId) -> Inheritance {
        Inheritance { op: Some(BlobOp::List { shard, kind: BlobKind::Scratch }), ..Inheritance::default() }
    }

    pub(super) fn is_done(&self) -> bool {
        self.op.is_none()
    }

    pub(super) fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        let op = self.op.clone().filter(|_| !std::mem::replace(&mut self.is_submitted, true))?;
        Some((Inheritance::TAG, op))
    }

    pub(super) fn handle(&mut self, done: BlobDone) {
        let op = self.op.take();
        self.is_submitted = false;
        match done {
            BlobDone::Listed(Ok(blobs)) => self.read_newest(&blobs),
            BlobDone::Got(Ok(blob)) => {
                self.read_count += 1;
                self.state = Some(live_state::verified(&blob).ok_or(Fallback::Storage));
                self.op = op.filter(|_| matches!(self.state, Some(Err(_))) && self.read_count < READS_MAX);
            }
            _ => self.state = Some(Err(Fallback::Storage)),
        }
    }

    fn read_newest(&mut self, blobs: &[(BlobName, u64)]) {
        self.listed = blobs.iter().map(|(name, _)| name.number).collect();
        match blobs.iter().rfind(|(name, _)| name.number as u32 == 0) {
            Some((_, len)) if *len > 2 * BYTES_MAX as u64 => self.state = Some(Err(Fallback::TooLarge)),
            Some(&(name, len)) => self.op = Some(BlobOp::Get { name, at: 0, len: len as u32 }),
            None => {}
        }
    }
}
