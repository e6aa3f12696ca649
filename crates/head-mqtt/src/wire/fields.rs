// SPDX-License-Identifier: Apache-2.0
//! Reads and writes the data types of MQTT. The head's key-value pairs and verbs use the same types.
//!
//! Source: MQTT 5.0, section 1.5.

use super::Fault;
use bytes::BufMut;

pub(super) const TRUNCATED: Fault = Fault::malformed("the packet ends inside a field");

/// Returns the bytes as a string of MQTT: at most 65,535 bytes of UTF-8, without U+0000.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|_| bytes.len() <= usize::from(u16::MAX) && !bytes.contains(&0))
}

/// The unread part of a packet. Every method fails if the field is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Fault> {
        self.0.split_off(..count).ok_or(TRUNCATED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        self.take(N)?.first_chunk().copied().ok_or(TRUNCATED)
    }

    pub fn u8(&mut self) -> Result<u8, Fault> {
        self.array().map(u8::from_be_bytes)
    }

    pub fn flag(&mut self) -> Result<bool, Fault> {
        Ok(self.u8()? != 0)
    }

    pub fn u16(&mut self) -> Result<u16, Fault> {
        self.array().map(u16::from_be_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Fault> {
        self.array().map(u32::from_be_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Fault> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads a variable byte integer that may have needless bytes, as MQTT 3 allows.
    pub(super) fn padded_varint(&mut self) -> Result<u32, Fault> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Fault::malformed("a variable byte integer has more than four bytes"))
    }

    /// Reads a variable byte integer in its shortest form.
    pub fn varint(&mut self) -> Result<u32, Fault> {
        let before = self.0.len();
        let value = self.padded_varint()?;
        let is_shortest = before - self.0.len() == varint_bytes(value as usize);
        Fault::malformed("a variable byte integer has needless bytes").unless(is_shortest)?;
        Ok(value)
    }

    pub fn binary(&mut self) -> Result<&'a [u8], Fault> {
        let count = self.u16()?;
        self.take(count.into())
    }

    /// Reads bytes behind a variable byte integer that counts them.
    pub fn block(&mut self) -> Result<&'a [u8], Fault> {
        let count = self.varint()?;
        self.take(count as usize)
    }

    pub fn text(&mut self) -> Result<&'a str, Fault> {
        as_text(self.binary()?).ok_or(Fault::malformed("a string is not UTF-8 or contains U+0000"))
    }

    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub(super) fn varint_bytes(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

/// Writes the types that [`BufMut`] lacks.
pub trait Put: BufMut {
    fn put_varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.put_u8(value as u8);
    }

    /// Writes a string or binary data of at most 65,535 bytes.
    fn put_binary(&mut self, bytes: &[u8]) {
        debug_assert!(bytes.len() <= usize::from(u16::MAX));
        self.put_u16(bytes.len() as u16);
        self.put_slice(bytes);
    }

    fn put_block(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len());
        self.put_slice(bytes);
    }
}

impl Put for Vec<u8> {}
