// SPDX-License-Identifier: Apache-2.0
//! HTTP and HTTPS requests to one address.
//!
//! Owns: the forms of an address, and the rules that keep credentials away from other servers:
//! - No request follows a redirect.
//! - A proxy from the environment carries only HTTPS beyond loopback, so the proxy never reads a credential.
//!
//! Must not know: endpoints. Bounds: `ANSWER_BYTES_MAX`, and the caller's timeout for each whole request.

use super::security::{Credentials, Security};
use crate::outcome::CommandError;
use model::base64;
use ops::api::operation::ASK_HEADER;
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;
use ureq::config::ConfigBuilder;
use ureq::http::{self, Uri, header};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;

pub const DEFAULT_PORT: u16 = 7070;
const ANSWER_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The place of a node's HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    is_https: bool,
    /// An IPv6 host has brackets.
    pub host: String,
    /// `None` is the scheme's own port.
    port: Option<u16>,
    /// The path under which a proxy offers the node. Empty, or with a slash at the start and none at the end.
    prefix: String,
}

/// A client of one address.
#[derive(Clone, Debug)]
pub struct Http {
    pub address: Address,
    agent: ureq::Agent,
}

pub struct Request<'a> {
    pub method: &'a str,
    /// Starts with a slash, and may end with a query.
    pub path: &'a str,
    pub json: Option<&'a str>,
    /// Sends [`ASK_HEADER`].
    pub asks: bool,
}

pub struct Answer {
    pub status: u16,
    is_json: bool,
    /// The target of a redirect.
    pub location: Option<String>,
    pub body: Vec<u8>,
}

impl Address {
    /// Parses `HOST`, `HOST:PORT` or a URL. Without a scheme, the default port is 7070.
    pub fn read(text: &str) -> Result<Address, CommandError> {
        if text.contains('@') {
            // The message must not repeat the password.
            return Err(CommandError::usage("--api takes no user; pass the user with --login"));
        }
        let wrong = || CommandError::usage(format!("--api: {text:?} is neither HOST:PORT nor an http or https URL"));
        let (is_https, rest, default_port) = match text.split_once("://") {
            None => (false, text, Some(DEFAULT_PORT)),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest, None),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest, None),
            Some(_) => return Err(wrong()),
        };
        let uri: Uri = format!("http://{rest}").parse().map_err(|_| wrong())?;
        let authority = uri.authority().ok_or_else(wrong)?;
        let has_bad_port = authority.port_u16().is_none() && authority.as_str() != authority.host();
        if authority.host().is_empty() || has_bad_port || rest.contains(['?', '#']) {
            return Err(wrong());
        }
        Ok(Address {
            is_https,
            host: authority.host().to_owned(),
            port: authority.port_u16().or(default_port),
            prefix: uri.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Whether this address names the plain HTTP server at `socket` itself, and no proxy in front of that server.
    pub fn is_served_at(&self, socket: SocketAddr) -> bool {
        let resolve = || (self.bare_host(), self.port.unwrap_or(80)).to_socket_addrs();
        !self.is_https && self.prefix.is_empty() && resolve().is_ok_and(|mut all| all.any(|one| one == socket))
    }

    /// Whether requests stay on this machine.
    pub fn is_loopback(&self) -> bool {
        let host = self.bare_host();
        host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
    }

    fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }
}

impl From<SocketAddr> for Address {
    fn from(socket: SocketAddr) -> Address {
        let host = if socket.is_ipv6() { format!("[{}]", socket.ip()) } else { socket.ip().to_string() };
        Address { is_https: false, host, port: Some(socket.port()), prefix: String::new() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        write!(f, "{}://{}{port}{}", if self.is_https { "https" } else { "http" }, self.host, self.prefix)
    }
}

impl<'a> Request<'a> {
    pub fn get(path: &'a str) -> Request<'a> {
        Request { method: "GET", path, json: None, asks: false }
    }
}

impl Http {
    /// # Errors
    /// The address needs TLS, and a certificate or a key is unusable.
    pub fn new(address: Address, security: &Security, timeout: Duration) -> Result<Http, CommandError> {
        if !address.is_https {
            return Ok(Http::plain(address, timeout));
        }
        let mut config = config(timeout).tls_config(tls_config(security)?);
        if !address.is_loopback() {
            config = config.proxy(ureq::Proxy::try_from_env());
        }
        Ok(Http { address, agent: config.build().into() })
    }

    /// Returns a client for an address without TLS.
    pub fn plain(address: Address, timeout: Duration) -> Http {
        Http { address, agent: config(timeout).build().into() }
    }

    /// Returns the answer, whatever its status.
    pub fn ask(&self, request: &Request<'_>, credentials: Option<&Credentials>) -> Result<Answer, ureq::Error> {
        let answer = self.ask_other(request, credentials)?;
        // A server that answers without JSON is probably no node, and so has no documents.
        if answer.is_json {
            crate::docs::remember_node(&self.address);
        }
        Ok(answer)
    }

    /// Like [`Http::ask`], for a server that is no node of Polylog.
    pub fn ask_other(&self, request: &Request<'_>, credentials: Option<&Credentials>) -> Result<Answer, ureq::Error> {
        let mut head = http::Request::builder().method(request.method).uri(format!("{}{}", self.address, request.path));
        if let Some(credentials) = credentials {
            head = head.header(header::AUTHORIZATION, authorization(credentials));
        }
        if request.asks {
            head = head.header(ASK_HEADER, "true");
        }
        let mut response = match request.json {
            Some(json) => self.agent.run(head.header(header::CONTENT_TYPE, "application/json").body(json)?),
            None => self.agent.run(head.body(())?),
        }?;
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        Ok(Answer {
            status: response.status().as_u16(),
            is_json: response.body().mime_type().is_some_and(|media_type| media_type.ends_with("json")),
            location: location.map(str::to_owned),
            body: response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec()?,
        })
    }
}

fn config(timeout: Duration) -> ConfigBuilder<AgentScope> {
    ureq::Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_global(Some(timeout))
        .user_agent(concat!("polylog/", env!("CARGO_PKG_VERSION")))
        // A busy node evicts idle connections, and a change that meets the eviction could not be repeated safely.
        .max_idle_connections(0)
}

fn tls_config(security: &Security) -> Result<TlsConfig, CommandError> {
    // ureq would panic at a key that does not belong to its certificate.
    security.tls()?;
    let owned = |der: &rustls::pki_types::CertificateDer<'_>| Certificate::from_der(der).to_owned();
    let identity = |(certificate, key): (&Path, &Path)| -> Result<ClientCert, CommandError> {
        let chain: Vec<_> = kafka_client::tls::read_certificates(certificate)?.iter().map(owned).collect();
        let read_key = || PrivateKey::from_pem(&std::fs::read(key)?);
        let key = read_key()
            .map_err(|error| CommandError::usage(format!("{}: cannot read a private key: {error}", key.display())))?;
        Ok(ClientCert::new_with_certs(&chain, key))
    };
    Ok(TlsConfig::builder()
        .unversioned_rustls_crypto_provider(kafka_client::tls::provider())
        .root_certs(RootCerts::new_with_certs(&security.roots()?.iter().map(owned).collect::<Vec<_>>()))
        .client_cert(security.identity_files().map(identity).transpose()?)
        .build())
}

fn authorization(credentials: &Credentials) -> String {
    match credentials {
        Credentials::Password { user, password } => {
            format!("Basic {}", base64::write(format!("{user}:{password}").as_bytes()))
        }
        Credentials::Token(token) => format!("Bearer {token}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_with_a_port_or_a_url() {
        for (text, url) in [
            ("broker", "http://broker:7070"),
            ("10.0.0.1:80", "http://10.0.0.1:80"),
            ("[::1]:7071", "http://[::1]:7071"),
            ("http://broker/", "http://broker"),
            ("HTTPS://broker:8443/team/polylog/", "https://broker:8443/team/polylog"),
        ] {
            assert_eq!(Address::read(text).unwrap().to_string(), url);
        }
        for wrong in ["", ":7070", "ftp://broker", "broker:port", "broker:99999", "http://a b", "http://a/?x", "a/#b"] {
            assert!(Address::read(wrong).is_err(), "{wrong}");
        }
        assert!(!Address::read("https://ann:secret@broker").unwrap_err().text.contains("secret"));
    }

    #[test]
    fn only_the_plain_address_of_a_node_is_that_node() {
        let is_node = |text| Address::read(text).unwrap().is_served_at(([127, 0, 0, 1], 7070).into());
        assert!(is_node("127.0.0.1") && is_node("http://127.0.0.1:7070/"));
        for other in ["127.0.0.1:7071", "127.0.0.2", "http://127.0.0.1", "https://127.0.0.1:7070", "127.0.0.1/other"] {
            assert!(!is_node(other), "{other}");
        }
    }
}
