// SPDX-License-Identifier: Apache-2.0
//! One trigger's copies from one source, between their making and their frame.
//!
//! Owns: the response to each outcome of a step, and the owner's charge. Must not know: where the copies come from.
//!
//! ```text
//! a target refuses copies   -> those copies become dead letters, and the step goes again at once
//! no frame holds the step   -> the first half goes alone
//! the shard is busy         -> the same step goes again after a pause
//! ```

use super::copies::{EventCopy, Failure, Rule};
use super::packing::{self, RoundContext};
use crate::round::{Outcome, Parcel};
use contract::memory::{Charge, Exhausted};
use kernel::api::queue::{FailedRoute, QueueError, RouteFailure};
use kernel::ledger::queue::SettleReason;
use model::Now;
use std::sync::Arc;

/// The pause doubles from the first value to the second value. A schema's verdict usually takes about the first.
const RETRY_US: (u64, u64) = (2_000, 1_000_000);

pub(super) struct Pending {
    pub rule: Arc<Rule>,
    /// In the order of their source.
    pub copies: Vec<EventCopy>,
    charge: Charge,
    /// A step takes at most this many copies.
    count_max: usize,
    /// The copies in each parcel of the step that is under way.
    sent: Vec<Vec<usize>>,
    /// The steps in a row that the shard was too busy for.
    pub busy_count: u32,
    /// The monotonic time before which nothing happens.
    pub due_us: u64,
    /// For the trigger's stats, with the next step.
    pub error: Option<String>,
}

impl Pending {
    pub fn new(rule: Arc<Rule>) -> Pending {
        let charge = rule.memory.charge();
        let copies = Vec::new();
        let sent = Vec::new();
        Pending { rule, copies, charge, count_max: usize::MAX, sent, busy_count: 0, due_us: 0, error: None }
    }

    /// An owner who holds no copy gets one copy of any size, so that every event passes in the end.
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

    /// Packs [`Pending::next`]. Also returns the latest trouble.
    pub fn pack(&mut self, place: RoundContext<'_>) -> (Vec<Parcel>, Option<String>) {
        let count = self.next().len();
        if count == 0 {
            return (Vec::new(), self.error.take());
        }
        let packed = packing::pack(&self.rule, &mut self.copies[..count], place);
        self.sent = packed.members;
        let failure = self.next().iter().rev().find_map(|copy| copy.failure.as_ref());
        let reason = failure.map(|failure| failure.reason.to_string());
        (packed.parcels, self.error.take().or(reason))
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
        self.due_us = now.mono_us + (RETRY_US.0 << self.busy_count.min(16)).min(RETRY_US.1);
        self.busy_count = self.busy_count.saturating_add(1);
    }

    /// Handles the refusal of one parcel.
    fn refuse(&mut self, now: Now, members: &[usize], why: &RouteFailure) {
        let Some(first) = members.first().and_then(|first| self.copies.get_mut(*first)) else { return };
        let Some(target) = first.target.filter(|_| first.failure.is_none()) else {
            if matches!(why, RouteFailure::Error(QueueError::TooLarge { .. })) {
                return first.drop_content();
            }
            // The copies have no other place, so the trigger waits.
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
        }
    }
}

/// The predicate of a sentence about the destination.
fn error(why: &RouteFailure) -> String {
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
