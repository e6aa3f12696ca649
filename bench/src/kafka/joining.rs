// SPDX-License-Identifier: Apache-2.0
//! Measures how long a new member of a KIP-848 group waits for its whole share of the partitions.
//!
//! Owns: the members' schedule. Must not know: the broker under test.
//!
//! During a measurement every member obeys the broker's heartbeat interval, and the members' heartbeats are spread
//! evenly over that interval. A member reports a changed assignment at once, as real clients do.

use super::TIMEOUT;
use crate::outcome::{ClientOutcome, Times, histogram};
use rig::kafka::consumers::Consumer;
use rig::kafka::{Connection, WireError};
use std::io;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The pause between two rounds of heartbeats, while the group is being prepared.
const HASTE: Duration = Duration::from_millis(20);

struct Member {
    connection: Connection,
    consumer: Consumer,
    interval: Duration,
    due: Instant,
}

impl Member {
    fn beat(&mut self) -> Result<(), WireError> {
        self.interval = self.connection.consumer_heartbeat(&mut self.consumer)?;
        self.due = Instant::now() + if self.consumer.must_report { Duration::ZERO } else { self.interval };
        Ok(())
    }

    fn load(&self) -> usize {
        self.consumer.partitions().count()
    }
}

/// Lets one member join a settled group `join_count` times. `member_count` must divide `partition_count`.
///
/// # Errors
/// The broker refuses a request, or the group does not settle within a minute.
pub fn run(
    address: SocketAddr,
    topic: &str,
    partition_count: usize,
    member_count: usize,
    join_count: u64,
) -> Result<ClientOutcome, WireError> {
    let member = |number: usize| -> Result<Member, WireError> {
        let consumer = Consumer::new(topic, &format!("member-{number}"), topic);
        Ok(Member { connection: Connection::open(address, TIMEOUT)?, consumer, interval: HASTE, due: Instant::now() })
    };
    let mut members = (0..=member_count).map(member).collect::<Result<Vec<Member>, WireError>>()?;
    let mut waits_us = histogram();
    let begin = Instant::now();
    for _ in 0..join_count {
        settle(&mut members[..member_count], partition_count / member_count)?;
        let joined = Instant::now();
        // A stride without a common divisor keeps a member's phase independent of its id.
        for (number, member) in (0u32..).zip(&mut members) {
            member.due = joined + member.interval * (number * 37 % member_count as u32) / member_count as u32;
        }
        members[member_count].beat()?;
        while members[member_count].load() < partition_count / members.len() {
            check_timeout(joined)?;
            let next = members.iter_mut().min_by_key(|member| member.due).expect("the group has members");
            sleep(next.due.saturating_duration_since(Instant::now()));
            next.beat()?;
        }
        waits_us.saturating_record(joined.elapsed().as_micros() as u64);
        let Member { connection, consumer, .. } = &mut members[member_count];
        connection.consumer_leave(consumer)?;
    }
    for Member { connection, consumer, .. } in members.iter_mut().filter(|member| member.consumer.epoch > 0) {
        connection.consumer_leave(consumer)?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    let end_to_end = Some(Times::from(&waits_us));
    Ok(ClientOutcome { records: join_count, seconds, end_to_end, ..ClientOutcome::default() })
}

/// Ignores the intervals until every member has reported its share.
fn settle(members: &mut [Member], share: usize) -> Result<(), WireError> {
    let begin = Instant::now();
    loop {
        for member in members.iter_mut() {
            match member.beat() {
                // Apache Kafka creates its coordinator on demand.
                Err(WireError::Refused { code, .. }) if code.coordinator_busy() => {
                    match member.connection.find_coordinator(&member.consumer.group) {
                        Ok(_) | Err(WireError::Refused { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                result => result?,
            }
        }
        if members.iter().all(|member| member.load() == share && !member.consumer.must_report) {
            // Apache Kafka assigns at most once a second, and a group at rest is past that pause.
            sleep(Duration::from_secs(1));
            return Ok(());
        }
        check_timeout(begin)?;
        sleep(HASTE);
    }
}

fn check_timeout(begin: Instant) -> Result<(), WireError> {
    if begin.elapsed() > TIMEOUT { Err(WireError::Io(io::ErrorKind::TimedOut.into())) } else { Ok(()) }
}
