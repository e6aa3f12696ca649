// SPDX-License-Identifier: Apache-2.0
//! ShareFetch. A response's records are slices of the stored batches.
//!
//! Source: KIP-932, KIP-1206 (the acquire mode), KIP-1222 (renewals).

use super::leader_hint::{LeaderIdAndEpoch, NodeEndpoint};
use super::share_acknowledge::AcknowledgeTopic;
use crate::{Records, Text, Uuid};

crate::field::messages! {
    /// Versions 1 and 2.
    ShareFetchRequest {
        group_id: Option<Text>,
        member_id: Option<Text>,
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        max_records: i32,
        batch_size: i32,
        /// 0 may exceed `max_records` to end with a whole batch; 1 may not.
        share_acquire_mode: i8 [2.. => 0],
        is_renew_ack: bool [2.. => false],
        /// The partitions to add to the session, with their acknowledgements.
        topics: Vec<AcknowledgeTopic>,
        forgotten_topics_data: Vec<ForgottenShareTopic>,
    }

    ForgottenShareTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    ShareFetchResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchTopic>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    ShareFetchTopic {
        topic_id: Uuid,
        partitions: Vec<ShareFetchPartition>,
    }

    ShareFetchPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<Text>,
        acknowledge_error_code: i16,
        acknowledge_error_message: Option<Text>,
        current_leader: LeaderIdAndEpoch,
        records: Records,
        acquired_records: Vec<AcquiredRecords>,
    }

    AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }
}
