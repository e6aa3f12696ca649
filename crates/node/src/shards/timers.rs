// SPDX-License-Identifier: Apache-2.0
//! Runs one timer task per shard. Connections manage their own timers.

use crate::node::Node;
use model::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// A fan-out rests this long at a time while earlier receivers wait for their event loops. Running ahead would only
/// take the processor from those loops. After `RESTS_MAX` rests, the shard gets its timeout all the same.
const REST: Duration = Duration::from_millis(1);
const RESTS_MAX: usize = 4;

/// Starts the tasks, which end with the runtime.
pub fn start(node: &Arc<Node>) {
    let node = node.clone();
    node.runtime.clone().spawn(async move {
        for shard in (0..cluster::layout::SHARDS_MAX).map(ShardId) {
            node.shards.reach(shard).await;
            let node = node.clone();
            tokio::spawn(async move { keep(&node, shard).await });
        }
    });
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
                for _ in (0..RESTS_MAX).take_while(|_| mailbox.has_slices() && node.loops.has_waiting_receivers()) {
                    tokio::time::sleep(REST).await;
                }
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
