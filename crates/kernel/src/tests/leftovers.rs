// SPDX-License-Identifier: Apache-2.0
//! Tests for leaked state and premature visibility that scripts cannot express.

use super::system::{Out, System, ctx};
use crate::api::command::{Command, DeclareTopic, Origin, Publish, TopicSettings, Trim};
use crate::api::reply::Reply;
use crate::catalog::Catalog;
use crate::format::v1::entry::{Append, Entry};
use crate::log::hosted::{Hosted, HostedRow};
use crate::state::State;
use model::batch::{Header, NewRecord, Numbering, build};
use model::{
    LeaderEpoch, Lsn, NamespaceId, Offset, PartitionId, ProducerEpoch, ProducerId, RequestId, ShardId, TopicId,
};

const TOPIC: TopicId = TopicId([1; 16]);

fn declare(partition_count: u32) -> Command {
    Command::DeclareTopic(DeclareTopic {
        topic: TOPIC,
        name: "t".into(),
        partition_count,
        settings: TopicSettings::default(),
        validate_only: false,
    })
}

fn publish(partition: u64, producer: i64, base_sequence: i32) -> Command {
    let numbering = Numbering { producer_id: ProducerId(producer), producer_epoch: ProducerEpoch(0), base_sequence };
    let batch = build(&[NewRecord::default()], numbering);
    Command::Publish(Publish {
        partition: PartitionId(partition),
        leader_epoch: None,
        batch,
        has_keys: false,
        origin: Origin::VERBATIM,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    })
}

#[test]
fn dropping_a_partition_unindexes_its_producers() {
    let mut system = System::new(1, 1 << 20);
    system.submit(ShardId(0), 1, 1, declare(2));
    for producer in 0..3 {
        system.submit(ShardId(0), 1, 2, publish(0, producer, 0));
        system.submit(ShardId(0), 1, 2, publish(1, producer, 0));
    }
    system.pump();
    // Leave some producers with a stale time in the idle index.
    system.advance(10_000);
    system.submit(ShardId(0), 1, 3, publish(1, 0, 1));
    system.crash(9);
    assert_eq!(system.members[0].shard.journal().state().producers_idle.len(), 6);
    system.submit(ShardId(0), 1, 4, Command::DeleteTopic { topic: TOPIC });
    assert!(system.members[0].shard.journal().state().producers_idle.is_empty());
    system.crash(9);
    assert!(system.members[0].shard.journal().state().producers_idle.is_empty());
}

#[test]
fn dropping_a_partition_forgets_its_rejected_batches() {
    let mut system = System::new(2, 1 << 20);
    system.hold_messages = true;
    system.submit(ShardId(0), 1, 1, declare(2));
    system.pump();
    system.submit(ShardId(1), 1, 2, publish(1, 7, 0));
    assert_eq!(system.members[1].shard.gaps().count(), 1, "its partition is not placed yet");
    system.submit(ShardId(0), 1, 3, Command::DeleteTopic { topic: TOPIC });
    system.hold_messages = false;
    system.pump();
    assert_eq!(system.members[1].shard.gaps().count(), 0);
}

#[test]
fn appends_in_a_partitions_first_frame_become_visible() {
    let mut system = System::new(1, 1 << 20);
    let now = system.now;
    let shard = &mut system.members[0].shard;
    shard.submit(now, &ctx(1), RequestId(1), declare(1));
    shard.submit(now, &ctx(1), RequestId(2), publish(0, 7, 0));
    system.submit(ShardId(0), 1, 3, publish(0, 7, 1));
    assert_eq!(system.members[0].wal.staged.len(), 1, "one frame holds it all");
    system.pump();
    let partition = system.members[0].shard.journal().state().partitions.get(PartitionId(0)).expect("the partition");
    assert_eq!((partition.high, partition.next), (Offset(2), Offset(2)));
}

#[test]
fn a_duplicate_reports_only_a_durable_start() {
    let mut system = System::new(1, 1 << 20);
    system.submit(ShardId(0), 1, 1, declare(1));
    system.submit(ShardId(0), 1, 2, publish(0, 7, 0));
    system.submit(ShardId(0), 1, 2, publish(0, 7, 1));
    system.pump();
    system.out.clear();
    system.hold_wal = true;
    system.submit(ShardId(0), 1, 3, Command::Trim(Trim { partition: PartitionId(0), before: Some(Offset(1)) }));
    system.submit(ShardId(0), 1, 4, publish(0, 7, 1));
    let [Out::Reply(_, RequestId(4), Reply::Published(Ok(published)))] = system.out.as_slice() else {
        panic!("{:?}", system.out)
    };
    assert_eq!((published.duplicate, published.base_offset, published.start), (true, Offset(1), Offset(0)));
}

#[test]
fn leader_epochs_are_recorded_on_append_and_bounded() {
    let mut system = System::new(1, 1 << 20);
    system.submit(ShardId(0), 1, 1, declare(1));
    system.pump();
    system.submit(ShardId(0), 1, 2, publish(0, 7, 0));
    (0..5).for_each(|_| system.crash(9));
    let partition = system.members[0].shard.journal().state().partitions.get(PartitionId(0)).expect("the partition");
    assert_eq!(*partition.epochs, [(LeaderEpoch(1), Offset(0))], "a start alone is not remembered");

    let mut state = State::new(Catalog::default(), Vec::new());
    let hosted = Hosted {
        topic: TOPIC,
        namespace: NamespaceId::DEFAULT,
        name: "t".into(),
        retention_ms: None,
        retention_bytes: None,
        batch_bytes_max: 1000,
        compaction: None,
        is_indexed: false,
        is_mirror: false,
        ack: crate::api::command::Ack::Synced,
        check: None,
    };
    let rows = vec![HostedRow { partition: PartitionId(0), index: 0, epoch_base: 0 }];
    state.apply(Lsn(1), &Entry::PartitionPut { hosted: hosted.into(), rows });
    let batch = build(&[NewRecord::default()], Numbering::NONE);
    for number in 0..1_100 {
        let base_offset = Offset(number);
        let leader_epoch = LeaderEpoch(number as i32);
        let header = Header { base_offset, leader_epoch, ..*batch.header() };
        let append = Append {
            marker: None,
            partition: PartitionId(0),
            origin: Origin::VERBATIM,
            lane: 0,
            appended_ms: 0,
            header,
            pos: 24,
            value_bytes: 0,
            expires: false,
        };
        state.apply(Lsn(2 + number), &Entry::Append(append));
    }
    let epochs = &state.partitions.get(PartitionId(0)).expect("the partition").epochs;
    assert_eq!((epochs.len(), epochs[0]), (1_000, (LeaderEpoch(100), Offset(100))));
    state.apply(Lsn(2_000), &Entry::Trim { partition: PartitionId(0), before: Offset(1_095) });
    let epochs = &state.partitions.get(PartitionId(0)).expect("the partition").epochs;
    assert_eq!((epochs.len(), epochs[0]), (5, (LeaderEpoch(1_095), Offset(1_095))));
}
