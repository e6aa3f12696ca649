// SPDX-License-Identifier: Apache-2.0
//! The example protocol, and through it the parts of the contract that Kafka and AMQP do not use.
#![cfg(debug_assertions)]

use crate::admin_http::management::{GUEST, ask};
use crate::support::kafka_client::Client as KafkaClient;
use crate::support::process::{LONG, Node, TestDir};
use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use sha2::{Digest, Sha512};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

/// Starts a node with the user `ann`, who may use only the names that begin with `ann`.
fn start(dir: &TestDir) -> Node {
    let node = Node::start_with(&dir.data(), &[("POLYLOG_LINE_BIND", "127.0.0.1:0")]);
    manage(&node, r#"PUT users/ann {"password":"secret","tags":""}"#);
    manage(&node, r#"PUT permissions/%2F/ann {"configure":"^ann","write":"^ann","read":"^ann"}"#);
    node
}

fn manage(node: &Node, request: &str) {
    let (status, answer) = ask(node, request, GUEST);
    assert!(status < 300, "{request}: {status} {answer}");
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(node: &Node) -> Client {
        let stream = TcpStream::connect(node.ready["line"][0]["address"].as_str().unwrap()).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        Client(BufReader::new(stream))
    }

    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// Returns an empty line once the node has closed the connection.
    fn next(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.next()
    }

    /// Runs both steps of SCRAM-SHA-512 and returns the last answer.
    fn scram(&mut self, user: &str, password: &str) -> String {
        let first = format!("n={user},r=nonce");
        let answer = self.call(&format!("AUTH SCRAM-SHA-512 n,,{first}"));
        let challenge = answer.split_once(" MORE ").unwrap().1;
        let fields: Vec<&str> = challenge.split(',').map(|field| &field[2..]).collect();
        let salt = base64::read(fields[1]).unwrap();
        let rounds = fields[2].parse().unwrap();
        let salted = pbkdf2::pbkdf2_hmac_array::<Sha512, 64>(password.as_bytes(), &salt, rounds);
        let mac = |key: &[u8], text: &str| {
            Hmac::<Sha512>::new_from_slice(key).unwrap().chain_update(text).finalize().into_bytes()
        };
        let last = format!("c=biws,r={}", fields[0]);
        let key = mac(&salted, "Client Key");
        let signed = format!("{first},{challenge},{last}");
        let proof: Vec<u8> = key.iter().zip(mac(&Sha512::digest(key), &signed)).map(|(key, mask)| key ^ mask).collect();
        let answer = self.call(&format!("MORE {last},p={}", base64::write(&proof)));
        let Some((_, signature)) = answer.split_once(" HELLO v=") else { return answer };
        assert_eq!(signature, base64::write(&mac(&mac(&salted, "Server Key"), &signed)));
        self.next()
    }
}

#[test]
fn a_login_takes_several_steps_and_can_be_repeated_by_the_same_user_only() {
    let dir = TestDir::new();
    let node = start(&dir);
    manage(&node, r#"PUT user-limits/ann/max-connections {"value":1}"#);
    let mut client = Client::connect(&node);
    assert_eq!(client.scram("nobody", "secret"), "2 ERR Credentials");
    assert_eq!(client.scram("ann", "wrong"), "4 ERR Credentials");
    assert_eq!(client.call("NEW ann"), "5 ERR Credentials");
    assert_eq!(client.scram("ann", "secret"), "7 OK");
    assert_eq!(client.scram("ann", "secret"), "9 OK", "a repeated login needs no second slot");
    assert_eq!(client.call("AUTH PLAIN \0guest\0guest"), "10 ERR Credentials");
    assert_eq!(client.call("NEW ann"), "11 OK");
    assert_eq!(client.call("NEW other"), "12 ERR Denied");
    assert_eq!(Client::connect(&node).scram("ann", "secret"), "2 ERR UserFull { limit: 1 }");
    manage(&node, "DELETE users/ann");
    assert_eq!(client.next(), "", "deleting the user closes an idle connection");
}

#[test]
fn each_signed_request_has_its_own_principal() {
    let dir = TestDir::new();
    let node = start(&dir);
    let mut client = Client::connect(&node);
    client.send("AS ann secret NEW t\nAS guest guest NEW t\nNEW u\nAS guest wrong NEW u\nAS ann secret NEW ann");
    let mut answers = [(); 5].map(|()| client.next());
    answers.sort();
    assert_eq!(answers, ["1 ERR Denied", "2 OK", "3 ERR Credentials", "4 ERR Credentials", "5 OK"]);
    assert_eq!(node.stat(r#"polylog_requests_total{protocol="line",api="NEW",error_code="1"}"#), 3);

    let mut kafka = KafkaClient::connect(node.kafka);
    kafka.produce("ann", &[b"first"]);
    assert_eq!(client.call("AS ann secret SUB ann 0"), "6 MSG 0 first");
    manage(&node, r#"PUT permissions/%2F/ann {"configure":"^ann","write":"^ann","read":""}"#);
    kafka.produce("ann", &[b"second"]);
    assert_eq!(client.next(), "6 ERR Denied", "a running subscription loses its right");
    assert_eq!(client.call("nonsense"), "");
}
