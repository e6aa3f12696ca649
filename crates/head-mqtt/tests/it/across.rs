// SPDX-License-Identifier: Apache-2.0
//! The records that MQTT writes for other protocols, and the messages that MQTT makes of their records.

use crate::rig::{OPERATOR, Rig};
use bytes::Bytes;
use head_mqtt::{Settings, topic};
use kernel::api::command::{DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use kernel::api::queue::{Bind, BindTo, DeclareExchange, Route};
use kernel::routing::Arguments;
use kernel::{Command, Reply};
use model::batch::{self, Batch, HEADER_BYTES, Header, NewRecord, Numbering, Records};
use model::{Offset, PartitionId, TopicId};

fn id_of(name: &str) -> TopicId {
    TopicId::from_random(std::array::from_fn(|at| name.as_bytes()[at % name.len()]))
}

/// Creates a topic with one partition.
pub fn create_log(rig: &mut Rig, name: &str) -> PartitionId {
    let topic = id_of(name);
    let settings = TopicSettings::default();
    let declare = DeclareTopic { topic, name: name.into(), partition_count: 1, settings, validate_only: false };
    assert!(matches!(rig.operate(Command::DeclareTopic(declare)), Reply::Declared(Ok(_))));
    rig.shard().catalog().by_name(&OPERATOR, name).unwrap().partitions[0].partition
}

/// The client `a` is connected.
pub fn rig_with_log(name: &str) -> (Rig, PartitionId) {
    let mut rig = Rig::new(5, Settings::default());
    let partition = create_log(&mut rig, name);
    rig.ask("a", "connect id=a");
    (rig, partition)
}

fn declare_exchange(rig: &mut Rig, name: &str) {
    let declare = DeclareExchange { is_given: false, ..topic::declare(name, id_of(&format!("x{name}"))) };
    assert!(matches!(rig.operate(Command::DeclareExchange(declare)), Reply::Exchange(Ok(_))));
}

/// Leaves the exchange and the two bindings that every CONNECT of an earlier version made.
fn bind_as_earlier_versions(rig: &mut Rig) {
    declare_exchange(rig, topic::LOG);
    for (source, destination) in [(topic::EXCHANGE, topic::LOG), (topic::LOG, topic::EXCHANGE)] {
        let source = source.into();
        let destination = BindTo::Topic(destination.into());
        let bind = Bind { source, destination, key: b"#".as_slice().into(), arguments: Arguments::default() };
        assert_eq!(rig.operate(Command::Bind(bind)), Reply::Done(Ok(0)));
    }
}

fn rig_with_earlier_log() -> (Rig, PartitionId) {
    let (mut rig, log) = rig_with_log("mqtt");
    bind_as_earlier_versions(&mut rig);
    rig.crash();
    rig.ask("a", "connect id=a");
    (rig, log)
}

pub fn record(key: &'static [u8], headers: &[(&'static str, &'static [u8])]) -> Batch {
    let headers = headers.iter().map(|(name, value)| (Bytes::from(*name), Some(Bytes::from(*value)))).collect();
    let key = (!key.is_empty()).then(|| key.into());
    batch::build(&[NewRecord { timestamp_ms: 1, key, value: Some("v".into()), headers }], Numbering::NONE)
}

/// Writes like a log client, and returns the lines of client `a`.
pub fn append(rig: &mut Rig, partition: PartitionId, batch: Batch) -> Vec<String> {
    let origin = Origin::VERBATIM;
    let publish = Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: false,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    };
    assert!(matches!(rig.operate(Command::Publish(publish)), Reply::Published(Ok(_))));
    rig.take("a")
}

#[test]
fn a_new_topic_named_mqtt_records_nothing() {
    for has_earlier_bindings in [false, true] {
        let mut rig = Rig::new(5, Settings::default());
        rig.ask("a", "connect id=a");
        if has_earlier_bindings {
            bind_as_earlier_versions(&mut rig);
        }
        create_log(&mut rig, "mqtt");
        assert_eq!(rig.ask("b", "connect id=b; publish t x qos=1 id=1")[1], "puback 1 10");
    }
}

#[test]
fn a_subscription_gets_the_first_record_of_a_topic_that_is_created_later() {
    let mut rig = Rig::new(5, Settings::default());
    // These filters fill more than two slices of a sweep, in both tables.
    let others: Vec<String> = (0..300).map(|number| format!("cmd/{number}:0")).collect();
    for (client, options) in [("a", ""), ("away", "durable")] {
        rig.ask(client, &format!("connect id={client} {options}; subscribe 1 {} cmd/z:1", others.join(" ")));
    }
    rig.ask("away", "disconnect");
    rig.ask("member", "connect id=member; subscribe 1 $share/g/cmd/+:0");
    let log = create_log(&mut rig, "cmd");
    assert_eq!(append(&mut rig, log, record(b"z", &[])), ["publish cmd/z v qos=1 id=1"]);
    assert_eq!(rig.take("member"), ["publish cmd/z v"]);
    rig.crash();
    assert_eq!(rig.ask("away", "connect id=away durable")[1..], ["publish cmd/z v qos=1 id=1"]);
}

#[test]
fn a_start_binds_the_subscriptions_that_a_crash_or_an_earlier_version_has_left_out() {
    let (mut rig, log) = rig_with_log("cmd");
    rig.ask("d", "connect id=d durable; subscribe 1 cmd/d:1; disconnect");
    let destination = BindTo::Queue(topic::session_queue("d"));
    let key = b"d".as_slice().into();
    rig.operate(Command::Unbind(Bind { source: "cmd".into(), destination, key, arguments: Arguments::default() }));
    append(&mut rig, log, record(b"d", &[]));
    rig.crash();
    rig.shards.set_access(&rig.shards.catalog.access.clone());
    rig.run();
    append(&mut rig, log, record(b"d", &[]));
    assert_eq!(rig.ask("d", "connect id=d durable")[1..], ["publish cmd/d v qos=1 id=1"]);
}

#[test]
fn a_subscription_gets_the_messages_of_an_exchange_that_is_declared_later() {
    let mut rig = Rig::new(5, Settings::default());
    rig.ask("a", "connect id=a; subscribe 1 events/#:0");
    declare_exchange(&mut rig, "events");
    let route = Route::plain("events".into(), vec!["a.b".into()], record(b"a.b", &[("x", b"")]), Origin::of_head(2));
    rig.operate(Command::Route(Box::new(route)));
    assert_eq!(rig.take("a"), ["publish events/a/b v"]);
}

#[test]
fn only_a_rule_that_spells_the_first_level_out_opens_another_log() {
    for (rule, expected) in [("read:cmd/{username}", 1), ("read:cmd/#", 1), ("read:+/#", 0), ("read:{client_id}/#", 0)]
    {
        let (mut rig, log) = rig_with_log("cmd");
        rig.users.insert("dev1".into(), crate::scripts::user("dev1", &[rule]));
        assert_eq!(rig.ask("d", "connect id=cmd name=dev1; subscribe 1 cmd/+:0")[1], "suback 1 00");
        append(&mut rig, log, record(b"dev1", &[]));
        assert_eq!(rig.take("d"), vec!["publish cmd/dev1 v"; expected], "{rule}");
        append(&mut rig, log, record(b"dev2", &[]));
        assert_eq!(rig.take("d").len(), usize::from(rule == "read:cmd/#"), "{rule}");
    }
}

#[test]
fn an_earlier_log_mqtt_holds_each_message_as_a_plain_record() {
    let (mut rig, partition) = rig_with_earlier_log();
    rig.ask("a", "publish a/b.c v user=k:1 response=r/s type=json correlation=7");
    let isolation = Isolation::High;
    let read = Read { partition, from: Offset(0), bytes_max: 1000, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(read)) = rig.operate(Command::Read(read)) else { panic!("no records") };
    let header = Header::read(&read.chunks[0]).unwrap();
    let record = Records::of(&read.chunks[0][HEADER_BYTES..], &header).next().unwrap().unwrap();
    assert_eq!((record.key, record.value), (Some(&b"a.b/c"[..]), Some(&b"v"[..])));
    let shown =
        |(name, value): (&[u8], Option<&[u8]>)| format!("{}={}", name.escape_ascii(), value.unwrap().escape_ascii());
    let headers: Vec<String> = record.headers().map(shown).collect();
    assert_eq!(headers[0], r"mqtt=\x00\x03\xca\x97\x81\x12\xca\x1b\xbd\xca", "the layout is a stored format");
    assert_eq!(headers[1..], ["content-type=json", "correlation-id=7", "reply-to=r.s", "k=1"]);
}

#[test]
fn a_record_in_an_earlier_log_mqtt_reaches_devices_at_qos_1_without_its_unusable_parts() {
    let (mut rig, log) = rig_with_earlier_log();
    rig.ask("a", "subscribe 1 #:2 $x/#:0");
    let forged = b"\x46\0\0\0\0\0\0\0\0\0\0\0\0\x01";
    let headers = [("mqtt", &forged[..]), ("reply-to", b"r.s"), ("binary", b"\xff"), ("k", b"1")];
    assert_eq!(append(&mut rig, log, record(b"a.b", &headers)), ["publish a/b v qos=1 id=1 response=r/s user=k:1"]);
    for key in [&b"a.#"[..], b"a.*", b"\xff", b"", b"$x.y"] {
        assert_eq!(append(&mut rig, log, record(key, &[])), [""; 0]);
    }
}

#[test]
fn another_log_appears_under_its_name_for_users_who_may_read_the_log() {
    let (mut rig, log) = rig_with_log("orders");
    rig.users.insert("device".into(), crate::scripts::user("device", &["read:#"]));
    rig.ask("device", "connect id=d name=device; subscribe 1 orders/#:0");
    rig.ask("wild", "connect id=w; subscribe 1 #:0");
    rig.ask("a", "subscribe 1 orders/#:0");
    assert_eq!(append(&mut rig, log, record(b"eu.7", &[])), ["publish orders/eu/7 v"]);
    assert_eq!(append(&mut rig, log, record(b"", &[])), ["publish orders v"]);
    assert_eq!(append(&mut rig, log, record(b"7", &[("subject", b"paid")])), ["publish orders/paid v"]);
    assert_eq!([rig.take("device"), rig.take("wild")].concat(), [""; 0]);
    rig.ask("a", "unsubscribe 2 orders/#; subscribe 3 #:0");
    assert_eq!(append(&mut rig, log, record(b"7", &[])), [""; 0]);
}

#[test]
fn a_routed_record_of_another_head_loses_its_reserved_header() {
    let (mut rig, _) = rig_with_log("events");
    rig.ask("a", "subscribe 1 a/+:0 events/#:0");
    for (topic, name) in [("amq.topic", "a/b"), ("events", "events/a/b")] {
        let batch = record(b"a.b", &[("reserved", b"x"), ("content-type", b"text")]);
        rig.operate(Command::Route(Box::new(Route::plain(
            topic.into(),
            vec!["a.b".into()],
            batch,
            Origin::of_head(2),
        ))));
        assert_eq!(rig.take("a"), [format!("publish {name} v type=text")]);
    }
}
