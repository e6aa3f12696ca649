// SPDX-License-Identifier: Apache-2.0
//! Heartbeat timers for both directions.
//!
//! The client's `tune-ok` sets the interval; 0 disables heartbeats. Any traffic resets its direction's timer. The
//! server sends after half an idle interval, because clients give up after two intervals or fewer. The server drops a
//! client after 2.5 silent intervals: two heartbeats may be missed, and client test suites expect the close within 3.1.

use model::Now;

/// The times of a connection's last send and receive.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    interval_us: u64,
    sent_us: u64,
    received_us: u64,
}

impl Heartbeat {
    /// `None` if heartbeats are disabled.
    pub fn new(interval_s: u16, now: Now) -> Option<Heartbeat> {
        let interval_us = u64::from(interval_s) * 1_000_000;
        (interval_s > 0).then_some(Heartbeat { interval_us, sent_us: now.mono_us, received_us: now.mono_us })
    }

    pub fn sent(&mut self, now: Now) {
        self.sent_us = now.mono_us;
    }

    pub fn received(&mut self, now: Now) {
        self.received_us = now.mono_us;
    }

    /// Whether a heartbeat is due.
    pub fn must_send(&self, now: Now) -> bool {
        now.mono_us >= self.send_us()
    }

    /// Whether the client has timed out.
    pub fn is_over(&self, now: Now) -> bool {
        now.mono_us >= self.over_us()
    }

    /// The next deadline in either direction.
    pub fn timeout_us(&self) -> u64 {
        self.send_us().min(self.over_us())
    }

    fn send_us(&self) -> u64 {
        self.sent_us.saturating_add(self.interval_us / 2)
    }

    fn over_us(&self) -> u64 {
        self.received_us.saturating_add(self.interval_us / 2 * 5)
    }
}
