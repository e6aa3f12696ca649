// SPDX-License-Identifier: Apache-2.0
//! Checks every verb of a queue with timed leases against a plain model, through checkpoints and crashes.

use super::client::{queue, send, spill};
use super::queue_leases::{lease, poll, resolve, ruled, stats, to};
use super::system::System;
use crate::api::browse::Browse;
use crate::api::lease::{Acquire, DeadLetters, Receipt, Resolution};
use crate::api::queue::{Move, MoveOutcome, MoveTo, Peek, QueueError, Route};
use crate::ledger::queue::{RecordState, Settings};
use crate::{Command, Reply};
use proptest::prelude::*;
use std::collections::BTreeMap;

const DELIVERIES_MAX: u32 = 3;

#[derive(Clone, Debug)]
enum Op {
    Publish,
    Lease {
        count: u32,
        ms: u64,
    },
    /// Uses one of the receipts so far, counted from the newest.
    Resolve(usize, Resolution),
    Take,
    /// Discards a record, counted from the newest.
    Discard(u64),
    Purge,
    Wait(u64),
    Checkpoint,
    Crash,
}

fn op() -> impl Strategy<Value = Op> {
    let resolution = prop_oneof![
        Just(Resolution::Ack),
        Just(Resolution::AckLate),
        Just(Resolution::Reject(Some(dead_letters()))),
        (0..60u64).prop_map(|lease_ms| Resolution::Extend { lease_ms }),
        (0..60u64).prop_map(|lease_ms| Resolution::ExtendLate { lease_ms }),
        (0..2u64, any::<bool>()).prop_map(|(far, counts)| Resolution::Release { delay_ms: far * 25, counts }),
    ];
    prop_oneof![
        10 => Just(Op::Publish),
        8 => (1..4u32, 1..60u64).prop_map(|(count, ms)| Op::Lease { count, ms }),
        8 => (0..5usize, resolution).prop_map(|(which, how)| Op::Resolve(which, how)),
        2 => Just(Op::Take),
        2 => (0..6u64).prop_map(Op::Discard),
        1 => Just(Op::Purge),
        6 => (1..40u64).prop_map(Op::Wait),
        1 => Just(Op::Checkpoint),
        2 => Just(Op::Crash),
    ]
}

fn dead_letters() -> DeadLetters {
    DeadLetters::to_queue("dead".into(), None)
}

#[derive(Clone, Copy, Debug, Default)]
struct Plain {
    expires_ms: Option<u64>,
    deliveries: u32,
    stamp: u64,
    until_ms: u64,
}

impl Plain {
    fn state(&self, now_ms: u64) -> RecordState {
        match (now_ms < self.until_ms, self.stamp) {
            (false, _) => RecordState::Ready,
            (true, 0) => RecordState::Held,
            (true, _) => RecordState::Leased,
        }
    }
}

struct Pair {
    system: System,
    ttl_ms: Option<u64>,
    records_max: Option<u64>,
    /// The unsettled records by offset.
    plain: BTreeMap<u64, Plain>,
    end: u64,
    dead_count: u64,
    receipts: Vec<Receipt>,
}

impl Pair {
    fn in_state(&self, state: RecordState) -> Vec<u64> {
        let now_ms = self.system.now.wall_ms;
        self.plain.iter().filter(|(_, plain)| plain.state(now_ms) == state).map(|(offset, _)| *offset).collect()
    }

    /// TTL and length limit take ready records, and only from the head.
    fn apply_limits(&mut self) {
        while let ready @ [head, ..] = &self.in_state(RecordState::Ready)[..] {
            let is_expired = self.plain[head].expires_ms.is_some_and(|ms| ms <= self.system.now.wall_ms);
            if !is_expired && self.records_max.is_none_or(|max| ready.len() as u64 <= max) {
                return;
            }
            self.plain.remove(head);
        }
    }

    fn run(&mut self, op: Op) {
        let now_ms = self.system.now.wall_ms;
        let ready = self.in_state(RecordState::Ready);
        match op {
            Op::Publish => {
                // A record's own TTL survives a spill to the millisecond.
                self.system.call_all([send(Route { ttl_ms: self.ttl_ms, ..to("q", "v") })]);
                self.plain
                    .insert(self.end, Plain { expires_ms: self.ttl_ms.map(|ms| now_ms + ms), ..Plain::default() });
                self.end += 1;
            }
            Op::Lease { count, ms } => self.lease(&ready, count, ms),
            Op::Resolve(which, how) => self.resolve(which, how),
            Op::Take => {
                let Reply::Taken(taken) = self.system.call(Command::Take { queue: "q".into(), no_ack: true }) else {
                    panic!("no take")
                };
                let is_free = self.in_state(RecordState::Leased).is_empty();
                let expected = if is_free { Ok(ready.first().copied()) } else { Err(QueueError::Leased) };
                assert_eq!(taken.map(|taken| taken.map(|taken| taken.delivery.lease.handle.key)), expected);
                self.plain.retain(|offset, _| expected != Ok(Some(*offset)));
            }
            Op::Discard(back) => self.discard(self.end.saturating_sub(back), &ready),
            Op::Purge => {
                let count = std::mem::take(&mut self.plain).len() as u64;
                assert_eq!(self.system.call(Command::Purge { queue: "q".into() }), Reply::Done(Ok(count)));
            }
            Op::Wait(ms) => (0..ms).for_each(|_| {
                self.system.advance(1);
                self.apply_limits();
            }),
            Op::Checkpoint => spill(&mut self.system),
            Op::Crash => {
                self.system.crash(0);
                self.system.advance(0);
            }
        }
        self.apply_limits();
        self.compare();
    }

    fn lease(&mut self, ready: &[u64], records_max: u32, lease_ms: u64) {
        let deliveries_max = Some(DELIVERIES_MAX);
        let dead_letters = Some(dead_letters());
        let got =
            lease(&mut self.system, &Acquire { records_max, lease_ms, deliveries_max, dead_letters, ..poll("q") });
        // A reply may end early at a record on the disk, but only after a first lease.
        let mut ready = ready.iter().copied().peekable();
        let mut bury = |pair: &mut Pair, before: u64| {
            while let Some(offset) = ready.next_if(|offset| *offset < before) {
                assert_eq!(pair.plain.remove(&offset).map(|plain| plain.deliveries), Some(DELIVERIES_MAX));
                pair.dead_count += 1;
            }
            ready.next()
        };
        for leased in &got {
            let Receipt { offset, stamp, .. } = leased.receipt;
            assert_eq!(bury(self, offset.0), Some(offset.0));
            let plain = self.plain.get_mut(&offset.0).expect("a record");
            let until_ms = self.system.now.wall_ms + lease_ms;
            *plain = Plain { deliveries: plain.deliveries + 1, stamp, until_ms, ..*plain };
            assert!(leased.deliveries == plain.deliveries && plain.deliveries <= DELIVERIES_MAX);
            self.receipts.push(leased.receipt);
        }
        let buried_count = stats(&mut self.system, "dead").depth.ready - self.dead_count;
        let rest = self.in_state(RecordState::Ready);
        assert!(!got.is_empty() || buried_count == rest.len() as u64, "a ready record is held up");
        bury(self, rest.get(buried_count as usize).copied().unwrap_or(u64::MAX));
    }

    fn resolve(&mut self, which: usize, how: Resolution) {
        let Some(&receipt) = self.receipts.iter().rev().nth(which) else { return };
        let now_ms = self.system.now.wall_ms;
        let offset = receipt.offset.0;
        let result = resolve(&mut self.system, receipt, how.clone());
        let Some(plain) = self.plain.get_mut(&offset) else {
            // A late acknowledgement may meet the entry of a record that has gone, and then changes nothing.
            return assert!(result.is_err() || how == Resolution::AckLate);
        };
        let may_be_late = matches!(how, Resolution::AckLate | Resolution::ExtendLate { .. });
        let is_valid = plain.stamp == receipt.stamp && (now_ms < plain.until_ms || may_be_late);
        assert_eq!(result.is_ok(), is_valid);
        match how {
            _ if !is_valid => {}
            Resolution::Extend { lease_ms } | Resolution::ExtendLate { lease_ms } => plain.until_ms = now_ms + lease_ms,
            Resolution::Release { delay_ms, counts } => {
                let deliveries = plain.deliveries - u32::from(!counts);
                *plain = Plain { deliveries, stamp: 0, until_ms: now_ms + delay_ms, ..*plain };
            }
            Resolution::Ack | Resolution::AckLate | Resolution::Reject(_) => {
                self.dead_count += u64::from(matches!(how, Resolution::Reject(_)));
                self.plain.remove(&offset);
            }
        }
    }

    fn discard(&mut self, offset: u64, ready: &[u64]) {
        let discard = Command::Move(Box::new(Move { queue: "q".into(), offsets: vec![offset], to: MoveTo::Nowhere }));
        let outcome = (0..2).find_map(|_| match self.system.call(discard.clone()) {
            Reply::Moved(Ok(moved)) => moved.outcomes.first().copied(),
            other => panic!("{other:?}"),
        });
        let expected = match (self.plain.contains_key(&offset), ready.contains(&offset)) {
            (false, _) => MoveOutcome::Gone,
            (true, false) => MoveOutcome::Held,
            (true, true) => MoveOutcome::Done,
        };
        assert_eq!(outcome, Some(expected));
        self.plain.retain(|known, _| *known != offset || expected != MoveOutcome::Done);
    }

    /// Compares the stats, a peek at each state, and a browse.
    fn compare(&mut self) {
        let depth = stats(&mut self.system, "q").depth;
        let states =
            [(RecordState::Ready, depth.ready), (RecordState::Leased, depth.leased), (RecordState::Held, depth.held)];
        for (state, count) in states {
            let expected = self.in_state(state);
            assert_eq!(count, expected.len() as u64, "{state:?}");
            let peek = Command::Peek(Peek { queue: "q".into(), state, after: None });
            let Reply::Taken(Ok(first)) = self.system.call(peek) else { panic!("no peek") };
            assert_eq!(first.map(|first| first.delivery.lease.handle.key), expected.first().copied());
        }
        assert_eq!((depth.bytes, depth.ready_bytes), (self.plain.len() as u64, depth.ready));
        assert_eq!(stats(&mut self.system, "dead").depth.ready, self.dead_count);
        let browse = Command::Browse(Browse { queue: "q".into(), from: 0, records_max: 99 });
        let Reply::Browsed(Ok(browsed)) = self.system.call(browse) else { panic!("no browse") };
        for (seen, (offset, plain)) in browsed.records.iter().zip(&self.plain) {
            let expected = (*offset, plain.state(self.system.now.wall_ms));
            assert_eq!((seen.delivery.lease.handle.key, seen.status.state), expected);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_leased_queue_agrees_with_the_plain_model(
        ttl_ms in prop::option::of(20..120u64),
        records_max in prop::option::of(1..6u64),
        ops in prop::collection::vec(op(), 0..80),
    ) {
        let mut system = System::new(1, 1 << 22);
        let limited = ruled(Settings { records_max, ..Settings::default() });
        system.call_all([queue("q", limited), queue("dead", Default::default())]);
        let plain = Default::default();
        let receipts = Default::default();
        let mut pair = Pair { system, ttl_ms, records_max, plain, end: 0, dead_count: 0, receipts };
        ops.into_iter().for_each(|op| pair.run(op));
        prop_assert_eq!(pair.system.replayed_hash(0), pair.system.members[0].shard.state_hash());
    }
}
