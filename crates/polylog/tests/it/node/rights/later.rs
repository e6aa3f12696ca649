// SPDX-License-Identifier: Apache-2.0
//! A denial stops every publish that its user asked the broker to make later, also across a crash.
//!
//! The user `denied` asks first, and `kept` asks for the same afterwards. Equal delays keep their order, so the
//! messages of `kept` mark the place where the others must have arrived. `kept` only loses its grant.

use super::copies::{call, mqtt_login, must};
use super::{add_user, administer, amqp, create, grant, start};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use head_amqp::wire::methods::{TxCommit, TxSelect};
use head_rocketmq::ids::physical_offset_in;
use serde_json::json;
use std::time::{Duration, Instant};

/// A way by its name. The function takes the user, the text that marks the message, and the delay in seconds.
type Way = (&'static str, fn(&Node, &str, &str, u64));

const WAYS: [Way; 5] = [
    ("amqp-delay", |node, user, mark, delay_s| {
        let mut client = amqp::connect(node, user);
        amqp::publish(&mut client, "cards-later", mark, &json!({ "x-delay": delay_s * 1000 }));
        assert_eq!(amqp::verdict(client.hear()), Ok(true));
    }),
    ("rocketmq-delay", |node, user, mark, delay_s| {
        must(node, user, &format!("10 topic=cards properties=TIMER_DELAY_SEC^A{delay_s} {{{mark}}}"));
    }),
    ("rocketmq-retry", |node, user, mark, delay_s| {
        let properties = format!("RETRY_TOPIC^Acards^BTIMER_DELAY_SEC^A{delay_s}");
        must(node, user, &format!("10 topic=%RETRY%own-group properties={properties} {{{mark}}}"));
    }),
    ("mqtt-delay", |node, user, mark, delay_s| {
        MqttClient::connect(node, &mqtt_login(user)).ask(&format!("publish $delayed/{delay_s}/t {mark} qos=1 id=1"));
    }),
    ("mqtt-will", |node, user, mark, delay_s| {
        let will = format!("will={user}:{mark} will-retain will.delay={delay_s}");
        let mut client = MqttClient::connect(node, &format!("id={user} durable {} {will}", mqtt_login(user)));
        assert_eq!(client.ask("disconnect 04"), "closed");
    }),
];

fn prepare() -> (TestDir, Node) {
    let (dir, node) = start();
    for (kind, name) in [("topic", "cards"), ("delayed", "cards-later")] {
        create(&node, kind, name);
    }
    administer(&node, r##"POST /v1/exchanges/cards-later/bindings {"destination":"cards","key":"#"}"##);
    administer(&node, r##"POST /v1/mqtt/recordings {"filter":"#","topic":"devices"}"##);
    for user in ["denied", "kept"] {
        add_user(&node, user);
        grant(&node, user, "permission .* .* .* %2F");
    }
    (dir, node)
}

fn deny(node: &Node) {
    grant(node, "denied", "deny write topic prefix=cards");
    grant(node, "*", "deny write topic name=amq.topic keys={username}.never");
    grant(node, "denied", "deny write topic name=amq.topic source=127.0.0.0/8");
    administer(node, "DELETE /v1/permissions/kept");
}

fn records(node: &Node, topics: &[&str]) -> String {
    topics.iter().map(|topic| administer(node, &format!("GET /v1/topics/{topic}/records")).to_string()).collect()
}

/// The event between the denial and the end of the delay.
#[derive(Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    Crash,
    UsersDeleted,
    /// Like `UsersDeleted`, with the tag `disabled` in place of the denial.
    DisabledUserDeleted,
}

fn stops_delayed_publishes(meanwhile: Meanwhile) {
    // A busy machine may need longer than the delay to add the denial. The attempt then proves nothing.
    let attempt = |delay_s: u64| {
        let (dir, node) = prepare();
        let began = Instant::now();
        for user in ["denied", "kept"] {
            WAYS.iter().for_each(|(way, ask)| ask(&node, user, &format!("{way}-{user}"), delay_s));
        }
        match meanwhile {
            Meanwhile::DisabledUserDeleted => grant(&node, "denied", "tag disabled"),
            _ => deny(&node),
        }
        if matches!(meanwhile, Meanwhile::UsersDeleted | Meanwhile::DisabledUserDeleted) {
            administer(&node, "DELETE /v1/users/denied");
            administer(&node, "DELETE /v1/users/kept");
        }
        let delay = Duration::from_secs(delay_s);
        (began.elapsed() < delay).then(|| (dir, node, Instant::now() + delay))
    };
    let (dir, mut node, due) = [2, 10, 40].into_iter().find_map(attempt).unwrap();
    if meanwhile == Meanwhile::Crash {
        node.kill();
        // The messages are overdue at the start, before the shard knows the rules.
        until(|| Instant::now() > due);
        node = Node::start(&dir.data());
    }
    let stored = || records(&node, &["cards", "devices", "%25RETRY%25own-group"]);
    until(|| WAYS.iter().all(|(way, _)| stored().contains(&format!("{way}-kept"))));
    let stored = stored();
    let passed: Vec<_> = WAYS.iter().map(|way| way.0).filter(|way| stored.contains(&format!("{way}-denied"))).collect();
    assert!(passed.is_empty(), "{passed:?}");
    let mut reader = MqttClient::connect(&node, "");
    reader.ask("subscribe 1 denied:0 kept:0");
    assert!(reader.hear().contains("mqtt-will-kept"), "a stopped will is not retained");
}

#[test]
fn a_denial_stops_delayed_messages_and_wills() {
    stops_delayed_publishes(Meanwhile::Nothing);
}

#[test]
fn a_denial_stops_the_messages_that_fell_due_during_a_crash() {
    stops_delayed_publishes(Meanwhile::Crash);
}

#[test]
fn a_denial_stops_delayed_messages_and_wills_after_the_deletion_of_its_user() {
    stops_delayed_publishes(Meanwhile::UsersDeleted);
}

#[test]
fn the_deletion_of_a_disabled_user_releases_no_delayed_message_or_will() {
    stops_delayed_publishes(Meanwhile::DisabledUserDeleted);
}

#[test]
fn a_denial_stops_open_transactions_whoever_commits() {
    let (dir, mut node) = prepare();
    let halves = ["denied", "kept"].map(|user| {
        let half = format!("10 topic=cards properties=TRAN_MSG^Atrue^BPGROUP^Ap^BUNIQ_KEY^A{user} {{half-{user}}}");
        (user, physical_offset_in(must(&node, user, &half).fields.get("msgId").unwrap()).unwrap())
    });
    let mut client = amqp::connect(&node, "denied");
    client.ask(1, TxSelect::default());
    amqp::send(&mut client, "cards", "amqp-denied", &json!({}));
    client.declare("own-barrier");
    deny(&node);
    client.say(1, TxCommit::default());
    assert_eq!(amqp::verdict(client.hear()), Ok(false));
    node.kill();
    let node = Node::start(&dir.data());
    for (id, number) in halves {
        call(&node, "", &format!("37 commitOrRollback=8 transactionId={id} commitLogOffset={number}"));
    }
    let stored = records(&node, &["cards"]);
    assert!(stored.contains("half-kept") && !stored.contains("denied"), "{stored}");
}
