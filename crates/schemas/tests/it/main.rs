// SPDX-License-Identifier: Apache-2.0
//! The tests of the three formats, through the public interface alone.

mod avro;
mod compatibility;
mod framing;
mod hostile;
mod json;
mod properties;
mod protobuf;

use schemas::{Format, Payload, Schema, Type};

#[track_caller]
fn parse(format: Format, text: &str) -> Schema {
    match Schema::parse(format, text, &[]) {
        Ok(schema) => schema,
        Err(error) => panic!("{error}: {text:.500}"),
    }
}

/// The reason for refusing a bare payload, or `valid`.
fn verdict(schema: &Schema, body: impl AsRef<[u8]>) -> String {
    schema.validate(Payload::Bare(body.as_ref())).map_or_else(|invalid| invalid.to_string(), |()| "valid".to_owned())
}

/// A row type on one line, such as `{id Long, tags [Text]}`.
fn outline(kind: &Type) -> String {
    match kind {
        Type::List(item) => format!("[{}]", outline(item)),
        Type::Map(value) => format!("<{}>", outline(value)),
        Type::Struct(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|field| format!("{} {}", field.name, outline(&field.kind))).collect();
            format!("{{{}}}", fields.join(", "))
        }
        Type::Decimal { precision, scale } => format!("Decimal({precision},{scale})"),
        plain => format!("{plain:?}"),
    }
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

/// Avro's `long`.
fn long(value: i64) -> Vec<u8> {
    varint(((value << 1) ^ (value >> 63)) as u64)
}

/// A Protobuf field that has a length.
fn delimited(number: u64, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(bytes.as_ref().len() as u64), bytes.as_ref()].concat()
}
