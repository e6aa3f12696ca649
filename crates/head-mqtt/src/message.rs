// SPDX-License-Identifier: Apache-2.0
//! An application message on its way in, and its form in verbs, wills and retained key-value pairs.
//!
//! Stored layout, in the types of `wire/fields.rs`:
//! ```text
//! QoS u8 | retain u8 | publisher u64 | since ms u64 | topic string | properties block | payload
//! ```

use crate::events;
use crate::wire::decode::Publish;
use crate::wire::properties::MESSAGE_EXPIRY;
use crate::wire::{Fault, Properties, Put, Qos, Reader, Version};
use bytes::BufMut;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub qos: Qos,
    pub retain: bool,
    /// See [`crate::topic::publisher`].
    pub publisher: u64,
    /// The wall-clock time at which the expiry interval starts.
    pub since_ms: u64,
    pub topic: &'a str,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    #[inline]
    pub fn new(publish: &Publish<'a>, version: Version, publisher: u64, since_ms: u64) -> Message<'a> {
        let Publish { qos, retain, topic, properties, payload, .. } = *publish;
        let properties = if version == Version::V5 { properties } else { events::implied_properties(payload) };
        Message { qos, retain, publisher, since_ms, topic, properties, payload }
    }

    /// A message of the broker itself, at QoS 1.
    pub fn of_broker(topic: &'a str, payload: &'a [u8]) -> Message<'a> {
        let properties = Properties::default();
        Message { qos: Qos::AtLeastOnce, retain: false, publisher: 0, since_ms: 0, topic, properties, payload }
    }

    /// The expiry interval. An interval of 0 lasts almost a second, so that connected subscribers get the message.
    pub fn lifetime_ms(&self) -> Option<u64> {
        self.properties.number(MESSAGE_EXPIRY).map(|seconds| (u64::from(seconds) * 1000).max(999))
    }

    pub fn expires_ms(&self) -> Option<u64> {
        Some(self.since_ms.saturating_add(self.lifetime_ms()?))
    }

    /// An upper bound on the stored size.
    pub fn bytes(&self) -> usize {
        24 + self.topic.len() + self.properties.0.len() + self.payload.len()
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes());
        out.put_slice(&[self.qos as u8, self.retain.into()]);
        out.put_u64(self.publisher);
        out.put_u64(self.since_ms);
        out.put_binary(self.topic.as_bytes());
        out.put_block(self.properties.0);
        out.put_slice(self.payload);
    }

    /// Reads a message that extends to the end of the reader.
    pub fn read(reader: &mut Reader<'a>) -> Result<Message<'a>, Fault> {
        Ok(Message {
            qos: Qos::from_bits(reader.u8()?)?,
            retain: reader.flag()?,
            publisher: reader.u64()?,
            since_ms: reader.u64()?,
            topic: reader.text()?,
            properties: Properties(reader.block()?),
            payload: reader.rest(),
        })
    }
}
