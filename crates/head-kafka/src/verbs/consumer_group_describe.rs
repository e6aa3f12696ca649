// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupDescribe (KIP-848). A group of another kind is GROUP_ID_NOT_FOUND, so clients fall back to
//! DescribeGroups. The caller needs the right to describe every assigned topic, as in Apache Kafka.

use super::asks::{GroupReply, GroupRequests};
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Describe};
use crate::wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedConsumerGroup,
};
use crate::wire::{ErrorCode, Text};
use crate::{acl, errors};
use kernel::Ctx;
use kernel::auth::Action;

pub async fn run(task: VerbTask, request: ConsumerGroupDescribeRequest) -> Finish {
    let asks = request.group_ids.iter().map(|group| Ask::DescribeConsumers(Describe { group: group.clone() }));
    let mut requests = GroupRequests::new(&task, asks, task.settings.group_answer_bytes_max);
    let blank = |id| DescribedConsumerGroup::blank(id, ErrorCode::None, None);
    let mut groups: Vec<_> = request.group_ids.into_iter().map(blank).collect();
    while let Some((at, reply)) = requests.next_reply().await {
        let group = &mut groups[at];
        match reply {
            GroupReply::Answer(Answer::DescribedConsumers(described)) if !shows_topics(&task.who(), &described) => {
                group.error_code = ErrorCode::TopicAuthorizationFailed.number();
                group.error_message = Some(Text::from("The group reads topics that the caller may not describe."));
            }
            GroupReply::Answer(Answer::DescribedConsumers(described)) => *group = described,
            GroupReply::Failed(error) => group.error_code = errors::coordinator(&error).number(),
            _ => return task::unexpected_reply(),
        }
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = acl::group_operations(&task.who(), group.group_id.as_str());
        }
    }
    for at in requests.over_limit() {
        groups[at].error_code = ErrorCode::PolicyViolation.number();
        groups[at].error_message = Some(Text::from("The response is full; describe fewer groups per request."));
    }
    let error_code = first_error(groups.iter().map(|group| group.error_code));
    task::answer(ConsumerGroupDescribeResponse { throttle_time_ms: 0, groups }, error_code)
}

fn shows_topics(who: &Ctx, group: &DescribedConsumerGroup) -> bool {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    topics.all(|topic| who.may_topic(topic.topic_name.as_str(), Action::Describe))
}
