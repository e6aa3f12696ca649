// SPDX-License-Identifier: Apache-2.0
//! Reads the broker's own topics, newest record first.
//!
//! Owns: the walk and its time limit. Must not know: what a record means, or who may see the record.

use super::{Admin, AdminError, Result, Scope};
use kernel::api::find::{Find, TermKind};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::{Command, Reply, api::system};
use model::batch::Record;
use model::{Offset, ShardId};
use serde::de::DeserializeOwned;
use std::ops::{ControlFlow, RangeInclusive};

/// A walk asks for no further records after this time.
const WALK_US_MAX: u64 = 2_000_000;
/// The first chunk is small, so that the newest records cost little and never depend on an old, damaged segment.
const FIRST_CHUNK_RECORDS: u32 = 8;
const CHUNK_RECORDS_MAX: u32 = 1_024;
const CHUNK_BYTES_MAX: u32 = 1024 * 1024;

/// The records of one own topic that have `key` among their keys.
pub(super) struct Wanted<'a> {
    pub topic: &'static str,
    pub key: &'a str,
    pub times_ms: RangeInclusive<i64>,
    pub before: Option<u64>,
}

impl Admin {
    /// Calls `visit` with each wanted record until `visit` breaks or the time is over. The caller checks the rights.
    ///
    /// Returns the `before` of a walk that continues this walk, or `None` behind the oldest record.
    pub(super) async fn walk_own<T: DeserializeOwned>(
        &self,
        wanted: Wanted<'_>,
        mut visit: impl FnMut(T) -> ControlFlow<()>,
    ) -> Result<Option<u64>> {
        let mut scope = Scope::system(&self.host, DEFAULT_NAMESPACE)?;
        scope.ctx.namespace = system::NAMESPACE;
        let Some(place) = scope.catalog().own_topic(wanted.topic) else { return Ok(None) };
        let deadline_us = self.host.now().mono_us + WALK_US_MAX;
        let mut before = wanted.before.map(Offset);
        let mut records_max = FIRST_CHUNK_RECORDS;
        loop {
            let find = Find {
                partition: place.partition,
                kind: TermKind::Key,
                term: wanted.key.to_owned().into(),
                times_ms: wanted.times_ms.clone(),
                before,
                records_max,
                bytes_max: CHUNK_BYTES_MAX,
            };
            let Reply::Found(found) = scope.ask_shard(ShardId::META, Command::Find(Box::new(find))).await? else {
                return Err(AdminError::wrong_reply());
            };
            let found = found?;
            for stored in found.records {
                let value = Record::of(&stored.record, stored.timestamp_ms).and_then(|record| record.value);
                let entry = serde_json::from_slice(value.unwrap_or_default()).map_err(|error| {
                    AdminError::conflict(format!("offset {} of {} is malformed: {error}", stored.offset, wanted.topic))
                })?;
                if visit(entry).is_break() {
                    return Ok(Some(stored.offset.0));
                }
            }
            (before, records_max) = (found.resume, CHUNK_RECORDS_MAX.min(2 * records_max));
            if before.is_none() || self.host.now().mono_us >= deadline_us {
                return Ok(before.map(|offset| offset.0));
            }
        }
    }
}
