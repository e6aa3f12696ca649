// SPDX-License-Identifier: Apache-2.0
//! Vhosts on different shards of the real binary.

use crate::admin_http::management::{GUEST, ask};
use crate::node::cluster_members::{cli, column, until};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::process::{Node, TestDir, polylog};
use head_amqp::wire::methods::{BasicConsume, BasicQos, ChannelOpen, QueueDeclare};
use head_amqp::wire::{Method, TableWriter, Value};
use serde_json::json;
use std::path::Path;

/// The vhosts of shards 0, 1 and 2: each name, and its form in a path.
const VHOSTS: [(&str, &str); 3] = [("/", "%2F"), ("one", "one"), ("two", "two")];

fn start(dir: &TestDir) -> Node {
    Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "3")])
}

pub fn must(node: &Node, request: &str) -> serde_json::Value {
    let (status, answer) = ask(node, request, GUEST);
    assert!((200..300).contains(&status), "{request}: {status} {answer}");
    answer
}

/// Reads each shard's count of queues and of topics from the metrics.
fn queues_and_topics(node: &Node) -> [[u64; 2]; 3] {
    [0, 1, 2].map(|shard| ["queues", "topics"].map(|name| node.stat(&format!(r#"polylog_{name}{{shard="{shard}"}}"#))))
}

fn body(vhost: &str) -> String {
    format!("a message for {vhost}")
}

/// Gives every vhost an exchange `e` that feeds a queue `q` and a stream `s`. A policy keeps one of two messages in
/// `q`.
fn fill(node: &Node) {
    for (vhost, path) in VHOSTS {
        must(node, &format!("PUT vhosts/{path} {{}}"));
        must(node, &format!(r#"PUT exchanges/{path}/e {{"type":"fanout","durable":true}}"#));
        must(node, &format!(r#"PUT queues/{path}/q {{"durable":true}}"#));
        must(node, &format!(r#"PUT queues/{path}/s {{"durable":true,"arguments":{{"x-queue-type":"stream"}}}}"#));
        must(node, &format!("POST bindings/{path}/e/e/q/q {{}}"));
        must(node, &format!("POST bindings/{path}/e/e/q/s {{}}"));
        must(node, &format!(r#"PUT policies/{path}/p {{"pattern":"^q","definition":{{"max-length":1}}}}"#));
        AmqpClient::connect_to(node.amqp(), vhost).publish("q", b"evicted");
        let message =
            json!({"properties": {}, "routing_key": "", "payload": body(vhost), "payload_encoding": "string"});
        assert_eq!(must(node, &format!("POST exchanges/{path}/e/publish {message}"))["routed"], true);
    }
}

fn check(node: &Node) {
    for (vhost, _) in VHOSTS {
        let mut client = AmqpClient::connect_to(node.amqp(), vhost);
        assert_eq!(client.get("q").unwrap().1, body(vhost));
        assert_eq!(client.get("q"), None);
        client.ask(1, BasicQos { prefetch_count: 10, ..BasicQos::default() });
        let arguments = TableWriter::new().field("x-stream-offset", &Value::I64(0)).table();
        client.ask(1, BasicConsume { queue: "s".into(), arguments, ..BasicConsume::default() });
        let said = client.hear();
        assert!(matches!(&said, Received::Content(_, heard) if *heard == body(vhost)), "{said:?}");
    }
    assert_eq!(must(node, "GET queues").as_array().unwrap().len(), 6);
    assert_eq!(queues_and_topics(node), [[1, 1]; 3]);
}

#[test]
fn each_vhost_lives_on_its_own_shard_and_survives_a_kill_and_a_stop() {
    let dir = TestDir::new();
    let mut node = start(&dir);
    fill(&node);
    check(&node);
    node.kill();
    node = start(&dir);
    check(&node);
    assert_eq!(node.terminate(), 0);
    check(&start(&dir));
}

#[test]
fn a_vhost_on_a_chosen_shard_spreads_its_topics_and_its_deletion_empties_every_shard() {
    let dir = TestDir::new();
    let mut node = start(&dir);
    assert_eq!(cli(&node, "vhost create two --shard 2").0, 0);
    assert_eq!(column(&node, "namespaces", "shard"), json!([0, 2]));
    assert!(cli(&node, "vhost create two --shard 1").1.contains("cannot move"));
    assert!(cli(&node, "vhost create other --pool fast").1.contains("polylog shard add"));
    must(&node, r#"PUT permissions/two/guest {"configure":".*","write":".*","read":".*"}"#);
    let create = |options: &str| {
        let line = format!("topic create t --partitions 3 --vhost two --api {} {options}", node.http);
        polylog().args(line.split_whitespace()).output().unwrap()
    };
    assert!(String::from_utf8_lossy(&create("--pool fast").stderr).contains("polylog shard add"));
    assert!(create("").status.success());
    let partitions =
        |node: &Node| [0, 1, 2].map(|shard| node.stat(&format!(r#"polylog_partitions{{shard="{shard}"}}"#)));
    node.kill();
    let node = start(&dir);
    assert_eq!(partitions(&node), [1; 3]);
    must(&node, "DELETE vhosts/two");
    until(json!([0, 0, 0]), || json!(partitions(&node)));
}

#[test]
fn permissions_hold_on_another_shard() {
    let dir = TestDir::new();
    let node = start(&dir);
    must(&node, "PUT vhosts/one {}");
    must(&node, r#"PUT permissions/one/guest {"configure":"^mine","write":"","read":""}"#);
    let mut client = AmqpClient::connect_to(node.amqp(), "one");
    assert_eq!(client.declare("mine"), 0);
    let answer = client.ask(1, QueueDeclare { queue: "other".into(), ..QueueDeclare::default() });
    assert!(matches!(&answer, Method::ChannelClose(close) if close.reply_code == 403), "{answer:?}");
}

#[test]
fn deleting_a_vhost_frees_its_queues_and_streams() {
    let dir = TestDir::new();
    let mut node = start(&dir);
    fill(&node);
    must(&node, "DELETE vhosts/one");
    node.kill();
    let node = start(&dir);
    must(&node, "PUT vhosts/one {}");
    assert_eq!(must(&node, "GET queues/one"), json!([]));
    assert_eq!(queues_and_topics(&node), [[1, 1], [0, 0], [1, 1]]);
}

#[test]
fn a_client_that_reconnects_during_the_deletion_of_its_vhost_leaves_no_queue() {
    let dir = TestDir::new();
    let node = start(&dir);
    fill(&node);
    let address = node.amqp();
    let mut client = AmqpClient::connect_to(address, "one");
    let application = std::thread::spawn(move || {
        loop {
            client.say(1, QueueDeclare { queue: "q".into(), durable: true, ..QueueDeclare::default() });
            while !matches!(client.hear(), Received::Method(Method::QueueDeclareOk(_) | Method::ChannelOpenOk(_))) {
                let (next, opened) = AmqpClient::open_vhost(address, "one", "guest", "guest");
                let Method::ConnectionOpenOk(_) = opened else { return };
                client = next;
                client.say(1, ChannelOpen::default());
            }
        }
    });
    must(&node, "DELETE vhosts/one");
    application.join().unwrap();
    assert_eq!(queues_and_topics(&node), [[1, 1], [0, 0], [1, 1]]);
}

/// Fills a directory, lets `damage` change it, and puts the salvaged copy in its place. Returns salvage's exit code.
fn fill_and_salvage(dir: &TestDir, damage: impl FnOnce(&Path)) -> Option<i32> {
    let mut node = start(dir);
    fill(&node);
    assert_eq!(node.terminate(), 0);
    let old = dir.path().join("old");
    std::fs::rename(dir.data(), &old).unwrap();
    damage(&old);
    polylog().arg("salvage").arg(&old).arg("--out").arg(dir.data()).output().unwrap().status.code()
}

#[test]
fn salvage_finds_no_damage_in_intact_queues() {
    let dir = TestDir::new();
    assert_eq!(fill_and_salvage(&dir, |_| ()), Some(0));
    check(&start(&dir));
}

#[test]
fn a_new_vhost_inherits_no_queue_after_the_meta_shard_is_lost() {
    let dir = TestDir::new();
    let code = fill_and_salvage(&dir, |data| {
        let files = |folder: &str| std::fs::read_dir(data.join(folder)).unwrap().map(|entry| entry.unwrap().path());
        files("ckpt/00").for_each(|file| std::fs::write(file, b"damaged").unwrap());
        files("wal/00").for_each(|file| std::fs::remove_file(file).unwrap());
    });
    assert_eq!(code, Some(1));
    let node = start(&dir);
    must(&node, "PUT vhosts/stranger {}");
    assert_eq!(must(&node, "GET queues/stranger"), json!([]));
    must(&node, r#"PUT permissions/salvaged-namespace-1/guest {"configure":"","write":"","read":".*"}"#);
    assert_eq!(AmqpClient::connect_to(node.amqp(), "salvaged-namespace-1").get("q").unwrap().1, body("one"));
}
