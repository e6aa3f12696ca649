// SPDX-License-Identifier: Apache-2.0
//! Records that wait for a commit, and the way back from a table's rows to the records.
//!
//! `_key` and `_value` hold bytes that are no text as `\x` and hexadecimal digits. `_envelope` holds the rest:
//! ```text
//! u8   1 = the key is a text that begins with \x, plus 2 = the same for the value
//! i32  the number of headers, big-endian
//! ...  the headers, as in a Kafka record
//! ```
//! Invariant: `_envelope` is NULL if all of this is zero. Must not know: files, or a body's format.

use crate::error::{Result, TableError};
use crate::layout::{ENVELOPE, PARTITION};
use bytes::Buf;
use datafusion::arrow::array::{Array, AsArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int32Type, Int64Type, TimestampMicrosecondType};
use model::batch::Record;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The columns that [`restore`] needs.
pub const RAW_COLUMNS: [&str; 6] = [PARTITION, "_offset", "_timestamp", "_key", "_value", ENVELOPE];
const DAY_MICROS: i64 = 86_400_000_000;
/// The allocator's overhead for one record, and the spare room of a growing list.
const OVERHEAD_BYTES: usize = 16 + 2 * size_of::<Held>();

/// Days since 1970. `None` for a record without a usable time.
pub type Day = Option<i32>;

pub fn day_of(timestamp_ms: i64) -> Day {
    topics::micros_of_millis(timestamp_ms).map(|micros| micros.div_euclid(DAY_MICROS) as i32)
}

/// Records by day, each day in the order of arrival.
#[derive(Default)]
pub struct Records {
    pub days: BTreeMap<Day, Vec<Held>>,
    bytes: u64,
    count: u64,
}

pub struct Held {
    pub partition: i32,
    pub offset: i64,
    /// The result of [`pack`].
    bytes: Box<[u8]>,
}

impl Records {
    pub fn push(&mut self, partition: i32, offset: i64, record: &Record<'_>) {
        let held = Held { partition, offset, bytes: pack(record).into() };
        (self.bytes, self.count) = (self.bytes + held.memory_bytes(), self.count + 1);
        self.days.entry(day_of(record.timestamp_ms)).or_default().push(held);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// At most about `count` bodies, spread evenly.
    pub fn some_bodies(&self, count: u64) -> impl Iterator<Item = &[u8]> {
        let step = self.count.div_ceil(count).max(1) as usize;
        self.days.values().flatten().step_by(step).filter_map(|held| held.record().value)
    }
}

impl Held {
    pub fn record(&self) -> Record<'_> {
        unpack(&self.bytes)
    }

    pub fn memory_bytes(&self) -> u64 {
        (self.bytes.len() + OVERHEAD_BYTES) as u64
    }
}

fn length(bytes: Option<&[u8]>) -> i32 {
    bytes.map_or(-1, |bytes| bytes.len() as i32)
}

/// The time, the number of headers, the lengths of the key and the value (-1 for NULL), and then those three parts.
pub fn pack(record: &Record<'_>) -> Vec<u8> {
    let Record { timestamp_ms, key, value, headers, header_count, .. } = *record;
    let counts = [header_count, length(key), length(value)].map(i32::to_be_bytes);
    let time = timestamp_ms.to_be_bytes();
    [&time[..], counts.as_flattened(), key.unwrap_or_default(), value.unwrap_or_default(), headers].concat()
}

/// Takes only bytes that [`pack`] gave in this process.
pub fn unpack(mut bytes: &[u8]) -> Record<'_> {
    let timestamp_ms = bytes.get_i64();
    let header_count = bytes.get_i32();
    let lengths = [bytes.get_i32(), bytes.get_i32()];
    let fields = bytes;
    let [key, value] = lengths.map(|length| bytes.split_off(..usize::try_from(length).ok()?));
    // A decoder takes only the size from `fields`.
    Record { offset_delta: 0, timestamp_ms, key, value, headers: bytes, header_count, fields }
}

pub fn damaged() -> TableError {
    TableError::Lasting("a data file of the table is damaged".to_owned())
}

pub fn envelope(record: &Record<'_>) -> Option<Vec<u8>> {
    let is_literal = |bytes: Option<&[u8]>| {
        bytes.is_some_and(|bytes| bytes.starts_with(b"\\x") && matches!(topics::text_of(bytes), Cow::Borrowed(_)))
    };
    let flags = u8::from(is_literal(record.key)) + 2 * u8::from(is_literal(record.value));
    (flags != 0 || record.header_count != 0)
        .then(|| [&[flags][..], &record.header_count.to_be_bytes(), record.headers].concat())
}

/// Passes each row's partition, offset and record. The batch has at least the [`RAW_COLUMNS`].
pub fn restore(batch: &RecordBatch, visit: &mut dyn FnMut(i32, i64, &Record<'_>) -> Result<()>) -> Result<()> {
    let [partitions, offsets, times, keys, values, envelopes] =
        RAW_COLUMNS.map(|name| batch.column_by_name(name).ok_or_else(damaged));
    let partitions = partitions?.as_primitive_opt::<Int32Type>().ok_or_else(damaged)?;
    let offsets = offsets?.as_primitive_opt::<Int64Type>().ok_or_else(damaged)?;
    let times = times?.as_primitive_opt::<TimestampMicrosecondType>().ok_or_else(damaged)?;
    let binary = |column: Result<&_>| -> Result<_> { Ok(cast(column?, &DataType::Binary)?.as_binary::<i32>().clone()) };
    let keys = binary(keys.map(|it| &**it))?;
    let values = binary(values.map(|it| &**it))?;
    let envelopes = binary(envelopes.map(|it| &**it))?;
    for (row, ((key, value), envelope)) in keys.iter().zip(&values).zip(&envelopes).enumerate() {
        let (&[flags, count @ ..], headers) =
            envelope.unwrap_or(&[0; 5]).split_first_chunk::<5>().ok_or_else(damaged)?;
        let key = key.map(|text| bytes_of(text, flags & 1 != 0));
        let value = value.map(|text| bytes_of(text, flags & 2 != 0));
        let record = Record {
            offset_delta: 0,
            timestamp_ms: if times.is_null(row) { -1 } else { times.value(row) / 1000 },
            key: key.as_deref(),
            value: value.as_deref(),
            headers,
            header_count: i32::from_be_bytes(count),
            fields: value.as_deref().unwrap_or_default(),
        };
        visit(partitions.value(row), offsets.value(row), &record)?;
    }
    Ok(())
}

fn bytes_of(text: &[u8], is_literal: bool) -> Cow<'_, [u8]> {
    let digit = |letter: u8| char::from(letter).to_digit(16).unwrap_or(0) as u8;
    match text.strip_prefix(b"\\x").filter(|_| !is_literal) {
        Some(digits) => digits.as_chunks().0.iter().map(|&[high, low]| digit(high) << 4 | digit(low)).collect(),
        None => Cow::Borrowed(text),
    }
}
