// SPDX-License-Identifier: Apache-2.0
//! The searches by key or message id that run or wait.
//!
//! Owns: their order and bounds.
//!
//! Bounds: `RUNNING_MAX` searches run, and searches of `WAITING_BYTES_MAX` wait. Further searches are refused.

use crate::log::term_search::{TableId, TermSearch};
use model::{ConnectionId, PartitionId, RequestId};
use std::collections::{BTreeMap, VecDeque};

const RUNNING_MAX: usize = 4;
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct FindRequester {
    pub connection: ConnectionId,
    pub request_id: RequestId,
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

/// A running search travels with its read or scan, and only its requester stays here.
#[derive(Debug, Default)]
pub(in crate::journal) struct FindQueue {
    number_last: u64,
    running: BTreeMap<u64, FindRequester>,
    waiting: VecDeque<(FindRequester, TermSearch)>,
    waiting_bytes: usize,
}

impl FindQueue {
    pub(in crate::journal) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn has_capacity_for(&self, requester: FindRequester) -> bool {
        self.waiting_bytes + requester.bytes <= WAITING_BYTES_MAX
    }

    pub(in crate::journal) fn push(&mut self, requester: FindRequester, search: TermSearch) {
        self.waiting_bytes += requester.bytes;
        self.waiting.push_back((requester, search));
    }

    /// Numbers the first waiting search, if that search may run now.
    pub(super) fn begin(&mut self) -> Option<(u64, Box<TermSearch>)> {
        if self.running.len() >= RUNNING_MAX {
            return None;
        }
        let (requester, search) = self.waiting.pop_front()?;
        self.waiting_bytes -= requester.bytes;
        self.number_last += 1;
        self.running.insert(self.number_last, requester);
        Some((self.number_last, Box::new(search)))
    }

    pub(super) fn requester(&self, number: u64) -> Option<&FindRequester> {
        self.running.get(&number)
    }

    pub(super) fn end(&mut self, number: u64) -> Option<FindRequester> {
        self.running.remove(&number)
    }
}
