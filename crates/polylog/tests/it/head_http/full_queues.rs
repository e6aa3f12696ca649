// SPDX-License-Identifier: Apache-2.0
//! A full queue with `reject-publish` behind a topic, against the writers of every protocol.

use super::add_ann;
use crate::node::rights::administer;
use crate::support::amqp_client::{AmqpClient, Received, routed_frames};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir};
use crate::support::rocketmq_client::{RocketMqClient, SEND, request};
use crate::support::web_client::WebClient;
use head_amqp::wire::methods::{ChannelOpen, QueueBind};
use head_amqp::wire::{Method, Properties};
use std::io::Write;

/// Writes one record to the topic `t`. True if the broker has acknowledged the record.
type Writer = fn(&Node) -> bool;

const WRITERS: [(&str, Writer); 8] = [
    ("Kafka", |node| Client::connect(node.kafka).try_produce("t", &[b"x"]).is_ok()),
    ("Kafka's transaction", |node| {
        let mut client = Client::connect(node.kafka);
        client.try_open_transaction("a", "t", &[b"x"]).is_ok_and(|commit| client.call(3, &commit).error_code == 0)
    }),
    ("AMQP", |node| {
        let mut client = AmqpClient::connect(node.amqp());
        client.stream.write_all(&routed_frames("t", "k", &Properties::default(), b"x")).unwrap();
        matches!(client.hear(), Received::Method(Method::BasicAck(_)))
    }),
    ("RocketMQ", |node| {
        let fields = "producerGroup=g topic=t queueId=0 sysFlag=0 bornTimestamp=0 flag=0";
        let mut send = request(SEND, fields);
        send.body = "x".into();
        RocketMqClient::connect(node).call(&send).code == 0
    }),
    ("MQTT, QoS 1", |node| MqttClient::connect(node, "id=a").ask("publish site/a x qos=1 id=1") == "puback 1"),
    ("MQTT, QoS 2", |node| MqttClient::connect(node, "id=b").ask("publish site/a x qos=2 id=1") == "pubrec 1"),
    ("HTTP, topic", |node| is_accepted(node, "POST /topics/t x")),
    ("HTTP, exchange", |node| is_accepted(node, "POST /exchanges/t x")),
];

fn is_accepted(node: &Node, request: &str) -> bool {
    let answer = WebClient::connect(node).ask(request);
    assert!(answer.status == 202 || answer.error() == "429 queue_full", "{request}: {}", answer.error());
    answer.status == 202
}

#[test]
fn a_full_queue_refuses_writers_only_if_the_author_of_its_binding_may_configure_the_topic() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    administer(&node, "PUT /v1/topics/t {}");
    administer(&node, r#"POST /v1/mqtt/recordings {"filter":"site/#","topic":"t"}"#);
    administer(&node, r#"PUT /v1/queues/q {"arguments":{"x-max-length":1,"x-overflow":"reject-publish"}}"#);
    add_ann(&node);
    let mut ann = AmqpClient::open(node.amqp(), "ann", "secret").0;
    ann.ask(1, ChannelOpen::default());
    let [queue, exchange, routing_key] = ["q", "t", "#"].map(Into::into);
    ann.ask(1, QueueBind { queue, exchange, routing_key, ..QueueBind::default() });
    assert!(is_accepted(&node, "POST /queues/q x"));

    for (name, write) in WRITERS {
        assert!(!write(&node), "{name}");
    }
    assert_eq!(administer(&node, "GET /v1/topics/t/records?partition=0&offset=0")["records"], serde_json::json!([]));

    administer(&node, r#"PUT /v1/permissions/ann {"configure":"^q$","write":"^q$","read":".*"}"#);
    for (name, write) in WRITERS {
        assert!(write(&node), "{name}");
    }
    node.kill();
    let node = Node::start(&dir.data());
    assert_eq!(administer(&node, "GET /v1/queues/q")["ready"], 1 + WRITERS.len());
}

#[test]
fn a_reader_cannot_widen_the_refusal_of_an_administrators_binding() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    add_ann(&node);
    for request in [
        r#"PUT /v1/permissions/ann {"configure":"^[qx]$","write":"^[qx]$","read":".*"}"#,
        "PUT /v1/topics/t {}",
        r#"PUT /v1/routes/x {"type":"fanout"}"#,
        r#"PUT /v1/queues/q {"arguments":{"x-max-length":0,"x-overflow":"reject-publish"}}"#,
        r#"POST /v1/routes/t/bindings {"destination":"x","destination_type":"route","key":"rare"}"#,
    ] {
        administer(&node, request);
    }
    let mut ann = AmqpClient::open(node.amqp(), "ann", "secret").0;
    ann.ask(1, ChannelOpen::default());
    for source in ["x", "t"] {
        let [queue, exchange, routing_key] = ["q", source, "#"].map(Into::into);
        ann.ask(1, QueueBind { queue, exchange, routing_key, ..QueueBind::default() });
        assert!(is_accepted(&node, "POST /topics/t x"), "bound to {source}");
    }
    assert_eq!(administer(&node, "GET /v1/queues/q")["ready"], 1);
}
