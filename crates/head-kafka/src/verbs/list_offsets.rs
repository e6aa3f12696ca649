// SPDX-License-Identifier: Apache-2.0
//! ListOffsets: looks up a partition's start, its end, or the offset for a timestamp.

use super::offsets_topic;
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::OFFSETS_TOPIC;
use crate::errors;
use crate::map::{self, IsolationLevel, OffsetQuery};
use crate::wire::ErrorCode;
use crate::wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use contract::tasks::InFlight;
use kernel::Reply;
use kernel::auth::Action;
use std::collections::BTreeSet;

pub async fn run(task: VerbTask, request: ListOffsetsRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let mut topics = Vec::new();
    let mut in_flight = InFlight::new(&task);
    let isolation = IsolationLevel { committed_only: request.isolation_level == 1 };
    let mut has_read_commits = false;
    for topic in request.topics {
        let found = map::topic_named(&catalog, &who, topic.name.as_str(), Action::Describe);
        let mut seen = BTreeSet::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let response = if !seen.insert(partition.partition_index) {
                refuse(partition, ErrorCode::InvalidRequest)
            } else if topic.name.as_str() == OFFSETS_TOPIC {
                // Each lookup walks all commits, so a request gets only one.
                let is_repeated = partition.partition_index == 0 && std::mem::replace(&mut has_read_commits, true);
                let located = match is_repeated {
                    true => Err(ErrorCode::InvalidRequest),
                    false => offsets_topic::locate(&task, partition).await,
                };
                located.unwrap_or_else(|code| refuse(partition, code))
            } else {
                let place = found.and_then(|topic| map::place(&catalog, topic, partition.partition_index));
                let query = map::query(partition.timestamp, task.version);
                match (place, query) {
                    (Err(code), _) | (_, Err(code)) => refuse(partition, code),
                    (Ok(_), Ok(OffsetQuery::Nothing)) => map::located(partition.partition_index, None),
                    (Ok(place), Ok(OffsetQuery::Ask(by))) => {
                        let command = map::locate(&place, by, isolation, partition.current_leader_epoch);
                        in_flight.send((topics.len(), partitions.len()), place.shard, command);
                        map::located(partition.partition_index, None)
                    }
                }
            };
            partitions.push(response);
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    while let Some(((topic_at, partition_at), reply)) = in_flight.next_reply().await {
        let result = &mut topics[topic_at].partitions[partition_at];
        match reply {
            Reply::Located(Ok(located)) => *result = map::located(result.partition_index, Some(located)),
            Reply::Located(Err(error)) => result.error_code = errors::locate(&error).number(),
            _ => return task::unexpected_reply(),
        }
    }
    if task.version == 0 {
        let found = topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|result| result.offset >= 0);
        found.for_each(|result| result.old_style_offsets = vec![result.offset]);
    }
    let error_code = first_error(topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code));
    task::answer(ListOffsetsResponse { throttle_time_ms: 0, topics }, error_code)
}

fn refuse(partition: &ListOffsetsPartition, code: ErrorCode) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse { error_code: code.number(), ..map::located(partition.partition_index, None) }
}
