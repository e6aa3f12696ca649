// SPDX-License-Identifier: Apache-2.0
//! Consumer groups against the real binary: state survives a kill, pending joins do not block a close, and a response
//! about many groups fits the node's memory.

use crate::support::kafka_client::Client;
use crate::support::process::{LONG, Node, TestDir};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DescribeGroupsRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use rig::kafka::Connection;
use rig::kafka::consumers::Consumer;
use std::net::Shutdown;

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

/// A join request for versions that need no member id up front.
fn join() -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

/// Joins and syncs as the group's only member.
pub fn settle(client: &mut Client) -> JoinGroupResponse {
    let joined = client.call(2, &join());
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    let assignment = SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
    let sync = SyncGroupRequest::default()
        .with_group_id(text("g").into())
        .with_generation_id(1)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment.with_assignment("all".into())]);
    assert_eq!(client.call(0, &sync).error_code, 0);
    joined
}

pub fn heartbeat(client: &mut Client, joined: &JoinGroupResponse) -> i16 {
    let request = HeartbeatRequest::default()
        .with_group_id(text("g").into())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    client.call(0, &request).error_code
}

pub fn commit(client: &mut Client, joined: &JoinGroupResponse, offset: i64) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(text("t").into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text("g").into())
        .with_generation_id_or_member_epoch(1)
        .with_member_id(joined.member_id.clone())
        .with_topics(vec![topic]);
    client.call(2, &request).topics[0].partitions[0].error_code
}

pub fn committed(client: &mut Client) -> i64 {
    let topic = OffsetFetchRequestTopic::default().with_name(text("t").into()).with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default().with_group_id(text("g").into()).with_topics(Some(vec![topic]));
    client.call(1, &request).topics[0].partitions[0].committed_offset
}

#[test]
fn members_and_committed_offsets_outlive_a_kill_and_a_clean_stop() {
    for shards in ["1", "2"] {
        let dir = TestDir::new();
        let mut node = Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", shards)]);
        let mut client = Client::connect(node.kafka);
        client.make_topic("t");
        let joined = settle(&mut client);
        assert_eq!(commit(&mut client, &joined, 7), 0);
        node.kill();
        let mut node = Node::start(&dir.data());
        let mut client = Client::connect(node.kafka);
        assert_eq!((heartbeat(&mut client, &joined), committed(&mut client)), (0, 7));
        assert_eq!(commit(&mut client, &joined, 8), 0);
        assert_eq!(node.terminate(), 0);
        let node = Node::start(&dir.data());
        let mut client = Client::connect(node.kafka);
        assert_eq!((heartbeat(&mut client, &joined), committed(&mut client)), (0, 8));
        let request = DescribeGroupsRequest::default().with_groups(vec![text("g").into()]);
        let group = client.call(0, &request).groups.remove(0);
        assert_eq!((group.group_state.as_str(), group.members[0].client_host.as_str()), ("Stable", "/127.0.0.1"));
    }
}

#[test]
fn a_description_of_many_groups_takes_a_quarter_of_the_fetch_memory() {
    const POLICY_VIOLATION: i16 = 44;
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_FETCH_BYTES_MAX", "32MiB")]);
    let mut client = Client::connect(node.kafka);
    let mut join = join();
    join.protocols[0].metadata = vec![0; 1_000_000].into();
    let joined = client.call(2, &join);
    let sync = SyncGroupRequest::default().with_group_id(text("g").into()).with_generation_id(1);
    assert_eq!(client.call(0, &sync.with_member_id(joined.member_id)).error_code, 0);

    let request = DescribeGroupsRequest::default().with_groups(vec![text("g").into(); 40]);
    let groups = client.call(0, &request).groups;
    let count = |error_code| groups.iter().filter(|group| group.error_code == error_code).count();
    // The ninth description of 1 MB crosses 8 MiB.
    assert_eq!((count(0), count(POLICY_VIOLATION)), (9, 31));
}

#[test]
fn a_pending_join_blocks_neither_disconnect_nor_shutdown() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let mut first = Client::connect(node.kafka);
    let joined = settle(&mut first);
    let wait = |first: &mut Client| {
        let mut second = Client::connect(node.kafka);
        second.send(2, &join());
        // The second join starts a rebalance, which the first member's heartbeat reports.
        while heartbeat(first, &joined) == 0 {}
        second
    };
    let mut second = wait(&mut first);
    second.stream.shutdown(Shutdown::Write).unwrap();
    assert!(second.closed_silently(), "long before the rebalance time-out");
    let mut third = wait(&mut first);
    assert_eq!(node.terminate(), 0, "a response that depends on other members must not be awaited");
    assert!(third.closed_silently());
}

#[test]
fn a_revocation_of_kip_848_outlives_a_kill_and_a_clean_stop() {
    let dir = TestDir::new();
    let shards = [("POLYLOG_SHARDS", "4")];
    let mut node = Node::start_with(&dir.data(), &shards);
    let connect = |node: &Node| Connection::open(node.kafka, LONG).unwrap();
    connect(&node).create_topics(&[("t", 4)]).unwrap();
    let [mut a, mut b] = ["a", "b"].map(|id| Consumer::new("g", id, "t"));
    let beat = |node: &Node, member: &mut Consumer| {
        connect(node).consumer_heartbeat(member).unwrap();
        member.partitions().count()
    };
    assert_eq!([beat(&node, &mut a), beat(&node, &mut a), beat(&node, &mut b), beat(&node, &mut a)], [4, 4, 0, 2]);
    // The first start replays the log, and the second start loads a checkpoint.
    node.kill();
    node = Node::start_with(&dir.data(), &shards);
    assert_eq!(beat(&node, &mut b), 0);
    node.terminate();
    node = Node::start_with(&dir.data(), &shards);
    assert_eq!([beat(&node, &mut b), beat(&node, &mut a), beat(&node, &mut b)], [0, 2, 2]);
}
