// SPDX-License-Identifier: Apache-2.0
//! Order by key and batches, against a plain model of what consumers may see.

use super::client::{WRITER, queue, route, send, spill};
use super::system::{Out, System};
use crate::api::command::Command;
use crate::api::queue::{
    Consume, Credit, Delivery, Lease, Pool, QueueError, QueueSettings, Route, Settle, SettleAction,
};
use crate::api::reply::Reply;
use crate::ledger::queue::{Batching, ConsumerId, Settings};
use model::ShardId;
use model::batch::{NewRecord, Record, build};
use model::random::Random;
use std::collections::{BTreeMap, BTreeSet};

const CONSUMER: ConsumerId = ConsumerId(1);

fn system_with(ledger: Settings) -> System {
    let mut system = System::new(1, 64 << 20);
    system.call_all([queue("q", QueueSettings { ledger: ledger.into(), ..QueueSettings::default() })]);
    system
}

fn ordered() -> Settings {
    Settings { order_by_key: true, ..Settings::default() }
}

fn tell(system: &mut System, connection: u64, command: Command) {
    system.submit(ShardId::META, connection, 9, command);
    system.pump();
}

fn records(keys: impl IntoIterator<Item = u8>, bytes: usize) -> Route {
    let record =
        |key: u8| NewRecord { key: Some(vec![key].into()), value: Some(vec![0; bytes].into()), ..NewRecord::default() };
    Route { batch: build(&keys.into_iter().map(record).collect::<Vec<_>>(), WRITER.numbering()), ..route("", "q") }
}

fn publish(system: &mut System, keys: impl IntoIterator<Item = u8>) {
    tell(system, 100, send(records(keys, 8)));
}

fn consumer(records_max: Option<u32>) -> Consume {
    let queue = "q".into();
    let available_bytes = 1 << 40;
    Consume {
        queue,
        consumer: CONSUMER,
        priority: 0,
        no_ack: false,
        exclusive: false,
        records_max,
        pool: None,
        available_bytes,
    }
}

fn consume_batches(system: &mut System, connection: u64, consume: Consume, (size, wait_ms): (u16, u32)) {
    let batching = Batching { records: size.try_into().unwrap(), wait_ms };
    let available_bytes = consume.available_bytes;
    tell(system, connection, Command::Consume(Consume { available_bytes: 0, ..consume }));
    tell(system, connection, Command::Credit(Credit::Batches { consumer: CONSUMER, batching, available_bytes }));
}

fn deliveries(system: &mut System) -> Vec<(u64, Delivery)> {
    let mut all = Vec::new();
    for out in system.out.drain(..) {
        if let Out::Deliver(connection, deliveries) = out {
            all.extend(deliveries.into_iter().map(|delivery| (connection.0, delivery)));
        }
    }
    all
}

fn offsets(deliveries: &[(u64, Delivery)]) -> Vec<u64> {
    deliveries.iter().map(|(_, delivery)| delivery.lease.handle.key).collect()
}

/// The sizes of the batches. Each batch must count down to 0.
fn sizes(deliveries: &[(u64, Delivery)]) -> Vec<usize> {
    let batches = deliveries.split_inclusive(|(_, delivery)| delivery.remaining == Some(0));
    let size = |batch: &[(u64, Delivery)]| {
        let countdown = batch.iter().map(|(connection, delivery)| (*connection, delivery.remaining));
        assert!(countdown.eq((0..batch.len() as u16).rev().map(|left| (batch[0].0, Some(left)))));
        batch.len()
    };
    batches.map(size).collect()
}

fn settle(system: &mut System, given: &[(u64, Delivery)], how: SettleAction) {
    for (connection, delivery) in given {
        system.submit(ShardId::META, *connection, 9, Command::Settle(Settle { leases: vec![delivery.lease], how }));
    }
    system.pump();
}

/// The unsettled records of each key, and the consumers' leases.
#[derive(Default)]
struct Model {
    count: u64,
    unsettled: BTreeMap<u8, BTreeSet<u64>>,
    held: BTreeMap<u64, (u64, u8, Lease)>,
    given: BTreeSet<u64>,
    has_crashed: bool,
}

impl Model {
    fn observe(&mut self, system: &mut System) {
        // The records of the current batch.
        let mut batch = BTreeSet::new();
        for (connection, delivery) in deliveries(system) {
            let offset = delivery.lease.handle.key;
            let key = Record::of(&delivery.record, 0).unwrap().key.unwrap()[0];
            let unsettled = &self.unsettled[&key];
            assert!(unsettled.contains(&offset), "{offset} is settled");
            assert!(unsettled.range(..offset).all(|earlier| batch.contains(earlier)), "{offset} overtakes its key");
            let mut others = unsettled.iter().filter(|other| self.held.contains_key(other));
            assert!(others.all(|other| batch.contains(other)), "the key of {offset} is held twice");
            let was_given = !self.given.insert(offset);
            assert!(delivery.redelivered == was_given || (self.has_crashed && !was_given), "the flag of {offset}");
            self.held.insert(offset, (connection, key, delivery.lease));
            batch.insert(offset);
            if delivery.remaining.unwrap_or(0) == 0 {
                batch.clear();
            }
        }
        crate::invariants::shard(&system.members[0].shard).unwrap();
    }

    fn settle(&mut self, system: &mut System, offset: u64, how: SettleAction) {
        let (connection, key, lease) = self.held.remove(&offset).unwrap();
        if how != SettleAction::Release {
            self.unsettled.get_mut(&key).unwrap().remove(&offset);
        }
        tell(system, connection, Command::Settle(Settle { leases: vec![lease], how }));
    }
}

fn run(seed: u64, ledger: Settings) {
    let mut system = system_with(ledger);
    let mut model = Model::default();
    let mut random = Random::new(seed);
    let mut below = |end: u64| random.u64() % end;
    let attach = |system: &mut System, connection: u64| {
        let consume = consumer(Some(1 + connection as u32 % 5));
        match connection % 3 {
            0 if seed.is_multiple_of(2) => consume_batches(system, connection, consume, (4, 2)),
            _ => tell(system, connection, Command::Consume(consume)),
        }
    };
    let key_count = 1 + below(24);
    (1..=16).for_each(|connection| attach(&mut system, connection));
    for _ in 0..300 {
        match below(100) {
            0..15 => {
                // Low keys are hot, so their chains overflow.
                let keys: Vec<u8> = (0..=below(30)).map(|_| below(key_count).min(below(key_count)) as u8).collect();
                for key in &keys {
                    model.unsettled.entry(*key).or_default().insert(model.count);
                    model.count += 1;
                }
                publish(&mut system, keys);
            }
            15..20 => {
                let connection = 1 + below(16);
                model.held.retain(|_, (by, ..)| *by != connection);
                tell(&mut system, connection, Command::Gone);
                attach(&mut system, connection);
            }
            20..22 => spill(&mut system),
            22 => {
                system.crash(usize::MAX);
                (model.held, model.has_crashed) = (BTreeMap::new(), true);
                (1..=16).for_each(|connection| attach(&mut system, connection));
            }
            23..28 => system.advance(1),
            _ if model.held.is_empty() => {}
            chance => {
                let offset = *model.held.keys().nth(below(model.held.len() as u64) as usize).unwrap();
                let how = match chance {
                    28..40 => SettleAction::Release,
                    40..45 => SettleAction::Reject,
                    _ => SettleAction::Ack,
                };
                model.settle(&mut system, offset, how);
            }
        }
        model.observe(&mut system);
    }
    // One key is stuck from now on. Every record of the other keys must arrive all the same.
    let stuck = model.held.values().next().map(|(_, key, _)| *key);
    while model.unsettled.iter().any(|(key, left)| Some(*key) != stuck && !left.is_empty()) {
        let next = |model: &Model| model.held.iter().find(|(_, (_, key, _))| Some(*key) != stuck).map(|(at, _)| *at);
        if next(&model).is_none() {
            system.advance(3);
            model.observe(&mut system);
        }
        let offset = next(&model).expect("a record of a free key stays behind");
        model.settle(&mut system, offset, SettleAction::Ack);
        model.observe(&mut system);
    }
}

#[test]
fn sixteen_consumers_never_hold_one_key_at_once_and_a_stuck_key_blocks_no_other() {
    for seed in 0..4 {
        let outcome = std::panic::catch_unwind(|| run(seed, ordered()));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

#[test]
#[should_panic(expected = "overtakes its key")]
fn the_model_catches_a_queue_that_ignores_its_keys() {
    run(1, Settings::default());
}

#[test]
fn an_ordered_queue_refuses_priorities_and_automatic_acknowledgement() {
    let mut system = system_with(ordered());
    let priorities = QueueSettings { ledger: ordered().into(), priority_max: 1, ..QueueSettings::default() };
    assert_eq!(system.call(queue("other", priorities)), Reply::Queue(Err(QueueError::Ordered)));
    let no_ack = Command::Consume(Consume { no_ack: true, ..consumer(None) });
    assert_eq!(system.call(no_ack), Reply::Done(Err(QueueError::Ordered)));
    assert_eq!(system.call(Command::Take { queue: "q".into(), no_ack: true }), Reply::Taken(Err(QueueError::Ordered)));
}

#[test]
fn a_take_obeys_the_order_and_an_expiry_frees_a_key() {
    let mut system = system_with(ordered());
    tell(&mut system, 100, send(Route { ttl_ms: Some(5), ..records([1], 8) }));
    publish(&mut system, [1, 1, 2]);
    system.advance(10);
    let taken = std::iter::from_fn(|| system.take_from("q", false)).map(|delivery| delivery.lease.handle.key);
    assert_eq!(taken.collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn a_batch_waits_for_its_size_or_its_time_and_leases_nothing_before() {
    let mut system = system_with(Settings::default());
    consume_batches(&mut system, 2, consumer(None), (3, 50));
    publish(&mut system, [1, 1]);
    system.advance(49);
    assert_eq!(sizes(&deliveries(&mut system)), [0; 0]);
    assert!(system.take_from("q", true).is_some());
    system.advance(1);
    assert_eq!(sizes(&deliveries(&mut system)), [1]);
    publish(&mut system, [1; 7]);
    assert_eq!(sizes(&deliveries(&mut system)), [3, 3]);
}

#[test]
fn a_batch_for_an_idle_consumer_leaves_before_its_first_record_expires() {
    for ttl_ms in [0, 20] {
        let mut system = system_with(Settings { ttl_ms: Some(ttl_ms), ..Settings::default() });
        consume_batches(&mut system, 2, consumer(None), (3, 50));
        publish(&mut system, [1, 1]);
        system.advance(ttl_ms / 2);
        assert_eq!(sizes(&deliveries(&mut system)), [2], "{ttl_ms}");
    }
}

#[test]
fn a_prefetch_below_the_size_makes_smaller_batches_without_a_wait() {
    let pooled = Consume { pool: Some(Pool { id: 1, records_max: 4 }), ..consumer(None) };
    for consume in [consumer(Some(4)), pooled] {
        let mut system = system_with(Settings::default());
        consume_batches(&mut system, 2, consume, (100, 60_000));
        publish(&mut system, [1; 9]);
        let first = deliveries(&mut system);
        settle(&mut system, &first[..3], SettleAction::Ack);
        assert_eq!((sizes(&first), deliveries(&mut system).len()), (vec![4], 0));
        settle(&mut system, &first[3..], SettleAction::Ack);
        assert_eq!(sizes(&deliveries(&mut system)), [4]);
    }
}

#[test]
fn a_batch_spans_disk_reads_and_stays_within_four_mebibytes() {
    for ledger in [Settings::default(), ordered()] {
        let mut system = system_with(ledger);
        (0..50).for_each(|key| tell(&mut system, 100, send(records([key], 200_000))));
        spill(&mut system);
        system.crash(usize::MAX);
        consume_batches(&mut system, 2, consumer(None), (30, 0));
        assert_eq!(sizes(&deliveries(&mut system)), [20, 20, 10]);
    }
}

#[test]
fn a_requeued_record_of_a_batch_waits_for_the_other_records_of_its_key() {
    let mut system = system_with(ordered());
    publish(&mut system, [1, 1, 1, 1]);
    consume_batches(&mut system, 2, consumer(None), (3, 0));
    tell(&mut system, 3, Command::Consume(consumer(None)));
    let batch = deliveries(&mut system);
    assert_eq!(offsets(&batch), [0, 1, 2]);
    settle(&mut system, &batch[..1], SettleAction::Release);
    settle(&mut system, &batch[1..2], SettleAction::Ack);
    assert_eq!(offsets(&deliveries(&mut system)), [0; 0]);
    settle(&mut system, &batch[2..], SettleAction::Ack);
    assert_eq!(offsets(&deliveries(&mut system))[0], 0);
}

#[test]
fn the_newer_fields_cross_between_nodes_and_leave_other_values_as_they_were() {
    assert_eq!(borsh::to_vec(&Settings::default()).unwrap(), [0; 11]);
    for settings in [ordered(), Settings { overload_wait_ms: Some(0), ttl_ms: Some(3), ..Settings::default() }] {
        assert_eq!(borsh::from_slice::<Settings>(&borsh::to_vec(&settings).unwrap()).unwrap(), settings);
    }
    let mut system = system_with(Settings::default());
    publish(&mut system, [1]);
    let plain = system.take_from("q", true).unwrap();
    let counted = Delivery { remaining: Some(3), ..plain.clone() };
    assert_eq!(borsh::to_vec(&counted).unwrap()[3..], borsh::to_vec(&plain).unwrap());
    assert_eq!(borsh::from_slice::<Delivery>(&borsh::to_vec(&counted).unwrap()).unwrap(), counted);
}
