// SPDX-License-Identifier: Apache-2.0
//! DescribeGroups. A group that does not exist is `Dead` without an error up to version 5, GROUP_ID_NOT_FOUND from then
//! on. A consumer group of KIP-848 appears as a classic group, for consoles that know no other request.

use super::asks::{GroupReply, GroupRequests};
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{self, Answer, Ask, Describe, Described};
use crate::wire::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use crate::wire::{ErrorCode, Text};
use crate::{acl, errors};

pub async fn run(task: VerbTask, request: DescribeGroupsRequest) -> Finish {
    let asks = request.groups.iter().map(|group| Ask::Describe(Describe { group: group.clone() }));
    let mut requests = GroupRequests::new(&task, asks, task.settings.group_answer_bytes_max);
    let mut groups: Vec<_> = request.groups.into_iter().map(|group_id| nothing(group_id, 0, None)).collect();
    while let Some((at, reply)) = requests.next_reply().await {
        let group = &mut groups[at];
        let operations = match request.include_authorized_operations {
            true => acl::group_operations(&task.who(), group.group_id.as_str()),
            false => i32::MIN,
        };
        match reply {
            GroupReply::Answer(Answer::Described(described)) => *group = answered(&task, group, described, operations),
            GroupReply::Failed(error) => group.error_code = errors::coordinator(&error).number(),
            _ => return task::unexpected_reply(),
        }
    }
    for at in requests.over_limit() {
        groups[at].error_code = ErrorCode::PolicyViolation.number();
        groups[at].error_message = Some(Text::from("The response is full; describe fewer groups per request."));
    }
    let error_code = first_error(groups.iter().map(|group| group.error_code));
    task::answer(DescribeGroupsResponse { throttle_time_ms: 0, groups }, error_code)
}

fn answered(task: &VerbTask, group: &DescribedGroup, described: Described, operations: i32) -> DescribedGroup {
    let group_id = group.group_id.clone();
    let is_unknown = described.error_code == ErrorCode::GroupIdNotFound.number();
    if described.error_code != 0 {
        if is_unknown && task.version < 6 {
            let dead = nothing(group_id, 0, None);
            return DescribedGroup { group_state: described.state, authorized_operations: operations, ..dead };
        }
        let message = is_unknown.then(|| Text::from(format!("Group {group_id} not found.")));
        return DescribedGroup { group_state: described.state, ..nothing(group_id, described.error_code, message) };
    }
    let member = |member: messages::DescribedMember| DescribedGroupMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        client_id: member.client_id,
        client_host: member.client_host,
        member_metadata: member.metadata,
        member_assignment: member.assignment,
    };
    DescribedGroup {
        error_code: 0,
        error_message: None,
        group_id,
        group_state: classic_state(described.state),
        protocol_type: described.protocol_type,
        protocol_data: described.protocol_name,
        members: described.members.into_iter().map(member).collect(),
        authorized_operations: operations,
    }
}

/// The classic state that comes closest to a state of KIP-848.
fn classic_state(state: Text) -> Text {
    match state.as_str() {
        "Assigning" => Text::from("PreparingRebalance"),
        "Reconciling" => Text::from("CompletingRebalance"),
        _ => state,
    }
}

fn nothing(group_id: Text, error_code: i16, error_message: Option<Text>) -> DescribedGroup {
    DescribedGroup {
        error_code,
        error_message,
        group_id,
        group_state: Text::EMPTY,
        protocol_type: Text::EMPTY,
        protocol_data: Text::EMPTY,
        members: Vec::new(),
        authorized_operations: i32::MIN,
    }
}
