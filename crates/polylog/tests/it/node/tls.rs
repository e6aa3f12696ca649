// SPDX-License-Identifier: Apache-2.0
//! TLS and client certificates on the listeners of every protocol. The keys in `testdata/tls/` are for tests only.

use crate::support::kafka_client::frame;
use crate::support::process::{LONG, Node, TestDir, polylog, serve, until};
use bytes::BytesMut;
use head_amqp::wire::methods::ConnectionStartOk;
use head_amqp::wire::{Method, frame as amqp};
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/testdata/tls").join(name)
}

type Identity = (CertificateDer<'static>, PrivateKeyDer<'static>);

pub fn connect(address: SocketAddr, with_certificate: bool) -> StreamOwned<ClientConnection, TcpStream> {
    let certificate = CertificateDer::from_pem_file(file("client.pem")).unwrap();
    connect_as(
        address,
        with_certificate.then(|| (certificate, PrivateKeyDer::from_pem_file(file("client.key")).unwrap())),
    )
}

fn connect_as(address: SocketAddr, identity: Option<Identity>) -> StreamOwned<ClientConnection, TcpStream> {
    connect_in(rustls::DEFAULT_VERSIONS, address, identity)
}

/// The key need not fit the certificate.
pub fn connect_in(
    versions: &[&'static SupportedProtocolVersion],
    address: SocketAddr,
    identity: Option<Identity>,
) -> StreamOwned<ClientConnection, TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(file("ca.pem")).unwrap()).unwrap();
    #[expect(deprecated, reason = "as in the broker")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions).unwrap();
    let config = config.with_root_certificates(roots);
    let config = if let Some((certificate, key)) = identity {
        let identity = CertifiedKey::new(vec![certificate], provider.key_provider.load_private_key(key).unwrap());
        config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
    } else {
        config.with_no_client_auth()
    };
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    StreamOwned::new(ClientConnection::new(Arc::new(config), name).unwrap(), stream)
}

pub fn hear(client: &mut impl Read) -> Method {
    let mut input = BytesMut::new();
    loop {
        if let Some(frame) = amqp::next(&mut input, 0).unwrap() {
            return Method::read(frame.payload).unwrap();
        }
        let mut bytes = [0; 4096];
        let count = client.read(&mut bytes).unwrap();
        assert!(count > 0, "the broker has closed");
        input.extend_from_slice(&bytes[..count]);
    }
}

#[test]
fn both_protocols_work_over_tls_and_enforce_client_certificates() {
    let dir = TestDir::new();
    let settings = dir.path().join("polylog.toml");
    let keys = format!("tls_certificate = {:?}\ntls_key = {:?}\n", file("server.pem"), file("server.key"));
    let ca = file("ca.pem");
    let text = format!(
        "[[amqp.listener]]\nname = \"a\"\nbind = \"127.0.0.1:0\"\n{keys}\
         [[amqp.listener]]\nname = \"known\"\nbind = \"127.0.0.1:0\"\n{keys}tls_client_ca = {ca:?}\n\
         [[kafka.listener]]\nname = \"k\"\nbind = \"0.0.0.0:0\"\n{keys}tls_client_ca = {ca:?}\n"
    );
    fs::write(&settings, text).unwrap();
    let mut command = polylog();
    command.args([
        "serve",
        "--storage",
        "memory",
        "--http",
        "127.0.0.1:0",
        "--log-format",
        "json",
        "--ready-json",
        "1",
    ]);
    command.arg("--config").arg(&settings);
    let node = Node::from(command);

    let mut client = connect(node.amqp(), false);
    client.write_all(b"AMQP\x00\x00\x09\x01").unwrap();
    let mut start = [0; 11];
    client.read_exact(&mut start).unwrap();
    assert_eq!((start[0], &start[7..]), (1, &[0, 10, 0, 10][..]), "connection.start");

    // A client with a certificate needs no password.
    let known = node.ready["amqp"][1]["address"].as_str().unwrap().parse().unwrap();
    let mut client = connect(known, true);
    client.write_all(b"AMQP\x00\x00\x09\x01").unwrap();
    let start = hear(&mut client);
    let Method::ConnectionStart(start) = start else { panic!("{start:?}") };
    assert!(start.mechanisms.ends_with(b" EXTERNAL"), "{:?}", start.mechanisms);
    let mut out = BytesMut::new();
    let start_ok = ConnectionStartOk { mechanism: "EXTERNAL".into(), ..ConnectionStartOk::default() };
    amqp::put_method(&mut out, 0, &start_ok.into());
    client.write_all(&out).unwrap();
    let answer = hear(&mut client);
    assert!(matches!(answer, Method::ConnectionTune(_)), "{answer:?}");

    let ask = frame(0, 1, &ApiVersionsRequest::default());
    let kafka = SocketAddr::from(([127, 0, 0, 1], node.kafka.port()));
    let mut known = connect(kafka, true);
    known.write_all(&ask).unwrap();
    let mut answer = [0; 8];
    known.read_exact(&mut answer).unwrap();
    assert_eq!(answer[4..], [0, 0, 0, 1], "the number of the request");

    let mut unauthenticated = connect(kafka, false);
    let refused = unauthenticated.write_all(&ask).and_then(|()| unauthenticated.read_exact(&mut answer));
    assert!(refused.is_err(), "{answer:?}");
    let mut open = TcpStream::connect(kafka).unwrap();
    open.set_read_timeout(Some(LONG)).unwrap();
    open.write_all(&ask).unwrap();
    let mut alert = Vec::new();
    let _ = open.read_to_end(&mut alert);
    assert_eq!(alert.first(), Some(&21), "plaintext must be rejected");
}

#[test]
fn bytes_after_close_notify_close_the_connection() {
    let dir = TestDir::new();
    let settings = dir.path().join("polylog.toml");
    let keys = format!("tls_certificate = {:?}\ntls_key = {:?}\n", file("server.pem"), file("server.key"));
    fs::write(&settings, format!("[[kafka.listener]]\nname = \"k\"\nbind = \"127.0.0.1:0\"\n{keys}")).unwrap();
    let mut command = serve(&dir.data());
    command.arg("--config").arg(&settings);
    let node = Node::from(command);

    let StreamOwned { mut conn, mut sock } = connect(node.kafka, false);
    conn.complete_io(&mut sock).unwrap();
    conn.send_close_notify();
    let mut bytes = Vec::new();
    conn.write_tls(&mut bytes).unwrap();
    // rustls reads 4 KiB at a time, so some of this padding is left after the alert.
    bytes.resize(8 * 1024, 0);
    sock.write_all(&bytes).unwrap();
    if let Err(error) = sock.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the broker must close the connection");
    }
}

#[test]
fn an_expired_or_foreign_certificate_or_one_without_a_user_gets_no_answer() {
    let [trusted, foreign] = [(); 2].map(|()| {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap()
    });
    let dir = TestDir::new();
    let settings = dir.path().join("polylog.toml");
    let ca = dir.path().join("ca.pem");
    fs::write(&ca, trusted.pem()).unwrap();
    let keys = format!("tls_certificate = {:?}\ntls_key = {:?}\n", file("server.pem"), file("server.key"));
    let text = format!("[[kafka.listener]]\nname = \"k\"\nbind = \"127.0.0.1:0\"\n{keys}tls_client_ca = {ca:?}");
    fs::write(&settings, text).unwrap();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_CONFIG", settings.to_str().unwrap())]);
    let is_served = |issuer: &CertifiedIssuer<'_, KeyPair>, user: &str, last_year| {
        let mut own = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        own.distinguished_name.push(DnType::CommonName, user);
        own.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let identity = (own.signed_by(&key, issuer).unwrap().der().clone(), key.serialize_der().try_into().unwrap());
        let mut client = connect_as(node.kafka, Some(identity));
        client
            .write_all(&frame(9, 1, &MetadataRequest::default()))
            .and_then(|()| client.read_exact(&mut [0; 8]))
            .is_ok()
    };
    assert!(is_served(&trusted, "guest", 3000));
    assert!(!is_served(&trusted, "guest", 2000) && !is_served(&foreign, "guest", 3000));
    assert!(!is_served(&trusted, "nobody", 3000), "an unknown name must not fall back to guest");
}

#[test]
fn every_listener_takes_a_renewed_certificate_and_keeps_the_old_one_after_a_bad_file() {
    let dir = TestDir::new();
    let (settings, certificate, key) =
        ["polylog.toml", "server.pem", "server.key"].map(|name| dir.path().join(name)).into();
    fs::copy(file("server.pem"), &certificate).unwrap();
    fs::copy(file("server.key"), &key).unwrap();
    let protocols = ["kafka", "amqp", "rocketmq", "mqtt", "web"];
    let keys = format!("tls_certificate = {certificate:?}\ntls_key = {key:?}\n");
    let listener = |protocol| format!("[[{protocol}.listener]]\nname = \"tls\"\nbind = \"127.0.0.1:0\"\n{keys}");
    fs::write(&settings, protocols.map(listener).concat()).unwrap();
    let mut command = polylog();
    command.args([
        "serve",
        "--storage",
        "memory",
        "--http",
        "127.0.0.1:0",
        "--log-format",
        "json",
        "--ready-json",
        "1",
    ]);
    command.arg("--config").arg(&settings);
    let node = Node::from(command);
    // The client trusts only the first certificate.
    let has_first_certificate = |protocol: &str| {
        let StreamOwned { mut conn, mut sock } =
            connect(node.ready[protocol][0]["address"].as_str().unwrap().parse().unwrap(), false);
        match conn.complete_io(&mut sock) {
            Err(error) => assert!(error.to_string().contains("UnknownIssuer"), "{error}"),
            Ok(_) => return true,
        }
        false
    };
    let mut old_client = connect(node.kafka, false);
    old_client.conn.complete_io(&mut old_client.sock).unwrap();

    node.signal("-HUP");
    for protocol in protocols {
        node.logged(&[("protocol", protocol), ("message", "reloaded the certificate")]);
    }
    let renewed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(&certificate, renewed.cert.pem()).unwrap();
    for protocol in protocols {
        node.logged(&[("protocol", protocol), ("message", "keeps its old certificate"), ("error", "server.pem")]);
        assert!(has_first_certificate(protocol), "{protocol} took a certificate that does not fit its key");
    }
    fs::write(&key, renewed.signing_key.serialize_pem()).unwrap();
    until(|| protocols.iter().all(|protocol| !has_first_certificate(protocol)));
    old_client.write_all(&frame(0, 1, &ApiVersionsRequest::default())).unwrap();
    old_client.read_exact(&mut [0; 8]).unwrap();
}
