// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's gRPC on raw HTTP/2 frames: one port for all protocols, and floods beside a well-behaved client.

use crate::support::process::{LONG, Node, TestDir, serve};
use contract::grpc::Framed;
use head_rocketmq::grpc::Code;
use head_rocketmq::grpc::messages::*;
use prost::Message;
use ring::hmac;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const WIDE: u32 = 1 << 30;

pub struct Client<S = TcpStream> {
    socket: S,
    next_stream: u32,
    /// The encoded headers that sign each call.
    signature: Vec<u8>,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl<S: Read + Write> Client<S> {
    /// Each stream starts with `window` bytes of credit.
    fn over(mut socket: S, window: u32) -> Client<S> {
        let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window.to_be_bytes()[..]].concat());
        let credit = frame(WINDOW_UPDATE, 0, 0, &WIDE.to_be_bytes());
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        socket.write_all(&[preface, settings, frame(SETTINGS, 1, 0, &[]), credit].concat()).unwrap();
        Client { socket, next_stream: 1, signature: Vec::new() }
    }

    pub fn sign(&mut self, user: &str, secret: &str) {
        self.sign_at(user, secret, &date(0).replace(['-', ':'], ""));
    }

    pub fn sign_at(&mut self, user: &str, secret: &str, date: &str) {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        let hex = head_rocketmq::ids::upper_hex(hmac::sign(&key, date.as_bytes()).as_ref());
        let authorization = format!("MQv2-HMAC-SHA1 Credential={user}/region/service, Signature={hex}");
        self.signature = [("x-mq-date-time", date), ("authorization", &authorization)].map(header).concat();
    }

    /// Sends a whole request on a new stream, and returns that stream.
    fn start(&mut self, method: &str, body: &[u8]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut bytes = frame(HEADERS, END_HEADERS, stream, &[headers(method), self.signature.clone()].concat());
        let last = body.len().div_ceil(16_384);
        for (number, chunk) in (1..).zip(body.chunks(16_384)) {
            bytes.extend(frame(DATA, if number == last { END_STREAM } else { 0 }, stream, chunk));
        }
        self.socket.write_all(&bytes).unwrap();
        stream
    }

    fn frame(&mut self) -> io::Result<Frame> {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.socket.read_exact(&mut payload)?;
        Ok(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }

    /// Reads the messages of a stream up to its trailers, and returns the credit for each frame.
    fn answer<M: Message + Default>(&mut self, stream: u32) -> Vec<M> {
        let mut body = Framed::default();
        loop {
            match self.frame().unwrap() {
                other if other.stream != stream => {}
                Frame { kind: DATA, payload, .. } => {
                    body.0.extend_from_slice(&payload);
                    self.socket
                        .write_all(&frame(WINDOW_UPDATE, 0, stream, &(payload.len() as u32).to_be_bytes()))
                        .unwrap();
                }
                Frame { kind: HEADERS, flags, .. } if flags & END_STREAM != 0 => break,
                other => assert_ne!(other.kind, RST_STREAM),
            }
        }
        std::iter::from_fn(|| body.pop().unwrap()).map(|bytes| M::decode(bytes).unwrap()).collect()
    }

    pub fn status(&mut self, method: &str, request: &impl Message) -> Status {
        let stream = self.start(method, &framed(request));
        self.answer::<StatusResponse>(stream).remove(0).status
    }

    pub fn answers<M: Message + Default>(&mut self, method: &str, request: &impl Message) -> Vec<M> {
        let stream = self.start(method, &framed(request));
        self.answer(stream)
    }

    fn send(&mut self, body: &[u8]) {
        assert_eq!(self.send_to(named("orders"), body), Status::ok());
    }

    pub fn send_to(&mut self, topic: Resource, body: &[u8]) -> Status {
        let system_properties = SystemProperties { message_id: "id".to_owned(), ..Default::default() };
        let message = WireMessage { topic, system_properties, body: body.to_vec().into(), ..Default::default() };
        self.status("SendMessage", &SendMessageRequest { messages: vec![message] })
    }

    fn receive(&mut self, group: &str) -> WireMessage {
        let stream = self.start("ReceiveMessage", &poll(group));
        self.answer::<ReceiveMessageResponse>(stream).remove(1).message.unwrap()
    }

    /// Writes `bytes`, and waits until the broker ends the connection.
    fn expect_expulsion(mut self, bytes: &[u8]) {
        let outcome = self.socket.write_all(bytes).and_then(|()| self.socket.read_to_end(&mut Vec::new()));
        assert!(!outcome.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock), "the connection stays open");
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// HPACK's literal form without indexing, for texts below 127 bytes.
fn header((name, value): (&str, &str)) -> Vec<u8> {
    [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

fn headers(method: &str) -> Vec<u8> {
    let path = format!("/apache.rocketmq.v2.MessagingService/{method}");
    // gRPC's C core names a list of addresses in this way.
    let authority = "127.0.0.1:8081,127.0.0.2:8081";
    let target = [(":method", "POST"), (":scheme", "http"), (":authority", authority), (":path", &path)];
    target
        .into_iter()
        .chain([("content-type", "application/grpc"), ("x-mq-client-id", "raw")])
        .flat_map(header)
        .collect()
}

fn framed(message: &impl Message) -> Vec<u8> {
    [&[0], &(message.encoded_len() as u32).to_be_bytes()[..], &message.encode_to_vec()].concat()
}

/// The time that lies this many hours ahead, as `2026-01-31T23:59:59Z`.
pub fn date(hours: i64) -> String {
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    chrono::DateTime::from_timestamp(now_s + hours * 3600, 0).unwrap().format("%FT%TZ").to_string()
}

pub fn named(name: &str) -> Resource {
    Resource { name: name.to_owned(), ..Resource::default() }
}

fn poll(group: &str) -> Vec<u8> {
    framed(&ReceiveMessageRequest {
        group: named(group),
        message_queue: QueueName { topic: named("orders"), id: -1 },
        batch_size: 1,
        auto_renew: true,
        long_polling_timeout: Some(Time::from_ms(20_000)),
        ..Default::default()
    })
}

fn address(node: &Node, listener: usize) -> SocketAddr {
    node.ready["rocketmq"][listener]["address"].as_str().unwrap().parse().unwrap()
}

fn socket(node: &Node, listener: usize) -> TcpStream {
    let socket = TcpStream::connect(address(node, listener)).unwrap();
    socket
        .set_read_timeout(Some(LONG))
        .and(socket.set_write_timeout(Some(LONG)))
        .and(socket.set_nodelay(true))
        .unwrap();
    socket
}

pub fn connect(node: &Node) -> Client {
    Client::over(socket(node, 0), WIDE)
}

fn create_topic_by_remoting(mut socket: impl Read + Write) {
    let header =
        br#"{"code":17,"opaque":1,"extFields":{"topic":"orders","readQueueNums":1,"writeQueueNums":1,"perm":6}}"#;
    let lengths = [header.len() as u32 + 4, header.len() as u32].map(u32::to_be_bytes);
    socket.write_all(&[lengths.as_flattened(), header].concat()).unwrap();
    socket.read_exact(&mut [0; 8]).unwrap();
    let answer: serde_json::Value = serde_json::Deserializer::from_reader(socket).into_iter().next().unwrap().unwrap();
    assert_eq!(answer["code"], 0, "{answer}");
}

/// Starts a node with one RocketMQ listener for each text of listener keys, and with the topic `orders`.
fn start(listeners: &[&str]) -> (Node, TestDir) {
    let dir = TestDir::new();
    let mut command = serve(&dir.data());
    let table = |(name, keys)| format!("[[rocketmq.listener]]\nname = '{name}'\nbind = '127.0.0.1:0'\n{keys}\n");
    let file = dir.path().join("polylog.toml");
    std::fs::write(&file, listeners.iter().enumerate().map(table).collect::<String>()).unwrap();
    command.arg("--config").arg(file);
    let node = Node::from(command);
    create_topic_by_remoting(socket(&node, 0));
    (node, dir)
}

#[test]
fn one_port_serves_both_protocols_and_plaintext_only_where_allowed() {
    let [certificate, key] = ["server.pem", "server.key"].map(crate::node::tls::file);
    let strict = format!("tls_certificate = {certificate:?}\ntls_key = {key:?}\n");
    let (node, _dir) = start(&[&format!("{strict}allow_plaintext = true"), &strict, "require_login = true"]);
    create_topic_by_remoting(crate::node::tls::connect(address(&node, 0), false));
    for listener in [0, 1] {
        Client::over(crate::node::tls::connect(address(&node, listener), false), WIDE).send(b"sealed");
    }
    assert_eq!(connect(&node).receive("billing").body, "sealed");
    Client::over(socket(&node, 1), WIDE).expect_expulsion(&[]);
    assert!(Client::over(socket(&node, 2), WIDE).status("Heartbeat", &()).is(Code::Unauthorized));
    let distrust = crate::node::tls::connect(address(&node, 2), false).write_all(b"PRI ").unwrap_err();
    assert!(distrust.to_string().contains("UnknownIssuer"), "the listener has a certificate of its own: {distrust}");
}

#[test]
fn a_lost_connection_gives_its_messages_back() {
    let (node, _dir) = start(&[""]);
    connect(&node).send(b"a");
    for attempt in [1, 2] {
        assert_eq!(connect(&node).receive("billing").system_properties.delivery_attempt, Some(attempt));
    }
}

#[test]
fn an_answer_behind_a_closed_window_gives_its_lease_back_uncounted() {
    let (node, _dir) = start(&[""]);
    connect(&node).send(b"a");
    for (group, resets) in [("cancels", true), ("leaves", false)] {
        let mut closed = Client::over(socket(&node, 0), 0);
        let stream = closed.start("ReceiveMessage", &poll(group));
        while closed.frame().unwrap().kind != HEADERS {}
        if resets {
            closed.socket.write_all(&frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])).unwrap();
        } else {
            closed.socket.shutdown(std::net::Shutdown::Both).unwrap();
        }
        assert_eq!(connect(&node).receive(group).system_properties.delivery_attempt, Some(1), "{group}");
    }
}

#[test]
fn broken_framing_ends_only_its_own_call() {
    let (node, _dir) = start(&[""]);
    let mut client = connect(&node);
    let bodies = [[0, 255, 255, 255, 255], [0, 0, 255, 0, 0], [1, 0, 0, 0, 0]];
    for (method, body) in bodies.map(|body| ("Heartbeat", body)).into_iter().chain([("Unknown", [0; 5])]) {
        let stream = client.start(method, &body);
        assert_eq!(client.answer::<StatusResponse>(stream), []);
    }
    client.send(b"a");
}

#[test]
fn rapid_resets_and_endless_headers_end_only_their_own_connection() {
    let (node, _dir) = start(&[""]);
    let mut bystander = connect(&node);
    let resetter = connect(&node);
    let opening = headers("Heartbeat");
    let reset =
        |stream| [frame(HEADERS, END_HEADERS, stream, &opening), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat();
    resetter.expect_expulsion(&(1..40_000).step_by(2).flat_map(reset).collect::<Vec<_>>());
    for filler in [Vec::new(), header(("name", "value")).repeat(1000)] {
        let more = frame(CONTINUATION, 0, 1, &filler).repeat(1000);
        connect(&node).expect_expulsion(&[frame(HEADERS, 0, 1, &opening), more].concat());
    }
    bystander.send(b"a");
}

#[test]
fn a_closed_window_holds_few_answers_and_a_window_of_one_byte_is_served() {
    let (node, _dir) = start(&[""]);
    let mut tiny = Client::over(socket(&node, 0), 1);
    let mut closed = Client::over(socket(&node, 0), 0);
    tiny.send(&[7; 1_000_000]);
    let before = node.resident_bytes();
    for group in 0..500 {
        closed.start("ReceiveMessage", &poll(&format!("group{group}")));
    }
    while closed.frame().unwrap().kind != HEADERS {}
    closed.socket.write_all(&frame(PING, 0, 0, &[0; 8])).unwrap();
    while closed.frame().unwrap().kind != PING {}
    assert_eq!(connect(&node).receive("bystander").body.len(), 1_000_000);
    assert!(node.resident_bytes() < before + 100_000_000, "all answers would take 500 MB");
}

#[test]
fn floods_of_pings_and_settings_end_their_connection() {
    let (node, _dir) = start(&[""]);
    for flood in [frame(PING, 0, 0, &[0; 8]), frame(SETTINGS, 0, 0, &[])] {
        let mut user = connect(&node);
        user.send(b"a");
        [user, connect(&node)].into_iter().for_each(|client| client.expect_expulsion(&flood.repeat(2_000)));
    }
}

#[test]
fn open_calls_of_strangers_take_little_memory_and_a_user_may_open_many_at_once() {
    let (node, _dir) = start(&["", "require_login = true"]);
    let opening = |stream| frame(HEADERS, END_HEADERS, stream, &headers("Heartbeat"));
    let calls: Vec<u8> = (1..2_000).step_by(2).flat_map(opening).chain(frame(PING, 0, 0, &[0; 8])).collect();
    let [_unauthenticated, mut user] = [1, 0].map(|listener| {
        let mut client = Client::over(socket(&node, listener), WIDE);
        client.socket.write_all(&calls).unwrap();
        while client.frame().unwrap().kind != PING {}
        let held_bytes = node.stat("polylog_memory_bytes{owner=\"sessions\"}");
        assert_eq!(held_bytes < 256 * 1024, listener == 1, "{held_bytes}");
        client
    });
    user.socket.write_all(&frame(DATA, END_STREAM, 1_999, &framed(&()))).unwrap();
    assert_eq!(user.answer::<StatusResponse>(1_999).len(), 1);
}
