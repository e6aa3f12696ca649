// SPDX-License-Identifier: Apache-2.0
//! Turns a leased record into a signed request, and into a dead letter.
//!
//! Owns: a webhook's opened secrets, the id of a message, and the headers of a dead letter.
//! Must not know: when a request starts, or what its answer means.
//! Invariants:
//! - A request gets the event's attributes, its content encoding, its trace context, and the headers that the webhook
//!   forwards. No other header of a record leaves the broker, and no value has a control character.
//! - A record keeps its id through retries, restarts and redrives. Records with the same id have the same content.

use super::oauth::Tokens;
use crate::definitions::{Kind, Mode, Owner, Sealed, Secrets, Webhook};
use crate::event::REPLY;
use crate::event::{Event, Position};
use crate::requests::ActiveWebhook;
use crate::signature::{self, Key};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use contract::cloud_event::TRACE_HEADERS;
use contract::service::{ANSWER_BYTES_MAX, HttpRequest, Unseal};
use contract::tasks::Shared;
use kernel::Ctx;
use kernel::api::lease::{DeadLetters, HeaderValue, Leased};
use kernel::auth::Access;
use model::base64;
use model::batch::Record;
use model::cloud_event::{CONTENT_TYPE, EventError, STRUCTURED_JSON};
use model::content_encoding::CONTENT_ENCODING;
use model::planted::{Bug, planted};
use model::{ConnectionId, NamespaceId};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// A redrive gives a record another offset, so a dead letter states its first offset in this header.
const FIRST_OFFSET: &str = "webhook-offset";
/// An attempt keeps this much of its event's id.
const EVENT_ID_BYTES_MAX: usize = 128;
/// Common servers refuse a longer head. An event with more in its forwarded headers becomes a dead letter.
const FORWARDED_BYTES_MAX: usize = 8 * 1024;
/// A longer trace header stays behind, as W3C Trace Context allows from 512 bytes on.
const TRACE_BYTES_MAX: usize = 1024;

/// One revision of a webhook. It holds secrets, so this type has no `Debug`.
pub struct Endpoint {
    pub namespace: NamespaceId,
    pub webhook: Webhook,
    pub owner: Owner,
    pub revision: u64,
    pub queue: Arc<str>,
    /// For a webhook with OAuth. A new revision thus never sends the token of an old one.
    pub tokens: Option<Shared<Tokens>>,
    url: Arc<str>,
    key: Key,
    /// With the wall-clock time at which the key stops signing.
    previous_key: Option<(Key, u64)>,
    headers: Vec<(String, String)>,
}

/// The facts about a record that outlast its body.
#[derive(Clone, Debug, Default)]
pub struct EventMeta {
    pub id: String,
    pub event_id: String,
    pub first_offset: u64,
    pub hops: u32,
    pub fanout: u32,
    /// The event is a webhook's reply, and has passed no trigger since.
    pub is_reply: bool,
}

/// Why the sender has given a record up.
pub struct Death<'a> {
    pub status: Option<u16>,
    pub error: &'a str,
    pub attempt_count: u32,
    pub at_ms: u64,
}

impl Endpoint {
    /// `None` if the master key does not open the secrets.
    pub fn open(namespace: NamespaceId, active: &ActiveWebhook, unseal: &Unseal) -> Option<Endpoint> {
        let ActiveWebhook { webhook, secrets, owner, revision } = active;
        let key = |sealed: &Sealed| Key::parse(&unseal(Secrets::SIGNING, &sealed.0)?);
        let header = |(name, value): &(String, Sealed)| Some((name.clone(), unseal(Secrets::HEADER, &value.0)?));
        let tokens = match &webhook.oauth {
            Some(client) => Some(Shared::new(Tokens::open(client, webhook.timeout_ms, unseal)?)),
            None => None,
        };
        Some(Endpoint {
            tokens,
            namespace,
            webhook: webhook.clone(),
            owner: owner.clone(),
            revision: *revision,
            queue: Kind::Webhook.queue(&webhook.name).into(),
            url: webhook.url.as_str().into(),
            key: key(&secrets.current)?,
            previous_key: secrets.previous.as_ref().and_then(|(sealed, until_ms)| Some((key(sealed)?, *until_ms))),
            headers: secrets.headers.iter().map(header).collect::<Option<_>>()?,
        })
    }

    /// The owner with its present rights. `None` if the owner lacks a right that the webhook needs.
    pub fn ctx(&self, access: &Access, connection: ConnectionId) -> Option<Arc<Ctx>> {
        let ctx = self.owner.ctx(access, self.namespace, connection)?;
        self.webhook.missing_right(&ctx).is_none().then(|| Arc::new(ctx))
    }

    /// The wall-clock time from which a record is too old for an attempt.
    pub fn deadline_ms(&self, leased: &Leased) -> u64 {
        leased.arrival_ms.saturating_add(self.webhook.age_ms_max)
    }

    /// The body of an answer matters only as a reply.
    pub fn answer_bytes_max(&self) -> usize {
        if self.webhook.reply_topic.is_some() { ANSWER_BYTES_MAX } else { 0 }
    }

    /// `None` if the stored record is malformed.
    pub fn read<'a>(&self, leased: &'a Leased) -> Option<(EventMeta, Event<'a>)> {
        let record = Record::of(&leased.record, leased.timestamp_ms)?;
        let timestamp_ms = leased.timestamp_ms;
        let stated = record.headers().find(|(name, _)| *name == FIRST_OFFSET.as_bytes());
        let stated = stated.and_then(|(_, value)| str::from_utf8(value?).ok()?.parse().ok());
        let offset = stated.unwrap_or(leased.receipt.offset.0);
        let event = Event::read(&record, Position { topic: &self.queue, partition: 0, offset, timestamp_ms });
        // A publisher can state any offset, but cannot give other content the id of an earlier message.
        let mut digest = Sha256::new();
        let numbers = [self.namespace.0, offset, timestamp_ms as u64].map(u64::to_le_bytes);
        let attributes = event.cloud_event().attributes().iter().flat_map(|one| [&*one.name, &*one.value]);
        let texts = [&*self.queue].into_iter().chain(attributes).map(str::as_bytes);
        for part in texts.chain([numbers.as_flattened(), event.data()]) {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        if planted(Bug::WebhookIdChanges) {
            digest.update(leased.receipt.stamp.to_le_bytes());
        }
        let id = format!("msg_{}", base64::write_id(&digest.finalize()[..18]));
        let event_id = event.attribute("id").unwrap_or_default();
        let event_id = event_id[..event_id.floor_char_boundary(EVENT_ID_BYTES_MAX)].to_owned();
        let is_reply = record.headers().next().is_some_and(|(name, _)| name == REPLY.as_bytes());
        Some((
            EventMeta { id, event_id, first_offset: offset, hops: event.hops(), fanout: event.fanout(), is_reply },
            event,
        ))
    }

    /// # Errors
    /// The reason why the attributes or the forwarded headers do not fit into the head of a request.
    pub fn request(&self, id: &str, event: &Event<'_>, now_ms: u64) -> Result<HttpRequest, String> {
        // A later header replaces an earlier one. So no publisher replaces a configured header, and no configured
        // header hides an attribute or the signature.
        let mut headers = self.forwarded_headers(event)?;
        headers.extend(trace_headers(event));
        headers.extend(self.headers.iter().cloned());
        let mut body = Vec::new();
        match self.webhook.mode {
            Mode::Binary if event.cloud_event().check() == Err(EventError::TooManyAttributes) => {
                return Err(EventError::TooManyAttributes.to_string());
            }
            Mode::Binary => {
                headers.extend(event.cloud_event().http_headers());
                headers.extend(event.encoding().map(|encoding| (CONTENT_ENCODING.to_owned(), encoding.to_owned())));
                body.extend_from_slice(event.data());
            }
            Mode::Structured => {
                headers.push((CONTENT_TYPE.to_owned(), STRUCTURED_JSON.to_owned()));
                contract::cloud_event::write(&event.structured(), &mut body);
            }
        }
        let previous = self.previous_key.iter().filter(|(_, until_ms)| now_ms < *until_ms).map(|(key, _)| key);
        let signed = signature::headers([&self.key].into_iter().chain(previous), id, now_ms / 1_000, &body);
        headers.extend(signed.map(|(name, value)| (name.to_owned(), value)));
        let url = self.url.clone();
        let timeout_ms = self.webhook.timeout_ms;
        let answer_bytes_max = self.answer_bytes_max();
        Ok(HttpRequest { url, headers, body: body.into(), timeout_ms, answer_bytes_max })
    }

    /// A value that HTTP cannot carry becomes a byte sequence of RFC 9651: its base64 between colons.
    fn forwarded_headers(&self, event: &Event<'_>) -> Result<Vec<(String, String)>, String> {
        let found = self.webhook.forwarded_headers.iter().filter_map(|name| Some((name, event.header(name)?)));
        if found.clone().map(|(name, value)| name.len() + value.len()).sum::<usize>() > FORWARDED_BYTES_MAX {
            return Err(format!("the forwarded headers have more than {FORWARDED_BYTES_MAX} bytes"));
        }
        let text = |value| header_text(value).map_or_else(|| format!(":{}:", base64::write(value)), str::to_owned);
        Ok(found.map(|(name, value)| (name.clone(), text(value))).collect())
    }

    /// Every letter gets all headers, which replace those of an earlier death.
    pub fn dead_letter(&self, meta: &EventMeta, death: &Death<'_>) -> DeadLetters {
        let time = DateTime::from_timestamp_millis(death.at_ms as i64).unwrap_or_default();
        let headers = [
            (signature::ID, meta.id.clone()),
            (FIRST_OFFSET, meta.first_offset.to_string()),
            ("webhook-status", death.status.map_or("none".to_owned(), |status| status.to_string())),
            ("webhook-error", death.error.to_owned()),
            ("webhook-attempts", death.attempt_count.to_string()),
            ("webhook-time", time.to_rfc3339_opts(SecondsFormat::Millis, true)),
        ];
        let headers = headers.map(|(name, value)| (Bytes::from(name), HeaderValue::Fixed(value.into()))).into();
        DeadLetters { headers, ..DeadLetters::to_queue(self.webhook.dead_queue().into(), None) }
    }
}

/// The trace context of the record's headers, or else that of CloudEvents' extension for distributed tracing.
fn trace_headers(event: &Event<'_>) -> impl Iterator<Item = (String, String)> {
    let is_in_headers = event.header(TRACE_HEADERS[0]).is_some();
    TRACE_HEADERS.into_iter().filter_map(move |name| {
        let value = if is_in_headers { event.header(name)? } else { event.attribute(name)?.as_bytes() };
        let text = header_text(value).filter(|text| text.len() <= TRACE_BYTES_MAX)?;
        Some((name.to_owned(), text.to_owned()))
    })
}

fn header_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| !text.contains(char::is_control))
}
