// SPDX-License-Identifier: Apache-2.0
//! DeleteRecords: removes a partition's records before an offset.
//!
//! `timeout_ms` is ignored: the response leaves when the new start offset is durable.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::errors;
use crate::map;
use crate::wire::ErrorCode;
use crate::wire::messages::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use contract::tasks::InFlight;
use kernel::Reply;
use kernel::auth::Action;
use std::collections::BTreeSet;

pub async fn run(task: VerbTask, request: DeleteRecordsRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let mut topics = Vec::new();
    let mut in_flight = InFlight::new(&task);
    for topic in request.topics {
        let found = map::topic_named(&catalog, &who, topic.name.as_str(), Action::Delete);
        let mut seen = BTreeSet::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let is_first = seen.insert(partition.partition_index);
            let place = found.and_then(|topic| map::place(&catalog, topic, partition.partition_index));
            let code = match place.and_then(|place| map::trim(&place, partition.offset)) {
                _ if !is_first => ErrorCode::InvalidRequest,
                Ok((shard, command)) => {
                    in_flight.send((topics.len(), partitions.len()), shard, command);
                    ErrorCode::None
                }
                Err(code) => code,
            };
            partitions.push(DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: -1,
                error_code: code.number(),
            });
        }
        topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
    }
    while let Some(((topic_at, partition_at), reply)) = in_flight.next_reply().await {
        let result = &mut topics[topic_at].partitions[partition_at];
        match reply {
            Reply::Trimmed(Ok(trimmed)) => result.low_watermark = map::offset(trimmed.start),
            Reply::Trimmed(Err(error)) => result.error_code = errors::trim(&error).number(),
            _ => return task::unexpected_reply(),
        }
    }
    let error_code = first_error(topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code));
    task::answer(DeleteRecordsResponse { throttle_time_ms: 0, topics }, error_code)
}
