// SPDX-License-Identifier: Apache-2.0
//! Amazon SQS.

mod refusals;
pub mod wire;

pub use refusals::refusal;
pub use wire::is_sqs;

use crate::errors::Kind;
use crate::{Call, Request, Response};

/// Serves a request whose user is known.
pub async fn serve(_call: Call, request: Request) -> Response {
    refusal(&request, &Kind::Unsupported.because("the broker does not know this operation"))
}
