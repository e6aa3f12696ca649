// SPDX-License-Identifier: Apache-2.0
//! The requests of a copy: a link that appends another partition's records to a writable partition.
//!
//! Owns: the requests, their answers, and the preparation of a batch. Must not know: the wire, or who reads the source.
//!
//! ```text
//! source: Read (Committed) -> provenance::may_forward -> the stored batch crosses
//! target: prepare -> Append { from, to } -> one frame { the batch, its copies in bound queues, the position `to` }
//! ```
//! The target keeps one *position* for each source: the first offset that the target has not dealt with. An `Append`
//! succeeds only at that position. A link may therefore pipeline and repeat, and two links may carry the same source.
//!
//! Invariants:
//! 1. Each record of a source is in the target once at most, in the source's order.
//! 2. A refusal moves no position. The record waits at its source, and nothing overtakes that record.

use crate::api::error::PublishError;
use crate::api::origin::Origin;
use crate::api::provenance::{Provenance, SiteTag};
use crate::mirror::MirrorError;
use crate::mirror::ancestry::{Ancestry, HistoryId, Position};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::{self, Batch, BatchError, Header};
use model::planted::{Bug, planted};
use model::{Offset, PartitionId, TopicId};
use std::fmt;

/// A request to the shard of the target partitions. The caller needs the right to write their topics.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// Answers with [`Answer::Appended`] once the position is durable.
    Append(Append),
    /// Answers with [`Answer::Positions`].
    Positions(Vec<(PartitionId, Source)>),
    /// From format 5 on. Answers with [`Answer::Resumed`].
    Resume(Resume),
}

impl Request {
    /// The size for admission control. An append without a batch returns `Some(0)`, so that it queues behind earlier
    /// appends instead of overtaking them.
    pub(super) fn batch_bytes(&self) -> Option<usize> {
        let Request::Append(Append { batch, .. }) = self else { return None };
        Some(batch.as_ref().map_or(0, |batch| batch.bytes().len()))
    }
}

/// A partition whose records are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Source {
    /// The topic's id at its own site, combined with the history. A source without an id takes any constant.
    pub(crate) topic: TopicId,
    pub(crate) index: u32,
}

impl Source {
    /// The records that a partition has written in one history. A link can name a source in no other way.
    pub const fn in_history(topic: TopicId, index: u32, history: HistoryId) -> Source {
        Source { topic: TopicId((u128::from_be_bytes(topic.0) ^ history.0 as u128).to_be_bytes()), index }
    }
}

/// Finds the first record of a source partition that the target lacks, and prepares the appends from there on.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resume {
    /// The target.
    pub partition: PartitionId,
    /// The source's topic, index, ancestry and end.
    pub topic: TopicId,
    pub index: u32,
    pub ancestry: Ancestry,
    pub end: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resumed {
    /// The next append starts at this offset, and names its source with this history.
    pub position: Position,
    /// The records from this offset on need another [`Resume`].
    pub until: Offset,
    /// The target has records of this source that the source itself lacks: it was restored, cloned or promoted.
    pub has_diverged: bool,
}

/// Moves a source's position, and appends the records between both positions.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Append {
    /// The target.
    pub partition: PartitionId,
    pub source: Source,
    /// The position that the caller expects: 0 for a new source, and then the `to` of the previous request.
    pub from: Offset,
    /// The source's offset after the batch, or after the records that the caller leaves out.
    pub to: Offset,
    /// The result of [`prepare`], or any other batch without a producer id. `None` moves only the position.
    pub batch: Option<Batch>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    Appended,
    /// The durable positions, in the order of the request.
    Positions(Vec<Offset>),
    Resumed(Resumed),
}

/// A request had no effect, unless the error is [`MirrorError::LogFailed`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Error {
    /// The source has another position. The link goes on from `stored`.
    Position { stored: Offset },
    /// The target refuses the records, as the target would refuse them from a client.
    Refused(PublishError),
    /// The shard has not looked at the request.
    Shard(MirrorError),
    /// The caller knows no history of the source, but the position has moved on in one. From format 5 on.
    Superseded,
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused = match self {
            Error::Position { stored } => return write!(out, "the target expects offset {stored} of the source"),
            Error::Shard(error) => return error.fmt(out),
            Error::Superseded => {
                return out.write_str(
                    "the target has copied this source in format 5, and cannot continue in format 4. Run `polylog \
                     upgrade finalize` at the source. If that is a mirror, also finalize and connect its primary",
                );
            }
            Error::Refused(refused) => refused,
        };
        match refused {
            PublishError::NotFound => out.write_str("the target topic does not exist"),
            PublishError::Denied => out.write_str("the link's user may not write the target topic. Grant that right"),
            PublishError::TooLarge { bytes_max } => {
                write!(out, "a batch exceeds the target's limit of {bytes_max} bytes. Raise its max.message.bytes")
            }
            PublishError::KeyMissing { .. } => {
                out.write_str("a record has no key, and the target is compacted. Change its cleanup.policy")
            }
            PublishError::Invalid(why) => {
                write!(out, "the target refuses a record: {why}. Register the schema, or relax schema.validation")
            }
            PublishError::Malformed => out.write_str("a batch is malformed. Trim the source behind that batch"),
            PublishError::Full(full) => write!(out, "{full}"),
            PublishError::NotOwner => out.write_str("the target is a mirror. Point the link at the home site"),
            _ => out.write_str("the target takes no records now"),
        }
    }
}

/// Turns one batch that the site `sender` has stored into the batch of an [`Append`] at the position `from`.
///
/// The batch loses its producer and its transaction, keeps its origin, and gets its provenance. A spill at the source
/// can pack records that were copied already into one batch with later records, so the records before `from` are left
/// out. Returns `None` if no record is left.
///
/// # Errors
/// `stored` is not exactly one sound batch.
pub fn prepare(stored: &Bytes, from: Offset, sender: SiteTag) -> Result<Option<Batch>, BatchError> {
    let header = Header::read(stored).ok_or(BatchError::Length)?;
    let from = if planted(Bug::PackedBatchCopiedWhole) { Offset(0) } else { from };
    batch::dense_from(stored, from, Provenance::after_hop(&header, sender).numbering(Origin::of_stored(&header)))
}
