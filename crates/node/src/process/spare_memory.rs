// SPDX-License-Identifier: Apache-2.0
//! Controls how much freed memory the allocator keeps, and when that memory returns to the system.
//!
//! Owns: the allocator thresholds, trimming after a burst, and the judgement that the node is short of memory.
//! Must not know: the users of the memory.
//!
//! glibc serves large blocks with `mmap`, but raises that threshold up to 32 MiB as large blocks are freed. The node
//! pins the threshold: buffers up to `BUFFER_BYTES_KEPT` are reused, and larger buffers are unmapped. With half-sent 15
//! MiB messages in the flood benchmark, peak memory fell from 426 to 265 MiB.
//!
//! glibc releases small blocks only from the end of a heap. Fragmentation retained 222 MiB after a million short-lived
//! idempotent producers. `malloc_trim` releases every free page but blocks allocations for some milliseconds. The node
//! therefore trims only when the process has grown, and either traffic is low or memory is short.
//!
//! Bulk load is the exception. Its large frames leave holes in the heap of each thread, which came to as much memory as
//! the block cache, and its requests take longer than a trim anyway.

use crate::node::Node;
use crate::process::machine;
use crate::shards::mailbox::Mail;
use ops::metrics::Limits;
use std::sync::Arc;
use std::time::Duration;

/// Large enough for frame bodies, segment parts, blob reads, and the replicated store's chunks with their checksums.
const BUFFER_BYTES_KEPT: i32 = (4 * 1024 + 4) * 1024;
/// A small node cannot afford the holes that large messages leave in the heap: under a flood of 4 MB messages, they
/// took 200 MiB. It reuses only frames and segment parts, and pays for each larger buffer with page faults.
const SMALL_NODE_BUFFER_BYTES_KEPT: i32 = 1536 * 1024;
const SMALL_NODE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Traffic is judged over a period of this many checks.
const PERIOD_CHECKS: u32 = 10;
/// Most traffic per period that counts as quiet.
const QUIET_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Least traffic between two checks that counts as bulk load.
const BULK_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// A trim takes longer in a larger heap, so under bulk load the process must also have grown by this part.
const BULK_GROWTH_DIVISOR: u64 = 16;
/// Least growth that justifies a trim.
const GROWN_BYTES_MIN: u64 = 32 * 1024 * 1024;
/// A busy thread makes about this much new memory resident in a millisecond.
const GROWTH_BYTES_PER_MS: u64 = 2 * 1024 * 1024;
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Sets the allocator thresholds. Call before starting any thread, because every allocation reads them.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn set_bounds() {
    let is_small = machine::memory_limit_bytes() <= SMALL_NODE_BYTES_MAX;
    let kept_bytes = if is_small { SMALL_NODE_BUFFER_BYTES_KEPT } else { BUFFER_BYTES_KEPT };
    // SAFETY: `mallopt` takes integers and only sets allocator parameters. No library wraps the call. On failure the
    // threshold stays dynamic, which only retains more memory.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, kept_bytes);
        // Pinning the mmap threshold also freezes the trim threshold, which would stay at 128 KiB.
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * BUFFER_BYTES_KEPT);
    }
}

/// Only glibc needs tuning.
#[cfg(not(target_env = "gnu"))]
pub fn set_bounds() {}

/// Starts the task that trims, and that makes the shards shrink their caches. The task ends with the runtime.
pub fn start(node: &Arc<Node>, limits: &Limits) {
    let mut watch = Watch::new(limits.total_bytes_max, limits.block_cache_bytes_max);
    let node = node.clone();
    node.runtime.clone().spawn(async move {
        loop {
            let resident_bytes = watch.next_check().await;
            let mut left_bytes = resident_bytes;
            if watch.should_trim(node.metrics.moved_bytes(), resident_bytes) {
                // Trim on a blocking thread, so other tasks keep running.
                let _ = tokio::task::spawn_blocking(give_back).await;
                left_bytes = machine::resident_bytes().unwrap_or(0);
                watch.least_bytes = left_bytes;
                tracing::debug!(resident_bytes, left_bytes, "returned free memory to the system");
            }
            if let Some(is_pressed) = watch.judge_pressure(left_bytes) {
                node.shards.iter().for_each(|mailbox| mailbox.send(&node, Mail::MemoryPressure(is_pressed)));
            }
        }
    });
}

/// Judges the resident size at least once in each `CHECK_INTERVAL`.
#[derive(Default)]
struct Watch {
    /// The node is short of memory above this resident size.
    short_bytes: u64,
    cache_bytes: u64,
    /// Total traffic at the start of the current period, and the checks since then.
    moved_bytes: u64,
    check_count: u32,
    /// Total traffic at the last check.
    checked_moved_bytes: u64,
    /// Lowest resident size since the last trim.
    least_bytes: u64,
    is_pressed: bool,
}

impl Watch {
    fn new(limit_bytes: u64, cache_bytes: u64) -> Watch {
        Watch { short_bytes: limit_bytes / 8 * 7, cache_bytes, ..Watch::default() }
    }

    /// Waits for `CHECK_INTERVAL`, or until a lack of memory calls for a trim. Returns the resident size.
    ///
    /// A small allocation splits the hole of a freed response, so the next large response takes new pages. A thousand
    /// such responses fill a small node in less than one interval. The closer the limit, the shorter is each pause.
    async fn next_check(&self) -> u64 {
        let urgent_bytes = self.short_bytes.max(self.least_bytes + GROWN_BYTES_MIN);
        let mut resident_bytes = machine::resident_bytes().unwrap_or(0);
        let mut left = CHECK_INTERVAL;
        loop {
            let pause = Duration::from_millis(urgent_bytes.saturating_sub(resident_bytes) / GROWTH_BYTES_PER_MS);
            let pause = pause.max(PAUSE_MIN).min(left);
            tokio::time::sleep(pause).await;
            left -= pause;
            resident_bytes = machine::resident_bytes().unwrap_or(0);
            if left.is_zero() || resident_bytes > urgent_bytes {
                return resident_bytes;
            }
        }
    }

    fn should_trim(&mut self, moved_bytes: u64, resident_bytes: u64) -> bool {
        self.check_count = (self.check_count + 1) % PERIOD_CHECKS;
        let ends_quiet_period = self.check_count == 0
            && moved_bytes - std::mem::replace(&mut self.moved_bytes, moved_bytes) <= QUIET_BYTES_MAX;
        self.least_bytes = self.least_bytes.min(resident_bytes);
        let grown_bytes = resident_bytes - self.least_bytes;
        let is_bulk = moved_bytes - std::mem::replace(&mut self.checked_moved_bytes, moved_bytes) >= BULK_BYTES_MIN;
        let has_grown_in_bulk = is_bulk && grown_bytes >= self.least_bytes / BULK_GROWTH_DIVISOR;
        grown_bytes >= GROWN_BYTES_MIN && (ends_quiet_period || has_grown_in_bulk || resident_bytes > self.short_bytes)
    }

    /// Returns the news for the shards. Pressure is repeated, because the node may have gained a shard.
    fn judge_pressure(&mut self, resident_bytes: u64) -> Option<bool> {
        // Pressure ends only if the whole cache fits again, or the cache would grow and shrink in turn. The quarter
        // that the cache keeps meanwhile equals the spare frames beyond its budget.
        let wanted_bytes = resident_bytes + if self.is_pressed { self.cache_bytes } else { 0 };
        let was_pressed = std::mem::replace(&mut self.is_pressed, wanted_bytes > self.short_bytes);
        (was_pressed || self.is_pressed).then_some(self.is_pressed)
    }
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
fn give_back() {
    // SAFETY: `malloc_trim` takes an integer and touches only free memory, under the allocator's locks. No library
    // wraps the call.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Only glibc needs trimming.
#[cfg(not(target_env = "gnu"))]
fn give_back() {}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn memory_is_given_back_when_the_node_has_grown_and_is_quiet() {
        let mut watch = Watch::new(8_000 * MIB, 0);
        let mut trims = |least_mib: Option<u64>, moved_mib, resident_mib| {
            watch.least_bytes = least_mib.map_or(watch.least_bytes, |mib| mib * MIB);
            (0..PERIOD_CHECKS).filter(|_| watch.should_trim(moved_mib * MIB, resident_mib * MIB)).count()
        };
        assert_eq!(trims(None, 0, 40), 1, "startup leaves free memory behind");
        assert_eq!(trims(Some(30), 1, 50), 0, "the growth is too small");
        assert_eq!(trims(None, 100, 400), 0, "traffic is high");
        assert_eq!(trims(None, 110, 400), 1);
        assert_eq!(trims(Some(200), 111, 200), 0, "no growth since the last trim");
        assert_eq!(trims(None, 112, 100), 0);
        assert_eq!(trims(None, 113, 140), 1, "growth counts from the lowest size");
    }

    #[test]
    fn a_node_under_bulk_load_trims_once_it_has_grown_in_proportion_to_its_size() {
        let trims = [(400, 431), (400, 432), (1_600, 1_699), (1_600, 1_700)].map(|(least_mib, resident_mib)| {
            let mut watch = Watch { least_bytes: least_mib * MIB, ..Watch::new(8_000 * MIB, 0) };
            watch.should_trim(BULK_BYTES_MIN, resident_mib * MIB)
        });
        assert_eq!(trims, [false, true, false, true]);
    }

    #[test]
    fn a_busy_node_near_its_limit_trims_at_once_and_is_pressed_until_its_cache_fits() {
        let mut watch = Watch::new(800 * MIB, 50 * MIB);
        assert!(!watch.should_trim(50 * MIB, 700 * MIB));
        assert!(watch.should_trim(100 * MIB, 701 * MIB));
        watch.least_bytes = 701 * MIB;
        assert!(!watch.should_trim(150 * MIB, 710 * MIB), "a trim that has freed nothing is not repeated");
        let news = [700, 701, 651, 650, 690].map(|resident_mib| watch.judge_pressure(resident_mib * MIB));
        assert_eq!(news, [None, Some(true), Some(true), Some(false), None]);
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn freed_memory_returns_to_the_system() {
        // Both cases share one test, because the resident size covers the whole process.
        set_bounds();
        drop(vec![1u8; 24 << 20]);
        let before = machine::resident_bytes().unwrap();
        let pairs: Vec<[Vec<u8>; 2]> = (0..16).map(|_| [vec![1; 16 << 20], vec![1; 100_000]]).collect();
        let small: Vec<Vec<u8>> = pairs.into_iter().map(|[_, small]| small).collect();
        let left = machine::resident_bytes().unwrap();
        assert!(left < before + 128 * MIB, "{before} before, {left} after, {} pieces in use", small.len());

        let mut chunks: Vec<Vec<u8>> = (0..256 * 1024).map(|_| vec![1; 1000]).collect();
        let mut number = 0;
        chunks.retain(|_| {
            number += 1;
            number % 1024 == 0
        });
        let kept = machine::resident_bytes().unwrap();
        give_back();
        let left = machine::resident_bytes().unwrap();
        assert!(left + 128 * MIB < kept, "{kept} before, {left} after, {} pieces in use", chunks.len());
    }
}
