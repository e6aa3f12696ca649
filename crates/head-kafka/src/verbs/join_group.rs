// SPDX-License-Identifier: Apache-2.0
//! JoinGroup: a member joins or rejoins a group. The response waits for all members, up to the rebalance timeout.

use super::asks::GroupReply;
use super::context::Cx;
use super::outcome::{Outcome, Started, unexpected_reply};
use crate::coordinator::messages::{Answer, Ask, Join, Joined, Protocol};
use crate::errors;
use crate::wire::messages::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, JoinGroupResponseMember,
};
use crate::wire::{ErrorCode, Text};

/// A JoinGroup request in flight.
pub struct Running {
    /// Copied, because a slice would pin the whole request for minutes.
    member_id: Text,
}

/// Longest prefix of a generated member id, taken from the instance id or client id.
const ID_PREFIX_BYTES_MAX: usize = 255;

pub fn start(cx: &mut Cx<'_>, client_id: &Text, request: JoinGroupRequest) -> Started<Running> {
    let running = Running { member_id: Text::from(request.member_id.as_str()) };
    if request.group_id.is_empty() {
        return Started::Done(answer(cx, Joined::refused(running.member_id, ErrorCode::InvalidGroupId)));
    }
    let prefix = request.group_instance_id.as_ref().unwrap_or(client_id).as_str();
    let prefix = &prefix[..prefix.floor_char_boundary(ID_PREFIX_BYTES_MAX)];
    let fresh_member_id = Text::from(format!("{prefix}-{}", crate::random::uuid(cx.random)));
    let protocol = |protocol: JoinGroupRequestProtocol| Protocol { name: protocol.name, metadata: protocol.metadata };
    let ask = Ask::Join(Join {
        group: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        fresh_member_id,
        must_know_member_id: cx.format.version >= 4,
        client_id: client_id.clone(),
        client_host: Text::from(cx.client_host),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: request.protocols.into_iter().map(protocol).collect(),
        can_skip_assignment: cx.format.version >= 9,
    });
    cx.ask(&ask);
    Started::Running(running)
}

impl Running {
    pub fn reply(&self, cx: &Cx<'_>, coordinated: GroupReply) -> Outcome {
        match coordinated.answer {
            Ok(Answer::Joined(joined)) => answer(cx, joined),
            Ok(_) => unexpected_reply(),
            Err(error) => answer(cx, Joined::refused(self.member_id.clone(), errors::coordinator(&error))),
        }
    }
}

fn answer(cx: &Cx<'_>, joined: Joined) -> Outcome {
    // The protocol name is nullable only from version 7.
    let null = (cx.format.version < 7).then_some(Text::EMPTY);
    let members = joined.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        metadata: member.metadata,
    });
    let response = JoinGroupResponse {
        throttle_time_ms: 0,
        error_code: joined.error_code,
        generation_id: joined.generation_id,
        protocol_type: joined.protocol_type,
        protocol_name: joined.protocol_name.or(null),
        leader: joined.leader,
        skip_assignment: joined.skip_assignment,
        member_id: joined.member_id,
        members: members.collect(),
    };
    cx.answer(&response, joined.error_code)
}
