// SPDX-License-Identifier: Apache-2.0
//! DescribeProducers: the idempotent producers of each partition.

use super::outcome::first_error;
use super::partition_walk::Walk;
use super::task::{self, Finish, VerbTask};
use crate::map;
use crate::wire::ErrorCode;
use crate::wire::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, TopicResponse,
};
use kernel::api::reply::Described;
use kernel::auth::Action;

/// Producers per response, split evenly over the partitions. Each partition lists its lowest ids.
const PRODUCERS_MAX: usize = 200_000;

pub async fn run(task: VerbTask, request: DescribeProducersRequest) -> Finish {
    let mut walk = Walk::default();
    for topic in request.topics {
        match task.who().may_topic(topic.name.as_str(), Action::Read) {
            true => walk.add(&task, topic.name, &topic.partition_indexes),
            false => walk.deny(topic.name, &topic.partition_indexes),
        }
    }
    let producers_max = (PRODUCERS_MAX / walk.len().max(1)).max(1) as u32;
    let Ok(described) = walk.describe(&task, producers_max).await else { return task::unexpected_reply() };
    let partition = |(partition_index, described): (i32, Result<Described, ErrorCode>)| PartitionResponse {
        partition_index,
        error_code: described.as_ref().err().map_or(0, |code| code.number()),
        error_message: None,
        active_producers: described.map_or(Vec::new(), |described| map::producers(&described)),
    };
    let topics = described.into_iter().map(|visited| TopicResponse {
        name: visited.name,
        partitions: visited.partitions.into_iter().map(partition).collect(),
    });
    let response = DescribeProducersResponse { throttle_time_ms: 0, topics: topics.collect() };
    let codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    let error_code = first_error(codes);
    task::answer(response, error_code)
}
