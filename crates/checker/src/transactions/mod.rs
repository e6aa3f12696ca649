// SPDX-License-Identifier: Apache-2.0
//! Checks a history of transactions, as committed readers see that history.
//!
//! Owns: the events and the rules ([`Rule`]). Must not know: any protocol, or the broker's internals.
//! Source: Adya, "Weak Consistency" (1999), for G0, G1a and G1c; `docs/internals/transactions.md`.
//!
//! A transaction *counts as committed* once its writer has heard so, or once any reader has seen a part of the
//! transaction. Every part must then exist. The writes of two transactions may interleave in any way (G0), as in Kafka.
//! Time is the position in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

pub type Transaction = u64;
/// Identifies one record in the whole history.
pub type Value = u64;
pub type Partition = u32;
/// A group's position in one partition.
pub type Cursor = u32;
/// A queue, a subscription or a group with leases.
pub type Subscriber = u32;

/// The guarantees. [`check`] reports violations in this order, which puts causes before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A reader sees only records that were written to that partition, and only positions that were staged.
    Invented,
    /// Two processes never get the same producer id and epoch.
    SharedEpoch,
    /// No reader sees a part of a transaction that was aborted, or whose commit nobody asked for (G1a).
    AbortedRead,
    /// Transactions never read each other's records in a circle (G1c).
    ReadCycle,
    /// No reader sees a part of a transaction before its writer asks for the commit.
    OpenRead,
    /// A record has one offset and one first delivery. One committed transaction moves a cursor on from one position.
    Duplicate,
    /// A subscriber with order gets a partition's records in offset order.
    Disorder,
    /// `start <= stable <= high`, and the stable offset never falls.
    StableOffset,
    /// After the drain, the stable offset of every partition has reached the high watermark.
    Blocked,
    /// An acknowledged commit, or an acknowledged plain record, reaches every reader.
    LostWrite,
    /// If a reader sees one part of a transaction in doubt, every reader sees all parts.
    Torn,
    /// Compaction never removes a tombstone and keeps an older record of its key.
    Resurrected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub rule: Rule,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

/// The source of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Transaction(Transaction),
    Plain,
    /// A plain record that reaches the subscribers before the log, and so keeps no order with the log.
    Routed,
}

/// A record that a client is about to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub value: Value,
    pub source: Source,
    pub partition: Partition,
    /// The key, if the partition is compacted.
    pub key: Option<u64>,
    /// Subscribers are not asked for tombstones.
    pub is_tombstone: bool,
}

/// The bounds of a partition, as one reply shows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    pub start: u64,
    pub stable: u64,
    pub high: u64,
}

/// One observation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The subscriber must get every later committed record of these partitions.
    Subscribed {
        subscriber: Subscriber,
        partitions: Range<Partition>,
        keeps_order: bool,
    },
    Granted {
        process: u64,
        producer: i64,
        epoch: i16,
    },
    Write(Write),
    /// The broker has acknowledged the record.
    Stored {
        value: Value,
        offset: Option<u64>,
    },
    /// The transaction moves the cursor on from the position that `after` has committed.
    Stage {
        transaction: Transaction,
        cursor: Cursor,
        after: Option<Transaction>,
    },
    /// The writer is about to ask for the commit. The broker has acknowledged all parts.
    Commit(Transaction),
    Committed(Transaction),
    /// The broker has said that the transaction did not commit.
    Aborted(Transaction),
    /// A committed read has covered `offsets`, and has found these offsets and values. `by` uses the records.
    Read {
        partition: Partition,
        offsets: Range<u64>,
        records: Vec<(u64, Value)>,
        by: Option<Transaction>,
    },
    /// `asked` is the length of the history when the client sent the request.
    Marks {
        partition: Partition,
        asked: usize,
        marks: Marks,
    },
    /// The cursor holds the position that `found` has staged.
    Recalled {
        cursor: Cursor,
        found: Option<Transaction>,
    },
    /// `may_repeat`: the protocol has marked the delivery as a repetition, or permits unmarked ones.
    Delivered {
        subscriber: Subscriber,
        value: Value,
        may_repeat: bool,
    },
    /// A search has found the record.
    Found(Value),
    /// All writers are silent, and their timeouts have passed. Clients now read every partition and cursor once more.
    Drain,
}

/// Returns all violations. Only a history with [`Event::Drain`] is checked for completeness.
pub fn check(history: &[Event]) -> Vec<Violation> {
    let mut details = Observations::default();
    history.iter().enumerate().for_each(|(at, event)| details.take(at, event));
    details.check_sightings();
    details.check_cycles();
    details.check_cursors();
    details.check_subscribers();
    for (at, event) in history.iter().enumerate() {
        if let Event::Read { partition, offsets, records, .. } = event {
            details.check_read(at, *partition, offsets, records);
        }
    }
    details.check_drain();
    details.violations.sort_by_key(|violation| violation.rule);
    details.violations
}

#[derive(Clone, Copy)]
struct Record {
    write: Write,
    written_at: usize,
    is_acknowledged: bool,
    offset: Option<u64>,
    is_seen: bool,
    is_drained: bool,
}

#[derive(Default)]
struct TransactionOutcome {
    commit_at: Option<usize>,
    is_committed: bool,
    is_aborted: bool,
    /// The first sighting of any part, and words for that part.
    seen: Option<(usize, String)>,
    staged: Option<(Cursor, Option<Transaction>)>,
    read_from: BTreeSet<Transaction>,
}

struct Subscription {
    partitions: Range<Partition>,
    keeps_order: bool,
    /// The first deliveries, in order.
    delivered: Vec<Value>,
}

#[derive(Default)]
struct Observations {
    records: BTreeMap<Value, Record>,
    by_offset: BTreeMap<(Partition, u64), Value>,
    outcomes: BTreeMap<Transaction, TransactionOutcome>,
    grants: BTreeMap<(i64, i16), u64>,
    subscriptions: BTreeMap<Subscriber, Subscription>,
    /// Each rise of a partition's stable offset, with its time.
    stables: BTreeMap<Partition, Vec<(usize, u64)>>,
    is_drained: bool,
    last_marks: BTreeMap<Partition, Marks>,
    last_positions: BTreeMap<Cursor, Option<Transaction>>,
    violations: Vec<Violation>,
}

impl Observations {
    fn report(&mut self, rule: Rule, text: String) {
        self.violations.push(Violation { rule, text });
    }

    fn outcome(&mut self, transaction: Transaction) -> &mut TransactionOutcome {
        self.outcomes.entry(transaction).or_default()
    }

    fn take(&mut self, at: usize, event: &Event) {
        match *event {
            Event::Subscribed { subscriber, ref partitions, keeps_order } => {
                let subscription = Subscription { partitions: partitions.clone(), keeps_order, delivered: Vec::new() };
                self.subscriptions.insert(subscriber, subscription);
            }
            Event::Granted { process, producer, epoch } => {
                if let Some(other) = self.grants.insert((producer, epoch), process).filter(|other| *other != process) {
                    self.report(Rule::SharedEpoch, format!("processes {other} and {process} both got epoch {epoch}"));
                }
            }
            Event::Write(write) => {
                let record = Record {
                    write,
                    written_at: at,
                    is_acknowledged: Default::default(),
                    offset: Default::default(),
                    is_seen: Default::default(),
                    is_drained: Default::default(),
                };
                self.records.insert(write.value, record);
            }
            Event::Stored { value, offset } => {
                self.records.entry(value).and_modify(|record| record.is_acknowledged = true);
                offset.into_iter().for_each(|offset| self.place(value, offset));
            }
            Event::Stage { transaction, cursor, after } => self.outcome(transaction).staged = Some((cursor, after)),
            Event::Commit(transaction) => _ = self.outcome(transaction).commit_at.get_or_insert(at),
            Event::Committed(transaction) => self.outcome(transaction).is_committed = true,
            Event::Aborted(transaction) => self.outcome(transaction).is_aborted = true,
            Event::Read { partition, ref records, by, .. } => {
                records.iter().for_each(|(offset, value)| self.take_read(at, (partition, *offset), *value, by));
            }
            Event::Marks { partition, asked, marks } => self.take_marks(at, partition, asked, marks),
            Event::Recalled { cursor, found } => self.take_position(at, cursor, found),
            Event::Delivered { subscriber, value, may_repeat } => self.take_delivery(at, subscriber, value, may_repeat),
            Event::Found(value) => self.see(at, value, format_args!("a search found")),
            Event::Drain => self.is_drained = true,
        }
    }

    fn place(&mut self, value: Value, offset: u64) {
        let Some(record) = self.records.get_mut(&value) else { return };
        let partition = record.write.partition;
        let first = *record.offset.get_or_insert(offset);
        if first != offset {
            self.report(Rule::Duplicate, format!("record {value} has the offsets {first} and {offset}"));
        }
        if let Some(other) = self.by_offset.insert((partition, offset), value).filter(|other| *other != value) {
            let text = format!("offset {offset} of partition {partition} held record {other}, and then record {value}");
            self.report(Rule::LostWrite, text);
        }
    }

    fn see(&mut self, at: usize, value: Value, how: fmt::Arguments<'_>) {
        let Some(record) = self.records.get_mut(&value) else {
            return self.report(Rule::Invented, format!("{how} record {value}, which nobody wrote"));
        };
        record.is_seen = true;
        if let Source::Transaction(transaction) = record.write.source {
            self.outcome(transaction).seen.get_or_insert_with(|| (at, format!("{how} record {value}")));
        }
    }

    fn take_read(&mut self, at: usize, (partition, offset): (Partition, u64), value: Value, by: Option<Transaction>) {
        self.see(at, value, format_args!("a read at offset {offset} of partition {partition} returned"));
        let Some(record) = self.records.get_mut(&value) else { return };
        record.is_drained |= self.is_drained;
        let write = record.write;
        if write.partition != partition {
            return self.report(Rule::Invented, format!("record {value} has moved to partition {partition}"));
        }
        self.place(value, offset);
        if let (Some(reader), Source::Transaction(writer)) = (by, write.source) {
            self.outcome(reader).read_from.insert(writer);
        }
    }

    fn take_marks(&mut self, at: usize, partition: Partition, asked: usize, marks: Marks) {
        let rises = self.stables.entry(partition).or_default();
        let known = rises.iter().rfind(|(told_at, _)| *told_at < asked).map_or(0, |(_, stable)| *stable);
        if rises.last().is_none_or(|(_, stable)| *stable < marks.stable) {
            rises.push((at, marks.stable));
        }
        if marks.stable < known {
            let text = format!("the stable offset of partition {partition} fell from {known} to {}", marks.stable);
            self.report(Rule::StableOffset, text);
        }
        if !(marks.start..=marks.high).contains(&marks.stable) {
            self.report(Rule::StableOffset, format!("partition {partition} has {marks:?}"));
        }
        if self.is_drained {
            self.last_marks.insert(partition, marks);
        }
    }

    fn take_position(&mut self, at: usize, cursor: Cursor, found: Option<Transaction>) {
        if self.is_drained {
            self.last_positions.insert(cursor, found);
        }
        let Some(transaction) = found else { return };
        let outcome = self.outcome(transaction);
        outcome.seen.get_or_insert_with(|| (at, format!("cursor {cursor} held the position")));
        if outcome.staged.is_none_or(|(staged, _)| staged != cursor) {
            self.report(Rule::Invented, format!("transaction {transaction} never staged cursor {cursor}"));
        }
    }

    fn take_delivery(&mut self, at: usize, subscriber: Subscriber, value: Value, may_repeat: bool) {
        self.see(at, value, format_args!("subscriber {subscriber} got"));
        let Some(Subscription { delivered, .. }) = self.subscriptions.get_mut(&subscriber) else {
            return self.report(Rule::Invented, format!("subscriber {subscriber} has no subscription"));
        };
        if !delivered.contains(&value) {
            delivered.push(value);
        } else if !may_repeat {
            self.report(Rule::Duplicate, format!("subscriber {subscriber} got record {value} twice"));
        }
    }

    /// The rule that a missing part of this transaction breaks. `None` unless the transaction counts as committed.
    fn obligation_of(&self, transaction: Transaction) -> Option<Rule> {
        let outcome = self.outcomes.get(&transaction)?;
        if outcome.is_committed { Some(Rule::LostWrite) } else { outcome.seen.as_ref().map(|_| Rule::Torn) }
    }

    /// The rule that the absence of this record breaks.
    fn obligation(&self, record: &Record) -> Option<Rule> {
        match record.write.source {
            Source::Transaction(transaction) => self.obligation_of(transaction),
            Source::Plain | Source::Routed => (record.is_acknowledged || record.is_seen).then_some(Rule::LostWrite),
        }
    }

    /// Whether compaction may have removed the record by the time `at`.
    fn may_be_compacted(&self, record: &Record, at: usize) -> bool {
        let supersedes = |later: &Record| {
            let was_visible = match later.write.source {
                Source::Transaction(transaction) => self.outcomes.get(&transaction).is_some_and(|outcome| {
                    !outcome.is_aborted && outcome.commit_at.is_some_and(|commit_at| commit_at < at)
                }),
                Source::Plain | Source::Routed => later.written_at < at,
            };
            was_visible
                && (later.write.partition, later.write.key) == (record.write.partition, record.write.key)
                && later.offset.is_none_or(|offset| Some(offset) > record.offset)
        };
        record.write.key.is_some() && (record.write.is_tombstone || self.records.values().any(supersedes))
    }

    fn check_sightings(&mut self) {
        for (transaction, outcome) in &self.outcomes {
            let Some((seen_at, part)) = &outcome.seen else { continue };
            let (rule, state) = match outcome.commit_at {
                Some(_) if outcome.is_aborted => (Rule::AbortedRead, "whose commit was refused"),
                None => (Rule::AbortedRead, "which never asked for its commit"),
                Some(commit_at) if *seen_at < commit_at => (Rule::OpenRead, "which was still open"),
                Some(_) => continue,
            };
            self.violations.push(Violation { rule, text: format!("{part} of transaction {transaction}, {state}") });
        }
    }

    /// Removes the transactions that read only from removed transactions. The rest lies on or behind a cycle.
    fn check_cycles(&mut self) {
        let mut rest: BTreeSet<Transaction> = self.outcomes.keys().copied().collect();
        loop {
            let before = rest.clone();
            rest.retain(|reader| self.outcomes[reader].read_from.iter().any(|writer| before.contains(writer)));
            if rest.len() == before.len() {
                break;
            }
        }
        if !rest.is_empty() {
            self.report(Rule::ReadCycle, format!("the transactions {rest:?} read from each other"));
        }
    }

    /// The committed transactions of a cursor must form one chain, and the cursor must end at the chain's end.
    fn check_cursors(&mut self) {
        let mut next = BTreeMap::new();
        for (transaction, outcome) in &self.outcomes {
            let (Some((cursor, after)), Some(rule)) = (outcome.staged, self.obligation_of(*transaction)) else {
                continue;
            };
            if let Some((other, _)) = next.insert((cursor, after), (transaction, rule)) {
                let text = format!("transactions {other} and {transaction} both moved cursor {cursor} from {after:?}");
                self.violations.push(Violation { rule: Rule::Duplicate, text });
            }
        }
        for (cursor, found) in &self.last_positions {
            if let Some((transaction, rule)) = next.get(&(*cursor, *found)) {
                let text = format!("cursor {cursor} lacks the position of transaction {transaction}");
                self.violations.push(Violation { rule: *rule, text });
            }
        }
    }

    fn check_subscribers(&mut self) {
        for (subscriber, Subscription { partitions, keeps_order, delivered }) in &self.subscriptions {
            let mut last = BTreeMap::new();
            let ordered = delivered.iter().filter_map(|value| self.records.get(value));
            for record in ordered.filter(|record| *keeps_order && record.write.source != Source::Routed) {
                let (Write { partition, value, .. }, Some(offset)) = (record.write, record.offset) else { continue };
                if let Some(before) = last.insert(partition, offset).filter(|before| *before > offset) {
                    let text = format!("subscriber {subscriber} got record {value} at {offset} after offset {before}");
                    self.violations.push(Violation { rule: Rule::Disorder, text });
                }
            }
            for record @ Record { write, .. } in self.records.values().filter(|_| self.is_drained) {
                let is_due = partitions.contains(&write.partition) && !write.is_tombstone;
                if let Some(rule) = self.obligation(record).filter(|_| is_due && !delivered.contains(&write.value)) {
                    self.violations.push(Violation { rule, text: format!("subscriber {subscriber} lacks {write:?}") });
                }
            }
        }
    }

    fn check_read(&mut self, at: usize, partition: Partition, offsets: &Range<u64>, found: &[(u64, Value)]) {
        let covered = (partition, offsets.start)..(partition, offsets.end.max(offsets.start));
        for ((_, offset), value) in self.by_offset.range(covered) {
            let record = &self.records[value];
            let is_missing = !found.contains(&(*offset, *value)) && !self.may_be_compacted(record, at);
            if let Some(rule) = self.obligation(record).filter(|_| is_missing) {
                let text = format!("a read of {offsets:?} skipped offset {offset}: {:?}", record.write);
                self.violations.push(Violation { rule, text });
            }
        }
    }

    fn check_drain(&mut self) {
        for (partition, marks) in self.last_marks.iter().filter(|(_, marks)| marks.stable < marks.high) {
            let text = format!("partition {partition} stays at {marks:?}");
            self.violations.push(Violation { rule: Rule::Blocked, text });
        }
        for record @ Record { write, .. } in self.records.values().filter(|_| self.is_drained) {
            let Some(rule) = self.obligation(record).filter(|_| !record.is_drained) else { continue };
            let start = self.last_marks.get(&write.partition).map_or(0, |marks| marks.start);
            if record.offset.unwrap_or(0) >= start && !self.may_be_compacted(record, usize::MAX) {
                let text = format!("the last read lacks offset {:?}: {write:?}", record.offset);
                self.violations.push(Violation { rule, text });
            }
            let is_buried = |older: &&Record| {
                (older.write.partition, older.write.key) == (write.partition, write.key) && older.offset < record.offset
            };
            let mut survivors = self.records.values().filter(|older| write.is_tombstone && older.is_drained);
            if let Some(older) = survivors.find(is_buried) {
                let text = format!("the tombstone {} is gone, and {:?} stays", write.value, older.write);
                self.violations.push(Violation { rule: Rule::Resurrected, text });
            }
        }
    }
}

#[cfg(test)]
mod tests;
