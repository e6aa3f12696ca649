// SPDX-License-Identifier: Apache-2.0
//! The series of each topic, partition, queue and group: their values, their bound, rights, and a cluster's sums.

use super::admin::Broker;
use super::console::send;
use crate::node::cluster_members::{counts, member, until as until_equal};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, until};
use crate::support::s3::Bucket;
use serde_json::json;

/// The values of the lines that begin with `start`.
fn values(page: &str, start: &str) -> Vec<u64> {
    let lines = page.lines().filter(|line| line.starts_with(start));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

/// Makes a topic with `count` records in each of two partitions, a group at its start, and a queue with as many.
fn fill(broker: &Broker, name: &str, count: usize) {
    broker.ok(&format!(r#"PUT /v1/topics/{name} {{"partition_count":2}}"#));
    broker.ok(&format!("PUT /v1/queues/{name}.q"));
    broker.ok(&format!(
        "POST /v1/groups/{name}.g/reset {}",
        json!({ "to": { "anchor": "start" }, "topics": { name: [] } })
    ));
    let mut amqp = AmqpClient::connect(broker.node.amqp());
    for _ in 0..count {
        amqp.publish(&format!("{name}.q"), &[0; 101]);
        for partition in 0..2 {
            broker.ok(&format!(r#"POST /v1/topics/{name}/records {{"value":"x","partition":{partition}}}"#));
        }
    }
}

/// The first count can outlast a scrape on a busy machine.
fn scrape(node: &Node, path: &str) -> String {
    until(|| !values(&node.get("/metrics").1, "polylog_objects_age_seconds").is_empty());
    node.get(path).1
}

#[test]
fn the_largest_objects_have_series_and_the_rest_is_counted() {
    let dir = TestDir::new();
    let broker = Broker { node: Node::start_with(&dir.data(), &[("POLYLOG_METRICS_GROUP_LAG_SERIES_MAX", "2")]), dir };
    [("a", 1), ("b", 5), ("c", 2)].into_iter().for_each(|(name, count)| fill(&broker, name, count));
    Client::connect(broker.node.kafka).fetch_all("b", 0);
    let page = scrape(&broker.node, "/metrics");
    for (start, expected) in [
        (r#"polylog_topic_in_records_total{vhost="/",topic="b","#, &[10][..]),
        ("polylog_topic_out_records_total", &[5, 0]),
        (r#"kafka_topic_partition_current_offset{vhost="/",topic="b",partition="#, &[5, 5]),
        ("kafka_topic_partitions", &[2]),
        ("kafka_topic_partition_under_replicated_partition", &[0, 0]),
        (r#"kafka_consumergroup_lag{vhost="/",protocol="kafka",consumergroup="b.g",topic="b",partition="#, &[5, 5]),
        ("kafka_consumergroup_lag_sum", &[10]),
        ("polylog_queue_messages_ready", &[5, 2]),
        ("rabbitmq_queue_messages_ready", &[8]),
        ("rabbitmq_message_size_bytes", &[0, 8, 8, 8, 8, 8, 8, 8, 8, 808, 8]),
        ("polylog_objects_left_out", &[2, 1, 1, 1, 2]),
    ] {
        assert_eq!(values(&page, start), expected, "{start}");
    }
    let written_bytes = values(&page, "polylog_topic_in_bytes_total")[0];
    assert_eq!(values(&page, "polylog_partition_stored_bytes"), [written_bytes / 2; 2]);
    assert_eq!(values(&page, "polylog_topic_out_bytes_total")[0], written_bytes / 2);
    for (path, prefix) in [("per-object", "rabbitmq"), ("detailed?family=queue_coarse_metrics", "rabbitmq_detailed")] {
        let page = scrape(&broker.node, &format!("/metrics/{path}"));
        assert_eq!(values(&page, &format!("{prefix}_queue_messages_ready")), [5, 2, 1]);
        assert_eq!(values(&page, &format!(r#"{prefix}_queue_messages_published_total{{vhost="/",queue="b.q"}}"#)), [5]);
    }
}

#[test]
fn a_scraper_gets_no_series_of_an_object_that_a_rule_hides() {
    let broker = Broker::start();
    ["secret", "plain"].into_iter().for_each(|name| fill(&broker, name, 1));
    broker.add_user("scraper", "monitoring", r#"{"configure":"^$","write":"^$","read":"^$"}"#);
    for kind in ["topic", "group"] {
        let rule =
            json!({ "user": "scraper", "effect": "deny", "action": "describe", "resource": kind, "prefix": "sec" });
        broker.ok(&format!("POST /v1/rules {rule}"));
    }
    let remote = "X-Forwarded-For: 192.0.2.1\r\n";
    let login = format!("{remote}Authorization: Basic {}\r\n", model::base64::write(b"scraper:scraper"));
    let counts = |page: String| ["=\"secret", "=\"plain"].map(|name| page.matches(name).count());
    for path in ["/metrics", "/metrics/per-object", "/metrics/detailed"] {
        let [secret_count, plain_count] = counts(scrape(&broker.node, path));
        let [shown_secrets, shown_plain] = counts(send(&broker.node, path, &login, None).body);
        assert!(secret_count > 0 && shown_secrets == 0 && shown_plain >= plain_count, "{path}");
        assert_eq!(send(&broker.node, path, remote, None).status, 401);
    }
}

#[test]
fn the_nodes_of_a_cluster_report_each_object_once_and_count_no_look_from_another_node() {
    let Some(bucket) = Bucket::new() else { return };
    let brokers = ["a", "b"].map(|name| {
        let dir = TestDir::new();
        Broker { node: Node::from(member(&bucket, &dir, name, 2)), dir }
    });
    brokers.iter().for_each(|broker| until_equal(json!([1, 1]), || counts(&broker.node, 2)));
    fill(&brokers[0], "t", 3);
    brokers.iter().for_each(|broker| _ = broker.ok(r#"POST /v1/search {"topic":"t","terms":["x"]}"#));
    let pages = || brokers.each_ref().map(|broker| scrape(&broker.node, "/metrics/per-object")).concat();
    let sum = |name| json!(values(&pages(), name).iter().sum::<u64>());
    let sums = [("rabbitmq_queue_messages_ready", 3), ("kafka_consumergroup_lag_sum", 6), ("kafka_brokers", 2)];
    for (name, expected) in [("polylog_topic_in_records", 6), ("polylog_topic_out_records", 0)].into_iter().chain(sums)
    {
        assert_eq!(sum(name), expected, "{name}");
    }
    assert!(["polylog-0@", "polylog-1@"].iter().all(|name| pages().contains(name)));
    let owner = brokers[0].ok("GET /v1/shards")["shards"][1]["node"].clone();
    brokers[0].ok(&format!(r#"POST /v1/shards/0/move {{"node":{owner}}}"#));
    sums.into_iter().for_each(|(name, expected)| until_equal(json!(expected), || sum(name)));
}
