// SPDX-License-Identifier: Apache-2.0
//! Produce: error codes and offsets in every version.

use super::client::{Client, WALL_MS, batch_of, produce_request, text};
use crate::verbs::produce::ROUND_BATCHES_MAX;
use bytes::Bytes;
use contract::{Session, Stream};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kernel::api::command::{Isolation, Read};
use kernel::api::error::PublishError;
use kernel::api::reply::Published;
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::batch::{self, Batch, CRC_START, HEADER_BYTES, Header, NewRecord, Numbering};
use model::compression::Compression;
use model::{Offset, crc};
use std::fmt::Debug;
use std::str::FromStr;

fn only(response: ProduceResponse) -> PartitionProduceResponse {
    assert_eq!(response.responses.len(), 1);
    assert_eq!(response.responses[0].partition_responses.len(), 1);
    response.responses[0].partition_responses[0].clone()
}

fn refused(client: &mut Client, records: Option<Bytes>) -> i16 {
    let answer = only(client.call(9, &produce_request("t", 0, -1, records)));
    assert_eq!((answer.base_offset, answer.log_append_time_ms, answer.log_start_offset), (-1, -1, -1));
    assert!(answer.error_message.is_some(), "the client is told why");
    answer.error_code
}

/// A batch with some bytes replaced and its checksum recomputed.
fn changed(at: usize, bytes: &[u8]) -> Option<Bytes> {
    let mut batch = batch_of(&["a", "b"]).to_vec();
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    let crc = crc::crc32c(&batch[CRC_START..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(batch.into())
}

#[test]
fn batches_are_taken_in_every_version_and_answered_with_their_offset() {
    for version in 3..=12 {
        let mut client = Client::with_topic("t", 2);
        client.start_log_at("t", 1, 40);
        let request = produce_request("t", 1, -1, Some(batch_of(&["a", "b", "c"])));
        let answer = client.call(version, &request);
        assert_eq!(answer.responses[0].name.0.as_str(), "t");
        let answer = only(answer);
        assert_eq!((answer.index, answer.error_code, answer.base_offset), (1, 0, 40), "version {version}");
        assert_eq!(answer.log_append_time_ms, -1);
        assert_eq!(answer.log_start_offset, if version >= 5 { 40 } else { -1 });
        assert_eq!(only(client.call(version, &request)).base_offset, 43);
    }
}

#[test]
fn a_wide_request_is_sent_in_rounds_and_keeps_its_place_before_the_next_request() {
    let mut client = Client::with_topic("t", 1);
    let single = produce_request("t", 0, -1, Some(batch_of(&["a"])));
    let batches = |name: &str, count| {
        let mut topic = produce_request(name, 0, -1, Some(batch_of(&["a"]))).topic_data.remove(0);
        topic.partition_data = vec![topic.partition_data[0].clone(); count];
        topic
    };
    let topics = vec![batches("t", ROUND_BATCHES_MAX + 1), batches("unknown", 2), batches("t", 0), batches("t", 3)];
    client.write(9, 9, &single.clone().with_topic_data(topics));
    client.write(9, 9, &single);
    client.session.handle_input(client.now, &client.kernel.catalog(), &mut client.input);
    let round: Vec<_> = std::iter::from_fn(|| client.session.poll_command()).collect();
    assert_eq!(round.len(), ROUND_BATCHES_MAX);
    round.into_iter().for_each(|submission| client.kernel.submit(client.now, submission));
    client.run();
    let topics = std::iter::from_fn(|| client.receive::<ProduceRequest>(9)).flat_map(|(_, answer)| answer.responses);
    let offsets: Vec<i64> = topics.flat_map(|topic| topic.partition_responses).map(|it| it.base_offset).collect();
    let end = ROUND_BATCHES_MAX as i64 + 1;
    assert_eq!(offsets, (0..end).chain([-1, -1]).chain(end..end + 4).collect::<Vec<_>>());
}

#[test]
fn topics_are_named_by_id_from_version_13_on() {
    let mut client = Client::with_topic("t", 1);
    let id = client.kernel.topic("t").unwrap().id.0;
    let request = |id| {
        let partition = PartitionProduceData::default().with_index(0).with_records(Some(batch_of(&["a"])));
        let topic = TopicProduceData::default().with_topic_id(kafka_uuid(id)).with_partition_data(vec![partition]);
        ProduceRequest::default().with_acks(1).with_topic_data(vec![topic])
    };
    let answer = client.call(13, &request(id));
    assert_eq!(*answer.responses[0].topic_id.as_bytes(), id);
    assert_eq!(only(answer).error_code, 0);
    assert_eq!(only(client.call(13, &request([9; 16]))).error_code, 100);
    assert_eq!(only(client.call(13, &request([0; 16]))).error_code, 100);
}

/// Converts an id to the UUID type of `kafka-protocol`.
pub fn kafka_uuid<T: FromStr<Err: Debug>>(id: [u8; 16]) -> T {
    let digits: String = id.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.parse().unwrap()
}

#[test]
fn a_topic_or_partition_that_is_not_there_is_unknown_and_not_made() {
    let mut client = Client::with_topic("t", 1);
    for (topic, index) in [("u", 0), ("t", 1), ("t", -1), ("t", i32::MAX)] {
        let answer = only(client.call(9, &produce_request(topic, index, -1, Some(batch_of(&["a"])))));
        assert_eq!((answer.index, answer.error_code, answer.base_offset), (index, 3, -1));
    }
    assert!(client.kernel.topic("u").is_none());
}

#[test]
fn each_unsound_batch_has_its_code() {
    let mut client = Client::with_topic("t", 1);
    let client = &mut client;
    let good = batch_of(&["a", "b"]);
    assert_eq!(refused(client, None), 87);
    assert_eq!(refused(client, Some(Bytes::new())), 87);
    assert_eq!(refused(client, Some(good.slice(..40))), 2, "not even a header");
    assert_eq!(refused(client, Some(good.slice(..good.len() - 1))), 87, "no whole batch");
    assert_eq!(refused(client, Some([&good[..], &[0; 5]].concat().into())), 2, "bytes left over");
    assert_eq!(refused(client, Some([&good[..], &good[..]].concat().into())), 87, "two batches");
    let mut rotten = good.to_vec();
    rotten[70] ^= 1;
    assert_eq!(refused(client, Some(rotten.into())), 2, "checksum");
    assert_eq!(refused(client, changed(16, &[1])), 87, "a message set");
    assert_eq!(refused(client, changed(16, &[0])), 87, "a message set");
    assert_eq!(refused(client, changed(0, &7u64.to_be_bytes())), 87, "base offset");
    assert_eq!(refused(client, changed(21, &[0, 5])), 76, "a compression that does not exist");
    assert_eq!(refused(client, changed(21, &[0, 0x20])), 87, "only the broker writes markers");
    assert_eq!(refused(client, changed(57, &9i32.to_be_bytes())), 87, "record count");
    assert_eq!(refused(client, changed(61, &[0x7e])), 87, "record");
    assert_eq!(client.high_watermark("t", 0), 0, "nothing was appended");
}

#[test]
fn message_sets_of_old_clients_are_refused_as_invalid_records() {
    let mut client = Client::with_topic("t", 1);
    // offset, size, crc, magic 1, attributes, timestamp, null key, value.
    let mut message = vec![0u8; 8];
    message.extend_from_slice(&23i32.to_be_bytes());
    message.extend_from_slice(&[0; 4]);
    message.extend_from_slice(&[1, 0]);
    message.extend_from_slice(&[0; 8]);
    message.extend_from_slice(&(-1i32).to_be_bytes());
    message.extend_from_slice(&1i32.to_be_bytes());
    message.push(b'v');
    let answer = only(client.call(3, &produce_request("t", 0, -1, Some(message.into()))));
    assert_eq!(answer.error_code, 87);
}

#[test]
fn zstd_needs_version_7() {
    let mut client = Client::with_topic("t", 1);
    let [batch, _] = small_and_large(Compression::Zstd, Numbering::NONE);
    let batch = Some(batch.bytes().clone());
    assert_eq!(only(client.call(6, &produce_request("t", 0, 1, batch.clone()))).error_code, 76);
    assert_eq!(only(client.call(7, &produce_request("t", 0, 1, batch))).error_code, 0);
}

#[test]
fn a_batch_over_the_topics_limit_is_too_large() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("max.message.bytes", "100")]);
    assert_eq!(refused(&mut client, Some(batch_of(&[&"x".repeat(100)]))), 10);
    assert_eq!(only(client.call(9, &produce_request("t", 0, 1, Some(batch_of(&["x"]))))).error_code, 0);
}

#[test]
fn only_three_kinds_of_acks_are_asked_for() {
    let mut client = Client::with_topic("t", 1);
    for acks in [-2, 2, i16::MAX] {
        let answer = only(client.call(9, &produce_request("t", 0, acks, Some(batch_of(&["a"])))));
        assert_eq!(answer.error_code, 21);
    }
    for acks in [-1, 1] {
        assert_eq!(only(client.call(9, &produce_request("t", 0, acks, Some(batch_of(&["a"]))))).error_code, 0);
    }
}

#[test]
fn acks_0_is_not_answered_but_appended() {
    let mut client = Client::with_topic("t", 1);
    client.send(9, &produce_request("t", 0, 0, Some(batch_of(&["a"]))));
    assert!(client.output.is_empty());
    assert_eq!(client.high_watermark("t", 0), 1);
    assert!(client.closed.is_none());
    client.produce("t", 0, &["b"]);
}

#[test]
fn acks_0_that_fails_ends_the_connection() {
    let mut client = Client::with_topic("t", 1);
    client.send(9, &produce_request("nothing", 0, 0, Some(batch_of(&["a"]))));
    assert!(client.output.is_empty());
    assert!(client.closed.unwrap().contains("acks 0"));

    let mut client = Client::with_topic("t", 1);
    client.kernel.instead.push_back(Reply::Published(Err(PublishError::StorageFull)));
    client.send(9, &produce_request("t", 0, 0, Some(batch_of(&["a"]))));
    assert!(!client.session.wants_input());
    client.advance_ms(0);
    assert!(client.closed.unwrap().contains("error 56"));
}

#[test]
fn a_kernel_error_sets_the_code_and_throttle_time() {
    let mut client = Client::with_topic("t", 1);
    client.kernel.instead.push_back(Reply::Published(Err(PublishError::Overloaded { retry_after_ms: 250 })));
    let answer = client.call(9, &produce_request("t", 0, -1, Some(batch_of(&["a"]))));
    assert_eq!(answer.throttle_time_ms, 250);
    assert_eq!(only(answer).error_code, 19);
    client.kernel.instead.push_back(Reply::Published(Err(PublishError::OutOfSequence { expected: 5 })));
    let answer = only(client.call(9, &produce_request("t", 0, -1, Some(batch_of(&["a"])))));
    assert_eq!(answer.error_code, 45);
    assert_eq!(answer.error_message.unwrap().as_str(), "the next sequence number is 5");
}

#[test]
fn a_repeated_batch_is_answered_with_its_first_offset() {
    let mut client = Client::with_topic("t", 1);
    let published = Published { base_offset: Offset(17), start: Offset(2), duplicate: true };
    client.kernel.instead.push_back(Reply::Published(Ok(published)));
    let answer = only(client.call(9, &produce_request("t", 0, -1, Some(batch_of(&["a"])))));
    assert_eq!((answer.error_code, answer.base_offset, answer.log_start_offset), (0, 17, 2));
}

#[test]
fn a_request_with_many_partitions_is_answered_in_its_own_order() {
    let mut client = Client::with_topic("t", 3);
    let partition = |index| PartitionProduceData::default().with_index(index).with_records(Some(batch_of(&["a"])));
    let topic = |name: &str, indexes: &[i32]| {
        TopicProduceData::default()
            .with_name(text(name).into())
            .with_partition_data(indexes.iter().copied().map(partition).collect())
    };
    let request =
        ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic("t", &[2, 7, 0]), topic("u", &[0])]);
    let answer = client.call(8, &request);
    let codes: Vec<_> = answer
        .responses
        .iter()
        .flat_map(|topic| topic.partition_responses.iter().map(|part| (part.index, part.error_code)))
        .collect();
    assert_eq!(codes, [(2, 0), (7, 3), (0, 0), (0, 3)]);
}

#[test]
fn pipelined_batches_reach_the_kernel_in_order_before_any_is_answered() {
    let mut client = Client::with_topic("t", 1);
    client.kernel.holding = true;
    let sent: Vec<i32> = ["a", "b", "c"]
        .iter()
        .map(|value| client.send(9, &produce_request("t", 0, -1, Some(batch_of(&[value])))))
        .collect();
    assert!(client.output.is_empty());
    let asked = client.kernel.asked.iter().filter(|command| matches!(command, Command::Publish(_)));
    assert_eq!(asked.count(), 3);
    client.kernel.release();
    client.run();
    for (at, correlation_id) in sent.into_iter().enumerate() {
        let (answered, response) = client.receive::<ProduceRequest>(9).unwrap();
        assert_eq!(answered, correlation_id);
        assert_eq!(only(response).base_offset, at as i64);
    }
}

#[test]
fn a_topic_of_the_brokers_time_has_its_batches_stamped() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("message.timestamp.type", "LogAppendTime")]);
    let answer = only(client.call(9, &produce_request("t", 0, -1, Some(batch_of(&["a", "b"])))));
    assert_eq!((answer.error_code, answer.log_append_time_ms), (0, WALL_MS as i64));
    let Some(Command::Publish(publish)) = client.kernel.asked.last() else { panic!("a publish") };
    let header: &Header = publish.batch.header();
    assert!(header.log_append_time());
    assert_eq!(header.max_timestamp_ms, WALL_MS as i64);
}

#[test]
fn record_times_far_from_the_clock_are_refused() {
    let mut client = Client::with_topic("t", 1);
    let at = |time: u64| changed(27, &time.to_be_bytes());
    assert_eq!(refused(&mut client, at(WALL_MS + 3_600_001)), 32);
    assert_eq!(only(client.call(9, &produce_request("t", 0, 1, at(WALL_MS + 3_600_000)))).error_code, 0);
    client.make_topic_with("u", 1, &[("message.timestamp.before.max.ms", "1000")]);
    let old = changed(27, &(WALL_MS - 1001).to_be_bytes());
    assert_eq!(only(client.call(9, &produce_request("u", 0, 1, old.clone()))).error_code, 32);
    assert_eq!(only(client.call(9, &produce_request("t", 0, 1, old))).error_code, 0, "any age by default");
}

#[test]
fn a_compacted_topic_takes_only_records_with_keys() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("cleanup.policy", "compact")]);
    let record =
        NewRecord { timestamp_ms: WALL_MS as i64, value: Some(Bytes::from_static(b"v")), ..NewRecord::default() };
    let without_key = batch::build(&[record], Numbering::NONE).bytes().clone();
    let answer = only(client.call(9, &produce_request("t", 0, -1, Some(without_key))));
    assert_eq!((answer.error_code, answer.base_offset), (87, -1));
    assert_eq!(answer.record_errors[0].batch_index, 0);
    assert_eq!(answer.record_errors[0].batch_index_error_message, answer.error_message);
    client.produce("t", 0, &["v"]);
}

#[test]
fn keyless_records_are_listed_up_to_a_limit() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("cleanup.policy", "compact")]);
    let mut listed = |count: usize| -> Vec<i32> {
        let record = |index: usize| NewRecord {
            timestamp_ms: WALL_MS as i64,
            key: (index == 1).then(|| Bytes::from_static(b"k")),
            ..NewRecord::default()
        };
        let records: Vec<NewRecord> = (0..count).map(record).collect();
        let bytes = batch::build(&records, Numbering::NONE).bytes().clone();
        let answer = only(client.call(9, &produce_request("t", 0, -1, Some(bytes))));
        answer.record_errors.iter().map(|error| error.batch_index).collect()
    };
    assert_eq!(listed(4), [0, 2, 3]);
    assert_eq!(listed(5_000).len(), 4_096);
}

#[test]
fn a_topic_that_was_not_a_compacted_one_a_moment_ago_is_tried_again() {
    let mut client = Client::with_topic("t", 1);
    client.kernel.instead.push_back(Reply::Published(Err(PublishError::KeysUnknown)));
    let answer = only(client.call(9, &produce_request("t", 0, -1, Some(batch_of(&["v"])))));
    assert_eq!((answer.error_code, answer.base_offset, answer.record_errors.len()), (6, -1, 0));
    client.produce("t", 0, &["v"]);
}

#[test]
fn a_topic_deleted_during_a_produce_by_id_is_an_unknown_id() {
    let mut client = Client::with_topic("t", 1);
    let mut request = produce_request("t", 0, -1, Some(batch_of(&["a"])));
    request.topic_data[0].topic_id = kafka_uuid(client.kernel.topic("t").unwrap().id.0);
    for (version, code) in [(12, 3), (13, 100)] {
        client.kernel.instead.push_back(Reply::Published(Err(PublishError::NotFound)));
        let mut request = request.clone();
        if version == 12 {
            request.topic_data[0].topic_id = Default::default();
        } else {
            request.topic_data[0].name = Default::default();
        }
        let answer = client.call(version, &request);
        assert_eq!(answer.responses[0].partition_responses[0].error_code, code, "version {version}");
    }
}

/// Batches of three records that the head validates itself, and that it leaves to the shard.
fn small_and_large(compression: Compression, numbering: Numbering) -> [Batch; 2] {
    [100, crate::map::INFLATED_HERE_MAX].map(|value_bytes| {
        let record = |ago_ms: u64| NewRecord {
            timestamp_ms: (WALL_MS - ago_ms) as i64,
            value: Some(vec![b'v'; value_bytes].into()),
            ..NewRecord::default()
        };
        batch::compressed(&batch::build(&[2_000, 3_000, 1_000].map(record), numbering), compression).unwrap()
    })
}

fn edited(batch: &Batch, edit: impl FnOnce(&mut [u8])) -> Option<Bytes> {
    let mut bytes = batch.bytes().to_vec();
    edit(&mut bytes);
    let crc = crc::crc32c(&bytes[CRC_START..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(bytes.into())
}

fn first_stored(client: &Client, topic: &str, from: i64) -> (Bytes, Header) {
    let Placement { shard, partition, .. } = client.placement(topic, 0);
    let from = Offset(from as u64);
    let read = Read { partition, from, bytes_max: 1, isolation: Isolation::High, leader_epoch: None, watch: None };
    let Reply::Read(Ok(read)) = client.call_shard(shard, Command::Read(read)) else { panic!("a read") };
    let header = Header::read(&read.chunks[0]).unwrap();
    (read.chunks[0].slice(..header.bytes), header)
}

#[test]
fn a_compressed_batch_is_compared_with_its_header_whoever_decompresses_it() {
    let mut client = Client::with_topic("t", 1);
    for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        for batch in small_and_large(compression, Numbering::NONE) {
            let high_watermark = client.high_watermark("t", 0);
            let damaged = edited(&batch, |bytes| bytes[HEADER_BYTES..].fill(7));
            let miscounted = edited(&batch, |bytes| (bytes[26], bytes[60]) = (1, 2));
            let future = edited(&batch, |bytes| bytes[27..35].copy_from_slice(&(WALL_MS + 3_599_001).to_be_bytes()));
            let codes = [damaged, miscounted, future].map(|records| refused(&mut client, records));
            assert_eq!(codes, [87, 87, 32], "{compression:?}");

            let timeless = edited(&batch, |bytes| bytes[35..43].fill(0xff));
            let answer = only(client.call(9, &produce_request("t", 0, -1, timeless)));
            assert_eq!((answer.error_code, answer.base_offset), (0, high_watermark as i64));
            let (stored, _) = first_stored(&client, "t", answer.base_offset);
            assert_eq!(stored[CRC_START - 4..], batch.bytes()[CRC_START - 4..], "{compression:?}");
        }
    }
}

#[test]
fn a_topic_stores_its_own_codec_and_keeps_the_order_of_pipelined_batches() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("compression.type", "zstd")]);
    let [gzip, _] = small_and_large(Compression::Gzip, Numbering::NONE);
    let [zstd, _] = small_and_large(Compression::Zstd, Numbering::NONE);
    for batch in [&gzip, &zstd] {
        client.write(9, 9, &produce_request("t", 0, -1, Some(batch.bytes().clone())));
    }
    client.run();
    for base_offset in [0, 3] {
        assert_eq!(only(client.receive::<ProduceRequest>(9).unwrap().1).base_offset, base_offset);
        let (stored, header) = first_stored(&client, "t", base_offset);
        assert_eq!(header.compression(), Some(Compression::Zstd));
        assert_eq!(batch::inflate(&stored, &header), batch::inflate(gzip.bytes(), gzip.header()));
    }
}

#[test]
fn the_retry_of_a_stored_batch_succeeds_under_stricter_rules() {
    use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let mut client = Client::with_topic("t", 1);
    let numbered = |base_sequence| Numbering {
        producer_id: model::ProducerId(1),
        producer_epoch: model::ProducerEpoch(0),
        base_sequence,
    };
    let [small, _] = small_and_large(Compression::Zstd, numbered(0));
    let [_, large] = small_and_large(Compression::Zstd, numbered(3));
    let produce = |client: &mut Client, batch: &Batch| {
        let answer = only(client.call(9, &produce_request("t", 0, -1, Some(batch.bytes().clone()))));
        (answer.error_code, answer.base_offset)
    };
    assert_eq!([produce(&mut client, &small), produce(&mut client, &large)], [(0, 0), (0, 3)]);

    let limit =
        AlterableConfig::default().with_name(text("max.decompressed.message.bytes")).with_value(Some(text("9")));
    let topic = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text("t"));
    let request =
        kafka_protocol::messages::AlterConfigsRequest::default().with_resources(vec![topic.with_configs(vec![limit])]);
    assert_eq!(client.call(2, &request).responses[0].error_code, 0);
    assert_eq!([produce(&mut client, &small), produce(&mut client, &large)], [(0, 0), (0, 3)]);
    for new in small_and_large(Compression::Zstd, numbered(6)) {
        assert_eq!(produce(&mut client, &new), (87, -1));
    }
}

#[test]
fn a_limit_above_16_mib_is_accepted_and_only_a_batch_that_large_is_refused() {
    let mut client = Client::new();
    client.make_topic_with("t", 1, &[("max.message.bytes", "52428800")]);
    client.produce("t", 0, &[&"v".repeat(2 << 20)]);
    assert_eq!(refused(&mut client, Some(batch_of(&[&"v".repeat(16 << 20)]))), 10);
}

#[test]
fn kafkas_internal_topics_are_neither_created_nor_written() {
    use kafka_protocol::messages::{MetadataRequest, metadata_request::MetadataRequestTopic};
    let mut client = Client::new();
    let asked = MetadataRequestTopic::default().with_name(Some(text("__transaction_state").into()));
    assert_eq!(client.call(9, &MetadataRequest::default().with_topics(Some(vec![asked]))).topics[0].error_code, 17);
    let request = produce_request("__consumer_offsets", 0, -1, Some(batch_of(&["v"])));
    assert_eq!(only(client.call(9, &request)).error_code, 17);
}
