// SPDX-License-Identifier: Apache-2.0
//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use crate::{Text, Uuid};

crate::field::messages! {
    /// Versions 0 and 1.
    DescribeShareGroupOffsetsRequest {
        groups: Vec<WantedGroup>,
    }

    WantedGroup {
        group_id: Text,
        /// Null means every topic that the group reads.
        topics: Option<Vec<WantedTopic>>,
    }

    WantedTopic {
        topic_name: Text,
        partitions: Vec<i32>,
    }

    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<OffsetsOfGroup>,
    }

    OffsetsOfGroup {
        group_id: Text,
        topics: Vec<OffsetsOfTopic>,
        error_code: i16,
        error_message: Option<Text>,
    }

    OffsetsOfTopic {
        topic_name: Text,
        topic_id: Uuid,
        partitions: Vec<OffsetOfPartition>,
    }

    OffsetOfPartition {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [1.. => -1],
        error_code: i16,
        error_message: Option<Text>,
    }

    /// Version 0.
    AlterShareGroupOffsetsRequest {
        group_id: Text,
        topics: Vec<AlterTopic>,
    }

    AlterTopic {
        topic_name: Text,
        partitions: Vec<AlterPartition>,
    }

    AlterPartition {
        partition_index: i32,
        start_offset: i64,
    }

    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        responses: Vec<AlteredTopic>,
    }

    AlteredTopic {
        topic_name: Text,
        topic_id: Uuid,
        partitions: Vec<AlteredPartition>,
    }

    AlteredPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<Text>,
    }

    /// Version 0.
    DeleteShareGroupOffsetsRequest {
        group_id: Text,
        topics: Vec<DeleteTopic>,
    }

    DeleteTopic {
        topic_name: Text,
    }

    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        responses: Vec<DeletedTopic>,
    }

    DeletedTopic {
        topic_name: Text,
        topic_id: Uuid,
        error_code: i16,
        error_message: Option<Text>,
    }
}
