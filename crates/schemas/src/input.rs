// SPDX-License-Identifier: Apache-2.0
//! Reads the primitives that Avro and Protobuf share.
//!
//! Owns: varints, zigzag, and the check of every announced length.
//! Must not know: schemas.

use crate::errors::Invalid;

/// The bytes that are still unread.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u64, Invalid> {
        let mut value = 0;
        for (index, byte) in self.0.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 && (index < 9 || *byte < 2) {
                self.0 = &self.0[index + 1..];
                return Ok(value);
            }
        }
        Err(Invalid::new(if self.0.len() < 10 { "the bytes end too early" } else { "a number has over 64 bits" }))
    }

    #[inline]
    pub(crate) fn signed(&mut self) -> Result<i64, Invalid> {
        self.varint().map(zigzag)
    }

    #[inline]
    pub(crate) fn take(&mut self, count: u64) -> Result<&'a [u8], Invalid> {
        let left = self.0.len();
        let taken = usize::try_from(count).ok().and_then(|count| self.0.split_off(..count));
        taken.ok_or_else(|| Invalid::new(format_args!("the value needs {count} bytes, but only {left} are left")))
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N as u64)?);
        Ok(array)
    }
}

#[inline]
pub(crate) fn zigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, Invalid> {
    str::from_utf8(bytes).map_err(|_| Invalid::new("the text is not UTF-8"))
}
