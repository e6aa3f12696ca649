// SPDX-License-Identifier: Apache-2.0
//! The holders behind the parked commands: who must pause, and whose records must not overtake a refused record.
//!
//! Owns: each holder's part of the line, the pauses and the fences. Must not know: the order of the line.
//!
//! ```text
//! driver                                        shard
//! Pipeline, records ------------------------->  the line is long, or a record is refused and leaves a fence
//! stops reading     <------------------ Pause
//! ready commands, Barrier ------------------->  the barrier follows the holder's commands, and lifts its fences
//! reads again       <----------------- Resume
//! ```
//! A session therefore sees every refusal before the shard takes a later record. A session that closes on a refusal
//! leaves a prefix of its records, and its client resends the rest in order.
//!
//! Bounds: a *paced* holder has sent `Pipeline` and has not gone. Its driver pays for its parked bytes, so the line
//! never refuses that holder. Nobody pays for the other holders, who share one bound (`mod.rs`).

use super::{Refusal, Stream, batch_bytes, parked_bytes};
use crate::api::command::Command;
use borsh::{BorshDeserialize, BorshSerialize};
use model::HolderId;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Senders {
    paced: BTreeSet<HolderId>,
    paused: BTreeSet<HolderId>,
    /// Only holders with parked commands have a share.
    shares: BTreeMap<HolderId, Share>,
    fences: BTreeMap<HolderId, BTreeMap<Stream, Refusal>>,
    unpaced_bytes: u64,
}

/// One holder's parked commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Share {
    pub bytes: u64,
    /// The commands that change or use queues and topics.
    pub change_count: u32,
    /// The requests to coordinators that carry no records.
    pub note_count: u32,
}

impl Share {
    fn count_of(&mut self, command: &Command) -> Option<&mut u32> {
        match command {
            Command::Coordinator { .. } => Some(&mut self.note_count),
            Command::Barrier => None,
            _ => batch_bytes(command).is_none().then_some(&mut self.change_count),
        }
    }
}

impl Senders {
    pub fn share(&self, holder: HolderId) -> Share {
        self.shares.get(&holder).copied().unwrap_or_default()
    }

    pub fn is_paced(&self, holder: HolderId) -> bool {
        self.paced.contains(&holder)
    }

    pub fn is_paused(&self, holder: HolderId) -> bool {
        self.paused.contains(&holder)
    }

    pub(super) fn unpaced_bytes(&self) -> u64 {
        self.unpaced_bytes
    }

    /// Handles [`Command::Pipeline`].
    pub fn pace(&mut self, holder: HolderId) {
        if self.paced.insert(holder) {
            self.unpaced_bytes -= self.share(holder).bytes;
        }
    }

    /// Handles [`Command::Gone`]. The fences outlast the holder's parked records.
    pub(super) fn leave(&mut self, holder: HolderId) {
        if self.paced.remove(&holder) {
            self.paused.remove(&holder);
            self.unpaced_bytes += self.share(holder).bytes;
        }
        self.forget_if_done(holder);
    }

    /// Returns false for a holder whose driver cannot pause.
    pub fn pause(&mut self, holder: HolderId) -> bool {
        let is_paced = self.is_paced(holder);
        if is_paced {
            self.paused.insert(holder);
        }
        is_paced
    }

    /// Handles [`Command::Barrier`]. Returns false unless the holder had to pause.
    pub fn resume(&mut self, holder: HolderId) -> bool {
        self.fences.remove(&holder);
        self.paused.remove(&holder)
    }

    /// Makes the later records of this stream share the refusal. An unpaced holder has only its parked records ahead.
    pub fn raise_fence(&mut self, holder: HolderId, stream: Stream, refusal: Refusal) {
        if self.is_paced(holder) || self.shares.contains_key(&holder) {
            self.fences.entry(holder).or_default().entry(stream).or_insert(refusal);
        }
    }

    /// The refusal of an earlier record that this command must not overtake.
    pub fn fence(&self, holder: HolderId, command: &Command) -> Option<Refusal> {
        self.fences.get(&holder)?.get(&Stream::of(command)?).copied()
    }

    pub(super) fn count(&mut self, holder: HolderId, command: &Command) {
        let bytes = parked_bytes(command);
        let is_paced = self.is_paced(holder);
        let share = self.shares.entry(holder).or_default();
        share.bytes += bytes;
        if let Some(count) = share.count_of(command) {
            *count += 1;
        }
        if !is_paced {
            self.unpaced_bytes += bytes;
        }
    }

    pub(super) fn uncount(&mut self, holder: HolderId, command: &Command) {
        let bytes = parked_bytes(command);
        let is_paced = self.is_paced(holder);
        let share = self.shares.get_mut(&holder).expect("a parked command has a share");
        share.bytes -= bytes;
        if let Some(count) = share.count_of(command) {
            *count -= 1;
        }
        if share.bytes == 0 {
            self.shares.remove(&holder);
        }
        if !is_paced {
            self.unpaced_bytes -= bytes;
            self.forget_if_done(holder);
        }
    }

    fn forget_if_done(&mut self, holder: HolderId) {
        if !self.shares.contains_key(&holder) {
            self.fences.remove(&holder);
        }
    }
}

/// The standing of the senders on its way to the shard's next owner.
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct MovedSenders {
    paced: BTreeSet<HolderId>,
    paused: BTreeSet<HolderId>,
    fences: BTreeMap<HolderId, BTreeMap<Stream, Refusal>>,
}

impl Senders {
    /// The shares follow from the parked commands, which the next owner admits again.
    pub(crate) fn hand_over(&self) -> MovedSenders {
        let Senders { paced, paused, fences, shares: _, unpaced_bytes: _ } = self;
        MovedSenders { paced: paced.clone(), paused: paused.clone(), fences: fences.clone() }
    }

    pub(crate) fn take_over(MovedSenders { paced, paused, fences }: MovedSenders) -> Senders {
        Senders { paced, paused, fences, ..Senders::default() }
    }

    /// Lifts the fences of the unpaced holders that have no parked command.
    pub(crate) fn forget_idle(&mut self) {
        self.fences.retain(|holder, _| self.paced.contains(holder) || self.shares.contains_key(holder));
    }
}
