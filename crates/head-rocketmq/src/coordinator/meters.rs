// SPDX-License-Identifier: Apache-2.0
//! Sums the connections' reports into the rates of each namespace and of each group.
//!
//! A group's meters for a topic count against the user who first reports them, and end with the group or the topic.
//! A namespace's own meters have a fixed size, and only an administrator makes namespaces.

use super::members::Role;
use super::pairs::{Key, Volatile};
use super::{Caller, Registry, allowed};
use crate::errors::Error;
use crate::meter::{Meter, Rates};
use crate::traffic::{EVENT_COUNT, QUEUE_BYTES, REPORT_MS, Reading, Report, SEND_CLASS_COUNT, Traffic};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::auth::{Action, Resource};
use model::NamespaceId;
use std::collections::BTreeMap;

/// The meters, their key and their share of a map node.
const READER_BYTES: usize = size_of::<Reader>() + 512;

/// Namespace, group and topic id.
type ReaderKey = (NamespaceId, String, [u8; 16]);

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Meters {
    namespaces: BTreeMap<NamespaceId, Box<Totals>>,
    readers: BTreeMap<ReaderKey, Box<Reader>>,
    reader_bytes: usize,
    /// The new sizes of readers, for the next decision.
    pub changed_bytes: BTreeMap<Bytes, u64>,
}

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
struct Totals {
    events: [Meter; EVENT_COUNT],
    send_classes: [Meter; SEND_CLASS_COUNT],
    send_ms_max: u64,
}

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
struct Reader {
    delivered: Meter,
    delivered_bytes: Meter,
    returned: Meter,
    pulled: BTreeMap<u32, u64>,
}

impl Reader {
    fn held_bytes(&self) -> usize {
        READER_BYTES + self.pulled.len() * QUEUE_BYTES
    }
}

impl Meters {
    pub fn held_bytes(&self) -> usize {
        self.reader_bytes
    }

    /// Ends the readers of a deleted group or topic.
    pub fn forget(&mut self, is_deleted: impl Fn(&ReaderKey) -> bool) {
        for (key, reader) in self.readers.extract_if(.., |key, _| is_deleted(key)) {
            self.reader_bytes -= reader.held_bytes();
            self.changed_bytes.insert(charge_key(&key), 0);
        }
    }

    pub fn forget_namespace(&mut self, namespace: NamespaceId) {
        self.namespaces.remove(&namespace);
        self.forget(|key| key.0 == namespace);
    }

    /// After a reset, the earlier pulls say nothing about the messages in flight.
    pub fn forget_pulls(&mut self, key: &ReaderKey, offsets: &[(u32, u64)]) {
        let Some(reader) = self.readers.get_mut(key) else { return };
        for (queue, offset) in offsets {
            reader.pulled.entry(*queue).and_modify(|next| *next = *offset);
        }
    }
}

impl Registry {
    /// A reading without room is left out, and the room logs that refusal.
    pub(super) fn report(&mut self, by: Caller<'_>, report: Report) -> Result<(), Error> {
        let totals = self.meters.namespaces.entry(by.ctx.namespace).or_default();
        let meters = totals.events.iter_mut().chain(&mut totals.send_classes);
        for (meter, count) in meters.zip(report.events.into_iter().chain(report.send_classes)) {
            if count > 0 {
                meter.add(by.now.wall_ms, REPORT_MS, count);
            }
        }
        totals.send_ms_max = totals.send_ms_max.max(report.send_ms_max);
        let mut outcome = Ok(());
        for reading in report.readings {
            outcome = outcome.and(self.add_reading(by, reading));
        }
        outcome
    }

    pub(super) fn traffic(&self, by: Caller<'_>) -> Result<Traffic, Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::Describe))?;
        let Some(totals) = self.meters.namespaces.get(&by.ctx.namespace) else { return Ok(Traffic::default()) };
        Ok(Traffic {
            events: totals.events.each_ref().map(|meter| meter.rates(by.now.wall_ms)),
            send_classes: totals.send_classes.each_ref().map(|meter| meter.rates(by.now.wall_ms).minute.sum),
            send_ms_max: totals.send_ms_max,
        })
    }

    /// A group without members has no pulled messages in flight.
    pub(super) fn reading(&self, by: Caller<'_>, group: String, topic_id: [u8; 16]) -> Result<Reading<Rates>, Error> {
        by.needs_group(&group, Action::Describe)?;
        let key = (by.ctx.namespace, group, topic_id);
        let now_ms = by.now.wall_ms;
        let Some(reader) = self.meters.readers.get(&key) else { return Ok(Reading::default()) };
        let has_members = self.members.named(key.0, Role::Consumer, &key.1).next().is_some();
        Ok(Reading {
            group: key.1,
            topic_id,
            delivered: reader.delivered.rates(now_ms),
            delivered_bytes: reader.delivered_bytes.rates(now_ms),
            returned: reader.returned.rates(now_ms),
            pulled: if has_members { reader.pulled.clone() } else { BTreeMap::new() },
        })
    }

    fn add_reading(&mut self, by: Caller<'_>, reading: Reading<u64>) -> Result<(), Error> {
        let Reading { group, topic_id, delivered, delivered_bytes, returned, pulled } = reading;
        let key = (by.ctx.namespace, group, topic_id);
        let old = self.meters.readers.get(&key);
        let is_idle = old.is_none() && delivered + returned == 0;
        if is_idle || !by.ctx.allows_group(&key.1, Action::Read) || !self.has_group(by, &key.1) {
            return Ok(());
        }
        let new_queues = pulled.keys().filter(|queue| old.is_none_or(|old| !old.pulled.contains_key(*queue)));
        let more_bytes = new_queues.count() * QUEUE_BYTES + if old.is_none() { READER_BYTES } else { 0 };
        if more_bytes > 0 {
            let bytes = old.map_or(0, |old| old.held_bytes()) + more_bytes;
            self.reserve(more_bytes)?;
            self.meters.reader_bytes += more_bytes;
            self.meters.changed_bytes.insert(charge_key(&key), bytes as u64);
        }
        let reader = self.meters.readers.entry(key).or_default();
        reader.delivered.add(by.now.wall_ms, REPORT_MS, delivered);
        reader.delivered_bytes.add(by.now.wall_ms, REPORT_MS, delivered_bytes);
        reader.returned.add(by.now.wall_ms, REPORT_MS, returned);
        reader.pulled.extend(pulled);
        Ok(())
    }
}

fn charge_key((namespace, group, topic_id): &ReaderKey) -> Bytes {
    Key::volatile(Volatile::Meters, namespace.0).text(group).bytes(topic_id).into_bytes()
}
