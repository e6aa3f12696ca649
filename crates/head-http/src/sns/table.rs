// SPDX-License-Identifier: Apache-2.0
//! Every action and attribute that SNS defines, with its effect here.
//!
//! Invariant: a request can name nothing that these tables lack. `docs/user/sns.md` prints the tables, and
//! `polylog/tests/it/head_http/sns.rs` demands a proof for each entry that acts.
//! Must not know: where a value is stored. Source: Amazon SNS API Reference, version 2010-03-31.

use super::wire::{Outcome, SnsError};
use crate::sqs::wire::is_text;
use contract::support::Support::{self, Harmless, Implemented, Refused};
use std::ops::RangeInclusive;

/// The longest text of an attribute.
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// In the table, this word stands for each of [`ENDPOINT_TYPES`].
pub const ANY_ENDPOINT: &str = "ENDPOINT";
const ENDPOINT_TYPES: [&str; 5] = ["Application", "Firehose", "HTTP", "Lambda", "SQS"];

/// One attribute.
pub struct Attribute {
    pub name: &'static str,
    pub values: Values,
    pub support: Support,
}

/// The values that a client may give an attribute. The empty text always restores the default.
pub enum Values {
    Number(RangeInclusive<usize>),
    /// One of two words, of which the first is the default.
    Word([&'static str; 2]),
    /// A text or a JSON document.
    Text,
    ReadOnly,
}

pub(super) const FIFO_TOPIC: &str = "FifoTopic";
pub(super) const CONTENT_BASED: &str = "ContentBasedDeduplication";
pub(super) const SCOPE: &str = "FifoThroughputScope";
pub(super) const MESSAGE_BYTES: &str = "MaximumMessageSize";
pub(super) const MESSAGE_BYTES_DEFAULT: usize = 256 * 1024;
pub(super) const POLICY: &str = "Policy";
pub(super) const FILTER_POLICY: &str = "FilterPolicy";
pub(super) const FILTER_SCOPE: &str = "FilterPolicyScope";
pub(super) const FILTER_SCOPES: [&str; 2] = ["MessageAttributes", "MessageBody"];
pub(super) const RAW: &str = "RawMessageDelivery";
pub(super) const REDRIVE_POLICY: &str = "RedrivePolicy";

const SWITCH: Values = Values::Word(["false", "true"]);
const NO_DELIVERY_POLICY: Support =
    Refused("A webhook has its own retries. Change their number and the rate with `polylog webhook create NAME`.");
const NO_FEEDBACK: Support =
    Refused("Polylog writes no logs to CloudWatch. See `polylog webhook attempts` and `polylog trigger show`.");
const NO_REPLAY: Support =
    Refused("A topic keeps its messages for its retention anyway. Send them again with `polylog trigger replay`.");

/// The actions, each row with spaces between its names.
pub static ACTIONS: &[(&str, Support)] = &[
    ("CreateTopic DeleteTopic ListTopics", Implemented("The topic `NAME` is Polylog's topic `sns.NAME`.")),
    ("GetTopicAttributes SetTopicAttributes", Implemented("The attributes are settings of that topic.")),
    ("TagResource UntagResource ListTagsForResource", Implemented("The tags are settings of that topic.")),
    ("Publish PublishBatch", Implemented("The answer comes once the topic has the message durably.")),
    ("Subscribe Unsubscribe", Implemented("The protocols are `sqs`, `http` and `https`.")),
    ("ConfirmSubscription", Implemented("A visit to the `SubscribeURL` needs no credentials.")),
    ("GetSubscriptionAttributes SetSubscriptionAttributes", Implemented("The attributes are part of the trigger.")),
    ("ListSubscriptions ListSubscriptionsByTopic", Implemented("A list has the triggers that the user may see.")),
    ("GetCallerIdentity", Implemented("This action of STS names the account from which clients build their ARNs.")),
    (
        "AddPermission RemovePermission",
        Refused("Polylog's own permissions decide. Set them with `polylog permission`."),
    ),
    (
        "GetDataProtectionPolicy PutDataProtectionPolicy",
        Refused("Polylog does not search messages for sensitive data. Mask such data in the publisher."),
    ),
    (
        "CheckIfPhoneNumberIsOptedOut CreateSMSSandboxPhoneNumber DeleteSMSSandboxPhoneNumber GetSMSAttributes \
         GetSMSSandboxAccountStatus ListOriginationNumbers ListPhoneNumbersOptedOut ListSMSSandboxPhoneNumbers \
         OptInPhoneNumber SetSMSAttributes VerifySMSSandboxPhoneNumber",
        Refused("Polylog sends no SMS. Subscribe an HTTP endpoint that calls a provider."),
    ),
    (
        "CreatePlatformApplication CreatePlatformEndpoint DeleteEndpoint DeletePlatformApplication \
         GetEndpointAttributes GetPlatformApplicationAttributes ListEndpointsByPlatformApplication \
         ListPlatformApplications SetEndpointAttributes SetPlatformApplicationAttributes",
        Refused("Polylog sends no push notifications. Subscribe an HTTP endpoint that calls a provider."),
    ),
];

pub static OF_TOPICS: &[Attribute] = &[
    row(FIFO_TOPIC, SWITCH, Implemented("The topic has one partition, and needs a group and a deduplication id.")),
    row(CONTENT_BASED, SWITCH, Implemented("In a FIFO topic, the body's hash is the default deduplication id.")),
    row(
        SCOPE,
        Values::Word(["Topic", "MessageGroup"]),
        Implemented("In a FIFO topic, a deduplication id counts within this scope. Neither value limits a rate."),
    ),
    row(
        MESSAGE_BYTES,
        Values::Number(1024..=1 << 20),
        Implemented("A larger message or batch fails. The default is 262144."),
    ),
    row("DisplayName", Values::Text, Harmless("The name is stored. Only e-mails and SMS would show it.")),
    row(
        POLICY,
        Values::Text,
        Harmless(
            "The policy is stored. Only Polylog's permissions decide, so a user without a permission gets \
             `AuthorizationError`, and a policy with a `Deny` is refused.",
        ),
    ),
    row("DeliveryPolicy", Values::Text, NO_DELIVERY_POLICY),
    row("ArchivePolicy", Values::Text, NO_REPLAY),
    row(
        "KmsMasterKeyId",
        Values::Text,
        Refused("Polylog has no key for a single topic. Encrypt the whole broker with `encryption.key_file`."),
    ),
    row(
        "SignatureVersion",
        Values::Word(["1", "2"]),
        Refused("No message has AWS's signature. An HTTP request has a signature of Standard Webhooks."),
    ),
    row(
        "TracingConfig",
        Values::Word(["PassThrough", "Active"]),
        Refused("Polylog sends nothing to X-Ray. The publisher's trace header does reach SQS's receivers."),
    ),
    row("ENDPOINTSuccessFeedbackRoleArn", Values::Text, NO_FEEDBACK),
    row("ENDPOINTFailureFeedbackRoleArn", Values::Text, NO_FEEDBACK),
    row("ENDPOINTSuccessFeedbackSampleRate", Values::Number(0..=100), Harmless("Without a role, AWS logs nothing.")),
    row("TopicArn", Values::ReadOnly, Implemented("The ARN has the region of the request.")),
    row("Owner", Values::ReadOnly, Implemented("The account is always `000000000000`.")),
    row("SubscriptionsConfirmed", Values::ReadOnly, Implemented("Counts the subscriptions that the user may see.")),
    row("SubscriptionsPending", Values::ReadOnly, Implemented("Counts the subscriptions that the user may see.")),
    row("SubscriptionsDeleted", Values::ReadOnly, Harmless("Always 0, because a deleted subscription leaves nothing.")),
    row("EffectiveDeliveryPolicy", Values::ReadOnly, Harmless("Absent, like the `DeliveryPolicy`.")),
    row("BeginningArchiveTime", Values::ReadOnly, Harmless("Absent, like the `ArchivePolicy`.")),
];

pub static OF_SUBSCRIPTIONS: &[Attribute] = &[
    row(FILTER_POLICY, Values::Text, Implemented("The policy becomes the trigger's pattern, which has at most 4 KiB.")),
    row(FILTER_SCOPE, Values::Word(FILTER_SCOPES), Implemented("The policy applies to this part of a message.")),
    row(RAW, SWITCH, Implemented("The endpoint gets the bare body, and a queue gets the message attributes too.")),
    row(
        REDRIVE_POLICY,
        Values::Text,
        Implemented(
            "The named queue gets each message that a deleted or full queue does not take, or that an HTTP endpoint \
             has not taken after seven attempts, which take about a minute.",
        ),
    ),
    row("DeliveryPolicy", Values::Text, NO_DELIVERY_POLICY),
    row("ReplayPolicy", Values::Text, NO_REPLAY),
    row("SubscriptionRoleArn", Values::Text, Refused("Only Firehose needs a role. Subscribe a queue instead.")),
    row("SubscriptionArn", Values::ReadOnly, Implemented("The same topic and endpoint always give the same id.")),
    row("TopicArn", Values::ReadOnly, Implemented("The ARN has the region of the subscriber's request.")),
    row("Owner", Values::ReadOnly, Implemented("The account is always `000000000000`.")),
    row("Protocol", Values::ReadOnly, Implemented("As in `Subscribe`.")),
    row("Endpoint", Values::ReadOnly, Implemented("A URL hides its password, its query and its long segments.")),
    row("PendingConfirmation", Values::ReadOnly, Implemented("A pending subscription gets no notification.")),
    row("ConfirmationWasAuthenticated", Values::ReadOnly, Implemented("True for a queue, which needs no token.")),
    row("EffectiveDeliveryPolicy", Values::ReadOnly, Harmless("Absent, like the `DeliveryPolicy`.")),
    row("ReplayStatus", Values::ReadOnly, Harmless("Absent, like the `ReplayPolicy`.")),
];

const fn row(name: &'static str, values: Values, support: Support) -> Attribute {
    Attribute { name, values, support }
}

pub(super) fn action(name: &str) -> Option<(&'static str, Support)> {
    ACTIONS.iter().find_map(|(names, support)| Some((names.split(' ').find(|known| *known == name)?, *support)))
}

/// Returns a client's value in its usual spelling, or `None` for the default.
///
/// # Errors
/// The table lacks the name, or refuses the value.
pub(super) fn checked(table: &[Attribute], name: &str, value: &str) -> Outcome<Option<String>> {
    let general = ENDPOINT_TYPES.iter().find_map(|start| Some([ANY_ENDPOINT, name.strip_prefix(start)?].concat()));
    let attribute = table.iter().find(|it| it.name == general.as_deref().unwrap_or(name));
    let attribute =
        attribute.ok_or_else(|| SnsError::invalid("AttributeName", format!("Unknown attribute {name}.")))?;
    let invalid = |why: String| SnsError::invalid(name, why);
    let value = match &attribute.values {
        Values::ReadOnly => return Err(invalid("The attribute is read-only.".to_owned())),
        _ if value.is_empty() => None,
        Values::Word([default, _]) if value.eq_ignore_ascii_case(default) => None,
        Values::Word([_, other]) if value.eq_ignore_ascii_case(other) => Some((*other).to_owned()),
        Values::Word([default, other]) => return Err(invalid(format!("Must be {default} or {other}."))),
        Values::Number(range) => {
            let number = value.parse().ok().filter(|number| range.contains(number));
            let why = || invalid(format!("Must be between {} and {}.", range.start(), range.end()));
            Some(number.ok_or_else(why)?.to_string())
        }
        // An empty document is how AWS's clients remove a policy.
        Values::Text if value.trim() == "{}" && name.ends_with(POLICY) => None,
        Values::Text if value.len() <= TEXT_BYTES_MAX && is_text(value) => Some(value.to_owned()),
        Values::Text => return Err(invalid(format!("Must be a text of at most {TEXT_BYTES_MAX} bytes."))),
    };
    match attribute.support {
        Refused(why) if value.is_some() => Err(invalid(why.to_owned())),
        _ => Ok(value),
    }
}
