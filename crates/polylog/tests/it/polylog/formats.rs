// SPDX-License-Identifier: Apache-2.0
//! Stored formats as clients and operators meet them: origins, names, and directories of an older format.

use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::{Client, produce_request};
use crate::support::process::{Node, TestDir, polylog, refused, serve};
use head_amqp::wire::methods::{BasicConsume, BasicQos, QueueDeclare};
use head_amqp::wire::{Method, TableWriter};
use kafka_protocol::messages::MetadataRequest;
use model::batch::{NewRecord, build};
use std::fs;

pub fn declare_stream(client: &mut AmqpClient, name: &str) {
    let arguments = TableWriter::new().string("x-queue-type", "stream").table();
    let answer = client.ask(1, QueueDeclare { queue: name.into(), durable: true, arguments, ..Default::default() });
    assert!(matches!(answer, Method::QueueDeclareOk(_)), "{answer:?}");
}

/// Returns the exchange and the body of a stream's first message.
pub fn first_of_stream(node: &Node, name: &str) -> (head_amqp::wire::ShortString, bytes::Bytes) {
    let mut client = AmqpClient::connect(node.amqp());
    client.ask(1, BasicQos { prefetch_count: 1, ..BasicQos::default() });
    let arguments = TableWriter::new().string("x-stream-offset", "first").table();
    client.ask(1, BasicConsume { queue: name.into(), arguments, ..BasicConsume::default() });
    match client.hear() {
        Received::Content(Method::BasicDeliver(deliver), body) => (deliver.exchange, body),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_stream_believes_the_amqp_header_only_from_amqp_publishers() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let mut amqp = AmqpClient::connect(node.amqp());
    declare_stream(&mut amqp, "forged");
    declare_stream(&mut amqp, "genuine");
    let message = r#"{"properties":{},"routing_key":"","payload":"a","payload_encoding":"string"}"#;
    for request in
        ["POST bindings/%2F/e/amq.fanout/q/genuine {}", &format!("POST exchanges/%2F/amq.fanout/publish {message}")]
    {
        let (status, answer) = crate::admin_http::management::ask(&node, request, crate::admin_http::management::GUEST);
        assert!(status < 300, "{request}: {answer}");
    }
    let headers = vec![("amqp".into(), Some("\0\0\x0aamq.fanout".into()))];
    let record = NewRecord { timestamp_ms: -1, key: None, value: Some("b".into()), headers };
    let mut request = produce_request("forged", &[b""]);
    let forged = build(&[record], head_amqp::ORIGIN.numbering());
    request.topic_data[0].partition_data[0].records = Some(forged.bytes().clone());
    assert_eq!(Client::connect(node.kafka).call(9, &request).responses[0].partition_responses[0].error_code, 0);
    drop(amqp);
    for is_spilled in [false, true] {
        if is_spilled {
            assert_eq!(node.terminate(), 0);
            node = Node::start(&dir.data());
        }
        assert_eq!(first_of_stream(&node, "genuine"), ("amq.fanout".into(), "a".into()));
        assert_eq!(first_of_stream(&node, "forged"), ("".into(), "b".into()));
    }
}

#[test]
fn a_topic_that_kafka_cannot_spell_works_for_amqp_and_is_hidden_from_kafka() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut amqp = AmqpClient::connect(node.amqp());
    let mut kafka = Client::connect(node.kafka);
    declare_stream(&mut amqp, "plain");
    for name in ["%RETRY%group", "a|b", "eu/größe \"1\"", &"x".repeat(255)] {
        declare_stream(&mut amqp, name);
        amqp.publish(name, b"a");
        assert_eq!(first_of_stream(&node, name).1, "a");
        assert_eq!(kafka.try_produce(name, &[b"b"]), Err(3), "{name} is an unknown topic");
    }
    let listed = kafka.call(9, &MetadataRequest::default().with_topics(None)).topics;
    let names: Vec<_> = listed.iter().map(|topic| topic.name.as_ref().unwrap().as_str()).collect();
    assert_eq!(names, ["plain"]);
}

#[test]
fn every_command_refuses_a_directory_of_format_1_as_older() {
    let dir = TestDir::new();
    let data = dir.data();
    let out = dir.path().join("out");
    assert_eq!(Node::start(&data).terminate(), 0);
    let mut identity = fs::read(data.join("identity")).unwrap();
    identity[4..6].copy_from_slice(&1u16.to_le_bytes());
    let crc = model::crc::crc32c(&identity[..60]);
    identity[60..].copy_from_slice(&crc.to_le_bytes());
    fs::write(data.join("identity"), &identity).unwrap();
    let slot = fs::read_dir(data.join("wal/00")).unwrap().next().unwrap().unwrap().path();
    for (command, expected_code) in [
        (polylog().arg("fsck").arg(&data), 2),
        (polylog().arg("inspect").arg(data.join("identity")), 2),
        (polylog().arg("inspect").arg(slot), 2),
        (polylog().arg("salvage").arg(&data).arg("--out").arg(&out), 2),
        (&mut serve(&data), 1),
    ] {
        let (code, text) = refused(&command.output().unwrap());
        assert_eq!(code, expected_code, "{command:?}: {text}");
        assert!(text.contains("older format 1") && !text.contains("corrupt"), "{command:?}: {text}");
    }
    assert_eq!(fs::read(data.join("identity")).unwrap(), identity);
}
