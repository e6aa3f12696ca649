// SPDX-License-Identifier: Apache-2.0
//! Asks the clusters of `console.clusters` for their verdicts, so that no page waits for another cluster.
//!
//! Invariant: a request carries no credential, and nothing of an answer but one known word reaches a page.

use contract::service::HttpRequest;
use node::{Node, egress};
use ops::admin::consoles::read_clusters;
use ops::admin::host::Host;
use ops::alerts::HealthWord;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::Interval;

/// The other cluster waits two seconds for its own nodes.
const TIMEOUT_MS: u64 = 5_000;
const ANSWER_BYTES_MAX: usize = 64;

pub async fn watch(host: Arc<dyn Host>, node: Arc<Node>, mut rounds: Interval) {
    loop {
        super::alerts::next_round(&mut rounds, &node).await;
        // `Admin::cluster_links` reports an invalid setting.
        let mut links = read_clusters(&node.settings.current().loaded.settings.console_clusters).unwrap_or_default();
        // One list may serve all clusters.
        links.retain(|link| link.name != host.outlet().cluster_name());
        let requests: JoinSet<_> = links.into_iter().map(|link| with_verdict(node.egress.clone(), link.url)).collect();
        let clusters = requests.join_all().await;
        host.outlet().board().lock().clusters = clusters.into_iter().collect();
    }
}

async fn with_verdict(client: egress::Client, url: String) -> (String, Result<HealthWord, String>) {
    let verdict = ask(client, &url).await;
    (url, verdict)
}

async fn ask(client: egress::Client, console: &str) -> Result<HealthWord, String> {
    // A console lies at the root of its origin, and the setting may name any of its pages.
    let origin = console.split('/').take(3).collect::<Vec<_>>().join("/");
    let request = HttpRequest {
        url: format!("{origin}/statusz").into(),
        headers: Default::default(),
        body: Default::default(),
        timeout_ms: TIMEOUT_MS,
        answer_bytes_max: ANSWER_BYTES_MAX,
    };
    let answer = client.get(request).await.map_err(|error| error.to_string())?;
    let word = serde_json::from_value(String::from_utf8_lossy(&answer.body).trim().into());
    word.map_err(|_| format!("/statusz answered {} without a verdict", answer.status))
}
