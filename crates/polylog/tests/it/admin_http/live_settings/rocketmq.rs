// SPDX-License-Identifier: Apache-2.0
//! The probes of `rocketmq.*`.

use super::{Probe, Trial};
use crate::head_rocketmq::grpc::{connect, named};
use crate::support::rocketmq_client::{RocketMqClient, SEND, request};
use head_rocketmq::grpc::Code;
use head_rocketmq::grpc::messages::{QueueName, ReceiveMessageRequest, Time};
use head_rocketmq::remoting::wire::{Frame, code};
use serde_json::json;
use std::io::Write;

const PULL: i32 = 11;
const HEARTBEAT: i32 = 34;
const QUERY_ASSIGNMENT: i32 = 400;
/// 2,000 letters, compressed with zlib.
const DEFLATED: &[u8] = b"\x78\xda\xab\xa8\x18\x05\xa3\x60\x14\x8c\x82\x51\x30\x0a\x46\xc1\x50\x07\x00\xcf\x40\xa9\xae";

pub const PROBES: &[Probe] = &[
    ("rocketmq.auto_create_topics=false", |it| call(it, &message(it)).code == code::TOPIC_NOT_EXIST),
    ("rocketmq.auto_create_groups=false", |it| {
        with_topic(it).call(&pull(it, 0)).code == code::SUBSCRIPTION_GROUP_NOT_EXIST
    }),
    ("rocketmq.default_queues=3", |it| {
        with_topic(it);
        it.topic()["partition_count"] == 3
    }),
    ("rocketmq.retention_ms=1h", |it| {
        with_topic(it);
        it.topic()["settings"]["retention_ms"] == 3_600_000
    }),
    ("rocketmq.pop_by_default=true", |it| {
        let mut client = with_topic(it);
        let consumer = json!({
            "groupName": it.name, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
            "subscriptionDataSet": [{ "topic": it.name, "subString": "*" }],
        });
        let heartbeat = json!({ "clientID": "c", "consumerDataSet": [consumer] });
        client.ok(&request(HEARTBEAT, "").with_body(heartbeat.to_string()));
        let query = json!({
            "topic": it.name, "consumerGroup": it.name, "clientId": "c", "strategyName": "AVG",
            "messageModel": "CLUSTERING",
        });
        let answer = client.ok(&request(QUERY_ASSIGNMENT, "").with_body(query.to_string()));
        String::from_utf8_lossy(&answer.body).contains("POP")
    }),
    ("rocketmq.trace_on=false", |it| call(it, &message(it)).fields.get("TRACE_ON") == Some("false")),
    ("rocketmq.reject_transactions=true", |it| call(it, &half(it)).code == code::NO_PERMISSION),
    ("rocketmq.half_bytes_max=16KiB", |it| call(it, &half(it).with_body("x".repeat(20_000))).code != code::SUCCESS),
    ("rocketmq.body_bytes_max=1KiB", |it| call(it, &message(it).with_body("x".repeat(2_000))).remark.contains("1024")),
    ("rocketmq.inflated_bytes_max=1KiB", |it| {
        let fields = format!("topic={} queueId=0 sysFlag=1 flag=0 bornTimestamp=1", it.name);
        with_topic(it).ok(&request(SEND, &fields).with_body(DEFLATED));
        it.sees_in_log("setting", "rocketmq.inflated_bytes_max")
    }),
    ("rocketmq.delay_levels=1ms", |it| {
        let mut client = with_topic(it);
        client.ok(&message(it).with("properties", "DELAY\u{1}18"));
        it.sees(|| client.call(&pull(it, 0)).code == code::SUCCESS)
    }),
    ("rocketmq.transaction_check_ms=10ms", |it| it.hears(&undecided(it).stream, "TRANSACTION_CHECK_TIMES", 2)),
    ("rocketmq.transaction_checks_max=20 rocketmq.transaction_check_ms=10ms", |it| {
        it.hears(&undecided(it).stream, "TRANSACTION_CHECK_TIMES", 20)
    }),
    ("rocketmq.invisible_ms_min=1h", |it| {
        with_topic(it);
        let receive = ReceiveMessageRequest {
            group: named(&it.name),
            message_queue: QueueName { topic: named(&it.name), id: 0 },
            batch_size: 1,
            long_polling_timeout: Some(Time::from_ms(1)),
            invisible_duration: Some(Time::from_ms(60_000)),
            ..Default::default()
        };
        connect(it.node).status("ReceiveMessage", &receive).is(Code::IllegalInvisibleTime)
    }),
    ("rocketmq.polls_max=1", |it| {
        let mut client = with_topic(it);
        client.stream.write_all(&pull(it, 20_000).to_bytes().repeat(2)).unwrap();
        it.hears(&client.stream, "too many open polls", 1)
    }),
    ("rocketmq.idle_ms_max=10ms", |it| it.sees_close(&RocketMqClient::connect(it.node).stream)),
];

fn call(trial: &Trial, request: &Frame) -> Frame {
    RocketMqClient::connect(trial.node).call(request)
}

fn message(trial: &Trial) -> Frame {
    request(SEND, &format!("topic={} queueId=0 sysFlag=0 flag=0 bornTimestamp=1", trial.name)).with_body("x")
}

/// A half message whose first check is due at once.
fn half(trial: &Trial) -> Frame {
    let properties = format!("TRAN_MSG=true,PGROUP={0},UNIQ_KEY={0},CHECK_IMMUNITY_TIME_IN_SECONDS=0", trial.name);
    message(trial).with("properties", properties.replace('=', "\u{1}").replace(',', "\u{2}"))
}

/// Creates the topic with one message.
fn with_topic(trial: &Trial) -> RocketMqClient {
    let mut client = RocketMqClient::connect(trial.node);
    client.ok(&message(trial));
    client
}

/// Asks for the topic's second message.
fn pull(trial: &Trial, wait_ms: u64) -> Frame {
    let fields = format!("topic={0} consumerGroup={0} queueId=0 queueOffset=1 maxMsgNums=1 sysFlag=6", trial.name);
    request(PULL, &fields).with("suspendTimeoutMillis", wait_ms)
}

/// A producer that gets the checks of a half message, and answers none.
fn undecided(trial: &Trial) -> RocketMqClient {
    let mut producer = RocketMqClient::connect(trial.node);
    let heartbeat = json!({ "clientID": trial.name, "producerDataSet": [{ "groupName": trial.name }] });
    producer.ok(&request(HEARTBEAT, "").with_body(heartbeat.to_string()));
    with_topic(trial).ok(&half(trial));
    producer
}
