// SPDX-License-Identifier: Apache-2.0
//! OffsetCommit and TxnOffsetCommit. Unknown partitions fail individually; the rest commit atomically.

use super::asks::GroupReply;
use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::coordinator::messages::{Answer, Ask, Commit, CommitPartition, CommitTopic, Committed};
use crate::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::wire::messages::transactions::{
    PartitionCode, PartitionCodesResponse, TopicCodes, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition,
};
use crate::wire::{ApiKey, ErrorCode};
use crate::{errors, map};
use kernel::api::transaction::{Identity, InTransaction};
use kernel::auth::Action;
use kernel::catalog::Topic;

/// An OffsetCommit request in flight.
pub struct Running {
    response: OffsetCommitResponse,
    /// The topic and partition index in the response for each partition sent to the coordinator.
    asked: Vec<(u32, u32)>,
    has_generation: bool,
}

pub fn start(cx: &mut Cx<'_>, request: OffsetCommitRequest) -> Started<Running> {
    commit(cx, request, None)
}

/// Stages the offsets, which take effect if the producer's transaction commits (KIP-447).
pub fn start_in_transaction(cx: &mut Cx<'_>, request: TxnOffsetCommitRequest) -> Started<Running> {
    let partition = |partition: TxnOffsetCommitRequestPartition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    };
    let topics = request.topics.into_iter().map(|topic| OffsetCommitRequestTopic {
        name: topic.name,
        topic_id: [0; 16],
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    let plain = OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        retention_time_ms: -1,
        topics: topics.collect(),
    };
    let transaction = InTransaction { name: request.transactional_id.as_str().into(), joins: cx.format.version >= 5 };
    commit(cx, plain, Some((transaction, map::identity((request.producer_id, request.producer_epoch)))))
}

fn commit(
    cx: &mut Cx<'_>,
    request: OffsetCommitRequest,
    transaction: Option<(InTransaction, Identity)>,
) -> Started<Running> {
    let mut running = Running {
        response: OffsetCommitResponse { throttle_time_ms: 0, topics: Vec::with_capacity(request.topics.len()) },
        asked: Vec::new(),
        has_generation: request.generation_id_or_member_epoch >= 0,
    };
    let mut topics = Vec::new();
    let permitted = match &transaction {
        Some((transaction, _)) if !map::may_transaction(cx.who, &transaction.name, Action::Write) => {
            Err(ErrorCode::TransactionalIdAuthorizationFailed)
        }
        _ if !cx.who.may_group(request.group_id.as_str(), Action::Read) => Err(ErrorCode::GroupAuthorizationFailed),
        _ => Ok(()),
    };
    for topic in request.topics {
        let found = permitted.and_then(|()| find(cx, &topic));
        let asked = running.add(cx, topic, found);
        topics.extend(asked);
    }
    if topics.is_empty() {
        return Started::Done(running.answer(cx));
    }
    let ask = Ask::Commit(Commit {
        group: request.group_id,
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics,
        is_staged: transaction.is_some(),
    });
    match transaction {
        None => cx.ask(&ask),
        Some((transaction, producer)) => cx.send(0, map::ask_in(cx.catalog, cx.who, transaction, producer, &ask)),
    }
    Started::Running(running)
}

/// Resolves a topic and checks the client's read permission.
fn find<'a>(cx: &Cx<'a>, topic: &OffsetCommitRequestTopic) -> Result<&'a Topic, ErrorCode> {
    let found = if cx.format.version >= 10 {
        map::topic_with_id(cx.catalog, cx.who, topic.topic_id, Action::Read)
    } else {
        map::topic_named(cx.catalog, cx.who, topic.name.as_str(), Action::Read)
    };
    found.map(|topic| &**topic)
}

impl Running {
    /// Adds a topic to the response, and returns its valid partitions for the coordinator.
    fn add(
        &mut self,
        cx: &Cx<'_>,
        topic: OffsetCommitRequestTopic,
        found: Result<&Topic, ErrorCode>,
    ) -> Option<CommitTopic> {
        let mut asked = Vec::new();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for mut partition in topic.partitions {
            let index = partition.partition_index;
            let placed = found.and_then(|topic| map::place(cx.catalog, topic, index));
            let error_code = match placed {
                Ok(placed) => {
                    // librdkafka stays before a final gap, which every tool would show as lag.
                    if let (Ok(topic), Ok(offset)) = (found, u64::try_from(partition.committed_offset)) {
                        let moved = cx.catalog.past_gaps(topic.namespace, placed.partition, model::Offset(offset));
                        partition.committed_offset = moved.0 as i64;
                    }
                    self.asked.push((self.response.topics.len() as u32, partitions.len() as u32));
                    asked.push(committed(partition));
                    0
                }
                Err(code) => code.number(),
            };
            partitions.push(OffsetCommitResponsePartition { partition_index: index, error_code });
        }
        let name = topic.name;
        let topic_id = topic.topic_id;
        self.response.topics.push(OffsetCommitResponseTopic { name, topic_id, partitions });
        let found = found.ok().filter(|_| !asked.is_empty())?;
        Some(CommitTopic { topic_id: found.id.0, name: (&*found.name).into(), partitions: asked })
    }

    pub fn reply(&mut self, cx: &Cx<'_>, coordinated: GroupReply) -> Outcome {
        match coordinated.answer {
            Ok(Answer::Committed(Committed { topics })) => {
                let codes = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
                if codes.clone().count() != self.asked.len() {
                    return unexpected_reply();
                }
                // Without a generation, GROUP_ID_NOT_FOUND means a group of another kind, in every version.
                let has_generation = self.has_generation;
                self.set(codes.map(|code| if has_generation { code_in(cx.format.version, code) } else { code }));
            }
            Ok(_) => return unexpected_reply(),
            Err(error) => self.set(std::iter::repeat(errors::commit(&error).number())),
        }
        self.answer(cx)
    }

    /// Copies the coordinator's codes into the response, in order.
    fn set(&mut self, codes: impl Iterator<Item = i16>) {
        for ((topic_at, partition_at), code) in self.asked.iter().zip(codes) {
            let topic = self.response.topics.get_mut(*topic_at as usize);
            if let Some(partition) = topic.and_then(|topic| topic.partitions.get_mut(*partition_at as usize)) {
                partition.error_code = code;
            }
        }
    }

    fn answer(&self, cx: &Cx<'_>) -> Outcome {
        let partitions = self.response.topics.iter().flat_map(|topic| &topic.partitions);
        let first = first_error(partitions.map(|partition| partition.error_code));
        if cx.key == ApiKey::OffsetCommit {
            return cx.answer(&self.response, first);
        }
        let code = |one: &OffsetCommitResponsePartition| PartitionCode {
            partition_index: one.partition_index,
            error_code: one.error_code,
        };
        let topic = |topic: &OffsetCommitResponseTopic| TopicCodes {
            name: topic.name.clone(),
            partitions: topic.partitions.iter().map(code).collect(),
        };
        let topics = self.response.topics.iter().map(topic).collect();
        cx.answer(&PartitionCodesResponse { throttle_time_ms: 0, topics }, first)
    }
}

fn committed(partition: OffsetCommitRequestPartition) -> CommitPartition {
    CommitPartition {
        partition: partition.partition_index,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition.committed_metadata.unwrap_or_default(),
    }
}

/// Before version 9, and so in every TxnOffsetCommit, a missing group is reported as ILLEGAL_GENERATION.
fn code_in(version: i16, code: i16) -> i16 {
    if version < 9 && code == ErrorCode::GroupIdNotFound.number() {
        return ErrorCode::IllegalGeneration.number();
    }
    code
}
