// SPDX-License-Identifier: Apache-2.0
//! The answers of SQS, with the names of AWS's JSON protocol. `xml.rs` derives the older spelling from these names.
//!
//! Owns: which members an answer omits. Clients test for the absence of `Messages`, so an empty list is usually absent.
//! Must not know: where a value comes from.
//! Source: Amazon SQS API Reference, version 2012-11-05.

use super::attributes::{MessageAttributes, md5_of_attributes, md5_of_body};
use super::error::SqsError;
use super::operations::{Entry, NewMessage, Texts};
use serde::Serialize;

/// The result of a successful [`Operation`](super::Operation).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged, rename_all_fields = "PascalCase")]
pub enum Output {
    /// Every operation without a result.
    Done {},
    /// `CreateQueue` and `GetQueueUrl`.
    QueueUrl { queue_url: String },
    /// `GetQueueAttributes`.
    Attributes {
        #[serde(skip_serializing_if = "Texts::is_empty")]
        attributes: Texts,
    },
    /// `ListQueueTags`.
    Tags {
        #[serde(skip_serializing_if = "Texts::is_empty")]
        tags: Texts,
    },
    /// `ListQueues`.
    Queues {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        queue_urls: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_token: Option<String>,
    },
    /// `ListDeadLetterSourceQueues`.
    SourceQueues {
        #[serde(rename = "queueUrls")]
        queue_urls: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_token: Option<String>,
    },
    /// `SendMessage`.
    Sent(Sent),
    /// `SendMessageBatch`.
    SentBatch(BatchResult<Sent>),
    /// `DeleteMessageBatch` and `ChangeMessageVisibilityBatch`.
    DoneBatch(BatchResult<()>),
    /// `ReceiveMessage`.
    Messages {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        messages: Vec<Message>,
    },
    /// `StartMessageMoveTask`.
    MoveStarted { task_handle: String },
    /// `CancelMessageMoveTask`.
    MoveCancelled { approximate_number_of_messages_moved: u64 },
    /// `ListMessageMoveTasks`.
    MoveTasks { results: Vec<MoveTask> },
}

/// The receipt for one sent message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Sent {
    pub message_id: String,
    /// Only in a FIFO queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence_number: Option<String>,
    #[serde(flatten)]
    pub digests: Digests,
}

/// The MD5 digests of a sent message, which SDKs compare with their own digests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Digests {
    #[serde(rename = "MD5OfMessageBody")]
    body: String,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    attributes: Option<String>,
    #[serde(rename = "MD5OfMessageSystemAttributes", skip_serializing_if = "Option::is_none")]
    system_attributes: Option<String>,
}

/// A received message. [`Message::new`] computes the digests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Message {
    pub message_id: String,
    pub receipt_handle: String,
    /// The system attributes that the receiver asked for.
    #[serde(skip_serializing_if = "Texts::is_empty")]
    pub attributes: Texts,
    body: String,
    #[serde(rename = "MD5OfBody")]
    md5_of_body: String,
    #[serde(skip_serializing_if = "MessageAttributes::is_empty")]
    message_attributes: MessageAttributes,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    md5_of_message_attributes: Option<String>,
}

/// Collect a `BatchResult` from each entry's id and outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BatchResult<T> {
    pub successful: Vec<Entry<T>>,
    pub failed: Vec<Entry<Failure>>,
}

/// The error of one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Failure {
    pub sender_fault: bool,
    pub code: &'static str,
    pub message: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct MoveTask {
    /// Only while the task runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_handle: Option<String>,
    /// `RUNNING`, `COMPLETED`, `CANCELLING`, `CANCELLED` or `FAILED`.
    pub status: &'static str,
    pub source_arn: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination_arn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_number_of_messages_per_second: Option<u64>,
    pub approximate_number_of_messages_moved: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approximate_number_of_messages_to_move: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_reason: Option<String>,
    /// In Unix milliseconds.
    pub started_timestamp: u64,
}

impl Digests {
    pub fn of(message: &NewMessage) -> Digests {
        Digests {
            body: md5_of_body(&message.message_body),
            attributes: md5_of_attributes(&message.message_attributes),
            system_attributes: md5_of_attributes(&message.message_system_attributes),
        }
    }
}

impl Message {
    /// `message_attributes` holds only the attributes that the receiver asked for. All texts pass
    /// [`is_text`](super::is_text), or else the XML answer would not match its digests.
    pub fn new(
        message_id: String,
        receipt_handle: String,
        body: String,
        attributes: Texts,
        message_attributes: MessageAttributes,
    ) -> Message {
        let md5_of_body = md5_of_body(&body);
        let md5_of_message_attributes = md5_of_attributes(&message_attributes);
        Message {
            message_id,
            receipt_handle,
            attributes,
            body,
            md5_of_body,
            message_attributes,
            md5_of_message_attributes,
        }
    }
}

impl<T> FromIterator<(String, Result<T, SqsError>)> for BatchResult<T> {
    fn from_iter<I: IntoIterator<Item = (String, Result<T, SqsError>)>>(outcomes: I) -> BatchResult<T> {
        let mut result = BatchResult { successful: Vec::new(), failed: Vec::new() };
        for (id, outcome) in outcomes {
            match outcome {
                Ok(item) => result.successful.push(Entry { id, item }),
                Err(SqsError { code, message }) => {
                    let item = Failure { sender_fault: code.is_senders_fault(), code: code.query_name(), message };
                    result.failed.push(Entry { id, item });
                }
            }
        }
        result
    }
}
