// SPDX-License-Identifier: Apache-2.0
//! Counts one connection's messages for the rates that RocketMQ's tools show.
//!
//! A connection counts for itself, and reports to the coordinator a second after its first count. The coordinator's
//! stats thus cover all nodes, and no message touches state that connections share.
//!
//! Must not know: how a report travels, or how the coordinator keeps the counts.

use crate::meter::Rates;
use contract::memory::{Charge, ClientMemory};
use contract::tasks::Shared;
use kernel::Ctx;
use model::{Now, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const REPORT_MS: u64 = 1_000;
/// The classes of Apache's `putMessageDistributeTime`. A further class takes all slower sends.
pub const SEND_MS_BELOW: [u64; 12] = [1, 10, 50, 100, 200, 500, 1_000, 2_000, 3_000, 4_000, 5_000, 10_000];
pub const SEND_CLASS_COUNT: usize = SEND_MS_BELOW.len() + 1;
pub const EVENT_COUNT: usize = Event::Miss as usize + 1;

/// A report with this many readings leaves early.
const READINGS_MAX: usize = 64;
const READING_BYTES: usize = 512;
pub const QUEUE_BYTES: usize = 32;
const NEVER: u64 = u64::MAX;

/// The events that a namespace counts. Each is an index into [`Report::events`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message of any timing.
    Sent,
    SentByte,
    SentDelayed,
    SentHalf,
    Delivered,
    /// A pull or poll that has found messages.
    Hit,
    Miss,
}

/// One user's traffic on one connection since the last report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub events: [u64; EVENT_COUNT],
    /// Messages by the time from their arrival to their sync, in the classes of [`SEND_MS_BELOW`].
    pub send_classes: [u64; SEND_CLASS_COUNT],
    pub send_ms_max: u64,
    pub readings: Vec<Reading<u64>>,
}

/// One group's traffic in one topic, as counts in a report and as [`Rates`] in the coordinator's answer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reading<T> {
    pub group: String,
    pub topic_id: [u8; 16],
    pub delivered: T,
    pub delivered_bytes: T,
    /// The messages that consumers have sent back.
    pub returned: T,
    /// The offset after each queue's last pull.
    pub pulled: BTreeMap<u32, u64>,
}

/// The traffic of a namespace since its home shard came to this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Traffic {
    pub events: [Rates; EVENT_COUNT],
    /// The messages of the last minute.
    pub send_classes: [u64; SEND_CLASS_COUNT],
    pub send_ms_max: u64,
}

/// Messages that have become durable together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    /// `Sent`, `SentDelayed` or `SentHalf`.
    pub kind: Event,
    pub count: u64,
    pub bytes: usize,
    pub began_us: u64,
}

/// The answer to a pull or a poll.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub count: u64,
    pub bytes: usize,
    /// A pull's queue and next offset.
    pub pulled: Option<(u32, u64)>,
}

/// The reports that one connection has not sent yet.
pub(crate) struct Tally {
    /// The session asks for this time at every event, and must not pay for a lock.
    due_us: AtomicU64,
    open: Shared<Open>,
}

struct Open {
    /// Only the last report grows. A second report makes all reports due at once.
    reports: Vec<(Arc<Ctx>, Report)>,
    charge: Charge,
}

impl Tally {
    pub fn new(memory: &ClientMemory) -> Tally {
        Tally { due_us: NEVER.into(), open: Shared::new(Open { reports: Vec::new(), charge: memory.charge() }) }
    }

    pub fn count_stored(&self, now: Now, ctx: &Arc<Ctx>, Stored { kind, count, bytes, began_us }: Stored) {
        let took_ms = now.mono_us.saturating_sub(began_us) / 1000;
        self.change(now, ctx, |report, _| {
            report.events[Event::Sent as usize] += count;
            report.events[Event::SentByte as usize] += bytes as u64;
            if kind != Event::Sent {
                report.events[kind as usize] += count;
            }
            report.send_classes[SEND_MS_BELOW.partition_point(|below_ms| *below_ms <= took_ms)] += count;
            report.send_ms_max = report.send_ms_max.max(took_ms);
        });
    }

    pub fn count_delivery(&self, now: Now, ctx: &Arc<Ctx>, reader: (&str, TopicId), delivery: Delivery) {
        self.change(now, ctx, |report, charge| {
            report.events[Event::Delivered as usize] += delivery.count;
            report.events[if delivery.count > 0 { Event::Hit } else { Event::Miss } as usize] += 1;
            let Some(reading) = report.reading(reader, charge) else { return };
            reading.delivered += delivery.count;
            reading.delivered_bytes += delivery.bytes as u64;
            if let Some((queue, next)) = delivery.pulled
                && reading.pulled.insert(queue, next).is_none()
                && charge.try_grow(QUEUE_BYTES).is_err()
            {
                reading.pulled.remove(&queue);
            }
        });
    }

    pub fn count_returned(&self, now: Now, ctx: &Arc<Ctx>, reader: (&str, TopicId)) {
        self.change(now, ctx, |report, charge| {
            if let Some(reading) = report.reading(reader, charge) {
                reading.returned += 1;
            }
        });
    }

    pub fn due_us(&self) -> Option<u64> {
        Some(self.due_us.load(Ordering::Relaxed)).filter(|due_us| *due_us != NEVER)
    }

    /// Takes all reports, each with the identity of its user.
    pub fn take(&self) -> Vec<(Arc<Ctx>, Report)> {
        let mut open = self.open.lock();
        self.due_us.store(NEVER, Ordering::Relaxed);
        open.charge.shrink(usize::MAX);
        std::mem::take(&mut open.reports)
    }

    fn change(&self, now: Now, ctx: &Arc<Ctx>, change: impl FnOnce(&mut Report, &mut Charge)) {
        let Open { reports, charge } = &mut *self.open.lock();
        let is_same_user =
            |by: &Arc<Ctx>| Arc::ptr_eq(by, ctx) || (by.namespace, by.user()) == (ctx.namespace, ctx.user());
        if !reports.last().is_some_and(|(by, report)| is_same_user(by) && report.readings.len() < READINGS_MAX) {
            let wait_ms = if reports.is_empty() { REPORT_MS } else { 0 };
            self.due_us.store(now.mono_us_after_ms(wait_ms), Ordering::Relaxed);
            reports.reserve_exact(1);
            reports.push((ctx.clone(), Report::default()));
        }
        if let Some((_, report)) = reports.last_mut() {
            change(report, charge);
        }
    }
}

impl Report {
    /// `None` if the client has no memory left. The messages then count for the namespace alone.
    fn reading(&mut self, (group, topic): (&str, TopicId), charge: &mut Charge) -> Option<&mut Reading<u64>> {
        if let Some(at) = self.readings.iter().position(|one| one.topic_id == topic.0 && one.group == group) {
            return self.readings.get_mut(at);
        }
        charge.try_grow(READING_BYTES + group.len()).ok()?;
        self.readings.push(Reading { group: group.to_owned(), topic_id: topic.0, ..Reading::default() });
        self.readings.last_mut()
    }
}
