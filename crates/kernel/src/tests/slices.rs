// SPDX-License-Identifier: Apache-2.0
//! Fan-outs in slices of one queue, with every cause, and with crashes between the slices.

use super::client::{WRITER, batch, binding, exchange, queue, route, send, topic};
use super::system::{Out, System, ctx};
use crate::Reply;
use crate::api::command::{Command, Publish};
use crate::api::coordinator::InlineCommand;
use crate::api::queue::{Alter, Atomic, DeadLetter, Lifetime, Notice, Promise, QueueSettings, Route, Routed};
use crate::ledger::queue::{Overflow, Settings};
use crate::shard::ShardConfig;
use crate::tables::fanouts::{FANOUTS, FanoutTable};
use model::format::{Format, FormatGate};
use model::{RequestId, ShardId};
use proptest::prelude::*;
use std::sync::Arc;

const QUEUES: [&str; 6] = ["a", "b", "c", "d", "e", "volatile"];

fn config() -> ShardConfig {
    ShardConfig { whole_queues_max: 1, ..ShardConfig::default() }
}

/// `QUEUES`, bound to the topic `t` and to the exchange `r`.
fn bound(config: ShardConfig) -> System {
    let mut system = System::with(1, config);
    system.call_all([topic("t", 1), exchange("r")]);
    for name in QUEUES {
        let life = if name == "volatile" { Lifetime::Volatile } else { Lifetime::Durable };
        system.call_all([queue(name, QueueSettings { life, ..QueueSettings::default() })]);
        system.call_all(["t", "r"].map(|source| Command::Bind(binding(source, name))));
    }
    system.out.clear();
    system
}

fn to(queue: &str, text: &str) -> Route {
    Route { batch: batch(text), ..route("", queue) }
}

fn commit(route: Route) -> Command {
    Command::Atomic(Box::new(Atomic { routes: vec![route], settles: Vec::new() }))
}

fn run_inline(system: &mut System, route: Route) -> Command {
    system.counter().inline_commands =
        vec![InlineCommand { ctx: ctx(1), request_id: RequestId(0), command: send(route) }];
    Command::PublishVia { which: super::counter::COUNTER, input: "decided".into() }
}

fn append(system: &System, text: &str) -> Command {
    let partition = system.placement("t", 0).partition;
    let batch = batch(text);
    let origin = WRITER;
    let leader_epoch = None;
    let writer = None;
    Command::Publish(Publish {
        partition,
        leader_epoch,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: writer,
    })
}

/// Runs one timeout, and ends the drain.
fn tick(system: &mut System) {
    system.members[0].shard.handle_timeout(system.now);
    system.submit(ShardId::META, 999, 0, Command::Gone);
}

fn appended_count(system: &System) -> u64 {
    system.members[0].shard.stats().queue_flow.published
}

fn has_pairs(system: &System) -> bool {
    system.members[0].shard.journal().state().machine::<FanoutTable>(FANOUTS).unwrap().number_next() > 0
}

#[test]
fn each_cause_of_a_wide_copy_yields_between_slices_and_a_start_resumes_the_copy() {
    let causes: [fn(&mut System) -> Command; 6] = [
        |_| send(route("t", "x")),
        |system| run_inline(system, route("t", "x")),
        |_| commit(route("t", "x")),
        |system| append(system, "x"),
        |_| send(Route { delay_ms: Some(1), insists_on_delay: true, ..route("t", "x") }),
        |system| {
            let ledger = Arc::new(Settings { ttl_ms: Some(0), has_dead_letters: true, ..Settings::default() });
            let dead_letter = Some(DeadLetter { topic: "t".into(), key: None });
            system.call_all([queue("source", QueueSettings { ledger, dead_letter, ..QueueSettings::default() })]);
            send(to("source", "x"))
        },
    ];
    for (number, cause) in causes.into_iter().enumerate() {
        let mut system = bound(config());
        let command = cause(&mut system);
        system.submit(ShardId::META, 1, 1, command);
        (system.now.mono_us, system.now.wall_ms) = (system.now.mono_us + 5_000, system.now.wall_ms + 5);
        if !has_pairs(&system) {
            tick(&mut system);
        }
        let before = appended_count(&system);
        system.submit(ShardId::META, 2, 0, Command::Gone);
        (0..2).for_each(|_| tick(&mut system));
        assert_eq!((has_pairs(&system), appended_count(&system) - before), (true, 2), "cause {number}");
        while system.sync(usize::MAX) {}
        system.crash(0);
        assert!(!has_pairs(&system));
        QUEUES[..5].iter().for_each(|name| assert_eq!(system.take_all(name), ["x"], "cause {number}"));
    }
}

#[test]
fn a_best_effort_copy_yields_between_slices_and_no_start_resumes_the_copy() {
    let mut system = bound(config());
    let command = run_inline(&mut system, Route { promise: Promise::Nothing, ..route("r", "x") });
    system.submit(ShardId::META, 1, 1, command);
    (0..2).for_each(|_| tick(&mut system));
    assert!(!has_pairs(&system));
    while system.sync(usize::MAX) {}
    system.crash(0);
    assert_eq!(["a", "e"].map(|name| system.take_all(name).len()), [1, 0]);
}

#[test]
fn a_command_on_a_queue_sees_a_confirmed_copy_and_a_full_queue_answers_at_once() {
    let mut system = bound(config());
    let ledger = Arc::new(Settings { records_max: Some(0), overflow: Overflow::Reject, ..Settings::default() });
    system.call_all([queue("full", QueueSettings { ledger, ..QueueSettings::default() })]);
    system.call_all([Command::Bind(binding("r", "full"))]);
    system.submit(ShardId::META, 1, 1, commit(route("r", "x")));
    while system.sync(usize::MAX) {}
    assert_eq!(system.last_reply(), Some(Reply::Committed(Ok(vec![Routed { queues: 6, refused: 1 }]))));
    system.submit(ShardId::META, 2, 2, Command::Purge { queue: "e".into() });
    while system.sync(usize::MAX) {}
    assert_eq!((system.last_reply(), appended_count(&system)), (Some(Reply::Done(Ok(1))), 1));
    system.submit(ShardId::META, 2, 3, Command::DeleteQueue { name: "d".into(), if_unused: false, if_empty: false });
    system.call_all([queue("d", QueueSettings::default()), Command::Bind(binding("r", "d"))]);
    assert_eq!(QUEUES.map(|name| system.take_all(name).len()), [1, 1, 1, 0, 0, 1]);
}

#[test]
fn a_queue_that_has_come_to_refuse_records_answers_at_once_also_after_a_start() {
    let ledger = Arc::new(Settings { records_max: Some(0), overflow: Overflow::Reject, ..Settings::default() });
    let starts: [fn(&mut System); 3] = [
        |_| {},
        |system| system.crash(0),
        |system| {
            system.checkpoint();
            system.pump();
            system.crash(0);
        },
    ];
    let cases = starts.map(|start| ("e", Lifetime::Durable, start)).into_iter();
    for (name, life, start) in cases.chain([("volatile", Lifetime::Volatile, starts[0])]) {
        let mut system = bound(config());
        let seen = QueueSettings { life, ..QueueSettings::default() };
        let settings = Arc::new(QueueSettings { ledger: ledger.clone(), ..seen.clone() });
        system.call_all([Command::AlterQueue(Alter { name: name.into(), seen: Arc::new(seen), settings })]);
        start(&mut system);
        let Reply::Committed(Ok(routed)) = system.call(commit(route("t", "x"))) else { panic!() };
        assert_eq!(routed[0].refused, 1, "{name}");
    }
}

#[test]
fn a_large_record_reaches_a_log_and_its_queues_in_one_frame() {
    for config in [config(), ShardConfig::default()] {
        let mut system = bound(config);
        system.submit(ShardId::META, 1, 1, send(route("t", &"x".repeat(100_000))));
        system.sync(1);
        system.crash(0);
        assert_eq!((system.read_all("t", 0).len(), system.take_all("a").len()), (1, 1));
    }
}

#[test]
fn a_hand_over_completes_a_copy_and_an_older_format_stores_none() {
    let mut system = bound(config());
    system.submit(ShardId::META, 1, 1, commit(route("t", "x")));
    system.members[0].shard.quiesce();
    while system.sync(usize::MAX) {}
    assert_eq!((system.members[0].shard.is_quiet(), has_pairs(&system), appended_count(&system)), (true, false, 6));

    for cause in [commit, send] {
        let mut system = bound(ShardConfig { format: FormatGate::new(Format::V3), ..config() });
        system.submit(ShardId::META, 1, 1, cause(route("t", "x")));
        assert_eq!((has_pairs(&system), appended_count(&system)), (false, 6));
    }
}

#[test]
fn a_publisher_pauses_behind_its_fanout() {
    let mut system = bound(config());
    system.submit(ShardId::META, 1, 0, Command::Pipeline);
    system.submit(ShardId::META, 1, 1, commit(route("t", "x")));
    system.submit(ShardId::META, 1, 2, send(to("nowhere", &"x".repeat(600_000))));
    system.submit(ShardId::META, 1, 0, Command::Barrier);
    let notices = |system: &System| -> Vec<bool> {
        let is_pause = |out: &Out| match out {
            Out::Notice(_, notice) => Some(matches!(notice, Notice::Pause { .. })),
            _ => None,
        };
        system.out.iter().filter_map(is_pause).collect()
    };
    assert_eq!((notices(&system), appended_count(&system)), (vec![true], 0));
    system.pump();
    assert_eq!(notices(&system), [true, false]);
}

/// One message of a random run. Its number is its text, its request id and its connection.
struct Sent {
    number: u64,
    /// `None` for all queues.
    queue: Option<&'static str>,
    /// A wide publish to queues alone promises nothing before its reply.
    is_wide_publish: bool,
}

fn check_run(steps: &[(u8, usize)]) {
    let mut system = bound(config());
    let mut sent = Vec::new();
    for (number, (what, choice)) in (1_000u64..).zip(steps.iter().copied()) {
        let text = number.to_string();
        let queue = (choice >= 5 && what < 3).then_some(QUEUES[choice % 5]);
        let is_wide_publish = what == 0 && choice < 3;
        let route =
            queue.map_or_else(|| route(if is_wide_publish { "r" } else { "t" }, &text), |queue| to(queue, &text));
        let command = match what {
            0 => send(route),
            1 => run_inline(&mut system, route),
            2 => commit(route),
            3 => append(&system, &text),
            _ => {
                match what {
                    4 => system.checkpoint(),
                    5 if choice < 4 => system.crash(choice),
                    5..8 => (0..choice).for_each(|_| _ = system.complete()),
                    8..10 => _ = system.sync(choice),
                    _ => tick(&mut system),
                }
                continue;
            }
        };
        system.submit(ShardId::META, number, number, command);
        sent.push(Sent { number, queue, is_wide_publish });
    }
    system.crash(0);
    let request_id = |out: &Out| if let Out::Reply(_, request_id, _) = out { Some(request_id.0) } else { None };
    let confirmed: Vec<u64> = system.out.iter().filter_map(request_id).collect();
    let numbers = |texts: Vec<String>| -> Vec<u64> { texts.iter().map(|text| text.parse().unwrap()).collect() };
    let logged = numbers(system.read_all("t", 0));
    for name in &QUEUES[..5] {
        let mut found = numbers(system.take_all(name));
        for Sent { number, queue, is_wide_publish } in &sent {
            let count = found.iter().filter(|found| *found == number).count();
            let is_confirmed = confirmed.contains(number);
            let is_meant = queue.is_none_or(|queue| queue == *name);
            assert!(count <= usize::from(is_meant) && count >= usize::from(is_meant && is_confirmed), "{number}");
            if *is_wide_publish {
                found.retain(|found| found != number);
            } else if queue.is_none() {
                assert_eq!(count == 1, logged.contains(number), "{number} is in all destinations or in none");
            }
        }
        assert!(found.is_sorted(), "{name}: {found:?}");
    }
    assert!(!has_pairs(&system));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn every_queue_gets_each_confirmed_record_once_and_in_order(
        steps in prop::collection::vec((0..13u8, 0..10usize), 1..60),
    ) {
        check_run(&steps);
    }
}
