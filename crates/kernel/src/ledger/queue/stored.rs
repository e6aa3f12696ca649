// SPDX-License-Identifier: Apache-2.0
//! The checkpoint encoding of a ledger.
//!
//! Owns: the layout of the durable fields.
//! Must not know: the rest of the checkpoint object.
//!
//! Layout (all varints; `keys` = count, then each key as a delta from the previous key):
//! ```text
//! lanes, each, the highest priority first:
//!   priority | floor | end - floor | bytes | granted
//!   settled: count, each { gap from the previous range or the floor, length }
//!   failed: keys, each { failures } | due: keys, each { due ms, bytes }
//!   | half: keys, each { tag, bytes }
//! ```

use crate::format::FormatError;
use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::Fields;
use crate::ledger::queue::lane::{KeyStates, PriorityLane};
use crate::ledger::queue::ledger::{Ledger, Settings};
use model::varint::write_u64;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

fn put_keys<T>(out: &mut Vec<u8>, keys: &BTreeMap<u64, T>, mut put: impl FnMut(&mut Vec<u8>, &T)) {
    write_u64(out, keys.len() as u64);
    let mut before = 0;
    for (key, value) in keys {
        write_u64(out, key - before);
        before = *key;
        put(out, value);
    }
}

/// Reads ascending keys within `floor..end`.
fn read_keys<T>(
    fields: &mut Fields<'_>,
    lane: &PriorityLane,
    mut read: impl FnMut(&mut Fields<'_>) -> T,
) -> BTreeMap<u64, T> {
    let mut keys = BTreeMap::new();
    let mut before = 0u64;
    for number in 0..fields.count(2) {
        let distance = fields.varint();
        let key = before.saturating_add(distance);
        fields.require((number == 0 || distance > 0) && key >= lane.floor && key < lane.end);
        before = key;
        keys.insert(key, read(fields));
    }
    keys
}

fn small(fields: &mut Fields<'_>) -> u32 {
    let value = fields.varint();
    fields.require(value <= u64::from(u32::MAX));
    value as u32
}

impl Ledger {
    /// Appends the ledger's durable state.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let idle = KeyStates::default();
        write_u64(out, self.lanes.len() as u64);
        for (priority, lane) in &self.lanes {
            let busy = lane.busy.as_deref().unwrap_or(&idle);
            for value in [u64::from(*priority), lane.floor, lane.end - lane.floor, lane.bytes, lane.granted] {
                write_u64(out, value);
            }
            write_u64(out, busy.settled.ranges().count() as u64);
            let mut before = lane.floor;
            for (first, end) in busy.settled.ranges() {
                write_u64(out, first - before);
                write_u64(out, end - first);
                before = end;
            }
            put_keys(out, &busy.failed, |out, failures| write_u64(out, u64::from(*failures)));
            put_keys(out, &busy.due, |out, (due_ms, bytes)| {
                write_u64(out, *due_ms);
                write_u64(out, u64::from(*bytes));
            });
            put_keys(out, &busy.half, |out, (tag, bytes)| {
                write_u64(out, *tag);
                write_u64(out, u64::from(*bytes));
            });
        }
    }

    /// Decodes exactly the output of [`Ledger::encode`]. Malformed input is reported as damage, with its position.
    pub fn decode(settings: Arc<Settings>, bytes: &[u8]) -> Result<Ledger, FormatError> {
        let mut fields = Fields::of(bytes);
        let ledger = read_ledger(settings, &(0..OFFSET_MAX), &mut fields);
        fields.end().map_err(|at| FormatError::damaged(at as u64, "a ledger is malformed"))?;
        Ok(ledger)
    }

    /// True if `bytes` are a ledger that ends with `keys`, and that has no unsettled key before them.
    pub(crate) fn covers(bytes: &[u8], keys: Range<u64>) -> bool {
        let mut fields = Fields::of(bytes);
        let ledger = read_ledger(Arc::default(), &keys, &mut fields);
        fields.end().is_ok() && ledger.end() == keys.end
    }
}

/// A lane takes at least one byte for each of its five numbers and four counts.
const LANE_BYTES_MIN: usize = 9;

/// Every unsettled key must lie within `keys`, which also bounds the memory of the settled sets.
fn read_ledger(settings: Arc<Settings>, keys: &Range<u64>, fields: &mut Fields<'_>) -> Ledger {
    let mut ledger = Ledger::new(settings);
    for _ in 0..fields.count(LANE_BYTES_MIN) {
        let priority = fields.varint();
        let floor = fields.varint();
        let length = fields.varint();
        let end = floor.saturating_add(length);
        fields.require(priority <= u64::from(u8::MAX) && end <= keys.end && (length == 0 || floor >= keys.start));
        fields.require(ledger.lanes.last().is_none_or(|(before, _)| u64::from(*before) > priority));
        if fields.failed() {
            break;
        }
        let mut lane = PriorityLane { floor, frontier: floor, end, ..PriorityLane::default() };
        (lane.bytes, lane.granted) = (fields.varint(), fields.varint());
        let mut busy = KeyStates::default();
        let mut before = floor;
        for _ in 0..fields.count(2) {
            let first = before.saturating_add(fields.varint());
            let stop = first.saturating_add(fields.varint());
            // The floor is never settled, and adjacent ranges are coalesced.
            fields.require(first > before && stop > first && stop <= end);
            if fields.failed() {
                break;
            }
            busy.settled.insert(first, stop);
            before = stop;
        }
        busy.failed = read_keys(fields, &lane, small);
        busy.due = read_keys(fields, &lane, |fields| (fields.varint(), small(fields)));
        busy.half = read_keys(fields, &lane, |fields| (fields.varint(), small(fields)));
        busy.waiting = busy.due.iter().map(|(key, (due_ms, _))| (*due_ms, *key)).collect();
        let waiting = busy.due.values().chain(busy.half.values()).map(|(_, bytes)| u64::from(*bytes));
        busy.held_bytes = waiting.sum();
        let is_twice =
            |key: &u64| busy.settled.contains(*key) || (busy.due.contains_key(key) && busy.half.contains_key(key));
        let mut keys = busy.due.keys().chain(busy.half.keys()).chain(busy.failed.keys());
        fields.require(!keys.any(is_twice));
        if !busy.is_idle() {
            lane.busy = Some(Box::new(busy));
        }
        ledger.lanes.push((priority as u8, lane));
    }
    ledger
}
