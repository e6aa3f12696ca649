// SPDX-License-Identifier: Apache-2.0
//! The wire of SQS: typed requests, answers and errors, in both of AWS's protocols.
//!
//! Today's SDKs send JSON. SDKs from before November 2023 send forms and read XML: the Query protocol. The types carry
//! JSON's names, and the Query protocol is translated to and from JSON, so each shape has one description.
//! Must not know: queues, rights, or the meaning of an operation.
//! Invariant: a decoded request holds at most its own bytes and [`VALUES_MAX`] values.
//! Source: Smithy's specifications of `awsJson1_0`, `awsQuery` and `awsQueryCompatible`.

mod attributes;
mod error;
pub(crate) mod json;
mod operations;
mod outputs;
pub(crate) mod query;
mod spelling;
#[cfg(test)]
mod tests;
pub(crate) mod xml;

pub use attributes::{AttributeValue, MessageAttributes, md5_of_attributes, md5_of_body};
pub use error::{Code, SqsError};
pub use operations::*;
pub use outputs::*;
pub use xml::is_text;

use crate::message::{Request, Response};
use serde_json::{Value, json};

/// The header that names the operation of a JSON request.
pub const TARGET: &str = "x-amz-target";
const TARGET_PREFIX: &str = "AmazonSQS.";
pub(crate) const REQUEST_ID: &str = "x-amzn-requestid";
const JSON_TYPE: &str = "application/x-amz-json-1.0";
pub(crate) const XML_TYPE: &str = "text/xml; charset=utf-8";
/// A batch has six levels in the Query protocol. A deeper request is refused.
const DEPTH_MAX: usize = 8;
/// In the Query protocol, ten messages with eleven attributes each count 2,000. A larger request is refused.
const VALUES_MAX: usize = 4096;

/// Whether the request is meant for SQS: the request names a target, or goes to `/` or to a queue's URL.
///
/// A link on a web page can cause a `GET`, so only a `GET` with credentials counts.
pub fn is_sqs(request: &Request) -> bool {
    let first_segment = request.path.split('/').nth(1).unwrap_or_default();
    let is_query = first_segment.bytes().all(|byte| byte.is_ascii_digit());
    match &*request.method {
        "POST" => is_query || request.header(TARGET).is_some(),
        "GET" => is_query && !request.query.is_empty() && request.header("authorization").is_some(),
        _ => false,
    }
}

/// Reads a request of either protocol. Unknown parameters are ignored.
///
/// # Errors
/// The request is malformed or too complex, lacks a required parameter, or breaks the rules of batches.
pub fn decode(request: &Request) -> Result<Operation, SqsError> {
    let operation = match request.header(TARGET) {
        Some(target) => decode_json(target, &request.body),
        None => decode_query(request),
    }?;
    operation.check()?;
    Ok(operation)
}

fn decode_json(target: &str, body: &[u8]) -> Result<Operation, SqsError> {
    let name = target.strip_prefix(TARGET_PREFIX).ok_or_else(|| unknown(target))?;
    if !json::is_within_bounds(body) {
        return Err(too_complex());
    }
    let mut document = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
    let operation = Operation::read(name, &mut document).ok_or_else(|| unknown(name))?;
    operation.and_then(|operation| document.end().map(|()| operation)).map_err(malformed)
}

fn decode_query(request: &Request) -> Result<Operation, SqsError> {
    let (name, mut document) = query::read(&request.query, &request.body)?;
    if request.path != "/" {
        let url = format!("http://{}{}", request.header("host").unwrap_or_default(), request.path);
        document.entry("QueueUrl").or_insert(url.into());
    }
    Operation::read(&name, Value::Object(document)).ok_or_else(|| unknown(&name))?.map_err(malformed)
}

fn unknown(name: &str) -> SqsError {
    match name {
        "AddPermission" | "RemovePermission" => {
            Code::UnsupportedOperation.because("Polylog's own permissions decide. Set them with `polylog permission`.")
        }
        _ => Code::InvalidAction.because(format!("The action {name} is not valid for this endpoint.")),
    }
}

fn malformed(error: serde_json::Error) -> SqsError {
    // serde names a missing field only in its text.
    let text = error.to_string();
    match text.strip_prefix("missing field `").and_then(|rest| rest.split_once('`')) {
        Some((parameter, _)) => SqsError::missing(parameter),
        None => Code::MalformedInput.because(text),
    }
}

fn too_complex() -> SqsError {
    Code::MalformedInput.because(format!("A request has at most {DEPTH_MAX} levels and {VALUES_MAX} values."))
}

/// Answers `request` in its own protocol. `operation` is [`Operation::name`], and `random` becomes the request id.
pub fn encode(request: &Request, operation: &'static str, output: &Output, random: u128) -> Response {
    const INFALLIBLE: &str = "every key of an output is a text";
    let request_id = uuid(random);
    let response = if request.header(TARGET).is_some() {
        Response::new(200, JSON_TYPE, serde_json::to_vec(output).expect(INFALLIBLE))
    } else {
        let result = (*output != Output::Done {}).then(|| serde_json::to_value(output).expect(INFALLIBLE));
        Response::new(200, XML_TYPE, xml::answer(operation, result.as_ref(), &request_id))
    };
    response.with_header(REQUEST_ID, request_id).named(operation)
}

/// Refuses `request` in its own protocol. `random` becomes the request id.
pub fn encode_error(request: &Request, error: &SqsError, random: u128) -> Response {
    let code = error.code;
    let request_id = uuid(random);
    let response = if request.header(TARGET).is_some() {
        let body = json!({ "__type": code.shape(), "message": error.message }).to_string();
        Response::new(code.status(), JSON_TYPE, body)
            .with_header("x-amzn-query-error", format!("{};{}", code.query_name(), code.fault()))
    } else {
        Response::new(code.status(), XML_TYPE, xml::error(error, &request_id))
    };
    response.with_header(REQUEST_ID, request_id)
}

/// Writes 128 bits as a UUID, the form of AWS's request ids and message ids.
pub fn uuid(bits: u128) -> String {
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
