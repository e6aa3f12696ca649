// SPDX-License-Identifier: Apache-2.0
//! Timed leases on queues: dead letters, rights, consumers, and the delayed records that a queue counts.

use super::client::{ask, ask_as, batch, queue, replies, route, send, spill, topic};
use super::system::{System, ctx};
use crate::api::lease::*;
use crate::api::query::{QueueQuery, QueueStats};
use crate::api::queue::{Consume, DeadLetter, Move, MoveOutcome, MoveTo, QueueError, QueueSettings, Route, Routed};
use crate::auth::{Action, Kind, Names, Principal, Rule};
use crate::ledger::queue::{ConsumerId, Overflow, Settings, SettleReason};
use crate::telemetry::drops::DropReason;
use crate::{Command, Ctx, Reply};
use model::ShardId;
use model::batch::Record;
use std::sync::Arc;

const LEASE_MS: u64 = 1_000;

pub(super) fn ruled(ledger: Settings) -> QueueSettings {
    QueueSettings { ledger: Arc::new(ledger), ..QueueSettings::default() }
}

pub(super) fn to(name: &str, text: &str) -> Route {
    Route { batch: batch(text), ..route("", name) }
}

pub(super) fn poll(name: &str) -> Acquire {
    Acquire::plain(QUEUE_GROUP.into(), vec![Source::Queue(name.into())], LEASE_MS)
}

pub(super) fn stats(system: &mut System, name: &str) -> QueueStats {
    let Reply::QueuesDescribed(Ok(mut found)) =
        system.call(Command::DescribeQueues(QueueQuery::Queue { name: name.into() }))
    else {
        panic!("no queue {name}")
    };
    found.queues.remove(0)
}

pub(super) fn resolve(system: &mut System, receipt: Receipt, how: Resolution) -> Result<(), ReceiptError> {
    let resolve = Resolve::each(QUEUE_GROUP.into(), vec![receipt], how);
    let Reply::Resolved(Ok(results)) = system.call(Command::Resolve(Box::new(resolve))) else { panic!("refused") };
    results[0]
}

pub(super) fn lease(system: &mut System, acquire: &Acquire) -> Vec<Leased> {
    match system.call(command(acquire)) {
        Reply::Acquired(Ok(acquired)) => acquired.records,
        other => panic!("{other:?}"),
    }
}

fn command(acquire: &Acquire) -> Command {
    Command::Acquire(Box::new(acquire.clone()))
}

/// The queue `q` with one record for each letter, and the queue `dead`.
fn filled(settings: QueueSettings, dead: QueueSettings, letters: &str) -> System {
    let mut system = System::new(1, 1 << 22);
    system.call_all([queue("q", settings), queue("dead", dead)]);
    system.call_all(letters.chars().map(|letter| send(to("q", &letter.to_string()))));
    system
}

fn plain(letters: &str) -> System {
    filled(QueueSettings::default(), QueueSettings::default(), letters)
}

/// Shows each record as its value and delivery count.
fn show(records: &[Leased]) -> String {
    let value = |leased: &Leased| Record::of(&leased.record, 0).unwrap().value.unwrap()[0] as char;
    records.iter().map(|leased| format!("{}{}", value(leased), leased.deliveries)).collect::<Vec<_>>().join(" ")
}

fn once_then(name: &str) -> Acquire {
    Acquire { deliveries_max: Some(1), dead_letters: Some(DeadLetters::to_queue(name.into(), None)), ..poll("q") }
}

fn delayed(text: &str, delay_ms: u64) -> Command {
    send(Route { delay_ms: Some(delay_ms), insists_on_delay: true, ..to("q", text) })
}

#[test]
fn dead_letters_reach_a_queue_with_their_history_and_a_redrive_sends_them_back() {
    let mut system = plain("ab");
    let first = lease(&mut system, &once_then("dead"));
    spill(&mut system);
    let headers = vec![("status".into(), HeaderValue::Fixed("400".into()))];
    let reject = Resolution::Reject(Some(DeadLetters { headers, ..DeadLetters::to_queue("dead".into(), None) }));
    assert_eq!(resolve(&mut system, first[1].receipt, reject), Ok(()));
    system.advance(LEASE_MS);
    assert_eq!(lease(&mut system, &once_then("dead")), []);
    system.crash(0);
    let letters = lease(&mut system, &poll("dead"));
    assert_eq!((show(&letters).as_str(), stats(&mut system, "q").depth.bytes), ("b1 a1", 0));
    let row = |letter: &Leased| letter.deaths.as_ref().map(|deaths| (deaths.rows[0].queue.clone(), deaths.rows[0].why));
    let expected = [SettleReason::Rejected, SettleReason::Failed].map(|why| Some(("q".into(), why)));
    assert_eq!([row(&letters[0]), row(&letters[1])], expected);
    assert!(Record::of(&letters[0].record, 0).unwrap().headers().eq([(&b"status"[..], Some(&b"400"[..]))]));
    assert_eq!((letters[1].timestamp_ms, letters[1].arrival_ms), (first[0].timestamp_ms, first[0].until_ms));
    resolve(&mut system, letters[1].receipt, Resolution::Release { delay_ms: 0, counts: true }).unwrap();
    let redrive = Move { queue: "dead".into(), offsets: vec![0, 1], to: MoveTo::Redrive("q".into()) };
    let Reply::Moved(Ok(moved)) = system.call(Command::Move(Box::new(redrive))) else { panic!() };
    assert_eq!(moved.outcomes, [MoveOutcome::Held, MoveOutcome::Done]);
    let again = lease(&mut system, &poll("q"));
    assert_eq!((show(&again).as_str(), &again[0].deaths), ("a1", &None));
}

#[test]
fn a_crash_keeps_a_dead_letter_and_its_settlement_together_or_not_at_all() {
    for frames_kept in [0, 1] {
        let mut system = plain("a");
        let receipts = vec![lease(&mut system, &poll("q"))[0].receipt];
        let reject = Resolve::each(QUEUE_GROUP.into(), receipts, Resolution::Reject(once_then("dead").dead_letters));
        system.hold_wal = true;
        assert_eq!(system.call_shard(ShardId::META, Command::Resolve(Box::new(reject))), None);
        system.hold_wal = false;
        system.crash(frames_kept);
        let counts = (stats(&mut system, "q").depth.leased, stats(&mut system, "dead").depth.ready);
        assert_eq!(counts, (1 - frames_kept as u64, frames_kept as u64));
    }
}

#[test]
fn a_record_stays_while_its_dead_letter_queue_is_full_missing_or_its_own() {
    for (name, overflow) in
        [("dead", Overflow::Reject), ("dead", Overflow::DropHead), ("none", Overflow::Reject), ("q", Overflow::Reject)]
    {
        let full = ruled(Settings { records_max: Some(0), overflow, ..Settings::default() });
        let mut system = filled(QueueSettings::default(), full, "a");
        let first = lease(&mut system, &once_then(name));
        let reject = Resolution::Reject(once_then(name).dead_letters);
        assert_eq!(resolve(&mut system, first[0].receipt, reject), Err(ReceiptError::Unavailable));
        system.advance(LEASE_MS);
        let second = lease(&mut system, &once_then(name));
        assert_eq!((show(&second).as_str(), second[0].first_leased_ms), ("a2", Some(first[0].until_ms - LEASE_MS)));
    }
}

#[test]
fn a_queue_s_own_delivery_limit_and_dead_letter_route_apply_to_timed_leases() {
    let rules =
        Settings { counts_failures: true, failures_max: Some(0), has_dead_letters: true, ..Settings::default() };
    let dead_letter = Some(DeadLetter { topic: "".into(), key: Some(Arc::from(*b"dead")) });
    let mut system = filled(QueueSettings { dead_letter, ..ruled(rules) }, QueueSettings::default(), "ab");
    let first = lease(&mut system, &poll("q"));
    assert_eq!(resolve(&mut system, first[1].receipt, Resolution::Reject(None)), Ok(()));
    system.advance(LEASE_MS);
    assert_eq!(lease(&mut system, &poll("q")), []);
    assert_eq!(system.take_all("dead"), ["b", "a"]);
}

#[test]
fn the_read_right_on_the_queue_suffices_and_dead_letters_need_the_write_right() {
    let rule = |action, name: &str| Rule::allow("ann", action, Kind::Topic, Names::Literal(name.into()));
    for (read, write, expected) in [("other", "dead", None), ("q", "other", Some("a2")), ("q", "dead", Some(""))] {
        let mut system = plain("a");
        lease(&mut system, &poll("q"));
        system.advance(LEASE_MS);
        let principal = Principal::with_rules("ann", [rule(Action::Read, read), rule(Action::Write, write)]);
        let reply = ask_as(&mut system, &Ctx { principal, ..ctx(2) }, ShardId::META, command(&once_then("dead")));
        let Reply::Acquired(reply) = reply else { panic!() };
        assert_eq!(reply.map(|got| show(&got.records)), expected.map(String::from).ok_or(LeaseError::Denied));
    }
}

#[test]
fn the_group_of_queues_reads_no_topic_and_no_other_group_reads_a_queue() {
    let mut system = plain("a");
    system.call_all([topic("t", 1)]);
    let on_topic = Acquire { sources: vec![Source::Partition(system.placement("t", 0).partition)], ..poll("q") };
    for wrong in [on_topic, Acquire { group: "g".into(), ..poll("q") }] {
        assert_eq!(system.call(command(&wrong)), Reply::Acquired(Err(LeaseError::Unsupported)));
    }
    lease(&mut system, &poll("q"));
    let manage = |group, action| Command::Ledgers(Box::new(Manage { group, partitions: Vec::new(), action }));
    let delete = manage(Some(QUEUE_GROUP.into()), LedgerAction::Delete);
    assert_eq!(system.call(delete), Reply::Ledgers(Err(LeaseError::Unsupported)));
    assert_eq!(system.call(manage(None, LedgerAction::Describe { leases_max: 1 })), Reply::Ledgers(Ok(Vec::new())));
}

#[test]
fn a_consumer_starts_once_no_lease_runs_and_ends_the_waiting_polls() {
    let mut system = plain("a");
    let consume = Command::Consume(Consume {
        queue: "q".into(),
        consumer: ConsumerId(1),
        priority: 0,
        no_ack: false,
        exclusive: false,
        records_max: None,
        pool: None,
        available_bytes: 1 << 20,
    });
    let first = lease(&mut system, &poll("q"));
    assert_eq!(system.call(consume.clone()), Reply::Done(Err(QueueError::Leased)));
    resolve(&mut system, first[0].receipt, Resolution::Release { delay_ms: 500, counts: true }).unwrap();
    system.out.clear();
    system.submit(ShardId::META, 2, 2, command(&Acquire { wait_ms: 9_000, ..poll("q") }));
    assert_eq!(ask(&mut system, ShardId::META, consume), Reply::Done(Ok(0)));
    assert_eq!(replies(&mut system), [(2, Reply::Acquired(Err(LeaseError::HasConsumers)))]);
    assert_eq!(stats(&mut system, "q").depth.held, 1, "the delay outlasts the change of readers");
    system.advance(500);
    assert_eq!(stats(&mut system, "q").depth.leased, 1);
    system.submit(ShardId::META, 1, 0, Command::Gone);
    assert_eq!(show(&lease(&mut system, &poll("q"))), "a2");
}

#[test]
fn a_poll_gets_no_expired_record_even_from_disk_and_behind_a_fresh_record() {
    let mut system = plain("a");
    system.call_all([send(Route { ttl_ms: Some(100), ..to("q", "b") }), send(to("q", "c"))]);
    spill(&mut system);
    system.advance(100);
    assert_eq!(show(&lease(&mut system, &poll("q"))), "a1 c1");
    let stats = stats(&mut system, "q");
    assert_eq!((stats.depth.ready, stats.drops.unwrap().of(DropReason::Expired)), (0, 1));
}

#[test]
fn a_move_reaches_a_record_on_the_disk_behind_the_head_of_a_queue_with_a_ttl() {
    let mut system = filled(ruled(Settings { ttl_ms: Some(u64::MAX), ..Settings::default() }), Default::default(), "a");
    spill(&mut system);
    system.call_all([send(to("q", "b"))]);
    spill(&mut system);
    let second = Move { queue: "q".into(), offsets: vec![1], to: MoveTo::Queue("dead".into()) };
    system.call_all([(); 2].map(|()| Command::Move(Box::new(second.clone()))));
    assert_eq!(system.take_all("dead"), ["b"]);
}

#[test]
fn a_queue_with_priorities_leases_in_the_order_of_arrival() {
    let mut system =
        filled(QueueSettings { priority_max: 5, ..QueueSettings::default() }, QueueSettings::default(), "a");
    system.call_all([send(Route { priority: 3, ..to("q", "b") }), send(to("q", "c"))]);
    let leased = lease(&mut system, &poll("q"));
    assert_eq!(show(&leased), "a1 b1 c1");
    resolve(&mut system, leased[1].receipt, Resolution::Ack).unwrap();
    system.crash(0);
    system.advance(LEASE_MS);
    assert!(system.take_from("q", true).unwrap().redelivered);
    assert_eq!(system.take_all("q"), ["c"]);
}

#[test]
fn a_queue_counts_its_delayed_records_and_a_purge_or_a_replacement_drops_them() {
    let delete = |if_empty| Command::DeleteQueue { name: "q".into(), if_unused: false, if_empty };
    let ends = [vec![Command::Purge { queue: "q".into() }], vec![delete(false), queue("q", QueueSettings::default())]];
    for (delay_ms, end) in [100, 60_000].into_iter().flat_map(|ms| ends.clone().map(|end| (ms, end))) {
        let mut system = plain("");
        system.call_all([delayed("a", delay_ms), delayed("b", delay_ms)]);
        spill(&mut system);
        system.crash(0);
        assert_eq!(stats(&mut system, "q").delayed, 2);
        assert_eq!(system.call(delete(true)), Reply::Done(Err(QueueError::NotEmpty)));
        system.call_all(end.into_iter().chain([delayed("c", delay_ms)]));
        system.crash(0);
        assert_eq!(stats(&mut system, "q").delayed, 1);
        system.advance(delay_ms + 10);
        assert_eq!((system.take_all("q"), stats(&mut system, "q").delayed), (vec!["c".to_string()], 0));
        system.call_all([delete(true)]);
        assert_eq!(system.call(delayed("d", delay_ms)), Reply::Routed(Ok(Routed { queues: 0, refused: 0 })));
    }
}
