// SPDX-License-Identifier: Apache-2.0
//! A copy that its target cannot take becomes a dead letter, blocks nothing, and can return.

use super::world::{Message, World, bodies, record, to_queue, to_topic, trigger};
use crate::definitions::{Destination, HOPS_MAX, Target, TransformText};
use kernel::api::check::VALIDATION;
use kernel::api::command::{Compaction, Origin, TopicSettings};
use kernel::api::queue::DeadLetter;
use kernel::api::queue::{Bind, BindTo, DeclareExchange, ExchangeSettings, Move, MoveTo, QueueSettings, Route};
use kernel::ledger::queue::{Overflow, Settings, SettleReason};
use kernel::routing::Kind;
use kernel::{Command, Reply};
use model::batch::{self, NewRecord, Numbering};
use model::fanout::FANOUT_MAX;
use model::{ShardId, TopicId};

const DEAD: &str = "trigger.t.dead";

fn limited(records_max: u64) -> QueueSettings {
    let ledger = Settings { records_max: Some(records_max), overflow: Overflow::Reject, ..Settings::default() };
    QueueSettings { ledger: ledger.into(), ..QueueSettings::default() }
}

fn world_with(targets: impl FnOnce(&mut World) -> Target) -> World {
    let mut world = World::new(2);
    world.add_topic("bus", 1, TopicSettings { batch_bytes_max: 16 << 20, ..TopicSettings::default() });
    world.add_queue("healthy", QueueSettings::default());
    let target = targets(&mut world);
    world.put(trigger("t", "bus", "{}", [target, to_queue("healthy")]));
    world
}

fn add_exchange(world: &mut World, name: &str, bound: impl IntoIterator<Item = BindTo>) -> Target {
    let id = TopicId([9; 16]);
    let settings = Some(ExchangeSettings::plain(Kind::Direct).into());
    let declare = DeclareExchange { id, name: name.into(), settings, by_policy: false, is_given: false };
    world.ask(ShardId::META, Command::DeclareExchange(declare));
    for destination in bound {
        let key = b"k"[..].into();
        let arguments = Default::default();
        world.change(Command::Bind(Bind { source: name.into(), destination, key, arguments }));
    }
    Target { to: Destination::Exchange { name: name.to_owned(), key: Some("k".to_owned()) }, transform: None }
}

fn delete_queue(world: &mut World, name: &str) {
    world.change(Command::DeleteQueue { name: name.into(), if_unused: false, if_empty: false });
}

/// Moves all dead letters as a redrive job does.
fn redrive(world: &mut World) {
    world.settle();
    let request = Move { queue: DEAD.into(), offsets: (0..12).collect(), to: MoveTo::Redrive("trigger.t".into()) };
    assert!(matches!(world.ask(ShardId::META, Command::Move(Box::new(request))), Reply::Moved(Ok(_))));
}

fn reasons(letters: &[Message]) -> Vec<&str> {
    letters.iter().map(|letter| &*letter.headers["trigger-error"]).collect()
}

#[test]
fn a_full_queue_takes_what_fits_and_a_redrive_brings_the_rest_once_through_any_crash() {
    for steps in 0..12 {
        let mut world = world_with(|world| {
            world.add_queue("small", limited(2));
            to_queue("small")
        });
        world.publish("bus", 0, ["1", "2", "3", "4", "5"]);
        assert_eq!(bodies(&world.take("small")), ["1", "2"]);
        let stats = world.status("t").stats;
        assert_eq!((stats.matched, stats.delivered, stats.dead), (5, 7, 3));
        redrive(&mut world);
        (0..steps).for_each(|_| _ = world.step());
        if steps % 2 == 0 {
            world.crash();
        } else {
            world.put(trigger("t", "bus", "{}", [to_queue("healthy"), to_queue("small")]));
        }
        world.settle();
        let letter = world.take_one(DEAD).unwrap();
        let death = &letter.deaths.unwrap().rows[0];
        assert_eq!((&*death.queue, death.why), ("trigger.t", SettleReason::Dropped));
        assert_eq!(bodies(&world.take("small")), ["3", "4"]);
        assert_eq!(bodies(&world.take("healthy")), ["1", "2", "3", "4", "5"]);
        assert!(world.take(DEAD).is_empty());
    }
}

#[test]
fn a_deleted_target_and_deleted_queues_of_the_trigger_block_nothing() {
    let mut world = world_with(|world| {
        world.add_topic("copy", 2, TopicSettings::default());
        to_topic("copy")
    });
    world.settle();
    world.ask(ShardId::META, Command::DeleteTopic { topic: world.topic("copy").id });
    [DEAD, "trigger.t"].iter().for_each(|name| delete_queue(&mut world, name));
    world.publish("bus", 0, ["1", "2"]);
    assert_eq!(bodies(&world.take("healthy")), ["1", "2"]);
    assert_eq!(world.status("t").stats.last_error.unwrap().1, "the topic copy does not exist");
    world.add_topic("copy", 1, TopicSettings::default());
    redrive(&mut world);
    world.pass(5_000);
    let copies = world.read("copy", 0);
    assert_eq!(bodies(&copies), ["1", "2"]);
    assert!(!copies[0].headers.contains_key("trigger-error"));
}

#[test]
fn a_topic_refuses_only_its_invalid_large_and_keyless_events() {
    let mut world = world_with(|world| {
        let stored = [(VALIDATION.into(), "full".into())].into();
        let compaction = Some(Compaction::default());
        world.add_topic(
            "strict",
            1,
            TopicSettings { stored, compaction, batch_bytes_max: 2_000, ..Default::default() },
        );
        to_topic("strict")
    });
    let keyed = |body: &str| NewRecord { key: Some("k".into()), ..record(body) };
    let records = [keyed("1"), keyed("bad"), keyed(&"x".repeat(2_000)), record("keyless"), keyed("2")];
    world.append("bus", 0, batch::build(&records, Numbering::NONE));
    world.pass(1_000);
    assert_eq!((bodies(&world.read("strict", 0)), world.take("healthy").len()), (vec!["1", "2"], 5));
    let letters = world.take(DEAD);
    let [invalid, large, keyless] = reasons(&letters)[..] else { panic!("{letters:?}") };
    assert_eq!(invalid, "the topic strict refuses the event: the value is bad");
    assert!(large.starts_with("the topic strict takes 2000 bytes"), "{large}");
    assert_eq!(keyless, "the topic strict is compacted, and the event has no key");
}

#[test]
fn a_failed_transform_keeps_the_event_and_a_redrive_applies_the_mended_transform() {
    let with_path = |path: &str| Target { transform: Some(TransformText::Path(path.to_owned())), ..to_queue("out") };
    let mut world = world_with(|world| {
        world.add_queue("out", QueueSettings::default());
        with_path("$.data")
    });
    world.publish("bus", 0, [format!(r#"{{"id":7,"padding":"{}"}}"#, "x".repeat(1 << 20))]);
    assert!(world.take("out").is_empty());
    assert!(world.status("t").stats.last_error.unwrap().1.starts_with("the transform failed"));
    world.put(trigger("t", "bus", "{}", [with_path("$.data.id")]));
    redrive(&mut world);
    assert_eq!(bodies(&world.take("out")), ["7"]);
}

#[test]
fn a_stranger_cannot_reach_a_target_through_the_queue_of_a_trigger() {
    let mut world = world_with(|_| to_queue("healthy"));
    let headers = [("trigger", "t"), ("trigger-target", "queue healthy"), ("trigger-target-index", "0")];
    let headers = headers.map(|(name, value)| (name.into(), Some(value.into()))).into();
    let batch = batch::build(&[NewRecord { headers, ..record("forged") }], Numbering::NONE);
    let route = Route::plain("".into(), vec!["trigger.t".into()], batch, Origin::COPIED);
    world.ask(ShardId::META, Command::Route(Box::new(route)));
    redrive(&mut world);
    assert!(world.take("healthy").is_empty());
    assert_eq!(reasons(&world.take(DEAD)), ["the message names no target of the trigger"]);
}

#[test]
fn an_event_that_no_frame_holds_for_all_bound_queues_becomes_a_dead_letter() {
    let mut world = world_with(|world| {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        names.iter().for_each(|name| world.add_queue(name, limited(10)));
        add_exchange(world, "wide", names.map(|name| BindTo::Queue(name.into())))
    });
    world.publish("bus", 0, ["1".to_owned(), "x".repeat(2 << 20), "2".to_owned()]);
    assert_eq!((bodies(&world.take("i")), world.take("healthy").len()), (vec!["1", "2"], 3));
    assert_eq!(reasons(&world.take(DEAD)), ["the exchange wide cannot take an event of this size"]);
}

#[test]
fn hops_end_a_circle_through_a_binding_and_a_circle_through_the_dead_letters() {
    let mut world = world_with(|world| add_exchange(world, "back", [BindTo::Queue("bus".into())]));
    let back = Target { to: Destination::Exchange { name: "back".into(), key: Some("k".into()) }, transform: None };
    world.put(trigger("t", "bus", "{}", [back]));
    world.publish("bus", 0, ["round"]);
    let copies = world.read("bus", 0).split_off(1);
    let hops = Vec::from_iter(copies.iter().map(|copy| copy.headers["ce_hops"].parse::<u32>().unwrap()));
    assert_eq!(hops, Vec::from_iter(1..HOPS_MAX));
    assert_eq!(reasons(&world.take(DEAD)), ["the event has reached 16 hops, and seems to go round in a circle"]);

    world.add_topic("trigger.u.dead", 1, TopicSettings::default());
    world.put(trigger("u", "trigger.u.dead", "{}", [to_queue("healthy")]));
    delete_queue(&mut world, "healthy");
    world.publish("trigger.u.dead", 0, ["round"]);
    assert_eq!(world.take("trigger.u.dead").len(), HOPS_MAX as usize);
}

/// An event that can become 100 copies, so that a test reaches the limit soon.
fn publish_nearly_spent(world: &mut World) {
    let fanout = (FANOUT_MAX / 100).to_string();
    let headers = vec![("ce_hops".into(), Some("1".into())), ("ce_fanout".into(), Some(fanout.into()))];
    world.append("bus", 0, batch::build(&[NewRecord { headers, ..record("round") }], Numbering::NONE));
}

/// A queue that passes each message on to the exchange at once.
fn overflowing_into(exchange: &str) -> QueueSettings {
    let ledger = Settings { records_max: Some(0), has_dead_letters: true, ..Settings::default() };
    let dead_letter = Some(DeadLetter { topic: exchange.into(), key: Some(b"k"[..].into()) });
    QueueSettings { ledger: ledger.into(), dead_letter, ..QueueSettings::default() }
}

#[test]
fn a_circle_that_triples_an_event_ends_at_the_limit_of_copies() {
    for way in ["targets", "triggers", "bindings", "dead letters"] {
        let mut world = World::new(1);
        let topics = if matches!(way, "targets" | "triggers") { &["bus"][..] } else { &["bus", "second", "third"] };
        topics.iter().for_each(|name| world.add_topic(name, 1, TopicSettings::default()));
        let back = add_exchange(&mut world, "back", topics.iter().map(|name| BindTo::Queue((*name).into())));
        world.add_queue("passing", overflowing_into("back"));
        let (names, targets) = match way {
            "targets" => (&["a"][..], vec![back; 3]),
            "dead letters" => (&["a", "b", "c"][..], vec![to_queue("passing")]),
            _ => (&["a", "b", "c"][..], vec![back]),
        };
        for (name, topic) in names.iter().zip(topics.iter().cycle()) {
            world.put(trigger(name, topic, "{}", targets.clone()));
        }
        publish_nearly_spent(&mut world);
        let letters = world.take("trigger.a.dead");
        assert_eq!(reasons(&letters)[0], "the event would multiply into more than 10000 copies", "{way}");
        assert_eq!(world.read("bus", 0).len(), 121 + usize::from(topics.len() > 1), "{way}");
    }
}

#[test]
fn a_user_with_many_triggers_spends_only_its_own_part_of_the_copies() {
    let mut world = world_with(|_| to_queue("healthy"));
    world.add_queue("eves", QueueSettings::default());
    world.set_user("eve", Some([".*"; 3]));
    for number in 0..25 {
        world.as_user("eve", |world| world.put(trigger(&number.to_string(), "bus", "{}", vec![to_queue("eves"); 5])));
    }
    publish_nearly_spent(&mut world);
    assert_eq!((world.take("healthy").len(), world.take("eves").len()), (2, 0));
}

#[test]
fn a_redrive_sends_an_undecided_event_only_once_the_pattern_matches() {
    let mut world = world_with(|_| to_queue("healthy"));
    let zeros = "0,".repeat(70_000);
    let late = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","hops":99,"data":{"tenant":"a","x":1e999}}"#;
    let mut late = record(late);
    late.headers.push(("content-type".into(), Some("application/cloudevents+json".into())));
    let events = [record(&format!(r#"{{"tenant":"a","x":[{zeros}0]}}"#)), record(r#"{"tenant":"a","x":1e999}"#), late];
    let of_tenant = r#"{"data":{"tenant":["b"]}}"#;
    world.put(trigger("t", "bus", of_tenant, [to_queue("healthy")]));
    world.append("bus", 0, batch::build(&events, Numbering::NONE));
    world.settle();
    for (pattern, count) in [(of_tenant, 0), (r#"{"type":["other"]}"#, 0), (of_tenant, 0), ("{}", 3)] {
        world.put(trigger("t", "bus", pattern, [to_queue("healthy")]));
        redrive(&mut world);
        assert_eq!(world.take("healthy").len(), count, "{pattern}");
    }
}
