// SPDX-License-Identifier: Apache-2.0
//! History and rates: the stats, the rights, a restart, and a cluster.

use super::admin::Broker;
use crate::node::cluster_members::{counts, member, until as until_equal};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::process::{LONG, Node, TestDir};
use crate::support::s3::Bucket;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The known points of a series of the last 15 minutes.
fn points(node: &Node, subject: &str, series: &str) -> Vec<f64> {
    let history: Value = node.get(&format!("/v1/history?{subject}")).1.parse().unwrap();
    assert_eq!((&history["step_ms"], history["series"][series].as_array().unwrap().len()), (&json!(5_000), 180));
    history["series"][series].as_array().unwrap().iter().filter_map(Value::as_f64).collect()
}

/// The number of messages behind a series of rates.
fn total(node: &Node, subject: &str, series: &str) -> f64 {
    (points(node, subject, series).iter().sum::<f64>() * 5.0).round()
}

/// A sample comes every five seconds, so a quick poll would only burn time.
#[track_caller]
fn until_sampled(holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LONG, "no sample shows the traffic");
        std::thread::sleep(Duration::from_millis(400));
    }
}

fn names(page: &Value, list: &str, field: &str) -> Value {
    page[list].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[test]
fn traffic_shows_in_series_rates_and_orders_for_those_who_may_see_it_and_survives_a_restart() {
    let mut broker = Broker::start();
    broker.add_user("tenant", "management", r#"{"configure":"^(quiet|slow)$","write":"","read":"^(quiet|slow)$"}"#);
    let mut kafka = Client::connect(broker.node.kafka);
    let mut amqp = AmqpClient::connect(broker.node.amqp());
    for topic in ["busy", "idle", "quiet"] {
        kafka.make_topic(topic);
    }
    amqp.declare("jobs");
    amqp.declare("empty");
    for (group, topic) in [("slow", "busy"), ("tidy", "quiet")] {
        let reset = json!({ "to": { "anchor": "start" }, "topics": { topic: [] } });
        broker.ok(&format!("POST /v1/groups/{group}/reset {reset}"));
    }
    // The first sample may lack the start of its step.
    until_sampled(|| !points(&broker.node, "topic=idle", "in").is_empty());
    kafka.produce("busy", &[&b"x"[..]; 40]);
    kafka.produce("quiet", &[b"x"]);
    assert_eq!(kafka.fetch_all("busy", 30).len(), 10);
    (0..5).for_each(|_| amqp.publish("jobs", b"x"));
    broker.ok(r#"POST /v1/queues/jobs/take {"count":2,"settlement":"ack"}"#);

    until_sampled(|| total(&broker.node, "queue=jobs", "out") == 2.0 && total(&broker.node, "", "in") == 46.0);
    let busiest = |user| names(&broker.ok_as(user, "GET /v1/busiest"), "objects", "name");
    assert_eq!([busiest("guest"), busiest("tenant")], [json!(["busy", "jobs", "quiet"]), json!(["quiet"])]);
    let topics = broker.ok("GET /v1/topics?sort=rate&descending=true");
    assert_eq!(names(&topics, "topics", "name"), json!(["busy", "quiet", "idle"]));
    assert!(topics["topics"][0]["in_rate"].as_f64() > topics["topics"][0]["out_rate"].as_f64(), "{topics}");
    assert_eq!(names(&broker.ok("GET /v1/queues?sort=rate"), "queues", "name"), json!(["empty", "jobs"]));
    assert_eq!(names(&broker.ok("GET /v1/groups?sort=lag"), "groups", "lag"), json!([1, 40]));
    until_sampled(|| points(&broker.node, "", "lag").last() == Some(&41.0));
    assert_eq!(points(&broker.node, "", "connections").last(), Some(&2.0));

    for (hidden, status) in [("topic=busy", 404), ("queue=jobs", 404), ("group=tidy", 403), ("group=none", 403)] {
        assert_eq!(broker.status("tenant", &format!("GET /v1/history?{hidden}")), status, "{hidden}");
    }
    let foreign_lag = broker.ok_as("tenant", "GET /v1/history?group=slow&range_ms=10000");
    assert_eq!(foreign_lag["series"], json!({ "lag": [null, null], "lag_seconds": [null, null] }));

    let check = |node: &Node| {
        for (subject, series, expected) in [
            ("topic=busy", "in", 40.0),
            ("topic=busy", "out", 10.0),
            ("topic=idle", "in", 0.0),
            ("queue=jobs", "in", 5.0),
            ("protocol=kafka", "in", 41.0),
            ("protocol=amqp", "in", 5.0),
        ] {
            assert_eq!(total(node, subject, series), expected, "{subject} {series}");
        }
        assert!(total(node, "topic=busy", "bytes_in") > 40.0 && total(node, "protocol=kafka", "out") >= 10.0);
        assert!(!points(node, "", "publish_p99_ms").is_empty());
        assert_eq!(points(node, "queue=jobs", "backlog").last(), Some(&3.0));
        assert_eq!(points(node, "group=slow", "lag").last(), Some(&40.0));
    };
    check(&broker.node);
    assert_eq!(broker.node.terminate(), 0);
    broker.node = Node::start(&broker.dir.data());
    check(&broker.node);

    broker.node.kill();
    std::fs::write(broker.dir.data().join("history"), "damaged").unwrap();
    broker.node = Node::start(&broker.dir.data());
    broker.node.logged(&[("message", "the charts start empty")]);
    assert_eq!(total(&broker.node, "topic=busy", "in"), 0.0);
}

#[test]
fn every_node_of_a_cluster_has_the_history_of_a_topic_on_all_shards() {
    let Some(bucket) = Bucket::new() else { return };
    let dir = TestDir::new();
    let nodes = ["a", "b"].map(|name| {
        let mut command = member(&bucket, &dir, name, 2);
        command.env("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "2");
        Node::from(command)
    });
    until_equal(json!([1, 1]), || counts(&nodes[0], 2));
    let mut client = Client::connect(nodes[0].kafka);
    client.make_topic("wide");
    // Without a complete sample of its own, a node shows only gaps.
    until_sampled(|| nodes.iter().all(|node| !points(node, "topic=wide", "in").is_empty()));
    client.produce_to("wide", 0, &[b"a", b"b"]);
    client.produce_to("wide", 1, &[b"c"]);
    until_sampled(|| nodes.iter().all(|node| total(node, "topic=wide", "in") == 3.0));
}
