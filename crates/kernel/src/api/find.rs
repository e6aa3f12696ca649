// SPDX-License-Identifier: Apache-2.0
//! Finds stored records by key or message id.
//!
//! Owns: the command, its reply, and the terms of a record. Must not know: the index's layout, or any protocol.
//!
//! A head states terms through the record's key and two shared headers. Segments index the terms of topics with
//! [`crate::api::command::TopicSettings::is_indexed`].
//! A search scans all other records, so the index changes only the cost.

use crate::api::origin::Origin;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::Record;
use model::{Offset, PartitionId};
use std::ops::RangeInclusive;

/// The header that holds a record's message id.
pub const ID_HEADER: &[u8] = b"message-id";
/// The header that holds further keys of a record, separated by spaces.
pub const KEYS_HEADER: &[u8] = b"keys";

/// Searches one partition from the newest record to the oldest. Needs `Read` on the topic.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Find {
    pub partition: PartitionId,
    pub kind: TermKind,
    pub term: Bytes,
    /// The accepted record timestamps, in milliseconds since 1970.
    pub times_ms: RangeInclusive<i64>,
    /// Only lower offsets are searched. `None` starts at the partition's end.
    pub before: Option<Offset>,
    /// Clamped to the range from 1 to 1,024.
    pub records_max: u32,
    /// The search stops once the matches reach this size, at most 4 MiB.
    pub bytes_max: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TermKind {
    /// The record's key, or a word of [`KEYS_HEADER`].
    Key,
    /// The value of [`ID_HEADER`].
    Id,
}

/// The reply to a [`Find`].
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Found {
    /// Newest first.
    pub records: Vec<StoredRecord>,
    /// Set if the search stopped at a limit, or after reading 256 MiB. Pass the offset as `before` to continue.
    pub resume: Option<Offset>,
}

/// One record of a partition.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StoredRecord {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub origin: Origin,
    /// Encoded key, value and headers, for [`Record::of`].
    pub record: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum FindError {
    NotFound,
    Denied,
    /// Too many searches wait. Retry later.
    Overloaded,
    /// A block that may hold a match is damaged or unreadable.
    Storage,
    /// The partition's shard is not on this node.
    NotOwner,
}

/// The value of a record's [`ID_HEADER`].
pub(crate) fn message_id<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record.headers().find(|(name, _)| *name == ID_HEADER)?.1
}

/// Calls `visit` with each non-empty term of a record.
pub(crate) fn each_term(record: &Record<'_>, mut visit: impl FnMut(TermKind, &[u8])) {
    let mut visit = |kind, term: &[u8]| {
        if !term.is_empty() {
            visit(kind, term);
        }
    };
    visit(TermKind::Key, record.key.unwrap_or_default());
    for header in record.headers() {
        match header {
            (ID_HEADER, Some(id)) => visit(TermKind::Id, id),
            (KEYS_HEADER, Some(keys)) => keys.split(|byte| *byte == b' ').for_each(|key| visit(TermKind::Key, key)),
            _ => {}
        }
    }
}
