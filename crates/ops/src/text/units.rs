// SPDX-License-Identifier: Apache-2.0
//! Lets people write `7d` and `10GiB` in the settings that Kafka and RabbitMQ define as plain numbers.
//!
//! A setting's name tells its unit, so a new setting needs no entry here. Only the plain number is stored, and clients
//! of those protocols see nothing else.

use contract::settings::{Kind, Value};
use serde_json::Map;

/// Returns milliseconds or bytes. `None` for any other setting or text, which the setting's own parser then judges.
pub fn read(name: &str, text: &str) -> Option<u64> {
    const MAX: u64 = i64::MAX as u64;
    let has_word = |words: &[&str]| name.split(['.', '-', '_']).any(|word| words.contains(&word));
    let kind = if has_word(&["bytes"]) {
        Kind::Size { min: 0, max: MAX }
    } else if has_word(&["ms", "ttl", "expires"]) || name.ends_with("consumer-timeout") {
        Kind::Time { min_ms: 0, max_ms: MAX }
    } else {
        return None;
    };
    if let Ok(Value::Number(number)) = kind.read(text) { Some(number) } else { None }
}

/// Replaces each text with a unit by its number.
pub fn resolved(mut fields: Map<String, serde_json::Value>) -> Map<String, serde_json::Value> {
    for (name, value) in &mut fields {
        if let Some(number) = value.as_str().and_then(|text| read(name, text)) {
            *value = number.into();
        }
    }
    fields
}
