// SPDX-License-Identifier: Apache-2.0
//! AddPartitionsToTxn, AddOffsetsToTxn and EndTxn: the steps of a producer's transaction.
//!
//! Both protocols run at once. The old protocol (KIP-98) joins with the first two requests, and keeps its epoch. In
//! KIP-890's version 2, Produce and TxnOffsetCommit join by themselves, and EndTxn raises the epoch.
//!
//! The home shard challenges an old EndTxn from an unexpected connection, because that request may be a delayed copy
//! from an earlier transaction. KafkaJS never repeats EndTxn, so the head repeats the request where no such copy is
//! possible: on a connection that is younger than the open transaction.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::wire::ErrorCode;
use crate::wire::messages::transactions::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, EndTxnRequest, EndTxnResponse,
    PartitionCode, PartitionCodesResponse, TopicCodes,
};
use crate::{errors, map};
use kernel::api::error::TransactionalIdError;
use kernel::api::transaction::{Answer, Marker, Request, Selection, TransactionError};
use kernel::auth::Action;

/// The first version of these three requests that knows PRODUCER_FENCED.
const FENCED_FROM: i16 = 2;
const NOT_OPEN: TransactionError = TransactionError::TransactionalId(TransactionalIdError::NotOpen);
const CHALLENGED: TransactionError = TransactionError::TransactionalId(TransactionalIdError::Challenged);

/// A request that awaits the home shard's answer.
pub enum Running {
    AddPartitions(Vec<TopicCodes>),
    AddOffsets,
    End(Request),
    /// The home shard has challenged this end, and is asked for the transaction's age.
    Challenged(Request),
    EndRepeated,
}

/// Joins all partitions or none. The partitions without a fault of their own then get OPERATION_NOT_ATTEMPTED.
pub fn add_partitions(cx: &mut Cx<'_>, request: AddPartitionsToTxnRequest) -> Started<Running> {
    let may_write = map::may_transaction(cx.who, request.transactional_id.as_str(), Action::Write);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut partitions = Vec::new();
    for topic in request.topics {
        let found = match may_write {
            true => map::topic_named(cx.catalog, cx.who, topic.name.as_str(), Action::Write),
            false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
        };
        let code = |partition_index: i32| {
            let placed = found.and_then(|topic| map::place(cx.catalog, topic, partition_index).map(|_| topic.id));
            partitions.extend(placed.map(|topic| (topic, partition_index as u32)));
            PartitionCode { partition_index, error_code: placed.err().map_or(0, ErrorCode::number) }
        };
        topics.push(TopicCodes { name: topic.name, partitions: topic.partitions.into_iter().map(code).collect() });
    }
    let producer = map::identity((request.producer_id, request.producer_epoch));
    let is_refused = !may_write || partitions.is_empty() || first_code(&topics) != 0;
    *cx.unopened = is_refused.then_some(producer);
    if is_refused {
        return Started::Done(answer_partitions(cx, topics, ErrorCode::OperationNotAttempted));
    }
    cx.transact(0, Request::Join { name: request.transactional_id.as_str().into(), producer, partitions });
    Started::Running(Running::AddPartitions(topics))
}

/// Only opens the transaction: the end of a transaction reaches every group by itself.
pub fn add_offsets(cx: &mut Cx<'_>, request: &AddOffsetsToTxnRequest) -> Started<Running> {
    if !map::may_transaction(cx.who, request.transactional_id.as_str(), Action::Write) {
        return Started::Done(answer_offsets(cx, ErrorCode::TransactionalIdAuthorizationFailed));
    }
    if !cx.who.may_group(request.group_id.as_str(), Action::Read) {
        return Started::Done(answer_offsets(cx, ErrorCode::GroupAuthorizationFailed));
    }
    let name = request.transactional_id.as_str().into();
    let producer = (request.producer_id, request.producer_epoch);
    cx.transact(0, Request::Join { name, producer: map::identity(producer), partitions: Vec::new() });
    Started::Running(Running::AddOffsets)
}

pub fn end(cx: &mut Cx<'_>, request: &EndTxnRequest) -> Started<Running> {
    let end = Request::End {
        name: request.transactional_id.as_str().into(),
        producer: map::identity((request.producer_id, request.producer_epoch)),
        marker: if request.committed { Marker::Commit } else { Marker::Abort },
        bumps: cx.format.version >= 5,
    };
    cx.transact(0, end.clone());
    Started::Running(Running::End(end))
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, result: Result<Answer, TransactionError>) -> Option<Outcome> {
        let connection_age_us = cx.now.mono_us.saturating_sub(cx.connected_us);
        let unopened = if matches!(self, Running::End(_)) { cx.unopened.take() } else { None };
        match (&*self, result) {
            // librdkafka must abort such a transaction, and dies of the refusal that Apache Kafka would give.
            (Running::End(Request::End { producer, marker: Marker::Abort, .. }), Err(NOT_OPEN))
                if unopened == Some(*producer) =>
            {
                let aborted = Answer::Done(*producer);
                Some(self.answer(cx, Ok(aborted)))
            }
            (Running::End(end @ Request::End { name, .. }), Err(CHALLENGED)) => {
                cx.transact(0, Request::List(Selection::Named(vec![name.clone()])));
                *self = Running::Challenged(end.clone());
                None
            }
            (Running::Challenged(end), Ok(Answer::Listed(rows)))
                if rows.iter().any(|row| row.open_us > connection_age_us) =>
            {
                cx.transact(0, end.clone());
                *self = Running::EndRepeated;
                None
            }
            (Running::Challenged(_), _) => Some(self.answer(cx, Err(CHALLENGED))),
            (_, result) => Some(self.answer(cx, result)),
        }
    }

    fn answer(&mut self, cx: &Cx<'_>, result: Result<Answer, TransactionError>) -> Outcome {
        let (code, (producer_id, producer_epoch)) = match result {
            Ok(Answer::Done(producer)) => (ErrorCode::None, (producer.id.0, producer.epoch.0)),
            Ok(Answer::Listed(_)) => return unexpected_reply(),
            Err(error) => (errors::fenced_in(errors::transaction(&error), cx.format.version >= FENCED_FROM), (-1, -1)),
        };
        match self {
            Running::AddPartitions(topics) => answer_partitions(cx, std::mem::take(topics), code),
            Running::AddOffsets => answer_offsets(cx, code),
            Running::End(_) | Running::Challenged(_) | Running::EndRepeated => {
                let error_code = code.number();
                cx.answer(&EndTxnResponse { throttle_time_ms: 0, error_code, producer_id, producer_epoch }, error_code)
            }
        }
    }
}

fn first_code(topics: &[TopicCodes]) -> i16 {
    first_error(topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code))
}

/// `code` goes to each partition that has no error yet.
fn answer_partitions(cx: &Cx<'_>, mut topics: Vec<TopicCodes>, code: ErrorCode) -> Outcome {
    let first = first_error([first_code(&topics), code.number()]);
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions.filter(|partition| partition.error_code == 0).for_each(|partition| partition.error_code = code.number());
    cx.answer(&PartitionCodesResponse { throttle_time_ms: 0, topics }, first)
}

fn answer_offsets(cx: &Cx<'_>, code: ErrorCode) -> Outcome {
    cx.answer(&AddOffsetsToTxnResponse { throttle_time_ms: 0, error_code: code.number() }, code.number())
}
