// SPDX-License-Identifier: Apache-2.0
//! Finds the batches in stored bytes.

use crate::format::v1::OFFSET_MAX;
use model::batch::{HEADER_BYTES, Header};

/// Iterates over the position and header of each batch in fetched blocks. Ends at the first malformed batch.
pub struct Walk<'a> {
    bytes: &'a [u8],
    pos: usize,
}

impl<'a> Walk<'a> {
    pub fn of(bytes: &'a [u8]) -> Walk<'a> {
        Walk { bytes, pos: 0 }
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<(usize, Header), usize>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.pos >= self.bytes.len() {
            return None;
        }
        let pos = self.pos;
        let rest = &self.bytes[self.pos..];
        let header = Header::read(rest).filter(|header| {
            header.bytes >= HEADER_BYTES
                && header.bytes <= rest.len()
                && header.last_offset_delta >= 0
                && header.base_offset.0 < OFFSET_MAX - header.last_offset_delta as u64
        });
        self.pos = header.map_or(self.bytes.len(), |header| pos + header.bytes);
        Some(header.map(|header| (pos, header)).ok_or(pos))
    }
}
