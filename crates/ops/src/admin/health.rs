// SPDX-License-Identifier: Apache-2.0
//! The one verdict on a cluster, which `polylog status`, `polylog doctor`, the console and other clusters show.
//!
//! Owns: the step from conditions to the verdict. Must not know: any threshold. The rules of alerts hold them all.
//! Invariant: a cluster is never well while a node has not answered.

use super::alerts::{Duties, ReadAlerts};
use super::peer_requests::{Answers, PeerRequest};
use super::{Admin, Result};
use crate::alerts::{AlertSeverity, AlertState, ClusterHealth, HealthWord, ObjectKind, State, present};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The alerts of a node's duties, and the rules that the node breaks now.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadHealth;

impl PeerRequest for ReadHealth {
    const NAME: &'static str = "health";
    type Answer = (Duties, Vec<State>);

    async fn answer(&self, admin: &Admin) -> Result<Self::Answer> {
        Ok((ReadAlerts.answer(admin).await?, present::of_node(&*admin.host, admin.node_id()).await?))
    }
}

impl Admin {
    /// Judges all nodes and shards, and the visible objects of one namespace or of all. This method asks no shard.
    pub async fn health(&self, namespace: Option<&str>) -> Result<ClusterHealth> {
        let Answers { given, missing_nodes } = self.ask_all(&ReadHealth).await?;
        let (duties, broken): (Vec<_>, Vec<_>) = given.into_iter().unzip();
        let firing = self.firing(duties.concat());
        let fired: BTreeSet<String> = firing.iter().map(State::id).collect();
        // A firing alert replaces the present reading of the same rule and object.
        let all = broken.into_iter().flatten().chain(present::of_cluster(&*self.host)).chain(firing);
        let mut all: BTreeMap<String, State> = all.map(|state| (state.id(), state)).collect();
        all.retain(|_, it| it.object.namespace.is_empty() || namespace.is_none_or(|name| name == it.object.namespace));
        let mut conditions = self.visible_alerts(all.values().cloned().collect())?;
        conditions.sort_by_key(|it| (Reverse(it.severity), it.namespace.clone(), it.rule.clone(), it.name.clone()));
        for condition in &mut conditions {
            all.remove(&condition.id);
            if !fired.contains(&condition.id) {
                condition.state = AlertState::Pending;
            }
        }
        let hidden = all.values().filter(|state| matches!(state.object.kind, ObjectKind::Node | ObjectKind::Shard));
        let state = match hidden.clone().map(|it| it.severity).chain(conditions.iter().map(|it| it.severity)).max() {
            Some(AlertSeverity::Critical) => HealthWord::Critical,
            None if missing_nodes.is_empty() => HealthWord::Well,
            Some(AlertSeverity::Warning) | None => HealthWord::Warning,
        };
        let cluster_name = self.host.outlet().cluster_name();
        Ok(ClusterHealth { cluster_name, state, conditions, hidden_count: hidden.count() as u64, missing_nodes })
    }
}
