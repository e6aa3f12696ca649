// SPDX-License-Identifier: Apache-2.0
//! Keeps one owner's slow requests from occupying an event loop, however many connections send those requests.
//!
//! A turn bounds the work that a session can count. The clock catches the rest, such as a report on 10,000 partitions.
//! An owner whose long steps fill three quarters of a loop's time gets a *wait queue*. That owner's connections then
//! step one at a time, in the order of their arrival, and rest after each long step. Other owners run during the rests.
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
    has_wait_queues: AtomicBool,
    wait_queues: Mutex<HashMap<Owner, Arc<StepQueue>>>,
}

/// The connections of one owner that wait for their next step.
#[derive(Debug, Default)]
pub struct StepQueue {
    time: Rate,
    /// Tokio's mutex serves its waiters in order.
    front: tokio::sync::Mutex<()>,
}

impl LongSteps {
    /// Charges a long step between these monotonic times.
    #[cold]
    pub fn charge(&self, owner: Owner, began_us: u64, ended_us: u64) {
        let took_us = (ended_us - began_us).min(COUNTED_US_MAX);
        let mut wait_queues = self.wait_queues.lock();
        wait_queues.entry(owner).or_default().time.charge(ended_us - took_us, took_us as f64 / 1e6 / SHARE, BURST_US);
        self.has_wait_queues.store(true, Relaxed);
    }

    /// False while every connection may step at once.
    #[inline]
    pub fn has_wait_queues(&self) -> bool {
        self.has_wait_queues.load(Relaxed)
    }

    /// The wait queue that a connection of `owner` must pass before its next step.
    #[cold]
    pub fn wait_queue(&self, owner: &Owner, now_us: u64) -> Option<Arc<StepQueue>> {
        let mut wait_queues = self.wait_queues.lock();
        let has_waiters = |wait_queue: &Arc<StepQueue>| Arc::strong_count(wait_queue) > 1;
        wait_queues.retain(|_, wait_queue| has_waiters(wait_queue) || now_us < wait_queue.time.paid_at_us() + BURST_US);
        self.has_wait_queues.store(!wait_queues.is_empty(), Relaxed);
        wait_queues
            .get(owner)
            .filter(|wait_queue| has_waiters(wait_queue) || now_us < wait_queue.time.paid_at_us())
            .cloned()
    }
}

impl StepQueue {
    /// Waits for the connections ahead, and for the owner's rest. The step must follow without another wait.
    pub async fn pass(self: Arc<StepQueue>, clock: &Clock) {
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
        let rest_us =
            |owner, now_us| steps.wait_queue(owner, now_us).map(|wait_queue| wait_queue.time.paid_at_us() - now_us);
        steps.charge(eve.clone(), 1_000_000, 1_030_000);
        assert_eq!(rest_us(&eve, 1_030_000), None);
        steps.charge(eve.clone(), 1_030_000, 1_120_000);
        assert_eq!((rest_us(&eve, 1_120_000), rest_us(&ann, 1_120_000)), (Some(20_000), None));

        let waiter = steps.wait_queue(&eve, 1_120_000);
        assert!(steps.wait_queue(&eve, 9_000_000).is_some(), "no connection overtakes a waiting connection");
        drop(waiter);
        assert!(steps.wait_queue(&eve, 9_000_000).is_none() && !steps.has_wait_queues());

        steps.charge(ann.clone(), 10_000_000, 70_000_000);
        assert!(rest_us(&ann, 70_000_000).is_some_and(|us| us <= 80_000), "a stopped process costs one short rest");
    }
}
