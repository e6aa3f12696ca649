// SPDX-License-Identifier: Apache-2.0
// SPDX-License-Identifier: Apache-2.0
//! The state that the node holds for its own records. Connections and shards use this state without the writers.

use kernel::api::command::TopicSettings;
use kernel::telemetry::refusal::cut;
use model::ConnectionId;
use model::shares::UsageByOwner;
use ops::admin::trace::TraceGap;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// The node's part in both topics.
#[derive(Default)]
pub struct OwnRecords {
    /// Set by [`super::start`].
    pub(super) config: OnceLock<Config>,
    is_tracing: AtomicBool,
    /// The node is writing its last checkpoint, which no record may follow.
    pub(super) is_closed: AtomicBool,
    pub(super) audit: AuditWriter,
    pub trace: TraceWriter,
}

pub(super) struct Config {
    pub(super) node_id: u32,
    pub(super) audit: OwnTopic,
    pub(super) trace: OwnTopic,
}

pub(super) struct OwnTopic {
    pub(super) name: &'static str,
    pub(super) settings: TopicSettings,
}

#[derive(Default)]
pub(super) struct AuditWriter {
    /// No write starts before this monotonic time.
    pub(super) retry_us: AtomicU64,
    pub(super) settled: Notify,
}

#[derive(Default)]
pub struct TraceWriter {
    pub(super) clients: Mutex<Clients>,
    /// Only the connection of this lock harvests and writes.
    pub(super) progress: tokio::sync::Mutex<Progress>,
}

/// The client ids of this node's connections. A shard knows only the user.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) ids: HashMap<ConnectionId, Box<str>>,
    /// The connections that have ended in this round and in the round before.
    pub(super) ended: [Vec<ConnectionId>; 2],
}

#[derive(Default)]
pub(super) struct Progress {
    pub(super) harvested_ms: u64,
    /// The monotonic second of `spent_bytes`.
    pub(super) second: u64,
    pub(super) spent_bytes: UsageByOwner<Option<Arc<str>>>,
    pub(super) gap: Option<TraceGap>,
}

impl OwnRecords {
    #[inline]
    pub fn is_tracing(&self) -> bool {
        self.is_tracing.load(Ordering::Relaxed)
    }

    pub fn set_tracing(&self, is_on: bool) {
        self.is_tracing.store(is_on, Ordering::Relaxed);
    }

    /// `None` before the start and after the stop.
    pub(super) fn config(&self) -> Option<&Config> {
        self.config.get().filter(|_| !self.is_closed.load(Ordering::Relaxed))
    }
}

impl TraceWriter {
    pub fn name_client(&self, connection: ConnectionId, id: &str) {
        self.clients.lock().ids.insert(connection, cut(id).into());
    }

    /// The name stays until the client's last steps are stored.
    pub fn end_client(&self, connection: ConnectionId) {
        self.clients.lock().ended[0].push(connection);
    }
}
