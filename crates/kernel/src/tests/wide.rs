// SPDX-License-Identifier: Apache-2.0
//! Publishes to thousands of queues.

use super::client::{batch, binding, exchange, queue, route, send};
use super::system::{Out, System, ctx};
use crate::Reply;
use crate::api::command::Command;
use crate::api::queue::{Consume, Lifetime, QueueError, QueueSettings, Route, Routed};
use crate::ledger::queue::{ConsumerId, Settings};
use crate::shard::ShardConfig;
use model::{RequestId, ShardId};
use std::sync::Arc;

const WIDE: u32 = 2_100;

/// Submits without ending the drain, because the checks after each drain visit every queue.
fn post(system: &mut System, connection: u64, command: Command) {
    system.members[0].shard.submit(system.now, &ctx(connection), RequestId(0), command);
}

/// Queues named by number and bound to `r`. The first `durable` queues are durable.
fn bound(count: u32, durable: u32) -> System {
    let config = ShardConfig { volatile_bytes_max: 1 << 20, tail_bytes_max: 8 << 20, ..ShardConfig::default() };
    let mut system = System::with(1, config);
    post(&mut system, 1, exchange("r"));
    for number in 0..count {
        let life = if number < durable { Lifetime::Durable } else { Lifetime::Volatile };
        post(&mut system, 1, queue(&number.to_string(), QueueSettings { life, ..QueueSettings::default() }));
        post(&mut system, 1, Command::Bind(binding("r", &number.to_string())));
    }
    system.call_shard(ShardId::META, Command::Gone);
    system.out.clear();
    system
}

fn delete(name: &str) -> Command {
    Command::DeleteQueue { name: name.into(), if_unused: false, if_empty: false }
}

fn consume(name: &str) -> Command {
    let queue = name.into();
    let consumer = ConsumerId(1);
    let records_max = Some(20);
    let pool = None;
    let priority = 0;
    let no_ack = false;
    let exclusive = true;
    let available_bytes = 1 << 16;
    Command::Consume(Consume { queue, consumer, priority, no_ack, exclusive, records_max, pool, available_bytes })
}

fn accepted(queues: u32) -> Reply {
    Reply::Routed(Ok(Routed { queues, refused: 0 }))
}

#[test]
fn a_batch_is_charged_once_until_its_last_queue_lets_go() {
    let large = || send(Route { batch: batch(&"x".repeat(300_000)), ..route("r", "k") });
    assert_eq!(bound(WIDE, 0).call(large()), accepted(WIDE));
    let mut system = bound(3, 0);
    assert_eq!(system.call(large()), accepted(3));
    system.call_all([delete("0"), Command::Purge { queue: "1".into() }]);
    assert_eq!(system.call(large()), Reply::Routed(Ok(Routed { queues: 0, refused: 1 })));
    system.take_all("2");
    assert_eq!(system.call(large()), accepted(2));
}

#[test]
fn other_connections_pass_a_wide_publish_and_its_own_connection_stays_in_order() {
    let mut system = bound(WIDE, 600);
    let to_last = |text| send(Route { batch: batch(text), ..route("", "2099") });
    for command in [send(route("r", "first")), to_last("second"), send(route("r", "third")), Command::Gone] {
        post(&mut system, 1, command);
    }
    system.submit(ShardId::META, 2, 0, delete("2098"));
    system.submit(ShardId::META, 2, 0, to_last("other"));
    system.pump();
    let is_whole = |out: &&Out| matches!(out, Out::Reply(.., reply) if *reply == accepted(WIDE - 1));
    assert_eq!(system.out.iter().filter(is_whole).count(), 2);
    assert_eq!(system.take_all("2099"), ["other", "first", "second", "third"]);
    system.crash(0);
    assert_eq!(system.members[0].shard.stats().queue_ready, 2 * 600);
}

#[test]
fn a_wide_publish_ends_at_once_when_the_commands_behind_it_reach_their_bound() {
    let mut system = bound(WIDE, 0);
    post(&mut system, 1, send(route("r", "first")));
    post(&mut system, 1, send(Route { batch: batch(&"x".repeat(600_000)), ..route("", "nowhere") }));
    assert_eq!(system.members[0].shard.stats().queue_flow.published, u64::from(WIDE));
}

#[test]
fn every_consumer_gets_the_record_of_a_wide_act() {
    let mut system = bound(WIDE, 600);
    (0..WIDE).for_each(|number| post(&mut system, 2 + u64::from(number), consume(&number.to_string())));
    system.decide(&ctx(1), [send(route("r", "a"))]);
    assert_eq!(system.out.iter().filter(|out| matches!(out, Out::Deliver(..))).count(), WIDE as usize);
}

#[test]
fn a_failed_log_answers_a_wide_publish_and_the_commands_behind_it() {
    let mut system = bound(WIDE, 0);
    (0..2).for_each(|_| post(&mut system, 1, send(route("r", "a"))));
    system.fail_wal(0);
    let has_failed = |out: &&Out| matches!(out, Out::Reply(.., Reply::Routed(Err(QueueError::LogFailed))));
    assert_eq!(system.out.iter().filter(has_failed).count(), 2);
}

#[test]
fn a_queue_within_its_length_limit_reads_nothing_at_a_start() {
    let mut system = System::new(1, 1 << 20);
    let ledger = Arc::new(Settings { records_max: Some(2), ..Settings::default() });
    let to_queue = |text| send(Route { batch: batch(text), ..route("", "q") });
    system.call_all([queue("q", QueueSettings { ledger, ..QueueSettings::default() }), to_queue("a"), to_queue("b")]);
    system.checkpoint();
    system.pump();
    system.hold_blobs = true;
    system.crash(0);
    assert!(system.members[0].reads.is_empty());
    system.call_all([to_queue("c")]);
    assert!(!system.members[0].reads.is_empty());
    system.hold_blobs = false;
    assert_eq!(system.take_all("q"), ["b", "c"]);
}
