// SPDX-License-Identifier: Apache-2.0
//! The encoding of durable queues and ledger outcomes, in frame entries and checkpoint objects.
//!
//! Owns: the layout.
//! Must not know: the effect of a setting or an outcome.
//!
//! Layout (little-endian; `text`, `bytes` = varint length, then the bytes; `opt` = u8 0 or 1, then u64):
//! ```text
//! queue:    namespace u64 | name text | flags u8 (1 auto-delete, 2 for consumers only, 4 has an owner)
//!           | [owner text] | priority max u8 | unused ms max opt
//!           | ledger | dead letter: u8 0, or 1 | topic text | key: u8 0, or 1 | bytes } | stored bytes
//! ledger:   flags u8 (1 overflow rejects, 2 counts failures, 4 a disconnect is a failure, 8 dead letters,
//!           16 single active, 32 takes over, 64 overflow dead-letters the rejected record,
//!           128 has the settings of format 4)
//!           | ttl ms opt | records max opt | bytes max opt | failures max opt | lease ms max opt
//!           | [flags u8 (1 order by key, and from format 5 on: 2 has a delayed retry, 4 deduplicates)
//!              | overload wait ms opt | [flags u8 (1 after a failure, 2 after a return) | min ms varint
//!              | max ms varint] | [deduplication window ms u32]]
//!
//! outcomes, as entries (object = queue, flags = lane):
//! kind         aux                    payload
//! 48 Settled   why, and bytes << 8    count varint, then ranges: gap from the previous range varint, length varint
//! 49 Failed    key                    none
//! 50 Later     key                    due ms varint | bytes varint
//! 51 Granted   the first key above    none
//! 52 Half      key                    tag varint | bytes varint
//! ```

use crate::api::queue::{DeadLetter, Lifetime, Queue, QueueSettings};
use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::{Fields, put_optional_u64, put_text};
use crate::ledger::queue::{DelayedRetry, Outcome, Overflow, Settings, SettleReason};
use bytes::Bytes;
use model::varint::write_u64;
use model::{NamespaceId, PartitionId};
use std::sync::Arc;

/// The entry kinds that encode ledger outcomes.
pub(crate) const OUTCOMES: std::ops::RangeInclusive<u8> = SETTLED..=HALF;

const SETTLED: u8 = 48;
const FAILED: u8 = 49;
const LATER: u8 = 50;
const GRANTED: u8 = 51;
const HALF: u8 = 52;

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(fields: &mut Fields<'a>) -> &'a [u8] {
    let length = fields.count(1);
    fields.bytes(length)
}

/// Packs flags into one byte, lowest bit first.
fn put_flags(out: &mut Vec<u8>, flags: &[bool]) {
    out.push(flags.iter().enumerate().map(|(bit, is_set)| u8::from(*is_set) << bit).sum());
}

fn read_flags<const N: usize>(fields: &mut Fields<'_>) -> [bool; N] {
    let flags = fields.u8();
    fields.require(u32::from(flags) < 1 << N);
    std::array::from_fn(|bit| flags >> bit & 1 == 1)
}

pub(crate) fn put_queue(out: &mut Vec<u8>, namespace: NamespaceId, queue: &Queue) {
    // The exhaustive pattern makes the compiler flag any new setting that is not persisted.
    let QueueSettings {
        life: _,
        auto_delete,
        unused_ms_max,
        priority_max,
        consumers_only,
        ref ledger,
        ref dead_letter,
        ref stored,
    } = *queue.settings;
    out.extend_from_slice(&namespace.0.to_le_bytes());
    put_text(out, &queue.name);
    put_flags(out, &[auto_delete, consumers_only, queue.owner.is_some()]);
    queue.owner.iter().for_each(|owner| put_text(out, owner));
    out.push(priority_max);
    put_optional_u64(out, unused_ms_max);
    put_ledger(out, ledger);
    out.push(u8::from(dead_letter.is_some()));
    if let Some(DeadLetter { topic, key }) = dead_letter {
        put_text(out, topic);
        out.push(u8::from(key.is_some()));
        if let Some(key) = key {
            put_bytes(out, key);
        }
    }
    put_bytes(out, stored);
}

pub(crate) fn read_queue(id: PartitionId, fields: &mut Fields<'_>) -> (NamespaceId, Queue) {
    let namespace = NamespaceId(fields.u64());
    let name = fields.text();
    let [auto_delete, consumers_only, has_owner] = read_flags(fields);
    let owner = has_owner.then(|| fields.text());
    let priority_max = fields.u8();
    let unused_ms_max = fields.optional_u64();
    let ledger = Arc::new(read_ledger(fields));
    let [has_dead_letter] = read_flags(fields);
    let dead_letter = has_dead_letter.then(|| {
        let topic = fields.text();
        let [has_key] = read_flags(fields);
        DeadLetter { topic, key: has_key.then(|| Arc::from(read_bytes(fields))) }
    });
    let stored = Bytes::copy_from_slice(read_bytes(fields));
    let settings = QueueSettings {
        life: Lifetime::Durable,
        auto_delete,
        unused_ms_max,
        priority_max,
        consumers_only,
        ledger,
        dead_letter,
        stored,
    };
    (namespace, Queue { id, name, settings: Arc::new(settings), owner })
}

fn put_ledger(out: &mut Vec<u8>, settings: &Settings) {
    let Settings {
        ttl_ms,
        records_max,
        bytes_max,
        overflow,
        counts_failures,
        failures_max,
        gone_counts,
        has_dead_letters,
        single_active,
        takes_over,
        lease_ms_max,
        order_by_key,
        overload_wait_ms,
        delayed_retry,
        deduplication_window_ms,
    } = *settings;
    let is_newer = settings.newer_feature().is_some();
    let rejects = overflow != Overflow::DropHead;
    let sends_refused = overflow == Overflow::RejectToDeadLetters;
    let flags =
        [rejects, counts_failures, gone_counts, has_dead_letters, single_active, takes_over, sends_refused, is_newer];
    put_flags(out, &flags);
    for limit in [ttl_ms, records_max, bytes_max, failures_max.map(u64::from), lease_ms_max] {
        put_optional_u64(out, limit);
    }
    if is_newer {
        put_flags(out, &[order_by_key, delayed_retry.is_some(), deduplication_window_ms.is_some()]);
        put_optional_u64(out, overload_wait_ms.map(u64::from));
    }
    if let Some(DelayedRetry { after_failure, after_return, min_ms, max_ms }) = delayed_retry {
        put_flags(out, &[after_failure, after_return]);
        write_u64(out, min_ms);
        write_u64(out, max_ms);
    }
    out.extend(deduplication_window_ms.into_iter().flat_map(u32::to_le_bytes));
}

fn read_ledger(fields: &mut Fields<'_>) -> Settings {
    let flags = read_flags(fields);
    let [rejects, counts_failures, gone_counts, has_dead_letters, single_active, takes_over, sends_refused, is_newer] =
        flags;
    let [ttl_ms, records_max, bytes_max, failures_max, lease_ms_max] = std::array::from_fn(|_| fields.optional_u64());
    let ([order_by_key, has_retry, deduplicates], wait_ms) =
        if is_newer { (read_flags(fields), fields.optional_u64()) } else { ([false; 3], None) };
    let delayed_retry = has_retry.then(|| {
        let [after_failure, after_return] = read_flags(fields);
        DelayedRetry { after_failure, after_return, min_ms: fields.varint(), max_ms: fields.varint() }
    });
    let deduplication_window_ms = deduplicates.then(|| fields.u32());
    fields.require(is_newer == (order_by_key || has_retry || deduplicates || wait_ms.is_some()));
    fields.require([failures_max, wait_ms].into_iter().flatten().all(|value| u32::try_from(value).is_ok()));
    Settings {
        ttl_ms,
        records_max,
        bytes_max,
        overflow: match (rejects, sends_refused) {
            (_, true) => Overflow::RejectToDeadLetters,
            (true, false) => Overflow::Reject,
            (false, false) => Overflow::DropHead,
        },
        counts_failures,
        failures_max: failures_max.map(|max| max as u32),
        gone_counts,
        has_dead_letters,
        single_active,
        takes_over,
        lease_ms_max,
        order_by_key,
        overload_wait_ms: wait_ms.map(|ms| ms as u32),
        delayed_retry,
        deduplication_window_ms,
    }
}

/// Appends an outcome's payload and returns the entry's kind, lane and aux fields.
pub(crate) fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) -> (u8, u8, u64) {
    match outcome {
        Outcome::Appended { .. } => unreachable!("an append has its own entry kind"),
        Outcome::Settled { lane, why, ranges, bytes } => {
            write_u64(out, ranges.len() as u64);
            let mut before = 0;
            for (first, end) in ranges {
                write_u64(out, first - before);
                write_u64(out, end - first);
                before = *end;
            }
            (SETTLED, *lane, *why as u64 | bytes << 8)
        }
        Outcome::Failed { lane, key } => (FAILED, *lane, *key),
        Outcome::Later { lane, key, bytes, due_ms } => {
            write_u64(out, *due_ms);
            write_u64(out, u64::from(*bytes));
            (LATER, *lane, *key)
        }
        Outcome::Granted { lane, below } => (GRANTED, *lane, *below),
        Outcome::Half { lane, key, bytes, tag } => {
            write_u64(out, *tag);
            write_u64(out, u64::from(*bytes));
            (HALF, *lane, *key)
        }
    }
}

/// An upper bound on the bytes that [`put_outcome`] appends.
pub(crate) fn outcome_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Settled { ranges, .. } => 10 + ranges.len() * 20,
        _ => 20,
    }
}

/// Returns `None` if the outcome is malformed.
pub(crate) fn read_outcome(kind: u8, lane: u8, aux: u64, payload: &[u8]) -> Option<Outcome> {
    let mut fields = Fields::of(payload);
    let bytes = |fields: &mut Fields<'_>| {
        let bytes = fields.varint();
        fields.require(bytes <= u64::from(u32::MAX));
        bytes as u32
    };
    let outcome = match kind {
        SETTLED => {
            let why = SettleReason::from_number(aux as u8)?;
            let mut ranges = Vec::new();
            let mut before = 0u64;
            for number in 0..fields.count(2) {
                let first = before.saturating_add(fields.varint());
                let end = first.saturating_add(fields.varint());
                // Ranges ascend, and none is empty.
                fields.require((number == 0 || first >= before) && end > first && end <= OFFSET_MAX);
                ranges.push((first, end));
                before = end;
            }
            fields.require(!ranges.is_empty());
            Outcome::Settled { lane, why, ranges, bytes: aux >> 8 }
        }
        FAILED => Outcome::Failed { lane, key: aux },
        LATER => Outcome::Later { lane, key: aux, due_ms: fields.varint(), bytes: bytes(&mut fields) },
        GRANTED => Outcome::Granted { lane, below: aux },
        HALF => Outcome::Half { lane, key: aux, tag: fields.varint(), bytes: bytes(&mut fields) },
        _ => return None,
    };
    fields.end().ok()?;
    Some(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_read_back() {
        let ledger = Settings {
            ttl_ms: Some(5),
            bytes_max: Some(u64::MAX),
            overflow: Overflow::Reject,
            failures_max: Some(20),
            gone_counts: true,
            takes_over: true,
            order_by_key: true,
            overload_wait_ms: Some(0),
            deduplication_window_ms: Some(60_000),
            delayed_retry: Some(DelayedRetry { after_failure: true, after_return: false, min_ms: 1, max_ms: 300 }),
            ..Settings::default()
        };
        assert_eq!(borsh::from_slice::<Settings>(&borsh::to_vec(&ledger).unwrap()).unwrap(), ledger);
        let dead_letter = DeadLetter { topic: "dead".into(), key: Some(b"key".as_slice().into()) };
        for dead_letter in [None, Some(DeadLetter { key: None, ..dead_letter.clone() }), Some(dead_letter)] {
            let settings = QueueSettings {
                life: Lifetime::Durable,
                auto_delete: true,
                unused_ms_max: Some(1),
                priority_max: 9,
                consumers_only: false,
                ledger: Arc::new(ledger.clone()),
                dead_letter,
                stored: "as written".into(),
            };
            let queue =
                Queue { id: PartitionId(4), name: "q".into(), settings: Arc::new(settings), owner: Some("ann".into()) };
            let mut out = Vec::new();
            put_queue(&mut out, NamespaceId(3), &queue);
            let mut fields = Fields::of(&out);
            assert_eq!(read_queue(PartitionId(4), &mut fields), (NamespaceId(3), queue));
            assert_eq!(fields.end(), Ok(()));
        }
    }
}
