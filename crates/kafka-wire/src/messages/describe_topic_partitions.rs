// SPDX-License-Identifier: Apache-2.0
//! DescribeTopicPartitions: metadata in pages.

use crate::{Nullable, Text, Uuid};

crate::field::messages! {
    /// Version 0.
    DescribeTopicPartitionsRequest {
        /// An empty list selects all topics.
        topics: Vec<TopicRequest>,
        response_partition_limit: i32,
        /// The start of the requested page.
        cursor: Nullable<Cursor>,
    }

    TopicRequest {
        name: Text,
    }

    Cursor {
        topic_name: Text,
        partition_index: i32,
    }

    DescribeTopicPartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<DescribeTopicPartitionsResponseTopic>,
        next_cursor: Nullable<Cursor>,
    }

    DescribeTopicPartitionsResponseTopic {
        error_code: i16,
        name: Option<Text>,
        topic_id: Uuid,
        is_internal: bool,
        partitions: Vec<DescribeTopicPartitionsResponsePartition>,
        topic_authorized_operations: i32,
    }

    DescribeTopicPartitionsResponsePartition {
        error_code: i16,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Option<Vec<i32>>,
        last_known_elr: Option<Vec<i32>>,
        offline_replicas: Vec<i32>,
    }
}
