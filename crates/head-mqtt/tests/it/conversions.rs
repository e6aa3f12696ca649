// SPDX-License-Identifier: Apache-2.0
//! Recordings and topics of commands. Source: `docs/user/devices-to-kafka.md`.

use crate::across::{append, create_log, record, rig_with_log};
use crate::rig::Rig;
use head_mqtt::conversion::{CommandTopic, Recording};
use head_mqtt::{Settings, topic};
use kernel::api::command::{Isolation, Origin, Read};
use kernel::api::queue::{Bind, BindTo, DeadLetter, DeclareQueue, QueueSettings, Route};
use kernel::routing::Arguments;
use kernel::telemetry::drops::DropReason;
use kernel::{Command, Reply, ledger::queue};
use model::batch::{self, Batch, HEADER_BYTES, Header, NewRecord, Numbering, Records};
use model::compression::Compression;
use model::{Offset, PartitionId};

fn bind(rig: &mut Rig, bind: Bind) {
    assert_eq!(rig.operate(Command::Bind(bind)), Reply::Done(Ok(0)));
}

fn recording(filter: &str, topic: &str, key: &str) -> Bind {
    Recording { filter: filter.into(), topic: topic.into(), key: key.parse().unwrap() }.bind()
}

fn commands(topic: &str, filter: &str) -> Bind {
    CommandTopic { topic: topic.into(), filter: filter.into() }.bind()
}

/// Each record as its key, its value and its headers.
fn stored(rig: &mut Rig, partition: PartitionId) -> Vec<String> {
    let isolation = Isolation::High;
    let read = Read { partition, from: Offset(0), bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(read)) = rig.operate(Command::Read(read)) else { panic!("the read fails") };
    let all = read.chunks.concat();
    let mut lines = Vec::new();
    let mut rest = &all[..];
    while let Some(header) = Header::read(rest) {
        for record in Records::of(&rest[HEADER_BYTES..header.bytes], &header).map(Result::unwrap) {
            let text = |bytes: Option<&[u8]>| bytes.unwrap().escape_ascii().to_string();
            let headers = record.headers().map(|(name, value)| format!(" {}={}", text(Some(name)), text(value)));
            lines.push(format!("{} {}{}", text(record.key), text(record.value), headers.collect::<String>()));
        }
        rest = &rest[header.bytes..];
    }
    lines
}

fn keys(rig: &mut Rig, partition: PartitionId) -> Vec<String> {
    stored(rig, partition).iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

fn drops(rig: &Rig) -> Vec<(DropReason, u64)> {
    rig.shard().stats().drops.iter().collect()
}

#[test]
fn the_key_is_the_client_id_the_name_or_some_levels() {
    for (key, expected) in
        [("client-id", "a"), ("name", "site/10.0*/temp"), ("2", "10.0*"), ("1,3", "site/temp"), ("3,9", "temp")]
    {
        let (mut rig, log) = rig_with_log("temps");
        bind(&mut rig, recording("site/+/#", "temps", key));
        let answers = rig.ask("a", "publish site/10.0*/temp v qos=1 id=1; publish other v qos=1 id=2");
        assert_eq!(answers, ["puback 1", "puback 2 10"]);
        assert_eq!(keys(&mut rig, log), [expected]);
    }
}

#[test]
fn every_way_to_publish_names_the_client() {
    let ways = [
        ("", "publish t v", "0 mqtt-retain=false"),
        ("", "publish t v qos=1 id=1 retain", "1 mqtt-retain=true"),
        ("durable", "publish t v qos=2 id=1; publish t v qos=2 id=1 dup", "2 mqtt-retain=false"),
        ("", "publish $delayed/5/t v qos=1 id=1", "1 mqtt-retain=false"),
        ("will=t:v will-qos=1", "disconnect 04", "1 mqtt-retain=false"),
    ];
    for (options, lines, marks) in ways {
        let (mut rig, log) = rig_with_log("all");
        bind(&mut rig, recording("#", "all", "client-id"));
        rig.ask("d", &format!("connect id=d {options}; {lines}"));
        rig.wait(6_000);
        rig.crash();
        let expected = format!("d v mqtt-topic=t mqtt-client-id=d mqtt-qos={marks}");
        assert_eq!(stored(&mut rig, log), [expected], "{lines}");
    }
}

#[test]
fn properties_become_text_headers_and_a_device_forges_none_of_the_brokers() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "name"));
    rig.ask("a", "publish a.b v response=r/s.t type=json correlation=7 expiry=9 user=MQTT-User:root user=subject:s");
    let marks = "mqtt-topic=a.b mqtt-client-id=a mqtt-qos=0 mqtt-retain=false mqtt-expiry=9";
    let properties = "content-type=json correlation-id=7 reply-to=r/s.t user-MQTT-User=root subject=s";
    assert_eq!(stored(&mut rig, log), [format!("a.b v {marks} {properties}")]);
}

#[test]
fn a_long_client_id_is_recorded_as_its_digest() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "client-id"));
    rig.ask("d", "connect id=x^201 will=t:v; publish t v; publish t v retain; disconnect 04");
    assert_eq!(keys(&mut rig, log), [&*topic::session_queue(&"x".repeat(201)); 3]);
}

#[test]
fn puback_waits_for_the_record_and_a_crash_keeps_the_recording() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "name"));
    rig.shards.is_wal_stalled = true;
    assert_eq!(rig.ask("a", "publish lost v qos=1 id=1"), [""; 0]);
    rig.crash();
    assert_eq!(rig.ask("a", "connect id=a; publish kept v qos=1 id=1")[1], "puback 1");
    rig.crash();
    assert_eq!(keys(&mut rig, log), ["kept"]);
}

#[test]
fn overlapping_recordings_give_each_topic_one_record() {
    let (mut rig, one) = rig_with_log("one");
    let other = create_log(&mut rig, "other");
    for (filter, topic, key) in [("a/#", "one", "1"), ("+/b", "one", "2"), ("a/b", "other", "name")] {
        bind(&mut rig, recording(filter, topic, key));
    }
    rig.ask("a", "publish a/b v; publish c/b v");
    rig.operate(Command::Unbind(recording("a/#", "one", "1")));
    rig.ask("a", "publish a/b v; publish a/c v");
    assert_eq!(keys(&mut rig, one), ["a", "b", "b"]);
    assert_eq!(keys(&mut rig, other), ["a/b", "a/b"]);
}

#[test]
fn names_with_a_dollar_need_a_filter_of_their_own() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "name"));
    bind(&mut rig, recording("$app/+", "all", "2"));
    rig.ask("a", "publish $other/x v; publish $app/y v");
    assert_eq!(keys(&mut rig, log), ["y"]);
}

#[test]
fn the_events_of_connections_are_recorded_by_client_without_any_subscriber() {
    let (mut rig, log) = rig_with_log("presence");
    bind(&mut rig, recording("$SYS/brokers/+/clients/+/+", "presence", "5,6"));
    rig.ask("d", "connect id=d; disconnect");
    rig.crash();
    assert_eq!(keys(&mut rig, log), ["d/connected", "d/disconnected"]);
}

#[test]
fn no_other_protocol_and_no_dead_letter_forges_a_recorded_event() {
    let (mut rig, log) = rig_with_log("presence");
    bind(&mut rig, recording("$SYS/brokers/+/clients/+/+", "presence", "client-id"));
    let forged: &[u8] = b"$SYS.brokers.0.clients.victim.connected";
    let batch = record(forged, &[("reserved", b"x")]);
    let route = Route::plain(topic::DOLLAR_EXCHANGE.into(), vec![forged.into()], batch, Origin::of_head(2));
    rig.operate(Command::Route(Box::new(route)));

    let dead_letter = Some(DeadLetter { topic: topic::DOLLAR_EXCHANGE.into(), key: Some(forged.into()) });
    let ledger = queue::Settings { has_dead_letters: true, ..queue::Settings::default() }.into();
    let settings = Some(QueueSettings { dead_letter, ledger, ..QueueSettings::default() }.into());
    rig.operate(Command::DeclareQueue(DeclareQueue { name: "trap".into(), settings, by_policy: false }));
    let source = topic::EXCHANGE.into();
    let destination = BindTo::Queue("trap".into());
    bind(&mut rig, Bind { source, destination, key: b"t".as_slice().into(), arguments: Arguments::default() });
    rig.ask("a", "publish t x qos=1 id=1 expiry=1; disconnect");
    rig.wait(2_000);
    assert_eq!((keys(&mut rig, log), drops(&rig)), (vec!["a".to_owned()], vec![(DropReason::BadName, 2)]));
}

#[test]
fn a_recorded_message_reaches_the_topics_queues_and_each_subscriber_once() {
    let (mut rig, _) = rig_with_log("site");
    let declare = |settings| Command::DeclareQueue(DeclareQueue { name: "q".into(), settings, by_policy: false });
    rig.operate(declare(Some(Default::default())));
    let destination = BindTo::Queue("q".into());
    let key = b"#".as_slice().into();
    bind(&mut rig, Bind { source: "site".into(), destination, key, arguments: Arguments::default() });
    bind(&mut rig, recording("site/#", "site", "2"));
    rig.ask("a", "subscribe 1 site/#:0");
    assert_eq!(rig.ask("a", "publish site/7/temp v"), ["publish site/7/temp v"]);
    assert!(matches!(rig.operate(declare(None)), Reply::Queue(Ok(queue)) if queue.ready == 1));
}

#[test]
fn a_message_of_another_protocol_is_recorded_as_subscribers_see_it() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "client-id"));
    for key in [&b"a.b"[..], b"a.#"] {
        let batch = record(key, &[("reserved", b"x"), ("mqtt-user", b"root")]);
        let route = Route::plain(topic::EXCHANGE.into(), vec![key.into()], batch, Origin::of_head(2));
        rig.operate(Command::Route(Box::new(route)));
    }
    assert_eq!(stored(&mut rig, log), ["a/b v mqtt-topic=a/b mqtt-qos=1 mqtt-retain=false user-mqtt-user=root"]);
    assert_eq!(drops(&rig), [(DropReason::BadName, 1)]);
}

#[test]
fn a_full_disk_refuses_a_promised_message_and_counts_the_others() {
    let (mut rig, log) = rig_with_log("all");
    bind(&mut rig, recording("#", "all", "name"));
    rig.set_disk(Some(1 << 20));
    assert_eq!(rig.ask("a", "publish t v; publish t v qos=1 id=1"), ["puback 1 97 explained"]);
    assert_eq!((drops(&rig), stored(&mut rig, log)), (vec![(DropReason::StorageFull, 1)], Vec::new()));
}

#[test]
fn a_publish_with_too_many_large_copies_is_refused_whole() {
    let (mut rig, first) = rig_with_log("t0");
    bind(&mut rig, recording("#", "t0", "name"));
    for topic in (1..20).map(|number| format!("t{number}-")) {
        create_log(&mut rig, &topic);
        bind(&mut rig, recording("#", &topic, "name"));
    }
    assert_eq!(rig.ask("a", "publish t x^2000000 qos=1 id=1"), ["puback 1 83 explained"]);
    assert_eq!(rig.ask("a", "publish t v qos=1 id=1"), ["puback 1"]);
    assert_eq!(keys(&mut rig, first), ["t"]);
}

#[test]
fn a_command_has_its_name_as_written_and_headers_choose_the_rest() {
    let (mut rig, log) = rig_with_log("cmd");
    bind(&mut rig, commands("cmd", "#"));
    rig.ask("a", "subscribe 1 cmd/#:2");
    let mut send = |key, headers: &[(&'static str, &'static [u8])]| append(&mut rig, log, record(key, headers));
    assert_eq!(send(b"cmd/10.0*", &[]), ["publish cmd/10.0* v qos=1 id=1"]);
    assert_eq!(send(b"key", &[("mqtt-topic", b"cmd/a"), ("mqtt-qos", b"0")]), ["publish cmd/a v"]);
    let headers =
        [("mqtt-qos", &b"2"[..]), ("mqtt-expiry", b"9"), ("reply-to", b"r/s.t"), ("mqtt-user", b"x"), ("k", b"1")];
    assert_eq!(send(b"cmd/b", &headers), ["publish cmd/b v qos=2 id=3 expiry=9 response=r/s.t user=k:1"]);
}

#[test]
fn a_retained_command_survives_a_crash_until_it_expires() {
    let (mut rig, log) = rig_with_log("commands");
    bind(&mut rig, commands("commands", "#"));
    rig.ask("away", "connect id=away durable; subscribe 1 a:1; disconnect");
    append(&mut rig, log, record(b"a", &[("mqtt-retain", b"true"), ("mqtt-expiry", b"5")]));
    append(&mut rig, log, record(b"b", &[("mqtt-retain", b"true")]));
    rig.crash();
    assert_eq!(
        rig.ask("a", "connect id=a; subscribe 1 #:0")[2..],
        ["publish a v retain expiry=5", "publish b v retain"]
    );
    rig.wait(6_000);
    assert_eq!(rig.ask("b", "connect id=b; subscribe 1 #:0")[2..], ["publish b v retain"]);
    assert_eq!(rig.ask("away", "connect id=away durable").len(), 1);
}

#[test]
fn a_command_without_capacity_to_be_retained_still_arrives() {
    let mut rig = Rig::new(5, Settings { retained_bytes_max: 100, ..Settings::default() });
    let log = create_log(&mut rig, "commands");
    rig.ask("a", "connect id=a; subscribe 1 t:0");
    bind(&mut rig, commands("commands", "#"));
    assert_eq!(append(&mut rig, log, record(b"t", &[("mqtt-retain", b"true")])), ["publish t v"]);
    assert_eq!(rig.ask("a", "subscribe 2 t:0"), ["suback 2 00"]);
}

#[test]
fn a_record_that_makes_no_command_is_a_counted_drop() {
    type Case = (&'static [u8], &'static [(&'static str, &'static [u8])], DropReason);
    let cases: [Case; 9] = [
        (b"", &[], DropReason::BadName),
        (b"a/+", &[], DropReason::BadName),
        (b"a/\xff", &[], DropReason::BadName),
        (b"a/\0", &[], DropReason::BadName),
        (b"$SYS/a", &[], DropReason::BadName),
        (b"b", &[], DropReason::Denied),
        (b"a", &[("mqtt-qos", b"3")], DropReason::Unreadable),
        (b"a", &[("mqtt-retain", b"yes")], DropReason::Unreadable),
        (b"a", &[("mqtt-expiry", b"-1")], DropReason::Unreadable),
    ];
    for (key, headers, reason) in cases {
        let (mut rig, log) = rig_with_log("commands");
        bind(&mut rig, commands("commands", "a/#"));
        rig.ask("a", "subscribe 1 #:0");
        assert_eq!(append(&mut rig, log, record(key, headers)), [""; 0]);
        assert_eq!(drops(&rig), [(reason, 1)], "{key:?} {headers:?}");
    }
}

#[test]
fn a_topic_that_records_its_own_commands_makes_no_loop() {
    let (mut rig, log) = rig_with_log("both");
    bind(&mut rig, commands("both", "#"));
    bind(&mut rig, recording("#", "both", "name"));
    rig.ask("a", "subscribe 1 #:0");
    assert_eq!(rig.ask("a", "publish up v"), ["publish up v"]);
    let route = Route::plain("both".into(), vec!["down".into()], record(b"down", &[("x", b"")]), Origin::of_head(2));
    rig.operate(Command::Route(Box::new(route)));
    assert_eq!(rig.take("a"), ["publish down v"]);
    assert_eq!(keys(&mut rig, log), ["up", "down"]);
}

#[test]
fn a_produced_command_is_not_recorded_in_its_own_topic() {
    let (mut rig, log) = rig_with_log("both");
    bind(&mut rig, commands("both", "#"));
    bind(&mut rig, recording("#", "both", "name"));
    append(&mut rig, log, record(b"down", &[]));
    rig.crash();
    assert_eq!(stored(&mut rig, log), ["down v"]);
}

#[test]
fn a_binding_into_a_topic_of_commands_leaves_the_subscribers_alone() {
    let (mut rig, log) = rig_with_log("commands");
    bind(&mut rig, commands("commands", "#"));
    let source = topic::EXCHANGE.into();
    let destination = BindTo::Topic("commands".into());
    bind(&mut rig, Bind { source, destination, key: b"#".as_slice().into(), arguments: Arguments::default() });
    rig.ask("a", "subscribe 1 #:0");
    assert_eq!(rig.ask("a", "publish site/a v"), ["publish site/a v"]);
    assert_eq!(keys(&mut rig, log), ["site.a"]);
}

#[test]
fn a_dead_letter_that_returns_through_a_conversion_ends_as_a_cycle() {
    // Each queue takes the records of the first topic, and sends them as dead letters to the second topic.
    for (conversion, source, target) in
        [(recording("#", "log", "name"), "log", topic::EXCHANGE), (commands("log", "#"), topic::EXCHANGE, "log")]
    {
        let (mut rig, log) = rig_with_log("log");
        bind(&mut rig, conversion);
        let dead_letter = Some(DeadLetter { topic: target.into(), key: None });
        let ledger = queue::Settings { has_dead_letters: true, ttl_ms: Some(100), ..Default::default() }.into();
        let settings = Some(QueueSettings { dead_letter, ledger, ..QueueSettings::default() }.into());
        rig.operate(Command::DeclareQueue(DeclareQueue { name: "q".into(), settings, by_policy: false }));
        let source = source.into();
        let destination = BindTo::Queue("q".into());
        bind(&mut rig, Bind { source, destination, key: b"#".as_slice().into(), arguments: Arguments::default() });
        rig.ask("a", "publish t v qos=1 id=1");
        (0..10).for_each(|_| rig.wait(500));
        assert!(stored(&mut rig, log).len() <= 2, "{target}");
        assert_eq!(drops(&rig), [(DropReason::Cycle, 1)], "{target}");
    }
}

#[test]
fn a_record_that_inflates_beyond_a_frame_is_a_counted_drop() {
    let packed = |value_bytes, header_count| -> Batch {
        let retain = ("mqtt-retain".into(), Some("true".into()));
        let headers = std::iter::repeat_n((Default::default(), None), header_count).chain([retain]).collect();
        let record =
            NewRecord { timestamp_ms: 1, key: Some("a".into()), value: Some(vec![0; value_bytes].into()), headers };
        batch::compressed(&batch::build(&[record], Numbering::NONE), Compression::Lz4).unwrap()
    };
    let [large, wide] = [packed(18 << 20, 0), packed(1, 1_600_000)];
    for (is_command, batch) in [(false, large.clone()), (true, large), (true, wide)] {
        let (mut rig, log) = rig_with_log("log");
        if is_command {
            bind(&mut rig, commands("log", "#"));
        }
        rig.ask("away", "connect id=away durable; subscribe 1 log/#:1; subscribe 2 a:1; disconnect");
        append(&mut rig, log, batch);
        assert_eq!(drops(&rig), [(DropReason::TooLarge, 1)]);
    }
}
