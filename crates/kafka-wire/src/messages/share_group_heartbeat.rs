// SPDX-License-Identifier: Apache-2.0
//! ShareGroupHeartbeat.

use crate::{Nullable, Text, Uuid};

crate::field::messages! {
    /// Version 1.
    ShareGroupHeartbeatRequest {
        group_id: Text,
        member_id: Text,
        /// 0 joins, and -1 leaves.
        member_epoch: i32,
        /// Null means unchanged.
        rack_id: Option<Text>,
        /// Null means unchanged.
        subscribed_topic_names: Option<Vec<Text>>,
    }

    ShareGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        member_id: Option<Text>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        /// Null means unchanged.
        assignment: Nullable<ShareAssignment>,
    }

    ShareAssignment {
        topic_partitions: Vec<SharedTopic>,
    }

    SharedTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }
}
