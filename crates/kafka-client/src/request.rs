// SPDX-License-Identifier: Apache-2.0
//! Pairs each request type with its response type.

use kafka_wire::messages::{
    api_versions, create_topics, delete_topics, describe_configs, fetch, find_coordinator, heartbeat, init_producer_id,
    join_group, leave_group, list_groups, list_offsets, metadata, offset_commit, offset_fetch, produce,
    sasl_authenticate, sasl_handshake, sync_group, transactions,
};
use kafka_wire::{ApiKey, Field};

/// A Kafka request and its response type.
pub trait Request: Field {
    const KEY: ApiKey;
    /// Caps the negotiated version.
    const VERSION_MAX: i16 = i16::MAX;
    type Response: Field;
}

macro_rules! requests {
    ($($key:ident: $module:ident::$request:ident => $response:ident $([..=$version_max:literal])?,)*) => { $(
        impl Request for $module::$request {
            const KEY: ApiKey = ApiKey::$key;
            $(const VERSION_MAX: i16 = $version_max;)?
            type Response = $module::$response;
        }
    )* };
}

requests! {
    ApiVersions: api_versions::ApiVersionsRequest => ApiVersionsResponse,
    CreateTopics: create_topics::CreateTopicsRequest => CreateTopicsResponse,
    DeleteTopics: delete_topics::DeleteTopicsRequest => DeleteTopicsResponse,
    DescribeConfigs: describe_configs::DescribeConfigsRequest => DescribeConfigsResponse,
    EndTxn: transactions::EndTxnRequest => EndTxnResponse,
    Fetch: fetch::FetchRequest => FetchResponse,
    FindCoordinator: find_coordinator::FindCoordinatorRequest => FindCoordinatorResponse,
    Heartbeat: heartbeat::HeartbeatRequest => HeartbeatResponse,
    InitProducerId: init_producer_id::InitProducerIdRequest => InitProducerIdResponse,
    JoinGroup: join_group::JoinGroupRequest => JoinGroupResponse,
    LeaveGroup: leave_group::LeaveGroupRequest => LeaveGroupResponse,
    ListGroups: list_groups::ListGroupsRequest => ListGroupsResponse,
    ListOffsets: list_offsets::ListOffsetsRequest => ListOffsetsResponse,
    Metadata: metadata::MetadataRequest => MetadataResponse,
    // Version 9 still names topics. A group may have offsets for deleted topics, whose ids cannot be resolved.
    OffsetCommit: offset_commit::OffsetCommitRequest => OffsetCommitResponse [..=9],
    OffsetFetch: offset_fetch::OffsetFetchRequest => OffsetFetchResponse [..=9],
    Produce: produce::ProduceRequest => ProduceResponse,
    SaslAuthenticate: sasl_authenticate::SaslAuthenticateRequest => SaslAuthenticateResponse,
    SaslHandshake: sasl_handshake::SaslHandshakeRequest => SaslHandshakeResponse,
    SyncGroup: sync_group::SyncGroupRequest => SyncGroupResponse,
    TxnOffsetCommit: transactions::TxnOffsetCommitRequest => PartitionCodesResponse [..=5],
}
