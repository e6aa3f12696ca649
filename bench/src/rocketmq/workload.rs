// SPDX-License-Identifier: Apache-2.0
//! The workloads of the RocketMQ benchmark, their goals and their sizes.
//!
//! Must not know: how a load runs.

use crate::comparison::{Row, Shows};
use crate::goals::Bound;
use std::time::Duration;

pub const QUEUES: u64 = 8;
pub const BODY_BYTES: usize = 1024;
pub const PACED_MEAN_MS_MAX: f64 = 1.0;
pub const TOPICS_DISK_MB_MAX: f64 = 1000.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Load {
    Topics,
    LeanSend,
    JavaSend,
    PushConsume,
    GrpcSend,
    GrpcReceive,
    Paced,
    Timers,
    FirstMessage,
}

#[derive(Clone, Copy)]
pub struct Size {
    pub pairs: u32,
    pub run: Duration,
    /// The length of Apache's unrecorded first run.
    pub warm_up: Duration,
    pub backlog_count: u64,
    pub topic_count: u64,
    pub timer_count: u64,
    /// The time for sending all timer messages, before the first is due.
    pub timer_lead_ms: i64,
    /// No run of Apache starts later than this.
    pub peer_time_max: Duration,
}

impl Size {
    pub const FULL: Size = Size {
        pairs: 3,
        run: Duration::from_secs(10),
        warm_up: Duration::from_secs(30),
        backlog_count: 400_000,
        topic_count: 40_000,
        timer_count: 1_000_000,
        timer_lead_ms: 120_000,
        peer_time_max: Duration::from_secs(40 * 60),
    };
    pub const QUICK: Size = Size {
        pairs: 2,
        run: Duration::from_secs(2),
        warm_up: Duration::from_secs(9),
        backlog_count: 150_000,
        timer_count: 20_000,
        timer_lead_ms: 4_000,
        peer_time_max: Duration::from_secs(220),
        ..Size::FULL
    };
    pub const TRIAL: Size = Size {
        pairs: 1,
        run: Duration::from_secs(1),
        warm_up: Duration::ZERO,
        backlog_count: 2_000,
        topic_count: 200,
        timer_count: 1_000,
        timer_lead_ms: 4_000,
        ..Size::FULL
    };
}

impl Load {
    pub const ALL: [Load; 9] = [
        Load::Topics,
        Load::LeanSend,
        Load::JavaSend,
        Load::PushConsume,
        Load::GrpcSend,
        Load::GrpcReceive,
        Load::Paced,
        Load::Timers,
        Load::FirstMessage,
    ];

    pub fn row(self) -> Row {
        let (name, title, bounds): (_, _, &[Bound]) = match self {
            Load::Topics => ("many-topics", "create 40,000 topics and 40,000 retry topics, a message in each", &[]),
            Load::LeanSend => {
                ("send-lean", "Remoting send, 1 KB, 512 in flight", &[Bound::RateMin(100e3), Bound::CpuMax(6.0)])
            }
            Load::JavaSend => {
                ("send-java", "Remoting sync send, 1 KB, 64 threads", &[Bound::RateTimes(1.5), Bound::CpuMax(8.0)])
            }
            Load::PushConsume => ("push-consume", "push consume, 1 KB", &[Bound::RateTimes(1.2), Bound::CpuMax(2.0)]),
            Load::GrpcSend => ("grpc-send", "gRPC send, 1 KB, 64 in flight", &[Bound::CpuMax(35.0)]),
            Load::GrpcReceive => ("grpc-receive", "gRPC receive and ack, 1 KB", &[Bound::RateTimes(3.0)]),
            Load::Paced => ("send-paced", "send to response at 2,000/s, 1 KB", &[]),
            Load::Timers => (
                "timers",
                "distance from the due time, 1,000,000 timers over 5 minutes; a quick run has only 20,000 over 6 s",
                &[Bound::P99Max(50.0)],
            ),
            Load::FirstMessage => {
                ("first-message", "first message to a gRPC push consumer that is 2 s old", &[Bound::P50Max(1000.0)])
            }
        };
        let shows = match self {
            Load::Topics | Load::LeanSend | Load::JavaSend | Load::GrpcSend => Shows::Throughput,
            Load::PushConsume | Load::GrpcReceive => Shows::Reading,
            Load::Paced | Load::Timers | Load::FirstMessage => Shows::Latency,
        };
        Row { name, title, shows, bounds }
    }

    pub fn client(self) -> &'static str {
        match self {
            Load::JavaSend | Load::PushConsume => "rocketmq-client",
            Load::FirstMessage => "rocketmq-client-java",
            _ => "raw wire",
        }
    }
}
