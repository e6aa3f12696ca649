// SPDX-License-Identifier: Apache-2.0
//! Answers and pushed deliveries under a small fetch budget, in every protocol.

use crate::head_kafka::share;
use crate::node::cluster_members::{self, column, counts, member};
use crate::node::home_shards::must;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::s3::Bucket;
use serde_json::json;
use std::io::{self, Read};

const MIB: u64 = 1024 * 1024;
const BUDGET: (&str, &str) = ("POLYLOG_MEMORY_FETCH_BYTES_MAX", "1MiB");
const HELD: &str = "polylog_memory_bytes{owner=\"fetch\"}";
const WAITS: &str = "polylog_memory_waits_total{owner=\"fetch\"}";
const QUERY_MESSAGE: i32 = 12;

/// No shard has spare memory for these sizes. The first fits a reservation, and the second needs the privilege.
fn every_way_to_fetch_gets_its_message(node: &Node) {
    for bytes in [550_000, 700_000] {
        let name = format!("n{bytes}");
        let body = "x".repeat(bytes);
        let mut amqp = AmqpClient::connect(node.amqp());
        let queue = format!("q{bytes}");
        amqp.declare(&queue);
        (0..4).for_each(|_| amqp.publish(&queue, body.as_bytes()));
        assert_eq!(amqp.get(&queue).unwrap().1.len(), bytes);
        let peek = r#"{"count":1,"ackmode":"ack_requeue_false","encoding":"auto","truncate":1}"#;
        assert_eq!(must(node, &format!("POST queues/%2F/{queue}/get {peek}"))[0]["payload_bytes"], bytes);
        amqp.consume(&queue, true);
        (0..2).for_each(|_| assert!(matches!(amqp.hear(), Received::Content(_, got) if got.len() == bytes)));

        let mut mqtt = MqttClient::connect(node, "id=a");
        assert_eq!(mqtt.ask(&format!("publish {name} x^{bytes} qos=1 id=1 retain")), "puback 1 10");
        assert_eq!(mqtt.ask(&format!("subscribe 1 {name}:0")), "suback 1 00");
        assert!(mqtt.hear().starts_with("publish"));

        let mut rocketmq = RocketMqClient::connect(node);
        let topic = format!("topic={name}");
        rocketmq.ok(&request(17, &format!("{topic} readQueueNums=1 writeQueueNums=1 perm=6")));
        rocketmq.send(&topic, "KEYS=k", &body);
        let query =
            request(QUERY_MESSAGE, &format!("{topic} key=k maxNum=1 beginTimestamp=0 endTimestamp={}", i64::MAX));
        for answer in [rocketmq.pull(&topic), rocketmq.pop(&format!("{topic} initMode=0")), rocketmq.ok(&query)] {
            assert!(answer.body.len() > bytes, "{}", answer.remark);
        }
        assert!(share::take(&mut share::join(node, &name)).bytes > bytes);
    }
    until(|| node.stat(HELD) == 0);
}

#[test]
fn a_message_beyond_the_spare_memory_reaches_every_kind_of_consumer() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[BUDGET]);
    every_way_to_fetch_gets_its_message(&node);
    assert_eq!(Client::connect(node.kafka).fetch_all("n700000", 0).len(), 1);
}

#[test]
fn reservations_reach_the_shards_of_another_node() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| {
        let mut command = member(&bucket, &dir, name, 1);
        // A second broker in the route would leave the search by key to the owner.
        command.envs([BUDGET, ("POLYLOG_ROCKETMQ_ROUTE_NODES_MAX", "1")]);
        Node::from(command)
    });
    cluster_members::until(json!([1, 0]), || counts(&nodes[1], 2));
    assert_eq!(column(&nodes[1], "shards", "node"), json!([0]));
    every_way_to_fetch_gets_its_message(&nodes[1]);
}

#[test]
fn a_take_over_http_ends_where_the_memory_for_its_answer_ends() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_SESSION_BYTES_MAX", "4MiB")]);
    let mut amqp = AmqpClient::connect(node.amqp());
    amqp.declare("q");
    (0..3).for_each(|_| amqp.publish("q", &vec![b'x'; 2_000_000]));
    let taken = must(&node, r#"POST queues/%2F/q/get {"count":3,"ackmode":"ack_requeue_false","encoding":"auto"}"#);
    assert_eq!((taken.as_array().unwrap().len(), amqp.declare("q")), (1, 2));
}

#[test]
fn a_fleet_with_a_backlog_waits_for_its_turn_and_delays_no_other_vhost() {
    const MESSAGES: u64 = 12;
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_FETCH_BYTES_MAX", "4MiB")]);
    must(&node, "PUT vhosts/other {}");
    must(&node, r#"PUT permissions/other/guest {"configure":".*","write":".*","read":".*"}"#);
    let mut bystander = AmqpClient::connect_to(node.amqp(), "other");
    bystander.declare("q");
    let connect = |device| MqttClient::connect(&node, &format!("id=d{device} durable"));
    (0..12).for_each(|device| assert_eq!(connect(device).ask("subscribe 1 config:1"), "suback 1 01"));
    let mut sender = MqttClient::connect(&node, "id=sender");
    (0..MESSAGES).for_each(|_| assert_eq!(sender.ask("publish config x^1000000 qos=1 id=1"), "puback 1"));

    // The backlog exceeds the buffers of a socket.
    let mut fleet: Vec<_> = (0..12).map(|_| MqttClient::over(crate::support::mqtt_client::socket(&node), 5)).collect();
    (0..).zip(&mut fleet).for_each(|(device, client)| client.say(&format!("connect id=d{device} durable")));
    until(|| node.stat(WAITS) > 0);
    bystander.publish("q", b"small");
    assert!(bystander.get("q").is_some());
    assert!(node.stat(HELD) <= 5 * MIB, "the budget and one privileged message");
    std::thread::scope(|scope| {
        for client in &fleet {
            let mut backlog = (&client.stream).take(MESSAGES * 1_000_000);
            scope.spawn(move || assert_eq!(io::copy(&mut backlog, &mut io::sink()).unwrap(), MESSAGES * 1_000_000));
        }
    });
}
