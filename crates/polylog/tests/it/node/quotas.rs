// SPDX-License-Identifier: Apache-2.0
//! Memory budgets and quotas against the real binary. Timing assertions give only lower bounds.

use crate::admin_http::management::{self, GUEST};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::{Client, fetch_request, fetch_request_from, produce_request};
use crate::support::process::{LONG, Node, TestDir, polylog};
use head_amqp::wire::methods::{BasicConsume, ChannelOpen, QueueDeclare, QueueDelete};
use head_amqp::wire::{Method, TableWriter, Value};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, CreateTopicsRequest, DescribeClientQuotasRequest, GroupId, OffsetCommitRequest, TopicName,
};
use serde_json::json;
use std::io::Read;
use std::time::{Duration, Instant};

const SMALL: &[(&str, &str)] =
    &[("POLYLOG_MEMORY_DECLARED_BYTES_MAX", "2MiB"), ("POLYLOG_MEMORY_SESSION_BYTES_MAX", "1MiB")];

/// Runs `polylog quota` and returns its JSON output.
fn quota(node: &Node, arguments: &str) -> serde_json::Value {
    let flags = ["--json", "--login", "guest:guest", "--api", &node.http.to_string()];
    let output = polylog().arg("quota").args(arguments.split(' ')).args(flags).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Sets one quota through Kafka and returns the error code.
fn alter(node: &Node, (entity_type, name): (&'static str, &'static str), key: &'static str, value: f64) -> i16 {
    let entity = EntityData::default().with_entity_type(entity_type.into()).with_entity_name(Some(name.into()));
    let operation = OpData::default().with_key(key.into()).with_value(value);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![operation]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    Client::connect(node.kafka).call(1, &request).entries[0].error_code
}

fn create_topic(node: &Node, name: &'static str, partition_count: i32) -> i16 {
    let topic = CreatableTopic::default().with_name(TopicName(name.into())).with_replication_factor(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic.with_num_partitions(partition_count)]);
    Client::connect(node.kafka).call(7, &request).topics[0].error_code
}

fn close_code(method: &Method) -> Option<u16> {
    match method {
        Method::ConnectionClose(close) => Some(close.reply_code),
        Method::ChannelClose(close) => Some(close.reply_code),
        _ => None,
    }
}

/// Declares a queue with an unknown argument of 100 KB, and returns the code of a refusal.
fn declare_large(node: &Node, vhost: &str, number: u32) -> Option<u16> {
    let arguments = TableWriter::new().field("note", &Value::String(vec![b'x'; 100_000].into())).table();
    let queue = number.to_string().as_str().into();
    let declare = QueueDeclare { queue, durable: true, arguments, ..QueueDeclare::default() };
    close_code(&AmqpClient::connect_to(node.amqp(), vhost).ask(1, declare))
}

fn wait_until(mut is_reached: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_reached() {
        assert!(began.elapsed() < LONG, "the state was never reached");
    }
}

#[test]
fn a_node_that_is_full_of_objects_starts_within_a_smaller_budget_and_deletes_them() {
    let dir = TestDir::new();
    let mut node = Node::start_with(&dir.data(), SMALL);
    assert_eq!(create_topic(&node, "wide", 100_000), 44);
    assert_eq!((0..7).find_map(|number| Some((number, declare_large(&node, "/", number)?))), Some((5, 506)));
    node.kill();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_DECLARED_BYTES_MAX", "1MiB")]);
    assert_eq!((declare_large(&node, "/", 0), create_topic(&node, "t", 1)), (None, 44));
    let mut client = AmqpClient::connect(node.amqp());
    for queue in ["0", "1", "2", "3"] {
        assert_eq!(close_code(&client.ask(1, QueueDelete { queue: queue.into(), ..QueueDelete::default() })), None);
    }
    assert_eq!(create_topic(&node, "t", 1), 0);
}

#[test]
fn groups_stop_growing_at_half_of_the_budget_and_keep_committing() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), SMALL);
    assert_eq!(create_topic(&node, "t", 20), 0);
    let mut client = Client::connect(node.kafka);
    let mut commit = |group: u32| {
        let partition = OffsetCommitRequestPartition::default().with_committed_metadata(Some("m".repeat(4000).into()));
        let partitions = (0..20).map(|index| partition.clone().with_partition_index(index)).collect();
        let topic = OffsetCommitRequestTopic::default().with_name(TopicName("t".into())).with_partitions(partitions);
        let request = OffsetCommitRequest::default().with_group_id(GroupId(group.to_string().into()));
        client.call(8, &request.with_topics(vec![topic])).topics[0].partitions[0].error_code
    };
    assert_eq!((0..10).map(&mut commit).find(|code| *code != 0), Some(28));
    assert_eq!((commit(0), create_topic(&node, "other", 100)), (0, 0));
}

#[test]
fn fetch_sessions_channels_consumers_and_bodies_share_one_budget() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), SMALL);
    let mut greedy = Client::connect(node.kafka);
    let mut other = Client::connect(node.kafka);
    let wide = fetch_request_from("t", 1100, 0).with_session_epoch(0);
    assert_ne!(greedy.call(12, &wide).session_id, 0);
    let refused = other.call(12, &wide);
    assert_eq!((refused.error_code, refused.throttle_time_ms), (70, 500));
    let body = format!("POST definitions {}", json!({ "padding": vec![json!({}); 500] }));
    assert_eq!(management::ask(&node, &body, GUEST).0, 503);

    let mut client = AmqpClient::connect(node.amqp());
    assert_eq!((2..300).find_map(|number| close_code(&client.ask(number, ChannelOpen::default()))), Some(506));
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    let consume = BasicConsume { queue: "q".into(), ..BasicConsume::default() };
    assert_eq!((0..300).find_map(|_| close_code(&client.ask(1, consume.clone()))), Some(506));

    other.make_topic("small");
    other.produce("small", &[b"ordinary clients still work"]);
    assert_eq!(other.fetch_all("small", 0).len(), 1);
    drop(greedy);
    wait_until(|| management::ask(&node, &body, GUEST).0 < 300);
    wait_until(|| other.call(12, &wide).error_code == 0);
}

#[test]
fn kafka_rabbitmq_and_the_command_line_set_the_same_durable_quotas() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    assert_eq!(alter(&node, ("user", "guest"), "producer_byte_rate", 5e6), 0);
    for bad in [0.0, -1.0, 1.5, 1e30, f64::NAN, f64::INFINITY] {
        assert_eq!(alter(&node, ("user", "guest"), "producer_byte_rate", bad), 42, "{bad}");
    }
    for entity in [("group", "g"), ("user", ""), ("user", "a\n"), ("ip", "10.0.0.1")] {
        assert_eq!(alter(&node, entity, "producer_byte_rate", 1.0), 42, "{entity:?}");
    }
    assert_eq!(management::ask(&node, r#"PUT user-limits/guest/max-channels {"value":9}"#, GUEST).0, 204);
    quota(&node, "set --user guest out_bytes_per_s=1MiB");
    node.terminate();

    let node = Node::start(&dir.data());
    let limits = json!({ "in_bytes_per_s": 5_000_000, "out_bytes_per_s": 1 << 20, "channels_max": 9 });
    assert_eq!(quota(&node, "list")["quotas"][0]["limits"], limits);
    let entries = Client::connect(node.kafka).call(1, &DescribeClientQuotasRequest::default()).entries.unwrap();
    let values: Vec<_> = entries[0].values.iter().map(|value| (value.key.as_str(), value.value)).collect();
    assert_eq!(values, [("producer_byte_rate", 5e6), ("consumer_byte_rate", 1_048_576.0)]);
    quota(&node, "clear --user guest");
    assert_eq!(quota(&node, "list"), json!({ "quotas": [] }));
}

#[test]
fn kafka_clients_get_throttle_times_until_their_quota_is_removed() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut producer = Client::connect(node.kafka);
    let mut consumer = Client::connect(node.kafka);
    producer.make_topic("t");
    quota(&node, "set --client-id tests in_bytes_per_s=1000 out_bytes_per_s=1000");
    let produce = produce_request("t", &[&[7; 50_000]]);
    assert!((1..50_000).contains(&producer.call(9, &produce).throttle_time_ms));
    assert!((1..50_000).contains(&consumer.call(12, &fetch_request("t", 0)).throttle_time_ms));
    quota(&node, "clear --client-id tests");
    assert_eq!(producer.call(9, &produce).throttle_time_ms, 0);
    assert_eq!(consumer.call(12, &fetch_request("t", 0)).throttle_time_ms, 0);
}

#[test]
fn byte_rates_slow_amqp_publishers_and_consumers_and_lose_nothing() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    quota(&node, "set --user guest in_bytes_per_s=2000000");
    quota(&node, "set --vhost <default> out_bytes_per_s=2000000");
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    // The first two megabytes are the burst. A consumer also has one mebibyte of credit.
    let began = Instant::now();
    (0..50).for_each(|number| client.publish("q", &[number; 100_000]));
    assert!(began.elapsed() > Duration::from_millis(1400));
    let began = Instant::now();
    client.consume("q", true);
    (0..50).for_each(|number| assert!(matches!(client.hear(), Received::Content(_, body) if body[0] == number)));
    assert!(began.elapsed() > Duration::from_millis(800));
}

#[test]
fn rabbitmq_limits_hold_across_connections_and_on_every_shard() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    for request in ["PUT vhosts/shop", r#"PUT vhost-limits/shop/max-queues {"value":1}"#] {
        assert!(management::ask(&node, request, GUEST).0 < 300);
    }
    assert_eq!([0, 1, 0].map(|number| declare_large(&node, "shop", number)), [None, Some(406), None]);
    quota(&node, "set --vhost / declared_bytes_max=700KiB");
    assert_eq!([0, 1, 2].map(|number| declare_large(&node, "/", number)), [None, None, Some(506)]);

    assert_eq!(management::ask(&node, "PUT vhosts/new", GUEST).0, 201);
    quota(&node, "set --vhost new channels_max=2");
    let [mut first, _second] = [(); 2].map(|()| AmqpClient::connect_to(node.amqp(), "new"));
    assert_eq!(close_code(&first.ask(2, ChannelOpen::default())), Some(530));
}

#[test]
fn declared_bytes_count_on_all_shards_together() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2"), ("POLYLOG_RETENTION_CHECK_MS", "20ms")]);
    let get = |path: &str| node.get(path).1.parse::<serde_json::Value>().unwrap();
    let is_elsewhere = |name: &&'static str| {
        assert_eq!(create_topic(&node, name, 1), 0);
        get(&format!("/v1/topics/{name}"))["partitions"][0]["shard"] == 1
    };
    let topic = ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().find(is_elsewhere).unwrap();
    quota(&node, "set --vhost / declared_bytes_max=16MiB");
    let used_bytes = || get("/v1/quotas")["quotas"][0]["usage"]["declared_bytes_max"].as_u64().unwrap();
    let mut client = Client::connect(node.kafka);
    let mut abort = || {
        let end = client.open_transaction("pay", topic, &[b"x"]).with_committed(false);
        assert_eq!(client.call(5, &end).error_code, 0);
    };
    abort();
    let before = used_bytes();
    // Only the partition's shard remembers an aborted transaction, in over 100 bytes.
    (0..50).for_each(|_| abort());
    wait_until(|| used_bytes() >= before + 5_000);
}

#[test]
fn an_ordinary_user_neither_sees_nor_lifts_quotas() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    assert_eq!(management::ask(&node, r#"PUT users/guest {"tags":"management"}"#, GUEST).0, 204);
    assert_eq!(alter(&node, ("user", "guest"), "producer_byte_rate", 1e9), 31);
    assert_eq!(Client::connect(node.kafka).call(1, &DescribeClientQuotasRequest::default()).error_code, 31);
}

#[test]
fn a_client_id_loses_the_connection_above_its_quota() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    quota(&node, "set --client-id tests connections_max=1");
    let mut first = Client::connect(node.kafka);
    let mut second = Client::connect(node.kafka);
    first.make_topic("t");
    second.send(12, &fetch_request("t", 0));
    second.stream.read_to_end(&mut Vec::new()).expect("the node closes the connection");
    assert_eq!(first.produce("t", &[b"x"]), 0);
}
