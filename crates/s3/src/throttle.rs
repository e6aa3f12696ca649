// SPDX-License-Identifier: Apache-2.0
//! Slows a node's retries while its store throttles.
//!
//! Each request backs off alone, and only up to a second. Hundreds of them, as in the take-overs after an outage, keep
//! a store overloaded. Every retry follows a rejection, so handing the rejections out slowly limits all retries.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A node retries ten throttled requests a second.
const SPACING_US: u64 = 100_000;
/// Further rejections wait for a random time from half of this bound on, so a recovered store soon gets all requests.
const DELAY_US_MAX: u64 = 5_000_000;

#[derive(Default)]
pub struct Throttle {
    next_us: AtomicU64,
}

impl Throttle {
    /// The time for which to hold a rejection back. A lone rejection passes at once.
    pub fn delay_us(&self, now_us: u64, random: u64) -> u64 {
        let reserve = |next_us: u64| (next_us < now_us + DELAY_US_MAX).then(|| next_us.max(now_us) + SPACING_US);
        match self.next_us.try_update(Relaxed, Relaxed, reserve) {
            Ok(turn_us) => turn_us.saturating_sub(now_us),
            Err(_) => DELAY_US_MAX - random % (DELAY_US_MAX / 2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::{Rejection, is_throttling};

    #[test]
    fn a_burst_of_rejections_is_spread_and_then_forgotten() {
        let throttle = Throttle::default();
        let delays_us = Vec::from_iter((0..1_000).map(|at| throttle.delay_us(7, at * 7_919)));
        assert_eq!(delays_us.iter().filter(|us| **us < 1_000_000).count(), 10);
        assert!(delays_us.iter().all(|us| *us <= DELAY_US_MAX));
        assert_eq!(throttle.delay_us(7 + DELAY_US_MAX, 0), 0);
    }

    #[test]
    fn only_a_request_to_slow_down_counts() {
        let counts = |(status, code)| {
            is_throttling(&Rejection::read(status, format!("<Error><Code>{code}</Code></Error>").as_bytes()).to_error())
        };
        let throttling = [
            (503, "SlowDown"),
            (503, "SlowDownWrite"),
            (429, "TooManyRequests"),
            (429, ""),
            (400, "KMS.ThrottlingException"),
        ];
        assert!(throttling.into_iter().all(counts));
        assert!(![(500, "InternalError"), (503, ""), (403, "AccessDenied")].into_iter().any(counts));
    }
}
