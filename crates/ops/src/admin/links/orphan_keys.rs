// SPDX-License-Identifier: Apache-2.0
//! Keeps an orphan of a compacted topic from replacing a value that the new home has written since the failover.
//!
//! Clocks and event times cannot tell which value is newer, so every value that a client has written at the new home
//! wins. A republished record carries its former offset in a header. A later orphan of the same key may replace that
//! record, and a repeated `republish` may not.
//!
//! Bound: one request reads each of its partitions once from the failover on, and remembers only its own keys.

use super::orphan_records::{OrphanBytes, OrphanHeader, OrphanRecord, bytes, command, exported, outcome};
use crate::admin::{AdminError, Result, Scope, topics};
use bytes::Bytes;
use kernel::api::command::{Isolation, Read};
use kernel::api::error::ReadError;
use kernel::api::origin::Origin;
use kernel::catalog::Placement;
use kernel::log::read::Walk;
use kernel::{Command, Reply};
use model::Offset;
use model::batch::{self, Header, Record, Records};
use std::borrow::Cow;
use std::collections::BTreeMap;

const HEADER: &[u8] = b"polylog-orphan-offset";
const READ_BYTES_MAX: u32 = 1024 * 1024;

/// The orphans of one request that go to compacted topics.
#[derive(Default)]
pub(super) struct Keys {
    /// By the topic's name and the partition's index.
    partitions: BTreeMap<(String, u32), Scan>,
    /// By the place in the request: the conflict, if there is one.
    conflicts: BTreeMap<u64, Option<String>>,
}

struct Scan {
    place: Placement,
    next: Offset,
    /// For each key, the places of its orphans in the request, and their former offsets.
    orphans: BTreeMap<Bytes, Vec<(u64, u64)>>,
}

impl Keys {
    /// Ignores a malformed orphan, and one without its topic: their publishing fails with the reason.
    pub async fn read(scope: &Scope, records: &[(u64, &OrphanRecord)]) -> Result<Keys> {
        let mut keys = Keys::default();
        for &(index, orphan) in records {
            let topic = orphan.topic.as_ref().and_then(|name| topics::find(scope, name).ok());
            let topic = topic.filter(|topic| topic.settings.compaction.is_some());
            let (Some(topic), Some(Ok(key))) = (topic, orphan.key.as_ref().map(bytes)) else { continue };
            let partition = orphan.partition.unwrap_or(0).checked_rem(topic.partitions.len() as u32).unwrap_or(0);
            let next = Offset(orphan.diverged_at.unwrap_or(0));
            let new = Scan { place: topics::placement(&topic, partition)?, next, orphans: BTreeMap::new() };
            let scan = keys.partitions.entry((topic.name.to_string(), partition)).or_insert(new);
            scan.next = scan.next.min(next);
            scan.orphans.entry(key).or_default().push((index, orphan.offset));
            keys.conflicts.insert(index, None);
        }
        for ((topic, partition), scan) in &mut keys.partitions {
            // An open transaction may still commit its value.
            let visit = |_: &Header, record: &Record<'_>, orphans: &[(u64, u64)]| {
                let former = former_offset(record);
                for (index, _) in orphans.iter().filter(|(_, offset)| former.is_none_or(|former| former >= *offset)) {
                    let key = String::from_utf8_lossy(record.key.unwrap_or_default());
                    keys.conflicts
                        .entry(*index)
                        .or_default()
                        .get_or_insert_with(|| format!("key {key:.100} of {topic}/{partition} has a newer value here"));
                }
            };
            scan.advance(scope, Isolation::High, visit).await?;
        }
        Ok(keys)
    }

    pub fn conflict(&self, index: u64) -> Option<String> {
        self.conflicts.get(&index)?.clone()
    }

    pub fn marked<'a>(&self, index: u64, orphan: &'a OrphanRecord) -> Cow<'a, OrphanRecord> {
        let mut marked = Cow::Borrowed(orphan);
        if self.conflicts.contains_key(&index) {
            let value = Some(OrphanBytes::of(orphan.offset.to_string().as_bytes()));
            marked.to_mut().headers.push(OrphanHeader { name: OrphanBytes::of(HEADER), value });
        }
        marked
    }

    /// A client can write a key between the read and the orphan's append. Appends such a value again.
    pub async fn restore_overtaken(self, scope: &Scope) -> Result<()> {
        for ((topic, partition), mut scan) in self.partitions {
            let mut written = BTreeMap::new();
            let visit = |header: &Header, record: &Record<'_>, orphans: &[(u64, u64)]| {
                if former_offset(record).is_none() {
                    written.insert(orphans[0], (exported(0, record, Origin::of_stored(header)), false));
                } else if let Some((_, is_overtaken)) = written.get_mut(&orphans[0]) {
                    *is_overtaken = true;
                }
            };
            scan.advance(scope, Isolation::Committed, visit).await?;
            for (record, _) in written.into_values().filter(|(_, is_overtaken)| *is_overtaken) {
                let record = OrphanRecord { topic: Some(topic.clone()), partition: Some(partition), ..record };
                let (shard, publish) = command(scope, &record)?;
                outcome(scope.ask_shard(shard, publish).await?)?;
            }
        }
        Ok(())
    }
}

impl Scan {
    /// Reads up to the partition's present end, and visits each record that has the key of an orphan.
    async fn advance(
        &mut self,
        scope: &Scope,
        isolation: Isolation,
        mut visit: impl FnMut(&Header, &Record<'_>, &[(u64, u64)]),
    ) -> Result<()> {
        let mut end = None;
        while end.is_none_or(|end| self.next < end) {
            let from = self.next;
            let read = Read {
                partition: self.place.partition,
                from,
                bytes_max: READ_BYTES_MAX,
                isolation,
                leader_epoch: None,
                watch: None,
            };
            let read = match scope.ask_shard(self.place.shard, Command::Read(read)).await? {
                // An offset beyond the end belongs to an earlier topic of this name.
                Reply::Read(Err(ReadError::OutOfRange { start, .. })) if start != from => {
                    self.next = start;
                    continue;
                }
                Reply::Read(read) => read?,
                _ => return Err(AdminError::wrong_reply()),
            };
            let malformed = || AdminError::conflict(format!("a batch behind offset {from} is malformed"));
            for chunk in &read.chunks {
                for walked in Walk::of(chunk) {
                    let (at, header) = walked.map_err(|_| malformed())?;
                    let inflated =
                        batch::inflate(&chunk.slice(at..at + header.bytes), &header).map_err(|_| malformed())?;
                    for record in Records::of(&inflated, &header).filter(|_| !header.control()) {
                        let record = record.map_err(|_| malformed())?;
                        let is_new = header.base_offset.0.saturating_add_signed(record.offset_delta.into()) >= from.0;
                        if let Some(orphans) = record.key.and_then(|key| self.orphans.get(key)).filter(|_| is_new) {
                            visit(&header, &record, orphans);
                        }
                    }
                }
            }
            if read.next <= from {
                break;
            }
            self.next = read.next;
            end.get_or_insert(read.high);
        }
        Ok(())
    }
}

fn former_offset(record: &Record<'_>) -> Option<u64> {
    let (_, value) = record.headers().filter(|(name, _)| *name == HEADER).last()?;
    str::from_utf8(value?).ok()?.parse().ok()
}
