// SPDX-License-Identifier: Apache-2.0
//! Converts gRPC's messages to the core's messages and back. A system property becomes Remoting's reserved property.
//!
//! Owns: the limits on a sent message, which are those of Apache's proxy.
//! Must not know: topics, leases, calls.

use super::messages::{
    DeadLetterQueue, Digest, FilterExpression, Resource, Status, SystemProperties, Time, WireMessage,
};
use super::status::Code;
use crate::errors::Error;
use crate::filter::Filter;
use crate::ids;
use crate::lease::lite;
use crate::message::{self, Codec, Message, View};
use crate::properties::{self, Properties};
use bytes::Bytes;
use contract::memory::ClientMemory;
use core::net::SocketAddr;
use md5::{Digest as _, Md5};

const USER_PROPERTIES_MAX: usize = 128;
const PROPERTY_BYTES_MAX: usize = 16 * 1024;
const MESSAGE_GROUP_BYTES_MAX: usize = 63;
const RECOVERY_MS_MAX: u64 = 3_600_000;
/// Apache shows these reserved properties as user properties, and Node's applications read them there.
const SHOWN: [&str; 2] = [properties::SHARDING_KEY, properties::TRANSACTION_ID];

const ENCODING_IDENTITY: i32 = 1;
const ENCODING_GZIP: i32 = 2;
/// The clients disagree on the text form of CRC-32.
const DIGEST_MD5: i32 = 2;
const FILTER_SQL: i32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageType {
    Normal = 1,
    Fifo,
    Delay,
    Transaction,
    Lite,
    Priority,
}

/// The place of a stored message.
pub struct MessageLocation<'a> {
    pub topic: &'a Resource,
    pub queue: u32,
    pub offset: u64,
    pub physical_offset: u64,
    pub store_ms: i64,
    pub store_host: SocketAddr,
}

impl MessageType {
    /// The types that a topic with this attribute `message.type` takes.
    pub fn accepted_by(attribute: &str) -> &'static [MessageType] {
        match attribute {
            "NORMAL" => &[MessageType::Normal],
            "FIFO" => &[MessageType::Fifo],
            "DELAY" => &[MessageType::Delay],
            "TRANSACTION" => &[MessageType::Transaction],
            "LITE" => &[MessageType::Lite],
            "PRIORITY" => &[MessageType::Priority],
            _ => &[MessageType::Normal, MessageType::Fifo, MessageType::Delay, MessageType::Transaction],
        }
    }

    pub fn of(system: &SystemProperties) -> MessageType {
        let marks = [
            (system.message_type == MessageType::Transaction as i32, MessageType::Transaction),
            (system.delivery_timestamp.is_some(), MessageType::Delay),
            (stated(&system.message_group).is_some(), MessageType::Fifo),
            (stated(&system.lite_topic).is_some(), MessageType::Lite),
            (system.priority.is_some(), MessageType::Priority),
        ];
        marks.into_iter().find(|(is_marked, _)| *is_marked).map_or(MessageType::Normal, |(_, kind)| kind)
    }
}

impl FilterExpression {
    pub(super) fn language(&self) -> &'static str {
        if self.kind == FILTER_SQL { "SQL92" } else { "TAG" }
    }

    pub(super) fn parse(&self) -> Result<Filter, Error> {
        Filter::parse(self.language(), &self.expression).map_err(Error::IllegalFilter)
    }
}

/// Checks a sent message, and inflates its body up to `bytes_max`.
pub fn incoming(
    sent: WireMessage,
    born_host: SocketAddr,
    now_ms: u64,
    bytes_max: usize,
    memory: &ClientMemory,
) -> Result<Message, Status> {
    check(&sent)?;
    let system = &sent.system_properties;
    let properties = incoming_properties(&sent)?;
    let body = match system.body_encoding {
        ENCODING_GZIP if sent.body.starts_with(b"\x1f\x8b") => {
            message::inflate(Codec::Gzip, &sent.body, bytes_max, memory)?
        }
        // Some clients call zlib gzip.
        ENCODING_GZIP => message::inflate(Codec::Zlib, &sent.body, bytes_max, memory)?,
        _ => sent.body,
    };
    let born_ms = system.born_timestamp.as_ref().and_then(Time::ms).unwrap_or(now_ms) as i64;
    Ok(Message { flag: 0, born_ms, born_host, reconsume_times: 0, properties, body, codec: None })
}

/// `body` holds the bytes of `message.body`, so a caller that owns those bytes saves a copy.
pub fn outgoing(message: &View<'_>, body: Bytes, place: &MessageLocation<'_>) -> WireMessage {
    let time = |ms: i64| Some(Time::from_ms(ms.max(0) as u64));
    let mut system = SystemProperties {
        body_digest: Some(Digest { kind: DIGEST_MD5, checksum: ids::upper_hex(&Md5::digest(&body)) }),
        // Apache gives every codec this name, and clients tell the codecs by their first bytes.
        body_encoding: if message.codec.is_some() { ENCODING_GZIP } else { ENCODING_IDENTITY },
        born_timestamp: time(message.born_ms),
        store_timestamp: time(place.store_ms),
        store_host: place.store_host.to_string(),
        queue_id: place.queue as i32,
        queue_offset: Some(place.offset as i64),
        delivery_attempt: Some(1),
        ..SystemProperties::default()
    };
    let mut user_properties = std::collections::BTreeMap::new();
    for (name, value) in message.properties() {
        set_system_property(&mut system, name, value);
        if !properties::is_reserved(name) || SHOWN.contains(&name) {
            user_properties.insert(name.to_owned(), value.to_owned());
        }
    }
    if system.message_id.is_empty() {
        system.message_id = ids::offset_message_id(place.store_host, place.physical_offset);
    }
    if system.born_host.is_empty() {
        system.born_host = message.born_host.ip().to_string();
    }
    if let Some(origin) = &mut system.dead_letter_queue {
        origin.message_id.clone_from(&system.message_id);
    }
    system.message_type = MessageType::of(&system) as i32;
    WireMessage { topic: place.topic.clone(), user_properties, system_properties: system, body }
}

/// Some clients send an empty text for an absent one.
fn stated(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

fn check(sent: &WireMessage) -> Result<(), Status> {
    let system = &sent.system_properties;
    let user = &sent.user_properties;
    let is_plain = |text: &str| !text.contains(char::is_control);
    let is_word = |text: &str| is_plain(text) && !text.trim().is_empty();
    Code::MessageBodyEmpty.unless(!sent.body.is_empty(), "the message body is empty")?;
    Code::IllegalMessageId.unless(is_word(&system.message_id), "the message id is blank")?;
    let is_valid = stated(&system.tag).is_none_or(|tag| is_word(tag) && !tag.contains('|'));
    Code::IllegalMessageTag.unless(is_valid, "the tag is blank, or contains '|' or a control character")?;
    let is_valid = system.keys.iter().all(|key| key.is_empty() || is_word(key));
    Code::IllegalMessageKey.unless(is_valid, "a key is blank or contains a control character")?;
    let is_valid =
        stated(&system.message_group).is_none_or(|name| is_word(name) && name.len() <= MESSAGE_GROUP_BYTES_MAX);
    Code::IllegalMessageGroup.unless(is_valid, "the message group is blank, too long, or has a control character")?;
    Code::IllegalLiteTopic
        .unless(stated(&system.lite_topic).is_none_or(lite::is_valid), "the lite topic is invalid")?;
    Code::BadRequest.unless(system.priority.is_none_or(|priority| priority >= 0), "the priority is negative")?;
    for (name, value) in user {
        let is_free = !properties::is_reserved(name) || SHOWN.contains(&name.as_str());
        Code::IllegalMessagePropertyKey.unless(is_free, "a property has a name that the system uses")?;
        Code::IllegalMessagePropertyKey
            .unless(is_word(name) && is_plain(value), "a property has a control character")?;
    }
    let bytes: usize = user.keys().chain(user.values()).chain(&system.keys).chain(&system.tag).map(String::len).sum();
    let fits = user.len() <= USER_PROPERTIES_MAX && bytes <= PROPERTY_BYTES_MAX;
    Code::MessagePropertiesTooLarge.unless(fits, "a message has at most 128 properties and 16 KiB of properties")
}

fn incoming_properties(sent: &WireMessage) -> Result<Properties, Status> {
    let system = &sent.system_properties;
    let keys = sent.system_properties.keys.join(" ");
    let texts = [
        (properties::UNIQUE_KEY, system.message_id.as_str()),
        (properties::TAGS, system.tag()),
        (properties::KEYS, &keys),
        (properties::SHARDING_KEY, system.message_group()),
        (properties::LITE_TOPIC, system.lite_topic()),
        (properties::TRACE_CONTEXT, system.trace_context()),
        (properties::BORN_HOST, &system.born_host),
    ];
    let user = sent.user_properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let user = user.filter(|(name, _)| !SHOWN.contains(name));
    let mut all: Properties = texts.into_iter().filter(|(_, value)| !value.is_empty()).chain(user).collect();
    if let Some(priority) = system.priority {
        all.push(properties::PRIORITY, &priority.to_string());
    }
    if let Some(due) = &system.delivery_timestamp {
        let due_ms = due.ms().ok_or_else(|| Code::IllegalDeliveryTime.because("the delivery time is out of range"))?;
        all.push(properties::TIMER_DELIVER_MS, &due_ms.to_string());
    }
    if let Some(recovery) = &system.orphaned_transaction_recovery_duration {
        let ms = recovery.ms().filter(|ms| *ms <= RECOVERY_MS_MAX);
        let ms = ms.ok_or_else(|| Code::BadRequest.because("the transaction recovery duration exceeds an hour"))?;
        all.push(properties::CHECK_IMMUNITY_S, &ms.div_ceil(1000).to_string());
    }
    if MessageType::of(system) == MessageType::Transaction {
        all.push(properties::TRANSACTION_PREPARED, "true");
        // Any producer of the topic may decide the transaction.
        all.push(properties::PRODUCER_GROUP, &sent.topic.name);
    }
    Ok(all)
}

fn set_system_property(system: &mut SystemProperties, name: &str, value: &str) {
    match name {
        properties::UNIQUE_KEY => system.message_id = value.to_owned(),
        properties::TAGS => system.tag = Some(value.to_owned()),
        properties::KEYS => system.keys = value.split(' ').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
        properties::SHARDING_KEY => system.message_group = Some(value.to_owned()),
        properties::LITE_TOPIC => system.lite_topic = Some(value.to_owned()),
        properties::TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
        properties::BORN_HOST => system.born_host = value.to_owned(),
        properties::PRIORITY => system.priority = value.parse().ok(),
        properties::TRANSACTION_ID => system.message_type = MessageType::Transaction as i32,
        properties::TIMER_DELIVER_MS => system.delivery_timestamp = value.parse().ok().map(Time::from_ms),
        // The store time of a delayed message is its due time.
        properties::TIMER_DELAY_S | properties::TIMER_DELAY_MS => {
            system.delivery_timestamp = system.store_timestamp.clone()
        }
        properties::DLQ_ORIGIN_TOPIC => {
            system.dead_letter_queue = Some(DeadLetterQueue { topic: value.to_owned(), message_id: String::new() });
        }
        _ => {}
    }
}
