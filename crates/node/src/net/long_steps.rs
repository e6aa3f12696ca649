// SPDX-License-Identifier: Apache-2.0
//! Keeps one owner's slow requests from occupying an event loop, however many connections send those requests.
//!
//! A turn bounds the work that a session can count. The clock catches the rest, such as a report on 10,000 partitions.
//! An owner whose long steps fill three quarters of a loop's time gets a *line*. That owner's connections then step one
//! at a time, in the order of their arrival, and rest after each long step. Other owners run during the rests.
//!
//! Must not know: the work of a step. Bound: one entry for each owner that has had a long step lately.

use crate::process::clock::Clock;
use crate::quotas::rate::Rate;
use contract::memory::Owner;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A step of this length is long. A whole turn takes about a millisecond.
pub const LONG_US: u64 = 5_000;
/// A step counts for at most this time, because the system may have stopped the whole process.
const COUNTED_US_MAX: u64 = 300_000;
/// The part of a loop's time that one owner's long steps may fill.
const SHARE: f64 = 0.75;
/// An idle owner saves this much time, so a few long steps cause no rest.
const BURST_US: u64 = 20_000;

/// The long steps of one event loop.
#[derive(Debug, Default)]
pub struct LongSteps {
    has_lines: AtomicBool,
    lines: Mutex<HashMap<Owner, Arc<Line>>>,
}

/// The connections of one owner that wait for their next step.
#[derive(Debug, Default)]
pub struct Line {
    time: Rate,
    /// Tokio's mutex serves its waiters in order.
    front: tokio::sync::Mutex<()>,
}

impl LongSteps {
    /// Charges a long step between these monotonic times.
    #[cold]
    pub fn charge(&self, owner: Owner, began_us: u64, ended_us: u64) {
        let took_us = (ended_us - began_us).min(COUNTED_US_MAX);
        let mut lines = self.lines.lock();
        lines.entry(owner).or_default().time.charge(ended_us - took_us, took_us as f64 / 1e6 / SHARE, BURST_US);
        self.has_lines.store(true, Relaxed);
    }

    /// False while every connection may step at once.
    #[inline]
    pub fn has_lines(&self) -> bool {
        self.has_lines.load(Relaxed)
    }

    /// The line that a connection of `owner` must pass before its next step.
    #[cold]
    pub fn line(&self, owner: &Owner, now_us: u64) -> Option<Arc<Line>> {
        let mut lines = self.lines.lock();
        let has_waiters = |line: &Arc<Line>| Arc::strong_count(line) > 1;
        lines.retain(|_, line| has_waiters(line) || now_us < line.time.paid_at_us() + BURST_US);
        self.has_lines.store(!lines.is_empty(), Relaxed);
        lines.get(owner).filter(|line| has_waiters(line) || now_us < line.time.paid_at_us()).cloned()
    }
}

impl Line {
    /// Waits for the connections ahead, and for the owner's rest. The step must follow without another wait.
    pub async fn pass(self: Arc<Line>, clock: &Clock) {
        let _front = self.front.lock().await;
        if let rest_us @ 1.. = self.time.paid_at_us().saturating_sub(clock.mono_us()) {
            tokio::time::sleep(Duration::from_micros(rest_us)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_owner_whose_long_steps_go_on_must_rest() {
        let steps = LongSteps::default();
        let [eve, ann] = ["eve", "ann"].map(|name| Owner::Administrator(name.into()));
        let rest_us = |owner, now_us| steps.line(owner, now_us).map(|line| line.time.paid_at_us() - now_us);
        steps.charge(eve.clone(), 1_000_000, 1_030_000);
        assert_eq!(rest_us(&eve, 1_030_000), None);
        steps.charge(eve.clone(), 1_030_000, 1_120_000);
        assert_eq!((rest_us(&eve, 1_120_000), rest_us(&ann, 1_120_000)), (Some(20_000), None));

        let waiter = steps.line(&eve, 1_120_000);
        assert!(steps.line(&eve, 9_000_000).is_some(), "no connection overtakes a waiting connection");
        drop(waiter);
        assert!(steps.line(&eve, 9_000_000).is_none() && !steps.has_lines());

        steps.charge(ann.clone(), 10_000_000, 70_000_000);
        assert!(rest_us(&ann, 70_000_000).is_some_and(|us| us <= 80_000), "a stopped process costs one short rest");
    }
}
