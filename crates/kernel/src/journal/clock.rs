// SPDX-License-Identifier: Apache-2.0
//! Decides which wall-clock time a shard trusts when it lets stored state expire.
//!
//! Owns: the hold after a jump, and when the trusted time is stored. Must not know: what expires.
//!
//! A start or a take-over far ahead of the stored time counts as a jump, like one while the shard runs. The shard
//! cannot tell a wrong clock from a long stop. New records therefore get the system's time, which is right after a
//! stop, and only expiry waits. A held time is never stored, so a second start with the wrong clock holds again.

use crate::api::coordinator::ShardChange;
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::journal::maintenance::Clock;
use crate::ledger::queue::TtlExtension;
use crate::tables::clock::{CLOCK, ClockTable, KEY, StoredTime};
use model::Now;
use model::format::Format;
use model::time::JumpGuard;

/// Even an idle shard stores the time this often, so that an ordinary restart never looks like a jump.
const STORE_MS: u64 = JumpGuard::STEP_MS_MAX / 4;

impl Journal {
    pub(super) fn start_clock(&mut self, now: Now) {
        let stored = self.state.machine::<ClockTable>(CLOCK).and_then(|table| table.rows().get(&KEY));
        let stored_ms = stored.map(|stored| stored.trusted_ms);
        let found_ms = stored_ms.filter(|_| !self.config.trusts_clock_at_start);
        let arrived_before_ms = stored.and_then(|stored| stored.arrived_before_ms);
        self.clock = Clock { started_us: now.mono_us, found_ms, stored_ms, arrived_before_ms, ..Clock::default() };
        self.clock.guard.read(Now { wall_ms: found_ms.unwrap_or(now.wall_ms), ..now });
        self.read_clock(now);
        // The records that have arrived since an earlier jump are older than this one, and need the extension too.
        let first_jump_ms = arrived_before_ms.or(found_ms.map(|ms| ms.saturating_add(JumpGuard::STEP_MS_MAX)));
        let skipped_ms = self.state.queue_ms.saturating_add(JumpGuard::STEP_MS_MAX);
        if self.clock.is_held && first_jump_ms.is_some_and(|ms| ms <= self.state.queue_ms) && skipped_ms < now.wall_ms {
            self.clock.arrived_before_ms = Some(skipped_ms);
            self.clock.must_store = true;
        }
    }

    /// Begins or ends a hold. Call before any timer runs.
    pub(crate) fn read_clock(&mut self, now: Now) {
        let ahead_ms = now.wall_ms - self.clock.guard.read(now).wall_ms;
        let is_held = ahead_ms > 0;
        if std::mem::replace(&mut self.clock.is_held, is_held) == is_held {
            return;
        }
        self.notify_coordinators(ShardChange::ExpiryHold(is_held.then_some(now.wall_ms)));
        let shard = self.config.shard.0;
        if is_held {
            tracing::warn!(
                shard,
                ahead_ms,
                "the system clock is far ahead of the last known time, so nothing expires for an hour. This is \
                 normal after a long stop. Otherwise, correct the clock within that hour"
            );
        } else {
            tracing::info!(shard, "expiry follows the system clock again");
        }
    }

    /// Stores the time if that is due. The first time joins another frame: an empty shard has nothing to protect.
    #[inline]
    pub(crate) fn store_time(&mut self, now: Now) {
        let is_due = match self.clock.stored_ms {
            Some(stored_ms) => stored_ms.abs_diff(now.wall_ms) >= STORE_MS,
            None => self.config.stores_time && !self.frame.is_empty(),
        };
        if (self.clock.must_store || (is_due && self.trusted_time(now) == now))
            && self.config.format.allows(Format::V5)
            && self.has_capacity_for_pairs()
        {
            let trusted_ms = self.trusted_time(now).wall_ms;
            self.clock.stored_ms = Some(trusted_ms);
            self.clock.must_store = false;
            let time = StoredTime { trusted_ms, arrived_before_ms: self.clock.arrived_before_ms };
            self.log(Entry::KvPair { which: CLOCK, pair: ClockTable::pair(&KEY, Some(&time)) });
        }
    }

    pub(crate) fn is_expiry_held(&self) -> bool {
        self.clock.is_held
    }

    /// `now` without a jump that is still held. Whatever expires by the wall clock must use this time.
    pub(crate) fn trusted_time(&self, now: Now) -> Now {
        let mut guard = self.clock.guard;
        guard.read(now)
    }

    /// True if `duration_ms` have passed since the wall-clock time `since_ms`. A time far in the future comes from a
    /// clock that was wrong, and counts as the end of this shard's first hour.
    pub(crate) fn has_lasted(&self, now: Now, since_ms: u64, duration_ms: u64) -> bool {
        let passed_ms = match since_ms > now.wall_ms + JumpGuard::STEP_MS_MAX {
            true => (now.mono_us.saturating_sub(self.clock.started_us) / 1000).saturating_sub(JumpGuard::HOLD_MS),
            false => self.trusted_time(now).wall_ms.saturating_sub(since_ms),
        };
        passed_ms >= duration_ms
    }

    /// The extension that older records need under a queue clock that began at `start_ms`, and now shows `queue_ms`.
    pub(crate) fn ttl_extension(&mut self, now: Now, start_ms: u64, queue_ms: u64) -> Option<TtlExtension> {
        let by_ms = queue_ms.saturating_sub(self.trusted_time(now).wall_ms);
        // No record has arrived at this time, which the start has skipped.
        let skipped_ms = self.clock.found_ms.map(|ms| ms.saturating_add(JumpGuard::STEP_MS_MAX));
        let before_ms = self.clock.arrived_before_ms.or(skipped_ms.filter(|ms| *ms < start_ms));
        self.clock.arrived_before_ms = before_ms.filter(|_| by_ms > JumpGuard::STEP_MS_MAX);
        Some(TtlExtension { arrived_before_ms: self.clock.arrived_before_ms?, by_ms })
    }
}
