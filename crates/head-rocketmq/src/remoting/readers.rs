// SPDX-License-Identifier: Apache-2.0
//! A connection's memory of the groups and topics that the connection pulls. The memory keeps the coordinator, and
//! with the coordinator every disk sync, off the path of a pull.
//!
//! After a reset, the queue's next pull answers "offset moved". Until then the client's commits are stale and ignored.
//! A client that pulls from a replica (`routes.rs`) still commits at the master, which cannot see that answer. There
//! the commits count again once a commit has the new offset.

use crate::errors::Error;
use crate::filter::Filter;
use contract::memory::{Charge, ClientMemory};
use model::{NamespaceId, Now};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The watch that interrupts the connection's pulls after a reset. No partition has this id.
pub(super) const RESET_WATCH: u64 = u64::MAX;
/// The time until a pull reads the group's settings and subscription again.
const FRESH_MS: u64 = 1_000;
/// A queue's pulls commit at most this often. Clients also commit by themselves, every five seconds and at the end.
const COMMIT_MS: u64 = 100;
/// A queue without a pull for this long has gone to another consumer.
const UNUSED_MS: u64 = 60_000;
/// The master ignores commits for at most this long after a reset that a replica reports. The time covers a long poll.
const REPLICA_RESET_MS: u64 = 30_000;
const READER_BYTES: usize = 2048;
const QUEUE_BYTES: usize = 96;
/// The memory of a parsed filter for each byte of its expression.
pub(super) const FILTER_BYTES_PER_BYTE: usize = 32;

/// Namespace, group and topic.
pub(super) type ReaderKey = (NamespaceId, String, String);

#[derive(Default)]
pub(super) struct Readers {
    by_key: BTreeMap<ReaderKey, Reader>,
    sweep_us: u64,
}

/// A subscription from a heartbeat.
#[derive(Clone)]
pub(super) struct Subscribed {
    pub filter: Arc<Filter>,
    pub version: i64,
    pub expression_bytes: usize,
}

#[derive(Default)]
pub(super) struct Reader {
    pub subscribed: Option<Subscribed>,
    /// The mean stored size of the last pull's messages.
    pub message_bytes: Option<usize>,
    fresh_until_us: u64,
    queues: BTreeMap<u32, Queue>,
    charge: Charge,
}

#[derive(Default)]
struct Queue {
    used_until_us: u64,
    commit_from_us: u64,
    reset: Option<u64>,
    /// The last pull has sent the client to a replica, so commits stand in for pulls as signs of use.
    is_at_replica: bool,
}

impl Readers {
    pub fn get(&mut self, key: &ReaderKey) -> Option<&mut Reader> {
        self.by_key.get_mut(key)
    }

    /// True if the reader is recent and knows the subscription of this version.
    pub fn is_fresh(&self, now: Now, key: &ReaderKey, version: Option<i64>) -> bool {
        let reader = self.by_key.get(key).filter(|reader| now.mono_us < reader.fresh_until_us);
        reader.is_some_and(|reader| reader.subscribed.as_ref().map(|known| known.version) >= version)
    }

    pub fn refresh(
        &mut self,
        now: Now,
        memory: &ClientMemory,
        key: ReaderKey,
        subscribed: Option<Subscribed>,
    ) -> Result<(), Error> {
        self.sweep(now);
        let filter_bytes = subscribed.as_ref().map_or(0, |one| one.expression_bytes * FILTER_BYTES_PER_BYTE);
        let queue_bytes = self.by_key.get(&key).map_or(0, |reader| reader.queues.len() * QUEUE_BYTES);
        let charge = memory.try_charge(READER_BYTES + filter_bytes + queue_bytes).map_err(|_| Error::Busy)?;
        let reader = self.by_key.entry(key).or_default();
        (reader.subscribed, reader.charge, reader.fresh_until_us) =
            (subscribed, charge, now.mono_us_after_ms(FRESH_MS));
        Ok(())
    }

    /// A heartbeat may change subscriptions.
    pub fn expire(&mut self) {
        self.by_key.values_mut().for_each(|reader| reader.fresh_until_us = 0);
    }

    pub fn reset(&mut self, now: Now, key: &ReaderKey, offsets: &[(u32, u64)]) {
        let Some(reader) = self.by_key.get_mut(key) else { return };
        for (id, offset) in offsets {
            let Some(queue) = reader.queues.get_mut(id) else { continue };
            queue.reset = Some(*offset);
            if queue.is_at_replica {
                queue.used_until_us = queue.used_until_us.min(now.mono_us_after_ms(REPLICA_RESET_MS));
            }
        }
    }

    /// Notes a commit. Returns true if the client has not heard of a reset yet.
    pub fn is_stale(&mut self, now: Now, key: &ReaderKey, queue: u32, offset: u64) -> bool {
        let Some(queue) = self.get(key).and_then(|reader| reader.queues.get_mut(&queue)) else { return false };
        if queue.is_at_replica {
            queue.reset.take_if(|reset| *reset == offset || now.mono_us >= queue.used_until_us);
            if queue.reset.is_none() {
                queue.used_until_us = now.mono_us_after_ms(UNUSED_MS);
            }
        }
        queue.reset.is_some() && now.mono_us < queue.used_until_us
    }

    fn sweep(&mut self, now: Now) {
        if now.mono_us >= self.sweep_us {
            self.sweep_us = now.mono_us_after_ms(UNUSED_MS);
            self.by_key.retain(|_, reader| {
                reader.queues.retain(|_, queue| now.mono_us < queue.used_until_us);
                !reader.queues.is_empty()
            });
        }
    }
}

impl Reader {
    /// Notes that the client reads the queue. Returns the offset of a reset that the client has not heard of.
    pub fn visit(&mut self, now: Now, queue: u32) -> Option<u64> {
        let queue = self.queues.entry(queue).or_default();
        let was_used = now.mono_us < std::mem::replace(&mut queue.used_until_us, now.mono_us_after_ms(UNUSED_MS));
        queue.reset.take().filter(|_| was_used)
    }

    pub fn track_replica(&mut self, queue: u32, is_at_replica: bool) {
        self.queues.entry(queue).and_modify(|queue| queue.is_at_replica = is_at_replica);
    }

    /// True if this pull's commit is due.
    pub fn commits(&mut self, now: Now, queue: u32) -> bool {
        let queue = self.queues.entry(queue).or_default();
        let is_due = queue.reset.is_none() && now.mono_us >= queue.commit_from_us;
        if is_due {
            queue.commit_from_us = now.mono_us_after_ms(COMMIT_MS);
        }
        is_due
    }
}
