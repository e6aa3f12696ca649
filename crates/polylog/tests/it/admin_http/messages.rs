// SPDX-License-Identifier: Apache-2.0
//! Search, tail, and one message with its groups, over the records of all four protocols.

use super::admin::Broker;
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use head_amqp::wire::Method;
use head_amqp::wire::methods::{BasicGet, QueueDeclare};
use head_rocketmq::remoting::wire::stored;
use ops::text::body::{Form, forms, show};
use serde_json::{Value, json};

/// Follows the cursor to the end, and returns every match.
pub fn search(broker: &Broker, mut request: Value) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let mut found = broker.ok(&format!("POST /v1/search {request}"));
        all.append(found["messages"].as_array_mut().unwrap());
        if found["cursor"].is_null() {
            assert_eq!(found["searched"], found["total"]);
            return all;
        }
        request["cursor"] = found["cursor"].take();
    }
}

pub fn bodies(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| message["value"]["data"].as_str().unwrap()).collect()
}

fn publish(broker: &Broker, exchange: &str, key: &str, payload: &str, properties: &Value) {
    let message = json!({ "exchange": exchange, "key": key, "payload": payload, "properties": properties });
    broker.ok(&format!("POST /v1/messages {message}"));
}

/// Polls until `count` messages have appeared or were skipped. Returns the messages and the skipped count.
fn poll(broker: &Broker, request: &mut Value, count: u64) -> (Vec<Value>, u64) {
    let mut messages = Vec::new();
    let mut skipped = 0;
    until(|| {
        let mut polled = broker.ok(&format!("POST /v1/tail {request}"));
        request["cursor"] = polled["cursor"].take();
        messages.append(polled["messages"].as_array_mut().unwrap());
        skipped += polled["skipped"].as_u64().unwrap();
        messages.len() as u64 + skipped >= count
    });
    (messages, skipped)
}

#[test]
fn no_look_spends_a_delivery_limit_or_changes_the_order() {
    let broker = Broker::start();
    broker.ok(r#"PUT /v1/queues/q {"arguments":{"x-queue-type":"quorum","x-delivery-limit":2}}"#);
    ["a", "b"].into_iter().for_each(|payload| publish(&broker, "", "q", payload, &json!({})));
    for _ in 0..4 {
        for look in [
            r#"POST /v1/queues/q/take {"settlement":"requeue"}"#,
            r#"POST /api/queues/%2F/q/get {"count":1,"ackmode":"ack_requeue_true","encoding":"auto"}"#,
            r#"POST /api/queues/%2F/q/get {"count":1,"ackmode":"reject_requeue_true","encoding":"auto"}"#,
            r#"POST /v1/search {"queue":"q"}"#,
            r#"POST /v1/tail {"queue":"q","last":5}"#,
            "GET /v1/queues/q/messages/0",
        ] {
            assert!(broker.ok(look).to_string().contains(r#""a""#), "{look}");
        }
    }
    let mut client = AmqpClient::connect(broker.node.amqp());
    assert_eq!([client.get("q"), client.get("q")], [Some((false, "a".into())), Some((false, "b".into()))]);
}

#[test]
fn a_queue_shows_each_state_and_connection_in_memory_and_on_disk() {
    let mut broker = Broker::start();
    broker.ok(r#"PUT /v1/queues/q {"arguments":{"x-max-priority":5}}"#);
    for (payload, priority) in [("low", 0), ("gone", 5), ("held", 4), ("last", 0)] {
        publish(&broker, "", "q", payload, &json!({ "priority": priority, "expiration": "3600000" }));
    }
    broker.ok(r#"POST /v1/queues/q/take {"settlement":"ack"}"#);
    until(|| broker.ok("GET /v1/queues/q")["unacknowledged"] == 0);
    for _ in 0..2 {
        let mut connection = AmqpClient::connect(broker.node.amqp());
        connection.say(1, BasicGet { queue: "q".into(), no_ack: false });
        until(|| broker.ok("GET /v1/queues/q")["unacknowledged"] == 1);
        let found = search(&broker, json!({ "queue": "q", "limit": 1 }));
        let rows: Value = found.iter().map(|it| json!([it["offset"], it["value"]["data"], it["state"]])).collect();
        assert_eq!(rows, json!([[3, "last", "ready"], [2, "held", "delivered"], [0, "low", "ready"]]));
        assert_eq!(
            bodies(&search(&broker, json!({ "queue": "q", "state": "ready", "from_offset": 0 }))),
            ["low", "last"]
        );
        assert_eq!(found[0]["properties"]["expiration"], "3600000");
        assert_eq!(broker.ok("GET /v1/queues/q/messages/2")["holder"]["protocol"], "amqp");
        assert_eq!(broker.status("guest", "GET /v1/queues/q/messages/1"), 404);
        assert_eq!(broker.node.terminate(), 0);
        broker.node = Node::start(&broker.dir.data());
    }
    broker.ok("POST /v1/queues/q/messages/2/copy");
    let taken = broker.ok(r#"POST /v1/queues/q/take {"count":2}"#)["messages"].take();
    assert_eq!((&taken[1]["payload"]["data"], &taken[1]["offset"]), (&json!("held"), &json!(4)));
    assert_eq!(taken[1]["properties"], taken[0]["properties"]);
}

#[test]
fn every_kind_of_term_finds_the_messages_of_every_protocol() {
    let mut broker = Broker::start();
    broker.ok(r#"PUT /v1/topics/t {"partition_count":2}"#);
    let kafka = r#"{"user":{"name":"J\u00fcrgen"},"items":[{"sku":7},{"sku":8}]}"#;
    let record = json!({ "partition": 1, "key": "k1", "value": kafka, "headers": { "region": "eu" } });
    assert_eq!(broker.ok(&format!("POST /v1/topics/t/records {record}")), json!({ "partition": 1, "offset": 0 }));
    publish(&broker, "t", "k2", "from amqp", &json!({ "message_id": "m2", "headers": { "tries": 53 } }));
    RocketMqClient::connect(&broker.node).send(
        "topic=t",
        "TAGS=paid,KEYS=k3 k4,UNIQ_KEY=m3,region=us",
        "from rocketmq",
    );
    let mut producer = Client::connect(broker.node.kafka);
    let deep = "[".repeat(100_000) + "\"sku\",7";
    producer.produce("t", &[deep.as_bytes(), b"\xff\x00sku"]);
    let aborted = producer.open_transaction("a", "t", &[b"from a transaction"]);
    producer.call(3, &aborted.with_committed(false));
    producer.open_transaction("b", "t", &[b"from a transaction"]);
    let cases: [(&[&str], &[&str]); 15] = [
        (&["key:k1"], &[kafka]),
        (&["key:k2"], &["from amqp"]),
        (&["key:k4", "rocket"], &["from rocketmq"]),
        (&["key:k4", "amqp"], &[]),
        (&["key:k"], &[]),
        (&["id:m2"], &["from amqp"]),
        (&["id:m3"], &["from rocketmq"]),
        (&["header.region:us"], &["from rocketmq"]),
        (&["header.tries:53"], &["from amqp"]),
        (&["header.tries:5"], &[]),
        (&["$.user.name:Jürgen"], &[kafka]),
        (&["$.items[*].sku:8"], &[kafka]),
        (&["$.items[0].sku:8"], &[]),
        (&["$.sku:7"], &[]),
        (&["transaction"], &[]),
    ];
    for is_indexed in [false, true] {
        for (terms, expected) in cases {
            assert_eq!(bodies(&search(&broker, json!({ "topic": "t", "terms": terms }))), expected, "{terms:?}");
        }
        assert_eq!(broker.ok(r#"POST /v1/search {"topic":"t","terms":["id:m2"]}"#)["indexed"], is_indexed);
        if !is_indexed {
            broker.ok(r#"PATCH /v1/topics/t {"indexed":true}"#);
            assert_eq!(broker.node.terminate(), 0);
            broker.node = Node::start(&broker.dir.data());
        }
    }
    let one = |term: &str| search(&broker, json!({ "topic": "t", "terms": [term] })).remove(0);
    let amqp = one("id:m2");
    let rocketmq = one("id:m3");
    assert_eq!((&amqp["protocol"], &amqp["properties"]["exchange"]), (&json!("amqp"), &json!("t")));
    assert_eq!((&amqp["headers"][0]["name"], &amqp["headers"][0]["value"]["data"]), (&json!("tries"), &json!("53")));
    assert_eq!((&rocketmq["properties"]["tag"], &rocketmq["properties"]["keys"]), (&json!("paid"), &json!("k3 k4")));
    let time_ms = one("key:k1")["timestamp_ms"].as_i64().unwrap();
    for (since_ms, until_ms, count) in [(time_ms, time_ms, 1), (0, time_ms - 1, 0), (time_ms + 1, i64::MAX, 0)] {
        let request = json!({ "topic": "t", "terms": ["sku\":8"], "since_ms": since_ms, "until_ms": until_ms });
        assert_eq!(search(&broker, request).len(), count);
    }
    let by_time = broker.ok(&format!("GET /v1/topics/t/records?partition=1&time_ms={}", time_ms + 3_600_000));
    assert_eq!(by_time["records"], json!([]));

    let mut device = MqttClient::connect(&broker.node, "id=d durable");
    assert_eq!(device.ask("subscribe 1 site/#:1"), "suback 1 01");
    device.say("publish site/v1.0/temp 21 qos=1 id=1");
    until(|| broker.ok("GET /v1/queues/mqtt%2Fd")["unacknowledged"] == 1);
    let mqtt = search(&broker, json!({ "queue": "mqtt/d", "terms": ["key:site/v1.0/temp"] })).remove(0);
    assert_eq!((&mqtt["key"]["data"], &mqtt["properties"]["qos"]), (&json!("site/v1.0/temp"), &json!(1)));
}

#[test]
fn a_search_ends_where_it_began_and_distrusts_its_cursor() {
    let broker = Broker::start();
    let mut producer = Client::connect(broker.node.kafka);
    producer.make_topic("t");
    producer.produce("t", &[b"a", b"b", b"c", b"d"]);
    let first = broker.ok(r#"POST /v1/search {"topic":"t","limit":1}"#);
    assert_eq!((&first["searched"], &first["total"]), (&json!(1), &json!(4)));
    producer.produce("t", &[b"later"]);
    broker.ok(r#"POST /v1/topics/t/trim {"before":{"anchor":"offset","value":2}}"#);
    assert_eq!(bodies(&search(&broker, json!({ "topic": "t", "limit": 1, "cursor": first["cursor"] }))), ["c"]);
    let status = |request: Value| broker.status("guest", &format!("POST /v1/search {request}"));
    assert_eq!(status(json!({ "topic": "t", "terms": ["a"], "cursor": first["cursor"] })), 400);
    let genuine = model::base64::read_id(first["cursor"].as_str().unwrap()).unwrap();
    for (at, byte) in (0..genuine.len()).flat_map(|at| [(at, 0x7f), (at, 0xff)]) {
        let mut forged = genuine.clone();
        forged[at] = byte;
        assert!(status(json!({ "topic": "t", "cursor": model::base64::write_id(&forged) })) < 500);
    }
    for terms in [json!(["key:"]), json!(["$.a"]), json!(vec!["a"; 9]), json!(["a".repeat(65_536)])] {
        assert_eq!(status(json!({ "topic": "t", "terms": terms })), 400);
    }
    assert!(broker.node.stat("polylog_searched_bytes_total") > 0);
}

#[test]
fn a_look_needs_the_right_to_read_and_pays_the_quota() {
    let broker = Broker::start();
    let mut producer = Client::connect(broker.node.kafka);
    for topic in ["own", "foreign"] {
        producer.make_topic(topic);
        producer.produce(topic, &[&[b'x'; 100_000]]);
    }
    broker.ok("PUT /v1/queues/secret {}");
    for group in ["own-group", "foreign-group"] {
        broker.ok(&format!(r#"POST /v1/groups/{group}/reset {{"to":{{"anchor":"start"}},"topics":{{"own":[]}}}}"#));
    }
    broker.add_user("ann", "management", r#"{"configure":"^$","write":"^$","read":"^own"}"#);
    let stolen = broker.ok(r#"POST /v1/tail {"exchange":"amq.topic"}"#)["cursor"].take();
    for request in [
        r#"POST /v1/search {"topic":"foreign"}"#,
        r#"POST /v1/search {"queue":"secret"}"#,
        r#"POST /v1/tail {"topic":"foreign"}"#,
        r#"POST /v1/tail {"queue":"secret"}"#,
        r#"POST /v1/tail {"filter":"+/x"}"#,
        &format!(r#"POST /v1/tail {{"exchange":"amq.topic","cursor":{stolen}}}"#),
        "GET /v1/topics/foreign/records/0",
        "GET /v1/queues/secret/messages/0",
        "POST /v1/topics/own/records/0/copy",
    ] {
        assert!([403, 404].contains(&broker.status("ann", request)), "{request}");
    }
    let groups = broker.ok_as("ann", "GET /v1/topics/own/records/0")["groups"].to_string();
    assert!(groups.contains("own-group") && !groups.contains("foreign"), "{groups}");
    let tap = broker.ok("GET /v1/queues?contains=tail")["queues"][0]["name"].take();
    assert_eq!(broker.status("guest", &format!("POST /v1/search {}", json!({ "queue": tap }))), 409);

    broker.ok(r#"POST /v1/quotas {"user":"ann","limits":{"out_bytes_per_s":1000}}"#);
    // The debt lives only while a connection or a request holds the account.
    let (_client, _) = AmqpClient::open(broker.node.amqp(), "ann", "ann");
    let miss = r#"POST /v1/search {"topic":"own","terms":["y"]}"#;
    assert_eq!([broker.status("ann", miss), broker.status("ann", miss)], [200, 503]);
}

#[test]
fn a_record_tells_the_status_of_each_group() {
    const CHANGE_INVISIBLE_TIME: i32 = 200_053;
    let broker = Broker::start();
    let mut client = RocketMqClient::connect(&broker.node);
    client.ok(&request(17, "topic=t readQueueNums=1 writeQueueNums=1 perm=6"));
    client.ok(&request(200, "").with_body(r#"{"groupName":"g"}"#));
    ["a", "b", "c", "d"].into_iter().for_each(|body| client.send("topic=t", "TAGS=x", body));
    broker.ok(r#"POST /v1/groups/classic/reset {"to":{"anchor":"offset","value":2},"topics":{"t":[]}}"#);
    let answer = client.pop("topic=t maxMsgNums=3");
    let popped = stored::read(&answer.body).unwrap();
    for (code, offset) in [(CHANGE_INVISIBLE_TIME, 1), (200_051, 2)] {
        let fields = format!("consumerGroup=g topic=t queueId=0 offset={offset} invisibleTime=0");
        client.ok(&request(code, &fields).with("extraInfo", popped[offset].message.properties.get("POP_CK").unwrap()));
    }
    let statuses = |offset| {
        let groups = broker.ok(&format!("GET /v1/topics/t/records/{offset}"))["groups"].take();
        groups.as_array().unwrap().iter().map(|group| group["status"].clone()).collect::<Value>()
    };
    let expected = json!([["passed", "leased"], ["passed", "retrying"], ["waiting", "passed"], ["waiting", "waiting"]]);
    assert_eq!((0..4).map(statuses).collect::<Value>(), expected);
    broker.ok("POST /v1/topics/t/records/0/copy");
    assert_eq!(broker.ok("GET /v1/topics/t/records/4")["message"]["properties"]["tag"], "x");
}

#[test]
fn a_tail_shows_new_messages_and_counts_the_rest() {
    let broker = Broker::start();
    let mut producer = Client::connect(broker.node.kafka);
    producer.make_topic("t");
    producer.produce("t", &[b"older", b"old"]);
    broker.ok("PUT /v1/queues/q {}");
    let mut topic = json!({ "topic": "t", "last": 1 });
    let mut queue = json!({ "queue": "q" });
    let mut exchange = json!({ "exchange": "amq.topic", "key": "a.*" });
    let mut filter = json!({ "filter": "b/+" });
    assert_eq!(bodies(&poll(&broker, &mut topic, 1).0), ["old"]);
    for request in [&mut queue, &mut exchange, &mut filter] {
        assert_eq!(poll(&broker, request, 0), (Vec::new(), 0));
    }
    producer.produce("t", &[&b"new"[..]; 250]);
    let (shown, skipped) = poll(&broker, &mut topic, 250);
    assert_eq!((shown.len(), skipped, &shown[99]["offset"]), (100, 150, &json!(251)));

    ["taken", "stays"].into_iter().for_each(|payload| publish(&broker, "", "q", payload, &json!({})));
    broker.ok(r#"POST /v1/queues/q/take {"settlement":"ack"}"#);
    until(|| broker.ok("GET /v1/queues/q")["unacknowledged"] == 0);
    let (shown, skipped) = poll(&broker, &mut queue, 2);
    assert_eq!((bodies(&shown), skipped), (vec!["stays"], 1));

    publish(&broker, "amq.topic", "a.1", "routed", &json!({}));
    let mut device = MqttClient::connect(&broker.node, "id=d");
    device.say("publish b/1 measured");
    assert_eq!(bodies(&poll(&broker, &mut exchange, 1).0), ["routed"]);
    assert_eq!(poll(&broker, &mut filter, 1).0[0]["key"]["data"], "b/1");

    for settings in [
        r#"{"type":"x-consistent-hash"}"#,
        r#"{"type":"fanout","auto_delete":true}"#,
        r#"{"type":"topic","arguments":{"alternate-exchange":"amq.fanout"}}"#,
    ] {
        broker.ok(&format!("PUT /v1/exchanges/e {settings}"));
        assert_eq!(broker.status("guest", r#"POST /v1/tail {"exchange":"e"}"#), 409, "{settings}");
        broker.ok("DELETE /v1/exchanges/e");
    }
}

#[test]
fn no_client_declares_a_tap_and_a_user_has_sixteen_taps() {
    let broker = Broker::start();
    let declare = QueueDeclare { queue: "$tail/x".into(), ..QueueDeclare::default() };
    let answer = AmqpClient::connect(broker.node.amqp()).ask(1, declare);
    assert!(matches!(&answer, Method::ChannelClose(close) if close.reply_code == 403), "{answer:?}");
    broker.add_user("ann", "management", r#"{"configure":"^$","write":"^$","read":".*"}"#);
    let open = |user: &str| broker.status(user, r#"POST /v1/tail {"exchange":"amq.fanout"}"#);
    assert_eq!([(); 16].map(|()| open("ann")), [200; 16]);
    assert_eq!([open("ann"), open("guest")], [409, 200]);
    assert_eq!(broker.ok("GET /v1/queues")["total"], 17);
}

#[test]
fn a_body_appears_in_its_most_fitting_form() {
    let shown = |body: &[u8]| show(body, forms(body)[0]);
    assert_eq!(shown(br#"{"b":1.50,"a":["\",",{}]}"#), "{\n  \"b\": 1.50,\n  \"a\": [\n    \"\\\",\",\n    {}\n  ]\n}");
    assert_eq!(shown(b"\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01"), "1: 150\n2: \"hi\"\n3 {\n  1: 1\n}\n");
    assert_eq!(forms(b"\xff\xff"), [Form::Hex]);
    let deep = "[".repeat(32_768) + &"]".repeat(32_768);
    assert!(shown(deep.as_bytes()).len() < 70 * deep.len());
}
