// SPDX-License-Identifier: Apache-2.0
//! A CloudEvent in binary mode on its way into a record, and back to the headers that its publisher wrote.
//!
//! The record holds each attribute as text under its stored name. The header `amqp` then has these marks:
//! ```text
//! spelling u8 | for each header { its usual mark (`typed.rs`), or for an attribute:
//!                  tag u8 plus 0x80 | length + 1 varint and the typed value, or 0 if equal to the text }
//! ```
//! Source: the AMQP binding of CloudEvents 1.0.2, which is written for AMQP 1.0.

use super::Number;
use super::typed::{self, Typed};
use crate::wire::{Properties, RawField, Table};
use bytes::{Bytes, BytesMut};
use chrono::{DateTime, SecondsFormat};
use model::cloud_event::{self, Mode, PARTITION_KEY, Spelling};
use model::varint;
use std::borrow::Cow;

/// No field tag has this bit.
const IS_ATTRIBUTE: u8 = 0x80;

/// An event in one of [`Spelling::OF_TABLES`]. The index is stored.
#[derive(Clone, Copy, Debug)]
pub struct Published(u8);

impl Published {
    /// `None` for a message that is no event in binary mode.
    #[cold]
    pub fn of(properties: &Properties) -> Option<Published> {
        let headers = properties.headers.as_ref()?;
        if Mode::of(properties.content_type.as_ref().map(|text| text.as_bytes())) != Mode::Binary {
            return None;
        }
        let is_event = |spelling: &Spelling| {
            let scalars = headers.raw().filter(|field| text_of(field).is_some());
            cloud_event::is_event(*spelling, scalars.map(|field| (field.name, field.value)))
        };
        Spelling::OF_TABLES.iter().position(is_event).map(|index| Published(index as u8))
    }

    /// The stored name and value of a field. `None` if the field is no attribute.
    pub fn stored<'a>(self, field: &RawField<'a>) -> Option<(String, Cow<'a, str>)> {
        let attribute = Spelling::OF_TABLES[usize::from(self.0)].attribute(field.name)?;
        Some((Spelling::Stored.header(attribute), text_of(field)?))
    }

    pub fn partition_key(self, headers: &Table) -> Option<Bytes> {
        let name = Spelling::OF_TABLES[usize::from(self.0)].header(PARTITION_KEY);
        let field = headers.raw().filter(|field| field.name == name.as_bytes()).last()?;
        Some(text_of(&field)?.into_owned().into())
    }

    /// Appends the marks of the fields that the record keeps.
    pub fn put_marks<'a>(self, fields: impl Iterator<Item = RawField<'a>>, typed: Typed, out: &mut Vec<u8>) {
        out.push(self.0);
        for field in fields {
            match self.stored(&field) {
                None => typed.put_mark(&field, out),
                Some((_, text)) if text.as_bytes() == field.value => out.extend([field.tag | IS_ATTRIBUTE, 0]),
                Some(_) => {
                    out.push(field.tag | IS_ATTRIBUTE);
                    varint::write_u64(out, field.value.len() as u64 + 1);
                    out.extend_from_slice(field.value);
                }
            }
        }
    }
}

/// Rebuilds the publisher's table from `marks`, and takes its headers from the record. `None` if either is malformed.
#[cold]
pub fn restore<'a>(
    marks: &'a [u8],
    headers: &mut impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    is_replaced: impl Fn(&[u8]) -> bool,
) -> Option<BytesMut> {
    let (index, mut marks) = marks.split_first()?;
    let spelling = Spelling::OF_TABLES.get(usize::from(*index))?;
    let mut fields = BytesMut::new();
    while let Some(&mark) = marks.first() {
        let field = typed::restore(&mut marks, headers.next()?)?;
        if mark & IS_ATTRIBUTE != 0 {
            let name = spelling.header(Spelling::Stored.attribute(field.name)?);
            let value = match varint::read_u32(&mut marks)?.checked_sub(1) {
                Some(bytes) => marks.split_off(..bytes as usize)?,
                None => field.value,
            };
            RawField { name: name.as_bytes(), tag: mark & !IS_ATTRIBUTE, value }.put(&mut fields);
        } else if !is_replaced(field.name) {
            field.put(&mut fields);
        }
    }
    Some(fields)
}

/// The canonical text of a value. `None` for the types that no attribute has: void, decimals, arrays and tables.
fn text_of<'a>(field: &RawField<'a>) -> Option<Cow<'a, str>> {
    Some(match (field.tag, super::number(field)) {
        (b'S' | b'x', _) => cloud_event::text_of(field.value),
        (b't', _) => if field.value == [0] { "false" } else { "true" }.into(),
        (b'T', Some(Number::Int(seconds))) => {
            DateTime::from_timestamp(seconds, 0)?.to_rfc3339_opts(SecondsFormat::Secs, true).into()
        }
        (_, Some(Number::Int(number))) => number.to_string().into(),
        (_, Some(Number::Float(number))) => number.to_string().into(),
        (_, None) => return None,
    })
}
