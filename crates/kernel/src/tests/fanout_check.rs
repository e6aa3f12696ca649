// SPDX-License-Identifier: Apache-2.0
//! Checks fan-out against plain lists: in frames, segments and lent slots, through merges, and after a crash at any
//! step of a spill.

use super::queue_check::{number_of, numbered};
use super::route_script;
use super::script::Line;
use super::system::{Out, System};
use crate::api::command::{Command, Origin};
use crate::api::config::ShardConfig;
use crate::api::queue::{DeclareQueue, Route};
use crate::api::reply::Reply;
use bytes::Bytes;
use model::ShardId;
use model::storage::BlobKind;
use proptest::prelude::*;
use std::collections::VecDeque;
use std::sync::Arc;

const QUEUES: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    SendAll { records: usize, bytes: usize },
    Send { queue: usize, bytes: usize },
    Take { queue: usize, count: usize },
    Checkpoint,
    Steps(usize),
    Settle,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = || prop_oneof![4 => 0..300usize, 2 => 3_000..9_000usize, 1 => 20_000..70_000usize];
    prop_oneof![
        12 => (1..4usize, bytes()).prop_map(|(records, bytes)| Step::SendAll { records, bytes }),
        3 => (0..QUEUES, bytes()).prop_map(|(queue, bytes)| Step::Send { queue, bytes }),
        5 => (0..QUEUES, 1..6usize).prop_map(|(queue, count)| Step::Take { queue, count }),
        3 => Just(Step::Checkpoint),
        6 => (1..6usize).prop_map(Step::Steps),
        1 => Just(Step::Settle),
        1 => Just(Step::Crash),
    ]
}

struct Check {
    system: System,
    request_id: u64,
    next: u64,
    queues: Vec<VecDeque<u64>>,
}

impl Check {
    fn new(queues: usize, tail_bytes_max: u64) -> Check {
        let lent_batch_bytes_min = 4_096;
        let shared_bytes_min = 1_500;
        let config = ShardConfig { tail_bytes_max, lent_batch_bytes_min, shared_bytes_min, ..ShardConfig::default() };
        let mut system = System::with(1, config);
        system.members[0].wal.frames_a_slot = 3;
        let mut check = Check { system, request_id: 0, next: 0, queues: vec![VecDeque::new(); queues] };
        let command = |text: String| route_script::command(&Line::of(&text), 1).expect("a command");
        check.ask(command("routed_topic fan kind=fanout".into()));
        for queue in 0..queues {
            let name = name(queue);
            let settings = Some(Arc::default());
            check.ask(Command::DeclareQueue(DeclareQueue { name, settings, by_policy: false }));
            check.ask(command(format!("bind fan queue={}", self::name(queue))));
        }
        check
    }

    /// Submits a command and runs only the steps that its reply needs.
    fn ask(&mut self, command: Command) -> Reply {
        self.request_id += 1;
        self.system.out.clear();
        self.system.submit(ShardId(0), 1, self.request_id, command);
        for step in 0..1_000 {
            let replies = std::mem::take(&mut self.system.out).into_iter();
            let reply = replies.filter_map(|out| if let Out::Reply(_, _, reply) = out { Some(reply) } else { None });
            if let Some(reply) = reply.last() {
                return reply;
            }
            self.system.steps(1);
            // The reply may wait for a timer.
            if step > 100 {
                self.system.advance(1);
            }
        }
        panic!("no answer comes");
    }

    fn send(&mut self, topic: &str, key: Arc<str>, to: std::ops::Range<usize>, (records, bytes): (usize, usize)) {
        let first = self.next;
        self.next += records as u64;
        let batch = numbered(first..self.next, bytes, self.system.now);
        let keys = vec![Bytes::copy_from_slice(key.as_bytes())];
        let route = Route::plain(topic.into(), keys, batch, Origin::of_head(2));
        match self.ask(Command::Route(Box::new(route))) {
            Reply::Routed(Ok(routed)) => {
                assert_eq!((routed.queues as usize, routed.refused), (to.len(), 0));
                to.for_each(|queue| self.queues[queue].extend(first..self.next));
            }
            // The publish was rejected for lack of space.
            Reply::Routed(Err(_)) => {}
            other => panic!("{other:?}"),
        }
    }

    fn take(&mut self, queue: usize) -> Option<u64> {
        match self.ask(Command::Take { queue: name(queue), no_ack: true }) {
            Reply::Taken(Ok(taken)) => taken.map(|taken| number_of(&taken.delivery)),
            other => panic!("{other:?}"),
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::SendAll { records, bytes } => {
                self.send("fan", "".into(), 0..self.queues.len(), (*records, *bytes));
            }
            Step::Send { queue, bytes } => self.send("", name(*queue), *queue..*queue + 1, (1, *bytes)),
            Step::Take { queue, count } => {
                for _ in 0..*count {
                    let taken = self.take(*queue);
                    assert_eq!(taken, self.queues[*queue].pop_front(), "of queue {queue}");
                }
            }
            Step::Checkpoint => self.system.checkpoint(),
            Step::Steps(count) => self.system.steps(*count),
            Step::Settle => self.system.pump(),
            Step::Crash => {
                while self.system.sync(usize::MAX) {}
                self.system.crash(0);
            }
        }
    }
}

fn name(queue: usize) -> Arc<str> {
    format!("q{queue}").into()
}

/// Bytes of all segments.
fn segment_bytes(system: &System) -> usize {
    let files = system.members[0].blobs.files.iter();
    files.filter(|(name, _)| name.kind == BlobKind::Segment).map(|(_, file)| file.len()).sum()
}

#[test]
fn a_wide_fanout_is_stored_once() {
    let mut check = Check::new(50, 4_000_000);
    let send = Step::SendAll { records: 1, bytes: 1_000 };
    (0..200).for_each(|_| check.run(&send));
    check.run(&Step::Take { queue: 7, count: 150 });
    check.system.checkpoint();
    check.system.pump();
    let bytes = segment_bytes(&check.system);
    assert!((200_000..250_000).contains(&bytes), "{bytes} bytes for 200 records of 1,000 in 50 queues");
    check.run(&Step::Crash);
    for queue in 0..50 {
        check.run(&Step::Take { queue, count: if queue == 7 { 51 } else { 201 } });
    }
}

/// One queue gets every message, and the other every second message. Sharing single messages would cost more memory
/// than it saves.
#[test]
fn scattered_shared_records_are_copied() {
    let mut check = Check::new(2, 64_000_000);
    for _ in 0..500 {
        check.run(&Step::SendAll { records: 1, bytes: 1_000 });
        check.run(&Step::Send { queue: 0, bytes: 1_000 });
    }
    check.run(&Step::Checkpoint);
    check.run(&Step::Settle);
    let runs = check.system.members[0].shard.journal().state().partitions.iter().map(|partition| partition.runs.len());
    assert_eq!(runs.collect::<Vec<_>>(), [1, 1]);
    check.run(&Step::Take { queue: 0, count: 1_001 });
    check.run(&Step::Take { queue: 1, count: 501 });
}

/// The second queue shares few records with the first, and must pin only those.
#[test]
fn a_queue_that_lags_keeps_only_what_it_has() {
    let mut check = Check::new(2, 64_000_000);
    let settle = |check: &mut Check| [Step::Checkpoint, Step::Settle].iter().for_each(|step| check.run(step));
    for _ in 0..10 {
        check.run(&Step::SendAll { records: 1, bytes: 1_000 });
        (0..40).for_each(|_| check.run(&Step::Send { queue: 0, bytes: 3_900 }));
        (0..20).for_each(|_| check.run(&Step::SendAll { records: 1, bytes: 3_900 }));
        settle(&mut check);
    }
    check.run(&Step::Take { queue: 0, count: 611 });
    for _ in 0..12 {
        check.run(&Step::Send { queue: 0, bytes: 10 });
        check.run(&Step::Take { queue: 0, count: 1 });
        settle(&mut check);
    }
    let bytes = segment_bytes(&check.system);
    assert!(bytes < 10 * 21 * 4_000 * 3 / 2, "{bytes} bytes for what the second has");
    check.run(&Step::Take { queue: 1, count: 211 });
}

/// Each queue has private records at different positions. The first queue, which has none, is drained before any merge.
#[test]
fn merges_keep_shared_records_shared() {
    const LAGGING: usize = 8;
    let mut check = Check::new(LAGGING + 1, 64_000_000);
    for round in 0..8 {
        for number in 0..100 {
            check.run(&Step::SendAll { records: 1, bytes: 3_900 });
            if number % 5 == 0 {
                check.run(&Step::Send { queue: 1 + (number / 5 + round) % LAGGING, bytes: 10 });
            }
        }
        check.run(&Step::Take { queue: 0, count: 101 });
        check.run(&Step::Checkpoint);
        check.run(&Step::Settle);
    }
    let stats = check.system.members[0].shard.stats();
    assert!(stats.merges > 0, "there was a merge");
    let bytes = segment_bytes(&check.system);
    assert!(bytes < 2 * 8 * 100 * 4_000, "{bytes} bytes");
    for queue in 0..=LAGGING {
        let count = check.queues[queue].len() + 1;
        check.run(&Step::Take { queue, count });
    }
}

/// Each queue gets two runs from the spill, so that installing them takes several slices.
#[test]
fn no_record_is_missed_while_runs_are_handed_out() {
    let mut check = Check::new(300, 40_000_000);
    (0..300).for_each(|queue| check.run(&Step::Send { queue, bytes: 0 }));
    (0..3).for_each(|_| check.run(&Step::SendAll { records: 1, bytes: 2_000 }));
    check.system.checkpoint();
    for queue in 0..300 {
        check.system.steps(1);
        check.run(&Step::Take { queue, count: 1 });
        check.run(&Step::Take { queue: 299 - queue, count: 1 });
    }
    check.system.pump();
    (0..300).for_each(|queue| check.run(&Step::Take { queue, count: 3 }));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn each_queue_gets_shared_records_once_and_in_order(steps in prop::collection::vec(step(), 1..150)) {
        let mut check = Check::new(QUEUES, 400_000);
        for step in &steps {
            check.run(step);
        }
        check.run(&Step::Crash);
        for queue in 0..QUEUES {
            check.run(&Step::Take { queue, count: check.queues[queue].len() + 1 });
        }
        // Once everything is settled, no old segment or lent slot may remain.
        for _ in 0..3 {
            check.run(&Step::SendAll { records: 1, bytes: 0 });
            (0..QUEUES).for_each(|queue| check.run(&Step::Take { queue, count: 1 }));
            check.system.checkpoint();
            check.system.pump();
        }
        assert_eq!(check.system.members[0].wal.lent.len(), 0);
        assert!(check.system.members[0].shard.stats().segment_count <= 1);
    }
}
