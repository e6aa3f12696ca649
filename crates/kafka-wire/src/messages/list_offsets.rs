// SPDX-License-Identifier: Apache-2.0
//! ListOffsets.

use crate::Text;

crate::field::messages! {
    /// Versions 0 to 11.
    ListOffsetsRequest {
        replica_id: i32,
        isolation_level: i8 [2.. => 0],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 [10.. => 0],
    }

    ListOffsetsTopic {
        name: Text,
        partitions: Vec<ListOffsetsPartition>,
    }

    ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 [4.. => -1],
        timestamp: i64,
        max_num_offsets: i32 [..=0 => 1],
    }

    ListOffsetsResponse {
        throttle_time_ms: i32 [2.. => 0],
        topics: Vec<ListOffsetsTopicResponse>,
    }

    ListOffsetsTopicResponse {
        name: Text,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: i16,
        old_style_offsets: Vec<i64> [..=0 => Vec::new()],
        timestamp: i64 [1.. => -1],
        offset: i64 [1.. => -1],
        leader_epoch: i32 [4.. => -1],
    }
}
