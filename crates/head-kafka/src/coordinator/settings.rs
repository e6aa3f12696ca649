// SPDX-License-Identifier: Apache-2.0
//! The group coordinator's settings: Kafka's `group.*` and `offsets.*` configs, and Polylog's own limits.
//!
//! Owns: names, defaults and the behaviour at each limit.
//! Must not know: where the values come from.

/// Timeouts and limits for groups. A number in parentheses is the error code for exceeding the limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// `group.min.session.timeout.ms` and `group.max.session.timeout.ms` (26). The default minimum is below Kafka's 6
    /// s, which only slows tests down.
    pub session_timeout_ms_min: u32,
    pub session_timeout_ms_max: u32,
    /// `group.max.size`: members per group (81).
    pub members_max: u32,
    /// `group.consumer.heartbeat.interval.ms` and `group.consumer.session.timeout.ms`, unless a group has its own. An
    /// owner hears of a revocation in its next heartbeat, so the interval is below Kafka's 5 s.
    pub consumer_heartbeat_ms: u32,
    pub consumer_session_ms: u32,
    /// Assigned partitions of a group of KIP-848. Further partitions stay unassigned, and the log says so.
    pub consumer_partitions_max: u32,
    /// `offsets.retention.minutes`: an offset expires this long after its commit, and after its group became empty.
    pub offsets_retention_ms: u64,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_check_ms: u64,
    /// `offset.metadata.max.bytes`: metadata per offset (12).
    pub offset_metadata_bytes_max: u32,
    /// Number of groups (15).
    pub groups_max: u32,
    /// Length of a group id (24).
    pub group_id_bytes_max: u32,
    /// Committed offsets per group (28). A long group id lowers this limit; see `offsets.rs`.
    pub offsets_max: u32,
    /// Size of a group's offsets, including metadata (28).
    pub offsets_bytes_max: u32,
    /// Member ids per group that were issued but have not joined yet (81).
    pub pending_members_max: u32,
    /// Size of one member's ids, protocol names and metadata (10).
    pub member_bytes_max: u32,
    /// Size of a group's members and assignments (join 81, sync 10). A stable generation is one key-value pair, so keep
    /// this well below `kernel::api::coordinator::DECISION_BYTES_MAX`.
    pub group_bytes_max: u32,
    /// Size of the members and offsets of all groups (join 15, commit 28).
    pub memory_bytes_max: usize,
}

impl Default for GroupSettings {
    fn default() -> GroupSettings {
        GroupSettings {
            session_timeout_ms_min: 1_000,
            session_timeout_ms_max: 1_800_000,
            members_max: 10_000,
            consumer_heartbeat_ms: 750,
            consumer_session_ms: 45_000,
            // A member reports its partitions in one request, which holds 200,000 topics and partitions.
            consumer_partitions_max: 100_000,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1000,
            offsets_check_ms: 600_000,
            offset_metadata_bytes_max: 4096,
            groups_max: 100_000,
            group_id_bytes_max: 4096,
            offsets_max: 200_000,
            offsets_bytes_max: 48 * 1024 * 1024,
            pending_members_max: 10_000,
            member_bytes_max: 1024 * 1024,
            group_bytes_max: 8 * 1024 * 1024,
            memory_bytes_max: 256 * 1024 * 1024,
        }
    }
}
