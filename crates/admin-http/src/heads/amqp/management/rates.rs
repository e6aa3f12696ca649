// SPDX-License-Identifier: Apache-2.0
//! Stats with their change per second since the previous request, under `NAME_details`.
//!
//! Dashboards ask every few seconds, so the node needs no sampling timer. A request that finds no recent sample runs
//! twice, a second apart. A request that names an age also gets the samples that earlier such requests took.

use ops::admin::queues::Traffic;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// Maximum samples of all subjects. One more sample clears the table.
const SAMPLES_MAX: usize = 100_000;
/// Maximum samples of one subject. The oldest sample leaves first.
const HISTORY_MAX: usize = 120;
/// Requests less than this far apart show the same rate.
pub const APART_MIN: Duration = Duration::from_secs(1);
/// The mean over a longer time says too little about the present. Scrapers usually ask once a minute.
const APART_MAX: Duration = Duration::from_secs(90);

#[derive(Clone, PartialEq, Eq, Hash)]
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

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum StatKind {
    /// Counters only grow, so a drop means a restart and has the rate 0.
    Counters,
    Lengths,
}

/// The moment of a request, and the history that the request asks for.
#[derive(Clone, Copy)]
pub struct Moment {
    /// The time since the node's start, which never steps back.
    pub uptime: Duration,
    pub started_at_ms: u64,
    pub age: Option<Duration>,
}

struct Sample {
    at: Duration,
    /// Each figure with its rate.
    values: Vec<(u64, f64)>,
    /// No recent sample precedes this one, so its rates are not those of the present.
    is_first: bool,
}

#[derive(Default)]
struct Table {
    /// The newest sample comes first.
    histories: HashMap<(Subject, StatKind), VecDeque<Sample>>,
    sample_count: usize,
}

#[derive(Default)]
pub struct Rates(Mutex<Table>);

/// The counters of `message_stats`.
pub fn counters(traffic: &Traffic) -> Vec<(&'static str, u64)> {
    vec![
        ("publish", traffic.published),
        ("deliver", traffic.delivered),
        ("deliver_no_ack", traffic.delivered_no_ack),
        ("get", traffic.taken),
        ("get_no_ack", traffic.taken_no_ack),
        ("deliver_get", traffic.delivered + traffic.delivered_no_ack + traffic.taken + traffic.taken_no_ack),
        ("redeliver", traffic.redelivered),
        ("ack", traffic.acked),
    ]
}

pub fn lengths(ready: u64, unacknowledged: u64) -> [(&'static str, u64); 3] {
    [("messages", ready + unacknowledged), ("messages_ready", ready), ("messages_unacknowledged", unacknowledged)]
}

impl Rates {
    /// Lists each figure with its details. The flag is true if a counter's rate needs another sample.
    pub(super) fn detailed(&self, key: (Subject, StatKind), counters: &[(&str, u64)], now: Moment) -> (Value, bool) {
        let mut table = self.0.lock();
        if table.sample_count >= SAMPLES_MAX {
            *table = Table::default();
        }
        let Table { histories, sample_count } = &mut *table;
        let kind = key.1;
        let history = histories.entry(key).or_default();
        *sample_count -= history.len();
        take_sample(history, kind, counters, now);
        *sample_count += history.len();
        let mut stats = json!({});
        for (index, &(name, value)) in counters.iter().enumerate() {
            stats[name] = value.into();
            stats[format!("{name}_details")] = details(history, index, now);
        }
        // A counter that is 0 has not moved, and no length changes without a counter.
        (stats, history[0].is_first && kind == StatKind::Counters && counters.iter().any(|(_, value)| *value > 0))
    }
}

fn take_sample(history: &mut VecDeque<Sample>, kind: StatKind, stats: &[(&str, u64)], now: Moment) {
    history.retain(|sample| sample.values.len() == stats.len());
    let last = history.front();
    if last.is_some_and(|last| now.uptime.saturating_sub(last.at) < APART_MIN) {
        return;
    }
    let values = stats.iter().enumerate().map(|(index, &(_, value))| {
        let rate = last
            .map_or(0.0, |last| (value as f64 - last.values[index].0 as f64) / (now.uptime - last.at).as_secs_f64());
        (value, if kind == StatKind::Counters { rate.max(0.0) } else { rate })
    });
    let is_first = last.is_none_or(|last| now.uptime - last.at > APART_MAX);
    let sample = Sample { at: now.uptime, values: values.collect(), is_first };
    // Only a request for a history makes the history longer.
    history.truncate(if now.age.is_some() { HISTORY_MAX - 1 } else { history.len().saturating_sub(1) });
    history.push_front(sample);
}

fn details(history: &VecDeque<Sample>, index: usize, now: Moment) -> Value {
    let newest = &history[0];
    let rate = history[0].values[index].1;
    let Some(age) = now.age else { return json!({ "rate": rate }) };
    let samples: Vec<&Sample> = history.iter().take_while(|sample| newest.at - sample.at <= age).collect();
    let value = |sample: &Sample| sample.values[index].0;
    let oldest = samples[samples.len() - 1];
    let point = |sample: &&Sample| {
        let timestamp = now.started_at_ms + sample.at.as_millis() as u64;
        json!({ "sample": value(sample), "timestamp": timestamp })
    };
    let span = (newest.at - oldest.at).max(APART_MIN);
    json!({
        "rate": rate,
        "samples": samples.iter().map(point).collect::<Value>(),
        "avg": samples.iter().map(|sample| value(sample) as f64).sum::<f64>() / samples.len() as f64,
        "avg_rate": (value(newest) as f64 - value(oldest) as f64) / span.as_secs_f64(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(rates: &Rates, kind: StatKind, value: u64, ms: u64, age_s: Option<u64>) -> Value {
        let now = Moment { uptime: Duration::from_millis(ms), started_at_ms: 7, age: age_s.map(Duration::from_secs) };
        rates.detailed((Subject::Churn, kind), &[("n", value)], now).0["n_details"].take()
    }

    #[test]
    fn a_rate_is_the_change_since_the_previous_sample_and_only_a_length_falls() {
        for (kind, last) in [(StatKind::Counters, 0.0), (StatKind::Lengths, -50.0)] {
            let rates = Rates::default();
            let found = [(100, 0), (150, 500), (300, 2_000), (400, 2_500), (200, 4_000)]
                .map(|(value, ms)| ask(&rates, kind, value, ms, None)["rate"].as_f64().unwrap());
            assert_eq!(found, [0.0, 0.0, 100.0, 100.0, last]);
            assert_eq!(rates.0.lock().sample_count, 1);
        }
    }

    #[test]
    fn a_counter_that_has_moved_needs_a_recent_sample() {
        let rates = Rates::default();
        let lacks = |(value, ms)| {
            let now = Moment { uptime: Duration::from_millis(ms), started_at_ms: 0, age: None };
            rates.detailed((Subject::Churn, StatKind::Counters), &[("n", value)], now).1
        };
        let found = [(0, 0), (5, 500), (6, 1_500), (7, 61_000), (8, 200_000), (9, 201_000)].map(lacks);
        assert_eq!(found, [false, true, false, false, true, false]);
    }

    #[test]
    fn a_request_with_an_age_gets_the_samples_within_that_age() {
        let rates = Rates::default();
        let mut details = Value::Null;
        for second in 0..200 {
            details = ask(&rates, StatKind::Lengths, second * 10, second * 1_000, Some(1));
        }
        let samples = json!([{ "sample": 1_990, "timestamp": 199_007 }, { "sample": 1_980, "timestamp": 198_007 }]);
        assert_eq!(details, json!({ "rate": 10.0, "samples": samples, "avg": 1_985.0, "avg_rate": 10.0 }));
        assert_eq!(rates.0.lock().sample_count, HISTORY_MAX);
    }
}
