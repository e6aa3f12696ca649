// SPDX-License-Identifier: Apache-2.0
//! Input has an owner, a deadline and a bounded turn in every protocol. Limits and closes reach the client as answers.

use crate::support::amqp_client::{AmqpClient, message_frames};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{self, MqttClient, lines};
use crate::support::process::{LONG, Node, TestDir, serve, until};
use crate::support::rocketmq_client::{RocketMqClient, request};
use crate::support::web_client::WebClient;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

const SYSTEM_BUSY: i32 = 2;
const GET_BROKER_CLUSTER_INFO: i32 = 106;

/// A node whose log goes to a file.
struct Logged {
    node: Node,
    dir: TestDir,
}

impl Logged {
    fn start(settings: &[(&str, &str)]) -> Logged {
        let dir = TestDir::new();
        let mut command = serve(&dir.data());
        command.envs(settings.iter().copied()).stdout(Stdio::piped());
        let node = Node::attach(command.stderr(File::create(dir.path().join("log")).unwrap()).spawn().unwrap());
        Logged { node, dir }
    }

    #[track_caller]
    fn expect_line(&self, setting: &str) {
        let is_wanted = |line: &str| line.contains("WARN") && line.contains(setting) && line.contains("127.0.0.1");
        until(|| fs::read_to_string(self.dir.path().join("log")).unwrap().lines().any(is_wanted));
    }
}

fn dial(node: &Node, protocol: &str) -> TcpStream {
    let address = if protocol == "http" { &node.ready["http"] } else { &node.ready[protocol][0]["address"] };
    let socket = TcpStream::connect(address.as_str().unwrap().parse::<SocketAddr>().unwrap()).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    socket
}

/// The start of a Remoting frame of 16 MiB.
fn half_frame(bytes: usize) -> Vec<u8> {
    [&(16 * 1024 * 1024 - 4u32).to_be_bytes()[..], &2u32.to_be_bytes(), &vec![0; bytes]].concat()
}

#[test]
fn an_unfinished_request_has_a_deadline_in_every_layer() {
    let logged = Logged::start(&[("POLYLOG_CONNECTIONS_REQUEST_MS_MAX", "500ms")]);
    let node = &logged.node;
    let mut kafka = Client::connect(node.kafka);
    kafka.make_topic("t");
    let message = message_frames("q", &Default::default(), &[7; 1000]);
    // The body frame has eight bytes of its own, so the head has consumed all that arrives.
    let mut body_frame = [&[3, 0, 1][..], &10u32.to_be_bytes(), &[7; 10], &[0xce]].concat();
    body_frame.splice(..0, message[..message.len() - 1008].iter().copied());
    let cases = [
        (kafka.stream, vec![0, 0, 1, 0, 0]),
        (AmqpClient::connect(node.amqp()).stream, body_frame),
        (MqttClient::connect(node, "id=a alive=0").stream, vec![0x30, 100, 0]),
        (dial(node, "rocketmq"), half_frame(100)),
        (dial(node, "mqtt"), b"GET / HTTP/1.1\r\n".to_vec()),
        (dial(node, "web"), b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nx".to_vec()),
    ];
    let count = cases.len() as u64;
    for mut socket in cases.map(|(mut socket, bytes)| socket.write_all(&bytes).map(|()| socket).unwrap()) {
        socket.read_to_end(&mut Vec::new()).unwrap();
    }
    logged.expect_line("connections.request_ms_max");
    until(|| node.stat("polylog_connections_closed_total{reason=\"fault\"}") == count);
}

#[test]
fn unfinished_frames_of_strangers_stop_no_user_no_login_and_no_large_first_send() {
    let logged = Logged::start(&[("POLYLOG_MEMORY_REQUEST_BYTES_MAX", "2MiB")]);
    let node = &logged.node;
    let mut steady = MqttClient::connect(node, "id=steady");
    let flood = [3_000_000; 3].into_iter().chain([40_000; 120]).map(|bytes| {
        let mut socket = dial(node, "rocketmq");
        // The socket takes as much as fits into its buffers.
        socket.set_nonblocking(true).and_then(|()| socket.write(&half_frame(bytes))).unwrap();
        socket
    });
    let _flood: Vec<TcpStream> = flood.collect();
    logged.expect_line("memory.request_bytes_max");
    assert!(steady.ask("publish t x^500000 qos=1 id=1").starts_with("puback 1"));
    Client::connect(node.kafka).make_topic("t");
    AmqpClient::connect(node.amqp());
    RocketMqClient::connect(node).send("producerGroup=p topic=t", "", &"x".repeat(500_000));
}

#[test]
fn a_full_node_refuses_in_the_words_of_each_protocol_and_no_protocol_takes_all() {
    let logged = Logged::start(&[("POLYLOG_CONNECTIONS_MAX", "20")]);
    let node = &logged.node;
    let _devices: Vec<_> = (0..19).map(|number| MqttClient::connect(node, &format!("id=d{number}"))).collect();
    for (level, code) in [(5, " 97"), (4, " 03")] {
        let connack = MqttClient::over(mqtt_client::socket(node), level).ask("connect id=late");
        assert!(connack.starts_with("connack") && connack.contains(code), "{connack}");
    }
    logged.expect_line("connections.max");
    let mut last = Client::connect(node.kafka);
    last.make_topic("t");
    let close = format!("{:?}", AmqpClient::open(node.amqp(), "guest", "guest").1);
    assert!(close.contains("530") && close.contains("node connection limit"), "{close}");
    assert_eq!(RocketMqClient::connect(node).call(&request(GET_BROKER_CLUSTER_INFO, "")).code, SYSTEM_BUSY);
    let refused = WebClient::connect(node).ask("POST /topics/t x");
    assert_eq!((refused.status, refused.header("retry-after")), (429, Some("1")));
}

#[test]
fn the_default_limit_of_connections_follows_from_the_memory() {
    for (memory, limit) in [("6MiB", 1_024), ("3MiB", 512)] {
        let dir = TestDir::new();
        let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_SESSION_BYTES_MAX", memory)]);
        assert_eq!(node.stat("polylog_connections_limit"), limit);
    }
}

#[test]
fn a_client_that_still_writes_reads_its_last_answer_and_no_reset() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let publishes: Vec<u8> =
        (1..=1025).flat_map(|id| lines::encode(&format!("publish t x qos=2 id={id}"), 5)).collect();
    let mut device = MqttClient::connect(&node, "id=a");
    device.stream.write_all(&publishes).unwrap();
    let answers = std::iter::repeat_with(|| device.hear());
    let last = answers.take(1025).last().unwrap();
    assert!(last.starts_with("disconnect 93"), "{last}");
    let mut cases = vec![("mqtt", device.stream, &b""[..])];
    let faults: [(_, &[u8]); 5] = [
        ("kafka", &[0xff; 8]),
        ("amqp", b"AMQP\0\0\0\0"),
        ("rocketmq", &[0xff; 8]),
        ("http", b"NO\0HTTP\r\n\r\n"),
        ("web", b"NO\0"),
    ];
    cases.extend(faults.map(|(protocol, fault)| (protocol, dial(&node, protocol), fault)));
    for (protocol, mut socket, fault) in cases {
        socket.write_all(fault).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
        // A closed socket answers the first write with a reset, which fails the second write.
        for _ in 0..3 {
            socket.write_all(&[0; 30_000]).unwrap_or_else(|error| panic!("{protocol}: {error}"));
        }
    }
}

#[test]
fn publishes_under_the_alias_of_a_long_topic_take_turns_with_other_clients() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut steady = MqttClient::connect(&node, "id=steady");
    let mut costly = MqttClient::connect(&node, "id=costly");
    assert!(costly.ask("publish a^60000 - alias=1 qos=1 id=1").starts_with("puback 1"));
    let flood = [lines::encode("publish - - alias=1", 5).repeat(8_000), lines::encode("pingreq", 5)];
    costly.stream.write_all(&flood.concat()).unwrap();
    for _ in 0..10 {
        assert_eq!(steady.ask("pingreq"), "pingresp");
    }
    costly.stream.set_nonblocking(true).unwrap();
    assert_eq!(costly.stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "the flood ran in one go");
}

#[test]
fn a_slow_connection_with_an_open_command_is_evicted_while_others_wait() {
    let logged = Logged::start(&[("POLYLOG_MEMORY_REQUEST_BYTES_MAX", "1MiB")]);
    let node = &logged.node;
    // Every MQTT connection keeps a watch open.
    let mut slow = MqttClient::connect(node, "id=slow");
    slow.stream.write_all(&lines::encode("publish t x^2000000", 5)[..1_900_000]).unwrap();
    until(|| node.stat("polylog_received_bytes_total{protocol=\"mqtt\"}") >= 1_900_000);
    assert!(MqttClient::connect(node, "id=fast").ask("publish t x^2000000 qos=1 id=1").starts_with("puback 1"));
    assert_eq!(slow.hear(), "closed");
    logged.expect_line("memory.request_bytes_max");
}

#[test]
fn senders_far_beyond_the_budget_take_turns_and_none_is_evicted() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_REQUEST_BYTES_MAX", "1MiB")]);
    let publishes: Vec<u8> =
        (1..=3).flat_map(|id| lines::encode(&format!("publish t x^700000 qos=1 id={id}"), 5)).collect();
    std::thread::scope(|scope| {
        for number in 0..8 {
            let mut device = MqttClient::connect(&node, &format!("id=d{number}"));
            let publishes = &publishes;
            scope.spawn(move || {
                device.stream.write_all(publishes).unwrap();
                (1..=3).for_each(|id| assert!(device.hear().starts_with(&format!("puback {id}"))));
            });
        }
    });
}
