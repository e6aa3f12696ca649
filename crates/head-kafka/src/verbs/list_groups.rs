// SPDX-License-Identifier: Apache-2.0
//! ListGroups: lists groups, filtered by state (from version 4) and type (from version 5). A list over 64 MiB fails,
//! and the client must narrow its filters. Only the coordinator's broker lists any group.

use super::asks::{self, GroupReply};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{self, Answer, Ask, List, Listed};
use crate::errors;
use crate::wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

pub async fn run(task: VerbTask, request: ListGroupsRequest) -> Finish {
    if !task.reports_home_shard() {
        return answer(0, Vec::new());
    }
    match asks::send(&task, Ask::List(List { states: request.states_filter, types: request.types_filter })).await {
        GroupReply::Answer(Answer::Listed(Listed { error_code, groups })) => answer(error_code, groups),
        GroupReply::Failed(error) => answer(errors::coordinator(&error).number(), Vec::new()),
        _ => task::unexpected_reply(),
    }
}

fn answer(error_code: i16, listed: Vec<messages::ListedGroup>) -> Finish {
    let group = |group: messages::ListedGroup| ListedGroup {
        group_id: group.group,
        protocol_type: group.protocol_type,
        group_state: group.state,
        group_type: group.group_type,
    };
    let groups = listed.into_iter().map(group).collect();
    task::answer(ListGroupsResponse { throttle_time_ms: 0, error_code, groups }, error_code)
}
