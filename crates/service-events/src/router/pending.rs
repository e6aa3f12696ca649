// SPDX-License-Identifier: Apache-2.0
//! One trigger's uncommitted copies, from one partition or from a redrive. Like a producer's buffer, with its retries.
//!
//! Owns: the reaction to each outcome of a commit, and the memory charged to the trigger's owner.
//! Must not know: where the copies come from.
//!
//! ```text
//! a target refuses copies          -> those copies become dead letters, and the step is retried at once
//! the step exceeds a WAL frame     -> the first half of the copies is retried alone
//! the shard is busy                -> the same step is retried after a back-off
//! ```

use super::copies::{EventCopy, Failure, Rule};
use super::packing::{self, RoundContext};
use crate::round::{Outcome, RoutedBatch};
use contract::memory::{Charge, Exhausted};
use kernel::api::queue::{FailedRoute, QueueError, RouteFailure};
use kernel::ledger::queue::SettleReason;
use model::Now;
use model::backoff::Backoff;
use std::sync::Arc;

/// A shard also answers `Busy` while it validates the copies against a target's schema, which usually takes about as
/// long as the first delay.
pub(crate) const BACKOFF_US: Backoff = Backoff { initial: 2_000, max: 1_000_000 };

pub(super) struct Pending {
    pub rule: Arc<Rule>,
    /// In the order of their source.
    pub copies: Vec<EventCopy>,
    charge: Charge,
    /// A step takes at most this many copies. Each `TooLarge` halves the number, until all copies are committed.
    count_max: usize,
    /// For each batch of the step in flight, the indexes of its copies. A refusal names only the batch.
    sent: Vec<Vec<usize>>,
    /// The steps in a row that the shard was too busy for.
    pub busy_count: u32,
    /// The monotonic time at which the back-off or the throttling ends. `u64::MAX` once the trigger is outdated.
    pub due_us: u64,
    /// The next step reports this text, which users see as the trigger's last error.
    pub error: Option<String>,
}

impl Pending {
    pub fn new(rule: Arc<Rule>) -> Pending {
        let charge = rule.memory.charge();
        let copies = Vec::new();
        let sent = Vec::new();
        Pending { rule, copies, charge, count_max: usize::MAX, sent, busy_count: 0, due_us: 0, error: None }
    }

    /// Adds a copy, and charges its memory to the owner. An owner without any uncommitted copy may exceed the limit.
    /// Otherwise an event that is larger than the owner's share would block its trigger for ever.
    ///
    /// # Errors
    /// The owner has no memory. The caller makes the copy again later.
    pub fn push(&mut self, copy: EventCopy) -> Result<(), Exhausted> {
        if self.rule.memory.bytes() == 0 {
            self.force(copy);
            return Ok(());
        }
        self.charge.try_grow(copy.held_bytes()).map(|()| self.copies.push(copy))
    }

    /// Adds a copy even beyond the owner's share.
    pub fn force(&mut self, copy: EventCopy) {
        self.charge.resize(self.charge.bytes() + copy.held_bytes());
        self.copies.push(copy);
    }

    /// The copies of the next step.
    pub fn next(&self) -> &[EventCopy] {
        &self.copies[..self.copies.len().min(self.count_max)]
    }

    /// Packs [`Pending::next`] into batches. Also returns the latest error, for the trigger's status.
    pub fn pack(&mut self, place: RoundContext<'_>) -> (Vec<RoutedBatch>, Option<String>) {
        let count = self.next().len();
        if count == 0 {
            return (Vec::new(), self.error.take());
        }
        let packed = packing::pack(&self.rule, &mut self.copies[..count], place);
        self.sent = packed.members;
        let failure = self.next().iter().rev().find_map(|copy| copy.failure.as_ref());
        let reason = failure.map(|failure| failure.reason.to_string());
        (packed.batches, self.error.take().or(reason))
    }

    /// Takes the outcome of the step from [`Pending::pack`]. `Moved` and `Outdated` are the caller's concern.
    pub fn take(&mut self, now: Now, outcome: &Outcome) {
        let sent = std::mem::take(&mut self.sent);
        let count = self.next().len();
        match outcome {
            Outcome::Done => {
                self.copies.drain(..count);
                self.charge.resize(self.copies.iter().map(EventCopy::held_bytes).sum());
                self.busy_count = 0;
                if self.copies.is_empty() {
                    self.clear();
                }
            }
            Outcome::Refused(failed) => {
                for FailedRoute { index, why } in failed {
                    self.refuse(now, sent.get(*index as usize).map_or(&[], |members| members), why);
                }
            }
            Outcome::TooLarge if count > 1 => self.count_max = count / 2,
            Outcome::TooLarge => self.refuse(now, &[0], &RouteFailure::Error(QueueError::TooLarge { bytes_max: 0 })),
            Outcome::Busy => self.delay(now),
            Outcome::Moved(_) | Outcome::Outdated => {}
        }
    }

    /// Forgets all copies.
    pub fn clear(&mut self) {
        (self.copies, self.count_max, self.busy_count) = (Vec::new(), usize::MAX, 0);
        self.charge.resize(0);
    }

    fn delay(&mut self, now: Now) {
        self.due_us = now.mono_us + BACKOFF_US.delay(self.busy_count);
        self.busy_count = self.busy_count.saturating_add(1);
    }

    /// A destination has refused the batch with the copies `members`. Only the copies at fault become dead letters.
    fn refuse(&mut self, now: Now, members: &[usize], why: &RouteFailure) {
        let Some(first) = members.first().and_then(|first| self.copies.get_mut(*first)) else { return };
        let Some(target) = first.target.filter(|_| first.failure.is_none()) else {
            if matches!(why, RouteFailure::Error(QueueError::TooLarge { .. })) {
                return first.drop_content();
            }
            // The dead-letter queue itself refuses. Dropping the copies would lose events, so the trigger retries.
            self.error = Some(format!("the trigger waits: its queue of dead letters {}", error(why)));
            return self.delay(now);
        };
        let to = &self.rule.targets[usize::from(target)].0;
        let kind =
            if matches!(why, RouteFailure::Full { .. }) { SettleReason::Dropped } else { SettleReason::Rejected };
        let failure = Failure::new(kind, format_args!("the {to} {}", error(why)));
        for (index, member) in (0..).zip(members) {
            let copy = &mut self.copies[*member];
            copy.failure = match why {
                RouteFailure::Full { fitting_count } if index < *fitting_count => None,
                RouteFailure::NoKey if copy.content().key.is_some() && members.len() > 1 => None,
                RouteFailure::Error(QueueError::Invalid(rejection)) => {
                    let refusal =
                        |violation| Failure::rejected(format_args!("the {to} refuses the event: {violation}"));
                    rejection.reason_of(index).map(refusal)
                }
                _ => Some(failure.clone()),
            };
            let fallback = self.rule.target_count;
            if usize::from(target) < fallback
                && fallback < self.rule.targets.len()
                && let Some(failure) = copy.failure.take()
            {
                copy.target = Some(fallback as u8);
                self.error = Some(failure.reason.to_string());
            }
        }
    }
}

/// Completes a sentence that begins with the destination, such as "the queue orders".
pub(crate) fn error(why: &RouteFailure) -> String {
    match why {
        RouteFailure::Full { .. } => "is full".to_owned(),
        RouteFailure::NoKey => "is compacted, and the event has no key".to_owned(),
        RouteFailure::Error(QueueError::NoQueue | QueueError::NoTopic) => "does not exist".to_owned(),
        RouteFailure::Error(QueueError::TooLarge { .. }) => "cannot take an event of this size".to_owned(),
        RouteFailure::Error(QueueError::TooCostly) => "needs too many steps to route the event".to_owned(),
        RouteFailure::Error(QueueError::Unsupported) => "takes no publishes".to_owned(),
        RouteFailure::Error(QueueError::Invalid(rejection)) => format!("refuses the event: {rejection}"),
        RouteFailure::Error(error) => format!("refuses the event ({error:?})"),
    }
}
