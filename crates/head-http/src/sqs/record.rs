// SPDX-License-Identifier: Apache-2.0
//! Converts messages to records and back. A record of another protocol becomes the closest message.
//!
//! ```text
//! SQS                  record
//! MessageGroupId       key
//! body                 value
//! SentTimestamp        timestamp
//! the rest             header `sqs`, always first
//! MessageId            header `message-id`, always second
//! message attributes   headers of the same names, with the plain values
//!
//! sqs:  sequence number varint, or 0 | sender text | deduplication id text | trace header text
//!       | the type of each attribute, as text            (`text` = varint length, then the bytes; empty if absent)
//! ```
//! Owns: the rules for a message's content. Must not know: queues.
//! Invariant: the head trusts the header `sqs` only under its own origin.

use super::table::{self, OF_SENDS, TRACE_HEADER};
use super::wire::{AttributeValue, Code, MessageAttributes, NewMessage, SqsError, is_text};
use crate::ORIGIN;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use contract::sns::{self, Metadata};
use kernel::api::find::ID_HEADER;
use kernel::api::origin::Origin;
use kernel::api::queue::{Promise, Route};
use kernel::auth::Sender;
use model::batch::{self, Builder, Record};
use model::varint;
use std::sync::Arc;

const OWN_HEADER: &[u8] = b"sqs";
/// The attribute that marks a body in base64. No sender can set this attribute.
pub const BODY_ENCODING: &str = "Polylog.BodyEncoding";
const ATTRIBUTES_MAX: usize = 10;
/// The limit of an attribute's name and of its type.
const NAME_BYTES_MAX: usize = 256;
const TRACE_BYTES_MAX: usize = 4 * 1024;
/// A record of another protocol may have millions of headers. A receiver gets only the first ones.
const HEADERS_MAX: usize = 256;
const NUMBER_DIGITS_MAX: usize = 38;

/// A valid message on its way into a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Outgoing {
    pub id: [u8; 16],
    pub body: String,
    pub group: Option<String>,
    pub deduplication_id: Option<String>,
    trace: Option<String>,
    /// Name, type and value.
    attributes: Vec<(String, String, Bytes)>,
}

/// The fields that the messages of one request share.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Envelope {
    pub queue: Arc<str>,
    /// The user's name.
    pub sender: Arc<str>,
    pub delay_ms: u64,
    /// See [`Route::sender`]. A rule that denies this client during the delay drops the messages.
    pub client: Option<Sender>,
}

/// A stored record as a receiver sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Incoming {
    /// `None` if the record's own id has not the form that SQS's clients rely on.
    pub id: Option<String>,
    pub body: String,
    pub attributes: MessageAttributes,
    /// The record's key, if the key is text.
    pub key: Option<String>,
    /// `None` for a record of another protocol.
    pub own: Option<Own>,
}

/// The fields that only a message of SQS has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Own {
    pub sequence: Option<u64>,
    pub sender: Option<String>,
    pub deduplication_id: Option<String>,
    pub trace: Option<String>,
}

/// The size that counts against `MaximumMessageSize`.
pub fn size_of(message: &NewMessage) -> usize {
    let bytes = |(name, it): (&String, &AttributeValue)| {
        let value_bytes =
            it.string_value.as_ref().map_or(0, String::len) + it.binary_value.as_ref().map_or(0, Vec::len);
        name.len() + it.data_type.len() + value_bytes
    };
    message.message_body.len() + message.message_attributes.iter().map(bytes).sum::<usize>()
}

/// Writes 16 bytes in the form of a random UUID.
pub fn id_text(id: [u8; 16]) -> String {
    sns::uuid(id)
}

impl Outgoing {
    /// # Errors
    /// The body or an attribute is invalid.
    pub fn new(message: NewMessage, id: [u8; 16]) -> Result<Outgoing, SqsError> {
        let NewMessage { message_body: body, message_attributes, mut message_system_attributes, .. } = message;
        if body.is_empty() {
            return Err(SqsError::missing("MessageBody"));
        }
        if !is_text(&body) {
            let why = "A body allows only #x9, #xA, #xD, #x20 to #xD7FF, #xE000 to #xFFFD, and #x10000 to #x10FFFF.";
            return Err(Code::InvalidMessageContents.because(why));
        }
        if message_attributes.len() > ATTRIBUTES_MAX {
            return Err(invalid(format!("A message has at most {ATTRIBUTES_MAX} attributes.")));
        }
        let has_unknown = message_system_attributes.keys().any(|name| table::find(OF_SENDS, name).is_none());
        let trace = message_system_attributes.remove(TRACE_HEADER);
        let is_trace = |text: &String| (1..=TRACE_BYTES_MAX).contains(&text.len()) && is_text(text);
        let is_valid = |it: &AttributeValue| it.data_type == "String" && it.string_value.as_ref().is_some_and(is_trace);
        if has_unknown || !trace.iter().all(is_valid) {
            return Err(invalid(format!("The only system attribute is {TRACE_HEADER}, a String of at most 4 KiB.")));
        }
        Ok(Outgoing {
            id,
            body,
            group: message.message_group_id,
            deduplication_id: message.message_deduplication_id,
            trace: trace.and_then(|trace| trace.string_value),
            attributes: message_attributes.into_iter().map(checked_attribute).collect::<Result<_, _>>()?,
        })
    }
}

impl Envelope {
    /// One publish of at least one message. Each message comes with its sequence number, or with 0.
    pub fn route<'a>(&self, now_ms: u64, messages: impl Iterator<Item = (&'a Outgoing, u64)>) -> Route {
        let mut records = Builder::default();
        let mut own = Vec::new();
        let mut headers = Vec::new();
        for (message, sequence) in messages {
            own.clear();
            headers.clear();
            varint::write_u64(&mut own, sequence);
            let fields = [Some(&*self.sender), message.deduplication_id.as_deref(), message.trace.as_deref()];
            let types = message.attributes.iter().map(|(_, data_type, _)| &**data_type);
            for text in fields.into_iter().map(Option::unwrap_or_default).chain(types) {
                varint::write_u64(&mut own, text.len() as u64);
                own.extend_from_slice(text.as_bytes());
            }
            batch::write_header(&mut headers, OWN_HEADER, Some(&own));
            batch::write_header(&mut headers, ID_HEADER, Some(id_text(message.id).as_bytes()));
            for (name, _, value) in &message.attributes {
                batch::write_header(&mut headers, name.as_bytes(), Some(value));
            }
            let key = message.group.as_deref().map(str::as_bytes);
            let header_count = 2 + message.attributes.len() as i32;
            records.push(now_ms as i64, key, Some(message.body.as_bytes()), (header_count, &headers));
        }
        let keys = vec![Bytes::copy_from_slice(self.queue.as_bytes())];
        let batch = records.finish(ORIGIN.numbering());
        let delay_ms = (self.delay_ms > 0).then_some(self.delay_ms);
        let sender = self.client.clone().map(Box::new);
        let plain = Route::plain("".into(), keys, batch, ORIGIN);
        Route { sender, delay_ms, insists_on_delay: true, promise: Promise::Answer, ..plain }
    }
}

impl Incoming {
    pub fn of(record: &Record<'_>, origin: Origin) -> Incoming {
        let mut headers = record.headers();
        // Only the head that wrote a record can read that record's first header.
        let first = if origin > Origin::VERBATIM { headers.next() } else { None };
        let (own, types) = match first {
            Some((OWN_HEADER, Some(stored))) if origin == ORIGIN => read_own(stored).unzip(),
            _ => (None, None),
        };
        let mut types = types.unwrap_or_default().into_iter();
        let mut incoming = Incoming { key: record.key.and_then(text).map(str::to_owned), own, ..Incoming::default() };
        for (name, value) in headers.take(HEADERS_MAX) {
            let value = value.unwrap_or_default();
            if name == ID_HEADER && incoming.id.is_none() && is_uuid(value) {
                incoming.id = text(value).map(str::to_owned);
                continue;
            }
            let data_type = types.next();
            if let Some(name) = text(name).filter(|name| is_attribute_name(name) && !value.is_empty()) {
                incoming.attributes.entry(name.to_owned()).or_insert_with(|| attribute(data_type, value));
            }
        }
        if let Some(metadata) = Metadata::of(record) {
            incoming.take_sns(metadata);
        }
        let body = record.value.unwrap_or_default();
        incoming.body = text(body).map(str::to_owned).unwrap_or_else(|| {
            incoming.attributes.insert(BODY_ENCODING.to_owned(), attribute(None, b"base64"));
            model::base64::write(body)
        });
        incoming
    }

    /// A message of SNS has only the attributes that its subscription has chosen, and none of a trigger's headers.
    fn take_sns(&mut self, metadata: Metadata) {
        let typed = |(name, sns::Attribute { data_type, value }): (String, sns::Attribute)| {
            let value = if data_type.starts_with("Binary") { model::base64::read(&value)? } else { value.into() };
            let typed = attribute(Some(text(data_type.as_bytes())?), &value);
            (is_attribute_name(&name) && !value.is_empty()).then_some((name, typed))
        };
        self.attributes = metadata.message_attributes.into_iter().take(HEADERS_MAX).filter_map(typed).collect();
        self.own = Some(Own {
            sequence: metadata.sequence_number,
            sender: None,
            deduplication_id: metadata.message_deduplication_id.filter(|id| is_text(id)),
            trace: metadata.trace.filter(|trace| is_text(trace)),
        });
    }
}

/// Returns the fields of the header `sqs`, and the types of the attributes.
fn read_own(mut stored: &[u8]) -> Option<(Own, Vec<&str>)> {
    let sequence = varint::read_u64(&mut stored)?;
    let mut texts = Vec::new();
    while !stored.is_empty() {
        let bytes = usize::try_from(varint::read_u64(&mut stored)?).ok()?;
        texts.push(text(stored.split_off(..bytes)?).unwrap_or_default());
    }
    let (fields, types) = texts.split_first_chunk::<3>()?;
    let [sender, deduplication_id, trace] = fields.map(|text| (!text.is_empty()).then(|| text.to_owned()));
    Some((Own { sequence: (sequence > 0).then_some(sequence), sender, deduplication_id, trace }, types.to_vec()))
}

/// A header without a type is a `String` if its value is text.
fn attribute(data_type: Option<&str>, value: &[u8]) -> AttributeValue {
    match text(value).filter(|_| !data_type.is_some_and(|data_type| data_type.starts_with("Binary"))) {
        Some(text) => AttributeValue {
            data_type: data_type.unwrap_or("String").to_owned(),
            string_value: Some(text.to_owned()),
            binary_value: None,
        },
        None => AttributeValue {
            data_type: data_type.unwrap_or("Binary").to_owned(),
            string_value: None,
            binary_value: Some(value.to_vec()),
        },
    }
}

pub fn checked_attribute((name, attribute): (String, AttributeValue)) -> Result<(String, String, Bytes), SqsError> {
    if !is_attribute_name(&name) {
        return Err(invalid(format!(
            "The attribute name {name:?} is invalid. A name has at most {NAME_BYTES_MAX} letters, digits, hyphens, \
             underscores and single inner periods, and does not start with AWS. or Amazon."
        )));
    }
    let AttributeValue { data_type, string_value, binary_value } = attribute;
    let is_valid_type = data_type.len() <= NAME_BYTES_MAX && is_text(&data_type);
    let value = match (data_type.split('.').next().filter(|_| is_valid_type), string_value, binary_value) {
        (Some("String"), Some(text), None) if is_text(&text) => text.into_bytes(),
        (Some("Number"), Some(text), None) if is_number(&text) => text.into_bytes(),
        (Some("Binary"), None, Some(bytes)) => bytes,
        _ => Vec::new(),
    };
    if value.is_empty() {
        let why = "needs the type String, Number or Binary, and one non-empty value of that type";
        return Err(invalid(format!("The message attribute {name:?} {why}.")));
    }
    Ok((name, data_type, value.into()))
}

fn is_attribute_name(name: &str) -> bool {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    let is_reserved =
        |(first, _): (&str, &str)| first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon");
    name.len() <= NAME_BYTES_MAX
        && name.split('.').all(is_word)
        && !name.split_once('.').is_some_and(is_reserved)
        && name != BODY_ENCODING
}

/// AWS allows 38 significant digits, and sizes from 10^-128 to 10^126.
fn is_number(text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let significant = mantissa.trim_matches(|it: char| !matches!(it, '1'..='9'));
    significant.bytes().filter(u8::is_ascii_digit).count() <= NUMBER_DIGITS_MAX
        && text.parse::<f64>().is_ok_and(|number| number == 0.0 || (1e-128..=1e126).contains(&number.abs()))
}

/// Receivers use a message's id as the id of a batch entry, and as a key that no other message has.
fn is_uuid(id: &[u8]) -> bool {
    id.len() == 36 && id.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| is_text(text))
}

fn invalid(why: String) -> SqsError {
    Code::InvalidParameterValue.because(why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{HEADER_BYTES, NewRecord, Numbering, Records};
    use proptest::prelude::*;

    fn first(batch: &batch::Batch, origin: Origin) -> Incoming {
        let mut records = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header());
        Incoming::of(&records.next().unwrap().unwrap(), origin)
    }

    #[test]
    fn only_this_head_writes_a_sender_and_the_types() {
        let message_attributes = MessageAttributes::from([
            ("message-id".to_owned(), attribute(Some("Binary.id"), id_text([1; 16]).as_bytes())),
            ("size".to_owned(), attribute(Some("Number.int"), b"12")),
        ]);
        let new = NewMessage { message_body: "hi".to_owned(), message_attributes, ..NewMessage::default() };
        let envelope = Envelope { queue: "orders".into(), sender: "ann".into(), delay_ms: 0, client: None };
        let route = envelope.route(5, [(&Outgoing::new(new.clone(), [7; 16]).unwrap(), 9)].into_iter());
        let read = first(&route.batch, ORIGIN);
        assert_eq!((read.id, read.attributes), (Some(id_text([7; 16])), new.message_attributes));
        assert_eq!(read.own, Some(Own { sequence: Some(9), sender: Some("ann".to_owned()), ..Own::default() }));
        let forged = first(&route.batch, Origin::VERBATIM);
        assert_eq!((forged.own, &*forged.attributes["size"].data_type), (None, "String"));
    }

    proptest! {
        #[test]
        fn any_record_becomes_a_message_of_valid_texts(
            body in any::<Vec<u8>>(),
            own in any::<Vec<u8>>(),
            header in any::<(Vec<u8>, Vec<u8>)>(),
        ) {
            let headers = vec![(OWN_HEADER.into(), Some(own.into())), (header.0.into(), Some(header.1.into()))];
            let record = NewRecord { value: Some(body.clone().into()), headers, ..NewRecord::default() };
            let read = first(&batch::build(&[record], Numbering::NONE), ORIGIN);
            prop_assert!(is_text(&read.body) && read.attributes.keys().all(|name| is_text(name)));
            let is_encoded = read.attributes.contains_key(BODY_ENCODING);
            prop_assert_eq!(if is_encoded { model::base64::read(&read.body).unwrap() } else { read.body.into() }, body);
        }
    }
}
