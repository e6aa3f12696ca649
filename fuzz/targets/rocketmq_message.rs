// SPDX-License-Identifier: Apache-2.0
//! Fuzzes RocketMQ's message layouts. Any record, and any message of a batch, must become a valid stored message.
#![no_main]

use bytes::Bytes;
use head_rocketmq::message::{Message, UNKNOWN_HOST, View};
use head_rocketmq::remoting::wire::stored::{self, StoredPosition};
use head_rocketmq::{ORIGIN, Settings};
use kernel::api::origin::Origin;
use libfuzzer_sys::fuzz_target;
use model::batch::{HEADER_BYTES, Record, Records};

fuzz_target!(|data: &[u8]| {
    if let Some(record) = Record::of(data, 0) {
        deliver(&View::of(record, ORIGIN));
        deliver(&View::of(record, Origin::VERBATIM));
    }
    let body = Bytes::copy_from_slice(data);
    let properties = Default::default();
    let born_host = UNKNOWN_HOST;
    let codec = None;
    let envelope = Message { flag: 0, born_ms: 0, born_host, reconsume_times: 0, properties, body, codec };
    let read = stored::read(&envelope.body).unwrap_or_default().into_iter().map(|decoded| decoded.message);
    for message in read.chain(stored::read_batch(&envelope).unwrap_or_default()) {
        let batch = message.to_batch(0);
        let record = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next().unwrap().unwrap();
        let delivered = deliver(&View::of(record, ORIGIN));
        assert_eq!(Message { properties: message.properties.clone(), ..delivered }, message);
    }
});

fn deliver(view: &View<'_>) -> Message {
    let place = StoredPosition { topic: "t", queue: 0, offset: 0, physical_offset: 0 };
    let mut out = Vec::new();
    stored::write(&mut out, (&Settings::default(), UNKNOWN_HOST), place, view, &[]);
    stored::read(&out.into()).unwrap().remove(0).message
}
