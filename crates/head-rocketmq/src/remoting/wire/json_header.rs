// SPDX-License-Identifier: Apache-2.0
//! The JSON encoding of a frame's header.
//!
//! Clients write the values of `extFields` as texts, numbers or booleans. Each value is kept as its text, which is
//! also the form that a signature covers.

use super::fields::{FIELDS_MAX, Fields, append};
use super::frame::{Frame, LANGUAGES};
use super::reader::Malformed;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::fmt;

/// Room for the fields of a typical send.
const FIELDS_BYTES: usize = 320;

#[derive(Deserialize)]
struct Header<'a> {
    code: i32,
    /// A name or an ordinal.
    #[serde(borrow)]
    language: Option<&'a RawValue>,
    #[serde(default)]
    version: i32,
    #[serde(default)]
    opaque: i32,
    #[serde(default)]
    flag: i32,
    remark: Option<String>,
    #[serde(rename = "extFields")]
    fields: Option<Fields>,
}

pub(super) fn read(header: &[u8]) -> Result<Frame, Malformed> {
    // The error's own text could quote a credential.
    let malformed = |error: serde_json::Error| Malformed { why: "the JSON header is invalid", at: error.column() };
    let text =
        str::from_utf8(header).map_err(|bad| Malformed { why: "the header is not UTF-8", at: bad.valid_up_to() })?;
    let Header { code, language, version, opaque, flag, remark, fields } =
        serde_json::from_str(text).map_err(malformed)?;
    let language = language.map_or("JAVA", |raw| raw.get().trim_matches('"'));
    let named = |name: &str| LANGUAGES.iter().position(|known| *known == name);
    let ordinal = || language.parse().ok().filter(|ordinal| *ordinal < LANGUAGES.len());
    let language = named(language).or_else(ordinal).or_else(|| named("OTHER")).unwrap_or_default() as u8;
    let remark = remark.unwrap_or_default();
    let fields = fields.unwrap_or_default();
    Ok(Frame { code, language, version, opaque, flag, remark, fields, ..Frame::default() })
}

pub(super) fn write(frame: &Frame, out: &mut Vec<u8>) {
    put(out, r#"{"code":"#, &frame.code);
    put(out, r#","language":"#, frame.language_name());
    put(out, r#","version":"#, &frame.version);
    put(out, r#","opaque":"#, &frame.opaque);
    put(out, r#","flag":"#, &frame.flag);
    if !frame.remark.is_empty() {
        put(out, r#","remark":"#, &frame.remark);
    }
    out.extend_from_slice(br#","extFields":{"#);
    for (index, (name, value)) in frame.fields.iter().enumerate() {
        put(out, if index == 0 { "" } else { "," }, name);
        put(out, ":", value);
    }
    out.extend_from_slice(b"}}");
}

fn put(out: &mut Vec<u8>, before: &str, value: &(impl Serialize + ?Sized)) {
    out.extend_from_slice(before.as_bytes());
    serde_json::to_writer(out, value).expect("a vector accepts every text and number");
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Fields, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::with_spare_capacity(FIELDS_BYTES);
        let mut start = 0;
        while let Some(value) = map.next_key_seed(Scalar(&mut fields.text))? {
            if fields.spans.len() == FIELDS_MAX {
                return Err(de::Error::custom("too many fields"));
            }
            let end = map.next_value_seed(Scalar(&mut fields.text))?;
            fields.spans.push([start, value, end]);
            start = end;
        }
        Ok(fields)
    }
}

/// Appends a scalar to the text, and yields the text's new length.
struct Scalar<'a>(&'a mut String);

impl Scalar<'_> {
    fn shown<E>(self, value: impl fmt::Display) -> Result<usize, E> {
        append(self.0, value);
        Ok(self.0.len())
    }
}

impl<'de> DeserializeSeed<'de> for Scalar<'_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<usize, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for Scalar<'_> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a number or a boolean")
    }

    fn visit_str<E>(self, value: &str) -> Result<usize, E> {
        self.0.push_str(value);
        Ok(self.0.len())
    }

    fn visit_bool<E>(self, value: bool) -> Result<usize, E> {
        self.shown(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<usize, E> {
        self.shown(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<usize, E> {
        self.shown(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<usize, E> {
        self.shown(value)
    }

    fn visit_unit<E>(self) -> Result<usize, E> {
        Ok(self.0.len())
    }
}
