// SPDX-License-Identifier: Apache-2.0
//! The replies that wait only for the write of their frame, and the marks that release those replies.
//!
//! `written.rs` decides when these replies leave.

use crate::api::queue::Routed;
use crate::api::reply::{Published, Reply};
use model::{ConnectionId, Lsn, RequestId};
use std::collections::VecDeque;

/// The success of a publish.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Receipt {
    Published(Published),
    Routed(Routed),
}

impl Receipt {
    pub(in crate::journal) fn reply(self) -> Reply {
        match self {
            Receipt::Published(published) => Reply::Published(Ok(published)),
            Receipt::Routed(routed) => Reply::Routed(Ok(routed)),
        }
    }
}

#[derive(Debug)]
pub(in crate::journal) struct EarlyReply {
    pub frame: Lsn,
    /// The last frame that changed a topic, a queue or a binding. It must be durable before the reply leaves, because
    /// the decision to reply early depends on those settings.
    pub after_durable: Lsn,
    pub bytes: u64,
    pub connection: ConnectionId,
    pub request_id: RequestId,
    pub receipt: Receipt,
}

#[derive(Debug, Default)]
pub(in crate::journal) struct Written {
    /// The last frame for which the WAL has a [`model::storage::WalOp::ReportWritten`].
    pub asked: Lsn,
    pub written: Lsn,
    /// The last frame with a reply that has left before its sync. `None` once that frame is durable.
    pub acknowledged: Option<Lsn>,
    pub waiting: VecDeque<EarlyReply>,
    /// The bytes of acknowledged batches in each frame beyond the durable mark.
    pub unsynced: VecDeque<(Lsn, u64)>,
    pub unsynced_bytes: u64,
}

impl Written {
    /// True if an early reply waits for this frame, which must be the open frame.
    #[inline]
    pub(in crate::journal) fn waits_for(&self, open: Lsn) -> bool {
        self.waiting.back().is_some_and(|last| last.frame == open)
    }

    /// Returns true if the WAL must report the write of this frame, which has just closed.
    #[inline]
    pub(super) fn ask_about(&mut self, closed: Lsn) -> bool {
        let is_awaited = self.waits_for(closed);
        if is_awaited {
            self.asked = closed;
        }
        is_awaited
    }

    #[inline]
    pub(in crate::journal) fn is_in_use(&self) -> bool {
        self.acknowledged.is_some() || !self.waiting.is_empty()
    }
}
