// SPDX-License-Identifier: Apache-2.0
//! Heartbeat: renews a member's session, and tells the member when to rejoin.

use super::asks::{self, GroupReply};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Heartbeat};
use crate::errors;
use crate::wire::ErrorCode;
use crate::wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

pub async fn run(task: VerbTask, request: HeartbeatRequest) -> Finish {
    if request.group_id.is_empty() {
        return answer(ErrorCode::InvalidGroupId.number());
    }
    let ask = Ask::Heartbeat(Heartbeat {
        group: request.group_id,
        generation_id: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
    });
    match asks::send(&task, ask).await {
        GroupReply::Answer(Answer::HeartbeatDone(done)) => answer(done.error_code),
        GroupReply::Failed(error) => answer(errors::coordinator(&error).number()),
        _ => task::unexpected_reply(),
    }
}

fn answer(error_code: i16) -> Finish {
    task::answer(HeartbeatResponse { throttle_time_ms: 0, error_code }, error_code)
}
