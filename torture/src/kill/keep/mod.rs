// SPDX-License-Identifier: Apache-2.0
//! Keepers: clients that each modify their own objects, one request at a time, and verify them after every fault.
//!
//! Owns: a keeper's lifecycle across faults, and when it verifies.
//! Must not know: the objects ([`Keeper`]) or the protocol ([`Link`]).
//!
//! No other client touches a keeper's objects, so its model is exact. Acknowledged changes must persist. The one change
//! that a fault left unanswered must be applied completely or not at all, and the first observation decides which. A
//! keeper verifies after each restart, occasionally in between, and at the end.

pub mod channel;
mod consumers;
pub mod groups;
pub mod keyed;
pub mod letters;
pub mod routes;
pub mod settings;
pub mod shares;
pub mod stamped;
pub mod timed;
pub mod tokens;
pub mod topics;
pub mod transactions;
pub mod writer;

use super::shared::Shared;
use bytes::Bytes;
use checker::rng::Rng;
use rig::kafka::{self, Code, Connection, FetchBounds, WireError};
use std::fmt;
use std::thread::Scope;
use std::time::Duration;

/// Interval between requests.
const PACE_US: std::ops::Range<u64> = 500..6_000;
/// Average number of changes between two verifications while the broker is up.
const VERIFY_ONE_IN: u64 = 40;
/// Attempts at the final verification before the keeper reports a failure.
const FINAL_ATTEMPTS_MAX: u32 = 20;
/// Backoff after a retriable error.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// Number of keepers.
pub const KEEPERS: u32 = 7;

/// A keeper's connection, with a classification of its errors.
pub trait Link: Sized {
    type Error: fmt::Display;

    /// See [`Shared::connect`].
    fn connect(shared: &Shared, seen: u64) -> Option<(Self, u64)>;

    fn fault(error: &Self::Error) -> Fault;
}

/// Classification of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection broke, so the request's outcome is unknown.
    Broke,
    /// A retriable error.
    Busy,
    /// A correct broker never returns this error.
    Wrong,
}

impl Link for Connection {
    type Error = WireError;

    fn connect(shared: &Shared, seen: u64) -> Option<(Connection, u64)> {
        shared.connect(seen, true)
    }

    fn fault(error: &WireError) -> Fault {
        match error {
            WireError::Io(_) => Fault::Broke,
            WireError::Refused { code, .. } if code.coordinator_busy() => Fault::Busy,
            _ => Fault::Wrong,
        }
    }
}

/// A client that modifies and verifies its own objects.
pub trait Keeper {
    type Link: Link;

    /// Compares the broker with the model, and resolves the change whose outcome was unknown.
    ///
    /// # Errors
    /// Connection errors only. Violations are reported to `shared`.
    fn verify(&mut self, link: &mut Self::Link, shared: &Shared) -> Result<(), <Self::Link as Link>::Error>;

    /// Makes one change.
    ///
    /// # Errors
    /// The connection or the broker failed, so the outcome is unknown.
    fn change(
        &mut self,
        link: &mut Self::Link,
        shared: &Shared,
        rng: &mut Rng,
    ) -> Result<(), <Self::Link as Link>::Error>;
}

impl Keeper for transactions::Transactions {
    type Link = Connection;

    fn verify(&mut self, link: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        transactions::Transactions::verify(self, link, shared)
    }

    fn change(&mut self, link: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        transactions::Transactions::change(self, link, shared, rng)
    }
}

/// Starts the Kafka keepers, which run until `shared` ends. `named` becomes part of their objects' names.
pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, shared: &'scope Shared, seed: u64, named: u32) {
    let rng = move |part| Rng::of(seed, u64::MAX - part);
    scope.spawn(move || run(&mut topics::Topics::new(named), shared, rng(0)));
    scope.spawn(move || run(&mut stamped::Stamped::new(named), shared, rng(1)));
    scope.spawn(move || run(&mut keyed::Keyed::new(named), shared, rng(2)));
    scope.spawn(move || run(&mut groups::Groups::new(named), shared, rng(3)));
    scope.spawn(move || run(&mut settings::Settings::new(named), shared, rng(4)));
    scope.spawn(move || run(&mut shares::Shares::new(named), shared, rng(19)));
    scope.spawn(move || run(&mut transactions::Transactions::new(named), shared, rng(20)));
}

/// Starts the AMQP keepers.
pub fn start_amqp<'scope>(scope: &'scope Scope<'scope, '_>, shared: &'scope Shared, seed: u64, named: u32) {
    let rng = move |part| Rng::of(seed, u64::MAX - part);
    scope.spawn(move || run(&mut tokens::Tokens::new(named), shared, rng(5)));
    scope.spawn(move || run(&mut letters::Letters::new(named), shared, rng(6)));
    scope.spawn(move || run(&mut routes::Routes::new(named), shared, rng(7)));
    scope.spawn(move || run(&mut timed::Timed::new(named), shared, rng(8)));
}

fn run<K: Keeper>(keeper: &mut K, shared: &Shared, mut rng: Rng) {
    let mut seen = 0;
    let mut broke = false;
    let mut last_looks = 0;
    while let Some((mut link, life)) = K::Link::connect(shared, seen) {
        if life == seen && broke && !shared.ending() {
            // This broker may still be processing the request. Its outcome is final only once the broker has died.
            continue;
        }
        seen = life;
        broke = false;
        if let Err(error) = live(keeper, &mut link, shared, &mut rng) {
            match K::Link::fault(&error) {
                Fault::Broke => broke = true,
                Fault::Busy => std::thread::sleep(BUSY_PAUSE),
                Fault::Wrong => shared.refuse(format!("a keeper: {error}")),
            }
        } else {
            break;
        }
        last_looks += u32::from(shared.ending());
        if last_looks > FINAL_ATTEMPTS_MAX {
            return shared.refuse("a keeper could not complete its final verification".to_owned());
        }
    }
}

/// Uses one connection until the run ends.
fn live<K: Keeper>(
    keeper: &mut K,
    link: &mut K::Link,
    shared: &Shared,
    rng: &mut Rng,
) -> Result<(), <K::Link as Link>::Error> {
    keeper.verify(link, shared)?;
    while !shared.ending() {
        keeper.change(link, shared, rng)?;
        if rng.once_in(VERIFY_ONE_IN) {
            keeper.verify(link, shared)?;
        }
        std::thread::sleep(Duration::from_micros(rng.within(PACE_US)));
    }
    keeper.verify(link, shared)
}

/// Outcome of a change.
enum ChangeOutcome {
    /// Applied and durable.
    Done,
    /// Rejected, with no effect.
    Refused,
}

/// Classifies the response to a change.
///
/// # Errors
/// The outcome is unknown.
fn told<T>(answer: Result<T, WireError>, what: &str, shared: &Shared) -> Result<ChangeOutcome, WireError> {
    match answer {
        Ok(_) => {
            shared.changed();
            Ok(ChangeOutcome::Done)
        }
        Err(WireError::Refused { code, api }) if code == Code::REQUEST_TIMED_OUT => {
            Err(WireError::Refused { code, api })
        }
        Err(WireError::Refused { code, .. }) => {
            if code.coordinator_busy() {
                std::thread::sleep(BUSY_PAUSE);
            } else {
                shared.refuse(format!("{what} was answered {code}"));
            }
            Ok(ChangeOutcome::Refused)
        }
        Err(error) => Err(error),
    }
}

/// A fetched record.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Read {
    offset: i64,
    timestamp_ms: i64,
    /// The timestamp is the broker's log append time.
    stamped: bool,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

/// Reads a partition from one offset to another.
fn read(connection: &mut Connection, topic: &str, partition: i32, from: i64, end: i64) -> Result<Vec<Read>, WireError> {
    let mut read = Vec::new();
    let mut next = from;
    while next < end {
        let bounds = FetchBounds { wait_ms_max: 0, ..FetchBounds::default() };
        connection.send_fetch(topic, &[(partition, next)], bounds)?;
        let fetched = connection.receive_fetch()?;
        let malformed = |why| WireError::Malformed { api: kafka::Api::Fetch, why };
        let part = fetched.first().ok_or(malformed("the response lacks the partition"))?;
        if part.error != Code::NONE {
            return Err(WireError::Refused { api: kafka::Api::Fetch, code: part.error });
        }
        let after = kafka::whole_records(part.records, next, |offset, record, header| {
            let copied = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
            read.push(Read {
                offset,
                timestamp_ms: record.timestamp_ms,
                stamped: header.log_append_time(),
                key: copied(record.key),
                value: copied(record.value),
            });
        })
        .map_err(malformed)?;
        if after == next {
            return Err(malformed("the partition ends before its end offset"));
        }
        next = after;
    }
    read.retain(|record| record.offset < end);
    Ok(read)
}
