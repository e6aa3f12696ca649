// SPDX-License-Identifier: Apache-2.0
//! ShareGroupHeartbeat: joins, stays in or leaves a share group.

use super::session::is_member_id;
use crate::coordinator::messages::{Answer, Ask, ShareHeartbeat};
use crate::coordinator::share::{JOIN_EPOCH, LEAVE_EPOCH};
use crate::map::Refusal;
use crate::verbs::asks;
use crate::verbs::task::{self, Finish, VerbTask};
use crate::wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::wire::{ErrorCode, Text};
use kernel::Ctx;
use kernel::auth::Action;

pub async fn run(task: VerbTask, heartbeat: ShareHeartbeat) -> Finish {
    let response = match check(&task.ctx, &heartbeat.request) {
        Ok(()) => match asks::coordinate(&task, Ask::ShareHeartbeat(heartbeat)).await {
            Ok(Answer::ShareHeartbeatDone(response)) => Ok(response),
            Ok(_) => Err(Refusal::new(ErrorCode::UnknownServerError, "")),
            Err(code) => Err(Refusal::new(code, "")),
        },
        Err(refusal) => Err(refusal),
    };
    let response = response.unwrap_or_else(crate::coordinator::share::refused_heartbeat);
    let error_code = response.error_code;
    task::answer(response, error_code)
}

fn check(who: &Ctx, request: &ShareGroupHeartbeatRequest) -> Result<(), Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    if !who.may_group(request.group_id.as_str(), Action::Read) {
        Err(Refusal::new(ErrorCode::GroupAuthorizationFailed, ""))
    } else if !is_member_id(&request.member_id) {
        invalid("Invalid member id in the request.")
    } else if !topics.iter().all(|topic| who.may_topic(topic.as_str(), Action::Describe)) {
        Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, ""))
    } else if request.group_id.is_empty() || request.rack_id.as_ref().is_some_and(Text::is_empty) {
        invalid("GroupId and RackId cannot be empty.")
    } else if request.member_epoch == JOIN_EPOCH && topics.is_empty() {
        invalid("SubscribedTopicNames must be set in the first request.")
    } else if request.member_epoch < LEAVE_EPOCH {
        invalid("MemberEpoch is invalid.")
    } else {
        Ok(())
    }
}
