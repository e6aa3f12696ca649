// SPDX-License-Identifier: Apache-2.0
//! LeaveGroup: removes one member, or several from version 3. Admin tools remove static members by instance id alone.

use super::asks::{self, GroupReply};
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Leave, LeavingMember, Left, LeftMember};
use crate::errors;
use crate::wire::ErrorCode;
use crate::wire::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse};

pub async fn run(task: VerbTask, request: LeaveGroupRequest) -> Finish {
    if request.group_id.is_empty() {
        return refuse(&task, ErrorCode::InvalidGroupId);
    }
    let named = |member: MemberIdentity| LeavingMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
    };
    let members = if task.version <= 2 {
        vec![LeavingMember { member_id: request.member_id, group_instance_id: None }]
    } else {
        request.members.into_iter().map(named).collect()
    };
    match asks::send(&task, Ask::Leave(Leave { group: request.group_id, members })).await {
        GroupReply::Answer(Answer::Left(left)) => answer(&task, left),
        GroupReply::Failed(error) => refuse(&task, errors::coordinator(&error)),
        _ => task::unexpected_reply(),
    }
}

fn refuse(task: &VerbTask, code: ErrorCode) -> Finish {
    answer(task, Left { error_code: code.number(), members: Vec::new() })
}

fn answer(task: &VerbTask, left: Left) -> Finish {
    let of_members = first_error(left.members.iter().map(|member| member.error_code));
    let first = first_error([left.error_code, of_members]);
    let member = |member: LeftMember| MemberResponse {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: member.error_code,
    };
    let response = LeaveGroupResponse {
        throttle_time_ms: 0,
        // Old versions have no per-member error field.
        error_code: if task.version <= 2 { first } else { left.error_code },
        members: left.members.into_iter().map(member).collect(),
    };
    task::answer(response, first)
}
