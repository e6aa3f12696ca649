// SPDX-License-Identifier: Apache-2.0
//! Reads a segment's index from storage.
//!
//! Owns: which parts of the file are read, in which order. Must not know: the layout (`format/v1/segment/`), the
//! records.

use crate::api::error::OpenError;
use crate::format::FormatError;
use crate::format::v1::head::{FileHead, HEAD_BYTES};
use crate::format::v1::segment::{self, SegmentIndex, Trailer};
use crate::segments::read_blob::{READS_MAX, Range, Reader, Reading};
use model::planted::{Bug, planted};
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, Blobs};
use std::collections::BTreeMap;

/// The first read covers up to this many bytes at the end, which usually includes the whole footer.
const TAIL_BYTES: u64 = 64 * 1024;
/// Among many segments, that read covers this part of a segment. Full blocks make a footer of a third of that size.
const TAIL_DIVISOR: u64 = 2_048;
const TAIL_BYTES_MIN: u64 = 8 * 1024;
/// A start with more segments checks no heads, which halves its reads. `polylog fsck` still checks each head.
const HEADS_MAX: usize = 1_024;
/// The most reads in flight in a bucket. At 50 ms a read, a start opens 5,000 segments a second.
const BUCKET_READS_MAX: usize = 256;

/// Reads and verifies the header, trailer and footer of a segment of `length` bytes, but not its records.
///
/// # Errors
/// `Corrupt` names the file and position of damage. `Newer` names an unknown feature.
pub fn load(blobs: &mut dyn Blobs, name: BlobName, length: u64) -> Result<SegmentIndex, OpenError> {
    let mut indexes = SegmentIndexes::new(&[(name, length)], false, segment::decode_footer);
    indexes.run(blobs);
    indexes.finish().next().expect("each segment gets an outcome").1
}

/// Makes the index from a trailer, its footer and the file's length.
type DecodeFooter = fn(&Trailer, &[u8], u64) -> Result<SegmentIndex, FormatError>;

/// Loads the indexes of many segments concurrently. Only a footer that exceeds its tail needs a second round trip.
pub(crate) struct SegmentIndexes {
    /// Each read carries its segment's name and length.
    reader: Reader<(BlobName, u64, Part)>,
    decode_footer: DecodeFooter,
    indexes: BTreeMap<BlobName, Result<SegmentIndex, OpenError>>,
}

#[derive(Clone, Copy)]
enum Part {
    Head,
    Tail,
    Footer(Trailer),
}

impl SegmentIndexes {
    pub(crate) fn new(files: &[(BlobName, u64)], is_in_bucket: bool, decode_footer: DecodeFooter) -> SegmentIndexes {
        let reads_max = if is_in_bucket { BUCKET_READS_MAX } else { READS_MAX };
        // Few segments wait for round trips, but many segments wait for their bytes.
        let tail_bytes_min = if files.len() <= reads_max { TAIL_BYTES } else { TAIL_BYTES_MIN };
        let mut reader = Reader::new(reads_max);
        for &(name, length) in files {
            // The trailer repeats the head's name, version and features.
            if !is_in_bucket && files.len() <= HEADS_MAX {
                let bytes = if planted(Bug::RecoveryReadsAll) { length } else { length.min(HEAD_BYTES as u64) };
                reader.push((name, length, Part::Head), Range { name, at: 0, bytes });
            }
            let bytes = (length / TAIL_DIVISOR).clamp(tail_bytes_min, TAIL_BYTES).min(length);
            reader.push((name, length, Part::Tail), Range { name, at: length - bytes, bytes });
        }
        let mut indexes = SegmentIndexes { reader, decode_footer, indexes: BTreeMap::new() };
        indexes.decode_arrived();
        indexes
    }

    /// Decodes each answer on arrival, so that memory holds only the tails in flight.
    fn decode_arrived(&mut self) {
        let decode_footer = self.decode_footer;
        while let Some(((name, length, part), decoded)) =
            self.reader.poll_decoded(|purpose, bytes| decode(purpose, bytes, decode_footer))
        {
            let index = match decoded {
                Ok(None) => continue,
                Ok(Some(Footer::Longer(trailer))) => {
                    let (at, bytes) = trailer.footer();
                    self.reader.push((name, length, Part::Footer(trailer)), Range { name, at, bytes });
                    continue;
                }
                Ok(Some(Footer::Decoded(index))) => Ok(index),
                Err(error) => Err(error),
            };
            // The head's error wins, whichever answer arrives first.
            if matches!(part, Part::Head) || !self.indexes.contains_key(&name) {
                self.indexes.insert(name, index);
            }
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.reader.is_done()
    }

    /// The outcome of [`load`] for each segment, ascending by number.
    pub(crate) fn finish(self) -> impl Iterator<Item = (BlobName, Result<SegmentIndex, OpenError>)> {
        self.indexes.into_iter()
    }
}

impl Reading for SegmentIndexes {
    fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        self.reader.poll_op()
    }

    fn handle(&mut self, tag: BlobTag, done: BlobDone) {
        self.reader.handle(tag, done);
        self.decode_arrived();
    }
}

fn decode(
    (name, length, part): (BlobName, u64, Part),
    bytes: &[u8],
    decode_footer: DecodeFooter,
) -> Result<Option<Footer>, OpenError> {
    let decoded = match part {
        Part::Head => FileHead::decode_named(bytes, name).map(|_| None),
        Part::Tail => decode_tail(bytes, name, length, decode_footer).map(Some),
        Part::Footer(trailer) => decode_footer(&trailer, bytes, length).map(Footer::Decoded).map(Some),
    };
    decoded.map_err(|error| error.named(name))
}

/// The first position after the head that [`load`] reads, given the segment's last 64 bytes.
///
/// # Errors
/// The trailer is damaged, or a newer version wrote the segment.
pub fn start_of_index(name: BlobName, length: u64, trailer: &[u8]) -> Result<u64, String> {
    let (footer_at, _) = Trailer::decode(trailer, name, length).map_err(|error| error.to_string())?.footer();
    Ok(footer_at.min(length.saturating_sub(TAIL_BYTES)))
}

enum Footer {
    Decoded(SegmentIndex),
    /// The footer begins before the tail and needs another read.
    Longer(Trailer),
}

fn decode_tail(tail: &[u8], name: BlobName, length: u64, decode_footer: DecodeFooter) -> Result<Footer, FormatError> {
    let (before, trailer) = tail.split_at(tail.len().saturating_sub(HEAD_BYTES));
    let trailer = Trailer::decode(trailer, name, length)?;
    let (_, footer_bytes) = trailer.footer();
    match (before.len() as u64).checked_sub(footer_bytes) {
        Some(from) => decode_footer(&trailer, &before[from as usize..], length).map(Footer::Decoded),
        None => Ok(Footer::Longer(trailer)),
    }
}
