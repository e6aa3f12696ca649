// SPDX-License-Identifier: Apache-2.0
//! Shows the balancer's loads, plans and past moves to administration, and runs the balancer of partitions.
//!
//! Must not know: who calls, or how the balancer decides.

use cluster::members::{Move, NodeState, PlannedMove, Reason, Traffic, View, Wait};
use kernel::telemetry::refusal::Requester;
use model::NodeId;
use node::Node;
use node::shards::client::NoReply;
use ops::admin::Result;
use ops::admin::balancer::Runner;
use ops::admin::host::Host;
use ops::admin::placement::{MoveReason, MoveWait, NodeShare, Placement, PlacementMove};
use std::sync::Arc;
use std::time::Duration;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
const STEP_INTERVAL_WHILE_MOVING: Duration = Duration::from_millis(200);

/// Ends with the runtime.
pub async fn balance_partitions(node: Arc<Node>, host: Arc<dyn Host>) {
    let mut runner = Runner::new(host);
    loop {
        tokio::time::sleep(if runner.has_running_moves() { STEP_INTERVAL_WHILE_MOVING } else { STEP_INTERVAL }).await;
        if node.shards.layout().shard_count() < 2 {
            continue;
        }
        let step = async {
            for shard in runner.refresh() {
                if let Some(peers) = node.peers.get() {
                    peers.ask(move |members, now_us| members.handle_partition_move(now_us, shard)).await;
                }
            }
            runner.step().await
        };
        if let Err(error) = crate::turns::aside(step).await {
            Requester::default().refused("the partition balancer", "storage", format_args!("waits: {error}"));
        }
    }
}

pub async fn describe(node: &Node) -> Result<Placement> {
    let Some(peers) = node.peers.get() else { return Ok(Placement::default()) };
    let (view, forecast) =
        peers.ask(|members, _| (members.view(), members.forecast())).await.ok_or(NoReply::Stopping)?;
    let planned = forecast.into_iter().map(|PlannedMove { shard, from, to, reason, wait }| PlacementMove {
        shard: shard.0,
        from: from.0,
        to: to.0,
        load: load(view.shards[shard.0 as usize].traffic),
        reason: reason_word(reason),
        waits_for: wait.map(wait_word),
        at_ms: None,
    });
    let moves = peers.moves().into_iter().rev().map(|(at_ms, Move { shard, from, to, reason, traffic, .. })| {
        let load = load(traffic);
        let reason = reason_word(reason);
        PlacementMove { shard: shard.0, from: from.0, to: to.0, load, reason, waits_for: None, at_ms: Some(at_ms) }
    });
    Ok(Placement { nodes: shares(&view), planned: planned.collect(), moves: moves.collect() })
}

fn shares(view: &View) -> Vec<NodeShare> {
    let load_of = |id: NodeId| view.shards.iter().filter(|it| it.node == Some(id)).map(|it| load(it.traffic)).sum();
    let active = view.nodes.iter().filter(|(_, node)| node.state == NodeState::Active);
    let shares = active.map(|(id, node)| NodeShare {
        id: id.0,
        pool: (!node.profile.pool.is_empty()).then(|| node.profile.pool.clone()),
        capacity: node.profile.capacity(),
        load: load_of(*id),
        percent_of_mean: None,
    });
    let shares: Vec<NodeShare> = shares.collect();
    let with_percent = |node: &NodeShare| {
        let pool = || shares.iter().filter(|other| other.pool == node.pool);
        let mean = pool().map(|it| it.load as f64).sum::<f64>() / pool().map(|it| f64::from(it.capacity)).sum::<f64>();
        let percent = (mean > 0.0).then(|| (100.0 * node.load as f64 / f64::from(node.capacity) / mean).round() as u64);
        NodeShare { percent_of_mean: percent, ..node.clone() }
    };
    shares.iter().map(with_percent).collect()
}

fn load(traffic: Traffic) -> u64 {
    u64::from(traffic.load()) * 1024
}

fn reason_word(reason: Reason) -> MoveReason {
    match reason {
        Reason::Traffic => MoveReason::Traffic,
        Reason::Count => MoveReason::Count,
        Reason::Return => MoveReason::Return,
        Reason::Operator => MoveReason::Operator,
        Reason::Pool => MoveReason::Pool,
        Reason::Drain => MoveReason::Drain,
        Reason::Stop => MoveReason::Stop,
        Reason::Failure => MoveReason::Failure,
    }
}

fn wait_word(wait: Wait) -> MoveWait {
    match wait {
        Wait::Receiver => MoveWait::Receiver,
        Wait::Persistence => MoveWait::Persistence,
        Wait::PastTraffic => MoveWait::PastTraffic,
        Wait::Notice => MoveWait::Notice,
        Wait::Turn => MoveWait::Turn,
    }
}
