// SPDX-License-Identifier: Apache-2.0
//! Fetch memory: every way to get a large answer from a shard, from memory and from storage.

use super::client::{WRITER, declare, publish, queue, route, send, spill};
use super::system::{Out, System};
use crate::api::command::{Isolation, Read, TopicSettings};
use crate::api::demand::deliveries_memory_bytes;
use crate::api::find::{Find, TermKind};
use crate::api::lease::{Acquire, Source};
use crate::api::query::QueueQuery;
use crate::api::queue::{Consume, Credit, Demand, Notice, Peek, QueueSettings, Route};
use crate::ledger::queue::{ConsumerId, RecordState};
use crate::{Command, Reply};
use model::batch::{Batch, NewRecord, build};
use model::{Offset, PartitionId, RequestId, ShardId};

const RECORD_BYTES: u64 = 100_000;
const RESERVATION: u64 = 99;

/// The bytes are in a header, which the queues' own limits do not count.
fn large() -> Batch {
    let headers = vec![("h".into(), Some(vec![7; RECORD_BYTES as usize].into()))];
    build(&[NewRecord { key: Some("k".into()), headers, ..NewRecord::default() }], WRITER.numbering())
}

/// A topic and the queue `q` with one large record each, and more queues than a free reply can list.
fn filled() -> (System, PartitionId) {
    let mut system = System::new(1, 1 << 22);
    let place = declare(&mut system, "topic", 1, TopicSettings::default())[0];
    publish(&mut system, place, large());
    system.call_all([queue("q", QueueSettings::default()), send(Route { batch: large(), ..route("", "q") })]);
    system.call_all((0..5).map(|number| queue(&format!("{number:0250}"), QueueSettings::default())));
    (system, place.partition)
}

fn consume(available_bytes: u64) -> Command {
    let queue = "q".into();
    let consumer = ConsumerId(1);
    let records_max = None;
    let pool = None;
    let priority = 0;
    let no_ack = false;
    let exclusive = false;
    Command::Consume(Consume { queue, consumer, priority, no_ack, exclusive, records_max, pool, available_bytes })
}

fn fetches(partition: PartitionId) -> [Command; 7] {
    let isolation = Isolation::High;
    let term = "k".into();
    let times_ms = i64::MIN..=i64::MAX;
    let find = Find { partition, kind: TermKind::Key, term, times_ms, before: None, records_max: 1, bytes_max: 1 };
    let poll = Acquire::plain("g".into(), vec![Source::Partition(partition)], 1_000);
    [
        Command::Read(Read { partition, from: Offset(0), bytes_max: 1, isolation, leader_epoch: None, watch: None }),
        Command::Find(Box::new(find)),
        Command::Acquire(Box::new(Acquire { bytes_max: 1, ..poll })),
        Command::Take { queue: "q".into(), no_ack: true },
        Command::DescribeQueues(QueueQuery::Queues { from: PartitionId(0) }),
        consume(1),
        Command::Peek(Peek { queue: "q".into(), state: RecordState::Ready, after: None }),
    ]
}

fn starve(system: &mut System) {
    system.out.clear();
    system.members[0].shard.set_spare_bytes(0);
}

fn run(system: &mut System, connection: u64, request_id: u64, command: Command) -> Vec<Out> {
    system.submit(ShardId::META, connection, request_id, command);
    system.pump();
    system.pump();
    std::mem::take(&mut system.out)
}

fn memory_bytes(out: &[Out]) -> u64 {
    let of = |out: &Out| match out {
        Out::Reply(.., reply) => reply.memory_bytes(),
        Out::Deliver(_, deliveries) => deliveries_memory_bytes(deliveries),
        Out::Wake(..) | Out::Notice(..) | Out::Fatal => 0,
    };
    out.iter().map(of).sum()
}

fn demands(out: &[Out]) -> Vec<(u64, Demand)> {
    let of = |out: &Out| if let Out::Notice(to, Notice::Demand(demand)) = out { Some((to.0, *demand)) } else { None };
    out.iter().filter_map(of).collect()
}

fn reserve(system: &mut System, (connection, demand): (u64, Demand)) -> Vec<Out> {
    let out = run(system, connection, RESERVATION, Command::Reserved { demand: demand.number, bytes: demand.bytes });
    let end = out.iter().position(|out| matches!(out, Out::Reply(_, RequestId(RESERVATION), Reply::Done(Ok(_)))));
    assert_eq!(memory_bytes(&out[end.expect("the reservation ends")..]), 0, "the reservation outlasts its answers");
    assert!(memory_bytes(&out) <= demand.bytes, "{} > {demand:?}", memory_bytes(&out));
    out
}

#[test]
fn no_large_answer_leaves_without_a_reservation() {
    for (is_spilled, at) in [false, true].into_iter().flat_map(|is_spilled| (0..7).map(move |at| (is_spilled, at))) {
        let (mut system, partition) = filled();
        if is_spilled {
            spill(&mut system);
        }
        starve(&mut system);
        let command = fetches(partition)[at].clone();
        let mut out = run(&mut system, 2, 1, command.clone());
        assert_eq!((memory_bytes(&out), demands(&out).len()), (0, 1), "{command:?}");
        // Searches and polls learn their size from the read, which has its own bound.
        if !matches!(command, Command::Find(_) | Command::Acquire(_)) {
            assert_eq!(system.members[0].shard.stats().cold_read_bytes, 0, "{command:?}");
        }
        out = reserve(&mut system, demands(&out)[0]);
        assert!(memory_bytes(&out) > 1_000 && demands(&out).is_empty(), "{command:?}: {:?}", demands(&out));
    }
}

#[test]
fn a_connection_that_leaves_gets_its_replies_and_keeps_no_demand() {
    for at in 0..7 {
        let (mut system, partition) = filled();
        starve(&mut system);
        let mut out = run(&mut system, 2, 1, fetches(partition)[at].clone());
        let demand = demands(&out)[0];
        out.extend(run(&mut system, 2, 0, Command::Gone));
        assert_eq!(out.iter().filter(|out| matches!(out, Out::Reply(_, RequestId(1), _))).count(), 1);
        assert_eq!(memory_bytes(&reserve(&mut system, demand)), 0);
    }
}

#[test]
fn a_connection_that_leaves_during_a_slow_sync_leaves_no_report_behind() {
    let (mut system, _) = filled();
    system.hold_wal = true;
    run(&mut system, 1, 1, queue("not durable yet", QueueSettings::default()));
    starve(&mut system);
    for connection in [2, 3] {
        let list = Command::DescribeQueues(QueueQuery::Queues { from: PartitionId(0) });
        let (_, demand) = demands(&run(&mut system, connection, 1, list))[0];
        let reserved = Command::Reserved { demand: demand.number, bytes: demand.bytes };
        assert!(run(&mut system, connection, RESERVATION, reserved).is_empty(), "the report waits for the sync");
    }
    run(&mut system, 2, 0, Command::Gone);
    system.hold_wal = false;
    system.pump();
    let is_large = |connection| {
        let size = |out: &Out| match out {
            Out::Reply(to, RequestId(1), reply) if to.0 == connection => Some(reply.memory_bytes() > 0),
            _ => None,
        };
        system.out.iter().filter_map(size).collect::<Vec<_>>()
    };
    assert_eq!([is_large(2), is_large(3)], [[false], [true]]);
}

#[test]
fn idle_consumers_demand_nothing_and_starving_consumers_keep_their_order() {
    let mut system = System::new(1, 1 << 22);
    system.call_all([queue("q", QueueSettings::default())]);
    starve(&mut system);
    for connection in 2..9 {
        assert_eq!(demands(&run(&mut system, connection, 1, consume(1 << 20))), []);
    }
    for connection in [2, 3, 4] {
        let demands = demands(&run(&mut system, 1, 1, send(route("", "q"))));
        assert!(matches!(demands[..], [(to, _)] if to == connection), "one record stirs one consumer: {demands:?}");
        let out = reserve(&mut system, demands[0]);
        assert!(matches!(&out[0], Out::Deliver(to, _) if to.0 == connection), "{out:?}");
    }
}

#[test]
fn spare_memory_is_spent_once() {
    let (mut system, partition) = filled();
    system.members[0].shard.set_spare_bytes(5 * RECORD_BYTES / 2);
    let served =
        (2..9).filter(|connection| memory_bytes(&run(&mut system, *connection, 1, fetches(partition)[0].clone())) > 0);
    assert_eq!(served.count(), 2);
}

#[test]
fn a_record_beyond_the_credit_does_not_raise_the_credit() {
    let mut system = System::new(1, 1 << 22);
    system.call_all([queue("q", QueueSettings::default())]);
    let large = Route { batch: super::client::batch(&"x".repeat(50_000)), ..route("", "q") };
    system.call_all([send(large), send(route("", "q")), send(route("", "q"))]);
    let out = run(&mut system, 2, 1, consume(1));
    let Some(Out::Deliver(_, first)) = out.last() else { panic!("{out:?}") };
    let credit = Credit::Capacity { consumer: ConsumerId(1), bytes: first[0].available_bytes.into() };
    let out = run(&mut system, 2, 0, Command::Credit(credit));
    assert!(matches!(&out[..], [Out::Deliver(_, next)] if next.len() == 1), "{out:?}");
}
