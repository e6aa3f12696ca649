// SPDX-License-Identifier: Apache-2.0
//! The node's metrics.
//!
//! Owns: the counters, gauges and histograms; `text.rs` gives them names and units.
//! Must not know: the code that updates them, or the metrics of any head.
//!
//! Hot paths do one relaxed atomic add per metric. Shard statistics and other sampled values ([`Levels`]) are collected
//! at scrape time. A test of `admin-http` keeps `docs/user/metrics.md` in step with the output.

pub mod bucket;
pub mod departures;
pub mod log_stores;
pub mod objects;
pub mod page;
mod peers;
mod protocol;
pub mod rights;
pub mod sql;
mod text;
pub mod tier;

pub use protocol::ProtocolMetrics;

use crate::admin::cluster::Cluster;
use crate::alerts::AlertLevels;
use crate::histogram::Histogram;
use kernel::api::live_state::Fallback;
use kernel::shard::ShardStats;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// The media type of [`Metrics::text`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A counter that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// Adds `n` and returns the new value.
    pub fn add(&self, n: u64) -> u64 {
        self.0.fetch_add(n, Ordering::Relaxed) + n
    }

    /// Subtracts `n`.
    pub fn sub(&self, n: u64) {
        self.0.fetch_sub(n, Ordering::Relaxed);
    }

    /// Updates one contributor's share from `from` to `to`.
    pub fn change(&self, from: u64, to: u64) {
        if to > from {
            self.add(to - from);
        } else if to < from {
            self.sub(from - to);
        }
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The links to other nodes, and the shards that came to this node or went away.
#[derive(Debug, Default)]
pub struct ClusterMetrics {
    pub sent: Counter,
    pub received: Counter,
    /// Bytes in the send queues of all links.
    pub queued: Gauge,
    /// The load of this node's shards: bytes a second, and 1 KiB for each command.
    pub load: std::sync::atomic::AtomicU64,
    pub link_breaks: Counter,
    /// Requests that another node did not answer in time.
    pub missing_answers: Counter,
    /// Connections to the cluster port that proved no membership.
    pub refusals: Counter,
    pub opened: Counter,
    pub released: Counter,
    pub lost: Counter,
    pub failed: Counter,
}

/// The rate quotas on this node. Each pair of a holder and a measure counts once.
#[derive(Debug, Default)]
pub struct QuotaMetrics {
    pub throttled: Gauge,
    /// Rates above their guarantee.
    pub bursting: Gauge,
    /// Times that a burst was cut for lack of headroom.
    pub cuts: Counter,
}

/// Why a client's connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client disconnected, the node stopped, or a shard moved.
    Done = 0,
    /// The socket failed.
    Lost = 1,
    /// The node closed the connection: the client sent malformed input, was too slow or idle, or stopped reading.
    Fault = 2,
    /// The node evicted a connection that had never sent a request, to make room.
    Evicted = 3,
}

const CLOSE_REASONS: [(CloseReason, &str); 4] = [
    (CloseReason::Done, "done"),
    (CloseReason::Lost, "lost"),
    (CloseReason::Fault, "fault"),
    (CloseReason::Evicted, "evicted"),
];

/// A kind of background write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackgroundKind {
    Segment = 0,
    Checkpoint = 1,
    /// One step of a segment merge.
    Merge = 2,
    /// Records of transient queues, paged out of memory.
    Scratch = 3,
}

const BACKGROUND_KINDS: [(BackgroundKind, &str); 4] = [
    (BackgroundKind::Segment, "segment"),
    (BackgroundKind::Checkpoint, "checkpoint"),
    (BackgroundKind::Merge, "merge"),
    (BackgroundKind::Scratch, "scratch"),
];

/// Metrics for one kind of background write.
#[derive(Debug, Default)]
pub struct BackgroundMetrics {
    /// Time spent sorting, compressing and checksumming.
    pub build: Histogram,
    /// Time spent writing and syncing.
    pub put: Histogram,
    pub put_bytes: Counter,
    pub put_failures: Counter,
    /// The jobs of this kind that are running.
    pub running: Gauge,
}

/// All of the node's counters, gauges and histograms.
#[derive(Debug, Default)]
pub struct Metrics {
    pub sql: sql::SqlMetrics,
    pub connections_accepted: Counter,
    /// Connections rejected at a connection limit or for lack of file descriptors.
    pub connections_refused: Counter,
    /// Connections without a login, evicted to make room.
    pub connections_evicted: Counter,
    pub connections_limit: Gauge,
    pub connection_panics: Counter,
    /// Shards that have opened with the live state of their former owner.
    pub live_states_taken: Counter,
    /// Planned moves without their live state, in the order of [`Fallback::ALL`].
    pub move_fallbacks: [Counter; Fallback::ALL.len()],
    pub accept_failures: Counter,
    closed: [Counter; CLOSE_REASONS.len()],
    pub departures: departures::Departures,
    /// Bytes buffered for incoming requests.
    pub input: Gauge,
    /// Bytes buffered for unsent responses.
    pub output: Gauge,
    /// Bytes of records being read for consumers or waiting in responses.
    pub fetch_memory: Gauge,
    /// Times a connection waited for request memory.
    pub request_memory_waits: Counter,
    /// Times a connection waited for fetch memory.
    pub fetch_memory_waits: Counter,
    /// Duration of one WAL write and its fsync.
    pub wal_flush: Histogram,
    /// Time from submitting a frame to the WAL until the frame is durable.
    pub wal_append: Histogram,
    pub wal_frames: Counter,
    pub wal_written: Counter,
    /// Time until the shards have answered a fetch's reads, from memory or disk.
    pub fetch_read: Histogram,
    /// Duration of one read from storage.
    pub blob_read: Histogram,
    /// Time that a read from the disk waited, so that producers get the disk first.
    pub blob_read_wait: Histogram,
    pub blob_read_bytes: Counter,
    pub blob_read_failures: Counter,
    /// Missing or damaged files and objects that the node has replaced without a loss.
    pub mended_objects: Counter,
    made: [BackgroundMetrics; BACKGROUND_KINDS.len()],
    /// Time for which one mailbox drain held a shard.
    pub shard_drain: Histogram,
    pub shard_handovers: Counter,
    pub cluster: ClusterMetrics,
    /// Audit entries that found no room while the log refused them.
    pub audit_dropped: Counter,
    /// Steps that the trace left out for its budget, or under pressure.
    pub trace_dropped: Counter,
    /// Times that a quota or the fair share delayed a connection.
    pub throttles: Counter,
    /// Publishes that were refused, because their topic or queue limits the wait under overload.
    pub overload_refusals: Counter,
    /// Bytes of records that operators' searches examined.
    pub searched_bytes: Counter,
    /// Requests to Confluent's API of the schema registry, and the failures among them other than "not found".
    pub registry_requests: Counter,
    pub registry_failures: Counter,
    /// Versions that clients of this node have added to subjects.
    pub schemas_registered: Counter,
    pub tier: tier::TierMetrics,
    /// Users that the node slows for the sake of other users.
    pub slowed_users: Gauge,
    /// Users whose publishes fairness compares.
    pub fairness_users: Gauge,
    /// The revision of the central settings that the node has acted on, and the settings that wait for a restart.
    pub settings_revision: Gauge,
    pub settings_pending: Gauge,
    /// The part of the last second in which the socket threads worked.
    pub busy_percent: Gauge,
    pub quotas: QuotaMetrics,
    pub jobs_running: Gauge,
    /// The messages that jobs have finished, by the result's word.
    pub job_messages: parking_lot::Mutex<BTreeMap<&'static str, u64>>,
    /// Empty without a bucket.
    pub bucket: OnceLock<Arc<bucket::BucketMetrics>>,
    pub log_stores: log_stores::LogStoreMetrics,
    /// `None` outside a cluster.
    pub backup: parking_lot::Mutex<Option<crate::api::shapes::BackupShape>>,
    scrapes: Counter,
    protocols: Mutex<BTreeMap<&'static str, Arc<ProtocolMetrics>>>,
}

/// The commands between this node and its peers. `cluster::forward::ForwardStats` explains the fields.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForwardLevels {
    pub sent: u64,
    pub served: u64,
    pub returned: u64,
    pub in_doubt: u64,
    pub refused: u64,
    pub unconfirmed: u64,
    pub waiting_bytes: u64,
    pub in_flight_bytes: u64,
    pub crossed_bytes: u64,
    pub saved_bytes: u64,
    pub kept_bytes: u64,
}

/// Values sampled at scrape time.
#[derive(Clone, Debug, Default)]
pub struct Levels {
    pub version: &'static str,
    pub cluster_id: String,
    /// `None` until the operator names the cluster.
    pub cluster_name: Option<String>,
    pub uptime_s: u64,
    pub cluster: Cluster,
    pub peers: crate::peers::Peers,
    /// The allowed stored format, and the newest format that this node reads.
    pub formats: [u16; 2],
    /// The number of the data key for new data, or 0 without encryption.
    pub key_version: u16,
    pub key_age_s: u64,
    pub decryption_failures: u64,
    pub alerts: AlertLevels,
    /// Unix time in seconds.
    pub started_at_s: u64,
    /// The shards on this node, by number.
    pub shards: BTreeMap<u32, ShardStats>,
    pub mailbox_bytes: u64,
    /// `None` until a cluster has a backup.
    pub backup_age_s: Option<u64>,
    /// The bytes on this node's shards and the quota, for each namespace with a quota of stored bytes.
    pub stored: BTreeMap<String, (u64, u64)>,
    /// `None` outside a cluster.
    pub forward: Option<ForwardLevels>,
    pub session_bytes: u64,
    /// Times that the session memory refused a client.
    pub session_refusals: u64,
    /// Refusals, denials and drops by the setting that decided.
    pub refusals: Vec<(String, u64)>,
    pub resident_bytes: Option<u64>,
    pub machine: MachineLevels,
    pub limits: Limits,
    pub disk: Option<DiskLevels>,
}

/// The configured memory limits, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// The limit that the other limits divide.
    pub total_bytes_max: u64,
    pub tail_bytes_max: u64,
    pub request_bytes_max: u64,
    pub fetch_bytes_max: u64,
    pub declared_bytes_max: u64,
    pub session_bytes_max: u64,
    pub block_cache_bytes_max: u64,
}

/// The operating system's limits on the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineLevels {
    pub memory_bytes_max: u64,
    pub open_files: u64,
    pub open_files_max: u64,
}

/// The data directory and its file system, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskLevels {
    pub used_bytes: u64,
    pub disk_bytes: u64,
    pub free_bytes: u64,
}

impl Metrics {
    /// The counters of one protocol, registered on first use. Takes a lock, so hot paths keep the result.
    pub fn protocol(&self, name: &'static str) -> Arc<ProtocolMetrics> {
        self.protocols.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_default().clone()
    }

    pub(crate) fn protocols(&self) -> BTreeMap<&'static str, Arc<ProtocolMetrics>> {
        self.protocols.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of open client connections, over all protocols.
    pub fn connections(&self) -> u64 {
        self.protocols().values().map(|protocol| protocol.connections()).sum()
    }

    /// Total bytes received and sent.
    pub fn moved_bytes(&self) -> u64 {
        self.protocols().values().map(|protocol| protocol.received.get() + protocol.sent.get()).sum()
    }

    /// Counts the reason why a connection closed.
    pub fn closed(&self, reason: CloseReason) {
        self.closed[reason as usize].add(1);
    }

    /// The metrics for one kind of background write.
    pub fn made(&self, what: BackgroundKind) -> &BackgroundMetrics {
        &self.made[what as usize]
    }

    /// Renders the node's own part of the `/metrics` page.
    ///
    /// # Errors
    /// None in practice: writing to a `String` cannot fail.
    pub fn text(self: &Arc<Metrics>, levels: Levels) -> Result<String, fmt::Error> {
        self.scrapes.add(1);
        text::write(self.clone(), levels)
    }
}
