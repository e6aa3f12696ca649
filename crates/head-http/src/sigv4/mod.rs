// SPDX-License-Identifier: Apache-2.0
//! Reads AWS's Signature Version 4 from a request's headers, and rebuilds the text that the client signed.
//!
//! ```text
//! Authorization: AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/sqs/aws4_request, SignedHeaders=a;b, Signature=HEX
//! ```
//! Owns: what a signature must cover, and its lifetime. Must not know: any secret. The node compares the signature in
//! constant time, and refuses replays.
//! Invariants:
//! - Two requests that mean different things never have the same text to sign, apart from runs of blanks in a header.
//!   The path is therefore not normalized, and the body's hash comes from the body, whatever a header claims.
//! - A session token means nothing here, so the token may be signed or not.
//!
//! Source: AWS IAM User Guide, "Create a signed AWS API request".

#[cfg(test)]
mod tests;

use crate::message::Request;
use crate::sqs::wire::{self, Code, SqsError};
use chrono::{DateTime, NaiveDateTime};
use contract::login::{Proof, Secret, SigV4};
use model::Now;
use model::percent::{self, form_pairs};
use sha2::{Digest, Sha256};
use std::fmt;

/// The scheme of the `Authorization` header.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SERVICES: [&str; 4] = ["sqs", "sns", "events", "sts"];
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// A signature from further in the past or in the future is refused.
const SKEW_MS_MAX: u64 = 15 * 60_000;
const REGION_BYTES_MAX: usize = 64;

/// The reason why no key can make a request's signature valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignatureError {
    /// The text says which rule the request breaks.
    Malformed(&'static str),
    /// The signature omits this header, which changes the meaning of the request.
    Unsigned(String),
    /// The request lacks this signed header.
    Removed(String),
    /// The request repeats this header or parameter. A signature does not fix which value counts.
    Repeated(String),
    /// The credential names another day or another service.
    Scope,
    /// Both times are Unix milliseconds.
    Expired { signed_ms: i64, now_ms: i64 },
}

/// The parts of the `Authorization` header.
struct Authorization<'a> {
    key: &'a str,
    /// `DATE/REGION/SERVICE/aws4_request`.
    scope: &'a str,
    date: &'a str,
    region: &'a str,
    service: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
}

/// Returns the proof of a request whose `Authorization` has the scheme [`ALGORITHM`]. Hashes the whole body.
///
/// # Errors
/// The signature is malformed, covers too little, or is more than 15 minutes away from `now`.
pub fn proof(request: &Request, now: Now) -> Result<Proof, SignatureError> {
    let authorization = Authorization::of(request).ok_or(SignatureError::Malformed(
        "Authorization must have Credential=KEY/DATE/REGION/sqs/aws4_request, SignedHeaders and Signature",
    ))?;
    let Authorization { key, scope, date, service, signed_headers, signature, .. } = authorization;
    let signature =
        from_hex(signature).ok_or(SignatureError::Malformed("Signature must have 64 hexadecimal digits"))?;
    let time = request.header("x-amz-date").unwrap_or_default();
    check_time(time, now)?;
    if time.get(..8) != Some(date) || !SERVICES.contains(&service) {
        return Err(SignatureError::Scope);
    }
    let canonical = canonical_request(request, signed_headers)?;
    Ok(Proof::SigV4(Box::new(SigV4 {
        user: key.into(),
        scope: scope.to_owned(),
        signed: format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(canonical.as_bytes())),
        signature: Secret(signature.into()),
        attempt: attempt(request),
        session_token: request.header("x-amz-security-token").map(|token| Secret(token.to_owned().into())),
    })))
}

/// The region that the request's signature names. `None` without a signature, or if the name could not be in an ARN.
pub fn region(request: &Request) -> Option<&str> {
    let region = Authorization::of(request)?.region;
    ((1..=REGION_BYTES_MAX).contains(&region.len()) && region.bytes().all(is_unreserved)).then_some(region)
}

/// The service that the request's signature names.
pub fn service(request: &Request) -> Option<&str> {
    Some(Authorization::of(request)?.service)
}

impl<'a> Authorization<'a> {
    fn of(request: &'a Request) -> Option<Authorization<'a>> {
        let fields = request.header("authorization")?.strip_prefix(ALGORITHM)?.strip_prefix(' ')?;
        let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
        let credential = field("Credential=")?;
        // The key `NAMESPACE:USER` can contain slashes.
        let mut parts = credential.strip_suffix("/aws4_request")?.rsplitn(4, '/');
        let service = parts.next()?;
        let region = parts.next()?;
        let date = parts.next()?;
        let key = parts.next()?;
        let signed_headers = field("SignedHeaders=")?;
        let signature = field("Signature=")?;
        Some(Authorization {
            key,
            scope: &credential[key.len() + 1..],
            date,
            region,
            service,
            signed_headers,
            signature,
        })
    }
}

fn check_time(time: &str, now: Now) -> Result<(), SignatureError> {
    let malformed = |_| SignatureError::Malformed("X-Amz-Date must have the form 20260131T235959Z");
    let signed_ms = NaiveDateTime::parse_from_str(time, TIME_FORMAT).map_err(malformed)?.and_utc().timestamp_millis();
    let now_ms = now.wall_ms as i64;
    if signed_ms.abs_diff(now_ms) > SKEW_MS_MAX {
        return Err(SignatureError::Expired { signed_ms, now_ms });
    }
    Ok(())
}

/// AWS's SDKs name each call, and count the attempts of that call.
fn attempt(request: &Request) -> Option<Vec<u8>> {
    let call = request.header("amz-sdk-invocation-id")?;
    let count = request.header("amz-sdk-request")?;
    Some([call, count].join("\n").into_bytes())
}

fn canonical_request(request: &Request, signed_headers: &str) -> Result<String, SignatureError> {
    let mut text = String::with_capacity(512);
    text.extend([&request.method, "\n"]);
    // Every service but S3 encodes the path's escapes a second time.
    text.push_str(&percent::encoded(&request.path, |byte| is_unreserved(byte) || byte == b'/'));
    text.extend(["\n", &canonical_query(&request.query)?, "\n"]);
    push_headers(&mut text, request, signed_headers)?;
    text.extend(["\n", signed_headers, "\n", &sha256(&request.body)]);
    Ok(text)
}

fn canonical_query(query: &str) -> Result<String, SignatureError> {
    let encoded = |text: String| percent::encoded(text, is_unreserved);
    let pairs = form_pairs(query).map(|pair| pair.map(|(name, value)| (encoded(name), encoded(value))));
    let mut pairs: Vec<_> =
        pairs.collect::<Option<_>>().ok_or(SignatureError::Malformed("the query must be percent-encoded UTF-8"))?;
    pairs.sort_unstable();
    if let Some(twins) = pairs.windows(2).find(|twins| twins[0].0 == twins[1].0) {
        return Err(SignatureError::Repeated(twins[0].0.clone()));
    }
    Ok(Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&"))
}

fn push_headers(text: &mut String, request: &Request, signed_headers: &str) -> Result<(), SignatureError> {
    let names = || signed_headers.split(';');
    // Distinct names of present headers keep the text within the size of the request's head.
    if !names().is_sorted_by(|earlier, later| earlier < later) {
        return Err(SignatureError::Malformed("SignedHeaders must name each header once, in ascending order"));
    }
    for name in names() {
        let values = request.header_values(name).map(|value| Vec::from_iter(value.split_ascii_whitespace()).join(" "));
        let values = Vec::from_iter(values);
        if values.is_empty() {
            return Err(SignatureError::Removed(name.to_owned()));
        }
        text.extend([name, ":", &values.join(","), "\n"]);
    }
    let is_sqs = wire::is_sqs(request);
    let present = request.headers.iter().map(|(name, _)| name.as_str());
    for name in present.filter(|name| has_meaning(name, is_sqs)).chain(["host"]) {
        if !names().any(|signed| signed == name) {
            return Err(SignatureError::Unsigned(name.to_owned()));
        }
        if request.header_values(name).nth(1).is_some() {
            return Err(SignatureError::Repeated(name.to_owned()));
        }
    }
    Ok(())
}

/// Whether a header changes what the broker does. SQS ignores the content type, which Java's first SDK does not sign.
fn has_meaning(name: &str, is_sqs: bool) -> bool {
    let is_plain_input = matches!(name, "content-encoding" | "content-type" | "last-event-id")
        || ["ce-", "polylog-"].iter().any(|prefix| name.starts_with(prefix));
    name == wire::TARGET || (is_plain_input && !is_sqs)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

fn sha256(bytes: &[u8]) -> String {
    let digits = Sha256::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let digits: &[u8; 64] = text.as_bytes().try_into().ok()?;
    digits.as_chunks().0.iter().map(|&[high, low]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect()
}

impl fmt::Display for SignatureError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SignatureError::Malformed(rule) => write!(out, "The signature is malformed: {rule}."),
            SignatureError::Unsigned(name) => write!(out, "SignedHeaders must contain {name}."),
            SignatureError::Removed(name) => write!(out, "The request lacks the signed header {name}."),
            SignatureError::Repeated(name) => write!(out, "A signed request must not repeat {name}."),
            SignatureError::Scope => {
                write!(
                    out,
                    "Credential must name the day of X-Amz-Date and one of the services {}.",
                    SERVICES.join(", ")
                )
            }
            // SDKs recognize AWS's first words, and correct their clock by the answer's `Date`.
            SignatureError::Expired { signed_ms, now_ms } => {
                let shown = |ms| DateTime::from_timestamp_millis(ms).unwrap_or_default().format(TIME_FORMAT);
                let (state, order, sign, limit_ms) = match signed_ms < now_ms {
                    true => ("expired", "now earlier", '-', now_ms - SKEW_MS_MAX as i64),
                    false => ("not yet current", "still later", '+', now_ms + SKEW_MS_MAX as i64),
                };
                let signed = shown(*signed_ms);
                let limit = shown(limit_ms);
                let now = shown(*now_ms);
                write!(out, "Signature {state}: {signed} is {order} than {limit} ({now} {sign} 15 min.)")
            }
        }
    }
}

impl From<&SignatureError> for SqsError {
    fn from(error: &SignatureError) -> SqsError {
        let code = match error {
            SignatureError::Malformed(_) | SignatureError::Unsigned(_) | SignatureError::Repeated(_) => {
                Code::IncompleteSignature
            }
            SignatureError::Removed(_) | SignatureError::Scope | SignatureError::Expired { .. } => {
                Code::SignatureDoesNotMatch
            }
        };
        code.because(error.to_string())
    }
}
