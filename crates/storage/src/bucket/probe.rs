// SPDX-License-Identifier: Apache-2.0
//! Tests the store's put-if-absent, on which the ownership of every shard rests.
//!
//! Several stores pass a sequential test and still let concurrent writers all win. Each round therefore races writers:
//! ```text
//! read a fresh key -> put the key from all writers at once -> read the winner back
//! ```
//! Must not know: the store's name, or the consequence of a failed probe.
//! Invariant: only definite answers count against a store. A lost answer may leave a round without a known winner.
//! A passed probe is evidence and no proof, because a rare race may escape every round.

use super::names;
use super::retry::Retrier;
use super::store::{Answer, Outcome, Request, Span, StoreClient, StoreError, StoreRequestId};
use bytes::Bytes;

const ROUNDS: u32 = 3;
const TRANSACTIONS: u8 = 16;
/// A writer repeats its number this often, so that a damaged read never looks like another writer's object.
const BODY_BYTES: usize = 64;

/// Why a store did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeError {
    /// The store would let a shard have two owners. The text states the observation.
    Broken(String),
    /// The store gave no definite answer.
    Store(StoreError),
}

/// One run of the probe.
pub struct Probe {
    requests: Retrier<Step>,
    nonce: u64,
    writers: u8,
    round: u32,
    winners: Vec<u8>,
    /// The finding waits here while the probe deletes its objects.
    broken: Option<String>,
    done: Option<Result<(), ProbeError>>,
}

#[derive(Clone, Copy)]
enum Step {
    /// Lets a cache in front of the store remember that the key is missing.
    Look,
    Write(u8),
    ReadBack,
    Clean,
}

impl Probe {
    /// `seed` names the probe's keys, and must differ between runs.
    pub fn new(seed: u64, timeout_us: u64) -> Probe {
        let mut probe = Probe {
            requests: Retrier::new(seed, timeout_us),
            nonce: seed,
            writers: TRANSACTIONS,
            round: 0,
            winners: Vec::new(),
            broken: None,
            done: None,
        };
        probe.read(Step::Look);
        probe
    }

    /// Sets the number of racing writers, at least 2.
    pub fn with_writers(self, writers: u8) -> Probe {
        Probe { writers: writers.max(2), ..self }
    }

    /// Yields the verdict once.
    pub fn poll_done(&mut self) -> Option<Result<(), ProbeError>> {
        self.done.take()
    }

    fn read(&mut self, step: Step) {
        self.requests.send(step, Request::Get { key: names::probe(self.nonce, self.round), span: Span::Whole });
    }

    fn race(&mut self) {
        self.winners.clear();
        for writer in 0..self.writers {
            let put = Request::Create { key: names::probe(self.nonce, self.round), parts: vec![body(writer)] };
            self.requests.send(Step::Write(writer), put);
        }
    }

    fn count(&mut self, writer: u8, answer: &Answer) {
        if *answer == Answer::Done {
            self.winners.push(writer);
        }
        if self.requests.is_empty() {
            self.read(Step::ReadBack);
        }
    }

    fn end_round(&mut self, read_back: &Answer) {
        self.broken = self.finding(read_back);
        self.round += 1;
        if self.broken.is_none() && self.round < ROUNDS {
            return self.read(Step::Look);
        }
        let keys = (0..self.round).map(|round| names::probe(self.nonce, round)).collect();
        self.requests.send(Step::Clean, Request::Delete { keys });
    }

    fn finding(&self, read_back: &Answer) -> Option<String> {
        let Answer::Object { bytes, .. } = read_back else {
            return Some("a read did not find an object that was just written".to_owned());
        };
        match self.winners[..] {
            [] => None,
            [winner] => (0..self.writers)
                .any(|writer| writer != winner && *bytes == body(writer))
                .then(|| "a rejected put-if-absent replaced the object".to_owned()),
            _ => Some(format!("{} of {} concurrent puts-if-absent won one key", self.winners.len(), self.writers)),
        }
    }

    fn finish(&mut self, error: Option<StoreError>) {
        self.requests.retain(|_| false);
        let error = self.broken.take().map(ProbeError::Broken).or(error.map(ProbeError::Store));
        self.done = Some(error.map_or(Ok(()), Err));
    }
}

impl StoreClient for Probe {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(settled) = self.requests.handle_outcome(now_us, id, outcome) else { return };
        match (settled.tag, settled.outcome) {
            (_, Err(error)) => self.finish(Some(error)),
            (Step::Look, Ok(_)) => self.race(),
            (Step::Write(writer), Ok(answer)) => self.count(writer, &answer),
            (Step::ReadBack, Ok(answer)) => self.end_round(&answer),
            (Step::Clean, Ok(_)) => self.finish(None),
        }
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

fn body(writer: u8) -> Bytes {
    vec![writer; BODY_BYTES].into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::memory::{MemoryStore, run};
    use model::random::Random;
    use std::collections::BTreeMap;

    fn verdict(store: impl FnMut(Request) -> Outcome) -> Result<(), ProbeError> {
        run(&mut Probe::new(7, 60_000_000), &mut 0, store, Probe::poll_done)
    }

    fn broken(why: &str) -> Result<(), ProbeError> {
        Err(ProbeError::Broken(why.to_owned()))
    }

    #[test]
    fn a_sound_store_passes_despite_lost_answers_and_keeps_no_object() {
        for seed in 0..100 {
            let mut store = MemoryStore::new();
            let mut random = Random::new(seed);
            assert_eq!(verdict(|request| store.apply_unreliably(request, &mut random)), Ok(()), "seed {seed}");
            assert!(store.objects.is_empty());
        }
    }

    #[test]
    fn a_store_that_checks_and_then_writes_is_broken() {
        let mut store = MemoryStore::new();
        let mut probe = Probe::new(7, 0);
        while probe.poll_timeout().is_some() {
            let before = store.clone();
            for (id, request) in std::iter::from_fn(|| probe.poll_request(0)).collect::<Vec<_>>() {
                store.apply(request.clone());
                probe.handle_outcome(0, id, Ok(before.clone().apply(request)));
            }
        }
        assert_eq!(probe.poll_done(), Some(broken("16 of 16 concurrent puts-if-absent won one key")));
        assert!(store.objects.is_empty());
    }

    #[test]
    fn a_store_that_writes_a_rejected_put_in_the_last_round_is_broken() {
        let mut store = MemoryStore::new();
        let verdict = verdict(|request| {
            let answer = store.apply(request.clone());
            if let Request::Create { key, parts } = request
                && key == names::probe(7, ROUNDS - 1)
            {
                store.apply(Request::Overwrite { key, parts });
            }
            Ok(answer)
        });
        assert_eq!(verdict, broken("a rejected put-if-absent replaced the object"));
    }

    #[test]
    fn a_cache_that_remembers_a_missing_key_is_broken() {
        let mut store = MemoryStore::new();
        let mut cache = BTreeMap::new();
        let verdict = verdict(|request| match &request {
            Request::Get { key, .. } => Ok(cache.entry(key.clone()).or_insert_with(|| store.apply(request)).clone()),
            _ => Ok(store.apply(request)),
        });
        assert_eq!(verdict, broken("a read did not find an object that was just written"));
    }

    #[test]
    fn a_refusal_ends_the_probe_at_once() {
        let refusal = StoreError::Refused("no such bucket".into());
        let mut only_answer = Some(refusal.clone());
        assert_eq!(verdict(|_| Err(only_answer.take().unwrap())), Err(ProbeError::Store(refusal)));
    }
}
