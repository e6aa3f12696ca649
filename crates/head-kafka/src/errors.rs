// SPDX-License-Identifier: Apache-2.0
//! Maps kernel errors to Kafka error codes. The matches are exhaustive, so a new kernel error must get a code.
//!
//! A known outcome is never UNKNOWN_SERVER_ERROR. A definite but transient failure gets a retriable code. An uncertain
//! outcome gets REQUEST_TIMED_OUT, the only code that clients read as "possibly done". Among equivalent codes, the one
//! with the clearest message wins.

use crate::map::Refusal;
use crate::wire::{ApiKey, ErrorCode};
use kernel::api::error::{
    AlterError, CoordinatorError, DeclareError, DeleteError, DescribeError, EpochMismatch, LocateError, ProducerError,
    PublishError, ReadError, TransactionalIdError, TrimError,
};
use kernel::api::lease::{LeaseError, ReceiptError};
use kernel::api::transaction::TransactionError;
use model::batch::BatchError;

fn epoch(mismatch: &EpochMismatch) -> ErrorCode {
    match mismatch {
        EpochMismatch::Older { .. } => ErrorCode::FencedLeaderEpoch,
        EpochMismatch::Newer { .. } => ErrorCode::UnknownLeaderEpoch,
    }
}

/// The setting behind an error code that means a limit. The kernel logs its own limits, with the topic's name.
pub fn deciding_setting(key: ApiKey, error_code: i16) -> Option<&'static str> {
    let is = |code: ErrorCode| code.number() == error_code;
    match key {
        ApiKey::JoinGroup | ApiKey::ShareGroupHeartbeat if is(ErrorCode::GroupMaxSizeReached) => {
            Some("kafka.group_members_max")
        }
        ApiKey::JoinGroup if is(ErrorCode::InvalidSessionTimeout) => Some("kafka.group_session_timeout_ms_min or _max"),
        ApiKey::JoinGroup | ApiKey::SyncGroup if is(ErrorCode::MessageTooLarge) => Some("size of a group member"),
        ApiKey::InitProducerId if is(ErrorCode::InvalidTransactionTimeout) => Some("kafka.transaction_timeout_ms_max"),
        ApiKey::TxnOffsetCommit if is(ErrorCode::InvalidCommitOffsetSize) => Some("size of a transaction's offsets"),
        ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit if is(ErrorCode::OffsetMetadataTooLarge) => {
            Some("kafka.offset_metadata_bytes_max")
        }
        ApiKey::OffsetCommit if is(ErrorCode::InvalidCommitOffsetSize) => Some("size of a group's offsets"),
        _ => None,
    }
}

/// Produce.
pub fn publish(error: &PublishError) -> ErrorCode {
    match error {
        PublishError::NotFound => ErrorCode::UnknownTopicOrPartition,
        PublishError::NotOwner => ErrorCode::NotLeaderOrFollower,
        PublishError::Denied => ErrorCode::TopicAuthorizationFailed,
        PublishError::Epoch(mismatch) => epoch(mismatch),
        PublishError::TooLarge { .. } => ErrorCode::MessageTooLarge,
        PublishError::OutOfSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        // Clients correctly treat this code as success without an offset.
        PublishError::DuplicateForgotten => ErrorCode::DuplicateSequenceNumber,
        PublishError::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        // The topic just became compacted. The client retries, and by then the head checks the keys.
        PublishError::KeysUnknown => ErrorCode::NotLeaderOrFollower,
        PublishError::KeyMissing { .. } | PublishError::Malformed | PublishError::Invalid(_) => {
            ErrorCode::InvalidRecord
        }
        PublishError::Timestamp { .. } => ErrorCode::InvalidTimestamp,
        // The verb replaces this code with its own reason for the rejection.
        PublishError::NotStored => ErrorCode::InvalidRecord,
        PublishError::NotInTransaction => ErrorCode::InvalidTxnState,
        PublishError::UnknownTransactionalId => ErrorCode::InvalidProducerIdMapping,
        // Every client retries this code as "not appended". The response's throttle time sets the backoff.
        PublishError::Overloaded { .. } | PublishError::QueueFull => ErrorCode::NotEnoughReplicas,
        // Clients give up at once and show the text. A retry would only hide the quota behind a timeout.
        PublishError::Full(_) => ErrorCode::PolicyViolation,
        PublishError::StorageFull => ErrorCode::KafkaStorageError,
        PublishError::LogFailed => ErrorCode::RequestTimedOut,
    }
}

/// Fetch.
pub fn read(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::NotFound => ErrorCode::UnknownTopicOrPartition,
        ReadError::NotOwner => ErrorCode::NotLeaderOrFollower,
        ReadError::Denied => ErrorCode::TopicAuthorizationFailed,
        ReadError::Epoch(mismatch) => epoch(mismatch),
        ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        // Consumers silently retry KAFKA_STORAGE_ERROR forever, whereas this code reaches the application.
        ReadError::Corrupt(_) => ErrorCode::CorruptMessage,
        ReadError::Storage => ErrorCode::KafkaStorageError,
    }
}

/// Reports UNKNOWN_TOPIC_ID for a topic that was requested by id and deleted after the catalog lookup.
pub fn by_id(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition => ErrorCode::UnknownTopicId,
        other => other,
    }
}

/// ListOffsets.
pub fn locate(error: &LocateError) -> ErrorCode {
    match error {
        LocateError::NotFound => ErrorCode::UnknownTopicOrPartition,
        LocateError::NotOwner => ErrorCode::NotLeaderOrFollower,
        LocateError::Denied => ErrorCode::TopicAuthorizationFailed,
        LocateError::Epoch(mismatch) => epoch(mismatch),
        LocateError::Corrupt(_) => ErrorCode::CorruptMessage,
        LocateError::Storage => ErrorCode::KafkaStorageError,
    }
}

/// CreateTopics.
pub fn declare(error: &DeclareError) -> ErrorCode {
    match error {
        DeclareError::Denied => ErrorCode::TopicAuthorizationFailed,
        DeclareError::Exists => ErrorCode::TopicAlreadyExists,
        DeclareError::Name(_) => ErrorCode::InvalidTopicException,
        DeclareError::PartitionCount { .. } => ErrorCode::InvalidPartitions,
        DeclareError::Setting(_) => ErrorCode::InvalidConfig,
        DeclareError::Overloaded { .. } => ErrorCode::ThrottlingQuotaExceeded,
        DeclareError::Full(_) => ErrorCode::PolicyViolation,
        DeclareError::StorageFull => ErrorCode::KafkaStorageError,
        DeclareError::LogFailed => ErrorCode::RequestTimedOut,
        DeclareError::NotOwner => ErrorCode::NotController,
    }
}

/// Auto-creation through Metadata. Transient errors become LEADER_NOT_AVAILABLE, which every client retries.
pub fn auto_create(error: &DeclareError) -> ErrorCode {
    match error {
        DeclareError::Exists | DeclareError::Overloaded { .. } | DeclareError::LogFailed | DeclareError::NotOwner => {
            ErrorCode::LeaderNotAvailable
        }
        DeclareError::Denied
        | DeclareError::Name(_)
        | DeclareError::Full(_)
        | DeclareError::PartitionCount { .. }
        | DeclareError::Setting(_)
        | DeclareError::StorageFull => declare(error),
    }
}

/// CreatePartitions, AlterConfigs, IncrementalAlterConfigs.
pub fn alter(error: &AlterError) -> ErrorCode {
    match error {
        AlterError::NotFound => ErrorCode::UnknownTopicOrPartition,
        AlterError::Denied => ErrorCode::TopicAuthorizationFailed,
        // The verb has used up its own retries; the client may try again.
        AlterError::Changed => ErrorCode::RequestTimedOut,
        AlterError::Fewer { .. } | AlterError::PartitionCount { .. } => ErrorCode::InvalidPartitions,
        AlterError::Setting(_) => ErrorCode::InvalidConfig,
        AlterError::Overloaded { .. } => ErrorCode::ThrottlingQuotaExceeded,
        AlterError::Full(_) => ErrorCode::PolicyViolation,
        AlterError::StorageFull => ErrorCode::KafkaStorageError,
        AlterError::LogFailed => ErrorCode::RequestTimedOut,
        AlterError::NotOwner => ErrorCode::NotController,
    }
}

/// DeleteRecords.
pub fn trim(error: &TrimError) -> ErrorCode {
    match error {
        TrimError::NotFound => ErrorCode::UnknownTopicOrPartition,
        TrimError::NotOwner => ErrorCode::NotLeaderOrFollower,
        TrimError::Denied => ErrorCode::TopicAuthorizationFailed,
        TrimError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        TrimError::LogFailed => ErrorCode::RequestTimedOut,
    }
}

/// DescribeLogDirs, DescribeProducers.
pub fn describe(error: &DescribeError) -> ErrorCode {
    match error {
        DescribeError::NotFound => ErrorCode::UnknownTopicOrPartition,
        DescribeError::NotOwner => ErrorCode::NotLeaderOrFollower,
        DescribeError::Denied => ErrorCode::TopicAuthorizationFailed,
        DescribeError::LogFailed => ErrorCode::KafkaStorageError,
    }
}

/// Broker and group configs.
pub fn configs(error: &CoordinatorError) -> ErrorCode {
    match error {
        CoordinatorError::Denied | CoordinatorError::TransactionalId(_) => ErrorCode::ClusterAuthorizationFailed,
        CoordinatorError::NotFound => ErrorCode::CoordinatorNotAvailable,
        CoordinatorError::NotOwner => ErrorCode::NotController,
        CoordinatorError::TooLarge | CoordinatorError::Full(_) | CoordinatorError::Invalid(_) => {
            ErrorCode::PolicyViolation
        }
        CoordinatorError::Overloaded { .. } => ErrorCode::ThrottlingQuotaExceeded,
        CoordinatorError::StorageFull => ErrorCode::KafkaStorageError,
        CoordinatorError::LogFailed => ErrorCode::RequestTimedOut,
    }
}

/// DeleteTopics.
pub fn delete(error: &DeleteError) -> ErrorCode {
    match error {
        DeleteError::NotFound => ErrorCode::UnknownTopicOrPartition,
        DeleteError::Denied => ErrorCode::TopicAuthorizationFailed,
        DeleteError::LogFailed => ErrorCode::RequestTimedOut,
        DeleteError::NotOwner => ErrorCode::NotController,
    }
}

/// InitProducerId. Clients retry every code but the first.
pub fn producer(error: &ProducerError) -> ErrorCode {
    match error {
        ProducerError::Denied => ErrorCode::ClusterAuthorizationFailed,
        ProducerError::Overloaded { .. } => ErrorCode::CoordinatorLoadInProgress,
        ProducerError::StorageFull => ErrorCode::KafkaStorageError,
        // Some clients retry only the coordinator's codes. An id that was issued in doubt is merely wasted.
        ProducerError::LogFailed | ProducerError::NotOwner => ErrorCode::CoordinatorLoadInProgress,
    }
}

/// Group requests. After COORDINATOR_NOT_AVAILABLE or NOT_COORDINATOR, clients rediscover the coordinator and retry.
/// Most clients treat REQUEST_TIMED_OUT as fatal here.
pub fn coordinator(error: &CoordinatorError) -> ErrorCode {
    match error {
        CoordinatorError::Denied => ErrorCode::GroupAuthorizationFailed,
        // In TxnOffsetCommit, only these two codes are known to every client.
        CoordinatorError::TransactionalId(TransactionalIdError::Challenged) => ErrorCode::CoordinatorLoadInProgress,
        CoordinatorError::TransactionalId(error) => fenced_in(writer(*error), false),
        CoordinatorError::NotFound | CoordinatorError::NotOwner => ErrorCode::NotCoordinator,
        CoordinatorError::TooLarge => ErrorCode::MessageTooLarge,
        CoordinatorError::Invalid(_) => ErrorCode::InvalidRecord,
        // Clients simply back off and retry.
        CoordinatorError::Overloaded { .. } => ErrorCode::CoordinatorLoadInProgress,
        CoordinatorError::StorageFull | CoordinatorError::Full(_) => ErrorCode::CoordinatorNotAvailable,
        // The outcome is uncertain, but group requests are idempotent.
        CoordinatorError::LogFailed => ErrorCode::CoordinatorNotAvailable,
    }
}

/// OffsetCommit.
pub fn commit(error: &CoordinatorError) -> ErrorCode {
    match error {
        CoordinatorError::TooLarge | CoordinatorError::Full(_) => ErrorCode::InvalidCommitOffsetSize,
        CoordinatorError::Denied
        | CoordinatorError::Invalid(_)
        | CoordinatorError::TransactionalId(_)
        | CoordinatorError::NotFound
        | CoordinatorError::NotOwner
        | CoordinatorError::Overloaded { .. }
        | CoordinatorError::StorageFull
        | CoordinatorError::LogFailed => coordinator(error),
    }
}

/// The poll of a ShareFetch. Java's client fails for good on a partition's code that Fetch does not use.
pub fn share_fetch(error: &LeaseError) -> Refusal {
    match error {
        LeaseError::NotFound => Refusal::new(ErrorCode::UnknownTopicId, ""),
        LeaseError::Denied => Refusal::new(ErrorCode::TopicAuthorizationFailed, ""),
        LeaseError::NotOwner | LeaseError::LogFailed => Refusal::new(ErrorCode::NotLeaderOrFollower, ""),
        LeaseError::Full(full) => Refusal::new(ErrorCode::KafkaStorageError, full.to_string()),
        LeaseError::Overloaded => {
            Refusal::new(ErrorCode::KafkaStorageError, "The broker is busy, or its disk is full.")
        }
        LeaseError::Unreadable => {
            Refusal::new(ErrorCode::KafkaStorageError, "A partition's next record is unreadable.")
        }
        // The verb checks the group's id and the number of items.
        LeaseError::Invalid | LeaseError::Unsupported | LeaseError::HasConsumers => {
            Refusal::new(ErrorCode::InvalidRequest, "")
        }
    }
}

/// The acknowledgements of one partition.
pub fn acknowledge(error: &LeaseError) -> Refusal {
    match error {
        LeaseError::LogFailed => Refusal::new(ErrorCode::RequestTimedOut, ""),
        // No member holds more records than one command can name.
        LeaseError::Invalid => receipt(ReceiptError::Stale),
        LeaseError::NotFound
        | LeaseError::Denied
        | LeaseError::NotOwner
        | LeaseError::Full(_)
        | LeaseError::Overloaded
        | LeaseError::Unreadable
        | LeaseError::HasConsumers
        | LeaseError::Unsupported => share_fetch(error),
    }
}

/// The acknowledged records of one partition.
///
/// Locks can end while a rejected record waits for a slow read, after the records before it have counted.
/// INVALID_RECORD_STATE would then tell the consumer that all of them come again.
pub fn receipts(results: &[Result<(), ReceiptError>]) -> Result<(), Refusal> {
    match results.iter().find_map(|result| result.err()) {
        None => Ok(()),
        Some(_) if results.iter().any(Result::is_ok) => {
            Err(Refusal::new(ErrorCode::KafkaStorageError, "The storage was slow, and only some records have counted."))
        }
        Some(error) => Err(receipt(error)),
    }
}

/// One acknowledged record.
pub fn receipt(error: ReceiptError) -> Refusal {
    match error {
        ReceiptError::Stale | ReceiptError::Settled => {
            Refusal::new(ErrorCode::InvalidRecordState, "The lock of a record has ended.")
        }
        ReceiptError::Unavailable => {
            Refusal::new(ErrorCode::KafkaStorageError, "A record's dead letter or renewal cannot be stored now.")
        }
    }
}

/// The offsets of a share group. Admin clients retry the coordinator's codes.
pub fn share_offsets(error: &LeaseError) -> Refusal {
    match error {
        LeaseError::NotFound => Refusal::new(ErrorCode::UnknownTopicOrPartition, ""),
        LeaseError::Denied => Refusal::new(ErrorCode::TopicAuthorizationFailed, ""),
        LeaseError::Full(full) => Refusal::new(ErrorCode::PolicyViolation, full.to_string()),
        LeaseError::Invalid | LeaseError::Unsupported | LeaseError::HasConsumers => {
            Refusal::new(ErrorCode::InvalidGroupId, "")
        }
        LeaseError::NotOwner | LeaseError::LogFailed | LeaseError::Overloaded | LeaseError::Unreadable => {
            Refusal::new(ErrorCode::CoordinatorLoadInProgress, "")
        }
    }
}

fn writer(error: TransactionalIdError) -> ErrorCode {
    match error {
        TransactionalIdError::Denied => ErrorCode::TransactionalIdAuthorizationFailed,
        TransactionalIdError::Unknown => ErrorCode::InvalidProducerIdMapping,
        TransactionalIdError::Fenced => ErrorCode::ProducerFenced,
        TransactionalIdError::NotOpen => ErrorCode::InvalidTxnState,
        TransactionalIdError::Challenged => ErrorCode::ConcurrentTransactions,
    }
}

pub fn transaction(error: &TransactionError) -> ErrorCode {
    match error {
        TransactionError::TransactionalId(error) => writer(*error),
        TransactionError::Name => ErrorCode::InvalidRequest,
        TransactionError::NoPartition => ErrorCode::UnknownTopicOrPartition,
        TransactionError::TooLarge | TransactionError::Full(_) => ErrorCode::PolicyViolation,
        // Clients retry this code at once, on the same connection.
        TransactionError::Unconfirmed | TransactionError::Overloaded => ErrorCode::ConcurrentTransactions,
        // The outcome may be in doubt, but every request is safe to repeat.
        TransactionError::StorageFull | TransactionError::LogFailed => ErrorCode::CoordinatorNotAvailable,
        TransactionError::NotOwner => ErrorCode::NotCoordinator,
    }
}

/// The code for WriteTxnMarkers, which tools send to a partition's leader.
pub fn abort(error: &TransactionError) -> ErrorCode {
    match transaction(error) {
        ErrorCode::TransactionalIdAuthorizationFailed => ErrorCode::ClusterAuthorizationFailed,
        ErrorCode::ConcurrentTransactions | ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator => {
            ErrorCode::NotLeaderOrFollower
        }
        code => fenced_in(code, false),
    }
}

/// Older versions of a request know PRODUCER_FENCED as INVALID_PRODUCER_EPOCH (KIP-588).
pub fn fenced_in(code: ErrorCode, knows_fenced: bool) -> ErrorCode {
    if code == ErrorCode::ProducerFenced && !knows_fenced { ErrorCode::InvalidProducerEpoch } else { code }
}

/// A batch that failed validation in the head.
pub fn batch(error: &BatchError) -> ErrorCode {
    match error {
        BatchError::Length | BatchError::Crc => ErrorCode::CorruptMessage,
        BatchError::TooLarge { .. } | BatchError::InflatedTooLarge => ErrorCode::MessageTooLarge,
        // The lowest three bits select the codec; values 5 to 7 are undefined.
        BatchError::Attributes(attributes) if attributes & 7 > 4 => ErrorCode::UnsupportedCompressionType,
        // Includes message sets (magic 0 and 1), as in Apache Kafka 4.
        BatchError::Empty
        | BatchError::Magic(_)
        | BatchError::Attributes(_)
        | BatchError::Count
        | BatchError::Sequence
        | BatchError::Compressed
        | BatchError::Record => ErrorCode::InvalidRecord,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Corrupt, LeaderEpoch, Offset};

    const EPOCH: LeaderEpoch = LeaderEpoch(3);

    fn corrupt() -> Corrupt {
        Corrupt { name: "seg/00/00000000-00000001".into(), at: 4096, why: "checksum".into() }
    }

    #[test]
    fn every_publish_error_has_its_code() {
        let numbers = [
            (PublishError::NotFound, 3),
            (PublishError::NotOwner, 6),
            (PublishError::Denied, 29),
            (PublishError::Epoch(EpochMismatch::Older { current: EPOCH }), 74),
            (PublishError::Epoch(EpochMismatch::Newer { current: EPOCH }), 75),
            (PublishError::TooLarge { bytes_max: 1 }, 10),
            (PublishError::OutOfSequence { expected: 1 }, 45),
            (PublishError::DuplicateForgotten, 46),
            (PublishError::ProducerFenced, 47),
            (PublishError::KeysUnknown, 6),
            (PublishError::KeyMissing { records: Box::new([1]) }, 87),
            (PublishError::Malformed, 87),
            (PublishError::Timestamp { timestamp_ms: 1 }, 32),
            (PublishError::NotStored, 87),
            (PublishError::NotInTransaction, 48),
            (PublishError::Overloaded { retry_after_ms: 1 }, 19),
            (PublishError::StorageFull, 56),
            (PublishError::LogFailed, 7),
        ];
        for (error, number) in numbers {
            assert_eq!(publish(&error).number(), number, "{error:?}");
        }
    }

    #[test]
    fn every_read_and_locate_error_has_its_code() {
        let reads = [
            (ReadError::NotFound, 3),
            (ReadError::NotOwner, 6),
            (ReadError::Denied, 29),
            (ReadError::Epoch(EpochMismatch::Older { current: EPOCH }), 74),
            (ReadError::Epoch(EpochMismatch::Newer { current: EPOCH }), 75),
            (ReadError::OutOfRange { start: Offset(1), high: Offset(2) }, 1),
            (ReadError::Corrupt(corrupt()), 2),
            (ReadError::Storage, 56),
        ];
        for (error, number) in reads {
            assert_eq!(read(&error).number(), number, "{error:?}");
        }
        let locates = [
            (LocateError::NotFound, 3),
            (LocateError::NotOwner, 6),
            (LocateError::Denied, 29),
            (LocateError::Epoch(EpochMismatch::Older { current: EPOCH }), 74),
            (LocateError::Epoch(EpochMismatch::Newer { current: EPOCH }), 75),
            (LocateError::Corrupt(corrupt()), 2),
            (LocateError::Storage, 56),
        ];
        for (error, number) in locates {
            assert_eq!(locate(&error).number(), number, "{error:?}");
        }
    }

    #[test]
    fn every_error_about_names_has_its_code() {
        let declares = [
            (DeclareError::Denied, 29, 29),
            (DeclareError::Exists, 36, 5),
            (DeclareError::Name("bad"), 17, 17),
            (DeclareError::PartitionCount { max: 1 }, 37, 37),
            (DeclareError::Setting("bad"), 40, 40),
            (DeclareError::Overloaded { retry_after_ms: 1 }, 89, 5),
            (DeclareError::StorageFull, 56, 56),
            (DeclareError::LogFailed, 7, 5),
            (DeclareError::NotOwner, 41, 5),
        ];
        for (error, made, asked) in declares {
            assert_eq!((declare(&error).number(), auto_create(&error).number()), (made, asked), "{error:?}");
        }
        let deletes = [
            (DeleteError::NotFound, 3),
            (DeleteError::Denied, 29),
            (DeleteError::LogFailed, 7),
            (DeleteError::NotOwner, 41),
        ];
        for (error, number) in deletes {
            assert_eq!(delete(&error).number(), number, "{error:?}");
        }
        let alters = [
            (AlterError::NotFound, 3),
            (AlterError::Denied, 29),
            (AlterError::Changed, 7),
            (AlterError::Fewer { current: 2 }, 37),
            (AlterError::PartitionCount { max: 1 }, 37),
            (AlterError::Setting("bad"), 40),
            (AlterError::Overloaded { retry_after_ms: 1 }, 89),
            (AlterError::StorageFull, 56),
            (AlterError::LogFailed, 7),
            (AlterError::NotOwner, 41),
        ];
        for (error, number) in alters {
            assert_eq!(alter(&error).number(), number, "{error:?}");
        }
        let trims = [
            (TrimError::NotFound, 3),
            (TrimError::NotOwner, 6),
            (TrimError::Denied, 29),
            (TrimError::OutOfRange { high: Offset(1) }, 1),
            (TrimError::LogFailed, 7),
        ];
        for (error, number) in trims {
            assert_eq!(trim(&error).number(), number, "{error:?}");
        }
        let describes = [
            (DescribeError::NotFound, 3),
            (DescribeError::NotOwner, 6),
            (DescribeError::Denied, 29),
            (DescribeError::LogFailed, 56),
        ];
        for (error, number) in describes {
            assert_eq!(describe(&error).number(), number, "{error:?}");
        }
        let settings = [
            (CoordinatorError::Denied, 31),
            (CoordinatorError::NotFound, 15),
            (CoordinatorError::NotOwner, 41),
            (CoordinatorError::TooLarge, 44),
            (CoordinatorError::Overloaded { retry_after_ms: 1 }, 89),
            (CoordinatorError::StorageFull, 56),
            (CoordinatorError::LogFailed, 7),
        ];
        for (error, number) in settings {
            assert_eq!(configs(&error).number(), number, "{error:?}");
        }
        let producers = [
            (ProducerError::Denied, 31),
            (ProducerError::Overloaded { retry_after_ms: 1 }, 14),
            (ProducerError::StorageFull, 56),
            (ProducerError::LogFailed, 14),
            (ProducerError::NotOwner, 14),
        ];
        for (error, number) in producers {
            assert_eq!(producer(&error).number(), number, "{error:?}");
        }
        let coordinators = [
            (CoordinatorError::Denied, 30, 30),
            (CoordinatorError::NotFound, 16, 16),
            (CoordinatorError::NotOwner, 16, 16),
            (CoordinatorError::TooLarge, 10, 28),
            (CoordinatorError::Overloaded { retry_after_ms: 1 }, 14, 14),
            (CoordinatorError::StorageFull, 15, 15),
            (CoordinatorError::LogFailed, 15, 15),
        ];
        for (error, asked, committed) in coordinators {
            assert_eq!((coordinator(&error).number(), commit(&error).number()), (asked, committed), "{error:?}");
        }
    }

    #[test]
    fn every_refused_batch_has_its_code() {
        let batches = [
            (BatchError::Empty, 87),
            (BatchError::Length, 2),
            (BatchError::TooLarge { bytes: 2, bytes_max: 1 }, 10),
            (BatchError::Magic(1), 87),
            (BatchError::Crc, 2),
            (BatchError::Attributes(5), 76),
            (BatchError::Attributes(0x20), 87),
            (BatchError::Count, 87),
            (BatchError::Sequence, 87),
            (BatchError::Record, 87),
        ];
        for (error, number) in batches {
            assert_eq!(batch(&error).number(), number, "{error:?}");
        }
    }

    #[test]
    fn only_acknowledgements_without_any_effect_are_reported_as_ended_locks() {
        let code = |first| receipts(&[first, Err(ReceiptError::Stale)]).err().map(|refusal| refusal.code);
        assert_eq!(code(Err(ReceiptError::Stale)), Some(ErrorCode::InvalidRecordState));
        assert_eq!(code(Ok(())), Some(ErrorCode::KafkaStorageError));
    }
}
