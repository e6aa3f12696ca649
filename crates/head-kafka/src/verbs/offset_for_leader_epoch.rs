// SPDX-License-Identifier: Apache-2.0
//! OffsetForLeaderEpoch: returns a leader epoch's end offset, which lets a consumer detect truncation.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::errors;
use crate::map;
use crate::wire::ErrorCode;
use crate::wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use contract::tasks::InFlight;
use kernel::Reply;
use kernel::auth::Action;
use std::collections::BTreeSet;

pub async fn run(task: VerbTask, request: OffsetForLeaderEpochRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let mut topics = Vec::new();
    let mut in_flight = InFlight::new(&task);
    for topic in request.topics {
        let found = map::topic_named(&catalog, &who, topic.topic.as_str(), Action::Describe);
        let mut seen = BTreeSet::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let place = found.and_then(|topic| map::place(&catalog, topic, partition.partition));
            let command =
                place.map(|place| map::epoch_end(&place, partition.leader_epoch, partition.current_leader_epoch));
            let code = match command {
                _ if !seen.insert(partition.partition) => ErrorCode::InvalidRequest,
                // A negative epoch has no end offset.
                Ok(None) => ErrorCode::None,
                Ok(Some((shard, command))) => {
                    in_flight.send((topics.len(), partitions.len()), shard, command);
                    ErrorCode::None
                }
                Err(code) => code,
            };
            partitions
                .push(EpochEndOffset { error_code: code.number(), ..map::epoch_ended(partition.partition, None) });
        }
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
    }
    while let Some(((topic_at, partition_at), reply)) = in_flight.next_reply().await {
        let result = &mut topics[topic_at].partitions[partition_at];
        match reply {
            Reply::Located(Ok(located)) => *result = map::epoch_ended(result.partition, Some(located)),
            Reply::Located(Err(error)) => result.error_code = errors::locate(&error).number(),
            _ => return task::unexpected_reply(),
        }
    }
    let error_code = first_error(topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code));
    task::answer(OffsetForLeaderEpochResponse { throttle_time_ms: 0, topics }, error_code)
}
