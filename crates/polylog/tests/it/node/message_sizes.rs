// SPDX-License-Identifier: Apache-2.0
//! The largest message of each protocol, on the largest number of shards, where each shard's budgets are smallest.

use crate::node::home_shards::must;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir};
use crate::support::rocketmq_client::RocketMqClient;
use head_amqp::wire::Method;

const MIB: usize = 1024 * 1024;
/// Each message after the first meets a tail that the first message has filled.
const COUNT: usize = 3;

#[test]
fn a_message_within_its_size_limit_is_stored_whatever_the_shard_count() {
    let dir = TestDir::new();
    let settings = [
        ("POLYLOG_SHARDS", "64"),
        ("POLYLOG_STORAGE", "memory"),
        ("POLYLOG_MEMORY_BYTES_MAX", "1GiB"),
        // The default for this much memory, which the tests' nodes otherwise lower.
        ("POLYLOG_MEMORY_TAIL_BYTES_MAX", "64MiB"),
    ];
    let node = Node::start_with(&dir.data(), &settings);

    let mut amqp = AmqpClient::connect(node.amqp());
    let body = vec![7; 16 * MIB - 1024];
    for (queue, is_durable) in [("durable", true), ("transient", false)] {
        must(&node, &format!(r#"PUT queues/%2F/{queue} {{"durable":{is_durable}}}"#));
        (0..COUNT).for_each(|_| amqp.send(queue, &body));
        loop {
            let heard = amqp.hear();
            let Received::Method(Method::BasicAck(ack)) = heard else { panic!("{queue}: {heard:?}") };
            if (ack.delivery_tag as usize).is_multiple_of(COUNT) {
                break;
            }
        }
        assert!(amqp.get(queue).is_some_and(|(_, got)| got == body), "{queue}");
    }

    let mut subscriber = MqttClient::connect(&node, "id=clean");
    let payload = "x".repeat(2 * MIB - 1024);
    assert_eq!(subscriber.ask("subscribe 1 t:0"), "suback 1 00");
    MqttClient::connect(&node, "id=publisher").say(&format!("publish t {payload}"));
    assert_eq!(subscriber.hear(), format!("publish t x^{}", payload.len()));

    let mut rocketmq = RocketMqClient::connect(&node);
    let body = "x".repeat(4 * MIB);
    (0..COUNT).for_each(|_| rocketmq.send("topic=rocketmq", "UNIQ_KEY=1", &body));
    assert!(rocketmq.pull("topic=rocketmq").body.len() > body.len());
    assert!(rocketmq.pop("topic=rocketmq initMode=0").body.len() > body.len());

    let mut kafka = Client::connect(node.kafka);
    let value = vec![7; MIB - 1024];
    kafka.make_topic("kafka");
    (0..COUNT).for_each(|offset| assert_eq!(kafka.produce("kafka", &[&value]), offset as i64));
}
