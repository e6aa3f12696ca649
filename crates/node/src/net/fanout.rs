// SPDX-License-Identifier: Apache-2.0
//! Wakes the many receivers of one record a few at a time, so that an event loop still serves its other connections.
//!
//! Owns: each loop's line of such receivers. Must not know: queues, or the shard that has sent the record.
//!
//! A shard decides a delivery several times faster than a connection writes the delivery. A loop runs its tasks in the
//! order of their wakeups, so 15,000 wakeups would delay every other connection by a third of a second.
//!
//! Invariant: only a wakeup waits here. The records are in their mailbox, so any other event lets them leave in order.
//! Bound: a connection stands in a line at most once.

use crate::net::loops::{Loops, Sleeper};
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use bytes::Bytes;
use kernel::api::queue::Delivery;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// A drain wakes this many connections before it looks for a fan-out.
const PROMPT_MAX: usize = 16;
/// The receivers that run between two polls of the sockets: about a millisecond of writes.
const ROUND_MAX: usize = 64;

/// The receivers of one event loop that wait for their wakeup.
#[derive(Debug, Default)]
pub struct Receivers {
    line: Mutex<VecDeque<Arc<ConnectionMailbox>>>,
    bell: Notify,
}

impl Receivers {
    pub fn is_empty(&self) -> bool {
        self.line.lock().is_empty()
    }

    fn push(&self, mailbox: Arc<ConnectionMailbox>) {
        self.line.lock().push_back(mailbox);
        self.bell.notify_one();
    }

    /// Wakes the next receivers. Returns false if the line was empty.
    fn wake_round(&self) -> bool {
        let mut line = self.line.lock();
        let count = line.len().min(ROUND_MAX);
        let round: Vec<_> = line.drain(..count).collect();
        drop(line);
        round.iter().for_each(|mailbox| mailbox.leave_line());
        count > 0
    }

    /// Runs on the receivers' loop, and never returns.
    pub async fn serve(&self) {
        loop {
            self.bell.notified().await;
            while self.wake_round() {
                // The task continues behind the woken receivers, and behind the sockets that are ready by then.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Recognizes a fan-out among the deliveries of one drain: a connection gets the same record as the connection before.
#[derive(Default)]
pub struct Repeats {
    last_record: Option<Bytes>,
}

impl Repeats {
    /// Adds deliveries to a mailbox. The task joins either `sleepers`, which the caller wakes, or its loop's line.
    #[inline]
    pub fn deliver(
        &mut self,
        loops: &Loops,
        mailbox: Arc<ConnectionMailbox>,
        deliveries: Vec<Delivery>,
        sleepers: &mut Vec<Sleeper>,
    ) {
        if sleepers.len() < PROMPT_MAX || !self.is_repeat(&deliveries) {
            return sleepers.extend(mailbox.push(ConnectionMail::Records(deliveries)));
        }
        line_up(loops, mailbox, deliveries);
    }

    #[inline(never)]
    fn is_repeat(&mut self, deliveries: &[Delivery]) -> bool {
        let Some(Delivery { record, .. }) = deliveries.last() else { return false };
        let is_same = |last: &Bytes| std::ptr::eq(&last[..], &record[..]) || last == record;
        let is_repeat = self.last_record.as_ref().is_some_and(is_same);
        if !is_repeat {
            self.last_record = Some(record.clone());
        }
        is_repeat
    }
}

#[inline(never)]
fn line_up(loops: &Loops, mailbox: Arc<ConnectionMailbox>, deliveries: Vec<Delivery>) {
    let Some(place) = mailbox.push_for_line(ConnectionMail::Records(deliveries)) else { return };
    match loops.receivers(place) {
        Some(receivers) => receivers.push(mailbox),
        None => mailbox.leave_line(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::api::command::Origin;
    use kernel::api::queue::Lease;
    use kernel::ledger::queue::Handle;
    use model::PartitionId;
    use std::sync::mpsc;

    fn deliveries(record: &str) -> Vec<Delivery> {
        vec![Delivery {
            consumer: None,
            lease: Lease { queue: PartitionId(1), handle: Handle { lane: 0, key: 0, number: 0 } },
            redelivered: false,
            failures: 0,
            timestamp_ms: 0,
            record: Bytes::copy_from_slice(record.as_bytes()),
            available_bytes: 0,
            origin: Origin::COPIED,
            topic: None,
            deaths: None,
            remaining: None,
        }]
    }

    #[test]
    fn another_record_passes_the_receivers_of_a_fanout_and_all_of_them_run() {
        const WIDE: usize = 1_000;
        let loops = Arc::new(Loops::start(1).unwrap());
        let (has_run, order) = mpsc::channel();
        let mailboxes: Vec<Arc<ConnectionMailbox>> = (0..=WIDE).map(|_| Arc::default()).collect();
        for (number, mailbox) in mailboxes.iter().cloned().enumerate() {
            let has_run = has_run.clone();
            loops.carry(async move {
                std::future::poll_fn(|context| mailbox.poll(context, false)).await;
                has_run.send(number).unwrap();
            });
        }
        // Tasks start in order, so every receiver waits by now.
        let own = loops.clone();
        loops.carry(async move {
            let mut repeats = Repeats::default();
            let mut sleepers = Vec::new();
            for mailbox in mailboxes[..WIDE].iter().chain(&mailboxes[..WIDE]) {
                repeats.deliver(&own, mailbox.clone(), deliveries("wide"), &mut sleepers);
            }
            let lined_count = own.receivers(crate::net::loops::LoopId::here()).unwrap().line.lock().len();
            assert_eq!(lined_count, WIDE - PROMPT_MAX - 1);
            repeats.deliver(&own, mailboxes[WIDE].clone(), deliveries("other"), &mut sleepers);
            own.wake(sleepers);
        });
        let next = |_| order.recv_timeout(std::time::Duration::from_secs(30)).unwrap();
        let order: Vec<usize> = (0..=WIDE).map(next).collect();
        assert!(order.iter().position(|number| *number == WIDE).unwrap() <= PROMPT_MAX + 1 + ROUND_MAX, "{order:?}");
    }
}
