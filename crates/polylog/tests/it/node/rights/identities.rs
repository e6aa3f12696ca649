// SPDX-License-Identifier: Apache-2.0
//! No client borrows an identity: by a recorded signature, a rebound name, a client id or another user's connection.

use super::copies::mqtt_login;
use super::remoting::request;
use super::{SECRET, add_user, administer, grant, http, start};
use crate::head_rocketmq::grpc::{self, named};
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{AS_GUEST, Node, TestDir, serve, until};
use crate::support::rocketmq_client::RocketMqClient;
use head_rocketmq::grpc::Code;
use head_rocketmq::remoting::wire::code;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

fn add_users(node: &Node, users: &[&str]) {
    for user in users {
        add_user(node, user);
        grant(node, user, "permission .* .* .* %2F");
    }
}

#[test]
fn a_grpc_signature_counts_only_for_a_recent_date() {
    let (_dir, node) = start();
    add_users(&node, &["ann"]);
    administer(&node, "PUT /v1/topics/orders");
    let compact = |hours| grpc::date(hours).replace(['-', ':'], "");
    for (date, is_accepted) in [
        (compact(14), true),
        (compact(-12), true),
        (grpc::date(0).replace('Z', ".123456789+08:00"), true),
        (compact(25), false),
        (compact(-25), false),
        (compact(0) + "orders", false),
        ("19990101T000000Z".to_owned(), false),
        // The signed text of a Remoting query for a route.
        ("annorders".to_owned(), false),
    ] {
        let mut client = grpc::connect(&node);
        client.sign_at("ann", SECRET, &date);
        let status = client.send_to(named("orders"), b"a");
        assert!(status.is(if is_accepted { Code::Ok } else { Code::Unauthorized }), "{date}: {status:?}");
    }
}

#[test]
fn a_rebound_name_gets_neither_the_trust_of_loopback_nor_the_known_password() {
    for admits_remote_guest in ["false", "true"] {
        let dir = TestDir::new();
        let mut command = serve(&dir.data());
        let log = dir.path().join("log");
        command.args(["--http", "0.0.0.0:0", "--mqtt", "0.0.0.0:0"]);
        command.env("POLYLOG_INSECURE_ALLOW_REMOTE_GUEST", admits_remote_guest);
        let node = Node::attach(command.stdout(Stdio::piped()).stderr(File::create(&log).unwrap()).spawn().unwrap());
        let status = |path: &str, host: &str, login: &str| {
            let mut stream = TcpStream::connect(("127.0.0.1", node.http.port())).unwrap();
            write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{login}\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            text[9..12].to_owned()
        };
        let token = fs::read_to_string(dir.data().join("operator.token")).unwrap();
        let operator = format!("Authorization: Bearer {}", token.split_whitespace().last().unwrap());
        for (path, login) in [("/api/users", AS_GUEST), ("/v1/users", AS_GUEST), ("/metrics", "Accept: */*")] {
            for host in ["localhost:7070", "10.0.0.1", "[::1]:7", "node-1:7070"] {
                assert_eq!(status(path, host, login), "200", "{path} at {host}");
            }
            assert_eq!(status(path, "127.0.0.1.page.example:7070", login), "401", "{path}");
            assert_eq!(status(path, "broker.example", &operator), "200", "{path}");
        }
        let log = fs::read_to_string(&log).unwrap();
        let warned: Vec<_> = log.lines().filter(|line| line.contains("without TLS beyond loopback")).collect();
        assert!(warned.len() == 1 && warned[0].contains("MQTT"), "{log}");
    }
}

/// Returns the client and the reason code of its CONNACK.
fn connect(node: &Node, user: &str, options: &str) -> (MqttClient, String) {
    let mut client = MqttClient::over(socket(node), 5);
    let connack = client.ask(&format!("connect {} {options}", mqtt_login(user)));
    (client, connack.replace(" present", "").split(' ').nth(1).unwrap().to_owned())
}

#[test]
fn an_mqtt_session_belongs_to_its_user_until_the_user_or_the_queue_is_deleted() {
    let (dir, mut node) = start();
    add_users(&node, &["bob", "eve", "root"]);
    grant(&node, "root", "tag superuser");
    let (mut online, _) = connect(&node, "bob", "id=online");
    assert_eq!(connect(&node, "eve", "id=online").1, "87");
    assert_eq!(online.ask("pingreq"), "pingresp");
    for id in ["lock", "spare"] {
        let (mut bob, _) = connect(&node, "bob", &format!("id={id} durable"));
        bob.ask("subscribe 1 commands:1");
        assert_eq!(bob.ask("disconnect"), "closed");
    }
    online.ask("publish commands open qos=1 id=1");
    node.kill();
    let node = Node::start(&dir.data());
    for (user, options) in [("eve", "id=lock durable"), ("eve", "id=lock"), ("root", "id=lock")] {
        assert_eq!(connect(&node, user, options).1, "87", "{user} {options}");
    }
    assert!(connect(&node, "bob", "id=lock durable").0.hear().contains("open"));

    administer(&node, "DELETE /v1/queues/mqtt%2Flock");
    assert_eq!(connect(&node, "eve", "id=lock durable").1, "00");
    administer(&node, "DELETE /v1/users/bob");
    assert!(connect(&node, "eve", "id=spare durable").0.hear().contains("open"));
    assert_eq!(connect(&node, "root", "id=spare").1, "87");
}

#[test]
fn a_setting_shares_client_ids_or_ties_them_to_names() {
    for (setting, codes) in [("shared", ["00", "00", "00", "00"]), ("user-name", ["87", "87", "00", "00"])] {
        let dir = TestDir::new();
        let node = Node::start_with(&dir.data(), &[("POLYLOG_MQTT_CLIENT_IDS", setting)]);
        add_users(&node, &["bob", "eve"]);
        assert_eq!(connect(&node, "bob", "id=bob durable").1, "00");
        assert_eq!(["bob", "evening", "eve/1", "-"].map(|id| connect(&node, "eve", &format!("id={id}")).1), codes);
    }
}

#[test]
fn a_request_obeys_the_connection_limits_of_its_own_identity() {
    let (_dir, node) = start();
    administer(&node, "PUT /v1/namespaces/b");
    add_users(&node, &["ann", "bob"]);
    grant(&node, "ann", "permission .* .* .* b");
    for vhost in ["%2F", "b"] {
        administer(&node, &format!("PUT /v1/topics/own-topic?namespace={vhost}"));
    }
    administer(&node, r#"PUT /api/vhost-limits/b/max-connections {"value":0}"#);
    administer(&node, r#"PUT /api/user-limits/bob/max-connections {"value":1}"#);
    let mut remoting = RocketMqClient::connect(&node);
    let codes = ["ann", "b:ann", "bob", "bob"].map(|user| remoting.call(&request(user, "10")).code);
    assert_eq!(codes, [code::SUCCESS, code::SYSTEM_BUSY, code::SUCCESS, code::SUCCESS]);
    let mut client = grpc::connect(&node);
    let mut sends = |user| {
        client.sign(user, SECRET);
        client.send_to(named("own-topic"), b"a").is(Code::Ok)
    };
    assert_eq!(["ann", "b:ann", "bob"].map(&mut sends), [true, false, false]);
    drop(remoting);
    until(|| sends("bob"));
}

#[test]
fn only_a_monitoring_user_sees_the_node() {
    let (_dir, node) = start();
    add_users(&node, &["ann"]);
    let ask = |path: &str| http::send(&node, &format!("ann:{SECRET}"), &format!("GET {path}"));
    let name = administer(&node, "GET /api/nodes")[0]["name"].as_str().unwrap().to_owned();
    let paths =
        ["/v1/node", "/v1/nodes", "/api/nodes", &format!("/api/nodes/{name}"), &format!("/api/nodes/{name}/memory")];
    // RabbitMQ answers a missing tag with 401.
    assert_eq!(paths.map(|path| ask(path).0), [403, 403, 401, 401, 401]);
    assert!(!ask("/api/overview").1.contains("ip_address"));
    grant(&node, "ann", "tag monitoring");
    assert_eq!(paths.map(|path| ask(path).0), [200; 5]);
    assert!(ask("/api/overview").1.contains("ip_address"));
}
