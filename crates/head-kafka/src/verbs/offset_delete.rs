// SPDX-License-Identifier: Apache-2.0
//! OffsetDelete: deletes committed offsets, except for topics that a member subscribes to.

use super::asks::GroupReply;
use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::coordinator::messages::{Answer, Ask, DeleteOffsets, DeletedOffsets, NamedPartitionsOfTopic};
use crate::wire::ErrorCode;
use crate::wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use crate::{errors, map};
use kernel::auth::Action;

/// An OffsetDelete request in flight.
pub struct Running {
    response: OffsetDeleteResponse,
    /// The topic and partition index in the response for each partition sent to the coordinator.
    asked: Vec<(u32, u32)>,
}

pub fn start(cx: &mut Cx<'_>, request: OffsetDeleteRequest) -> Started<Running> {
    if request.group_id.is_empty() {
        return Started::Done(refuse(cx, ErrorCode::InvalidGroupId.number()));
    }
    let mut running = Running {
        response: OffsetDeleteResponse { error_code: 0, throttle_time_ms: 0, topics: Vec::new() },
        asked: Vec::new(),
    };
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = map::topic_named(cx.catalog, cx.who, topic.name.as_str(), Action::Read);
        let mut asked = Vec::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let index = partition.partition_index;
            let placed = found.and_then(|topic| map::place(cx.catalog, topic, index));
            if placed.is_ok() {
                running.asked.push((running.response.topics.len() as u32, partitions.len() as u32));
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
        running.response.topics.push(OffsetDeleteResponseTopic { name: topic.name, partitions });
    }
    cx.ask(&Ask::DeleteOffsets(DeleteOffsets { group: request.group_id, topics }));
    Started::Running(running)
}

impl Running {
    pub fn reply(&mut self, cx: &Cx<'_>, coordinated: GroupReply) -> Outcome {
        let deleted = match coordinated.answer {
            Ok(Answer::DeletedOffsets(DeletedOffsets { error_code: 0, topics })) => topics,
            Ok(Answer::DeletedOffsets(DeletedOffsets { error_code, .. })) => return refuse(cx, error_code),
            Ok(_) => return unexpected_reply(),
            Err(error) => return refuse(cx, errors::coordinator(&error).number()),
        };
        let codes = deleted.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
        if codes.clone().count() != self.asked.len() {
            return unexpected_reply();
        }
        for ((topic_at, partition_at), code) in self.asked.iter().zip(codes) {
            let topic = self.response.topics.get_mut(*topic_at as usize);
            if let Some(partition) = topic.and_then(|topic| topic.partitions.get_mut(*partition_at as usize)) {
                partition.error_code = code;
            }
        }
        let partitions = self.response.topics.iter().flat_map(|topic| &topic.partitions);
        cx.answer(&self.response, first_error(partitions.map(|partition| partition.error_code)))
    }
}

/// Responds with a group-level error.
fn refuse(cx: &Cx<'_>, error_code: i16) -> Outcome {
    let response = OffsetDeleteResponse { error_code, throttle_time_ms: 0, topics: Vec::new() };
    cx.answer(&response, error_code)
}
