// SPDX-License-Identifier: Apache-2.0
//! Heartbeat: renews a member's session, and tells the member when to rejoin.

use super::asks::GroupReply;
use super::context::Cx;
use super::outcome::{Outcome, Started, unexpected_reply};
use crate::coordinator::messages::{Answer, Ask, Heartbeat};
use crate::errors;
use crate::wire::ErrorCode;
use crate::wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

pub fn start(cx: &mut Cx<'_>, request: HeartbeatRequest) -> Started<()> {
    if request.group_id.is_empty() {
        return Started::Done(answer(cx, ErrorCode::InvalidGroupId.number()));
    }
    let ask = Ask::Heartbeat(Heartbeat {
        group: request.group_id,
        generation_id: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
    });
    cx.ask(&ask);
    Started::Running(())
}

pub fn reply(cx: &Cx<'_>, coordinated: GroupReply) -> Outcome {
    match coordinated.answer {
        Ok(Answer::HeartbeatDone(done)) => answer(cx, done.error_code),
        Ok(_) => unexpected_reply(),
        Err(error) => answer(cx, errors::coordinator(&error).number()),
    }
}

fn answer(cx: &Cx<'_>, error_code: i16) -> Outcome {
    cx.answer(&HeartbeatResponse { throttle_time_ms: 0, error_code }, error_code)
}
