// SPDX-License-Identifier: Apache-2.0
//! AMQP against the real binary: confirmed messages survive, unacknowledged messages return, and stalled consumers harm
//! nobody.

use crate::admin_http::management;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::process::{Node, TestDir, polylog};
use head_amqp::wire::methods::{ChannelOpen, ConnectionCloseOk, QueueDeclare};
use head_amqp::wire::{Method, TableWriter};
use std::net::TcpListener;

const MIB: u64 = 1024 * 1024;
const ANN: &str = r#"PUT users/ann {"password":"secret","tags":""}"#;

/// Sends management requests that must each create an object.
fn set_up(node: &Node, requests: &[&str]) {
    for request in requests {
        assert_eq!(management::ask(node, request, management::GUEST).0, 201, "{request}");
    }
}

#[test]
fn confirmed_messages_survive_a_kill_and_held_ones_come_back() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    assert_eq!(client.declare("q"), 0);
    for body in ["one", "two", "three"] {
        client.publish("q", body.as_bytes());
    }
    assert_eq!(client.get("q").unwrap(), (false, "one".into()));
    drop(client);
    let mut other = AmqpClient::connect(node.amqp());
    // The node notices the closed socket asynchronously.
    while other.declare("q") < 3 {}
    assert_eq!(other.get("q").unwrap(), (true, "one".into()), "back in its place");
    node.kill();
    let node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    assert_eq!(client.declare("q"), 3);
    let bodies: Vec<_> = std::iter::from_fn(|| client.get("q")).map(|(_, body)| body).collect();
    assert_eq!(bodies, ["one", "two", "three"]);
}

#[test]
fn only_the_right_password_is_let_in_and_is_known_again_after_a_restart() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    for (user, password) in [("guest", "wrong"), ("nobody", "guest"), ("", "")] {
        let (_, answer) = AmqpClient::log_in(node.amqp(), user, password);
        let Received::Method(Method::ConnectionClose(close)) = answer else { panic!("{answer:?}") };
        assert_eq!(close.reply_code, 403);
    }
    for _ in 0..2 {
        let (_, answer) = AmqpClient::log_in(node.amqp(), "guest", "guest");
        assert!(matches!(answer, Received::Method(Method::ConnectionTune(_))), "{answer:?}");
        node.kill();
        node = Node::start(&dir.data());
    }
}

#[test]
fn a_restricted_user_finds_the_predeclared_exchanges() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    set_up(&node, &[ANN, r#"PUT permissions/%2F/ann {"configure":"^ann","write":".*","read":".*"}"#]);
    let (_ann, opened) = AmqpClient::open(node.amqp(), "ann", "secret");
    assert!(matches!(opened, Method::ConnectionOpenOk(_)), "{opened:?}");
    assert_eq!(management::ask(&node, "GET exchanges/%2F/amq.topic", management::GUEST).0, 200);
}

#[test]
fn a_dead_letter_policy_needs_no_write_permission() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let hers = r#"PUT permissions/%2F/ann {"configure":"^ann","write":"^ann","read":"^ann"}"#;
    let policy = r#"PUT policies/%2F/dead {"pattern":"^ann","definition":{"dead-letter-exchange":"amq.fanout"}}"#;
    set_up(&node, &[ANN, hers, policy]);
    let (mut ann, _) = AmqpClient::open(node.amqp(), "ann", "secret");
    ann.ask(1, ChannelOpen::default());
    let by_policy = QueueDeclare { queue: "ann-1".into(), durable: true, ..QueueDeclare::default() };
    let arguments = TableWriter::new().string("x-dead-letter-exchange", "amq.fanout").table();
    let by_herself = QueueDeclare { queue: "ann-2".into(), arguments, ..by_policy.clone() };
    assert!(matches!(ann.ask(1, by_policy), Method::QueueDeclareOk(_)));
    assert!(matches!(ann.ask(1, by_herself), Method::ChannelClose(close) if close.reply_code == 403));
}

#[test]
fn a_consumer_that_does_not_listen_costs_little_and_delays_nobody() {
    const COUNT: usize = 100;
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    let body = vec![7; MIB as usize];
    for _ in 0..COUNT {
        client.publish("q", &body);
    }
    let before = node.resident_bytes();
    let mut deaf = AmqpClient::connect(node.amqp());
    deaf.consume("q", true);
    let mut quick = AmqpClient::connect(node.amqp());
    quick.consume("q", true);
    // Messages beyond the stalled consumer's credit go to the other consumer.
    client.declare("last");
    for _ in 0..COUNT / 2 {
        assert!(matches!(quick.hear(), Received::Content(Method::BasicDeliver(_), _)));
    }
    client.publish("last", b"still there");
    assert_eq!(client.get("last").unwrap().1, "still there");
    let growth = node.resident_bytes().saturating_sub(before);
    assert!(growth < 64 * MIB, "{} MiB for a client that takes nothing", growth / MIB);
}

#[test]
fn metrics_use_the_names_of_rabbitmq_dashboards() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    client.declare("q");
    for _ in 0..3 {
        client.publish("q", b"x");
    }
    client.get("q").unwrap();
    for (name, value) in [
        ("rabbitmq_queues", 1),
        ("rabbitmq_queue_messages_ready", 2),
        ("rabbitmq_queue_messages_unacked", 1),
        ("rabbitmq_connections", 1),
        ("rabbitmq_channels", 1),
        ("rabbitmq_global_messages_received_total", 3),
        ("rabbitmq_global_messages_routed_total", 3),
        ("rabbitmq_global_messages_delivered_get_manual_ack_total", 1),
        ("rabbitmq_global_messages_acknowledged_total", 0),
    ] {
        assert_eq!(node.stat(name), value, "{name}");
    }
}

#[test]
fn a_connection_limit_applies_to_new_connections() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let limit =
        |of: &str| management::ask(&node, &format!("PUT {of}/max-connections {{\"value\":1}}"), management::GUEST);
    let refused = || match AmqpClient::open(node.amqp(), "guest", "guest").1 {
        Method::ConnectionClose(close) => (close.reply_code, close.reply_text.to_string()),
        other => panic!("{other:?}"),
    };
    let _first = AmqpClient::connect(node.amqp());
    assert_eq!(limit("user-limits/guest").0, 204);
    let of_user = "NOT_ALLOWED - connection refused for user 'guest': user connection limit (1) is reached";
    assert_eq!(refused(), (530, of_user.to_owned()));
    assert_eq!(limit("vhost-limits/%2F").0, 204);
    assert!(refused().1.contains("access to vhost '/' refused for user 'guest': connection limit (1)"));
}

#[test]
fn shutdown_sends_connection_close() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let mut client = AmqpClient::connect(node.amqp());
    let stopping = std::thread::spawn(move || node.terminate());
    let Received::Method(Method::ConnectionClose(close)) = client.hear() else { panic!("no close") };
    assert_eq!(close.reply_code, 320);
    client.say(0, ConnectionCloseOk {});
    assert_eq!(client.hear(), Received::Nothing);
    assert_eq!(stopping.join().unwrap(), 0);
}

#[test]
fn a_busy_amqp_port_is_fatal_only_if_configured() {
    // The port is in use either way: by this test or by another process.
    let _other = TcpListener::bind("127.0.0.1:5672");
    let dir = TestDir::new();
    let start = |arguments: &[&str]| {
        let mut command = polylog();
        command.args(["serve", "--storage", "memory", "--kafka", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        command.args(["--log-format", "json", "--ready-json", "1"]).args(arguments).current_dir(dir.path());
        command
    };
    let node = Node::from(start(&[]));
    assert_eq!(node.ready["amqp"], serde_json::json!([]));
    let refused = start(&["--amqp", "127.0.0.1:5672"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let error = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(error.contains("127.0.0.1:5672 is in use"), "{error}");
}
