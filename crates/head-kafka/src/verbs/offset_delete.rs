// SPDX-License-Identifier: Apache-2.0
//! OffsetDelete: deletes committed offsets, except for topics that a member subscribes to.

use super::asks::{self, GroupReply};
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, DeleteOffsets, DeletedOffsets, NamedPartitionsOfTopic};
use crate::wire::ErrorCode;
use crate::wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use crate::{errors, map};
use kernel::auth::Action;

pub async fn run(task: VerbTask, request: OffsetDeleteRequest) -> Finish {
    if request.group_id.is_empty() {
        return refuse(ErrorCode::InvalidGroupId.number());
    }
    let catalog = task.catalog();
    let who = task.who();
    let mut results = Vec::new();
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = map::topic_named(&catalog, &who, topic.name.as_str(), Action::Read);
        let mut asked = Vec::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let index = partition.partition_index;
            let placed = found.and_then(|topic| map::place(&catalog, topic, index));
            if placed.is_ok() {
                asked.push(index);
            }
            let error_code = placed.err().map_or(0, ErrorCode::number);
            partitions.push(OffsetDeleteResponsePartition { partition_index: index, error_code });
        }
        if let Ok(found) = found
            && !asked.is_empty()
        {
            let name = topic.name.clone();
            topics.push(NamedPartitionsOfTopic { topic_id: found.id.0, name, partitions: asked });
        }
        results.push(OffsetDeleteResponseTopic { name: topic.name, partitions });
    }
    let deleted = match asks::send(&task, Ask::DeleteOffsets(DeleteOffsets { group: request.group_id, topics })).await {
        GroupReply::Answer(Answer::DeletedOffsets(DeletedOffsets { error_code: 0, topics })) => topics,
        GroupReply::Answer(Answer::DeletedOffsets(DeletedOffsets { error_code, .. })) => return refuse(error_code),
        GroupReply::Failed(error) => return refuse(errors::coordinator(&error).number()),
        _ => return task::unexpected_reply(),
    };
    // The partitions without an error went to the coordinator, which answers in the same order.
    let partitions = results.iter_mut().flat_map(|topic| &mut topic.partitions);
    let sent: Vec<_> = partitions.filter(|partition| partition.error_code == 0).collect();
    let codes = deleted.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    if codes.clone().count() != sent.len() {
        return task::unexpected_reply();
    }
    for (partition, code) in sent.into_iter().zip(codes) {
        partition.error_code = code;
    }
    let partitions = results.iter().flat_map(|topic| &topic.partitions);
    let first = first_error(partitions.map(|partition| partition.error_code));
    task::answer(OffsetDeleteResponse { error_code: 0, throttle_time_ms: 0, topics: results }, first)
}

/// Responds with a group-level error.
fn refuse(error_code: i16) -> Finish {
    let response = OffsetDeleteResponse { error_code, throttle_time_ms: 0, topics: Vec::new() };
    task::answer(response, error_code)
}
