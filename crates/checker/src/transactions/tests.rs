// SPDX-License-Identifier: Apache-2.0
//! One bad history for each rule, and the good histories that lie closest.

use super::Event::{Aborted, Commit, Committed, Drain, Found};
use super::*;

/// Writes the record `10 * partition + offset`. Transaction 0 stands for a plain record.
fn keyed(transaction: Transaction, value: Value, key: Option<u64>, is_tombstone: bool) -> Vec<Event> {
    let source = if transaction == 0 { Source::Plain } else { Source::Transaction(transaction) };
    let write = Write { value, source, partition: (value / 10) as u32, key, is_tombstone };
    vec![Event::Write(write), Event::Stored { value, offset: Some(value % 10) }]
}

fn write(transaction: Transaction, value: Value) -> Vec<Event> {
    keyed(transaction, value, None, false)
}

fn commit(transaction: Transaction) -> Vec<Event> {
    vec![Commit(transaction), Committed(transaction)]
}

fn read_by(by: Option<Transaction>, partition: Partition, end: u64, values: &[Value]) -> Vec<Event> {
    let records = values.iter().map(|value| (value % 10, *value)).collect();
    vec![Event::Read { partition, offsets: 0..end, records, by }]
}

fn read(partition: Partition, end: u64, values: &[Value]) -> Vec<Event> {
    read_by(None, partition, end, values)
}

fn marks(asked: usize, start: u64, stable: u64, high: u64) -> Vec<Event> {
    vec![Event::Marks { partition: 1, asked, marks: Marks { start, stable, high } }]
}

fn stage(transaction: Transaction, after: Option<Transaction>) -> Vec<Event> {
    vec![Event::Stage { transaction, cursor: 0, after }]
}

fn recall(found: Option<Transaction>) -> Vec<Event> {
    vec![Event::Recalled { cursor: 0, found }]
}

fn subscribe() -> Vec<Event> {
    vec![Event::Subscribed { subscriber: 0, partitions: 1..2, keeps_order: true }]
}

fn deliver(value: Value, may_repeat: bool) -> Vec<Event> {
    vec![Event::Delivered { subscriber: 0, value, may_repeat }]
}

#[track_caller]
fn breaks(rules: &[Rule], history: &[Vec<Event>]) {
    let violations = check(&history.concat());
    let broken: BTreeSet<Rule> = violations.iter().map(|violation| violation.rule).collect();
    assert_eq!(broken, rules.iter().copied().collect(), "{violations:#?}");
}

#[test]
fn interleaved_writes_in_opposite_orders_are_allowed() {
    let writes = [write(1, 10), write(2, 11), write(2, 20), write(1, 21)].concat();
    breaks(&[], &[writes, commit(1), commit(2), vec![Drain], read(1, 4, &[10, 11]), read(2, 4, &[20, 21])]);
}

#[test]
fn a_commit_in_doubt_may_go_either_way() {
    let doubt = [write(1, 10), write(1, 20), stage(1, None), vec![Commit(1), Drain]].concat();
    breaks(&[], &[doubt.clone(), read(1, 2, &[10]), read(2, 2, &[20]), recall(Some(1))]);
    breaks(&[], &[doubt, read(1, 2, &[]), read(2, 2, &[]), recall(None)]);
}

#[test]
fn no_reader_may_see_an_aborted_record_or_position() {
    for sighting in [read(1, 1, &[10]), deliver(10, false), vec![Found(10)], recall(Some(1))] {
        let open = [subscribe(), write(1, 10), stage(1, None)].concat();
        breaks(&[Rule::AbortedRead], &[open.clone(), sighting.clone()]);
        breaks(&[Rule::AbortedRead], &[open, vec![Commit(1), Aborted(1)], sighting]);
    }
}

#[test]
fn no_reader_may_see_an_open_transaction() {
    breaks(&[Rule::OpenRead], &[write(1, 10), read(1, 1, &[10]), commit(1)]);
    breaks(&[], &[write(1, 10), vec![Commit(1)], read(1, 1, &[10]), vec![Committed(1)]]);
}

#[test]
fn transactions_may_not_read_from_each_other() {
    let first_reads_second = [write(1, 10), write(2, 20), commit(2), read_by(Some(1), 2, 1, &[20])].concat();
    breaks(&[], &[first_reads_second.clone(), commit(1)]);
    breaks(&[Rule::ReadCycle, Rule::OpenRead], &[first_reads_second, read_by(Some(2), 1, 1, &[10]), commit(1)]);
}

#[test]
fn an_acknowledged_commit_must_reach_every_reader() {
    let committed = [write(1, 10), stage(1, None), commit(1)].concat();
    breaks(&[Rule::LostWrite], &[committed.clone(), read(1, 2, &[])]);
    breaks(&[Rule::LostWrite], &[committed.clone(), vec![Drain]]);
    breaks(&[Rule::LostWrite], &[committed.clone(), vec![Drain], read(1, 2, &[10]), recall(None)]);
    breaks(&[Rule::LostWrite], &[subscribe(), committed.clone(), vec![Drain], read(1, 2, &[10])]);
    breaks(&[], &[committed, vec![Drain], marks(0, 1, 2, 2)]);
    breaks(&[Rule::LostWrite], &[write(0, 10), vec![Drain]]);
}

#[test]
fn a_transaction_may_not_tear_between_partitions_or_from_its_position() {
    let doubt = [write(1, 10), write(1, 20), stage(1, None), vec![Commit(1), Drain]].concat();
    breaks(&[Rule::Torn], &[doubt.clone(), read(1, 2, &[10]), read(2, 2, &[]), recall(Some(1))]);
    breaks(&[Rule::Torn], &[doubt.clone(), read(1, 2, &[10]), read(2, 2, &[20]), recall(None)]);
    breaks(&[Rule::Torn], &[doubt, read(1, 2, &[]), read(2, 2, &[]), recall(Some(1))]);
}

#[test]
fn nothing_may_happen_twice() {
    breaks(&[Rule::Duplicate], &[write(0, 10), vec![Event::Stored { value: 10, offset: Some(1) }]]);
    breaks(&[Rule::Duplicate], &[subscribe(), write(0, 10), deliver(10, false), deliver(10, false)]);
    breaks(&[], &[subscribe(), write(0, 10), deliver(10, false), deliver(10, true)]);
    breaks(&[Rule::Duplicate], &[stage(1, None), commit(1), stage(2, None), commit(2)]);
    breaks(&[], &[stage(1, None), vec![Aborted(1)], stage(2, None), commit(2), stage(3, Some(2)), commit(3)]);
}

#[test]
fn a_plain_record_may_not_overtake_a_transaction_on_the_way_to_a_queue() {
    let writes = [subscribe(), write(1, 10), write(0, 11)].concat();
    breaks(&[Rule::Disorder], &[writes, deliver(11, false), commit(1), deliver(10, false)]);
}

#[test]
fn the_stable_offset_may_not_fall_or_leave_its_bounds() {
    breaks(&[Rule::StableOffset], &[marks(0, 0, 5, 9), marks(1, 0, 4, 9)]);
    // The second request was sent before the first reply.
    breaks(&[], &[marks(0, 0, 5, 9), marks(0, 0, 4, 9)]);
    breaks(&[Rule::StableOffset], &[marks(0, 3, 2, 9)]);
    breaks(&[Rule::StableOffset], &[marks(0, 0, 10, 9)]);
}

#[test]
fn no_partition_may_stay_blocked() {
    breaks(&[Rule::Blocked], &[vec![Drain], marks(1, 0, 4, 9)]);
    breaks(&[], &[marks(0, 0, 4, 9), vec![Drain], marks(2, 0, 9, 9)]);
}

#[test]
fn only_a_committed_record_may_supersede_its_key() {
    let writes = [keyed(0, 10, Some(7), false), keyed(1, 11, Some(7), false)].concat();
    breaks(&[], &[writes.clone(), commit(1), vec![Drain], read(1, 3, &[11])]);
    breaks(&[Rule::LostWrite], &[writes.clone(), vec![Aborted(1), Drain], read(1, 3, &[])]);
    breaks(&[Rule::LostWrite], &[writes, read(1, 1, &[]), commit(1)]);
}

#[test]
fn a_deleted_key_may_not_return() {
    let writes = [keyed(1, 10, Some(7), false), commit(1), keyed(0, 12, Some(7), true), vec![Drain]].concat();
    breaks(&[], &[writes.clone(), read(1, 3, &[])]);
    breaks(&[Rule::Resurrected], &[writes, read(1, 3, &[10])]);
}

#[test]
fn two_processes_may_not_share_an_epoch() {
    let granted = |process, epoch| vec![Event::Granted { process, producer: 7, epoch }];
    breaks(&[], &[granted(1, 0), granted(1, 0), granted(2, 1)]);
    breaks(&[Rule::SharedEpoch], &[granted(2, 1), granted(1, 1)]);
}

#[test]
fn nothing_may_be_invented() {
    breaks(&[Rule::Invented], &[read(1, 1, &[10])]);
    breaks(&[Rule::Invented], &[write(0, 10), read(2, 1, &[10])]);
    breaks(&[Rule::Invented], &[commit(1), recall(Some(1))]);
}
