// SPDX-License-Identifier: Apache-2.0
//! A connection's consumers by kernel id, and the byte credit of each.
//!
//! The kernel delivers to a consumer until its credit is spent. The connection returns credit once half is used and the
//! client is reading. A stalled client therefore pins bounded memory, and a fast client costs one command per several
//! hundred kilobytes. Credit is fixed when a consumer starts; later consumers on a connection get less.

use crate::session::ChannelKey;
use crate::wire::ShortString;
use kernel::ledger::queue::ConsumerId;
use std::collections::{BTreeMap, BTreeSet};

/// The smallest credit that a consumer gets.
const CAPACITY_BYTES_MIN: u64 = 16 * 1024;

#[derive(Debug)]
struct Consumer {
    channel: ChannelKey,
    number: u64,
    queue: ShortString,
    available_bytes: u64,
    /// Credit spent and not yet returned.
    used_bytes: u64,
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
        self.by_id.insert(id, Consumer { channel, number, queue: ShortString::EMPTY, available_bytes, used_bytes: 0 });
        self.ids.insert((channel, number), id);
        id
    }

    pub fn set_queue(&mut self, id: ConsumerId, queue: &ShortString) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            consumer.queue = queue.detached();
        }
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
