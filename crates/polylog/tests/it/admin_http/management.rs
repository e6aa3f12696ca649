// SPDX-License-Identifier: Apache-2.0
//! Tests RabbitMQ's management API with a script of requests and expected responses.
//!
//! Each `VERB path [body]` line is followed by the indented status and response. `*` replaces values that vary between
//! runs.

use crate::support::amqp_client::AmqpClient;
use crate::support::process::{LONG, Node, TestDir};
use head_amqp::wire::methods::{BasicConsume, QueueDeclare};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Fields that vary between runs.
const OWN: [&str; 12] = [
    "node",
    "leader",
    "members",
    "online",
    "churn_rates",
    "rate",
    "cluster_state",
    "cluster_name",
    "password_hash",
    "idle_since",
    "product_version",
    "listeners",
];

pub fn ask(node: &Node, request: &str, user: &str) -> (u16, Value) {
    let mut words = request.splitn(3, ' ');
    let verb = words.next().unwrap();
    let path = words.next().unwrap();
    let body = words.next().unwrap_or("");
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let length = body.len();
    write!(
        stream,
        "{verb} /api/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic {user}\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let value = if body.is_empty() { Value::Null } else { serde_json::from_str(body).unwrap_or_else(|_| json!(body)) };
    (status, value)
}

/// `guest:guest` in base64.
pub const GUEST: &str = "Z3Vlc3Q6Z3Vlc3Q=";

fn hide(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                if OWN.contains(&name.as_str()) && !value.is_null() {
                    *value = json!("*");
                }
                hide(value);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(hide),
        _ => {}
    }
}

/// Prints one row per line, which keeps diffs small.
fn show(out: &mut String, value: &Value) {
    match value {
        Value::Null => {}
        Value::Array(rows) => rows.iter().for_each(|row| writeln!(out, "  {row}").unwrap()),
        other => writeln!(out, "  {other}").unwrap(),
    }
}

#[test]
fn tools_find_the_management_api_as_they_know_it() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/testdata/management.txt");
    let script = std::fs::read_to_string(path).unwrap();
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut found = String::new();
    for line in script.lines().filter(|line| !line.starts_with("  ")) {
        writeln!(found, "{line}").unwrap();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (status, mut answer) = ask(&node, line, GUEST);
        hide(&mut answer);
        writeln!(found, "  {status}").unwrap();
        show(&mut found, &answer);
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(path, found).unwrap();
    } else {
        assert!(script == found, "answers have changed; UPDATE_EXPECT=1 writes what comes out now:\n{found}");
    }
}

#[test]
fn a_connection_is_seen_at_once_and_closed_with_a_reason() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    assert_eq!(ask(&node, "GET connections", GUEST), (200, json!([])));
    let mut client = AmqpClient::connect(node.amqp());
    client.ask(1, QueueDeclare { queue: "q".into(), exclusive: true, ..QueueDeclare::default() });
    client.ask(1, BasicConsume { queue: "q".into(), consumer_tag: "tag".into(), ..BasicConsume::default() });
    let port = client.stream.local_addr().unwrap().port();
    let (_, connections) = ask(&node, "GET connections/", GUEST);
    let connection = &connections[0];
    assert_eq!(
        (&connection["peer_port"], &connection["user"], &connection["channels"]),
        (&json!(port), &json!("guest"), &json!(1))
    );
    let (_, consumers) = ask(&node, "GET consumers/%2F", GUEST);
    assert_eq!(
        (&consumers[0]["consumer_tag"], &consumers[0]["channel_details"]["connection_name"]),
        (&json!("tag"), &connection["name"])
    );
    let (_, queue) = ask(&node, "GET queues/%2F/q", GUEST);
    assert_eq!(queue["owner_pid_details"]["name"], connection["name"]);

    let name = connection["name"].as_str().unwrap().replace(' ', "%20").replace('>', "%3E");
    assert_eq!(ask(&node, &format!("DELETE connections/{name}"), GUEST).0, 204);
    let said = format!("{:?}", client.hear());
    assert!(said.contains("CONNECTION_FORCED - Closed via management plugin"), "{said}");
}

#[test]
fn the_management_api_requires_a_password_and_a_tag() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    assert_eq!(ask(&node, "PUT users/ann {\"password\":\"a\",\"tags\":\"\"}", GUEST).0, 201);
    assert_eq!(ask(&node, "PUT users/bob {\"password\":\"b\",\"tags\":\"monitoring\"}", GUEST).0, 201);
    // guest:wrong, ann:a, bob:b
    for (user, path, status) in [
        ("Z3Vlc3Q6d3Jvbmc=", "GET whoami", 401),
        ("YW5uOmE=", "GET whoami", 401),
        ("Ym9iOmI=", "GET whoami", 200),
        ("Ym9iOmI=", "GET users", 401),
        ("Ym9iOmI=", "DELETE users/ann", 401),
        ("Ym9iOmI=", "GET queues/%2F", 401),
        ("Ym9iOmI=", "GET definitions", 401),
    ] {
        assert_eq!(ask(&node, path, user).0, status, "{path} as {user}");
    }
}
