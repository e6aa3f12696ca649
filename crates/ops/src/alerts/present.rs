// SPDX-License-Identifier: Apache-2.0
//! Applies the rules to nodes and shards at this very moment, for the health. A rule's duration spares the channels a
//! short fault, but a person who asks must not hear "well" during that time.
//!
//! Must not know: who asks. Nothing here asks a shard, so the health has an answer during an outage too.

use super::machine::{Assignment, Machine, State};
use super::rules::{AlertRule, AlertSeries, AlertSeverity};
use super::sources::{self, Observer};
use super::store;
use super::trends::{DiskTrend, TakeOvers};
use crate::admin::Result;
use crate::admin::cluster::{Cluster, ShardWord};
use crate::admin::host::Host;

/// The rules that this node, which has the number `id`, breaks now.
pub(crate) async fn of_node(host: &dyn Host, id: u32) -> Result<Vec<State>> {
    let details = host.outlet().details().await?;
    Ok(evaluate(host, Assignment::Node(id), |cluster, observe| {
        sources::read_node(id, &details, cluster, host.now().wall_ms, &mut DiskTrend::default(), observe);
        sources::read_own_replica(id, &host.peers(), observe);
    }))
}

/// The rules that the cluster's nodes and shards break now, as this node sees them.
pub(crate) fn of_cluster(host: &dyn Host) -> Vec<State> {
    evaluate(host, Assignment::Cluster, |cluster, observe| {
        sources::read_cluster(cluster, &TakeOvers::default(), observe);
        sources::read_peers(&host.peers(), observe);
    })
}

fn evaluate(host: &dyn Host, assignment: Assignment, read: impl FnOnce(&Cluster, Observer<'_>)) -> Vec<State> {
    let rules = store::rules(&host.catalog().access.documents).into_values();
    broken_rules(rules, &host.cluster(), host.now().wall_ms, assignment, read)
}

pub(super) fn broken_rules(
    rules: impl Iterator<Item = AlertRule>,
    cluster: &Cluster,
    now_ms: u64,
    assignment: Assignment,
    read: impl FnOnce(&Cluster, Observer<'_>),
) -> Vec<State> {
    // An operator who leaves notifications to Alertmanager turns the rules off. A full disk is still not well.
    let is_vital = |rule: &AlertRule| rule.built_in && rule.severity == AlertSeverity::Critical;
    let rules = rules.map(|rule| AlertRule { duration_ms: 0, enabled: rule.enabled || is_vital(&rule), ..rule });
    let mut machine = Machine::new(assignment, []);
    machine.begin(now_ms, rules.collect());
    read(cluster, &mut |series, object, value| machine.observe(series, object, value));
    let mut states: Vec<State> = machine.states().cloned().collect();
    for state in &mut states {
        let shard = match state.series {
            AlertSeries::ShardUnserved => state.object.name.parse().ok().and_then(|id: usize| cluster.shards.get(id)),
            AlertSeries::ShardZeroUnreachable => cluster.shards.first(),
            _ => None,
        };
        // A move is routine until the rule fires.
        if shard.is_some_and(|shard| matches!(shard.state, ShardWord::Opening | ShardWord::Releasing)) {
            state.severity = AlertSeverity::Warning;
            state.object = state.object.with_detail("the shard is moving");
        }
    }
    states
}
