// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupHeartbeat (KIP-848).

use crate::{Nullable, Text, Uuid};

crate::field::messages! {
    /// Versions 0 and 1. A null field, or a timeout of -1, has not changed since the member's last heartbeat.
    ConsumerGroupHeartbeatRequest {
        group_id: Text,
        member_id: Text,
        /// 0 joins, -1 leaves, and -2 suspends a static member.
        member_epoch: i32,
        instance_id: Option<Text>,
        rack_id: Option<Text>,
        rebalance_timeout_ms: i32,
        subscribed_topic_names: Option<Vec<Text>>,
        subscribed_topic_regex: Option<Text> [1.. => None],
        server_assignor: Option<Text>,
        /// The partitions that the member owns.
        topic_partitions: Option<Vec<TopicPartitions>>,
    }

    TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        member_id: Option<Text>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        /// Null if the member knows its assignment.
        assignment: Nullable<Assignment>,
    }

    Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}

impl ConsumerGroupHeartbeatResponse {
    /// The response to a failed heartbeat.
    pub fn refused(code: crate::ErrorCode, error_message: Option<Text>) -> ConsumerGroupHeartbeatResponse {
        ConsumerGroupHeartbeatResponse {
            throttle_time_ms: 0,
            error_code: code.number(),
            error_message,
            member_id: None,
            member_epoch: 0,
            heartbeat_interval_ms: 0,
            assignment: Nullable(None),
        }
    }
}
