// SPDX-License-Identifier: Apache-2.0
//! Gives every HTTP connection an owner, and decides which connection a full listener evicts.
//!
//! ```text
//! Idle --head--> Waiting (login, body, turn) --turn--> Running --answer--> Sending --> Idle
//! ```
//! A request holds nothing but its connection until its operation gets a turn (`turns.rs`). Until then the listener can
//! take that connection back, so nothing that a client waits for, or makes the node wait for, costs another owner.
//! Anybody may fill a listener, and each newcomer then evicts from the owner who holds the most ([`model::shares`]).
//!
//! Must not know: sockets, paths, or how a login is verified.
//! Invariants:
//! - Nothing interrupts a running operation, because its answer may carry settled messages.
//! - The turns are far fewer than the connections, so a full listener always has a connection to evict.
//! - A request with the operator's token is never evicted.

use contract::memory::network;
use model::shares::largest_owner;
use ops::admin::Admin;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Each listener has this many connections, so a flood on a public port cannot reach a port on loopback.
const CONNECTIONS_MAX: usize = 256;
/// A new connection has this long to send the head of its first request.
pub const FIRST_HEAD_MAX: Duration = Duration::from_secs(5);
/// A connection has this long to read an answer and to send the head of its next request.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Eviction spares a new connection, request or answer for this long, so that the clients of one burst do not evict
/// each other. A flooded listener thus admits about 1,000 connections a second.
const GRACE: Duration = Duration::from_millis(250);
/// An evicted request has this long to take its refusal. The time is below [`GRACE`], so such sockets are fewer than
/// [`CONNECTIONS_MAX`].
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The party that answers for a connection and for its request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A client whose request has no verified login.
    Address(IpAddr),
    User(Arc<str>),
    /// The holder of the operator's token.
    Operator,
    /// The node's own SQL worker.
    Worker,
}

/// Among one owner's connections, eviction takes the earlier phases first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Idle,
    Waiting,
    Sending,
    Running,
}

/// The connections of one listener.
pub struct Admission {
    permits: Arc<Semaphore>,
    connections: Vec<Weak<Connection>>,
}

/// One connection, as its socket, its handler and the listener share it.
pub struct Connection {
    pub state: Mutex<State>,
    network: IpAddr,
    evicted: Notify,
}

pub struct State {
    pub owner: Owner,
    pub phase: Phase,
    /// The socket fails at this time. `None` while a handler runs.
    pub deadline: Option<Instant>,
    /// Makes the socket see a new deadline.
    pub waker: Option<Waker>,
    /// The received part of the next request's head.
    pub head_bytes: usize,
    since: Instant,
    /// `None` after the eviction.
    permit: Option<OwnedSemaphorePermit>,
}

/// A connection that eviction may take.
struct Candidate {
    owner: Owner,
    phase: Phase,
    since: Instant,
    connection: Arc<Connection>,
}

impl Owner {
    pub fn of(admin: &Admin) -> Owner {
        match admin.caller() {
            _ if admin.is_operator() => Owner::Operator,
            name if name.is_empty() => Owner::Worker,
            name => Owner::User(name.clone()),
        }
    }

    /// All clients without a login count as one party, `None`. Otherwise a stranger with many addresses would look
    /// smaller than a user with two connections.
    fn party(&self) -> Option<&Owner> {
        Some(self).filter(|owner| !matches!(owner, Owner::Address(_)))
    }
}

impl Admission {
    pub fn new() -> Admission {
        // No shares: `evict` takes permits back from the largest owner.
        Admission { permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)), connections: Vec::new() }
    }

    /// Waits until the listener has room for a connection from `address`.
    pub async fn enter(&mut self, address: IpAddr) -> Arc<Connection> {
        let permit = loop {
            if self.permits.available_permits() == 0 {
                self.evict();
            }
            if let Ok(Ok(permit)) = tokio::time::timeout(RETRY_INTERVAL, self.permits.clone().acquire_owned()).await {
                break Some(permit);
            }
        };
        let network = network(address);
        let since = Instant::now();
        let deadline = Some(since + FIRST_HEAD_MAX);
        let owner = Owner::Address(network);
        let state = State { owner, phase: Phase::Idle, deadline, waker: None, head_bytes: 0, since, permit };
        let connection = Arc::new(Connection { state: Mutex::new(state), network, evicted: Notify::new() });
        self.connections.retain(|connection| connection.strong_count() > 0);
        self.connections.push(Arc::downgrade(&connection));
        connection
    }

    fn evict(&self) {
        let Some(connection) = self.choose_victim() else { return };
        let mut state = connection.state.lock();
        // The operation may have started since the choice.
        if state.is_evictable() {
            state.permit = None;
            state.deadline = state.deadline.map(|_| state.since);
            state.waker.take().into_iter().for_each(Waker::wake);
            connection.evicted.notify_one();
        }
    }

    /// Evicts as a full listener would, once every connection has had its grace.
    #[cfg(test)]
    pub fn evict_after_grace(&self) {
        self.connections.iter().filter_map(Weak::upgrade).for_each(|it| it.state.lock().since -= GRACE);
        self.evict();
    }

    /// `None` while all connections of the largest owner are within their grace.
    fn choose_victim(&self) -> Option<Arc<Connection>> {
        let candidates = self.connections.iter().filter_map(Weak::upgrade).filter_map(|connection| {
            let state = Some(connection.state.lock()).filter(|state| state.is_evictable())?;
            let State { phase, since, .. } = *state;
            Some(Candidate { owner: state.owner.clone(), phase, since, connection: connection.clone() })
        });
        let candidates: Vec<Candidate> = candidates.collect();
        let (party, _) = largest_owner(candidates.iter().map(|it| (it.owner.party(), 1)))?;
        let of_party = candidates.iter().filter(|it| it.owner.party() == party);
        let (owner, _) = largest_owner(of_party.map(|it| (&it.owner, 1)))?;
        let due = candidates.iter().filter(|it| it.owner == *owner && it.since.elapsed() >= GRACE);
        due.min_by_key(|it| (it.phase, it.since)).map(|it| it.connection.clone())
    }
}

impl Connection {
    /// Runs the handler of one request. `None` if the connection was evicted before the request's operation began.
    pub async fn serve<T>(&self, handler: impl Future<Output = T>) -> Option<T> {
        self.state.lock().begin(Phase::Waiting, None);
        // A proxy sends the requests of many users on one connection.
        self.state.lock().owner = Owner::Address(self.network);
        let answer = tokio::select! {
            biased;
            () = self.evicted.notified() => None,
            answer = handler => Some(answer),
        };
        let mut state = self.state.lock();
        let timeout = if state.is_evicted() { REFUSAL_TIME_MAX } else { IDLE_MAX };
        state.begin(Phase::Idle, Some(timeout));
        answer
    }

    /// Protects the request from eviction until its answer. False if the eviction came first.
    pub fn begin_operation(&self) -> bool {
        let mut state = self.state.lock();
        state.phase = Phase::Running;
        !state.is_evicted()
    }

    /// True if the connection must close after its answer. On a full listener, a client that keeps sending requests
    /// would always be within its grace.
    pub fn must_close(&self) -> bool {
        self.state.lock().permit.as_ref().is_none_or(|permit| permit.semaphore().available_permits() == 0)
    }
}

impl State {
    pub fn is_evicted(&self) -> bool {
        self.permit.is_none()
    }

    fn is_evictable(&self) -> bool {
        let is_protected = self.phase == Phase::Running || (self.owner == Owner::Operator && self.phase != Phase::Idle);
        !is_protected && !self.is_evicted()
    }

    fn begin(&mut self, phase: Phase, timeout: Option<Duration>) {
        self.phase = phase;
        self.since = Instant::now();
        self.deadline = timeout.map(|timeout| self.since + timeout);
        self.head_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn eviction_takes_from_the_largest_owner_and_spares_operations_and_the_operator() {
        let stranger = |last| Owner::Address([192, 0, 2, last].into());
        let ann = || Owner::User("ann".into());
        let mut admission = Admission::new();
        let mut connections = Vec::new();
        for (owner, phase) in [
            (Owner::Operator, Phase::Waiting),
            (ann(), Phase::Running),
            (ann(), Phase::Sending),
            (ann(), Phase::Waiting),
            (stranger(1), Phase::Idle),
            (stranger(2), Phase::Waiting),
            (stranger(2), Phase::Idle),
        ] {
            let connection = admission.enter([192, 0, 2, 0].into()).await;
            connections.push(connection.clone());
            let mut state = connection.state.lock();
            (state.owner, state.phase) = (owner, phase);
            state.since -= GRACE;
        }
        for expected in [6, 3, 4, 2, 5] {
            admission.evict();
            assert_eq!(connections[expected].serve(async {}).await, None, "connection {expected}");
        }
        assert!(admission.choose_victim().is_none());
        assert!(!connections[3].begin_operation());
    }
}
