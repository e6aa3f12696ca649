// SPDX-License-Identifier: Apache-2.0
//! A ledger's decisions, which are logged in frames and applied both live and during replay.
//!
//! Owns: the outcome types.
//! Must not know: why an outcome was decided.

use borsh::{BorshDeserialize, BorshSerialize};

/// The reason why a record was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum SettleReason {
    Acked = 1,
    Expired,
    /// The queue exceeded its length limit.
    Dropped,
    Purged,
    Rejected,
    /// The record exceeded the delivery limit.
    Failed,
    /// The queue has no such record.
    Filtered,
    Aborted,
    Trimmed,
}

impl SettleReason {
    pub fn from_number(number: u8) -> Option<SettleReason> {
        use SettleReason::*;
        let all = [Acked, Expired, Dropped, Purged, Rejected, Failed, Filtered, Aborted, Trimmed];
        all.into_iter().find(|why| *why as u8 == number)
    }
}

/// A durable change to a ledger. `lane` is the lane's priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Adds `count` keys starting at `first`. Skipped keys before `first` count as settled.
    Appended { lane: u8, first: u64, count: u32, bytes: u64 },
    /// Settles half-open key ranges.
    Settled { lane: u8, why: SettleReason, ranges: Vec<(u64, u64)>, bytes: u64 },
    /// Increments a record's failure count.
    Failed { lane: u8, key: u64 },
    /// Delays a record until the wall-clock time `due_ms`.
    Later { lane: u8, key: u64, bytes: u32, due_ms: u64 },
    /// Raises the delivery watermark: keys below it may have been delivered.
    Granted { lane: u8, below: u64 },
    /// The consumer has received the record under `tag` but has not completed it.
    Half { lane: u8, key: u64, bytes: u32, tag: u64 },
}

impl Outcome {
    /// Sorts and coalesces settled ranges, as the encoding requires.
    pub fn in_order(&mut self) {
        if let Outcome::Settled { ranges, .. } = self
            && !ranges.is_sorted_by(|(_, end), (first, _)| end < first)
        {
            ranges.sort_unstable();
            ranges.dedup_by(|(first, end), (_, before)| {
                let touches = *first <= *before;
                if touches {
                    *before = (*before).max(*end);
                }
                touches
            });
        }
    }
}

/// Records a settled key. Extends the last outcome if lane and reason match, so that a drain's acks form one outcome.
pub(super) fn push_settled(out: &mut Vec<Outcome>, lane: u8, why: SettleReason, key: u64, bytes: u64) {
    if let Some(Outcome::Settled { lane: known, why: known_why, ranges, bytes: sum }) = out.last_mut()
        && (*known, *known_why) == (lane, why)
    {
        *sum += bytes;
        match ranges.last_mut() {
            Some((_, end)) if *end == key => *end += 1,
            _ => ranges.push((key, key + 1)),
        }
        return;
    }
    out.push(Outcome::Settled { lane, why, ranges: vec![(key, key + 1)], bytes });
}
