// SPDX-License-Identifier: Apache-2.0
//! Divides the node's memory limit among everything that clients can make the node hold.
//!
//! Each part has its own bound, so that one kind of load cannot starve another kind. A setting overrides any part.
//! Must not know: how a part enforces its bound. `docs/user/quotas.md` lists the behaviour at each bound.

use crate::access::connection_limits::Counts;
use crate::process::machine;
use crate::settings::{Settings, StorageMode};
use contract::settings::MIB;
use ops::metrics::Limits;

/// Memory for one producer's state in one partition.
const PRODUCER_BYTES: u64 = 350;

/// An idle connection without TLS takes about 4 KiB. The rest pays for its channels and subscriptions.
const CONNECTION_BYTES: u64 = 6 * 1024;

pub struct Division {
    pub limits: Limits,
    /// Records of volatile queues, which overflow to disk from half of this size.
    pub volatile_bytes_max: u64,
    /// Polls that wait for a timed lease, and their cache of batches.
    pub lease_bytes_max: u64,
    pub producers_max: u64,
}

/// The limits on connections, given the file descriptors that are left for their sockets.
pub fn connections(settings: &Settings, limits: &Limits, sockets_max: u64) -> Counts {
    let wanted = settings.connections_max.unwrap_or(limits.session_bytes_max / CONNECTION_BYTES);
    let total = wanted.min(sockets_max);
    Counts { total: total as usize, of_address: settings.connections_per_address_max.unwrap_or(total) as usize }
}

/// Subjects and compiled schemas, for validation.
pub fn schema_bytes_max(limits: &Limits) -> u64 {
    (limits.total_bytes_max / 32).clamp(8 * MIB, 256 * MIB)
}

/// The batches that a node keeps of its reads from other zones.
pub fn zone_cache_bytes_max(limits: &Limits) -> u64 {
    (limits.total_bytes_max / 32).min(128 * MIB)
}

/// The Raft log of a replicated store: room for the tails of three nodes, and for the time until their deletion.
pub fn raft_log_bytes_max(limits: &Limits) -> u64 {
    (4 * limits.tail_bytes_max).clamp(32 * MIB, 1_024 * MIB)
}

pub fn divide(settings: &Settings) -> Division {
    let memory_bytes = settings.memory_bytes_max.unwrap_or_else(machine::memory_limit_bytes);
    let eighth = memory_bytes / 8;
    // Each segment in a bucket costs a read at every take-over, so fewer and larger segments are better there.
    let tail_cap_bytes = match (settings.storage, settings.tier_local_bytes_max) {
        (StorageMode::Bucket, _) => 256 * MIB,
        // Each node also holds the Raft log, and with it the tails of the other nodes.
        (StorageMode::Replicated, _) => (eighth / 5).clamp(4 * MIB, 64 * MIB),
        // The WAL and the disk reserve take up to 5.5 tails, which is then a third of the disk budget.
        (StorageMode::Tiered, Some(disk_bytes)) => (disk_bytes / 16).clamp(4 * MIB, 64 * MIB),
        _ => 64 * MIB,
    };
    let limits = Limits {
        total_bytes_max: memory_bytes,
        tail_bytes_max: settings.memory_tail_bytes_max.unwrap_or(eighth.clamp(4 * MIB, tail_cap_bytes)),
        request_bytes_max: settings.memory_request_bytes_max.unwrap_or(eighth),
        fetch_bytes_max: settings.memory_fetch_bytes_max.unwrap_or(eighth),
        // The prices of objects cover their peak during a start, when the other parts are empty.
        declared_bytes_max: settings.memory_declared_bytes_max.unwrap_or(2 * eighth),
        session_bytes_max: settings.memory_session_bytes_max.unwrap_or(eighth),
        block_cache_bytes_max: settings.memory_block_cache_bytes_max.unwrap_or((eighth / 2).min(256 * MIB)),
    };
    Division {
        limits,
        volatile_bytes_max: (4 * limits.tail_bytes_max).min(eighth),
        lease_bytes_max: (eighth / 2).clamp(12 * MIB, 192 * MIB),
        producers_max: settings.producers_max.unwrap_or((eighth / PRODUCER_BYTES).clamp(1_000, 1_000_000)),
    }
}
