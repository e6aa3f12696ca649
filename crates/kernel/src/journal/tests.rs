// SPDX-License-Identifier: Apache-2.0
//! Each test makes one mistake that the journal's assertions must stop.

use crate::api::command::{Command, DeclareTopic, Isolation, Origin, Read, TopicSettings};
use crate::api::queue::{Delivery, Lease};
use crate::api::reply::Published;
use crate::format::v1::entry::Entry;
use crate::journal::{Journal, RecordBytes, RecordPlace};
use crate::ledger::queue::Handle;
use crate::log::read;
use crate::tests::system::System;
use bytes::Bytes;
use model::batch::{NewRecord, Numbering, build};
use model::{ConnectionId, LeaderEpoch, Lsn, Now, Offset, PartitionId, RequestId, ShardId, TopicId};

const PARTITION: PartitionId = PartitionId(0);

/// Runs `mistake` on a journal whose open frame holds one batch, and passes that frame's number.
fn with_undurable_batch(mistake: impl FnOnce(&mut Journal, Lsn)) {
    let mut system = System::new(1, 1 << 20);
    let declare = DeclareTopic {
        topic: TopicId([1; 16]),
        name: "t".into(),
        partition_count: 1,
        settings: TopicSettings::default(),
        validate_only: false,
    };
    system.submit(ShardId(0), 1, 1, Command::DeclareTopic(declare));
    system.pump();
    let journal = system.members[0].shard.journal_mut();
    let batch = build(&[NewRecord::default()], Numbering::NONE);
    let lsn = journal.log_append(Now::default(), PARTITION, (Origin::VERBATIM, 0), &batch, (Offset(0), LeaderEpoch(1)));
    mistake(journal, lsn);
}

#[test]
#[should_panic(expected = "nothing is sent beyond the durable mark")]
fn a_read_that_passes_the_high_watermark_panics() {
    with_undurable_batch(|journal, _| {
        journal.close_frame();
        let partition = journal.state.partitions.get(PARTITION).expect("the partition");
        let read = Read {
            partition: PARTITION,
            leader_epoch: None,
            from: Offset(0),
            bytes_max: 1,
            isolation: Isolation::High,
            watch: None,
        };
        let chunks = journal.tail.batch(&partition.tail[0]).into_iter().collect();
        let reply = read::reply(partition, &read, chunks, partition.next);
        journal.answer_read(ConnectionId(1), RequestId(2), &read, reply);
    });
}

#[test]
#[should_panic(expected = "nothing is sent beyond the durable mark")]
fn moving_watermarks_for_an_undurable_frame_panics() {
    with_undurable_batch(|journal, lsn| journal.make_visible(lsn, &[]));
}

#[test]
#[should_panic(expected = "nothing is sent beyond the durable mark")]
fn a_delivery_that_does_not_wait_for_its_record_panics() {
    with_undurable_batch(|journal, lsn| {
        let delivery = Delivery {
            consumer: None,
            lease: Lease { queue: PARTITION, handle: Handle { lane: 0, key: 0, number: 0 } },
            redelivered: false,
            failures: 0,
            timestamp_ms: 0,
            record: Bytes::new(),
            available_bytes: 0,
            origin: Origin::VERBATIM,
            topic: None,
            deaths: None,
            remaining: None,
        };
        let place = RecordPlace { fields: RecordBytes::Open(0..1), lsn, has_record_meta: false };
        journal.pack(ConnectionId(1), journal.durable_lsn(), delivery, place);
        journal.send_deliveries();
    });
}

#[test]
#[should_panic(expected = "no reply leaves before its frame")]
fn an_acknowledgement_that_waits_for_an_earlier_frame_panics() {
    with_undurable_batch(|journal, lsn| {
        let published = Published { base_offset: Offset(0), start: Offset(0), duplicate: false };
        journal.published_after(Lsn(lsn.0 - 1), ConnectionId(1), RequestId(2), published);
    });
}

#[test]
#[should_panic(expected = "frame numbers are dense")]
fn a_frame_that_bypasses_the_log_panics() {
    with_undurable_batch(|journal, _| {
        journal.close_frame();
        journal.tail.push(Bytes::from_static(b"never logged"), 0);
        journal.log(Entry::ProducerIds { next: 1 });
        journal.close_frame();
    });
}
