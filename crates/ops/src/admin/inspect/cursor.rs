// SPDX-License-Identifier: Apache-2.0
//! The position of a search or a tail. The caller keeps the position, so the node keeps no state between calls.
//!
//! ```text
//! base64url of varints: fingerprint | stamp | token | each { partition | from | end - from | newest_ms + 1 }
//! ```
//! Invariant: a cursor is hostile and carries no right. A forged cursor selects other offsets of the same source.

use crate::admin::{AdminError, Result};
use model::{base64, varint};
use std::hash::{Hash, Hasher};

/// A cursor of this many partitions takes about 18 KB, and still fits into a page's address.
pub(super) const SPANS_MAX: usize = 1_024;
/// A span takes at most 35 bytes, which base64 makes 47.
const TEXT_BYTES_MAX: usize = 47 * (SPANS_MAX + 2);

#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// A search's total of offsets, or the time of a tail's last poll.
    pub stamp: u64,
    /// Not 0 for a search through the index. The random part of a tap's name.
    pub token: u64,
    pub spans: Vec<Span>,
}

/// The offsets that remain in one partition or queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub partition: u32,
    pub from: u64,
    pub end: u64,
    /// The time of the newest match that the span can still hold, if its timestamps ascend. `u64::MAX` if unknown.
    pub newest_ms: u64,
}

impl Span {
    pub fn new(partition: u32, from: u64, end: u64) -> Span {
        Span { partition, from, end, newest_ms: u64::MAX }
    }

    pub fn len(&self) -> u64 {
        self.end.saturating_sub(self.from)
    }
}

/// Ties a cursor to its request, so that a mix-up gives an error instead of a wrong result.
pub(super) fn fingerprint(request: impl Hash) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    request.hash(&mut hasher);
    hasher.finish()
}

impl Cursor {
    pub fn remaining(&self) -> u64 {
        self.spans.iter().map(Span::len).fold(0, u64::saturating_add)
    }

    pub fn write(&self, fingerprint: u64) -> String {
        let spans = self
            .spans
            .iter()
            .flat_map(|span| [span.partition.into(), span.from, span.len(), span.newest_ms.wrapping_add(1)]);
        let mut bytes = Vec::new();
        for number in [fingerprint, self.stamp, self.token].into_iter().chain(spans) {
            varint::write_u64(&mut bytes, number);
        }
        base64::write_id(&bytes)
    }

    /// # Errors
    /// `Invalid` for a malformed cursor, and for the cursor of another request.
    pub fn read(text: &str, fingerprint: u64) -> Result<Cursor> {
        let cursor = (text.len() <= TEXT_BYTES_MAX).then(|| Cursor::parse(text, fingerprint)).flatten();
        cursor.ok_or_else(|| AdminError::invalid("the cursor does not belong to this request; start again without it"))
    }

    fn parse(text: &str, fingerprint: u64) -> Option<Cursor> {
        let bytes = base64::read_id(text)?;
        let rest = &mut &bytes[..];
        let given = varint::read_u64(rest)?;
        let stamp = varint::read_u64(rest)?;
        let token = varint::read_u64(rest)?;
        let mut spans = Vec::new();
        while !rest.is_empty() {
            let partition = varint::read_u32(rest)?;
            let from = varint::read_u64(rest)?;
            // Kafka's offsets are signed, so no partition reaches beyond this bound.
            let end = from.checked_add(varint::read_u64(rest)?).filter(|end| i64::try_from(*end).is_ok())?;
            spans.push(Span { partition, from, end, newest_ms: varint::read_u64(rest)?.wrapping_sub(1) });
        }
        (given == fingerprint && spans.len() <= SPANS_MAX).then_some(Cursor { stamp, token, spans })
    }
}
