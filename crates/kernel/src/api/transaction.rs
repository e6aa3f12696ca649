// SPDX-License-Identifier: Apache-2.0
//! Transactions: the requests of a transactional id, their answers and their errors.
//!
//! A *transactional id* is a name with a producer id, an epoch and a timeout. A transactional id has at most one open
//! transaction, which spans partitions on any shards, and key-value pairs of coordinators. Source:
//! `docs/internals/transactions.md`.
//!
//! ```text
//! InitProducer -> { Publish with a transactional id | Join | Command::StageInTransaction } ...
//!              -> every reply has come -> End
//! ```
//! An `End` that leaves before those replies can overtake a publish that waits for room.

pub use model::batch::Marker;

use crate::api::error::{Full, TransactionalIdError};
use borsh::{BorshDeserialize, BorshSerialize};
use model::batch::Header;
use model::{ProducerEpoch, ProducerId, TopicId};
use std::sync::Arc;

/// The longest name of a transactional id. Each joined partition stores the name.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The markers and the removals of this many partitions take 1.6 MB, so an `End` fits one frame.
pub const PARTITIONS_MAX: usize = 10_000;
/// A coordinator stages at most this size of key-value pairs for one transaction, including every further pair that the
/// transaction's end can remove. An `End` therefore fits one frame.
pub const STAGED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct ProducerIdAndEpoch {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl ProducerIdAndEpoch {
    pub fn of(header: &Header) -> ProducerIdAndEpoch {
        ProducerIdAndEpoch { id: header.producer_id, epoch: header.producer_epoch }
    }
}

/// The transactional id of a publish or of staged key-value pairs.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct InTransaction {
    pub name: Arc<str>,
    /// The command joins the transaction by itself, and opens the transaction if necessary.
    ///
    /// Such a transactional id must end with `bumps`. Otherwise a delayed command could join the next transaction.
    pub joins: bool,
}

/// A request to the namespace's home shard. Each request but `Abort`, `List` and `Purge` needs the
/// right to write the name.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// Creates a transactional id, or aborts its open transaction and raises its epoch. Answers with the transactional
    /// id's identity, once every partition holds the transactional id's last marker.
    ///
    /// `seen` is the caller's own identity. Such a request fails if a successor has begun, and is safe to repeat.
    InitProducer { name: Arc<str>, timeout_ms: u32, seen: Option<ProducerIdAndEpoch> },
    /// Opens the transaction, and adds partitions by topic and index. Answers once each partition takes batches.
    Join { name: Arc<str>, producer: ProducerIdAndEpoch, partitions: Vec<(TopicId, u32)> },
    /// Decides the open transaction, and is safe to repeat. Answers once the decision is durable.
    ///
    /// With `bumps`, the answer has the identity for the next transaction, whose sequences start at 0.
    End { name: Arc<str>, producer: ProducerIdAndEpoch, marker: Marker, bumps: bool },
    /// Aborts an open transaction as its timeout would. Answers once every partition holds the marker.
    ///
    /// The caller needs the right to alter the namespace, or the right to write the name.
    Abort(Target),
    /// Describes the transactional ids that the caller may describe, sorted by name.
    List(Selection),
    /// Aborts and forgets some of the namespace's transactional ids, and lists them.
    /// An empty list means that none is left.
    ///
    /// The caller needs the right to alter the namespace.
    Purge,
}

/// The transaction that an operator aborts.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Target {
    Name(Arc<str>),
    Producer(ProducerIdAndEpoch),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Selection {
    All,
    Open,
    /// Only this selection lists the joined partitions.
    Named(Vec<Arc<str>>),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    /// The transactional id's identity after the request.
    Done(ProducerIdAndEpoch),
    Listed(Vec<TransactionDescription>),
}

/// The state of a transactional id's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Status {
    /// The transactional id has had no transaction since its `InitProducer`.
    Fresh,
    Open,
    Ended(Marker),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TransactionDescription {
    pub name: Arc<str>,
    pub producer: ProducerIdAndEpoch,
    pub timeout_ms: u32,
    pub status: Status,
    /// Wall-clock time at which the transactional id got its status.
    pub since_ms: u64,
    /// The age of the open transaction by the monotonic clock, or else 0.
    pub open_us: u64,
    pub partition_count: u32,
    /// By topic and index.
    pub partitions: Vec<(TopicId, u32)>,
}

/// Only `LogFailed` and `Unconfirmed` can follow an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TransactionError {
    TransactionalId(TransactionalIdError),
    /// The name is empty, or longer than [`NAME_BYTES_MAX`].
    Name,
    /// A partition does not exist, or the caller may not write that partition's topic.
    NoPartition,
    /// The request had its effect, but another shard has not confirmed that effect in time. A retry waits again.
    Unconfirmed,
    /// The transaction would exceed [`PARTITIONS_MAX`], or the list would exceed its size limit.
    TooLarge,
    Full(Full),
    /// The log has no room now.
    Overloaded,
    StorageFull,
    LogFailed,
    NotOwner,
}

impl From<TransactionalIdError> for TransactionError {
    fn from(error: TransactionalIdError) -> TransactionError {
        TransactionError::TransactionalId(error)
    }
}
