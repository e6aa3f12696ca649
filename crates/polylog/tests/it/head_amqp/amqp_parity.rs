// SPDX-License-Identifier: Apache-2.0
//! Fine points of RabbitMQ 4.0.5 that applications and monitoring tools rely on.

use crate::admin_http::management::{GUEST, ask};
use crate::support::amqp_client::{AmqpClient, Received, message_frames};
use crate::support::process::{Node, TestDir};
use head_amqp::wire::methods::{BasicAck, BasicGet, BasicQos, QueueBind, QueueDelete, QueuePurge};
use head_amqp::wire::{Method, Properties, frame};
use std::io::Write;

/// A node with the queue `q`, and a client.
fn start() -> (Node, AmqpClient, TestDir) {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    (node, client, dir)
}

fn expect_delivery(client: &mut AmqpClient, expected: &str) {
    let received = client.hear();
    assert!(matches!(&received, Received::Content(Method::BasicDeliver(_), body) if body == expected), "{received:?}");
}

#[test]
fn a_purge_or_delete_leaves_an_idle_consumer_its_message() {
    let (node, mut consumer, _dir) = start();
    consumer.consume("q", true);
    let purge = QueuePurge { queue: "q".into(), ..QueuePurge::default() }.into();
    let delete = QueueDelete { queue: "q".into(), ..QueueDelete::default() }.into();
    for method in [purge, delete] {
        let mut publisher = AmqpClient::connect(node.amqp());
        let mut frames = message_frames("q", &Properties::default(), b"kept");
        frame::put_method(&mut frames, 1, &method);
        publisher.stream.write_all(&frames).unwrap();
        expect_delivery(&mut consumer, "kept");
    }
}

#[test]
fn a_consumer_without_acknowledgements_waits_for_the_channels_window() {
    let (node, mut publisher, _dir) = start();
    let mut consumer = AmqpClient::connect(node.amqp());
    consumer.ask(1, BasicQos { prefetch_count: 1, global: true, ..BasicQos::default() });
    consumer.declare("no-ack");
    consumer.consume("q", false);
    consumer.consume("no-ack", true);
    publisher.publish("q", b"first");
    expect_delivery(&mut consumer, "first");
    publisher.publish("no-ack", b"second");
    assert_eq!(publisher.declare("no-ack"), 1);
    consumer.say(1, BasicAck { delivery_tag: 1, multiple: false });
    expect_delivery(&mut consumer, "second");
}

#[test]
fn only_an_impersonator_may_name_another_user() {
    let (node, _client, _dir) = start();
    let forge = || {
        let mut client = AmqpClient::connect(node.amqp());
        let properties = Properties { user_id: Some("ann".into()), ..Properties::default() };
        client.stream.write_all(&message_frames("q", &properties, b"x")).unwrap();
        client.hear()
    };
    assert!(matches!(forge(), Received::Method(Method::ChannelClose(_))));
    let tag = r#"PUT users/guest {"password":"guest","tags":"administrator,impersonator"}"#;
    assert_eq!(ask(&node, tag, GUEST).0, 204);
    assert!(matches!(forge(), Received::Method(Method::BasicAck(_))));
}

#[test]
fn tracing_copies_publishes_and_deliveries_but_no_traces() {
    let (node, mut client, _dir) = start();
    client.declare("trace");
    let exchange = "amq.rabbitmq.trace".into();
    let routing_key = "#".into();
    client.ask(1, QueueBind { queue: "trace".into(), exchange, routing_key, ..QueueBind::default() });
    client.publish("q", b"before");
    assert_eq!(ask(&node, r#"PUT vhosts/%2F {"tracing":true}"#, GUEST).0, 204);
    client.publish("q", b"during");
    client.get("q").unwrap();
    for expected in [("publish.", "during"), ("deliver.q", "before")] {
        client.say(1, BasicGet { queue: "trace".into(), no_ack: true });
        let Received::Content(Method::BasicGetOk(got), body) = client.hear() else { panic!("no {expected:?}") };
        assert!(got.routing_key == expected.0 && body == expected.1, "{got:?} {body:?}");
    }
    assert_eq!(ask(&node, r#"PUT vhosts/%2F {"tracing":false}"#, GUEST).0, 204);
    client.publish("q", b"after");
    assert_eq!(client.declare("trace"), 0);
}

#[test]
fn monitoring_tools_find_their_stats() {
    let (node, mut client, _dir) = start();
    assert_eq!(client.get("q"), None);
    client.publish("q", b"routed");
    client.publish("nowhere", b"dropped");
    // One more round trip lets the connection report its counters.
    client.declare("q");
    let metrics = node.get("/metrics").1.replace(r#"{protocol="amqp091"}"#, "");
    for sample in [
        "global_publishers 1",
        "channels_opened_total 1",
        "queues_declared_total 2",
        "queues_created_total 1",
        "global_messages_received_confirm_total 2",
        "global_messages_confirmed_total 2",
        "global_messages_unroutable_dropped_total 1",
        "global_messages_get_empty_total 1",
    ] {
        assert!(metrics.contains(&format!("\nrabbitmq_{sample}\n")), "{sample}");
    }
    let get = |path: &str| ask(&node, &format!("GET {path}"), GUEST).1;
    let row = &get("nodes")[0];
    for stat in ["mem_used", "mem_limit", "disk_free", "fd_used", "fd_total", "sockets_used", "processors"] {
        assert!(row[stat].as_u64() > Some(0), "{stat} in {row}");
    }
    let memory = get(&format!("nodes/{}/memory", row["name"].as_str().unwrap()));
    assert!(memory["memory"]["total"]["rss"].as_u64() > Some(0), "{memory}");
    let stats = &get("exchanges/%2F/amq.default")["message_stats"];
    assert!(stats["publish_in"] == 2 && stats["publish_out"] == 1, "{stats}");
    assert_eq!(get("vhosts")[0]["messages"], 1);
    assert_eq!(get("overview")["churn_rates"]["queue_created"], 1);
    assert_eq!(get("health/checks/protocol-listener/stomp")["status"], "failed");
}
