// SPDX-License-Identifier: Apache-2.0
//! Checks random queue commands, completion orders, crashes and spills against sets of numbers.
//!
//! After every step, the live shard is compared with a shard recovered from its storage.

use super::system::{Out, System};
use crate::api::command::{Command, Origin};
use crate::api::config::ShardConfig;
use crate::api::queue::{Consume, DeclareQueue, Delivery, Lease, QueueSettings, Route, Settle, SettleAction};
use crate::api::reply::Reply;
use crate::ledger::queue::{ConsumerId, Settings};
use model::batch::{Batch, NewRecord, Numbering, Record, build};
use model::{Now, ShardId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Debug)]
enum Step {
    Send { records: u64, bytes: usize },
    Take,
    Consume { records_max: u32 },
    Cancel,
    Settle { at: prop::sample::Index, how: SettleAction },
    Purge,
    Gone,
    Sync(usize),
    Complete,
    Checkpoint,
    Advance(u64),
    Crash { kept: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let how =
        prop_oneof![4 => Just(SettleAction::Ack), 2 => Just(SettleAction::Release), 1 => Just(SettleAction::Reject)];
    prop_oneof![
        10 => (1..4u64, prop_oneof![8 => 0..200usize, 1 => 3_000..9_000usize])
            .prop_map(|(records, bytes)| Step::Send { records, bytes }),
        5 => Just(Step::Take),
        3 => (1..6u32).prop_map(|records_max| Step::Consume { records_max }),
        1 => Just(Step::Cancel),
        10 => (any::<prop::sample::Index>(), how).prop_map(|(at, how)| Step::Settle { at, how }),
        1 => Just(Step::Purge),
        1 => Just(Step::Gone),
        6 => (1..4usize).prop_map(Step::Sync),
        8 => Just(Step::Complete),
        2 => Just(Step::Checkpoint),
        2 => (0..3_000u64).prop_map(Step::Advance),
        1 => (0..3usize).prop_map(|kept| Step::Crash { kept }),
    ]
}

fn settings() -> Arc<QueueSettings> {
    let ledger = Settings { counts_failures: true, gone_counts: true, ..Settings::default() };
    Arc::new(QueueSettings { ledger: Arc::new(ledger), ..QueueSettings::default() })
}

/// Incompressible records with these numbers, each slightly longer than `bytes`.
pub(super) fn numbered(numbers: Range<u64>, bytes: usize, now: Now) -> Batch {
    let record = |number: u64| {
        let mut value = format!("{number} ").into_bytes();
        let mut state = number + 1;
        while value.len() < bytes {
            state = state.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
            value.extend(state.to_be_bytes().map(|byte| b'A' + byte % 32));
        }
        NewRecord { timestamp_ms: now.wall_ms as i64, value: Some(value.into()), ..NewRecord::default() }
    };
    build(&numbers.map(record).collect::<Vec<_>>(), Numbering::NONE)
}

/// The number of a delivered record.
pub(super) fn number_of(delivery: &Delivery) -> u64 {
    let record = Record::of(&delivery.record, delivery.timestamp_ms).expect("a record");
    let value = std::str::from_utf8(record.value.expect("a value")).expect("text");
    value.split(' ').next().and_then(|number| number.parse().ok()).expect("a number")
}

struct Check {
    system: System,
    request_id: u64,
    /// The current connection. A disconnected connection's id is never reused.
    user: u64,
    /// Unanswered publishes: the first record number and the count.
    asked: BTreeMap<u64, (u64, u64)>,
    next: u64,
    consumer: u64,
    confirmed: BTreeSet<u64>,
    held: Vec<(u64, Lease)>,
    /// Settled records, and whether the settlement is durable.
    ended: BTreeMap<u64, bool>,
    /// Records that may have been purged or settled.
    may_be_gone: BTreeSet<u64>,
}

impl Check {
    fn new() -> Check {
        let config = ShardConfig { tail_bytes_max: 64 * 1024, ..ShardConfig::default() };
        let mut check = Check {
            system: System::with(1, config),
            request_id: 0,
            user: 5,
            asked: BTreeMap::new(),
            next: 0,
            consumer: 0,
            confirmed: BTreeSet::new(),
            held: Vec::new(),
            ended: BTreeMap::new(),
            may_be_gone: BTreeSet::new(),
        };
        check.ask(Command::DeclareQueue(DeclareQueue {
            name: "q".into(),
            settings: Some(settings()),
            by_policy: false,
        }));
        check.system.pump();
        check.look();
        (check.system.hold_wal, check.system.hold_blobs) = (true, true);
        check
    }

    fn ask(&mut self, command: Command) {
        self.request_id += 1;
        self.system.submit(ShardId(0), self.user, self.request_id, command);
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Send { records, bytes } => {
                let first = self.next;
                self.next += records;
                let batch = numbered(first..self.next, *bytes, self.system.now);
                self.asked.insert(self.request_id + 1, (first, *records));
                let route = Route::plain("".into(), vec!["q".into()], batch, Origin::of_head(2));
                self.ask(Command::Route(Box::new(route)));
            }
            Step::Take => self.ask(Command::Take { queue: "q".into(), no_ack: false }),
            Step::Consume { records_max } => {
                self.consumer += 1;
                self.ask(Command::Consume(Consume {
                    queue: "q".into(),
                    consumer: ConsumerId(self.consumer),
                    priority: 0,
                    no_ack: false,
                    exclusive: false,
                    records_max: Some(*records_max),
                    pool: None,
                    available_bytes: 1 << 40,
                }));
            }
            Step::Cancel => self.ask(Command::Cancel { consumer: ConsumerId(self.consumer), is_listening: true }),
            Step::Settle { at, how } if !self.held.is_empty() => {
                let (number, lease) = self.held.remove(at.index(self.held.len()));
                if *how != SettleAction::Release {
                    self.ended.insert(number, false);
                }
                self.ask(Command::Settle(Settle { leases: vec![lease], how: *how }));
            }
            Step::Settle { .. } => {}
            Step::Purge => {
                let is_held = |number: &u64| self.held.iter().any(|(held, _)| held == number);
                self.may_be_gone.extend((0..self.next).filter(|number| !is_held(number)));
                self.ask(Command::Purge { queue: "q".into() });
            }
            Step::Gone => {
                self.held.clear();
                self.ask(Command::Gone);
                self.user += 1;
            }
            Step::Sync(count) => drop(self.system.sync(*count)),
            Step::Complete => {
                self.system.hold_blobs = false;
                self.system.complete();
                self.system.hold_blobs = true;
            }
            Step::Checkpoint => self.system.checkpoint(),
            Step::Advance(ms) => self.system.advance(*ms),
            Step::Crash { kept } => {
                self.system.crash(*kept);
                self.system.out.clear();
                self.asked.clear();
                self.held.clear();
                // Some of the latest settlements may have survived the crash.
                let (durable, others) = std::mem::take(&mut self.ended).into_iter().partition(|(_, durable)| *durable);
                self.ended = durable;
                let others: BTreeMap<u64, bool> = others;
                self.may_be_gone.extend(others.into_keys());
            }
        }
        self.look();
    }

    fn look(&mut self) {
        for out in std::mem::take(&mut self.system.out) {
            match out {
                Out::Reply(_, request_id, Reply::Routed(outcome)) => {
                    let (first, count) = self.asked.remove(&request_id.0).expect("it was sent");
                    if outcome.is_ok() {
                        self.confirmed.extend(first..first + count);
                    }
                }
                // Ignore deliveries to a disconnected connection.
                Out::Reply(to, _, Reply::Taken(_)) | Out::Deliver(to, _) if to.0 != self.user => {}
                Out::Reply(_, _, Reply::Taken(Ok(Some(taken)))) => self.given(&taken.delivery),
                Out::Reply(_, _, Reply::Queue(Ok(_)) | Reply::Done(Ok(_)) | Reply::Taken(Ok(None))) => {}
                Out::Deliver(_, deliveries) => deliveries.iter().for_each(|delivery| self.given(delivery)),
                other => panic!("{other:?}"),
            }
        }
        let member = &self.system.members[0];
        if member.shard.has_open_frame() {
            return;
        }
        if member.wal.staged.is_empty() {
            self.ended.values_mut().for_each(|is_durable| *is_durable = true);
        }
        assert_eq!(self.system.replayed_hash(0), member.shard.state_hash(), "replay");
    }

    fn given(&mut self, delivery: &Delivery) {
        let number = number_of(delivery);
        assert!(number < self.next, "{number} was sent");
        assert!(self.held.iter().all(|(held, _)| *held != number), "{number} has two leases");
        assert!(!self.ended.contains_key(&number), "{number} was settled");
        self.held.push((number, delivery.lease));
    }

    fn finish(&mut self) {
        (self.system.hold_wal, self.system.hold_blobs) = (false, false);
        self.system.pump();
        self.look();
        self.run(&Step::Gone);
        self.system.advance(5_000);
        self.look();
        self.system.crash(0);
        self.system.out.clear();
        self.held.clear();
        loop {
            let before = self.held.len();
            self.ask(Command::Take { queue: "q".into(), no_ack: false });
            self.system.pump();
            self.look();
            if self.held.len() == before {
                break;
            }
        }
        let found: Vec<u64> = self.held.iter().map(|(number, _)| *number).collect();
        assert!(found.is_sorted(), "records come in the order of their keys: {found:?}");
        for number in &self.confirmed {
            let is_there = found.contains(number) || self.ended.contains_key(number);
            assert!(is_there || self.may_be_gone.contains(number), "{number} was confirmed, and is gone");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn a_queue_matches_the_set_model(steps in prop::collection::vec(step(), 1..120)) {
        let mut check = Check::new();
        for step in &steps {
            check.run(step);
        }
        check.finish();
    }
}
