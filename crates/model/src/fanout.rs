// SPDX-License-Identifier: Apache-2.0
//! Bounds the copies that the broker makes of one published record.
//!
//! A count of hops ends a loop, but a loop that makes five copies in each of 15 passes makes 30 billion copies first.
//! Each copy therefore carries its *fan-out*: the product of the numbers of copies at each step on its way. A copy with
//! a fan-out of n holds one n-th of its record's budget, so at most [`FANOUT_MAX`] copies of one generation can go on.
//! No node needs to remember anything.
//!
//! Must not know: who makes the copies, or what becomes of a copy beyond the limit.

use crate::batch::{self, Batch, Builder, Numbering, Record, Records};

/// A copy of a copy is refused beyond this fan-out. The first step always passes, because the limits on triggers and
/// bindings bound that step.
pub const FANOUT_MAX: u32 = 10_000;
/// The header of an event that holds its fan-out in decimal digits: the CloudEvents extension `fanout`.
pub const HEADER: &[u8] = b"ce_fanout";
/// Each trigger, webhook's reply and SQL job raises a record's hops. The step that would reach this number is refused.
pub const HOPS_MAX: u32 = 16;
/// Every record that such a step has made carries its hops in this header, in decimal digits.
pub const HOPS_HEADER: &[u8] = b"ce_hops";

/// The fan-out of an event, which is at least 1.
pub fn of(record: &Record<'_>) -> u32 {
    read_number(record, HEADER).unwrap_or(1).max(1)
}

/// The value of [`HOPS_HEADER`], or 0.
pub fn hops_of(record: &Record<'_>) -> u32 {
    read_number(record, HOPS_HEADER).unwrap_or(0)
}

fn read_number(record: &Record<'_>, header: &[u8]) -> Option<u32> {
    let (_, digits) = record.headers().find(|(name, _)| *name == header)?;
    str::from_utf8(digits?).ok()?.parse().ok()
}

/// The fan-out of each of `copy_count` copies.
pub fn times(fanout: u32, copy_count: usize) -> u32 {
    fanout.max(1).saturating_mul(u32::try_from(copy_count.max(1)).unwrap_or(u32::MAX))
}

/// Appends [`HEADER`] to the encoded headers of a record.
pub fn write_header(headers: &mut Vec<u8>, fanout: u32) {
    write_number(headers, HEADER, fanout);
}

/// Appends [`HOPS_HEADER`] to the encoded headers of a record.
pub fn write_hops_header(headers: &mut Vec<u8>, hops: u32) {
    write_number(headers, HOPS_HEADER, hops);
}

fn write_number(headers: &mut Vec<u8>, name: &[u8], number: u32) {
    let mut digits = [0; 10];
    let digits = &mut digits[..=number.max(1).ilog10() as usize];
    for (exponent, digit) in (0..).zip(digits.iter_mut().rev()) {
        *digit = b'0' + (number / 10_u32.pow(exponent) % 10) as u8;
    }
    batch::write_header(headers, name, Some(digits));
}

/// Copies a batch of events for a route that makes `copy_count` copies of each event.
///
/// `None` if the batch stays as it is: the route multiplies nothing, or the records have no hops.
pub fn multiplied(events: &Batch, copy_count: usize, numbering: Numbering) -> Option<Batch> {
    if copy_count < 2 {
        return None;
    }
    let inner = batch::inflate(events.bytes(), events.header()).ok()?;
    let mut builder = Builder::default();
    let mut headers = Vec::new();
    for record in Records::of(&inner, events.header()) {
        let record = record.ok().filter(|record| record.headers().any(|(name, _)| name == HOPS_HEADER))?;
        let mut header_count = 1;
        headers.clear();
        for (name, value) in record.headers().filter(|(name, _)| *name != HEADER) {
            batch::write_header(&mut headers, name, value);
            header_count += 1;
        }
        write_header(&mut headers, times(of(&record), copy_count));
        builder.push(record.timestamp_ms, record.key, record.value, (header_count, &headers));
    }
    Some(builder.finish(numbering))
}
