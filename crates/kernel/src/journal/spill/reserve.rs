// SPDX-License-Identifier: Apache-2.0
//! The disk reserve: preallocated space that lets merges reclaim dead data on a full disk.
//!
//! Owns: when the reserve is allocated and used, and which segments are merged meanwhile.
//! Must not know: how a back end reserves space, or how segments are copied (`merge.rs`).
//!
//! Deleted, trimmed and expired records share segments with live records. Only a merge reclaims them, and the merge,
//! its spill and its checkpoint all need space. Without a reserve, a full disk would keep dead data forever.
//!
//! ```text
//! allocated   once the stored data is as large as the reserve; requested again at each start, as it may be in use
//! in use      when a spill runs out of space and dead data exists: spill, checkpoint, merge, checkpoint, merge, ...
//!             space is released as needed, and publishes are rejected so that they cannot consume it
//! restored    once enough space is reclaimed; publishes resume
//! ```
//! Limits: other processes may take the released space. If the reserve runs out, writes are retried and publishes are
//! rejected until an operator frees space; reads continue. Segments with little dead data are not merged. A back end
//! that cannot preallocate has no reserve.

use crate::api::effect::Effect;
use crate::format::v1::segment::Run;
use crate::journal::Journal;
use crate::journal::maintenance::Timer;
use crate::journal::read::cold::BlobUse;
use crate::journal::spill::merge::SOURCES_MAX;
use crate::journal::spill::{RETRY_MS, Stage};
use crate::segments::table::Usage;
use model::Now;
use model::storage::{BlobOp, StorageError, WalOp};
use std::collections::{BTreeMap, BTreeSet};

/// The copy limit starts at the tail size. It halves after a merge runs out of space and doubles after a success.
/// The limit stays between `tail >> HALVED_MAX` and `tail << DOUBLED_MAX`.
const HALVED_MAX: i32 = 5;
const DOUBLED_MAX: i32 = 5;

/// The state of a shard's disk reserve.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    is: ReserveState,
    /// An allocation request is in flight.
    asked: bool,
    /// A search for segments to merge is due.
    look: bool,
    /// The copy limit relative to the tail size, as a power of two.
    copy_bits: i32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReserveState {
    #[default]
    NotThere,
    Whole,
    InUse,
    /// The back end cannot reserve space.
    Impossible,
}

impl Reserve {
    /// True while the reserve is in use and publishes are rejected.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is == ReserveState::InUse
    }

    /// Adapts the copy limit after a merge succeeded or ran out of space.
    pub(crate) fn copied(&mut self, has_space: bool) {
        self.copy_bits = (self.copy_bits + if has_space { 1 } else { -1 }).clamp(-HALVED_MAX, DOUBLED_MAX);
    }
}

fn dead_bytes(usage: &Usage) -> u64 {
    usage.data_bytes.saturating_sub(usage.live_bytes)
}

impl Journal {
    /// One and a half tails. The worst spill is a full tail plus an eighth of key-value pairs. The remainder lets a
    /// merge copy the live part of a typical half-tail segment.
    fn reserve_bytes(&self) -> u64 {
        self.config.tail_bytes_max / 2 * 3
    }

    /// The most live bytes that one merge may copy.
    fn copy_bytes_max(&self) -> u64 {
        let bits = self.spill.reserve.copy_bits;
        (self.config.tail_bytes_max << bits.max(0)) >> -bits.min(0)
    }

    /// Minimum dead bytes that justify rewriting a segment.
    fn gain_bytes_min(&self) -> u64 {
        self.config.tail_bytes_max / 64
    }

    /// Requests the reserve if it is due and not whole.
    pub(crate) fn maintain_reserve(&mut self) {
        let is_due = match self.spill.reserve.is {
            ReserveState::NotThere => self.segments.bytes() >= self.reserve_bytes(),
            ReserveState::InUse => !self.spill.is_under_way() && self.merge.is_idle(),
            ReserveState::Whole | ReserveState::Impossible => false,
        };
        if is_due && !self.spill.reserve.asked && !self.failed {
            self.spill.reserve.asked = true;
            let op = BlobOp::Reserve { shard: self.config.shard, bytes: self.reserve_bytes() };
            self.start_blob(BlobUse::Reserve, op);
        }
    }

    pub(in crate::journal) fn reserved(&mut self, now: Now, outcome: Result<(), StorageError>) {
        let reserve = &mut self.spill.reserve;
        reserve.asked = false;
        match outcome {
            Ok(()) => (reserve.is, reserve.copy_bits) = (ReserveState::Whole, 0),
            Err(StorageError::NoSpace { .. }) => {
                self.effects.push_back(Effect::Wal(WalOp::Shrink));
                if reserve.is != ReserveState::InUse {
                    return self.begin_use(now);
                }
                reserve.look = true;
                self.timers.set(now.mono_us_after_ms(RETRY_MS), Timer::ReserveRetry);
            }
            Err(_) if reserve.is == ReserveState::InUse => {
                self.timers.set(now.mono_us_after_ms(RETRY_MS), Timer::ReserveRetry);
            }
            Err(_) => reserve.is = ReserveState::Impossible,
        }
    }

    pub(in crate::journal) fn reserve_retry(&mut self, now: Now) {
        self.maintain_reserve();
        if self.spill.reserve.is_in_use() && !self.spill.reserve.asked {
            // A spill or merge is running. It requests the reserve only on success, so keep the timer armed.
            self.spill.reserve.look = true;
            self.timers.set(now.mono_us_after_ms(RETRY_MS), Timer::ReserveRetry);
        }
    }

    /// Releases the reserve. From now on the shard tries to restore it every `RETRY_MS`.
    fn begin_use(&mut self, now: Now) {
        self.spill.reserve.is = ReserveState::InUse;
        self.spill.reserve.look = true;
        self.stats.reserve_uses += 1;
        self.timers.set(now.mono_us_after_ms(RETRY_MS), Timer::ReserveRetry);
        self.start_blob(BlobUse::UseReserve, BlobOp::UseReserve { shard: self.config.shard });
    }

    /// Uses the reserve for a spill that ran out of space, if enough data is dead. Returns true if the spill should be
    /// retried.
    ///
    /// The spill may add more than merges reclaim. Publishes then stay rejected, as they would with a full tail. But
    /// all data is then in segments, so later deletions free space without another spill.
    pub(super) fn use_reserve(&mut self, now: Now) -> bool {
        if self.spill.reserve.is != ReserveState::Whole || self.spill.gone.is_some() {
            return false;
        }
        let dead: u64 = self.copies().map(|(_, usage)| dead_bytes(&usage)).sum();
        if dead + self.spill_dead_bytes() < 4 * self.gain_bytes_min() {
            return false;
        }
        self.begin_use(now);
        true
    }

    /// Bytes of the pending segment that have died since the cut.
    fn spill_dead_bytes(&self) -> u64 {
        let Some(job) = self.spill.job.as_ref().filter(|job| job.stage == Stage::PuttingSegment) else { return 0 };
        let Some(index) = &job.index else { return 0 };
        let is_alive = |run: &Run| {
            let partition = self.state.partitions.get(run.partition);
            partition.is_some_and(|partition| run.last_offset >= partition.stored_start)
        };
        let runs = || (0..).zip(&index.runs);
        let alive = runs().filter(|(_, run)| is_alive(run)).map(|(number, run)| run.repeats().unwrap_or(number));
        let alive: BTreeSet<u32> = alive.collect();
        let dead = runs().filter(|(number, run)| run.repeats().is_none() && !alive.contains(number));
        dead.map(|(_, run)| run.bytes).sum()
    }

    /// The usage of each segment, without the blocks that lie before the start of their partition.
    ///
    /// A run usually counts as live until its last record is gone, because a consumer or retention soon frees the rest
    /// without a copy. On a full disk, publishers wait for that space, and one run can fill a whole segment. A run that
    /// several queues share still counts whole.
    fn usages_after_trims(&self) -> impl Iterator<Item = (u64, Usage)> {
        let mut trimmed_bytes = BTreeMap::<u64, u64>::new();
        for partition in self.state.partitions.iter() {
            if let Some(first) = partition.runs.first().filter(|first| first.first < partition.stored_start)
                && let Some((index, run)) = self.segments.run(first)
                && run.repeats().is_none()
            {
                let needed = index.blocks_from(run, partition.stored_start);
                let needed_bytes: u64 = needed.iter().map(|block| u64::from(block.bytes)).sum();
                *trimmed_bytes.entry(first.segment).or_default() += run.bytes.saturating_sub(needed_bytes);
            }
        }
        self.segments.usages().map(move |(number, usage)| {
            let live_bytes = usage.live_bytes.saturating_sub(trimmed_bytes.get(&number).copied().unwrap_or(0));
            (number, Usage { live_bytes, ..usage })
        })
    }

    /// Segments that are worth copying, and small enough.
    fn copies(&self) -> impl Iterator<Item = (u64, Usage)> {
        let copy_bytes_max = self.copy_bytes_max();
        let gain_bytes_min = self.gain_bytes_min();
        let committing_merge = self.spill.committing_merge();
        self.usages_after_trims().filter(move |(number, usage)| {
            let dead = dead_bytes(usage);
            usage.live_runs > 0
                && usage.live_bytes <= copy_bytes_max
                && dead >= gain_bytes_min.max(usage.live_bytes / 8)
                && !self.merge.is_excluded(*number)
                && !self.segments.is_evicted(*number)
                && committing_merge.is_none_or(|merged| !merged.sources.contains(number))
        })
    }

    /// Selects the next merge while the reserve is in use, preferring the most dead bytes per copied byte.
    pub(super) fn next_copy(&mut self) -> Option<BTreeSet<u64>> {
        let reserve = &mut self.spill.reserve;
        if reserve.asked || !std::mem::take(&mut reserve.look) {
            return None;
        }
        let mut copies: Vec<(u64, Usage)> = self.copies().collect();
        copies.sort_by_key(|(number, usage)| {
            let share = u128::from(dead_bytes(usage)) * 1024 / u128::from(usage.live_bytes.max(1));
            (std::cmp::Reverse(share), *number)
        });
        let mut left = self.copy_bytes_max();
        let fitting = copies.into_iter().take_while(|(_, usage)| {
            let fits = usage.live_bytes <= left;
            left = left.saturating_sub(usage.live_bytes);
            fits
        });
        let sources: BTreeSet<u64> = fitting.take(SOURCES_MAX).map(|(number, _)| number).collect();
        (!sources.is_empty()).then_some(sources)
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::system::System;

    #[test]
    fn the_copy_limit_doubles_on_success_and_halves_without_space() {
        const TAIL_BYTES_MAX: u64 = 1 << 20;
        let mut system = System::new(1, TAIL_BYTES_MAX);
        let journal = system.members[0].shard.journal_mut();
        let halves = [true, true, false, false, false].map(|has_space| {
            journal.spill.reserve.copied(has_space);
            journal.copy_bytes_max() * 2 / TAIL_BYTES_MAX
        });
        assert_eq!(halves, [4, 8, 4, 2, 1]);
    }
}
