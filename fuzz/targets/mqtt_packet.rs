// SPDX-License-Identifier: Apache-2.0
//! Fuzzes the MQTT decoder in every version. An accepted PUBLISH must survive encoding and decoding.
#![no_main]

use head_mqtt::wire::decode::{self, Packet, Publish};
use head_mqtt::wire::encode::{Encoder, PublishHeader};
use head_mqtt::wire::{Version, properties};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let _ = decode::version(data);
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut rest = data;
        while let Some(packet) = next(&mut rest, version) {
            match packet {
                Packet::Publish(publish) => round_trip(publish, version),
                Packet::Subscribe { filters, .. } | Packet::Unsubscribe { filters, .. } => assert!(filters.count() > 0),
                _ => {}
            }
        }
    }
});

fn next<'a>(input: &mut &'a [u8], version: Version) -> Option<Packet<'a>> {
    let header = decode::fixed_header(input, version).ok()??;
    decode::packet(header.first, &input.split_off(..header.packet_bytes)?[header.header_bytes..], version).ok()
}

fn round_trip(publish: Publish<'_>, version: Version) {
    let Publish { qos, retain, packet_id, topic, payload, .. } = publish;
    let mut block = Vec::new();
    let mut out = Vec::new();
    publish.properties.iter().for_each(|(id, value)| properties::put(&mut block, id, value));
    let topic = topic.as_bytes();
    let payload_bytes = payload.len();
    let header = PublishHeader { dup: false, qos, retain, packet_id, topic, properties: &block, payload_bytes };
    assert!(Encoder::new(version).publish(&mut out, &header));
    out.extend_from_slice(payload);
    assert!(matches!(next(&mut &out[..], version), Some(Packet::Publish(again)) if again == publish));
}
