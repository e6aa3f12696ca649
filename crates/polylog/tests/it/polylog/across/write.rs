// SPDX-License-Identifier: Apache-2.0
//! The writers. A full message has a tag, a key, ids and a header, as far as the protocol has these fields.
//!
//! A sparse message has only a key to be routed by, and headers that must not disturb the other protocols.

use super::{MESSAGES, PARTITIONS, STATED_MS};
use crate::support::amqp_client::{AmqpClient, Received, routed_frames};
use crate::support::kafka_client::{Client, produce_request_to};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::Node;
use crate::support::rocketmq_client::RocketMqClient;
use head_amqp::wire::{Method, Properties, TableWriter, Value};
use model::batch::{self, NewRecord, Numbering};
use std::io::Write;

/// Each message's number and key, and whether the message is full.
fn messages() -> impl Iterator<Item = (usize, String, bool)> {
    (0..MESSAGES).map(|n| (n, format!("k{n}"), n < PARTITIONS))
}

pub(super) fn kafka(node: &Node) {
    let mut client = Client::connect(node.kafka);
    for (n, key, is_full) in messages() {
        let full = [("subject", "paid"), ("region", "eu"), ("message-id", "m"), ("correlation-id", "c")];
        let headers = full.into_iter().filter(|_| is_full).map(|(name, value)| (name.into(), Some(value.into())));
        let key = Some(key.into());
        let value = Some(n.to_string().into());
        let record = NewRecord { timestamp_ms: STATED_MS, key, value, headers: headers.collect() };
        let mut request = produce_request_to("orders", (n % PARTITIONS) as i32, &[b""]);
        request.topic_data[0].partition_data[0].records =
            Some(batch::build(&[record], Numbering::NONE).bytes().clone());
        assert_eq!(client.call(9, &request).responses[0].partition_responses[0].error_code, 0);
    }
}

pub(super) fn amqp(node: &Node) {
    let mut client = AmqpClient::connect(node.amqp());
    for (n, key, is_full) in messages() {
        let full = Properties {
            headers: Some(TableWriter::new().string("x-key", &key).string("region", "eu").table()),
            message_id: Some("m".into()),
            correlation_id: Some("c".into()),
            timestamp: Some(STATED_MS as u64 / 1000),
            ..Properties::default()
        };
        let headers = Some(TableWriter::new().string("subject", "hello").field("count", &Value::I64(7)).table());
        let sparse = Properties { headers, ..Properties::default() };
        let (key, properties) = if is_full { ("paid", full) } else { (key.as_str(), sparse) };
        client.stream.write_all(&routed_frames("orders", key, &properties, n.to_string().as_bytes())).unwrap();
        let answer = client.hear();
        assert!(matches!(answer, Received::Method(Method::BasicAck(_))), "{answer:?}");
    }
}

pub(super) fn rocketmq(node: &Node) {
    let mut client = RocketMqClient::connect(node);
    for (n, key, is_full) in messages() {
        let properties = match is_full {
            true => format!("TAGS=paid,KEYS=a b,__SHARDINGKEY={key},region=eu,UNIQ_KEY=m,CORRELATION_ID=c"),
            false => format!("KEYS={key},subject=hello"),
        };
        let fields = format!("topic=orders queueId={} bornTimestamp={STATED_MS}", n % PARTITIONS);
        client.send(&fields, &properties, &n.to_string());
    }
}

pub(super) fn mqtt(node: &Node) {
    let mut client = MqttClient::connect(node, "id=writer");
    for (n, key, is_full) in messages() {
        let answer = client.ask(&match is_full {
            true => format!("publish cars/{key} {n} qos=1 id=1 type=json correlation=c response=r/s user=region:eu"),
            false => format!("publish {key} {n} qos=1 id=1 user=subject:hello"),
        });
        assert_eq!(answer, "puback 1");
    }
}
