// SPDX-License-Identifier: Apache-2.0
//! The ways without a publisher to refuse. An invalid record misses the topic, which counts the drop.

use super::publishers::confirms;
use super::{checked, expect, ok, on_each_node, produce, record, register, values};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, until};
use rig::kafka::Connection;
use rig::kafka::admin::{Change, Resource};
use rig::kafka::share::{Ranges, Sharer};
use serde_json::json;

#[test]
fn dead_letters_of_queues_keep_their_order_and_reach_the_other_destinations() {
    on_each_node(|node| {
        for (topic, overflow, dropped_count) in [("dropped", "drop-head", 2), ("refused", "reject-publish-dlx", 4)] {
            checked(node, topic, 1);
            let arguments = json!({ "x-dead-letter-exchange": topic, "x-max-length": 0, "x-overflow": overflow });
            ok(node, &format!("PUT /v1/queues/from-{topic} {}", json!({ "arguments": arguments })));
            ok(node, &format!("PUT /v1/queues/all-{topic} {{}}"));
            ok(node, &format!(r##"POST /v1/exchanges/{topic}/bindings {{"destination":"all-{topic}","key":"#"}}"##));
            confirms(node, ("", &format!("from-{topic}")), &["1", "x", "2", "y", "3"]);
            expect(node, topic, &["1", "2", "3"], dropped_count);
            assert_eq!(ok(node, &format!("GET /v1/queues/all-{topic}"))["ready"], 5);
        }
        node.logged(&[("setting", "schema.validation"), ("message", "dropped: the value does not fit")]);
    });
}

#[test]
fn a_topic_feeds_only_valid_copies_into_a_checked_topic() {
    on_each_node(|node| {
        ok(node, r#"PUT /v1/topics/raw {"partition_count":2}"#);
        checked(node, "clean", 1);
        ok(node, r##"POST /api/bindings/%2F/e/raw/e/clean {"routing_key":"#"}"##);
        let records = |bodies: [&str; 3]| bodies.map(|body| record(Some(body.as_bytes())));
        assert_eq!(produce(node, ("raw", 0), &records(["1", "x", "2"])), "stored");
        expect(node, "clean", &["1", "2"], 1);
        assert_eq!(produce(node, ("raw", 1), &records(["x", "3", "y"])), "stored");
        expect(node, "clean", &["1", "2", "3"], 3);
        let mut client = Client::connect(node.kafka);
        let commit = client.open_transaction("a", "raw", &[b"4", b"x", b"5"]);
        assert_eq!(client.call(3, &commit).error_code, 0);
        expect(node, "clean", &["1", "2", "3", "4", "5"], 4);
        assert_eq!(values(node, "raw").len(), 9);
    });
}

#[test]
fn a_subject_with_an_impossible_name_holds_up_no_copy() {
    on_each_node(|node| {
        ok(node, r#"PUT /v1/topics/raw {"partition_count":2}"#);
        let settings = json!({ "schema.validation": "full", "schema.subject": "s".repeat(600) });
        ok(node, &format!("PUT /v1/topics/clean {}", json!({ "settings": settings })));
        ok(node, r##"POST /api/bindings/%2F/e/raw/e/clean {"routing_key":"#"}"##);
        for partition in 0..2 {
            assert_eq!(produce(node, ("raw", partition), &[record(Some(b"1"))]), "stored");
        }
        expect(node, "clean", &[], 2);
    });
}

#[test]
fn wills_and_due_messages_meet_the_schema_of_their_moment() {
    let dir = crate::support::process::TestDir::new();
    let node = &crate::support::process::Node::start(&dir.data());
    checked(node, "t", 1);
    ok(node, r#"POST /v1/mqtt/recordings {"filter":"site/#","topic":"t"}"#);
    for (id, will) in [("a", "x"), ("b", "1")] {
        drop(MqttClient::connect(node, &format!("id={id} will=site/{id}:{will}")));
    }
    expect(node, "t", &["1"], 1);
    let mut device = MqttClient::connect(node, "id=d");
    assert_eq!(device.ask("publish $delayed/2/site/a 2 qos=1 id=1"), "puback 1");
    assert_eq!(device.ask("publish $delayed/2/site/a 3 qos=1 id=2"), "puback 2");
    register(node, "t-value", &json!({ "const": 3 }));
    expect(node, "t", &["1", "3"], 2);
}

#[test]
fn a_share_group_gives_up_records_into_a_checked_topic() {
    on_each_node(|node| {
        // With four shards, the two topics land on different shards.
        ok(node, "PUT /v1/topics/jobs {}");
        checked(node, "dead", 1);
        assert_eq!(produce(node, ("jobs", 0), &[record(Some(b"x")), record(Some(b"1"))]), "stored");
        let mut connection = Connection::open(node.kafka, LONG).unwrap();
        let mut sharer = Sharer::new("g", "m", "jobs");
        for (name, value) in [
            ("share.auto.offset.reset", "earliest"),
            ("share.delivery.count.limit", "2"),
            ("share.record.lock.duration.ms", "1000"),
            ("errors.deadletterqueue.topic.name", "dead"),
        ] {
            connection.change_setting(Resource::Group, "g", name, Change::Set(value)).unwrap();
        }
        connection.share_heartbeat(&mut sharer).unwrap();
        until(|| {
            connection.share_fetch(&mut sharer, &Ranges::new(), 200).unwrap();
            !values(node, "dead").is_empty()
        });
        expect(node, "dead", &["1"], 1);
    });
}
