// SPDX-License-Identifier: Apache-2.0
//! Triggers and webhooks, as their owners define them.
//!
//! Owns: their fields, their bounds, their queues, and the rights that they need.
//! Must not know: cursors, requests, or how an event travels.
//!
//! Notes hold these types as JSON (`coordinator/store.rs`), so a field keeps its name, and a new field has a default.

use crate::group::MessageGroup;
use crate::transform::{Transform, TransformError};
use borsh::{BorshDeserialize, BorshSerialize};
use contract::sns::Delivery;
use core::net::IpAddr;
use kernel::Ctx;
use kernel::api::extension;
use kernel::api::origin::Origin;
use kernel::api::queue::{DeadLetter, QueueSettings};
use kernel::auth::{Access, Action, Principal, Resource};
use kernel::ledger::queue::{Overflow, Settings};
use model::shares::SharedLimit;
use model::{ConnectionId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io;
use std::sync::Arc;

/// The coordinator's number within a shard. Part of the on-disk format.
pub const EVENTS: u8 = 152;
/// Marks the records that the router and the sender write. The number is stored and never changes.
pub const ORIGIN: Origin = Origin::of_head(EVENTS);

pub use model::fanout::HOPS_MAX;

pub const NAME_BYTES_MAX: usize = 128;
pub const TARGETS_MAX: usize = 5;
pub const TRIGGERS_PER_TOPIC_MAX: SharedLimit = SharedLimit::new(300);
/// A namespace has at most this many definitions of each kind.
pub const PER_NAMESPACE_MAX: SharedLimit = SharedLimit::new(2_000);
/// A larger topic takes no new trigger, and pauses its triggers.
pub const PARTITIONS_MAX: usize = 1_024;
/// A queue of dead letters drops its oldest letters beyond this size, and counts the drops.
pub const DEAD_BYTES_MAX: u64 = 1 << 30;
/// The bound of a webhook's URL, and of each sealed text.
pub const TEXT_BYTES_MAX: usize = 16 * 1024;
/// The bound of each part of a webhook's OAuth client.
pub const OAUTH_BYTES_MAX: usize = 4 * 1024;
pub const IN_FLIGHT_MAX: u32 = 256;
pub const TIMEOUT_MS_MAX: u64 = 5 * 60 * 1_000;

/// The sender gives old records up, because only its dead letters keep their `webhook-id`. The queue's TTL stamps each
/// arrival, and ends the records of a webhook that stays paused this much longer.
const UNSENT_GRACE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
const DEAD_SUFFIX: &str = ".dead";
/// The longest routing key that every protocol can carry.
const KEY_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Kind {
    Trigger,
    Webhook,
    /// Needs format 5.
    Schedule,
    /// Needs format 5.
    InboundWebhook,
}

/// Sends the matching events of a topic to targets.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Trigger {
    pub name: String,
    pub topic: String,
    /// JSON in EventBridge's language.
    pub pattern: String,
    /// One to [`TARGETS_MAX`].
    pub targets: Vec<Target>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Target {
    pub to: Destination,
    pub transform: Option<TransformText>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    Topic(String),
    Queue(String),
    /// Without `key`, each event keeps its own routing key.
    Exchange {
        name: String,
        key: Option<String>,
    },
    Webhook(String),
    /// A queue whose copies get their message group as their key. Needs format 5.
    GroupedQueue {
        name: String,
        group: MessageGroup,
    },
}

/// The source of a [`Transform`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransformText {
    Constant(String),
    Path(String),
    Template {
        paths: Vec<(String, String)>,
        template: String,
    },
    /// The JSON of an SNS subscription's [`Delivery`]. Needs format 5.
    Sns(String),
}

/// Posts the records of its queue to a URL. The signing secrets and the headers are apart, in [`Secrets`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub name: String,
    pub url: String,
    pub mode: Mode,
    /// Records with the same key leave one after the other.
    pub is_ordered: bool,
    /// The topic for a CloudEvent in the endpoint's answer.
    pub reply_topic: Option<String>,
    /// Requests in a second.
    pub rate_max: Option<u32>,
    /// 1 to [`IN_FLIGHT_MAX`].
    pub in_flight_max: u32,
    /// 1 to [`TIMEOUT_MS_MAX`].
    pub timeout_ms: u64,
    /// An older record becomes a dead letter.
    pub age_ms_max: u64,
    /// The queue refuses records beyond this size.
    pub queue_bytes_max: u64,
    /// A record whose request fails for this many times becomes a dead letter. Needs format 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts_max: Option<u32>,
    /// The lowercase names of the record's headers that a request gets too. Needs format 5.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwarded_headers: Vec<String>,
    /// Takes the dead letters in place of `webhook.NAME.dead`. Needs format 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_queue: Option<String>,
    /// Each request carries an access token of this client. Needs format 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<Box<OAuthClient>>,
}

/// The client credentials of OAuth 2.0.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct OAuthClient {
    pub token_url: String,
    pub id: String,
    pub scopes: Vec<String>,
    /// Opens under [`Secrets::OAUTH`]. `None` in a status, and in a change that keeps the stored secret.
    pub secret: Option<Sealed>,
}

/// The content mode of CloudEvents' HTTP binding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    #[default]
    Binary,
    Structured,
}

/// A text that the master key has sealed.
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Sealed(pub String);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Secrets {
    /// Opens, under [`Secrets::SIGNING`], to `whsec_` and the base64 of the key.
    pub current: Sealed,
    /// The secret before a rotation, and the wall-clock time in milliseconds until which that secret signs too.
    pub previous: Option<(Sealed, u64)>,
    /// Each name with its value, which opens under [`Secrets::HEADER`].
    pub headers: Vec<(String, Sealed)>,
    /// The user who has given the headers. Another user can take the webhook over, so the owner proves nothing.
    #[serde(default)]
    pub headers_giver: Option<String>,
}

/// The user in whose name a trigger or a webhook acts.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Owner {
    /// `None` for the operator, who has no account and every right.
    pub user: Option<String>,
    /// The address of the defining request, for rules with a source.
    pub address: Option<IpAddr>,
}

/// The reason why a trigger or a webhook does nothing.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Pause {
    pub cause: Cause,
    /// A sentence without its full stop. May be empty for [`Cause::User`].
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A user has asked for the pause.
    User,
    /// The endpoint has answered 410.
    Endpoint,
    /// The pause ends with a new owner.
    OwnerDeleted,
    /// The owner lacks a right. The pause ends by itself with that right.
    Rights,
    /// The topic is deleted, or has more than [`PARTITIONS_MAX`] partitions. Never stored.
    Topic,
    /// This site is not the namespace's home. The pause ends with a promotion.
    Mirror,
}

impl Kind {
    /// The other kinds have no queues. The rights on the name [`Kind::queue`] guard their definitions all the same.
    pub fn has_queues(self) -> bool {
        matches!(self, Kind::Trigger | Kind::Webhook)
    }

    /// `trigger.NAME` takes redriven dead letters. `webhook.NAME` holds the records that wait for the endpoint.
    pub fn queue(self, name: &str) -> String {
        format!("{self}.{name}")
    }

    pub fn dead_queue(self, name: &str) -> String {
        format!("{self}.{name}{DEAD_SUFFIX}")
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Kind::Trigger => "trigger",
            Kind::Webhook => "webhook",
            Kind::Schedule => "schedule",
            Kind::InboundWebhook => "inbound-webhook",
        })
    }
}

/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if name.len() > NAME_BYTES_MAX || !is_plain || !name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return Err(format!("a name is a letter or digit, then up to {} of these or . _ -", NAME_BYTES_MAX - 1));
    }
    if name.ends_with(DEAD_SUFFIX) {
        return Err(format!("a name must not end in {DEAD_SUFFIX}, which marks the queues of dead letters"));
    }
    Ok(())
}

/// The settings of both kinds' queues of dead letters.
pub fn dead_queue_settings() -> QueueSettings {
    let ledger = Arc::new(Settings { bytes_max: Some(DEAD_BYTES_MAX), ..Settings::default() });
    QueueSettings { ledger, ..QueueSettings::default() }
}

impl Trigger {
    /// The settings of `trigger.NAME`. A redrive stops at the limit, and leaves the other letters where they are.
    pub fn queue_settings() -> QueueSettings {
        let ledger = Settings { bytes_max: Some(DEAD_BYTES_MAX), overflow: Overflow::Reject, ..Settings::default() };
        QueueSettings { ledger: Arc::new(ledger), ..QueueSettings::default() }
    }

    /// The first right that the trigger needs and `ctx` lacks, such as `read topic orders`.
    pub fn missing_right(&self, ctx: &Ctx) -> Option<String> {
        if !ctx.allows_topic(&self.topic, Action::Read) {
            return Some(format!("read topic {}", self.topic));
        }
        let fallback = self.fallback();
        self.targets.iter().chain(&fallback).find_map(|target| target.to.missing_right(ctx))
    }

    /// `None` unless the trigger is an SNS subscription, which has exactly one target.
    pub fn sns_delivery(&self) -> Option<Delivery> {
        let [Target { transform: Some(TransformText::Sns(json)), .. }] = &self.targets[..] else { return None };
        serde_json::from_str(json).ok()
    }

    /// The queue of a subscription's redrive policy. It gets the copies that the target refuses, and has the index
    /// behind that target. Only a copy that both refuse becomes the trigger's own dead letter.
    pub fn fallback(&self) -> Option<Target> {
        let to = Destination::Queue(self.sns_delivery()?.dead_letter_queue?);
        Some(Target { to, transform: self.targets[0].transform.clone() })
    }
}

impl Destination {
    /// The queue that receives the events, if the destination is a queue or a webhook.
    pub fn queue(&self) -> Option<String> {
        match self {
            Destination::Queue(name) | Destination::GroupedQueue { name, .. } => Some(name.clone()),
            Destination::Webhook(name) => Some(Kind::Webhook.queue(name)),
            Destination::Topic(_) | Destination::Exchange { .. } => None,
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Topic(name) | Self::Queue(name) | Self::Webhook(name) => name,
            Self::Exchange { name, .. } | Self::GroupedQueue { name, .. } => name,
        }
    }

    /// # Errors
    /// The name is empty, or the routing key is too long.
    pub fn check(&self) -> Result<(), String> {
        if self.name().is_empty() {
            return Err("a target needs a name".to_owned());
        }
        if matches!(self, Destination::Exchange { key: Some(key), .. } if key.len() > KEY_BYTES_MAX) {
            return Err(format!("a routing key has at most {KEY_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// The right to write here, such as `write queue jobs`, if `ctx` lacks that right.
    pub fn missing_right(&self, ctx: &Ctx) -> Option<String> {
        (!self.is_writable(ctx)).then(|| format!("write {self}"))
    }

    /// The topic of a queue's name also gets the queue's records, and only a topic's right heeds limits on keys.
    fn is_writable(&self, ctx: &Ctx) -> bool {
        let namespace = ctx.namespace;
        let queue = self.queue();
        let resource = match (self, queue.as_deref()) {
            (_, Some(name)) => Resource::Queue { namespace, name },
            (Destination::Exchange { name, key: Some(key) }, _) => {
                Resource::Key { namespace, topic: name, key: key.as_bytes() }
            }
            _ => Resource::Topic { namespace, name: self.name() },
        };
        ctx.allows(resource, Action::Write) && queue.as_deref().is_none_or(|name| ctx.allows_topic(name, Action::Write))
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = match self {
            Destination::Topic(_) => "topic",
            Destination::Queue(_) | Destination::GroupedQueue { .. } => "queue",
            Destination::Exchange { .. } => "exchange",
            Destination::Webhook(_) => "webhook",
        };
        write!(out, "{noun} {}", self.name())
    }
}

impl TransformText {
    /// # Errors
    /// The text is no valid transform.
    pub fn compile(&self) -> Result<Transform, TransformError> {
        match self {
            TransformText::Constant(json) => Transform::constant(json),
            TransformText::Path(path) => Transform::path(path),
            TransformText::Template { paths, template } => Transform::template(paths, template),
            TransformText::Sns(json) => Transform::sns(json),
        }
    }
}

impl Webhook {
    /// A webhook with the default settings.
    pub fn new(name: &str, url: &str) -> Webhook {
        Webhook {
            name: name.to_owned(),
            url: url.to_owned(),
            mode: Mode::Binary,
            is_ordered: false,
            reply_topic: None,
            rate_max: None,
            in_flight_max: 16,
            timeout_ms: 15_000,
            age_ms_max: 24 * 60 * 60 * 1_000,
            queue_bytes_max: 1 << 30,
            attempts_max: None,
            forwarded_headers: Vec::new(),
            oauth: None,
            dead_letter_queue: None,
        }
    }

    /// True if the webhook uses a setting that a node of format 4 does not know.
    pub fn needs_format_5(&self) -> bool {
        self.attempts_max.is_some()
            || !self.forwarded_headers.is_empty()
            || self.oauth.is_some()
            || self.dead_letter_queue.is_some()
    }

    /// The queue that gets the records which the sender gives up.
    pub fn dead_queue(&self) -> String {
        self.dead_letter_queue.clone().unwrap_or_else(|| Kind::Webhook.dead_queue(&self.name))
    }

    /// The settings of `webhook.NAME`.
    pub fn queue_settings(&self) -> QueueSettings {
        let ledger = Settings {
            ttl_ms: Some(self.age_ms_max.saturating_add(UNSENT_GRACE_MS)),
            bytes_max: Some(self.queue_bytes_max),
            overflow: Overflow::Reject,
            has_dead_letters: true,
            ..Settings::default()
        };
        let key = Some(Kind::Webhook.dead_queue(&self.name).as_bytes().into());
        let dead_letter = Some(DeadLetter { topic: "".into(), key });
        QueueSettings { ledger: Arc::new(ledger), dead_letter, ..QueueSettings::default() }
    }

    /// The first right that the webhook needs and `ctx` lacks, such as `write topic replies`.
    pub fn missing_right(&self, ctx: &Ctx) -> Option<String> {
        let name = &Kind::Webhook.queue(&self.name);
        if !ctx.allows(Resource::Queue { namespace: ctx.namespace, name }, Action::Read) {
            return Some(format!("read queue {name}"));
        }
        let dead = self.dead_letter_queue.clone().map(Destination::Queue);
        if let Some(closed) = dead.filter(|to| !to.is_writable(ctx)) {
            return Some(format!("write {closed}"));
        }
        let closed = self.reply_topic.as_ref().filter(|topic| !ctx.allows_topic(topic, Action::Write));
        closed.map(|topic| format!("write topic {topic}"))
    }

    /// # Errors
    /// The first setting that is out of its range.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        self.oauth.as_deref().map_or(Ok(()), OAuthClient::check)?;
        if self.dead_letter_queue.as_ref().is_some_and(|name| name.starts_with(&Kind::Webhook.queue(""))) {
            return Err("dead letters in a webhook's queue could go round in a circle".to_owned());
        }
        let ranges = [
            ("the length of the URL", self.url.len() as u64, TEXT_BYTES_MAX as u64),
            ("the number of requests in flight", self.in_flight_max.into(), IN_FLIGHT_MAX.into()),
            ("the timeout in milliseconds", self.timeout_ms, TIMEOUT_MS_MAX),
            ("the rate", self.rate_max.unwrap_or(1).into(), 1_000_000),
            ("the greatest number of attempts", self.attempts_max.unwrap_or(1).into(), 1_000_000),
            ("the greatest age in milliseconds", self.age_ms_max, 365 * 24 * 60 * 60 * 1_000),
            ("the queue's size in bytes", self.queue_bytes_max, 1 << 40),
        ];
        match ranges.into_iter().find(|(_, value, max)| !(1..=*max).contains(value)) {
            Some((setting, _, max)) => Err(format!("{setting} must be 1 to {max}")),
            None => Ok(()),
        }
    }
}

impl OAuthClient {
    /// Source: RFC 6749, section 3.3.
    fn check(&self) -> Result<(), String> {
        let is_scope_byte = |byte: u8| byte.is_ascii_graphic() && !b"\"\\".contains(&byte);
        if !self.scopes.iter().all(|scope| !scope.is_empty() && scope.bytes().all(is_scope_byte)) {
            return Err("an OAuth scope is a word without spaces and quotes".to_owned());
        }
        let lengths = [self.token_url.len(), self.id.len(), 1 + self.scopes.join(" ").len()];
        if !lengths.iter().all(|length| (1..=OAUTH_BYTES_MAX).contains(length)) {
            return Err(format!(
                "OAuth needs a token URL and a client id; they and the scopes fit {OAUTH_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

/// The fields of format 5 are an [`extension`] before `reply_topic`, so a webhook without them keeps its former bytes.
impl BorshSerialize for Webhook {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        BorshSerialize::serialize(&(&self.name, &self.url, self.mode, self.is_ordered), writer)?;
        let added = (self.attempts_max, &self.forwarded_headers, &self.oauth, &self.dead_letter_queue);
        extension::write(self.needs_format_5().then_some(added), writer)?;
        let limits = (self.rate_max, self.in_flight_max, self.timeout_ms, self.age_ms_max, self.queue_bytes_max);
        BorshSerialize::serialize(&(&self.reply_topic, limits), writer)
    }
}

impl BorshDeserialize for Webhook {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Webhook> {
        let (name, url, mode, is_ordered) = BorshDeserialize::deserialize_reader(reader)?;
        let (added, reply_topic) =
            extension::read::<(Option<u32>, Vec<String>, Option<Box<OAuthClient>>, Option<String>), String>(reader)?;
        let (attempts_max, forwarded_headers, oauth, dead_letter_queue) = added.unwrap_or_default();
        let (rate_max, in_flight_max, timeout_ms, age_ms_max, queue_bytes_max) =
            BorshDeserialize::deserialize_reader(reader)?;
        Ok(Webhook {
            name,
            url,
            mode,
            is_ordered,
            reply_topic,
            rate_max,
            in_flight_max,
            timeout_ms,
            age_ms_max,
            queue_bytes_max,
            attempts_max,
            forwarded_headers,
            oauth,
            dead_letter_queue,
        })
    }
}

impl Secrets {
    /// The purposes for which the master key seals.
    pub const SIGNING: &str = "webhook secret";
    pub const HEADER: &str = "webhook header";
    pub const OAUTH: &str = "webhook client secret";
}

impl fmt::Debug for Sealed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Sealed")
    }
}

impl Owner {
    pub fn of(ctx: &Ctx) -> Owner {
        Owner { user: ctx.user().map(|user| user.to_string()), address: ctx.principal.requester().address }
    }

    /// The owner with the rights of today. `None` if the user is gone or disabled, or has no right in the namespace.
    pub fn ctx(&self, access: &Access, namespace: NamespaceId, connection: ConnectionId) -> Option<Ctx> {
        let mut principal = match &self.user {
            Some(user) => access.principal(namespace, user)?,
            // Unchecked: only a caller whom no right limits leaves a definition without a user.
            None => Principal::trusted("operator").owning_nothing(),
        };
        if let Some(address) = self.address {
            principal = principal.with_address(address);
        }
        let vhost = access.namespace_name(namespace).map_or("", |name| &**name);
        Some(Ctx { principal: principal.with_labels("events", vhost), namespace, connection })
    }
}
