// SPDX-License-Identifier: Apache-2.0
//! Takes a query's lookup of some keys to the worker that runs the materialized view.
//!
//! Owns: the right to ask, and the search for the node that the worker polls. Must not know: the index.
//! Invariant: a worker gets and answers only the lookups of its own jobs, because its name includes its user.

use super::{Name, home_shard, missing, state_word, workers};
use crate::admin::peer_requests::PeerRequest;
use crate::admin::{Admin, AdminError, Result, Right};
use kernel::auth::Action;
use serde::{Deserialize, Serialize};
use service_sql::message;
use sql_api::job::{Kind, State};
use sql_api::lookup::{KEY_BYTES_MAX, KEYS_MAX, Locations, Lookup, Poll, Polled, Request};

impl Admin {
    /// Finds the offsets of some keys. Without an index, the answer has only the reason.
    ///
    /// # Errors
    /// `NotFound` also for a view whose topic the caller may not read.
    pub async fn look_up_sql_keys(&self, namespace: &str, lookup: Lookup) -> Result<Locations> {
        let scope = self.enter_as_client(namespace)?;
        if !lookup.is_within_bounds() {
            return Err(AdminError::invalid(format!("a lookup has at most {KEYS_MAX} keys and {KEY_BYTES_MAX} bytes")));
        }
        let name = Name::statement(&lookup.view);
        let found = home_shard::objects(&scope, &message::Request::Get(name.clone())).await?.pop();
        let view = found.map(|shown| shown.object).filter(|view| {
            view.definition.kind == Kind::View
                && scope.ctx.allows_topic(&view.name, Action::Describe)
                && scope.ctx.allows_topic(&view.definition.topic, Action::Browse)
        });
        let view = view.ok_or_else(|| missing(&name))?;
        let Some(worker) = view.worker else {
            let state = state_word(view.state.unwrap_or(State::Waiting));
            return Ok(Locations::unknown(format!("the view's job has the state {state}")));
        };
        let namespace = namespace.to_owned();
        let request = Request { request_id: self.new_sql_id(), namespace, job_id: view.id, keys: lookup.keys };
        let ask = AskWorker { worker, request };
        let found = match ask.answer(self).await? {
            Some(found) => Some(found),
            None => self.ask_all(&ask).await?.given.into_iter().flatten().max_by_key(|found| found.locations.len()),
        };
        Ok(found.unwrap_or_else(|| Locations::unknown("the view's worker takes no lookups yet")))
    }

    /// Takes a worker's answers, and waits a short time for its next lookups.
    ///
    /// # Errors
    /// `Unavailable` if too many workers poll this node.
    pub async fn poll_sql_lookups(&self, poll: Poll) -> Result<Polled> {
        self.worker()?;
        workers::check_name(&poll.worker)?;
        let worker = self.worker_id(&poll.worker).await?.to_string();
        Ok(Polled { requests: self.host.lookups().poll(&worker, &self.user, poll.answers).await? })
    }
}

/// The asking node has checked the caller's right on the view.
#[derive(Serialize, Deserialize)]
pub(in crate::admin) struct AskWorker {
    worker: String,
    request: Request,
}

impl PeerRequest for AskWorker {
    const NAME: &'static str = "sql_lookup";
    type Answer = Option<Locations>;

    async fn answer(&self, admin: &Admin) -> Result<Option<Locations>> {
        admin.require(Right::Connect)?;
        Ok(admin.host.lookups().ask(&self.worker, self.request.clone()).await)
    }
}
