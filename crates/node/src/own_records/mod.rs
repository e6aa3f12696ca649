// SPDX-License-Identifier: Apache-2.0
//! Writes the broker's own records into the topics of `$system` (`kernel::api::system`).
//!
//! Owns: the settings of both topics, and the commands that create and fill the topics.
//! Must not know: what a record means. `audit.rs` and `trace.rs` decide what to write, and when.
//!
//! Invariant: no client waits for these records. A node that has nothing to record writes nothing.

pub mod audit;
pub(crate) mod state;
pub mod trace;

use crate::node::Node;
use crate::settings::Settings;
use crate::shards::client::ShardClient;
use bytes::Bytes;
use kernel::api::command::{AlterTopic, DeclareTopic, Origin, Publish, TopicSettings};
use kernel::api::find::KEYS_HEADER;
use kernel::auth::Principal;
use kernel::catalog::Placement;
use kernel::{Command, Ctx, Reply, api::system};
use model::batch::{self, NewRecord, Numbering};
use model::{ConnectionId, ShardId, TopicId};
use secrets::random;
use state::{Config, OwnTopic};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Escapes can make the JSON of a text six times as long.
const BATCH_BYTES_MAX: u32 = 2 * 1024 * 1024;
/// A write without an answer after this time counts as failed.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);
/// A reader or a stop waits this long for the node's own records.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Starts both writers. Call this once the node reaches shard 0, and before the first client.
pub fn start(node: &Arc<Node>, settings: &Settings, node_id: u32) {
    let audit = OwnTopic::new(system::AUDIT, settings.audit_bytes_max, 400 * DAY_MS);
    crate::process::logging::audit::WAITING.set_log_size(settings.audit_bytes_max);
    let trace = OwnTopic::new(system::TRACE, settings.trace_bytes_max, DAY_MS);
    node.own_records.config.get_or_init(|| Config { node_id, audit, trace });
    node.own_records.set_tracing(settings.trace);
    node.runtime.spawn(audit::run(node.clone()));
    node.runtime.spawn(trace::run(node.clone()));
    node.runtime.spawn(follow_settings(node.clone()));
}

/// Stores all that waits, for at most two seconds.
pub async fn flush(node: &Arc<Node>) {
    crate::process::logging::audit::WAITING.end_window();
    trace::flush(node).await;
    audit::flush(node).await;
}

/// Ends all writing, and says what is lost.
pub fn close(node: &Node) {
    node.own_records.is_closed.store(true, Ordering::Relaxed);
    let count = crate::process::logging::audit::WAITING.count();
    if count > 0 {
        tracing::warn!(count, "the audit log lacks the last entries of this run, because the log took no more");
    }
}

impl OwnTopic {
    fn new(name: &'static str, bytes_max: u64, age_ms_max: u64) -> OwnTopic {
        let stored = [("retention.bytes", bytes_max), ("retention.ms", age_ms_max)];
        let settings = TopicSettings {
            retention_ms: Some(age_ms_max),
            retention_bytes: Some(bytes_max),
            batch_bytes_max: BATCH_BYTES_MAX,
            is_indexed: true,
            stored: stored.iter().map(|(name, value)| (Arc::from(*name), value.to_string().into())).collect(),
            ..TopicSettings::default()
        };
        OwnTopic { name, settings }
    }

    fn declare(&self) -> Command {
        Command::DeclareTopic(DeclareTopic {
            topic: TopicId::from_random(random::bytes()),
            name: self.name.into(),
            partition_count: 1,
            settings: self.settings.clone(),
            validate_only: false,
        })
    }

    /// Appends at least one record from any node. False means that the records may or may not be stored.
    async fn append(&self, node: &Arc<Node>, records: &[NewRecord]) -> bool {
        let mut client = ShardClient::join_in(node, Principal::writer(), system::NAMESPACE, WRITE_TIME_MAX);
        let place = || node.catalog.load().own_topic(self.name);
        if place().is_none() && client.ask(ShardId::META, self.declare()).await.is_err() {
            return false;
        }
        let Some(place) = place() else { return false };
        let is_stored = matches!(client.ask(place.shard, publish(place, records)).await, Ok(Reply::Published(Ok(_))));
        if !is_stored {
            // The shard remembers a refused sender.
            client.tell(place.shard, Command::Gone);
        }
        is_stored
    }
}

/// Gives existing topics the size limits of this start.
async fn follow_settings(node: Arc<Node>) {
    let (Some(config), catalog) = (node.own_records.config(), node.catalog.load_full()) else { return };
    for own in [&config.audit, &config.trace] {
        let found = catalog.by_name(&writer(ConnectionId(0)), own.name).filter(|topic| topic.settings != own.settings);
        let Some(topic) = found else { continue };
        let alter = Command::AlterTopic(AlterTopic {
            topic: topic.id,
            seen: topic.settings.clone(),
            seen_partition_count: 1,
            settings: own.settings.clone(),
            partition_count: 1,
            validate_only: false,
        });
        let mut client = ShardClient::join_in(&node, Principal::writer(), system::NAMESPACE, WRITE_TIME_MAX);
        let reply = client.ask(ShardId::META, alter).await;
        if !matches!(reply, Ok(Reply::Altered(Ok(_)))) {
            tracing::warn!(topic = own.name, ?reply, "a topic of $system keeps its size limit until the next start");
        }
    }
}

fn writer(connection: ConnectionId) -> Ctx {
    Ctx { principal: Principal::writer(), namespace: system::NAMESPACE, connection }
}

fn publish(place: Placement, records: &[NewRecord]) -> Command {
    Command::Publish(Publish {
        partition: place.partition,
        leader_epoch: None,
        batch: batch::build(records, Numbering::NONE),
        has_keys: true,
        origin: Origin::VERBATIM,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    })
}

/// A record with `value` as JSON. A search finds the record by `key` and by `further_key`, which has no space.
fn record(at_ms: u64, (key, further_key): (String, Option<String>), value: &impl serde::Serialize) -> NewRecord {
    let value = serde_json::to_vec(value).expect("an entry has only texts and numbers");
    let headers = further_key.map(|key| (Bytes::from_static(KEYS_HEADER), Some(key.into()))).into_iter().collect();
    NewRecord { timestamp_ms: at_ms as i64, key: Some(key.into()), value: Some(value.into()), headers }
}
