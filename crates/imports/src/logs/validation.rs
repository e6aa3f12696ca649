// SPDX-License-Identifier: Apache-2.0
//! Passes each batch of the source through the walk of Produce, and finds the first record that cannot be stored.
//!
//! A batch that fails as a whole is split, first into smaller batches and then into single records. A refusal therefore
//! names one record, unless the batch cannot be decoded, and a skip leaves the other records of its batch.
//!
//! Must not know: the source's protocol, or the kernel's commands.
//! Bound: a read takes no further batch once its stored form has [`STORED_BYTES_MAX`].

use super::batches::{BATCH_BYTES_TARGET, Packer};
use super::source::{Page, Refusal};
use bytes::Bytes;
use kernel::api::command::TopicSettings;
use kernel::api::origin::Origin;
use model::batch::{self, BatchError, Header, Records, RuleError, Rules, Validation};
use model::compression::{Codec, Compression, InflateError};
use model::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX};
use std::ops::{ControlFlow, Range};

/// A change of the codec can multiply the 16 MiB of a read. The next read fetches the rest again.
const STORED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The demands on one page.
pub struct Validator {
    /// The first wanted offset.
    from: u64,
    skipped: Vec<Range<u64>>,
    rules: Rules,
    bytes_max: usize,
    /// A batch may have offsets without a record, as compaction leaves them.
    admits_holes: bool,
}

/// Gives the pages their stored form. A page ends before its first refused record. `None` leaves a page as it is.
pub fn validate_all(pages: &mut [Result<Page, String>], validators: &[Option<Validator>]) {
    let mut stored_bytes = 0;
    for (page, validator) in pages.iter_mut().zip(validators) {
        if let (Ok(page), Some(validator)) = (page, validator) {
            validator.validate_page(page, &mut stored_bytes);
        }
    }
}

impl Validator {
    /// For records that keep their offsets. The source has judged them by the topic's rules of their time, so only this
    /// broker's own limits apply.
    pub fn new(from: u64, skipped: Vec<Range<u64>>, codec: Option<Codec>) -> Validator {
        Validator {
            from,
            skipped,
            rules: Rules { codec, ..Rules::NONE },
            bytes_max: BATCH_BYTES_MAX,
            admits_holes: true,
        }
    }

    /// For copies after the cut-over, which the kernel judges like a client's batches. `None` if the topic is missing.
    pub fn for_copies(self, topic: Option<&TopicSettings>) -> Validator {
        let rules = Rules { needs_keys: topic.is_some_and(|topic| topic.compaction.is_some()), ..self.rules };
        let bytes_max = topic.map_or(self.bytes_max, |topic| topic.batch_bytes_max as usize);
        Validator { rules, bytes_max, admits_holes: false, ..self }
    }

    fn validate_page(&self, page: &mut Page, stored_bytes: &mut usize) {
        if let Some(skipped) = page.refusal.take_if(|refusal| self.leaves_out(&refusal.offsets)) {
            page.next = skipped.offsets.end;
        }
        for bytes in std::mem::take(&mut page.batches) {
            let header = Header::read(&bytes).expect("a source gives whole batches");
            if *stored_bytes >= STORED_BYTES_MAX {
                (page.next, page.refusal) = (header.base_offset.0.max(self.from), None);
                return;
            }
            let count_before = page.batches.len();
            let outcome = self.validate_batch(bytes, &header, &mut page.batches);
            *stored_bytes += page.batches[count_before..].iter().map(Bytes::len).sum::<usize>();
            if let Err(refusal) = outcome {
                (page.next, page.refusal) = (refusal.offsets.start, Some(refusal));
                return;
            }
        }
    }

    /// Appends the stored form of the batch's records to `stored`, up to the first refused record.
    fn validate_batch(&self, bytes: Bytes, header: &Header, stored: &mut Vec<Bytes>) -> Result<(), Refusal> {
        let offsets = header.base_offset.0.max(self.from)..header.next_offset().0;
        if self.leaves_out(&offsets) {
            return Ok(());
        }
        let has_skip = self.skipped.iter().any(|skip| skip.start < offsets.end && offsets.start < skip.end);
        if !has_skip && header.base_offset.0 >= self.from {
            if self.is_sound_with_holes(&bytes, header) {
                stored.push(bytes);
                return Ok(());
            }
            if let Ok(valid) = self.walk(bytes.clone()) {
                stored.push(valid);
                return Ok(());
            }
        }
        let undecodable = |error: BatchError| Refusal { offsets: offsets.clone(), reason: error.to_string() };
        for part in self.split(&bytes, header, BATCH_BYTES_TARGET.min(self.bytes_max / 2)).map_err(undecodable)? {
            if let Ok(valid) = self.walk(part.clone()) {
                stored.push(valid);
                continue;
            }
            let header = Header::read(&part).expect("the packer gives whole batches");
            for single in self.split(&part, &header, 0).map_err(undecodable)? {
                let offset = Header::read(&single).expect("the packer gives whole batches").base_offset.0;
                stored.push(self.walk(single).map_err(|reason| Refusal { offsets: offset..offset + 1, reason })?);
            }
        }
        Ok(())
    }

    fn leaves_out(&self, offsets: &Range<u64>) -> bool {
        offsets.end <= self.from
            || self.skipped.iter().any(|skip| skip.start <= offsets.start && offsets.end <= skip.end)
    }

    fn walk(&self, bytes: Bytes) -> Result<Bytes, String> {
        match batch::validate(bytes, self.bytes_max, &self.rules, None) {
            Ok(Validation::Valid(batch)) => Ok(batch.bytes().clone()),
            Ok(Validation::Refused(_, RuleError::KeyMissing { .. })) => {
                Err("the record has no key, and the topic is compacted".to_owned())
            }
            Ok(Validation::Refused(..) | Validation::Deferred(_)) => Err("the topic refuses the record".to_owned()),
            Err(BatchError::TooLarge { bytes, bytes_max }) => {
                Err(format!("the record needs {bytes} bytes, and the limit is {bytes_max}"))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// True for a batch that compaction has thinned, and that can be stored as it is.
    ///
    /// No producer sends such a batch, so the walk refuses it. A split at each hole would cost its compression.
    fn is_sound_with_holes(&self, bytes: &Bytes, header: &Header) -> bool {
        let has_holes = header.last_offset_delta != header.record_count.wrapping_sub(1);
        let has_codec = self.rules.codec.is_none_or(|codec| Some(codec.compression) == header.compression());
        if !(self.admits_holes && has_holes && has_codec && bytes.len() <= self.bytes_max) {
            return false;
        }
        let mut last_delta = -1;
        let mut is_ordered = true;
        let mut max_timestamp_ms = i64::MIN;
        let scanned = batch::scan(bytes, header, INFLATED_BYTES_MAX, |record| {
            is_ordered &= last_delta < record.offset_delta && record.offset_delta <= header.last_offset_delta;
            last_delta = record.offset_delta;
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
            ControlFlow::Continue(())
        });
        scanned.is_ok() && is_ordered && max_timestamp_ms == header.max_timestamp_ms
    }

    /// The wanted records, in batches of the same codec that have a record at each of their offsets.
    fn split(&self, bytes: &Bytes, header: &Header, bytes_target: usize) -> Result<Vec<Bytes>, BatchError> {
        let inflated = batch::inflate(bytes, header).map_err(|error| match error {
            InflateError::Malformed => BatchError::Compressed,
            InflateError::TooLarge => BatchError::InflatedTooLarge,
        })?;
        let compression = header.compression().unwrap_or(Compression::None);
        let mut packer = Packer::new(Origin::of_stored(header), compression, bytes_target);
        let mut last_delta = -1;
        for record in Records::of(&inflated, header) {
            let record = record?;
            if record.offset_delta <= last_delta || record.offset_delta > header.last_offset_delta {
                return Err(BatchError::Record);
            }
            last_delta = record.offset_delta;
            let offset = header.base_offset.0 + record.offset_delta as u64;
            if !self.leaves_out(&(offset..offset + 1)) {
                let headers = (record.header_count, record.headers);
                packer.at(offset, record.fields.len()).push(record.timestamp_ms, record.key, record.value, headers);
            }
        }
        Ok(packer.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{CRC_START, NewRecord, Numbering, Thinned};

    /// One record of each size, from offset 0 on. A record of size 0 has no key.
    fn batch_of(sizes: &[usize], compression: Compression) -> Bytes {
        let key = |size: usize| (size > 0).then(|| Bytes::from_static(b"k"));
        let record =
            |size: &usize| NewRecord { key: key(*size), value: Some(vec![7; *size].into()), ..NewRecord::default() };
        let built = batch::build(&Vec::from_iter(sizes.iter().map(record)), Numbering::NONE);
        batch::compressed(&built, compression).unwrap().bytes().clone()
    }

    /// The stored offsets with their codecs, the next offset, and the refused offsets.
    fn outcome(validator: &Validator, bytes: &Bytes) -> String {
        let next = Header::read(bytes).unwrap().next_offset().0;
        let mut page = Page { batches: vec![bytes.clone()], next, ..Page::default() };
        validator.validate_page(&mut page, &mut 0);
        let show =
            |it: Header| format!("{}..{} {:?}, ", it.base_offset.0, it.next_offset().0, it.compression().unwrap());
        let stored = String::from_iter(page.batches.iter().map(|bytes| show(Header::read(bytes).unwrap())));
        format!("{stored}next {}, refused {:?}", page.next, page.refusal.map(|refusal| refusal.offsets))
    }

    fn skipping(offsets: Range<u64>) -> Validator {
        Validator::new(0, vec![offsets], None)
    }

    #[test]
    fn a_record_beyond_the_limit_stops_the_page_and_its_skip_keeps_its_neighbours() {
        let bytes = batch_of(&[9, 9, BATCH_BYTES_MAX, 9], Compression::None);
        assert_eq!(outcome(&skipping(0..0), &bytes), "0..2 None, next 2, refused Some(2..3)");
        assert_eq!(outcome(&skipping(2..3), &bytes), "0..2 None, 3..4 None, next 4, refused None");
        assert_eq!(outcome(&Validator { from: 2, ..skipping(2..3) }, &bytes), "3..4 None, next 4, refused None");
    }

    #[test]
    fn a_copy_meets_the_size_and_the_keys_of_its_topic() {
        let topic =
            TopicSettings { batch_bytes_max: 1_000, compaction: Some(Default::default()), ..Default::default() };
        let copying = |sizes| outcome(&skipping(0..0).for_copies(Some(&topic)), &batch_of(sizes, Compression::None));
        assert_eq!(copying(&[600, 600]), "0..1 None, 1..2 None, next 2, refused None");
        assert_eq!(copying(&[9, 2_000, 9]), "0..1 None, next 1, refused Some(1..2)");
        assert_eq!(copying(&[9, 0, 9]), "0..1 None, next 1, refused Some(1..2)");
    }

    #[test]
    fn a_batch_that_no_consumer_can_read_is_refused_and_skipped_as_a_whole() {
        for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let mut bytes = batch_of(&[500, 500, 500], compression).to_vec();
            bytes[batch::HEADER_BYTES..].fill(0x55);
            let crc = model::crc::crc32c(&bytes[CRC_START..]);
            bytes[CRC_START - 4..CRC_START].copy_from_slice(&crc.to_be_bytes());
            let bytes = Bytes::from(bytes);
            assert_eq!(outcome(&skipping(0..0), &bytes), "next 0, refused Some(0..3)");
            assert_eq!(outcome(&skipping(0..3), &bytes), "next 3, refused None");
        }
    }

    #[test]
    fn a_thinned_batch_stays_whole_unless_it_is_copied_started_or_needs_another_codec() {
        let whole = batch_of(&[500; 6], Compression::Gzip);
        let header = Header::read(&whole).unwrap();
        let thinned = batch::thinned(&whole, &header, 0, |record| record.offset_delta % 3 != 2).unwrap();
        let Thinned::Thinner(bytes) = thinned else { panic!("{thinned:?}") };
        let zstd = || Validator::new(0, Vec::new(), Some(Codec { compression: Compression::Zstd, level: None }));
        for (validator, bytes, stored) in [
            (skipping(0..0), &bytes, "0..6 Gzip"),
            (skipping(0..0).for_copies(None), &bytes, "0..2 Gzip, 3..5 Gzip"),
            (Validator::new(4, Vec::new(), None), &whole, "4..6 Gzip"),
            (zstd(), &bytes, "0..2 Zstd, 3..5 Zstd"),
            (zstd(), &whole, "0..6 Zstd"),
        ] {
            assert_eq!(outcome(&validator, bytes), format!("{stored}, next 6, refused None"));
        }
    }
}
