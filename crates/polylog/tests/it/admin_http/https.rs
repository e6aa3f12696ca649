// SPDX-License-Identifier: Apache-2.0
//! The HTTPS address: the command line as its client, silent peers, client certificates, and a renewed certificate.

use crate::node::tls::file;
use crate::support::process::{LONG, Node, TestDir, refused, run, serve};
use crate::support::tls_node::foreign_authority;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

fn start(dir: &TestDir, more: &[(&str, &str)]) -> (Node, String) {
    let mut command = serve(&dir.data());
    for (variable, name) in [("POLYLOG_HTTP_TLS_CERTIFICATE", "server.pem"), ("POLYLOG_HTTP_TLS_KEY", "server.key")] {
        std::fs::copy(file(name), dir.path().join(name)).unwrap();
        command.env(variable, dir.path().join(name));
    }
    command.env("POLYLOG_HTTP_TLS_BIND", "127.0.0.1:0").envs(more.iter().copied());
    let node = Node::from(command);
    let address = node.ready["https"].as_str().unwrap().to_owned();
    (node, address)
}

fn list_users(address: &str, authority: &Path, more: &[&str]) -> (i32, String) {
    let api = format!("https://{address}");
    let authority = authority.to_str().unwrap();
    refused(&run(&[&["user", "list", "--api", &api, "--ca-file", authority], more].concat()))
}

#[test]
fn https_serves_the_api_beside_silent_and_plain_peers_and_takes_a_new_certificate() {
    let dir = TestDir::new();
    let (node, address) = start(&dir, &[]);
    let mut silent = TcpStream::connect(&address).unwrap();
    assert_eq!(list_users(&address, &file("ca.pem"), &[]), (0, String::new()));
    assert!(list_users(&address, &file("ca.pem"), &["--login", "guest:wrong"]).1.contains("Login failed"));
    assert!(list_users(&address, &foreign_authority(&dir), &[]).1.contains("the right authority"));

    let mut plain = TcpStream::connect(&address).unwrap();
    let mut answer = Vec::new();
    plain.set_read_timeout(Some(LONG)).unwrap();
    plain.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let end = plain.read_to_end(&mut answer).map_err(|error| error.kind());
    assert!(matches!(end, Ok(0..=7) | Err(std::io::ErrorKind::ConnectionReset)), "more than a TLS alert: {end:?}");

    let renewed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.path().join("server.key"), renewed.signing_key.serialize_pem()).unwrap();
    std::fs::write(dir.path().join("server.pem"), renewed.cert.pem()).unwrap();
    node.logged(&[("message", "reloaded the certificate"), ("protocol", "http")]);
    assert_eq!(list_users(&address, &dir.path().join("server.pem"), &[]).0, 0);

    // The deadline of the first request covers the handshake.
    silent.set_read_timeout(Some(LONG)).unwrap();
    assert_eq!(silent.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_client_ca_demands_a_certificate_and_half_a_setting_stops_the_start() {
    let dir = TestDir::new();
    let (code, text) = refused(&serve(&dir.data()).env("POLYLOG_HTTP_TLS_BIND", "127.0.0.1:0").output().unwrap());
    assert!(code == 2 && text.contains("http.tls_certificate"), "{text}");

    let [authority, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(file);
    let (_node, address) = start(&dir, &[("POLYLOG_HTTP_TLS_CLIENT_CA", authority.to_str().unwrap())]);
    assert_ne!(list_users(&address, &authority, &[]).0, 0);
    let identity = ["--cert-file", certificate.to_str().unwrap(), "--key-file", key.to_str().unwrap()];
    assert_eq!(list_users(&address, &authority, &identity), (0, String::new()));
}
