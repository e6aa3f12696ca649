// SPDX-License-Identifier: Apache-2.0
//! ListTransactions, DescribeTransactions and WriteTxnMarkers: the requests of tools such as `kafka-transactions`.
//!
//! WriteTxnMarkers aborts a *whole* transaction, and never commits. Apache Kafka needs that request for a transaction
//! that hangs on one partition, which cannot happen here. Source: KIP-664, KIP-994, KIP-1152.

use super::outcome::first_error;
use super::task::{self, Finish, VerbTask};
use crate::wire::messages::transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction, PartitionCode, TopicCodes, TopicPartitions, WritableTxnMarkerResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::wire::{ErrorCode, Text};
use crate::{errors, map};
use contract::tasks::InFlight;
use kernel::api::transaction::{Answer, Marker, Request, Selection, Status, Target, TransactionDescription};
use kernel::auth::{Action, Pattern};
use kernel::{Command, Reply};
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

struct Filters {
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
pub async fn list(task: VerbTask, request: ListTransactionsRequest) -> Finish {
    let mut filters = Filters {
        states: request.state_filters.iter().map(|state| state.as_str().to_owned()).collect(),
        producers: request.producer_id_filters.into_iter().collect(),
        older_ms: u64::try_from(request.duration_filter).ok(),
        names: Pattern::Any,
    };
    if let Some(pattern) = request.transactional_id_pattern.filter(|pattern| *pattern != Text::EMPTY) {
        match Pattern::filter(&format!("^(?:{})$", crate::re2::translate(pattern.as_str()))) {
            Ok(names) => filters.names = names,
            Err(_) => return filters.answer(&task, ErrorCode::InvalidRegularExpression, Vec::new()),
        }
    }
    if !task.reports_home_shard() {
        return filters.answer(&task, ErrorCode::None, Vec::new());
    }
    let wants_idle = filters.states.is_empty() || [0, 2, 3].iter().any(|at| filters.states.contains(STATES[*at]));
    match task.transact(Request::List(if wants_idle { Selection::All } else { Selection::Open })).await {
        Reply::Transaction(Ok(Answer::Listed(rows))) => filters.answer(&task, ErrorCode::None, rows),
        Reply::Transaction(Err(error)) => filters.answer(&task, errors::transaction(&error), Vec::new()),
        _ => task::unexpected_reply(),
    }
}

impl Filters {
    fn answer(&self, task: &VerbTask, code: ErrorCode, rows: Vec<TransactionDescription>) -> Finish {
        let now_ms = task.now().wall_ms;
        let is_old =
            |row: &TransactionDescription, ms| row.status == Status::Open && now_ms.saturating_sub(row.since_ms) > ms;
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
        task::answer(response, code.number())
    }
}

/// A repeated id is described once.
pub async fn describe(task: VerbTask, request: DescribeTransactionsRequest) -> Finish {
    let mut seen = BTreeSet::new();
    let ids: Vec<Text> = request.transactional_ids.into_iter().filter(|id| seen.insert(id.clone())).collect();
    let names = ids.iter().map(|id| id.as_str().into()).collect();
    match task.transact(Request::List(Selection::Named(names))).await {
        Reply::Transaction(Ok(Answer::Listed(rows))) => {
            described(&task, ids, ErrorCode::TransactionalIdNotFound, &rows)
        }
        Reply::Transaction(Err(error)) => described(&task, ids, errors::transaction(&error), &[]),
        _ => task::unexpected_reply(),
    }
}

fn described(task: &VerbTask, ids: Vec<Text>, otherwise: ErrorCode, rows: &[TransactionDescription]) -> Finish {
    let describe = |id: Text| {
        let row = rows.binary_search_by(|row| (*row.name).cmp(id.as_str())).ok().map(|at| &rows[at]);
        let code = match row {
            Some(_) => ErrorCode::None,
            None if !map::may_transaction(&task.who(), id.as_str(), Action::Describe) => {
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
            topics: open.map_or_else(Vec::new, |row| topics_of(task, row)),
        }
    };
    let transaction_states: Vec<_> = ids.into_iter().map(describe).collect();
    let first = first_error(transaction_states.iter().map(|state| state.error_code));
    task::answer(DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }, first)
}

/// The joined partitions of the topics that the client may describe.
fn topics_of(task: &VerbTask, row: &TransactionDescription) -> Vec<TopicPartitions> {
    let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    row.partitions.iter().for_each(|(topic, index)| by_topic.entry(*topic).or_default().push(*index as i32));
    let named = |(topic, partitions)| {
        Some(TopicPartitions { name: Text::from(&*task.catalog().by_id(&task.who(), topic)?.name), partitions })
    };
    by_topic.into_iter().filter_map(named).collect()
}

pub async fn abort(task: VerbTask, request: WriteTxnMarkersRequest) -> Finish {
    let catalog = task.catalog();
    let who = task.who();
    let may_abort = map::may_cluster(&who, Action::Alter);
    let mut markers = Vec::with_capacity(request.markers.len());
    let mut in_flight = InFlight::new(&task);
    for marker in request.markers {
        let codes = |topic: TopicPartitions| {
            let found = match (may_abort, marker.transaction_result) {
                (false, _) => Err(ErrorCode::ClusterAuthorizationFailed),
                (true, true) => Err(ErrorCode::InvalidRequest),
                (true, false) => map::any_topic_named(&catalog, &who, topic.name.as_str()),
            };
            let code = |partition_index| {
                let placed = found.and_then(|topic| map::place(&catalog, topic, partition_index));
                PartitionCode { partition_index, error_code: placed.err().map_or(0, ErrorCode::number) }
            };
            TopicCodes {
                name: topic.name,
                topic_id: [0; 16],
                partitions: topic.partitions.into_iter().map(code).collect(),
            }
        };
        let topics: Vec<TopicCodes> = marker.topics.into_iter().map(codes).collect();
        if topics.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.error_code == 0) {
            let producer = map::identity((marker.producer_id, marker.producer_epoch));
            let abort = Request::Abort(Target::Producer(producer));
            in_flight.send(markers.len(), task.home_shard(), Command::Transaction(Box::new(abort)));
        }
        markers.push(WritableTxnMarkerResult { producer_id: marker.producer_id, topics });
    }
    while let Some((at, reply)) = in_flight.next_reply().await {
        let Reply::Transaction(result) = reply else { return task::unexpected_reply() };
        let code = result.err().map_or(0, |error| errors::abort(&error).number());
        let partitions = markers[at].topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|partition| partition.error_code == 0).for_each(|partition| partition.error_code = code);
    }
    let partitions = markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
    let error_code = first_error(partitions.map(|partition| partition.error_code));
    task::answer(WriteTxnMarkersResponse { markers }, error_code)
}
