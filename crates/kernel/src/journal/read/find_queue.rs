// SPDX-License-Identifier: Apache-2.0
//! The searches by key or message id that run or wait.
//!
//! Owns: their order and bounds. Must not know: the steps of a search (`finds.rs`).
//!
//! Bounds: `RUNNING_MAX` searches run, and searches of `WAITING_BYTES_MAX` wait. Further searches are refused.

use crate::log::term_search::{TableId, TermSearch};
use model::{HolderId, PartitionId, Ticket};
use std::collections::{BTreeMap, VecDeque};

const RUNNING_MAX: usize = 4;
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct Asker {
    pub holder: HolderId,
    pub ticket: Ticket,
    pub partition: PartitionId,
    /// The search's share of `WAITING_BYTES_MAX`.
    pub bytes: usize,
}

/// A search that waits for a disk read.
#[derive(Debug)]
pub(in crate::journal) struct FindRead {
    pub number: u64,
    pub search: Box<TermSearch>,
    /// Set if the read fetches pages of a term table.
    pub table: Option<TableId>,
}

/// A running search travels with its read or scan, and only its asker stays here.
#[derive(Debug, Default)]
pub(in crate::journal) struct FindLine {
    number_last: u64,
    running: BTreeMap<u64, Asker>,
    waiting: VecDeque<(Asker, TermSearch)>,
    waiting_bytes: usize,
}

impl FindLine {
    pub(in crate::journal) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn has_room_for(&self, asker: Asker) -> bool {
        self.waiting_bytes + asker.bytes <= WAITING_BYTES_MAX
    }

    pub(in crate::journal) fn push(&mut self, asker: Asker, search: TermSearch) {
        self.waiting_bytes += asker.bytes;
        self.waiting.push_back((asker, search));
    }

    /// Numbers the first waiting search, if that search may run now.
    pub(super) fn begin(&mut self) -> Option<(u64, Box<TermSearch>)> {
        if self.running.len() >= RUNNING_MAX {
            return None;
        }
        let (asker, search) = self.waiting.pop_front()?;
        self.waiting_bytes -= asker.bytes;
        self.number_last += 1;
        self.running.insert(self.number_last, asker);
        Some((self.number_last, Box::new(search)))
    }

    pub(super) fn asker(&self, number: u64) -> Option<&Asker> {
        self.running.get(&number)
    }

    pub(super) fn end(&mut self, number: u64) -> Option<Asker> {
        self.running.remove(&number)
    }
}
