// SPDX-License-Identifier: Apache-2.0
//! `message_stats`: counters with their growth per second since the previous request.
//!
//! Dashboards ask every few seconds, so the node needs no sampling timer. A first request shows the rate 0.

use ops::admin::queues::Traffic;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Maximum subjects with a stored sample. One more subject clears the table.
const SUBJECTS_MAX: usize = 100_000;
/// Requests less than this far apart show the same rate.
const APART_MIN: Duration = Duration::from_secs(1);
const COUNTERS: usize = 8;

#[derive(PartialEq, Eq, Hash)]
pub enum Subject {
    Queue {
        vhost: String,
        name: String,
    },
    Exchange {
        vhost: String,
        name: String,
    },
    Vhost(String),
    Churn,
    /// The sum over the queues that this user sees.
    Overview {
        user: String,
    },
}

struct Sample {
    at: Instant,
    counts: [u64; COUNTERS],
    rates: [f64; COUNTERS],
}

#[derive(Default)]
pub struct Rates(Mutex<HashMap<Subject, Sample>>);

impl Rates {
    pub(super) fn message_stats(&self, subject: Subject, traffic: &Traffic, at: Instant) -> Value {
        let counters = [
            ("publish", traffic.published),
            ("deliver", traffic.delivered),
            ("deliver_no_ack", traffic.delivered_no_ack),
            ("get", traffic.taken),
            ("get_no_ack", traffic.taken_no_ack),
            ("deliver_get", traffic.delivered + traffic.delivered_no_ack + traffic.taken + traffic.taken_no_ack),
            ("redeliver", traffic.redelivered),
            ("ack", traffic.acked),
        ];
        self.with_rates(subject, &counters, at)
    }

    /// Lists up to `COUNTERS` counters, each with its rate under `NAME_details`.
    pub(super) fn with_rates(&self, subject: Subject, counters: &[(&str, u64)], at: Instant) -> Value {
        let counts = std::array::from_fn(|index| counters.get(index).map_or(0, |(_, count)| *count));
        let mut stats = json!({});
        for (&(name, count), rate) in counters.iter().zip(self.sample(subject, counts, at)) {
            stats[name] = count.into();
            stats[format!("{name}_details")] = json!({ "rate": rate });
        }
        stats
    }

    fn sample(&self, subject: Subject, counts: [u64; COUNTERS], at: Instant) -> [f64; COUNTERS] {
        let mut samples = self.0.lock();
        if samples.len() >= SUBJECTS_MAX && !samples.contains_key(&subject) {
            samples.clear();
        }
        let last = samples.entry(subject).or_insert(Sample { at, counts, rates: [0.0; COUNTERS] });
        let apart = at.saturating_duration_since(last.at);
        if apart >= APART_MIN {
            let rate = |index: usize| counts[index].saturating_sub(last.counts[index]) as f64 / apart.as_secs_f64();
            *last = Sample { at, counts, rates: std::array::from_fn(rate) };
        }
        last.rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_growth_since_the_previous_sample() {
        let (rates, start) = (Rates::default(), Instant::now());
        let rate = |count, ms| {
            rates.sample(
                Subject::Overview { user: String::new() },
                [count; COUNTERS],
                start + Duration::from_millis(ms),
            )[0]
        };
        let found = [rate(100, 0), rate(150, 500), rate(300, 2_000), rate(400, 2_500), rate(300, 4_000)];
        assert_eq!(found, [0.0, 0.0, 100.0, 100.0, 0.0]);
    }
}
