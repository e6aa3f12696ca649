// SPDX-License-Identifier: Apache-2.0
//! Shows the node's keys to administration, and runs their blocking steps away from the threads that serve clients.
//!
//! Must not know: who calls, or where the ring is stored.

use super::NodeHost;
use node::Node;
use ops::admin::host::{Keys, NodeKeys, Pending};
use ops::admin::{AdminError, Result};
use std::time::Duration;

/// A rotation waits this long for a tiered node's next backup. After that, the answer tells that the bucket is behind.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(5);
const BACKUP_POLL: Duration = Duration::from_millis(50);

impl NodeHost {
    /// The step ends even if its caller leaves.
    async fn with_keys<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Node) -> std::result::Result<T, String> + Send + 'static,
    ) -> Result<T> {
        let node = self.node.clone();
        let outcome = tokio::task::spawn_blocking(move || step(&node)).await;
        outcome.unwrap_or_else(|error| Err(error.to_string())).map_err(AdminError::unavailable)
    }
}

impl Keys for NodeHost {
    fn own(&self) -> Option<NodeKeys> {
        let node = &self.node;
        let head = self.node.encryption.cipher.ring()?.head;
        Some(NodeKeys {
            id: node.peers.get().map_or(0, |peers| peers.node_id().0),
            key_version: head.version,
            rotated_at_ms: head.made_ms,
            fingerprint: head.fingerprint.to_string(),
            offered_fingerprints: node.encryption.offered(),
            bucket_key_version: node.tiering.get().map(|_| node.metrics.tier.key_version.get() as u16),
            failed_reads: node.encryption.cipher.failure_count(),
        })
    }

    fn allows_tables(&self) -> bool {
        let current = self.node.settings.current();
        current.loaded.settings.encryption_allow_clear_tables || !current.loaded.settings.wants_encryption()
    }

    fn reread(&self, wanted: Option<String>) -> Pending<'_, Result<Vec<String>>> {
        Box::pin(self.with_keys(move |node| node.encryption.reread(wanted.as_deref())))
    }

    fn rotate(&self, fingerprint: String) -> Pending<'_, Result<()>> {
        Box::pin(async move {
            self.with_keys(move |node| node.encryption.rotate(&fingerprint, &node.metrics)).await?;
            let deadline = tokio::time::Instant::now() + BACKUP_WAIT_MAX;
            let is_behind = |own: NodeKeys| own.bucket_key_version.is_some_and(|stored| stored < own.key_version);
            while self.own().is_some_and(is_behind) && tokio::time::Instant::now() < deadline {
                tokio::time::sleep(BACKUP_POLL).await;
            }
            Ok(())
        })
    }

    fn follow(&self) -> Pending<'_, Result<()>> {
        Box::pin(self.with_keys(|node| node.encryption.keep(&node.metrics)))
    }
}
