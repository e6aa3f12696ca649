// SPDX-License-Identifier: Apache-2.0
//! Bounds the connections of one HTTP listener.
//!
//! A connection is idle while no handler runs for it. An idle connection has a deadline, and a full listener evicts the
//! connection that has been idle longest. Stalled peers therefore cannot block a health check.
//!
//! Must not know: paths, users.
//! Invariant: no deadline and no eviction interrupts a handler, because its answer may carry settled messages.

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use bytes::Bytes;
use contract::memory::{Budget, Charge, Exhausted, Owner};
use contract::tasks::Shared;
use node::Node;
use node::net::linger;
use node::net::listener::Endpoint;
use node::net::proxy::{Acceptor, Incoming};
use node::net::visitors::Visitor;
use ops::Metrics;
use ops::metrics::ProtocolMetrics;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};

pub const CONNECTIONS_MAX: usize = 256;
/// A new connection has this long to send the head of its first request.
const FIRST_HEAD_MAX: Duration = Duration::from_secs(5);
/// A connection has this long to read an answer and to send the head of its next request.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Eviction spares a connection for this long, so that the clients of one burst do not evict each other.
const IDLE_MIN: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Heads and answers up to this size are free, so health checks pass even when the memory is full.
const FREE_BYTES: usize = 16 * 1024;
/// A longer head ends its connection. The library would take 400 KB from each unauthenticated client.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The state of an idle connection.
struct Idle {
    since: Instant,
    deadline: Instant,
    /// An answer is on its way out. Eviction takes such a connection last.
    is_sending: bool,
    waker: Option<Waker>,
    /// The received part of the next request's head.
    head_bytes: usize,
}

/// `None` while a handler runs.
type IdleSince = Mutex<Option<Idle>>;

impl Idle {
    fn new(timeout: Duration) -> Idle {
        let since = Instant::now();
        Idle { since, deadline: since + timeout, is_sending: false, waker: None, head_bytes: 0 }
    }
}

/// A handler's view of its connection.
#[derive(Clone)]
pub struct Client {
    pub peer: SocketAddr,
    /// This node ends the connection's TLS.
    pub is_tls: bool,
    /// The protocol's listener that has passed the connection on.
    pub endpoint: Option<Arc<Endpoint>>,
    idle: Arc<IdleSince>,
    permits: Arc<Semaphore>,
    /// Pays for the largest head or answer so far, because the HTTP library never shrinks a connection's buffers.
    pub buffers: Shared<Charge>,
}

impl Client {
    /// Keeps the connection open while `handler` runs.
    pub async fn serve<T>(&self, handler: impl Future<Output = T>) -> T {
        *self.idle.lock() = None;
        let answer = handler.await;
        *self.idle.lock() = Some(Idle::new(IDLE_MAX));
        answer
    }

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

    /// Charges the connection's buffers to `user` from now on.
    pub fn track_login(&self, user: &Arc<str>) {
        // After a refusal the former owner keeps paying.
        let _ = self.buffers.lock().memory().try_assign(Owner::Administrator(user.clone()));
    }

    /// Reports that the fixed `limit` refused or evicted this client.
    pub fn refused(&self, limit: &'static str, outcome: &str) {
        self.buffers.lock().memory().refused("a request", limit, outcome);
    }

    pub fn is_listener_full(&self) -> bool {
        self.permits.available_permits() == 0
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
    permits: Arc<Semaphore>,
    connections: Vec<Weak<IdleSince>>,
    metrics: Arc<Metrics>,
    memory: Budget,
}

impl BoundedListener {
    pub fn new(listener: Source, metrics: Arc<Metrics>, memory: Budget) -> BoundedListener {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        BoundedListener { listener, permits, connections: Vec::new(), metrics, memory }
    }

    async fn free_capacity(&self) -> OwnedSemaphorePermit {
        loop {
            if self.permits.available_permits() == 0 {
                self.evict();
            }
            if let Ok(Ok(permit)) = tokio::time::timeout(RETRY_INTERVAL, self.permits.clone().acquire_owned()).await {
                return permit;
            }
        }
    }

    fn evict(&self) {
        let ranked = self.connections.iter().filter_map(|connection| {
            let connection = connection.upgrade()?;
            let rank = connection.lock().as_ref().map(|idle| (idle.is_sending, idle.since))?;
            Some((rank, connection))
        });
        let Some((_, connection)) = ranked.min_by_key(|(rank, _)| *rank) else { return };
        let mut state = connection.lock();
        if let Some(idle) = state.as_mut().filter(|idle| idle.since.elapsed() >= IDLE_MIN) {
            idle.deadline = idle.since;
            if let Some(waker) = idle.waker.take() {
                waker.wake();
            }
        }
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
        let permit = self.free_capacity().await;
        let idle = Arc::new(Mutex::new(Some(Idle::new(FIRST_HEAD_MAX))));
        self.connections.retain(|connection| connection.strong_count() > 0);
        self.connections.push(Arc::downgrade(&idle));
        let client = Client {
            peer,
            is_tls: false,
            endpoint,
            idle,
            permits: self.permits.clone(),
            buffers: Shared::new(self.memory.open(peer.ip(), "http").charge()),
        };
        let timer = Box::pin(tokio::time::sleep(FIRST_HEAD_MAX));
        (
            BoundedStream { stream, received, client, timer, metrics: self.metrics.protocol("http"), _permit: permit },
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
    pub client: Client,
    timer: Pin<Box<Sleep>>,
    metrics: Arc<ProtocolMetrics>,
    _permit: OwnedSemaphorePermit,
}

impl BoundedStream {
    fn is_expired(&mut self, context: &mut Context<'_>) -> bool {
        let mut state = self.client.idle.lock();
        let Some(idle) = state.as_mut() else { return false };
        idle.waker = Some(context.waker().clone());
        if self.timer.deadline() != idle.deadline {
            self.timer.as_mut().reset(idle.deadline);
        }
        let is_expired = self.timer.as_mut().poll(context).is_ready();
        if is_expired && idle.deadline == idle.since {
            self.client.refused("HTTP connections", "evicted: other clients need the room");
        } else if is_expired && (idle.head_bytes > 0 || idle.is_sending) {
            self.client.refused("HTTP idle time", "closed: the client is too slow");
        }
        is_expired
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
        if let Some(idle) = self.client.idle.lock().as_mut() {
            idle.head_bytes += count;
            // The last read of a head may bring the start of a body.
            if count > 0 && idle.head_bytes - count > HEAD_BYTES_MAX {
                self.client.refused("HTTP head size", "closed: the head of the request is too long");
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            self.client
                .pay_for_buffer(idle.head_bytes, true)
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
        if let Some(idle) = self.client.idle.lock().as_mut() {
            idle.is_sending = !matches!(outcome, Poll::Ready(Ok(count)) if count == bytes.len());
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
        let mut state = self.client.idle.lock();
        let idle = state.get_or_insert_with(|| Idle::new(linger::TIME_MAX));
        (idle.deadline, idle.head_bytes, idle.is_sending) = (idle.deadline.min(linger_end), 0, false);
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
        for stream in [&busy, &silent] {
            stream.client.idle.lock().as_mut().unwrap().since -= IDLE_MIN;
        }
        let client = busy.client.clone();
        let handler = async {
            listener.evict();
            assert!(silent.client.idle.lock().as_ref().unwrap().deadline <= Instant::now());
            assert_eq!(silent.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert!(!poll_fn(|context| Poll::Ready(busy.is_expired(context))).await);
        };
        client.serve(handler).await;
    }
}
