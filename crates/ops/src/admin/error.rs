// SPDX-License-Identifier: Apache-2.0
//! The error of every administrative operation: a kind for programs and a sentence for people.
//!
//! Owns: the translation of the kernel's errors. Must not know: status codes and exit codes.

use crate::text::counted;
use contract::IN_DOUBT;
use kernel::api::error::{
    AlterError, CoordinatorError, DeclareError, DeleteError, LocateError, PublishError, ReadError, TrimError,
};
use kernel::api::find::FindError;
use kernel::api::lease::LeaseError;
use kernel::api::queue::{Denied, QueueError};
use kernel::api::transaction::TransactionError;
use serde::{Deserialize, Serialize};
use std::fmt;

pub type Result<T> = std::result::Result<T, AdminError>;

/// Tells the caller how to react.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// Correct the request.
    Invalid,
    /// Log in.
    Unauthenticated,
    /// Ask an administrator for the right.
    Forbidden,
    /// Name an object that exists.
    NotFound,
    /// Change the object's state first.
    Conflict,
    /// Try again later. A change may or may not have happened.
    Unavailable,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminError {
    pub kind: ErrorKind,
    pub text: String,
}

impl AdminError {
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> AdminError {
        AdminError { kind, text: text.into() }
    }

    pub fn invalid(text: impl Into<String>) -> AdminError {
        AdminError::new(ErrorKind::Invalid, text)
    }

    pub fn forbidden(text: impl Into<String>) -> AdminError {
        AdminError::new(ErrorKind::Forbidden, text)
    }

    pub fn not_found(noun: &str, name: &str) -> AdminError {
        AdminError::new(ErrorKind::NotFound, format!("there is no {noun} {name:?}"))
    }

    pub fn conflict(text: impl Into<String>) -> AdminError {
        AdminError::new(ErrorKind::Conflict, text)
    }

    pub fn unavailable(text: impl Into<String>) -> AdminError {
        AdminError::new(ErrorKind::Unavailable, text)
    }

    /// Reports a bug: the reply's type does not fit the command.
    pub fn wrong_reply() -> AdminError {
        AdminError::unavailable("a shard sent a reply that does not fit the command")
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for AdminError {}

/// Turns "not found" into `None` and keeps every other error.
pub(crate) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(AdminError { kind: ErrorKind::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}

const OVERLOADED: &str = "a shard is overloaded";
const STORAGE_FULL: &str = "the storage is full";
const UNREADABLE: &str = "a read from the storage has failed";
const NOT_OWNER: &str = "a shard or a partition is changing its node";
const TRANSACTION_CHANGED: &str = "the transaction has ended, or has a newer producer";

/// Reports a condition of the broker that the request did not cause.
fn not_now(cause: impl fmt::Display) -> AdminError {
    AdminError::unavailable(format!("the broker cannot serve the request now: {cause}"))
}

fn missing(noun: &str) -> AdminError {
    AdminError::new(ErrorKind::NotFound, format!("there is no such {noun}"))
}

pub(super) fn denied(verb: &str) -> AdminError {
    AdminError::forbidden(format!("the user has no permission to {verb} this topic"))
}

fn partition_count(max: u32) -> AdminError {
    AdminError::invalid(format!("a topic has 1 to {max} partitions"))
}

impl From<QueueError> for AdminError {
    fn from(error: QueueError) -> AdminError {
        use QueueError::*;
        match error {
            NoTopic => missing("exchange"),
            NoQueue => missing("queue"),
            QueueError::Denied { what } => denied_on(&what),
            QueueError::Leased => AdminError::conflict("the queue has messages in flight over HTTP"),
            Locked | ConsumerExclusive => AdminError::conflict("a connection uses the queue exclusively"),
            InUse | ConsumerExists => AdminError::conflict("the object is in use"),
            Ordered => AdminError::invalid("a queue with order by key has no priorities, and needs acknowledgements"),
            LeaseEnded => AdminError::conflict("the lease on the message has ended"),
            NotEmpty => AdminError::conflict("the queue is not empty"),
            Unsupported => AdminError::invalid("the exchange is internal, or the queue serves consumers only"),
            Bind(cause) => AdminError::invalid(format!("the binding is invalid: {cause:?}")),
            Invalid(rejection) => AdminError::invalid(rejection.to_string()),
            TooCostly => AdminError::invalid("routing the message takes too many steps"),
            TooLarge { bytes_max } => AdminError::invalid(format!("the limit is {bytes_max} bytes")),
            Full(full) => AdminError::conflict(full.to_string()),
            Overloaded { .. } => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            Unreadable => not_now(UNREADABLE),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

fn denied_on(object: &Denied) -> AdminError {
    let (action, noun, name) = match object {
        Denied::Topic { name, action } => (action, "exchange", name),
        Denied::Queue { name, action } => (action, "queue", name),
        Denied::Key { topic, action, .. } => (action, "this key of exchange", topic),
    };
    AdminError::forbidden(format!("the user has no {action:?} permission for {noun} {name:?}"))
}

impl From<DeclareError> for AdminError {
    fn from(error: DeclareError) -> AdminError {
        use DeclareError::*;
        match error {
            DeclareError::Denied => denied("create"),
            Exists => AdminError::conflict("the topic already exists"),
            Name(cause) | Setting(cause) => AdminError::invalid(cause),
            PartitionCount { max } => partition_count(max),
            Full(full) => AdminError::conflict(full.to_string()),
            Overloaded { .. } => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<AlterError> for AdminError {
    fn from(error: AlterError) -> AdminError {
        use AlterError::*;
        match error {
            NotFound => missing("topic"),
            AlterError::Denied => denied("alter"),
            Changed => AdminError::conflict("another request changed the topic at the same time"),
            Fewer { current } => {
                AdminError::invalid(format!("the topic has {} and cannot shrink", counted(current.into(), "partition")))
            }
            PartitionCount { max } => partition_count(max),
            Setting(cause) => AdminError::invalid(cause),
            Full(full) => AdminError::conflict(full.to_string()),
            Overloaded { .. } => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<DeleteError> for AdminError {
    fn from(error: DeleteError) -> AdminError {
        match error {
            DeleteError::NotFound => missing("topic"),
            DeleteError::Denied => denied("delete"),
            DeleteError::LogFailed => not_now(IN_DOUBT),
            DeleteError::NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<TrimError> for AdminError {
    fn from(error: TrimError) -> AdminError {
        match error {
            TrimError::NotFound => missing("partition"),
            TrimError::Denied => denied("trim"),
            TrimError::OutOfRange { high } => AdminError::invalid(format!("the partition ends at offset {}", high.0)),
            TrimError::LogFailed => not_now(IN_DOUBT),
            TrimError::NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<LocateError> for AdminError {
    fn from(error: LocateError) -> AdminError {
        use LocateError::*;
        match error {
            NotFound => missing("partition"),
            LocateError::Denied => denied("read"),
            Corrupt(damage) => not_now(damage),
            Storage => not_now(UNREADABLE),
            Epoch(_) | NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<ReadError> for AdminError {
    fn from(error: ReadError) -> AdminError {
        use ReadError::*;
        match error {
            NotFound => missing("partition"),
            ReadError::Denied => denied("read"),
            OutOfRange { start, high } => {
                AdminError::invalid(format!("the partition has offsets {} to {}", start.0, high.0))
            }
            Corrupt(damage) => not_now(damage),
            Storage => not_now(UNREADABLE),
            Epoch(_) | NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<CoordinatorError> for AdminError {
    fn from(error: CoordinatorError) -> AdminError {
        use CoordinatorError::*;
        match error {
            CoordinatorError::Denied => AdminError::forbidden("the user has no permission to use the coordinator"),
            Invalid(rejection) => AdminError::invalid(rejection.to_string()),
            TooLarge => AdminError::invalid("the change does not fit into one frame of the log"),
            Full(full) => AdminError::conflict(full.to_string()),
            NotFound => not_now("the shard lacks the coordinator"),
            TransactionalId(_) => not_now(TRANSACTION_CHANGED),
            Overloaded { .. } => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<PublishError> for AdminError {
    fn from(error: PublishError) -> AdminError {
        use PublishError::*;
        match error {
            NotFound => missing("partition"),
            PublishError::Denied => denied("write to"),
            Invalid(rejection) => AdminError::invalid(rejection.to_string()),
            KeysUnknown | KeyMissing { .. } => AdminError::invalid("a record of a compacted topic needs a key"),
            Malformed => AdminError::invalid("the compressed records are damaged"),
            Timestamp { timestamp_ms } => {
                AdminError::invalid(format!("the topic refuses the timestamp {timestamp_ms}"))
            }
            TooLarge { bytes_max } => QueueError::TooLarge { bytes_max }.into(),
            QueueFull => AdminError::conflict(PublishError::QUEUE_FULL),
            Full(full) => AdminError::conflict(full.to_string()),
            OutOfSequence { .. } | DuplicateForgotten | NotStored => not_now("the producer's batch is out of sequence"),
            ProducerFenced | NotInTransaction | UnknownTransactionalId => not_now(TRANSACTION_CHANGED),
            Overloaded { .. } => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            Epoch(_) | NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<FindError> for AdminError {
    fn from(error: FindError) -> AdminError {
        match error {
            FindError::NotFound => missing("partition"),
            FindError::Denied => denied("read"),
            FindError::Overloaded => not_now(OVERLOADED),
            FindError::Storage => not_now(UNREADABLE),
            FindError::NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<LeaseError> for AdminError {
    fn from(error: LeaseError) -> AdminError {
        use LeaseError::*;
        match error {
            NotFound => missing("partition"),
            LeaseError::Denied => denied("read"),
            Invalid => AdminError::invalid("the group's name is invalid, or the request has too many items"),
            Unsupported => AdminError::invalid("the queue serves consumers only"),
            HasConsumers => AdminError::conflict("the queue has consumers"),
            Full(full) => AdminError::conflict(full.to_string()),
            Overloaded => not_now(OVERLOADED),
            Unreadable => not_now(UNREADABLE),
            LogFailed => not_now(IN_DOUBT),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

impl From<TransactionError> for AdminError {
    fn from(error: TransactionError) -> AdminError {
        use TransactionError::*;
        match error {
            Name => AdminError::invalid("the transactional id is empty or too long"),
            NoPartition => missing("partition"),
            TooLarge => AdminError::invalid("the list of transactions exceeds 32 MiB"),
            Full(full) => AdminError::conflict(full.to_string()),
            TransactionalId(_) => not_now(TRANSACTION_CHANGED),
            Unconfirmed => not_now("a shard with the transaction's partitions does not answer"),
            Overloaded => not_now(OVERLOADED),
            StorageFull => not_now(STORAGE_FULL),
            LogFailed => not_now(IN_DOUBT),
            NotOwner => not_now(NOT_OWNER),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_told_in_words_and_a_lasting_refusal_is_no_outage() {
        let outage = AdminError::from(CoordinatorError::LogFailed);
        assert!(outage.kind == ErrorKind::Unavailable && outage.text.ends_with("the outcome is unknown"));
        assert_eq!(AdminError::from(PublishError::Timestamp { timestamp_ms: 0 }).kind, ErrorKind::Invalid);
    }
}
