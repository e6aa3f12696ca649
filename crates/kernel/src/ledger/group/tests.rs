// SPDX-License-Identifier: Apache-2.0
//! Checks a group's ledger against a plain model that keeps a state for every record.

use super::*;
use crate::format::v1::fields::Fields;
use crate::format::v1::ledger::{delta_bytes, put_delta, read_delta};
use model::batch::{Builder, HEADER_BYTES, Numbering, Records};
use proptest::prelude::*;

#[derive(Clone, Copy, Debug)]
enum Op {
    Append {
        key: Option<u8>,
        is_wanted: bool,
    },
    Lease {
        count: usize,
        ms: u64,
    },
    /// Uses one of the receipts so far, counted from the newest.
    Ack(usize),
    Extend(usize, u64),
    Release(usize, u64, bool),
    Wait(u64),
    Trim,
    Restart {
        from_snapshot: bool,
    },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        12 => (prop::option::weighted(0.9, 0..4u8), prop::bool::weighted(0.85))
            .prop_map(|(key, is_wanted)| Op::Append { key, is_wanted }),
        6 => (1..5usize, 1..30u64).prop_map(|(count, ms)| Op::Lease { count, ms }),
        8 => (0..6usize).prop_map(Op::Ack),
        1 => (0..6usize, 0..30u64).prop_map(|(which, ms)| Op::Extend(which, ms)),
        2 => (0..6usize, 0..9u64, any::<bool>()).prop_map(|(which, ms, counts)| Op::Release(which, ms, counts)),
        3 => (1..9u64).prop_map(Op::Wait),
        1 => Just(Op::Trim),
        1 => any::<bool>().prop_map(|from_snapshot| Op::Restart { from_snapshot }),
    ]
}

/// A log that stalls at every third lookup.
#[derive(Default)]
struct StallingLog {
    records: Vec<Bytes>,
    lookups: u64,
    never_stalls: bool,
}

impl Log for StallingLog {
    type Stall = ();

    fn end(&self) -> u64 {
        self.records.len() as u64
    }

    fn at(&mut self, offset: u64) -> Result<Slot, ()> {
        self.lookups += 1;
        let record = self.records[offset as usize].clone();
        let stored = StoredRecord { offset: Offset(offset), timestamp_ms: 0, origin: Origin::VERBATIM, record };
        if self.lookups.is_multiple_of(3) && !self.never_stalls { Err(()) } else { Ok(Slot::Record(stored)) }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Plain {
    key: Option<u8>,
    is_settled: bool,
    deliveries: u32,
    stamp: u64,
    until_ms: u64,
    first_ms: u64,
}

#[derive(Default)]
struct Pair {
    ledger: GroupLedger,
    /// Sees only the encoded deltas.
    replayed: GroupLedger,
    log: StallingLog,
    plain: Vec<Plain>,
    receipts: Vec<(u64, u64)>,
    start: u64,
    stamp: u64,
    now_ms: u64,
    leased_max: Option<usize>,
    fills_by_key: bool,
}

fn through_bytes(delta: &Delta) -> Delta {
    let mut bytes = Vec::new();
    put_delta(&mut bytes, "g", delta);
    assert!(bytes.len() <= delta_bytes("g", delta));
    let mut fields = Fields::of(&bytes);
    let (_, read) = read_delta(&mut fields);
    assert_eq!(fields.end(), Ok(()));
    read
}

fn copy_of(ledger: &GroupLedger) -> GroupLedger {
    let mut copy = GroupLedger::default();
    copy.apply(&through_bytes(&ledger.snapshot()));
    copy
}

impl Pair {
    fn run(&mut self, order: Order, op: Op) {
        match op {
            Op::Append { key, is_wanted } => self.append(order, key, is_wanted),
            Op::Lease { count, ms } => self.lease(order, count, self.now_ms + ms),
            Op::Ack(which) | Op::Extend(which, _) | Op::Release(which, ..) => self.resolve(which, op),
            Op::Wait(ms) => self.now_ms += ms,
            Op::Trim => {
                self.start = self.log.end().min(self.start + 3);
                self.plain[..self.start as usize].iter_mut().for_each(|plain| plain.is_settled = true);
                self.ledger.trim(self.start);
                self.replayed.trim(self.start);
            }
            Op::Restart { from_snapshot: true } => self.ledger = copy_of(&self.ledger),
            Op::Restart { from_snapshot: false } => {
                self.ledger = std::mem::replace(&mut self.replayed, copy_of(&self.ledger));
            }
        }
        if let Some((delta, _)) = self.ledger.take_changes() {
            self.replayed.apply(&through_bytes(&delta));
        }
        assert_eq!(self.ledger.snapshot(), self.replayed.snapshot());
        assert!(self.plain[..self.ledger.floor() as usize].iter().all(|plain| plain.is_settled));
    }

    fn append(&mut self, order: Order, key: Option<u8>, is_wanted: bool) {
        let mut builder = Builder::default();
        builder.push(0, key.as_ref().map(std::slice::from_ref), is_wanted.then_some(b"v"), (0, &[]));
        let batch = builder.finish(Numbering::NONE);
        let record = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next().unwrap().unwrap();
        self.log.records.push(Bytes::copy_from_slice(record.fields));
        let key = match order {
            Order::None => None,
            Order::Key | Order::KeyAlone => key,
            Order::Source => Some(0),
        };
        self.plain.push(Plain { key, is_settled: !is_wanted, ..Plain::default() });
    }

    /// The rule in full: no record of the key is held elsewhere, and this reply has all earlier records of the key.
    fn is_leasable(&self, order: Order, at: usize) -> bool {
        let own = self.plain[at];
        let blocks = |(other_at, other): (usize, &Plain)| {
            let is_companion = other.stamp == self.stamp && order != Order::KeyAlone;
            let is_rival = own.key.is_some() && other.key == own.key && !other.is_settled && !is_companion;
            is_rival && (other_at < at || other.until_ms > self.now_ms)
        };
        let is_leased = |other: &&Plain| !other.is_settled && other.stamp != 0 && other.until_ms > self.now_ms;
        let has_capacity = self.plain.iter().filter(is_leased).count() < self.leased_max.unwrap_or(usize::MAX);
        has_capacity && !own.is_settled && own.until_ms <= self.now_ms && !self.plain.iter().enumerate().any(blocks)
    }

    fn lease(&mut self, order: Order, count: usize, until_ms: u64) {
        self.stamp += 1;
        let stamp = self.stamp;
        let filter = Filter::new(|_, record| record.value.is_some());
        let leased_max = self.leased_max.unwrap_or(usize::MAX);
        let limits = Limits { entries_max: usize::MAX, chain_max: 2, skipped_keys_max: 2, leased_max };
        let followers = BTreeSet::new();
        let first_ms = self.now_ms;
        let filter = Some(&filter);
        let fills_by_key = self.fills_by_key && order == Order::Key;
        let mut pass = Pass {
            stamp,
            until_ms,
            attempt: stamp,
            first_ms,
            order,
            filter,
            limits,
            followers,
            fills_by_key,
            run: None,
        };
        self.ledger.expire(self.now_ms);
        for _ in 0..count {
            let first = (0..self.plain.len()).find(|at| self.is_leasable(order, *at));
            let mut tries = std::iter::repeat_with(|| self.ledger.next(&mut pass, &mut self.log));
            let Some((stored, _)) = tries.find_map(Result::ok).unwrap() else {
                return assert_eq!(first, None, "a ready record is held up");
            };
            let at = stored.offset.0 as usize;
            assert!(self.is_leasable(order, at), "record {at} must wait");
            assert!(order.is_by_key() || first == Some(at));
            if self.plain[at].deliveries == 0 {
                self.plain[at].first_ms = first_ms;
            }
            self.plain[at] = Plain { deliveries: self.plain[at].deliveries + 1, stamp, until_ms, ..self.plain[at] };
            let entry = self.ledger.lease(&mut pass, at as u64);
            assert_eq!((entry.deliveries, entry.first_ms), (self.plain[at].deliveries, self.plain[at].first_ms));
            self.receipts.push((at as u64, stamp));
        }
    }

    fn resolve(&mut self, which: usize, op: Op) {
        let Some(&(offset, stamp)) = self.receipts.iter().rev().nth(which) else { return };
        let plain = &mut self.plain[offset as usize];
        let checked = self.ledger.check(offset, stamp, self.now_ms);
        assert_eq!(checked.is_ok(), !plain.is_settled && plain.stamp == stamp && self.now_ms < plain.until_ms);
        assert!(checked != Err(ReceiptError::Settled) || plain.is_settled);
        assert_eq!(self.ledger.check_late(offset, stamp).is_ok(), !plain.is_settled && plain.stamp == stamp);
        let Ok(entry) = checked else { return };
        match op {
            Op::Extend(_, ms) => {
                plain.until_ms = self.now_ms + ms;
                self.ledger.extend(offset, entry, plain.until_ms);
            }
            Op::Release(_, ms, counts) => {
                (plain.until_ms, plain.stamp) = (self.now_ms + ms, 0);
                plain.deliveries -= u32::from(!counts);
                self.ledger.release(offset, entry, plain.until_ms, counts);
            }
            _ => {
                plain.is_settled = true;
                self.ledger.ack(offset);
            }
        }
    }
}

proptest! {
    #[test]
    fn a_ledger_agrees_with_the_plain_model(
        order in prop::sample::select(vec![Order::None, Order::Key, Order::Key, Order::KeyAlone, Order::Source]),
        leased_max in prop::option::weighted(0.3, 1..6usize),
        fills_by_key in any::<bool>(),
        ops in prop::collection::vec(op(), 0..200),
    ) {
        // A deadline of 0 means "no lease" in an entry, and no wall clock reads 0.
        let mut pair = Pair { leased_max, fills_by_key, now_ms: 1, ..Pair::default() };
        for op in ops.into_iter().chain([Op::Wait(100), Op::Lease { count: 200, ms: 1 }]) {
            pair.run(order, op);
        }
    }

    #[test]
    fn any_bytes_are_a_delta_or_refused(bytes in prop::collection::vec(0..4u8, 0..24)) {
        let mut fields = Fields::of(&bytes);
        let (_, delta) = read_delta(&mut fields);
        if fields.end().is_ok() {
            prop_assert_eq!(through_bytes(&delta), delta);
        }
    }
}

#[test]
fn a_stuck_key_takes_constant_memory_and_holds_up_no_other_key() {
    let mut pair = Pair::default();
    for key in [0; 300].into_iter().chain([1]) {
        pair.run(Order::Key, Op::Append { key: Some(key), is_wanted: true });
    }
    pair.run(Order::Key, Op::Lease { count: 1, ms: 9 });
    pair.run(Order::Key, Op::Lease { count: 1, ms: 9 });
    assert_eq!(pair.receipts, [(0, 1), (300, 2)]);
    assert_eq!((pair.ledger.entries().len(), pair.ledger.backlog(301)), (3, 299));
}

#[test]
fn the_search_for_more_of_a_key_is_bounded() {
    let mut pair = Pair { fills_by_key: true, ..Pair::default() };
    pair.log.never_stalls = true;
    pair.append(Order::Key, Some(0), true);
    (0..2 * LOOKAHEAD_MAX).for_each(|_| pair.append(Order::Key, None, true));
    pair.run(Order::Key, Op::Lease { count: 2, ms: 9 });
    assert_eq!((&pair.receipts[..], pair.ledger.summary.frontier), (&[(0, 1), (1, 1)][..], LOOKAHEAD_MAX));
}
