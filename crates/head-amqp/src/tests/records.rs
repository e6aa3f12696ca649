// SPDX-License-Identifier: Apache-2.0
//! Messages round-trip through records byte for byte, and every record converts to a valid message.

use crate::map::record::{Writer, message};
use crate::map::typed::Typed;
use crate::session::{ChannelKey, Content, Publish, PublishRequestId};
use crate::wire::methods::BasicPublish;
use crate::wire::sample::{Sample, Sampler};
use crate::wire::{Properties, RawField, ShortString, TableWriter, Value, frame};
use bytes::{Bytes, BytesMut};
use kernel::api::command::Origin;
use kernel::api::queue::{DeadLetterRoute, Death, Deaths, Delivery, Lease};
use kernel::ledger::queue::{Handle, SettleReason};
use model::batch::{self, Records};
use model::{Now, PartitionId};
use proptest::prelude::*;
use std::sync::Arc;

fn publish(seed: Vec<u8>, body: &[u8]) -> Publish {
    let mut sampler = Sampler::new(seed);
    let properties = Properties::sample(&mut sampler);
    let method = BasicPublish {
        exchange: ShortString::clipped(&String::from_utf8_lossy(ShortString::sample(&mut sampler).as_bytes())),
        routing_key: ShortString::sample(&mut sampler),
        ..BasicPublish::default()
    };
    let content = Content { properties: frame::properties_bytes(&properties), body: Bytes::copy_from_slice(body) };
    let request_id = PublishRequestId { channel: ChannelKey { number: 1, life: 1 }, confirm: None, count: 1, bytes: 0 };
    Publish { request_id, method, properties, content }
}

fn delivery(record: Bytes, timestamp_ms: i64, origin: Origin) -> Delivery {
    Delivery {
        consumer: None,
        lease: Lease { queue: PartitionId(1), handle: Handle { lane: 0, key: 0, number: 0 } },
        redelivered: false,
        failures: 0,
        timestamp_ms,
        available_bytes: record.len() as u32,
        record,
        origin,
        topic: None,
        deaths: None,
        remaining: None,
    }
}

#[test]
fn an_integer_of_any_width_is_the_same_key_as_its_digits() {
    for (tag, value) in [(b'b', &[17][..]), (b'I', &[0, 0, 0, 17]), (b'S', b"17")] {
        let mut publish = publish(Vec::new(), b"");
        let mut writer = Writer::default();
        let headers = Some(TableWriter::new().raw(&RawField { name: b"x-key", tag, value }).table());
        publish.properties = Properties { headers, ..Properties::default() };
        publish.content.properties = frame::properties_bytes(&publish.properties);
        assert_eq!(writer.put(Now::default(), &publish, None), Ok(true));
        let batch = writer.finish().unwrap().batch;
        let records = batch::inflate(batch.bytes(), batch.header()).unwrap();
        assert_eq!(Records::of(&records, batch.header()).next().unwrap().unwrap().key, Some(&b"17"[..]));
    }
}

#[test]
fn only_a_plausible_timestamp_becomes_the_records_time() {
    const NOW_S: u64 = 1_700_000_000;
    let stored_s = |timestamp| {
        let mut publish = publish(Vec::new(), b"");
        publish.properties = Properties { timestamp: Some(timestamp), ..Properties::default() };
        publish.content.properties = frame::properties_bytes(&publish.properties);
        let mut writer = Writer::default();
        assert_eq!(writer.put(Now { wall_ms: NOW_S * 1000, ..Now::default() }, &publish, None), Ok(true));
        writer.finish().unwrap().batch.header().max_timestamp_ms as u64 / 1000
    };
    let plausible = [1_000_000_000, NOW_S - 1, NOW_S + 3_600];
    assert_eq!(plausible.map(stored_s), plausible);
    assert_eq!([0, 86_400, NOW_S + 3_601, NOW_S * 1000, u64::MAX].map(stored_s), [NOW_S; 5]);
}

proptest! {
    #[test]
    fn a_message_comes_back_byte_for_byte(seed in any::<Vec<u8>>(), body in any::<Vec<u8>>(), is_old: bool) {
        let publish = publish(seed, &body);
        let mut writer = Writer::new(if is_old { Typed::Binary } else { Typed::Text });
        prop_assert_eq!(writer.put(Now::default(), &publish, None), Ok(true));
        let route = writer.finish().unwrap();
        prop_assert_eq!(&route.keys, &[publish.method.routing_key.bytes()]);
        let header = *route.batch.header();
        let records = batch::inflate(route.batch.bytes(), &header).unwrap();
        let record = Records::of(&records, &header).next().unwrap().unwrap();
        let delivery = delivery(records.slice_ref(record.fields), record.timestamp_ms, crate::ORIGIN);
        let came = message(&delivery, &mut BytesMut::new()).unwrap();
        prop_assert_eq!(came.exchange, publish.method.exchange.clone());
        prop_assert_eq!(came.routing_key, publish.method.routing_key.clone());
        prop_assert_eq!(came.content, publish.content);
    }

    /// Covers both origins and the headers that the broker adds.
    #[test]
    fn any_record_is_a_message(
        key in any::<Option<Vec<u8>>>(), value in any::<Option<Vec<u8>>>(),
        headers in proptest::collection::vec(
            ("amqp|subject|expiration|x-death|[a-z]{0,3}", any::<Option<Vec<u8>>>()),
            0..6,
        ),
        is_own in any::<bool>(), is_dead in any::<bool>(), failures in 0..2u32, timestamp_ms in any::<i64>(),
    ) {
        let mut written = Vec::new();
        headers.iter().for_each(|(name, value)| batch::write_header(&mut written, name.as_bytes(), value.as_deref()));
        let mut builder = batch::Builder::default();
        builder.push(0, key.as_deref(), value.as_deref(), (headers.len() as i32, &written));
        let batch = builder.finish(batch::Numbering::NONE);
        let records = batch::inflate(batch.bytes(), batch.header()).unwrap();
        let record = Records::of(&records, batch.header()).next().unwrap().unwrap();
        let origin = if is_own { crate::ORIGIN } else { Origin::VERBATIM };
        let sent = DeadLetterRoute { topic: "dlx".into(), keys: vec![Bytes::from_static(b"late")] };
        let row = Death { queue: "q".into(), why: SettleReason::Expired, count: 1, first_ms: 5000, sent: None };
        let deaths = is_dead.then(|| Arc::new(Deaths { sent, rows: vec![row], redrives: 0 }));
        let fresh = delivery(records.slice_ref(record.fields), timestamp_ms, origin);
        let delivery = Delivery { failures, deaths, ..fresh };
        let came = message(&delivery, &mut BytesMut::new()).unwrap();
        prop_assert_eq!(&came.content.body[..], value.as_deref().unwrap_or_default());
        let properties = Properties::new(came.content.properties).unwrap();
        let headers = properties.headers.unwrap_or_default();
        prop_assert_eq!(headers.get("x-delivery-count").is_some(), failures > 0);
        if is_dead {
            prop_assert!(headers.get("x-death").is_some() && properties.expiration.is_none());
            prop_assert_eq!((came.exchange, came.routing_key), ("dlx".into(), "late".into()));
        }
    }
}

#[test]
fn an_event_is_stored_as_text_and_comes_back_with_its_prefix_and_types() {
    for prefix in ["cloudEvents_", "cloudEvents:", "ce-"] {
        let text = |text: &'static str| Value::String(Bytes::from(text));
        let attributes = [
            ("specversion", text("1.0"), "1.0"),
            ("id", Value::I32(-7), "-7"),
            ("source", Value::Binary("/s".into()), "/s"),
            ("type", text("t"), "t"),
            ("time", Value::Timestamp(86_400), "1970-01-02T00:00:00Z"),
            ("urgent", Value::Bool(true), "true"),
            ("hash", Value::Binary(Bytes::from_static(b"\0\xff")), "AP8="),
            ("partitionkey", text("k"), "k"),
        ];
        let table = TableWriter::new().field("ce_own", &text("x")).field(&format!("{prefix}void"), &Value::Void);
        let table = attributes.iter().fold(table, |table, one| table.field(&format!("{prefix}{}", one.0), &one.1));
        let mut publish = publish(Vec::new(), b"data");
        publish.method.routing_key = "key".into();
        publish.properties =
            Properties { headers: Some(table.table()), expiration: Some("9".into()), ..Properties::default() };
        publish.content.properties = frame::properties_bytes(&publish.properties);
        let mut writer = Writer::default();
        assert_eq!(writer.put(Now::default(), &publish, None), Ok(true));
        let batch = writer.finish().unwrap().batch;
        let records = batch::inflate(batch.bytes(), batch.header()).unwrap();
        let record = Records::of(&records, batch.header()).next().unwrap().unwrap();
        let event = model::cloud_event::CloudEvent::of_binary(&record).unwrap();
        for (name, _, stored) in &attributes {
            assert_eq!(event.attribute(name), Some(*stored));
        }
        assert_eq!(record.key, Some(&b"k"[..]));
        let delivery = delivery(records.slice_ref(record.fields), 0, crate::ORIGIN);
        let came = message(&delivery, &mut BytesMut::new()).unwrap();
        assert_eq!((came.routing_key, came.content), ("key".into(), publish.content));
    }
}

#[test]
fn a_delay_may_be_any_number_or_a_text() {
    let text = |text: &'static str| Value::String(Bytes::from(text));
    for (value, delay_ms) in [
        (Value::I64(1_500), Some(1_500)),
        (Value::F32(1_500.5), Some(1_500)),
        (Value::F64(60_000.0), Some(60_000)),
        (Value::Decimal { scale: 1, value: 15_005 }, Some(1_500)),
        (text("1500"), Some(1_500)),
        (text("soon"), None),
        (Value::F64(f64::NAN), None),
        (Value::Decimal { scale: 200, value: 1 }, None),
        (Value::I64(-5), None),
    ] {
        let mut publish = publish(Vec::new(), b"");
        publish.method.exchange = "delayed".into();
        publish.properties.headers = Some(TableWriter::new().field("x-delay", &value).table());
        let mut writer = Writer::default();
        assert_eq!(writer.put(Now::default(), &publish, None), Ok(true));
        assert_eq!(writer.finish().unwrap().delay_ms, delay_ms, "{value:?}");
    }
}
