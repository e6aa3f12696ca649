// SPDX-License-Identifier: Apache-2.0
//! Keeps a session informed about the definitions of its shard.
//!
//! Owns: the one [`Follow`] request that waits at the coordinator. Must not know: what a session does with an update.
//!
//! The first updates bring all active definitions. Later updates bring each change, once that change is durable.
//! A refused request has had no effect, so the watch repeats it. A lost shard ends the whole session.

use crate::definitions::Kind;
use crate::requests::{Follow, Request, Update};
use contract::Submission;
use kernel::auth::Principal;
use kernel::{Catalog, Ctx, Reply};
use model::{ConnectionId, NamespaceId, Now, RequestId, ShardId};
use std::sync::Arc;

const RETRY_US: u64 = 100_000;

/// A session calls `observe` in each of its `handle_*`, and passes the replies with [`Watch::REQUEST_ID`] on.
pub struct Watch {
    kind: Kind,
    shard: ShardId,
    connection: ConnectionId,
    is_first: bool,
    state: State,
}

enum State {
    /// The request leaves as soon as the shard is the home shard of some namespace.
    Due,
    Ready(NamespaceId),
    Asked,
    Delayed {
        until_us: u64,
    },
}

/// The broker's own identity, for the requests of its sessions to the coordinator.
pub fn system_ctx(namespace: NamespaceId, connection: ConnectionId) -> Arc<Ctx> {
    // Unchecked: the coordinator checks the rights of each definition's owner.
    Arc::new(Ctx { principal: Principal::System, namespace, connection })
}

impl Watch {
    /// Below the request ids of `contract::tasks`, and far above those of `contract::RequestIds`.
    pub const REQUEST_ID: RequestId = RequestId(contract::tasks::REQUEST_ID_MIN - 1);

    pub fn new(kind: Kind, shard: ShardId, connection: ConnectionId) -> Watch {
        Watch { kind, shard, connection, is_first: true, state: State::Due }
    }

    /// Prepares the next request, if one is due.
    pub fn observe(&mut self, now: Now, catalog: &Catalog) {
        if matches!(self.state, State::Delayed { until_us } if until_us <= now.mono_us) {
            self.state = State::Due;
        }
        if matches!(self.state, State::Due) {
            // A shard takes a request to a coordinator only in the name of one of its namespaces.
            let named = catalog.access.namespaces().map(|(_, namespace)| namespace.id);
            let mut namespaces = std::iter::once(NamespaceId::DEFAULT).chain(named);
            self.state = namespaces.find(|id| catalog.home_shard(*id) == self.shard).map_or(State::Due, State::Ready);
        }
    }

    pub fn handle_reply(&mut self, now: Now, catalog: &Catalog, reply: Reply) -> Vec<Update> {
        let updates = Follow::answer(reply);
        self.is_first &= updates.is_err();
        self.state = if updates.is_ok() { State::Due } else { State::Delayed { until_us: now.mono_us + RETRY_US } };
        self.observe(now, catalog);
        updates.unwrap_or_default()
    }

    pub fn poll_command(&mut self) -> Option<Submission> {
        let State::Ready(namespace) = self.state else { return None };
        self.state = State::Asked;
        let command = Follow { kind: self.kind, is_first: self.is_first }.command();
        Some(Submission {
            shard: self.shard,
            ctx: system_ctx(namespace, self.connection),
            request_id: Watch::REQUEST_ID,
            command,
        })
    }

    /// The next deadline for `observe`, in monotonic microseconds.
    pub fn poll_timeout(&self) -> Option<u64> {
        match self.state {
            State::Delayed { until_us } => Some(until_us),
            State::Due | State::Ready(_) | State::Asked => None,
        }
    }
}
