// SPDX-License-Identifier: Apache-2.0
//! The golden data directory: this build must read what an earlier build of the same format wrote.
//!
//! After a release, nobody edits a fixture. A new format gets a new `FIXTURE` path and a new directory:
//! `cargo test -p polylog --test it write_the_golden_directory -- --ignored`.
//!
//! Two runs of the broker wrote the same kinds of objects. The run `spilled` stopped cleanly, so its objects lie in
//! checkpoints and segments. The run `logged` was killed, so its objects lie only in the WAL.
//! The fixture omits the trailing zeros of WAL slots.

use crate::admin_http::management::{GUEST, ask};
use crate::polylog::formats::{declare_stream, first_of_stream};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog};
use head_amqp::wire::Method;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, OffsetCommitRequest, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/testdata/format-2");
const SLOT_BYTES: usize = 1024 * 1024;

#[test]
fn the_golden_directory_opens_and_holds_everything() {
    let dir = TestDir::new();
    copy(Path::new(FIXTURE), &dir.data(), |slot| slot.resize(SLOT_BYTES, 0));
    let fsck = polylog().arg("fsck").arg(dir.data()).output().unwrap();
    assert!(fsck.status.success(), "{fsck:?}");
    let node = start(&dir);
    for run in ["spilled", "logged"] {
        check_topic_and_group(&node, run);
        check_vhost(&node, run);
        assert_eq!(first_of_stream(&node, &format!("{run}|stream")), ("amq.direct".into(), run.into()));
    }
}

#[test]
#[ignore = "writes the fixture of a new format"]
fn write_the_golden_directory() {
    assert!(!Path::new(FIXTURE).exists(), "this format already has a fixture");
    let dir = TestDir::new();
    let mut node = start(&dir);
    fill(&node, "spilled");
    assert_eq!(node.terminate(), 0);
    let mut node = start(&dir);
    fill(&node, "logged");
    node.kill();
    fs::remove_file(dir.data().join("lock")).unwrap();
    copy(&dir.data(), Path::new(FIXTURE), |slot| {
        slot.truncate(slot.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1))
    });
}

fn start(dir: &TestDir) -> Node {
    let settings =
        [("POLYLOG_SHARDS", "2"), ("POLYLOG_WAL_SLOT_BYTES", "1MiB"), ("POLYLOG_KAFKA_OFFSETS_RETENTION_MS", "3650d")];
    Node::start_with(&dir.data(), &settings)
}

/// Copies a data directory and passes each WAL slot through `resize`.
fn copy(from: &Path, to: &Path, resize: fn(&mut Vec<u8>)) {
    if from.is_dir() {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy(&entry.path(), &to.join(entry.file_name()), resize);
        }
        return;
    }
    let mut bytes = fs::read(from).unwrap();
    if from.ancestors().nth(2).is_some_and(|kind| kind.ends_with("wal")) {
        resize(&mut bytes);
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

/// Creates a topic, a group, a stream, a user and a vhost, all named after the run.
fn fill(node: &Node, run: &'static str) {
    let (mut kafka, name) = (Client::connect(node.kafka), StrBytes::from_static_str(run));
    let forever = CreatableTopicConfig::default().with_name("retention.ms".into()).with_value(Some("-1".into()));
    let topic = CreatableTopic::default().with_name(name.clone().into()).with_configs(vec![forever]);
    let topic = topic.with_num_partitions(2).with_replication_factor(1);
    assert_eq!(kafka.call(5, &CreateTopicsRequest::default().with_topics(vec![topic])).topics[0].error_code, 0);
    kafka.produce(run, &[b"one", b"two"]);
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(1);
    let topic = OffsetCommitRequestTopic::default().with_name(name.clone().into()).with_partitions(vec![partition]);
    let commit = OffsetCommitRequest::default().with_group_id(name.into()).with_topics(vec![topic]);
    assert_eq!(kafka.call(2, &commit).topics[0].partitions[0].error_code, 0);

    declare_stream(&mut AmqpClient::connect(node.amqp()), &format!("{run}|stream"));
    api(node, &format!("POST bindings/%2F/e/amq.direct/q/{run}%7Cstream"), json!({ "routing_key": run }));
    publish(node, "%2F/amq.direct", run, run);

    api(node, &format!("PUT vhosts/{run}"), json!({}));
    api(node, &format!("PUT users/{run}"), json!({ "password": "golden", "tags": "" }));
    api(node, &format!("PUT permissions/{run}/{run}"), json!({ "configure": "", "write": "^events$", "read": ".*" }));
    api(node, &format!("PUT exchanges/{run}/events"), json!({ "type": "topic", "durable": true }));
    api(node, &format!("PUT queues/{run}/dead"), json!({ "durable": true }));
    let arguments = json!({ "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead" });
    for queue in ["work", "audit"] {
        api(node, &format!("PUT queues/{run}/{queue}"), json!({ "durable": true, "arguments": arguments }));
        api(node, &format!("POST bindings/{run}/e/events/q/{queue}"), json!({ "routing_key": "a.*" }));
    }
    for (payload, ackmode) in [("acked", "ack_requeue_false"), ("rejected", "reject_requeue_false")] {
        publish(node, &format!("{run}/events"), "a.b", payload);
        assert_eq!(take(node, &format!("{run}/work"), 1, ackmode).len(), 1);
    }
    // The confirmation of this message also makes the two settlements durable.
    publish(node, &format!("{run}/events"), "a.b", "ready");
}

fn check_topic_and_group(node: &Node, run: &'static str) {
    let (mut kafka, name) = (Client::connect(node.kafka), StrBytes::from_static_str(run));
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
