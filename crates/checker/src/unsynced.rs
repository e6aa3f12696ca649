// SPDX-License-Identifier: Apache-2.0
//! Takes back the acknowledgements that a topic with `ack = written` may lose, so that every rule applies unchanged.
//!
//! Owns: which acknowledgements an [`Event::Unsynced`] puts in doubt. Must not know: the rules.
//!
//! An acknowledgement is in doubt only if the process gave it in the life that has just ended, and no later read of
//! the partition has completed. A kill alone puts nothing in doubt. A record that a reader saw must stay in any case.

use crate::history::{Entry, Event, History, Op};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the history with an unknown outcome for each send whose acknowledgement is in doubt.
pub(crate) fn without_lost_acks(history: &History) -> Cow<'_, History> {
    if !history.entries().iter().any(|entry| matches!(entry.event, Event::Unsynced { .. })) {
        return Cow::Borrowed(history);
    }
    let in_doubt = acks_in_doubt(history);
    let mut weaker = History::default();
    for &Entry { at_us, event } in history.entries() {
        match event {
            Event::SendOk { op, .. } if in_doubt.contains(&op) => weaker.push(at_us, Event::SendInfo { op }),
            event => weaker.push(at_us, event),
        }
    }
    Cow::Owned(weaker)
}

fn acks_in_doubt(history: &History) -> BTreeSet<Op> {
    // Each operation's partition, and its position in the history.
    let mut began: BTreeMap<Op, (u64, usize)> = BTreeMap::new();
    // By partition: the acknowledgements that no read has followed, with their positions.
    let mut unread: BTreeMap<u64, Vec<(Op, usize)>> = BTreeMap::new();
    let mut of_last_life = BTreeMap::new();
    let mut in_doubt = BTreeSet::new();
    for (at, entry) in history.entries().iter().enumerate() {
        match entry.event {
            Event::Send { op, partition, .. }
            | Event::Read { op, partition, .. }
            | Event::Look { op, partition, .. } => {
                began.insert(op, (partition, at));
            }
            Event::SendOk { op, .. } => {
                if let Some((partition, _)) = began.remove(&op) {
                    unread.entry(partition).or_default().push((op, at));
                }
            }
            Event::ReadOk { op, high: Some(_), .. }
            | Event::ReadOutOfRange { op, high: Some(_), .. }
            | Event::LookOk { op, high: Some(_), .. } => {
                if let Some((partition, read_at)) = began.remove(&op) {
                    unread.entry(partition).or_default().retain(|(_, acked_at)| *acked_at > read_at);
                }
            }
            Event::Restart { .. } => of_last_life = std::mem::take(&mut unread),
            Event::Unsynced { partition } => {
                in_doubt.extend(of_last_life.remove(&partition).into_iter().flatten().map(|(op, _)| op));
            }
            _ => {}
        }
    }
    in_doubt
}
