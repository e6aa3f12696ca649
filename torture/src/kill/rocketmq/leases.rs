// SPDX-License-Identifier: Apache-2.0
//! Leases across kills, over gRPC.
//!
//! ```text
//! receive -> short lease -> extend -> long lease -> ack
//! ```
//! The first lease is short, so a message returns soon if a kill swallows the answer to its receive.
//!
//! Rules: a receipt is valid, and its message is invisible, until the lease ends. An acknowledged ack is final.
//! The group gets every message.

use super::book::Book;
use super::{CLOCK_SLACK_MS, Feature, Wires};
use rig::now_ms;
use rig::rocketmq::grpc::Receipt;
use rig::rocketmq::link::{Result, ensure};
use rig::rocketmq::remoting::Timing;
use std::collections::BTreeMap;

const SHORT_MS: u64 = 2_000;
const LONG_MS: u64 = 12 * 3_600_000;
const OPEN_MAX: u64 = 40;
const FOR_EVER: i64 = i64::MAX;

#[derive(Default)]
pub struct Leases {
    short: Vec<Lease>,
    long: Vec<Lease>,
    ack_in_doubt: Option<Lease>,
    last_acked: Option<Lease>,
    /// The earliest end of each message's lease.
    hidden_until_ms: BTreeMap<usize, i64>,
}

#[derive(Clone)]
struct Lease {
    number: usize,
    receipt: Receipt,
}

impl Feature for Leases {
    fn name(&self) -> &'static str {
        "leases"
    }

    fn open_count(&self) -> usize {
        self.short.len() + self.long.len()
    }

    fn resume(&mut self, _book: &mut Book, wires: &mut Wires) -> Result<()> {
        let Some(Lease { number, receipt }) = &self.last_acked else { return Ok(()) };
        wires.grpc.extend(receipt, LONG_MS)?;
        ensure(wires.grpc.answer()?.is_stale, format!("the ack of message {number} is forgotten"))
    }

    fn step(&mut self, book: &mut Book, wires: &mut Wires) -> Result<()> {
        self.catch_up(wires)?;
        let index = book.rng.below(OPEN_MAX) as usize;
        if index < self.long.len() {
            return self.ack(index, wires);
        }
        for _ in 0..book.rng.within(1..4) {
            book.send(&mut wires.remoting, Timing::Now)?;
        }
        self.receive(book, wires)
    }

    fn settle(&mut self, book: &mut Book, wires: &mut Wires) -> Result<bool> {
        self.catch_up(wires)?;
        while !self.long.is_empty() {
            self.ack(0, wires)?;
        }
        self.receive(book, wires)?;
        Ok(book.promised().all(|number| self.hidden_until_ms.get(&number) == Some(&FOR_EVER)))
    }
}

impl Leases {
    fn receive(&mut self, book: &mut Book, wires: &mut Wires) -> Result<()> {
        let until_ms = now_ms() + SHORT_MS as i64 - CLOCK_SLACK_MS;
        wires.grpc.receive(SHORT_MS, 20)?;
        for (receipt, body) in wires.grpc.answer()?.messages() {
            let number = book.observe(body)?;
            ensure(self.may_be_visible(number), format!("the leased or acked message {number} was delivered again"))?;
            self.hidden_until_ms.insert(number, until_ms);
            self.short.push(Lease { number, receipt });
        }
        Ok(())
    }

    /// Repeats an unanswered ack, and extends all short leases.
    fn catch_up(&mut self, wires: &mut Wires) -> Result<()> {
        self.send_ack(wires)?;
        while let Some(Lease { number, receipt }) = self.short.last().cloned() {
            wires.grpc.extend(&receipt, LONG_MS)?;
            let answer = wires.grpc.answer()?;
            self.short.pop();
            if answer.is_stale {
                ensure(self.may_be_visible(number), format!("the first receipt of message {number} is refused"))?;
            } else {
                self.hidden_until_ms.insert(number, FOR_EVER);
                self.long.push(Lease { number, receipt: answer.renewed(receipt) });
            }
        }
        Ok(())
    }

    fn ack(&mut self, index: usize, wires: &mut Wires) -> Result<()> {
        self.ack_in_doubt = Some(self.long.swap_remove(index));
        self.send_ack(wires)
    }

    /// A repeated ack must succeed too.
    fn send_ack(&mut self, wires: &mut Wires) -> Result<()> {
        let Some(Lease { number, receipt }) = &self.ack_in_doubt else { return Ok(()) };
        wires.grpc.ack(receipt)?;
        ensure(!wires.grpc.answer()?.is_stale, format!("the receipt of message {number} is refused"))?;
        self.last_acked = self.ack_in_doubt.take();
        Ok(())
    }

    fn may_be_visible(&self, number: usize) -> bool {
        self.hidden_until_ms.get(&number).is_none_or(|until_ms| *until_ms <= now_ms())
    }
}
