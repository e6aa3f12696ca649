// SPDX-License-Identifier: Apache-2.0
//! ShareGroupDescribe.

use crate::{ErrorCode, Text, Uuid};

crate::field::messages! {
    /// Version 1.
    ShareGroupDescribeRequest {
        group_ids: Vec<Text>,
        include_authorized_operations: bool,
    }

    ShareGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedShareGroup>,
    }

    DescribedShareGroup {
        error_code: i16,
        error_message: Option<Text>,
        group_id: Text,
        group_state: Text,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: Text,
        members: Vec<DescribedShareMember>,
        authorized_operations: i32,
    }

    DescribedShareMember {
        member_id: Text,
        rack_id: Option<Text>,
        member_epoch: i32,
        client_id: Text,
        client_host: Text,
        subscribed_topic_names: Vec<Text>,
        assignment: NamedShareAssignment,
    }

    NamedShareAssignment {
        topic_partitions: Vec<NamedSharedTopic>,
    }

    NamedSharedTopic {
        topic_id: Uuid,
        topic_name: Text,
        partitions: Vec<i32>,
    }
}

impl DescribedShareGroup {
    pub fn refused(group_id: Text, code: ErrorCode, message: &str) -> DescribedShareGroup {
        DescribedShareGroup {
            error_code: code.number(),
            error_message: (!message.is_empty()).then(|| message.into()),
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
