// SPDX-License-Identifier: Apache-2.0
//! The messages of one topic, and how often each message may appear there.
//!
//! Must not know: why a message is promised or forbidden.

use checker::rng::Rng;
use checker::value;
use rig::rocketmq::link::{Result, ensure, wrong};
use rig::rocketmq::remoting::{Frame, Message, Remoting, Timing};
use std::time::Instant;

pub const QUEUES: u64 = 2;
const BODY_BYTES: std::ops::Range<u64> = 40..8_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    Never,
    AtMostOnce,
    Once,
}

pub struct Book {
    pub topic: String,
    pub rng: Rng,
    /// A message's number is its index.
    pub expected: Vec<Expect>,
}

/// The next offset of each queue.
pub type Offsets = [u64; QUEUES as usize];

impl Book {
    pub fn new(topic: String, rng: Rng) -> Book {
        Book { topic, rng, expected: Vec::new() }
    }

    pub fn create_topic(&self, client: &mut Remoting) -> Result<()> {
        client.put_topic(0, &self.topic, QUEUES);
        client.success().map(drop)
    }

    /// Sends the next message. Returns the message's number and the response.
    pub fn send(&mut self, client: &mut Remoting, timing: Timing) -> Result<(usize, Frame)> {
        let (in_doubt, acknowledged) = match timing {
            Timing::AtCommit => (Expect::Never, Expect::Never),
            Timing::Now | Timing::At { .. } => (Expect::AtMostOnce, Expect::Once),
        };
        let number = self.expected.len();
        self.expected.push(in_doubt);
        let queue = number as u64 % QUEUES;
        let body = &value::payload(number as u64, self.rng.within(BODY_BYTES) as usize);
        client.put_send(&Message { topic: &self.topic, queue, number: number as u64, timing, body });
        let response = client.success()?;
        self.expected[number] = acknowledged;
        Ok((number, response))
    }

    pub fn number_of(&self, body: &[u8]) -> Result<usize> {
        let number = value::number_of(body).map(|number| number as usize);
        number
            .filter(|number| *number < self.expected.len())
            .ok_or_else(|| wrong("a body is damaged or was never sent"))
    }

    /// Notes a delivery. A message that a consumer has seen must stay in the topic.
    pub fn observe(&mut self, body: &[u8]) -> Result<usize> {
        let number = self.number_of(body)?;
        let was = std::mem::replace(&mut self.expected[number], Expect::Once);
        ensure(was != Expect::Never, format!("the uncommitted or recalled message {number} is visible"))
            .map(|()| number)
    }

    /// Pulls once, advances the queue's offset, and returns the numbers of the messages.
    pub fn pull(&mut self, client: &mut Remoting, queue: u64, at: &mut Offsets, wait_ms: u64) -> Result<Vec<usize>> {
        client.put_pull(&self.topic, queue, at[queue as usize], wait_ms);
        let (next, bodies) = client.frame()?.pulled()?;
        at[queue as usize] = next;
        bodies.iter().map(|body| self.observe(body)).collect()
    }

    /// Reads and judges the whole topic. Returns the number of messages.
    ///
    /// A message may still be on its way between shards, so the audit waits until `deadline` for missing messages.
    pub fn audit(&mut self, client: &mut Remoting, deadline: Instant) -> Result<usize> {
        let mut offsets = Offsets::default();
        let mut found = Vec::new();
        loop {
            for queue in 0..QUEUES {
                while let numbers @ [_, ..] = &self.pull(client, queue, &mut offsets, 10)?[..] {
                    ensure(numbers.iter().all(|number| *number as u64 % QUEUES == queue), "a message changed queues")?;
                    found.extend_from_slice(numbers);
                }
            }
            if found.len() >= self.promised().count() || Instant::now() > deadline {
                return self.judge(&found).map(|()| found.len());
            }
        }
    }

    pub fn promised(&self) -> impl Iterator<Item = usize> {
        (0..self.expected.len()).filter(|number| self.expected[*number] == Expect::Once)
    }

    fn judge(&self, found: &[usize]) -> Result<()> {
        let mut counts = vec![0; self.expected.len()];
        found.iter().for_each(|number| counts[*number] += 1);
        match self.promised().find(|number| counts[*number] != 1) {
            Some(number) => Err(wrong(format!("message {number} is stored {} times", counts[number]))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(stored: &[u64]) -> bool {
        let expected = vec![Expect::Once, Expect::AtMostOnce, Expect::Never];
        let mut book = Book { expected, ..Book::new(String::new(), Rng::new(1)) };
        let found: Result<Vec<_>> = stored.iter().map(|number| book.observe(&value::payload(*number, 40))).collect();
        found.and_then(|found| book.judge(&found)).is_ok()
    }

    #[test]
    fn lost_doubled_forbidden_and_unsent_messages_fail_the_audit() {
        assert!(passes(&[0]) && passes(&[1, 0]));
        for stored in [&[1][..], &[0, 0], &[0, 1, 1], &[0, 2], &[0, 3]] {
            assert!(!passes(stored), "{stored:?}");
        }
    }
}
