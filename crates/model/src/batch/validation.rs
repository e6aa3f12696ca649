// SPDX-License-Identifier: Apache-2.0
//! Compares a producer's batch with its own header and with its topic's rules, and gives the batch its stored form.
//!
//! Owns: the one walk over the records of a produced batch, compressed or not.
//! Must not know: the thread on which the walk runs, or the names of the configs behind the rules.
//!
//! Offsets, seeks by time and retention all trust the header of a stored batch, and a consumer stops for ever at a
//! batch that it cannot decode. A checksum proves neither, because a faulty client computes it over its own mistake.
//!
//! Source: the behaviour of Apache Kafka's `LogValidator`.

use super::scan::{KeylessRecords, RecordSummary, scan};
use super::{ATTRIBUTE_CODEC, Batch, BatchError, HEADER_BYTES, Records, inflate};
use crate::compression::{Codec, Compression, InflateError, is_whole_lz4_frame};
use crate::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;
/// Setting a decoder up takes about as long as decompressing this much, so a budget pays it for every batch.
const DECODER_WORK_BYTES: usize = 4 * 1024;

/// A topic's demands on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Rules {
    /// Every record needs a key, because the topic is compacted.
    pub needs_keys: bool,
    /// The earliest and the latest timestamp of a record, inclusive. A record without a timestamp passes.
    pub timestamp_ms_min: i64,
    pub timestamp_ms_max: i64,
    /// The largest key, value and headers of one record in a compressed batch, once decompressed.
    pub record_bytes_max: u32,
    /// The codec in which the topic stores every batch. `None` keeps the producer's codec.
    pub codec: Option<Codec>,
}

impl Rules {
    /// Admits every well-formed batch.
    pub const NONE: Rules = Rules {
        needs_keys: false,
        timestamp_ms_min: i64::MIN,
        timestamp_ms_max: i64::MAX,
        record_bytes_max: u32::MAX,
        codec: None,
    };
}

/// The rule that a well-formed batch breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// The indexes of the records without a key, in order. A long list is truncated.
    KeyMissing { records: Box<[i32]> },
    /// A record has this timestamp, which is out of range.
    Timestamp { timestamp_ms: i64 },
    /// The record with this index exceeds [`Rules::record_bytes_max`].
    RecordTooLarge { index: i32, bytes: usize, bytes_max: u32 },
}

/// The result of [`validate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Validation {
    /// The batch to store. Its header has the true largest timestamp, and its records have the topic's codec.
    Valid(Batch),
    /// The unchanged batch, which must not be appended. It may still be the retry of a batch that was stored earlier.
    Refused(Batch, RuleError),
    /// The unchanged batch, which needs more work than the budget allows. Validate it again without a budget.
    Deferred(Batch),
}

/// Validates `bytes` as exactly one batch of a producer, of at most `bytes_max` both as sent and as stored.
///
/// `budget_bytes` is the number of bytes that the call may still decompress, and is reduced by the work done. A call
/// with a budget never changes the codec. Without a budget, the call can take a second, and holds up to
/// [`INFLATED_BYTES_MAX`] while it changes the codec.
///
/// # Errors
/// The batch is malformed or too large, so that some consumer could not read it.
pub fn validate(
    bytes: Bytes,
    bytes_max: usize,
    rules: &Rules,
    budget_bytes: Option<&mut usize>,
) -> Result<Validation, BatchError> {
    let bytes_max = bytes_max.min(BATCH_BYTES_MAX);
    let (batch, compression) = Batch::check_header(bytes, bytes_max)?;
    let new_codec = rules.codec.filter(|codec| codec.compression != compression);
    let is_codec_deferred = new_codec.is_some() && budget_bytes.is_some();
    let mut walk = Walk::new(rules, &batch);
    if compression == Compression::None {
        walk.plain(&batch)?;
    } else if compression == Compression::Lz4 && !is_whole_lz4_frame(&batch.bytes[HEADER_BYTES..]) {
        return Err(BatchError::Compressed);
    } else if is_codec_deferred || !walk.compressed(&batch, budget_bytes)? {
        return Ok(Validation::Deferred(batch));
    }
    let max_timestamp_ms = walk.max_timestamp_ms;
    if let Some(error) = walk.finish() {
        return Ok(Validation::Refused(batch, error));
    }
    match new_codec {
        Some(_) if is_codec_deferred => Ok(Validation::Deferred(batch)),
        Some(codec) => recompressed(&batch, codec, max_timestamp_ms, bytes_max).map(Validation::Valid),
        None if max_timestamp_ms == batch.header.max_timestamp_ms => Ok(Validation::Valid(batch)),
        // Older versions of sarama, and so Filebeat, leave the header's largest timestamp at -1.
        None => {
            let records = &batch.bytes[HEADER_BYTES..];
            Ok(Validation::Valid(batch.rewritten(batch.header.attributes, max_timestamp_ms, records)))
        }
    }
}

fn recompressed(batch: &Batch, codec: Codec, max_timestamp_ms: i64, bytes_max: usize) -> Result<Batch, BatchError> {
    let plain = inflate(&batch.bytes, &batch.header).map_err(unreadable)?;
    let records = codec.compress(&plain).map_err(|_| BatchError::Compressed)?;
    let bytes = HEADER_BYTES + records.len();
    if bytes > bytes_max {
        return Err(BatchError::TooLarge { bytes, bytes_max });
    }
    let attributes = (batch.header.attributes & !ATTRIBUTE_CODEC) | i16::from(codec.compression.number());
    Ok(batch.rewritten(attributes, max_timestamp_ms, &records))
}

fn unreadable(error: InflateError) -> BatchError {
    match error {
        InflateError::Malformed => BatchError::Compressed,
        InflateError::TooLarge => BatchError::InflatedTooLarge,
    }
}

/// The findings about the records so far.
struct Walk<'a> {
    rules: &'a Rules,
    count: i32,
    max_timestamp_ms: i64,
    keyless: KeylessRecords,
    /// The first record that is too old or too large.
    error: Option<RuleError>,
}

impl<'a> Walk<'a> {
    fn new(rules: &'a Rules, batch: &Batch) -> Walk<'a> {
        let keyless = KeylessRecords::new(batch.bytes.len());
        Walk { rules, count: 0, max_timestamp_ms: i64::MIN, keyless, error: None }
    }

    fn plain(&mut self, batch: &Batch) -> Result<(), BatchError> {
        for record in Records::of(&batch.bytes[HEADER_BYTES..], &batch.header) {
            if !self.take(RecordSummary::of(&record?)) {
                return Err(BatchError::Record);
            }
        }
        Ok(())
    }

    /// Returns false if the budget runs out before the last record.
    fn compressed(&mut self, batch: &Batch, budget_bytes: Option<&mut usize>) -> Result<bool, BatchError> {
        let mut unlimited = usize::MAX;
        let budget_bytes = budget_bytes.unwrap_or(&mut unlimited);
        // A failed scan does not tell how far it came, so it costs the whole budget.
        let available_bytes = std::mem::take(budget_bytes).saturating_sub(DECODER_WORK_BYTES);
        if available_bytes < batch.bytes.len() {
            return Ok(false);
        }
        let bytes_max = self.rules.record_bytes_max;
        let scanned = scan(&batch.bytes, &batch.header, available_bytes, |record| {
            if record.field_bytes > bytes_max as usize {
                let error = RuleError::RecordTooLarge { index: self.count, bytes: record.field_bytes, bytes_max };
                self.error.get_or_insert(error);
            }
            if self.take(record) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        match scanned {
            Ok(_) if self.count < batch.header.record_count => Err(BatchError::Record),
            Ok(scanned_bytes) => {
                *budget_bytes = available_bytes.saturating_sub(scanned_bytes);
                Ok(true)
            }
            Err(InflateError::TooLarge) if available_bytes < INFLATED_BYTES_MAX => Ok(false),
            Err(error) => Err(unreadable(error)),
        }
    }

    /// Returns false for a record whose offset is not the next one.
    #[inline]
    fn take(&mut self, record: RecordSummary) -> bool {
        let RecordSummary { offset_delta, timestamp_ms, has_key, .. } = record;
        if offset_delta != self.count {
            return false;
        }
        self.count += 1;
        self.max_timestamp_ms = self.max_timestamp_ms.max(timestamp_ms);
        if timestamp_ms < self.rules.timestamp_ms_min && timestamp_ms != NO_TIMESTAMP {
            self.error.get_or_insert(RuleError::Timestamp { timestamp_ms });
        }
        if self.rules.needs_keys && !has_key {
            self.keyless.push(offset_delta);
        }
        true
    }

    fn finish(self) -> Option<RuleError> {
        let timestamp_ms = self.max_timestamp_ms;
        if timestamp_ms > self.rules.timestamp_ms_max && timestamp_ms != NO_TIMESTAMP {
            return Some(RuleError::Timestamp { timestamp_ms });
        }
        self.error.or_else(|| self.keyless.finish().map(|records| RuleError::KeyMissing { records }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Header, NewRecord, Numbering, build};
    use crate::compression::compress;
    use proptest::prelude::*;

    const CODECS: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    fn plain(timestamps_ms: &[i64]) -> Batch {
        let record = |timestamp_ms: &i64| NewRecord {
            timestamp_ms: *timestamp_ms,
            value: Some(Bytes::from_static(b"a value, a value, a value")),
            ..NewRecord::default()
        };
        build(&Vec::from_iter(timestamps_ms.iter().map(record)), Numbering::NONE)
    }

    /// The batch as a client with this codec sends it, with a right checksum over whatever `records` are.
    fn sent(batch: &Batch, compression: Compression, records: &[u8]) -> Batch {
        batch.rewritten(compression.number().into(), batch.header.max_timestamp_ms, records)
    }

    fn in_codec(batch: &Batch, compression: Compression) -> Batch {
        sent(batch, compression, &compress(compression, &batch.bytes[HEADER_BYTES..]).unwrap())
    }

    fn validated(batch: &Batch, rules: Rules) -> Result<Validation, BatchError> {
        validate(batch.bytes.clone(), usize::MAX, &rules, None)
    }

    #[test]
    fn a_stream_that_ends_early_is_refused_in_every_codec() {
        for compression in CODECS {
            let batch = in_codec(&plain(&[1, 2, 3]), compression);
            let records = &batch.bytes[HEADER_BYTES..];
            for length in 0..records.len() {
                let cut = sent(&batch, compression, &records[..length]);
                assert!(validated(&cut, Rules::NONE).is_err(), "{compression:?}, {length} of {}", records.len());
            }
        }
    }

    #[test]
    fn a_header_must_count_the_records_in_every_codec() {
        for compression in CODECS {
            for (announced, actual) in [(&[1][..], &[1, 1, 1][..]), (&[1, 1, 1], &[1])] {
                let records = compress(compression, &plain(actual).bytes[HEADER_BYTES..]).unwrap();
                let batch = sent(&plain(announced), compression, &records);
                assert!(validated(&batch, Rules::NONE).is_err(), "{compression:?} {announced:?}");
            }
            // Both records have the offset 0.
            let twice = plain(&[1]).bytes[HEADER_BYTES..].repeat(2);
            let batch = sent(&plain(&[1, 1]), compression, &compress(compression, &twice).unwrap());
            assert_eq!(validated(&batch, Rules::NONE), Err(BatchError::Record), "{compression:?}");
        }
    }

    #[test]
    fn every_record_meets_every_rule_in_every_codec() {
        let window = Rules { timestamp_ms_min: 10, timestamp_ms_max: 20, ..Rules::NONE };
        for compression in CODECS {
            let error =
                |timestamps_ms: &[i64], rules| match validated(&in_codec(&plain(timestamps_ms), compression), rules) {
                    Ok(Validation::Valid(_)) => None,
                    Ok(Validation::Refused(_, error)) => Some(error),
                    other => panic!("{compression:?}: {other:?}"),
                };
            assert_eq!(error(&[10, NO_TIMESTAMP, 20], window), None);
            assert_eq!(error(&[15, 9, 15], window), Some(RuleError::Timestamp { timestamp_ms: 9 }));
            assert_eq!(error(&[15, 21, 15], window), Some(RuleError::Timestamp { timestamp_ms: 21 }));
            let keyless = RuleError::KeyMissing { records: [0, 1].into() };
            assert_eq!(error(&[1, 1], Rules { needs_keys: true, ..Rules::NONE }), Some(keyless));
            let too_large = RuleError::RecordTooLarge { index: 0, bytes: 28, bytes_max: 27 };
            let expected = (compression != Compression::None).then_some(too_large);
            assert_eq!(error(&[1], Rules { record_bytes_max: 27, ..Rules::NONE }), expected);
            assert_eq!(error(&[1], Rules { record_bytes_max: 28, ..Rules::NONE }), None);
        }
    }

    #[test]
    fn work_beyond_the_budget_is_deferred() {
        let large =
            build(&[NewRecord { value: Some(vec![0; 4 << 20].into()), ..NewRecord::default() }], Numbering::NONE);
        for compression in CODECS {
            let batch = in_codec(&large, compression);
            let within = |budget: &mut usize, rules| validate(batch.bytes.clone(), usize::MAX, &rules, Some(budget));
            let mut budget_bytes = 6 << 20;
            assert_eq!(within(&mut budget_bytes, Rules::NONE), Ok(Validation::Valid(batch.clone())));
            let is_free = compression == Compression::None;
            let second = if is_free { Validation::Valid } else { Validation::Deferred };
            assert_eq!(within(&mut budget_bytes, Rules::NONE), Ok(second(batch.clone())), "{compression:?}");
            assert_eq!(budget_bytes, if is_free { 6 << 20 } else { 0 });
            let other = if is_free { Compression::Lz4 } else { Compression::None };
            let rules = Rules { codec: Some(Codec { compression: other, level: None }), ..Rules::NONE };
            assert_eq!(within(&mut (64 << 20), rules), Ok(Validation::Deferred(batch.clone())));
        }
    }

    #[test]
    fn a_batch_must_fit_once_decompressed_and_once_stored() {
        let zeros = |bytes: usize| {
            let record = NewRecord { value: Some(vec![0; bytes].into()), ..NewRecord::default() };
            in_codec(&build(&[record], Numbering::NONE), Compression::Zstd)
        };
        assert_eq!(validated(&zeros(INFLATED_BYTES_MAX), Rules::NONE), Err(BatchError::InflatedTooLarge));
        let rules = Rules { codec: Some(Codec { compression: Compression::None, level: None }), ..Rules::NONE };
        let stored = validate(zeros(2_000).bytes, 1_000, &rules, None);
        assert!(matches!(stored, Err(BatchError::TooLarge { bytes_max: 1_000, .. })), "{stored:?}");
    }

    proptest! {
        #[test]
        fn the_stored_batch_has_the_same_records_the_true_time_and_the_topics_codec(
            timestamps_ms in proptest::collection::vec(-1..1i64 << 41, 1..20),
            claimed_ms in proptest::option::of(any::<i64>()),
            from in proptest::sample::select(&CODECS[..]),
            to in proptest::option::of(proptest::sample::select(&CODECS[..])),
            level in proptest::option::of(-9..23),
        ) {
            let original = plain(&timestamps_ms);
            let honest = in_codec(&original, from);
            let claimed_ms = claimed_ms.unwrap_or(honest.header.max_timestamp_ms);
            let batch = honest.rewritten(honest.header.attributes, claimed_ms, &honest.bytes[HEADER_BYTES..]);
            let rules = Rules { codec: to.map(|compression| Codec { compression, level }), ..Rules::NONE };
            let Ok(Validation::Valid(stored)) = validated(&batch, rules) else { panic!("a valid batch was refused") };
            let header = stored.header;
            prop_assert_eq!(Batch::check(stored.bytes.clone(), usize::MAX), Ok(stored.clone()));
            prop_assert_eq!(header.compression(), Some(to.unwrap_or(from)));
            let without_codec = |header| Header { bytes: 0, crc: 0, attributes: 0, ..header };
            prop_assert_eq!(without_codec(header), without_codec(original.header));
            prop_assert_eq!(inflate(&stored.bytes, &header), Ok(original.bytes.slice(HEADER_BYTES..)));
        }
    }
}
