// SPDX-License-Identifier: Apache-2.0
//! `SendMessage`, `EndTransaction` and `RecallMessage`. The broker, not the client, chooses a message's queue.
//!
//! Invariant: one invalid message rejects its whole batch before anything is stored.

use super::{Caller, Outcome};
use crate::errors::Error;
use crate::grpc::codec::Response;
use crate::grpc::map::{self, MessageType};
use crate::grpc::messages::{
    EndTransactionRequest, RecallMessageRequest, RecallMessageResponse, SendMessageRequest, SendMessageResponse,
    SendResultEntry, Status, SystemProperties, WireMessage,
};
use crate::grpc::status::Code;
use crate::message::Message;
use crate::properties::UNIQUE_KEY;
use crate::send::{Sent, Timing};
use crate::topics::{self, Topic};
use kernel::auth::Action;
use model::partitioner::place_of;

const COMMIT: i32 = 1;
const ROLLBACK: i32 = 2;

/// The checked messages of one request.
#[derive(Default)]
struct Batch {
    messages: Vec<Message>,
    queues: Vec<u32>,
    /// A message is delayed or transactional.
    has_pending: bool,
    /// The growth of the bodies through decompression.
    inflated_bytes: usize,
}

impl Caller {
    pub(super) async fn send(&self, request: SendMessageRequest) -> Outcome {
        let first = request.messages.first().ok_or_else(|| Code::MessageCorrupted.because("no message to send"))?;
        topics::check_sendable(&first.topic.name)?;
        let topic = Topic { is_answered: true, ..self.topic(&first.topic, Action::Write)? };
        if MessageType::of(&first.system_properties) == MessageType::Transaction {
            self.offer_to_decide(topic.name()).await?;
        }
        let Batch { messages, queues, has_pending, inflated_bytes } = self.check_batch(&topic, request.messages)?;
        let _charge = self.broker.memory.try_charge(2 * inflated_bytes)?;
        let mut entries = Vec::with_capacity(messages.len());
        if !has_pending && queues.iter().all(|queue| *queue == queues[0]) {
            let sent = self.broker.append(&topic, queues[0], &messages).await?;
            entries.extend(messages.iter().zip(sent).map(|(message, sent)| entry(id_of(message), Ok(sent))));
        } else {
            for (message, queue) in messages.into_iter().zip(queues) {
                entries.push(entry(id_of(&message), self.broker.send(&topic, queue, message).await));
            }
        }
        let status = Status::of_entries(entries.iter().map(|entry| &entry.status));
        Ok(Response { code: status.code, ..Response::of(&SendMessageResponse { status, entries }) })
    }

    pub(super) async fn end_transaction(&self, request: EndTransactionRequest) -> Outcome {
        self.topic(&request.topic, Action::Write)?;
        Code::InvalidTransactionId.unless(!request.transaction_id.trim().is_empty(), "the transaction id is blank")?;
        if matches!(request.resolution, COMMIT | ROLLBACK) {
            match self.broker.end_transaction(&request.transaction_id, None, request.resolution == COMMIT).await {
                // The producer's checker, or an earlier try of this call, has decided already.
                Ok(()) | Err(Error::NoMessage) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Response::ok())
    }

    pub(super) async fn recall(&self, request: RecallMessageRequest) -> Outcome {
        let topic = self.topic(&request.topic, Action::Write)?;
        let message_id = self.broker.recall(topic.name(), &request.recall_handle).await?;
        Ok(Response::of(&RecallMessageResponse { status: Status::ok(), message_id }))
    }

    /// A producer need not list its topics in its settings, but must still be asked about its orphaned transactions.
    async fn offer_to_decide(&self, topic: &str) -> Outcome<()> {
        let widened = self.members.lock().own(&self.broker, &self.metadata.client_id).and_then(|member| {
            let (client, _) = member.registration.as_mut()?;
            client.producer_groups.insert(topic.to_owned()).then(|| client.clone())
        });
        if let Some(client) = widened {
            self.broker.join(client).await?;
        }
        Ok(())
    }

    /// Both limits on a body also limit all bodies together.
    fn check_batch(&self, topic: &Topic, sent: Vec<WireMessage>) -> Outcome<Batch> {
        let settings = &self.broker.settings;
        let now_ms = self.broker.now().wall_ms;
        let lot = self.broker.random();
        if sent.iter().map(|one| one.body.len()).sum::<usize>() > settings.body_bytes_max() {
            return Err(Error::TooLarge { bytes_max: settings.body_bytes_max() }.into());
        }
        let mut batch = Batch::default();
        let mut available_bytes = settings.inflated_bytes_max();
        for one in sent {
            Code::MessageCorrupted.unless(one.topic.name == topic.name(), "the messages name different topics")?;
            let kind = MessageType::of(&one.system_properties);
            let sent_bytes = one.body.len();
            batch.queues.push(queue_for(topic, &one.system_properties, &lot));
            let message = map::incoming(one, self.address, now_ms, available_bytes, &self.broker.memory)?;
            if !MessageType::accepted_by(topic.message_type()).contains(&kind) {
                let text =
                    format!("the topic has the message type {}, but the message is {kind:?}", topic.message_type());
                return Err(Code::MessagePropertyConflictWithType.because(text));
            }
            available_bytes = available_bytes.saturating_sub(message.body.len());
            batch.inflated_bytes += message.body.len().saturating_sub(sent_bytes);
            batch.has_pending |= Timing::of(&message, settings, now_ms)? != Timing::Now;
            batch.messages.push(message);
        }
        Ok(batch)
    }
}

/// A message group lands in the same partition as a Kafka record with that key. `lot` spreads the other messages.
fn queue_for(topic: &Topic, system: &SystemProperties, lot: &[u8]) -> u32 {
    let count = topic.shape.unreserved_write_count();
    match ([system.message_group(), system.lite_topic()].into_iter().find(|key| !key.is_empty()), system.priority) {
        (None, Some(priority)) => priority.unsigned_abs().min(count - 1),
        (key, _) => place_of(key.map_or(lot, str::as_bytes), count as usize) as u32,
    }
}

fn id_of(message: &Message) -> String {
    message.properties.get(UNIQUE_KEY).unwrap_or_default().to_owned()
}

/// Node's client expects a transaction id for every message.
fn entry(message_id: String, sent: Result<Sent, Error>) -> SendResultEntry {
    let (status, sent) = sent.map_or_else(|error| (error.into(), Sent::default()), |sent| (Status::ok(), sent));
    let offset = sent.offset as i64;
    let recall_handle = sent.recall_handle.unwrap_or_default();
    SendResultEntry { status, transaction_id: message_id.clone(), message_id, offset, recall_handle }
}
