// SPDX-License-Identifier: Apache-2.0
//! Passes a shard's connections from one owner to the next in a planned move.
//!
//! Owns: the pause before the seal, and the wait for each node's `Attach`. Must not know: the live state.
//! Invariant: each inherited connection is attached by its node, or gets `Gone`.
//! Bound: an awaited node's events are limited by its consumers' credit and its open commands, for `ATTACH_MS_MAX`.

use super::{Guest, Hosted, Hosting, Phase};
use crate::forward::{Event, Message, Ownership, Port};
use kernel::Ctx;
use kernel::api::live_state::ConnectionNodes;
use kernel::auth::{Caller, Principal};
use model::planted::{Bug, planted};
use model::{ConnectionId, NamespaceId, NodeId, Now, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A node's inherited connections end after this time. The time exceeds the node's own wait for the former owner.
const ATTACH_MS_MAX: u64 = 5_000;

#[derive(Default)]
pub(super) struct Awaited {
    until_us: Option<u64>,
    pub events: Vec<(ConnectionId, Event)>,
}

impl Hosting {
    pub(in crate::forward) fn begin_move(&mut self, port: &mut Port, shard: ShardId) -> bool {
        let hosted = self.shards.get_mut(&shard).filter(|hosted| hosted.phase == Phase::Serving);
        let Some(hosted) = hosted.filter(|_| !port.peers.is_empty()) else { return false };
        hosted.unpaused = port.peers.iter().copied().chain([port.config.node]).collect();
        for node in hosted.unpaused.iter().filter(|node| !hosted.awaited.contains_key(node)) {
            port.send(*node, Message::Moving(hosted.ownership));
        }
        true
    }

    pub(in crate::forward) fn paused(&mut self, node: NodeId, ownership: Ownership) {
        if let Some(hosted) = self.shards.get_mut(&ownership.shard).filter(|hosted| hosted.ownership == ownership) {
            hosted.unpaused.remove(&node);
        }
    }

    pub(in crate::forward) fn is_paused(&self, shard: ShardId) -> bool {
        let mut waiting = self.inboxes.values().flat_map(|inbox| &inbox.requests);
        let is_paused = self.shards.get(&shard).is_none_or(|hosted| hosted.unpaused.is_empty());
        (is_paused && !waiting.any(|(_, request)| request.ownership.shard == shard)) || planted(Bug::MoveSealsAtOnce)
    }

    pub(in crate::forward) fn connections(&self, shard: ShardId) -> ConnectionNodes {
        let guests = self.shards.get(&shard).into_iter().flat_map(|hosted| &hosted.guests);
        guests.map(|(connection, guest)| (*connection, guest.node)).collect()
    }

    pub(in crate::forward) fn inherit(&mut self, shard: ShardId, connections: ConnectionNodes) {
        let Some(hosted) = self.shards.get_mut(&shard) else { return };
        for (connection, node) in connections {
            // Unchecked: only `Gone` uses this context, because no request has the default access version.
            let ctx = Arc::new(Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection });
            let caller = Caller::of(&ctx.principal);
            hosted.guests.insert(connection, Guest { node, ctx, caller, access: Default::default() });
            hosted.awaited.entry(node).or_default();
        }
    }

    pub(in crate::forward) fn attach(
        &mut self,
        port: &mut Port,
        node: NodeId,
        ownership: Ownership,
        connections: &[ConnectionId],
    ) {
        let Some(hosted) = self.shards.get_mut(&ownership.shard).filter(|hosted| hosted.ownership == ownership) else {
            return;
        };
        let Some(Awaited { events, .. }) = hosted.awaited.remove(&node) else { return };
        let attached: BTreeSet<ConnectionId> = connections.iter().copied().collect();
        let absent =
            hosted.guests.iter().filter(|(connection, guest)| guest.node == node && !attached.contains(connection));
        let absent: Vec<ConnectionId> = absent.map(|(connection, _)| *connection).collect();
        absent.into_iter().for_each(|connection| hosted.dismiss(port, connection));
        for (connection, event) in events.into_iter().filter(|(connection, _)| attached.contains(connection)) {
            port.send(node, Message::Answer { ownership, connection, event });
        }
        if hosted.unpaused.contains(&node) {
            port.send(node, Message::Moving(ownership));
        }
    }

    pub(in crate::forward) fn greeting(&self, shard: ShardId, node: NodeId) -> Option<Message> {
        self.shards.get(&shard).filter(|hosted| hosted.phase == Phase::Serving).map(|hosted| hosted.greeting(node))
    }

    /// A node that has not attached its connections in time.
    pub(in crate::forward) fn unattached_node(&self, now: Now) -> Option<NodeId> {
        self.attach_deadlines().find(|(_, until_us)| *until_us <= now.mono_us).map(|(node, _)| node)
    }

    pub(super) fn attach_deadlines(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let awaited = self.shards.values().flat_map(|hosted| &hosted.awaited);
        awaited.filter_map(|(node, awaited)| Some((*node, awaited.until_us?)))
    }
}

impl Hosted {
    pub(super) fn begin_awaiting(&mut self, now: Now) {
        self.awaited.values_mut().for_each(|awaited| awaited.until_us = Some(now.mono_us_after_ms(ATTACH_MS_MAX)));
    }

    pub(super) fn greeting(&self, node: NodeId) -> Message {
        if self.awaited.contains_key(&node) {
            Message::Resumed(self.ownership)
        } else {
            Message::Serving(self.ownership)
        }
    }
}
