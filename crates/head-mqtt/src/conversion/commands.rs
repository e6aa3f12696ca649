// SPDX-License-Identifier: Apache-2.0
//! A topic of commands: each record becomes an MQTT message.
//!
//! ```text
//! topic name   the header mqtt-topic, or else the key, as written
//! payload      the value
//! the rest     mqtt-qos (0, 1, 2; default 1), mqtt-retain (true, false), mqtt-expiry (seconds from the arrival)
//! ```
//! Other headers become properties. The last header of a name counts, as in Kafka's `lastHeader`.

use super::{EXPIRY, Options, QOS, RETAIN, TOPIC, check_filter, is_reserved};
use crate::message::Message;
use crate::record::{NAMED, SUBJECT, put_attributes};
use crate::topic;
use crate::wire::properties::{self, CORRELATION_DATA, MESSAGE_EXPIRY, RESPONSE_TOPIC, USER_PROPERTY, Value};
use crate::wire::{Properties, Qos, as_text};
use kernel::api::origin::Origin;
use kernel::api::query::BindingStats;
use kernel::api::queue::{Bind, BindTo};
use kernel::telemetry::drops::DropReason;
use model::batch::Record;
use model::cloud_event::{CloudEvent, Spelling};

/// The highest value of `mqtt.packet_bytes_max`, for which the key-value pairs of retained messages are made.
const BYTES_MAX: usize = 7 * 1024 * 1024;

/// Publishes the records of `topic` whose names match `filter`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandTopic {
    pub topic: String,
    pub filter: String,
}

impl CommandTopic {
    /// # Errors
    /// A sentence for the operator, if the filter is invalid.
    pub fn check(&self) -> Result<(), String> {
        check_filter(&self.filter)?;
        match self.filter.starts_with('$') {
            true => Err("a command cannot have a name that begins with $".to_owned()),
            false => Ok(()),
        }
    }

    pub fn bind(&self) -> Bind {
        Bind {
            source: self.topic.as_str().into(),
            destination: BindTo::Topic(topic::EXCHANGE.into()),
            key: b"#".as_slice().into(),
            arguments: Options::Commands { filter: &self.filter }.arguments(),
        }
    }

    /// Reverses [`CommandTopic::bind`]. `None` for every other binding.
    pub fn of(binding: &BindingStats) -> Option<CommandTopic> {
        let Options::Commands { filter } = Options::decode(&binding.arguments)? else { return None };
        Some(CommandTopic { topic: binding.source.to_string(), filter: filter.to_owned() })
    }
}

/// The reason why a record is no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidCommand {
    Name,
    OutsideFilter,
    Qos,
    Retain,
    Expiry,
    TooLarge,
}

impl InvalidCommand {
    /// The counted reason, and the sentence for the log.
    pub(crate) fn explain(self) -> (DropReason, &'static str) {
        match self {
            InvalidCommand::Name => {
                (DropReason::BadName, "the name is empty, is no text, has a wildcard or begins with $")
            }
            InvalidCommand::OutsideFilter => (DropReason::Denied, "the name does not match the topic's filter"),
            InvalidCommand::Qos => (DropReason::Unreadable, "mqtt-qos must be the text 0, 1 or 2"),
            InvalidCommand::Retain => (DropReason::Unreadable, "mqtt-retain must be the text true or false"),
            InvalidCommand::Expiry => (DropReason::Unreadable, "mqtt-expiry must be a number of seconds, as text"),
            InvalidCommand::TooLarge => (DropReason::TooLarge, "the message exceeds 7 MiB"),
        }
    }
}

/// The topic name that a record asks for, valid or not.
pub(crate) fn name_of<'a>(record: &Record<'a>) -> &'a [u8] {
    header(record, TOPIC).or(record.key).unwrap_or_default()
}

/// Reads a record as a message. `buffer` takes the message's properties.
pub(crate) fn read<'a>(
    now_ms: u64,
    record: &Record<'a>,
    origin: Origin,
    filter: &str,
    buffer: &'a mut Vec<u8>,
) -> Result<Message<'a>, InvalidCommand> {
    let name = as_text(name_of(record)).filter(|name| topic::is_name(name.as_bytes()) && !name.starts_with('$'));
    let name = name.ok_or(InvalidCommand::Name)?;
    if !topic::matches(filter.as_bytes(), name.as_bytes()) {
        return Err(InvalidCommand::OutsideFilter);
    }
    let qos = match header(record, QOS) {
        Some(b"0") => Qos::AtMostOnce,
        Some(b"1") | None => Qos::AtLeastOnce,
        Some(b"2") => Qos::ExactlyOnce,
        Some(_) => return Err(InvalidCommand::Qos),
    };
    let retain = match header(record, RETAIN).map(<[u8]>::to_ascii_lowercase).as_deref() {
        Some(b"true" | b"1") => true,
        Some(b"false" | b"0") | None => false,
        Some(_) => return Err(InvalidCommand::Retain),
    };
    if let Some(text) = header(record, EXPIRY) {
        let seconds = as_text(text).and_then(|text| text.parse().ok()).ok_or(InvalidCommand::Expiry)?;
        properties::put(buffer, MESSAGE_EXPIRY, Value::Number(seconds));
    }
    if record.fields.len() > BYTES_MAX {
        return Err(InvalidCommand::TooLarge);
    }
    put_properties(record, origin, buffer);
    let properties = Properties(buffer);
    let payload = record.value.unwrap_or_default();
    if name.len() + buffer.len() + payload.len() > BYTES_MAX {
        return Err(InvalidCommand::TooLarge);
    }
    Ok(Message { qos, retain, publisher: 0, since_ms: now_ms, topic: name, properties, payload })
}

fn header<'a>(record: &Record<'a>, wanted: &str) -> Option<&'a [u8]> {
    record.headers().filter(|(name, _)| *name == wanted.as_bytes()).last()?.1
}

/// Leaves out the headers that MQTT cannot express, and the headers that another head has added.
fn put_properties(record: &Record<'_>, origin: Origin, out: &mut Vec<u8>) {
    let mut unused = NAMED.map(Some);
    let has_reserved_header = origin > Origin::VERBATIM;
    let event = CloudEvent::of_binary(record);
    for (stored, value) in record.headers().skip(has_reserved_header.into()) {
        let kept = event.as_ref().map_or(Some(stored.into()), |event| event.other_header(Spelling::Bare, stored));
        let (Some(name), value) = (kept.as_deref(), value.unwrap_or_default()) else { continue };
        let named = unused.iter_mut().find_map(|slot| slot.take_if(|(_, known)| *known == name));
        match named.map_or(USER_PROPERTY, |(id, _)| id) {
            _ if is_reserved(name) || (has_reserved_header && stored == SUBJECT) => {}
            id @ CORRELATION_DATA if value.len() <= u16::MAX.into() => properties::put(out, id, Value::Bytes(value)),
            _ if as_text(name).is_none() || as_text(value).is_none() => {}
            RESPONSE_TOPIC if !topic::is_name(value) => {}
            USER_PROPERTY => properties::put(out, USER_PROPERTY, Value::Pair(name, value)),
            id => properties::put(out, id, Value::Bytes(value)),
        }
    }
    if let Some(event) = &event {
        put_attributes(event, out);
    }
}
