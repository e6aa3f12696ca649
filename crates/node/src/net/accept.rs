// SPDX-License-Identifier: Apache-2.0
//! Listeners: accepting connections and starting their tasks.
//!
//! Owns: how sockets listen, the choice at the bounds (`admission.rs`). Must not know: what is spoken (`heads/`).
//! The loop never waits for anything but the next connection; when the system is out of file descriptors it makes room and rests.

use crate::heads::{Door, Guest, Session};
use crate::net::admission::{Admission, Verdict};
use crate::net::connection::{Bounds, Connection, End, Outcome};
use crate::net::fetch_memory::FetchMemory;
use crate::net::request_memory::RequestMemory;
use crate::net::tls::Tls;
use crate::node::Node;
use ops::metrics::{CloseReason, Protocol};
use rustls::ServerConfig;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How long the loop rests when a connection cannot be accepted for want of file descriptors or memory.
const REST_AFTER_ERROR: Duration = Duration::from_millis(20);
/// Connections that the system completes before they are accepted.
const BACKLOG: i32 = 1024;

/// What all listeners share.
pub struct Shared {
    pub node: Arc<Node>,
    pub admission: Admission,
    pub memory: Arc<RequestMemory>,
    pub fetch_memory: Arc<FetchMemory>,
}

/// What is asked of everybody who comes in at one place.
#[derive(Clone)]
pub struct Terms {
    pub bounds: Bounds,
    pub tls: Option<Arc<ServerConfig>>,
}

/// Accepts until `stop` turns true.
pub async fn run(
    socket: TcpListener,
    mut door: impl Door,
    terms: Terms,
    shared: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok((stream, peer)) => start(&shared, &mut door, &terms, stream, peer.ip()),
            Err(error) => {
                shared.node.metrics.accept_failures.add(1);
                // A connection that is gone before it was accepted is no reason to rest.
                if !matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) {
                    tracing::debug!(%error, "cannot accept a connection");
                    shared.admission.make_room();
                    tokio::time::sleep(REST_AFTER_ERROR).await;
                }
            }
        }
    }
}

/// An address that works on this machine, of a socket that listens at this one.
pub fn local_address(bound: SocketAddr) -> SocketAddr {
    let ip = match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::from([127, 0, 0, 1]),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]),
        ip => ip,
    };
    SocketAddr::new(ip, bound.port())
}

/// Listens with a backlog of our own choice; an address in use by another listener is an error. An IPv4 address that is written
/// as an IPv6 one (`[::ffff:127.0.0.1]`) is the IPv4 address.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let socket = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::STREAM, None)?;
    if address.is_ipv6() && !address.ip().is_unspecified() {
        socket.set_only_v6(true)?;
    }
    // Lets a restarted node listen while connections of its previous life are still being forgotten by the system.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

fn start<D: Door>(shared: &Arc<Shared>, door: &mut D, terms: &Terms, stream: TcpStream, peer: IpAddr) {
    let node = &shared.node;
    let (holder, outbox) = node.holders.join();
    match shared.admission.enter(peer, &outbox) {
        Verdict::Admitted => {}
        Verdict::AdmittedInstead => node.metrics.connections_evicted.add(1),
        Verdict::Refused => {
            node.holders.leave(holder);
            node.metrics.connections_refused.add(1);
            return;
        }
    }
    node.metrics.connections_accepted.add(1);
    // Answers are small and wanted at once.
    let _ = stream.set_nodelay(true);
    let session = door.open(&Guest { stream: &stream, peer, holder, outbox: &outbox, now: node.clock.now() });
    let memory = (shared.memory.share(), shared.fetch_memory.share());
    let protocol = D::Session::PROTOCOL;
    node.metrics.open(protocol);
    let counted = Counted { shared: shared.clone(), peer, protocol, outbox: outbox.clone() };
    let tls = terms.tls.as_ref().and_then(Tls::new).map(Box::new);
    if terms.tls.is_some() && tls.is_none() {
        // Never in the clear instead.
        return node.holders.leave(holder);
    }
    let bounds = terms.bounds;
    let stream = stream.into_std();
    node.loops.carry(async move {
        let node = counted.shared.node.clone();
        // A socket belongs to the loop that waits for it.
        match stream.and_then(TcpStream::from_std) {
            Ok(stream) => {
                let connection = Connection::new(node, (stream, tls), session, (holder, outbox), bounds, memory);
                carry_on(counted, connection).await;
            }
            Err(error) => {
                node.holders.leave(holder);
                counted.ended(End::Socket(error));
            }
        }
    });
}

/// Runs a connection, here and wherever else it is sent.
fn carry_on<S: Session>(counted: Counted, connection: Connection<S>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        match connection.run().await {
            Outcome::Ended(end) => counted.ended(end),
            Outcome::Leaves(mut connection) => {
                let node = counted.shared.node.clone();
                node.loops.carry(async move {
                    match connection.arrive() {
                        Ok(()) => carry_on(counted, *connection).await,
                        Err(error) => counted.ended(End::Socket(error)),
                    }
                });
            }
        }
    })
}

/// Takes the connection out of the counts, however it ends.
struct Counted {
    shared: Arc<Shared>,
    peer: IpAddr,
    protocol: Protocol,
    outbox: Arc<crate::net::outbox::Outbox>,
}

impl Counted {
    fn ended(self, end: End) {
        let (metrics, peer) = (&self.shared.node.metrics, self.peer);
        match end {
            End::Closed => metrics.closed(CloseReason::Done),
            End::Evicted => metrics.closed(CloseReason::Evicted),
            End::Socket(error) => {
                metrics.closed(CloseReason::Lost);
                tracing::debug!(%peer, %error, "connection lost");
            }
            End::Fault(reason) => {
                metrics.closed(CloseReason::Fault);
                tracing::debug!(%peer, %reason, "connection closed");
            }
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.shared.admission.leave(self.peer, &self.outbox);
        self.shared.node.metrics.gone(self.protocol);
    }
}
