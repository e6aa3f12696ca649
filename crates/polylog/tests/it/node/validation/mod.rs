// SPDX-License-Identifier: Apache-2.0
//! A checked topic takes only valid records, on every way of the table in `docs/internals/validation.md`.
//!
//! A subject demands JSON numbers, so `7` is a valid body and `x` is an invalid body. Each case has its own subject,
//! and so begins with a schema that the node has not compiled.

mod publishers;
mod unheard;

use crate::node::cluster_members::{self, counts, member};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::{Client, produce_request_to};
use crate::support::process::{LONG, Node, TestDir, until};
use crate::support::s3::Bucket;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use model::batch::{self, Batch, NewRecord, Numbering};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

const INVALID_RECORD: i16 = 87;

/// Sends `VERB path [body]` as `guest`.
fn ask(node: &Node, request: &str) -> (u16, Value) {
    let mut words = request.splitn(3, ' ');
    let verb = words.next().unwrap();
    let path = words.next().unwrap();
    let body = words.next().unwrap_or("");
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let headers = "Host: localhost\r\nConnection: close\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
    let content = format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(format!("{verb} {path} HTTP/1.1\r\n{headers}\r\n{content}").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    (text[9..12].parse().unwrap(), text.split_once("\r\n\r\n").unwrap().1.parse().unwrap_or_default())
}

#[track_caller]
fn ok(node: &Node, request: &str) -> Value {
    let (status, answer) = ask(node, request);
    assert!(status < 300, "{request}: {status} {answer}");
    answer
}

/// Registers a JSON Schema, whatever the earlier versions say, and returns its id.
fn register(node: &Node, subject: &str, schema: &Value) -> u32 {
    ok(node, &format!(r#"PUT /registry/config/{subject} {{"compatibility":"NONE"}}"#));
    let body = json!({ "schemaType": "JSON", "schema": schema.to_string() });
    ok(node, &format!("POST /registry/subjects/{subject}/versions {body}"))["id"].as_u64().unwrap() as u32
}

/// Creates a topic that demands numbers, and returns the schema's id.
fn checked(node: &Node, topic: &str, partition_count: u32) -> u32 {
    let change = json!({ "partition_count": partition_count, "settings": { "schema.validation": "full" } });
    ok(node, &format!("PUT /v1/topics/{topic} {change}"));
    register(node, &format!("{topic}-value"), &json!({ "type": "number" }))
}

/// The values of all partitions, one partition after another.
fn values(node: &Node, topic: &str) -> Vec<String> {
    let count = ok(node, &format!("GET /v1/topics/{topic}"))["partition_count"].as_u64().unwrap();
    let page = |at| ok(node, &format!("GET /v1/topics/{topic}/records?partition={at}&offset=0&limit=100"));
    let records = (0..count).flat_map(|at| page(at)["records"].as_array().unwrap().clone());
    records.map(|record| record["value"]["data"].as_str().unwrap_or("null").to_owned()).collect()
}

/// Waits until the topic holds these records, and the node has counted this many drops since its start.
#[track_caller]
fn expect(node: &Node, topic: &str, expected: &[&str], dropped_count: u64) {
    let look = || json!([values(node, topic), node.stat(r#"polylog_dropped_messages_total{reason="invalid"}"#)]);
    cluster_members::until(json!([expected, dropped_count]), look);
}

fn framed(id: u32, body: &str) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], body.as_bytes()].concat()
}

fn record(value: Option<&[u8]>) -> NewRecord {
    let timestamp_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    NewRecord { timestamp_ms, value: value.map(|value| value.to_vec().into()), ..NewRecord::default() }
}

fn send(client: &mut Client, (topic, partition): (&str, i32), batch: &Batch) {
    let mut request = produce_request_to(topic, partition, &[b""]);
    request.topic_data[0].partition_data[0].records = Some(batch.bytes().clone());
    client.send(9, &request);
}

fn receive(client: &mut Client) -> PartitionProduceResponse {
    let mut answer = client.receive::<kafka_protocol::messages::ProduceRequest>(9).unwrap();
    answer.responses.remove(0).partition_responses.remove(0)
}

/// The reason of the refusal, or `stored`.
fn produce(node: &Node, place: (&str, i32), records: &[NewRecord]) -> String {
    let mut client = Client::connect(node.kafka);
    send(&mut client, place, &batch::build(records, Numbering::NONE));
    let answer = receive(&mut client);
    assert!([0, INVALID_RECORD].contains(&answer.error_code), "{answer:?}");
    answer.error_message.map_or("stored".to_owned(), |reason| reason.to_string())
}

fn produce_one(node: &Node, place: (&str, i32), value: &[u8]) -> String {
    produce(node, place, &[record(Some(value))])
}

/// Runs a case with one shard and with four shards.
fn on_each_node(case: fn(&Node)) {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        case(&Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards)]));
    }
}

#[test]
fn the_settings_choose_between_ids_and_content() {
    on_each_node(|node| {
        let settings = json!({ "confluent.value.schema.validation": "true", "schema.subject": "shared" });
        ok(node, &format!("PUT /v1/topics/t {}", json!({ "partition_count": 2, "settings": settings })));
        let place = ("t", 1);
        let foreign = register(node, "other", &json!({}));
        assert!(produce_one(node, place, &framed(foreign, "1")).contains("no version of the subject shared"));
        let id = register(node, "shared", &json!({ "type": "number" }));
        assert_eq!(produce_one(node, place, &framed(id, "x")), "stored");
        assert!(produce_one(node, place, b"1").contains("carries no schema id"));
        assert_eq!(produce(node, place, &[record(None)]), "stored");
        let header = |id| vec![("__value_schema_id".into(), Some(framed(id, "").into()))];
        assert_eq!(produce(node, place, &[NewRecord { headers: header(id), ..record(Some(b"1")) }]), "stored");
        assert_ne!(produce(node, place, &[NewRecord { headers: header(foreign), ..record(Some(b"1")) }]), "stored");

        ok(node, r#"PATCH /v1/topics/t {"settings":{"schema.validation":"full"}}"#);
        assert_eq!(ok(node, "GET /v1/topics/t")["settings"]["validation"], "full");
        assert!(produce_one(node, place, &framed(id, "x")).contains("does not fit shared version 1"));
        assert_eq!(produce_one(node, place, b"1"), "stored");
        register(node, "shared", &json!({ "type": "boolean" }));
        assert!(produce_one(node, place, b"1").contains("does not fit shared version 2"));
        assert_eq!(produce_one(node, place, &framed(id, "1")), "stored");
        ok(node, "DELETE /registry/subjects/shared");
        assert!(produce_one(node, place, b"true").contains("has no schema yet"));

        let keys = json!({ "schema.validation": null, "confluent.value.schema.validation": null,
            "confluent.key.schema.validation": "true" });
        ok(node, &format!("PATCH /v1/topics/t {}", json!({ "settings": keys })));
        let keyed = |key: Vec<u8>| produce(node, place, &[NewRecord { key: Some(key.into()), ..record(Some(b"x")) }]);
        assert!(keyed(b"k".to_vec()).contains("the key carries no schema id"));
        assert_eq!(keyed(framed(register(node, "t-key", &json!({ "type": "string" })), "")), "stored");
        assert_eq!(ask(node, r#"PATCH /v1/topics/t {"settings":{"schema.validation":"yes"}}"#).0, 400);
        node.logged(&[("setting", "schema.validation"), ("object", "topic t"), ("protocol", "kafka")]);
        assert!(node.get("/metrics").1.contains(r#"setting="schema.validation""#));
    });
}

#[test]
fn large_and_small_batches_keep_their_order_beside_a_flood_of_unknown_ids() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    checked(&node, "t", 1);
    let mut flooder = Client::connect(node.kafka);
    let mut client = Client::connect(node.kafka);
    let unknown: Vec<_> = (1_000..21_000).map(|id| record(Some(&framed(id, "1")))).collect();
    send(&mut flooder, ("t", 0), &batch::build(&unknown, Numbering::NONE));
    // Every third body is too large for the shard's thread.
    let bodies: Vec<_> = (0..12).map(|n| format!("{n}{}", " ".repeat(if n % 3 == 0 { 600_000 } else { 0 }))).collect();
    for body in &bodies {
        send(&mut client, ("t", 0), &batch::build(&[record(Some(body.as_bytes()))], Numbering::NONE));
    }
    let offsets: Vec<i64> = bodies.iter().map(|_| receive(&mut client).base_offset).collect();
    assert_eq!(offsets, Vec::from_iter(0..12));
    assert_eq!(receive(&mut flooder).record_errors.len(), 256);
}

#[test]
fn checks_and_waiting_letters_outlast_a_kill_and_a_checkpoint() {
    let dir = TestDir::new();
    let start = || Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut node = start();
    checked(&node, "t", 2);
    checked(&node, "late", 1);
    ok(&node, r#"PUT /v1/exchanges/e {"type":"fanout","arguments":{"x-schema-subject":"t-value"}}"#);
    ok(&node, r#"PUT /v1/queues/q {"arguments":{"x-dead-letter-exchange":"late"}}"#);
    ["x", "1"].iter().for_each(|body| AmqpClient::connect(node.amqp()).publish("q", body.as_bytes()));
    for is_killed in [true, false] {
        if is_killed {
            node.kill();
        } else {
            assert_eq!(node.terminate(), 0);
        }
        node = start();
        for place in [("t", 0), ("t", 1)] {
            assert_eq!(produce_one(&node, place, b"1"), "stored");
            assert_ne!(produce_one(&node, place, b"x"), "stored");
        }
        assert_eq!(ask(&node, r#"POST /v1/messages {"exchange":"e","key":"","payload":"x"}"#).0, 400);
    }
    ok(&node, r#"PUT /v1/policies/p {"pattern":"^q$","definition":{"max-length":0}}"#);
    expect(&node, "late", &["1"], 2);
}

#[test]
fn a_schema_from_one_node_works_on_the_other_nodes_at_once() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| Node::from(member(&bucket, &dir, name, 2)));
    nodes.iter().for_each(|node| cluster_members::until(json!([1, 1]), || counts(node, 2)));
    checked(&nodes[0], "t", 2);
    until(|| ask(&nodes[1], "GET /v1/topics/t").0 == 200);
    let append = |node: &Node, partition: u32, value: &str| {
        let record = json!({ "partition": partition, "value": value });
        ask(node, &format!("POST /v1/topics/t/records {record}")).0
    };
    for number in 0..4 {
        let registrar = &nodes[number % 2];
        let publisher = &nodes[1 - number % 2];
        register(registrar, "t-value", &json!({ "const": number }));
        for partition in [0, 1] {
            assert_eq!(append(publisher, partition, &number.to_string()), 200);
            assert_eq!(append(publisher, partition, "x"), 400);
        }
    }
    for node in &nodes {
        assert_eq!(publishers::confirms(node, ("t", "k"), &["3", "x", "3"]), [true, false, true]);
    }
}
