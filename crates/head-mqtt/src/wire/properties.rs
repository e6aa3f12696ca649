// SPDX-License-Identifier: Apache-2.0
//! The properties of MQTT 5: validated once, then walked in place.
//!
//! Source: MQTT 5.0, section 2.2.2.

use super::{Fault, Put, Reader};
use bytes::BufMut;

pub const PAYLOAD_FORMAT: u8 = 0x01;
pub const MESSAGE_EXPIRY: u8 = 0x02;
pub const CONTENT_TYPE: u8 = 0x03;
pub const RESPONSE_TOPIC: u8 = 0x08;
pub const CORRELATION_DATA: u8 = 0x09;
pub const SUBSCRIPTION_ID: u8 = 0x0b;
pub const SESSION_EXPIRY: u8 = 0x11;
pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub const SERVER_KEEP_ALIVE: u8 = 0x13;
pub const AUTHENTICATION_METHOD: u8 = 0x15;
pub const AUTHENTICATION_DATA: u8 = 0x16;
pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub const WILL_DELAY: u8 = 0x18;
pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub const RESPONSE_INFORMATION: u8 = 0x1a;
pub const SERVER_REFERENCE: u8 = 0x1c;
pub const REASON_STRING: u8 = 0x1f;
pub const RECEIVE_MAXIMUM: u8 = 0x21;
pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub const TOPIC_ALIAS: u8 = 0x23;
pub const MAXIMUM_QOS: u8 = 0x24;
pub const RETAIN_AVAILABLE: u8 = 0x25;
pub const USER_PROPERTY: u8 = 0x26;
pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
pub const WILDCARDS_AVAILABLE: u8 = 0x28;
pub const SUBSCRIPTION_IDS_AVAILABLE: u8 = 0x29;
pub const SHARED_SUBSCRIPTIONS_AVAILABLE: u8 = 0x2a;

/// The value of one property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u32),
    /// A string or binary data.
    Bytes(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

/// Encoded properties, without their length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'a>(pub &'a [u8]);

impl<'a> Properties<'a> {
    /// Reads a packet's properties. Every packet may have user properties, and each of `allowed` once.
    pub(super) fn read(reader: &mut Reader<'a>, allowed: &[u8]) -> Result<Properties<'a>, Fault> {
        let block = reader.block()?;
        let mut rest = Reader(block);
        let mut seen = 0u64;
        while !rest.is_empty() {
            let (id, value) = read_one(&mut rest)?;
            if id != USER_PROPERTY {
                Fault::protocol("a property belongs to another packet").unless(allowed.contains(&id))?;
                Fault::protocol("a property appears twice").unless(seen & (1 << id) == 0)?;
                Fault::protocol("a property has a forbidden value").unless(is_in_range(id, value))?;
                seen |= 1 << id;
            }
        }
        Ok(Properties(block))
    }

    pub fn iter(self) -> impl Iterator<Item = (u8, Value<'a>)> {
        let mut rest = Reader(self.0);
        std::iter::from_fn(move || if rest.is_empty() { None } else { read_one(&mut rest).ok() })
    }

    pub fn number(self, wanted: u8) -> Option<u32> {
        self.iter().find_map(|property| match property {
            (id, Value::Number(number)) if id == wanted => Some(number),
            _ => None,
        })
    }

    pub fn bytes(self, wanted: u8) -> Option<&'a [u8]> {
        self.iter().find_map(|property| match property {
            (id, Value::Bytes(bytes)) if id == wanted => Some(bytes),
            _ => None,
        })
    }
}

/// Appends one property. The id decides the width of a number.
pub fn put(out: &mut Vec<u8>, id: u8, value: Value<'_>) {
    out.push(id);
    match (value, data_type(id)) {
        (Value::Number(number), Some(DataType::Byte)) => out.push(number as u8),
        (Value::Number(number), Some(DataType::TwoBytes)) => out.put_u16(number as u16),
        (Value::Number(number), Some(DataType::Varint)) => out.put_varint(number as usize),
        (Value::Number(number), _) => out.put_u32(number),
        (Value::Bytes(bytes), _) => out.put_binary(bytes),
        (Value::Pair(name, value), _) => {
            out.put_binary(name);
            out.put_binary(value);
        }
    }
}

enum DataType {
    Byte,
    TwoBytes,
    FourBytes,
    Varint,
    Text,
    Binary,
    Pair,
}

fn data_type(id: u8) -> Option<DataType> {
    Some(match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => DataType::Byte,
        MAXIMUM_QOS | RETAIN_AVAILABLE | WILDCARDS_AVAILABLE => DataType::Byte,
        SUBSCRIPTION_IDS_AVAILABLE | SHARED_SUBSCRIPTIONS_AVAILABLE => DataType::Byte,
        SERVER_KEEP_ALIVE | RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => DataType::TwoBytes,
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => DataType::FourBytes,
        SUBSCRIPTION_ID => DataType::Varint,
        CONTENT_TYPE | RESPONSE_TOPIC | ASSIGNED_CLIENT_ID | AUTHENTICATION_METHOD => DataType::Text,
        RESPONSE_INFORMATION | SERVER_REFERENCE | REASON_STRING => DataType::Text,
        CORRELATION_DATA | AUTHENTICATION_DATA => DataType::Binary,
        USER_PROPERTY => DataType::Pair,
        _ => return None,
    })
}

fn read_one<'a>(reader: &mut Reader<'a>) -> Result<(u8, Value<'a>), Fault> {
    let id = reader.u8()?;
    let value = match data_type(id).ok_or(Fault::malformed("a property is unknown"))? {
        DataType::Byte => Value::Number(reader.u8()?.into()),
        DataType::TwoBytes => Value::Number(reader.u16()?.into()),
        DataType::FourBytes => Value::Number(reader.u32()?),
        DataType::Varint => Value::Number(reader.varint()?),
        DataType::Text => Value::Bytes(reader.text()?.as_bytes()),
        DataType::Binary => Value::Bytes(reader.binary()?),
        DataType::Pair => Value::Pair(reader.text()?.as_bytes(), reader.text()?.as_bytes()),
    };
    Ok((id, value))
}

fn is_in_range(id: u8, value: Value<'_>) -> bool {
    match (id, value) {
        (PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION, Value::Number(flag)) => flag <= 1,
        (SUBSCRIPTION_ID | RECEIVE_MAXIMUM | MAXIMUM_PACKET_SIZE, Value::Number(number)) => number > 0,
        (RESPONSE_TOPIC, Value::Bytes(name)) => crate::topic::is_name(name),
        _ => true,
    }
}
