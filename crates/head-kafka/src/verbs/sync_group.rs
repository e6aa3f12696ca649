// SPDX-License-Identifier: Apache-2.0
//! SyncGroup: the leader submits the assignments, and each member receives its own. The response waits for the leader.

use super::asks::{self, GroupReply};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Assignment, Sync, Synced};
use crate::errors;
use crate::wire::ErrorCode;
use crate::wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};

pub async fn run(task: VerbTask, request: SyncGroupRequest) -> Finish {
    if request.group_id.is_empty() {
        return answer(Synced::refused(ErrorCode::InvalidGroupId));
    }
    // Both fields are required from version 5.
    if task.version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
        return answer(Synced::refused(ErrorCode::InconsistentGroupProtocol));
    }
    let assignment = |assignment: SyncGroupRequestAssignment| Assignment {
        member_id: assignment.member_id,
        assignment: assignment.assignment,
    };
    let ask = Ask::Sync(Sync {
        group: request.group_id,
        generation_id: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignments: request.assignments.into_iter().map(assignment).collect(),
    });
    match asks::send(&task, ask).await {
        GroupReply::Answer(Answer::Synced(synced)) => answer(synced),
        GroupReply::Failed(error) => answer(Synced::refused(errors::coordinator(&error))),
        _ => task::unexpected_reply(),
    }
}

fn answer(synced: Synced) -> Finish {
    let response = SyncGroupResponse {
        throttle_time_ms: 0,
        error_code: synced.error_code,
        protocol_type: synced.protocol_type,
        protocol_name: synced.protocol_name,
        assignment: synced.assignment,
    };
    task::answer(response, synced.error_code)
}
