// SPDX-License-Identifier: Apache-2.0
//! The state of one comparison of two schemas.
//!
//! Owns: the messages and their places, the memory of compared pairs, and the bounds of the work.
//! Must not know: any format's rules.
//!
//! Types can be recursive. A pair counts as compatible while its own comparison runs. If that comparison fails, every
//! verdict that may have relied on the assumption is forgotten.

use crate::bounds::Steps;
use crate::errors::Short;
use std::collections::BTreeMap;
use std::fmt;

const MESSAGES_MAX: usize = 20;
/// About half a second. Beyond this bound or the next, the schemas count as incompatible.
const STEPS_MAX: u64 = 20_000_000;
const DEPTH_MAX: usize = 200;
/// A pair is stored twice, and costs about 150 bytes. The steps therefore allow 50 MB.
const PAIR_STEPS: usize = 60;
/// A longer place shows only its last steps.
const PLACE_STEPS_MAX: usize = 24;

#[derive(Clone, Copy, PartialEq)]
enum CompareOutcome {
    Compatible,
    FailedInTrial,
    Reported,
}

pub(crate) struct Findings {
    pub steps: Steps,
    messages: Vec<String>,
    place: Vec<String>,
    fault_count: usize,
    /// Within a trial, the count of faults at the trial's start.
    trial_start: Option<usize>,
    depth: usize,
    verdicts: BTreeMap<Vec<usize>, CompareOutcome>,
    assumed: Vec<Vec<usize>>,
}

impl Findings {
    pub(crate) fn new() -> Findings {
        Findings {
            steps: Steps(STEPS_MAX),
            messages: Vec::new(),
            place: Vec::new(),
            fault_count: 0,
            trial_start: None,
            depth: 0,
            verdicts: BTreeMap::new(),
            assumed: Vec::new(),
        }
    }

    pub(crate) fn into_messages(self) -> Vec<String> {
        if self.steps.0 == 0 {
            return vec!["TOO_COMPLEX at /: the comparison of these schemas takes too many steps or levels".to_owned()];
        }
        self.messages
    }

    /// Records a fault at the current place. `code` is Confluent's name of the fault, where Confluent has one.
    pub(crate) fn report(&mut self, code: &str, reason: impl fmt::Display) {
        self.fault_count += 1;
        if self.trial_start.is_none() && self.messages.len() < MESSAGES_MAX {
            let hidden = self.place.len().saturating_sub(PLACE_STEPS_MAX);
            let start = if hidden > 0 { "…" } else { "" };
            let message = format!("{code} at {start}/{}: {reason}", self.place[hidden..].join("/"));
            if !self.messages.contains(&message) {
                self.messages.push(message);
            }
        }
    }

    /// Spends steps, and tells whether more work can still change the result.
    pub(crate) fn proceed(&mut self, steps: usize) -> bool {
        let is_decided = self.trial_start.is_some_and(|start| self.fault_count > start);
        self.steps.spend(steps).is_ok() && !is_decided
    }

    /// Runs `compare` one step further down in the schemas.
    pub(crate) fn at(&mut self, step: &str, compare: impl FnOnce(&mut Findings)) {
        if self.trial_start.is_some() {
            return compare(self);
        }
        self.place.push(Short(step).to_string());
        compare(self);
        self.place.pop();
    }

    /// Tells whether `compare` finds no fault, and reports nothing.
    pub(crate) fn trial(&mut self, compare: impl FnOnce(&mut Findings)) -> bool {
        let start = self.fault_count;
        let outer = self.trial_start.replace(start);
        if self.proceed(1) {
            compare(self);
        }
        self.trial_start = outer;
        std::mem::replace(&mut self.fault_count, start) == start
    }

    /// Runs `compare` unless the verdict on `key` is known. Every recursion passes through here.
    pub(crate) fn pair(&mut self, key: Vec<usize>, compare: impl FnOnce(&mut Findings)) {
        let in_trial = self.trial_start.is_some();
        if self.depth == DEPTH_MAX {
            self.steps.0 = 0;
        }
        if !self.proceed(PAIR_STEPS + 4 * key.len()) {
            return;
        }
        match self.verdicts.get(&key) {
            Some(CompareOutcome::Compatible) => return,
            Some(verdict) if in_trial || *verdict == CompareOutcome::Reported => return self.fault_count += 1,
            Some(_) | None => {}
        }
        let faults_before = self.fault_count;
        let assumed_before = self.assumed.len();
        self.verdicts.insert(key.clone(), CompareOutcome::Compatible);
        self.assumed.push(key.clone());
        self.depth += 1;
        compare(self);
        self.depth -= 1;
        if self.fault_count > faults_before {
            for doubtful in self.assumed.drain(assumed_before..) {
                self.verdicts.remove(&doubtful);
            }
            self.verdicts.insert(key, if in_trial { CompareOutcome::FailedInTrial } else { CompareOutcome::Reported });
        }
    }
}
