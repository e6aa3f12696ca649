// SPDX-License-Identifier: Apache-2.0
//! AMQP's field tables as JSON, and JSON as field tables.
//!
//! What JSON has no word for becomes what is nearest: a time its seconds, bytes that are no text their base64. A number is the smallest type of those that RabbitMQ's API makes: signed, 64 bits.

use crate::wire::{Array, Table, TableWriter, Value};
use bytes::Bytes;
use model::base64;
use serde_json::{Map, json};

/// Deeper JSON is refused by its parser already.
pub fn to_json(table: &Table) -> serde_json::Value {
    fields(table).into()
}

pub(crate) fn fields(table: &Table) -> Map<String, serde_json::Value> {
    table.iter().map(|(name, value)| (name.to_string(), value_to_json(value))).collect()
}

fn value_to_json(value: Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => value.into(),
        Value::Void => serde_json::Value::Null,
        Value::String(bytes) => text(&bytes).into(),
        Value::Table(table) => to_json(&table),
        Value::Array(array) => array.iter().map(value_to_json).collect(),
        Value::F32(value) => json!(value),
        Value::F64(value) => json!(value),
        other => match other.as_integer() {
            Some(number) => number.into(),
            None => format!("{other:?}").into(),
        },
    }
}

/// Bytes as text, if they are some.
pub fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| base64::write(bytes), str::to_owned)
}

/// Reads the fields of a JSON object. Names beyond 255 bytes are cut, as by clients.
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
        serde_json::Value::Object(fields) => Value::Table(from_json(fields)),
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
}
