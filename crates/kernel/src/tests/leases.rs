// SPDX-License-Identifier: Apache-2.0
//! Timed leases through whole shards: polls, receipts, dead letters, restarts and bounds.

use super::client::{self, ask, ask_as, declare, publish, replies, spill};
use super::system::{System, ctx};
use crate::api::command::{Compaction, Origin, TopicSettings, Trim};
use crate::api::lease::*;
use crate::api::spread_poll::SpreadPoll;
use crate::auth::{Action, Kind, Names, Principal, Rule};
use crate::catalog::Placement;
use crate::shard::ShardConfig;
use crate::{Command, Ctx, Reply};
use bytes::Bytes;
use model::batch::{self, Batch, Builder, Record};
use model::compression::Compression;
use model::storage::BlobKind;
use model::{NamespaceId, Offset, ShardId, TopicId};

const ORIGIN: Origin = Origin::of_head(9);
const LEASE_MS: u64 = 1_000;

fn with_topic(shard_count: u32, partition_count: u32) -> (System, Vec<Placement>) {
    let mut system = System::new(shard_count, 1 << 22);
    let places = declare(&mut system, "topic", partition_count, TopicSettings::default());
    (system, places)
}

/// One record for each letter, with the letter as its key.
fn letters(keys: &str) -> Batch {
    letters_from(ORIGIN, keys)
}

fn letters_from(origin: Origin, keys: &str) -> Batch {
    let mut builder = Builder::default();
    keys.bytes().for_each(|key| builder.push(1_700_000_000_000, Some(&[key]), Some(b"value"), (0, &[])));
    builder.finish(origin.numbering())
}

fn poll(places: &[Placement]) -> Acquire {
    Acquire::plain("g".into(), places.iter().map(|place| Source::Partition(place.partition)).collect(), LEASE_MS)
}

fn command(acquire: &Acquire) -> Command {
    Command::Acquire(Box::new(acquire.clone()))
}

fn records(reply: Reply) -> Vec<Leased> {
    let Reply::Acquired(Ok(acquired)) = reply else { panic!("{reply:?}") };
    acquired.records
}

fn lease(system: &mut System, acquire: &Acquire) -> Vec<Leased> {
    records(ask(system, ShardId::META, command(acquire)))
}

/// Shows each record as its key and delivery count.
fn show(records: &[Leased]) -> String {
    let key = |leased: &Leased| Record::of(&leased.record, 0).unwrap().key.unwrap()[0] as char;
    records.iter().map(|leased| format!("{}{}", key(leased), leased.deliveries)).collect::<Vec<_>>().join(" ")
}

fn answered(system: &mut System) -> Vec<String> {
    replies(system).into_iter().map(|(request_id, reply)| format!("{request_id}:{}", show(&records(reply)))).collect()
}

fn resolution(records: &[Leased], how: Resolution) -> Command {
    let receipts = records.iter().map(|leased| leased.receipt).collect();
    Command::Resolve(Box::new(Resolve::each("g".into(), receipts, how)))
}

fn resolve(system: &mut System, records: &[Leased], how: Resolution) -> Resolved {
    let Reply::Resolved(results) = ask(system, ShardId::META, resolution(records, how)) else { panic!() };
    results.unwrap()
}

fn management(action: LedgerAction) -> Command {
    Command::Ledgers(Box::new(Manage { group: Some("g".into()), partitions: Vec::new(), action }))
}

fn manage(system: &mut System, action: LedgerAction) -> Vec<LedgerStats> {
    let Reply::Ledgers(stats) = ask(system, ShardId::META, management(action)) else { panic!() };
    stats.unwrap()
}

#[test]
fn leases_receipts_attempts_and_counts_survive_restarts() {
    for is_spilled in [false, true] {
        let (mut system, places) = with_topic(1, 1);
        publish(&mut system, places[0], letters("abc"));
        let attempt = Acquire { attempt: Some(Bytes::from("first")), ..poll(&places) };
        let first = lease(&mut system, &attempt);
        if is_spilled {
            spill(&mut system);
        }
        system.crash(0);
        assert_eq!(lease(&mut system, &attempt), first);
        assert_eq!(lease(&mut system, &poll(&places)), []);
        assert_eq!(resolve(&mut system, &first[..1], Resolution::Ack), [Ok(())]);
        assert_eq!(resolve(&mut system, &first[1..2], Resolution::Extend { lease_ms: 2 * LEASE_MS }), [Ok(())]);
        system.advance(LEASE_MS);
        system.crash(0);
        assert_eq!(show(&lease(&mut system, &poll(&places))), "c2");
        let results = resolve(&mut system, &first, Resolution::Ack);
        assert_eq!(results, [Err(ReceiptError::Settled), Ok(()), Err(ReceiptError::Stale)]);
    }
}

#[test]
fn waiting_polls_are_served_in_order_by_new_records_and_by_ended_leases() {
    let (mut system, places) = with_topic(1, 2);
    for number in 1..=5 {
        let waiting = Acquire { wait_ms: 1_500, poll: number, ..poll(&places) };
        system.submit(ShardId::META, number, number, command(&waiting));
    }
    publish(&mut system, places[1], letters("a"));
    assert_eq!(answered(&mut system), ["1:a1"]);
    system.submit(ShardId::META, 2, 0, Command::CancelPoll { poll: 4 });
    system.submit(ShardId::META, 2, 0, Command::CancelPoll { poll: 2 });
    system.submit(ShardId::META, 3, 0, Command::Gone);
    system.advance(LEASE_MS - 1);
    assert_eq!(answered(&mut system), ["2:", "3:"]);
    system.advance(1);
    assert_eq!(answered(&mut system), ["4:a2"]);
    system.advance(500);
    assert_eq!(answered(&mut system), ["5:"]);
}

#[test]
fn an_earlier_source_goes_first_even_from_disk() {
    let (mut system, places) = with_topic(1, 2);
    publish(&mut system, places[0], letters("hi"));
    spill(&mut system);
    publish(&mut system, places[1], batch::compressed(&letters("low"), Compression::Zstd).unwrap());
    assert_eq!(show(&lease(&mut system, &Acquire { records_max: 3, ..poll(&places) })), "h1 i1 l1");
    assert_eq!(show(&lease(&mut system, &Acquire { bytes_max: 1, ..poll(&places) })), "o1");
}

#[test]
fn a_filter_settles_many_turns_of_records_for_its_own_group_alone() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters(&("n".repeat(10_000) + "y")));
    let filter = Some(Filter::new(|origin, record| origin == ORIGIN && record.key == Some(b"y")));
    assert_eq!(show(&lease(&mut system, &Acquire { filter, ..poll(&places) })), "y1");
    assert_eq!(manage(&mut system, LedgerAction::Describe { leases_max: 0 })[0].floor, Offset(10_000));
    assert_eq!(show(&lease(&mut system, &Acquire { group: "other".into(), records_max: 1, ..poll(&places) })), "n1");
}

#[test]
fn an_acknowledgement_wakes_the_poll_that_waits_for_the_same_key() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("aab"));
    let ordered = Acquire { order: Order::Key, records_max: 1, wait_ms: 100, ..poll(&places) };
    let first = lease(&mut system, &ordered);
    (1..=2).for_each(|request_id| system.submit(ShardId::META, 1, request_id, command(&ordered)));
    assert_eq!(answered(&mut system), ["1:b1"]);
    resolve(&mut system, &first, Resolution::Ack);
    assert_eq!(answered(&mut system), ["2:a1"]);
}

#[test]
fn rejected_and_exhausted_records_become_one_dead_letter_each() {
    for shard_count in [1, 4] {
        let (mut system, mut places) = with_topic(shard_count, shard_count);
        places.retain(|place| place.shard == ShardId::META);
        let dead = declare(&mut system, "dead", shard_count, TopicSettings::default());
        let dead = dead.into_iter().max_by_key(|place| place.shard).unwrap();
        let entries = [HeaderValue::Source, HeaderValue::Offset, HeaderValue::Deliveries];
        let headers = ["from", "at", "after"].into_iter().map(Bytes::from).zip(entries).collect();
        let to = Some(DeadLetters { headers, ..DeadLetters::to_partition(dead.shard, dead.partition) });
        let twice = Acquire { deliveries_max: Some(2), dead_letters: to.clone(), ..poll(&places) };
        publish(&mut system, places[0], letters("ab"));
        let first = lease(&mut system, &twice);
        spill(&mut system);
        system.hold_messages = true;
        assert_eq!(resolve(&mut system, &first[1..], Resolution::Reject(to)), [Ok(())]);
        system.hold_messages = false;
        for expected in ["a2", "", ""] {
            system.crash(0);
            system.advance(LEASE_MS);
            assert_eq!(show(&lease(&mut system, &twice)), expected);
        }
        let letters = records(ask(&mut system, dead.shard, command(&poll(&[dead]))));
        assert_eq!((show(&letters).as_str(), letters[0].origin), ("b1 a1", ORIGIN));
        let headers = [("from", "topic"), ("at", "1"), ("after", "1")];
        let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        assert!(Record::of(&letters[0].record, 0).unwrap().headers().eq(headers));
    }
}

#[test]
fn a_dead_letter_may_fill_more_than_one_frame_together_with_its_copy_in_a_bound_queue() {
    let mut system = System::new(1, 1 << 27);
    let settings = TopicSettings { batch_bytes_max: 10 << 20, retention_ms: None, ..TopicSettings::default() };
    let places = declare(&mut system, "topic", 1, settings);
    let dead = declare(&mut system, "dead", 1, TopicSettings::default())[0];
    let bind = Command::Bind(client::binding("dead", "q"));
    system.call_all([client::exchange("dead"), client::queue("q", Default::default()), bind]);
    let mut large = Builder::default();
    large.push(0, Some(b"a"), Some(&vec![0; 9 << 20]), (0, &[]));
    publish(&mut system, places[0], large.finish(ORIGIN.numbering()));
    let leased = lease(&mut system, &poll(&places));
    let to = DeadLetters::to_partition(dead.shard, dead.partition);
    assert_eq!(resolve(&mut system, &leased, Resolution::Reject(Some(to))), [Ok(())]);
    assert_eq!((show(&lease(&mut system, &poll(&[dead]))).as_str(), system.take_all("q").len()), ("a1", 1));
}

#[test]
fn a_record_stays_while_its_dead_letter_has_no_place() {
    let (mut system, places) = with_topic(1, 1);
    let to = Some(DeadLetters::to_partition(ShardId::META, model::PartitionId(77)));
    let once = Acquire { deliveries_max: Some(1), dead_letters: to.clone(), ..poll(&places) };
    publish(&mut system, places[0], letters("a"));
    let first = lease(&mut system, &once);
    assert_eq!(resolve(&mut system, &first, Resolution::Reject(to)), [Err(ReceiptError::Unavailable)]);
    system.advance(LEASE_MS);
    assert_eq!(show(&lease(&mut system, &once)), "a2");
}

#[test]
fn a_receipt_is_refused_after_a_reset_and_in_another_group() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("ab"));
    let old = lease(&mut system, &poll(&places));
    let foreign = lease(&mut system, &Acquire { group: "other".into(), ..poll(&places) });
    assert_eq!(resolve(&mut system, &foreign[1..], Resolution::Ack), [Err(ReceiptError::Stale)]);
    manage(&mut system, LedgerAction::Reset(Start::At(Offset(1))));
    system.crash(0);
    assert_eq!(show(&lease(&mut system, &poll(&places))), "b1");
    assert_eq!(resolve(&mut system, &old[1..], Resolution::Ack), [Err(ReceiptError::Stale)]);
}

#[test]
fn stats_follow_leases_and_trims() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("abcdef"));
    let leased = lease(&mut system, &Acquire { records_max: 4, ..poll(&places) });
    resolve(&mut system, &leased[1..2], Resolution::Ack);
    resolve(&mut system, &leased[2..3], Resolution::Release { delay_ms: 0, counts: true });
    ask(&mut system, ShardId::META, Command::Trim(Trim { partition: places[0].partition, before: Some(Offset(1)) }));
    system.crash(0);
    let stats = manage(&mut system, LedgerAction::Describe { leases_max: 9 }).remove(0);
    assert_eq!((stats.floor.0, stats.frontier.0, stats.end.0), (2, 4, 6));
    assert_eq!((stats.backlog, stats.leased, stats.retried), (3, 1, 1));
    assert_eq!(stats.totals, Totals { delivered: 4, acked: 1, dead: 0 });
    assert_eq!(stats.leases, [LeaseStats { offset: Offset(3), deliveries: 1, until_ms: leased[3].until_ms }]);
}

#[test]
fn a_new_ledger_starts_where_the_first_poll_says() {
    let small = |bytes_max| Start::FirstIfSmall { bytes_max };
    for (start, expected) in [(Start::End, ""), (Start::At(Offset(9)), ""), (small(1), ""), (small(999), "a1")] {
        let (mut system, places) = with_topic(1, 1);
        publish(&mut system, places[0], letters("a"));
        assert_eq!(show(&lease(&mut system, &Acquire { start, ..poll(&places) })), expected);
        publish(&mut system, places[0], letters("b"));
        assert_eq!(show(&lease(&mut system, &Acquire { start, ..poll(&places) })), "b1");
    }
}

#[test]
fn deleting_the_ledger_or_the_topic_ends_a_poll_and_frees_the_memory() {
    for delete in [management(LedgerAction::Delete), Command::DeleteTopic { topic: TopicId([b't'; 16]) }] {
        let (mut system, places) = with_topic(1, 2);
        system.submit(ShardId::META, 1, 1, command(&Acquire { wait_ms: 9_000, ..poll(&places) }));
        spill(&mut system);
        ask(&mut system, ShardId::META, delete);
        assert_eq!(replies(&mut system), [(1, Reply::Acquired(Err(LeaseError::NotFound)))]);
        system.crash(0);
        assert_eq!(system.members[0].shard.journal().state().ledgers.bytes, 0);
    }
}

#[test]
fn a_ledger_passes_the_gaps_that_compaction_leaves() {
    let mut system = System::new(1, 1 << 22);
    let settings = TopicSettings { compaction: Some(Compaction::default()), ..TopicSettings::default() };
    let places = declare(&mut system, "topic", 1, settings);
    publish(&mut system, places[0], letters("abacbdc"));
    lease(&mut system, &Acquire { records_max: 3, ..poll(&places) });
    spill(&mut system);
    system.advance(60_000);
    assert_eq!(show(&lease(&mut system, &poll(&places))), "a2 b1 d1 c1");
}

#[test]
fn a_damaged_partition_is_reported_and_holds_up_no_other_partition() {
    let (mut system, places) = with_topic(1, 2);
    publish(&mut system, places[0], letters("a"));
    spill(&mut system);
    system.members[0].blobs.files.iter_mut().find(|(name, _)| name.kind == BlobKind::Segment).unwrap().1[99] ^= 1;
    publish(&mut system, places[1], letters("b"));
    assert_eq!(show(&lease(&mut system, &poll(&places))), "b1");
    assert_eq!(ask(&mut system, ShardId::META, command(&poll(&places))), Reply::Acquired(Err(LeaseError::Unreadable)));
}

#[test]
fn another_namespace_reaches_no_ledger() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("a"));
    let leased = lease(&mut system, &poll(&places));
    let mut ask = |command| ask_as(&mut system, &Ctx { namespace: NamespaceId(7), ..ctx(2) }, ShardId::META, command);
    assert_eq!(ask(command(&poll(&places))), Reply::Acquired(Err(LeaseError::Denied)));
    assert_eq!(ask(resolution(&leased, Resolution::Ack)), Reply::Resolved(Err(LeaseError::Denied)));
    assert_eq!(ask(management(LedgerAction::Describe { leases_max: 1 })), Reply::Ledgers(Ok(Vec::new())));
    ask(management(LedgerAction::Delete));
    assert_eq!(resolve(&mut system, &leased, Resolution::Ack), [Ok(())]);
}

#[test]
fn every_command_needs_rights_on_both_topic_and_group() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("a"));
    let leased = lease(&mut system, &poll(&places));
    let reset = management(LedgerAction::Reset(Start::First));
    for (topic, group) in [("topic", "other"), ("other", "g"), ("topic", "g")] {
        let read = |kind, name: &str| Rule::allow("ann", Action::Read, kind, Names::Literal(name.into()));
        let principal = Principal::with_rules("ann", [read(Kind::Topic, topic), read(Kind::Group, group)]);
        let ann = Ctx { principal, ..ctx(2) };
        let mut ask = |command| format!("{:?}", ask_as(&mut system, &ann, ShardId::META, command));
        let is_permitted = (topic, group) == ("topic", "g");
        for command in [command(&poll(&places)), resolution(&leased, Resolution::Ack), reset.clone()] {
            assert!(ask(command).contains(if is_permitted { "(Ok(" } else { "(Err(Denied" }));
        }
        let list = Manage { group: None, partitions: Vec::new(), action: LedgerAction::Describe { leases_max: 0 } };
        assert_eq!(ask(Command::Ledgers(Box::new(list))) != "Ledgers(Ok([]))", is_permitted);
        assert_eq!(ask(management(LedgerAction::Delete)), "Ledgers(Err(Denied))");
    }
}

#[test]
fn one_connection_cannot_take_all_the_capacity_for_polls() {
    let mut system = System::with(1, ShardConfig { lease_bytes_max: 1 << 20, ..ShardConfig::default() });
    let places = declare(&mut system, "topic", 1, TopicSettings::default());
    let waiting = command(&Acquire { wait_ms: 9_000, ..poll(&places) });
    (0..1_000).for_each(|_| system.submit(ShardId::META, 1, 1, waiting.clone()));
    system.submit(ShardId::META, 2, 2, waiting);
    let mut refused = replies(&mut system);
    refused.dedup();
    assert_eq!(refused, [(1, Reply::Acquired(Err(LeaseError::Overloaded)))]);
}

#[test]
fn a_poll_waits_for_capacity_in_the_log_and_fails_with_the_log() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("ab"));
    let single = Acquire { records_max: 1, wait_ms: 500, ..poll(&places) };
    let first = lease(&mut system, &single);
    system.tell_capacity(false);
    (1..=2).for_each(|request_id| system.submit(ShardId::META, 1, request_id, command(&single)));
    assert_eq!(resolve(&mut system, &first, Resolution::Ack), [Ok(())]);
    assert_eq!(replies(&mut system), []);
    system.tell_capacity(true);
    assert_eq!(answered(&mut system), ["1:b1"]);
    system.fail_wal(0);
    assert_eq!(replies(&mut system), [(2, Reply::Acquired(Err(LeaseError::LogFailed)))]);
}

/// Runs a poll until nothing more happens. The request id of each command is its shard plus one.
fn drive(system: &mut System, spread: &mut SpreadPoll) -> Option<String> {
    let mut result = None;
    loop {
        while let Some((shard, command)) = spread.next_command() {
            system.submit(shard, 1, u64::from(shard.0) + 1, command);
        }
        let replies = replies(system);
        if replies.is_empty() {
            return result.map(|result: Result<Acquired, _>| show(&result.unwrap().records));
        }
        for (request_id, reply) in replies {
            let Reply::Acquired(reply) = reply else { panic!("{reply:?}") };
            result = result.or_else(|| spread.handle(system.now, ShardId(request_id as u32 - 1), reply));
        }
    }
}

#[test]
fn a_poll_over_four_shards_keeps_priorities_and_leases_nothing_in_vain() {
    let (mut system, places) = with_topic(4, 8);
    let sources: Vec<_> = places.iter().map(|place| (place.shard, Source::Partition(place.partition))).collect();
    let begin = |system: &System| SpreadPoll::new(system.now, Acquire { wait_ms: 500, ..poll(&[]) }, sources.clone());
    let mut spread = begin(&system);
    assert_eq!(drive(&mut system, &mut spread), None);
    publish(&mut system, places[4], letters("l"));
    publish(&mut system, places[3], letters("h"));
    for expected in [Some("h1"), Some("l1")] {
        assert_eq!(drive(&mut system, &mut spread).as_deref(), expected);
        spread = begin(&system);
    }
    assert_eq!(drive(&mut system, &mut spread), None);
    system.advance(500);
    assert_eq!(system.out.len(), 4, "the first poll left no probe behind");
    assert_eq!(drive(&mut system, &mut spread).as_deref(), Some(""));
}

fn batched(places: &[Placement], fills_batch: bool, records_max: u32) -> Acquire {
    Acquire { form: Form::Batches { fills_batch }, records_max, ..poll(places) }
}

fn lease_batches(system: &mut System, acquire: &Acquire) -> Vec<LeasedBatches> {
    let Reply::Acquired(Ok(acquired)) = ask(system, ShardId::META, command(acquire)) else { panic!() };
    acquired.batches
}

/// Shows the first offset of each batch, and then each range as `first+count x deliveries`.
fn show_batches(leased: &[LeasedBatches]) -> String {
    let first = |batch: &Bytes| format!("[{}]", batch::Header::read(batch).unwrap().base_offset.0);
    let range = |range: &LeasedRange| format!("{}+{}x{}", range.first.0, range.count, range.deliveries);
    let words = leased.iter().flat_map(|one| one.batches.iter().map(first).chain(one.ranges.iter().map(range)));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_poll_for_batches_gets_the_stored_bytes_and_leases_whole_batches_or_exact_counts() {
    for is_spilled in [false, true] {
        let (mut system, places) = with_topic(1, 1);
        let packed = batch::compressed(&letters_from(Origin::VERBATIM, "abcd"), Compression::Lz4).unwrap();
        for batch in [packed.clone(), letters_from(Origin::VERBATIM, "efg"), packed.clone()] {
            publish(&mut system, places[0], batch);
        }
        if is_spilled {
            spill(&mut system);
        }
        let first = lease_batches(&mut system, &batched(&places, false, 3));
        assert_eq!(show_batches(&first), "[0] 0+3x1");
        assert_eq!(first[0].batches[0][batch::HEADER_BYTES..], packed.bytes()[batch::HEADER_BYTES..]);
        assert_eq!(show_batches(&lease_batches(&mut system, &batched(&places, true, 2))), "[0] [4] 3+4x1");
        system.advance(LEASE_MS);
        let small = Acquire { bytes_max: 1, ..batched(&places, true, 99) };
        assert_eq!(show_batches(&lease_batches(&mut system, &small)), "[0] 0+4x2");
        let by_key = Acquire { order: Order::KeyAlone, ..batched(&places, true, 99) };
        let last = lease_batches(&mut system, &by_key);
        assert_eq!(show_batches(&last), "[4] [7] 4+3x2 7+4x1");
        assert_eq!(last[0].batches[1][batch::HEADER_BYTES..], packed.bytes()[batch::HEADER_BYTES..]);
    }
}

#[test]
fn a_record_that_failed_often_goes_alone_and_a_cap_limits_the_running_leases() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("abcde"));
    let capped = Acquire { leased_max: Some(3), alone_from: Some(1), ..poll(&places) };
    let first = lease(&mut system, &capped);
    assert_eq!((show(&first).as_str(), lease(&mut system, &capped)), ("a1 b1 c1", vec![]));
    resolve(&mut system, &first[..2], Resolution::Release { delay_ms: 0, counts: true });
    resolve(&mut system, &first[2..], Resolution::Release { delay_ms: LEASE_MS, counts: true });
    for expected in ["a2", "b2", "d1", ""] {
        assert_eq!(show(&lease(&mut system, &capped)), expected);
    }
}

#[test]
fn only_the_leases_that_end_with_their_connection_return_at_a_disconnect() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("abc"));
    for (connection, ends_with_connection) in [(1, true), (1, false), (2, true)] {
        let one = Acquire { records_max: 1, ends_with_connection, ..poll(&places) };
        system.submit(ShardId::META, connection, connection, command(&one));
    }
    assert_eq!(answered(&mut system), ["1:a1", "1:b1", "2:c1"]);
    system.submit(ShardId::META, 3, 3, command(&Acquire { wait_ms: 500, ..poll(&places) }));
    system.submit(ShardId::META, 1, 0, Command::Gone);
    assert_eq!(answered(&mut system), ["3:a2"]);
}

#[test]
fn a_whole_resolution_mixes_outcomes_and_changes_nothing_if_one_lease_has_ended() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("abcd"));
    let leased = lease(&mut system, &poll(&places));
    let resolve_whole = |system: &mut System, runs: &[(usize, Resolution)]| {
        let runs = runs.iter().map(|(at, how)| (how.clone(), vec![leased[*at].receipt])).collect();
        let whole = Command::Resolve(Box::new(Resolve { group: "g".into(), runs, is_whole: true }));
        let Reply::Resolved(results) = ask(system, ShardId::META, whole) else { panic!() };
        results.unwrap()
    };
    let release = Resolution::Release { delay_ms: 0, counts: true };
    assert_eq!(resolve_whole(&mut system, &[(3, Resolution::Ack)]), [Ok(())]);
    assert_eq!(
        resolve_whole(&mut system, &[(1, Resolution::Ack), (3, Resolution::Ack)]),
        [Err(ReceiptError::Stale); 2]
    );
    ask(&mut system, ShardId::META, Command::Trim(Trim { partition: places[0].partition, before: Some(Offset(1)) }));
    assert_eq!(
        resolve_whole(&mut system, &[(0, Resolution::Ack), (1, release), (2, Resolution::Reject(None))]),
        [Ok(()); 3]
    );
    assert_eq!(show(&lease(&mut system, &poll(&places))), "b2");
}

#[test]
fn groups_of_one_name_in_two_scopes_share_no_ledger() {
    let (mut system, places) = with_topic(1, 1);
    publish(&mut system, places[0], letters("a"));
    for group in ["g".into(), scoped("g", "other")] {
        assert_eq!(show(&lease(&mut system, &Acquire { group, ..poll(&places) })), "a1");
    }
    assert_eq!(unscoped(&scoped("g\0h", "other")), ("g\0h", Some("other")));
}
