// SPDX-License-Identifier: Apache-2.0
//! OffsetCommit and TxnOffsetCommit. Unknown partitions fail individually; the rest commit atomically.

use super::asks::GroupReply;
use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Commit, CommitPartition, CommitTopic, Committed};
use crate::wire::ErrorCode;
use crate::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::wire::messages::transactions::{
    PartitionCode, PartitionCodesResponse, TopicCodes, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition,
};
use crate::{errors, map};
use kernel::Catalog;
use kernel::api::transaction::{InTransaction, ProducerIdAndEpoch};
use kernel::auth::Action;
use kernel::catalog::Topic;
use model::format::Format;
use std::sync::Arc;

pub async fn run(task: VerbTask, request: OffsetCommitRequest) -> Finish {
    commit(&task, request, None).await
}

/// Stages the offsets, which take effect if the producer's transaction commits (KIP-447).
pub async fn run_in_transaction(task: VerbTask, request: TxnOffsetCommitRequest) -> Finish {
    let partition = |partition: TxnOffsetCommitRequestPartition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    };
    let topics = request.topics.into_iter().map(|topic| OffsetCommitRequestTopic {
        name: topic.name,
        topic_id: topic.topic_id,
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
    let transaction = InTransaction { name: request.transactional_id.as_str().into(), joins: task.version >= 5 };
    commit(&task, plain, Some((transaction, map::identity((request.producer_id, request.producer_epoch))))).await
}

async fn commit(
    task: &VerbTask,
    request: OffsetCommitRequest,
    transaction: Option<(InTransaction, ProducerIdAndEpoch)>,
) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let is_staged = transaction.is_some();
    // The first versions with topic ids, and with GROUP_ID_NOT_FOUND.
    let (id_version, not_found_version) = if is_staged { (6, 6) } else { (10, 9) };
    let permitted = match &transaction {
        Some((transaction, _)) if !map::may_transaction(&who, &transaction.name, Action::Write) => {
            Err(ErrorCode::TransactionalIdAuthorizationFailed)
        }
        _ if !who.may_group(request.group_id.as_str(), Action::Read) => Err(ErrorCode::GroupAuthorizationFailed),
        _ => Ok(()),
    };
    let mut results = Vec::with_capacity(request.topics.len());
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = permitted.and_then(|()| match task.version >= id_version {
            true => map::topic_with_id(&catalog, &who, topic.topic_id, Action::Read),
            false => map::topic_named(&catalog, &who, topic.name.as_str(), Action::Read),
        });
        let (result, valid) = check_partitions(&catalog, topic, found);
        results.push(result);
        topics.extend(valid);
    }
    if topics.is_empty() {
        return answer(results, is_staged);
    }
    let commit = Commit {
        group: request.group_id,
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics,
        is_staged,
    };
    // A node that wakes from a pause may find a commit whose client has long gone on at the coordinator. Forwarding
    // that commit would undo the later ones. A client that does mean to rewind finds the coordinator and tries again.
    let may_rewind = is_staged || !task.is_detour() || !catalog.format().allows(Format::V5);
    let ask = if may_rewind { Ask::Commit(commit) } else { Ask::Advance(commit) };
    let (shard, command) = match transaction {
        None => map::ask(&catalog, &who, &ask),
        Some((transaction, producer)) => map::ask_in(&catalog, &who, transaction, producer, &ask),
    };
    // The command has its own copy of the offsets.
    drop(ask);
    let reply = GroupReply::decode(task.ask(shard, command).await);

    // The partitions without an error went to the coordinator, which answers in the same order.
    let partitions = results.iter_mut().flat_map(|topic| &mut topic.partitions);
    let sent: Vec<_> = partitions.filter(|partition| partition.error_code == 0).collect();
    match reply {
        GroupReply::Answer(Answer::Committed(Committed { topics })) => {
            let codes = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
            if codes.clone().count() != sent.len() {
                return task::unexpected_reply();
            }
            // Without a generation, GROUP_ID_NOT_FOUND means a group of another kind, in every version.
            let has_generation = request.generation_id_or_member_epoch >= 0;
            let is_old = has_generation && task.version < not_found_version;
            for (partition, code) in sent.into_iter().zip(codes) {
                let is_renamed = is_old && code == ErrorCode::GroupIdNotFound.number();
                partition.error_code = if is_renamed { ErrorCode::IllegalGeneration.number() } else { code };
            }
        }
        GroupReply::Failed(error) => {
            for partition in sent {
                partition.error_code = errors::commit(&error).number();
            }
        }
        _ => return task::unexpected_reply(),
    }
    answer(results, is_staged)
}

/// Returns a topic's part of the response, and the topic's valid partitions for the coordinator.
fn check_partitions(
    catalog: &Catalog,
    topic: OffsetCommitRequestTopic,
    found: Result<&Arc<Topic>, ErrorCode>,
) -> (OffsetCommitResponseTopic, Option<CommitTopic>) {
    let mut asked = Vec::new();
    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for mut partition in topic.partitions {
        let index = partition.partition_index;
        let placed = found.and_then(|topic| map::place(catalog, topic, index));
        let error_code = match placed {
            Ok(placed) => {
                // librdkafka stays before a final gap, which every tool would show as lag.
                if let (Ok(topic), Ok(offset)) = (found, u64::try_from(partition.committed_offset)) {
                    let moved = catalog.past_gaps(topic.namespace, placed.partition, model::Offset(offset));
                    partition.committed_offset = moved.0 as i64;
                }
                asked.push(committed(partition));
                0
            }
            Err(code) => code.number(),
        };
        partitions.push(OffsetCommitResponsePartition { partition_index: index, error_code });
    }
    let found = found.ok().filter(|_| !asked.is_empty());
    let valid = found.map(|found| CommitTopic { topic_id: found.id.0, name: (&*found.name).into(), partitions: asked });
    (OffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions }, valid)
}

/// With `is_staged`, the response has the layout of TxnOffsetCommit.
fn answer(topics: Vec<OffsetCommitResponseTopic>, is_staged: bool) -> Finish {
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let first = first_error(partitions.map(|partition| partition.error_code));
    if !is_staged {
        return task::answer(OffsetCommitResponse { throttle_time_ms: 0, topics }, first);
    }
    let code = |one: &OffsetCommitResponsePartition| PartitionCode {
        partition_index: one.partition_index,
        error_code: one.error_code,
    };
    let topic = |topic: &OffsetCommitResponseTopic| TopicCodes {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(code).collect(),
    };
    let topics = topics.iter().map(topic).collect();
    task::answer(PartitionCodesResponse { throttle_time_ms: 0, topics }, first)
}

fn committed(partition: OffsetCommitRequestPartition) -> CommitPartition {
    CommitPartition {
        partition: partition.partition_index,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition.committed_metadata.unwrap_or_default(),
    }
}
