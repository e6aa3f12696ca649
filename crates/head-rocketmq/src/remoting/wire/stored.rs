// SPDX-License-Identifier: Apache-2.0
//! The two layouts of messages in a body: Apache's stored message, which consumers decode, and a producer's batch.
//!
//! ```text
//! stored: size i32 | magic i32 | body CRC i32 | queue i32 | flag i32 | offset i64 | physical offset i64 | sysFlag i32
//!         | born time i64 | born host | store time i64 | store host | reconsume times i32 | 0 i64
//!         | body (i32 length) | topic (u8 length; i16 under the second magic) | properties (i16 length)
//! host:   4 or 16 bytes, by sysFlag | port i32
//! batch:  size i32 | 0 i32 | 0 i32 | flag i32 | body (i32 length) | properties (i16 length)
//! ```

use super::reader::{Malformed, Reader, patch_length, write_bytes};
use crate::message::{Codec, Message, View, write_address};
use crate::properties::{self, Properties};
use crate::settings::Settings;
use bytes::Bytes;
use core::net::{IpAddr, SocketAddr};

const MAGIC: u32 = 0xDAA3_20A7;
const MAGIC_OF_LONG_TOPIC: u32 = 0xDAA3_20AB;
const COMPRESSED: i32 = 0x1;
const CODEC_SHIFT: i32 = 8;
const BORN_HOST_V6: i32 = 0x10;
const STORE_HOST_V6: i32 = 0x20;
/// Clients trace only messages that name a region.
pub const REGION: &str = "DefaultRegion";
/// A batch with more messages is rejected. The response lists 33 bytes for each message.
const BATCH_MESSAGES_MAX: usize = 32_768;

/// The position of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPosition<'a> {
    pub topic: &'a str,
    pub queue: u32,
    pub offset: u64,
    pub physical_offset: u64,
}

/// A stored message as a client reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded<'a> {
    pub place: StoredPosition<'a>,
    pub store_ms: i64,
    pub store_host: SocketAddr,
    pub message: Message,
}

/// Appends a stored message with the `extra` properties. Properties that exceed the layout's limit are left out.
pub fn write(
    out: &mut Vec<u8>,
    (settings, store_host): (&Settings, SocketAddr),
    place: StoredPosition<'_>,
    view: &View<'_>,
    extra: &[(&str, &str)],
) {
    let start = out.len();
    let is_long = place.topic.len() > i8::MAX as usize;
    let if_v6 = |host: SocketAddr, bit| if host.is_ipv6() { bit } else { 0 };
    let sys_flag = codec_flag(view.codec) | if_v6(view.born_host, BORN_HOST_V6) | if_v6(store_host, STORE_HOST_V6);
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&if is_long { MAGIC_OF_LONG_TOPIC } else { MAGIC }.to_be_bytes());
    out.extend_from_slice(&body_crc(view.body).to_be_bytes());
    out.extend_from_slice(&place.queue.to_be_bytes());
    out.extend_from_slice(&view.flag.to_be_bytes());
    out.extend_from_slice(&place.offset.to_be_bytes());
    out.extend_from_slice(&place.physical_offset.to_be_bytes());
    out.extend_from_slice(&sys_flag.to_be_bytes());
    write_time_and_host(out, view.born_ms, view.born_host);
    write_time_and_host(out, view.store_ms, store_host);
    out.extend_from_slice(&view.reconsume_times.to_be_bytes());
    out.extend_from_slice(&[0; 8]);
    write_bytes(out, 4, view.body);
    write_bytes(out, if is_long { 2 } else { 1 }, place.topic.as_bytes());
    write_properties(out, settings, view, extra);
    let size = out.len() - start;
    patch_length(out, start, 4, size);
}

/// Like [`write`], for a message outside a batch.
pub fn write_message(
    out: &mut Vec<u8>,
    by: (&Settings, SocketAddr),
    place: StoredPosition<'_>,
    message: &Message,
    store_ms: i64,
) {
    write(out, by, place, &message.view(store_ms), &[]);
}

/// Decodes the stored messages of a response, for an import or a test.
pub fn read(body: &Bytes) -> Result<Vec<Decoded<'_>>, Malformed> {
    let mut reader = Reader::new(body);
    let mut messages = Vec::new();
    while !reader.is_empty() {
        messages.push(read_one(&mut reader, body)?);
    }
    Ok(messages)
}

/// Decodes a producer's batch. The messages take their other fields from `envelope`.
pub fn read_batch(envelope: &Message) -> Result<Vec<Message>, Malformed> {
    let mut reader = Reader::new(&envelope.body);
    let mut messages = Vec::new();
    while !reader.is_empty() || messages.is_empty() {
        if messages.len() == BATCH_MESSAGES_MAX {
            return Err(reader.malformed("the batch has too many messages"));
        }
        reader.take(12)?;
        let flag = reader.i32()?;
        let body = envelope.body.slice_ref(reader.bytes(4)?);
        let properties = Properties::from_text(reader.text(2)?.to_owned());
        messages.push(Message { flag, body, properties, ..*envelope });
    }
    Ok(messages)
}

/// The bits of `sysFlag` that name a body's compression.
pub fn codec_flag(codec: Option<Codec>) -> i32 {
    codec.map_or(0, |codec| COMPRESSED | ((codec as i32) << CODEC_SHIFT))
}

/// Reverses [`codec_flag`]. Old clients know only zlib, and name no codec.
///
/// # Errors
/// The number of an unknown codec.
pub fn codec_of(sys_flag: i32) -> Result<Option<Codec>, u8> {
    match (sys_flag & COMPRESSED, ((sys_flag >> CODEC_SHIFT) & 7) as u8) {
        (0, _) => Ok(None),
        (_, 0) => Ok(Some(Codec::Zlib)),
        (_, number) => Codec::numbered(number).map(Some).ok_or(number),
    }
}

fn read_one<'a>(reader: &mut Reader<'a>, whole: &Bytes) -> Result<Decoded<'a>, Malformed> {
    let end = reader.at + reader.number(4)? as usize;
    let topic_width = match reader.number(4)? as u32 {
        MAGIC => 1,
        MAGIC_OF_LONG_TOPIC => 2,
        _ => return Err(reader.malformed("the magic number is unknown")),
    };
    let crc = reader.number(4)? as u32;
    let queue = reader.number(4)? as u32;
    let flag = reader.i32()?;
    let offset = reader.number(8)?;
    let physical_offset = reader.number(8)?;
    let sys_flag = reader.i32()?;
    let (born_ms, born_host) = read_time_and_host(reader, sys_flag & BORN_HOST_V6 != 0)?;
    let (store_ms, store_host) = read_time_and_host(reader, sys_flag & STORE_HOST_V6 != 0)?;
    let reconsume_times = reader.number(4)? as u32;
    let _ = reader.take(8)?;
    let body = whole.slice_ref(reader.bytes(4)?);
    let topic = reader.text(topic_width)?;
    let properties = Properties::from_text(reader.text(2)?.to_owned());
    if reader.at != end || crc != body_crc(&body) {
        return Err(reader.malformed("the message's size or checksum is wrong"));
    }
    let codec = codec_of(sys_flag).map_err(|_| reader.malformed("the compression type is unknown"))?;
    let message = Message { flag, born_ms, born_host, reconsume_times, properties, body, codec };
    Ok(Decoded { place: StoredPosition { topic, queue, offset, physical_offset }, store_ms, store_host, message })
}

fn write_properties(out: &mut Vec<u8>, settings: &Settings, view: &View<'_>, extra: &[(&str, &str)]) {
    out.extend_from_slice(&[0; 2]);
    let start = out.len();
    let mut put = |(name, value): (&str, &str)| {
        if out.len() - start + name.len() + value.len() + 2 <= properties::BYTES_MAX {
            properties::write_pair(out, name, value);
        }
    };
    extra.iter().copied().for_each(&mut put);
    view.properties().for_each(&mut put);
    put((properties::CLUSTER, settings.cluster_name));
    put(("MSG_REGION", REGION));
    if !settings.declared.trace_on {
        put(("TRACE_ON", "false"));
    }
    let length = out.len() - start;
    patch_length(out, start - 2, 2, length);
}

fn write_time_and_host(out: &mut Vec<u8>, time_ms: i64, host: SocketAddr) {
    out.extend_from_slice(&time_ms.to_be_bytes());
    write_address(out, host.ip());
    out.extend_from_slice(&u32::from(host.port()).to_be_bytes());
}

fn read_time_and_host(reader: &mut Reader<'_>, is_v6: bool) -> Result<(i64, SocketAddr), Malformed> {
    let time_ms = reader.number(8)? as i64;
    let address = match is_v6 {
        true => IpAddr::V6((u128::from(reader.number(8)?) << 64 | u128::from(reader.number(8)?)).into()),
        false => IpAddr::V4((reader.number(4)? as u32).into()),
    };
    Ok((time_ms, SocketAddr::new(address, reader.number(4)? as u16)))
}

fn body_crc(body: &[u8]) -> u32 {
    crc32fast::hash(body) & 0x7FFF_FFFF
}
