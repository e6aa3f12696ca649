// SPDX-License-Identifier: Apache-2.0
//! `__consumer_offsets`. The conformance suite runs Apache Kafka's formatter against it.

use super::client::{Client, text};
use super::fetch::session;
use bytes::{Buf, Bytes};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, MetadataRequest, OffsetCommitRequest};
use kafka_protocol::records::RecordBatchDecoder;

const NAME: &str = "__consumer_offsets";

fn commit(client: &mut Client, group: &str, partition: i32, offset: i64) {
    let partition =
        OffsetCommitRequestPartition::default().with_partition_index(partition).with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(text("t").into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(text(group).into()).with_topics(vec![topic]);
    assert_eq!(client.call(8, &request).topics[0].partitions[0].error_code, 0);
}

fn with_view(mut request: FetchRequest, offset: i64, bytes_max: i32) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(bytes_max);
    request.topics.push(FetchTopic::default().with_topic(text(NAME).into()).with_partitions(vec![partition]));
    request
}

/// Each commit as `group topic partition offset`, each tombstone as its key, and the offset of the next fetch.
fn commits(response: &FetchResponse) -> (Vec<String>, Option<i64>) {
    let string = |bytes: &mut Bytes| {
        let length = bytes.get_i16() as usize;
        String::from_utf8(bytes.split_to(length).to_vec()).unwrap()
    };
    let mut shown = Vec::new();
    let mut next = None;
    for partition in response.responses.iter().filter(|it| it.topic.as_str() == NAME).flat_map(|it| &it.partitions) {
        assert_eq!(partition.error_code, 0);
        let batches = RecordBatchDecoder::decode_all(&mut partition.records.clone().unwrap_or_default()).unwrap();
        for record in batches.into_iter().flat_map(|batch| batch.records) {
            let mut key = record.key.unwrap();
            let version = key.get_i16();
            let mut words = vec![string(&mut key)];
            if version == 1 {
                words.extend([string(&mut key), key.get_i32().to_string()]);
            }
            words.extend(record.value.map(|mut value| {
                assert_eq!(value.get_i16(), 3);
                value.get_i64().to_string()
            }));
            shown.push(words.join(" "));
            assert!(record.offset < partition.high_watermark && next <= Some(record.offset));
            next = Some(record.offset + 1);
        }
    }
    (shown, next)
}

fn locate(client: &mut Client, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(text(NAME).into()).with_partitions(vec![partition]);
    client.call(7, &ListOffsetsRequest::default().with_topics(vec![topic])).topics[0].partitions[0].offset
}

#[test]
fn a_reader_gets_the_latest_commit_of_each_partition_in_pages_and_then_each_new_one() {
    let mut client = Client::with_topic("t", 2);
    assert_eq!([-2, -1, 0].map(|timestamp| locate(&mut client, timestamp)), [0, 0, -1]);
    for (group, partition, offset) in [("b", 0, 1), ("a", 1, 2), ("c", 0, 3), ("b", 0, 4)] {
        commit(&mut client, group, partition, offset);
    }
    let fetch =
        |client: &mut Client, offset, bytes_max| client.call(12, &with_view(session(0, -1, &[]), offset, bytes_max));
    let (first, next) = commits(&fetch(&mut client, 0, 1));
    assert_eq!((first, next), (vec!["a t 1 2".to_owned()], Some(locate(&mut client, -2) + 1)));
    let (rest, end) = commits(&fetch(&mut client, next.unwrap(), 1 << 20));
    assert_eq!((rest.join(", "), end), ("c t 0 3, b t 0 4".to_owned(), Some(locate(&mut client, -1))));

    client.advance_ms(5);
    commit(&mut client, "a", 1, 5);
    assert_eq!(commits(&fetch(&mut client, end.unwrap(), 1 << 20)).0, ["a t 1 5"]);
    let now_ms = client.now.wall_ms as i64;
    assert_eq!([locate(&mut client, now_ms), locate(&mut client, now_ms + 1)], [end.unwrap(), -1]);
    assert_eq!(fetch(&mut client, end.unwrap() + 2, 1).responses[0].partitions[0].error_code, 1);
}

#[test]
fn a_session_with_other_topics_gets_new_commits_without_naming_the_partition_again() {
    let mut client = Client::with_topic("t", 1);
    let opened = client.call(12, &with_view(session(0, 0, &[(0, 0)]), 0, 1 << 20));
    client.send(12, &session(opened.session_id, 1, &[]).with_max_wait_ms(60_000));
    client.advance_ms(500);
    assert_eq!(commits(&client.receive::<FetchRequest>(12).expect("a short wait").1).1, None);
    commit(&mut client, "a", 0, 7);
    assert_eq!(commits(&client.call(12, &session(opened.session_id, 2, &[]))).0, ["a t 0 7"]);
}

#[test]
fn a_deleted_group_leaves_tombstones_for_its_offsets_and_for_itself() {
    let mut client = Client::with_topic("t", 1);
    commit(&mut client, "a", 0, 7);
    let end = locate(&mut client, -1);
    client.call(2, &kafka_protocol::messages::DeleteGroupsRequest::default().with_groups_names(vec![text("a").into()]));
    assert_eq!(commits(&client.call(12, &with_view(session(0, -1, &[]), end, 1 << 20))).0, ["a t 0", "a"]);
    assert_eq!(locate(&mut client, -1), end + 2);
}

#[test]
fn the_topic_is_internal_and_in_no_list() {
    let mut client = Client::new();
    let named = vec![MetadataRequestTopic::default().with_name(Some(text(NAME).into()))];
    let topic = client.call(12, &MetadataRequest::default().with_topics(Some(named))).topics.remove(0);
    assert_eq!((topic.error_code, topic.is_internal, topic.partitions.len()), (0, true, 1));
    assert_eq!(client.call(12, &MetadataRequest::default().with_topics(None)).topics, []);
}
