// SPDX-License-Identifier: Apache-2.0
//! JoinGroup: a member joins or rejoins a group. The response waits for all members, up to the rebalance timeout.

use super::asks::{self, GroupReply};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Join, Joined, Protocol};
use crate::errors;
use crate::wire::messages::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, JoinGroupResponseMember,
};
use crate::wire::{ErrorCode, Text};

/// A JoinGroup request, and the client that sent the request.
pub struct ClientJoin {
    pub request: JoinGroupRequest,
    pub client_id: Text,
    pub client_host: Text,
}

/// Longest prefix of a generated member id, taken from the instance id or client id.
const ID_PREFIX_BYTES_MAX: usize = 255;

pub async fn run(task: VerbTask, join: ClientJoin) -> Finish {
    // Copied, because a slice would pin the whole request for minutes.
    let member_id = Text::from(join.request.member_id.as_str());
    if join.request.group_id.is_empty() {
        return answer(&task, Joined::refused(member_id, ErrorCode::InvalidGroupId));
    }
    match asks::send(&task, into_ask(&task, join)).await {
        GroupReply::Answer(Answer::Joined(joined)) => answer(&task, joined),
        GroupReply::Failed(error) => answer(&task, Joined::refused(member_id, errors::coordinator(&error))),
        _ => task::unexpected_reply(),
    }
}

/// Consumes the whole request, so that no field stays alive during the rebalance.
fn into_ask(task: &VerbTask, join: ClientJoin) -> Ask {
    let ClientJoin { request, client_id, client_host } = join;
    let prefix = request.group_instance_id.as_ref().unwrap_or(&client_id).as_str();
    let prefix = &prefix[..prefix.floor_char_boundary(ID_PREFIX_BYTES_MAX)];
    let fresh_member_id = Text::from(format!("{prefix}-{}", crate::random::uuid(task.random())));
    let protocol = |protocol: JoinGroupRequestProtocol| Protocol { name: protocol.name, metadata: protocol.metadata };
    Ask::Join(Join {
        group: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        fresh_member_id,
        must_know_member_id: task.version >= 4,
        client_id,
        client_host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: request.protocols.into_iter().map(protocol).collect(),
        can_skip_assignment: task.version >= 9,
    })
}

fn answer(task: &VerbTask, joined: Joined) -> Finish {
    // The protocol name is nullable only from version 7.
    let null = (task.version < 7).then_some(Text::EMPTY);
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
    task::answer(response, joined.error_code)
}
