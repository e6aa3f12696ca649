// SPDX-License-Identifier: Apache-2.0
//! Fails the node when its data directory disappears.
//!
//! Owns: the periodic check for the identity file. Writes to unlinked files succeed, so the WAL notices nothing.
//! Must not know: file contents.

use crate::node::Node;
use std::path::Path;
use std::time::Duration;
use storage::disk::FileName;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the check, which ends with the runtime. Call after recovery, which may replace the identity file.
pub fn start(node: &Node, dir: &Path) {
    let failure = node.failure.clone();
    let identity = dir.join(FileName::Identity.to_string());
    node.runtime.spawn(async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let path = identity.clone();
            // An I/O error does not prove a removal, and the WAL reports a failing disk.
            if matches!(tokio::task::spawn_blocking(move || path.try_exists()).await, Ok(Ok(false))) {
                break;
            }
        }
        failure.report(format!("the data directory was removed or moved: {} is missing", identity.display()));
    });
}
