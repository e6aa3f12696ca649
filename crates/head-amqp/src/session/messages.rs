// SPDX-License-Identifier: Apache-2.0
//! Messages as they pass through a session: publishes on their way in, deliveries on their way out, and settlements.
//!
//! Must not know: the state of a session or a channel.

use crate::wire::methods::BasicPublish;
use crate::wire::{Properties, ShortString};
use bytes::Bytes;
use kernel::api::queue::Lease;

/// A channel number and its generation, so a late reply cannot reach a reopened channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelKey {
    pub number: u16,
    pub life: u64,
}

/// A message's properties and body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The encoded properties, as received.
    pub properties: Bytes,
    pub body: Bytes,
}

impl Content {
    pub fn bytes(&self) -> usize {
        self.properties.len() + self.body.len()
    }
}

/// Identifies one publish, or a run of consecutive publishes on a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishRequestId {
    pub channel: ChannelKey,
    /// The sequence number of the first publish, in confirm mode.
    pub confirm: Option<u64>,
    pub count: u32,
    pub bytes: usize,
}

impl PublishRequestId {
    /// Extends the run with the channel's next publish.
    pub fn join(&mut self, next: PublishRequestId) {
        self.count += next.count;
        self.bytes += next.bytes;
    }

    /// Splits the run after `count` publishes.
    pub fn part(self, count: u32) -> (PublishRequestId, PublishRequestId) {
        let confirm = self.confirm.map(|first| first + u64::from(count));
        (PublishRequestId { count, ..self }, PublishRequestId { confirm, count: self.count - count, bytes: 0, ..self })
    }
}

/// A message to be routed.
#[derive(Clone, Debug, PartialEq)]
pub struct Publish {
    pub request_id: PublishRequestId,
    pub method: BasicPublish,
    pub properties: Properties,
    pub content: Content,
}

/// A message on its way to a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The kernel's handle for this delivery.
    pub lease: Lease,
    pub redelivered: bool,
    pub exchange: ShortString,
    pub routing_key: ShortString,
    pub content: Content,
}

/// The client's verdict on a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    Ack,
    /// Requeue the message without reporting a failure, as `basic.nack` and `basic.recover` do.
    Requeue,
    /// Requeue the message after a failed attempt, as `basic.reject` does.
    Retry,
    /// Drop or dead-letter the message.
    Discard,
}

impl Settlement {
    pub(super) fn rejected(requeue: bool) -> Settlement {
        if requeue { Settlement::Requeue } else { Settlement::Discard }
    }
}
