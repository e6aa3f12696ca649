// SPDX-License-Identifier: Apache-2.0
//! DescribeProducers: the idempotent producers of each partition.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use super::partition_walk::Walk;
use crate::errors;
use crate::map;
use crate::wire::ErrorCode;
use crate::wire::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, TopicResponse,
};
use kernel::api::error::DescribeError;
use kernel::api::reply::Described;
use kernel::auth::Action;

/// Producers per response, split evenly over the partitions. Each partition lists its lowest ids.
const PRODUCERS_MAX: usize = 200_000;

/// A DescribeProducers request in flight.
pub struct Running {
    walk: Walk,
}

pub fn start(cx: &mut Cx<'_>, request: DescribeProducersRequest) -> Started<Running> {
    let mut walk = Walk::new(0);
    for topic in request.topics {
        match cx.who.may_topic(topic.name.as_str(), Action::Read) {
            true => walk.add(cx, topic.name, &topic.partition_indexes),
            false => walk.deny(topic.name, &topic.partition_indexes),
        }
    }
    walk.limit_producers((PRODUCERS_MAX / walk.len().max(1)).max(1) as u32);
    let mut running = Running { walk };
    match running.walk.advance(cx) {
        false => Started::Running(running),
        true => Started::Done(running.answer(cx)),
    }
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<Described, DescribeError>) -> Option<Outcome> {
        self.walk.reply(cx, part, result, errors::describe).then(|| self.answer(cx))
    }

    fn answer(&mut self, cx: &Cx<'_>) -> Outcome {
        let partition = |(partition_index, described): (i32, Result<Described, ErrorCode>)| PartitionResponse {
            partition_index,
            error_code: described.as_ref().err().map_or(0, |code| code.number()),
            error_message: None,
            active_producers: described.map_or(Vec::new(), |described| map::producers(&described)),
        };
        let topics = std::mem::take(&mut self.walk.topics).into_iter().map(|visited| TopicResponse {
            name: visited.name,
            partitions: visited.partitions.into_iter().map(partition).collect(),
        });
        let response = DescribeProducersResponse { throttle_time_ms: 0, topics: topics.collect() };
        let codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
        cx.answer(&response, first_error(codes))
    }
}
