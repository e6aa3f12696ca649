// SPDX-License-Identifier: Apache-2.0
//! A topic that acknowledges before the sync, from its creation to a restart.

use super::Cli;
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::Node;
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::web_client::WebClient;

const EARLY_ACKS: &str = r#"polylog_early_acks_total{shard="0"}"#;
/// A sync can finish together with its write, and the reply is then not early.
const TRIES_MAX: usize = 2_000;

#[test]
fn every_protocol_gets_early_replies_and_a_kill_loses_none_of_their_records() {
    let mut cli = Cli::new();
    cli.run("topic create fast --ack written").ok();
    cli.run("mqtt record readings/# --to fast").ok();
    cli.node.logged(&[("object", "topic fast")]);
    let node = &cli.node;
    let mut kafka = Client::connect(node.kafka);
    let mut rocketmq = RocketMqClient::connect(node);
    let mut amqp = AmqpClient::connect(node.amqp());
    let mut web = WebClient::connect(node);
    let mut mqtt = MqttClient::connect(node, "id=a");
    let senders: [(&str, &mut dyn FnMut()); 5] = [
        ("Kafka", &mut || assert!(kafka.produce("fast", &[b"x"]) >= 0)),
        ("RocketMQ", &mut || rocketmq.send("topic=fast", "TAGS=a", "x")),
        ("AMQP", &mut || amqp.publish("fast", b"x")),
        ("HTTP", &mut || drop(web.ok("POST /topics/fast x"))),
        ("MQTT", &mut || assert!(mqtt.ask("publish readings/a x qos=1 id=1").starts_with("puback"))),
    ];
    let mut count = 0;
    for (protocol, send) in senders {
        let before = node.stat(EARLY_ACKS);
        let is_early = (0..TRIES_MAX).any(|_| {
            send();
            count += 1;
            node.stat(EARLY_ACKS) > before
        });
        assert!(is_early, "{protocol} waits for the sync");
    }
    assert_eq!(kafka.fetch_all("fast", 0).len(), count, "a fetch sees every acknowledged record");
    kafka.produce("fast", &[b"last"]);
    cli.node.kill();

    cli.node = Node::start(&cli.dir.data());
    assert_eq!(Client::connect(cli.node.kafka).fetch_all("fast", 0).len(), count + 1);
    assert!(cli.run("topic describe fast").ok().contains("ack       written: a power cut can lose"));
    assert_eq!(cli.run("topic list --json").json()["topics"][0]["ack"], "written");
    assert_eq!(cli.run("topic alter fast --ack synced --json").json()["topics"][0]["ack"], "synced");
    cli.run("topic alter fast --config polylog.ack=1").fails(1, "synced, written");
    cli.run("topic create other --ack written --config polylog.ack=synced").fails(2, "disagree");
}
