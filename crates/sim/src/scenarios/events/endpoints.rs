// SPDX-License-Identifier: Apache-2.0
//! The endpoints behind the webhooks, and their memory of every request.
//!
//! Owns: each endpoint's manner, and the check that an event keeps its `webhook-id`.
//! Must not know: which events a webhook should get (`judge.rs`).

use super::stage;
use crate::hosting::Caller;
use crate::rng::Rng;
use crate::sometimes::Sightings;
use contract::service::{Failure, HttpRequest, HttpResponse, Outcome};
use std::collections::BTreeMap;

/// The requests for one event at one webhook.
#[derive(Clone, Debug)]
pub struct Heard {
    id: String,
    /// Positions in the sequence of all requests and answers.
    pub first_request: u64,
    /// The first 2xx that has reached the sender.
    pub first_success: Option<u64>,
    /// The endpoint has refused the event for good.
    pub is_refused: bool,
}

/// An answer on its way.
pub struct Answer {
    pub caller: Caller,
    pub outcome: Outcome,
    pub about: (String, usize),
}

pub struct Endpoints {
    rng: Rng,
    /// The share of requests that fail. The endpoint `silent` never answers.
    pub failure_percent: u64,
    /// By webhook and event.
    pub heard: BTreeMap<(String, usize), Heard>,
    events_by_id: BTreeMap<String, usize>,
    /// By due time and position.
    answers: BTreeMap<(u64, u64), Answer>,
    position: u64,
}

impl Endpoints {
    pub fn new(seed: u64, failure_percent: u64) -> Endpoints {
        Endpoints {
            rng: Rng::of(seed, 24),
            failure_percent,
            heard: Default::default(),
            events_by_id: Default::default(),
            answers: Default::default(),
            position: 0,
        }
    }

    /// Notes a request and decides its answer.
    ///
    /// # Errors
    /// The event has changed its id, or shares its id with another event.
    pub fn take(
        &mut self,
        now_us: u64,
        caller: Caller,
        request: &HttpRequest,
        seen: &mut Sightings,
    ) -> Result<(), String> {
        let webhook = request.url.rsplit('/').next().unwrap_or_default().to_owned();
        let number = stage::number_in(&request.body)?;
        let id = request.headers.iter().find(|(name, _)| name == "webhook-id").map(|(_, id)| id.clone());
        let id = id.ok_or("a request has no webhook-id")?;
        if *self.events_by_id.entry(id.clone()).or_insert(number) != number {
            return Err(format!("two events have one webhook-id: event {number} at webhook {webhook}"));
        }
        self.position += 1;
        let (took_us, outcome) = self.decide(&webhook, number, request.timeout_ms);
        let first = Heard { id: id.clone(), first_request: self.position, first_success: None, is_refused: false };
        let heard = self.heard.entry((webhook.clone(), number)).or_insert(first);
        // Each reply in the circle is a new record with the same number.
        if webhook != "echo" {
            if heard.id != id {
                return Err(format!("an event has changed its webhook-id: event {number} at webhook {webhook}"));
            }
            seen.saw_if(heard.first_success.is_some(), "webhook called again after a success");
        }
        heard.is_refused |= outcome.as_ref().is_ok_and(|response| response.status == 400);
        self.answers.insert((now_us + took_us, self.position), Answer { caller, outcome, about: (webhook, number) });
        Ok(())
    }

    pub fn next_due_us(&self) -> Option<u64> {
        self.answers.keys().next().map(|(due_us, _)| *due_us)
    }

    pub fn pop_due(&mut self, now_us: u64) -> Option<Answer> {
        self.next_due_us().filter(|due_us| *due_us <= now_us)?;
        self.answers.pop_first().map(|(_, answer)| answer)
    }

    /// A sender has got the 2xx for this webhook and event.
    pub fn track_success(&mut self, about: &(String, usize)) {
        self.position += 1;
        if let Some(heard) = self.heard.get_mut(about) {
            heard.first_success.get_or_insert(self.position);
        }
    }

    fn decide(&mut self, webhook: &str, number: usize, timeout_ms: u64) -> (u64, Outcome) {
        let status = |status| Ok(HttpResponse { status, ..HttpResponse::default() });
        let took_us = 200 + self.rng.magnitude(16);
        let outcome = match self.rng.percent(self.failure_percent).then(|| self.rng.below(20)) {
            _ if webhook == "silent" => Err(Failure::Timeout),
            None if webhook == "echo" => Ok(reply(number)),
            None => status(204),
            Some(0..3) => Err(Failure::Timeout),
            Some(3..6) => Err(Failure::Network("the connection was reset".into())),
            Some(6..8) => {
                let headers = vec![("retry-after".to_owned(), "1".to_owned())];
                Ok(HttpResponse { status: 429, headers, ..HttpResponse::default() })
            }
            Some(8..11) => status(400),
            Some(11) => status(410),
            Some(_) => status(500),
        };
        (if outcome == Err(Failure::Timeout) { timeout_ms * 1_000 } else { took_us }, outcome)
    }
}

/// An event that starts the circle again, and hides its hops.
fn reply(number: usize) -> HttpResponse {
    let headers = [("ce-specversion", "1.0"), ("ce-id", "reply"), ("ce-source", "sim"), ("ce-type", "Echo")];
    let headers = headers.into_iter().chain([("content-type", "application/json")]);
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    HttpResponse { status: 200, headers, body: stage::data(number, 0).into(), is_cut: false }
}
