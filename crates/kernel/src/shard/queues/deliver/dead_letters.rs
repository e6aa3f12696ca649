// SPDX-License-Identifier: Apache-2.0
//! Dead-lettering: decides where a discarded record goes, then republishes and settles it in one frame.
//!
//! Owns: the route of a dead letter, and the metadata that a publish must store for it.
//! Must not know: why a ledger discards a record, or how a protocol presents the history.
//!
//! ```text
//! ledger: Leave -> backlog -> find or read the record -> copy it with its history (`api/record_meta.rs`)
//!               -> route it through the dead-letter topic -> one frame { appends, settled }
//! ```
//! `build_dead_letter` chooses the destinations. The dead-letter topic is an exchange (`routing/`), not a log.
//! Delayed records (`publish/delays.rs`) leave their internal queues through the same backlog.
//!
//! A dead letter is dropped if the topic is missing or no binding matches. It is also dropped if it cycles, or
//! multiplies beyond the limit of [`model::fanout`], without a consumer rejecting it. A full queue that rejects
//! publishes takes the letter beyond its limit (`publish/overflow.rs`).
//!
//! The ledger leases backlog records to itself, so no consumer gets them. After a restart they are ready again, and
//! limits and TTLs apply anew.
//!
//! If all copies together exceed one frame, they span several frames. A crash in between can then duplicate the dead
//! letter.

use super::dispatch::Discards;
use crate::api::coordinator::LogCapacity;
use crate::api::origin::Origin;
use crate::api::provenance;
use crate::api::queue::{Attributes, DeadLetter, DeadLetterRoute, Death, Deaths, Promise, Queue, Route, VOLATILE_FROM};
use crate::api::record_meta::{self, DelayedRoute, RecordMeta};
use crate::format::v1::entry::weigh;
use crate::journal::RecordBytes;
use crate::ledger::queue::{Handle, RecordLookup, SettleReason};
use crate::shard::queues::publish::admission::WhenFull;
use crate::shard::queues::publish::copies::{ChosenPartition, Conversions, Passing, QueueCopy};
use crate::shard::queues::publish::delays::{self, DelaySource, DelayTarget};
use crate::shard::queues::publish::intake::{OUTCOME_BYTES, QUEUED_BYTES_MAX, QueueBatch, batch_of_one};
use crate::shard::queues::routes::Publisher;
use crate::shard::queues::store::records::FoundRecord;
use crate::shard::queues::{QueueOps, QueueWithRecords};
use crate::telemetry::drops::{DropReason, Dropped};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::{self, Batch, Record, Records};
use model::fanout::{self, FANOUT_MAX};
use model::format::Format;
use model::limits::FRAME_BODY_BYTES_MAX;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, PartitionId};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A record's timestamp stands in for its arrival time if the two differ by at most this.
const ARRIVAL_TOLERANCE_MS: u64 = 1_000;

/// Retry delay when the destination has no space.
const CAPACITY_AGAIN_MS: u64 = 10;
const DISK_AGAIN_MS: u64 = 1_000;
/// The limit on publishes that a full queue rejected and whose dead letters wait for schema validation. Further ones
/// are dropped; their publishers have been told of the rejection.
const UNVALIDATED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Added to the size of each such publish, so that at most 256 wait (4 MiB / 16 KiB). The count matters because every
/// validation result routes all of them again.
const UNVALIDATED_OVERHEAD_BYTES: usize = 16 * 1024;

/// Discarded records that wait to be dead-lettered, by queue. Each ledger's lease limit bounds them.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(in crate::shard::queues) struct DeadLetterBacklog(BTreeMap<PartitionId, VecDeque<(Handle, SettleReason)>>);

impl DeadLetterBacklog {
    pub(in crate::shard::queues) fn add(&mut self, queue: PartitionId, given_up: Vec<(Handle, SettleReason)>) {
        if !given_up.is_empty() {
            self.0.entry(queue).or_default().extend(given_up);
        }
    }

    pub(in crate::shard::queues) fn remove(&mut self, queue: PartitionId) {
        self.0.remove(&queue);
    }

    fn next(&self, queue: PartitionId) -> Option<(Handle, SettleReason)> {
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

/// A dead letter and its destinations.
struct Letter {
    batch: Batch,
    queues: Vec<PartitionId>,
    priority: u8,
    chosen: Option<ChosenPartition>,
    /// Set for a delayed record that moves to the `held` queue: its wall-clock due time.
    due_ms: Option<u64>,
    conversions: Option<Box<Conversions>>,
}

impl Letter {
    fn batch(&self, origin: Origin) -> QueueBatch<'_> {
        QueueBatch { batch: &self.batch, origin, priority: self.priority, chosen: self.chosen, is_best_effort: false }
    }
}

/// The result of routing a discarded record.
enum Disposition {
    Goes(Letter),
    /// The destination has no space, or the denials are not known yet. The record stays and is retried.
    Stays,
    Dropped(DropReason),
    /// A delayed record is dropped. The drop belongs to the record's topic, because nobody sees the internal queue.
    Undeliverable(Dropped),
    /// The delayed record's queue was purged or deleted, and the drop was counted then.
    Forgotten,
}

/// A queue's record that the group of timed leases has rejected or exhausted.
pub(in crate::shard) struct GivenUp {
    pub queue: PartitionId,
    pub why: SettleReason,
    /// The record alone, without metadata.
    pub batch: Batch,
    pub meta: RecordMeta,
}

/// The result of [`QueueOps::hand_over`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Handover {
    /// The letter is logged or its drop is counted. The caller settles the record, and then ends the frame's group.
    Begun,
    Refused,
    AwaitsValidation,
}

impl QueueOps<'_> {
    /// Dead-letters up to `records_left` records of the queue's backlog, in order. Returns true if more work may be
    /// possible immediately.
    pub(super) fn send_dead_letters(&mut self, now: Now, id: PartitionId, records_left: &mut usize) -> bool {
        let mut is_any = false;
        while let Some((handle, why)) = self.queues.leaving.next(id) {
            if *records_left == 0 {
                return true;
            }
            // A dead letter is new data, so it must not use the log capacity that is reserved for consumers' progress.
            // Keep the record and retry later.
            if !self.journal.has_capacity_for_pairs() {
                let again_ms = if self.journal.is_storage_full() { DISK_AGAIN_MS } else { CAPACITY_AGAIN_MS };
                self.set_queue_timer(id, now.mono_us_after_ms(again_ms));
                return false;
            }
            let Some(QueueWithRecords { queue_records, .. }) = self.queue_with_records(id) else {
                self.queues.leaving.remove(id);
                return false;
            };
            let found = match queue_records.find(handle.key) {
                Ok(found) => Some(found),
                Err(RecordLookup::Cold) => {
                    self.read_wanted(id, handle.key);
                    return is_any;
                }
                Err(RecordLookup::Absent | RecordLookup::Known(_)) => None,
            };
            let origin = found.as_ref().map(|found| found.origin);
            let mut counted_by = None;
            let mut outcome = found.and_then(|found| self.outcome(now, id, why, found, &mut counted_by));
            if let Some(Disposition::Goes(letter)) = &mut outcome
                && !self.validate_letter(now, id, letter)
            {
                self.queues.awaiting_validation.insert(id);
                self.set_queue_timer(id, now.mono_us_after_ms(DISK_AGAIN_MS));
                return is_any;
            }
            let is_wide = match (&outcome, origin) {
                (Some(Disposition::Goes(letter)), Some(origin)) => {
                    self.is_wide_copy(&letter.queues, letter.batch(origin))
                }
                _ => false,
            };
            let letter = match outcome.unwrap_or(Disposition::Dropped(DropReason::Unreadable)) {
                Disposition::Dropped(reason) => {
                    self.count_drop(id, reason, 1);
                    None
                }
                Disposition::Undeliverable(Dropped { namespace, topic, reason }) => {
                    self.journal.count_topic_drop(namespace, &topic, reason, 1);
                    None
                }
                Disposition::Forgotten => None,
                Disposition::Goes(letter) if self.can_send(&letter) && !(is_wide && self.has_crowded_fanouts()) => {
                    Some(letter)
                }
                Disposition::Goes(_) | Disposition::Stays => {
                    self.set_queue_timer(id, now.mono_us_after_ms(CAPACITY_AGAIN_MS));
                    return is_any;
                }
            };
            *records_left -= 1;
            is_any = true;
            self.queues.leaving.is_done(id);
            // Log earlier outcomes first, so that the atomic group holds only this dead letter.
            self.log_decided(id);
            let sized = letter.as_ref().zip(origin);
            let bytes = sized.map_or(0, |(letter, origin)| self.frame_bytes_of_letter(letter, origin));
            let append = |ops: &mut Self| {
                if let (Some(letter), Some(origin)) = (&letter, origin) {
                    ops.append_letter(now, letter, origin, WhenFull::Exceed);
                }
                if let Some(queue) = counted_by {
                    ops.count_delayed(queue, -1);
                }
            };
            if planted(Bug::DeadLetterTwice) || bytes + 3 * OUTCOME_BYTES > FRAME_BODY_BYTES_MAX {
                append(self);
                self.journal.close_frame();
                self.settle_dead_letter(id, handle);
            } else {
                self.in_one_frame(bytes + 3 * OUTCOME_BYTES, |ops| {
                    append(ops);
                    ops.settle_dead_letter(id, handle);
                });
            }
            // This dead letter fanned out to many queues. Pause before the next one, so that other clients are served
            // in between.
            if is_wide {
                self.set_queue_timer(id, now.mono_us_after_ms(1));
                return false;
            }
        }
        is_any
    }

    /// Sends a record of the timed leases to the queue named `to`, or else along its queue's own dead-letter route. The
    /// frame reserves `settle_bytes`, so that the caller can settle the record atomically with the dead letter.
    pub(in crate::shard) fn hand_over(
        &mut self,
        now: Now,
        given_up: GivenUp,
        to: Option<&Arc<str>>,
        settle_bytes: usize,
    ) -> Handover {
        let id = given_up.queue;
        let origin = Origin::of_stored(given_up.batch.header());
        let outcome = match to {
            _ if self.journal.takes_no_publishes() || !self.journal.has_capacity_for_pairs() => None,
            Some(name) => self.letter_for_queue(now, given_up, name).map(Disposition::Goes),
            None => self.letter_for_own_route(now, given_up),
        };
        match outcome {
            Some(Disposition::Goes(mut letter)) if self.can_send(&letter) => {
                if !self.validate_letter(now, id, &mut letter) {
                    return Handover::AwaitsValidation;
                }
                let bytes = self.frame_bytes_of_letter(&letter, origin) + settle_bytes;
                self.journal.begin_group(bytes.min(FRAME_BODY_BYTES_MAX));
                self.append_letter(now, &letter, origin, WhenFull::Exceed);
            }
            Some(Disposition::Dropped(reason)) => {
                self.count_drop(id, reason, 1);
                self.journal.begin_group(settle_bytes);
            }
            _ => return Handover::Refused,
        }
        Handover::Begun
    }

    /// Builds a dead letter for the queue `name`. `None` if that queue is missing, volatile, full or the source itself.
    fn letter_for_queue(&mut self, now: Now, given_up: GivenUp, name: &Arc<str>) -> Option<Letter> {
        let GivenUp { queue: id, why, batch, meta } = given_up;
        let source = self.queue(id)?;
        let to = self.queue_id(source.namespace, name).filter(|to| *to != id && to.0 < VOLATILE_FROM)?;
        let death = Death { queue: source.queue.name.clone(), why, count: 1, first_ms: now.wall_ms, sent: None };
        let sent = DeadLetterRoute { topic: Arc::from(""), keys: vec![Bytes::copy_from_slice(name.as_bytes())] };
        let priority = meta.priority;
        let batch = meta.dead_lettered(death, sent).attach_to(&batch)?;
        let (bytes, _) = weigh(Origin::of_stored(batch.header()), batch.bytes(), batch.header());
        let fits =
            batch.bytes().len() <= QUEUED_BYTES_MAX && !self.queue_for_change(to)?.ledger.is_full_for(bytes.into());
        fits.then(|| Letter { batch, queues: vec![to], priority, chosen: None, due_ms: None, conversions: None })
    }

    fn letter_for_own_route(&mut self, now: Now, given_up: GivenUp) -> Option<Disposition> {
        let GivenUp { queue: id, why, batch, meta } = given_up;
        let batch = if meta.is_empty() { batch } else { meta.attach_to(&batch)? };
        let record = Records::of(&batch.bytes()[batch::HEADER_BYTES..], batch.header()).next()?.ok()?;
        let (namespace, queue) = self.queue(id).map(|live| (live.namespace, live.queue.clone()))?;
        Some(self.outcome_of_letter(now, namespace, &queue, why, (&record, Origin::of_stored(batch.header()))))
    }

    /// Returns false if a letter from this queue must wait for a validation result.
    fn validate_letter(&mut self, now: Now, from: PartitionId, letter: &mut Letter) -> bool {
        let Some(namespace) = self.queue(from).map(|live| live.namespace) else { return true };
        let namespace = if namespace.is_hidden() { delays::twin_namespace(namespace) } else { namespace };
        self.validate_record(now, namespace, &mut letter.queues, &letter.batch, &mut letter.conversions)
    }

    fn can_send(&self, letter: &Letter) -> bool {
        self.can_reach(&letter.queues)
            && letter.conversions.as_deref().is_none_or(|all| self.can_reach_conversions(all))
    }

    fn frame_bytes_of_letter(&self, letter: &Letter, origin: Origin) -> usize {
        let converted_bytes = letter.conversions.as_deref().map_or(0, |all| self.frame_bytes_of_conversions(all));
        self.frame_bytes_of(&letter.queues, letter.batch(origin)) + converted_bytes
    }

    fn append_letter(&mut self, now: Now, letter: &Letter, origin: Origin, when_full: WhenFull) {
        let Letter { queues, due_ms, .. } = letter;
        let incoming = letter.batch(origin);
        match (due_ms, &queues[..]) {
            (Some(due_ms), [held]) => self.append_held(now, *held, None, *due_ms, incoming),
            _ => self.append_to_each(now, queues, incoming, when_full),
        };
        if let Some(conversions) = &letter.conversions {
            self.log_conversions(now, conversions);
        }
    }

    /// Settles a dead-lettered record in its source queue.
    fn settle_dead_letter(&mut self, id: PartitionId, handle: Handle) {
        if let Some(live) = self.queue_with_turn(id) {
            let _is_known = live.ledger.left(handle, &mut live.decided);
        }
        self.log_outcomes(id, Discards::AreHandled);
    }

    /// Routes a discarded or delayed record. `None` if the record is malformed.
    /// Sets `counted_by` to the queue that has counted the record as delayed so far.
    fn outcome(
        &mut self,
        now: Now,
        id: PartitionId,
        why: SettleReason,
        found: FoundRecord,
        counted_by: &mut Option<PartitionId>,
    ) -> Option<Disposition> {
        let live = self.queue(id)?;
        let namespace = live.namespace;
        let queue = live.queue.clone();
        let fields = match found.fields {
            RecordBytes::Here(fields) => fields,
            RecordBytes::Open(range) => Bytes::copy_from_slice(self.journal.open_frame().get(range)?),
        };
        let record = Record::of(&fields, found.timestamp_ms)?;
        let record_meta = RecordMeta::read(&record);
        match record_meta.later {
            Some(DelayedRoute { queue: Some(queue), .. }) if !self.is_awaited(queue) => Some(Disposition::Forgotten),
            Some(DelayedRoute { due_ms, .. }) if delays::is_interval_queue(&queue) => {
                self.move_between_intervals(now, namespace, &queue, (&record, found.origin), due_ms, &record_meta)
            }
            Some(DelayedRoute { sender: Some(_), .. }) if self.awaits_access() => Some(Disposition::Stays),
            Some(later) => {
                *counted_by = later.queue.map(|(queue, _)| queue);
                let namespace = delays::twin_namespace(namespace);
                let topic = later.topic.clone();
                let undeliverable = |reason| Disposition::Undeliverable(Dropped { namespace, topic, reason });
                if self.is_recalled(namespace, &later, record_meta.arrival_ms) {
                    return Some(undeliverable(DropReason::Recalled));
                }
                let is_denied = |sender| self.check_sender(namespace, sender, &later.topic, &record_meta.keys).is_err();
                if later.sender.as_deref().is_some_and(is_denied) {
                    return Some(undeliverable(DropReason::Denied));
                }
                let asked = (later, record_meta.keys, record_meta.priority);
                match self.route_due_record(now, namespace, &record, found.origin, asked) {
                    Some(letter) if !letter.queues.is_empty() || letter.conversions.is_some() => {
                        Some(Disposition::Goes(letter))
                    }
                    _ => Some(undeliverable(DropReason::Unroutable)),
                }
            }
            None => Some(self.outcome_of_letter(now, namespace, &queue, why, (&record, found.origin))),
        }
    }

    fn outcome_of_letter(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        queue: &Queue,
        why: SettleReason,
        record: (&Record<'_>, Origin),
    ) -> Disposition {
        if (queue.owner.is_some() && self.awaits_access()) || self.journal.is_far_over_stored(namespace) {
            return Disposition::Stays;
        }
        self.build_dead_letter(now, namespace, queue, why, record).map_or_else(Disposition::Dropped, Disposition::Goes)
    }

    /// Moves a delayed record from an opened interval queue to a narrower interval queue or to the `held` queue.
    fn move_between_intervals(
        &mut self,
        now: Now,
        internal: NamespaceId,
        interval: &Queue,
        (record, origin): (&Record<'_>, Origin),
        due_ms: u64,
        record_meta: &RecordMeta,
    ) -> Option<Disposition> {
        let fields = record.without_first_header();
        let batch = batch_of_one(&Record::of(&fields, record.timestamp_ms)?, origin);
        let from = DelaySource::IntervalQueue(interval);
        Some(match self.place_delayed(now, internal, from, due_ms, record_meta, &batch) {
            Ok((DelayTarget { queue, due_ms, .. }, batch)) => {
                let queues = vec![queue];
                Disposition::Goes(Letter { batch, queues, priority: 0, chosen: None, due_ms, conversions: None })
            }
            Err(_) => Disposition::Stays,
        })
    }

    /// Routes a record whose delay has ended, as if it were published now.
    fn route_due_record(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        record: &Record<'_>,
        origin: Origin,
        (later, keys, priority): (DelayedRoute, Vec<Bytes>, u8),
    ) -> Option<Letter> {
        let fields = record.without_first_header();
        // Retention counts from the timestamp, so a long delay would expire the record on arrival in its partition.
        let record = Record::of(&fields, later.partition.map_or(record.timestamp_ms, |_| now.wall_ms as i64))?;
        let DelayedRoute { topic, ttl_ms, partition, sender, client, .. } = later;
        let attributes = Some(Box::new(Attributes::of(&record)));
        let plain = Route::plain(topic, keys, batch_of_one(&record, origin), origin);
        let route = Route { attributes, priority, ttl_ms, partition, client, ..plain };
        let chosen = self.chosen_partition(namespace, &route).ok()?;
        let mut queues = self.destinations_with(namespace, Publisher::Shard, &route, chosen).ok()?;
        let user = sender.as_deref().map(|sender| &**sender.user());
        let conversions = self.plan_conversions(now, &mut queues, Passing { namespace, route: &route, user });
        let batch = self.with_record_meta(now, &queues, &route, self.names_topic(namespace, &route)).into_owned();
        Some(Letter { batch, queues, priority, chosen, due_ms: None, conversions })
    }

    fn build_dead_letter(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        queue: &Queue,
        why: SettleReason,
        (record, origin): (&Record<'_>, Origin),
    ) -> Result<Letter, DropReason> {
        let target @ DeadLetter { topic, key } = queue.settings.dead_letter.as_ref().ok_or(DropReason::Unroutable)?;
        let record_meta = RecordMeta::read(record);
        let bare = if record_meta.is_empty() { None } else { Some(record.without_first_header()) };
        let record = match &bare {
            Some(fields) => Record::of(fields, record.timestamp_ms).ok_or(DropReason::Unreadable)?,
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
        let mut record_meta =
            record_meta.dead_lettered(death, DeadLetterRoute { topic: topic.clone(), keys: keys.clone() });
        let routed = self.destinations_of(namespace, Publisher::Shard, topic, &keys, Some(&Attributes::of(&record)));
        let mut queues = routed.ok().filter(|queues| !queues.is_empty()).ok_or(DropReason::Unroutable)?;
        self.keep_permitted(namespace, queue, target, &keys, &mut queues);
        if queues.is_empty() {
            return Err(DropReason::Denied);
        }
        if why != SettleReason::Rejected {
            queues.retain(|id| {
                // A log mirrors the queue of the same name, so the same cycle check applies.
                let log_name = || self.journal.state().topics.of_log(*id).map(|log| &log.name);
                let name = self.queue(*id).map(|live| &live.queue.name).or_else(log_name);
                !name.is_some_and(|name| record_meta.would_cycle(name))
            });
        }
        if queues.is_empty() {
            return Err(DropReason::Cycle);
        }
        let route = &Route::plain(topic.clone(), keys, batch_of_one(&record, origin), origin);
        let mut conversions = self.plan_conversions(now, &mut queues, Passing { namespace, route, user: None });
        // The check for cycles follows one path. Twelve queues that expire into one fanout exchange offer 12! paths.
        let copy_count = self.forwarding_count(&queues, conversions.as_deref());
        if why == SettleReason::Rejected {
            record_meta.fanout = 0;
        } else if copy_count > 1 && self.journal.config().format.allows(Format::V5) {
            let has_multiplied = record_meta.fanout > 0;
            record_meta.fanout = fanout::times(record_meta.fanout, copy_count);
            if has_multiplied && record_meta.fanout > FANOUT_MAX {
                return Err(DropReason::Cycle);
            }
        }
        if let Some(conversions) = &mut conversions {
            self.pass_history_on(namespace, topic, &record_meta, why, conversions);
        }
        let event = fanout::multiplied(&route.batch, copy_count, provenance::kept(route.batch.header()));
        let batch = record_meta.attach_to(event.as_ref().unwrap_or(&route.batch)).ok_or(DropReason::Unreadable)?;
        Ok(Letter { batch, queues, priority, chosen: None, due_ms: None, conversions })
    }

    /// The number of destinations from which the broker may copy a record again: topics, which can have triggers, and
    /// queues with a dead-letter route.
    pub(in crate::shard::queues) fn forwarding_count(
        &self,
        queues: &[PartitionId],
        conversions: Option<&Conversions>,
    ) -> usize {
        let converted = conversions.into_iter().flat_map(|all| &all.copies).flat_map(|copy| &copy.queues);
        let forwards =
            |id: &&PartitionId| self.queue(**id).is_none_or(|live| live.queue.settings.dead_letter.is_some());
        queues.iter().chain(converted).filter(forwards).count()
    }

    /// Adds a dead letter's history to the converted copies whose queues have a dead-letter route of their own, and
    /// drops the copies that would form a cycle.
    fn pass_history_on(
        &self,
        namespace: NamespaceId,
        topic: &Arc<str>,
        history: &RecordMeta,
        why: SettleReason,
        conversions: &mut Conversions,
    ) {
        let forwarding = |id: &PartitionId| self.queue(*id).filter(|live| live.queue.settings.dead_letter.is_some());
        let is_cycle = |id: &mut PartitionId| {
            why != SettleReason::Rejected && forwarding(id).is_some_and(|live| history.would_cycle(&live.queue.name))
        };
        for mut copy in std::mem::take(&mut conversions.copies) {
            if copy.queues.extract_if(.., is_cycle).count() > 0 {
                conversions.count_drop(Dropped { namespace, topic: topic.clone(), reason: DropReason::Cycle }, 1);
            }
            let queues: Vec<_> = copy.queues.extract_if(.., |id| forwarding(id).is_some()).collect();
            if !queues.is_empty() {
                match with_history(&copy.batch, topic, history) {
                    Some(batch) => conversions.push(QueueCopy { queues, batch, positions: Vec::new(), ..copy }),
                    None => {
                        let dropped = Dropped { namespace, topic: topic.clone(), reason: DropReason::Unreadable };
                        conversions.count_drop(dropped, 1);
                    }
                }
            }
            conversions.push(copy);
        }
    }

    /// Dead-letters the publishes that full queues rejected, if their overflow policy asks for that.
    pub(super) fn send_refused(&mut self, now: Now) {
        while let Some((id, batch, origin)) = self.queues.refused.pop_front() {
            let Some(live) = self.queue(id).filter(|_| self.journal.log_capacity() != LogCapacity::ForConsumers) else {
                continue;
            };
            let namespace = live.namespace;
            let queue = live.queue.clone();
            for record in Records::of(&batch.bytes()[batch::HEADER_BYTES..], batch.header()).map_while(Result::ok) {
                let letter = self.build_dead_letter(now, namespace, &queue, SettleReason::Dropped, (&record, origin));
                let Some(mut letter) = letter.ok().filter(|letter| self.can_send(letter)) else { continue };
                let is_behind = self.queues.unvalidated.iter().any(|(queue, ..)| *queue == id);
                if !is_behind && self.validate_letter(now, id, &mut letter) {
                    self.append_letter(now, &letter, origin, WhenFull::DispatchFirst);
                } else {
                    self.keep_unvalidated(id, batch_of_one(&record, origin), origin);
                }
            }
        }
    }

    fn keep_unvalidated(&mut self, id: PartitionId, batch: Batch, origin: Origin) {
        let sizes =
            self.queues.unvalidated.iter().map(|(_, batch, _)| batch.bytes().len() + UNVALIDATED_OVERHEAD_BYTES);
        if sizes.sum::<usize>() < UNVALIDATED_BYTES_MAX {
            self.queues.unvalidated.push_back((id, batch, origin));
        }
    }

    /// True if the records may reach a head that cannot find their topic in the publishing head's reserved header.
    pub(in crate::shard::queues) fn names_topic(&self, namespace: NamespaceId, route: &Route) -> bool {
        let router = self.journal.state().routes.router();
        route.partition.is_some() || router.has_other_reader(namespace, &route.topic, route.origin)
    }

    /// Attaches metadata to the records if these queues need values that the records do not carry.
    pub(in crate::shard::queues) fn with_record_meta<'a>(
        &self,
        now: Now,
        queues: &[PartitionId],
        route: &'a Route,
        names_topic: bool,
    ) -> Cow<'a, Batch> {
        let Route { keys, batch, ttl_ms, priority, .. } = route;
        let expires_ms = ttl_ms.map(|ttl_ms| now.wall_ms.saturating_add(ttl_ms));
        if route.promise == Promise::Transfer {
            return with_arrival(now, batch, expires_ms).map_or(Cow::Borrowed(batch), Cow::Owned);
        }
        let own_key = batch::first_key(batch).unwrap_or_default();
        let says_keys = matches!(&keys[..], [key] if *key == own_key);
        let says_time = u64::try_from(batch.header().base_timestamp_ms)
            .is_ok_and(|own_ms| own_ms.abs_diff(now.wall_ms) <= ARRIVAL_TOLERANCE_MS);
        if expires_ms.is_none() && says_keys && says_time && *priority == 0 && !names_topic {
            return Cow::Borrowed(batch);
        }
        let any =
            |wants: fn(&Queue) -> bool| queues.iter().any(|id| self.queue(*id).is_some_and(|live| wants(&live.queue)));
        let needs_keys = !says_keys
            && any(|queue| queue.settings.dead_letter.as_ref().is_some_and(|dead_letter| dead_letter.key.is_none()));
        let needs_priority = *priority > 0 && any(|queue| queue.settings.dead_letter.is_some());
        let needs_time = !says_time && any(|queue| queue.settings.ledger.ttl_ms.is_some());
        let record_meta = RecordMeta {
            arrival_ms: needs_time.then_some(now.wall_ms),
            expires_ms,
            priority: if needs_priority { *priority } else { 0 },
            topic: names_topic.then(|| route.topic.clone()),
            keys: if needs_keys { keys.clone() } else { Vec::new() },
            ..RecordMeta::default()
        };
        let marked = if record_meta.is_empty() { None } else { record_meta.attach_to(batch) };
        marked.map_or(Cow::Borrowed(batch), Cow::Owned)
    }
}

/// Adds this shard's times to the metadata that a transferred record brings.
#[cold]
fn with_arrival(now: Now, batch: &Batch, expires_ms: Option<u64>) -> Option<Batch> {
    let record = Records::of(&batch.bytes()[batch::HEADER_BYTES..], batch.header()).next()?.ok()?;
    let meta = RecordMeta { arrival_ms: Some(now.wall_ms), expires_ms, ..RecordMeta::read(&record) };
    meta.attach_to(&record_meta::strip_all(batch))
}

/// Adds the deaths in `history` to a converted copy of one record. The copy keeps its own routing keys.
fn with_history(copy: &Batch, topic: &Arc<str>, history: &RecordMeta) -> Option<Batch> {
    let record = Records::of(&copy.bytes()[batch::HEADER_BYTES..], copy.header()).next()?.ok()?;
    let own = RecordMeta::read(&record);
    let fields = (!own.is_empty()).then(|| record.without_first_header());
    let bare = fields.as_ref().map_or(Some(record), |fields| Record::of(fields, record.timestamp_ms))?;
    let own_key = || vec![Bytes::copy_from_slice(record.key.unwrap_or_default())];
    let keys = if own.keys.is_empty() { own_key() } else { own.keys.clone() };
    let sent = DeadLetterRoute { topic: own.topic.clone().unwrap_or_else(|| topic.clone()), keys };
    let deaths = Some(Arc::new(Deaths { sent, ..history.deaths.as_deref()?.clone() }));
    RecordMeta { deaths, redrives: history.redrives, fanout: history.fanout, ..own }
        .attach_to(&batch_of_one(&bare, Origin::of_stored(copy.header())))
}
