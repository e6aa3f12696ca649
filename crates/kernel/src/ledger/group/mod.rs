// SPDX-License-Identifier: Apache-2.0
//! One group's ledger on one partition: the state machine of timed leases.
//!
//! Owns: the next record to lease, the validity of receipts, and the changes to log.
//! Must not know: where records are stored, polls, frames or clocks.
//!
//! ```text
//!          floor                          frontier                 end
//! offsets ---|-------------------------------|----------------------|
//!  settled     an entry, skipped, or settled    not examined yet
//! ```
//! A ledger learns of records only when a poll examines them, so a group costs the partition's writers nothing.
//!
//! A stuck key would fill the ledger with waiting entries. Beyond `Limits::chain_max` the ledger therefore *skips* the
//! key's records and remembers only the first skipped offset. Once the key moves again, a second scan finds them.
//!
//! Invariant: applying every [`Delta`] from `take_changes` to an empty ledger gives the same `snapshot`.

mod entries;
#[cfg(test)]
mod tests;

pub use entries::Entry;

use crate::api::find::StoredRecord;
use crate::api::lease::{Filter, Order, Progress, ReceiptError, Totals};
use crate::api::origin::Origin;
use crate::ledger::queue::SettleReason;
use bytes::Bytes;
use entries::{Entries, UNORDERED};
use model::Offset;
use model::batch::Record;
use model::partitioner::stable_hash;
use model::planted::{Bug, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The key that all records share under [`Order::Source`].
const WHOLE_SOURCE: u64 = 1;
/// The search for further records of a reply's key ends this many offsets after the key's first record in the reply.
/// Each record on the way gets an entry, so without a bound a backlog of distinct keys would fill the ledger.
const LOOKAHEAD_MAX: u64 = 1_000;

/// The durable change of a ledger. A snapshot is the change from an empty ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    pub summary: Summary,
    /// Sorted by offset. `None` settles the record.
    pub entries: Vec<(u64, Option<Entry>)>,
}

/// The small part of a ledger, which every delta repeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub frontier: u64,
    /// The highest stamp so far.
    pub stamp: u64,
    pub totals: Totals,
    pub skipped: BTreeMap<u64, Skipped>,
}

/// A key's records from `from` to the frontier are unsettled and have no entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skipped {
    pub from: u64,
    /// Too high if retention or compaction has removed some of the records.
    pub count: u64,
}

/// The bounds of one ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// At this many entries the ledger examines no further record.
    pub entries_max: usize,
    /// A key with this many entries is skipped.
    pub chain_max: usize,
    /// Each skipped key costs another scan of the log. Further keys go on collecting entries.
    pub skipped_keys_max: usize,
    /// At this many running leases the ledger leases no further record.
    pub leased_max: usize,
}

/// The content of an offset.
#[derive(Debug)]
pub(crate) enum Slot {
    Record(StoredRecord),
    /// A record that the log has not decoded. Only a pass for which [`GroupLedger::needs_content`] is false meets one.
    Unread(Offset),
    /// No record exists from the offset up to `end`.
    Gap {
        end: u64,
    },
}

/// The records behind a ledger.
pub(crate) trait Log {
    /// The reason why a lookup must be repeated later.
    type Stall;

    /// The offset after the last record that the pass may see.
    fn end(&self) -> u64;

    fn at(&mut self, offset: u64) -> Result<Slot, Self::Stall>;
}

/// One reply's walk through one ledger.
#[derive(Debug)]
pub(crate) struct Pass<'a> {
    pub stamp: u64,
    pub until_ms: u64,
    pub attempt: u64,
    /// The [`Entry::first_ms`] of a first delivery.
    pub first_ms: u64,
    pub order: Order,
    pub filter: Option<&'a Filter>,
    pub limits: Limits,
    /// Entries that may join the reply because the reply has their predecessors. Starts empty.
    pub followers: BTreeSet<u64>,
    /// The reply takes all records that it can get of one key, before it takes a record of another key.
    pub fills_by_key: bool,
    /// The key whose records the reply is taking under `fills_by_key`. Starts as `None`.
    pub run: Option<KeyRun>,
}

/// Consecutive records of one key in a reply, with the offsets of the first and the last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRun {
    key: u64,
    first: u64,
    last: u64,
}

#[derive(Debug, Default)]
pub struct GroupLedger {
    summary: Summary,
    entries: Entries,
    unlogged: Option<Unlogged>,
}

/// The changes since the last `take_changes`.
#[derive(Debug, Default)]
struct Unlogged {
    offsets: BTreeSet<u64>,
    settled: Vec<Settled>,
}

/// A record that the group has settled, for a queue under the ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settled {
    pub offset: u64,
    /// Size of the record's value.
    pub bytes: u32,
    pub why: SettleReason,
}

impl GroupLedger {
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    pub(crate) fn entries(&self) -> &BTreeMap<u64, Entry> {
        self.entries.all()
    }

    /// The lowest offset that may be unsettled.
    pub(crate) fn floor(&self) -> u64 {
        let skipped = self.summary.skipped.values().map(|skipped| skipped.from);
        skipped.chain(self.entries().keys().next().copied()).fold(self.summary.frontier, u64::min)
    }

    /// Counts the unsettled records of a log that ends at `end`.
    pub(crate) fn unsettled(&self, end: u64) -> u64 {
        let skipped = self.summary.skipped.values().map(|skipped| skipped.count);
        skipped.fold(end.saturating_sub(self.summary.frontier) + self.entries().len() as u64, u64::saturating_add)
    }

    /// Counts the unsettled records at these offsets. The count is too high if a skipped key reaches beyond them.
    pub(crate) fn unsettled_within(&self, Range { start, end }: Range<u64>) -> u64 {
        let count_from = |first: u64| end.saturating_sub(first.max(start));
        let skipped = self.summary.skipped.values().map(|skipped| skipped.count.min(count_from(skipped.from)));
        let entry_count = self.entries().range(start..end.max(start)).count() as u64;
        skipped.fold(count_from(self.summary.frontier) + entry_count, u64::saturating_add).min(count_from(start))
    }

    /// Counts the unsettled records that were neither leased nor delayed at the last `expire`.
    pub(crate) fn backlog(&self, end: u64) -> u64 {
        self.unsettled(end) - self.entries.held_count() as u64
    }

    /// The progress with the record at `offset`, whose [`key_of`] is `key`.
    pub(crate) fn progress(&self, offset: u64, key: u64, now_ms: u64) -> Progress {
        let is_skipped = self.summary.skipped.get(&key).is_some_and(|skipped| skipped.from <= offset);
        match self.entries.get(offset) {
            Some(Entry { deliveries, stamp: 1.., until_ms, .. }) if now_ms < until_ms => {
                Progress::Leased { deliveries, until_ms }
            }
            Some(Entry { deliveries: deliveries @ 1.., until_ms, .. }) => {
                Progress::Retrying { deliveries, due_ms: until_ms }
            }
            None if offset < self.summary.frontier && !is_skipped => Progress::Settled,
            _ => Progress::Waiting,
        }
    }

    /// Counts the running leases.
    pub(crate) fn leased_count(&self, now_ms: u64) -> u64 {
        self.entries.leased_count_at(now_ms) as u64
    }

    pub(crate) fn is_leased(&self, offset: u64, now_ms: u64) -> bool {
        self.entries.get(offset).is_some_and(|entry| entry.stamp != 0 && now_ms < entry.until_ms)
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.entries.next_deadline_ms()
    }

    /// The running leases of an attempt, by offset.
    pub(crate) fn of_attempt(&self, attempt: u64) -> impl Iterator<Item = (u64, Entry)> {
        self.entries.of_attempt(attempt).filter_map(|offset| Some((offset, self.entries.get(offset)?)))
    }

    // Durable state.

    pub(crate) fn apply(&mut self, delta: &Delta) {
        self.summary = delta.summary.clone();
        delta.entries.iter().for_each(|(offset, entry)| self.entries.set(*offset, *entry));
    }

    /// Forgets the records below `start`. The partition logs the trim, so the ledger logs nothing.
    pub(crate) fn trim(&mut self, start: u64) {
        while let Some(offset) = self.entries().keys().next().copied().filter(|offset| *offset < start) {
            self.entries.set(offset, None);
        }
        let Summary { frontier, skipped, .. } = &mut self.summary;
        *frontier = start.max(*frontier);
        skipped.retain(|_, skipped| {
            skipped.from = skipped.from.max(start);
            skipped.count = skipped.count.min(frontier.saturating_sub(skipped.from));
            skipped.count > 0
        });
    }

    pub(crate) fn snapshot(&self) -> Delta {
        let entries = self.entries().iter().map(|(offset, entry)| (*offset, Some(*entry)));
        Delta { summary: self.summary.clone(), entries: entries.collect() }
    }

    /// The delta that turns `before` into this ledger.
    pub(crate) fn changes_from(&self, before: Option<&GroupLedger>) -> Delta {
        let entry_before = |offset| before.and_then(|before| before.entries.get(offset));
        let offsets = self.entries().keys().chain(before.into_iter().flat_map(|before| before.entries().keys()));
        let changed: BTreeSet<u64> =
            offsets.copied().filter(|offset| self.entries.get(*offset) != entry_before(*offset)).collect();
        let entries = changed.into_iter().map(|offset| (offset, self.entries.get(offset))).collect();
        Delta { summary: self.summary.clone(), entries }
    }

    /// Returns the delta to log, with each record that the delta settles.
    pub(crate) fn take_changes(&mut self) -> Option<(Delta, Vec<Settled>)> {
        let Unlogged { offsets, settled } = self.unlogged.take()?;
        let entries = offsets.into_iter().map(|offset| (offset, self.entries.get(offset))).collect();
        Some((Delta { summary: self.summary.clone(), entries }, settled))
    }

    fn mark_changed(&mut self) -> &mut Unlogged {
        self.unlogged.get_or_insert_default()
    }

    fn put(&mut self, offset: u64, entry: Entry) {
        self.mark_changed().offsets.insert(offset);
        self.entries.set(offset, Some(entry));
    }

    fn settle(&mut self, offset: u64, why: SettleReason) {
        let Some(entry) = self.entries.get(offset) else { return };
        let unlogged = self.mark_changed();
        unlogged.offsets.insert(offset);
        unlogged.settled.push(Settled { offset, bytes: entry.bytes, why });
        self.entries.set(offset, None);
    }

    // Leasing.

    /// Ends the leases and delays that are due. Deadlines are durable, so an expiry needs no log entry.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.entries.expire(now_ms);
    }

    /// True if the pass must see the keys or the content of records.
    pub(crate) fn needs_content(&self, pass: &Pass<'_>) -> bool {
        pass.order.is_by_key() || pass.filter.is_some() || !self.summary.skipped.is_empty()
    }

    /// Finds the next record that the pass may lease, with the number of its earlier deliveries.
    /// The record of a [`Slot::Unread`] is empty.
    ///
    /// # Errors
    /// The log stalled. The ledger keeps its progress, and a later call continues there.
    pub(crate) fn next<L: Log>(
        &mut self,
        pass: &mut Pass<'_>,
        log: &mut L,
    ) -> Result<Option<(StoredRecord, u32)>, L::Stall> {
        if self.entries.leased_count() >= pass.limits.leased_max {
            return Ok(None);
        }
        // An earlier pass may have seen further, into an open transaction.
        let end = log.end();
        if let Some(stored) = pass.run.and_then(|run| self.next_of_run(run, pass, log))
            && let Some(entry) = self.entries.get(stored.offset.0)
        {
            return Ok(Some((stored, entry.deliveries)));
        }
        loop {
            let known = self.entries.first_ready().into_iter().chain(pass.followers.first().copied()).min();
            let known = known.filter(|offset| *offset < end);
            let mut skipped = self.summary.skipped.iter();
            let moving = skipped.find(|(key, skipped)| skipped.from < end && self.is_open(**key, pass));
            let found = if let Some(offset) = known {
                self.revisit(offset, pass, log.at(offset)?)
            } else if let Some((&key, &skipped)) = moving {
                self.rescan(key, skipped, pass, log.at(skipped.from)?)
            } else if self.may_scan(pass, end) {
                self.scan(pass, log.at(self.summary.frontier)?)
            } else {
                return Ok(None);
            };
            if let Some(stored) = found
                && let Some(entry) = self.entries.get(stored.offset.0)
            {
                return Ok(Some((stored, entry.deliveries)));
            }
        }
    }

    /// Finds the next record of the run's key. A stall only ends the run: an error would end the whole reply, although
    /// other keys may have records in memory.
    fn next_of_run<L: Log>(&mut self, run: KeyRun, pass: &mut Pass<'_>, log: &mut L) -> Option<StoredRecord> {
        let end = log.end();
        let follower = self.entries.chain(run.key, run.last + 1).next();
        if let Some(offset) = follower {
            let may_follow = offset < end && pass.followers.contains(&offset);
            return if may_follow { self.revisit(offset, pass, log.at(offset).ok()?) } else { None };
        }
        loop {
            let found = match self.summary.skipped.get(&run.key).copied() {
                Some(skipped) if skipped.from < end => self.rescan(run.key, skipped, pass, log.at(skipped.from).ok()?),
                None if self.may_scan(pass, end) && self.summary.frontier - run.first < LOOKAHEAD_MAX => {
                    self.scan(pass, log.at(self.summary.frontier).ok()?)
                }
                _ => return None,
            };
            let Some(stored) = found else { continue };
            if self.entries.get(stored.offset.0).is_some_and(|entry| entry.key == run.key) {
                return Some(stored);
            }
            // The record may follow an earlier run of this reply, and no index would then list it as ready.
            pass.followers.insert(stored.offset.0);
        }
    }

    /// True if the pass may lease a record that joins the end of the key's chain.
    fn is_open(&self, key: u64, pass: &Pass<'_>) -> bool {
        let last = self.entries.chain(key, 0).next_back().and_then(|offset| self.entries.get(offset));
        last.is_none_or(|last| last.stamp == pass.stamp && pass.order != Order::KeyAlone)
    }

    fn may_scan(&self, pass: &Pass<'_>, end: u64) -> bool {
        let is_blocked = pass.order == Order::Source && !self.is_open(WHOLE_SOURCE, pass);
        self.summary.frontier < end && self.entries().len() < pass.limits.entries_max && !is_blocked
    }

    /// Returns an entry's record, or settles the entry if compaction or an abort has removed the record.
    fn revisit(&mut self, offset: u64, pass: &mut Pass<'_>, slot: Slot) -> Option<StoredRecord> {
        pass.followers.remove(&offset);
        let (_, stored) = slot.split();
        if stored.is_none() {
            self.settle(offset, SettleReason::Filtered);
        }
        stored
    }

    /// Moves the frontier past one slot. Returns the record if the pass may lease the record.
    fn scan(&mut self, pass: &Pass<'_>, slot: Slot) -> Option<StoredRecord> {
        self.mark_changed();
        let is_unread = matches!(slot, Slot::Unread(_));
        let (end, stored) = slot.split();
        self.summary.frontier = end;
        let stored = stored?;
        if is_unread {
            let key = if pass.order == Order::Source { WHOLE_SOURCE } else { UNORDERED };
            return self.enter(pass, stored.offset.0, Entry { key, ..Entry::default() }).then_some(stored);
        }
        let record = Record::of(&stored.record, stored.timestamp_ms)?;
        let skipped = &mut self.summary.skipped;
        // A skipped key stays skipped under any order, or the second scan would deliver its records twice.
        let key = if pass.order.is_by_key() || !skipped.is_empty() { key_of(&record) } else { UNORDERED };
        let is_long = self.entries.chain_len(key) >= pass.limits.chain_max;
        if skipped.contains_key(&key) || (is_long && skipped.len() < pass.limits.skipped_keys_max) {
            skipped.entry(key).or_insert(Skipped { from: stored.offset.0, count: 0 }).count += 1;
            return None;
        }
        let key = match pass.order {
            Order::None => UNORDERED,
            Order::Key | Order::KeyAlone => key,
            Order::Source => WHOLE_SOURCE,
        };
        self.admit(pass, key, &stored, &record).then_some(stored)
    }

    /// Moves a skipped key's second scan past one slot. Returns the record if the pass may lease the record.
    fn rescan(&mut self, key: u64, skipped: Skipped, pass: &Pass<'_>, slot: Slot) -> Option<StoredRecord> {
        self.mark_changed();
        let (from, stored) = slot.split();
        let record = stored.as_ref().and_then(|stored| Record::of(&stored.record, stored.timestamp_ms));
        let record = record.filter(|record| key_of(record) == key);
        let count = skipped.count - u64::from(record.is_some());
        if count == 0 || from >= self.summary.frontier {
            self.summary.skipped.remove(&key);
        } else {
            self.summary.skipped.insert(key, Skipped { from, count });
        }
        let is_leasable = self.admit(pass, key, stored.as_ref()?, &record?);
        stored.filter(|_| is_leasable)
    }

    /// Gives a record an entry unless the filter refuses the record. Returns true if the pass may lease the record.
    fn admit(&mut self, pass: &Pass<'_>, key: u64, stored: &StoredRecord, record: &Record<'_>) -> bool {
        let bytes = record.value.map_or(0, <[u8]>::len) as u32;
        if pass.filter.is_some_and(|filter| !filter.accepts(stored.origin, record)) {
            self.mark_changed().settled.push(Settled { offset: stored.offset.0, bytes, why: SettleReason::Acked });
            return false;
        }
        self.enter(pass, stored.offset.0, Entry { key, bytes, ..Entry::default() })
    }

    /// Stores a new entry. Returns true if the pass may lease the record.
    fn enter(&mut self, pass: &Pass<'_>, offset: u64, entry: Entry) -> bool {
        let is_open = entry.key == UNORDERED || self.is_open(entry.key, pass);
        self.put(offset, entry);
        is_open
    }

    /// Leases the record that `next` has just returned.
    pub(crate) fn lease(&mut self, pass: &mut Pass<'_>, offset: u64) -> Entry {
        let known = self.entries.get(offset).unwrap_or_default();
        let Pass { stamp, until_ms, attempt, .. } = *pass;
        let first_ms = if known.deliveries == 0 { pass.first_ms } else { known.first_ms };
        let deliveries = known.deliveries.saturating_add(1);
        let entry = Entry { deliveries, stamp, until_ms, attempt, first_ms, ..known };
        self.put(offset, entry);
        self.summary.stamp = stamp;
        self.summary.totals.delivered += 1;
        if entry.key != UNORDERED && pass.order != Order::KeyAlone {
            pass.followers.extend(self.entries.chain(entry.key, offset + 1).next());
        }
        let first = pass.run.filter(|run| run.key == entry.key).map_or(offset, |run| run.first);
        let run = KeyRun { key: entry.key, first, last: offset };
        pass.run = (pass.fills_by_key && entry.key != UNORDERED).then_some(run);
        entry
    }

    /// Delays the record that `next` has just returned, without a delivery.
    pub(crate) fn put_aside(&mut self, offset: u64, until_ms: u64) {
        let known = self.entries.get(offset).unwrap_or_default();
        self.put(offset, Entry { until_ms, stamp: 0, attempt: 0, ..known });
    }

    // Ending leases.

    /// Returns the entry of a running lease.
    pub(crate) fn check(&self, offset: u64, stamp: u64, now_ms: u64) -> Result<Entry, ReceiptError> {
        let may_be_skipped = || self.summary.skipped.values().any(|skipped| skipped.from <= offset);
        match self.entries.get(offset) {
            Some(entry) if stamp != 0 && entry.stamp == stamp && now_ms < entry.until_ms => Ok(entry),
            Some(entry) if planted(Bug::StaleReceiptAccepted) => Ok(entry),
            None if offset < self.summary.frontier && !may_be_skipped() => Err(ReceiptError::Settled),
            _ => Err(ReceiptError::Stale),
        }
    }

    /// Like `check`, but a lease that has run out passes until the record's next delivery.
    pub(crate) fn check_late(&self, offset: u64, stamp: u64) -> Result<Entry, ReceiptError> {
        self.check(offset, stamp, 0)
    }

    pub(crate) fn ack(&mut self, offset: u64) {
        self.summary.totals.acked += 1;
        self.settle(offset, SettleReason::Acked);
    }

    /// Settles a rejected or exhausted record.
    pub(crate) fn discard(&mut self, offset: u64, why: SettleReason) {
        self.summary.totals.dead += 1;
        self.settle(offset, why);
    }

    /// Moves the deadline of an entry that `check` has returned.
    pub(crate) fn extend(&mut self, offset: u64, entry: Entry, until_ms: u64) {
        self.put(offset, Entry { until_ms, ..entry });
    }

    /// Ends the lease of an entry that `check` has returned, and delays the record.
    pub(crate) fn release(&mut self, offset: u64, entry: Entry, until_ms: u64, counts: bool) {
        let deliveries = entry.deliveries.saturating_sub(u32::from(!counts));
        self.put(offset, Entry { deliveries, until_ms, stamp: 0, attempt: 0, ..entry });
    }
}

impl Slot {
    /// Returns the offset after the slot, and the slot's record.
    fn split(self) -> (u64, Option<StoredRecord>) {
        match self {
            Slot::Record(stored) => (stored.offset.0 + 1, Some(stored)),
            Slot::Unread(offset) => {
                let unread = StoredRecord { offset, timestamp_ms: 0, origin: Origin::VERBATIM, record: Bytes::new() };
                (offset.0 + 1, Some(unread))
            }
            Slot::Gap { end } => (end, None),
        }
    }
}

/// The hash under which a ledger orders a record. Two keys with the same hash merely wait for each other.
pub fn key_of(record: &Record<'_>) -> u64 {
    record.key.map_or(UNORDERED, |key| stable_hash(key).max(WHOLE_SOURCE + 1))
}
