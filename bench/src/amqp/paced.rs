// SPDX-License-Identifier: Apache-2.0
//! Measures end-to-end latency at a fixed rate. Latency starts at the scheduled send time, so a stall counts against
//! every delayed message.
//!
//! Owns: the send schedule.
//! Must not know: the broker under test, result storage.
//!
//! The load can alternate time slices with the bare disk loop (`bare`). One thread drives all connections.

use crate::outcome::{LatencyRecorder, LatencySummary};
use rig::amqp::connection::{Connection, LinkError, Sockets};
use rig::amqp::frames::{self, Arguments, Frame, Properties};
use rig::amqp::queue::Queue;
use rig::amqp::unconfirmed::Unconfirmed;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

const PREFETCH: u16 = 200;

/// Parameters of the load.
#[derive(Clone, Copy, Debug)]
pub struct PacedLoad {
    pub queue: Queue,
    /// Number of queues, used round robin. Each has two connections, unless `one_connection` is set.
    pub members: u32,
    pub one_connection: bool,
    pub body_bytes: usize,
    /// Total messages per second.
    pub rate: u64,
    /// Warm-up time, which is not measured.
    pub warm_seconds: u64,
    /// Length of alternating send and pause slices.
    pub slice: Option<Duration>,
}

/// Declared queues with consumers, ready to run.
pub struct Paced {
    pub load: PacedLoad,
    name: String,
    /// Consumers, then any separate publishers in the same order.
    connections: Vec<Connection>,
}

impl Paced {
    pub fn open(address: SocketAddr, name: &str, load: PacedLoad) -> Result<Paced, LinkError> {
        let mut connections = Vec::new();
        for member in 0..load.members {
            let mut consumer = Connection::open(address)?;
            let queue = rig::amqp::queue::name(name, member.into());
            load.queue.declare(&mut consumer, &queue)?;
            let qos = Arguments::default().u32(0).u16(PREFETCH).u8(0);
            consumer.call(frames::BASIC_QOS, &qos, frames::BASIC_QOS_OK)?;
            let consume = Arguments::default().u16(0).short(&queue).short("").u8(0).table(&[]);
            consumer.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;
            connections.push(consumer);
        }
        for _ in 0..if load.one_connection { 0 } else { load.members } {
            connections.push(Connection::open(address)?);
        }
        let publishers = connections.len() - load.members as usize;
        let first = if load.one_connection { 0 } else { publishers };
        for publisher in &mut connections[first..] {
            publisher.call(frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)?;
        }
        Ok(Paced { load, name: name.to_owned(), connections })
    }

    /// A message's slice and scheduled time.
    fn due(&self, number: u64) -> (usize, Duration) {
        let gap = Duration::from_nanos(1_000_000_000 / self.load.rate);
        let Some(slice) = self.load.slice else { return (0, gap * number as u32) };
        let in_slice = (slice.as_secs_f64() * self.load.rate as f64) as u64;
        let index = number / in_slice;
        (index as usize, slice * (2 * index as u32) + gap * (number % in_slice) as u32)
    }

    /// Sends `count` messages from `begin` on and waits until all have arrived and are confirmed.
    pub fn run(&mut self, begin: Instant, count: u64) -> Result<LatencySummary, LinkError> {
        // The default slack of 50 us would be a quarter of the gap at 5,000/s.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1_000)).map_err(std::io::Error::from)?;
        let members = self.load.members as usize;
        let messages: Vec<(Vec<u8>, usize)> = (0..self.load.members).map(|member| self.message(member)).collect();
        let mut sockets = Sockets::new(std::mem::take(&mut self.connections))?;
        let warm_count = self.load.rate * self.load.warm_seconds;
        let mut waits = LatencyRecorder::default();
        let mut sent = 0;
        let mut arrived = 0;
        let mut unconfirmed: Vec<Unconfirmed> = (0..members).map(|_| Unconfirmed::default()).collect();
        while arrived < count || unconfirmed.iter().any(|publisher| publisher.count() > 0) {
            let due = (sent < count).then(|| begin + self.due(sent).1);
            sockets.wait(due)?;
            while let Some(index) = sockets.next_ready() {
                sockets.turn(index, |frame, out| {
                    match frame {
                        Frame::Deliver { tag } => frames::put_ack(out, tag, false),
                        Frame::Body(body) => {
                            let number = body.first_chunk::<8>().ok_or(LinkError::Unexpected("a truncated body"))?;
                            let number = u64::from_be_bytes(*number);
                            let (slice, due) = self.due(number);
                            arrived += 1;
                            if number >= warm_count {
                                waits.add(slice, due, begin.elapsed().saturating_sub(due));
                            }
                        }
                        _ => unconfirmed[index % members].take(frame, |_| ())?,
                    }
                    Ok(())
                })?;
            }
            while sent < count && begin.elapsed() >= self.due(sent).1 {
                let member = sent as usize % members;
                let (message, body_at) = &messages[member];
                let connection = sockets.connection(if self.load.one_connection { member } else { members + member });
                let at = connection.out.len() + body_at;
                connection.out.extend_from_slice(message);
                connection.out[at..at + 8].copy_from_slice(&sent.to_be_bytes());
                connection.flush()?;
                unconfirmed[member].sent(1, Instant::now());
                sent += 1;
            }
        }
        self.connections = sockets.into_connections()?;
        Ok(waits.end())
    }

    /// A member's message, and where its body begins.
    fn message(&self, member: u32) -> (Vec<u8>, usize) {
        let mut message = Vec::new();
        let properties = Properties { persistent: self.load.queue.durable(), ..Properties::default() };
        let queue = rig::amqp::queue::name(&self.name, member.into());
        frames::put_message(&mut message, b"", queue.as_bytes(), properties, &super::body(self.load.body_bytes));
        let body_at = message.len() - 1 - self.load.body_bytes;
        (message, body_at)
    }

    /// Deletes the queues, which must be empty.
    pub fn close(mut self) -> Result<(), LinkError> {
        for member in 0..self.load.members {
            let queue = rig::amqp::queue::name(&self.name, member.into());
            if Queue::delete(&mut self.connections[member as usize], &queue)? > 0 {
                return Err(LinkError::Unexpected("messages left in a drained queue"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_is_followed_by_a_pause() {
        let load = PacedLoad {
            queue: Queue::Classic,
            members: 1,
            one_connection: false,
            body_bytes: 8,
            rate: 1000,
            warm_seconds: 0,
            slice: Some(Duration::from_millis(500)),
        };
        let paced = Paced { load, name: String::new(), connections: Vec::new() };
        let due = |number| paced.due(number);
        assert_eq!(due(499), (0, Duration::from_millis(499)));
        assert_eq!(due(500), (1, Duration::from_millis(1000)));
    }
}
