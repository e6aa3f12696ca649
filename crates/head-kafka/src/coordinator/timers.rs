// SPDX-License-Identifier: Apache-2.0
//! The deadline queue for all groups.
//!
//! Owns: the order of deadlines.
//! Must not know: the meaning of a deadline; any clock.
//!
//! Each [`Alarm`] is queued at most once. Postponing an alarm, as every heartbeat does, only records the new time. The
//! stale entry fires early once and is requeued. A heartbeat therefore never touches the tree.

use crate::wire::Text;
use std::collections::BTreeSet;

/// The purpose of a deadline. Groups are identified by their in-memory number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The scan for expired offsets.
    Check,
    /// The timeout for members to rejoin.
    Join { group: u64 },
    /// The timeout for members to send SyncGroup.
    Sync { group: u64 },
    /// The session timeout of a member or pending member.
    Session { group: u64, member: Text },
    /// The timeout for a member of a consumer group to revoke partitions.
    Rebalance { group: u64, member: Text },
    /// The session timeout of a share group's member.
    ShareSession { group: u64, member: Text },
}

impl Timer {
    pub fn group(&self) -> Option<u64> {
        match *self {
            Timer::Check => None,
            Timer::Join { group }
            | Timer::Sync { group }
            | Timer::Session { group, .. }
            | Timer::Rebalance { group, .. }
            | Timer::ShareSession { group, .. } => Some(group),
        }
    }
}

/// A deadline that is cheap to postpone.
#[derive(Debug, Default)]
pub struct Alarm {
    due_us: Option<u64>,
    queued_us: Option<u64>,
}

impl Alarm {
    pub fn is_set(&self) -> bool {
        self.due_us.is_some()
    }
}

/// Queued timers, earliest first.
#[derive(Debug, Default)]
pub struct Timers {
    queue: BTreeSet<(u64, Timer)>,
}

impl Timers {
    /// A lower bound on the next deadline.
    pub fn next_us(&self) -> Option<u64> {
        self.queue.first().map(|(at_us, _)| *at_us)
    }

    /// Pops the first timer that may be due. Confirm with [`Timers::is_due`].
    pub fn take(&mut self, now_us: u64) -> Option<Timer> {
        match self.queue.first() {
            Some((at_us, _)) if *at_us <= now_us => self.queue.pop_first().map(|(_, timer)| timer),
            _ => None,
        }
    }

    /// Whether a popped alarm is really due. Requeues a postponed alarm.
    pub fn is_due(&mut self, alarm: &mut Alarm, timer: Timer, now_us: u64) -> bool {
        alarm.queued_us = None;
        match alarm.due_us {
            None => false,
            Some(due_us) if due_us > now_us => {
                self.set(alarm, timer, due_us);
                false
            }
            Some(_) => {
                alarm.due_us = None;
                true
            }
        }
    }

    /// Sets or moves a deadline.
    pub fn set(&mut self, alarm: &mut Alarm, timer: Timer, due_us: u64) {
        alarm.due_us = Some(due_us);
        match alarm.queued_us {
            Some(queued_us) if queued_us <= due_us => return,
            Some(queued_us) => {
                self.queue.remove(&(queued_us, timer.clone()));
            }
            None => {}
        }
        alarm.queued_us = Some(due_us);
        self.queue.insert((due_us, timer));
    }

    pub fn cancel(&mut self, alarm: &mut Alarm, timer: Timer) {
        if let Some(queued_us) = alarm.queued_us {
            self.queue.remove(&(queued_us, timer));
        }
        *alarm = Alarm::default();
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.queue.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_postponed_alarm_is_queued_once_and_fires_once() {
        let mut timers = Timers::default();
        let mut alarm = Alarm::default();
        for at in 10..110 {
            timers.set(&mut alarm, Timer::Check, at);
            assert_eq!((timers.len(), timers.next_us()), (1, Some(10)));
        }
        let timer = timers.take(50).expect("looked at early");
        assert!(!timers.is_due(&mut alarm, timer, 50));
        assert_eq!((timers.take(108), timers.next_us()), (None, Some(109)));
        let timer = timers.take(109).expect("due");
        assert!(timers.is_due(&mut alarm, timer, 109));
        assert_eq!(timers.next_us(), None);
    }

    #[test]
    fn an_advanced_or_cancelled_alarm_leaves_no_stale_entry() {
        let mut timers = Timers::default();
        let mut alarm = Alarm::default();
        timers.set(&mut alarm, Timer::Check, 100);
        timers.set(&mut alarm, Timer::Check, 20);
        assert_eq!((timers.len(), timers.next_us()), (1, Some(20)));
        timers.set(&mut alarm, Timer::Check, 30);
        timers.cancel(&mut alarm, Timer::Check);
        assert_eq!(timers.next_us(), None);
    }
}
