// SPDX-License-Identifier: Apache-2.0
//! The task that drives the node's part in backups.
//!
//! Owns: only the wiring between `cluster::backup`, the store, the requests and the shards.
//! Invariant: the shards' tasks can see a hold before the answer that reports the hold leaves.

use super::host::Host;
use crate::node::Node;
use bytes::Bytes;
use cluster::backup::{Agent, Shards};
use kernel::Shard;
use model::storage::ShardImage;
use model::{NodeId, Now, ShardEpoch, ShardId};
use ops::admin::host::Pending;
use ops::api::shapes::{BackupShape, LastBackup, RunningBackup};
use s3::{Driver, now_us};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;

/// Each leader has one request open. Further requests wait within the bounds of the requests' lane.
const REQUESTS_MAX: usize = 4;

type Answers = Vec<(NodeId, Option<Bytes>)>;
type Asked = mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>;

/// Never returns. The node must have joined its cluster.
pub async fn run(host: Arc<Host>) {
    let node = &host.node;
    let (asked, mut requests) = mpsc::channel(REQUESTS_MAX);
    let answerer = asked.clone();
    node.peer_requests.backup_answerer.get_or_init(|| {
        Box::new(move |request| {
            let asked = answerer.clone();
            Box::pin(async move { ask_self(&asked, request).await.unwrap_or_default().to_vec() })
        })
    });
    let mut agent = Agent::new(secrets::random::seed()).with_cipher(&node.encryption.cipher);
    let mut driver = Driver::new(&host.resources.store);
    let mut asking: Pending<'_, Answers> = Box::pin(std::future::pending());
    loop {
        agent.is_leader = *node.shards[ShardId::META.0 as usize].is_served.borrow();
        driver.pump(&mut agent);
        publish(&host, &agent);
        if let Some(request) = agent.poll_driver_request() {
            asking = Box::pin(ask_owners(node, &asked, request.into()));
        }
        tokio::select! {
            () = driver.turn(&mut agent) => {}
            Some((request, reply)) = requests.recv() => {
                // Each shard's token may be busy for a moment.
                let answer = block_in_place(|| agent.answer(now_us(), &request, &*host));
                publish(&host, &agent);
                // The requester may have left.
                let _ = reply.send(answer);
            }
            answers = &mut asking => {
                asking = Box::pin(std::future::pending());
                agent.handle_answers(Now { mono_us: now_us(), ..node.clock.now() }, &answers);
            }
        }
    }
}

async fn ask_self(asked: &Asked, request: Bytes) -> Option<Bytes> {
    let (reply, answer) = oneshot::channel();
    asked.send((request, reply)).await.ok()?;
    answer.await.ok()
}

async fn ask_owners(node: &Node, asked: &Asked, request: Bytes) -> Answers {
    let Some(peers) = node.peers.get() else { return Vec::new() };
    let own = peers.node_id();
    let view = peers.view();
    let others: BTreeSet<NodeId> = view.shards.iter().filter_map(|shard| shard.node).filter(|id| *id != own).collect();
    let remote = node.peer_requests.ask(others.into_iter().collect(), &request);
    let local = ask_self(asked, request.clone()).await;
    remote.await.into_iter().chain([(own, local)]).collect()
}

fn publish(host: &Host, agent: &Agent) {
    let new = agent.restraint();
    host.restraint.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
    let last = agent.last().cloned().map(|it| LastBackup {
        target: it.target,
        instant: it.instant,
        taken_at_ms: it.taken_ms,
        bytes: it.bytes,
    });
    let running = agent.running().cloned().map(|it| RunningBackup {
        target: it.target,
        copied_bytes: it.copied_bytes,
        total_bytes: it.total_bytes,
    });
    *host.node.metrics.backup.lock() = Some(BackupShape { last, running });
}

impl Shards for Host {
    fn count(&self) -> u32 {
        self.node.shards.len() as u32
    }

    fn epochs(&self) -> Vec<(ShardId, ShardEpoch)> {
        let open = |id: ShardId| Some((id, self.node.shards[id.0 as usize].with(&self.node, Shard::epoch)?));
        self.shards().into_iter().filter_map(open).collect()
    }

    fn image(&self, id: ShardId, epoch: ShardEpoch) -> Option<ShardImage> {
        self.node.shards[id.0 as usize].with(&self.node, |shard| (shard.epoch() == epoch).then(|| shard.image()))?
    }
}
