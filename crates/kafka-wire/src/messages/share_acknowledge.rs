// SPDX-License-Identifier: Apache-2.0
//! ShareAcknowledge. ShareFetch carries the same acknowledgements.

use super::leader_hint::{LeaderIdAndEpoch, NodeEndpoint};
use crate::{Text, Uuid};

crate::field::messages! {
    /// Versions 1 and 2.
    ShareAcknowledgeRequest {
        group_id: Option<Text>,
        member_id: Option<Text>,
        share_session_epoch: i32,
        is_renew_ack: bool [2.. => false],
        topics: Vec<AcknowledgeTopic>,
    }

    AcknowledgeTopic {
        topic_id: Uuid,
        partitions: Vec<AcknowledgePartition>,
    }

    AcknowledgePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        /// One type for all offsets, or one for each offset: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
        acknowledge_types: Vec<i8>,
    }

    ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        acquisition_lock_timeout_ms: i32 [2.. => 0],
        responses: Vec<AcknowledgedTopic>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    AcknowledgedTopic {
        topic_id: Uuid,
        partitions: Vec<AcknowledgedPartition>,
    }

    AcknowledgedPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<Text>,
        current_leader: LeaderIdAndEpoch,
    }
}
