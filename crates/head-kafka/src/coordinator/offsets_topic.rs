// SPDX-License-Identifier: Apache-2.0
//! Shows a namespace's committed offsets as the read-only topic `__consumer_offsets`, for lag monitors such as Burrow.
//!
//! The topic has one partition, and is always fully compacted: it has the latest commit of each group and partition,
//! in the order in which this coordinator has applied them. Nothing is stored for the topic. It has no tombstones and
//! no records about members.
//!
//! A record's offset is a base plus the commit's [`Committed::sequence`]. The base comes from the clock, so the
//! offsets after a restart lie behind all earlier ones, and a reader gets the present commits once more.
//!
//! Source: `OffsetCommitKey` (version 1) and `OffsetCommitValue` (version 3) of Apache Kafka's group coordinator.

use super::messages::{CommitRecords, ReadCommits};
use super::stored::{Committed, Group, Stored};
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

#[derive(Clone, Copy)]
struct Commit<'a> {
    group: &'a Group,
    topic: &'a Text,
    partition: i32,
    committed: &'a Committed,
}

/// The offset of the sequence number 0. The caller keeps the first result for the coordinator's life.
pub fn base_offset(now: Now, stored: &Stored) -> u64 {
    now.wall_ms.saturating_mul(OFFSETS_PER_MS).saturating_sub(stored.sequence_next())
}

/// Looks at each group once, but only at the offsets of groups that have committed since `read.from_offset`.
pub fn read(stored: &Stored, namespace: NamespaceId, base: u64, read: &ReadCommits) -> CommitRecords {
    let from = u64::try_from(read.from_offset).unwrap_or(0).saturating_sub(base);
    let count_max = if read.bytes_max > 0 { RECORDS_MAX } else { 1 };
    let mut oldest = BTreeMap::new();
    let mut end = None;
    for group in stored.by_name().filter(|group| group.name.namespace == namespace && group.sequence_max >= from) {
        for (&(topic, partition), committed) in group.offsets.iter().filter(|(_, it)| it.sequence >= from) {
            let Some(topic) = stored.topic_name(topic) else { continue };
            end = end.max(Some(committed.sequence + 1));
            let is_late = oldest.len() == count_max
                && oldest.last_key_value().is_some_and(|(last, _)| *last < committed.sequence);
            if committed.committed_ms as i64 >= read.since_ms && !is_late {
                oldest.insert(committed.sequence, Commit { group, topic, partition, committed });
            }
            if oldest.len() > count_max {
                oldest.pop_last();
            }
        }
    }
    let first = oldest.values().next().map(|commit| commit.committed);
    CommitRecords {
        is_out_of_range: from > stored.sequence_next(),
        first_offset: first.map_or(-1, |first| (base + first.sequence) as i64),
        first_timestamp_ms: first.map_or(-1, |first| first.committed_ms as i64),
        end_offset: end.map_or(read.from_offset, |end| (base + end) as i64),
        batches: batches(&oldest, base, usize::try_from(read.bytes_max).unwrap_or(0).min(ANSWER_BYTES_MAX)).into(),
    }
}

/// One batch for each run of consecutive offsets. As in a log, the first record may exceed `bytes_max`.
fn batches(commits: &BTreeMap<u64, Commit<'_>>, base: u64, bytes_max: usize) -> Vec<u8> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for (sequence, commit) in commits {
        if bytes >= bytes_max {
            break;
        }
        let record = commit.record();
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

impl Commit<'_> {
    fn record(self) -> NewRecord {
        let Committed { offset, leader_epoch, committed_ms, metadata, .. } = self.committed;
        let mut key = Writer::body();
        key.i16(1);
        key.string(FORMAT, Some(self.group.name.group.as_str()));
        key.string(FORMAT, Some(self.topic.as_str()));
        key.i32(self.partition);
        let mut value = Writer::body();
        value.i16(3);
        value.i64(*offset);
        value.i32(*leader_epoch);
        value.string(FORMAT, Some(metadata.as_str()));
        value.i64(*committed_ms as i64);
        NewRecord {
            timestamp_ms: *committed_ms as i64,
            key: Some(key.into_bytes()),
            value: Some(value.into_bytes()),
            headers: Vec::new(),
        }
    }
}
