// SPDX-License-Identifier: Apache-2.0
//! ShareGroupDescribe: the members of share groups.
//!
//! Bound: once the descriptions exceed [`crate::Settings::group_answer_bytes_max`], the remaining groups get
//! POLICY_VIOLATION.

use crate::acl;
use crate::coordinator::messages::{Answer, Ask, NamedGroup};
use crate::verbs::asks;
use crate::verbs::outcome::first_error;
use crate::verbs::task::{self, Finish, VerbTask};
use crate::wire::messages::share_group_describe::{
    DescribedShareGroup, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use crate::wire::{ErrorCode, Field, Format, Text, Writer};
use contract::tasks::Task;
use kernel::auth::Action;

pub async fn run(task: VerbTask, request: ShareGroupDescribeRequest) -> Finish {
    let mut groups = Vec::new();
    let mut bytes = 0;
    for id in request.group_ids {
        let mut group = if bytes > task.settings.group_answer_bytes_max {
            let message = "The response is full; describe fewer groups per request.";
            DescribedShareGroup::refused(id, ErrorCode::PolicyViolation, message)
        } else {
            describe(&task, id).await
        };
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = acl::group_operations(&task.ctx, group.group_id.as_str());
        }
        let mut writer = Writer::body();
        group.write(&mut writer, Format { version: 1, flexible: true });
        bytes += writer.into_bytes().len();
        groups.push(group);
    }
    let error_code = first_error(groups.iter().map(|group| group.error_code));
    task::answer(ShareGroupDescribeResponse { throttle_time_ms: 0, groups }, error_code)
}

async fn describe(task: &Task, id: Text) -> DescribedShareGroup {
    let group = match asks::coordinate(task, Ask::ShareDescribe(NamedGroup { group: id.clone() })).await {
        Ok(Answer::ShareDescribed(group)) => group,
        Ok(_) => return DescribedShareGroup::refused(id, ErrorCode::UnknownServerError, ""),
        Err(code) => return DescribedShareGroup::refused(id, code, ""),
    };
    let mut topics = group.members.iter().flat_map(|member| &member.subscribed_topic_names);
    if topics.all(|topic| task.ctx.may_topic(topic.as_str(), Action::Describe)) {
        return group;
    }
    let message = "The group has topics that the client is not authorized to describe.";
    DescribedShareGroup::refused(id, ErrorCode::TopicAuthorizationFailed, message)
}
