// SPDX-License-Identifier: Apache-2.0
//! Opens HTTP/1.1 connections to judged addresses, and keeps the idle connections for the next request.
//!
//! Owns: sockets, TLS and the trusted authorities. Must not know: why an address is admitted.
//! Invariant: a connection serves only the origin whose lookup yielded the connection's address.

use super::error::EgressError;
use super::url::Origin;
use crate::net::{dial, tls};
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::TlsConnector;

/// At this bound, the connection that has been idle longest closes.
pub const IDLE_MAX: usize = 256;
/// An older connection takes no further request, so a name's new addresses count within this time.
const AGE_MAX: Duration = Duration::from_secs(60);
/// A longer head fails the request.
const HEAD_BYTES_MAX: usize = 32 * 1024;

pub struct Pool {
    /// The most recently used connection is last.
    idle: Mutex<VecDeque<Connection>>,
    ca_file: String,
    /// Reading the system's authorities takes time, so the first `https` request does it.
    tls: OnceLock<Result<Arc<ClientConfig>, String>>,
}

/// Dropping a connection closes its socket.
pub struct Connection {
    pub sender: SendRequest<Full<Bytes>>,
    origin: Origin,
    expires: Instant,
    task: AbortHandle,
}

impl Pool {
    pub fn new(ca_file: &str) -> Arc<Pool> {
        Arc::new(Pool { idle: Mutex::default(), ca_file: ca_file.to_owned(), tls: OnceLock::new() })
    }

    pub fn take(&self, origin: &Origin) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let at = idle.iter().rposition(|connection| connection.origin == *origin && connection.is_usable())?;
        idle.remove(at)
    }

    /// Takes a connection whose answer was read to its end.
    pub fn keep(&self, connection: Connection) {
        if connection.is_usable() {
            let mut idle = self.idle.lock();
            if idle.len() == IDLE_MAX {
                idle.pop_front();
            }
            idle.push_back(connection);
        }
    }

    /// Connects to the first of the judged `addresses` that answers.
    pub async fn open(self: &Arc<Pool>, origin: &Origin, addresses: &[SocketAddr]) -> Result<Connection, EgressError> {
        let socket = dial::connect(addresses).await.map_err(|error| EgressError::network(&error))?;
        if !origin.uses_tls {
            return self.start(origin, socket).await;
        }
        let config = self.tls.get_or_init(|| tls_config(&self.ca_file)).clone().map_err(EgressError::Network)?;
        let name = ServerName::try_from(origin.host.clone()).map_err(|_| EgressError::BadUrl)?;
        let secured = TlsConnector::from(config).connect(name, socket).await;
        self.start(origin, secured.map_err(|error| EgressError::network(&error))?).await
    }

    async fn start<S>(self: &Arc<Pool>, origin: &Origin, socket: S) -> Result<Connection, EgressError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let started = Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(socket)).await;
        let (sender, mut traffic) = started.map_err(|error| EgressError::network(&error))?;
        let pool = self.clone();
        let expires = Instant::now() + AGE_MAX;
        // The request sees every error of the connection.
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = &mut traffic => return,
                () = sleep_until(expires) => pool.idle.lock().retain(Connection::is_usable),
            }
            _ = traffic.await;
        });
        Ok(Connection { sender, origin: origin.clone(), expires, task: task.abort_handle() })
    }
}

impl Connection {
    fn is_usable(&self) -> bool {
        !self.sender.is_closed() && Instant::now() < self.expires
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Checks the setting `egress.ca_file`.
///
/// # Errors
/// The file is unreadable, or holds no authority.
pub fn check_authorities(ca_file: &str) -> Result<(), String> {
    own_authorities(ca_file).map(drop)
}

fn own_authorities(ca_file: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    if !ca_file.is_empty() {
        for certificate in tls::certificates(Path::new(ca_file)).map_err(|why| format!("egress.ca_file: {why}"))? {
            roots.add(certificate).map_err(|error| format!("egress.ca_file: {ca_file}: {error}"))?;
        }
    }
    Ok(roots)
}

fn tls_config(ca_file: &str) -> Result<Arc<ClientConfig>, String> {
    let mut roots = own_authorities(ca_file)?;
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err("the node trusts no certificate authority: install the system's, or set egress.ca_file".to_owned());
    }
    tls_config::client(roots, None).map_err(|error| error.to_string())
}
