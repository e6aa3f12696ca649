// SPDX-License-Identifier: Apache-2.0
//! The audit log: who changed what, who logged in, who looked at payloads, and whom the broker refused.
//!
//! Owns: the shape of an entry, which is also its stored form, and the filters.
//! Must not know: where entries come from (`kernel::telemetry::refusal`), or how the node stores them.

use super::listing::Row;
use super::own_records::Wanted;
use super::{Admin, AdminError, Result, Right};
use kernel::api::system;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// Every stored entry has this key beside the key of its kind.
pub const EVERY_KIND: &str = "audit";
pub const KINDS: [&str; 5] = ["change", "login", "view", "refusal", "gap"];

/// One entry of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// Milliseconds since 1970. For repeats and for a gap, the time of the last event.
    pub at_ms: u64,
    /// `change`, `login`, `view`, `refusal`, or `gap` for entries that the node could not keep.
    pub kind: String,
    /// The user, or the name that a failed login claimed. `<operator>` is the holder of the operator's token.
    pub user: Option<String>,
    /// The client's address.
    pub address: Option<String>,
    /// The client's protocol. The console and the command line use `http`.
    pub protocol: Option<String>,
    /// The client's namespace.
    pub namespace: Option<String>,
    /// The node that decided.
    pub node: u32,
    /// The action, such as `deleted`.
    pub action: String,
    /// The object, such as `topic orders`.
    pub object: String,
    /// The values before a change, where the broker knows them.
    pub old: Option<String>,
    /// The values after a change, where the broker knows them.
    pub new: Option<String>,
    /// `done`, `refused`, or `lost` for a gap.
    pub result: String,
    /// The setting, quota or right that decided a refusal.
    pub setting: Option<String>,
    /// The number of events that this entry stands for.
    pub count: u64,
    /// The time of the first of these events, in milliseconds since 1970.
    pub first_at_ms: u64,
}

impl Row for AuditEntry {
    const PLURAL: &'static str = "entries";
    const KEY: &'static [&'static str] =
        &["-at_ms", "node", "kind", "user", "address", "namespace", "object", "action"];
}

/// One page of the audit log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditLog {
    /// The entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// The `after` of the next page; null at the end of the log. A page may be short although more entries follow.
    pub next_after: Option<String>,
    /// The entries that the answering node has not stored yet, such as on a full disk.
    pub waiting: u64,
}

/// Selects entries. A gap passes every filter except `kind` and the times, because a gap may hide any entry.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery<'a> {
    pub kind: Option<&'a str>,
    pub user: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub protocol: Option<&'a str>,
    /// A part of the object, the action, the user or the address.
    pub contains: Option<&'a str>,
    pub since_ms: Option<i64>,
    pub until_ms: Option<i64>,
    pub after: Option<u64>,
    pub limit: usize,
}

impl AuditQuery<'_> {
    fn accepts(&self, entry: &AuditEntry) -> bool {
        let is = |wanted: Option<&str>, value: &Option<String>| wanted.is_none() || wanted == value.as_deref();
        let texts = || [&entry.object, &entry.action].into_iter().chain(&entry.user).chain(&entry.address);
        entry.kind == "gap"
            || (is(self.user, &entry.user)
                && is(self.namespace, &entry.namespace)
                && is(self.protocol, &entry.protocol)
                && self.contains.is_none_or(|part| texts().any(|text| text.contains(part))))
    }
}

impl Admin {
    /// Returns the newest entries of the whole cluster that pass the filters.
    ///
    /// # Errors
    /// `Forbidden` for all but administrators, `Invalid` for an unknown kind, `Unavailable` without shard 0.
    pub async fn audit_log(&self, query: &AuditQuery<'_>) -> Result<AuditLog> {
        self.require(Right::Administer)?;
        if query.kind.is_some_and(|kind| !KINDS.contains(&kind)) {
            return Err(AdminError::invalid(format!("kind is one of {}", KINDS.join(", "))));
        }
        let waiting = self.host.store_audit().await;
        let times_ms = query.since_ms.unwrap_or(0)..=query.until_ms.unwrap_or(i64::MAX);
        let key = query.kind.unwrap_or(EVERY_KIND);
        let mut entries = Vec::new();
        let collect = |entry: AuditEntry| {
            if query.accepts(&entry) {
                entries.push(entry);
            }
            if entries.len() < query.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let next = self.walk_own(Wanted { topic: system::AUDIT, key, times_ms, before: query.after }, collect).await?;
        Ok(AuditLog {
            entries,
            next_after: next.filter(|offset| *offset > 0).map(|offset| offset.to_string()),
            waiting,
        })
    }

    /// Records that the caller got to see payloads of `object`, such as `topic orders`.
    pub fn audit_view(&self, namespace: &str, object: impl std::fmt::Display) {
        self.trusted(namespace).requester().viewed(object);
    }
}
