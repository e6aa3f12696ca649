// SPDX-License-Identifier: Apache-2.0
//! Every attribute that SQS defines for a queue or a send, with its values and its effect here.
//!
//! Invariant: a request can set or ask for no name that these tables lack. `docs/user/sqs.md` prints the tables, and
//! `polylog/tests/it/head_http/sqs.rs` demands a proof for each entry that acts.
//! Must not know: where a value is stored. Source: Amazon SQS API Reference, `GetQueueAttributes` and `SendMessage`.

use contract::support::Support::{self, Harmless, Implemented, Refused};
use std::ops::RangeInclusive;

/// One attribute.
pub struct Attribute {
    pub name: &'static str,
    pub values: Values,
    pub support: Support,
}

/// The values that a client may give an attribute.
pub enum Values {
    Number(Number),
    /// A number that a queue shows only once a client has set it. The empty text removes the attribute.
    OptionalNumber(Number),
    /// One of two words, of which the first is the default. Only a FIFO queue has the attribute.
    FifoWord([&'static str; 2]),
    /// `true` or `false`.
    Switch,
    /// A text or a JSON document. The empty text removes the attribute.
    Text,
    ReadOnly,
}

/// An attribute that is a whole number.
pub struct Number {
    pub(super) name: &'static str,
    pub range: RangeInclusive<u64>,
    pub default: u64,
}

pub(super) const DELAY_S: Number = Number { name: "DelaySeconds", range: 0..=900, default: 0 };
pub(super) const MESSAGE_BYTES: Number = Number { name: "MaximumMessageSize", range: 1024..=1 << 20, default: 1 << 20 };
pub(super) const WAIT_S: Number = Number { name: "ReceiveMessageWaitTimeSeconds", range: 0..=20, default: 0 };
pub(super) const VISIBILITY_S: Number = Number { name: "VisibilityTimeout", range: 0..=43_200, default: 30 };
pub(super) const RETENTION_S: Number =
    Number { name: "MessageRetentionPeriod", range: 60..=1_209_600, default: 345_600 };
const KEY_REUSE_S: Number = Number { name: "KmsDataKeyReusePeriodSeconds", range: 60..=86_400, default: 300 };

pub(super) const FIFO_QUEUE: &str = "FifoQueue";
pub(super) const CONTENT_BASED: &str = "ContentBasedDeduplication";
pub(super) const SCOPE: &str = "DeduplicationScope";
pub(super) const THROUGHPUT: &str = "FifoThroughputLimit";
pub(super) const POLICY: &str = "Policy";
pub(super) const REDRIVE_POLICY: &str = "RedrivePolicy";
pub(super) const REDRIVE_ALLOW_POLICY: &str = "RedriveAllowPolicy";
pub(super) const ENCRYPTS: &str = "SqsManagedSseEnabled";
pub(super) const ARN: &str = "QueueArn";
pub(super) const CREATED: &str = "CreatedTimestamp";
pub(super) const MODIFIED: &str = "LastModifiedTimestamp";
pub(super) const VISIBLE_COUNT: &str = "ApproximateNumberOfMessages";
pub(super) const IN_FLIGHT_COUNT: &str = "ApproximateNumberOfMessagesNotVisible";
pub(super) const DELAYED_COUNT: &str = "ApproximateNumberOfMessagesDelayed";
pub(super) const TRACE_HEADER: &str = "AWSTraceHeader";

/// The attributes of a queue.
pub static OF_QUEUES: &[Attribute] = &[
    number(DELAY_S, Implemented("A message that is sent over SQS stays hidden this long.")),
    number(MESSAGE_BYTES, Implemented("A larger send over SQS fails.")),
    number(RETENTION_S, Implemented("The queue drops a message this long after its arrival in that queue.")),
    number(WAIT_S, Implemented("A receive without `WaitTimeSeconds` waits this long.")),
    number(VISIBILITY_S, Implemented("A received message stays hidden this long.")),
    row(
        REDRIVE_POLICY,
        Values::Text,
        Implemented("The receive after `maxReceiveCount` moves a message to the other queue."),
    ),
    row(
        REDRIVE_ALLOW_POLICY,
        Values::Text,
        Implemented("Only the allowed queues can choose this queue for dead letters."),
    ),
    row(FIFO_QUEUE, Values::Switch, Implemented("The queue orders each message group, and drops repeats.")),
    row(
        CONTENT_BASED,
        Values::FifoWord(["false", "true"]),
        Implemented("The body's hash is the default deduplication id."),
    ),
    row(
        SCOPE,
        Values::FifoWord(["queue", "messageGroup"]),
        Implemented("A deduplication id counts within this scope."),
    ),
    row(
        THROUGHPUT,
        Values::FifoWord(["perQueue", "perMessageGroupId"]),
        Harmless("Neither value limits a queue. Only quotas limit rates."),
    ),
    row(
        POLICY,
        Values::Text,
        Harmless(
            "The policy is stored. Only Polylog's permissions decide, so a user without a permission gets \
             `AccessDenied`, and a policy with a `Deny` is refused.",
        ),
    ),
    row(
        ENCRYPTS,
        Values::Switch,
        Implemented(
            "A broker with encryption at rest encrypts every queue, even with `false`, and `true` is its default. \
             Any other broker refuses `true`.",
        ),
    ),
    row(
        "KmsMasterKeyId",
        Values::Text,
        Refused("Polylog has no key for a single queue. Encrypt the whole broker with `encryption.key_file`."),
    ),
    row(KEY_REUSE_S.name, Values::OptionalNumber(KEY_REUSE_S), Harmless("No queue has a key in KMS.")),
    row(ARN, Values::ReadOnly, Implemented("The ARN has the region of the request.")),
    row(CREATED, Values::ReadOnly, Implemented("Only a queue that SQS has created has this time.")),
    row(MODIFIED, Values::ReadOnly, Implemented("`SetQueueAttributes` renews this time.")),
    row(VISIBLE_COUNT, Values::ReadOnly, Implemented("The count is exact.")),
    row(IN_FLIGHT_COUNT, Values::ReadOnly, Implemented("The count is exact.")),
    row(DELAYED_COUNT, Values::ReadOnly, Implemented("The count is exact.")),
];

/// The message system attributes of a send.
pub static OF_SENDS: &[Attribute] =
    &[row(TRACE_HEADER, Values::Text, Implemented("A receiver over SQS gets the value among the system attributes."))];

const fn row(name: &'static str, values: Values, support: Support) -> Attribute {
    Attribute { name, values, support }
}

const fn number(number: Number, support: Support) -> Attribute {
    row(number.name, Values::Number(number), support)
}

pub(super) fn find(table: &'static [Attribute], name: &str) -> Option<&'static Attribute> {
    table.iter().find(|attribute| attribute.name == name)
}
