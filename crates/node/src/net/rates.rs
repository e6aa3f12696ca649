// SPDX-License-Identifier: Apache-2.0
//! The present rates of one connection, without a timer.
//!
//! Owns: two windows of counts. Must not know: any protocol, or who asks.
//!
//! The connection's own steps end a window. An old window therefore proves that the connection has been idle.

use contract::view::RatesView;

const WINDOW_US: u64 = 5_000_000;
const IDLE_US: u64 = 3 * WINDOW_US;

#[derive(Default)]
pub struct Rates {
    pub bytes_in: u64,
    pub bytes_out: u64,
    messages_in: u32,
    messages_out: u32,
    since_us: u64,
    /// The rates of the previous window, in the order of [`Rates::counts`]. All are 0 after a rest.
    previous: [f32; 4],
}

impl Rates {
    pub fn add_messages_in(&mut self, count: u64) {
        self.messages_in = self.messages_in.wrapping_add(count as u32);
    }

    pub fn add_messages_out(&mut self, count: u64) {
        self.messages_out = self.messages_out.wrapping_add(count as u32);
    }

    /// Call after each step of the connection.
    #[inline]
    pub fn track_step(&mut self, now_us: u64) {
        let passed_us = now_us.saturating_sub(self.since_us);
        if passed_us >= WINDOW_US || self.since_us == 0 {
            let is_steady = self.since_us > 0 && passed_us < IDLE_US;
            let rate = |count: f64| if is_steady { (count * 1e6 / passed_us as f64) as f32 } else { 0.0 };
            *self = Rates { since_us: now_us, previous: self.counts().map(rate), ..Rates::default() };
        }
    }

    /// The means of the last five to fifteen seconds.
    pub fn view(&self, now_us: u64) -> RatesView {
        let passed_us = now_us.saturating_sub(self.since_us);
        if passed_us >= IDLE_US {
            return RatesView::default();
        }
        let earlier_s = if self.previous == [0.0; 4] { 0.0 } else { WINDOW_US as f64 / 1e6 };
        let counts = self.counts();
        let seconds = (earlier_s + passed_us as f64 / 1e6).max(1.0);
        let [messages_in, messages_out, bytes_in, bytes_out] = std::array::from_fn(|at| {
            ((f64::from(self.previous[at]) * earlier_s + counts[at]) / seconds * 10.0).round() / 10.0
        });
        RatesView { messages_in, messages_out, bytes_in, bytes_out }
    }

    fn counts(&self) -> [f64; 4] {
        [self.messages_in.into(), self.messages_out.into(), self.bytes_in as f64, self.bytes_out as f64]
    }
}
