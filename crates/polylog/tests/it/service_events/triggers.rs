// SPDX-License-Identifier: Apache-2.0
//! Triggers with real clients, real kills and real take-overs. The crate's own tests cover each rule alone.

use crate::node::cluster_members::{cli, column, counts, member, until as until_equal};
use crate::node::rights::{administer, http};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, Node, TestDir, until};
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::s3::Bucket;
use crate::support::s3::wire::{self, Message};
use crate::support::web_client::{self, WebClient};
use model::compression::{Compression, compress};
use serde_json::{Value, json};
use std::ops::Range;

const SHARDS: [(&str, &str); 1] = [("POLYLOG_SHARDS", "2")];
const TO_BOTH: &str = r#"PUT /v1/triggers/t {"topic":"bus","targets":[{"topic":"copy"},{"queue":"out"}]}"#;

/// Consecutive topics of one partition lie on different shards.
fn add_bus(node: &Node) {
    for request in ["PUT /v1/topics/bus {}", "PUT /v1/topics/copy {}", "PUT /v1/queues/out {}"] {
        administer(node, request);
    }
}

fn produce(node: &Node, numbers: Range<usize>) {
    let mut client = Client::connect(node.kafka);
    let values = Vec::from_iter(numbers.map(|it| it.to_string()));
    for chunk in values.chunks(50) {
        client.produce("bus", &Vec::from_iter(chunk.iter().map(String::as_bytes)));
    }
}

/// Waits for the last number, and expects each number once and in order at both targets.
fn expect_numbers(node: &Node, count: usize) {
    let expected = Vec::from_iter((0..count).map(|number| number.to_string()));
    let copies = || Client::connect(node.kafka).fetch_all("copy", 0);
    until(|| copies().last().is_some_and(|last| *last == expected[count - 1]));
    assert_eq!(copies(), expected);
    let mut client = AmqpClient::connect(node.amqp());
    assert_eq!(client.declare("out") as usize, count);
    assert_eq!(client.get("out").unwrap().1, "0");
}

fn take_all(node: &Node, queue: &str) -> Vec<String> {
    let mut client = AmqpClient::connect(node.amqp());
    std::iter::from_fn(|| Some(String::from_utf8(client.get(queue)?.1.to_vec()).unwrap())).collect()
}

#[test]
fn patterns_transforms_and_trials_read_data_with_a_schema_and_an_unknown_schema_makes_a_dead_letter() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &SHARDS);
    add_bus(&node);
    let register = |subject: &str, field: &str| {
        let schema = json!({ "type": "record", "name": "R", "fields": [{ "name": field, "type": "int" }] });
        let body = json!({ "schema": schema.to_string() });
        administer(&node, &format!("POST /registry/subjects/{subject}/versions {body}"));
    };
    register("bus-value", "n");
    let targets = json!([{ "topic": "copy" }, { "queue": "out", "transform": { "path": "$.data" } }]);
    let trigger = json!({ "topic": "bus", "pattern": { "data": { "n": [1, 3] } }, "targets": targets });
    administer(&node, &format!("PUT /v1/triggers/t {trigger}"));
    // Avro writes twice the number. The last record names the second schema.
    Client::connect(node.kafka).produce("bus", &[b"\0\0\0\0\x01\x04", b"\0\0\0\0\x01\x02", b"\0\0\0\0\x02\x06"]);
    until(|| administer(&node, "GET /v1/triggers/t")["dead_letters"] == 2);
    until(|| take_all(&node, "out") == [r#"{"n":1}"#]);
    until(|| Client::connect(node.kafka).fetch_all("copy", 0) == ["\0\0\0\0\x01\x02"]);
    let tested = administer(&node, "POST /v1/triggers/t/test {}")["events"].take();
    assert_eq!([&tested[1]["matched"], &tested[2]["matched"]], [true, false]);
    assert!(tested[0]["error"].as_str().unwrap().contains("names a schema"), "{tested}");

    register("other-value", "n2");
    let changed = json!({ "pattern": { "data": { "n2": [3] } } });
    administer(&node, &format!("PUT /v1/triggers/t {changed}"));
    // The router remembers for a second that the schema was missing.
    until(|| {
        cli(&node, "trigger redrive t --yes");
        take_all(&node, "out") == [r#"{"n":1}"#, r#"{"n2":3}"#]
    });
}

#[test]
fn patterns_transforms_and_trials_inflate_first_with_or_without_a_schema() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &SHARDS);
    add_bus(&node);
    let schema = json!({ "type": "record", "name": "R", "fields": [{ "name": "n", "type": "int" }] });
    administer(&node, &format!("POST /registry/subjects/s/versions {}", json!({ "schema": schema.to_string() })));
    let targets = json!([{ "queue": "out", "transform": { "path": "$.data" } }]);
    let trigger = json!({ "topic": "bus", "pattern": { "data": { "n": [7] } }, "targets": targets });
    administer(&node, &format!("PUT /v1/triggers/t {trigger}"));
    for plain in [&br#"{"n":7}"#[..], b"\0\0\0\0\x01\x0e"] {
        let body = compress(Compression::Gzip, plain).unwrap();
        let head = "POST /topics/bus HTTP/1.1\r\nHost: localhost\r\nContent-Encoding: gzip\r\nContent-Length:";
        let head = format!("{head} {}\r\n\r\n", body.len());
        assert_eq!(Message { head, body }.send_to(web_client::address(&node)).unwrap().status(), 202);
    }
    until(|| administer(&node, "GET /v1/queues/out")["ready"] == 2);
    assert_eq!(take_all(&node, "out"), [r#"{"n":7}"#; 2]);
    let tested = administer(&node, "POST /v1/triggers/t/test {}")["events"].take();
    assert_eq!([&tested[0]["matched"], &tested[1]["matched"]], [true, true]);
}

#[test]
fn kills_neither_lose_nor_repeat_a_copy() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), &SHARDS);
    add_bus(&node);
    administer(&node, TO_BOTH);
    for round in 0..3 {
        produce(&node, round * 500..(round + 1) * 500);
        node.kill();
        node = Node::start_with(&dir.data(), &SHARDS);
    }
    // A clean stop leaves the cursors in a checkpoint.
    assert_eq!(node.terminate(), 0);
    let node = Node::start_with(&dir.data(), &SHARDS);
    produce(&node, 1_500..1_501);
    expect_numbers(&node, 1_501);
}

#[test]
fn the_least_privileged_user_gets_the_committed_events_of_all_protocols_and_redrives() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &SHARDS);
    let permit = |write: &str| {
        let rights = json!({ "configure": r"^trigger\.t", "write": write, "read": r"^bus$|^trigger\.t" });
        administer(&node, &format!("PUT /v1/permissions/ann {rights}"));
    };
    let ann = |request: &str| {
        let (status, body) = http::send(&node, "ann:secret", request);
        assert!(status < 300, "{request}: {status} {body}");
        body.parse().unwrap_or(Value::Null)
    };
    let stat = |name: &str, expected: Value| until_equal(expected, || ann("GET /v1/triggers/t")[name].clone());
    add_bus(&node);
    administer(&node, r#"PUT /v1/users/ann {"password":"secret"}"#);
    administer(&node, r#"POST /v1/mqtt/recordings {"filter":"devices/#","topic":"bus"}"#);
    permit(r"^out$|^trigger\.t$");
    let target = json!({ "queue": "out", "transform": { "path": "$.data.by" } });
    let new = json!({ "topic": "bus", "pattern": { "data": { "by": [{ "exists": true }] } }, "targets": [target] });
    let mut kafka = Client::connect(node.kafka);
    kafka.produce("bus", &[br#"{"by":0}"#]);
    ann(&format!("PUT /v1/triggers/t {new}"));

    let abort = kafka.open_transaction("aborted", "bus", &[br#"{"by":0}"#]).with_committed(false);
    let commit = kafka.open_transaction("committed", "bus", &[br#"{"by":1}"#, br#"{"other":0}"#]);
    assert_eq!([kafka.call(3, &abort).error_code, kafka.call(3, &commit).error_code], [0, 0]);
    stat("delivered", json!(1));
    AmqpClient::connect(node.amqp()).publish("bus", br#"{"by":2}"#);
    stat("delivered", json!(2));
    assert_eq!(MqttClient::connect(&node, "id=d").ask(r#"publish devices/d {"by":3} qos=1 id=1"#), "puback 1");
    stat("delivered", json!(3));
    RocketMqClient::connect(&node).send("topic=bus", "TAGS=paid", r#"{"by":4}"#);
    stat("delivered", json!(4));
    let web = node.ready["web"][0]["address"].as_str().unwrap().parse().unwrap();
    let head = "POST /topics/bus HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8\r\n\r\n".to_owned();
    assert_eq!(Message { head, body: br#"{"by":5}"#.into() }.send_to(web).unwrap().status(), 202);
    stat("delivered", json!(5));
    assert_eq!(take_all(&node, "out"), ["1", "2", "3", "4", "5"]);

    permit("^$");
    stat("reason", json!("the owner ann lacks the right to write queue out"));
    kafka.produce("bus", &[br#"{"by":6}"#]);
    administer(&node, "DELETE /v1/queues/out");
    permit(r"^out$|^trigger\.t$");
    stat("dead_letters", json!(1));
    administer(&node, "PUT /v1/queues/out {}");
    ann("POST /v1/triggers/t/redrive {}");
    stat("delivered", json!(6));
    assert_eq!(take_all(&node, "out"), ["6"]);

    administer(&node, "DELETE /v1/topics/bus");
    stat("state", json!("stopped"));
    assert_eq!(node.get("/v1/queues/trigger.t.dead").0, 200);
}

#[test]
fn hops_end_a_circle_through_a_webhooks_replies() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_EGRESS_ALLOW", "127.0.0.1")]);
    let endpoint = wire::serve(|_| {
        let Message { head, body } = Message::response(200, "");
        let attributes = "\r\nce-specversion: 1.0\r\nce-id: 1\r\nce-source: /echo\r\nce-type: again\r\n";
        Some(Message { head: head.replacen("\r\n", attributes, 1), body })
    });
    add_bus(&node);
    administer(&node, &format!(r#"PUT /v1/webhooks/echo {{"url":"http://{endpoint}/","reply_topic":"bus"}}"#));
    administer(&node, r#"PUT /v1/triggers/t {"topic":"bus","targets":[{"webhook":"echo"}]}"#);
    produce(&node, 0..1);
    until(|| administer(&node, "GET /v1/webhooks/echo")["dead_letters"] == 1);
    // The trigger and the reply each count as a hop.
    assert_eq!(administer(&node, "GET /v1/triggers/t")["delivered"], 8);
}

#[test]
fn encoding_and_trace_reach_receivers_and_endpoints_and_new_settings_survive_a_kill() {
    let dir = TestDir::new();
    let settings = [("POLYLOG_EGRESS_ALLOW", "127.0.0.1")];
    let mut node = Node::start_with(&dir.data(), &settings);
    let (sender, requests) = std::sync::mpsc::channel();
    let endpoint = wire::serve(move |request| sender.send(request).ok().map(|()| Message::response(500, "")));
    add_bus(&node);
    for name in ["whole", "part"] {
        let new =
            json!({ "url": format!("http://{endpoint}/{name}"), "attempts_max": 1, "forwarded_headers": ["Tenant"] });
        administer(&node, &format!("PUT /v1/webhooks/{name} {new}"));
    }
    let part = json!({ "webhook": "part", "transform": { "path": "$.data.n" } });
    let targets = json!([{ "webhook": "whole" }, part, { "queue": "out", "group_path": "$.data.n" }]);
    let new = json!({ "topic": "bus", "pattern": { "data": { "n": [7] } }, "targets": targets });
    administer(&node, &format!("PUT /v1/triggers/t {new}"));
    node.kill();
    let node = Node::start_with(&dir.data(), &settings);

    let gzip = compress(Compression::Gzip, br#"{"n":7}"#).unwrap();
    let head = format!(
        "POST /topics/bus HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\nContent-Encoding: gzip\r\n\
         traceparent: 00-1-2-01\r\ntracestate: a=1\r\ntracestate: b=2\r\nPolylog-Header-Tenant: x\r\n\r\n",
        gzip.len()
    );
    assert_eq!(Message { head, body: gzip.clone() }.send_to(web_client::address(&node)).unwrap().status(), 202);
    let received = WebClient::connect(&node).ok("POST /queues/out/receive?wait_s=50")["messages"][0].take();
    let headers = ["content-encoding", "traceparent", "tracestate"].map(|name| received["headers"][name].clone());
    assert_eq!((headers, &received["key"]), (["gzip", "00-1-2-01", "a=1,b=2"].map(Value::from), &json!("7")));
    for name in ["whole", "part"] {
        until(|| administer(&node, &format!("GET /v1/webhooks/{name}"))["dead_letters"] == 1);
    }
    let requests = Vec::from_iter(requests.try_iter());
    assert_eq!(requests.len(), 2);
    for Message { head, body } in requests {
        let is_whole = head.starts_with("POST /whole");
        assert!(["traceparent: 00-1-2-01", "tracestate: a=1,b=2", "tenant: x"].iter().all(|it| head.contains(it)));
        assert_eq!(head.contains("content-encoding: gzip"), is_whole, "{head}");
        assert_eq!(body, if is_whole { &gzip[..] } else { b"7" });
    }
}

#[test]
fn text_beyond_ascii_reaches_an_endpoint_in_configured_forwarded_and_trace_headers() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_EGRESS_ALLOW", "127.0.0.1")]);
    let (sender, requests) = std::sync::mpsc::channel();
    let endpoint = wire::serve(move |request| sender.send(request).ok().map(|()| Message::response(200, "")));
    add_bus(&node);
    let url = format!("http://{endpoint}/");
    let new = json!({ "url": url, "headers": { "team": "Zürich" }, "forwarded_headers": ["city"] });
    administer(&node, &format!("PUT /v1/webhooks/hook {new}"));
    administer(&node, r#"PUT /v1/triggers/t {"topic":"bus","targets":[{"webhook":"hook"}]}"#);

    let head = "POST /topics/bus HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\
                traceparent: 00-1-2-01\r\ntracestate: a=é\r\nPolylog-Header-City: 杭州\r\n\r\n";
    let publish = Message { head: head.to_owned(), body: b"{}".into() };
    assert_eq!(publish.send_to(web_client::address(&node)).unwrap().status(), 202);
    let Message { head, .. } = requests.recv_timeout(LONG).expect("the endpoint gets a request");
    for line in ["team: Zürich", "city: 杭州", "tracestate: a=é"] {
        assert!(head.lines().any(|sent| sent == line), "{line} in {head}");
    }
}

#[test]
fn a_move_and_the_death_of_the_owner_neither_lose_nor_repeat_a_copy() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let mut nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| until_equal(json!([1, 1]), || counts(node, 2)));
    let owner = column(&nodes[0], "shards", "node")[0].as_u64().unwrap() as usize;
    nodes.rotate_left(owner);
    let [first, second] = &mut nodes;
    add_bus(first);
    administer(first, TO_BOTH);
    produce(first, 0..150);
    // The router leaves the first node with its home shard, and returns when the second node dies.
    until(|| cli(first, &format!("shard move 0 --to {}", 1 - owner)).0 == 0);
    until_equal(json!(1 - owner), || column(second, "shards", "node")[0].clone());
    produce(second, 150..300);
    second.kill();
    until_equal(json!(2), || counts(first, 2)[owner].clone());
    produce(first, 300..301);
    expect_numbers(first, 301);
}
