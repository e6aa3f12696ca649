// SPDX-License-Identifier: Apache-2.0
//! A node with TLS listeners beside its plain ones. Its certificate names `localhost` and 127.0.0.1.

use super::process::{Node, TestDir, polylog};
use crate::node::tls::file;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::net::SocketAddr;
use std::path::PathBuf;

pub struct TlsNode {
    pub node: Node,
    pub dir: TestDir,
    /// Needs a login, and also answers on 127.0.0.2.
    pub kafka: SocketAddr,
    pub kafka_with_certificates: SocketAddr,
    pub amqp_with_certificates: SocketAddr,
}

impl TlsNode {
    pub fn start() -> TlsNode {
        let dir = TestDir::new();
        let tls = format!("tls_certificate = {:?}\ntls_key = {:?}\n", file("server.pem"), file("server.key"));
        let mutual = format!("{tls}tls_client_ca = {:?}\n", file("ca.pem"));
        let listener = |protocol: &str, name: &str, host: &str, rest: &str| {
            format!("[[{protocol}.listener]]\nname = \"{name}\"\nbind = \"{host}:0\"\n{rest}")
        };
        let listeners = [
            listener("kafka", "plain", "127.0.0.1", ""),
            listener("kafka", "tls", "0.0.0.0", &format!("{tls}require_login = true\n")),
            listener("kafka", "mutual", "127.0.0.1", &mutual),
            listener("amqp", "plain", "127.0.0.1", ""),
            listener("amqp", "mutual", "127.0.0.1", &mutual),
        ];
        let settings = dir.path().join("polylog.toml");
        std::fs::write(&settings, listeners.concat()).unwrap();
        let mut command = polylog();
        command.args(["--http", "127.0.0.1:0", "--mqtt", "off", "--log-format", "json", "--ready-json", "1"]);
        command.env("POLYLOG_ROCKETMQ_BIND", "off").env("POLYLOG_WEB_BIND", "off");
        command.env("POLYLOG_MEMORY_TAIL_BYTES_MAX", "8MiB");
        command.arg("--config").arg(&settings).arg("--data-dir").arg(dir.data());
        let node = Node::from(command);
        let address = |protocol: &str, at: usize| {
            let bound: SocketAddr = node.ready[protocol][at]["address"].as_str().unwrap().parse().unwrap();
            SocketAddr::from(([127, 0, 0, 1], bound.port()))
        };
        let kafka = address("kafka", 1);
        let kafka_with_certificates = address("kafka", 2);
        TlsNode { amqp_with_certificates: address("amqp", 1), kafka, kafka_with_certificates, node, dir }
    }
}

/// Writes the certificate of an authority that has signed nothing, and returns the file.
pub fn foreign_authority(dir: &TestDir) -> PathBuf {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let path = dir.path().join("foreign.pem");
    std::fs::write(&path, CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap().pem())
        .unwrap();
    path
}
