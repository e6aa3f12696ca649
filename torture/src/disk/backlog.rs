// SPDX-License-Identifier: Apache-2.0
//! Fills a disk with a queue of large messages, then acknowledges half of the queue.
//!
//! Owns: the disk sizes, and the check that publishing resumes without an operator.
//! Must not know: how the broker frees space.

use super::DiskPlan;
use super::full::{tool, words};
use crate::kill::keep::channel::{Channel, NACKED, queue_arguments};
use rig::amqp::connection::{Connection, LinkError};
use rig::amqp::frames;
use rig::broker::{Broker, BrokerPlan};
use rig::process;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const TAIL_MIB: u64 = 32;
/// Disk sizes, as multiples of the memory tail.
const TAILS: [u64; 6] = [5, 7, 10, 12, 15, 20];
const MESSAGE_BYTES: usize = 100_000;
const QUEUE: &str = "backlog";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Refusals for this long prove a full disk, because the broker retries a spill every 2 s.
const FULL_AFTER: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs every disk size and returns whether all passed.
pub fn run(plan: &DiskPlan, folder: &Path) -> Result<bool, String> {
    let disk = folder.join("backlog");
    std::fs::create_dir_all(&disk).map_err(words)?;
    let mut broker = BrokerPlan::new(&plan.program, &disk.join("data")).with_amqp();
    broker.log = folder.join("backlog.log");
    broker.environment.push(("POLYLOG_MEMORY_TAIL_BYTES_MAX".into(), format!("{TAIL_MIB}MiB")));
    let mut good = true;
    for tails in TAILS {
        let size = format!("size={}m", tails * TAIL_MIB);
        tool(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&disk))?;
        let running = Broker::start(&broker, TIMEOUT).map_err(words)?;
        let outcome = fill_and_drain(running.amqp.ok_or("the broker serves no AMQP")?, (tails * TAIL_MIB) << 20);
        running.kill().map_err(words)?;
        tool(Command::new("umount").arg(&disk))?;
        good &= outcome.is_ok();
        let report = outcome.unwrap_or_else(|why| format!("FAILED: {why}\n{}", process::tail_of(&broker.log)));
        println!("backlog on a disk of {tails} tails: {report}");
    }
    Ok(good)
}

fn fill_and_drain(address: SocketAddr, disk_bytes: u64) -> Result<String, LinkError> {
    let mut publisher = Channel::new(Connection::open(address)?);
    let mut consumer = Channel::new(Connection::open(address)?);
    publisher.call(frames::QUEUE_DECLARE, &queue_arguments(QUEUE, false, &[]), frames::QUEUE_DECLARE_OK)?;
    let mut count = 0;
    while publish(&mut publisher, address, count, FULL_AFTER)? {
        count += 1;
        if count * MESSAGE_BYTES as u64 > disk_bytes {
            return Err(LinkError::Unexpected("the broker confirmed more bytes than the disk holds"));
        }
    }
    acknowledge(&mut consumer, 0..count / 2)?;
    let began = Instant::now();
    if !publish(&mut publisher, address, count, TIMEOUT)? {
        return Err(LinkError::Stuck(format!("publishes stay refused after {} acknowledgements", count / 2)));
    }
    let resumed_s = began.elapsed().as_secs_f64();
    acknowledge(&mut consumer, count / 2..count + 1)?;
    Ok(format!("full after {count} messages; publishing resumed after {resumed_s:.1} s; nothing lost"))
}

/// Repeats a publish until the broker confirms it. Returns false after `time_limit`.
fn publish(channel: &mut Channel, address: SocketAddr, number: u64, time_limit: Duration) -> Result<bool, LinkError> {
    let began = Instant::now();
    while began.elapsed() < time_limit {
        channel.confirms()?;
        channel.publish("", QUEUE, number, MESSAGE_BYTES);
        match channel.confirmed() {
            Err(LinkError::Unexpected(NACKED)) => *channel = Channel::new(Connection::open(address)?),
            outcome => return outcome.map(|_| true),
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(false)
}

fn acknowledge(channel: &mut Channel, numbers: Range<u64>) -> Result<(), LinkError> {
    for number in numbers {
        match channel.get(QUEUE)? {
            Some(message) if message.number == Some(number) => channel.acknowledge(message.tag, false),
            other => return Err(LinkError::Stuck(format!("expected message {number}, got {other:?}"))),
        }
    }
    // The call also sends the last acknowledgement.
    channel.recover()
}
