// SPDX-License-Identifier: Apache-2.0
//! The present use of the quotas on all nodes, and the reason for each present limit.
//!
//! Owns: the shapes, and the sum over the nodes. Must not know: how a node arrives at its limit.

use super::node_state::{LimitReason, Reading};
use super::peer_requests::PeerRequest;
use super::{Admin, Result, Right};
use kernel::auth::quotas::{Measure, Subject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A default quota shows this many holders for each measure: the throttled ones, and then the busiest.
const CONNECTIONS_MAX: usize = 20;

/// One holder's use of one limit. Every amount has the unit of the measure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaUse {
    /// The clients that share the amount, such as `user ann`. A default quota has many holders.
    #[serde(rename = "holder")]
    pub applies_to: String,
    /// The name of the measure.
    pub measure: String,
    /// The use on all nodes. A rate is a mean of the last seconds.
    pub used: f64,
    /// The amount of the quota.
    pub guarantee: f64,
    /// The guarantee times the quota's `burst`.
    pub ceiling: f64,
    /// The present limit for the whole cluster, between the guarantee and the ceiling.
    pub limit: f64,
    /// The reason for the limit, on the node with the largest use.
    pub reason: LimitReason,
    /// The time for which the quota has delayed clients without a rest; null if no client waits.
    pub throttled_for_ms: Option<u64>,
    /// The nodes on which the holder is active.
    pub nodes: Vec<NodeShare>,
}

/// One node's part of a quota.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeShare {
    /// The node's id.
    pub node: u32,
    /// The use on this node.
    pub used: f64,
    /// The part of the guarantee that this node may use, from 0 to 1. Shares overlap while the quota has room.
    pub share: f64,
    /// The guarantee times the share, times this node's present burst.
    pub limit: f64,
    /// The reason for this node's present burst.
    pub reason: LimitReason,
}

/// The uses of each subject, by [`key`].
type Uses = BTreeMap<String, Vec<QuotaUse>>;

#[derive(Serialize, Deserialize)]
pub(super) struct ReadUses;

impl PeerRequest for ReadUses {
    const NAME: &'static str = "quota_uses";
    type Answer = Uses;

    async fn answer(&self, admin: &Admin) -> Result<Uses> {
        admin.require(Right::Operate)?;
        let catalog = admin.host.catalog();
        let node = admin.node_id();
        let mut uses = Uses::new();
        for Reading { allowance, used, share, factor, reason, throttled_for_ms } in admin.host.quota_readings() {
            let burst = catalog.access.quotas.get(&allowance.subject, Measure::Burst);
            let burst = burst.filter(|_| allowance.measure.is_rate()).map_or(1.0, |burst| burst.get());
            let guarantee = allowance.amount.get();
            // JSON has no infinite number.
            let [ceiling, limit] = [burst, factor].map(|factor| (guarantee * factor).min(f64::MAX));
            uses.entry(key(&allowance.subject)).or_default().push(QuotaUse {
                applies_to: allowance.applies_to.to_string(),
                measure: allowance.measure.name().to_owned(),
                used,
                guarantee,
                ceiling,
                limit,
                reason,
                throttled_for_ms,
                nodes: vec![NodeShare { node, used, share, limit: limit * share, reason }],
            });
        }
        uses.values_mut().for_each(keep_largest);
        Ok(uses)
    }
}

pub(super) fn key(subject: &Subject) -> String {
    let parts: Vec<_> = subject.parts().iter().map(|(party, name)| (*party as u8, name.as_deref())).collect();
    serde_json::json!(parts).to_string()
}

/// Adds up the answers of the nodes.
pub(super) fn join(answers: Vec<Uses>) -> Uses {
    let mut joined = Uses::new();
    for (subject, added) in answers.into_iter().flatten() {
        let uses = joined.entry(subject).or_default();
        for new in added {
            match uses.iter_mut().find(|known| known.applies_to == new.applies_to && known.measure == new.measure) {
                Some(known) => known.add(new),
                None => uses.push(new),
            }
        }
    }
    joined.values_mut().for_each(keep_largest);
    joined
}

fn keep_largest(uses: &mut Vec<QuotaUse>) {
    let is_throttled = |it: &QuotaUse| it.throttled_for_ms.is_some();
    uses.sort_by(|one, other| is_throttled(other).cmp(&is_throttled(one)).then(other.used.total_cmp(&one.used)));
    let mut counts = BTreeMap::<String, usize>::new();
    uses.retain(|it| *counts.entry(it.measure.clone()).and_modify(|count| *count += 1).or_insert(1) <= CONNECTIONS_MAX);
}

impl QuotaUse {
    /// Each node has its own burst, so the cluster's limit weighs the nodes by their use.
    fn add(&mut self, other: QuotaUse) {
        if self.nodes.iter().all(|node| node.used < other.used) {
            self.reason = other.reason;
        }
        self.used += other.used;
        if self.used > 0.0 {
            self.limit += (other.limit - self.limit) * (other.used / self.used);
        }
        self.throttled_for_ms = self.throttled_for_ms.max(other.throttled_for_ms);
        self.nodes.extend(other.nodes);
        self.nodes.sort_by_key(|node| node.node);
    }
}
