// SPDX-License-Identifier: Apache-2.0
//! The guarantees of a share group, judged from the members' observations alone.
//!
//! Owns: the history of each message. Must not know: requests, or the broker's state.
//!
//! A delivery count is durable before its delivery, so a message and a count identify one lock. Times are the
//! clients' wall clock in milliseconds.

use crate::scenarios::drive::Checked;
use std::collections::BTreeMap;

/// The broker's clock and the clients' clock round differently.
const ROUNDING_MS: u64 = 2;

/// The topic's shape and the group's configs.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub partition_count: i32,
    pub lock_ms: u64,
    pub deliveries_max: i16,
    pub retry_delay_ms: u64,
    pub is_ordered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    Accept = 1,
    Release = 2,
    Reject = 3,
}

/// One delivery of one message.
#[derive(Clone, Copy, Debug)]
pub struct Lock {
    pub message: usize,
    pub partition: i32,
    pub offset: i64,
    pub count: i16,
    /// The time of the fetch request. The lock began no earlier.
    pub asked_ms: u64,
}

#[derive(Debug, Default)]
struct Message {
    key: u8,
    is_confirmed: bool,
    place: Option<(i32, i64)>,
    /// The time of arrival of each delivery, by its count.
    arrivals: BTreeMap<i16, u64>,
    /// The confirmed accept or reject, with its delivery count.
    settled: Option<(AcknowledgeType, i16)>,
    /// The verdicts that are in flight, or whose outcome is unknown.
    in_doubt: Vec<AcknowledgeType>,
    /// The earliest time of the delivery that follows each confirmed release, by the released count.
    delays: BTreeMap<i16, u64>,
    is_dead: bool,
}

#[derive(Debug, Default)]
pub struct Judge {
    messages: Vec<Message>,
    /// The next offset of the dead-letter topic.
    pub dead_offset: i64,
}

/// Messages with the same key wait for each other under [`Rules::is_ordered`].
pub fn key_of(message: usize) -> u8 {
    (message % 4) as u8
}

impl Message {
    fn may_have(&self, verdict: AcknowledgeType) -> bool {
        self.settled.is_some_and(|(settled, _)| settled == verdict) || self.in_doubt.contains(&verdict)
    }
}

impl Judge {
    pub fn sending(&mut self) -> usize {
        self.messages.push(Message { key: key_of(self.messages.len()), ..Message::default() });
        self.messages.len() - 1
    }

    pub fn confirmed(&mut self, message: usize) {
        self.messages[message].is_confirmed = true;
    }

    pub fn delivered(&mut self, rules: &Rules, lock: Lock, now_ms: u64) -> Checked {
        let place = (lock.partition, lock.offset);
        let own = self.messages.get_mut(lock.message).ok_or("a delivered message was never sent")?;
        if *own.place.get_or_insert(place) != place {
            return Err(format!("a message has two offsets: {lock:?}"));
        }
        if lock.count < 1 || own.arrivals.insert(lock.count, now_ms).is_some() {
            return Err(format!("a delivery count repeats: {lock:?}"));
        }
        // A rejected record returns if its dead letter cannot leave, as when the link to that shard is full.
        if own.settled.take_if(|(verdict, count)| *verdict == AcknowledgeType::Reject && *count < lock.count).is_some()
            && own.is_dead
        {
            return Err(format!("a dead letter is delivered again: {lock:?}"));
        }
        if own.settled.is_some_and(|(_, count)| count < lock.count) {
            return Err(format!("a settled record is delivered again: {lock:?}"));
        }
        if own.delays.range(..lock.count).any(|(_, due_ms)| now_ms + ROUNDING_MS < *due_ms) {
            return Err(format!("a released record returns before its retry delay ends: {lock:?}"));
        }
        // A later record of the key needs this record settled, so none can precede this fetch or share its response.
        let key = own.key;
        let overtakes = |other: &Message| {
            let is_later = other.place.is_some_and(|(partition, offset)| partition == place.0 && offset > place.1);
            other.key == key && is_later && other.arrivals.values().any(|at_ms| *at_ms < lock.asked_ms)
        };
        if rules.is_ordered && self.messages.iter().any(overtakes) {
            return Err(format!("a later record of the same key came first: {lock:?}"));
        }
        Ok(())
    }

    /// The verdict may take effect from now on.
    pub fn acknowledging(&mut self, lock: Lock, verdict: AcknowledgeType) {
        self.messages[lock.message].in_doubt.push(verdict);
    }

    /// The broker has taken a verdict that left the client at `sent_ms`.
    pub fn acknowledged(&mut self, rules: &Rules, (lock, verdict): (Lock, AcknowledgeType), sent_ms: u64) -> Checked {
        let own = self.end_doubt(lock, verdict);
        if verdict == AcknowledgeType::Release {
            if lock.count < rules.deliveries_max {
                own.delays.insert(lock.count, sent_ms + rules.retry_delay_ms);
            }
            return Ok(());
        }
        let next_arrival_ms = own.arrivals.range(lock.count + 1..).map(|(_, at_ms)| *at_ms).min();
        // A rejected record that has returned (see `delivered`) can reach another member before this answer arrives.
        if verdict == AcknowledgeType::Reject && next_arrival_ms.is_some_and(|at_ms| at_ms >= sent_ms) {
            return Ok(());
        }
        if own.settled.replace((verdict, lock.count)).is_some() || next_arrival_ms.is_some() {
            return Err(format!("a lock that had ended settles its record: {lock:?}"));
        }
        if own.is_dead && verdict == AcknowledgeType::Accept {
            return Err(format!("an accepted record is a dead letter: {lock:?}"));
        }
        Ok(())
    }

    /// The broker has refused one partition's verdicts, and so has taken none. `may_end_early` excuses the refusal.
    pub fn refused(
        &mut self,
        rules: &Rules,
        all: &[(Lock, AcknowledgeType)],
        now_ms: u64,
        may_end_early: bool,
    ) -> Checked {
        for (lock, verdict) in all {
            self.end_doubt(*lock, *verdict);
        }
        if may_end_early || all.iter().any(|(lock, _)| lock.asked_ms + rules.lock_ms <= now_ms + ROUNDING_MS) {
            return Ok(());
        }
        Err(format!("running locks are refused: {all:?}"))
    }

    fn end_doubt(&mut self, lock: Lock, verdict: AcknowledgeType) -> &mut Message {
        let own = &mut self.messages[lock.message];
        if let Some(at) = own.in_doubt.iter().position(|other| *other == verdict) {
            own.in_doubt.remove(at);
        }
        own
    }

    /// `count` is the delivery count in the dead letter's header.
    pub fn dead_letter(&mut self, rules: &Rules, message: usize, count: i16) -> Checked {
        let own = self.messages.get_mut(message).ok_or("a dead letter was never sent")?;
        if std::mem::replace(&mut own.is_dead, true) {
            return Err(format!("a record has two dead letters: message {message}"));
        }
        let is_accepted = own.settled.is_some_and(|(verdict, _)| verdict == AcknowledgeType::Accept);
        if is_accepted || !(count >= rules.deliveries_max || own.may_have(AcknowledgeType::Reject)) {
            return Err(format!("a dead letter is neither rejected nor exhausted: message {message}, {own:?}"));
        }
        Ok(())
    }

    /// Fails until every confirmed message may have been accepted, or is a dead letter.
    pub fn check_complete(&self) -> Checked {
        let is_open =
            |(_, own): &(usize, &Message)| own.is_confirmed && !own.is_dead && !own.may_have(AcknowledgeType::Accept);
        let open = self.messages.iter().enumerate().find(is_open);
        open.map_or(Ok(()), |(message, own)| {
            Err(format!("a record is neither accepted nor a dead letter: {message}, {own:?}"))
        })
    }
}
