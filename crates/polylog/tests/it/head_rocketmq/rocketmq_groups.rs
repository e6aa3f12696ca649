// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's groups on the command line, in `/v1` and in the metrics, and the way back for dead letters.

use crate::support::process::{LONG, Node, TestDir, polylog};
use crate::support::rocketmq_client::{RocketMqClient, request};
use head_rocketmq::remoting::wire::Frame;
use head_rocketmq::remoting::wire::stored::{self, Decoded};
use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const COMMIT: i32 = 15;
const PUT_TOPIC: i32 = 17;
const HEARTBEAT: i32 = 34;
const SEND_BACK: i32 = 36;
const PUT_GROUP: i32 = 200;
const ACK: i32 = 200_051;
const CHANGE_INVISIBLE_TIME: i32 = 200_053;

fn start(dir: &TestDir, shards: &str) -> (Node, RocketMqClient) {
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards)]);
    let mut client = RocketMqClient::connect(&node);
    client.ok(&request(PUT_TOPIC, "topic=t readQueueNums=3 writeQueueNums=3 perm=6"));
    client.ok(&request(PUT_GROUP, "").with_body(r#"{"groupName":"g","retryMaxTimes":1}"#));
    (node, client)
}

/// Returns the command's output, or its error message.
pub(super) fn run(node: &Node, line: &str) -> Result<String, String> {
    let output = polylog().args(line.split(' ')).env("POLYLOG_API", node.http.to_string()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&run(node, &format!("{line} --json")).unwrap()).unwrap()
}

/// The numbers of leased, retrying and dead messages.
fn counts(node: &Node) -> [u64; 3] {
    let described = json(node, "group describe g");
    ["leased", "retrying", "dead_letters"].map(|name| described["groups"][0]["unfinished"][name].as_u64().unwrap())
}

/// Each body with its count of failures.
fn bodies(frame: &Frame) -> Vec<String> {
    let show = |Decoded { message, .. }| format!("{}#{}", message.body.escape_ascii(), message.reconsume_times);
    stored::read(&frame.body).unwrap().into_iter().map(show).collect()
}

/// Acknowledges the first popped message, or ends its lease at once.
fn on_lease(code: i32, popped: &Frame) -> Frame {
    let Decoded { place, message, .. } = stored::read(&popped.body).unwrap().remove(0);
    let fields = format!("consumerGroup=g topic=t queueId={} offset={} invisibleTime=0", place.queue, place.offset);
    request(code, &fields).with("extraInfo", message.properties.get("POP_CK").unwrap())
}

/// Sends three messages, and gives each message up as a pulling consumer does.
fn give_up_three(client: &mut RocketMqClient) {
    for body in ["a", "b", "c"] {
        client.send("topic=t", "TAGS=paid", body);
    }
    for Decoded { place, .. } in stored::read(&client.pull("topic=t").body).unwrap() {
        client.ok(&request(SEND_BACK, "group=g delayLevel=-1").with("offset", place.physical_offset));
    }
}

#[test]
fn a_pulling_group_gets_each_dead_letter_back_once_through_its_retry_topic() {
    let dir = TestDir::new();
    let (mut node, mut client) = start(&dir, "4");
    give_up_three(&mut client);
    assert_eq!(counts(&node), [0, 0, 3]);
    assert_eq!(json(&node, "group resend g --count 2"), json!({"resent": 2, "skipped": 0, "remaining": 1}));
    node.kill();
    (node, client) = start(&dir, "4");
    assert_eq!(counts(&node), [0, 2, 1]);
    client.send("topic=%DLQ%g", "RETRY_TOPIC=deleted", "orphan");
    assert_eq!(json(&node, "group resend g"), json!({"resent": 1, "skipped": 1, "remaining": 0}));
    let retries = client.pull("topic=%RETRY%g subscription=paid");
    assert_eq!(bodies(&retries), ["a#0", "b#0", "c#0"]);
    assert_eq!(stored::read(&retries.body).unwrap()[0].message.properties.get("RETRY_TOPIC"), Some("t"));
    assert_eq!(bodies(&client.pull("topic=t")).len(), 3);
    json(&node, "group reset g --topic %DLQ%g --to-earliest --execute");
    assert_eq!(counts(&node), [0, 3, 4]);
}

#[test]
fn a_leasing_group_shows_its_leases_and_alone_gets_its_dead_letter_back() {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        let (node, mut client) = start(&dir, shards);
        client.send("topic=t queueId=1", "TAGS=paid", "a");
        for round in 0..2 {
            for failures in 0..2 {
                let popped = client.pop("topic=t exp=paid pollTime=30000");
                assert_eq!(bodies(&popped), [format!("a#{failures}")]);
                assert_eq!(counts(&node), [1, failures.max(round), 0]);
                let described = run(&node, "group describe g").unwrap();
                let lease: Vec<_> = described.split("SECONDS-LEFT").nth(1).unwrap().split_whitespace().collect();
                let source = ["t 1", "%RETRY%g+t 0"][round as usize];
                assert_eq!(lease[..4].join(" "), format!("{source} 0 {}", failures + 1));
                client.ok(&on_lease(CHANGE_INVISIBLE_TIME, &popped));
            }
            let started = Instant::now();
            while counts(&node) != [0, 0, 1] {
                assert!(client.pop("topic=t pollTime=20").body.is_empty() && started.elapsed() < LONG);
            }
            assert_eq!(json(&node, "group resend g")["resent"], 1);
        }
        let popped = client.pop("topic=t pollTime=30000");
        client.ok(&on_lease(ACK, &popped));
        assert_eq!(counts(&node), [0, 0, 0]);
        assert_eq!(bodies(&client.pop("topic=t consumerGroup=other")), ["a#0"]);
        assert!(client.pop("topic=t consumerGroup=other").body.is_empty());
        assert_eq!(bodies(&client.pull("topic=%RETRY%g+t")).len(), 2);
        run(&node, "rule add guest --deny read --topic t").unwrap();
        let pull = request(11, "consumerGroup=g topic=%RETRY%g+t queueId=0 queueOffset=0 maxMsgNums=1 sysFlag=4");
        assert_eq!(client.call(&pull).code, head_rocketmq::remoting::wire::code::NO_PERMISSION);
    }
}

#[test]
fn a_resend_needs_the_right_to_read_the_group_and_its_dead_letters() {
    let dir = TestDir::new();
    let (node, mut client) = start(&dir, "1");
    give_up_three(&mut client);
    for resource in ["--group g", "--topic %DLQ%g"] {
        run(&node, &format!("rule add guest --deny read {resource}")).unwrap();
        assert!(run(&node, "group resend g").unwrap_err().contains("no permission"));
        run(&node, &format!("rule remove guest --deny read {resource}")).unwrap();
    }
    assert_eq!(counts(&node), [0, 0, 3]);
}

#[test]
fn a_group_with_a_member_appears_in_lists_and_metrics_and_refuses_changes() {
    let dir = TestDir::new();
    let (node, mut client) = start(&dir, "1");
    give_up_three(&mut client);
    client.ok(&request(COMMIT, "consumerGroup=g topic=t queueId=0 commitOffset=1"));
    client.ok(&request(HEARTBEAT, "").with_body(r#"{"clientID":"one","consumerDataSet":[{"groupName":"g"}]}"#));
    json(&node, "group resend g --count 1");
    json(&node, "group reset g --protocol kafka --topic t --to-latest --execute");
    assert_eq!(
        run(&node, "group list").unwrap(),
        "GROUP  STATE   TYPE      MEMBERS  LAG\n\
         g      Empty   classic         0    0\ng      Stable  rocketmq        1    2\n"
    );
    assert!(run(&node, "group describe g").unwrap_err().contains("name the protocol"));
    let group = &json(&node, "group describe g --protocol rocketmq")["groups"][0];
    assert_eq!((&group["members"][0]["member"], &group["offsets"][0]["lag"]), (&json!("one"), &json!(2)));
    for change in ["delete g --yes", "reset g --to-latest --execute"] {
        assert!(run(&node, &format!("group {change} --protocol rocketmq")).unwrap_err().contains("in use"));
    }
    // On a busy machine, a count can miss its time limit.
    let started = Instant::now();
    let mut metrics = node.get("/metrics").1;
    while !metrics.contains("rocketmq_broker_tps{") && started.elapsed() < LONG {
        std::thread::sleep(Duration::from_millis(100));
        metrics = node.get("/metrics").1;
    }
    for line in [
        r#"rocketmq_producer_offset{cluster="DefaultCluster",broker="broker-a",topic="t"} 3"#,
        r#"rocketmq_consumer_offset{cluster="DefaultCluster",broker="broker-a",group="g",topic="t"} 1"#,
        r#"rocketmq_topic_dlq_offset{cluster="DefaultCluster",broker="broker-a",group="g"} 3"#,
        r#"rocketmq_group_diff{group="g",topic="t",countOfOnlineConsumers="1",msgModel="1"} 2"#,
        r#"rocketmq_group_retrydiff{group="g",topic="%RETRY%g",countOfOnlineConsumers="1",msgModel="1"} 1"#,
        r#"rocketmq_group_dlqdiff{group="g",topic="%DLQ%g",countOfOnlineConsumers="1",msgModel="1"} 2"#,
        r#"polylog_kafka_group_lag{group="g",topic="t"} 0"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in:\n{metrics}");
    }
}

#[test]
fn one_stuck_lease_is_a_lag_of_one_on_the_command_line_and_in_the_metrics() {
    let dir = TestDir::new();
    let (node, mut client) = start(&dir, "4");
    for number in 0..5 {
        client.send("topic=t", "", "a");
        let popped = client.pop("topic=t pollTime=30000");
        if number > 0 {
            client.ok(&on_lease(ACK, &popped));
        }
    }
    let group = json(&node, "group describe g")["groups"][0].take();
    assert_eq!((&group["offsets"][0]["lag"], &group["offsets"][0]["committed_offset"]), (&json!(1), &json!(0)));
    let metrics = rig::http::fetch(Some(node.http), "GET /metrics", "").unwrap();
    let value =
        |name: &str| metrics.lines().find(|line| line.starts_with(name)).and_then(|line| line.rsplit(' ').next());
    assert_eq!(["rocketmq_group_diff{", "rocketmq_consumer_offset{"].map(value), [Some("1"), Some("4")]);
}

#[test]
fn tools_see_the_brokers_start_and_volume_and_a_producers_port_and_heartbeat() {
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let dir = TestDir::new();
    let before_ms = now_ms();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_ROCKETMQ_RETENTION_MS", "2h")]);
    let mut client = RocketMqClient::connect(&node);
    client.ok(&request(HEARTBEAT, "").with_body(r#"{"clientID":"c","producerDataSet":[{"groupName":"p"}]}"#));
    client.send("topic=t", "", "a");
    let born_host = stored::read(&client.pull("topic=t").body).unwrap()[0].message.born_host;
    let mut body = |code| serde_json::from_slice::<Value>(&client.ok(&request(code, "")).body).unwrap();
    let producer = body(328)["data"]["p"][0].take();
    let table = body(28)["table"].take();
    assert!(born_host.port() != 0 && producer["remoteIP"] == born_host.to_string(), "{producer}");
    let boot_ms = table["bootTimestamp"].as_str().unwrap().parse().unwrap();
    assert!([before_ms, boot_ms, producer["lastUpdateTimestamp"].as_u64().unwrap(), now_ms()].is_sorted());
    assert!(table["commitLogDirCapacity"].as_str().unwrap().ends_with("iB."), "{table}");
    let topic = rig::http::fetch(Some(node.http), "GET /v1/topics/t", "").unwrap();
    assert!(topic.contains("7200000"), "{topic}");
}
