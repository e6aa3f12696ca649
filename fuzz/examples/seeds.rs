// SPDX-License-Identifier: Apache-2.0
//! Writes the seed corpus: small, valid inputs of every kind. Run `cargo run --example seeds` in `fuzz/`.

#[allow(dead_code, reason = "the seeds need only the encoder")]
#[path = "../../crates/head-mqtt/tests/it/lines.rs"]
mod mqtt_lines;

use bytes::Bytes;
use head_amqp::wire::frame as amqp_frame;
use head_kafka::wire::messages::{
    alter_configs, alter_partition_reassignments, alter_replica_log_dirs, create_partitions, delete_groups,
    delete_records, describe_cluster, describe_configs, describe_groups, describe_log_dirs, describe_producers,
    describe_quorum, describe_topic_partitions, elect_leaders, heartbeat, incremental_alter_configs, join_group,
    leave_group, list_config_resources, list_groups, list_partition_reassignments, offset_commit, offset_delete,
    offset_fetch, offset_for_leader_epoch, sync_group,
};
use head_kafka::wire::{ApiKey, Field, Format, Nullable, Text, Writer};
use kernel::format::v1::checkpoint::{self, CheckpointState, ObjectKey};
use kernel::format::v1::segment::SegmentWriter;
use model::batch::{self, NewRecord, Numbering};
use model::storage::{BlobKind, BlobName};
use model::{Lsn, Offset, PartitionId, ProducerEpoch, ProducerId, ShardEpoch, ShardId};
use std::path::Path;
use storage::local::wal::frame::{self, FrameHeader, FrameKind, FrameLocation, Life};
use storage::local::wal::slot::SlotHeader;

const MQTT_TALK: &str = "connect id=a durable will=w:x will.delay=1 alias-max=1 receive-max=2; \
    subscribe 1 t/#:2 $share/g/+:2 $SYS/#:20 subscription=3; publish t x qos=2 id=1 retain user=k:v alias=1; pubrel 1; \
    pubrec 1; pubcomp 1; publish $delayed/1/t y qos=1 id=2 expiry=5 response=r; unsubscribe 2 t/#; disconnect; \
    connect id=a keep method=PLAIN; auth 18 method=PLAIN; pingreq";

const EVENT_PATTERN: [&str; 4] = [
    concat!(
        r#"{"type":["t"],"$or":[{"data.a":[{"wildcard":"x*y"},{"anything-but":{"prefix":"z"}}"#,
        r#"]},{"data":{"b":[{"numeric":[">",1]},{"cidr":"::/0"},{"exists":false}]}}]}"#
    ),
    r#"{"specversion":"1.0","id":"1","source":"/","type":"t","data":[{"a":"x-y"},{"b.c":[2,null]}]}"#,
    r#"$.data[0].a"#,
    r#"{"text":"is <a>","all":<event>}"#,
];

const HTTP_PIPELINE: &str = "\x07POST /queues/q?key=a%20b HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab\
    POST http://h/ HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n\
    2;a=b\r\nab\r\n0\r\nA: b\r\n\r\nHEAD / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";

const SQS_JSON: &str = "/\n\nx-amz-target:AmazonSQS.SendMessageBatch\nhost:h\nx-amz-date:20260131T120000Z\n\
    authorization:AWS4-HMAC-SHA256 Credential=a/20260131/r/sqs/aws4_request, SignedHeaders=host;x-amz-target, \
    Signature=0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f\n\n\
    {\"QueueUrl\":\"q\",\"Entries\":[{\"Id\":\"a\",\"MessageBody\":\"b\",\"DelaySeconds\":1}]}";
const SQS_QUERY: &str = "/1/q\na=%20\nhost:h\n\n\
    Action=SendMessage&MessageBody=b&MessageAttribute.1.Name=n&MessageAttribute.1.Value.BinaryValue=AA==";

fn main() -> std::io::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join("seeds");
    let put = |target: &str, name: &str, seed: &[u8]| {
        std::fs::create_dir_all(root.join(target))?;
        std::fs::write(root.join(target).join(name), seed)
    };
    let plain = some_batch(Numbering::NONE);
    let numbered =
        some_batch(Numbering { producer_id: ProducerId(5), producer_epoch: ProducerEpoch(1), base_sequence: 9 });
    put("record_batch", "plain", &plain)?;
    put("record_batch", "numbered", &numbered)?;
    for (name, api_key, version, flexible, body) in requests(&plain) {
        put("kafka_request", name, &request(api_key, version, flexible, &body))?;
    }
    for (name, stream) in later_requests() {
        put("kafka_request", name, &[&[9], stream.as_ref()].concat())?;
    }
    for (name, seed) in amqp_frames() {
        put("amqp_frame", &name, &seed)?;
        // Log in, open a channel, then send one method.
        if name.starts_with("method") {
            let open = framed_method(&[0, 20, 0, 10, 0]);
            put("amqp_session", &name, &[&[9], open.as_slice(), &seed].concat())?;
        }
    }
    for level in [3, 4, 5] {
        let packets = MQTT_TALK.split(';').map(|line| mqtt_lines::encode(line, level));
        let steps = packets.flat_map(|packet| [vec![0, packet.len() as u8], packet].concat());
        put("mqtt_packet", &format!("level-{level}"), &mqtt_lines::encode(MQTT_TALK, level))?;
        put("mqtt_session", &format!("level-{level}"), &steps.collect::<Vec<u8>>())?;
    }
    for (target, name, seed) in remoting() {
        put(target, name, &seed)?;
    }
    let linked_list = br#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","R"]}]}"#;
    put("schema_text", "avro", linked_list)?;
    put("schema_text", "protobuf", br##"message M { map<bool, M> a = 1; oneof o { bytes b = 2 [default = "x"]; } }"##)?;
    put("schema_text", "json", br##"{"anyOf":[{"items":{"$ref":"#"}},{"pattern":"^(?!a)b+"}]}"##)?;
    put("schema_body", "json", br##"{"a":[1,[0.5]],"b":{"a":[]},"cc":"x"}"##)?;
    put("schema_body", "avro", &[20, 2, 2, 4, 0])?;
    put("schema_body", "protobuf", &[10, 2, 16, 1, 26, 4, 8, 1, 18, 0, 34, 1, 97])?;
    put("rocketmq_filter", "numbers", b"(a BETWEEN 1 AND 2.5 OR NOT a >= 7L) AND b IS NOT NULL\na=2\nb=x")?;
    put("rocketmq_filter", "texts", b"TAGS IN ('a', 'b''c') AND b STARTSWITH 'x' OR c = TRUE\nTAGS=a\nb=x")?;
    put("event_pattern", "operators", EVENT_PATTERN.join("\0").as_bytes())?;
    put("link_frame", "hello", b"\0polylog sitelink\x01\x01\x01/\x01\x03ann\x04hush")?;
    put("link_frame", "append", b"\x05\x04\x01sixteen bytes id\x02\x05\x09\x01\x01\x05batch")?;
    put("http_framing", "pipeline", HTTP_PIPELINE.as_bytes())?;
    put("sqs_request", "json", SQS_JSON.as_bytes())?;
    put("sqs_request", "query", SQS_QUERY.as_bytes())?;
    put("wal_frame", "slot", &slot(&plain))?;
    put("wal_frame", "body", &[plain.as_ref(), &[0; 8]].concat())?;
    let base = checkpoint_file(true);
    let delta = checkpoint_file(false);
    put("checkpoint", "base", &base)?;
    put("checkpoint", "delta", &delta)?;
    for kind in 0..8u8 {
        put("checkpoint", &format!("object-{kind}"), &[&[kind, 16][..], &[1; 16], &[2; 64]].concat())?;
    }
    put("segment_footer", "file", &segment(&plain))?;
    put("segment_footer", "sections", &[1, 1, 1, 5, 1, 0, 0, 1, 0, 60, 0, 1, 2, 3, 4])?;
    Ok(())
}

fn some_batch(numbering: Numbering) -> Bytes {
    let record = |value: &'static str| NewRecord {
        timestamp_ms: 1_700_000_000_000,
        key: Some(Bytes::from_static(b"key")),
        value: Some(Bytes::from_static(value.as_bytes())),
        headers: vec![(Bytes::from_static(b"name"), None)],
    };
    batch::build(&[record("one"), record("two")], numbering).bytes().clone()
}

/// One seed per hex sample in the AMQP head's `testdata/*.txt`.
fn amqp_frames() -> Vec<(String, Vec<u8>)> {
    let unhex = |line: &str| -> Vec<u8> {
        let digits: Vec<u8> = line.bytes().filter(u8::is_ascii_hexdigit).collect();
        let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
        digits.as_chunks().0.iter().map(|&[high, low]| digit(high) << 4 | digit(low)).collect()
    };
    let indented = |text: &'static str| text.lines().filter(|line| line.starts_with("  ")).map(unhex);
    let methods = indented(include_str!("../../crates/head-amqp/src/testdata/methods.txt"));
    let mut seeds: Vec<_> =
        methods.enumerate().map(|(at, payload)| (format!("method-{at:02}"), framed_method(&payload))).collect();
    let properties = indented(include_str!("../../crates/head-amqp/src/testdata/properties.txt"));
    seeds.extend(properties.enumerate().map(|(at, payload)| (format!("properties-{at}"), payload)));
    let tables = include_str!("../../crates/head-amqp/src/testdata/tables.txt").lines();
    let tables = tables.filter(|line| line.starts_with("000000")).map(|line| unhex(line)[4..].to_vec());
    seeds.extend(tables.enumerate().map(|(at, fields)| (format!("table-{at:02}"), fields)));
    seeds
}

/// Frames a method payload on channel 1.
fn framed_method(payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&[amqp_frame::METHOD, 0, 1][..], &length, payload, &[amqp_frame::END]].concat()
}

type Seed = (&'static str, i16, i16, bool, Vec<u8>);

/// Request bodies, encoded by hand from the protocol's tables.
fn requests(records: &[u8]) -> Vec<Seed> {
    let length = (records.len() as u32).to_be_bytes();
    // acks -1, timeout, one topic "t", one partition 0, its records.
    let produce =
        [&[0xff, 0xff, 0xff, 0xff, 0, 0, 1, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0], &length[..], records]
            .concat();
    // replica -1, wait 0, min 1, max 1 MiB, isolation 0, one topic "t", partition 0, offset 0, 1 MiB.
    let fetch = vec![
        0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 1, 0, 16, 0, 0, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0,
    ];
    vec![
        ("api-versions", 18, 3, true, vec![2, b'x', 2, b'1', 0]),
        ("metadata-all", 3, 4, false, vec![0xff, 0xff, 0xff, 0xff, 1]),
        ("metadata-flexible", 3, 12, true, vec![1, 1, 0, 0]),
        ("produce", 0, 3, false, [&[0xff, 0xff][..], &produce].concat()),
        ("fetch", 1, 4, false, fetch),
        (
            "list-offsets",
            2,
            1,
            false,
            vec![
                0xff, 0xff, 0xff, 0xff, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff,
                0xff, 0xff, 0xff,
            ],
        ),
        (
            "create-topics",
            19,
            2,
            false,
            vec![0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0],
        ),
        ("delete-topics", 20, 1, false, vec![0, 0, 0, 1, 0, 1, b't', 0, 0, 1, 0]),
        ("init-producer-id", 22, 0, false, vec![0xff, 0xff, 0, 0, 1, 0]),
    ]
}

/// Frames a request in its newest version.
fn framed(key: ApiKey, message: &impl Field) -> Bytes {
    let version = *key.announced().end();
    let mut writer = Writer::request(key, version, 1, "c");
    message.write(&mut writer, Format { version, flexible: key.is_flexible(version) });
    writer.finish().concat().into()
}

/// One seed per group or admin API, using topic "t" and group "g", plus a single member's request sequence.
fn later_requests() -> Vec<(&'static str, Bytes)> {
    let t = || Text::from("t");
    let g = || Text::from("g");
    let join = join_group::JoinGroupRequest {
        group_id: g(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        member_id: Text::EMPTY,
        group_instance_id: Some(Text::from("i")),
        protocol_type: Text::from("consumer"),
        protocols: vec![join_group::JoinGroupRequestProtocol {
            name: Text::from("range"),
            metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"),
        }],
        reason: None,
    };
    let sync = sync_group::SyncGroupRequest {
        group_id: g(),
        generation_id: 1,
        member_id: Text::EMPTY,
        group_instance_id: Some(Text::from("i")),
        protocol_type: Some(Text::from("consumer")),
        protocol_name: Some(Text::from("range")),
        assignments: Vec::new(),
    };
    let heartbeat = heartbeat::HeartbeatRequest {
        group_id: g(),
        generation_id: 1,
        member_id: Text::EMPTY,
        group_instance_id: Some(Text::from("i")),
    };
    let leave = leave_group::LeaveGroupRequest {
        group_id: g(),
        member_id: Text::EMPTY,
        members: vec![leave_group::MemberIdentity {
            member_id: Text::EMPTY,
            group_instance_id: Some(Text::from("i")),
            reason: None,
        }],
    };
    let commit = offset_commit::OffsetCommitRequest {
        group_id: g(),
        generation_id_or_member_epoch: -1,
        member_id: Text::EMPTY,
        group_instance_id: None,
        retention_time_ms: -1,
        topics: vec![offset_commit::OffsetCommitRequestTopic {
            name: Text::EMPTY,
            topic_id: [7; 16],
            partitions: vec![offset_commit::OffsetCommitRequestPartition {
                partition_index: 0,
                committed_offset: 5,
                committed_leader_epoch: 1,
                committed_metadata: Some(Text::from("note")),
            }],
        }],
    };
    let fetch = offset_fetch::OffsetFetchRequest {
        group_id: Text::EMPTY,
        topics: None,
        groups: vec![offset_fetch::OffsetFetchRequestGroup {
            group_id: g(),
            member_id: None,
            member_epoch: -1,
            topics: None,
        }],
        require_stable: true,
    };
    let delete_offsets = offset_delete::OffsetDeleteRequest {
        group_id: g(),
        topics: vec![offset_delete::OffsetDeleteRequestTopic {
            name: t(),
            partitions: vec![offset_delete::OffsetDeleteRequestPartition { partition_index: 0 }],
        }],
    };
    let describe = describe_groups::DescribeGroupsRequest { groups: vec![g()], include_authorized_operations: true };
    let list = list_groups::ListGroupsRequest {
        states_filter: vec![Text::from("Stable")],
        types_filter: vec![Text::from("classic")],
    };
    let delete = delete_groups::DeleteGroupsRequest { groups_names: vec![g()] };
    let delete_records = delete_records::DeleteRecordsRequest {
        topics: vec![delete_records::DeleteRecordsTopic {
            name: t(),
            partitions: vec![delete_records::DeleteRecordsPartition { partition_index: 0, offset: -1 }],
        }],
        timeout_ms: 1000,
    };
    let epochs = offset_for_leader_epoch::OffsetForLeaderEpochRequest {
        replica_id: -1,
        topics: vec![offset_for_leader_epoch::OffsetForLeaderTopic {
            topic: t(),
            partitions: vec![offset_for_leader_epoch::OffsetForLeaderPartition {
                partition: 0,
                current_leader_epoch: -1,
                leader_epoch: 1,
            }],
        }],
    };
    let describe_configs = describe_configs::DescribeConfigsRequest {
        resources: vec![describe_configs::DescribeConfigsResource {
            resource_type: 2,
            resource_name: t(),
            configuration_keys: None,
        }],
        include_synonyms: true,
        include_documentation: true,
    };
    let alter_configs = alter_configs::AlterConfigsRequest {
        resources: vec![alter_configs::AlterConfigsResource {
            resource_type: 2,
            resource_name: t(),
            configs: vec![alter_configs::AlterableConfig {
                name: Text::from("retention.ms"),
                value: Some(Text::from("1000")),
            }],
        }],
        validate_only: true,
    };
    let incremental = incremental_alter_configs::IncrementalAlterConfigsRequest {
        resources: vec![incremental_alter_configs::AlterConfigsResource {
            resource_type: 4,
            resource_name: Text::from("0"),
            configs: vec![incremental_alter_configs::AlterableConfig {
                name: Text::from("log.cleanup.policy"),
                config_operation: 2,
                value: Some(Text::from("compact")),
            }],
        }],
        validate_only: false,
    };
    let create_partitions = create_partitions::CreatePartitionsRequest {
        topics: vec![create_partitions::CreatePartitionsTopic {
            name: t(),
            count: 2,
            assignments: Some(vec![create_partitions::CreatePartitionsAssignment { broker_ids: vec![0] }]),
        }],
        timeout_ms: 1000,
        validate_only: false,
    };
    let log_dirs = describe_log_dirs::DescribeLogDirsRequest {
        topics: Some(vec![describe_log_dirs::DescribableLogDirTopic { topic: t(), partitions: vec![0] }]),
    };
    let cluster = describe_cluster::DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        endpoint_type: 1,
        include_fenced_brokers: false,
    };
    let producers = describe_producers::DescribeProducersRequest {
        topics: vec![describe_producers::TopicRequest { name: t(), partition_indexes: vec![0] }],
    };
    let quorum = describe_quorum::DescribeQuorumRequest {
        topics: vec![describe_quorum::QuorumTopic {
            topic_name: Text::from("__cluster_metadata"),
            partitions: vec![describe_quorum::QuorumPartition { partition_index: 0 }],
        }],
    };
    let pages = describe_topic_partitions::DescribeTopicPartitionsRequest {
        topics: vec![describe_topic_partitions::TopicRequest { name: t() }],
        response_partition_limit: 10,
        cursor: Nullable(Some(describe_topic_partitions::Cursor { topic_name: t(), partition_index: 0 })),
    };
    let move_replicas = alter_replica_log_dirs::AlterReplicaLogDirsRequest {
        dirs: vec![alter_replica_log_dirs::AlterReplicaLogDir {
            path: Text::from("/data"),
            topics: vec![alter_replica_log_dirs::AlterReplicaLogDirTopic { name: t(), partitions: vec![0] }],
        }],
    };
    let reassign = alter_partition_reassignments::AlterPartitionReassignmentsRequest {
        timeout_ms: 1000,
        allow_replication_factor_change: true,
        topics: vec![alter_partition_reassignments::ReassignableTopic {
            name: t(),
            partitions: vec![alter_partition_reassignments::ReassignablePartition {
                partition_index: 0,
                replicas: Some(vec![0]),
            }],
        }],
    };
    let reassigned = list_partition_reassignments::ListPartitionReassignmentsRequest { timeout_ms: 1000, topics: None };
    let resources = list_config_resources::ListConfigResourcesRequest { resource_types: vec![4] };
    let elect = elect_leaders::ElectLeadersRequest {
        election_type: 0,
        topic_partitions: Some(vec![elect_leaders::TopicPartitions { topic: t(), partitions: vec![0] }]),
        timeout_ms: 1000,
    };
    let alone =
        [framed(ApiKey::JoinGroup, &join), framed(ApiKey::OffsetCommit, &commit), framed(ApiKey::OffsetFetch, &fetch)];
    vec![
        ("a-lonely-member", alone.concat().into()),
        ("alter-configs", framed(ApiKey::AlterConfigs, &alter_configs)),
        ("alter-partition-reassignments", framed(ApiKey::AlterPartitionReassignments, &reassign)),
        ("alter-replica-log-dirs", framed(ApiKey::AlterReplicaLogDirs, &move_replicas)),
        ("create-partitions", framed(ApiKey::CreatePartitions, &create_partitions)),
        ("delete-groups", framed(ApiKey::DeleteGroups, &delete)),
        ("delete-records", framed(ApiKey::DeleteRecords, &delete_records)),
        ("describe-cluster", framed(ApiKey::DescribeCluster, &cluster)),
        ("describe-configs", framed(ApiKey::DescribeConfigs, &describe_configs)),
        ("describe-groups", framed(ApiKey::DescribeGroups, &describe)),
        ("describe-log-dirs", framed(ApiKey::DescribeLogDirs, &log_dirs)),
        ("describe-producers", framed(ApiKey::DescribeProducers, &producers)),
        ("describe-quorum", framed(ApiKey::DescribeQuorum, &quorum)),
        ("describe-topic-partitions", framed(ApiKey::DescribeTopicPartitions, &pages)),
        ("elect-leaders", framed(ApiKey::ElectLeaders, &elect)),
        ("heartbeat", framed(ApiKey::Heartbeat, &heartbeat)),
        ("incremental-alter-configs", framed(ApiKey::IncrementalAlterConfigs, &incremental)),
        ("leave-group", framed(ApiKey::LeaveGroup, &leave)),
        ("list-config-resources", framed(ApiKey::ListConfigResources, &resources)),
        ("list-groups", framed(ApiKey::ListGroups, &list)),
        ("list-partition-reassignments", framed(ApiKey::ListPartitionReassignments, &reassigned)),
        ("offset-delete", framed(ApiKey::OffsetDelete, &delete_offsets)),
        ("offset-for-leader-epoch", framed(ApiKey::OffsetForLeaderEpoch, &epochs)),
        ("sync-group", framed(ApiKey::SyncGroup, &sync)),
    ]
}

/// Frames a request, prefixed with the target's split-point byte.
fn request(api_key: i16, version: i16, flexible: bool, body: &[u8]) -> Vec<u8> {
    let mut head = Vec::new();
    head.extend_from_slice(&api_key.to_be_bytes());
    head.extend_from_slice(&version.to_be_bytes());
    head.extend_from_slice(&[0, 0, 0, 1, 0, 1, b'c']);
    if flexible {
        head.push(0);
    }
    let mut out = vec![9];
    out.extend_from_slice(&((head.len() + body.len()) as u32).to_be_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(body);
    out
}

fn slot(body: &[u8]) -> Vec<u8> {
    let cluster_id = [7; 16];
    let shard = ShardId(0);
    let slot = 3;
    let life = Life { epoch: ShardEpoch(1), turn: 1, nonce: 99 };
    let header = SlotHeader {
        cluster_id,
        shard,
        slot,
        life,
        base: Lsn(1),
        copies_through: Lsn(0),
        previous_crc: 0,
        slot_bytes: 16 * 1024,
    };
    let (page, page_crc) = header.encode();
    let mut file = page.to_vec();
    file.resize(4096, 0);
    let frame = FrameHeader {
        kind: FrameKind::Data,
        shard,
        body_bytes: body.len() as u32,
        life,
        lsn: Lsn(1),
        durable: Lsn(0),
        previous_crc: page_crc,
    };
    let (head, _) = frame::encode(&frame, FrameLocation { cluster_id: &cluster_id, slot, at: 4096 }, body);
    file.extend_from_slice(&head);
    file.extend_from_slice(body);
    file.resize(16 * 1024, 0);
    file
}

fn checkpoint_file(is_base: bool) -> Vec<u8> {
    let name = BlobName { shard: ShardId(0), kind: BlobKind::Checkpoint, number: 1 };
    let state = CheckpointState {
        name,
        epoch: ShardEpoch(1),
        is_base,
        base_number: if is_base { 1 } else { 0 },
        previous: (!is_base).then_some(0),
        lsn: Lsn(9),
        segments: vec![1, 2],
    };
    let objects: Vec<(ObjectKey, Vec<u8>)> =
        (1..4).map(|kind| (ObjectKey { kind, key: vec![kind; 16] }, vec![kind; 40])).collect();
    let parts = checkpoint::encode(&state, objects.iter().map(|(key, value)| (key, Some(value.as_slice()))));
    parts.concat()
}

fn segment(batch: &Bytes) -> Vec<u8> {
    let name = BlobName { shard: ShardId(0), kind: BlobKind::Segment, number: 1 };
    let mut writer = SegmentWriter::new(name, ShardEpoch(1));
    for partition in 1..4 {
        writer.push(PartitionId(partition), batch, Offset(0), Offset(1), 1_700_000_000_000);
    }
    let (parts, _) = writer.finish();
    parts.concat()
}

fn remoting() -> [(&'static str, &'static str, Vec<u8>); 5] {
    use head_rocketmq::message::View;
    use head_rocketmq::remoting::wire::{Encoding, Frame, stored};
    let batch = [&[0; 16][..], b"\0\0\0\x04body\0\x0aTAGS\x01t\x02a\x01b"].concat();
    let fields = [("b", "t"), ("e", "0"), ("f", "0"), ("g", "1"), ("h", "0"), ("i", "DELAY\u{1}1")];
    let send =
        fields.iter().fold(Frame::new(310), |frame, (name, value)| frame.with(name, value)).with_body(batch.clone());
    let heartbeat = r#"{"clientID":"c","consumerDataSet":[{"groupName":"g","subscriptionDataSet":[{"topic":"t"}]}]}"#;
    let record = batch::Record::of(b"\x02k\x02v\0", 0).expect("a key, a value and no header");
    let place = stored::StoredPosition { topic: "t", queue: 0, offset: 0, physical_offset: 0 };
    let store_host = ([127, 0, 0, 1], 10911).into();
    let mut message = Vec::new();
    stored::write(
        &mut message,
        (&Default::default(), store_host),
        place,
        &View::of(record, head_rocketmq::ORIGIN),
        &[],
    );
    [
        ("rocketmq_frame", "send", send.to_bytes()),
        ("rocketmq_frame", "batch", Frame { code: 320, encoding: Encoding::Binary, ..send }.to_bytes()),
        ("rocketmq_frame", "heartbeat", Frame::new(34).with_body(heartbeat).to_bytes()),
        ("rocketmq_message", "batch", batch),
        ("rocketmq_message", "stored", message),
    ]
}
