// SPDX-License-Identifier: Apache-2.0
//! The stored form of a [`Layout`], and the machine that changes the layout.
//!
//! Owns: the keys `layout/<number>` and their contents. Must not know: the meaning of an edit.
//! Invariants:
//! - Put-if-absent creates each number once, so two changes never build on the same layout.
//! - A change takes effect at most once: its nonce tells its own object from an equal object of another change.
//!
//! An object is the CRC-32C of its JSON as eight hexadecimal digits, a line feed, and the JSON.

use crate::members::checksum_line;
use bytes::Bytes;
use model::NodeId;
use model::layout::{Layout, ShardRow};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use storage::bucket::retry::Retrier;
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreClient, StoreError, StoreRequestId};

pub const SHARDS_MAX: u32 = 1024;
/// The prefix of all layouts. No layout is ever deleted, because a late put could then create its number again.
pub const PREFIX: &str = "layout/";
/// A download may damage bytes, so only this many bad reads show a damaged object.
const READS_MAX: u32 = 4;

/// Derives the next layout, or refuses with a text for the operator. The machine sets the number.
pub type Edit = Box<dyn Fn(&Layout) -> Result<Layout, String> + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// The change had no effect.
    Refused(String),
    /// The object with this number is damaged or missing.
    Damaged(u64),
    /// The change may or may not take effect.
    Store(StoreError),
}

/// Reads forward to the newest layout, edits that layout, and creates the next number. A lost race starts again.
pub struct Change {
    newest: Arc<Layout>,
    /// A layout with this number is known to have existed.
    number_min: u64,
    edit: Edit,
    nonce: u64,
    requests: Retrier<Option<Layout>>,
    bad_read_count: u32,
    outcome: Option<Result<Arc<Layout>, ChangeError>>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    number: u64,
    nonce: u64,
    /// The pool and the pin of each shard.
    shards: Vec<(Option<String>, Option<u32>)>,
}

pub fn key(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

pub fn encode(layout: &Layout, nonce: u64) -> Vec<Bytes> {
    let row = |row: &ShardRow| (row.pool.as_deref().map(str::to_owned), row.pin.map(|node| node.0));
    let stored = Stored { number: layout.number, nonce, shards: layout.shards.iter().map(row).collect() };
    let body = serde_json::to_vec(&stored).expect("numbers, texts and lists always have a JSON form");
    vec![checksum_line(&body).into(), body.into()]
}

/// Returns the layout and the nonce of its change. Returns `None` for damage, and for a layout of another number.
pub fn decode(bytes: &[u8], number: u64) -> Option<(Layout, u64)> {
    let (_, body) = bytes.split_at_checked(9).filter(|(line, body)| *line == checksum_line(body).as_bytes())?;
    let stored: Stored = serde_json::from_slice(body).ok()?;
    let is_valid = stored.number == number && (1..=SHARDS_MAX as usize).contains(&stored.shards.len());
    let rows =
        stored.shards.into_iter().map(|(pool, pin)| ShardRow { pool: pool.map(Arc::from), pin: pin.map(NodeId) });
    is_valid.then(|| (Layout { number, shards: rows.collect() }, stored.nonce))
}

impl Change {
    /// `nonce` must be random. Each request is repeated for `timeout_us`. An edit that changes nothing writes nothing.
    pub fn new(nonce: u64, timeout_us: u64, known: Arc<Layout>, number_min: u64, edit: Edit) -> Change {
        let requests = Retrier::new(nonce, timeout_us);
        let mut change = Change { newest: known, number_min, edit, nonce, requests, bad_read_count: 0, outcome: None };
        change.read_next();
        change
    }

    /// Yields the resulting layout once.
    pub fn poll_done(&mut self) -> Option<Result<Arc<Layout>, ChangeError>> {
        self.outcome.take()
    }

    fn read_next(&mut self) {
        self.requests.send(None, Request::Get { key: key(self.newest.number + 1), span: Span::Whole });
    }

    fn handle_object(&mut self, bytes: &[u8]) {
        let number = self.newest.number + 1;
        match decode(bytes, number) {
            Some((layout, nonce)) if nonce == self.nonce => self.outcome = Some(Ok(Arc::new(layout))),
            Some((layout, _)) => {
                (self.newest, self.bad_read_count) = (Arc::new(layout), 0);
                self.read_next();
            }
            None if self.bad_read_count + 1 < READS_MAX => {
                self.bad_read_count += 1;
                self.read_next();
            }
            None => self.outcome = Some(Err(ChangeError::Damaged(number))),
        }
    }

    fn propose(&mut self) -> Result<(), ChangeError> {
        let number = self.newest.number + 1;
        if number <= self.number_min {
            return Err(ChangeError::Damaged(number));
        }
        let next = Layout { number, ..(self.edit)(&self.newest).map_err(ChangeError::Refused)? };
        let before = self.newest.shard_count();
        let after = next.shard_count();
        if !(before..=SHARDS_MAX).contains(&after) {
            let why = format!("the cluster has {before} shards, and can only grow, to at most {SHARDS_MAX} shards");
            return Err(ChangeError::Refused(why));
        }
        if next.shards == self.newest.shards {
            self.outcome = Some(Ok(self.newest.clone()));
        } else {
            let request = Request::Create { key: key(number), parts: encode(&next, self.nonce) };
            self.requests.send(Some(next), request);
        }
        Ok(())
    }
}

impl StoreClient for Change {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(settled) = self.requests.handle_outcome(now_us, id, outcome) else { return };
        match (settled.tag, settled.outcome) {
            (_, Err(error)) => self.outcome = Some(Err(ChangeError::Store(error))),
            (Some(proposal), Ok(Answer::Done)) => self.outcome = Some(Ok(Arc::new(proposal))),
            (Some(proposal), Ok(_)) => {
                self.number_min = proposal.number;
                self.read_next();
            }
            (None, Ok(Answer::Object { bytes, .. })) => self.handle_object(&bytes),
            (None, Ok(_)) => {
                if let Err(error) = self.propose() {
                    self.outcome = Some(Err(error));
                }
            }
        }
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::Refused(why) => f.write_str(why),
            ChangeError::Damaged(number) => {
                write!(f, "the object `{}` is damaged or missing. Restore the object", key(*number))
            }
            ChangeError::Store(error) => {
                write!(f, "the change may still take effect ({error}). Check `polylog shard list` before a repetition")
            }
        }
    }
}

impl std::error::Error for ChangeError {}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::bucket::memory::MemoryStore;

    #[test]
    fn two_equal_changes_at_once_each_count_once_although_answers_get_lost() {
        let add = |layout: &Layout| Ok(Layout::first(layout.shard_count() + 1));
        let mut changes = [1, 2].map(|nonce| Change::new(nonce, 60_000_000, Layout::first(4).into(), 0, Box::new(add)));
        let mut store = MemoryStore::new();
        for now_us in (0..20).map(|second| second * 1_000_000) {
            for change in &mut changes {
                let Some((id, request)) = change.poll_request(now_us) else { continue };
                let answer = Some(store.apply(request)).filter(|answer| *answer != Answer::Done);
                change.handle_outcome(now_us, id, answer.ok_or(StoreError::Conflict));
            }
        }
        assert_eq!(changes.map(|mut change| change.poll_done().unwrap().unwrap().shard_count()), [5, 6]);
        assert_eq!(store.objects.len(), 2);
    }
}
