// SPDX-License-Identifier: Apache-2.0
//! The settings that both brokers get while they serve many workloads: a TLS listener, and frequent retention checks.
//!
//! Owns: the certificate, and Polylog's form of these settings. Must not know: the workloads.

use rig::broker::BrokerPlan;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// A run lasts seconds, but by default Polylog checks every 5 s and Apache Kafka every 5 minutes.
pub const RETENTION_CHECK_MS: u64 = 200;

pub struct Shared {
    /// A PEM file with a key and its self-signed certificate.
    pub identity: PathBuf,
}

impl Shared {
    /// Makes the certificate in `folder`.
    pub fn new(folder: &Path) -> io::Result<Shared> {
        let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout -";
        let made = Command::new("openssl").args(request.split(' ')).output();
        let made = made.map_err(|error| io::Error::other(format!("openssl: {error}")))?;
        if !made.status.success() {
            return Err(io::Error::other(format!("openssl: {}", String::from_utf8_lossy(&made.stderr))));
        }
        let identity = folder.join("identity.pem");
        fs::write(&identity, made.stdout)?;
        Ok(Shared { identity })
    }

    /// Adds the settings to Polylog's plan. Returns the address of the TLS listener.
    pub fn configure(&self, plan: &mut BrokerPlan) -> io::Result<SocketAddr> {
        let file = plan.data_dir.with_extension("toml");
        let tls = free_address()?;
        let identity = &self.identity;
        let text = format!(
            "[retention]\ncheck_ms = \"{RETENTION_CHECK_MS}ms\"\n\
             [[kafka.listener]]\nname = \"plain\"\nbind = \"127.0.0.1:0\"\n\
             [[kafka.listener]]\nname = \"tls\"\nbind = \"{tls}\"\n\
             tls_certificate = {identity:?}\ntls_key = {identity:?}\n"
        );
        fs::write(&file, text)?;
        plan.arguments.extend(["--config".to_owned(), file.display().to_string()]);
        Ok(tls)
    }
}

/// Finds a free loopback port, because Apache Kafka cannot report an ephemeral port.
pub fn free_address() -> io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}
