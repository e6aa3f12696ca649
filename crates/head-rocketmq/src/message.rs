// SPDX-License-Identifier: Apache-2.0
//! Converts messages to records and back. A record from another protocol becomes the closest equivalent message.
//!
//! ```text
//! message                                         record
//! lite topic, else sharding key, else first key   key
//! body, inflated                                  value
//! store time                                      time
//! TAGS, KEYS, UNIQ_KEY, CORRELATION_ID            headers `subject`, `keys`, `message-id`, `correlation-id`
//! user properties                                 headers of the same names
//! the rest                                        header `rocketmq`, always first
//!
//! `rocketmq`: flag, born time, reconsume times (varints) | codec u3, address length u5 | address | port u16
//!             | properties as text
//! ```
//! Kafka's clients receive stored batches unchanged, so the head inflates a body before the write. A body that would
//! grow too large keeps its codec, which a second header `content-encoding` tells the other protocols.
//!
//! Invariant: only a record of this head's origin can set reserved properties through the `rocketmq` header.

use crate::ORIGIN;
use crate::errors::Error;
use crate::properties::{self, CORRELATION_ID, KEYS, LITE_TOPIC, Properties, SHARDING_KEY, TAGS, UNIQUE_KEY};
use bytes::Bytes;
use contract::memory::ClientMemory;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use kernel::api::origin::Origin;
use model::batch::{self, Batch, Builder, Record};
use model::varint;
use std::io::Read;

const OWN_HEADER: &str = "rocketmq";
const ENCODING_HEADER: &str = "content-encoding";
const ADDRESS_LENGTH_BITS: u8 = 5;
const SUBJECT: &str = "subject";
/// Room for the `rocketmq` header without its properties.
const FIXED_BYTES: usize = 64;
/// The properties that other protocols know under another name, and their headers.
const SHARED: [(&str, &str); 4] =
    [(TAGS, SUBJECT), (KEYS, "keys"), (UNIQUE_KEY, "message-id"), (CORRELATION_ID, "correlation-id")];
/// The born host of a record from another protocol.
pub const UNKNOWN_HOST: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// A message on its way into a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The application's own number.
    pub flag: i32,
    pub born_ms: i64,
    pub born_host: SocketAddr,
    pub reconsume_times: u32,
    pub properties: Properties,
    pub body: Bytes,
    /// Set if the body is still compressed. Never [`Codec::Gzip`], which no consumer of Remoting can read.
    pub codec: Option<Codec>,
}

/// Builds one batch from messages. A writer keeps its buffers from one message to the next.
#[derive(Debug, Default)]
pub struct Writer {
    own: Vec<u8>,
    shared: Vec<u8>,
    headers: Vec<u8>,
}

/// A stored record, read as a message without a copy.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub flag: i32,
    pub born_ms: i64,
    pub born_host: SocketAddr,
    pub reconsume_times: u32,
    pub store_ms: i64,
    pub body: &'a [u8],
    pub codec: Option<Codec>,
    /// The properties in the `rocketmq` header. `None` for a record from another protocol.
    own: Option<&'a str>,
    /// The number of first headers that belong to the head that wrote the record.
    private_count: usize,
    record: Record<'a>,
}

/// The compression of a body as sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    Gzip = 0,
    Lz4 = 1,
    Zstd = 2,
    Zlib = 3,
}

impl Codec {
    /// Reads one of Remoting's numbers, which are also the stored numbers.
    pub fn numbered(number: u8) -> Option<Codec> {
        [Codec::Lz4, Codec::Zstd, Codec::Zlib].into_iter().find(|codec| *codec as u8 == number)
    }

    /// The name in HTTP's `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            Codec::Gzip => "gzip",
            Codec::Lz4 => "lz4",
            Codec::Zstd => "zstd",
            Codec::Zlib => "deflate",
        }
    }
}

impl Message {
    /// Builds a batch of this message alone.
    pub fn to_batch(&self, store_ms: u64) -> Batch {
        let mut builder = Builder::default();
        Writer::default().push(&mut builder, self, store_ms);
        builder.finish(ORIGIN.numbering())
    }

    /// Shows the message as if it were stored.
    pub fn view(&self, store_ms: i64) -> View<'_> {
        let Message { flag, born_ms, born_host, reconsume_times, codec, .. } = *self;
        let body = &self.body[..];
        let own = Some(self.properties.text());
        let record = Record {
            offset_delta: 0,
            timestamp_ms: store_ms,
            key: None,
            value: None,
            headers: &[],
            header_count: 0,
            fields: &[],
        };
        View { flag, born_ms, born_host, reconsume_times, store_ms, body, codec, own, private_count: 0, record }
    }

    /// Reverses [`Message::to_batch`].
    pub(crate) fn from_batch(bytes: &[u8]) -> Option<Message> {
        let header = batch::Header::read(bytes)?;
        let record = batch::Records::of(&bytes[batch::HEADER_BYTES..], &header).next()?.ok()?;
        Some(View::of(record, ORIGIN).to_message())
    }

    /// The record's key, which decides order and compaction.
    pub fn key(&self) -> Option<&str> {
        self.properties.iter().filter_map(key_candidate).min_by_key(|(rank, _)| *rank).map(|(_, key)| key)
    }

    /// The key by which bindings route the message.
    pub fn routing_key(&self) -> Bytes {
        Bytes::copy_from_slice(self.properties.get(TAGS).or_else(|| self.key()).unwrap_or_default().as_bytes())
    }
}

impl Writer {
    /// Appends `message` as one record. Returns true if the record has a key.
    pub fn push(&mut self, builder: &mut Builder, message: &Message, store_ms: u64) -> bool {
        let Writer { own, shared, headers } = self;
        for buffer in [&mut *own, &mut *shared, &mut *headers] {
            buffer.clear();
            buffer.reserve(FIXED_BYTES + message.properties.text().len());
        }
        write_fixed_fields(own, message);
        let mut count = 1;
        let mut key = None;
        if let Some(codec) = message.codec {
            batch::write_header(shared, ENCODING_HEADER.as_bytes(), Some(codec.name().as_bytes()));
            count += 1;
        }
        for (name, value) in message.properties.iter() {
            key = key.into_iter().chain(key_candidate((name, value))).min_by_key(|(rank, _)| *rank);
            if let Some(header) = header_of(name) {
                batch::write_header(shared, header.as_bytes(), Some(value.as_bytes()));
                count += 1;
            } else if !matches!(name, properties::WAIT | properties::POP_CK) {
                properties::write_pair(own, name, value);
            }
        }
        batch::write_header(headers, OWN_HEADER.as_bytes(), Some(own));
        headers.extend_from_slice(shared);
        builder.push(store_ms as i64, key.map(|(_, key)| key.as_bytes()), Some(&message.body), (count, headers));
        key.is_some()
    }
}

impl<'a> View<'a> {
    pub fn of(record: Record<'a>, origin: Origin) -> View<'a> {
        let first = record.headers().next();
        let foreign = View {
            flag: 0,
            born_ms: record.timestamp_ms,
            born_host: UNKNOWN_HOST,
            reconsume_times: 0,
            store_ms: record.timestamp_ms,
            body: record.value.unwrap_or_default(),
            codec: None,
            own: None,
            private_count: usize::from(origin > Origin::VERBATIM),
            record,
        };
        let own = first.filter(|(name, _)| origin == ORIGIN && *name == OWN_HEADER.as_bytes());
        own.and_then(|(_, value)| foreign.with_own_header(value?)).unwrap_or(foreign)
    }

    /// All properties. Headers that are no text, or that pose as reserved properties, are left out.
    pub fn properties(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let headers = self.record.headers().skip(self.private_count).filter_map(property_of);
        // Other protocols write numbers in binary, and some of those numbers are valid UTF-8 by chance.
        let is_own = self.own.is_some();
        let mut has_tag = false;
        let headers = headers.filter(move |(_, value)| is_own || !value.contains('\0'));
        // Only the first `subject` routes. A later one belongs to the application.
        let headers = headers.map(move |(name, value)| {
            let is_later = name == TAGS && std::mem::replace(&mut has_tag, true);
            (if is_later { SUBJECT } else { name }, value)
        });
        // The key of a foreign record stands in for the tag, the keys and the message group.
        let key = self.record.key.filter(|key| self.own.is_none() && !key.is_empty());
        let key = key.and_then(|key| str::from_utf8(key).ok()).filter(|key| properties::is_expressible(KEYS, key));
        let stated = headers.clone();
        let implied = key.into_iter().flat_map(|key| [(TAGS, key), (KEYS, key), (SHARDING_KEY, key)]);
        let implied = implied.filter(move |(name, _)| stated.clone().all(|pair| pair.0 != *name));
        headers.chain(properties::pairs(self.own.unwrap_or_default())).chain(implied)
    }

    pub fn property(&self, name: &str) -> Option<&'a str> {
        self.properties().find(|pair| pair.0 == name).map(|pair| pair.1)
    }

    pub fn tag(&self) -> Option<&'a str> {
        self.property(TAGS)
    }

    pub fn to_message(&self) -> Message {
        let View { flag, born_ms, born_host, reconsume_times, codec, .. } = *self;
        let properties = self.properties().collect();
        let body = Bytes::copy_from_slice(self.body);
        Message { flag, born_ms, born_host, reconsume_times, properties, body, codec }
    }

    fn with_own_header(self, mut rest: &'a [u8]) -> Option<View<'a>> {
        let flag = varint::read_i32(&mut rest)?;
        let born_ms = varint::read_i64(&mut rest)?;
        let reconsume_times = varint::read_u32(&mut rest)?;
        let (packed, rest) = rest.split_first()?;
        let codec = Codec::numbered(packed >> ADDRESS_LENGTH_BITS);
        let (address, rest) = rest.split_at_checked(usize::from(packed % (1 << ADDRESS_LENGTH_BITS)))?;
        let (port, rest) = rest.split_first_chunk()?;
        let address = match <[u8; 4]>::try_from(address) {
            Ok(short) => IpAddr::from(short),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
        };
        let born_host = SocketAddr::new(address, u16::from_be_bytes(*port));
        let own = Some(str::from_utf8(rest).ok()?);
        let private_count = 1 + usize::from(codec.is_some());
        Some(View { flag, born_ms, born_host, reconsume_times, codec, own, private_count, ..self })
    }
}

/// Inflates a body. The buffer grows with the output, never with an announced size. Even a failure counts as work.
///
/// # Errors
/// The body does not match the codec, or inflates to more than `bytes_max`.
pub fn inflate(codec: Codec, body: &[u8], bytes_max: usize, memory: &ClientMemory) -> Result<Bytes, Error> {
    use model::compression::{Compression, reader};
    let malformed = || Error::IllegalMessage(format!("the body is not valid {codec:?} data"));
    let reader: Box<dyn Read> = match codec {
        Codec::Zlib => Box::new(flate2::bufread::ZlibDecoder::new(body)),
        Codec::Gzip => reader(Compression::Gzip, body, bytes_max).map_err(|_| malformed())?,
        Codec::Lz4 => reader(Compression::Lz4, body, bytes_max).map_err(|_| malformed())?,
        Codec::Zstd => reader(Compression::Zstd, body, bytes_max).map_err(|_| malformed())?,
    };
    let mut out = Vec::new();
    let outcome = reader.take(bytes_max as u64 + 1).read_to_end(&mut out);
    memory.spend(out.len());
    outcome.map_err(|_| malformed())?;
    if out.len() > bytes_max { Err(Error::TooLarge { bytes_max }) } else { Ok(out.into()) }
}

/// Appends the 4 or 16 bytes of an address.
pub(crate) fn write_address(out: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => out.extend_from_slice(&address.octets()),
        IpAddr::V6(address) => out.extend_from_slice(&address.octets()),
    }
}

fn write_fixed_fields(out: &mut Vec<u8>, message: &Message) {
    varint::write_i64(out, message.flag.into());
    varint::write_i64(out, message.born_ms);
    varint::write_u64(out, message.reconsume_times.into());
    let address_bytes = if message.born_host.is_ipv4() { 4 } else { 16 };
    out.push(message.codec.map_or(0, |codec| (codec as u8) << ADDRESS_LENGTH_BITS) | address_bytes);
    write_address(out, message.born_host.ip());
    out.extend_from_slice(&message.born_host.port().to_be_bytes());
}

/// The candidate with the lowest rank becomes the record's key.
fn key_candidate<'a>((name, value): (&str, &'a str)) -> Option<(u8, &'a str)> {
    match name {
        LITE_TOPIC => Some((0, value)),
        SHARDING_KEY => Some((1, value)),
        KEYS => value.split(' ').find(|key| !key.is_empty()).map(|key| (2, key)),
        _ => None,
    }
}

/// `None` keeps the property in the `rocketmq` header. A user property named `subject` must not pass for the tag.
fn header_of(property: &str) -> Option<&str> {
    match SHARED.iter().find(|(name, header)| *name == property || *header == property) {
        Some((name, header)) => (*name == property).then_some(*header),
        None => (!properties::is_reserved(property)).then_some(property),
    }
}

fn property_of<'a>((header, value): (&'a [u8], Option<&'a [u8]>)) -> Option<(&'a str, &'a str)> {
    let value = str::from_utf8(value?).ok()?;
    let name = match SHARED.iter().find(|shared| shared.1.as_bytes() == header) {
        Some((name, _)) => name,
        // The kernel states the source of a dead letter in a plain header.
        None if header == properties::DLQ_ORIGIN_TOPIC.as_bytes() => properties::DLQ_ORIGIN_TOPIC,
        None => {
            let name = str::from_utf8(header).ok()?;
            (!properties::is_reserved(name) && properties::is_expressible(name, "")).then_some(name)?
        }
    };
    properties::is_plain(value).then_some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inflated_body_counts_as_work_even_if_the_body_is_too_large() {
        let mut bomb = Vec::new();
        flate2::read::ZlibEncoder::new(&[0; 100_000][..], flate2::Compression::fast()).read_to_end(&mut bomb).unwrap();
        for bytes_max in [100_000, 99_999] {
            let memory = ClientMemory::default();
            memory.set_work_left(50_000);
            assert_eq!(inflate(Codec::Zlib, &bomb, bytes_max, &memory).is_ok(), bytes_max == 100_000);
            assert!(memory.is_spent());
        }
    }
}
