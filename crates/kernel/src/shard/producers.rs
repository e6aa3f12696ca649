// SPDX-License-Identifier: Apache-2.0
//! Publishes to partitions, and the ids of their producers.
//!
//! Owns: leased producer ids, gaps that refusals leave in sequences, publishes whose keys are being checked.
//! Must not know: admission, which a publish has passed before it comes here; the rules of an append (`log/append.rs`).
//!
//! Bounds: keys are checked for `KEYS_BYTES_MAX` of batches at a time, or for one batch. Further publishes must retry.

use crate::api::command::{Ack, Ctx, Publish};
use crate::api::effect::Effect;
use crate::api::error::{ProducerError, PublishError};
use crate::api::reply::{ProducerReady, Published, Reply};
use crate::auth::{Action, Resource};
use crate::catalog::meta::{PRODUCER_IDS_LEASED, ProducerIds, producer_id};
use crate::format::v1::entry::Entry;
use crate::journal::{Journal, Receipt};
use crate::limits::backpressure::{Refusal, STALLED_RETRY_MS};
use crate::log::append;
use crate::log::partition::Partition;
use crate::log::producers::Gaps;
use crate::log::scan::{Scan, ScanFor};
use crate::segments::Work;
use crate::shard::queues::Queues;
use crate::state::State;
use model::batch::Keys;
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Lsn, Now, PartitionId, ProducerEpoch, ProducerId, RequestId};
use std::collections::BTreeMap;

/// Maximum total size of the batches in key checks.
const KEYS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Retry delay for a publish rejected at that limit.
const RETRY_AFTER_MS: u32 = 100;

/// A shard's volatile knowledge of producers.
#[derive(Debug)]
pub(super) struct Producers {
    ids: ProducerIds,
    gaps: Gaps,
    /// Publishes whose keys are being checked off the shard, by the number of the scan.
    scanning: BTreeMap<u64, (Ctx, RequestId, Publish)>,
    scanning_bytes: usize,
    scan_next: u64,
    duplicate_count: u64,
}

/// The producers with a borrowed journal, and with the queues that a publish may feed.
pub(super) struct ProducerOps<'a> {
    producers: &'a mut Producers,
    journal: &'a mut Journal,
    queues: &'a mut Queues,
}

impl Producers {
    pub(super) fn new() -> Producers {
        Producers {
            ids: ProducerIds::default(),
            gaps: Gaps::default(),
            scanning: BTreeMap::new(),
            scanning_bytes: 0,
            scan_next: 0,
            duplicate_count: 0,
        }
    }

    pub(super) fn with<'a>(&'a mut self, journal: &'a mut Journal, queues: &'a mut Queues) -> ProducerOps<'a> {
        ProducerOps { producers: self, journal, queues }
    }

    /// Remembers a refusal that the producer will retry, so that its later batches cannot overtake this batch.
    pub(super) fn track_refusal(&mut self, state: &State, publish: &Publish) {
        self.gaps.refused(publish.partition, state.partitions.get(publish.partition), publish.batch.header());
    }

    /// Returns an id that is never issued again once the open frame is durable.
    pub(super) fn issue_id(&mut self, journal: &mut Journal) -> ProducerId {
        if self.ids.is_used_up() {
            let first = journal.state().producer_next;
            journal.log(Entry::ProducerIds { next: first + PRODUCER_IDS_LEASED });
            self.ids = ProducerIds::leased(first);
        }
        producer_id(journal.config().producer_prefix, journal.config().shard, self.ids.take())
    }

    pub(super) fn forget_partitions(&mut self, partitions: &[PartitionId]) {
        partitions.iter().for_each(|id| self.gaps.forget(*id));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.scanning.is_empty()
    }

    pub(super) fn duplicate_count(&self) -> u64 {
        self.duplicate_count
    }

    #[cfg(test)]
    pub(super) fn gaps(&self) -> &Gaps {
        &self.gaps
    }
}

impl ProducerOps<'_> {
    pub(super) fn publish(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, publish: &Publish) {
        let Some(partition) = self.journal.state().partitions.get(publish.partition) else {
            // With several shards, the partition's placement may still be in flight.
            if self.journal.config().shard_count > 1 {
                self.producers.gaps.refused(publish.partition, None, publish.batch.header());
            }
            let reply = Reply::Published(Err(PublishError::NotFound));
            return self.journal.reply_after(self.journal.state().placement_lsn, ctx.connection, request_id, reply);
        };
        let start = partition.start;
        let visible_start = partition.visible_start;
        let ack = partition.hosted.ack;
        // A rejection may depend on settings, which are logged with the placement.
        let last_lsn = partition.last_lsn.max(self.journal.state().placement_lsn);
        let mut decision = append::decide(partition, self.journal.epoch(), ctx, publish);
        if matches!(decision, append::Decision::Refuse(PublishError::OutOfSequence { .. }))
            && let Some(producer) = producer_before_gap(self.journal.state(), partition, publish)
        {
            // An unknown producer may start at any sequence, so this recursion ends after one step.
            self.journal.log(Entry::ProducerForget { partition: publish.partition, producer });
            return self.publish(now, ctx, request_id, publish);
        }
        if matches!(decision, append::Decision::Append(..))
            && let Some(expected) = self.producers.gaps.expected(partition, publish.batch.header())
        {
            decision = append::Decision::Refuse(PublishError::OutOfSequence { expected });
        }
        let begins = matches!(decision, append::Decision::Append(..)) && is_first_of_transaction(partition, publish);
        if begins && let Err(full) = self.journal.check_transaction_capacity(ctx, partition) {
            self.producers.gaps.refused(publish.partition, Some(partition), publish.batch.header());
            decision = append::Decision::Refuse(PublishError::Full(full));
        }
        match decision {
            append::Decision::Append(base_offset, leader_epoch) => {
                if !self.queues.with(self.journal).can_feed(now, publish) {
                    self.producers.track_refusal(self.journal.state(), publish);
                    self.journal.track_refusal(Refusal::Stalled);
                    let error = PublishError::Overloaded { retry_after_ms: STALLED_RETRY_MS };
                    return self.journal.reply_now(ctx.connection, request_id, Reply::Published(Err(error)));
                }
                if begins {
                    self.journal.charge_transactions(ctx, publish.partition);
                }
                let published = Published { base_offset, start, duplicate: false };
                if ack == Ack::Written {
                    return self.publish_written(now, (ctx, request_id), publish, published, leader_epoch);
                }
                let lsn = self.queues.with(self.journal).append_and_feed(now, publish, (base_offset, leader_epoch));
                let after = if planted(Bug::AckBeforeDurable) { Lsn(0) } else { lsn };
                self.journal.published_after(after, ctx.connection, request_id, published);
            }
            append::Decision::Repeat(base_offset) => {
                // If the original is not durable yet, it is still in the tail. A duplicate never gets an early reply.
                let original = partition.tail.get(partition.tail_index(base_offset));
                let after = match original {
                    Some(entry) if base_offset >= partition.high => self.journal.tail().lsn(entry),
                    _ => Lsn(0),
                };
                self.producers.duplicate_count += 1;
                // Report the visible start, because this reply does not wait for later trims.
                let published = Published { base_offset, start: visible_start, duplicate: true };
                self.journal.published_after(after, ctx.connection, request_id, published);
            }
            append::Decision::Refuse(error) => {
                if error == PublishError::KeysUnknown {
                    // The retry must be appended before the producer's later batches.
                    self.producers.gaps.refused(publish.partition, Some(partition), publish.batch.header());
                }
                self.journal.reply_after(last_lsn, ctx.connection, request_id, Reply::Published(Err(error)));
            }
        }
    }

    /// Appends a batch to a topic with [`Ack::Written`].
    #[inline(never)]
    fn publish_written(
        &mut self,
        now: Now,
        (ctx, request_id): (&Ctx, RequestId),
        publish: &Publish,
        published: Published,
        leader_epoch: LeaderEpoch,
    ) {
        match self.queues.with(self.journal).append_written(now, publish, (published.base_offset, leader_epoch)) {
            (lsn, Ack::Synced) => self.journal.published_after(lsn, ctx.connection, request_id, published),
            (lsn, Ack::Written) => {
                let receipt = Receipt::Published(published);
                let bytes = publish.batch.bytes().len();
                self.journal.reply_when_written(lsn, (ctx.connection, request_id), receipt, bytes);
            }
        }
    }

    /// Handles `Condition::Stored`: acknowledges a duplicate and rejects anything else. Never appends.
    pub(super) fn publish_stored(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, publish: &Publish) {
        use append::Decision::{Append, Refuse};
        if self.journal.has_failed() {
            return self.journal.reply_now(ctx.connection, request_id, Reply::Published(Err(PublishError::LogFailed)));
        }
        let partition = self.journal.state().partitions.get(publish.partition);
        let decision = partition.map(|partition| append::decide(partition, self.journal.epoch(), ctx, publish));
        let after = partition.map_or(Lsn(0), |partition| partition.last_lsn).max(self.journal.state().placement_lsn);
        match decision {
            Some(
                Append(..)
                | Refuse(PublishError::OutOfSequence { .. } | PublishError::KeysUnknown)
                | Refuse(PublishError::NotInTransaction),
            ) => {
                self.journal.reply_after(
                    after,
                    ctx.connection,
                    request_id,
                    Reply::Published(Err(PublishError::NotStored)),
                );
            }
            _ => self.publish(now, ctx, request_id, publish),
        }
    }

    pub(super) fn init_producer(&mut self, ctx: &Ctx, request_id: RequestId) {
        let allowed =
            ctx.allows(Resource::Namespace, Action::InitProducer) || ctx.may(Resource::SomeTopic, Action::Write);
        let refused = if !allowed {
            Some(ProducerError::Denied)
        } else if self.journal.has_failed() {
            Some(ProducerError::LogFailed)
        } else {
            None
        };
        if let Some(error) = refused {
            return self.journal.reply_now(ctx.connection, request_id, Reply::Producer(Err(error)));
        }
        if self.producers.ids.is_used_up() && !self.journal.has_capacity() {
            let error = match self.journal.track_no_capacity() {
                true => ProducerError::StorageFull,
                false => ProducerError::Overloaded { retry_after_ms: crate::limits::backpressure::DELAY_MS_MAX as u32 },
            };
            return self.journal.reply_now(ctx.connection, request_id, Reply::Producer(Err(error)));
        }
        let ready = ProducerReady { id: self.producers.issue_id(self.journal), epoch: ProducerEpoch(0) };
        self.journal.reply_after(
            self.journal.state().producer_ids_lsn,
            ctx.connection,
            request_id,
            Reply::Producer(Ok(ready)),
        );
    }

    /// Starts a scan for records without a key. Returns the publish if its answer does not depend on the keys.
    pub(super) fn check_keys(&mut self, ctx: &Ctx, request_id: RequestId, publish: Publish) -> Option<Publish> {
        let partition = self.journal.state().partitions.get(publish.partition);
        let decision = partition.map(|partition| append::decide(partition, self.journal.epoch(), ctx, &publish));
        if decision != Some(append::Decision::Refuse(PublishError::KeysUnknown)) {
            return Some(publish);
        }
        let producers = &mut *self.producers;
        let bytes = producers.scanning_bytes + publish.batch.bytes().len();
        if producers.scanning_bytes > 0 && bytes > KEYS_BYTES_MAX {
            producers.track_refusal(self.journal.state(), &publish);
            let shard = self.journal.config().shard;
            ctx.refused(format_args!("shard {shard}"), "key checks", "the batch is refused: too many batches wait");
            let error = PublishError::Overloaded { retry_after_ms: RETRY_AFTER_MS };
            self.journal.reply_now(ctx.connection, request_id, Reply::Published(Err(error)));
            return None;
        }
        let scan = Scan { number: producers.scan_next, task: ScanFor::Keys(publish.batch.clone()) };
        producers.scan_next += 1;
        producers.scanning_bytes = bytes;
        producers.scanning.insert(scan.number, (ctx.clone(), request_id, publish));
        self.journal.emit_after(Lsn(0), Effect::Work(Work::Scan(scan)));
        None
    }

    /// Ends a scan for keys. Returns the publish if every record has a key, and refuses the publish otherwise.
    pub(super) fn keys_scanned(&mut self, number: u64, keys: Keys) -> Option<(Ctx, RequestId, Publish)> {
        let (ctx, request_id, publish) = self.producers.scanning.remove(&number)?;
        self.producers.scanning_bytes -= publish.batch.bytes().len();
        let error = match keys {
            Keys::All => return Some((ctx, request_id, Publish { has_keys: true, ..publish })),
            Keys::Missing { offset_deltas } => PublishError::KeyMissing { records: offset_deltas },
            Keys::Malformed => PublishError::Malformed,
        };
        self.journal.reply_now(ctx.connection, request_id, Reply::Published(Err(error)));
        None
    }
}

/// The batch's producer, if the partition has heard nothing from that producer since a forced promotion.
///
/// The old home may have acknowledged further batches, which are orphans now. The producer cannot send those again.
#[cold]
fn producer_before_gap(state: &State, partition: &Partition, publish: &Publish) -> Option<ProducerId> {
    let id = publish.batch.header().producer_id;
    let gap = state.sites().gaps(partition.id).last()?;
    let newest = partition.producers.get(id)?.sequenced().last();
    newest.is_some_and(|newest| newest.base_offset < gap.from).then_some(id)
}

fn is_first_of_transaction(partition: &Partition, publish: &Publish) -> bool {
    let open = partition.transactions.as_ref().and_then(|lists| lists.open().get(&publish.batch.header().producer_id));
    open.is_some_and(|open| open.first.is_none())
}

/// The partition of a batch that lacks only its transaction's join, and whose writer joins by itself.
pub(super) fn partition_to_join<'a>(journal: &'a Journal, ctx: &Ctx, publish: &Publish) -> Option<&'a Partition> {
    publish.transaction.as_ref().filter(|transaction| transaction.joins && publish.batch.header().transactional())?;
    let lacks_join = append::Decision::Refuse(PublishError::NotInTransaction);
    let partition = journal.state().partitions.get(publish.partition)?;
    (append::decide(partition, journal.epoch(), ctx, publish) == lacks_join).then_some(partition)
}

/// True if the publish is a duplicate or too large, and so needs no tail space. A parked duplicate could fall out of
/// the dedupe window and lose its offset.
pub(super) fn needs_no_capacity(journal: &Journal, ctx: &Ctx, publish: &Publish) -> bool {
    let partition = journal.state().partitions.get(publish.partition);
    partition.is_some_and(|partition| {
        matches!(
            append::decide(partition, journal.epoch(), ctx, publish),
            append::Decision::Repeat(_)
                | append::Decision::Refuse(PublishError::TooLarge { .. } | PublishError::DuplicateForgotten)
        )
    })
}

impl Producers {
    /// Call this only while no scan runs. The next owner leases producer ids of its own.
    pub(super) fn hand_over(&self) -> Gaps {
        let Producers { gaps, ids: _, scanning: _, scanning_bytes: _, scan_next: _, duplicate_count: _ } = self;
        gaps.clone()
    }

    pub(super) fn take_over(&mut self, gaps: Gaps) {
        self.gaps = gaps;
    }
}
