// SPDX-License-Identifier: Apache-2.0
//! Gives the jobs of `ops::admin::dead_letters` their tasks and their clock.
//!
//! Owns: the moments at which the node looks for jobs, and one task for each job. Must not know: what a job does.
//! Bound: `kernel::tables::jobs` limits the running jobs of each namespace.

use node::Node;
use ops::admin::dead_letters::Runner;
use ops::admin::host::Host;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// In a cluster, other nodes start jobs and give up shards, so a node looks for jobs this often.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the jobs of this node's home shards until the runtime stops. `is_due` announces a new job.
pub async fn keep_running(node: Arc<Node>, host: Arc<dyn Host>, is_due: Arc<Notify>) {
    let runner = Runner { host, metrics: node.metrics.clone(), sleep: |pause| Box::pin(sleep(pause)) };
    let mut tasks = BTreeMap::<(Arc<str>, u64), JoinHandle<()>>::new();
    loop {
        let (due, is_complete) = runner.due().await;
        tasks.retain(|_, task| !task.is_finished());
        for job in due {
            let runner = runner.clone();
            let (namespace, id) = job.clone();
            tasks.entry(job).or_insert_with(|| tokio::spawn(async move { runner.run(&namespace, id).await }));
        }
        let is_calm = is_complete && tasks.is_empty() && node.forwarding.get().is_none();
        while timeout(SEARCH_INTERVAL, is_due.notified()).await.is_err() && is_calm && !has_mirror(&node) {}
    }
}

/// The jobs of a mirrored namespace arrive with its home, and nobody announces them.
fn has_mirror(node: &Node) -> bool {
    let catalog = node.catalog.load();
    catalog.access.namespaces().any(|(_, namespace)| catalog.site_status(namespace.id).term > 0)
}
