// SPDX-License-Identifier: Apache-2.0
//! A message keeps its meaning: each standard header, the encoding and each typed value, from each protocol to each
//! other, to a trigger's pattern and to a webhook. Source: `docs/user/one-topic-four-protocols.md`, "Fields".

use crate::node::rights::administer;
use crate::support::amqp_client::{AmqpClient, Received, routed_frames};
use crate::support::kafka_client::{Client, fetch_request, produce_request};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{LONG, Node, TestDir};
use crate::support::rocketmq_client::{RocketMqClient, SEND, request};
use crate::support::s3::wire::{self, Message};
use crate::support::web_client::{self, WebClient};
use head_amqp::wire::{Properties, TableWriter, Value as Amqp};
use head_rocketmq::remoting::wire::stored;
use model::base64;
use model::batch::{self, HEADER_BYTES, Header, NewRecord, Numbering, Records};
use model::compression::{Compression, compress};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;

/// The headers under their names in a record. Every writer sends them in its own fields.
const STANDARD: [(&str, &str); 8] = [
    ("content-type", "application/json"),
    ("content-encoding", "gzip"),
    ("message-id", "m-1"),
    ("correlation-id", "c-1"),
    ("reply-to", "answers"),
    ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
    ("tracestate", "congo=t61rcWkgMzE"),
    ("region", "eu"),
];
const JSON: &[u8] = br#"{"n":7}"#;

/// Only AMQP has these types. Each comes with the text that the other protocols get.
fn typed() -> [(&'static str, Amqp, &'static str); 14] {
    let array = TableWriter::new().value(&Amqp::I32(1)).value(&Amqp::String("a".into())).array();
    [
        ("bool", Amqp::Bool(true), "true"),
        ("i8", Amqp::I8(-7), "-7"),
        ("u8", Amqp::U8(200), "200"),
        ("i16", Amqp::I16(-300), "-300"),
        ("u16", Amqp::U16(60_000), "60000"),
        ("i32", Amqp::I32(7), "7"),
        ("u32", Amqp::U32(4_000_000_000), "4000000000"),
        ("i64", Amqp::I64(i64::MIN), "-9223372036854775808"),
        ("f32", Amqp::F32(0.1), "0.1"),
        ("f64", Amqp::F64(1e300), "1e300"),
        ("decimal", Amqp::Decimal { scale: 3, value: 25 }, "0.025"),
        ("time", Amqp::Timestamp(1_700_000_000), "1700000000"),
        ("array", Amqp::Array(array), r#"[1,"a"]"#),
        ("table", Amqp::Table(TableWriter::new().field("a", &Amqp::Bool(false)).table()), r#"{"a":false}"#),
    ]
}

/// The headers under their names in a record, and the body.
type Seen = (BTreeMap<String, String>, Vec<u8>);

fn gzip() -> Vec<u8> {
    compress(Compression::Gzip, JSON).unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn standard(name: &str) -> &'static str {
    STANDARD.iter().find(|(known, _)| *known == name).unwrap().1
}

fn written(more: impl IntoIterator<Item = (&'static str, &'static str)>) -> Seen {
    (STANDARD.into_iter().chain(more).map(|(name, value)| (name.to_owned(), value.to_owned())).collect(), gzip())
}

/// Translates between a protocol's names and a record's, in either direction.
fn renamed<'a>(names: &[(&'a str, &'a str)], name: &'a str) -> &'a str {
    let other = |&(one, other): &(&'a str, &'a str)| (one == name).then_some(other).or((other == name).then_some(one));
    names.iter().find_map(other).unwrap_or(name)
}

const OF_ROCKETMQ: [(&str, &str); 2] = [("UNIQ_KEY", "message-id"), ("CORRELATION_ID", "correlation-id")];
const OF_MQTT: [(&str, &str); 3] =
    [("type", "content-type"), ("correlation", "correlation-id"), ("response", "reply-to")];

fn sqs(node: &Node, operation: &str, body: &Value) -> Value {
    let client = WebClient::connect(node).with("Content-Type", "application/x-amz-json-1.0");
    client.with("X-Amz-Target", &format!("AmazonSQS.{operation}")).ok(&format!("POST / {body}"))
}

// The writers. Each sends one message to the topic `t`.

fn write_kafka(node: &Node) {
    let headers = STANDARD.map(|(name, value)| (name.into(), Some(value.into()))).into();
    let timestamp_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let record = NewRecord { timestamp_ms, key: Some("k".into()), value: Some(gzip().into()), headers };
    let mut produce = produce_request("t", &[b""]);
    produce.topic_data[0].partition_data[0].records = Some(batch::build(&[record], Numbering::NONE).bytes().clone());
    assert_eq!(Client::connect(node.kafka).call(9, &produce).responses[0].partition_responses[0].error_code, 0);
}

fn write_amqp(node: &Node) {
    let headers = STANDARD[5..].iter().fold(TableWriter::new(), |table, (name, value)| table.string(name, value));
    let headers = typed().iter().fold(headers, |table, (name, value, _)| table.field(name, value));
    let properties = Properties {
        content_type: Some(standard("content-type").into()),
        content_encoding: Some(standard("content-encoding").into()),
        message_id: Some(standard("message-id").into()),
        correlation_id: Some(standard("correlation-id").into()),
        reply_to: Some(standard("reply-to").into()),
        timestamp: Some(4_000_000_000),
        headers: Some(headers.table()),
        ..Properties::default()
    };
    let mut client = AmqpClient::connect(node.amqp());
    client.stream.write_all(&routed_frames("t", "k", &properties, &gzip())).unwrap();
    client.hear();
}

fn write_rocketmq(node: &Node) {
    let properties = STANDARD.map(|(name, value)| format!("{}\u{1}{value}\u{2}", renamed(&OF_ROCKETMQ, name)));
    let send = request(SEND, "topic=t queueId=0 sysFlag=0 flag=0 bornTimestamp=1");
    let send = send.with("properties", properties.concat() + "TAGS\u{1}k");
    RocketMqClient::connect(node).ok(&send.with_body(gzip()));
}

fn write_mqtt(node: &Node) {
    let property = |(name, value): (&str, &str)| match renamed(&OF_MQTT, name) {
        same if same == name => format!("user={name}:{value}"),
        own => format!("{own}={value}"),
    };
    let payload: String = gzip().iter().map(|byte| format!("%{byte:02X}")).collect();
    let publish = format!("publish in/k {payload} qos=1 id=1 {}", STANDARD.map(property).join(" "));
    assert_eq!(MqttClient::connect(node, "id=writer").ask(&publish), "puback 1");
}

fn write_http(node: &Node) {
    let is_own = |name: &str| name.starts_with("content-") || name.starts_with("trace");
    let line = |(name, value)| format!("{}{name}: {value}\r\n", if is_own(name) { "" } else { "Polylog-Header-" });
    let lines = STANDARD.map(line).concat();
    let head =
        format!("POST /topics/t?key=k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n{lines}\r\n", gzip().len());
    assert_eq!(Message { head, body: gzip() }.send_to(web_client::address(node)).unwrap().status(), 202);
}

/// SQS writes only text, and only to queues. A topic also gets the messages of the queue with its name.
fn write_sqs(node: &Node) {
    let (headers, _) = written_by_sqs();
    let attribute = |(name, value): (&String, &String)| {
        (name.clone(), json!({ "DataType": if name == "count" { "Number" } else { "String" }, "StringValue": value }))
    };
    let attributes: serde_json::Map<_, _> = headers.iter().map(attribute).collect();
    administer(node, "PUT /v1/queues/t {}");
    for queue in ["t", "for-amqp", "for-sqs"] {
        sqs(
            node,
            "SendMessage",
            &json!({ "QueueUrl": queue, "MessageBody": text(JSON), "MessageAttributes": attributes }),
        );
    }
}

fn written_by_sqs() -> Seen {
    let (mut headers, _) = written([("count", "7")]);
    headers.retain(|name, _| name != "content-encoding" && name != "message-id");
    (headers, JSON.into())
}

// The readers.

fn read_kafka(node: &Node, topic: &str) -> Seen {
    let fetch = fetch_request(topic, 0).with_min_bytes(1).with_max_wait_ms(50_000);
    let stored = Client::connect(node.kafka).call(12, &fetch).responses.remove(0).partitions.remove(0).records.unwrap();
    let header = Header::read(&stored).unwrap();
    let record = Records::of(&stored[HEADER_BYTES..], &header).next().unwrap().unwrap();
    (record.headers().map(|(name, value)| (text(name), text(value.unwrap()))).collect(), record.value.unwrap().into())
}

/// Checks that a typed value has kept its type, and then shows its text.
fn read_amqp(node: &Node) -> Seen {
    let mut client = AmqpClient::connect(node.amqp());
    client.consume("for-amqp", true);
    let Received::Content(_, body) = client.hear() else { panic!("no delivery") };
    let all = Properties::new(client.properties.clone()).unwrap();
    let shown = |(name, value): (head_amqp::wire::ShortString, Amqp)| {
        let typed = typed().into_iter().find(|(known, ..)| name == *known);
        match (value, typed) {
            (value, Some((_, sent, text))) if value == sent => (name.to_string(), text.to_owned()),
            (Amqp::String(value), None) => (name.to_string(), text(&value)),
            (other, _) => (name.to_string(), format!("{other:?}")),
        }
    };
    let mut headers: BTreeMap<String, String> = all.headers.unwrap().iter().map(shown).collect();
    let named = [all.content_type, all.content_encoding, all.message_id, all.correlation_id, all.reply_to];
    for ((name, _), value) in STANDARD.iter().zip(named) {
        headers.remove(*name);
        headers.extend(value.map(|value| (name.to_string(), value.to_string())));
    }
    headers.extend(all.timestamp.map(|seconds| ("timestamp".to_owned(), seconds.to_string())));
    (headers, body.into())
}

fn read_rocketmq(node: &Node) -> Seen {
    let message = stored::read(&RocketMqClient::connect(node).pull("topic=t").body).unwrap().remove(0).message;
    let header = |(name, value): (&str, &str)| (renamed(&OF_ROCKETMQ, name).to_owned(), value.to_owned());
    (message.properties.iter().map(header).collect(), message.body.into())
}

fn read_mqtt(subscriber: &mut MqttClient) -> Seen {
    let line = subscriber.hear();
    let words: Vec<&str> = line.split(' ').collect();
    let header = |word: &&str| match word.split_once('=')? {
        ("user", pair) => pair.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned())),
        (name, value) => Some((renamed(&OF_MQTT, name).to_owned(), value.to_owned())),
    };
    let body = if words[2] == crate::support::mqtt_client::lines::shown(&gzip()) { gzip() } else { words[2].into() };
    (words[3..].iter().filter_map(header).collect(), body)
}

fn read_http(node: &Node) -> Seen {
    let receive = "POST /topics/t/groups/g/receive?from=start&wait_s=50";
    let mut delivery = WebClient::connect(node).ok(receive)["messages"][0].take();
    let body = delivery["body_base64"].as_str().map(|body| base64::read(body).unwrap());
    let body = body.unwrap_or_else(|| delivery["body"].as_str().unwrap().into());
    (serde_json::from_value(delivery["headers"].take()).unwrap(), body)
}

fn read_sqs(node: &Node) -> Seen {
    let receive = json!({ "QueueUrl": "for-sqs", "WaitTimeSeconds": 20, "MessageAttributeNames": ["All"] });
    let message = sqs(node, "ReceiveMessage", &receive)["Messages"][0].take();
    let attributes = message["MessageAttributes"].as_object().unwrap();
    let body = message["Body"].as_str().unwrap();
    let body = if attributes.contains_key("Polylog.BodyEncoding") { base64::read(body).unwrap() } else { body.into() };
    let header = |(name, it): (&String, &Value)| Some((name.clone(), it["StringValue"].as_str()?.to_owned()));
    (attributes.iter().filter_map(header).collect(), body)
}

/// Every reader must see these headers and this body.
fn check(write: fn(&Node), (headers, body): Seen, reaches_mqtt: bool) {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_EGRESS_ALLOW", "127.0.0.1")]);
    administer(&node, r#"PUT /v1/topics/t {"partition_count":1}"#);
    administer(&node, r#"POST /v1/mqtt/recordings {"filter":"in/#","topic":"t","key":"2"}"#);
    for queue in ["for-amqp", "for-sqs"] {
        administer(&node, &format!("PUT /v1/queues/{queue} {{}}"));
        administer(&node, &format!(r##"POST /v1/routes/t/bindings {{"destination":"{queue}","key":"#"}}"##));
    }
    let mut subscriber = MqttClient::connect(&node, "id=reader");
    assert_eq!(subscriber.ask("subscribe 1 t/#:0 in/#:0"), "suback 1 00 00");

    // The pattern names the data and every header, so the trigger's copies prove that it has read them all.
    let (sender, requests) = std::sync::mpsc::channel();
    let endpoint = wire::serve(move |request| sender.send(request).ok().map(|()| Message::response(204, "")));
    let forwarded = headers.keys().filter(|name| !name.starts_with("content-") && !name.starts_with("trace"));
    let forwarded = Vec::from_iter(forwarded);
    // One webhook forwards at most 16 headers.
    let (first, second) = forwarded.split_at(forwarded.len() / 2);
    for (name, forwarded) in [("first", first), ("second", second)] {
        let webhook = json!({ "url": format!("http://{endpoint}/"), "forwarded_headers": forwarded });
        administer(&node, &format!("PUT /v1/webhooks/{name} {webhook}"));
    }
    administer(&node, r#"PUT /v1/topics/copies {"partition_count":1}"#);
    let wanted: serde_json::Map<_, _> = headers.iter().map(|(name, value)| (name.clone(), json!([value]))).collect();
    let pattern = json!({ "data": { "n": [7] }, "headers": wanted });
    let targets = json!([{ "webhook": "first" }, { "webhook": "second" }, { "topic": "copies" }]);
    let trigger = json!({ "topic": "t", "pattern": pattern, "targets": targets });
    administer(&node, &format!("PUT /v1/triggers/all {trigger}"));
    write(&node);
    let [posted, also_posted] = [(); 2].map(|()| requests.recv_timeout(LONG).unwrap());
    let heads = posted.head + &also_posted.head;
    let line = |line: &str| line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned()));

    let mut readers = vec![
        ("Kafka", read_kafka(&node, "t")),
        ("AMQP", read_amqp(&node)),
        ("RocketMQ", read_rocketmq(&node)),
        ("HTTP", read_http(&node)),
        ("SQS", read_sqs(&node)),
        ("a trigger's copy", read_kafka(&node, "copies")),
        ("a webhook", (heads.lines().filter_map(line).collect(), posted.body)),
    ];
    if reaches_mqtt {
        readers.push(("MQTT", read_mqtt(&mut subscriber)));
    }
    let mut differences = Vec::new();
    for (reader, (seen, seen_body)) in readers {
        let wrong = headers.iter().filter(|(name, value)| seen.get(*name) != Some(value));
        differences.extend(wrong.map(|(name, _)| format!("{reader}: {name} is {:?}", seen.get(name))));
        if seen_body != body {
            differences.push(format!("{reader}: the body is {:?}", text(&seen_body)));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_message_from_kafka_keeps_its_meaning() {
    check(write_kafka, written([]), true);
}

#[test]
fn a_message_from_amqp_keeps_its_meaning() {
    let texts = typed().map(|(name, _, text)| (name, text));
    check(write_amqp, written(texts.into_iter().chain([("timestamp", "4000000000")])), true);
}

#[test]
fn a_message_from_rocketmq_keeps_its_meaning() {
    check(write_rocketmq, written([]), true);
}

#[test]
fn a_message_from_mqtt_keeps_its_meaning() {
    check(write_mqtt, written([]), true);
}

#[test]
fn a_message_from_http_keeps_its_meaning() {
    check(write_http, written([]), true);
}

#[test]
fn a_message_from_sqs_keeps_its_meaning() {
    check(write_sqs, written_by_sqs(), false);
}
