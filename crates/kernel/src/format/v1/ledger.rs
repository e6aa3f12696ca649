// SPDX-License-Identifier: Apache-2.0
//! The encoding of a group's ledger, which log entries and checkpoint objects share.
//!
//! Owns: the layout of a delta. Must not know: how a ledger decides.
//!
//! Every number is a varint:
//! ```text
//! delta: group text | frontier | stamp | delivered | acked | dead
//!        | skipped keys, each { key hash, first offset, count }
//!        | entries, each { distance from the previous offset, form u8, fields by form }
//! form 0, settled:                       no fields
//! form 1, with the previous entry's lease: key hash | value bytes | deliveries
//! form 2, with another lease:              key hash | value bytes | deliveries | stamp | until ms | attempt hash
//! form 1 or 2, plus 4:                     the same fields | time of the first delivery in ms
//! ```
//! The records of one reply share their lease, so each further record takes about six bytes.

use crate::api::lease::Totals;
use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::{Fields, put_text};
use crate::ledger::group::{Delta, Entry, Skipped, Summary};
use model::varint::write_u64;
use std::sync::Arc;

const SETTLED: u8 = 0;
const SAME_LEASE: u8 = 1;
const OTHER_LEASE: u8 = 2;
const HAS_FIRST_TIME: u8 = 4;
const VARINT_BYTES_MAX: usize = 10;

/// An upper bound on the bytes that [`put_delta`] writes.
pub(crate) fn delta_bytes(group: &str, delta: &Delta) -> usize {
    group.len() + (8 + 3 * delta.summary.skipped.len() + 8 * delta.entries.len()) * VARINT_BYTES_MAX
}

pub(crate) fn put_delta(out: &mut Vec<u8>, group: &str, delta: &Delta) {
    let Summary { frontier, stamp, totals, skipped } = &delta.summary;
    put_text(out, group);
    put_all(out, [*frontier, *stamp, totals.delivered, totals.acked, totals.dead, skipped.len() as u64]);
    for (key, skipped) in skipped {
        put_all(out, [*key, skipped.from, skipped.count]);
    }
    write_u64(out, delta.entries.len() as u64);
    let mut last_offset = 0;
    let mut last_lease = [0; 3];
    for (offset, entry) in &delta.entries {
        write_u64(out, offset - last_offset);
        last_offset = *offset;
        let Some(entry) = entry else {
            out.push(SETTLED);
            continue;
        };
        let lease = [entry.stamp, entry.until_ms, entry.attempt];
        let form = if lease == last_lease { SAME_LEASE } else { OTHER_LEASE };
        out.push(if entry.first_ms == 0 { form } else { form | HAS_FIRST_TIME });
        put_all(out, [entry.key, entry.bytes.into(), entry.deliveries.into()]);
        if lease != last_lease {
            put_all(out, lease);
        }
        if entry.first_ms != 0 {
            write_u64(out, entry.first_ms);
        }
        last_lease = lease;
    }
}

fn put_all<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| write_u64(out, number));
}

pub(crate) fn read_delta(fields: &mut Fields<'_>) -> (Arc<str>, Delta) {
    let group = fields.text();
    let summary = read_summary(fields);
    let mut entries = Vec::new();
    let mut offset = 0u64;
    let mut lease = [0; 3];
    for _ in 0..fields.count(2) {
        offset = offset.saturating_add(fields.varint());
        let flagged = fields.u8();
        let form = flagged & !HAS_FIRST_TIME;
        fields.require(offset < summary.frontier && form <= OTHER_LEASE && flagged != HAS_FIRST_TIME);
        let entry = (form != SETTLED).then(|| {
            let [key, bytes, deliveries] = read_all(fields);
            fields.require(u32::try_from(bytes.max(deliveries)).is_ok());
            if form == OTHER_LEASE {
                lease = read_all(fields);
            }
            let [stamp, until_ms, attempt] = lease;
            let first_ms = if flagged == form { 0 } else { fields.varint() };
            Entry { key, bytes: bytes as u32, deliveries: deliveries as u32, stamp, until_ms, attempt, first_ms }
        });
        entries.push((offset, entry));
    }
    (group, Delta { summary, entries })
}

fn read_summary(fields: &mut Fields<'_>) -> Summary {
    let numbers @ [frontier, stamp, delivered, acked, dead] = read_all(fields);
    fields.require(numbers.iter().all(|number| *number <= OFFSET_MAX));
    let mut summary = Summary { frontier, stamp, totals: Totals { delivered, acked, dead }, ..Summary::default() };
    for _ in 0..fields.count(3) {
        let [key, from, count] = read_all(fields);
        fields.require(from < frontier && (1..=frontier).contains(&count));
        summary.skipped.insert(key, Skipped { from, count });
    }
    summary
}

fn read_all<const N: usize>(fields: &mut Fields<'_>) -> [u64; N] {
    std::array::from_fn(|_| fields.varint())
}
