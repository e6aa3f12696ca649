// SPDX-License-Identifier: Apache-2.0
//! Admission control: paces publishes into the memory tail and parks those that must wait.
//!
//! Owns: the parked publishes and their deadlines.
//! Must not know: their contents, or how the tail is emptied.
//!
//! A publish passes immediately while the tail is at most three quarters full. Above that, its delay grows linearly up
//! to `DELAY_MS_MAX`, so senders slow down before they hit the limit. A full tail admits nothing until a spill frees
//! space.
//!
//! Parked commands leave in FIFO order. Beyond `parked_bytes_max`, a publish is rejected with a retry delay.
//! Acknowledged data is never dropped.
//!
//! Queue changes also wait for space. The holder's later commands wait behind them, because they may depend on the
//! change.

use crate::command::{Command, Ctx};
use crate::error::{CoordinatorError, Full, PublishError};
use crate::queue::QueueError;
use crate::reply::Reply;
use model::{HolderId, Now, Ticket};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// Maximum pacing delay. A full tail can make publishes wait longer.
pub const DELAY_MS_MAX: u64 = 50;
/// Bytes charged per parked publish in addition to its batch.
const PARKED_OVERHEAD_BYTES: u64 = 256;

/// The bytes of the batches in a command, or `None` if the command carries no records.
/// The copies that queues will make are unknown until the records are routed.
pub fn batch_bytes(command: &Command) -> Option<usize> {
    match command {
        Command::Publish(publish) => Some(publish.batch.bytes().len()),
        Command::Route(route) => Some(route.batch.bytes().len()),
        Command::Atomic(atomic) => Some(atomic.batch_bytes()),
        Command::PublishVia { input, .. } => Some(input.len()),
        _ => None,
    }
}

/// Why admission refuses a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Full(Full),
    StorageFull,
    Overloaded { retry_after_ms: u32 },
    LogFailed,
}

impl Refusal {
    /// The reply to a refused command, which is a publish or a command for the queues.
    pub fn reply(self, command: &Command) -> Reply {
        let (publish_error, error) = match self {
            Refusal::Full(full) => (PublishError::Full(full), QueueError::Full(full)),
            Refusal::StorageFull => (PublishError::StorageFull, QueueError::StorageFull),
            Refusal::Overloaded { retry_after_ms } => (
                PublishError::Overloaded { retry_after_ms },
                QueueError::Overloaded { retry_after_ms: Some(retry_after_ms) },
            ),
            Refusal::LogFailed => (PublishError::LogFailed, QueueError::LogFailed),
        };
        match command {
            Command::Publish(_) => Reply::Published(Err(publish_error)),
            Command::PublishVia { .. } => Reply::Coordinated(Err(match self {
                Refusal::Full(full) => CoordinatorError::Full(full),
                Refusal::StorageFull => CoordinatorError::StorageFull,
                Refusal::Overloaded { retry_after_ms } => CoordinatorError::Overloaded { retry_after_ms },
                Refusal::LogFailed => CoordinatorError::LogFailed,
            })),
            Command::Handshake(_) => Reply::Received(Err(error)),
            Command::Route(_) => Reply::Routed(Err(error)),
            Command::Atomic(_) => Reply::Committed(Err(error)),
            Command::DeclareRoutedTopic(_) => Reply::RoutedTopic(Err(error)),
            Command::DeclareQueue(_) => Reply::Queue(Err(error)),
            Command::Take { .. } => Reply::Taken(Err(error)),
            Command::Survey(_) => Reply::Surveyed(Err(error)),
            _ => Reply::Done(Err(error)),
        }
    }
}

/// A command that waits for admission.
#[derive(Debug)]
pub struct Parked {
    pub ctx: Ctx,
    pub ticket: Ticket,
    pub command: Command,
    due_us: u64,
}

/// The FIFO of parked commands, and its limits.
#[derive(Debug)]
pub struct Admission {
    tail_bytes_max: u64,
    parked_bytes_max: u64,
    parked: VecDeque<Parked>,
    parked_bytes: u64,
    /// The number of parked commands without records, by holder.
    asked: BTreeMap<HolderId, u32>,
}

/// The admission verdict on a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admit {
    Now,
    /// Park until this time, or until there is space if `None`.
    Park(Option<u64>),
    /// The parked commands have reached their bound.
    Refuse {
        retry_after_ms: u32,
    },
}

impl Admission {
    pub fn new(tail_bytes_max: u64) -> Admission {
        // Two producers alone can have ten 1 MiB requests in flight, which should not cause rejections.
        let parked_bytes_max = (tail_bytes_max / 2).max(4 * 1024 * 1024);
        Admission { tail_bytes_max, parked_bytes_max, parked: VecDeque::new(), parked_bytes: 0, asked: BTreeMap::new() }
    }

    /// True if `bytes` more fit into a tail that holds `tail_bytes`. An empty tail accepts any size.
    pub fn fits(&self, tail_bytes: u64, bytes: u64) -> bool {
        tail_bytes == 0 || tail_bytes + bytes <= self.tail_bytes_max
    }

    /// The pacing delay at this fill level.
    fn delay_us(&self, tail_bytes: u64) -> u64 {
        let threshold = self.tail_bytes_max / 4 * 3;
        let over = tail_bytes.saturating_sub(threshold);
        let range = (self.tail_bytes_max - threshold).max(1);
        DELAY_MS_MAX * 1000 * over.min(range) / range
    }

    /// Decides whether to admit, park or reject a publish.
    pub fn decide(&self, now: Now, tail_bytes: u64, frame_bytes: u64, batch_bytes: usize) -> Admit {
        let delay_us = self.delay_us(tail_bytes);
        let fits = self.fits(tail_bytes, frame_bytes);
        if fits && delay_us == 0 && self.parked.is_empty() {
            return Admit::Now;
        }
        if self.parked_bytes + batch_bytes as u64 + PARKED_OVERHEAD_BYTES > self.parked_bytes_max {
            return Admit::Refuse { retry_after_ms: DELAY_MS_MAX as u32 };
        }
        Admit::Park(fits.then_some(now.mono_us + delay_us))
    }

    /// Appends a command to the FIFO.
    pub fn park(&mut self, ctx: Ctx, ticket: Ticket, command: Command, due_us: Option<u64>) {
        self.parked_bytes += batch_bytes(&command).unwrap_or(0) as u64 + PARKED_OVERHEAD_BYTES;
        if batch_bytes(&command).is_none() {
            *self.asked.entry(ctx.holder).or_default() += 1;
        }
        self.parked.push_back(Parked { ctx, ticket, command, due_us: due_us.unwrap_or(0) });
    }

    /// The oldest parked command.
    pub fn front(&self) -> Option<&Command> {
        self.parked.front().map(|parked| &parked.command)
    }

    /// Removes the oldest command if its deadline has passed.
    pub fn take_due(&mut self, now: Now) -> Option<Parked> {
        self.parked.front().filter(|parked| parked.due_us <= now.mono_us)?;
        self.take()
    }

    /// Removes the oldest command regardless of its deadline.
    pub fn take(&mut self) -> Option<Parked> {
        let parked = self.parked.pop_front()?;
        self.uncount(&parked);
        Some(parked)
    }

    /// Updates the counters for a command that has left the FIFO.
    fn uncount(&mut self, parked: &Parked) {
        self.parked_bytes -= batch_bytes(&parked.command).unwrap_or(0) as u64 + PARKED_OVERHEAD_BYTES;
        if batch_bytes(&parked.command).is_none()
            && let Entry::Occupied(mut count) = self.asked.entry(parked.ctx.holder)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// True if this holder has a parked command without records.
    pub fn has_asked(&self, holder: HolderId) -> bool {
        self.asked.contains_key(&holder)
    }

    /// Removes a disconnected holder's parked commands, except its publishes.
    pub fn take_asked(&mut self, holder: HolderId) -> Vec<Parked> {
        let mut asked = Vec::new();
        if !self.has_asked(holder) {
            return asked;
        }
        let is_asked = |parked: &Parked| parked.ctx.holder == holder && batch_bytes(&parked.command).is_none();
        for parked in std::mem::take(&mut self.parked) {
            if is_asked(&parked) {
                self.uncount(&parked);
                asked.push(parked);
            } else {
                self.parked.push_back(parked);
            }
        }
        asked
    }

    /// The deadline of the oldest parked command.
    pub fn due_us(&self) -> Option<u64> {
        self.parked.front().map(|parked| parked.due_us)
    }

    pub fn waiting(&self) -> u64 {
        self.parked.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_grows_from_three_quarters_on() {
        let admission = Admission::new(1000);
        let delays: Vec<u64> = [0, 750, 800, 1000, 2000].iter().map(|bytes| admission.delay_us(*bytes)).collect();
        assert_eq!(delays, [0, 0, 10_000, 50_000, 50_000]);
    }

    #[test]
    fn a_full_tail_takes_nothing_and_an_empty_one_anything() {
        let admission = Admission::new(1000);
        let now = Now::default();
        assert_eq!(admission.decide(now, 0, 5000, 10), Admit::Now);
        assert_eq!(admission.decide(now, 900, 200, 10), Admit::Park(None));
        assert_eq!(admission.decide(now, 900, 200, 5 * 1024 * 1024), Admit::Refuse { retry_after_ms: 50 });
    }
}
