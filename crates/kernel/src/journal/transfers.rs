// SPDX-License-Identifier: Apache-2.0
//! Sends transfers to other shards until those shards confirm them.
//!
//! Owns: when a transfer is sent, resent and dropped, and the bound of each link.
//! Must not know: why a transfer is sent. `outbox.rs` has the protocol.
//!
//! A shard resends a whole backlog when either end of the link has restarted. A silent link gets its first transfer
//! again every `PROBE_MS`, and the rest after the next confirmation.
//!
//! Bound: the links of one stage share an eighth of the tail limit; the last command may exceed that share. Publishes
//! wait while a link is full. Once a full link stalls, only the publishes that need the link are refused.

use crate::effect::{Effect, ShardMessage};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::outbox::{Backlog, HeldReply, Key, Link, OUTBOX, Outbox, Stage, Transfer};
use crate::reply::{Reply, log_failed};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{HolderId, Lsn, Now, ShardId, Ticket, TopicId};
use std::any::Any;

const PROBE_MS: u64 = 5_000;

impl Journal {
    pub(crate) fn outbox(&self) -> &Outbox {
        self.state.machine(OUTBOX).expect("every journal opens with an outbox")
    }

    fn outbox_mut(&mut self) -> &mut Outbox {
        let outbox = self.coordinator(OUTBOX).and_then(|machine| (machine as &mut dyn Any).downcast_mut());
        outbox.expect("every journal opens with an outbox")
    }

    /// The last frame that changed the outbox.
    fn outbox_lsn(&self) -> Lsn {
        self.state.coordinators.get(&OUTBOX).map_or(Lsn(0), |hosted| hosted.last_lsn)
    }

    fn log_outbox(&mut self, key: Key, value: Option<Bytes>) -> Lsn {
        self.log(Entry::Note { which: OUTBOX, note: key.note(value) })
    }

    /// The other shards.
    pub(crate) fn other_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let own = self.config.shard;
        (0..self.config.shard_count).map(ShardId).filter(move |shard| *shard != own)
    }

    /// True if `matches` accepts a link that has reached its bound.
    fn any_full_link(&self, matches: impl Fn(Link, &Backlog) -> bool) -> bool {
        let peer_count = u64::from(self.config.shard_count).saturating_sub(1);
        let is_full = |backlog: &Backlog| backlog.bytes * peer_count >= self.config.tail_bytes_max / 8;
        peer_count > 0 && self.outbox().backlogs.iter().any(|(link, found)| is_full(found) && matches(*link, found))
    }

    pub(crate) fn has_outbox_room(&self, link: Link) -> bool {
        !self.any_full_link(|full, _| full == link)
    }

    /// True if every link of this stage has room.
    pub(crate) fn has_stage_room(&self, stage: Stage) -> bool {
        !self.any_full_link(|full, _| full.stage == stage)
    }

    /// True if a link of records is full but still moves, so that waiting helps.
    pub(crate) fn is_outbox_congested(&self) -> bool {
        self.any_full_link(|link, backlog| !backlog.is_stalled && link.stage != Stage::Transaction)
    }

    /// Logs a transfer, which leaves once its frame is durable. The caller has checked [`Journal::has_outbox_room`].
    pub(crate) fn send_transfer(&mut self, sibling: ShardId, transfer: &Transfer) -> Lsn {
        let (stage, bytes) = (transfer.stage(), transfer.encode());
        let link = Link { sibling, stage };
        let outbox = self.outbox_mut();
        outbox.number_last += 1;
        let number = outbox.number_last;
        let last = outbox.backlogs.get(&link).and_then(|backlog| backlog.transfers.last_key_value());
        let previous = last.map_or(0, |(previous, _)| *previous);
        let lsn = self.log_outbox(Key::Transfer(link, number), Some(bytes.clone()));
        let after = if planted(Bug::TransferSentEarly) { Lsn(0) } else { lsn };
        let message = ShardMessage::Transfer { stage, previous, number, bytes };
        self.emit_after(after, Effect::Send { shard: sibling, message });
        lsn
    }

    /// The number of the latest transfer on any link.
    pub(crate) fn last_transfer(&self) -> u64 {
        self.outbox().number_last
    }

    /// True if the sibling has confirmed every transfer of the link up to this number.
    pub(crate) fn is_confirmed(&self, link: Link, number: u64) -> bool {
        let backlog = self.outbox().backlogs.get(&link);
        let first = backlog.and_then(|backlog| backlog.transfers.range(backlog.confirmed + 1..).next());
        first.is_none_or(|(first, _)| *first > number)
    }

    /// Resends every transfer for a sibling.
    pub(crate) fn resend_transfers(&mut self, sibling: ShardId) {
        Stage::ALL.into_iter().for_each(|stage| self.resend(Link { sibling, stage }, usize::MAX));
    }

    fn resend(&mut self, link: Link, count_max: usize) {
        let Some(backlog) = self.outbox().backlogs.get(&link) else { return };
        let transfers = backlog.transfers.range(backlog.confirmed + 1..).take(count_max);
        let transfers: Vec<(u64, Bytes)> = transfers.map(|(number, bytes)| (*number, bytes.clone())).collect();
        let mut previous = 0;
        for (number, bytes) in transfers {
            let message = ShardMessage::Transfer { stage: link.stage, previous, number, bytes };
            self.emit_after(self.outbox_lsn(), Effect::Send { shard: link.sibling, message });
            previous = number;
        }
    }

    /// Handles a sibling's confirmation of all transfers up to `number`.
    pub(crate) fn transfers_confirmed(&mut self, link: Link, number: u64) {
        let Some(backlog) = self.outbox_mut().backlogs.get_mut(&link) else { return };
        if number > backlog.confirmed {
            (backlog.confirmed, backlog.probe_us) = (number, None);
            if std::mem::take(&mut backlog.is_stalled) {
                self.resend(link, usize::MAX);
            }
        }
    }

    /// Runs in every drain: drops confirmed transfers, probes silent links, and releases held replies.
    pub(crate) fn tend_outbox(&mut self, now: Now) {
        if self.config.shard_count == 1 {
            return;
        }
        for link in self.outbox().backlogs.keys().copied().collect::<Vec<_>>() {
            self.drop_confirmed(link);
            let Some(backlog) = self.outbox_mut().backlogs.get_mut(&link) else { continue };
            let next_us = now.mono_us_after_ms(PROBE_MS);
            if *backlog.probe_us.get_or_insert(next_us) <= now.mono_us {
                (backlog.probe_us, backlog.is_stalled) = (Some(next_us), true);
                self.resend(link, 1);
            }
        }
        self.release_held();
    }

    fn drop_confirmed(&mut self, link: Link) {
        while self.has_room_for_notes()
            && let Some(backlog) = self.outbox().backlogs.get(&link)
            && let Some((number, _)) = backlog.transfers.range(..=backlog.confirmed).next()
        {
            self.log_outbox(Key::Transfer(link, *number), None);
        }
    }

    // The receiver's side.

    /// Logs that the open frame holds the effect of a transfer.
    pub(crate) fn log_taken(&mut self, link: Link, number: u64) {
        self.log_outbox(Key::Taken(link), Some(Bytes::copy_from_slice(&number.to_le_bytes())));
    }

    /// Confirms the transfers taken from a link, once their effects are durable.
    pub(crate) fn confirm_transfers(&mut self, link: Link) {
        let message = ShardMessage::Confirm { stage: link.stage, number: self.outbox().taken(link) };
        let after = if planted(Bug::TransferConfirmedEarly) { Lsn(0) } else { self.outbox_lsn() };
        self.emit_after(after, Effect::Send { shard: link.sibling, message });
    }

    // Subscriptions.

    pub(crate) fn log_feeds(&mut self, topic: TopicId, is_on: bool) {
        self.log_outbox(Key::Feeds(topic), is_on.then_some(Bytes::from_static(&[1])));
    }

    /// Starts or stops a topic's feed on every sibling, because any sibling may get a partition of the topic later.
    pub(crate) fn subscribe(&mut self, topic: TopicId, is_on: bool) {
        if self.outbox().feeds(topic) != is_on {
            self.begin_group(0);
            self.log_feeds(topic, is_on);
            for sibling in self.other_shards() {
                self.send_transfer(sibling, &Transfer::Subscribe { topic, is_on });
            }
            self.end_group();
        }
    }

    /// Sends a reply once frame `after` is durable and the other shards have confirmed all subscriptions so far.
    pub(crate) fn reply_when_subscribed(&mut self, after: Lsn, reply: (HolderId, Ticket, Reply)) {
        let outbox = self.outbox_mut();
        let number = if planted(Bug::BoundBeforeOwnersKnow) { 0 } else { outbox.number_last };
        outbox.held.push_back(HeldReply { number, after, reply });
        self.release_held();
    }

    /// Releases the held replies whose wait is over. After a failure of the log, every held reply fails.
    pub(crate) fn release_held(&mut self) {
        let links = self.outbox().backlogs.iter().filter(|(link, _)| link.stage == Stage::Subscribe && !self.failed);
        let firsts = links.filter_map(|(_, backlog)| backlog.transfers.range(backlog.confirmed + 1..).next());
        let unconfirmed = firsts.map(|(number, _)| *number).min().unwrap_or(u64::MAX);
        while let Some(held) = self.outbox_mut().held.pop_front_if(|held| held.number < unconfirmed) {
            let (holder, ticket, reply) = held.reply;
            let reply = if self.failed { log_failed(&reply) } else { reply };
            self.reply_after(held.after, holder, ticket, reply);
        }
    }
}
