// SPDX-License-Identifier: Apache-2.0
//! Keeps an event loop awake for `net.busy_poll_us` after its last work, on a processor of its own.
//!
//! Owns: the decision to poll again, and the account of the time that polling takes.
//! Must not know: the work of a connection.
//! Invariant: polling counts as rest, so neither the rebalancing nor the quotas take a polling loop for a busy loop.

use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The polling of one event loop. Polling is off until [`BusyPoll::start`].
#[derive(Debug, Default)]
pub struct BusyPoll {
    time: OnceLock<Duration>,
    has_worked: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    until: Option<Instant>,
    /// The runtime's busy time at the last poll, if no work preceded that poll.
    busy_before: Option<Duration>,
    rests: Rests,
}

/// The rests that the runtime cannot see, because the loop stayed awake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rests {
    pub count: u64,
    /// The part of the runtime's busy time that only polled.
    pub time: Duration,
}

impl BusyPoll {
    /// Call on the thread of loop `number`. Pins that thread to one of its allowed processors.
    pub fn start(&self, number: usize, time: Duration) {
        self.time.get_or_init(|| time);
        if let Err(error) = pin(number) {
            tracing::warn!(%error, "cannot pin an event loop to a processor; the loop polls unpinned");
        }
    }

    #[inline]
    pub fn track_work(&self) {
        self.has_worked.store(true, Relaxed);
    }

    /// True if the loop, which has run out of work, must poll instead of sleeping.
    ///
    /// `read` returns the present time and the runtime's busy time.
    pub fn goes_on(&self, read: impl FnOnce() -> (Instant, Duration)) -> bool {
        let Some(time) = self.time.get() else { return false };
        let (now, busy) = read();
        let mut state = self.state.lock();
        if self.has_worked.swap(false, Relaxed) {
            (state.until, state.busy_before) = (Some(now + *time), None);
            state.rests.count += 1;
        } else if let Some(before) = state.busy_before.replace(busy) {
            state.rests.time += busy.saturating_sub(before);
        }
        state.until.is_some_and(|until| now < until)
    }

    pub fn rests(&self) -> Rests {
        self.state.lock().rests
    }
}

/// Gives a new thread all processors of the process. A thread that a pinned loop starts would inherit the pin.
pub fn unpin() {
    let of_process = sched_getaffinity(Some(rustix::process::getpid()));
    if let Err(error) = of_process.and_then(|allowed| sched_setaffinity(None, &allowed)) {
        tracing::debug!(%error, "a new thread keeps the processors of its parent");
    }
}

fn pin(number: usize) -> io::Result<()> {
    let allowed = sched_getaffinity(None)?;
    let mut own = CpuSet::new();
    let processor = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor)).cycle().nth(number);
    own.set(processor.ok_or(io::ErrorKind::NotFound)?);
    Ok(sched_setaffinity(None, &own)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pinned_loop_polls_only_for_a_while_after_work() {
        let poll = BusyPoll::default();
        let start = Instant::now();
        let us = Duration::from_micros;
        let goes_on = |now_us, busy_us| poll.goes_on(|| (start + us(now_us), us(busy_us)));
        poll.track_work();
        assert!(!goes_on(0, 0), "polling is off by default");

        let allowed = sched_getaffinity(None).unwrap();
        let pinned = || {
            poll.start(CpuSet::MAX_CPU + 1, us(50));
            let child = std::thread::spawn(|| {
                unpin();
                sched_getaffinity(None).unwrap()
            });
            assert_eq!(child.join().unwrap(), allowed);
            sched_getaffinity(None).unwrap()
        };
        let own = std::thread::scope(|scope| scope.spawn(pinned).join().unwrap());
        let own: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|processor| own.is_set(*processor)).collect();
        assert!(matches!(own[..], [processor] if allowed.is_set(processor)), "{own:?}");

        assert_eq!([goes_on(100, 0), goes_on(101, 30), goes_on(149, 40), goes_on(150, 41)], [true, true, true, false]);
        poll.track_work();
        assert!(goes_on(900, 500));
        assert_eq!(poll.rests(), Rests { count: 2, time: us(11) });
    }
}
