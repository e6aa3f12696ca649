// SPDX-License-Identifier: Apache-2.0
//! Shows a namespace's committed offsets as the read-only topic `__consumer_offsets`, for lag monitors such as Burrow.
//!
//! The topic has one partition, and is always fully compacted: it has the latest commit of each group and partition,
//! in the order in which this coordinator has applied them. Nothing is stored for the topic. It has tombstones for the
//! latest deletions, and no records about members.
//!
//! A record's offset is a base plus the commit's [`Committed::sequence`]. The base comes from the clock, so the
//! offsets after a restart lie behind all earlier ones, and a reader gets the present commits once more.
//!
//! Source: `OffsetCommitKey` (version 1), `OffsetCommitValue` (3) and `GroupMetadataKey` (2) of Apache Kafka.

use super::messages::{CommitRecords, ReadCommits};
use super::pairs::GroupName;
use super::stored::{Committed, Stored};
use super::topics::Topics;
use crate::wire::{Format, Text, Uuid, Writer};
use model::batch::{self, NewRecord, Numbering};
use model::{LeaderEpoch, NamespaceId, Now, Offset};
use std::collections::BTreeMap;

/// The same in every namespace. A random id has other bits for its version.
pub const ID: Uuid = *b"consumer\0offsets";
/// One answer ends after this size, and has at most this many records.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
const RECORDS_MAX: usize = 8_192;
/// The offsets can stay behind the clock while a shard applies fewer commits than this in a millisecond.
const OFFSETS_PER_MS: u64 = 1_024;
const FORMAT: Format = Format { version: 0, flexible: false };

/// One record of the topic.
#[derive(Clone, Copy)]
struct Change<'a> {
    group: &'a GroupName,
    /// The topic and the partition. `None` for the group itself.
    partition: Option<(&'a str, i32)>,
    /// `None` for a tombstone.
    committed: Option<&'a Committed>,
}

/// The offset of the sequence number 0. The caller keeps the first result for the coordinator's life.
pub fn base_offset(now: Now, stored: &Stored) -> u64 {
    now.wall_ms.saturating_mul(OFFSETS_PER_MS).saturating_sub(stored.sequence_next())
}

/// Looks at each group once, but only at the offsets of groups that have committed since `read.from_offset`.
pub fn read(stored: &Stored, topics: &Topics, namespace: NamespaceId, base: u64, read: &ReadCommits) -> CommitRecords {
    let from = u64::try_from(read.from_offset).unwrap_or(0).saturating_sub(base);
    let count_max = if read.bytes_max > 0 { RECORDS_MAX } else { 1 };
    let groups = stored.by_name().filter(|group| group.name.namespace == namespace && group.sequence_max >= from);
    let commits = groups.flat_map(|group| {
        group.offsets.iter().filter(|(_, committed)| committed.sequence >= from).filter_map(|(key, committed)| {
            // The commits of a restored topic come back without the coordinator's own copy of the name.
            let in_catalog = || topics.with_id(namespace, key.0).map(|topic| &*topic.name);
            let partition = Some((stored.topic_name(key.0).map(Text::as_str).or_else(in_catalog)?, key.1));
            Some((committed.sequence, Change { group: &group.name, partition, committed: Some(committed) }))
        })
    });
    let deletions = stored.deletions().filter(|it| it.sequence >= from && it.name.namespace == namespace).map(|it| {
        let partition = it.partition.as_ref().map(|(topic, index)| (topic.as_str(), *index));
        (it.sequence, Change { group: &it.name, partition, committed: None })
    });
    let mut oldest = BTreeMap::new();
    let mut end = None;
    for (sequence, change) in commits.chain(deletions) {
        end = end.max(Some(sequence + 1));
        let is_late = oldest.len() == count_max && oldest.last_key_value().is_some_and(|(last, _)| *last < sequence);
        if change.timestamp_ms() >= read.since_ms && !is_late {
            oldest.insert(sequence, change);
        }
        if oldest.len() > count_max {
            oldest.pop_last();
        }
    }
    let first = oldest.first_key_value();
    CommitRecords {
        is_out_of_range: from > stored.sequence_next(),
        first_offset: first.map_or(-1, |(sequence, _)| (base + sequence) as i64),
        first_timestamp_ms: first.map_or(-1, |(_, change)| change.timestamp_ms()),
        end_offset: end.map_or(read.from_offset, |end| (base + end) as i64),
        batches: batches(&oldest, base, usize::try_from(read.bytes_max).unwrap_or(0).min(ANSWER_BYTES_MAX)).into(),
    }
}

/// One batch for each run of consecutive offsets. As in a log, the first record may exceed `bytes_max`.
fn batches(changes: &BTreeMap<u64, Change<'_>>, base: u64, bytes_max: usize) -> Vec<u8> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for (sequence, change) in changes {
        if bytes >= bytes_max {
            break;
        }
        let record = change.record();
        bytes += batch::HEADER_BYTES + record.key.iter().chain(&record.value).map(|it| it.len()).sum::<usize>();
        records.push((base + sequence, record));
    }
    let mut batches = Vec::new();
    for run in records.chunk_by(|one, next| one.0 + 1 == next.0) {
        let start = batches.len();
        let built = batch::build(&Vec::from_iter(run.iter().map(|(_, record)| record.clone())), Numbering::NONE);
        batches.extend_from_slice(built.bytes());
        batch::patch(&mut batches[start..], Offset(run[0].0), LeaderEpoch(-1));
    }
    batches
}

impl Change<'_> {
    /// A tombstone has no time.
    fn timestamp_ms(self) -> i64 {
        self.committed.map_or(-1, |committed| committed.committed_ms as i64)
    }

    fn record(self) -> NewRecord {
        let mut key = Writer::body();
        key.i16(if self.partition.is_some() { 1 } else { 2 });
        key.string(FORMAT, Some(self.group.group.as_str()));
        if let Some((topic, index)) = self.partition {
            key.string(FORMAT, Some(topic));
            key.i32(index);
        }
        let value = self.committed.map(|Committed { offset, leader_epoch, metadata, .. }| {
            let mut value = Writer::body();
            value.i16(3);
            value.i64(*offset);
            value.i32(*leader_epoch);
            value.string(FORMAT, Some(metadata.as_str()));
            value.i64(self.timestamp_ms());
            value.into_bytes()
        });
        NewRecord { timestamp_ms: self.timestamp_ms(), key: Some(key.into_bytes()), value, headers: Vec::new() }
    }
}
