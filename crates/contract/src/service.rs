// SPDX-License-Identifier: Apache-2.0
//! A session without a client, which works for the namespaces of one shard and may call HTTP endpoints.
//!
//! ```text
//! endpoint <- driver <- HttpRequest <- Service -> Submission -> any shard
//! ```
//! Must not know: the purpose of a service, or how a driver makes a request.
//!
//! A driver follows rules 1, 2 and 4 of [`Session`], and these rules:
//! 1. It opens one session for each shard that its node owns, and drops the session when the shard leaves. The old
//!    owner's session may still run for a moment beside the new owner's session.
//! 2. It calls [`Session::handle_timeout`] after opening, and after each change of users or grants.
//! 3. It passes [`crate::Event::ShardLost`] on only for other shards. For its own shard, it opens a new session.
//! 4. It opens a new session soon after [`Session::poll_close`], or after a panic.
//! 5. It answers each request exactly once. Dropping the session abandons the open requests.
//! 6. It asks no login request and applies no quota. The session gives each command the rights of some user.
//! 7. It never pauses the session, which must bound its own commands in flight.

use crate::memory::Budget;
use crate::session::{CallId, Session};
use crate::settings::Values;
use bytes::Bytes;
use model::batch::Record;
use model::{ConnectionId, NamespaceId, Now, ShardId};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The requests that all services of a node have open at once.
pub const REQUESTS_MAX: usize = 512;
/// A driver reads no more of an answer's body.
pub const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// Opens one of a service's sessions.
pub type Open = fn(&Opening) -> Box<dyn Service>;

/// Takes a purpose and a text that the master key has sealed for that purpose. `None` if the text does not open.
pub type Unseal = Arc<dyn Fn(&str, &str) -> Option<String> + Send + Sync>;

/// A session that the node runs by itself.
pub trait Service: Session {
    /// The next request. The session keeps one [`Slot`] for each request until the response arrives.
    fn poll_request(&mut self) -> Option<(CallId, HttpRequest)> {
        None
    }

    /// Ends a request. Every status is a response, even a redirect.
    fn handle_response(&mut self, _now: Now, _catalog: &kernel::Catalog, _call: CallId, _outcome: Outcome) {}
}

/// Everything that a new session gets from its driver.
#[derive(Clone)]
pub struct Opening {
    pub shard: ShardId,
    /// The kernel's id for this session. Every context that the session submits must name this connection.
    pub connection: ConnectionId,
    pub seed: u64,
    pub now: Now,
    /// The values of all settings.
    pub values: Arc<Values>,
    /// The node's memory for sessions. [`Budget::open_for`] charges the user for whom the session works.
    pub memory: Budget,
    pub slots: Slots,
    pub unseal: Unseal,
    pub decode: DecodeValue,
}

/// Reads a record's value by the schema that the record names in the namespace's registry. Never blocks.
pub type DecodeValue = Arc<dyn Fn(NamespaceId, &Record<'_>) -> SchemaDecoding + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaDecoding {
    /// The record names no schema.
    Unnamed,
    Json(String),
    /// The registry lacks the schema, or the value does not fit that schema.
    Unfit,
    /// The driver is fetching the schema. Ask again soon.
    Pending,
}

impl Opening {
    /// For tests: no settings, no limit on memory, no schemas, and every sealed text opens as itself.
    pub fn plain(shard: ShardId, connection: ConnectionId, seed: u64, now: Now) -> Opening {
        Opening {
            shard,
            connection,
            seed,
            now,
            values: Arc::default(),
            memory: Budget::new("", usize::MAX),
            slots: Slots::default(),
            unseal: Arc::new(|_, sealed| Some(sealed.to_owned())),
            decode: Arc::new(|_, _| SchemaDecoding::Unnamed),
        }
    }
}

/// A `POST`. The URL and the headers may hold secrets, so `Debug` shows neither.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpRequest {
    pub url: Arc<str>,
    /// The driver adds `host`, `content-length` and `user-agent`, and drops headers that steer the connection.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
    /// For everything from the search for the host's address to the last byte of the answer.
    pub timeout_ms: u64,
    /// The driver keeps this much of the answer's body, and at most [`ANSWER_BYTES_MAX`].
    pub answer_bytes_max: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    /// The names are in lowercase.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
    /// True if `body` lacks the end of the answer: the body was too long or too slow, or the connection broke.
    pub is_cut: bool,
}

/// The reason why a request got no response. No text repeats the URL's path, query or password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Nothing was sent, because the node must not reach the address, or the request is malformed.
    Refused(String),
    /// The endpoint may have got the request.
    Timeout,
    /// The endpoint may have got the request.
    Network(String),
}

pub type Outcome = Result<HttpResponse, Failure>;

/// Shares a node's [`REQUESTS_MAX`] requests, so that slow endpoints cannot take them all. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Slots(Arc<[AtomicUsize; 3]>);

/// The right to one open request. Dropping the slot frees it.
#[derive(Debug)]
pub struct Slot {
    slots: Slots,
    part: usize,
}

/// The status of the endpoint that wants a slot. Each status has a part of the slots to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointStatus {
    /// The endpoint works, as far as the session knows, and has this many open requests.
    Working { open_count: usize },
    /// The endpoint's last request failed.
    Failing,
}

impl Slots {
    /// The parts: for an endpoint's only request, for its further requests, and for failing endpoints.
    const PARTS: [usize; 3] = [REQUESTS_MAX * 3 / 8, REQUESTS_MAX / 2, REQUESTS_MAX / 8];

    /// `None` means that the caller must try again later. Another session's free slot causes no event.
    ///
    /// An endpoint gets a further request only while more slots are free than the endpoint has taken.
    pub fn try_take(&self, status: EndpointStatus) -> Option<Slot> {
        let take = |part: usize, spared_count: usize| {
            let more = |count| (count + spared_count < Slots::PARTS[part]).then_some(count + 1);
            self.0[part].try_update(Relaxed, Relaxed, more).ok().map(|_| Slot { slots: self.clone(), part })
        };
        match status {
            EndpointStatus::Working { open_count: 0 } => take(0, 0).or_else(|| take(1, 0)),
            EndpointStatus::Working { open_count } => take(1, open_count),
            EndpointStatus::Failing => take(2, 0),
        }
    }

    pub fn taken_count(&self) -> usize {
        self.0.iter().map(|count| count.load(Relaxed)).sum()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.0[self.part].fetch_sub(1, Relaxed);
    }
}

impl HttpResponse {
    /// The first value of the header with this lowercase name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }
}

impl fmt::Debug for HttpRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpRequest of {} bytes", self.body.len())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Refused(why) => f.write_str(why),
            Failure::Timeout => f.write_str("the receiver did not answer in time"),
            Failure::Network(why) => write!(f, "the request failed: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_and_failing_endpoints_leave_a_slot_for_a_working_endpoint() {
        let slots = Slots::default();
        let mut held = Vec::new();
        for _ in 0..150 {
            held.extend((0..16).map_while(|open_count| slots.try_take(EndpointStatus::Working { open_count })));
        }
        held.extend(std::iter::from_fn(|| slots.try_take(EndpointStatus::Failing)));
        assert!(slots.try_take(EndpointStatus::Working { open_count: 0 }).is_some());
        held.extend(std::iter::from_fn(|| slots.try_take(EndpointStatus::Working { open_count: 0 })));
        assert_eq!((held.len(), slots.taken_count()), (REQUESTS_MAX, REQUESTS_MAX));
        held.clear();
        assert_eq!(slots.taken_count(), 0);
    }
}
