// SPDX-License-Identifier: Apache-2.0
//! The shapes that the HTTP head, administration and the event bus share for Amazon SNS and EventBridge.
//!
//! The head speaks the APIs, and may know no service. It asks its driver for subscriptions ([`SnsRequest`]), which
//! administration stores as triggers with a [`Delivery`]. The trigger then reads each message's [`Metadata`].
//! Must not know: the wire format, or how a trigger runs.

use kernel::Ctx;
use model::batch::Record;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The record's header with the JSON of [`Metadata`]. AWS forbids this name for a message attribute.
pub const METADATA_HEADER: &str = "AWS.SNS";
/// A longer header counts as absent. A message has at most 1 MiB, and JSON's escapes can double that.
pub const METADATA_BYTES_MAX: usize = 3 * 1024 * 1024;
/// The attribute `dataschema` of an event whose data is EventBridge's envelope.
pub const ENVELOPE_SCHEMA: &str = "urn:polylog:eventbridge";
/// The content type of each request to an HTTP endpoint.
pub const CONTENT_TYPE: &str = "text/plain; charset=UTF-8";
/// The headers of a request to an HTTP endpoint, in the order of [`Delivery::headers`].
pub const HTTP_HEADERS: [&str; 5] = [
    "x-amz-sns-message-type",
    "x-amz-sns-message-id",
    "x-amz-sns-topic-arn",
    "x-amz-sns-subscription-arn",
    "x-amz-sns-rawdelivery",
];

/// Everything of a message but its body and its group, which are the record's value and key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Metadata {
    /// In a FIFO topic, [`Metadata::placed_at`] completes this id.
    pub message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub message_attributes: BTreeMap<String, Attribute>,
    /// The bodies that `MessageStructure` gives to single protocols.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub bodies: BTreeMap<String, String>,
    /// Only in a FIFO topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_deduplication_id: Option<String>,
    /// Only in a FIFO topic's copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence_number: Option<u64>,
    /// The publisher's `X-Amzn-Trace-Id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

/// A message attribute, as a notification spells it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribute {
    /// `String`, `String.Array`, `Number` or `Binary`, perhaps with a suffix.
    #[serde(rename = "Type")]
    pub data_type: String,
    /// Base64 for `Binary`.
    #[serde(rename = "Value")]
    pub value: String,
}

/// The transform of a subscription's trigger. Triggers store this type as JSON, so a field keeps its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Delivery {
    /// The topic's ARN, a colon, and an id.
    pub subscription_arn: String,
    /// `sqs`, `http` or `https`.
    pub protocol: String,
    /// The queue's ARN, or the URL without the parts that may hold a secret.
    pub endpoint: String,
    /// The scheme and host by which the subscriber has reached the broker.
    pub broker_url: String,
    pub is_raw: bool,
    /// The filter policy applies to the body, and not to the attributes.
    pub filters_body: bool,
    /// Gets the messages that the endpoint does not take.
    pub dead_letter_queue: Option<String>,
    /// The SHA-256 of the token that confirms an HTTP subscription. Readers of the trigger cannot derive the token.
    pub token_hash: Option<String>,
}

/// A trigger with a [`Delivery`], and for HTTP also the webhook of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub name: String,
    pub topic: String,
    /// `None` for an HTTP endpoint.
    pub queue: Option<String>,
    /// A JSON object with at least one member.
    pub filter_policy: Option<String>,
    /// The endpoint has not confirmed yet, and gets no notification.
    pub is_pending: bool,
    pub delivery: Delivery,
}

/// A request to administration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnsRequest {
    /// Acts with the rights of a granted context. The user needs no tag.
    Of(Arc<Ctx>, SnsVerb),
    /// Needs no login, because the token is the proof. Answers with the subscription.
    Confirm { token: SecretText },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnsVerb {
    /// Creates a topic with the broker's defaults, unless the topic exists. `stored` joins its stored settings.
    CreateTopic {
        name: String,
        is_fifo: bool,
        stored: BTreeMap<String, String>,
    },
    /// Creates or changes a subscription. A pending one brings its whole `url`, which is then asked to confirm.
    Save {
        subscription: Box<Subscription>,
        url: Option<SecretText>,
    },
    Describe {
        name: String,
    },
    /// The first subscriptions behind the name `after` that the user may see.
    List {
        topic: Option<String>,
        after: String,
        count_max: usize,
    },
    /// Succeeds also if the subscription does not exist.
    Delete {
        name: String,
    },
    /// Deletes those subscriptions of a deleted topic that the user may delete.
    DeleteOfTopic {
        topic: String,
    },
}

/// A token, or an address that may hold one. `Debug` hides the text.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub String);

/// The reason why a request failed, with a sentence for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnsFailure {
    Denied(String),
    NotFound(String),
    Refused(String),
    /// The request may still take effect.
    Unavailable(String),
}

/// The subscriptions that a request has asked for.
pub type SnsReply = Result<Vec<Subscription>, SnsFailure>;

impl Metadata {
    /// `None` for a record that SNS has not published. Any publisher can write the header, so it proves nothing.
    pub fn of(record: &Record<'_>) -> Option<Metadata> {
        let (_, json) = record.headers().find(|(name, _)| *name == METADATA_HEADER.as_bytes())?;
        serde_json::from_slice(json.filter(|json| json.len() <= METADATA_BYTES_MAX)?).ok()
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("every key is a text")
    }

    /// Gives the message of a FIFO topic its sequence number and its id. Both come from the record's offset, so a
    /// repeated publish, which is answered with the first offset, gets the first answer.
    #[must_use]
    pub fn placed_at(mut self, offset: u64) -> Metadata {
        const START_BYTES: usize = "01234567-0123-0123-0123-".len();
        if self.message_deduplication_id.is_some() && self.sequence_number.is_none() {
            self.sequence_number = Some(offset.saturating_add(1));
            self.message_id = format!("{}{offset:012x}", self.message_id.get(..START_BYTES).unwrap_or_default());
        }
        self
    }
}

impl Delivery {
    pub fn topic_arn(&self) -> &str {
        self.subscription_arn.rsplit_once(':').map_or("", |(topic_arn, _)| topic_arn)
    }

    /// Each of [`HTTP_HEADERS`], with its value if the request has that header.
    pub fn headers(&self, message_type: &str, message_id: &str) -> Vec<(&'static str, Option<String>)> {
        let is_notification = message_type == "Notification";
        let values = [
            Some(message_type),
            Some(message_id),
            Some(self.topic_arn()),
            is_notification.then_some(&*self.subscription_arn),
            (is_notification && self.is_raw).then_some("true"),
        ];
        HTTP_HEADERS.into_iter().zip(values.map(|value| value.map(str::to_owned))).collect()
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("***")
    }
}

/// Writes 16 bytes in the form of a random UUID.
pub fn uuid(bytes: [u8; 16]) -> String {
    // The version is 4, and the variant is RFC 9562's.
    let bits = (u128::from_be_bytes(bytes) & !((0xF << 76) | (0x3 << 62))) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
