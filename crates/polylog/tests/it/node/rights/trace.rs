// SPDX-License-Identifier: Apache-2.0
//! The trace of topics, queues and connections, and what a tenant learns from a trace.

use super::{SECRET, add_user, administer, create, grant, http, kafka, start};
use crate::node::cluster_members::cli;
use crate::support::amqp_client::{AmqpClient, Received, message_frames};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use crate::support::rocketmq_client::RocketMqClient;
use head_amqp::wire::Properties;
use head_amqp::wire::methods::{BasicAck, BasicReject};
use serde_json::{Value, json};
use std::io::Write;

/// Each step as its event, followed by the known `fields`.
fn steps(trace: &Value, fields: &[&str]) -> Vec<String> {
    let step = |step: &Value| {
        let known = fields.iter().filter_map(|name| step[name].as_str().or(step["by"][name].as_str()));
        step["event"].as_str().into_iter().chain(known).collect::<Vec<_>>().join(" ")
    };
    trace["steps"].as_array().unwrap().iter().map(step).collect()
}

fn trace(node: &Node, query: &str, fields: &[&str]) -> Vec<String> {
    steps(&administer(node, &format!("GET /v1/trace?{query}")), fields)
}

#[test]
fn a_topics_trace_names_the_clients_of_every_protocol_and_hides_them_from_a_tenant() {
    let (dir, mut node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic name=t");
    administer(&node, "PUT /v1/topics/t");
    let mut ann = kafka::connect(&node, "ann");
    ann.produce("t", &[b"a", b"b"]);
    AmqpClient::connect(node.amqp()).publish("t", b"k");
    let mut rocketmq = RocketMqClient::connect(&node);
    rocketmq.send("topic=t", "KEYS=k", "c");
    administer(&node, r#"POST /v1/mqtt/recordings {"filter":"site/#","topic":"t"}"#);
    let mut device = MqttClient::connect(&node, "id=device");
    assert!(device.ask("publish site/1 d qos=1 id=1").starts_with("puback 1"));
    ann.fetch_all("t", 1);
    administer(&node, "GET /v1/topics/t/records");
    rocketmq.pop("topic=t initMode=0");

    let fields = ["protocol", "user", "client", "group"];
    let of_one = ["published kafka ann tests", "delivered kafka ann tests", "delivered rocketmq guest g"];
    assert_eq!(trace(&node, "topic=t&offset=1", &fields), of_one);
    assert_eq!(trace(&node, "topic=t&offset=0", &fields), [of_one[0], of_one[2]]);
    let publishers = [2, 3, 4].map(|offset| trace(&node, &format!("topic=t&offset={offset}"), &fields).remove(0));
    assert_eq!(publishers, ["published amqp guest", "published rocketmq guest", "published mqtt guest device"]);

    let (_, seen) = http::send(&node, &format!("ann:{SECRET}"), "GET /v1/trace?topic=t&offset=1");
    assert_eq!(steps(&seen.parse().unwrap(), &fields), [of_one[0], of_one[1], "delivered rocketmq"]);
    let (code, printed) = cli(&node, &format!("trace show --topic t --offset 1 --data-dir {}", dir.data().display()));
    assert!(code == 0 && printed.lines().count() == 4, "{printed}");

    node.kill();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_TRACE_ENABLED", "false")]);
    assert_eq!(trace(&node, "topic=t&offset=1", &fields), of_one);
    let offset = Client::connect(node.kafka).produce("t", &[b"e"]);
    assert_eq!(trace(&node, &format!("topic=t&offset={offset}"), &fields), [""; 0]);
    create(&node, "queue", "q");
    assert_eq!(http::send(&node, "guest:guest", "POST /v1/traces?queue=q").0, 409);
}

#[test]
fn a_queue_is_traced_from_start_to_stop_across_a_restart() {
    let (dir, mut node) = start();
    create(&node, "queue", "q");
    AmqpClient::connect(node.amqp()).publish("q", b"before");
    administer(&node, "DELETE /v1/queues/q/messages");
    assert_eq!(cli(&node, &format!("trace start --queue q --for 1h --data-dir {}", dir.data().display())).0, 0);
    node.kill();

    let node = Node::start(&dir.data());
    assert_eq!(administer(&node, "GET /v1/traces")["traces"][0]["queue"], "q");
    let mut client = AmqpClient::connect(node.amqp());
    let properties = Properties { message_id: Some("order-7".into()), ..Properties::default() };
    client.stream.write_all(&message_frames("q", &properties, b"body")).unwrap();
    assert!(matches!(client.hear(), Received::Method(_)));
    client.get("q").unwrap();
    client.say(1, BasicReject { delivery_tag: 1, requeue: true });
    client.consume("q", false);
    assert!(matches!(client.hear(), Received::Content(..)));
    client.say(1, BasicAck { delivery_tag: 2, multiple: false });
    client.declare("q");
    let life = [
        "published guest order-7",
        "delivered guest order-7",
        "released guest",
        "delivered guest order-7",
        "acknowledged guest",
    ];
    assert_eq!(trace(&node, "queue=q&offset=1", &["user", "message_id"]), life);

    administer(&node, "DELETE /v1/traces?queue=q");
    AmqpClient::connect(node.amqp()).publish("q", b"after");
    assert_eq!(trace(&node, "queue=q", &["user", "message_id"]), life);
}

#[test]
fn a_connections_trace_holds_only_the_steps_of_that_connection() {
    let (_dir, node) = start();
    create(&node, "queue", "q");
    create(&node, "topic", "t");
    let mut traced = AmqpClient::connect(node.amqp());
    let id = administer(&node, "GET /v1/connections?protocol=amqp")["connections"][0]["id"].clone();
    administer(&node, &format!("POST /v1/traces?connection={id}"));
    AmqpClient::connect(node.amqp()).publish("q", b"other");
    traced.get("q").unwrap();
    traced.publish("t", b"own");
    assert_eq!(trace(&node, &format!("connection={id}"), &["name"]), ["delivered q", "published t"]);

    administer(&node, &format!(r#"POST /v1/traces?connection={id} {{"duration_ms":1}}"#));
    until(|| administer(&node, "GET /v1/traces")["traces"] == json!([]));
    traced.publish("q", b"late");
    assert_eq!(trace(&node, &format!("connection={id}"), &[]).len(), 2);
}

#[test]
fn steps_beyond_the_budget_become_a_gap() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    create(&node, "queue", "q");
    administer(&node, "PUT /v1/topics/t");
    administer(&node, r##"POST /v1/exchanges/t/bindings {"destination":"q","key":"#"}"##);
    administer(&node, "POST /v1/traces?queue=q");
    Client::connect(node.kafka).produce("t", &[&b"x"[..]; 20_000]);
    let last = administer(&node, "GET /v1/trace?queue=q&offset=19999");
    assert_eq!((steps(&last, &[]).len(), last["gaps"].as_array().unwrap().len()), (0, 1));
    assert_eq!(trace(&node, "queue=q&offset=0", &[]), ["published"]);
    assert!(node.stat("polylog_system_entries_dropped_total{topic=\"trace\"}") > 10_000);
    let stored = administer(&node, "GET /v1/topics/trace?namespace=$system")["partitions"][0]["stored_bytes"].clone();
    assert!(stored.as_u64().unwrap() <= 256 * 1024, "{stored}");
}
