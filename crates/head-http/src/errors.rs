// SPDX-License-Identifier: Apache-2.0
//! The reasons for which a request fails, their statuses, and the translation of the kernel's errors.
//!
//! Invariant: a message repeats no value of a header or of the query, and names no object but the request's own.

use crate::message::Response;
use contract::login;
use contract::memory::Exhausted;
use kernel::api::error::{LocateError, PublishError, ReadError};
use kernel::api::lease::LeaseError;
use kernel::api::queue::QueueError;
use serde_json::{Value, json};

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub kind: Kind,
    /// One sentence for a person, without a full stop.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The framing, the path, a parameter or the body is wrong.
    Malformed,
    /// The credentials are wrong or missing.
    Credentials,
    /// The user lacks a right.
    Denied,
    /// The request comes, or may come, from a web page that `web.origins` does not list.
    ForeignPage,
    NotFound,
    /// The path takes only the method `allowed`.
    WrongMethod {
        allowed: &'static str,
    },
    /// The request did not arrive in time.
    Timeout,
    /// The state of the object rules the request out.
    Conflict,
    BodyTooLarge,
    HeadTooLarge,
    /// The body holds events in a format other than JSON.
    MediaType,
    /// The destination refuses the message's content.
    InvalidMessage,
    /// A bound or a quota is reached, and the request had no effect.
    Busy {
        retry_after_s: u32,
    },
    /// A full queue has refused messages that other queues may have stored.
    QueueFull,
    /// The request needs a part of HTTP that the broker lacks.
    Unsupported,
    /// The request had no effect, and may succeed later.
    Unavailable,
    /// The request may or may not have had its effect.
    InDoubt,
    /// The disk, or a quota of stored data, is full.
    StorageFull,
    /// Stored records cannot be read, or the broker has a bug.
    Internal,
}

impl Kind {
    pub const BUSY: Kind = Kind::Busy { retry_after_s: 1 };

    /// The status, and the word in the field `error`.
    pub fn status_and_code(self) -> (u16, &'static str) {
        match self {
            Kind::Malformed => (400, "malformed"),
            Kind::Credentials => (401, "credentials"),
            Kind::Denied => (403, "denied"),
            Kind::ForeignPage => (403, "foreign_page"),
            Kind::NotFound => (404, "not_found"),
            Kind::WrongMethod { .. } => (405, "wrong_method"),
            Kind::Timeout => (408, "timeout"),
            Kind::Conflict => (409, "conflict"),
            Kind::BodyTooLarge => (413, "too_large"),
            Kind::MediaType => (415, "media_type"),
            Kind::InvalidMessage => (422, "invalid_message"),
            Kind::Busy { .. } => (429, "busy"),
            Kind::QueueFull => (429, "queue_full"),
            Kind::HeadTooLarge => (431, "too_large"),
            Kind::Internal => (500, "internal"),
            Kind::Unsupported => (501, "unsupported"),
            Kind::Unavailable => (503, "unavailable"),
            Kind::InDoubt => (503, "outcome_unknown"),
            Kind::StorageFull => (507, "storage_full"),
        }
    }

    /// Makes a refusal of this kind.
    pub fn because(self, message: impl Into<String>) -> Refusal {
        Refusal { kind: self, message: message.into() }
    }

    fn busy_for(retry_after_ms: u32) -> Kind {
        Kind::Busy { retry_after_s: retry_after_ms.div_ceil(1000).max(1) }
    }
}

impl Refusal {
    /// `right` is `read` or `write`, and `object` is a kind with its name, such as `topic orders`.
    pub fn lacks(right: &str, object: impl std::fmt::Display) -> Refusal {
        Kind::Denied.because(format!("the user may not {right} the {object}"))
    }

    pub fn missing(object: impl std::fmt::Display) -> Refusal {
        Kind::NotFound.because(format!("the {object} does not exist"))
    }

    /// A shard has answered a command with the reply to another command.
    pub fn unexpected() -> Refusal {
        Kind::Internal.because("a shard sent an unexpected reply")
    }

    pub fn no_memory() -> Refusal {
        Kind::BUSY.because("the user's share of the node's memory is full")
    }

    pub fn to_json(&self) -> Value {
        json!({ "error": self.kind.status_and_code().1, "message": self.message })
    }

    /// The response of the plain API.
    pub fn to_response(&self) -> Response {
        let response = Response::json(self.kind.status_and_code().0, &self.to_json());
        match self.kind {
            Kind::Credentials => response.with_header("www-authenticate", r#"Basic realm="polylog", charset="UTF-8""#),
            Kind::WrongMethod { allowed } => response.with_header("allow", allowed),
            Kind::Busy { retry_after_s } => response.with_header("retry-after", retry_after_s.to_string()),
            Kind::QueueFull | Kind::Unavailable | Kind::InDoubt => response.with_header("retry-after", "1"),
            _ => response,
        }
    }
}

fn no_owner() -> Refusal {
    Kind::Unavailable.because("the request had no effect: the shard has no owner now, or the home is another site")
}

fn in_doubt() -> Refusal {
    Kind::InDoubt.because(contract::IN_DOUBT)
}

fn overloaded(kind: Kind) -> Refusal {
    kind.because("the broker is overloaded, and the request had no effect")
}

fn denied() -> Refusal {
    Kind::Denied.because("the user lacks a right for this request")
}

fn gone() -> Refusal {
    Kind::NotFound.because("the topic, queue or exchange does not exist")
}

fn disk_full() -> Refusal {
    Kind::StorageFull.because("the broker's storage is full")
}

fn unreadable() -> Refusal {
    Kind::Internal.because("the next message is damaged or cannot be read")
}

fn storage_failed() -> Refusal {
    Kind::Unavailable.because("the storage does not answer at the moment")
}

fn too_large(bytes_max: u32) -> Refusal {
    Kind::BodyTooLarge.because(format!("the destination takes at most {bytes_max} bytes at once"))
}

impl From<Exhausted> for Refusal {
    fn from(_: Exhausted) -> Refusal {
        Refusal::no_memory()
    }
}

impl From<login::Refusal> for Refusal {
    fn from(why: login::Refusal) -> Refusal {
        match why {
            login::Refusal::Credentials => Kind::Credentials.because("the credentials are wrong or missing"),
            login::Refusal::NoSuchNamespace | login::Refusal::NoAccess => {
                Kind::Denied.because("the user has no permission in this vhost")
            }
            login::Refusal::NamespaceFull { limit } => {
                Kind::BUSY.because(format!("the vhost has reached its quota of {limit} connections"))
            }
            login::Refusal::UserFull { limit } => {
                Kind::BUSY.because(format!("the user has reached its quota of {limit} connections"))
            }
            login::Refusal::NodeFull => Kind::BUSY.because("the broker has no room for another connection"),
        }
    }
}

impl From<login::Revocation> for Refusal {
    fn from(why: login::Revocation) -> Refusal {
        match why {
            login::Revocation::UserDeleted | login::Revocation::Expired => login::Refusal::Credentials.into(),
            login::Revocation::AccessWithdrawn => login::Refusal::NoAccess.into(),
        }
    }
}

impl From<PublishError> for Refusal {
    fn from(error: PublishError) -> Refusal {
        match error {
            PublishError::NotFound => gone(),
            PublishError::Denied => denied(),
            PublishError::TooLarge { bytes_max } => too_large(bytes_max),
            PublishError::KeysUnknown | PublishError::KeyMissing { .. } => {
                Kind::InvalidMessage.because("the topic is compacted, so each message needs a key")
            }
            PublishError::Invalid(rejection) => Kind::InvalidMessage.because(rejection.to_string()),
            PublishError::Overloaded { retry_after_ms } => overloaded(Kind::busy_for(retry_after_ms)),
            PublishError::QueueFull => Kind::QueueFull.because(PublishError::QUEUE_FULL),
            PublishError::Full(full) => Kind::StorageFull.because(full.to_string()),
            PublishError::StorageFull => disk_full(),
            PublishError::LogFailed => in_doubt(),
            PublishError::NotOwner => no_owner(),
            // The head sends no epoch, no producer id and no transaction, and builds each batch itself.
            PublishError::Epoch(_)
            | PublishError::OutOfSequence { .. }
            | PublishError::DuplicateForgotten
            | PublishError::ProducerFenced
            | PublishError::Malformed
            | PublishError::Timestamp { .. }
            | PublishError::NotStored
            | PublishError::NotInTransaction
            | PublishError::UnknownTransactionalId => Refusal::unexpected(),
        }
    }
}

impl From<QueueError> for Refusal {
    fn from(error: QueueError) -> Refusal {
        match error {
            QueueError::NoTopic | QueueError::NoQueue => gone(),
            QueueError::Denied { .. } => denied(),
            QueueError::Locked => Kind::Conflict.because("the queue is exclusive to another connection"),
            QueueError::Unsupported => Kind::Conflict.because("the destination takes no such message from a client"),
            QueueError::Full(full) => Kind::StorageFull.because(full.to_string()),
            QueueError::Overloaded { retry_after_ms } => overloaded(retry_after_ms.map_or(Kind::BUSY, Kind::busy_for)),
            QueueError::TooCostly => Kind::InvalidMessage.because("routing the message takes too many steps"),
            QueueError::TooLarge { bytes_max } => too_large(bytes_max),
            QueueError::Invalid(rejection) => Kind::InvalidMessage.because(rejection.to_string()),
            QueueError::StorageFull => disk_full(),
            QueueError::LogFailed => in_doubt(),
            QueueError::Unreadable => unreadable(),
            QueueError::NotOwner => no_owner(),
            // The plain API deletes, binds, consumes and settles nothing.
            QueueError::InUse
            | QueueError::Leased
            | QueueError::NotEmpty
            | QueueError::Bind(_)
            | QueueError::ConsumerExists
            | QueueError::ConsumerExclusive
            | QueueError::Ordered
            | QueueError::LeaseEnded => Refusal::unexpected(),
        }
    }
}

impl From<LeaseError> for Refusal {
    fn from(error: LeaseError) -> Refusal {
        match error {
            LeaseError::Full(full) => Kind::StorageFull.because(full.to_string()),
            LeaseError::NotFound => gone(),
            LeaseError::Denied => denied(),
            LeaseError::Invalid => Kind::Malformed.because("the group's name or the number of partitions is too large"),
            LeaseError::Unsupported => Kind::Conflict.because("the queue is not durable, or serves only consumers"),
            LeaseError::HasConsumers => Kind::Conflict.because("the queue has consumers of another protocol"),
            LeaseError::Overloaded => overloaded(Kind::BUSY),
            LeaseError::Unreadable => unreadable(),
            LeaseError::LogFailed => in_doubt(),
            LeaseError::NotOwner => no_owner(),
        }
    }
}

impl From<LocateError> for Refusal {
    fn from(error: LocateError) -> Refusal {
        match error {
            LocateError::NotFound => gone(),
            LocateError::Denied => denied(),
            LocateError::Corrupt(_) => unreadable(),
            LocateError::Storage => storage_failed(),
            LocateError::NotOwner => no_owner(),
            LocateError::Epoch(_) => Refusal::unexpected(),
        }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Refusal {
        match error {
            ReadError::NotFound => gone(),
            ReadError::Denied => denied(),
            ReadError::Corrupt(_) => unreadable(),
            ReadError::Storage => storage_failed(),
            ReadError::NotOwner => no_owner(),
            // A stream sends no epoch, and moves its position into the range itself.
            ReadError::Epoch(_) | ReadError::OutOfRange { .. } => Refusal::unexpected(),
        }
    }
}
