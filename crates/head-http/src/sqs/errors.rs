// SPDX-License-Identifier: Apache-2.0
//! Translates the broker's refusals into AWS's errors.
//!
//! The code decides whether an SDK repeats the request, so only a passing trouble gets a code that SDKs retry.

use super::wire::{Code, SqsError};
use crate::errors::{Kind, Refusal};
use contract::redrives::RedriveError;
use kernel::api::error::CoordinatorError;
use kernel::api::queue::QueueError;

/// Takes an error of the kernel, or a refusal of the session.
pub fn of(error: impl Into<Refusal>) -> SqsError {
    let Refusal { kind, mut message } = error.into();
    let code = match kind {
        Kind::NotFound => return Code::QueueDoesNotExist.because("The specified queue does not exist."),
        Kind::Malformed | Kind::MediaType | Kind::WrongMethod { .. } => Code::MalformedInput,
        Kind::Credentials => Code::SignatureDoesNotMatch,
        Kind::Denied | Kind::ForeignPage => Code::AccessDenied,
        Kind::Conflict | Kind::Unsupported => Code::UnsupportedOperation,
        Kind::BodyTooLarge | Kind::HeadTooLarge => Code::RequestEntityTooLarge,
        Kind::InvalidMessage => Code::InvalidMessageContents,
        Kind::Busy { .. } => Code::RequestThrottled,
        Kind::QueueFull | Kind::StorageFull => Code::OverLimit,
        Kind::Timeout | Kind::Unavailable | Kind::InDoubt => Code::ServiceUnavailable,
        Kind::Internal => Code::InternalFailure,
    };
    if let Some(first) = message.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    code.because(message + ".")
}

pub fn of_coordinator(error: CoordinatorError) -> SqsError {
    match error {
        CoordinatorError::Denied => Code::AccessDenied.because("The user may not write to the queue."),
        CoordinatorError::Full(full) => of(QueueError::Full(full)),
        CoordinatorError::Overloaded { retry_after_ms } => {
            of(QueueError::Overloaded { retry_after_ms: Some(retry_after_ms) })
        }
        CoordinatorError::StorageFull => of(QueueError::StorageFull),
        CoordinatorError::LogFailed => of(QueueError::LogFailed),
        CoordinatorError::NotOwner => of(QueueError::NotOwner),
        CoordinatorError::Invalid(rejection) => of(QueueError::Invalid(rejection)),
        // Every shard has the coordinator, and a send is small and outside any transaction.
        CoordinatorError::NotFound | CoordinatorError::TransactionalId(_) | CoordinatorError::TooLarge => wrong_reply(),
    }
}

pub fn of_redrive(error: RedriveError) -> SqsError {
    match error {
        RedriveError::Denied(why) => of(Kind::Denied.because(why)),
        RedriveError::NotFound(why) => SqsError { code: Code::ResourceNotFound, ..of(Kind::Conflict.because(why)) },
        RedriveError::Refused(why) => of(Kind::Conflict.because(why)),
        RedriveError::Unavailable(why) => of(Kind::Unavailable.because(why)),
    }
}

pub fn queue_full() -> SqsError {
    Code::OverLimit.because("The queue has reached its length limit.")
}

/// A topic of the queue's name has a schema, which the body breaks.
pub fn invalid_contents(reason: &str) -> SqsError {
    of(Kind::InvalidMessage.because(reason))
}

pub fn unavailable() -> SqsError {
    Code::ServiceUnavailable.because("The broker cannot store the change at the moment.")
}

pub fn wrong_reply() -> SqsError {
    of(Refusal::unexpected())
}
