// SPDX-License-Identifier: Apache-2.0
//! ListTransactions, DescribeTransactions and WriteTxnMarkers: the requests of tools such as `kafka-transactions`.
//!
//! WriteTxnMarkers aborts a *whole* transaction, and never commits. Apache Kafka needs that request for a transaction
//! that hangs on one partition, which cannot happen here. Source: KIP-664, KIP-994, KIP-1152.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error, unexpected_reply};
use crate::wire::messages::transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction, PartitionCode, TopicCodes, TopicPartitions, WritableTxnMarkerResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::wire::{ErrorCode, Text};
use crate::{errors, map};
use kernel::api::transaction::{
    Answer, Marker, Request, Selection, Status, Target, TransactionDescription, TransactionError,
};
use kernel::auth::{Action, Pattern};
use model::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// Apache Kafka's states. A transaction here is only ever in one of the first four.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareCommit",
    "PrepareAbort",
    "Dead",
    "PrepareEpochFence",
];

/// A request that awaits the home shard's answers.
pub enum Running {
    List(Box<Filters>),
    Describe(Vec<Text>),
    Abort { response: WriteTxnMarkersResponse, replies_left: usize },
}

pub struct Filters {
    /// Empty for every state.
    states: BTreeSet<String>,
    producers: BTreeSet<i64>,
    /// Only open transactions that are older than this match.
    older_ms: Option<u64>,
    names: Pattern,
}

fn state(status: Status) -> &'static str {
    match status {
        Status::Fresh => STATES[0],
        Status::Open => STATES[1],
        Status::Ended(Marker::Commit) => STATES[2],
        Status::Ended(Marker::Abort) => STATES[3],
    }
}

/// Only the coordinator's broker lists anything, because clients add up the lists of all brokers.
pub fn list(cx: &mut Cx<'_>, request: ListTransactionsRequest) -> Started<Running> {
    let mut filters = Filters {
        states: request.state_filters.iter().map(|state| state.as_str().to_owned()).collect(),
        producers: request.producer_id_filters.into_iter().collect(),
        older_ms: u64::try_from(request.duration_filter).ok(),
        names: Pattern::Any,
    };
    if let Some(pattern) = request.transactional_id_pattern.filter(|pattern| *pattern != Text::EMPTY) {
        match Pattern::filter(&format!("^(?:{})$", pattern.as_str())) {
            Ok(names) => filters.names = names,
            Err(_) => return Started::Done(filters.answer(cx, ErrorCode::InvalidRegularExpression, Vec::new())),
        }
    }
    if !cx.brokers().reports(cx.catalog.home_shard(cx.who.namespace)) {
        return Started::Done(filters.answer(cx, ErrorCode::None, Vec::new()));
    }
    let wants_idle = filters.states.is_empty() || [0, 2, 3].iter().any(|at| filters.states.contains(STATES[*at]));
    cx.transact(0, Request::List(if wants_idle { Selection::All } else { Selection::Open }));
    Started::Running(Running::List(Box::new(filters)))
}

impl Filters {
    fn answer(&self, cx: &Cx<'_>, code: ErrorCode, rows: Vec<TransactionDescription>) -> Outcome {
        let is_old = |row: &TransactionDescription, ms| {
            row.status == Status::Open && cx.now.wall_ms.saturating_sub(row.since_ms) > ms
        };
        let matches = |row: &TransactionDescription| {
            (self.states.is_empty() || self.states.contains(state(row.status)))
                && (self.producers.is_empty() || self.producers.contains(&row.producer.id.0))
                && self.older_ms.is_none_or(|ms| is_old(row, ms))
                && self.names.matches(row.name.as_bytes())
        };
        let listed = |row: TransactionDescription| ListedTransaction {
            transactional_id: Text::from(&*row.name),
            producer_id: row.producer.id.0,
            transaction_state: state(row.status).into(),
        };
        let unknown = self.states.iter().map(String::as_str).filter(|state| !STATES.contains(state));
        let response = ListTransactionsResponse {
            throttle_time_ms: 0,
            error_code: code.number(),
            unknown_state_filters: unknown.map(Text::from).collect(),
            transaction_states: rows.into_iter().filter(matches).map(listed).collect(),
        };
        cx.answer(&response, code.number())
    }
}

/// A repeated id is described once.
pub fn describe(cx: &mut Cx<'_>, request: DescribeTransactionsRequest) -> Started<Running> {
    let mut seen = BTreeSet::new();
    let ids: Vec<Text> = request.transactional_ids.into_iter().filter(|id| seen.insert(id.clone())).collect();
    cx.transact(0, Request::List(Selection::Named(ids.iter().map(|id| id.as_str().into()).collect())));
    Started::Running(Running::Describe(ids))
}

fn described(cx: &Cx<'_>, ids: Vec<Text>, otherwise: ErrorCode, rows: &[TransactionDescription]) -> Outcome {
    let describe = |id: Text| {
        let row = rows.binary_search_by(|row| (*row.name).cmp(id.as_str())).ok().map(|at| &rows[at]);
        let code = match row {
            Some(_) => ErrorCode::None,
            None if !map::may_transaction(cx.who, id.as_str(), Action::Describe) => {
                ErrorCode::TransactionalIdAuthorizationFailed
            }
            None => otherwise,
        };
        let open = row.filter(|row| row.status == Status::Open);
        DescribedTransaction {
            error_code: code.number(),
            transactional_id: id,
            transaction_state: row.map_or(Text::EMPTY, |row| state(row.status).into()),
            transaction_timeout_ms: row.map_or(0, |row| i32::try_from(row.timeout_ms).unwrap_or(i32::MAX)),
            transaction_start_time_ms: open.map_or(-1, |row| i64::try_from(row.since_ms).unwrap_or(i64::MAX)),
            producer_id: row.map_or(0, |row| row.producer.id.0),
            producer_epoch: row.map_or(0, |row| row.producer.epoch.0),
            topics: open.map_or_else(Vec::new, |row| topics_of(cx, row)),
        }
    };
    let transaction_states: Vec<_> = ids.into_iter().map(describe).collect();
    let first = first_error(transaction_states.iter().map(|state| state.error_code));
    cx.answer(&DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }, first)
}

/// The joined partitions of the topics that the client may describe.
fn topics_of(cx: &Cx<'_>, row: &TransactionDescription) -> Vec<TopicPartitions> {
    let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    row.partitions.iter().for_each(|(topic, index)| by_topic.entry(*topic).or_default().push(*index as i32));
    let named = |(topic, partitions)| {
        Some(TopicPartitions { name: Text::from(&*cx.catalog.by_id(cx.who, topic)?.name), partitions })
    };
    by_topic.into_iter().filter_map(named).collect()
}

pub fn abort(cx: &mut Cx<'_>, request: WriteTxnMarkersRequest) -> Started<Running> {
    let may_abort = map::may_cluster(cx.who, Action::Alter);
    let mut markers = Vec::with_capacity(request.markers.len());
    let mut replies_left = 0;
    for marker in request.markers {
        let codes = |topic: TopicPartitions| {
            let found = match (may_abort, marker.transaction_result) {
                (false, _) => Err(ErrorCode::ClusterAuthorizationFailed),
                (true, true) => Err(ErrorCode::InvalidRequest),
                (true, false) => map::any_topic_named(cx.catalog, cx.who, topic.name.as_str()),
            };
            let code = |partition_index| {
                let placed = found.and_then(|topic| map::place(cx.catalog, topic, partition_index));
                PartitionCode { partition_index, error_code: placed.err().map_or(0, ErrorCode::number) }
            };
            TopicCodes { name: topic.name, partitions: topic.partitions.into_iter().map(code).collect() }
        };
        let topics: Vec<TopicCodes> = marker.topics.into_iter().map(codes).collect();
        if topics.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.error_code == 0) {
            let producer = map::identity((marker.producer_id, marker.producer_epoch));
            cx.transact(markers.len() as u32, Request::Abort(Target::Producer(producer)));
            replies_left += 1;
        }
        markers.push(WritableTxnMarkerResult { producer_id: marker.producer_id, topics });
    }
    let response = WriteTxnMarkersResponse { markers };
    match replies_left {
        0 => Started::Done(aborted(cx, &response)),
        _ => Started::Running(Running::Abort { response, replies_left }),
    }
}

fn aborted(cx: &Cx<'_>, response: &WriteTxnMarkersResponse) -> Outcome {
    let partitions = response.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
    cx.answer(response, first_error(partitions.map(|partition| partition.error_code)))
}

impl Running {
    pub fn reply(&mut self, cx: &Cx<'_>, part: u32, result: Result<Answer, TransactionError>) -> Option<Outcome> {
        Some(match (self, result) {
            (Running::List(filters), Ok(Answer::Listed(rows))) => filters.answer(cx, ErrorCode::None, rows),
            (Running::List(filters), Err(error)) => filters.answer(cx, errors::transaction(&error), Vec::new()),
            (Running::Describe(ids), Ok(Answer::Listed(rows))) => {
                described(cx, std::mem::take(ids), ErrorCode::TransactionalIdNotFound, &rows)
            }
            (Running::Describe(ids), Err(error)) => {
                described(cx, std::mem::take(ids), errors::transaction(&error), &[])
            }
            (Running::Abort { response, replies_left }, result) => {
                let code = result.err().map_or(0, |error| errors::abort(&error).number());
                let topics = response.markers.get_mut(part as usize)?.topics.iter_mut();
                let asked = topics.flat_map(|topic| &mut topic.partitions).filter(|one| one.error_code == 0);
                asked.for_each(|partition| partition.error_code = code);
                *replies_left = replies_left.saturating_sub(1);
                return (*replies_left == 0).then(|| aborted(cx, response));
            }
            (Running::List(_) | Running::Describe(_), Ok(Answer::Done(_))) => unexpected_reply(),
        })
    }
}
