// SPDX-License-Identifier: Apache-2.0
//! The client's side of MQTT's packets.
//!
//! Must not know: sessions, or the order of packets.
//! Source: MQTT 3.1.1 and MQTT 5.0, chapter 3.

use bytes::{BufMut, BytesMut};
use head_mqtt::wire::properties::{self, RECEIVE_MAXIMUM, SESSION_EXPIRY, Value, WILL_DELAY};
use head_mqtt::wire::{AckKind, Fault, Put, Qos, Reader, Reason, Version};

pub const PINGREQ: [u8; 2] = [0xc0, 0];
pub const DISCONNECT: [u8; 2] = [0xe0, 0];

/// The choices that a client makes in CONNECT. Only MQTT 5 sends the last two.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub version: Version,
    /// The session never expires. Any other session starts clean and ends with its connection.
    pub is_durable: bool,
    pub keep_alive_s: u16,
    pub receive_max: u32,
    pub will_delay_s: u32,
}

#[derive(Clone, Debug)]
pub struct Publish {
    pub topic: String,
    pub qos: Qos,
    pub retain: bool,
    pub dup: bool,
    pub packet_id: u16,
    pub payload: Vec<u8>,
}

/// A packet from the broker.
#[derive(Debug)]
pub enum Packet {
    Connack { is_present: bool, code: u8 },
    Publish(Publish),
    Ack { kind: AckKind, packet_id: u16, reason: Reason },
    Suback { is_granted: bool },
    Pingresp,
    Disconnect(Reason),
}

pub fn ack(kind: AckKind, packet_id: u16) -> Vec<u8> {
    packet(kind as u8, &packet_id.to_be_bytes())
}

impl Terms {
    /// The will has QoS 2.
    pub fn connect(&self, client_id: &str, will_topic: &str, will: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_binary(b"MQTT");
        body.extend([self.version as u8, 0x14 | (u8::from(!self.is_durable) << 1)]);
        body.put_u16(self.keep_alive_s);
        let expiry_s = if self.is_durable { u32::MAX } else { 0 };
        self.put_properties(&mut body, &[(SESSION_EXPIRY, expiry_s), (RECEIVE_MAXIMUM, self.receive_max)]);
        body.put_binary(client_id.as_bytes());
        self.put_properties(&mut body, &[(WILL_DELAY, self.will_delay_s)]);
        body.put_binary(will_topic.as_bytes());
        body.put_binary(will);
        packet(0x10, &body)
    }

    pub fn subscribe(&self, packet_id: u16, filters: &[(&str, Qos)]) -> Vec<u8> {
        let mut body = packet_id.to_be_bytes().to_vec();
        self.put_properties(&mut body, &[]);
        for (filter, qos) in filters {
            body.put_binary(filter.as_bytes());
            body.push(*qos as u8);
        }
        packet(0x82, &body)
    }

    pub fn publish(&self, publish: &Publish) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_binary(publish.topic.as_bytes());
        if publish.qos != Qos::AtMostOnce {
            body.put_u16(publish.packet_id);
        }
        self.put_properties(&mut body, &[]);
        body.put_slice(&publish.payload);
        packet(0x30 | (u8::from(publish.dup) << 3) | ((publish.qos as u8) << 1) | u8::from(publish.retain), &body)
    }

    /// Takes the first packet, if that packet is complete.
    pub fn read(&self, input: &mut BytesMut) -> Result<Option<Packet>, String> {
        let mut reader = Reader(input);
        let (Ok(first), Ok(body)) = (reader.u8(), reader.block()) else { return Ok(None) };
        let packet = self.decode(first, Reader(body));
        let bytes = input.len() - reader.0.len();
        let bytes = input.split_to(bytes);
        packet.map(Some).map_err(|fault| format!("the broker sent a malformed packet: {}: {bytes:?}", fault.text))
    }

    fn decode(&self, first: u8, mut body: Reader<'_>) -> Result<Packet, Fault> {
        let kinds = [AckKind::Puback, AckKind::Pubrec, AckKind::Pubrel, AckKind::Pubcomp];
        if let Some(kind) = kinds.into_iter().find(|kind| *kind as u8 == first) {
            return Ok(Packet::Ack { kind, packet_id: body.u16()?, reason: Reason(body.u8().unwrap_or(0)) });
        }
        Ok(match first {
            0x20 => Packet::Connack { is_present: body.flag()?, code: body.u8()? },
            0x30..=0x3f => {
                let topic = body.text()?.to_owned();
                let qos = Qos::from_bits(first >> 1)?;
                let packet_id = if qos == Qos::AtMostOnce { 0 } else { body.u16()? };
                let payload = self.behind_properties(body)?.to_vec();
                Packet::Publish(Publish { topic, qos, retain: first & 1 != 0, dup: first & 8 != 0, packet_id, payload })
            }
            0x90 => {
                body.u16()?;
                Packet::Suback {
                    is_granted: !self.behind_properties(body)?.iter().any(|code| Reason(*code).is_failure()),
                }
            }
            0xd0 => Packet::Pingresp,
            0xe0 => Packet::Disconnect(Reason(body.u8()?)),
            _ => return Err(Fault::protocol("the client expects no packet of this type")),
        })
    }

    fn behind_properties<'a>(&self, mut body: Reader<'a>) -> Result<&'a [u8], Fault> {
        if self.version == Version::V5 {
            body.block()?;
        }
        Ok(body.rest())
    }

    fn put_properties(&self, body: &mut Vec<u8>, numbers: &[(u8, u32)]) {
        if self.version == Version::V5 {
            let mut block = Vec::new();
            numbers.iter().for_each(|(id, number)| properties::put(&mut block, *id, Value::Number(*number)));
            body.put_block(&block);
        }
    }
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    packet.put_block(body);
    packet
}
