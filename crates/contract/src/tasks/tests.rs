// SPDX-License-Identifier: Apache-2.0
//! Drives the runner by hand, in the place of a session and its shards.

use super::*;
use crate::login::{Proof, Secret};
use crate::memory::{Budget, Exhausted, SMALL_BYTES_MAX};
use kernel::api::command::{Isolation, Read};
use kernel::api::error::ReadError;
use kernel::api::queue::QueueError;
use kernel::api::reply::ReadReply;
use kernel::auth::Principal;
use kernel::catalog::Placement;
use model::{ConnectionId, NamespaceId, Offset, PartitionId};
use std::iter::from_fn;

const SHARD: ShardId = ShardId(0);
const PLACEMENT: Placement = Placement { partition: PartitionId(7), shard: SHARD, epoch_base: 0 };

fn at(mono_us: u64) -> Now {
    Now { mono_us, wall_ms: 0 }
}

fn ctx() -> Arc<Ctx> {
    Arc::new(Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) })
}

/// A command that a test can recognize by `number`.
fn numbered(number: u64) -> Command {
    Command::CancelPoll { poll: number }
}

fn read() -> Command {
    let partition = PartitionId(1);
    let from = Offset(0);
    let isolation = Isolation::High;
    Command::Read(Read { partition, from, bytes_max: 100, isolation, leader_epoch: None, watch: None })
}

fn records(bytes: usize) -> Reply {
    let start = Offset(0);
    let stable = Offset(0);
    let high = Offset(0);
    Reply::Read(Ok(ReadReply { chunks: Vec::new(), bytes, next: start, start, stable, high, aborted: Vec::new() }))
}

fn outcomes<T>(tasks: &mut Tasks<T>) -> Vec<T> {
    from_fn(|| tasks.poll_done()).map(|(_, outcome)| outcome).collect()
}

/// Runs the ready tasks, none of which may end, and returns their commands.
fn submissions<T>(tasks: &mut Tasks<T>) -> Vec<Submission> {
    assert!(tasks.poll_done().is_none());
    from_fn(|| tasks.poll_command()).collect()
}

fn commands(submissions: &[Submission]) -> Vec<Command> {
    submissions.iter().map(|submission| submission.command.clone()).collect()
}

#[test]
fn a_task_sends_its_next_command_after_the_reply_to_its_last() {
    let mut tasks = Tasks::new(1, at(0));
    let id = tasks.spawn(ctx(), async |task| [task.ask(SHARD, numbered(1)).await, task.ask(SHARD, numbered(2)).await]);
    assert!(tasks.poll_command().is_none(), "a task runs only inside poll_done");
    let replies = [Reply::Done(Ok(7)), Reply::Done(Err(QueueError::NoQueue))];
    for (number, reply) in (1..).zip(&replies) {
        let sent = submissions(&mut tasks);
        assert_eq!(commands(&sent), [numbered(number)]);
        assert!(sent[0].request_id.0 >= REQUEST_ID_MIN);
        tasks.handle_reply(sent[0].request_id, reply.clone());
    }
    assert_eq!(tasks.poll_done(), Some((id, replies)));
    assert_eq!(tasks.count(), 0);
}

#[test]
fn tasks_run_in_the_order_of_their_ids_whatever_the_order_of_replies() {
    let mut tasks = Tasks::new(1, at(0));
    for number in 1..=3 {
        tasks.spawn(ctx(), async move |task| {
            task.ask(SHARD, numbered(number)).await;
            number
        });
    }
    assert!(tasks.poll_done().is_none());
    tasks.tell(SHARD, ctx(), numbered(4));
    let sent = submissions(&mut tasks);
    assert_eq!(commands(&sent), [1, 2, 3, 4].map(numbered));
    sent.iter().rev().for_each(|one| tasks.handle_reply(one.request_id, Reply::Done(Ok(0))));
    assert_eq!(outcomes(&mut tasks), [1, 2, 3]);
}

#[test]
fn a_wave_of_reads_waits_until_tasks_have_taken_the_last_wave() {
    let mut tasks = Tasks::new(1, at(0));
    for _ in 0..=WAVE_READS_MAX {
        tasks.spawn(ctx(), |task| task.ask(SHARD, read()));
    }
    let wave = submissions(&mut tasks);
    assert_eq!(wave.len(), WAVE_READS_MAX);
    wave.iter().for_each(|one| tasks.handle_reply(one.request_id, records(10)));
    assert_eq!(tasks.held_bytes(), 10 * WAVE_READS_MAX);
    assert!(tasks.poll_command().is_none());
    assert_eq!(outcomes(&mut tasks).len(), WAVE_READS_MAX);
    assert_eq!(tasks.held_bytes(), 0);
    assert_eq!(submissions(&mut tasks).len(), 1);
}

#[test]
fn a_deadline_ends_a_wait_and_a_wake_removes_the_timer() {
    let mut tasks = Tasks::new(1, at(0));
    for (number, due_us) in [(1, 100), (2, 200)] {
        tasks.spawn(ctx(), async move |task| task.until(due_us, task.watch(number)).await);
    }
    assert_eq!((outcomes(&mut tasks), tasks.poll_timeout()), (vec![], Some(100)));
    tasks.observe(at(99), &Catalog::default());
    assert_eq!(outcomes(&mut tasks), []);
    tasks.observe(at(100), &Catalog::default());
    assert_eq!((outcomes(&mut tasks), tasks.poll_timeout()), (vec![None], Some(200)));
    tasks.handle_wake(2);
    assert_eq!((outcomes(&mut tasks), tasks.poll_timeout()), (vec![Some(())], None));
}

#[test]
fn a_lost_shard_wakes_readers_but_not_the_watches_of_the_owner() {
    let mut tasks = Tasks::new(1, at(0));
    let [reader, listener] = [OWN_WATCH_MIN - 1, OWN_WATCH_MIN].map(|n| tasks.spawn(ctx(), |task| task.watch(n)));
    assert_eq!(tasks.poll_done(), None);
    tasks.wake_readers();
    assert_eq!((tasks.poll_done(), tasks.poll_done()), (Some((reader, ())), None));
    tasks.handle_wake(OWN_WATCH_MIN);
    assert_eq!(tasks.poll_done(), Some((listener, ())));
}

#[test]
fn the_reads_of_a_service_wait_for_no_wave() {
    let mut tasks = Tasks::for_service(1, at(0));
    for _ in 0..=WAVE_READS_MAX {
        tasks.spawn(ctx(), |task| task.ask(SHARD, read()));
    }
    assert_eq!(submissions(&mut tasks).len(), WAVE_READS_MAX + 1);
}

#[test]
fn a_wake_for_one_task_leaves_the_other_tasks_waiting() {
    let mut tasks = Tasks::new(1, at(0));
    let [_, second] =
        [None, Some(100)].map(|due_us| tasks.spawn(ctx(), async move |task| task.wait_for_wake(1, due_us).await));
    assert_eq!((tasks.poll_done(), tasks.poll_timeout()), (None, Some(100)));
    tasks.wake_task(second, 1);
    assert_eq!((tasks.poll_done(), tasks.poll_done(), tasks.poll_timeout()), (Some((second, ())), None, None));
}

/// A reply from a partition whose committed records end at offset 10.
fn read_up_to(next: u64) -> ReadReply {
    let Reply::Read(Ok(empty)) = records(0) else { unreachable!() };
    ReadReply { next: Offset(next), stable: Offset(10), high: Offset(10), ..empty }
}

#[test]
fn a_follower_tells_its_reader_where_to_continue() {
    let out_of_range = Err(ReadError::OutOfRange { start: Offset(3), high: Offset(10) });
    for (from, reply, expected) in [
        (5, Ok(read_up_to(10)), Ok(Fetched::Records(read_up_to(10)))),
        (10, Ok(read_up_to(10)), Ok(Fetched::CaughtUp)),
        (5, Ok(read_up_to(5)), Ok(Fetched::Retry)),
        (2, out_of_range.clone(), Ok(Fetched::Trimmed { start: Offset(3) })),
        (11, out_of_range, Ok(Fetched::Truncated { end: Offset(10) })),
        (5, Err(ReadError::Storage), Err(ReadError::Storage)),
    ] {
        let mut tasks = Tasks::new(1, at(0));
        tasks
            .spawn(ctx(), async move |task| PartitionFollower::default().read(&task, PLACEMENT, Offset(from), 1).await);
        let sent = submissions(&mut tasks);
        tasks.handle_reply(sent[0].request_id, Reply::Read(reply));
        assert_eq!(outcomes(&mut tasks), [expected]);
    }
}

#[test]
fn a_follower_remembers_the_end_until_a_wake_even_if_the_wake_overtakes_a_reply() {
    for overtaken in [None, Some(10), Some(5)] {
        let mut tasks = Tasks::new(1, at(0));
        tasks.spawn(ctx(), async |task| {
            let mut follower = PartitionFollower::default();
            for from in [10, 0] {
                follower.read(&task, PLACEMENT, Offset(from), 1).await.unwrap();
            }
            [9, 10].map(|offset| follower.is_caught_up(Offset(offset)))
        });
        for next in [10, 5] {
            let sent = submissions(&mut tasks);
            if overtaken == Some(next) {
                tasks.handle_wake(PLACEMENT.partition.0);
            }
            tasks.handle_reply(sent[0].request_id, Reply::Read(Ok(read_up_to(next))));
        }
        assert_eq!(outcomes(&mut tasks), [[false, overtaken.is_none()]]);
    }
}

#[test]
fn a_verdict_reaches_the_task_that_asked() {
    let mut tasks = Tasks::new(1, at(0));
    let id = tasks.spawn(ctx(), async |task| task.ask_driver(DriverRequest::Login(Proof::Absent)).await);
    assert_eq!(tasks.poll_done(), None);
    assert_eq!(tasks.poll_driver_request(), Some((id, DriverRequest::Login(Proof::Absent))));
    tasks.handle_driver_reply(id, DriverReply::Granted(ctx()));
    assert_eq!(tasks.poll_done(), Some((id, DriverReply::Granted(ctx()))));
}

#[test]
fn a_cancelled_task_leaves_only_its_commands_behind() {
    let mut tasks = Tasks::new(1, at(0));
    let id = tasks.spawn(ctx(), async |task| {
        let _pending = (task.ask(SHARD, read()), task.watch(1), task.sleep_until(100));
        task.ask_driver(DriverRequest::Visit).await
    });
    let sent = submissions(&mut tasks);
    tasks.handle_reply(sent[0].request_id, records(10));
    tasks.handle_driver_reply(id, DriverReply::Challenge(Secret::default()));
    tasks.cancel(id);
    assert_eq!((tasks.poll_done(), tasks.poll_timeout(), tasks.held_bytes(), tasks.count()), (None, None, 0, 0));
    let state = tasks.state.lock();
    assert!(state.asks.is_empty() && state.wave.is_empty() && state.watches.is_empty() && state.verdicts.is_empty());
    drop(state);

    let id = tasks.spawn(ctx(), async |task| {
        task.ask(SHARD, numbered(1)).await;
        task.ask_driver(DriverRequest::Visit).await
    });
    assert_eq!(tasks.poll_done(), None);
    tasks.cancel(id);
    assert_eq!(commands(&submissions(&mut tasks)), [numbered(1)]);
}

#[test]
fn commands_in_flight_yield_their_own_replies_in_the_order_of_arrival() {
    let mut tasks = Tasks::new(1, at(0));
    tasks.spawn(ctx(), async |task| {
        let mut abandoned = InFlight::new(&task);
        (0..2).for_each(|number| abandoned.send(number, SHARD, numbered(number)));
        let mut in_flight = InFlight::new(&task);
        (2..5).for_each(|number| in_flight.send(number, SHARD, numbered(number)));
        let mut order = Vec::new();
        while let Some((number, reply)) = in_flight.next_reply().await {
            assert_eq!(reply, Reply::Done(Ok(number)));
            order.push(number);
        }
        order
    });
    let sent = submissions(&mut tasks);
    assert_eq!(commands(&sent), [0, 1, 2, 3, 4].map(numbered));
    for number in [0, 4, 4, 2] {
        tasks.handle_reply(sent[number].request_id, Reply::Done(Ok(number as u64)));
    }
    assert_eq!(tasks.poll_done(), None);
    tasks.handle_reply(sent[3].request_id, Reply::Done(Ok(3)));
    assert_eq!(outcomes(&mut tasks), [[4, 2, 3]]);
    let state = tasks.state.lock();
    assert!(state.in_flight.is_empty() && state.arrived.is_empty(), "a dropped set leaves nothing behind");
}

#[test]
fn commands_beyond_the_window_leave_in_order_as_replies_arrive() {
    const WINDOW: u64 = in_flight::WINDOW as u64;
    let mut tasks = Tasks::new(1, at(0));
    tasks.spawn(ctx(), async |task| {
        let mut in_flight = InFlight::new(&task);
        (0..WINDOW + 2).for_each(|number| in_flight.send(number, SHARD, numbered(number)));
        let mut reply_count = 0;
        while in_flight.next_reply().await.is_some() {
            reply_count += 1;
        }
        reply_count
    });
    for numbers in [0..WINDOW, WINDOW..WINDOW + 2] {
        let sent = submissions(&mut tasks);
        assert_eq!(commands(&sent), Vec::from_iter(numbers.map(numbered)));
        sent.iter().for_each(|submission| tasks.handle_reply(submission.request_id, Reply::Done(Ok(0))));
    }
    assert_eq!(outcomes(&mut tasks), [WINDOW + 2]);
}

#[test]
fn a_working_set_ends_with_its_scope_or_task_and_only_a_large_one_is_refused() {
    for is_cancelled in [false, true] {
        let memory = Budget::new("", 0).open([127, 0, 0, 1].into(), "");
        let own = memory.clone();
        let mut tasks = Tasks::new(1, at(0));
        let id = tasks.spawn(ctx(), |task| async move {
            let working_set = WorkingSet::of(&task, &own);
            working_set.reserve(10, 100).unwrap();
            assert_eq!(working_set.reserve(1, SMALL_BYTES_MAX), Err(Exhausted));
            let scope = working_set.scope();
            working_set.reserve(5, 100).unwrap();
            assert_eq!(own.bytes(), 1500);
            drop(scope);
            task.watch(1).await;
        });
        assert_eq!((tasks.poll_done(), memory.bytes()), (None, 1000));
        if is_cancelled {
            tasks.cancel(id);
        }
        tasks.handle_wake(1);
        assert_eq!((tasks.poll_done().is_none(), memory.bytes()), (is_cancelled, 0));
    }
}
