// SPDX-License-Identifier: Apache-2.0
//! A session on node 0 of three. Node 2 lacks the client's listener.

use super::client::{Client, batch_of, produce_request, text};
use super::fetch::{fetch, reads, row, rows, session};
use contract::{Close, Event, Session};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, FetchRequest, FindCoordinatorRequest, ListGroupsRequest,
    MetadataRequest, OffsetFetchRequest, ProduceRequest, ProduceResponse,
};
use kernel::api::error::{CoordinatorError, PublishError, ReadError};
use kernel::{Command, Reply};
use model::batch::{NewRecord, Numbering, build};
use model::nodes::{Advertised, NodeEntry, NodeTable, ShardEntry};
use model::{NodeId, ProducerEpoch, ProducerId, ShardEpoch, ShardId};
use std::sync::Arc;

const NOT_LEADER: i16 = 6;
const NOT_COORDINATOR: i16 = 16;

/// Gives all shards to `owner`, under epoch 7.
fn assign(client: &mut Client, owner: Option<u32>) {
    let node = |(id, listener): (u32, &str)| {
        let host = format!("host{id}").into();
        let listeners = vec![Advertised { protocol: "kafka".into(), listener: listener.into(), host, port: 9092 }];
        NodeEntry { id: NodeId(id), zone: Some(format!("zone{id}").into()), pool: None, is_leaving: false, listeners }
    };
    let nodes = (0..).zip(["default", "default", "inner"]).map(node).collect();
    let shards = vec![ShardEntry { owner: owner.map(NodeId), epoch: ShardEpoch(7) }; 4];
    client.kernel.set_nodes(NodeTable { local: NodeId(0), nodes, shards, voters: Vec::new() });
}

fn owned_by(owner: Option<u32>) -> Client {
    let mut client = Client::with_topic("t", 1);
    assign(&mut client, owner);
    client
}

fn lose_shard(client: &mut Client) {
    client.kernel.leave(client.now);
    client.session.handle_event(client.now, &client.kernel.catalog(), Event::ShardLost(ShardId(0)));
    client.run();
}

fn produce(client: &mut Client, version: i16) -> ProduceResponse {
    client.call(version, &produce_request("t", 0, -1, Some(batch_of(&["v"]))))
}

#[test]
fn the_owner_leads_if_the_client_can_reach_it_and_otherwise_this_node_does() {
    for (owner, leader) in [(Some(0), 0), (Some(1), 1), (Some(2), 0), (None, 0)] {
        let mut client = owned_by(owner);
        let metadata = client.call(12, &MetadataRequest::default().with_topics(None));
        let brokers: Vec<_> = metadata.brokers.iter().map(|one| (one.host.as_str(), one.rack.as_deref())).collect();
        assert_eq!(brokers, [("host0", Some("zone0")), ("host1", Some("zone1"))]);
        let partition = &metadata.topics[0].partitions[0];
        assert_eq!((metadata.controller_id.0, partition.leader_id.0, partition.leader_epoch), (leader, leader, 7));
        let cluster = client.call(1, &DescribeClusterRequest::default());
        assert_eq!((cluster.controller_id.0, cluster.brokers.len()), (leader, 2));
        let coordinator = client.call(3, &FindCoordinatorRequest::default().with_key(text("g")));
        assert_eq!((coordinator.node_id.0, coordinator.host.to_string()), (leader, format!("host{leader}")));
    }
}

#[test]
fn only_the_second_reader_of_another_zone_is_led_to_its_zone_and_gets_its_records_if_it_stays() {
    for (rack, wanted) in [("zone1", 1), ("zone0", -1), ("elsewhere", -1)] {
        let settings = crate::Settings::default();
        let mut client = Client::with(settings.clone());
        client.make_topic("t", 1);
        assign(&mut client, Some(0));
        client.produce("t", 0, &["a"]);
        let request = fetch(&[(0, 0)]).with_rack_id(text(rack));
        assert_eq!(rows(&client.call(12, &request)), [row(0, &["a"])]);
        let second = testkit::anonymous(model::ConnectionId(2));
        let memory = contract::memory::ClientMemory::default();
        client.session = crate::session::Session::new(Arc::new(settings), second, "/h".into(), &memory, 1, client.now);
        assert_eq!(client.call(12, &request).responses[0].partitions[0].preferred_read_replica.0, wanted);
        assert_eq!(rows(&client.call(12, &request)), [row(0, &["a"])]);
    }
}

#[test]
fn a_stranded_node_names_only_other_brokers() {
    let mut client = owned_by(None);
    let mut table = NodeTable::clone(client.kernel.catalog().nodes());
    table.nodes.remove(0);
    client.kernel.set_nodes(table);
    let metadata = client.call(12, &MetadataRequest::default().with_topics(None));
    assert_eq!(metadata.brokers.iter().map(|one| one.node_id.0).collect::<Vec<_>>(), [1]);
    assert_eq!((metadata.controller_id.0, metadata.topics[0].partitions[0].leader_id.0), (1, 1));
    assert_eq!(client.call(3, &FindCoordinatorRequest::default().with_key(text("g"))).node_id.0, 1);
}

#[test]
fn one_broker_reports_a_shards_groups_and_log_sizes() {
    for (owner, reports) in [(Some(0), true), (Some(1), false), (None, true)] {
        let mut client = owned_by(owner);
        client.call(4, &DescribeLogDirsRequest::default().with_topics(None));
        assert_eq!(matches!(client.kernel.asked.last(), Some(Command::Describe(_))), reports);
        client.kernel.instead.push_back(Reply::Coordinated(Err(CoordinatorError::NotOwner)));
        assert_eq!(client.call(4, &ListGroupsRequest::default()).error_code != 0, reports);
    }
}

#[test]
fn a_former_leader_names_its_successor_and_any_other_broker_forwards() {
    let mut client = owned_by(Some(0));
    client.produce("t", 0, &["a"]);
    assign(&mut client, Some(1));
    for (version, hint, endpoint_count) in [(9, (-1, -1), 0), (10, (1, 7), 2)] {
        let response = produce(&mut client, version);
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, response.node_endpoints.len()), (NOT_LEADER, endpoint_count));
        assert_eq!((partition.current_leader.leader_id.0, partition.current_leader.leader_epoch), hint);
    }
    client.send(9, &produce_request("t", 0, 0, Some(batch_of(&["unacknowledged"]))));
    client.reconnect();
    client.produce("t", 0, &["b"]);
    assert_eq!(rows(&client.call(12, &fetch(&[(0, 0)]))), [row(0, &["a", "unacknowledged", "b"])]);
}

#[test]
fn a_waiting_fetch_learns_of_the_new_leader_at_once() {
    let mut client = owned_by(Some(0));
    client.send(12, &fetch(&[(0, 0)]).with_max_wait_ms(60_000));
    assign(&mut client, Some(1));
    lose_shard(&mut client);
    let (_, response) = client.receive::<FetchRequest>(12).unwrap();
    let partition = &response.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.current_leader.leader_id.0), (NOT_LEADER, 1));
}

#[test]
fn a_fetch_session_reads_again_after_its_watches_were_lost() {
    let mut client = owned_by(Some(1));
    let id = client.call(7, &session(0, 0, &[(0, 0)])).session_id;
    lose_shard(&mut client);
    client.produce("t", 0, &["a"]);
    assert_eq!(rows(&client.call(7, &session(id, 1, &[]))), [row(0, &["a"])]);
    assert_eq!(reads(&client), 2);
}

#[test]
fn an_overdue_fetch_leaves_the_reads_after_a_lost_shard_to_the_next_fetch() {
    let mut client = Client::with_topic("t", 2);
    let id = client.call(7, &session(0, 0, &[(0, 0), (1, 0)])).session_id;
    client.produce("t", 0, &["a"]);
    client.kernel.holding = true;
    client.send(7, &session(id, 1, &[]).with_max_wait_ms(500));
    client.advance_ms(500);
    let before = reads(&client);
    client.session.handle_event(client.now, &client.kernel.catalog(), Event::ShardLost(ShardId(0)));
    client.kernel.release();
    client.run();
    assert_eq!(rows(&client.receive::<FetchRequest>(7).unwrap().1), [row(0, &["a"])]);
    assert_eq!(reads(&client), before);
    client.call(7, &session(id, 2, &[(0, 1)]));
    assert_eq!(reads(&client), before + 2, "both partitions need a new watch");
}

#[test]
fn an_overdue_fetch_repeats_no_read_whatever_has_woken_a_partition() {
    // Partition 0 is caught up, and partition 1 has an empty read in flight.
    for woken in [None, Some(0), Some(1)] {
        let mut client = Client::with_topic("t", 2);
        let id = client.call(7, &session(0, 0, &[(0, 0)])).session_id;
        client.kernel.holding = true;
        client.send(7, &session(id, 1, &[(1, 0)]).with_max_wait_ms(500));
        client.advance_ms(500);
        let before = reads(&client);
        let event = match woken {
            Some(index) => Event::Wake(client.kernel.topic("t").unwrap().partitions[index].partition.0),
            None => Event::ShardLost(ShardId(0)),
        };
        client.session.handle_event(client.now, &client.kernel.catalog(), event);
        client.kernel.release();
        client.run();
        assert!(client.receive::<FetchRequest>(7).is_some());
        assert_eq!(reads(&client), before, "{woken:?}");
        client.call(7, &session(id, 2, &[]));
        assert_eq!(reads(&client), before + if woken.is_some() { 1 } else { 2 }, "{woken:?} needs a new watch");
    }
}

#[test]
fn a_read_without_an_owner_leaves_the_later_waves_to_the_next_fetch() {
    let wants = &[(0, 0), (1, 0), (2, 0)];
    for has_session in [false, true] {
        let mut client = Client::with_topic("t", 3);
        client.produce("t", 2, &["a"]);
        client.kernel.instead.push_back(Reply::Read(Err(ReadError::NotOwner)));
        // The limit of one partition fills the response, so each wave has one read.
        let first = if has_session { session(0, 0, wants) } else { fetch(wants) };
        let answer = client.call(7, &first.with_max_bytes(1 << 20).with_max_wait_ms(500));
        assert_eq!((answer.responses[0].partitions[0].error_code, reads(&client)), (NOT_LEADER, 1));
        let next = if has_session { session(answer.session_id, 1, &[]) } else { fetch(wants) };
        assert!(rows(&client.call(7, &next.with_max_bytes(1 << 20))).contains(&row(2, &["a"])));
    }
}

#[test]
fn no_batch_follows_a_batch_that_was_lost_with_its_shard() {
    let mut client = owned_by(Some(1));
    client.kernel.instead.push_back(Reply::Published(Err(PublishError::LogFailed)));
    assert_eq!(produce(&mut client, 9).responses[0].partition_responses[0].error_code, 7);
    client.send(9, &produce_request("t", 0, -1, Some(batch_of(&["next"]))));
    assert!(matches!(client.session.poll_close(), Some(Close::Reconnect(_))));
    assert_eq!(client.high_watermark("t", 0), 0);
}

#[test]
fn no_batch_overtakes_a_redirected_batch_when_the_leader_changes_again() {
    let request = |base_sequence| {
        let numbering = Numbering { producer_id: ProducerId(1), producer_epoch: ProducerEpoch(0), base_sequence };
        produce_request("t", 0, -1, Some(build(&[NewRecord::default()], numbering).bytes().clone()))
    };
    for next_owner in [None, Some(0)] {
        let mut client = owned_by(Some(0));
        client.produce("t", 0, &["a"]);
        assign(&mut client, Some(1));
        assert_eq!(client.call(9, &request(0)).responses[0].partition_responses[0].error_code, NOT_LEADER);
        assign(&mut client, next_owner);
        client.send(9, &request(1));
        assert!(matches!(client.session.poll_close(), Some(Close::Reconnect(_))));
        assert_eq!(client.high_watermark("t", 0), 1);
    }
}

#[test]
fn only_the_coordinator_s_node_says_that_an_unknown_topic_has_no_offset() {
    for (owner, topic, error_code) in [(0, "unknown", 0), (1, "t", 0), (1, "unknown", NOT_COORDINATOR)] {
        let topic = OffsetFetchRequestTopic::default().with_name(text(topic).into()).with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default().with_group_id(text("g").into()).with_topics(Some(vec![topic]));
        assert_eq!(owned_by(Some(owner)).call(7, &request).error_code, error_code);
    }
}

#[test]
fn no_response_follows_a_request_that_closes_the_connection_without_one() {
    let mut client = Client::several(2, 1).remove(0);
    assign(&mut client, Some(0));
    client.make_topic("t", 2);
    let moving = client.placement("t", 0).shard;
    assert_ne!(client.placement("t", 1).shard, moving);
    client.produce("t", 0, &["a"]);
    let mut table = NodeTable::clone(client.kernel.catalog().nodes());
    table.shards[moving.0 as usize].owner = Some(NodeId(1));
    client.kernel.set_nodes(table);
    let numbering = Numbering { producer_id: ProducerId(1), producer_epoch: ProducerEpoch(0), base_sequence: 0 };
    let redirected = produce_request("t", 0, -1, Some(build(&[NewRecord::default()], numbering).bytes().clone()));
    assert_eq!(client.call(9, &redirected).responses[0].partition_responses[0].error_code, NOT_LEADER);
    assign(&mut client, Some(0));

    // The mixed request waits for its other partition, so the request behind it starts before the close.
    let other = produce_request("t", 1, -1, Some(batch_of(&["b"])));
    let mut mixed = redirected;
    mixed.topic_data[0].partition_data.push(other.topic_data[0].partition_data[0].clone());
    let [first, ..] = [&other, &mixed, &other].map(|request| client.write(9, 9, request));
    client.run();
    assert!(matches!(client.session.poll_close(), Some(Close::Reconnect(_))));
    assert_eq!(client.high_watermark("t", 1), 3);
    let responses = std::iter::from_fn(|| client.receive::<ProduceRequest>(9));
    assert_eq!(Vec::from_iter(responses.map(|(correlation_id, _)| correlation_id)), [first]);
}

#[test]
fn after_a_partitions_move_only_a_batch_that_a_retry_could_reorder_is_forwarded() {
    let mut client = Client::several(2, 1).remove(0);
    assign(&mut client, Some(0));
    let mut table = NodeTable::clone(client.kernel.catalog().nodes());
    table.shards[1].owner = Some(NodeId(1));
    client.kernel.set_nodes(table);
    client.make_topic("t", 1);
    let topic = client.kernel.topic("t").unwrap().id;
    let move_to = |client: &Client, shard| {
        let start = kernel::api::partition_move::MoveRequest::Start { topic, index: 0, to: ShardId(shard) };
        client.call_shard(ShardId::META, Command::MovePartition(start));
        assert_eq!(client.placement("t", 0).shard, ShardId(shard));
    };
    let request = |base_sequence| {
        let numbering = Numbering { producer_id: ProducerId(1), producer_epoch: ProducerEpoch(0), base_sequence };
        produce_request("t", 0, -1, Some(build(&[NewRecord::default()], numbering).bytes().clone()))
    };
    move_to(&client, 0);
    assert_eq!(client.call(10, &request(0)).responses[0].partition_responses[0].error_code, 0);
    move_to(&client, 1);
    client.produce("t", 0, &["without a sequence"]);
    assert_eq!(client.call(12, &fetch(&[(0, 0)])).responses[0].partitions[0].error_code, NOT_LEADER);
    let refused = client.call(10, &request(1)).responses.remove(0).partition_responses.remove(0);
    assert_eq!((refused.error_code, refused.current_leader.leader_id.0), (NOT_LEADER, 1));
    move_to(&client, 0);
    client.send(10, &request(2));
    assert!(matches!(client.session.poll_close(), Some(Close::Reconnect(_))));
}
