// SPDX-License-Identifier: Apache-2.0
//! A recording: each message that matches a filter becomes a plain record in a topic.
//!
//! ```text
//! key       the client id, the topic name, or some levels of that name
//! value     the payload
//! headers   mqtt-topic, [mqtt-client-id], [mqtt-user], mqtt-qos, mqtt-retain, then the message's properties
//! ```
//! Invariant: a publisher cannot write a header that begins with `mqtt-`. Such a user property gets the prefix `user-`.

use super::{CLIENT_ID, EXPIRY, Options, QOS, RETAIN, TOPIC, USER, check_filter, is_reserved};
use crate::record::{Delivered, NAMED};
use crate::wire::properties::{MESSAGE_EXPIRY, Value};
use crate::wire::{Properties, as_text};
use crate::{ORIGIN, topic};
use kernel::api::coordinator::{Converted, Unconverted};
use kernel::api::origin::Origin;
use kernel::api::query::BindingStats;
use kernel::api::queue::{Bind, BindTo, Route};
use kernel::telemetry::drops::DropReason;
use model::batch::{self, Builder, Records};
use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

/// The source of a record's key, and so of its partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RecordKey {
    /// A message without a client, such as a command, gets its topic name instead.
    #[default]
    ClientId,
    Name,
    /// These levels, counted from 1 and joined by `/`. A level that the name lacks is left out.
    Levels(Vec<NonZeroU8>),
}

impl FromStr for RecordKey {
    type Err = String;

    fn from_str(text: &str) -> Result<RecordKey, String> {
        match text {
            "client-id" => Ok(RecordKey::ClientId),
            "name" => Ok(RecordKey::Name),
            _ => {
                let levels: Option<Vec<NonZeroU8>> = text.split(',').map(|level| level.parse().ok()).collect();
                // Ascending levels keep the key shorter than the name.
                let levels = levels.filter(|levels| levels.is_sorted_by(|one, next| one < next));
                let expected = "the key is client-id, name, or ascending levels from 1 such as 2 or 2,3";
                levels.map(RecordKey::Levels).ok_or_else(|| expected.to_owned())
            }
        }
    }
}

impl fmt::Display for RecordKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordKey::ClientId => out.write_str("client-id"),
            RecordKey::Name => out.write_str("name"),
            RecordKey::Levels(levels) => {
                out.write_str(&levels.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
            }
        }
    }
}

impl RecordKey {
    fn of(&self, name: &[u8], client: Option<&str>) -> Vec<u8> {
        match self {
            RecordKey::ClientId => client.map_or(name, str::as_bytes).to_vec(),
            RecordKey::Name => name.to_vec(),
            RecordKey::Levels(wanted) => {
                let level = |number: &NonZeroU8| topic::levels(name).nth(usize::from(number.get()) - 1);
                wanted.iter().filter_map(level).collect::<Vec<_>>().join(&b'/')
            }
        }
    }
}

/// Records the messages that match `filter` in `topic`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recording {
    pub filter: String,
    pub topic: String,
    pub key: RecordKey,
}

impl Recording {
    /// # Errors
    /// A sentence for the operator, if the filter is invalid or lacks a level of the key.
    pub fn check(&self) -> Result<(), String> {
        check_filter(&self.filter)?;
        let count = topic::levels(self.filter.as_bytes()).count();
        let last = if let RecordKey::Levels(levels) = &self.key { levels.last() } else { None };
        match last.filter(|last| usize::from(last.get()) > count && !self.filter.ends_with('#')) {
            Some(last) => Err(format!("the key asks for level {last}, but the filter has {count} levels")),
            None => Ok(()),
        }
    }

    pub fn bind(&self) -> Bind {
        Bind {
            source: topic::exchange(self.filter.as_bytes()).into(),
            destination: BindTo::Queue(self.topic.as_str().into()),
            key: topic::key(&self.filter).into(),
            arguments: Options::Recording(self.key.clone()).arguments(),
        }
    }

    /// Reverses [`Recording::bind`]. `None` for every other binding.
    pub fn of(binding: &BindingStats) -> Option<Recording> {
        let (Options::Recording(key), BindTo::Queue(name)) =
            (Options::decode(&binding.arguments)?, &binding.destination)
        else {
            return None;
        };
        Some(Recording { filter: topic::of_key(&binding.key), topic: name.to_string(), key })
    }
}

/// Builds the records of a publish. Each record shows what a subscriber would get.
pub(crate) fn convert(now_ms: u64, choice: &RecordKey, unconverted: &Unconverted<'_>) -> Converted {
    let Unconverted { batch, origin, client, user, .. } = *unconverted;
    let name: Vec<u8> = topic::swapped(unconverted.key).collect();
    let all_dropped =
        |reason| Converted { drops: vec![reason; batch.header().record_count.max(0) as usize], ..Converted::default() };
    if origin != ORIGIN && !(topic::is_name(&name) && as_text(&name).is_some() && !name.starts_with(b"$")) {
        return all_dropped(DropReason::BadName);
    }
    let Ok(inner) = batch::inflate(batch.bytes(), batch.header()) else { return all_dropped(DropReason::Unreadable) };
    let key = choice.of(&name, client);
    let mut converted = Converted::default();
    let mut records = Builder::default();
    let mut headers = Headers::default();
    let mut properties = Vec::new();
    for record in Records::of(&inner, batch.header()) {
        let Some(message) = record.ok().and_then(|record| Delivered::read(record, origin)) else {
            converted.drops.push(DropReason::Unreadable);
            continue;
        };
        // A dead letter may get any routing key, and would then pass for a message of the broker.
        if message.key != unconverted.key && topic::is_system(&name) {
            converted.drops.push(DropReason::BadName);
            continue;
        }
        headers.clear();
        headers.put(TOPIC, &name);
        for (header, value) in [(CLIENT_ID, client), (USER, user)] {
            if let Some(value) = value {
                headers.put(header, value);
            }
        }
        headers.put(QOS, [b'0' + message.marks.qos as u8]);
        headers.put(RETAIN, if message.marks.retain { "true" } else { "false" });
        properties.clear();
        message.put_stored_properties(now_ms, &mut properties);
        headers.put_properties(Properties(&properties));
        records.push(message.record.timestamp_ms, Some(&key), message.record.value, (headers.count, &headers.bytes));
    }
    if records.count() > 0 {
        // These records have no reserved header, so every head reads them like the records of a log client.
        let batch = records.finish(Origin::COPIED.numbering());
        converted.routes.push(Route::plain("".into(), vec![key.into()], batch, Origin::COPIED));
    }
    converted
}

#[derive(Default)]
struct Headers {
    bytes: Vec<u8>,
    count: i32,
}

impl Headers {
    fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    fn put(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        batch::write_header(&mut self.bytes, name.as_ref(), Some(value.as_ref()));
        self.count += 1;
    }

    fn put_properties(&mut self, properties: Properties<'_>) {
        for (id, value) in properties.iter() {
            match value {
                Value::Number(seconds) if id == MESSAGE_EXPIRY => self.put(EXPIRY, seconds.to_string()),
                Value::Number(_) => {}
                Value::Bytes(value) => {
                    if let Some((_, name)) = NAMED.iter().find(|(known, _)| *known == id) {
                        self.put(name, value);
                    }
                }
                Value::Pair(name, value) if is_reserved(name) => self.put([b"user-", name].concat(), value),
                Value::Pair(name, value) => self.put(name, value),
            }
        }
    }
}
