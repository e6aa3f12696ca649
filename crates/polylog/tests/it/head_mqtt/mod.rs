// SPDX-License-Identifier: Apache-2.0
//! MQTT on a real node: transports, logins, and durability through `kill -9`.
//!
//! The head's completeness check reads the statement ids in the comments of this file.

use crate::node::tls;
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, address, socket};
use crate::support::process::{Node, TestDir, run, serve, until};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use tungstenite::{ClientRequestBuilder, Message, WebSocket};

/// A byte stream through another implementation of WebSocket. Each frame has at most `frame_bytes`.
pub struct Framed<S> {
    socket: WebSocket<S>,
    frame_bytes: usize,
    unread: VecDeque<u8>,
}

pub fn framed<S: Read + Write>(stream: S, origin: &str, frame_bytes: usize) -> Framed<S> {
    let request = ClientRequestBuilder::new("ws://localhost/mqtt".parse().unwrap()).with_header("Origin", origin);
    let (socket, response) =
        tungstenite::client(request.with_sub_protocol("chat").with_sub_protocol("mqtt"), stream).unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "mqtt");
    Framed { socket, frame_bytes, unread: VecDeque::new() }
}

impl<S: Read + Write> Read for Framed<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            match self.socket.read().unwrap() {
                Message::Binary(bytes) => self.unread.extend(bytes),
                other => assert!(other.is_close(), "{other:?}"),
            }
        }
        self.unread.read(buffer)
    }
}

impl<S: Read + Write> Write for Framed<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let frame = &bytes[..bytes.len().min(self.frame_bytes)];
        self.socket.send(Message::binary(frame.to_vec())).map(|()| frame.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn echo<S: Read + Write>(stream: S, level: u8, payload: &str) -> MqttClient<S> {
    let mut client = MqttClient::over(stream, level);
    assert!(client.ask(&format!("connect id=echo; subscribe 1 t:0; publish t {payload}")).starts_with("connack 00"));
    assert_eq!([client.hear(), client.hear()], ["suback 1 00", &format!("publish t {payload}")]);
    client
}

/// MQTT 3.1.1: 7.0.0-2 7.1.1-1
/// MQTT 5: 4.2-1
#[test]
fn every_version_works_over_tcp_tls_and_secure_websocket() {
    let dir = TestDir::new();
    let [certificate, key, ca] = ["server.pem", "server.key", "ca.pem"].map(tls::file);
    let text = format!(
        "[[mqtt.listener]]\nname = \"plain\"\nbind = \"127.0.0.1:0\"\n\
         [[mqtt.listener]]\nname = \"tls\"\nbind = \"127.0.0.1:0\"\nrequire_login = true\n\
         tls_certificate = {certificate:?}\ntls_key = {key:?}\ntls_client_ca = {ca:?}\n"
    );
    let settings = dir.path().join("polylog.toml");
    let mut command = serve(&dir.data());
    std::fs::write(&settings, text).unwrap();
    command.arg("--config").arg(settings);
    let node = Node::from(command);
    for level in [3, 4, 5] {
        let secure = || tls::connect(address(&node, 1), true);
        assert_eq!(echo(socket(&node), level, "x^1000000").ask("disconnect"), "closed");
        assert_eq!(echo(secure(), level, "x^100000").ask("disconnect"), "closed");
        assert_eq!(echo(framed(secure(), "https://localhost", 70_000), level, "x^100000").ask("disconnect"), "closed");
    }
}

/// MQTT 3.1.1: 6.0.0-1 6.0.0-2 6.0.0-3 6.0.0-4
/// MQTT 5: 6.0.0-1 6.0.0-2 6.0.0-3 6.0.0-4
#[test]
fn websocket_needs_the_subprotocol_and_binary_frames_of_any_size() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    assert!(tungstenite::client("ws://localhost/mqtt", socket(&node)).is_err());
    for (level, frame_bytes) in [(4, 1), (5, 1), (4, 1000), (5, 1000)] {
        let mut client = echo(framed(socket(&node), "http://localhost", frame_bytes), level, "x^200");
        client.stream.socket.send(Message::Ping("?".into())).unwrap();
        assert_eq!(client.stream.socket.read().unwrap(), Message::Pong("?".into()));
        client.stream.socket.send(Message::text("text")).unwrap();
        assert_eq!(client.hear(), "closed");
    }
}

#[test]
fn a_foreign_web_page_cannot_be_guest_and_a_wrong_password_fails() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_AUTH_FAILURE_DELAY_MS", "0")]);
    let page = || MqttClient::over(framed(socket(&node), "https://example.com", 1000), 5);
    assert_eq!(page().ask("connect id=a"), "connack 87 explained");
    assert_eq!(page().ask("connect id=a name=guest password=guest"), "connack 86 explained");
    assert_eq!(MqttClient::over(socket(&node), 4).ask("connect id=a name=guest password=no"), "connack 04");
    MqttClient::connect(&node, "id=a name=guest password=guest");
    MqttClient::connect(&node, "id=a method=PLAIN data=%00guest%00guest");
}

#[test]
fn the_log_names_the_size_and_the_setting_of_a_packet_that_is_too_large() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    assert_eq!(MqttClient::connect(&node, "id=a").ask("raw 30 80 80 80 01"), "disconnect 95 explained");
    node.logged(&[("setting", "mqtt.packet_bytes_max"), ("message", "2097157 bytes"), ("user", "guest")]);
}

#[test]
fn only_a_client_without_a_keep_alive_gets_tcp_probes() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    // The columns are number, local end, remote end, state, queues and timer. The timer 02 sends probes.
    let timer = |client: &MqttClient| {
        let [local, remote] = [address(&node, 0), client.stream.local_addr().unwrap()].map(|end| end.port());
        let ends = format!("0100007F:{local:04X} 0100007F:{remote:04X}");
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        Some(table.lines().find(|line| line.contains(&ends))?.split_whitespace().nth(5)?[..2].to_owned())
    };
    for (options, expected) in [("id=a alive=0", "02"), ("id=b alive=300", "00")] {
        let client = MqttClient::connect(&node, options);
        until(|| timer(&client).is_some_and(|timer| timer == expected));
    }
}

#[test]
fn qos_2_is_exactly_once_through_a_kill_in_each_half_of_both_handshakes() {
    let dir = TestDir::new();
    let start = || {
        let node = Node::start(&dir.data());
        (MqttClient::connect(&node, "id=p durable"), MqttClient::connect(&node, "id=s durable"), node)
    };
    let (mut publisher, mut subscriber, mut node) = start();
    assert_eq!(subscriber.ask("subscribe 1 t:2"), "suback 1 02");
    assert_eq!(publisher.ask("publish t one qos=2 id=7"), "pubrec 7");
    assert_eq!(subscriber.hear(), "publish t one qos=2 id=1");
    node.kill();

    let (mut publisher, mut subscriber, mut node) = start();
    assert_eq!(publisher.ask("publish t one qos=2 id=7 dup"), "pubrec 7");
    assert_eq!(publisher.ask("pubrel 7"), "pubcomp 7");
    assert_eq!(subscriber.hear(), "publish t one qos=2 id=1 dup");
    assert_eq!(subscriber.ask("pubrec 1"), "pubrel 1");
    node.kill();

    let (mut publisher, mut subscriber, _node) = start();
    assert_eq!(subscriber.hear(), "pubrel 1");
    assert_eq!(publisher.ask("publish t two qos=2 id=7"), "pubrec 7");
    assert_eq!(subscriber.ask("pubcomp 1"), "publish t two qos=2 id=2");
}

#[test]
fn offline_queues_retained_messages_and_wills_survive_a_kill_and_a_checkpoint() {
    let dir = TestDir::new();
    let start = || Node::start_with(&dir.data(), &[("POLYLOG_MQTT_QUEUE_QOS0", "true")]);
    let mut node = start();
    let mut subscriber = MqttClient::connect(&node, "id=s durable");
    assert_eq!([subscriber.ask("subscribe 1 t/#:0"), subscriber.ask("disconnect")], ["suback 1 00", "closed"]);
    let mut publisher = MqttClient::connect(&node, "id=p will=t/will:lost");
    // 12 MB pass through a memory tail of 8 MiB, so the shard parks both kinds of publishes.
    let retain = |number| if number % 2 == 0 { "retain" } else { "" };
    (1..=300)
        .for_each(|number| publisher.say(&format!("publish t/{number} x^40000 qos=1 id={number} {}", retain(number))));
    (1..=300).for_each(|number| assert_eq!(publisher.hear(), format!("puback {number}")));
    node.kill();

    let mut node = start();
    let mut publisher = MqttClient::connect(&node, "id=p");
    assert_eq!(node.terminate(), 0);
    assert_eq!(publisher.hear(), "disconnect 8b explained");

    let node = start();
    let mut subscriber = MqttClient::connect(&node, "id=s durable");
    (1..=300).for_each(|number| assert_eq!(subscriber.hear(), format!("publish t/{number} x^40000")));
    assert_eq!(subscriber.hear(), "publish t/will lost");
    assert_eq!(subscriber.ask("subscribe 2 +/+:0"), "suback 2 00");
    (0..150).for_each(|_| assert!(subscriber.hear().ends_with("x^40000 retain")));
}

#[test]
fn a_kafka_consumer_reads_a_devices_last_message_and_its_will() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut kafka = Client::connect(node.kafka);
    assert!(run(&["mqtt", "record", "d", "--to", "devices", "--api", &node.http.to_string()]).status.success());
    let mut watcher = MqttClient::connect(&node, "id=w durable");
    assert_eq!(watcher.ask("subscribe 1 d:0"), "suback 1 00");
    MqttClient::connect(&node, "id=d will=d:lost").say("publish d last");
    assert_eq!([watcher.hear(), watcher.hear()], ["publish d last", "publish d lost"]);
    // A subscriber at QoS 0 does not wait for the sync that makes a record visible in the topic.
    crate::support::process::until(|| kafka.fetch_all("devices", 0).len() >= 2);
    assert_eq!(kafka.fetch_all("devices", 0), ["last", "lost"]);
}
