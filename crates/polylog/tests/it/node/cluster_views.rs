// SPDX-License-Identifier: Apache-2.0
//! Views and quotas that cover three real nodes, from any node.

use crate::admin_http::management::{GUEST, ask};
use crate::node::cluster_members::{cli, member, until};
use crate::node::home_shards::must;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::process::{Node, TestDir};
use crate::support::s3::Bucket;
use head_amqp::wire::Method;
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// `ann:secret` in base64.
const ANN: &str = "YW5uOnNlY3JldA==";

pub fn get(node: &Node, path: &str) -> Value {
    node.get(&format!("/v1/{path}")).1.parse().unwrap()
}

fn each(rows: &Value, field: &str) -> Value {
    rows.as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}

/// Starting a cluster is the slow part, so these cases share one cluster.
#[test]
fn views_and_quotas_cover_every_node_and_name_a_missing_node() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut nodes = ["a", "b", "c"].map(|name| Node::from(member(&bucket, &dir, name, 1)));
    must(&nodes[0], r#"PUT users/ann {"password":"secret","tags":"management"}"#);
    must(&nodes[0], r#"PUT permissions/%2F/ann {"configure":".*","write":".*","read":".*"}"#);
    for node in &nodes {
        until(json!([0, 1, 2]), || each(&get(node, "cluster")["nodes"], "node_id"));
        until(json!(200), || json!(ask(node, "GET whoami", ANN).0));
    }
    connections_are_listed_and_closed_from_any_node_within_the_callers_rights(&nodes);
    a_limit_of_connections_counts_all_nodes(&nodes);
    three_nodes_share_one_rate(&nodes);
    a_frozen_and_a_dead_node_are_named(&mut nodes);
}

fn connections_are_listed_and_closed_from_any_node_within_the_callers_rights([a, b, c]: &[Node; 3]) {
    let [_first, _second, mut third] = [a, b, c].map(|node| AmqpClient::connect(node.amqp()));
    let (mut own, _) = AmqpClient::open(b.amqp(), "ann", "secret");
    third.declare("jobs");
    third.consume("jobs", false);
    let all = get(a, "connections");
    assert_eq!([&all["total"], &all["missing_nodes"]], [&json!(4), &json!([])]);
    let mut page = get(b, "connections?limit=1");
    let mut walked = vec![page["connections"][0]["id"].clone()];
    while let Some(after) = page["next_after"].as_str() {
        page = get(b, &format!("connections?limit=1&after={}", encoded(after)));
        walked.push(page["connections"][0]["id"].clone());
    }
    assert_eq!(json!(walked), each(&all["connections"], "id"));
    assert_eq!(get(a, "consumers")["consumers"][0]["client"]["node"], 2);
    let hoarder = get(a, "advice")["findings"].as_array().unwrap().iter().any(|it| it["code"] == "unlimited_prefetch");
    assert!(hoarder, "the advisor judges the clients of other nodes");
    assert_eq!(must(a, "GET channels").as_array().map(Vec::len), Some(3));
    assert!(must(a, "GET nodes")[2]["mem_used"].is_u64());
    assert_eq!(get(a, "settings?node=2"), get(c, "settings"));
    assert_ne!(cli(a, "settings show node.zone --node 2"), cli(a, "settings show node.zone"));
    let connections = |path| get(a, path)["series"]["connections"].as_array().unwrap().last().cloned();
    until(json!([4.0, 2.0]), || json!(["history?protocol=amqp", "history?node=1"].map(connections)));

    let id = |node: u32, user: &str| {
        let mut rows = all["connections"].as_array().unwrap().iter();
        rows.find(|row| row["node"] == node && row["user"] == user).unwrap()["id"].clone()
    };
    assert_eq!(each(&ask(c, "GET connections", ANN).1, "user"), json!(["ann"]));
    assert_eq!(ask(a, "GET consumers", ANN).1[0]["channel_details"], json!({}));
    assert_eq!(cli(a, &format!("connection close {} --login ann:secret", id(2, "guest"))).0, 3);
    assert_eq!(get(a, &format!("connections/{}", id(2, "guest")))["node"], 2);
    assert_eq!(cli(c, &format!("connection close {} --login ann:secret", id(1, "ann"))).0, 0);
    assert_eq!(cli(a, &format!("connection close {}", id(2, "guest"))).0, 0);
    for client in [&mut own, &mut third] {
        assert!(matches!(client.hear(), Received::Method(Method::ConnectionClose(_))));
    }
}

fn a_limit_of_connections_counts_all_nodes([a, b, c]: &[Node; 3]) {
    until(json!(0), || get(a, "connections")["total"].clone());
    assert_eq!(cli(a, "quota set --user ann connections_max=2").0, 0);
    let mut held = Vec::from([a, b].map(|node| AmqpClient::open(node.amqp(), "ann", "secret")));
    until(json!(2.0), || get(c, "quotas")["quotas"][0]["uses"][0]["used"].clone());
    let refusal = || match AmqpClient::open(c.amqp(), "ann", "secret").1 {
        Method::ConnectionClose(close) => json!(close.reply_code),
        _ => Value::Null,
    };
    until(json!(530), refusal);
    held.pop();
    until(Value::Null, refusal);
    assert_eq!(cli(a, "quota clear --user ann").0, 0);
}

fn three_nodes_share_one_rate(nodes: &[Node; 3]) {
    const MESSAGES_PER_S: usize = 9;
    const MESSAGE_BYTES: usize = 10_000;
    const RUN: Duration = Duration::from_secs(10);
    let [a, ..] = nodes;
    assert_eq!(cli(a, &format!("quota set --user guest in_bytes_per_s={}", MESSAGES_PER_S * MESSAGE_BYTES)).0, 0);
    nodes.iter().for_each(|node| until(json!(["guest"]), || each(&get(node, "quotas")["quotas"], "user")));
    let clients = nodes.each_ref().map(|node| AmqpClient::connect(node.amqp()));
    let began = Instant::now();
    let publish = |mut client: AmqpClient| {
        let published = std::iter::repeat_with(|| client.publish("jobs", &[7; MESSAGE_BYTES]));
        published.take_while(|()| began.elapsed() < RUN).count()
    };
    let counts = std::thread::scope(|scope| {
        let threads = clients.map(|client| scope.spawn(move || publish(client)));
        let shares = || each(&get(a, "quotas")["quotas"][0]["uses"][0]["nodes"], "share");
        until(json!(vec![1.0 / 3.0; 3]), shares);
        until(json!(vec!["in_bytes_per_s"; 3]), || each(&get(a, "connections")["connections"], "throttled_by"));
        assert!(cli(a, "quota explain").1.contains("user guest"));
        threads.map(|thread| thread.join().unwrap())
    });
    // An idle client has saved one second. A busy machine may lose any part of the rate.
    let part = counts.iter().sum::<usize>() as f64 / (MESSAGES_PER_S as f64 * (RUN.as_secs_f64() + 1.0));
    println!("the nodes granted {counts:?} messages, {part:.2} of the quota");
    assert!(part <= 1.15 && counts.iter().all(|count| *count > 0), "{counts:?}");
}

fn a_frozen_and_a_dead_node_are_named([a, b, c]: &mut [Node; 3]) {
    until(json!(0), || get(a, "connections")["total"].clone());
    let _clients = [&*b, &*c].map(|node| AmqpClient::connect(node.amqp()));
    c.signal("-STOP");
    let seen = get(a, "connections");
    assert_eq!([each(&seen["connections"], "node"), seen["missing_nodes"].clone()], [json!([1]), json!([2])]);
    for path in ["history", "cluster", "quotas", "consumers"] {
        until(json!([2]), || get(a, path)["missing_nodes"].clone());
    }
    assert!(cli(a, "connection list").1.contains("node 2 did not answer"));
    c.signal("-CONT");
    until(json!([]), || get(a, "connections")["missing_nodes"].clone());

    c.kill();
    assert_eq!(b.terminate(), 0);
    until(json!([2]), || get(a, "cluster")["missing_nodes"].clone());
    assert_eq!(ask(a, "GET connections", GUEST), (200, json!([])));
}
