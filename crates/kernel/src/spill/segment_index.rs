// SPDX-License-Identifier: Apache-2.0
//! Reads a segment's index from its medium.
//!
//! Owns: which parts of the file are read, in which order. Must not know: the layout (`format/v1/segment.rs`), the
//! records.

use crate::error::OpenError;
use crate::format::FormatError;
use crate::format::v1::head::{FileHead, HEAD_BYTES};
use crate::format::v1::segment::{self, SegmentIndex, Trailer};
use crate::spill::read_blob::{self, Range};
use model::media::{BlobName, Blobs};
use model::planted::{Bug, planted};
use std::collections::BTreeMap;

/// The first read covers this many bytes at the end, which usually includes the whole footer.
const TAIL_BYTES: u64 = 64 * 1024;

/// Reads and verifies the header, trailer and footer of a segment of `length` bytes, but not its records.
///
/// # Errors
/// `Corrupt` names the file and position of damage. `Newer` names an unknown feature.
pub fn load(blobs: &mut dyn Blobs, name: BlobName, length: u64) -> Result<SegmentIndex, OpenError> {
    Ok(load_all(blobs, &[(name, length)])?.remove(0))
}

/// Loads the indexes of segments, given as names and lengths, and returns the indexes in the same order.
///
/// One round of concurrent reads fetches all heads and tails. A second round fetches footers that exceed their tails.
///
/// # Errors
/// As [`load`], for the first segment in `files` that fails.
pub fn load_all(blobs: &mut dyn Blobs, files: &[(BlobName, u64)]) -> Result<Vec<SegmentIndex>, OpenError> {
    let mut ends = Vec::new();
    for &(name, length) in files {
        if planted(Bug::RecoveryReadsAll) {
            read_blob::read(blobs, Range { name, at: 0, bytes: length })?;
        }
        ends.push(Range { name, at: 0, bytes: length.min(HEAD_BYTES as u64) });
        ends.push(Range { name, at: length.saturating_sub(TAIL_BYTES), bytes: length.min(TAIL_BYTES) });
    }
    // Each answer is decoded on arrival, so memory holds only the tails in flight.
    let (mut heads, mut indexes) = (BTreeMap::new(), BTreeMap::new());
    let (mut trailers, mut footers) = (Vec::new(), Vec::new());
    read_blob::read_each(blobs, &ends, |end, read| {
        let (file, is_head) = (end / 2, end % 2 == 0);
        let (name, length) = files[file];
        let named = |error: FormatError| error.named(name);
        if is_head {
            heads.insert(file, read.and_then(|head| FileHead::decode_named(&head, name).map_err(named)));
            return;
        }
        match read.and_then(|tail| decode_tail(&tail, name, length).map_err(named)) {
            Ok(Footer::Decoded(index)) => drop(indexes.insert(file, Ok(index))),
            Ok(Footer::Longer(trailer)) => {
                let (at, bytes) = trailer.footer();
                footers.push(Range { name, at, bytes });
                trailers.push((file, trailer));
            }
            Err(error) => drop(indexes.insert(file, Err(error))),
        }
    });
    read_blob::read_each(blobs, &footers, |footer, read| {
        let (file, trailer) = trailers[footer];
        let (name, length) = files[file];
        let decode =
            |footer: &[u8]| segment::decode_footer(&trailer, footer, length).map_err(|error| error.named(name));
        indexes.insert(file, read.and_then(|footer| decode(&footer)));
    });
    heads.into_values().zip(indexes.into_values()).map(|(head, index)| head.and(index)).collect()
}

enum Footer {
    Decoded(SegmentIndex),
    /// The footer begins before the tail and needs another read.
    Longer(Trailer),
}

fn decode_tail(tail: &[u8], name: BlobName, length: u64) -> Result<Footer, FormatError> {
    let (before, trailer) = tail.split_at(tail.len().saturating_sub(HEAD_BYTES));
    let trailer = Trailer::decode(trailer, name, length)?;
    let (_, footer_bytes) = trailer.footer();
    match (before.len() as u64).checked_sub(footer_bytes) {
        Some(from) => segment::decode_footer(&trailer, &before[from as usize..], length).map(Footer::Decoded),
        None => Ok(Footer::Longer(trailer)),
    }
}
