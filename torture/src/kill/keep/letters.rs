// SPDX-License-Identifier: Apache-2.0
//! Keeper of a queue and its dead-letter queue: it publishes with confirms and consumes with acknowledgements.
//!
//! Checked across every fault:
//! - A confirmed message stays in the queue until it is acknowledged or rejected.
//! - A rejected message reaches the dead-letter queue once the broker has read it, and is never in both queues.
//! - A requeued message keeps its position.
//!
//! Acknowledgements are not confirmed. A fault may undo one until a later publish on the same channel is confirmed. It
//! may undo a rejection until the dead letter has been seen.

use super::super::shared::Shared;
use super::Keeper;
use super::channel::{Channel, Message, queue_arguments, tagged};
use checker::rng::Rng;
use rig::amqp::connection::LinkError;
use rig::amqp::frames::{self, Arguments};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const CONSUMER: &str = "reader";
const WAITING_MAX: usize = 60;
const BODY_BYTES: std::ops::Range<u64> = 12..3_000;
/// Flags of `basic.nack` and `basic.reject`.
const REQUEUE_OF_NACK: u8 = 2;
const MULTIPLE: u8 = 1;
/// A rejected message may be on disk, and is dead-lettered only after the broker has read it.
const LATE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Where a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Location {
    Gone,
    Waiting,
    Dead,
}

#[derive(Debug)]
struct Letter {
    is: Location,
    /// Locations since the last certain one. A fault may revert to any of them.
    was: Vec<Location>,
}

/// The keeper of a queue and its dead-letter queue.
pub struct Letters {
    queue: String,
    dead: String,
    is_made: bool,
    next: u64,
    /// Keyed by number, which is also queue order.
    letters: BTreeMap<u64, Letter>,
}

impl Letters {
    pub fn new(named: u32) -> Letters {
        let queue = format!("letters-{named}");
        let dead = format!("letters-{named}-dead");
        Letters { queue, dead, is_made: false, next: 1, letters: BTreeMap::new() }
    }

    fn make(&mut self, channel: &mut Channel) -> Result<(), LinkError> {
        let to_dead = [("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", self.dead.as_str())];
        for arguments in [queue_arguments(&self.dead, false, &[]), queue_arguments(&self.queue, false, &to_dead)] {
            channel.call(frames::QUEUE_DECLARE, &arguments, frames::QUEUE_DECLARE_OK)?;
        }
        self.is_made = true;
        Ok(())
    }

    fn at(&self, place: Location) -> impl Iterator<Item = u64> {
        self.letters.iter().filter(move |(_, letter)| letter.is == place).map(|(number, _)| *number)
    }

    fn moves(&mut self, number: u64, to: Location) {
        if let Some(letter) = self.letters.get_mut(&number) {
            letter.was.push(letter.is);
            letter.is = to;
        }
    }

    /// Publishes messages and waits for their confirms, which also make all earlier operations durable.
    fn write(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng, count: u64) -> Result<(), LinkError> {
        for number in self.next..self.next + count {
            channel.publish("", &self.queue, number, rng.within(BODY_BYTES) as usize);
            self.letters.insert(number, Letter { is: Location::Waiting, was: vec![Location::Gone] });
        }
        self.next += count;
        if channel.confirmed()? > 0 {
            shared.broken(format!("messages for the existing queue {} were returned", self.queue));
        }
        shared.changed();
        self.letters.values_mut().filter(|letter| letter.is != Location::Dead).for_each(|letter| letter.was.clear());
        self.letters.retain(|_, letter| letter.is != Location::Gone);
        Ok(())
    }

    /// Consumes some messages and settles them.
    fn read(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        let due: Vec<u64> = self.at(Location::Waiting).take(rng.within(1..12) as usize).collect();
        let prefetch = Arguments::default().u32(0).u16(due.len() as u16).u8(0);
        channel.call(frames::BASIC_QOS, &prefetch, frames::BASIC_QOS_OK)?;
        let consume = Arguments::default().u16(0).short(&self.queue).short(CONSUMER).u8(0).table(&[]);
        channel.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;
        let mut messages: Vec<(u64, Message)> = Vec::new();
        for number in due {
            let message = channel.delivered()?;
            if message.number != Some(number) {
                shared.broken(format!("{} delivered {message:?}, expected {number}", self.queue));
            }
            messages.push((number, message));
        }
        match (rng.below(100), messages.last().copied()) {
            (0..30, Some((_, last))) => {
                channel.acknowledge(last.tag, true);
                messages.iter().for_each(|(number, _)| self.moves(*number, Location::Gone));
            }
            (30..60, _) => {
                rng.shuffle(&mut messages);
                for (number, message) in messages {
                    match rng.below(10) {
                        0..7 => {
                            channel.acknowledge(message.tag, false);
                            self.moves(number, Location::Gone);
                        }
                        7..9 => {
                            channel.send(frames::BASIC_REJECT, &tagged(message.tag, 0));
                            self.moves(number, Location::Dead);
                        }
                        // Requeued below.
                        _ => {}
                    }
                }
            }
            (60..80, Some((_, last))) => {
                channel.send(frames::BASIC_NACK, &tagged(last.tag, MULTIPLE));
                messages.iter().for_each(|(number, _)| self.moves(*number, Location::Dead));
            }
            (80..90, Some((_, last))) => {
                channel.send(frames::BASIC_NACK, &tagged(last.tag, MULTIPLE | REQUEUE_OF_NACK));
            }
            _ => {}
        }
        let cancel = Arguments::default().short(CONSUMER).u8(0);
        channel.call(frames::BASIC_CANCEL, &cancel, frames::BASIC_CANCEL_OK)?;
        // Also requeue the messages that were delivered after the settled ones.
        channel.recover()
    }

    /// Drains the dead-letter queue.
    fn bury(&mut self, channel: &mut Channel, shared: &Shared) -> Result<(), LinkError> {
        while let Some(message) = channel.get(&self.dead)? {
            channel.acknowledge(message.tag, false);
            let number = message.number.unwrap_or(0);
            if self.letters.get(&number).is_none_or(|letter| letter.is != Location::Dead) {
                shared.broken(format!("{} delivered {message:?}, which was not dead-lettered", self.dead));
            }
            if let Some(letter) = self.letters.get_mut(&number) {
                letter.was.clear();
            }
            self.moves(number, Location::Gone);
        }
        Ok(())
    }
}

impl Keeper for Letters {
    type Link = Channel;

    fn verify(&mut self, channel: &mut Channel, shared: &Shared) -> Result<(), LinkError> {
        if !self.is_made {
            self.make(channel)?;
        }
        let after_fault = channel.confirms()?;
        let waiting = channel.see_all(&self.queue)?;
        let mut dead = channel.see_all(&self.dead)?;
        let begin = Instant::now();
        while self.at(Location::Dead).any(|number| !waiting.contains(&Some(number)) && !dead.contains(&Some(number)))
            && begin.elapsed() < LATE_MAX
        {
            std::thread::sleep(POLL_INTERVAL);
            dead = channel.see_all(&self.dead)?;
        }
        if !waiting.is_sorted() {
            shared.broken(format!("{} is out of order: {waiting:?}", self.queue));
        }
        let places = [(waiting, Location::Waiting), (dead, Location::Dead)];
        let mut seen = BTreeMap::new();
        for (number, place) in places.into_iter().flat_map(|(there, place)| there.into_iter().map(move |n| (n, place)))
        {
            let number = number.unwrap_or(0);
            if let Some(other) = seen.insert(number, place) {
                shared.broken(format!("message {number} of {} is {place:?} and {other:?}", self.queue));
            }
        }
        for (number, letter) in &mut self.letters {
            let is = seen.remove(number).unwrap_or(Location::Gone);
            if is != letter.is && !(after_fault && letter.was.contains(&is)) {
                let when = if after_fault { "after a fault" } else { "without a fault" };
                shared.broken(format!("message {number} of {} is {is:?} {when}, it was {letter:?}", self.queue));
            }
            letter.is = is;
            if after_fault || is == Location::Dead {
                letter.was.clear();
            }
        }
        if !seen.is_empty() {
            shared.broken(format!("{} contains removed or unknown messages: {seen:?}", self.queue));
        }
        Ok(())
    }

    fn change(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        let waiting = self.at(Location::Waiting).count();
        match rng.below(100) {
            0..50 if waiting < WAITING_MAX => {
                let count = rng.within(1..12);
                self.write(channel, shared, rng, count)
            }
            50..55 => self.bury(channel, shared),
            _ if waiting > 0 => self.read(channel, shared, rng),
            _ => self.write(channel, shared, rng, 1),
        }
    }
}
