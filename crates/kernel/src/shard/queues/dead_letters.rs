// SPDX-License-Identifier: Apache-2.0
//! What becomes of records that a queue gives up: they are sent on, as their queue says, and settled, in one frame.
//!
//! Owns: the way of a dead letter, what is remembered for it when a record comes. Must not know: why a queue gives a record up (its ledger does), how a protocol tells of it.
//!
//! ```text
//! ledger: Leave -> wait here -> the record is found, or read first -> a copy with its history (`record_meta.rs`)
//!                            -> the queues that the dead letter's topic leads to -> one frame { appends, settled }
//! ```
//! A dead letter goes to whatever takes it: where there is no such topic, no binding, or no room in a queue, it is gone, and so is one that
//! goes round in circles without anybody having rejected it. What waits here is leased to its ledger, so nobody else gets it; after a restart
//! it is ready again, and given up again.
//! One that is too large for the frames of all its queues together is appended in several: a crash in between can leave it twice.

use crate::format::v1::entry::entry_bytes;
use crate::journal::Where;
use crate::origin::Origin;
use crate::queue::{AttributeValue, Attributes, DeadLetter, Death, Queue, Route, Sent};
use crate::record_meta::{Later, RecordMeta};
use crate::shard::queues::delays::{self, Held};
use crate::shard::queues::intake::{Load, OUTCOME_BYTES, alone};
use crate::shard::queues::records::Found;
use crate::shard::queues::routes::By;
use crate::shard::queues::{QueueOps, QueueWithRecords};
use crate::subscription::{Handle, Look, Why};
use bytes::Bytes;
use model::batch::{self, Batch, Record, Records};
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, PartitionId};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

/// A record's own time may be so far from the clock's when it came, and still be taken for it.
const CAME_MS_AROUND: u64 = 1_000;

/// Where there is no room for a record, it is tried again after this.
const ROOM_AGAIN_MS: u64 = 10;

/// Records that were given up and not yet sent on, by queue. Bounded by the leases of its ledger.
#[derive(Debug, Default)]
pub(super) struct Leaving(BTreeMap<PartitionId, VecDeque<(Handle, Why)>>);

impl Leaving {
    pub(super) fn add(&mut self, queue: PartitionId, given_up: Vec<(Handle, Why)>) {
        if !given_up.is_empty() {
            self.0.entry(queue).or_default().extend(given_up);
        }
    }

    pub(super) fn remove(&mut self, queue: PartitionId) {
        self.0.remove(&queue);
    }

    fn next(&self, queue: PartitionId) -> Option<(Handle, Why)> {
        self.0.get(&queue)?.front().copied()
    }

    fn is_done(&mut self, queue: PartitionId) {
        if let Some(waiting) = self.0.get_mut(&queue) {
            waiting.pop_front();
            if waiting.is_empty() {
                self.0.remove(&queue);
            }
        }
    }
}

/// A dead letter, and where it goes.
struct Letter {
    batch: Batch,
    queues: Vec<PartitionId>,
    priority: u8,
    /// It goes to where its time is waited for (wall clock, milliseconds).
    due_ms: Option<u64>,
}

/// What becomes of a record that was given up and that somebody takes.
enum Fate {
    Goes(Letter),
    /// There is no room for it where it goes.
    Stays,
}

impl QueueOps<'_> {
    /// Sends on what the queue has given up, in that order, at most so many. True: its ledger, or this, may go on at once.
    pub(super) fn send_dead(&mut self, now: Now, id: PartitionId, left: &mut usize) -> bool {
        let mut is_any = false;
        while let Some((handle, why)) = self.queues.leaving.next(id) {
            if *left == 0 || !self.may_give() {
                return true;
            }
            let Some(QueueWithRecords { queue_records, .. }) = self.queue_with_records(id) else {
                self.queues.leaving.remove(id);
                return false;
            };
            let found = match queue_records.find(handle.key) {
                Ok(found) => Some(found),
                Err(Look::Away) => {
                    self.read_wanted(id, handle.key);
                    return is_any;
                }
                Err(Look::Absent | Look::Known(_)) => None,
            };
            let origin = found.as_ref().map(|found| found.origin);
            let letter = match found.and_then(|found| self.fate(now, id, why, found)) {
                Some(Fate::Stays) => {
                    self.set_queue_timer(id, now.mono_us_after_ms(ROOM_AGAIN_MS));
                    return is_any;
                }
                // Nobody is there to take it.
                None => None,
                Some(Fate::Goes(letter)) => Some(letter),
            };
            *left -= 1;
            is_any = true;
            self.queues.leaving.is_done(id);
            // What was decided before goes ahead, so that the frame holds this alone.
            self.log_decided(id);
            let bytes =
                letter.as_ref().map_or(0, |letter| letter.queues.len() * entry_bytes(letter.batch.bytes().len()));
            let append = |ops: &mut Self| {
                if let (Some(letter), Some(origin)) = (&letter, origin) {
                    ops.append_letter(now, letter, origin);
                }
            };
            if planted(Bug::DeadLetterTwice) || bytes + 2 * OUTCOME_BYTES > FRAME_BODY_BYTES_MAX {
                append(self);
                self.journal.close_frame();
                self.has_left(id, handle);
            } else {
                self.in_one_frame(bytes + 2 * OUTCOME_BYTES, |ops| {
                    append(ops);
                    ops.has_left(id, handle);
                });
            }
        }
        is_any
    }

    fn append_letter(&mut self, now: Now, letter: &Letter, origin: Origin) {
        let Letter { batch, queues, priority, due_ms } = letter;
        let load = Load { batch, origin, priority: *priority };
        match (due_ms, &queues[..]) {
            (Some(due_ms), [held]) => self.append_held(now, (*held, *due_ms), load),
            _ => self.append_to_each(now, queues, load, false),
        };
    }

    /// What the queue gave up is settled.
    fn has_left(&mut self, id: PartitionId, handle: Handle) {
        if let Some(live) = self.queue_with_turn(id) {
            let _is_known = live.ledger.left(handle, &mut live.decided);
        }
        self.log_decided(id);
    }

    /// Makes a dead letter of a record, if it is its time. `None`: nobody is there to take it.
    fn fate(&mut self, now: Now, id: PartitionId, why: Why, found: Found) -> Option<Fate> {
        let live = self.queue(id)?;
        let (namespace, queue) = (live.namespace, live.queue.clone());
        let fields = match found.fields {
            Where::Here(fields) => fields,
            Where::Open(range) => Bytes::copy_from_slice(self.journal.open_frame().get(range)?),
        };
        let record = Record::of(&fields, found.timestamp_ms)?;
        let record_meta = RecordMeta::read(&record);
        match record_meta.later {
            Some(Later { due_ms, .. }) if delays::is_bucket(&queue) => {
                self.not_yet(now, (namespace, &queue), (&record, found.origin), due_ms, &record_meta)
            }
            Some(later) => {
                let asked = (later, record_meta.keys, record_meta.priority);
                self.letter_due(now, delays::behind(namespace), &record, found.origin, asked).map(Fate::Goes)
            }
            None => self.letter_of(now, namespace, &queue, why, (&record, found.origin)).map(Fate::Goes),
        }
    }

    /// A bucket is opened before its records are due: this one goes on to a narrower one, or to where its time is waited for.
    fn not_yet(
        &mut self,
        now: Now,
        (behind, bucket): (NamespaceId, &Queue),
        (record, origin): (&Record<'_>, Origin),
        due_ms: u64,
        record_meta: &RecordMeta,
    ) -> Option<Fate> {
        let fields = record.without_first_header();
        let batch = alone(&Record::of(&fields, record.timestamp_ms)?, origin);
        Some(match self.put_later(now, behind, Some(bucket), due_ms, record_meta, &batch) {
            Ok((Held { queue, due_ms }, batch)) => {
                Fate::Goes(Letter { batch, queues: vec![queue], priority: 0, due_ms })
            }
            Err(_) => Fate::Stays,
        })
    }

    /// A record has waited for its time, and goes on as if it came now.
    fn letter_due(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        record: &Record<'_>,
        origin: Origin,
        (later, keys, priority): (Later, Vec<Bytes>, u8),
    ) -> Option<Letter> {
        let fields = record.without_first_header();
        let record = Record::of(&fields, record.timestamp_ms)?;
        let attributes = attributes(&record);
        let queues = self.queues_by(namespace, By::Shard, &later.topic, &keys, Some(&attributes)).ok()?;
        let batch = alone(&record, origin);
        let Later { topic, ttl_ms, .. } = later;
        let route = Route { topic, keys, attributes: None, batch, origin, priority, ttl_ms, delay_ms: None };
        let batch = self.with_record_meta(now, &queues, &route).into_owned();
        Some(Letter { batch, queues, priority, due_ms: None })
    }

    fn letter_of(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        queue: &Queue,
        why: Why,
        (record, origin): (&Record<'_>, Origin),
    ) -> Option<Letter> {
        let DeadLetter { topic, key } = queue.settings.dead_letter.as_ref()?;
        let record_meta = RecordMeta::read(record);
        let bare = if record_meta.is_empty() { None } else { Some(record.without_first_header()) };
        let record = match &bare {
            Some(fields) => Record::of(fields, record.timestamp_ms)?,
            None => *record,
        };
        let keys = match (key, &record_meta.deaths) {
            (Some(key), _) => vec![Bytes::copy_from_slice(key)],
            (None, Some(deaths)) => deaths.sent.keys.clone(),
            (None, None) if !record_meta.keys.is_empty() => record_meta.keys.clone(),
            (None, None) => vec![Bytes::copy_from_slice(record.key.unwrap_or_default())],
        };
        let death = Death { queue: queue.name.clone(), why, count: 1, first_ms: now.wall_ms, sent: None };
        let priority = record_meta.priority;
        let record_meta = record_meta.dies(death, Sent { topic: topic.clone(), keys: keys.clone() });
        let mut queues = self.queues_by(namespace, By::Shard, topic, &keys, Some(&attributes(&record))).ok()?;
        if why != Why::Rejected {
            queues.retain(|id| {
                // A log has what the queue of its name has.
                let log_name = || self.journal.state().partitions.get(*id).map(|log| &log.hosted.name);
                let name = self.queue(*id).map(|live| &live.queue.name).or_else(log_name);
                !name.is_some_and(|name| record_meta.circles(name))
            });
        }
        if queues.is_empty() {
            return None;
        }
        let batch = record_meta.put_on(&alone(&record, origin))?;
        Some(Letter { batch, queues, priority, due_ms: None })
    }

    /// Sends on what full queues did not take, where these say that it is a dead letter then.
    pub(super) fn send_refused(&mut self, now: Now) {
        while let Some((id, batch, origin)) = self.queues.refused.pop_front() {
            let Some(live) = self.queue(id) else { continue };
            let (namespace, queue) = (live.namespace, live.queue.clone());
            for record in Records::of(&batch.bytes()[batch::HEADER_BYTES..], batch.header()).map_while(Result::ok) {
                let letter = self.letter_of(now, namespace, &queue, Why::Dropped, (&record, origin));
                let Some(Letter { batch, queues, priority, .. }) = letter else { continue };
                self.append_to_each(now, &queues, Load { batch: &batch, origin, priority }, true);
            }
        }
    }

    /// The records as these queues take them: with a slip, if there is something to be remembered that they do not say themselves.
    pub(super) fn with_record_meta<'a>(&self, now: Now, queues: &[PartitionId], route: &'a Route) -> Cow<'a, Batch> {
        let Route { keys, batch, ttl_ms, priority, .. } = route;
        let expires_ms = ttl_ms.map(|ttl_ms| now.wall_ms.saturating_add(ttl_ms));
        let own_key = batch::first_key(batch).unwrap_or_default();
        let says_keys = matches!(&keys[..], [key] if *key == own_key);
        let says_time = u64::try_from(batch.header().base_timestamp_ms)
            .is_ok_and(|own_ms| own_ms.abs_diff(now.wall_ms) <= CAME_MS_AROUND);
        if expires_ms.is_none() && says_keys && says_time && *priority == 0 {
            return Cow::Borrowed(batch);
        }
        let any =
            |wants: fn(&Queue) -> bool| queues.iter().any(|id| self.queue(*id).is_some_and(|live| wants(&live.queue)));
        let needs_keys = !says_keys
            && any(|queue| queue.settings.dead_letter.as_ref().is_some_and(|dead_letter| dead_letter.key.is_none()));
        let needs_priority = *priority > 0 && any(|queue| queue.settings.dead_letter.is_some());
        let needs_time = !says_time && any(|queue| queue.settings.ledger.ttl_ms.is_some());
        let record_meta = RecordMeta {
            came_ms: needs_time.then_some(now.wall_ms),
            expires_ms,
            priority: if needs_priority { *priority } else { 0 },
            keys: if needs_keys { keys.clone() } else { Vec::new() },
            ..RecordMeta::default()
        };
        let marked = if record_meta.is_empty() { None } else { record_meta.put_on(batch) };
        marked.map_or(Cow::Borrowed(batch), Cow::Owned)
    }
}

/// A record's headers, as far as they can be asked for without its protocol: by their bytes.
pub(super) fn attributes(record: &Record<'_>) -> Attributes {
    let owned = |(name, value): (&[u8], Option<&[u8]>)| {
        let value = value.map_or(AttributeValue::Void, |value| AttributeValue::Bytes(Bytes::copy_from_slice(value)));
        (Bytes::copy_from_slice(name), value)
    };
    Attributes { headers: record.headers().map(owned).collect(), ..Attributes::default() }
}
