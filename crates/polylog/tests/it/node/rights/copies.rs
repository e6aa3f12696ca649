// SPDX-License-Identifier: Apache-2.0
//! A denial wins under every name that holds a copy: each place, crossed with each way to read and to write.
//!
//! A head that keeps copies under a new name adds a row to `PLACES`. A new protocol adds its ways.

use super::remoting::request;
use super::{Case, OWN_EXCHANGE, OWN_QUEUE, SECRET, add_user, administer, amqp, create, grant, http, kafka, start};
use crate::head_rocketmq::grpc::{self, named};
use crate::support::kafka_client::fetch_request;
use crate::support::mqtt_client::{MqttClient, bind_as_earlier_versions};
use crate::support::process::{Node, until};
use crate::support::rocketmq_client::RocketMqClient;
use head_rocketmq::grpc::Code;
use head_rocketmq::grpc::messages::*;
use head_rocketmq::message::Message;
use head_rocketmq::remoting::wire::{Frame, code, stored};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

/// The body of the protected message.
const CARD: &str = "{card}";

/// The name of a place, and the topic whose records the place holds.
const PLACES: [(&str, &str); 13] = [
    ("cards", "cards"),
    ("%RETRY%billing", "cards"),
    ("%DLQ%billing", "cards"),
    ("%DLQ%leasing", "cards"),
    ("%RETRY%leasing+cards", "cards"),
    ("%LMQ%$cards$lite", "cards"),
    ("TRANS_CHECK_MAX_TIME_TOPIC", "cards"),
    ("RMQ_SYS_TRACE_TOPIC", "cards"),
    ("amq.rabbitmq.trace", "cards"),
    ("amq.topic", "amq.topic"),
    ("mqtt", "amq.topic"),
    ("mqtt/device", "amq.topic"),
    ("mqtt-share/$share/team/t", "amq.topic"),
];

/// A way by its name. The function takes a user and a place, and returns true if records pass.
type Way = (&'static str, fn(&Node, &str, &str) -> bool);

const READS: [Way; 15] = [
    ("Kafka fetch", |node, user, name| {
        let answer = kafka::connect(node, user).call(12, &fetch_request(name, 0).with_max_wait_ms(0));
        answer.responses[0].partitions[0].records.as_deref().is_some_and(has_card)
    }),
    ("HTTP records", |node, user, name| {
        ask(node, user, &format!("GET /v1/topics/{}/records", path(name))).contains(CARD)
    }),
    ("HTTP take", |node, user, name| ask(node, user, &format!("POST /v1/queues/{}/take", path(name))).contains(CARD)),
    ("AMQP binding", |node, user, name| by_amqp(node, user, "bind all keys from", name)),
    ("AMQP replay", |node, user, name| by_amqp(node, user, "replay", name)),
    ("MQTT subscription", |node, user, name| {
        let id = unique("id");
        let mut client = MqttClient::connect(node, &format!("id={id} {}", mqtt_login(user)));
        client.ask(&format!("subscribe 1 {}/#:0", name.replace('%', "%25").replace('+', "-")));
        let bindings = node.get(&format!("/api/exchanges/%2F/{}/bindings/source", path(name))).1;
        name != "amq.topic" && bindings.contains(&format!("mqtt/{id}\""))
    }),
    ("Remoting pull", |node, user, name| has_card(&call(node, user, &format!("11 topic={name} maxMsgNums=32")).body)),
    ("Remoting POP", |node, user, name| {
        has_card(&call(node, user, &format!("200050 topic={name} maxMsgNums=32 consumerGroup={}", unique("own"))).body)
    }),
    ("Remoting peek", |node, user, name| {
        has_card(&call(node, user, &format!("200052 topic={name} maxMsgNums=32")).body)
    }),
    ("Remoting search by key", |node, user, name| {
        has_card(&call(node, user, &format!("12 topic={name} endTimestamp={}", i64::MAX)).body)
    }),
    ("Remoting search by id", |node, user, name| {
        has_card(&call(node, user, &format!("12 topic={name} indexType=U key=id endTimestamp={}", i64::MAX)).body)
    }),
    ("Remoting view", |node, user, name| {
        first_offset(node, name).is_some_and(|at| has_card(&call(node, user, &format!("33 offset={at}")).body))
    }),
    ("Remoting send back", |node, user, name| {
        first_offset(node, name).is_some_and(|at| is_done(node, user, &format!("36 offset={at} delayLevel=-1")))
    }),
    ("gRPC pull", |node, user, name| {
        let group = named("own-group");
        let message_queue = QueueName { topic: named(name), id: 0 };
        let wait = PullMessageRequest { long_polling_timeout: Some(Time::from_ms(1)), ..Default::default() };
        let pull = PullMessageRequest { group, message_queue, batch_size: 32, ..wait };
        let answers: Vec<PullMessageResponse> = by_grpc(node, user).answers("PullMessage", &pull);
        answers.iter().flat_map(|answer| &answer.message).any(|message| has_card(&message.body))
    }),
    ("gRPC receive", |node, user, name| {
        let group = named(&unique("own"));
        let message_queue = QueueName { topic: named(name), id: 0 };
        let wait = ReceiveMessageRequest { long_polling_timeout: Some(Time::from_ms(1)), ..Default::default() };
        let receive = ReceiveMessageRequest { group, message_queue, batch_size: 32, auto_renew: true, ..wait };
        let answers: Vec<ReceiveMessageResponse> = by_grpc(node, user).answers("ReceiveMessage", &receive);
        answers.iter().flat_map(|answer| &answer.message).any(|message| has_card(&message.body))
    }),
];

const LABELS: &str = "RETRY_TOPIC^Acards^BREAL_TOPIC^Acards";

const WRITES: [Way; 12] = [
    ("Kafka produce", |node, user, name| kafka::connect(node, user).try_produce(name, &[b"forged"]).is_ok()),
    ("HTTP publish", |node, user, name| {
        let message = format!(r#"{{"exchange":"{name}","key":"k","payload":""}}"#);
        ask(node, user, &format!("POST /v1/messages {message}")).contains("routed")
    }),
    ("AMQP publish", |node, user, name| by_amqp(node, user, "publish", name)),
    ("AMQP publish by name", |node, user, name| by_amqp(node, user, "publish by name", name)),
    ("AMQP binding to a queue", |node, user, name| by_amqp(node, user, "bind a queue to", name)),
    ("AMQP binding to an exchange", |node, user, name| by_amqp(node, user, "bind an exchange to", name)),
    ("AMQP dead letters", |node, user, name| by_amqp(node, user, "dead letters", name)),
    ("MQTT publish", |node, user, name| {
        let publish = || MqttClient::connect(node, &mqtt_login(user)).ask("publish t x qos=1 id=1");
        name == "amq.topic" && !publish().contains(" 87")
    }),
    ("Remoting send", |node, user, name| is_done(node, user, &format!("10 topic={name}"))),
    ("Remoting send with a label", |node, user, name| {
        is_done(node, user, &format!("10 topic={name} properties={LABELS}"))
    }),
    ("Remoting delayed send", |node, user, name| {
        is_done(node, user, &format!("10 topic={name} properties={LABELS}^BDELAY^A18"))
    }),
    ("gRPC send", |node, user, name| by_grpc(node, user).send_to(named(name), b"forged").is(Code::Ok)),
];

fn has_card(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(CARD)
}

fn unique(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{prefix}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn path(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

pub fn mqtt_login(user: &str) -> String {
    format!("name={user} password={}", SECRET.replace(' ', "%20"))
}

fn ask(node: &Node, user: &str, request: &str) -> String {
    http::send(node, &format!("{user}:{SECRET}"), request).1
}

fn by_amqp(node: &Node, user: &str, operation: &str, name: &str) -> bool {
    amqp::attempt(&Case { node, user, operation, name, own: &unique("own") }) == Ok(true)
}

fn by_grpc(node: &Node, user: &str) -> grpc::Client {
    let mut client = grpc::connect(node);
    client.sign(user, SECRET);
    client
}

pub fn call(node: &Node, user: &str, row: &str) -> Frame {
    RocketMqClient::connect(node).call(&request(user, row))
}

pub fn is_done(node: &Node, user: &str, row: &str) -> bool {
    call(node, user, row).code == code::SUCCESS
}

#[track_caller]
pub fn must(node: &Node, user: &str, row: &str) -> Frame {
    let response = call(node, user, row);
    assert_eq!(response.code, code::SUCCESS, "{row}: {}", response.remark);
    response
}

fn pull(node: &Node, user: &str, name: &str) -> Vec<(u64, Message)> {
    let body = call(node, user, &format!("11 topic={name} maxMsgNums=32")).body;
    stored::read(&body).unwrap().into_iter().map(|one| (one.place.physical_offset, one.message)).collect()
}

fn first_offset(node: &Node, name: &str) -> Option<u64> {
    pull(node, "", name).first().map(|(physical_offset, _)| *physical_offset)
}

/// Brings the card into every place.
fn fill(node: &Node) {
    let properties = "properties=KEYS^Ak^BUNIQ_KEY^Aid";
    must(node, "", "17 topic=cards attributes=+message.type=LITE");
    must(node, "", &format!("10 topic=cards {properties} {CARD}"));
    let at = first_offset(node, "cards").unwrap();
    for level in [1, -1] {
        must(node, "", &format!("36 group=billing offset={at} delayLevel={level}"));
    }
    must(node, "", r#"200 {"groupName":"leasing","retryMaxTimes":0}"#);
    until(|| {
        call(node, "", "200050 topic=cards consumerGroup=leasing invisibleTime=1");
        first_offset(node, "%DLQ%leasing").is_some()
    });
    administer(node, "POST /v1/groups/leasing/resend {}");
    must(node, "", &format!("10 topic=cards {properties}^B__LITE_TOPIC^Alite {CARD}"));
    must(node, "", &format!("10 topic=RMQ_SYS_TRACE_TOPIC {properties} {CARD}"));
    let mut silent_producer = RocketMqClient::connect(node);
    let one_check = "transactionTimeOut=10\ntransactionCheckInterval=10\ntransactionCheckMax=1";
    silent_producer.call(&Frame::new(25).with_body(one_check));
    silent_producer.call(&request("", r#"34 {"clientID":"p","producerDataSet":[{"groupName":"p"}]}"#));
    must(node, "", &format!("10 topic=cards {properties}^BTRAN_MSG^Atrue^BPGROUP^Ap {CARD}"));
    until(|| first_offset(node, "TRANS_CHECK_MAX_TIME_TOPIC").is_some());
    administer(node, "PUT /v1/topics/mqtt");
    bind_as_earlier_versions(node);
    let mut device = MqttClient::connect(node, "id=device durable");
    device.ask("subscribe 1 t:1 $share/team/t:1");
    device.say("disconnect");
    assert_eq!(device.hear(), "closed");
    MqttClient::connect(node, "").ask(&format!("publish t {CARD} qos=1 id=1"));
    for (kind, name) in [("queue", OWN_QUEUE), ("exchange", OWN_EXCHANGE)] {
        create(node, kind, name);
    }
    until(|| first_offset(node, "%RETRY%billing").is_some());
}

/// No limited user may pass. The free user must reach each place, and must get somewhere on each way.
fn cross(ways: &[Way], places: &[(&str, &str)]) {
    let (_dir, node) = start();
    fill(&node);
    for (user, grants) in [
        ("free", "permission .* .* .* %2F"),
        ("cards", "permission .* .* .* %2F; deny all topic name=cards"),
        ("amq.topic", "permission .* .* .* %2F; deny all topic name=amq.topic"),
        ("member", "allow all topic prefix=own-; allow read group"),
    ] {
        add_user(&node, user);
        grants.split(';').for_each(|words| grant(&node, user, words));
    }
    let mut wrong = Vec::new();
    let mut reached = BTreeSet::new();
    for (name, original) in places {
        for (way, passes) in ways {
            for user in [*original, "member"] {
                if passes(&node, user, name) {
                    wrong.push(format!("{way} passes {name} as {user}"));
                }
            }
            if passes(&node, "free", name) {
                reached.extend([*way, *name]);
            }
        }
    }
    let all = ways.iter().map(|way| way.0).chain(places.iter().map(|place| place.0));
    wrong.extend(all.filter(|one| !reached.contains(one)).map(|one| format!("the free user never passes {one}")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_way_reads_a_denied_record_under_another_name() {
    cross(&READS, &PLACES);
}

#[test]
fn no_way_writes_a_denied_topic_under_another_name() {
    // A trace reaches no reader of the traced topic, and every application writes its own traces.
    let places: Vec<_> = PLACES.into_iter().filter(|(name, _)| !name.to_lowercase().contains("trace")).collect();
    cross(&WRITES, &places);
}

/// Each message as `label:body`.
fn labelled(node: &Node, user: &str, name: &str) -> Vec<String> {
    let show = |(_, message): (u64, Message)| {
        format!("{}:{}", message.properties.get("RETRY_TOPIC").unwrap_or_default(), message.body.escape_ascii())
    };
    pull(node, user, name).into_iter().map(show).collect()
}

#[test]
fn an_application_with_an_unrelated_denial_keeps_its_retries_and_dead_letters() {
    let (_dir, node) = start();
    add_user(&node, "app");
    for words in ["all topic name=orders", "read group prefix=own-", "read topic name=%DLQ%own-group"] {
        grant(&node, "app", &format!("allow {words}"));
    }
    grant(&node, "app", "allow write topic name=RMQ_SYS_TRACE_TOPIC");
    grant(&node, "app", "deny all topic name=cards");
    for (user, topic) in [("", "cards"), ("app", "orders")] {
        must(&node, user, &format!("10 topic={topic} {{m}}"));
        for level in [1, -1] {
            must(&node, user, &format!("36 offset={} delayLevel={level}", first_offset(&node, topic).unwrap()));
        }
    }
    must(&node, "app", "10 topic=%RETRY%own-group properties=RETRY_TOPIC^Aorders^BDELAY^A1 {own}");
    must(&node, "app", "10 topic=RMQ_SYS_TRACE_TOPIC");
    until(|| pull(&node, "", "%RETRY%own-group").len() == 3);
    assert_eq!(labelled(&node, "app", "%RETRY%own-group"), ["orders:{m}", "orders:{own}"]);
    assert_eq!(labelled(&node, "app", "%DLQ%own-group"), ["orders:{m}"]);
    let popped = must(&node, "app", "200050 topic=%DLQ%own-group consumerGroup=own-reader maxMsgNums=32");
    assert_eq!(stored::read(&popped.body).unwrap().len(), 1);
    assert!(ask(&node, "app", "POST /v1/groups/own-group/resend {}").contains("no permission"));
}

#[test]
fn a_group_right_gives_stored_messages_back_and_forges_none() {
    let (_dir, node) = start();
    add_user(&node, "eve");
    for words in ["allow all topic name=eve", "allow read topic name=cards", "allow read group"] {
        grant(&node, "eve", words);
    }
    must(&node, "", &format!("10 topic=cards properties=UNIQ_KEY^Aid {CARD}"));
    must(&node, "eve", "10 topic=eve properties=RETRY_TOPIC^Acards {forged}");
    let retry = "10 topic=%RETRY%own-group properties=";
    for properties in ["RETRY_TOPIC^Acards^BUNIQ_KEY^Aid", "RETRY_TOPIC^Aeve^BRETRY_TOPIC^Acards", "KEYS^Ak"] {
        for times in [0, 17] {
            let row = format!("{retry}{properties} reconsumeTimes={times} {{forged}}");
            assert_eq!(call(&node, "eve", &row).code, code::NO_PERMISSION, "{row}");
        }
    }
    must(&node, "eve", &format!("36 offset={} delayLevel=-1", first_offset(&node, "eve").unwrap()));
    // An orderly consumer gives a message up in this way.
    must(&node, "eve", &format!("{retry}RETRY_TOPIC^Acards^BUNIQ_KEY^Aid reconsumeTimes=17 {CARD}"));
    assert_eq!(labelled(&node, "", "%DLQ%own-group"), ["eve:{forged}", "cards:{card}"]);
    must(&node, "eve", &format!("{retry}RETRY_TOPIC^Acards^BUNIQ_KEY^Aid {CARD}"));
    assert_eq!(labelled(&node, "eve", "%RETRY%own-group"), ["cards:{card}"]);

    grant(&node, "eve", "deny all topic prefix=%");
    let send_back = format!("36 offset={}", first_offset(&node, "cards").unwrap());
    for row in ["11 topic=%RETRY%own-group", &format!("{retry}RETRY_TOPIC^Aeve"), &send_back] {
        assert_eq!(call(&node, "eve", row).code, code::NO_PERMISSION, "{row}");
    }
}
