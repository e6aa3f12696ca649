// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for Kafka. Each refusal must carry the error code of its resource type.

use super::{Case, OWN_TOPIC, SECRET, add_user, administer, check, create, grant, start};
use crate::support::kafka_client::{Client, fetch_request, produce_request};
use crate::support::process::Node;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use model::ProducerEpoch;
use model::batch::{self, NewRecord, Numbering};

pub const TOPIC_DENIED: i16 = 29;
const GROUP_DENIED: i16 = 30;
const CLUSTER_DENIED: i16 = 31;
const TRANSACTION_DENIED: i16 = 53;

const TOPIC_CONFIGS: i8 = 2;
const BROKER_CONFIGS: i8 = 4;
const GROUP_CONFIGS: i8 = 32;

/// The pattern types of ACLs. `ANY` also matches every operation and permission type.
pub const ANY: i8 = 1;
pub const MATCH: i8 = 2;
pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;

pub fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

pub fn connect(node: &Node, user: &str) -> Client {
    let mut client = Client::connect(node.kafka);
    client.call(1, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN")));
    let login = SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{user}\0{SECRET}").into());
    assert_eq!(client.call(2, &login).error_code, 0, "{user}");
    client
}

pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    type Family = fn(&mut Client, &Case<'_>) -> Option<i16>;
    let families: &[(Family, i16)] = &[
        (use_records, TOPIC_DENIED),
        (describe_topic, TOPIC_DENIED),
        (change_topic, TOPIC_DENIED),
        (use_group, GROUP_DENIED),
        (super::kafka_share::use_group, GROUP_DENIED),
        (super::kafka_share::use_topic, TOPIC_DENIED),
        (use_cluster, CLUSTER_DENIED),
        (use_node, CLUSTER_DENIED),
        (use_transaction, TRANSACTION_DENIED),
    ];
    let client = &mut connect(case.node, case.user);
    let (code, denied) = families.iter().find_map(|(ask, denied)| Some((ask(client, case)?, *denied))).unwrap();
    // These requests pass the authorization and then fail for another reason.
    let allowed = match case.operation {
        "Produce to a missing topic" => 3,
        "SyncGroup" | "Heartbeat" | "LeaveGroup" => 25,
        "JoinGroup" => 26,
        "ConsumerGroupDescribe" => 69,
        "AddPartitionsToTxn" | "AddOffsetsToTxn" | "TxnOffsetCommit" | "EndTxn" | "Produce with an id" => 49,
        "a topic in a transaction" | "a group in a transaction" | "WriteTxnMarkers" => 49,
        "staged offsets of a topic" | "staged offsets of a group" => 49,
        "DescribeTransactions" => 105,
        "AlterReplicaLogDirs" => 57,
        "AlterUserScramCredentials" => 91,
        _ => 0,
    };
    if code == allowed || code == denied { Ok(code == allowed) } else { Err(format!("error code {code}")) }
}

fn unless(is_shown: bool, denied: i16) -> i16 {
    if is_shown { 0 } else { denied }
}

fn metadata(client: &mut Client, topic: MetadataRequestTopic) -> metadata_response::MetadataResponseTopic {
    client.call(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).topics.remove(0)
}

fn by_name(name: &str) -> MetadataRequestTopic {
    MetadataRequestTopic::default().with_name(Some(text(name)))
}

/// Learns the topic's id as `guest`.
pub fn by_id(case: &Case<'_>) -> MetadataRequestTopic {
    let topic = metadata(&mut Client::connect(case.node.kafka), by_name(case.name));
    MetadataRequestTopic::default().with_name(None).with_topic_id(topic.topic_id)
}

fn use_records(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let name = case.name;
    Some(match case.operation {
        "Produce" | "Produce to a missing topic" => client.try_produce(name, &[b"new"]).err().unwrap_or(0),
        "Produce by id" => {
            let mut request = produce_request("", &[b"new"]);
            request.topic_data[0].topic_id = by_id(case).topic_id;
            client.call(13, &request).responses[0].partition_responses[0].error_code
        }
        "Fetch" => client.call(12, &fetch_request(name, 0)).responses[0].partitions[0].error_code,
        "Fetch by id" => {
            let mut request = fetch_request("", 0);
            request.topics[0].topic_id = by_id(case).topic_id;
            client.call(13, &request).responses[0].partitions[0].error_code
        }
        "a topic in a transaction" => add_partitions(client, case.own, name),
        "staged offsets of a topic" => stage(client, case.own, case.own, name),
        "OffsetCommit for a topic" => commit(client, case.own, name),
        "OffsetFetch for a topic" => committed(client, case.own, name).topics[0].partitions[0].error_code,
        _ => return None,
    })
}

fn describe_topic(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let name = text(case.name);
    Some(match case.operation {
        "Metadata" | "Metadata that creates" => metadata(client, by_name(case.name)).error_code,
        "Metadata by id" => metadata(client, by_id(case)).error_code,
        "Metadata of all topics" => {
            let topics = client.call(12, &MetadataRequest::default().with_topics(None)).topics;
            unless(topics.iter().any(|topic| topic.name.as_ref() == Some(&name)), TOPIC_DENIED)
        }
        "ListOffsets" => {
            let topic = list_offsets_request::ListOffsetsTopic::default().with_name(name);
            let request = ListOffsetsRequest::default().with_topics(vec![topic.with_partitions(one())]);
            client.call(6, &request).topics[0].partitions[0].error_code
        }
        "OffsetForLeaderEpoch" => {
            let topic = offset_for_leader_epoch_request::OffsetForLeaderTopic::default().with_topic(name);
            let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic.with_partitions(one())]);
            client.call(4, &request).topics[0].partitions[0].error_code
        }
        "DescribeTopicPartitions" => {
            let topic = describe_topic_partitions_request::TopicRequest::default().with_name(name);
            client.call(0, &DescribeTopicPartitionsRequest::default().with_topics(vec![topic])).topics[0].error_code
        }
        "DescribeProducers" => {
            let topic = describe_producers_request::TopicRequest::default().with_name(name);
            let request = DescribeProducersRequest::default().with_topics(vec![topic.with_partition_indexes(one())]);
            client.call(0, &request).topics[0].partitions[0].error_code
        }
        "ConsumerGroupHeartbeat for a topic" => client.call(1, &consumer_join(&own_group(case), case.name)).error_code,
        "ConsumerGroupHeartbeat for a pattern" => {
            let join = consumer_join(&own_group(case), "").with_subscribed_topic_names(None);
            let joined = client.call(1, &join.with_subscribed_topic_regex(Some(text(case.name))));
            unless(joined.assignment.is_some_and(|assigned| !assigned.topic_partitions.is_empty()), TOPIC_DENIED)
        }
        "ConsumerGroupDescribe for a topic" => {
            let group = own_group(case);
            assert_eq!(Client::connect(case.node.kafka).call(1, &consumer_join(&group, case.name)).error_code, 0);
            describe_consumers(client, &group)
        }
        "DescribeConfigs of a topic" => describe_configs(client, TOPIC_CONFIGS, case.name),
        _ => return None,
    })
}

fn change_topic(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let name = text(case.name);
    Some(match case.operation {
        "CreateTopics" => {
            let topic = create_topics_request::CreatableTopic::default().with_name(name).with_num_partitions(1);
            let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(1)]);
            client.call(7, &request).topics[0].error_code
        }
        "CreatePartitions" => {
            let topic = create_partitions_request::CreatePartitionsTopic::default().with_name(name).with_count(2);
            let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
            client.call(3, &request).results[0].error_code
        }
        "DeleteTopics" => {
            client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![name])).responses[0].error_code
        }
        "DeleteRecords" => {
            let topic = delete_records_request::DeleteRecordsTopic::default().with_name(name).with_partitions(one());
            client.call(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).topics[0].partitions[0].error_code
        }
        "AlterConfigs of a topic" => alter_configs(client, TOPIC_CONFIGS, case.name, "retention.ms"),
        _ => return None,
    })
}

fn use_group(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let name = case.name;
    let id = text(case.name);
    Some(match case.operation {
        "FindCoordinator" => client.call(3, &FindCoordinatorRequest::default().with_key(text(name))).error_code,
        "JoinGroup" => client.call(5, &JoinGroupRequest::default().with_group_id(id)).error_code,
        "SyncGroup" => client.call(3, &SyncGroupRequest::default().with_group_id(id)).error_code,
        "Heartbeat" => client.call(3, &HeartbeatRequest::default().with_group_id(id)).error_code,
        "LeaveGroup" => client.call(2, &LeaveGroupRequest::default().with_group_id(id)).error_code,
        "ConsumerGroupHeartbeat" => client.call(1, &consumer_join(name, OWN_TOPIC)).error_code,
        "ConsumerGroupDescribe" => describe_consumers(client, name),
        "a group in a transaction" => add_offsets(client, case.own, name),
        "staged offsets of a group" => stage(client, case.own, name, OWN_TOPIC),
        "OffsetCommit" => commit(client, name, OWN_TOPIC),
        "OffsetFetch" => committed(client, name, OWN_TOPIC).error_code,
        "OffsetDelete" => client.call(0, &OffsetDeleteRequest::default().with_group_id(id)).error_code,
        "DescribeGroups" => {
            client.call(5, &DescribeGroupsRequest::default().with_groups(vec![id])).groups[0].error_code
        }
        "ListGroups" => {
            let groups = client.call(4, &ListGroupsRequest::default()).groups;
            unless(groups.iter().any(|group| group.group_id == id), GROUP_DENIED)
        }
        "DeleteGroups" => {
            client.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![id])).results[0].error_code
        }
        "DescribeConfigs of a group" => describe_configs(client, GROUP_CONFIGS, name),
        "AlterConfigs of a group" => alter_configs(client, GROUP_CONFIGS, name, "consumer.session.timeout.ms"),
        _ => return None,
    })
}

fn use_cluster(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    Some(match case.operation {
        "InitProducerId" => client.call(4, &InitProducerIdRequest::default().with_transactional_id(None)).error_code,
        "DescribeConfigs of brokers" => describe_configs(client, BROKER_CONFIGS, ""),
        "AlterConfigs of brokers" => alter_configs(client, BROKER_CONFIGS, "", "message.max.bytes"),
        "IncrementalAlterConfigs" => {
            let mut request = IncrementalAlterConfigsRequest::default().with_resources(one());
            request.resources[0].resource_type = BROKER_CONFIGS;
            client.call(1, &request).responses[0].error_code
        }
        "ListConfigResources" => client.call(0, &ListConfigResourcesRequest::default()).error_code,
        "DescribeLogDirs" => client.call(4, &DescribeLogDirsRequest::default()).error_code,
        "AlterReplicaLogDirs" => {
            let topic = alter_replica_log_dirs_request::AlterReplicaLogDirTopic::default().with_name(text(OWN_TOPIC));
            let mut request = AlterReplicaLogDirsRequest::default().with_dirs(one());
            request.dirs[0].topics.push(topic.with_partitions(one()));
            client.call(2, &request).results[0].partitions[0].error_code
        }
        "WriteTxnMarkers" => {
            let topic = write_txn_markers_request::WritableTxnMarkerTopic::default().with_name(text(OWN_TOPIC));
            let mut request = WriteTxnMarkersRequest::default().with_markers(one());
            request.markers[0].topics.push(topic.with_partition_indexes(one()));
            client.call(1, &request).markers[0].topics[0].partitions[0].error_code
        }
        "DescribeQuorum" => client.call(0, &DescribeQuorumRequest::default()).error_code,
        "DescribeCluster" => {
            let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            unless(client.call(0, &request).cluster_authorized_operations != 0, CLUSTER_DENIED)
        }
        "UpdateFeatures" => client.call(1, &UpdateFeaturesRequest::default()).error_code,
        "ElectLeaders" => client.call(2, &ElectLeadersRequest::default()).error_code,
        "ListPartitionReassignments" => client.call(0, &ListPartitionReassignmentsRequest::default()).error_code,
        "AlterPartitionReassignments" => client.call(0, &AlterPartitionReassignmentsRequest::default()).error_code,
        "DescribeAcls" => describe_acls(client, "x", ANY, None).error_code,
        "CreateAcls" => create_acls(client, vec![reading("x", LITERAL, case.name)])[0],
        "DeleteAcls" => delete_acls(client, "x", ANY).error_code,
        _ => return None,
    })
}

fn use_node(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    Some(match case.operation {
        "DescribeClientQuotas" => client.call(1, &DescribeClientQuotasRequest::default()).error_code,
        "AlterClientQuotas" => {
            let user = alter_client_quotas_request::EntityData::default().with_entity_type(text("user"));
            let mut request = AlterClientQuotasRequest::default().with_entries(one());
            request.entries[0].entity.push(user.with_entity_name(Some(text("x"))));
            client.call(1, &request).entries[0].error_code
        }
        "DescribeUserScramCredentials" => client.call(0, &DescribeUserScramCredentialsRequest::default()).error_code,
        "AlterUserScramCredentials" => {
            let mut request = AlterUserScramCredentialsRequest::default().with_deletions(one());
            (request.deletions[0].name, request.deletions[0].mechanism) = (text("x"), 1);
            client.call(0, &request).results[0].error_code
        }
        _ => return None,
    })
}

fn use_transaction(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let id = text(case.name);
    let begin = |client: &mut Client| {
        let request = InitProducerIdRequest::default().with_transactional_id(Some(text(case.name)));
        client.call(4, &request.with_transaction_timeout_ms(60_000)).error_code
    };
    Some(match case.operation {
        "InitProducerId with an id" => begin(client),
        "Produce with an id" => {
            let numbering =
                Numbering { producer_id: model::ProducerId(1), producer_epoch: ProducerEpoch(0), base_sequence: 0 };
            let batch = batch::transactional(&batch::build(&[NewRecord::default()], numbering));
            let mut request = produce_request(OWN_TOPIC, &[b""]).with_transactional_id(Some(id));
            request.topic_data[0].partition_data[0].records = Some(batch.bytes().clone());
            client.call(12, &request).responses[0].partition_responses[0].error_code
        }
        "AddPartitionsToTxn" => add_partitions(client, case.name, OWN_TOPIC),
        "AddOffsetsToTxn" => add_offsets(client, case.name, case.own),
        "TxnOffsetCommit" => stage(client, case.name, case.own, OWN_TOPIC),
        "EndTxn" => client.call(3, &EndTxnRequest::default().with_transactional_id(id)).error_code,
        "FindCoordinator for an id" => {
            client.call(3, &FindCoordinatorRequest::default().with_key(text(case.name)).with_key_type(1)).error_code
        }
        "DescribeTransactions" => {
            let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
            client.call(0, &request).transaction_states[0].error_code
        }
        "ListTransactions" => {
            assert_eq!(begin(&mut Client::connect(case.node.kafka)), 0);
            let listed = client.call(0, &ListTransactionsRequest::default()).transaction_states;
            unless(listed.iter().any(|one| one.transactional_id == id), TRANSACTION_DENIED)
        }
        _ => return None,
    })
}

fn add_partitions(client: &mut Client, id: &str, topic: &str) -> i16 {
    let topic = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default().with_name(text(topic));
    let request = AddPartitionsToTxnRequest::default().with_v3_and_below_transactional_id(text(id));
    let response = client.call(3, &request.with_v3_and_below_topics(vec![topic.with_partitions(one())]));
    response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
}

fn add_offsets(client: &mut Client, id: &str, group: &str) -> i16 {
    client
        .call(3, &AddOffsetsToTxnRequest::default().with_transactional_id(text(id)).with_group_id(text(group)))
        .error_code
}

fn stage(client: &mut Client, id: &str, group: &str, topic: &str) -> i16 {
    let topic = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default().with_name(text(topic));
    let request = TxnOffsetCommitRequest::default().with_transactional_id(text(id)).with_group_id(text(group));
    client.call(3, &request.with_topics(vec![topic.with_partitions(one())])).topics[0].partitions[0].error_code
}

/// A list with one default item, such as partition 0.
pub fn one<T: Default>() -> Vec<T> {
    vec![T::default()]
}

/// A group that every user may join, and that no other case uses.
fn own_group(case: &Case<'_>) -> String {
    format!("own-{}-{}", case.user, case.operation)
}

fn consumer_join(group: &str, topic: &str) -> ConsumerGroupHeartbeatRequest {
    let join = ConsumerGroupHeartbeatRequest::default().with_group_id(text(group)).with_member_id(text("m"));
    let join = join.with_rebalance_timeout_ms(1_000).with_topic_partitions(Some(Vec::new()));
    join.with_subscribed_topic_names(Some(vec![text(topic)]))
}

fn describe_consumers(client: &mut Client, group: &str) -> i16 {
    client.call(1, &ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(group)])).groups[0].error_code
}

fn commit(client: &mut Client, group: &str, topic: &str) -> i16 {
    let topic =
        offset_commit_request::OffsetCommitRequestTopic::default().with_name(text(topic)).with_partitions(one());
    let request = OffsetCommitRequest::default().with_group_id(text(group)).with_topics(vec![topic]);
    client.call(8, &request).topics[0].partitions[0].error_code
}

fn committed(client: &mut Client, group: &str, topic: &str) -> OffsetFetchResponse {
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default().with_name(text(topic));
    let topics = Some(vec![topic.with_partition_indexes(one())]);
    client.call(7, &OffsetFetchRequest::default().with_group_id(text(group)).with_topics(topics))
}

fn describe_configs(client: &mut Client, resource_type: i8, name: &str) -> i16 {
    let mut request = DescribeConfigsRequest::default().with_resources(one());
    (request.resources[0].resource_type, request.resources[0].resource_name) = (resource_type, text(name));
    client.call(4, &request).results[0].error_code
}

pub fn alter_configs(client: &mut Client, resource_type: i8, name: &str, config: &str) -> i16 {
    let config = alter_configs_request::AlterableConfig::default().with_name(text(config));
    let mut request = AlterConfigsRequest::default().with_resources(one());
    (request.resources[0].resource_type, request.resources[0].resource_name) = (resource_type, text(name));
    request.resources[0].configs.push(config.with_value(Some(text("50000"))));
    client.call(2, &request).responses[0].error_code
}

/// An ACL that allows a user to read topics.
pub fn reading(user: &str, pattern_type: i8, name: &str) -> create_acls_request::AclCreation {
    let acl = create_acls_request::AclCreation::default().with_principal(text(&format!("User:{user}")));
    let acl = acl.with_resource_type(2).with_resource_pattern_type(pattern_type).with_resource_name(text(name));
    acl.with_host(text("*")).with_operation(3).with_permission_type(3)
}

pub fn create_acls(client: &mut Client, acls: Vec<create_acls_request::AclCreation>) -> Vec<i16> {
    let results = client.call(3, &CreateAclsRequest::default().with_creations(acls)).results;
    results.iter().map(|result| result.error_code).collect()
}

/// Describes a user's ACLs on topics.
pub fn describe_acls(client: &mut Client, user: &str, pattern_type: i8, name: Option<&str>) -> DescribeAclsResponse {
    let request = DescribeAclsRequest::default()
        .with_principal_filter(Some(text(&format!("User:{user}"))))
        .with_resource_type_filter(2)
        .with_pattern_type_filter(pattern_type)
        .with_resource_name_filter(name.map(text));
    client.call(3, &request.with_host_filter(None).with_operation(ANY).with_permission_type(ANY))
}

/// Deletes a user's ACLs on topics.
pub fn delete_acls(client: &mut Client, user: &str, pattern_type: i8) -> delete_acls_response::DeleteAclsFilterResult {
    let filter = delete_acls_request::DeleteAclsFilter::default()
        .with_principal_filter(Some(text(&format!("User:{user}"))))
        .with_resource_type_filter(2)
        .with_pattern_type_filter(pattern_type)
        .with_resource_name_filter(None);
    let filter = filter.with_host_filter(None).with_operation(ANY).with_permission_type(ANY);
    client.call(3, &DeleteAclsRequest::default().with_filters(vec![filter])).filter_results.remove(0)
}

#[test]
fn every_user_gets_the_verdicts_of_the_table() {
    let (_dir, node) = start();
    check(&node, "kafka", attempt);
}

#[test]
fn a_new_broker_default_reaches_topics_that_its_author_may_not_see() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow alter_settings namespace");
    create(&node, "topic", "hidden");
    assert_eq!(alter_configs(&mut connect(&node, "ann"), BROKER_CONFIGS, "", "message.max.bytes"), 0);
    assert_eq!(administer(&node, "GET /v1/topics/hidden")["settings"]["batch_bytes_max"], 50_000);
}
