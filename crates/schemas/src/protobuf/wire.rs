// SPDX-License-Identifier: Apache-2.0
//! Protobuf's encoding of fields ("Encoding" in its guide).
//!
//! Owns: tags, wire types, and the scalar that a kind of field makes of its bits.
//! Must not know: messages.

use super::Kind;
use crate::bounds::{Steps, VALUE_DEPTH_MAX, too_deep};
use crate::errors::Invalid;
use crate::events::Scalar;
use crate::input::{Input, utf8, zigzag};

const NUMBER_MAX: u64 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WireType {
    Varint,
    Fixed64,
    Delimited,
    Group,
    GroupEnd,
    Fixed32,
}

/// A field's value before its kind is known. Numbers use `bits`, and all other values use `bytes`.
#[derive(Clone, Copy)]
pub(super) struct Raw<'a> {
    pub wire_type: WireType,
    pub bits: u64,
    pub bytes: &'a [u8],
}

impl Raw<'_> {
    /// An empty message, or the zero of any scalar.
    pub(super) const EMPTY: Raw<'static> = Raw { wire_type: WireType::Delimited, bits: 0, bytes: &[] };
}

#[inline]
pub(super) fn tag(input: &mut Input) -> Result<(u32, WireType), Invalid> {
    let tag = input.varint()?;
    let wire_type = match tag & 7 {
        0 => WireType::Varint,
        1 => WireType::Fixed64,
        2 => WireType::Delimited,
        3 => WireType::Group,
        4 => WireType::GroupEnd,
        5 => WireType::Fixed32,
        other => return Err(Invalid::new(format_args!("{other} is no wire type"))),
    };
    match tag >> 3 {
        number @ 1..=NUMBER_MAX => Ok((number as u32, wire_type)),
        number => Err(Invalid::new(format_args!("{number} is no field number"))),
    }
}

/// Reads the value after a tag.
#[inline]
pub(super) fn value<'a>(
    input: &mut Input<'a>,
    (number, wire_type): (u32, WireType),
    depth: usize,
    steps: &mut Steps,
) -> Result<Raw<'a>, Invalid> {
    steps.spend(1)?;
    let (bits, bytes): (u64, &[u8]) = match wire_type {
        WireType::Varint => (input.varint()?, &[]),
        WireType::Fixed64 => (u64::from_le_bytes(input.array()?), &[]),
        WireType::Fixed32 => (u32::from_le_bytes(input.array()?).into(), &[]),
        WireType::Delimited => (0, input.varint().and_then(|count| input.take(count))?),
        WireType::Group => (0, group(input, number, depth, steps)?),
        WireType::GroupEnd => return Err(Invalid::new("a group ends that has not begun")),
    };
    Ok(Raw { wire_type, bits, bytes })
}

/// The fields of a group, without its end.
fn group<'a>(input: &mut Input<'a>, number: u32, depth: usize, steps: &mut Steps) -> Result<&'a [u8], Invalid> {
    if depth >= VALUE_DEPTH_MAX {
        return Err(too_deep());
    }
    let start = input.0;
    loop {
        let read_bytes = start.len() - input.0.len();
        match tag(input)? {
            (ended, WireType::GroupEnd) if ended == number => return Ok(&start[..read_bytes]),
            inner => value(input, inner, depth + 1, steps)?,
        };
    }
}

impl Kind {
    #[inline]
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => WireType::Fixed64,
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => WireType::Fixed32,
            Kind::Text | Kind::Bytes | Kind::Message(_) => WireType::Delimited,
            Kind::Group(_) => WireType::Group,
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Sint32 | Kind::Sint64 => WireType::Varint,
            Kind::Bool | Kind::Enum(_) => WireType::Varint,
        }
    }

    /// An enum gives its number, and a message its bytes. A number that is too wide loses its high bits, as elsewhere.
    #[inline]
    pub(super) fn scalar(self, raw: Raw<'_>) -> Result<Scalar<'_>, Invalid> {
        let bits = raw.bits;
        Ok(match self {
            Kind::Double => Scalar::Double(f64::from_bits(bits)),
            Kind::Float => Scalar::Float(f32::from_bits(bits as u32)),
            Kind::Int32 | Kind::Sfixed32 | Kind::Enum(_) => Scalar::Long((bits as i32).into()),
            Kind::Int64 | Kind::Sfixed64 => Scalar::Long(bits as i64),
            Kind::Uint32 | Kind::Fixed32 => Scalar::Long((bits as u32).into()),
            Kind::Uint64 | Kind::Fixed64 => Scalar::Unsigned(bits),
            Kind::Sint32 => Scalar::Long(zigzag((bits as u32).into())),
            Kind::Sint64 => Scalar::Long(zigzag(bits)),
            Kind::Bool => Scalar::Boolean(bits != 0),
            Kind::Text => Scalar::Text(utf8(raw.bytes)?),
            Kind::Bytes | Kind::Message(_) | Kind::Group(_) => Scalar::Bytes(raw.bytes),
        })
    }
}
