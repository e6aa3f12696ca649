// SPDX-License-Identifier: Apache-2.0
//! Parses a request line with its headers, and decides how the body is framed. Source: RFC 9112, sections 2 to 6.

use crate::errors::{Kind, Refusal};
use crate::message::Request;

/// Room for a large token beside the cookies that a browser keeps for `localhost`. A larger head gets 431.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
const HEADERS_MAX: usize = 128;
/// The longest name in DNS, with a port. A list of queues repeats the host 1,000 times, so a longer host gets 400.
const HOST_BYTES_MAX: usize = 255 + ":65535".len();
/// A proxy might believe another copy of these headers than the broker does.
const SINGLE_HEADERS: [&str; 5] = ["host", "content-length", "transfer-encoding", "authorization", "origin"];

/// The facts of a request that shape its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseMode {
    /// The method is HEAD.
    pub omits_body: bool,
    /// The connection takes another request afterwards.
    pub keeps_alive: bool,
    pub is_http_1_0: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
}

pub(super) fn malformed(why: &str) -> Refusal {
    Kind::Malformed.because(why)
}

/// Returns the request without its body, and the size of the head. `None` means that the head is incomplete.
pub(super) fn parse(input: &[u8]) -> Result<Option<(Request, ResponseMode, usize)>, Refusal> {
    let too_large =
        || Kind::HeadTooLarge.because(format!("a head has at most {HEAD_BYTES_MAX} bytes and {HEADERS_MAX} headers"));
    let mut places = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut places);
    let head_bytes = match parsed.parse(&input[..input.len().min(HEAD_BYTES_MAX)]) {
        Ok(httparse::Status::Complete(bytes)) => bytes,
        Ok(httparse::Status::Partial) if input.len() < HEAD_BYTES_MAX => return Ok(None),
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => return Err(too_large()),
        Err(httparse::Error::Version) => return Err(malformed("the broker speaks HTTP/1.1 and HTTP/1.0")),
        Err(error) => return Err(malformed(&format!("the request is not HTTP/1.1: {error}"))),
    };
    if !input[..head_bytes].split_inclusive(|byte| *byte == b'\n').all(|line| line.ends_with(b"\r\n")) {
        return Err(malformed("each line of a head must end with CR LF"));
    }
    let owned = |header: &httparse::Header<'_>| {
        let value = str::from_utf8(header.value).map_err(|_| malformed("the value of a header must be UTF-8"))?;
        Ok((header.name.to_ascii_lowercase(), value.trim_matches([' ', '\t']).to_owned()))
    };
    let headers = parsed.headers.iter().map(owned).collect::<Result<_, Refusal>>()?;
    let mut request = Request { method: parsed.method.unwrap_or_default().to_owned(), headers, ..Request::default() };
    let target = origin_form(parsed.path.unwrap_or_default(), request.header("host"))?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    (request.path, request.query) = (path.to_owned(), query.to_owned());
    let is_http_1_0 = parsed.version == Some(0);
    let says = |word: &str| {
        let mut words = request.header_values("connection").flat_map(|value| value.split(','));
        words.any(|said| said.trim().eq_ignore_ascii_case(word))
    };
    let keeps_alive = !says("close") && (!is_http_1_0 || says("keep-alive"));
    let mode = ResponseMode { omits_body: request.method == "HEAD", keeps_alive, is_http_1_0 };
    Ok(Some((request, mode, head_bytes)))
}

/// Strips the scheme and the authority that a client of a proxy sends.
fn origin_form<'a>(target: &'a str, host: Option<&str>) -> Result<&'a str, Refusal> {
    if target.starts_with('/') {
        return Ok(target);
    }
    let rest = target.strip_prefix("http://").or_else(|| target.strip_prefix("https://"));
    match rest.map(|rest| rest.split_at(rest.find('/').unwrap_or(rest.len()))) {
        Some((authority, path)) if host.is_some_and(|host| host.eq_ignore_ascii_case(authority)) => {
            Ok(if path.is_empty() { "/" } else { path })
        }
        _ => Err(malformed("the target must be a path, or an address with the request's Host")),
    }
}

pub(super) fn framing(request: &Request, mode: ResponseMode) -> Result<Framing, Refusal> {
    if let Some(name) = SINGLE_HEADERS.iter().find(|name| request.header_values(name).nth(1).is_some()) {
        return Err(malformed(&format!("the header {name} may appear only once")));
    }
    if request.header("host").is_none() && !mode.is_http_1_0 {
        return Err(malformed("the header host is missing"));
    }
    if request.header("host").is_some_and(|host| host.len() > HOST_BYTES_MAX) {
        return Err(malformed(&format!("the header host has at most {HOST_BYTES_MAX} bytes")));
    }
    match (request.header("transfer-encoding"), request.header("content-length")) {
        (None, None) => Ok(Framing::Length(0)),
        (Some(_), Some(_)) => Err(malformed("a request cannot have both content-length and transfer-encoding")),
        (Some(_), None) if mode.is_http_1_0 => Err(malformed("HTTP/1.0 has no transfer-encoding")),
        (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") => Ok(Framing::Chunked),
        (Some(_), None) => Err(Kind::Unsupported.because("the only transfer-encoding is chunked")),
        (None, Some(length)) if !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit()) => {
            Ok(Framing::Length(length.parse().unwrap_or(u64::MAX)))
        }
        (None, Some(_)) => Err(malformed("content-length must be one decimal number")),
    }
}
