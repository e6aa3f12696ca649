// SPDX-License-Identifier: Apache-2.0
//! Keeper of timed messages. Some are delayed by their exchange, others expire and are dead-lettered. All end up in one
//! queue.
//!
//! Checked across every fault: no message arrives early or twice, and every confirmed message eventually arrives.
//! Acknowledgements are not confirmed, so a fault may cause a redelivery until a later publish is confirmed.

use super::super::shared::Shared;
use super::Keeper;
use super::channel::{Channel, queue_arguments};
use checker::rng::Rng;
use rig::amqp::connection::LinkError;
use rig::amqp::frames::{self, Arguments};
use rig::now_ms;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const KEY: &str = "due";
const BODY_BYTES: usize = 200;
/// Delays that end at once, while the message is in memory, and after it has been spilled.
const DELAY_MS: [std::ops::Range<u64>; 3] = [1..50, 50..2_000, 2_000..8_000];
const TTL_MS: u32 = 300;
/// A virtual machine sets its clock at boot with a resolution of one second.
const EARLY_MS_MAX: i64 = 1_500;
/// How long the final verification waits after the last due time.
const LATE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Message {
    due_ms: i64,
    is_confirmed: bool,
    /// Acknowledged. The next confirm makes that durable.
    is_taken: bool,
}

/// The keeper of delayed and expiring messages.
pub struct Timed {
    /// Also the name of the delayed exchange.
    queue: String,
    short: String,
    is_made: bool,
    next: u64,
    messages: BTreeMap<u64, Message>,
}

impl Timed {
    pub fn new(named: u32) -> Timed {
        let queue = format!("timed-{named}");
        let short = format!("timed-{named}-short");
        Timed { queue, short, is_made: false, next: 1, messages: BTreeMap::new() }
    }

    fn make(&mut self, channel: &mut Channel) -> Result<(), LinkError> {
        channel.call(frames::QUEUE_DECLARE, &queue_arguments(&self.queue, false, &[]), frames::QUEUE_DECLARE_OK)?;
        let to_queue = [("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", self.queue.as_str())];
        let short = Arguments::default().u16(0).short(&self.short).u8(2);
        let short = short.table_with(&to_queue, &[("x-message-ttl", TTL_MS)]);
        channel.call(frames::QUEUE_DECLARE, &short, frames::QUEUE_DECLARE_OK)?;
        let delays = Arguments::default().u16(0).short(&self.queue).short("x-delayed-message").u8(2);
        let delays = delays.table(&[("x-delayed-type", "direct")]);
        channel.call(frames::EXCHANGE_DECLARE, &delays, frames::EXCHANGE_DECLARE_OK)?;
        let binding = Arguments::default().u16(0).short(&self.queue).short(&self.queue).short(KEY).u8(0).table(&[]);
        channel.call(frames::QUEUE_BIND, &binding, frames::QUEUE_BIND_OK)?;
        self.is_made = true;
        Ok(())
    }

    fn send(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        let first = self.next;
        for number in first..first + rng.within(1..8) {
            let delay_ms =
                if rng.once_in(3) { None } else { Some(rng.pick(&DELAY_MS.map(|range| (range.start, range.end)))) };
            let delay_ms = delay_ms.map(|(start, end)| rng.within(start..end) as i32);
            let due_ms = now_ms() + i64::from(delay_ms.unwrap_or(TTL_MS as i32));
            match delay_ms {
                Some(_) => channel.publish_later(&self.queue, KEY, number, BODY_BYTES, delay_ms),
                None => channel.publish("", &self.short, number, BODY_BYTES),
            }
            self.messages.insert(number, Message { due_ms, is_confirmed: false, is_taken: false });
            self.next = number + 1;
        }
        channel.confirmed()?;
        shared.changed();
        self.messages.retain(|_, message| !message.is_taken);
        self.messages.range_mut(first..).for_each(|(_, message)| message.is_confirmed = true);
        Ok(())
    }

    /// Records a delivery or redelivery.
    fn came(&mut self, shared: &Shared, number: Option<u64>, after_fault: bool) {
        let now_ms = now_ms();
        let Some(message) = self.messages.get_mut(&number.unwrap_or(0)) else {
            return shared.broken(format!("{} contains the removed or unknown message {number:?}", self.queue));
        };
        if message.due_ms > now_ms + EARLY_MS_MAX {
            let early_ms = message.due_ms - now_ms;
            shared.broken(format!("message {number:?} reached {} {early_ms} ms early", self.queue));
        }
        if message.is_taken && !after_fault {
            shared.broken(format!("message {number:?} reappeared in {} after it was acknowledged", self.queue));
        }
        message.is_taken = false;
    }

    fn take(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        for _ in 0..rng.within(1..8) {
            let Some(taken) = channel.get(&self.queue)? else { break };
            self.came(shared, taken.number, false);
            channel.acknowledge(taken.tag, false);
            if let Some(message) = self.messages.get_mut(&taken.number.unwrap_or(0)) {
                message.is_taken = true;
            }
        }
        Ok(())
    }

    /// Checks the queue. Returns the number of confirmed messages that have not arrived yet.
    fn see(&mut self, channel: &mut Channel, shared: &Shared, after_fault: bool) -> Result<usize, LinkError> {
        let there = channel.see_all(&self.queue)?;
        there.iter().for_each(|number| self.came(shared, *number, after_fault));
        let mut numbers: Vec<u64> = there.into_iter().flatten().collect();
        numbers.sort_unstable();
        if numbers.windows(2).any(|pair| pair[0] == pair[1]) {
            shared.broken(format!("{} contains a duplicate: {numbers:?}", self.queue));
        }
        let is_due = |(number, message): &(&u64, &Message)| {
            message.is_confirmed && !message.is_taken && numbers.binary_search(number).is_err()
        };
        Ok(self.messages.iter().filter(is_due).count())
    }
}

impl Keeper for Timed {
    type Link = Channel;

    fn verify(&mut self, channel: &mut Channel, shared: &Shared) -> Result<(), LinkError> {
        if !self.is_made {
            self.make(channel)?;
        }
        let after_fault = channel.confirms()?;
        let mut missing = self.see(channel, shared, after_fault)?;
        let begin = Instant::now();
        let longest = Duration::from_millis(DELAY_MS[2].end);
        while missing > 0 && shared.ending() && begin.elapsed() < longest + LATE_MAX {
            std::thread::sleep(POLL_INTERVAL);
            missing = self.see(channel, shared, false)?;
        }
        if missing > 0 && shared.ending() {
            shared.broken(format!("{missing} confirmed messages never reached {}", self.queue));
        }
        Ok(())
    }

    fn change(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        if rng.once_in(2) { self.send(channel, shared, rng) } else { self.take(channel, shared, rng) }
    }
}
