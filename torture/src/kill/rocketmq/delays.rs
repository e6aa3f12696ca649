// SPDX-License-Identifier: Apache-2.0
//! Timer messages across kills.
//!
//! Rules: an acknowledged message arrives once and never early. A message that was recalled in time never arrives.

use super::book::{Book, Expect, Offsets, QUEUES};
use super::{CLOCK_SLACK_MS, Feature, Wires};
use rig::now_ms;
use rig::rocketmq::link::{Fault, Result, ensure};
use rig::rocketmq::remoting::{Frame, RECALL_MESSAGE, Timing};
use serde_json::json;

/// Many delays span several kills.
const DELAY_MS: std::ops::Range<u64> = 1..2_000;

#[derive(Default)]
pub struct Delays {
    /// The due time for each message's number.
    due_ms: Vec<i64>,
    offsets: Offsets,
}

impl Feature for Delays {
    fn name(&self) -> &'static str {
        "delays"
    }

    fn open_count(&self) -> usize {
        let now_ms = now_ms();
        self.due_ms.iter().filter(|due_ms| **due_ms > now_ms).count()
    }

    fn step(&mut self, book: &mut Book, wires: &mut Wires) -> Result<()> {
        let due_ms = now_ms() + book.rng.within(DELAY_MS) as i64;
        self.due_ms.push(due_ms);
        let (number, response) = book.send(&mut wires.remoting, Timing::At { due_ms })?;
        if book.rng.once_in(8) {
            book.expected[number] = Expect::AtMostOnce;
            match (recall(book, wires, &response), now_ms() + CLOCK_SLACK_MS < due_ms) {
                (Ok(_), true) => book.expected[number] = Expect::Never,
                (Ok(_) | Err(Fault::Wrong(_)), false) => {}
                (Err(fault), _) => return Err(fault),
            }
        }
        self.read(book, wires, 0)
    }

    fn settle(&mut self, book: &mut Book, wires: &mut Wires) -> Result<bool> {
        self.read(book, wires, 20).map(|()| self.open_count() == 0)
    }
}

impl Delays {
    fn read(&mut self, book: &mut Book, wires: &mut Wires, wait_ms: u64) -> Result<()> {
        let queue = book.rng.below(QUEUES);
        for number in book.pull(&mut wires.remoting, queue, &mut self.offsets, wait_ms)? {
            let early_ms = self.due_ms[number] - now_ms();
            ensure(early_ms <= CLOCK_SLACK_MS, format!("message {number} arrived {early_ms} ms early"))?;
        }
        Ok(())
    }
}

fn recall(book: &Book, wires: &mut Wires, sent: &Frame) -> Result<Frame> {
    let fields = json!({"topic": book.topic, "recallHandle": sent.field::<String>("recallHandle")?});
    wires.remoting.call(RECALL_MESSAGE, &fields, &[])
}
