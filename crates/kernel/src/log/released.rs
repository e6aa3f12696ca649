// SPDX-License-Identifier: Apache-2.0
//! Hides released orphans, so that a former primary reads like the site that made the gap.
//!
//! Owns: which stored records count as absent. Must not know: how orphans are found or released.
//!
//! A partition keeps the bytes of its orphans until retention removes them. A gap is **released** if the history lists
//! no orphans inside. Readers then get one empty batch for the gap, and miss the transactions that the gap has aborted.

use crate::api::provenance;
use crate::api::reply::ReadReply;
use crate::log::read::Walk;
use crate::log::transactions::Transactions;
use crate::mirror::logs::Gap;
use crate::mirror::table::History;
use bytes::Bytes;
use model::batch::{self, Batch, Builder, EMPTY_OFFSETS_MAX, Header, Records};
use model::{LeaderEpoch, Offset};
use std::ops::Range;

/// The view of a partition that has a history.
#[derive(Clone, Copy)]
pub(crate) struct Released<'a> {
    pub history: &'a History,
    pub stable: Offset,
    pub transactions: Option<&'a Transactions>,
}

impl<'a> Released<'a> {
    /// A mirror also knows gaps that it has not reached, and whose transactions are still open.
    fn gaps(self) -> impl Iterator<Item = &'a Gap> {
        let has_orphans = move |gap: &Gap| self.history.orphans.iter().any(|it| it.from < gap.to && gap.from < it.to);
        self.history.gaps.iter().filter(move |gap| gap.to <= self.stable && !has_orphans(gap))
    }

    pub(crate) fn gap_at(self, offset: Offset) -> Option<&'a Gap> {
        self.gaps().find(|gap| (gap.from..gap.to).contains(&offset))
    }

    /// True for a batch of a transaction that only this site has committed.
    pub(crate) fn is_late_commit(self, header: &Header) -> bool {
        let has_aborted = |gap: &Gap| {
            let mut firsts = gap.aborted.iter().filter(|(producer, _)| *producer == header.producer_id);
            firsts.any(|(_, first)| (*first..gap.from).contains(&header.base_offset))
        };
        header.transactional()
            && !header.control()
            && self.gaps().any(has_aborted)
            && !self.transactions.is_some_and(|transactions| transactions.is_aborted(header))
    }

    /// Puts empty batches in the place of the released orphans.
    pub(crate) fn hide(self, reply: &mut ReadReply) {
        // The marker of such a transaction is hidden, so a client would drop the producer's later records.
        reply.aborted.retain(|(_, first)| self.gap_at(*first).is_none());
        let gap_of = |header: &Header| self.gap_at(Offset(header.next_offset().0 - 1));
        let is_hidden =
            |header: &Header| header.record_count > 0 && (gap_of(header).is_some() || self.is_late_commit(header));
        let mut stored = reply.chunks.iter().flat_map(|chunk| Walk::of(chunk).map_while(Result::ok));
        if !stored.any(|(_, header)| is_hidden(&header)) {
            return;
        }
        let mut chunks = Vec::new();
        let mut covered = Offset(0);
        for chunk in &reply.chunks {
            for (pos, header) in Walk::of(chunk).map_while(Result::ok) {
                let batch = chunk.slice(pos..pos + header.bytes);
                match gap_of(&header) {
                    _ if header.next_offset() <= covered => {}
                    Some(gap) => {
                        if header.base_offset < gap.from {
                            let Some(front) = front_of(&batch, &header, gap.from) else {
                                chunks.push(batch);
                                continue;
                            };
                            chunks.push(front);
                        }
                        chunks.push(empty(gap.from..gap.to, header.leader_epoch));
                        covered = gap.to;
                    }
                    None if self.is_late_commit(&header) => {
                        chunks.push(empty(header.base_offset..header.next_offset(), header.leader_epoch));
                    }
                    None => chunks.push(batch),
                }
            }
        }
        reply.bytes = chunks.iter().map(Bytes::len).sum();
        reply.next = reply.next.max(covered);
        reply.chunks = chunks;
    }
}

fn empty(offsets: Range<Offset>, epoch: LeaderEpoch) -> Bytes {
    let count = (offsets.end.0 - offsets.start.0).min(EMPTY_OFFSETS_MAX.into());
    placed(&Batch::empty(count as u32), offsets.start, epoch)
}

/// The records before `end` of a batch that a spill has packed. `None` if compaction has left holes among them.
fn front_of(stored: &Bytes, header: &Header, end: Offset) -> Option<Bytes> {
    let inner = batch::inflate(stored, header).ok()?;
    let mut builder = Builder::default();
    let mut records = Records::of(&inner, header);
    for delta in 0..i32::try_from(end.0 - header.base_offset.0).ok()? {
        let record = records.next()?.ok().filter(|record| record.offset_delta == delta)?;
        builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
    }
    Some(placed(&builder.finish(provenance::kept(header)), header.base_offset, header.leader_epoch))
}

fn placed(batch: &Batch, base_offset: Offset, epoch: LeaderEpoch) -> Bytes {
    let mut bytes = batch.bytes().to_vec();
    batch::patch(&mut bytes, base_offset, epoch);
    bytes.into()
}
