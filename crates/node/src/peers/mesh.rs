// SPDX-License-Identifier: Apache-2.0
//! Keeps connections to all running peers.
//!
//! Each node dials every peer to send its own beats, so each node notices a closed port. The node with the lower id
//! also dials the pair's links for data and for requests.
//!
//! Owns: the inner port, the tasks of all connections, and the bounds on callers that have proven nothing yet.
//! Must not know: the meaning of beats or data.

use super::handshake::{Caller, Credentials, Lane, Stream};
use super::link::{Bounds, Link, LinkHandler};
use super::requests;
use crate::bucket::replica::Replica;
use bytes::Bytes;
use cluster::members::{Message, NodeState, Profile, View};
use kernel::telemetry::refusal::Requester;
use model::NodeId;
use ops::Metrics;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// A further caller evicts the oldest unfinished handshake. rustls buffers at most 64 KiB for each handshake.
const HANDSHAKES_MAX: usize = 128;
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// An unknown caller waits this long for the read of its node object.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(3);
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The first warning waits longer than the verdict on a dead peer usually takes.
const WARN_FIRST: Duration = Duration::from_secs(3);
const WARN_AGAIN: Duration = Duration::from_secs(60);
/// The bound on one beat, and on a peer's unsent beats. A beat takes about 80 bytes for each shard.
const BEAT_BYTES_MAX: usize = 256 << 10;

/// An observation for the membership machine. Every kind recurs, so a full channel may drop the observation.
pub enum Observation {
    Message(NodeId, Message),
    Refused(NodeId),
    Unauthenticated(NodeId),
}

/// The parts that a mesh works with.
pub struct Wiring {
    pub local: NodeId,
    pub credentials: Credentials,
    pub bounds: Bounds,
    pub metrics: Arc<Metrics>,
    pub handler: Arc<dyn LinkHandler>,
    pub requests: Arc<dyn LinkHandler>,
    pub observed: mpsc::Sender<Observation>,
}

pub struct Mesh {
    wiring: Wiring,
    peers: Mutex<HashMap<NodeId, Peer>>,
    peer_added: Notify,
    /// The peers close their connections to a node that has left, and would take its next call for an intruder's.
    has_left: AtomicBool,
    /// A link holds its lock from `up` to `down`, so the links of two processes with one id cannot overlap.
    turns: Mutex<HashMap<(NodeId, Lane), PeerLock>>,
}

type PeerLock = Arc<tokio::sync::Mutex<()>>;

/// The connections to one process. Dropping the value closes the connections.
struct Peer {
    profile: Arc<Profile>,
    beats: Option<Link>,
    _dialers: Vec<Task>,
    accepted: HashMap<Lane, Task>,
}

/// A task that ends with its handle.
struct Task(JoinHandle<()>);

/// Closes a link and reports the link's end, also if the link's task is aborted.
struct Closer<'a>(&'a Link, Option<&'a dyn LinkHandler>);

/// The source of incoming links.
pub enum ClusterPort {
    Own(TcpListener),
    /// The replicated store listens before the node joins, and passes on the connections that are not its own.
    Shared(Arc<Replica>),
}

impl ClusterPort {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            ClusterPort::Own(listener) => listener.local_addr(),
            ClusterPort::Shared(replica) => Ok(replica.bound),
        }
    }

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            ClusterPort::Own(listener) => listener.accept().await,
            ClusterPort::Shared(replica) => replica.accept().await,
        }
    }
}

impl Mesh {
    pub fn start(wiring: Wiring, listener: ClusterPort) -> Arc<Mesh> {
        let mesh = Arc::new(Mesh {
            wiring,
            peers: Mutex::default(),
            peer_added: Notify::new(),
            has_left: AtomicBool::new(false),
            turns: Mutex::default(),
        });
        tokio::spawn(mesh.clone().accept(listener));
        mesh
    }

    /// Connects to the running peers of `view`, and disconnects from all other processes.
    pub fn follow(self: &Arc<Mesh>, view: &View) {
        let own = view.nodes.get(&self.wiring.local);
        self.has_left.store(own.is_some_and(|own| own.state == NodeState::Left), Ordering::Relaxed);
        let running = view.nodes.iter().filter(|(id, node)| **id != self.wiring.local && node.state.is_running());
        let mut peers = self.peers.lock();
        peers.retain(|id, peer| running.clone().any(|(other, node)| other == id && node.profile == peer.profile));
        for (&id, node) in running {
            peers.entry(id).or_insert_with(|| {
                let lanes = [Lane::Beats, Lane::Data, Lane::PeerRequests].into_iter();
                let lanes = lanes.filter(|lane| *lane == Lane::Beats || self.wiring.local < id);
                let dialers = lanes.map(|lane| Task(tokio::spawn(self.clone().dial(id, node.profile.clone(), lane))));
                Peer { profile: node.profile.clone(), beats: None, _dialers: dialers.collect(), accepted: [].into() }
            });
        }
        self.peer_added.notify_waiters();
    }

    /// Drops the message if the peer has no connection or does not read.
    pub fn send(&self, to: NodeId, message: &Message) {
        let link = self.peers.lock().get(&to).and_then(|peer| peer.beats.clone());
        if let Some(link) = link.filter(|link| link.queued_bytes() < BEAT_BYTES_MAX) {
            link.send(message.encode());
        }
    }

    fn tell(&self, observed: Observation) {
        let _ = self.wiring.observed.try_send(observed);
    }

    /// Runs `change` if the running process of node `id` has this fingerprint.
    fn with_peer<T>(&self, id: NodeId, fingerprint: &str, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        self.peers.lock().get_mut(&id).filter(|peer| peer.profile.fingerprint == fingerprint).map(change)
    }

    async fn dial(self: Arc<Mesh>, peer: NodeId, profile: Arc<Profile>, lane: Lane) {
        while let Some(stream) = self.connect(peer, &profile, lane).await {
            let link = self.link(peer, lane);
            if lane == Lane::Beats {
                self.with_peer(peer, &profile.fingerprint, |peer| peer.beats = Some(link.clone()));
            }
            self.clone().carry(link, lane, stream).await;
            sleep(RETRY_FIRST).await;
        }
    }

    /// Tries until it succeeds, or until this node has left the cluster.
    async fn connect(&self, peer: NodeId, profile: &Profile, lane: Lane) -> Option<Stream> {
        let mut wait = RETRY_FIRST;
        let mut warn_at = Instant::now() + WARN_FIRST;
        while !self.has_left.load(Ordering::Relaxed) {
            let dialing = self.wiring.credentials.dial(self.wiring.local, lane, profile);
            let error = match in_time(dialing).await {
                Ok(stream) => return Some(stream),
                Err(error) => error,
            };
            if error.kind() == io::ErrorKind::ConnectionRefused && lane == Lane::Beats {
                self.tell(Observation::Refused(peer));
            }
            // The other lanes warn of the same fault.
            if Instant::now() >= warn_at && lane != Lane::PeerRequests {
                warn_at = Instant::now() + WARN_AGAIN;
                let address = &profile.address;
                let advice = advice(&profile.address);
                tracing::warn!(?lane, "cannot reach node {peer} at {address}: {error}. {advice}");
            }
            sleep(wait).await;
            wait = RETRY_MAX.min(wait * 2);
        }
        None
    }

    async fn accept(self: Arc<Mesh>, listener: ClusterPort) {
        let mut handshakes = VecDeque::<Task>::new();
        loop {
            let Ok((socket, address)) = listener.accept().await else {
                self.wiring.metrics.accept_failures.add(1);
                sleep(RETRY_FIRST).await;
                continue;
            };
            handshakes.retain(|task| !task.0.is_finished());
            if handshakes.len() == HANDSHAKES_MAX {
                handshakes.pop_front();
                self.wiring.metrics.cluster.refusals.add(1);
            }
            handshakes.push_back(Task(tokio::spawn(self.clone().admit(socket, address))));
        }
    }

    async fn admit(self: Arc<Mesh>, socket: TcpStream, address: SocketAddr) {
        match in_time(self.wiring.credentials.answer(socket, |caller| self.is_published(caller))).await {
            Ok((Caller { node, lane, fingerprint }, stream)) => {
                let carrying = self.clone().carry(self.link(node, lane), lane, stream);
                // A peer dials again only after giving up its earlier connection.
                self.with_peer(node, &fingerprint, |peer| peer.accepted.insert(lane, Task(tokio::spawn(carrying))));
            }
            Err(error) => {
                self.wiring.metrics.cluster.refusals.add(1);
                // A node that stops and a load balancer's health check both hang up, and nobody has refused them.
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
                    return tracing::debug!(%address, %error, "a caller of the cluster port hung up");
                }
                let caller = Requester { address: Some(address.ip()), ..Requester::default() };
                caller.refused("the cluster port", "cluster membership", format_args!("refused: {error}"));
            }
        }
    }

    async fn is_published(&self, caller: Caller) -> bool {
        let deadline = Instant::now() + LOOK_UP_TIME_MAX;
        while Instant::now() < deadline {
            let added = self.peer_added.notified();
            if self.with_peer(caller.node, &caller.fingerprint, |_| ()).is_some() {
                return true;
            }
            // Unauthenticated clients get only half of the channel, so unauthenticated clients cannot crowd out beats.
            if self.wiring.observed.capacity() > self.wiring.observed.max_capacity() / 2 {
                self.tell(Observation::Unauthenticated(caller.node));
            }
            let _ = timeout(2 * RETRY_FIRST, added).await;
        }
        false
    }

    fn link(&self, peer: NodeId, lane: Lane) -> Link {
        let bounds = match lane {
            Lane::Beats => Bounds { frame_bytes_max: BEAT_BYTES_MAX, queued_bytes_max: u64::MAX, ..self.wiring.bounds },
            Lane::Data => self.wiring.bounds,
            Lane::PeerRequests => {
                Bounds { frame_bytes_max: requests::FRAME_BYTES_MAX, queued_bytes_max: u64::MAX, ..self.wiring.bounds }
            }
        };
        Link::new(peer, bounds, self.wiring.metrics.clone())
    }

    async fn carry(self: Arc<Mesh>, link: Link, lane: Lane, stream: Stream) {
        match lane {
            Lane::Beats => self.carry_beats(&link, stream).await,
            Lane::Data => {
                let cause = self.carry_for(&*self.wiring.handler, lane, &link, stream).await;
                self.wiring.metrics.cluster.link_breaks.add(1);
                tracing::info!(%cause, "the link to node {} broke", link.peer());
            }
            Lane::PeerRequests => {
                let cause = self.carry_for(&*self.wiring.requests, lane, &link, stream).await;
                tracing::debug!(node = link.peer().0, %cause, "a connection for questions ended");
            }
        }
    }

    async fn carry_beats(&self, link: &Link, stream: Stream) {
        let peer = link.peer();
        let _closer = Closer(link, None);
        let deliver = |frames: Vec<Bytes>| {
            let messages = frames.iter().filter_map(|frame| Message::decode(frame));
            messages.for_each(|message| self.tell(Observation::Message(peer, message)));
        };
        let cause = link.run(stream, deliver).await;
        tracing::debug!(node = peer.0, %cause, "a connection for beats ended");
    }

    /// Returns the cause of the link's end.
    async fn carry_for(&self, handler: &dyn LinkHandler, lane: Lane, link: &Link, stream: Stream) -> io::Error {
        let peer = link.peer();
        let turn = self.turns.lock().entry((peer, lane)).or_default().clone();
        let _turn = turn.lock().await;
        let _closer = Closer(link, Some(handler));
        if lane == Lane::Data {
            tracing::info!("linked to node {peer}");
        }
        handler.up(link.clone());
        link.run(stream, |frames| handler.frames(peer, frames)).await
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Drop for Closer<'_> {
    fn drop(&mut self) {
        self.0.close();
        if let Some(handler) = self.1 {
            handler.down(self.0.peer());
        }
    }
}

async fn in_time<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(HANDSHAKE_TIME_MAX, handshake).await?
}

fn advice(address: &str) -> &'static str {
    if address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback()) {
        "If that node runs on another machine, start every node with --cluster 0.0.0.0:PORT"
    } else {
        "Check the firewall, and cluster.bind and cluster.advertise of that node"
    }
}
