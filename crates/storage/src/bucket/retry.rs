// SPDX-License-Identifier: Apache-2.0
//! Repeats requests until the store gives a definite answer.
//!
//! Owns: the waits between attempts, and the detection of short reads.
//! Must not know: the purpose of a request.
//! Invariant: every attempt of a request has the same key and the same bytes.

use super::store::{Answer, Outcome, Request, StoreClient, StoreError, StoreRequestId};
use model::backoff::Backoff;
use model::random::Random;
use std::collections::BTreeMap;

/// The patience of a request that never gives up.
pub const FOREVER: u64 = u64::MAX;

const BACKOFF_US: Backoff = Backoff { initial: 20_000, max: 1_000_000 };
/// A refusal lasts until an operator acts or credentials are renewed, so quick retries only cost money.
const WAIT_US_REFUSED: u64 = 5_000_000;

/// The wait before the next attempt, after `failures` failed attempts (at least 1) that ended with `error`.
///
/// The wait doubles from 20 ms to 1 s. Jitter takes up to half away, so that nodes do not return in step.
pub fn backoff_us(failures: u32, error: &StoreError, random: &mut Random) -> u64 {
    let full_us = match error {
        StoreError::Refused(_) => WAIT_US_REFUSED,
        StoreError::Conflict | StoreError::Unavailable(_) => BACKOFF_US.delay(failures.saturating_sub(1)),
    };
    full_us - random.u64() % (full_us / 2)
}

/// A machine's open requests, each with a tag that says why the machine sent the request.
///
/// The machine forwards its three `StoreClient` methods here, and bounds the number of its requests itself.
#[derive(Debug)]
pub struct Retrier<T> {
    random: Random,
    timeout_us: u64,
    id_next: u64,
    /// Sorted by the time at which the attempt is due.
    waiting: BTreeMap<(u64, StoreRequestId), Open<T>>,
    sent: BTreeMap<StoreRequestId, Open<T>>,
}

/// A request that needs no further attempt.
#[derive(Debug)]
pub struct Settled<T> {
    pub tag: T,
    pub request: Request,
    /// An error only if the patience is limited. An `Object` is never short, but may be damaged.
    pub outcome: Outcome,
    /// The time just before the last attempt was sent.
    pub sent_us: u64,
}

#[derive(Debug)]
struct Open<T> {
    tag: T,
    request: Request,
    failures: u32,
    first_sent_us: Option<u64>,
    sent_us: u64,
}

impl<T> Retrier<T> {
    /// No retry starts later than `timeout_us` after a request's first attempt. A refusal outlasts any patience except
    /// [`FOREVER`], and therefore settles such a request at once.
    pub fn new(seed: u64, timeout_us: u64) -> Retrier<T> {
        Retrier { random: Random::new(seed), timeout_us, id_next: 0, waiting: BTreeMap::new(), sent: BTreeMap::new() }
    }

    /// Queues a request that is due at once.
    pub fn send(&mut self, tag: T, request: Request) {
        self.send_at(0, tag, request);
    }

    /// Queues a request that is due at `due_us`.
    pub fn send_at(&mut self, due_us: u64, tag: T, request: Request) {
        self.queue(due_us, Open { tag, request, failures: 0, first_sent_us: None, sent_us: 0 });
    }

    /// Forgets the requests that `keep` rejects. A forgotten attempt may still take effect.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.waiting.retain(|_, open| keep(&open.tag));
        self.sent.retain(|_, open| keep(&open.tag));
    }

    /// The tags of the unsettled requests.
    pub fn tags(&self) -> impl Iterator<Item = &T> {
        self.waiting.values().chain(self.sent.values()).map(|open| &open.tag)
    }

    /// The number of unsettled requests.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.sent.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        let ((_, id), mut open) = self.waiting.first_entry().filter(|first| first.key().0 <= now_us)?.remove_entry();
        open.first_sent_us.get_or_insert(now_us);
        open.sent_us = now_us;
        let request = open.request.clone();
        self.sent.insert(id, open);
        Some((id, request))
    }

    /// Returns `None` if the request gets another attempt or was forgotten.
    pub fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) -> Option<Settled<T>> {
        let mut open = self.sent.remove(&id)?;
        let outcome = outcome.and_then(|answer| complete(&open.request, answer));
        if let Err(error) = &outcome {
            open.failures = open.failures.saturating_add(1);
            let due_us = now_us + backoff_us(open.failures, error, &mut self.random);
            let is_hopeless = matches!(error, StoreError::Refused(_)) && self.timeout_us != FOREVER;
            if !is_hopeless && due_us <= open.first_sent_us.unwrap_or(now_us).saturating_add(self.timeout_us) {
                self.queue(due_us, open);
                return None;
            }
        }
        Some(Settled { tag: open.tag, request: open.request, outcome, sent_us: open.sent_us })
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.waiting.first_key_value().map(|((due_us, _), _)| *due_us)
    }

    fn queue(&mut self, due_us: u64, open: Open<T>) {
        self.id_next += 1;
        self.waiting.insert((due_us, StoreRequestId(self.id_next)), open);
    }
}

/// Independent requests, for a caller that needs no machine of its own.
pub struct Calls {
    requests: Retrier<usize>,
    outcomes: BTreeMap<usize, Outcome>,
}

impl Calls {
    pub fn new(seed: u64, timeout_us: u64, all: Vec<Request>) -> Calls {
        let mut requests = Retrier::new(seed, timeout_us);
        all.into_iter().enumerate().for_each(|(index, request)| requests.send(index, request));
        Calls { requests, outcomes: BTreeMap::new() }
    }

    /// Yields the answers in the order of the requests, or the first error.
    pub fn poll_done(&mut self) -> Option<Result<Vec<Answer>, StoreError>> {
        self.requests.is_empty().then(|| std::mem::take(&mut self.outcomes).into_values().collect())
    }
}

impl StoreClient for Calls {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let settled = self.requests.handle_outcome(now_us, id, outcome);
        self.outcomes.extend(settled.map(|settled| (settled.tag, settled.outcome)));
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

/// Turns a short read into an error.
fn complete(request: &Request, answer: Answer) -> Outcome {
    if let (Request::Get { key, span }, Answer::Object { bytes, object_len }) = (request, &answer) {
        let range = span.within(*object_len);
        let got = bytes.len() as u64;
        let expected = range.end - range.start;
        if got != expected {
            return Err(StoreError::Unavailable(format!("the store sent {got} of {expected} bytes of {key}")));
        }
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::store::Span;

    fn get() -> Request {
        Request::Get { key: "k".into(), span: Span::Whole }
    }

    #[test]
    fn waits_double_up_to_a_second_and_a_refusal_waits_longer() {
        let mut random = Random::new(1);
        for (failures, full_us) in [(1, 20_000), (2, 40_000), (7, 1_000_000), (u32::MAX, 1_000_000)] {
            assert!((full_us / 2..=full_us).contains(&backoff_us(failures, &StoreError::Conflict, &mut random)));
        }
        assert!(backoff_us(1, &StoreError::Refused("no".into()), &mut random) >= 2_500_000);
    }

    #[test]
    fn a_short_read_is_repeated_after_a_wait() {
        let mut retrier = Retrier::new(1, FOREVER);
        retrier.send('a', get());
        let (id, _) = retrier.poll_request(5).unwrap();
        assert!(retrier.handle_outcome(6, id, Ok(Answer::Object { bytes: "ha".into(), object_len: 4 })).is_none());
        let due_us = retrier.poll_timeout().unwrap();
        assert_eq!(retrier.poll_request(due_us - 1), None);
        let (id, request) = retrier.poll_request(due_us).unwrap();
        let settled = retrier.handle_outcome(due_us + 9, id, Ok(Answer::Missing)).unwrap();
        assert_eq!((request, settled.tag, settled.sent_us), (get(), 'a', due_us));
        assert!(retrier.is_empty());
    }

    #[test]
    fn the_last_error_settles_a_request_whose_timeout_has_run_out() {
        let mut retrier = Retrier::new(1, 3_000_000);
        retrier.send_at(10_000_000, (), get());
        let settled = loop {
            let now_us = retrier.poll_timeout().unwrap();
            let (id, _) = retrier.poll_request(now_us).unwrap();
            if let Some(settled) = retrier.handle_outcome(now_us, id, Err(StoreError::Conflict)) {
                break settled;
            }
        };
        assert_eq!(settled.outcome, Err(StoreError::Conflict));
        assert!((12_000_000..=13_000_000).contains(&settled.sent_us));
    }
}
