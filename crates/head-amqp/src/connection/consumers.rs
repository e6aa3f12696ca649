// SPDX-License-Identifier: Apache-2.0
//! A connection's consumers by kernel id, and the byte credit of each.
//!
//! The kernel delivers to a consumer until its credit is spent. The connection returns credit once half is used and the
//! client is reading. A stalled client therefore pins bounded memory, and a fast client costs one command per several
//! hundred kilobytes. Credit is fixed when a consumer starts; later consumers on a connection get less.

use crate::session::ChannelKey;
use crate::wire::ShortString;
use kernel::api::queue::Consume;
use kernel::ledger::queue::{Batching, ConsumerId};
use std::collections::{BTreeMap, BTreeSet};

/// The smallest credit that a consumer gets.
const CAPACITY_BYTES_MIN: u64 = 16 * 1024;
/// No consumer has this id, because the ids of a connection begin at 1.
pub const UNUSED_ID: ConsumerId = ConsumerId(0);

#[derive(Debug)]
struct Consumer {
    channel: ChannelKey,
    number: u64,
    queue: ShortString,
    available_bytes: u64,
    /// Credit spent and not yet returned.
    used_bytes: u64,
    /// The command that has started the consumer, and that starts the consumer again at the next owner.
    consume: Option<Box<Consume>>,
    batching: Option<Batching>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No owner has accepted the consumer yet. The consumer of a stream stays in this phase.
    Detached,
    Attached,
    /// The client's cancel is in flight.
    Cancelling,
}

/// Maps kernel consumer ids to channels and tracks byte credit.
#[derive(Debug)]
pub struct Consumers {
    by_id: BTreeMap<ConsumerId, Consumer>,
    ids: BTreeMap<(ChannelKey, u64), ConsumerId>,
    last: u64,
    output_bytes_max: u64,
    /// Consumers that have spent at least half their credit.
    pending: BTreeSet<ConsumerId>,
}

impl Consumers {
    pub fn new(output_bytes_max: u64) -> Consumers {
        Consumers { by_id: BTreeMap::new(), ids: BTreeMap::new(), last: 0, output_bytes_max, pending: BTreeSet::new() }
    }

    /// The credit for the next new consumer.
    pub fn available_bytes(&self) -> u64 {
        (self.output_bytes_max / (4 + self.by_id.len() as u64)).max(CAPACITY_BYTES_MIN)
    }

    pub fn add(&mut self, channel: ChannelKey, number: u64, available_bytes: u64) -> ConsumerId {
        self.last += 1;
        let id = ConsumerId(self.last);
        let consumer = Consumer {
            channel,
            number,
            queue: ShortString::EMPTY,
            available_bytes,
            used_bytes: 0,
            consume: None,
            batching: None,
            phase: Phase::Detached,
        };
        self.by_id.insert(id, consumer);
        self.ids.insert((channel, number), id);
        id
    }

    pub fn subscribe(&mut self, queue: &ShortString, consume: Consume, batching: Option<Batching>) {
        if let Some(consumer) = self.by_id.get_mut(&consume.consumer) {
            consumer.queue = queue.detached();
            consumer.consume = Some(Box::new(consume));
            consumer.batching = batching;
        }
    }

    /// Records that the owner has accepted a consumer. Returns the batches that the consumer wants.
    pub fn attach(&mut self, id: ConsumerId) -> Option<Batching> {
        let consumer = self.by_id.get_mut(&id).filter(|consumer| consumer.phase == Phase::Detached)?;
        consumer.phase = Phase::Attached;
        consumer.batching
    }

    /// Returns the commands that start the consumers of a lost owner again, with their full credit.
    ///
    /// A start or a cancel that is still in flight goes to the next owner, so its consumer needs no command.
    pub fn detach(&mut self) -> Vec<(ChannelKey, Consume)> {
        let attached = self.by_id.iter().filter(|(_, consumer)| consumer.phase == Phase::Attached);
        let ids: Vec<ConsumerId> = attached.map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.restart(id)).collect()
    }

    /// Gives a consumer a new id, and returns the command that starts the consumer under that id.
    ///
    /// After a broken link, the same owner serves the connection again, and may still send deliveries whose leases it
    /// has ended. Under the old id, those deliveries would reach the client while another consumer holds them.
    pub fn restart(&mut self, old: ConsumerId) -> Option<(ChannelKey, Consume)> {
        let id = ConsumerId(self.last + 1);
        let consume = Consume { consumer: id, ..self.by_id.get(&old)?.consume.as_deref()?.clone() };
        let consumer = Consumer { phase: Phase::Detached, used_bytes: 0, ..self.by_id.remove(&old)? };
        let channel = consumer.channel;
        self.last = id.0;
        self.pending.remove(&old);
        self.ids.insert((channel, consumer.number), id);
        self.by_id.insert(id, consumer);
        Some((channel, consume))
    }

    pub fn begin_cancel(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            consumer.phase = Phase::Cancelling;
        }
    }

    pub fn is_cancelling(&self, id: ConsumerId) -> bool {
        self.by_id.get(&id).is_some_and(|consumer| consumer.phase == Phase::Cancelling)
    }

    /// True if any consumer gets its deliveries without acknowledgement.
    pub fn has_no_ack(&self) -> bool {
        self.by_id.values().filter_map(|consumer| consumer.consume.as_ref()).any(|consume| consume.no_ack)
    }

    /// The credit that a consumer has got at its start.
    pub fn available_bytes_of(&self, id: ConsumerId) -> u64 {
        self.by_id.get(&id).map_or(0, |consumer| consumer.available_bytes)
    }

    pub fn queue(&self, id: ConsumerId) -> Option<ShortString> {
        self.by_id.get(&id).map(|consumer| consumer.queue.clone())
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConsumerId, ChannelKey, u64)> {
        self.by_id.iter().map(|(id, consumer)| (*id, consumer.channel, consumer.number))
    }

    pub fn find(&self, channel: ChannelKey, number: u64) -> Option<ConsumerId> {
        self.ids.get(&(channel, number)).copied()
    }

    /// Removes a consumer and returns its channel and number.
    pub fn remove(&mut self, id: ConsumerId) -> Option<(ChannelKey, u64)> {
        let Consumer { channel, number, .. } = self.by_id.remove(&id)?;
        self.ids.remove(&(channel, number));
        self.pending.remove(&id);
        Some((channel, number))
    }

    /// Removes and returns all consumers of a channel.
    pub fn remove_all(&mut self, channel: ChannelKey) -> Vec<ConsumerId> {
        let ids: Vec<ConsumerId> = self.ids.range((channel, 0)..=(channel, u64::MAX)).map(|(_, id)| *id).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }

    /// Removes and returns the consumers of all channels.
    pub fn remove_everyone(&mut self) -> Vec<ConsumerId> {
        self.ids.clear();
        self.pending.clear();
        std::mem::take(&mut self.by_id).into_keys().collect()
    }

    /// Charges a delivery to a consumer's credit. `None` if the consumer is gone.
    pub fn take_capacity(&mut self, id: ConsumerId, bytes: u32) -> Option<(ChannelKey, u64)> {
        let consumer = self.by_id.get_mut(&id)?;
        consumer.used_bytes += u64::from(bytes);
        if consumer.used_bytes >= consumer.available_bytes / 2 {
            self.pending.insert(id);
        }
        Some((consumer.channel, consumer.number))
    }

    /// Returns spent credit for each consumer whose channel can take more output.
    pub fn give_back(&mut self, has_capacity: impl Fn(ChannelKey) -> bool, mut give: impl FnMut(ConsumerId, u64)) {
        let by_id = &mut self.by_id;
        self.pending.retain(|id| {
            let Some(consumer) = by_id.get_mut(id) else { return false };
            if !has_capacity(consumer.channel) {
                return true;
            }
            give(*id, std::mem::take(&mut consumer.used_bytes));
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_returns_when_half_is_spent_and_the_channel_has_capacity() {
        let mut consumers = Consumers::new(400_000);
        let channel = ChannelKey { number: 1, life: 1 };
        assert_eq!(consumers.available_bytes(), 100_000);
        let one = consumers.add(channel, 1, 100_000);
        let two = consumers.add(channel, 2, 100_000);
        let given = |consumers: &mut Consumers, has_capacity: bool| {
            let mut given = Vec::new();
            consumers.give_back(|_| has_capacity, |id, bytes| given.push((id, bytes)));
            given
        };
        assert_eq!(consumers.take_capacity(one, 49_999), Some((channel, 1)));
        assert_eq!(given(&mut consumers, true), []);
        consumers.take_capacity(one, 1_000_000);
        consumers.take_capacity(two, 50_000);
        assert_eq!(given(&mut consumers, false), []);
        consumers.remove(two);
        assert_eq!(given(&mut consumers, true), [(one, 1_049_999)]);
        assert_eq!(given(&mut consumers, true), []);
        assert_eq!(consumers.take_capacity(two, 1), None);
        assert_eq!(consumers.remove_all(channel), [one]);
    }
}
