// SPDX-License-Identifier: Apache-2.0
//! The ways on which a publisher still listens, and gets its protocol's error with the reason.

use super::{INVALID_RECORD, ask, checked, expect, ok, on_each_node, receive, record, register, send, values};
use crate::head_rocketmq::grpc;
use crate::support::amqp_client::{AmqpClient, Received, routed_frames};
use crate::support::kafka_client::{Client, frame, produce_request_to};
use crate::support::mqtt_client::{self, MqttClient};
use crate::support::process::Node;
use crate::support::rocketmq_client::{RocketMqClient, request};
use head_amqp::wire::methods::{ChannelOpen, TxCommit, TxSelect};
use head_amqp::wire::{Method, Properties};
use head_rocketmq::remoting::wire::code;
use kafka_protocol::messages::{EndTxnRequest, InitProducerIdRequest, ProduceRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use model::batch::{self, Numbering};
use model::compression::Compression;
use model::{ProducerEpoch, ProducerId};
use serde_json::json;
use std::io::{Read, Write};

const REASON: &str = "does not fit";

/// One write lets the head join the messages into one batch.
fn publish_all(client: &mut AmqpClient, (exchange, key): (&str, &str), bodies: &[&str]) {
    let frames = bodies.iter().flat_map(|body| routed_frames(exchange, key, &Properties::default(), body.as_bytes()));
    client.stream.write_all(&frames.collect::<Vec<u8>>()).unwrap();
}

/// True for each message that the broker acknowledges.
pub(super) fn confirms(node: &Node, to: (&str, &str), bodies: &[&str]) -> Vec<bool> {
    let mut client = AmqpClient::connect(node.amqp());
    let mut outcomes = vec![None; bodies.len()];
    publish_all(&mut client, to, bodies);
    while outcomes.contains(&None) {
        let (tag, is_multiple, outcome) = match client.hear() {
            Received::Method(Method::BasicAck(ack)) => (ack.delivery_tag as usize, ack.multiple, true),
            Received::Method(Method::BasicNack(nack)) => (nack.delivery_tag as usize, nack.multiple, false),
            other => panic!("{other:?}"),
        };
        for slot in &mut outcomes[if is_multiple { 0 } else { tag - 1 }..tag] {
            slot.get_or_insert(outcome);
        }
    }
    outcomes.into_iter().flatten().collect()
}

#[test]
fn kafka_names_each_invalid_record_and_stores_nothing_of_its_batch() {
    on_each_node(|node| {
        checked(node, "t", 1);
        let mut client = Client::connect(node.kafka);
        let build = |bodies: &[&str], numbering| {
            let padded = bodies.iter().map(|body| record(Some(format!("{body:500}").as_bytes())));
            batch::build(&padded.collect::<Vec<_>>(), numbering)
        };
        let mut violations = |batch: &batch::Batch| {
            send(&mut client, ("t", 0), batch);
            let answer = receive(&mut client);
            assert_eq!(answer.error_code, if answer.record_errors.is_empty() { 0 } else { INVALID_RECORD });
            let reasons = answer.record_errors.iter().map(|error| error.batch_index_error_message.as_ref().unwrap());
            reasons.for_each(|reason| assert!(reason.contains(REASON), "{reason}"));
            answer.record_errors.iter().map(|error| error.batch_index).collect::<Vec<_>>()
        };
        for codec in [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let packed = |bodies| batch::compressed(&build(bodies, Numbering::NONE), codec).unwrap();
            assert!(violations(&packed(&["1"])).is_empty());
            assert_eq!(violations(&packed(&["2", "x", "3", "true"])), [1, 3]);
        }
        let begin = InitProducerIdRequest::default().with_transactional_id(None);
        let producer_id = ProducerId(Client::connect(node.kafka).call(4, &begin).producer_id.0);
        let numbered = |base_sequence| Numbering { producer_id, producer_epoch: ProducerEpoch(0), base_sequence };
        assert!(violations(&build(&["4"], numbered(0))).is_empty());
        assert_eq!(violations(&build(&["x"], numbered(1))), [0]);
        assert!(violations(&build(&["5"], numbered(1))).is_empty());
        // A retry of an acknowledged batch succeeds under any later schema.
        register(node, "t-value", &json!({ "const": 6 }));
        assert!(violations(&build(&["5"], numbered(1))).is_empty());

        assert_eq!(client.try_open_transaction("a", "t", &[b"x"]).err(), Some(INVALID_RECORD));
        let commit = client.open_transaction("b", "t", &[b"6"]);
        assert_eq!(client.call(3, &commit).error_code, 0);
        let stored: String = values(node, "t").iter().map(|value| value.trim()).collect();
        assert_eq!(stored, "11111456");
    });
}

#[test]
fn a_batch_behind_the_first_batch_of_a_transaction_is_checked_too() {
    on_each_node(|node| {
        checked(node, "t", 4);
        let mut client = Client::connect(node.kafka);
        let id = TransactionalId(StrBytes::from_static_str("a"));
        let begin = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
        let begun = client.call(4, &begin.with_transaction_timeout_ms(600_000));
        let mut epoch = begun.producer_epoch;
        // In the second round, each partition knows the producer, and so knows the next sequence.
        for partition in [0, 1, 2, 3, 0, 1, 2, 3] {
            let producer_id = ProducerId(begun.producer_id.0);
            let producer_epoch = ProducerEpoch(epoch);
            let mut frames = Vec::new();
            for (base_sequence, body) in [(0, "1"), (1, "x")] {
                let numbering = Numbering { producer_id, producer_epoch, base_sequence };
                let built = batch::transactional(&batch::build(&[record(Some(body.as_bytes()))], numbering));
                let mut request = produce_request_to("t", partition, &[b""]).with_transactional_id(Some(id.clone()));
                request.topic_data[0].partition_data[0].records = Some(built.bytes().clone());
                frames.extend_from_slice(&frame(12, base_sequence, &request));
            }
            client.stream.write_all(&frames).unwrap();
            for expected in [0, INVALID_RECORD] {
                let answer = client.receive::<ProduceRequest>(12).unwrap();
                assert_eq!(answer.responses[0].partition_responses[0].error_code, expected);
            }
            let commit = EndTxnRequest::default().with_transactional_id(id.clone()).with_committed(true);
            let ended = client.call(5, &commit.with_producer_id(begun.producer_id).with_producer_epoch(epoch));
            assert_eq!(ended.error_code, 0);
            epoch = ended.producer_epoch;
        }
    });
}

#[test]
fn amqp_refuses_only_the_invalid_messages_on_every_route() {
    on_each_node(|node| {
        ok(node, r#"PUT /v1/queues/stream {"arguments":{"x-queue-type":"stream"}}"#);
        ok(node, r#"PATCH /v1/topics/stream {"settings":{"schema.validation":"full"}}"#);
        register(node, "stream-value", &json!({ "type": "number" }));
        ok(node, "PUT /v1/queues/queue {}");
        ok(node, r#"PUT /v1/exchanges/front {"type":"direct"}"#);
        let delayed = json!({ "type": "x-delayed-message", "arguments": { "x-delayed-type": "fanout" } });
        ok(node, &format!("PUT /v1/exchanges/delayed {delayed}"));
        for (topic, partition_count) in [("exchange", 4), ("queue", 1), ("wide", 4), ("behind", 1), ("delayed", 1)] {
            checked(node, topic, partition_count);
        }
        ok(node, "PUT /api/exchanges/%2F/behind {\"type\":\"fanout\"}");
        ok(node, r#"POST /api/bindings/%2F/e/front/e/behind {"routing_key":"k"}"#);
        for (topic, to, dropped_count) in [
            ("exchange", ("exchange", "k"), 2),
            ("queue", ("", "queue"), 4),
            ("wide", ("", "wide"), 4),
            ("stream", ("", "stream"), 6),
            ("behind", ("front", "k"), 8),
        ] {
            assert_eq!(confirms(node, to, &["1", "x", "2", "y", "3"]), [true, false, true, false, true], "{topic}");
            expect(node, topic, &["1", "2", "3"], dropped_count);
        }
        assert_eq!(ok(node, "GET /v1/queues/queue")["ready"], 3);

        for is_transaction in [false, true] {
            let (mut client, _) = AmqpClient::open(node.amqp(), "guest", "guest");
            client.ask(1, ChannelOpen::default());
            if is_transaction {
                client.ask(1, TxSelect::default());
                publish_all(&mut client, ("behind", "k"), &["4"]);
                assert!(matches!(client.ask(1, TxCommit::default()), Method::TxCommitOk(_)));
                publish_all(&mut client, ("behind", "k"), &["5", "x"]);
                client.say(1, TxCommit::default());
            } else {
                publish_all(&mut client, ("behind", "k"), &["x"]);
            }
            let Received::Method(Method::ChannelClose(close)) = client.hear() else { panic!("the channel is open") };
            assert!(close.reply_code == 406 && close.reply_text.to_string().contains(REASON), "{close:?}");
        }
        assert_eq!(values(node, "behind"), ["1", "2", "3", "4"]);

        for (body, status) in [("x", 400), ("1", 200)] {
            let later = json!({ "exchange": "delayed", "key": "", "payload": body,
                "properties": { "headers": { "x-delay": 20 } } });
            assert_eq!(ask(node, &format!("POST /v1/messages {later}")).0, status);
        }
        expect(node, "delayed", &["1"], 10);
    });
}

#[test]
fn an_exchange_and_a_filter_can_name_a_subject_without_a_topic() {
    on_each_node(|node| {
        register(node, "numbers", &json!({ "type": "number" }));
        ok(node, r#"PUT /v1/exchanges/e {"type":"direct","arguments":{"x-schema-subject":"numbers"}}"#);
        assert_eq!(confirms(node, ("e", "k"), &["1", "x", "2"]), [true, false, true]);
        let policy = |filters| json!({ "pattern": "^amq.topic$", "definition": { "schema-filters": filters } });
        assert_eq!(ask(node, &format!("PUT /v1/policies/p {}", policy(json!({ "#.a": "numbers" })))).0, 400);
        ok(node, &format!("PUT /v1/policies/p {}", policy(json!({ "site.*.temp": "numbers" }))));
        let mut device = MqttClient::connect(node, "id=d");
        assert!(device.ask("publish site/1/temp x qos=1 id=1").starts_with("puback 1 99"));
        assert_eq!(device.ask("publish site/1/temp 1 qos=1 id=2"), "puback 2 10");
        assert_eq!(device.ask("publish site/1/name x qos=1 id=3"), "puback 3 10");
        ok(node, "DELETE /v1/policies/p");
        assert_eq!(device.ask("publish site/1/temp x qos=1 id=4"), "puback 4 10");
    });
}

#[test]
fn mqtt_refuses_or_drops_the_invalid_messages_of_a_recording() {
    on_each_node(|node| {
        checked(node, "t", 4);
        ok(node, r#"POST /v1/mqtt/recordings {"filter":"site/#","topic":"t","key":"name"}"#);
        let mut device = MqttClient::connect(node, "id=d durable");
        let burst = ["x", "1 qos=1 id=1", "2", "y qos=1 id=2", "3 qos=1 id=3"];
        let packets = burst.iter().flat_map(|rest| mqtt_client::lines::encode(&format!("publish site/a {rest}"), 5));
        device.stream.write_all(&packets.collect::<Vec<u8>>()).unwrap();
        assert_eq!(device.hear(), "puback 1");
        assert_eq!(device.hear(), "puback 2 99 explained");
        assert_eq!(device.hear(), "puback 3");
        assert!(device.ask("publish site/a x qos=2 id=4").starts_with("pubrec 4 99"));
        assert_eq!(device.ask("publish site/a 4 qos=2 id=4"), "pubrec 4");
        assert_eq!(device.ask("publish site/a 5 qos=1 id=5 retain"), "puback 5");
        assert!(device.ask("publish site/a x qos=1 id=6 retain").starts_with("puback 6 99"));
        device.say("publish $delayed/1/site/a x qos=1 id=7");
        // The lines leave the reason string out.
        let mut packet = [0; 512];
        let count = device.stream.read(&mut packet).unwrap();
        assert!(String::from_utf8_lossy(&packet[..count]).contains(REASON));

        let mut old = MqttClient::over(mqtt_client::socket(node), 4);
        old.ask("connect id=old");
        assert_eq!(old.ask("publish site/a x qos=1 id=1"), "puback 1");
        assert_eq!(old.ask("publish site/a 6 qos=1 id=2"), "puback 2");
        assert_eq!(old.ask("subscribe 3 site/a:0"), "suback 3 00");
        assert!(old.hear().starts_with("publish site/a 5"));
        // An empty payload still removes the retained message, and misses only the topic.
        assert_eq!(device.ask("publish site/a - qos=1 id=8 retain"), "puback 8");
        expect(node, "t", &["1", "2", "3", "4", "5", "6"], 7);
    });
}

#[test]
fn rocketmq_refuses_plain_batched_delayed_and_half_messages() {
    on_each_node(|node| {
        checked(node, "t", 1);
        let mut client = RocketMqClient::connect(node);
        let message = |properties: &str, body: &str| {
            let send = request(10, "topic=t queueId=0 sysFlag=0 flag=0 bornTimestamp=1");
            send.with("properties", properties.replace('=', "\u{1}").replace(',', "\u{2}")).with_body(body.to_owned())
        };
        let batch = |bodies: [&str; 2]| {
            let entries = bodies.map(|body| [&[0; 19][..], &[1], body.as_bytes(), &[0; 2]].concat());
            request(320, "a=g b=t e=0 f=0 g=1 h=0 m=true").with_body(entries.concat())
        };
        let delayed = "TIMER_DELAY_MS=20";
        let half = "TRAN_MSG=true,PGROUP=g,UNIQ_KEY=h";
        for invalid in [message("", "x"), batch(["1", "x"]), message(delayed, "x"), message(half, "x")] {
            let answer = client.call(&invalid);
            assert!(answer.code == code::MESSAGE_ILLEGAL && answer.remark.contains(REASON), "{answer:?}");
        }
        client.ok(&message("", "1"));
        client.ok(&batch(["2", "3"]));
        let id = client.ok(&message(half, "4")).fields.get("msgId").unwrap().to_owned();
        let number = head_rocketmq::ids::physical_offset_in(&id).unwrap();
        // A change of the registry makes the commit wait for a verdict.
        register(node, "other", &json!({}));
        client.ok(&request(37, &format!("transactionId=h commitLogOffset={number} commitOrRollback=8")));

        let mut modern = grpc::connect(node);
        let status = modern.send_to(grpc::named("t"), b"x");
        assert!(status.code == 40_000 && status.message.contains(REASON), "{status:?}");
        assert_eq!(modern.send_to(grpc::named("t"), b"5").code, 20_000);
        client.ok(&message(delayed, "6"));
        expect(node, "t", &["1", "2", "3", "4", "5", "6"], 2);
    });
}

#[test]
fn http_refuses_with_the_reason_and_a_redrive_keeps_an_invalid_letter() {
    on_each_node(|node| {
        checked(node, "t", 1);
        for request in [
            r#"POST /v1/topics/t/records {"value":"BODY"}"#,
            r#"POST /v1/messages {"exchange":"t","key":"k","payload":"BODY"}"#,
            r#"POST /api/exchanges/%2F/t/publish {"properties":{},"routing_key":"k","payload":"BODY",
                "payload_encoding":"string"}"#,
        ] {
            let (status, answer) = ask(node, &request.replace("BODY", "x"));
            assert!(status == 400 && answer.to_string().contains(REASON), "{request}: {status} {answer}");
            ok(node, &request.replace("BODY", "1"));
        }
        ok(node, "PUT /v1/topics/lost {}");
        let headers = vec![("__dlq.errors.topic".into(), Some("t".into()))];
        let letter = |body: &[u8]| batch::NewRecord { headers: headers.clone(), ..record(Some(body)) };
        assert_eq!(super::produce(node, ("lost", 0), &[letter(b"x"), letter(b"2")]), "stored");
        let id = ok(node, r#"POST /v1/dead-letters/redrive {"topic":"lost","destinations":["t"]}"#)["job"]["id"].take();
        let outcomes = || ok(node, &format!("GET /v1/jobs/{id}"))["outcomes"].take();
        crate::node::cluster_members::until(json!({ "refused": 1, "sent": 1 }), outcomes);
        assert_eq!(values(node, "t"), ["1", "1", "1", "2"]);
    });
}
