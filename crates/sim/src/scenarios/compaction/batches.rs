// SPDX-License-Identifier: Apache-2.0
//! Batches of keyed, self-identifying records. A header holds the record's number, which determines the expected key,
//! value and timestamp. A reader can therefore verify a record after any number of rewrites.
//!
//! Owns: building and verifying these batches.
//! Must not know: readers, or whether a record should still exist.

use crate::value;
use bytes::Bytes;
use model::batch::{self, Batch, CRC_START, HEADER_BYTES, Header, NewRecord, Numbering, Records};
use model::compression::Compression;
use model::crc;

/// The description of one sent record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Content {
    /// Unique, and increasing per client.
    pub number: u64,
    /// `None` for a keyless record.
    pub key: Option<u64>,
    /// `None` for a tombstone.
    pub value_bytes: Option<u32>,
    pub timestamp_ms: i64,
}

/// Builds one batch.
///
/// # Errors
/// Compression failed.
pub fn build(contents: &[Content], numbering: Numbering, compression: Compression) -> std::io::Result<Batch> {
    let records: Vec<NewRecord> = contents.iter().map(record).collect();
    let plain = batch::build(&records, numbering);
    if compression == Compression::None { Ok(plain) } else { batch::compressed(&plain, compression) }
}

fn record(content: &Content) -> NewRecord {
    NewRecord {
        timestamp_ms: content.timestamp_ms,
        key: content.key.map(key),
        value: content.value_bytes.map(|bytes| value::payload(content.number, bytes as usize).into()),
        headers: vec![(NAME.into(), Some(Bytes::copy_from_slice(&content.number.to_be_bytes()))), ("no".into(), None)],
    }
}

const NAME: &str = "number";

/// Maps a number to an empty, short or long key.
fn key(number: u64) -> Bytes {
    match number {
        0 => Bytes::new(),
        _ if number.is_multiple_of(3) => format!("key {number:>60}").into(),
        _ => format!("k{number}").into(),
    }
}

/// One batch as a reader received it.
#[derive(Clone, Debug)]
pub struct ReadBatch {
    pub header: Header,
    /// Offset and number of each record.
    pub records: Vec<(u64, u64)>,
}

/// Decodes batches and compares each record with the original.
///
/// # Errors
/// A batch is malformed, or a record differs.
pub fn walk(chunk: &Bytes, sent: impl Fn(u64) -> Option<Content>) -> Result<Vec<ReadBatch>, String> {
    let mut rest = chunk.clone();
    let mut out = Vec::new();
    while !rest.is_empty() {
        let header = Header::read(&rest).filter(|header| header.bytes <= rest.len() && header.bytes >= HEADER_BYTES);
        let header = header.ok_or("a read returned an incomplete batch")?;
        let one = rest.split_to(header.bytes);
        let base = header.base_offset.0;
        if crc::crc32c(&one[CRC_START..]) != header.crc {
            return Err(format!("the batch at {base} has a wrong checksum"));
        }
        let inner = batch::inflate(&one, &header).map_err(|_| format!("the batch at {base} cannot be decompressed"))?;
        let mut records = Vec::new();
        let mut before = -1;
        let mut latest_ms = i64::MIN;
        for given in Records::of(&inner, &header) {
            let given = given.map_err(|error| format!("the batch at {base}: {error}"))?;
            if given.offset_delta <= before || given.offset_delta > header.last_offset_delta {
                return Err(format!("in the batch at {base} offset delta {} follows {before}", given.offset_delta));
            }
            before = given.offset_delta;
            latest_ms = latest_ms.max(given.timestamp_ms);
            let offset = base + given.offset_delta as u64;
            let number = given.headers().find(|(name, _)| *name == NAME.as_bytes()).and_then(|(_, value)| value);
            let number = number.and_then(|value| value.try_into().ok()).map(u64::from_be_bytes);
            let content = number.and_then(&sent).ok_or_else(|| format!("the record at {offset} was never sent"))?;
            let wanted = record(&content);
            let headers = wanted.headers.iter().map(|(name, value)| (name.as_ref(), value.as_deref()));
            if given.key != wanted.key.as_deref()
                || given.value != wanted.value.as_deref()
                || given.timestamp_ms != wanted.timestamp_ms
                || !given.headers().eq(headers)
            {
                return Err(format!("record {} at {offset} differs from the sent record: {given:?}", content.number));
            }
            records.push((offset, content.number));
        }
        if latest_ms > header.max_timestamp_ms {
            return Err(format!("the batch at {base} has a record of {latest_ms}, later than its largest time"));
        }
        out.push(ReadBatch { header, records });
    }
    Ok(out)
}
