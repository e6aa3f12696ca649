// SPDX-License-Identifier: Apache-2.0
//! The client's side of the MQTT wire format.
//!
//! Owns: encoding and decoding, independently of the broker's codec. Must not know: sockets.
//! Source: MQTT 3.1.1, chapters 2 and 3.

use bytes::BufMut;
use std::io;

/// Longer than any workload, so no client needs PINGREQ.
const KEEP_ALIVE_S: u16 = 3_600;

/// The first byte of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publish<'a> {
    pub topic: &'a [u8],
    pub payload: &'a [u8],
    pub qos: u8,
    /// Unused at QoS 0.
    pub id: u16,
    pub retain: bool,
    pub dup: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Connect<'a> {
    pub client_id: &'a str,
    pub is_persistent: bool,
    pub will: Option<Publish<'a>>,
    /// The password of the user whose name is the client id.
    pub password: Option<&'a str>,
}

/// A packet from the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    Connack { has_session: bool },
    Suback,
    Publish(Publish<'a>),
    Ack(Ack, u16),
}

/// Encoded packets that wait for the socket.
#[derive(Debug, Default)]
pub struct Output(pub Vec<u8>);

impl Output {
    pub fn connect(&mut self, connect: Connect<'_>) -> &mut Output {
        let mut flags = u8::from(!connect.is_persistent) << 1;
        let mut fields = vec![connect.client_id.as_bytes()];
        if let Some(will) = connect.will {
            flags |= 0x04 | (will.qos << 3) | (u8::from(will.retain) << 5);
            fields.extend([will.topic, will.payload]);
        }
        if let Some(password) = connect.password {
            flags |= 0xc0;
            fields.extend([connect.client_id.as_bytes(), password.as_bytes()]);
        }
        self.begin(0x10, 10 + fields.iter().map(|field| 2 + field.len()).sum::<usize>());
        self.field(b"MQTT");
        self.0.put_slice(&[4, flags]);
        self.0.put_u16(KEEP_ALIVE_S);
        fields.into_iter().for_each(|field| self.field(field));
        self
    }

    pub fn subscribe(&mut self, filter: &str, qos: u8) {
        self.begin(0x82, 5 + filter.len());
        self.0.put_u16(1);
        self.field(filter.as_bytes());
        self.0.push(qos);
    }

    pub fn publish(&mut self, Publish { topic, payload, qos, id, retain, dup }: Publish<'_>) {
        let id = &id.to_be_bytes()[..if qos > 0 { 2 } else { 0 }];
        let first = 0x30 | (u8::from(dup) << 3) | (qos << 1) | u8::from(retain);
        self.begin(first, 2 + topic.len() + id.len() + payload.len());
        self.field(topic);
        self.0.put_slice(id);
        self.0.put_slice(payload);
    }

    pub fn ack(&mut self, ack: Ack, id: u16) {
        self.begin(ack as u8, 2);
        self.0.put_u16(id);
    }

    fn begin(&mut self, first: u8, body_bytes: usize) {
        self.0.push(first);
        model::varint::write_u64(&mut self.0, body_bytes as u64);
    }

    fn field(&mut self, bytes: &[u8]) {
        self.0.put_u16(bytes.len() as u16);
        self.0.put_slice(bytes);
    }
}

/// A packet id for the message with this number.
pub fn id_of(number: u64) -> u16 {
    1 + (number % u64::from(u16::MAX)) as u16
}

/// Takes a packet from the front of `input`. Returns `None` while the packet is incomplete.
///
/// # Errors
/// The packet is malformed, or refuses a connection or a subscription.
pub fn take<'a>(input: &mut &'a [u8]) -> io::Result<Option<Packet<'a>>> {
    let Some((&first, rest)) = input.split_first() else { return Ok(None) };
    let Some(last) = rest.iter().position(|byte| byte & 0x80 == 0) else { return Ok(None) };
    let (length, rest) = rest.split_at(last + 1);
    let body_bytes = length.iter().rev().fold(0, |sum, byte| (sum << 7) | usize::from(byte & 0x7f));
    let Some((body, rest)) = rest.split_at_checked(body_bytes) else { return Ok(None) };
    *input = rest;
    let unexpected = || io::Error::other(format!("the broker sent the packet {first:02x} {body:02x?}"));
    decode(first, body).map(Some).ok_or_else(unexpected)
}

fn decode(first: u8, body: &[u8]) -> Option<Packet<'_>> {
    let (number, rest) = split_u16(body)?;
    match (first, body) {
        (0x20, [flags, 0]) => Some(Packet::Connack { has_session: *flags == 1 }),
        (0x90, [_, _, 0..=2]) => Some(Packet::Suback),
        (0x30..=0x3f, _) => {
            let (topic, rest) = rest.split_at_checked(number.into())?;
            let qos = (first >> 1) & 3;
            let (id, payload) = if qos > 0 { split_u16(rest)? } else { (0, rest) };
            Some(Packet::Publish(Publish { topic, payload, qos, id, retain: first & 1 != 0, dup: first & 8 != 0 }))
        }
        _ => {
            let ack = [Ack::Puback, Ack::Pubrec, Ack::Pubrel, Ack::Pubcomp].into_iter().find(|ack| *ack as u8 == first);
            Some(Packet::Ack(ack?, number))
        }
    }
}

fn split_u16(bytes: &[u8]) -> Option<(u16, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u16::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_reads_back_only_when_complete() {
        let publish = Publish { topic: b"a/b", payload: &[7; 300], qos: 2, id: 9, retain: true, dup: true };
        let mut output = Output::default();
        output.publish(publish);
        assert!((0..output.0.len()).all(|end| take(&mut &output.0[..end]).unwrap().is_none()));
        assert_eq!(take(&mut &output.0[..]).unwrap(), Some(Packet::Publish(publish)));
    }

    #[test]
    fn a_refusal_is_an_error() {
        assert!(take(&mut &[0x20, 2, 0, 5][..]).is_err());
        assert!(take(&mut &[0x90, 3, 0, 1, 0x80][..]).is_err());
    }
}
