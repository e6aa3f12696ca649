// SPDX-License-Identifier: Apache-2.0
//! Each protocol reads the messages of each protocol, with one shard and with four.
//!
//! A writer sends four *full* and four *sparse* messages (`write.rs`). Message N has the body `N` and the key `kN`.
//! A reader describes each message in one line (`read.rs`), and a test states that line for both kinds.
//! Source: `docs/user/one-topic-four-protocols.md`.

mod meaning;
mod read;
mod write;

use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, bind_as_earlier_versions};
use crate::support::process::{Node, TestDir, polylog};
use crate::support::rocketmq_client::RocketMqClient;

const PARTITIONS: usize = 4;
const MESSAGES: usize = 2 * PARTITIONS;
/// The time that writers state. The eight bytes of its seconds are valid UTF-8, and still no text.
const STATED_MS: i64 = 0x6050_4030 * 1000;

/// One stream of messages under each protocol's name.
struct Names {
    topic: &'static str,
    exchange: &'static str,
    filter: &'static str,
}

const ORDERS: Names = Names { topic: "orders", exchange: "orders", filter: "orders/#" };
/// The topic of a data directory from an earlier version.
const DEVICES: Names = Names { topic: "mqtt", exchange: "amq.topic", filter: "#" };

/// The body and the description of each message.
type Seen = Vec<(String, String)>;
/// Subscribes, calls the writer, and then reads all messages.
type Reader = fn(&Node, &Names, &dyn Fn()) -> Seen;

#[track_caller]
fn check(names: &Names, write: fn(&Node), read: Reader, lines: [&str; 2]) {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        let node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards)]);
        // Retention would delete the messages that state an old time.
        let create = format!("topic create {} --partitions {PARTITIONS} --config retention.ms=-1", names.topic);
        let created = polylog().args(create.split(' ')).env("POLYLOG_API", node.http.to_string()).output().unwrap();
        assert!(created.status.success(), "{created:?}");
        if names.topic == DEVICES.topic {
            bind_as_earlier_versions(&node);
        }
        let mut seen = read(&node, names, &|| write(&node));
        seen.sort();
        let expected = (0..MESSAGES).map(|n| (n.to_string(), lines[n / PARTITIONS].replace("kN", &format!("k{n}"))));
        assert_eq!(seen, expected.collect::<Seen>(), "{shards} shards");
    }
}

#[test]
fn kafka_reads_what_kafka_wrote() {
    let full = "kN stated subject=paid region=eu message-id=m correlation-id=c";
    check(&ORDERS, write::kafka, read::kafka, [full, "kN stated"]);
}

#[test]
fn amqp_reads_what_kafka_wrote() {
    let full = "orders paid stated id=m correlation=c region=eu x-key=kN";
    check(&ORDERS, write::kafka, read::amqp, [full, "orders kN stated"]);
}

#[test]
fn rocketmq_reads_what_kafka_wrote() {
    let full = "stated stated TAGS=paid region=eu UNIQ_KEY=m CORRELATION_ID=c KEYS=kN __SHARDINGKEY=kN";
    check(&ORDERS, write::kafka, read::rocketmq, [full, "stated stated TAGS=kN KEYS=kN __SHARDINGKEY=kN"]);
}

#[test]
fn mqtt_reads_what_kafka_wrote() {
    let full = "orders/paid qos=1 user=region:eu user=message-id:m correlation=c";
    check(&ORDERS, write::kafka, read::mqtt, [full, "orders/kN qos=1"]);
}

#[test]
fn kafka_reads_what_amqp_wrote() {
    let full = "kN stated amqp=… subject=paid x-key=kN region=eu correlation-id=c message-id=m timestamp=1615872048";
    check(&ORDERS, write::amqp, read::kafka, [full, "kN arrival amqp=… subject=kN subject=hello count=7"]);
}

#[test]
fn amqp_reads_what_amqp_wrote() {
    let full = "orders paid stated id=m correlation=c x-key=kN region=eu";
    check(&ORDERS, write::amqp, read::amqp, [full, "orders kN none subject=hello count=…"]);
}

#[test]
fn rocketmq_reads_what_amqp_wrote() {
    let full = "stated stated TAGS=paid x-key=kN region=eu CORRELATION_ID=c UNIQ_KEY=m \
                timestamp=1615872048 KEYS=kN __SHARDINGKEY=kN";
    check(
        &ORDERS,
        write::amqp,
        read::rocketmq,
        [full, "arrival arrival TAGS=kN subject=hello count=7 KEYS=kN __SHARDINGKEY=kN"],
    );
}

#[test]
fn mqtt_reads_what_amqp_wrote() {
    let full =
        "orders/paid qos=1 user=x-key:kN user=region:eu correlation=c user=message-id:m user=timestamp:1615872048";
    check(&ORDERS, write::amqp, read::mqtt, [full, "orders/kN qos=1 user=subject:hello user=count:7"]);
}

#[test]
fn kafka_reads_what_rocketmq_wrote() {
    let full = "kN arrival rocketmq=… subject=paid keys=a b region=eu message-id=m correlation-id=c";
    check(&ORDERS, write::rocketmq, read::kafka, [full, "kN arrival rocketmq=… keys=kN"]);
}

#[test]
fn amqp_reads_what_rocketmq_wrote() {
    let full = "orders paid arrival id=m correlation=c keys=a b region=eu x-key=kN";
    check(&ORDERS, write::rocketmq, read::amqp, [full, "orders kN arrival keys=kN"]);
}

#[test]
fn rocketmq_reads_what_rocketmq_wrote() {
    let full = "stated arrival TAGS=paid KEYS=a b region=eu UNIQ_KEY=m CORRELATION_ID=c __SHARDINGKEY=kN";
    check(&ORDERS, write::rocketmq, read::rocketmq, [full, "stated arrival KEYS=kN subject=hello"]);
}

#[test]
fn mqtt_reads_what_rocketmq_wrote() {
    let full = "orders/paid qos=1 user=keys:a b user=region:eu user=message-id:m correlation=c";
    check(&ORDERS, write::rocketmq, read::mqtt, [full, "orders/kN qos=1 user=keys:kN"]);
}

#[test]
fn kafka_reads_what_mqtt_wrote() {
    let full = "cars.kN arrival mqtt=… content-type=json correlation-id=c reply-to=r.s region=eu";
    check(&DEVICES, write::mqtt, read::kafka, [full, "kN arrival mqtt=… subject=kN subject=hello"]);
}

#[test]
fn amqp_reads_what_mqtt_wrote() {
    let full = "amq.topic cars.kN arrival correlation=c type=json reply=r.s region=eu";
    check(&DEVICES, write::mqtt, read::amqp, [full, "amq.topic kN arrival subject=hello"]);
}

#[test]
fn rocketmq_reads_what_mqtt_wrote() {
    let full = "arrival arrival content-type=json CORRELATION_ID=c reply-to=r.s region=eu TAGS=cars.kN KEYS=cars.kN \
         __SHARDINGKEY=cars.kN";
    check(
        &DEVICES,
        write::mqtt,
        read::rocketmq,
        [full, "arrival arrival TAGS=kN subject=hello KEYS=kN __SHARDINGKEY=kN"],
    );
}

#[test]
fn mqtt_reads_what_mqtt_wrote() {
    let full = "cars/kN qos=1 type=json correlation=c response=r/s user=region:eu";
    check(&DEVICES, write::mqtt, read::mqtt, [full, "kN qos=1 user=subject:hello"]);
}

#[test]
fn devices_get_what_another_protocol_writes_to_an_earlier_topic_mqtt() {
    for shards in ["1", "4"] {
        let dir = TestDir::new();
        let node =
            Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards), ("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "4")]);
        let mut device = MqttClient::connect(&node, "id=car");
        assert_eq!(device.ask("subscribe 1 cars/7:0"), "suback 1 00");
        Client::connect(node.kafka).make_topic("mqtt");
        bind_as_earlier_versions(&node);
        for queue in 0..PARTITIONS {
            let mut client = RocketMqClient::connect(&node);
            client.send(&format!("topic=mqtt queueId={queue}"), "TAGS=cars.8", "other");
            client.send(&format!("topic=mqtt queueId={queue}"), "TAGS=cars.7", &queue.to_string());
            assert_eq!(device.hear(), format!("publish cars/7 {queue}"));
        }
    }
}
