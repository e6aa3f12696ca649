// SPDX-License-Identifier: Apache-2.0
//! Checks the guarantees of timed leases from the clients' observations alone.
//!
//! Owns: the known facts about each record and lease. Must not know: the broker's state.
//!
//! 1. A receipt works while its lease runs, also after a restart, and never afterwards.
//! 2. A group's leases on one record never overlap, their counts rise, and no lease follows a settlement.
//! 3. An ordered group leases a record only together with, or after the end of, each earlier record of the same key.
//! 4. Each group acknowledges or dead-letters every confirmed record that its filter accepts, and never does both.
//!
//! A crash leaves requests without answers. The judge therefore keeps a lower and an upper bound on each deadline.

use super::plan::{Rules, Verb};
use crate::scenarios::drive::Checked;
use kernel::api::lease::{Leased, Order, Receipt, ReceiptError, STAMPS_PER_MS};
use std::collections::BTreeMap;

/// The broker's clock rounds to milliseconds anew after each start.
const SLACK_MS: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub struct Published {
    pub partition: usize,
    pub key: u8,
    /// Known once the publish is confirmed.
    pub offset: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub struct Lease {
    pub group: usize,
    pub number: usize,
    pub receipt: Receipt,
    /// The life of the process that granted the lease, if known.
    pub life: Option<u64>,
    deliveries: u32,
    known: Known,
    /// The request in flight, and its time.
    asked: Option<(Verb, u64)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// Nobody else gets the record before this time.
    held_ms: u64,
    /// The receipt works before `valid_ms`, and fails after `invalid_ms`.
    valid_ms: u64,
    invalid_ms: u64,
    may_be_acked: bool,
    may_be_rejected: bool,
    settled_by: Option<Verb>,
}

#[derive(Debug, Default)]
pub struct Judge {
    /// By record number.
    pub records: Vec<Published>,
    pub leases: Vec<Lease>,
}

impl Lease {
    /// Notes a request. Returns false if the lease already has a request in flight.
    pub fn ask(&mut self, verb: Verb, now_ms: u64) -> bool {
        let is_free = self.asked.is_none();
        self.asked.get_or_insert((verb, now_ms));
        is_free
    }

    /// The request in flight may or may not have taken effect.
    pub fn lose_answer(&mut self, now_ms: u64) {
        let Some((verb, asked_ms)) = self.asked.take() else { return };
        let old = self.known;
        let new = self.known.after(verb, asked_ms, now_ms);
        self.known = Known {
            held_ms: old.held_ms.min(new.held_ms),
            valid_ms: old.valid_ms.min(new.valid_ms),
            invalid_ms: old.invalid_ms.max(new.invalid_ms),
            settled_by: old.settled_by,
            ..new
        };
    }

    pub fn answered(&mut self, result: Result<(), ReceiptError>, now_ms: u64) -> Checked {
        let (verb, asked_ms) = self.asked.take().ok_or("an answer came twice")?;
        match result {
            Ok(()) if asked_ms > self.known.invalid_ms + SLACK_MS => {
                Err(format!("the receipt of an ended lease was accepted: {self:?}"))
            }
            Ok(()) => {
                self.known = self.known.after(verb, asked_ms, now_ms);
                Ok(())
            }
            Err(ReceiptError::Stale | ReceiptError::Settled) if now_ms + SLACK_MS < self.known.valid_ms => {
                Err(format!("the receipt of a running lease was refused: {self:?}"))
            }
            Err(_) => Ok(()),
        }
    }

    fn is_held_at(&self, later: &Lease) -> bool {
        later.receipt.stamp / STAMPS_PER_MS + SLACK_MS < self.known.held_ms
    }
}

impl Known {
    /// The facts after a request that took effect between two times.
    fn after(self, verb: Verb, from_ms: u64, to_ms: u64) -> Known {
        let ended = Known { held_ms: from_ms, valid_ms: 0, invalid_ms: 0, ..self };
        match verb {
            Verb::Ack => Known { may_be_acked: true, settled_by: Some(verb), ..ended },
            Verb::Reject => Known { may_be_rejected: true, settled_by: Some(verb), ..ended },
            Verb::Release { ms } => Known { held_ms: from_ms + ms, ..ended },
            Verb::Extend { ms } => {
                Known { held_ms: from_ms + ms, valid_ms: from_ms + ms, invalid_ms: to_ms + ms, ..self }
            }
        }
    }
}

impl Judge {
    /// Notes a delivery. Returns false if a repeated attempt has returned a known lease.
    pub fn leased(&mut self, group: usize, number: usize, leased: &Leased, life: Option<u64>) -> bool {
        let Leased { receipt, deliveries, until_ms, .. } = *leased;
        let is_new = !self.leases.iter().any(|lease| (lease.group, lease.receipt) == (group, receipt));
        let known = Known { held_ms: until_ms, valid_ms: until_ms, invalid_ms: until_ms, ..Known::default() };
        self.leases.extend(is_new.then_some(Lease { group, number, receipt, life, deliveries, known, asked: None }));
        is_new
    }

    /// Checks a drained group. `dead` has the record number of each of the group's dead letters.
    pub fn check_group(&self, group: usize, rules: Rules, dead: &[usize]) -> Checked {
        let mut histories = vec![Vec::new(); self.records.len()];
        self.leases.iter().filter(|lease| lease.group == group).for_each(|lease| histories[lease.number].push(lease));
        histories.iter_mut().for_each(|history| history.sort_by_key(|lease| lease.receipt.stamp));
        let mut chains: BTreeMap<_, Vec<&[&Lease]>> = BTreeMap::new();
        for (number, (record, history)) in self.records.iter().zip(&histories).enumerate() {
            history.windows(2).try_for_each(|pair| check_redelivery(pair[0], pair[1]))?;
            let letters = dead.iter().filter(|dead| **dead == number).count();
            check_outcome(record, rules, history, letters)
                .map_err(|why| format!("{why}: record {number}, {history:?}"))?;
            if rules.order != Order::None && !history.is_empty() {
                let key = (rules.order == Order::Key).then_some(record.key);
                chains.entry((record.partition, key)).or_default().push(history);
            }
        }
        for chain in chains.values_mut() {
            chain.sort_by_key(|history| history[0].receipt.offset);
            chain.windows(2).try_for_each(|pair| check_order(pair[0], pair[1]))?;
        }
        Ok(())
    }
}

fn check_redelivery(first: &Lease, next: &Lease) -> Checked {
    // Only a crash hides a delivery from the clients.
    let saw_all = first.life.is_some() && first.life == next.life;
    let why = if first.known.settled_by.is_some() {
        "a settled record was leased again"
    } else if first.is_held_at(next) {
        "two leases on one record overlap"
    } else if next.deliveries <= first.deliveries || (saw_all && next.deliveries != first.deliveries + 1) {
        "a delivery count is wrong"
    } else {
        return Ok(());
    };
    Err(format!("{why}: {first:?}, then {next:?}"))
}

fn check_outcome(record: &Published, rules: Rules, history: &[&Lease], letters: usize) -> Result<(), &'static str> {
    let last = history.last().map(|lease| lease.known).unwrap_or_default();
    let is_misplaced = |lease: &&Lease| record.offset.is_some_and(|offset| offset != lease.receipt.offset.0);
    if rules.unwanted_key == Some(record.key) {
        return if history.is_empty() && letters == 0 { Ok(()) } else { Err("a filtered record was delivered") };
    }
    match (letters, last.settled_by) {
        _ if history.iter().any(is_misplaced) => Err("a record was leased under another offset"),
        (2.., _) => Err("a record was dead-lettered twice"),
        (1, Some(Verb::Ack)) => Err("an acknowledged record was dead-lettered"),
        (1, _) if rules.deliveries_max.is_none() && !last.may_be_rejected => Err("a dead letter has no reason"),
        (0, Some(Verb::Reject)) => Err("a dead letter is lost"),
        (0, _) if record.offset.is_some() && !last.may_be_acked => Err("a confirmed record is lost"),
        _ => Ok(()),
    }
}

fn check_order(earlier: &[&Lease], later: &[&Lease]) -> Checked {
    let Some(last) = earlier.last() else { return Ok(()) };
    let is_alone = |lease: &Lease| earlier.iter().all(|other| other.receipt.stamp != lease.receipt.stamp);
    let overtakes = |lease: &Lease| lease.receipt.stamp < last.receipt.stamp || last.is_held_at(lease);
    match later.iter().find(|lease| is_alone(lease) && overtakes(lease)) {
        Some(lease) => Err(format!("a record overtook an earlier record of its key: {lease:?} before {last:?}")),
        None => Ok(()),
    }
}
