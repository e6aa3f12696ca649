// SPDX-License-Identifier: Apache-2.0
//! ShareGroupDescribe.

use crate::wire::{Text, Uuid};

crate::wire::field::messages! {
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
