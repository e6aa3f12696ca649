// SPDX-License-Identifier: Apache-2.0
//! The places where a quota or a pause meets a close, a withdrawn right, a refusal or a loop.

use super::{SECRET, http, populate, set_quota};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use head_amqp::wire::Method;
use head_amqp::wire::methods::{ChannelOpen, ConnectionClose, ConnectionCloseOk, QueueDelete};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use serde_json::json;
use std::io::Read;

const VHOST: (&str, &str) = ("namespace", "/");

fn start() -> (TestDir, Node) {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_TAIL_BYTES_MAX", "4MiB")]);
    populate(&node);
    (dir, node)
}

/// Opens a channel without confirms.
fn open(node: &Node, user: &str) -> AmqpClient {
    let (mut client, _) = AmqpClient::open(node.amqp(), user, SECRET);
    client.ask(1, ChannelOpen::default());
    client
}

#[test]
fn a_clean_close_under_overload_keeps_the_messages_before_it() {
    let (_dir, node) = start();
    let clients: Vec<_> = (0..40).map(|_| open(&node, "ann")).collect();
    std::thread::scope(|threads| {
        for mut client in clients {
            threads.spawn(move || {
                client.send("q", &vec![0; 1_000_000]);
                assert!(matches!(client.ask(0, ConnectionClose::default()), Method::ConnectionCloseOk(_)));
            });
        }
    });
    assert_eq!(AmqpClient::connect(node.amqp()).declare("q"), 40);
}

#[test]
fn a_command_that_waits_for_a_debt_loses_a_withdrawn_right() {
    let (_dir, node) = start();
    set_quota(&node, VHOST, "in_bytes_per_s", Some(1000));
    AmqpClient::connect(node.amqp()).publish("q", &[0; 5000]);
    let mut late = open(&node, "ann");
    let mut frames = crate::support::amqp_client::message_frames("q", &Default::default(), b"late");
    head_amqp::wire::frame::put_method(&mut frames, 1, &QueueDelete { queue: "q".into(), ..Default::default() }.into());
    std::io::Write::write_all(&mut late.stream, &frames).unwrap();
    node.logged(&[("user", "ann"), ("setting", "in_bytes_per_s")]);
    http(&node, "PUT /api/permissions/%2F/ann", &json!({ "configure": "", "write": "", "read": "" })).unwrap();
    set_quota(&node, VHOST, "in_bytes_per_s", None);
    node.logged(&[("user", "ann"), ("setting", "permission")]);
    assert_eq!(AmqpClient::connect(node.amqp()).declare("q"), 1);
}

#[test]
fn a_refused_count_of_partitions_leaves_no_debt() {
    let (_dir, node) = start();
    set_quota(&node, VHOST, "declarations_per_s", Some(100));
    let topic = CreatableTopic::default().with_name(TopicName("huge".into())).with_replication_factor(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic.with_num_partitions(i32::MAX)]);
    assert_ne!(Client::connect(node.kafka).call(4, &request.with_timeout_ms(60_000)).topics[0].error_code, 0);
    http(&node, "PUT /v1/queues/other", &json!({})).unwrap();
}

#[test]
fn a_full_vhost_lets_refused_publishers_subscribe_and_leave() {
    let (_dir, node) = start();
    set_quota(&node, VHOST, "stored_bytes_max", Some(1000));
    AmqpClient::connect(node.amqp()).publish("q", &[0; 2000]);

    let mut device = MqttClient::connect(&node, "id=a");
    let packets = ["publish t x", "subscribe 1 u:0"].map(|line| crate::support::mqtt_client::lines::encode(line, 5));
    std::io::Write::write_all(&mut device.stream, &packets.concat()).unwrap();
    assert_eq!(device.hear(), "suback 1 00");

    let mut client = open(&node, "ann");
    client.send("q", b"refused");
    client.hear();
    client.say(0, ConnectionCloseOk::default());
    // A connection that stayed paused would end only at the close's timeout of 30 s.
    client.stream.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
    assert_eq!(client.stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_loop_of_dead_letters_stops_at_twice_the_stored_quota() {
    let (_dir, node) = start();
    for (request, body) in [
        ("PUT /v1/exchanges/fan", json!({ "type": "fanout" })),
        ("PUT /v1/queues/loop", json!({ "arguments": { "x-dead-letter-exchange": "fan" } })),
        ("POST /v1/exchanges/fan/bindings", json!({ "destination": "loop" })),
        ("POST /v1/exchanges/fan/bindings", json!({ "destination": "q" })),
    ] {
        http(&node, request, &body).unwrap();
    }
    set_quota(&node, VHOST, "stored_bytes_max", Some(100_000));
    let mut client = AmqpClient::connect(node.amqp());
    client.publish("loop", &[0; 20_000]);
    let reject = json!({ "settlement": "reject", "payload_bytes_max": 1 });
    for _ in 0..40 {
        http(&node, "POST /v1/queues/loop/take", &reject).unwrap();
    }
    until(|| client.declare("q") > 0);
    assert!(client.declare("q") <= 12);
}
