// SPDX-License-Identifier: Apache-2.0
//! Runs one timer task per shard. Connections manage their own timers.

use crate::node::Node;
use model::ShardId;
use std::sync::Arc;

/// Starts the tasks, which end with the runtime.
pub fn start(node: &Arc<Node>) {
    for number in 0..node.shards.len() {
        let node = node.clone();
        let runtime = node.runtime.clone();
        runtime.spawn(async move { keep(&node, ShardId(number as u32)).await });
    }
}

async fn keep(node: &Arc<Node>, shard: ShardId) {
    let Some(mailbox) = node.shard(shard) else { return };
    loop {
        match mailbox.timeout_us() {
            None => mailbox.timeout_earlier.notified().await,
            Some(at) if at <= node.clock.mono_us() => {
                mailbox.send_timeout(node);
                // During a long job, a shard requests its next timeout immediately.
                tokio::task::yield_now().await;
            }
            Some(at) => {
                let due = tokio::time::sleep_until(node.clock.instant(at).into());
                tokio::select! {
                    () = due => {}
                    () = mailbox.timeout_earlier.notified() => {}
                }
            }
        }
    }
}
