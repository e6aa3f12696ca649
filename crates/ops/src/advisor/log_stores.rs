// SPDX-License-Identifier: Apache-2.0
//! Judges the answering node's log stores.

use super::{Code, Finding, Object, ObjectKind, Severity, command};
use crate::log_stores::NodeLogStores;

/// Finds a log whose newest records depend on fewer stores than they could.
pub fn weak_log(node: &NodeLogStores) -> Option<Finding> {
    let all = node.stores.len() as u64;
    let failing = node.failing_count() as u64;
    let (severity, evidence, remedy) = match (all, failing) {
        (1, 0) if node.obstacle.is_none() => (
            Severity::Notice,
            "One log store holds the only stored copy of the newest records.".to_owned(),
            "Name three stores in bucket.log_url, unless the loss of the last seconds is acceptable.",
        ),
        (_, 0) => return None,
        _ => (
            Severity::Warning,
            format!("This node cannot use {failing} of {all} log stores."),
            "Bring the store back, or replace its entry in bucket.log_url. An empty store joins by itself.",
        ),
    };
    let object = Object::global(ObjectKind::Storage, "bucket");
    let stats = [("failing", failing), ("stores", all)];
    let finding = Finding::new(Code::WeakLog, severity, object, &stats, evidence);
    Some(finding.mended(remedy, command::line("log-store status", &[], &[])))
}
