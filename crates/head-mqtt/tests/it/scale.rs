// SPDX-License-Identifier: Apache-2.0
//! Large numbers and hostile clients: memory stays bounded, and other clients are unharmed.

use crate::rig::Rig;
use contract::memory::Budget;
use contract::{Head, Session};
use head_mqtt::{Connection, Mqtt, Settings};
use kernel::api::queue::DeclareQueue;
use kernel::{Command, Reply};

fn rig(clients: &[&str]) -> Rig {
    let mut rig = Rig::new(5, Settings::default());
    for options in clients {
        assert!(rig.ask(&options[..1], &format!("connect id={options}"))[0].starts_with("connack 00"));
    }
    rig
}

fn many(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(line).collect::<Vec<_>>().join(";")
}

fn backlog(rig: &mut Rig, client: &str) -> u64 {
    let look = DeclareQueue { name: head_mqtt::topic::session_queue(client), settings: None, by_policy: false };
    let Reply::Queue(Ok(queue)) = rig.operate(Command::DeclareQueue(look)) else { panic!("no queue") };
    queue.ready
}

/// Acknowledges up to `rounds` windows of QoS 1 messages, and returns their topics.
fn drain(rig: &mut Rig, client: &str, rounds: usize) -> Vec<String> {
    let mut topics = Vec::new();
    for _ in 0..rounds {
        rig.wait(1);
        let mut acks = vec!["pingreq".to_owned()];
        for line in rig.take(client) {
            if let ["publish", topic, _, _, id, ..] = line.split(' ').collect::<Vec<_>>()[..] {
                topics.push(topic.to_owned());
                acks.push(format!("puback {}", &id[3..]));
            }
        }
        rig.send(client, &acks.join(";"));
        assert!(backlog(rig, client) < 1_000, "the queue holds about one page");
    }
    topics
}

#[test]
fn a_connection_is_small() {
    assert!(size_of::<Connection>() <= 720, "{} bytes", size_of::<Connection>());
}

#[test]
fn retained_messages_come_at_the_subscribers_pace_and_continue_after_a_crash() {
    let mut rig = rig(&["p", "s durable receive-max=100"]);
    rig.ask("p", &many(3_000, |number| format!("publish t/{number:04} x retain qos=1 id={}", number + 1)));
    rig.send("s", "subscribe 1 #:1");
    let mut topics = drain(&mut rig, "s", 12);
    assert!((1..3_000).contains(&topics.len()));
    rig.crash();
    rig.take("s");
    rig.send("s", "connect id=s durable receive-max=100");
    topics.extend(drain(&mut rig, "s", 40));
    assert_eq!(topics, (0..3_000).map(|number| format!("t/{number:04}")).collect::<Vec<_>>());
}

#[test]
fn a_replay_pauses_between_pages_even_for_a_fast_reader() {
    let mut rig = rig(&["p", "s"]);
    rig.ask("p", &many(3_000, |number| format!("publish t/{number:04} x retain")));
    let at_once = rig.ask("s", "subscribe 1 #:0").len() - 1;
    assert!(at_once <= 1_024, "{at_once}");
    rig.wait(10);
    assert_eq!(at_once + rig.take("s").len(), 3_000);
}

#[test]
fn a_subscriber_that_never_reads_loses_its_newest_qos_0_messages_and_harms_nobody() {
    let mut rig = Rig::new(5, Settings { queue_messages_max: Some(1_000), ..Settings::default() });
    for name in ["slow", "fast"] {
        rig.ask(name, &format!("connect id={name}; subscribe 1 t:0"));
    }
    rig.client("slow").reads = false;
    for _ in 0..30 {
        assert_eq!(rig.ask("fast", &many(100, |_| "publish t x^1000".to_owned())).len(), 100);
    }
    assert!(rig.client("slow").connection.held_bytes() < 400_000);
    assert_eq!(backlog(&mut rig, "slow"), 991, "the next batch would exceed the limit");
    assert!(rig.ask("next", "connect id=slow")[0].starts_with("connack 00"), "a take-over needs no reader");
}

#[test]
fn a_client_that_never_reads_its_answers_is_not_read() {
    let mut rig = rig(&["a"]);
    rig.client("a").reads = false;
    rig.send_bytes("a", &[0xc0, 0].repeat(100_000));
    assert!(rig.client("a").connection.held_bytes() < 140_000);
    rig.client("a").reads = true;
    assert_eq!(rig.ask("a", "pingreq").len(), 100_001);
}

#[test]
fn a_storm_of_wills_reaches_the_subscriber_once_each() {
    let mut rig = Rig::new(5, Settings { queue_qos0: true, ..Settings::default() });
    rig.ask("s", "connect id=s durable; subscribe 1 gone/+:0");
    let names: Vec<String> = (0..10_000).map(|number| format!("{number:05}")).collect();
    names.iter().for_each(|name| rig.send(name, &format!("connect id={name} will=gone/{name}:x")));
    names[..5_000].iter().for_each(|name| rig.cut(name));
    rig.run();
    rig.crash();
    let mut heard = rig.ask("s", "connect id=s durable");
    assert!(heard.remove(5_000).starts_with("connack present"));
    assert_eq!(heard, names.iter().map(|name| format!("publish gone/{name} x")).collect::<Vec<_>>());
}

#[test]
fn thousands_of_wildcard_filters_do_not_stop_a_publisher_or_another_users_filters() {
    let mut rig = rig(&["p"]);
    for name in ["h", "s"] {
        rig.users.insert(name.into(), crate::scripts::user(name, &["read:#"]));
        rig.ask(name, &format!("connect id={name} name={name}"));
    }
    let filter = |bits: usize| (0..12).map(|bit| ["+/", "a/"][(bits >> bit) & 1]).collect::<String>() + "#:0";
    let suback = rig.ask("h", &format!("subscribe 1 {}", (0..4_096).map(filter).collect::<Vec<_>>().join(" ")));
    assert!(suback[0].contains(" 00 ") && suback[0].contains(" 97 "));
    assert_eq!(rig.ask("s", "subscribe 1 +/a/+/#:0"), ["suback 1 00"]);
    assert_eq!(rig.ask("p", "publish a/^20 x qos=1 id=1"), ["puback 1"]);
    assert_eq!((rig.take("h").len(), rig.take("s").len()), (1, 1));
}

#[test]
fn a_clean_session_takes_another_packet_id_while_an_older_message_has_the_usual_one() {
    let mut rig = rig(&["p", "s"]);
    rig.ask("s", "subscribe 1 t:1");
    rig.send("p", "publish t old qos=1 id=1");
    rig.send_bytes("p", &crate::lines::encode("publish t x", 5).repeat(49_150));
    rig.send("p", "publish t new qos=1 id=1");
    assert_eq!(rig.take("s")[49_151..], ["publish t new qos=1 id=49152"]);
}

#[test]
fn a_durable_session_waits_a_minute_for_a_packet_id_and_then_closes_with_a_reason() {
    let mut rig = rig(&["p", "a durable", "b durable", "u durable"]);
    for client in ["a", "b", "u"] {
        rig.ask(client, "subscribe 1 t:1 u:0");
    }
    rig.send("p", "publish t old qos=1 id=1");
    let others: Vec<u8> =
        (1..=50).flat_map(|id| crate::lines::encode(&format!("publish u x qos=1 id={id}"), 5)).collect();
    for _ in 0..49_150 / 50 {
        rig.send_bytes("p", &others);
    }
    rig.send("p", "publish t new qos=1 id=1");
    rig.wait(59_000);
    assert_eq!((rig.take("a").len(), rig.take("b").len()), (49_151, 49_151));
    assert_eq!(rig.ask("a", "puback 1"), ["publish t new qos=1 id=1"]);
    rig.send("u", "unsubscribe 2 t");
    rig.wait(2_000);
    assert!(rig.is_connected("a") && rig.is_connected("u"));
    assert_eq!(rig.take("b"), ["disconnect 82 explained", "closed"]);
    assert_eq!(rig.ask("c", "connect id=b durable")[1..], ["publish t old qos=1 id=1 dup"]);
    assert!(rig.ask("c", "puback 1")[0].starts_with("publish t new qos=1 id=1"));
}

#[test]
fn subscriptions_and_aliases_stay_within_the_nodes_budget() {
    let mut rig = rig(&[]);
    rig.memory = Budget::new("test", 50_000);
    rig.ask("a", "connect id=a");
    assert_eq!(rig.ask("a", "subscribe 1 a^30000:0 b^30000:0 c:0"), ["suback 1 explained 00 97 00"]);
    assert_eq!(rig.ask("a", "publish d^30000 x alias=1"), ["disconnect 97 explained", "closed"]);
    assert_eq!(rig.memory.used_bytes(), 0);
}

#[test]
fn a_throttled_client_is_not_silent() {
    let mut rig = rig(&["a alive=2"]);
    // The rig's clock starts at one second.
    rig.client("a").connection.handle_throttle(11_000_000);
    rig.wait(12_999);
    assert!(rig.is_connected("a"));
    rig.wait(1);
    assert_eq!(rig.take("a"), ["disconnect 8d explained", "closed"]);
}

#[test]
fn a_purge_removes_every_pair_of_the_namespace() {
    let mut rig = rig(&["p durable will=w:x will.delay=5 will-retain"]);
    rig.ask("p", &many(1_500, |number| format!("publish t/{number} x retain")));
    rig.cut("p");
    assert!(matches!(rig.operate(Mqtt::purge().unwrap()), Reply::Coordinated(Ok(_))));
    rig.crash();
    rig.wait(10_000);
    let heard = rig.ask("p", "connect id=p durable; subscribe 1 #:0");
    assert!(heard[0].starts_with("connack 00"));
    assert_eq!(heard[1..], ["suback 1 00"]);
}

#[test]
fn retained_messages_at_qos_0_share_one_sync_a_second_and_reach_subscribers_at_once() {
    let mut rig = rig(&["p", "s"]);
    rig.ask("s", "subscribe 1 sensors/#:0");
    let frames_before = rig.shard().stats().durable.0;
    for number in 0..300 {
        rig.send("p", &format!("publish sensors/{} {number} retain", number % 7));
        assert_eq!(rig.take("s"), [format!("publish sensors/{} {number}", number % 7)]);
        rig.wait(20);
    }
    let frame_count = rig.shard().stats().durable.0 - frames_before;
    assert!((5..=7).contains(&frame_count), "{frame_count} frames in 6 s");
}
