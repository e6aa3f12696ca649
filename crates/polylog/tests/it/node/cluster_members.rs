// SPDX-License-Identifier: Apache-2.0
//! Membership and placement among real nodes: joining, moving, draining, dying, and the cluster port.

use crate::support::kafka_client::Client;
use crate::support::process::{LONG, Node, TestDir, refused, run, serve};
use crate::support::s3::Bucket;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

/// A stall of a busy machine does not count as a death, while a killed process still does.
pub fn member(bucket: &Bucket, dir: &TestDir, name: &str, shard_count: u32) -> Command {
    let mut command = serve(&dir.path().join(name));
    command.args(["--storage", "bucket", "--shards", &shard_count.to_string(), "--zone", name]).envs(bucket.env());
    command.envs([("POLYLOG_CLUSTER_BALANCE_DELAY_MS", "0"), ("POLYLOG_CLUSTER_DEAD_AFTER_MS", "30s")]);
    command
}

/// One field of each row of `/v1/nodes` or `/v1/shards`.
pub fn column(node: &Node, list: &str, field: &str) -> Value {
    let page: Value = node.get(&format!("/v1/{list}")).1.parse().unwrap();
    page[list].as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}

#[track_caller]
pub fn until(expected: Value, look: impl Fn() -> Value) {
    let started = Instant::now();
    while look() != expected {
        assert!(started.elapsed() < LONG, "expected {expected}, found {}", look());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The number of shards that each of the first `node_count` nodes serves.
pub fn counts(node: &Node, node_count: u32) -> Value {
    let page: Value = node.get("/v1/shards").1.parse().unwrap();
    let served = page["shards"].as_array().into_iter().flatten().filter(|shard| shard["state"] == "serving");
    (0..node_count).map(|id| served.clone().filter(|shard| shard["node"] == id).count()).collect()
}

/// Runs the command line against `node`, and returns the exit code with all output.
pub fn cli(node: &Node, command: &str) -> (i32, String) {
    let output = run(&format!("{command} --api {}", node.http).split(' ').collect::<Vec<_>>());
    let (code, messages) = refused(&output);
    (code, messages + &String::from_utf8_lossy(&output.stdout))
}

#[test]
fn three_nodes_share_the_shards_through_a_move_a_drain_a_restart_and_a_kill() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let start = |name| Node::from(member(&bucket, &dir, name, 6));
    let [mut a, mut b, c] = ["a", "b", "c"].map(start);
    for node in [&a, &b, &c] {
        until(json!([2, 2, 2]), || counts(node, 3));
        until(json!([true, true, true]), || column(node, "nodes", "reachable"));
    }
    assert_eq!(column(&b, "nodes", "zone"), json!(["a", "b", "c"]));
    assert_eq!(column(&b, "nodes", "is_local"), json!([false, true, false]));
    until(json!(3), || json!(c.get("/api/nodes").1.matches(r#""running":true"#).count()));
    assert_eq!(c.stat(r#"polylog_cluster_shards{served="elsewhere"}"#), 4);
    assert_eq!(cli(&c, "node list").1.lines().count(), 4);
    let mut client = Client::connect(c.kafka);
    client.make_topic("kept");
    client.produce("kept", &[b"through every change"]);

    // A stalled store makes the node refuse an order for a moment.
    until(json!([0, "moved to node 1: shard 0\n"]), || json!(cli(&c, "shard move 0 --to 1")));
    until(json!(true), || column(&c, "shards", "pinned")[0].clone());
    until(json!([2, 2, 2]), || counts(&c, 3));
    assert_eq!(column(&c, "shards", "node")[0], 1);
    assert_eq!(cli(&c, "shard unpin 0").0, 0);
    until(json!(false), || column(&c, "shards", "pinned")[0].clone());
    assert_eq!([cli(&c, "shard move 6 --to 1").0, cli(&c, "node drain 9").0], [3, 3]);

    until(json!([0, "drained: node 1\n"]), || json!(cli(&c, "node drain 1")));
    assert_eq!(counts(&c, 3)[1], 0);
    until(json!(["active", "drained", "active"]), || column(&c, "nodes", "state"));
    until(json!([3, 0, 3]), || counts(&c, 3));
    assert!(cli(&c, "shard move 0 --to 1").1.contains("node 1 is draining"));
    until(json!([0, "resumed: node 1\n"]), || json!(cli(&c, "node resume 1")));
    until(json!([0, "moved to node 1: shard 0\n"]), || json!(cli(&c, "shard move 0 --to 1")));

    assert_eq!(b.terminate(), 0);
    let b = start("b");
    assert_eq!(column(&b, "nodes", "is_local"), json!([false, true, false]));
    until(json!([2, 2, 2]), || counts(&b, 3));
    assert!(a.stat(r#"polylog_cluster_shard_changes_total{change="released"}"#) >= 4);

    a.kill();
    until(json!([0, 3, 3]), || counts(&b, 3));
    until(json!(["dead", "active", "active"]), || column(&b, "nodes", "state"));
    assert_eq!(Client::connect(b.kafka).fetch_all("kept", 0), ["through every change"]);
}

#[test]
fn strangers_at_the_cluster_port_are_refused_and_do_not_keep_a_member_out() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let first = Node::from(member(&bucket, &dir, "a", 2));
    assert!(cli(&first, "node drain 0").1.contains("no other active node"));
    let address = column(&first, "nodes", "address")[0].as_str().unwrap().to_owned();
    let mut rude = TcpStream::connect(&address).unwrap();
    rude.set_read_timeout(Some(LONG)).unwrap();
    rude.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    let end = rude.read_to_end(&mut answer).map_err(|error| error.kind());
    assert!(matches!(end, Ok(0..=7) | Err(std::io::ErrorKind::ConnectionReset)), "more than a TLS alert: {end:?}");

    let _silent: Vec<_> = (0..150).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let second = Node::from(member(&bucket, &dir, "b", 2));
    until(json!([1, 1]), || counts(&second, 2));
    assert!(first.stat(r#"polylog_cluster_link_faults_total{kind="refused"}"#) > 150 - 128);
}

#[test]
fn a_second_process_with_a_running_nodes_id_is_refused() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let [first, mut second] = ["a", "b"].map(|name| {
        let mut command = member(&bucket, &dir, name, 1);
        command.args(["--node-id", "7"]);
        command
    });
    let first = Node::from(first);
    let (code, text) = refused(&second.output().unwrap());
    assert!(code == 1 && text.contains("node id 7 belongs to a running process"), "{code}: {text}");
    assert_eq!((column(&first, "shards", "node"), column(&first, "shards", "epoch")), (json!([7]), json!([1])));
}
