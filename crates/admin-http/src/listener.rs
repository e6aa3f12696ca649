// SPDX-License-Identifier: Apache-2.0
//! The sockets of one HTTP listener: their deadlines, and the memory of their buffers.
//!
//! Must not know: paths, or which connection a full listener evicts (`admission.rs`).

use crate::admission::{self, Admission, Connection, FIRST_HEAD_MAX, Phase};
use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use bytes::Bytes;
use contract::memory::{Budget, Charge, Exhausted, Owner};
use contract::tasks::Shared;
use node::Node;
use node::net::listener::Endpoint;
use node::net::proxy::{Acceptor, Incoming};
use node::net::visitors::Visitor;
use node::net::{client_hello, linger};
use ops::Metrics;
use ops::admin::Admin;
use ops::metrics::ProtocolMetrics;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

/// The pause after a failed `accept`.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Heads and answers up to this size are free, so health checks pass even when the memory is full.
const FREE_BYTES: usize = 16 * 1024;
/// A longer head ends its connection. The library would take 400 KB from each unauthenticated client.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// A handler's view of its connection.
#[derive(Clone)]
pub struct Client {
    pub peer: SocketAddr,
    /// This node ends the connection's TLS.
    pub is_tls: bool,
    pub certificate: node::net::tls_stream::ClientSubject,
    /// The protocol's listener that has passed the connection on.
    pub endpoint: Option<Arc<Endpoint>>,
    pub connection: Arc<Connection>,
    /// Pays for the largest head or answer so far, because the HTTP library never shrinks a connection's buffers.
    pub buffers: Shared<Charge>,
}

impl Client {
    /// Pays for a buffer of `bytes` until the connection ends.
    ///
    /// # Errors
    /// The budget has no room, and `may_refuse` is set.
    pub fn pay_for_buffer(&self, bytes: usize, may_refuse: bool) -> Result<(), Exhausted> {
        let mut charge = self.buffers.lock();
        let bytes = bytes.saturating_sub(FREE_BYTES).max(charge.bytes());
        if !may_refuse {
            charge.resize(bytes);
        }
        charge.try_resize(bytes)
    }

    /// Charges the connection and its buffers to the caller from now on.
    pub fn track_login(&self, admin: &Admin) {
        self.connection.state.lock().owner = admission::Owner::of(admin);
        // After a refusal the former owner keeps paying.
        let _ = self.buffers.lock().memory().try_assign(Owner::Administrator(admin.caller().clone()));
    }

    /// Reports that the fixed `limit` refused or evicted this client.
    pub fn refused(&self, limit: &'static str, outcome: &str) {
        self.buffers.lock().memory().refused("a request", limit, outcome);
    }
}

impl Connected<IncomingStream<'_, BoundedListener>> for Client {
    fn connect_info(stream: IncomingStream<'_, BoundedListener>) -> Client {
        stream.io().client.clone()
    }
}

/// The origin of a listener's connections.
pub enum Source {
    Socket(Acceptor),
    /// The listeners of a protocol pass these connections on.
    Visitors(Arc<Node>),
}

impl Source {
    /// Returns a socket, its peer, the bytes that have left the socket, and the listener that has passed it on.
    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr, Bytes, Option<Arc<Endpoint>>)> {
        match self {
            Source::Socket(socket) => {
                let Incoming { stream, peer, .. } = socket.accept().await?;
                Ok((stream, peer, Bytes::new(), None))
            }
            Source::Visitors(node) => {
                let Visitor { stream, received, peer, endpoint } = node.visitors.next().await;
                Ok((TcpStream::from_std(stream)?, peer, received, Some(endpoint)))
            }
        }
    }
}

pub struct BoundedListener {
    listener: Source,
    admission: Admission,
    metrics: Arc<Metrics>,
    memory: Budget,
}

impl BoundedListener {
    pub fn new(listener: Source, metrics: Arc<Metrics>, memory: Budget) -> BoundedListener {
        BoundedListener { listener, admission: Admission::new(), metrics, memory }
    }
}

impl Listener for BoundedListener {
    type Io = BoundedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (BoundedStream, SocketAddr) {
        let (stream, peer, received, endpoint) = loop {
            match self.listener.accept().await {
                Ok(accepted) => break accepted,
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        };
        let connection = self.admission.enter(peer.ip()).await;
        let client = Client {
            peer,
            is_tls: false,
            certificate: Arc::default(),
            endpoint,
            connection,
            buffers: Shared::new(self.memory.open(peer.ip(), "http").charge()),
        };
        let timer = Box::pin(tokio::time::sleep(FIRST_HEAD_MAX));
        (
            BoundedStream { stream, received, is_silent: true, client, timer, metrics: self.metrics.protocol("http") },
            peer,
        )
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.listener {
            Source::Socket(socket) => socket.local_addr(),
            Source::Visitors(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
        }
    }
}

/// A TCP stream that fails once its idle deadline has passed.
pub struct BoundedStream {
    stream: TcpStream,
    /// Bytes that precede those of the socket.
    received: Bytes,
    /// No byte has arrived yet.
    is_silent: bool,
    pub client: Client,
    timer: Pin<Box<Sleep>>,
    metrics: Arc<ProtocolMetrics>,
}

impl BoundedStream {
    fn is_expired(&mut self, context: &mut Context<'_>) -> bool {
        let mut state = self.client.connection.state.lock();
        let Some(deadline) = state.deadline else { return false };
        state.waker = Some(context.waker().clone());
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        let is_expired = self.timer.as_mut().poll(context).is_ready();
        if is_expired && !state.is_evicted() && (state.head_bytes > 0 || state.phase == Phase::Sending) {
            self.client.refused("HTTP idle time", "closed: the client is too slow");
        }
        is_expired
    }
}

impl Drop for BoundedStream {
    fn drop(&mut self) {
        if self.client.connection.state.lock().is_evicted() {
            self.client.refused("HTTP connections", "evicted: other clients need the room");
        }
    }
}

impl AsyncRead for BoundedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_expired(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        let outcome = if self.received.is_empty() {
            Pin::new(&mut self.stream).poll_read(context, buffer)
        } else {
            let count = self.received.len().min(buffer.remaining());
            buffer.put_slice(&self.received.split_to(count));
            if self.received.is_empty() {
                // An empty slice would keep its allocation.
                self.received = Bytes::new();
            }
            Poll::Ready(Ok(()))
        };
        let count = buffer.filled().len() - before;
        self.metrics.received.add(count as u64);
        let is_first = count > 0 && std::mem::take(&mut self.is_silent);
        if is_first && !self.client.is_tls && client_hello::opens_handshake(&buffer.filled()[before..]) {
            self.client.refused("protocol", &format!("closed: {}", client_hello::UNEXPECTED));
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let mut state = self.client.connection.state.lock();
        if state.deadline.is_some() {
            state.head_bytes += count;
            // The last read of a head may bring the start of a body.
            if count > 0 && state.head_bytes - count > HEAD_BYTES_MAX {
                self.client.refused("HTTP head size", "closed: the head of the request is too long");
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            self.client
                .pay_for_buffer(state.head_bytes, true)
                .map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
        }
        outcome
    }
}

impl AsyncWrite for BoundedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_expired(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        let mut state = self.client.connection.state.lock();
        if state.deadline.is_some() {
            let is_sent = matches!(outcome, Poll::Ready(Ok(count)) if count == bytes.len());
            state.phase = if is_sent { Phase::Idle } else { Phase::Sending };
        }
        if let Poll::Ready(Ok(count)) = outcome {
            self.metrics.sent.add(count as u64);
        }
        outcome
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let linger_end = Instant::now() + linger::TIME_MAX;
        let mut state = self.client.connection.state.lock();
        state.deadline = Some(state.deadline.map_or(linger_end, |deadline| deadline.min(linger_end)));
        (state.head_bytes, state.phase) = (0, Phase::Idle);
        drop(state);
        if self.is_expired(context) { Poll::Ready(Ok(())) } else { linger::poll_close(&mut self.stream, context) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn eviction_ends_an_idle_connection_and_spares_an_older_one_with_a_handler() {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = Acceptor::new(socket, "http", node::settings::Proxies::default());
        let address = socket.local_addr().unwrap();
        let mut listener =
            BoundedListener::new(Source::Socket(socket), Arc::new(Metrics::default()), Budget::new("test", usize::MAX));
        let _peers = [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
        let (mut busy, _) = listener.accept().await;
        let (mut silent, _) = listener.accept().await;
        let connection = busy.client.connection.clone();
        let handler = async {
            listener.admission.evict_after_grace();
            assert!(silent.client.connection.state.lock().deadline.unwrap() <= Instant::now());
            assert_eq!(silent.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert!(!poll_fn(|context| Poll::Ready(busy.is_expired(context))).await);
        };
        assert_eq!(connection.serve(handler).await, Some(()));
    }
}
