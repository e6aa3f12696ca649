// SPDX-License-Identifier: Apache-2.0
//! The record batch: the single message format on Kafka's wire, in the WAL, in segments and in memory.
//!
//! Owns: the header layout, validation, and the records inside.
//! Must not know: who sent a batch, or where it is stored.
//!
//! A batch is stored as received, unless [`validate`] corrects its timestamp or changes its codec. The broker patches
//! the base offset and the leader epoch, which the checksum excludes.
//!
//! Layout (magic 2, all big-endian; the Kafka protocol guide, "Record Batch"):
//! ```text
//!  0 base_offset i64 | 8 length i32 (from 12) | 12 leader_epoch i32 | 16 magic i8 | 17 crc u32 (from 21)
//! 21 attributes i16: bits 0-2 compression, 3 timestamp type, 4 transactional, 5 control, 6 has delete horizon
//! 23 last_offset_delta i32 | 27 base_timestamp i64 | 35 max_timestamp i64
//! 43 producer_id i64 | 51 producer_epoch i16 | 53 base_sequence i32 | 57 record_count i32 | 61 records
//! record: length varint | attributes i8 | timestamp delta varlong | offset delta varint | key | value | headers
//! ```

use crate::compression::{self, Compression, InflateError};
use crate::limits::{BATCH_BYTES_MAX, INFLATED_BYTES_MAX};
use crate::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, crc, varint};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use std::{fmt, io};

/// Bytes before the first record.
pub const HEADER_BYTES: usize = 61;
/// The `length` field counts the bytes from this position on.
pub const LENGTH_END: usize = 12;
/// The checksum covers the bytes from this position on.
pub const CRC_START: usize = 21;

const ATTRIBUTE_CODEC: i16 = 7;
const ATTRIBUTE_LOG_APPEND_TIME: i16 = 1 << 3;
const ATTRIBUTE_TRANSACTIONAL: i16 = 1 << 4;
const ATTRIBUTE_CONTROL: i16 = 1 << 5;
const ATTRIBUTE_DELETE_HORIZON: i16 = 1 << 6;

/// A decoded batch header. Its fields are not validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub base_offset: Offset,
    /// Size of the whole batch, including the header.
    pub bytes: usize,
    pub leader_epoch: LeaderEpoch,
    pub magic: i8,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp_ms: i64,
    pub max_timestamp_ms: i64,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub base_sequence: i32,
    pub record_count: i32,
}

impl Header {
    /// Decodes a header. `None` if `bytes` is shorter than [`HEADER_BYTES`] or the length field is negative.
    #[inline]
    pub fn read(bytes: &[u8]) -> Option<Header> {
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let length = i32::from_be_bytes(field(bytes, 8));
        Some(Header {
            base_offset: Offset(u64::from_be_bytes(field(bytes, 0))),
            bytes: LENGTH_END + usize::try_from(length).ok()?,
            leader_epoch: LeaderEpoch(i32::from_be_bytes(field(bytes, 12))),
            magic: bytes[16] as i8,
            crc: u32::from_be_bytes(field(bytes, 17)),
            attributes: i16::from_be_bytes(field(bytes, 21)),
            last_offset_delta: i32::from_be_bytes(field(bytes, 23)),
            base_timestamp_ms: i64::from_be_bytes(field(bytes, 27)),
            max_timestamp_ms: i64::from_be_bytes(field(bytes, 35)),
            producer_id: ProducerId(i64::from_be_bytes(field(bytes, 43))),
            producer_epoch: ProducerEpoch(i16::from_be_bytes(field(bytes, 51))),
            base_sequence: i32::from_be_bytes(field(bytes, 53)),
            record_count: i32::from_be_bytes(field(bytes, 57)),
        })
    }

    /// The compression codec, or `None` for an unknown codec number.
    pub fn compression(&self) -> Option<Compression> {
        Compression::from_number((self.attributes & ATTRIBUTE_CODEC) as u8)
    }

    /// True when the broker's clock stamped the batch (all its records carry `max_timestamp_ms`).
    pub fn log_append_time(&self) -> bool {
        self.attributes & ATTRIBUTE_LOG_APPEND_TIME != 0
    }

    /// True when the batch belongs to a transaction.
    pub fn transactional(&self) -> bool {
        self.attributes & ATTRIBUTE_TRANSACTIONAL != 0
    }

    /// True when the batch holds a transaction marker instead of messages.
    pub fn control(&self) -> bool {
        self.attributes & ATTRIBUTE_CONTROL != 0
    }

    /// The time from which compaction may remove this batch's tombstones. The horizon replaces the base timestamp, and
    /// record timestamps stay relative to that field.
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        (self.attributes & ATTRIBUTE_DELETE_HORIZON != 0).then_some(self.base_timestamp_ms)
    }

    /// True if the batch has a producer id and sequence numbers for duplicate detection.
    pub fn idempotent(&self) -> bool {
        self.producer_id.0 >= 0
    }

    /// The offset after the last record.
    pub fn next_offset(&self) -> Offset {
        self.base_offset.plus(u64::try_from(self.last_offset_delta).unwrap_or(0) + 1)
    }

    /// The sequence number of the last record. Sequences wrap from `i32::MAX` to 0.
    pub fn last_sequence(&self) -> i32 {
        sequence_plus(self.base_sequence, self.last_offset_delta)
    }
}

/// The sequence number `count` later; sequences wrap from `i32::MAX` to 0.
pub fn sequence_plus(sequence: i32, count: i32) -> i32 {
    ((i64::from(sequence) + i64::from(count)) % (i64::from(i32::MAX) + 1)) as i32
}

#[inline]
fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

/// The reason why a client's batch is rejected. Each head maps it to a protocol error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchError {
    /// No bytes at all.
    Empty,
    /// The length field and the bytes disagree, or there are fewer bytes than a header has.
    Length,
    /// More bytes than `BATCH_BYTES_MAX` (or the topic's own limit) allow.
    TooLarge { bytes: usize, bytes_max: usize },
    /// An unknown format, or a legacy message set (magic 0 or 1).
    Magic(i8),
    /// The checksum is wrong.
    Crc,
    /// An unknown codec, or attributes that a client may not set.
    Attributes(i16),
    /// `record_count` is not `last_offset_delta + 1`, is not positive, or is not the number of records there.
    Count,
    /// The batch has a producer id but no epoch or sequence.
    Sequence,
    /// A record is malformed, or bytes are left over.
    Record,
    /// The compressed records cannot be decompressed, or are not the records that the header announces.
    Compressed,
    /// The records decompress to more than `INFLATED_BYTES_MAX`.
    InflatedTooLarge,
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BatchError::Empty => f.write_str("the batch is empty"),
            BatchError::Length => f.write_str("the batch's length field and its bytes disagree"),
            BatchError::TooLarge { bytes, bytes_max } => {
                write!(f, "the batch has {bytes} bytes and the limit is {bytes_max}")
            }
            BatchError::Magic(magic) => write!(f, "record format {magic} is not supported, only format 2"),
            BatchError::Crc => f.write_str("the batch's checksum is wrong"),
            BatchError::Attributes(attributes) => write!(f, "batch attributes {attributes:#06x} are not allowed here"),
            BatchError::Count => f.write_str("the record count is wrong"),
            BatchError::Sequence => f.write_str("the producer id, epoch and sequence are inconsistent"),
            BatchError::Record => f.write_str("a record is malformed"),
            BatchError::Compressed => f.write_str("the compressed records are damaged, or do not match their header"),
            BatchError::InflatedTooLarge => write!(f, "the records decompress to more than {INFLATED_BYTES_MAX} bytes"),
        }
    }
}

impl std::error::Error for BatchError {}

/// One batch with a validated header and checksum, and validated records unless they are compressed. The kernel accepts
/// messages only in this form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
    header: Header,
}

impl Batch {
    /// Validates `bytes` as exactly one client batch of at most `bytes_max`.
    ///
    /// Rejects control batches, which only the broker writes. Does not decompress records, so a batch that comes
    /// straight from a producer needs [`validate`].
    pub fn check(bytes: Bytes, bytes_max: usize) -> Result<Batch, BatchError> {
        Batch::check_up_to(bytes, bytes_max.min(BATCH_BYTES_MAX))
    }

    fn check_up_to(bytes: Bytes, bytes_max: usize) -> Result<Batch, BatchError> {
        let (batch, compression) = Batch::check_header(bytes, bytes_max)?;
        if compression == Compression::None {
            for (index, record) in Records::of(&batch.bytes[HEADER_BYTES..], &batch.header).enumerate() {
                if record?.offset_delta != index as i32 {
                    return Err(BatchError::Record);
                }
            }
        }
        Ok(batch)
    }

    /// Checks all but the records. The caller walks uncompressed records before the batch leaves this module.
    #[inline]
    fn check_header(bytes: Bytes, bytes_max: usize) -> Result<(Batch, Compression), BatchError> {
        if bytes.is_empty() {
            return Err(BatchError::Empty);
        }
        // All three formats keep the magic at the same position, so a legacy message set gets a specific error.
        if let Some(&magic) = bytes.get(16)
            && magic as i8 != 2
        {
            return Err(BatchError::Magic(magic as i8));
        }
        let header = Header::read(&bytes).ok_or(BatchError::Length)?;
        if header.bytes != bytes.len() || header.bytes < HEADER_BYTES {
            return Err(BatchError::Length);
        }
        if bytes.len() > bytes_max {
            return Err(BatchError::TooLarge { bytes: bytes.len(), bytes_max });
        }
        if crc::crc32c(&bytes[CRC_START..]) != header.crc {
            return Err(BatchError::Crc);
        }
        let compression = header.compression().ok_or(BatchError::Attributes(header.attributes))?;
        if header.control() {
            return Err(BatchError::Attributes(header.attributes));
        }
        if header.record_count < 1 || i64::from(header.last_offset_delta) + 1 != i64::from(header.record_count) {
            return Err(BatchError::Count);
        }
        if header.idempotent() && (header.producer_epoch.0 < 0 || header.base_sequence < 0) {
            return Err(BatchError::Sequence);
        }
        Ok((Batch { bytes, header }, compression))
    }

    /// A copy with other attributes, another largest timestamp and other encoded records, under a new checksum.
    fn rewritten(&self, attributes: i16, max_timestamp_ms: i64, records: &[u8]) -> Batch {
        let mut out = [&self.bytes[..HEADER_BYTES], records].concat();
        let length = (out.len() - LENGTH_END) as i32;
        out[8..12].copy_from_slice(&length.to_be_bytes());
        out[21..23].copy_from_slice(&attributes.to_be_bytes());
        out[35..43].copy_from_slice(&max_timestamp_ms.to_be_bytes());
        let crc = crc::crc32c(&out[CRC_START..]);
        out[17..21].copy_from_slice(&crc.to_be_bytes());
        let header = Header { bytes: out.len(), crc, attributes, max_timestamp_ms, ..self.header };
        Batch { bytes: out.into(), header }
    }

    /// A copy with LogAppendTime set, which gives every record the timestamp `time_ms`.
    #[must_use]
    pub fn with_log_append_time(&self, time_ms: i64) -> Batch {
        self.rewritten(self.header.attributes | ATTRIBUTE_LOG_APPEND_TIME, time_ms, &self.bytes[HEADER_BYTES..])
    }

    /// The bytes as received.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The header as received.
    pub fn header(&self) -> &Header {
        &self.header
    }
}

impl BorshSerialize for Batch {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.bytes.serialize(writer)
    }
}

/// Validates a batch from another node again. The shard judges the size, as for a batch that a local head has built.
impl BorshDeserialize for Batch {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Batch> {
        Batch::check_up_to(Bytes::deserialize_reader(reader)?, usize::MAX).map_err(io::Error::other)
    }
}

/// Writes the two fields that the broker decides into the first 16 bytes of a batch.
///
/// # Panics
/// When `batch` is shorter than 16 bytes.
pub fn patch(batch: &mut [u8], base_offset: Offset, leader_epoch: LeaderEpoch) {
    batch[0..8].copy_from_slice(&base_offset.0.to_be_bytes());
    batch[12..16].copy_from_slice(&leader_epoch.0.to_be_bytes());
}

/// The CRC-32C of all bytes of one valid batch. It follows from the checksum in the header, so no record is read.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn whole_crc(batch: &[u8]) -> u32 {
    let (prefix, covered) = batch.split_at(CRC_START);
    let stored = u32::from_be_bytes([prefix[17], prefix[18], prefix[19], prefix[20]]);
    debug_assert_eq!(stored, crc::crc32c(covered), "a batch was changed without a new checksum");
    crc::crc32c_combine(crc::crc32c(prefix), stored, covered.len())
}

/// Replaces the producer epoch of one whole batch. Returns the batch's new checksum.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn patch_producer_epoch(batch: &mut [u8], epoch: ProducerEpoch) -> u32 {
    batch[51..53].copy_from_slice(&epoch.0.to_be_bytes());
    let crc = crc::crc32c(&batch[CRC_START..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    crc
}

/// One record, borrowed from its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub offset_delta: i32,
    pub timestamp_ms: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// Encoded headers, `header_count` of them: (key length, key, value length or -1, value).
    pub headers: &'a [u8],
    pub header_count: i32,
    /// The encoded key, value and headers, which stay the same when the record moves to another batch.
    pub fields: &'a [u8],
}

/// Iterates over a batch's uncompressed records. Ends after `record_count` records or at the first malformed one.
/// Trailing bytes are an error too.
pub struct Records<'a> {
    rest: &'a [u8],
    left: i32,
    base_timestamp_ms: i64,
    append_timestamp_ms: Option<i64>,
}

impl<'a> Records<'a> {
    /// `records` are the decompressed bytes after the header.
    pub fn of(records: &'a [u8], header: &Header) -> Records<'a> {
        Records {
            rest: records,
            left: header.record_count,
            base_timestamp_ms: header.base_timestamp_ms,
            append_timestamp_ms: header.log_append_time().then_some(header.max_timestamp_ms),
        }
    }

    /// The position of the next record in `records`, which must be this iterator's input.
    pub fn at(&self, records: &[u8]) -> usize {
        records.len() - self.rest.len()
    }

    /// Moves a fresh iterator to record `number`, at a position from [`Records::at`].
    pub fn resume(&mut self, number: u32, at: usize) {
        if let Some(rest) = self.rest.get(at..) {
            (self.rest, self.left) = (rest, self.left.saturating_sub(number as i32));
        }
    }

    /// Skips `count` records, reading only their lengths.
    pub fn pass(&mut self, count: u32) {
        for _ in 0..count.min(self.left.max(0) as u32) {
            let length = varint::read_i32(&mut self.rest).and_then(|length| usize::try_from(length).ok());
            match length.and_then(|length| self.rest.split_at_checked(length)) {
                Some((_, rest)) => (self.rest, self.left) = (rest, self.left - 1),
                // Leave the error to the next read.
                None => return,
            }
        }
    }

    fn read(&mut self) -> Option<Record<'a>> {
        let length = usize::try_from(varint::read_i32(&mut self.rest)?).ok()?;
        let (body, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        let (_attributes, mut body) = body.split_first()?;
        let timestamp_delta = varint::read_i64(&mut body)?;
        let offset_delta = varint::read_i32(&mut body)?;
        let timestamp_ms =
            self.append_timestamp_ms.unwrap_or_else(|| self.base_timestamp_ms.wrapping_add(timestamp_delta));
        Some(Record { offset_delta, ..Record::of(body, timestamp_ms)? })
    }
}

impl<'a> Record<'a> {
    /// Parses a record from its encoded key, value and headers ([`Record::fields`]). `None` if they are malformed.
    #[inline]
    pub fn of(fields: &'a [u8], timestamp_ms: i64) -> Option<Record<'a>> {
        let mut body = fields;
        let key = nullable(&mut body)?;
        let value = nullable(&mut body)?;
        let header_count = varint::read_i32(&mut body)?;
        if header_count < 0 {
            return None;
        }
        let headers = body;
        for _ in 0..header_count {
            nullable(&mut body)??;
            nullable(&mut body)?;
        }
        let is_whole = body.is_empty();
        is_whole.then_some(Record { offset_delta: 0, timestamp_ms, key, value, headers, header_count, fields })
    }

    /// The encoded fields without the first header.
    pub fn without_first_header(&self) -> Vec<u8> {
        let mut rest = self.headers;
        if self.header_count > 0 {
            let _name_and_value = (nullable(&mut rest), nullable(&mut rest));
        }
        let mut out = Vec::with_capacity(self.fields.len());
        write_nullable(&mut out, self.key);
        write_nullable(&mut out, self.value);
        varint::write_i64(&mut out, i64::from((self.header_count - 1).max(0)));
        out.extend_from_slice(rest);
        out
    }

    /// Iterates over the headers, which parsing has already validated.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone + use<'a> {
        let mut rest = self.headers;
        (0..self.header_count).map_while(move |_| Some((nullable(&mut rest)??, nullable(&mut rest)?)))
    }
}

/// The outer `None` means malformed; the inner `None` means null.
#[inline]
fn nullable<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = varint::read_i32(bytes)?;
    if length == -1 {
        return Some(None);
    }
    let (chunk, rest) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    *bytes = rest;
    Some(Some(chunk))
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left <= 0 {
            let left_over = !std::mem::take(&mut self.rest).is_empty();
            return left_over.then_some(Err(BatchError::Record));
        }
        self.left -= 1;
        match self.read() {
            Some(record) => Some(Ok(record)),
            None => {
                self.left = 0;
                self.rest = &[];
                Some(Err(BatchError::Record))
            }
        }
    }
}

/// The key of the first record in an uncompressed batch.
pub fn first_key(batch: &Batch) -> Option<&[u8]> {
    let mut rest = &batch.bytes[HEADER_BYTES..];
    varint::read_i32(&mut rest)?;
    rest = rest.get(1..)?;
    varint::read_i64(&mut rest)?;
    varint::read_i32(&mut rest)?;
    nullable(&mut rest)?
}

/// A batch's record bytes, decompressed if necessary.
///
/// # Errors
/// The bytes do not match the header's codec or exceed the size limit. Readers skip and count such a batch.
pub fn inflate(batch: &Bytes, header: &Header) -> Result<Bytes, InflateError> {
    let records = batch.slice(HEADER_BYTES.min(batch.len())..);
    match header.compression() {
        Some(Compression::None) => Ok(records),
        Some(compression) => compression::inflate(compression, &records).map(Bytes::from),
        None => Err(InflateError::Malformed),
    }
}

/// A record to be put into a batch by [`build`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    pub timestamp_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// The producer id, epoch and sequence of a batch made by [`build`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbering {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub base_sequence: i32,
}

impl Numbering {
    /// No producer id, and so no duplicate detection.
    pub const NONE: Numbering =
        Numbering { producer_id: ProducerId(-1), producer_epoch: ProducerEpoch(-1), base_sequence: -1 };
}

/// Builds an uncompressed batch with base offset 0.
///
/// # Panics
/// If `records` is empty or the result exceeds the format's 32-bit lengths.
pub fn build(records: &[NewRecord], numbering: Numbering) -> Batch {
    let mut builder = Builder::default();
    let mut headers = Vec::new();
    for record in records {
        headers.clear();
        record.headers.iter().for_each(|(key, value)| write_header(&mut headers, key, value.as_deref()));
        let header_count = record.headers.len() as i32;
        builder.push(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), (header_count, &headers));
    }
    builder.finish(numbering)
}

/// Builds an uncompressed batch with base offset 0, record by record, copying each byte once.
#[derive(Debug, Default)]
pub struct Builder {
    /// The batch so far. The first record also reserves space for the header.
    out: Vec<u8>,
    count: i32,
    base_ms: i64,
    max_ms: i64,
}

impl Builder {
    /// A builder with capacity for `bytes`.
    pub fn with_spare_capacity(bytes: usize) -> Builder {
        Builder { out: Vec::with_capacity(bytes), ..Builder::default() }
    }

    /// Size of the batch so far.
    pub fn bytes(&self) -> usize {
        self.out.len()
    }

    pub fn count(&self) -> i32 {
        self.count
    }

    /// Appends a record. `headers` holds the header count and the bytes from [`write_header`].
    pub fn push(&mut self, timestamp_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>, headers: (i32, &[u8])) {
        if self.count == 0 {
            (self.base_ms, self.max_ms) = (timestamp_ms, timestamp_ms);
        }
        self.max_ms = self.max_ms.max(timestamp_ms);
        let (header_count, headers) = headers;
        let deltas = (timestamp_ms.wrapping_sub(self.base_ms), i64::from(self.count));
        let nullable_bytes = |chunk: Option<&[u8]>| {
            chunk.map_or(varint::i64_bytes(-1), |chunk| varint::i64_bytes(chunk.len() as i64) + chunk.len())
        };
        // The first byte holds the attributes.
        let body_bytes = 1
            + varint::i64_bytes(deltas.0)
            + varint::i64_bytes(deltas.1)
            + nullable_bytes(key)
            + nullable_bytes(value)
            + varint::i64_bytes(i64::from(header_count))
            + headers.len();
        let record_bytes = varint::i64_bytes(body_bytes as i64) + body_bytes;
        if self.out.is_empty() {
            self.out.reserve_exact(HEADER_BYTES + record_bytes);
            self.out.resize(HEADER_BYTES, 0);
        }
        let out = &mut self.out;
        varint::write_i64(out, body_bytes as i64);
        out.push(0);
        varint::write_i64(out, deltas.0);
        varint::write_i64(out, deltas.1);
        write_nullable(out, key);
        write_nullable(out, value);
        varint::write_i64(out, i64::from(header_count));
        out.extend_from_slice(headers);
        self.count += 1;
    }

    /// Completes the header and checksum.
    ///
    /// # Panics
    /// If the batch is empty or exceeds the format's 32-bit lengths.
    pub fn finish(self, numbering: Numbering) -> Batch {
        let Builder { mut out, count, base_ms, max_ms } = self;
        assert!(count > 0, "a batch has a record");
        let length = i32::try_from(out.len() - LENGTH_END).expect("length");
        out[8..12].copy_from_slice(&length.to_be_bytes());
        out[12..16].copy_from_slice(&(-1i32).to_be_bytes());
        out[16] = 2;
        out[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        out[27..35].copy_from_slice(&base_ms.to_be_bytes());
        out[35..43].copy_from_slice(&max_ms.to_be_bytes());
        out[43..51].copy_from_slice(&numbering.producer_id.0.to_be_bytes());
        out[51..53].copy_from_slice(&numbering.producer_epoch.0.to_be_bytes());
        out[53..57].copy_from_slice(&numbering.base_sequence.to_be_bytes());
        out[57..61].copy_from_slice(&count.to_be_bytes());
        let crc = crc::crc32c(&out[CRC_START..]);
        out[17..21].copy_from_slice(&crc.to_be_bytes());
        let header = Header::read(&out).expect("a whole header was just written");
        // Memory budgets count a batch's length, so release large unused capacity.
        if out.capacity() / 2 > out.len() {
            out.shrink_to_fit();
        }
        Batch { bytes: out.into(), header }
    }
}

/// Appends one encoded record header.
pub fn write_header(out: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    write_nullable(out, Some(key));
    write_nullable(out, value);
}

/// Like `write_header`, for a value in several chunks.
pub fn write_header_of(out: &mut Vec<u8>, key: &[u8], value: &[&[u8]]) {
    write_nullable(out, Some(key));
    varint::write_i64(out, value.iter().map(|chunk| chunk.len() as i64).sum());
    value.iter().for_each(|chunk| out.extend_from_slice(chunk));
}

/// Compresses a batch's records. Returns the batch unchanged if compression saves nothing.
///
/// # Errors
/// The codec failed.
pub fn compressed(batch: &Batch, compression: Compression) -> std::io::Result<Batch> {
    let records = compression::compress(compression, &batch.bytes[HEADER_BYTES..])?;
    if HEADER_BYTES + records.len() >= batch.bytes.len() {
        return Ok(batch.clone());
    }
    let attributes = (batch.header.attributes & !ATTRIBUTE_CODEC) | i16::from(compression.number());
    Ok(batch.rewritten(attributes, batch.header.max_timestamp_ms, &records))
}

/// The result of [`thinned`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Thinned {
    /// The batch is unchanged.
    Whole,
    /// These bytes replace the batch.
    Thinner(Bytes),
    /// No record remains.
    Gone,
}

/// Filters the records of a stored batch. The offset range, producer fields, leader epoch and codec stay, so record
/// offsets get gaps.
///
/// If a tombstone remains and the batch has no [`Header::delete_horizon_ms`] yet, stamps it with `horizon_ms`.
///
/// # Errors
/// The records cannot be decoded or recompressed.
pub fn thinned(
    batch: &Bytes,
    header: &Header,
    horizon_ms: i64,
    mut stays: impl FnMut(&Record<'_>) -> bool,
) -> Result<Thinned, InflateError> {
    let inner = inflate(batch, header)?;
    let mut kept = Vec::new();
    for record in Records::of(&inner, header) {
        let record = record.map_err(|_| InflateError::Malformed)?;
        if stays(&record) {
            kept.push(record);
        }
    }
    if kept.is_empty() {
        return Ok(Thinned::Gone);
    }
    let is_stamped = header.delete_horizon_ms().is_some() || kept.iter().all(|record| record.value.is_some());
    let horizon_ms = (!is_stamped).then_some(horizon_ms);
    if kept.len() == header.record_count as usize && horizon_ms.is_none() {
        return Ok(Thinned::Whole);
    }
    let base_timestamp_ms = horizon_ms.unwrap_or(header.base_timestamp_ms);
    let mut records = Vec::with_capacity(inner.len());
    let mut body = Vec::new();
    for record in &kept {
        body.clear();
        body.push(0);
        varint::write_i64(&mut body, record.timestamp_ms.wrapping_sub(base_timestamp_ms));
        varint::write_i64(&mut body, i64::from(record.offset_delta));
        write_nullable(&mut body, record.key);
        write_nullable(&mut body, record.value);
        varint::write_i64(&mut body, i64::from(record.header_count));
        body.extend_from_slice(record.headers);
        varint::write_i64(&mut records, body.len() as i64);
        records.extend_from_slice(&body);
    }
    let mut attributes = header.attributes;
    if horizon_ms.is_some() {
        attributes |= ATTRIBUTE_DELETE_HORIZON;
    }
    match header.compression() {
        Some(Compression::None) | None => {}
        Some(compression) => {
            records = compression::compress(compression, &records).map_err(|_| InflateError::Malformed)?;
        }
    }
    let latest = kept.iter().map(|record| record.timestamp_ms).max();
    let max_timestamp_ms = if header.log_append_time() { header.max_timestamp_ms } else { latest.unwrap_or(-1) };
    let mut out = Vec::with_capacity(HEADER_BYTES + records.len());
    out.extend_from_slice(&batch[..HEADER_BYTES]);
    out.extend_from_slice(&records);
    let length = i32::try_from(out.len() - LENGTH_END).map_err(|_| InflateError::Malformed)?;
    out[8..12].copy_from_slice(&length.to_be_bytes());
    out[21..23].copy_from_slice(&attributes.to_be_bytes());
    out[27..35].copy_from_slice(&base_timestamp_ms.to_be_bytes());
    out[35..43].copy_from_slice(&max_timestamp_ms.to_be_bytes());
    out[57..61].copy_from_slice(&(kept.len() as i32).to_be_bytes());
    let crc = crc::crc32c(&out[CRC_START..]);
    out[17..21].copy_from_slice(&crc.to_be_bytes());
    Ok(Thinned::Thinner(out.into()))
}

fn write_nullable(out: &mut Vec<u8>, chunk: Option<&[u8]>) {
    match chunk {
        None => varint::write_i64(out, -1),
        Some(chunk) => {
            varint::write_i64(out, chunk.len() as i64);
            out.extend_from_slice(chunk);
        }
    }
}

mod marker;
mod relabel;
mod scan;
mod stored;
mod validation;

pub use marker::{Marker, is_transactional, transactional};
pub use relabel::{cut_at, dense_from, renumbered};
pub use scan::{Keys, RecordSummary, look_for_keys, scan};
pub use stored::EMPTY_OFFSETS_MAX;
pub use validation::{RuleError, Rules, Validation, validate};

#[cfg(test)]
mod tests;
