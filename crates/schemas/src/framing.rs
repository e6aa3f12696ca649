// SPDX-License-Identifier: Apache-2.0
//! How a record names its schema.
//!
//! Owns: Confluent's wire format around a body.
//! Must not know: which schemas exist.
//!
//! Layout, at the start of the value or as the whole of a header:
//! ```text
//! 0x00 | id u32, big-endian | Protobuf only: message indexes
//! 0x01 | guid, 16 bytes     | Protobuf only: message indexes
//! message indexes: a count, then that many indexes, all zigzag varints. A count of 0 means the first message.
//! ```

/// The header that names the schema of a record's value.
pub const VALUE_HEADER: &str = "__value_schema_id";
/// The header that names the schema of a record's key.
pub const KEY_HEADER: &str = "__key_schema_id";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Number(u32),
    Guid([u8; 16]),
}

/// A value without its schema's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload<'a> {
    /// The bytes after the id. Protobuf's start with the message indexes.
    Framed(&'a [u8]),
    /// A value without an id. Protobuf reads the first message.
    Bare(&'a [u8]),
    /// A value whose id came in a header. `indexes` is the rest of that header.
    Headed { indexes: &'a [u8], body: &'a [u8] },
}

impl<'a> Payload<'a> {
    /// The encoded value of Avro and JSON. A framed Protobuf value still starts with its message indexes.
    pub fn body(self) -> &'a [u8] {
        match self {
            Payload::Framed(body) | Payload::Bare(body) | Payload::Headed { body, .. } => body,
        }
    }
}

/// Splits a value into its schema's id and its payload. `header` is the value of `VALUE_HEADER`, and comes first.
///
/// No JSON or Protobuf body starts with the byte 0 or 1. A bare Avro body can, and then looks like a framed value.
pub fn identify<'a>(value: &'a [u8], header: Option<&'a [u8]>) -> (Option<SchemaId>, Payload<'a>) {
    if let Some((id, indexes)) = header.and_then(split_id) {
        return (Some(id), Payload::Headed { indexes, body: value });
    }
    match split_id(value) {
        Some((id, rest)) => (Some(id), Payload::Framed(rest)),
        None => (None, Payload::Bare(value)),
    }
}

fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    match bytes.split_first()? {
        (0, rest) => rest.split_first_chunk().map(|(id, rest)| (SchemaId::Number(u32::from_be_bytes(*id)), rest)),
        (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (SchemaId::Guid(*guid), rest)),
        _ => None,
    }
}
