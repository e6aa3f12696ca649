// SPDX-License-Identifier: Apache-2.0
//! The refusals that both protocols share, and their causes in the kernel. Each protocol adds its own codes.

use contract::memory::Exhausted;
use kernel::api::error::{
    AlterError, CoordinatorError, DeclareError, DeleteError, DescribeError, Full, LocateError, PublishError, ReadError,
};
use kernel::api::lease::LeaseError;
use kernel::api::queue::QueueError;
use kernel::auth::Action;
use serde::{Deserialize, Serialize};
use std::fmt;

pub const BODY_SETTING: &str = "rocketmq.body_bytes_max";
pub const INFLATED_SETTING: &str = "rocketmq.inflated_bytes_max";
pub const DELAY_SETTING: &str = "rocketmq.delay_ms_max";
/// Stands for the fixed bounds on a client's unfinished work.
pub const BUSY_SETTING: &str = "pending requests";

/// The reason why a request failed. `Display` gives the text for the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Error {
    NoTopic(String),
    NoGroup(String),
    /// No stored or half message has this offset or id.
    NoMessage,
    /// The group or the client has no connection.
    Offline(String),
    /// The user's rights, or the permission of a topic or group, forbid the request.
    Denied(String),
    IllegalTopic(String),
    IllegalGroup(String),
    IllegalMessage(String),
    IllegalDelay(String),
    IllegalFilter(String),
    /// Any other bad argument.
    Invalid(String),
    TooLarge {
        bytes_max: usize,
    },
    /// A bound is reached. The request had no effect, and the client may repeat the request.
    Busy,
    /// A quota or a share refuses growth, until somebody frees room.
    Full(String),
    StorageFull,
    /// The broker failed. The request may have had an effect.
    Failed(String),
}

impl Error {
    pub fn denied() -> Error {
        Error::Denied("the user has no permission for this request".to_owned())
    }

    /// A denial that names the missing right. `kind` is `topic` or `group`.
    pub fn lacks(action: Action, kind: &str, name: &str) -> Error {
        Error::Denied(format!("the user has no permission for {action:?} on the {kind} {name}"))
    }

    /// A shard answered with the reply of another command, which is a bug.
    pub fn unexpected() -> Error {
        Error::Failed("the kernel's reply does not match the command".to_owned())
    }

    /// The limit that the log names. `None` for a mistake, and for a limit that the kernel has logged.
    pub fn deciding_setting(&self) -> Option<&'static str> {
        match self {
            Error::TooLarge { .. } => Some(BODY_SETTING),
            Error::IllegalDelay(_) => Some(DELAY_SETTING),
            Error::Busy => Some(BUSY_SETTING),
            _ => None,
        }
    }

    fn deleted() -> Error {
        Error::NoTopic("(deleted)".to_owned())
    }

    fn in_doubt() -> Error {
        Error::Failed(contract::IN_DOUBT.to_owned())
    }

    fn failed(cause: impl fmt::Debug) -> Error {
        Error::Failed(format!("the store failed: {cause:?}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Tools compare this text.
            Error::NoTopic(topic) => write!(f, "No topic route info in name server for the topic: {topic}"),
            Error::NoGroup(group) => write!(f, "subscription group [{group}] does not exist"),
            Error::NoMessage => f.write_str("no such message"),
            Error::Offline(name) => write!(f, "{name} is not online"),
            Error::TooLarge { bytes_max } => write!(f, "the message exceeds the limit of {bytes_max} bytes"),
            Error::Busy => f.write_str("the broker is at a limit; try again later"),
            Error::StorageFull => f.write_str("the broker's disk is full"),
            Error::Denied(text)
            | Error::IllegalTopic(text)
            | Error::IllegalGroup(text)
            | Error::IllegalMessage(text)
            | Error::IllegalDelay(text)
            | Error::IllegalFilter(text)
            | Error::Invalid(text)
            | Error::Full(text)
            | Error::Failed(text) => f.write_str(text),
        }
    }
}

impl From<Exhausted> for Error {
    fn from(_: Exhausted) -> Error {
        Error::Busy
    }
}

impl From<Full> for Error {
    fn from(full: Full) -> Error {
        Error::Full(full.to_string())
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Error {
        match error {
            PublishError::NotFound => Error::deleted(),
            PublishError::Denied => Error::denied(),
            PublishError::TooLarge { bytes_max } => Error::TooLarge { bytes_max: bytes_max as usize },
            PublishError::KeysUnknown | PublishError::KeyMissing { .. } => {
                Error::IllegalMessage("a compaction topic needs a key in every message".to_owned())
            }
            PublishError::Invalid(rejection) => Error::IllegalMessage(rejection.to_string()),
            PublishError::Overloaded { .. } | PublishError::QueueFull | PublishError::NotOwner => Error::Busy,
            PublishError::Full(full) => full.into(),
            PublishError::StorageFull => Error::StorageFull,
            PublishError::Epoch(_)
            | PublishError::OutOfSequence { .. }
            | PublishError::DuplicateForgotten
            | PublishError::ProducerFenced
            | PublishError::Malformed
            | PublishError::Timestamp { .. }
            | PublishError::NotStored
            | PublishError::UnknownTransactionalId
            | PublishError::NotInTransaction => Error::failed(error),
            PublishError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        match error {
            ReadError::NotFound => Error::deleted(),
            ReadError::Denied => Error::denied(),
            ReadError::OutOfRange { .. } => Error::NoMessage,
            ReadError::NotOwner => Error::Busy,
            ReadError::Epoch(_) | ReadError::Corrupt(_) | ReadError::Storage => Error::failed(error),
        }
    }
}

impl From<LocateError> for Error {
    fn from(error: LocateError) -> Error {
        match error {
            LocateError::NotFound => Error::deleted(),
            LocateError::Denied => Error::denied(),
            LocateError::NotOwner => Error::Busy,
            LocateError::Epoch(_) | LocateError::Corrupt(_) | LocateError::Storage => Error::failed(error),
        }
    }
}

impl From<DescribeError> for Error {
    fn from(error: DescribeError) -> Error {
        match error {
            DescribeError::NotFound => Error::deleted(),
            DescribeError::Denied => Error::denied(),
            DescribeError::NotOwner => Error::Busy,
            DescribeError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<DeclareError> for Error {
    fn from(error: DeclareError) -> Error {
        match error {
            DeclareError::Denied => Error::denied(),
            DeclareError::Name(why) => Error::IllegalTopic(why.to_owned()),
            DeclareError::PartitionCount { max } => Error::Invalid(format!("the topic can have 1 to {max} queues")),
            DeclareError::Setting(why) => Error::Invalid(why.to_owned()),
            DeclareError::Exists | DeclareError::Overloaded { .. } | DeclareError::NotOwner => Error::Busy,
            DeclareError::Full(full) => full.into(),
            DeclareError::StorageFull => Error::StorageFull,
            DeclareError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<AlterError> for Error {
    fn from(error: AlterError) -> Error {
        match error {
            AlterError::NotFound => Error::deleted(),
            AlterError::Denied => Error::denied(),
            AlterError::PartitionCount { max } => Error::Invalid(format!("the topic can have 1 to {max} queues")),
            AlterError::Setting(why) => Error::Invalid(why.to_owned()),
            AlterError::Changed | AlterError::Fewer { .. } | AlterError::Overloaded { .. } | AlterError::NotOwner => {
                Error::Busy
            }
            AlterError::Full(full) => full.into(),
            AlterError::StorageFull => Error::StorageFull,
            AlterError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<DeleteError> for Error {
    fn from(error: DeleteError) -> Error {
        match error {
            DeleteError::NotFound => Error::deleted(),
            DeleteError::Denied => Error::denied(),
            DeleteError::NotOwner => Error::Busy,
            DeleteError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<CoordinatorError> for Error {
    fn from(error: CoordinatorError) -> Error {
        match error {
            CoordinatorError::Denied => Error::denied(),
            CoordinatorError::Overloaded { .. } | CoordinatorError::NotOwner => Error::Busy,
            CoordinatorError::Invalid(rejection) => Error::IllegalMessage(rejection.to_string()),
            CoordinatorError::Full(full) => full.into(),
            CoordinatorError::StorageFull => Error::StorageFull,
            CoordinatorError::NotFound | CoordinatorError::TransactionalId(_) | CoordinatorError::TooLarge => {
                Error::failed(error)
            }
            CoordinatorError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<LeaseError> for Error {
    fn from(error: LeaseError) -> Error {
        match error {
            LeaseError::NotFound => Error::deleted(),
            LeaseError::Denied => Error::denied(),
            LeaseError::Full(full) => full.into(),
            LeaseError::Invalid => Error::Invalid("the request names no group, or too many items".to_owned()),
            LeaseError::Overloaded | LeaseError::NotOwner => Error::Busy,
            LeaseError::Unsupported | LeaseError::HasConsumers | LeaseError::Unreadable => Error::failed(error),
            LeaseError::LogFailed => Error::in_doubt(),
        }
    }
}

impl From<QueueError> for Error {
    fn from(error: QueueError) -> Error {
        match error {
            QueueError::NoTopic | QueueError::NoQueue => Error::deleted(),
            QueueError::Denied { .. } => Error::denied(),
            QueueError::Overloaded { .. } | QueueError::NotOwner => Error::Busy,
            QueueError::TooLarge { bytes_max } => Error::TooLarge { bytes_max: bytes_max as usize },
            QueueError::Invalid(rejection) => Error::IllegalMessage(rejection.to_string()),
            QueueError::Full(full) => full.into(),
            QueueError::StorageFull => Error::StorageFull,
            QueueError::Locked
            | QueueError::Leased
            | QueueError::Unsupported
            | QueueError::LeaseEnded
            | QueueError::Ordered
            | QueueError::InUse
            | QueueError::NotEmpty
            | QueueError::Bind(_)
            | QueueError::ConsumerExists
            | QueueError::ConsumerExclusive
            | QueueError::TooCostly
            | QueueError::Unreadable => Error::failed(error),
            QueueError::LogFailed => Error::in_doubt(),
        }
    }
}
