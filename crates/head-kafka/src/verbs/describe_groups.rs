// SPDX-License-Identifier: Apache-2.0
//! DescribeGroups. A group that does not exist is `Dead` without an error up to version 5, GROUP_ID_NOT_FOUND from then
//! on. A consumer group of KIP-848 appears as a classic group, for consoles that know no other request.

use super::asks::{GroupReply, GroupRequests, GroupResult};
use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::acl;
use crate::coordinator::messages::{self, Answer, Ask, Describe, Described};
use crate::wire::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use crate::wire::{ErrorCode, Text};

/// A DescribeGroups request in flight.
pub struct Running {
    response: DescribeGroupsResponse,
    include_authorized_operations: bool,
    asks: GroupRequests,
}

pub fn start(cx: &mut Cx<'_>, request: DescribeGroupsRequest) -> Started<Running> {
    let asks = GroupRequests::new(request.groups.iter().map(|group| Ask::Describe(Describe { group: group.clone() })));
    let nothing = |group_id| nothing(group_id, 0, None);
    let groups = request.groups.into_iter().map(nothing).collect();
    let mut running = Running {
        response: DescribeGroupsResponse { throttle_time_ms: 0, groups },
        include_authorized_operations: request.include_authorized_operations,
        asks,
    };
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, coordinated: GroupReply) -> Option<Outcome> {
        let told = self.asks.take(coordinated);
        let group = self.response.groups.get_mut(part as usize)?;
        let operations = match self.include_authorized_operations {
            true => acl::group_operations(cx.who, group.group_id.as_str()),
            false => i32::MIN,
        };
        match told {
            GroupResult::Answer(Answer::Described(described)) => *group = answered(cx, group, described, operations),
            GroupResult::Answer(_) => return Some(unexpected_reply()),
            GroupResult::Refused(code) => *group = nothing(group.group_id.clone(), code.number(), None),
        }
        self.advance(cx)
    }

    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        for (part, code) in self.asks.send(cx) {
            if let Some(group) = self.response.groups.get_mut(part as usize) {
                let message = "The response is full; describe fewer groups per request.";
                *group = nothing(group.group_id.clone(), code.number(), Some(message.into()));
            }
        }
        let codes = self.response.groups.iter().map(|group| group.error_code);
        self.asks.are_done().then(|| cx.answer(&self.response, first_error(codes)))
    }
}

fn answered(cx: &Cx<'_>, group: &DescribedGroup, described: Described, operations: i32) -> DescribedGroup {
    let group_id = group.group_id.clone();
    let is_unknown = described.error_code == ErrorCode::GroupIdNotFound.number();
    if described.error_code != 0 {
        if is_unknown && cx.format.version < 6 {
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
