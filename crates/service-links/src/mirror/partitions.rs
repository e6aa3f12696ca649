// SPDX-License-Identifier: Apache-2.0
//! The primary site's partitions on their way to the mirror.
//!
//! Owns: how far the mirror has each partition, and the reads that close the difference.
//! Must not know: the other objects of a round.
//!
//! A round looks only at the partitions that have changed. The partitions take turns, so a long backlog starves none.
//! Bound: one row for each partition of the namespace.

use super::asking::{Pending, Retry, ancestries, placement};
use crate::end::bundle::{self, Bundle, READS_MAX};
use crate::end::link_task::{Backlog, Halt, LinkTask};
use crate::wire::{Address, BatchRange, Call, MirroredLog, Response};
use kernel::api::command::{Isolation, Read};
use kernel::api::error::ReadError;
use kernel::catalog::Edition;
use kernel::mirror::ancestry::ANCESTRIES_MAX;
use kernel::mirror::logs::{self, Cursor, Lineage, ROWS_MAX};
use kernel::{Catalog, Command, Ctx, Reply};
use model::{LeaderEpoch, Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The partitions in one `Align`.
const ALIGNED_MAX: usize = 4096;
/// The time between two counts of the backlog.
const COUNT_MS: u64 = 250;

pub(super) struct Partitions {
    term: u64,
    rows: BTreeMap<PartitionId, Row>,
    /// The partitions that may differ from the mirror's.
    due: BTreeSet<PartitionId>,
    cursors: BTreeMap<ShardId, Cursor>,
    /// The catalog in which every row's topic existed, and that catalog's number of topics.
    edition: Edition,
    topic_count: usize,
    count_due_us: u64,
}

struct Row {
    address: Address,
    shard: ShardId,
    lineage: Lineage,
    /// The mirror's end once every call has arrived. `None` until the mirror has the partition.
    next: Option<Offset>,
    /// The start that the mirror has been told.
    told_start: Offset,
    /// The mirror knows the histories up to this leader epoch. `None` on a link without histories.
    told_epoch: Option<LeaderEpoch>,
}

impl Partitions {
    pub fn new(term: u64) -> Partitions {
        Partitions {
            term,
            rows: Default::default(),
            due: Default::default(),
            cursors: Default::default(),
            edition: Default::default(),
            topic_count: 0,
            count_due_us: 0,
        }
    }

    /// Learns how far the mirror has each partition that it knows.
    /// A former primary site finds its orphans in this step.
    pub async fn align_all(&mut self, link: &LinkTask) -> Result<(), Halt> {
        self.track_ends(link).await?;
        self.align(link).await?;
        self.count_backlog(link);
        Ok(())
    }

    /// Sends every record that this site has now. Returns false if the mirror lacks a partition so far.
    ///
    /// The mirror has got every topic of `known`, a catalog from before the round, so those partitions must not wait.
    pub async fn send_records(&mut self, link: &LinkTask, known: Option<&Catalog>) -> Result<bool, Halt> {
        self.track_ends(link).await?;
        let retry = Retry::new(link);
        let has_all = loop {
            for id in self.align(link).await? {
                // The records that a new partition's source has lost earlier were never the link's to carry.
                if let Some(row) = self.rows.get_mut(&id) {
                    row.next = row.next.max(Some(row.lineage.start));
                }
            }
            let has_all = self.due.iter().all(|id| self.rows[id].next.is_some());
            self.forget_deleted(link);
            let ctx = link.ctx();
            let mut missing = self.due.iter().map(|id| &self.rows[id]).filter(|row| row.next.is_none());
            if !missing.any(|row| known.is_some_and(|known| placement(known, &ctx, row.address).is_some())) {
                break has_all;
            }
            retry.pause(link, "the mirror still lacks a topic").await?;
        };
        let mut turns: VecDeque<PartitionId> =
            self.due.iter().copied().filter(|id| self.rows[id].next.is_some()).collect();
        let mut bundle = Bundle::new(Call::Append);
        while !turns.is_empty() {
            let wave: Vec<PartitionId> = turns.drain(..READS_MAX.min(turns.len())).collect();
            self.send_wave(link, &wave, &mut bundle).await?;
            turns.extend(wave.into_iter().filter(|id| self.due.contains(id)));
            if link.now().mono_us >= self.count_due_us {
                self.count_backlog(link);
            }
        }
        bundle.flush(link).await?;
        self.count_backlog(link);
        Ok(has_all)
    }

    async fn track_ends(&mut self, link: &LinkTask) -> Result<(), Halt> {
        let ask = |shard, since, after| Pending::logs(link, shard, logs::Request::Ends { since, after });
        let shards: Vec<ShardId> = link.catalog().shards_of(link.ctx().namespace).collect();
        let first = |shard| (shard, ask(shard, self.cursors.get(&shard).copied(), None));
        let asked: Vec<_> = shards.into_iter().map(first).collect();
        for (shard, mut pending) in asked {
            let since = self.cursors.get(&shard).copied();
            let mut first_cursor = None;
            loop {
                let logs::Answer::Ends { ends, cursor } = pending.logs_answer(link).await? else {
                    return Err(Halt::unfitting());
                };
                self.cursors.insert(shard, *first_cursor.get_or_insert(cursor));
                let after = ends.get(ROWS_MAX - 1).map(|last| last.partition);
                ends.into_iter().for_each(|end| self.track_end(shard, end));
                match after {
                    Some(_) => pending = ask(shard, since, after),
                    None => break,
                }
            }
        }
        Ok(())
    }

    fn track_end(&mut self, shard: ShardId, logs::End { topic, index, partition, lineage }: logs::End) {
        let (next, told_start) = self.rows.get(&partition).map(|row| (row.next, row.told_start)).unwrap_or_default();
        let told_epoch = self.rows.get(&partition).and_then(|row| row.told_epoch);
        let row = Row { address: Address { topic, index }, shard, lineage, next, told_start, told_epoch };
        if !row.is_level() {
            self.due.insert(partition);
        }
        self.rows.insert(partition, row);
    }

    /// Asks the mirror about the partitions without a position. Returns the partitions that have got one.
    async fn align(&mut self, link: &LinkTask) -> Result<Vec<PartitionId>, Halt> {
        let unplaced: Vec<PartitionId> = self.due.iter().copied().filter(|id| self.rows[id].next.is_none()).collect();
        let mut placed = Vec::new();
        for ids in unplaced.chunks(if link.has_histories() { ANCESTRIES_MAX } else { ALIGNED_MAX }) {
            let (ids, call) = self.align_call(link, ids).await?;
            let offsets = match link.call(call).await? {
                Response::Aligned(offsets) if offsets.len() == ids.len() => offsets,
                _ => return Err(Halt::unfitting()),
            };
            for (id, next) in ids.iter().zip(offsets).filter(|(_, next)| next.is_some()) {
                self.rows.entry(*id).and_modify(|row| row.next = next);
                placed.push(*id);
            }
        }
        Ok(placed)
    }

    /// The call that aligns these partitions, and those of them that it names. A deleted partition has no ancestry.
    async fn align_call(&mut self, link: &LinkTask, ids: &[PartitionId]) -> Result<(Vec<PartitionId>, Call), Halt> {
        let lineage = |row: &Row| (row.address, row.lineage.encode());
        if !link.has_histories() {
            return Ok((ids.to_vec(), Call::Align(ids.iter().map(|id| lineage(&self.rows[id])).collect())));
        }
        let found = ancestries(link, ids.iter().map(|id| (self.rows[id].shard, *id)).collect()).await?;
        let mut asked = Vec::new();
        for (id, (ancestry, _)) in &found {
            self.rows.entry(*id).and_modify(|row| row.told_epoch = Some(ancestry.epoch));
            let (address, lineage) = lineage(&self.rows[id]);
            asked.push(MirroredLog { address, lineage, ancestry: ancestry.encode() });
        }
        Ok((found.into_keys().collect(), Call::AlignHistories(asked)))
    }

    /// Drops the rows that the catalog lacks, unless their records are due. A read tells about those rows.
    fn forget_deleted(&mut self, link: &LinkTask) {
        let catalog = link.catalog();
        let ctx = link.ctx();
        let is_unknown = |row: &Row| placement(&catalog, &ctx, row.address).is_none();
        if self.edition != *catalog.edition() {
            (self.edition, self.topic_count) = (catalog.edition().clone(), catalog.topics(&ctx).count());
            self.rows.retain(|id, row| self.due.contains(id) || !is_unknown(row));
        }
        // The partition may only be newer than the catalog. Its shard's full list then brings the row back.
        let is_doubted = |id: &PartitionId| self.rows[id].next.is_none() && is_unknown(&self.rows[id]);
        for id in self.due.extract_if(.., is_doubted).collect::<Vec<_>>() {
            if let Some(row) = self.rows.remove(&id) {
                self.cursors.remove(&row.shard);
            }
        }
    }

    /// Reads each of these partitions once.
    async fn send_wave(&mut self, link: &LinkTask, wave: &[PartitionId], bundle: &mut Bundle) -> Result<(), Halt> {
        let bytes_max = bundle::read_bytes_max(wave.len());
        let mut reads = Vec::new();
        for (&partition, row) in wave.iter().map(|id| (id, &self.rows[id])) {
            let from = row.next.unwrap_or_default().max(row.lineage.start);
            let read = Read { partition, from, bytes_max, isolation: Isolation::High, leader_epoch: None, watch: None };
            reads.push((partition, from, (from < row.lineage.end).then(|| link.ask(row.shard, Command::Read(read)))));
        }
        for (id, from, read) in reads {
            let reply = match read {
                Some(read) => Some(read.await),
                None => None,
            };
            let catalog = link.catalog();
            let ctx = link.ctx();
            // A promotion at this site adds gaps, of which the mirror must first learn in the new term.
            if catalog.site_status(ctx.namespace).term > self.term {
                return Err(Halt::Outdated);
            }
            let Some(row) = self.rows.get_mut(&id) else { continue };
            let (next, chunks) = match reply {
                None => (from, Vec::new()),
                Some(Reply::Read(Ok(read))) if read.next > from => (read.next, read.chunks),
                Some(Reply::Read(Err(ReadError::OutOfRange { start, .. }))) if start > from => {
                    row.lineage.start = start;
                    continue;
                }
                Some(Reply::Read(Err(ReadError::NotFound))) => {
                    self.rows.remove(&id);
                    self.due.remove(&id);
                    continue;
                }
                Some(Reply::Read(Err(error))) => {
                    let why = bundle::unreadable(&row.name(&catalog, &ctx), row.address, &error);
                    let has_moved = matches!(error, ReadError::NotOwner);
                    return Err(if has_moved { Halt::Reconnect(why) } else { Halt::Fault(why) });
                }
                Some(_) => return Err(Halt::unfitting()),
            };
            if row.told_epoch.is_some_and(|epoch| bundle::has_later_epoch(&chunks, epoch)) {
                return Err(Halt::Outdated);
            }
            let before = row.next.unwrap_or_default();
            let start = row.lineage.start;
            if before < from {
                link.miss(&row.name(&catalog, &ctx), row.address.index, id, before..from);
            }
            let has_news = before < next || row.told_start < start;
            (row.next, row.told_start) = (Some(next), start);
            let range = BatchRange { address: row.address, from, next, start, chunks };
            if row.is_level() {
                self.due.remove(&id);
            }
            if has_news {
                bundle.add(link, range).await?;
            }
        }
        link.record_incidents().await
    }

    fn count_backlog(&mut self, link: &LinkTask) {
        let catalog = link.catalog();
        let ctx = link.ctx();
        let lags = self.due.iter().filter_map(|id| {
            let Row { address, lineage, next, .. } = &self.rows[id];
            let from = next.unwrap_or_default().max(lineage.start);
            Some((
                &*catalog.by_id(&ctx, address.topic)?.name,
                catalog.offsets_between(ctx.namespace, *id, from, lineage.end),
            ))
        });
        link.common.lock().backlog = Some(Backlog { part_count: self.topic_count as u64, ..Backlog::of(lags) });
        self.count_due_us = link.now().mono_us_after_ms(COUNT_MS);
    }
}

impl Row {
    fn is_level(&self) -> bool {
        self.next >= Some(self.lineage.end) && self.told_start >= self.lineage.start
    }

    fn name(&self, catalog: &Catalog, ctx: &Ctx) -> Arc<str> {
        catalog.by_id(ctx, self.address.topic).map_or_else(|| "a deleted topic".into(), |topic| topic.name.clone())
    }
}
