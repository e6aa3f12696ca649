// SPDX-License-Identifier: Apache-2.0
//! Follows a connection's fetched bytes from the session to the socket, and judges whether they leave fast enough.
//!
//! Owns: which part of the output is fetch memory, and the rounds of a slow reader. Must not know: the budget.
//!
//! While others wait for its memory, a reader must take an eighth of what it holds in each round, and a privileged
//! reader must take everything. The connection ends after one failed round at the socket, or after
//! `SESSION_ROUNDS_MAX` with records inside the session, where the broker itself may cause the wait.

use crate::net::fetches::Readiness;
use kernel::{Command, Reply};

const ROUND_US: u64 = 5_000_000;
const SESSION_ROUNDS_MAX: u8 = 3;
/// The least progress in a round. A 64 kbit/s link is fast enough.
const ROUND_BYTES_MIN: usize = 32 * 1024;
/// With this much in front of the socket, the connection asks for no more memory.
const BLOCKED_BYTES: usize = 256 * 1024;

#[derive(Debug, Default)]
pub struct Unsent {
    /// Records inside the session when output was last collected.
    held_bytes: usize,
    /// Large reports that the session is gathering for one answer.
    gathered_bytes: usize,
    /// The output up to its last record.
    leaving_bytes: usize,
    /// The written part of the first chunk of output, which is freed only as a whole.
    pinned_bytes: usize,
    /// Reads and searches in flight, and the time when the first of them began.
    read_count: u32,
    reads_since_us: u64,
    round: Option<SendInterval>,
}

#[derive(Clone, Copy, Debug)]
struct SendInterval {
    end_us: u64,
    /// The unsent bytes at the start of the round.
    start_bytes: usize,
    sent_bytes: usize,
    /// Records waited for the socket at the start of the round.
    is_at_socket: bool,
    failed_count: u8,
}

impl Unsent {
    pub fn track_command(&mut self, now_us: u64, command: &Command) {
        if let Command::Read(_) | Command::Find(_) = command {
            if self.read_count == 0 {
                self.reads_since_us = now_us;
            }
            self.read_count += 1;
        }
    }

    /// After the last read in flight, returns the time that the reads took.
    pub fn track_reply(&mut self, now_us: u64, reply: &Reply) -> Option<u64> {
        if let Reply::Read(_) | Reply::Found(_) = reply {
            self.read_count = self.read_count.saturating_sub(1);
            return (self.read_count == 0).then(|| now_us.saturating_sub(self.reads_since_us));
        }
        if !reply.carries_records() {
            self.gathered_bytes += reply.memory_bytes() as usize;
        }
        None
    }

    pub fn is_reading(&self) -> bool {
        self.read_count > 0
    }

    pub fn gathered_bytes(&self) -> usize {
        self.gathered_bytes
    }

    /// The session waits for no further reply, so the session has used or dropped its reports.
    pub fn forget_gathered(&mut self) {
        self.gathered_bytes = 0;
    }

    /// Call this after taking the session's output. `grown_to` is the new size of the output, if the output has grown.
    pub fn track_collected(&mut self, held_bytes: usize, has_arrivals: bool, grown_to: Option<usize>) {
        if let Some(output_bytes) = grown_to
            && (has_arrivals || held_bytes < self.held_bytes || self.gathered_bytes > 0)
        {
            (self.leaving_bytes, self.gathered_bytes) = (output_bytes, 0);
        }
        self.held_bytes = held_bytes;
    }

    /// The socket took `bytes` from the first chunk of output, which may have ended with them.
    pub fn track_written(&mut self, bytes: usize, is_chunk_done: bool) {
        let record_bytes = bytes.min(self.leaving_bytes);
        self.leaving_bytes -= record_bytes;
        self.pinned_bytes = if is_chunk_done { 0 } else { self.pinned_bytes + record_bytes };
        if let Some(round) = &mut self.round {
            round.sent_bytes += record_bytes;
        }
    }

    /// The part of the output that is fetch memory.
    pub fn leaving_bytes(&self) -> usize {
        self.leaving_bytes
    }

    /// Ends a step, and returns the fetch memory that the connection has.
    pub fn settle(&mut self, now_us: u64) -> usize {
        match self.bytes() {
            0 => self.round = None,
            _ if self.round.is_none() => self.start_round(now_us, 0),
            _ => {}
        }
        self.bytes() + self.pinned_bytes
    }

    pub fn readiness(&self) -> Readiness {
        match self.leaving_bytes {
            0 if self.held_bytes == 0 || self.is_reading() => Readiness::Urgent,
            0..BLOCKED_BYTES => Readiness::Ordinary,
            _ => Readiness::None,
        }
    }

    /// The time for the next [`Unsent::is_too_slow`].
    pub fn round_end_us(&self) -> Option<u64> {
        self.round.map(|round| round.end_us)
    }

    /// Judges a round that has ended, and starts the next round.
    pub fn is_too_slow(&mut self, now_us: u64, is_wanted: bool, is_privileged: bool) -> bool {
        let Some(round) = self.round.filter(|round| round.end_us <= now_us) else { return false };
        let due_bytes = if is_privileged { round.start_bytes } else { ROUND_BYTES_MIN.max(round.start_bytes / 8) };
        let has_failed = is_wanted && round.sent_bytes < due_bytes.min(round.start_bytes);
        let failed_count = if has_failed { round.failed_count + 1 } else { 0 };
        self.start_round(now_us, failed_count);
        has_failed && (round.is_at_socket || failed_count >= SESSION_ROUNDS_MAX)
    }

    fn bytes(&self) -> usize {
        self.held_bytes + self.gathered_bytes + self.leaving_bytes
    }

    fn start_round(&mut self, now_us: u64, failed_count: u8) {
        let end_us = now_us + ROUND_US;
        let start_bytes = self.bytes();
        let is_at_socket = self.leaving_bytes > 0;
        self.round = Some(SendInterval { end_us, start_bytes, sent_bytes: 0, is_at_socket, failed_count });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    /// The number of the round that ends the connection, among the first four.
    fn last_round(held_bytes: usize, output_bytes: usize, sent_bytes: usize, is_privileged: bool) -> Option<u64> {
        let mut unsent = Unsent::default();
        unsent.track_collected(held_bytes, true, Some(output_bytes));
        unsent.settle(0);
        assert!(!unsent.is_too_slow(ROUND_US, false, is_privileged), "nobody waits yet");
        (1..=4).find(|round| {
            unsent.track_written(sent_bytes, false);
            unsent.settle(round * ROUND_US);
            unsent.is_too_slow((round + 1) * ROUND_US, true, is_privileged)
        })
    }

    #[test]
    fn the_pace_that_a_reader_owes_grows_with_its_memory() {
        assert_eq!(last_round(0, 200_000, ROUND_BYTES_MIN, false), None);
        assert_eq!(last_round(0, 8 * MIB, ROUND_BYTES_MIN, false), Some(1));
        assert_eq!(last_round(0, 8 * MIB, MIB, false), None);
        assert_eq!(last_round(0, 8 * MIB, 7 * MIB, true), Some(1));
        assert_eq!(last_round(0, 100, 0, false), Some(1), "thousands of small holders fill the budget too");
        assert_eq!(last_round(MIB, 0, MIB, false), Some(3), "answers to pings are no progress");
    }

    #[test]
    fn a_chunk_counts_whole_until_its_last_byte_has_left() {
        let mut unsent = Unsent::default();
        unsent.track_collected(0, true, Some(4 * MIB));
        unsent.track_written(4 * MIB - 1, false);
        assert_eq!(unsent.settle(0), 4 * MIB);
        unsent.track_written(1, true);
        assert_eq!((unsent.settle(0), unsent.round_end_us()), (0, None));
    }
}
