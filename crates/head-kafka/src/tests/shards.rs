// SPDX-License-Identifier: Apache-2.0
//! Behaviour that spans the head and the shards: placement, idempotence, restarts, spills and a full disk.

use super::client::{Client, batch_of, produce_request, text, transactional_batch};
use super::test_kernel::TestKernel;
use crate::Settings;
use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    DeleteTopicsRequest, FetchRequest, FetchResponse, InitProducerIdRequest, InitProducerIdResponse, JoinGroupRequest,
    ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, ProduceRequest,
};
use kernel::telemetry::drops::DropReason;
use model::batch::{self, NewRecord, Numbering};
use model::compression::Compression;
use model::{ProducerEpoch, ProducerId, ShardId};

/// Two clients: one with a single shard and one with two shards.
pub fn clients() -> impl Iterator<Item = Client> {
    [1, 2].into_iter().map(|count| Client::of(Settings::default(), TestKernel::new(count)))
}

fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(text(topic).into()));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

fn fetch(topic: &str, wants: &[(i32, i64)]) -> FetchRequest {
    let partition = |(index, offset): &(i32, i64)| {
        FetchPartition::default().with_partition(*index).with_fetch_offset(*offset).with_partition_max_bytes(1 << 20)
    };
    let topic =
        FetchTopic::default().with_topic(text(topic).into()).with_partitions(wants.iter().map(partition).collect());
    FetchRequest::default()
        .with_replica_id((-1).into())
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(50 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

/// (partition, error, number of records, high watermark)
fn rows(answer: &FetchResponse) -> Vec<(i32, i16, i32, i64)> {
    let partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|data| {
            let records = data.records.clone().unwrap_or_default();
            let mut rest = &records[..];
            let mut count = 0;
            while let Some(header) = batch::Header::read(rest) {
                count += header.record_count;
                rest = &rest[header.bytes..];
            }
            (data.partition_index, data.error_code, count, data.high_watermark)
        })
        .collect()
}

fn offset(client: &mut Client, topic: &str, index: i32, timestamp: i64) -> (i16, i64, i64) {
    let partition = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(text(topic).into()).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let answer = client.call(7, &request).topics[0].partitions[0].clone();
    (answer.error_code, answer.offset, answer.timestamp)
}

#[test]
fn a_topic_is_made_written_read_and_deleted() {
    for mut client in clients() {
        let made = client.call(9, &metadata("t"));
        assert_eq!(made.topics[0].error_code, 0);
        let epoch = made.topics[0].partitions[0].leader_epoch;
        client.produce("t", 0, &["a", "b", "c"]);
        assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 0)]))), [(0, 0, 3, 3)]);
        assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 2)]))), [(0, 0, 1, 3)]);
        assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 4)])))[0].1, 1);
        assert_eq!(offset(&mut client, "t", 0, -1), (0, 3, -1));
        assert_eq!(offset(&mut client, "t", 0, -2), (0, 0, -1));
        let time = super::client::WALL_MS as i64;
        assert_eq!(offset(&mut client, "t", 0, time), (0, 0, time));
        assert_eq!(offset(&mut client, "t", 0, time + 1), (0, -1, -1));
        assert_eq!(offset(&mut client, "t", 0, -3), (0, 0, time));
        let mut older = fetch("t", &[(0, 0)]);
        older.topics[0].partitions[0].current_leader_epoch = epoch - 1;
        assert_eq!(rows(&client.call(9, &older))[0].1, 74);
        older.topics[0].partitions[0].current_leader_epoch = epoch + 1;
        assert_eq!(rows(&client.call(9, &older))[0].1, 75);
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("t").into()]);
        assert_eq!(client.call(5, &delete).responses[0].error_code, 0);
        assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 0)])))[0].1, 3);
        assert_eq!(client.call(5, &delete).responses[0].error_code, 3);
    }
}

#[test]
fn partitions_are_spread_and_all_of_them_work() {
    for mut client in clients() {
        client.make_topic("t", 5);
        for index in 0..5 {
            client.produce("t", index, &["a"]);
        }
        let wants: Vec<_> = (0..5).map(|index| (index, 0)).collect();
        let expected: Vec<_> = (0..5).map(|index| (index, 0, 1, 1)).collect();
        assert_eq!(rows(&client.call(7, &fetch("t", &wants))), expected);
    }
}

#[test]
fn a_waiting_session_is_woken_by_what_another_connection_writes() {
    for mut client in clients() {
        client.make_topic("t", 3);
        let full = fetch("t", &[(0, 0), (1, 0), (2, 0)]).with_session_epoch(0).with_max_wait_ms(0);
        let id = client.call(7, &full).session_id;
        assert!(id > 0);
        for epoch in 1..4 {
            let moved = fetch("t", &[(2, i64::from(epoch) - 1)]);
            client.send(7, &moved.with_session_id(id).with_session_epoch(epoch));
            assert!(client.output.is_empty());
            client.append("t", 2, &["a"]);
            client.run();
            let (_, answer) = client.receive::<FetchRequest>(7).unwrap();
            assert_eq!(rows(&answer), [(2, 0, 1, i64::from(epoch))]);
        }
    }
}

/// Sends an idempotent record stamped with the tests' start time. Returns the error code and offset.
fn send_numbered(client: &mut Client, producer: &InitProducerIdResponse, base_sequence: i32) -> (i16, i64) {
    let record = NewRecord {
        timestamp_ms: super::client::WALL_MS as i64,
        value: Some(Bytes::from_static(b"v")),
        ..NewRecord::default()
    };
    let numbering = Numbering {
        producer_id: ProducerId(producer.producer_id.0),
        producer_epoch: ProducerEpoch(producer.producer_epoch),
        base_sequence,
    };
    let records = batch::build(&[record], numbering).bytes().clone();
    let answer = client.call(9, &produce_request("t", 0, -1, Some(records)));
    let answer = &answer.responses[0].partition_responses[0];
    (answer.error_code, answer.base_offset)
}

#[test]
fn a_repeat_is_answered_though_its_time_is_too_long_ago_by_now() {
    for mut client in clients() {
        client.make_topic_with("t", 1, &[("message.timestamp.before.max.ms", "1000")]);
        let producer = client.call(4, &InitProducerIdRequest::default().with_transactional_id(None));
        assert_eq!(send_numbered(&mut client, &producer, 0), (0, 0));
        client.advance_ms(2_000);
        assert_eq!(send_numbered(&mut client, &producer, 0), (0, 0), "it was acknowledged");
        assert_eq!(send_numbered(&mut client, &producer, 1), (32, -1), "this one was not");
    }
}

#[test]
fn a_numbered_batch_lands_once_even_over_a_restart() {
    for mut client in clients() {
        client.make_topic("t", 1);
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let producer = client.call(4, &request);
        let send = |client: &mut Client, base_sequence| send_numbered(client, &producer, base_sequence);
        assert_eq!(send(&mut client, 0), (0, 0));
        assert_eq!(send(&mut client, 1), (0, 1));
        assert_eq!(send(&mut client, 0), (0, 0), "the first again");
        assert_eq!(send(&mut client, 5), (45, -1));
        let before = client.call(9, &metadata("t")).topics[0].partitions[0].leader_epoch;
        client.kernel.restart(client.now);
        client.reconnect();
        assert_eq!(send(&mut client, 1), (0, 1), "repeated after the restart");
        assert_eq!(send(&mut client, 2), (0, 2));
        assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 0)]))), [(0, 0, 3, 3)]);
        assert!(client.call(9, &metadata("t")).topics[0].partitions[0].leader_epoch > before);
        assert!(client.call(4, &request).producer_id.0 > producer.producer_id.0, "ids are never used again");
    }
}

#[test]
fn an_offloaded_key_check_preserves_batch_order() {
    for mut client in clients() {
        client.make_topic_with("t", 1, &[("cleanup.policy", "compact")]);
        let large = |key: Option<&'static [u8]>| {
            let record = NewRecord {
                timestamp_ms: super::client::WALL_MS as i64,
                key: key.map(Bytes::from_static),
                value: Some(vec![7; 1 << 20].into()),
                ..NewRecord::default()
            };
            let batch = batch::compressed(&batch::build(&[record], Numbering::NONE), Compression::Gzip).unwrap();
            assert!(batch.bytes().len() < 2_000);
            produce_request("t", 0, -1, Some(batch.bytes().clone()))
        };
        let sent = [
            client.write(9, 9, &large(Some(b"k"))),
            client.write(9, 9, &produce_request("t", 0, -1, Some(batch_of(&["a"])))),
            client.write(9, 9, &large(None)),
            client.write(9, 9, &produce_request("t", 0, -1, Some(batch_of(&["b"])))),
        ];
        client.run();
        let answers = sent.map(|correlation_id| {
            let (answered, response) = client.receive::<ProduceRequest>(9).unwrap();
            assert_eq!(answered, correlation_id);
            let answer = &response.responses[0].partition_responses[0];
            (answer.error_code, answer.base_offset, answer.record_errors.len())
        });
        assert_eq!(answers, [(0, 0, 0), (0, 1, 0), (87, -1, 1), (0, 2, 0)]);
    }
}

#[test]
fn a_transactional_batch_needs_a_transactional_id() {
    for mut client in clients() {
        client.make_topic("t", 1);
        let producer = client.call(4, &InitProducerIdRequest::default().with_transactional_id(None));
        let answer = client.call(9, &produce_request("t", 0, -1, Some(transactional_batch(&producer, "v"))));
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 53);
    }
}

#[test]
fn a_transaction_whose_partitions_were_refused_can_be_aborted() {
    use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
    use kafka_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, TransactionalId};
    let mut client = clients().next().unwrap();
    let id = TransactionalId("w".into());
    let begin = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
    let producer_id = client.call(4, &begin.with_transaction_timeout_ms(60_000)).producer_id;
    let abort = EndTxnRequest::default().with_transactional_id(id.clone()).with_producer_id(producer_id);
    assert_eq!(client.call(3, &abort).error_code, 48);
    let missing = AddPartitionsToTxnTopic::default().with_name(super::client::text("gone").into());
    let join = AddPartitionsToTxnRequest::default().with_v3_and_below_transactional_id(id);
    let join = join.with_v3_and_below_producer_id(producer_id);
    client.call(3, &join.with_v3_and_below_topics(vec![missing.with_partitions(vec![0])]));
    assert_eq!(client.call(3, &abort).error_code, 0);
}

#[test]
fn spilled_and_unspilled_records_read_the_same() {
    for mut client in clients() {
        client.make_topic("t", 2);
        let large = "x".repeat(100_000);
        for _ in 0..60 {
            client.produce("t", 0, &[large.as_str()]);
            client.produce("t", 1, &[large.as_str()]);
        }
        let spilled: u64 = client.kernel.shards().stats().map(|stats| stats.spills).sum();
        assert!(spilled > 0, "12 MB through tails of 8 MiB");
        for index in 0..2 {
            let mut at = 0;
            while at < 60 {
                let row = rows(&client.call(7, &fetch("t", &[(index, at)])))[0];
                assert_eq!((row.1, row.3), (0, 60));
                assert!(row.2 > 0);
                at += i64::from(row.2);
            }
            assert_eq!(at, 60);
        }
    }
}

/// Commits an offset of partition 0 of the topic `t` for the group `g`. Returns the error code.
fn commit(client: &mut Client, offset: i64) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(text("t").into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(text("g").into()).with_topics(vec![topic]);
    client.call(7, &request).topics[0].partitions[0].error_code
}

#[test]
fn on_a_full_disk_a_consumer_fetches_commits_and_joins() {
    let mut client = Client::of(Settings::default(), TestKernel::new(1));
    client.make_topic("t", 1);
    client.produce("t", 0, &["a"]);
    client.kernel.shards().set_disk_full(client.now, Some(1 << 20));
    assert_eq!(rows(&client.call(7, &fetch("t", &[(0, 0)]))), [(0, 0, 1, 1)]);
    assert_eq!(commit(&mut client, 1), 0);
    let join = JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    assert_eq!(client.call(5, &join).error_code, 79, "the group hands out a member id");
}

#[test]
fn retention_counts_the_records_that_a_group_has_not_read() {
    let mut client = Client::of(Settings::default(), TestKernel::new(1));
    client.make_topic_with("t", 1, &[("retention.ms", "1000")]);
    client.produce("t", 0, &["a", "b", "c"]);
    assert_eq!(commit(&mut client, 1), 0);
    client.advance_ms(10_000);
    let shard = &mut client.kernel.shards()[ShardId::META];
    shard.handle_timeout(client.now);
    assert_eq!(shard.stats().drops.iter().collect::<Vec<_>>(), [(DropReason::Retention, 2)]);
}
