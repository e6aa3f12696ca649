// SPDX-License-Identifier: Apache-2.0
//! Simulated TCP streams that can be fragmented, delayed, throttled, stalled, cut or half open.
//!
//! Owns: the bytes in flight in each direction, and their arrival times.
//! Must not know: the meaning of the bytes.
//!
//! A live stream is ordered and lossless. A cut loses the bytes in flight. A half-open connection accepts all bytes and
//! delivers none.

use crate::rng::Rng;
use bytes::Bytes;
use std::collections::VecDeque;

/// The latency, fragmentation and bandwidth of a connection.
#[derive(Clone, Copy, Debug)]
pub struct LinkProfile {
    pub latency_us: u64,
    pub jitter_bits: u64,
    /// Largest fragment. 1 delivers byte by byte.
    pub chunk_bytes_max: u64,
    /// Bandwidth limit, or 0 for unlimited.
    pub bytes_per_ms: u64,
    /// Frequency, per fragment, of stalls of up to one second. 0 means never.
    pub stall_one_in: u64,
}

/// An event at the receiving end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    Bytes(Bytes),
    /// The peer closed the stream.
    End,
}

/// One direction of a connection.
#[derive(Clone, Debug, Default)]
pub struct Pipe {
    in_flight: VecDeque<(u64, Arrival)>,
    last_due_us: u64,
    /// The link is busy with earlier bytes until this time.
    full_until_us: u64,
    /// The pipe silently drops everything.
    dead: bool,
}

/// After this many fragments the rest of a message is sent whole, which keeps byte-by-byte runs fast.
const CHUNKS_MAX: u64 = 96;
/// Longest stall.
const STALL_US_MAX: u64 = 1_000_000;

impl Pipe {
    /// Sends bytes in random fragments.
    pub fn send(&mut self, now_us: u64, profile: LinkProfile, rng: &mut Rng, mut bytes: Bytes) {
        let mut chunks = 0;
        while !bytes.is_empty() {
            let chunk = if chunks >= CHUNKS_MAX { bytes.len() as u64 } else { 1 + rng.below(profile.chunk_bytes_max) };
            let chunk = bytes.split_to((chunk as usize).min(bytes.len()));
            self.push(now_us, profile, rng, Arrival::Bytes(chunk));
            chunks += 1;
        }
    }

    /// Closes the direction.
    pub fn end(&mut self, now_us: u64, profile: LinkProfile, rng: &mut Rng) {
        self.push(now_us, profile, rng, Arrival::End);
    }

    fn push(&mut self, now_us: u64, profile: LinkProfile, rng: &mut Rng, arrival: Arrival) {
        if self.dead {
            return;
        }
        self.full_until_us = self.full_until_us.max(now_us);
        if let (Arrival::Bytes(bytes), 1..) = (&arrival, profile.bytes_per_ms) {
            self.full_until_us += bytes.len() as u64 * 1000 / profile.bytes_per_ms;
        }
        if rng.once_in(profile.stall_one_in) {
            self.full_until_us += rng.below(STALL_US_MAX);
        }
        let due_us = self.full_until_us + profile.latency_us + rng.magnitude(profile.jitter_bits);
        self.last_due_us = self.last_due_us.max(due_us);
        self.in_flight.push_back((self.last_due_us, arrival));
    }

    /// Takes the next fragment that has arrived.
    pub fn arrived(&mut self, now_us: u64) -> Option<Arrival> {
        self.in_flight.pop_front_if(|(due_us, _)| *due_us <= now_us).map(|(_, arrival)| arrival)
    }

    /// When the next chunk arrives.
    pub fn next_due_us(&self) -> Option<u64> {
        self.in_flight.front().map(|(due_us, _)| *due_us)
    }

    /// Drops the bytes in flight. The caller may still send `End`.
    pub fn lose(&mut self) {
        self.in_flight.clear();
        self.full_until_us = 0;
    }

    /// Makes the pipe drop all current and future bytes.
    pub fn die(&mut self) {
        self.in_flight.clear();
        self.dead = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMPT: LinkProfile =
        LinkProfile { latency_us: 0, jitter_bits: 0, chunk_bytes_max: 100, bytes_per_ms: 0, stall_one_in: 0 };

    #[test]
    fn a_slow_link_queues_later_bytes() {
        let profile = LinkProfile { bytes_per_ms: 1, ..PROMPT };
        let mut pipe = Pipe::default();
        let mut rng = Rng::new(1);
        pipe.send(0, profile, &mut rng, Bytes::from(vec![7; 40]));
        pipe.send(0, profile, &mut rng, Bytes::from_static(b"x"));
        let mut arrived = 0;
        while let Some(Arrival::Bytes(bytes)) = pipe.arrived(40_999) {
            arrived += bytes.len();
        }
        assert_eq!((arrived, pipe.next_due_us()), (40, Some(41_000)));
    }

    #[test]
    fn bytes_arrive_in_order_in_chunks_and_late() {
        let profile = LinkProfile { latency_us: 10, jitter_bits: 6, chunk_bytes_max: 3, ..PROMPT };
        let mut pipe = Pipe::default();
        let mut rng = Rng::new(1);
        pipe.send(0, profile, &mut rng, Bytes::from_static(b"hello, "));
        pipe.send(0, profile, &mut rng, Bytes::from_static(b"world"));
        pipe.end(0, profile, &mut rng);
        assert_eq!(pipe.arrived(9), None);
        let mut text = Vec::new();
        let mut chunks = 0;
        while let Some(arrival) = pipe.arrived(1000) {
            match arrival {
                Arrival::Bytes(bytes) => text.extend_from_slice(&bytes),
                Arrival::End => break,
            }
            chunks += 1;
        }
        assert_eq!(text, b"hello, world");
        assert!(chunks > 3);
    }

    #[test]
    fn a_dead_pipe_delivers_nothing() {
        let profile = PROMPT;
        let mut pipe = Pipe::default();
        let mut rng = Rng::new(1);
        pipe.send(0, profile, &mut rng, Bytes::from_static(b"a"));
        pipe.die();
        pipe.end(0, profile, &mut rng);
        assert_eq!(pipe.arrived(u64::MAX), None);
    }
}
