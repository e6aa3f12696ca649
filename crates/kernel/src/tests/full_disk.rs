// SPDX-License-Identifier: Apache-2.0
//! The steps of consumers and of volatile traffic, for each way in which a disk can be full.

use super::client::{batch, binding, declare, exchange, queue, route, send};
use super::counter::COUNTER;
use super::system::{Out, System};
use crate::api::command::{Command, TopicSettings};
use crate::api::lease::{Acquire, Resolution, Resolve, Source, Start};
use crate::api::queue::{Atomic, Consume, Lease, Lifetime, QueueError, QueueSettings, Route, Settle, SettleAction};
use crate::api::reply::Reply;
use crate::ledger::queue::ConsumerId;
use model::ShardId;
use model::storage::WalDone;

const TAIL_BYTES_MAX: u64 = 1 << 18;
/// Far more acknowledgements than the tail has pages.
const BACKLOG: usize = 200;

#[derive(Clone, Copy, Debug)]
enum Fullness {
    /// Spills fail, and records and key-value pairs have taken all the room that they may.
    Tail,
    /// The WAL cannot prepare another slot.
    Log,
}

/// The queue `q` and the topic `t` hold records, and the disk is full.
fn full(fullness: Fullness) -> System {
    let mut system = System::new(1, TAIL_BYTES_MAX);
    declare(&mut system, "t", 1, TopicSettings { retention_ms: None, ..TopicSettings::default() });
    system.call_all([exchange("r"), queue("q", QueueSettings::default()), queue("f", QueueSettings::default())]);
    system.append("t", 0, "record");
    system.call_all((0..BACKLOG).map(|_| send(route("", "q"))));
    system.members[0].blobs.no_space = true;
    let filler = || send(Route { batch: batch(&"x".repeat(1_000)), ..route("", "f") });
    match fullness {
        Fullness::Log => system.tell_wal(0, WalDone::Capacity { is_there: false, left_bytes: TAIL_BYTES_MAX }),
        Fullness::Tail => {
            while system.call_shard(ShardId::META, filler()) != Some(Reply::Routed(Err(QueueError::StorageFull))) {
                system.advance(50);
            }
            let pair = || Command::Coordinator { which: COUNTER, input: "note".into() };
            while matches!(system.call(pair()), Reply::Coordinated(Ok(_))) {}
        }
    }
    assert_eq!(system.call(filler()), Reply::Routed(Err(QueueError::StorageFull)));
    system
}

fn consume(queue: &str) -> Command {
    let queue = queue.into();
    let consumer = ConsumerId(1);
    let records_max = Some(1);
    let pool = None;
    let priority = 0;
    let no_ack = false;
    let exclusive = false;
    let available_bytes = 1 << 20;
    Command::Consume(Consume { queue, consumer, priority, no_ack, exclusive, records_max, pool, available_bytes })
}

fn delivered(system: &System) -> Vec<Lease> {
    let deliveries = system.out.iter().filter_map(|out| if let Out::Deliver(_, all) = out { Some(all) } else { None });
    deliveries.flatten().map(|delivery| delivery.lease).collect()
}

#[test]
fn a_consumer_drains_a_queue_one_acknowledgement_at_a_time() {
    for fullness in [Fullness::Tail, Fullness::Log] {
        let mut system = full(fullness);
        system.call_all([consume("q")]);
        for number in 0..BACKLOG {
            let settle = Settle { leases: delivered(&system), how: SettleAction::Ack };
            assert_eq!(settle.leases.len(), 1, "{fullness:?}: delivery {number}");
            match number {
                0 => system.call_all([Command::Atomic(Box::new(Atomic { routes: Vec::new(), settles: vec![settle] }))]),
                _ => drop(system.call_shard(ShardId::META, Command::Settle(settle))),
            }
        }
        system.advance(1_100);
        system.pump();
        system.crash(0);
        system.members[0].blobs.no_space = false;
        assert_eq!(system.take_all("q"), [""; 0], "{fullness:?}");
    }
}

#[test]
fn a_new_group_leases_and_acknowledges() {
    for fullness in [Fullness::Tail, Fullness::Log] {
        let mut system = full(fullness);
        let sources = vec![Source::Partition(system.placement("t", 0).partition)];
        let poll = Acquire { start: Start::First, ..Acquire::plain("g".into(), sources, 1_000) };
        let Reply::Acquired(Ok(acquired)) = system.call(Command::Acquire(Box::new(poll))) else {
            panic!("{fullness:?}")
        };
        let resolve = Resolve::each("g".into(), vec![acquired.records[0].receipt], Resolution::Ack);
        assert_eq!(system.call(Command::Resolve(Box::new(resolve))), Reply::Resolved(Ok(vec![Ok(())])));
    }
}

#[test]
fn a_volatile_queue_is_declared_bound_filled_and_consumed_without_any_capacity() {
    for fullness in [Fullness::Tail, Fullness::Log] {
        let mut system = full(fullness);
        system.tell_capacity(false);
        let volatile = QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() };
        system.call_all([queue("v", volatile), Command::Bind(binding("r", "v")), consume("v"), send(route("r", "k"))]);
        assert_eq!(delivered(&system).len(), 1, "{fullness:?}");
    }
}

#[test]
fn a_full_disk_regains_the_space_of_a_run_that_is_only_partly_consumed() {
    const MESSAGE_BYTES: usize = 100_000;
    let mut system = System::new(1, 4 << 20);
    system.call(queue("q", QueueSettings::default()));
    let message = || send(Route { batch: batch(&"x".repeat(MESSAGE_BYTES / 2)), ..route("", "q") });
    // The disk lacks only the space of three messages, at the moment when the reserve falls due.
    let stats = |system: &System| system.members[0].shard.stats();
    let mut count = 0;
    while !stats(&system).reserve_in_use {
        assert!(count < 1_000, "the disk never fills");
        system.members[0].blobs.capacity = Some((6 << 20) + 12 * MESSAGE_BYTES as u64);
        system.call_all((0..15).map(|_| message()));
        super::client::spill(&mut system);
        count += 15;
    }
    assert_eq!(system.call(message()), Reply::Routed(Err(QueueError::StorageFull)));
    (0..10).for_each(|_| assert!(system.take_from("q", true).is_some()));
    (0..10).for_each(|_| system.advance(1_000));
    system.call_all([message()]);
    assert_eq!(system.take_all("q").len(), count - 10 + 1);
}
