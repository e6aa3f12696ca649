// SPDX-License-Identifier: Apache-2.0
//! Opens the outgoing connections of links: TCP, TLS, and the waits between attempts.
//!
//! Only administrators choose these addresses, so private networks are allowed. Addresses of users go through `egress`.
//! Must not know: the protocol that a connection carries.

use model::backoff::Backoff;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use secrets::random;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client};

/// The time for one address: its lookup, its connection and its handshake.
const DIAL_TIME_MAX: Duration = Duration::from_secs(10);
/// A silent address gives way to the host's next address after this time.
const ADDRESS_WAIT: Duration = Duration::from_secs(2);
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(30);
/// A site that returns waits at most 5 s for its link.
const BACKOFF_MS: Backoff = Backoff { initial: 100, max: 5_000 };

/// The TLS of outgoing connections. Every text is PEM.
#[derive(Clone, Copy, Default)]
pub struct Trust<'a> {
    /// The only authorities to trust. `None` trusts the system's authorities.
    pub authorities: Option<&'a str>,
    /// The client's certificate chain, and its private key.
    pub identity: Option<(&'a str, &'a str)>,
}

/// Opens connections. Clones share the TLS sessions.
#[derive(Clone, Default)]
pub struct Dialer {
    /// `None` means plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name that the certificate must have. `None` means the host of each address.
    pub server_name: Option<String>,
}

/// An open connection, after its handshake.
pub enum Dialled {
    Plain(TcpStream),
    Tls(Box<client::TlsStream<TcpStream>>),
}

/// The waits between failed attempts, which double from 0.1 s to 5 s.
#[derive(Debug, Default)]
pub struct ReconnectDelay {
    failure_count: u32,
}

impl Trust<'_> {
    /// # Errors
    /// A text is no valid PEM, the key does not fit the certificate, or there is no authority.
    pub fn config(self) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore::empty();
        if let Some(authorities) = self.authorities {
            for certificate in certificates(authorities, "the authority")? {
                roots.add(certificate).map_err(|error| format!("the authority is unusable: {error}"))?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if roots.is_empty() {
            return Err("the node trusts no certificate authority: give the link one with --remote-ca".to_owned());
        }
        let identity = match self.identity {
            None => None,
            Some((chain, key)) => {
                // The parser's error may quote a line of the key.
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
                    .map_err(|_| "the client key is no PEM private key")?;
                Some(tls_config::Identity { chain: certificates(chain, "the client certificate")?, key })
            }
        };
        tls_config::client(roots, identity).map_err(|error| error.to_string())
    }
}

impl Dialer {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// A sentence for the operator, which names the address.
    pub async fn dial(&self, address: &str) -> Result<Dialled, String> {
        let opened = timeout(DIAL_TIME_MAX, self.open(address)).await;
        let opened = opened.unwrap_or_else(|_| Err(format!("no answer within {} s", DIAL_TIME_MAX.as_secs())));
        opened.map_err(|why| format!("cannot reach {address}: {why}"))
    }

    /// Connects to the first address that answers. The search begins at the index `first`, and wraps around.
    ///
    /// # Errors
    /// The failure of every address.
    pub async fn dial_any(&self, addresses: &[String], first: usize) -> Result<Dialled, String> {
        let mut failures = Vec::new();
        for address in addresses.iter().cycle().skip(first % addresses.len().max(1)).take(addresses.len()) {
            match self.dial(address).await {
                Ok(dialled) => return Ok(dialled),
                Err(why) => failures.push(why),
            }
        }
        failures.sort();
        Err(if failures.is_empty() { "the link has no address".to_owned() } else { failures.join("; ") })
    }

    async fn open(&self, address: &str) -> Result<Dialled, String> {
        let found: Vec<_> = lookup_host(address).await.map_err(|error| error.to_string())?.collect();
        let socket = connect(&found).await.map_err(|error| error.to_string())?;
        let probes = socket2::TcpKeepalive::new().with_time(KEEP_ALIVE_IDLE);
        socket2::SockRef::from(&socket).set_tcp_keepalive(&probes).map_err(|error| error.to_string())?;
        let Some(config) = &self.tls else { return Ok(Dialled::Plain(socket)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(self.server_name.as_deref().unwrap_or(host).to_owned());
        let secured = TlsConnector::from(config.clone()).connect(name.map_err(|error| error.to_string())?, socket);
        Ok(Dialled::Tls(Box::new(secured.await.map_err(|error| explain(&error))?)))
    }
}

impl ReconnectDelay {
    /// The wait after one more failure. A random part keeps many edges from returning at the same instant.
    pub fn next_wait(&mut self) -> Duration {
        let wait_ms = BACKOFF_MS.delay(self.failure_count);
        self.failure_count = self.failure_count.saturating_add(1);
        Duration::from_millis(wait_ms - random::seed() % (wait_ms / 4))
    }
}

/// Connects to the first of one host's addresses that answers.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let (last, earlier) = addresses.split_last().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = 'found: {
        for address in earlier {
            if let Ok(Ok(socket)) = timeout(ADDRESS_WAIT, TcpStream::connect(address)).await {
                break 'found socket;
            }
        }
        TcpStream::connect(last).await?
    };
    socket.set_nodelay(true).map(|()| socket)
}

fn certificates(pem: &str, subject: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| format!("{subject} is no PEM certificate"))
}

/// Adds the way out to a failed handshake.
fn explain(error: &io::Error) -> String {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "; give the link the other side's authority with --remote-ca"
        }
        Some(rustls::Error::InvalidCertificate(
            rustls::CertificateError::NotValidForName | rustls::CertificateError::NotValidForNameContext { .. },
        )) => "; give the link the certificate's name with --remote-name",
        Some(rustls::Error::InvalidMessage(_)) | None => "; the other side may be listening without TLS",
        Some(_) => "",
    };
    format!("TLS: {error}{advice}")
}

impl AsyncRead for Dialled {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialled::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Dialled::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Dialled {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Dialled::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Dialled::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialled::Plain(stream) => Pin::new(stream).poll_flush(context),
            Dialled::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialled::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Dialled::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_up_to_their_bound() {
        let mut backoff = ReconnectDelay::default();
        let waits_ms: Vec<_> = (0..100).map(|_| backoff.next_wait().as_millis() as u64).collect();
        assert!(waits_ms[0] <= BACKOFF_MS.initial && waits_ms[..6].is_sorted(), "{waits_ms:?}");
        assert!(waits_ms[6..].iter().all(|ms| (BACKOFF_MS.max / 2..=BACKOFF_MS.max).contains(ms)), "{waits_ms:?}");
    }

    #[tokio::test]
    async fn a_dead_address_gives_way_to_the_next_and_a_failure_names_every_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = ["no port".to_owned(), listener.local_addr().unwrap().to_string(), "neither".to_owned()];
        assert!(Dialer::default().dial_any(&addresses, 2).await.is_ok());
        let why = Dialer::default().dial_any(&[&addresses[..1], &addresses[2..]].concat(), 1).await.err().unwrap();
        assert!(why.contains("cannot reach no port") && why.contains("cannot reach neither"), "{why}");
    }
}
