// SPDX-License-Identifier: Apache-2.0
//! Amazon SQS on ordinary queues. This file is the entrance: a request in, a response out.
//!
//! | file | owns |
//! |---|---|
//! | `wire/` | SQS's JSON and Query protocols, and AWS's errors |
//! | `operations/` | the meaning of each operation |
//! | `queue.rs`, `attributes.rs`, `addresses.rs` | a queue with its rights, settings and names |
//! | `table.rs` | every attribute of SQS, with its effect here |
//! | `record.rs` | a message as a record |
//! | `coordinator.rs` | deduplication and sequence numbers |

pub(crate) mod addresses;
pub(crate) mod attributes;
mod coordinator;
mod errors;
mod operations;
pub(crate) mod queue;
pub(crate) mod record;
pub mod table;
pub mod wire;

pub(crate) use coordinator::Sequencer;
pub use wire::is_sqs;

use crate::errors::{Kind, Refusal};
use crate::{Call, Request, Response, sigv4};
use addresses::PublicEndpoint;
use operations::Service;

/// The region of a request without a signature.
const REGION_DEFAULT: &str = "us-east-1";

/// Serves a request whose user is known.
pub async fn serve(call: Call, mut request: Request) -> Response {
    let request_id = u128::from_le_bytes(call.random());
    let operation = match wire::decode(&request) {
        Ok(operation) => operation,
        Err(error) => return wire::encode_error(&request, &error, request_id),
    };
    // The operation has its own copy of the messages.
    request.body = Default::default();
    let name = operation.name();
    let endpoint = endpoint(&call, &request);
    let service = Service { call, endpoint };
    match service.run(operation).await {
        Ok(output) => wire::encode(&request, name, &output, request_id),
        Err(error) => wire::encode_error(&request, &error, request_id).named(name),
    }
}

/// Answers a request that failed before [`serve`], so the body may be missing. The request gets no id.
pub fn refusal(request: &Request, why: &Refusal) -> Response {
    let mut error = errors::of(why.clone());
    if why.kind == Kind::Credentials && request.header("authorization").is_none() {
        error.code = wire::Code::MissingAuthenticationToken;
    }
    wire::encode_error(request, &error, 0)
}

/// Some clients dial a queue's URL, so the URL repeats the way by which this client came.
pub(crate) fn endpoint(call: &Call, request: &Request) -> PublicEndpoint {
    let is_encrypted = call.is_encrypted || request.header("x-forwarded-proto") == Some("https");
    let scheme = if is_encrypted { "https" } else { "http" };
    let host = request.header("host").unwrap_or("localhost");
    PublicEndpoint {
        base_url: format!("{scheme}://{host}"),
        region: sigv4::region(request).unwrap_or(REGION_DEFAULT).to_owned(),
    }
}
