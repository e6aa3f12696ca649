// SPDX-License-Identifier: Apache-2.0
//! Maps the refusals of the kernel and of the login to reason codes, each in one exhaustive match.
//!
//! [`Reason::SERVER_BUSY`] means that a retry may succeed. [`Reason::UNSPECIFIED`] means that the outcome is unknown.

use crate::wire::{Fault, Reason};
use contract::login::Refusal;
use kernel::Reply;
use kernel::api::check::Rejection;
use kernel::api::error::CoordinatorError;
use kernel::api::queue::{QueueError, Routed};

/// The outcome of a queue command.
pub fn of_reply(reply: &Reply) -> Reason {
    match reply {
        // An acknowledgement cannot say that the server is busy.
        _ if kernel::limits::overload::is_refusal(reply) => Reason::QUOTA_EXCEEDED,
        Reply::Routed(Ok(Routed { queues: 0, refused: 0 })) => Reason::NO_MATCHING_SUBSCRIBERS,
        // A queue at its length limit refuses the publish for all queues. A queue without memory loses only its own
        // copy, because a refusal would make the publisher send duplicates to the other queues.
        Reply::Routed(Ok(Routed { queues: 0, .. })) => Reason::QUOTA_EXCEEDED,
        Reply::Committed(Ok(routes)) if routes.iter().any(|routed| routed.queues == 0) => Reason::QUOTA_EXCEEDED,
        Reply::Routed(outcome) => of_outcome(outcome),
        Reply::Committed(outcome) => of_outcome(outcome),
        Reply::Received(outcome) => of_outcome(outcome),
        Reply::Exchange(outcome) => of_outcome(outcome),
        Reply::Queue(outcome) => of_outcome(outcome),
        Reply::Done(outcome) => of_outcome(outcome),
        // The coordinator's answers begin with a reason code.
        Reply::Coordinated(Ok(answer)) => answer.first().map_or(Reason::UNSPECIFIED, |code| Reason(*code)),
        Reply::Coordinated(Err(error)) => of_coordinator(error),
        _ => Reason::UNSPECIFIED,
    }
}

/// The records of a publish that a schema has refused.
pub fn rejection(reply: &Reply) -> Option<&Rejection> {
    match reply {
        Reply::Routed(Err(QueueError::Invalid(rejection)))
        | Reply::Coordinated(Err(CoordinatorError::Invalid(rejection))) => Some(rejection),
        _ => None,
    }
}

pub fn of_login(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::Credentials => Reason::BAD_USER_NAME_OR_PASSWORD.because("the user name or the password is wrong"),
        Refusal::NoSuchNamespace | Refusal::NoAccess => {
            Reason::NOT_AUTHORIZED.because("the user has no access to the namespace")
        }
        Refusal::NamespaceFull { .. } => Reason::QUOTA_EXCEEDED.because("the namespace has too many connections"),
        Refusal::UserFull { .. } => Reason::QUOTA_EXCEEDED.because("the user has too many connections"),
        Refusal::NodeFull => Reason::QUOTA_EXCEEDED.because("the broker has no room for another connection"),
    }
}

fn of_outcome<T>(outcome: &Result<T, QueueError>) -> Reason {
    let Err(error) = outcome else { return Reason::SUCCESS };
    match error {
        QueueError::Denied { .. } => Reason::NOT_AUTHORIZED,
        QueueError::Overloaded { retry_after_ms: Some(_) } => Reason::SERVER_BUSY,
        QueueError::Overloaded { retry_after_ms: None }
        | QueueError::StorageFull
        | QueueError::Full(_)
        | QueueError::Bind(_) => Reason::QUOTA_EXCEEDED,
        QueueError::TooCostly | QueueError::TooLarge { .. } => Reason::IMPLEMENTATION_SPECIFIC,
        QueueError::Invalid(_) => Reason::PAYLOAD_FORMAT_INVALID,
        QueueError::NotOwner => Reason::USE_ANOTHER_SERVER,
        // An operator or a client of another protocol has changed the head's objects. A reconnect recreates them.
        QueueError::NoTopic
        | QueueError::NoQueue
        | QueueError::Locked
        | QueueError::Leased
        | QueueError::Ordered
        | QueueError::Unsupported
        | QueueError::InUse
        | QueueError::NotEmpty
        | QueueError::ConsumerExists
        | QueueError::ConsumerExclusive => Reason::UNSPECIFIED,
        QueueError::LeaseEnded | QueueError::LogFailed | QueueError::Unreadable => Reason::UNSPECIFIED,
    }
}

fn of_coordinator(error: &CoordinatorError) -> Reason {
    match error {
        CoordinatorError::Denied => Reason::NOT_AUTHORIZED,
        CoordinatorError::Overloaded { .. } => Reason::SERVER_BUSY,
        CoordinatorError::Full(_) | CoordinatorError::StorageFull | CoordinatorError::TooLarge => {
            Reason::QUOTA_EXCEEDED
        }
        CoordinatorError::Invalid(_) => Reason::PAYLOAD_FORMAT_INVALID,
        CoordinatorError::NotOwner => Reason::USE_ANOTHER_SERVER,
        CoordinatorError::NotFound | CoordinatorError::TransactionalId(_) | CoordinatorError::LogFailed => {
            Reason::UNSPECIFIED
        }
    }
}
