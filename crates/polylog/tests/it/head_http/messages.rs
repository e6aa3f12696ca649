// SPDX-License-Identifier: Apache-2.0
//! Publishing, and receiving with receipts.

use super::{add_ann, permit_ann, start};
use crate::node::cluster_members::{counts, member, until as until_equal};
use crate::node::rights::administer;
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, until};
use crate::support::s3::Bucket;
use crate::support::web_client::WebClient;
use serde_json::{Value, json};
use std::io::Read;
use std::net::Shutdown;

fn column(answer: &Value, field: &str) -> Vec<Value> {
    answer["messages"].as_array().unwrap().iter().map(|message| message[field].clone()).collect()
}

fn resolve(client: &mut WebClient, target: &str, receipts: &[Value]) -> Value {
    client.ok(&format!("POST {target} {}", json!({ "receipts": receipts })))["results"].take()
}

/// Each receive takes from one shard.
fn receive_all(client: &mut WebClient, group: &str, count: usize) -> Vec<Value> {
    let mut receipts = Vec::new();
    while receipts.len() < count {
        let answer = client.ok(&format!("POST {group}/receive?count=100&wait_s=50&invisible_s=3600"));
        receipts.extend(column(&answer, "receipt"));
    }
    receipts
}

#[test]
fn a_message_keeps_its_parts_and_each_refusal_has_its_status() {
    let dir = TestDir::new();
    let node = start(&dir, &[]);
    administer(&node, r#"PUT /v1/exchanges/x {"type":"topic"}"#);
    administer(&node, r#"POST /v1/exchanges/x/bindings {"destination":"q","key":"orders.*"}"#);
    administer(&node, r#"PUT /v1/queues/full {"arguments":{"x-max-length":0,"x-overflow":"reject-publish"}}"#);
    administer(&node, r#"PUT /v1/topics/latest {"settings":{"cleanup.policy":"compact"}}"#);
    let mut client = WebClient::connect(&node).with("Content-Type", "text/plain").with("Polylog-Header-Subject", "own");
    client = client.with("Polylog-Header-Trace", "é");
    assert_eq!(client.ok("POST /exchanges/x?subject=orders.new&key=a+b one"), json!({ "count": 1, "copies": 1 }));
    assert_eq!(client.ok("POST /exchanges/x?subject=other lost")["copies"], 0);
    assert_eq!(client.ok("POST /exchanges/amq.topic lost")["copies"], 0);
    let mut message = client.ok("POST /queues/q/receive")["messages"][0].take();
    message.as_object_mut().unwrap().retain(|field, _| field != "receipt" && field != "timestamp_ms");
    let headers = json!({ "content-type": "text/plain", "trace": "é" });
    assert_eq!(
        message,
        json!({ "deliveries": 1, "key": "a b", "subject": "orders.new", "body": "one", "headers": headers })
    );

    assert_eq!(client.ok("POST /topics/latest?key=k \u{1}"), json!({ "count": 1, "partition": 0, "offset": 0 }));
    assert_eq!(Client::connect(node.kafka).fetch_all("latest", 0), ["\u{1}"]);
    assert_eq!(column(&client.ok("POST /topics/latest/groups/g/receive"), "body_base64"), ["AQ=="]);
    client.ok("POST /queues/q?delay_s=1 late");
    client.ok("POST /queues/q early");
    let mut receive = || column(&client.ok("POST /queues/q/receive?wait_s=50"), "body").remove(0);
    let mut bodies = [receive(), receive()];
    bodies.sort_by_key(Value::to_string);
    assert_eq!(bodies, ["early", "late"]);
    client.ok("POST /queues/q?delay_s=3600 later");
    assert_eq!(client.ok("POST /queues/q/receive"), json!({ "messages": [] }));

    let mut consumer = AmqpClient::connect(node.amqp());
    consumer.declare("consumed");
    consumer.consume("consumed", true);
    let large = format!("POST /topics/t {}", "x".repeat(2 << 20));
    for (request, error) in [
        ("POST /topics/missing", "404 not_found"),
        ("POST /queues/missing", "404 not_found"),
        ("POST /queues/missing?delay_s=5", "404 not_found"),
        ("POST /exchanges/missing", "404 not_found"),
        ("POST /queues/missing/receive", "404 not_found"),
        ("POST /queues/q/burn", "404 not_found"),
        ("GET /queues/q/receive", "405 wrong_method"),
        ("POST /topics/t?delay=5", "400 malformed"),
        ("POST /topics/t?delay_s=-1", "400 malformed"),
        ("POST /topics/%00", "400 malformed"),
        ("POST /queues/q/ack [[[", "400 malformed"),
        ("POST /topics/latest", "422 invalid_message"),
        ("POST /topics/latest?delay_s=5", "422 invalid_message"),
        ("POST /queues/consumed/receive", "409 conflict"),
        ("POST /queues/full", "429 queue_full"),
        (&large, "413 too_large"),
    ] {
        assert_eq!(client.ask(request).error(), error, "{request:.60}");
    }
    assert_eq!(node.stat(r#"polylog_requests_total{protocol="web",api="publish",error_code="429"}"#), 1);
    assert!(administer(&node, "GET /v1/connections").to_string().contains(r#""protocol":"web""#));
}

#[test]
fn receipts_survive_a_kill_and_work_only_where_they_come_from() {
    let dir = TestDir::new();
    let mut node = start(&dir, &[]);
    let mut client = WebClient::connect(&node);
    (0..12).for_each(|key| drop(client.ok(&format!("POST /topics/t?key={key} x"))));
    client.ok("POST /queues/q x");
    let of_group = receive_all(&mut client, "/topics/t/groups/g", 12);
    let of_queue = receive_all(&mut client, "/queues/q", 1);
    node.kill();

    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let client = &mut WebClient::connect(&node);
    let foreign = [of_group[0].clone(), json!("nonsense"), json!("A".repeat(32))];
    assert_eq!(resolve(client, "/queues/q/ack", &foreign), json!(["invalid", "invalid", "invalid"]));
    assert_eq!(resolve(client, "/topics/t/groups/g/ack", &of_queue), json!(["invalid"]));
    assert_eq!(resolve(client, "/topics/t/groups/other/ack", &of_group[..1]), json!(["expired"]));
    assert_eq!(resolve(client, "/topics/t/groups/g/ack", &of_group[1..]), json!(vec!["ok"; 11]));
    let group = administer(&node, "GET /v1/groups/g");
    assert_eq!((&group["protocol"], &group["unfinished"]["leased"]), (&json!("web"), &json!(1)));
    assert_eq!(resolve(client, "/topics/t/groups/g/release", &of_group[..1]), json!(["ok"]));
    assert_eq!(administer(&node, "GET /v1/groups?protocol=web")["groups"][0]["lag"], 1);
    assert_eq!(column(&client.ok("POST /topics/t/groups/g/receive?count=9"), "deliveries"), [2]);
    administer(&node, "DELETE /v1/groups/g");
    assert_eq!(client.ok("POST /topics/t/groups/g/receive?from=end"), json!({ "messages": [] }));

    assert_eq!(resolve(client, "/queues/q/extend?invisible_s=1", &of_queue), json!(["ok"]));
    let again = client.ok("POST /queues/q/receive?wait_s=50");
    assert_eq!(resolve(client, "/queues/q/ack", &of_queue), json!(["expired"]));
    let acks = [(); 2].map(|()| resolve(client, "/queues/q/ack", &column(&again, "receipt")));
    assert_eq!(acks, [json!(["ok"]), json!(["gone"])]);
}

#[test]
fn a_poll_that_loses_its_client_or_its_right_counts_no_delivery() {
    let dir = TestDir::new();
    let node = start(&dir, &[]);
    add_ann(&node);
    let connection_count = || administer(&node, "GET /v1/connections")["connections"].as_array().unwrap().len();
    let mut leaving = WebClient::connect(&node);
    let mut revoked = WebClient::log_in(&node, "ann", "secret");
    leaving.say("POST /queues/q/receive?wait_s=50");
    revoked.say("POST /queues/q/receive?wait_s=50");
    until(|| connection_count() == 2);
    drop(leaving);
    until(|| connection_count() == 1);
    permit_ann(&node, "^$");
    let mut client = WebClient::connect(&node);
    client.ok("POST /queues/q x");
    assert_eq!(revoked.hear().error(), "403 denied");
    assert_eq!(column(&client.ok("POST /queues/q/receive?wait_s=50"), "deliveries"), [1]);
}

#[test]
fn pipelined_requests_are_answered_in_order_until_the_first_ambiguous_one() {
    let dir = TestDir::new();
    let node = start(&dir, &[]);
    let mut client = WebClient::connect(&node);
    let post = "POST /queues/q HTTP/1.1\r\nHost: localhost\r\n";
    client.write(&format!("{post}Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"));
    assert_eq!(client.hear().status, 100);
    client.write("1\r\no\r\n2\r\nne\r\n0\r\n\r\n");
    client.say("POST /queues/q two");
    client.say("POST /queues/q/receive?count=9");
    let smuggled = format!("0\r\n\r\n{post}Content-Length: 0\r\n\r\n");
    client.write(&format!("{post}Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n{smuggled}"));
    let answers = [(); 5].map(|()| client.hear());
    assert_eq!(answers.each_ref().map(|answer| answer.status), [202, 202, 200, 400, 0]);
    assert_eq!(column(&answers[2].body.parse().unwrap(), "body"), ["one", "two"]);

    // A client of HTTP/1.0 closes its side, and reads up to the end of the connection.
    let mut old = WebClient::connect(&node);
    let mut text = String::new();
    WebClient::connect(&node).ok(&format!("POST /queues/q {}", "x".repeat(3 << 20)));
    old.write("POST /queues/q/receive?count=9 HTTP/1.0\r\n\r\n");
    old.stream.get_ref().shutdown(Shutdown::Write).unwrap();
    old.stream.read_to_string(&mut text).unwrap();
    assert_eq!(column(&text.split_once("\r\n\r\n").unwrap().1.parse().unwrap(), "deliveries"), [1]);
}

#[test]
fn any_node_of_a_cluster_serves_any_receipt_and_a_stream_outlives_an_owner() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| until_equal(json!([1, 1]), || counts(node, 2)));
    administer(&nodes[0], r#"PUT /v1/topics/t {"partition_count":2}"#);
    let [mut first, mut second, mut stream] = [0, 1, 1].map(|at| WebClient::connect(&nodes[at]));
    until(|| stream.ask("GET /topics/t/events").status == 200);
    let keys = ["a", "b", "c", "d"];
    let partitions = keys.map(|key| first.ok(&format!("POST /topics/t?key={key} before"))["partition"].take());
    assert!(partitions.contains(&json!(0)) && partitions.contains(&json!(1)));
    let receipts = receive_all(&mut first, "/topics/t/groups/g", 4);
    assert_eq!(resolve(&mut second, "/topics/t/groups/g/ack", &receipts), json!(vec!["ok"; 4]));

    nodes[0].kill();
    for key in keys {
        until(|| {
            let answer = second.ask(&format!("POST /topics/t?key={key} after"));
            assert!(answer.status == 202 || answer.header("retry-after").is_some(), "{answer:?}");
            answer.status == 202
        });
    }
    // A publish whose outcome was unknown may be there twice.
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < 2 * keys.len() {
        let event = stream.event();
        assert!(event.kind.is_empty() && !event.id.is_empty(), "{event:?}");
        seen.insert(format!("{} {}", event.data["key"], event.data["body"]));
    }
}
