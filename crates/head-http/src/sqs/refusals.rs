// SPDX-License-Identifier: Apache-2.0
//! Says the refusals of the framing, the login and the session in SQS's words, so that SDKs know when to retry.

use super::wire::{self, Code};
use crate::errors::{Kind, Refusal};
use crate::{Request, Response};

/// Answers a request that failed before [`super::serve`]. The body may be missing, and the request gets no id.
pub fn refusal(request: &Request, why: &Refusal) -> Response {
    let code = match why.kind {
        Kind::Credentials if request.header("authorization").is_none() => Code::MissingAuthenticationToken,
        Kind::Credentials => Code::SignatureDoesNotMatch,
        Kind::Denied | Kind::ForeignPage => Code::AccessDenied,
        Kind::Malformed | Kind::WrongMethod { .. } | Kind::MediaType | Kind::InvalidMessage => Code::MalformedInput,
        Kind::NotFound => Code::QueueDoesNotExist,
        Kind::BodyTooLarge | Kind::HeadTooLarge => Code::RequestEntityTooLarge,
        Kind::Busy { .. } | Kind::QueueFull => Code::RequestThrottled,
        Kind::StorageFull => Code::OverLimit,
        Kind::Conflict | Kind::Unsupported => Code::UnsupportedOperation,
        Kind::Timeout | Kind::Unavailable | Kind::InDoubt => Code::ServiceUnavailable,
        Kind::Internal => Code::InternalFailure,
    };
    wire::encode_error(request, &code.because(&why.message), 0)
}
