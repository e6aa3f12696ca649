// SPDX-License-Identifier: Apache-2.0
//! The error of every administrative operation: a kind for programs and a sentence for people.
//!
//! Owns: the translation of the kernel's errors. Must not know: status codes and exit codes.

use crate::text::counted;
use kernel::api::error::{AlterError, CoordinatorError, DeclareError, DeleteError, LocateError, ReadError, TrimError};
use kernel::api::queue::{Denied, QueueError};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Debug};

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

/// Reports a condition of the broker that the request did not cause.
pub(super) fn not_now(cause: &dyn Debug) -> AdminError {
    AdminError::unavailable(format!("the broker cannot serve the request now: {cause:?}"))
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
            Overloaded { .. } | StorageFull | LogFailed | Unreadable | NotOwner => not_now(&error),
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
            Overloaded { .. } | StorageFull | LogFailed | NotOwner => not_now(&error),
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
            Overloaded { .. } | StorageFull | LogFailed | NotOwner => not_now(&error),
        }
    }
}

impl From<DeleteError> for AdminError {
    fn from(error: DeleteError) -> AdminError {
        match error {
            DeleteError::NotFound => missing("topic"),
            DeleteError::Denied => denied("delete"),
            DeleteError::LogFailed | DeleteError::NotOwner => not_now(&error),
        }
    }
}

impl From<TrimError> for AdminError {
    fn from(error: TrimError) -> AdminError {
        match error {
            TrimError::NotFound => missing("partition"),
            TrimError::Denied => denied("trim"),
            TrimError::OutOfRange { high } => AdminError::invalid(format!("the partition ends at offset {}", high.0)),
            TrimError::LogFailed | TrimError::NotOwner => not_now(&error),
        }
    }
}

impl From<LocateError> for AdminError {
    fn from(error: LocateError) -> AdminError {
        use LocateError::*;
        match error {
            NotFound => missing("partition"),
            LocateError::Denied => denied("read"),
            Epoch(_) | Corrupt(_) | Storage | NotOwner => not_now(&error),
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
            Epoch(_) | Corrupt(_) | Storage | NotOwner => not_now(&error),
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
            NotFound | TransactionalId(_) | Overloaded { .. } | StorageFull | LogFailed | NotOwner => not_now(&error),
        }
    }
}
