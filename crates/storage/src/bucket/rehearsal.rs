// SPDX-License-Identifier: Apache-2.0
//! Rehearses a take-over, so that a check finds exactly the log and the damage that the next owner would find.
//!
//! Must not know: the rules of a take-over, which stay in `owner`.
//! Invariant: only reads reach the store. The rehearsal itself answers every write with success.

use super::owner::{End, Event, Owner, OwnerConfig};
use super::store::{Answer, Outcome, Request, StoreClient, StoreError, StoreRequestId};
use model::storage::WalOpened;
use model::{Lsn, ShardEpoch};

/// A take-over without any effect.
pub struct Rehearsal {
    owner: Owner,
    resume: (ShardEpoch, Lsn),
    done: Option<Result<WalOpened, End>>,
}

impl Rehearsal {
    /// `resume` holds the newest checkpoint's epoch and the first frame that the checkpoint lacks.
    /// `known_end` is as in [`Owner::with_known_end`].
    pub fn new(mut config: OwnerConfig, resume: (ShardEpoch, Lsn), known_end: Lsn) -> Rehearsal {
        // No fence reaches a log store, so no fence has to wait for a lease.
        config.tuning.successor_wait_us = 0;
        Rehearsal { owner: Owner::claim(config).with_known_end(known_end), resume, done: None }
    }

    /// Yields the log, or the reason why a take-over would fail.
    pub fn poll_done(&mut self) -> Option<Result<WalOpened, End>> {
        self.done.take()
    }

    /// A rehearsal retries without end, so the caller watches the longest failure, as with [`Owner::problem`].
    pub fn problem(&self) -> Option<&(u64, StoreError)> {
        self.owner.problem()
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Claimed => self.owner.loaded(Ok(self.resume)),
            Event::Ended(end) => self.done = Some(Err(end)),
            Event::Opened(log) => self.done = Some(Ok(log)),
            Event::Wal(_) | Event::Blob(..) => {}
        }
    }
}

impl StoreClient for Rehearsal {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        while self.done.is_none() {
            match self.owner.poll_request(now_us) {
                Some(read @ (_, Request::Get { .. } | Request::List { .. })) => return Some(read),
                Some((id, _write)) => self.owner.handle_outcome(now_us, id, Ok(Answer::Done)),
                None => {
                    let event = self.owner.poll_event()?;
                    self.handle(event);
                }
            }
        }
        None
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        self.owner.handle_outcome(now_us, id, outcome);
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.owner.poll_timeout()
    }

    fn log_store_of(&self, id: StoreRequestId) -> Option<usize> {
        self.owner.log_store_of(id)
    }
}
