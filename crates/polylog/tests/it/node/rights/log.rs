// SPDX-License-Identifier: Apache-2.0
//! The log lines of failed logins, denials and deletions, in every protocol.
//!
//! The matrix itself checks that each denial, and no allowed request, is reported.

use super::kafka::text;
use super::{SECRET, add_user, administer, create, grant, http, kafka, remoting, start};
use crate::head_rocketmq::grpc;
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{Node, TestDir, run};
use crate::support::rocketmq_client::RocketMqClient;
use crate::support::web_client::WebClient;
use bytes::BytesMut;
use head_amqp::wire::methods::{BasicPublish, ChannelOpen, ExchangeDelete, QueueDelete, QueuePurge};
use head_amqp::wire::{ContentHeader, Properties, frame};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteTopicsRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use std::io::Write;

const WRONG: &str = "a-wrong-secret";

/// Waits for a line about this user, from loopback.
#[track_caller]
fn expect(node: &Node, protocol: &str, user: &str, object: &str, more: &[(&str, &str)]) {
    let fields = [("protocol", protocol), ("user", user), ("address", "127.0.0.1"), ("object", object)];
    node.logged(&[&fields, more].concat());
}

#[test]
fn a_failed_login_names_user_address_and_protocol_but_no_secret() {
    type LogIn = fn(&Node, &str);
    let ways: [(&str, LogIn); 7] = [
        ("kafka", |node, user| {
            let mut client = Client::connect(node.kafka);
            client.call(1, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN")));
            client.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{user}\0{WRONG}").into()));
        }),
        ("amqp", |node, user| drop(AmqpClient::log_in(node.amqp(), user, WRONG))),
        ("mqtt", |node, user| {
            drop(MqttClient::over(socket(node), 5).ask(&format!("connect name={user} password={WRONG}")))
        }),
        ("rocketmq", |node, user| {
            drop(RocketMqClient::connect(node).call(&remoting::request(user, "10").with_body("x")))
        }),
        ("rocketmq", |node, user| {
            let mut client = grpc::connect(node);
            client.sign(user, WRONG);
            client.status("Heartbeat", &());
        }),
        ("web", |node, user| drop(WebClient::log_in(node, user, WRONG).ask("POST /topics/t"))),
        ("http", |node, user| drop(http::send(node, &format!("{user}:{WRONG}"), "GET /v1/topics"))),
    ];
    let dir = TestDir::new();
    let strict = [("POLYLOG_MQTT_ADMIT_UNKNOWN_USERS", "false"), ("POLYLOG_ROCKETMQ_ADMIT_UNKNOWN_USERS", "false")];
    let node = Node::start_with(&dir.data(), &strict);
    std::thread::scope(|threads| {
        for (at, (protocol, log_in)) in ways.into_iter().enumerate() {
            add_user(&node, &format!("known{at}"));
            for user in [format!("known{at}"), format!("unknown{at}")] {
                let node = &node;
                threads.spawn(move || {
                    log_in(node, &user);
                    expect(node, protocol, &user, "login", &[("setting", "credentials")]);
                });
            }
        }
    });
    assert!(node.log().iter().all(|line| [WRONG, SECRET].iter().all(|secret| !line.to_string().contains(secret))));
}

#[test]
fn a_repeated_denial_gets_one_line_that_names_the_missing_right_and_its_cause() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "permission ^$ ^cards$ ^$ %2F");
    grant(&node, "ann", "deny write topic name=cards");
    let mut client = kafka::connect(&node, "ann");
    for topic in ["cards", "cards", "cards", "orders"] {
        assert_eq!(client.try_produce(topic, &[b"record"]), Err(kafka::TOPIC_DENIED));
    }
    expect(&node, "kafka", "ann", "topic cards", &[("setting", "rule"), ("message", "Write"), ("vhost", "/")]);
    expect(&node, "kafka", "ann", "topic orders", &[("setting", "permission"), ("message", "Write")]);
    assert_eq!(node.log().iter().filter(|line| line["object"] == "topic cards").count(), 1);
    assert_eq!(node.stat("polylog_refusals_total{setting=\"rule\"}"), 3);
}

#[test]
fn a_deletion_names_its_user_in_every_protocol() {
    let (dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "permission .* .* .* %2F");
    for name in ["own-topic", "a", "b", "c"] {
        create(&node, "topic", name);
    }
    for (kind, name) in [("group", "g"), ("queue", "q"), ("exchange", "x")] {
        create(&node, kind, name);
    }
    administer(&node, r#"POST /v1/groups/r/reset?protocol=rocketmq {"to":{"anchor":"end"},"topics":{"own-topic":[]}}"#);
    let audited = |protocol, user, object, message| {
        expect(&node, protocol, user, object, &[("target", "audit"), ("message", message)])
    };

    let mut client = kafka::connect(&node, "ann");
    client.call(3, &DeleteTopicsRequest::default().with_topic_names(vec![text("a")]).with_timeout_ms(60_000));
    audited("kafka", "ann", "topic a", "deleted");
    client.call(1, &DeleteGroupsRequest::default().with_groups_names(vec![text("g")]));
    audited("kafka", "ann", "group g", "deleted");

    let (mut client, _) = AmqpClient::open(node.amqp(), "ann", SECRET);
    client.ask(1, ChannelOpen::default());
    client.ask(1, QueuePurge { queue: "q".into(), ..Default::default() });
    audited("amqp", "ann", "queue q", "purged");
    client.ask(1, QueueDelete { queue: "q".into(), ..Default::default() });
    audited("amqp", "ann", "queue q", "deleted");
    client.ask(1, ExchangeDelete { exchange: "x".into(), ..Default::default() });
    audited("amqp", "ann", "exchange x", "deleted");

    RocketMqClient::connect(&node).call(&remoting::request("ann", "215 topic=b"));
    audited("rocketmq", "ann", "topic b", "deleted");
    RocketMqClient::connect(&node).call(&remoting::request("ann", "207 groupName=r cleanOffset=true"));
    audited("rocketmq", "ann", "group r", "deleted");

    let data_dir = dir.data().display().to_string();
    assert!(
        run(&["topic", "delete", "c", "--yes", "--api", &node.http.to_string(), "--data-dir", &data_dir])
            .status
            .success()
    );
    audited("http", "<operator>", "topic c", "deleted");
}

#[test]
fn a_delay_level_beyond_the_last_names_the_setting() {
    let (_dir, node) = start();
    RocketMqClient::connect(&node).call(&remoting::request("", "10 properties=DELAY^A19"));
    expect(&node, "rocketmq", "guest", "topic own-topic", &[("setting", "rocketmq.delay_levels")]);
}

#[test]
fn a_message_above_the_size_limit_names_the_limit_in_every_protocol() {
    let dir = TestDir::new();
    let limits = [("POLYLOG_ROCKETMQ_BODY_BYTES_MAX", "1KiB"), ("POLYLOG_MQTT_PACKET_BYTES_MAX", "1KiB")];
    let node = Node::start_with(&dir.data(), &limits);
    administer(&node, r#"PUT /v1/topics/own-topic {"settings":{"max.message.bytes":"1000"}}"#);
    let large = vec![0; 2000];

    assert!(Client::connect(node.kafka).try_produce("own-topic", &[&large]).is_err());
    expect(&node, "kafka", "guest", "topic own-topic", &[("setting", "max.message.bytes")]);

    let mut client = AmqpClient::connect(node.amqp());
    let mut frames = BytesMut::new();
    frame::put_method(&mut frames, 1, &BasicPublish::default().into());
    let properties = frame::properties_bytes(&Properties::default());
    frame::put_header(&mut frames, 1, &ContentHeader { class_id: 60, body_bytes: 1 << 30, properties });
    client.stream.write_all(&frames).unwrap();
    expect(&node, "amqp", "guest", "basic.publish", &[("setting", "message size")]);

    assert!(MqttClient::connect(&node, "id=a").ask("publish t x^2000").starts_with("disconnect 95"));
    expect(&node, "mqtt", "guest", "connection", &[("message", "closed")]);

    RocketMqClient::connect(&node).call(&remoting::request("", "10").with_body(large.clone()));
    expect(&node, "rocketmq", "guest", "SEND", &[("setting", "rocketmq.body_bytes_max")]);
    grpc::connect(&node).send_to(grpc::named("own-topic"), &large);
    expect(&node, "rocketmq", "guest", "SendMessage", &[("setting", "rocketmq.body_bytes_max")]);
}
