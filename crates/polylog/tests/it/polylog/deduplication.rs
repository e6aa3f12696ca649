// SPDX-License-Identifier: Apache-2.0
//! A retried publish is stored once: every way of publishing, the scope of an id, and the bounds.
//! Source: `docs/user/deduplication.md`.

use crate::node::rights::administer;
use crate::support::amqp_client::{AmqpClient, Received, routed_frames};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, serve, until};
use crate::support::rocketmq_client::{RocketMqClient, SEND, request};
use crate::support::s3::memory::MemoryBucket;
use crate::support::web_client::WebClient;
use head_amqp::wire::methods::{BasicReject, ChannelOpen, TxCommit, TxSelect};
use head_amqp::wire::{Method, Properties, TableWriter};
use serde_json::{Value, json};
use std::io::Write;

const HOUR_MS: u32 = 3_600_000;
const END_TRANSACTION: i32 = 37;

/// One attempt of a publish, on a new connection.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    node: &'a Node,
    id: &'a str,
    body: &'a str,
    /// RocketMQ's clients choose another queue for each attempt.
    number: usize,
}

/// Returns the acknowledgement, or the refusal.
type Publisher = fn(Attempt<'_>) -> Result<String, String>;

/// Each publisher with its destination, and with a part of its refusal of another body.
const PUBLISHERS: [(&str, &str, &str, Publisher); 13] = [
    ("AMQP to a queue", "queues/q", "BasicNack", |it| amqp(it, "", "q", &with_id(it.id))),
    ("AMQP with the plugin's header", "queues/q", "BasicNack", |it| {
        let headers = Some(TableWriter::new().string("x-deduplication-header", it.id).table());
        amqp(it, "", "q", &Properties { headers, ..with_id(&it.number.to_string()) })
    }),
    ("AMQP to a topic's exchange", "topics/t", "BasicNack", |it| amqp(it, "t", "k", &with_id(it.id))),
    ("AMQP to a topic as a queue", "topics/t", "BasicNack", |it| amqp(it, "", "t", &with_id(it.id))),
    ("AMQP in a transaction", "queues/q", "another body", |it| {
        let mut client = AmqpClient::open(it.node.amqp(), "guest", "guest").0;
        client.ask(1, ChannelOpen::default());
        client.ask(1, TxSelect {});
        client.stream.write_all(&routed_frames("", "q", &with_id(it.id), it.body.as_bytes())).unwrap();
        let answer = format!("{:?}", client.ask(1, TxCommit {}));
        if answer.contains("TxCommitOk") { Ok(answer) } else { Err(answer) }
    }),
    ("HTTP to a topic", "topics/t", "422", |it| http(it, "/topics/t")),
    ("HTTP to a queue", "queues/q", "422", |it| http(it, "/queues/q")),
    ("HTTP to an exchange", "topics/t", "422", |it| http(it, "/exchanges/t")),
    ("HTTP with a delay", "queues/q", "422", |it| http(it, "/queues/q?delay_s=1")),
    ("MQTT", "topics/t", "puback 1 99", |it| mqtt(it, "")),
    ("MQTT, retained", "topics/t", "puback 1 99", |it| mqtt(it, "retain=1")),
    ("RocketMQ", "topics/t", "another body", |it| {
        let fields = rocketmq(&mut RocketMqClient::connect(it.node), it, "")?;
        // Without an offset, the answer's id holds only the broker's address, which a restart changes.
        Ok(format!("{:?}", ["queueId", "queueOffset"].map(|name| fields.get(name))))
    }),
    ("RocketMQ with a delay", "topics/t", "another body", |it| {
        rocketmq(&mut RocketMqClient::connect(it.node), it, "\u{2}DELAY\u{1}1").map(|_| String::new())
    }),
];

fn with_id(id: &str) -> Properties {
    Properties { message_id: Some(id.into()), ..Properties::default() }
}

fn amqp(it: Attempt<'_>, exchange: &str, key: &str, properties: &Properties) -> Result<String, String> {
    let mut client = AmqpClient::connect(it.node.amqp());
    client.stream.write_all(&routed_frames(exchange, key, properties, it.body.as_bytes())).unwrap();
    let answer = format!("{:?}", client.hear());
    if answer.contains("BasicAck") { Ok(answer) } else { Err(answer) }
}

fn http(it: Attempt<'_>, path: &str) -> Result<String, String> {
    let answer = WebClient::connect(it.node).with("Idempotency-Key", it.id).ask(&format!("POST {path} {}", it.body));
    answer.outcome().map(|()| answer.body)
}

fn mqtt(it: Attempt<'_>, options: &str) -> Result<String, String> {
    let publish = format!("publish site/a {} qos=1 id=1 user=message-id:{} {options}", it.body, it.id);
    let answer = MqttClient::connect(it.node, "id=a").ask(publish.trim());
    if answer == "puback 1" { Ok(answer) } else { Err(answer) }
}

fn rocketmq(
    client: &mut RocketMqClient,
    it: Attempt<'_>,
    properties: &str,
) -> Result<head_rocketmq::remoting::wire::Fields, String> {
    let fields = format!("producerGroup=g topic=t queueId={} sysFlag=0 bornTimestamp=0 flag=0", it.number % 4);
    let send = request(SEND, &fields).with("properties", format!("UNIQ_KEY\u{1}{}{properties}", it.id));
    let answer = client.call(&send.with_body(it.body.to_owned()));
    if answer.code == 0 { Ok(answer.fields) } else { Err(answer.remark) }
}

fn declare(node: &Node, queue: &str, arguments: Value) {
    administer(node, &format!("PUT /v1/queues/{queue} {}", json!({ "arguments": arguments })));
}

/// Creates the queue `q` and the topic `t`, which records MQTT's `site/#`. Both deduplicate.
fn prepare(node: &Node) {
    let topic = json!({ "partition_count": 4, "settings": { "deduplication.window.ms": HOUR_MS.to_string() } });
    administer(node, &format!("PUT /v1/topics/t {topic}"));
    administer(node, r#"POST /v1/mqtt/recordings {"filter":"site/#","topic":"t"}"#);
    declare(node, "q", json!({ "x-deduplication-window-ms": HOUR_MS }));
}

fn started(dir: &TestDir) -> Node {
    let node = Node::start(&dir.data());
    prepare(&node);
    node
}

/// The stored messages and the counted duplicates of `queues/NAME` or `topics/NAME`.
fn counts(node: &Node, object: &str) -> (u64, u64) {
    let shown = administer(node, &format!("GET /v1/{object}"));
    let parts = shown["partitions"].as_array().cloned().unwrap_or_else(|| vec![shown.clone()]);
    let sum = |pointer: &str| parts.iter().filter_map(|part| part.pointer(pointer)?.as_u64()).sum::<u64>();
    (sum("/ready") + sum("/end_offset"), sum("/dropped/duplicate"))
}

/// `start` starts the same broker again.
fn check_every_publisher(start: impl Fn() -> Node) {
    let mut node = start();
    prepare(&node);
    let attempt = |node: &Node, index: usize, number: usize, body: &str| {
        PUBLISHERS[index].3(Attempt { node, id: &format!("id-{index}"), body, number })
    };
    let count_for = |object: &str| PUBLISHERS.iter().filter(|publisher| publisher.1 == object).count() as u64;
    let mut answers = Vec::new();
    for (index, (name, _, refusal, _)) in PUBLISHERS.iter().enumerate() {
        answers.push(attempt(&node, index, 0, "first"));
        assert!(answers[index].is_ok(), "{name}: {:?}", answers[index]);
        assert_eq!(attempt(&node, index, 1, "first"), answers[index], "{name}");
        let refused = attempt(&node, index, 2, "other");
        assert!(refused.as_ref().is_err_and(|why| why.contains(refusal)), "{name}: {refused:?}");
    }
    for object in ["queues/q", "topics/t"] {
        assert_eq!(counts(&node, object).1, count_for(object), "{object}");
    }
    node.kill();
    let node = start();
    for (index, (name, ..)) in PUBLISHERS.iter().enumerate() {
        assert_eq!(attempt(&node, index, 3, "first"), answers[index], "{name}, after a kill");
    }
    // A delayed duplicate would arrive before these last messages.
    http(Attempt { node: &node, id: "last", body: "x", number: 0 }, "/queues/q?delay_s=1").unwrap();
    http(Attempt { node: &node, id: "last", body: "x", number: 0 }, "/topics/t?delay_s=2").unwrap();
    for object in ["queues/q", "topics/t"] {
        until(|| counts(&node, object).0 > count_for(object));
        assert_eq!(counts(&node, object), (count_for(object) + 1, count_for(object)), "{object}");
    }
}

#[test]
fn every_publisher_gets_the_first_answer_also_after_a_kill() {
    let dir = TestDir::new();
    check_every_publisher(|| Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "1")]));
}

#[test]
fn ids_hold_across_shards_and_through_a_take_over() {
    let dir = TestDir::new();
    let bucket = MemoryBucket::with(Default::default());
    check_every_publisher(|| {
        let mut command = serve(&dir.data());
        command.args(["--storage", "bucket", "--shards", "4"]).envs(bucket.env());
        let node = Node::from(command);
        until(|| node.get("/v1/shards").1.matches("\"serving\"").count() == 4);
        node
    });
}

#[test]
fn a_topic_answers_with_the_first_position_and_traces_the_duplicate_there() {
    let dir = TestDir::new();
    let node = started(&dir);
    declare(&node, "bound", json!({}));
    administer(&node, r##"POST /v1/routes/t/bindings {"destination":"bound","key":"#"}"##);
    let post = |id: &str| http(Attempt { node: &node, id, body: "x", number: 0 }, "/topics/t?key=k").unwrap();
    let answers = ["a", "b", "b", "a"].map(|id| post(id).parse::<Value>().unwrap());
    assert_eq!(answers.each_ref().map(|answer| answer["offset"].as_u64()), [0, 1, 1, 0].map(Some));
    assert_eq!(counts(&node, "queues/bound"), (2, 0));
    let trace = administer(&node, &format!("GET /v1/trace?topic=t&partition={}&offset=1", answers[0]["partition"]));
    let events: Vec<&Value> = trace["steps"].as_array().unwrap().iter().map(|step| &step["event"]).collect();
    assert_eq!(events, ["published", "duplicate"]);

    let event = |id: u8| json!({ "specversion": "1.0", "id": id.to_string(), "source": "s", "type": "x", "data": id });
    let batch = format!("POST /topics/t?key=k {}", json!([event(1), event(2)]));
    let client = WebClient::connect(&node).with("Idempotency-Key", "batch");
    let mut client = client.with("Content-Type", "application/cloudevents-batch+json");
    assert_eq!([client.ok(&batch)["offset"].take(), client.ok(&batch)["offset"].take()], [2, 2]);
    assert_eq!(counts(&node, "topics/t"), (4, 4));
}

#[test]
fn an_id_belongs_to_its_user_and_its_destination() {
    let dir = TestDir::new();
    let node = started(&dir);
    administer(&node, r#"PUT /v1/policies/once {"pattern":"^late$","definition":{"deduplication-window-ms":60000}}"#);
    administer(&node, r#"PUT /v1/routes/x {"type":"fanout"}"#);
    let publish = || http(Attempt { node: &node, id: "1", body: "x", number: 0 }, "/exchanges/x").unwrap();
    for queue in ["q", "plain", "late"] {
        if queue != "q" {
            declare(&node, queue, json!({}));
        }
        administer(&node, &format!(r#"POST /v1/routes/x/bindings {{"destination":"{queue}"}}"#));
        publish();
    }
    assert!(publish().contains(r#""copies":3"#));
    let all = || ["q", "plain", "late"].map(|queue| counts(&node, &format!("queues/{queue}")));
    assert_eq!(all(), [(1, 3), (3, 0), (1, 1)]);

    administer(&node, r#"PUT /v1/users/ann {"password":"secret"}"#);
    administer(&node, r#"PUT /v1/permissions/ann {"configure":"^$","write":"^x$","read":"^$"}"#);
    let mut ann = WebClient::log_in(&node, "ann", "secret").with("Idempotency-Key", "1");
    ann.ok("POST /exchanges/x another body");
    ann.ok("POST /exchanges/x another body");
    assert_eq!(all(), [(2, 4), (5, 0), (2, 2)]);
    assert_eq!(ann.ask("POST /queues/q a third body").status, 403);
}

#[test]
fn a_dead_letter_that_an_application_sends_back_is_stored_once_more() {
    let dir = TestDir::new();
    let node = started(&dir);
    let it = Attempt { node: &node, id: "1", body: "x", number: 0 };
    let headers = Some(TableWriter::new().string("x-death", "rejected once").table());
    let letter = Properties { headers, ..with_id("1") };
    for properties in [&with_id("1"), &letter, &letter] {
        amqp(it, "", "q", properties).unwrap();
    }
    assert_eq!(counts(&node, "queues/q"), (2, 1));
}

#[test]
fn the_plugins_argument_needs_a_window() {
    let dir = TestDir::new();
    let node = started(&dir);
    let request = r#"PUT /v1/queues/old {"arguments":{"x-message-deduplication":true}}"#;
    let (status, text) = crate::node::rights::http::send(&node, "guest:guest", request);
    assert!(status == 400 && text.contains("x-deduplication-window-ms"), "{status} {text}");
    administer(&node, r#"PUT /v1/policies/once {"pattern":"^old$","definition":{"deduplication-window-ms":5}}"#);
    administer(&node, request);
}

#[test]
fn one_reused_id_in_a_pipeline_fails_alone_and_a_refused_message_is_no_duplicate_of_itself() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    declare(
        &node,
        "q",
        json!({ "x-deduplication-window-ms": HOUR_MS, "x-max-length": 3, "x-overflow": "reject-publish" }),
    );
    let mut client = AmqpClient::connect(node.amqp());
    // The verdict of each publish so far. A nack may overtake the acks before it.
    let mut verdicts: Vec<Option<char>> = Vec::new();
    let mut pipeline = |client: &mut AmqpClient, messages: &[&str]| {
        let frames = messages.iter().flat_map(|text| routed_frames("", "q", &with_id(&text[..1]), text.as_bytes()));
        client.stream.write_all(&frames.collect::<Vec<u8>>()).unwrap();
        let first = verdicts.len();
        verdicts.resize(first + messages.len(), None);
        while verdicts.contains(&None) {
            let (tag, is_multiple, verdict) = match client.hear() {
                Received::Method(Method::BasicAck(ack)) => (ack.delivery_tag as usize, ack.multiple, '+'),
                Received::Method(Method::BasicNack(nack)) => (nack.delivery_tag as usize, nack.multiple, '-'),
                other => panic!("{other:?}"),
            };
            for known in &mut verdicts[if is_multiple { 0 } else { tag - 1 }..tag] {
                known.get_or_insert(verdict);
            }
        }
        verdicts[first..].iter().flatten().collect::<String>()
    };
    assert_eq!(pipeline(&mut client, &["a1", "a1", "b1", "a2", "c1", "d1", "d1"]), "+++-+--");
    assert_eq!(pipeline(&mut client, &["a1"]), "+", "a full queue acknowledges a duplicate");
    assert_eq!(client.get("q").unwrap().1, "a1");
    assert_eq!(pipeline(&mut client, &["d1"]), "+");
    assert_eq!([(); 3].map(|()| client.get("q").unwrap().1), ["b1", "c1", "d1"]);
}

#[test]
fn the_brokers_own_copies_are_never_duplicates() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    administer(&node, r#"PUT /v1/policies/once {"pattern":".","definition":{"deduplication-window-ms":3600000}}"#);
    declare(&node, "dead", json!({}));
    declare(&node, "q", json!({ "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead" }));
    for queue in ["q", "dead"] {
        amqp(Attempt { node: &node, id: "", body: "x", number: 0 }, "", queue, &with_id("1")).unwrap();
    }
    let mut client = AmqpClient::connect(node.amqp());
    client.get("q").unwrap();
    client.say(1, BasicReject { delivery_tag: 1, requeue: false });
    until(|| counts(&node, "queues/dead") == (2, 0));
    administer(&node, r#"POST /v1/queues/dead/move {"to":"q"}"#);
    until(|| counts(&node, "queues/q") == (2, 0));
}

#[test]
fn two_half_messages_of_one_send_commit_once() {
    let dir = TestDir::new();
    let node = started(&dir);
    let mut client = RocketMqClient::connect(&node);
    for number in 0..2 {
        let attempt = Attempt { node: &node, id: "1", body: "x", number };
        let half = rocketmq(&mut client, attempt, "\u{2}TRAN_MSG\u{1}true\u{2}PGROUP\u{1}g").unwrap();
        let physical_offset = head_rocketmq::ids::physical_offset_in(half.get("msgId").unwrap()).unwrap();
        client.ok(&request(END_TRANSACTION, "commitOrRollback=8 msgId=1").with("commitLogOffset", physical_offset));
    }
    assert_eq!(counts(&node, "topics/t"), (1, 1));
}

#[test]
fn at_the_memory_bound_a_new_id_is_refused_until_windows_end() {
    let dir = TestDir::new();
    let node = started(&dir);
    declare(&node, "short", json!({ "x-deduplication-window-ms": 1 }));
    administer(&node, r#"PUT /v1/users/ann {"password":"secret"}"#);
    administer(&node, r#"PUT /v1/permissions/ann {"configure":"^$","write":".*","read":"^$"}"#);
    administer(&node, r#"POST /v1/quotas {"user":"ann","limits":{"declared_bytes_max":5000}}"#);
    let mut ann = WebClient::log_in(&node, "ann", "secret");
    let mut post = |queue: &str, id: usize| {
        ann.headers.insert("Idempotency-Key".to_owned(), id.to_string());
        ann.ask(&format!("POST /queues/{queue} x")).outcome()
    };
    // More ids than the quota holds at once pass, because each frees its memory. The same id is new after its window.
    for id in 0..15 {
        until(|| post("short", id).is_ok());
    }
    until(|| post("short", 0).is_ok() && counts(&node, "queues/short").0 > 15);

    let stored_count = (0..).take_while(|id| post("q", *id).is_ok()).take(100).count();
    let refusal = post("q", 1_000).unwrap_err();
    assert!(stored_count < 15 && refusal.contains("5000"), "{stored_count} {refusal}");
    assert!((0..stored_count).all(|id| post("q", id).is_ok()));
    assert_eq!(counts(&node, "queues/q").1, stored_count as u64);
    http(Attempt { node: &node, id: "1000", body: "x", number: 0 }, "/queues/q").unwrap();
}

#[test]
fn a_transient_queue_refuses_the_argument_and_shows_no_window_under_a_policy() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let request = r#"PUT /v1/queues/q {"durable":false,"arguments":{"x-deduplication-window-ms":5}}"#;
    let (status, body) = crate::node::rights::http::send(&node, "guest:guest", request);
    assert!(status == 400 && body.contains("needs_a_durable_queue"), "{status} {body}");
    administer(&node, r#"PUT /v1/policies/once {"pattern":".","definition":{"deduplication-window-ms":5}}"#);
    for (queue, is_durable, window_ms) in [("a", true, json!(5)), ("b", false, Value::Null)] {
        administer(&node, &format!(r#"PUT /v1/queues/{queue} {{"durable":{is_durable}}}"#));
        assert_eq!(administer(&node, &format!("GET /v1/queues/{queue}"))["deduplication_window_ms"], window_ms);
    }
}
