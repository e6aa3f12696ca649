// SPDX-License-Identifier: Apache-2.0
//! Decodes the primitive types. Any input yields a value or [`Malformed`].
//!
//! Every length is checked against the remaining input, and values are slices of the input. Consecutive bits share an
//! octet, lowest bit first. Any other type starts at the next octet.

use super::short_string::ShortString;
use bytes::{Buf, Bytes};
use std::fmt;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The input is truncated.
    Short,
    /// A length exceeds the remaining input.
    Length,
    /// A table field has an unknown type tag.
    FieldType(u8),
    /// Tables or arrays exceed the nesting limit.
    TooDeep,
    /// An unknown property flag is set.
    Property,
    /// The input has trailing bytes.
    TooLong,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Malformed::Short => f.write_str("truncated input"),
            Malformed::Length => f.write_str("invalid length"),
            Malformed::FieldType(tag) => write!(f, "unknown field type {tag}"),
            Malformed::TooDeep => f.write_str("tables nested too deeply"),
            Malformed::Property => f.write_str("unknown property flag"),
            Malformed::TooLong => f.write_str("trailing bytes"),
        }
    }
}

impl std::error::Error for Malformed {}

/// A decoding cursor.
pub struct Reader {
    bytes: Bytes,
    /// The unread bits of the current octet, lowest first.
    bits: u8,
    bit_count: u8,
}

impl Reader {
    /// Reads from the start of `bytes`.
    pub fn new(bytes: Bytes) -> Reader {
        Reader { bytes, bits: 0, bit_count: 0 }
    }

    /// The unread bytes.
    pub fn rest(self) -> Bytes {
        self.bytes
    }

    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.bit_count = 0;
        self.bytes.try_get_u8().map_err(|_| Malformed::Short)
    }

    pub fn u16(&mut self) -> Result<u16, Malformed> {
        self.bit_count = 0;
        self.bytes.try_get_u16().map_err(|_| Malformed::Short)
    }

    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.bit_count = 0;
        self.bytes.try_get_u32().map_err(|_| Malformed::Short)
    }

    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.bit_count = 0;
        self.bytes.try_get_u64().map_err(|_| Malformed::Short)
    }

    pub fn bit(&mut self) -> Result<bool, Malformed> {
        if self.bit_count == 0 {
            self.bits = self.u8()?;
            self.bit_count = 8;
        }
        let bit = self.bits & 1 != 0;
        self.bits >>= 1;
        self.bit_count -= 1;
        Ok(bit)
    }

    /// The next `length` bytes, as a slice.
    pub fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if length > self.bytes.len() {
            return Err(Malformed::Length);
        }
        self.bit_count = 0;
        Ok(self.bytes.split_to(length))
    }

    pub fn short_string(&mut self) -> Result<ShortString, Malformed> {
        let length = self.u8()?;
        let bytes = self.take(usize::from(length))?;
        Ok(ShortString::new(bytes).unwrap_or_default())
    }

    pub fn long_string(&mut self) -> Result<Bytes, Malformed> {
        let length = self.u32()?;
        self.take(length as usize)
    }
}
