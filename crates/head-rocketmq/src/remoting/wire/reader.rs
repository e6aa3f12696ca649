// SPDX-License-Identifier: Apache-2.0
//! Reads big-endian fields from untrusted bytes. A length only slices bytes that are there.

use std::fmt;

/// Bytes that break the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed {
    pub why: &'static str,
    /// The position within the header or the body.
    pub at: usize,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.why, self.at)
    }
}

pub(super) struct Reader<'a> {
    rest: &'a [u8],
    pub at: usize,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes, at: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn malformed(&self, why: &'static str) -> Malformed {
        Malformed { why, at: self.at }
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(self.malformed("a field is cut short"))?;
        (self.rest, self.at) = (rest, self.at + count);
        Ok(taken)
    }

    /// An unsigned number of `width` bytes.
    pub fn number(&mut self, width: usize) -> Result<u64, Malformed> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    pub fn i32(&mut self) -> Result<i32, Malformed> {
        Ok(self.number(4)? as i32)
    }

    /// Bytes after a length of `width` bytes.
    pub fn bytes(&mut self, width: usize) -> Result<&'a [u8], Malformed> {
        let length = self.number(width)?;
        self.take(length as usize)
    }

    pub fn text(&mut self, width: usize) -> Result<&'a str, Malformed> {
        let malformed = self.malformed("a text is not UTF-8");
        str::from_utf8(self.bytes(width)?).map_err(|_| malformed)
    }
}

/// Appends bytes after a length of `width` bytes.
pub(super) fn write_bytes(out: &mut Vec<u8>, width: usize, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u64).to_be_bytes()[8 - width..]);
    out.extend_from_slice(bytes);
}

/// Fills in a length of `width` bytes at `at`.
pub(super) fn patch_length(out: &mut [u8], at: usize, width: usize, length: usize) {
    out[at..at + width].copy_from_slice(&(length as u64).to_be_bytes()[8 - width..]);
}
