// SPDX-License-Identifier: Apache-2.0
//! Produce: appends one batch per partition, and responds once the batches are durable.
//!
//! Each batch becomes one command for its partition's shard. `kernel/src/shard/pipeline.rs` takes the command to
//! `kernel/src/shard/producers.rs`, and the result returns to `Running::reply`.
//!
//! `acks=1` and `acks=-1` both wait for fsync. `acks=0` is equally durable but gets no response. A failure then closes
//! the connection, as in Apache Kafka, so the client refreshes its metadata.
//!
//! `timeout_ms` is ignored: it bounds replication, and a timeout cannot undo an append to the WAL.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use super::sent::PendingReplies;
use crate::map::{self, PreparedPublish, Refusal};
use crate::wire::ErrorCode;
use crate::wire::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use kernel::api::command::Condition;
use kernel::api::error::PublishError;
use kernel::api::reply::Published;
use kernel::auth::Action;
use kernel::{Command, limits::overload};
use model::batch::{self, Header};
use model::format::Format;
use std::sync::Arc;
use std::vec;

/// A wider request sends its batches in rounds of this many. A command takes about a kilobyte in the queues between
/// the session and the shard, so a request for 100,000 partitions would otherwise need six times its own size.
pub const ROUND_BATCHES_MAX: usize = 4096;

/// A Produce request in flight.
pub struct Running {
    acks: i16,
    transactional_id: Option<Arc<str>>,
    /// The error of every batch, if the request as a whole is refused.
    refused: Option<ErrorCode>,
    /// The topics that the response does not have yet, and the unsent batches of the response's last topic.
    unsent_topics: vec::IntoIter<TopicProduceData>,
    unsent_partitions: vec::IntoIter<PartitionProduceData>,
    response: ProduceResponse,
    sent: PendingReplies<ResponseSlot>,
    /// The remaining decompression budget, out of `map::INFLATED_HERE_MAX`.
    inflated_left: usize,
    holds_back: bool,
    /// A batch was held back to keep its order. After a reconnect the client resends all open batches in order.
    must_reconnect: bool,
}

/// The context for one partition's reply.
struct ResponseSlot {
    /// Indexes into the response.
    topic_at: u32,
    partition_at: u32,
    log_append_time_ms: i64,
    refusal: Option<Box<PublishError>>,
}

pub fn start(cx: &mut Cx<'_>, request: ProduceRequest) -> Started<Running> {
    let transactional_id: Option<Arc<str>> = request.transactional_id.as_ref().map(|id| id.as_str().into());
    let may_write = || transactional_id.as_ref().is_some_and(|id| map::may_transaction(cx.who, id, Action::Write));
    let refused = if has_transactional_batch(&request) && !may_write() {
        Some(ErrorCode::TransactionalIdAuthorizationFailed)
    } else {
        (!matches!(request.acks, -1..=1)).then_some(ErrorCode::InvalidRequiredAcks)
    };
    let responses = Vec::with_capacity(request.topic_data.len());
    let mut running = Running {
        acks: request.acks,
        transactional_id,
        refused,
        response: ProduceResponse { responses, throttle_time_ms: 0, node_endpoints: None },
        sent: PendingReplies::with_capacity(request.topic_data.iter().map(|it| it.partition_data.len()).sum()),
        unsent_topics: request.topic_data.into_iter(),
        unsent_partitions: vec::IntoIter::default(),
        // Requests that waited behind a fetch start together, so the work of one reduces the budget of the next.
        inflated_left: map::INFLATED_HERE_MAX.saturating_add_signed(cx.memory.work_left_bytes().min(0)),
        holds_back: false,
        must_reconnect: false,
    };
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

/// Reads only the attributes, because every plain request passes here.
fn has_transactional_batch(request: &ProduceRequest) -> bool {
    let mut partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partitions.any(|partition| partition.records.as_deref().is_some_and(batch::is_transactional))
}

impl Running {
    /// True if later requests must wait, because their batches could overtake a batch of this request. Either a round
    /// is still to be sent, or the shard validates a batch in the background.
    pub fn holds_back(&self) -> bool {
        self.holds_back || self.unsent_partitions.len() > 0 || self.unsent_topics.len() > 0
    }

    /// Sends the next round once the last round has all its replies. Returns the outcome after the last reply.
    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        if !self.sent.all_replied() {
            return None;
        }
        while self.sent.replies_left() < ROUND_BATCHES_MAX {
            if self.unsent_partitions.len() == 0 {
                let Some(TopicProduceData { name, topic_id, partition_data }) = self.unsent_topics.next() else {
                    break;
                };
                let partition_responses = Vec::with_capacity(partition_data.len());
                self.response.responses.push(TopicProduceResponse { name, topic_id, partition_responses });
                self.unsent_partitions = partition_data.into_iter();
            }
            self.send(cx);
        }
        self.sent.all_replied().then(|| self.outcome(cx))
    }

    /// Sends or refuses the batches of the response's last topic, until the round is full.
    fn send(&mut self, cx: &mut Cx<'_>) {
        let Some(mut topic) = self.response.responses.pop() else { return };
        let found = match self.refused {
            Some(code) => Err(code),
            None if cx.format.version >= 13 => map::topic_with_id(cx.catalog, cx.who, topic.topic_id, Action::Write),
            None => map::topic_named(cx.catalog, cx.who, topic.name.as_str(), Action::Write),
        };
        let topic_at = self.response.responses.len() as u32;
        let responses = &mut topic.partition_responses;
        while self.sent.replies_left() < ROUND_BATCHES_MAX
            && let Some(partition) = &self.unsent_partitions.next()
        {
            let publishing = found.and_then(|topic| Ok((topic, map::place(cx.catalog, topic, partition.index)?)));
            if let Some(refused) = publishing.ok().and_then(|(_, place)| self.redirect(cx, &place, partition)) {
                responses.push(refused);
                continue;
            }
            let publishing = match publishing {
                Err(code) => map::check_not_internal(topic.name.as_str()).and(Err(Refusal::new(code, ""))),
                Ok((topic, place)) => {
                    // A producer without acknowledgements would not learn of a refusal, so its batch always waits.
                    let wait_ms = overload::wait_ms(&topic.settings.stored).filter(|_| self.acks != 0);
                    let records = partition.records.as_ref();
                    let transactional_id = self.transactional_id.as_ref();
                    let left = &mut self.inflated_left;
                    let left_before = *left;
                    let prepared =
                        map::publish(topic, &place, records, cx.format.version, transactional_id, cx.now, left);
                    cx.memory.spend(left_before - *left);
                    if prepared.as_ref().is_err_and(|refusal| refusal.code == ErrorCode::MessageTooLarge) {
                        let object = format_args!("topic {}", topic.name);
                        cx.who.refused(object, "max.message.bytes", "refused: the batch is too large");
                    }
                    prepared.map(|publishing| (place, publishing, wait_ms))
                }
            };
            match publishing {
                Ok((place, publishing, wait_ms)) => {
                    let PreparedPublish { command, log_append_time_ms, refusal } = publishing;
                    let command = match command {
                        Command::Publish(publish) if wait_ms.is_some() => overload::publish_within(publish, wait_ms),
                        Command::PublishIf { condition: Condition::Valid { rules, .. }, publish } => {
                            self.holds_back = true;
                            // A node of the previous version cannot decode the rules.
                            let is_known = cx.catalog.format().allows(Format::V5) || !cx.catalog.nodes().is_cluster();
                            let condition =
                                if is_known { Condition::Valid { rules, wait_ms } } else { Condition::Keyed };
                            Command::PublishIf { condition, publish }
                        }
                        command => command,
                    };
                    let at =
                        ResponseSlot { topic_at, partition_at: responses.len() as u32, log_append_time_ms, refusal };
                    self.sent.send(cx, at, (place.shard, command));
                    // A placeholder until the reply arrives.
                    let unknown = Refusal::new(ErrorCode::RequestTimedOut, "");
                    responses.push(map::unpublished(partition.index, unknown));
                }
                Err(refusal) => responses.push(map::unpublished(partition.index, refusal)),
            }
        }
        self.response.responses.push(topic);
    }

    /// Refuses a batch that belongs to this broker's successor, or that could overtake such a batch.
    fn redirect(
        &mut self,
        cx: &mut Cx<'_>,
        place: &map::PartitionRef,
        partition: &PartitionProduceData,
    ) -> Option<PartitionProduceResponse> {
        // A producer without acknowledgements would never resend its batch, so that batch is forwarded.
        if self.acks == 0 || !cx.catalog.nodes().is_cluster() {
            return None;
        }
        // Retries can reorder the batches of a producer without sequences. After a partition's move, those batches are
        // forwarded until the producer refreshes its metadata.
        let is_idempotent = partition.records.as_deref().and_then(Header::read).is_some_and(|it| it.idempotent());
        let current_leader = if is_idempotent { cx.new_leader(place) } else { cx.new_shard_leader(place) };
        if current_leader.is_some() {
            self.response.node_endpoints.get_or_insert_with(|| cx.node_endpoints());
            if is_idempotent {
                cx.led.track_redirect(place);
            }
        } else if cx.led.is_redirected(place) {
            self.must_reconnect = true;
        } else {
            return None;
        }
        let refused = map::unpublished(partition.index, Refusal::new(ErrorCode::NotLeaderOrFollower, ""));
        Some(PartitionProduceResponse { current_leader, ..refused })
    }

    /// Takes the shard's result for one batch. `part` numbers the commands of this request; it is no partition index.
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<Published, PublishError>) -> Option<Outcome> {
        let place = self.sent.take(part)?;
        let topic = self.response.responses.get_mut(place.topic_at as usize)?;
        let response = topic.partition_responses.get_mut(place.partition_at as usize)?;
        let result = match (result, &place.refusal) {
            (Err(PublishError::NotStored), Some(refusal)) => Err(PublishError::clone(refusal)),
            (result, _) => result,
        };
        let (mut answer, retry_after_ms) = map::published(response.index, place.log_append_time_ms, result);
        if cx.format.version >= 13 && answer.error_code == ErrorCode::UnknownTopicOrPartition.number() {
            answer.error_code = ErrorCode::UnknownTopicId.number();
        }
        *response = answer;
        let throttle_time_ms = i32::try_from(retry_after_ms).unwrap_or(i32::MAX);
        self.response.throttle_time_ms = self.response.throttle_time_ms.max(throttle_time_ms);
        self.advance(cx)
    }

    fn outcome(&self, cx: &Cx<'_>) -> Outcome {
        if self.must_reconnect {
            return Outcome::Reconnect("a partition's leader changed again after a redirected batch");
        }
        let partitions = self.response.responses.iter().flat_map(|topic| &topic.partition_responses);
        let error_code = first_error(partitions.map(|partition| partition.error_code));
        if self.acks != 0 {
            return cx.answer(&self.response, error_code);
        }
        if error_code == 0 {
            return Outcome::Silent;
        }
        Outcome::Close(format!("a batch sent with acks 0 was refused with error {error_code}"))
    }
}
