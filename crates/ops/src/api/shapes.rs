// SPDX-License-Identifier: Apache-2.0
//! The shapes that do not belong to `admin`. Their comments become descriptions in the OpenAPI document.

use super::shape::{objects, words};

words! {
    /// Where a node is in its life.
    PhaseWord {
        /// Reading what is stored; clients are not served yet.
        Starting = "starting",
        /// Serving.
        Ready = "ready",
        /// Asked to stop: finishing what is under way.
        Stopping = "stopping",
        /// The log failed, or a bug was hit; the process ends.
        Failed = "failed",
    }
}

objects! {
    /// One node: who it is, where it listens, what it holds on disk and in memory.
    NodeAnswer {
        /// Of the running program.
        version: String,
        /// The node's number in what Kafka clients are told.
        node_id: i32,
        /// 22 characters, the same for the life of the data.
        cluster_id: String,
        /// When the process started (milliseconds since 1970).
        started_at_ms: u64,
        /// How long ago that was.
        uptime_ms: u64,
        /// Where the node is in its life.
        phase: PhaseWord,
        /// The phase in words, with the step of a recovery or the cause of a failure.
        phase_text: String,
        /// Where clients connect.
        listeners: Vec<ListenerShape>,
        /// What is at rest.
        storage: StorageShape,
        /// Memory, by what it is held for.
        memory: MemoryShape,
        /// Connections of clients that are open.
        connections: u64,
    }

    /// A place where clients connect.
    ListenerShape {
        /// From the settings.
        name: String,
        /// What is spoken there.
        protocol: String,
        /// What it is bound to.
        address: String,
        /// What clients are told to connect to.
        advertised: String,
    }

    /// What is at rest.
    StorageShape {
        /// `local`: files, synced before anything is acknowledged. `memory`: nowhere.
        mode: String,
        /// The directory, where there is one.
        data_dir: Option<String>,
        /// What files of the directory take, looked at no more often than every ten seconds.
        used_bytes: Option<u64>,
        /// Size of the file system that the directory is in.
        disk_bytes: Option<u64>,
        /// What of it this process may still use.
        disk_free_bytes: Option<u64>,
        /// Parts that the data is divided into, each with a log of its own.
        shards: Vec<ShardShape>,
    }

    /// One shard.
    ShardShape {
        /// Its number.
        shard: u32,
        /// Partitions that it owns.
        partitions: u64,
        /// The last frame of its log that was decided.
        applied_lsn: u64,
        /// The last frame that is known to be synced.
        durable_lsn: u64,
        /// Log that is not in segments yet: held in memory, and read again after a crash.
        tail_bytes: u64,
        /// The most that may become.
        tail_bytes_max: u64,
        /// Live segments.
        segment_count: u64,
        /// What they take.
        segment_bytes: u64,
        /// Of that, records that can still be read, and what was trimmed of their runs.
        segment_live_bytes: u64,
        /// A spill (tail to segment, then a checkpoint) is under way.
        spill_running: bool,
        /// Spills since the process started.
        spills: u64,
        /// Spills that failed and were tried again.
        spill_failures: u64,
        /// Checkpoints since the process started.
        checkpoints: u64,
    }

    /// Memory, by what it is held for, in bytes. What is not listed (tasks, catalogs, indexes) is in `resident_bytes` only.
    MemoryShape {
        /// Of the whole process, as the system counts it.
        resident_bytes: Option<u64>,
        /// Log that is not in segments yet, over all shards.
        tail_bytes: u64,
        /// Batches on their way to a shard.
        mailbox_bytes: u64,
        /// Requests that are arriving.
        input_bytes: u64,
        /// Answers that are leaving.
        output_bytes: u64,
        /// Records on their way to consumers: being read, or in answers.
        fetch_bytes: u64,
    }

    /// The result of importing definitions.
    Imported {
        /// The parts of the document that the import did not apply.
        skipped: Vec<String>,
    }

    /// What went wrong (RFC 9457, `application/problem+json`).
    Problem {
        /// Always `about:blank`: the status says what kind of problem it is.
        r#type: String,
        /// The status in words.
        title: String,
        /// The HTTP status.
        status: u16,
        /// What is wrong with this request.
        detail: String,
    }
}
