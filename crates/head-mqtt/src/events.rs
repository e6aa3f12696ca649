// SPDX-License-Identifier: Apache-2.0
//! CloudEvents: user properties under MQTT 5, and JSON in the payload under MQTT 3.
//!
//! The user properties of an event in binary mode get other names in a record:
//! ```text
//! an attribute, such as id           ce_id
//! ce_x, user-ce_x, user-user-ce_x    one more user-, so that the name cannot pass for an attribute
//! ```
//! Invariant: [`published_name`] reverses [`stored_name`].
//!
//! Source: the MQTT binding of CloudEvents 1.0.2.

use crate::wire::Properties;
use crate::wire::properties::{CONTENT_TYPE, Value};
use bytes::Bytes;
use model::batch::Record;
use model::cloud_event::{self, CLASH_PREFIX, CloudEvent, Mode, Spelling};
use std::borrow::Cow;

/// The one property that MQTT 3 implies for an event.
const STRUCTURED: Properties<'static> = Properties(b"\x03\x00\x1capplication/cloudevents+json");

/// True for the properties of an event in binary mode.
#[inline]
pub fn is_binary(properties: Properties<'_>) -> bool {
    let pairs = properties.iter().filter_map(|(_, value)| match value {
        Value::Pair(name, value) => Some((name, value)),
        _ => None,
    });
    !properties.0.is_empty()
        && cloud_event::is_event(Spelling::Bare, pairs)
        && Mode::of(properties.bytes(CONTENT_TYPE)) == Mode::Binary
}

/// The properties of a payload from MQTT 3. Every other binding knows structured mode only by its content type.
#[inline]
pub fn implied_properties(payload: &[u8]) -> Properties<'static> {
    let may_be_json = payload.first().is_some_and(|first| *first == b'{' || first.is_ascii_whitespace());
    if may_be_json && is_structured(payload) { STRUCTURED } else { Properties::default() }
}

/// Inlined, the search would make every publish set up its large stack frame.
#[inline(never)]
fn is_structured(payload: &[u8]) -> bool {
    contract::cloud_event::is_structured(payload)
}

/// The payload for MQTT 3, if the record is an event in binary mode.
#[inline]
pub fn structured_payload(record: &Record<'_>) -> Option<Bytes> {
    let event = CloudEvent::of_binary(record)?;
    let mut json = Vec::new();
    contract::cloud_event::write(&event, &mut json);
    Some(json.into())
}

pub fn stored_name(name: &[u8]) -> Cow<'_, [u8]> {
    match Spelling::Bare.attribute(name) {
        Some(attribute) => Spelling::Stored.header(attribute).into_bytes().into(),
        None if needs_escape(name) => [CLASH_PREFIX.as_bytes(), name].concat().into(),
        None => name.into(),
    }
}

pub fn published_name(stored: &[u8]) -> &[u8] {
    match Spelling::Stored.attribute(stored) {
        Some(attribute) => attribute.as_bytes(),
        None => stored.strip_prefix(CLASH_PREFIX.as_bytes()).filter(|name| needs_escape(name)).unwrap_or(stored),
    }
}

fn needs_escape(mut name: &[u8]) -> bool {
    while let Some(rest) = name.strip_prefix(CLASH_PREFIX.as_bytes()) {
        name = rest;
    }
    name.starts_with(Spelling::Stored.prefix().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_implied_property_is_the_content_type_of_structured_mode() {
        assert_eq!(STRUCTURED.bytes(CONTENT_TYPE), Some(cloud_event::STRUCTURED_JSON.as_bytes()));
    }

    proptest! {
        #[test]
        fn every_name_comes_back_and_only_an_attribute_is_stored_as_one(name in "(user-|ce_|data|id|X|-){0,4}") {
            let stored = stored_name(name.as_bytes());
            prop_assert_eq!(published_name(&stored), name.as_bytes());
            prop_assert_eq!(Spelling::Stored.attribute(&stored), Spelling::Bare.attribute(name.as_bytes()));
        }
    }
}
