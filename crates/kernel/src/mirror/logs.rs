// SPDX-License-Identifier: Apache-2.0
//! The requests that change a namespace's site status, and that mirror the records of topics at their own offsets.
//!
//! Owns: the requests, their answers, and the order in which a link sends them. Must not know: the wire between sites.
//!
//! ```text
//! a connection  primary: Ends without a cursor -> mirror: Align, [Recopy, Align] -> the offsets to read from
//! a round       primary: Ends with the cursor, then Command::Read at Isolation::High -> mirror: Append
//! a switch      old primary: Stopped, drain, Mirror in the next term -> mirror: Primary in that term, without gaps
//! a failover    mirror: Primary in the next term, with gaps -> old primary, later: Mirror; Align finds its orphans
//! an import     PutTopic -> Append of foreign batches -> PromoteTopic
//! ```
//! A link aligns each partition before its first append, on every connection and in every term.
//!
//! Invariant: an offset of a topic names the same record on every site, or none.

pub use crate::api::topic_settings::MIRROR_SETTING;

use crate::api::error::{AlterError, DeclareError};
use crate::api::origin::Origin;
use crate::api::topic_settings::TopicSettings;
use crate::catalog::Placement;
use crate::log::read::Walk;
use crate::mirror::ancestry::{Ancestry, Position};
use crate::mirror::{SiteId, SiteStatus};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::{Batch, BatchError, Header};
use model::{LeaderEpoch, Lsn, Offset, PartitionId, ProducerId, ShardEpoch, ShardId, TopicId};
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

/// A topic that its source has deleted stays this long.
pub const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// The bounds of a gap. One empty batch covers the whole gap.
pub const GAP_OFFSETS: Range<u32> = 1_024..1 << 30;
/// An answer lists at most this many partitions.
pub const ROWS_MAX: usize = 16_384;

/// The size of a gap: eleven times the most records that the old primary may have added to one partition, as a safety
/// margin, within [`GAP_OFFSETS`].
pub fn gap_offsets(unseen_records_max: u64) -> u32 {
    unseen_records_max.saturating_mul(11).clamp(GAP_OFFSETS.start.into(), GAP_OFFSETS.end.into()) as u32
}

/// A request about the caller's namespace.
///
/// The caller must configure, write and read the whole namespace, or must be an administrator. An administrator's tag
/// alone allows no `Align`, `Append` or `Recopy`. A single mirror topic needs only the usual rights on that topic.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// In the home shard. Answered with `SiteStatus`.
    SiteStatus,
    /// In the home shard: changes the site status if the site status is `seen`. Answered with `SiteStatus` once every
    /// shard with a partition obeys durably, and the catalog shows the role. A repeat waits again.
    ///
    /// After the answer to `Stopped`, no transaction is open, and no record of the namespace travels between shards.
    ///
    /// A promotion with `gap_offsets` is *forced*: each partition gets a [`Gap`] of that size, and open transactions
    /// abort.
    SetSiteStatus { seen: SiteStatus, to: SiteStatus, gap_offsets: Option<u32> },
    /// On each of [`crate::Catalog::shards_of`]: lists the shard's partitions of the namespace, in any role. With
    /// `since`, lists only the partitions that have changed. Answered with `Ends`.
    Ends { since: Option<Cursor>, after: Option<PartitionId> },
    /// On the shard of the partitions: compares each partition with its source. Answered with `Aligned`.
    Align { term: u64, partitions: Vec<(PartitionId, Lineage)> },
    /// In the home shard: after [`Aligned::Recopy`], sets a partition aside and puts an empty one in its place.
    /// Answered with `Done` once the catalog shows the new partition.
    Recopy { topic: TopicId, partition: PartitionId, has_orphans: bool },
    /// On the shard of the partitions. Answered with `Appended` once the records are durable. Requests may be
    /// pipelined, and a repeat changes nothing. A single mirror topic ignores `term`.
    Append { term: u64, appends: Vec<Append> },
    /// In the home shard of a primary namespace: creates a topic that is a mirror, or changes such a topic. Answered
    /// with `Done` once the catalog shows the result. The topic refuses only clients' records, trims and changes.
    PutTopic { topic: TopicId, name: Arc<str>, partition_count: u32, settings: TopicSettings },
    /// In the home shard: makes a single mirror topic an ordinary topic. Answered with `Done`, also for a repeat.
    PromoteTopic { topic: TopicId, gap_offsets: Option<u32> },
    /// On each of [`crate::Catalog::shards_of`]. Answered with `Orphans`.
    Orphans { after: Option<PartitionId> },
    /// On the partition's shard: releases all orphans of a partition that is not set aside. Retention may then remove
    /// those records. Answered with `Done`.
    ForgetOrphans { partition: PartitionId },
    /// In the home shard: lists the topics that are set aside. Answered with `Kept`.
    Kept,
    /// In the home shard of a primary namespace: brings a topic of `Kept` back, under its own name by default. Answered
    /// with `Done`.
    Restore { topic: TopicId, name: Option<Arc<str>> },
    /// In the home shard: deletes a topic of `Kept` with its records. Answered with `Done`.
    Discard { topic: TopicId },
    /// On each of [`crate::Catalog::shards_of`], from format 5 on. Answered with `KeptRanges`.
    KeptRanges { after: Option<PartitionId> },
    /// On each of [`crate::Catalog::shards_of`], from format 5 on: makes a trim final. Answered with `Done`.
    DiscardTrim { id: TopicId },
    /// On the shard of the partitions, from format 5 on, like all later variants. Needs only the right to read the
    /// topics. Answered with `Ancestries`.
    Ancestries(Vec<PartitionId>),
    /// Like `Align`, and also compares the histories. A partition that can follow takes its source's ancestry.
    ///
    /// `described_after` is a [`Request::Position`] of this shard, taken before the source described its partitions. A
    /// partition that has changed since then, and seems to have left its source, gets [`Error::StaleLineage`].
    AlignHistories { term: u64, described_after: Position, partitions: Vec<(PartitionId, Lineage, Ancestry)> },
    /// On any shard: the position of its last durable frame. Answered with `Position`.
    Position,
    /// On any shard: whether its WAL has led through this position. Answered with `HasReached`.
    HasReached(Position),
    /// In a mirror's home shard: the positions of the primary's shards whose changes this site has applied in this
    /// term. Answered with `Applied`.
    Applied { term: u64 },
    /// In a mirror's home shard: stores such positions, before their changes. Answered with `Done`.
    SetApplied { term: u64, positions: Vec<(ShardId, Position)> },
    /// On each of [`crate::Catalog::shards_of`]: keeps a trim for the whole recoverable time from now on, unless the
    /// storage is full. Answered with `Done`.
    PinTrim { id: TopicId },
    /// On the shard of the partitions. Needs only the right to read the topics. Answered with `Extents`.
    Extents(Vec<PartitionId>),
    /// On the home shard: whether partitions have moved. Answered with `PlacementVersion`. Needs format 5.
    PlacementVersion,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    Done,
    SiteStatus {
        site_status: SiteStatus,
        /// False while a change is under way. The namespace takes records from nobody until then.
        is_settled: bool,
        /// The random part of this site's producer ids. Two linked sites must differ in this number.
        producer_prefix: u16,
    },
    /// By partition id. After [`ROWS_MAX`] rows, ask again with `after`, and keep the first answer's cursor.
    Ends {
        ends: Vec<End>,
        cursor: Cursor,
    },
    /// One result for each partition, in order.
    Aligned(Vec<Result<Aligned, Error>>),
    /// One result for each append, in order.
    Appended(Vec<Result<Appended, Error>>),
    /// By partition id. An empty list is the end.
    Orphans(Vec<Orphans>),
    Kept(Vec<Kept>),
    KeptRanges {
        /// By partition id. An empty list is the end.
        ranges: Vec<KeptRange>,
        /// See [`crate::shard::ShardConfig::recoverable_ms`].
        recoverable_ms: u64,
    },
    /// Each partition's ancestry and end, in order. `None` if the partition is gone, or the caller may not read it.
    Ancestries(Vec<Option<(Ancestry, Offset)>>),
    Position(Position),
    HasReached(bool),
    Applied(Vec<(ShardId, Position)>),
    /// One for each partition, in order. `None` if the partition is gone, or the caller may not read it.
    Extents(Vec<Option<Extent>>),
    /// Changes with each move of a partition. `None` while a partition is between two shards.
    PlacementVersion(Option<u64>),
}

/// The durable offsets of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Extent {
    pub start: Offset,
    pub stable: Offset,
    pub high: Offset,
    /// A compaction may have removed records below this offset, even if the topic has another policy by now.
    pub compacted: Offset,
    /// The offsets at which a site may hold orphans: each [`Gap`], from its first aborted transaction on.
    pub gaps: Vec<Range<Offset>>,
}

/// A moment in one shard's log. After a restart or a move, an old cursor selects every partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Cursor {
    pub epoch: ShardEpoch,
    pub lsn: Lsn,
}

/// A partition at its source. A read finds every record below `lineage.end` once the answer has come.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct End {
    pub topic: TopicId,
    pub index: u32,
    pub partition: PartitionId,
    pub lineage: Lineage,
}

/// The offsets and epochs from which a mirror tells how far its partition agrees with the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Lineage {
    pub start: Offset,
    pub end: Offset,
    /// A compaction may have removed tombstones below this offset.
    pub compacted: Offset,
    /// Ascending. A partition remembers its latest gaps.
    pub gaps: Vec<Gap>,
    /// The latest leader epochs with their first offsets, ascending.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The offsets that a forced promotion has skipped, because the old primary may have given them to records.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Gap {
    /// The term that the promotion began, or 0 for the promotion of a single topic.
    pub term: u64,
    /// The promoted site.
    pub site: SiteId,
    pub from: Offset,
    pub to: Offset,
    /// The transactions that the promotion has aborted, each with its first offset. The old primary may have committed
    /// them.
    pub aborted: Vec<(ProducerId, Offset)>,
}

impl Gap {
    /// True if both gaps come from the same promotion. The site counts too: two sites that are promoted in the same
    /// term can skip the same offsets, and still write different records after them.
    pub(crate) fn is_same(&self, other: &Gap) -> bool {
        (self.term, self.site, self.from) == (other.term, other.site, other.from)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Aligned {
    /// The mirror needs the records from `next` on. `has_orphans` is true if this request has found new orphans.
    From { next: Offset, has_orphans: bool },
    /// The partition cannot follow its source. Send [`Request::Recopy`], and align the new partition.
    Recopy { why: Divergence, has_orphans: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Divergence {
    /// Both sites have given one offset to different records.
    Offsets,
    /// The partition is compacted, and its orphans may have superseded other records.
    CompactedOrphans,
    /// The link was broken for so long that the source may have removed tombstones.
    MissedTombstones,
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Divergence::Offsets => "this site has used offsets that the home site has used for other records",
            Divergence::CompactedOrphans => "the topic is compacted and has orphans",
            Divergence::MissedTombstones => "the link was broken for longer than delete.retention.ms",
        })
    }
}

/// The source's offsets `from..next` of one partition: usually one [`crate::api::reply::ReadReply`].
///
/// Empty batches fill the offsets that no batch covers. Without batches, an append only fills or trims.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Append {
    pub partition: PartitionId,
    /// Must not lie beyond both the mirror's end and `start`. A refused append therefore stops the later appends.
    pub from: Offset,
    pub next: Offset,
    /// The source's start. The mirror trims its partition to this offset.
    pub start: Offset,
    pub batches: Batches,
    /// `None` for the stored batches of another site, which keep every byte.
    ///
    /// A batch of another broker gets this origin and the local leader epoch. Such a batch must belong to no producer.
    pub foreign: Option<Origin>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Appended {
    /// The mirror's end.
    pub next: Offset,
    /// The offsets that the source's retention has removed before they came here. On a first copy, these offsets are no
    /// loss.
    pub skipped_count: u64,
}

/// Validated batches with their own offsets, in ascending order. They may be empty, compacted or markers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batches(Vec<Batch>);

impl Batches {
    /// Splits chunks of whole batches, without a copy, and verifies every checksum.
    ///
    /// # Errors
    /// A batch is malformed, too large, or overlaps the batch before it.
    pub fn check(chunks: impl IntoIterator<Item = Bytes>) -> Result<Batches, BatchError> {
        let mut batches: Vec<Batch> = Vec::new();
        for chunk in chunks {
            for walked in Walk::of(&chunk) {
                let (pos, header) = walked.map_err(|_| BatchError::Length)?;
                if batches.last().is_some_and(|last| last.header().next_offset() > header.base_offset) {
                    return Err(BatchError::Count);
                }
                batches.push(Batch::check_stored(chunk.slice(pos..pos + header.bytes))?);
            }
        }
        Ok(Batches(batches))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Batch> {
        self.0.iter()
    }

    pub fn bytes(&self) -> usize {
        self.iter().map(|batch| batch.bytes().len()).sum()
    }

    /// The number of records, without markers.
    pub fn record_count(&self) -> u64 {
        let headers = self.iter().map(Batch::header).filter(|header| !header.control());
        headers.map(|header| u64::from(header.record_count.unsigned_abs())).sum()
    }
}

impl BorshSerialize for Batches {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.0.serialize(writer)
    }
}

impl BorshDeserialize for Batches {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Batches> {
        Batches::check(Vec::<Bytes>::deserialize_reader(reader)?).map_err(io::Error::other)
    }
}

/// Records of one partition that a former primary has accepted, and that the new primary lacks.
///
/// An administrator reads `offsets` with [`crate::Command::Read`] at [`crate::api::command::Isolation::Committed`], and
/// keeps the records that [`Orphans::holds`]. Retention spares orphans until their release, unless the disk is full.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Orphans {
    /// On the shard that has answered.
    pub partition: PartitionId,
    /// The topic's name and the partition's index, as clients knew them.
    pub topic: Arc<str>,
    pub index: u32,
    /// Set if the partition is set aside. [`Request::Discard`] then deletes all partitions of this topic.
    pub kept: Option<TopicId>,
    pub range: OrphanRange,
}

impl Orphans {
    /// The offsets that contain every orphan.
    pub fn offsets(&self) -> Range<Offset> {
        self.range.first()..self.range.to
    }

    /// True if the record at `header.base_offset` is an orphan. A spill can pack orphans and other records into one
    /// batch, so ask for each record with that record's offset.
    pub fn holds(&self, header: &Header) -> bool {
        let OrphanRange { from, to, aborted } = &self.range;
        let began = |(producer, first): &(ProducerId, Offset)| {
            header.transactional() && *producer == header.producer_id && *first <= header.base_offset
        };
        header.base_offset < *to && (header.base_offset >= *from || aborted.iter().any(began))
    }
}

/// The place of orphans in a partition.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OrphanRange {
    /// The new primary has none of the offsets `from..to`.
    pub from: Offset,
    pub to: Offset,
    /// The transactions that began before `from` and that only this site has committed, with their first offsets.
    pub aborted: Vec<(ProducerId, Offset)>,
}

impl OrphanRange {
    pub fn first(&self) -> Offset {
        self.aborted.iter().map(|(_, first)| *first).fold(self.from, Offset::min)
    }
}

/// A topic, or some partitions of a topic, that a deletion or a mirror has set aside. No client sees such a topic.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Kept {
    pub topic: TopicId,
    /// The name that clients knew, and the former index of the first partition.
    pub name: Arc<str>,
    pub first_index: u32,
    pub partitions: Vec<Placement>,
    pub why: KeptFor,
    /// Wall-clock time at which the topic was set aside.
    pub since_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum KeptFor {
    /// The source has deleted the topic. The topic stays for [`KEPT_MS`].
    Deletion,
    /// A fresh copy has replaced the partition. The partition stays for [`KEPT_MS`].
    Recopy,
    /// The partitions hold orphans, and stay until an operator discards them.
    Orphans,
    /// The topic was deleted at this site, and stays for [`crate::shard::ShardConfig::recoverable_ms`] at most.
    Recovery,
}

/// The offsets `from..to` of one partition, which belong to a kept topic or to a recoverable trim.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct KeptRange {
    /// The id of the kept topic, or of the trim.
    pub id: TopicId,
    pub topic: TopicId,
    pub index: u32,
    pub partition: PartitionId,
    pub from: Offset,
    pub to: Offset,
    /// The wall-clock time of the trim. `None` for a kept topic.
    pub trimmed_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Error {
    /// The namespace's site status is not the one that the request needs. Nothing has changed.
    SiteStatus(SiteStatus),
    /// A promotion is under way. Repeat that promotion, or wait.
    Unsettled,
    /// A shard has not confirmed the change in time. The change goes on, and a repeat waits again.
    Unconfirmed,
    /// The topic or the partition does not exist here.
    NotFound,
    /// The topic is no mirror.
    NotMirror,
    /// An earlier append is missing. The mirror ends at `next`.
    Behind {
        next: Offset,
    },
    /// A producer's batch overlaps the mirror's end, so the logs differ.
    Overlap {
        next: Offset,
    },
    /// The offsets contradict each other, or a foreign batch belongs to a producer.
    Malformed,
    Declare(DeclareError),
    Alter(AlterError),
    /// The partition may hold records that are newer than its source's lineage. Nothing has changed. Ask the source for
    /// a new lineage.
    StaleLineage,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::SiteStatus(SiteStatus { role, term, .. }) => {
                write!(
                    f,
                    "the vhost has the role {} in term {term} here, which does not allow this step",
                    role.as_str()
                )
            }
            Error::Unsettled => f.write_str("a promotion is under way; try again"),
            Error::Unconfirmed => f.write_str("a shard has not confirmed the change yet; repeat the command"),
            Error::NotFound => f.write_str("the topic or the partition does not exist"),
            Error::NotMirror => f.write_str("the topic exists here and is no mirror; delete it, or leave it out"),
            Error::Behind { next } => write!(f, "records are missing behind offset {next}, where the mirror ends"),
            Error::Overlap { next } => write!(f, "the source's batches do not meet the mirror's end at offset {next}"),
            Error::Malformed => f.write_str("the source has sent malformed offsets or batches"),
            Error::StaleLineage => f.write_str("a partition has changed while the sites were comparing it"),
            Error::Declare(DeclareError::Exists) => f.write_str("a topic with this name or id exists here"),
            Error::Declare(DeclareError::Name(why) | DeclareError::Setting(why))
            | Error::Alter(AlterError::Setting(why)) => f.write_str(why),
            Error::Declare(DeclareError::Full(full)) | Error::Alter(AlterError::Full(full)) => full.fmt(f),
            Error::Declare(error) => write!(f, "the topic cannot be created: {error:?}"),
            Error::Alter(error) => write!(f, "the topic cannot be changed: {error:?}"),
        }
    }
}

impl std::error::Error for Error {}

impl Request {
    pub(super) fn batch_bytes(&self) -> Option<usize> {
        // The frame bytes that an append may need beside its batches: an empty batch or the partition's key-value pair.
        const ROW_BYTES: usize = 96;
        match self {
            Request::Append { appends, .. } => Some(appends.iter().map(|one| ROW_BYTES + one.batches.bytes()).sum()),
            _ => None,
        }
    }
}
