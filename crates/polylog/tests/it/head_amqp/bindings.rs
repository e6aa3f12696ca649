// SPDX-License-Identifier: Apache-2.0
//! Bindings between Kafka topics and AMQP queues behave alike with one shard and with four, through kills.

use crate::admin_http::management::{GUEST, ask};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::{Client, fetch_request};
use crate::support::process::{Node, TestDir};
use head_amqp::wire::Method;
use serde_json::json;

fn start(dir: &TestDir, shards: &str, partitions: &str) -> Node {
    Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards), ("POLYLOG_KAFKA_DEFAULT_PARTITIONS", partitions)])
}

fn must(node: &Node, request: &str) -> serde_json::Value {
    let (status, answer) = ask(node, request, GUEST);
    assert!((200..300).contains(&status), "{request}: {status} {answer}");
    answer
}

#[test]
fn a_bound_queue_gets_every_record_of_every_partition_once_and_in_order() {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        let mut node = start(&dir, shards, "4");
        Client::connect(node.kafka).make_topic("orders");
        AmqpClient::connect(node.amqp()).declare("q");
        must(&node, r##"POST bindings/%2F/e/orders/q/q {"routing_key":"#"}"##);
        for numbers in [0..20, 20..40] {
            let mut kafka = Client::connect(node.kafka);
            numbers.for_each(|number: u8| kafka.produce_to("orders", i32::from(number % 4), &[&[number]]));
            node.kill();
            node = start(&dir, shards, "4");
        }
        let mut amqp = AmqpClient::connect(node.amqp());
        amqp.consume("q", true);
        let mut next = [0, 1, 2, 3];
        for _ in 0..40 {
            let Received::Content(Method::BasicDeliver(deliver), body) = amqp.hear() else { panic!("{next:?}") };
            let next = &mut next[usize::from(body[0] % 4)];
            assert_eq!((deliver.exchange, body[0]), ("orders".into(), *next), "{shards} shards");
            *next += 4;
        }
    }
}

#[test]
fn dead_letters_reach_bound_topics_on_every_shard() {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        let mut node = start(&dir, shards, "1");
        // Partitions go round the shards, so each topic gets its own shard.
        let topics = ["a", "b", "c", "d"];
        for topic in topics {
            Client::connect(node.kafka).make_topic(topic);
            must(&node, &format!("POST bindings/%2F/e/amq.fanout/q/{topic} {{}}"));
        }
        assert_eq!(must(&node, "GET exchanges/%2F/amq.fanout/bindings/source").as_array().unwrap().len(), 4);
        let arguments = json!({"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"});
        must(&node, &format!("PUT queues/%2F/q {}", json!({"durable": true, "arguments": arguments})));
        AmqpClient::connect(node.amqp()).publish("q", b"before");
        node.kill();
        node = start(&dir, shards, "1");
        let mut kafka = Client::connect(node.kafka);
        let mut await_record = |offset| {
            for topic in topics {
                kafka.call(12, &fetch_request(topic, offset).with_min_bytes(1).with_max_wait_ms(30_000));
            }
        };
        await_record(0);
        AmqpClient::connect(node.amqp()).publish("q", b"after");
        await_record(1);
        for topic in topics {
            assert_eq!(kafka.fetch_all(topic, 0), ["before", "after"], "{topic}, {shards} shards");
        }
    }
}
