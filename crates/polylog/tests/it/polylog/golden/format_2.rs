// SPDX-License-Identifier: Apache-2.0
//! The oldest fixture: a data directory of format 2, from a build before 0.1.0.
//!
//! Two runs of the broker wrote the same kinds of objects. The run `spilled` stopped cleanly, so its objects lie in
//! checkpoints and segments. The run `logged` was killed, so its objects lie only in the WAL.
//! The fixture omits the trailing zeros of WAL slots.

use crate::admin_http::management::{GUEST, ask};
use crate::polylog::formats::first_of_stream;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog};
use head_amqp::wire::Method;
use kafka_protocol::messages::OffsetFetchRequest;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/testdata/format-2");
const SLOT_BYTES: usize = 1024 * 1024;

#[test]
fn the_golden_directory_opens_and_holds_everything() {
    let dir = TestDir::new();
    copy(Path::new(FIXTURE), &dir.data());
    let fsck = polylog().arg("fsck").arg(dir.data()).output().unwrap();
    assert!(fsck.status.success(), "{fsck:?}");
    let node = start(&dir);
    for run in ["spilled", "logged"] {
        check_topic_and_group(&node, run);
        check_vhost(&node, run);
        assert_eq!(first_of_stream(&node, &format!("{run}|stream")), ("amq.direct".into(), run.into()));
    }
}

fn start(dir: &TestDir) -> Node {
    let settings =
        [("POLYLOG_SHARDS", "2"), ("POLYLOG_WAL_SLOT_BYTES", "1MiB"), ("POLYLOG_KAFKA_OFFSETS_RETENTION_MS", "3650d")];
    Node::start_with(&dir.data(), &settings)
}

/// Copies a data directory and gives each WAL slot its zeros back.
fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy(&entry.path(), &to.join(entry.file_name()));
        }
        return;
    }
    let mut bytes = fs::read(from).unwrap();
    if from.ancestors().nth(2).is_some_and(|kind| kind.ends_with("wal")) {
        bytes.resize(SLOT_BYTES, 0);
    }
    fs::write(to, bytes).unwrap();
}

fn api(node: &Node, request: &str, body: Value) -> Value {
    let (status, answer) = ask(node, &format!("{request} {body}"), GUEST);
    assert!(status < 300, "{request}: {status} {answer}");
    answer
}

fn publish(node: &Node, exchange: &str, key: &str, payload: &str) {
    let properties = json!({ "delivery_mode": 2, "headers": { "number": 7 } });
    let message =
        json!({ "properties": properties, "routing_key": key, "payload": payload, "payload_encoding": "string" });
    assert_eq!(api(node, &format!("POST exchanges/{exchange}/publish"), message)["routed"], true);
}

fn take(node: &Node, queue: &str, count: u32, ackmode: &str) -> Vec<Value> {
    let body = json!({ "count": count, "ackmode": ackmode, "encoding": "auto" });
    serde_json::from_value(api(node, &format!("POST queues/{queue}/get"), body)).unwrap()
}

fn check_topic_and_group(node: &Node, run: &'static str) {
    let mut kafka = Client::connect(node.kafka);
    let name = StrBytes::from_static_str(run);
    assert_eq!(kafka.make_topic(run).topics[0].partitions.len(), 2);
    assert_eq!(kafka.fetch_all(run, 0), ["one", "two"]);
    assert_eq!(kafka.produce(run, &[b"three"]), 2);
    let topic = OffsetFetchRequestTopic::default().with_name(name.clone().into()).with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default().with_group_id(name.into()).with_topics(Some(vec![topic]));
    assert_eq!(kafka.call(1, &fetch).topics[0].partitions[0].committed_offset, 1);
}

fn check_vhost(node: &Node, run: &str) {
    let (_, answer) = AmqpClient::log_in(node.amqp(), run, "golden");
    assert!(matches!(answer, Received::Method(Method::ConnectionTune(_))), "{answer:?}");
    assert_eq!(ask(node, &format!("GET permissions/{run}/{run}"), GUEST).1["write"], "^events$");
    publish(node, &format!("{run}/events"), "a.c", "new");
    for (queue, payloads) in
        [("work", &["ready", "new"][..]), ("audit", &["acked", "rejected", "ready", "new"]), ("dead", &["rejected"])]
    {
        let messages = take(node, &format!("{run}/{queue}"), 10, "ack_requeue_false");
        let found: Vec<_> = messages.iter().map(|message| message["payload"].as_str().unwrap()).collect();
        assert_eq!(found, payloads, "{run}/{queue}");
        let headers = &messages[0]["properties"]["headers"];
        assert_eq!(headers["number"], 7, "a header keeps its type only if the record keeps its origin");
        assert_eq!(headers["x-death"][0]["queue"] == "work", queue == "dead");
    }
}
