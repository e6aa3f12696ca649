// SPDX-License-Identifier: Apache-2.0
//! The sessions that wait for changed definitions.
//!
//! Owns: the definitions that each session has not seen yet. Must not know: why a definition changed.
//! Bound: only the broker's own sessions follow, and each session lists a name once.

use super::queries::PAGE_BYTES;
use super::store::{Body, Entry, Id, Store};
use super::{Call, encode};
use crate::definitions::Kind;
use crate::requests::{Active, ActiveTrigger, ActiveWebhook, Follow, Update};
use kernel::api::coordinator::Decision;
use model::{ConnectionId, RequestId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Followers(BTreeMap<(ConnectionId, Kind), Follower>);

struct Follower {
    changed: BTreeSet<Id>,
    waiting: Option<RequestId>,
}

impl Followers {
    /// The answer leaves with the next timeout at which something has changed.
    pub fn follow(&mut self, store: &Store, call: &Call, request: &Follow) -> Decision {
        let key = (call.ctx.connection, request.kind);
        let changed = match self.0.remove(&key) {
            Some(follower) if !request.is_first => follower.changed,
            _ => store.entries.keys().filter(|id| id.kind == request.kind).cloned().collect(),
        };
        self.0.insert(key, Follower { changed, waiting: Some(call.request_id) });
        Decision::default()
    }

    pub fn tell(&mut self, id: &Id) {
        for (_, follower) in self.0.iter_mut().filter(|((_, kind), _)| *kind == id.kind) {
            follower.changed.insert(id.clone());
        }
    }

    pub fn has(&self, connection: ConnectionId, kind: Kind) -> bool {
        self.0.contains_key(&(connection, kind))
    }

    pub fn forget(&mut self, connection: ConnectionId) {
        self.0.retain(|(other, _), _| *other != connection);
    }

    pub fn is_due(&self) -> bool {
        self.0.values().any(|follower| follower.waiting.is_some() && !follower.changed.is_empty())
    }

    pub fn answer(&mut self, store: &Store) -> Decision {
        let mut decision = Decision::default();
        for ((connection, _), follower) in self.0.iter_mut().filter(|(_, follower)| !follower.changed.is_empty()) {
            let Some(request_id) = follower.waiting.take() else { continue };
            let mut updates = Vec::new();
            let mut bytes = 0;
            while bytes < PAGE_BYTES
                && let Some(id) = follower.changed.pop_first()
            {
                let working = store.entries.get(&id).filter(|entry| entry.working_ctx().is_some());
                let active = working.and_then(|entry| active(store, entry));
                let update = Update { namespace: id.namespace, name: id.name, active };
                bytes += borsh::object_length(&update).unwrap_or(PAGE_BYTES);
                updates.push(update);
            }
            decision.replies.push((*connection, request_id, encode::<Follow>(updates)));
        }
        decision
    }
}

fn active(store: &Store, entry: &Entry) -> Option<Active> {
    let owner = entry.definition.owner.clone();
    let revision = entry.definition.revision;
    Some(match &entry.definition.body {
        Body::Trigger(trigger, run) => {
            let topic = TopicId(run.topic);
            let cursors = store.cursors(run);
            Active::Trigger(ActiveTrigger { trigger: trigger.clone(), owner, revision, topic, cursors })
        }
        Body::Webhook(webhook, secrets) => {
            Active::Webhook(ActiveWebhook { webhook: webhook.clone(), secrets: secrets.clone(), owner, revision })
        }
        _ => return None,
    })
}
