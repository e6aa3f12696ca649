// SPDX-License-Identifier: Apache-2.0
//! Devices publish at QoS 1, and a Kafka consumer group reads the messages from a recording.
//!
//! Owns: both sides of this load. Each payload carries its scheduled time, in microseconds since the start.
//! Invariant: the load succeeds only if the group has read as many records as the devices have sent.

use super::speed::{self, PAYLOAD_BYTES};
use super::trial::Trial;
use crate::outcome::{ClientOutcome, Times, histogram};
use rig::http;
use rig::kafka::groups::Membership;
use rig::kafka::{self, Code, Connection, FetchBounds, WireError};
use rig::mqtt::fleet::{Fleet, ensure};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{io, thread};

const LOG: &str = "readings";
const PARTITIONS: i32 = 4;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than a run, so the member needs no heartbeats.
const SESSION_MS: i32 = 300_000;
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Publishes between two looks at the acknowledgements.
const STRIDE_MAX: usize = 64;

/// Each device has at most one message in flight. A paced device sends one message a second.
pub fn run(trial: &mut Trial, is_paced: bool) -> io::Result<()> {
    let devices = trial.count;
    let time = 2 * trial.time;
    let deadline = trial.deadline;
    let mut member = Member::join(trial.polylog()?.address).map_err(io::Error::other)?;
    let recording = format!(r#"{{"filter": "fleet/+/reading", "topic": "{LOG}", "key": "2"}}"#);
    http::call(trial.polylog()?.http, "POST /v1/mqtt/recordings", &recording)?;
    let mut fleet = speed::publishers(trial, "device", devices)?;
    let interval = is_paced.then(|| Duration::from_secs(1) / devices as u32);
    let load = || {
        let begin = Instant::now();
        let total = OnceLock::new();
        thread::scope(|scope| {
            let reader = scope.spawn(|| member.read(begin, &total, deadline));
            let sent = send(&mut fleet, devices, interval, begin, time);
            total.get_or_init(|| sent.as_ref().map_or(0, |sent| *sent));
            let records = sent?;
            let times = reader.join().expect("the reader does not panic")?;
            ensure(times.count == records, "the group read more records than the devices sent")?;
            Ok(ClientOutcome { records, end_to_end: Some(times), ack: Some(times), ..ClientOutcome::default() })
        })
    };
    trial.measure(PAYLOAD_BYTES, load).map(drop)
}

fn send(
    fleet: &mut Fleet,
    devices: usize,
    interval: Option<Duration>,
    begin: Instant,
    time: Duration,
) -> io::Result<u64> {
    let mut idle: VecDeque<usize> = (0..devices).collect();
    let mut sent: u32 = 0;
    let due = |sent| Some(interval.map_or(begin.elapsed(), |interval| interval * sent)).filter(|due| *due < time);
    while due(sent).is_some() || idle.len() < devices {
        for _ in 0..STRIDE_MAX {
            let Some(due) = due(sent).filter(|due| *due <= begin.elapsed()) else { break };
            let Some(device) = idle.pop_front() else { break };
            speed::publish(fleet.output(device), &format!("fleet/{device}/reading"), 1, due.as_micros() as u64);
            sent += 1;
        }
        fleet.receive(due(sent).filter(|_| !idle.is_empty()).map(|due| begin + due), |device, _puback, _| {
            idle.push_back(device);
            Ok(())
        })?;
    }
    Ok(sent.into())
}

/// The group's only member.
struct Member {
    connection: Connection,
    membership: Membership,
    positions: Vec<(i32, i64)>,
}

impl Member {
    fn join(address: SocketAddr) -> Result<Member, WireError> {
        let mut connection = Connection::open(address, TIMEOUT)?;
        connection.create_topic(LOG, PARTITIONS, &[])?;
        let mut membership = Membership::none("telemetry");
        while membership.generation < 0 {
            let joined = connection.join_group(&membership, SESSION_MS, 1_000)?;
            (membership.generation, membership.member_id) = (joined.generation, joined.member_id);
        }
        connection.sync_group(&membership, &[(&membership.member_id, b"")])?;
        Ok(Member { connection, membership, positions: (0..PARTITIONS).map(|partition| (partition, 0)).collect() })
    }

    fn read(&mut self, begin: Instant, total: &OnceLock<u64>, deadline: Instant) -> io::Result<Times> {
        let mut took_us = histogram();
        let mut committed = begin;
        while total.get().is_none_or(|total| took_us.len() < *total) {
            ensure(Instant::now() < deadline, "the group did not get every record")?;
            let bounds = FetchBounds { wait_ms_max: 10, ..FetchBounds::default() };
            self.connection.send_fetch(LOG, &self.positions, bounds)?;
            for part in self.connection.receive_fetch().map_err(io::Error::other)? {
                ensure(part.error == Code::NONE, "the broker refused a fetch")?;
                let now_us = begin.elapsed().as_micros();
                let (_, offset) = &mut self.positions[part.partition as usize];
                let next = kafka::records(part.records, *offset, |_, value| {
                    if let Some(due_us) = value.and_then(speed::number_of) {
                        took_us.saturating_record((now_us as u64).saturating_sub(due_us));
                    }
                });
                *offset = next.map_err(io::Error::other)?;
            }
            if committed.elapsed() >= COMMIT_INTERVAL {
                self.commit()?;
                committed = Instant::now();
            }
        }
        self.commit().map(|()| Times::from(&took_us))
    }

    fn commit(&mut self) -> io::Result<()> {
        let offsets: Vec<_> = self.positions.iter().map(|(partition, offset)| (*partition, *offset, "")).collect();
        let codes = self.connection.commit_offsets(&self.membership, LOG, &offsets).map_err(io::Error::other)?;
        ensure(codes.iter().all(|(_, code)| *code == Code::NONE), "the broker refused a commit")
    }
}
