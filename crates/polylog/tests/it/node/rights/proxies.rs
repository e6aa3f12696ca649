// SPDX-License-Identifier: Apache-2.0
//! The PROXY protocol in front of every listener: logins, rules, limits, lists and logs see the client's own address.

use super::{SECRET, add_user, administer, grant, http, unknown_users};
use crate::head_mqtt::framed;
use crate::node::tls::{self, file};
use crate::support::mqtt_client::{MqttClient, address, socket};
use crate::support::process::{Node, TestDir};
use crate::support::web_client::WebClient;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

const TCP: u8 = 0x21;
const HEALTH_CHECK: u8 = 0x20;
const PROTOCOLS: [&str; 5] = ["kafka", "amqp", "rocketmq", "mqtt", "web"];
/// The MQTT listeners behind the first one.
const WITH_TLS: usize = 1;
const WITH_CERTIFICATES: usize = 2;
const FOR_ANOTHER_PROXY: usize = 3;

fn text(client: &str) -> Vec<u8> {
    let (family, own) = if client.contains(':') { ("TCP6", "::1") } else { ("TCP4", "127.0.0.1") };
    format!("PROXY {family} {client} {own} 12345 1883\r\n").into()
}

fn binary(command: u8, client: [u8; 4], tlvs: &[u8]) -> Vec<u8> {
    let start = [command, 0x11, 0, 12 + tlvs.len() as u8];
    [b"\r\n\r\n\0\r\nQUIT\n", &start[..], &client, &[127, 0, 0, 1, 0x30, 0x39, 0x07, 0x5b], tlvs].concat()
}

/// Sends the present header ahead of each connection that it relays.
#[derive(Clone)]
struct Proxy(Arc<Mutex<Vec<u8>>>);

impl Proxy {
    fn send(&self, header: Vec<u8>) {
        *self.0.lock().unwrap() = header;
    }

    fn relay_to(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let header = self.0.clone();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut broker = TcpStream::connect(target).unwrap();
                broker.set_nodelay(true).and_then(|()| client.set_nodelay(true)).unwrap();
                broker.write_all(&header.lock().unwrap()).unwrap();
                for (mut from, mut to) in [(client.try_clone().unwrap(), broker.try_clone().unwrap()), (broker, client)]
                {
                    // A reset and an orderly end both close the other side.
                    std::thread::spawn(move || drop((io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write))));
                }
            }
        });
        address
    }
}

/// Returns a node whose addresses are those of the proxy. At first, the proxy names a local client.
fn start(dir: &TestDir, more: &[(&str, &str)]) -> (Node, Proxy) {
    let listener = |protocol: &str, name: &str, proxy: &str| {
        format!("[[{protocol}.listener]]\nname = {name:?}\nbind = \"127.0.0.1:0\"\nproxy_protocol_from = {proxy:?}\n")
    };
    let listeners = [
        PROTOCOLS.map(|protocol| listener(protocol, "first", "10.0.0.0/8, 127.0.0.1")).concat(),
        listener("mqtt", "tls", "127.0.0.1"),
        format!("tls_certificate = {:?}\ntls_key = {:?}\n", file("server.pem"), file("server.key")),
        listener("mqtt", "certificates", "127.0.0.1") + "trust_proxy_certificates = true\n",
        listener("mqtt", "another", "10.0.0.0/8"),
    ];
    let settings = dir.path().join("polylog.toml");
    std::fs::write(&settings, listeners.concat()).unwrap();
    let variables = [
        ("POLYLOG_CONFIG", settings.to_str().unwrap()),
        ("POLYLOG_HTTP_PROXY_PROTOCOL_FROM", "127.0.0.1"),
        ("POLYLOG_AUTH_FAILURE_DELAY_MS", "0"),
    ];
    let mut node = Node::start_with(&dir.data(), &[&variables, more].concat());
    let proxy = Proxy(Arc::new(Mutex::new(text("127.0.0.1"))));
    (node.kafka, node.http) = (proxy.relay_to(node.kafka), proxy.relay_to(node.http));
    for protocol in PROTOCOLS {
        for listener in node.ready[protocol].as_array_mut().unwrap() {
            let relay = proxy.relay_to(listener["address"].as_str().unwrap().parse().unwrap());
            listener["address"] = relay.to_string().into();
        }
    }
    (node, proxy)
}

#[test]
fn every_protocol_trusts_and_logs_the_address_of_the_client_and_never_that_of_a_local_proxy() {
    let dir = TestDir::new();
    let like_no_login = [("POLYLOG_KAFKA_ADMIT_UNKNOWN_USERS", "true"), ("POLYLOG_AMQP_ADMIT_UNKNOWN_USERS", "true")];
    let (node, proxy) = start(&dir, &like_no_login);
    let admitting = || {
        let secure = || tls::connect(address(&node, WITH_TLS), false);
        let further = [
            ("tls", MqttClient::over(secure(), 4).ask("connect") == "connack 00"),
            ("ws", MqttClient::over(framed(socket(&node), "http://localhost", 99), 4).ask("connect") == "connack 00"),
            ("wss", MqttClient::over(framed(secure(), "http://localhost", 99), 4).ask("connect") == "connack 00"),
            ("web", WebClient::connect(&node).ask("POST /topics/missing").status == 404),
            ("http", http::send(&node, "guest:guest", "GET /v1/topics").0 == 200),
        ];
        let further = further.into_iter().filter(|(_, is_admitted)| *is_admitted).map(|(name, _)| name);
        unknown_users::admitting(&node, "nobody").into_iter().chain(further).collect::<Vec<_>>().join(" ")
    };
    for header in [text("127.0.0.1"), binary(TCP, [127, 0, 0, 1], &[])] {
        proxy.send(header);
        assert_eq!(admitting(), "kafka amqp remoting grpc mqtt tls ws wss web http");
    }
    for (header, address) in [
        (text("2001:db8::7"), "2001:db8::7"),
        (binary(TCP, [192, 0, 2, 7], &[]), "192.0.2.7"),
        (binary(HEALTH_CHECK, [127, 0, 0, 1], &[]), "0.0.0.0"),
        (b"PROXY UNKNOWN\r\n".to_vec(), "0.0.0.0"),
    ] {
        proxy.send(header);
        assert_eq!(admitting(), "", "{address}");
        assert_eq!(http::send(&node, "", "GET /readyz").0, 200);
        for protocol in PROTOCOLS.into_iter().chain(["http"]) {
            node.logged(&[("protocol", protocol), ("address", address), ("object", "login")]);
        }
    }
}

#[test]
fn rules_limits_and_lists_use_the_address_of_the_client() {
    let dir = TestDir::new();
    let (node, proxy) = start(&dir, &[("POLYLOG_CONNECTIONS_PER_ADDRESS_MAX", "1")]);
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic source=192.0.2.0/24");
    let connect = |client: &str| {
        proxy.send(text(client));
        let mut device = MqttClient::over(socket(&node), 5);
        (device.ask(&format!("connect name=ann password={}", SECRET.replace(' ', "%20"))), device)
    };
    let [(_, mut inside), (_, mut outside)] = ["192.0.2.7", "198.51.100.7"].map(connect);
    assert_eq!(
        [&mut inside, &mut outside].map(|one| one.ask("publish t x qos=1 id=1")),
        ["puback 1 10", "puback 1 87 explained"]
    );
    assert_eq!(connect("192.0.2.7").0, "connack 97 explained");
    proxy.send(text("127.0.0.1"));
    assert!(administer(&node, "GET /v1/connections").to_string().contains("198.51.100.7:12345"));
}

#[test]
fn only_a_listed_proxy_sends_a_header_and_only_a_trusted_one_names_a_certificate() {
    let dir = TestDir::new();
    let (node, proxy) = start(&dir, &[]);
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    let connect = |listener| MqttClient::over(TcpStream::connect(address(&node, listener)).unwrap(), 4).ask("connect");
    assert_eq!(connect(FOR_ANOTHER_PROXY), "closed");
    node.logged(&[("message", "proxy_protocol_from lacks")]);

    proxy.send(Vec::new());
    assert_eq!([connect(0), connect(FOR_ANOTHER_PROXY)], ["closed", "connack 00"]);
    node.logged(&[("setting", "proxy_protocol_from"), ("message", "without a PROXY header")]);

    proxy.send(binary(TCP, [192, 0, 2, 7], b"\x20\0\x0b\x07\0\0\0\0\x22\0\x03ann"));
    assert_eq!([connect(0), connect(WITH_CERTIFICATES)], ["connack 05", "connack 00"]);
}
