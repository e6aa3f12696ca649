// SPDX-License-Identifier: Apache-2.0
//! `Publish` and `PublishBatch`, and a message as a record.
//!
//! ```text
//! SNS                       record
//! MessageGroupId            key
//! Message                   value
//! MessageId                 header `message-id`, except in a FIFO topic
//! MessageDeduplicationId    header of that name; behind the group and a space if the scope is the group
//! message attributes        headers of the same names, with the plain values, for readers of other protocols
//! all but key and value     header `AWS.SNS`, from which subscribers get their messages
//! ```
//! Must not know: subscriptions. Source: Amazon SNS API Reference, `Publish` and `PublishBatch`.

use super::Service;
use super::table::{CONTENT_BASED, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT, SCOPE};
use super::topics::{attribute, is_fifo};
use super::wire::{Outcome, Parameters, SnsError};
use crate::Request;
use crate::api::publish::append_one;
use crate::errors::Refusal;
use crate::record::Message;
use crate::sqs::addresses::is_plain;
use crate::sqs::record::checked_attribute;
use crate::sqs::wire::{AttributeValue, BATCH_ENTRIES_MAX};
use bytes::Bytes;
use contract::cloud_event::TRACE_HEADERS;
use contract::sns::{self, Attribute, METADATA_BYTES_MAX, METADATA_HEADER, Metadata};
use contract::tasks::TopicView;
use kernel::api::deduplication::{AWS_ID as DEDUPLICATION_ID, WINDOW, window_ms};
use kernel::api::find::ID_HEADER;
use kernel::auth::Action;
use kernel::catalog::Topic;
use model::base64;
use model::cloud_event::CONTENT_TYPE;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;

const GROUP_ID: &str = "MessageGroupId";
const SUBJECT_CHARS_MAX: usize = 100;
const ENTRY_ID_BYTES_MAX: usize = 80;
/// A longer trace header of a request stays behind, as W3C Trace Context allows from 512 bytes on.
const TRACE_BYTES_MAX: usize = 1024;
/// The broker acts on headers of these names, and on those of CloudEvents. Such an attribute is only in the metadata.
const RESERVED: [&str; 5] = [CONTENT_TYPE, "content-encoding", "message-id", "subject", DEDUPLICATION_ID];

/// A valid message.
struct Outgoing {
    message: Message,
    metadata: Metadata,
    /// The size that counts against `MaximumMessageSize`.
    bytes: usize,
}

/// The request's trace context, as headers of a record.
pub(crate) fn trace_headers(request: &Request) -> impl Iterator<Item = (Bytes, Bytes)> {
    TRACE_HEADERS.into_iter().filter_map(|name| {
        let value = request.header(name).filter(|value| value.len() <= TRACE_BYTES_MAX)?;
        Some((name.into(), value.to_owned().into()))
    })
}

fn bytes_max(topic: &Topic) -> usize {
    attribute(topic, MESSAGE_BYTES).and_then(|text| text.parse().ok()).unwrap_or(MESSAGE_BYTES_DEFAULT)
}

fn token(given: &mut Parameters, name: &str) -> Outcome<Option<String>> {
    match given.text(name)? {
        Some(token) if !(1..=128).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(SnsError::invalid(name, "Must have 1 to 128 letters, digits or punctuation marks."))
        }
        token => Ok(token),
    }
}

/// Returns the default body of a message with a `MessageStructure`, and notes the bodies of single protocols.
fn split_bodies(json: &str, metadata: &mut Metadata) -> Outcome<String> {
    // Only the texts are kept, so a body with many small values takes no more memory than its own size.
    #[derive(serde::Deserialize)]
    struct Bodies {
        default: String,
        sqs: Option<String>,
        http: Option<String>,
        https: Option<String>,
    }
    let why = "Must be a JSON object with a text under default, and under each other protocol.";
    let Bodies { default, sqs, http, https } =
        serde_json::from_str(json).map_err(|_| SnsError::invalid("Message", why))?;
    let bodies = [("sqs", sqs), ("http", http), ("https", https)].into_iter();
    metadata.bodies = bodies.filter_map(|(protocol, body)| Some((protocol.to_owned(), body?))).collect();
    Ok(default)
}

/// Returns the attribute for the metadata, and its plain value.
fn message_attribute(name: &str, node: Value) -> Outcome<(Attribute, Bytes)> {
    let invalid = |why: String| SnsError::new(400, "ParameterValueInvalid", why);
    let given: AttributeValue = serde_json::from_value(node)
        .map_err(|_| invalid(format!("The message attribute {name:?} needs a DataType and a value.")))?;
    let text = given.string_value.clone();
    let (_, data_type, plain) = checked_attribute((name.to_owned(), given)).map_err(|error| invalid(error.message))?;
    if data_type == "String.Array" && serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(&plain).is_err() {
        return Err(invalid(format!("The message attribute {name:?} must be a JSON array.")));
    }
    Ok((Attribute { data_type, value: text.unwrap_or_else(|| base64::write(&plain)) }, plain))
}

impl Service {
    pub(super) async fn publish_one(&self, mut given: Parameters, request: &Request) -> Outcome<Value> {
        if given.text("PhoneNumber")?.is_some() {
            return Err(SnsError::invalid("PhoneNumber", "Polylog sends no SMS."));
        }
        let arn = given.text("TargetArn")?.map_or_else(|| given.required("TopicArn"), Ok)?;
        let topic = self.topic_at(&arn, Action::Write)?;
        let message = self.outgoing(&topic, given, request)?;
        self.publish(&topic, vec![message]).await.pop().ok_or_else(Refusal::unexpected)?
    }

    /// As on AWS, one invalid message fails the whole batch.
    pub(super) async fn publish_batch(&self, mut given: Parameters, request: &Request) -> Outcome<Value> {
        let topic = self.topic_at(&given.required("TopicArn")?, Action::Write)?;
        let entries = given.structures("PublishBatchRequestEntries")?;
        if !(1..=BATCH_ENTRIES_MAX).contains(&entries.len()) {
            let code = if entries.is_empty() { "EmptyBatchRequest" } else { "TooManyEntriesInBatchRequest" };
            return Err(SnsError::new(400, code, format!("A batch has 1 to {BATCH_ENTRIES_MAX} entries.")));
        }
        let mut ids = Vec::new();
        let mut messages = Vec::new();
        for mut entry in entries {
            let id = entry.text("Id")?.unwrap_or_default();
            if !(1..=ENTRY_ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(is_plain) {
                let why =
                    format!("An entry's id has 1 to {ENTRY_ID_BYTES_MAX} letters, digits, hyphens or underscores.");
                return Err(SnsError::new(400, "InvalidBatchEntryId", why));
            }
            if ids.contains(&id) {
                return Err(SnsError::new(400, "BatchEntryIdsNotDistinct", format!("Id {id} repeated.")));
            }
            ids.push(id);
            messages.push(self.outgoing(&topic, entry, request)?);
        }
        if messages.iter().map(|it| it.bytes).sum::<usize>() > bytes_max(&topic) {
            let why = format!("The messages of a batch have at most {} bytes together.", bytes_max(&topic));
            return Err(SnsError::new(400, "BatchRequestTooLong", why));
        }
        let results = self.publish(&topic, messages).await;
        // SDKs repeat a request that fails as a whole, but leave a failed entry to the application.
        if let Some(Err(error)) = results.first().filter(|_| results.iter().all(Result::is_err)) {
            return Err(error.clone());
        }
        let mut successful = Vec::new();
        let mut failed = Vec::new();
        for (id, result) in ids.into_iter().zip(results) {
            match result {
                Ok(mut receipt) => {
                    receipt["Id"] = id.into();
                    successful.push(receipt);
                }
                Err(error) => failed.push(json!({
                    "Id": id, "Code": error.code, "Message": error.message, "SenderFault": error.is_senders_fault(),
                })),
            }
        }
        Ok(json!({ "Successful": successful, "Failed": failed }))
    }

    async fn publish(&self, topic: &Arc<Topic>, messages: Vec<Outgoing>) -> Vec<Outcome<Value>> {
        let spread = self.call.random();
        let topic = TopicView::of(topic.clone());
        // Each message is a command of its own, so each gets its own answer.
        let sent =
            messages.into_iter().map(|it| (append_one(&self.call, &topic, it.message, &spread, false), it.metadata));
        let mut results = Vec::new();
        for (position, metadata) in Vec::from_iter(sent) {
            results.push(position.await.map_err(SnsError::from).map(|position| {
                // Only a FIFO topic that a pool has placed away from its home shard tells no offset.
                let Metadata { message_id, sequence_number, .. } = match position.offset {
                    Some(offset) => metadata.placed_at(offset.0),
                    None => metadata,
                };
                json!({ "MessageId": message_id, "SequenceNumber": sequence_number })
            }));
        }
        results
    }

    fn outgoing(&self, topic: &Topic, mut given: Parameters, request: &Request) -> Outcome<Outgoing> {
        let mut body = given.required("Message")?;
        let mut bytes = body.len();
        let group = token(&mut given, GROUP_ID)?;
        let mut metadata = Metadata {
            subject: given.text("Subject")?,
            message_deduplication_id: token(&mut given, DEDUPLICATION_ID)?,
            trace: request.header("x-amzn-trace-id").filter(|it| it.len() <= TRACE_BYTES_MAX).map(str::to_owned),
            ..Metadata::default()
        };
        let is_subject =
            |text: &String| (1..=SUBJECT_CHARS_MAX).contains(&text.chars().count()) && !text.contains(char::is_control);
        if !metadata.subject.iter().all(is_subject) {
            return Err(SnsError::invalid(
                "Subject",
                format!("Must be one line of 1 to {SUBJECT_CHARS_MAX} characters."),
            ));
        }
        let identity = self.identify(topic, &body, group.as_deref(), &mut metadata)?;
        // With a content type, a body that is a CloudEvent stays a whole message for filters and subscribers.
        let mut headers = vec![identity, (CONTENT_TYPE.into(), sns::CONTENT_TYPE.into())];
        for (name, node) in given.map("MessageAttributes", ["Name", "Value"])? {
            let (attribute, plain) = message_attribute(&name, node)?;
            bytes += name.len() + attribute.data_type.len() + plain.len();
            if !RESERVED.iter().any(|it| it.eq_ignore_ascii_case(&name)) && !name.starts_with("ce_") {
                headers.push((name.clone().into(), plain));
            }
            metadata.message_attributes.insert(name, attribute);
        }
        let is_missing = |(name, _): &(Bytes, Bytes)| !metadata.message_attributes.keys().any(|known| known == name);
        headers.extend(trace_headers(request).filter(is_missing));
        let too_long =
            || SnsError::invalid("Message", format!("Message too long. The limit is {} bytes.", bytes_max(topic)));
        if bytes > bytes_max(topic) {
            return Err(too_long());
        }
        match given.text("MessageStructure")?.as_deref() {
            Some("json") => body = split_bodies(&body, &mut metadata)?,
            // Some SDK wrappers send `string` for a plain message, and AWS takes it.
            None | Some("" | "string") => {}
            Some(_) => return Err(SnsError::invalid("MessageStructure", "The only structure is json.")),
        }
        let json = Some(metadata.to_json()).filter(|json| json.len() <= METADATA_BYTES_MAX).ok_or_else(too_long)?;
        // A subscriber's transform reads this header, so it stands before any number of attributes.
        headers.insert(1, (METADATA_HEADER.into(), json.into()));
        let message = Message { key: group.map(Bytes::from), subject: None, headers, body: body.into() };
        Ok(Outgoing { message, metadata, bytes })
    }

    /// Gives the message its ids, and returns the header by which the broker finds the message again.
    fn identify(&self, topic: &Topic, body: &str, group: Option<&str>, it: &mut Metadata) -> Outcome<(Bytes, Bytes)> {
        if !is_fifo(&topic.name) {
            if it.message_deduplication_id.is_some() {
                return Err(SnsError::invalid(DEDUPLICATION_ID, "Only a FIFO topic takes this parameter."));
            }
            it.message_id = sns::uuid(self.call.random());
            return Ok((ID_HEADER.into(), it.message_id.clone().into()));
        }
        if window_ms(&topic.settings.stored).is_none() {
            return Err(SnsError::invalid("TopicArn", format!("A FIFO topic needs the setting {WINDOW}=300000.")));
        }
        let why = "The MessageGroupId parameter is required for FIFO topics";
        let group = group.ok_or_else(|| SnsError::invalid(GROUP_ID, why))?;
        let id = match it.message_deduplication_id.take() {
            Some(id) => id,
            None if attribute(topic, CONTENT_BASED) == Some("true") => {
                Sha256::digest(body).iter().map(|byte| format!("{byte:02x}")).collect()
            }
            None => {
                let why = "The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId \
                           provided explicitly";
                return Err(SnsError::invalid(DEDUPLICATION_ID, why));
            }
        };
        // Nothing here is random, so a repeated publish makes the same record, and gets the same id.
        let digest = Sha256::digest(format!("{} {id}", topic.id));
        it.message_id = sns::uuid(std::array::from_fn(|at| digest[at]));
        let scoped = if attribute(topic, SCOPE) == Some("MessageGroup") { format!("{group} {id}") } else { id.clone() };
        it.message_deduplication_id = Some(id);
        Ok((DEDUPLICATION_ID.into(), scoped.into()))
    }
}
