// SPDX-License-Identifier: Apache-2.0
//! The node's monotonic and wall clocks, and the only source of time for the kernel and the heads.

use model::Now;
use model::time::JumpGuard;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Reads both clocks. Copies share the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    /// One reading of both clocks.
    pub fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Now { mono_us: self.mono_us(), wall_ms: wall.as_millis() as u64 }
    }

    /// Logs the start and the end of each wall-clock jump that retention ignores. Never returns.
    pub async fn log_jumps(self) {
        let mut guard = JumpGuard::default();
        let mut was_ahead = false;
        loop {
            let now = self.now();
            let ahead_ms = now.wall_ms - guard.read(now).wall_ms;
            if ahead_ms > 0 && !was_ahead {
                let hold_ms = JumpGuard::HOLD_MS;
                tracing::warn!(ahead_ms, hold_ms, "the system clock jumped ahead; retention ignores the jump for now");
            } else if ahead_ms == 0 && was_ahead {
                tracing::info!("retention follows the system clock again");
            }
            was_ahead = ahead_ms > 0;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Microseconds since the start.
    pub fn mono_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Converts a monotonic time for the runtime's timers. Caps the result at one day ahead, when the caller must
    /// rearm.
    pub fn instant(&self, mono_us: u64) -> Instant {
        const FAR: Duration = Duration::from_secs(24 * 3600);
        let at = Duration::from_micros(mono_us);
        let horizon = self.start.elapsed() + FAR;
        self.start + at.min(horizon)
    }
}
