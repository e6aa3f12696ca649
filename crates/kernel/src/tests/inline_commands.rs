// SPDX-License-Identifier: Apache-2.0
//! Decisions that act, delays and recalls on any topic, source names, and two-step acknowledgements.

use super::client::{WRITER, ask_as, batch, binding, exchange, queue, route, send, topic};
use super::queue_leases::{ruled, to};
use super::system::{System, ctx};
use crate::api::command::{Command, Ctx, Origin};
use crate::api::coordinator::StateStore;
use crate::api::queue::{Atomic, Bind, FailedRoute, Handshake, QueueError, QueueSettings, Recall, Route, RouteFailure};
use crate::api::reply::Reply;
use crate::auth::Principal;
use crate::ledger::queue::{Overflow, Settings};
use crate::routing::{Arguments, BindError};
use crate::tables::recalls::{RECALLS, Recalls};
use model::batch::{NewRecord, Numbering};
use model::{NamespaceId, ShardId};

/// A topic `t` of three partitions, bound to a queue `q`.
fn bound() -> System {
    let mut system = System::new(1, 1 << 26);
    system.call_all([topic("t", 3), queue("q", QueueSettings::default()), Command::Bind(binding("t", "q"))]);
    system
}

fn large(bytes: usize) -> Command {
    send(Route { batch: batch(&"x".repeat(bytes / 2)), ..route("", "q") })
}

fn delayed(id: &str, delay_ms: u64) -> Command {
    let route = route("t", id);
    let id = Some(id.to_string().into());
    send(Route { delay_ms: Some(delay_ms), insists_on_delay: true, partition: Some(2), id, ..route })
}

fn recall(id: &str, due_ms: u64) -> Command {
    Command::Recall(Recall { topic: "t".into(), id: id.to_string().into(), due_ms })
}

#[test]
fn a_crash_keeps_pairs_acts_and_follow_up_pairs_together_or_not_at_all() {
    for frames_kept in [0, 1] {
        let mut system = bound();
        system.call_all([queue("old", QueueSettings::default())]);
        system.hold_wal = true;
        // The delete is a nested group, and the records exceed the size at which frames usually close.
        let delete = Command::DeleteQueue { name: "old".into(), if_unused: false, if_empty: false };
        assert_eq!(system.decide(&ctx(1), [delete, large(800_000), large(800_000)]), None);
        system.hold_wal = false;
        system.crash(frames_kept);
        let pairs = ["decided", "acted"].map(|key| system.counter().get(&key.into()).is_some());
        assert_eq!((pairs, system.take_all("q").len()), ([frames_kept == 1; 2], 2 * frames_kept));
    }
}

#[test]
fn a_coordinator_learns_why_an_act_is_refused() {
    let mut system = bound();
    let nobody = Principal::with_rules("nobody", []);
    system.decide(&Ctx { principal: nobody, ..ctx(1) }, [send(route("t", "a"))]);
    system.decide(&Ctx { namespace: NamespaceId(9), ..ctx(1) }, [send(route("t", "a"))]);
    let beyond = send(Route { partition: Some(3), ..route("t", "a") });
    system.decide(&ctx(1), [beyond, topic("u", 1), large(9 << 20), large(9 << 20)]);
    let results = &system.counter().results[..];
    assert!(
        matches!(
            results,
            [
                Reply::Routed(Err(QueueError::Denied { .. })),
                Reply::Routed(Err(QueueError::NotOwner)),
                Reply::Routed(Err(QueueError::NoTopic)),
                Reply::Done(Err(QueueError::Unsupported)),
                Reply::Routed(Ok(_)),
                Reply::Routed(Err(QueueError::Overloaded { .. })),
            ]
        ),
        "{results:?}"
    );
    assert_eq!(system.take_all("q").len(), 1);
}

#[test]
fn an_atomic_act_stores_all_routes_or_names_each_route_that_fails() {
    let mut system = bound();
    let two = ruled(Settings { records_max: Some(2), overflow: Overflow::Reject, ..Settings::default() });
    system.call_all([queue("two", two), exchange("unbound")]);
    let atomic = |routes: &[Route]| Command::Atomic(Box::new(Atomic { routes: routes.to_vec(), settles: Vec::new() }));
    let sound = [route("t", "a"), to("two", "b"), route("unbound", "c"), to("two", "d")];
    let failing = [to("two", "e"), to("none", "f"), route("none", "g")];
    system.decide(&ctx(1), [atomic(&[&sound[..], &failing[..]].concat())]);
    let errors = [QueueError::NoQueue, QueueError::NoTopic].map(RouteFailure::Error);
    let whys = [RouteFailure::Full { fitting_count: 0 }].into_iter().chain(errors);
    let failed = (4..).zip(whys).map(|(index, why)| FailedRoute { index, why }).collect();
    assert_eq!(system.counter().results, [Reply::Uncommitted(failed)]);
    assert!(system.take_all("q").is_empty() && system.take_all("two").is_empty());
    system.decide(&ctx(1), [atomic(&sound)]);
    assert!(matches!(&system.counter().results[1], Reply::Committed(Ok(routed)) if routed.len() == 4));
    system.crash(0);
    assert_eq!([system.take_all("q"), system.take_all("two")].concat(), ["a", "b", "d"]);
}

#[test]
fn neither_one_user_nor_the_long_delays_take_all_short_delays_of_a_namespace() {
    let mut system = bound();
    let record = NewRecord { timestamp_ms: 0, key: None, value: Some("x".into()), headers: Vec::new() };
    let batch = model::batch::build(&vec![record; 100], Numbering::NONE);
    let accepted_count = |system: &mut System, user, delay_ms| {
        let ctx = Ctx { principal: Principal::trusted(user), ..ctx(1) };
        let route = Route { delay_ms: Some(delay_ms), insists_on_delay: true, batch: batch.clone(), ..route("", "q") };
        let replies = (0..60).map(|_| ask_as(system, &ctx, ShardId(0), send(route.clone())));
        100 * replies.filter(|reply| matches!(reply, Reply::Routed(Ok(_)))).count()
    };
    assert_eq!(["eve", "ann"].map(|user| accepted_count(&mut system, user, 100)), [4_000, 800]);
    // The interval queue of the long delays opens 2 s before they are due.
    system.advance(4_000 - system.now.wall_ms % 2_000);
    assert_eq!(accepted_count(&mut system, "eve", 10_000), 6_000);
    system.advance(9_000);
    assert_eq!(accepted_count(&mut system, "ann", 100), 800);
}

#[test]
fn a_delayed_record_reaches_its_chosen_partition_unless_it_was_recalled() {
    for delay_ms in [100, 60_000] {
        let mut system = bound();
        let due_ms = system.now.wall_ms + delay_ms;
        system.call_all([delayed("kept", delay_ms), delayed("reused", delay_ms), recall("reused", due_ms)]);
        system.checkpoint();
        system.advance(10);
        system.call_all([delayed("gone", delay_ms), recall("gone", due_ms + 10), delayed("reused", delay_ms)]);
        system.crash(0);
        system.advance(delay_ms - 11);
        assert!(system.read_all("t", 2).is_empty());
        system.advance(20);
        assert_eq!(system.read_all("t", 2), ["kept", "reused"]);
        assert_eq!(system.take_all("q"), ["kept", "reused"]);
    }
}

#[test]
fn a_recall_is_forgotten_only_after_an_overdue_backlog_has_left() {
    let mut system = bound();
    let due_ms = system.now.wall_ms + 60_000;
    system.call_all([delayed("gone", 60_000), recall("gone", due_ms)]);
    system.checkpoint();
    system.pump();
    system.now.wall_ms += 7 * 24 * 60 * 60 * 1000;
    system.hold_blobs = true;
    system.crash(0);
    for recalls in [2, 1] {
        system.call_all([recall("other", u64::MAX)]);
        let state = system.members[0].shard.journal().state();
        assert_eq!(state.machine::<Recalls>(RECALLS).expect("recalls").oldest().count(), recalls);
        system.hold_blobs = false;
        system.advance(10);
    }
    assert!(system.read_all("t", 2).is_empty());
}

#[test]
fn a_delivery_names_its_topic_if_a_log_or_another_head_wrote_the_record() {
    let mut system = bound();
    let reader = Origin::of_head(8);
    let arguments = Arguments { reader: Some(reader), ..Arguments::default() };
    system.call_all([exchange("r"), Command::Bind(Bind { arguments, ..binding("r", "q") })]);
    system.crash(0);
    system.append("t", 0, "a");
    system.call_all([send(route("r", "b")), send(Route { origin: reader, ..route("r", "c") })]);
    for expected in [(Some("t"), WRITER), (Some("r"), WRITER), (None, reader)] {
        let delivery = system.take_from("q", true).expect("a record");
        assert_eq!((delivery.topic.as_deref(), delivery.origin), expected);
    }
}

#[test]
fn a_received_record_is_listed_and_never_redelivered_until_it_is_completed() {
    let mut system = bound();
    system.call_all(["a", "b", "c"].map(|text| send(route("t", text))));
    let leases = [(); 3].map(|()| system.take_from("q", false).expect("a record").lease);
    let step = |received: &[_], completed: &[u64]| {
        let received = received.to_vec();
        let completed = completed.to_vec();
        Command::Handshake(Box::new(Handshake { queue: "q".into(), received, completed, lists: true }))
    };
    assert_eq!(system.call(step(&leases[..2], &[2])), Reply::Received(Ok(vec![0, 1])));
    system.crash(0);
    assert_eq!(system.take_all("q"), ["c"]);
    assert_eq!(system.call(step(&[], &[0, 0])), Reply::Received(Ok(vec![1])));
    system.crash(0);
    assert_eq!(system.call(step(&[], &[])), Reply::Received(Ok(vec![1])));
}

#[test]
fn a_pattern_may_be_long_but_not_deep() {
    let mut system = bound();
    let bind = |key: &str| Command::Bind(Bind { key: key.as_bytes().into(), ..binding("r", "q") });
    let longest = vec!["x".repeat(255); 256].join(".");
    system.call_all([exchange("r"), bind(&longest)]);
    system.crash(0);
    system.call_all([send(route("r", &longest))]);
    assert_eq!(system.take_all("q").len(), 1);
    for key in [longest + "x", "*.".repeat(256)] {
        let refusal = QueueError::Bind(BindError::KeyTooLong { bytes_max: 65_535 });
        assert_eq!(system.call(bind(&key)), Reply::Done(Err(refusal)));
    }
}
