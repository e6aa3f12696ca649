// SPDX-License-Identifier: Apache-2.0
//! The health of a cluster as people and programs read it. `admin/health.rs` gives the verdict.

use super::alert::Alert;
use super::rules::AlertSeverity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health of the cluster, and of the objects that the user may see.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterHealth {
    /// The cluster's name, or else its id.
    pub cluster_name: String,
    /// The verdict. It covers nodes and shards even if the user may not see their conditions.
    pub state: HealthWord,
    /// The firing alerts, and the rules that a node or a shard breaks at this moment. The most severe comes first.
    pub conditions: Vec<Alert>,
    /// The conditions of nodes and shards that the user may not see.
    pub hidden_count: u64,
    /// The nodes that gave no answer.
    pub missing_nodes: Vec<u32>,
}

/// The verdict on a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthWord {
    /// No rule is broken.
    Well,
    /// Somebody should look soon.
    Warning,
    /// Clients suffer, or data is in danger.
    Critical,
    /// The cluster gave no verdict.
    #[default]
    Unknown,
}

impl ClusterHealth {
    /// One English line for each reason why the cluster is not well.
    pub fn reasons(&self) -> Vec<(AlertSeverity, String)> {
        let mut lines: Vec<_> =
            self.conditions.iter().map(|it| (it.severity, format!("{}: {}", it.rule, it.summary))).collect();
        if self.hidden_count > 0 {
            let is_critical = self.state == HealthWord::Critical;
            let severity = if is_critical { AlertSeverity::Critical } else { AlertSeverity::Warning };
            lines.push((severity, "nodes or shards have conditions that your user may not see".to_owned()));
        }
        lines.extend(self.missing_nodes.iter().map(|id| (AlertSeverity::Warning, format!("node {id} did not answer"))));
        lines
    }
}
