// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupHeartbeat (KIP-848): checks a heartbeat's form and the rights on its topics. The coordinator decides
//! the rest.

use super::asks::{self, GroupReply};
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, ConsumerHeartbeat, OFFSETS_TOPIC};
use crate::coordinator::{Assignor, JOINS, SUSPENDS, TopicPattern};
use crate::errors;
use crate::wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use crate::wire::{ErrorCode, Text};
use kernel::auth::Action;

pub async fn run(task: VerbTask, mut heartbeat: ConsumerHeartbeat) -> Finish {
    if let Err((code, message)) = check(&task, &heartbeat.request) {
        return refuse(code, message.map(Text::from));
    }
    if heartbeat.request.member_id.is_empty() {
        heartbeat.request.member_id = Text::from(crate::random::uuid(task.random()));
    }
    match asks::send(&task, Ask::ConsumerHeartbeat(heartbeat)).await {
        GroupReply::Answer(Answer::ConsumerHeartbeatDone(response)) => {
            let error_code = response.error_code;
            task::answer(response, error_code)
        }
        GroupReply::Failed(error) => refuse(errors::coordinator(&error), None),
        _ => task::unexpected_reply(),
    }
}

fn check(task: &VerbTask, request: &ConsumerGroupHeartbeatRequest) -> Result<(), (ErrorCode, Option<String>)> {
    if !task.who().may_group(request.group_id.as_str(), Action::Read) {
        return Err((ErrorCode::GroupAuthorizationFailed, None));
    }
    let mut names = request.subscribed_topic_names.iter().flatten();
    if !names.all(|name| task.who().may_topic(name.as_str(), Action::Describe)) {
        return Err((ErrorCode::TopicAuthorizationFailed, None));
    }
    if let Some(violation) = violation(task.version, request) {
        return Err((ErrorCode::InvalidRequest, Some(violation.to_owned())));
    }
    if let Some(name) = request.server_assignor.as_ref().filter(|name| Assignor::named(name.as_str()).is_none()) {
        let message = format!("ServerAssignor {name:.255} is not supported. Supported assignors: uniform, range.");
        return Err((ErrorCode::UnsupportedAssignor, Some(message)));
    }
    match request.subscribed_topic_regex.as_ref().map(|text| TopicPattern::compile(text.as_str())) {
        Some(Err(why)) => {
            let message = format!("SubscribedTopicRegex is not a valid regular expression: {:.1024}", why.0);
            Err((ErrorCode::InvalidRegularExpression, Some(message)))
        }
        Some(Ok(_)) | None => Ok(()),
    }
}

/// The first rule of KIP-848 that a request breaks.
fn violation(version: i16, request: &ConsumerGroupHeartbeatRequest) -> Option<&'static str> {
    let is_blank = |text: &Text| text.as_str().trim().is_empty();
    let joins = request.member_epoch == JOINS;
    // Only a join of version 0 leaves the choice of the id to the broker.
    let gets_id = version == 0 && joins && request.member_id.is_empty();
    let rules = [
        (is_blank(&request.group_id), "GroupId must not be empty."),
        (is_blank(&request.member_id) && !gets_id, "MemberId must not be empty."),
        (request.instance_id.as_ref().is_some_and(is_blank), "InstanceId must not be empty."),
        (request.rack_id.as_ref().is_some_and(is_blank), "RackId must not be empty."),
        (
            request.subscribed_topic_names.iter().flatten().any(|name| name.as_str() == OFFSETS_TOPIC),
            "To read __consumer_offsets, assign its partition 0, or use group.protocol=classic.",
        ),
        (request.member_epoch < SUSPENDS, "MemberEpoch must be at least -2."),
        (request.member_epoch == SUSPENDS && request.instance_id.is_none(), "MemberEpoch -2 needs an InstanceId."),
        (joins && request.rebalance_timeout_ms < 0, "A join needs RebalanceTimeoutMs."),
        (
            joins && !request.topic_partitions.as_ref().is_some_and(Vec::is_empty),
            "A join needs an empty list in TopicPartitions.",
        ),
        (
            joins && request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none(),
            "A join needs SubscribedTopicNames or SubscribedTopicRegex.",
        ),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map(|(_, rule)| rule)
}

fn refuse(code: ErrorCode, message: Option<Text>) -> Finish {
    task::answer(ConsumerGroupHeartbeatResponse::refused(code, message), code.number())
}
