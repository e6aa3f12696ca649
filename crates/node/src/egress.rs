// SPDX-License-Identifier: Apache-2.0
//! The guard for requests to addresses that users chose.
//!
//! `guest` is an administrator from loopback, and a metadata service hands out the machine's credentials. Without this
//! guard, whoever chooses an address would get those rights.
//!
//! Owns: the classes of addresses, and the one HTTP client that obeys them. Must not know: the purpose of a request.
//! Invariants:
//! - The guard judges the addresses that the system's resolver returns, so the spelling of a host does not matter.
//! - Each request resolves once, and connects only to the judged addresses. No redirect or proxy chooses another.
//! - No error repeats the path or the query of a URL, which may hold a token.
//!
//! Source: IANA's registries of special-purpose addresses; RFC 6052 (NAT64), RFC 3056 (6to4).

use crate::net::listener::own_ports;
use kernel::auth::Network;
use std::fmt;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::TlsConfig;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

/// The client reads no more of an answer.
const ANSWER_BYTES_MAX: u64 = 1024 * 1024;

/// The metadata services of the public clouds, with all link-local addresses.
static METADATA: LazyLock<Vec<Network>> = LazyLock::new(|| {
    table("169.254.0.0/16 100.100.100.200 100.96.0.96 168.63.129.16 192.0.0.192 fe80::/10 fd00:ec2::/32 fd20:ce::254")
});
/// A connection to the unspecified address reaches this machine.
static NO_HOST: LazyLock<Vec<Network>> = LazyLock::new(|| table("0.0.0.0/8 224.0.0.0/4 255.255.255.255 :: ff00::/8"));
static PRIVATE: LazyLock<Vec<Network>> = LazyLock::new(|| {
    table(
        "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 \
         198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 \
         ::/3 4000::/2 8000::/1 2001::/23 2001:db8::/32 3fff::/20",
    )
});

/// Returns the host and the port of each listener of the cluster's nodes.
pub type Listeners = dyn Fn() -> Vec<(String, u16)> + Send + Sync;

#[derive(Clone)]
pub struct Guard {
    allowed: Arc<[Network]>,
    listeners: Arc<Listeners>,
}

/// The reason why a request got no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressError {
    BadUrl,
    Private(IpAddr),
    Metadata(IpAddr),
    NoHost(IpAddr),
    OwnListener(SocketAddr),
    Timeout,
    Network(String),
}

/// The status of an answer, and at most 1 MiB of its body.
pub type Answer = (u16, Vec<u8>);

impl Guard {
    /// Admits public addresses and the `allowed` networks.
    pub fn new(allowed: Vec<Network>, listeners: Arc<Listeners>) -> Guard {
        Guard { allowed: allowed.into(), listeners }
    }

    /// Judges one address. The call may block on the names of other nodes.
    ///
    /// # Errors
    /// The node must not connect to the address.
    pub fn check(&self, address: SocketAddr) -> Result<(), EgressError> {
        let (ip, port) = (unwrapped(address.ip()), address.port());
        let is_in = |networks: &[Network]| networks.iter().any(|network| network.contains(ip));
        if is_in(&METADATA) {
            Err(EgressError::Metadata(ip))
        } else if is_in(&NO_HOST) {
            Err(EgressError::NoHost(ip))
        } else if self.is_listener(ip, port) {
            Err(EgressError::OwnListener(SocketAddr::new(ip, port)))
        } else if is_in(&PRIVATE) && !is_in(&self.allowed) {
            Err(EgressError::Private(ip))
        } else {
            Ok(())
        }
    }

    /// Posts JSON, and blocks for at most `timeout`. Every status is an answer, even a redirect.
    ///
    /// # Errors
    /// The guard refuses an address of the host, or the request fails.
    pub fn post(
        &self,
        url: &str,
        headers: &[(&str, String)],
        json: &str,
        timeout: Duration,
    ) -> Result<Answer, EgressError> {
        host_of(url)?;
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(crate::net::tls::provider()).build();
        let config = Config::builder().proxy(None).max_redirects(0).http_status_as_error(false).tls_config(tls);
        let config = config.user_agent("polylog").timeout_global(Some(timeout)).build();
        // A new agent has no open connection, so no request escapes the check.
        let agent = ureq::Agent::with_parts(config, DefaultConnector::default(), self.clone());
        let request = headers.iter().fold(agent.post(url), |request, (name, value)| request.header(*name, value));
        let (mut answer, mut body) = (request.content_type("application/json").send(json)?, Vec::new());
        answer.body_mut().as_reader().take(ANSWER_BYTES_MAX).read_to_end(&mut body).map_err(ureq::Error::from)?;
        Ok((answer.status().as_u16(), body))
    }

    /// Nodes announce only some of their ports, so every port of any node counts on every node.
    fn is_listener(&self, ip: IpAddr, port: u16) -> bool {
        let listeners = (self.listeners)();
        if !own_ports().contains(&port) && listeners.iter().all(|(_, other)| *other != port) {
            return false;
        }
        let hosts: std::collections::BTreeSet<&str> = listeners.iter().map(|(host, _)| host.as_str()).collect();
        let mut addresses = hosts.into_iter().filter_map(|host| (host, port).to_socket_addrs().ok()).flatten();
        // Only an address of this machine can be bound.
        ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok() || addresses.any(|node| unwrapped(node.ip()) == ip)
    }
}

/// Returns the host of an `http` or `https` URL.
///
/// # Errors
/// `BadUrl` for every other text.
pub fn host_of(url: &str) -> Result<String, EgressError> {
    let uri: Uri = url.parse().map_err(|_| EgressError::BadUrl)?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    uri.host().filter(|host| is_http && !host.is_empty()).map(str::to_owned).ok_or(EgressError::BadUrl)
}

/// The IPv4 address inside an IPv6 address, or else the address itself.
fn unwrapped(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(outer) = ip else { return ip };
    let inner = |high: u16, low: u16| Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into();
    match outer.segments() {
        [0, 0, 0, 0, 0, 0, 0, 0 | 1] => ip,
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low]
        | [0, 0, 0, 0, 0xffff, 0, high, low]
        | [0x64, 0xff9b, 0 | 1, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => inner(high, low),
        _ => ip,
    }
}

fn table(text: &str) -> Vec<Network> {
    text.split_whitespace().map(|word| word.parse().expect("the tables hold networks")).collect()
}

/// The client passes every host to the resolver, also a literal address.
impl Resolver for Guard {
    fn resolve(&self, uri: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let addresses = DefaultResolver::default().resolve(uri, config, timeout)?;
        addresses.iter().try_for_each(|address| self.check(*address)).map_err(|why| ureq::Error::Other(why.into()))?;
        Ok(addresses)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

impl From<ureq::Error> for EgressError {
    fn from(error: ureq::Error) -> EgressError {
        match error {
            ureq::Error::Other(cause) => cause.downcast().map_or(EgressError::BadUrl, |refusal| *refusal),
            ureq::Error::Http(_) | ureq::Error::BadUri(_) => EgressError::BadUrl,
            ureq::Error::Timeout(_) => EgressError::Timeout,
            ureq::Error::Io(cause) => EgressError::Network(cause.to_string()),
            ureq::Error::Rustls(cause) => EgressError::Network(cause.to_string()),
            ureq::Error::HostNotFound => EgressError::Network("the host has no address".to_owned()),
            ureq::Error::ConnectionFailed => EgressError::Network("no address took the connection".to_owned()),
            _ => EgressError::Network("the answer is not valid HTTP".to_owned()),
        }
    }
}

impl fmt::Display for EgressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EgressError::BadUrl => f.write_str("the url must begin with http:// or https://, and name a host"),
            EgressError::Private(ip) => write!(f, "{ip} is not public: add the address to the setting egress.allow"),
            EgressError::Metadata(ip) => write!(f, "{ip} may be a metadata service, which no setting admits"),
            EgressError::NoHost(ip) => write!(f, "{ip} names no single host"),
            EgressError::OwnListener(at) => write!(f, "{at} is a listener of this cluster, which no setting admits"),
            EgressError::Timeout => f.write_str("the receiver did not answer in time"),
            EgressError::Network(why) => write!(f, "the request failed: {why}"),
        }
    }
}

impl std::error::Error for EgressError {}
