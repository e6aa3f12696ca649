// SPDX-License-Identifier: Apache-2.0
//! The parts of an event that only AWS's subscribers and rules know: SNS's notifications and message attributes, and
//! EventBridge's envelope.
//!
//! Must not know: the APIs of either service, which the HTTP head speaks.
//! Source: Amazon SNS Developer Guide, "Parsing message formats" and "Subscription filter policies"; Amazon EventBridge
//! User Guide, "Event structure".

use crate::event::Event;
use crate::fields::Field;
use crate::transform::{Output, TransformError};
use chrono::{DateTime, SecondsFormat};
use contract::sns::{self, Attribute, Delivery, METADATA_HEADER, Metadata};
use model::base64;
use model::batch::{NewRecord, Record};
use model::cloud_event::CONTENT_TYPE;
use serde::Serialize;
use serde_json::{Number, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The top-level field under which a pattern finds SNS's message attributes. No attribute of an event has capitals.
pub const MESSAGE_ATTRIBUTES: &str = "MessageAttributes";
/// The members of EventBridge's envelope beside `id`, `source` and `time`, which are the event's attributes too.
pub(crate) const ENVELOPE_MEMBERS: [&str; 6] = ["account", "detail", "detail-type", "region", "resources", "version"];
/// A larger message becomes a dead letter. Only another protocol can publish one.
const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Later headers of another protocol's record become no attributes.
const HEADERS_MAX: usize = 256;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Notification<'a> {
    r#type: &'a str,
    message_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
    topic_arn: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    message: &'a str,
    timestamp: &'a str,
    #[serde(rename = "UnsubscribeURL")]
    unsubscribe_url: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<String, Attribute>,
}

/// The JSON of EventBridge's envelope, if the event is one.
pub(crate) fn envelope<'e>(event: &'e Event<'_>) -> Option<&'e str> {
    // Any publisher can name the schema, and a template must yield valid JSON for every event.
    let json = is_envelope(event).then(|| str::from_utf8(event.data()).ok())??;
    serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok().then_some(json)
}

pub(crate) fn is_envelope(event: &Event<'_>) -> bool {
    event.attribute("dataschema") == Some(sns::ENVELOPE_SCHEMA)
}

/// The message attributes with their types, as a filter policy compares them. SNS ignores binary attributes.
pub(crate) fn attribute_fields(record: &Record<'_>) -> Field<'static> {
    let untyped = |(name, attribute): (String, Attribute)| (name.into(), Field::Untyped(attribute.value.into()));
    let typed = |(name, Attribute { data_type, value }): (String, Attribute)| {
        let field = match data_type.split('.').next()? {
            _ if data_type == "String.Array" => Field::parse(value.as_bytes()).ok()?.into_owned(),
            "String" => Field::Text(value.into()),
            "Number" => Field::Number(value.parse().ok().or_else(|| Number::from_f64(value.parse().ok()?))?),
            _ => return None,
        };
        Some((name.into(), field))
    };
    let members = match Metadata::of(record) {
        Some(metadata) => metadata.message_attributes.into_iter().take(HEADERS_MAX).filter_map(typed).collect(),
        None => attributes_of_headers(record).into_iter().map(untyped).collect(),
    };
    Field::object(members, 2)
}

/// The message that a subscriber gets. Its metadata holds only what an SQS receiver shows beside the body.
pub(crate) fn notification(delivery: &Delivery, event: &Event<'_>) -> Result<Output, TransformError> {
    let record = event.record();
    let mut metadata = metadata_of(event);
    let own_body = std::mem::take(&mut metadata.bodies).remove(&delivery.protocol);
    // A CloudEvent in structured mode is a message as a whole, so the event's data would be too little.
    let message = match (&own_body, event.encoding()) {
        (Some(body), _) => body.as_bytes(),
        (None, Some(_)) => event.decoded_data().map_err(TransformError::Unreadable)?,
        (None, None) => record.value.unwrap_or_default(),
    };
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(TransformError::OutputTooLong);
    }
    let subject = metadata.subject.take();
    let body = if delivery.is_raw {
        message.to_vec()
    } else {
        let mut message_attributes = std::mem::take(&mut metadata.message_attributes);
        let message = str::from_utf8(message).map(str::to_owned).unwrap_or_else(|_| {
            message_attributes.insert("Polylog.BodyEncoding".to_owned(), text_attribute("base64"));
            base64::write(message)
        });
        let Delivery { broker_url, subscription_arn, .. } = delivery;
        let notification = Notification {
            r#type: "Notification",
            message_id: &metadata.message_id,
            sequence_number: metadata.sequence_number.map(|number| number.to_string()),
            topic_arn: delivery.topic_arn(),
            subject,
            message: &message,
            timestamp: event.attribute("time").unwrap_or_default(),
            unsubscribe_url: format!(
                "{broker_url}/?Action=Unsubscribe&SubscriptionArn={subscription_arn}&Version=2010-03-31"
            ),
            message_attributes,
        };
        serde_json::to_vec(&notification).expect("every key is a text")
    };
    let mut headers = vec![(METADATA_HEADER, Some(metadata.to_json()))];
    if delivery.protocol != "sqs" {
        headers.extend(delivery.headers("Notification", &metadata.message_id));
    }
    Ok(Output { body, content_type: sns::CONTENT_TYPE, headers })
}

/// The value of [`Delivery::token_hash`].
pub fn token_hash(token: &str) -> String {
    base64::write_id(&Sha256::digest(token))
}

/// The record for a webhook's queue that asks the endpoint to confirm. `token` needs no escapes in a URL.
pub fn confirmation(delivery: &Delivery, token: &str, random: [u8; 16], timestamp_ms: i64) -> NewRecord {
    const TYPE: &str = "SubscriptionConfirmation";
    let id = sns::uuid(random);
    let topic_arn = delivery.topic_arn();
    let query = format!("Action=ConfirmSubscription&TopicArn={topic_arn}&Token={token}&Version=2010-03-31");
    let time = DateTime::from_timestamp_millis(timestamp_ms).unwrap_or_default();
    let body = json!({
        "Type": TYPE, "MessageId": id, "Token": token, "TopicArn": topic_arn,
        "Message": format!("Visit the SubscribeURL to confirm the subscription to the topic {topic_arn}."),
        "SubscribeURL": format!("{}/?{query}", delivery.broker_url),
        "Timestamp": time.to_rfc3339_opts(SecondsFormat::Millis, true),
    });
    let headers = [(CONTENT_TYPE, Some(sns::CONTENT_TYPE.to_owned()))].into_iter().chain(delivery.headers(TYPE, &id));
    let headers = headers.filter_map(|(name, value)| Some((name.into(), Some(value?.into())))).collect();
    NewRecord { timestamp_ms, key: None, value: Some(body.to_string().into()), headers }
}

fn metadata_of(event: &Event<'_>) -> Metadata {
    let id = event.attribute("id").unwrap_or_default();
    // The id of a plain event is `PARTITION-OFFSET-TIME`, and a dead letter keeps that id through its redrive.
    let offset = id.split('-').nth(1).and_then(|offset| offset.parse().ok());
    if let Some(metadata) = Metadata::of(event.record()) {
        return metadata.placed_at(offset.unwrap_or(0));
    }
    let digest = Sha256::digest([event.attribute("source").unwrap_or_default(), id].join("\n"));
    let message_id = sns::uuid(std::array::from_fn(|at| digest[at]));
    Metadata { message_id, message_attributes: attributes_of_headers(event.record()), ..Metadata::default() }
}

/// The headers of another protocol's record that are plain text.
fn attributes_of_headers(record: &Record<'_>) -> BTreeMap<String, Attribute> {
    let text = |bytes| str::from_utf8(bytes).ok().filter(|text| !text.is_empty() && !text.contains(char::is_control));
    let attribute = |(name, value): (_, Option<_>)| Some((text(name)?.to_owned(), text_attribute(text(value?)?)));
    record.headers().take(HEADERS_MAX).filter_map(attribute).collect()
}

fn text_attribute(value: &str) -> Attribute {
    Attribute { data_type: "String".to_owned(), value: value.to_owned() }
}
