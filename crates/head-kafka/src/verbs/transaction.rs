// SPDX-License-Identifier: Apache-2.0
//! AddPartitionsToTxn, AddOffsetsToTxn and EndTxn: the steps of a producer's transaction.
//!
//! To *join* is to add a partition to the transaction. All three requests go to the namespace's home shard, where
//! `kernel/src/shard/transactions/mod.rs` does the work of Kafka's transaction coordinator.
//!
//! Both protocols run at once. The old protocol (KIP-98) joins with the first two requests, and keeps its epoch. In
//! KIP-890's version 2, Produce and TxnOffsetCommit join by themselves, and EndTxn raises the epoch.
//!
//! The home shard challenges an old EndTxn from an unexpected connection, because that request may be a delayed copy
//! from an earlier transaction. KafkaJS never repeats EndTxn, so the head repeats the request where no such copy is
//! possible: after a round trip that is younger than the open transaction. A young connection alone proves nothing,
//! because a proxy can hold up a whole connection together with its first request.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::wire::ErrorCode;
use crate::wire::messages::transactions::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, EndTxnRequest, EndTxnResponse,
    PartitionCode, PartitionCodesResponse, TopicCodes,
};
use crate::{errors, map};
use kernel::Reply;
use kernel::api::error::TransactionalIdError;
use kernel::api::transaction::{Answer, Marker, Request, Selection, TransactionError};
use kernel::auth::Action;
use std::sync::Arc;

/// The first version of these three requests that knows PRODUCER_FENCED.
const FENCED_FROM: i16 = 2;
const NOT_OPEN: TransactionError = TransactionError::TransactionalId(TransactionalIdError::NotOpen);
const CHALLENGED: TransactionError = TransactionError::TransactionalId(TransactionalIdError::Challenged);

/// Joins all partitions or none. The partitions without a fault of their own then get OPERATION_NOT_ATTEMPTED.
pub async fn add_partitions(task: VerbTask, request: AddPartitionsToTxnRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let may_write = map::may_transaction(&who, request.transactional_id.as_str(), Action::Write);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut partitions = Vec::new();
    for topic in request.topics {
        let found = match may_write {
            true => map::topic_named(&catalog, &who, topic.name.as_str(), Action::Write),
            false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
        };
        let code = |partition_index: i32| {
            let placed = found.and_then(|topic| map::place(&catalog, topic, partition_index).map(|_| topic.id));
            partitions.extend(placed.map(|topic| (topic, partition_index as u32)));
            PartitionCode { partition_index, error_code: placed.err().map_or(0, ErrorCode::number) }
        };
        topics.push(TopicCodes {
            name: topic.name,
            topic_id: [0; 16],
            partitions: topic.partitions.into_iter().map(code).collect(),
        });
    }
    let producer = map::identity((request.producer_id, request.producer_epoch));
    let is_refused = !may_write || partitions.is_empty() || first_code(&topics) != 0;
    // A refused request opens no transaction, but the client may still send an abort. Remember the producer for `end`.
    task.replace_unopened(is_refused.then_some(producer));
    if is_refused {
        return answer_partitions(topics, ErrorCode::OperationNotAttempted);
    }
    let name = request.transactional_id.as_str().into();
    match task.transact(Request::Join { name, producer, partitions }).await {
        Reply::Transaction(Ok(Answer::Done(_))) => answer_partitions(topics, ErrorCode::None),
        Reply::Transaction(Err(error)) => answer_partitions(topics, code_in(task.version, &error)),
        _ => task::unexpected_reply(),
    }
}

/// Only opens the transaction: the end of a transaction reaches every group by itself.
pub async fn add_offsets(task: VerbTask, request: AddOffsetsToTxnRequest) -> Finish {
    if !map::may_transaction(&task.who(), request.transactional_id.as_str(), Action::Write) {
        return answer_offsets(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if !task.who().may_group(request.group_id.as_str(), Action::Read) {
        return answer_offsets(ErrorCode::GroupAuthorizationFailed);
    }
    let producer = map::identity((request.producer_id, request.producer_epoch));
    let name = request.transactional_id.as_str().into();
    match task.transact(Request::Join { name, producer, partitions: Vec::new() }).await {
        Reply::Transaction(Ok(Answer::Done(_))) => answer_offsets(ErrorCode::None),
        Reply::Transaction(Err(error)) => answer_offsets(code_in(task.version, &error)),
        _ => task::unexpected_reply(),
    }
}

pub async fn end(task: VerbTask, request: EndTxnRequest) -> Finish {
    let producer = map::identity((request.producer_id, request.producer_epoch));
    let name: Arc<str> = request.transactional_id.as_str().into();
    let marker = if request.committed { Marker::Commit } else { Marker::Abort };
    let end = Request::End { name: name.clone(), producer, marker, bumps: task.version >= 5 };
    let is_unopened = task.replace_unopened(None) == Some(producer);
    let mut reply = task.transact(end.clone()).await;
    match reply {
        // We refused this producer's AddPartitionsToTxn, so no transaction is open. librdkafka aborts all the same, and
        // treats the refusal that Apache Kafka would give as fatal. Report success: there is nothing to undo.
        Reply::Transaction(Err(NOT_OPEN)) if is_unopened && !request.committed => {
            reply = Reply::Transaction(Ok(Answer::Done(producer)));
        }
        // A challenge is a single refusal, which the same connection passes by repeating its request. If the round trip
        // is younger than the transaction, the EndTxn cannot stem from an earlier one, so repeat it here.
        Reply::Transaction(Err(CHALLENGED)) => {
            let Reply::Transaction(listed) = task.transact(Request::List(Selection::Named(vec![name]))).await else {
                return task::unexpected_reply();
            };
            if let Ok(Answer::Listed(rows)) = listed
                && rows.iter().any(|row| task.round_trip_age_us().is_some_and(|age_us| age_us < row.open_us))
            {
                reply = task.transact(end).await;
            }
        }
        _ => {}
    }
    let (error_code, producer_id, producer_epoch) = match reply {
        Reply::Transaction(Ok(Answer::Done(producer))) => (0, producer.id.0, producer.epoch.0),
        Reply::Transaction(Err(error)) => (code_in(task.version, &error).number(), -1, -1),
        _ => return task::unexpected_reply(),
    };
    task::answer(EndTxnResponse { throttle_time_ms: 0, error_code, producer_id, producer_epoch }, error_code)
}

fn code_in(version: i16, error: &TransactionError) -> ErrorCode {
    errors::fenced_in(errors::transaction(error), version >= FENCED_FROM)
}

fn first_code(topics: &[TopicCodes]) -> i16 {
    first_error(topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code))
}

/// `code` goes to each partition that has no error yet.
fn answer_partitions(mut topics: Vec<TopicCodes>, code: ErrorCode) -> Finish {
    let first = first_error([first_code(&topics), code.number()]);
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions.filter(|partition| partition.error_code == 0).for_each(|partition| partition.error_code = code.number());
    task::answer(PartitionCodesResponse { throttle_time_ms: 0, topics }, first)
}

fn answer_offsets(code: ErrorCode) -> Finish {
    task::answer(AddOffsetsToTxnResponse { throttle_time_ms: 0, error_code: code.number() }, code.number())
}
