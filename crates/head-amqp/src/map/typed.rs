// SPDX-License-Identifier: Apache-2.0
//! Typed headers on their way into a record, and back.
//!
//! No other protocol has types in its headers, and MQTT and RocketMQ carry only text. From format 5 on, a record
//! therefore holds a number, a boolean or a timestamp as text, and an array or a table as JSON. The header `amqp` keeps
//! the typed value for AMQP's consumers, in that header's *mark*:
//! ```text
//! mark: tag u8                                              the record's header holds the value
//!       0 | tag u8 | length varint | the typed value        the record's header holds the text
//! ```

use super::Number;
use crate::json;
use crate::wire::{Array, RawField, Table, Value};
use bytes::Bytes;
use model::varint;

/// No field has this tag.
const AS_TEXT: u8 = 0;
/// A larger array or table stays binary, because its JSON may be six times as large.
const TYPED_BYTES_MAX: usize = 4096;

/// The form of typed values in a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Typed {
    /// AMQP's own encoding. A node with format 4 reads nothing else.
    Binary,
    #[default]
    Text,
}

impl Typed {
    pub fn of(gate: &model::format::FormatGate) -> Typed {
        if gate.allows(model::format::Format::V5) { Typed::Text } else { Typed::Binary }
    }

    fn is_text(self, field: &RawField<'_>) -> bool {
        self == Typed::Text && !matches!(field.tag, b'S' | b'x' | b'V') && field.value.len() <= TYPED_BYTES_MAX
    }

    pub(super) fn put_mark(self, field: &RawField<'_>, marks: &mut Vec<u8>) {
        if self.is_text(field) {
            marks.extend([AS_TEXT, field.tag]);
            varint::write_u64(marks, field.value.len() as u64);
            marks.extend_from_slice(field.value);
        } else {
            marks.push(field.tag);
        }
    }

    /// The value of the record's header, if that differs from the field's own value.
    pub(super) fn text_of(self, field: &RawField<'_>) -> Option<String> {
        let bytes = || Bytes::copy_from_slice(field.value);
        self.is_text(field).then(|| match (field.tag, super::number(field), field.value) {
            (_, Some(Number::Int(number)), _) => number.to_string(),
            (b'f', Some(Number::Float(number)), _) => format!("{:?}", number as f32),
            (_, Some(Number::Float(number)), _) => format!("{number:?}"),
            (b'D', _, &[scale, a, b, c, d]) => decimal(u32::from_be_bytes([a, b, c, d]), scale.into()),
            (b'A', ..) => json::value_to_json(Value::Array(Array::new(bytes()).unwrap_or_default())).to_string(),
            (b'F', ..) => json::to_json(&Table::new(bytes()).unwrap_or_default()).to_string(),
            (.., value) => (value != [0]).to_string(),
        })
    }

    /// The property `timestamp` in seconds. Its text never has the eight bytes of the binary form.
    pub(super) fn timestamp(self, seconds: u64) -> Vec<u8> {
        match (self, seconds) {
            (Typed::Binary, _) => seconds.to_be_bytes().into(),
            (Typed::Text, 10_000_000..100_000_000) => format!("0{seconds}").into(),
            (Typed::Text, _) => seconds.to_string().into(),
        }
    }
}

/// Reverses [`Typed::timestamp`].
pub(super) fn read_timestamp(stored: &[u8]) -> Option<u64> {
    stored.try_into().ok().map(u64::from_be_bytes).or_else(|| str::from_utf8(stored).ok()?.parse().ok())
}

/// Takes the first mark, and returns the publisher's field for the record's header. `None` if the mark is malformed.
#[inline]
pub(super) fn restore<'a>(marks: &mut &'a [u8], (name, value): (&'a [u8], Option<&'a [u8]>)) -> Option<RawField<'a>> {
    match *marks.split_off_first()? {
        AS_TEXT => {
            let tag = *marks.split_off_first()?;
            let bytes = varint::read_u32(marks)? as usize;
            Some(RawField { name, tag, value: marks.split_off(..bytes)? })
        }
        tag => Some(RawField { name, tag, value: value.unwrap_or_default() }),
    }
}

fn decimal(digits: u32, scale: usize) -> String {
    let mut text = format!("{digits:0width$}", width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}
