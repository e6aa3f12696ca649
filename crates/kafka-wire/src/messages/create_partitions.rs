// SPDX-License-Identifier: Apache-2.0
//! CreatePartitions.

use crate::Text;

crate::field::messages! {
    /// Versions 0 to 3.
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic>,
        timeout_ms: i32,
        validate_only: bool,
    }

    CreatePartitionsTopic {
        name: Text,
        /// The new total, including existing partitions.
        count: i32,
        /// One entry per new partition. Null lets the broker choose.
        assignments: Option<Vec<CreatePartitionsAssignment>>,
    }

    CreatePartitionsAssignment {
        broker_ids: Vec<i32>,
    }

    CreatePartitionsResponse {
        throttle_time_ms: i32,
        results: Vec<CreatePartitionsTopicResult>,
    }

    CreatePartitionsTopicResult {
        name: Text,
        error_code: i16,
        error_message: Option<Text>,
    }
}
