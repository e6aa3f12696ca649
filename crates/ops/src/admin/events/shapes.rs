// SPDX-License-Identifier: Apache-2.0
//! The requests and answers about triggers and webhooks.

use crate::admin::Fields;
use crate::admin::listing::Row;
use crate::admin::messages::Payload;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a definition, such as a trigger or a webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryState {
    /// The broker has paused the definition, for the cause in `reason`.
    Stopped,
    /// A webhook's latest request has failed, and events wait. Or a schedule's firing waits, for the cause in `reason`.
    Failing,
    /// A user has paused the definition.
    Paused,
    /// Events flow.
    Running,
    /// A schedule has no further firing.
    Finished,
}

/// Creates or changes a trigger. An absent field keeps its value. The caller becomes the owner.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTrigger {
    /// The topic whose new records the trigger reads. A new trigger needs this field, and a trigger keeps its topic.
    pub topic: Option<String>,
    /// A pattern in EventBridge's language, of at most 4 KiB. The default, `{}`, matches every event.
    pub pattern: Option<Fields>,
    /// One to five targets. A new trigger needs this field.
    pub targets: Option<Vec<TriggerTarget>>,
    /// Stores nothing, and tests the definition with the topic's newest records.
    pub dry_run: Option<bool>,
}

/// A receiver of a trigger's events. Name exactly one topic, queue, exchange or webhook.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerTarget {
    /// The topic that gets each event exactly once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The queue that gets each event exactly once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The message group of every event in the queue. By default the group is the event's key, and in a FIFO queue
    /// the events without a key share one group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The path to each event's message group, such as `$.data.customer`. Excludes `group`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_path: Option<String>,
    /// The exchange that routes each event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    /// The routing key for the exchange. By default each event keeps its own key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The webhook that posts each event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<String>,
    /// Replaces the event's data for this target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transform: Option<TriggerTransform>,
}

/// New data for an event. Give exactly one of `constant`, `path`, `template` and `sns`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerTransform {
    /// A JSON text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub constant: Option<String>,
    /// A part of the event, such as `$.data.order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A text in which `<name>` stands for the value at that name's path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// The template's names with their paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paths: Option<BTreeMap<String, String>>,
    /// The settings of an SNS subscription, as the JSON text that `Subscribe` writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sns: Option<String>,
}

/// The result of saving a trigger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SavedTrigger {
    /// False if the trigger existed before, or after a dry run.
    pub created: bool,
    /// The results of a dry run; else empty.
    pub events: Vec<TestedEvent>,
}

/// Sends the matching events of a topic to targets. The counts begin when the namespace's shard opens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trigger {
    /// The name.
    pub name: String,
    /// The topic that the trigger reads.
    pub topic: String,
    /// The pattern.
    pub pattern: Fields,
    /// The targets.
    pub targets: Vec<TriggerTarget>,
    /// The state.
    pub state: DeliveryState,
    /// The reason of a pause.
    pub reason: Option<String>,
    /// The user whose current rights apply; null for the owner of the data directory.
    pub owner: Option<String>,
    /// The topic's records that the trigger has not read yet; null while a shard does not answer.
    pub backlog: Option<u64>,
    /// The records that the latest replay has still to read.
    pub replaying: u64,
    /// The events that have matched the pattern.
    pub matched: u64,
    /// The copies that targets have taken.
    pub delivered: u64,
    /// The copies that have become dead letters.
    pub dead: u64,
    /// The records that retention removed before the trigger had read them.
    pub lost: u64,
    /// The time of the latest such loss, in milliseconds since 1970. For a paused trigger, the loss goes on now.
    pub lost_at_ms: Option<u64>,
    /// The dead letters that wait in the queue `trigger.NAME.dead`.
    pub dead_letters: u64,
    /// The time of the latest match, in milliseconds since 1970.
    pub matched_at_ms: Option<u64>,
    /// The reason of the latest dead letter, loss or delay.
    pub last_error: Option<String>,
    /// The time of that error, in milliseconds since 1970.
    pub last_error_ms: Option<u64>,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Milliseconds since 1970.
    pub changed_at_ms: u64,
}

/// Tests a trigger. The test sends nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerTest {
    /// A CloudEvent in structured mode, or the body of a plain record. By default the topic's newest records serve.
    pub event: Option<Fields>,
    /// The number of the newest records, from 1 to 20. The default is 5.
    pub count: Option<u32>,
    /// Tries this pattern in place of the trigger's own.
    pub pattern: Option<Fields>,
}

/// The results of a test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TestedEvents {
    /// The newest event comes first.
    pub events: Vec<TestedEvent>,
}

/// The fate that a trigger would give one event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TestedEvent {
    /// The record's partition; null for a sample.
    pub partition: Option<u32>,
    /// The record's offset; null for a sample.
    pub offset: Option<u64>,
    /// The event in structured mode, as patterns and transforms read it. The text is cut at 4 KiB.
    pub event: Payload,
    /// The pattern matches.
    pub matched: bool,
    /// The reason why the pattern has no verdict.
    pub error: Option<String>,
    /// One entry for each target if the pattern matches; else empty.
    pub outputs: Vec<TargetOutput>,
}

/// The data that one target would get.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TargetOutput {
    /// The target's kind and name, such as `webhook shop`.
    pub target: String,
    /// The data, cut at 4 KiB; null if the transform fails.
    pub data: Option<Payload>,
    /// The reason why the transform or the path to the message group fails. The copy would become a dead letter.
    pub error: Option<String>,
}

/// Pauses a trigger or a webhook.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPause {
    /// A note for other users, cut at 256 bytes.
    pub reason: Option<String>,
}

/// Chooses the user with whose rights a trigger or a webhook acts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOwner {
    /// The default is the caller. Only an administrator names another user.
    pub user: Option<String>,
}

/// Makes a trigger read its topic again.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerReplay {
    /// The timestamp of the first record, in milliseconds since 1970. 0 is the topic's start.
    pub from_ms: i64,
}

/// The form of a webhook's requests, as CloudEvents' HTTP binding names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WebhookMode {
    /// The body is the data, and the attributes are headers.
    Binary,
    /// The body is the whole event as JSON.
    Structured,
}

/// Creates or changes a webhook. An absent field keeps its value. The caller becomes the owner.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewWebhook {
    /// The `http` or `https` address. A new webhook needs this field.
    pub url: Option<String>,
    /// `whsec_` and the base64 of 24 to 64 bytes. A new webhook without a secret gets a random one.
    pub secret: Option<String>,
    /// Up to 16 further headers, such as `Authorization`. The headers replace all earlier ones.
    pub headers: Option<BTreeMap<String, String>>,
    /// The default is `binary`.
    pub mode: Option<WebhookMode>,
    /// Events with the same key leave one after the other. The default is false.
    pub ordered: Option<bool>,
    /// The topic for a CloudEvent in the endpoint's answer. The empty text, the default, ignores such events.
    pub reply_topic: Option<String>,
    /// Requests in a second. 0, the default, sets no limit.
    pub rate_max: Option<u32>,
    /// Requests at the same time, from 1 to 256. The default is 16.
    pub in_flight_max: Option<u32>,
    /// The time that the endpoint has for its answer, at most 5 minutes. The default is 15 seconds.
    pub timeout_ms: Option<u64>,
    /// An older event becomes a dead letter. The default is 24 hours.
    pub age_ms_max: Option<u64>,
    /// The webhook's queue refuses events beyond this size. The default is 1 GiB.
    pub queue_bytes_max: Option<u64>,
    /// An event becomes a dead letter after this many attempts. 0, the default, sets no limit.
    pub attempts_max: Option<u32>,
    /// The names of up to 16 headers of the record that a request gets too. The names replace all earlier ones.
    pub forwarded_headers: Option<Vec<String>>,
    /// Each request carries an access token from this address. Answers show the address. The empty text ends OAuth.
    pub oauth_token_url: Option<String>,
    /// The client id for the token request.
    pub oauth_client_id: Option<String>,
    /// The client secret. Each change of `url` or of another field of OAuth needs this field again.
    pub oauth_client_secret: Option<String>,
    /// The scopes for the token request. They replace all earlier ones.
    pub oauth_scopes: Option<Vec<String>>,
    /// An existing queue for the dead letters. The empty text, the default, stands for `webhook.NAME.dead`.
    pub dead_letter_queue: Option<String>,
}

/// The result of saving a webhook, or of a rotation.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SavedWebhook {
    /// False if the webhook existed before.
    pub created: bool,
    /// The secret, if the broker has made one. No later answer shows the secret.
    pub secret: Option<String>,
}

/// Gives a webhook a new secret.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookRotation {
    /// `whsec_` and the base64 of 24 to 64 bytes, or an inbound webhook's secret. By default the broker makes a secret.
    pub secret: Option<String>,
    /// The old secret signs too for this long, at most 30 days. The default is 24 hours.
    pub overlap_ms: Option<u64>,
}

/// Posts the events of its queue to an address. The counts begin when the namespace's shard opens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Webhook {
    /// The name.
    pub name: String,
    /// The address. `…` stands for a user with a password, and for a query.
    pub url: String,
    /// The names of the further headers. No answer shows their values.
    pub headers: Vec<String>,
    /// The form of the requests.
    pub mode: WebhookMode,
    /// Events with the same key leave one after the other.
    pub ordered: bool,
    /// The topic for a CloudEvent in the endpoint's answer.
    pub reply_topic: Option<String>,
    /// Requests in a second; null for no limit.
    pub rate_max: Option<u32>,
    /// Requests at the same time.
    pub in_flight_max: u32,
    /// The time that the endpoint has for its answer.
    pub timeout_ms: u64,
    /// An older event becomes a dead letter.
    pub age_ms_max: u64,
    /// The webhook's queue refuses events beyond this size.
    pub queue_bytes_max: u64,
    /// An event becomes a dead letter after this many attempts; null for no limit.
    pub attempts_max: Option<u32>,
    /// The names of the record's headers that a request gets too.
    #[serde(default)]
    pub forwarded_headers: Vec<String>,
    /// The address from which the webhook gets its access tokens; null without OAuth.
    pub oauth_token_url: Option<String>,
    /// The client id for the token request. No answer shows the client secret.
    pub oauth_client_id: Option<String>,
    /// The scopes for the token request.
    #[serde(default)]
    pub oauth_scopes: Vec<String>,
    /// The queue that gets the dead letters in place of `webhook.NAME.dead`.
    pub dead_letter_queue: Option<String>,
    /// The previous secret signs too until this time, in milliseconds since 1970.
    pub previous_secret_until_ms: Option<u64>,
    /// The state.
    pub state: DeliveryState,
    /// The reason of a pause.
    pub reason: Option<String>,
    /// The user whose current rights apply; null for the owner of the data directory.
    pub owner: Option<String>,
    /// The events in the queue `webhook.NAME`: waiting, in flight, or due for a retry.
    pub backlog: u64,
    /// The size of those events.
    pub backlog_bytes: u64,
    /// The dead letters that wait in the queue `webhook.NAME.dead`.
    pub dead_letters: u64,
    /// The requests that got a status of 2xx.
    pub delivered: u64,
    /// All other requests.
    pub failed: u64,
    /// The events that the endpoint has rejected for good.
    pub dead: u64,
    /// The events that have reached the reply topic.
    pub replies: u64,
    /// The duration of all requests together.
    pub took_ms: u64,
    /// The failures since the last success.
    pub failure_streak: u32,
    /// The latest request.
    pub last_attempt: Option<WebhookAttempt>,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Milliseconds since 1970.
    pub changed_at_ms: u64,
}

/// One request to an endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookAttempt {
    /// The request's start, in milliseconds since 1970.
    pub at_ms: u64,
    /// The header `webhook-id`, which all attempts of one event share.
    pub id: String,
    /// The event's attribute `id`, cut at 128 bytes.
    pub event_id: String,
    /// 1 for an event's first attempt.
    pub number: u32,
    /// The status of the answer; null without an answer.
    pub status: Option<u16>,
    /// The reason of a failure.
    pub error: Option<String>,
    /// The duration.
    pub took_ms: u64,
    /// The consequence.
    pub outcome: AttemptOutcome,
}

/// The consequence of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    /// The endpoint has the event.
    Delivered,
    /// The webhook tries again later.
    Retried,
    /// The event is a dead letter.
    Dead,
    /// The webhook has stopped, and keeps the event.
    Stopped,
}

/// A webhook's latest requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookAttempts {
    /// At most 100, the latest first. A restart or a take-over empties the list.
    pub attempts: Vec<WebhookAttempt>,
}

/// A test event in a webhook's queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookTest {
    /// The `id` of the event, whose type is `polylog.test`.
    pub id: String,
    /// The time at which the event entered the queue, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Row for Trigger {
    const PLURAL: &'static str = "triggers";
    const KEY: &'static [&'static str] = &["name"];
}

impl Row for Webhook {
    const PLURAL: &'static str = "webhooks";
    const KEY: &'static [&'static str] = &["name"];
}

impl WebhookAttempt {
    /// The error, unless the error only repeats the status.
    pub fn detail(&self) -> Option<&str> {
        self.error.as_deref().filter(|error| self.status.is_none_or(|status| !error.ends_with(&status.to_string())))
    }
}

impl DeliveryState {
    /// The name in `/v1` and in the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            DeliveryState::Stopped => "stopped",
            DeliveryState::Failing => "failing",
            DeliveryState::Paused => "paused",
            DeliveryState::Running => "running",
            DeliveryState::Finished => "finished",
        }
    }
}
