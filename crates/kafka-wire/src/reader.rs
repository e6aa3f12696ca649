// SPDX-License-Identifier: Apache-2.0
//! Decodes the primitive types. Any input yields a value or [`Malformed`]. Strings and byte strings are slices of the
//! request.
//!
//! Bounds: a count cannot exceed the remaining bytes, since every element takes at least one. Arrays grow only as
//! elements are decoded, up to [`DECODED_BYTES_MAX`] per message. A string has at most [`STRING_BYTES_MAX`].

use super::Format;
use bytes::{Buf, Bytes};
use model::planted::{Bug, planted};
use std::fmt;

/// Memory budget for all arrays of one message.
pub const DECODED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Longest string, plain or compact.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The input is truncated.
    Short,
    /// A length or count is negative or exceeds the remaining input.
    Length,
    /// A string is not UTF-8.
    Utf8,
    /// A non-nullable field is null.
    Null,
    /// The arrays exceed the memory budget.
    TooMany,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Malformed::Short => "truncated input",
            Malformed::Length => "invalid length",
            Malformed::Utf8 => "string is not UTF-8",
            Malformed::Null => "unexpected null",
            Malformed::TooMany => "too many elements",
        })
    }
}

impl std::error::Error for Malformed {}

/// A decoding cursor with a memory budget.
pub struct Reader {
    bytes: Bytes,
    memory_left: usize,
}

impl Reader {
    /// Reads from the start of `bytes`.
    #[inline]
    pub fn new(bytes: Bytes) -> Reader {
        Reader { bytes, memory_left: DECODED_BYTES_MAX }
    }

    /// Reads a trusted internal message without a memory budget. The sender bounds its size.
    pub fn own(bytes: Bytes) -> Reader {
        Reader { bytes, memory_left: usize::MAX }
    }

    /// Memory used by the arrays decoded so far.
    pub fn decoded_bytes(&self) -> usize {
        DECODED_BYTES_MAX.saturating_sub(self.memory_left)
    }

    /// The unread bytes.
    #[inline]
    pub fn rest(self) -> Bytes {
        self.bytes
    }

    #[inline]
    pub fn i8(&mut self) -> Result<i8, Malformed> {
        self.bytes.try_get_i8().map_err(|_| Malformed::Short)
    }

    #[inline]
    pub fn i16(&mut self) -> Result<i16, Malformed> {
        self.bytes.try_get_i16().map_err(|_| Malformed::Short)
    }

    #[inline]
    pub fn u16(&mut self) -> Result<u16, Malformed> {
        self.bytes.try_get_u16().map_err(|_| Malformed::Short)
    }

    #[inline]
    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.bytes.try_get_i32().map_err(|_| Malformed::Short)
    }

    #[inline]
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.bytes.try_get_i64().map_err(|_| Malformed::Short)
    }

    /// An unsigned varint of at most five bytes.
    #[inline]
    pub fn varint(&mut self) -> Result<u32, Malformed> {
        let mut rest = &self.bytes[..];
        let before = rest.len();
        let value = model::varint::read_u32(&mut rest).ok_or(Malformed::Short)?;
        let taken = before - rest.len();
        self.bytes.advance(taken);
        Ok(value)
    }

    /// The next `length` bytes, as a slice of the request.
    #[inline]
    pub fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if length > self.bytes.len() && !planted(Bug::LengthUnchecked) {
            return Err(Malformed::Length);
        }
        Ok(self.bytes.split_to(length))
    }

    /// Converts a length, where -1 is null. The caller first subtracts 1 from a compact length.
    fn length_from(value: i64) -> Result<Option<usize>, Malformed> {
        match value {
            -1 => Ok(None),
            value => usize::try_from(value).map(Some).map_err(|_| Malformed::Length),
        }
    }

    /// The bytes of a string; `None` is null.
    #[inline]
    pub fn string(&mut self, format: Format) -> Result<Option<Bytes>, Malformed> {
        let length = if format.flexible { i64::from(self.varint()?) - 1 } else { i64::from(self.i16()?) };
        match Reader::length_from(length)? {
            // The compact form can encode more, but the protocol forbids longer strings.
            Some(length) if length > STRING_BYTES_MAX => Err(Malformed::Length),
            length => length.map(|length| self.take(length)).transpose(),
        }
    }

    /// A byte string; `None` is null.
    #[inline]
    pub fn byte_string(&mut self, format: Format) -> Result<Option<Bytes>, Malformed> {
        let length = if format.flexible { i64::from(self.varint()?) - 1 } else { i64::from(self.i32()?) };
        Reader::length_from(length)?.map(|length| self.take(length)).transpose()
    }

    /// The count of an array's elements; `None` is null.
    #[inline]
    pub fn count(&mut self, format: Format) -> Result<Option<usize>, Malformed> {
        let count = if format.flexible { i64::from(self.varint()?) - 1 } else { i64::from(self.i32()?) };
        match Reader::length_from(count)? {
            Some(count) if count > self.bytes.len() => Err(Malformed::Length),
            count => Ok(count),
        }
    }

    /// Charges one array element to the memory budget.
    #[inline]
    pub fn grow(&mut self, element_bytes: usize) -> Result<(), Malformed> {
        self.memory_left = self.memory_left.checked_sub(element_bytes).ok_or(Malformed::TooMany)?;
        Ok(())
    }

    /// Skips the tagged fields that end every flexible struct. No client tag matters to this head.
    #[inline]
    pub fn skip_tags(&mut self, format: Format) -> Result<(), Malformed> {
        if format.flexible {
            for _ in 0..self.varint()? {
                self.varint()?;
                let length = self.varint()?;
                self.take(length as usize)?;
            }
        }
        Ok(())
    }
}
