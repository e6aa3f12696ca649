// SPDX-License-Identifier: Apache-2.0
//! Counts the answers that each peer has received and not yet made room for.
//!
//! Owns: two counts for each link. Must not know: any memory budget.
//!
//! A shard sends records without a reservation only while its node has spare fetch memory (`kernel::api::demand`), but
//! those records may end up on a peer. The peer therefore returns the bytes with [`Message::Capacity`], and withholds
//! that message while its own memory is short. An owner with a full window has no spare memory.

use super::{Event, Message};
use kernel::api::demand::deliveries_memory_bytes;
use model::NodeId;
use std::collections::BTreeMap;

/// Room returns in chunks of at least this size, so most answers cause no message.
const CAPACITY_BYTES_MIN: u64 = 32 * 1024;

#[derive(Default)]
pub(super) struct Windows(BTreeMap<NodeId, Window>);

#[derive(Default)]
struct Window {
    sent_bytes: u64,
    pending_bytes: u64,
}

impl Windows {
    pub(super) fn track_sent(&mut self, peer: NodeId, message: &Message) {
        self.0.entry(peer).or_default().sent_bytes += memory_bytes(message);
    }

    pub(super) fn track_received(&mut self, peer: NodeId, message: &Message) {
        let window = self.0.entry(peer).or_default();
        window.pending_bytes += memory_bytes(message);
        if let Message::Capacity { bytes } = message {
            window.sent_bytes = window.sent_bytes.saturating_sub(*bytes);
        }
    }

    pub(super) fn link_down(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    pub(super) fn fullest_bytes(&self) -> u64 {
        self.0.values().map(|window| window.sent_bytes).max().unwrap_or(0)
    }

    pub(super) fn owes_capacity(&self) -> bool {
        self.0.values().any(|window| window.pending_bytes >= CAPACITY_BYTES_MIN)
    }

    pub(super) fn take_pending(&mut self) -> impl Iterator<Item = (NodeId, Message)> {
        let pending = self.0.iter_mut().filter(|(_, window)| window.pending_bytes >= CAPACITY_BYTES_MIN);
        pending.map(|(peer, window)| (*peer, Message::Capacity { bytes: std::mem::take(&mut window.pending_bytes) }))
    }
}

fn memory_bytes(message: &Message) -> u64 {
    match message {
        Message::Answer { event: Event::Reply(_, reply), .. } => reply.memory_bytes(),
        Message::Answer { event: Event::Records(deliveries), .. } => deliveries_memory_bytes(deliveries),
        Message::SharedRead(shared) => shared.memory_bytes(),
        _ => 0,
    }
}
