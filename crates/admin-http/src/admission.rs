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
//! - A user with few connections keeps them on a full listener. A new connection would wait behind the whole flood.

use contract::memory::network;
use model::shares::{Usage, largest_owner};
use ops::admin::Admin;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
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
/// each other. A flooded listener thus admits at most about 1,000 connections a second.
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
#[derive(Clone)]
pub struct Admission {
    permits: Arc<Semaphore>,
    /// Lock this list before a connection's state.
    connections: Arc<Mutex<Vec<Weak<Connection>>>>,
}

/// One connection, as its socket, its handler and the listener share it.
pub struct Connection {
    pub state: Mutex<State>,
    network: IpAddr,
    evicted: Notify,
    admission: Admission,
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
    /// The latest request has waited, or has got its answer, without a login.
    was_anonymous: bool,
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
        Admission { permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)), connections: Arc::default() }
    }

    /// Waits until the listener has room for a connection from `address`.
    pub async fn enter(&self, address: IpAddr) -> Arc<Connection> {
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
        let state = Mutex::new(State {
            owner: Owner::Address(network),
            phase: Phase::Idle,
            deadline: Some(since + FIRST_HEAD_MAX),
            waker: None,
            head_bytes: 0,
            since,
            was_anonymous: false,
            permit,
        });
        let connection = Arc::new(Connection { state, network, evicted: Notify::new(), admission: self.clone() });
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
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
        self.connections.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.state.lock().since -= GRACE);
        self.evict();
    }

    fn candidates(&self) -> Vec<Candidate> {
        let connections = self.connections.lock();
        let candidates = connections.iter().filter_map(Weak::upgrade).filter_map(|connection| {
            let state = Some(connection.state.lock()).filter(|state| state.is_evictable())?;
            let State { phase, since, .. } = *state;
            Some(Candidate { owner: state.owner.clone(), phase, since, connection: connection.clone() })
        });
        candidates.collect()
    }

    /// True if `owner` holds fewer evictable connections than the average party. The largest party never does.
    fn is_below_average(&self, owner: &Owner) -> bool {
        let candidates = self.candidates();
        let parties = || candidates.iter().map(|it| it.owner.party());
        let Usage { total, own } = Usage::count(parties(), owner.party());
        let party_count = parties().collect::<BTreeSet<_>>().len() as u64;
        own < total / party_count.max(1)
    }

    /// `None` while all connections of the largest owner are within their grace.
    fn choose_victim(&self) -> Option<Arc<Connection>> {
        let candidates = self.candidates();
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
        let mut was_anonymous = false;
        let mut handler = pin!(handler);
        let handler = poll_fn(|context| {
            let step = handler.as_mut().poll(context);
            was_anonymous |= self.state.lock().owner.party().is_none();
            step
        });
        let answer = tokio::select! {
            biased;
            () = self.evicted.notified() => None,
            answer = handler => Some(answer),
        };
        let mut state = self.state.lock();
        let timeout = if state.is_evicted() { REFUSAL_TIME_MAX } else { IDLE_MAX };
        state.begin(Phase::Idle, Some(timeout));
        state.was_anonymous = was_anonymous;
        answer
    }

    /// Protects the request from eviction until its answer. False if the eviction came first.
    pub fn begin_operation(&self) -> bool {
        let mut state = self.state.lock();
        state.phase = Phase::Running;
        !state.is_evicted()
    }

    /// True if the connection must close after its answer.
    ///
    /// A client that keeps sending requests is always within its grace, so a full listener could never evict it. Every
    /// connection that eviction may be waiting for therefore closes by itself: those of the large parties, and those
    /// whose request counted as anonymous. The latter include a request that has waited for a valid login, because a
    /// user with slow logins fills the listener without ever looking large.
    pub fn must_close(&self) -> bool {
        let state = self.state.lock();
        if state.is_evicted() {
            return true;
        }
        let was_anonymous = state.was_anonymous;
        let owner = state.owner.clone();
        drop(state);
        self.admission.permits.available_permits() == 0 && (was_anonymous || !self.admission.is_below_average(&owner))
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
        let admission = Admission::new();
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

    /// Opens `count` connections, on each of which `user` logs in at once.
    async fn connect(admission: &Admission, user: &str, count: usize) -> Vec<Arc<Connection>> {
        let mut connections = Vec::new();
        for _ in 0..count {
            let connection = admission.enter([192, 0, 2, 0].into()).await;
            connection.serve(async { connection.state.lock().owner = Owner::User(user.into()) }).await;
            connections.push(connection);
        }
        connections
    }

    #[tokio::test]
    async fn a_full_listener_closes_the_connections_of_large_users_and_of_anonymous_requests() {
        let admission = Admission::new();
        let ann = connect(&admission, "ann", 3).await;
        let eve = connect(&admission, "eve", CONNECTIONS_MAX - 4).await;
        ann[1].serve(async {}).await;
        let slow_login = async {
            tokio::task::yield_now().await;
            ann[2].state.lock().owner = Owner::User("ann".into());
        };
        ann[2].serve(slow_login).await;
        assert!(!ann.iter().chain(&eve).any(|it| it.must_close()), "the listener has room");
        let bob = connect(&admission, "bob", 1).await;
        assert!(!ann[0].must_close() && !bob[0].must_close());
        assert!(ann[1].must_close() && ann[2].must_close());
        assert!(eve.iter().all(|it| it.must_close()));
    }

    #[tokio::test]
    async fn a_listener_that_is_full_of_small_users_closes_all_connections() {
        let admission = Admission::new();
        let mut connections = connect(&admission, "ann", 2).await;
        for number in 2..CONNECTIONS_MAX {
            connections.extend(connect(&admission, &number.to_string(), 1).await);
        }
        assert!(connections.iter().all(|it| it.must_close()));
    }
}
