// SPDX-License-Identifier: Apache-2.0
//! Every way into a full queue that rejects publishes: the queue delivers exactly the acknowledged records.

use super::client::{batch, binding, exchange, queue, route, send, topic};
use super::system::{System, ctx};
use super::transactions::Client;
use crate::api::command::Command;
use crate::api::error::PublishError;
use crate::api::queue::{Atomic, DeadLetter, Lifetime, Promise, QueueSettings, Route, Routed};
use crate::api::reply::Reply;
use crate::api::transaction::Marker;
use crate::ledger::queue::{Overflow, Settings};
use std::sync::Arc;

/// The queue `q` holds one record, and is bound to the exchange `r` and the topic `t`. Partition `n` lies on shard `n`.
fn bound(life: Lifetime, overflow: Overflow) -> System {
    let mut system = System::new(2, 1 << 20);
    let ledger = Arc::new(Settings { records_max: Some(1), overflow, ..Settings::default() });
    let settings = QueueSettings { life, ledger, ..QueueSettings::default() };
    system.call_all([topic("t", 2), exchange("r"), queue("q", settings)]);
    system.call_all(["t", "r"].map(|source| Command::Bind(binding(source, "q"))));
    system
}

fn systems() -> impl Iterator<Item = System> {
    let with = |life| [Overflow::Reject, Overflow::RejectToDeadLetters].map(|overflow| bound(life, overflow));
    [Lifetime::Durable, Lifetime::Volatile].into_iter().flat_map(with)
}

fn answered(to: &str) -> Route {
    Route { promise: Promise::Answer, batch: batch("x"), ..route(to, "q") }
}

fn delayed(to: &str) -> Route {
    Route { delay_ms: Some(100), insists_on_delay: true, ..answered(to) }
}

fn fill(system: &mut System) {
    system.call_all([send(route("", "q"))]);
}

fn is_refused(system: &mut System, partition: usize) -> bool {
    system.append("t", partition, "x") == Some(Reply::Published(Err(PublishError::QueueFull)))
}

#[test]
fn a_writer_that_waits_for_its_reply_is_refused_and_nothing_is_stored() {
    let refused = Routed { queues: 0, refused: 1 };
    for mut system in systems() {
        fill(&mut system);
        for route in ["", "r", "t"].into_iter().flat_map(|to| [answered(to), delayed(to)]) {
            assert_eq!(system.call(send(route.clone())), Reply::Routed(Ok(refused)), "{route:?}");
            let commit = Command::Atomic(Box::new(Atomic { routes: vec![route], settles: Vec::new() }));
            assert_eq!(system.call(commit), Reply::Committed(Ok(vec![refused])));
        }
        assert!(is_refused(&mut system, 0));
        system.advance(1_000);
        assert_eq!(system.take_all("q"), ["q"]);
        assert!((0..2).all(|partition| system.read_all("t", partition).is_empty()));
        assert!(!is_refused(&mut system, 0));
    }
}

#[test]
fn an_acknowledged_record_waits_beyond_the_limit() {
    let ways: [fn(&mut System); 7] = [
        |system| system.call_all([send(delayed("")), send(route("", "q"))]),
        |system| system.call_all([send(delayed("t")), send(route("", "q"))]),
        |system| {
            let ledger = Arc::new(Settings { ttl_ms: Some(100), has_dead_letters: true, ..Settings::default() });
            let dead_letter = Some(DeadLetter { topic: "r".into(), key: None });
            system.call_all([queue("x", QueueSettings { ledger, dead_letter, ..QueueSettings::default() })]);
            system.call_all([send(route("", "x")), send(route("", "q"))]);
        },
        |system| {
            fill(system);
            system.decide(&ctx(1), [send(route("r", "x"))]);
        },
        |system| {
            fill(system);
            assert!(!is_refused(system, 1));
        },
        |system| commit_after_filling(system, 0),
        |system| commit_after_filling(system, 1),
    ];
    for (number, way) in ways.into_iter().enumerate() {
        for mut system in systems() {
            way(&mut system);
            system.advance(1_000);
            assert_eq!(system.take_all("q"), ["q", "x"], "way {number}");
        }
    }
}

fn commit_after_filling(system: &mut System, partition: usize) {
    let mut client = Client::begin(system, "a", true);
    client.write(system, partition, "x");
    fill(system);
    client.end(system, Marker::Commit);
}

#[test]
fn delayed_records_count_against_the_limit_of_their_queue() {
    let mut system = bound(Lifetime::Durable, Overflow::Reject);
    for (queues, refused) in [(1, 0), (0, 1)] {
        assert_eq!(system.call(send(delayed(""))), Reply::Routed(Ok(Routed { queues, refused })));
    }
}

#[test]
fn another_shard_refuses_for_as_long_as_the_full_queue_is_bound() {
    let delete = Command::DeleteQueue { name: "q".into(), if_unused: false, if_empty: false };
    let take = Command::Take { queue: "q".into(), no_ack: true };
    for (command, delay_ms) in [(take, 0), (Command::Unbind(binding("t", "q")), 1_000), (delete, 3_000)] {
        let mut system = bound(Lifetime::Durable, Overflow::Reject);
        assert!(!is_refused(&mut system, 1));
        for _ in 0..10 {
            assert!(is_refused(&mut system, 1));
            system.advance(1_000);
        }
        system.call_all([command]);
        system.advance(delay_ms);
        assert!(!is_refused(&mut system, 1), "after {delay_ms} ms");
    }
}

#[test]
fn another_shard_refuses_until_the_last_full_queue_has_capacity() {
    let mut system = bound(Lifetime::Durable, Overflow::Reject);
    let ledger = Arc::new(Settings { records_max: Some(1), overflow: Overflow::Reject, ..Settings::default() });
    let second = queue("p", QueueSettings { ledger, ..QueueSettings::default() });
    system.call_all([second, Command::Bind(binding("t", "p"))]);
    assert!(!is_refused(&mut system, 1));
    for queue in ["q", "p"] {
        assert!(is_refused(&mut system, 1), "{queue} is still full");
        system.call_all([Command::Take { queue: queue.into(), no_ack: true }]);
    }
    assert!(!is_refused(&mut system, 1));
}
