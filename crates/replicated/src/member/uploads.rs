// SPDX-License-Identifier: Apache-2.0
//! Aborts the uploads whose writers have gone, so that every member can delete their chunks.
//!
//! A shard that moves or dies during a merge leaves such an upload, and the next owner's claim reveals it. Any other
//! upload counts as abandoned by its age. The replicated state has no clock, so each member measures the ages itself,
//! and any member may abort. If only the leader did, each new leader would start the time anew, and a cluster with
//! frequent elections would keep those chunks for ever.

use super::{ErrorLog, Member};
use crate::client::Client;
use crate::state::Command;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An older upload counts as abandoned. A writer that is still alive gets an error, and starts again.
pub const AGE_MAX: Duration = Duration::from_secs(3_600);
const AGE_MAX_WHEN_FULL: Duration = Duration::from_secs(120);
const AGE_MAX_WHEN_FENCED: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(member: Arc<Member>, client: Arc<Client>, age_max: Duration) {
    // A command that works on a stopped directory is the only writer, and may take any time.
    if client.configured_peers.is_empty() {
        return std::future::pending().await;
    }
    let mut errors = ErrorLog::new("cannot abort an abandoned upload");
    let mut first_seen = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let open = member.directory.machine.state().uploads.clone();
        first_seen.retain(|upload, _| open.contains(upload));
        let status = client.status();
        let age_max = if status.is_full { AGE_MAX_WHEN_FULL } else { age_max };
        for upload in open {
            let is_fenced = member.directory.machine.state().is_writer_fenced(upload);
            let age_max = if is_fenced { AGE_MAX_WHEN_FENCED } else { age_max };
            let is_abandoned = first_seen.entry(upload).or_insert_with(Instant::now).elapsed() > age_max;
            if is_abandoned
                && status.outage.is_none()
                && errors.check(client.write(Command::Abort { upload }).await).is_some()
            {
                tracing::info!(upload, is_fenced, "aborted an abandoned upload");
                // A former voter never applies the abort, and must not repeat it each second.
                first_seen.remove(&upload);
            }
        }
    }
}
