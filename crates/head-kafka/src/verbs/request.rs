// SPDX-License-Identifier: Apache-2.0
//! Decodes a request's body into the message of its API.
//!
//! Must not know: what a verb does with its request.

use crate::wire::messages as wire;
use crate::wire::{ApiKey, Field, Format, Malformed, Reader};
use bytes::Bytes;

/// A decoded request.
pub enum Request {
    AddOffsetsToTxn(wire::transactions::AddOffsetsToTxnRequest),
    AddPartitionsToTxn(wire::transactions::AddPartitionsToTxnRequest),
    AlterClientQuotas(wire::client_quotas::AlterClientQuotasRequest),
    AlterConfigs(wire::alter_configs::AlterConfigsRequest),
    AlterPartitionReassignments(wire::alter_partition_reassignments::AlterPartitionReassignmentsRequest),
    AlterReplicaLogDirs(wire::alter_replica_log_dirs::AlterReplicaLogDirsRequest),
    AlterUserScramCredentials(wire::alter_user_scram_credentials::AlterUserScramCredentialsRequest),
    ApiVersions(Option<wire::api_versions::ApiVersionsRequest>),
    ConsumerGroupDescribe(wire::consumer_group_describe::ConsumerGroupDescribeRequest),
    ConsumerGroupHeartbeat(wire::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest),
    CreateAcls(wire::acls::CreateAclsRequest),
    CreatePartitions(wire::create_partitions::CreatePartitionsRequest),
    CreateTopics(wire::create_topics::CreateTopicsRequest),
    DeleteAcls(wire::acls::DeleteAclsRequest),
    DeleteGroups(wire::delete_groups::DeleteGroupsRequest),
    DeleteRecords(wire::delete_records::DeleteRecordsRequest),
    DeleteTopics(wire::delete_topics::DeleteTopicsRequest),
    DescribeAcls(wire::acls::DescribeAclsRequest),
    DescribeCluster(wire::describe_cluster::DescribeClusterRequest),
    DescribeClientQuotas(wire::client_quotas::DescribeClientQuotasRequest),
    DescribeConfigs(wire::describe_configs::DescribeConfigsRequest),
    DescribeGroups(wire::describe_groups::DescribeGroupsRequest),
    DescribeLogDirs(wire::describe_log_dirs::DescribeLogDirsRequest),
    DescribeProducers(wire::describe_producers::DescribeProducersRequest),
    DescribeQuorum(wire::describe_quorum::DescribeQuorumRequest),
    DescribeTopicPartitions(wire::describe_topic_partitions::DescribeTopicPartitionsRequest),
    DescribeTransactions(wire::transactions::DescribeTransactionsRequest),
    DescribeUserScramCredentials(wire::describe_user_scram_credentials::DescribeUserScramCredentialsRequest),
    ElectLeaders(wire::elect_leaders::ElectLeadersRequest),
    EndTxn(wire::transactions::EndTxnRequest),
    Fetch(wire::fetch::FetchRequest),
    FindCoordinator(wire::find_coordinator::FindCoordinatorRequest),
    Heartbeat(wire::heartbeat::HeartbeatRequest),
    IncrementalAlterConfigs(wire::incremental_alter_configs::IncrementalAlterConfigsRequest),
    InitProducerId(wire::init_producer_id::InitProducerIdRequest),
    JoinGroup(wire::join_group::JoinGroupRequest),
    LeaveGroup(wire::leave_group::LeaveGroupRequest),
    ListConfigResources(wire::list_config_resources::ListConfigResourcesRequest),
    ListGroups(wire::list_groups::ListGroupsRequest),
    ListOffsets(wire::list_offsets::ListOffsetsRequest),
    ListPartitionReassignments(wire::list_partition_reassignments::ListPartitionReassignmentsRequest),
    ListTransactions(wire::transactions::ListTransactionsRequest),
    Metadata(wire::metadata::MetadataRequest),
    OffsetCommit(wire::offset_commit::OffsetCommitRequest),
    OffsetDelete(wire::offset_delete::OffsetDeleteRequest),
    OffsetFetch(wire::offset_fetch::OffsetFetchRequest),
    OffsetForLeaderEpoch(wire::offset_for_leader_epoch::OffsetForLeaderEpochRequest),
    Produce(wire::produce::ProduceRequest),
    SaslHandshake(wire::sasl_handshake::SaslHandshakeRequest),
    SaslAuthenticate(wire::sasl_authenticate::SaslAuthenticateRequest),
    ShareGroupHeartbeat(wire::share_group_heartbeat::ShareGroupHeartbeatRequest),
    ShareGroupDescribe(wire::share_group_describe::ShareGroupDescribeRequest),
    ShareFetch(wire::share_fetch::ShareFetchRequest),
    ShareAcknowledge(wire::share_acknowledge::ShareAcknowledgeRequest),
    DescribeShareGroupOffsets(wire::share_group_offsets::DescribeShareGroupOffsetsRequest),
    AlterShareGroupOffsets(wire::share_group_offsets::AlterShareGroupOffsetsRequest),
    DeleteShareGroupOffsets(wire::share_group_offsets::DeleteShareGroupOffsetsRequest),
    SyncGroup(wire::sync_group::SyncGroupRequest),
    TxnOffsetCommit(wire::transactions::TxnOffsetCommitRequest),
    UpdateFeatures(wire::update_features::UpdateFeaturesRequest),
    WriteTxnMarkers(wire::transactions::WriteTxnMarkersRequest),
}

impl Request {
    /// Decodes `body`. Also returns the memory allocated for decoded arrays.
    ///
    /// Trailing bytes are ignored, as in Apache Kafka: librdkafka 2.16 appends three to an all-topics Metadata request
    /// (version 9 and later). The frame's length contains them, so framing is safe.
    ///
    /// # Errors
    /// The body is malformed.
    pub fn read(key: ApiKey, format: Format, body: Bytes) -> Result<(Request, usize), Malformed> {
        let reader = &mut Reader::new(body);
        let request = match key {
            // The body's layout is unknown, and the response does not depend on it.
            ApiKey::ApiVersions if !key.taken().contains(&format.version) => {
                return Ok((Request::ApiVersions(None), 0));
            }
            ApiKey::ApiVersions => Request::ApiVersions(Some(Field::read(reader, format)?)),
            ApiKey::AddOffsetsToTxn => Request::AddOffsetsToTxn(Field::read(reader, format)?),
            ApiKey::AddPartitionsToTxn => Request::AddPartitionsToTxn(Field::read(reader, format)?),
            ApiKey::AlterClientQuotas => Request::AlterClientQuotas(Field::read(reader, format)?),
            ApiKey::AlterConfigs => Request::AlterConfigs(Field::read(reader, format)?),
            ApiKey::AlterPartitionReassignments => Request::AlterPartitionReassignments(Field::read(reader, format)?),
            ApiKey::AlterReplicaLogDirs => Request::AlterReplicaLogDirs(Field::read(reader, format)?),
            ApiKey::AlterUserScramCredentials => Request::AlterUserScramCredentials(Field::read(reader, format)?),
            ApiKey::ConsumerGroupDescribe => Request::ConsumerGroupDescribe(Field::read(reader, format)?),
            ApiKey::ConsumerGroupHeartbeat => Request::ConsumerGroupHeartbeat(Field::read(reader, format)?),
            ApiKey::CreateAcls => Request::CreateAcls(Field::read(reader, format)?),
            ApiKey::CreatePartitions => Request::CreatePartitions(Field::read(reader, format)?),
            ApiKey::CreateTopics => Request::CreateTopics(Field::read(reader, format)?),
            ApiKey::DeleteAcls => Request::DeleteAcls(Field::read(reader, format)?),
            ApiKey::DeleteGroups => Request::DeleteGroups(Field::read(reader, format)?),
            ApiKey::DeleteRecords => Request::DeleteRecords(Field::read(reader, format)?),
            ApiKey::DeleteTopics => Request::DeleteTopics(Field::read(reader, format)?),
            ApiKey::DescribeAcls => Request::DescribeAcls(Field::read(reader, format)?),
            ApiKey::DescribeCluster => Request::DescribeCluster(Field::read(reader, format)?),
            ApiKey::DescribeClientQuotas => Request::DescribeClientQuotas(Field::read(reader, format)?),
            ApiKey::DescribeConfigs => Request::DescribeConfigs(Field::read(reader, format)?),
            ApiKey::DescribeGroups => Request::DescribeGroups(Field::read(reader, format)?),
            ApiKey::DescribeLogDirs => Request::DescribeLogDirs(Field::read(reader, format)?),
            ApiKey::DescribeProducers => Request::DescribeProducers(Field::read(reader, format)?),
            ApiKey::DescribeQuorum => Request::DescribeQuorum(Field::read(reader, format)?),
            ApiKey::DescribeTopicPartitions => Request::DescribeTopicPartitions(Field::read(reader, format)?),
            ApiKey::DescribeTransactions => Request::DescribeTransactions(Field::read(reader, format)?),
            ApiKey::DescribeUserScramCredentials => Request::DescribeUserScramCredentials(Field::read(reader, format)?),
            ApiKey::ElectLeaders => Request::ElectLeaders(Field::read(reader, format)?),
            ApiKey::EndTxn => Request::EndTxn(Field::read(reader, format)?),
            ApiKey::Fetch => Request::Fetch(Field::read(reader, format)?),
            ApiKey::FindCoordinator => Request::FindCoordinator(Field::read(reader, format)?),
            ApiKey::Heartbeat => Request::Heartbeat(Field::read(reader, format)?),
            ApiKey::IncrementalAlterConfigs => Request::IncrementalAlterConfigs(Field::read(reader, format)?),
            ApiKey::InitProducerId => Request::InitProducerId(Field::read(reader, format)?),
            ApiKey::JoinGroup => Request::JoinGroup(Field::read(reader, format)?),
            ApiKey::LeaveGroup => Request::LeaveGroup(Field::read(reader, format)?),
            ApiKey::ListConfigResources => Request::ListConfigResources(Field::read(reader, format)?),
            ApiKey::ListGroups => Request::ListGroups(Field::read(reader, format)?),
            ApiKey::ListOffsets => Request::ListOffsets(Field::read(reader, format)?),
            ApiKey::ListPartitionReassignments => Request::ListPartitionReassignments(Field::read(reader, format)?),
            ApiKey::ListTransactions => Request::ListTransactions(Field::read(reader, format)?),
            ApiKey::Metadata => Request::Metadata(Field::read(reader, format)?),
            ApiKey::OffsetCommit => Request::OffsetCommit(Field::read(reader, format)?),
            ApiKey::OffsetDelete => Request::OffsetDelete(Field::read(reader, format)?),
            ApiKey::OffsetFetch => Request::OffsetFetch(Field::read(reader, format)?),
            ApiKey::OffsetForLeaderEpoch => Request::OffsetForLeaderEpoch(Field::read(reader, format)?),
            ApiKey::Produce => Request::Produce(Field::read(reader, format)?),
            ApiKey::SaslHandshake => Request::SaslHandshake(Field::read(reader, format)?),
            ApiKey::SaslAuthenticate => Request::SaslAuthenticate(Field::read(reader, format)?),
            ApiKey::ShareGroupHeartbeat => Request::ShareGroupHeartbeat(Field::read(reader, format)?),
            ApiKey::ShareGroupDescribe => Request::ShareGroupDescribe(Field::read(reader, format)?),
            ApiKey::ShareFetch => Request::ShareFetch(Field::read(reader, format)?),
            ApiKey::ShareAcknowledge => Request::ShareAcknowledge(Field::read(reader, format)?),
            ApiKey::DescribeShareGroupOffsets => Request::DescribeShareGroupOffsets(Field::read(reader, format)?),
            ApiKey::AlterShareGroupOffsets => Request::AlterShareGroupOffsets(Field::read(reader, format)?),
            ApiKey::DeleteShareGroupOffsets => Request::DeleteShareGroupOffsets(Field::read(reader, format)?),
            ApiKey::SyncGroup => Request::SyncGroup(Field::read(reader, format)?),
            ApiKey::TxnOffsetCommit => Request::TxnOffsetCommit(Field::read(reader, format)?),
            ApiKey::UpdateFeatures => Request::UpdateFeatures(Field::read(reader, format)?),
            ApiKey::WriteTxnMarkers => Request::WriteTxnMarkers(Field::read(reader, format)?),
        };
        Ok((request, reader.decoded_bytes()))
    }
}
