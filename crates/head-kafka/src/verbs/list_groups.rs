// SPDX-License-Identifier: Apache-2.0
//! ListGroups: lists groups, filtered by state (from version 4) and type (from version 5). A list over 64 MiB fails,
//! and the client must narrow its filters. Only the coordinator's broker lists any group.

use super::asks::GroupReply;
use super::context::Cx;
use super::outcome::{Outcome, Started, unexpected_reply};
use crate::coordinator::messages::{self, Answer, Ask, List, Listed};
use crate::errors;
use crate::wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

pub fn start(cx: &mut Cx<'_>, request: ListGroupsRequest) -> Started<()> {
    if !cx.brokers().reports(cx.catalog.home_shard(cx.who.namespace)) {
        return Started::Done(
            cx.answer(&ListGroupsResponse { throttle_time_ms: 0, error_code: 0, groups: Vec::new() }, 0),
        );
    }
    cx.ask(&Ask::List(List { states: request.states_filter, types: request.types_filter }));
    Started::Running(())
}

pub fn reply(cx: &Cx<'_>, coordinated: GroupReply) -> Outcome {
    let (error_code, listed) = match coordinated.answer {
        Ok(Answer::Listed(Listed { error_code, groups })) => (error_code, groups),
        Ok(_) => return unexpected_reply(),
        Err(error) => (errors::coordinator(&error).number(), Vec::new()),
    };
    let group = |group: messages::ListedGroup| ListedGroup {
        group_id: group.group,
        protocol_type: group.protocol_type,
        group_state: group.state,
        group_type: group.group_type,
    };
    let groups = listed.into_iter().map(group).collect();
    cx.answer(&ListGroupsResponse { throttle_time_ms: 0, error_code, groups }, error_code)
}
