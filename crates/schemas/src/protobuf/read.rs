// SPDX-License-Identifier: Apache-2.0
//! Validates and decodes Protobuf messages without building values.
//!
//! Owns: message indexes, and the rules for absent, repeated and merged fields.
//! Must not know: descriptors.
//!
//! A well-formed field with an unknown number passes. A known field with another wire type is invalid. The decoder
//! first lists a message's fields on one shared stack, so that each field gives its events once and in one chunk.

use super::wire::{self, Raw, WireType};
use super::{Field, Kind, Label, Meaning, Message, Protobuf};
use crate::bounds::{Allowance, Steps, VALUE_DEPTH_MAX, too_deep};
use crate::errors::Invalid;
use crate::events::{Scalar, Visitor, unscaled};
use crate::framing::Payload;
use crate::input::Input;
use std::fmt::Write;
use std::ops::Range;

/// Two bytes make an empty message, and each absent field of that message costs a step.
const VISITING: Allowance = Allowance { base: 100_000, per_byte: 128 };
/// 48 MB. A payload with more fields in its open messages is not decoded.
const OCCURRENCES_MAX: usize = 1_000_000;

impl Protobuf {
    pub(crate) fn validate(&self, payload: Payload) -> Result<(), Invalid> {
        let (message, body) = self.select(payload)?;
        self.check(message, body, 0, &mut Steps(self.allowance.steps(body.len())))
    }

    pub(crate) fn visit(&self, payload: Payload, visitor: &mut dyn Visitor) -> Result<(), Invalid> {
        let (message, body) = self.select(payload)?;
        let mut stack = Vec::with_capacity(message.fields.len().min(body.len()) + 8);
        stack.push(Occurrence { field: 0, position: 0, raw: Raw { bytes: body, ..Raw::EMPTY } });
        let steps = Steps(VISITING.steps(body.len()));
        Decoder { schema: self, visitor, stack, steps, digits: String::new() }.message(message, 0..1, 0)
    }

    pub(crate) fn message_name(&self, payload: Payload) -> Option<&str> {
        self.select(payload).ok().map(|(message, _)| message.full_name.as_str())
    }

    /// The message that the payload's indexes name, and its bytes.
    fn select<'a>(&self, payload: Payload<'a>) -> Result<(&Message, &'a [u8]), Invalid> {
        let mut indexes = Input(match payload {
            Payload::Framed(bytes) => bytes,
            Payload::Bare(_) | Payload::Headed { indexes: [], .. } => &[0],
            Payload::Headed { indexes, .. } => indexes,
        });
        let unknown = || Invalid::new("the message indexes name no message of the schema");
        let count = indexes.signed().ok().filter(|count| *count >= 0).ok_or_else(unknown)?;
        let mut choose = |choices: &[usize]| {
            let index = if count == 0 { 0 } else { usize::try_from(indexes.signed().ok()?).ok()? };
            choices.get(index).map(|message| &self.messages[*message])
        };
        let mut message = choose(&self.outermost).ok_or_else(unknown)?;
        for _ in 1..count {
            message = choose(&message.nested).ok_or_else(unknown)?;
        }
        Ok((message, if matches!(payload, Payload::Framed(_)) { indexes.0 } else { payload.body() }))
    }

    fn check(&self, message: &Message, bytes: &[u8], depth: usize, steps: &mut Steps) -> Result<(), Invalid> {
        if depth == VALUE_DEPTH_MAX {
            return Err(too_deep());
        }
        let mut input = Input(bytes);
        let mut required = Vec::new();
        while !input.0.is_empty() {
            let before = bytes.len() - input.0.len();
            let Some((index, raw)) = next_field(message, &mut input, depth, steps)? else { continue };
            let field = &message.fields[index];
            if field.label == Label::Required {
                required.push(index);
            }
            let checked = match field.kind {
                Kind::Message(inner) | Kind::Group(inner) => {
                    self.check(&self.messages[inner], raw.bytes, depth + 1, steps)
                }
                Kind::Text => field.kind.scalar(raw).map(drop),
                _ if raw.wire_type != field.kind.wire_type() => unpack(field, raw.bytes, steps, |_| Ok(())),
                _ => Ok(()),
            };
            checked.map_err(|bad| in_occurrence(bad, field, &bytes[..before]))?;
        }
        if message.required_count > 0 {
            required.sort_unstable();
            required.dedup();
            if required.len() < message.required_count {
                let mut fields = message.fields.iter().enumerate().filter(|(_, field)| field.label == Label::Required);
                let missing = fields.find(|(index, _)| required.binary_search(index).is_err());
                return Err(
                    Invalid::new("the required field is missing").in_field(missing.map_or("", |(_, one)| &one.name))
                );
            }
        }
        Ok(())
    }
}

/// Reads one field. Gives the field's index and value, or `None` for an unknown number.
#[inline]
fn next_field<'a>(
    message: &Message,
    input: &mut Input<'a>,
    depth: usize,
    steps: &mut Steps,
) -> Result<Option<(usize, Raw<'a>)>, Invalid> {
    let (number, wire_type) = wire::tag(input)?;
    let raw = wire::value(input, (number, wire_type), depth, steps);
    let Some(index) = message.find(number) else {
        return raw.map(|_| None).map_err(|bad| bad.in_field(&format!("(field {number})")));
    };
    let field = &message.fields[index];
    let expected = field.kind.wire_type();
    let is_packed = wire_type == WireType::Delimited && field.label == Label::Repeated && expected != WireType::Group;
    if wire_type != expected && !is_packed {
        return Err(Invalid::new("the value's wire type does not fit the field's type").in_field(&field.name));
    }
    raw.map(|raw| Some((index, raw))).map_err(|bad| bad.in_field(&field.name))
}

/// Reads the numbers of a packed field.
#[inline]
fn unpack<'a>(
    field: &Field,
    bytes: &'a [u8],
    steps: &mut Steps,
    mut each: impl FnMut(Raw<'a>) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    let mut input = Input(bytes);
    let tag = (field.number, field.kind.wire_type());
    while !input.0.is_empty() {
        each(wire::value(&mut input, tag, 0, steps)?)?;
    }
    Ok(())
}

/// Names the field in an error. The index in a list is the count of the field in the `earlier` bytes.
#[cold]
fn in_occurrence(bad: Invalid, field: &Field, earlier: &[u8]) -> Invalid {
    let is_unpacked = matches!(field.kind.wire_type(), WireType::Delimited | WireType::Group);
    if !matches!(field.label, Label::Repeated | Label::Map) || !is_unpacked {
        return bad.in_field(&field.name);
    }
    let mut input = Input(earlier);
    let mut steps = Steps(u64::MAX);
    let mut index = 0;
    while let Ok(tag) = wire::tag(&mut input)
        && wire::value(&mut input, tag, 0, &mut steps).is_ok()
    {
        index += usize::from(tag.0 == field.number);
    }
    bad.in_item(index).in_field(&field.name)
}

#[derive(Clone, Copy)]
struct Occurrence<'a> {
    field: usize,
    /// The order on the wire.
    position: usize,
    raw: Raw<'a>,
}

struct Decoder<'a, 'v> {
    schema: &'a Protobuf,
    visitor: &'v mut dyn Visitor,
    /// The fields of all open messages.
    stack: Vec<Occurrence<'a>>,
    steps: Steps,
    /// The text of a map's numeric key, or of an enum's unknown number.
    digits: String,
}

impl<'a> Decoder<'a, '_> {
    /// Pushes the fields inside `parts`, which together are one message, in the order of the message's fields.
    fn list_fields(&mut self, message: &Message, parts: Range<usize>, depth: usize) -> Result<Range<usize>, Invalid> {
        let start = self.stack.len();
        let mut oneof_count = 0;
        for part in parts {
            let mut input = Input(self.stack[part].raw.bytes);
            while !input.0.is_empty() {
                let Some((field, raw)) = next_field(message, &mut input, depth, &mut self.steps)? else { continue };
                oneof_count += usize::from(message.fields[field].oneof.is_some());
                self.push(field, raw)?;
            }
        }
        if oneof_count > 1 {
            self.drop_replaced(message, start);
        }
        self.stack[start..].sort_unstable_by_key(|one| (one.field, one.position));
        Ok(start..self.stack.len())
    }

    #[inline]
    fn push(&mut self, field: usize, raw: Raw<'a>) -> Result<(), Invalid> {
        if self.stack.len() == OCCURRENCES_MAX {
            return Err(Invalid::new("the message has too many fields to decode"));
        }
        self.stack.push(Occurrence { field, position: self.stack.len(), raw });
        Ok(())
    }

    /// Keeps, of each oneof, only what follows the last other member.
    fn drop_replaced(&mut self, message: &Message, start: usize) {
        let oneof = |one: &Occurrence| message.fields[one.field].oneof;
        self.stack[start..].sort_unstable_by_key(|one| (oneof(one), std::cmp::Reverse(one.position)));
        let mut kept = start;
        let mut current = None;
        let mut winner = None;
        for at in start..self.stack.len() {
            let one = self.stack[at];
            if oneof(&one) != current {
                (current, winner) = (oneof(&one), Some(one.field));
            }
            winner = winner.filter(|winner| *winner == one.field);
            if current.is_none() || winner.is_some() {
                self.stack[kept] = one;
                kept += 1;
            }
        }
        self.stack.truncate(kept);
    }

    /// Takes the occurrences of `field` from the start of `listed`.
    #[inline]
    fn take(&self, listed: &mut Range<usize>, field: usize) -> Range<usize> {
        let start = listed.start;
        listed.start += self.stack[listed.clone()].iter().take_while(|one| one.field == field).count();
        start..listed.start
    }

    fn last(&self, occurrences: Range<usize>) -> Raw<'a> {
        self.stack[occurrences].last().map_or(Raw::EMPTY, |one| one.raw)
    }

    fn message(&mut self, message: &'a Message, parts: Range<usize>, depth: usize) -> Result<(), Invalid> {
        if depth >= VALUE_DEPTH_MAX {
            return Err(too_deep());
        }
        self.steps.spend(message.fields.len())?;
        let mut listed = self.list_fields(message, parts, depth)?;
        let start = listed.start;
        if message.meaning == Meaning::Plain {
            self.visitor.begin_object();
            for (index, field) in message.fields.iter().enumerate() {
                let occurrences = self.take(&mut listed, index);
                let has_value = !occurrences.is_empty() || field.default.is_some();
                if (has_value || matches!(field.label, Label::Repeated | Label::Map))
                    && self.visitor.field(&field.name, Some(field.number))
                {
                    self.field(field, occurrences, depth).map_err(|bad| bad.in_field(&field.name))?;
                }
            }
            self.visitor.end_object();
        } else {
            self.well_known(message, listed)?;
        }
        self.stack.truncate(start);
        Ok(())
    }

    fn well_known(&mut self, message: &'a Message, mut listed: Range<usize>) -> Result<(), Invalid> {
        let [first, second, third] = [0, 1, 2].map(|field| self.last(self.take(&mut listed, field)));
        let scalar = match message.meaning {
            Meaning::Timestamp => {
                let micros = i64::from(second.bits as i32).div_euclid(1000);
                Scalar::TimestampMicros((first.bits as i64).saturating_mul(1_000_000).saturating_add(micros))
            }
            Meaning::Decimal => match (unscaled(first.bytes), i8::try_from(third.bits as i32)) {
                (Some(unscaled), Ok(scale)) => Scalar::Decimal { unscaled, scale },
                _ => return Err(Invalid::new("the decimal has over 38 digits")),
            },
            Meaning::Wrapper | Meaning::Plain => return self.scalar(message.fields[0].kind, first),
        };
        self.visitor.scalar(scalar);
        Ok(())
    }

    fn field(&mut self, field: &'a Field, occurrences: Range<usize>, depth: usize) -> Result<(), Invalid> {
        match (field.label, field.kind) {
            (Label::Map, Kind::Message(entry)) => self.map(&self.schema.messages[entry], occurrences, depth + 1),
            (Label::Repeated, _) => self.list(field, occurrences, depth),
            _ => self.single(field, occurrences, depth),
        }
    }

    /// The last scalar wins, and the parts of a message merge.
    #[inline]
    fn single(&mut self, field: &'a Field, occurrences: Range<usize>, depth: usize) -> Result<(), Invalid> {
        if let Kind::Message(inner) | Kind::Group(inner) = field.kind {
            return self.message(&self.schema.messages[inner], occurrences, depth + 1);
        }
        if occurrences.is_empty() {
            self.visitor.scalar(self.schema.default(field).unwrap_or(Scalar::Null));
            return Ok(());
        }
        self.scalar(field.kind, self.last(occurrences))
    }

    fn list(&mut self, field: &'a Field, occurrences: Range<usize>, depth: usize) -> Result<(), Invalid> {
        self.visitor.begin_list();
        for (index, at) in occurrences.enumerate() {
            let raw = self.stack[at].raw;
            if raw.wire_type == field.kind.wire_type() {
                self.single(field, at..at + 1, depth).map_err(|bad| bad.in_item(index))?;
            } else {
                // Each number takes a byte, so the bytes bound the loop.
                unpack(field, raw.bytes, &mut Steps(u64::MAX), |number| self.scalar(field.kind, number))?;
            }
        }
        self.visitor.end_list();
        Ok(())
    }

    /// Gives the entries in the order of their keys. The last entry of a key wins.
    fn map(&mut self, entry: &'a Message, entries: Range<usize>, depth: usize) -> Result<(), Invalid> {
        let key_field = &entry.fields[0];
        let value_field = &entry.fields[1];
        let start = self.stack.len();
        // Each key is pushed with its entry's place on the stack in place of a field.
        for at in entries {
            let mut listed = self.list_fields(entry, at..at + 1, depth)?;
            let top = listed.start;
            let mut key = self.last(self.take(&mut listed, 0));
            key.bits = match key_field.kind.scalar(key)? {
                Scalar::Long(number) => number as u64,
                Scalar::Boolean(value) => value.into(),
                _ => key.bits,
            };
            self.stack.truncate(top);
            self.push(at, key)?;
        }
        let identity = |key: &Occurrence<'a>| (key.raw.bits, key.raw.bytes);
        self.stack[start..].sort_unstable_by_key(|key| (identity(key), key.position));
        let end = self.stack.len();
        self.visitor.begin_object();
        for at in start..end {
            let key = self.stack[at];
            if at + 1 < end && identity(&self.stack[at + 1]) == identity(&key) {
                continue;
            }
            let name = key_text(key_field.kind, key.raw, &mut self.digits)?;
            if self.visitor.field(name, None) {
                let mut listed = self.list_fields(entry, key.field..key.field + 1, depth)?;
                self.take(&mut listed, 0);
                if let Err(bad) = self.single(value_field, listed, depth) {
                    return Err(bad.in_field(key_text(key_field.kind, key.raw, &mut self.digits)?));
                }
                self.stack.truncate(end);
            }
        }
        self.visitor.end_object();
        self.stack.truncate(start);
        Ok(())
    }

    /// An enum's unknown number gives its digits as text.
    #[inline]
    fn scalar(&mut self, kind: Kind, raw: Raw) -> Result<(), Invalid> {
        let scalar = match kind {
            Kind::Enum(index) => match self.schema.enums[index].get(&(raw.bits as i32)) {
                Some(symbol) => Scalar::Text(symbol),
                None => Scalar::Text(spell(raw.bits as i32, &mut self.digits)),
            },
            _ => kind.scalar(raw)?,
        };
        self.visitor.scalar(scalar);
        Ok(())
    }
}

/// The bits of a numeric key are already decoded.
fn key_text<'a>(kind: Kind, key: Raw<'a>, digits: &'a mut String) -> Result<&'a str, Invalid> {
    Ok(match kind.scalar(key)? {
        Scalar::Text(text) => text,
        Scalar::Boolean(value) => spell(value, digits),
        Scalar::Unsigned(number) => spell(number, digits),
        _ => spell(key.bits as i64, digits),
    })
}

fn spell(value: impl std::fmt::Display, buffer: &mut String) -> &str {
    buffer.clear();
    // Writing to a string cannot fail.
    let _ = write!(buffer, "{value}");
    buffer
}
