// SPDX-License-Identifier: Apache-2.0
//! The rights, the bounds and the end of triggers and webhooks.

use super::world::{World, bodies, to_queue, to_topic, trigger};
use crate::definitions::{Cause, Destination, Kind, Sealed, Target, Webhook};
use crate::requests::{Delete, DescribeTrigger, DescribeWebhook, EventsError, Follow, ListTriggers, Purge};
use crate::requests::{PutWebhook, Resume, Rotate, SetOwner};
use kernel::Command;
use kernel::api::command::TopicSettings;
use kernel::api::queue::{Lifetime, QueueSettings};
use kernel::auth::Principal;
use model::ShardId;

/// Exactly the rights of a trigger `t` from `bus` to `out`.
const LEAST: [&str; 3] = [r"^trigger\.t(\.dead)?$", "^out$", "^bus$"];

fn world() -> World {
    let mut world = World::new(1);
    ["bus", "next", "last"].iter().for_each(|name| world.add_topic(name, 1, TopicSettings::default()));
    world.add_queue("out", QueueSettings::default());
    world
}

fn put_webhook(webhook: Webhook, headers: Option<Vec<(String, Sealed)>>) -> PutWebhook {
    PutWebhook { webhook, secret: Sealed("s".into()), replaces_secret: false, headers, may_change: true }
}

fn take_over(world: &mut World, user: &str, kind: Kind, name: &str) {
    world.as_user(user, |world| world.request(&SetOwner { kind, name: name.into(), user: None })).unwrap();
}

fn refusal<T>(outcome: Result<T, EventsError>) -> String {
    outcome.err().expect("a refusal").to_string()
}

#[test]
fn a_trigger_needs_each_of_its_rights_and_pauses_without_them() {
    let mut world = world();
    let put = |world: &mut World| world.try_put(trigger("t", "bus", "{}", [to_queue("out")]));
    for (index, missing) in ["configure queue trigger.t", "write queue out", "read topic bus"].iter().enumerate() {
        let mut rights = LEAST;
        rights[index] = "^$";
        world.set_user("ann", Some(rights));
        assert!(refusal(world.as_user("ann", put)).ends_with(missing));
    }
    world.set_user("ann", Some(LEAST));
    assert!(world.as_user("ann", put).unwrap().is_created);
    world.publish("bus", 0, ["1"]);
    world.settle();
    world.set_user("ann", Some([LEAST[0], "^$", LEAST[2]]));
    world.publish("bus", 0, ["2"]);
    assert_eq!(bodies(&world.take("out")), ["1"]);
    let pause = world.as_user("ann", |world| world.status("t")).status.pause.unwrap();
    assert_eq!((pause.cause, &*pause.reason), (Cause::Rights, "the owner ann lacks the right to write queue out"));
    world.set_user("ann", Some(LEAST));
    assert_eq!(bodies(&world.take("out")), ["2"]);

    world.set_user("bob", Some(["^b$"; 3]));
    world.as_user("bob", |world| {
        assert!(world.request(&ListTriggers::default()).unwrap().rows.is_empty());
        for name in ["t", "absent"] {
            assert!(matches!(world.request(&DescribeTrigger(name.into())), Err(EventsError::Denied(_))));
            assert!(matches!(world.request(&Delete(Kind::Trigger, name.into())), Err(EventsError::Denied(_))));
        }
        assert!(matches!(world.request(&Purge), Err(EventsError::Denied(_))));
        assert!(matches!(world.request(&Follow { kind: Kind::Webhook, is_first: true }), Err(EventsError::Denied(_))));
    });
}

#[test]
fn a_queue_is_no_way_around_a_limit_on_the_keys_of_its_topic() {
    let mut world = world();
    world.set_user("ann", Some(LEAST));
    world.limit_keys("ann", "out", "^own$");
    let put = |world: &mut World| world.try_put(trigger("t", "bus", "{}", [to_queue("out")]));
    assert!(refusal(world.as_user("ann", put)).ends_with("write queue out"));
}

#[test]
fn a_new_user_inherits_no_trigger_from_a_deleted_user_of_the_same_name() {
    let mut world = world();
    world.set_user("ann", Some(LEAST));
    world.as_user("ann", |world| world.put(trigger("t", "bus", "{}", [to_queue("out")])));
    world.set_user("ann", None);
    world.set_user("ann", Some(LEAST));
    world.publish("bus", 0, ["1"]);
    world.settle();
    world.crash();
    assert!(world.take("out").is_empty());
    assert_eq!(world.status("t").status.pause.unwrap().cause, Cause::OwnerDeleted);
    world.set_user("bob", Some(LEAST));
    assert!(refusal(world.request(&Resume(Kind::Trigger, "t".into()))).contains("the owner ann was deleted"));
    let put = |world: &mut World| world.try_put(trigger("t", "bus", "{}", [to_queue("out")]));
    assert!(refusal(world.as_user("ann", put)).contains("the owner ann was deleted"));
    take_over(&mut world, "bob", Kind::Trigger, "t");
    assert_eq!(bodies(&world.take("out")), ["1"]);
    assert_eq!(world.status("t").status.owner.user.as_deref(), Some("bob"));
}

#[test]
fn a_refused_trigger_names_its_violation_and_leaves_no_queue() {
    let mut world = world();
    world.put(trigger("first", "bus", "{}", [to_topic("next")]));
    world.put(trigger("second", "next", "{}", [to_topic("last")]));
    world.add_queue("trigger.taken", QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() });
    world.add_topic("webhook.w", 1, TopicSettings::default());
    world.request(&put_webhook(Webhook::new("w", "https://a.example"), None)).unwrap();
    let to = |to| Target { to, transform: None };
    let exchange = |name: &str| to(Destination::Exchange { name: name.into(), key: None });
    let cases = [
        (trigger("t", "last", "{}", [to_topic("bus")]), "the target bus leads back to the topic last"),
        (trigger("t", "bus", "{}", [exchange("bus")]), "forms a circle"),
        (trigger("t", "webhook.w", "{}", [to(Destination::Webhook("w".into()))]), "forms a circle"),
        (trigger("t", "bus", "{}", [to_queue("none")]), "the queue none does not exist"),
        (trigger("t", "bus", "{}", [to_topic("none")]), "the topic none does not exist"),
        (trigger("t", "bus", "{}", [exchange("none")]), "the exchange none does not exist"),
        (trigger("t", "bus", "{}", [to(Destination::Webhook("none".into()))]), "the webhook none does not exist"),
        (trigger("t", "bus", "{}", []), "1 to 5 targets"),
        (trigger("t", "bus", "[", [to_queue("out")]), "pattern"),
        (trigger("t.dead", "bus", "{}", [to_queue("out")]), "must not end in .dead"),
        (trigger("taken", "bus", "{}", [to_queue("out")]), "is not durable"),
        (trigger("first", "last", "{}", [to_queue("out")]), "keeps its topic"),
    ];
    for (trigger, words) in cases {
        let text = refusal(world.try_put(trigger));
        assert!(text.contains(words), "{text}");
    }
    assert!(!world.has_queue("trigger.t.dead") && !world.has_queue("trigger.taken.dead"));
    world.routers.clear();
    (0..240).for_each(|it| world.put(trigger(&it.to_string(), "last", "{}", [to_queue("out")])));
    let put = |world: &mut World| world.try_put(trigger("t", "last", "{}", [to_queue("out")]));
    assert_eq!(refusal(put(&mut world)), "the user holds 240 of the 300 triggers of a topic, which is its share");
    world.set_user("ann", Some([".*"; 3]));
    world.as_user("ann", put).unwrap();
}

#[test]
fn one_user_cannot_take_all_webhooks_of_a_namespace() {
    let mut world = world();
    world.routers.clear();
    let put =
        |world: &mut World, name: &str| world.request(&put_webhook(Webhook::new(name, "https://a.example"), None));
    let text = (0..2_000).find_map(|it| put(&mut world, &it.to_string()).err()).unwrap().to_string();
    assert_eq!(text, "the user holds 1600 of the 2000 webhooks of a namespace, which is its share");
    world.set_user("ann", Some([".*"; 3]));
    world.as_user("ann", |world| put(world, "w")).unwrap();
}

#[test]
fn a_deleted_topic_stops_its_triggers_across_a_crash_and_a_deleted_namespace_leaves_nothing() {
    let mut world = world();
    world.put(trigger("t", "bus", "{}", [to_queue("out")]));
    world.put(trigger("u", "next", "{}", [to_queue("out")]));
    world.request(&put_webhook(Webhook::new("w", "https://a.example"), None)).unwrap();
    world.publish("bus", 0, ["1"]);
    world.settle();
    world.ask(ShardId::META, Command::DeleteTopic { topic: world.topic("bus").id });
    world.crash();
    world.settle();
    assert_eq!(world.request(&DescribeTrigger("t".into())).unwrap().status.pause.unwrap().cause, Cause::Topic);
    assert!(world.has_queue("trigger.t") && world.has_queue("trigger.t.dead") && world.has_queue("trigger.u"));
    world.ctx.principal = Principal::System;
    world.request(&Purge).unwrap();
    world.pass(10_000);
    assert!(!world.has_queue("trigger.u") && !world.has_queue("webhook.w.dead"));
    assert_eq!((world.pair_count(), world.routers[0].poll_timeout()), (0, None));
}

#[test]
fn a_webhook_has_its_queues_and_keeps_its_secrets_through_changes() {
    let mut world = world();
    let webhook = Webhook::new("w", "https://a.example");
    let headers = Some(vec![("authorization".to_owned(), Sealed("h".into()))]);
    assert!(world.request(&put_webhook(webhook.clone(), headers)).unwrap().is_created);
    world.put(trigger("t", "bus", "{}", [Target { to: Destination::Webhook("w".into()), transform: None }]));
    world.request(&Rotate { name: "w".into(), secret: Sealed("new".into()), overlap_ms: 1_000 }).unwrap();
    world.request(&put_webhook(Webhook { queue_bytes_max: 3, ..webhook }, None)).unwrap();
    world.crash();
    world.settle();
    world.publish("bus", 0, ["12", "34"]);
    assert_eq!((bodies(&world.take("webhook.w")), bodies(&world.take("trigger.t.dead"))), (vec!["12"], vec!["34"]));
    let status = world.request(&DescribeWebhook("w".into())).unwrap();
    assert_eq!(status.header_names, ["authorization"]);
    assert!(status.previous_secret_until_ms.is_some());
}

#[test]
fn headers_follow_a_webhook_to_another_url_only_for_the_user_who_gave_them() {
    let mut world = world();
    ["ann", "eve"].iter().for_each(|name| world.set_user(name, Some([".*"; 3])));
    let put = |world: &mut World, user, url, headers| {
        world.as_user(user, |world| world.request(&put_webhook(Webhook::new("w", url), headers)))
    };
    put(&mut world, "ann", "https://a.example", Some(vec![("authorization".to_owned(), Sealed("h".into()))])).unwrap();
    take_over(&mut world, "eve", Kind::Webhook, "w");
    put(&mut world, "eve", "https://a.example", None).unwrap();
    assert!(refusal(put(&mut world, "eve", "https://eve.example", None)).starts_with("only the user who gave"));
    take_over(&mut world, "ann", Kind::Webhook, "w");
    put(&mut world, "ann", "https://b.example", None).unwrap();
    world.set_user("ann", None);
    world.set_user("ann", Some([".*"; 3]));
    world.settle();
    assert!(refusal(put(&mut world, "ann", "https://c.example", None)).starts_with("only the user who gave"));
}
