// SPDX-License-Identifier: Apache-2.0
//! From devices to topics and back on a real node, with the least rights. Source: `docs/user/devices-to-kafka.md`.

use super::copies::mqtt_login;
use super::{SECRET, add_user, administer, grant, http, start};
use crate::support::kafka_client::{Client, produce_request_to};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, run, until};
use crate::support::rocketmq_client::RocketMqClient;
use model::batch::{self, NewRecord, Numbering};
use model::partitioner::place_of;
use serde_json::Value;

#[track_caller]
fn polylog(node: &Node, line: &str) -> String {
    let api = node.http.to_string();
    let output = run(&line.split(' ').chain(["--api", &api]).collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn produce(node: &Node, (topic, partition): (&str, i32), key: &str, value: &str, headers: &[(&str, &str)]) {
    let bytes = |text: &str| bytes::Bytes::from(text.to_owned());
    let headers = headers.iter().map(|(name, value)| (bytes(name), Some(bytes(value)))).collect();
    let timestamp_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let record = NewRecord { timestamp_ms, key: Some(bytes(key)), value: Some(bytes(value)), headers };
    let mut request = produce_request_to(topic, partition, &[b""]);
    request.topic_data[0].partition_data[0].records = Some(batch::build(&[record], Numbering::NONE).bytes().clone());
    assert_eq!(Client::connect(node.kafka).call(9, &request).responses[0].partition_responses[0].error_code, 0);
}

fn records(node: &Node, topic: &str, partition: usize) -> Vec<Value> {
    let answer = administer(node, &format!("GET /v1/topics/{topic}/records?partition={partition}"));
    answer["records"].as_array().unwrap().clone()
}

fn text(payload: &Value) -> &str {
    payload["data"].as_str().unwrap()
}

#[test]
fn both_ways_keep_each_message_once_and_in_order_through_four_shards_and_a_kill() {
    let dir = TestDir::new();
    let serve = || Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "4")]);
    let mut node = serve();
    polylog(&node, "mqtt record site/+/temp --to temps --key 2 --partitions 4");
    polylog(&node, "mqtt command-topic create commands --partitions 4");
    let mut device = MqttClient::connect(&node, "id=device durable");
    assert_eq!(device.ask("subscribe 1 site/+/cmd:1"), "suback 1 01");
    assert_eq!(device.ask("disconnect"), "closed");
    let sites = ["a", "b", "c", "d", "10.0.0.7"];
    for round in 0..2 {
        let mut gateway = MqttClient::connect(&node, "id=gateway");
        for site in sites {
            assert_eq!(gateway.ask(&format!("publish site/{site}/temp {round} qos=1 id=1")), "puback 1");
        }
        for partition in 0..4 {
            let name = format!("site/{partition}/cmd");
            let value = round.to_string();
            produce(&node, ("commands", partition), &name, &value, &[("mqtt-retain", "true")]);
        }
        node.kill();
        node = serve();
    }

    until(|| (0..4).map(|partition| records(&node, "temps", partition).len()).sum::<usize>() >= 2 * sites.len());
    for site in sites {
        let all = records(&node, "temps", place_of(site.as_bytes(), 4));
        let own = all.iter().filter(|record| text(&record["key"]) == site);
        assert_eq!(own.map(|record| text(&record["value"])).collect::<Vec<_>>(), ["0", "1"], "{site}");
    }
    let mut device = MqttClient::connect(&node, "id=device durable");
    let mut heard: Vec<String> = (0..8).map(|_| device.hear()[8..20].to_owned()).collect();
    heard.sort_by_key(|line| line[..10].to_owned());
    assert_eq!(heard, (0..8).map(|at| format!("site/{}/cmd {}", at / 2, at % 2)).collect::<Vec<_>>());
    assert_eq!(device.ask("pingreq"), "pingresp");
    let mut late = MqttClient::connect(&node, "id=late");
    assert_eq!(late.ask("subscribe 1 site/3/cmd:0"), "suback 1 00");
    assert_eq!(late.hear(), "publish site/3/cmd 1 retain");
    RocketMqClient::connect(&node).send("topic=commands queueId=2", "mqtt-topic=site/3/cmd", "2");
    assert!(late.hear().starts_with("publish site/3/cmd 2"));
}

#[test]
fn every_way_to_publish_names_the_user_who_needs_no_right_on_the_topic() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    polylog(&node, "rule add * --allow write --mqtt site/{username}/#");
    for list in ["rule list", "permission list"] {
        assert!(polylog(&node, list).contains(r#"allow write: mqtt "site/{username}/#""#), "{list}");
    }
    polylog(&node, "mqtt record # --to all");
    let mut device = MqttClient::connect(&node, &format!("id=d will=site/ann:will {}", mqtt_login("ann")));
    assert_eq!(device.ask("publish site/b.b forbidden qos=1 id=1"), "puback 1 87 explained");
    node.logged(&[("user", "ann"), ("object", "MQTT topic site/b.b"), ("message", "access denied")]);
    for packet in ["site/ann plain", "site/ann retained retain", "$delayed/1/site/ann delayed"] {
        assert_eq!(device.ask(&format!("publish {packet} qos=1 id=1")), "puback 1");
    }
    assert_eq!(device.ask("disconnect 04"), "closed");
    until(|| records(&node, "all", 0).len() >= 4);
    for record in records(&node, "all", 0) {
        let headers = record["headers"].as_array().unwrap().iter().take(3).map(|header| text(&header["value"]));
        assert_eq!(headers.collect::<Vec<_>>(), ["site/ann", "d", "ann"], "{record}");
    }
}

#[test]
fn the_maker_needs_the_rights_on_both_ends_and_a_denial_ends_the_recording() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    let ask = |request: &str| {
        let (status, body) = http::send(&node, &format!("ann:{SECRET}"), request);
        assert!(!body.contains("amq.topic"), "{body}");
        status
    };
    let record = |filter: &str| ask(&format!(r#"POST /v1/mqtt/recordings {{"filter":"{filter}","topic":"temps"}}"#));
    polylog(&node, "rule add ann --allow read --mqtt site/+/temp");
    assert_eq!(record("site/+/temp"), 403);
    grant(&node, "ann", "allow all topic name=temps");
    assert_eq!((record("site/#"), ask("PUT /v1/mqtt/command-topics/temps")), (403, 403));
    assert_eq!(ask("GET /v1/topics/temps"), 404, "a refusal creates no topic");
    assert_eq!(record("site/+/temp"), 200);
    node.logged(&[("target", "audit"), ("user", "ann"), ("object", "topic temps"), ("message", "site/+/temp")]);
    assert!(http::send(&node, &format!("ann:{SECRET}"), "GET /v1/mqtt/recordings").1.contains("site/+/temp"));
    assert!(!polylog(&node, "binding list").contains("temps"));

    polylog(&node, "rule add ann --allow write --mqtt site/+/cmd");
    node.logged(&[("target", "audit"), ("object", "Write on MQTT topic site/+/cmd")]);
    grant(&node, "ann", "allow all topic name=orders");
    let command = |filter: &str| ask(&format!(r#"PUT /v1/mqtt/command-topics/orders {{"filter":"{filter}"}}"#));
    assert_eq!((command("site/#"), command("site/+/cmd") / 100), (403, 2));
    polylog(&node, "rule add ann --deny write --mqtt elsewhere/#");
    assert!(polylog(&node, "mqtt command-topic list").contains("orders"));
    polylog(&node, "rule add ann --deny write --mqtt site/secret/#");
    node.logged(&[("target", "audit"), ("object", "topic orders"), ("message", "a rule denies")]);
    assert!(!polylog(&node, "mqtt command-topic list").contains("orders"));

    polylog(&node, "rule add ann --deny read --mqtt site/secret/#");
    node.logged(&[("target", "audit"), ("object", "topic temps"), ("message", "a rule denies")]);
    assert!(!polylog(&node, "mqtt recording list").contains("temps"));
    assert_eq!(MqttClient::connect(&node, "").ask("publish site/secret/temp x qos=1 id=1"), "puback 1 10");
}

#[test]
fn a_device_gets_a_topics_records_in_every_order_of_rule_subscription_and_topic() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "4")]);
    add_user(&node, "dev1");
    for (at, order) in ["rst", "rts", "trs", "srt", "str", "tsr"].into_iter().enumerate() {
        let topic = format!("cmd{at}");
        // This rule admits the filter, and opens no topic.
        polylog(&node, "rule add dev1 --allow read --mqtt +/dev1");
        let mut device = MqttClient::connect(&node, &format!("id={topic} durable {}", mqtt_login("dev1")));
        for step in order.chars() {
            match step {
                'r' => drop(polylog(&node, &format!("rule add * --allow read --mqtt {topic}/{{username}}"))),
                's' => assert_eq!(device.ask(&format!("subscribe 1 {topic}/dev1:0")), "suback 1 00"),
                _ => drop(administer(&node, &format!(r#"PUT /v1/topics/{topic} {{"partition_count":4}}"#))),
            }
        }
        if order.ends_with('r') {
            node.logged(&[("user", "dev1"), ("object", &format!("topic {topic}")), ("message", "gets no records")]);
            // The new right binds in the background.
            until(|| node.get(&format!("/api/exchanges/%2F/{topic}/bindings/source")).1.contains("dev1"));
        }
        for partition in 0..4 {
            produce(&node, (&topic, partition), "dev2", "other", &[]);
            produce(&node, (&topic, partition), "dev1", "reboot", &[]);
            assert_eq!(device.hear(), format!("publish {topic}/dev1 reboot"), "{order}");
        }
    }
}
