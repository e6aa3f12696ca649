// SPDX-License-Identifier: Apache-2.0
//! One small error enum per operation. Every variant maps to a wire code in each head's `errors.rs`, exhaustively.

use crate::api::check::{Rejection, Violation};
use crate::auth::quotas::Party;
use borsh::{BorshDeserialize, BorshSerialize};
use model::batch::RuleError;
use model::storage::StorageError;
use model::{Corrupt, ErrorKind, LeaderEpoch, Offset};
use std::fmt;

/// The bound that refuses a new or larger object. Only a deletion or a higher bound helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Full {
    /// The node's memory for declared objects.
    Memory,
    /// A namespace's or a user's quota of queues.
    Queues { party: Party, max: u64 },
    /// A namespace's or a user's quota of declared memory.
    Bytes { party: Party, max: u64 },
    /// A namespace's or a user's share of a bound (`limits/capacity.rs`).
    Share { party: Party },
    /// A head's bound on one kind of state.
    Limit,
    /// A namespace's quota of stored records.
    Stored { max: u64 },
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Full::Memory => f.write_str("the memory for declared objects is full (memory.declared_bytes_max)"),
            Full::Queues { party, max } => write!(f, "the {party} has reached its quota of {max} queues"),
            Full::Bytes { party, max } => {
                write!(f, "the {party} has reached its quota of {max} bytes of declared objects")
            }
            Full::Share { party } => write!(f, "the {party} has reached its share of the node's memory"),
            Full::Limit => f.write_str("the node has reached its limit for this kind of state"),
            Full::Stored { max } => write!(f, "the namespace has reached its quota of {max} stored bytes"),
        }
    }
}

/// The client's leader epoch differs from the partition's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum EpochMismatch {
    /// The client is behind: it must learn the new epoch first.
    Older { current: LeaderEpoch },
    /// The client is ahead of this shard.
    Newer { current: LeaderEpoch },
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PublishError {
    /// The partition does not exist.
    NotFound,
    Denied,
    Epoch(EpochMismatch),
    /// The batch exceeds the topic's size limit.
    TooLarge {
        bytes_max: u32,
    },
    /// The batch's sequence number does not follow the producer's last batch.
    OutOfSequence {
        expected: i32,
    },
    /// The batch is a duplicate from before the dedupe window: it is in the log, but its offset is unknown.
    DuplicateForgotten,
    /// The producer has a newer epoch.
    ProducerFenced,
    /// The topic is compacted. The head must check that every record has a key and then retry.
    KeysUnknown,
    /// The topic is compacted, and these records have no key.
    KeyMissing {
        records: Box<[i32]>,
    },
    /// The compressed records are damaged, or do not match their header.
    Malformed,
    /// [`crate::api::command::Condition::Stored`] was set, but the batch is not in the log.
    NotStored,
    /// No transaction is open on this partition.
    NotInTransaction,
    /// No writer has the publish's name together with the batch's producer id.
    UnknownTransactionalId,
    /// A bound is reached, and nothing was appended. Retry after the given time.
    Overloaded {
        retry_after_ms: u32,
    },
    /// The namespace has reached its quota of stored bytes, and nothing was appended.
    Full(Full),
    /// Storage is full, and nothing was appended. Reads still work.
    StorageFull,
    /// The WAL has failed. The batch may or may not be stored.
    LogFailed,
    /// The partition's shard is not on this node.
    NotOwner,
    /// The topic's check has refused records, and nothing was appended.
    Invalid(Box<Rejection>),
    /// A bound queue is full and rejects publishes, so nothing was appended. A retry may succeed. Needs format 5.
    QueueFull,
    /// A record's timestamp is too far from the broker's clock, and nothing was appended. Needs format 5.
    Timestamp {
        timestamp_ms: i64,
    },
}

impl From<RuleError> for PublishError {
    fn from(error: RuleError) -> PublishError {
        match error {
            RuleError::KeyMissing { records } => PublishError::KeyMissing { records },
            RuleError::Timestamp { timestamp_ms } => PublishError::Timestamp { timestamp_ms },
            RuleError::RecordTooLarge { index, bytes, bytes_max } => {
                let reason = format!("the record decompresses to {bytes} bytes, and the topic's limit is {bytes_max}");
                let violation = Violation { index: index as u32, reason: reason.into() };
                PublishError::Invalid(Rejection::new([violation].into()))
            }
        }
    }
}

impl PublishError {
    /// The words for [`PublishError::QueueFull`] in every protocol.
    pub const QUEUE_FULL: &str = "a queue that is bound to the topic is full, and nothing was stored";
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ReadError {
    NotFound,
    Denied,
    Epoch(EpochMismatch),
    /// The offset is before the start or beyond the end.
    OutOfRange {
        start: Offset,
        high: Offset,
    },
    /// The stored bytes at this offset are damaged. Other offsets are unaffected.
    Corrupt(Corrupt),
    /// The read from storage failed.
    Storage,
    /// The partition's shard is not on this node.
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum LocateError {
    NotFound,
    Denied,
    Epoch(EpochMismatch),
    Corrupt(Corrupt),
    Storage,
    /// The partition's shard is not on this node.
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TrimError {
    NotFound,
    Denied,
    /// The offset is beyond the high watermark.
    OutOfRange {
        high: Offset,
    },
    LogFailed,
    /// The partition's shard is not on this node.
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DeclareError {
    Denied,
    Exists,
    Full(Full),
    /// Empty, too long, `.`, `..`, or a character outside `[A-Za-z0-9._-]`.
    Name(#[borsh(deserialize_with = "violation::read")] &'static str),
    /// The count is zero or exceeds `max`.
    PartitionCount {
        max: u32,
    },
    /// A setting has an invalid value.
    Setting(#[borsh(deserialize_with = "violation::read")] &'static str),
    Overloaded {
        retry_after_ms: u32,
    },
    StorageFull,
    LogFailed,
    /// Sent to a shard that is not the namespace's home shard.
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum AlterError {
    NotFound,
    Denied,
    /// The topic has changed since the caller read it. Read the topic again and retry.
    Changed,
    Full(Full),
    /// The count is below the current count; partitions cannot be removed.
    Fewer {
        current: u32,
    },
    /// The count exceeds `max`.
    PartitionCount {
        max: u32,
    },
    /// A setting has an invalid value.
    Setting(#[borsh(deserialize_with = "violation::read")] &'static str),
    Overloaded {
        retry_after_ms: u32,
    },
    StorageFull,
    LogFailed,
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DescribeError {
    NotFound,
    Denied,
    LogFailed,
    /// The partition's shard is not on this node.
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DeleteError {
    NotFound,
    Denied,
    LogFailed,
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ProducerError {
    Denied,
    Overloaded { retry_after_ms: u32 },
    StorageFull,
    LogFailed,
    NotOwner,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum CoordinatorError {
    Denied,
    /// This shard hosts no coordinator with that number.
    NotFound,
    /// The writer of a [`crate::Command::StageInTransaction`] has no such transaction, so the coordinator was not
    /// called.
    TransactionalId(TransactionalIdError),
    /// The decision exceeds [`crate::api::coordinator::DECISION_BYTES_MAX`].
    TooLarge,
    /// The caller has no room for the decision, which had no effect.
    Full(Full),
    /// The WAL is full, so the coordinator was not called. Retry after the given time.
    Overloaded {
        retry_after_ms: u32,
    },
    /// Storage and the WAL are full, so the coordinator was not called.
    StorageFull,
    LogFailed,
    /// The coordinator runs on another shard or node.
    NotOwner,
    /// A check has refused the request's [`crate::api::coordinator::Intent`], so the coordinator was not called.
    Invalid(Box<Rejection>),
}

/// The reason why a writer may not use its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TransactionalIdError {
    /// The caller may not write the writer's name.
    Denied,
    /// No writer has this name, or the writer has another producer id.
    Unknown,
    /// The writer has another epoch: a successor has begun, or the transaction was aborted for the writer.
    Fenced,
    /// No transaction is open, or the last transaction has the other outcome.
    NotOpen,
    /// The request may be a delayed copy from an abandoned connection. The same connection's retry passes.
    Challenged,
}

impl PublishError {
    /// Classifies the error by who must act.
    pub fn kind(&self) -> ErrorKind {
        match self {
            PublishError::NotFound => ErrorKind::NotFound,
            PublishError::Denied => ErrorKind::Denied,
            PublishError::Epoch(_) | PublishError::ProducerFenced => ErrorKind::Fenced,
            PublishError::TooLarge { .. }
            | PublishError::OutOfSequence { .. }
            | PublishError::DuplicateForgotten
            | PublishError::KeyMissing { .. }
            | PublishError::Malformed
            | PublishError::Timestamp { .. }
            | PublishError::Invalid(_)
            | PublishError::NotStored
            | PublishError::UnknownTransactionalId
            | PublishError::NotInTransaction => ErrorKind::Invalid,
            PublishError::Overloaded { .. }
            | PublishError::QueueFull
            | PublishError::KeysUnknown
            | PublishError::NotOwner => ErrorKind::Unavailable,
            PublishError::Full(_) | PublishError::StorageFull | PublishError::LogFailed => ErrorKind::Storage,
        }
    }
}

/// The reason why a shard cannot open. Every variant but `Storage` names a file that the operator can inspect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenError {
    Corrupt(Corrupt),
    /// A newer version wrote the file, using this unknown feature.
    Newer {
        name: String,
        feature: String,
    },
    Storage(StorageError),
}

/// The reasons for refusing a topic's name or settings.
pub(crate) mod violation {
    use borsh::BorshDeserialize;
    use std::io;

    pub const ID_ZERO: &str = "the topic id must not be zero";
    pub const NAME_EMPTY: &str = "the topic name must not be empty";
    pub const NAME_DOTS: &str = "a topic name is not \".\" or \"..\"";
    pub const NAME_LONG: &str = "a topic name has at most 255 bytes";
    pub const NAME_CONTROL: &str = "a topic name has no control characters";
    pub const NAME_RESERVED: &str = "the name __consumer_offsets belongs to the view of committed offsets";
    pub const BATCH_LARGE: &str = "the batch size limit must not exceed 16 MiB";
    pub const SETTINGS_LARGE: &str = "the topic's settings exceed 64 KiB";
    pub const MIRROR: &str =
        "only an import makes or changes a mirror topic; end the import with `polylog link switch`";
    pub const POOL_DENIED: &str = "only an administrator may set, change or remove placement.pool";
    pub const POOL_UNKNOWN: &str =
        "no shard belongs to the pool in placement.pool. Run `polylog shard add N --pool NAME` first";
    pub const POOL_OF_STREAM: &str = "a stream stays beside the queues of its vhost, and cannot use another pool";
    pub const POOL_FORMAT: &str =
        "placement.pool needs format 4. Upgrade every node, and then run `polylog upgrade finalize`";
    pub const ACK_IN_BUCKET: &str =
        "polylog.ack=written needs a log on a local disk; in a cluster, every take-over would lose records";
    pub const ACK_FORMAT: &str =
        "polylog.ack=written needs format 4. Upgrade every node, and then run `polylog upgrade finalize`";
    const ALL: [&str; 15] = [
        ACK_IN_BUCKET,
        ACK_FORMAT,
        MIRROR,
        ID_ZERO,
        NAME_EMPTY,
        NAME_DOTS,
        NAME_LONG,
        NAME_CONTROL,
        NAME_RESERVED,
        BATCH_LARGE,
        SETTINGS_LARGE,
        POOL_DENIED,
        POOL_UNKNOWN,
        POOL_OF_STREAM,
        POOL_FORMAT,
    ];

    /// Decodes the reason for which another node has refused a name or a setting.
    pub(super) fn read(reader: &mut impl io::Read) -> io::Result<&'static str> {
        let text = String::deserialize_reader(reader)?;
        Ok(ALL.into_iter().find(|violation| *violation == text).unwrap_or("the topic's name or settings are invalid"))
    }
}
