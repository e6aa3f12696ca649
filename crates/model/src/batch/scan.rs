// SPDX-License-Identifier: Apache-2.0
//! Streams over a batch's offsets, timestamps and key presence without holding record contents in memory.
//!
//! Owns: parsing records during decompression.
//! Must not know: the caller's purpose.
//!
//! Two kilobytes can decompress to 64 MiB, so records pass through a window of `WINDOW_BYTES`. Decoders add
//! their own buffers: the encoder's window for zstd, and one block of at most 4 MiB for lz4. Only single-chunk snappy
//! is decompressed whole, to at most 24 times its size.
//!
//! The scan accepts exactly the records that [`Records`](super::Records) accepts.

use super::{HEADER_BYTES, Header, Record};
use crate::compression::{self, Compression, InflateError};
use crate::varint;
use std::io::Read;
use std::ops::ControlFlow;

const WINDOW_BYTES: usize = 16 * 1024;
/// The longest field read at once: a 64-bit varint.
const CHUNK_BYTES_MAX: usize = 10;
/// Maximum keyless records listed for one batch.
const KEYLESS_MAX: usize = 4_096;
/// The size of the smallest uncompressed record.
const RECORD_BYTES_MIN: usize = 7;

/// The fields that a scan extracts from a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    pub offset_delta: i32,
    pub timestamp_ms: i64,
    pub has_key: bool,
    /// The length of [`Record::fields`].
    pub field_bytes: usize,
}

impl RecordSummary {
    #[inline]
    pub(super) fn of(record: &Record<'_>) -> RecordSummary {
        let Record { offset_delta, timestamp_ms, key, fields, .. } = *record;
        RecordSummary { offset_delta, timestamp_ms, has_key: key.is_some(), field_bytes: fields.len() }
    }
}

/// Passes each record's summary to `take` until it breaks. Returns the number of uncompressed bytes scanned.
///
/// # Errors
/// [`InflateError::TooLarge`] if the records decompress beyond `inflated_max` or the global limit. `Malformed` if they
/// are invalid; the caller must then discard earlier summaries.
pub fn scan(
    batch: &[u8],
    header: &Header,
    inflated_max: usize,
    mut take: impl FnMut(RecordSummary) -> ControlFlow<()>,
) -> Result<usize, InflateError> {
    let records = &batch[HEADER_BYTES.min(batch.len())..];
    let compression = header.compression().ok_or(InflateError::Malformed)?;
    let mut bytes_max = compression::inflated_bytes_max(compression, records);
    if compression != Compression::None {
        bytes_max = bytes_max.min(inflated_max);
    }
    let source = compression::reader(compression, records, bytes_max)?;
    let mut window =
        Window { source, bytes: vec![0; WINDOW_BYTES], from: 0, to: 0, is_last: false, came: 0, bytes_max };
    for _ in 0..header.record_count {
        let glimpse = window.record(header)?;
        if take(glimpse).is_break() {
            return Ok(window.came);
        }
    }
    window.fill()?;
    // Trailing bytes after the last record are an error.
    if window.from == window.to { Ok(window.came) } else { Err(InflateError::Malformed) }
}

/// Whether every record of a batch has a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    All,
    /// The records without a key, in order. The list is never empty, and a long list is truncated.
    Missing {
        offset_deltas: Box<[i32]>,
    },
    /// The records are malformed or exceed the global decompression limit.
    Malformed,
}

/// Checks that every record has a key.
pub fn look_for_keys(batch: &[u8], header: &Header) -> Keys {
    let mut keyless = KeylessRecords::new(batch.len());
    let looked = scan(batch, header, usize::MAX, |record| {
        if !record.has_key {
            keyless.push(record.offset_delta);
        }
        if keyless.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    match looked {
        Ok(_) => keyless.finish().map_or(Keys::All, |offset_deltas| Keys::Missing { offset_deltas }),
        Err(_) => Keys::Malformed,
    }
}

/// The first records without a key. A small compressed batch must not cause a large error response.
pub(super) struct KeylessRecords {
    offset_deltas: Vec<i32>,
    count_max: usize,
}

impl KeylessRecords {
    pub(super) fn new(batch_bytes: usize) -> KeylessRecords {
        KeylessRecords { offset_deltas: Vec::new(), count_max: (batch_bytes / RECORD_BYTES_MIN).min(KEYLESS_MAX) }
    }

    fn is_full(&self) -> bool {
        self.offset_deltas.len() >= self.count_max
    }

    pub(super) fn push(&mut self, offset_delta: i32) {
        if !self.is_full() {
            self.offset_deltas.push(offset_delta);
        }
    }

    /// `None` if every record had a key.
    pub(super) fn finish(self) -> Option<Box<[i32]>> {
        (!self.offset_deltas.is_empty()).then(|| self.offset_deltas.into())
    }
}

/// A sliding window over the decompressed records.
struct Window<'a> {
    source: Box<dyn Read + 'a>,
    bytes: Vec<u8>,
    from: usize,
    to: usize,
    /// The source has ended.
    is_last: bool,
    came: usize,
    bytes_max: usize,
}

impl Window<'_> {
    /// Buffers at least `CHUNK_BYTES_MAX` bytes, or all that remain.
    fn fill(&mut self) -> Result<(), InflateError> {
        if self.to - self.from >= CHUNK_BYTES_MAX || self.is_last {
            return Ok(());
        }
        self.bytes.copy_within(self.from..self.to, 0);
        (self.from, self.to) = (0, self.to - self.from);
        while self.to < CHUNK_BYTES_MAX && !self.is_last {
            let count = match self.source.read(&mut self.bytes[self.to..]) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                outcome => outcome.map_err(|error| compression::reason(&error))?,
            };
            self.is_last = count == 0;
            self.to += count;
            self.came += count;
            if self.came > self.bytes_max {
                return Err(InflateError::TooLarge);
            }
        }
        Ok(())
    }

    /// Reads one short field from a record with `left` bytes remaining.
    fn read<T>(&mut self, left: &mut usize, read: impl Fn(&mut &[u8]) -> Option<T>) -> Result<T, InflateError> {
        self.fill()?;
        let here = &self.bytes[self.from..self.to];
        let here = &here[..here.len().min(*left)];
        let mut rest = here;
        let value = read(&mut rest).ok_or(InflateError::Malformed)?;
        let count = here.len() - rest.len();
        self.from += count;
        *left -= count;
        Ok(value)
    }

    /// Skips a length-prefixed field. Returns false if it is null.
    fn nullable(&mut self, left: &mut usize) -> Result<bool, InflateError> {
        let length = self.read(left, varint::read_i32)?;
        if length == -1 {
            return Ok(false);
        }
        let mut count = usize::try_from(length).map_err(|_| InflateError::Malformed)?;
        *left = left.checked_sub(count).ok_or(InflateError::Malformed)?;
        while count > self.to - self.from {
            count -= self.to - self.from;
            self.from = self.to;
            self.fill()?;
            if self.from == self.to {
                return Err(InflateError::Malformed);
            }
        }
        self.from += count;
        Ok(true)
    }

    fn record(&mut self, header: &Header) -> Result<RecordSummary, InflateError> {
        let mut unbounded = usize::MAX;
        let length = self.read(&mut unbounded, varint::read_i32)?;
        let left = &mut usize::try_from(length).map_err(|_| InflateError::Malformed)?;
        let _attributes = self.read(left, |bytes| bytes.split_off_first().copied())?;
        let timestamp_delta = self.read(left, varint::read_i64)?;
        let offset_delta = self.read(left, varint::read_i32)?;
        let field_bytes = *left;
        let has_key = self.nullable(left)?;
        self.nullable(left)?;
        let header_count = self.read(left, varint::read_i32)?;
        if header_count < 0 {
            return Err(InflateError::Malformed);
        }
        for _ in 0..header_count {
            if !self.nullable(left)? {
                return Err(InflateError::Malformed);
            }
            self.nullable(left)?;
        }
        if *left > 0 {
            return Err(InflateError::Malformed);
        }
        let timestamp_ms = match header.log_append_time() {
            true => header.max_timestamp_ms,
            false => header.base_timestamp_ms.wrapping_add(timestamp_delta),
        };
        Ok(RecordSummary { offset_delta, timestamp_ms, has_key, field_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Batch, NewRecord, Numbering, Records, build, compressed, inflate};
    use bytes::Bytes;
    use proptest::prelude::*;

    fn record() -> impl Strategy<Value = NewRecord> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..3_000).prop_map(Bytes::from);
        let headers = proptest::collection::vec((bytes(), proptest::option::of(bytes())), 0..3);
        (0..1i64 << 40, proptest::option::of(bytes()), proptest::option::of(bytes()), headers)
            .prop_map(|(timestamp_ms, key, value, headers)| NewRecord { timestamp_ms, key, value, headers })
    }

    /// The summaries according to the in-memory parser. `None` if the records are malformed.
    fn walked(batch: &Bytes, header: &Header) -> Option<Vec<RecordSummary>> {
        let inflated = inflate(batch, header).ok()?;
        Records::of(&inflated, header).map(|record| record.ok().map(|record| RecordSummary::of(&record))).collect()
    }

    fn scanned(batch: &Bytes, header: &Header) -> Option<Vec<RecordSummary>> {
        let mut seen = Vec::new();
        let all = scan(batch, header, usize::MAX, |glimpse| {
            seen.push(glimpse);
            ControlFlow::Continue(())
        });
        all.ok().map(|_| seen)
    }

    proptest! {
        #[test]
        fn the_streaming_scan_matches_the_parser(
            records in proptest::collection::vec(record(), 1..60),
            number in 0..5u8,
            spoiled in proptest::option::of((any::<usize>(), any::<u8>())),
            lie in -1..2i32,
        ) {
            // Corrupt the bytes before compression, so that the records are malformed rather than the stream.
            let mut plain = build(&records, Numbering::NONE).bytes().to_vec();
            if let Some((at, byte)) = spoiled {
                let at = HEADER_BYTES + at % (plain.len() - HEADER_BYTES);
                plain[at] = byte;
            }
            let header = Header { record_count: records.len() as i32 + lie, ..Header::read(&plain).unwrap() };
            let batch = Batch { bytes: plain.into(), header };
            let batch = compressed(&batch, Compression::from_number(number).unwrap()).unwrap();
            prop_assert_eq!(scanned(batch.bytes(), batch.header()), walked(batch.bytes(), batch.header()));
        }
    }

    #[test]
    fn a_decompression_bomb_stops_at_the_budget() {
        let bomb = NewRecord { value: Some(vec![0; 4 << 20].into()), ..NewRecord::default() };
        let with_key = NewRecord { key: Some(Bytes::from_static(b"k")), ..bomb.clone() };
        for (record, keys) in [(bomb, Keys::Missing { offset_deltas: Box::new([0]) }), (with_key, Keys::All)] {
            let plain = build(&[record], Numbering::NONE);
            let within =
                |batch: &Batch, bytes| scan(batch.bytes(), batch.header(), bytes, |_| ControlFlow::Continue(()));
            for number in 1..5 {
                let batch = compressed(&plain, Compression::from_number(number).unwrap()).unwrap();
                // Skipping a value still decompresses it, so the budget runs out before the result is known.
                assert_eq!(within(&batch, 1 << 20), Err(InflateError::TooLarge), "{number}");
                assert!(within(&batch, usize::MAX).unwrap() > 4 << 20);
                assert_eq!(look_for_keys(batch.bytes(), batch.header()), keys, "{number}");
            }
            assert!(within(&plain, 0).is_ok(), "it is not compressed");
            assert_eq!(look_for_keys(plain.bytes(), plain.header()), keys);
        }
    }
}
