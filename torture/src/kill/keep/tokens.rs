// SPDX-License-Identifier: Apache-2.0
//! Keeper of tokens that AMQP transactions move between queues.
//!
//! Checked across every fault:
//! - A committed transaction is applied completely.
//! - A transaction with an unknown outcome is atomic across all its queues.
//! - A rolled-back transaction has no effect.
//! - The queues hold nothing else, and order is preserved.

use super::super::shared::Shared;
use super::Keeper;
use super::channel::{Channel, messages_in, queue_arguments};
use checker::rng::Rng;
use rig::amqp::connection::LinkError;
use rig::amqp::frames::{self, Arguments};
use std::array;

const QUEUES: usize = 3;
/// Above this count, transactions only remove tokens.
const TOKENS_MAX: usize = 60;
const BODY_BYTES: std::ops::Range<u64> = 12..3_000;

/// The token numbers in each queue.
type TokensByQueue = [Vec<u64>; QUEUES];

/// The keeper of transactional queues.
pub struct Tokens {
    queues: [String; QUEUES],
    /// A fanout exchange bound to every queue.
    exchange: String,
    is_made: bool,
    next: u64,
    there: TokensByQueue,
    /// The state if the transaction with an unknown outcome was committed.
    or: Option<TokensByQueue>,
}

impl Tokens {
    pub fn new(named: u32) -> Tokens {
        Tokens {
            queues: array::from_fn(|number| format!("tokens-{named}-{number}")),
            exchange: format!("tokens-{named}"),
            is_made: false,
            next: 1,
            there: TokensByQueue::default(),
            or: None,
        }
    }

    /// Declares the objects only once, so that losing them is detected.
    fn make(&mut self, channel: &mut Channel) -> Result<(), LinkError> {
        let kind = super::channel::exchange_arguments(&self.exchange, "fanout", false);
        channel.call(frames::EXCHANGE_DECLARE, &kind, frames::EXCHANGE_DECLARE_OK)?;
        for queue in &self.queues {
            channel.call(frames::QUEUE_DECLARE, &queue_arguments(queue, false, &[]), frames::QUEUE_DECLARE_OK)?;
            let binding = Arguments::default().u16(0).short(queue).short(&self.exchange).short("").u8(0).table(&[]);
            channel.call(frames::QUEUE_BIND, &binding, frames::QUEUE_BIND_OK)?;
        }
        self.is_made = true;
        Ok(())
    }

    fn publish(&mut self, channel: &mut Channel, to: usize, rng: &mut Rng) -> u64 {
        let number = self.next;
        self.next += 1;
        channel.publish("", &self.queues[to], number, rng.within(BODY_BYTES) as usize);
        number
    }

    /// Takes up to `count` tokens of a queue and acknowledges them within the transaction.
    fn take(
        &self,
        channel: &mut Channel,
        shared: &Shared,
        from: usize,
        count: usize,
        rng: &mut Rng,
    ) -> Result<(), LinkError> {
        let at_once = rng.once_in(2);
        for (place, due) in self.there[from].iter().take(count).enumerate() {
            let message = channel.get(&self.queues[from])?;
            let Some(message) = message.filter(|message| message.number == Some(*due)) else {
                shared.broken(format!("{} delivered {message:?}, expected token {due}", self.queues[from]));
                continue;
            };
            if !at_once || place + 1 == count {
                channel.acknowledge(message.tag, at_once);
            }
        }
        Ok(())
    }

    fn commit(&mut self, channel: &mut Channel, shared: &Shared, then: TokensByQueue) -> Result<(), LinkError> {
        self.or = Some(then);
        channel.call(frames::TX_COMMIT, &Arguments::default(), frames::TX_COMMIT_OK)?;
        self.told(shared);
        Ok(())
    }

    fn told(&mut self, shared: &Shared) {
        shared.changed();
        if let Some(then) = self.or.take() {
            self.there = then;
        }
    }
}

impl Keeper for Tokens {
    type Link = Channel;

    fn verify(&mut self, channel: &mut Channel, shared: &Shared) -> Result<(), LinkError> {
        if !self.is_made {
            self.make(channel)?;
        }
        channel.transactions()?;
        let mut seen = TokensByQueue::default();
        for (queue, seen) in self.queues.iter().zip(&mut seen) {
            // An unknown body gets an unused number.
            *seen = channel.see_all(queue)?.into_iter().map(|number| number.unwrap_or(0)).collect();
        }
        let or = self.or.take();
        if seen != self.there && or.as_ref() != Some(&seen) {
            shared.broken(format!("{} has tokens {seen:?}, expected {:?} or {or:?}", self.exchange, self.there));
        }
        self.there = seen;
        Ok(())
    }

    fn change(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        let count: usize = self.there.iter().map(Vec::len).sum();
        let from = rng.below(QUEUES as u64) as usize;
        let to = rng.below(QUEUES as u64) as usize;
        let taken = (rng.within(1..8) as usize).min(self.there[from].len());
        let mut then = self.there.clone();
        match rng.below(100) {
            0..5 => {
                then[from].clear();
                self.or = Some(then);
                let purge = Arguments::default().u16(0).short(&self.queues[from]).u8(0);
                let answer = channel.call(frames::QUEUE_PURGE, &purge, frames::QUEUE_PURGE_OK)?;
                let gone = messages_in(&answer)?;
                let there = self.there[from].len();
                if gone as usize != there {
                    shared.broken(format!("{gone} tokens were removed from {}, expected {there}", self.queues[from]));
                }
                self.told(shared);
                Ok(())
            }
            5..15 => {
                self.take(channel, shared, from, taken, rng)?;
                self.publish(channel, to, rng);
                channel.call(frames::TX_ROLLBACK, &Arguments::default(), frames::TX_ROLLBACK_OK)?;
                channel.recover()
            }
            15..30 if count < TOKENS_MAX => {
                let number = self.next;
                self.next += 1;
                channel.publish(&self.exchange, "", number, rng.within(BODY_BYTES) as usize);
                then.iter_mut().for_each(|queue| queue.push(number));
                self.commit(channel, shared, then)
            }
            30..55 if count < TOKENS_MAX => {
                for _ in 0..rng.within(1..8) {
                    let to = rng.below(QUEUES as u64) as usize;
                    then[to].push(self.publish(channel, to, rng));
                }
                self.commit(channel, shared, then)
            }
            _ => {
                self.take(channel, shared, from, taken, rng)?;
                then[from].drain(..taken);
                if count < TOKENS_MAX {
                    for _ in 0..taken {
                        then[to].push(self.publish(channel, to, rng));
                    }
                }
                self.commit(channel, shared, then)
            }
        }
    }
}
