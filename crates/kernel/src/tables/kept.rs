// SPDX-License-Identifier: Apache-2.0
//! The state that makes a deletion recoverable, beside the records: trimmed ranges, and groups' offsets.
//!
//! Owns: the key-value pairs. Must not know: when a row begins or ends (`shard/placements/recoverable.rs`).
//!
//! ```text
//! trims    key: partition id u64                        value: the partition's trims, oldest first   (borsh)
//! offsets  key: topic id 16 B | number u32              value: one pair of a coordinator             (borsh)
//! ```

use crate::api::coordinator::{KvPair, Mirroring, plain_pair_bytes};
use crate::tables::table::{Codec, Row, Table, borsh_codec};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{Offset, PartitionId, TopicId};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The store numbers, as stored.
pub const KEPT_TRIMS: u8 = 133;
pub const KEPT_OFFSETS: u8 = 134;

/// A partition keeps this many trims. One more trim makes the oldest final.
pub(crate) const TRIMS_MAX: usize = 8;

/// The offsets `from..to`, which an operator has trimmed and which the partition still stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct KeptTrim {
    /// All partitions of one trim share this id.
    pub id: TopicId,
    pub from: Offset,
    pub to: Offset,
    /// The time of the trim, or of the latest step of its restore.
    pub since_ms: u64,
    /// A restore has begun. Its own copy can make the space short, which must not erase the rest of its source.
    pub is_pinned: bool,
}

pub(crate) type KeptTrims = Table<TrimRow>;

pub(crate) struct TrimRow;

impl Row for TrimRow {
    const TABLE: u8 = KEPT_TRIMS;
    type Key = PartitionId;
    type Value = Vec<KeptTrim>;

    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &PartitionId, trims: &Vec<KeptTrim>) -> u64 {
        plain_pair_bytes(&[], &[]) + size_of_val(&trims[..]) as u64
    }
}

/// The partition of a pair of [`KEPT_TRIMS`], and the first offset that its trims keep.
pub(crate) fn kept_from(pair: &KvPair) -> Option<(PartitionId, Option<Offset>)> {
    let trims: Option<Vec<KeptTrim>> = pair.value.as_deref().and_then(Codec::decode);
    Some((PartitionId::decode(&pair.key)?, trims.and_then(|trims| Some(trims.first()?.from))))
}

/// A pair with a group's offset, which the coordinator `which` forgot when the topic was set aside.
/// If `which` is [`KEPT_OFFSETS`] itself, the value is a binding that led to the topic.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct KeptOffset {
    pub which: u8,
    pub key: Bytes,
    pub value: Bytes,
    /// The user who was charged for the pair.
    pub user: Option<Arc<str>>,
    /// The pair returns only if the topic gets its former name back.
    pub needs_name: bool,
}

pub(crate) type KeptOffsets = Table<OffsetRow>;

pub(crate) struct OffsetRow;

impl Row for OffsetRow {
    const TABLE: u8 = KEPT_OFFSETS;
    type Key = (TopicId, u32);
    type Value = KeptOffset;

    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &Self::Key, offset: &KeptOffset) -> u64 {
        plain_pair_bytes(&offset.key, &offset.value)
    }

    fn keys_of_topic(topic: TopicId) -> Option<RangeInclusive<Self::Key>> {
        Some((topic, 0)..=(topic, u32::MAX))
    }
}

borsh_codec!(Vec<KeptTrim>, (TopicId, u32), KeptOffset);
