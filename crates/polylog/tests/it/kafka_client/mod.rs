// SPDX-License-Identifier: Apache-2.0
//! The crate `kafka-client` against the real broker: TLS, every login, and cancellation.

use crate::node::tls::file;
use crate::support::process::{LONG, Node, TestDir, polylog};
use crate::support::tls_node::{TlsNode, foreign_authority};
use head_kafka::wire::ErrorCode;
use kafka_client::fetcher::{Fetcher, Visit};
use kafka_client::member::Member;
use kafka_client::producer::{Acks, Producer, ProducerOptions};
use kafka_client::tls::{Identity, read_certificates};
use kafka_client::{Client, ClientError, Config, Sasl, Tls};
use model::batch::NewRecord;
use model::compression::Compression;
use rustls::CertificateError;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// SCRAM must escape both signs.
const USER: &str = "a=n,n";

fn trusting(authority: &Path, identity: Option<Identity>) -> Option<Tls> {
    Some(Tls::new(read_certificates(authority).unwrap(), identity).unwrap())
}

fn connect(server: impl ToString, tls: Option<Tls>, sasl: Option<Sasl>) -> Result<Client, ClientError> {
    Client::connect(&server.to_string(), Config { tls, sasl, timeout: LONG, ..Config::new("test") })
}

/// Runs a command that prints a new secret.
fn secret(node: &Node, arguments: &[&str]) -> String {
    let output = polylog().args(arguments).env("POLYLOG_API", node.http.to_string()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn logins(password: &str, token: &str) -> [Sasl; 4] {
    let user = || USER.to_owned();
    let password = || password.to_owned();
    [
        Sasl::Plain { user: user(), password: password() },
        Sasl::ScramSha256 { user: user(), password: password() },
        Sasl::ScramSha512 { user: user(), password: password() },
        Sasl::OauthBearer { token: token.to_owned() },
    ]
}

/// Writes and reads a record that spans many TLS records.
fn round_trip(client: &mut Client, name: &str) {
    let value: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
    let topic = client.create_topic(name, Some(1)).unwrap();
    let options = ProducerOptions { acks: Acks::All, compression: Compression::None };
    let mut producer = Producer::new(client, topic.clone(), options).unwrap();
    let timestamp_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let record = NewRecord { timestamp_ms, value: Some(value.clone().into()), ..NewRecord::default() };
    producer.add(client, 1, None, record).unwrap();
    producer.finish(client).unwrap();
    let mut fetcher = Fetcher::new(topic, [(0, 0)]);
    let mut read = Vec::new();
    for fetched in fetcher.poll(client, Duration::ZERO, &mut |reset| panic!("{reset}")).unwrap() {
        let visited = fetcher.walk::<ClientError>(&fetched, |_, record| {
            read.push(record.value.unwrap().to_vec());
            Ok(Visit::Taken)
        });
        visited.unwrap();
    }
    assert!(read == [value], "{name}");
}

#[test]
fn every_mechanism_admits_the_right_secret_and_no_other() {
    let broker = TlsNode::start();
    let password = secret(&broker.node, &["user", "create", USER, "--admin"]);
    let token = secret(&broker.node, &["user", "token", USER]);
    let log_in = |sasl| connect(broker.kafka, trusting(&file("ca.pem"), None), sasl);
    for sasl in logins(&password, &token) {
        let name = sasl.mechanism();
        round_trip(&mut log_in(Some(sasl)).unwrap(), name);
    }
    for sasl in logins("wrong", "wrong") {
        let error = log_in(Some(sasl)).err().unwrap();
        let failed = ErrorCode::SaslAuthenticationFailed.number();
        assert!(matches!(error, ClientError::Refused { error_code, .. } if error_code == failed), "{error}");
    }
    assert!(log_in(None).and_then(|mut client| client.topics()).is_err());
}

#[test]
fn a_foreign_authority_or_a_wrong_host_name_ends_the_handshake() {
    let broker = TlsNode::start();
    let refusal = |server: String, authority: &Path| match connect(server, trusting(authority, None), None).err() {
        Some(ClientError::Tls { why: rustls::Error::InvalidCertificate(why), .. }) => why,
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(broker.kafka.to_string(), &foreign_authority(&broker.dir)), CertificateError::UnknownIssuer);
    let unnamed = refusal(format!("127.0.0.2:{}", broker.kafka.port()), &file("ca.pem"));
    assert!(matches!(unnamed, CertificateError::NotValidForNameContext { .. }), "{unnamed:?}");
    assert!(matches!(connect(broker.kafka, None, None), Err(ClientError::NeedsTls { .. })));
    assert!(connect(broker.node.kafka, trusting(&file("ca.pem"), None), None).is_err(), "TLS never falls back");
}

#[test]
fn a_client_certificate_is_a_login() {
    let broker = TlsNode::start();
    let log_in = |identity| connect(broker.kafka_with_certificates, trusting(&file("ca.pem"), identity), None);
    round_trip(&mut log_in(Some(Identity::read(&file("client.pem"), &file("client.key")).unwrap())).unwrap(), "t");
    assert!(log_in(None).is_err());
    let mismatched = Identity::read(&file("client.pem"), &file("server.key")).unwrap();
    assert!(Tls::new(read_certificates(&file("ca.pem")).unwrap(), Some(mismatched)).is_err());
}

#[test]
fn a_cancelled_join_leaves_a_usable_client() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = connect(node.kafka, None, None).unwrap();
    assert_eq!(client.topic("t"), Err(ClientError::NoTopic { name: "t".to_owned() }));
    client.create_topic("t", Some(2)).unwrap();
    assert_eq!(Member::new("g", "t").join(&mut client, &AtomicBool::new(true)), Err(ClientError::Cancelled));
    assert_eq!(Member::new("h", "t").join(&mut client, &AtomicBool::new(false)), Ok(vec![0, 1]));
}
