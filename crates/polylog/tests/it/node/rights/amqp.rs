// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for AMQP, and the paths on which the broker acts later for a user.

use super::{Case, OWN_EXCHANGE, OWN_QUEUE, SECRET, add_user, administer, check, create, grant, start};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{self, MqttClient};
use crate::support::process::Node;
use bytes::BytesMut;
use head_amqp::wire::methods::*;
use head_amqp::wire::{ContentHeader, Method, Properties, Table, frame};
use serde_json::{Value, json};
use std::io::Write;

const ACCESS_REFUSED: u16 = 403;
const KEY: &str = "device.1";

pub fn connect(node: &Node, user: &str) -> AmqpClient {
    let (mut client, _) = AmqpClient::open(node.amqp(), user, SECRET);
    client.ask(1, ChannelOpen::default());
    client
}

fn table(fields: &Value) -> Table {
    head_amqp::json::from_json(fields.as_object().unwrap())
}

/// Sends a message without a body.
pub fn send(client: &mut AmqpClient, exchange: &str, key: &str, headers: &Value) {
    let mut out = BytesMut::new();
    let publish = BasicPublish { exchange: exchange.into(), routing_key: key.into(), ..Default::default() };
    frame::put_method(&mut out, 1, &publish.into());
    let properties = frame::properties_bytes(&Properties { headers: Some(table(headers)), ..Default::default() });
    frame::put_header(&mut out, 1, &ContentHeader { class_id: 60, body_bytes: 0, properties });
    client.stream.write_all(&out).unwrap();
}

pub fn publish(client: &mut AmqpClient, exchange: &str, key: &str, headers: &Value) {
    client.ask(1, ConfirmSelect::default());
    send(client, exchange, key, headers);
}

fn queue(name: &str, arguments: &Value) -> QueueDeclare {
    QueueDeclare { queue: name.into(), durable: true, arguments: table(arguments), ..Default::default() }
}

fn exchange(name: &str, arguments: &Value) -> ExchangeDeclare {
    ExchangeDeclare { exchange: name.into(), kind: "topic".into(), arguments: table(arguments), ..Default::default() }
}

fn bind(exchange: &str, queue: &str, key: &str) -> QueueBind {
    QueueBind { exchange: exchange.into(), queue: queue.into(), routing_key: key.into(), ..Default::default() }
}

/// Returns the method of an operation that needs only one method.
fn method(&Case { operation, name, own, .. }: &Case<'_>) -> Method {
    let dead_letters = |to, key| queue(own, &json!({ "x-dead-letter-exchange": to, "x-dead-letter-routing-key": key }));
    match operation {
        "queue.declare" => queue(name, &json!({})).into(),
        "queue.declare passively" => QueueDeclare { passive: true, ..queue(name, &json!({})) }.into(),
        "queue.delete" => QueueDelete { queue: name.into(), ..Default::default() }.into(),
        "queue.purge" => QueuePurge { queue: name.into(), ..Default::default() }.into(),
        "basic.get" => BasicGet { queue: name.into(), no_ack: true }.into(),
        "basic.consume" => BasicConsume { queue: name.into(), ..Default::default() }.into(),
        "direct reply-to" => {
            BasicConsume { queue: "amq.rabbitmq.reply-to".into(), no_ack: true, ..Default::default() }.into()
        }
        "exchange.declare" => exchange(name, &json!({})).into(),
        "exchange.declare passively" => ExchangeDeclare { passive: true, ..exchange(name, &json!({})) }.into(),
        "exchange.delete" => ExchangeDelete { exchange: name.into(), ..Default::default() }.into(),
        "bind a queue from" => bind(name, OWN_QUEUE, KEY).into(),
        "bind all keys from" => bind(name, OWN_QUEUE, "#").into(),
        "bind a queue to" => bind(OWN_EXCHANGE, name, KEY).into(),
        "bind an exchange to" => {
            ExchangeBind { source: OWN_EXCHANGE.into(), destination: name.into(), ..Default::default() }.into()
        }
        "alternate exchange" => exchange(own, &json!({ "alternate-exchange": name })).into(),
        "dead letters" => dead_letters(name, KEY).into(),
        "dead letters by name" => dead_letters("", name).into(),
        "dead letters by their own key" => queue(own, &json!({ "x-dead-letter-exchange": "" })).into(),
        _ => panic!("{operation}"),
    }
}

pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let client = &mut connect(case.node, case.user);
    let name = case.name;
    match case.operation {
        "publish" => publish(client, name, KEY, &json!({})),
        "publish with a delay" => publish(client, name, KEY, &json!({ "x-delay": 1 })),
        "publish with a foreign CC" => publish(client, name, KEY, &json!({ "CC": ["foreign"] })),
        "publish by name" => publish(client, "", name, &json!({})),
        "publish in a transaction" => {
            client.ask(1, TxSelect::default());
            send(client, name, KEY, &json!({}));
            client.say(1, TxCommit::default());
        }
        "replay" => {
            client.ask(1, BasicQos { prefetch_count: 1, ..Default::default() });
            let arguments = table(&json!({ "x-stream-offset": "first" }));
            client.say(1, BasicConsume { queue: name.into(), arguments, ..Default::default() });
        }
        _ => client.say(1, method(case)),
    }
    verdict(client.hear())
}

pub fn verdict(answer: Received) -> Result<bool, String> {
    match answer {
        Received::Method(Method::ChannelClose(close)) if close.reply_code == ACCESS_REFUSED => Ok(false),
        Received::Method(Method::ChannelClose(_) | Method::ConnectionClose(_) | Method::BasicNack(_))
        | Received::Nothing => Err(format!("{answer:?}")),
        Received::Method(_) | Received::Content(..) => Ok(true),
    }
}

#[test]
fn every_user_gets_the_verdicts_of_the_table() {
    let (_dir, node) = start();
    check(&node, "amqp", attempt);
}

#[test]
fn a_running_consumer_ends_when_its_user_loses_the_right_to_read() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    let [mut loser, mut keeper] = ["lost", "kept"].map(|name| {
        let mut client = connect(&node, "ann");
        client.declare(name);
        client.consume(name, true);
        client
    });
    grant(&node, "ann", "deny read topic name=lost");
    assert_eq!(verdict(loser.hear()), Ok(false));
    AmqpClient::connect(node.amqp()).publish("kept", b"more");
    assert!(matches!(keeper.hear(), Received::Content(..)));
}

#[test]
fn a_dead_letter_enters_no_log_by_a_key_that_its_publisher_chose() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "permission ^own ^own|default ^own %2F");
    for (kind, name) in [("topic", "ledger"), ("queue", "ledger"), ("fanout", OWN_EXCHANGE)] {
        create(&node, kind, name);
    }
    let mut reader = AmqpClient::connect(node.amqp());
    reader.consume("ledger", true);
    let mut ann = connect(&node, "ann");
    ann.ask(1, queue(OWN_QUEUE, &json!({ "x-dead-letter-exchange": "", "x-message-ttl": 0 })));
    ann.ask(1, bind(OWN_EXCHANGE, OWN_QUEUE, ""));
    publish(&mut ann, OWN_EXCHANGE, "ledger", &json!({}));
    assert!(matches!(reader.hear(), Received::Content(..)), "the default exchange reaches every queue");
    assert_eq!(Client::connect(node.kafka).produce("ledger", &[b"second"]), 1);
}

#[test]
fn a_limit_on_a_topic_covers_the_copies_that_other_protocols_keep() {
    let (_dir, node) = start();
    create(&node, "exchange", "mqtt");
    let mut session = MqttClient::connect(&node, "id=device");
    assert_eq!(session.ask("subscribe 1 #:1"), "suback 1 01");
    for (user, limit, expected) in [
        ("free", "allow all group", [true, true, true, true]),
        ("keyed", "no-keys amq.topic", [false, false, false, true]),
        ("ruled", "deny read topic name=amq.topic keys=secret.#", [false, true, false, true]),
        ("orphan", "deny read topic name=parent", [true, true, false, false]),
    ] {
        add_user(&node, user);
        grant(&node, user, "permission .* .* .* %2F");
        grant(&node, user, limit);
        for name in [OWN_QUEUE, "%LMQ%$parent$lite"] {
            connect(&node, user).declare(name);
        }
        let paths = [
            ("bind all keys from", "mqtt"),
            ("publish", "mqtt"),
            ("queue.purge", "mqtt/device"),
            ("basic.get", "%LMQ%$parent$lite"),
        ];
        let verdicts = paths.map(|(operation, name)| attempt(&Case { node: &node, user, operation, name, own: "" }));
        assert_eq!(verdicts, expected.map(Ok), "{user}");
    }
}

#[test]
fn a_denial_removes_its_users_binding_but_leaves_the_permitted_part_of_a_subscription() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    administer(&node, r#"PUT /v1/users/ann/keys/device {"secret":"key"}"#);
    let mut session = MqttClient::connect(&node, "id=a name=ann password=key");
    assert_eq!(session.ask("subscribe 1 #:0"), "suback 1 00");
    let mut ann = connect(&node, "ann");
    ann.declare(OWN_QUEUE);
    assert!(matches!(ann.ask(1, bind("amq.topic", OWN_QUEUE, "#")), Method::QueueBindOk(_)));
    grant(&node, "ann", "deny read topic name=amq.topic keys=secret.#");
    for key in ["secret", "public"] {
        publish(&mut ann, "amq.topic", key, &json!({}));
        assert_eq!(verdict(ann.hear()), Ok(true));
    }
    assert!(session.hear().contains("public"));
    assert_eq!(ann.get(OWN_QUEUE), None);
}

#[test]
fn sessions_and_queues_share_their_users_quota() {
    let (_dir, node) = start();
    administer(&node, r#"POST /v1/quotas {"user":"guest","limits":{"queues_max":1}}"#);
    let _first = MqttClient::connect(&node, "id=a");
    assert!(MqttClient::over(mqtt_client::socket(&node), 5).ask("connect id=b").contains(" 97"));
    let refusal = AmqpClient::connect(node.amqp()).ask(1, queue(OWN_QUEUE, &json!({})));
    assert!(format!("{refusal:?}").contains("the user has reached its quota of 1 queues"), "{refusal:?}");
}
