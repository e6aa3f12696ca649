// SPDX-License-Identifier: Apache-2.0
//! Keeps a node's sessions attached while their shard moves.
//!
//! Owns: the streams between two owners. Must not know: the contents of the live state.
//! Invariant: a stream goes on only if it has got every event of its owner, and that owner has got its every command.

use super::{Gateway, ShardLane, only_reads};
use crate::forward::message::held_bytes;
use crate::forward::{Message, Ownership, Port};
use kernel::Command;
use model::planted::{Bug, planted};
use model::{NodeId, Now, ShardEpoch};

/// The former owner's last answers may come this much later than the next owner's announcement.
const HEIR_MS_MAX: u64 = 2_000;

#[derive(Clone, Copy)]
pub(super) struct Heir {
    node: NodeId,
    ownership: Ownership,
    until_us: u64,
}

impl Gateway {
    /// Handles [`Message::Moving`].
    pub(in crate::forward) fn pause(&mut self, now: Now, port: &mut Port, node: NodeId, ownership: Ownership) {
        if let Some(lane) = self.lane_for_news(now, port, ownership) {
            lane.is_paused = true;
        }
        port.send(node, Message::Paused(ownership));
    }

    /// Handles [`Message::Moved`].
    pub(in crate::forward) fn moved(&mut self, now: Now, port: &mut Port, ownership: Ownership) {
        let Some(lane) = self.lane_for_news(now, port, ownership) else { return };
        lane.keep_streams(now, port);
        if let Some(Heir { node, ownership, .. }) = lane.heir {
            lane.attach(now, port, node, ownership);
        }
    }

    /// Handles [`Message::Resumed`]. Returns false for an owner that has been replaced.
    pub(in crate::forward) fn resumed(
        &mut self,
        now: Now,
        port: &mut Port,
        node: NodeId,
        ownership: Ownership,
    ) -> bool {
        let lane = self.lanes.get_mut(ownership.shard.0 as usize);
        let Some(lane) = lane.filter(|lane| lane.latest_epoch() <= ownership.epoch) else { return false };
        let is_next = lane.epoch.0 + 1 == ownership.epoch.0;
        if is_next && lane.owner.is_some() {
            lane.heir = Some(Heir { node, ownership, until_us: now.mono_us_after_ms(HEIR_MS_MAX) });
            return true;
        }
        if !is_next || lane.kept_until_us.is_none() {
            lane.lose_owner(now, port);
        }
        lane.attach(now, port, node, ownership);
        true
    }

    /// Sessions must stop reading before the commands that wait for a move reach their bound.
    pub(super) fn is_move_crowded(&self, port: &Port) -> bool {
        port.stats.waiting_bytes > port.config.bytes_max / 2
            && self.lanes.iter().any(|lane| lane.is_paused || lane.kept_until_us.is_some())
    }

    /// Like `lane_of`. If an heir has news already, the wait for the former owner ends first.
    pub(super) fn lane_for_news(&mut self, now: Now, port: &mut Port, ownership: Ownership) -> Option<&mut ShardLane> {
        let lane = self.lanes.get_mut(ownership.shard.0 as usize)?;
        if lane.heir.is_some_and(|heir| heir.ownership == ownership) {
            lane.give_up(now, port);
        }
        self.lane_of(ownership)
    }
}

impl ShardLane {
    /// The owner for the messages between shards, which never wait for a former owner.
    pub(super) fn latest_owner(&self) -> Option<(NodeId, Ownership)> {
        self.heir.map(|heir| (heir.node, heir.ownership)).or(self.owner.map(|owner| (owner, self.ownership())))
    }

    pub(super) fn latest_epoch(&self) -> ShardEpoch {
        self.heir.map_or(self.epoch, |heir| heir.ownership.epoch)
    }

    pub(super) fn move_deadline_us(&self, wait_cut_us: u64) -> Option<u64> {
        let kept_until_us = self.kept_until_us.map(|until_us| until_us.saturating_sub(wait_cut_us));
        self.heir.map(|heir| heir.until_us).or(kept_until_us)
    }

    pub(super) fn link_down(&mut self, now: Now, port: &mut Port, peer: NodeId) {
        if self.heir.take_if(|heir| heir.node == peer).is_some() || self.owner == Some(peer) {
            self.give_up(now, port);
        }
    }

    /// Tells the sessions of their loss, and goes on with the heir, if any.
    pub(super) fn give_up(&mut self, now: Now, port: &mut Port) {
        let heir = self.heir;
        self.lose_owner(now, port);
        if let Some(Heir { node, ownership, .. }) = heir {
            self.attach(now, port, node, ownership);
        }
    }

    /// Routes to a new owner, and sends the waiting commands.
    pub(super) fn begin(&mut self, now: Now, port: &mut Port, node: NodeId, ownership: Ownership) {
        (self.epoch, self.kept_until_us, self.heir) = (ownership.epoch, None, None);
        self.number_before = self.number_last;
        self.set_owner(port, Some(node));
        for (until_us, connection) in std::mem::take(&mut self.deadlines) {
            let Some(stream) = self.streams.get_mut(&connection) else { continue };
            stream.until_us = None;
            // Only a read can come to wait again. Its reply resets the time, which would otherwise stay for hours.
            let has_read = stream.waiting.iter().any(|next| only_reads(&next.command));
            let waited_us = now.mono_us_after_ms(port.config.wait_ms_max).saturating_sub(until_us);
            stream.waited_us = if has_read { waited_us } else { 0 };
            for submitted in std::mem::take(&mut stream.waiting) {
                port.stats.waiting_bytes -= held_bytes(&submitted.command);
                if !(submitted.is_last && planted(Bug::MovedConnectionNeverGone)) {
                    self.send(port, node, submitted);
                }
            }
        }
    }

    fn attach(&mut self, now: Now, port: &mut Port, node: NodeId, ownership: Ownership) {
        let known = self.streams.iter().filter(|(_, stream)| stream.first_number.is_some());
        port.send(node, Message::Attach { ownership, connections: known.map(|(connection, _)| *connection).collect() });
        self.begin(now, port, node, ownership);
    }

    /// The unanswered requests keep their numbers, under which the next owner answers.
    fn keep_streams(&mut self, now: Now, port: &mut Port) {
        for connection in self.connections() {
            let is_whole = |stream: &&mut super::Stream| stream.unanswered_number.is_none() && !stream.has_gap;
            let Some(stream) = self.streams.get_mut(&connection).filter(is_whole) else {
                self.fail(port, connection);
                continue;
            };
            let sent = std::mem::take(&mut stream.sent).into_iter();
            let (repeated, carried) = sent.partition(|(_, sent)| is_repeated(&sent.command));
            stream.sent = carried;
            for (_, submitted) in repeated.into_iter().rev() {
                port.stats.waiting_bytes += held_bytes(&submitted.command);
                self.waiting_line(now, port, connection).push_front(submitted);
            }
        }
        self.set_owner(port, None);
        (self.is_sealed, self.is_paused, self.lost_us) = (false, false, now.mono_us);
        self.kept_until_us = Some(now.mono_us_after_ms(port.config.wait_ms_max));
    }

    /// Counts the unanswered records again, because records at a local owner do not count.
    fn set_owner(&mut self, port: &mut Port, owner: Option<NodeId>) {
        self.owner = owner;
        let sent = self.streams.values().flat_map(|stream| &stream.sent);
        let bytes: usize = sent.map(|(_, submitted)| self.flight_bytes(port, &submitted.command)).sum();
        port.stats.in_flight_bytes = port.stats.in_flight_bytes - self.in_flight_bytes + bytes;
        self.in_flight_bytes = bytes;
    }
}

/// True for a command that the live state does not carry, and that does no harm twice.
fn is_repeated(command: &Command) -> bool {
    only_reads(command) || matches!(command, Command::Reserved { .. })
}
