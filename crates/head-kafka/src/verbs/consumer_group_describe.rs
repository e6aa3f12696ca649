// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupDescribe (KIP-848). A group of another kind is GROUP_ID_NOT_FOUND, so clients fall back to
//! DescribeGroups. The caller needs the right to describe every assigned topic, as in Apache Kafka.

use super::asks::{GroupReply, GroupRequests, GroupResult};
use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::acl;
use crate::coordinator::messages::{Answer, Ask, Describe};
use crate::wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedConsumerGroup,
};
use crate::wire::{ErrorCode, Text};
use kernel::auth::Action;

/// A ConsumerGroupDescribe request in flight.
pub struct Running {
    response: ConsumerGroupDescribeResponse,
    include_authorized_operations: bool,
    asks: GroupRequests,
}

pub fn start(cx: &mut Cx<'_>, request: ConsumerGroupDescribeRequest) -> Started<Running> {
    let asks = request.group_ids.iter().map(|group| Ask::DescribeConsumers(Describe { group: group.clone() }));
    let asks = GroupRequests::new(asks);
    let groups = request.group_ids.into_iter().map(|id| DescribedConsumerGroup::blank(id, ErrorCode::None, None));
    let mut running = Running {
        response: ConsumerGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() },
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
        match told {
            GroupResult::Answer(Answer::DescribedConsumers(described)) if !shows_topics(cx, &described) => {
                group.error_code = ErrorCode::TopicAuthorizationFailed.number();
                group.error_message = Some(Text::from("The group reads topics that the caller may not describe."));
            }
            GroupResult::Answer(Answer::DescribedConsumers(described)) => *group = described,
            GroupResult::Answer(_) => return Some(unexpected_reply()),
            GroupResult::Refused(code) => group.error_code = code.number(),
        }
        if self.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = acl::group_operations(cx.who, group.group_id.as_str());
        }
        self.advance(cx)
    }

    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        for (part, code) in self.asks.send(cx) {
            if let Some(group) = self.response.groups.get_mut(part as usize) {
                group.error_code = code.number();
                group.error_message = Some(Text::from("The response is full; describe fewer groups per request."));
            }
        }
        let codes = self.response.groups.iter().map(|group| group.error_code);
        self.asks.are_done().then(|| cx.answer(&self.response, first_error(codes)))
    }
}

fn shows_topics(cx: &Cx<'_>, group: &DescribedConsumerGroup) -> bool {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    topics.all(|topic| cx.who.may_topic(topic.topic_name.as_str(), Action::Describe))
}
