// SPDX-License-Identifier: Apache-2.0
//! Takes the parcels of other shards, in order and exactly once.
//!
//! Owns: the parcels that have arrived and wait for room. Must not know: why a peer sent them.
//!
//! A parcel's effect and its number share one frame, so a repeated parcel is recognized after any crash. A parcel for a
//! deleted partition has no effect.
//!
//! Bounds: a waiting parcel is unconfirmed, so the sender's outbox bounds the inbox. One drain takes about
//! `DRAIN_BYTES_MAX` from each link.

use crate::command::{Origin, Publish};
use crate::journal::Journal;
use crate::outbox::{Link, NOTE_BYTES, Parcel, Stage};
use crate::shard::peers::Peers;
use crate::shard::queues::Queues;
use bytes::Bytes;
use model::Now;
use model::planted::{Bug, planted};
use std::collections::{BTreeMap, VecDeque};

const DRAIN_BYTES_MAX: usize = 256 * 1024;

/// The waiting parcels of each link, with their numbers.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: BTreeMap<Link, VecDeque<(u64, Option<Parcel>)>>,
    /// Parcels that could not be decoded. They are skipped, because a copy would be malformed too.
    pub malformed_count: u64,
}

impl Inbox {
    /// Queues the next parcel of a link. Confirms a repeated parcel again, and ignores a parcel behind a gap.
    pub(super) fn arrive(&mut self, journal: &mut Journal, link: Link, (previous, number): (u64, u64), bytes: &Bytes) {
        let taken = journal.outbox().taken(link);
        let last = self.waiting.get(&link).and_then(VecDeque::back).map_or(taken, |(last, _)| *last);
        if previous <= last && (last < number || planted(Bug::ParcelTakenTwice)) {
            let parcel = Parcel::decode(link.stage, bytes);
            self.malformed_count += u64::from(parcel.is_none());
            self.waiting.entry(link).or_default().push_back((number, parcel));
        } else if number <= taken {
            journal.confirm_parcels(link);
        }
    }

    /// True if a parcel can be taken now.
    pub(super) fn is_ready(&self, journal: &Journal, peers: &Peers) -> bool {
        self.waiting.values().filter_map(VecDeque::front).any(|(_, parcel)| can_take(journal, peers, parcel.as_ref()))
    }

    /// Carries out the parcels that have room, and confirms them.
    pub(super) fn take(&mut self, now: Now, journal: &mut Journal, queues: &mut Queues, peers: &Peers) {
        for (link, waiting) in &mut self.waiting {
            let mut bytes = 0;
            while bytes < DRAIN_BYTES_MAX
                && let Some((number, parcel)) =
                    waiting.pop_front_if(|(_, next)| can_take(journal, peers, next.as_ref()))
            {
                bytes += NOTE_BYTES + parcel.as_ref().map_or(0, |parcel| parcel.batch_bytes().len());
                let mark = |journal: &mut Journal| journal.log_taken(*link, number);
                match parcel {
                    Some(parcel) => carry_out(now, journal, queues, parcel, mark),
                    None => mark(journal),
                }
            }
            if bytes > 0 {
                journal.confirm_parcels(*link);
            }
        }
        self.waiting.retain(|_, waiting| !waiting.is_empty());
    }
}

fn can_take(journal: &Journal, peers: &Peers, parcel: Option<&Parcel>) -> bool {
    let has_room = journal.has_room() && !journal.takes_no_publishes();
    match parcel {
        None | Some(Parcel::Subscribe { .. }) => journal.has_room_for_notes(),
        Some(Parcel::Append { partition, .. }) => has_room && !peers.may_be_placed_later(journal, *partition),
        Some(Parcel::Feed { .. }) => has_room && journal.has_stage_room(Stage::Append),
        Some(Parcel::Publish { partition, .. }) => {
            let can_feed = journal.has_stage_room(Stage::Append) && journal.has_stage_room(Stage::Feed);
            has_room && can_feed && !peers.may_be_placed_later(journal, *partition)
        }
    }
}

/// Logs a parcel's effect, and calls `mark` in the same frame.
fn carry_out(now: Now, journal: &mut Journal, queues: &mut Queues, parcel: Parcel, mark: impl FnOnce(&mut Journal)) {
    let (namespace, partition, origin, batch) = match parcel {
        Parcel::Subscribe { topic, is_on } => {
            // Repeating the first entry is harmless, so the two entries need no common frame.
            journal.log_feeds(topic, is_on);
            return mark(journal);
        }
        Parcel::Feed { namespace, topic, origin, batch } => {
            return queues.with(journal).feed_from_owner(now, (namespace, &topic), (origin, &batch), mark);
        }
        Parcel::Append { partition, origin, batch } => (None, partition, origin, batch),
        Parcel::Publish { namespace, partition, batch } => {
            (Some(namespace), partition, Origin::of_stored(batch.header()), batch)
        }
    };
    let log = journal.state().partitions.get(partition).filter(|log| log.queue.is_none());
    let Some(log) = log.filter(|log| namespace.is_none_or(|namespace| namespace == log.hosted.namespace)) else {
        return mark(journal);
    };
    let place = (log.next, log.leader_epoch(journal.epoch()));
    let feeds_queues = namespace.is_some();
    let publish = Publish { partition, leader_epoch: None, batch, has_keys: false, origin, feeds_queues };
    queues.with(journal).append_and_feed_with(now, &publish, place, NOTE_BYTES, mark);
}
