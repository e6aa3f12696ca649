// SPDX-License-Identifier: Apache-2.0
//! The log stores as each node sees them, and the verdict that joins the nodes' views.
//!
//! Owns: the shapes, and the meaning of each state. Must not know: how a node checks a store.
//!
//! Source: `docs/user/log-stores.md`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The log stores of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LogStores {
    /// The verdict.
    pub state: LogStoresWord,
    /// Everything that keeps the verdict from `well`, each with its remedy, in English.
    pub findings: Vec<String>,
    /// Every store that a node's `bucket.log_url` names.
    pub stores: Vec<LogStore>,
    /// The nodes that gave no answer.
    pub missing_nodes: Vec<u32>,
}

/// The verdict on the log stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogStoresWord {
    /// No node has a log store.
    #[default]
    Unused,
    /// Every shard writes to all stores, and every node reaches all stores.
    Well,
    /// The nodes' settings differ, or a shard does not use its node's stores yet.
    Changing,
    /// One of three stores fails. Acknowledgements go on, but the next failure slows them.
    Degraded,
    /// A node reaches too few stores, so the bucket takes its log, and a take-over may wait.
    Failing,
}

/// One store, as the nodes that write there see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LogStore {
    /// The store's entry in `bucket.log_url`.
    pub url: String,
    /// The id that the store holds. A wiped store gets a new id. Null until the store has answered once.
    pub id: Option<String>,
    /// The worst state that a node sees.
    pub state: LogStoreWord,
    /// The nodes whose settings name the store.
    pub nodes: Vec<u32>,
    /// The number of shards that write to the store.
    pub shard_count: u32,
    /// The mean time of recent puts on the slowest node; null while no node writes.
    pub put_us: Option<u64>,
    /// The attempts without a definite answer since the nodes' starts.
    pub failures: u64,
    /// The estimated cost of 30 days of requests at the last hour's rate.
    pub monthly_request_cents: u64,
}

/// The state of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogStoreWord {
    /// The store answers.
    Well,
    /// Puts take more than 100 ms.
    Slow,
    /// The store gives no answer.
    Unreachable,
    /// The store refuses the node's requests, or is unfit for a log. An operator must act.
    Unusable,
    /// The prefix holds other data, which the node leaves alone.
    Foreign,
}

/// One node's log stores.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLogStores {
    /// The stores of the node's `bucket.log_url`.
    pub stores: Vec<NodeLogStore>,
    /// The node's shards that do not write to exactly these stores yet.
    pub waiting_shards: Vec<u32>,
    /// The reason why the node leaves these stores unused.
    pub obstacle: Option<String>,
}

/// One store, as one node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLogStore {
    /// The store's entry in `bucket.log_url`.
    pub url: String,
    /// The id that the store holds; null until the store has answered once.
    pub id: Option<String>,
    /// The store's state.
    pub state: LogStoreWord,
    /// The reason why the node cannot use the store, and the remedy.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// The number of the node's shards that write to the store.
    pub shard_count: u32,
    /// The mean time of recent puts; null while the node does not write.
    pub put_us: Option<u64>,
    /// The attempts without a definite answer since the node's start.
    pub failures: u64,
    /// The estimated cost of 30 days of requests at the last hour's rate.
    pub monthly_request_cents: u64,
}

impl LogStoreWord {
    pub fn is_usable(self) -> bool {
        self <= LogStoreWord::Slow
    }
}

impl NodeLogStores {
    /// The number of stores that the node should use and cannot.
    pub fn failing_count(&self) -> usize {
        self.stores.iter().filter(|store| self.obstacle.is_none() && !store.state.is_usable()).count()
    }

    /// Whether too few stores answer for an acknowledgement.
    pub fn is_failing(&self) -> bool {
        2 * self.failing_count() > self.stores.len()
    }

    /// The words about the first store that fails.
    pub fn problem(&self) -> Option<String> {
        let store = self.stores.iter().find(|store| self.obstacle.is_none() && !store.state.is_usable())?;
        Some(format!("the log store {} fails: {}", store.url, store.problem.as_deref().unwrap_or_default()))
    }

    fn urls(&self) -> BTreeSet<&str> {
        self.stores.iter().map(|store| store.url.as_str()).collect()
    }
}

impl LogStores {
    /// Joins the views of the nodes, which come with their ids. Nodes that share a finding share its sentence.
    pub fn join(nodes: &[(u32, &NodeLogStores)], missing_nodes: Vec<u32>) -> LogStores {
        let mut all = LogStores { missing_nodes, ..LogStores::default() };
        for (id, node) in nodes {
            node.stores.iter().for_each(|store| all.add(*id, store));
        }
        if all.stores.is_empty() {
            return all;
        }
        all.state = LogStoresWord::Well;
        let ids = |is_meant: &dyn Fn(&NodeLogStores) -> bool| {
            let ids: Vec<_> = nodes.iter().filter(|(_, node)| is_meant(node)).map(|(id, _)| id.to_string()).collect();
            let noun = if ids.len() == 1 { "node" } else { "nodes" };
            (!ids.is_empty()).then(|| format!("{noun} {}", ids.join(", ")))
        };
        if let Some(ids) = ids(&NodeLogStores::is_failing) {
            all.track(LogStoresWord::Failing, format!("too few log stores answer {ids}, so the bucket takes the log"));
        }
        let in_use = nodes.iter().filter(|(_, node)| node.obstacle.is_none()).flat_map(|(_, node)| &node.stores);
        let mut failing = in_use.filter(|store| !store.state.is_usable());
        let mut urls = BTreeSet::new();
        while let Some(NodeLogStore { url, problem, .. }) = failing.find(|store| urls.insert(&store.url)) {
            let fails = |node: &NodeLogStores| node.stores.iter().any(|it| it.url == *url && !it.state.is_usable());
            let ids = ids(&fails).unwrap_or_default();
            let why = problem.as_deref().unwrap_or_default();
            all.track(LogStoresWord::Degraded, format!("the log store {url} fails for {ids}: {why}"));
        }
        if let Some(why) = nodes.iter().find_map(|(_, node)| node.obstacle.clone()) {
            all.track(LogStoresWord::Changing, why);
        } else if let Some(ids) = ids(&|node| !node.waiting_shards.is_empty() && node.failing_count() == 0) {
            all.track(
                LogStoresWord::Changing,
                format!("shards of {ids} do not use all log stores yet. A store that has failed rests for a while"),
            );
        }
        let (first_id, first) = nodes[0];
        if let Some(ids) = ids(&|node| node.urls() != first.urls()) {
            let remedy = "Restart the nodes one at a time with the same value";
            let finding = format!("bucket.log_url differs between node {first_id} and {ids}. {remedy}");
            all.track(LogStoresWord::Changing, finding);
        }
        all
    }

    fn add(&mut self, node: u32, seen: &NodeLogStore) {
        let NodeLogStore { url, id, state, shard_count, put_us, failures, monthly_request_cents, .. } = seen.clone();
        let Some(store) = self.stores.iter_mut().find(|store| store.url == url) else {
            let nodes = vec![node];
            let store = LogStore { url, id, state, nodes, shard_count, put_us, failures, monthly_request_cents };
            return self.stores.push(store);
        };
        store.nodes.push(node);
        (store.id, store.state, store.put_us) =
            (store.id.take().or(id), store.state.max(state), store.put_us.max(put_us));
        store.shard_count += shard_count;
        store.failures += failures;
        store.monthly_request_cents += monthly_request_cents;
    }

    fn track(&mut self, state: LogStoresWord, finding: String) {
        self.state = self.state.max(state);
        self.findings.push(finding);
    }
}
