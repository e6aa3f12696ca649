// SPDX-License-Identifier: Apache-2.0
//! Reads one JSON body as events, without building values. The parser bounds the nesting at 128 levels.

use super::rows::Rows;
use schemas::{Scalar, Visitor as _};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

/// Gives the events of `body`, and fails if that is not exactly one JSON value.
#[inline]
pub(super) fn visit(rows: &mut Rows, body: &[u8]) -> Result<(), String> {
    // One check of the whole body is quicker than a check of each text, and covers the skipped fields too.
    let text = std::str::from_utf8(body).map_err(|why| format!("the body is not JSON: {why}"))?;
    read(rows, text).map_err(|why| format!("the body is not JSON: {why}"))
}

/// Gives the events of a value that a schema holds.
pub(super) fn visit_value(rows: &mut Rows, value: &serde_json::Value) -> serde_json::Result<()> {
    read(rows, &value.to_string())
}

fn read(rows: &mut Rows, text: &str) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_str(text);
    Value(rows).deserialize(&mut parser)?;
    parser.end()
}

struct Value<'a>(&'a mut Rows);

impl Value<'_> {
    #[inline]
    fn scalar<E>(self, value: Scalar<'_>) -> Result<(), E> {
        self.0.scalar(value);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        if self.0.wants_text() {
            return <&RawValue>::deserialize(parser).map(|raw| self.0.json(raw.get()));
        }
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.scalar(Scalar::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.scalar(Scalar::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.scalar(Scalar::Long(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.scalar(Scalar::Unsigned(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.scalar(Scalar::Double(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.scalar(Scalar::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.0.begin_list();
        while items.next_element_seed(Value(self.0))?.is_some() {}
        self.0.end_list();
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.0.begin_object();
        while let Some(is_wanted) = entries.next_key_seed(Key(self.0))? {
            if is_wanted {
                entries.next_value_seed(Value(self.0))?;
            } else {
                entries.next_value::<IgnoredAny>()?;
            }
        }
        self.0.end_object();
        Ok(())
    }
}

/// Reads a key, and says whether a column wants the key's value.
struct Key<'a>(&'a mut Rows);

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = bool;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<bool, D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    #[inline]
    fn visit_str<E>(self, name: &str) -> Result<bool, E> {
        Ok(self.0.field(name, None))
    }
}
