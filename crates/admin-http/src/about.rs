// SPDX-License-Identifier: Apache-2.0
//! `/v1/node` reports the node's identity, storage and memory. The endpoint works in every phase and omits values that
//! are not known yet.

use crate::pages::Pages;
use kernel::Shard;
use kernel::auth::quotas::{Measure, Party};
use kernel::shard::ShardStats;
use node::Node;
use node::process::machine;
use node::settings::StorageMode;
use ops::advisor::exposure::Setup;
use ops::api::shapes::{
    Identity, ListenerShape, LoadShape, MemoryShape, NodeAnswer, PhaseWord, ShardShape, StorageShape,
};
use ops::health::Phase;
use ops::metrics::MachineLevels;
use ops::peers::Peers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

pub fn identity(pages: &Pages) -> Identity {
    Identity {
        node_id: pages.node_id.get().copied().unwrap_or(-1),
        cluster_id: pages.about.cluster_id.clone(),
        replication_factor: pages.node.get().map(|node| node.catalog.load().nodes().replication_factor() as u16),
    }
}

/// The name that the operator has given the cluster, cut to the size of a label.
pub fn given_name(node: &Node) -> Option<String> {
    const CHARS_MAX: usize = 64;
    let current = node.settings.current();
    let settings = &current.loaded.settings;
    let name = [&settings.cluster_display_name, &settings.cluster_name].into_iter().find(|name| !name.is_empty())?;
    Some(name.chars().filter(|letter| !letter.is_control()).take(CHARS_MAX).collect())
}

/// Builds the response.
pub async fn node(pages: &Pages) -> NodeAnswer {
    let about = &pages.about;
    let Identity { node_id, cluster_id, .. } = identity(pages);
    let phase = pages.health.phase();
    let node = pages.node.get();
    let stats = node.map(stats).unwrap_or_default();
    let disk = pages.disk.current().await;
    let stored_bytes = stats.values().map(|stats| stats.segment_bytes).sum();
    NodeAnswer {
        version: crate::VERSION.to_owned(),
        node_id,
        cluster_id,
        started_at_ms: about.started_at_ms,
        uptime_ms: about.started.elapsed().as_millis() as u64,
        phase: match phase {
            Phase::Starting { .. } => PhaseWord::Starting,
            Phase::Ready => PhaseWord::Ready,
            Phase::Stopping => PhaseWord::Stopping,
            Phase::Failed { .. } => PhaseWord::Failed,
        },
        phase_text: phase.to_string(),
        listeners: pages.listeners.get().map_or_else(Vec::new, Vec::<ListenerShape>::clone),
        storage: StorageShape {
            mode: about.storage.name().to_owned(),
            data_dir: about.data_dir.as_ref().map(|dir| dir.display().to_string()),
            used_bytes: disk.map(|disk| disk.used_bytes),
            disk_bytes: disk.map(|disk| disk.disk_bytes),
            disk_free_bytes: disk.map(|disk| disk.disk_free_bytes),
            disk_full: stats.values().any(|stats| stats.storage_full),
            bucket: pages.metrics.bucket.get().map(|bucket| bucket.shape(stored_bytes, Instant::now())),
            log_stores: pages.metrics.log_stores.seen.lock().clone(),
            replication: node.map(|node| peers(node)).unwrap_or_default(),
            backup: pages.metrics.backup.lock().clone(),
            shards: stats.iter().map(|(number, stats)| shard(*number, stats)).collect(),
        },
        memory: MemoryShape {
            resident_bytes: machine::resident_bytes(),
            bytes_max: about.limits.total_bytes_max,
            tail_bytes: stats.values().map(|stats| stats.tail_bytes).sum(),
            mailbox_bytes: node.map_or(0, |node| mailbox_bytes(node)),
            input_bytes: pages.metrics.input.get(),
            output_bytes: pages.metrics.output.get(),
            fetch_bytes: pages.metrics.fetch_memory.get(),
        },
        connections: pages.metrics.connections(),
        load: load(pages),
    }
}

/// Empty unless the storage is replicated.
pub fn peers(node: &Node) -> Peers {
    node.replica.get().map(|replica| replica.describe(&node.metrics)).unwrap_or_default()
}

fn load(pages: &Pages) -> LoadShape {
    let rates = pages.host.get().map(|host| host.history().lock().node_rates(host.now().wall_ms));
    let [in_rate, out_rate, bytes_in_rate, bytes_out_rate] = rates.unwrap_or_default();
    let busy_percent = pages.metrics.busy_percent.get();
    let MachineLevels { open_files, open_files_max, .. } = machine(pages);
    let processors = machine::processors() as u64;
    let process_id = std::process::id();
    LoadShape {
        in_rate,
        out_rate,
        bytes_in_rate,
        bytes_out_rate,
        busy_percent,
        processors,
        process_id,
        open_files,
        open_files_max,
    }
}

fn shard(number: u32, stats: &ShardStats) -> ShardShape {
    ShardShape {
        shard: number,
        partitions: stats.partitions,
        applied_lsn: stats.applied.0,
        durable_lsn: stats.durable.0,
        tail_bytes: stats.tail_bytes,
        tail_bytes_max: stats.tail_bytes_max,
        segment_count: stats.segment_count,
        segment_bytes: stats.segment_bytes,
        segment_live_bytes: stats.segment_live_bytes,
        spill_running: stats.spill_running,
        spills: stats.spills,
        spill_failures: stats.spill_failures,
        checkpoints: stats.checkpoints,
    }
}

/// Statistics of the shards on this node, by shard number.
pub fn stats(node: &Arc<Node>) -> BTreeMap<u32, ShardStats> {
    (0..).zip(&node.shards).filter_map(|(number, hosted)| Some((number, hosted.with(node, Shard::stats)?))).collect()
}

/// The bytes on this node's shards and the quota, for each namespace with a quota of stored bytes.
pub fn stored(node: &Arc<Node>) -> BTreeMap<String, (u64, u64)> {
    let access = node.catalog.load().access.clone();
    let mut stored = BTreeMap::new();
    for (namespace, bytes) in node.shards.iter().filter_map(|hosted| hosted.with(node, Shard::stored_bytes)).flatten() {
        let Some(name) = access.namespace_name(namespace) else { continue };
        let Some(max) = access.quotas.limit(Party::Namespace, name, Measure::StoredBytes) else { continue };
        stored.entry(name.to_string()).or_insert((0, max)).0 += bytes;
    }
    stored
}

/// The settings that the advisor judges.
pub fn setup(pages: &Pages) -> Setup {
    let listeners = pages.listeners.get().into_iter().flatten().filter(|listener| !listener.tls);
    let mut plaintext: Vec<_> =
        listeners.filter_map(|listener| Some((listener.protocol.clone(), listener.address.parse().ok()?))).collect();
    plaintext.extend(pages.plain_http.lock().iter().map(|address| ("http".to_owned(), *address)));
    plaintext.extend(pages.plain_sql.get().map(|address| ("sql".to_owned(), *address)));
    let log_stores = pages.metrics.log_stores.seen.lock().clone();
    let storage = pages.about.storage;
    // The peers of a replicated cluster are its bucket.
    let has_bucket = storage.uses_bucket() || storage == StorageMode::Replicated;
    Setup { log_stores, plaintext, storage: storage.name(), has_bucket }
}

/// Bytes of batches in all shard mailboxes.
pub fn mailbox_bytes(node: &Node) -> u64 {
    node.shards.iter().map(|hosted| hosted.mailbox_bytes() as u64).sum()
}

/// The age of the last instant that `polylog backup` has saved.
pub fn instant_age_s(node: &Node) -> Option<u64> {
    let taken_at_ms = node.metrics.backup.lock().as_ref()?.last.as_ref()?.taken_at_ms;
    Some(node.clock.now().wall_ms.saturating_sub(taken_at_ms) / 1000)
}

/// The text of the disk alarm.
pub const DISK_FULL: &str = "the disk is full, so publishes are refused; consume or delete data, or add space";

pub fn is_disk_full(pages: &Pages) -> bool {
    pages.node.get().is_some_and(|node| stats(node).values().any(|stats| stats.storage_full))
}

pub fn machine(pages: &Pages) -> MachineLevels {
    MachineLevels {
        memory_bytes_max: pages.about.limits.total_bytes_max,
        open_files: machine::open_files(),
        open_files_max: machine::open_files_max(),
    }
}
