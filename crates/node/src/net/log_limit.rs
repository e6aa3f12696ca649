// SPDX-License-Identifier: Apache-2.0
//! Limits the rate of log lines that strangers can cause.

use parking_lot::Mutex;

const WINDOW_US: u64 = 60_000_000;
const LINES_MAX: u32 = 20;

/// Admits `LINES_MAX` lines in each window.
#[derive(Default)]
pub struct LogLimit {
    /// The number of the current window, and the lines requested in that window.
    state: Mutex<(u64, u32)>,
}

impl LogLimit {
    pub fn admits(&self, mono_us: u64) -> bool {
        let mut state = self.state.lock();
        let (window, lines) = &mut *state;
        if mono_us / WINDOW_US > *window {
            (*window, *lines) = (mono_us / WINDOW_US, 0);
        }
        *lines = lines.saturating_add(1);
        *lines <= LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_window_admits_a_bounded_number_of_lines() {
        let limit = LogLimit::default();
        for start_us in [0, WINDOW_US] {
            assert_eq!((start_us..start_us + 1_000).filter(|at| limit.admits(*at)).count(), LINES_MAX as usize);
        }
    }
}
