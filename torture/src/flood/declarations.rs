// SPDX-License-Identifier: Apache-2.0
//! Declares large durable objects until the broker refuses, and leaves them in place for the rig's restarts.
//!
//! Owns: their counts and sizes, and their deletion after the restarts.
//! Must not know: the broker's limits.

use super::raw::{ATTACKER, WaveContext};
use super::words;
use rig::amqp::connection::{self as amqp, LinkError};
use rig::amqp::frames::{self, Arguments};
use rig::amqp::queue::Queue;
use rig::broker::Endpoints;
use rig::kafka::{Code, WireError};
use std::net::TcpStream;
use std::time::Duration;

pub const WAVE: &str = "declarations";

/// Each kind alone exceeds the memory cap, unless the broker refuses.
const TOPICS: usize = 16;
const PARTITIONS: i32 = 100_000;
const QUEUES: usize = 5_000;
const ARGUMENT_BYTES: usize = 120_000;

const POLICY_VIOLATION: Code = Code(44);
const RESOURCE_ERROR: u16 = 506;

/// Runs until both refusals, even past the wave's deadline.
pub fn run(field: &WaveContext) -> Result<String, String> {
    let topic_count = fill_with_topics(field)?;
    let queue_count = fill_with_queues(field.endpoints)?;
    field.pause(Duration::MAX);
    Ok(format!("refused after {topic_count} topics of {PARTITIONS} partitions and {queue_count} queues of 120 KB"))
}

/// Checks on the restarted broker that the queues can be deleted, and that their memory comes back.
pub fn delete_and_refill(endpoints: Endpoints) -> Result<String, String> {
    let mut connection = connect(endpoints)?;
    let mut deleted = 0;
    while Queue::look(&mut connection, &queue_name(deleted)).is_ok() {
        Queue::delete(&mut connection, &queue_name(deleted)).map_err(words)?;
        deleted += 1;
    }
    let declared = fill_with_queues(endpoints)?;
    let summary = format!("deleted {deleted} large queues, and declared {declared} again");
    if deleted > 0 && declared + 1 >= deleted { Ok(summary) } else { Err(summary) }
}

fn queue_name(number: usize) -> String {
    format!("large-queue-{number}")
}

fn connect(endpoints: Endpoints) -> Result<amqp::Connection, String> {
    let stream = TcpStream::connect(endpoints.amqp.ok_or("the broker has no AMQP listener")?).map_err(words)?;
    amqp::Connection::log_in(stream, ATTACKER, ATTACKER).map_err(words)
}

fn fill_with_topics(field: &WaveContext) -> Result<usize, String> {
    let mut connection = field.connect_client(18)?;
    for count in 0..TOPICS {
        match connection.create_topic(&format!("large-topic-{count}"), PARTITIONS, &[]) {
            Err(WireError::Refused { code: POLICY_VIOLATION, .. }) => return Ok(count),
            created => created.map_err(words)?,
        }
    }
    Err(format!("the broker accepted all {TOPICS} large topics"))
}

fn fill_with_queues(endpoints: Endpoints) -> Result<usize, String> {
    const DURABLE: u8 = 2;
    let mut connection = connect(endpoints)?;
    for count in 0..QUEUES {
        // Distinct arguments keep the broker from sharing one copy.
        let note = format!("{count:05}").repeat(ARGUMENT_BYTES / 5);
        let declare = Arguments::default().u16(0).short(&queue_name(count)).u8(DURABLE).table(&[("note", &note)]);
        match connection.call(frames::QUEUE_DECLARE, &declare, frames::QUEUE_DECLARE_OK) {
            Err(LinkError::Closed { code: RESOURCE_ERROR, .. }) => return Ok(count),
            declared => drop(declared.map_err(words)?),
        }
    }
    Err(format!("the broker accepted all {QUEUES} large queues"))
}
