// SPDX-License-Identifier: Apache-2.0
//! The flags for TLS and logins, on Kafka, AMQP and HTTPS.

use super::{Cli, finish};
use crate::node::tls::file;
use crate::support::process::{LONG, Node, TestDir};
use crate::support::tls_node::{TlsNode, foreign_authority};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

fn path(name: &str) -> String {
    file(name).display().to_string()
}

#[test]
fn produce_and_consume_use_tls_with_every_login() {
    let TlsNode { node, dir, kafka, kafka_with_certificates, amqp_with_certificates } = TlsNode::start();
    let cli = Cli { node, dir };
    cli.run_with("user create ann --admin", "se:cret\n").ok();
    let token = cli.run("user token ann").ok();
    let ca = path("ca.pem");
    let identity = format!("--cert-file {} --key-file {}", path("client.pem"), path("client.key"));
    let secure = format!("--server localhost:{} --ca-file {ca}", kafka.port());
    let logins = [
        format!("{secure} --login ann:se:cret"),
        format!("{secure} --login ann:se:cret --mechanism scram-sha-256"),
        format!("{secure} --login ann:se:cret --mechanism SCRAM-SHA-512"),
        format!("{secure} --token {token}"),
        format!("--server {kafka_with_certificates} --ca-file {ca} {identity}"),
    ];
    for (at, login) in logins.iter().enumerate() {
        cli.run_with(&format!("produce t --create {login}"), &at.to_string()).ok();
        assert_eq!(cli.run(&format!("consume t --from -1 {login}")).ok(), format!("{at}\n"));
    }
    cli.run(&format!("topic list {}", logins[0])).ok();
    let mut system = cli.command(&format!("consume t --tls --server {kafka} --login ann:se:cret"));
    system.env("SSL_CERT_FILE", &ca).env_remove("SSL_CERT_DIR");
    finish(system, "").ok();

    cli.run(&format!("consume t {secure} --login ann:wrong")).fails(1, "SASL_AUTHENTICATION_FAILED");
    cli.run(&format!("consume t --server {kafka}")).fails(1, "needs TLS; pass --tls or --ca-file");
    let foreign = foreign_authority(&cli.dir);
    cli.run(&format!("consume t --server {kafka} --ca-file {}", foreign.display())).fails(1, "the right authority");
    cli.run("consume t --ca-file no-such-file").fails(2, "no-such-file");
    let bare = cli.run("consume t --login hunter2");
    assert!(bare.code == 2 && !bare.err.contains("hunter2"), "{bare:?}");

    cli.run("queue create q").ok();
    let to_queue = format!("produce --queue q --amqp {amqp_with_certificates} --ca-file {ca} {identity}");
    assert_eq!(cli.run_with(&to_queue, "a\n").err, "1 message written to queue q\n");
    cli.run(&format!("{to_queue} --login ann:se:cret --mechanism scram-sha-256")).fails(2, "AMQP has no SCRAM");
}

/// Starts a reverse proxy that offers `node` over HTTPS under `/polylog`. The thread ends with the process.
fn terminate_tls(bind: &str, node: SocketAddr) -> SocketAddr {
    let chain = vec![CertificateDer::from_pem_file(file("server.pem")).unwrap()];
    let config =
        ServerConfig::builder_with_provider(kafka_client::tls::provider()).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::from_pem_file(file("server.key")).unwrap();
    let config = Arc::new(config.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap());
    let listener = TcpListener::bind(bind).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            client.set_read_timeout(Some(LONG)).unwrap();
            // A client that distrusts the certificate ends its handshake with an error.
            let _ = forward(StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), client), node);
        }
    });
    address
}

fn forward(client: StreamOwned<ServerConnection, TcpStream>, node: SocketAddr) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if client.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    assert!(head.contains(" /polylog/") && !head.contains("Bearer"), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(0, |n| n.parse().unwrap());
    let mut upstream = TcpStream::connect(node)?;
    let head = head.replacen(" /polylog/", " /", 1).replacen("\r\n", "\r\nConnection: close\r\n", 1);
    upstream.write_all(head.as_bytes())?;
    io::copy(&mut client.by_ref().take(length), &mut upstream)?;
    io::copy(&mut upstream, client.get_mut())?;
    client.get_mut().flush()
}

#[test]
fn administration_works_over_https_behind_a_proxy_and_verifies_the_proxy() {
    let dir = TestDir::new();
    let cli = Cli { node: Node::start(&dir.data()), dir };
    let proxy = terminate_tls("127.0.0.1:0", cli.node.http);
    let api = format!("--api https://localhost:{}/polylog/ --data-dir {}", proxy.port(), cli.dir.data().display());
    let trusted = format!("{api} --ca-file {}", path("ca.pem"));
    cli.run(&format!("queue create a/b {trusted}")).ok();
    assert!(cli.run(&format!("queue list {trusted}")).ok().contains("a/b"));
    cli.run(super::status::IGNORE_DISK).ok();
    assert!(cli.run(&format!("status {trusted}")).ok().contains("/polylog is well"));
    cli.run(&format!("queue list {trusted} --login guest:wrong")).fails(1, "Login failed");
    let mismatched = format!("--cert-file {} --key-file {}", path("client.pem"), path("server.key"));
    cli.run(&format!("queue list {trusted} {mismatched}")).fails(2, "its key are unusable");

    let foreign = foreign_authority(&cli.dir);
    cli.run(&format!("queue list {api} --ca-file {}", foreign.display())).fails(1, "the right authority");
    let unnamed = terminate_tls("127.0.0.2:0", cli.node.http);
    cli.run(&format!("queue list --api https://{unnamed}/polylog --ca-file {}", path("ca.pem")))
        .fails(1, "Use a host name");
}
