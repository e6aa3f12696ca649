// SPDX-License-Identifier: Apache-2.0
//! A full tail pauses senders, and no record overtakes a refused record. Each case runs for every command with records.

use super::client::{WRITER, batch, declare, queue, replies, route, send, topic};
use super::counter::COUNTER;
use super::system::{Out, System, ctx};
use crate::api::command::{Command, Ctx, Publish, TopicSettings};
use crate::api::config::ShardConfig;
use crate::api::query::QueueQuery;
use crate::api::queue::{Atomic, Lifetime, Notice, Promise, QueueSettings, Route};
use crate::api::reply::Reply;
use crate::auth::Principal;
use crate::limits::backpressure::Refusal;
use crate::limits::overload;
use model::ShardId;

const TAIL_BYTES: u64 = 64 * 1024;
const MIB: usize = 1024 * 1024;

/// Makes a command that carries about this many bytes.
type Carrier = fn(&System, usize) -> Command;

const CARRIERS: [Carrier; 4] = [
    |system, bytes| {
        let partition = system.placement("t", 0).partition;
        let batch = to_queue(bytes).batch;
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin: WRITER,
            feeds_queues: false,
            needs_sync: false,
            transaction: None,
        };
        Command::Publish(publish)
    },
    |_, bytes| send(to_queue(bytes)),
    |_, bytes| Command::Atomic(Box::new(Atomic { routes: vec![to_queue(bytes)], settles: Vec::new() })),
    |_, bytes| Command::PublishVia { which: COUNTER, input: vec![b'x'; bytes].into() },
];

fn to_queue(bytes: usize) -> Route {
    Route { batch: batch(&"x".repeat(bytes / 2)), ..route("", "q") }
}

/// A shard whose tail is over its limit, and whose spill does not end until the test allows it.
fn congested() -> System {
    let mut system = System::new(1, TAIL_BYTES);
    system.call_all([topic("t", 1), queue("q", QueueSettings::default())]);
    system.checkpoint();
    system.pump();
    system.hold_blobs = true;
    system.call_all([send(to_queue(2 * TAIL_BYTES as usize))]);
    system.out.clear();
    system
}

fn submit_all(system: &mut System, connection: u64, commands: impl IntoIterator<Item = Command>) {
    (0..).zip(commands).for_each(|(request_id, command)| system.submit(ShardId::META, connection, request_id, command));
    system.pump();
}

fn is_stored(reply: &Reply) -> bool {
    use Reply::{Committed, Coordinated, Published, Routed};
    matches!(reply, Published(Ok(_)) | Routed(Ok(_)) | Committed(Ok(_)) | Coordinated(Ok(_)))
}

/// Whether each reply so far reports success.
fn outcomes(system: &mut System) -> Vec<bool> {
    replies(system).iter().map(|(_, reply)| is_stored(reply)).collect()
}

fn last_notice(system: &System) -> Option<Notice> {
    system.out.iter().rev().find_map(|out| if let Out::Notice(_, notice) = out { Some(*notice) } else { None })
}

#[test]
fn a_long_line_pauses_its_sender_and_refuses_nothing() {
    for carrier in CARRIERS {
        let mut system = congested();
        let records = vec![carrier(&system, MIB / 2); 10];
        submit_all(&mut system, 2, [Command::Pipeline].into_iter().chain(records).chain([Command::Barrier]));
        let pause = last_notice(&system);
        assert!(
            matches!(pause, Some(Notice::Pause { parked_bytes, .. }) if parked_bytes > 5 * MIB as u64),
            "{pause:?}"
        );
        system.hold_blobs = false;
        system.advance(100);
        assert_eq!(last_notice(&system), Some(Notice::Resume { shard: ShardId::META }));
        assert_eq!(outcomes(&mut system), [true; 10]);
    }
}

/// Like `congested`, with the queues `fast` and `slow`, which wait for 0 ms and for 100 ms.
fn congested_with_waits() -> System {
    let mut system = congested();
    system.hold_blobs = false;
    system.advance(100);
    for (name, wait_ms) in [("fast", 0), ("slow", 100)] {
        let ledger = crate::ledger::queue::Settings { overload_wait_ms: Some(wait_ms), ..Default::default() };
        system.call_all([queue(name, QueueSettings { ledger: ledger.into(), ..QueueSettings::default() })]);
    }
    system.crash(usize::MAX);
    system.checkpoint();
    system.pump();
    system.hold_blobs = true;
    system.call_all([send(to_queue(2 * TAIL_BYTES as usize))]);
    system.out.clear();
    system
}

fn promised(queues: &[&'static str], promise: Promise) -> Command {
    send(Route { keys: queues.iter().map(|name| (*name).into()).collect(), promise, ..route("", "small") })
}

fn refused(system: &mut System) -> Vec<u64> {
    let replies = replies(system);
    assert!(replies.iter().all(|(_, reply)| overload::is_refusal(reply)), "{replies:?}");
    replies.into_iter().map(|(request_id, _)| request_id).collect()
}

#[test]
fn a_publish_is_refused_after_the_longest_wait_of_its_destinations_and_is_never_stored() {
    let mut system = congested_with_waits();
    let Command::Publish(publish) = CARRIERS[0](&system, 10) else { unreachable!() };
    let commands = [
        Command::Pipeline,
        promised(&["fast", "slow"], Promise::Answer),
        promised(&["fast"], Promise::Answer),
        overload::publish_within(publish, Some(50)),
        promised(&["fast"], Promise::Storage),
        promised(&["fast", "q"], Promise::Answer),
    ];
    submit_all(&mut system, 2, commands);
    for (ms, request_ids) in [(1, &[2][..]), (48, &[]), (1, &[3]), (49, &[]), (1, &[1]), (10_000, &[])] {
        system.advance(ms);
        assert_eq!(refused(&mut system), request_ids);
    }
    system.hold_blobs = false;
    system.advance(100);
    assert_eq!(outcomes(&mut system), [true, true]);
    assert_eq!([system.take_all("fast").len(), system.take_all("slow").len()], [2, 0]);
    assert!(system.read_all("t", 0).is_empty());
}

#[test]
fn a_route_by_the_name_of_a_topic_has_its_wait_with_any_number_of_partitions() {
    let mut system = System::new(1, TAIL_BYTES);
    for (name, partition_count) in [("one", 1), ("two", 2)] {
        let stored = [(overload::WAIT.into(), "7".into())].into_iter().collect();
        declare(&mut system, name, partition_count, TopicSettings { stored, ..TopicSettings::default() });
        let probe = Box::new(overload::Probe::of(&promised(&[name], Promise::Answer)));
        assert_eq!(system.call(Command::DescribeQueues(QueueQuery::Wait(probe))), Reply::Done(Ok(7)), "{name}");
    }
}

#[test]
fn a_long_line_of_other_senders_neither_pauses_nor_keeps_a_sender_that_fails_fast() {
    let mut system = congested_with_waits();
    submit_all(&mut system, 2, [Command::Pipeline, send(to_queue(MIB))]);
    system.out.clear();
    let large = |bytes| send(Route { keys: vec!["slow".into()], promise: Promise::Answer, ..to_queue(bytes) });
    submit_all(&mut system, 3, [Command::Pipeline, large(MIB)]);
    assert_eq!(last_notice(&system), None);
    submit_all(&mut system, 3, [large(4 * MIB), Command::Barrier]);
    assert!(matches!(last_notice(&system), Some(Notice::Pause { .. })));
    system.advance(100);
    assert_eq!(last_notice(&system), Some(Notice::Resume { shard: ShardId::META }));
    assert_eq!(refused(&mut system).len(), 2);
}

#[test]
fn a_sender_that_cannot_pause_parks_one_message_of_any_size_and_no_more() {
    let mut system = congested();
    submit_all(&mut system, 2, [send(to_queue(5 * MIB)), send(to_queue(10))]);
    assert_eq!(replies(&mut system), [(1, Refusal::BUSY.reply(&send(to_queue(10))))]);
}

#[test]
fn the_records_of_closed_connections_stay_in_line_only_within_a_bound() {
    let mut system = congested();
    for connection in [2, 3] {
        submit_all(&mut system, connection, [Command::Pipeline, send(to_queue(3 * MIB)), Command::Gone]);
    }
    assert_eq!(outcomes(&mut system), [false]);
    system.hold_blobs = false;
    system.advance(100);
    assert_eq!(outcomes(&mut system), [true]);
}

#[test]
fn no_record_overtakes_a_refused_record_before_the_barrier() {
    for carrier in CARRIERS {
        let mut system = congested();
        system.hold_blobs = false;
        system.advance(100);
        let record = carrier(&system, 10);
        system.tell_capacity(false);
        submit_all(&mut system, 2, [Command::Pipeline, record.clone()]);
        assert!(matches!(last_notice(&system), Some(Notice::Pause { .. })));
        system.tell_capacity(true);
        submit_all(&mut system, 2, [record.clone()]);
        submit_all(&mut system, 3, [Command::Pipeline, record.clone()]);
        submit_all(&mut system, 2, [Command::Barrier, record]);
        assert_eq!(outcomes(&mut system), [false, false, true, true]);
    }
}

#[test]
fn coordinators_and_declarations_wait_for_the_spill_behind_a_large_message() {
    let mut system = congested();
    let count = |input: &'static str| Command::Coordinator { which: COUNTER, input: input.into() };
    submit_all(&mut system, 2, [count("a"), count("?a"), topic("u", 1)]);
    assert_eq!(replies(&mut system), []);
    submit_all(&mut system, 3, [count("?a")]);
    assert_eq!(replies(&mut system), [(0, Reply::Coordinated(Ok("0".into())))], "a read of another holder passes");
    system.hold_blobs = false;
    system.advance(100);
    let answers = replies(&mut system);
    assert!(answers.contains(&(1, Reply::Coordinated(Ok("1".into())))), "{answers:?}");
    assert!(answers.iter().any(|answer| matches!(answer, (2, Reply::Declared(Ok(_))))), "{answers:?}");
}

#[test]
fn one_shard_may_use_the_volatile_memory_that_the_other_shards_leave() {
    let config = ShardConfig { volatile_bytes_max: MIB as u64, ..ShardConfig::default() };
    let mut other_shard = config.volatile_used.part();
    let mut system = System::with(1, config);
    system.call_all([queue("q", QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() })]);
    let mut is_taken =
        || matches!(system.call(send(to_queue(MIB / 2))), Reply::Routed(Ok(routed)) if routed.refused == 0);
    other_shard.report(MIB as u64 / 2);
    assert!(!is_taken());
    drop(other_shard);
    assert!(is_taken());
}

#[test]
fn one_users_volatile_queues_leave_capacity_for_another_user() {
    let mut system = System::with(1, ShardConfig { volatile_bytes_max: MIB as u64, ..ShardConfig::default() });
    for name in ["eve", "ann"] {
        let ctx = Ctx { principal: Principal::trusted(name), ..ctx(1) };
        let settings = QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() };
        system.submit_as(ShardId::META, &ctx, 1, queue(name, settings));
    }
    let is_taken = |system: &mut System, queue| {
        let reply = system.call(send(Route { batch: batch(&"x".repeat(500)), ..route("", queue) }));
        matches!(reply, Reply::Routed(Ok(routed)) if routed.refused == 0)
    };
    while is_taken(&mut system, "eve") {}
    for _ in 0..500 {
        assert!(is_taken(&mut system, "ann") && system.take_from("ann", true).is_some());
    }
    assert!(!is_taken(&mut system, "eve"));
}
