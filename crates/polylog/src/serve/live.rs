// SPDX-License-Identifier: Apache-2.0
//! Hands each new revision of the live settings to the parts that keep a copy of a value.
//!
//! Listeners and shards ask `Effective::newer_than`, and all other parts read their settings at each use.
//! Must not know: where a value comes from.

use super::listeners::ConnectionCapacity;
use node::net::accept::Shared;
use node::net::mailbox::ConnectionMail;
use node::process::logging;
use node::settings::central::Current;
use std::sync::Arc;
use std::time::Duration;

/// Acts on the present settings, and then on each new revision until the runtime ends.
pub fn follow(shared: &Arc<Shared>, capacity: ConnectionCapacity) {
    let runtime = &shared.node.runtime;
    let shared = shared.clone();
    let mut changes = shared.node.settings.changes();
    let applied = shared.node.newest_settings();
    apply_settings(&shared, &capacity, &applied);
    if applied.report.ignores_central {
        tracing::warn!("the node ignores the central settings until a start without ignore_central_settings");
    }
    runtime.spawn(async move {
        while changes.changed().await.is_ok() {
            apply_settings(&shared, &capacity, &shared.node.settings.current());
        }
    });
}

fn apply_settings(shared: &Shared, capacity: &ConnectionCapacity, current: &Current) {
    let node = &shared.node;
    let settings = &current.loaded.settings;
    let report = &current.report;
    logging::set_level(&settings.log_level);
    node.logins.set_failure_delay(Duration::from_millis(settings.auth_failure_delay_ms));
    node.own_records.set_tracing(settings.trace);
    let counts = capacity.counts(settings);
    shared.admission.set_limits(counts);
    *node.connection_limits.of_node.lock() = Some(counts);
    node.metrics.connections_limit.set(counts.total as u64);
    // A waiting connection computes its deadlines again when any mail arrives.
    node.mailboxes.each(|mailbox| mailbox.tell(ConnectionMail::Access));
    node.metrics.settings_pending.set(report.settings.iter().filter(|it| it.pending.is_some()).count() as u64);
    node.metrics.settings_revision.set(report.revision);
}
