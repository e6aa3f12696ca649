// SPDX-License-Identifier: Apache-2.0
//! Each node judges its own clients for the advisor, so that only findings travel between nodes.
//!
//! Owns: who may learn of a client's habits. Must not know: the thresholds.

use super::peer_requests::PeerRequest;
use super::{Admin, Result, Right, connections};
use crate::advisor::Report;
use crate::advisor::clients::{self, Departed};
use crate::metrics::departures::Departure;
use contract::view::ClientStats;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node holds the views of this many connections at a time.
const VIEWS_AT_ONCE: usize = 4_096;

/// A node's findings about its open connections, and its counts of ended connections, in one namespace or in all.
#[derive(Serialize, Deserialize)]
pub(super) struct JudgeClients(pub Option<String>);

impl PeerRequest for JudgeClients {
    const NAME: &'static str = "judge_clients";
    type Answer = (Report, Vec<(Departed, u64)>);

    async fn answer(&self, admin: &Admin) -> Result<Self::Answer> {
        let scopes = admin.enter_each(self.0.as_deref())?;
        let names: BTreeMap<_, _> = scopes.iter().map(|scope| (scope.ctx.namespace, &scope.name)).collect();
        let sees_all = admin.has(Right::Monitor);
        let node = admin.node_id();
        let now_ms = admin.host.now().wall_ms;
        let may_see = |user: &Option<Arc<str>>| sees_all || user.as_ref() == Some(&admin.user);
        let mut labels = admin.host.connections();
        let mut rows = Vec::new();
        labels.retain(|label| may_see(&label.user) && names.contains_key(&label.namespace));
        for chunk in labels.chunks(VIEWS_AT_ONCE) {
            let views = admin.host.views(chunk.iter().map(|label| label.connection).collect()).await;
            // Most connections have no habit that could matter, and get no row.
            let suspects = views.into_iter().filter(|view| view.client.client_stats != ClientStats::default());
            rows.extend(suspects.filter_map(|view| Some(connections::row(node, names.get(&view.namespace)?, view))));
        }
        let mut report = Report::default();
        report.add(clients::client_stats(&rows, now_ms));
        let ended = admin.host.departures().recent(now_ms).into_iter().filter(|(it, _)| may_see(&it.user));
        let departed = ended.filter_map(|(Departure { namespace, user, protocol, mode }, count)| {
            let namespace = names.get(&namespace)?.to_string();
            let user = user.as_deref().map(str::to_owned);
            Some((Departed { namespace, protocol: protocol.to_owned(), user, mode }, count))
        });
        Ok((report, departed.collect()))
    }
}
