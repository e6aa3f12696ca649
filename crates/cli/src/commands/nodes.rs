// SPDX-License-Identifier: Apache-2.0
//! `polylog node` and `polylog shard`. Any node of the cluster answers.

use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown};
use crate::terminal::output::Column;
use clap::Subcommand;
use serde_json::json;

const NODES: &[Shown] = &[
    (Column::Number("NODE"), "id"),
    (Column::Text("STATE"), "state"),
    (Column::Text("REACHABLE"), "reachable"),
    (Column::Text("ZONE"), "zone"),
    (Column::Text("POOL"), "pool"),
    (Column::Text("ADDRESS"), "address"),
    (Column::Text("VERSION"), "version"),
    (Column::Text("SHARDS"), "shards"),
];
const SHARDS: &[Shown] = &[
    (Column::Number("SHARD"), "id"),
    (Column::Number("NODE"), "node"),
    (Column::Number("EPOCH"), "epoch"),
    (Column::Text("STATE"), "state"),
    (Column::Text("PINNED"), "pinned"),
    (Column::Text("POOL"), "pool"),
];

#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List the nodes with their states and shards
    List(Api),
    /// Move all shards off a node, which then stays empty until `resume` or its next start
    Drain {
        /// The node's id
        node: u32,
        #[command(flatten)]
        api: Api,
    },
    /// End a drain, so that the node takes its share of the shards again
    Resume {
        /// The node's id
        node: u32,
        #[command(flatten)]
        api: Api,
    },
}

#[derive(Subcommand, Debug)]
pub enum ShardCommand {
    /// List the shards with their owners
    List(Api),
    /// Add shards to a running cluster, for good; existing partitions stay where they are
    Add {
        /// The number of new shards
        count: u32,
        /// Reserve the new shards for the topics and namespaces of this pool
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
        /// Add only if the cluster has this many shards, so that a script can safely repeat the command
        #[arg(long, value_name = "COUNT")]
        from: Option<u32>,
        #[command(flatten)]
        api: Api,
    },
    /// Show each node's load, and explain the moves that will follow
    Plan(Api),
    /// Keep a shard on its present node until `unpin`
    Pin {
        /// The shard's number
        shard: u32,
        #[command(flatten)]
        api: Api,
    },
    /// Let the balancer move a shard again
    Unpin {
        /// The shard's number
        shard: u32,
        #[command(flatten)]
        api: Api,
    },
    /// Put a shard, with its topics and namespaces, into a pool of nodes
    Pool {
        /// The shard's number
        shard: u32,
        /// The nodes' node.pool [default: the nodes without a pool]
        pool: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// Hand a shard to another node, and pin the shard there until `unpin`
    Move {
        /// The shard's number
        shard: u32,
        /// The id of the new owner
        #[arg(long, value_name = "NODE")]
        to: u32,
        #[command(flatten)]
        api: Api,
    },
}

impl NodeCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            NodeCommand::List(api) => api.list("nodes", "", NODES),
            NodeCommand::Drain { node, api } => {
                let subject = format!("node {node}");
                api.call(&subject, "POST", &format!("nodes/{node}/drain"), Some(&json!({})))?;
                api.say("drained", &[subject])
            }
            NodeCommand::Resume { node, api } => {
                let subject = format!("node {node}");
                api.call(&subject, "POST", &format!("nodes/{node}/resume"), Some(&json!({})))?;
                api.say("resumed", &[subject])
            }
        }
    }
}

fn order(api: &Api, shard: u32, verb: &str, body: &serde_json::Value, done: &str) -> Result<(), CommandError> {
    let subject = format!("shard {shard}");
    api.call(&subject, "POST", &format!("shards/{shard}/{verb}"), Some(body))?;
    api.say(done, &[subject])
}

impl ShardCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            ShardCommand::List(api) => api.list("shards", "", SHARDS),
            ShardCommand::Add { count, pool, from, api } => {
                let body = json!({ "count": count, "pool": pool, "from": from });
                let added = api.call("shards", "POST", "shards", Some(&body))?;
                api.report(&added, std::iter::once(format!("the cluster now has {} shards", added["shard_count"])))
            }
            ShardCommand::Plan(api) => super::placement::plan(api),
            ShardCommand::Pin { shard, api } => order(api, *shard, "pin", &json!({}), "pinned"),
            ShardCommand::Unpin { shard, api } => order(api, *shard, "unpin", &json!({}), "unpinned"),
            ShardCommand::Pool { shard, pool, api } => order(api, *shard, "pool", &json!({ "pool": pool }), "pool set"),
            ShardCommand::Move { shard, to, api } => {
                order(api, *shard, "move", &json!({ "node": to }), &format!("moved to node {to}"))
            }
        }
    }
}
