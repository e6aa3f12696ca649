// SPDX-License-Identifier: Apache-2.0
//! The records that MQTT writes for other protocols, and the messages that MQTT makes of their records.

use crate::rig::Rig;
use bytes::Bytes;
use head_mqtt::Settings;
use kernel::command::{DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use kernel::queue::Route;
use kernel::{Command, Ctx, Reply};
use model::batch::{self, Batch, HEADER_BYTES, Header, NewRecord, Numbering, Records};
use model::{Offset, PartitionId, TopicId};

fn rig_with_log(name: &str) -> (Rig, PartitionId) {
    let mut rig = Rig::new(5, Settings::default());
    let (topic, settings) = (TopicId([7; 16]), TopicSettings::default());
    let declare = DeclareTopic { topic, name: name.into(), partition_count: 1, settings, validate_only: false };
    rig.operate(Command::DeclareTopic(declare));
    rig.ask("a", "connect id=a");
    let ctx = Ctx::clone(contract::Session::ctx(&rig.client("a").connection));
    let partition = rig.shard.catalog().by_name(&ctx, name).unwrap().partitions[0].partition;
    (rig, partition)
}

fn record(key: &'static [u8], headers: &[(&'static str, &'static [u8])]) -> Batch {
    let headers = headers.iter().map(|(name, value)| (Bytes::from(*name), Some(Bytes::from(*value)))).collect();
    let key = (!key.is_empty()).then(|| key.into());
    batch::build(&[NewRecord { timestamp_ms: 1, key, value: Some("v".into()), headers }], Numbering::NONE)
}

/// Writes like a log client, and returns the lines of client `a`.
fn append(rig: &mut Rig, partition: PartitionId, batch: Batch) -> Vec<String> {
    let origin = Origin::VERBATIM;
    let publish = Publish { partition, leader_epoch: None, batch, has_keys: false, origin, feeds_queues: true };
    assert!(matches!(rig.operate(Command::Publish(publish)), Reply::Published(Ok(_))));
    rig.take("a")
}

#[test]
fn the_log_mqtt_holds_each_message_as_a_plain_record() {
    let (mut rig, partition) = rig_with_log("mqtt");
    rig.ask("a", "publish a/b.c v user=k:1 response=r/s type=json correlation=7");
    let isolation = Isolation::High;
    let read = Read { partition, from: Offset(0), bytes_max: 1000, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(read)) = rig.operate(Command::Read(read)) else { panic!("no records") };
    let header = Header::read(&read.pieces[0]).unwrap();
    let record = Records::of(&read.pieces[0][HEADER_BYTES..], &header).next().unwrap().unwrap();
    assert_eq!((record.key, record.value), (Some(&b"a.b/c"[..]), Some(&b"v"[..])));
    let shown =
        |(name, value): (&[u8], Option<&[u8]>)| format!("{}={}", name.escape_ascii(), value.unwrap().escape_ascii());
    let headers: Vec<String> = record.headers().map(shown).collect();
    assert_eq!(headers[0], r"mqtt=\x00\x03\xca\x97\x81\x12\xca\x1b\xbd\xca", "the layout is a stored format");
    assert_eq!(headers[1..], ["content-type=json", "correlation-id=7", "reply-to=r.s", "k=1"]);
}

#[test]
fn a_record_in_the_log_mqtt_reaches_devices_at_qos_1_without_its_unusable_parts() {
    let (mut rig, log) = rig_with_log("mqtt");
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
