// SPDX-License-Identifier: Apache-2.0
//! `SendMessage` and `SendMessageBatch`.
//!
//! Owns: the parameters that each type of queue takes. Must not know: a record's layout, or how duplicates are found.
//!
//! The messages of a batch are one publish, unless their delays differ. A FIFO queue's publish passes the coordinator.

use super::{Outcome, Service, check_token, completed, invalid, within};
use crate::sqs::attributes::Attributes;
use crate::sqs::coordinator::{self, Accepted, Answer, NotStored, Request};
use crate::sqs::errors;
use crate::sqs::queue::{self, Queue, Use};
use crate::sqs::record::{self, Envelope, Outgoing};
use crate::sqs::table::{DELAY_S, MESSAGE_BYTES};
use crate::sqs::wire::{Code, Digests, NewMessage, Sent, SqsError};
use bytes::Bytes;
use contract::users::ANONYMOUS;
use kernel::api::queue::{QueueError, Routed};
use kernel::auth::Sender;
use kernel::{Command, Reply};
use model::format::Format;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The stored id of a message, with its sequence number in a FIFO queue.
type Stored = ([u8; 16], Option<u64>);

pub(super) fn check_batch_size(messages: &[NewMessage]) -> Outcome<()> {
    let bytes = messages.iter().map(record::size_of).sum::<usize>();
    let bytes_max = *MESSAGE_BYTES.range.end();
    if bytes as u64 <= bytes_max {
        return Ok(());
    }
    let why = format!("Batch requests cannot be longer than {bytes_max} bytes. You have sent {bytes} bytes.");
    Err(Code::BatchRequestTooLong.because(why))
}

impl Service {
    pub(super) async fn send(&self, url: &str, messages: Vec<NewMessage>) -> Outcome<Vec<Outcome<Sent>>> {
        let queue = self.queue_at(url, Use::Send).await?;
        let mut checked = Vec::new();
        let mut valid = Vec::new();
        for message in messages {
            let digests = Digests::of(&message);
            checked.push(self.checked(&queue.attributes, message).map(|message| {
                valid.push(message);
                digests
            }));
        }
        let results = match queue.attributes.is_fifo() {
            _ if valid.is_empty() => Vec::new(),
            true => self.send_in_order(&queue, valid).await?,
            false => self.send_unordered(&queue, &valid).await,
        };
        // SDKs repeat a request that fails as a whole, but leave a failed entry to the application.
        if let Some(Err(error)) = results.first()
            && results.iter().all(|result| result.as_ref().is_err_and(|other| other == error))
        {
            return Err(error.clone());
        }
        Ok(completed(checked, results, |digests, stored| {
            let (id, sequence) = stored?;
            Ok(Sent { message_id: record::id_text(id), sequence_number: sequence.map(|it| it.to_string()), digests })
        }))
    }

    /// Returns the message with its delay in seconds.
    fn checked(&self, attributes: &Attributes, message: NewMessage) -> Outcome<(Outgoing, u64)> {
        let bytes_max = attributes.number(&MESSAGE_BYTES);
        if record::size_of(&message) as u64 > bytes_max {
            let why =
                format!("One or more parameters are invalid. Reason: Message must be shorter than {bytes_max} bytes.");
            return Err(Code::InvalidParameterValue.because(why));
        }
        let delay_s = within("DelaySeconds", message.delay_seconds, &DELAY_S.range)?;
        let mut message = Outgoing::new(message, self.call.random())?;
        check_token("MessageGroupId", message.group.as_deref())?;
        check_token("MessageDeduplicationId", message.deduplication_id.as_deref())?;
        let wrong_type = "The request includes a parameter that is not valid for this queue type.";
        if !attributes.is_fifo() {
            return match &message.deduplication_id {
                Some(id) => Err(invalid("MessageDeduplicationId", id, wrong_type)),
                None => Ok((message, delay_s.unwrap_or_else(|| attributes.number(&DELAY_S)))),
            };
        }
        if let Some(delay_s @ 1..) = delay_s {
            return Err(invalid("DelaySeconds", delay_s, wrong_type));
        }
        if message.group.is_none() {
            return Err(SqsError::missing("MessageGroupId"));
        }
        if message.deduplication_id.is_none() {
            if !attributes.deduplicates_by_content() {
                let why = "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId \
                           provided explicitly.";
                return Err(Code::InvalidParameterValue.because(why));
            }
            let digest = Sha256::digest(&message.body);
            message.deduplication_id = Some(digest.iter().map(|byte| format!("{byte:02x}")).collect());
        }
        Ok((message, attributes.number(&DELAY_S)))
    }

    fn envelope(&self, queue: &Queue, delay_s: u64) -> Envelope {
        let sender = self.call.ctx.user().cloned().unwrap_or_else(|| ANONYMOUS.into());
        let client = (delay_s > 0).then(|| Sender::of(&self.call.ctx.principal)).flatten();
        Envelope { queue: queue.name().clone(), sender, client, delay_ms: delay_s * 1000 }
    }

    async fn send_unordered(&self, queue: &Queue, messages: &[(Outgoing, u64)]) -> Vec<Outcome<Stored>> {
        let mut by_delay = BTreeMap::<u64, Vec<usize>>::new();
        for (at, (_, delay_s)) in messages.iter().enumerate() {
            by_delay.entry(*delay_s).or_default().push(at);
        }
        let task = queue::sender(&self.call, queue.name());
        let now_ms = self.call.now().wall_ms;
        let mut asked = Vec::new();
        for (delay_s, places) in by_delay {
            let route = self.envelope(queue, delay_s).route(now_ms, places.iter().map(|at| (&messages[*at].0, 0)));
            asked.push((task.ask(task.home_shard(), Command::Route(Box::new(route))), places));
        }
        let mut results: Vec<Outcome<Stored>> = messages.iter().map(|(message, _)| Ok((message.id, None))).collect();
        for (reply, places) in asked {
            for (failure, at) in failures(reply.await, places.len()).into_iter().zip(places) {
                if let Some(failure) = failure {
                    results[at] = Err(failure);
                }
            }
        }
        results
    }

    async fn send_in_order(&self, queue: &Queue, messages: Vec<(Outgoing, u64)>) -> Outcome<Vec<Outcome<Stored>>> {
        let request = Request {
            envelope: self.envelope(queue, queue.attributes.number(&DELAY_S)),
            queue_id: queue.stats.queue.id,
            created_s: self.call.catalog().format().allows(Format::V5).then(|| queue.attributes.created_s()),
            deduplicates_by_group: queue.attributes.deduplicates_by_group(),
            messages: messages.into_iter().map(|(message, _)| message).collect(),
        };
        let input = request.encode();
        let outdated_input = request.created_s.is_none().then(|| input.clone());
        drop(request);
        let mut answer = self.ask_sequencer(queue, input).await?;
        if let Some(input) = outdated_input.filter(|_| answer.contains(&Err(NotStored::OutdatedFormat))) {
            let input = Request::with_created_s(input.into(), Some(queue.attributes.created_s()));
            answer = self.ask_sequencer(queue, input).await?;
        }
        let result = |result| match result {
            Ok(Accepted { id, sequence }) => Ok((id, Some(sequence))),
            Err(NotStored::NoMemory(full)) => {
                Err(Code::RequestThrottled.because(format!("No memory is left for deduplication ids: {full}.")))
            }
            Err(NotStored::QueueFull) => Err(errors::queue_full()),
            Err(NotStored::Refused(error)) => Err(errors::of(error)),
            Err(NotStored::OutdatedFormat) => Err(errors::wrong_reply()),
        };
        Ok(answer.into_iter().map(result).collect())
    }

    async fn ask_sequencer(&self, queue: &Queue, input: Bytes) -> Outcome<Answer> {
        let command = Command::PublishVia { which: coordinator::WHICH, input };
        let Reply::Coordinated(answer) =
            queue::sender(&self.call, queue.name()).ask(self.call.home_shard(), command).await
        else {
            return Err(errors::wrong_reply());
        };
        borsh::from_slice(&answer.map_err(errors::of_coordinator)?).map_err(|_| errors::wrong_reply())
    }
}

/// The failure of each of a publish's `count` messages.
fn failures(reply: Reply, count: usize) -> Vec<Option<SqsError>> {
    let (routed, rejection) = match reply {
        Reply::Routed(Ok(routed)) => (routed, None),
        Reply::Routed(Err(QueueError::Invalid(it))) => {
            (Routed { queues: it.rest_queues, refused: it.rest_refused }, Some(it))
        }
        Reply::Routed(Err(error)) => return vec![Some(errors::of(error)); count],
        _ => return vec![Some(errors::wrong_reply()); count],
    };
    // A full queue refuses the last of the valid messages.
    let mut refused_left = routed.refused;
    let mut failures = Vec::with_capacity(count);
    for index in (0..count as u32).rev() {
        failures.push(match rejection.as_ref().and_then(|rejection| rejection.reason_of(index)) {
            Some(reason) => Some(errors::invalid_contents(reason)),
            None if refused_left > 0 => {
                refused_left -= 1;
                Some(errors::queue_full())
            }
            None if routed.queues == 0 => Some(errors::of(QueueError::NoQueue)),
            None => None,
        });
    }
    failures.reverse();
    failures
}
