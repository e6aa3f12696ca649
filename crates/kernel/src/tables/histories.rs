// SPDX-License-Identifier: Apache-2.0
//! The histories of a shard's openings, and the ancestries of the partitions that links have asked about.
//!
//! Owns: the key-value pairs, in the encoding of `borsh`. Must not know: when they change
//! (`shard/mirror/histories.rs`).

use crate::api::coordinator::Mirroring;
use crate::mirror::ancestry::{Ancestry, Position};
use crate::tables::table::{Row, Table, borsh_codec};
use model::{PartitionId, ShardEpoch};

/// The store numbers, as stored.
pub const OPENINGS: u8 = 136;
pub const ANCESTRIES: u8 = 138;
/// The memory of a row in a half-full tree, without its list.
const ROW_BYTES: u64 = 80;

borsh_codec!(ShardEpoch, Position, Ancestry);

/// For each opening that has written something: its history, and the last frame before that opening.
pub(crate) type Openings = Table<OpeningRow>;

pub(crate) struct OpeningRow;

impl Row for OpeningRow {
    const TABLE: u8 = OPENINGS;
    type Key = ShardEpoch;
    type Value = Position;

    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &ShardEpoch, _: &Position) -> u64 {
        ROW_BYTES
    }
}

/// A row ends with its partition.
pub(crate) type Ancestries = Table<AncestryRow>;

pub(crate) struct AncestryRow;

impl Row for AncestryRow {
    const TABLE: u8 = ANCESTRIES;
    type Key = PartitionId;
    type Value = Ancestry;

    /// An ancestry travels with the alignment of its partition.
    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &PartitionId, ancestry: &Ancestry) -> u64 {
        ROW_BYTES + size_of_val(&ancestry.starts[..]) as u64
    }
}
