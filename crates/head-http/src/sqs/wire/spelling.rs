// SPDX-License-Identifier: Apache-2.0
//! How the Query protocol spells the members that are no plain texts. Requests and answers share these tables.
//!
//! The Query protocol flattens a list or a map: each item repeats a singular name, where JSON has one plural name.
//! ```text
//! JSON      "Tags": {"team": "a"}
//! request   Tag.1.Key=team&Tag.1.Value=a
//! answer    <Tag><Key>team</Key><Value>a</Value></Tag>
//! ```
//! Source: the traits `xmlName` and `xmlFlattened` in AWS's model of SQS.

/// A list or a map.
pub(super) struct Collection {
    /// The member's name in JSON.
    pub plural: &'static str,
    /// The name of one item. A leading `*` stands for the operation's name.
    singular: &'static str,
    /// The name of a map's key. `None` for a list.
    pub key: Option<&'static str>,
}

const fn list(plural: &'static str, singular: &'static str) -> Collection {
    Collection { plural, singular, key: None }
}

const fn map(plural: &'static str, singular: &'static str, key: &'static str) -> Collection {
    Collection { plural, singular, key: Some(key) }
}

pub(super) const IN_REQUESTS: &[Collection] = &[
    list("AttributeNames", "AttributeName"),
    list("Entries", "*RequestEntry"),
    list("MessageAttributeNames", "MessageAttributeName"),
    list("MessageSystemAttributeNames", "MessageSystemAttributeName"),
    list("TagKeys", "TagKey"),
    ATTRIBUTES,
    MESSAGE_ATTRIBUTES,
    map("MessageSystemAttributes", "MessageSystemAttribute", "Name"),
    TAGS,
];

pub(super) const IN_ANSWERS: &[Collection] = &[
    list("Failed", "BatchResultErrorEntry"),
    list("Messages", "Message"),
    list("QueueUrls", "QueueUrl"),
    list("queueUrls", "QueueUrl"),
    list("Results", "*ResultEntry"),
    list("Successful", "*ResultEntry"),
    ATTRIBUTES,
    MESSAGE_ATTRIBUTES,
    TAGS,
];

const ATTRIBUTES: Collection = map("Attributes", "Attribute", "Name");
const MESSAGE_ATTRIBUTES: Collection = map("MessageAttributes", "MessageAttribute", "Name");
const TAGS: Collection = map("Tags", "Tag", "Key");

/// The parameters that JSON writes as numbers.
pub(super) const NUMBERS: &[&str] = &[
    "DelaySeconds",
    "MaxNumberOfMessages",
    "MaxNumberOfMessagesPerSecond",
    "MaxResults",
    "VisibilityTimeout",
    "WaitTimeSeconds",
];

impl Collection {
    pub fn singular(&self, operation: &str) -> String {
        self.singular.replace('*', operation)
    }
}
