// SPDX-License-Identifier: Apache-2.0
//! The shapes that do not belong to `admin`. Their comments become descriptions in the OpenAPI document.

use super::shape::{objects, words};
use std::collections::BTreeMap;

words! {
    /// The node's lifecycle phase.
    PhaseWord {
        /// Recovering stored data; not serving clients yet.
        Starting = "starting",
        /// Serving clients.
        Ready = "ready",
        /// Shutting down and finishing requests in flight.
        Stopping = "stopping",
        /// Exiting after a write-ahead log failure or a bug.
        Failed = "failed",
    }
}

objects! {
    /// A node's identity, listeners, disk use and memory use.
    NodeAnswer {
        /// The Polylog version.
        version: String,
        /// The broker id that Kafka clients see.
        node_id: i32,
        /// The cluster id: 22 characters, fixed for the life of the data directory.
        cluster_id: String,
        /// Process start time, in Unix milliseconds.
        started_at_ms: u64,
        /// Time since the process started.
        uptime_ms: u64,
        /// The node's lifecycle phase.
        phase: PhaseWord,
        /// The phase as text, with the recovery step or the cause of a failure.
        phase_text: String,
        /// The client listeners.
        listeners: Vec<ListenerShape>,
        /// Disk use.
        storage: StorageShape,
        /// Memory use by purpose.
        memory: MemoryShape,
        /// Open client connections.
        connections: u64,
    }

    /// A client listener.
    ListenerShape {
        /// The listener's name in the settings.
        name: String,
        /// The protocol served.
        protocol: String,
        /// The bind address.
        address: String,
        /// The address advertised to clients.
        advertised: String,
    }

    /// The node's stored data.
    StorageShape {
        /// `local` syncs files before acknowledging; `memory` persists nothing.
        mode: String,
        /// The data directory; null in memory mode.
        data_dir: Option<String>,
        /// Size of the data directory, refreshed at most every ten seconds.
        used_bytes: Option<u64>,
        /// Size of the data directory's file system.
        disk_bytes: Option<u64>,
        /// Free space available to this process.
        disk_free_bytes: Option<u64>,
        /// The object store; null without a bucket.
        bucket: Option<BucketShape>,
        /// The shards, each with its own write-ahead log.
        shards: Vec<ShardShape>,
    }

    /// This node's use of its bucket since the start. The sum over all nodes gives a cluster's figures.
    BucketShape {
        /// The bucket and the prefix.
        url: String,
        /// The store's words while requests keep failing.
        trouble: Option<String>,
        /// Requests that reached the store, by kind: `put`, `get`, `list` and `delete`.
        requests: BTreeMap<String, u64>,
        /// Attempts without a definite answer.
        failures: u64,
        /// Bytes sent to the store.
        sent_bytes: u64,
        /// Bytes received from the store.
        received_bytes: u64,
        /// Estimated cost of 30 days of requests at the last hour's rate, at the configured prices.
        monthly_request_cents: u64,
        /// Estimated cost of keeping this node's segments for a month.
        monthly_storage_cents: u64,
    }

    /// One shard.
    ShardShape {
        /// The shard's number.
        shard: u32,
        /// Number of partitions on the shard.
        partitions: u64,
        /// The last log frame applied to the state.
        applied_lsn: u64,
        /// The last log frame synced to disk.
        durable_lsn: u64,
        /// Log data not yet in segments. It stays in memory and is replayed after a crash.
        tail_bytes: u64,
        /// The limit on `tail_bytes`.
        tail_bytes_max: u64,
        /// Number of live segments.
        segment_count: u64,
        /// Total size of the live segments.
        segment_bytes: u64,
        /// Segment bytes still in use: readable records, plus the trimmed parts of their runs.
        segment_live_bytes: u64,
        /// Whether a spill (tail to segment, then a checkpoint) is running.
        spill_running: bool,
        /// Spills since the process started.
        spills: u64,
        /// Spills that failed and were retried.
        spill_failures: u64,
        /// Checkpoints since the process started.
        checkpoints: u64,
    }

    /// Memory use by purpose, in bytes. Tasks, catalogs and indexes appear only in `resident_bytes`.
    MemoryShape {
        /// The resident set size of the process.
        resident_bytes: Option<u64>,
        /// Log data not yet in segments, over all shards.
        tail_bytes: u64,
        /// Batches queued for a shard.
        mailbox_bytes: u64,
        /// Buffers of incoming requests.
        input_bytes: u64,
        /// Unsent responses.
        output_bytes: u64,
        /// Records being read for consumers or waiting in responses.
        fetch_bytes: u64,
    }

    /// The result of importing definitions.
    Imported {
        /// The parts of the document that the import did not apply.
        skipped: Vec<String>,
    }

    /// An error response (RFC 9457, `application/problem+json`).
    Problem {
        /// Always `about:blank`; the status identifies the kind of error.
        r#type: String,
        /// The reason phrase of the status.
        title: String,
        /// The HTTP status.
        status: u16,
        /// An explanation specific to this request.
        detail: String,
    }
}
