// SPDX-License-Identifier: Apache-2.0
//! The stats of tiered storage, and of the cache for reads from a bucket. All stats are zero without a bucket.
//!
//! Must not know: how segments move.

use super::{Counter, Gauge};

#[derive(Debug, Default)]
pub struct TierMetrics {
    pub local_bytes: Gauge,
    pub evicted_bytes: Gauge,
    pub backlog_bytes: Gauge,
    pub lost_segments: Gauge,
    /// Counts from the node's start while the bucket has no backup.
    pub backup_age_s: Gauge,
    /// The total time that spills have waited for evictions.
    pub waited_us: Gauge,
    /// The version of the key ring in the bucket, as far as this process has seen.
    pub key_version: Gauge,
    pub cache_bytes: Gauge,
    pub cache_hits: Counter,
    pub cache_misses: Counter,
}
