// SPDX-License-Identifier: Apache-2.0
//! A mirror's partitions: appends at the source's offsets, gaps, and the comparison after a failover.
//!
//! Owns: the entries of each step. Must not know: who may ask, or how a role changes (`roles.rs`).
//!
//! Invariants:
//! 1. A partition stays dense. Empty batches cover the offsets without a batch.
//! 2. Nothing is truncated. Orphans stay where they are, inside the new primary's gap.
//! 3. The lists of open and aborted transactions follow from the batches, exactly as at the source.

use super::MirrorOps;
use crate::api::origin::Origin;
use crate::format::v1::OFFSET_MAX;
use crate::format::v1::entry::Entry;
use crate::format::v1::history::{ABORTED_MAX, GAPS_MAX};
use crate::log::lineage::{self, Fork};
use crate::log::partition::Partition;
use crate::log::transactions::Change;
use crate::mirror::SiteStatus;
use crate::mirror::ancestry::{Ancestry, Position};
use crate::mirror::logs::{Aligned, Append, Appended, Divergence, Error, Gap, Lineage, OrphanRange};
use crate::mirror::table::{History, Promotion, SITES, Scope};
use crate::state::State;
use model::batch::{Batch, EMPTY_OFFSETS_MAX, Marker};
use model::planted::{Bug, planted};
use model::{LeaderEpoch, Now, Offset, PartitionId, ProducerEpoch, ProducerId, TopicId};

/// One append covers at most this many offsets, which takes 4,096 empty batches.
const APPEND_OFFSETS_MAX: u64 = 1 << 42;
/// A partition keeps this many ranges of orphans in place. With one more, the partition is set aside.
const RANGES_MAX: usize = 8;

/// This shard's partitions of a scope, without the partitions that are set aside.
pub(super) fn partitions_in(state: &State, scope: Scope) -> impl Iterator<Item = PartitionId> {
    let topics = state.hosted.values().filter(move |topic| {
        topic.hosted.namespace == scope.namespace && [TopicId::NONE, topic.hosted.topic].contains(&scope.topic)
    });
    topics.flat_map(|topic| topic.partitions.iter().copied())
}

impl MirrorOps<'_> {
    pub(super) fn lineage(&self, partition: &Partition) -> Lineage {
        lineage::of(
            partition,
            self.journal.state().sites().gaps(partition.id),
            self.journal.compacted_below(partition.id),
        )
    }

    fn partition(&self, id: PartitionId) -> Result<&Partition, Error> {
        self.journal.state().partitions.get(id).ok_or(Error::NotFound)
    }

    fn end_of(&self, id: PartitionId) -> Offset {
        self.partition(id).map_or(Offset(0), |partition| partition.next)
    }

    fn history_of(&self, partition: &Partition) -> History {
        let known = self.journal.state().sites().history(partition.id).cloned().unwrap_or_default();
        History { topic: partition.hosted.topic, index: partition.index, ..known }
    }

    /// Stores a history that has changed. A history without content needs no key-value pair.
    pub(super) fn log_history(&mut self, id: PartitionId, history: &History) {
        let is_empty = history.gaps.is_empty() && history.orphans.is_empty() && history.last_seen_ms == 0;
        let history = (!is_empty).then_some(history);
        if self.journal.state().sites().history(id) != history {
            self.journal.log(Entry::KvPair { which: SITES, pair: History::pair(id, history) });
        }
    }

    /// Covers the offsets up to `to` with empty batches, under the partition's last leader epoch by default.
    fn fill(&mut self, now: Now, id: PartitionId, to: Offset, epoch: Option<LeaderEpoch>) {
        while let Some(partition) = self.partition(id).ok().filter(|partition| partition.next < to) {
            let count = (to.0 - partition.next.0).min(EMPTY_OFFSETS_MAX.into()) as u32;
            let place = (partition.next, epoch.unwrap_or_else(|| last_epoch(partition)));
            self.journal.log_append(now, id, (Origin::VERBATIM, 0), &Batch::empty(count), place);
        }
    }

    /// Ends every open transaction of a partition with an abort marker.
    fn abort_open(&mut self, now: Now, id: PartitionId) {
        let Ok(partition) = self.partition(id) else { return };
        let epoch = last_epoch(partition);
        for (producer, producer_epoch, _) in open_transactions(partition) {
            let marker = Marker::Abort.batch(producer, producer_epoch, now.wall_ms as i64);
            self.journal.log_append(now, id, (Origin::VERBATIM, 0), &marker, (self.end_of(id), epoch));
        }
    }

    /// Prepares a partition for clients. A repeat changes nothing.
    pub(super) fn promote_partition(
        &mut self,
        now: Now,
        id: PartitionId,
        site_status: SiteStatus,
        promotion: Promotion,
    ) {
        let Ok(partition) = self.partition(id) else { return };
        let mut history = self.history_of(partition);
        let from = partition.next;
        // A mirror also knows the source's gaps beyond its own end. Forget them: from now on, this site assigns those
        // offsets itself.
        history.gaps.retain(|gap| gap.to <= from);
        history.last_seen_ms = 0;
        let is_own = |gap: &Gap| (gap.term, gap.site) == (site_status.term, site_status.primary);
        if let (Promotion::Forced { gap_offsets }, false) = (promotion, history.gaps.iter().any(is_own))
            && !planted(Bug::PromotedWithoutGap)
        {
            let open = open_transactions(partition).into_iter();
            let mut aborted: Vec<_> = open.filter_map(|(producer, _, first)| Some((producer, first?))).collect();
            aborted.sort_unstable_by_key(|(_, first)| *first);
            aborted.truncate(ABORTED_MAX);
            let to = from.plus(gap_offsets.into());
            history.gaps.push(Gap { term: site_status.term, site: site_status.primary, from, to, aborted });
            history.gaps.drain(..history.gaps.len().saturating_sub(GAPS_MAX));
        }
        self.journal.begin_group(0);
        self.fill(now, id, history.gaps.last().map_or(from, |gap| gap.to), None);
        self.log_history(id, &history);
        self.journal.end_group();
        // Write the abort markers after the gap, because the old primary may have given any offset in it to a record.
        self.abort_open(now, id);
    }

    /// Compares a partition with its source, records its orphans, and fills the rest of the source's gap with empty
    /// batches. `described_after` is `None` before format 5.
    pub(super) fn align(
        &mut self,
        now: Now,
        id: PartitionId,
        source: &Lineage,
        ancestry: &Ancestry,
        described_after: Option<Position>,
    ) -> Result<Aligned, Error> {
        let partition = self.partition(id)?;
        let own = self.lineage(partition);
        let mut history = self.history_of(partition);
        let tombstone_ms = partition.hosted.compaction.as_ref().map(|compaction| compaction.tombstone_ms);
        let gaps: Vec<_> = own.gaps.iter().chain(&source.gaps).map(|gap| gap.from..gap.to).collect();
        let own_ancestry = self.ancestry(partition);
        let divergence = own_ancestry.divergence(ancestry, own.start..own.end, &gaps);
        let by_history = divergence.map(|from| Fork { from, aborted: Vec::new(), gap_end: None });
        // A mirror never sees the offsets that a trim or a compaction has emptied, and covers them with a neighbour's
        // leader epoch. An epoch can therefore seem to begin too late here, or too early at a source that was a mirror.
        // The histories are exact, so the epochs count only where the histories cannot vouch for the last offset.
        let mut compared = source.clone();
        if own_ancestry.agrees_before(ancestry, own.end) {
            compared.epochs.clear();
        }
        let fork = lineage::fork(&own, &compared).into_iter().chain(by_history).min_by_key(|fork| fork.from);
        let Some(Fork { from, aborted, gap_end }) = fork else {
            let is_passed = own.start < own.end && own.end < source.compacted;
            if is_passed && tombstone_ms.is_some_and(|ms| now.wall_ms.saturating_sub(history.last_seen_ms) >= ms) {
                let has_orphans = !history.orphans.is_empty();
                return Ok(Aligned::Recopy { why: Divergence::MissedTombstones, has_orphans });
            }
            self.log_history(id, &History { gaps: source.gaps.clone(), ..history });
            self.store_ancestry(id, ancestry);
            return Ok(Aligned::From { next: own.end, has_orphans: false });
        };
        // The request of a dead connection can arrive after the next connection has appended. Those newer records lie
        // beyond the lineage's end, just like records that the source has lost, but they are no orphans.
        if described_after.is_some_and(|position| self.may_have_changed_since(partition, position)) {
            return Err(Error::StaleLineage);
        }

        self.journal.begin_group(0);
        // The logs have diverged. Abort the transactions that are open here: the source either never saw them, or has
        // aborted them too.
        self.abort_open(now, id);
        let end = self.end_of(id);
        history.orphans.retain(|range| range.from != from);
        if from < end && !planted(Bug::OrphansDiscarded) {
            history.orphans.push(OrphanRange { from, to: end, aborted });
        }
        let has_orphans = !history.orphans.is_empty();
        let aligned = match gap_end.filter(|gap_end| end <= *gap_end && history.orphans.len() <= RANGES_MAX) {
            None => Aligned::Recopy { why: Divergence::Offsets, has_orphans },
            Some(_) if tombstone_ms.is_some() => Aligned::Recopy { why: Divergence::CompactedOrphans, has_orphans },
            Some(next) => {
                self.fill(now, id, next, None);
                history.gaps.clone_from(&source.gaps);
                self.store_ancestry(id, ancestry);
                Aligned::From { next, has_orphans }
            }
        };
        self.log_history(id, &history);
        self.journal.end_group();
        Ok(aligned)
    }

    /// Stores the part of an append that the partition lacks.
    pub(super) fn append_mirrored(&mut self, now: Now, append: &Append) -> Result<Appended, Error> {
        let id = append.partition;
        let partition = self.partition(append.partition)?;
        let before = partition.next;
        let own_epoch = partition.leader_epoch(self.journal.epoch());
        let epoch_of = |batch: &Batch| append.foreign.map_or(batch.header().leader_epoch, |_| own_epoch);
        check_append(append, before)?;
        let mut new = append.batches.iter().skip_while(|batch| batch.header().next_offset() <= before).peekable();
        // A spill at the source packs small batches, so the first batch may begin with records that the mirror has.
        let straddling = new.next_if(|first| first.header().base_offset < before);
        let cut = straddling.map(|first| first.without_offsets_before(before).ok_or(Error::Overlap { next: before }));
        let cut = cut.transpose()?;

        let skipped_count = append.start.min(append.next).0.saturating_sub(before.0);
        if skipped_count > 0 {
            // The source's retention has removed records before they were mirrored, possibly with transaction markers.
            // Close all open transactions, or they could stay open for ever. One that is still running reopens with its
            // next batch.
            for (producer, ..) in open_transactions(partition) {
                self.journal.log(Entry::Transactions { partition: id, change: Change::Closed { producer } });
            }
        }
        for batch in cut.iter().chain(new.map(|batch| -> &Batch { batch })) {
            let header = batch.header();
            self.fill(now, id, header.base_offset, Some(epoch_of(batch)));
            if header.transactional() && !header.control() {
                self.open_transaction(id, header.producer_id, header.producer_epoch);
            }
            let origin = append.foreign.unwrap_or_else(|| Origin::of_stored(header));
            self.journal.log_append(now, id, (origin, 0), batch, (header.base_offset, epoch_of(batch)));
        }
        self.fill(now, id, append.next, append.foreign.map(|_| own_epoch));
        self.follow_start(id, append.start);
        if append.foreign.is_none() {
            self.mark_seen(now, id);
        }
        Ok(Appended { next: self.end_of(id), skipped_count })
    }

    fn open_transaction(&mut self, id: PartitionId, producer: ProducerId, epoch: ProducerEpoch) {
        let lists = self.partition(id).ok().and_then(|partition| partition.transactions.as_ref());
        if lists.and_then(|lists| lists.open().get(&producer)).is_none_or(|open| open.epoch != epoch) {
            // The empty string is not a valid transactional id, so no client can add to this mirrored transaction.
            let change = Change::Open { producer, epoch, name: "".into() };
            self.journal.log(Entry::Transactions { partition: id, change });
        }
    }

    /// Trims a partition like its source, but spares the orphans.
    fn follow_start(&mut self, id: PartitionId, start: Offset) {
        let Ok(partition) = self.partition(id) else { return };
        let before = start.min(self.journal.state().sites().orphans_from(id).unwrap_or(partition.next));
        if before > partition.start {
            self.journal.log(Entry::Trim { partition: id, before });
        }
    }

    /// Periodically records when a compacted partition last got an append from its source. `align` uses that time to
    /// tell whether the link was down long enough to miss tombstones.
    fn mark_seen(&mut self, now: Now, id: PartitionId) {
        let Ok(partition) = self.partition(id) else { return };
        let Some(compaction) = &partition.hosted.compaction else { return };
        let last_seen_ms = self.journal.state().sites().history(id).map_or(0, |history| history.last_seen_ms);
        if now.wall_ms.saturating_sub(last_seen_ms) >= (compaction.tombstone_ms / 8).max(1_000) {
            self.log_history(id, &History { last_seen_ms: now.wall_ms, ..self.history_of(partition) });
        }
    }
}

/// Checks an append against a partition that ends at `end`.
fn check_append(append: &Append, end: Offset) -> Result<(), Error> {
    if append.from > end.max(append.start) {
        return Err(Error::Behind { next: end });
    }
    let fits = |batch: &Batch| {
        let header = batch.header();
        let is_plain = !header.idempotent() && !header.transactional();
        header.next_offset() <= append.next && (is_plain || (header.idempotent() && append.foreign.is_none()))
    };
    // Accept only the lower half of the offset range. The upper half stays free for the gap of a forced promotion, and
    // for the records after it.
    let next_max = end.0.saturating_add(APPEND_OFFSETS_MAX).min(OFFSET_MAX / 2);
    if append.next.0 <= next_max && append.batches.iter().all(fits) { Ok(()) } else { Err(Error::Malformed) }
}

fn last_epoch(partition: &Partition) -> LeaderEpoch {
    partition.epochs.last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch)
}

/// Each open transaction with its epoch and its first offset.
fn open_transactions(partition: &Partition) -> Vec<(ProducerId, ProducerEpoch, Option<Offset>)> {
    let open = partition.transactions.iter().flat_map(|lists| lists.open());
    open.map(|(producer, open)| (*producer, open.epoch, open.first)).collect()
}
