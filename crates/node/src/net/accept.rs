// SPDX-License-Identifier: Apache-2.0
//! Accepts connections and starts their tasks.
//!
//! Owns: socket options, and enforcing the decisions of `admission.rs`.
//! Must not know: protocols.
//!
//! The accept loop waits only for the next connection. When file descriptors run out, the loop evicts a silent
//! connection and backs off. Silent connections also give way when users need their memory.

use crate::net::admission::{AcceptDecision, Admission, Entrant};
use crate::net::connection::{Bounds, Connection, End, Outcome};
use crate::net::driver::{Arrival, Driver};
use crate::net::linger;
use crate::net::listener::{Advertiser, Bound, Endpoint};
use crate::net::proxy::Incoming;
use crate::net::published_ports::Forwarders;
use crate::net::request_memory::RequestMemory;
use crate::net::tls::{Offer, Tls};
use crate::node::Node;
use contract::memory::{self, Budget, Charge, Size};
use contract::settings::Values;
use contract::{Head, NodeInfo, Peer, Session, Stream};
use kernel::telemetry::refusal::Requester;
use ops::metrics::CloseReason;
use secrets::random;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};

/// Backoff after `accept` fails for lack of file descriptors or memory.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// The memory of an idle connection beside its driver: the task, the socket's registration, the mailbox, table entries.
const CONNECTION_BYTES: usize = 2048;
const TLS_BYTES: usize = 8192;
/// Users may overdraw the memory of silent connections for this long.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(100);

/// State shared by all listeners.
pub struct Shared {
    pub node: Arc<Node>,
    pub admission: Admission,
    /// The memory for sessions. A head reaches this budget only through its client's [`Peer`].
    pub sessions: Budget,
    pub memory: Arc<RequestMemory>,
    pub info: NodeInfo,
    /// One permit for each socket that may linger after its connection.
    pub lingering: Semaphore,
    /// Turns true when the listeners must close.
    pub stop: watch::Sender<bool>,
}

/// An admitted connection whose session is open.
struct Accepted<S: Session> {
    stream: TcpStream,
    driver: Driver<S>,
    counted: AdmissionGuard,
}

/// Configures a head and starts to accept clients on its listeners.
pub type Serve = fn(&Values, Vec<Bound>, &Arc<Shared>);

/// The [`Serve`] of a head. Connections run on the concrete type.
pub fn serve<H: Head>(values: &Values, listeners: Vec<Bound>, shared: &Arc<Shared>) {
    spawn(&H::new(values, &shared.info), listeners, shared);
}

/// Serves a head on each listener.
pub(crate) fn spawn<H: Head>(head: &H, listeners: Vec<Bound>, shared: &Arc<Shared>) {
    for listener in listeners {
        shared.node.runtime.spawn(run(listener, head.clone(), shared.clone()));
    }
}

/// Accepts clients until the node stops.
async fn run<H: Head>(Bound { mut socket, endpoint }: Bound, mut head: H, shared: Arc<Shared>) {
    let mut settings_edition = 0;
    let mut advertiser = Advertiser::new(head.clone(), endpoint.clone());
    let forwarders = Forwarders::find(&shared.node.settings.current().loaded.settings);
    let mut stop = shared.stop.subscribe();
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok(incoming) => {
                if let Some(values) = shared.node.settings.newer_than(&mut settings_edition) {
                    head.reconfigure(&values, &shared.info);
                    advertiser = Advertiser::new(head.clone(), endpoint.clone());
                }
                let open = |local, peer: &Peer| {
                    let dialled = forwarders.as_ref().map_or(local, |known| known.dialled(local, peer.address));
                    advertiser.head_at(dialled).open(peer)
                };
                if let Some(accepted) = admit(&shared, &endpoint, incoming, open) {
                    start(accepted, endpoint.tls.as_ref(), Bounds { output_bytes_max: head.unsent_bytes_max() });
                }
            }
            Err(error) => {
                shared.node.metrics.accept_failures.add(1);
                // A peer that disconnected before `accept` needs no backoff.
                if !matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) {
                    let requester = Requester { protocol: Some(endpoint.protocol.name), ..Requester::default() };
                    requester.refused("new connections", "open files", format_args!("delayed: {error}"));
                    shared.admission.free_capacity(None, "open files");
                    tokio::time::sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }
}

/// Evicts silent connections whose memory users have taken. Never returns.
pub async fn reclaim(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(RECLAIM_INTERVAL).await;
        let mut excess_bytes = shared.sessions.unauthenticated_excess_bytes();
        while excess_bytes > 0
            && let Some(bytes) = shared.admission.free_capacity(None, shared.sessions.setting())
        {
            shared.node.metrics.connections_evicted.add(1);
            excess_bytes = excess_bytes.saturating_sub(bytes);
        }
    }
}

/// Applies the connection limits. `None` means that the node refused the client.
fn admit<S: Session>(
    shared: &Arc<Shared>,
    endpoint: &Arc<Endpoint>,
    Incoming { stream, peer, certificate }: Incoming,
    open: impl FnOnce(IpAddr, &Peer) -> S,
) -> Option<Accepted<S>> {
    let node = &shared.node;
    let local = stream.local_addr().unwrap_or(endpoint.address);
    let network = memory::network(peer.ip());
    let memory = shared.sessions.open(peer.ip(), endpoint.protocol.name);
    let blamed = (4 * memory.owner_bytes() > shared.sessions.unauthenticated_bytes()).then_some(network);
    let mut charge = memory.charge();
    if !reserve::<S>(shared, endpoint, &mut charge, blamed) {
        node.metrics.connections_refused.add(1);
        return None;
    }
    let (connection, mailbox) = node.mailboxes.join();
    let entrant = Entrant { network, mailbox: mailbox.clone(), memory: memory.clone() };
    match shared.admission.enter(&entrant, node.connection_limits.logged_in(network), blamed) {
        AcceptDecision::Admitted => {}
        AcceptDecision::AdmittedByEviction => node.metrics.connections_evicted.add(1),
        AcceptDecision::Refused => {
            node.mailboxes.leave(connection);
            node.metrics.connections_refused.add(1);
            return None;
        }
    }
    node.metrics.connections_accepted.add(1);
    let counted = AdmissionGuard { shared: shared.clone(), entrant, _charge: charge };
    // Nagle's algorithm would delay small answers.
    let _ = stream.set_nodelay(true);
    let now = node.clock.now();
    let requires_credentials =
        node.logins.implicit_user(&node.catalog.load().access, peer.ip(), &endpoint.login).is_none();
    let client = Peer {
        connection,
        address: peer.ip(),
        port: peer.port(),
        local_port: local.port(),
        is_encrypted: endpoint.tls.as_ref().is_some_and(|offer| !offer.allows_plaintext()),
        requires_credentials,
        seed: random::seed(),
        now,
        memory,
    };
    let session = open(local.ip(), &client);
    let arrival = Arrival { endpoint: endpoint.clone(), peer, local, since_ms: now.wall_ms, memory: client.memory };
    let mut driver = Driver::new(node.clone(), session, mailbox, arrival);
    if let Some(name) = certificate {
        driver.certify(now, super::certificate::Subject::of_common_name(&name));
    }
    Some(Accepted { stream, driver, counted })
}

/// Pays for a new connection. When memory is short, the connection takes the place of a silent connection.
fn reserve<S: Session>(shared: &Shared, endpoint: &Endpoint, charge: &mut Charge, blamed: Option<IpAddr>) -> bool {
    let bytes = size_of::<Driver<S>>() + CONNECTION_BYTES + endpoint.tls.as_ref().map_or(0, |_| TLS_BYTES);
    let is_short =
        shared.sessions.unauthenticated_excess_bytes() > 0 || !charge.memory().has_capacity(Size::Small, bytes);
    if is_short && shared.admission.free_capacity(blamed, shared.sessions.setting()).is_some() {
        shared.node.metrics.connections_evicted.add(1);
        charge.resize(bytes);
    }
    charge.try_resize(bytes).is_ok()
}

fn start<S: Stream>(Accepted { stream, driver, counted }: Accepted<S>, tls: Option<&Offer>, bounds: Bounds) {
    let tls = match tls.map(Tls::new) {
        None => None,
        Some(Some(tls)) => Some(Box::new(tls)),
        Some(None) => return counted.ended(End::Fault("cannot set up TLS".to_owned())),
    };
    let shared = counted.shared.clone();
    let node = shared.node.clone();
    let memory = shared.memory.share(driver.memory());
    // A socket must register with the event loop that will poll it.
    let stream = stream.into_std();
    let open = move || Ok(Box::new(Connection::new(node, TcpStream::from_std(stream?)?, tls, driver, bounds, memory)));
    carry(counted, Box::new(open));
}

/// Registers a connection with the current event loop.
type Arrive<S> = Box<dyn FnOnce() -> io::Result<Box<Connection<S>>> + Send>;

/// Runs a connection and follows its migrations between event loops.
///
/// The task holds only boxes, because a future keeps room for each value that it has ever owned.
fn carry<S: Stream>(counted: AdmissionGuard, arrive: Arrive<S>) {
    let node = counted.shared.node.clone();
    node.loops.carry(async move {
        let mut connection = match arrive() {
            Ok(connection) => connection,
            Err(error) => return counted.ended(End::Socket(error)),
        };
        match connection.run().await {
            Outcome::Ended(end) => {
                if let End::Socket(_) = end {
                    Box::pin(connection.finish_appends()).await;
                }
                let shared = counted.shared.clone();
                let socket = connection.into_socket(&end);
                counted.ended(end);
                if let Some(socket) = socket {
                    tokio::spawn(close(shared, socket));
                }
            }
            Outcome::Migrates => carry(counted, Box::new(|| connection.arrive().map(|()| connection))),
        }
    });
}

/// Gives the client time to read the last answer.
async fn close(shared: Arc<Shared>, mut socket: TcpStream) {
    if let Ok(_permit) = shared.lingering.try_acquire() {
        // The socket closes whatever the outcome.
        let _ =
            tokio::time::timeout(linger::TIME_MAX, poll_fn(|context| linger::poll_close(&mut socket, context))).await;
    }
}

/// Removes the connection from the counts on drop, even after a panic.
struct AdmissionGuard {
    shared: Arc<Shared>,
    entrant: Entrant,
    _charge: Charge,
}

impl AdmissionGuard {
    fn ended(self, end: End) {
        let metrics = &self.shared.node.metrics;
        let peer = self.entrant.memory.address();
        match end {
            End::Closed | End::Visits => metrics.closed(CloseReason::Done),
            End::Evicted => metrics.closed(CloseReason::Evicted),
            End::Socket(error) => {
                metrics.closed(CloseReason::Lost);
                tracing::debug!(%peer, %error, "connection lost");
            }
            End::Reconnect(reason) => {
                metrics.closed(CloseReason::Done);
                self.entrant.memory.asked_to_reconnect(&reason);
            }
            End::Fault(reason) => {
                metrics.closed(CloseReason::Fault);
                self.entrant.memory.refused("a connection", "protocol", format_args!("closed: {reason}"));
            }
        }
    }
}

impl Drop for AdmissionGuard {
    fn drop(&mut self) {
        self.shared.admission.leave(&self.entrant);
    }
}
