// SPDX-License-Identifier: Apache-2.0
//! Stores the waiting audit entries.
//!
//! Owns: the moment of a write, and the retries. Must not know: where entries come from.
//!
//! On a single node, shard 0 appends the entries at the end of the drain that made them. A change and its entry then
//! share one sync, and no client hears of a change whose entry a crash could lose. In a cluster, a task sends the
//! entries to shard 0 at once, one batch at a time.

use super::state::{AuditWriter, Config};
use super::{FLUSH_TIME_MAX, publish, record, writer};
use crate::net::mailbox::ConnectionMail;
use crate::node::Node;
use crate::process::logging::audit::WAITING;
use crate::shards::mailbox::Mail;
use kernel::{Command, Reply, Shard};
use model::batch::NewRecord;
use model::{ConnectionId, Now, RequestId, ShardId};
use ops::admin::audit::{AuditEntry, EVERY_KIND};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const BATCH_BYTES: usize = 256 * 1024;
/// The pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

impl AuditWriter {
    fn is_suspended(&self, node: &Node) -> bool {
        node.clock.mono_us() < self.retry_us.load(Ordering::Relaxed)
    }
}

/// Stores the entries that no drain of shard 0 has stored.
pub(super) async fn run(node: Arc<Node>) {
    while let Some(config) = node.own_records.config() {
        if !WAITING.has_entries() {
            WAITING.arrived.notified().await;
        } else if node.own_records.audit.is_suspended(&node) {
            node.metrics.audit_dropped.add(WAITING.take_dropped_count());
            sleep(RETRY).await;
        } else if node.forwarding.get().is_some() {
            let entries = WAITING.take(BATCH_BYTES);
            let is_stored = config.audit.append(&node, &records(config, &entries)).await;
            settle(&node, entries, is_stored);
        } else if let Some(meta) = node.shard(ShardId::META) {
            meta.send(&node, Mail::Timeout);
            // Another thread may hold the shard.
            sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Node {
    /// Appends the waiting entries to the open frame of shard 0, which belongs to no cluster.
    #[cold]
    pub(crate) fn append_audit_entries(self: &Arc<Node>, shard: &mut Shard, now: Now) {
        append_in_drain(self, shard, now);
    }
}

fn append_in_drain(node: &Arc<Node>, shard: &mut Shard, now: Now) {
    let Some(config) = node.own_records.config().filter(|_| !node.own_records.audit.is_suspended(node)) else { return };
    if shard.catalog().own_topic(config.audit.name).is_none() {
        // No mailbox has this connection. The shard's own catalog shows the outcome at once.
        shard.submit(now, &writer(ConnectionId(0)), RequestId(0), config.audit.declare());
    }
    let place = shard.catalog().own_topic(config.audit.name);
    while WAITING.has_entries() {
        let entries = WAITING.take(BATCH_BYTES);
        let Some(place) = place else { return settle(node, entries, false) };
        let (connection, mailbox) = node.mailboxes.join();
        let node = node.clone();
        shard.submit(now, &writer(connection), RequestId(0), publish(place, &records(config, &entries)));
        node.runtime.clone().spawn(async move {
            let mut mails = Vec::new();
            let is_stored = loop {
                poll_fn(|context| mailbox.poll(context, true)).await;
                let is_closing = mailbox.take(&mut mails).close_asked;
                match mails.drain(..).find(|mail| matches!(mail, ConnectionMail::Reply(..))) {
                    Some(mail) => break matches!(mail, ConnectionMail::Reply(_, Reply::Published(Ok(_)))),
                    None if is_closing => break false,
                    None => {}
                }
            };
            node.mailboxes.leave(connection);
            settle(&node, entries, is_stored);
            // The shard remembers a refused sender.
            if let Some(meta) = node.shard(ShardId::META).filter(|_| !is_stored) {
                let ctx = Arc::new(writer(connection));
                meta.send(&node, Mail::Command { ctx, request_id: RequestId(0), command: Command::Gone });
            }
        });
    }
}

/// Waits until no entry waits, a write has failed, or a second has passed. Returns the number of waiting entries.
pub async fn flush(node: &Node) -> u64 {
    let writer = &node.own_records.audit;
    let stored = async {
        loop {
            let settled = writer.settled.notified();
            if WAITING.count() == 0 || writer.is_suspended(node) {
                return;
            }
            settled.await;
        }
    };
    // The count tells the outcome.
    let _ = timeout(FLUSH_TIME_MAX, stored).await;
    WAITING.count() as u64
}

fn settle(node: &Node, entries: Vec<AuditEntry>, is_stored: bool) {
    let writer = &node.own_records.audit;
    if !is_stored {
        writer.retry_us.store(node.clock.mono_us() + RETRY.as_micros() as u64, Ordering::Relaxed);
    }
    WAITING.settle(entries, is_stored);
    node.metrics.audit_dropped.add(WAITING.take_dropped_count());
    writer.settled.notify_waiters();
}

fn records(config: &Config, entries: &[AuditEntry]) -> Vec<NewRecord> {
    let stored = |entry: &AuditEntry| {
        let keys = (entry.kind.clone(), Some(EVERY_KIND.to_owned()));
        record(entry.at_ms, keys, &AuditEntry { node: config.node_id, ..entry.clone() })
    };
    entries.iter().map(stored).collect()
}
