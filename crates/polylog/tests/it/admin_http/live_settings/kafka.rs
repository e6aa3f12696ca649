// SPDX-License-Identifier: Apache-2.0
//! The probes of `kafka.*`, and of the node's settings that a Kafka client shows best.

use super::{Probe, Trial};
use crate::support::kafka_client::{Client, FETCH_VERSION, fetch_request, frame, produce_request};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::io::Write;
use std::time::{Duration, Instant};

pub const PROBES: &[Probe] = &[
    // This probe comes first, because fairness would still count the publishers of earlier probes.
    ("fairness=true fairness=false", |it| {
        let mut client = with_topic(it);
        it.sees(|| {
            client.produce(&it.name, &[b"x"]);
            it.node.stat("polylog_fairness_users") == 1
        })
    }),
    ("connections.request_ms_max=10ms", |it| it.sees_close(&slow_client(it).stream)),
    ("connections.write_stall_ms=10ms", |it| {
        let _deaf = deaf_client(it);
        it.sees_in_log("setting", "connections.write_stall_ms")
    }),
    ("metrics.group_lag_series_max=0", |it| {
        assert_eq!(commit(it), 0);
        it.sees(|| it.node.stat("polylog_kafka_group_lag_left_out") > 0)
    }),
    ("cluster.display_name=north", |it| it.sees(|| it.node.get("/api/cluster-name").1.contains("north"))),
    ("alerts.interval_ms=100ms", |it| {
        assert_eq!(commit(it), 0);
        connect(it).produce(&it.name, &[b"a", b"b"]);
        // A rule with a duration fires in its second round.
        let rule = serde_json::json!({ "series": "lag", "pattern": it.name, "threshold": 1, "duration_ms": 50 });
        it.broker.ok(&format!("PUT /v1/alert-rules/{} {rule}", it.name));
        it.sees(|| {
            let alerts = it.broker.ok("GET /v1/alerts");
            alerts["alerts"].as_array().unwrap().iter().any(|row| row["rule"] == it.name && row["state"] == "firing")
        })
    }),
    ("kafka.default_partitions=3", |it| connect(it).make_topic(&it.name).topics[0].partitions.len() == 3),
    ("kafka.default_partitions=4", |it| {
        it.broker.ok(&format!("PUT /v1/topics/{} {{}}", it.name));
        it.topic()["partition_count"] == 4
    }),
    ("kafka.auto_create_topics=false", |it| {
        connect(it).call(9, &metadata(&it.name));
        !exists(it, &it.name)
    }),
    ("kafka.accept_any_replication_factor=true", |it| {
        let topic = CreatableTopic::default().with_name(text(&it.name).into());
        let topic = topic.with_num_partitions(1).with_replication_factor(9);
        connect(it).call(5, &CreateTopicsRequest::default().with_topics(vec![topic])).topics[0].error_code == 0
    }),
    ("kafka.request_bytes_max=16KiB", |it| it.sees_close(&slow_client(it).stream)),
    ("kafka.fetch_bytes_max=16KiB", |it| {
        let mut client = with_topic(it);
        client.produce(&it.name, &[&[7; 20_000]]);
        client.produce(&it.name, &[&[7; 20_000]]);
        let fetched = client.call(FETCH_VERSION, &fetch_request(&it.name, 0));
        fetched.responses[0].partitions[0].records.as_ref().unwrap().len() < 40_000
    }),
    ("kafka.fetch_session_partitions_max=0", |it| {
        with_topic(it).call(FETCH_VERSION, &fetch_request(&it.name, 0).with_session_epoch(0)).session_id == 0
    }),
    ("kafka.inflight_requests_max=1", pauses_reading),
    ("kafka.inflight_bytes_max=16KiB", pauses_reading),
    ("kafka.output_bytes_max=1GiB kafka.inflight_requests_max=1", |it| {
        let mut deaf = deaf_client(it);
        let later = format!("{}-later", it.name);
        deaf.send(9, &metadata(&later));
        it.sees(|| exists(it, &later))
    }),
    ("kafka.request_grace_ms=10ms", |it| it.sees_close(&slow_client(it).stream)),
    ("kafka.request_bytes_per_s_min=1GiB kafka.request_grace_ms=100ms", |it| {
        // At the default rate, the first bytes earn a second grace period.
        it.sees(|| {
            let began = Instant::now();
            slow_client(it).closed_silently() && began.elapsed() < Duration::from_millis(190)
        })
    }),
    ("kafka.idle_ms_max=10ms", |it| it.sees_close(&connect(it).stream)),
    ("kafka.login_lifetime_ms_max=1m", |it| {
        let mut client = connect(it);
        client.call(1, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN")));
        let login = SaslAuthenticateRequest::default().with_auth_bytes("\0guest\0guest".into());
        client.call(1, &login).session_lifetime_ms == 60_000
    }),
    ("kafka.transaction_timeout_ms_max=1s", |it| {
        let begin = InitProducerIdRequest::default().with_transactional_id(Some(text(&it.name).into()));
        let code = connect(it).call(4, &begin.with_transaction_timeout_ms(2_000)).error_code;
        code == ResponseError::InvalidTransactionTimeout.code()
    }),
    ("kafka.group_session_timeout_ms_min=1m", refuses_a_session_of_30_s),
    ("kafka.group_session_timeout_ms_max=10s", refuses_a_session_of_30_s),
    ("kafka.group_members_max=1", |it| {
        let mut client = with_topic(it);
        let codes = ["a", "b"].map(|member| join(it, &mut client, member).error_code);
        codes == [0, ResponseError::GroupMaxSizeReached.code()]
    }),
    ("kafka.consumer_heartbeat_ms=11ms", |it| join(it, &mut with_topic(it), "a").heartbeat_interval_ms == 11),
    ("kafka.consumer_session_ms=100ms kafka.consumer_heartbeat_ms=10ms", |it| {
        let mut client = with_topic(it);
        assert_eq!(join(it, &mut client, "a").error_code, 0);
        let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(&it.name).into()]);
        it.sees(|| client.call(0, &describe).groups[0].members.is_empty())
    }),
    ("kafka.groups_max=1", |it| commit(it) == ResponseError::CoordinatorNotAvailable.code()),
    ("kafka.offset_metadata_bytes_max=1B", |it| commit(it) == ResponseError::OffsetMetadataTooLarge.code()),
];

/// A client that asks for more bytes than the sockets hold, and reads none of them.
pub fn deaf_client(trial: &Trial) -> Client {
    let mut client = with_topic(trial);
    client.produce(&trial.name, &[&vec![7; 900_000]]);
    client.stream.write_all(&frame(FETCH_VERSION, 1, &fetch_request(&trial.name, 0)).repeat(12)).unwrap();
    client.stream.peek(&mut [0]).unwrap();
    client
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn connect(trial: &Trial) -> Client {
    Client::connect(trial.node.kafka)
}

fn with_topic(trial: &Trial) -> Client {
    let mut client = connect(trial);
    client.make_topic(&trial.name);
    client
}

fn exists(trial: &Trial, topic: &str) -> bool {
    trial.node.get(&format!("/v1/topics/{topic}")).0 == 200
}

fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(text(topic).into()));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true)
}

/// A client that has sent 1 kB of a request of 20 kB.
fn slow_client(trial: &Trial) -> Client {
    let mut client = connect(trial);
    client.stream.write_all(&frame(9, 1, &produce_request(&trial.name, &[&[7; 20_000]]))[..1_000]).unwrap();
    client
}

/// Sends a waiting fetch, 20 kB and a malformed frame. A broker that reads on closes before it answers the fetch.
fn pauses_reading(trial: &Trial) -> bool {
    let mut client = with_topic(trial);
    let fetch = frame(FETCH_VERSION, 1, &fetch_request(&trial.name, 0).with_min_bytes(1).with_max_wait_ms(300));
    let produce = frame(9, 2, &produce_request(&trial.name, &[&[7; 20_000]]));
    client.stream.write_all(&[&fetch[..], &produce, &[0xff; 16]].concat()).unwrap();
    !client.closed_silently()
}

fn refuses_a_session_of_30_s(trial: &Trial) -> bool {
    let join = JoinGroupRequest::default()
        .with_group_id(text(&trial.name).into())
        .with_session_timeout_ms(30_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    connect(trial).call(5, &join).error_code == ResponseError::InvalidSessionTimeout.code()
}

fn join(trial: &Trial, client: &mut Client, member: &str) -> ConsumerGroupHeartbeatResponse {
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(&trial.name).into())
        .with_member_id(text(member))
        .with_rebalance_timeout_ms(30_000)
        .with_subscribed_topic_names(Some(vec![text(&trial.name).into()]))
        .with_topic_partitions(Some(Vec::new()));
    client.call(0, &heartbeat)
}

/// Commits offset 0 with metadata in a new group, and returns the error code.
fn commit(trial: &Trial) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_metadata(Some(text("metadata")));
    let topic = OffsetCommitRequestTopic::default().with_name(text(&trial.name).into());
    let request = OffsetCommitRequest::default().with_group_id(text(&trial.name).into());
    let request = request.with_topics(vec![topic.with_partitions(vec![partition])]);
    with_topic(trial).call(7, &request).topics[0].partitions[0].error_code
}
