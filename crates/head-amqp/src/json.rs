// SPDX-License-Identifier: Apache-2.0
//! Converts between AMQP field tables and JSON.
//!
//! For people, types that JSON lacks map to the nearest type: timestamps to seconds, binary strings to base64. The
//! arguments of a declaration must come back as they were, or an imported binding would match nothing. They name such a
//! type in an object with one field, as in `{"$timestamp": 5}`.
//! JSON integers become signed 64-bit values, as in RabbitMQ's API.

use crate::wire::{Array, Table, TableWriter, Value};
use bytes::Bytes;
use model::base64;
use serde_json::{Map, json};

/// Converts a table to a JSON object. The parsers already limit the nesting depth.
pub fn to_json(table: &Table) -> serde_json::Value {
    fields(table).into()
}

pub(crate) fn fields(table: &Table) -> Map<String, serde_json::Value> {
    table.iter().map(|(name, value)| (name.to_string(), value_to_json(value))).collect()
}

pub(crate) fn value_to_json(value: Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => value.into(),
        Value::Void => serde_json::Value::Null,
        Value::String(bytes) => text(&bytes).into(),
        Value::Table(table) => to_json(&table),
        Value::Array(array) => array.iter().map(value_to_json).collect(),
        Value::F32(value) => json!(value),
        Value::F64(value) => json!(value),
        Value::Binary(bytes) => base64::write(&bytes).into(),
        Value::Timestamp(seconds) => seconds.into(),
        Value::Decimal { scale, value } => json!(f64::from(value) / 10f64.powi(scale.into())),
        integer => integer.as_integer().into(),
    }
}

/// Converts a table to fields from which [`from_json`] makes equal values.
pub fn typed_fields(table: &Table) -> Map<String, serde_json::Value> {
    table.iter().map(|(name, value)| (name.to_string(), typed_to_json(value))).collect()
}

fn typed_to_json(value: Value) -> serde_json::Value {
    match value {
        Value::Table(table) => typed_fields(&table).into(),
        Value::Array(array) => array.iter().map(typed_to_json).collect(),
        Value::String(bytes) if std::str::from_utf8(&bytes).is_err() => json!({ "$string": base64::write(&bytes) }),
        Value::Binary(bytes) => json!({ "$binary": base64::write(&bytes) }),
        Value::Timestamp(seconds) => json!({ "$timestamp": seconds }),
        Value::Decimal { scale, value } => json!({ "$decimal": [scale, value] }),
        other => value_to_json(other),
    }
}

fn typed_from_json(fields: &Map<String, serde_json::Value>) -> Option<Value> {
    let (name, value) = fields.iter().next().filter(|_| fields.len() == 1)?;
    let bytes = || base64::read(value.as_str()?).map(Bytes::from);
    match name.as_str() {
        "$string" => bytes().map(Value::String),
        "$binary" => bytes().map(Value::Binary),
        "$timestamp" => value.as_u64().map(Value::Timestamp),
        "$decimal" => serde_json::from_value(value.clone()).ok().map(|(scale, value)| Value::Decimal { scale, value }),
        _ => None,
    }
}

/// Returns the bytes as UTF-8 text, or as base64 if they are not valid UTF-8.
pub fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| base64::write(bytes), str::to_owned)
}

/// Converts a JSON object to a table. Truncates names to 255 bytes, as clients do.
pub fn from_json(fields: &Map<String, serde_json::Value>) -> Table {
    fields.iter().fold(TableWriter::new(), |table, (name, value)| table.field(name, &value_from_json(value))).table()
}

fn value_from_json(value: &serde_json::Value) -> Value {
    match value {
        serde_json::Value::Null => Value::Void,
        serde_json::Value::Bool(value) => Value::Bool(*value),
        serde_json::Value::Number(number) => match number.as_i64() {
            Some(number) => Value::I64(number),
            None => Value::F64(number.as_f64().unwrap_or(f64::MAX)),
        },
        serde_json::Value::String(text) => Value::String(Bytes::copy_from_slice(text.as_bytes())),
        serde_json::Value::Array(values) => Value::Array(array(values)),
        serde_json::Value::Object(fields) => typed_from_json(fields).unwrap_or_else(|| Value::Table(from_json(fields))),
    }
}

fn array(values: &[serde_json::Value]) -> Array {
    values.iter().fold(TableWriter::new(), |array, value| array.value(&value_from_json(value))).array()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_goes_into_a_table_and_comes_out_as_it_was() {
        let written = json!({
            "x-max-length": 10, "x-queue-type": "quorum", "deep": { "list": [1, -2.5, true, null, "ä"] }, "empty": {}
        });
        assert_eq!(to_json(&from_json(written.as_object().unwrap())), written);
        let bytes = TableWriter::new().field("b", &Value::String(Bytes::from_static(b"\xff\x00"))).table();
        assert_eq!(to_json(&bytes), json!({ "b": "/wA=" }));
    }

    #[test]
    fn arguments_keep_the_types_that_json_lacks() {
        let bytes = Bytes::from_static(b"\xff\x00");
        for (value, shown) in [
            (Value::String(bytes.clone()), json!("/wA=")),
            (Value::Binary(bytes), json!("/wA=")),
            (Value::Timestamp(5), json!(5)),
            (Value::Decimal { scale: 1, value: 25 }, json!(2.5)),
        ] {
            let table = TableWriter::new().field("a", &value).table();
            assert_eq!(from_json(&typed_fields(&table)).as_bytes(), table.as_bytes());
            assert_eq!(to_json(&table)["a"], shown);
        }
    }
}
