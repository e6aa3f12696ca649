// SPDX-License-Identifier: Apache-2.0
//! A simulated object store that all processes of a run share.
//!
//! Owns: the objects, the requests in flight, and the outcome of each request.
//! Must not know: the contents of objects, or the machines that send requests.
//! Invariants: a request lands at one instant and is answered at another. A definite answer is true of the instant of
//! landing. A request that got an error may have landed, may land much later, or may never land.

use crate::clock::Clock;
use crate::rng::Rng;
use crate::sometimes::Sightings;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::{Rc, Weak};
use storage::bucket::memory::MemoryStore;
use storage::bucket::store::{Answer, Outcome, Request, StoreClient, StoreError, StoreRequestId};

/// The speed and the faults of the store. A frequency of 0 disables its fault, so the default is a perfect store.
#[derive(Clone, Debug, Default)]
pub struct Knobs {
    /// A request and its answer each travel for one to two times this long.
    pub latency_us: u64,
    /// Frequency of a request or an answer that lags by up to `lag_us_max`.
    pub lag_one_in: u64,
    pub lag_us_max: u64,
    /// Frequency of status 409, 500 or 503. Half of these requests take effect.
    pub error_one_in: u64,
    /// Frequency of a timeout. The request lands on time, lands up to a minute late, or never lands.
    pub timeout_one_in: u64,
    /// Frequency of a put-if-absent or a delete that lands a second time, up to a minute later.
    pub repeat_one_in: u64,
    /// Frequency of a read that is short or has a flipped bit. The next read of the same key is sound.
    pub bad_read_one_in: u64,
    /// Put-if-absent overwrites. [`SimBucket::heal`] does not end this defect.
    pub ignores_conditions: bool,
}

impl Knobs {
    /// Draws a speed, and enables each fault for half of the seeds.
    pub fn draw(rng: &mut Rng) -> Knobs {
        Knobs {
            latency_us: rng.pick(&[400, 2_000, 15_000]),
            lag_one_in: rng.pick(&[0, 0, 10, 50]),
            lag_us_max: rng.pick(&[100_000, 1_000_000, 5_000_000]),
            error_one_in: rng.pick(&[0, 0, 8, 40]),
            timeout_one_in: rng.pick(&[0, 0, 20, 100]),
            repeat_one_in: rng.pick(&[0, 0, 3, 20]),
            bad_read_one_in: rng.pick(&[0, 0, 8, 40]),
            ignores_conditions: false,
        }
    }
}

/// The store. Clones share the same objects.
#[derive(Clone)]
pub struct SimBucket {
    store: Rc<RefCell<Store>>,
    clock: Clock,
}

/// One machine's connection to the store. Dropping the port is the death of the sender, whose requests still land.
pub struct Port {
    bucket: SimBucket,
    node: usize,
    answers: BTreeMap<Instant, (StoreRequestId, Rc<Slot>)>,
}

/// A time, and a serial number that breaks ties.
type Instant = (u64, u64);
/// Holds an outcome from the landing until the answer arrives.
type Slot = Cell<Option<Outcome>>;

struct Store {
    memory: MemoryStore,
    /// The keys whose last read was garbled.
    misread: BTreeSet<String>,
    landings: BTreeMap<Instant, (Request, Weak<Slot>)>,
    cut_until_us: BTreeMap<usize, u64>,
    serial: u64,
    knobs: Knobs,
    rng: Rng,
    sightings: Sightings,
}

/// The delays until a request lands and until its answer arrives. An error replaces the true answer.
struct RequestOutcome {
    lands_us: Option<u64>,
    answered_us: u64,
    error: Option<StoreError>,
}

/// A sender gives up on a request after at most this long.
const TIMEOUT_US_MAX: u64 = 2_000_000;

impl SimBucket {
    /// An empty bucket.
    pub fn new(clock: Clock, rng: Rng, knobs: Knobs) -> SimBucket {
        let store = Store {
            memory: Default::default(),
            misread: Default::default(),
            landings: Default::default(),
            cut_until_us: Default::default(),
            serial: 0,
            knobs,
            rng,
            sightings: Default::default(),
        };
        SimBucket { store: Rc::new(RefCell::new(store)), clock }
    }

    /// Connects one machine of a node.
    pub fn port(&self, node: usize) -> Port {
        Port { bucket: self.clone(), node, answers: BTreeMap::new() }
    }

    /// Makes the new requests of a node fail until `until_us`.
    pub fn cut_until(&self, node: usize, until_us: u64) {
        self.store().cut_until_us.insert(node, until_us);
    }

    /// Ends all cuts and faults. Requests in flight keep their outcome.
    pub fn heal(&self) {
        let mut store = self.store();
        let Knobs { latency_us, ignores_conditions, .. } = store.knobs;
        store.knobs = Knobs { latency_us, ignores_conditions, ..Knobs::default() };
        store.cut_until_us.clear();
    }

    /// The keys below a prefix with their lengths, as they are now.
    pub fn list(&self, prefix: &str) -> Vec<(String, u64)> {
        let store = self.store();
        let below = store.memory.objects.iter().filter(|(key, _)| key.starts_with(prefix));
        below.map(|(key, bytes)| (key.clone(), bytes.len() as u64)).collect()
    }

    /// Deletes every object, and stores one new object.
    pub fn replace_all(&self, key: &str, object: bytes::Bytes) {
        self.store().memory.objects = [(key.to_owned(), object)].into();
    }

    /// Lets an operator's request take effect at once, and without a fault.
    pub fn apply(&self, request: Request) -> Answer {
        self.store().memory.apply(request)
    }

    /// A perfect store with a copy of the present objects.
    pub fn snapshot(&self) -> SimBucket {
        let copy = SimBucket::new(self.clock.clone(), Rng::new(0), Knobs::default());
        copy.store().memory = self.store().memory.clone();
        copy
    }

    /// Takes the counts of the faults that have struck.
    pub fn take_sightings(&self) -> Sightings {
        std::mem::take(&mut self.store().sightings)
    }

    /// Borrows the store after all due requests have landed. Landings therefore need no timer.
    fn store(&self) -> RefMut<'_, Store> {
        let mut store = self.store.borrow_mut();
        while let Some(due) = store.landings.first_entry().filter(|first| first.key().0 <= self.clock.us()) {
            let ((at_us, serial), (request, slot)) = due.remove_entry();
            self.clock.record(61, [at_us, serial, 0], format_args!("r{serial} landed at {at_us}: {}", Brief(&request)));
            let answer = store.apply(request);
            if let Some(slot) = slot.upgrade() {
                slot.set(Some(Ok(answer)));
            }
        }
        store
    }
}

impl Port {
    /// Hands a machine its due outcomes and sends its due requests. Returns whether there were any.
    pub fn pump(&mut self, now_us: u64, machine: &mut (impl StoreClient + ?Sized)) -> bool {
        let mut busy = false;
        while let Some((id, outcome)) = self.poll_outcome() {
            machine.handle_outcome(now_us, id, outcome);
            busy = true;
        }
        while let Some((id, request)) = machine.poll_request(now_us) {
            self.send(id, request);
            busy = true;
        }
        busy
    }

    /// Sends a request, which gets exactly one outcome.
    pub fn send(&mut self, id: StoreRequestId, request: Request) {
        let clock = &self.bucket.clock;
        let node = self.node;
        let mut store = self.bucket.store();
        let now_us = clock.us();
        let serial = store.serial;
        store.serial += 1;
        clock.record(60, [node as u64, serial, 0], format_args!("r{serial} from node {node}: {}", Brief(&request)));
        let is_cut = store.cut_until_us.get(&node).is_some_and(|until_us| now_us < *until_us);
        let RequestOutcome { lands_us, answered_us, error } = store.draw_outcome(&request, is_cut);
        let is_definite = error.is_none();
        let slot = Rc::new(Cell::new(error.map(Err)));
        if let Some(lands_us) = lands_us {
            store.repeat_sometimes((now_us + lands_us, serial), &request);
            let listener = if is_definite { Rc::downgrade(&slot) } else { Weak::new() };
            store.landings.insert((now_us + lands_us, serial), (request, listener));
        }
        self.answers.insert((now_us + answered_us, serial), (id, slot));
    }

    /// Takes the next outcome that has arrived.
    pub fn poll_outcome(&mut self) -> Option<(StoreRequestId, Outcome)> {
        let clock = &self.bucket.clock;
        let due = self.answers.first_entry().filter(|first| first.key().0 <= clock.us())?;
        let ((_, serial), (id, slot)) = due.remove_entry();
        drop(self.bucket.store());
        let outcome = slot.take().expect("a request lands before its answer arrives");
        clock.record(62, [serial, 0, 0], format_args!("r{serial} answered: {}", Brief(&outcome)));
        Some((id, outcome))
    }

    /// The time at which the next outcome arrives.
    pub fn next_due_us(&self) -> Option<u64> {
        self.answers.first_key_value().map(|((due_us, _), _)| *due_us)
    }
}

impl Store {
    fn draw_outcome(&mut self, request: &Request, is_cut: bool) -> RequestOutcome {
        let there_us = self.travel_us();
        let back_us = self.travel_us();
        if is_cut || self.rng.once_in(self.knobs.timeout_one_in) {
            let answered_us = 1 + self.rng.below(TIMEOUT_US_MAX);
            let late_us = self.late_us();
            let lands_us = self.rng.pick(&[None, Some(there_us), Some(answered_us + late_us)]).filter(|_| !is_cut);
            self.sightings.saw_if(lands_us > Some(answered_us), "request landed after its timeout");
            return RequestOutcome { lands_us, answered_us, error: Some(StoreError::Unavailable("timeout".into())) };
        }
        let mut outcome = RequestOutcome { lands_us: Some(there_us), answered_us: there_us + back_us, error: None };
        if self.rng.once_in(self.knobs.error_one_in) {
            outcome.lands_us = outcome.lands_us.filter(|_| self.rng.percent(50));
            self.sightings.saw_if(outcome.lands_us.is_some(), "request landed despite an error");
            outcome.error = Some(match request {
                Request::Create { .. } if self.rng.percent(50) => StoreError::Conflict,
                _ => StoreError::Unavailable(self.rng.pick(&["status 500", "status 503"]).into()),
            });
        }
        outcome
    }

    fn travel_us(&mut self) -> u64 {
        let Knobs { latency_us, lag_one_in, lag_us_max, .. } = self.knobs;
        let lag_us = if self.rng.once_in(lag_one_in) { self.rng.below(lag_us_max) } else { 0 };
        latency_us + self.rng.below(latency_us) + lag_us
    }

    fn late_us(&mut self) -> u64 {
        let late_us_max = self.rng.pick(&[100_000, 3_000_000, 10_000_000, 60_000_000]);
        1 + self.rng.below(late_us_max)
    }

    fn repeat_sometimes(&mut self, (first_us, serial): Instant, request: &Request) {
        let may_repeat = matches!(request, Request::Create { .. } | Request::Delete { .. });
        if may_repeat && self.rng.once_in(self.knobs.repeat_one_in) {
            self.sightings.saw("request landed twice");
            let again_us = first_us + self.late_us();
            self.landings.insert((again_us, serial), (request.clone(), Weak::new()));
        }
    }

    fn apply(&mut self, request: Request) -> Answer {
        match request {
            Request::Create { key, parts } if self.knobs.ignores_conditions => {
                self.memory.apply(Request::Overwrite { key, parts })
            }
            Request::Get { ref key, .. }
                if !self.misread.remove(key) && self.rng.once_in(self.knobs.bad_read_one_in) =>
            {
                self.misread.insert(key.clone());
                let answer = self.memory.apply(request);
                self.garble(answer)
            }
            request => self.memory.apply(request),
        }
    }

    fn garble(&mut self, mut answer: Answer) -> Answer {
        if let Answer::Object { bytes, .. } = &mut answer
            && !bytes.is_empty()
        {
            self.sightings.saw("object misread");
            let mut damaged = bytes.to_vec();
            let at = self.rng.below(bytes.len() as u64) as usize;
            if self.rng.percent(50) {
                damaged.truncate(at);
            } else {
                damaged[at] ^= 1 << self.rng.below(8);
            }
            *bytes = damaged.into();
        }
        answer
    }
}

/// Shows a request or an outcome in a trace, without the bytes.
struct Brief<'a, T>(&'a T);

impl fmt::Display for Brief<'_, Request> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Request::Create { key, .. } => write!(f, "create {key}"),
            Request::Overwrite { key, .. } => write!(f, "overwrite {key}"),
            Request::Upload { key, .. } => write!(f, "upload {key}"),
            Request::Get { key, .. } => write!(f, "get {key}"),
            Request::List { prefix, .. } => write!(f, "list {prefix}"),
            Request::Delete { keys } => write!(f, "delete {}", keys.join(" ")),
        }
    }
}

impl fmt::Display for Brief<'_, Outcome> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Ok(Answer::Object { bytes, object_len }) => write!(f, "{} of {object_len} bytes", bytes.len()),
            Ok(answer) => write!(f, "{answer:?}"),
            Err(error) => error.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests;
