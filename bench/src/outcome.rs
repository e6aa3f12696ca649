// SPDX-License-Identifier: Apache-2.0
//! A client's view of a run: counts, latencies and stalls. Built-in and library clients share this format.
//!
//! Owns: percentiles and the definition of a stall.
//! Must not know: any protocol.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Longer latencies are listed as stalls. The librdkafka client uses the same threshold.
pub const STALL: Duration = Duration::from_millis(20);
/// The librdkafka client uses the same limit.
const STALLS_MAX: usize = 100;

/// Percentiles.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Times {
    pub count: u64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p99_9_ms: f64,
    pub max_ms: f64,
}

/// A client's results. The librdkafka client prints them as one line.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClientOutcome {
    pub records: u64,
    pub failed: u64,
    pub missing: i64,
    pub seconds: f64,
    pub client_cpu_s: f64,
    pub end_to_end: Option<Times>,
    pub ack: Option<Times>,
    pub stalls: Vec<Slow>,
    /// The worst latency of each slice.
    pub slice_worst_ms: Vec<f64>,
}

/// A series of consecutive slow operations.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Slow {
    /// Time since the start of the run.
    pub at_ms: f64,
    pub ms: f64,
    pub count: u64,
}

/// The result of an unthrottled load.
pub struct LoadOutcome {
    pub records: u64,
    pub seconds: f64,
    /// Request latency in microseconds.
    pub answer_us: Histogram<u64>,
}

/// A histogram of microseconds up to one minute, with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 3).expect("constant bounds")
}

impl From<&LoadOutcome> for ClientOutcome {
    fn from(outcome: &LoadOutcome) -> ClientOutcome {
        let times = (!outcome.answer_us.is_empty()).then(|| Times::from(&outcome.answer_us));
        ClientOutcome { records: outcome.records, seconds: outcome.seconds, ack: times, ..ClientOutcome::default() }
    }
}

impl From<&Histogram<u64>> for Times {
    /// Converts a histogram of microseconds.
    fn from(us: &Histogram<u64>) -> Times {
        let ms = |part: f64| us.value_at_quantile(part) as f64 / 1e3;
        Times {
            count: us.len(),
            p50_ms: ms(0.5),
            p90_ms: ms(0.9),
            p99_ms: ms(0.99),
            p99_9_ms: ms(0.999),
            max_ms: us.max() as f64 / 1e3,
        }
    }
}

/// Latencies of a fixed-rate load, in slices. Each counts from its scheduled time, which avoids coordinated omission.
#[derive(Default)]
pub struct LatencyRecorder {
    times: Vec<Duration>,
    stalls: Vec<Slow>,
    slice_worst_ms: Vec<f64>,
    last_slow: Duration,
}

/// The summary of those latencies.
pub struct LatencySummary {
    pub times: Times,
    pub stalls: Vec<Slow>,
    pub slice_worst_ms: Vec<f64>,
}

impl LatencyRecorder {
    /// Records an operation that was scheduled at `since_begin`.
    pub fn add(&mut self, slice: usize, since_begin: Duration, took: Duration) {
        self.times.push(took);
        if self.slice_worst_ms.len() <= slice {
            self.slice_worst_ms.resize(slice + 1, 0.0);
        }
        let took_ms = took.as_secs_f64() * 1e3;
        let worst = &mut self.slice_worst_ms[slice];
        *worst = worst.max(took_ms);
        if took <= STALL {
            return;
        }
        let goes_on = since_begin.abs_diff(self.last_slow) <= STALL;
        let listed = self.stalls.len();
        match self.stalls.last_mut() {
            Some(stall) if goes_on => {
                stall.ms = stall.ms.max(took_ms);
                stall.count += 1;
            }
            _ if listed < STALLS_MAX => {
                self.stalls.push(Slow { at_ms: since_begin.as_secs_f64() * 1e3, ms: took_ms, count: 1 });
            }
            _ => {}
        }
        self.last_slow = since_begin;
    }

    pub fn end(mut self) -> LatencySummary {
        self.times.sort_unstable();
        let at = |part: f64| {
            let index = (self.times.len().saturating_sub(1) as f64 * part) as usize;
            self.times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e3)
        };
        let times = Times {
            count: self.times.len() as u64,
            p50_ms: at(0.5),
            p90_ms: at(0.9),
            p99_ms: at(0.99),
            p99_9_ms: at(0.999),
            max_ms: at(1.0),
        };
        LatencySummary { times, stalls: self.stalls, slice_worst_ms: self.slice_worst_ms }
    }
}
