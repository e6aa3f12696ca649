// SPDX-License-Identifier: Apache-2.0
//! OffsetCommit: topics by name up to version 9, then by id. As in Apache Kafka, the broker's retention overrides
//! `retention_time_ms` (versions 2 to 4).

use crate::{Text, Uuid};

crate::field::messages! {
    /// Versions 2 to 10.
    OffsetCommitRequest {
        group_id: Text,
        /// The generation, or -1 for a client that assigns partitions manually.
        generation_id_or_member_epoch: i32,
        member_id: Text,
        group_instance_id: Option<Text> [7.. => None],
        retention_time_ms: i64 [..=4 => -1],
        topics: Vec<OffsetCommitRequestTopic>,
    }

    OffsetCommitRequestTopic {
        name: Text [..=9 => Text::EMPTY],
        topic_id: Uuid [10.. => [0; 16]],
        partitions: Vec<OffsetCommitRequestPartition>,
    }

    OffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [6.. => -1],
        committed_metadata: Option<Text>,
    }

    OffsetCommitResponse {
        throttle_time_ms: i32 [3.. => 0],
        topics: Vec<OffsetCommitResponseTopic>,
    }

    OffsetCommitResponseTopic {
        name: Text [..=9 => Text::EMPTY],
        topic_id: Uuid [10.. => [0; 16]],
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}
