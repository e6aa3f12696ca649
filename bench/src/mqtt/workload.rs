// SPDX-License-Identifier: Apache-2.0
//! The workloads of the MQTT benchmark, in the order of their runs.
//!
//! Owns: names, sizes, time limits and the goals for speed. Must not know: how a load works.

use super::speed::{self, Flow};
use super::trial::Trial;
use super::{size, telemetry};
use crate::comparison::Shows;
use crate::goals::Bound::{self, CpuMax, P50Max, RateMin, RateTimes};
use std::io;

type Load = fn(&mut Trial) -> io::Result<()>;

pub struct Workload {
    pub name: &'static str,
    pub title: &'static str,
    /// The full number of clients or topics.
    pub count: usize,
    pub load: Load,
    pub bounds: &'static [Bound],
    pub shows: Shows,
    pub runs: Runs,
    /// Polylog syncs before each acknowledgement of this load.
    pub is_durable: bool,
    /// The time limit of one quick run, with its setup.
    pub quick_s_max: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Runs {
    Pairs,
    OnePair,
    /// The load needs durability or a Kafka listener.
    PolylogOnce,
}

const fn compared(name: &'static str, count: usize, load: Load) -> Workload {
    let shows = Shows::Throughput;
    let runs = Runs::Pairs;
    Workload { name, title: name, count, load, bounds: &[], shows, runs, is_durable: false, quick_s_max: 12 }
}

const fn alone(name: &'static str, count: usize, load: Load) -> Workload {
    Workload { runs: Runs::PolylogOnce, is_durable: true, ..compared(name, count, load) }
}

pub const WORKLOADS: &[Workload] = &[
    Workload {
        title: "QoS 0, 64 B, 1 publisher, 1 subscriber, 2,000 in flight",
        bounds: &[RateTimes(5.0), CpuMax(2.0)],
        ..compared("mqtt-qos0", 1, |trial| Flow { qos: 0, window: 2_000, burst: 500 }.run(trial))
    },
    Workload {
        title: "QoS 1, 64 B, 1 publisher, 1 persistent session, 100 in flight",
        bounds: &[RateTimes(4.0), CpuMax(5.0)],
        is_durable: true,
        ..compared("mqtt-qos1", 1, |trial| Flow { qos: 1, window: 100, burst: 1 }.run(trial))
    },
    Workload {
        title: "QoS 0 to 1,000 subscribers, bursts of 50",
        bounds: &[RateMin(500e3), CpuMax(1.5)],
        ..compared("mqtt-fanout-bursts", 1_000, |trial| Flow { qos: 0, window: 50, burst: 50 }.run(trial))
    },
    Workload {
        title: "QoS 0 to 1,000 subscribers, one message at a time",
        bounds: &[CpuMax(8.0)],
        ..compared("mqtt-fanout-single", 1_000, |trial| Flow { qos: 0, window: 1, burst: 1 }.run(trial))
    },
    Workload {
        title: "5,000/s of 64 B at QoS 0, end to end",
        bounds: &[P50Max(0.1)],
        shows: Shows::Latency,
        ..compared("mqtt-latency", 1, |trial| speed::latency(trial, 5_000))
    },
    Workload {
        title: "10,000 publishers at QoS 1 to one Kafka consumer group, 1 in flight each; times are end to end",
        ..alone("mqtt-to-kafka-full", 10_000, |trial| telemetry::run(trial, false))
    },
    Workload {
        title: "10,000 publishers at QoS 1 to one Kafka consumer group, 1 message/s each, end to end",
        shows: Shows::Latency,
        ..alone("mqtt-to-kafka-paced", 10_000, |trial| telemetry::run(trial, true))
    },
    Workload {
        title: "15,000 idle clients with a subscription each",
        runs: Runs::OnePair,
        ..compared("mqtt-idle", 15_000, size::idle_clients)
    },
    Workload {
        title: "15,000 devices with an access key each reconnect after `kill -9`",
        quick_s_max: 25,
        ..alone("mqtt-keys", 15_000, |trial| size::reconnect(trial, size::Secret::AccessKey))
    },
    Workload {
        title: "15,000 devices with a password from Mosquitto each reconnect after `kill -9`",
        quick_s_max: 25,
        ..alone("mqtt-imported", 15_000, |trial| size::reconnect(trial, size::Secret::ImportedPassword))
    },
    Workload {
        title: "one QoS 1 message to 100,000 persistent sessions, 15,000 of them online",
        quick_s_max: 80,
        ..alone("mqtt-broadcast", 100_000, size::broadcast)
    },
    Workload {
        title: "a subscription to `#` over 1,000,000 retained topics",
        quick_s_max: 30,
        ..alone("mqtt-retained", 1_000_000, size::retained_topics)
    },
    Workload {
        title: "300 retained messages at QoS 0 in 6 s",
        quick_s_max: 15,
        is_durable: false,
        ..alone("mqtt-flushes", 300, speed::retained_flushes)
    },
    Workload {
        title: "500,000 offline sessions with a subscription each",
        quick_s_max: 120,
        ..alone("mqtt-offline", 500_000, size::offline_sessions)
    },
];
