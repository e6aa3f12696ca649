// SPDX-License-Identifier: Apache-2.0
//! A record keeps its origin wherever the record is stored, and no client can forge an origin.

use super::system::{Out, System};
use crate::api::command::{Command, Compaction, DeclareTopic, Isolation, Publish, Read, TopicSettings};
use crate::api::origin::Origin;
use crate::api::queue::{DeclareQueue, Route};
use crate::api::reply::Reply;
use crate::log::read::Walk;
use bytes::Bytes;
use model::batch::{Batch, CRC_START, NewRecord, Numbering, build};
use model::{Offset, PartitionId, ShardId, TopicId, crc};
use std::sync::Arc;

/// Neighbours of one origin are packed at a spill; neighbours of different origins must stay apart.
const ORIGINS: [Origin; 5] = [Origin(2), Origin(3), Origin(3), Origin::VERBATIM, Origin(255)];
/// Enough spills for a merge.
const ROUNDS: usize = 5;

fn ask(system: &mut System, command: Command) -> Reply {
    system.out.clear();
    system.submit(ShardId(0), 1, 1, command);
    system.pump();
    let Some(Out::Reply(.., reply)) = system.out.pop() else { panic!("no reply") };
    reply
}

fn batch(keys: &[&str], numbering: Numbering) -> Batch {
    let record =
        |key: &&str| NewRecord { key: Some(key.to_string().into()), value: Some("v".into()), ..NewRecord::default() };
    build(&keys.iter().map(record).collect::<Vec<_>>(), numbering)
}

fn with_topic(compaction: Option<Compaction>) -> System {
    let mut system = System::new(1, 1 << 20);
    let settings = TopicSettings { retention_ms: None, compaction, ..TopicSettings::default() };
    let topic = TopicId([1; 16]);
    let name = "t".into();
    ask(
        &mut system,
        Command::DeclareTopic(DeclareTopic { topic, name, partition_count: 1, settings, validate_only: false }),
    );
    system
}

fn publish(system: &mut System, batch: Batch, origin: Origin) {
    let partition = PartitionId(0);
    let publish = Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: false,
        needs_sync: false,
        transaction: None,
    };
    assert!(matches!(ask(system, Command::Publish(publish)), Reply::Published(Ok(_))));
}

/// Returns the origin of each record in the log, and checks each batch's checksum.
fn origins_in_log(system: &mut System) -> Vec<Origin> {
    let mut origins = Vec::new();
    let mut from = Offset(0);
    loop {
        let partition = PartitionId(0);
        let isolation = Isolation::High;
        let read = Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
        let Reply::Read(Ok(reply)) = ask(system, Command::Read(read)) else { panic!("the read failed") };
        if reply.chunks.is_empty() {
            return origins;
        }
        let bytes = reply.chunks.concat();
        for (at, header) in Walk::of(&bytes).map(Result::unwrap) {
            assert_eq!(crc::crc32c(&bytes[at + CRC_START..at + header.bytes]), header.crc);
            origins.extend((0..header.record_count).map(|_| Origin::of_stored(&header)));
            from = header.next_offset();
        }
    }
}

#[test]
fn queues_and_logs_keep_origins_through_spills_merges_and_a_restart() {
    let mut system = with_topic(None);
    for name in ["a", "b"] {
        let declare = DeclareQueue { name: name.into(), settings: Some(Arc::default()), by_policy: false };
        ask(&mut system, Command::DeclareQueue(declare));
    }
    // The last round stays in the memory tail.
    for _ in 0..ROUNDS {
        system.checkpoint();
        system.pump();
        for origin in ORIGINS {
            let keys = ["a", "b", "t"].map(Bytes::from).into();
            let route = Route::plain("".into(), keys, batch(&["k"], Numbering::NONE), origin);
            ask(&mut system, Command::Route(Box::new(route)));
        }
    }
    assert!(system.members[0].shard.stats().merges > 0);
    for queue in ["a", "b"] {
        for origin in ORIGINS.repeat(ROUNDS) {
            let take = Command::Take { queue: queue.into(), no_ack: true };
            let Reply::Taken(Ok(Some(taken))) = ask(&mut system, take) else { panic!("{queue} is empty") };
            assert_eq!(taken.delivery.origin, origin);
        }
        assert_eq!(origins_in_log(&mut system), ORIGINS.repeat(ROUNDS));
        system.crash(0);
    }
}

#[test]
fn compaction_keeps_the_origin_of_a_batch_that_loses_records() {
    let mut system = with_topic(Some(Compaction::default()));
    for (number, origin) in ORIGINS.into_iter().enumerate() {
        publish(&mut system, batch(&["superseded", &number.to_string()], Numbering::NONE), origin);
    }
    publish(&mut system, batch(&["superseded"], Numbering::NONE), Origin(9));
    system.checkpoint();
    system.advance(60_000);
    assert!(system.members[0].shard.stats().compactions > 0);
    assert_eq!(origins_in_log(&mut system), [&ORIGINS[..], &[Origin(9)]].concat());
}

#[test]
fn a_mark_that_a_client_wrote_is_removed() {
    let mut system = with_topic(None);
    publish(&mut system, batch(&["k"], Origin(2).numbering()), Origin::VERBATIM);
    let numbered = Numbering { producer_id: model::ProducerId(7), base_sequence: 0, ..Origin(2).numbering() };
    publish(&mut system, batch(&["k"], numbered), Origin::VERBATIM);
    assert_eq!(origins_in_log(&mut system), [Origin::VERBATIM; 2]);
    system.checkpoint();
    system.pump();
    assert_eq!(origins_in_log(&mut system), [Origin::VERBATIM; 2]);
}
