// SPDX-License-Identifier: Apache-2.0
//! Field values, properties and messages in the JSON encoding of `values.py`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lapin::BasicProperties;
use lapin::message::Delivery;
use lapin::types::{AMQPValue, FieldArray, FieldTable};
use serde_json::{Map, Value, json};

pub fn body(message: &Value) -> Vec<u8> {
    bytes(&message["body"])
}

fn bytes(text: &Value) -> Vec<u8> {
    STANDARD.decode(text.as_str().unwrap_or_default()).unwrap_or_default()
}

pub fn table(fields: &Value) -> FieldTable {
    let mut all = FieldTable::default();
    for (name, value) in fields.as_object().into_iter().flatten() {
        all.insert(name.as_str().into(), decoded(value));
    }
    all
}

fn decoded(value: &Value) -> AMQPValue {
    match value {
        Value::Null => AMQPValue::Void,
        Value::Bool(yes) => AMQPValue::Boolean(*yes),
        Value::Number(number) => match number.as_i64() {
            Some(number) => i32::try_from(number).map_or(AMQPValue::LongLongInt(number), AMQPValue::LongInt),
            None => AMQPValue::Double(number.as_f64().unwrap_or(0.0)),
        },
        Value::String(text) => AMQPValue::LongString(text.as_str().into()),
        Value::Array(all) => AMQPValue::FieldArray(FieldArray::from(all.iter().map(decoded).collect::<Vec<_>>())),
        Value::Object(one) => match (one.get("bytes"), one.get("time"), one.get("table")) {
            (Some(text), _, _) => AMQPValue::ByteArray(bytes(text).into()),
            (_, Some(seconds), _) => AMQPValue::Timestamp(seconds.as_u64().unwrap_or(0)),
            (_, _, fields) => AMQPValue::FieldTable(table(fields.unwrap_or(&Value::Null))),
        },
    }
}

fn encoded_table(fields: &FieldTable) -> Value {
    Value::Object(fields.inner().iter().map(|(name, value)| (name.to_string(), encoded(value))).collect())
}

fn encoded(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(yes) => json!(yes),
        AMQPValue::ShortShortInt(number) => json!(number),
        AMQPValue::ShortShortUInt(number) => json!(number),
        AMQPValue::ShortInt(number) => json!(number),
        AMQPValue::ShortUInt(number) => json!(number),
        AMQPValue::LongInt(number) => json!(number),
        AMQPValue::LongUInt(number) => json!(number),
        AMQPValue::LongLongInt(number) => json!(number),
        AMQPValue::Float(number) => json!(number),
        AMQPValue::Double(number) => json!(number),
        AMQPValue::DecimalValue(number) => json!(format!("{number:?}")),
        AMQPValue::ShortString(text) => json!(text.to_string()),
        AMQPValue::LongString(text) => json!(text.to_string()),
        AMQPValue::FieldArray(all) => Value::Array(all.as_slice().iter().map(encoded).collect()),
        AMQPValue::Timestamp(seconds) => json!({"time": seconds}),
        AMQPValue::FieldTable(fields) => json!({"table": encoded_table(fields)}),
        AMQPValue::ByteArray(bytes) => json!({"bytes": STANDARD.encode(bytes.as_slice())}),
        AMQPValue::Void => Value::Null,
    }
}

pub fn properties(given: &Value) -> BasicProperties {
    let mut all = BasicProperties::default();
    for (name, value) in given.as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        let number = value.as_u64().unwrap_or(0);
        all = match name.as_str() {
            "content_type" => all.with_content_type(text.into()),
            "content_encoding" => all.with_content_encoding(text.into()),
            "headers" => all.with_headers(table(value)),
            "delivery_mode" => all.with_delivery_mode(number as u8),
            "priority" => all.with_priority(number as u8),
            "correlation_id" => all.with_correlation_id(text.into()),
            "reply_to" => all.with_reply_to(text.into()),
            "expiration" => all.with_expiration(text.into()),
            "message_id" => all.with_message_id(text.into()),
            "timestamp" => all.with_timestamp(number),
            "type" => all.with_type(text.into()),
            "user_id" => all.with_user_id(text.into()),
            "app_id" => all.with_app_id(text.into()),
            other => panic!("no property {other}"),
        };
    }
    all
}

/// Encodes a delivery's body, routing and properties.
pub fn message(delivery: &Delivery) -> Value {
    let given = &delivery.properties;
    let mut all = Map::new();
    let texts = [
        ("content_type", given.content_type()),
        ("content_encoding", given.content_encoding()),
        ("correlation_id", given.correlation_id()),
        ("reply_to", given.reply_to()),
        ("expiration", given.expiration()),
        ("message_id", given.message_id()),
        ("type", given.kind()),
        ("user_id", given.user_id()),
        ("app_id", given.app_id()),
    ];
    for (name, text) in texts {
        if let Some(text) = text {
            all.insert(name.to_owned(), json!(text.to_string()));
        }
    }
    let numbers = [
        ("delivery_mode", given.delivery_mode().map(u64::from)),
        ("priority", given.priority().map(u64::from)),
        ("timestamp", *given.timestamp()),
    ];
    for (name, number) in numbers {
        if let Some(number) = number {
            all.insert(name.to_owned(), json!(number));
        }
    }
    if let Some(headers) = given.headers() {
        all.insert("headers".to_owned(), encoded_table(headers));
    }
    json!({
        "body": STANDARD.encode(&delivery.data), "properties": all, "exchange": delivery.exchange.to_string(),
        "key": delivery.routing_key.to_string(),
    })
}
