// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupDescribe (KIP-848).

use crate::{ErrorCode, Text, Uuid};

crate::field::messages! {
    /// Versions 0 and 1.
    ConsumerGroupDescribeRequest {
        group_ids: Vec<Text>,
        include_authorized_operations: bool,
    }

    ConsumerGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedConsumerGroup>,
    }

    DescribedConsumerGroup {
        error_code: i16,
        error_message: Option<Text>,
        group_id: Text,
        group_state: Text,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: Text,
        members: Vec<DescribedConsumer>,
        authorized_operations: i32,
    }

    DescribedConsumer {
        member_id: Text,
        instance_id: Option<Text>,
        rack_id: Option<Text>,
        member_epoch: i32,
        client_id: Text,
        client_host: Text,
        subscribed_topic_names: Vec<Text>,
        subscribed_topic_regex: Option<Text>,
        assignment: NamedAssignment,
        target_assignment: NamedAssignment,
        /// 0 for a classic member, 1 for a member of KIP-848.
        member_type: i8 [1.. => -1],
    }

    NamedAssignment {
        topic_partitions: Vec<NamedPartitions>,
    }

    NamedPartitions {
        topic_id: Uuid,
        topic_name: Text,
        partitions: Vec<i32>,
    }
}

impl DescribedConsumerGroup {
    /// A description without content.
    pub fn blank(group_id: Text, code: ErrorCode, error_message: Option<Text>) -> DescribedConsumerGroup {
        DescribedConsumerGroup {
            error_code: code.number(),
            error_message,
            group_id,
            group_state: Text::EMPTY,
            group_epoch: 0,
            assignment_epoch: 0,
            assignor_name: Text::EMPTY,
            members: Vec::new(),
            authorized_operations: i32::MIN,
        }
    }
}
