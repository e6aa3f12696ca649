// SPDX-License-Identifier: Apache-2.0
//! Adaptive quotas: the machine against a model of a node, and the ceiling on a real idle node.

use crate::node::cluster_members::{cli, until};
use crate::node::cluster_views::get;
use crate::support::amqp_client::AmqpClient;
use crate::support::process::{LONG, Node, TestDir};
use node::quotas::adaptive::{Burst, Headroom, Load, Witness, slowdown};
use ops::admin::limits::LimitReason;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

#[test]
fn every_sequence_of_rounds_keeps_the_factor_between_guarantee_and_ceiling() {
    let short = Headroom::Short(LimitReason::ThreadsBusy);
    let headrooms = [Headroom::Idle, Headroom::Calm, Headroom::Used, short];
    let rounds: Vec<_> = headrooms.iter().flat_map(|it| [None, Some(0.0), Some(3.0)].map(|used| (*it, used))).collect();
    for sequence in 0..rounds.len().pow(4) {
        let mut burst = Burst::default();
        for (headroom, used) in (0..4).map(|at| rounds[sequence / rounds.len().pow(at) % rounds.len()]) {
            let before = burst.factor;
            burst.end_round(headroom, 5.0, used);
            assert!((1.0..=5.0).contains(&burst.factor));
            assert_eq!(burst.factor > before, before < 5.0 && used.is_none() && headrooms[..2].contains(&headroom));
            assert!(headroom != short || burst.factor <= f64::midpoint(1.0, before));
        }
    }
}

#[test]
fn a_burst_stops_where_the_other_users_begin_to_suffer() {
    // Each multiple of the guarantee adds 2 % to the latency, long before the threads are busy.
    let latency = |factor: f64| 1.0 + 0.02 * (factor - 1.0);
    let mut burst = Burst::default();
    let mut witness = Witness::default();
    let mut round = |burst: &mut Burst, noise: f64| {
        witness.track(latency(burst.factor) * noise, 1000.0);
        let slowdown = slowdown([&mut witness].into_iter(), burst.factor > 1.0);
        burst.end_round(Load { busy: 0.3, is_parking: false, slowdown }.headroom(), 20.0, None);
    };
    for _ in 0..60 {
        round(&mut burst, 1.0);
        assert!(latency(burst.factor) < 1.2, "{burst:?}");
    }
    let before = burst.factor;
    assert!(before > 3.0, "{burst:?}");
    round(&mut burst, 1.3);
    assert_eq!((burst.factor, burst.reason), (f64::midpoint(1.0, before), LimitReason::OthersSlowed));
}

#[test]
fn a_burst_survives_a_kill_and_an_idle_node_grants_the_ceiling() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    assert_eq!(cli(&node, "quota set --user guest in_bytes_per_s=10000 burst=4").0, 0);
    node.kill();
    let node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    let is_over = AtomicBool::new(false);
    let began = Instant::now();
    client.declare("jobs");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) && began.elapsed() < LONG {
                client.publish("jobs", &[7; 5_000]);
            }
        });
        until(json!([40_000.0, "ceiling", true]), || {
            let it = &get(&node, "quotas")["quotas"][0]["uses"][0];
            json!([it["limit"], it["reason"], it["used"].as_f64() > Some(30_000.0)])
        });
        assert_eq!(node.stat(r#"polylog_quota_rates{state="bursting"}"#), 1);
        let connection = &get(&node, "connections")["connections"][0];
        assert!(connection["in_rate"].as_f64() > Some(1.0) && connection["bytes_in_rate"].as_f64() > Some(5_000.0));
        is_over.store(true, Ordering::Relaxed);
    });
}
